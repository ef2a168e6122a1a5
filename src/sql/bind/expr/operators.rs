//! Prefix and infix operators, by their symbols.

use super::coercion::{folded, type_beside};
use super::comparisons::comparison;
use super::{TypeDetail, TypedExpr, plain_arguments};
use crate::bind::query::{QueryBinder, refuse};
use arrow::datatypes::DataType;
use datafusion::logical_expr::{Expr, Like};
use datafusion::scalar::ScalarValue;
use eddyline_expr::errors::from_datafusion;
use eddyline_expr::functions::resolve::unknown;
use eddyline_expr::functions::types::ArgType;
use eddyline_expr::operators::types::resolve;
use eddyline_expr::operators::{Arithmetic, no_operator};
use eddyline_types::network::is_network;
use eddyline_types::numeric::NumberType;
use eddyline_types::range::is_range;
use eddyline_types::sql_types::is_text;
use eddyline_types::sql_types::{JSON, JSONB, NUMERIC, TIMETZ, is_json, with_any_scale};
use eddyline_types::{Error, Result, SqlState};
use sqlparser::ast::{self, BinaryOperator, Expr as Sql, UnaryOperator};

pub(super) fn symbol(op: &BinaryOperator) -> String {
    match op {
        BinaryOperator::PGCustomBinaryOperator(parts) => parts.last().cloned().unwrap_or_default(),
        other => other.to_string(),
    }
}

/// The type of an untyped operand next to one of type `other`.
pub(super) fn counterpart(op: Arithmetic, value: &TypedExpr, other: &DataType) -> DataType {
    match (op, other) {
        (Arithmetic::Add, DataType::Date32 | DataType::Timestamp(..) | DataType::Time64(_)) => {
            ArgType::Interval.arrow()
        }
        (
            Arithmetic::Multiply | Arithmetic::Divide,
            DataType::Interval(_) | DataType::Time64(_),
        ) => DataType::Float64,
        // Two parameters.
        (_, DataType::Null) => DataType::Int32,
        _ => type_beside(value, other),
    }
}

/// A bitwise operator would read the digits of `B'101'` as a decimal number.
fn refuse_bit_string(operand: &Sql) -> Result<()> {
    let is_bits = matches!(crate::bind::dml::without_parentheses(operand), Sql::Value(value) if super::literals::bits(&value.value).is_some());
    crate::bind::query::refuse(&[(is_bits, "a bitwise operator on a bit string")])
        .map_err(|error| error.with_hint("Cast it to integer."))
}

