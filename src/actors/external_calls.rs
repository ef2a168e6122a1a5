//! Makes the external calls of one operator in a background task. Outages are retried indefinitely and never delay a barrier.
//!
//! A batch that fails while a probe succeeds is halved until the row at fault is alone. That row then waits apart from the others.

use crate::shard_registry::ShardRegistry;
use arrow::array::ArrayRef;
use eddyline_connect::{CallOutcome, ExternalFunction, with_hint};
use eddyline_env::clock::{self, Instant};
use eddyline_operators::external::queue::{CallDigest, CallQueue, PendingCall};
use eddyline_protocol::{ConnectorSpec, Fragment, JobStatus};
use eddyline_types::{Error, JobId, ObjectId, OperatorId, Result};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Opens the endpoint of a relation with the secrets that its options name.
pub type OpenEndpoint = Arc<dyn Fn(ObjectId, &ConnectorSpec) -> Result<Arc<dyn ExternalFunction>> + Send + Sync>;

/// Initial and maximum backoff; it doubles after each failure.
const BACKOFF_RANGE: [Duration; 2] = [Duration::from_millis(200), Duration::from_secs(10)];
/// A request that takes longer shows in the job's status.
const SLOW_REQUEST: Duration = Duration::from_secs(3);
/// A row on which a working endpoint fails so often counts as rejected.
const MAX_FAILURES: u32 = 6;
/// The start of the job's status during an outage.
const WAITING: &str = "embeddings are waiting";

/// Calls that are sent together, and how often a working endpoint has failed on just these.
struct CallBatch {
    calls: Vec<PendingCall>,
    failures: u32,
}

/// Serves one operator's queue.
pub(crate) struct CallWorker {
    shard_registry: Arc<ShardRegistry>,
    job: JobId,
    spec: ConnectorSpec,
    queue: Arc<CallQueue>,
    /// Opened again after every failure: a secret may have been changed.
    function: Option<Arc<dyn ExternalFunction>>,
    /// Earliest next request, set by the rate limit or by the endpoint.
    not_before: Instant,
    pause: Duration,
    /// A stack of what is to be sent before any new call.
    batches: Vec<CallBatch>,
    /// Single calls that have failed, by the time of their next attempt.
    suspects: BTreeMap<(Instant, CallDigest), CallBatch>,
}

impl CallWorker {
    /// One for each operator of a fragment that makes external calls, and their queues.
    pub fn of_fragment(
        shard_registry: &Arc<ShardRegistry>,
        job: JobId,
        fragment: &Fragment,
    ) -> (BTreeMap<OperatorId, Arc<CallQueue>>, Vec<CallWorker>) {
        let each = fragment.chain.iter().filter_map(|node| {
            let worker = CallWorker {
                spec: node.kind.description().external_calls()?.endpoint.clone(),
                shard_registry: shard_registry.clone(),
                job,
                queue: Arc::default(),
                function: None,
                not_before: clock::now(),
                pause: BACKOFF_RANGE[0],
                batches: Vec::new(),
                suspects: BTreeMap::new(),
            };
            Some(((node.id, worker.queue.clone()), worker))
        });
        each.unzip()
    }

    /// Until all inputs are loaded, a row may pass a join or a filter that excludes it in the end. Its arguments must not be sent.
    async fn wait_for_backfill(&self) {
        let mut catalog = self.shard_registry.config().catalog.clone();
        // An error means that the node is stopping.
        if catalog.wait_for(|catalog| catalog.jobs.get(&self.job).is_some_and(|job| job.status != JobStatus::Creating)).await.is_ok() {
            self.queue.open();
            self.shard_registry.wake(self.job, None);
        }
    }

    pub async fn run(mut self) {
        self.wait_for_backfill().await;
        loop {
            // Calls accumulate while the rate limit delays the request.
            clock::sleep_until(self.not_before).await;
            let batch = self.next_batch().await;
            match self.attempt(&batch.calls).await {
                Ok(None) => {}
                Ok(Some((error, is_final))) => self.isolate(batch, error, is_final),
                Err(error) => {
                    self.fail(&error);
                    self.batches.push(batch);
                }
            }
        }
    }

