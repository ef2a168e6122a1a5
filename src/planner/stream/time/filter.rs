//! Comparisons with a bound that moves: with `now()`, with a scalar subquery, and with the
//! watermark that closes windows.

use super::bounds::{ColumnBounds, closing_bound, follows, held, watermarks};
use super::clock_rewrites::solved_for_time;
use super::inputs::marked_inputs;
use super::monotone::{first_column, rises_with_now, shifted};
use crate::stream::description::StreamOpDescription;
use crate::stream::explain::name;
use crate::stream::fragment::{GraphBuilder, OpenFragment, dispatch};
use crate::stream::join::{same_type, side};
use crate::stream::lower::{StreamPlanner, expression, filter_plan, project_plan};
use crate::stream::plan::{RowDistribution, StreamOp, StreamPlan};
use arrow::datatypes::{DataType, Field};
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, JoinType, ScalarValue};
use datafusion::logical_expr::utils::{conjunction, disjunction, split_binary, split_conjunction};
use datafusion::logical_expr::{
    BinaryExpr, Expr as Logical, ExprSchemable, Join, LogicalPlan, Operator,
};
use eddyline_expr::bound::RelationSource;
use eddyline_expr::encode::encode_positional;
use eddyline_expr::errors::from_datafusion;
use eddyline_expr::guard::guarded;
use eddyline_expr::intervals;
use eddyline_expr::operators::Arithmetic;
use eddyline_expr::walk::WalkTree;
use eddyline_protocol::plan::{DynamicFilterNode, Expr, FilterBound, Parallelism, TimeStep};
use eddyline_protocol::{Dispatch, EdgeFrom, FragmentHead, OperatorKind};
use eddyline_sql::bind::immutability::{self, refused};
use eddyline_sql::bind::query::plans::is_now;
use eddyline_sql::encode::encode_expr;
use eddyline_types::{Error, Result, SqlState, key};

/// What a column is compared with.
#[derive(Clone, Debug)]
pub(crate) enum FilterKind {
    /// A function of `now()`.
    Clock(Expr),
    /// Its own watermark.
    Close,
    /// The second input.
    Subquery,
}

/// `column op bound`.
#[derive(Clone, Debug)]
pub(crate) struct FilterOp {
    pub column: usize,
    pub op: Operator,
    pub kind: FilterKind,
    pub bypass: Option<Expr>,
}

pub(crate) fn has_now(expr: &Logical) -> bool {
    expr.has(is_now)
}

fn is_range(op: Operator) -> bool {
    matches!(op, Operator::Gt | Operator::GtEq | Operator::Lt | Operator::LtEq)
}

/// A dynamic filter. An input without a distribution is partitioned by its key, or else by all
/// columns.
fn dynamic_filter(
    input: StreamPlan,
    filter: FilterOp,
    value: Option<StreamPlan>,
) -> Result<StreamPlan> {
    if let Some(field) = input.schema.iter().find(|field| !key::is_supported(field.data_type())) {
        let name = eddyline_expr::pg_types::name(field.data_type());
        return Err(refused(
            &format!("a dynamic filter over rows with a column of type {name}"),
            "Cast the column to text or jsonb.",
        ));
    }
    let input = match (&input.dist, &input.key) {
        (RowDistribution::Any, key) => {
            let columns = key.clone().unwrap_or_else(|| (0..input.schema.len()).collect());
            input.exchange(columns)
        }
        _ => input,
    };
    let append_only = match filter.kind {
        FilterKind::Close => true,
        FilterKind::Clock(_) => {
            input.append_only && matches!(filter.op, Operator::Lt | Operator::LtEq)
        }
        FilterKind::Subquery => false,
    };
    let mut plan =
        StreamPlan { append_only, ..input.above(StreamOp::DynamicFilter(Box::new(filter))) };
    plan.inputs.extend(value);
    Ok(plan)
}

/// The same for an expression over the input. The output has the input's columns.
fn compared(
    input: StreamPlan,
    schema: &DFSchema,
    value: Logical,
    filter: FilterOp,
    bound: Option<StreamPlan>,
) -> Result<StreamPlan> {
    let width = input.schema.len();
    let found = side(input, schema, &[value])?;
    Ok(dynamic_filter(found.plan, FilterOp { column: found.keys[0], ..filter }, bound)?
        .select((0..width).collect()))
}

