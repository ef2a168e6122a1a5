//! Calls the function of one operator, and decides how long barriers wait for it.
//!
//! They wait while the function keeps returning. They pass when it is unavailable, when one call
//! takes long, or when rows are stopped repeatedly, so that a faulty function delays only its own
//! view.

use crate::shard_registry::ShardRegistry;
use eddyline_env::backoff::Backoff;
use eddyline_env::clock::{self, Instant};
use eddyline_operators::functions::channel::{FunctionChannel, FunctionRequest};
use eddyline_protocol::function::{CallResults, Routine};
use eddyline_protocol::{Fragment, JobStatus, OperatorKind};
use eddyline_types::{Error, JobId, OperatorId, Result};
use eddyline_udf::{CallProgress, Caller, FailurePolicy};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

/// How long a barrier waits for one call.
const PATIENCE: Duration = Duration::from_secs(5);
/// The same for a function that has stalled within `FAULT_MEMORY`.
const SHORT_PATIENCE: Duration = Duration::from_secs(1);
const FAULT_MEMORY: Duration = Duration::from_secs(60);
const WATCH_INTERVAL: Duration = Duration::from_millis(100);
/// Initial and maximum backoff; it doubles after each failure.
const BACKOFF: Backoff = Backoff::from_millis(200, 5000);

pub(crate) struct FunctionCaller {
    shard_registry: Arc<ShardRegistry>,
    job: JobId,
    routine: Arc<Routine>,
    channel: Arc<FunctionChannel>,
    last_stop: Option<Instant>,
    last_stall: Option<Instant>,
}

fn is_recent(time: Option<Instant>) -> bool {
    time.is_some_and(|time| clock::now() < time + FAULT_MEMORY)
}

impl FunctionCaller {
    /// One for each operator of a fragment that calls a function, and their channels.
    pub fn of_fragment(
        shard_registry: &Arc<ShardRegistry>,
        job: JobId,
        fragment: &Fragment,
    ) -> (BTreeMap<OperatorId, Arc<FunctionChannel>>, Vec<FunctionCaller>) {
        let each = fragment.chain.iter().filter_map(|node| {
            let OperatorKind::FunctionCall(call) = &node.kind else { return None };
            let (shard_registry, routine, channel) =
                (shard_registry.clone(), Arc::new(call.routine.clone()), Arc::default());
            let caller = FunctionCaller {
                shard_registry,
                job,
                routine,
                channel,
                last_stop: None,
                last_stall: None,
            };
            Some(((node.id, caller.channel.clone()), caller))
        });
        each.unzip()
    }

    pub async fn run(mut self) {
        let (channel, mut generation, mut request) = (self.channel.clone(), 0, None);
        loop {
            let open: Option<FunctionRequest> = request.take();
            let serve = async {
                if let Some(open) = open
                    && channel.answer(generation, self.results(&open, generation).await)
                {
                    self.shard_registry.wake(self.job);
                }
                std::future::pending().await
            };
            (generation, request) = tokio::select! {
                biased;
                next = poll_fn(|cx| channel.poll_request(generation, cx)) => next,
                never = serve => never,
            };
        }
    }

    fn stall(&self, generation: u64, reason: String) {
        if self.channel.current_stall().is_none_or(|stall| stall.reason != reason) {
            tracing::warn!(job = %self.job, "{reason}");
        }
        self.channel.stall(generation, reason, clock::unix_millis());
    }

    /// Repeats a request until it is answered.
    async fn results(&mut self, request: &FunctionRequest, generation: u64) -> CallResults {
        let mut backoff = BACKOFF;
        loop {
            match self.attempt(request, generation).await {
                Ok(results) => return results,
                Err(error) => self.stall(generation, eddyline_connect::with_hint(&error)),
            }
            backoff.pause().await;
        }
    }

    /// Whether one call has taken too long. A new view is complete when CREATE returns, unless its
    /// function fails.
    fn is_overdue(&self, waited: Duration) -> bool {
        let catalog = self.shard_registry.config().catalog.borrow();
        let is_running =
            catalog.jobs.get(&self.job).is_some_and(|job| job.status != JobStatus::Creating);
        if is_recent(self.last_stall) {
            waited > SHORT_PATIENCE
        } else {
            is_running && waited > PATIENCE
        }
    }

    /// The job's owner.
    fn caller(&self) -> Result<Caller> {
        let catalog = self.shard_registry.config().catalog.borrow();
        let relation = catalog.relations.get(&self.job.into());
        let relation = relation
            .ok_or_else(|| Error::unavailable("this node's catalog does not have the job yet"))?;
        Ok(Caller::job(&catalog, &relation.owner))
    }

    async fn attempt(&mut self, request: &FunctionRequest, generation: u64) -> Result<CallResults> {
        let (progress, name) =
            (Arc::new(CallProgress::default()), self.routine.function.name.clone());
        let mut call = eddyline_udf::call(
            self.routine.clone(),
            self.caller()?,
            request.arguments.clone(),
            request.rows,
            FailurePolicy::Isolate,
            progress.clone(),
        );
        let (mut steps, mut stops, mut since) = (0, 0, clock::now());
        let results = loop {
            let results = clock::timeout(WATCH_INTERVAL, &mut call).await;
            let new_stops = progress.stops() - std::mem::replace(&mut stops, progress.stops());
            let is_repeated = new_stops > u64::from(!is_recent(self.last_stop));
            self.last_stop = self.last_stop.max((new_stops > 0).then(clock::now));
            if let Some(results) = results {
                self.last_stall = self.last_stall.max(is_repeated.then(clock::now));
                break results?;
            }
            if std::mem::replace(&mut steps, progress.steps()) != steps
                || progress.is_loading() && !is_recent(self.last_stall)
            {
                since = clock::now();
            }
            let reason = match () {
                () if is_repeated => {
                    format!("function {name} is stopped for one row after another")
                }
                () if self.is_overdue(clock::now() - since) => {
                    format!("function {name} takes long to return")
                }
                () => continue,
            };
            self.last_stall = Some(clock::now());
            self.stall(generation, reason);
        };
        match results.errors.iter().find(|(row, _)| request.retractions.binary_search(row).is_ok())
        {
            Some((_, error)) => Err(Error::unavailable(format!(
                "a row's result cannot be computed again for its retraction: {}",
                error.message()
            ))
            .with_hint("Replace the function by one that is not declared IMMUTABLE.")),
            None => Ok(results),
        }
    }
}
