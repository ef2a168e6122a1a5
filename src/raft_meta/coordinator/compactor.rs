//! The compactor lease: one node at a time schedules compactions and collects garbage.
//!
//! A lease expires unless renewed. A compaction under an expired lease is rejected, since the next
//! holder plans without it.

use super::commit::ChangeOrigin;
use super::{BarrierCoordinator, LEAD_SHIFT, MetaReply, ReplyTicket};
use crate::command::MetaChange;
use eddyline_protocol::VersionDelta;
use eddyline_protocol::fence::CommitFence;
use eddyline_protocol::version::VacuumStep;
use eddyline_types::NodeId;

/// Lease duration without renewal.
const LEASE_US: u64 = 30_000_000;

pub(super) struct CompactorLeaseState {
    node: NodeId,
    /// Unique over all leaders.
    number: u64,
    until_us: u64,
}

impl BarrierCoordinator {
    pub(super) fn lease_compactor(&mut self, ticket: ReplyTicket, node: NodeId, known: u64) {
        let until_us = self.now.mono_us + LEASE_US;
        let number = match &mut self.compactor {
            Some(lease) if lease.node == node && lease.number == known => {
                lease.until_us = until_us;
                known
            }
            Some(lease) if lease.node != node && lease.until_us > self.now.mono_us => 0,
            _ => {
                self.next_op += 1;
                let number = (self.lead << LEAD_SHIFT) + self.next_op;
                self.compactor = Some(CompactorLeaseState { node, number, until_us });
                number
            }
        };
        self.reply(ticket, Ok(MetaReply::Lease(number)));
    }

    /// Closes every checkpoint that this coordinator will not propose: those that were committed or
    /// rolled back, and those of earlier leaders.
    pub(super) fn advance_fence(&mut self, ticket: ReplyTicket, compactions_below: u64) {
        let in_flight = self.domains.values().flat_map(|d| {
            d.checkpoints.iter().map(|c| c.epoch).chain(d.collecting.as_ref().map(|c| c.epoch))
        });
        let fence = CommitFence {
            checkpoints_upto: self.epochs.last(),
            open_checkpoints: in_flight.collect(),
            compactions_below,
            ..CommitFence::default()
        };
        self.pending.push((MetaChange::AdvanceFence(fence), ChangeOrigin::Confirm(ticket)));
    }

    pub(super) fn request_vacuum(&mut self, ticket: ReplyTicket) {
        let delta = VersionDelta { vacuum: Some(VacuumStep::Request), ..VersionDelta::default() };
        self.pending.push((MetaChange::CommitCompaction { delta }, ChangeOrigin::Confirm(ticket)));
    }

    pub(super) fn compact(&mut self, ticket: ReplyTicket, lease: u64, delta: VersionDelta) {
        if lease == self.compactor.as_ref().map_or(0, |l| l.number) {
            self.pending
                .push((MetaChange::CommitCompaction { delta }, ChangeOrigin::Compact(ticket)));
        } else {
            self.reply(ticket, Ok(MetaReply::Compacted(false)));
        }
    }
}
