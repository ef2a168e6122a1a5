//! Seeded simulation: coordinators of one leader after the other, several compute nodes and Raft,
//! as models under a virtual clock, with random DDL, DML waits, failures, slow answers, crashes,
//! nodes that are cut off and leaders that are deposed; then a quiet phase in which everything must
//! come to rest.
//!
//! Checked all along: epochs increase over everything; one uncollected barrier per domain; the
//! first barrier of a shard is `Initial` or attaches it; a checkpoint is committed when all its
//! nodes have uploaded, in order, and never refused to the leader; nothing of a deposed one is
//! applied; builds start from the durable epoch, with no shard left over; frontiers go back only
//! with a new generation; what was acknowledged is in the durable state, whoever acknowledged it.
//! `EDDYLINE_SEED=n` runs one seed, with `EDDYLINE_TRACE=1` it tells all that happens;
//! `EDDYLINE_SEEDS=n` runs so many instead of 1,000 (10,000 nightly).

#![allow(clippy::unwrap_used, reason = "tests")]

mod clients;
#[path = "../../testing/graphs.rs"]
mod graphs;
mod nodes;

use clients::SimRequest;
use eddyline_protocol::control::{BuildRequest, ExecutorEvent};
use eddyline_protocol::{Barrier, Frontiers, JobStatus};
use eddyline_raft_meta::command::{ChangeOutcome, MetaChange, MetaCommand, RejectionCode};
use eddyline_raft_meta::coordinator::{
    BarrierCoordinator, BuildTarget, ClockReading, CoordinatorConfig, CoordinatorEffect,
    CoordinatorEvent, ReplyTicket,
};
use eddyline_raft_meta::request::MetaRequest;
use eddyline_raft_meta::state::MetaState;
use eddyline_types::{DomainId, Epoch, JobId, NodeId, ObjectId};
use nodes::SimComputeNode;
use rand::RngExt;
use rand::rngs::SmallRng;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// What is to happen at a virtual time.
#[derive(Debug)]
enum ScheduledEvent {
    Collect {
        node: NodeId,
        attempt: u64,
        jobs: Arc<[JobId]>,
        barrier: Barrier,
        rows: u64,
    },
    Upload {
        node: NodeId,
        attempt: u64,
        jobs: Arc<[JobId]>,
        domain: DomainId,
        epoch: Epoch,
    },
    Fail {
        node: NodeId,
        attempt: u64,
        job: JobId,
        jobs: Arc<[JobId]>,
    },
    Built {
        node: NodeId,
        target: BuildTarget,
        build: BuildRequest,
        fails: bool,
    },
    Reset {
        node: NodeId,
        target: BuildTarget,
        jobs: Vec<JobId>,
    },
    /// A delayed message from a node that was declared lost.
    Late {
        node: NodeId,
        event: ExecutorEvent,
    },
    Up {
        node: NodeId,
    },
    Down {
        node: NodeId,
    },
    Apply {
        term: u64,
        changes: Vec<MetaChange>,
    },
    Proposed {
        outcomes: Vec<ChangeOutcome>,
    },
}

struct MetaSimulation {
    seed: u64,
    /// Everything is printed.
    is_traced: bool,
    rng: SmallRng,
    chaos: bool,
    /// Jobs with a failed operator, and the first epoch that they must not commit.
    broken: BTreeMap<JobId, Epoch>,
    now_us: u64,
    skew_ms: i64,
    term: u64,
    /// The newest command that was applied.
    last_command: Option<Vec<MetaChange>>,
    state: MetaState,
    coordinator: BarrierCoordinator,
    queue: BTreeMap<(u64, u64), ScheduledEvent>,
    seq: u64,
    nodes: BTreeMap<NodeId, SimComputeNode>,
    last_epoch: Epoch,
    /// The nodes that have not passed a domain's barrier.
    uncollected: BTreeMap<DomainId, (Epoch, BTreeSet<NodeId>)>,
    /// The nodes that have not uploaded a checkpoint.
    not_uploaded: BTreeMap<Epoch, BTreeSet<NodeId>>,
    /// The version of the store in which a job's newest files are.
    committed_in: BTreeMap<JobId, u64>,
    generations: BTreeMap<JobId, u64>,
    injected: BTreeMap<JobId, BTreeMap<Epoch, u64>>,
    lost: BTreeMap<JobId, BTreeMap<Epoch, u64>>,
    frontiers: Frontiers,
    asks: BTreeMap<ReplyTicket, SimRequest>,
    next_ticket: ReplyTicket,
    names: u32,
    /// Creates whose clients will give up.
    unwanted: Vec<ReplyTicket>,
    acknowledged: BTreeSet<ObjectId>,
    /// How many drops that were not refused name it: several may run at once.
    dropping: BTreeMap<ObjectId, u32>,
    counts: BTreeMap<&'static str, u64>,
}

