//! The event log, phase and write outcomes of a simulation.

use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use tokio::sync::oneshot;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SimulatedWriteOutcome {
    /// Acknowledged: the row must never be lost.
    Written,
    /// Reported as failed: the row must never appear.
    Refused,
    /// The client was killed, or the outcome was in doubt.
    Unknown,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum SimulationPhase {
    /// The cluster comes up.
    #[default]
    Start,
    /// Nodes and links fail.
    Faults,
    /// Faults have stopped: every client must make progress.
    Calm,
    /// Clients end.
    Still,
    /// All was checked.
    Over,
}

#[derive(Default)]
struct State {
    phase: SimulationPhase,
    lines: Vec<String>,
    rows: BTreeMap<(String, u64), SimulatedWriteOutcome>,
    /// Clients without progress in this phase.
    behind: BTreeSet<String>,
    clients: BTreeSet<String>,
    /// Where the sequence was last restarted.
    lowest_number: i64,
    numbers: BTreeSet<i64>,
    /// Each gets the next row that is acknowledged.
    watchers: Vec<oneshot::Sender<(String, u64)>>,
}

/// Shared by the clients and the fault injector.
#[derive(Default)]
pub struct SimulationHistory(Mutex<State>);

impl SimulationHistory {
    pub fn note(&self, who: &str, what: &str) {
        let line = format!("{:>9.3} {who}: {what}", super::elapsed().as_secs_f64());
        if std::env::var_os("EDDYLINE_TRACE").is_some() {
            eprintln!("{line}");
        }
        self.0.lock().lines.push(line);
    }

    pub fn lines(&self) -> Vec<String> {
        self.0.lock().lines.clone()
    }

    pub fn phase(&self) -> SimulationPhase {
        self.0.lock().phase
    }

    /// Starts a phase and resets every client's progress.
    pub fn enter(&self, phase: SimulationPhase) {
        self.note("world", &format!("{phase:?}"));
        let mut state = self.0.lock();
        (state.phase, state.behind) = (phase, state.clients.clone());
    }

    /// A client exists, at least as long as its node.
    pub fn joined(&self, client: &str) {
        let mut state = self.0.lock();
        if state.clients.insert(client.to_owned()) {
            state.behind.insert(client.to_owned());
        }
    }

    /// Records a client's progress.
    pub fn done(&self, client: &str) {
        self.0.lock().behind.remove(client);
    }

    /// Clients without progress in this phase.
    pub fn behind(&self) -> BTreeSet<String> {
        self.0.lock().behind.clone()
    }

    /// Records the outcome of a write. It is unknown from just before the row is sent.
    pub fn row(&self, client: &str, n: u64, fate: SimulatedWriteOutcome) {
        let mut state = self.0.lock();
        state.rows.insert((client.to_owned(), n), fate);
        if fate == SimulatedWriteOutcome::Written {
            state.watchers.drain(..).for_each(|watcher| drop(watcher.send((client.to_owned(), n))));
        }
    }

    /// Waits until a row is acknowledged.
    pub async fn next_written(&self) -> (String, u64) {
        let (watcher, written) = oneshot::channel();
        self.0.lock().watchers.push(watcher);
        written.await.expect("the history outlives its clients")
    }

    pub fn lowest_number(&self) -> i64 {
        self.0.lock().lowest_number
    }

    pub fn raise_lowest_number(&self, number: i64) {
        self.0.lock().lowest_number = number;
    }

    /// Records a number of the sequence.
    pub fn is_new_number(&self, number: i64) -> bool {
        self.0.lock().numbers.insert(number)
    }

    /// All rows that were sent, in order.
    pub fn rows(&self) -> BTreeMap<(String, u64), SimulatedWriteOutcome> {
        self.0.lock().rows.clone()
    }
}
