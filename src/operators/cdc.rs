//! The head of a CDC table's job: turns the source's packets into actions on the table.
//!
//! Marks serve two purposes. During a resnapshot they record the keys of the new snapshot, so that
//! a sweep can delete the others. In a table without a key they count duplicate rows, which numbers
//! them. A count is negative if the log deletes a row before the snapshot delivers it.

use crate::state::write::StateTable;
use crate::{OpContext, Operator, OperatorStep, StateRequest, StateRows};
use arrow::array::{
    Array, ArrayRef, AsArray, BinaryArray, BooleanArray, Int64Array, RecordBatch, new_null_array,
};
use arrow::datatypes::Int64Type;
use eddyline_formats::changes::{ChangeDecoder, SweptRanges, records};
use eddyline_protocol::RowAction;
use eddyline_protocol::cdc::{
    COMMIT_TIME, CdcEnvelope, IDENTITY_COLUMNS, REJECTED_VALUE_MARK, ROW_KEY,
};
use eddyline_protocol::plan::{CdcNode, INGESTED_AT};
use eddyline_protocol::table::KeyColumn;
use eddyline_protocol::{Barrier, TableDesc};
use eddyline_types::key::sorted;
use eddyline_types::{Chunk, Error, Result};
use hashbrown::HashMap;
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_128;

/// Target number of rows per decoded chunk.
const CHUNK_ROWS: usize = 4096;
/// Rows of the table that a sweep looks at in one step.
const SWEEP_ROWS: usize = 1 << 14;

type RowDigest = [u8; 16];

#[derive(Clone, Copy, Default)]
struct SnapshotMark {
    generation: u64,
    count: i64,
}

impl SnapshotMark {
    fn count_in(self, generation: u64) -> i64 {
        if self.generation == generation { self.count } else { 0 }
    }
}

/// Rows that wait for their marks.
struct RowsAwaitingMarks {
    rows: RecordBatch,
    /// `None`: the rows are a page of a sweep.
    actions: Option<Vec<i64>>,
    digests: Vec<RowDigest>,
    generation: u64,
}

struct StaleRowSweep {
    generation: u64,
    /// The last table key that was read.
    after: Option<Vec<u8>>,
    /// `None`: the whole table.
    ranges: Option<SweptRanges>,
}

/// Decodes CDC packets for one table and removes stale rows after a resnapshot.
pub struct CdcOperator {
    decoder: ChangeDecoder,
    table: StateTable,
    marks: StateTable,
    /// Encodes the bytes that are hashed into a row's digest.
    identity: StateTable,
    /// The same for each column that counts only where it is not NULL, with its position.
    later: Vec<(usize, StateTable)>,
    /// For each stored column, its position among the decoded ones.
    decoded: Vec<Option<usize>>,
    /// The position of [`ROW_KEY`], in a table without a key.
    row_key: Option<usize>,
    /// The current batch of packets, and the index of the next one.
    packets: Option<(RecordBatch, usize)>,
    statements: Option<Chunk>,
    waiting: Option<RowsAwaitingMarks>,
    /// The marks for `waiting` were not requested yet.
    needs_marks: bool,
    /// The marks that were read for `waiting`.
    stored: HashMap<RowDigest, SnapshotMark>,
    /// Marks changed in this epoch.
    changed: HashMap<RowDigest, SnapshotMark>,
    sweep: Option<StaleRowSweep>,
}

