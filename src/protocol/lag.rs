//! Views that have fallen behind their inputs, so that writers do not wait for them. Decision 0052
//! has the reasons.

use crate::catalog::{Catalog, Job, JobStatus, Relation, RelationKind};
use crate::plan::{EdgeFrom, FragmentHead, OperatorKind};
use crate::replacement::{AcceptedChanges, InputDifference, TableProjection};
use eddyline_types::{Epoch, JobId, ObjectId, TableId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The option of a materialized view that allows or forbids it.
pub const MAY_LAG: &str = "may_lag";

/// A view that has missed older changes fails, and its inputs no longer retain them.
pub(crate) const MAX_LAG_MS: u64 = 24 * 3600 * 1000;

/// An entry of [`Catalog::lagging`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobLag {
    /// The last commit of each input that the job's own last commit includes.
    pub inputs: BTreeMap<ObjectId, Epoch>,
    /// It has all changes from before this time, in Unix milliseconds.
    pub as_of_ms: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LagChange {
    /// The jobs have all that their inputs have committed so far, unless they are behind already.
    FallBehind { jobs: Vec<JobId>, as_of_ms: u64 },
    /// Committed with the job's rows. `None`: it shares the barriers of its inputs again.
    Advance(JobId, Option<JobLag>),
}

/// The commits of an input that a lagging job has to process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MissedCommits {
    pub after: Epoch,
    pub upto: Epoch,
    /// The input runs in the same domain, and sends its later changes.
    pub is_attached: bool,
}

impl InputDifference {
    /// Whether it is all that a lagging job gets from that input.
    pub fn is_from_other_domain(&self) -> bool {
        self.missed.is_some_and(|missed| !missed.is_attached)
    }
}

impl Catalog {
    /// Whether a relation is a materialized view whose inputs' writers need not wait for it.
    pub fn may_lag(&self, id: ObjectId) -> bool {
        let Some((view, job)) = self.relations.get(&id).zip(self.jobs.get(&id.into())) else {
            return false;
        };
        view.kind() == RelationKind::MaterializedView
            && job.options.may_lag.unwrap_or_else(|| self.reads_other_roles(view))
    }

    /// Whether it, or a relation that its owner has connected to it, reads another role's job.
    fn reads_other_roles(&self, reader: &Relation) -> bool {
        let inputs = match self.is_superuser(&reader.owner) {
            true => self.with_inputs(&[reader.id]),
            false => self.connected_by_owner(reader),
        };
        let mut inputs = inputs.iter().filter_map(|input| self.relations.get(input));
        inputs.any(|input| input.has_job() && input.owner != reader.owner)
    }

    /// The relations that its owner's jobs connect to one. They all wait for each other.
    fn connected_by_owner(&self, start: &Relation) -> BTreeSet<ObjectId> {
        let own = self.relations.values().filter(|of| of.owner == start.owner && of.has_job());
        let read = self.with_inputs(&Vec::from_iter(own.map(|of| of.id)));
        let mut neighbours: BTreeMap<ObjectId, Vec<ObjectId>> = BTreeMap::new();
        for relation in read.iter().filter_map(|id| self.relations.get(id)) {
            for input in &relation.depends_on {
                neighbours.entry(relation.id).or_default().push(*input);
                neighbours.entry(*input).or_default().push(relation.id);
            }
        }
        let (mut found, mut open) = (BTreeSet::new(), vec![start.id]);
        while let Some(id) = open.pop() {
            found.insert(id);
            open.extend(neighbours.remove(&id).unwrap_or_default());
        }
        found
    }

    /// Whether a job makes other roles' writers wait, although its owner has no right to.
    pub fn delays_other_roles(&self, id: JobId) -> bool {
        let Some((reader, job)) = self.relations.get(&id.into()).zip(self.jobs.get(&id)) else {
            return false;
        };
        !self.is_superuser(&reader.owner)
            && job.options.may_lag != Some(false)
            && !self.lagging.contains_key(&id)
            && self.reads_other_roles(reader)
    }

    /// Whether some jobs get the same results from the net changes of their other inputs, however
    /// late those come.
    pub fn can_catch_up(&self, jobs: &BTreeSet<JobId>) -> bool {
        jobs.iter().all(|id| self.jobs.get(id).is_some_and(|job| self.takes_net_changes(job, jobs)))
    }

