//! Runs statements that change the catalog.
//!
//! A single-step statement outside a transaction is one request to meta. Any other runs in a
//! transaction: [`staging`] builds new relations invisibly, and `session_catalog` holds the changes
//! until commit. [`create`] has CREATE, [`rows`] the steps over existing rows, [`replace`] the
//! replacements.

pub(crate) mod connector_columns;
mod connector_options;
pub(crate) mod create;
pub(crate) mod database;
mod locks;
pub(crate) mod replace;
mod rows;
pub(crate) mod staging;
mod subscriptions;

use crate::capture;
use arrow::array::ArrayRef;
use eddyline_protocol::catalog::{CatalogChange, SecretDef};
use eddyline_protocol::{Catalog, ConnectorSpec, Relation};
use eddyline_serving::CancelToken;
use eddyline_session::outcome::{CommandTag, Notice, StatementOutcome};
use eddyline_session::session::Session;
use eddyline_session::write::bulk::WriteChecks;
use eddyline_session::write::{commit, constraints};
use eddyline_sql::statement::{
    AlterConnector, CreateRelation, DdlStatement, DdlStep, NEW_RELATION,
};
use eddyline_types::{Error, ObjectId, Result, SqlState};
use std::sync::Arc;

/// The state of a running DDL statement.
pub(crate) struct DdlRun<'a> {
    session: &'a mut Session,
    parameters: &'a [ArrayRef],
    cancel: &'a CancelToken,
    /// The table that it has created last.
    new_table: ObjectId,
    /// Sources and tables of change data capture that it has created.
    cdc_relations: Vec<ObjectId>,
    /// The connection that they share.
    upstream: capture::UpstreamConnection,
    /// See [`DdlStatement::resends_upserts`].
    resends_upserts: bool,
    /// See [`DdlStatement::alter_connector`].
    alter_connector: Option<&'a AlterConnector>,
    loaded: u64,
    /// The statement is a transaction of its own.
    is_autocommit: bool,
    notices: Vec<Notice>,
}

/// CREATE of one relation.
pub(crate) async fn create_one(
    session: &mut Session,
    create: &CreateRelation,
    cancel: &CancelToken,
) -> Result<StatementOutcome> {
    let tag = format!("CREATE {}", create.relation.kind().name().to_uppercase());
    run(
        session,
        &DdlStatement::new(tag, vec![DdlStep::Create(Box::new(create.clone()))]),
        &[],
        cancel,
    )
    .await
}

/// Applies one catalog change. `is_lenient` stands for IF EXISTS or IF NOT EXISTS.
pub(crate) async fn change_one(
    session: &mut Session,
    change: CatalogChange,
    tag: &str,
    is_lenient: bool,
    cancel: &CancelToken,
) -> Result<StatementOutcome> {
    run(session, &DdlStatement::of_change(tag, change, is_lenient), &[], cancel).await
}

/// CREATE SECRET, ALTER SECRET.
pub(crate) async fn set_secret(
    session: &mut Session,
    name: &str,
    value: &str,
    replace: bool,
    if_not_exists: bool,
    cancel: &CancelToken,
) -> Result<StatementOutcome> {
    let secret = SecretDef {
        sealed: session.frontend.vault().seal(value)?,
        owner: session.user().to_owned(),
    };
    let tag = if replace { "ALTER SECRET" } else { "CREATE SECRET" };
    change_one(
        session,
        CatalogChange::SetSecret(name.to_owned(), secret, replace),
        tag,
        if_not_exists,
        cancel,
    )
    .await
}

/// Whether meta can apply a statement as it is.
fn is_one_request(catalog: &Catalog, steps: &[DdlStep]) -> bool {
    match steps {
        [DdlStep::Change(CatalogChange::AlterTable { relation, graph: Some(_), .. })] => {
            catalog.indexes(relation.id).next().is_none()
        }
        [DdlStep::Change(CatalogChange::AlterTable { relation, .. })] => {
            !eddyline_session::write::catalog_changes::changes_watermark(catalog, relation)
        }
        [] | [DdlStep::Create(_) | DdlStep::Change(_) | DdlStep::Drop { .. }] => true,
        _ => false,
    }
}

