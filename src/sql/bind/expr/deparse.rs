//! Prints a table's stored expression as `pg_get_expr` does, with its implicit casts. Schema tools
//! compare that text.

use super::calls::types_of;
use super::operators::{counterpart, symbol};
use super::{TypeDetail, TypedExpr, constant, plain_arguments};
use crate::bind::dml::without_parentheses;
use crate::bind::names::{folded, path};
use crate::bind::query::QueryBinder;
use crate::bind::{Binder, parse_stored_expr, stored_names};
use crate::parse::{on_big_stack, parse};
use crate::statement::{BindContext, NoSystemTables};
use arrow::datatypes::DataType;
use eddyline_expr::functions;
use eddyline_expr::operators::Arithmetic;
use eddyline_protocol::role::ROOT;
use eddyline_protocol::{Catalog, ColumnDef, Relation};
use eddyline_types::SqlType;
use eddyline_types::identifier::quote_ident;
use eddyline_types::numeric::NumberType;
use eddyline_types::value_text::TextColumn;
use sqlparser::ast::{self, Expr as Sql, UnaryOperator};
use std::collections::BTreeMap;

/// Each node is bound on its own, so the work is quadratic.
const MAX_BYTES: usize = 4096;

/// `None` for an expression with a construct that this does not print. The pretty form has only the
/// parentheses that it needs.
pub fn deparsed(text: &str, catalog: &Catalog, of: &Relation, is_pretty: bool) -> Option<String> {
    let search_path = &stored_names::search_path(&of.schema_name, None);
    let context = BindContext {
        catalog,
        search_path,
        temporary: "",
        user: ROOT,
        database: "",
        settings: &BTreeMap::new(),
        system: &NoSystemTables,
    };
    let domain = of.as_domain().map(|(_, base)| Relation {
        columns: vec![ColumnDef { name: "value".into(), hidden: false, ..base }],
        ..of.clone()
    });
    (text.len() <= MAX_BYTES).then_some(())?;
    on_big_stack(|| {
        let (statement, expr) =
            (parse("SELECT 1").ok()?.pop()?, parse_stored_expr(&format!("({text})")).ok()?);
        let printed = Binder::new(&statement, &context, &[], false).infer(|binder| {
            binder.enter_table(domain.as_ref().unwrap_or(of), "this context")?;
            let ty = binder.expr(&expr)?.ty;
            let printed = Deparser { binder, is_pretty, is_domain: domain.is_some() }
                .print(&expr, Precedence::Lowest);
            // A dump must load again.
            Ok(printed.filter(|text| {
                parse_stored_expr(text)
                    .and_then(|again| binder.expr(&again))
                    .is_ok_and(|again| again.ty == ty || ty.is_number())
            }))
        });
        printed.ok()?.0
    })
}

#[derive(Clone, Copy, PartialEq, PartialOrd)]
enum Precedence {
    Lowest,
    Or,
    And,
    Not,
    Operator,
    Sum,
    Product,
    Highest,
}

struct Deparser<'a, 'b> {
    binder: &'a mut QueryBinder<'b>,
    is_pretty: bool,
    is_domain: bool,
}

fn type_of(value: &TypedExpr) -> SqlType {
    value.definition("").ty.sql_type().unmodified()
}

impl Deparser<'_, '_> {
    fn bind(&mut self, expr: &Sql) -> Option<TypedExpr> {
        self.binder.expr(expr).ok()
    }

    fn cast(&mut self, expr: &Sql, to: &dyn std::fmt::Display) -> Option<String> {
        let inner = self.print(expr, Precedence::Highest)?;
        Some(if self.is_pretty { format!("{inner}::{to}") } else { format!("({inner})::{to}") })
    }

    /// An expression with its implicit cast to a type.
    fn coerced(&mut self, expr: &Sql, to: &SqlType, outer: Precedence) -> Option<String> {
        let value = self.bind(expr)?;
        match without_parentheses(expr) {
            Sql::Array(array) if array.elem.is_empty() => Some(format!("ARRAY[]::{to}")),
            _ if !value.is_untyped() => {
                if type_of(&value) == *to && value.domain.is_none() {
                    self.print(expr, outer)
                } else {
                    self.cast(expr, to)
                }
            }
            _ if value.is_null() => Some(format!("NULL::{to}")),
            // Its local time would need the session's zone.
            _ if matches!(to.element(), SqlType::Timestamptz(_) | SqlType::TimeTz(_)) => {
                Some(to.constant(value.text()?))
            }
            _ => {
                let parsed = constant(
                    &self
                        .binder
                        .convert(value, &to.clone().unmodified().storage().ok()?)
                        .ok()?
                        .expr,
                )
                .ok()??;
                Some(to.constant(&TextColumn::new(&parsed.to_array().ok()?).text(0)))
            }
        }
    }

