//! Window functions. DataFusion evaluates the common calls, `eddyline_expr::frames` all others.

use super::aggregates::AggregateInput;
use super::calls::{CallSyntax, not_an_aggregate, types_of};
use super::coercion::folded;
use super::frames::{BoundWindow, FrameBound};
use super::{TypedExpr, equality_key, null, when};
use crate::bind::query::scope::CallKind;
use crate::bind::query::{QueryBinder, RowOrder, plans, refuse};
use arrow::compute::SortOptions;
use arrow::datatypes::DataType;
use datafusion::logical_expr::expr::{NullTreatment, WindowFunction, WindowFunctionParams};
use datafusion::logical_expr::{
    Expr, LogicalPlan, WindowFrame, WindowFrameUnits, WindowFunctionDefinition, lit,
};
use eddyline_expr::frames::{self, FrameCall};
use eddyline_expr::functions::resolve::unknown;
use eddyline_expr::{registry, time_frames};
use eddyline_types::Result;
use sqlparser::ast::WindowType;

const RANKS: [&str; 4] = ["rank", "dense_rank", "percent_rank", "cume_dist"];

/// Whether DataFusion computes a function correctly over a frame that it supports.
fn is_native(name: &str, args: &[Expr], ty: &DataType, frame: &WindowFrame) -> bool {
    let is_within =
        |least: i64| args.get(1).is_none_or(|count| (lit(least)..lit(1i64 << 31)).contains(count));
    match name {
        "ntile" => false,
        "lag" | "lead" => {
            is_within(0) && args.get(2).is_none_or(|default| default.as_literal().is_some())
        }
        "nth_value" => is_within(1),
        "first_value" | "last_value" | "count" | "min" | "max" => true,
        // Retracting a float leaves rounding errors and NaN behind.
        "sum" if !ty.is_floating() => true,
        "sum" | "avg" if frame.end_bound.is_unbounded() => true,
        _ => frame.start_bound.is_unbounded(),
    }
}

