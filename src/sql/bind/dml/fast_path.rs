//! The fast path for DML that reads one key or no table. The query engine would take longer to plan
//! it than to run it.

use crate::bind::query::lookup;
use crate::bind::query::plans::is_now;
use crate::encode::encode_expr;
use crate::statement::FastPathRows;
use arrow::datatypes::{DataType, Field, Schema, TimeUnit};
use datafusion::common::tree_node::Transformed;
use datafusion::common::{Column, DFSchema};
use datafusion::logical_expr::{Expr, LogicalPlan, Volatility};
use eddyline_expr::CompiledExpr;
use eddyline_expr::guard::guard_plan;
use eddyline_expr::walk::WalkTree;
use eddyline_protocol::Catalog;
use std::sync::Arc;

/// The fast path for a plan, if it has one.
pub(crate) fn recognise(
    plan: &LogicalPlan,
    parameters: &[DataType],
    catalog: &Catalog,
) -> Option<FastPathRows> {
    let guarded = guard_plan(plan.clone()).ok()?;
    let LogicalPlan::Projection(top) = &guarded else { return None };
    let (mut exprs, mut node) = (top.expr.clone(), &top.input);
    while let LogicalPlan::Projection(p) = node.as_ref() {
        exprs = through(exprs, &|c| Some(p.expr[p.schema.index_of_column(c).ok()?].clone()))?;
        node = &p.input;
    }
    let (read, below) = match node.as_ref() {
        LogicalPlan::EmptyRelation(e) if e.produce_one_row => (None, DFSchema::empty()),
        LogicalPlan::Values(v) if v.values.len() == 1 => {
            exprs =
                through(exprs, &|c| Some(v.values[0][v.schema.index_of_column(c).ok()?].clone()))?;
            (None, DFSchema::empty())
        }
        LogicalPlan::Filter(_) => {
            // Rows to be modified must come from the table, not from an index.
            let is_table = |l: &crate::statement::KeyLookup| {
                catalog.relations.get(&l.relation).is_some_and(|r| r.index().is_none())
            };
            let read = lookup::recognise(node, catalog).filter(|l| l.whole_key && is_table(l))?;
            (Some(read), node.schema().as_ref().clone())
        }
        _ => return None,
    };
    if !exprs.iter().all(is_plain) {
        return None;
    }
    let mut fields: Vec<Field> = parameters
        .iter()
        .enumerate()
        .map(|(i, t)| Field::new(format!("p{}", i + 1), t.clone(), true))
        .collect();
    fields.push(Field::new(
        "now",
        DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into())),
        true,
    ));
    let schema = below
        .join(&DFSchema::try_from_qualified_schema("__parameters", &Schema::new(fields)).ok()?)
        .ok()?;
    let input = schema.as_arrow().clone();
    let compiled = exprs.into_iter().map(|e| {
        let named = e.map_up(|e| {
            Ok(match &e {
                Expr::Placeholder(p) => {
                    let name = p.id.replacen('$', "p", 1);
                    Transformed::yes(Expr::Column(Column::new(Some("__parameters"), name)))
                }
                now if is_now(now) => {
                    Transformed::yes(Expr::Column(Column::new(Some("__parameters"), "now")))
                }
                _ => Transformed::no(e),
            })
        });
        CompiledExpr::compile(&encode_expr(&named.ok()?.data, &schema).ok()?.bytes, &input).ok()
    });
    Some(FastPathRows { read, exprs: compiled.collect::<Option<Arc<[CompiledExpr]>>>()? })
}

/// Rewrites expressions over a node's output as expressions over its input.
fn through(exprs: Vec<Expr>, below: &dyn Fn(&Column) -> Option<Expr>) -> Option<Vec<Expr>> {
    let mut found = true;
    let one = |e: Expr| {
        let replaced = e.map_up(|e| {
            Ok(match &e {
                Expr::Column(c) => match below(c) {
                    Some(expr) => Transformed::yes(expr.unalias_nested().data),
                    None => {
                        found = false;
                        Transformed::no(e)
                    }
                },
                _ => Transformed::no(e),
            })
        });
        replaced.ok().map(|t| t.data)
    };
    let exprs = exprs.into_iter().map(one).collect::<Option<Vec<_>>>()?;
    found.then_some(exprs)
}

/// Whether an expression depends only on its row and the current time.
fn is_plain(expr: &Expr) -> bool {
    !expr.has(|e| match e {
        Expr::ScalarFunction(f) => {
            f.func.signature().volatility != Volatility::Immutable && !is_now(e)
        }
        Expr::ScalarSubquery(_)
        | Expr::Exists(_)
        | Expr::InSubquery(_)
        | Expr::SetComparison(_)
        | Expr::OuterReferenceColumn(..) => true,
        Expr::AggregateFunction(_)
        | Expr::WindowFunction(_)
        | Expr::Unnest(_)
        | Expr::GroupingSet(_) => true,
        _ => false,
    })
}
