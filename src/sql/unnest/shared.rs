//! A part of a view's query that decorrelation copies, and whose copies must have the same rows
//! although it calls a volatile function.

use datafusion::common::{DFSchemaRef, Result};
use datafusion::logical_expr::{Expr, Extension, LogicalPlan, UserDefinedLogicalNodeCore};
use eddyline_protocol::function::FunctionVolatility;
use std::fmt;
use std::sync::Arc;

/// A leaf for the optimizer, which would otherwise change each copy in its own way. The stream
/// planner builds it once.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Hash)]
pub struct SharedSubplan(pub LogicalPlan);

pub(super) fn is_volatile(plan: &LogicalPlan) -> bool {
    crate::routines::plan_calls(plan, |routine| {
        routine.definition.volatility == FunctionVolatility::Volatile
    })
}

pub(super) fn shared(plan: LogicalPlan) -> LogicalPlan {
    LogicalPlan::Extension(Extension { node: Arc::new(SharedSubplan(plan)) })
}

impl UserDefinedLogicalNodeCore for SharedSubplan {
    fn name(&self) -> &str {
        "SharedSubplan"
    }

    fn inputs(&self) -> Vec<&LogicalPlan> {
        Vec::new()
    }

    fn schema(&self) -> &DFSchemaRef {
        self.0.schema()
    }

    fn expressions(&self) -> Vec<Expr> {
        Vec::new()
    }

    fn fmt_for_explain(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SharedSubplan")
    }

    fn with_exprs_and_inputs(&self, _: Vec<Expr>, _: Vec<LogicalPlan>) -> Result<Self> {
        Ok(self.clone())
    }
}
