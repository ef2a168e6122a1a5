//! Calls of the user's SQL functions. The body is bound in place, as a subquery that sees the
//! arguments and nothing else of its caller.

use super::{TypedExpr, when};
use crate::bind::query::scope::FromItem;
use crate::bind::query::{QueryBinder, RowOrder, RowSet, plans};
use crate::bind::user_functions::body_of;
use datafusion::common::JoinType;
use datafusion::logical_expr::utils::conjunction;
use datafusion::logical_expr::{Expr, Limit, LogicalPlan, lit};
use eddyline_protocol::function::{FunctionDef, FunctionReturns};
use eddyline_types::{Error, Result, SqlState};
use sqlparser::ast::{FunctionArg, JoinConstraint};
use std::sync::Arc;

const MAX_CALL_DEPTH: usize = 32;

/// An argument with more operators than this is computed once instead of wherever the body uses it.
const MAX_COPIED_NODES: usize = 16;

pub struct FunctionFrame {
    name: String,
    arguments: Vec<(Option<String>, TypedExpr)>,
    /// The first level of the body. The arguments belong to the one before.
    pub depth: usize,
    /// Enclosing calls, this one included.
    calls: usize,
}

impl FunctionFrame {
    /// An argument and its level.
    pub fn numbered(&self, index: usize) -> Option<(usize, TypedExpr)> {
        self.arguments.get(index).map(|(_, value)| (self.depth - 1, value.clone()))
    }

    pub fn named(&self, qualifier: &[String], name: &str) -> Option<(usize, TypedExpr)> {
        let index = self.arguments.iter().position(|(known, _)| known.as_deref() == Some(name))?;
        self.numbered(index)
            .filter(|_| qualifier.is_empty() || qualifier == std::slice::from_ref(&self.name))
    }
}

/// Whether a strict function is called.
fn guard(function: &FunctionDef, args: &[TypedExpr]) -> Option<Expr> {
    conjunction(args.iter().filter(|_| function.strict).map(|arg| arg.expr.clone().is_not_null()))
}

fn is_copyable(arg: &TypedExpr) -> bool {
    !arg.expr.is_volatile()
        && !plans::has_subquery(&arg.expr)
        && !arg.is_larger_than(MAX_COPIED_NODES)
}

