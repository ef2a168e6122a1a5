//! Turns runtime statistics into findings about single jobs.

use super::reason::{self, HealthReason};
use crate::cdc::cdc_source_row;
use crate::{BarrierRow, DomainRow, ShardRow, SourceRow, SystemState, is_paused};
use eddyline_protocol::delay::{DelayStage, StageDelay};
use eddyline_protocol::fault::RelationFault;
use eddyline_protocol::{Catalog, Frontiers, JobStatus, StoreVersion};
use eddyline_types::{DomainId, Epoch, JobId, ObjectId, TableId};
use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

/// Well above the number at which the store throttles writes.
const MAX_LEVEL_0_RUNS: usize = 64;

const SLOW_UPLOAD_MS: u64 = 1000;

/// A delay or a failure.
#[derive(Clone, Debug)]
pub struct HealthFinding {
    pub reason: &'static HealthReason,
    /// The object at fault.
    pub object: ObjectId,
    /// Unix milliseconds.
    pub since_ms: u64,
    pub(super) lag_ms: u64,
    pub(super) is_lower_bound: bool,
    /// An error's text, with the relations whose data it may quote.
    pub(super) error: Option<(String, std::sync::Arc<[ObjectId]>)>,
}

impl HealthFinding {
    pub(super) fn new(
        reason: &'static HealthReason,
        object: ObjectId,
        since_ms: u64,
        now_ms: u64,
    ) -> Self {
        HealthFinding {
            reason,
            object,
            since_ms,
            lag_ms: now_ms.saturating_sub(since_ms),
            is_lower_bound: false,
            error: None,
        }
    }

    pub(super) fn with_error(self, error: Option<&String>) -> Self {
        HealthFinding { error: error.map(|error| (error.clone(), [self.object].into())), ..self }
    }
}

/// What readers name as the cause of their backlog, by job and source.
struct DelayCauses<'a>(BTreeMap<(JobId, ObjectId), &'a String>);

impl<'a> DelayCauses<'a> {
    fn of(splits: &'a [SourceRow]) -> Self {
        let cause = |of: &'a SourceRow| Some(((of.job, of.source), of.delay_cause.as_ref()?));
        DelayCauses(splits.iter().filter_map(cause).collect())
    }

    fn explain(&self, delay: &StageDelay, finding: HealthFinding) -> HealthFinding {
        match self.0.get(&(delay.job, delay.relation)).copied() {
            Some(cause) if finding.reason == reason::SOURCE_BACKLOG => {
                HealthFinding { reason: reason::SOURCE_BLOCKED, ..finding.with_error(Some(cause)) }
            }
            _ => finding,
        }
    }
}

/// The findings of all relations, without what they inherit.
#[derive(Default)]
pub(super) struct OwnFindings {
    pub by_relation: BTreeMap<ObjectId, Vec<HealthFinding>>,
    /// See [`StageDelay::linger_ms`].
    pub linger_ms: BTreeMap<ObjectId, u64>,
}

impl OwnFindings {
    pub fn collect(
        catalog: &Catalog,
        frontiers: &Frontiers,
        system: &dyn SystemState,
        now: u64,
    ) -> Self {
        let mut all = OwnFindings::default();
        all.add_stages(catalog, system, now);
        all.move_watermark_delays(catalog);
        all.add_jobs(catalog, frontiers, system, now);
        all.blame_slow_uploads(system, now);
        all
    }

    fn add(&mut self, relation: impl Into<ObjectId>, finding: HealthFinding) {
        self.by_relation.entry(relation.into()).or_default().push(finding);
    }

    /// A stuck watermark delays only the jobs whose output waits for it, however far downstream
    /// they are.
    fn move_watermark_delays(&mut self, catalog: &Catalog) {
        let stuck = self.by_relation.iter_mut().filter_map(|(id, findings)| {
            Some((
                *id,
                findings
                    .extract_if(.., |finding| finding.reason == reason::WATERMARK)
                    .max_by_key(|finding| finding.lag_ms)?,
            ))
        });
        let stuck = BTreeMap::from_iter(stuck);
        for job in catalog
            .jobs
            .values()
            .filter(|job| !stuck.is_empty() && job.graph.closing_bounds().next().is_some())
        {
            catalog
                .with_inputs(&[job.id.into()])
                .iter()
                .filter_map(|id| stuck.get(id))
                .for_each(|finding| self.add(job.id, finding.clone()));
        }
    }