/// A comparison as `value op bound`, where only the bound has `now()`. `now() - t < span` is
/// `t > now() - span`.
fn clock_comparison(condition: &Logical) -> Option<(Logical, Operator, Logical)> {
    let Logical::BinaryExpr(BinaryExpr { left, op, right }) = condition else { return None };
    let (value, op, bound) =
        if has_now(right) { (&**left, *op, &**right) } else { (&**right, op.swap()?, &**left) };
    if let (Some(micros), Some(Logical::ScalarFunction(call))) =
        (value.as_literal().and_then(intervals::span_micros), intervals::spanned(bound))
        && let (Some(Arithmetic::Subtract), [now, time]) =
            (Arithmetic::of(&call.func), &call.args[..])
        && matches!(shifted(now, &DFSchema::empty()), (base, 0) if is_now(base))
        && !has_now(time)
    {
        let span = ScalarValue::new_interval_mdn(0, 0, micros.checked_mul(1000)?);
        return Some((
            time.clone(),
            op,
            Arithmetic::Subtract.call(now.clone(), Logical::Literal(span, None)),
        ));
    }
    (!has_now(value) && rises_with_now(bound)).then(|| (value.clone(), op, bound.clone()))
}

/// Filters by `condition OR bypass`, where the condition has `now()`.
pub(crate) fn clock_filter(
    input: StreamPlan,
    schema: &DFSchema,
    condition: &Logical,
    bypass: Option<&Logical>,
) -> Result<StreamPlan> {
    let or_bypass =
        |plain: Logical| bypass.map_or(plain.clone(), |bypass| plain.or(bypass.clone()));
    let encoded = |plain: Logical| expression(&guarded(plain).map_err(from_datafusion)?, schema);
    if let parts @ [_, _, ..] = &split_conjunction(condition)[..] {
        let (timed, plain): (Vec<&Logical>, Vec<&Logical>) =
            parts.iter().partition(|part| has_now(part));
        let input = match conjunction(plain.into_iter().cloned()) {
            Some(plain) => filter_plan(input, encoded(or_bypass(plain))?),
            None => input,
        };
        return timed
            .into_iter()
            .try_fold(input, |input, part| clock_filter(input, schema, part, bypass));
    }
    let (timed, plain): (Vec<&Logical>, Vec<&Logical>) =
        split_binary(condition, Operator::Or).into_iter().partition(|part| has_now(part));
    if let ([timed], Some(plain)) = (&timed[..], disjunction(plain.into_iter().cloned())) {
        return clock_filter(input, schema, timed, Some(&or_bypass(plain)));
    }
    if let Some(solved) =
        clock_comparison(condition).is_none().then(|| solved_for_time(condition, schema)).flatten()
    {
        return clock_filter(input, schema, &solved, bypass);
    }
    let (value, op, bound) = clock_comparison(condition)
        .filter(|(_, op, _)| is_range(*op) || *op == Operator::Eq)
        .ok_or_else(|| {
            let instead = "Compare a column with now() plus or minus a constant, as in ts > now() \
                           - INTERVAL '1 hour'. Only one side of an OR may do so.";
            refused("this condition with now()", instead)
        })?;
    let types = (
        value.get_type(schema).map_err(from_datafusion)?,
        bound.get_type(schema).map_err(from_datafusion)?,
    );
    let (value, bound) = same_type(value, &types.0, bound, &types.1)?;
    let (text, data_type) =
        (eddyline_sql::encode::text(&bound), bound.get_type(schema).map_err(from_datafusion)?);
    let over_column = bound.map_up(|part| {
        Ok(if is_now(&part) { Transformed::yes(first_column()) } else { Transformed::no(part) })
    });
    let clock = Expr {
        bytes: encode_positional(&over_column.map_err(from_datafusion)?.data)?,
        text,
        data_type,
        nullable: true,
    };
    let bypass = bypass.cloned().map(encoded).transpose()?;
    let ops = if op == Operator::Eq { vec![Operator::LtEq, Operator::GtEq] } else { vec![op] };
    ops.into_iter().try_fold(input, |input, op| {
        compared(
            input,
            schema,
            value.clone(),
            FilterOp {
                column: 0,
                op,
                kind: FilterKind::Clock(clock.clone()),
                bypass: bypass.clone(),
            },
            None,
        )
    })
}

/// Below EMIT ON WINDOW CLOSE, a condition by which rows expire is tested once, when they arrive.
/// Otherwise no window would be final.
pub(crate) fn arrival_condition(
    input: &StreamPlan,
    schema: &DFSchema,
    condition: &Logical,
) -> Option<Expr> {
    let (_, op, _) = clock_comparison(condition)
        .or_else(|| clock_comparison(&solved_for_time(condition, schema)?))?;
    if !matches!(op, Operator::Gt | Operator::GtEq)
        || !input.append_only
        || watermarks(input).iter().all(Option::is_none)
    {
        return None;
    }
    let arrival = eddyline_expr::registry::callable(eddyline_expr::processing_time::PROCTIME)?
        .call(Vec::new());
    let once = condition
        .clone()
        .map_up(|part| {
            Ok(if is_now(&part) {
                Transformed::yes(arrival.clone())
            } else {
                Transformed::no(part)
            })
        })
        .ok()?
        .data;
    immutability::check_generated(&once).and_then(|()| encode_expr(&once, schema)).ok()
}

