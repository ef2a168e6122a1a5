//! Simulates a cluster on one thread: the real Raft, barriers, exchange, store and sessions over a
//! simulated clock, network and object store. Nodes are killed, partitioned, starved and given
//! wrong clocks and old directories, while [`clients`] check invariants. When the faults stop, every client must make progress. [`storage`] has smaller
//! clusters with more and longer storage faults.
//!
//! A seed gives the same faults, but not always the same interleaving: tokio seeds `select!` from a
//! counter of the process. If a failed seed passes alone, `EDDYLINE_REPEATS=n` tries n
//! interleavings of it. `EDDYLINE_SEED=n` runs one seed and `EDDYLINE_SEEDS=n` that many.
//! `EDDYLINE_TRACE=1` prints all events, `EDDYLINE_LOG=info` the nodes' logs.

mod clients;
mod coordination;
mod entropy;
mod history;
mod io_faults;
mod network;
mod nodes;
mod storage;

use crate::harness::nightly;
use eddyline_env::random::seeded;
use eddyline_env::simulation::ProcessStatus;
use eddyline_objects::ObjectStorage;
use history::{SimulationHistory, SimulationPhase};
use io_faults::IoFaults;
use nodes::NODES;
use rand::RngExt;
use rand::rngs::SmallRng;
use std::cell::Cell;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use turmoil::Sim;

/// Seeds of a quick run.
const SEEDS: u64 = 5;
/// The length of the fault phase.
const FAULTS: Duration = Duration::from_secs(12);
/// Without faults, every client makes progress within this time.
const PROGRESS: Duration = Duration::from_secs(60);

thread_local! {
    static ELAPSED: Cell<Duration> = const { Cell::new(Duration::ZERO) };
    /// The server catches panics, so the simulation records them itself.
    static PANICS: Cell<u32> = const { Cell::new(0) };
}

/// Simulated time on this thread.
fn elapsed() -> Duration {
    turmoil::sim_elapsed().unwrap_or_else(|| ELAPSED.get())
}

/// Steps until `until` holds; panics with `why` if that takes too long.
fn step(
    sim: &mut Sim,
    limit: Duration,
    until: &mut dyn FnMut(&mut Sim) -> bool,
    why: &dyn Fn() -> String,
) {
    let deadline = sim.elapsed() + limit;
    while !until(sim) {
        assert!(sim.elapsed() < deadline, "{}", why());
        if let Err(error) = sim.step() {
            panic!("{error}");
        }
        ELAPSED.set(sim.elapsed());
    }
}

/// Draws the faults of one world.
struct FaultInjector<'w> {
    random: SmallRng,
    history: &'w SimulationHistory,
    io: &'w IoFaults,
    dir: &'w Path,
    next_fault: Duration,
    /// A node that gets little of the processor, and when it next stops or runs.
    starved: Option<(&'static str, Duration)>,
}

impl FaultInjector<'_> {
    fn step(&mut self, sim: &mut Sim) {
        let now = sim.elapsed();
        if now >= self.next_fault {
            self.hurt(sim);
            self.next_fault = now + Duration::from_millis(self.random.random_range(10..3000));
        }
        if let Some((node, _)) = self.starved.filter(|(_, due)| *due <= now) {
            let process = self.io.process(node);
            let (status, longest_ms) = match process.status() {
                ProcessStatus::Frozen => (ProcessStatus::Running, 20),
                _ => (ProcessStatus::Frozen, 600),
            };
            process.signal(status);
            let slice = Duration::from_millis(self.random.random_range(2..longest_ms));
            self.starved = Some((node, now + slice));
        }
    }

    /// Injects or heals a fault.
    fn hurt(&mut self, sim: &mut Sim) {
        let node = NODES[self.random.random_range(0..NODES.len())].0;
        let other = NODES[self.random.random_range(0..NODES.len())].0;
        let note = |what: &str| self.history.note(node, what);
        match self.random.random_range(0..14) {
            8 => {
                note("is frozen");
                self.io.process(node).signal(ProcessStatus::Frozen);
            }
            9 => {
                note("has a clock step");
                self.io.step_clock(node, self.random.random_range(-1000..1000));
            }
            10 => {
                note("is starved");
                self.starved = Some((node, sim.elapsed()));
            }
            11 if nodes::copy_directory(&self.dir.join(node)) => note("is copied"),
            11..14 => {
                let member = NODES[self.random.random_range(0..3)].0;
                self.history.note(member, "is restarted");
                sim.bounce(member);
            }
            0..3 if sim.is_host_running(node) => {
                note("is killed");
                sim.crash(node);
            }
            0..5 if !sim.is_host_running(node) => {
                note("starts again");
                sim.bounce(node);
            }
            3 => {
                note("is cut off");
                let others = NODES.iter().filter(|(name, _)| *name != node);
                others.for_each(|(name, _)| sim.partition(node, *name));
            }
            4 if node != other => {
                note(&format!("does not reach {other}"));
                sim.partition_oneway(node, other);
            }
            _ => {
                self.starved = None;
                heal(sim, self.history, self.io);
            }
        }
    }
}

