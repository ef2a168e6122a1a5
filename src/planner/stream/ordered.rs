//! ORDER BY ... LIMIT, DISTINCT ON, window functions: rows in order within partitions.
//!
//! `row_number() OVER (...) <= n` (also rank and dense_rank) becomes a partitioned top-N, the
//! operator that also implements LIMIT.

use super::description::StreamOpDescription;
use super::explain::{names, order};
use super::fragment::{GraphBuilder, OpenFragment};
use super::join::{KeyedInput, side};
use super::lower::{StreamPlanner, expression, filter_plan};
use super::plan::{RowDistribution, StreamOp, StreamPlan};
use super::time::bounds::{
    ColumnBounds, StateBound, by_partition, oldest, time_column, watermarks, within_partitions,
};
use super::time::frames::FrameReach;
use arrow::datatypes::Field;
use datafusion::common::{Column, DFSchema, ScalarValue};
use datafusion::logical_expr::expr::{Sort as SortExpr, WindowFunction, WindowFunctionParams};
use datafusion::logical_expr::utils::{conjunction, split_conjunction_owned};
use datafusion::logical_expr::{
    BinaryExpr, Expr as Logical, Filter, Limit, LogicalPlan, Operator, Window, lit,
};
use eddyline_expr::encode::{column_name, encode_positional, positional, positional_schema};
use eddyline_expr::errors::from_datafusion;
use eddyline_expr::{casts, registry, time_frames};
use eddyline_protocol::plan::{Expr, RankFunction, RetainedRows};
use eddyline_protocol::table::KeyColumn;
use eddyline_sql::bind::immutability::refused;
use eddyline_sql::bind::query::plans::plain_column;
use eddyline_sql::unnest::below_projection;
use eddyline_types::{Error, Result, SqlState};

/// Rows by partition and order.
#[derive(Clone, Debug)]
pub(crate) struct PartitionOrder {
    /// Partition columns, distribution columns first.
    pub partition: Vec<usize>,
    /// Then rows are ordered by these.
    pub order: Vec<KeyColumn>,
    /// Tie-breaking columns; `None` if rows may repeat.
    pub ties: Option<Vec<usize>>,
}

/// The range of ranks that a top-N emits.
#[derive(Clone, Debug)]
pub(crate) struct TopOp {
    pub rows: PartitionOrder,
    pub rank: RankFunction,
    pub offset: u64,
    /// The highest rank.
    pub limit: Option<u64>,
    /// The rank is a column.
    pub numbered: bool,
}

/// ASOF JOIN over the union of its sides.
#[derive(Clone, Debug)]
pub(crate) struct AsOfOp {
    /// Ordered by side, time, and what decides among equal times.
    pub rows: PartitionOrder,
    pub is_inclusive: bool,
    pub values: Vec<usize>,
}

impl AsOfOp {
    /// The time, if matches are in the past.
    pub(crate) fn time_column(&self) -> Option<usize> {
        Some(&self.rows.order[1]).filter(|time| !time.descending).map(|time| time.column)
    }
}

/// A partitioned and ordered input. Its columns start with those of the logical plan.
struct PartitionedInput {
    plan: StreamPlan,
    rows: PartitionOrder,
}

