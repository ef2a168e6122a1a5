//! The record of lagging jobs, and the history that they need.

use crate::command::{ChangeOutcome, ChangeRejection};
use crate::state::MetaState;
use crate::transactions::concurrent;
use eddyline_protocol::lag::{JobLag, LagChange};
use eddyline_types::{JobId, ObjectId};
use std::collections::BTreeMap;
use std::sync::Arc;

impl MetaState {
    pub(crate) fn change_lag(
        &mut self,
        change: &LagChange,
    ) -> Result<ChangeOutcome, ChangeRejection> {
        match change {
            LagChange::FallBehind { jobs, as_of_ms } => {
                jobs.iter().for_each(|job| self.fall_behind(*job, *as_of_ms));
            }
            LagChange::Advance(job, Some(_))
                if self.catalog.staged.contains_key(&(*job).into()) =>
            {
                return Err(concurrent("a lagging view was replaced".into()));
            }
            LagChange::Advance(job, lag) => self.set_lag(*job, lag.clone()),
        }
        Ok(ChangeOutcome::Done)
    }

    /// A lagging view commits on its own, and feeds need its last commit to precede its swap.
    pub(crate) fn check_swap_order(
        &self,
        old: ObjectId,
        new: ObjectId,
    ) -> Result<(), ChangeRejection> {
        let committed = |id| Some(self.committed(self.catalog.relations.get(&id)?.table?));
        if self.catalog.lag_of(old.into()).is_some() && committed(old) > committed(new) {
            return Err(concurrent("a lagging view has advanced during its replacement".into()));
        }
        Ok(())
    }

    fn fall_behind(&mut self, id: JobId, as_of_ms: u64) {
        let catalog = self.catalog.clone();
        let Some(job) = catalog.jobs.get(&id).filter(|_| !catalog.lagging.contains_key(&id)) else {
            return;
        };
        let mut inputs = BTreeMap::new();
        for input in job.graph.backfills() {
            let Some(table) = catalog.relations.get(&input).and_then(|of| of.table) else {
                continue;
            };
            self.retain_history(table);
            inputs.insert(input, self.committed(table));
        }
        self.set_lag(id, Some(JobLag { inputs, as_of_ms }));
    }

    /// Plans do not depend on this, so the catalog version is unchanged.
    fn set_lag(&mut self, job: JobId, lag: Option<JobLag>) {
        let catalog = Arc::make_mut(&mut self.catalog);
        catalog.lagging.remove(&job);
        catalog
            .lagging
            .extend(lag.filter(|_| catalog.jobs.contains_key(&job)).map(|lag| (job, lag)));
    }
}
