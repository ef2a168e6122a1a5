//! Requests the embeddings of one operator in a background task. Outages are retried indefinitely and never delay a barrier.

use crate::shard_registry::ShardRegistry;
use eddyline_connect::{EmbeddingEndpoint, EmbeddingOutcome, with_hint};
use eddyline_env::clock::{self, Instant};
use eddyline_operators::EmbeddingQueue;
use eddyline_operators::models::embedding_queue::TextDigest;
use eddyline_protocol::{ConnectorSpec, Fragment, JobStatus, OperatorKind};
use eddyline_types::{Error, JobId, ObjectId, OperatorId, Result};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Opens the endpoint of a relation with the secrets that its options name.
pub type OpenEndpoint = Arc<dyn Fn(ObjectId, &ConnectorSpec) -> Result<EmbeddingEndpoint> + Send + Sync>;

/// Initial and maximum backoff; it doubles after each failure.
const BACKOFF_RANGE: [Duration; 2] = [Duration::from_millis(200), Duration::from_secs(10)];
/// A request that takes longer shows in the job's status.
const SLOW_REQUEST: Duration = Duration::from_secs(3);
/// If the endpoint rejects this text too, the options are at fault and not the rows.
const PROBE: &str = "test";

/// Serves one operator's embedding queue.
pub(crate) struct EmbeddingWorker {
    shard_registry: Arc<ShardRegistry>,
    job: JobId,
    spec: ConnectorSpec,
    queue: Arc<EmbeddingQueue>,
    /// Opened again after every failure: a secret may have been changed.
    endpoint: Option<EmbeddingEndpoint>,
    /// Earliest next request, set by the rate limit or by the endpoint.
    not_before: Instant,
    pause: Duration,
}

impl EmbeddingWorker {
    /// One for each operator of a fragment that needs embeddings, and their queues.
    pub fn of_fragment(
        shard_registry: &Arc<ShardRegistry>,
        job: JobId,
        fragment: &Fragment,
    ) -> (BTreeMap<OperatorId, Arc<EmbeddingQueue>>, Vec<EmbeddingWorker>) {
        let each = fragment.chain.iter().filter_map(|node| {
            let OperatorKind::Embed(embed) = &node.kind else { return None };
            let (shard_registry, spec, queue) = (shard_registry.clone(), embed.endpoint.clone(), Arc::<EmbeddingQueue>::default());
            Some((
                (node.id, queue.clone()),
                EmbeddingWorker { shard_registry, job, spec, queue, endpoint: None, not_before: clock::now(), pause: BACKOFF_RANGE[0] },
            ))
        });
        each.unzip()
    }

    /// Until all inputs are loaded, a row may pass a join or a filter that excludes it in the end. Its text must not be sent.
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
        let batch_size = EmbeddingEndpoint::batch_size(&self.spec);
        loop {
            // Texts accumulate while the rate limit delays the request.
            clock::sleep_until(self.not_before).await;
            let mut batches = vec![std::future::poll_fn(|cx| self.queue.poll_texts(batch_size, cx)).await];
            while let Some(mut batch) = batches.pop() {
                match self.attempt(&batch).await {
                    Ok(None) => {}
                    Ok(Some(error)) if batch.len() == 1 => self.answer([(batch[0].0, Err(error))]),
                    Ok(Some(_)) => batches.extend([batch.split_off(batch.len() / 2), batch]),
                    Err(error) => {
                        self.fail(&error);
                        batches.push(batch);
                    }
                }
            }
        }
    }

    fn answer(&self, answers: impl IntoIterator<Item = (TextDigest, Result<Vec<f32>>)>) {
        self.queue.answer(answers);
        self.shard_registry.wake(self.job, None);
    }

    fn fail(&mut self, error: &Error) {
        let reason = format!("embeddings are waiting: {}", with_hint(error));
        if self.queue.outage().as_ref() != Some(&reason) {
            tracing::warn!(job = %self.job, "{reason}");
        }
        self.queue.note_failure(clock::unix_millis());
        self.queue.set_outage(Some(reason));
        (self.endpoint, self.not_before) = (None, self.not_before.max(clock::now() + self.pause));
        self.pause = BACKOFF_RANGE[1].min(2 * self.pause);
    }

    /// Answers a batch, or returns why the endpoint rejects one or more of its texts.
    async fn attempt(&mut self, batch: &[(TextDigest, String)]) -> Result<Option<Error>> {
        let rejection = match self.request(&batch.iter().map(|(_, text)| text.as_str()).collect::<Vec<_>>()).await? {
            Ok(vectors) => {
                self.answer(batch.iter().map(|(digest, _)| *digest).zip(vectors.into_iter().map(Ok)));
                None
            }
            Err(rejection) => self.request(&[PROBE]).await?.map(|_| Some(rejection))?,
        };
        self.pause = BACKOFF_RANGE[0];
        self.queue.set_outage(None);
        Ok(rejection)
    }

    /// The inner error is a rejection of the request's body.
    async fn request(&mut self, texts: &[&str]) -> Result<Result<Vec<Vec<f32>>>> {
        clock::sleep_until(self.not_before).await;
        let endpoint =
            self.endpoint.take().map_or_else(|| (self.shard_registry.config().open_endpoint)(self.job.into(), &self.spec), Ok)?;
        self.not_before = clock::now() + endpoint.interval();
        let answer = {
            let mut request = std::pin::pin!(endpoint.embed(texts));
            match clock::timeout(SLOW_REQUEST, &mut request).await {
                Some(answer) => answer,
                None => {
                    self.queue.set_outage(Some(format!(
                        "embeddings are waiting: the endpoint takes more than {} s to answer",
                        SLOW_REQUEST.as_secs()
                    )));
                    request.await
                }
            }
        };
        self.endpoint = Some(endpoint);
        match answer? {
            EmbeddingOutcome::Vectors(vectors) => Ok(Ok(vectors)),
            EmbeddingOutcome::Rejected(error) => Ok(Err(error)),
            EmbeddingOutcome::RetryAfter(pause, error) => {
                self.not_before = self.not_before.max(clock::now() + pause);
                Err(error)
            }
        }
    }
}
