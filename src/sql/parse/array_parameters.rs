//! Which array parameters a statement reads only as a collection of elements.

use super::StatementTree;
use super::walk::walk;
use crate::statement::ParsedStatement;
use sqlparser::ast::{BinaryOperator, Expr, Value, Visitor};
use std::ops::ControlFlow;

/// Counts the occurrences of one parameter.
struct ParameterUses {
    name: String,
    all: usize,
    as_elements: usize,
}

impl ParameterUses {
    fn is_parameter(&self, expr: &Expr) -> bool {
        match expr {
            Expr::Value(value) => {
                matches!(&value.value, Value::Placeholder(name) if *name == self.name)
            }
            Expr::Nested(expr) | Expr::Cast { expr, .. } => self.is_parameter(expr),
            _ => false,
        }
    }
}

impl Visitor for ParameterUses {
    type Break = ();

    fn pre_visit_expr(&mut self, expr: &Expr) -> ControlFlow<()> {
        use BinaryOperator as B;
        match expr {
            Expr::Value(_) => self.all += usize::from(self.is_parameter(expr)),
            Expr::AnyOp { right, .. } | Expr::AllOp { right, .. } => {
                self.as_elements += usize::from(self.is_parameter(right))
            }
            Expr::BinaryOp {
                left,
                op: B::PGOverlap | B::AtArrow | B::ArrowAt | B::QuestionAnd | B::QuestionPipe,
                right,
            } => {
                self.as_elements +=
                    usize::from(self.is_parameter(left)) + usize::from(self.is_parameter(right));
            }
            _ => {}
        }
        ControlFlow::Continue(())
    }
}

impl ParsedStatement {
    /// Whether the dimensions of an array in `$number` make no difference, as in `x = ANY($1)`.
    pub fn ignores_dimensions(&self, number: usize) -> bool {
        let StatementTree::Sql(statement) = &self.tree else { return false };
        let mut uses = ParameterUses { name: format!("${number}"), all: 0, as_elements: 0 };
        let _ = walk(&**statement, &mut uses);
        uses.all == uses.as_elements
    }
}
