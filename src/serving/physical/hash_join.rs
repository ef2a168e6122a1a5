//! A hash join that spills. All partitions of the probe side share one hash table, so neither input
//! is repartitioned.
//!
//! If the build side fits in memory, its keys become runtime filters. Otherwise both sides are
//! partitioned into temporary files by the hash of their keys, and the pairs of files are joined
//! one after the other, in the same way. DataFusion's operator matches the rows.

use super::Plan;
use super::runtime_filter::{self, PushedFilter, RuntimeFilter};
use arrow::array::{ArrayRef, RecordBatch, UInt32Array};
use arrow::datatypes::SchemaRef;
use datafusion::common::hash_utils::{QualityRandomState, create_hashes};
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::common::{DataFusionError, JoinType, NullEquality, Result};
use datafusion::execution::TaskContext;
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryLimit, MemoryReservation};
use datafusion::physical_expr::{EquivalenceProperties, PhysicalExpr};
use datafusion::physical_expr_common::physical_expr::is_volatile;
use datafusion::physical_plan::joins::{HashJoinExec, PartitionMode};
use datafusion::physical_plan::metrics::{
    ExecutionPlanMetricsSet, MetricBuilder, MetricsSet, SpillMetrics,
};
use datafusion::physical_plan::recursive_query::RecursiveQueryExec;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::streaming::{PartitionStream, StreamingTableExec};
use datafusion::physical_plan::{
    DisplayAs, DisplayFormatType, ExecutionPlan, ExecutionPlanProperties, Partitioning,
    PlanProperties, SendableRecordBatchStream, SpillManager, execute_stream,
};
use eddyline_expr::walk::WalkTree;
use futures::future::{BoxFuture, Shared};
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt, TryFutureExt, TryStreamExt};
use parking_lot::Mutex;
use std::sync::Arc;

const FAN_OUT: usize = 16;
/// What is still too large after so many rounds of partitioning has one key on both sides, and gets
/// all memory that it can.
const MAX_DEPTH: u64 = 3;
/// The hash table's bytes per row.
const ENTRY_BYTES: usize = 40;

type BatchStream = BoxStream<'static, Result<RecordBatch>>;
/// The output partitions, each until it is taken.
type JoinPartitions = Arc<Mutex<Vec<Option<BatchStream>>>>;

pub(crate) struct HybridHashJoinExec {
    /// Has the inputs and describes the join. It is never run itself.
    pub join: Arc<HashJoinExec>,
    started: std::sync::OnceLock<
        Shared<BoxFuture<'static, Result<JoinPartitions, Arc<DataFusionError>>>>,
    >,
    properties: Arc<PlanProperties>,
    metrics: ExecutionPlanMetricsSet,
}

/// Replaces the hash joins over stored relations. A recursive term runs many times, and its scans
/// would keep the filters of earlier rounds.
pub(super) fn replace_all(plan: Plan) -> Result<Plan> {
    if plan.has(|node| node.is::<RecursiveQueryExec>()) {
        return Ok(plan);
    }
    let is_plain = |join: &&HashJoinExec| {
        !join.null_aware && join.on.iter().all(|(a, b)| !is_volatile(a) && !is_volatile(b))
    };
    let replaced = plan.map_up(|node| match node.downcast_ref::<HashJoinExec>().filter(is_plain) {
        Some(join) if node.has(|input| input.is::<super::RelationScanExec>()) => {
            Ok(Transformed::yes(HybridHashJoinExec::plan(
                join.builder().with_partition_mode(PartitionMode::CollectLeft).build()?,
            )))
        }
        _ => Ok(Transformed::no(node)),
    });
    Ok(replaced?.data)
}

impl HybridHashJoinExec {
    pub(crate) fn plan(join: HashJoinExec) -> Plan {
        let partitioning =
            Partitioning::UnknownPartitioning(join.right.output_partitioning().partition_count());
        let PlanProperties { emission_type, boundedness, .. } = **join.properties();
        let properties = Arc::new(PlanProperties::new(
            EquivalenceProperties::new(join.schema()),
            partitioning,
            emission_type,
            boundedness,
        ));
        Arc::new(HybridHashJoinExec {
            join: Arc::new(join),
            started: Default::default(),
            properties,
            metrics: Default::default(),
        })
    }
}

/// A stream as the input of an operator.
struct StreamInput(SchemaRef, Mutex<Option<BatchStream>>);

impl StreamInput {
    fn plan(schema: SchemaRef, rows: BatchStream) -> Result<Plan> {
        let input = Arc::new(StreamInput(schema.clone(), Mutex::new(Some(rows))));
        Ok(Arc::new(StreamingTableExec::try_new(schema, vec![input], None, None, false, None)?))
    }
}

impl std::fmt::Debug for StreamInput {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("StreamInput")
    }
}

