//! Makes the external calls of one operator in a background task. Outages are retried indefinitely
//! and never delay a barrier.
//!
//! A batch that fails while a probe succeeds is halved until the row at fault is alone. That row
//! then waits apart from the others. Each request in flight is settled when it ends, so a slow one
//! holds only its own place.

use crate::shard_registry::ShardRegistry;
use arrow::array::ArrayRef;
use eddyline_connect::{CallBudget, CallOutcome, ExternalFunction, with_hint};
use eddyline_env::backoff::Backoff;
use eddyline_env::clock::{self, Instant};
use eddyline_operators::external::queue::{CallDigest, CallQueue, PendingCall};

use eddyline_protocol::{ConnectorSpec, Fragment, JobStatus};
use eddyline_types::{Error, JobId, ObjectId, OperatorId, Result};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Opens the endpoint of a relation with the secrets that its options name.
pub type OpenEndpoint =
    Arc<dyn Fn(ObjectId, &ConnectorSpec) -> Result<Arc<dyn ExternalFunction>> + Send + Sync>;

/// Initial and maximum backoff; it doubles after each failure.
const BACKOFF: Backoff = Backoff::from_millis(200, 10_000);
/// A request that takes longer shows in the job's status.
const SLOW_REQUEST: Duration = Duration::from_secs(3);
/// How often an exhausted budget is checked: its period follows the wall clock, and the calls may
/// be withdrawn.
const BUDGET_POLL: Duration = Duration::from_millis(250);
/// A row on which a working endpoint fails so often counts as rejected.
const MAX_FAILURES: u32 = 6;
/// A rejection is believed when it repeats: gateways also answer 400 for passing faults.
const MAX_REJECTIONS: u32 = 2;
/// The start of the job's status during an outage.
const WAITING: &str = "model calls are waiting";

/// Calls that are sent together.
struct CallBatch {
    calls: Vec<PendingCall>,
    /// How often a working endpoint has failed on just these.
    failures: u32,
    /// Why their last request has failed, and whether it was a rejection. The next request is then
    /// a probe.
    fault: Option<(Error, bool)>,
}

/// Serves one operator's queue.
pub(crate) struct CallWorker {
    shard_registry: Arc<ShardRegistry>,
    job: JobId,
    spec: ConnectorSpec,
    queue: Arc<CallQueue>,
    /// Opened again after every failure: a secret may have been changed.
    function: Option<Arc<dyn ExternalFunction>>,
    /// These two are as the function had them when it was last opened.
    concurrency: usize,
    budget: Option<CallBudget>,
    /// Earliest next request, set by the rate limit or by the endpoint.
    not_before: Instant,
    backoff: Backoff,
    /// The end of the last backoff.
    paused_until: Instant,
    /// A stack of what is to be sent before any new call.
    batches: Vec<CallBatch>,
    /// Single calls that have failed, by the time of their next attempt.
    suspects: BTreeMap<(Instant, CallDigest), CallBatch>,
}

