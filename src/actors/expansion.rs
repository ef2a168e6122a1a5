//! Fails a job that expands one input chunk into more than it can hold.
//!
//! A barrier cannot pass in the middle of a chunk, and operators hold an epoch's changes until its
//! barrier. Most of them [spill](eddyline_operators::spilling). A job fails with 53200 if the others
//! outgrow memory, or if its spills exceed their limit. It is then quarantined, so that the other
//! jobs go on.

use eddyline_ledger::MemoryPlan;
use eddyline_types::{Error, Result, SqlState};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Divisors of the process's memory limit: the expansion of one chunk at which monitoring starts,
/// and the most that the job may then hold.
const WATCHED_SHARE: u64 = 32;
const HELD_SHARE: u64 = 3;
/// The same for rows of at least `WIDE_ROW_BYTES`, of which more bytes are in flight between
/// operators.
const HELD_SHARE_OF_WIDE_ROWS: u64 = 4;
const WIDE_ROW_BYTES: usize = 1024;
/// Bytes that enter the operators of a watched shard between two measurements.
const MEASURE_BYTES: u64 = 1 << 20;

/// What the shards of one job on one node share.
#[derive(Default)]
pub struct JobExpansion {
    /// Shards that have expanded a chunk in their current epoch.
    expanding: AtomicU64,
    /// Those among them where an operator other than a join did.
    generating: AtomicU64,
    /// Shards where a join has made many narrow rows of one chunk. The join itself fails then, so
    /// that it can name the key.
    multiplying: AtomicU64,
    /// By how many bytes the operators of all shards have grown in their current epochs.
    grown: AtomicU64,
    /// What they have spilled in those epochs.
    spilled: AtomicU64,
}

fn too_many_changes(most_bytes: u64) -> Error {
    let message = format!(
        "out of memory: a batch of input rows expands to more than {} MiB of changes",
        most_bytes >> 20
    );
    Error::user(SqlState::OUT_OF_MEMORY, message).with_hint(
        "Generate fewer or smaller rows, write fewer at a time, or raise --memory-limit.",
    )
}

/// Tracks the expansion of input chunks in one shard.
pub struct ShardExpansion {
    job: Arc<JobExpansion>,
    limit: u64,
    /// Bytes produced from the current input chunk.
    made: u64,
    /// The same for the narrow rows of joins.
    joined: u64,
    is_multiplying: bool,
    is_expanding: bool,
    is_generating: bool,
    unmeasured: u64,
    grown: u64,
    spilled: u64,
}

impl ShardExpansion {
    /// For a shard of a process with that memory limit.
    pub fn new(job: Arc<JobExpansion>, limit: u64) -> Self {
        ShardExpansion {
            job,
            limit,
            made: 0,
            joined: 0,
            is_multiplying: false,
            is_expanding: false,
            is_generating: false,
            unmeasured: 0,
            grown: 0,
            spilled: 0,
        }
    }

    /// The shard takes its next input chunk.
    pub fn begin_chunk(&mut self) {
        self.made = 0;
        self.joined = 0;
    }