impl QueryBinder<'_> {
    pub(super) fn prefix(&mut self, op: UnaryOperator, operand: &Sql) -> Result<TypedExpr> {
        let value = match (op, operand) {
            (UnaryOperator::Not, _) => {
                return Ok(TypedExpr::boolean(self.condition(operand, "NOT")?).negated_if(true));
            }
            (
                UnaryOperator::Minus,
                Sql::Value(ast::ValueWithSpan { value: ast::Value::Number(digits, _), .. }),
            ) => {
                return self.number(&format!("-{digits}"));
            }
            _ => self.expr(operand)?,
        };
        let is_signed =
            value.is_untyped() || value.ty.is_number() || matches!(value.ty, DataType::Interval(_));
        let function = match op {
            UnaryOperator::Plus if is_signed => return Ok(value),
            UnaryOperator::Minus if is_signed => return self.negative(value),
            UnaryOperator::PGAbs => "abs",
            UnaryOperator::PGSquareRoot if value.ty.is_sql_numeric() => {
                return self
                    .convert(value, &DataType::Float64)
                    .and_then(|value| self.call("sqrt", vec![value]));
            }
            UnaryOperator::PGSquareRoot => "sqrt",
            UnaryOperator::PGCubeRoot => "cbrt",
            UnaryOperator::PGPrefixFactorial
                if eddyline_types::text_search::is_text_search(&value.ty) =>
            {
                "!!"
            }
            UnaryOperator::PGPrefixFactorial | UnaryOperator::PGPostfixFactorial => "factorial",
            UnaryOperator::BitwiseNot => refuse_bit_string(operand).map(|()| "~")?,
            other => return Err(unknown(&other.to_string(), &[value.ty])),
        };
        self.call(function, vec![value])
    }

    /// Subtraction from zero checks for overflow, and gives no negative zero.
    fn negative(&mut self, value: TypedExpr) -> Result<TypedExpr> {
        if value.ty.is_sql_numeric() {
            return self.call("eddy_numeric_negate", vec![value]).and_then(folded);
        }
        let zero =
            ScalarValue::new_zero(if value.is_untyped() { &DataType::Int32 } else { &value.ty })
                .map_err(from_datafusion)?;
        self.arithmetic(Arithmetic::Subtract, TypedExpr::literal(zero), value)
    }

    pub(super) fn infix(&mut self, left: &Sql, symbol: &str, right: &Sql) -> Result<TypedExpr> {
        if matches!(symbol, "AND" | "OR") {
            let (left, right) = (self.condition(left, symbol)?, self.condition(right, symbol)?);
            return Ok(TypedExpr::boolean(if symbol == "AND" {
                left.and(right)
            } else {
                left.or(right)
            }));
        }
        if matches!(symbol, "&" | "|" | "#" | "<<" | ">>") {
            [left, right].into_iter().try_for_each(refuse_bit_string)?;
        }
        let left = self.expr(left)?;
        let right = if matches!(left.flavor, TypeDetail::Row(_)) {
            self.row_operand(right)?
        } else {
            self.expr(right)?
        };
        self.operator(symbol, left, right)
    }

    pub fn operator(
        &mut self,
        symbol: &str,
        left: TypedExpr,
        right: TypedExpr,
    ) -> Result<TypedExpr> {
        let has_vector = [&left.ty, &right.ty].into_iter().any(eddyline_types::vector::is_vector);
        // Between other values `<=>` is IS NOT DISTINCT FROM.
        if let Some(op) = comparison(symbol).filter(|_| !has_vector || symbol != "<=>") {
            return self.compare(op, left, right).map(TypedExpr::boolean);
        }
        let is_overloaded = has_vector
            || is_json(&left.ty)
            || [&left.ty, &right.ty].into_iter().any(|ty| is_network(ty) || is_range(ty));
        if let Some(op) =
            Arithmetic::ALL.into_iter().find(|op| op.symbol() == symbol && !is_overloaded)
        {
            return if left.ty == TIMETZ || right.ty == TIMETZ {
                self.zoned_time_operator(symbol, left, right)
            } else {
                self.arithmetic(op, left, right)
            };
        }
        match symbol {
            "||" if left.is_untyped() && right.element_type().is_some() => self
                .convert(left, &with_any_scale(&right.ty))
                .and_then(|left| self.call(symbol, vec![left, right])),
            "||" if right.is_untyped() && left.element_type().is_some() => self
                .convert(right, &with_any_scale(&left.ty))
                .and_then(|right| self.call(symbol, vec![left, right])),
            // Earlier releases had one type for `json` and `jsonb`.
            "||" if [&left, &right].iter().all(|side| side.is_untyped() || is_json(&side.ty))
                && (left.ty == JSON || right.ty == JSON) =>
            {
                self.converted(vec![left, right], &JSONB).and_then(|both| self.call(symbol, both))
            }
            "ESCAPE" => self.call("like_escape", vec![left, right]),
            "OVERLAPS" => self.overlaps(left, right),
            "~~" | "~~*" | "!~~" | "!~~*" => {
                if ![&left, &right].iter().all(|side| {
                    side.is_untyped() || is_text(&side.ty) || side.ty == DataType::Binary
                }) {
                    return Err(no_operator(&left.ty, symbol, &right.ty));
                }
                let mut text = |side: TypedExpr| {
                    let side = if side.ty == DataType::Binary {
                        self.call("convert_from", vec![side, TypedExpr::literal("UTF8")])?
                    } else {
                        self.padded(side)?
                    };
                    self.convert(side, &DataType::Utf8).map(|side| Box::new(side.expr))
                };
                Ok(TypedExpr::boolean(Expr::Like(Like::new(
                    symbol.starts_with('!'),
                    text(left)?,
                    text(right)?,
                    None,
                    symbol.ends_with('*'),
                ))))
            }
            _ => self.call(symbol, vec![left, right]),
        }
    }

    fn arithmetic(
        &mut self,
        op: Arithmetic,
        mut left: TypedExpr,
        mut right: TypedExpr,
    ) -> Result<TypedExpr> {
        if [&left, &right].iter().all(|side| side.is_untyped() && side.expr.as_literal().is_some())
        {
            let message = format!("operator is not unique: unknown {} unknown", op.symbol());
            return Err(Error::user(SqlState::AMBIGUOUS_FUNCTION, message)
                .with_hint("You might need to add explicit type casts."));
        }
        let type_of = |side: &TypedExpr, other: &TypedExpr| {
            if side.is_untyped() { counterpart(op, side, &other.ty) } else { side.ty.clone() }
        };
        let types = (type_of(&left, &right), type_of(&right, &left));
        let resolved = resolve(op, &types.0, &types.1)
            .ok_or_else(|| no_operator(&left.ty, op.symbol(), &right.ty))?;
        (left, right) = (self.convert(left, &types.0)?, self.convert(right, &types.1)?);
        if op == Arithmetic::Power {
            return self
                .converted(vec![left, right], &resolved.result)
                .and_then(|both| self.call("power", both));
        }
        if resolved.result == NUMERIC {
            return Ok(TypedExpr::new(op.call_numeric(left.expr, right.expr), NUMERIC));
        }
        if let Some(zone) = self.binder.zone.clone().filter(|_| !resolved.result.is_number()) {
            (left, right) =
                (self.convert(left, &resolved.left)?, self.convert(right, &resolved.right)?);
            if let DataType::Timestamp(_, Some(_)) = resolved.result {
                let (time, step) =
                    if left.ty == resolved.result { (left, right) } else { (right, left) };
                let step = if op == Arithmetic::Add { step } else { self.negative(step)? };
                return self.call("eddy_add_in_zone", vec![time, step, TypedExpr::literal(&*zone)]);
            }
        }
        Ok(TypedExpr::new(op.call(left.expr, right.expr), resolved.result))
    }

    fn overlaps(&mut self, left: TypedExpr, right: TypedExpr) -> Result<TypedExpr> {
        let mut ends = Vec::new();
        for period in [left, right] {
            let Ok([(_, start), (_, end)]) = <[_; 2]>::try_from(self.fields(period)?) else {
                return Err(Error::user(
                    SqlState::SYNTAX_ERROR,
                    "wrong number of parameters on a side of OVERLAPS expression",
                ));
            };
            ends.extend([start, end]);
        }
        self.evaluating_once(ends, Self::periods_overlap)
    }

    /// Each period is a start, and an end or a length.
    fn periods_overlap(&mut self, mut ends: Vec<TypedExpr>) -> Result<TypedExpr> {
        for at in [1, 3] {
            if matches!(ends[at].ty, DataType::Interval(_)) {
                ends[at] = self.operator("+", ends[at - 1].clone(), ends[at].clone())?;
            }
        }
        let ends = self.unify("OVERLAPS", ends)?;
        // A period with one NULL end starts at the other one, and certainly overlaps if that lies
        // inside the other period.
        let mut is_inside = super::null(&DataType::Boolean)?;
        for (own, other) in [(&ends[..2], &ends[2..]), (&ends[2..], &ends[..2])] {
            let (start, low) =
                (self.call("least", own.to_vec())?.expr, self.call("least", other.to_vec())?.expr);
            is_inside = is_inside.or(start
                .clone()
                .gt(low)
                .and(start.lt(self.call("greatest", other.to_vec())?.expr)));
        }
        self.call("overlaps", ends)
            .and_then(|known| self.call("coalesce", vec![known, TypedExpr::boolean(is_inside)]))
    }

    pub(super) fn like(
        &mut self,
        text: &Sql,
        symbol: &str,
        any: bool,
        pattern: &Sql,
        escape: Option<&Sql>,
    ) -> Result<TypedExpr> {
        // The parser takes `ALL (..)` and `SOME (..)` for calls.
        let quantified = match pattern {
            Sql::Function(call)
                if matches!(call.name.to_string().to_lowercase().as_str(), "all" | "some") =>
            {
                let patterns = if let ast::FunctionArguments::Subquery(query) = &call.args {
                    vec![Sql::Subquery(query.clone())]
                } else {
                    plain_arguments(call)?
                };
                <[Sql; 1]>::try_from(patterns)
                    .ok()
                    .map(|[patterns]| (patterns, call.name.to_string().eq_ignore_ascii_case("all")))
            }
            _ => any.then(|| (pattern.clone(), false)),
        };
        if let Some((patterns, all)) = quantified {
            refuse(&[(escape.is_some(), "ESCAPE with ANY or ALL")])?;
            return self.quantified(text, symbol, &patterns, all);
        }
        let (text, mut pattern) = (self.expr(text)?, self.expr(pattern)?);
        if let Some(escape) = escape {
            let escape = self.expr(escape)?;
            pattern = self.call("like_escape", vec![pattern, escape])?;
        }
        self.operator(symbol, text, pattern)
    }
}
