//! A unary plan node that overrides its input's plan properties ("claims"), its execution, or both.

use super::Plan;
use arrow::array::RecordBatch;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::common::{Result, Statistics};
use datafusion::execution::TaskContext;
use datafusion::physical_expr::{EquivalenceProperties, LexOrdering, PhysicalExpr};
use datafusion::physical_plan::metrics::{
    BaselineMetrics, ExecutionPlanMetricsSet, MetricsSet, SpillMetrics,
};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{
    ChildStats, ChildrenPropertiesMode, DisplayAs, DisplayFormatType, ExecutionPlan,
    ExecutionPlanProperties, Partitioning, PlanProperties, ReplaceChildrenOptions,
    SendableRecordBatchStream, StatisticsArgs,
};
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt, TryStreamExt};
use std::fmt::Formatter;
use std::sync::Arc;

/// Runs one partition of a node, given its input.
pub(super) type ExecutePartition =
    Arc<dyn Fn(&Plan, usize, Arc<TaskContext>) -> Result<SendableRecordBatchStream> + Send + Sync>;

/// Computes the output of one input batch, part by part. `None`: no part is left.
pub(super) type OutputBatches =
    Box<dyn FnMut() -> eddyline_types::Result<Option<RecordBatch>> + Send>;

/// Makes the function that one partition applies to each of its input batches.
pub(super) type FlatMap =
    Arc<dyn Fn() -> Box<dyn FnMut(RecordBatch) -> OutputBatches + Send> + Send + Sync>;

/// Computes the output of one partition from all its input.
pub(super) type StreamMap = Arc<
    dyn Fn(
            SendableRecordBatchStream,
            Arc<TaskContext>,
            SpillMetrics,
        ) -> BoxStream<'static, Result<RecordBatch>>
        + Send
        + Sync,
>;

#[derive(Clone)]
enum AdapterMode {
    /// Passes rows on, and claims nothing of them but their partitioning and this order.
    Claims(Option<LexOrdering>),
    /// Passes rows on with the input's claims.
    Wraps(ExecutePartition),
    /// Does the work of this operator, and is shown as it.
    Replaces(Plan, FlatMap),
    /// The same for an operator that holds rows.
    Buffers(Plan, StreamMap),
}

/// The node that our physical rewrites insert.
pub(super) struct AdapterExec {
    input: Plan,
    role: AdapterMode,
    properties: Arc<PlanProperties>,
    metrics: ExecutionPlanMetricsSet,
}

impl AdapterExec {
    fn with_properties(input: Plan, role: AdapterMode, properties: Arc<PlanProperties>) -> Plan {
        Arc::new(AdapterExec { input, role, properties, metrics: ExecutionPlanMetricsSet::new() })
    }

    fn derived(input: Plan, role: AdapterMode) -> Plan {
        let only = |claims, partitioning| {
            Arc::new(PlanProperties::new(
                claims,
                partitioning,
                input.pipeline_behavior(),
                input.boundedness(),
            ))
        };
        let properties = match &role {
            AdapterMode::Claims(order) => {
                let claims =
                    EquivalenceProperties::new_with_orderings(input.schema(), order.clone());
                only(claims, input.output_partitioning().clone())
            }
            AdapterMode::Wraps(_) => input.properties().clone(),
            AdapterMode::Replaces(original, _) | AdapterMode::Buffers(original, _) => {
                let partitioning = Partitioning::UnknownPartitioning(
                    input.output_partitioning().partition_count(),
                );
                only(EquivalenceProperties::new(original.schema()), partitioning)
            }
        };
        Self::with_properties(input, role, properties)
    }

    /// The rows of `input`, with no constant or equivalent columns, and sorted only by `order`.
    pub fn claiming(input: Plan, order: Option<LexOrdering>) -> Plan {
        Self::derived(input, AdapterMode::Claims(order))
    }

    /// `input`, run by a function that keeps its rows and their order.
    pub fn wrapping(input: Plan, execute: ExecutePartition) -> Plan {
        Self::derived(input, AdapterMode::Wraps(execute))
    }

    /// The rows of `original`, computed from those of `input`. It claims nothing, so it may be used
    /// before sorts and exchanges are placed.
    pub fn replacing(original: Plan, input: Plan, flat_map: FlatMap) -> Plan {
        Self::derived(input, AdapterMode::Replaces(original, flat_map))
    }

    /// The same with the claims of `original`, on which a finished plan relies.
    pub fn standing_in(original: Plan, input: Plan, flat_map: FlatMap) -> Plan {
        let properties = original.properties().clone();
        Self::with_properties(input, AdapterMode::Replaces(original, flat_map), properties)
    }

    /// The same for an operator that needs more than one batch at a time.
    pub fn buffering(original: Plan, input: Plan, map: StreamMap) -> Plan {
        let properties = original.properties().clone();
        Self::with_properties(input, AdapterMode::Buffers(original, map), properties)
    }

    fn flat_mapped(
        &self,
        input: SendableRecordBatchStream,
        flat_map: &FlatMap,
        partition: usize,
    ) -> SendableRecordBatchStream {
        let metrics = BaselineMetrics::new(&self.metrics, partition);
        let mut parts_of = flat_map();
        let batches = input.flat_map(move |batch| {
            let mut parts = match batch {
                Ok(batch) => parts_of(batch),
                Err(error) => return futures::stream::iter([Err(error)]).boxed(),
            };
            let metrics = metrics.clone();
            let next = move || {
                let _timer = metrics.elapsed_compute().timer();
                let part = parts().map_err(crate::failure::into_datafusion).transpose()?;
                Some(part.inspect(|part| metrics.record_output(part.num_rows())))
            };
            futures::stream::iter(std::iter::from_fn(next)).boxed()
        });
        // One batch can have any number of parts, and the statement must be able to end between
        // them.
        cooperative(Box::pin(RecordBatchStreamAdapter::new(self.schema(), batches)))
    }
}

