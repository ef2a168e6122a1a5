//! Batch execution of a bound query with DataFusion over one read point.

use crate::attempts::QueryAttempts;
use crate::cancel::CancelToken;
use crate::failure::{from_datafusion, into_datafusion};
use crate::physical;
use crate::pin::ReadPoint;
use crate::profile::QueryProfile;
use crate::provider::RelationTable;
use crate::reader::RelationReader;
use crate::result_queue::result_queue;
use crate::statistics::StatisticsCache;
use crate::time_travel::AsOfResolver;
use arrow::array::{ArrayRef, RecordBatch};
use arrow::datatypes::SchemaRef;
use datafusion::common::DataFusionError;
use datafusion::common::ParamValues;
use datafusion::common::tree_node::Transformed;
use datafusion::datasource::provider_as_source;
use datafusion::execution::memory_pool::MemoryPool;
use datafusion::execution::session_state::{SessionState, SessionStateBuilder};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::{Expr, LogicalPlan, TableScan};
use datafusion::scalar::ScalarValue;
use eddyline_env::clock::StatementTime;
use eddyline_env::spawn;
use eddyline_expr::bound::{BoundQuery, RelationSource};
use eddyline_expr::cancellation::scope_async;
use eddyline_expr::guard::guard_plan;
use eddyline_expr::range_keys::with_range_keys;
use eddyline_expr::rules;
use eddyline_expr::sequence_calls;
use eddyline_expr::walk::{WalkPlan, WalkTree};
use eddyline_ledger::MemoryLedger;
use eddyline_types::{Error, Result, SqlState};
use futures::stream::{BoxStream, StreamExt};
use std::cell::LazyCell;
use std::sync::Arc;
use tokio::sync::oneshot;

/// Rows of a query as they come; dropping the stream ends the query.
pub struct QueryRows {
    /// Names and types of the result.
    pub schema: SchemaRef,
    /// Batches with exactly that schema.
    pub rows: BoxStream<'static, Result<RecordBatch>>,
}

impl std::fmt::Debug for QueryRows {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "QueryRows({})", self.schema)
    }
}

/// What a query runs with.
pub struct QueryRun<'a> {
    /// The query.
    pub query: &'a BoundQuery,
    /// Values of `$1`, `$2`, ...: arrays of one row.
    pub parameters: &'a [ArrayRef],
    /// Cancels the query.
    pub cancel: &'a CancelToken,
    /// Whether optional optimizer rules run.
    pub optimize: bool,
    /// An optional rule that is left out.
    pub without_rule: &'a str,
    /// Receives the operator metrics.
    pub profile: Option<&'a QueryProfile>,
}

/// One-row arrays as scalar values.
pub fn scalars(parameters: &[ArrayRef]) -> Result<Vec<ScalarValue>> {
    parameters
        .iter()
        .map(|array| match array.len() {
            1 => ScalarValue::try_from_array(array, 0).map_err(from_datafusion),
            n => Err(Error::user(
                SqlState::PROTOCOL_VIOLATION,
                format!("a parameter has {n} values"),
            )),
        })
        .collect()
}

/// The logical rules that benefit a plan for which [`is_simple`] holds.
const SIMPLE_PLAN_RULES: [&str; 5] = [
    "simplify_expressions",
    "eliminate_filter",
    "push_down_limit",
    "push_down_filter",
    "optimize_projections",
];

/// The state with only some of its rules.
fn with_rules(state: &SessionState, is_chosen: &dyn Fn(&str) -> bool) -> SessionState {
    let builder = SessionStateBuilder::new_from_existing(state.clone());
    builder
        .with_optimizer_rules(rules::logical(is_chosen))
        .with_physical_optimizer_rules(physical::optimizer_rules(is_chosen))
        .build()
}

/// The states that queries are planned with.
pub struct PlannerStates {
    /// For any plan.
    all: SessionState,
    /// For plans that are planned many times a second.
    simple: SessionState,
    pub(crate) statistics: Arc<StatisticsCache>,
}

