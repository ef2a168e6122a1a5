//! Reads the partitions that an epoch changes, in several rounds if they do not fit together.
//!
//! Partitions are read in key order. A round ends with the partition that exceeds the allowance, and
//! the changes to later ones are postponed. Its state then spills and is evicted.

use super::{OrderedOperator, PartitionFunction};
use crate::spilling::{DivisibleInput, SuspendedEpoch};
use crate::{OpContext, StateRequest, StateRows};
use arrow::array::{Array, BinaryArray, BooleanArray};
use eddyline_types::{Chunk, Error, Result, SqlState};

/// The reads since the operator last wrote its state.
#[derive(Default)]
pub(super) struct LoadRound {
    loaded_bytes: usize,
    has_pages: bool,
    /// The prefix of the last partition that was read, and its size so far.
    last: Option<(Vec<u8>, usize)>,
    /// Input for the next round.
    postponed: Vec<Chunk>,
}

impl LoadRound {
    pub fn has_postponed(&self) -> bool {
        !self.postponed.is_empty()
    }
}

/// A partition of this size fails its job while the process exceeds its memory limit.
fn check_partition(
    bytes: usize,
    name: impl FnOnce() -> Option<String>,
    cx: &OpContext,
) -> Result<()> {
    if cx.exceeded_memory_limit.is_none_or(|limit| bytes as u64 <= limit / 3) {
        return Ok(());
    }
    let partition = name().map_or("a window".to_owned(), |name| format!("the partition {name}"));
    let message = format!("out of memory: {partition} has more than {} MiB of rows", bytes >> 20);
    Err(Error::user(SqlState::OUT_OF_MEMORY, message)
        .with_hint("Partition by more columns, select fewer of them, or raise --memory-limit."))
}

impl OrderedOperator {
    pub(super) fn is_top(&self) -> bool {
        matches!(self.shape, PartitionFunction::Top(_))
    }

    /// Rows that are all one partition are never evicted.
    pub(super) fn check_single_partition(&self, cx: &OpContext) -> Result<()> {
        if !self.partitions.is_single() || !self.partitions.heads.are_whole() {
            return Ok(());
        }
        check_partition(self.partitions.memory_bytes(), || None, cx)
    }

    /// Requests more of the partitions that this round needs, if there are any.
    pub(super) fn request_partitions(&mut self) -> Result<Option<StateRequest>> {
        if self.round.has_pages {
            return Ok(Some(StateRequest::NextPage(self.partitions.table.desc.id)));
        }
        self.round.last = None;
        self.partitions.request_state(&self.epoch)
    }

    /// Takes a page of that answer.
    pub(super) fn take_partitions(&mut self, page: &StateRows, cx: &OpContext) -> Result<()> {
        self.round.has_pages = !page.last;
        let prefixes = self.partitions.prefixes(&page.rows)?;
        let (last, last_bytes) = self.round.last.take().unzip();
        let of_last = prefixes.iter().take_while(|prefix| *prefix == last.as_deref()).count();
        let is_full = last.is_some() && self.round.loaded_bytes > cx.allowance.load_bytes;
        let count = if is_full { of_last } else { prefixes.len() };
        let is_short = self.round.loaded_bytes >= cx.allowance.load_bytes / 2;
        let bytes = self.partitions.load_heads(&page.rows.slice(0, count), is_short)?;
        self.round.loaded_bytes += bytes;
        if count > of_last {
            self.round.last = Some((prefixes.value(count - 1).to_vec(), 0));
            return Ok(());
        }
        let bytes = last_bytes.unwrap_or(0) + bytes;
        if count > 0 {
            check_partition(bytes, || self.partitions.name_of(&page.rows, 0), cx)?;
        }
        if let Some(last) = last.as_ref().filter(|_| count < prefixes.len()) {
            self.round.has_pages = false;
            self.postpone_after(last)?;
        }
        self.round.last = last.map(|last| (last, bytes));
        Ok(())
    }

    fn postpone_after(&mut self, last: &[u8]) -> Result<()> {
        for chunk in std::mem::take(&mut self.epoch) {
            let prefixes = self.partitions.prefixes(chunk.batch())?;
            let is_later = BooleanArray::from_unary(&prefixes, |prefix| prefix > last);
            let parts = [chunk.filter(&arrow::compute::not(&is_later)?)?, chunk.filter(&is_later)?];
            for (part, all) in parts.into_iter().zip([&mut self.epoch, &mut self.round.postponed]) {
                all.extend(Some(part).filter(|part| !part.is_empty()));
            }
        }
        Ok(())
    }

    /// Evicts all partitions, also those that were requested and not read, and begins the next round.
    pub(super) fn spill_round(&mut self) -> Result<StateRequest> {
        let writes = self.partitions.checkpoint()?;
        self.shape.invalidate_cache();
        self.partitions.keep(0)?;
        self.epoch = std::mem::take(&mut self.round).postponed;
        Ok(StateRequest::SpillState(writes))
    }
}

impl DivisibleInput for OrderedOperator {
    /// Other functions than a top-N would evaluate a divided partition again for each part.
    fn part_keys(&self, _port: usize, chunk: &Chunk) -> Result<Option<BinaryArray>> {
        Ok(Some(if self.is_top() {
            self.partitions.table.keys(chunk.batch().columns(), chunk.num_rows())?
        } else {
            self.partitions.prefixes(chunk.batch())?
        }))
    }

    fn suspend(&mut self) -> Result<SuspendedEpoch> {
        Ok(SuspendedEpoch::returning(0, &mut self.epoch))
    }
}
