//! Runs a query again, in a way that needs less memory, if it fails before its first row.

use crate::cancel::CancelToken;
use crate::failure::into_datafusion;
use crate::interrupt::interruptible;
use crate::memory_pool::OwnedMemoryPool;
use crate::physical::{self, BatchSizes};
use crate::profile::QueryProfile;
use arrow::array::RecordBatch;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DataFusionError, Result};
use datafusion::execution::runtime_env::RuntimeEnv;
use datafusion::execution::session_state::SessionState;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::logical_expr::LogicalPlan;
use datafusion::physical_plan::execute_stream;
use eddyline_env::{clock, failpoint};
use eddyline_expr::cancellation::scope_async;
use eddyline_expr::cost::split_all_distinct_counts;
use eddyline_expr::walk::WalkTree;
use eddyline_ledger::MemoryOwner;
use futures::StreamExt;
use std::sync::Arc;
use std::time::Duration;

pub(crate) const SERIAL_BATCH_ROWS: usize = 512;
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

/// The plan and the settings of a query's next attempt.
pub(crate) struct QueryAttempts {
    plan: LogicalPlan,
    state: SessionState,
    sizes: BatchSizes,
    pool: Arc<OwnedMemoryPool>,
    owner: MemoryOwner,
    cancel: CancelToken,
    profile: Option<QueryProfile>,
}

impl QueryAttempts {
    pub fn new(
        plan: LogicalPlan,
        state: SessionState,
        owner: &MemoryOwner,
        cancel: CancelToken,
        profile: Option<QueryProfile>,
    ) -> Self {
        let pool = Arc::new(OwnedMemoryPool::new(state.runtime_env().memory_pool.clone(), owner));
        let (sizes, owner) = (BatchSizes::default(), owner.clone());
        let mut attempts = QueryAttempts { plan, state, sizes, pool, owner, cancel, profile };
        if failpoint::hit("serving_group_counts") {
            attempts.group_counts();
        }
        attempts
    }

    pub async fn start(&self) -> Result<SendableRecordBatchStream> {
        let QueryAttempts { plan, state, sizes, owner, cancel, .. } = self;
        let planning = state.query_planner().create_physical_plan(plan, state);
        let physical =
            scope_async(&cancel.as_check(), planning).await.map_err(into_datafusion)??;
        let physical = physical::finish(interruptible(physical, cancel)?, plan, sizes, owner)?;
        self.profile.iter().for_each(|profile| profile.keep(&physical));
        let runtime =
            RuntimeEnv { memory_pool: self.pool.clone(), ..RuntimeEnv::clone(state.runtime_env()) };
        execute_stream(physical, Arc::new(TaskContext::from(state).with_runtime(Arc::new(runtime))))
    }

    /// The last attempt, with its first result.
    pub async fn first_batch(
        &mut self,
        mut rows: SendableRecordBatchStream,
    ) -> Result<(SendableRecordBatchStream, Option<Result<RecordBatch>>)> {
        loop {
            let first = rows.next().await;
            let error = first.as_ref().and_then(|first| first.as_ref().err());
            if !self.sizes.should_restart() && !error.is_some_and(|error| self.falls_back(error)) {
                return Ok((rows, first));
            }
            drop(rows);
            self.wait_for_release().await;
            rows = self.start().await?;
        }
    }

    /// Chooses the next way to need less memory, if that is what an attempt lacked.
    fn falls_back(&mut self, error: &DataFusionError) -> bool {
        let DataFusionError::ResourcesExhausted(message) = error.find_root() else { return false };
        let is_of_sort =
            message.lines().take(1).any(|line| line.contains("Sort") || line.contains("TopK"));
        let falls_back = is_of_sort && self.run_serially()
            || !self.sizes.has_side_effects() && (self.group_counts() || self.divide_memory());
        if falls_back && !self.sizes.has_side_effects() {
            self.sizes.reset();
        }
        falls_back
    }

    /// Each partition's merge of spilled runs takes all memory that it can get, which may leave none
    /// for the others.
    fn run_serially(&mut self) -> bool {
        let config = self.state.config_mut();
        let is_new = config.batch_size() > SERIAL_BATCH_ROWS;
        *config = config.clone().with_target_partitions(1).with_batch_size(SERIAL_BATCH_ROWS);
        is_new
    }

    /// Lets `count(DISTINCT)` spill.
    fn group_counts(&mut self) -> bool {
        let split = split_all_distinct_counts(self.plan.clone());
        let Ok(Transformed { data, transformed: true, .. }) = split else { return false };
        self.plan = data;
        true
    }

    /// The same merge may leave no memory for the operator that reads it.
    fn divide_memory(&mut self) -> bool {
        let sorts =
            |node: &LogicalPlan| matches!(node, LogicalPlan::Sort(_) | LogicalPlan::Window(_));
        if !self.plan.has(sorts) || !self.pool.divide() {
            return false;
        }
        self.run_serially();
        true
    }

    /// The tasks of a failed attempt release their memory only when they next yield.
    async fn wait_for_release(&self) {
        let deadline = clock::now() + RELEASE_TIMEOUT;
        while self.pool.held_bytes() > 0 && clock::now() < deadline {
            clock::sleep(RELEASE_TIMEOUT / 1000).await;
        }
    }
}
