//! Assembles one shard, and starts its task and the workers beside it.

use super::{BuildPlan, SEGMENT_SHARE, StartedShard, channels, reset_during_build};
use crate::aligner::BarrierAligner;
use crate::backfill_throttle::BackfillThrottle;
use crate::chain::{OperatorChain, ShardContext, ShardFailure};
use crate::connector_options::connector;
use crate::difference::ShardDifference;
use crate::dispatch::ShardOutputs;
use crate::dml::DmlQueue;
use crate::error_log::ErrorLog;
use crate::external_calls::CallWorker;
use crate::function_calls::FunctionCaller;
use crate::inheritance::ShardInheritance;
use crate::input::{ShardInput, SourceInput, SourceOpenParams};
use crate::message::MailboxMessage;
use crate::shard_registry::{ShardEntry, ShardRegistry};
use crate::sink_delivery::{SinkDelivery, SinkStats};
use crate::slowness::SlownessWatch;
use crate::state::StateReader;
use crate::stats::{JobMetrics, ShardStats};
use crate::task::{ShardIdentity, ShardTask, SourceActivity};
use eddyline_ledger::OwnerName;
use eddyline_operators::hold::{HeldRows, HoldingOperator};
use eddyline_operators::models::vector_index;
use eddyline_operators::{Operator, ShardSpec, SinkLogProgress, chain_operator, head_operator};
use eddyline_protocol::control::BuildJob;
use eddyline_protocol::hold::HoldPoint;
use eddyline_protocol::plan::OperatorKind;
use eddyline_protocol::{
    ConnectorSpec, Fragment, FragmentGraph, FragmentHead, JobStatus, TableDesc,
};
use eddyline_types::{Error, JobId, OperatorId, Result, ShardId, TableId, vnode};
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use tokio::sync::{mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;

/// One of the `count` shards of a fragment that is being built.
#[derive(Clone, Copy)]
pub(super) struct ShardSite<'a> {
    pub plan: &'a BuildPlan,
    pub build: &'a BuildJob,
    pub fragment: &'a Fragment,
    pub shard: ShardId,
    pub count: u32,
}

impl ShardSite<'_> {
    /// For each hold point of the fragment.
    fn held_rows(&self) -> Result<BTreeMap<OperatorId, HeldRows>> {
        let ShardSite { plan, build, fragment, .. } = self;
        let Some(table) = build.job.held_table() else { return Ok(BTreeMap::new()) };
        let is_own = |point: &HoldPoint| {
            point.operator == fragment.head_id
                || fragment.chain.iter().any(|node| node.id == point.operator)
        };
        let rows = |point: HoldPoint| {
            let keyed = point.table.and_then(|table| plan.upstream.get(&table)).map(AsRef::as_ref);
            let rows = HeldRows::new(table.clone(), &point, keyed, build.state_epoch)?;
            Ok((point.operator, rows))
        };
        build.job.graph.hold_points().into_iter().filter(is_own).map(rows).collect()
    }
}

/// Named work that runs beside a shard, until the shard ends.
type SideWork = (&'static str, BoxFuture<'static, ()>);

struct ShardOperators {
    chain: OperatorChain,
    changes_level: usize,
    stats: Arc<ShardStats>,
}

impl ShardRegistry {
    pub(super) fn start_shard(self: &Arc<Self>, site: ShardSite<'_>) -> Result<StartedShard> {
        let ShardSite { plan, build, fragment, shard, count } = site;
        let job = &build.job;
        let (aligner, channels) = channels(plan, build, fragment, shard.index, count)?;
        let (options, new_options) =
            watch::channel(connector(fragment).cloned().unwrap_or_default());
        let (sink, handover) = self.sink(&job.graph, fragment, &new_options)?;
        let (operators, mut side_work) = self.shard_operators(site, handover)?;
        let (input, dml) =
            self.input(job.id, fragment, shard.index, count, build.generation, new_options);
        let source = match (&input, &fragment.head) {
            (ShardInput::Source(input), FragmentHead::Source { relation, .. }) => {
                Some((*relation, input.stats.clone()))
            }
            _ => None,
        };
        self.admit_shard(build, plan.attempt, dml)?;
        let (inbox, messages) = mpsc::unbounded_channel();
        let task = self.shard_task(site, messages, aligner, input, operators)?;
        let stats = task.ctx.stats.clone();
        let is_cancelled = task.ctx.is_cancelled.clone();
        let (ready, readiness) = oneshot::channel();
        let stop = CancellationToken::new();
        let ended = CancellationToken::new();
        let failure = Arc::new(Mutex::new(None));
        let guard = TaskExitGuard {
            shard_registry: self.clone(),
            job: job.id,
            ended: ended.clone(),
            failure: failure.clone(),
            is_over: false,
        };
        let arbiter = self.arbiter_of(site);
        let run = Box::pin(run_guarded(task, ready, stop.clone(), guard));
        let post = self.host().start(arbiter, inbox, run);
        let (sink, delivery) = sink.unzip();
        side_work.extend(delivery.map(|delivery| ("delivery", delivery.run().boxed())));
        self.start_side_work(side_work, &ended);
        let stop_on_drop = stop.clone().drop_guard();
        let entry = ShardEntry {
            shard,
            post,
            is_root: channels.is_empty(),
            stop,
            is_cancelled,
            ended,
            stats,
            arbiter,
            backfilled_at: AtomicU64::new(0),
            failure,
            options,
            source,
            sink,
        };
        Ok(StartedShard { stop_on_drop, entry: Arc::new(entry), ready: readiness })
    }

