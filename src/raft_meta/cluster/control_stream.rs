//! The control stream: the leader's ordered commands to a compute node, and the node's events in
//! return.
//!
//! When the stream ends, the leader reschedules the node's shards. The node keeps them for a while,
//! and offers them to the next leader that it finds: see `follower` and `coordinator::adoption`.

use crate::driver::NodeEvent;
use crate::raft::RaftNode;
use async_trait::async_trait;
use bytes::Bytes;
use eddyline_env::clock;
use eddyline_protocol::control::{BuildRequest, ExecutorEvent, ShardExecutor};
use eddyline_protocol::{Barrier, codec};
use eddyline_rpc::{RpcStream, SendHalf};
use eddyline_types::{Error, JobId, NodeId, Result};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

/// How long a leader that cannot confirm its term waits to be deposed, before it reports a lost node.
const DEPOSITION_WAIT: Duration = Duration::from_secs(1);
/// How long a send may make no progress.
const SEND_TIMEOUT: Duration = Duration::from_secs(20);

/// From leader to node; mirrors [`ShardExecutor`].
#[derive(Serialize, Deserialize)]
pub(super) enum ControlRequest {
    Build {
        id: u64,
        build: BuildRequest,
    },
    Inject {
        attempt: u64,
        jobs: Vec<JobId>,
        barrier: Barrier,
    },
    CancelJobs {
        jobs: Vec<JobId>,
    },
    Reset {
        id: u64,
        jobs: Vec<JobId>,
    },
    /// This and the next are sent only to a node that has made an offer, which this one answers.
    Adopt {
        lead: u64,
        jobs: Vec<JobId>,
    },
    InjectResumable {
        attempt: u64,
        jobs: Vec<JobId>,
        barrier: Barrier,
        hosts: u32,
    },
}

/// From node to leader.
#[derive(Serialize, Deserialize)]
pub(super) enum ControlResponse {
    Event(ExecutorEvent),
    /// A build or reset ended.
    Done {
        id: u64,
        error: Option<Error>,
    },
}

pub(super) async fn send<T: Serialize>(to: &SendHalf<'_>, message: &T) -> Result<()> {
    to.send_long(&[&codec::encode(message)?], SEND_TIMEOUT).await
}

pub(super) async fn next<T: DeserializeOwned>(
    from: &mut eddyline_rpc::ReceiveHalf<'_>,
) -> Result<Option<T>> {
    from.next_long().await?.map(|bytes| codec::decode(&bytes)).transpose()
}

/// The leader's proxy for a node's executor.
struct RemoteExecutor {
    orders: mpsc::UnboundedSender<ControlRequest>,
    answers: Arc<Mutex<PendingResponses>>,
}

#[derive(Default)]
struct PendingResponses {
    last: u64,
    waiting: BTreeMap<u64, oneshot::Sender<Result<()>>>,
}

impl RemoteExecutor {
    async fn order(&self, make: impl FnOnce(u64) -> ControlRequest) -> Result<()> {
        let (sender, answer) = oneshot::channel();
        let order = {
            let mut answers = self.answers.lock();
            answers.last += 1;
            let id = answers.last;
            answers.waiting.insert(id, sender);
            make(id)
        };
        let gone = || Error::unavailable("the compute node is unavailable");
        self.orders.send(order).map_err(|_| gone())?;
        tokio::select! {
            biased;
            answer = answer => answer.map_err(|_| gone())?,
            () = self.orders.closed() => Err(gone()),
        }
    }
}

#[async_trait]
impl ShardExecutor for RemoteExecutor {
    async fn build(&self, build: BuildRequest) -> Result<()> {
        self.order(|id| ControlRequest::Build { id, build }).await
    }

    fn inject(&self, attempt: u64, jobs: Arc<[JobId]>, barrier: Barrier) {
        // A closed stream is reported separately as a lost node.
        let _ = self.orders.send(ControlRequest::Inject { attempt, jobs: jobs.to_vec(), barrier });
    }

    fn inject_resumable(&self, attempt: u64, jobs: Arc<[JobId]>, barrier: Barrier, hosts: u32) {
        if hosts == 0 {
            return self.inject(attempt, jobs, barrier);
        }
        let jobs = jobs.to_vec();
        let _ = self.orders.send(ControlRequest::InjectResumable { attempt, jobs, barrier, hosts });
    }

    fn adopt(&self, lead: u64, jobs: Vec<JobId>) {
        let _ = self.orders.send(ControlRequest::Adopt { lead, jobs });
    }

    fn cancel_jobs(&self, jobs: &[JobId]) {
        let _ = self.orders.send(ControlRequest::CancelJobs { jobs: jobs.to_vec() });
    }

    async fn reset(&self, jobs: Vec<JobId>) {
        // A node that is gone has no shards.
        let _ = self.order(|id| ControlRequest::Reset { id, jobs }).await;
    }
}

/// The leader's side of the stream.
pub(crate) async fn serve(
    raft: &RaftNode,
    nodes: &mpsc::UnboundedSender<NodeEvent>,
    node: NodeId,
    has_offer: bool,
    stream: &mut RpcStream,
) -> Result<()> {
    let (sending, mut receiving) = stream.split();
    // An empty message confirms that this node is the leader.
    sending.send(Bytes::new(), SEND_TIMEOUT).await?;
    let left = || Error::unavailable("the node has left");
    let offer = if has_offer { Some(next(&mut receiving).await?.ok_or_else(left)?) } else { None };
    let (orders, mut queue) = mpsc::unbounded_channel();
    let answers: Arc<Mutex<PendingResponses>> = Arc::default();
    let executor: Arc<dyn ShardExecutor> =
        Arc::new(RemoteExecutor { orders, answers: answers.clone() });
    let connection = Arc::downgrade(&executor);
    let deposed = || Error::unavailable("this node is no longer the meta leader");
    nodes.send(NodeEvent::Up { node, executor, offer }).map_err(|_| deposed())?;
    let send_orders = async {
        // Ends when the leader drops the node's executor.
        while let Some(order) = queue.recv().await {
            send(&sending, &order).await?;
        }
        Err(deposed())
    };
    let listen = async {
        while let Some(said) = next(&mut receiving).await? {
            match said {
                ControlResponse::Event(event) => {
                    nodes.send(NodeEvent::Reported { node, event }).map_err(|_| deposed())?
                }
                ControlResponse::Done { id, error } => {
                    if let Some(answer) = answers.lock().waiting.remove(&id) {
                        let _ = answer.send(error.map_or(Ok(()), Err));
                    }
                }
            }
        }
        Err(left())
    };
    let result: Result<()> = tokio::select! {
        result = send_orders => result,
        result = listen => result,
    };
    let error = result.as_ref().err().cloned().unwrap_or_else(deposed);
    // The node may have left for the next leader, which will adopt the shards that this one would
    // now reset on the other nodes.
    let confirmed = async {
        if raft.read_index().await.is_err() {
            nodes.closed().await;
        }
    };
    clock::timeout(DEPOSITION_WAIT, confirmed).await;
    let _ = nodes.send(NodeEvent::Down { node, connection, error });
    result
}