    /// Sinks, and readers on a cluster, wait for commits. The store is at fault if uploads explain
    /// most of that wait.
    fn blame_slow_uploads(&mut self, system: &dyn SystemState, now: u64) {
        let uploads = LazyCell::new(|| {
            let times = upload_times(system.barriers(), now);
            let domains = system.domains().into_iter().filter_map(|domain| {
                Some((*times.get(&domain.id)?, *domain.jobs.iter().min()?, domain.jobs))
            });
            BTreeMap::from_iter(domains.flat_map(|(time, first, jobs)| {
                jobs.into_iter().map(move |job| (ObjectId::from(job), (time, first)))
            }))
        });
        for (relation, findings) in &mut self.by_relation {
            for finding in findings.iter_mut().filter(|finding| {
                [reason::PROCESSING, reason::SINK_BACKLOG].contains(&finding.reason)
            }) {
                // A row waits for the upload in progress, and then for its own.
                if let Some((_, first)) = uploads
                    .get(relation)
                    .filter(|(time, _)| *time > SLOW_UPLOAD_MS && 3 * time > finding.lag_ms)
                {
                    (finding.reason, finding.object) = (reason::STORE_SLOW, (*first).into());
                }
            }
        }
    }

    fn add_stages(&mut self, catalog: &Catalog, system: &dyn SystemState, now: u64) {
        let splits = system.sources();
        let outages: BTreeMap<_, _> = splits
            .iter()
            .filter_map(|split| Some(((split.job, split.source), split.outage.as_ref()?)))
            .collect();
        let causes = DelayCauses::of(&splits);
        let sinks: BTreeMap<_, _> =
            system.sinks().into_iter().map(|sink| (sink.job, sink)).collect();
        let stats = LazyCell::new(|| system.job_stats());
        // A node of an earlier release reports errors, but no times.
        let untimed = outages
            .keys()
            .map(|(job, source)| StageDelay::new(*job, DelayStage::Source, *source, now));
        let untimed = untimed.chain(
            sinks.keys().map(|job| StageDelay::new(*job, DelayStage::Sink, (*job).into(), now)),
        );
        for delay in untimed.chain(system.delays()) {
            let Some(relation) = catalog.relations.get(&delay.relation) else { continue };
            let sink = sinks.get(&delay.job);
            let (slow, down, error) = match delay.stage {
                DelayStage::Source => (
                    reason::SOURCE_BACKLOG,
                    reason::SOURCE_DOWN,
                    outages.get(&(delay.job, relation.id)).copied(),
                ),
                DelayStage::Sink => {
                    self.linger_ms.insert(relation.id, delay.linger_ms);
                    let down = if sink.is_some_and(|sink| sink.is_stopped) {
                        reason::SINK_STOPPED
                    } else {
                        reason::SINK_DOWN
                    };
                    (reason::SINK_BACKLOG, down, sink.and_then(|sink| sink.error.as_ref()))
                }
                DelayStage::Model => {
                    let outage =
                        delay.blocked_since_ms.and_then(|_| stats.get(&delay.job)?.outage.as_ref());
                    let is_budget = outage.is_some()
                        && stats.get(&delay.job).is_some_and(|job| job.is_over_budget);
                    (
                        reason::MODEL_SLOW,
                        if is_budget { reason::MODEL_BUDGET } else { reason::MODEL_DOWN },
                        outage,
                    )
                }
                DelayStage::Function => {
                    let stall =
                        delay.blocked_since_ms.and_then(|_| stats.get(&delay.job)?.outage.as_ref());
                    (reason::FUNCTION_BACKLOG, reason::FUNCTION_STALLED, stall)
                }
                DelayStage::Watermark => (reason::WATERMARK, reason::WATERMARK, None),
            };
            let finding = |reason, since| HealthFinding {
                is_lower_bound: delay.is_lower_bound,
                ..HealthFinding::new(reason, relation.id, since, delay.measured_ms)
            };
            let blocked = if is_paused(relation) && slow != down {
                Some(reason::PAUSED)
            } else {
                error.map(|_| down)
            };
            let blocked = blocked.map(|reason| {
                let since = delay.blocked_since_ms.or(delay.waiting_since_ms).unwrap_or(now);
                finding(reason, since).with_error(error)
            });
            let waiting = delay.waiting_since_ms.map(|since| finding(slow, since));
            for found in blocked.into_iter().chain(waiting.map(|of| causes.explain(&delay, of))) {
                // A source without a job is as healthy as its worst reader.
                if delay.stage == DelayStage::Source && !relation.has_job() {
                    self.add(relation.id, found.clone());
                }
                self.add(delay.job, found);
            }
        }
        for source in catalog.relations.values().filter(|relation| relation.is_cdc()) {
            let row = cdc_source_row(catalog, &splits, source);
            let reason = if row.log.is_lost { reason::INCOMPLETE } else { reason::SOURCE_BACKLOG };
            let since = now.saturating_sub((row.log.lag_seconds * 1e3) as u64);
            let finding =
                HealthFinding::new(reason, source.id, since, now).with_error(row.error.as_ref());
            self.add(
                source.id,
                HealthFinding { is_lower_bound: row.log.measured_ms == 0, ..finding },
            );
        }
    }

