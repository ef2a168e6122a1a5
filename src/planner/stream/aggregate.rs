//! GROUP BY, DISTINCT and aggregates.

use super::lower::{StreamPlanner, expression, project_plan};
use super::plan::{RowDistribution, StreamAggCall, StreamOp, StreamPlan, column_expr};
use arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::common::{Column, DFSchema, ScalarValue};
use datafusion::logical_expr::expr::{AggregateFunction, GroupingSet};
use datafusion::logical_expr::{Aggregate, Expr as Logical, ExprSchemable, lit};
use eddyline_expr::encode::{column_name, encode_positional};
use eddyline_expr::errors::from_datafusion;
use eddyline_expr::ordering::without_canonical;
use eddyline_expr::vector_totals;
use eddyline_protocol::plan::{AggFunction, Expr, OrderedSetCall, OrderedSetKind};
use eddyline_sql::bind::immutability::refused;
use eddyline_sql::bind::query::plans::plain_column;
use eddyline_types::key::hashes_by_value;
use eddyline_types::{Error, Result};

/// The columns below an aggregate: group expressions, arguments and filters, each once.
struct AggProjection<'s> {
    schema: &'s DFSchema,
    logical: Vec<Logical>,
    exprs: Vec<Expr>,
    plain: Vec<Option<usize>>,
    fields: Vec<Field>,
}

impl<'s> AggProjection<'s> {
    fn new(schema: &'s DFSchema) -> Self {
        AggProjection { schema, logical: vec![], exprs: vec![], plain: vec![], fields: vec![] }
    }

    fn add(&mut self, expr: &Logical) -> Result<usize> {
        if let Some(position) = self.logical.iter().position(|e| e == expr) {
            return Ok(position);
        }
        let encoded = expression(expr, self.schema)?;
        let field = expr.to_field(self.schema).map_err(from_datafusion)?.1;
        self.fields.push(Field::new(&encoded.text, field.data_type().clone(), field.is_nullable()));
        self.plain.push(plain_column(expr, self.schema));
        self.exprs.push(encoded);
        self.logical.push(expr.clone());
        Ok(self.logical.len() - 1)
    }
}

/// How the calls of an aggregate are maintained.
pub(crate) enum AggStrategy {
    /// Incrementally.
    Hash(Vec<StreamAggCall>),
    /// By recomputing from all rows of the group.
    Group(Vec<Expr>),
}

impl AggStrategy {
    fn count_rows() -> Self {
        let function = AggFunction::Count;
        AggStrategy::Hash(vec![StreamAggCall {
            function,
            argument: None,
            distinct: false,
            filter: None,
        }])
    }

    fn operator(&self, group: Vec<usize>) -> StreamOp {
        match self {
            AggStrategy::Hash(calls) => StreamOp::Agg { group, calls: calls.clone(), closes: None },
            AggStrategy::Group(calls) => StreamOp::GroupAgg { group, calls: calls.clone() },
        }
    }
}

