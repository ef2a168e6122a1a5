//! Aggregates with PostgreSQL's types, built from few primitive ones. Views maintain `count`,
//! `sum`, `min` and `max` incrementally, so whatever can be is expressed in those. The same
//! expansion serves groups and window frames.

use super::calls::{CallSyntax, as_fields, fields_of, types_of, with_one_nan};
use super::coercion::folded;
use super::containers::row_of;
use super::frames::BoundWindow;
use super::value::internal;
use super::{TypeDetail, TypedExpr, enums, null, order_key, pack, sort_key, unpack, when};
use crate::bind::query::scope::CallKind;
use crate::bind::query::{QueryBinder, plans, refuse};
use arrow::datatypes::DataType;
use datafusion::logical_expr::expr::{AggregateFunction, NullTreatment};
use datafusion::logical_expr::type_coercion::functions::fields_with_udf;
use datafusion::logical_expr::{Expr, SortExpr, lit};
use eddyline_expr::functions::resolve::unknown;
use eddyline_expr::pg_types::NUMERIC;
use eddyline_expr::statistics::VarianceKind;
use eddyline_expr::{casts, ordering, registry, vector_totals};
use eddyline_types::numeric::NumberType;
use eddyline_types::sql_types::{JSON, LEGACY_NUMERIC};
use eddyline_types::{Error, Result, SqlState};

/// The rows that a call aggregates.
#[derive(Clone)]
pub(super) struct AggregateInput {
    /// The query that the call belongs to.
    pub depth: usize,
    pub distinct: bool,
    pub filter: Option<Expr>,
    pub ignores_nulls: bool,
    pub order: Vec<SortExpr>,
    pub window: Option<BoundWindow>,
}

impl AggregateInput {
    pub fn filtered(&self, condition: Expr) -> Self {
        AggregateInput {
            filter: Some(self.filter.clone().into_iter().fold(condition, Expr::and)),
            ..self.clone()
        }
    }

    pub fn unordered(&self) -> Self {
        AggregateInput { order: Vec::new(), ..self.clone() }
    }
}

fn canonical(name: &str) -> &str {
    match name {
        "variance" => "var_samp",
        "every" => "bool_and",
        "any_value" => "min",
        "mean" => "avg",
        "arg_max" => "max_by",
        "arg_min" => "min_by",
        "approx_count_distinct" => "approx_distinct",
        "approx_percentile" => "approx_percentile_cont",
        other => other,
    }
}

pub(super) fn is_aggregate(name: &str, syntax: &CallSyntax<'_>) -> bool {
    match canonical(name) {
        "json_agg" | "json_object_agg" | "jsonb_agg" | "jsonb_object_agg" | "max_by" | "min_by" => {
            true
        }
        "rank" | "dense_rank" | "percent_rank" | "cume_dist" => !syntax.within_group.is_empty(),
        other => registry::aggregate(other).is_some(),
    }
}

pub(crate) fn aggregate_call(name: &str, args: Vec<Expr>) -> Result<Expr> {
    Ok(registry::aggregate(name)
        .ok_or_else(|| Error::internal(format!("{name} is not registered")))?
        .call(args))
}

fn without_scale(number: &TypedExpr) -> TypedExpr {
    TypedExpr::new(ordering::canonical(number.expr.clone()), NUMERIC)
}

