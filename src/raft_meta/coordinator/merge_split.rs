//! Merges drained domains, and splits a domain whose jobs are no longer connected.

use super::domain::DomainPhase;
use super::domain::{BarrierFlow, SourceState};
use super::{BarrierCoordinator, OpId};
use crate::placement;
use eddyline_types::{DomainId, JobId};
use std::collections::BTreeSet;

impl BarrierCoordinator {
    /// Merges drained domains into the first of them.
    pub(super) fn merge(&mut self, op: OpId, ids: &BTreeSet<DomainId>) -> DomainId {
        let target = *ids.first().expect("a create that drains holds at least two domains");
        let parts: Vec<_> = ids.iter().skip(1).filter_map(|id| self.domains.remove(id)).collect();
        let domain = self.domains.get_mut(&target).expect("a locked domain is not removed");
        for part in parts {
            debug_assert!(part.drained() && part.is_running());
            for job in &part.jobs {
                if let Some(state) = self.jobs.get_mut(job) {
                    state.domain = Some(target);
                }
            }
            domain.scope.wake(part.jobs.iter().copied());
            domain.jobs.extend(part.jobs);
            // A table of a transaction may be dropped at any time.
            domain.dropping.extend(part.dropping);
            domain.dropping_since_us =
                domain.dropping_since_us.into_iter().chain(part.dropping_since_us).min();
            domain.attempts.extend(part.attempts);
            domain.last_epoch = domain.last_epoch.max(part.last_epoch);
            domain.dirty |= part.dirty;
            domain.idle_rounds = domain.idle_rounds.min(part.idle_rounds);
            domain.requested |= part.requested;
            domain.eager |= part.eager;
            domain.request_tickets.extend(part.request_tickets);
            domain.last_barrier_us = domain.last_barrier_us.min(part.last_barrier_us);
            domain.last_checkpoint_us = domain.last_checkpoint_us.min(part.last_checkpoint_us);
            domain.failures = domain.failures.max(part.failures);
            domain.outages = domain.outages.max(part.outages);
            if domain.sources != part.sources {
                domain.sources = SourceState::Mixed;
            }
        }
        // The executor learns of the merge with the next barrier.
        domain.merged_at = domain.last_epoch;
        domain.lock_for(op, BarrierFlow::Open);
        target
    }

    /// After a drop: splits a domain into its connected components, once nothing is in flight.
    pub(super) fn split_if_drained(&mut self, id: DomainId) {
        let Some(domain) = self
            .domains
            .get(&id)
            .filter(|d| d.split && !d.is_apart && d.locked().is_none() && self.stopping.is_none())
        else {
            return;
        };
        if !matches!(domain.phase, DomainPhase::Running | DomainPhase::Waiting { .. }) {
            return;
        }
        let mut parts = placement::components(&domain.jobs, |j| self.neighbours(j)).into_iter();
        let (first, rest) = (parts.next().unwrap_or_default(), parts);
        let ready = domain.drained() && domain.builds == 0;
        let Some(domain) = self.domains.get_mut(&id) else { return };
        if rest.len() == 0 {
            domain.split = false;
            domain.flow = BarrierFlow::Open;
            self.progress = true;
            return;
        }
        if !ready {
            domain.flow = BarrierFlow::Held;
            return;
        }
        domain.split = false;
        domain.flow = BarrierFlow::Open;
        self.progress = true;
        domain.jobs = first;
        // Pending drops must follow their jobs, or those shards would never stop.
        let dropping = std::mem::take(&mut domain.dropping);
        let dropping_since_us = domain.dropping_since_us.take();
        let share = |jobs: &BTreeSet<JobId>| -> BTreeSet<JobId> {
            dropping.intersection(jobs).copied().collect()
        };
        domain.dropping = share(&domain.jobs);
        domain.dropping_since_us = dropping_since_us.filter(|_| !domain.dropping.is_empty());
        let model = (
            domain.attempt,
            domain.attempts.clone(),
            domain.phase,
            domain.last_epoch,
            domain.last_barrier_us,
        );
        let flags = (
            domain.dirty,
            domain.idle_rounds,
            domain.requested,
            domain.sources,
            domain.last_checkpoint_us,
            domain.failures,
        );
        let tickets = domain.request_tickets.clone();
        let is_eager = domain.eager;
        for jobs in rest {
            let leaving = share(&jobs);
            let part = self.new_domain(jobs);
            if let Some(part) = self.domains.get_mut(&part) {
                part.dropping_since_us = dropping_since_us.filter(|_| !leaving.is_empty());
                part.dropping = leaving;
                part.scope.wake(part.jobs.iter().copied());
                part.eager = is_eager;
                (part.attempt, part.attempts, part.phase, part.last_epoch, part.last_barrier_us) =
                    model.clone();
                (
                    part.dirty,
                    part.idle_rounds,
                    part.requested,
                    part.sources,
                    part.last_checkpoint_us,
                    part.failures,
                ) = flags;
                part.request_tickets = tickets.clone();
            }
            for ticket in &tickets {
                if let Some(parts) = self.parts.get_mut(ticket) {
                    parts.missing += 1;
                }
            }
        }
    }
}
