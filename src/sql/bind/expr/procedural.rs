//! Calls of functions in other languages.
//!
//! A table function returns an array, whose elements become rows. An aggregate takes the array of
//! its group's rows, unless a view can keep its state.

use super::calls::CallSyntax;
use super::containers::row_of;
use super::{TypedExpr, when};
use crate::bind::query::scope::CallKind;
use crate::bind::query::{QueryBinder, refuse};
use crate::routines;
use datafusion::logical_expr::utils::conjunction;
use eddyline_protocol::function::{FunctionReturns, FunctionVolatility, Routine};
use eddyline_types::Result;
use std::sync::Arc;

impl QueryBinder<'_> {
    /// `references` is the number of column references before the arguments.
    pub(super) fn procedural_call(
        &mut self,
        routine: Routine,
        args: Vec<TypedExpr>,
        syntax: &CallSyntax<'_>,
        references: usize,
    ) -> Result<TypedExpr> {
        let routine = Arc::new(routine);
        let (_, result) = routine.function.result_columns().swap_remove(0);
        if routine.definition.is_aggregate {
            let value = self.procedural_aggregate(routine, args, syntax)?;
            if syntax.over.is_none() {
                self.level().references.truncate(references);
            }
            return self.passed_as(value, &result);
        }
        syntax.check_scalar(&routine.function.name)?;
        let value = self.routine_value(routine.clone(), args);
        if matches!(routine.function.returns, FunctionReturns::Rows(_)) {
            self.elements(&routine.function.name, value)
        } else {
            self.passed_as(value, &result)
        }
    }

    fn routine_value(&mut self, routine: Arc<Routine>, args: Vec<TypedExpr>) -> TypedExpr {
        let is_constant = args.iter().all(|arg| !arg.expr.any_column_refs());
        self.inference.names += 1;
        let site = if is_constant && routine.definition.volatility == FunctionVolatility::Volatile {
            self.inference.names
        } else {
            0
        };
        let runner =
            if self.binder.for_view { None } else { self.binder.context.system.routine_runner() };
        let ty = routine.result_type();
        TypedExpr::new(
            routines::call(routine, site, runner, args.into_iter().map(|arg| arg.expr).collect()),
            ty,
        )
    }

    fn procedural_aggregate(
        &mut self,
        routine: Arc<Routine>,
        args: Vec<TypedExpr>,
        syntax: &CallSyntax<'_>,
    ) -> Result<TypedExpr> {
        refuse(&[
            (!syntax.within_group.is_empty(), "WITHIN GROUP with a user-defined aggregate"),
            (syntax.ignores_nulls, "IGNORE NULLS with a user-defined aggregate"),
            (
                syntax.distinct && !syntax.order_by.is_empty(),
                "DISTINCT with ORDER BY in a user-defined aggregate",
            ),
        ])?;
        let (_, mut input) = self.aggregate_input(&args, syntax)?;
        let present = args
            .iter()
            .filter(|_| routine.function.strict)
            .map(|arg| arg.expr.clone().is_not_null());
        input = conjunction(present).map_or(input.clone(), |present| input.filtered(present));
        let fields = args
            .into_iter()
            .chain([TypedExpr::literal(1i64)])
            .enumerate()
            .map(|(at, arg)| (format!("f{at}"), arg));
        let row = row_of(fields.collect())?;
        // A subquery needs the value for no rows, which only a call gives.
        if self.is_maintained(&input) && input.order.is_empty() && self.levels.len() == 1 {
            let row =
                input.filter.into_iter().fold(row.expr, |row, filter| when(filter, row, None));
            self.level().check_calls(&row, "aggregate function arguments")?;
            let (name, ty) = (routine.function.name.clone(), routine.result_type());
            return self.hoist(
                0,
                CallKind::Aggregate,
                &name,
                routines::aggregate(routine, row),
                ty,
            );
        }
        let rows = self.collected(row, &input)?;
        Ok(self.routine_value(routine, vec![rows]))
    }
}