impl QueryBinder<'_> {
    pub(super) fn function_arguments(
        &mut self,
        function: &FunctionDef,
        args: &[FunctionArg],
    ) -> Result<Vec<TypedExpr>> {
        let parameters: Vec<_> = function
            .arguments
            .iter()
            .map(|a| (a.name.as_deref().unwrap_or_default(), a.default.as_deref()))
            .collect();
        let values = self.arguments(&function.name, args, &parameters)?;
        values
            .into_iter()
            .zip(&function.arguments)
            .map(|(value, parameter)| self.convert(value, &parameter.data_type))
            .collect()
    }

    /// The body in its own types, for arguments of the innermost level.
    pub fn function_body(
        &mut self,
        function: &FunctionDef,
        args: Vec<TypedExpr>,
    ) -> Result<RowSet> {
        let calls = 1 + self.function.as_ref().map_or(0, |caller| caller.calls);
        if calls > MAX_CALL_DEPTH {
            return Err(Error::user(
                SqlState::STATEMENT_TOO_COMPLEX,
                format!("functions call each other more than {MAX_CALL_DEPTH} deep"),
            ));
        }
        let body = body_of(function)?;
        let arguments =
            function.arguments.iter().map(|parameter| parameter.name.clone()).zip(args).collect();
        let caller = self.function.replace(FunctionFrame {
            name: function.name.clone(),
            arguments,
            depth: self.levels.len(),
            calls,
        });
        let ctes = std::mem::take(&mut self.ctes);
        let rows = self.query(&body);
        (self.function, self.ctes) = (caller, ctes);
        rows
    }

    /// The result rows, with the declared names and types.
    fn function_rows(&mut self, function: &FunctionDef, args: Vec<TypedExpr>) -> Result<RowSet> {
        if !args.iter().all(is_copyable) {
            return self.with_computed_arguments(function, args);
        }
        self.inference.correlated = true;
        let condition = guard(function, &args)
            .map(|condition| self.level().correlate(condition))
            .transpose()?;
        let mut rows = self.function_body(function, args)?;
        let declared = match &function.returns {
            FunctionReturns::Rows(columns) => columns.clone(),
            FunctionReturns::Value(ty) => vec![(function.name.clone(), ty.clone())],
        };
        if matches!(function.returns, FunctionReturns::Value(_))
            && !plans::has_at_most_one_row(&rows.plan)
        {
            let input =
                Arc::new(plans::sort(rows.plan, self.rely_on(&std::mem::take(&mut rows.order))));
            rows.plan =
                LogicalPlan::Limit(Limit { skip: None, fetch: Some(Box::new(lit(1i64))), input });
        }
        if let (FunctionReturns::Value(ty), LogicalPlan::Projection(list)) =
            (&function.returns, &rows.plan)
            && *list.input == plans::one_row()
        {
            let value = self
                .convert(
                    TypedExpr::new(list.expr[0].clone().unalias(), rows.columns[0].ty.clone()),
                    ty,
                )?
                .expr;
            let value = TypedExpr::new(
                condition.into_iter().fold(value, |value, condition| when(condition, value, None)),
                ty.clone(),
            );
            return self.project(
                plans::one_row(),
                vec![(function.name.clone(), value)],
                RowOrder::default(),
            );
        }
        let items = rows
            .columns
            .iter()
            .zip(declared)
            .map(|(column, (name, ty))| Ok((name, self.convert(column.as_written(), &ty)?)));
        let items = items.collect::<Result<_>>()?;
        self.project(plans::filter(rows.plan, condition)?, items, rows.order)
    }

    /// The body as a lateral subquery of one row that holds the arguments.
    fn with_computed_arguments(
        &mut self,
        function: &FunctionDef,
        args: Vec<TypedExpr>,
    ) -> Result<RowSet> {
        let items = args.into_iter().map(|arg| {
            Ok(("argument".to_owned(), TypedExpr::new(self.level().correlate(arg.expr)?, arg.ty)))
        });
        let items = items.collect::<Result<_>>()?;
        let row = FromItem::named(self.project(plans::one_row(), items, RowOrder::default())?, "");
        self.enter(&row, "FROM");
        let body = self.function_rows(
            function,
            row.scope.columns.iter().map(|column| column.value()).collect(),
        )?;
        self.leave();
        let (items, order) = (body.items(), body.order.clone());
        let joined =
            self.join(row, FromItem::named(body, ""), JoinType::Inner, &JoinConstraint::None, 0)?;
        self.project(joined.plan, items, order)
    }

    /// A call in FROM; `None`: the function returns one value, or is not written in SQL.
    pub fn function_table(
        &mut self,
        function: &FunctionDef,
        args: &[FunctionArg],
    ) -> Result<Option<RowSet>> {
        let (FunctionReturns::Rows(_), None) = (&function.returns, &function.procedural) else {
            return Ok(None);
        };
        self.level().clause = "arguments of a table function";
        self.function_arguments(function, args)
            .and_then(|args| self.function_rows(function, args))
            .map(Some)
    }

    pub(super) fn function_value(
        &mut self,
        function: &FunctionDef,
        args: &[FunctionArg],
    ) -> Result<TypedExpr> {
        let mut rows = self
            .function_arguments(function, args)
            .and_then(|args| self.function_rows(function, args))?;
        if let FunctionReturns::Value(_) = function.returns {
            return self.inlined(&rows)?.map_or_else(|| self.scalar(rows), Ok);
        }
        if rows.columns.len() > 1 {
            let row = self.row(rows.items())?;
            rows = self.project(rows.plan, vec![(function.name.clone(), row)], rows.order)?;
        }
        self.array_of(rows).and_then(|array| self.elements(&function.name, array))
    }
}
