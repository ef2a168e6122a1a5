//! Hash join against a nested loop: after every barrier, what was emitted sums to the join of all
//! input.

use super::driver::{MemoryTables, OperatorDriver};
use super::rows::{
    ModelBag, ModelRow, TextBag, accumulate, add, chunk, random_changes, schema, table, text,
};
use arrow::datatypes::DataType;
use datafusion::prelude::col;
use eddyline_operators::join::HashJoin;
use eddyline_protocol::plan::{JoinKind, JoinNode, JoinSide};
use eddyline_protocol::{BarrierKind, Expr};
use eddyline_types::{EdgeId, TableId};
use rand::RngExt;
use rand::seq::SliceRandom;

const INT: DataType = DataType::Int64;

/// A test's join.
pub struct JoinCase {
    pub columns: [Vec<(&'static str, DataType)>; 2],
    pub node: JoinNode,
    /// The residual in words of the model: positions in left then right columns, `a < b`.
    pub less: Option<(usize, usize)>,
}

impl JoinCase {
    pub fn new(
        kind: JoinKind,
        columns: [Vec<(&'static str, DataType)>; 2],
        keys: [&[usize]; 2],
    ) -> Self {
        let side = |port: usize| JoinSide {
            edge: EdgeId(port as u32),
            schema: schema(&columns[port]),
            keys: keys[port].to_vec(),
            stream_key: Vec::new(),
            append_only: false,
            state: TableId(1 + port as u32),
        };
        let (left, both) = (columns[0].len(), columns[0].len() + columns[1].len());
        let output = match kind {
            JoinKind::LeftSemi | JoinKind::LeftAnti => (0..left).collect(),
            JoinKind::LeftMark => (0..left).chain([both]).collect(),
            _ => (0..both).collect(),
        };
        let node = JoinNode {
            kind,
            left: side(0),
            right: side(1),
            null_equal: false,
            residual: None,
            output,
        };
        JoinCase { columns, node, less: None }
    }

    pub fn less(mut self, a: usize, b: usize) -> Self {
        let expr = col(format!("c{a}")).lt(col(format!("c{b}")));
        let bytes = eddyline_expr::encode::encode_positional(&expr).unwrap();
        self.node.residual = Some(Expr {
            bytes,
            text: format!("c{a} < c{b}"),
            data_type: DataType::Boolean,
            nullable: true,
        });
        self.less = Some((a, b));
        self
    }

    pub fn tables(&self) -> MemoryTables {
        MemoryTables::new([&self.node.left, &self.node.right].into_iter().zip(&self.columns).map(
            |(side, columns)| {
                let mut columns = columns.clone();
                let rest = if side.stream_key.is_empty() {
                    (0..columns.len()).collect()
                } else {
                    side.stream_key.clone()
                };
                let mut key = side.keys.clone();
                key.extend(rest.into_iter().filter(|c| !side.keys.contains(c)));
                columns.push(("_weight", INT));
                table(side.state.0, "side", &columns, &key, side.keys.len())
            },
        ))
    }

    pub fn driver(&self) -> OperatorDriver {
        let all: Vec<_> = self.columns[0]
            .iter()
            .chain(&self.columns[1])
            .cloned()
            .chain([("mark", DataType::Boolean)])
            .collect();
        let output: Vec<_> = self.node.output.iter().map(|c| all[*c].clone()).collect();
        let (node, output) = (self.node.clone(), schema(&output));
        OperatorDriver::started(self.tables(), move |tables| {
            Box::new(HashJoin::new(&node, output.clone(), &|id| Ok(tables.desc(id))).unwrap())
        })
    }

    fn matches(&self, left: &ModelRow, right: &ModelRow) -> bool {
        let keys = self.node.left.keys.iter().zip(&self.node.right.keys);
        let equal = keys
            .into_iter()
            .all(|(l, r)| left[*l] == right[*r] && (self.node.null_equal || left[*l].is_some()));
        let both: Vec<Option<i64>> = left.iter().chain(right).copied().collect();
        equal
            && self
                .less
                .is_none_or(|(a, b)| both[a].is_some() && both[b].is_some() && both[a] < both[b])
    }

    fn model(&self, bags: &[ModelBag; 2]) -> TextBag {
        let mut result = TextBag::new();
        let width = [self.columns[0].len(), self.columns[1].len()];
        let mut emit = |left: &ModelRow, right: &ModelRow, mark: bool, weight: i64| {
            let types = self.columns[0].iter().chain(&self.columns[1]);
            let mut all: Vec<String> =
                left.iter().chain(right).zip(types).map(|(v, (_, t))| text(t, *v)).collect();
            all.push(mark.to_string());
            add(&mut result, self.node.output.iter().map(|c| all[*c].clone()).collect(), weight);
        };
        for (left, lw) in &bags[0] {
            let mut count = 0;
            for (right, rw) in bags[1].iter().filter(|(r, _)| self.matches(left, r)) {
                if self.node.kind.pairs() {
                    emit(left, right, true, lw * rw);
                }
                count += rw;
            }
            let alone = match self.node.kind {
                JoinKind::Left | JoinKind::Full | JoinKind::LeftAnti => count == 0,
                JoinKind::LeftSemi => count > 0,
                JoinKind::LeftMark => true,
                JoinKind::Inner | JoinKind::Right => false,
            };
            if alone {
                emit(left, &vec![None; width[1]], count > 0, *lw);
            }
        }
        for (right, rw) in &bags[1] {
            let count = bags[0].keys().filter(|l| self.matches(l, right)).count();
            if count == 0 && matches!(self.node.kind, JoinKind::Right | JoinKind::Full) {
                emit(&vec![None; width[0]], right, false, *rw);
            }
        }
        result
    }
}

fn check(case: &JoinCase, seeds: std::ops::Range<u64>, ranges: [&[i64]; 2]) {
    let inputs = [schema(&case.columns[0]), schema(&case.columns[1])];
    let sides = [&case.node.left, &case.node.right];
    for seed in seeds {
        let mut random = eddyline_env::random::seeded(seed);
        let mut driver = case.driver().limited(seed);
        let (mut bags, mut output) = ([ModelBag::new(), ModelBag::new()], TextBag::new());
        let mut saved = (bags.clone(), output.clone());
        for epoch in 0..12 {
            for _ in 0..random.random_range(0..5) {
                let port = random.random_range(0..2);
                let count = random.random_range(1..12);
                let mut changes = random_changes(
                    &mut random,
                    &mut bags[port],
                    ranges[port],
                    count,
                    sides[port].append_only,
                );
                if !sides[port].stream_key.is_empty() {
                    // Unique rows: the last column is a counter.
                    for (row, _) in &mut changes {
                        add(&mut bags[port], row.clone(), -1);
                        *row.last_mut().unwrap() = Some(random.random::<u32>() as i64);
                        add(&mut bags[port], row.clone(), 1);
                    }
                }
                // A chunk may come in pieces.
                let cut = random.random_range(0..=changes.len());
                for part in [&changes[..cut], &changes[cut..]].into_iter().filter(|p| !p.is_empty())
                {
                    driver
                        .push(port, chunk(&inputs[port], part))
                        .iter()
                        .for_each(|c| accumulate(&mut output, c));
                }
            }
            let kind = if random.random_range(0..3) == 0 {
                BarrierKind::Checkpoint
            } else {
                BarrierKind::Plain
            };
            driver.barrier(kind).iter().for_each(|c| accumulate(&mut output, c));
            assert_eq!(
                output,
                case.model(&bags),
                "{:?}, seed {seed}, epoch {epoch}",
                case.node.kind
            );
            if kind == BarrierKind::Checkpoint {
                saved = (bags.clone(), output.clone());
                if random.random_range(0..2) == 0 {
                    driver.evict(random.random_range(0.0..1.0));
                }
            } else if random.random_range(0..4) == 0 {
                driver.recover();
                (bags, output) = saved.clone();
            }
        }
    }
}

const KINDS: [JoinKind; 7] = [
    JoinKind::Inner,
    JoinKind::Left,
    JoinKind::Right,
    JoinKind::Full,
    JoinKind::LeftSemi,
    JoinKind::LeftAnti,
    JoinKind::LeftMark,
];

fn two_columns() -> [Vec<(&'static str, DataType)>; 2] {
    [vec![("k", INT), ("a", DataType::Utf8)], vec![("j", INT), ("b", INT)]]
}

#[test]
fn all_kinds_by_one_integer_key() {
    for kind in KINDS {
        check(&JoinCase::new(kind, two_columns(), [&[0], &[0]]), 0..40, [&[4, 3], &[4, 3]]);
    }
}

/// An insert may come before the retraction of the row that it replaces, and may equal it.
#[test]
fn keyed_rows_are_inserted_without_reading_their_side() {
    let columns = vec![("k", INT), ("v", DataType::Utf8), ("id", INT)];
    let mut case = JoinCase::new(JoinKind::Inner, [columns.clone(), columns.clone()], [&[0], &[0]]);
    (case.node.left.stream_key, case.node.right.stream_key) = (vec![2], vec![2]);
    let one = |row: &ModelRow, weight| chunk(&schema(&columns), &[(row.clone(), weight)]);
    let mut driver = case.driver();
    for id in 0..5 {
        driver.push(0, one(&vec![Some(1), Some(1), Some(id)], 1));
        driver.barrier(BarrierKind::Plain);
        assert_eq!(driver.state_rows(), 1);
        driver.barrier(BarrierKind::Checkpoint);
        driver.evict(0.0);
    }
    check_updates(&case, 0..200);
}

/// Epochs of updates by the last column, whose rows come in any order.
fn check_updates(case: &JoinCase, seeds: std::ops::Range<u64>) {
    let input = schema(&case.columns[0]);
    for seed in seeds {
        let mut random = eddyline_env::random::seeded(seed);
        let mut driver = case.driver().limited(seed);
        let (mut bags, mut output) = ([ModelBag::new(), ModelBag::new()], TextBag::new());
        for _ in 0..30 {
            let mut changes = Vec::new();
            for _ in 0..random.random_range(1..6) {
                let port = usize::from(random.random_bool(0.3));
                let new: ModelRow =
                    [3, 3, 8].map(|values| Some(random.random_range(0..values))).to_vec();
                let old = bags[port].keys().find(|row| row[2] == new[2]).cloned();
                let new = random.random_bool(0.7).then_some((new, 1));
                for (row, weight) in new.into_iter().chain(old.map(|row| (row, -1))) {
                    add(&mut bags[port], row.clone(), weight);
                    changes.push((port, (row, weight)));
                }
            }
            changes.shuffle(&mut random);
            for (port, change) in changes {
                let emitted = driver.push(port, chunk(&input, &[change]));
                emitted.iter().for_each(|rows| accumulate(&mut output, rows));
            }
            let kind =
                if random.random_bool(0.4) { BarrierKind::Checkpoint } else { BarrierKind::Plain };
            driver.barrier(kind).iter().for_each(|rows| accumulate(&mut output, rows));
            assert_eq!(output, case.model(&bags), "{:?}, seed {seed}", case.node.kind);
            if kind == BarrierKind::Checkpoint && random.random_bool(0.6) {
                driver.evict(random.random_range(0.0..1.0));
            }
        }
        assert_eq!(driver.spills > 0, driver.allowance.input_bytes == 1, "seed {seed}");
    }
}

#[test]
fn all_kinds_take_updates_with_and_without_a_stream_key() {
    let columns = vec![("k", INT), ("v", INT), ("id", INT)];
    for (kind, stream_key) in KINDS.into_iter().flat_map(|kind| [(kind, vec![]), (kind, vec![2])]) {
        let mut case = JoinCase::new(kind, [columns.clone(), columns.clone()], [&[0], &[0]]);
        (case.node.left.stream_key, case.node.right.stream_key) = (stream_key.clone(), stream_key);
        check_updates(&case, 0..12);
        check_updates(&case.less(1, 4), 12..24);
    }
}

#[test]
fn a_large_key_is_not_loaded() {
    let columns = vec![("k", INT), ("v", INT), ("id", INT)];
    let rows = |ids: std::ops::Range<i64>, weight| {
        let rows = Vec::from_iter(ids.map(|id| (vec![Some(1), Some(1), Some(id)], weight)));
        chunk(&schema(&columns), &rows)
    };
    for (kind, large) in KINDS.into_iter().flat_map(|kind| [(kind, 0), (kind, 1)]) {
        let mut driver =
            JoinCase::new(kind, [columns.clone(), columns.clone()], [&[0], &[0]]).driver();
        (driver.allowance.load_bytes, driver.page_rows) = (1000, 50);
        driver.push(large, rows(0..500, 1));
        for (port, weight) in [(1 - large, 1), (large, -1), (1 - large, -1)] {
            driver.barrier(BarrierKind::Checkpoint);
            driver.evict(0.0);
            driver.push(port, rows(0..1, weight));
            driver.barrier(BarrierKind::Plain);
            assert!(driver.state_rows() <= 2, "{kind:?}: {} rows", driver.state_rows());
        }
    }
}

#[test]
fn all_kinds_with_a_residual() {
    for kind in KINDS {
        let columns = [vec![("k", INT), ("a", INT)], vec![("j", INT), ("b", INT)]];
        check(&JoinCase::new(kind, columns, [&[0], &[0]]).less(1, 3), 0..40, [&[3, 5], &[3, 5]]);
    }
}

#[test]
fn two_keys_that_may_be_null_on_both_sides() {
    for kind in KINDS {
        let columns = [
            vec![("k", INT), ("t", DataType::Utf8), ("a", INT)],
            vec![("u", DataType::Utf8), ("j", INT)],
        ];
        let mut case = JoinCase::new(kind, columns, [&[0, 1], &[1, 0]]);
        case.node.null_equal = true;
        case.node.output = if kind.pairs() { vec![4, 2, 3] } else { vec![2, 0] };
        check(&case, 0..40, [&[2, 2, 3], &[2, 2]]);
    }
}

#[test]
fn append_only_sides_with_a_stream_key() {
    for kind in KINDS {
        let columns =
            [vec![("k", INT), ("a", INT), ("id", INT)], vec![("j", DataType::Int64), ("id", INT)]];
        let mut case = JoinCase::new(kind, columns, [&[0], &[0]]);
        for side in [&mut case.node.left, &mut case.node.right] {
            side.append_only = true;
            side.stream_key = vec![side.schema.fields().len() - 1];
        }
        check(&case, 0..40, [&[4, 3, 1], &[4, 1]]);
    }
}

#[test]
fn a_join_that_explodes_is_streamed() {
    let case = JoinCase::new(
        JoinKind::Full,
        [vec![("k", INT), ("a", INT)], vec![("j", INT), ("b", INT)]],
        [&[0], &[0]],
    );
    let mut driver = case.driver();
    let rows =
        |n: i64| -> Vec<(ModelRow, i64)> { (0..n).map(|i| (vec![Some(1), Some(i)], 1)).collect() };
    let (left, right) = (schema(&case.columns[0]), schema(&case.columns[1]));
    assert_eq!(
        driver.push(0, chunk(&left, &rows(1000))).iter().map(|c| c.num_rows()).sum::<usize>(),
        1000
    );
    let out = driver.push(1, chunk(&right, &rows(100)));
    assert!(out.iter().all(|c| c.num_rows() <= 4096) && out.len() > 25);
    assert_eq!(out.iter().map(|c| c.num_rows()).sum::<usize>(), 100 * 1000 + 1000);
}

#[test]
fn memory_follows_live_rows() {
    let case = JoinCase::new(JoinKind::Full, two_columns(), [&[0], &[0]]);
    let input = schema(&case.columns[0]);
    let mut driver = case.driver();
    let mut peak = 0;
    for round in 0..40 {
        let rows: Vec<(ModelRow, i64)> =
            (0..2000).map(|i| (vec![Some(round * 2000 + i), Some(i)], 1)).collect();
        driver.push(0, chunk(&input, &rows));
        driver.barrier(BarrierKind::Checkpoint);
        driver.push(0, chunk(&input, &rows.into_iter().map(|(r, _)| (r, -1)).collect::<Vec<_>>()));
        driver.barrier(BarrierKind::Checkpoint);
        if round == 10 {
            peak = driver.memory_bytes();
        }
    }
    assert!(driver.memory_bytes() <= peak + (3 << 20), "{} after {peak}", driver.memory_bytes());
}
