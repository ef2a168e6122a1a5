//! Writes of statements. A transaction waits in the registry for a barrier that includes all its
//! tables, and enters their shards just before it. So its rows are in one epoch, and a table emits
//! nothing while barriers skip it.

use crate::shard_registry::{RegistryEntries, ShardRegistry};
use eddyline_env::clock;
use eddyline_protocol::Catalog;
use eddyline_protocol::control::BuildJob;
use eddyline_protocol::control::{DmlChanges, ExecutorEvent, WriteReceipt, table_not_running};
use eddyline_types::{Chunk, Epoch, Error, ErrorKind, JobId, ObjectId, Result, SqlState, TableId};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

/// A write with this many rows does not wait for the checkpoint in flight, so that processing and
/// uploading overlap.
const BULK_ROWS: usize = 1000;

/// One transaction's changes of one table.
pub struct QueuedDml {
    pub changes: DmlChanges,
    /// Receives their epoch or an error.
    pub reply: oneshot::Sender<Result<Epoch>>,
    /// Queue capacity, released when the rows are consumed.
    pub capacity: OwnedSemaphorePermit,
}

/// The statements for one table's shard.
pub struct DmlQueue {
    /// Each with the barrier that it precedes.
    released: Mutex<VecDeque<(Epoch, QueuedDml)>>,
    capacity: Arc<Semaphore>,
    capacity_kib: u32,
    /// Columns of new rows, and of stored ones.
    widths: (usize, usize),
    /// The job's generation.
    generation: u64,
}

impl DmlQueue {
    /// A queue that holds about `bytes`.
    pub fn new(bytes: usize, widths: (usize, usize), generation: u64) -> Arc<Self> {
        let capacity_kib = (bytes / 1024).clamp(1, u32::MAX as usize >> 4) as u32;
        let capacity = Arc::new(Semaphore::new(capacity_kib as usize));
        Arc::new(DmlQueue {
            released: Mutex::default(),
            capacity,
            capacity_kib,
            widths,
            generation,
        })
    }

    /// Checks that the changes match the table, which may have been altered since they were
    /// computed.
    fn check(&self, changes: &DmlChanges) -> Result<()> {
        if changes.generation.is_some_and(|generation| generation != self.generation) {
            return Err(restarted());
        }
        let has = |chunks: &[Chunk], width: usize| {
            chunks.iter().all(|c| c.batch().num_columns() == width)
        };
        if has(&changes.inserts, self.widths.0) && has(&changes.changes, self.widths.1) {
            return Ok(());
        }
        Err(Error::new(
            ErrorKind::Conflict,
            SqlState::SERIALIZATION_FAILURE,
            "the table was altered concurrently",
        )
        .with_hint("Run the statement again."))
    }

    /// Waits while the queue is full, up to the caller's statement timeout.
    async fn reserve(&self, changes: &DmlChanges) -> Result<OwnedSemaphorePermit> {
        let bytes: usize =
            changes.inserts.iter().chain(&changes.changes).map(|c| c.size_bytes()).sum();
        let kib = (bytes / 1024 + 1).min(self.capacity_kib as usize) as u32;
        self.capacity.clone().acquire_many_owned(kib).await.map_err(|_| restarted())
    }

    /// The statements that precede a barrier.
    pub fn take(&self, barrier: Epoch) -> Vec<QueuedDml> {
        let mut released = self.released.lock();
        std::iter::from_fn(|| released.pop_front_if(|(epoch, _)| *epoch <= barrier))
            .map(|(_, statement)| statement)
            .collect()
    }

    /// Fails all statements that the shard has not taken.
    pub fn close(&self) {
        self.capacity.close();
        self.released.lock().clear();
    }
}

fn restarted() -> Error {
    let message = "the table's job was restarted before the statement's epoch was complete";
    Error::new(ErrorKind::Unavailable, SqlState::SERIALIZATION_FAILURE, message)
        .with_hint("The statement had no effect. Run it again.")
}

fn domain_split() -> Error {
    let message =
        "could not serialize access: the transaction's tables are no longer in one domain";
    Error::new(ErrorKind::Conflict, SqlState::SERIALIZATION_FAILURE, message)
        .with_hint("Run the transaction again.")
}

/// A transaction that waits for its barrier.
pub struct PendingWrite(Vec<(JobId, Arc<DmlQueue>, QueuedDml)>);

impl PendingWrite {
    pub fn jobs(&self) -> impl Iterator<Item = JobId> {
        self.0.iter().map(|(job, ..)| *job)
    }

    fn needs_checkpoint(&self) -> bool {
        let changes = || self.0.iter().map(|(.., statement)| &statement.changes);
        let rows: usize =
            changes().flat_map(|c| c.inserts.iter().chain(&c.changes)).map(Chunk::num_rows).sum();
        rows < BULK_ROWS && changes().all(|changes| !changes.is_asynchronous)
    }
}

/// A period in which only this node has taken a table's writes. Row locks are valid within one.
pub struct WriteTenure {
    pub first_generation: u64,

    /// The last barrier before the table's latest stop.
    pub last_barrier: Epoch,
}

