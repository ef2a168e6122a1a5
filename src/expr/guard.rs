//! Short-circuit evaluation: `x <> 0 AND 10 / x > 1` must not divide by zero.
//!
//! Vectorized AND and OR evaluate both operands for all rows. A fallible operand that reads the
//! same columns as the other one is therefore wrapped in a CASE, whose branches see only their own
//! rows. This runs after the optimizer, which would undo the CASE.

use crate::casts::as_cast;
use crate::operators::Arithmetic;
use crate::walk::{WalkPlan, WalkTree};
use arrow::datatypes::DataType;
use datafusion::common::Result;
use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::logical_expr::expr::Case;
use datafusion::logical_expr::utils::split_binary_owned;
use datafusion::logical_expr::{BinaryExpr, Expr, LogicalPlan, Operator};
use datafusion::scalar::ScalarValue;

/// Starts the name of a user's function in another language, which may reject any value.
pub const ROUTINE_PREFIX: &str = "udf.";

/// [`guarded`] for all expressions of an optimised plan.
pub fn guard_plan(plan: LogicalPlan) -> Result<LogicalPlan> {
    guard_plan_except(plan, |_| false)
}

/// Guards all expressions of a plan except those that the caller splits and guards itself.
pub fn guard_plan_except(
    plan: LogicalPlan,
    is_left: impl Fn(&Expr) -> bool,
) -> Result<LogicalPlan> {
    let one =
        |e: Expr| if may_fail(&e) && !is_left(&e) { guard(e) } else { Ok(Transformed::no(e)) };
    Ok(plan.transform_down_with_subqueries(|node| node.map_own(one))?.data)
}

/// Rewrites an expression so that fallible terms run only on rows that the other terms leave
/// undecided.
pub fn guarded(expr: Expr) -> Result<Expr> {
    Ok(guard(expr)?.data)
}

fn guard(expr: Expr) -> Result<Transformed<Expr>> {
    expr.transform_down(|e| match e {
        Expr::BinaryExpr(BinaryExpr { left, op: op @ (Operator::And | Operator::Or), right })
            if may_fail(&left) || may_fail(&right) =>
        {
            let chain = split_binary_owned(Expr::BinaryExpr(BinaryExpr::new(left, op, right)), op);
            let chain = chain.into_iter().map(guarded).collect::<Result<Vec<_>>>()?;
            let whole = guard_chain(op, chain);
            Ok(Transformed::new(whole, true, TreeNodeRecursion::Jump))
        }
        other => Ok(Transformed::no(other)),
    })
}

/// `safe AND CASE WHEN (safe) IS FALSE THEN false ELSE risky END`; for OR with true.
fn guard_chain(op: Operator, chain: Vec<Expr>) -> Expr {
    let (risky, safe): (Vec<Expr>, Vec<Expr>) = chain.into_iter().partition(may_fail);
    let columns =
        risky.iter().flat_map(Expr::column_refs).cloned().collect::<std::collections::HashSet<_>>();
    let decisive: Vec<Expr> = safe
        .iter()
        .filter(|e| e.column_refs().iter().any(|c| columns.contains(*c)))
        .cloned()
        .collect();
    let rest = match (balanced(op, decisive), in_order(op, risky)) {
        (Some(decisive), Some(risky)) => Some(unless_decided(op, decisive, risky)),
        (_, risky) => risky,
    };
    balanced(op, safe.into_iter().chain(rest).collect()).unwrap_or_default()
}

fn unless_decided(op: Operator, decisive: Expr, risky: Expr) -> Expr {
    let is_and = op == Operator::And;
    let decided =
        if is_and { Expr::IsFalse(Box::new(decisive)) } else { Expr::IsTrue(Box::new(decisive)) };
    let answer = Expr::Literal(ScalarValue::Boolean(Some(!is_and)), None);
    Expr::Case(Case::new(None, vec![(Box::new(decided), Box::new(answer))], Some(Box::new(risky))))
}

/// Terms that may all fail: each protects the later ones that read its columns, as in
/// `a::int <> 0 AND 10 / a::int > 1`.
fn in_order(op: Operator, mut risky: Vec<Expr>) -> Option<Expr> {
    /// Each term nests one level deeper.
    const MAX_TERMS: usize = 8;
    if risky.len() > MAX_TERMS {
        return balanced(op, risky);
    }
    let last = risky.pop()?;
    Some(risky.into_iter().rfold(last, |later, term| {
        // A term that is guarded inside would double again at each level.
        let protects = !term.column_refs().is_disjoint(&later.column_refs())
            && !term.is_volatile()
            && !term.has(|e| matches!(e, Expr::Case(_)));
        let later = if protects { unless_decided(op, term.clone(), later) } else { later };
        Expr::BinaryExpr(BinaryExpr::new(Box::new(term), op, Box::new(later)))
    }))
}

