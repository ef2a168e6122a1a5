//! Waits until a replacement has all that the old relation has.

use eddyline_connect::{is_paused, offset_position};
use eddyline_env::clock;
use eddyline_planner::rewire::RewireObstacle;
use eddyline_protocol::catalog::CatalogChange;
use eddyline_protocol::replacement::{AcceptedChanges, InputDifference};
use eddyline_protocol::{
    Catalog, ConnectorSpec, FragmentGraph, FragmentHead, JobStatus, OperatorKind, Relation,
    RelationKind,
};
use eddyline_serving::CancelToken;
use eddyline_session::frontend::Frontend;
use eddyline_session::outcome::Notice;
use eddyline_session::session::Session;
use eddyline_session::write::commit;
use eddyline_sql::statement::CreateRelation;
use eddyline_store::ScanOptions;
use eddyline_store::difference::TableDifference;
use eddyline_system::SourceRow;
use eddyline_types::{Error, JobId, ObjectId, Result, SqlState};
use futures::TryStreamExt;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// How long the old relation's sources pause at a time. They resume by themselves, so a lost
/// session cannot stop a pipeline.
const PAUSE: Duration = Duration::from_secs(4);
/// A reader that stands still for this long will not get what the old one has read: that has
/// expired.
const STALL_TIMEOUT: Duration = Duration::from_secs(15);

/// The sources of a plan that have stored messages.
fn sources(graph: &FragmentGraph) -> impl Iterator<Item = (ObjectId, &ConnectorSpec)> {
    graph.fragments.iter().filter_map(|fragment| match &fragment.head {
        FragmentHead::Source { relation, spec, .. } if spec.has_backlog() => {
            Some((*relation, spec))
        }
        _ => None,
    })
}

/// Refuses a view that would be swapped in empty.
pub(super) fn check_not_paused(
    catalog: &Catalog,
    create: &CreateRelation,
    is_named: bool,
) -> Result<()> {
    let mut read = create
        .graph
        .iter()
        .filter(|_| is_named && create.relation.table.is_some())
        .flat_map(sources);
    let Some(source) =
        read.find(|(_, spec)| is_paused(spec)).and_then(|(id, _)| catalog.relations.get(&id))
    else {
        return Ok(());
    };
    Err(Error::user(
        SqlState::NOT_IN_PREREQUISITE_STATE,
        format!("the replacement cannot catch up: source \"{}\" is paused", source.name),
    )
    .with_hint("Resume it with ALTER SOURCE."))
}

/// Waits until a new job has finished its backfill, and a view has read what its sources had when
/// it started.
pub(super) async fn read_backlog(
    frontend: &Frontend,
    id: ObjectId,
    cancel: &CancelToken,
) -> Result<()> {
    loop {
        let catalog = frontend.catalog();
        let relation = catalog
            .relations
            .get(&id)
            .ok_or_else(|| Error::cancelled("the replacement was cancelled or dropped"))?;
        let Some(job) = catalog.jobs.get(&id.into()).filter(|_| relation.table.is_some()) else {
            return Ok(());
        };
        let readers = sources(&job.graph)
            .filter(|(_, spec)| !is_paused(spec) && !job.continues_reading())
            .count() as u64
            * u64::from(job.parallelism);
        match &job.status {
            JobStatus::Quarantined { reason } => {
                let may_see = catalog.may_see_failure(&relation.owner, id);
                let reason = if may_see { reason } else { eddyline_protocol::visibility::HIDDEN };
                return Err(Error::user(
                    SqlState::NOT_IN_PREREQUISITE_STATE,
                    format!("the replacement has failed: {reason}"),
                ));
            }
            JobStatus::Running if readers == 0 => return Ok(()),
            JobStatus::Running => {
                let stats = frontend.refreshed_cluster_stats().await.job_stats();
                if stats
                    .get(&job.id)
                    .is_some_and(|stats| stats.backfill.caught_up_readers >= readers)
                {
                    return cancel.race(frontend.coordinator().flush()).await;
                }
            }
            JobStatus::Creating => {}
        }
        cancel.check()?;
        clock::sleep(POLL_INTERVAL).await;
    }
}

/// The positions of old and new jobs in the splits that the old ones read, by old job, source and
/// split.
type SplitPositions = BTreeMap<(JobId, ObjectId, String), (u64, Option<u64>)>;

