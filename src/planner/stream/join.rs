//! Joins: equality on keys, with further conditions; without an equality all rows have one key, and
//! so one shard.

use super::aggregate::{AggStrategy, agg_plan};
use super::description::StreamOpDescription;
use super::explain::name;
use super::fragment::{GraphBuilder, OpenFragment};
use super::lower::{StreamPlanner, expression, project_plan};
use super::plan::{HashJoinOp, RowDistribution, StreamOp, StreamPlan, column_expr};
use super::time::bounds::{ColumnBounds, StateBound};
use super::time::filter::{clock_filter, has_now};
use super::time::join_bounds::{join_state, joined};
use arrow::datatypes::{DataType, Field};
use datafusion::common::tree_node::Transformed;
use datafusion::common::{Column, DFSchema, JoinType, NullEquality};
use datafusion::logical_expr::utils::{conjunction, split_conjunction_owned};
use datafusion::logical_expr::{
    Expr as Logical, ExprSchemable, Join, LogicalPlan, LogicalPlanBuilder, lit,
};
use eddyline_expr::encode::{column_name, encode_positional};
use eddyline_expr::errors::from_datafusion;
use eddyline_expr::walk::WalkTree;
use eddyline_protocol::plan::{Expr, JoinKind};
use eddyline_sql::bind::immutability::check;
use eddyline_sql::bind::query::plans::plain_column;
use eddyline_types::{Error, Result};
use std::sync::Arc;

/// One input with its key columns at known positions.
pub(crate) struct KeyedInput {
    pub plan: StreamPlan,
    pub keys: Vec<usize>,
    /// Columns of the logical plan.
    visible: usize,
}