fn has_one_row(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::Aggregate(aggregate) => aggregate.group_expr.is_empty(),
        LogicalPlan::Projection(_) | LogicalPlan::Filter(_) | LogicalPlan::SubqueryAlias(_) => {
            has_one_row(plan.inputs()[0])
        }
        _ => false,
    }
}

/// The conditions of a join with one row as `left op right`, if all are such comparisons.
fn subquery_comparisons(join: &Join) -> Option<Vec<(Logical, Operator, Logical)>> {
    let (left, right) = (join.left.schema(), join.right.schema());
    // A recursive term has joins, and no other stateful operator.
    let is_recursive = |node: &LogicalPlan| matches!(node, LogicalPlan::TableScan(scan) if scan.source.downcast_ref::<RelationSource>().is_none());
    if join.join_type != JoinType::Inner
        || !join.on.is_empty()
        || !has_one_row(&join.right)
        || join.left.has(is_recursive)
    {
        return None;
    }
    let is_of = |expr: &Logical, schema: &DFSchema| {
        expr.any_column_refs() && expr.column_refs().iter().all(|column| schema.has_column(column))
    };
    let comparison = |condition: &Logical| {
        let Logical::BinaryExpr(BinaryExpr { left: a, op, right: b }) = condition else {
            return None;
        };
        let (a, op, b) = if is_of(a, left) { (a, *op, b) } else { (b, op.swap()?, a) };
        let ty = a.get_type(left).ok().filter(|ty| !ty.is_nested() && key::is_supported(ty))?;
        (is_range(op) && is_of(a, left) && is_of(b, right) && b.get_type(right).ok()? == ty)
            .then(|| (*a.clone(), op, *b.clone()))
    };
    let can_be_stored = left.fields().iter().all(|field| key::is_supported(field.data_type()));
    split_conjunction(join.filter.as_ref().filter(|filter| can_be_stored && !has_now(filter))?)
        .into_iter()
        .map(comparison)
        .collect()
}

impl StreamPlanner<'_> {
    /// The left rows of a join, if that only compares them with a scalar subquery.
    pub(crate) fn subquery_filter(&mut self, join: &Join) -> Result<Option<StreamPlan>> {
        let Some(comparisons) = subquery_comparisons(join) else { return Ok(None) };
        let (mut plan, subquery) = (self.lower(&join.left, true)?, self.lower(&join.right, false)?);
        for (value, op, bound) in comparisons {
            let bound = expression(&bound, join.right.schema())?;
            let field = Field::new(&bound.text, bound.data_type.clone(), true);
            let bound =
                project_plan(subquery.clone(), vec![bound], vec![None], vec![field], false)?;
            plan = compared(
                plan,
                join.left.schema(),
                value,
                FilterOp { column: 0, op, kind: FilterKind::Subquery, bypass: None },
                Some(bound),
            )?;
        }
        Ok(Some(plan))
    }

    /// With EMIT ON WINDOW CLOSE, holds the rows of an operator back until they are final, if a
    /// watermark tells when that is.
    pub(crate) fn closed(&self, mut plan: StreamPlan) -> Result<StreamPlan> {
        if !self.closes || plan.append_only {
            return Ok(plan);
        }
        // The projection may drop the watermark column.
        if let StreamOp::Select { columns } = &plan.op {
            let closed = self.closed(plan.inputs[0].clone())?.select(columns.clone());
            return Ok(StreamPlan { schema: plan.schema, ..closed });
        }
        let bounds = watermarks(&plan);
        let kept = |at: &usize| {
            bounds.iter().flatten().filter(|bound| follows(bound, bounds[*at].as_ref())).count()
        };
        let candidates = (0..bounds.len())
            .filter(|at| bounds[*at].is_some() && !plan.schema[*at].data_type().is_nested());
        let Some(column) = candidates.rev().max_by_key(kept) else { return Ok(plan) };
        // An aggregate scans all groups whenever the bound moves, which is rare for a window bound.
        let is_stepwise = bounds[column]
            .iter()
            .flat_map(|bound| &bound.0)
            .all(|term| term.steps.iter().any(|step| matches!(step, TimeStep::Map(..))));
        if let StreamOp::Agg { calls, closes, .. } = &mut plan.op
            && is_stepwise
            && !calls.iter().any(|call| call.keeps_values(plan.inputs[0].append_only))
        {
            *closes = Some(column);
            return Ok(StreamPlan { append_only: true, ..plan });
        }
        dynamic_filter(
            plan,
            FilterOp { column, op: Operator::Lt, kind: FilterKind::Close, bypass: None },
            None,
        )
    }
}