impl StreamPlanner<'_> {
    fn place(
        &mut self,
        input: StreamPlan,
        schema: &DFSchema,
        partition: &[Logical],
        order: &[SortExpr],
    ) -> Result<PartitionedInput> {
        let exprs: Vec<Logical> =
            partition.iter().chain(order.iter().map(|s| &s.expr)).cloned().collect();
        let found = side(input, schema, &exprs)?;
        let (partition, ordered) = found.keys.split_at(partition.len());
        let mut partition = partition.to_vec();
        partition.sort_unstable();
        partition.dedup();
        let plan = match &found.plan.dist {
            RowDistribution::Single => found.plan,
            RowDistribution::Hash(hash)
                if !partition.is_empty() && hash.iter().all(|h| partition.contains(h)) =>
            {
                found.plan
            }
            _ => found.plan.exchange(partition.clone()),
        };
        let mut first = match &plan.dist {
            RowDistribution::Hash(hash) => hash.clone(),
            RowDistribution::Single | RowDistribution::Any => Vec::new(),
        };
        first.extend(partition.into_iter().filter(|p| !first.contains(p)).collect::<Vec<_>>());
        let mut by: Vec<KeyColumn> = Vec::new();
        for (sort, column) in order.iter().zip(ordered) {
            if !first.contains(column) && by.iter().all(|k| k.column != *column) {
                by.push(KeyColumn {
                    descending: !sort.asc,
                    nulls_first: sort.nulls_first,
                    ..KeyColumn::ascending(*column)
                });
            }
        }
        for column in first.iter().copied().chain(by.iter().map(|k| k.column)) {
            let data_type = plan.schema[column].data_type();
            if !eddyline_types::key::is_supported(data_type) {
                let name = eddyline_expr::pg_types::name(data_type);
                return Err(refused(
                    &format!("an order of values of type {name}"),
                    "Order by another column.",
                ));
            }
        }
        let ties = plan.key.clone();
        Ok(PartitionedInput { plan, rows: PartitionOrder { partition: first, order: by, ties } })
    }

    /// A global top-N.
    pub(super) fn limit(&mut self, limit: &Limit, need_key: bool) -> Result<StreamPlan> {
        if let Some(below) = below_projection(limit).map_err(from_datafusion)? {
            return self.lower(&below, need_key);
        }
        let (input, order) = match limit.input.as_ref() {
            LogicalPlan::Sort(sort) if sort.fetch.is_none() => (&sort.input, sort.expr.as_slice()),
            _ => (&limit.input, &[][..]),
        };
        let offset = count(limit.skip.as_deref(), "OFFSET")?.unwrap_or(0);
        let fetch = count(limit.fetch.as_deref(), "LIMIT")?;
        let plan = self.lower(input, true)?;
        let visible = input.schema().fields().len();
        let PartitionedInput { plan, rows } = self.place(plan, input.schema(), &[], order)?;
        let limit = fetch.map(|n| n.saturating_add(offset));
        Ok(top_plan(
            plan,
            visible,
            TopOp { rows, rank: RankFunction::RowNumber, offset, limit, numbered: false },
            None,
            need_key,
        ))
    }

    /// `WHERE row_number() OVER (...) <= n`, if a filter is that.
    pub(super) fn ranked(&mut self, filter: &Filter, need_key: bool) -> Result<Option<StreamPlan>> {
        let LogicalPlan::Window(window) = filter.input.as_ref() else { return Ok(None) };
        let [call] = window.window_expr.as_slice() else { return Ok(None) };
        let Some((rank, function)) = rank_of(call) else { return Ok(None) };
        let schema = window.schema.as_ref();
        let visible = window.input.schema().fields().len();
        let (mut offset, mut limit, mut rest) = (0, None, Vec::new());
        for condition in split_conjunction_owned(filter.predicate.clone()) {
            match bound(&condition, schema, visible) {
                Some((Operator::LtEq, n)) => limit = Some(limit.map_or(n, |l: u64| l.min(n))),
                Some((Operator::GtEq, n)) if rank == RankFunction::RowNumber => {
                    offset = offset.max(n.saturating_sub(1))
                }
                Some((Operator::Eq, n)) if rank == RankFunction::RowNumber || n == 1 => {
                    limit = Some(limit.map_or(n, |l| l.min(n)));
                    offset = offset.max(n.saturating_sub(1));
                }
                _ => rest.push(condition),
            }
        }
        if limit.is_none() {
            return Ok(None);
        }
        let params = &function.params;
        let input = self.lower(&window.input, true)?;
        let PartitionedInput { plan, rows } =
            self.place(input, window.input.schema(), &params.partition_by, &params.order_by)?;
        let field = schema.field(visible).as_ref().clone();
        let top = self.closed(top_plan(
            plan,
            visible,
            TopOp { rows, rank, offset, limit, numbered: true },
            Some(field),
            need_key,
        ))?;
        Ok(Some(match conjunction(rest) {
            Some(predicate) => filter_plan(top, expression(&predicate, schema)?),
            None => top,
        }))
    }

    /// Window functions, one operator for each partition and order.
    pub(super) fn window(&mut self, window: &Window, need_key: bool) -> Result<StreamPlan> {
        let schema = window.input.schema();
        let visible = schema.fields().len();
        let calls = window.window_expr.iter().map(params_of).collect::<Result<Vec<_>>>()?;
        if matches!(window.window_expr.first().map(unalias), Some(Logical::WindowFunction(call)) if call.fun.name() == time_frames::AS_OF)
        {
            return self.as_of(window, &calls);
        }
        // Arguments are projected first, so an error gives NULL for its row and does not fail the
        // partition.
        let inputs = calls.iter().flat_map(|c| c.args.iter().chain(c.filter.as_deref()));
        let inputs: Vec<Logical> =
            inputs.filter(|e| !matches!(e, Logical::Literal(..))).cloned().collect();
        let KeyedInput { mut plan, keys: columns, .. } =
            side(self.lower(&window.input, true)?, schema, &inputs)?;
        let column = |e: &Logical| match inputs.iter().position(|i| i == e) {
            Some(i) => Logical::Column(Column::new_unqualified(column_name(columns[i]))),
            None => e.clone(),
        };
        let mut places: Vec<Option<usize>> = vec![None; window.window_expr.len()];
        for first in 0..places.len() {
            if places[first].is_some() {
                continue;
            }
            let params = calls[first];
            let placed = self.place(plan, schema, &params.partition_by, &params.order_by)?;
            let (mut fields, mut functions, mut written) =
                (placed.plan.schema.clone(), Vec::new(), Vec::new());
            for (i, call) in window.window_expr.iter().enumerate().skip(first) {
                let other = calls[i];
                if places[i].is_some()
                    || other.partition_by != params.partition_by
                    || other.order_by != params.order_by
                {
                    continue;
                }
                places[i] = Some(fields.len());
                written.push((fields.len(), unalias(call).clone()));
                let field = window.schema.field(visible + i).as_ref().clone().with_nullable(true);
                let mut encoded = call.clone().unalias();
                if let Logical::WindowFunction(function) = &mut encoded {
                    let (args, filter) = (
                        other.args.iter().map(column).collect(),
                        other.filter.as_deref().map(column).map(Box::new),
                    );
                    let params = &mut function.params;
                    params.partition_by = other
                        .partition_by
                        .iter()
                        .map(|e| positional(e, schema))
                        .collect::<Result<_>>()?;
                    for sort in &mut params.order_by {
                        sort.expr = positional(&sort.expr, schema)?;
                    }
                    (params.args, params.filter) = (args, filter);
                }
                let (bytes, text) =
                    (encode_positional(&encoded)?, eddyline_sql::encode::text(call));
                functions.push(Expr {
                    bytes,
                    text,
                    data_type: field.data_type().clone(),
                    nullable: true,
                });
                fields.push(field);
            }
            plan = self.window_plan(placed, functions, fields, FrameReach::of(&written, schema))?;
        }
        let mut columns: Vec<usize> = (0..visible).chain(places.into_iter().flatten()).collect();
        with_key(&plan, &mut columns, need_key);
        Ok(plan.select(columns))
    }

    /// With EMIT ON WINDOW CLOSE, a row that looks `n` rows ahead is final when the watermark has
    /// passed the last of them. One more call gives that time.
    fn window_plan(
        &self,
        PartitionedInput { mut plan, rows }: PartitionedInput,
        mut functions: Vec<Expr>,
        mut schema: Vec<Field>,
        mut reach: FrameReach,
    ) -> Result<StreamPlan> {
        if let Some(ahead) =
            reach.ahead.filter(|ahead| self.closes && ahead.rows > 0 && ahead.time == 0)
            && let Some(time) =
                time_column(&rows, &plan).filter(|time| watermarks(&plan)[*time].is_some())
        {
            let (column, data_type) = (
                Logical::Column(Column::new_unqualified(column_name(time))),
                plan.schema[time].data_type().clone(),
            );
            let never =
                [i64::MAX, i32::MAX.into(), i16::MAX.into()].into_iter().find_map(|largest| {
                    ScalarValue::try_from_array(
                        &time_frames::times(&vec![largest].into(), &data_type).ok()?,
                        0,
                    )
                    .ok()
                    .filter(|value| !value.is_null())
                });
            let (lead, never) = registry::window("lead")
                .zip(never)
                .ok_or_else(|| Error::internal("lead() of a time cannot be planned"))?;
            let call =
                WindowFunction::new(lead, vec![column.clone(), lit(ahead.rows as i64), lit(never)])
                    .into();
            reach.finality.push((schema.len(), 0));
            schema.push(Field::new("_final_at", data_type.clone(), true));
            functions.push(Expr {
                bytes: encode_positional(&call)?,
                text: "_final_at".into(),
                data_type,
                nullable: true,
            });
            let known =
                expression(&column.is_not_null(), &positional_schema(&plan.arrow_schema())?)?;
            plan = filter_plan(plan, known);
        }
        Ok(StreamPlan {
            schema,
            append_only: false,
            ..plan.above(StreamOp::Window { rows, functions, reach })
        })
    }

    /// The calls of `eddy_asof` that the binder made of one join. Its right rows, which the filter
    /// above drops, are not emitted.
    fn as_of(&mut self, window: &Window, calls: &[&WindowFunctionParams]) -> Result<StreamPlan> {
        let (schema, malformed) =
            (window.input.schema(), || Error::internal("malformed ASOF JOIN"));
        let [time, side, ties @ ..] = &calls[0].order_by[..] else { return Err(malformed()) };
        let order = [&[side.expr.clone().sort(true, false), time.clone()], ties].concat();
        let input = self.lower(&window.input, false)?;
        let PartitionedInput { plan, rows } =
            self.place(input, schema, &calls[0].partition_by, &order)?;
        let values = calls
            .iter()
            .map(|call| plain_column(&call.args[0], schema))
            .collect::<Option<Vec<_>>>()
            .ok_or_else(malformed)?;
        let (visible, width) = (schema.fields().len(), plan.schema.len());
        let matched = window.schema.fields()[visible..]
            .iter()
            .map(|field| field.as_ref().clone().with_nullable(true));
        let schema: Vec<Field> = plan.schema.iter().cloned().chain(matched).collect();
        let columns = (0..visible).chain(width..schema.len()).collect();
        Ok(StreamPlan {
            schema,
            append_only: false,
            ..plan.above(StreamOp::AsOf(AsOfOp { rows, is_inclusive: side.asc, values }))
        }
        .select(columns))
    }
}