impl QueryBinder<'_> {
    /// The values that a call's rows are ordered by, and the rows.
    pub(super) fn aggregate_input(
        &mut self,
        args: &[TypedExpr],
        syntax: &CallSyntax<'_>,
    ) -> Result<(Vec<TypedExpr>, AggregateInput)> {
        let items =
            if syntax.within_group.is_empty() { syntax.order_by } else { syntax.within_group };
        refuse(&[(
            syntax.over.is_some() && !items.is_empty(),
            "aggregate ORDER BY in a window function",
        )])?;
        let sorted = items
            .iter()
            .map(|item| self.expr(&item.expr).and_then(|value| self.typed(value)))
            .collect::<Result<Vec<_>>>()?;
        let order = sorted
            .iter()
            .zip(items)
            .map(|(value, item)| sort_key(value.clone(), item))
            .collect::<Result<Vec<_>>>()?;
        let filter = syntax.filter.map(|filter| self.condition(filter, "FILTER")).transpose()?;
        let window = syntax.over.map(|over| self.window(over)).transpose()?;
        let depth = self
            .owner(args.iter().chain(&sorted).map(|value| &value.expr).chain(&filter).collect());
        Ok((
            sorted,
            AggregateInput {
                depth,
                distinct: syntax.distinct,
                filter,
                ignores_nulls: syntax.ignores_nulls,
                order,
                window,
            },
        ))
    }

    pub(super) fn aggregate_function(
        &mut self,
        written: &str,
        args: Vec<TypedExpr>,
        syntax: &CallSyntax<'_>,
    ) -> Result<TypedExpr> {
        let name = canonical(written);
        let items =
            if syntax.within_group.is_empty() { syntax.order_by } else { syntax.within_group };
        let (sorted, mut input) = self.aggregate_input(&args, syntax)?;
        if !syntax.within_group.is_empty() {
            refuse(&[(
                syntax.distinct || !syntax.order_by.is_empty(),
                "DISTINCT or ORDER BY together with WITHIN GROUP",
            )])?;
            if let Some(of) =
                sorted[0].enum_type().filter(|_| matches!(name, "mode" | "percentile_disc"))
            {
                let ranks = sorted.into_iter().map(enums::ranked).collect::<Result<_>>()?;
                return enums::labelled(self.ordered_set(name, args, ranks, items, &input)?, of);
            }
            let is_member = name == "mode"
                || (name == "percentile_disc"
                    && args.iter().all(|arg| arg.element_type().is_none()));
            let flavor = if is_member {
                sorted[0].clone().into_whole().flavor.unmodified()
            } else {
                TypeDetail::Plain
            };
            return self
                .ordered_set(name, args, sorted, items, &input)
                .map(|value| if is_member { TypedExpr { flavor, ..value } } else { value });
        }
        if input.distinct && !sorted.iter().all(|key| args.iter().any(|arg| arg.expr == key.expr)) {
            let message =
                "in an aggregate with DISTINCT, ORDER BY expressions must appear in argument list";
            return Err(Error::user(SqlState::INVALID_COLUMN_REFERENCE, message));
        }
        if matches!(name, "min_by" | "max_by") {
            // ORDER BY breaks ties. Only the names of RisingWave and DuckDB skip NULL values.
            if let Some(value) = args.first().filter(|_| name != written) {
                input = input.filtered(self.typed(value.clone())?.expr.is_not_null());
            }
        } else if !name.ends_with("_agg") && !name.ends_with("_value") {
            input.order.clear();
        } else if input.order.is_empty() && !input.distinct && input.window.is_none() {
            input.order = self.rely_on(&self.levels[input.depth].order.clone());
        }
        let keeps_values =
            matches!(name, "array_agg" | "max_by" | "min_by" | "first_value" | "last_value");
        let detail = args.first().and_then(TypedExpr::member_detail).filter(|_| keeps_values);
        match args.first().and_then(TypedExpr::enum_type).filter(|_| matches!(name, "min" | "max"))
        {
            Some(of) => enums::labelled(
                self.aggregate_of(
                    name,
                    args.into_iter().map(enums::ranked).collect::<Result<_>>()?,
                    &input,
                )?,
                of,
            ),
            None => Ok(self.aggregate_of(name, args, &input)?.with_detail(detail)),
        }
    }

    /// A call belongs to the innermost query whose columns it reads.
    fn owner(&self, exprs: Vec<&Expr>) -> usize {
        let mut owner = None;
        for expr in exprs {
            plans::visit(expr, &mut |part| {
                if let Expr::Column(column) | Expr::OuterReferenceColumn(_, column) = part {
                    owner = owner.max(
                        self.visible_levels()
                            .find(|(_, level)| level.type_of(column).is_some())
                            .map(|(depth, _)| depth),
                    );
                }
            });
        }
        owner.unwrap_or(self.levels.len() - 1)
    }

    pub(super) fn aggregate_of(
        &mut self,
        name: &str,
        mut args: Vec<TypedExpr>,
        input: &AggregateInput,
    ) -> Result<TypedExpr> {
        let is_statistic = VarianceKind::of(name).is_some()
            || name.starts_with("regr_")
            || name.starts_with("covar_")
            || name == "corr";
        match (name, args.as_slice()) {
            ("grouping", [_, ..]) => self.grouping(args, input),
            ("count", []) => self.primitive(name, vec![TypedExpr::literal(1i64)], input),
            ("count", [value]) if ordering::needs_key(&value.ty) => {
                let key = self.call("eddy_sort_key", args)?;
                self.primitive(name, vec![key], input)
            }
            ("count" | "approx_distinct", [value])
                if value.ty == NUMERIC && (input.distinct || name != "count") =>
            {
                self.primitive(name, vec![without_scale(value)], input)
            }
            ("median", [value]) if value.ty == NUMERIC => self
                .convert(args.remove(0), &LEGACY_NUMERIC)
                .and_then(|value| self.primitive(name, vec![value], input)),
            ("sum" | "avg", [_]) => self.total(name, args.remove(0), input),
            ("min" | "max", [value]) if ordering::needs_key(&value.ty) => {
                let extreme = self.primitive(
                    name,
                    vec![TypedExpr::new(pack(value.expr.clone()), DataType::Binary)],
                    input,
                )?;
                Ok(TypedExpr::new(unpack(extreme.expr, &value.ty)?, value.ty.clone()))
            }
            ("min" | "max", [TypedExpr { flavor: TypeDetail::Scalar(_), .. }]) => {
                self.primitive(name, args, input)
            }
            ("min" | "max", [value]) => {
                Ok(TypedExpr { flavor: value.flavor.clone(), ..self.primitive(name, args, input)? })
            }
            ("bool_and" | "bool_or", [value]) if value.is_untyped() => self
                .convert(args.remove(0), &DataType::Boolean)
                .and_then(|value| self.primitive(name, vec![value], input)),
            ("array_agg", [_]) => self.collected(args.remove(0), input),
            ("json_agg" | "jsonb_agg", [_]) => {
                let array =
                    self.padded(args.remove(0)).and_then(|value| self.collected(value, input))?;
                self.call(
                    if name == "json_agg" { "eddy_json_agg" } else { "to_jsonb" },
                    vec![array],
                )
            }
            ("json_object_agg", [_, _]) if input.distinct => self
                .aggregate_of("jsonb_object_agg", args, input)
                .and_then(|object| self.convert(object, &JSON)),
            ("json_object_agg" | "jsonb_object_agg", [_, _]) => {
                // Repeated pairs change nothing.
                let input = &AggregateInput { distinct: false, ..input.clone() };
                let (key, value) = (self.padded(args.remove(0))?, self.padded(args.remove(0))?);
                let key =
                    if key.ty.is_nested() { self.convert(key, &DataType::Utf8)? } else { key };
                let arrays = vec![self.collected(key, input)?, self.collected(value, input)?];
                self.call(
                    if name == "json_object_agg" {
                        "eddy_json_object"
                    } else {
                        "eddy_jsonb_object"
                    },
                    arrays,
                )
            }
            ("string_agg", [_, _]) => self.concatenated(args.remove(0), args.remove(0), input),
            ("max_by" | "min_by", [_, _]) if input.window.is_none() => {
                let key = order_key(self.typed(args.remove(1))?)?;
                let order =
                    [&[key.clone().sort(name == "min_by", false)], &input.order[..]].concat();
                self.aggregate_of(
                    "first_value",
                    args,
                    &AggregateInput { order, ..input.filtered(key.is_not_null()) },
                )
            }
            ("first_value" | "last_value", [_])
                if self.is_maintained(input) && !input.order.is_empty() =>
            {
                self.outermost_value(name == "last_value", args.remove(0), input)
            }
            _ if is_statistic => self.statistic(name, args, input),
            _ => self.primitive(name, args, input),
        }
    }

    /// One call of a function of the engine.
    pub(super) fn primitive(
        &mut self,
        name: &str,
        args: Vec<TypedExpr>,
        input: &AggregateInput,
    ) -> Result<TypedExpr> {
        let written = types_of(&args);
        let mismatch = || unknown(name, &written);
        let function = registry::aggregate(name).ok_or_else(mismatch)?;
        let is_estimate = name == "approx_median" || name.starts_with("approx_percentile");
        let typed = |arg: TypedExpr| {
            if is_estimate && arg.ty == NUMERIC {
                self.convert(arg, &DataType::Float64)
            } else {
                self.typed(arg)
            }
        };
        let args = args.into_iter().map(typed).collect::<Result<Vec<_>>>()?;
        let fields =
            fields_with_udf(&fields_of(&args), function.as_ref()).map_err(|_| mismatch())?;
        let ty = function.return_field(&fields).map_err(|_| mismatch())?.data_type().clone();
        let args = as_fields(args, &fields);
        let value = match &input.window {
            Some(window) => self.over_frames(
                function.into(),
                args,
                ty,
                window,
                Some(input),
                input.ignores_nulls,
            )?,
            None => {
                let (filter, nulls) = (
                    input.filter.clone().map(Box::new),
                    input.ignores_nulls.then_some(NullTreatment::IgnoreNulls),
                );
                // DataFusion drops a repeated key from the ordering, but not from the aggregate's
                // state.
                let is_first = |(at, key): &(usize, &SortExpr)| {
                    input.order[..*at].iter().all(|earlier| earlier.expr != key.expr)
                };
                let order = input
                    .order
                    .iter()
                    .enumerate()
                    .filter(is_first)
                    .map(|(_, key)| key.clone())
                    .collect();
                let call = Expr::AggregateFunction(AggregateFunction::new_udf(
                    function,
                    args,
                    input.distinct,
                    filter,
                    order,
                    nulls,
                ));
                let call = self.levels[input.depth].localize(call)?;
                self.levels[input.depth].check_calls(&call, "aggregate function arguments")?;
                self.hoist(input.depth, CallKind::Aggregate, name, call, ty)?
            }
        };
        let is_input = matches!(name, "min" | "max" | "first_value" | "last_value" | "nth_value");
        self.in_sql_type(if is_input { value } else { with_one_nan(value) })
    }

    fn grouping(&mut self, keys: Vec<TypedExpr>, input: &AggregateInput) -> Result<TypedExpr> {
        refuse(&[(
            input.distinct || input.filter.is_some() || input.window.is_some(),
            "GROUPING with DISTINCT, FILTER or OVER",
        )])?;
        if keys.len() > 31 {
            return Err(Error::user(
                SqlState("54023"),
                "GROUPING must have fewer than 32 arguments",
            ));
        }
        let mut mask = lit(0);
        for (bit, key) in keys.into_iter().rev().enumerate() {
            let key = self.levels[input.depth].localize(key.expr)?;
            let is_absent =
                self.hoist(input.depth, CallKind::Grouping, "grouping", key, DataType::Boolean)?;
            mask = mask + when(is_absent.expr, lit(1i32 << bit), Some(lit(0)));
        }
        Ok(TypedExpr::new(mask, DataType::Int32))
    }

    /// `sum` and `avg`. Exact numbers are summed in a type that cannot overflow.
    fn total(&mut self, name: &str, value: TypedExpr, input: &AggregateInput) -> Result<TypedExpr> {
        let wide = match value.ty {
            DataType::Interval(_) => return self.interval_total(name, value, input),
            DataType::Time64(_) => {
                let span = self
                    .convert(value, &eddyline_expr::functions::types::ArgType::Interval.arrow())?;
                return self.interval_total(name, span, input);
            }
            DataType::LargeList(_) => {
                refuse(&[(input.distinct, "DISTINCT in a sum or average of vectors")])?;
                let (function, declared) = (
                    if name == "sum" { vector_totals::SUM } else { vector_totals::AVG },
                    value.declared(),
                );
                // A `halfvec` is rounded once, at the end.
                let (own, value) =
                    (value.ty.clone(), self.convert(value, &eddyline_types::vector::data_type())?);
                let total = self.primitive(function, vec![value], input)?;
                return Ok(self.convert(total, &own)?.declared_as(declared));
            }
            DataType::Float32 if name == "sum" => {
                return self
                    .primitive(name, vec![value], input)
                    .and_then(|sum| self.convert(sum, &DataType::Float32));
            }
            DataType::Float32 | DataType::Float64 => {
                return self.primitive(name, vec![value], input);
            }
            DataType::Int16 | DataType::Int32 if name == "sum" => DataType::Int64,
            DataType::Decimal128(..=28, scale) => DataType::Decimal128(38, scale),
            NUMERIC => NUMERIC,
            DataType::Decimal128(..) | DataType::Decimal256(..) | DataType::Null => {
                return self
                    .convert(value, &NUMERIC)
                    .and_then(|value| self.total(name, value, input));
            }
            _ if value.ty.is_integer() => DataType::Decimal128(38, 0),
            _ => return Err(unknown(name, &[value.ty])),
        };
        let sum = match wide == NUMERIC && input.distinct {
            true => self.over_equal_numbers("sum", "max", &value, input)?,
            false => self.primitive(
                "sum",
                vec![TypedExpr::new(casts::widen(value.expr.clone(), &value.ty, &wide), wide)],
                input,
            )?,
        };
        if name == "sum" {
            Ok(sum)
        } else {
            self.aggregate_of("count", vec![value], input)
                .and_then(|count| self.operator("/", sum, count))
        }
    }

    /// An aggregate that takes `1.0` and `1.00` as one value. Its result is padded to the `min` or
    /// `max` of their scales.
    pub(super) fn over_equal_numbers(
        &mut self,
        name: &str,
        extreme: &str,
        value: &TypedExpr,
        input: &AggregateInput,
    ) -> Result<TypedExpr> {
        let (result, scales) = (
            self.primitive(name, vec![without_scale(value)], input)?,
            self.call("scale", vec![value.clone()])?,
        );
        let scale = self.primitive(
            extreme,
            vec![scales],
            &AggregateInput { distinct: false, ..input.unordered() },
        )?;
        let scale = self.call("coalesce", vec![scale, TypedExpr::literal(0)])?;
        self.call("round", vec![TypedExpr::literal(0), scale])
            .and_then(|zero| self.operator("+", result, zero))
    }

    fn interval_total(
        &mut self,
        name: &str,
        value: TypedExpr,
        input: &AggregateInput,
    ) -> Result<TypedExpr> {
        if input.distinct {
            return self.sorted(value, input).and_then(|all| {
                self.call("eddy_interval_total", vec![all, TypedExpr::literal(name == "avg")])
            });
        }
        let mut sums = Vec::new();
        for field in ["eddy_interval_months", "eddy_interval_days", "eddy_interval_micros"] {
            let sum = self
                .call(field, vec![value.clone()])
                .and_then(|field| self.total("sum", field, input))?;
            sums.push(self.convert(sum, &DataType::Int64)?);
        }
        sums.push(if name == "sum" {
            TypedExpr::literal(1i64)
        } else {
            self.primitive("count", vec![value], input)?
        });
        self.call("eddy_interval_quotient", sums)
    }

    fn statistic(
        &mut self,
        name: &str,
        args: Vec<TypedExpr>,
        input: &AggregateInput,
    ) -> Result<TypedExpr> {
        if !args.iter().all(|arg| arg.is_untyped() || arg.ty.is_number()) {
            return Err(unknown(name, &types_of(&args)));
        }
        if let (Some(statistic), [value]) = (VarianceKind::of(name), args.as_slice())
            && value.ty.is_exact_number()
        {
            let number = self.convert(value.clone(), &NUMERIC)?;
            let square = self.operator("*", number.clone(), number.clone())?;
            let mut squares = self.total("sum", square.clone(), input)?;
            if input.distinct {
                // A value and its negative have one square, so each sign is summed apart.
                let mut of_sign = |op: &str| {
                    let has_sign = self.operator(op, number.clone(), TypedExpr::literal(0))?.expr;
                    self.total("sum", square.clone(), &input.filtered(has_sign))
                        .and_then(|sum| self.call("coalesce", vec![sum, TypedExpr::literal(0)]))
                };
                let (negative, positive) = (of_sign("<")?, of_sign(">")?);
                squares = self.operator("+", negative, positive)?;
            }
            let sums = vec![
                self.aggregate_of("count", args, input)?,
                self.total("sum", number, input)?,
                squares,
            ];
            return self.apply(&statistic.function(), sums);
        }
        let mut args = args
            .into_iter()
            .map(|arg| self.convert(arg, &DataType::Float64))
            .collect::<Result<Vec<_>>>()?;
        if name == "regr_count" && args.len() == 2 && !input.distinct {
            let pairs = input.filtered(args.remove(1).expr.is_not_null());
            return self.primitive("count", args, &pairs);
        }
        if self.is_maintained(input)
            && let Some(result) = self.statistic_of_moments(name, &args, input)?
        {
            return Ok(result);
        }
        let result = self.primitive(name, args.clone(), input)?;
        if name == "corr" && !input.distinct {
            // The engine returns NULL for any single pair; it is NaN for one that is not finite.
            let zeros = TypedExpr::new(
                args[0].expr.clone() * lit(0f64) + args[1].expr.clone() * lit(0f64),
                DataType::Float64,
            );
            let is_nan =
                (self.primitive("sum", vec![zeros], input)?.expr + lit(1f64)).not_eq(lit(1f64));
            return Ok(TypedExpr::new(when(is_nan, lit(f64::NAN), Some(result.expr)), result.ty));
        }
        if !matches!(name, "var_pop" | "stddev_pop") || self.binder.for_view {
            return Ok(result);
        }
        // The batch engine returns 0 for any single value; it is NaN for one that is not finite.
        let zero = self.primitive("max", args, input)?.expr * lit(0f64);
        Ok(with_one_nan(TypedExpr::new(result.expr + zero, result.ty)))
    }

    /// The values in one array. Distinct ones are sorted, as in PostgreSQL.
    pub(super) fn collected(
        &mut self,
        value: TypedExpr,
        input: &AggregateInput,
    ) -> Result<TypedExpr> {
        let value = self.displayed(value)?;
        if input.distinct {
            self.sorted(value, input)
        } else {
            self.primitive("array_agg", vec![value], input)
        }
    }

    /// The values in the order of the first key, which is the value itself.
    pub(super) fn sorted(&mut self, value: TypedExpr, input: &AggregateInput) -> Result<TypedExpr> {
        if let Some(of) = value.enum_type() {
            return enums::labelled(self.sorted(enums::ranked(value)?, input)?, of);
        }
        if value.declared().is_some_and(|row| row.has_enum()) && value.element_type().is_none() {
            let (ty, is_row) =
                (DataType::new_list(value.ty.clone(), true), value.expr.clone().is_not_null());
            let pair = row_of(vec![
                ("key".into(), enums::ranked(value.clone())?),
                ("value".into(), value.clone()),
            ])?;
            let pairs =
                self.sorted(TypedExpr::new(when(is_row, pair.expr, None), pair.ty), input)?;
            return Ok(TypedExpr::new(
                internal("eddy_second_fields", vec![null(&ty)?, pairs.expr]),
                ty,
            )
            .declared_as(value.declared()));
        }
        let (descending, nulls_first) =
            input.order.first().map_or((false, false), |key| (!key.asc, key.nulls_first));
        let array = self.primitive("array_agg", vec![value], &input.unordered())?;
        self.call(
            "eddy_sorted",
            vec![
                array,
                TypedExpr::literal(descending),
                TypedExpr::literal(nulls_first),
                TypedExpr::literal(input.distinct),
            ],
        )
    }

    fn concatenated(
        &mut self,
        value: TypedExpr,
        delimiter: TypedExpr,
        input: &AggregateInput,
    ) -> Result<TypedExpr> {
        let ty = if value.ty == DataType::Binary { DataType::Binary } else { DataType::Utf8 };
        let (value, delimiter) =
            (self.convert(value, &ty)?, folded(self.convert(delimiter, &ty)?)?);
        if delimiter.text().is_some() && !input.distinct && input.window.is_none() {
            return self.primitive("string_agg", vec![value, delimiter], input);
        }
        let varies = delimiter.expr.any_column_refs() || delimiter.expr.contains_outer();
        refuse(&[(
            varies && input.distinct,
            "string_agg(DISTINCT ...) with a delimiter that varies",
        )])?;
        let delimiters =
            if varies { self.collected(delimiter, input)? } else { self.array(vec![delimiter])? };
        self.collected(value, input)
            .and_then(|values| self.call("eddy_joined", vec![values, delimiters]))
    }
}
