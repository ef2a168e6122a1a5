//! An aggregate that a query computes several times, as with a WITH query that is read twice, is
//! built once and feeds all its readers. So is a call of a function in another language, whose
//! results may differ each time.

use super::fragment::GraphBuilder;
use super::plan::{StreamOp, StreamPlan};
use eddyline_types::{FragmentId, Result};
use std::collections::BTreeMap;

/// Equal for plans that emit the same rows on the same shards, whatever their columns are called.
/// `None` for plans that are not compared.
pub(super) fn fingerprint(plan: &StreamPlan) -> Option<String> {
    let own = match &plan.op {
        StreamOp::FunctionCall(op) => return Some(format!("call {}", op.number)),
        StreamOp::Source { relation, row_id: false } => format!("source {}", relation.id),
        StreamOp::Backfill { relation, columns } => format!("table {} {columns:?}", relation.id),
        StreamOp::Filter { predicate } => format!("filter {:?}", predicate.bytes),
        StreamOp::Project { exprs } => {
            format!("project {:?}", exprs.iter().map(|expr| &expr.bytes).collect::<Vec<_>>())
        }
        StreamOp::Join(join) => {
            let residual = join.residual.as_ref().map(|residual| &residual.bytes);
            format!(
                "join {:?}",
                (
                    join.kind,
                    &join.left_keys,
                    &join.right_keys,
                    join.null_equal,
                    residual,
                    &join.output
                )
            )
        }
        op @ (StreamOp::Select { .. }
        | StreamOp::Agg { .. }
        | StreamOp::Unnest(_)
        | StreamOp::Union
        | StreamOp::Exchange { .. }) => {
            format!("{op:?}")
        }
        _ => return None,
    };
    let types: Vec<_> = plan.schema.iter().map(|field| field.data_type()).collect();
    Some(format!(
        "{own} {types:?} ({})",
        plan.inputs.iter().map(fingerprint).collect::<Option<Vec<_>>>()?.join(", ")
    ))
}

fn of_sharable(plan: &StreamPlan) -> Option<String> {
    if matches!(plan.op, StreamOp::Agg { .. } | StreamOp::FunctionCall(_)) {
        fingerprint(plan)
    } else {
        None
    }
}

/// The fingerprints of the aggregates that would be built more than once.
pub(super) fn repeated(tree: &StreamPlan) -> BTreeMap<String, Option<FragmentId>> {
    let (mut counts, mut open) = (BTreeMap::<String, usize>::new(), vec![tree]);
    while let Some(plan) = open.pop() {
        let count = of_sharable(plan)
            .map(|print| *counts.entry(print).and_modify(|count| *count += 1).or_insert(1));
        if count.is_none_or(|count| count == 1) {
            open.extend(&plan.inputs);
        }
    }
    counts.into_iter().filter(|(_, count)| *count > 1).map(|(print, _)| (print, None)).collect()
}

impl GraphBuilder {
    /// The fragment that ends with a repeated aggregate, built when it is first asked for.
    pub(super) fn shared_fragment(&mut self, plan: &StreamPlan) -> Result<Option<FragmentId>> {
        let print = if self.repeated.is_empty() { None } else { of_sharable(plan) };
        let Some(print) = print.filter(|print| self.repeated.contains_key(print)) else {
            return Ok(None);
        };
        if self.repeated[&print].is_none() {
            let fragment = self.open_node(plan).map(|open| self.close(open))?;
            self.repeated.insert(print.clone(), Some(fragment));
        }
        Ok(self.repeated[&print])
    }
}