/// Appends the key's columns that are missing.
fn with_key(plan: &StreamPlan, columns: &mut Vec<usize>, need_key: bool) {
    if need_key {
        let missing: Vec<usize> =
            plan.key.iter().flatten().filter(|k| !columns.contains(k)).copied().collect();
        columns.extend(missing);
    }
}

/// `rank`: the field of the rank, which follows the `visible` columns.
fn top_plan(
    input: StreamPlan,
    visible: usize,
    top: TopOp,
    rank: Option<Field>,
    need_key: bool,
) -> StreamPlan {
    let one_each =
        top.rank == RankFunction::RowNumber && top.limit.is_some_and(|l| l <= top.offset + 1);
    let key = if one_each { Some(top.rows.partition.clone()) } else { input.key.clone() };
    let width = input.schema.len();
    let schema: Vec<Field> = input.schema.iter().cloned().chain(rank.clone()).collect();
    let mut columns: Vec<usize> = (0..visible).chain(rank.map(|_| width)).collect();
    let plan = StreamPlan {
        op: StreamOp::Top(top),
        schema,
        key,
        append_only: false,
        dist: input.dist.clone(),
        inputs: vec![input],
    };
    with_key(&plan, &mut columns, need_key);
    plan.select(columns)
}

/// Drops an unused rank, so that rows whose rank shifts emit no change.
pub(super) fn without_rank(plan: &mut StreamPlan, is_read: impl Fn(usize) -> bool) {
    let top = match &mut plan.op {
        StreamOp::Top(top) if top.numbered => Some((top, plan.schema.len() - 1)),
        StreamOp::Select { columns } => match &mut plan.inputs[0] {
            StreamPlan { op: StreamOp::Top(top), schema, .. } if top.numbered => {
                let rank = schema.len() - 1;
                columns.iter().position(|c| *c == rank).map(|at| (top, at))
            }
            _ => None,
        },
        _ => None,
    };
    if let Some((top, at)) = top
        && !is_read(at)
    {
        top.numbered = false;
    }
}