impl CdcOperator {
    /// The operator for a table and its marks.
    pub fn new(node: &CdcNode, table: TableDesc, marks: TableDesc) -> Result<Self> {
        let is_ingestion_time = |name: &str| name == INGESTED_AT && node.spec.has_cdc_events();
        let position = |name: &str| {
            node.spec.columns.iter().position(|column| {
                column.name == if is_ingestion_time(name) { COMMIT_TIME } else { name }
            })
        };
        let decoded: Vec<Option<usize>> =
            table.schema.fields().iter().map(|field| position(field.name())).collect();
        let has_key = !node.spec.key.is_empty();
        let first_later = node.spec.options.get(IDENTITY_COLUMNS).and_then(|at| at.parse().ok());
        let (first, later): (Vec<_>, Vec<_>) = (0..decoded.len())
            .filter(|at| !has_key && decoded[*at].is_some())
            .partition(|at| first_later.is_none_or(|first: usize| *at < first));
        let key = match has_key {
            true => table.key.clone(),
            false => first.into_iter().map(KeyColumn::ascending).collect(),
        };
        let encoder = |key| StateTable::new(TableDesc { key, distribution: 0, ..table.clone() });
        let later = later.into_iter().map(|at| Ok((at, encoder(vec![KeyColumn::ascending(at)])?)));
        Ok(CdcOperator {
            decoder: ChangeDecoder::new(
                &node.spec,
                node.spec
                    .columns
                    .iter()
                    .map(|column| table.schema.index_of(&column.name))
                    .collect::<Result<_, _>>()?,
            ),
            identity: encoder(key)?,
            later: later.collect::<Result<_>>()?,
            row_key: if has_key { None } else { Some(table.schema.index_of(ROW_KEY)?) },
            table: StateTable::new(table)?,
            marks: StateTable::new(marks)?,
            decoded,
            packets: None,
            statements: None,
            waiting: None,
            needs_marks: false,
            stored: HashMap::new(),
            changed: HashMap::new(),
            sweep: None,
        })
    }

    fn digests(&self, rows: &RecordBatch) -> Result<Vec<RowDigest>> {
        let keys = self.identity.keys(rows.columns(), rows.num_rows())?;
        let mut digests =
            Vec::from_iter(keys.iter().map(|key| xxh3_128(key.unwrap_or_default()).to_be_bytes()));
        for (at, encoder) in &self.later {
            let values = encoder.keys(rows.columns(), rows.num_rows())?;
            for (row, digest) in digests.iter_mut().enumerate() {
                if rows.column(*at).is_valid(row) {
                    let parts = [&digest[..], &(*at as u64).to_be_bytes(), values.value(row)];
                    *digest = xxh3_128(&parts.concat()).to_be_bytes();
                }
            }
        }
        Ok(digests)
    }

    fn mark(&self, digest: &RowDigest) -> SnapshotMark {
        self.changed.get(digest).or_else(|| self.stored.get(digest)).copied().unwrap_or_default()
    }

    /// Decodes the next packets of one generation, or starts a sweep.
    fn decode(
        &mut self,
        packets: RecordBatch,
        mut next: usize,
        cx: &mut OpContext,
    ) -> Result<OperatorStep> {
        let generation = CdcEnvelope::of_row(&packets, next).0.generation;
        while next < packets.num_rows() && self.decoder.rows() < CHUNK_ROWS {
            let (envelope, packet) = CdcEnvelope::of_row(&packets, next);
            let ranges =
                if packet.is_empty() { None } else { self.decoder.swept_ranges(packet)? };
            let is_sweep = packet.is_empty() || ranges.is_some();
            if envelope.generation != generation || is_sweep && self.decoder.rows() > 0 {
                break;
            }
            next += 1;
            if is_sweep {
                self.sweep = Some(StaleRowSweep { generation, after: None, ranges });
                break;
            }
            self.decoder.decode(packet, envelope.is_copying, &mut cx.errors)?;
            let has_rejected = std::mem::take(&mut self.decoder.has_rejected);
            if has_rejected || records(packet)?.is_empty() {
                self.changed.insert(
                    REJECTED_VALUE_MARK,
                    SnapshotMark { generation: 0, count: has_rejected.into() },
                );
            }
        }
        self.packets = (next < packets.num_rows()).then_some((packets, next));
        let (rows, actions) = self.decoder.finish()?;
        let count = rows.num_rows();
        if count == 0 {
            return Ok(OperatorStep::Again);
        }
        let column = |(at, decoded): (usize, &Option<usize>)| match decoded {
            Some(decoded) => rows.column(*decoded).clone(),
            None if Some(at) == self.row_key => {
                Arc::new(BinaryArray::from_iter_values(std::iter::repeat_n(b"", count))) as ArrayRef
            }
            None => new_null_array(self.table.desc.schema.field(at).data_type(), count),
        };
        let rows =
            self.table.batch(self.decoded.iter().enumerate().map(column).collect(), count)?;
        if self.row_key.is_some() {
            let actions = Some(actions.unwrap_or_else(|| vec![RowAction::Put.weight(); count]));
            self.waiting = Some(RowsAwaitingMarks {
                digests: self.digests(&rows)?,
                rows,
                actions,
                generation,
            });
            return self.request_marks();
        }
        if generation != 0 {
            let puts = self
                .digests(&rows)?
                .into_iter()
                .enumerate()
                .filter(|(row, _)| actions.as_ref().is_none_or(|actions| actions[*row] > 0));
            self.changed
                .extend(puts.map(|(_, digest)| (digest, SnapshotMark { generation, count: 1 })));
        }
        Ok(OperatorStep::Emit(match actions {
            Some(actions) => Chunk::new(rows, actions.into())?,
            None => Chunk::append_only(rows),
        }))
    }

