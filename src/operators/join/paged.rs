//! Joins a chunk with stored rows that do not fit in memory, one page at a time.
//!
//! A side's rows are its stored ones plus its blind writes, and a join is linear in them. So the
//! chunk meets each page here, and the resident rows afterwards, as any other chunk does.
//! A padded row of a page also needs its match count before the chunk. For that the page meets the
//! chunk's own side first, whose stored rows come in pages too.

use super::{HashJoin, JoinOutput, PAIRS, overflow};
use crate::state::arena::split_weights;
use crate::{OpContext, OperatorStep, StateRequest, StateRows, row_errors};
use eddyline_types::chunk::slices;
use eddyline_types::{Chunk, Result};
use std::collections::VecDeque;

/// Rows outside the arena, with their keys.
struct KeyedChunk {
    port: usize,
    rows: Chunk,
    slots: Vec<u32>,
    /// Slots with the positions of their rows, ascending.
    by_slot: Vec<(u32, u32)>,
    /// For each row, the sum of the weights of the rows that have matched it so far.
    matches: Vec<i64>,
    /// The next row to probe with, and how many of its candidates are done.
    cursor: (usize, usize),
}

/// The stored rows of some keys of one side.
#[derive(Default)]
struct StoredPages {
    /// Set until the first page is requested.
    request: Option<StateRequest>,
    has_pages: bool,
    pages: VecDeque<KeyedChunk>,
}

/// A chunk that is being joined with stored rows.
pub(super) struct PagedProbe {
    chunk: KeyedChunk,
    /// Of the other side, and of the chunk's own while matches are counted.
    stored: [StoredPages; 2],
    page: Option<OpenPage>,
}

struct OpenPage {
    rows: KeyedChunk,
    /// The match counts before the chunk, once they are known. Empty unless the side is padded.
    old_matches: Option<Vec<i64>>,
}

impl HashJoin {
    /// Queues deferred chunks whose keys are too large to load.
    pub(super) fn join_in_pages(&mut self, chunks: Vec<(usize, Chunk)>) -> Result<()> {
        for port in 0..2 {
            let of_port = chunks.iter().filter(|(of, _)| *of == port).map(|(_, rows)| rows.clone());
            let of_port = Vec::from_iter(of_port);
            let Some(first) = of_port.first() else { continue };
            let rows = Chunk::concat(&row_errors::nullable(&first.schema()), &of_port)?;
            let chunk = self.keyed(port, rows)?;
            let mut stored = <[StoredPages; 2]>::default();
            stored[1 - port] = self.stored_partners(&chunk)?;
            self.paged.push_back(PagedProbe { chunk, stored, page: None });
        }
        Ok(())
    }

    fn keyed(&mut self, port: usize, rows: Chunk) -> Result<KeyedChunk> {
        let slots = self.slots(port, &rows)?;
        let mut by_slot = Vec::from_iter(slots.iter().copied().zip(0..));
        by_slot.sort_unstable();
        Ok(KeyedChunk { port, matches: vec![0; slots.len()], rows, slots, by_slot, cursor: (0, 0) })
    }

    /// The rows of the other side that may match and are not resident.
    fn stored_partners(&self, rows: &KeyedChunk) -> Result<StoredPages> {
        let side = 1 - rows.port;
        let mut slots = Vec::from_iter(rows.by_slot.iter().map(|(slot, _)| *slot));
        slots.dedup();
        slots.retain(|slot| self.is_unread(*slot, side));
        let request = (!slots.is_empty()).then(|| self.read_keys(side, &slots)).transpose()?;
        Ok(StoredPages { request, ..StoredPages::default() })
    }

    pub(super) fn take_stored_page(&mut self, side: usize, page: &StateRows) -> Result<()> {
        let mut parts = Vec::new();
        for part in slices(&page.rows, PAIRS, eddyline_expr::memory::batch_bytes()) {
            let (columns, weights) = split_weights(&part)?;
            let rows = Chunk::compacted(part.project(&Vec::from_iter(0..columns.len()))?, weights)?;
            parts.push(self.keyed(side, rows)?);
        }
        if let Some(probe) = self.paged.front_mut() {
            probe.stored[side].has_pages = !page.last;
            probe.stored[side].pages.extend(parts);
        }
        Ok(())
    }

    /// The request for more of a side's pages, if there are any.
    fn more_pages(&self, side: usize, stored: &mut StoredPages) -> Option<OperatorStep> {
        let next = || StateRequest::NextPage(self.sides[side].table().desc.id);
        let request = stored.request.take().or_else(|| stored.has_pages.then(next))?;
        Some(OperatorStep::Need(vec![request]))
    }

