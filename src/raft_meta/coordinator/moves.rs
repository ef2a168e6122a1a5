//! Rebalancing: when a compute node joins or drains, domains restart with a new placement.
//!
//! Domains move one at a time, each after a checkpoint as for ALTER TABLE: nothing is lost, and statements wait. A domain moves only if
//! that improves the balance, so rebalancing terminates.

use super::domain::Domain;
use super::{Coordinator, Reply, Ticket};
use crate::placement;
use crate::state::MetaState;
use eddyline_protocol::control::BuildJob;
use eddyline_types::{DomainId, Error, JobId, NodeId, SqlState};

/// Delays rebalancing, since nodes often join together.
const SETTLE_US: u64 = 1_000_000;
/// Delay before a busy domain is checked again.
const AGAIN_US: u64 = 500_000;

/// A request that waits until a node has no shards.
pub(super) struct Vacating {
    ticket: Ticket,
    node: NodeId,
    deadline_us: u64,
}

impl Coordinator {
    /// Schedules rebalancing after the set of usable nodes has changed.
    pub(super) fn balance_soon(&mut self) {
        self.balance_at_us = Some(self.now.mono_us + SETTLE_US);
    }

    /// Updates the set of draining nodes.
    pub(super) fn note_drained(&mut self, state: &MetaState) {
        let drained = state.nodes.iter().filter(|(_, node)| node.is_drained).map(|(id, _)| *id).collect();
        if self.fleet.set_drained(drained) {
            self.balance_at_us = Some(self.now.mono_us);
            self.progress = true;
        }
    }

    pub(super) fn start_vacating(&mut self, ticket: Ticket, node: NodeId) {
        let deadline_us = self.now.mono_us + self.config.ddl_timeout_ms * 1000;
        self.vacating.push(Vacating { ticket, node, deadline_us });
    }

    pub(super) fn moves_deadline_us(&self) -> Option<u64> {
        self.vacating.iter().map(|v| v.deadline_us).chain(self.balance_at_us).min()
    }

    pub(super) fn advance_moves(&mut self) {
        let is_due = self.balance_at_us.is_some_and(|at| at <= self.now.mono_us);
        if is_due && self.stopping.is_none() {
            let next = self.next_to_move();
            // More domains may need to move, including those being built.
            let is_settled = next.is_none() && self.domains.values().all(Domain::is_running);
            self.balance_at_us = (!is_settled).then_some(self.now.mono_us + AGAIN_US);
            if let Some(job) = next.filter(|_| !self.is_moving()) {
                self.start_move(job);
            }
        }
        for waiting in std::mem::take(&mut self.vacating) {
            let result = if !self.fleet.has_shards(waiting.node) {
                Ok(Reply::Done)
            } else if !self.fleet.is_replaceable(waiting.node) {
                Err(Error::user(SqlState::NOT_IN_PREREQUISITE_STATE, "there is no other compute node that could take over the shards"))
            } else if waiting.deadline_us <= self.now.mono_us {
                Err(Error::unavailable(format!("node {} still has shards", waiting.node)).with_hint("See eddy_catalog.jobs."))
            } else {
                self.vacating.push(waiting);
                continue;
            };
            self.reply(waiting.ticket, result);
        }
    }

    /// Removes all drain waiters and returns their tickets.
    pub(super) fn end_vacating(&mut self) -> Vec<Ticket> {
        std::mem::take(&mut self.vacating).into_iter().map(|v| v.ticket).collect()
    }

    /// A job of the next domain whose placement can be improved.
    fn next_to_move(&self) -> Option<JobId> {
        let would_gain = |domain: &Domain| {
            let build = |job: &JobId| {
                let state = self.jobs.get(job)?;
                Some(BuildJob { job: state.job.clone(), state_epoch: state.committed, generation: state.generation })
            };
            let jobs: Vec<BuildJob> = domain.jobs.iter().filter_map(build).collect();
            placement::would_gain(&self.catalog, &jobs, self.fleet.places(), &self.fleet.usable())
        };
        let is_settled = |(_, domain): &(&DomainId, &Domain)| domain.is_running();
        let found = self.domains.iter().filter(is_settled).find(|(_, domain)| would_gain(domain))?;
        found.1.jobs.first().copied()
    }
}