    /// Asks for the marks of the waiting rows that this epoch has not changed.
    fn request_marks(&mut self) -> Result<OperatorStep> {
        self.stored.clear();
        let mut digests: Vec<&RowDigest> = self
            .waiting
            .iter()
            .flat_map(|waiting| &waiting.digests)
            .filter(|digest| !self.changed.contains_key(*digest))
            .collect();
        digests.sort_unstable();
        digests.dedup();
        let keys = self
            .marks
            .codec
            .encode(&[Arc::new(BinaryArray::from_iter_values(&digests))], digests.len())?;
        Ok(OperatorStep::Need(vec![StateRequest::Get {
            table: self.marks.desc.id,
            keys: sorted(&keys)?.0,
        }]))
    }

    /// Gives each row of a table without a key the number of its occurrence.
    fn number(
        &mut self,
        waiting: &RowsAwaitingMarks,
        actions: &[i64],
        row_key: usize,
    ) -> Result<Chunk> {
        let (mut keys, mut is_kept) = (Vec::new(), Vec::new());
        for (digest, what) in waiting.digests.iter().zip(actions) {
            let mut number = 0;
            if RowAction::of_weight(*what) != RowAction::Truncate {
                let before = self.mark(digest).count_in(waiting.generation);
                let count = before + what.signum();
                self.changed
                    .insert(*digest, SnapshotMark { generation: waiting.generation, count });
                number = before.min(count);
            }
            is_kept.push(number >= 0);
            keys.push([&digest[..], &number.to_be_bytes()].concat());
        }
        let mut columns = waiting.rows.columns().to_vec();
        columns[row_key] = Arc::new(BinaryArray::from_iter_values(keys));
        Chunk::new(self.table.batch(columns, actions.len())?, actions.to_vec().into())?
            .filter(&BooleanArray::from(is_kept))
    }

    /// The deletion of those rows of a page that the snapshot did not have.
    fn unseen(&self, page: &RowsAwaitingMarks) -> Result<Chunk> {
        let number = |row: usize| {
            let bytes = self.row_key.and_then(|at| {
                page.rows.column(at).as_binary::<i32>().value(row).last_chunk().copied()
            });
            bytes.map_or(0, i64::from_be_bytes)
        };
        let is_unseen =
            page.digests.iter().enumerate().map(|(row, digest)| {
                Some(number(row) >= self.mark(digest).count_in(page.generation))
            });
        Chunk::new(page.rows.clone(), vec![RowAction::Delete.weight(); page.digests.len()].into())?
            .filter(&is_unseen.collect())
    }