    /// Shard i of every fragment shares a thread, so streams that need no shuffle stay on it;
    /// fragments with fewer shards than threads are spread.
    fn arbiter_of(&self, site: ShardSite<'_>) -> u32 {
        let threads = self.host().threads();
        let offset = if site.count >= threads { 0 } else { site.fragment.id.0 };
        (site.shard.index + offset) % threads.max(1)
    }

    fn start_side_work(&self, all: Vec<SideWork>, ended: &CancellationToken) {
        for (name, work) in all {
            let ended = ended.clone();
            self.host().io(
                name,
                Box::pin(async move { ended.run_until_cancelled(work).await.unwrap_or_default() }),
            );
        }
    }

    fn shard_identity(&self, site: ShardSite<'_>) -> ShardIdentity {
        let ShardSite { build, fragment, shard, count, .. } = site;
        let head = format!("{} {}", fragment.head.name(), fragment.head_id);
        let source = match &fragment.head {
            FragmentHead::Source { relation, .. } => {
                self.config().catalog.borrow().relations.get(relation).cloned()
            }
            _ => None,
        };
        ShardIdentity {
            job: build.job.id,
            shard,
            shards: count,
            head: head.as_str().into(),
            head_label: source
                .map_or(head, |source| format!("{} \"{}\"", source.kind().name(), source.name)),
            is_backfill: matches!(fragment.head, FragmentHead::Backfill { .. }),
            is_table: build.job.is_fed_table(),
        }
    }

    /// The operators, and the work that answers their calls.
    fn shard_operators(
        self: &Arc<Self>,
        site: ShardSite<'_>,
        handover: Arc<SinkLogProgress>,
    ) -> Result<(ShardOperators, Vec<SideWork>)> {
        let ShardSite { plan, build, fragment, shard, count } = site;
        let job = &build.job;
        let graph = &job.graph;
        let (call_queues, callers) = CallWorker::of_fragment(self, job.id, fragment);
        let (function_channels, function_callers) =
            FunctionCaller::of_fragment(self, job.id, fragment);
        let upstream = fragment
            .head
            .upstream_table()
            .and_then(|table| plan.upstream.get(&table))
            .map(Arc::as_ref);
        let spec = ShardSpec {
            graph,
            shard,
            shards: count,
            upstream,
            backfill_rows: graph
                .vector_index()
                .map_or(plan.backfill_rows, |_| plan.backfill_rows.min(vector_index::BUILD_ROWS)),
            handover,
            call_queues: &call_queues,
            function_channels: &function_channels,
            segment_bytes: self.config().state_bytes / SEGMENT_SHARE,
            shared_segments: &self.config().shared_segments,
            first_row_id: plan.first_row_id,
            next_row_id: &self.next_row_id,
        };
        let (chain, changes_level) = chain(&spec, site)?;
        let stats = Arc::new(ShardStats {
            operators: chain.stats(),
            call_queues: call_queues.into_values().collect(),
            function_channels: function_channels.into_values().collect(),
            ..ShardStats::default()
        });
        let callers = callers.into_iter().map(|caller| ("external calls", caller.run().boxed()));
        let function_callers =
            function_callers.into_iter().map(|caller| ("function calls", caller.run().boxed()));
        Ok((
            ShardOperators { chain, changes_level, stats },
            callers.chain(function_callers).collect(),
        ))
    }

