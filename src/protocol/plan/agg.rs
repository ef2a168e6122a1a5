//! Hash aggregate: groups, calls and the layout of their state.

use super::OperatorDescription;
use super::ValueUses;
use super::ids::PlanIdMut;
use crate::LostState;
use crate::codec::since;
use arrow::datatypes::{DataType, Field, SchemaRef};
use eddyline_types::TableId;
use serde::{Deserialize, Serialize};

/// Hash aggregate. Output columns: the group columns, then one per call. A group exists while its
/// row count is > 0; without group columns there is always exactly one output row.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AggNode {
    /// Group columns (positions in the input). Empty: one global group.
    pub group: Vec<usize>,
    pub calls: Vec<AggCall>,
    /// The input never retracts: min and max need no multiset.
    pub append_only: bool,
    /// Table of groups: the group columns (key, in order), `_count int64` (rows), then the
    /// accumulator columns of each call as [`AggCall::state_fields`] gives them. A row is there
    /// while its group has rows (or, for the global group, always).
    pub state: TableId,
    /// EMIT ON WINDOW CLOSE: a position among the group columns, and its watermark. Each group is
    /// emitted once, when that has passed it. No call has a multiset.
    #[serde(deserialize_with = "since::<13, _, _>")]
    pub closes: Option<(usize, super::TimeBound)>,
    /// The input is the output of a [`PartialAggNode`] over rows of this schema, to which the
    /// columns of the calls refer.
    #[serde(deserialize_with = "since::<16, _, _>")]
    pub partial_input: Option<SchemaRef>,
}

/// The first phase of a two-phase aggregate. Its output has the columns of the table of groups, and
/// several rows of a group add up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartialAggNode {
    /// Group columns (positions in the input).
    pub group: Vec<usize>,
    /// No call has a multiset.
    pub calls: Vec<AggCall>,
}

/// One aggregate of a `HashAgg`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AggCall {
    pub function: AggFunction,
    /// Input column; `None` only for `count(*)`.
    pub argument: Option<usize>,
    /// Count each distinct value once.
    pub distinct: bool,
    /// Boolean column: only rows where it is true count.
    pub filter: Option<usize>,
    /// Type of the result (sum: the argument's wide type; avg: float64 or decimal).
    pub output: DataType,
    /// Multiset of values per group, for DISTINCT, retractable min/max and ordered-set aggregates:
    /// rows `(group columns, value, weights int64)` keyed by all but the weights, distributed by
    /// the group columns. Calls over one argument may share it; it has one weight for each of
    /// [`AggCall::filters_of`], and only DISTINCT has several. A call without one and with
    /// `distinct` is refused (min, max, bool_and and bool_or need no `distinct`).
    pub multiset: Option<TableId>,
}

impl AggCall {
    fn value_uses(calls: &[AggCall]) -> ValueUses<'static> {
        use AggFunction::{Count, Max, Min};
        let summing = calls.iter().filter(|call| !matches!(call.function, Count | Min | Max));
        ValueUses { exprs: Vec::new(), summed: summing.filter_map(|call| call.argument).collect() }
    }

    /// The different filters of the calls that share a multiset, in the order of its weights.
    pub fn filters_of(calls: &[AggCall], multiset: TableId) -> Vec<Option<usize>> {
        let mut filters = Vec::new();
        for call in calls.iter().filter(|call| call.multiset == Some(multiset)) {
            if !filters.contains(&call.filter) {
                filters.push(call.filter);
            }
        }
        filters
    }

    /// Accumulator columns of this call in the group's state row; `index` is its position among the
    /// calls, `argument` the type of its input column.
    /// Sums are exact: 128 bits for integers (as decimal(38,0)), 256 for decimals; float sums keep
    /// the compensation, count NaN and infinities apart and carry what is beyond the range.
    /// A call with a multiset has none. `None`: the function does not take the type.
    pub fn state_fields(&self, index: usize, argument: Option<&DataType>) -> Option<Vec<Field>> {
        let field = |name: &str, data_type: DataType, nullable: bool| {
            Field::new(format!("_{index}_{name}"), data_type, nullable)
        };
        let int = |name: &str| field(name, DataType::Int64, false);
        let sum = |argument: &DataType| match argument {
            t if t.is_integer() => {
                Some(vec![field("sum", DataType::Decimal128(38, 0), false), int("count")])
            }
            DataType::Decimal128(_, scale) | DataType::Decimal256(_, scale) => {
                Some(vec![field("sum", DataType::Decimal256(76, *scale), false), int("count")])
            }
            DataType::Float32 | DataType::Float64 => {
                let float = |name: &str| field(name, DataType::Float64, false);
                Some(vec![
                    float("sum"),
                    float("rest"),
                    int("nan"),
                    int("inf"),
                    int("neg_inf"),
                    int("count"),
                    int("carry"),
                ])
            }
            t if eddyline_types::vector::is_vector(t)
                || *t == eddyline_types::sql_types::NUMERIC =>
            {
                Some(vec![field("sums", DataType::Binary, false)])
            }
            _ => None,
        };
        let fields = match self.function {
            AggFunction::Count => vec![int("count")],
            AggFunction::Sum | AggFunction::Avg => sum(argument?)?,
            AggFunction::Min | AggFunction::Max => vec![field("value", self.output.clone(), true)],
            AggFunction::BoolAnd | AggFunction::BoolOr => match argument? {
                DataType::Boolean => vec![int("true"), int("false")],
                _ => return None,
            },
            AggFunction::OrderedSet(_) => Vec::new(),
            AggFunction::CoMoment(_) => {
                vec![field("sums", DataType::Binary, false), int("count"), int("not_finite")]
            }
        };
        Some(if self.multiset.is_some() { Vec::new() } else { fields })
    }
}

