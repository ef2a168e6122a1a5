//! Calls of the user's SQL functions. The body is bound in place, as a subquery that sees the
//! arguments and nothing else of its caller.

use super::{TypedExpr, when};
use crate::bind::query::scope::FromItem;
use crate::bind::query::{QueryBinder, RowOrder, RowSet, plans};
use crate::bind::user_functions::body_of;
use arrow::datatypes::DataType;
use datafusion::common::JoinType;
use datafusion::logical_expr::utils::conjunction;
use datafusion::logical_expr::{Expr, Limit, LogicalPlan, lit};
use eddyline_protocol::function::{FunctionDef, FunctionReturns};
use eddyline_types::{Error, Result, SqlState};
use sqlparser::ast::{FunctionArg, JoinConstraint, ObjectName};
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
        let rows = rows?;
        // The columns of a body may be the fields of its result.
        match &function.returns {
            FunctionReturns::Value(DataType::Struct(fields))
                if fields.len() == rows.columns.len() && fields.len() > 1 =>
            {
                let row = self.row(rows.items())?;
                self.project(rows.plan, vec![(function.name.clone(), row)], rows.order)
            }
            _ => Ok(rows),
        }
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
        let declared = function.result_columns();
        if matches!(function.returns, FunctionReturns::Value(_))
            && !plans::has_at_most_one_row(&rows.plan)
        {
            let input =
                Arc::new(plans::sort(rows.plan, self.rely_on(&std::mem::take(&mut rows.order))));
            rows.plan =
                LogicalPlan::Limit(Limit { skip: None, fetch: Some(Box::new(lit(1i64))), input });
        }
        if let (FunctionReturns::Value(_), LogicalPlan::Projection(list)) =
            (&function.returns, &rows.plan)
            && *list.input == plans::one_row()
        {
            let own = rows.columns[0].value().with_own_padding();
            let value = TypedExpr { expr: list.expr[0].clone().unalias(), ..own };
            let mut value = self.passed_as(value, &declared[0].1)?.with_own_padding();
            value.expr =
                condition.into_iter().fold(value.expr, |value, test| when(test, value, None));
            return self.project(
                plans::one_row(),
                vec![(function.name.clone(), value)],
                RowOrder::default(),
            );
        }
        let items = rows.columns.iter().zip(declared).map(|(column, (name, of))| {
            Ok((name, self.passed_as(column.as_written(), &of)?.with_own_padding()))
        });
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
            let arg = arg.into_whole().with_own_padding();
            Ok((
                "argument".to_owned(),
                TypedExpr { expr: self.level().correlate(arg.expr)?, ..arg },
            ))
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

    /// The user's function of a call in FROM. With its rows, unless it returns one value, is not
    /// written in SQL, or has an ordinality.
    pub fn function_table(
        &mut self,
        name: &ObjectName,
        args: &[FunctionArg],
        is_numbered: bool,
    ) -> Result<(Option<FunctionDef>, Option<RowSet>)> {
        let has_rows = |of: &FunctionDef| {
            !is_numbered
                && matches!((&of.returns, &of.procedural), (FunctionReturns::Rows(_), None))
        };
        if let [only] = self.binder.overloads(name, args.len())[..]
            && !only.function().is_some_and(has_rows)
        {
            return Ok((only.function().cloned(), None));
        }
        let clause = std::mem::replace(&mut self.level().clause, "arguments of a table function");
        let Some((function, args)) = self.user_call(name, args)? else { return Ok((None, None)) };
        let rows = has_rows(&function).then(|| self.function_rows(&function, args)).transpose()?;
        self.level().clause = clause;
        Ok((Some(function), rows))
    }

    pub(super) fn function_value(
        &mut self,
        function: &FunctionDef,
        args: Vec<TypedExpr>,
    ) -> Result<TypedExpr> {
        let mut rows = self.function_rows(function, args)?;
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
