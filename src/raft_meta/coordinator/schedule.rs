//! An index over the domains: which wait for a time, for a commit, or for their start. It is
//! updated from the domains that have changed.

use super::BarrierCoordinator;
use super::domain::DomainPhase;
use eddyline_types::DomainId;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub(super) struct DomainSchedule {
    deadlines: BTreeSet<(u64, DomainId)>,
    deadline_of: BTreeMap<DomainId, u64>,
    /// Domains with a checkpoint between its barrier and its commit.
    pub committing: BTreeSet<DomainId>,
    pub not_running: BTreeSet<DomainId>,
    /// Domains whose next barrier waits for a reservation of epochs.
    pub without_epoch: BTreeSet<DomainId>,
}

impl DomainSchedule {
    pub fn next_deadline_us(&self) -> Option<u64> {
        self.deadlines.first().map(|(at_us, _)| *at_us)
    }
}

fn set_member(set: &mut BTreeSet<DomainId>, id: DomainId, is_member: bool) {
    let _changed = if is_member { set.insert(id) } else { set.remove(&id) };
}

impl BarrierCoordinator {
    /// Marks the domains whose deadline has passed.
    pub(super) fn mark_due_domains(&mut self) {
        let due =
            self.schedule.deadlines.iter().take_while(|(at_us, _)| *at_us <= self.now.mono_us);
        due.for_each(|(_, id)| self.domains.mark(*id));
    }

    /// Enters the marked domains into the schedule and clears their marks.
    pub(super) fn update_schedule(&mut self) {
        for id in self.domains.take_marked() {
            let deadline_us =
                self.domain_deadline(id).filter(|_| !self.schedule.without_epoch.contains(&id));
            let (domain, schedule) = (self.domains.get(&id), &mut self.schedule);
            if let Some(at_us) = schedule.deadline_of.remove(&id) {
                schedule.deadlines.remove(&(at_us, id));
            }
            schedule.deadline_of.extend(deadline_us.map(|at_us| (id, at_us)));
            schedule.deadlines.extend(deadline_us.map(|at_us| (at_us, id)));
            set_member(
                &mut schedule.committing,
                id,
                domain.is_some_and(|domain| domain.checkpoint_in_flight()),
            );
            set_member(
                &mut schedule.not_running,
                id,
                domain
                    .is_some_and(|domain| domain.phase != DomainPhase::Running && !domain.is_apart),
            );
        }
    }
}