    fn take_page(&mut self, mut page: StateRows) -> Result<()> {
        let StaleRowSweep { generation, ranges, .. } = self
            .sweep
            .take()
            .ok_or_else(|| Error::internal("a page of the table comes without a sweep"))?;
        if let Some(ranges) = &ranges {
            page.rows = ranges.filter(&page.rows)?;
        }
        let after = page
            .keys
            .as_ref()
            .and_then(|keys| keys.iter().next_back().flatten())
            .map(<[u8]>::to_vec);
        self.sweep = (!page.last).then_some(StaleRowSweep { generation, after, ranges });
        // A stored row keeps the digest that it had before its table was altered.
        let digests = match self.row_key {
            Some(at) => page
                .rows
                .column(at)
                .as_binary::<i32>()
                .iter()
                .map(|key| key.and_then(<[u8]>::first_chunk).copied().unwrap_or_default())
                .collect(),
            None => self.digests(&page.rows)?,
        };
        self.waiting =
            Some(RowsAwaitingMarks { rows: page.rows, actions: None, digests, generation });
        self.needs_marks = true;
        Ok(())
    }
}

impl Operator for CdcOperator {
    fn push(&mut self, port: usize, chunk: Chunk, _cx: &mut OpContext) -> Result<()> {
        match port {
            0 => self.packets = (!chunk.is_empty()).then(|| (chunk.into_parts().0, 0)),
            _ => self.statements = Some(chunk).filter(|chunk| !chunk.is_empty()),
        }
        Ok(())
    }

    fn step(&mut self, cx: &mut OpContext) -> Result<OperatorStep> {
        if std::mem::take(&mut self.needs_marks) {
            return self.request_marks();
        }
        if let Some(waiting) = self.waiting.take() {
            let chunk = match waiting.actions.as_deref().zip(self.row_key) {
                Some((actions, row_key)) => self.number(&waiting, actions, row_key)?,
                None => self.unseen(&waiting)?,
            };
            return Ok(if chunk.is_empty() {
                OperatorStep::Again
            } else {
                OperatorStep::Emit(chunk)
            });
        }
        if let Some(sweep) = &self.sweep {
            return Ok(OperatorStep::Need(vec![StateRequest::Read {
                table: self.table.desc.id,
                position: sweep.after.clone(),
                limit: SWEEP_ROWS,
            }]));
        }
        match self.packets.take() {
            Some((packets, next)) => self.decode(packets, next, cx),
            None => Ok(self.statements.take().map_or(OperatorStep::Done, OperatorStep::Emit)),
        }
    }

    fn supply(&mut self, rows: StateRows, _cx: &mut OpContext) -> Result<()> {
        if rows.table == self.table.desc.id {
            return self.take_page(rows);
        }
        let number = |column: usize, row: usize| {
            rows.rows.column(column).as_primitive::<Int64Type>().value(row)
        };
        for (row, digest) in rows.rows.column(0).as_binary::<i32>().iter().enumerate() {
            let digest = digest
                .and_then(|digest| digest.try_into().ok())
                .ok_or_else(|| Error::corruption("a mark has no digest"))?;
            self.stored.insert(
                digest,
                SnapshotMark { generation: number(1, row) as u64, count: number(2, row) },
            );
        }
        Ok(())
    }

    /// Marks are written at every barrier, so none stays in memory.
    fn barrier(&mut self, _barrier: &Barrier, cx: &mut OpContext) -> Result<()> {
        let changed = std::mem::take(&mut self.changed);
        let numbers = |of: fn(&SnapshotMark) -> i64| {
            Arc::new(Int64Array::from_iter_values(changed.values().map(of))) as ArrayRef
        };
        let columns = vec![
            Arc::new(BinaryArray::from_iter_values(changed.keys())),
            numbers(|mark| mark.generation as i64),
            numbers(|mark| mark.count),
        ];
        cx.writes.extend(
            self.marks.write(
                columns,
                &changed.values().map(|mark| mark.count == 0).collect::<Vec<_>>(),
            )?,
        );
        Ok(())
    }

    fn memory_bytes(&self) -> usize {
        (self.changed.capacity() + self.stored.capacity()) * size_of::<(RowDigest, SnapshotMark)>()
    }
}