    /// The items of a list in their common type, or in a given one.
    fn list(&mut self, items: &[Sql], to: Option<&SqlType>) -> Option<String> {
        let values = items.iter().map(|item| self.bind(item)).collect::<Option<_>>()?;
        let to =
            to.cloned().or_else(|| self.binder.unify("", values).ok()?.first().map(type_of))?;
        Some(
            items
                .iter()
                .map(|item| self.coerced(item, &to, Precedence::Lowest))
                .collect::<Option<Vec<_>>>()?
                .join(", "),
        )
    }

    /// The parameter types of a built-in function or operator.
    fn parameters(&self, name: &str, args: &[TypedExpr]) -> Vec<SqlType> {
        let function = self.binder.binder.scalar_function(name);
        let types = function
            .and_then(|function| {
                Some(functions::resolve_call(&function, &types_of(args))?.ok()?.args)
            })
            .unwrap_or_else(|| types_of(args));
        let parameter = |(arg, to): (&TypedExpr, DataType)| match type_of(arg) {
            own @ SqlType::Char(_) if name.contains("length") || name.contains('~') => own,
            own if arg.declared().is_some()
                || to.is_nested() && arg.ty == to
                || to.is_integer() && arg.ty.is_integer() =>
            {
                own
            }
            _ if to.is_null() => SqlType::Text,
            _ => SqlType::of(&to).unmodified(),
        };
        args.iter().zip(types).map(parameter).collect()
    }

    /// The operand types of the operator that PostgreSQL would choose.
    fn operands(&mut self, left: &Sql, op: &str, right: &Sql) -> Option<[SqlType; 2]> {
        let both = [self.bind(left)?, self.bind(right)?];
        let is_json = eddyline_types::sql_types::is_json(&both[0].ty);
        let arithmetic = Arithmetic::ALL.into_iter().find(|known| known.symbol() == op && !is_json);
        if arithmetic.is_none() && super::comparisons::comparison(op).is_none() {
            return self.parameters(op, &both).try_into().ok();
        }
        let operand = |own: &TypedExpr, other: &TypedExpr| match (
            type_of(if own.is_untyped() { other } else { own }),
            arithmetic,
        ) {
            (_, Some(op)) if own.is_untyped() => {
                SqlType::of(&counterpart(op, own, &other.ty)).unmodified()
            }
            (SqlType::Varchar(_), _) if matches!(other.flavor, TypeDetail::Char(_)) => {
                SqlType::Char(None)
            }
            (SqlType::Varchar(_) | SqlType::Unknown, _) => SqlType::Text,
            _ if own.ty.is_exact_number()
                && (other.ty.is_floating() || matches!(other.ty, DataType::Interval(_))) =>
            {
                SqlType::Double
            }
            _ if own.ty.is_integer() && other.ty.is_sql_numeric() => SqlType::Numeric(None),
            (same, _) => same,
        };
        Some([operand(&both[0], &both[1]), operand(&both[1], &both[0])])
    }

    fn infix(&mut self, left: &Sql, op: &str, right: &Sql) -> Option<(String, Precedence)> {
        use Precedence as P;
        let (own, sides) = match op {
            "+" | "-" => (P::Sum, [P::Sum, P::Product]),
            "*" | "/" | "%" => (P::Product, [P::Product, P::Highest]),
            _ => (P::Operator, [P::Highest; 2]),
        };
        let types = self.operands(left, op, right)?;
        Some((
            format!(
                "{} {op} {}",
                self.coerced(left, &types[0], sides[0])?,
                self.coerced(right, &types[1], sides[1])?
            ),
            own,
        ))
    }

    fn in_list(
        &mut self,
        value: &Sql,
        items: &[Sql],
        is_negated: bool,
    ) -> Option<(String, Precedence)> {
        let (op, quantifier) = if is_negated { ("<>", "ALL") } else { ("=", "ANY") };
        if let [only] = items {
            return self.infix(value, op, only);
        }
        let values =
            [value].into_iter().chain(items).map(|item| self.bind(item)).collect::<Option<_>>()?;
        let element = type_of(self.binder.unify("", values).ok()?.first()?);
        let array = format!("ARRAY[{}]", self.list(items, Some(&element))?);
        let (compared, array) = match element {
            SqlType::Varchar(_) => (
                SqlType::Text,
                if self.is_pretty { array + "::text[]" } else { format!("({array})::text[]") },
            ),
            _ => (self.operands(value, op, items.first()?)?[0].clone(), array),
        };
        Some((
            format!(
                "{} {op} {quantifier} ({array})",
                self.coerced(value, &compared, Precedence::Highest)?
            ),
            Precedence::Lowest,
        ))
    }