    /// Matches a bounded number of pairs, and adds them to the counts of both. Returns them as
    /// output.
    fn match_pairs(
        &mut self,
        rows: &mut KeyedChunk,
        page: &mut KeyedChunk,
        cx: &mut OpContext,
    ) -> Result<JoinOutput> {
        let row_bytes = |of: &KeyedChunk| of.rows.size_bytes() / of.slots.len().max(1);
        let pair_bytes = (row_bytes(rows) + row_bytes(page)).max(1);
        let limit = (eddyline_expr::memory::batch_bytes() / pair_bytes).clamp(1, PAIRS);
        self.pairs.own.clear();
        self.pairs.other.clear();
        while page.cursor.0 < page.slots.len() && self.pairs.own.len() < limit {
            let ((row, done), before) = (page.cursor, self.pairs.own.len());
            let first = rows.by_slot.partition_point(|(slot, _)| *slot < page.slots[row]);
            let candidates = rows.by_slot[first + done..].iter().take(limit - before);
            let candidates = candidates.take_while(|(slot, _)| *slot == page.slots[row]);
            self.pairs.own.extend(candidates.map(|(_, position)| *position));
            self.pairs.other.resize(self.pairs.own.len(), row as u32);
            let is_full = self.pairs.own.len() == limit;
            page.cursor = if is_full { (row, done + limit - before) } else { (row + 1, 0) };
        }
        let mut out = JoinOutput::new(self.unpaired);
        if self.pairs.own.is_empty() {
            return Ok(out);
        }
        let pass = self.passing(rows.port, &rows.rows, Some(&page.rows), cx)?;
        for (k, (own, other)) in self.pairs.own.iter().zip(&self.pairs.other).enumerate() {
            if pass.as_ref().is_none_or(|pass| pass.value(k)) {
                let (at, other_at) = (*own as usize, *other as usize);
                let (weight, other_weight) = (rows.rows.weight(at), page.rows.weight(other_at));
                rows.matches[at] =
                    rows.matches[at].checked_add(other_weight).ok_or_else(overflow)?;
                page.matches[other_at] =
                    page.matches[other_at].checked_add(weight).ok_or_else(overflow)?;
                out.push(*own, *other, weight.checked_mul(other_weight).ok_or_else(overflow)?);
            }
        }
        Ok(out)
    }

    fn open_page(&mut self, mut rows: KeyedChunk, own: &mut StoredPages) -> Result<OpenPage> {
        if self.sides[rows.port].matched.is_none() {
            return Ok(OpenPage { rows, old_matches: Some(Vec::new()) });
        }
        rows.matches = self.resident_matches(rows.port, &rows.rows, &rows.slots)?;
        *own = self.stored_partners(&rows)?;
        Ok(OpenPage { rows, old_matches: None })
    }

    /// One step of counting the stored rows that match a page.
    fn count_stored(&mut self, page: &mut OpenPage, own: &mut StoredPages) -> Result<OperatorStep> {
        if let Some(rows) = own.pages.front_mut() {
            // Errors of the condition were recorded when the rows were first joined.
            self.match_pairs(&mut page.rows, rows, &mut OpContext::default())?;
            own.pages.pop_front_if(|rows| rows.cursor.0 == rows.slots.len());
        } else if let Some(step) = self.more_pages(1 - page.rows.port, own) {
            return Ok(step);
        } else {
            page.old_matches = Some(page.rows.matches.clone());
        }
        Ok(OperatorStep::Again)
    }

    /// One step of an open page, which is closed after its last.
    fn join_page(&mut self, probe: &mut PagedProbe, cx: &mut OpContext) -> Result<OperatorStep> {
        let (chunk, Some(page)) = (&mut probe.chunk, &mut probe.page) else {
            return Ok(OperatorStep::Again);
        };
        let Some(old_matches) = &page.old_matches else {
            return self.count_stored(page, &mut probe.stored[chunk.port]);
        };
        let (stored, mut out) = (page.rows.rows.clone(), JoinOutput::new(self.unpaired));
        if page.rows.cursor.0 < page.rows.slots.len() {
            let pairs = self.match_pairs(chunk, &mut page.rows, cx)?;
            out = if self.paired { pairs } else { out };
        } else {
            for (row, (old, new)) in old_matches.iter().zip(&page.rows.matches).enumerate() {
                if (*old > 0) != (*new > 0) {
                    out.match_changed(row as u32, *new > 0, stored.weight(row))?;
                }
            }
            probe.page = None;
        }
        if out.own.is_empty() {
            return Ok(OperatorStep::Again);
        }
        let key = (stored.batch(), out.other[0] as usize, &self.key_columns[1 - chunk.port][..]);
        self.skew.note_output(out.own.len(), key, cx)?;
        self.assemble(chunk.port, &chunk.rows, Some(&stored), &out).map(OperatorStep::Emit)
    }

    /// The next step of the first chunk that is joined in pages. `None`: there is none.
    pub(super) fn continue_paged(&mut self, cx: &mut OpContext) -> Result<Option<OperatorStep>> {
        let Some(mut probe) = self.paged.pop_front() else { return Ok(None) };
        let port = probe.chunk.port;
        let step = if probe.page.is_some() {
            self.join_page(&mut probe, cx)?
        } else if let Some(rows) = probe.stored[1 - port].pages.pop_front() {
            probe.page = Some(self.open_page(rows, &mut probe.stored[port])?);
            OperatorStep::Again
        } else if let Some(step) = self.more_pages(1 - port, &mut probe.stored[1 - port]) {
            step
        } else {
            let KeyedChunk { rows, slots, matches, .. } = probe.chunk;
            self.begin(port, rows, slots, cx)?;
            self.pending.iter_mut().for_each(|pending| pending.stored_matches.clone_from(&matches));
            return Ok(Some(OperatorStep::Again));
        };
        self.paged.push_front(probe);
        Ok(Some(step))
    }
}
