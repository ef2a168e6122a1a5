//! The health model, which the catalog, REST, the metrics and `max_staleness` all read.
//!
//! `findings` says what delays or blocks each job, and this module passes that downstream.
//! `monitor` samples the result and `usage`.

mod findings;
mod monitor;
mod reason;
pub(crate) mod usage;

pub use findings::HealthFinding;
pub use monitor::HealthMonitor;
pub(crate) use monitor::MinuteSummary;
pub use reason::{HealthReason, HealthStatus};

use crate::SystemState;
use eddyline_protocol::{Catalog, Frontiers, RelationKind};
use eddyline_types::ObjectId;
use findings::OwnFindings;
use std::collections::{BTreeMap, BTreeSet};

/// The freshness target of an object that sets none.
const DEFAULT_TARGET_MS: u64 = 60_000;

/// The health of one relation.
#[derive(Clone, Debug, Default)]
pub struct ObjectHealth {
    /// How far it is behind the outside world.
    pub lag_ms: u64,
    /// The true lag is unknown, and may be larger.
    pub is_lower_bound: bool,
    pub target_ms: u64,
    /// The most severe finding here or upstream, also while it is healthy.
    pub worst: Option<HealthFinding>,
    /// The jobs here and upstream that have rejected input, with the numbers of records.
    rejected: BTreeMap<ObjectId, u64>,
    /// The first of those as a finding.
    incomplete: Option<HealthFinding>,
    /// The lag of rows that join its queue now, and the age of the oldest one there.
    input_lag_ms: u64,
    queue_ms: u64,
}

impl ObjectHealth {
    /// Why it is not healthy.
    pub fn problem(&self) -> Option<&HealthFinding> {
        self.worst
            .as_ref()
            .filter(|worst| {
                worst.reason.status > HealthStatus::Lagging
                    || self.lag_ms > self.target_ms
                    || [reason::COMPACTION, reason::FELL_BEHIND].contains(&worst.reason)
            })
            .or(self.incomplete.as_ref())
    }

    /// The records that it or its inputs have rejected, and that nobody has replayed or dismissed.
    pub fn rejected_rows(&self) -> u64 {
        self.rejected.values().sum()
    }

    pub fn status(&self) -> HealthStatus {
        self.problem().map_or(HealthStatus::Healthy, |problem| problem.reason.status)
    }

    /// Among equals the first finding stays, which is the one upstream. A pause hides no outage.
    fn include(&mut self, finding: Option<&HealthFinding>, lag_ms: u64, is_lower_bound: bool) {
        let rank = |finding: &HealthFinding| {
            // Damage explains a quarantine, and has the remedy for it.
            let is_damage = finding.reason == reason::DAMAGED;
            (finding.reason.status, is_damage, finding.reason != reason::PAUSED, finding.lag_ms)
        };
        if finding.map(rank) > self.worst.as_ref().map(rank) {
            self.worst = finding.cloned();
        }
        self.lag_ms = self.lag_ms.max(lag_ms);
        self.is_lower_bound |= is_lower_bound;
    }
}

impl HealthFinding {
    /// A sentence that names the object at fault. It includes the error if the user may see that.
    pub fn cause(&self, catalog: &Catalog, user: &str) -> String {
        let object = catalog
            .relations
            .get(&self.object)
            .map_or("an input".to_owned(), |own| format!("{} \"{}\"", own.kind().name(), own.name));
        match self
            .error
            .as_ref()
            .filter(|(_, quoted)| quoted.iter().all(|id| catalog.may_see_failure(user, *id)))
        {
            Some((error, _)) => format!("{object} {}: {error}", self.reason.problem),
            None => format!("{object} {}", self.reason.problem),
        }
    }
}

/// A relation's name, with its schema unless that is `public`.
pub fn label(relation: &eddyline_protocol::Relation) -> String {
    match relation.schema_name.as_str() {
        eddyline_protocol::catalog::DEFAULT_SCHEMA => relation.name.clone(),
        schema => format!("{schema}.{}", relation.name),
    }
}

/// The health of every source, table, view, index and sink.
pub type HealthReport = BTreeMap<ObjectId, ObjectHealth>;