async fn positions(frontend: &Frontend, shared: &[(JobId, JobId, ObjectId)]) -> SplitPositions {
    let rows = frontend.refreshed_cluster_stats().await.sources();
    let position =
        |row: SourceRow| Some(((row.job, row.source, row.split), offset_position(&row.offset)?));
    let all: BTreeMap<_, _> = rows.into_iter().filter_map(position).collect();
    let paired = all.iter().filter_map(|(key @ (job, source, split), at)| {
        let (_, new, _) = shared.iter().find(|(old, _, of)| old == job && of == source)?;
        Some((key.clone(), (*at, all.get(&(*new, *source, split.clone())).copied())))
    });
    paired.collect()
}

/// Pauses the sources of old jobs until their replacements have read as far, so that no row
/// disappears at the swap.
async fn reach_offsets(
    session: &Session,
    pairs: &[(ObjectId, ObjectId)],
    cancel: &CancelToken,
) -> Result<()> {
    let frontend = &session.frontend;
    let catalog = frontend.catalog();
    let read_by = |id: ObjectId| {
        let job = catalog.jobs.get(&id.into()).filter(|job| {
            job.status == JobStatus::Running && job.graph.output.is_some() && !job.is_fed_table()
        });
        job.into_iter()
            .flat_map(|job| sources(&job.graph))
            .filter(|(_, spec)| !is_paused(spec))
            .map(|(source, _)| source)
    };
    let mut shared = Vec::new();
    for (old, new) in pairs.iter().copied() {
        shared.extend(
            read_by(old)
                .filter(|source| read_by(new).any(|other| other == *source))
                .map(|source| (old.into(), new.into(), source)),
        );
    }
    if shared.is_empty() {
        return Ok(());
    }
    let mut paused_at: Option<clock::Instant> = None;
    let mut last = (SplitPositions::new(), clock::now());
    loop {
        if paused_at.is_none_or(|at| at.elapsed() > PAUSE / 4) {
            paused_at = Some(clock::now());
            let until_ms = clock::unix_millis() + PAUSE.as_millis() as u64;
            let jobs =
                shared.iter().map(|(old, ..): &(JobId, JobId, ObjectId)| (*old).into()).collect();
            cancel
                .race(
                    frontend
                        .coordinator()
                        .change_catalog(CatalogChange::PauseSources { jobs, until_ms }),
                )
                .await?;
        }
        // Shards see the pause at a barrier.
        commit::flush(session, cancel).await?;
        let now = positions(frontend, &shared).await;
        // A file that only the old job knows is either gone, or newer than the replacement's last
        // listing.
        let wait = if now.values().any(|(old, new)| new.is_some_and(|new| new < *old)) {
            STALL_TIMEOUT
        } else {
            PAUSE
        };
        let is_behind = now.values().any(|(old, new)| new.is_none_or(|new| new < *old));
        let has_stopped = now.values().map(|(old, _)| old).eq(last.0.values().map(|(old, _)| old));
        if now != last.0 {
            last = (now, clock::now());
        }
        if has_stopped && (!is_behind || last.1.elapsed() > wait) {
            return Ok(());
        }
        clock::sleep(POLL_INTERVAL).await;
    }
}

/// Brings the transaction's replacements up to the offsets of the old relations.
pub(crate) async fn before_commit(session: &Session, cancel: &CancelToken) -> Result<()> {
    let pairs = |change: CatalogChange| {
        if let CatalogChange::Supersede { pairs } = change { pairs } else { Vec::new() }
    };
    let pairs: Vec<_> = session.view.changes().into_iter().flat_map(pairs).collect();
    for (_, new) in &pairs {
        // It may have failed or restarted since.
        read_backlog(&session.frontend, *new, cancel).await?;
    }
    reach_offsets(session, &pairs, cancel).await
}