fn unalias(expr: &Logical) -> &Logical {
    match expr {
        Logical::Alias(a) => unalias(&a.expr),
        other => other,
    }
}

fn params_of(call: &Logical) -> Result<&WindowFunctionParams> {
    match unalias(call) {
        Logical::WindowFunction(f) => Ok(&f.params),
        other => Err(Error::internal(format!("{other} is no window function"))),
    }
}

fn rank_of(call: &Logical) -> Option<(RankFunction, &WindowFunction)> {
    let Logical::WindowFunction(function) = unalias(call) else { return None };
    let rank = match function.fun.name() {
        "row_number" => RankFunction::RowNumber,
        "rank" => RankFunction::Rank,
        "dense_rank" => RankFunction::DenseRank,
        _ => return None,
    };
    Some((rank, function))
}

/// Matches a comparison (at most, at least or equal) of the column at `position` with a
/// non-negative integer.
fn bound(condition: &Logical, schema: &DFSchema, position: usize) -> Option<(Operator, u64)> {
    let Logical::BinaryExpr(BinaryExpr { left, op, right }) = condition else { return None };
    let is_rank = |e: &Logical| {
        let mut e = e;
        loop {
            e = match e {
                Logical::Column(c) => {
                    return schema.index_of_column(c).is_ok_and(|at| at == position);
                }
                Logical::Cast(c) => &c.expr,
                other => match casts::as_cast(other) {
                    Some((value, _)) => value,
                    None => return false,
                },
            }
        }
    };
    let number = |e: &Logical| match e {
        Logical::Literal(value, _) if !value.is_null() => {
            match value.cast_to(&arrow::datatypes::DataType::Int64) {
                // A fraction would be cut off.
                Ok(ScalarValue::Int64(Some(n))) if value.data_type().is_integer() => Some(n),
                _ => None,
            }
        }
        _ => None,
    };
    let (op, n) = match (number(right), number(left)) {
        (Some(n), _) if is_rank(left) => (*op, n),
        (_, Some(n)) if is_rank(right) => (op.swap()?, n),
        _ => return None,
    };
    let positive = |n: i64| u64::try_from(n.max(0)).unwrap_or(0);
    match op {
        Operator::LtEq => Some((op, positive(n))),
        Operator::Lt => Some((Operator::LtEq, positive(n.saturating_sub(1)))),
        Operator::GtEq => Some((op, positive(n))),
        Operator::Gt => Some((Operator::GtEq, positive(n.saturating_add(1)))),
        Operator::Eq if n > 0 => Some((op, positive(n))),
        _ => None,
    }
}