impl StreamPlanner<'_> {
    pub(super) fn aggregate(&mut self, aggregate: &Aggregate) -> Result<StreamPlan> {
        if let Some(split) = super::time::clock_rewrites::without_timed_filters(aggregate)
            .map_err(from_datafusion)?
        {
            return self.aggregate(&split);
        }
        let input = self.lower(&aggregate.input, false)?;
        let mut below = AggProjection::new(aggregate.input.schema());
        let sets = match aggregate.group_expr.as_slice() {
            [Logical::GroupingSet(sets)] => Some(sets),
            _ => None,
        };
        let listed = match sets {
            Some(sets) => sets.distinct_expr(),
            None => aggregate.group_expr.iter().collect(),
        };
        let mut positions =
            listed.iter().map(|group| below.add(unalias(group))).collect::<Result<Vec<_>>>()?;
        let groups = below.logical.len();
        // The calls' inputs follow the columns that grouping sets add.
        let shift = if sets.is_some() { groups + 1 } else { 0 };
        let functions: Vec<&AggregateFunction> =
            aggregate.aggr_expr.iter().map(function).collect::<Result<_>>()?;
        let shown = aggregate.schema.fields().len() - functions.len();
        // The grand total of grouping sets needs at least one column to produce a row.
        let is_padded = sets.is_some() && functions.is_empty();
        let padding = [FieldRef::new(Field::new("", DataType::Int64, false))];
        let fields = if is_padded { &padding } else { &aggregate.schema.fields()[shown..] };
        let calls = if is_padded {
            AggStrategy::count_rows()
        } else {
            self.strategy(&functions, fields, &mut below, shift)?
        };
        let constants: Vec<usize> =
            (0..groups).filter(|g| matches!(below.logical[*g], Logical::Literal(..))).collect();
        let AggProjection { logical, exprs, plain, fields: below, .. } = below;
        let input = project_plan(input, exprs, plain, below, false)?;
        let outputs = |input: &StreamPlan| -> Vec<Field> {
            let names: Vec<String> = match &calls {
                AggStrategy::Hash(calls) => calls.iter().map(|c| call_name(c, input)).collect(),
                AggStrategy::Group(calls) => calls.iter().map(|c| c.text.clone()).collect(),
            };
            fields.iter().zip(names).map(|(f, name)| f.as_ref().clone().with_name(name)).collect()
        };
        if let Some(sets) = sets {
            let id = aggregate.schema.field(shown - 1).as_ref().clone();
            let masks = masks(sets, |e| logical.iter().position(|l| l == unalias(e)))?;
            let plan = grouping_sets(input, groups, &masks, &id, &calls, &outputs)?;
            positions.extend(groups..=groups + functions.len());
            return Ok(plan.select(positions));
        }
        let outputs = outputs(&input);
        let mut plan = agg_plan(input, groups, &constants, &calls, outputs);
        key_by_representatives(&mut plan, &logical[..groups], &functions);
        if shown == groups {
            return Ok(plan);
        }
        // Equal group expressions share a column; the output has one for each.
        positions.extend(groups..plan.schema.len());
        Ok(plan.select(positions))
    }

    /// Adds the calls' inputs to `below`. The aggregate finds them `shift` columns later.
    fn strategy(
        &self,
        functions: &[&AggregateFunction],
        fields: &[FieldRef],
        below: &mut AggProjection<'_>,
        shift: usize,
    ) -> Result<AggStrategy> {
        if functions.iter().all(|f| kind(f).is_some() || statistic(f).is_some()) {
            let call = |f: &&AggregateFunction| Ok(call(f, below)?.mapped(|column| column + shift));
            return functions.iter().map(call).collect::<Result<_>>().map(AggStrategy::Hash);
        }
        let calls =
            functions.iter().zip(fields).map(|(f, field)| over_group(f, field, below, shift));
        let calls = calls.collect::<Result<_>>()?;
        if below.logical.is_empty() {
            // Stored rows need at least one column.
            below.add(&lit(true))?;
        }
        Ok(AggStrategy::Group(calls))
    }
}

/// The value that a query shows for a group identifies it as its canonical form does.
fn key_by_representative(plan: &mut StreamPlan, canonical: usize, shown: usize) {
    let hashed = match &mut plan.dist {
        RowDistribution::Hash(hash) if hashes_by_value(plan.schema[shown].data_type()) => {
            Some(hash)
        }
        _ => None,
    };
    plan.key
        .iter_mut()
        .chain(hashed)
        .flatten()
        .filter(|at| **at == canonical)
        .for_each(|at| *at = shown);
}

fn function(expr: &Logical) -> Result<&AggregateFunction> {
    match unalias(expr) {
        Logical::AggregateFunction(function) => Ok(function),
        _ => Err(refused(
            &format!("the aggregate {expr}"),
            "Compute it when you select from the view.",
        )),
    }
}

/// For each grouping set, which group columns are NULL in it.
fn masks(sets: &GroupingSet, place: impl Fn(&Logical) -> Option<usize>) -> Result<Vec<Vec<bool>>> {
    let all = sets.distinct_expr();
    let lists: Vec<Vec<&Logical>> = match sets {
        GroupingSet::Rollup(exprs) => {
            (0..=exprs.len()).rev().map(|n| exprs[..n].iter().collect()).collect()
        }
        GroupingSet::Cube(exprs) => {
            let chosen = |set: usize| {
                exprs
                    .iter()
                    .enumerate()
                    .filter(move |(i, _)| set >> i & 1 == 1)
                    .map(|(_, e)| e)
                    .collect()
            };
            (0..1usize << exprs.len().min(16)).map(chosen).collect()
        }
        GroupingSet::GroupingSets(lists) => lists.iter().map(|l| l.iter().collect()).collect(),
    };
    let groups = all.iter().filter_map(|e| place(e)).max().map_or(0, |last| last + 1);
    let mask = |list: Vec<&Logical>| {
        let mut mask = vec![true; groups];
        for expr in list {
            mask[place(expr)
                .ok_or_else(|| Error::internal("a grouping set has an unknown column"))?] = false;
        }
        Ok(mask)
    };
    lists.into_iter().map(mask).collect()
}

