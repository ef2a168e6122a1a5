//! The comparisons between the two sides that a join's condition implies.

use crate::CompiledExpr;
use crate::encode::{column_name, decode};
use crate::errors::from_datafusion;
use crate::walk::WalkTree;
use arrow::datatypes::{DataType, Schema};
use datafusion::common::tree_node::Transformed;
use datafusion::common::{Column, ScalarValue};
use datafusion::logical_expr::expr::Case;
use datafusion::logical_expr::{Between, BinaryExpr, Expr, Operator};
use eddyline_types::Result;
use eddyline_types::numeric::NumberType;

/// `lower <= upper`, each over the columns of its own side. Both have one type: a number or a time.
pub struct BandComparison {
    /// The side of `lower`: 0 for left, 1 for right.
    pub lower_side: usize,
    pub lower: CompiledExpr,
    pub upper: CompiledExpr,
}

/// Appends `(a, b)` for each `a <= b` that holds wherever the condition is true.
fn implied<'e>(condition: &'e Expr, found: &mut Vec<(&'e Expr, &'e Expr)>) {
    match condition {
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::And, right }) => {
            [left, right].into_iter().for_each(|part| implied(part, found))
        }
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::Lt | Operator::LtEq, right }) => {
            found.push((left, right))
        }
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::Gt | Operator::GtEq, right }) => {
            found.push((right, left))
        }
        Expr::Between(Between { expr, negated: false, low, high }) => {
            found.extend([(&**low, &**expr), (&**expr, &**high)])
        }
        // As `crate::guard` writes a conjunction.
        Expr::Case(Case { expr: None, when_then_expr, else_expr: Some(rest) })
            if when_then_expr
                .iter()
                .all(|(_, then)| then.as_literal() == Some(&ScalarValue::Boolean(Some(false)))) =>
        {
            implied(rest, found);
        }
        _ => {}
    }
}

/// If an expression reads only one side: that side, and the expression compiled for it.
fn of_one_side(expr: &Expr, sides: [&Schema; 2]) -> Result<Option<(usize, CompiledExpr)>> {
    for (side, first) in [(0, 0), (1, sides[0].fields().len())] {
        let place = |column: &Column| {
            (0..sides[side].fields().len()).find(|at| column_name(first + at) == column.name)
        };
        if expr.any_column_refs()
            && expr.column_refs().into_iter().all(|column| place(column).is_some())
        {
            let own = expr.clone().map_up(|part| {
                let column = part
                    .try_as_col()
                    .and_then(place)
                    .map(|at| Expr::Column(Column::new_unqualified(column_name(at))));
                Ok(column.map_or(Transformed::no(part), Transformed::yes))
            });
            return Ok(Some((
                side,
                CompiledExpr::from_logical(&own.map_err(from_datafusion)?.data, sides[side])?,
            )));
        }
    }
    Ok(None)
}

/// At most one comparison in each direction, both over values of one type. `condition` is encoded
/// over the left columns followed by the right ones.
pub fn comparisons(condition: &[u8], left: &Schema, right: &Schema) -> Result<Vec<BandComparison>> {
    let (condition, mut pairs, mut found) =
        (decode(condition)?, Vec::new(), Vec::<BandComparison>::new());
    implied(&condition, &mut pairs);
    for (lower, upper) in pairs {
        let (Some((lower_side, lower)), Some((upper_side, upper))) =
            (of_one_side(lower, [left, right])?, of_one_side(upper, [left, right])?)
        else {
            continue;
        };
        let of = lower.data_type();
        let is_ordered = of.is_signed_integer()
            || of.is_floating()
            || of.is_sql_numeric()
            || matches!(of, DataType::Timestamp(..) | DataType::Date32);
        let is_new = found
            .iter()
            .all(|other| other.lower_side != lower_side && other.lower.data_type() == of);
        if is_ordered && is_new && lower_side != upper_side && of == upper.data_type() {
            found.push(BandComparison { lower_side, lower, upper });
        }
    }
    Ok(found)
}