    fn add_jobs(
        &mut self,
        catalog: &Catalog,
        frontiers: &Frontiers,
        system: &dyn SystemState,
        now: u64,
    ) {
        let version = system.version();
        let durable_ms = |job: JobId| {
            let committed = catalog
                .jobs
                .get(&job)
                .and_then(|job| version.committed.get(&job.graph.errors_table));
            committed
                .map_or(0, |epoch| epoch.millis())
                .max(catalog.relations.get(&job.into()).map_or(now, |relation| relation.created_ms))
        };
        self.add_damage(catalog, &version, now);
        self.add_faults(catalog, system, &durable_ms, now);
        self.add_clock(catalog, system, now);
        self.add_domains(catalog, frontiers, system, &durable_ms, now);
    }

    fn add_damage(&mut self, catalog: &Catalog, version: &StoreVersion, now: u64) {
        for job in catalog.jobs.values().filter(|_| !version.damaged.is_empty()) {
            let file = job.table_ids().find_map(|table| version.damage_of(table).next());
            if file.is_some() {
                self.add(
                    job.id,
                    HealthFinding::new(reason::DAMAGED, job.id.into(), now, now).with_error(file),
                );
            }
        }
    }

    fn add_clock(&mut self, catalog: &Catalog, system: &dyn SystemState, now: u64) {
        let Some(fault) = system.clock_fault() else { return };
        for job in catalog.jobs.keys() {
            let finding = HealthFinding::new(reason::CLOCK, (*job).into(), now, now);
            self.add(
                *job,
                HealthFinding { is_lower_bound: true, ..finding.with_error(Some(&fault)) },
            );
        }
    }

