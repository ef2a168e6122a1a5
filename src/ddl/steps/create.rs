//! CREATE of a relation.

use super::{DdlRun, staging};
use crate::capture;
use crate::jobs::{self, POLL_INTERVAL, background_notice};
use eddyline_connect::Redactor;
use eddyline_env::{clock, random, spawn};
use eddyline_protocol::backfill::JobOptions;
use eddyline_protocol::catalog::CatalogChange;
use eddyline_protocol::database::stored_schema;
use eddyline_protocol::hold::Handover;
use eddyline_protocol::plan::FragmentHead;
use eddyline_protocol::replacement::PendingReplacement;
use eddyline_protocol::staging::StagingOwner;
use eddyline_protocol::{ConnectorSpec, FragmentGraph, Relation, RelationKind};
use eddyline_raft_meta::MetaRequest;
use eddyline_raft_meta::command::NewRelation;
use eddyline_serving::CancelToken;
use eddyline_session::AuthorizedConnector;
use eddyline_session::meta_client::MetaClient;
use eddyline_session::outcome::{Notice, StatementOutcome};
use eddyline_session::run::copy::quoted;
use eddyline_session::session::Session;
use eddyline_session::write::commit;
use eddyline_sql::statement::{CreateRelation, DiscoveredSchema, ParsedStatement};
use eddyline_types::{Error, ObjectId, Result, SqlState};
use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Whether a CREATE returns before its backfill ends.
pub(crate) fn is_in_background(session: &Session, create: &CreateRelation) -> bool {
    create.relation.kind() == RelationKind::MaterializedView
        && session.variables.is_on("background_ddl")
        && !create.exists
}

/// Builds the create request for meta.
pub(crate) fn new_relation(session: &Session, create: &CreateRelation) -> Result<NewRelation> {
    let stored = |relation: &Relation| Relation {
        schema_name: stored_schema(session.database(), &relation.schema_name),
        created_ms: clock::unix_millis(),
        ..relation.clone()
    };
    let mut relation = stored(&create.relation);
    if let Some(definition) =
        relation.function_mut().and_then(|function| function.procedural.as_mut())
    {
        definition.revision = eddyline_env::random::next_u64();
    }
    let new = NewRelation::new(relation, create.graph.clone(), session.variables.shards()?);
    let may_lag = eddyline_sql::bind::options::ViewOptions::of(&create.relation).may_lag;
    if may_lag == Some(false) && !session.catalog().is_superuser(session.user()) {
        let message = "only a superuser can make writers wait for a view with may_lag = false";
        return Err(Error::user(SqlState::INSUFFICIENT_PRIVILEGE, message));
    }
    let options = JobOptions {
        may_lag,
        backfill_rate_limit: session.variables.backfill_rate_limit(),
        ..JobOptions::default()
    };

    Ok(NewRelation { options, sequences: create.sequences.iter().map(stored).collect(), ..new })
}

/// What building a replacement takes beyond its definition.
#[derive(Clone, Copy)]
pub(super) struct SuccessorOptions<'a> {
    pub replaces: PendingReplacement,
    /// See [`NewRelation::spare_tables`].
    pub spare_tables: u32,
    /// Changes of its statement that the transaction does not have yet.
    pub pending: &'a [CatalogChange],
    /// See [`Handover::predecessor`].
    pub predecessor: Option<[ObjectId; 2]>,
}

/// See [`eddyline_protocol::Job::continues_reading`].
fn continues_reading(create: &CreateRelation, successor: Option<SuccessorOptions<'_>>) -> bool {
    let mut heads =
        create.graph.iter().flat_map(|graph| &graph.fragments).map(|fragment| &fragment.head);
    successor.is_some()
        && create.relation.kind() == RelationKind::Table
        && heads.any(|head| matches!(head, eddyline_protocol::FragmentHead::Source { .. }))
}