/// Short intervals bring several checkpoints in flight, and uploads that end while an earlier
/// commit is on its way.
fn config(seed: u64) -> CoordinatorConfig {
    let (barrier_interval_ms, checkpoint_interval_ms) =
        [(100, 1000), (5, 10), (20, 20)][seed as usize % 3];
    CoordinatorConfig {
        max_failures: 3,
        barrier_timeout_ms: 5_000,
        ddl_timeout_ms: 5_000,
        barrier_interval_ms,
        checkpoint_interval_ms,
        ..CoordinatorConfig::default()
    }
}

impl MetaSimulation {
    fn new(seed: u64) -> Self {
        let mut state = MetaState::default();
        // The others are in a rolling upgrade, where every barrier includes all jobs of its domain.
        if !seed.is_multiple_of(5) {
            state.apply(
                &MetaCommand {
                    term: 3,
                    changes: vec![MetaChange::EnableCodec(eddyline_protocol::codec::VERSION)],
                },
                3,
            );
        }
        let now = ClockReading { mono_us: 0, unix_ms: 1_000_000 };
        let mut rng = eddyline_env::random::seeded(seed);
        let nodes = rng.random_range(1..=4);
        let mut world = MetaSimulation {
            rng,
            is_traced: std::env::var_os("EDDYLINE_TRACE").is_some(),
            chaos: true,
            broken: BTreeMap::new(),
            now_us: 0,
            skew_ms: 1_000_000,
            term: 3,
            last_command: None,
            coordinator: BarrierCoordinator::new(config(seed), 3, &state, now),
            seed,
            state,
            queue: BTreeMap::new(),
            seq: 0,
            nodes: (1..=nodes).map(|n| (NodeId(n), SimComputeNode::default())).collect(),
            last_epoch: Epoch::ZERO,
            uncollected: BTreeMap::new(),
            not_uploaded: BTreeMap::new(),
            committed_in: BTreeMap::new(),
            generations: BTreeMap::new(),
            injected: BTreeMap::new(),
            lost: BTreeMap::new(),
            frontiers: Frontiers::default(),
            asks: BTreeMap::new(),
            next_ticket: 0,
            names: 0,
            unwanted: Vec::new(),
            acknowledged: BTreeSet::new(),
            dropping: BTreeMap::new(),
            counts: BTreeMap::new(),
        };
        world.call_nodes();
        world
    }

    /// Connects all nodes to a new leader, one at a time.
    fn call_nodes(&mut self) {
        for node in self.nodes.keys().copied().collect::<Vec<_>>() {
            self.later(100, 50_000, ScheduledEvent::Up { node });
        }
    }

    fn now(&self) -> ClockReading {
        ClockReading {
            mono_us: self.now_us,
            unix_ms: (self.skew_ms + self.now_us as i64 / 1000).max(1) as u64,
        }
    }

    fn count(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }

    fn chance(&mut self, percent: u32) -> bool {
        self.chaos && self.rng.random_range(0..100) < percent
    }

    fn later(&mut self, min_us: u64, max_us: u64, due: ScheduledEvent) -> u64 {
        let at = self.now_us + self.rng.random_range(min_us..=max_us);
        self.seq += 1;
        self.queue.insert((at, self.seq), due);
        at
    }

    fn step(&mut self, event: CoordinatorEvent) {
        let effects = self.coordinator.step(event, self.now());
        for effect in effects {
            self.perform(effect);
        }
        let late = self.coordinator.step(CoordinatorEvent::Tick, self.now());
        assert!(late.is_empty(), "all that was possible was not done at once: {late:?}");
    }

