//! Serializes the scalar expressions of plans, and formats them for EXPLAIN.

use datafusion::common::DFSchema;
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::logical_expr::{BinaryExpr, Case, Expr, ExprSchemable, LogicalPlan, Operator};
use eddyline_expr::errors::from_datafusion;
use eddyline_expr::functions::REVISED;
use eddyline_expr::operators::Arithmetic;
use eddyline_expr::ordering::CANONICAL;
use eddyline_expr::walk::{WalkPlan, WalkTree};
use eddyline_expr::{casts, encode, pg_types, registry};
use eddyline_protocol::plan;
use eddyline_types::Result;
use eddyline_types::numeric::NumberType;
use eddyline_types::sql_types::is_extended;
use eddyline_types::value_text::TextColumn;

/// An expression over the columns of `schema`, for a plan.
pub fn encode_expr(expr: &Expr, schema: &DFSchema) -> Result<plan::Expr> {
    crate::routines::check_absent(expr)?;
    let field = expr.to_field(schema).map_err(from_datafusion)?.1;
    Ok(plan::Expr {
        bytes: encode::encode(expr, schema)?,
        text: text(expr),
        data_type: field.data_type().clone(),
        nullable: field.is_nullable(),
    })
}

/// Whether an expression calls a function of the session, such as `nextval`. Its encoded form could
/// not be read back.
pub(crate) fn calls_session(expr: &Expr) -> bool {
    expr.has(|part| match part {
        Expr::ScalarFunction(call) => {
            registry::scalar(call.name()).is_none() && crate::routines::as_call(part).is_none()
        }
        _ => false,
    })
}

/// Formats an expression as SQL.
pub fn text(expr: &Expr) -> String {
    write(expr, 0)
}

/// A plan for display only, whose constants and casts read as SQL and not as Arrow's types.
pub fn with_sql_constants(plan: LogicalPlan) -> Option<LogicalPlan> {
    let is_typed = |part: &Expr| {
        matches!(part, Expr::Literal(..) | Expr::Cast(_)) || casts::as_cast(part).is_some()
    };
    let shown = |part: Expr| {
        Ok(if is_typed(&part) && !crate::bind::plans::has_subquery(&part) {
            Transformed::yes(datafusion::logical_expr::ident(text(&part)))
        } else {
            Transformed::no(part)
        })
    };
    plan.map_all_up(|node| node.map_own(|expr| expr.transform_down(shown)))
        .ok()
        .map(|plan| plan.data)
}

/// `strength` is the precedence of the enclosing operator. Operators with a lower one get
/// parentheses.
fn write(expr: &Expr, strength: u8) -> String {
    match expr {
        Expr::Column(c) => crate::bind_output_name(&c.name).to_string(),
        Expr::Literal(value, _) => literal(value),
        Expr::Alias(a) => write(&a.expr, strength),
        Expr::BinaryExpr(BinaryExpr { left, op, right }) => {
            let own = match op {
                Operator::Or => 1,
                Operator::And => 2,
                Operator::Plus | Operator::Minus => 5,
                Operator::Multiply | Operator::Divide | Operator::Modulo => 6,
                _ => 4,
            };
            wrap(format!("{} {op} {}", write(left, own), write(right, own + 1)), own < strength)
        }
        Expr::Not(e) => wrap(format!("NOT {}", write(e, 3)), strength > 3),
        Expr::Negative(e) => format!("-{}", write(e, 7)),
        Expr::IsNull(e) => wrap(format!("{} IS NULL", write(e, 4)), strength > 4),
        Expr::IsNotNull(e) => wrap(format!("{} IS NOT NULL", write(e, 4)), strength > 4),
        Expr::Cast(c) => format!("{}::{}", write(&c.expr, 8), pg_types::name(c.field.data_type())),
        Expr::Between(b) => {
            let not = if b.negated { "NOT " } else { "" };
            wrap(
                format!(
                    "{} {not}BETWEEN {} AND {}",
                    write(&b.expr, 4),
                    write(&b.low, 4),
                    write(&b.high, 4)
                ),
                strength > 3,
            )
        }
        Expr::InList(l) => {
            let not = if l.negated { "NOT " } else { "" };
            let list: Vec<String> = l.list.iter().map(|e| write(e, 0)).collect();
            wrap(format!("{} {not}IN ({})", write(&l.expr, 4), list.join(", ")), strength > 3)
        }
        Expr::Like(l) => {
            let not = if l.negated { "NOT " } else { "" };
            let op = if l.case_insensitive { "ILIKE" } else { "LIKE" };
            wrap(format!("{} {not}{op} {}", write(&l.expr, 4), write(&l.pattern, 4)), strength > 3)
        }
        Expr::ScalarFunction(f) if f.name() == CANONICAL => write(&f.args[0], strength),
        Expr::ScalarFunction(f) if f.name() == "eddy_numeric_negate" => {
            format!("-{}", write(&f.args[0], 7))
        }
        Expr::ScalarFunction(f) => {
            if let Some((value, to)) = casts::as_cast(expr) {
                return format!("{}::{}", write(value, 8), pg_types::name(&to));
            }
            if let (Some(op), [left, right]) = (Arithmetic::of(&f.func), f.args.as_slice()) {
                let own = match op {
                    Arithmetic::Add | Arithmetic::Subtract => 5,
                    Arithmetic::Multiply | Arithmetic::Divide | Arithmetic::Modulo => 6,
                    Arithmetic::Power => 7,
                };
                return wrap(
                    format!("{} {} {}", write(left, own), op.symbol(), write(right, own + 1)),
                    own < strength,
                );
            }
            let args: Vec<String> = f.args.iter().map(|e| write(e, 0)).collect();
            format!(
                "{}({})",
                f.name()
                    .trim_start_matches(eddyline_expr::guard::ROUTINE_PREFIX)
                    .trim_start_matches(REVISED)
                    .trim_start_matches("eddy_numeric_"),
                args.join(", ")
            )
        }
        Expr::Case(Case { expr, when_then_expr, else_expr }) => {
            let mut out = String::from("CASE");
            if let Some(e) = expr {
                out.push_str(&format!(" {}", write(e, 0)));
            }
            for (when, then) in when_then_expr {
                out.push_str(&format!(" WHEN {} THEN {}", write(when, 0), write(then, 0)));
            }
            if let Some(e) = else_expr {
                out.push_str(&format!(" ELSE {}", write(e, 0)));
            }
            out.push_str(" END");
            out
        }
        other => crate::without_marks(&other.to_string()),
    }
}

fn wrap(text: String, parentheses: bool) -> String {
    if parentheses { format!("({text})") } else { text }
}

fn literal(value: &datafusion::scalar::ScalarValue) -> String {
    use arrow::datatypes::DataType as A;
    if value.is_null() {
        return "NULL".into();
    }
    match value.data_type() {
        A::Utf8 | A::LargeUtf8 | A::Utf8View => {
            format!("'{}'", value.to_string().replace('\'', "''"))
        }
        A::Date32 | A::Timestamp(..) | A::Interval(_) | A::Time64(_) => {
            let shown = arrow::util::display::array_value_to_string;
            match value.to_array().ok().and_then(|a| shown(&a, 0).ok()) {
                Some(text) => format!("'{text}'"),
                None => value.to_string(),
            }
        }
        of if of.is_decimal() || is_extended(&of) => {
            let text = value
                .to_array()
                .map_or_else(|_| value.to_string(), |array| TextColumn::new(&array).text(0));
            if of.is_number() { text } else { format!("'{}'", text.replace('\'', "''")) }
        }
        _ => value.to_string(),
    }
}
