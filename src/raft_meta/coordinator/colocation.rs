//! Multi-table transactions: the tables' jobs are colocated in one domain, so that they share
//! barriers, commits and a frontier.
//!
//! The domains are drained and merged as for CREATE; the merged domain's first barrier completes
//! the request. A lease prevents a split until [`COLOCATION_LEASE_US`] after the last such
//! transaction. A failure splits the domain at once: the rebuild starts from an atomic commit.

use super::domain::BarrierFlow;
use super::recovery::quarantined;
use super::{BarrierCoordinator, MetaReply, OpId, ReplyTicket, shutting_down};
use eddyline_types::{DomainId, Epoch, Error, JobId, Result, SqlState};
use std::collections::BTreeSet;

/// How long tables stay together after the last transaction over them.
const COLOCATION_LEASE_US: u64 = 60_000_000;

/// Keeps jobs in one domain until it expires.
pub(super) struct ColocationLease {
    jobs: BTreeSet<JobId>,
    until_us: u64,
}

/// A transaction that waits for its tables to be in one domain.
pub(super) struct ColocateOp {
    ticket: ReplyTicket,
    pub jobs: BTreeSet<JobId>,
    state: ColocateState,
    deadline_us: u64,
}

enum ColocateState {
    /// Waiting to lock the domains.
    Waiting,
    /// Barriers are held until nothing is in flight.
    Draining(BTreeSet<DomainId>),
    /// The first barrier after this epoch announces the merge to the executor.
    Merged(Epoch),
}

impl ColocateOp {
    pub fn ticket(&self) -> ReplyTicket {
        self.ticket
    }
}

impl BarrierCoordinator {
    pub(super) fn start_colocation(&mut self, ticket: ReplyTicket, jobs: BTreeSet<JobId>) {
        if self.stopping.is_some() {
            return self.reply(ticket, Err(shutting_down()));
        }
        let until_us = self.now.mono_us + COLOCATION_LEASE_US;
        match self.colocation_leases.iter_mut().find(|b| b.jobs == jobs) {
            Some(lease) => lease.until_us = until_us,
            None => self.colocation_leases.push(ColocationLease { jobs: jobs.clone(), until_us }),
        }
        let op = self.next_op;
        self.next_op += 1;
        let deadline_us = self.now.mono_us + self.config.ddl_timeout_ms * 1000;
        self.colocations
            .insert(op, ColocateOp { ticket, jobs, state: ColocateState::Waiting, deadline_us });
    }

    /// The next request timeout or lease expiry.
    pub(super) fn colocation_deadline_us(&self) -> Option<u64> {
        self.colocations
            .values()
            .map(|j| j.deadline_us)
            .chain(self.colocation_leases.iter().map(|b| b.until_us))
            .min()
    }

    pub(super) fn advance_colocations(&mut self) {
        let now_us = self.now.mono_us;
        let (kept, ended): (Vec<ColocationLease>, Vec<ColocationLease>) =
            std::mem::take(&mut self.colocation_leases)
                .into_iter()
                .partition(|b| b.until_us > now_us);
        self.colocation_leases = kept;
        for job in ended.iter().flat_map(|b| &b.jobs) {
            if let Some(domain) = self.domain_of(*job) {
                domain.split = true;
            }
        }
        let ops: Vec<OpId> = self.colocations.keys().copied().collect();
        for op in ops {
            if let Some(result) = self.advance_colocation(op) {
                self.end_colocation(op, result);
            }
        }
    }

    fn end_colocation(&mut self, op: OpId, result: Result<()>) {
        let Some(join) = self.colocations.remove(&op) else { return };
        if let ColocateState::Draining(domains) = join.state {
            domains.into_iter().for_each(|id| self.unlock(id, op));
        }
        self.progress = true;
        self.reply(join.ticket, result.map(|()| MetaReply::Done));
    }