impl StreamPlanner<'_> {
    pub(super) fn join(&mut self, join: &Join, need_key: bool) -> Result<StreamPlan> {
        if join.join_type == JoinType::Inner && join.filter.as_ref().is_some_and(has_now) {
            let (timed, plain): (Vec<_>, Vec<_>) = join
                .filter
                .clone()
                .into_iter()
                .flat_map(split_conjunction_owned)
                .partition(has_now);
            let filter = conjunction(plain)
                .map(eddyline_expr::guard::guarded)
                .transpose()
                .map_err(from_datafusion)?;
            let joined = self.join(&Join { filter, ..join.clone() }, true)?;
            return timed.iter().try_fold(joined, |input, condition| {
                clock_filter(input, &join.schema, condition, None)
            });
        }
        if let Some(temporal) = self.temporal_join(join, need_key)? {
            return Ok(temporal);
        }
        // The optimizer's remnant of a one-row side whose columns are unused.
        let is_nothing = |p: &LogicalPlan| matches!(p, LogicalPlan::EmptyRelation(e) if e.produce_one_row && e.schema.fields().is_empty());
        if join.on.is_empty() && join.filter.is_none() {
            match join.join_type {
                JoinType::Inner | JoinType::Left if is_nothing(&join.right) => {
                    return self.lower(&join.left, need_key);
                }
                JoinType::Inner | JoinType::Right if is_nothing(&join.left) => {
                    return self.lower(&join.right, need_key);
                }
                _ => {}
            }
        }
        match join.join_type {
            JoinType::Inner => self.two_sided(join, JoinKind::Inner, need_key),
            JoinType::Left => self.two_sided(join, JoinKind::Left, need_key),
            JoinType::Right => self.two_sided(join, JoinKind::Right, need_key),
            JoinType::Full => self.two_sided(join, JoinKind::Full, need_key),
            JoinType::LeftSemi => self.one_sided(join, JoinKind::LeftSemi, need_key),
            JoinType::LeftAnti => self.one_sided(join, JoinKind::LeftAnti, need_key),
            JoinType::LeftMark => self.one_sided(join, JoinKind::LeftMark, need_key),
            JoinType::RightSemi | JoinType::RightAnti | JoinType::RightMark => {
                Err(Error::internal(format!("the planner made a {} join", join.join_type)))
            }
        }
    }

    /// `right_key`: keep the right side's hidden key columns.
    fn sides(&mut self, join: &Join, right_key: bool) -> Result<(KeyedInput, KeyedInput)> {
        let left = self.lower(&join.left, true)?;
        let right = self.lower(&join.right, right_key)?;
        let (ls, rs) = (join.left.schema(), join.right.schema());
        let mut pairs = join.on.clone();
        if pairs.is_empty() {
            pairs.push((lit(0i32), lit(0i32)));
        }
        let (mut left_exprs, mut right_exprs) = (Vec::new(), Vec::new());
        for (l, r) in pairs {
            let (lt, rt) = (
                l.get_type(ls).map_err(from_datafusion)?,
                r.get_type(rs).map_err(from_datafusion)?,
            );
            let (l, r) = same_type(l, &lt, r, &rt)?;
            left_exprs.push(l);
            right_exprs.push(r);
        }
        Ok((side(left, ls, &left_exprs)?, side(right, rs, &right_exprs)?))
    }

    fn two_sided(&mut self, join: &Join, kind: JoinKind, need_key: bool) -> Result<StreamPlan> {
        let (left, right) = self.sides(join, true)?;
        let width = left.plan.schema.len();
        let residual = match &join.filter {
            None => None,
            Some(filter) => Some(residual(filter, join, left.visible, width)?),
        };
        let mut output: Vec<usize> =
            (0..left.visible).chain(width..width + right.visible).collect();
        let key = joined_key(kind, &left, &right);
        if need_key && let Some(key) = &key {
            let missing: Vec<usize> = key.iter().filter(|k| !output.contains(k)).copied().collect();
            output.extend(missing);
        }
        let mut schema = Vec::new();
        for (position, column) in output.iter().enumerate() {
            let (field, padded) = match column.checked_sub(width) {
                None => {
                    (&left.plan.schema[*column], matches!(kind, JoinKind::Right | JoinKind::Full))
                }
                Some(c) => (&right.plan.schema[c], matches!(kind, JoinKind::Left | JoinKind::Full)),
            };
            let name = join.schema.fields().get(position).map_or(field.name(), |f| f.name());
            schema.push(field.clone().with_name(name).with_nullable(field.is_nullable() || padded));
        }
        let null_equal = join.null_equality == NullEquality::NullEqualsNull;
        let plan = self.over_index(
            join_plan(left, right, kind, null_equal, residual, output, schema, key),
            self.dominant_side(join),
        );
        for (side, input) in [&join.left, &join.right].into_iter().enumerate() {
            if !matches!(&plan.op, StreamOp::IndexJoin(op) if op.current_side == side || op.streamed.is_some())
            {
                self.count_state(input);
            }
        }
        Ok(plan)
    }

    /// Semi, anti and mark joins. Without a residual, the right side is reduced to its distinct
    /// keys.
    fn one_sided(&mut self, join: &Join, kind: JoinKind, need_key: bool) -> Result<StreamPlan> {
        let join = &one_sided_conditions_below(join, kind)?;
        let (left, mut right) = self.sides(join, false)?;
        self.count_state(&join.left);
        self.count_state(&join.right);
        let width = left.plan.schema.len();
        let residual =
            join.filter.as_ref().map(|f| residual(f, join, left.visible, width)).transpose()?;
        if residual.is_none() {
            let keys = right.keys.len();
            let distinct = agg_plan(
                right.plan.select(right.keys),
                keys,
                &[],
                &AggStrategy::Hash(Vec::new()),
                Vec::new(),
            );
            right = KeyedInput { plan: distinct, keys: (0..keys).collect(), visible: 0 };
        }
        let mut output: Vec<usize> = (0..left.visible).collect();
        let mut schema: Vec<Field> = left.plan.schema[..left.visible].to_vec();
        if kind == JoinKind::LeftMark {
            output.push(width + right.plan.schema.len());
            schema.push(Field::new("mark", DataType::Boolean, false));
        }
        let key = left.plan.key.clone();
        if need_key && let Some(key) = &key {
            for column in key.iter().filter(|k| **k >= left.visible) {
                output.push(*column);
                schema.push(left.plan.schema[*column].clone());
            }
        }
        let null_equal = join.null_equality == NullEquality::NullEqualsNull;
        // With distinct keys a row matches once at most: no need to count.
        let kind =
            if kind == JoinKind::LeftSemi && residual.is_none() { JoinKind::Inner } else { kind };
        Ok(join_plan(left, right, kind, null_equal, residual, output, schema, key))
    }
}

