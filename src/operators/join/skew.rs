//! Detects hot join keys: those with very many rows or a very large fan-out.
//!
//! A hot key is reported in an error record. If it endangers the process, the job fails and is
//! quarantined so that other jobs keep running: its output cannot spill or exceeds the limit of
//! spills, or its rows are in a recursion, which keeps them all in memory.

use crate::{OpContext, row_errors};
use arrow::array::RecordBatch;
use eddyline_protocol::ErrorRecord;
use eddyline_protocol::error_record::SKEW;
use eddyline_types::{Error, Result, SqlState};

/// Rows of a key at which it is first reported.
const KEY_ROWS: u64 = 1 << 18;
/// Output rows of an epoch at which they are first reported, if they are also this many times its
/// input.
const OUTPUT_ROWS: u64 = 1 << 20;
const FANOUT: u64 = 64;
/// A lower bound for the memory of a buffered output row.
const OUTPUT_ROW_BYTES: u64 = 32;

/// Tracks key sizes and the fan-out of the current epoch.
#[derive(Default)]
pub struct SkewDetector {
    /// The sizes last reported: of a key, and of an epoch's output.
    reported: [u64; 2],
    /// Counted per epoch.
    input_rows: u64,
    output_rows: u64,
}

/// A row and the columns of its key.
pub type JoinKeyRef<'a> = (&'a RecordBatch, usize, &'a [usize]);

impl SkewDetector {
    fn report(
        &mut self,
        which: usize,
        (rows, bytes): (u64, u64),
        (batch, row, columns): JoinKeyRef<'_>,
        cx: &mut OpContext,
    ) -> Result<()> {
        let is_fatal = cx.exceeded_memory_limit.is_some_and(|limit| bytes > limit / 8);
        if !is_fatal && rows < 4 * self.reported[which] {
            return Ok(());
        }
        let key = row_errors::row_json(&batch.project(columns)?, row).unwrap_or_default();
        let message = [
            format!("the join key {key} has {rows} rows"),
            format!("the join key {key} multiplies one epoch's rows to {rows}"),
        ];
        if is_fatal {
            let hint = "Filter the key out, join by more columns, or raise --memory-limit.";
            return Err(Error::user(
                SqlState::OUT_OF_MEMORY,
                format!("{}, more than fit in memory", message[which]),
            )
            .with_hint(hint));
        }
        self.reported[which] = rows;
        let (kind, sqlstate, message) = (SKEW.into(), "01000".into(), message[which].clone());
        cx.errors.push(ErrorRecord {
            kind,
            row: Some(key),
            sqlstate,
            message,
            ..ErrorRecord::default()
        });
        Ok(())
    }

    /// Notes that a key has `rows` rows, of which `row_bytes` each cannot be evicted.
    pub fn note_key(
        &mut self,
        rows: u64,
        row_bytes: impl FnOnce() -> usize,
        key: JoinKeyRef<'_>,
        cx: &mut OpContext,
    ) -> Result<()> {
        if rows < KEY_ROWS {
            Ok(())
        } else {
            self.report(0, (rows, rows * row_bytes() as u64), key, cx)
        }
    }

    pub fn note_input(&mut self, rows: usize) {
        self.input_rows += rows as u64;
    }

    /// Notes output rows, of which the last came from this key.
    pub fn note_output(
        &mut self,
        rows: usize,
        key: JoinKeyRef<'_>,
        cx: &mut OpContext,
    ) -> Result<()> {
        self.output_rows += rows as u64;
        if self.output_rows < OUTPUT_ROWS.max(FANOUT * self.input_rows) {
            return Ok(());
        }
        self.report(1, (self.output_rows, self.output_rows * OUTPUT_ROW_BYTES), key, cx)
    }

    pub fn close_epoch(&mut self) {
        (self.input_rows, self.output_rows) = (0, 0);
    }
}