fn heal(sim: &mut Sim, history: &SimulationHistory, faults: &IoFaults) {
    faults.resume_all();
    history.note("world", "all ways are open");
    for (a, _) in NODES {
        NODES.iter().filter(|(b, _)| *b != a).for_each(|(b, _)| sim.repair(a, *b));
    }
}

fn network(seed: u64) -> Sim<'static> {
    turmoil::Builder::new()
        .rng_seed(seed)
        .enable_random_order()
        .simulation_duration(Duration::from_secs(3600))
        .tick_duration(Duration::from_millis(2))
        .min_message_latency(Duration::ZERO)
        .max_message_latency(Duration::from_millis(4))
        .tcp_capacity(4096)
        .build()
}

/// Runs one simulation and returns its history.
fn world(seed: u64) -> Arc<SimulationHistory> {
    entropy::seed(seed);
    eddyline_env::simulation::enter(elapsed);
    let (mut random, history) = (seeded(seed), Arc::new(SimulationHistory::default()));
    // Prefer tmpfs: power loss is not simulated.
    let dir = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).expect("a folder");
    let objects = ObjectStorage::open("memory://bucket").expect("a store");
    let mut sim = network(seed);
    let io = IoFaults::new(seed, 10, Duration::from_secs(5));
    for (name, role) in NODES {
        let share = if random.random_range(0..2) == 0 { 0 } else { 5 };
        let objects = objects.clone().with_faults(random.random(), share);
        let (dir, history) = (dir.path().join(name), history.clone());
        io.step_clock(name, [0, 0, -2, 2, -120, 120][random.random_range(0..6)]);
        let io = io.clone();
        sim.host(name, move || {
            nodes::run(name, role, dir.clone(), objects.clone(), history.clone(), io.clone())
        });
    }
    let behind = || format!("no progress of {:?}", history.behind());
    let all_are_done =
        |_: &mut Sim| history.behind().is_empty() && elapsed() > Duration::from_secs(5);
    step(&mut sim, PROGRESS, &mut { all_are_done }, &behind);
    history.enter(SimulationPhase::Faults);
    io.enable(true);
    let end = sim.elapsed() + FAULTS;
    let mut injector = FaultInjector {
        random,
        history: &history,
        io: &io,
        dir: dir.path(),
        next_fault: sim.elapsed(),
        starved: None,
    };
    let mut faults = |sim: &mut Sim| {
        injector.step(sim);
        sim.elapsed() >= end
    };
    step(&mut sim, FAULTS * 2, &mut faults, &String::new);
    io.enable(false);
    heal(&mut sim, &history, &io);
    for (name, _) in NODES {
        if !sim.is_host_running(name) {
            history.note(name, "starts again");
            sim.bounce(name);
        }
    }
    history.enter(SimulationPhase::Calm);
    step(&mut sim, PROGRESS, &mut |_| history.behind().is_empty(), &behind);
    history.enter(SimulationPhase::Still);
    step(&mut sim, PROGRESS, &mut |_| history.phase() == SimulationPhase::Over, &behind);
    history
}

/// Runs a simulation on a new thread, whose hash maps derive from the seed.
fn run<T: Send + 'static>(seed: u64, world: fn(u64) -> T) -> T {
    for _ in 1..number("EDDYLINE_REPEATS").unwrap_or(1) {
        run_once(seed, world);
    }
    run_once(seed, world)
}

fn number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok().map(|text| text.parse().expect("a number"))
}

fn run_once<T: Send + 'static>(seed: u64, world: fn(u64) -> T) -> T {
    let thread = std::thread::Builder::new().name(format!("seed {seed}")).stack_size(256 << 20);
    let done = thread.spawn(move || {
        let outcome = world(seed);
        assert_eq!(PANICS.get(), 0, "a task has panicked");
        outcome
    });
    done.expect("a thread")
        .join()
        .unwrap_or_else(|_| panic!("seed {seed} fails: EDDYLINE_SEED={seed}"))
}

fn watch() {
    static ONCE: std::sync::Once = std::sync::Once::new();
    ONCE.call_once(|| {
        if let Ok(filter) = std::env::var("EDDYLINE_LOG") {
            tracing_subscriber::fmt()
                .with_env_filter(filter)
                .without_time()
                .with_ansi(false)
                .with_writer(std::io::stderr)
                .init();
        }
        let hook = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            PANICS.set(PANICS.get() + 1);
            hook(info);
        }));
    });
}

/// The seeds of this run. `EDDYLINE_SEED` with `EDDYLINE_SEEDS` gives a range.
fn seeds(default_count: u64) -> std::ops::Range<u64> {
    watch();
    match (number("EDDYLINE_SEED"), number("EDDYLINE_SEEDS")) {
        (Some(first), count) => first..first + count.unwrap_or(1),
        (None, count) => 0..count.unwrap_or(default_count),
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "needs a release build")]
fn a_cluster_keeps_its_invariants_under_faults() {
    let seeds = seeds(if nightly() { 2000 } else { SEEDS });
    for seed in seeds.clone() {
        let history = run(seed, world);
        if seeds.end - seeds.start == 1 {
            println!("{}", history.lines().join("\n"));
        }
    }
}
