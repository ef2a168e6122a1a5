//! The frontend's side of [`eddyline_protocol::sink_watch`].

use arrow::array::RecordBatch;
use eddyline_env::{clock, random, spawn};
use eddyline_ledger::MemoryReservation;
use eddyline_protocol::sink_watch::{SinkWatchCall, SinkWatchReply, SinkWatchRequest};
use eddyline_protocol::{Relation, chunk_bytes};
use eddyline_session::Frontend;
use eddyline_types::{Chunk, Error, JobId, Result, SqlState};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The same while waiting for the sink.
const WAIT_INTERVAL: Duration = Duration::from_millis(20);
/// How long a sink with a backlog may fail before the statement does.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(15);
/// Of the rows of one call, unless it has only one.
const RESEND_BYTES: usize = 1 << 20;

pub(super) struct SinkWatch {
    frontend: Frontend,
    job: JobId,
    token: u64,
    poll_at: clock::Instant,
    /// Key columns that nobody has taken yet.
    changed: Vec<RecordBatch>,
    memory: MemoryReservation,
}

impl Drop for SinkWatch {
    fn drop(&mut self) {
        let dml = self.frontend.dml().clone();
        let call =
            SinkWatchCall { job: self.job, token: self.token, request: SinkWatchRequest::End };
        spawn::task("end of a watch", async move { dml.watch_sink(call).await });
    }
}

fn not_ready(sink: &Relation, why: &str) -> Error {
    let message = format!("sink \"{}\" cannot be verified: {why}", sink.name);
    Error::user(SqlState::NOT_IN_PREREQUISITE_STATE, message)
}

impl SinkWatch {
    /// From now on, all keys that change are noted.
    pub async fn start(frontend: &Frontend, job: JobId, memory: MemoryReservation) -> Result<Self> {
        let (frontend, token, poll_at) = (frontend.clone(), random::next_u64(), clock::now());
        let watch = SinkWatch { frontend, job, token, poll_at, changed: Vec::new(), memory };
        watch.call(SinkWatchRequest::Start).await.map(|_| watch)
    }

    async fn call(&self, request: SinkWatchRequest) -> Result<SinkWatchReply> {
        let call = SinkWatchCall { job: self.job, token: self.token, request };
        self.frontend.dml().watch_sink(call).await
    }

    /// Fetches the keys that have changed until now. Not cancel-safe.
    pub async fn poll(&mut self) -> Result<SinkWatchReply> {
        loop {
            let mut reply = self.call(SinkWatchRequest::Poll).await?;
            if !reply.changed.is_empty() {
                self.memory.resize(self.memory.bytes() + reply.changed.len())?;
                let keys = chunk_bytes::decode(std::mem::take(&mut reply.changed))?;
                self.changed.push(keys.into_parts().0);
            }
            if !reply.has_more {
                self.poll_at = clock::now() + POLL_INTERVAL;
                return Ok(reply);
            }
        }
    }

    pub fn take_changed(&mut self) -> Vec<RecordBatch> {
        self.memory.record(0);
        std::mem::take(&mut self.changed)
    }

    /// Polls in the meantime.
    pub async fn during<T>(&mut self, work: impl Future<Output = Result<T>>) -> Result<T> {
        let mut work = std::pin::pin!(work);
        loop {
            if clock::now() >= self.poll_at {
                self.poll().await?;
            }
            let left = self.poll_at.saturating_duration_since(clock::now());
            if let Some(done) = clock::timeout(left, &mut work).await {
                return done;
            }
        }
    }

    /// Waits until the sink's log has all that queries have seen, and fetches its keys.
    pub async fn catch_up(&mut self, sink: &Relation) -> Result<()> {
        let coordinator = self.frontend.coordinator().clone();
        loop {
            let was_lagging = self.frontend.catalog().lag_of(self.job).is_some();
            self.during(coordinator.flush()).await?;
            let catalog = self.frontend.catalog();
            if catalog.with_inputs(&[sink.id]).iter().any(|id| catalog.hold_of(*id).is_some()) {
                return Err(not_ready(sink, "it waits for a captured table that is out of step"));
            }
            if !was_lagging && catalog.lag_of(self.job).is_none() {
                return self.poll().await.map(drop);
            }
            clock::sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until the target has all that is in the log, or was sent again.
    pub async fn wait_for_delivery(&mut self, sink: &Relation) -> Result<()> {
        let (mut end, mut worked_at) = (None, clock::now());
        loop {
            let reply = self.poll().await?;
            end = end.or((!reply.is_resending).then_some(reply.end));
            if end.is_some_and(|end| reply.delivered >= end) {
                return Ok(());
            }
            let catalog = self.frontend.catalog();
            let spec = catalog.relations.get(&sink.id).and_then(|sink| sink.spec());
            if spec.is_some_and(eddyline_connect::is_paused) {
                return Err(not_ready(sink, "it is paused, and has undelivered changes"));
            }
            match reply.error {
                Some(error) if worked_at.elapsed() > OUTAGE_TIMEOUT => {
                    let may_see = catalog.may_see_failure(&sink.owner, sink.id);
                    let detail =
                        if may_see { &error } else { eddyline_protocol::visibility::HIDDEN };
                    let hint = "If the target rejects a row, on_error = 'record' skips it.";
                    let error = not_ready(sink, "it cannot deliver its changes");
                    return Err(error.with_detail(detail).with_hint(hint));
                }
                Some(_) => {}
                None => worked_at = clock::now(),
            }
            clock::sleep(WAIT_INTERVAL).await;
        }
    }

    /// Logs puts, or with the weight -1 deletes. Their keys must be among none that a poll has
    /// fetched.
    pub async fn resend(&mut self, rows: &RecordBatch, weight: i64) -> Result<()> {
        let bytes = eddyline_types::chunk::slice_bytes(rows).max(1);
        let step = (rows.num_rows() * RESEND_BYTES / bytes).max(1);
        for start in (0..rows.num_rows()).step_by(step) {
            let part = rows.slice(start, step.min(rows.num_rows() - start));
            let weights = vec![weight; part.num_rows()].into();
            let mut bytes = Vec::new();
            chunk_bytes::encode(&Chunk::new(part, weights)?, &mut bytes)?;
            self.call(SinkWatchRequest::Resend(bytes)).await?;
        }
        Ok(())
    }
}
