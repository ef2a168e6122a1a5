//! Operator metrics for EXPLAIN ANALYZE.

use crate::physical::is_transparent;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::display::DisplayableExecutionPlan;
use parking_lot::Mutex;
use std::sync::Arc;

/// Holds a running query's plan, whose operators record metrics.
#[derive(Clone, Debug, Default)]
pub struct QueryProfile(Arc<Mutex<Option<Arc<dyn ExecutionPlan>>>>);

impl QueryProfile {
    pub(crate) fn keep(&self, plan: &Arc<dyn ExecutionPlan>) {
        *self.0.lock() = Some(plan.clone());
    }

    /// One line for each operator; complete when all rows were read.
    pub fn lines(&self) -> Vec<String> {
        let mut lines = Vec::new();
        let mut open: Vec<_> = self.0.lock().iter().map(|plan| (plan.clone(), 0)).collect();
        while let Some((node, mut depth)) = open.pop() {
            if !is_transparent(node.as_ref()) {
                let shown =
                    DisplayableExecutionPlan::with_metrics(node.as_ref()).one_line().to_string();
                lines.extend(shown.lines().map(|line| format!("{}{line}", "  ".repeat(depth))));
                depth += 1;
            }
            open.extend(node.children().into_iter().rev().map(|input| (input.clone(), depth)));
        }
        lines
    }
}