impl QueryBinder<'_> {
    pub(super) fn window_function(
        &mut self,
        name: &str,
        mut args: Vec<TypedExpr>,
        syntax: &CallSyntax<'_>,
        over: &WindowType,
    ) -> Result<TypedExpr> {
        syntax
            .aggregate_part()
            .filter(|part| *part != "*")
            .map_or(Ok(()), |part| Err(not_an_aggregate(part, name)))?;
        let mut window = self.window(over)?;
        if !name.ends_with("_value") {
            // Only these look at the frame, and a session is one.
            window.session = None;
            (window.units, window.bounds, window.exclude) = (
                WindowFrameUnits::Range,
                [FrameBound::Unbounded, FrameBound::Current],
                "others".into(),
            );
        }
        let mismatch = unknown(name, &types_of(&args));
        if let Some(count) = args.get_mut(usize::from(name != "ntile")) {
            if !count.is_untyped() && !count.ty.is_integer() {
                return Err(mismatch);
            }
            *count = folded(self.convert(count.clone(), &DataType::Int64)?)?;
        }
        let ty = match (name, args.as_mut_slice()) {
            ("row_number" | "rank" | "dense_rank", []) => DataType::UInt64,
            ("percent_rank" | "cume_dist", []) => DataType::Float64,
            ("ntile", [_]) => DataType::Int64,
            ("lag" | "lead", [value, _, default]) => {
                let mut both = self.unify(name, vec![value.clone(), default.clone()])?;
                (*default, *value) = (folded(both.remove(1))?, both.remove(0));
                value.ty.clone()
            }
            ("lag" | "lead" | "nth_value", [value, _])
            | ("lag" | "lead" | "first_value" | "last_value", [value]) => {
                *value = self.typed(value.clone())?;
                value.ty.clone()
            }
            _ => return Err(mismatch),
        };
        let flavor = args.first().map_or(super::TypeDetail::Plain, |value| {
            value.clone().into_whole().flavor.unmodified()
        });
        let (function, args) = (
            registry::window(name).ok_or(mismatch)?,
            args.into_iter().map(|arg| arg.expr).collect(),
        );
        let value =
            self.over_frames(function.into(), args, ty, &window, None, syntax.ignores_nulls)?;
        if name == "ntile" {
            self.convert(value, &DataType::Int32)
        } else {
            self.in_sql_type(TypedExpr { flavor, ..value })
        }
    }

    pub(super) fn over_frames(
        &mut self,
        mut fun: WindowFunctionDefinition,
        args: Vec<Expr>,
        ty: DataType,
        window: &BoundWindow,
        aggregate: Option<&AggregateInput>,
        ignores_nulls: bool,
    ) -> Result<TypedExpr> {
        eddyline_expr::window_limit::limit_results(&mut fun);
        let (name, frame) =
            (fun.name().to_owned(), window.native_frame(self.binder.zone.is_none()));
        let is_native = frame.as_ref().is_some_and(|frame| is_native(&name, &args, &ty, frame));
        let mut params = WindowFunctionParams {
            args,
            partition_by: window.partition.clone(),
            order_by: window.order.iter().map(|(key, _)| key.clone()).collect(),
            // A ROWS frame also tells a view which rows a change affects.
            window_frame: frame
                .filter(|frame| is_native || frame.units == WindowFrameUnits::Rows)
                .unwrap_or_else(|| WindowFrame::new(None)),
            filter: aggregate.and_then(|input| input.filter.clone()).map(Box::new),
            null_treatment: ignores_nulls.then_some(NullTreatment::IgnoreNulls),
            distinct: aggregate.is_some_and(|input| input.distinct),
        };
        if !is_native {
            refuse(&[
                (params.distinct, "DISTINCT with this window frame"),
                (ignores_nulls, "IGNORE NULLS with this window frame or offset"),
            ])?;
            let (key, order) = self.frame_key(window)?;
            let call = FrameCall {
                result: null(&ty)?,
                function: &name,
                units: &window.units.to_string().to_lowercase(),
                bounds: [self.frame_bound(window, false)?, self.frame_bound(window, true)?],
                exclude: &window.exclude,
                key,
                order,
                filter: params.filter.take().map_or(lit(true), |filter| *filter),
                args: params.args,
            };
            (fun, params.args) = (frames::function().into(), call.into_arguments());
        }
        let mut call = Expr::from(WindowFunction { fun, params });
        self.level().check_calls(&call, "window function arguments")?;
        if let (Some((session, ty)), Expr::WindowFunction(function)) =
            (window.session.clone(), &mut call)
        {
            function.params.partition_by.push(
                self.hoist(self.levels.len() - 1, CallKind::Window, "session_end", session, ty)?
                    .expr,
            );
        }
        self.hoist(self.levels.len() - 1, CallKind::Window, &name, call, ty)
    }

    fn frame_key(&mut self, window: &BoundWindow) -> Result<(Expr, SortOptions)> {
        Ok(match window.order.as_slice() {
            [] => (lit(true), SortOptions::default()),
            [(key, _)] => (key.expr.clone(), SortOptions::new(!key.asc, key.nulls_first)),
            keys => (
                equality_key(self.row(
                    keys.iter().map(|(_, value)| ("key".to_owned(), value.clone())).collect(),
                )?),
                SortOptions::default(),
            ),
        })
    }

    fn frame_bound(&mut self, window: &BoundWindow, is_end: bool) -> Result<(&'static str, Expr)> {
        let (kind, offset) = match &window.bounds[usize::from(is_end)] {
            FrameBound::Unbounded => return Ok(("unbounded", lit(0i64))),
            FrameBound::Current => return Ok(("current", lit(0i64))),
            FrameBound::Preceding(offset) => ("preceding", offset.clone()),
            FrameBound::Following(offset) => ("following", offset.clone()),
        };
        let Some((key, value)) = window.order.first().filter(|_| window.has_range_offset()) else {
            return Ok((kind, offset.expr));
        };
        let adds = key.asc == (kind == "following");
        let mut bound =
            self.operator(if adds { "+" } else { "-" }, value.clone(), offset.clone())?;
        if self.is_special_number(&offset, "Infinity")? {
            // Where two infinities would give NaN, PostgreSQL lets the bound admit every number.
            let infinity = |is_positive: bool| {
                TypedExpr::untyped(Some(if is_positive { "Infinity" } else { "-Infinity" }))
            };
            let cancels = self.operator("=", value.clone(), infinity(!adds))?.expr;
            let edge = self.convert(infinity(key.asc == is_end), &bound.ty)?.expr;
            bound.expr = when(cancels, edge, Some(bound.expr));
        }
        Ok((kind, equality_key(bound)))
    }

    /// Computes the window calls of the innermost query, with one plan node for each partition and
    /// order.
    pub fn apply_windows(
        &mut self,
        mut plan: LogicalPlan,
        input_order: &RowOrder,
    ) -> Result<LogicalPlan> {
        let mut nodes: Vec<(_, Vec<Expr>)> = Vec::new();
        for call in self.level().take_calls(CallKind::Window) {
            let Expr::WindowFunction(mut function) = call.expr else { continue };
            let (name, frame) = (function.fun.name(), &function.params.window_frame);
            let is_total = matches!(name, "count" | "sum" | "avg" | "min" | "max")
                && frame.start_bound.is_unbounded()
                && frame.end_bound.is_unbounded();
            if function.params.order_by.is_empty() && !is_total && !RANKS.contains(&name) {
                function.params.order_by = self.rely_on(input_order);
            }
            let gap = time_frames::session_of(&Expr::WindowFunction(function.clone()))
                .map(|(_, gap)| gap);
            let keys =
                (function.params.partition_by.clone(), function.params.order_by.clone(), gap);
            let call = Expr::WindowFunction(function).alias(call.column.name);
            match nodes.iter_mut().find(|(known, _)| *known == keys) {
                Some((_, calls)) => calls.push(call),
                None => nodes.push((keys, vec![call])),
            }
        }
        for (_, calls) in nodes {
            plan = plans::window(plan, calls)?;
        }
        Ok(plan)
    }
}
