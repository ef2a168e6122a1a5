//! Estimates the rows of a logical plan.

use super::RelationStatistics;
use crate::CompiledExpr;
use crate::walk::WalkTree;
use arrow::array::{ArrayRef, AsArray, RecordBatch};
use arrow::datatypes::{Field, Schema};
use datafusion::common::{DFSchema, JoinType};
use datafusion::logical_expr::utils::split_conjunction;
use datafusion::logical_expr::{
    Aggregate, Expr, FetchType, Join, LogicalPlan, Operator, TableScan, Volatility,
};
use std::cell::RefCell;
use std::sync::Arc;

/// The share of rows that meet a condition of which nothing is known.
pub(super) const DEFAULT_SELECTIVITY: f64 = 0.3;
/// A value of variable length that is not in a sample.
const DEFAULT_VALUE_BYTES: f64 = 16.0;

#[derive(Clone, Copy, Debug)]
pub(super) struct ColumnEstimate {
    /// The distinct values before any filter, so that a join passes on the selectivity of each
    /// side.
    pub domain: f64,
    /// The rows of the table that it comes from, which bound the combinations of several columns.
    pub table_rows: f64,
    bytes: f64,
    pub is_leading_key: bool,
}

#[derive(Clone, Debug)]
pub struct RowEstimate {
    pub rows: f64,
    columns: Vec<ColumnEstimate>,
    /// Only until the rows are joined or grouped.
    sample: Option<RecordBatch>,
}

impl RowEstimate {
    /// The uncompressed size of all rows.
    pub fn bytes(&self) -> f64 {
        self.rows * self.columns.iter().map(|column| column.bytes).sum::<f64>()
    }

    /// Whether these are rows of one relation that a join can look up.
    pub(super) fn is_keyed(&self) -> bool {
        self.sample.is_some() && self.columns.iter().any(|column| column.is_leading_key)
    }

    /// An expression is taken to have as many values as the most varied of its columns.
    pub(super) fn of_expr(&self, expr: &Expr, schema: &DFSchema) -> ColumnEstimate {
        let mut columns = Vec::from_iter(
            expr.column_refs()
                .into_iter()
                .filter_map(|column| schema.maybe_index_of_column(column)),
        );
        columns.sort_unstable();
        let varied = columns
            .iter()
            .filter_map(|at| self.columns.get(*at))
            .max_by(|a, b| a.domain.total_cmp(&b.domain));
        varied.copied().unwrap_or(ColumnEstimate {
            domain: 1.0,
            table_rows: 1.0,
            is_leading_key: false,
            bytes: DEFAULT_VALUE_BYTES,
        })
    }

    /// The distinct combinations of some expressions.
    pub(super) fn groups<'e>(
        &self,
        keys: impl IntoIterator<Item = &'e Expr>,
        schema: &DFSchema,
    ) -> f64 {
        keys.into_iter().map(|key| self.of_expr(key, schema).domain).product::<f64>().min(self.rows)
    }

    /// How many rows share a row's keys. A value that fills a tenth of the sample counts, however
    /// many others there are.
    pub(super) fn repetitions(&self, keys: &[&Expr], schema: &DFSchema) -> f64 {
        let sampled = keys
            .iter()
            .map(|key| self.evaluate(key, schema))
            .collect::<Option<Vec<_>>>()
            .filter(|keys| !keys.is_empty());
        let mut groups =
            sampled.and_then(|keys| crate::direct::group_numbers(&keys).ok()).unwrap_or_default().0;
        groups.sort_unstable();
        let commonest = groups
            .chunk_by(usize::eq)
            .map(<[usize]>::len)
            .max()
            .filter(|rows| *rows > 10.max(groups.len() / 10));
        self.rows
            * commonest.map_or(1.0 / self.groups(keys.iter().copied(), schema), |rows| {
                rows as f64 / groups.len() as f64
            })
    }

    fn evaluate(&self, expr: &Expr, schema: &DFSchema) -> Option<ArrayRef> {
        let varies = |part: &Expr| matches!(part, Expr::ScalarFunction(call) if call.func.signature().volatility == Volatility::Volatile);
        let sample =
            self.sample.as_ref().filter(|sample| sample.num_rows() > 0 && !expr.has(varies))?;
        CompiledExpr::from_logical(
            &crate::encode::positional(expr, schema).ok()?,
            sample.schema_ref(),
        )
        .ok()?
        .evaluate_strict(sample)
        .ok()
    }

    fn filtered(mut self, condition: &Expr, schema: &DFSchema) -> Self {
        let guess = match condition {
            Expr::BinaryExpr(test) if test.op == Operator::Eq => {
                1.0 / self.of_expr(condition, schema).domain
            }
            _ => DEFAULT_SELECTIVITY,
        };
        let matches = self.evaluate(condition, schema);
        let kept =
            self.sample.as_ref().zip(matches.as_ref().and_then(|matches| matches.as_boolean_opt()));
        let share = match kept.and_then(|(sample, matches)| {
            Some((arrow::compute::filter_record_batch(sample, matches).ok()?, matches.len()))
        }) {
            Some((kept, all)) => match self.sample.insert(kept).num_rows() {
                0 => guess.min(0.5 / all as f64),
                rows => rows as f64 / all as f64,
            },
            None => guess,
        };
        RowEstimate { rows: (self.rows * share).max(1.0), ..self }
    }

    fn projected(&self, exprs: &[Expr], schema: &DFSchema) -> Self {
        let sample = exprs
            .iter()
            .map(|expr| self.evaluate(expr, schema))
            .collect::<Option<Vec<_>>>()
            .and_then(|columns| {
                let fields = Vec::from_iter(
                    columns.iter().map(|values| Field::new("", values.data_type().clone(), true)),
                );
                RecordBatch::try_new(Arc::new(Schema::new(fields)), columns).ok()
            });
        RowEstimate {
            rows: self.rows,
            columns: exprs.iter().map(|expr| self.of_expr(expr, schema)).collect(),
            sample,
        }
    }
}

