//! Rebalancing: when a compute node joins or drains, domains restart with a new placement.
//!
//! Domains move one at a time, each after a checkpoint as for ALTER TABLE: nothing is lost, and
//! statements wait. A domain moves only if that improves the balance, so rebalancing terminates.

use super::domain::BarrierDomain;
use super::{BarrierCoordinator, MetaReply, ReplyTicket};
use crate::placement;
use crate::state::MetaState;
use eddyline_protocol::control::BuildJob;
use eddyline_types::{DomainId, Error, JobId, NodeId, SqlState};

/// Delays rebalancing, since nodes often join together.
const DEBOUNCE_US: u64 = 1_000_000;
/// Delay before a busy domain is checked again.
const RECHECK_US: u64 = 500_000;

/// A request that waits until a node has no shards.
pub(super) struct NodeDrainWaiter {
    ticket: ReplyTicket,
    node: NodeId,
    deadline_us: u64,
}

impl BarrierCoordinator {
    /// Schedules rebalancing after the set of usable nodes has changed.
    pub(super) fn balance_soon(&mut self) {
        self.balance_at_us = Some(self.now.mono_us + DEBOUNCE_US);
    }

    /// Follows which nodes are drained, and their groups.
    pub(super) fn note_drained(&mut self, state: &MetaState) {
        if self.compute_nodes.follow(&state.nodes) {
            self.balance_at_us = Some(self.now.mono_us);
            self.progress = true;
        }
    }

    pub(super) fn add_drain_waiter(&mut self, ticket: ReplyTicket, node: NodeId) {
        let deadline_us = self.now.mono_us + self.config.ddl_timeout_ms * 1000;
        self.drain_waiters.push(NodeDrainWaiter { ticket, node, deadline_us });
    }

    pub(super) fn moves_deadline_us(&self) -> Option<u64> {
        self.drain_waiters.iter().map(|v| v.deadline_us).chain(self.balance_at_us).min()
    }

    pub(super) fn advance_moves(&mut self) {
        let is_due = self.balance_at_us.is_some_and(|at| at <= self.now.mono_us);
        if is_due && self.stopping.is_none() {
            let next = self.next_to_move();
            // More domains may need to move, including those being built.
            let is_settled = next.is_none() && self.domains.values().all(BarrierDomain::is_running);
            self.balance_at_us = (!is_settled).then_some(self.now.mono_us + RECHECK_US);
            if let Some(job) = next.filter(|_| !self.is_moving()) {
                self.start_move(job);
            }
        }
        for waiting in std::mem::take(&mut self.drain_waiters) {
            let result = if !self.compute_nodes.has_shards(waiting.node) {
                Ok(MetaReply::Done)
            } else if !self.compute_nodes.is_replaceable(waiting.node) {
                Err(Error::user(
                    SqlState::NOT_IN_PREREQUISITE_STATE,
                    "there is no other compute node that could take over the shards",
                ))
            } else if waiting.deadline_us <= self.now.mono_us {
                Err(Error::unavailable(format!("node {} still has shards", waiting.node))
                    .with_hint("See eddy_catalog.jobs."))
            } else {
                self.drain_waiters.push(waiting);
                continue;
            };
            self.reply(waiting.ticket, result);
        }
    }

    /// Removes all drain waiters and returns their tickets.
    pub(super) fn take_drain_waiters(&mut self) -> Vec<ReplyTicket> {
        std::mem::take(&mut self.drain_waiters).into_iter().map(|v| v.ticket).collect()
    }

    /// A job of the next domain whose placement can be improved.
    fn next_to_move(&self) -> Option<JobId> {
        let would_gain = |domain: &BarrierDomain| {
            let build = |job: &JobId| {
                let state = self.jobs.get(job)?;
                Some(BuildJob {
                    job: state.job.clone(),
                    state_epoch: state.committed,
                    generation: state.generation,
                    differences: Vec::new(),
                    inherited: Default::default(),
                })
            };
            let jobs: Vec<BuildJob> = domain.jobs.iter().filter_map(build).collect();
            placement::would_improve(
                &self.catalog,
                &jobs,
                self.compute_nodes.places(),
                &self.compute_nodes.usable(),
            )
        };
        let is_settled =
            |(_, domain): &(&DomainId, &BarrierDomain)| domain.is_running() && !domain.is_apart;
        let found =
            self.domains.iter().filter(is_settled).find(|(_, domain)| would_gain(domain))?;
        found.1.jobs.first().copied()
    }
}
