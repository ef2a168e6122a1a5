//! Backfill over a table that changes meanwhile: at every barrier the output is a part of the
//! table, in the end it is the table.

use super::driver::{MemoryTables, OperatorDriver};
use super::rows::{ModelRow, TextBag, accumulate, chunk, random_row, schema, table};
use arrow::datatypes::{DataType, Field, Schema};
use eddyline_operators::backfill::{BackfillOperator, BackfillSpec};
use eddyline_operators::materialize::{MultisetMaterializer, OverwriteMaterializer};
use eddyline_protocol::{BarrierKind, TableDesc};
use eddyline_types::{Chunk, TableId};
use rand::RngExt;

const COLUMNS: [(&str, DataType); 2] = [("k", DataType::Int64), ("v", DataType::Utf8)];

/// A table, its writer, and a backfill that reads it.
pub struct BackfillFixture {
    pub upstream: OperatorDriver,
    pub backfill: OperatorDriver,
}

fn progress() -> TableDesc {
    table(
        2,
        "progress",
        &[("vnode", DataType::Int32), ("position", DataType::Binary), ("done", DataType::Boolean)],
        &[0],
        1,
    )
}

pub fn upstream(weighted: bool) -> OperatorDriver {
    if weighted {
        let mut desc = table(1, "up", &COLUMNS, &[0, 1], 2);
        let mut fields = desc.schema.fields().to_vec();
        fields.push(Field::new("_weight", DataType::Int64, false).into());
        desc.schema = Schema::new(fields).into();
        let tables = MemoryTables::new([desc, progress()]);
        return OperatorDriver::started(tables, |tables| {
            Box::new(MultisetMaterializer::new(tables.desc(TableId(1))).unwrap())
        });
    }
    let tables = MemoryTables::new([table(1, "up", &COLUMNS, &[0], 1), progress()]);
    OperatorDriver::started(tables, |tables| {
        Box::new(OverwriteMaterializer::new(tables.desc(TableId(1))).unwrap())
    })
}

impl BackfillFixture {
    /// A new job reads column `v`, then `k`, of the table.
    pub fn attach(upstream: OperatorDriver) -> Self {
        let backfill = OperatorDriver::new(upstream.tables.clone(), |tables| {
            Box::new(
                BackfillOperator::new(BackfillSpec {
                    upstream: tables.desc(TableId(1)),
                    edge_columns: 2,
                    columns: vec![1, 0],
                    schema: schema(&[COLUMNS[1].clone(), COLUMNS[0].clone()]),
                    progress: progress(),
                    vnodes: 0..256,
                    page_rows: 4096,
                })
                .unwrap(),
            )
        });
        BackfillFixture { upstream, backfill }
    }

    pub fn push(&mut self, rows: &[(ModelRow, i64)]) -> Vec<Chunk> {
        let changes = self.upstream.push(0, chunk(&schema(&COLUMNS), rows));
        changes.into_iter().flat_map(|c| self.backfill.push(0, c)).collect()
    }

    /// The barrier goes through the writer first; what it wrote is readable to the backfill.
    pub fn barrier(&mut self, kind: BarrierKind) -> Vec<Chunk> {
        self.upstream.barrier(kind);
        for write in &self.upstream.writes {
            self.backfill.tables.apply(write);
        }
        self.backfill.barrier(kind)
    }

    pub fn recover(&mut self) {
        self.upstream.recover();
        self.backfill.recover();
    }

    fn table(&self, weighted: bool) -> TextBag {
        let batch = self.upstream.tables.batch(TableId(1));
        let mut bag = TextBag::new();
        let rows = batch.project(&[1, 0]).unwrap();
        let chunk = if weighted {
            let (_, weights) = eddyline_operators::state::arena::split_weights(&batch).unwrap();
            Chunk::compacted(rows, weights).unwrap()
        } else {
            Chunk::append_only(rows)
        };
        accumulate(&mut bag, &chunk);
        bag
    }
}

#[test]
fn a_column_added_after_planning_is_no_weight() {
    let columns = [COLUMNS[0].clone(), COLUMNS[1].clone(), ("added", DataType::Int64)];
    let tables = MemoryTables::new([table(1, "up", &columns, &[0], 1), progress()]);
    let mut up = OperatorDriver::started(tables, |tables| {
        Box::new(OverwriteMaterializer::new(tables.desc(TableId(1))).unwrap())
    });
    up.push(0, chunk(&schema(&columns), &[(vec![Some(1), Some(2), Some(4)], 1)]));
    up.barrier(BarrierKind::Checkpoint);
    let (mut pair, mut output) = (BackfillFixture::attach(up), TextBag::new());
    for _ in 0..3 {
        pair.barrier(BarrierKind::Checkpoint)
            .iter()
            .chain(&pair.backfill.background())
            .for_each(|c| accumulate(&mut output, c));
    }
    assert_eq!(output.into_values().collect::<Vec<_>>(), [1]);
}