/// Evaluates the statistics that the node has now.
pub fn evaluate(
    catalog: &Catalog,
    frontiers: &Frontiers,
    system: &dyn SystemState,
) -> HealthReport {
    let now = eddyline_env::clock::unix_millis();
    let own = OwnFindings::collect(catalog, frontiers, system, now);
    let lag_on_arrival = |id, age: u64, current| {
        system.monitor()?.input_lag_at(id, now.saturating_sub(age), (now, current))
    };
    let inputs = inputs(catalog);
    let mut report = propagate(&inputs, &own.by_relation, lag_on_arrival);
    report.retain(|id, _| {
        catalog.relations.get(id).is_none_or(|relation| {
            relation.schema_name != eddyline_protocol::catalog::REQUESTS_SCHEMA
        })
    });
    let mut uncompacted = findings::uncompacted(catalog, &system.version());
    for (id, health) in &mut report {
        let target =
            catalog.relations.get(id).and_then(|relation| system.freshness_target(relation));
        health.target_ms = target
            .map_or(DEFAULT_TARGET_MS + own.linger_ms.get(id).unwrap_or(&0), |target| {
                target.as_millis() as u64
            });
        if health.problem().is_none_or(|problem| problem.reason == reason::PROCESSING) {
            health.worst = uncompacted.remove(id).or(health.worst.take());
        }
    }
    add_missing_input(&mut report, catalog, &inputs, weak_guarantees(system, now), now);
    report
}

/// Each with the relation that has it: a source, or else a job that reads one.
fn weak_guarantees(system: &dyn SystemState, now: u64) -> Vec<(ObjectId, HealthFinding)> {
    let newest = crate::guarantees::newest_checks(system);
    let findings = system.guarantee_checks().into_iter().filter_map(|(id, job, _)| {
        let check = newest.get(&id)?;
        let finding = HealthFinding::new(reason::WEAK_GUARANTEE, id, check.checked_ms, now);
        let finding = finding.with_error(Some(&check.weakest()?.cause));
        Some([(id, finding.clone()), (job.into(), finding)])
    });
    findings.flatten().collect()
}

/// Passes missing input downstream, beside the delays: neither hides the other.
fn add_missing_input(
    report: &mut HealthReport,
    catalog: &Catalog,
    inputs: &BTreeMap<ObjectId, Vec<ObjectId>>,
    weak: Vec<(ObjectId, HealthFinding)>,
    now: u64,
) {
    let rejected = catalog.rejections.iter().filter_map(|(id, of)| {
        let since = of.epochs.as_ref()?.start().millis();
        Some((HealthFinding::new(reason::REJECTED_ROWS, *id, since, now), Some(of.count)))
    });
    let dropped =
        catalog.relations.values().filter(|_| !catalog.faults.is_empty()).filter_map(|reader| {
            let column = catalog.dropped_column(reader)?;
            let finding = HealthFinding::new(reason::DROPPED_COLUMN, reader.id, now, now);
            Some((finding.with_error(Some(&column)), None))
        });
    let readers = std::cell::LazyCell::new(|| {
        let mut readers: BTreeMap<ObjectId, Vec<ObjectId>> = BTreeMap::new();
        for (reader, inputs) in inputs {
            inputs.iter().for_each(|input| readers.entry(*input).or_default().push(*reader));
        }
        readers
    });
    let own = rejected.chain(dropped).map(|(finding, count)| (finding.object, finding, count));
    for (first, finding, count) in own.chain(weak.into_iter().map(|(id, of)| (id, of, None))) {
        let (mut affected, mut seen) = (vec![first], BTreeSet::new());
        while let Some(id) = affected.pop() {
            let Some(health) = report.get_mut(&id).filter(|_| seen.insert(id)) else { continue };
            health.rejected.extend(count.map(|count| (finding.object, count)));
            health.incomplete.get_or_insert_with(|| finding.clone());
            affected.extend(readers.get(&id).into_iter().flatten());
        }
    }
}

