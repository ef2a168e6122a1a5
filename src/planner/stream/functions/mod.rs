//! Plans the operators that call functions in other languages. [`lift`] and `aggregates` prepare
//! the logical plan for them.

mod aggregates;
pub(crate) mod lift;

use super::description::StreamOpDescription;
use super::explain::names;
use super::fragment::{GraphBuilder, OpenFragment};
use super::join::side;
use super::lower::StreamPlanner;
use super::optimize;
use super::plan::{RowDistribution, StreamOp, StreamPlan};
use super::time::bounds::ColumnBounds;
use arrow::datatypes::Field;
use datafusion::logical_expr::{Aggregate, Expr as Logical, LogicalPlan, Projection};
use eddyline_expr::errors::from_datafusion;
use eddyline_protocol::OperatorKind;
use eddyline_protocol::function::{FunctionVolatility, Routine};
use eddyline_protocol::plan::{FunctionCallNode, StoredResultsNode};
use eddyline_sql::routines::{as_aggregate, as_call};
use eddyline_sql::unnest::SharedSubplan;
use eddyline_types::Result;

/// The planner's counterpart of [`FunctionCallNode`].
#[derive(Clone, Debug)]
pub(crate) struct FunctionCallOp {
    /// Copies of an operator have the same number and are built once, so that all see the same
    /// results.
    pub number: usize,
    routine: Routine,
    arguments: Vec<usize>,
    condition: Option<usize>,
    key: Vec<usize>,
    /// The identity of stored results, and whether only failures are stored.
    stored: Option<(Vec<usize>, bool)>,
}

/// The call that [`lift`] has made a projection's last column, and its condition.
fn lifted_call(projection: &Projection) -> Option<(&Logical, Option<&Logical>)> {
    let Logical::Alias(last) = projection.expr.last()? else { return None };
    let (call, condition) = match last.expr.as_ref() {
        Logical::Case(case) => case
            .when_then_expr
            .first()
            .map(|(condition, call)| (call.as_ref(), Some(condition.as_ref())))?,
        call => (call, None),
    };
    (last.name.starts_with(lift::RESULT_PREFIX) && as_call(call).is_some())
        .then_some((call, condition))
}

/// Brings the changes of each key to one shard. Returns the key with its distribution columns
/// first.
fn placed(input: StreamPlan, key: &[usize]) -> (StreamPlan, Vec<usize>) {
    let input = match &input.dist {
        RowDistribution::Single => input,
        RowDistribution::Hash(hash) if hash.iter().all(|column| key.contains(column)) => input,
        _ => input.exchange(key.to_vec()),
    };
    let first =
        if let RowDistribution::Hash(hash) = &input.dist { hash.clone() } else { Vec::new() };
    let key =
        first.iter().chain(key.iter().filter(|column| !first.contains(column))).copied().collect();
    (input, key)
}

