//! What DDL does for tables that capture changes: their names upstream, the wait for their
//! snapshots, and the release of what they held.

use arrow::array::AsArray;
use eddyline_connect::cdc::{self, UpstreamAdmin};
use eddyline_connect::{Offsets, Redactor, with_hint};
use eddyline_env::clock;
use eddyline_protocol::cdc::CdcTablePhase;
use eddyline_protocol::fault::RelationFault;
use eddyline_protocol::{Catalog, ConnectorSpec, FragmentHead, Relation};
use eddyline_serving::{CancelToken, ReadFreshness};
use eddyline_session::connectors::AuthorizedConnector;
use eddyline_session::frontend::Frontend;
use eddyline_session::outcome::Notice;
use eddyline_session::session::Session;
use eddyline_session::write::commit;
use eddyline_sql::statement::CreateRelation;
use eddyline_store::{ScanOptions, StoreSnapshot};
use eddyline_system::SourceRow;
use eddyline_system::cdc::{cdc_source_row, table_status};
use eddyline_types::{Error, ObjectId, Result, SqlState};
use futures::{StreamExt, TryStreamExt};
use std::sync::Arc;
use std::time::Duration;

pub(crate) fn spec_of(relation: &Relation) -> ConnectorSpec {
    relation.spec().cloned().unwrap_or_default()
}

pub(crate) fn source_of(catalog: &Catalog, table: &Relation) -> Result<Arc<Relation>> {
    let source = table.cdc_source().and_then(|id| catalog.relations.get(&id));
    source.cloned().ok_or_else(|| {
        Error::user(SqlState::UNDEFINED_TABLE, "the source was dropped concurrently")
    })
}

/// A source's connector with resolved secrets, and the redactor for its errors.
pub(crate) struct ResolvedCdcSource {
    pub(crate) spec: ConnectorSpec,
    redactor: Redactor,
}

impl ResolvedCdcSource {
    pub(crate) fn of(frontend: &Frontend, catalog: &Catalog, source: &Relation) -> Result<Self> {
        let AuthorizedConnector { spec, redactor, .. } =
            frontend.authorizer(catalog).connector(source, &spec_of(source))?;
        Ok(ResolvedCdcSource { spec, redactor })
    }

    pub(crate) async fn ask<T>(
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
    pub(crate) async fn of(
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
pub(crate) fn is_starting(
    catalog: &Catalog,
    splits: &[SourceRow],
    relation: &Relation,
) -> Result<bool> {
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
        CdcTablePhase::Streaming => Ok(catalog.hold_of(relation.id).is_some()
            || matches!(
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
pub(crate) fn current(session: &Session, table: &Relation) -> Result<Arc<Relation>> {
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

/// How long a statement waits for a snapshot before it leaves that to the background.
const SHORT_SNAPSHOT: Duration = Duration::from_secs(3);

/// VERIFY starts over when the table is copied again meanwhile.
pub(crate) const VERIFY_ATTEMPTS: usize = 10;

pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(10);

const MAX_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The offsets of a source that has a job of its own, at the last commit of a snapshot.
pub(crate) async fn committed_offsets(
    mut snapshot: StoreSnapshot,
    catalog: &Catalog,
    source: ObjectId,
) -> Result<Offsets> {
    let graph = catalog.jobs.get(&source.into()).map(|job| &job.graph);
    let table = graph.and_then(|graph| {
        graph.fragments.iter().find_map(|fragment| match fragment.head {
            FragmentHead::Source { offsets, .. } => graph.table(offsets),
            _ => None,
        })
    });
    let table = table.ok_or_else(|| Error::unavailable("the source is not in the catalog"))?;
    snapshot.register(table);
    let (mut batches, mut offsets) = (
        snapshot.scan(table.id, snapshot.committed(table.id), ScanOptions::default()),
        Offsets::new(),
    );
    while let Some(batch) = batches.next().await.transpose()? {
        let texts = |column: usize| {
            batch
                .column(column)
                .as_string::<i32>()
                .iter()
                .map(|text| text.unwrap_or_default().to_owned())
        };
        offsets.extend(texts(0).zip(texts(1)));
    }
    Ok(offsets)
}

/// Whether a relation has rows in `eddy_catalog.errors`, as of its last commit.
pub(crate) async fn has_error_records(frontend: &Frontend, id: ObjectId) -> Result<bool> {
    let point = frontend.serving().pin(&[], ReadFreshness::Committed)?;
    let job = point.catalog().jobs.get(&id.into());
    let Some(errors) = job.and_then(|job| job.graph.table(job.graph.errors_table)) else {
        return Ok(false);
    };
    let mut snapshot = point.snapshot().clone();
    snapshot.register(errors);
    let rows = snapshot.scan(errors.id, snapshot.committed(errors.id), ScanOptions::default());
    rows.try_any(|rows| async move { rows.num_rows() > 0 }).await
}