/// Whether a new job would act for good on rows that its own transaction is about to change.
fn precedes_differences(session: &Session, new: &NewRelation, pending: &[CatalogChange]) -> bool {
    let is_rewired = |change: &CatalogChange| match change {
        CatalogChange::Rewire { relation, graphs: Some(_) } => Some(relation.id),
        _ => None,
    };
    let catalog = session.view.stored();
    let changes = session.view.changes();
    let mut rewired = changes.iter().chain(pending).filter_map(is_rewired);
    let inputs = LazyCell::new(|| catalog.with_inputs(&new.relation.depends_on));
    !catalog.is_upgrading()
        && new.graph.as_ref().is_some_and(|graph| !graph.hold_points().is_empty())
        && rewired.any(|id| inputs.contains(&id))
}

/// A successor keeps the parallelism of its predecessor, unless the session names one.
pub(super) fn keep_parallelism(session: &Session, new: &mut NewRelation, old: ObjectId) {
    if new.parallelism == 0 {
        new.parallelism = session.catalog().jobs.get(&old.into()).map_or(0, |job| job.parallelism);
    }
}

impl DdlRun<'_> {
    pub(super) async fn create(&mut self, create: &CreateRelation) -> Result<()> {
        if create.exists {
            let message = format!("relation \"{}\" already exists, skipping", create.relation.name);
            self.notices.push(Notice { sqlstate: "42P07", ..Notice::notice(message) });
            return Ok(());
        }
        if is_in_background(self.session, create) {
            if !self.session.transaction.is_open() {
                self.notices.extend(in_background(self.session, create, self.cancel).await?);
                return Ok(());
            }
            self.notices
                .push(Notice::notice("background_ddl has no effect inside a transaction block"));
        }
        let named = capture::with_generated_names(&self.session.view.stored(), create)?;
        let (id, relation) =
            (self.build(named.as_ref().unwrap_or(create), None).await?, &create.relation);
        if !self.session.view.is_dry_run() {
            self.notices.extend(
                super::replace::catch_up::wait_for_calls(self.session, id, false, self.cancel)
                    .await?,
            );
        }
        if self.session.transaction.is_open() {
            self.session.view.push(CatalogChange::Publish(
                (id.0..=id.0 + create.sequences.len() as u32).map(ObjectId).collect(),
            ))?;
        }
        self.cdc_relations
            .extend((relation.is_cdc() || relation.cdc_source().is_some()).then_some(id));
        if relation.kind() == RelationKind::Table {
            self.new_table = id;
        }
        Ok(())
    }

    /// Creates a relation and waits for its backfill. In a transaction the relation is staged.
    pub(super) async fn build(
        &mut self,
        create: &CreateRelation,
        successor: Option<SuccessorOptions<'_>>,
    ) -> Result<ObjectId> {
        let replaces = successor.map(|of| of.replaces);
        let predecessor = successor.and_then(|of| of.predecessor);
        let (session, cancel, relation) = (&mut *self.session, self.cancel, &create.relation);
        self.notices.extend(create.notices.iter().map(Notice::notice));
        if session.view.is_dry_run() {
            let new = new_relation(session, create)?;
            let staging = Some(staging::begin(session, &new, cancel).await?);
            return session.view.simulate(&NewRelation { staging, ..new });
        }
        self.notices.extend(check_connector(session, relation, None, cancel).await?);
        if relation.cdc_source().is_some() {
            self.notices
                .extend(self.upstream.attach(session, relation, replaces.is_none(), cancel).await?);
        }
        let mut new = new_relation(session, create)?;
        if let Some(routine) =
            new.relation.function().and_then(eddyline_protocol::function::Routine::of)
            && session.variables.is_on("check_function_bodies")
        {
            let caller = eddyline_udf::Caller::statement(&session.catalog(), session.user());
            cancel.race(eddyline_udf::check(&Arc::new(routine), caller)).await?;
        }
        if session.transaction.is_open() {
            new.staging =
                Some(StagingOwner { replaces, ..staging::begin(session, &new, cancel).await? });
            new.options.is_held_until_commit = predecessor.is_some()
                || continues_reading(create, successor)
                || precedes_differences(session, &new, successor.map_or(&[], |of| of.pending));
        }
        if let Some(successor) = successor {
            new.spare_tables = successor.spare_tables;
            keep_parallelism(session, &mut new, successor.replaces.old);
        }
        if eddyline_env::failpoint::hit("ddl.slow_create") {
            clock::sleep(Duration::from_secs(1)).await;
        }
        let id = create_or_cancel(session.frontend.coordinator(), &new, cancel).await?;
        session.transaction.created.extend(new.staging.map(|_| id));
        if new.options.is_held_until_commit {
            session.view.push(CatalogChange::Handover(Handover { job: id, predecessor }))?;
        }
        if continues_reading(create, successor) {
            // The predecessor has stopped reading, and its rows are committed.
            return commit::flush(session, cancel).await.map(|_| id);
        }
        if let Some(graph) = create.graph.as_ref().filter(|_| predecessor.is_none()) {
            self.notices.extend(jobs::store_start_positions(session, id, graph, cancel).await);
        }
        self.wait_for_first_rows(create, id).await;
        Ok(id)
    }

    async fn wait_for_first_rows(&mut self, create: &CreateRelation, id: ObjectId) {
        let (session, cancel) = (&mut *self.session, self.cancel);
        match &create.graph {
            // A constant view has no input that would trigger the next barrier.
            Some(graph) if graph.is_constant() => {
                let flushed = commit::flush(session, cancel).await;
                self.notices.extend(
                    flushed
                        .is_err()
                        .then(|| Notice::notice("the view gets its rows with the next checkpoint")),
                );
            }
            Some(graph) if reads_generator(graph) => jobs::first_rows(session, id).await,
            Some(_) | None => {}
        }
    }
}