/// The aggregate functions that have their own incremental form.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AggFunction {
    Count,
    Sum,
    Avg,
    Min,
    Max,
    BoolAnd,
    BoolOr,
    OrderedSet(OrderedSetCall),
    /// `regr_sxy` of the argument and this column, both doubles.
    CoMoment(usize),
}

/// A function of a group's values in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrderedSetCall {
    pub kind: OrderedSetKind,
    /// WITHIN GROUP (ORDER BY .. DESC).
    pub descending: bool,
}

/// The ordered-set aggregates. A fraction is the bits of a double between 0 and 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OrderedSetKind {
    /// `mode()`.
    Mode,
    /// `percentile_disc(fraction)`.
    Discrete(u64),
    /// `percentile_cont(fraction)` of doubles.
    Continuous(u64),
}

impl AggFunction {
    /// Its name in SQL.
    pub fn name(self) -> &'static str {
        match self {
            AggFunction::Count => "count",
            AggFunction::Sum => "sum",
            AggFunction::Avg => "avg",
            AggFunction::Min => "min",
            AggFunction::Max => "max",
            AggFunction::BoolAnd => "bool_and",
            AggFunction::BoolOr => "bool_or",
            AggFunction::OrderedSet(OrderedSetCall { kind: OrderedSetKind::Mode, .. }) => "mode",
            AggFunction::OrderedSet(OrderedSetCall {
                kind: OrderedSetKind::Discrete(_), ..
            }) => "percentile_disc",
            AggFunction::OrderedSet(OrderedSetCall {
                kind: OrderedSetKind::Continuous(_), ..
            }) => "percentile_cont",
            AggFunction::CoMoment(_) => "regr_sxy",
        }
    }

    /// Whether its multiset, if it has one, is kept in order.
    pub fn reads_order(self) -> bool {
        matches!(self, AggFunction::Min | AggFunction::Max | AggFunction::OrderedSet(_))
    }
}

impl AggNode {
    /// Its state tables, with what each is for.
    pub fn state_tables(&self) -> Vec<(&'static str, TableId)> {
        let values: std::collections::BTreeSet<TableId> =
            self.calls.iter().filter_map(|c| c.multiset).collect();
        std::iter::once(("state table", self.state))
            .chain(values.into_iter().map(|t| ("values table", t)))
            .collect()
    }
}

impl OperatorDescription for AggNode {
    fn name(&self) -> &'static str {
        "HashAgg"
    }

    fn ids_mut(&mut self, visit: &mut dyn FnMut(PlanIdMut<'_>)) {
        visit(PlanIdMut::Table(&mut self.state));
        self.calls
            .iter_mut()
            .filter_map(|c| c.multiset.as_mut())
            .for_each(|t| visit(PlanIdMut::Table(t)));
    }

    fn state_text(&self) -> Option<String> {
        let tables =
            Vec::from_iter(self.state_tables().iter().map(|(what, id)| format!("{what} {id}")));
        Some(format!(
            "{}{}",
            tables.join(", "),
            if self.append_only { "; append only" } else { "" }
        ))
    }

    fn state_bound(&self) -> Option<&'static str> {
        self.closes.as_ref().map(|_| "bounded by the watermark")
    }

    fn irrecoverable_state(&self) -> Option<LostState> {
        None
    }

    fn value_uses(&self) -> Option<ValueUses<'_>> {
        // The calls of a final phase refer to the input of the first.
        let calls = if self.partial_input.is_some() { &[][..] } else { &self.calls };
        Some(AggCall::value_uses(calls))
    }
}

impl OperatorDescription for PartialAggNode {
    fn name(&self) -> &'static str {
        "PartialAgg"
    }

    fn irrecoverable_state(&self) -> Option<LostState> {
        None
    }

    fn value_uses(&self) -> Option<ValueUses<'_>> {
        Some(AggCall::value_uses(&self.calls))
    }
}
