//! CDC statements, and the effects of CREATE and DROP on the source database.

use crate::capture::{
    POLL_INTERVAL, ResolvedCdcSource, UpstreamConnection, VERIFY_ATTEMPTS, current, is_starting,
    source_of, spec_of, wait_briefly, wait_for_snapshot,
};
use crate::schema_following::bind;
use crate::steps;
use arrow::array::RecordBatch;
use eddyline_connect::cdc::{self, StoredCopy};
use eddyline_connect::{Offsets, with_hint};
use eddyline_env::{clock, random};
use eddyline_protocol::catalog::CatalogChange;
use eddyline_protocol::cdc::{CdcTablePhase, SNAPSHOT_REQUEST};
use eddyline_protocol::{JobStatus, Relation};
use eddyline_serving::reader::RelationReader;
use eddyline_serving::{CancelToken, ReadFreshness};
use eddyline_session::frontend::Frontend;
use eddyline_session::outcome::{CommandTag, Notice, StatementOutcome};
use eddyline_session::prepared::{BindEnvironment, VERIFY_TABLE_COLUMNS};
use eddyline_session::run::settings;
use eddyline_session::session::Session;
use eddyline_session::write::commit;
use eddyline_sql::statement::{
    BoundStatement, CdcStatement, CreateRelation, DdlStatement, DdlStep,
};
use eddyline_system::cdc::{cdc_source_row, table_status};
use eddyline_types::{Error, ObjectId, Result, SqlState};
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use std::ops::Bound::Unbounded;
use std::sync::Arc;

pub(crate) async fn run(
    session: &mut Session,
    statement: &CdcStatement,
    cancel: &CancelToken,
) -> Result<StatementOutcome> {
    let upstream = &mut UpstreamConnection::default();
    match statement {
        CdcStatement::FindColumns { .. } => {
            let create = resolve(session, upstream, statement, cancel).await?;
            steps::create_one(session, &create, cancel).await
        }
        CdcStatement::CreateWithSource { statements, source } => {
            Box::pin(create_with_source(session, upstream, statements, source, cancel)).await
        }
        CdcStatement::Import { source, schema, listed, are_excluded, into } => {
            session.check_writable("IMPORT FOREIGN SCHEMA")?;
            let (revealed, admin) = upstream.of(session, source, cancel).await?;
            let mut names = revealed.ask(cancel, admin.tables(schema)).await?;
            if let Some(missing) = listed.iter().find(|name| !are_excluded && !names.contains(name))
            {
                return Err(Error::user(
                    SqlState::UNDEFINED_TABLE,
                    format!("schema \"{schema}\" of the source has no table \"{missing}\""),
                ));
            }
            let catalog = session.catalog();
            let present = Vec::from_iter(
                catalog
                    .cdc_tables(source.id)
                    .filter(|table| table.schema_name == *into)
                    .filter_map(|table| table.spec()),
            );
            names.retain(|name| {
                listed.contains(name) != *are_excluded
                    && !present.iter().any(|table| admin.copies(table, schema, name))
            });
            let statement = |name: &String| cdc::import_statement(source, schema, name, into);
            import(session, upstream, names.iter().map(statement).collect(), cancel).await
        }
        CdcStatement::Resnapshot { tables, tag } => resnapshot(session, tables, tag, cancel).await,
        CdcStatement::ResnapshotTopic { table } => {
            Box::pin(crate::lost_deletes::resnapshot(session, table, cancel)).await
        }
        CdcStatement::Verify { table } => verify(session, table, cancel).await,
    }
}

/// The table that a statement with `(*)` creates.
async fn resolve(
    session: &Session,
    upstream: &mut UpstreamConnection,
    statement: &CdcStatement,
    cancel: &CancelToken,
) -> Result<CreateRelation> {
    let CdcStatement::FindColumns { source, table, create, options } = statement else {
        return Err(Error::internal("no table is created"));
    };
    let (revealed, admin) = upstream.of(session, source, cancel).await?;
    let found = revealed.ask(cancel, admin.columns(table)).await?;
    if found.columns.is_empty() {
        return Err(Error::unsupported("a table without columns cannot be captured"));
    }
    let schema = eddyline_sql::statement::DiscoveredSchema {
        columns: found.columns,
        key: found.key,
        options: options.clone(),
        ..Default::default()
    };
    match BindEnvironment::of(session).bind_parsed(&create.completed(schema)?)?.as_ref() {
        BoundStatement::CreateRelation(create) => {
            let mut create = create.as_ref().clone();

            for (column, shown) in create
                .relation
                .columns
                .iter_mut()
                .zip(found.shown_types)
                .filter(|(_, shown)| shown.is_some())
            {
                column.ty.scalar_type = shown;
            }
            Ok(create)
        }
        _ => Err(Error::internal("no table is created")),
    }
}