/// Keys each group that is in canonical form by the call that represents it.
fn key_by_representatives(
    plan: &mut StreamPlan,
    keys: &[Logical],
    functions: &[&AggregateFunction],
) {
    for (group, key) in keys.iter().enumerate().filter(|(_, key)| without_canonical(key) != *key) {
        let represents = |call: &&AggregateFunction| {
            call.func.name() == "min"
                && call.params.filter.is_none()
                && unalias(&call.params.args[0]) == unalias(without_canonical(key))
        };
        if let Some(call) = functions.iter().position(represents) {
            key_by_representative(plan, group, keys.len() + call);
        }
    }
}

/// For each grouping set, the columns of an expanded row: the groups, the set's ID, and the input.
fn expanded_rows(
    input: &StreamPlan,
    groups: usize,
    masks: &[Vec<bool>],
    id: &Field,
) -> Result<Vec<Vec<Expr>>> {
    let constant = |value: ScalarValue| {
        let text = value.to_string();
        let nullable = value.is_null();
        let data_type = value.data_type();
        Ok::<_, Error>(Expr {
            bytes: encode_positional(&Logical::Literal(value, None))?,
            text,
            data_type,
            nullable,
        })
    };
    let null = |field: &Field| {
        constant(ScalarValue::try_from(field.data_type()).map_err(from_datafusion)?)
    };
    // The bits above the mask count earlier duplicates of the set.
    let number = |set: usize| {
        let before = masks[..set].iter().filter(|m| **m == masks[set]).count() as u64;
        let mask = masks[set].iter().fold(0u64, |bits, is_null| bits << 1 | u64::from(*is_null));
        constant(
            ScalarValue::UInt64(Some(mask | before << groups))
                .cast_to(id.data_type())
                .map_err(from_datafusion)?,
        )
    };
    let all = input
        .schema
        .iter()
        .enumerate()
        .map(|(i, f)| column_expr(i, f))
        .collect::<Result<Vec<_>>>()?;
    let mut lists = Vec::new();
    for (set, mask) in masks.iter().enumerate() {
        let mut list = Vec::new();
        for (group, is_null) in mask.iter().enumerate() {
            list.push(if *is_null { null(&input.schema[group])? } else { all[group].clone() });
        }
        list.push(number(set)?);
        list.extend(all.iter().cloned());
        lists.push(list);
    }
    Ok(lists)
}

/// One aggregate over all grouping sets, tagged by set ID. The empty set has a row even for empty
/// input, so it is aggregated separately.
fn grouping_sets(
    input: StreamPlan,
    groups: usize,
    masks: &[Vec<bool>],
    id: &Field,
    calls: &AggStrategy,
    outputs: &dyn Fn(&StreamPlan) -> Vec<Field>,
) -> Result<StreamPlan> {
    let mut lists = Vec::new();
    let mut totals = Vec::new();
    for (mask, list) in masks.iter().zip(expanded_rows(&input, groups, masks, id)?) {
        if mask.contains(&false) { lists.push(list) } else { totals.push(list) }
    }
    let nullable = input.schema[..groups].iter().map(|f| f.clone().with_nullable(true));
    let schema: Vec<Field> =
        nullable.chain([id.clone()]).chain(input.schema.iter().cloned()).collect();
    let expand = |lists: Vec<Vec<Expr>>, schema: &[Field], input: &StreamPlan| {
        let dist = if input.dist == RowDistribution::Single {
            RowDistribution::Single
        } else {
            RowDistribution::Any
        };
        let append_only = input.append_only;
        StreamPlan {
            op: StreamOp::Expand { lists },
            schema: schema.to_vec(),
            key: None,
            append_only,
            dist,
            inputs: vec![input.clone()],
        }
    };
    let mut parts = Vec::new();
    if !lists.is_empty() {
        let expanded = expand(lists, &schema, &input);
        let fields = outputs(&expanded);
        parts.push(agg_plan(expanded, groups + 1, &[], calls, fields));
    }
    for list in totals {
        let expanded = expand(vec![list.clone()], &schema, &input);
        let fields = outputs(&expanded);
        let total = agg_plan(expanded, 0, &[], calls, fields);
        let mut exprs = list[..=groups].to_vec();
        for (i, field) in total.schema.iter().enumerate() {
            exprs.push(column_expr(i, field)?);
        }
        let shown: Vec<Field> =
            schema[..=groups].iter().cloned().chain(total.schema.clone()).collect();
        let plain = (0..exprs.len()).map(|i| i.checked_sub(groups + 1)).collect();
        parts.push(project_plan(total, exprs, plain, shown, false)?);
    }
    if parts.len() == 1 {
        return Ok(parts.remove(0));
    }
    let schema = parts[0].schema.iter().map(|f| f.clone().with_nullable(true)).collect();
    let key = Some((0..=groups).collect());
    Ok(StreamPlan {
        op: StreamOp::Union,
        inputs: parts,
        schema,
        key,
        append_only: false,
        dist: RowDistribution::Any,
    })
}

