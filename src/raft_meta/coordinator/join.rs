//! Multi-table transactions: the tables' jobs are colocated in one domain, so that they share barriers, commits and a frontier.
//!
//! The domains are drained and merged as for CREATE; the merged domain's first barrier completes the request. A lease prevents a split
//! until [`BOND_US`] after the last such transaction. A failure splits the domain at once: the rebuild starts from an atomic commit.

use super::recovery::quarantined;
use super::{Coordinator, OpId, Reply, Ticket, shutting_down};
use eddyline_types::{DomainId, Epoch, Error, JobId, Result, SqlState};
use std::collections::BTreeSet;

/// How long tables stay together after the last transaction over them.
const BOND_US: u64 = 60_000_000;

/// Keeps jobs in one domain until it expires.
pub(super) struct Bond {
    jobs: BTreeSet<JobId>,
    until_us: u64,
}

/// A transaction that waits for its tables to be in one domain.
pub(super) struct JoinOp {
    ticket: Ticket,
    jobs: BTreeSet<JobId>,
    state: JoinState,
    deadline_us: u64,
}

enum JoinState {
    /// Waiting to lock the domains.
    Waiting,
    /// Barriers are held until nothing is in flight.
    Draining(BTreeSet<DomainId>),
    /// The first barrier after this epoch announces the merge to the executor.
    Merged(Epoch),
}

impl JoinOp {
    pub fn ticket(&self) -> Ticket {
        self.ticket
    }
}

impl Coordinator {
    pub(super) fn start_join(&mut self, ticket: Ticket, jobs: BTreeSet<JobId>) {
        if self.stopping.is_some() {
            return self.reply(ticket, Err(shutting_down()));
        }
        let until_us = self.now.mono_us + BOND_US;
        match self.bonds.iter_mut().find(|b| b.jobs == jobs) {
            Some(bond) => bond.until_us = until_us,
            None => self.bonds.push(Bond { jobs: jobs.clone(), until_us }),
        }
        let op = self.next_op;
        self.next_op += 1;
        let deadline_us = self.now.mono_us + self.config.ddl_timeout_ms * 1000;
        self.joins.insert(op, JoinOp { ticket, jobs, state: JoinState::Waiting, deadline_us });
    }

    /// The next request timeout or lease expiry.
    pub(super) fn join_deadline_us(&self) -> Option<u64> {
        self.joins.values().map(|j| j.deadline_us).chain(self.bonds.iter().map(|b| b.until_us)).min()
    }

    pub(super) fn advance_joins(&mut self) {
        let now_us = self.now.mono_us;
        let (kept, ended): (Vec<Bond>, Vec<Bond>) = std::mem::take(&mut self.bonds).into_iter().partition(|b| b.until_us > now_us);
        self.bonds = kept;
        for job in ended.iter().flat_map(|b| &b.jobs) {
            if let Some(domain) = self.domain_of(*job) {
                domain.split = true;
            }
        }
        let ops: Vec<OpId> = self.joins.keys().copied().collect();
        for op in ops {
            if let Some(result) = self.advance_join(op) {
                self.end_join(op, result);
            }
        }
    }

    fn end_join(&mut self, op: OpId, result: Result<()>) {
        let Some(join) = self.joins.remove(&op) else { return };
        if let JoinState::Draining(domains) = join.state {
            domains.into_iter().for_each(|id| self.unlock(id, op));
        }
        self.progress = true;
        self.reply(join.ticket, result.map(|()| Reply::Done));
    }

    /// Returns the result once the operation has finished.
    fn advance_join(&mut self, op: OpId) -> Option<Result<()>> {
        let join = self.joins.get(&op)?;
        if self.stopping.is_some() {
            return Some(Err(shutting_down()));
        }
        let domains = match self.domains_of(&join.jobs) {
            Ok(domains) => domains,
            Err(error) => return Some(Err(error)),
        };
        let is_late = join.deadline_us <= self.now.mono_us;
        match &join.state {
            JoinState::Waiting => {
                if let Some(one) = domains.first().filter(|_| domains.len() == 1) {
                    let one = *one;
                    self.show_merged(op, one);
                } else if self.are_free(&domains) {
                    for id in &domains {
                        if let Some(domain) = self.domains.get_mut(id) {
                            (domain.locked, domain.hold) = (Some(op), true);
                        }
                    }
                    self.set_join(op, JoinState::Draining(domains));
                } else if is_late {
                    return Some(Err(super::ddl::not_running()));
                }
                None
            }
            JoinState::Draining(held) => {
                if held.iter().all(|id| self.domains.get(id).is_some_and(|d| d.drained())) {
                    let held = held.clone();
                    let target = self.merge(op, &held);
                    self.unlock(target, op);
                    self.show_merged(op, target);
                } else if is_late {
                    return Some(Err(super::ddl::not_running()));
                }
                None
            }
            JoinState::Merged(epoch) => {
                let domain = domains.first().filter(|_| domains.len() == 1).and_then(|id| self.domains.get(id));
                match domain {
                    Some(domain) if domain.is_running() && (domain.last_epoch > *epoch || *epoch == Epoch::ZERO) => Some(Ok(())),
                    // It failed or was split meanwhile.
                    None => {
                        self.set_join(op, JoinState::Waiting);
                        None
                    }
                    Some(_) if is_late => Some(Err(super::ddl::not_running())),
                    Some(_) => None,
                }
            }
        }
    }

    /// Requests the barrier from which the executor learns of the merge.
    fn show_merged(&mut self, op: OpId, id: DomainId) {
        let Some(domain) = self.domains.get_mut(&id) else { return };
        let merged_at = domain.merged_at;
        domain.eager |= domain.last_epoch <= merged_at;
        self.set_join(op, JoinState::Merged(merged_at));
    }

    fn set_join(&mut self, op: OpId, state: JoinState) {
        if let Some(join) = self.joins.get_mut(&op) {
            join.state = state;
            self.progress = true;
        }
    }

    fn domains_of(&self, jobs: &BTreeSet<JobId>) -> Result<BTreeSet<DomainId>> {
        let mut domains = BTreeSet::new();
        for job in jobs {
            let state =
                self.jobs.get(job).ok_or_else(|| Error::user(SqlState::UNDEFINED_TABLE, "a table of the transaction was dropped"))?;
            if let Some(reason) = &state.quarantined {
                return Err(quarantined("a table of the transaction is quarantined", reason));
            }
            domains.extend(state.domain);
        }
        Ok(domains)
    }

    /// Restarts an operation whose locked domain has failed.
    pub(super) fn release_join(&mut self, op: OpId) {
        let Some(JoinState::Draining(domains)) = self.joins.get(&op).map(|j| &j.state) else { return };
        for other in domains.clone() {
            self.unlock(other, op);
        }
        self.set_join(op, JoinState::Waiting);
    }

    /// Jobs that must share this job's domain: its upstreams, and the tables of recent transactions.
    pub(super) fn neighbours(&self, job: JobId) -> BTreeSet<JobId> {
        let mut all = self.upstream(job);
        all.extend(self.bonds.iter().filter(|b| b.jobs.contains(&job)).flat_map(|b| &b.jobs));
        all.remove(&job);
        all
    }
}