    fn call(&mut self, call: &ast::Function) -> Option<String> {
        let (name, args) = (path(&call.name).ok()?.join("."), plain_arguments(call).ok()?);
        let is_plain = call
            .name
            .0
            .iter()
            .all(|part| part.as_ident().is_some_and(|part| part.quote_style.is_none()));
        match name.as_str() {
            "current_date" | "current_time" | "current_timestamp" | "localtime"
            | "localtimestamp" => Some(call.to_string().to_uppercase()),
            "coalesce" | "greatest" | "least" | "nullif" => {
                Some(format!("{}({})", name.to_uppercase(), self.list(&args, None)?))
            }
            _ => {
                let values = args
                    .iter()
                    .map(|arg| self.bind(arg))
                    .collect::<Option<Vec<_>>>()
                    .filter(|_| is_plain && name != "row")?;
                let takes_any = name.starts_with("concat")
                    || name == "format"
                    || name.contains("_build_")
                    || name.starts_with("num_n");
                let types = match self.binder.binder.overloads(&call.name, args.len())[..] {
                    [_, ..] if !args.is_empty() => return None,
                    _ => self.parameters(&name, &values),
                };
                let arg = |((arg, value), to): ((&Sql, &TypedExpr), &SqlType)| match takes_any {
                    true if name == "format" && value.is_untyped() => {
                        self.coerced(arg, &SqlType::Text, Precedence::Lowest)
                    }
                    true if value.is_untyped() => Some(arg.to_string()),
                    true => self.print(arg, Precedence::Lowest),
                    false => self.coerced(arg, to, Precedence::Lowest),
                };
                Some(format!(
                    "{name}({})",
                    args.iter()
                        .zip(&values)
                        .zip(&types)
                        .map(arg)
                        .collect::<Option<Vec<_>>>()?
                        .join(", ")
                ))
            }
        }
    }

    /// The operands of a chain of AND or OR.
    fn chain(&mut self, expr: &Sql, op: &ast::BinaryOperator, own: Precedence) -> Option<String> {
        match expr {
            Sql::BinaryOp { left, op: next, right } if next == op => Some(format!(
                "{} {op} {}",
                self.chain(without_parentheses(left), op, own)?,
                self.chain(right, op, own)?
            )),
            other => self.print(other, own),
        }
    }

    fn bracketed(&self, (text, own): (String, Precedence), outer: Precedence) -> String {
        if self.is_pretty && own >= outer { text } else { format!("({text})") }
    }

    fn print(&mut self, expr: &Sql, outer: Precedence) -> Option<String> {
        use Precedence as P;
        let not = |is_negated: bool| if is_negated { "!" } else { "" };
        let operation = match without_parentheses(expr) {
            all @ Sql::BinaryOp { op: op @ ast::BinaryOperator::And, .. } => {
                (self.chain(all, op, P::And)?, P::And)
            }
            all @ Sql::BinaryOp { op: op @ ast::BinaryOperator::Or, .. } => {
                (self.chain(all, op, P::Or)?, P::Or)
            }
            Sql::BinaryOp { left, op, right } => self.infix(left, &symbol(op), right)?,
            Sql::IsDistinctFrom(left, right) => self.infix(left, "IS DISTINCT FROM", right)?,
            Sql::Like { negated, any: false, expr, pattern, escape_char: None } => {
                self.infix(expr, &format!("{}~~", not(*negated)), pattern)?
            }
            Sql::ILike { negated, any: false, expr, pattern, escape_char: None } => {
                self.infix(expr, &format!("{}~~*", not(*negated)), pattern)?
            }
            Sql::InList { expr, list, negated } => self.in_list(expr, list, *negated)?,
            Sql::AnyOp { left, compare_op, right, .. } => {
                (self.quantified(left, &format!("{compare_op} ANY"), right)?, P::Lowest)
            }
            Sql::AllOp { left, compare_op, right } => {
                (self.quantified(left, &format!("{compare_op} ALL"), right)?, P::Lowest)
            }
            Sql::Between { expr, negated, low, high } => {
                let ([lower, word, upper], own) = if *negated {
                    (["<", "OR", ">"], P::Or)
                } else {
                    ([">=", "AND", "<="], P::And)
                };
                let (low, high) = (self.infix(expr, lower, low)?, self.infix(expr, upper, high)?);
                (format!("{} {word} {}", self.bracketed(low, own), self.bracketed(high, own)), own)
            }
            Sql::UnaryOp { op: UnaryOperator::Not, expr } => {
                (format!("NOT {}", self.print(expr, P::Not)?), P::Not)
            }
            Sql::UnaryOp { op: UnaryOperator::Minus, expr } if !matches!(**expr, Sql::Value(_)) => {
                (format!("- {}", self.print(expr, P::Highest)?), P::Operator)
            }
            Sql::IsNull(inner) => (self.print(inner, P::Highest)? + " IS NULL", P::Operator),
            Sql::IsNotNull(inner) => (self.print(inner, P::Highest)? + " IS NOT NULL", P::Operator),
            Sql::IsTrue(inner) => (self.print(inner, P::Highest)? + " IS TRUE", P::Operator),
            Sql::IsFalse(inner) => (self.print(inner, P::Highest)? + " IS FALSE", P::Operator),
            other => return self.primary(other),
        };
        Some(self.bracketed(operation, outer))
    }