    async fn next_batch(&mut self) -> CallBatch {
        if let Some(batch) = self.batches.pop() {
            return batch;
        }
        // If it cannot be opened, the attempt says why.
        let size = self.function().map_or(1, |function| function.batch_size());
        loop {
            let due = self.suspects.first_key_value().map(|((time, _), _)| time.saturating_duration_since(clock::now()));
            if let Some(suspect) = self.suspects.first_entry().filter(|_| due == Some(Duration::ZERO)) {
                return suspect.remove();
            }
            let new = std::future::poll_fn(|cx| self.queue.poll_calls(size, cx));
            let calls = match due {
                Some(due) => clock::timeout(due, new).await,
                None => Some(new.await),
            };
            if let Some(calls) = calls {
                return CallBatch { calls, failures: 0 };
            }
        }
    }

    /// Takes a batch on which a working endpoint has failed.
    fn isolate(&mut self, CallBatch { mut calls, failures }: CallBatch, error: Error, is_final: bool) {
        if calls.len() > 1 {
            self.batches.extend([calls.split_off(calls.len() / 2), calls].map(|calls| CallBatch { calls, failures }));
        } else if is_final || failures + 1 == MAX_FAILURES {
            self.answer([(calls[0].digest, Err(error))]);
        } else {
            let time = clock::now() + BACKOFF_RANGE[0] * (1 << failures);
            self.suspects.insert((time, calls[0].digest), CallBatch { calls, failures: failures + 1 });
        }
    }

    fn answer(&self, answers: impl IntoIterator<Item = (CallDigest, Result<ArrayRef>)>) {
        self.queue.answer(answers);
        self.shard_registry.wake(self.job, None);
    }

    fn fail(&mut self, error: &Error) {
        let reason = format!("{WAITING}: {}", with_hint(error));
        if self.queue.outage().as_ref() != Some(&reason) {
            tracing::warn!(job = %self.job, "{reason}");
        }
        self.queue.note_failure(clock::unix_millis());
        self.queue.set_outage(Some(reason));
        (self.function, self.not_before) = (None, self.not_before.max(clock::now() + self.pause));
        self.pause = BACKOFF_RANGE[1].min(2 * self.pause);
    }

    fn function(&mut self) -> Result<Arc<dyn ExternalFunction>> {
        let open = || (self.shard_registry.config().open_endpoint)(self.job.into(), &self.spec);
        Ok(self.function.insert(self.function.clone().map_or_else(open, Ok)?).clone())
    }

    /// Answers some calls. Or else returns why one or more of them are at fault, and whether a retry is useless.
    async fn attempt(&mut self, calls: &[PendingCall]) -> Result<Option<(Error, bool)>> {
        let column = |at: usize| arrow::compute::concat(&Vec::from_iter(calls.iter().map(|call| call.arguments[at].as_ref())));
        let arguments = (0..calls[0].arguments.len()).map(column).collect::<Result<Vec<_>, _>>()?;
        let fault = match self.request(&arguments).await? {
            Ok(results) => {
                self.answer(calls.iter().enumerate().map(|(row, call)| (call.digest, Ok(results.slice(row, 1)))));
                None
            }
            Err(fault) => {
                let probe = self.function()?.probe();
                self.request(&probe).await?.map_err(|(error, _)| error)?;
                Some(fault)
            }
        };
        self.pause = BACKOFF_RANGE[0];
        self.queue.set_outage(None);
        Ok(fault)
    }

    /// The inner error may be due to the arguments. It comes with whether it is a rejection.
    async fn request(&mut self, arguments: &[ArrayRef]) -> Result<Result<ArrayRef, (Error, bool)>> {
        clock::sleep_until(self.not_before).await;
        let function = self.function()?;
        self.not_before = clock::now() + function.interval();
        let mut request = function.call(arguments);
        let outcome = match clock::timeout(SLOW_REQUEST, &mut request).await {
            Some(outcome) => outcome,
            None => {
                self.queue.set_outage(Some(format!("{WAITING}: the endpoint takes more than {} s to answer", SLOW_REQUEST.as_secs())));
                request.await
            }
        };
        match outcome? {
            CallOutcome::Results(results) => Ok(Ok(results)),
            CallOutcome::Rejected(error) => Ok(Err((error, true))),
            CallOutcome::Failed(error) => Ok(Err((error, false))),
            CallOutcome::RetryAfter(pause, error) => {
                self.not_before = self.not_before.max(clock::now() + pause);
                Err(error)
            }
        }
    }
}