    fn shard_context(
        self: &Arc<Self>,
        site: ShardSite<'_>,
        stats: Arc<ShardStats>,
    ) -> ShardContext {
        let ShardSite { plan, build, fragment, shard, count } = site;
        let job = &build.job;
        let graph = &job.graph;
        let mut tables: BTreeMap<TableId, Arc<TableDesc>> =
            job.tables().map(|t| (t.id, Arc::new(t.into_owned()))).collect();
        if let Some(table) = fragment.head.upstream_table() {
            tables.extend(plan.upstream.get(&table).map(|t| (table, t.clone())));
        }
        let vnodes = vnode::range_of_shard(shard.index, count);
        let outputs = ShardOutputs::default();
        ShardContext {
            slowness: (graph.backfills().next().is_some() && !self.host().is_inline())
                .then(|| Arc::new(SlownessWatch::new(self.clone(), job.id, &outputs))),
            work_nanos: 0,
            outputs,
            reader: StateReader::new(
                self.store().clone(),
                tables,
                vnodes,
                self.host().is_inline(),
                build.state_epoch,
            ),
            errors: ErrorLog::new(job.id, shard.index, graph.table(graph.errors_table).cloned()),
            stats,
            slice_started: 0,
            yielded_nanos: 0,
            is_cancelled: Arc::new(AtomicBool::new(false)),
            memory: self.memory.clone(),
            group: None,
            local_shards: count.min(self.host().threads()).max(1) as usize,
        }
    }

    /// A compute node may get a job before its catalog entry.
    pub(crate) fn owner_of(&self, job: JobId) -> OwnerName {
        let catalog = self.config().catalog.borrow();
        let group = catalog.group_of_job(job).map(str::to_owned);
        match catalog.relations.get(&job.into()) {
            Some(relation) => OwnerName {
                group,
                ..OwnerName::of_role(&relation.owner).with_object(&relation.name)
            },
            None => OwnerName::default().with_object(&format!("job {job}")),
        }
    }

    fn shard_task(
        self: &Arc<Self>,
        site: ShardSite<'_>,
        inbox: mpsc::UnboundedReceiver<MailboxMessage>,
        aligner: BarrierAligner,
        input: ShardInput,
        operators: ShardOperators,
    ) -> Result<ShardTask> {
        let ShardSite { plan, build, fragment, shard, count } = site;
        let job = &build.job;
        let identity = self.shard_identity(site);
        let ctx = self.shard_context(site, operators.stats);
        let vnodes = vnode::range_of_shard(shard.index, count);
        let held = || Ok(site.held_rows()?.into_values().collect());
        Ok(ShardTask {
            inheritance: ShardInheritance::of(build, fragment, vnodes.clone(), held)?,
            is_state_written: false,
            is_idle: false,
            throttle: (identity.is_backfill && job.status == JobStatus::Creating)
                .then(|| BackfillThrottle::new(self.backfill_budget.clone(), &job.id.to_string())),
            difference: ShardDifference::of(build, fragment, vnodes),
            identity,
            inbox,
            aligner,
            input,
            changes_level: operators.changes_level,
            chain: operators.chain,
            ctx,
            edges: plan.edges.get(&fragment.id).cloned().unwrap_or_default(),
            shard_registry: self.clone(),
            started: false,
            entered: 0,
            woke: false,
            activity: SourceActivity::default(),
            metrics: JobMetrics::new(&job.id.to_string()),
            memory: self.memory.share(self.owner_of(job.id)),
        })
    }

    /// Registers a shard's DML queue, if any. Fails if the job was reset: its entry may belong to a
    /// later attempt by now.
    fn admit_shard(
        &self,
        build: &BuildJob,
        attempt: u64,
        dml: Option<Arc<DmlQueue>>,
    ) -> Result<()> {
        let catalog = self.config().catalog.borrow().clone();
        let mut registry = self.entries();
        let entry = registry
            .jobs
            .get_mut(&build.job.id)
            .filter(|entry| entry.built_by == attempt)
            .ok_or_else(reset_during_build)?;
        if let Some(queue) = dml {
            // All statements of a table go through its first shard: that keeps their order, and
            // routing is cheap.
            entry.dml.get_or_insert(queue);
            registry.note_tenure(build, &catalog);
        }
        Ok(())
    }

