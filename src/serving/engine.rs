//! The serving engine's handle.

use crate::feed::FeedRegistry;
use crate::lookup::{self, PointRead};
use crate::memory_pool::QueryMemoryPool;
use crate::pin::{ClusterView, ReadFreshness, ReadPoint};
use crate::query::{self, PlannerStates, QueryRows, QueryRun};
use crate::vector_index_cache::VectorIndexCache;
use crate::write::locks::RowLocks;
use crate::write::rows::DmlExecution;
use crate::write::statement_rows::StatementRows;
use arrow::array::RecordBatch;
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryReservation, TrackConsumersPool};
use datafusion::execution::runtime_env::{RuntimeEnv, RuntimeEnvBuilder};
use datafusion::execution::session_state::SessionStateBuilder;
use eddyline_store::Store;
use eddyline_types::{Error, ObjectId, Result};
use std::num::NonZeroUsize;
use std::sync::Arc;

/// Resource limits of the serving engine.
#[derive(Clone, Debug)]
pub struct ServingConfig {
    /// Memory of all running queries together, in bytes.
    pub memory_bytes: usize,
    /// Partitions of one query.
    pub threads: usize,
    /// Bytes of rows that one DML statement may change.
    pub dml_bytes: usize,
    /// The graphs of this node's vector index writers.
    pub shared_segments: crate::SharedSegments,
}

impl Default for ServingConfig {
    fn default() -> Self {
        ServingConfig {
            memory_bytes: 512 << 20,
            threads: 2,
            dml_bytes: 256 << 20,
            shared_segments: Default::default(),
        }
    }
}

/// Runs batch queries and computes DML over store snapshots. Cheap to clone.
#[derive(Clone)]
pub struct ServingEngine {
    inner: Arc<ServingEngineInner>,
}

struct ServingEngineInner {
    store: Store,
    view: Arc<dyn ClusterView>,
    states: PlannerStates,
    locks: RowLocks,
    feeds: FeedRegistry,
    replicas: Arc<VectorIndexCache>,
    config: ServingConfig,
}

impl ServingEngine {
    /// A serving engine over a store.
    pub fn new(store: Store, view: Arc<dyn ClusterView>, config: ServingConfig) -> Result<Self> {
        crate::cancel::inherit_interrupts();
        let runtime = runtime(&config)?;
        let options = eddyline_expr::registry::session_config()
            .with_target_partitions(config.threads.max(1))
            .with_batch_size(8192);
        let base = eddyline_expr::registry::session_state().clone();
        // Streaming plans turn scalar subqueries into joins. Here they run first, so a second row
        // is detected.
        let options = options
            .set_bool("datafusion.optimizer.enable_physical_uncorrelated_scalar_subquery", true);
        // The two plans may disagree on what can be NULL; nothing here depends on it.
        let options =
            options.set_bool("datafusion.execution.skip_physical_aggregate_schema_check", true);
        // A repartition deadlocks while two of its spill files are open (apache/datafusion#24883).
        // This closes a file after each batch.
        let options = options.set_usize("datafusion.execution.max_spill_file_size_bytes", 1);
        let state = SessionStateBuilder::new_from_existing(base)
            .with_config(options)
            .with_runtime_env(runtime)
            .build();
        let feeds = FeedRegistry::new(store.clone(), view.clone());
        let states = PlannerStates::new(state, config.memory_bytes / 16);
        let replicas = Arc::new(VectorIndexCache::new(
            states.memory(),
            config.memory_bytes / 2,
            config.shared_segments.clone(),
        ));
        Ok(ServingEngine {
            inner: Arc::new(ServingEngineInner {
                store,
                view,
                states,
                locks: RowLocks::default(),
                feeds,
                replicas,
                config,
            }),
        })
    }

    /// Pins a read point for the given relations.
    pub fn pin(&self, relations: &[ObjectId], freshness: ReadFreshness) -> Result<ReadPoint> {
        ReadPoint::pin(self.inner.view.as_ref(), &self.inner.store, relations, freshness)
    }

    /// Like `pin`, with a transaction's catalog.
    pub fn pin_in(
        &self,
        view: &dyn ClusterView,
        relations: &[ObjectId],
        freshness: ReadFreshness,
    ) -> Result<ReadPoint> {
        ReadPoint::pin(view, &self.inner.store, relations, freshness)
    }

    /// Starts a query at a pinned point.
    pub async fn query(&self, point: &ReadPoint, run: QueryRun<'_>) -> Result<QueryRows> {
        self.inner.replicas.sweep(&self.inner.view.catalog());
        query::run(&self.inner.states, point, run).await
    }

    /// Reads one key or key prefix.
    pub async fn read_point(&self, point: &ReadPoint, read: &PointRead<'_>) -> Result<RecordBatch> {
        lookup::read(point, read).await
    }

    /// The rows of a statement's query, as their columns store them.
    pub async fn new_rows(
        &self,
        point: &ReadPoint,
        request: &DmlExecution<'_>,
    ) -> Result<RecordBatch> {
        Ok(self.statement_rows(point, request, None).await?.rows)
    }

    /// The same in parts of some size; `None`: in one part.
    pub async fn statement_rows(
        &self,
        point: &ReadPoint,
        request: &DmlExecution<'_>,
        part_bytes: Option<usize>,
    ) -> Result<StatementRows> {
        let limit = self.inner.config.dml_bytes;
        let rows = StatementRows::start(self, point, request, part_bytes.unwrap_or(limit)).await?;
        if part_bytes.is_none() && rows.has_more() {
            return Err(Error::user(
                eddyline_types::SqlState::OUT_OF_MEMORY,
                format!("statement changes more than {limit} bytes of rows"),
            )
            .with_hint("Split it into statements that change fewer rows each."));
        }
        Ok(rows)
    }

    /// The statistics of relations.
    pub fn statistics(&self) -> &crate::statistics::StatisticsCache {
        &self.inner.states.statistics
    }

    /// The state store.
    pub fn store(&self) -> &Store {
        &self.inner.store
    }

    /// A reservation in the query pool for memory that a statement holds outside its plan.
    pub(crate) fn reserve(&self, what: &str) -> MemoryReservation {
        MemoryConsumer::new(what).register(&self.inner.states.memory())
    }

    /// Locks of rows that are being changed.
    pub fn locks(&self) -> &RowLocks {
        &self.inner.locks
    }

    /// The graphs of vector indexes.
    pub fn replicas(&self) -> &Arc<VectorIndexCache> {
        &self.inner.replicas
    }

    /// The node's change feeds.
    pub fn feeds(&self) -> &FeedRegistry {
        &self.inner.feeds
    }

    /// The current catalog and frontiers.
    pub fn view(&self) -> &Arc<dyn ClusterView> {
        &self.inner.view
    }
}

fn runtime(config: &ServingConfig) -> Result<Arc<RuntimeEnv>> {
    let consumers = NonZeroUsize::new(3).expect("3 is not zero");
    let pool = TrackConsumersPool::new(QueryMemoryPool::new(config.memory_bytes), consumers);
    RuntimeEnvBuilder::new()
        .with_memory_pool(Arc::new(pool))
        .build_arc()
        .map_err(|e| Error::internal(format!("cannot set up query execution: {e}")))
}
