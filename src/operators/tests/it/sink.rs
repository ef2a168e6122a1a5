//! The truncation of a sink's log.

use arrow::array::{ArrayRef, BooleanArray, RecordBatch};
use arrow::datatypes::{Field, Schema};
use eddyline_operators::sink::{SinkLogProgress, SinkLogWriter};
use eddyline_operators::{OpContext, Operator};
use eddyline_protocol::plan::{SinkLog, SinkMode};
use eddyline_protocol::table::KeyColumn;
use eddyline_protocol::{Barrier, BarrierKind, TableDesc};
use eddyline_types::{Chunk, DomainId, Epoch, JobId, TableId};
use std::sync::Arc;
use std::sync::atomic::Ordering;

#[test]
fn a_large_backlog_is_deleted_in_parts_without_further_input() {
    const ROWS: usize = 50_000;
    let flags: ArrayRef = Arc::new(BooleanArray::from(vec![true; ROWS]));
    let rows =
        RecordBatch::try_from_iter((0..200).map(|at| (format!("c{at}"), flags.clone()))).unwrap();
    let log = SinkLog {
        changes: TableId(1),
        progress: TableId(2),
        key: vec![0],
        mode: SinkMode::Appends,
        watermarks: Vec::new(),
    };
    let table = |id: TableId| {
        let (fields, key): (Vec<Field>, _) = match id == log.changes {
            true => (SinkLog::change_fields(&rows.schema()), vec![KeyColumn::ascending(0)]),
            false => (SinkLog::progress_fields(), Vec::new()),
        };
        Ok(TableDesc {
            id,
            job: JobId(1),
            name: String::new(),
            schema: Arc::new(Schema::new(fields)),
            key,
            distribution: 0,
        })
    };
    let progress = Arc::new(SinkLogProgress::default());
    let mut writer =
        SinkLogWriter::new(&log, false, rows.schema(), &table, progress.clone()).unwrap();
    writer
        .push(0, Chunk::compacted(rows.clone(), vec![1; ROWS]).unwrap(), &mut OpContext::default())
        .unwrap();
    let mut deleted = Vec::new();
    for epoch in 1..10 {
        let (kind, mut cx) = (BarrierKind::Checkpoint, OpContext::default());
        let barrier = Barrier {
            domain: DomainId(1),
            epoch: Epoch(epoch),
            prev: Epoch(epoch - 1),
            term: 1,
            kind,
            mutation: None,
            held: Vec::new(),
        };
        writer.barrier(&barrier, &mut cx).unwrap();
        progress.delivered.store(ROWS as i64, Ordering::Relaxed);
        deleted.push(
            cx.writes
                .iter()
                .filter(|write| write.table == log.changes && epoch > 1)
                .map(|write| write.rows.num_rows())
                .sum::<usize>(),
        );
        if epoch > 1 && writer.next_timer().is_none() {
            break;
        }
    }
    assert_eq!((deleted.len(), deleted.iter().sum::<usize>(), writer.state_rows()), (4, ROWS, 0));
}