impl PartitionStream for StreamInput {
    fn schema(&self) -> &SchemaRef {
        &self.0
    }

    fn execute(&self, _: Arc<TaskContext>) -> SendableRecordBatchStream {
        Box::pin(RecordBatchStreamAdapter::new(
            self.0.clone(),
            futures::stream::iter(self.1.lock().take()).flatten(),
        ))
    }
}

fn evaluated(key: &Arc<dyn PhysicalExpr>, batch: &RecordBatch) -> Result<ArrayRef> {
    key.evaluate(batch)?.into_array(batch.num_rows())
}

/// One round of a join: over its inputs, or over a pair of their partitions.
#[derive(Clone)]
struct JoinPass {
    join: Arc<HashJoinExec>,
    context: Arc<TaskContext>,
    spills: SpillMetrics,
    depth: u64,
}

impl JoinPass {
    /// One stream for each partition of the probe side.
    fn start(self, build: Plan, probe: Plan) -> BoxFuture<'static, Result<Vec<BatchStream>>> {
        Box::pin(async move {
            let partitions = probe.output_partitioning().partition_count();
            let memory = MemoryConsumer::new("HashJoinInput").register(self.context.memory_pool());
            let mut rest = execute_stream(build.clone(), self.context.clone())?;
            let mut batches = Vec::new();
            while let Some(batch) = rest.try_next().await? {
                let fits = self.reserve(&memory, &batch)?;
                batches.push(batch);
                if !fits {
                    let builds = self
                        .partition(0, futures::stream::iter(batches).map(Ok).chain(rest).boxed())
                        .await?;
                    drop(memory);
                    let probes = self
                        .partition(1, execute_stream(probe, self.context.clone())?.boxed())
                        .await?;
                    return self.join_partitions(builds, probes, partitions);
                }
            }
            drop(rest);
            self.filter_probe_side(&batches, &probe)?;
            // One batch, so that the operator does not make a second copy. It reserves the memory
            // itself.
            let rows = arrow::compute::concat_batches(&build.schema(), &batches)?;
            let rows = futures::stream::once(async move {
                drop(memory);
                Ok(rows)
            });
            let inputs = vec![StreamInput::plan(build.schema(), rows.boxed())?, probe];
            let join = self.join.builder().with_new_children(inputs)?.reset_state().build()?;
            (0..partitions)
                .map(|partition| Ok(join.execute(partition, self.context.clone())?.boxed()))
                .collect()
        })
    }

    /// Whether a batch stays in memory. A join takes at most a third of what is free, which leaves
    /// room for its copy and for other operators.
    fn reserve(&self, memory: &MemoryReservation, batch: &RecordBatch) -> Result<bool> {
        let bytes = eddyline_types::chunk::slice_bytes(batch) + batch.num_rows() * ENTRY_BYTES;
        if self.depth == MAX_DEPTH {
            return memory.try_grow(bytes).map(|()| true);
        }
        memory.grow(bytes);
        let pool = self.context.memory_pool();
        let MemoryLimit::Finite(limit) = pool.memory_limit() else { return Ok(true) };
        Ok(memory.size() <= (limit.saturating_sub(pool.reserved()) / 2).max(limit / 32))
    }

    fn filter_probe_side(&self, build: &[RecordBatch], probe: &Plan) -> Result<()> {
        let keeps_unmatched = matches!(
            self.join.join_type,
            JoinType::Right | JoinType::Full | JoinType::RightAnti | JoinType::RightMark
        );
        if keeps_unmatched
            || self.join.null_equality == NullEquality::NullEqualsNull
            || self.depth > 0
        {
            return Ok(());
        }
        for (own, other) in &self.join.on {
            if let Some(keys) = RuntimeFilter::new(
                build.iter().map(|batch| evaluated(own, batch)).collect::<Result<_>>()?,
            )? {
                runtime_filter::push_down(
                    probe,
                    other,
                    &PushedFilter { keys: Arc::new(keys), is_optional: true },
                );
            }
        }
        Ok(())
    }

    /// Writes the build side (0) or the probe side (1) to files, and returns their scans and sizes.
    async fn partition(&self, side: usize, mut rows: BatchStream) -> Result<Vec<(Plan, usize)>> {
        let schema = self.join.children()[side].schema();
        let spills =
            SpillManager::new(self.context.runtime_env(), self.spills.clone(), schema.clone());
        let mut files = (0..FAN_OUT)
            .map(|_| spills.create_in_progress_file("joining").map(|file| (file, 0)))
            .collect::<Result<Vec<_>>>()?;
        while let Some(batch) = rows.try_next().await? {
            let keys = self
                .join
                .on
                .iter()
                .map(|(left, right)| evaluated([left, right][side], &batch))
                .collect::<Result<Vec<_>>>()?;
            let mut hashes = vec![0; batch.num_rows()];
            create_hashes(&keys, &QualityRandomState::with_seed(self.depth), &mut hashes)?;
            let mut positions = vec![Vec::new(); FAN_OUT];
            hashes
                .iter()
                .zip(0u32..)
                .for_each(|(hash, row)| positions[(hash >> 32) as usize % FAN_OUT].push(row));
            for ((file, bytes), positions) in
                files.iter_mut().zip(positions).filter(|(_, positions)| !positions.is_empty())
            {
                *bytes += file.append_batch(&arrow::compute::take_record_batch(
                    &batch,
                    &UInt32Array::from(positions),
                )?)?;
            }
        }
        let scans = files.into_iter().map(|(mut file, bytes)| {
            let spills = spills.clone();
            let rows = futures::stream::iter(file.finish()?)
                .map(move |file| spills.read_spill_as_stream_unbuffered(file, None));
            Ok((StreamInput::plan(schema.clone(), rows.try_flatten().boxed())?, bytes))
        });
        scans.collect()
    }

    /// The join of the same columns with its sides exchanged; `None` for a mark join.
    fn swapped(&self) -> Result<Option<Arc<HashJoinExec>>> {
        if matches!(self.join.join_type, JoinType::LeftMark | JoinType::RightMark) {
            return Ok(None);
        }
        // With a projection of its own, it needs none above it.
        let projected =
            self.join.with_projection(Some((0..self.join.schema().fields().len()).collect()))?;
        projected
            .swap_inputs(PartitionMode::CollectLeft)?
            .downcast_ref::<HashJoinExec>()
            .map(|join| join.builder().build().map(Arc::new))
            .transpose()
    }

    /// Each pair builds on its smaller side, so a key that is frequent on one side only never has
    /// to fit in memory.
    fn join_partitions(
        self,
        builds: Vec<(Plan, usize)>,
        probes: Vec<(Plan, usize)>,
        outputs: usize,
    ) -> Result<Vec<BatchStream>> {
        let swapped = self.swapped()?;
        let next = JoinPass { depth: self.depth + 1, ..self };
        let mut joins = Vec::from_iter((0..outputs).map(|_| Vec::new()));
        for (at, ((build, build_bytes), (probe, probe_bytes))) in
            builds.into_iter().zip(probes).enumerate()
        {
            let parts = match swapped.clone().filter(|_| probe_bytes < build_bytes) {
                Some(join) => JoinPass { join, ..next.clone() }.start(probe, build),
                None => next.clone().start(build, probe),
            };
            joins[at % outputs].push(
                parts
                    .map_ok(|parts| futures::stream::iter(parts).flatten())
                    .try_flatten_stream()
                    .boxed(),
            );
        }
        Ok(joins.into_iter().map(|joins| futures::stream::iter(joins).flatten().boxed()).collect())
    }
}

