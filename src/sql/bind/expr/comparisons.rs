//! Comparisons of scalars and rows: operators, IN, BETWEEN, ANY and ALL over arrays, null tests.

use super::{TypeDetail, TypedExpr, enums, equality_key, internal, null, order_key};
use crate::bind::query::QueryBinder;
use arrow::datatypes::DataType;
use datafusion::logical_expr::{Expr, Operator, binary_expr, lit};
use eddyline_expr::let_binding::{self, is_large, must_not_be_copied};
use eddyline_expr::operators::no_operator;
use eddyline_expr::ordering::{self, without_canonical};
use eddyline_expr::pg_types::NUMERIC;
use eddyline_types::network::is_network;
use eddyline_types::numeric::NumberType;
use eddyline_types::range::is_range;
use eddyline_types::sql_types::{JSONB, is_composite, is_text};
use eddyline_types::{Error, Result, SqlState, SqlType};
use sqlparser::ast::Expr as Sql;

pub(super) fn comparison(symbol: &str) -> Option<Operator> {
    Some(match symbol {
        "=" => Operator::Eq,
        "<>" | "!=" => Operator::NotEq,
        "<" => Operator::Lt,
        "<=" => Operator::LtEq,
        ">" => Operator::Gt,
        ">=" => Operator::GtEq,
        "IS DISTINCT FROM" => Operator::IsDistinctFrom,
        "IS NOT DISTINCT FROM" | "<=>" => Operator::IsNotDistinctFrom,
        _ => return None,
    })
}

/// AND or OR of any number of terms, as a balanced tree.
fn combined(op: Operator, mut terms: Vec<Expr>) -> Expr {
    if terms.len() < 2 {
        return terms.pop().unwrap_or_else(|| lit(op == Operator::And));
    }
    let right = terms.split_off(terms.len() / 2);
    binary_expr(combined(op, terms), op, combined(op, right))
}

fn is_ordering(symbol: &str) -> bool {
    matches!(symbol, "<" | "<=" | ">" | ">=")
}

fn or_equal(op: Operator) -> Option<Operator> {
    match op {
        Operator::Lt | Operator::LtEq => Some(Operator::LtEq),
        Operator::Gt | Operator::GtEq => Some(Operator::GtEq),
        Operator::Eq => Some(op),
        _ => None,
    }
}

/// Whether a value's trailing spaces are insignificant beside `char(n)`. Those of `text` count.
pub(super) fn is_compared_as_char(value: &TypedExpr) -> bool {
    value.is_untyped()
        || matches!(value.flavor, TypeDetail::Scalar(SqlType::Varchar(_) | SqlType::Char(_)))
}