/// Refuses EMIT ON WINDOW CLOSE for a plan whose rows would never be final.
pub(crate) fn check_closed(tree: &StreamPlan) -> Result<()> {
    let (problem, instead) = if marked_inputs(tree).is_empty() {
        (
            "no input of the query has a watermark",
            "Declare one on the source or APPEND ONLY table, as in WATERMARK FOR ts AS ts - \
             INTERVAL '5 seconds', or leave EMIT ON WINDOW CLOSE out.",
        )
    } else if !tree.append_only {
        (
            "no watermark tells when a row of this query is final",
            "Group, partition or join by window_start or window_end of a watermarked column \
             (window_end for SESSION), or order an OVER window by that column. Otherwise leave \
             EMIT ON WINDOW CLOSE out.",
        )
    } else {
        return Ok(());
    };
    Err(Error::user(
        SqlState::INVALID_OBJECT_DEFINITION,
        format!("EMIT ON WINDOW CLOSE is not possible: {problem}"),
    )
    .with_hint(instead))
}

impl GraphBuilder {
    pub(crate) fn open_dynamic_filter(
        &mut self,
        plan: &StreamPlan,
        filter: &FilterOp,
    ) -> Result<OpenFragment> {
        let input = &plan.inputs[0];
        let fields = input
            .schema
            .iter()
            .cloned()
            .chain([Field::new("_weight", DataType::Int64, true)])
            .map(|field| field.with_nullable(true));
        let distribution =
            if let RowDistribution::Hash(hash) = &input.dist { hash.clone() } else { Vec::new() };
        let state = self.table("ordered", fields.collect(), vec![filter.column], 0);
        let node = |bound: FilterBound| {
            Box::new(DynamicFilterNode {
                column: filter.column,
                passes_above: matches!(filter.op, Operator::Gt | Operator::GtEq),
                passes_equal: matches!(filter.op, Operator::GtEq | Operator::LtEq),
                bound,
                bypass: filter.bypass.clone(),
                distribution: distribution.clone(),
                is_keyed: input.key.is_some(),
                state,
            })
        };
        let bound = match &filter.kind {
            FilterKind::Clock(expr) => FilterBound::Clock(expr.clone()),
            FilterKind::Close => FilterBound::Watermark(
                closing_bound(plan).ok_or_else(|| Error::internal("a watermark was lost"))?.1,
            ),
            FilterKind::Subquery => {
                let rows = self.feed(if let StreamOp::Exchange { .. } = input.op {
                    &input.inputs[0]
                } else {
                    input
                })?;
                let value = self.feed(&plan.inputs[1])?;
                let state = self.table(
                    "bound",
                    vec![Field::new("bound", DataType::Binary, true)],
                    Vec::new(),
                    0,
                );
                let parallelism = if distribution.is_empty() {
                    Parallelism::Single
                } else {
                    Parallelism::Default
                };
                return self.begin(plan.arrow_schema(), parallelism, |builder, id| {
                    let rows = builder.edge(
                        EdgeFrom::Fragment(rows.from),
                        id,
                        rows.columns,
                        dispatch(&distribution),
                    );
                    let value = builder.edge(
                        EdgeFrom::Fragment(value.from),
                        id,
                        value.columns,
                        Dispatch::Broadcast,
                    );
                    Ok((
                        FragmentHead::DynamicFilter(node(FilterBound::Input {
                            edges: [rows, value],
                            state,
                        })),
                        None,
                    ))
                });
            }
        };
        self.chain(plan, OperatorKind::DynamicFilter(node(bound)))
    }
}

impl StreamOpDescription for FilterOp {
    fn open(&self, graph: &mut GraphBuilder, plan: &StreamPlan) -> Result<OpenFragment> {
        graph.open_dynamic_filter(plan, self)
    }

    fn explain(&self, plan: &StreamPlan) -> String {
        let bound = match &self.kind {
            FilterKind::Close => return format!("EmitOnClose by {}", name(plan, self.column)),
            FilterKind::Clock(expr) => expr.text.clone(),
            FilterKind::Subquery => name(&plan.inputs[1], 0),
        };
        let bypass =
            self.bypass.as_ref().map_or(String::new(), |bypass| format!(" OR {}", bypass.text));
        format!("DynamicFilter {} {} {bound}{bypass}", name(plan, self.column), self.op)
    }

    fn watermarks(&self, _plan: &StreamPlan, inputs: &[ColumnBounds]) -> ColumnBounds {
        if matches!(self.kind, FilterKind::Close) {
            held(&inputs[0], self.column)
        } else {
            Vec::new()
        }
    }
}