impl PlannerStates {
    /// States with the settings of this one.
    pub fn new(all: SessionState, statistics_bytes: usize) -> Self {
        let mut simple = with_rules(&all, &|rule| SIMPLE_PLAN_RULES.contains(&rule));
        // As in PostgreSQL, the rows of a function or of VALUES keep their order.
        simple.config_mut().options_mut().optimizer.enable_round_robin_repartition = false;
        PlannerStates {
            simple,
            statistics: Arc::new(StatisticsCache::new(statistics_bytes)),
            all: with_rules(&all, &|_| true),
        }
    }

    /// The memory pool of all queries.
    pub fn memory(&self) -> Arc<dyn MemoryPool> {
        self.all.runtime_env().memory_pool.clone()
    }

    /// The state for a plan, with `now()` set.
    fn for_plan(&self, plan: &LogicalPlan, run: &QueryRun<'_>) -> SessionState {
        let mut state = match (run.optimize && run.without_rule.is_empty(), is_simple(plan)) {
            (false, _) => with_rules(&self.all, &|rule| run.optimize && rule != run.without_rule),
            (true, true) => self.simple.clone(),
            (true, false) => self.all.clone(),
        };
        // The session has one last number for all partitions.
        if sequence_calls::plan_calls(plan, sequence_calls::READERS) {
            state.config_mut().options_mut().execution.target_partitions = 1;
        }
        state.mark_start_execution();
        state.execution_props_mut().query_execution_start_time =
            arrow::temporal_conversions::timestamp_us_to_datetime(
                StatementTime::current().transaction as i64,
            )
            .map(|time| time.and_utc());
        state
    }
}

/// Whether a plan only chooses rows and computes columns of one relation, or of none.
fn is_simple(plan: &LogicalPlan) -> bool {
    use LogicalPlan as P;
    let node = matches!(
        plan,
        P::Projection(_)
            | P::Filter(_)
            | P::SubqueryAlias(_)
            | P::Limit(_)
            | P::TableScan(_)
            | P::EmptyRelation(_)
            | P::Values(_)
    );
    let has_subquery =
        || plan.expressions().iter().any(|e| e.has(|e| matches!(e, Expr::ScalarSubquery(_))));
    node && (matches!(plan, LogicalPlan::Values(_)) || !has_subquery())
        && plan.inputs().into_iter().all(is_simple)
}

/// Replaces the functions that only run after `simplify_expressions`.
fn without_coalesce(plan: LogicalPlan) -> datafusion::common::Result<LogicalPlan> {
    let done = plan.map_all_up(|node| {
        let names = NamePreserver::new(&node);
        let node = node.map_own(|e| {
            let name = names.save(&e);
            Ok(Transformed::yes(name.restore(eddyline_expr::compiled::executable(e)?)))
        })?;
        node.map_data(|n| n.recompute_schema())
    });
    Ok(done?.data)
}

/// Whether planning or running a plan may overflow an ordinary query thread's stack. Sizes count,
/// not depths: the optimizer turns balanced conjunctions into chains and merges the expressions of
/// stacked nodes.
fn is_deep(plan: &LogicalPlan) -> bool {
    use datafusion::common::tree_node::TreeNodeRecursion::{Continue, Stop};
    const LIMIT: usize = 600;
    const NODE_WEIGHT: usize = 6;
    let mut weight = 0;
    let walked = plan.apply_with_subqueries(|node| {
        let mut largest = 0;
        node.apply_expressions(|expr| {
            let mut size = 0;
            let end = expr.for_each(|_| {
                size += 1;
                Ok(if size > LIMIT { Stop } else { Continue })
            });
            largest = largest.max(size);
            end
        })?;
        weight += NODE_WEIGHT + largest;
        Ok(if weight > LIMIT { Stop } else { Continue })
    });
    walked.is_err() || weight > LIMIT
}

