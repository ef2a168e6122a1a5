//! Literals and parameters.

use super::TypedExpr;
use crate::bind::query::{QueryBinder, unsupported};
use datafusion::scalar::ScalarValue;
use eddyline_expr::functions::types::ArgType;
use eddyline_expr::operators::types::literal_type;
use eddyline_types::Result;
use eddyline_types::numeric::{NumberType, Numeric};
use sqlparser::ast::{self, DateTimeField, Value};

/// The digits of `B'101'` and `X'1F'`. Bit strings are text here.
pub(super) fn bits(value: &Value) -> Option<String> {
    match value {
        Value::SingleQuotedByteStringLiteral(digits) => Some(digits.clone()),
        Value::HexStringLiteral(digits) => digits
            .chars()
            .map(|digit| digit.to_digit(16).map(|digit| format!("{digit:04b}")))
            .collect(),
        _ => None,
    }
}

/// The text of an interval with the units that its qualifier implies.
fn with_units(text: &str, first: &str, last: &str) -> String {
    let is_number = |word: &str| word.parse::<f64>().is_ok();
    match text.split_whitespace().collect::<Vec<_>>()[..] {
        [days, hours] if last == "hour" && is_number(days) && is_number(hours) => {
            format!("{days} days {hours} hours")
        }
        [.., amount] if is_number(amount) => format!("{text} {last}"),
        [.., clock]
            if (first, last) == ("minute", "second")
                && clock.matches(':').count() == 1
                && !clock.contains('.') =>
        {
            format!("{text}.0")
        }
        _ => text.to_owned(),
    }
}

impl QueryBinder<'_> {
    pub(super) fn literal(&mut self, value: &Value) -> Result<TypedExpr> {
        Ok(match value {
            Value::Number(digits, _) => self.number(digits)?,
            Value::Boolean(truth) => TypedExpr::literal(*truth),
            Value::Null => TypedExpr::untyped(None),
            Value::SingleQuotedString(text)
            | Value::EscapedStringLiteral(text)
            | Value::UnicodeStringLiteral(text)
            | Value::NationalStringLiteral(text)
            | Value::DollarQuotedString(ast::DollarQuotedString { value: text, tag: _ }) => {
                TypedExpr::untyped(Some(text))
            }
            Value::Placeholder(id) => self.placeholder(id)?,
            other => TypedExpr::untyped(Some(
                &bits(other).ok_or_else(|| unsupported(format!("the literal {other}")))?,
            )),
        })
    }

    /// The first of `integer`, `bigint` and `numeric` that holds a number.
    pub(super) fn number(&mut self, written: &str) -> Result<TypedExpr> {
        let text = written.replace('_', "");
        if let Ok(whole) = text.parse::<i64>() {
            return Ok(
                i32::try_from(whole).map_or_else(|_| TypedExpr::literal(whole), TypedExpr::literal)
            );
        }
        let ty = literal_type(&Numeric::parse(&text)?);
        self.convert(TypedExpr::literal(ScalarValue::from(text)), &ty)
    }

    pub(super) fn interval(&mut self, interval: &ast::Interval) -> Result<TypedExpr> {
        let ast::Interval {
            value,
            leading_field,
            leading_precision,
            last_field,
            fractional_seconds_precision,
        } = interval;
        let precision = fractional_seconds_precision
            .or(leading_precision.filter(|_| *leading_field == Some(DateTimeField::Second)));
        let fields: Vec<String> =
            leading_field.iter().chain(last_field).map(ToString::to_string).collect();
        let mut value = self.expr(value)?;
        if value.ty.is_number() {
            let unit =
                self.interval_with(TypedExpr::untyped(Some("1")), &fields.join(" "), None)?;
            value = self.operator("*", value, unit)?;
        }
        self.interval_with(value, &fields.join(" "), precision)
    }

    /// Casts to an interval with a qualifier such as `DAY TO HOUR`, which gives bare numbers their
    /// unit and drops smaller fields.
    pub(super) fn interval_with(
        &mut self,
        mut value: TypedExpr,
        qualifier: &str,
        precision: Option<u64>,
    ) -> Result<TypedExpr> {
        let qualifier = qualifier.to_lowercase();
        let (first, last) = (
            qualifier.split(' ').next().unwrap_or_default(),
            qualifier.rsplit(' ').next().unwrap_or_default(),
        );
        if let Some(text) = value.text().filter(|_| !last.is_empty()) {
            value = TypedExpr::untyped(Some(&with_units(text, first, last)));
        }
        value = self.convert(value, &ArgType::Interval.arrow())?;
        if matches!(last, "year" | "month" | "day" | "hour" | "minute") {
            value = self.call("date_trunc", vec![TypedExpr::literal(last), value])?;
        }
        self.with_precision(value, precision)
    }
}