    /// What the catalog records about each job, and the loss of meta.
    fn add_faults(
        &mut self,
        catalog: &Catalog,
        system: &dyn SystemState,
        durable_ms: &dyn Fn(JobId) -> u64,
        now: u64,
    ) {
        // Such a table goes on committing, so only an earlier report knows when its fault began.
        let incomplete_since = |id: ObjectId| {
            let report = system.monitor()?.report();
            report
                .get(&id)?
                .worst
                .as_ref()
                .filter(|worst| worst.reason == reason::INCOMPLETE)
                .map(|worst| worst.since_ms)
        };
        let meta_lost_at = system.meta_lost_at();
        for (job, relation) in catalog
            .jobs
            .values()
            .filter_map(|job| Some((job, catalog.relations.get(&job.id.into())?)))
        {
            let displaced =
                catalog.hold_of(relation.id).and_then(|_| catalog.displaced_column(relation));
            let (reason, since, error) =
                match (&job.status, catalog.fault_of(relation.id), meta_lost_at) {
                    (JobStatus::Quarantined { reason }, ..) => {
                        (reason::QUARANTINED, durable_ms(job.id), Some(reason))
                    }
                    (_, Some(RelationFault::Diverged(why)), _) => {
                        (reason::DIVERGED, durable_ms(job.id), Some(why))
                    }
                    (_, Some(RelationFault::Stale | RelationFault::Degraded), _) => {
                        (reason::INCOMPLETE, incomplete_since(relation.id).unwrap_or(now), None)
                    }
                    (_, Some(RelationFault::NeedsRebuild(_)), _) => {
                        (reason::NEEDS_REBUILD, now, None)
                    }
                    _ if displaced.is_some() => (reason::RENAMED_COLUMN, now, displaced.as_ref()),
                    (.., Some(since)) => (reason::META_DOWN, since, None),
                    (JobStatus::Creating, ..) | (_, Some(RelationFault::Copying), _) => {
                        (reason::BACKFILL, relation.created_ms, None)
                    }
                    _ => match catalog.lag_of(job.id) {
                        Some(lag) => (reason::FELL_BEHIND, lag.as_of_ms, None),
                        None => continue,
                    },
                };
            let finding = HealthFinding::new(reason, relation.id, since, now).with_error(error);
            self.add(
                job.id,
                HealthFinding {
                    is_lower_bound: [
                        reason::INCOMPLETE,
                        reason::BACKFILL,
                        reason::NEEDS_REBUILD,
                        reason::RENAMED_COLUMN,
                    ]
                    .contains(&reason),
                    ..finding
                },
            );
        }
    }

    /// The jobs whose barrier domain is behind, stalled or recovering.
    fn add_domains(
        &mut self,
        catalog: &Catalog,
        frontiers: &Frontiers,
        system: &dyn SystemState,
        durable_ms: &dyn Fn(JobId) -> u64,
        now: u64,
    ) {
        let shards = LazyCell::new(|| system.shards());
        let uncommitted = LazyCell::new(|| oldest_uncommitted(system.barriers()));
        for domain in system.domains() {
            let error = domain
                .last_error
                .clone()
                .map(|text| (text, domain.jobs.iter().map(|job| (*job).into()).collect()));
            let slowest = LazyCell::new(|| {
                slowest_job(&domain, &shards).filter(|job| catalog.relations.contains_key(job))
            });
            for job in domain.jobs.iter().copied().filter(|job| catalog.lag_of(*job).is_none()) {
                let newest = *domain.skipped.get(&job).unwrap_or(&domain.epoch);
                let behind = frontiers
                    .jobs
                    .get(&job)
                    .map_or(0, |frontier| frontier.behind_ms(Some(newest), now));
                let blocked = |reason| HealthFinding {
                    error: error.clone(),
                    ..HealthFinding::new(reason, job.into(), durable_ms(job), now)
                };
                match domain.phase.as_str() {
                    "running" if behind == 0 => {}
                    "running" => {
                        // A frontend of a cluster sees only commits, which a barrier without rows
                        // never gets.
                        let is_invisible = |epoch: &&Epoch| {
                            **epoch <= newest
                                && frontiers
                                    .jobs
                                    .get(&job)
                                    .is_some_and(|own| own.collected < **epoch)
                        };
                        let oldest = uncommitted
                            .get(&domain.id)
                            .filter(is_invisible)
                            .copied()
                            .or(slowest.map(|_| newest));
                        if let Some(epoch) = oldest {
                            self.add(
                                job,
                                HealthFinding::new(
                                    reason::PROCESSING,
                                    slowest.unwrap_or(job.into()),
                                    epoch.millis(),
                                    now,
                                ),
                            );
                        }
                    }
                    "stalled" => self.add(job, blocked(reason::STORE_DOWN)),
                    // DDL builds shards too.
                    "building" if error.is_none() => {}
                    _ => self.add(job, blocked(reason::RECOVERING)),
                }
            }
        }
    }
}

