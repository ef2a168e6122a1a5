//! Expressions: each AST node becomes a [`TypedExpr`] value, with every cast that PostgreSQL would
//! add written out.

mod aggregates;
mod builtins;
mod calls;
mod coercion;
mod common_types;
mod comparisons;
mod containers;
mod date_input;
pub(crate) mod deparse;
mod domains;
pub mod embeddings;
mod enums;
mod frames;
mod function_aliases;
mod incremental;
mod literals;
mod maps;
mod operators;
mod ordered_sets;
mod overloads;
mod parameters;
mod procedural;
mod set_functions;
pub mod short_circuits;
mod sql_functions;
mod subqueries;
mod text_search;
mod timetz;
mod value;
mod windows;

pub(super) use aggregates::aggregate_call;
pub(super) use calls::{call_syntax, plain_arguments};
pub(super) use enums::order_key;
pub use enums::ranked_type;
pub(super) use sql_functions::FunctionFrame;
pub(crate) use subqueries::opaque;
pub(super) use value::{TypeDetail, equality_key, sort_key};
pub use value::{TypedExpr, constant};
pub use value::{internal, null, when};
pub(crate) use value::{pack, unpack};

use super::names::path;
use super::query::{QueryBinder, refuse, unsupported};
use arrow::datatypes::DataType;
use datafusion::logical_expr::{Case, Expr, lit, try_cast};
use eddyline_expr::casts;
use eddyline_expr::errors::from_datafusion;
use eddyline_expr::pg_types;
use eddyline_expr::sealing::sealed_below_top;
use eddyline_expr::walk::WalkTree;
use eddyline_types::sql_types::{JSON, JSONB, is_extended};
use eddyline_types::{Error, Result, SqlState};
use sqlparser::ast::{self, CastKind, CeilFloorKind, DateTimeField, Expr as Sql, TrimWhereField};

/// Collations that order by code point, as all text does here.
const BINARY_COLLATIONS: [&str; 6] = ["default", "C", "POSIX", "ucs_basic", "C.utf8", "C.UTF-8"];

/// Refuses a collation that does not order by code point.
pub(crate) fn check_collation(name: &str) -> Result<()> {
    if BINARY_COLLATIONS.contains(&name) {
        return Ok(());
    }
    Err(unsupported(format!("collation \"{name}\""))
        .with_hint("Text is ordered by code point, as with COLLATE \"C\"."))
}