/// Whether a dependent that takes only some changes can take those of the swap, judging by today's
/// rows. Its shards check again.
pub(super) async fn check_differences(
    session: &Session,
    pairs: &[(ObjectId, ObjectId)],
    reader: ObjectId,
    differences: &[InputDifference],
    cancel: &CancelToken,
) -> Result<std::result::Result<(), RewireObstacle>> {
    for difference in
        differences.iter().filter(|difference| difference.accepted != AcceptedChanges::All)
    {
        reach_offsets(session, pairs, cancel).await?;
        commit::flush(session, cancel).await?;
        let mut changes = TableDifference::of_committed(
            &session.frontend.serving().store().snapshot(),
            &difference.sides,
        )?
        .changes();
        while let Some(chunk) = cancel.race(changes.try_next()).await? {
            if !difference.accepted.allows(chunk.weights()) {
                let which = if difference.accepted == AcceptedChanges::Inserts {
                    "of an append-only input"
                } else {
                    "behind its watermark"
                };
                return Ok(Err(RewireObstacle::new(format!("rows {which} change"))));
            }
        }
    }
    let catalog = session.view.stored();
    let remembers_rows = |id: &ObjectId| {
        let Some(job) = catalog.jobs.get(&(*id).into()) else { return false };
        job.graph
            .fragments
            .iter()
            .any(|fragment| matches!(fragment.head, FragmentHead::TemporalJoin(_)))
            || job.graph.operators().any(|kind| matches!(kind, OperatorKind::History(_)))
    };
    for difference in
        differences.iter().filter(|_| catalog.with_dependents([reader]).iter().any(remembers_rows))
    {
        if changes_hidden_keys(session, difference, cancel).await? {
            return Ok(Err(RewireObstacle::new("unchanged rows of its input get other keys")));
        }
    }
    Ok(Ok(()))
}

/// The views whose temporal joins would look rows up again, because a reader's differences update
/// them.
pub(super) async fn repeated_lookups(
    session: &Session,
    reader: ObjectId,
    differences: &[InputDifference],
    cancel: &CancelToken,
) -> Result<BTreeSet<ObjectId>> {
    let catalog = session.catalog();
    let reached = catalog.with_dependents([reader]);
    let mut views = BTreeSet::new();
    for difference in differences {
        let mut lookups = catalog.temporal_lookups(&reached);
        lookups.retain(|of| {
            of.fragments.contains(&difference.fragment)
                || of.inputs.iter().any(|input| reached.contains(input))
        });
        if lookups.is_empty() {
            continue;
        }
        commit::flush(session, cancel).await?;
        let mut changes = TableDifference::of_committed(
            &session.frontend.serving().store().snapshot(),
            &difference.sides,
        )?
        .changes();
        let mut signs = BTreeSet::new();
        while let Some(chunk) = cancel.race(changes.try_next()).await? {
            signs.extend((0..chunk.num_rows()).map(|row| chunk.weight(row) > 0));
            if signs.len() == 2 {
                views.extend(lookups.iter().map(|lookup| lookup.view));
                break;
            }
        }
    }
    Ok(views)
}

/// Whether some rows would be retracted and inserted only because their hidden keys differ.
async fn changes_hidden_keys(
    session: &Session,
    difference: &InputDifference,
    cancel: &CancelToken,
) -> Result<bool> {
    let catalog = session.view.stored();
    let [old, _] = &difference.sides;
    let view = catalog
        .relations
        .values()
        .find(|of| of.table == Some(old.table) && of.kind() == RelationKind::MaterializedView);
    let is_hidden = |at: &usize| {
        view.zip(old.columns[*at]).is_some_and(|(view, column)| view.columns[column].hidden)
    };
    let (hidden, visible): (Vec<_>, Vec<_>) = (0..old.columns.len()).partition(is_hidden);
    if hidden.is_empty() {
        return Ok(false);
    }
    commit::flush(session, cancel).await?;
    let snapshot = session.frontend.serving().store().snapshot();
    // For each set of columns: how many retractions an insert could make up for.
    let mut exchanged = [0; 3];
    for (positions, count) in
        [hidden, visible, (0..old.columns.len()).collect()].into_iter().zip(&mut exchanged)
    {
        if positions.is_empty() {
            continue;
        }
        let mut sides = difference.sides.clone();
        sides
            .iter_mut()
            .for_each(|side| side.columns = positions.iter().map(|at| side.columns[*at]).collect());
        let mut changes = TableDifference::of_committed(&snapshot, &sides)?.changes();
        let mut by_sign = [0; 2];
        while let Some(chunk) = cancel.race(changes.try_next()).await? {
            (0..chunk.num_rows()).for_each(|row| {
                by_sign[usize::from(chunk.weight(row) > 0)] += chunk.weight(row).abs()
            });
        }
        *count = by_sign[0].min(by_sign[1]);
    }
    let [keys, values, rows] = exchanged;
    Ok(keys > 0 && rows > values)
}

