//! Rows in order against a naive model: after every barrier, what was emitted sums to the first
//! rows of every partition.

use super::driver::{MemoryTables, OperatorDriver};
use super::rows::{ModelBag, TextBag, accumulate, add, random_changes, schema, table, text};
use arrow::datatypes::DataType;
use eddyline_operators::ordered::OrderedOperator;
use eddyline_protocol::BarrierKind;
use eddyline_protocol::plan::{OrderedRows, RankFunction, TopNNode};
use eddyline_types::TableId;
use rand::RngExt;

const INPUT: [(&str, DataType); 3] =
    [("p", DataType::Int64), ("o", DataType::Int64), ("x", DataType::Utf8)];
const STATE: [(&str, DataType); 4] = [
    ("p", DataType::Int64),
    ("o", DataType::Int64),
    ("x", DataType::Utf8),
    ("_weight", DataType::Int64),
];
const OUTPUT: [(&str, DataType); 4] = [
    ("p", DataType::Int64),
    ("o", DataType::Int64),
    ("x", DataType::Utf8),
    ("rank", DataType::Int64),
];

/// The rows of a bag that a node shows. NULLs come last.
fn first_rows(bag: &ModelBag, node: &TopNNode) -> TextBag {
    let key = |v: Option<i64>| (v.is_none(), v);
    let mut all: Vec<_> =
        bag.iter().flat_map(|(row, n)| std::iter::repeat_n(row.clone(), *n as usize)).collect();
    // The last column is ordered as text.
    all.sort_by_key(|r| (key(r[0]), key(r[1]), r[2].is_none(), text(&DataType::Utf8, r[2])));
    let mut out = TextBag::new();
    for part in all.chunk_by(|a, b| a[0] == b[0]) {
        let (mut rank, mut dense) = (0, 0);
        for (i, row) in part.iter().enumerate() {
            if i == 0 || part[i - 1][1] != row[1] {
                (rank, dense) = (i as u64 + 1, dense + 1);
            }
            let number = match node.rank {
                RankFunction::RowNumber => i as u64 + 1,
                RankFunction::Rank => rank,
                RankFunction::DenseRank => dense,
            };
            if i as u64 >= node.offset && node.limit.is_none_or(|l| number <= l) {
                let mut cells: Vec<String> =
                    row.iter().zip(&INPUT).map(|(v, (_, t))| text(t, *v)).collect();
                cells.push(if node.numbered { number.to_string() } else { "0".into() });
                add(&mut out, cells, 1);
            }
        }
    }
    out
}

/// Retracts the first rows of the bag and some others, and adds many.
fn long_changes(
    random: &mut impl RngExt,
    bag: &mut ModelBag,
    node: &TopNNode,
) -> Vec<(Vec<Option<i64>>, i64)> {
    let first = if random.random_range(0..3) == 0 { random.random_range(0..200) } else { 0 };
    let is_retracted = |at: usize| !node.append_only && (at < first || at.is_multiple_of(17));
    let retracted = bag.iter().enumerate().filter(|(at, _)| is_retracted(*at));
    let mut changes = Vec::from_iter(retracted.map(|(_, (row, copies))| (row.clone(), -copies)));
    changes.iter().for_each(|(row, _)| _ = bag.remove(row));
    for _ in 0..random.random_range(0..150) {
        let row = [2, 12, 30].map(|values| Some(random.random_range(0..values))).to_vec();
        if node.rows.repeats || !bag.contains_key(&row) {
            *bag.entry(row.clone()).or_default() += 1;
            changes.push((row, 1));
        }
    }
    changes
}

#[test]
fn first_rows_of_partitions_are_those_of_the_model() {
    for seed in 0..400 {
        let mut random = eddyline_env::random::seeded(seed);
        // Long partitions keep only their heads in memory.
        let is_long = seed >= 300;
        let repeats = !is_long || seed % 2 == 0;
        let rows = OrderedRows { partition: vec![0], peers: 2, repeats, state: TableId(1) };
        let offset = random.random_range(0..3);
        let append_only = random.random_range(0..4) == 0;
        let node = TopNNode {
            rows,
            rank: [RankFunction::RowNumber, RankFunction::Rank, RankFunction::DenseRank]
                [random.random_range(0..3)],
            offset,
            limit: if append_only || random.random_range(0..5) > 0 {
                Some(offset + random.random_range(0..4))
            } else {
                None
            },
            numbered: random.random_range(0..2) == 0,
            append_only,
        };
        let tables = MemoryTables::new([table(1, "rows", &STATE, &[0, 1, 2], 1)]);
        let made = node.clone();
        let mut driver = OperatorDriver::started(tables, move |tables| {
            Box::new(
                OrderedOperator::top(
                    &made,
                    &schema(&INPUT),
                    &schema(&OUTPUT),
                    tables.desc(TableId(1)),
                )
                .unwrap(),
            )
        })
        .limited(seed / 2);
        let (mut bag, mut output) = (ModelBag::new(), TextBag::new());
        let mut saved = (bag.clone(), output.clone());
        for epoch in 0..10 {
            let count = random.random_range(0..15);
            let changes = if is_long {
                long_changes(&mut random, &mut bag, &node)
            } else {
                random_changes(&mut random, &mut bag, &[3, 5, 12], count, append_only)
            };
            for part in changes.chunks(4) {
                driver
                    .push(0, super::rows::chunk(&schema(&INPUT), part))
                    .iter()
                    .for_each(|c| accumulate(&mut output, c));
            }
            let kind = if random.random_range(0..3) == 0 {
                BarrierKind::Checkpoint
            } else {
                BarrierKind::Plain
            };
            driver.barrier(kind).iter().for_each(|c| accumulate(&mut output, c));
            assert_eq!(output, first_rows(&bag, &node), "seed {seed}, epoch {epoch}, {node:?}");
            if kind == BarrierKind::Checkpoint {
                saved = (bag.clone(), output.clone());
                if random.random_range(0..2) == 0 {
                    driver.evict(random.random_range(0.0..1.0));
                }
            } else if random.random_range(0..4) == 0 {
                driver.recover();
                (bag, output) = saved.clone();
            }
        }
    }
}