impl QueryBinder<'_> {
    /// Values in one type, as the keys by which they compare.
    pub(super) fn comparable(
        &mut self,
        symbol: &str,
        mut values: Vec<TypedExpr>,
    ) -> Result<Vec<Expr>> {
        if values.iter().any(|value| matches!(value.flavor, TypeDetail::Char(_))) {
            for value in
                values.iter_mut().filter(|value| is_text(&value.ty) && is_compared_as_char(value))
            {
                *value = TypedExpr {
                    flavor: TypeDetail::Char(0),
                    ..self.call("rtrim", vec![value.clone()]).and_then(super::coercion::folded)?
                };
            }
        }
        // Unlike in PostgreSQL, a text constant is read as a value of the other type.
        let loosened = || {
            values
                .iter()
                .map(|value| {
                    value
                        .text()
                        .map_or_else(|| value.clone(), |text| TypedExpr::untyped(Some(text)))
                })
                .collect::<Vec<_>>()
        };
        let to = self
            .comparison_type(&values)
            .or_else(|_| self.comparison_type(&loosened()))
            .map_err(|(left, right)| no_operator(&left, symbol, &right))?;
        let declared = values.iter().find_map(TypedExpr::declared).filter(|_| is_ordering(symbol));
        let key = |value: TypedExpr| {
            if declared.is_some() {
                order_key(value.declared_as(declared.clone()))
            } else {
                Ok(equality_key(value))
            }
        };
        self.converted(values, &to)?.into_iter().map(key).collect()
    }

    pub(super) fn compare(
        &mut self,
        op: Operator,
        left: TypedExpr,
        right: TypedExpr,
    ) -> Result<Expr> {
        if let (TypeDetail::Row(left), TypeDetail::Row(right)) = (&left.flavor, &right.flavor) {
            return self.compare_rows(op, left, right);
        }
        let column =
            (left.ty.is_decimal() && left.expr.try_as_col().is_some()).then(|| left.clone());
        let mut sides = self.comparable(&op.to_string(), vec![left, right])?;
        let (right, left) = (sides.remove(1), sides.remove(0));
        // A parameter keeps all its digits, so the column is cast. An implied condition on the bare
        // column gives a key range.
        let range = column
            .zip(or_equal(op))
            .filter(|_| matches!(without_canonical(&right), Expr::Placeholder(_)))
            .map(|(column, op)| {
                let rounded = internal(ordering::KEY_BOUND, vec![null(&column.ty)?, right.clone()]);
                Ok::<_, Error>(binary_expr(column.expr, op, rounded.clone()).or(rounded.is_null()))
            });
        Ok(range.transpose()?.into_iter().fold(binary_expr(left, op, right), Expr::and))
    }

    /// Row constructors compare field by field, and NULL in a deciding field gives NULL.
    fn compare_rows(
        &mut self,
        op: Operator,
        left: &[TypedExpr],
        right: &[TypedExpr],
    ) -> Result<Expr> {
        if left.len() != right.len() {
            return Err(Error::user(
                SqlState::SYNTAX_ERROR,
                "unequal number of entries in row expressions",
            ));
        }
        let mut field =
            |op: Operator, at: usize| self.compare(op, left[at].clone(), right[at].clone());
        let Some(weak) = or_equal(op).filter(|weak| *weak != Operator::Eq && left.len() > 1) else {
            let is_all = matches!(op, Operator::Eq | Operator::IsNotDistinctFrom);
            let terms = (0..left.len()).map(|at| field(op, at)).collect::<Result<_>>()?;
            return Ok(combined(if is_all { Operator::And } else { Operator::Or }, terms));
        };
        let strict = if weak == Operator::LtEq { Operator::Lt } else { Operator::Gt };
        let mut rest = field(op, left.len() - 1)?;
        for at in (0..left.len() - 1).rev() {
            rest = field(strict, at)?.or(field(Operator::Eq, at)?.and(rest));
        }
        // Implied, and gives a key range.
        let test = field(weak, 0)?.and(rest);
        let operands: Vec<&Expr> = left.iter().chain(right).map(|field| &field.expr).collect();
        let has_large = operands.iter().any(|operand| is_large(operand));
        Ok(if has_large { let_binding::bind(test, &operands) } else { test })
    }

    /// A row is null if all its fields are, and not null if none is.
    pub(super) fn null_test(&mut self, operand: &Sql, test: fn(Expr) -> Expr) -> Result<TypedExpr> {
        let value = self.expr(operand)?;
        if !is_composite(&value.ty) {
            return Ok(TypedExpr::boolean(test(self.typed(value)?.expr)));
        }
        self.evaluating_once(vec![value], |binder, mut row| {
            let fields = binder.fields(row.remove(0))?.into_iter();
            let terms = fields.map(|(_, value)| Ok(test(binder.typed(value)?.expr)));
            Ok(TypedExpr::boolean(combined(Operator::And, terms.collect::<Result<_>>()?)))
        })
    }

    pub(super) fn in_list(
        &mut self,
        value: &Sql,
        list: &[Sql],
        negated: bool,
    ) -> Result<TypedExpr> {
        let mut values = self.exprs([value].into_iter().chain(list))?;
        if let TypeDetail::Row(fields) = values[0].flavor.clone() {
            let row = values.remove(0);
            let mut operands = fields.to_vec();
            if values.len() > 1 && operands.iter().any(|field| must_not_be_copied(&field.expr)) {
                for other in &values {
                    match &other.flavor {
                        TypeDetail::Row(fields) => operands.extend_from_slice(fields),
                        _ => operands.push(other.clone()),
                    }
                }
            }
            let test = self.evaluating_once(operands, |binder, _| {
                let equal = |other| binder.compare(Operator::Eq, row.clone(), other);
                let terms = values.into_iter().map(equal).collect::<Result<_>>()?;
                Ok(TypedExpr::boolean(combined(Operator::Or, terms)))
            })?;
            return Ok(test.negated_if(negated));
        }
        // The items of a list take a common type with the value, and that of `real` and a decimal
        // is `real`.
        if values.len() > 2
            && values[0].ty == DataType::Float32
            && values.iter().all(|value| value.ty.is_number() || value.is_untyped())
        {
            values = self.unify("IN", values)?;
        }
        let mut keys = self.comparable("=", values)?;
        Ok(TypedExpr::boolean(keys.remove(0).in_list(keys, negated)))
    }

    pub(super) fn between(&mut self, value: &Sql, low: &Sql, high: &Sql) -> Result<TypedExpr> {
        let (low, is_symmetric) = match low {
            Sql::Prefixed { prefix, value } if prefix.value.ends_with("SYMMETRIC") => {
                (value.as_ref(), prefix.value == "SYMMETRIC")
            }
            low => (low, false),
        };
        let (value, low, high) = (self.expr(value)?, self.expr(low)?, self.expr(high)?);
        let mut within = |low: &TypedExpr, high: &TypedExpr| {
            let above = self.compare(Operator::GtEq, value.clone(), low.clone())?;
            Ok::<_, Error>(above.and(self.compare(Operator::LtEq, value.clone(), high.clone())?))
        };
        let test = if is_symmetric {
            within(&low, &high)?.or(within(&high, &low)?)
        } else {
            within(&low, &high)?
        };
        let operands = [&value.expr, &low.expr, &high.expr];
        let copied = if is_symmetric { &operands[..] } else { &operands[..1] };
        let has_large = copied.iter().any(|operand| is_large(operand));
        Ok(TypedExpr::boolean(if has_large { let_binding::bind(test, &operands) } else { test }))
    }

    /// `left symbol ANY (right)`, or ALL.
    pub(super) fn quantified(
        &mut self,
        left: &Sql,
        symbol: &str,
        right: &Sql,
        all: bool,
    ) -> Result<TypedExpr> {
        let mut left = self.expr(left)?;
        if let Sql::Subquery(query) = right {
            return self.quantified_subquery(left, symbol, query, all);
        }
        let mut array = self.expr(right)?;
        if matches!(array.flavor, TypeDetail::Scalar(SqlType::Char(_)))
            && is_compared_as_char(&left)
            && !left.ty.is_nested()
            && comparison(symbol).is_some()
        {
            left = TypedExpr { flavor: TypeDetail::Char(0), ..self.call("rtrim", vec![left])? };
        }
        let is_trimmed = matches!(left.flavor, TypeDetail::Char(_))
            && is_compared_as_char(&array)
            && comparison(symbol).is_some();
        if array.is_untyped() {
            let element = if left.ty.is_decimal() { NUMERIC } else { self.typed(left.clone())?.ty };
            let to = super::coercion::with_dimensions_of(&array, DataType::new_list(element, true));
            array = self.parameter_as(array, &to, left.flavor.identity())?;
            array = self.convert(array, &to)?;
        }
        if is_trimmed && array.element_type().is_some() || array.is_char_array() {
            array = self
                .flattened(array)
                .and_then(|array| self.call("eddy_trimmed", vec![array]))
                .and_then(super::coercion::folded)?;
        }
        self.quantified_array(left, symbol, array, all)
    }

    pub fn quantified_array(
        &mut self,
        left: TypedExpr,
        symbol: &str,
        array: TypedExpr,
        all: bool,
    ) -> Result<TypedExpr> {
        let array = if left.element_type().is_some() { array } else { self.flattened(array)? };
        let not_an_array = || {
            Error::user(
                SqlState::WRONG_OBJECT_TYPE,
                "op ANY/ALL (array) requires array on right side",
            )
        };
        let element = array.element_type().ok_or_else(not_an_array)?;
        // An element is no constant, which could take the precision of the other side.
        let pair = [
            left.clone(),
            TypedExpr::new(datafusion::logical_expr::ident("element"), element.clone()),
        ];
        let is_defined = |of: &DataType| match symbol {
            _ if is_text(of) || is_network(of) || comparison(symbol).is_some() => true,
            "@>" | "<@" => *of == JSONB || is_range(of),
            "&&" => is_range(of),
            _ => false,
        };
        let to = self.comparison_type(&pair).ok().filter(is_defined);
        let to = to.ok_or_else(|| no_operator(&left.ty, symbol, element))?;
        let left = self.parameter_as(left, &to, array.flavor.identity())?;
        let declared = left.declared().or(array.declared());
        let mut operand = |value: TypedExpr, to: &DataType| {
            let value = self.convert(value, to)?.declared_as(declared.clone());
            if is_ordering(symbol) { enums::ranked(value) } else { Ok(value) }
        };
        let args = vec![
            operand(left, &to)?,
            TypedExpr::literal(symbol),
            operand(array, &DataType::new_list(to, true))?,
        ];
        Ok(TypedExpr::boolean(internal(
            if all { "eddy_all" } else { "eddy_any" },
            args.into_iter().map(|arg| arg.expr).collect(),
        )))
    }
}
