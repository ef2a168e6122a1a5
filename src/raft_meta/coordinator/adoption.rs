//! A new leader adopts the shards that its predecessor has left running.
//!
//! A domain is adopted if all its nodes offer the same build of the catalog's plans, and have had
//! the same barriers. Their reports about those are then replayed. Any other domain restarts.
//!
//! Invariant: a rollback is reported only when its shards have ended, or the log says that they are
//! *void*. So no later leader commits what a client was told has failed.

use super::commit::ChangeOrigin;
use super::domain::{BarrierDomain, DomainPhase, InFlightBarrier, SourceState};
use super::{BarrierCoordinator, CoordinatorEffect, CoordinatorEvent, ReplyTicket};
use crate::command::MetaChange;
use crate::placement;
use crate::request::MetaRequest;
use crate::shard_offer::{OfferedBarrier, OfferedJob, ShardOffer};
use crate::state::MetaState;
use eddyline_protocol::control::ShardPlacement;
use eddyline_protocol::persistent::PersistentMap;
use eddyline_protocol::{BarrierKind, JobStatus};
use eddyline_types::{DomainId, Epoch, JobId, NodeId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

#[derive(Default)]
pub(super) struct ShardAdoption {
    /// `None` once it is decided.
    offers: Option<BTreeMap<NodeId, ShardOffer>>,
    /// See [`MetaState::void_shards`].
    void_shards: PersistentMap<JobId, u64>,
    /// The nodes that keep their shards when they lose the leader.
    keepers: BTreeSet<NodeId>,
    /// Changes that declare shards void, and are not committed yet.
    unrecorded: usize,
    deferred: Vec<(ReplyTicket, MetaRequest)>,
}

impl ShardAdoption {
    pub fn new(state: &MetaState) -> Self {
        let is_possible = !state.catalog.jobs.is_empty()
            && !state.compute_nodes().is_empty()
            && !state.catalog.is_upgrading();
        let offers = is_possible.then(BTreeMap::new);
        ShardAdoption { offers, void_shards: state.void_shards.clone(), ..Self::default() }
    }

    pub fn is_decided(&self) -> bool {
        self.offers.is_none()
    }

    /// Whether it is known which epochs can still be committed.
    pub fn is_settled(&self) -> bool {
        self.is_decided() && self.unrecorded == 0
    }

    /// Returns a request, unless it has to wait for that.
    pub fn admit(&mut self, ticket: ReplyTicket, request: MetaRequest) -> Option<MetaRequest> {
        let is_independent = matches!(
            request,
            MetaRequest::Register { .. }
                | MetaRequest::Confirm
                | MetaRequest::LeaseCompactor { .. }
        );
        if self.is_settled() || is_independent {
            return Some(request);
        }
        self.deferred.push((ticket, request));
        None
    }

    pub fn all_keep_shards(&self, nodes: &BTreeSet<NodeId>) -> bool {
        nodes.is_subset(&self.keepers)
    }
}

/// One thing as each node has it.
type ByNode<'o, T> = BTreeMap<NodeId, &'o T>;

/// The offers of all nodes, by job.
#[derive(Default)]
struct OfferIndex<'o> {
    jobs: BTreeMap<JobId, ByNode<'o, OfferedJob>>,
    barriers: BTreeMap<Epoch, ByNode<'o, OfferedBarrier>>,
    epochs: BTreeMap<JobId, BTreeSet<Epoch>>,
}

impl<'o> OfferIndex<'o> {
    fn new(offers: &'o BTreeMap<NodeId, ShardOffer>) -> Self {
        let mut index = OfferIndex::default();
        for (node, offer) in offers {
            for (id, job) in &offer.jobs {
                index.jobs.entry(*id).or_default().insert(*node, job);
            }
            for (epoch, barrier) in &offer.barriers {
                index.barriers.entry(*epoch).or_default().insert(*node, barrier);
                for job in &barrier.jobs {
                    index.epochs.entry(*job).or_default().insert(*epoch);
                }
            }
        }
        index
    }

    /// The barriers of some jobs, oldest first.
    fn barriers_of(&self, jobs: &BTreeSet<JobId>) -> BTreeMap<Epoch, &ByNode<'o, OfferedBarrier>> {
        let epochs = jobs.iter().filter_map(|job| self.epochs.get(job)).flatten();
        epochs.map(|epoch| (*epoch, &self.barriers[epoch])).collect()
    }
}

/// A domain whose nodes agree.
struct AdoptableDomain<'i> {
    id: DomainId,
    attempt: u64,
    jobs: BTreeMap<JobId, &'i OfferedJob>,
    places: ShardPlacement,
    last_epoch: Epoch,
    /// Those that are not committed.
    barriers: BTreeMap<Epoch, &'i ByNode<'i, OfferedBarrier>>,
}