    fn takes_net_changes(&self, job: &Job, together: &BTreeSet<JobId>) -> bool {
        let (id, graph) = (job.id.into(), &job.graph);
        let Some(relation) = self.relations.get(&id) else { return false };
        let sees_each_change = relation.kind() != RelationKind::MaterializedView;
        let expires = |input: ObjectId, table: TableId| {
            let of = self.jobs.get(&input.into());
            of.is_none_or(|job| job.graph.expiries.iter().any(|expiry| expiry.table == table))
        };
        let is_replayable = |head: &FragmentHead| match head {
            FragmentHead::Backfill { upstream, table, .. } => {
                together.contains(&(*upstream).into())
                    || !sees_each_change && !expires(*upstream, *table)
            }
            FragmentHead::Receive { .. }
            | FragmentHead::Join(_)
            | FragmentHead::Recursion(_)
            | FragmentHead::DynamicFilter(_) => true,
            FragmentHead::Source { .. }
            | FragmentHead::Dml { .. }
            | FragmentHead::TemporalJoin(_)
            | FragmentHead::Cdc(_)
            | FragmentHead::IndexJoin(_) => false,
        };
        let is_own = |from| graph.fragments.iter().any(|own| EdgeFrom::Fragment(own.id) == from);
        job.status == JobStatus::Running
            && !self.staged.contains_key(&id)
            && self.incomplete_source(id).is_none()
            && !graph.uses_watermarks(relation)
            && !graph.reads_clock()
            && !graph.operators().any(|kind| matches!(kind, OperatorKind::History(_)))
            && graph.fragments.iter().all(|fragment| is_replayable(&fragment.head))
            && graph.edges.iter().filter(|edge| !is_own(edge.from)).count()
                == graph.backfills().count()
    }

    /// What a lagging job must receive. `now` gives an input's last commit, and whether it is in the
    /// job's domain.
    pub fn missed_changes(
        &self,
        job: &Job,
        now: impl Fn(ObjectId) -> (Epoch, bool),
    ) -> Vec<InputDifference> {
        let Some((lag, reader)) = self.lagging.get(&job.id).zip(self.relations.get(&job.id.into()))
        else {
            return Vec::new();
        };
        let differences = job.graph.fragments.iter().filter_map(|fragment| {
            let FragmentHead::Backfill { upstream, columns, .. } = &fragment.head else {
                return None;
            };
            let input = self.relations.get(upstream)?;
            let read = columns.iter().copied().map(Some);
            let side = TableProjection::new(input, self.rows_table(input)?, read);
            let (upto, is_attached) = now(*upstream);
            let after = lag.inputs.get(upstream).copied().unwrap_or_default();
            let only_inserts = input.append_only && !job.graph.takes_retractions(reader);
            Some(InputDifference {
                fragment: fragment.id,
                sides: [side.clone(), side],
                accepted: if only_inserts {
                    AcceptedChanges::Inserts
                } else {
                    AcceptedChanges::All
                },
                is_partitioned: true,
                is_divisible: true,
                missed: Some(MissedCommits { after, upto, is_attached }),
                rehashed: None,
            })
        });
        differences.collect()
    }

    /// The lag of a job that is catching up.
    pub fn lag_of(&self, job: JobId) -> Option<&JobLag> {
        let is_running = |job: &std::sync::Arc<Job>| job.status == JobStatus::Running;
        self.lagging.get(&job).filter(|_| self.jobs.get(&job).is_some_and(is_running))
    }

    /// The tables that lagging jobs read, with the epoch up to which their history may be discarded.
    pub(crate) fn lagging_reads(&self, now_ms: u64) -> impl Iterator<Item = (TableId, Epoch)> {
        let oldest = self.epoch_at(now_ms.saturating_sub(MAX_LAG_MS));
        let inputs = self.lagging.keys().filter_map(|job| self.lag_of(*job));
        inputs.flat_map(|lag| &lag.inputs).filter_map(move |(input, epoch)| {
            Some((self.relations.get(input)?.table?, oldest.max(*epoch)))
        })
    }
}