/// A call over all rows of a group; its arguments become columns, but for constants.
fn over_group(
    function: &AggregateFunction,
    field: &FieldRef,
    below: &mut AggProjection<'_>,
    shift: usize,
) -> Result<Expr> {
    let text = eddyline_sql::encode::text(&Logical::AggregateFunction(function.clone()));
    let mut column = |expr: &mut Logical| {
        if !matches!(expr, Logical::Literal(..)) {
            let at = below.add(expr)? + shift;
            *expr = Logical::Column(Column::new_unqualified(column_name(at)));
        }
        Ok::<_, Error>(())
    };
    let mut function = function.clone();
    let params = &mut function.params;
    params.args.iter_mut().try_for_each(&mut column)?;
    params.order_by.iter_mut().try_for_each(|s| column(&mut s.expr))?;
    params.filter.iter_mut().try_for_each(|f| column(f))?;
    let bytes = encode_positional(&Logical::AggregateFunction(function))?;
    Ok(Expr { bytes, text, data_type: field.data_type().clone(), nullable: true })
}

/// An aggregate over an input that begins with the group columns; inserts the exchange that it
/// needs. `constants` are group columns that are the same in all rows, so of no use in keys;
/// `outputs` are the fields of the calls.
pub(crate) fn agg_plan(
    input: StreamPlan,
    groups: usize,
    constants: &[usize],
    calls: &AggStrategy,
    outputs: Vec<Field>,
) -> StreamPlan {
    let telling: Vec<usize> = (0..groups).filter(|g| !constants.contains(g)).collect();
    let input = match &input.dist {
        RowDistribution::Single => input,
        RowDistribution::Hash(hash) if groups > 0 && hash.iter().all(|h| telling.contains(h)) => {
            input
        }
        _ => input.exchange(telling.clone()),
    };
    // The state's key starts with the distribution columns.
    let first = match &input.dist {
        RowDistribution::Hash(hash) => hash.clone(),
        RowDistribution::Single | RowDistribution::Any => Vec::new(),
    };
    let mut group = first.clone();
    group.extend((0..groups).filter(|g| !first.contains(g)));
    let schema: Vec<Field> =
        group.iter().map(|g| input.schema[*g].clone()).chain(outputs).collect();
    let dist = if first.is_empty() {
        RowDistribution::Single
    } else {
        RowDistribution::Hash((0..first.len()).collect())
    };
    let place = |g: usize| group.iter().position(|x| *x == g).expect("every group column is there");
    // A join on `l.a = r.x AND l.b = r.x` is distributed by `x, x`, so there may be more columns
    // than groups.
    let back: Vec<usize> = (0..groups).map(place).chain(group.len()..schema.len()).collect();
    let key = Some(telling.into_iter().map(place).collect());
    let plan = StreamPlan {
        op: calls.operator(group),
        inputs: vec![input],
        schema,
        key,
        append_only: false,
        dist,
    };
    plan.select(back)
}

/// Formats a call, such as `count(DISTINCT x)`.
pub(crate) fn call_name(call: &StreamAggCall, input: &StreamPlan) -> String {
    let name =
        |c: usize| input.schema.get(c).map_or("?", |f| eddyline_sql::bind_output_name(f.name()));
    let second = match call.function {
        AggFunction::CoMoment(other) => format!(", {}", name(other)),
        AggFunction::OrderedSet(OrderedSetCall { kind, descending }) => {
            let order = if descending { " DESC" } else { "" };
            match kind {
                OrderedSetKind::Mode => order.to_owned(),
                OrderedSetKind::Discrete(fraction) | OrderedSetKind::Continuous(fraction) => {
                    format!("{order}, {}", f64::from_bits(fraction))
                }
            }
        }
        _ => String::new(),
    };
    let distinct = if call.distinct { "DISTINCT " } else { "" };
    let filter = call.filter.map_or(String::new(), |f| format!(" FILTER ({})", name(f)));
    format!(
        "{}({distinct}{}{second}){filter}",
        call.function.name(),
        call.argument.map_or("*", name)
    )
}