impl QueryBinder<'_> {
    pub fn expr(&mut self, expr: &Sql) -> Result<TypedExpr> {
        eddyline_expr::cancellation::point();
        let mut value =
            self.node(expr).and_then(TypedExpr::within_limits).map_err(|e| self.locate(e, expr))?;
        // Each level copies and compares its operands.
        if self.levels.last().is_some_and(|level| level.seals_early) {
            value.expr = sealed_below_top(value.expr).map_err(from_datafusion)?;
        }
        Ok(value)
    }

    fn exprs<'e>(&mut self, list: impl IntoIterator<Item = &'e Sql>) -> Result<Vec<TypedExpr>> {
        list.into_iter().map(|expr| self.expr(expr)).collect()
    }

    /// A boolean operand of a clause or construct.
    pub fn condition(&mut self, expr: &Sql, construct: &str) -> Result<Expr> {
        let value = self.expr(expr)?;
        if !value.is_untyped() && value.ty != DataType::Boolean {
            let message = format!(
                "argument of {construct} must be type boolean, not type {}",
                pg_types::name(&value.ty)
            );
            return Err(self.locate(Error::user(SqlState::DATATYPE_MISMATCH, message), expr));
        }
        Ok(self.convert(value, &DataType::Boolean)?.expr)
    }

    /// A function that SQL writes with keywords.
    fn keyword_call(&mut self, name: &str, args: &[Option<&Sql>]) -> Result<TypedExpr> {
        let args = self.exprs(args.iter().copied().flatten())?;
        self.call(name, args)
    }

    fn node(&mut self, node: &Sql) -> Result<TypedExpr> {
        match node {
            Sql::Identifier(name) => self.reference(std::slice::from_ref(name)),
            Sql::CompoundIdentifier(parts) => self.reference(parts),
            Sql::QualifiedWildcard(table, _) => self.whole_row(&path(table)?),
            Sql::CompoundFieldAccess { root, access_chain } => self.indirection(root, access_chain),
            Sql::Nested(inner) => self.node(inner),
            Sql::Value(value) => self.literal(&value.value),
            Sql::TypedString(ast::TypedString { data_type, value, uses_odbc_syntax: _ }) => {
                self.cast_of(&Sql::Value(value.clone()), data_type)
            }
            Sql::Interval(interval) => self.interval(interval),
            Sql::Cast { kind, expr, data_type, format } => {
                refuse(&[(format.is_some(), "CAST ... FORMAT")])?;
                self.cast_syntax(kind, expr, data_type)
            }
            Sql::Collate { expr, collation } => {
                check_collation(&path(collation)?.pop().unwrap_or_default())
                    .and_then(|()| self.expr(expr))
            }
            Sql::IsTrue(inner) => {
                Ok(TypedExpr::boolean(self.condition(inner, "IS TRUE")?.is_true()))
            }
            Sql::IsNotTrue(inner) => {
                Ok(TypedExpr::boolean(self.condition(inner, "IS NOT TRUE")?.is_not_true()))
            }
            Sql::IsFalse(inner) => {
                Ok(TypedExpr::boolean(self.condition(inner, "IS FALSE")?.is_false()))
            }
            Sql::IsNotFalse(inner) => {
                Ok(TypedExpr::boolean(self.condition(inner, "IS NOT FALSE")?.is_not_false()))
            }
            Sql::IsUnknown(inner) => {
                Ok(TypedExpr::boolean(self.condition(inner, "IS UNKNOWN")?.is_null()))
            }
            Sql::IsNotUnknown(inner) => {
                Ok(TypedExpr::boolean(self.condition(inner, "IS NOT UNKNOWN")?.is_not_null()))
            }
            Sql::IsNull(inner) => self.null_test(inner, Expr::is_null),
            Sql::IsNotNull(inner) => self.null_test(inner, Expr::is_not_null),
            Sql::IsDistinctFrom(left, right) => self.infix(left, "IS DISTINCT FROM", right),
            Sql::IsNotDistinctFrom(left, right) => self.infix(left, "IS NOT DISTINCT FROM", right),
            Sql::UnaryOp { op, expr } => self.prefix(*op, expr),
            Sql::BinaryOp { left, op, right } => self.infix(left, &operators::symbol(op), right),
            Sql::AnyOp { left, compare_op, right, is_some: _ } => {
                self.quantified(left, &operators::symbol(compare_op), right, false)
            }
            Sql::AllOp { left, compare_op, right } => {
                self.quantified(left, &operators::symbol(compare_op), right, true)
            }
            Sql::InList { expr, list, negated } => self.in_list(expr, list, *negated),
            Sql::Between { expr, negated, low, high } => {
                Ok(self.between(expr, low, high)?.negated_if(*negated))
            }
            Sql::Like { negated, any, expr, pattern, escape_char } => self.like(
                expr,
                if *negated { "!~~" } else { "~~" },
                *any,
                pattern,
                escape_char.as_deref(),
            ),
            Sql::ILike { negated, any, expr, pattern, escape_char } => self.like(
                expr,
                if *negated { "!~~*" } else { "~~*" },
                *any,
                pattern,
                escape_char.as_deref(),
            ),
            Sql::Case { case_token: _, end_token: _, operand, conditions, else_result } => {
                self.case(operand.as_deref(), conditions, else_result.as_deref())
            }
            Sql::Subquery(_) | Sql::Exists { .. } | Sql::InSubquery { .. } => self.sublink(node),
            Sql::Tuple(fields) => self.row_constructor(fields),
            Sql::Array(ast::Array { elem, named: _ }) => {
                self.exprs(elem).and_then(|elements| self.array(elements))
            }
            Sql::Function(call) => self.function_call(call),
            other => self.keyword_form(other),
        }
    }

    /// The nodes that [`QueryBinder::node`] does not handle.
    fn keyword_form(&mut self, node: &Sql) -> Result<TypedExpr> {
        let text = |text: &str| Sql::value(ast::Value::SingleQuotedString(text.to_owned()));
        match node {
            Sql::SimilarTo { negated, expr, pattern, escape_char } => {
                let (pattern, escape) = match pattern.as_ref() {
                    Sql::BinaryOp { left, op, right } if operators::symbol(op) == "ESCAPE" => {
                        (left, right.as_ref().clone())
                    }
                    _ => (pattern, escape_char.as_deref().cloned().unwrap_or_else(|| text("\\"))),
                };
                Ok(self
                    .keyword_call("similar_to", &[Some(expr), Some(pattern), Some(&escape)])?
                    .negated_if(*negated))
            }
            Sql::AtTimeZone { timestamp, time_zone } => {
                self.keyword_call("timezone", &[Some(time_zone), Some(timestamp)])
            }
            Sql::Extract { field, syntax: _, expr } => {
                let field = if let DateTimeField::Custom(name) = field {
                    name.value.clone()
                } else {
                    field.to_string()
                };
                self.keyword_call("eddy_extract", &[Some(&text(&field.to_lowercase())), Some(expr)])
            }
            Sql::Ceil { expr, field: CeilFloorKind::DateTimeField(DateTimeField::NoDateTime) } => {
                self.keyword_call("ceil", &[Some(expr)])
            }
            Sql::Floor { expr, field: CeilFloorKind::DateTimeField(DateTimeField::NoDateTime) } => {
                self.keyword_call("floor", &[Some(expr)])
            }
            Sql::Position { expr, r#in } => {
                self.keyword_call("position", &[Some(r#in), Some(expr)])
            }
            Sql::Substring { expr, substring_from, substring_for, special: _, shorthand } => {
                let first = Sql::value(ast::Value::Number("1".into(), false));
                let args = [
                    Some(expr.as_ref()),
                    substring_from.as_deref().or(Some(&first)),
                    substring_for.as_deref(),
                ];
                self.keyword_call(if *shorthand { "substr" } else { "substring" }, &args)
            }
            Sql::Overlay { expr, overlay_what, overlay_from, overlay_for } => self.keyword_call(
                "overlay",
                &[Some(expr), Some(overlay_what), Some(overlay_from), overlay_for.as_deref()],
            ),
            Sql::Trim { trim_where, trim_what, expr, trim_characters } => {
                let name = match trim_where {
                    Some(TrimWhereField::Leading) => "ltrim",
                    Some(TrimWhereField::Trailing) => "rtrim",
                    Some(TrimWhereField::Both) | None => "btrim",
                };
                let args = self.exprs(
                    [expr.as_ref()]
                        .into_iter()
                        .chain(trim_what.as_deref())
                        .chain(trim_characters.iter().flatten()),
                )?;
                self.call(name, args)
            }
            Sql::Map(ast::Map { entries }) => self.map_constructor(entries),
            Sql::IsNormalized { expr, form, negated } => {
                let form = text(&form.map_or("NFC".to_owned(), |form| form.to_string()));
                Ok(self
                    .keyword_call("is_normalized", &[Some(expr), Some(&form)])?
                    .negated_if(*negated))
            }
            Sql::Wildcard(_)
            | Sql::GroupingSets(_)
            | Sql::Cube(_)
            | Sql::Rollup(_)
            | Sql::Prefixed { .. } => Err(Error::user(
                SqlState::SYNTAX_ERROR,
                format!("syntax error at or near \"{node}\""),
            )),
            // The syntax of other dialects.
            other => Err(unsupported(format!("the expression {other}"))),
        }
    }

    fn cast_syntax(
        &mut self,
        kind: &CastKind,
        expr: &Sql,
        to: &ast::DataType,
    ) -> Result<TypedExpr> {
        match kind {
            CastKind::Cast | CastKind::DoubleColon => self.cast_of(expr, to),
            CastKind::TryCast | CastKind::SafeCast => {
                let (value, to) = (
                    self.expr(expr).and_then(|value| self.typed(value))?,
                    super::types::arrow_type(to)?,
                );
                if [&value.ty, &to].into_iter().any(|ty| is_extended(ty) || ty.is_decimal()) {
                    return Ok(TypedExpr::new(
                        casts::or_null(value.expr, &to).map_err(from_datafusion)?,
                        to,
                    ));
                }
                if !arrow::compute::can_cast_types(&value.ty, &to) || to == JSONB {
                    return Err(unsupported(format!(
                        "TRY_CAST from {} to {}",
                        pg_types::name(&value.ty),
                        pg_types::name(&to)
                    )));
                }
                Ok(TypedExpr::new(try_cast(value.expr, to.clone()), to))
            }
        }
    }

    fn case(
        &mut self,
        operand: Option<&Sql>,
        branches: &[ast::CaseWhen],
        otherwise: Option<&Sql>,
    ) -> Result<TypedExpr> {
        let written = branches.iter().map(|branch| &branch.condition);
        let mut tests = match operand {
            Some(operand) => self
                .exprs(written.chain([operand]))
                .and_then(|values| self.comparable("=", values))?,
            None => written
                .map(|condition| self.condition(condition, "CASE/WHEN"))
                .collect::<Result<_>>()?,
        };
        // To find whether a CASE without an operand can be NULL, DataFusion visits each condition
        // several times.
        let operand = tests
            .pop_if(|_| operand.is_some())
            .or_else(|| tests.iter().any(has_nested_cases).then(|| lit(true)))
            .map(Box::new);
        let mut results =
            self.exprs(branches.iter().map(|branch| &branch.result).chain(otherwise))?;
        // ELSE counts first in choosing the type.
        results.rotate_right(otherwise.iter().len());
        let value = self.one_of("CASE", results, |mut results| {
            let otherwise = otherwise.map(|_| Box::new(results.remove(0)));
            Expr::Case(Case::new(
                operand,
                tests.into_iter().map(Box::new).zip(results.into_iter().map(Box::new)).collect(),
                otherwise,
            ))
        })?;
        Ok(if otherwise.is_some() {
            value
        } else {
            TypedExpr { flavor: value.flavor.unmodified(), ..value }
        })
    }
}

fn has_nested_cases(condition: &Expr) -> bool {
    let mut allowed = 0..2;
    condition.has(|part| matches!(part, Expr::Case(_)) && allowed.next().is_none())
}

/// The type of the documents that a function such as `json_to_record` or `jsonb_to_record` takes.
pub(super) fn json_type(function: &str) -> DataType {
    if function.starts_with("jsonb") { JSONB } else { JSON }
}