    /// Returns the result once the operation has finished.
    fn advance_colocation(&mut self, op: OpId) -> Option<Result<()>> {
        let join = self.colocations.get(&op)?;
        if self.stopping.is_some() {
            return Some(Err(shutting_down()));
        }
        let domains = match self.domains_of(&join.jobs) {
            Ok(domains) => domains,
            Err(error) => return Some(Err(error)),
        };
        let is_late = join.deadline_us <= self.now.mono_us;
        match &join.state {
            ColocateState::Waiting if join.jobs.iter().any(|job| self.lagging.contains(*job)) => {
                is_late.then(|| Err(super::ddl::not_running()))
            }
            ColocateState::Waiting => {
                if let Some(one) = domains.first().filter(|_| domains.len() == 1) {
                    let one = *one;
                    self.announce_merge(op, one);
                } else if self.are_free(&domains) {
                    for id in &domains {
                        if let Some(domain) = self.domains.get_mut(id) {
                            domain.lock_for(op, BarrierFlow::Held);
                        }
                    }
                    self.set_colocation(op, ColocateState::Draining(domains));
                } else if is_late {
                    return Some(Err(super::ddl::not_running()));
                }
                None
            }
            ColocateState::Draining(held) => {
                if held.iter().all(|id| self.domains.get(id).is_some_and(|d| d.drained())) {
                    let held = held.clone();
                    let target = self.merge(op, &held);
                    self.unlock(target, op);
                    self.announce_merge(op, target);
                } else if is_late {
                    return Some(Err(super::ddl::not_running()));
                }
                None
            }
            ColocateState::Merged(epoch) => {
                let domain = domains
                    .first()
                    .filter(|_| domains.len() == 1)
                    .and_then(|id| self.domains.get(id));
                match domain {
                    Some(domain)
                        if domain.is_running()
                            && (domain.last_epoch > *epoch || *epoch == Epoch::ZERO) =>
                    {
                        Some(Ok(()))
                    }
                    // It failed or was split meanwhile.
                    None => {
                        self.set_colocation(op, ColocateState::Waiting);
                        None
                    }
                    Some(_) if is_late => Some(Err(super::ddl::not_running())),
                    Some(_) => None,
                }
            }
        }
    }

    /// Requests the barrier from which the executor learns of the merge.
    fn announce_merge(&mut self, op: OpId, id: DomainId) {
        let Some(domain) = self.domains.get_mut(&id) else { return };
        let merged_at = domain.merged_at;
        domain.eager |= domain.last_epoch <= merged_at;
        self.set_colocation(op, ColocateState::Merged(merged_at));
    }

    fn set_colocation(&mut self, op: OpId, state: ColocateState) {
        if let Some(join) = self.colocations.get_mut(&op) {
            join.state = state;
            self.progress = true;
        }
    }

    fn domains_of(&self, jobs: &BTreeSet<JobId>) -> Result<BTreeSet<DomainId>> {
        let mut domains = BTreeSet::new();
        for job in jobs {
            let state = self.jobs.get(job).ok_or_else(|| {
                Error::user(SqlState::UNDEFINED_TABLE, "a table of the transaction was dropped")
            })?;
            if let Some(reason) = &state.quarantined {
                return Err(quarantined("a table of the transaction is quarantined", reason));
            }
            domains.extend(state.domain);
        }
        Ok(domains)
    }

    /// Restarts an operation whose locked domain has failed.
    pub(super) fn release_colocation(&mut self, op: OpId) {
        let Some(ColocateState::Draining(domains)) = self.colocations.get(&op).map(|j| &j.state)
        else {
            return;
        };
        for other in domains.clone() {
            self.unlock(other, op);
        }
        self.set_colocation(op, ColocateState::Waiting);
    }

    /// Jobs that must share this job's domain: its upstreams, and the tables of recent
    /// transactions.
    pub(super) fn neighbours(&self, job: JobId) -> BTreeSet<JobId> {
        let mut all = self.upstream(job);
        all.extend(
            self.colocation_leases.iter().filter(|b| b.jobs.contains(&job)).flat_map(|b| &b.jobs),
        );
        all.remove(&job);
        all
    }
}