fn unalias(expr: &Logical) -> &Logical {
    match expr {
        Logical::Alias(a) => unalias(&a.expr),
        other => other,
    }
}

/// The function, if it can be maintained incrementally.
fn kind(function: &AggregateFunction) -> Option<AggFunction> {
    if function.params.args.len() > 1 {
        return None;
    }
    match function.func.name() {
        "count" => Some(AggFunction::Count),
        "sum" | vector_totals::SUM => Some(AggFunction::Sum),
        "avg" | vector_totals::AVG => Some(AggFunction::Avg),
        "min" => Some(AggFunction::Min),
        "max" => Some(AggFunction::Max),
        "bool_and" => Some(AggFunction::BoolAnd),
        "bool_or" => Some(AggFunction::BoolOr),
        _ => None,
    }
}

/// The same for those that need a recent codec. The second column of `regr_sxy` is left open.
fn statistic(function: &AggregateFunction) -> Option<AggFunction> {
    let descending = function.params.order_by.first().is_some_and(|key| !key.asc);
    let kind = match (function.func.name(), function.params.args.as_slice()) {
        _ if function.params.distinct => return None,
        ("regr_sxy", [_, _]) => return Some(AggFunction::CoMoment(0)),
        ("mode", [_]) => OrderedSetKind::Mode,
        ("percentile_disc", [_, Logical::Literal(ScalarValue::Float64(Some(share)), _)]) => {
            OrderedSetKind::Discrete(share.to_bits())
        }
        ("eddy_interpolated", [_, Logical::Literal(ScalarValue::Float64(Some(share)), _)]) => {
            OrderedSetKind::Continuous(share.to_bits())
        }
        _ => return None,
    };
    Some(AggFunction::OrderedSet(OrderedSetCall { kind, descending }))
}

fn call(function: &AggregateFunction, below: &mut AggProjection<'_>) -> Result<StreamAggCall> {
    if let Some(mut kind) = statistic(function) {
        let argument = Some(below.add(&function.params.args[0])?);
        if let AggFunction::CoMoment(other) = &mut kind {
            *other = below.add(&function.params.args[1])?;
        }
        let filter =
            function.params.filter.as_deref().map(|filter| below.add(filter)).transpose()?;
        return Ok(StreamAggCall { function: kind, argument, distinct: false, filter });
    }
    let name = function.func.name();
    let kind = kind(function)
        .ok_or_else(|| Error::internal(format!("{name}() has no incremental form")))?;
    let params = &function.params;
    let argument = match params.args.as_slice() {
        [Logical::Literal(value, _)]
            if kind == AggFunction::Count && !value.is_null() && !params.distinct =>
        {
            None
        }
        [] if kind == AggFunction::Count => None,
        [one] => Some(one),
        _ => {
            return Err(refused(
                &format!("{name}() with several arguments"),
                "Give it one argument.",
            ));
        }
    };
    let argument = argument
        .map(|a| below.add(if kind == AggFunction::Sum { narrowest(a, below.schema) } else { a }))
        .transpose()?;
    let filter = params.filter.as_deref().map(|f| below.add(f)).transpose()?;
    // Repeated values change nothing in these.
    let distinct =
        params.distinct && matches!(kind, AggFunction::Count | AggFunction::Sum | AggFunction::Avg);
    Ok(StreamAggCall { function: kind, argument, distinct, filter })
}

/// Strips widening casts from a sum's argument. Its state is exact for any type, so they only cost
/// time.
fn narrowest<'e>(argument: &'e Logical, schema: &DFSchema) -> &'e Logical {
    let is_exact = |t: &DataType| {
        t.is_integer() || matches!(t, DataType::Decimal128(..) | DataType::Decimal256(..))
    };
    match argument {
        Logical::Cast(c)
            if is_exact(c.field.data_type())
                && matches!(c.expr.get_type(schema), Ok(from) if is_exact(&from)) =>
        {
            narrowest(&c.expr, schema)
        }
        other => other,
    }
}