impl StreamPlanner<'_> {
    /// `None` for a node that has nothing to do with such functions.
    pub(super) fn function_node(
        &mut self,
        plan: &LogicalPlan,
        need_key: bool,
    ) -> Result<Option<StreamPlan>> {
        let lowered = match (self.shared.iter().find(|(known, _)| known == plan), plan) {
            (Some((_, lowered)), _) => lowered.clone(),
            (_, LogicalPlan::Projection(projection)) => {
                let Some((call, condition)) = lifted_call(projection) else { return Ok(None) };
                self.function_call(projection, call, condition)?
            }
            (_, LogicalPlan::Aggregate(aggregate)) => {
                let Some((routine, _)) = aggregate.aggr_expr.first().and_then(as_aggregate) else {
                    return Ok(None);
                };
                self.incremental_aggregate(aggregate, routine)?
            }
            (_, LogicalPlan::Extension(extension)) => {
                let Some(SharedSubplan(inner)) = extension.node.as_any().downcast_ref() else {
                    return Ok(None);
                };
                let inner = optimize::optimize(inner.clone())
                    .and_then(|inner| lift::lift_calls(inner, self.catalog, self.closes));
                self.lower(&inner.map_err(from_datafusion)?, true)?
            }
            _ => return Ok(None),
        };
        self.shared.push((plan.clone(), lowered.clone()));
        Ok(Some(if need_key {
            lowered
        } else {
            lowered.select((0..plan.schema().fields().len()).collect())
        }))
    }

    fn function_call(
        &mut self,
        projection: &Projection,
        call: &Logical,
        condition: Option<&Logical>,
    ) -> Result<StreamPlan> {
        let (Some((routine, arguments)), schema) = (as_call(call), projection.input.schema())
        else {
            unreachable!("it is a lifted call")
        };
        let input = self.lower(&projection.input, true)?;
        let (visible, width) = (schema.fields().len(), input.schema.len());
        let (row_key, is_append_only) = (input.key.clone(), input.append_only);
        let whole_row = Vec::from_iter(0..width);
        let (input, mut key) = match (&input.dist, is_append_only) {
            (RowDistribution::Hash(hash), true) => (input.clone(), hash.clone()),
            (_, true) => (input, Vec::new()),
            (_, false) => placed(input, row_key.as_deref().unwrap_or(&whole_row)),
        };
        if row_key.is_none() {
            key.truncate(if let RowDistribution::Hash(hash) = &input.dist {
                hash.len()
            } else {
                0
            });
        }
        let found =
            side(input, schema, &Vec::from_iter(arguments.iter().chain(condition).cloned()))?;
        let (arguments, condition) =
            (found.keys[..arguments.len()].to_vec(), found.keys.get(arguments.len()).copied());
        let stored = match row_key {
            _ if is_append_only => None,
            Some(_) if routine.definition.volatility == FunctionVolatility::Immutable => {
                Some((whole_row, true))
            }
            Some(row_key) => Some(([row_key, arguments.clone()].concat(), false)),
            None => Some((whole_row, false)),
        };
        let op = FunctionCallOp {
            number: self.shared.len(),
            routine: Routine::clone(routine),
            arguments,
            condition,
            key,
            stored,
        };
        let mut plan = found.plan.above(StreamOp::FunctionCall(Box::new(op)));
        plan.schema.push(Field::new(&routine.function.name, routine.result_type(), true));
        let result = plan.schema.len() - 1;
        Ok(plan.select((0..visible).chain([result]).chain(visible..width).collect()))
    }

    /// Its input has the group's columns, then the row.
    fn incremental_aggregate(
        &mut self,
        aggregate: &Aggregate,
        routine: &Routine,
    ) -> Result<StreamPlan> {
        let group = Vec::from_iter(0..aggregate.group_expr.len());
        let input = self.lower(&aggregate.input, false)?.select((0..=group.len()).collect());
        let (input, key) = placed(input, &group);
        let op = FunctionCallOp {
            number: self.shared.len(),
            routine: Routine { is_incremental: true, ..routine.clone() },
            arguments: vec![group.len()],
            condition: None,
            key,
            stored: Some((group.clone(), false)),
        };
        let mut plan = input.above(StreamOp::FunctionCall(Box::new(op)));
        plan.schema[group.len()] = Field::new(&routine.function.name, routine.result_type(), true);
        Ok(StreamPlan { key: Some(group), append_only: false, ..plan })
    }
}

impl StreamOpDescription for FunctionCallOp {
    fn open(&self, graph: &mut GraphBuilder, plan: &StreamPlan) -> Result<OpenFragment> {
        graph.open_function_call(plan, self)
    }

    fn explain(&self, plan: &StreamPlan) -> String {
        let (name, input) = (&self.routine.function.name, &plan.inputs[0]);
        match self.stored {
            _ if self.routine.is_incremental => format!(
                "FunctionCall {name}, an incremental aggregate by ({})",
                names(input, &self.key)
            ),
            Some((_, false)) => {
                format!("FunctionCall {name}({}), results stored", names(input, &self.arguments))
            }
            _ => format!("FunctionCall {name}({})", names(input, &self.arguments)),
        }
    }

    /// The operator withdraws them while it has a backlog.
    fn watermarks(&self, plan: &StreamPlan, inputs: &[ColumnBounds]) -> ColumnBounds {
        inputs[0][..plan.schema.len() - 1].to_vec()
    }
}

impl GraphBuilder {
    pub(super) fn open_function_call(
        &mut self,
        plan: &StreamPlan,
        op: &FunctionCallOp,
    ) -> Result<OpenFragment> {
        let input = &plan.inputs[0];
        let fields =
            Vec::from_iter(input.schema.iter().map(|field| field.clone().with_nullable(true)));
        let (distribution, leading) = match &input.dist {
            RowDistribution::Hash(hash) => (hash.len(), op.key.clone()),
            RowDistribution::Single => (0, op.key.clone()),
            RowDistribution::Any => (1, vec![fields.len()]),
        };
        let results = op.stored.clone().map(|(identity, has_only_failures)| {
            let columns = op
                .key
                .iter()
                .map(|column| fields[*column].clone())
                .chain(StoredResultsNode::fields(&op.routine))
                .collect();
            let table = self.table("results", columns, (0..=op.key.len()).collect(), distribution);
            StoredResultsNode { table, identity, has_only_failures }
        });
        let key = [leading, vec![fields.len() + 1, fields.len() + 2]].concat();
        let backlog = self.table(
            "backlog",
            fields.into_iter().chain(FunctionCallNode::backlog_fields()).collect(),
            key,
            distribution,
        );
        let FunctionCallOp { routine, arguments, condition, key, .. } = op.clone();
        self.chain(
            plan,
            OperatorKind::FunctionCall(Box::new(FunctionCallNode {
                routine,
                arguments,
                condition,
                key,
                results,
                backlog,
            })),
        )
    }
}