/// Sends a batch, or the probe that it waits for.
async fn send(
    function: Arc<dyn ExternalFunction>,
    queue: Arc<CallQueue>,
    batch: CallBatch,
) -> (CallBatch, Result<CallOutcome>) {
    let column = |at: usize| {
        arrow::compute::concat(&Vec::from_iter(
            batch.calls.iter().map(|call| call.arguments[at].as_ref()),
        ))
    };
    let arguments = if batch.fault.is_some() {
        Ok(function.probe())
    } else {
        (0..batch.calls[0].arguments.len()).map(column).collect()
    };
    let arguments = match arguments {
        Ok(arguments) => arguments,
        Err(error) => return (batch, Err(error.into())),
    };
    let mut request = function.call(&arguments);
    if let Some(outcome) = clock::timeout(SLOW_REQUEST, &mut request).await {
        return (batch, outcome);
    }
    if queue.failing_since().is_none() {
        queue.set_outage(Some(format!(
            "{WAITING}: the endpoint takes more than {} s to answer",
            SLOW_REQUEST.as_secs()
        )));
    }
    (batch, request.await)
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
                concurrency: 1,
                budget: None,
                not_before: clock::now(),
                backoff: BACKOFF,
                paused_until: clock::now(),
                batches: Vec::new(),
                suspects: BTreeMap::new(),
            };
            Some(((node.id, worker.queue.clone()), worker))
        });
        each.unzip()
    }

    /// Until all inputs are loaded, a row may pass a join or a filter that excludes it in the end.
    /// Its arguments must not be sent.
    async fn wait_for_backfill(&self) {
        let mut catalog = self.shard_registry.config().catalog.clone();
        // An error means that the node is stopping.
        if catalog
            .wait_for(|catalog| {
                catalog.jobs.get(&self.job).is_some_and(|job| job.status != JobStatus::Creating)
            })
            .await
            .is_ok()
        {
            self.queue.open();
            self.shard_registry.wake(self.job);
        }
    }

    pub async fn run(mut self) {
        self.wait_for_backfill().await;
        let mut in_flight = FuturesUnordered::new();
        loop {
            let count = in_flight.len();
            tokio::select! {
                biased;
                Some((batch, outcome)) = in_flight.next() => self.settle(batch, outcome),
                (function, batch) = self.next_request(count), if count < self.concurrency => {
                    self.not_before = clock::now() + function.interval();
                    in_flight.push(send(function, self.queue.clone(), batch));
                }
            }
        }
    }

    /// Waits until there is something to send and the limits allow it. Cancelling it loses nothing.
    async fn next_request(&mut self, in_flight: usize) -> (Arc<dyn ExternalFunction>, CallBatch) {
        loop {
            // Calls accumulate while the rate limit delays the request.
            clock::sleep_until(self.not_before).await;
            if in_flight == 0
                && self.batches.is_empty()
                && self.suspects.is_empty()
                && !self.queue.has_calls()
            {
                self.queue.set_outage(None);
            }
            self.wait_for_calls().await;
            match self.function() {
                Err(error) => self.fail(&error),
                Ok(_) if !self.check_budget(in_flight) => clock::sleep(BUDGET_POLL).await,
                Ok(function) => match self.take_batch(function.batch_size()) {
                    Some(batch) => return (function, batch),
                    None => continue,
                },
            }
        }
    }

    async fn wait_for_calls(&self) {
        let new = std::future::poll_fn(|cx| self.queue.poll_has_calls(cx));
        match self.suspects.first_key_value() {
            _ if !self.batches.is_empty() => {}
            Some(((due, _), _)) => {
                let _ = clock::timeout(due.saturating_duration_since(clock::now()), new).await;
            }
            None => new.await,
        }
    }

    fn take_batch(&mut self, size: usize) -> Option<CallBatch> {
        let suspect = || {
            self.suspects
                .first_entry()
                .filter(|first| first.key().0 <= clock::now())
                .map(|first| first.remove())
        };
        let mut batch = self.batches.pop().or_else(suspect).unwrap_or_else(|| CallBatch {
            calls: self.queue.take_calls(size),
            failures: 0,
            fault: None,
        });
        self.queue.drop_withdrawn(&mut batch.calls);
        (!batch.calls.is_empty()).then_some(batch)
    }

    /// Whether the budget allows another request. The job's status shows if it does not.
    fn check_budget(&self, in_flight: usize) -> bool {
        // A probe takes the place of the failed request, which is not charged.
        let is_probe = self.batches.last().is_some_and(|batch| batch.fault.is_some());
        let Some(budget) = self.budget.filter(|_| !is_probe) else { return true };
        let now_ms = clock::unix_millis();
        let used = self.queue.usage().in_period(budget.period_start_ms(now_ms));
        match budget.exhausted(used.requests + in_flight as u64, used.tokens, now_ms) {
            None if self.queue.is_over_budget() => self.queue.set_outage(None),
            None => {}
            Some(limit) if in_flight == 0 => {
                self.report(format!("the budget for model calls is exhausted: {limit}"));
                self.queue.set_over_budget();
                return false;
            }
            // A request in flight may yet turn out to be free.
            Some(_) => return false,
        }
        true
    }

    fn settle(&mut self, mut batch: CallBatch, outcome: Result<CallOutcome>) {
        let results = match outcome {
            Ok(CallOutcome::Results(results)) => Ok(results),
            Ok(CallOutcome::Metered { result, tokens }) => {
                if let Some(budget) = self.budget {
                    self.queue.charge(budget.period_start_ms(clock::unix_millis()), tokens);
                }
                result
            }
            Ok(CallOutcome::Rejected(error)) if batch.fault.is_none() => {
                return self.probe_after(batch, error, true);
            }
            Ok(CallOutcome::Failed(error)) if batch.fault.is_none() => {
                return self.probe_after(batch, error, false);
            }
            Ok(CallOutcome::RetryAfter(pause, error)) => {
                self.retry(batch, &error);
                self.paused_until = self.paused_until.max(clock::now() + pause);
                self.not_before = self.not_before.max(self.paused_until);
                return;
            }
            Ok(CallOutcome::Rejected(error) | CallOutcome::Failed(error)) | Err(error) => {
                return self.retry(batch, &error);
            }
        };
        self.backoff.reset();
        // A request that was sent with this one may have paused the others.
        if self.paused_until <= clock::now() {
            self.queue.set_outage(None);
        }
        match batch.fault.take() {
            Some((error, is_rejection)) => self.isolate(batch, error, is_rejection),
            None => {
                let result = |row: usize| results.clone().map(|results| results.slice(row, 1));
                self.answer(
                    batch.calls.iter().enumerate().map(|(row, call)| (call.digest, result(row))),
                );
            }
        }
    }

    /// Takes a batch that may be at fault. A probe after a backoff would blame it for an outage
    /// that has ended since.
    fn probe_after(&mut self, batch: CallBatch, error: Error, is_rejection: bool) {
        let fault = (self.paused_until <= clock::now()).then_some((error, is_rejection));
        self.batches.push(CallBatch { fault, ..batch });
    }

    /// Takes a batch that has met an outage.
    fn retry(&mut self, batch: CallBatch, error: &Error) {
        self.batches.push(batch);
        self.fail(error);
    }

    /// Takes a batch on which a working endpoint has failed.
    fn isolate(
        &mut self,
        CallBatch { mut calls, failures, .. }: CallBatch,
        error: Error,
        is_rejection: bool,
    ) {
        if calls.len() > 1 {
            self.batches.extend([calls.split_off(calls.len() / 2), calls].map(|calls| CallBatch {
                calls,
                failures,
                fault: None,
            }));
        } else if failures + 1 >= if is_rejection { MAX_REJECTIONS } else { MAX_FAILURES } {
            self.answer([(calls[0].digest, Err(error))]);
        } else {
            let time = clock::now() + BACKOFF.after(failures);
            self.suspects.insert(
                (time, calls[0].digest),
                CallBatch { calls, failures: failures + 1, fault: None },
            );
        }
    }

    fn answer(&self, answers: impl IntoIterator<Item = (CallDigest, Result<ArrayRef>)>) {
        self.queue.answer(answers);
        self.shard_registry.wake(self.job);
    }

    /// Shows the job as stalled.
    fn report(&self, reason: String) {
        if self.queue.outage().as_ref() != Some(&reason) {
            tracing::warn!(job = %self.job, "{reason}");
        }
        self.queue.note_failure(clock::unix_millis());
        self.queue.set_outage(Some(reason));
    }

    fn fail(&mut self, error: &Error) {
        self.report(format!("{WAITING}: {}", with_hint(error)));
        self.function = None;
        self.batches.iter_mut().for_each(|batch| batch.fault = None);
        // Requests that fail together count once.
        if self.paused_until <= clock::now() {
            self.paused_until = clock::now() + self.backoff.next_pause();
        }
        self.not_before = self.not_before.max(self.paused_until);
    }

    fn function(&mut self) -> Result<Arc<dyn ExternalFunction>> {
        let open = || (self.shard_registry.config().open_endpoint)(self.job.into(), &self.spec);
        let function = self.function.clone().map_or_else(open, Ok)?;
        (self.concurrency, self.budget) = (function.concurrency(), function.budget());
        Ok(self.function.insert(function).clone())
    }
}