    fn perform(&mut self, effect: CoordinatorEffect) {
        if self.is_traced {
            println!("{:>9} {effect:?}", self.now_us);
        }
        match effect {
            CoordinatorEffect::CancelJobs { .. } | CoordinatorEffect::Adopt { .. } => {}
            CoordinatorEffect::Build { node, target, build } => self.build(node, target, build),
            CoordinatorEffect::Inject { node, attempt, jobs, barrier, .. } => {
                self.inject(node, attempt, jobs, barrier)
            }
            CoordinatorEffect::Reset { node, target, jobs } => {
                self.later(100, 30_000, ScheduledEvent::Reset { node, target, jobs });
            }
            CoordinatorEffect::Propose { changes } => {
                let is_own = |d: &ScheduledEvent| {
                    matches!(d, ScheduledEvent::Apply { term, .. } if *term == self.term)
                        || matches!(d, ScheduledEvent::Proposed { .. })
                };
                assert!(!self.queue.values().any(is_own), "two commands in flight");
                self.later(500, 8_000, ScheduledEvent::Apply { term: self.term, changes });
            }
            CoordinatorEffect::Publish(frontiers) => self.publish(&frontiers),
            CoordinatorEffect::Reply { ticket, result } => self.answered(ticket, result),
            CoordinatorEffect::Observe(_) => {}
        }
    }

    fn durable(&self, job: JobId) -> Epoch {
        let tables =
            self.state.catalog.jobs.get(&job).map(|j| j.graph.tables.clone()).unwrap_or_default();
        tables
            .iter()
            .filter_map(|t| self.state.version.committed.get(&t.id))
            .max()
            .copied()
            .unwrap_or(Epoch::ZERO)
    }

    fn publish(&mut self, frontiers: &Frontiers) {
        for (job, new) in &frontiers.jobs {
            assert!(new.collected >= new.committed, "job {job}: {new:?}");
            if self.state.catalog.jobs.contains_key(job) {
                assert!(
                    new.committed <= self.durable(*job),
                    "job {job} claims more than is durable"
                );
            }
            if let Some(old) = self.frontiers.jobs.get(job) {
                assert!(new.committed >= old.committed, "job {job}: committed went back");
                assert!(new.generation >= old.generation);
                assert!(
                    new.collected >= old.collected || new.generation > old.generation,
                    "job {job}: {old:?} -> {new:?}"
                );
            }
        }
        self.frontiers = frontiers.clone();
    }

    fn happen(&mut self, due: ScheduledEvent) {
        if self.is_traced {
            println!("{:>9}     {due:?}", self.now_us);
        }
        match due {
            ScheduledEvent::Apply { term, changes } => self.apply(term, changes),
            ScheduledEvent::Proposed { outcomes } => {
                let state = Arc::new(self.state.clone());
                self.step(CoordinatorEvent::Proposed { result: Ok(outcomes), state });
            }
            other => self.happen_on_node(other),
        }
    }

    fn apply(&mut self, term: u64, changes: Vec<MetaChange>) {
        let before = self.state.clone();
        let outcomes = self.state.apply(&MetaCommand { term, changes: changes.clone() }, self.term);
        if term != self.term {
            self.count("deposed commands");
            let is_refused = |o: &ChangeOutcome| matches!(o, ChangeOutcome::Rejected(rejection) if rejection.code == RejectionCode::Deposed);
            assert!(outcomes.iter().all(is_refused), "a deposed leader has changed something");
            assert!(
                self.state.catalog == before.catalog
                    && self.state.version == before.version
                    && self.state.reserved == before.reserved
            );
            return;
        }
        self.last_command = Some(changes.clone());
        for (change, outcome) in changes.iter().zip(&outcomes) {
            if let MetaChange::CommitEpoch(commit) = change {
                self.count("commits");
                for (job, _) in &commit.generations {
                    assert!(
                        self.broken.get(job).is_none_or(|since| commit.epoch < *since)
                            || !self.state.catalog.jobs.contains_key(job)
                    );
                }
                assert_eq!(
                    *outcome,
                    ChangeOutcome::Done,
                    "commit of epoch {} refused",
                    commit.epoch
                );
                assert!(
                    !self.not_uploaded.contains_key(&commit.epoch),
                    "epoch {} is committed without the files of all nodes",
                    commit.epoch
                );
            }
        }
        for job in before.catalog.jobs.keys() {
            let old = before.catalog.jobs[job]
                .graph
                .tables
                .iter()
                .filter_map(|t| before.version.committed.get(&t.id))
                .max()
                .copied();
            assert!(
                !self.state.catalog.jobs.contains_key(job)
                    || self.durable(*job) >= old.unwrap_or_default()
            );
        }
        self.later(100, 3_000, ScheduledEvent::Proposed { outcomes });
    }