async fn create_or_cancel(
    coordinator: &Arc<dyn MetaClient>,
    new: &NewRelation,
    cancel: &CancelToken,
) -> Result<ObjectId> {
    let token = eddyline_env::random::next_u64();
    let mut unwanted =
        CancelCreateOnDrop { coordinator: coordinator.clone(), token, is_over: false };
    let creating = create_on_nodes(&**coordinator, token, new, cancel);
    tokio::pin!(creating);
    let mut created = cancel.race(&mut creating).await;
    if let Err(e) = &created
        && cancel.reason().is_some()
    {
        // Unless the CREATE has just completed, it is rolled back before the client gets a
        // response.
        let _ = coordinator.request(MetaRequest::CancelCreate { token }).await;
        created = match clock::timeout(CANCEL_TIMEOUT, creating).await {
            Some(Ok(id)) => Ok(id),
            Some(Err(_)) | None => Err(e.clone()),
        };
    }
    unwanted.is_over = true;
    created
}

/// Whether the job reads a generator, whose users expect rows immediately after CREATE.
fn reads_generator(graph: &FragmentGraph) -> bool {
    graph.fragments.iter().any(|f| matches!(&f.head, FragmentHead::Source { spec, .. } if eddyline_connect::gives_rows_at_once(spec)))
}

/// Creates a relation, retrying if a participating node fails. A failed attempt leaves nothing
/// behind.
pub(crate) async fn create_on_nodes(
    coordinator: &dyn MetaClient,
    token: u64,
    new: &NewRelation,
    cancel: &CancelToken,
) -> Result<ObjectId> {
    let mut attempts = 1;
    loop {
        let created = coordinator.create(token, new.clone()).await;
        let is_away = created.as_ref().is_err_and(|e| e.sqlstate() == SqlState::CANNOT_CONNECT_NOW);
        if !is_away
            || attempts == CREATE_ATTEMPTS
            || cancel.reason().is_some()
            || !coordinator.catch_up().await
        {
            return created;
        }
        attempts += 1;
    }
}

/// Bounds the retries after node failures.
const CREATE_ATTEMPTS: usize = 5;
/// How long to wait for a cancelled CREATE to roll back.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(5);

/// Cancels a CREATE whose client disconnected.
struct CancelCreateOnDrop {
    coordinator: Arc<dyn MetaClient>,
    token: u64,
    is_over: bool,
}

impl Drop for CancelCreateOnDrop {
    fn drop(&mut self) {
        if !self.is_over {
            let (coordinator, token) = (self.coordinator.clone(), self.token);
            spawn::task("cancel of a CREATE", async move {
                coordinator.request(MetaRequest::CancelCreate { token }).await
            });
        }
    }
}