/// Whether a barrier has to be completed. For any other it is enough that all nodes have passed it.
fn is_resumed(epoch: Epoch, copy: &OfferedBarrier, last_epoch: Epoch) -> bool {
    copy.kind == BarrierKind::Checkpoint || epoch == last_epoch
}

impl BarrierCoordinator {
    /// Precedes the node's `NodeUp`.
    pub(super) fn shards_offered(&mut self, node: NodeId, mut offer: ShardOffer) {
        self.adoption.keepers.insert(node);
        let Some(offers) = &mut self.adoption.offers else {
            let lead = self.lead;
            return self.effects.push(CoordinatorEffect::Adopt { node, lead, jobs: Vec::new() });
        };
        let below = |job| self.adoption.void_shards.get(job).copied().unwrap_or(0);
        let void = offer.jobs.iter().filter(|(id, job)| job.built_by < below(id));
        offer.forget(&Vec::from_iter(void.map(|(id, _)| *id)));
        offers.insert(node, offer);
    }

    /// A lost node may offer the shards of these jobs to the next leader.
    pub(super) fn void_shards_of(&mut self, node: NodeId, jobs: Vec<JobId>) {
        self.adoption.offers.iter_mut().for_each(|offers| drop(offers.remove(&node)));
        if self.adoption.keepers.remove(&node) {
            self.void_shards(jobs, self.next_attempt);
        }
    }

    /// Records that no leader may adopt the builds of jobs before an attempt.
    pub(super) fn void_shards(&mut self, jobs: Vec<JobId>, below: u64) {
        if !jobs.is_empty() {
            self.adoption.unrecorded += 1;
            self.pending.push((MetaChange::VoidShards { jobs, below }, ChangeOrigin::Void));
        }
    }

    pub(super) fn void_recorded(&mut self) {
        self.adoption.unrecorded -= 1;
        self.domains.mark_all();
    }

    /// Decides once the nodes of the last leader have connected, or are late.
    pub(super) fn advance_adoption(&mut self) {
        let is_due = self.compute_nodes.complete_at_us() <= self.now.mono_us;
        if let Some(offers) = self.adoption.offers.take_if(|_| is_due) {
            self.decide_adoption(&offers);
        }
        if self.adoption.is_settled() {
            for (ticket, request) in std::mem::take(&mut self.adoption.deferred) {
                self.dispatch(CoordinatorEvent::Request { ticket, request });
            }
        }
    }

    fn decide_adoption(&mut self, offers: &BTreeMap<NodeId, ShardOffer>) {
        let index = OfferIndex::new(offers);
        let groups = self.possible_domains(&index);
        let adoptable = Vec::from_iter(groups.iter().filter_map(|jobs| self.agreed(&index, jobs)));
        let adopted = BTreeSet::from_iter(adoptable.iter().flat_map(|d| d.jobs.keys().copied()));
        for (node, offer) in offers {
            let jobs = offer.jobs.keys().copied().filter(|job| adopted.contains(job)).collect();
            self.effects.push(CoordinatorEffect::Adopt { node: *node, lead: self.lead, jobs });
            self.reserve_row_ids(offer.row_ids_below);
        }
        let others = self.jobs.keys().copied().filter(|job| !adopted.contains(job)).collect();
        self.void_shards(others, self.next_attempt);
        if adopted.is_empty() {
            return;
        }
        tracing::info!(jobs = adopted.len(), "adopted the running jobs of the last leader");
        // The nodes know the adopted domains by their IDs, so the others get new ones.
        let ids = Vec::from_iter(self.domains.keys().copied());
        let waiting = Vec::from_iter(ids.iter().filter_map(|id| self.domains.remove(id)));
        self.next_domain = adoptable.iter().map(|d| d.id.0 + 1).fold(self.next_domain, u32::max);
        for domain in waiting.into_iter().filter(|domain| domain.jobs.is_disjoint(&adopted)) {
            self.new_domain(domain.jobs);
        }
        adoptable.into_iter().for_each(|domain| self.adopt(domain));
    }

    /// Jobs belong together if one reads the other, or a node has them in one domain.
    fn possible_domains(&self, index: &OfferIndex<'_>) -> Vec<BTreeSet<JobId>> {
        let domains_of = |job| index.jobs.get(&job).into_iter().flatten().map(|(_, j)| j.domain.0);
        let mut member_of = BTreeMap::new();
        for job in index.jobs.keys() {
            member_of.extend(domains_of(*job).map(|domain| (domain, *job)));
        }
        let running = self.jobs.iter().filter(|(_, state)| state.domain.is_some());
        let all = running.map(|(job, _)| job).chain(index.jobs.keys()).copied().collect();
        placement::components(&all, |job| {
            let inputs = self.upstream(job).into_iter().filter(|_| !self.lagging.contains(job));
            domains_of(job).map(|domain| member_of[&domain]).chain(inputs).collect()
        })
    }