/// The number of key values over which the rows of an equi-join's sides are spread.
pub(super) fn key_domain(keys: &[[ColumnEstimate; 2]]) -> f64 {
    let domains = || keys.iter().map(|[left, right]| left.domain.max(right.domain));
    let table_rows =
        |side: usize| keys.iter().map(|pair| pair[side].table_rows).fold(1.0, f64::max);
    // The columns of a composite key are not independent.
    domains().product::<f64>().min(domains().fold(table_rows(0).min(table_rows(1)), f64::max))
}

type StatisticsSource<'a> = dyn Fn(&TableScan) -> Option<Arc<RelationStatistics>> + 'a;

/// Estimates and rewrites the plans of one statement.
pub struct CardinalityEstimator<'a> {
    statistics: &'a StatisticsSource<'a>,
    /// A view's join stores its inputs.
    pub(super) is_for_view: bool,
    /// The estimates of filters, which cost an evaluation on the sample.
    filters: RefCell<Vec<(LogicalPlan, RowEstimate)>>,
}

impl<'a> CardinalityEstimator<'a> {
    pub fn new(statistics: &'a StatisticsSource<'a>) -> Self {
        CardinalityEstimator { statistics, is_for_view: false, filters: RefCell::default() }
    }

    pub fn for_view(self) -> Self {
        CardinalityEstimator { is_for_view: true, ..self }
    }