/// Creates a source and its table, or neither.
async fn create_with_source(
    session: &mut Session,
    upstream: &mut UpstreamConnection,
    statements: &[String],
    source: &str,
    cancel: &CancelToken,
) -> Result<StatementOutcome> {
    if session.view.is_dry_run() {
        return Err(Error::unsupported("a table with a CDC connector is not supported in APPLY")
            .with_hint(
                "Write CREATE SOURCE s WITH (...) and CREATE TABLE .. FROM s TABLE '...'.",
            ));
    }
    let mut notices = vec![Notice::notice(format!("the table reads the new source \"{source}\""))];
    let (is_own, mut names) = (session.begin_autocommit(), Vec::new());
    let created = async {
        for text in statements {
            let create = match bind(session, text)?.as_ref() {
                BoundStatement::CreateRelation(create) => create.as_ref().clone(),
                BoundStatement::Cdc(statement) => {
                    resolve(session, upstream, statement, cancel).await?
                }
                _ => return Err(Error::internal("no relation is created")),
            };
            notices.extend(steps::create_one(session, &create, cancel).await?.notices);
            names.push((create.relation.schema_name, create.relation.name));
        }
        Ok(())
    };
    // A position would point into a text that the user has not written.
    let created = created.await.map_err(Error::without_position);
    commit::end_autocommit(session, is_own, created, cancel).await?;
    let catalog = session.catalog();
    let ids = names.iter().filter_map(|(schema, name)| Some(catalog.find_any(schema, name)?.id));
    if is_own {
        notices.extend(wait_briefly(session, &Vec::from_iter(ids), cancel).await);
    }
    Ok(StatementOutcome::done(CommandTag::Plain("CREATE TABLE".into())).with_notices(notices))
}

/// Creates all tables, or none.
async fn import(
    session: &mut Session,
    upstream: &mut UpstreamConnection,
    statements: Vec<String>,
    cancel: &CancelToken,
) -> Result<StatementOutcome> {
    let mut tables = Vec::new();
    for text in statements {
        let bound = bind(session, &text)?;
        let BoundStatement::Cdc(statement) = bound.as_ref() else {
            return Err(Error::internal("no table is created"));
        };
        tables.push(resolve(session, upstream, statement, cancel).await?);
    }
    let steps = tables.into_iter().map(|create| DdlStep::Create(Box::new(create))).collect();
    steps::run(session, &DdlStatement::new("IMPORT FOREIGN SCHEMA", steps), &[], cancel).await
}

fn stays_stale(table: &Relation, error: &Error) -> Notice {
    Notice::warning(
        error.sqlstate().0,
        format!("table \"{}\" stays stale: {}", table.name, with_hint(error)),
    )
}

/// Returns the tables that still exist at the source. Fails if none does.
async fn attach_all<'t>(
    session: &Session,
    upstream: &mut UpstreamConnection,
    tables: &'t [Arc<Relation>],
    notices: &mut Vec<Notice>,
    cancel: &CancelToken,
) -> Result<Vec<&'t Arc<Relation>>> {
    let (mut found, mut missing) = (Vec::new(), None);
    for table in tables {
        match upstream.attach(session, table, false, cancel).await {
            Err(error) if error.sqlstate() == SqlState::UNDEFINED_TABLE => {
                notices.push(stays_stale(table, &error));
                missing = Some(error);
            }
            attached => {
                notices.extend(attached?);
                found.push(table);
            }
        }
    }
    missing.filter(|_| found.is_empty()).map_or(Ok(found), Err)
}

async fn resnapshot(
    session: &mut Session,
    tables: &[Arc<Relation>],
    tag: &str,
    cancel: &CancelToken,
) -> Result<StatementOutcome> {
    session.check_writable(tag)?;
    let mut notices = Vec::new();
    let mut upstream = UpstreamConnection::default();
    let found = attach_all(session, &mut upstream, tables, &mut notices, cancel).await?;
    let mut copied = Vec::new();
    for table in found {
        let table = &current(session, table)?;
        let splits = session.frontend.cluster_stats().await.sources();
        if table_status(&session.frontend.catalog(), &splits, table).phase == CdcTablePhase::Stale {
            let source = source_of(&session.catalog(), table)?;
            commit::flush(session, cancel).await?;
            let point = session.frontend.serving().pin(&[], ReadFreshness::Committed)?;
            let offsets = crate::capture::committed_offsets(
                point.snapshot().clone(),
                point.catalog(),
                source.id,
            )
            .await?;
            drop(point);
            let (revealed, admin) = upstream.of(session, &source, cancel).await?;
            if let Some(migration) =
                revealed.ask(cancel, admin.required_migration(table, &offsets)).await?
            {
                match crate::schema_following::migrate(session, table, &migration, cancel).await {
                    // The source's other tables are still copied.
                    Err(error)
                        if tables.len() > 1
                            && !session.transaction.is_open()
                            && ["0A", "2B"].contains(&&error.sqlstate().0[..2]) =>
                    {
                        notices.push(stays_stale(table, &error));
                        continue;
                    }
                    migrated => notices.extend(migrated?),
                }
            }
        }
        let now = current(session, table)?;
        copied.push(now.id);
        if now.id != table.id {
            continue;
        }
        let table = &now;
        let mut options = spec_of(table).options;
        options.insert(SNAPSHOT_REQUEST.to_owned(), format!("{:x}", random::next_u64()));
        let change = CatalogChange::Configure {
            relation: table.id,
            options,
            definition: table.definition.clone(),
        };
        steps::change_one(session, change, tag, false, cancel).await?;
    }
    notices.extend(wait_briefly(session, &copied, cancel).await);
    Ok(StatementOutcome::done(CommandTag::Plain(tag.to_owned())).with_notices(notices))
}