/// Jobs whose reads are slow, although their rows may be fresh.
pub(super) fn uncompacted(
    catalog: &Catalog,
    version: &StoreVersion,
) -> BTreeMap<ObjectId, HealthFinding> {
    let tables = uncompacted_tables(version);
    let findings = catalog.jobs.values().filter_map(|job| {
        let since =
            job.graph.tables.iter().filter_map(|table| tables.get(&table.id)).min()?.millis();
        Some((job.id.into(), HealthFinding::new(reason::COMPACTION, job.id.into(), since, since)))
    });
    findings.collect()
}

/// The epoch of each table's first run above the limit.
fn uncompacted_tables(version: &StoreVersion) -> BTreeMap<TableId, Epoch> {
    let mut epochs: BTreeMap<_, BTreeSet<Epoch>> = BTreeMap::new();
    for file in
        version.levels.first().filter(|files| files.len() > MAX_LEVEL_0_RUNS).into_iter().flatten()
    {
        file.tables
            .iter()
            .for_each(|part| epochs.entry(part.table).or_default().extend([file.epochs.1]));
    }
    epochs
        .into_iter()
        .filter_map(|(table, runs)| Some((table, runs.into_iter().nth(MAX_LEVEL_0_RUNS)?)))
        .collect()
}

/// For each domain that is uploading: how long that has taken, or the upload before if that took
/// longer.
fn upload_times(mut barriers: Vec<BarrierRow>, now: u64) -> BTreeMap<DomainId, u64> {
    barriers.sort_by_key(|barrier| barrier.epoch);
    let (mut finished, mut running) = (BTreeMap::new(), BTreeMap::new());
    for barrier in barriers.iter().filter(|barrier| barrier.kind != "plain") {
        let Some(collected) = barrier.collect_us else { continue };
        if barrier.upload_us.or(barrier.commit_us).is_some() || barrier.kind == "initial" {
            finished.insert(
                barrier.domain,
                barrier.upload_us.unwrap_or(0).saturating_sub(collected) / 1000,
            );
            running.remove(&barrier.domain);
        } else {
            let time = now.saturating_sub(barrier.injected_ms + collected / 1000);
            running
                .entry(barrier.domain)
                .or_insert(time.max(finished.get(&barrier.domain).copied().unwrap_or(0)));
        }
    }
    running
}

/// Each domain's first barrier with rows since its last commit.
fn oldest_uncommitted(mut barriers: Vec<BarrierRow>) -> BTreeMap<DomainId, Epoch> {
    barriers.sort_by_key(|barrier| barrier.epoch);
    let mut oldest = BTreeMap::new();
    for barrier in barriers {
        if barrier.commit_us.is_some() || barrier.kind == "initial" {
            oldest.remove(&barrier.domain);
        } else if barrier.rows > 0 {
            oldest.entry(barrier.domain).or_insert(barrier.epoch);
        }
    }
    oldest
}

/// Of the jobs that have not passed the newest barrier, the one with the fullest mailbox. Upstream
/// jobs have smaller IDs.
fn slowest_job(domain: &DomainRow, shards: &[ShardRow]) -> Option<ObjectId> {
    let is_late = |shard: &&ShardRow| {
        shard.epoch < domain.epoch
            && !domain.skipped.contains_key(&shard.job)
            && domain.jobs.contains(&shard.job)
    };
    shards
        .iter()
        .filter(is_late)
        .max_by_key(|shard| (shard.queued, std::cmp::Reverse(shard.job)))
        .map(|shard| shard.job.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use eddyline_protocol::version::{SstInfo, SstTable};
    use std::sync::Arc;

    #[test]
    fn files_of_one_checkpoint_are_one_run() {
        let file = |table, epoch| {
            let tables = vec![SstTable { table: TableId(table), ..SstTable::default() }];
            Arc::new(SstInfo {
                object: String::new(),
                size_bytes: 1,
                rows: 1,
                tombstones: 0,
                tables,
                epochs: (Epoch(epoch), Epoch(epoch)),
            })
        };
        let files = (1..=100).flat_map(|epoch| [file(1, epoch), file(2, epoch / 2)]).collect();
        let version = StoreVersion { levels: Arc::new(vec![files]), ..StoreVersion::default() };
        assert_eq!(uncompacted_tables(&version), [(TableId(1), Epoch(65))].into());
    }
}
