//! A compute node's side of the control stream: it executes the leader's commands, and keeps its
//! shards through an election.

use super::control_stream::{ControlRequest, ControlResponse, next, send};
use super::leader::LeaderClient;
use super::method;
use crate::MetaHandle;
use crate::shard_offer::ShardOffer;
use crate::shard_tasks::ShardTasks;
use eddyline_env::clock::{self, Instant};
use eddyline_protocol::codec;
use eddyline_protocol::control::{ExecutorEvent, ShardExecutor};
use eddyline_rpc::RpcStream;
use eddyline_types::{Error, JobId, NodeId, Result};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

/// How long a node searches for a leader before it logs the failure and retries.
const FIND_LEADER_TIMEOUT: Duration = Duration::from_secs(10);
const PRUNE_INTERVAL: Duration = Duration::from_millis(500);

/// Executes the commands of whichever node leads.
pub struct LeaderFollower {
    leader: Arc<LeaderClient>,
    meta: MetaHandle,
    node: NodeId,
    tasks: ShardTasks,
    events: mpsc::UnboundedReceiver<ExecutorEvent>,
    offer: Mutex<ShardOffer>,
    /// When it ends its shards, unless a leader has adopted them.
    orphaned_until: Option<Instant>,
}

impl LeaderFollower {
    pub fn new(
        leader: Arc<LeaderClient>,
        meta: MetaHandle,
        node: NodeId,
        executor: Arc<dyn ShardExecutor>,
        events: mpsc::UnboundedReceiver<ExecutorEvent>,
    ) -> Self {
        let tasks = ShardTasks::new(executor);
        let offer = Mutex::default();
        LeaderFollower { leader, meta, node, tasks, events, offer, orphaned_until: None }
    }

    /// Reconnects until it is dropped.
    pub async fn run(mut self) {
        loop {
            // A leader of the last release takes no offers.
            let makes_offer = !self.meta.catalog().is_upgrading();
            match self.session(makes_offer).await {
                Ok(()) => tracing::info!("the meta leader closed the control stream"),
                Err(error) => tracing::info!(%error, "lost connection to the meta leader"),
            }
            self.tasks.executor.orphan();
            let now = clock::now();
            let until = *self.orphaned_until.get_or_insert(now + self.meta.node_timeout());
            if !makes_offer || until <= now {
                self.keep_only(&[]).await;
            }
        }
    }

    async fn keep_only(&mut self, kept: &[JobId]) {
        self.orphaned_until = None;
        let offer = self.offer.get_mut();
        let mut ended = Vec::from_iter(offer.jobs.keys().copied());
        ended.retain(|job| kept.binary_search(job).is_err());
        offer.forget(&ended);
        self.tasks.stop_except(kept).await;
        // Discard the events of stopped shards.
        while kept.is_empty() && self.events.try_recv().is_ok() {}
    }

    async fn session(&mut self, makes_offer: bool) -> Result<()> {
        let method =
            if makes_offer { method::CONTROL_STREAM_WITH_OFFER } else { method::CONTROL_STREAM };
        let now = clock::now();
        let wait =
            self.orphaned_until.map_or(FIND_LEADER_TIMEOUT, |until| until.duration_since(now));
        let leader = self.leader.clone();
        let (mut stream, address) =
            leader.open(method, codec::encode(&self.node)?.into(), wait).await?;
        tracing::info!(node = %self.node, "connected to the meta leader");
        let replaced = async {
            leader.moved_from(&address).await;
            Error::unavailable("the meta leader has changed")
        };
        let mut replaced = std::pin::pin!(replaced);
        let (lead, jobs) = tokio::select! {
            error = &mut replaced => return Err(error),
            adopted = self.offer_shards(&mut stream), if makes_offer => adopted?,
            () = std::future::ready(()), if !makes_offer => (0, Vec::new()),
        };
        self.keep_only(&jobs).await;
        self.tasks.executor.adopt(lead, jobs);
        tokio::select! {
            error = replaced => Err(error),
            result = self.serve(&mut stream) => result,
        }
    }

    /// Returns the coordinator's number, and the jobs that it has adopted, ascending.
    async fn offer_shards(&self, stream: &mut RpcStream) -> Result<(u64, Vec<JobId>)> {
        let (sending, mut receiving) = stream.split();
        let offer = self.offer.lock().clone();
        send(&sending, &offer).await?;
        match next(&mut receiving).await? {
            Some(ControlRequest::Adopt { lead, jobs }) => Ok((lead, jobs)),
            _ => Err(Error::unavailable("the meta leader did not answer the offer of shards")),
        }
    }

    async fn serve(&mut self, stream: &mut RpcStream) -> Result<()> {
        let LeaderFollower { meta, tasks, events, offer, .. } = self;
        let offer = &*offer;
        let (sending, mut receiving) = stream.split();
        let (done, mut answers) = mpsc::unbounded_channel();
        let obey = async {
            while let Some(request) = next(&mut receiving).await? {
                execute(request, tasks, &mut offer.lock(), &done)?;
            }
            Ok(())
        };
        let tell = async {
            loop {
                let response = tokio::select! {
                    Some(event) = events.recv() => {
                        offer.lock().note_event(&event);
                        ControlResponse::Event(event)
                    }
                    Some(answer) = answers.recv() => answer,
                    // The engine has ended.
                    else => return Ok(()),
                };
                send(&sending, &response).await?;
            }
        };
        let prune = async {
            loop {
                clock::sleep(PRUNE_INTERVAL).await;
                offer.lock().prune(&meta.state());
            }
        };
        tokio::select! {
            result = obey => result,
            result = tell => result,
            never = prune => never,
        }
    }
}

fn execute(
    request: ControlRequest,
    tasks: &mut ShardTasks,
    offer: &mut ShardOffer,
    done: &mpsc::UnboundedSender<ControlResponse>,
) -> Result<()> {
    let respond = |id| {
        let done = done.clone();
        move |result: Result<()>| drop(done.send(ControlResponse::Done { id, error: result.err() }))
    };
    match request {
        ControlRequest::Build { id, build } => {
            offer.note_build(&build);
            tasks.build(build, respond(id));
        }
        ControlRequest::Inject { attempt, jobs, barrier } => {
            offer.note_barrier(attempt, &jobs, &barrier, 0);
            tasks.executor.inject(attempt, jobs.into(), barrier);
        }
        ControlRequest::InjectResumable { attempt, jobs, barrier, hosts } => {
            offer.note_barrier(attempt, &jobs, &barrier, hosts);
            tasks.executor.inject(attempt, jobs.into(), barrier);
        }
        ControlRequest::CancelJobs { jobs } => {
            offer.note_cancelled(&jobs);
            tasks.executor.cancel_jobs(&jobs);
        }
        ControlRequest::Reset { id, jobs } => {
            offer.forget(&jobs);
            tasks.reset(jobs, respond(id));
        }
        ControlRequest::Adopt { .. } => return Err(Error::internal("no shards were offered")),
    }
    Ok(())
}