/// Checks a connector's options, its owner's privileges and its connection.
/// `before`: the options before an ALTER. If only common ones differ, as for PAUSE, they are only
/// validated. Gives the warnings.
pub(super) async fn check_connector(
    session: &Session,
    relation: &Relation,
    before: Option<&BTreeMap<String, String>>,
    cancel: &CancelToken,
) -> Result<Vec<Notice>> {
    let Some(spec) = relation.spec() else { return Ok(Vec::new()) };

    super::subscriptions::check_unused(&session.catalog(), relation, spec)?;
    let revealed = session.with_secrets(spec)?;
    let is_sink = relation.kind() == RelationKind::Sink;
    let check = async {
        if is_sink {
            eddyline_connect::validate_sink(&revealed)
        } else {
            eddyline_connect::validate(&revealed)
        }?;
        check_new_options(session, spec)?;
        if before
            .is_some_and(|before| !eddyline_connect::needs_connection_check(before, &spec.options))
        {
            return Ok(Vec::new());
        }
        let allowed =
            session.frontend.authorizer(&session.view.stored()).altered(relation, spec, before)?;
        check_peer(allowed, is_sink, before.is_some()).await
    };
    let redactor = Redactor::new(spec, &revealed);
    let warnings = redactor
        .result(cancel.race(check).await)?
        .into_iter()
        .map(|warning| redactor.text(&warning));
    let ignored = eddyline_connect::ignored_options(&revealed, is_sink).into_iter();
    let new = ignored
        .filter(|(name, _)| before.is_none_or(|before| before.get(name) != spec.options.get(name)));
    Ok(new
        .map(|(_, warning)| warning)
        .chain(warnings)
        .map(|warning| Notice::warning("01000", warning))
        .collect())
}

/// A node of the last release would fail to open a connector that has one of these.
fn check_new_options(session: &Session, spec: &ConnectorSpec) -> Result<()> {
    let is_new = |name: &&String| {
        eddyline_protocol::connector::options::is_new(name)
            || spec.writes_documents() && *name == "exactly_once"
            || spec.has_snapshots() && name.starts_with("ssl.")
    };
    let new = spec.options.keys().chain(spec.encode_options.keys()).find(is_new);
    match new.filter(|_| session.catalog().is_upgrading()) {
        Some(name) => Err(eddyline_types::Error::user(
            SqlState::NOT_IN_PREREQUISITE_STATE,
            format!("option \"{name}\" cannot be used until all nodes are upgraded"),
        )),
        None => Ok(()),
    }
}

/// Connects, and checks privileges and the settings that the guarantee rests on. Gives the warnings.
async fn check_peer(
    AuthorizedConnector { mut spec, access, .. }: AuthorizedConnector,
    is_sink: bool,
    is_altered: bool,
) -> Result<Vec<String>> {
    if eddyline_connect::skips_validation(&spec) {
        if !is_altered || spec.is_cdc() {
            eddyline_connect::check_may_skip_validation(&spec)?;
        }
        return Ok(Vec::new());
    }
    let mut warnings = if is_sink && spec.has_snapshots() && is_altered {
        // An ALTER must not put an empty table in the place of a missing one.
        spec.options.remove("create_table_if_not_exists");
        // Like a successor, it keeps the columns that the table has renamed.
        spec.options.entry(eddyline_connect::FIRST_SINK.to_owned()).or_default();
        eddyline_connect::check_sink_connection(&spec, &access).await.map(|_| Vec::new())?
    } else if is_sink {
        eddyline_connect::check_sink_connection(&spec, &access).await?
    } else {
        eddyline_connect::check_connection(&spec, &access).await?;
        Vec::from_iter(eddyline_connect::source_warning(&spec, &access).await?)
    };
    warnings.extend(eddyline_connect::guarantee_warnings(&spec, is_sink).await);
    Ok(warnings)
}