/// Where each relation's rows come from. A source without a job is no input: each job has its own
/// reader.
fn inputs(catalog: &Catalog) -> BTreeMap<ObjectId, Vec<ObjectId>> {
    let passes_rows = |id: &ObjectId| {
        catalog
            .relations
            .get(id)
            .is_some_and(|input| input.has_job() || input.kind() == RelationKind::View)
    };
    let mut inputs: BTreeMap<ObjectId, Vec<ObjectId>> = BTreeMap::new();
    for relation in catalog
        .relations
        .values()
        .filter(|relation| passes_rows(&relation.id) || relation.kind() == RelationKind::Source)
    {
        let target = relation.target_table();
        let own = inputs.entry(relation.id).or_default();
        match relation.kind() {
            RelationKind::Table => own.extend(relation.cdc_source()),
            _ => own.extend(
                relation
                    .depends_on
                    .iter()
                    .copied()
                    .filter(|id| passes_rows(id) && Some(*id) != target),
            ),
        }
        target.into_iter().for_each(|table| inputs.entry(table).or_default().push(relation.id));
    }
    inputs
}

/// `lag_on_arrival` takes a relation, the age of a queued row, and the lag of rows that arrive now.
fn propagate(
    inputs: &BTreeMap<ObjectId, Vec<ObjectId>>,
    own: &BTreeMap<ObjectId, Vec<HealthFinding>>,
    lag_on_arrival: impl Fn(ObjectId, u64, u64) -> Option<u64>,
) -> HealthReport {
    let mut report = HealthReport::new();
    let mut visited = BTreeSet::new();
    let mut open: Vec<(ObjectId, bool)> = inputs.keys().map(|id| (*id, false)).collect();
    while let Some((id, has_inputs)) = open.pop() {
        let upstream = inputs.get(&id).into_iter().flatten();
        if !has_inputs {
            if visited.insert(id) {
                open.push((id, true));
                open.extend(upstream.map(|input| (*input, false)));
            }
            continue;
        }
        let mut health = ObjectHealth::default();
        upstream.filter_map(|input| report.get(input)).for_each(|input| {
            health.include(input.worst.as_ref(), input.lag_ms, input.is_lower_bound)
        });
        // Rows join these queues after their other delays, which overlap.
        let is_queue = |finding: &&HealthFinding| {
            [reason::SINK_BACKLOG, reason::MODEL_SLOW, reason::FUNCTION_BACKLOG]
                .contains(&finding.reason)
        };
        let (queues, others): (Vec<_>, Vec<_>) =
            own.get(&id).into_iter().flatten().partition(is_queue);
        others.into_iter().for_each(|finding| {
            health.include(Some(finding), finding.lag_ms, finding.is_lower_bound)
        });
        health.input_lag_ms =
            if health.status() > HealthStatus::Lagging { 0 } else { health.lag_ms };
        for finding in queues {
            let before = lag_on_arrival(id, finding.lag_ms, health.input_lag_ms)
                .unwrap_or(health.input_lag_ms);
            health.queue_ms = health.queue_ms.max(finding.lag_ms);
            health.include(Some(finding), before + finding.lag_ms, false);
        }
        report.insert(id, health);
    }
    report
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_worst_finding_flows_downstream_and_queues_add_up() {
        let finding = |reason, id, lag| {
            (ObjectId(id), vec![HealthFinding::new(reason, ObjectId(id), 0, lag)])
        };
        let own = [
            finding(reason::SOURCE_BACKLOG, 9, 700),
            finding(reason::PROCESSING, 2, 50),
            finding(reason::SINK_BACKLOG, 3, 200),
            finding(reason::SOURCE_DOWN, 4, 10),
        ];
        let inputs =
            [(9, vec![]), (2, vec![9]), (3, vec![2]), (4, vec![]), (5, vec![2, 4]), (6, vec![])];
        let report = propagate(
            &inputs
                .map(|(id, inputs)| (ObjectId(id), inputs.into_iter().map(ObjectId).collect()))
                .into(),
            &own.into(),
            |_, _, _| None,
        );
        let of = |id| {
            (
                report[&ObjectId(id)].lag_ms,
                report[&ObjectId(id)].problem().map(|problem| problem.object.0),
            )
        };
        assert_eq!(
            [2, 3, 5, 6].map(of),
            [(700, Some(9)), (900, Some(9)), (700, Some(4)), (0, None)]
        );
    }
}