    /// The delivery of a sink that has a target, and what it shares with the sink's operator.
    fn sink(
        self: &Arc<Self>,
        graph: &FragmentGraph,
        fragment: &Fragment,
        options: &watch::Receiver<ConnectorSpec>,
    ) -> Result<(Option<(Arc<SinkStats>, SinkDelivery)>, Arc<SinkLogProgress>)> {
        let stats = Arc::new(SinkStats::default());
        let handover = stats.handover.clone();
        let Some(OperatorKind::Sink(node)) = fragment.chain.last().map(|n| &n.kind) else {
            return Ok((None, handover));
        };
        let delivery =
            SinkDelivery::new(self.clone(), graph, node, options.clone(), stats.clone())?;
        Ok((delivery.map(|d| (stats, d)), handover))
    }

    fn input(
        &self,
        job: JobId,
        fragment: &Fragment,
        index: u32,
        count: u32,
        generation: u64,
        options: watch::Receiver<ConnectorSpec>,
    ) -> (ShardInput, Option<Arc<DmlQueue>>) {
        match &fragment.head {
            FragmentHead::Source { relation, spec, offsets } => {
                let opening = SourceOpenParams {
                    relation: *relation,
                    fragment: fragment.id,
                    spec: spec.clone(),
                    index,
                    count,
                    offsets: BTreeMap::new(),
                    guarantee: Default::default(),
                };
                let (open, rows) = (self.config().open_source.clone(), self.config().source_rows);
                (
                    ShardInput::Source(Box::new(SourceInput::new(
                        job,
                        opening,
                        open,
                        *offsets,
                        rows,
                        self.host().is_inline(),
                        options,
                    ))),
                    None,
                )
            }
            FragmentHead::Dml { .. } => {
                // The output adds the row id, if there is one.
                let widths =
                    (fragment.head_schema.fields().len(), fragment.output_schema().fields().len());
                let queue = DmlQueue::new(self.config().dml_queue_bytes, widths, generation);
                (ShardInput::Dml(queue.clone()), Some(queue))
            }
            _ => (ShardInput::Channels, None),
        }
    }
}

/// Runs a task until it exits or is stopped, and reports a failure or panic to the registry.
async fn run_guarded(
    task: ShardTask,
    ready: oneshot::Sender<()>,
    stop: CancellationToken,
    mut guard: TaskExitGuard,
) {
    let run = AssertUnwindSafe(task.run(ready)).catch_unwind();
    // The task is dropped at the end of this statement, before the guard signals its exit.
    let result = stop.run_until_cancelled(run).await;
    guard.is_over = true;
    let failure = match result {
        None | Some(Ok(Ok(()))) => return,
        Some(Ok(Err(failure))) => failure,
        Some(Err(panic)) => {
            ShardFailure { operator: "Task".into(), error: Error::from_panic(panic) }
        }
    };
    guard.fail(failure);
}

/// Signals a task's exit on drop, so also when its arbiter shuts down.
struct TaskExitGuard {
    shard_registry: Arc<ShardRegistry>,
    job: JobId,
    ended: CancellationToken,
    failure: Arc<Mutex<Option<ShardFailure>>>,
    is_over: bool,
}

impl TaskExitGuard {
    fn fail(&self, failure: ShardFailure) {
        self.shard_registry.failed(self.job, &failure);
        *self.failure.lock() = Some(failure);
    }
}

impl Drop for TaskExitGuard {
    fn drop(&mut self) {
        if !self.is_over {
            self.fail(ShardFailure {
                operator: "Task".into(),
                error: Error::internal("the shard's thread exited"),
            });
        }
        self.ended.cancel();
    }
}

/// The operators of a shard, and the level that takes DML changes with all stored columns.
fn chain(spec: &ShardSpec<'_>, site: ShardSite<'_>) -> Result<(OperatorChain, usize)> {
    let (fragment, label) = (site.fragment, site.build.job.id.to_string());
    let (mut chain, mut changes_level) = (OperatorChain::default(), 0);
    let mut held = site.held_rows()?;
    let mut holding = |operator: Box<dyn Operator>, id: OperatorId| match held.remove(&id) {
        Some(rows) => Box::new(HoldingOperator::new(operator, rows)),
        None => operator,
    };
    if let Some(operator) = head_operator(spec, fragment)? {
        let id = fragment.head_id;
        chain.add(holding(operator, id), fragment.head.name(), id, &label);
    }
    let mut input = fragment.head_schema.clone();
    for node in &fragment.chain {
        let operator = holding(chain_operator(spec, node, &input)?, node.id);
        chain.add(operator, node.kind.name(), node.id, &label);
        input = node.schema.clone();
        if matches!(node.kind, OperatorKind::RowId) {
            changes_level = chain.len();
        }
    }
    Ok((chain, changes_level))
}