/// Functions that reject some values of their argument types.
const PARTIAL: &str = "ln log log10 sqrt exp power pow div asin acos acosh atanh factorial chr decode convert_from \
     to_date to_timestamp eddy_to_timestamp to_number make_date make_time make_timestamp \
     make_timestamptz timezone jsonb_array_length json_array_length jsonb_set jsonb_insert \
     eddy_jsonb_array_elements eddy_jsonb_array_elements_text eddy_jsonb_object_keys \
     eddy_enum_label eddy_numeric_fit int4range int8range numrange daterange tsrange tstzrange";

/// Combines terms into a tree of logarithmic depth.
fn balanced(op: Operator, mut chain: Vec<Expr>) -> Option<Expr> {
    if chain.len() < 2 {
        return chain.pop();
    }
    let right = chain.split_off(chain.len() / 2);
    Some(Expr::BinaryExpr(BinaryExpr::new(
        Box::new(balanced(op, chain)?),
        op,
        Box::new(balanced(op, right)?),
    )))
}

/// Whether the value of an ordinary row can be an error: divisions, [`PARTIAL`] functions, and
/// casts that do not take every value.
pub(crate) fn may_fail(expr: &Expr) -> bool {
    let fails = |e: &Expr| {
        let Expr::ScalarFunction(f) = e else { return false };
        match (Arithmetic::of(&f.func), f.args.as_slice()) {
            (Some(Arithmetic::Divide | Arithmetic::Modulo), [_, Expr::Literal(by, _)]) => {
                !matches!(crate::casts::constant(by, &DataType::Float64), Ok(ScalarValue::Float64(Some(by))) if by != 0.0)
            }
            (Some(Arithmetic::Divide | Arithmetic::Modulo | Arithmetic::Power), _) => true,
            _ => {
                as_cast(e).is_some_and(|(_, to)| to != DataType::Utf8)
                    || crate::let_binding::body_of(e).is_some_and(may_fail)
                    || f.name().starts_with(ROUTINE_PREFIX)
                    || PARTIAL
                        .split(' ')
                        .any(|name| name == f.name().trim_start_matches(crate::functions::REVISED))
            }
        }
    };
    expr.has(fails)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compiled::CompiledExpr;
    use arrow::array::{AsArray, Int32Array, RecordBatch};
    use arrow::datatypes::{Field, Schema};
    use datafusion::logical_expr::{col, lit};
    use std::sync::Arc;

    /// The answers for 0, 1, 2 and NULL, and how many rows failed.
    fn answers(expr: Expr) -> (Vec<Option<bool>>, usize) {
        let schema = Schema::new(vec![Field::new("c0", DataType::Int32, true)]);
        let rows = Int32Array::from(vec![Some(0), Some(1), Some(2), None]);
        let batch = RecordBatch::try_new(Arc::new(schema.clone()), vec![Arc::new(rows)]).unwrap();
        let mut errors = Vec::new();
        let values = CompiledExpr::from_logical(&guarded(expr).unwrap(), &schema)
            .unwrap()
            .evaluate(&batch, &mut errors)
            .unwrap();
        (values.as_boolean().iter().collect(), errors.len())
    }

    #[test]
    fn what_is_decided_does_not_fail() {
        let x = || col("c0");
        let quotient = || Arithmetic::Divide.call(lit(10), x()).gt(lit(5));
        assert_eq!(
            answers(x().not_eq(lit(0)).and(quotient())),
            (vec![Some(false), Some(true), Some(false), None], 0)
        );
        assert_eq!(
            answers(quotient().and(x().not_eq(lit(0)))),
            (vec![Some(false), Some(true), Some(false), None], 0)
        );
        assert_eq!(
            answers(x().eq(lit(0)).or(quotient())),
            (vec![Some(true), Some(true), Some(false), None], 0)
        );
        assert_eq!(
            answers(x().is_null().or(x().eq(lit(0))).or(quotient())),
            (vec![Some(true), Some(true), Some(false), Some(true)], 0)
        );
        // No other term guards it.
        assert_eq!(answers(quotient()).1, 1);
    }

    #[test]
    fn what_cannot_fail_stays_as_it_is() {
        let expr = col("a").gt(lit(1)).and(Arithmetic::Divide.call(col("a"), lit(2)).eq(col("b")));
        assert_eq!(guarded(expr.clone()).unwrap(), expr);
    }
}