/// Pushes single-side conditions down as filters: always to the right side, and to the left unless
/// the join keeps unmatched rows.
fn one_sided_conditions_below(join: &Join, kind: JoinKind) -> Result<Join> {
    let mut join = join.clone();
    let Some(filter) = join.filter.take() else { return Ok(join) };
    let (mut outer, mut inner, mut both) = (Vec::new(), Vec::new(), Vec::new());
    for condition in split_conjunction_owned(filter) {
        let columns = condition.column_refs();
        let of = |schema: &DFSchema| columns.iter().all(|c| schema.has_column(c));
        if of(join.right.schema()) {
            inner.push(condition);
        } else if kind == JoinKind::LeftSemi && of(join.left.schema()) {
            outer.push(condition);
        } else {
            both.push(condition);
        }
    }
    let filtered = |plan: &Arc<LogicalPlan>, conditions: Vec<Logical>| match conjunction(conditions)
    {
        Some(predicate) => {
            LogicalPlanBuilder::from(plan.clone()).filter(predicate)?.build().map(Arc::new)
        }
        None => Ok(plan.clone()),
    };
    join.left = filtered(&join.left, outer).map_err(from_datafusion)?;
    join.right = filtered(&join.right, inner).map_err(from_datafusion)?;
    join.filter = conjunction(both);
    Ok(join)
}

/// Casts both sides of an equality to one type, so that equal values hash to the same shard.
pub(crate) fn same_type(
    l: Logical,
    lt: &DataType,
    r: Logical,
    rt: &DataType,
) -> Result<(Logical, Logical)> {
    if lt == rt {
        return Ok((l, r));
    }
    let common = datafusion::logical_expr::type_coercion::binary::comparison_coercion(lt, rt)
        .ok_or_else(|| Error::internal(format!("a join compares {lt} with {rt}")))?;
    let cast = |e: Logical, t: &DataType| {
        if *t == common { e } else { datafusion::logical_expr::cast(e, common.clone()) }
    };
    Ok((cast(l, lt), cast(r, rt)))
}

/// Projects a side's key expressions to columns.
pub(crate) fn side(plan: StreamPlan, schema: &DFSchema, keys: &[Logical]) -> Result<KeyedInput> {
    let visible = schema.fields().len();
    let plain: Vec<Option<usize>> = keys.iter().map(|k| plain_column(k, schema)).collect();
    if let Some(keys) = plain.iter().copied().collect::<Option<Vec<usize>>>() {
        return Ok(KeyedInput { plan, keys, visible });
    }
    let mut exprs: Vec<Expr> =
        plan.schema.iter().enumerate().map(|(i, f)| column_expr(i, f)).collect::<Result<_>>()?;
    let mut columns: Vec<Option<usize>> = (0..plan.schema.len()).map(Some).collect();
    let mut fields = plan.schema.clone();
    let mut positions = Vec::new();
    for (key, plain) in keys.iter().zip(plain) {
        match plain {
            Some(column) => positions.push(column),
            None => {
                let encoded = expression(key, schema)?;
                positions.push(exprs.len());
                fields.push(Field::new(&encoded.text, encoded.data_type.clone(), true));
                columns.push(None);
                exprs.push(encoded);
            }
        }
    }
    Ok(KeyedInput {
        plan: project_plan(plan, exprs, columns, fields, false)?,
        keys: positions,
        visible,
    })
}

/// A key of the output, as positions in left columns followed by right columns.
fn joined_key(kind: JoinKind, left: &KeyedInput, right: &KeyedInput) -> Option<Vec<usize>> {
    let width = left.plan.schema.len();
    let (lk, rk) = (left.plan.key.as_ref()?, right.plan.key.as_ref()?);
    // A side with at most one row for each join key repeats no row of the other side.
    let right_unique = rk.iter().all(|k| right.keys.contains(k));
    let left_unique = lk.iter().all(|k| left.keys.contains(k));
    // A row whose key is NULL throughout looks like a missing one: both sides may have such a row
    // without a match.
    let may_be_null =
        |side: &KeyedInput, key: &[usize]| key.iter().all(|k| side.plan.schema[*k].is_nullable());
    if kind == JoinKind::Full && may_be_null(left, lk) && may_be_null(right, rk) {
        return None;
    }
    let rk: Vec<usize> = rk.iter().map(|k| k + width).collect();
    Some(match kind {
        JoinKind::Inner | JoinKind::Left if right_unique => lk.clone(),
        JoinKind::Inner | JoinKind::Right if left_unique => rk,
        _ => lk.iter().copied().chain(rk).collect(),
    })
}

