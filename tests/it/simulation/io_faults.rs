//! The processes of a simulated world, and what happens to their I/O: delays, lost requests and
//! replies, EIO and ENOSPC.

use eddyline_env::random::seeded;
use eddyline_env::simulation::{InjectedFault, ProcessStatus, SimulatedProcess};
use eddyline_env::{clock, spawn};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::SmallRng;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::Instant;

/// Between the exit of a process and its next start.
const RESTART_PAUSE: Duration = Duration::from_millis(500);

/// How often each kind of event happened.
pub type FaultCounts = BTreeMap<String, u64>;

pub struct IoFaults {
    random: Mutex<SmallRng>,
    /// Of 1,000 operations so many are delayed, and about as many fail.
    per_mille: u32,
    longest_delay: Duration,
    /// A fault point that is often delayed by seconds in this world, so that requests overtake each
    /// other.
    congested: &'static str,
    is_enabled: AtomicBool,
    processes: Mutex<BTreeMap<&'static str, Arc<SimulatedProcess>>>,
    /// Until when the object store refuses all requests of a node.
    outages: Mutex<BTreeMap<&'static str, Instant>>,
    /// How far ahead the clock of a node is when it starts, in seconds.
    skews: Mutex<BTreeMap<&'static str, i64>>,
    pub counts: Mutex<FaultCounts>,
}

impl IoFaults {
    pub fn new(seed: u64, per_mille: u32, longest_delay: Duration) -> Arc<Self> {
        let (is_enabled, processes, outages, counts) = Default::default();
        let mut random = seeded(!seed);
        let congested = ["", "meta.request", "meta.request", "store.reply", "log.fsync"]
            [random.random_range(0..5)];
        Arc::new(IoFaults {
            random: Mutex::new(random),
            congested,
            per_mille,
            longest_delay,
            is_enabled,
            processes,
            outages,
            skews: Mutex::default(),
            counts,
        })
    }

    pub fn enable(&self, is_enabled: bool) {
        self.is_enabled.store(is_enabled, Ordering::Relaxed);
    }

    pub fn count(&self, what: &str, times: usize) {
        *self.counts.lock().entry(what.to_owned()).or_default() += times as u64;
    }

    /// A node's latest process.
    pub fn process(&self, node: &str) -> Arc<SimulatedProcess> {
        self.processes.lock()[node].clone()
    }

    pub fn resume_all(&self) {
        self.processes.lock().values().for_each(|process| process.signal(ProcessStatus::Running));
    }

    /// Steps a node's clock, also for its later processes.
    pub fn step_clock(&self, node: &'static str, seconds: i64) {
        *self.skews.lock().entry(node).or_default() += seconds;
        self.processes.lock().get(node).into_iter().for_each(|process| process.step_clock(seconds));
    }

    pub fn store_outage(&self, node: &'static str, duration: Duration) {
        self.outages.lock().insert(node, clock::now() + duration);
    }

    /// Runs one process of a node until it exits or is killed; returns the reason when the node may
    /// start again.
    pub async fn run_process(
        self: &Arc<Self>,
        node: &'static str,
        main: BoxFuture<'static, String>,
    ) -> String {
        let faults = Arc::downgrade(self);
        let process = SimulatedProcess::new(move |point| {
            faults.upgrade().map(|faults| faults.at(node, point)).unwrap_or_default()
        });
        process.step_clock(self.skews.lock().get(node).copied().unwrap_or(0));
        self.processes.lock().insert(node, process.clone());
        let mut main = spawn::task("main", process.clone().run(main));
        let exit = loop {
            match clock::timeout(RESTART_PAUSE, &mut main).await {
                Some(exit) => break exit.expect("no panic"),
                None if process.status() == ProcessStatus::Killed => break "killed".to_owned(),
                None => {}
            }
        };
        process.signal(ProcessStatus::Killed);
        clock::sleep(RESTART_PAUSE).await;
        exit
    }

    fn at(&self, node: &str, point: &str) -> InjectedFault {
        let (mut random, mut disturbance) = (self.random.lock(), InjectedFault::default());
        if !self.is_enabled.load(Ordering::Relaxed) {
            return disturbance;
        }
        if point == "lease.check" {
            disturbance.error = random.random_ratio(1, 2).then(|| std::io::Error::other("stale"));
            return disturbance;
        }
        let is_blocking = point.starts_with("file.") || point.starts_with("directory.");
        if !is_blocking && random.random_ratio(self.per_mille, 1000) {
            disturbance.delay = self.longest_delay / (1 << random.random_range(0..10));
            self.count(&format!("{point} delayed"), 1);
        }
        if point == self.congested && random.random_ratio(1, 6) {
            disturbance.delay += self
                .longest_delay
                .min(Duration::from_secs(40))
                .mul_f64(random.random_range(0.0..0.2));
        }
        let is_refused = point == "store.request"
            && self.outages.lock().get(node).is_some_and(|until| clock::now() < *until);
        // An error of the log ends the process.
        if is_refused
            || random
                .random_ratio(self.per_mille, if point.starts_with("log.") { 8000 } else { 1000 })
        {
            disturbance.error = Some(std::io::Error::from_raw_os_error(if random.random() {
                libc::EIO
            } else {
                libc::ENOSPC
            }));
            self.count(&format!("{point} failed"), 1);
        }
        disturbance
    }
}
