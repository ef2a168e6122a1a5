//! The three writers against maps: after every barrier the table is what the model says, and so is
//! the sum of what was passed on.

use super::driver::{MemoryTables, OperatorDriver};
use super::rows::{
    ModelBag, ModelRow, TextBag, accumulate, chunk, random_changes, random_row, schema, table,
};
use arrow::array::Array;
use arrow::datatypes::DataType;
use eddyline_operators::materialize::{
    KeyedMaterializer, MultisetMaterializer, OverwriteMaterializer,
};
use eddyline_protocol::BarrierKind;
use eddyline_types::{Chunk, TableId};
use rand::RngExt;
use std::collections::BTreeMap;

const COLUMNS: [(&str, DataType); 2] = [("k", DataType::Int64), ("v", DataType::Utf8)];
const T: TableId = TableId(1);

fn random_kind(random: &mut rand::rngs::SmallRng) -> BarrierKind {
    if random.random_range(0..3) == 0 { BarrierKind::Checkpoint } else { BarrierKind::Plain }
}

/// A table's rows as a bag, with the weights of its last column if it has them.
fn stored(driver: &OperatorDriver, weighted: bool) -> TextBag {
    let mut bag = TextBag::new();
    let batch = driver.tables.batch(T);
    let chunk = if weighted {
        let (_, weights) = eddyline_operators::state::arena::split_weights(&batch).unwrap();
        Chunk::compacted(batch.project(&[0, 1]).unwrap(), weights).unwrap()
    } else {
        Chunk::append_only(batch)
    };
    accumulate(&mut bag, &chunk);
    bag
}

fn model(rows: impl IntoIterator<Item = (ModelRow, i64)>) -> TextBag {
    let mut bag = TextBag::new();
    accumulate(&mut bag, &chunk(&schema(&COLUMNS), &rows.into_iter().collect::<Vec<_>>()));
    bag
}

fn keyed() -> OperatorDriver {
    OperatorDriver::started(MemoryTables::new([table(1, "view", &COLUMNS, &[0], 1)]), |tables| {
        Box::new(KeyedMaterializer::new(tables.desc(T)).unwrap())
    })
}

#[test]
fn keyed_writes_the_net_change_of_each_key() {
    for seed in 0..200 {
        let mut random = eddyline_env::random::seeded(seed);
        let mut driver = keyed().limited(seed);
        let (mut rows, mut output): (BTreeMap<Option<i64>, ModelRow>, TextBag) = Default::default();
        let mut saved = (rows.clone(), output.clone());
        for epoch in 0..12 {
            let mut changes: Vec<(ModelRow, i64)> = Vec::new();
            let before = rows.clone();
            for _ in 0..random.random_range(0..20) {
                let row = random_row(&mut random, &[6, 3]);
                if let Some(old) = rows.remove(&row[0]) {
                    changes.push((old, -1));
                }
                if random.random_range(0..3) > 0 {
                    rows.insert(row[0], row.clone());
                    changes.push((row, 1));
                }
            }
            for i in (1..changes.len()).rev() {
                changes.swap(i, random.random_range(0..=i));
            }
            for part in changes.chunks(5) {
                driver
                    .push(0, chunk(&schema(&COLUMNS), part))
                    .iter()
                    .for_each(|c| accumulate(&mut output, c));
            }
            let kind = random_kind(&mut random);
            driver.barrier(kind);
            let expected = model(rows.values().map(|r| (r.clone(), 1)));
            assert_eq!(stored(&driver, false), expected, "seed {seed}, epoch {epoch}");
            assert_eq!(output, expected, "seed {seed}, epoch {epoch}");
            let changed =
                (0..6).map(Some).chain([None]).filter(|k| before.get(k) != rows.get(k)).count();
            assert_eq!(
                driver.writes.iter().map(|w| w.keys.len()).sum::<usize>(),
                changed,
                "only changed keys are written"
            );
            if kind == BarrierKind::Checkpoint {
                saved = (rows.clone(), output.clone());
            } else if random.random_range(0..4) == 0 {
                driver.recover();
                (rows, output) = saved.clone();
            }
        }
    }
}

#[test]
fn keyed_refuses_two_rows_of_a_key() {
    let mut driver = keyed();
    driver.push(
        0,
        chunk(&schema(&COLUMNS), &[(vec![Some(1), Some(1)], 1), (vec![Some(1), Some(2)], 1)]),
    );
    let error = driver.try_barrier(BarrierKind::Plain).unwrap_err();
    assert!(error.to_string().contains("more than one row of a key"), "{error}");
    let mut driver = keyed();
    driver.push(0, chunk(&schema(&COLUMNS), &[(vec![Some(1), Some(1)], 2)]));
    assert!(driver.try_barrier(BarrierKind::Plain).is_err());
}