/// The residual predicate over the stream plan's columns.
fn residual(filter: &Logical, join: &Join, visible: usize, width: usize) -> Result<Expr> {
    check(filter)?;
    let schema = join.left.schema().join(join.right.schema()).map_err(from_datafusion)?;
    let field = filter.to_field(&schema).map_err(from_datafusion)?.1;
    let positional = filter
        .clone()
        .map_up(|e| match e {
            Logical::Column(c) => {
                let position = schema.index_of_column(&c)?;
                let position =
                    if position < visible { position } else { position - visible + width };
                Ok(Transformed::yes(Logical::Column(Column::new_unqualified(column_name(
                    position,
                )))))
            }
            other => Ok(Transformed::no(other)),
        })
        .map_err(from_datafusion)?
        .data;
    Ok(Expr {
        bytes: encode_positional(&positional)?,
        text: eddyline_sql::encode::text(filter),
        data_type: field.data_type().clone(),
        nullable: field.is_nullable(),
    })
}

/// The join over inputs partitioned by their keys. `output` and `key` are positions in left columns
/// followed by right columns.
#[allow(clippy::too_many_arguments)]
fn join_plan(
    left: KeyedInput,
    right: KeyedInput,
    kind: JoinKind,
    null_equal: bool,
    residual: Option<Expr>,
    output: Vec<usize>,
    schema: Vec<Field>,
    key: Option<Vec<usize>>,
) -> StreamPlan {
    let width = left.plan.schema.len();
    let single =
        left.plan.dist == RowDistribution::Single && right.plan.dist == RowDistribution::Single;
    let find = |wanted: &[usize]| {
        wanted.iter().map(|w| output.iter().position(|c| c == w)).collect::<Option<Vec<_>>>()
    };
    let right_columns: Vec<usize> = right.keys.iter().map(|k| k + width).collect();
    // Padded rows have NULL keys and are distributed by the other side's key.
    let by_left =
        if !matches!(kind, JoinKind::Right | JoinKind::Full) { find(&left.keys) } else { None };
    let by_right =
        if matches!(kind, JoinKind::Inner | JoinKind::Right) { find(&right_columns) } else { None };
    let dist = match (single, by_left.or(by_right)) {
        (true, _) => RowDistribution::Single,
        (false, Some(hash)) => RowDistribution::Hash(hash),
        (false, None) => RowDistribution::Any,
    };
    let append_only = kind == JoinKind::Inner && left.plan.append_only && right.plan.append_only;
    let key = key.and_then(|k| find(&k));
    let spread = |side: StreamPlan, keys: &[usize]| {
        side.exchange(if single { Vec::new() } else { keys.to_vec() })
    };
    let inputs = vec![spread(left.plan, &left.keys), spread(right.plan, &right.keys)];
    let op = HashJoinOp {
        kind,
        left_keys: left.keys,
        right_keys: right.keys,
        null_equal,
        residual,
        output,
    };
    StreamPlan { op: StreamOp::Join(Box::new(op)), inputs, schema, key, append_only, dist }
}

impl StreamOpDescription for super::plan::HashJoinOp {
    fn open(&self, graph: &mut GraphBuilder, plan: &StreamPlan) -> Result<OpenFragment> {
        graph.open_join(plan, self)
    }

    fn explain(&self, plan: &StreamPlan) -> String {
        let kind = match self.kind {
            JoinKind::Inner => "inner",
            JoinKind::Left => "left",
            JoinKind::Right => "right",
            JoinKind::Full => "full",
            JoinKind::LeftSemi => "semi",
            JoinKind::LeftAnti => "anti",
            JoinKind::LeftMark => "mark",
        };
        let (left, right) = (&plan.inputs[0], &plan.inputs[1]);
        let op = if self.null_equal { "IS NOT DISTINCT FROM" } else { "=" };
        let keys: Vec<String> = self
            .left_keys
            .iter()
            .zip(&self.right_keys)
            .map(|(l, r)| format!("{} {op} {}", name(left, *l), name(right, *r)))
            .collect();
        let residual = self.residual.as_ref().map_or(String::new(), |r| format!(" and {}", r.text));
        let output: Vec<String> = (0..plan.schema.len()).map(|c| name(plan, c)).collect();
        format!("HashJoin {kind} on {}{residual} -> {}", keys.join(" and "), output.join(", "))
    }

    fn watermarks(&self, plan: &StreamPlan, inputs: &[ColumnBounds]) -> ColumnBounds {
        joined(plan, self, inputs)
    }

    fn state_bounds(&self, plan: &StreamPlan, inputs: &[ColumnBounds]) -> Vec<StateBound> {
        join_state(plan, self, inputs)
    }
}