#[test]
fn the_output_is_a_growing_part_of_a_changing_table() {
    let mut finished = 0;
    for seed in 0..200 {
        let weighted = seed % 2 == 0;
        let mut random = eddyline_env::random::seeded(seed);
        let mut up = upstream(weighted);
        let mut live: Vec<ModelRow> = Vec::new();
        let mut changes = |random: &mut rand::rngs::SmallRng| -> Vec<(ModelRow, i64)> {
            (0..random.random_range(1..6))
                .map(|_| {
                    if !live.is_empty() && random.random_range(0..3) == 0 {
                        return (live.swap_remove(random.random_range(0..live.len())), -1);
                    }
                    let row = random_row(random, &[40, 3]);
                    live.push(row.clone());
                    (row, 1)
                })
                .collect()
        };
        for _ in 0..random.random_range(0..8) {
            let rows = changes(&mut random);
            up.push(0, chunk(&schema(&COLUMNS), &rows));
        }
        up.barrier(BarrierKind::Checkpoint);
        let mut pair = BackfillFixture::attach(up);
        let mut output = TextBag::new();
        pair.barrier(BarrierKind::Checkpoint).iter().for_each(|c| accumulate(&mut output, c));
        let mut saved = output.clone();
        for epoch in 0..15 {
            for _ in 0..random.random_range(0..3) {
                let rows = changes(&mut random);
                pair.push(&rows).iter().for_each(|c| accumulate(&mut output, c));
            }
            for _ in 0..random.random_range(0..2) {
                pair.backfill.background().iter().for_each(|c| accumulate(&mut output, c));
            }
            let done = pair.backfill.is_backfilled();
            let kind = if random.random_range(0..3) == 0 {
                BarrierKind::Checkpoint
            } else {
                BarrierKind::Plain
            };
            pair.barrier(kind).iter().for_each(|c| accumulate(&mut output, c));
            let whole = pair.table(weighted);
            assert!(
                output.iter().all(|(row, count)| whole.get(row) == Some(count)),
                "seed {seed}, epoch {epoch}: {output:?} of {whole:?}"
            );
            if done {
                finished += 1;
                assert_eq!(output, whole, "seed {seed}, epoch {epoch}");
            }
            if kind == BarrierKind::Checkpoint {
                saved = output.clone();
            } else if random.random_range(0..6) == 0 {
                pair.recover();
                output = saved.clone();
                // Keyed tables need no model update: deleting a missing row is a valid case for
                // them.
                if weighted {
                    break;
                }
            }
        }
    }
    assert!(finished > 100, "most histories reach the end: {finished}");
}

#[test]
fn a_small_table_is_complete_at_the_first_barrier() {
    for rows in [0, 2] {
        let mut up = upstream(false);
        let changes: Vec<(ModelRow, i64)> =
            (0..rows).map(|i| (vec![Some(i), Some(i)], 1)).collect();
        up.push(0, chunk(&schema(&COLUMNS), &changes));
        up.barrier(BarrierKind::Plain);
        let mut pair = BackfillFixture::attach(up);
        let out = pair.barrier(BarrierKind::Plain);
        assert_eq!(out.iter().map(Chunk::num_rows).sum::<usize>(), rows as usize);
        assert!(pair.backfill.is_backfilled());
        // From then on changes pass at once.
        assert_eq!(pair.push(&[(vec![Some(7), Some(7)], 1)]).len(), 1);
    }
}

#[test]
fn a_stream_that_never_pauses_does_not_starve_the_scan() {
    let mut up = upstream(false);
    let rows: Vec<(ModelRow, i64)> = (0..50).map(|i| (vec![Some(i), Some(i)], 1)).collect();
    up.push(0, chunk(&schema(&COLUMNS), &rows));
    up.barrier(BarrierKind::Plain);
    let mut pair = BackfillFixture::attach(up);
    pair.barrier(BarrierKind::Plain);
    for i in 0..20 {
        pair.push(&[(vec![Some(100 + i), Some(0)], 1)]);
    }
    assert!(pair.backfill.is_backfilled());
}