/// Runs a statement.
pub(crate) async fn run(
    session: &mut Session,
    ddl: &DdlStatement,
    parameters: &[ArrayRef],
    cancel: &CancelToken,
) -> Result<StatementOutcome> {
    let is_temporary = |step: &DdlStep| {
        matches!(step, DdlStep::Lock(_))
            || matches!(step, DdlStep::Clear(dml, _) if session.check_table_writable(dml.relation, "").is_ok())
    };
    if ddl.steps.is_empty() || !ddl.steps.iter().all(is_temporary) {
        session.check_writable(if ddl.tag == "SELECT" { "CREATE TABLE AS" } else { &ddl.tag })?;
    }
    let is_own = !is_one_request(&session.catalog(), &ddl.steps) && session.begin_autocommit();
    let mut run = DdlRun::new(session, parameters, cancel);
    run.is_autocommit = is_own;
    run.resends_upserts = ddl.resends_upserts;
    run.alter_connector = ddl.alter_connector.as_ref();
    run.notices.extend(ddl.notices.iter().map(Notice::notice));
    run.notices.extend(ddl.warnings.iter().map(|warning| Notice::warning("01000", warning)));
    let done = run.steps(&ddl.steps).await;
    let DdlRun { session, cdc_relations, loaded, mut notices, .. } = run;
    let may_exist = ddl
        .steps
        .iter()
        .any(|step| matches!(step, DdlStep::Create(create) if create.if_not_exists));
    match commit::end_autocommit(session, is_own, done, cancel).await {
        Err(e)
            if ddl.is_lenient && matches!(e.sqlstate().0, "42710" | "42704")
                || may_exist && e.sqlstate() == SqlState::DUPLICATE_TABLE =>
        {
            notices.push(Notice {
                sqlstate: e.sqlstate().0,
                ..Notice::notice(format!("{}, skipping", e.message()))
            });
        }
        done => drop(done?),
    }
    notices.extend(capture::wait_briefly(session, &cdc_relations, cancel).await);
    let tag = if ddl.tag == "SELECT" {
        CommandTag::Affected("SELECT", loaded)
    } else {
        CommandTag::Plain(ddl.tag.clone())
    };
    Ok(StatementOutcome::done(tag).with_notices(notices))
}

impl<'a> DdlRun<'a> {
    fn new(session: &'a mut Session, parameters: &'a [ArrayRef], cancel: &'a CancelToken) -> Self {
        DdlRun {
            session,
            parameters,
            cancel,
            new_table: NEW_RELATION,
            cdc_relations: Vec::new(),
            upstream: Default::default(),
            resends_upserts: false,
            alter_connector: None,
            loaded: 0,
            is_autocommit: false,
            notices: Vec::new(),
        }
    }

    async fn steps(&mut self, steps: &[DdlStep]) -> Result<()> {
        let is_dry_run = self.session.view.is_dry_run();
        let _locks = if is_dry_run { None } else { self.lock_tables(steps).await? };
        // Its own steps may rename or replace the tables.
        self.session.dependencies = None;
        for step in steps {
            self.cancel.check()?;
            commit::fail_point("statement")?;
            match step {
                DdlStep::Lock(_) => {}
                DdlStep::Load(_)
                | DdlStep::Fill(_)
                | DdlStep::Clear(..)
                | DdlStep::Validate { .. }
                    if is_dry_run => {}
                DdlStep::Create(create) => {
                    eddyline_planner::check_overload(&self.session.catalog(), create)?;
                    Box::pin(self.create(create)).await?
                }
                DdlStep::CreateIndex(index) => Box::pin(self.create_index(index)).await?,
                DdlStep::Change(change) => Box::pin(self.change(change.clone())).await?,
                DdlStep::Drop { relations, cascade } => {
                    Box::pin(self.drop(relations, *cascade)).await?
                }
                DdlStep::Load(load) => {
                    self.loaded = Box::pin(self.load(self.new_table, load)).await?
                }
                DdlStep::Fill(dml) => {
                    Box::pin(self.change_all_rows(dml, WriteChecks::Constraints)).await?
                }
                DdlStep::Clear(dml, graph) => {
                    Box::pin(self.truncate(dml, graph.as_deref())).await?
                }
                DdlStep::Validate { table, rule } => Box::pin(self.validate(*table, rule)).await?,
                DdlStep::DropAtCommit => {
                    self.session.transaction.dropped_at_commit.push(self.new_table)
                }
                DdlStep::Replace(replace) => Box::pin(self.replace(replace)).await?,
            }
        }
        Ok(())
    }

