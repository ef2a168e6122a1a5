//! Hash aggregate against a naive model: after every barrier, what was emitted sums to the
//! aggregate of all input.

use super::driver::{MemoryTables, OperatorDriver};
use super::rows::{
    ModelBag, ModelRow, TextBag, accumulate, add, chunk, random_changes, schema, table, text,
};
use arrow::datatypes::DataType;
use eddyline_operators::agg::{HashAgg, PartialAgg};
use eddyline_protocol::BarrierKind;
use eddyline_protocol::TableDesc;
use eddyline_protocol::plan::{
    AggCall, AggFunction, AggNode, OrderedSetCall, OrderedSetKind, PartialAggNode,
};
use eddyline_protocol::table::KeyColumn;
use eddyline_types::TableId;
use rand::RngExt;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A test's aggregate over `columns`.
pub struct AggCase {
    pub columns: Vec<(&'static str, DataType)>,
    pub node: AggNode,
}

pub fn call(function: AggFunction, argument: Option<usize>, output: DataType) -> AggCall {
    AggCall { function, argument, distinct: false, filter: None, output, multiset: None }
}

impl AggCase {
    /// Gives every call that needs one a multiset table, shared where it can be.
    pub fn new(
        columns: &[(&'static str, DataType)],
        group: &[usize],
        mut calls: Vec<AggCall>,
        append_only: bool,
    ) -> Self {
        let mut shared = Vec::new();
        for call in &mut calls {
            if call.distinct
                || matches!(call.function, AggFunction::OrderedSet(_))
                || call.function.reads_order() && !append_only
            {
                let values = (call.argument, (!call.distinct).then_some(call.filter));
                shared.push(values);
                call.multiset = shared
                    .iter()
                    .position(|other| *other == values)
                    .map(|at| TableId(2 + at as u32));
            }
        }
        let node = AggNode {
            group: group.to_vec(),
            calls,
            append_only,
            state: TableId(1),
            closes: None,
            partial_input: None,
        };
        AggCase { columns: columns.to_vec(), node }
    }

    pub fn tables(&self) -> MemoryTables {
        let keys = self.node.group.len();
        let mut columns: Vec<arrow::datatypes::Field> =
            self.node.group.iter().map(|c| self.field(*c)).collect();
        let mut tables = Vec::new();
        for (i, call) in self.node.calls.iter().enumerate() {
            if let (Some(id), Some(argument)) = (call.multiset, call.argument)
                && self.node.calls[..i].iter().all(|earlier| earlier.multiset != call.multiset)
            {
                let mut fields = columns.clone();
                fields.push(self.field(argument).with_name("value"));
                let weight = arrow::datatypes::Field::new("_weight", DataType::Int64, false);
                fields.extend(
                    AggCall::filters_of(&self.node.calls, id).iter().map(|_| weight.clone()),
                );
                tables.push(desc(id, &format!("values_{i}"), fields, keys + 1, keys));
            }
        }
        columns.push(arrow::datatypes::Field::new("_count", DataType::Int64, false));
        for (i, call) in self.node.calls.iter().enumerate() {
            let argument = call.argument.map(|c| self.columns[c].1.clone());
            columns.extend(call.state_fields(i, argument.as_ref()).unwrap());
        }
        tables.push(desc(self.node.state, "groups", columns, keys, keys));
        MemoryTables::new(tables)
    }

    fn field(&self, column: usize) -> arrow::datatypes::Field {
        arrow::datatypes::Field::new(self.columns[column].0, self.columns[column].1.clone(), true)
    }

    pub fn driver(&self) -> OperatorDriver {
        let mut output: Vec<(&str, DataType)> =
            self.node.group.iter().map(|c| self.columns[*c].clone()).collect();
        let names = ["a", "b", "c", "d", "e", "f", "g", "h"];
        output.extend(self.node.calls.iter().zip(names).map(|(c, n)| (n, c.output.clone())));
        let (mut input, output, mut node) =
            (schema(&self.columns), schema(&output), self.node.clone());
        if node.partial_input.is_some() {
            (input, node.group) =
                (self.tables().desc(node.state).schema, (0..node.group.len()).collect());
        }
        OperatorDriver::started(self.tables(), move |tables| {
            Box::new(
                HashAgg::new(&node, &input, output.clone(), &|id| Ok(tables.desc(id))).unwrap(),
            )
        })
    }

    fn in_two_phases(mut self) -> Self {
        self.node.partial_input = Some(schema(&self.columns));
        self
    }

    fn first_phase(&self) -> OperatorDriver {
        let node =
            PartialAggNode { group: self.node.group.clone(), calls: self.node.calls.clone() };
        let (input, output) = (schema(&self.columns), self.tables().desc(self.node.state).schema);
        OperatorDriver::started(MemoryTables::new(Vec::new()), move |_| {
            Box::new(PartialAgg::new(&node, &input, &output).unwrap())
        })
    }

    /// The aggregate of a bag.
    fn model(&self, bag: &ModelBag) -> TextBag {
        let mut groups: BTreeMap<ModelRow, Vec<(&ModelRow, i64)>> = BTreeMap::new();
        if self.node.group.is_empty() {
            groups.insert(Vec::new(), Vec::new());
        }
        for (row, weight) in bag {
            groups
                .entry(self.node.group.iter().map(|c| row[*c]).collect())
                .or_default()
                .push((row, *weight));
        }
        let mut result = TextBag::new();
        for (key, rows) in groups {
            let mut cells: Vec<String> = self
                .node
                .group
                .iter()
                .zip(&key)
                .map(|(c, v)| text(&self.columns[*c].1, *v))
                .collect();
            cells.extend(self.node.calls.iter().map(|call| self.value(call, &rows)));
            add(&mut result, cells, 1);
        }
        result
    }

    fn value(&self, call: &AggCall, rows: &[(&ModelRow, i64)]) -> String {
        let mut values: Vec<(i64, i64)> = Vec::new();
        for (row, weight) in rows
            .iter()
            .filter(|(row, _)| call.filter.is_none_or(|f| row[f].is_some_and(|v| v % 2 == 0)))
        {
            let second = if let AggFunction::CoMoment(column) = call.function {
                row[column]
            } else {
                Some(0)
            };
            let pair = call.argument.map_or(Some(0), |argument| row[argument]).zip(second);
            values
                .extend(pair.iter().flat_map(|pair| std::iter::repeat_n(*pair, *weight as usize)));
        }
        if call.distinct {
            values.sort();
            values.dedup();
        }
        super::agg_model::model(
            call.function,
            &call.argument.map_or(INT, |c| self.columns[c].1.clone()),
            &values,
        )
    }
}

fn desc(
    id: TableId,
    name: &str,
    fields: Vec<arrow::datatypes::Field>,
    keys: usize,
    distribution: usize,
) -> TableDesc {
    let mut desc = table(id.0, name, &[], &[], 0);
    desc.schema = Arc::new(arrow::datatypes::Schema::new(fields));
    desc.key = (0..keys).map(KeyColumn::ascending).collect();
    desc.distribution = distribution;
    desc
}

/// Random histories with barriers, checkpoints and crashes.
fn check(case: &AggCase, seeds: std::ops::Range<u64>) {
    let input = schema(&case.columns);
    for seed in seeds {
        let mut random = eddyline_env::random::seeded(seed);
        let (mut driver, mut partial) = (
            case.driver().limited(seed),
            case.node.partial_input.as_ref().map(|_| case.first_phase()),
        );
        let (mut bag, mut output) = (ModelBag::new(), TextBag::new());
        let mut saved = (bag.clone(), output.clone());
        let ranges: Vec<i64> = case
            .columns
            .iter()
            .enumerate()
            .map(|(c, _)| if case.node.group.contains(&c) { 4 } else { 6 })
            .collect();
        for epoch in 0..12 {
            for _ in 0..random.random_range(0..3) {
                let count = random.random_range(1..20);
                let changes =
                    random_changes(&mut random, &mut bag, &ranges, count, case.node.append_only);
                assert!(
                    partial
                        .as_mut()
                        .unwrap_or(&mut driver)
                        .push(0, chunk(&input, &changes))
                        .is_empty()
                );
            }
            for sums in partial.iter_mut().flat_map(|partial| partial.barrier(BarrierKind::Plain)) {
                assert!(driver.push(0, sums).is_empty());
            }
            let kind = if random.random_range(0..3) == 0 {
                BarrierKind::Checkpoint
            } else {
                BarrierKind::Plain
            };
            driver.barrier(kind).iter().for_each(|c| accumulate(&mut output, c));
            assert_eq!(output, case.model(&bag), "seed {seed}, epoch {epoch}");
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

const INT: DataType = DataType::Int64;

fn every_call(value: usize, data_type: DataType, flag: usize) -> Vec<AggCall> {
    let filtered = |call: AggCall| AggCall { filter: Some(flag), ..call };
    let distinct = |call: AggCall| AggCall { distinct: true, ..call };
    vec![
        call(AggFunction::Count, None, INT),
        filtered(call(AggFunction::Count, None, INT)),
        filtered(call(AggFunction::Sum, Some(value), data_type.clone())),
        distinct(call(AggFunction::Sum, Some(value), data_type.clone())),
        call(AggFunction::Min, Some(value), data_type.clone()),
        filtered(call(AggFunction::Max, Some(value), data_type)),
        distinct(filtered(call(AggFunction::Count, Some(value), INT))),
        call(AggFunction::Avg, Some(value), DataType::Float64),
    ]
}

#[test]
fn numbers_by_one_integer_key() {
    for data_type in [INT, DataType::Float64, DataType::Decimal128(12, 2)] {
        let columns = [("k", INT), ("v", data_type.clone()), ("f", DataType::Boolean)];
        let mut calls = every_call(1, data_type.clone(), 2);
        if matches!(data_type, DataType::Decimal128(_, _)) {
            calls.pop();
        }
        check(&AggCase::new(&columns, &[0], calls, false), 0..60);
    }
}

#[test]
fn percentiles_and_modes_share_the_values_of_extremes() {
    let set = |kind, descending, of: &DataType| {
        call(AggFunction::OrderedSet(OrderedSetCall { kind, descending }), Some(1), of.clone())
    };
    for (of, append_only) in
        [(DataType::Float64, false), (DataType::Float64, true), (DataType::Utf8, false)]
    {
        let mut calls = vec![call(AggFunction::Max, Some(1), of.clone())];
        for descending in [false, true] {
            calls.push(set(OrderedSetKind::Mode, descending, &of));
            calls.push(AggCall {
                filter: descending.then_some(2),
                ..set(OrderedSetKind::Discrete(0.25f64.to_bits()), descending, &of)
            });
            calls.extend(
                of.is_floating()
                    .then(|| set(OrderedSetKind::Continuous(0.75f64.to_bits()), descending, &of)),
            );
        }
        check(
            &AggCase::new(
                &[("k", INT), ("v", of), ("f", DataType::Boolean)],
                &[0],
                calls,
                append_only,
            ),
            0..40,
        );
    }
}

#[test]
fn two_phases_give_the_result_of_one() {
    let columns = [
        ("x", DataType::Float64),
        ("y", DataType::Float64),
        ("v", INT),
        ("k", DataType::Utf8),
        ("f", DataType::Boolean),
    ];
    for (group, append_only) in [(&[3, 2][..], false), (&[2], true), (&[], false)] {
        let mut calls = vec![
            call(AggFunction::Count, None, INT),
            call(AggFunction::CoMoment(1), Some(0), DataType::Float64),
            AggCall {
                filter: Some(4),
                ..call(AggFunction::CoMoment(0), Some(0), DataType::Float64)
            },
            call(AggFunction::Avg, Some(0), DataType::Float64),
            call(AggFunction::Sum, Some(2), INT),
            call(AggFunction::BoolOr, Some(4), DataType::Boolean),
        ];
        if append_only {
            calls.extend([
                call(AggFunction::Max, Some(3), DataType::Utf8),
                call(AggFunction::Min, Some(2), INT),
            ]);
        }
        check(&AggCase::new(&columns, group, calls.clone(), append_only), 0..30);
        check(&AggCase::new(&columns, group, calls, append_only).in_two_phases(), 0..30);
    }
}

#[test]
fn groups_that_do_not_repeat_pass_the_first_phase_at_once() {
    let case = AggCase::new(
        &[("k", INT), ("v", INT)],
        &[0],
        vec![call(AggFunction::Sum, Some(1), INT)],
        false,
    )
    .in_two_phases();
    let (input, mut partial, mut driver) =
        (schema(&case.columns), case.first_phase(), case.driver());
    let (mut bag, mut output) = (ModelBag::new(), TextBag::new());
    for keys in [0..9000, 8990..9010] {
        let rows: Vec<(ModelRow, i64)> = keys.map(|k| (vec![Some(k), Some(k % 7)], 2)).collect();
        rows.iter().for_each(|(row, weight)| *bag.entry(row.clone()).or_default() += weight);
        partial
            .push(0, chunk(&input, &rows))
            .into_iter()
            .for_each(|sums| assert!(driver.push(0, sums).is_empty()));
    }
    assert!(partial.barrier(BarrierKind::Plain).is_empty());
    driver.barrier(BarrierKind::Plain).iter().for_each(|c| accumulate(&mut output, c));
    assert_eq!(output, case.model(&bag));
}

#[test]
fn distinct_calls_over_append_only_input() {
    check(
        &AggCase::new(
            &[("k", INT), ("v", INT), ("f", DataType::Boolean)],
            &[0],
            every_call(1, INT, 2),
            true,
        ),
        0..60,
    );
}

#[test]
fn append_only_extremes_need_no_multiset() {
    let columns = [("k", DataType::Int32), ("v", INT), ("s", DataType::Utf8)];
    let calls = vec![
        call(AggFunction::Min, Some(1), INT),
        call(AggFunction::Max, Some(1), INT),
        call(AggFunction::Min, Some(2), DataType::Utf8),
        call(AggFunction::Max, Some(2), DataType::Utf8),
    ];
    check(&AggCase::new(&columns, &[0], calls, true), 0..60);
}

#[test]
fn text_and_boolean_by_two_keys() {
    let columns =
        [("a", DataType::Utf8), ("b", INT), ("s", DataType::Utf8), ("f", DataType::Boolean)];
    let calls = vec![
        call(AggFunction::Min, Some(2), DataType::Utf8),
        call(AggFunction::Max, Some(2), DataType::Utf8),
        AggCall { distinct: true, ..call(AggFunction::Count, Some(2), INT) },
        call(AggFunction::BoolAnd, Some(3), DataType::Boolean),
        call(AggFunction::BoolOr, Some(3), DataType::Boolean),
    ];
    check(&AggCase::new(&columns, &[0, 1], calls, false), 0..60);
}

#[test]
fn a_global_aggregate_always_has_one_row() {
    let columns = [("v", INT), ("f", DataType::Boolean)];
    check(&AggCase::new(&columns, &[], every_call(0, INT, 1), false), 0..60);
    let mut driver =
        AggCase::new(&columns, &[], vec![call(AggFunction::Count, None, INT)], false).driver();
    assert_eq!(driver.barrier(BarrierKind::Plain).len(), 1);
    assert!(driver.barrier(BarrierKind::Checkpoint).is_empty());
}

#[test]
fn groups_may_be_out_of_memory() {
    for data_type in [INT, DataType::Float64, DataType::Decimal128(12, 2)] {
        let columns =
            [("k", DataType::Utf8), ("l", INT), ("v", data_type.clone()), ("f", DataType::Boolean)];
        let mut calls = vec![
            call(AggFunction::Count, None, INT),
            AggCall { filter: Some(3), ..call(AggFunction::Count, None, INT) },
            call(AggFunction::Sum, Some(2), data_type.clone()),
            call(AggFunction::BoolAnd, Some(3), DataType::Boolean),
        ];
        check(&AggCase::new(&columns, &[0, 1], calls.clone(), false), 0..60);
        calls.extend([
            call(AggFunction::Max, Some(2), data_type),
            call(AggFunction::Min, Some(0), DataType::Utf8),
        ]);
        check(&AggCase::new(&columns, &[1], calls, true), 0..60);
    }
}

#[test]
fn what_is_evicted_is_the_longest_unchanged() {
    let case = AggCase::new(
        &[("k", INT), ("v", INT)],
        &[0],
        vec![call(AggFunction::Sum, Some(1), INT)],
        false,
    );
    let input = schema(&case.columns);
    let mut driver = case.driver();
    let rows = |keys: std::ops::Range<i64>| {
        keys.map(|k| (vec![Some(k), Some(1)], 1)).collect::<Vec<(ModelRow, i64)>>()
    };
    for epoch in 0..4 {
        driver.push(0, chunk(&input, &rows(epoch * 1000..(epoch + 1) * 1000)));
        driver.barrier(BarrierKind::Checkpoint);
    }
    let before = driver.memory_bytes();
    driver.evict(0.5);
    assert!(
        (1900..=2000).contains(&driver.state_rows()) && driver.memory_bytes() < before * 6 / 10,
        "{}",
        driver.state_rows()
    );
    // The newest groups are resident, so nothing is read.
    driver.push(0, chunk(&input, &rows(3000..4000)));
    let out = driver.barrier(BarrierKind::Checkpoint);
    assert!((1900..=2000).contains(&driver.state_rows()));
    assert_eq!(out.iter().map(eddyline_types::Chunk::num_rows).sum::<usize>(), 2000);
    driver.push(0, chunk(&input, &rows(0..1000)));
    assert_eq!(
        driver
            .barrier(BarrierKind::Checkpoint)
            .iter()
            .map(eddyline_types::Chunk::num_rows)
            .sum::<usize>(),
        2000
    );
}

#[test]
fn distinct_rows_have_no_calls() {
    check(&AggCase::new(&[("a", INT), ("b", DataType::Utf8)], &[0, 1], Vec::new(), false), 0..60);
}

#[test]
fn a_sum_out_of_range_is_null_and_recorded_once() {
    let case = AggCase::new(
        &[("k", INT), ("v", INT)],
        &[0],
        vec![call(AggFunction::Sum, Some(1), INT)],
        false,
    );
    let input = schema(&case.columns);
    let mut driver = case.driver();
    let mut output = TextBag::new();
    let mut epoch = |driver: &mut OperatorDriver, rows: &[(ModelRow, i64)]| {
        driver.push(0, chunk(&input, rows));
        driver.barrier(BarrierKind::Checkpoint).iter().for_each(|c| accumulate(&mut output, c));
        output.keys().map(|k| k.join(",")).collect::<Vec<_>>()
    };
    let big = vec![Some(1), Some(i64::MAX)];
    assert_eq!(epoch(&mut driver, &[(big.clone(), 1)]), [format!("1,{}", i64::MAX)]);
    assert_eq!(epoch(&mut driver, &[(big.clone(), 1)]), ["1,NULL"]);
    assert_eq!(epoch(&mut driver, &[(big.clone(), 1)]), ["1,NULL"]);
    assert_eq!(driver.errors.len(), 1);
    assert_eq!(driver.errors[0].sqlstate, "22003");
    assert_eq!(driver.errors[0].row.as_deref(), Some(r#"{"k":1}"#));
    assert_eq!(epoch(&mut driver, &[(big, -2)]), [format!("1,{}", i64::MAX)]);
}

#[test]
fn float_sums_forget_what_was_retracted() {
    use arrow::array::{Float64Array, Int64Array, RecordBatch};
    let case = AggCase::new(
        &[("k", INT), ("v", DataType::Float64)],
        &[0],
        vec![call(AggFunction::Sum, Some(1), DataType::Float64)],
        false,
    );
    let input = schema(&case.columns);
    let mut driver = case.driver();
    let mut output = TextBag::new();
    let mut epoch = |driver: &mut OperatorDriver, values: &[f64], weight: i64| {
        let keys = Int64Array::from(vec![1; values.len()]);
        let batch = RecordBatch::try_new(
            input.clone(),
            vec![Arc::new(keys), Arc::new(Float64Array::from(values.to_vec()))],
        )
        .unwrap();
        driver
            .push(0, eddyline_types::Chunk::compacted(batch, vec![weight; values.len()]).unwrap());
        driver.barrier(BarrierKind::Plain).iter().for_each(|c| accumulate(&mut output, c));
        output.keys().map(|k| k[1].clone()).collect::<Vec<_>>()
    };
    assert_eq!(epoch(&mut driver, &[1e20, 0.5, f64::NAN, f64::INFINITY], 1), ["NaN"]);
    assert_eq!(epoch(&mut driver, &[f64::NAN], -1), ["inf"]);
    assert_eq!(epoch(&mut driver, &[f64::INFINITY, 1e20], -1), ["0.5"]);
}

#[test]
fn memory_follows_live_groups() {
    let case = AggCase::new(
        &[("k", DataType::Utf8), ("v", INT)],
        &[0],
        vec![call(AggFunction::Count, None, INT)],
        false,
    );
    let input = schema(&case.columns);
    let mut driver = case.driver();
    let mut peak = 0;
    for round in 0..40 {
        let rows: Vec<(ModelRow, i64)> =
            (0..2000).map(|i| (vec![Some(round * 2000 + i), Some(1)], 1)).collect();
        driver.push(0, chunk(&input, &rows));
        driver.barrier(BarrierKind::Checkpoint);
        let gone: Vec<(ModelRow, i64)> = rows.into_iter().map(|(r, _)| (r, -1)).collect();
        driver.push(0, chunk(&input, &gone));
        driver.barrier(BarrierKind::Checkpoint);
        if round == 10 {
            peak = driver.memory_bytes();
        }
    }
    assert!(driver.memory_bytes() <= peak + (3 << 20), "{} after {peak}", driver.memory_bytes());
    assert_eq!(driver.tables.batch(TableId(1)).num_rows(), 0);
}