impl RegistryEntries {
    /// Continues the tenure of a table that is built here, unless it may have committed on another
    /// node.
    pub(crate) fn note_tenure(&mut self, build: &BuildJob, catalog: &Catalog) {
        if self.tenures.len() > 2 * catalog.jobs.len() {
            self.tenures
                .retain(|job, _| catalog.jobs.contains_key(job) || self.jobs.contains_key(job));
        }
        let continues = |old: &&WriteTenure| build.state_epoch <= old.last_barrier;
        let first_generation = self
            .tenures
            .get(&build.job.id)
            .filter(continues)
            .map_or(build.generation, |old| old.first_generation);
        self.tenures.insert(
            build.job.id,
            WriteTenure { first_generation, last_barrier: build.state_epoch },
        );
    }

    /// Releases the writes whose tables all pass a barrier. Returns those that it reaches only in
    /// part, or before their shards have started. `require` gets their advisory locks.
    pub(crate) fn release_writes(
        &mut self,
        jobs: &[JobId],
        barrier: Epoch,
        require: impl Fn(JobId, Vec<u64>),
    ) -> Vec<PendingWrite> {
        let passes = |job: JobId| jobs.binary_search(&job).is_ok();
        let has_started =
            |job: JobId| self.jobs.get(&job).is_some_and(|entry| entry.last_barrier > Epoch::ZERO);
        let is_wanted = |statement: &QueuedDml| {
            !statement.reply.is_closed() && !(1..self.lead).contains(&statement.changes.gate_lead)
        };
        let mut deferred = Vec::new();
        for write in self.writes.extract_if(.., |write| write.jobs().any(passes)) {
            if !write.jobs().all(|job| passes(job) && has_started(job)) {
                deferred.push(write);
            } else if write.0.iter().all(|(.., statement)| is_wanted(statement)) {
                for (job, queue, mut statement) in write.0 {
                    if !statement.changes.advisory_locks.is_empty() {
                        require(job, std::mem::take(&mut statement.changes.advisory_locks));
                    }
                    queue.released.lock().push_back((barrier, statement));
                }
            }
        }
        deferred
    }
}

impl ShardRegistry {
    /// Puts changes into the jobs of tables, all into one epoch.
    pub async fn write(&self, mut changes: Vec<(ObjectId, DmlChanges)>) -> Result<WriteReceipt> {
        // Reserve queue capacity in a fixed order to avoid deadlocks.
        changes.sort_by_key(|(relation, _)| *relation);
        let start = clock::now();
        let mut write = PendingWrite(Vec::new());
        let mut receipt = WriteReceipt::default();
        let mut answers = Vec::new();
        for (relation, changes) in changes {
            let (queue, tables) = self.queue_of(relation).await?;
            queue.check(&changes)?;
            self.store().admit(&tables, start).await;
            let capacity = queue.reserve(&changes).await?;
            let (reply, answer) = oneshot::channel();
            answers.push(answer);
            receipt.jobs.push((relation.into(), queue.generation));
            write.0.push((relation.into(), queue, QueuedDml { changes, reply, capacity }));
        }
        self.enqueue(&mut self.entries(), write);
        for answer in answers {
            receipt.epoch = answer.await.unwrap_or_else(|_| Err(restarted()))?;
        }
        Ok(receipt)
    }

    /// Asks meta for a barrier through a write's tables.
    pub(crate) fn enqueue(&self, registry: &mut RegistryEntries, write: PendingWrite) {
        let mut entries: Vec<_> = write.jobs().filter_map(|job| registry.jobs.get(&job)).collect();
        // A leader of an earlier release wakes only the first job, which must be one that the last
        // barrier has missed.
        entries.sort_by_key(|entry| entry.last_barrier);
        let Some(newest) = entries
            .last()
            .filter(|_| write.0.iter().all(|(_, queue, _)| !queue.capacity.is_closed()))
        else {
            return;
        };
        if entries.iter().any(|entry| entry.domain != newest.domain) {
            return write
                .0
                .into_iter()
                .for_each(|(.., statement)| drop(statement.reply.send(Err(domain_split()))));
        }
        let jobs = entries.iter().map(|entry| entry.job.id).collect();
        self.report(ExecutorEvent::Write {
            jobs,
            after: newest.last_barrier,
            needs_checkpoint: write.needs_checkpoint(),
        });
        registry.writes.push(write);
    }

    /// The queue and the state tables of a table, waiting for its job while it is being rebuilt.
    async fn queue_of(&self, relation: ObjectId) -> Result<(Arc<DmlQueue>, Vec<TableId>)> {
        let mut built = self.built.subscribe();
        let look_up = || {
            let registry = self.entries();
            let entry = registry.jobs.get(&relation.into()).filter(|entry| entry.is_built)?;
            Some((
                entry.dml.clone()?,
                entry.job.graph.tables.iter().map(|table| table.id).collect(),
            ))
        };
        let find = async {
            loop {
                match look_up() {
                    None => built.changed().await.ok()?,
                    found => return found,
                }
            }
        };
        clock::timeout(self.config().dml_wait, find).await.flatten().ok_or_else(table_not_running)
    }
}
