//! CDC statements, and the effects of CREATE and DROP on the source database.

use crate::steps;
use arrow::array::RecordBatch;
use eddyline_connect::cdc::{self, StoredCopy, UpstreamAdmin};
use eddyline_connect::{Offsets, Redactor, with_hint};
use eddyline_env::{clock, random};
use eddyline_protocol::catalog::CatalogChange;
use eddyline_protocol::cdc::{CdcTablePhase, SNAPSHOT_REQUEST};
use eddyline_protocol::fault::RelationFault;
use eddyline_protocol::{Catalog, ConnectorSpec, JobStatus, Relation};
use eddyline_serving::reader::RelationReader;
use eddyline_serving::system::SourceRow;
use eddyline_serving::system::cdc::{cdc_source_row, table_status};
use eddyline_serving::{CancelToken, ReadFreshness};
use eddyline_session::connectors::AuthorizedConnector;
use eddyline_session::frontend::Frontend;
use eddyline_session::outcome::{CommandTag, Notice, StatementOutcome};
use eddyline_session::prepared::{BindEnvironment, VERIFY_TABLE_COLUMNS};
use eddyline_session::run::settings;
use eddyline_session::session::Session;
use eddyline_session::write::commit;
use eddyline_sql::statement::{
    BoundStatement, CdcStatement, CreateRelation, DdlStatement, DdlStep,
};
use eddyline_types::{Error, ObjectId, Result, SqlState};
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use std::ops::Bound::Unbounded;
use std::sync::Arc;
use std::time::Duration;

/// How long a statement waits for a snapshot before it leaves that to the background.
const SHORT_SNAPSHOT: Duration = Duration::from_secs(3);
/// VERIFY starts over when the table is copied again meanwhile.
const VERIFY_ATTEMPTS: usize = 10;
const POLL_INTERVAL: Duration = Duration::from_millis(10);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(1);

fn spec_of(relation: &Relation) -> ConnectorSpec {
    relation.spec().cloned().unwrap_or_default()
}

fn source_of(catalog: &Catalog, table: &Relation) -> Result<Arc<Relation>> {
    let source = table.cdc_source().and_then(|id| catalog.relations.get(&id));
    source.cloned().ok_or_else(|| {
        Error::user(SqlState::UNDEFINED_TABLE, "the source was dropped concurrently")
    })
}

/// A source's connector with resolved secrets, and the redactor for its errors.
struct ResolvedCdcSource {
    spec: ConnectorSpec,
    redactor: Redactor,
}

impl ResolvedCdcSource {
    fn of(frontend: &Frontend, catalog: &Catalog, source: &Relation) -> Result<Self> {
        let AuthorizedConnector { spec, redactor, .. } =
            frontend.authorizer(catalog).connector(source, &spec_of(source))?;
        Ok(ResolvedCdcSource { spec, redactor })
    }

    async fn ask<T>(
        &self,
        cancel: &CancelToken,
        request: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        self.redactor.result(cancel.race(request).await)
    }
}

/// A statement's connection to the database of a source, opened on first use.
#[derive(Default)]
pub(crate) struct UpstreamConnection(Option<(ObjectId, ResolvedCdcSource, UpstreamAdmin)>);

impl UpstreamConnection {
    async fn of(
        &mut self,
        session: &Session,
        source: &Relation,
        cancel: &CancelToken,
    ) -> Result<(&ResolvedCdcSource, &mut UpstreamAdmin)> {
        let open = match self.0.take().filter(|(id, ..)| *id == source.id) {
            Some(open) => open,
            None => {
                let revealed =
                    ResolvedCdcSource::of(&session.frontend, &session.catalog(), source)?;
                let admin = revealed.ask(cancel, UpstreamAdmin::connect(&revealed.spec)).await?;
                (source.id, revealed, admin)
            }
        };
        let (_, revealed, admin) = self.0.insert(open);
        Ok((revealed, admin))
    }

    /// Enables the replication of a CDC table. A new one is validated against the source database.
    pub async fn attach(
        &mut self,
        session: &Session,
        table: &Relation,
        is_new: bool,
        cancel: &CancelToken,
    ) -> Result<Vec<Notice>> {
        let (revealed, admin) =
            self.of(session, &*source_of(&session.catalog(), table)?, cancel).await?;
        let warnings = revealed.ask(cancel, admin.attach(&spec_of(table), is_new)).await?;
        Ok(warnings.into_iter().map(|warning| Notice::warning("01000", warning)).collect())
    }
}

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
        CdcStatement::Verify { table } => verify(session, table, cancel).await,
    }
}