/// Spends the task's budget after each batch. DataFusion's wrapper spends it before it polls its
/// input, so more than 128 nested ones would yield for ever.
fn cooperative(rows: SendableRecordBatchStream) -> SendableRecordBatchStream {
    let schema = rows.schema();
    let batches = rows.then(|batch| tokio::task::coop::consume_budget().map(|()| batch));
    Box::pin(RecordBatchStreamAdapter::new(schema, batches))
}

/// `input`, which now yields periodically.
pub(crate) fn yielding(input: Plan) -> Plan {
    let execute =
        |input: &Plan, partition, context| input.execute(partition, context).map(cooperative);
    AdapterExec::wrapping(input, Arc::new(execute))
}

/// The projection that a node stands in for, or else the node.
pub(super) fn shown(plan: &Plan) -> &Plan {
    match plan.downcast_ref() {
        Some(AdapterExec { role: AdapterMode::Replaces(original, _), .. })
            if original.is::<datafusion::physical_plan::projection::ProjectionExec>() =>
        {
            original
        }
        _ => plan,
    }
}

/// Whether a node only passes the rows of its input on.
pub(crate) fn is_transparent(plan: &dyn ExecutionPlan) -> bool {
    plan.downcast_ref::<AdapterExec>().is_some_and(|adapter| {
        matches!(adapter.role, AdapterMode::Claims(_) | AdapterMode::Wraps(_))
    })
}

/// Whether a node replaces a set-returning function whose arguments have side effects.
pub(super) fn has_side_effects(plan: &dyn ExecutionPlan) -> bool {
    let Some(AdapterExec { role: AdapterMode::Replaces(original, _), .. }) = plan.downcast_ref()
    else {
        return false;
    };
    let arguments = original.children()[0]
        .downcast_ref::<datafusion::physical_plan::projection::ProjectionExec>();
    arguments.is_some_and(|arguments| {
        arguments
            .expr()
            .iter()
            .any(|output| eddyline_expr::memory::has_side_effects(output.expr.as_ref()))
    })
}

impl std::fmt::Debug for AdapterExec {
    fn fmt(&self, f: &mut Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Adapter").field(&self.input).finish()
    }
}

impl DisplayAs for AdapterExec {
    fn fmt_as(&self, format: DisplayFormatType, f: &mut Formatter<'_>) -> std::fmt::Result {
        match &self.role {
            AdapterMode::Replaces(original, _) | AdapterMode::Buffers(original, _) => {
                original.fmt_as(format, f)
            }
            AdapterMode::Claims(_) | AdapterMode::Wraps(_) => f.write_str(self.name()),
        }
    }
}

impl ExecutionPlan for AdapterExec {
    fn name(&self) -> &str {
        "Adapter"
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn children(&self) -> Vec<&Plan> {
        vec![&self.input]
    }

    fn benefits_from_input_partitioning(&self) -> Vec<bool> {
        vec![false]
    }

    fn apply_expressions(
        &self,
        _: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        Ok(TreeNodeRecursion::Continue)
    }

    fn replace_children(
        self: Arc<Self>,
        mut children: Vec<Plan>,
        options: ReplaceChildrenOptions,
    ) -> Result<Plan> {
        let input = children.swap_remove(0);
        Ok(match options.children_properties {
            ChildrenPropertiesMode::Keep => {
                Self::with_properties(input, self.role.clone(), self.properties.clone())
            }
            ChildrenPropertiesMode::Recompute => Self::derived(input, self.role.clone()),
        })
    }

    fn with_new_children(self: Arc<Self>, children: Vec<Plan>) -> Result<Plan> {
        self.replace_children(
            children,
            ReplaceChildrenOptions::new(ChildrenPropertiesMode::Recompute),
        )
    }

    fn execute(
        &self,
        partition: usize,
        context: Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        match &self.role {
            AdapterMode::Claims(_) => self.input.execute(partition, context),
            AdapterMode::Wraps(execute) => execute(&self.input, partition, context),
            AdapterMode::Replaces(_, flat_map) => {
                Ok(self.flat_mapped(self.input.execute(partition, context)?, flat_map, partition))
            }
            AdapterMode::Buffers(_, map) => {
                let metrics = BaselineMetrics::new(&self.metrics, partition);
                let input = self.input.execute(partition, context.clone())?;
                let rows = map(input, context, SpillMetrics::new(&self.metrics, partition))
                    .inspect_ok(move |batch| metrics.record_output(batch.num_rows()));
                Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), rows)))
            }
        }
    }

    fn metrics(&self) -> Option<MetricsSet> {
        Some(self.metrics.clone_inner())
    }

    fn child_stats_requests(&self, partition: Option<usize>) -> Vec<ChildStats> {
        vec![if is_transparent(self) { ChildStats::At(partition) } else { ChildStats::Skip }]
    }

    /// Only the number of rows is passed on: a filter takes a column with equal bounds for a
    /// constant.
    fn statistics_from_inputs(
        &self,
        inputs: &[Arc<Statistics>],
        _: &StatisticsArgs,
    ) -> Result<Arc<Statistics>> {
        let unknown = Statistics::new_unknown(&self.schema());
        Ok(Arc::new(if is_transparent(self) {
            unknown.with_num_rows(inputs[0].num_rows)
        } else {
            unknown
        }))
    }
}