/// A captured table at a durable checkpoint.
struct PinnedCdcTable<'a> {
    frontend: &'a Frontend,
    table: &'a Relation,
    source: ObjectId,
    reader: Option<RelationReader>,
}

impl StoredCopy for PinnedCdcTable<'_> {
    fn pin(&mut self) -> BoxFuture<'_, Result<Offsets>> {
        Box::pin(async move {
            let point = self.frontend.serving().pin(&[self.table.id], ReadFreshness::Committed)?;
            if point.catalog().staged.contains_key(&self.table.id)
                || point
                    .catalog()
                    .relations
                    .get(&self.table.id)
                    .is_none_or(|now| now.columns != self.table.columns)
            {
                return Err(Error::user(
                    SqlState::SERIALIZATION_FAILURE,
                    "the table is being altered",
                ));
            }
            if point.catalog().incomplete_source(self.table.id).is_some() {
                return Ok(Offsets::new());
            }
            self.reader = Some(RelationReader::new(&point, self.table.id)?);
            crate::capture::committed_offsets(
                point.snapshot().clone(),
                point.catalog(),
                self.source,
            )
            .await
        })
    }

    fn scan(&self) -> Result<BoxStream<'static, Result<RecordBatch>>> {
        let reader = self
            .reader
            .as_ref()
            .ok_or_else(|| Error::unavailable("the source is applying a large transaction"))?;
        let columns = spec_of(self.table)
            .columns
            .iter()
            .map(|column| reader.schema().index_of(&column.name))
            .collect::<Result<_, _>>()?;
        reader.scan(vec![(Unbounded, Unbounded)], columns, None)
    }
}

/// Waits for a snapshot that is running.
async fn verify(
    session: &Session,
    table: &Relation,
    cancel: &CancelToken,
) -> Result<StatementOutcome> {
    let frontend = &session.frontend;
    let source = source_of(&frontend.catalog(), table)?;
    let revealed = ResolvedCdcSource::of(frontend, &frontend.catalog(), &source)?;
    let mut attempts = 1;
    let found = loop {
        wait_for_snapshot(frontend, current(session, table)?.id, cancel).await?;
        let table = &current(session, table)?;
        let mut copy = PinnedCdcTable { frontend, table, source: source.id, reader: None };
        let splits = frontend.cluster_stats().await.sources();
        let catalog = frontend.catalog();
        let is_following = is_starting(&catalog, &splits, table).is_ok()
            && cdc_source_row(&catalog, &splits, &source).status == "streaming";
        if !is_following
            && catalog
                .jobs
                .get(&table.id.into())
                .is_some_and(|job| job.status == JobStatus::Running)
        {
            // The checkpoint that is compared must have what queries see.
            commit::flush(session, cancel).await?;
        }
        match revealed
            .ask(cancel, cdc::verify(&revealed.spec, table, &mut copy, is_following))
            .await
        {
            Err(error)
                if error.sqlstate() == SqlState::SERIALIZATION_FAILURE
                    && attempts < VERIFY_ATTEMPTS =>
            {
                attempts += 1
            }
            done => break done?,
        }
        clock::sleep(50 * POLL_INTERVAL).await;
    };
    let mut notices = vec![match &found.position {
        Some(position) => Notice::notice(format!("compared {} rows at {position}", found.rows)),
        None => Notice::warning(
            "01000",
            format!(
                "the table does not follow its source; compared it with the {} rows that the \
                 source has now",
                found.rows
            ),
        ),
    }];
    notices.extend(found.is_cut.then(|| {
        Notice::notice(format!("there are more than {} differences", found.differences.len()))
    }));
    let (kinds, keys) = found
        .differences
        .into_iter()
        .map(|difference| (difference.kind.to_owned(), difference.key))
        .unzip();
    Ok(settings::texts("VERIFY", &VERIFY_TABLE_COLUMNS, vec![kinds, keys])?.with_notices(notices))
}