pub(crate) fn bind(session: &Session, text: &str) -> Result<Arc<BoundStatement>> {
    let statement =
        session.parse(text)?.pop().ok_or_else(|| Error::internal("an empty statement"))?;
    BindEnvironment::of(session).bind(&statement)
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
                column.scalar_type = shown;
            }
            Ok(create)
        }
        _ => Err(Error::internal("no table is created")),
    }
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

/// A new source with the names of its slot and publication; `None`: the statement creates something
/// else.
pub(crate) fn with_generated_names(
    catalog: &Catalog,
    create: &CreateRelation,
) -> Result<Option<CreateRelation>> {
    let Some(spec) = create.relation.spec().filter(|spec| spec.is_cdc() && !create.exists) else {
        return Ok(None);
    };
    let (spec, mut create) =
        (cdc::with_generated_names(spec, &create.relation.name), create.clone());
    if let Some(other) = catalog.relations.values().find(|other| {
        other.spec().is_some_and(|other| cdc::share_replication_identity(other, &spec))
    }) {
        let message = format!(
            "source \"{}\" reads this server with the same slot.name or server.id",
            other.name
        );
        return Err(Error::user(SqlState::OBJECT_IN_USE, message)
            .with_hint("One source can capture any number of tables."));
    }
    if let Some(graph) = &mut create.graph {
        graph.configure(create.relation.id, &spec);
    }
    create.relation.set_spec(Some(spec));
    Ok(Some(create))
}

/// Cleans up the source databases for relations dropped since `before`. An unreachable server only
/// causes a warning.
pub(crate) async fn release(frontend: &Frontend, before: &Catalog) -> Vec<Notice> {
    let (now, cancel, mut notices) = (frontend.catalog(), CancelToken::default(), Vec::new());
    for gone in
        before.relations.values().filter(|relation| !now.relations.contains_key(&relation.id))
    {
        let releasing = async {
            if gone.is_cdc() {
                let revealed = ResolvedCdcSource::of(frontend, before, gone)?;
                revealed.ask(&cancel, cdc::tear_down(&revealed.spec)).await?;
            } else if let Ok(source) = source_of(&now, gone) {
                let others: Vec<&ConnectorSpec> =
                    now.cdc_tables(source.id).filter_map(|table| table.spec()).collect();
                let revealed = ResolvedCdcSource::of(frontend, &now, &source)?;
                revealed.ask(&cancel, cdc::detach(&revealed.spec, &spec_of(gone), &others)).await?;
            }
            Ok::<(), Error>(())
        };
        if let Err(error) = releasing.await {
            let left = match spec_of(gone).options.get("slot.name") {
                Some(slot) => {
                    format!(
                        "replication slot \"{slot}\" may remain and retain WAL: run SELECT \
                         pg_drop_replication_slot('{slot}') there"
                    )
                }
                None => format!("table \"{}\" may remain in the publication", gone.name),
            };
            notices.push(Notice::warning(
                "01000",
                format!("the source database was not cleaned up ({}); {left}", error.message()),
            ));
        }
    }
    notices
}

/// Whether a source or captured table is still starting. An error: it will not finish by itself.
fn is_starting(catalog: &Catalog, splits: &[SourceRow], relation: &Relation) -> Result<bool> {
    let stopped = |reason: String| {
        Error::user(
            SqlState::NOT_IN_PREREQUISITE_STATE,
            format!("\"{}\" does not follow its source: {reason}", relation.name),
        )
    };
    if relation.is_cdc() {
        let source = cdc_source_row(catalog, splits, relation);
        return source.error.map_or(Ok(source.status == "starting"), |reason| Err(stopped(reason)));
    }
    let table = table_status(catalog, splits, relation);
    match table.phase {
        CdcTablePhase::Stale => Err(stopped(table.message.unwrap_or_default())),
        CdcTablePhase::Snapshot => Ok(true),
        // Queries warn until the reader has cleared the fault.
        CdcTablePhase::Streaming => Ok(matches!(
            catalog.faults.get(&relation.id),
            Some(RelationFault::Copying | RelationFault::Stale)
        )),
    }
}

/// Waits for a table's snapshot. Fails if its source needs user action.
pub(crate) async fn wait_for_snapshot(
    frontend: &Frontend,
    id: ObjectId,
    cancel: &CancelToken,
) -> Result<()> {
    snapshot_outcome(frontend, id, cancel).await.map(drop)
}