    fn quantified(&mut self, left: &Sql, op: &str, array: &Sql) -> Option<String> {
        let [compared, _] = self.operands(left, "=", left)?;
        let array = self
            .print(array, Precedence::Lowest)
            .or_else(|| self.coerced(array, &compared.clone().array(), Precedence::Lowest))?;
        Some(format!("{} {op} ({array})", self.coerced(left, &compared, Precedence::Highest)?))
    }

    fn explicit_cast(&mut self, expr: &Sql, to: &ast::DataType) -> Option<String> {
        let column = self
            .binder
            .binder
            .declared_type("", to)
            .ok()
            .filter(|column| column.ty.domain.is_none())?;
        match (column.ty.sql_type(), expr) {
            _ if matches!(to, ast::DataType::Interval { fields: Some(_), .. }) => None,
            (SqlType::Array(element), Sql::Array(array)) if !array.elem.is_empty() => {
                Some(format!("ARRAY[{}]", self.list(&array.elem, Some(&element))?))
            }
            (to, _) if self.bind(expr)?.is_untyped() => {
                self.coerced(expr, &to, Precedence::Highest)
            }
            (to, _)
                if self.bind(expr).is_some_and(|value| {
                    value.domain.is_none() && value.definition("").ty.sql_type() == to
                }) =>
            {
                self.print(expr, Precedence::Highest)
            }
            (to, _) => self.cast(expr, &to),
        }
    }

    /// What never needs parentheses.
    fn primary(&mut self, expr: &Sql) -> Option<String> {
        match expr {
            Sql::Identifier(_) if self.is_domain => Some("VALUE".into()),
            Sql::Identifier(name) => Some(quote_ident(&folded(name)).into()),
            Sql::Value(_) | Sql::Interval(_) | Sql::UnaryOp { op: UnaryOperator::Minus, .. } => {
                let value = self.bind(expr).filter(|value| !value.is_untyped())?;
                Some(type_of(&value).constant(
                    &TextColumn::new(&constant(&value.expr).ok()??.to_array().ok()?).text(0),
                ))
            }
            Sql::Cast {
                kind: ast::CastKind::Cast | ast::CastKind::DoubleColon,
                expr,
                data_type,
                format: None,
            } => self.explicit_cast(expr, data_type),
            Sql::TypedString(typed) => {
                self.explicit_cast(&Sql::Value(typed.value.clone()), &typed.data_type)
            }
            Sql::Array(array) => Some(format!("ARRAY[{}]", self.list(&array.elem, None)?)),
            Sql::Function(call) => self.call(call),
            Sql::AtTimeZone { timestamp, time_zone }
                if self.bind(time_zone).is_some_and(|zone| zone.text().is_some()) =>
            {
                Some(format!(
                    "({} AT TIME ZONE {})",
                    self.print(timestamp, Precedence::Highest)?,
                    self.coerced(time_zone, &SqlType::Text, Precedence::Highest)?
                ))
            }
            Sql::Extract { field, expr, .. } => Some(format!(
                "EXTRACT({} FROM {})",
                field.to_string().to_lowercase(),
                self.print(expr, Precedence::Lowest)?
            )),
            Sql::Trim { trim_where, trim_what: None, expr, trim_characters: None } => {
                Some(format!(
                    "TRIM({} FROM {})",
                    trim_where.unwrap_or(ast::TrimWhereField::Both),
                    self.print(expr, Precedence::Lowest)?
                ))
            }
            _ => None,
        }
    }
}