    fn agreed<'i>(
        &self,
        index: &'i OfferIndex<'i>,
        group: &BTreeSet<JobId>,
    ) -> Option<AdoptableDomain<'i>> {
        let any_copy = |id: &JobId| Some((*id, *index.jobs.get(id)?.values().next()?));
        let jobs: BTreeMap<JobId, &OfferedJob> =
            group.iter().map(any_copy).collect::<Option<_>>()?;
        let (id, attempt) = jobs.values().next()?.domain;
        let places = ShardPlacement::from_iter(jobs.values().flat_map(|job| job.places.clone()));
        for (job, first) in &jobs {
            let planned = &self.jobs.get(job)?.job;
            let is_same = |copy: &&OfferedJob| {
                copy.is_intact
                    && copy.domain == (id, attempt)
                    && (copy.built_by, copy.last_barrier) == (first.built_by, first.last_barrier)
            };
            let is_current = planned.status == JobStatus::Running
                && !self.lagging.contains(*job)
                && planned.graph == first.job.graph
                && first.last_barrier > Epoch::ZERO;
            let copies = &index.jobs[job];
            let is_complete = copies.keys().eq(&placement::hosts(planned, &places));
            if !(is_current && is_complete && copies.values().all(is_same)) {
                return None;
            }
        }
        let last_epoch = jobs.values().map(|job| job.last_barrier).max()?;
        let mut barriers = index.barriers_of(group);
        barriers.retain(|epoch, copies| {
            let committed = |job| self.jobs.get(job)?.ends.last().map(|(_, end)| *end);
            copies.values().flat_map(|copy| &copy.jobs).any(|job| committed(job) < Some(*epoch))
        });
        let can_continue = |(epoch, copies): (&Epoch, &&ByNode<'_, OfferedBarrier>)| {
            copies.values().all(|copy| {
                let is_everywhere = copy.hosts as usize == copies.len();
                copy.hosts > 0
                    && (is_everywhere || !is_resumed(*epoch, copy, last_epoch))
                    && (copy.is_collected() || *epoch == last_epoch)
            })
        };
        let can_continue = barriers.iter().all(can_continue);
        can_continue.then_some(AdoptableDomain { id, attempt, jobs, places, last_epoch, barriers })
    }

    fn adopt(&mut self, adoptable: AdoptableDomain<'_>) {
        let AdoptableDomain { id, attempt, jobs, places, last_epoch, barriers } = adoptable;
        let mut domain = BarrierDomain {
            phase: DomainPhase::Running,
            attempt,
            attempts: jobs.values().map(|job| job.built_by).chain([attempt]).collect(),
            since_us: self.now.mono_us,
            last_epoch,
            // Requests for barriers were lost with the last leader, and so were its reasons to
            // pause sources and to keep tables together.
            requested: true,
            sources: SourceState::Mixed,
            split: true,
            ..BarrierDomain::new(jobs.keys().copied().collect())
        };
        domain.scope.is_full = true;
        self.domains.insert(id, domain);
        for (job, offered) in jobs {
            let Some(state) = self.jobs.get_mut(&job) else { continue };
            state.domain = Some(id);
            state.last_barrier = offered.last_barrier;
            state.generation = offered.generation;
            state.frontier.generation = offered.generation;
            self.compute_nodes.adopt(&state.job, &places);
        }
        self.frontiers_changed = true;
        for (epoch, copies) in barriers {
            let is_resumed = copies.values().any(|copy| is_resumed(epoch, copy, last_epoch));
            if is_resumed {
                self.resume_barrier(id, epoch, copies);
            }
            for (node, copy) in copies {
                let events = if is_resumed {
                    copy.events.clone()
                } else {
                    copy.conditions().cloned().collect()
                };
                events.into_iter().for_each(|event| self.node_reported(*node, event));
            }
        }
    }

    /// Waits for a barrier as if this coordinator had injected it.
    fn resume_barrier(&mut self, id: DomainId, epoch: Epoch, copies: &ByNode<'_, OfferedBarrier>) {
        let Some(domain) = self.domains.get_mut(&id) else { return };
        let Some(kind) = copies.values().next().map(|copy| copy.kind) else { return };
        let jobs = BTreeSet::from_iter(copies.values().flat_map(|copy| copy.jobs.iter().copied()));
        let barrier = InFlightBarrier {
            epoch,
            kind,
            injected_us: self.now.mono_us,
            injected_ms: self.now.unix_ms,
            jobs: Arc::from_iter(jobs),
            attaches: None,
            drops: BTreeSet::new(),
            urgent: true,
            tickets: Vec::new(),
        };
        if kind == BarrierKind::Initial {
            domain.phase = DomainPhase::Starting;
        }
        let hosts = copies.keys().copied().collect();
        self.compute_nodes.expect_barrier(id, domain.attempt, &barrier, hosts);
        domain.collecting = Some(barrier);
    }
}