/// Starts a query. It is planned and computed on threads of its own.
pub async fn run(
    states: &PlannerStates,
    point: &ReadPoint,
    run: QueryRun<'_>,
) -> Result<QueryRows> {
    let plan = resolve(run.query.plan.clone(), point)?;
    let plan = bind_parameters(plan, run.parameters)?;
    let state = states.for_plan(&plan, &run);
    let plan = if run.optimize && run.without_rule != "simplify_expressions" {
        plan
    } else {
        without_coalesce(plan).map_err(from_datafusion)?
    };
    let (planned, started) = oneshot::channel();
    let owner = MemoryLedger::global().reader(run.cancel.owner());
    let (sender, receiver) = result_queue(owner.clone());
    let (cancel, profile) = (run.cancel.clone(), run.profile.cloned());
    let statistics =
        (run.optimize && run.without_rule != "join_order").then(|| states.statistics.clone());
    let start = if is_deep(&plan) { spawn::deep_query } else { spawn::query };
    let interrupt = cancel.interrupt();
    let task = start(StatementTime::current().scope(interrupt.scope(async move {
        let plan = match scope_async(&cancel.as_check(), optimized(plan, &state, statistics)).await
        {
            Ok(Ok(plan)) => plan,
            Ok(Err(e)) => return drop(planned.send(Err(from_datafusion(e)))),
            Err(e) => return drop(planned.send(Err(e))),
        };
        let mut attempts = QueryAttempts::new(plan, state, &owner, cancel, profile);
        let rows = match attempts.start().await {
            Ok(rows) => rows,
            Err(e) => return drop(planned.send(Err(from_datafusion(e)))),
        };
        // A closed channel means that the statement was cancelled.
        if planned.send(Ok(())).is_err() {
            return;
        }
        let execution = async {
            let (mut rows, mut next) = attempts.first_batch(rows).await.map_err(from_datafusion)?;
            while let Some(batch) = next {
                let batch = batch.map_err(|error| sender.explained(from_datafusion(error)))?;
                next = if sender.send(batch).await? { rows.next().await } else { None };
            }
            Ok(())
        };
        let ended = tokio::select! {
            biased;
            error = owner.revoked() => Err(error),
            ended = execution => ended,
        };
        if let Err(error) = ended {
            sender.fail(error).await;
        }
    })));
    let mut task = QueryTask(Some(task));
    let started = run.cancel.race(async { Ok(started.await) }).await?;
    match started {
        Ok(result) => result?,
        Err(_) => task.end().await?,
    }
    let rows = futures::stream::unfold((receiver, task), |(mut receiver, mut task)| async move {
        let next = match receiver.next().await {
            Some(batch) => batch,
            None => Err(task.end().await.err()?),
        };
        Some((next, (receiver, task)))
    });
    let schema = run.query.output.clone();
    Ok(QueryRows { rows: guarded(rows.boxed(), schema.clone(), run.cancel.clone()), schema })
}

/// The logical plan to execute. Joins keep their order without `statistics`.
async fn optimized(
    plan: LogicalPlan,
    state: &SessionState,
    statistics: Option<Arc<StatisticsCache>>,
) -> Result<LogicalPlan, DataFusionError> {
    let mut plan = state.optimize(&plan)?;
    if let Some(statistics) = statistics {
        plan = crate::cost::optimize(plan, state, &statistics).await?;
    }
    guard_plan(plan)
        .and_then(with_range_keys)
        .and_then(eddyline_expr::like::interruptible_in_plan)
        .and_then(physical::recursion::with_shared_work_tables)
}

/// A query's task, aborted on drop.
struct QueryTask(Option<spawn::JoinHandle<()>>);

impl QueryTask {
    /// Joins the task and propagates its panic.
    async fn end(&mut self) -> Result<()> {
        match self.0.take() {
            Some(task) => match task.await {
                Err(e) if e.is_panic() => std::panic::resume_unwind(e.into_panic()),
                Err(e) => Err(Error::internal(format!("query task failed: {e}"))),
                Ok(()) => Ok(()),
            },
            None => Ok(()),
        }
    }
}

impl Drop for QueryTask {
    fn drop(&mut self) {
        if let Some(task) = &self.0 {
            task.abort();
        }
    }
}

/// Gives every batch the promised schema and ends with an error when the statement is cancelled.
pub fn guarded(
    rows: BoxStream<'static, Result<RecordBatch>>,
    schema: SchemaRef,
    cancel: CancelToken,
) -> BoxStream<'static, Result<RecordBatch>> {
    let state = (rows, schema, cancel, false);
    let guarded = futures::stream::unfold(state, |(mut rows, schema, cancel, ended)| async move {
        if ended {
            return None;
        }
        let next = tokio::select! {
            biased;
            reason = cancel.cancelled() => Some(Err(reason.error())),
            next = rows.next() => next,
        };
        let item = next?.and_then(|batch| conform(batch, &schema));
        let ended = item.is_err();
        Some((item, (rows, schema, cancel, ended)))
    });
    Box::pin(guarded)
}