impl std::fmt::Debug for HybridHashJoinExec {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.join.fmt(f)
    }
}

impl DisplayAs for HybridHashJoinExec {
    fn fmt_as(
        &self,
        format: DisplayFormatType,
        f: &mut std::fmt::Formatter<'_>,
    ) -> std::fmt::Result {
        self.join.fmt_as(format, f)
    }
}

impl ExecutionPlan for HybridHashJoinExec {
    fn name(&self) -> &str {
        self.join.name()
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn children(&self) -> Vec<&Plan> {
        self.join.children()
    }

    fn benefits_from_input_partitioning(&self) -> Vec<bool> {
        vec![false, true]
    }

    fn apply_expressions(
        &self,
        visit: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        self.join.apply_expressions(visit)
    }

    fn with_new_children(self: Arc<Self>, children: Vec<Plan>) -> Result<Plan> {
        Ok(Self::plan(self.join.builder().with_new_children(children)?.build()?))
    }

    fn execute(
        &self,
        partition: usize,
        context: Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        let started = self.started.get_or_init(|| {
            let pass = JoinPass {
                join: self.join.clone(),
                context,
                spills: SpillMetrics::new(&self.metrics, 0),
                depth: 0,
            };
            let streams = pass.start(self.join.left.clone(), self.join.right.clone());
            streams
                .map_ok(|streams| Arc::new(Mutex::new(streams.into_iter().map(Some).collect())))
                .map_err(Arc::new)
                .boxed()
                .shared()
        });
        let own = started.clone().map(move |streams| {
            // A nested loop join that runs out of memory starts its input again.
            streams.map_err(DataFusionError::Shared)?.lock()[partition].take().ok_or_else(|| {
                DataFusionError::ResourcesExhausted("a hash join cannot be repeated".into())
            })
        });
        let output = MetricBuilder::new(&self.metrics).output_rows(partition);
        let rows = own.try_flatten_stream().inspect_ok(move |batch| output.add(batch.num_rows()));
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), rows)))
    }

    fn metrics(&self) -> Option<MetricsSet> {
        Some(self.metrics.clone_inner())
    }
}
