//! How the operating system shares the cores among threads that compute for long.
//!
//! A niceness sets a thread's share, but a thread that wakes still waits for the running one's time
//! slice. From Linux 6.12 on, it preempts one whose slice is longer than its own. So the classes
//! here have longer slices than the default, which is at most 3 ms.

#[cfg(target_os = "linux")]
mod time_slice_unsafe;
mod yielding;

pub use yielding::{is_serving_clients, note_statement, yield_to_clients};

use std::time::Duration;
use thread_priority::{ThreadPriority, ThreadPriorityValue};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SchedulingClass {
    /// Shards, and what they wait for. The default niceness.
    Shard,
    /// Sources, user-defined functions and long steps. A niceness of about 5, so that shards run
    /// first.
    Producer,
    /// A niceness of about 10, so that barriers and connections run first.
    Query,
}

impl SchedulingClass {
    /// From 0 to 100; the default is 50.
    fn priority(self) -> Option<u8> {
        match self {
            Self::Shard => None,
            Self::Producer => Some(37),
            Self::Query => Some(25),
        }
    }

    fn time_slice(self) -> Duration {
        Duration::from_millis(if self == Self::Shard { 4 } else { 5 })
    }

    /// Best effort: not every system has thread priorities.
    pub fn enter(self) {
        if let Some(Ok(priority)) = self.priority().map(ThreadPriorityValue::try_from) {
            let _ = ThreadPriority::Crossplatform(priority).set_for_current();
            yielding::enable();
        }
        self.set_time_slice(0);
    }

    /// Only the time slice, for the main thread of a process; 0: the calling thread.
    pub fn set_time_slice(self, process: u32) {
        #[cfg(target_os = "linux")]
        time_slice_unsafe::set(process, self.time_slice());
        #[cfg(not(target_os = "linux"))]
        let _ = (process, self.time_slice());
    }
}
