//! Expressions whose value must depend on nothing but their row.

use super::expr::embeddings;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::logical_expr::{Expr as Logical, Volatility};
use eddyline_expr::errors::from_datafusion;
use eddyline_expr::processing_time::PROCTIME;
use eddyline_expr::walk::WalkTree;
use eddyline_types::{Error, Result};

/// `X in a materialized view is not supported`, with what to write instead.
pub fn refused(what: &str, instead: &str) -> Error {
    Error::unsupported(format!("{what} in a materialized view or sink is not supported"))
        .with_hint(instead)
}

/// Rejects expressions that cannot be maintained incrementally.
pub fn check(expr: &Logical) -> Result<()> {
    check_except(expr, "")
}

/// The same for a generated column, which is computed once and may read the processing time.
pub fn check_generated(expr: &Logical) -> Result<()> {
    check_except(expr, PROCTIME)
}

fn check_except(expr: &Logical, allowed: &str) -> Result<()> {
    crate::routines::check_absent(expr)?;
    let mut found = None;
    expr.for_each(|e| {
        found = match e {
            Logical::ScalarFunction(f) if f.func.name() != allowed => {
                let name = f.func.name();
                let of_time =
                    matches!(name, "now" | "current_date" | "current_time" | "current_timestamp");
                if of_time {
                    let instead = "A view can compare a column with it in WHERE or HAVING, as in \
                                   ts > now() - INTERVAL '1 hour'.";
                    Some(refused(&format!("{name}() outside a filter"), instead))
                } else if embeddings::as_call(e).is_some() {
                    let call =
                        format!("{}() outside a select list", name.trim_start_matches("eddy_"));
                    Some(refused(&call, "Compute it in the select list of a subquery."))
                } else if name == PROCTIME {
                    Some(refused(
                        "proctime()",
                        "Give the source or table a generated column: seen_at timestamptz AS \
                         proctime().",
                    ))
                } else if f.func.signature().volatility == Volatility::Volatile {
                    Some(refused(
                        &format!("the volatile function {name}()"),
                        "Compute it when you select from the view.",
                    ))
                } else {
                    None
                }
            }
            Logical::WindowFunction(_) => {
                Some(refused("a window function inside an expression", "Compute it in a subquery."))
            }
            Logical::Placeholder(p) => {
                Some(refused(&format!("the parameter {}", p.id), "Write the value itself."))
            }
            Logical::Unnest(_) => {
                Some(refused("unnest() inside an expression", "Write it in FROM."))
            }
            _ => None,
        };
        Ok(if found.is_some() { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
    })
    .map_err(from_datafusion)?;
    found.map_or(Ok(()), Err)
}