    /// `None` if some input has no statistics.
    pub fn estimate(&self, plan: &LogicalPlan) -> Option<RowEstimate> {
        let unknown = |rows: f64| RowEstimate { rows, columns: Vec::new(), sample: None };
        let limited = |input, fetch: Option<usize>| {
            self.estimate(input).map(|all| RowEstimate {
                rows: fetch.map_or(all.rows, |fetch| all.rows.min(fetch as f64)),
                ..all
            })
        };
        let mut estimate = match plan {
            LogicalPlan::TableScan(scan) => self.scan(scan)?,
            LogicalPlan::Filter(filter) => {
                if let Some((_, known)) =
                    self.filters.borrow().iter().find(|(known, _)| known == plan)
                {
                    return Some(known.clone());
                }
                let conditions = split_conjunction(&filter.predicate).into_iter();
                let estimate = conditions.fold(self.estimate(&filter.input)?, |rows, condition| {
                    rows.filtered(condition, plan.schema())
                });
                self.filters.borrow_mut().push((plan.clone(), estimate.clone()));
                estimate
            }
            LogicalPlan::Projection(projection) => self
                .estimate(&projection.input)?
                .projected(&projection.expr, projection.input.schema()),
            // A condition above it must not see the rows that the view hides.
            LogicalPlan::SubqueryAlias(view)
                if view.alias.table() == crate::bound::SECURITY_BARRIER =>
            {
                RowEstimate { sample: None, ..self.estimate(&view.input)? }
            }
            LogicalPlan::SubqueryAlias(alias) => self.estimate(&alias.input)?,
            LogicalPlan::Window(window) => {
                RowEstimate { sample: None, ..self.estimate(&window.input)? }
            }
            LogicalPlan::Sort(sort) => limited(&sort.input, sort.fetch)?,
            LogicalPlan::Limit(limit) => limited(
                &limit.input,
                if let Ok(FetchType::Literal(fetch)) = limit.get_fetch_type() {
                    fetch
                } else {
                    None
                },
            )?,
            LogicalPlan::Aggregate(aggregate) => self.aggregate(aggregate)?,
            LogicalPlan::Join(join) => self.join(join)?,
            LogicalPlan::Union(union) => unknown(
                union
                    .inputs
                    .iter()
                    .map(|input| Some(self.estimate(input)?.rows))
                    .sum::<Option<_>>()?,
            ),
            LogicalPlan::Values(values) => unknown(values.values.len() as f64),
            LogicalPlan::EmptyRelation(_) => unknown(1.0),
            _ => return None,
        };
        estimate.rows = estimate.rows.max(1.0);
        let unique = ColumnEstimate {
            domain: estimate.rows,
            table_rows: estimate.rows,
            is_leading_key: false,
            bytes: DEFAULT_VALUE_BYTES,
        };
        estimate.columns.resize(plan.schema().fields().len(), unique);
        Some(estimate)
    }

    fn scan(&self, scan: &TableScan) -> Option<RowEstimate> {
        let table = (self.statistics)(scan)
            .filter(|table| table.sample.schema_ref().fields() == scan.source.schema().fields())?;
        let read = scan.projection.clone().unwrap_or_else(|| (0..table.distinct.len()).collect());
        let column = |at: &usize| {
            let bytes = eddyline_types::chunk::column_bytes(table.sample.column(*at)) as f64
                / table.sample.num_rows().max(1) as f64;
            ColumnEstimate {
                domain: table.distinct[*at],
                table_rows: table.rows,
                is_leading_key: table.leading_key == Some(*at),
                bytes,
            }
        };
        Some(RowEstimate {
            rows: table.rows,
            columns: read.iter().map(column).collect(),
            sample: table.sample.project(&read).ok(),
        })
    }

    fn aggregate(&self, Aggregate { input, group_expr, .. }: &Aggregate) -> Option<RowEstimate> {
        let rows = self.estimate(input)?;
        let columns = group_expr.iter().map(|key| rows.of_expr(key, input.schema())).collect();
        Some(RowEstimate { rows: rows.groups(group_expr, input.schema()), columns, sample: None })
    }

    fn join(&self, join: &Join) -> Option<RowEstimate> {
        let (left, right) = (self.estimate(&join.left)?, self.estimate(&join.right)?);
        let keys = Vec::from_iter(join.on.iter().map(|(a, b)| {
            [left.of_expr(a, join.left.schema()), right.of_expr(b, join.right.schema())]
        }));
        let pairs = left.rows * right.rows / key_domain(&keys)
            * if join.filter.is_some() { DEFAULT_SELECTIVITY } else { 1.0 };
        let unmatched =
            |side: &RowEstimate| (side.rows - pairs).max(side.rows * DEFAULT_SELECTIVITY);
        let both = || [&left.columns[..], &right.columns[..]].concat();
        let (rows, columns) = match join.join_type {
            JoinType::Inner => (pairs, both()),
            JoinType::Left => (pairs.max(left.rows), both()),
            JoinType::Right => (pairs.max(right.rows), both()),
            JoinType::Full => (pairs.max(left.rows).max(right.rows), both()),
            JoinType::LeftSemi => (pairs.min(left.rows), left.columns),
            JoinType::RightSemi => (pairs.min(right.rows), right.columns),
            JoinType::LeftAnti => (unmatched(&left), left.columns),
            JoinType::RightAnti => (unmatched(&right), right.columns),
            JoinType::LeftMark => (left.rows, left.columns),
            JoinType::RightMark => (right.rows, right.columns),
        };
        Some(RowEstimate { rows, columns, sample: None })
    }
}