/// The number of LIMIT or OFFSET; NULL is none.
fn count(expr: Option<&Logical>, clause: &str) -> Result<Option<u64>> {
    let Some(expr) = expr else { return Ok(None) };
    let Logical::Literal(value, _) = expr else {
        return Err(refused(&format!("{clause} with an expression"), "Write a number."));
    };
    match value.cast_to(&arrow::datatypes::DataType::Int64).map_err(from_datafusion)? {
        ScalarValue::Int64(None) => Ok(None),
        ScalarValue::Int64(Some(n)) => {
            let state = if clause == "LIMIT" { SqlState("2201W") } else { SqlState("2201X") };
            u64::try_from(n)
                .map(Some)
                .map_err(|_| Error::user(state, format!("{clause} must not be negative")))
        }
        other => Err(Error::internal(format!("{clause} is {other}"))),
    }
}

impl StreamOpDescription for TopOp {
    fn open(&self, graph: &mut GraphBuilder, plan: &StreamPlan) -> Result<OpenFragment> {
        graph.open_top(plan, self)
    }

    fn explain(&self, plan: &StreamPlan) -> String {
        let rank = match self.rank {
            RankFunction::RowNumber => "row",
            RankFunction::Rank => "rank",
            RankFunction::DenseRank => "dense rank",
        };
        let upto = self.limit.map_or("on".to_string(), |l| format!("to {l}"));
        format!("TopN {rank} {} {upto}{}", self.offset + 1, order(&plan.inputs[0], &self.rows))
    }

    fn watermarks(&self, plan: &StreamPlan, inputs: &[ColumnBounds]) -> ColumnBounds {
        within_partitions(plan, &inputs[0], &self.rows, time_column(&self.rows, &plan.inputs[0]))
    }

    fn state_bounds(&self, _plan: &StreamPlan, inputs: &[ColumnBounds]) -> Vec<StateBound> {
        Vec::from_iter(by_partition(&inputs[0], &self.rows.partition))
    }
}

impl StreamOpDescription for AsOfOp {
    fn open(&self, graph: &mut GraphBuilder, plan: &StreamPlan) -> Result<OpenFragment> {
        graph.open_as_of_join(plan, self)
    }

    fn explain(&self, plan: &StreamPlan) -> String {
        format!(
            "AsOfJoin {}{}",
            names(&plan.inputs[0], &self.values),
            order(&plan.inputs[0], &self.rows)
        )
    }

    fn watermarks(&self, plan: &StreamPlan, inputs: &[ColumnBounds]) -> ColumnBounds {
        within_partitions(plan, &inputs[0], &self.rows, self.time_column())
    }

    fn state_bounds(&self, _plan: &StreamPlan, inputs: &[ColumnBounds]) -> Vec<StateBound> {
        let sides =
            || self.rows.partition.iter().copied().chain([self.rows.order[0].column]).collect();
        let latest =
            || oldest(&inputs[0], self.time_column()?, sides(), (0, RetainedRows::Last(1)));
        Vec::from_iter(by_partition(&inputs[0], &self.rows.partition).or_else(latest))
    }
}