/// The inner error says why the snapshot has ended unfinished.
async fn snapshot_outcome(
    frontend: &Frontend,
    mut id: ObjectId,
    cancel: &CancelToken,
) -> Result<Result<()>> {
    // RESUME and RESNAPSHOT reach the reader a moment after their statement has returned.
    let mut running_at = clock::now();
    loop {
        let polled_at = clock::now();
        let splits = frontend.cluster_stats().await.sources();
        let catalog = frontend.catalog();
        while let Some(old) = catalog.replaced.get(&id) {
            id = old.successor;
        }
        let Some(table) = catalog.relations.get(&id) else {
            return Ok(Err(Error::cancelled("the rewrite was cancelled")));
        };
        match is_starting(&catalog, &splits, table) {
            Ok(true) => {}
            ended => return Ok(ended.map(drop)),
        }
        match cdc_source_row(&catalog, &splits, &*source_of(&catalog, table)?).status {
            status @ ("paused" | "lost" | "quarantined")
                if running_at.elapsed() > SHORT_SNAPSHOT =>
            {
                let message = format!(
                    "the snapshot of \"{}\" cannot finish: its source is {status}",
                    table.name
                );
                return Err(Error::user(SqlState::NOT_IN_PREREQUISITE_STATE, message)
                    .with_hint("See eddy_catalog.cdc_sources."));
            }
            "paused" | "lost" | "quarantined" => {}
            _ => running_at = clock::now(),
        }
        cancel.check()?;
        clock::sleep((20 * polled_at.elapsed()).clamp(5 * POLL_INTERVAL, MAX_POLL_INTERVAL)).await;
    }
}

/// Waits until the source has filled the successor of a rewritten table.
pub(crate) async fn wait_for_copy(
    session: &Session,
    id: ObjectId,
    cancel: &CancelToken,
) -> Result<()> {
    snapshot_outcome(&session.frontend, id, cancel).await??;
    commit::flush(session, cancel).await
}

/// The table that has the name of `table` now. Following a migration may have replaced it.
fn current(session: &Session, table: &Relation) -> Result<Arc<Relation>> {
    let found = session
        .catalog()
        .find(&table.schema_name, &table.name)
        .filter(|now| now.cdc_source() == table.cdc_source() && now.owner == table.owner)
        .cloned();
    found
        .ok_or_else(|| Error::user(SqlState::UNDEFINED_TABLE, "the table was dropped concurrently"))
}

/// Gives new sources and small snapshots the time to finish, so that the next statement finds their
/// rows.
pub(crate) async fn wait_briefly(
    session: &mut Session,
    relations: &[ObjectId],
    cancel: &CancelToken,
) -> Vec<Notice> {
    if relations.is_empty() {
        return Vec::new();
    }
    let until = clock::now()
        + if session.variables.is_on("background_ddl") { Duration::ZERO } else { SHORT_SNAPSHOT };
    let (catalog, mut notices) = (session.frontend.catalog(), Vec::new());
    for relation in relations.iter().filter_map(|id| catalog.relations.get(id)) {
        notices.extend(loop {
            let splits = session.frontend.cluster_stats().await.sources();
            match is_starting(&session.frontend.catalog(), &splits, relation) {
                Ok(true) if clock::now() < until && cancel.check().is_ok() => {
                    clock::sleep(POLL_INTERVAL).await
                }
                Ok(true) if relation.is_cdc() => {
                    break Some(Notice::notice(
                        "the source starts when the transactions at its server have ended",
                    ));
                }
                Ok(true) => {
                    break Some(Notice::notice(format!(
                        "the snapshot of \"{}\" continues in the background; see \
                         eddy_catalog.cdc_tables, or WAIT",
                        relation.name
                    )));
                }
                Ok(false) => break None,
                Err(error) => break Some(Notice::warning(error.sqlstate().0, with_hint(&error))),
            }
        });
    }
    if notices.is_empty() && commit::flush(session, cancel).await.is_err() {
        notices.push(Notice::notice("the rows arrive with the next checkpoint"));
    }
    notices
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
    for table in tables {
        notices.extend(upstream.attach(session, table, false, cancel).await?);
    }
    let mut copied = Vec::new();
    for table in tables {
        let table = &current(session, table)?;
        let splits = session.frontend.cluster_stats().await.sources();
        if table_status(&session.frontend.catalog(), &splits, table).phase == CdcTablePhase::Stale {
            let source = source_of(&session.catalog(), table)?;
            commit::flush(session, cancel).await?;
            let point = session.frontend.serving().pin(&[], ReadFreshness::Committed)?;
            let offsets = crate::cdc_host::committed_offsets(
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
                        notices.push(Notice::warning(
                            error.sqlstate().0,
                            format!("table \"{}\" stays stale: {}", table.name, with_hint(&error)),
                        ));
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
            crate::cdc_host::committed_offsets(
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