    /// A relation of a step, as the transaction sees it now.
    fn relation(&self, id: ObjectId) -> Result<Arc<Relation>> {
        let found = self
            .session
            .catalog()
            .relations
            .get(&if id == NEW_RELATION { self.new_table } else { id })
            .cloned();
        found.ok_or_else(|| {
            Error::user(SqlState::UNDEFINED_TABLE, "the relation was dropped concurrently")
        })
    }

    async fn change(&mut self, mut change: CatalogChange) -> Result<()> {
        match &mut change {
            CatalogChange::Configure { relation, options, definition } => {
                let found = self.relation(*relation)?;
                let old = found.spec().cloned().unwrap_or_default();
                if let Some(name) = eddyline_connect::changed_immutable_option(&old, options) {
                    let message = format!(
                        "option \"{name}\" of {} \"{}\" cannot be changed",
                        found.kind().name(),
                        found.name
                    );
                    return Err(Error::unsupported(message).with_hint(
                        "This option identifies the external data. Create a new relation instead.",
                    ));
                }
                let spec = Some(ConnectorSpec { options: options.clone(), ..old.clone() });
                let altered = Relation { definition: definition.clone(), ..found.with_spec(spec) };
                self.notices.extend(
                    create::check_connector(
                        self.session,
                        &altered,
                        Some(&old.options),
                        self.cancel,
                    )
                    .await?,
                );
                let frontend = &self.session.frontend;
                if let Some(changes) = self.alter_connector {
                    if !self.session.transaction.is_open() {
                        return self
                            .cancel
                            .race(connector_options::commit(
                                &**frontend.coordinator(),
                                &found,
                                changes,
                            ))
                            .await;
                    }
                    change = changes.applied_to(&found);
                }
                if let Some(expected) = connector_options::expect(&frontend.catalog(), &found)
                    .filter(|_| self.session.transaction.is_open())
                {
                    self.session.view.push(expected)?;
                }
            }
            CatalogChange::Comment { relation, .. } => *relation = self.relation(*relation)?.id,
            CatalogChange::SetParallelism { shards: shards @ 0, .. } => {
                *shards = self.session.frontend.coordinator().parallelism()
            }
            CatalogChange::AlterTable { relation, from, .. } => {
                if relation.columns.iter().zip(from).any(|(new, old)| new.hidden && !old.hidden) {
                    replace::background::check_unread(self.session, &[relation.id])?;
                }
                constraints::check_deferred(self.session, Some(relation.id), self.cancel).await?;
            }
            create if create.creates_database() => {
                return database::change(self.session, change, "CREATE DATABASE", self.cancel)
                    .await;
            }
            // Only meta knows the groups that nodes name.
            CatalogChange::Group(_) => {
                return database::change(
                    self.session,
                    change,
                    "a change of resource groups",
                    self.cancel,
                )
                .await;
            }
            _ => {}
        }
        if self.session.transaction.is_open() {
            return staging::record(self.session, change);
        }
        let frontend = &self.session.frontend;
        if let CatalogChange::SetSequence { from, to, .. } = &mut change {
            to.succeed(from, &frontend.catalog());
        }
        eddyline_session::write::catalog_changes::stamp_added_columns(
            &frontend.catalog(),
            std::slice::from_mut(&mut change),
        );
        let changed = self
            .cancel
            .race(
                frontend
                    .coordinator()
                    .change_catalog(change.clone().stored_for(self.session.database())),
            )
            .await;
        if let CatalogChange::SetSequence { relation, .. } = change {
            frontend.sequence_cache().forget(relation);
        }
        changed
    }

    async fn drop(&mut self, relations: &[ObjectId], cascade: bool) -> Result<()> {
        if !cascade {
            replace::background::check_unread(self.session, relations)?;
        }
        if self.session.transaction.is_open() {
            // Two parts of a statement may name the same one.
            let catalog = self.session.catalog();
            self.session.view.push(CatalogChange::Drop(
                relations.iter().copied().filter(|id| catalog.relations.contains_key(id)).collect(),
            ))?;
            for table in relations {
                self.session.transaction.forget(*table);
                self.session.transaction.deferred.forget(*table);
            }
            return Ok(());
        }
        let (frontend, before) = (&self.session.frontend, self.session.frontend.catalog());
        self.cancel
            .race(frontend.coordinator().drop_relations(relations.to_vec(), cascade))
            .await?;
        self.notices.extend(staging::clean_up(frontend, &before, None, false).await);
        Ok(())
    }
}