/// Runs a CREATE with `(*)`, and shows the columns that it found.
pub(crate) async fn with_inferred_columns(
    session: &mut Session,
    spec: &ConnectorSpec,
    create: &ParsedStatement,
    cancel: &CancelToken,
) -> Result<StatementOutcome> {
    let (mut schema, encoding) = cancel.race(session.infer_schema(spec)).await?;
    if session.catalog().is_upgrading() {
        // Nodes of the last release refuse these.
        schema
            .options
            .retain(|name, _| !["inferred", "comment", "trailing_delimiter"].contains(name));
    }
    let columns = schema.column_list();
    let encode_options =
        schema.options.iter().map(|(name, value)| (name.to_string(), value.clone())).collect();
    let found = DiscoveredSchema {
        columns: schema.columns.clone(),
        encoding,
        encode_options,
        ..DiscoveredSchema::default()
    };
    let outcome =
        eddyline_session::run::run_parsed(session, &create.completed(found)?, cancel).await;
    let outcome = outcome.map_err(|error| match error.sqlstate() {
        SqlState::UNDEFINED_COLUMN => {
            error.with_detail(format!("The inferred columns are {columns}."))
        }
        _ => error,
    })?;
    Ok(outcome
        .with_notices([Notice::notice(format!("inferred columns: {columns}"))])
        .with_notices(eddyline_session::inference_notices(&schema)))
}

/// REFRESH SCHEMA: adds a column for each field of the newest schema that none reads.
pub(crate) async fn refresh_schema(
    session: &mut Session,
    relation: &Relation,
    cancel: &CancelToken,
) -> Result<StatementOutcome> {
    let tag = if relation.kind() == RelationKind::Source { "ALTER SOURCE" } else { "ALTER TABLE" };
    session.check_writable(tag)?;
    if relation.spec().is_some_and(ConnectorSpec::has_snapshots) {
        return Err(eddyline_types::Error::unsupported(
            "REFRESH SCHEMA is not supported for Iceberg",
        )
        .with_hint("Use CREATE OR REPLACE SOURCE."));
    }
    let connector = session
        .frontend
        .authorizer(&session.view.stored())
        .connector(relation, &relation.spec().cloned().unwrap_or_default())?;
    let fields = connector
        .redactor
        .result(cancel.race(eddyline_connect::registered_columns(&connector.spec)).await)?;
    let is_field = |column: &str| fields.iter().any(|(name, _)| name == column);
    // A column reads the field of its exact name, else one in another case.
    let is_read = |field: &str| {
        relation
            .columns
            .iter()
            .any(|c| c.name == field || !is_field(&c.name) && c.name.eq_ignore_ascii_case(field))
    };
    let new = fields.iter().filter(|(name, _)| !is_read(name));
    let new: Vec<String> =
        new.map(|(name, data_type)| format!("ADD COLUMN {} {data_type}", quoted(name))).collect();
    let alter = format!(
        "{tag} {}.{} {}",
        quoted(&relation.schema_name),
        quoted(&relation.name),
        new.join(", ")
    );
    if new.is_empty() {
        return Ok(StatementOutcome::done(eddyline_session::outcome::CommandTag::Plain(
            tag.to_owned(),
        )));
    }
    eddyline_session::run::run_text(session, &alter, cancel).await
}

/// CREATE with `background_ddl`: returns when the job has begun, or has failed before that.
pub(crate) async fn in_background(
    session: &Session,
    create: &CreateRelation,
    cancel: &CancelToken,
) -> Result<Vec<Notice>> {
    let (coordinator, mut new, relation) =
        (session.frontend.coordinator().clone(), new_relation(session, create)?, &create.relation);
    let mut notices: Vec<Notice> = create.notices.iter().map(Notice::notice).collect();
    new.options.is_background = true;
    let mut task = spawn::task("CREATE in the background", async move {
        let created =
            create_on_nodes(&*coordinator, random::next_u64(), &new, &CancelToken::default()).await;
        if let Err(error) = &created {
            tracing::warn!(name = new.relation.name, %error, "background CREATE failed");
        }
        created
    });
    loop {
        if let Some(ended) = clock::timeout(POLL_INTERVAL, &mut task).await {
            return ended
                .map_err(|e| Error::internal(format!("CREATE task failed: {e}")))?
                .map(|id| notices.into_iter().chain([background_notice(id)]).collect());
        }
        cancel.check()?;
        if let Some(found) = session.catalog().find_any(&relation.schema_name, &relation.name) {
            notices.push(background_notice(found.id));
            return Ok(notices);
        }
    }
}