    /// kill -9 of everything: all but the durable state is gone; the clock may jump either way.
    fn crash(&mut self) {
        self.count("crashes");
        self.queue.clear();
        self.nodes.values_mut().for_each(|node| *node = SimComputeNode::default());
        self.skew_ms += self.rng.random_range(-20_000..20_000);
        // A member that restarts before an election keeps its term.
        self.term += self.rng.random_range(0..2);
        self.lead();
    }

    /// Changes the leader. The old leader's proposal is already replicated, arrives late, or is
    /// duplicated.
    fn depose(&mut self) {
        self.count("depositions");
        if let Some(changes) = self.last_command.take().filter(|_| self.rng.random_bool(0.5)) {
            self.later(1, 500_000, ScheduledEvent::Apply { term: self.term, changes });
        }
        let is_on_its_way = |due: &ScheduledEvent| matches!(due, ScheduledEvent::Apply { term, .. } if *term == self.term);
        let commands: Vec<(u64, u64)> =
            self.queue.iter().filter(|(_, due)| is_on_its_way(due)).map(|(key, _)| *key).collect();
        for key in commands {
            if self.rng.random_bool(0.5)
                && let Some(ScheduledEvent::Apply { term, changes }) = self.queue.remove(&key)
            {
                self.state.apply(&MetaCommand { term, changes }, self.term);
            }
        }
        self.queue.retain(|_, due| matches!(due, ScheduledEvent::Apply { .. }));
        self.nodes.values_mut().for_each(|node| *node = SimComputeNode::default());
        self.skew_ms += self.rng.random_range(-2_000..2_000);
        self.term += self.rng.random_range(1..3);
        self.lead();
    }

    /// Starts a leader from the replicated state alone. Commit waiters retry there.
    fn lead(&mut self) {
        self.uncollected.clear();
        self.not_uploaded.clear();
        self.asks.retain(|_, ask| matches!(ask, SimRequest::Wait(..)));
        self.unwanted.clear();
        self.frontiers = Frontiers::default();
        let bytes = self.state.encode().unwrap();
        self.state = MetaState::decode(&bytes).unwrap();
        self.state.apply(
            &MetaCommand { term: self.term, changes: vec![MetaChange::Lead { node: NodeId(1) }] },
            self.term,
        );
        self.coordinator =
            BarrierCoordinator::new(config(self.seed), self.term, &self.state, self.now());
        self.step(CoordinatorEvent::Tick);
        self.call_nodes();
        let waiting: Vec<_> = self.asks.keys().copied().collect();
        for ticket in waiting {
            if let Some(SimRequest::Wait(job, generation, epoch)) = self.asks.get(&ticket) {
                let (job, generation, epoch) = (*job, *generation, *epoch);
                self.step(
                    MetaRequest::WaitCommitted { job, generation, epoch }.with_ticket(ticket),
                );
            }
        }
    }

    /// Runs for so long, with an action every now and then.
    fn run(&mut self, for_us: u64) {
        let end = self.now_us + for_us;
        let mut next_action = self.now_us;
        let mut standing = 0;
        self.step(CoordinatorEvent::Tick);
        while self.now_us < end {
            let queued = self.queue.first_key_value().map(|((at, _), _)| *at);
            let deadline = self.coordinator.next_deadline_us();
            let action = self.chaos.then_some(next_action);
            let at = [queued, deadline, action, Some(end)]
                .into_iter()
                .flatten()
                .min()
                .unwrap_or(end)
                .max(self.now_us);
            standing = if at == self.now_us { standing + 1 } else { 0 };
            assert!(standing < 1000, "the coordinator asks for the same moment again and again");
            self.now_us = at;
            if queued == Some(at) {
                let (_, due) = self.queue.pop_first().unwrap();
                self.happen(due);
            } else if action == Some(at) {
                next_action = at + self.rng.random_range(1_000..60_000);
                self.act();
            } else {
                self.step(CoordinatorEvent::Tick);
            }
        }
    }