/// The batch with exactly this schema. Types may differ in what the optimizer is free to choose (a
/// view type, a time zone's spelling).
pub(crate) fn conform(batch: RecordBatch, schema: &SchemaRef) -> Result<RecordBatch> {
    if batch.schema_ref() == schema {
        return Ok(batch);
    }
    if batch.num_columns() != schema.fields().len() {
        return Err(Error::internal(format!(
            "query gave {} columns for {}",
            batch.num_columns(),
            schema.fields().len()
        )));
    }
    let rows = batch.num_rows();
    let mut columns = Vec::with_capacity(batch.num_columns());
    for (column, field) in batch.columns().iter().zip(schema.fields()) {
        columns.push(if column.data_type() == field.data_type() {
            column.clone()
        } else {
            eddyline_expr::assignment::assign(column, field.data_type())?
        });
    }
    let options = arrow::array::RecordBatchOptions::new().with_row_count(Some(rows));
    // The result's nullability may differ from the planned one because of outer joins and
    // parameters.
    match RecordBatch::try_new_with_options(schema.clone(), columns.clone(), &options) {
        Ok(batch) => Ok(batch),
        Err(e) => Err(Error::internal(format!("query result does not fit its description: {e}"))),
    }
}

/// Puts the values of `$1`, `$2`, ... into a plan.
pub fn bind_parameters(plan: LogicalPlan, parameters: &[ArrayRef]) -> Result<LogicalPlan> {
    if parameters.is_empty() {
        return Ok(plan);
    }
    // DataFusion's own substitution infers types again, and renames the columns of VALUES.
    let values = ParamValues::from(scalars(parameters)?);
    let bound = |part: Expr| match &part {
        Expr::Placeholder(parameter) => Ok(Transformed::yes(Expr::Literal(
            values.get_placeholders_with_values(&parameter.id)?.into_inner().0,
            None,
        ))),
        _ => Ok(Transformed::no(part)),
    };
    let plan = plan.map_all_up(|node| {
        let names = NamePreserver::new(&node);
        node.map_own(|expr| {
            if !expr.has(|part| matches!(part, Expr::Placeholder(_))) {
                return Ok(Transformed::no(expr));
            }
            let name = names.save(&expr);
            Ok(expr.map_up(bound)?.update_data(|expr| name.restore(expr)))
        })
    });
    Ok(plan.map_err(from_datafusion)?.data)
}

/// Replaces the relations of a plan by scans at the point's epochs, or at those that the query
/// names, in subqueries too.
pub fn resolve(plan: LogicalPlan, point: &ReadPoint) -> Result<LogicalPlan> {
    let moments = LazyCell::new(AsOfResolver::now);
    let resolved = plan.map_all_up(|node| {
        let LogicalPlan::TableScan(scan) = &node else { return Ok(Transformed::no(node)) };
        let Some(source) = scan.source.downcast_ref::<RelationSource>() else {
            return Ok(Transformed::no(node));
        };
        let reader = match &source.as_of {
            None if source.skips_locked => {
                RelationReader::new(&point.skipping_locked(), source.relation)
            }
            None => RelationReader::new(point, source.relation),
            Some(moment) => moments
                .epoch(moment, point.catalog().era_start())
                .and_then(|epoch| RelationReader::at(point, source.relation, epoch)),
        };
        let reader = reader.map_err(into_datafusion)?;
        if reader.schema().fields() != source.schema.fields() {
            return Err(into_datafusion(Error::new(
                eddyline_types::ErrorKind::Conflict,
                SqlState::SERIALIZATION_FAILURE,
                "a relation of the statement was altered concurrently",
            )));
        }
        let indexes = point
            .indexes(source.relation)
            .filter(|_| source.as_of.is_none() && !source.skips_locked);
        let indexes = indexes.filter_map(|index| RelationReader::new(point, index).ok()).collect();
        let source = provider_as_source(std::sync::Arc::new(RelationTable::new(reader, indexes)));
        Ok(Transformed::yes(LogicalPlan::TableScan(TableScan { source, ..scan.clone() })))
    });
    Ok(resolved.map_err(from_datafusion)?.data)
}
