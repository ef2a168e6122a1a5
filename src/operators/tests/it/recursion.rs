//! Reachable pairs of a graph against a naive search: after every barrier, what was emitted sums to
//! the closure, however edges come and go.

use super::driver::{MemoryTables, OperatorDriver};
use super::rows::{
    ModelBag, ModelRow, TextBag, accumulate, add, chunk, random_changes, schema, table, text,
};
use arrow::datatypes::DataType;
use eddyline_operators::join::HashJoin;
use eddyline_operators::recursion::{RecursionOperator, RecursiveTerm, TermStep};
use eddyline_protocol::BarrierKind;
use eddyline_protocol::plan::{JoinKind, JoinNode, JoinSide, RecursionNode};
use eddyline_types::{EdgeId, TableId};
use rand::RngExt;

const INT: DataType = DataType::Int64;
const PAIR: [(&str, DataType); 2] = [("a", INT), ("b", INT)];
const WITH_ROUND: [(&str, DataType); 3] = [("a", INT), ("b", INT), ("_round", INT)];

/// Pairs of the first bag, and (a, c) for each (a, b) of the result and (b, c) of the second.
fn driver(distinct: bool, max_rounds: u64, max_rows: u64) -> OperatorDriver {
    let side = |columns: &[(&str, DataType)], key: usize, id: u32| JoinSide {
        edge: EdgeId(id),
        schema: schema(columns),
        keys: vec![key],
        stream_key: Vec::new(),
        append_only: false,
        state: TableId(id),
    };
    let (left, right) = (side(&WITH_ROUND, 1, 1), side(&PAIR, 0, 2));
    let join = JoinNode {
        kind: JoinKind::Inner,
        left,
        right,
        null_equal: false,
        residual: None,
        output: vec![0, 4, 2],
    };
    let node = RecursionNode { first: EdgeId(1), distinct, steps: Vec::new(), state: TableId(3) };
    let mut state = PAIR.to_vec();
    if !distinct {
        state.push(("_level", INT));
    }
    let key: Vec<usize> = (0..state.len()).collect();
    state.extend(["_held", "_founded", "_other", "_round", "_latest"].map(|name| (name, INT)));
    let weighted = |columns: &[(&'static str, DataType)]| {
        columns.iter().cloned().chain([("_weight", INT)]).collect::<Vec<_>>()
    };
    let tables = MemoryTables::new([
        table(1, "left", &weighted(&WITH_ROUND), &[1, 0, 2], 0),
        table(2, "right", &weighted(&PAIR), &[0, 1], 0),
        table(3, "rows", &state, &key, 0),
    ]);
    OperatorDriver::started(tables, move |tables| {
        let find = |id| Ok(tables.desc(id));
        let operator =
            Box::new(HashJoin::new(&join, schema(&WITH_ROUND), &find).unwrap().fully_resident());
        let term = RecursiveTerm::new(vec![TermStep {
            port: 0,
            other: Some(1),
            tables: vec![TableId(1), TableId(2)],
            operator,
        }]);
        Box::new(
            RecursionOperator::new(&node, &schema(&PAIR), term, &find)
                .unwrap()
                .with_limits(max_rounds, max_rows),
        )
    })
}

fn model(first: &ModelBag, edges: &ModelBag, distinct: bool, max_rounds: u64) -> TextBag {
    let (mut result, mut newest) = (ModelBag::new(), first.clone());
    for _ in 0..=max_rounds {
        if distinct {
            newest.retain(|row, _| !result.contains_key(row));
            newest.values_mut().for_each(|w| *w = 1);
        }
        let mut next = ModelBag::new();
        for (row, weight) in &newest {
            add(&mut result, row.clone(), *weight);
            for (edge, count) in edges.iter().filter(|(e, _)| e[0].is_some() && e[0] == row[1]) {
                add(&mut next, vec![row[0], edge[1]], weight * count);
            }
        }
        newest = next;
    }
    let cells = |row: &ModelRow| row.iter().map(|v| text(&INT, *v)).collect();
    result.iter().map(|(row, weight)| (cells(row), *weight)).collect()
}

#[test]
fn what_is_reachable_follows_every_change_of_the_graph() {
    for seed in 0..400 {
        let mut random = eddyline_env::random::seeded(seed);
        let distinct = random.random_range(0..4) > 0;
        let max_rounds = if distinct { 100 } else { 3 };
        let nodes = random.random_range(2..9);
        let mut driver = driver(distinct, max_rounds, u64::MAX);
        let (mut first, mut edges, mut output) = (ModelBag::new(), ModelBag::new(), TextBag::new());
        let mut saved = (first.clone(), edges.clone(), output.clone());
        for epoch in 0..12 {
            for port in [1, 0] {
                let count = random.random_range(0..if distinct { 8 } else { 4 });
                let bag = if port == 0 { &mut first } else { &mut edges };
                let changes = random_changes(&mut random, bag, &[nodes, nodes], count, false);
                for part in changes.chunks(3) {
                    let out = driver.push(port, chunk(&schema(&PAIR), part));
                    assert!(out.is_empty(), "the result follows at the barrier");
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
                model(&first, &edges, distinct, max_rounds),
                "seed {seed}, epoch {epoch}, distinct {distinct}"
            );
            if kind == BarrierKind::Checkpoint {
                saved = (first.clone(), edges.clone(), output.clone());
            } else if random.random_range(0..4) == 0 {
                driver.recover();
                (first, edges, output) = saved.clone();
            }
        }
        assert!(!distinct || driver.errors.is_empty(), "closures end");
    }
}

/// A cycle under UNION ALL is truncated with an error record. The result is correct again once the
/// cycle is removed.
#[test]
fn a_recursion_without_end_is_cut_and_recovers() {
    let row = |a: i64, b: i64, weight: i64| (vec![Some(a), Some(b)], weight);
    let mut driver = driver(false, 50, u64::MAX);
    let mut output = TextBag::new();
    driver.push(0, chunk(&schema(&PAIR), &[row(1, 1, 1)]));
    driver.push(1, chunk(&schema(&PAIR), &[row(1, 2, 1), row(2, 1, 1), row(2, 3, 1)]));
    driver.barrier(BarrierKind::Checkpoint).iter().for_each(|c| accumulate(&mut output, c));
    assert_eq!(output.values().sum::<i64>(), 76, "51 levels on the circle, 25 ways out of it");
    let [error] = driver.errors.as_slice() else { panic!("one record: {:?}", driver.errors) };
    assert_eq!((error.kind.as_str(), error.sqlstate.as_str()), ("recursion", "54000"));
    driver.recover();
    driver.push(1, chunk(&schema(&PAIR), &[row(2, 1, -1)]));
    driver.barrier(BarrierKind::Plain).iter().for_each(|c| accumulate(&mut output, c));
    let left: Vec<_> = output.iter().map(|(row, weight)| (row.join(" "), *weight)).collect();
    assert_eq!(left, [("1 1".to_string(), 1), ("1 2".to_string(), 1), ("1 3".to_string(), 1)]);
}

/// Rows beyond the per-epoch limit are omitted, and appear once the input shrinks.
#[test]
fn what_was_left_out_comes_when_there_is_room() {
    for seed in 0..200 {
        let mut random = eddyline_env::random::seeded(seed);
        let distinct = random.random_range(0..2) == 0;
        let mut driver = driver(distinct, 40, 60);
        let (mut first, mut edges, mut output) = (ModelBag::new(), ModelBag::new(), TextBag::new());
        add(&mut first, vec![Some(0), Some(0)], 1);
        driver.push(0, chunk(&schema(&PAIR), &[(vec![Some(0), Some(0)], 1)]));
        for _ in 0..4 {
            let changes = random_changes(&mut random, &mut edges, &[9, 9], 12, false);
            driver.push(1, chunk(&schema(&PAIR), &changes));
            driver.barrier(BarrierKind::Checkpoint).iter().for_each(|c| accumulate(&mut output, c));
            if random.random_range(0..3) == 0 {
                driver.recover();
            }
        }
        // Few edges remain, and no cycles.
        let ends: Vec<ModelRow> =
            edges.keys().filter(|e| e[0].is_some() && e[0] < e[1]).take(5).cloned().collect();
        let left = |edge: &ModelRow| i64::from(ends.contains(edge));
        let gone: Vec<(ModelRow, i64)> =
            edges.iter().map(|(e, w)| (e.clone(), left(e) - w)).filter(|(_, w)| *w != 0).collect();
        gone.iter().for_each(|(edge, weight)| add(&mut edges, edge.clone(), *weight));
        driver.push(1, chunk(&schema(&PAIR), &gone));
        driver.barrier(BarrierKind::Plain).iter().for_each(|c| accumulate(&mut output, c));
        assert_eq!(output, model(&first, &edges, distinct, 40), "seed {seed}, distinct {distinct}");
    }
}