    /// An operator has emitted a further chunk for the same input.
    pub fn note_output(&mut self, bytes: usize, rows: usize, is_join: bool) {
        if is_join && bytes < WIDE_ROW_BYTES * rows {
            self.joined += bytes as u64;
            if self.joined > self.limit / WATCHED_SHARE
                && !std::mem::replace(&mut self.is_multiplying, true)
            {
                self.job.multiplying.fetch_add(1, Ordering::Relaxed);
            }
            return;
        }
        self.made += bytes as u64;
        if !self.is_expanding && self.made > self.limit / WATCHED_SHARE {
            self.is_expanding = true;
            self.job.expanding.fetch_add(1, Ordering::Relaxed);
        }
        if self.is_expanding && !is_join && !std::mem::replace(&mut self.is_generating, true) {
            self.job.generating.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Whether some shard of the job has expanded a chunk in this epoch.
    pub fn is_watched(&self) -> bool {
        self.job.expanding.load(Ordering::Relaxed) > 0
            || self.job.multiplying.load(Ordering::Relaxed) > 0
    }

    /// The memory limit, if writing the epoch's changes would exceed it, or they are about to exceed
    /// the limit of spills. A join then fails first, because it can name its key.
    pub fn exceeded(&self) -> Option<u64> {
        let is_exceeded = self.job.grown.load(Ordering::Relaxed) > self.join_limit()
            || self.job.spilled.load(Ordering::Relaxed) > self.spill_limit() / 16 * 15;
        is_exceeded.then_some(self.limit)
    }

    fn spill_limit(&self) -> u64 {
        MemoryPlan::new(self.limit).epoch_spill_bytes() as u64
    }

    /// An operator is about to spill some of its input.
    pub fn note_spill(&mut self, bytes: u64) -> Result<()> {
        self.spilled += bytes;
        if self.job.spilled.fetch_add(bytes, Ordering::Relaxed) + bytes <= self.spill_limit() {
            return Ok(());
        }
        Err(too_many_changes(self.spill_limit()))
    }

    /// Updating a row with many matches is ordinary use, so a join fails only when it endangers the
    /// process.
    fn join_limit(&self) -> u64 {
        self.limit / 3 * 2
    }

    /// A chunk has entered an operator of a watched job. `growth` measures what the shard's
    /// operators hold beyond what they did at the last barrier.
    pub fn note_input(
        &mut self,
        bytes: usize,
        rows: usize,
        growth: impl FnOnce() -> u64,
    ) -> Result<()> {
        self.unmeasured += bytes as u64;
        if self.unmeasured < MEASURE_BYTES {
            return Ok(());
        }
        self.unmeasured = 0;
        let most = match self.job.generating.load(Ordering::Relaxed) {
            0 => self.join_limit(),
            _ if bytes >= WIDE_ROW_BYTES * rows => self.limit / HELD_SHARE_OF_WIDE_ROWS,
            _ => self.limit / HELD_SHARE,
        };
        if self.set_grown(growth()) <= most || self.job.expanding.load(Ordering::Relaxed) == 0 {
            return Ok(());
        }
        Err(too_many_changes(most))
    }

    /// Returns the growth of the whole job.
    fn set_grown(&mut self, bytes: u64) -> u64 {
        let change = bytes.wrapping_sub(std::mem::replace(&mut self.grown, bytes));
        self.job.grown.fetch_add(change, Ordering::Relaxed).wrapping_add(change)
    }

    /// The shard's operators have written the epoch's changes.
    pub fn close_epoch(&mut self) {
        self.begin_chunk();
        self.set_grown(0);
        self.job.spilled.fetch_sub(std::mem::take(&mut self.spilled), Ordering::Relaxed);
        if std::mem::take(&mut self.is_multiplying) {
            self.job.multiplying.fetch_sub(1, Ordering::Relaxed);
        }
        if std::mem::take(&mut self.is_generating) {
            self.job.generating.fetch_sub(1, Ordering::Relaxed);
        }
        if std::mem::take(&mut self.is_expanding) {
            self.job.expanding.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

impl Drop for ShardExpansion {
    fn drop(&mut self) {
        self.close_epoch();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_join_learns_that_another_shard_holds_too_much_of_its_output() {
        let limit = 300 << 20;
        let job = Arc::<JobExpansion>::default();
        let mut join = ShardExpansion::new(job.clone(), limit);
        let mut writer = ShardExpansion::new(job, limit);
        join.note_output(16 << 20, 2 << 20, true);
        assert!(writer.is_watched());
        for (held, exceeded) in [(199 << 20, None), (201 << 20, Some(limit))] {
            writer.note_input(1 << 20, 1 << 17, || held).unwrap();
            assert_eq!(join.exceeded(), exceeded);
        }
        join.close_epoch();
        writer.close_epoch();
        assert_eq!((writer.is_watched(), join.exceeded()), (false, None));
    }
}