    fn finish(&mut self) {
        self.chaos = false;
        let ticket = self.ask(SimRequest::Other);
        self.step(MetaRequest::Pause { paused: false }.with_ticket(ticket));
        self.run(60_000_000);
        assert!(self.coordinator.is_ready(), "not ready: {:?}", self.coordinator.domains());
        let ticket = self.ask(SimRequest::Other);
        self.step(MetaRequest::Flush.with_ticket(ticket));
        self.run(5_000_000);
        let open: Vec<_> =
            self.asks.iter().filter(|(_, a)| !matches!(a, SimRequest::Wait(..))).collect();
        assert!(
            open.is_empty(),
            "statements without an answer: {open:?}, {:?}",
            self.coordinator.domains()
        );
        // A wait for an epoch that the job never got may stand; none was asked for.
        assert!(self.asks.is_empty(), "waits without an answer: {:?}", self.asks);
        for id in self.acknowledged.iter().filter(|id| !self.dropping.contains_key(id)) {
            let status = self.state.catalog.jobs.get(&(*id).into()).map(|j| j.status.clone());
            assert!(
                matches!(status, Some(JobStatus::Running | JobStatus::Quarantined { .. })),
                "acknowledged {id} is {status:?}"
            );
        }
        let running = self.running_jobs();
        for job in self.state.catalog.jobs.values() {
            match &job.status {
                JobStatus::Creating => panic!("job {} is still being created", job.id),
                JobStatus::Running => {
                    assert!(running.contains(&job.id), "job {} does not run", job.id)
                }
                JobStatus::Quarantined { .. } => assert!(!running.contains(&job.id)),
            }
        }
        assert_eq!(
            running.len(),
            self.state.catalog.jobs.values().filter(|j| j.status == JobStatus::Running).count()
        );
        let ticket = self.ask(SimRequest::Other);
        self.step(MetaRequest::Shutdown.with_ticket(ticket));
        self.run(5_000_000);
        assert!(self.coordinator.is_stopped() && self.running_jobs().is_empty());
    }
}

fn run_seed(seed: u64) -> BTreeMap<&'static str, u64> {
    let mut world = MetaSimulation::new(seed);
    world.run(20_000_000);
    world.finish();
    world.counts
}

#[test]
fn random_histories_keep_the_invariants() {
    if let Ok(seed) = std::env::var("EDDYLINE_SEED") {
        let counts = run_seed(seed.parse().unwrap());
        println!("{counts:?}");
        return;
    }
    let mut total: BTreeMap<&str, u64> = BTreeMap::new();
    let default_count = if cfg!(debug_assertions) { 100 } else { 1_000 };
    let seeds: u64 = std::env::var("EDDYLINE_SEEDS").ok().and_then(|s| s.parse().ok()).unwrap_or(
        if std::env::var_os("EDDYLINE_NIGHTLY").is_some() { 10_000 } else { default_count },
    );
    for seed in 0..seeds {
        let counts = std::panic::catch_unwind(|| run_seed(seed))
            .unwrap_or_else(|_| panic!("seed {seed} fails: EDDYLINE_SEED={seed}"));
        for (what, n) in counts {
            *total.entry(what).or_default() += n;
        }
    }
    println!("{total:?}");
    // A simulation in which nothing happens proves nothing.
    for what in [
        "barriers",
        "commits",
        "creates",
        "failed creates",
        "drops",
        "waits",
        "failed waits",
        "failures",
        "operator failures",
        "crashes",
        "depositions",
        "deposed commands",
        "lost nodes",
        "late messages",
        "alters",
    ] {
        assert!(total.get(what).is_some_and(|n| *n >= 20), "{what}: {total:?}");
    }
}