/// Waits for the model and function results of a new view while fewer and fewer are missing. Warns
/// if some remain.
pub(crate) async fn wait_for_calls(
    session: &Session,
    id: ObjectId,
    with_models: bool,
    cancel: &CancelToken,
) -> Result<Option<Notice>> {
    let Some(graph) = session.frontend.catalog().jobs.get(&id.into()).map(|job| job.graph.clone())
    else {
        return Ok(None);
    };
    for table in Vec::from_iter(
        graph
            .operators()
            .map(|kind| kind.description())
            .filter(|of| with_models || of.external_calls().is_none())
            .filter_map(|of| of.waiting_table()),
    ) {
        let mut fewest = (usize::MAX, clock::now());
        while fewest.0 > 0 {
            let start = clock::now();
            commit::flush(session, cancel).await?;
            let snapshot = session.frontend.serving().store().snapshot();
            let rows = snapshot.scan(
                table,
                snapshot.committed(table),
                ScanOptions { columns: Some(vec![0]), ..ScanOptions::default() },
            );
            let missing = cancel
                .race(
                    rows.try_fold(0, |count, rows| std::future::ready(Ok(count + rows.num_rows()))),
                )
                .await?;
            if missing < fewest.0 {
                fewest = (missing, clock::now());
            } else if fewest.1.elapsed() > STALL_TIMEOUT {
                return Ok(Some(Notice::warning(
                    "01000",
                    format!("{missing} rows still wait for a model or a function"),
                )));
            }
            clock::sleep(POLL_INTERVAL + start.elapsed() * 4).await;
        }
    }
    Ok(None)
}

/// Lets a replaced sink deliver the changes from before its successor's backfill. Warns if it
/// cannot.
pub(super) async fn drain_sink(
    session: &Session,
    old: &Relation,
    cancel: &CancelToken,
) -> Result<Option<Notice>> {
    let Some(spec) = old.spec().filter(|_| {
        old.kind() == RelationKind::Sink && !session.transaction.created.contains(&old.id)
    }) else {
        return Ok(None);
    };
    commit::flush(session, cancel).await?;
    let mut end = None;
    let start = clock::now();
    let mut reported_at = start;
    loop {
        cancel.check()?;
        let sinks = session.frontend.refreshed_cluster_stats().await.sinks();
        let catalog = session.frontend.catalog();
        let Some(job) = catalog.jobs.get(&old.id.into()).filter(|_| !spec.discards()) else {
            return Ok(None);
        };
        if matches!(job.status, JobStatus::Quarantined { .. }) {
            let message = format!(
                "sink \"{}\" is quarantined, and drops the changes that it has not delivered",
                old.name
            );
            return Ok(Some(Notice::warning("01000", message)));
        }
        let Some(sink) = sinks.iter().find(|sink| sink.job == job.id) else {
            // Its job is restarting, or its node has not answered in time.
            if reported_at.elapsed() > STALL_TIMEOUT {
                let message = format!(
                    "sink \"{}\" does not report its backlog, and may drop undelivered changes",
                    old.name
                );
                return Ok(Some(Notice::warning("01000", message)));
            }
            clock::sleep(POLL_INTERVAL).await;
            continue;
        };
        reported_at = clock::now();
        let left = end
            .get_or_insert(sink.delivered + sink.backlog)
            .saturating_sub(sink.delivered)
            .min(sink.backlog);
        if left == 0 || sink.error.is_some() || sink.is_stopped || is_paused(spec) {
            return Ok((left > 0).then(|| {
                Notice::warning(
                    "01000",
                    format!("sink \"{}\" drops {left} changes that it has not delivered", old.name),
                )
            }));
        }
        if old.target_table().is_some_and(|table| session.transaction.exclusive.contains(&table))
            && start.elapsed() > PAUSE
        {
            let message = format!(
                "sink \"{}\" cannot deliver its last changes, because this transaction has locked \
                 its table",
                old.name
            );
            return Err(Error::user(SqlState::OBJECT_IN_USE, message)
                .with_hint("Alter the table in a transaction of its own."));
        }
        clock::sleep(POLL_INTERVAL).await;
    }
}