#[test]
fn overwrite_keeps_the_last_row_of_a_key() {
    for seed in 0..200 {
        let mut random = eddyline_env::random::seeded(seed);
        let tables = MemoryTables::new([table(1, "t", &COLUMNS, &[0], 1)]);
        let mut driver = OperatorDriver::started(tables, |tables| {
            Box::new(OverwriteMaterializer::new(tables.desc(T)).unwrap())
        });
        let (mut rows, mut output): (BTreeMap<Option<i64>, ModelRow>, TextBag) = Default::default();
        let mut saved = (rows.clone(), output.clone());
        for epoch in 0..12 {
            for _ in 0..random.random_range(0..4) {
                let mut changes = Vec::new();
                for _ in 0..random.random_range(1..8) {
                    let row = random_row(&mut random, &[6, 3]);
                    if random.random_range(0..3) > 0 {
                        rows.insert(row[0], row.clone());
                        changes.push((row, 1));
                    } else {
                        rows.remove(&row[0]);
                        changes.push((row, -1));
                    }
                }
                driver
                    .push(0, chunk(&schema(&COLUMNS), &changes))
                    .iter()
                    .for_each(|c| accumulate(&mut output, c));
            }
            let kind = random_kind(&mut random);
            driver.barrier(kind).iter().for_each(|c| accumulate(&mut output, c));
            let expected = model(rows.values().map(|r| (r.clone(), 1)));
            assert_eq!(stored(&driver, false), expected, "seed {seed}, epoch {epoch}");
            assert_eq!(output, expected, "seed {seed}, epoch {epoch}");
            if kind == BarrierKind::Checkpoint {
                saved = (rows.clone(), output.clone());
                if random.random_range(0..2) == 0 {
                    driver.evict(random.random_range(0.0..1.0));
                }
            } else if random.random_range(0..4) == 0 {
                driver.recover();
                (rows, output) = saved.clone();
            }
        }
    }
}

#[test]
fn most_of_a_large_table_may_be_out_of_memory() {
    let tables = MemoryTables::new([table(1, "t", &COLUMNS, &[0], 1)]);
    let mut driver = OperatorDriver::started(tables, |tables| {
        Box::new(OverwriteMaterializer::new(tables.desc(T)).unwrap())
    });
    let rows = |value: i64| {
        (0..50_000).map(|k| (vec![Some(k), Some(value)], 1)).collect::<Vec<(ModelRow, i64)>>()
    };
    let push = |driver: &mut OperatorDriver, value: i64| -> Vec<Chunk> {
        rows(value)
            .chunks(4000)
            .flat_map(|part| driver.push(0, chunk(&schema(&COLUMNS), part)))
            .collect()
    };
    push(&mut driver, 1);
    driver.barrier(BarrierKind::Checkpoint);
    for (value, share) in [(2, 0.9), (3, 0.1), (4, 0.0)] {
        let before = driver.memory_bytes();
        driver.evict(share);
        assert!(
            driver.memory_bytes() <= before
                && driver.state_rows().abs_diff((50_000.0 * share) as usize) < 100
        );
        // Evicted rows are read back, so each retraction has the original values.
        let mut output = TextBag::new();
        push(&mut driver, value).iter().for_each(|c| accumulate(&mut output, c));
        assert_eq!(output.values().filter(|w| **w == -1).count(), 50_000);
        driver.barrier(BarrierKind::Checkpoint);
        assert_eq!(stored(&driver, false), model(rows(value)));
    }
}

#[test]
fn multiset_stores_multiplicities() {
    for seed in 0..200 {
        let mut random = eddyline_env::random::seeded(seed);
        let mut columns = COLUMNS.to_vec();
        columns.push(("_weight", DataType::Int64));
        let tables = MemoryTables::new([table(1, "view", &columns, &[0, 1], 2)]);
        let mut driver = OperatorDriver::started(tables, |tables| {
            Box::new(MultisetMaterializer::new(tables.desc(T)).unwrap())
        })
        .limited(seed);
        let (mut bag, mut output): (ModelBag, TextBag) = Default::default();
        let mut saved = (bag.clone(), output.clone());
        for epoch in 0..12 {
            for _ in 0..random.random_range(0..3) {
                let count = random.random_range(1..10);
                let changes = random_changes(&mut random, &mut bag, &[3, 3], count, false);
                driver
                    .push(0, chunk(&schema(&COLUMNS), &changes))
                    .iter()
                    .for_each(|c| accumulate(&mut output, c));
            }
            let kind = random_kind(&mut random);
            driver.barrier(kind);
            assert_eq!(stored(&driver, true), model(bag.clone()), "seed {seed}, epoch {epoch}");
            assert_eq!(output, model(bag.clone()), "seed {seed}, epoch {epoch}");
            if kind == BarrierKind::Checkpoint {
                saved = (bag.clone(), output.clone());
                driver.evict(random.random_range(0.0..2.0));
            } else if random.random_range(0..4) == 0 {
                driver.recover();
                (bag, output) = saved.clone();
            }
        }
    }
}
