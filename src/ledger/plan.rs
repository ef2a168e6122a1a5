//! The division of the memory limit.

/// The shares of a memory limit, in bytes.
///
/// Work may take five eighths. The caches have what it leaves, up to their own shares, and shrink
/// when the process nears its limit. So the shares are ceilings, and add up to more than the limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryPlan {
    limit: usize,
}

impl MemoryPlan {
    pub const UNLIMITED: MemoryPlan = MemoryPlan { limit: usize::MAX / 2 };

    pub fn new(limit: u64) -> Self {
        MemoryPlan { limit: limit as usize }
    }

    pub fn limit(self) -> usize {
        self.limit
    }

    /// All reservations that [are work](crate::MemoryKind::is_work).
    pub fn work_bytes(self) -> usize {
        self.limit / 8 * 5
    }

    /// The part of that for the operators of queries.
    pub fn query_bytes(self) -> usize {
        self.limit / 4
    }

    /// The part for what clients hold outside queries.
    pub fn client_bytes(self) -> usize {
        self.limit / 4
    }

    /// The part for the plans of prepared statements.
    pub fn prepared_plan_bytes(self) -> usize {
        self.limit / 8
    }

    /// The size of the process from which [pressure](crate::MemoryPressure) is high.
    pub fn pressure_bytes(self) -> usize {
        self.limit - (self.limit / 20).max(48 << 20).min(self.limit / 8)
    }

    /// A reader that holds less is not cancelled when the process exceeds its limit.
    pub fn large_reader_bytes(self) -> usize {
        self.limit / 32
    }

    /// The least and the most for operator state.
    pub fn state_bytes(self) -> (usize, usize) {
        (self.limit / 32 * 3, self.limit / 8 * 3)
    }

    /// The least and the most for the block cache.
    pub fn block_cache_bytes(self) -> (usize, usize) {
        (self.limit / 32, self.limit / 8)
    }

    /// Changes that no checkpoint has written yet.
    pub fn shared_buffer_bytes(self) -> usize {
        self.limit / 8
    }

    /// Small commits that no file holds yet.
    pub fn memtable_bytes(self) -> usize {
        self.limit / 64
    }

    /// What scans read ahead.
    pub fn prefetch_bytes(self) -> usize {
        self.limit / 16
    }

    /// One output file of each running compaction.
    pub fn compaction_bytes(self, has_shards: bool) -> usize {
        self.limit / if has_shards { 16 } else { 8 }
    }

    /// The changes that one sink reads from its log at once.
    pub fn sink_batch_bytes(self) -> usize {
        self.limit / 32
    }

    /// The files that sinks are writing.
    pub fn sink_file_bytes(self) -> usize {
        self.limit / 8
    }

    /// A transaction spills its rows above this.
    pub fn transaction_bytes(self) -> usize {
        self.limit / 32
    }

    /// A source's transaction enters one epoch up to this. Each operator holds the old and the new
    /// rows until the barrier, and the store their copies until the checkpoint.
    pub fn source_transaction_bytes(self) -> usize {
        self.limit / 64
    }

    /// What the shards of one operator hold of an epoch's input. The rest spills.
    pub fn epoch_input_bytes(self, is_near_limit: bool) -> usize {
        self.limit / if is_near_limit { 32 } else { 8 }
    }

    /// The parts in which they take it back. Closing a part makes several copies of it.
    pub fn epoch_part_bytes(self) -> usize {
        self.limit / 32
    }

    /// What one job may spill in one epoch. It ends a runaway join, for which writers wait.
    pub fn epoch_spill_bytes(self) -> usize {
        self.limit.saturating_mul(8)
    }

    /// The state that the shards of one operator read between two checkpoints, and keep.
    pub fn state_load_bytes(self, is_near_limit: bool) -> usize {
        self.limit / if is_near_limit { 16 } else { 8 }
    }

    /// What all backfills read between two checkpoints. Operators hold several copies of a row.
    pub fn backfill_bytes(self, is_near_limit: bool) -> usize {
        self.limit / if is_near_limit { 128 } else { 32 }
    }
}
