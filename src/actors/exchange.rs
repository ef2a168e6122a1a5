//! Network exchange: one ordered link to each node carries the messages for its shards.
//!
//! A link is an RPC stream. A chunk holds its credit on the sender until the receiver has consumed
//! it. Barriers need no credit, and one for many channels is sent once. A broken link is not
//! reconnected: messages in flight are lost, so every job that uses it fails and its rebuild opens
//! a new link. Messages carry the receiver's build attempt, so those for an earlier build are
//! discarded.

use crate::chain::ShardFailure;
use crate::credit::CreditPermit;
use crate::message::{ChannelMessage, InjectedBarrier, MailboxMessage, ShardAddress};
use crate::shard_registry::ShardRegistry;
use bytes::{Buf, Bytes};
use eddyline_env::{clock, spawn};
use eddyline_protocol::watermark::Watermark;
use eddyline_protocol::{Barrier, chunk_bytes, codec};
use eddyline_rpc::{ReceiveHalf, RpcPeer, RpcStream, SendHalf};
use eddyline_types::{Error, JobId, NodeId, Result, ShardId};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::mpsc;

/// RPC method number of the exchange stream.
pub const EXCHANGE: u32 = 0x200;
/// How long a send may make no progress.
const SEND_TIMEOUT: Duration = Duration::from_secs(20);
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);

/// Resolves node ids to RPC peers.
pub trait PeerDirectory: Send + Sync {
    /// `None` if the node is unknown.
    fn peer(&self, node: NodeId) -> Option<RpcPeer>;
}

/// The directory of a standalone server.
pub struct NoPeers;

impl PeerDirectory for NoPeers {
    fn peer(&self, _: NodeId) -> Option<RpcPeer> {
        None
    }
}

/// Identifies a shard across nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RemoteShardId {
    /// The build attempt that created it.
    pub built_by: u64,
    pub shard: ShardId,
}

/// Precedes the payload of each message.
#[derive(Debug, Serialize, Deserialize)]
enum ExchangeHeader {
    /// Rows follow.
    Chunk { to: RemoteShardId, channel: u32, number: u64 },
    /// A barrier for many channels.
    Barrier { to: Vec<(RemoteShardId, u32)>, attempt: u64, barrier: Barrier },
    /// These chunks were consumed.
    Acks(Vec<u64>),
    /// The watermarks of the next barrier.
    Watermarks { to: RemoteShardId, channel: u32, watermarks: Vec<Watermark> },
}

/// All links of a node.
pub struct RemoteExchange {
    directory: Arc<dyn PeerDirectory>,
    links: Mutex<BTreeMap<NodeId, Arc<ExchangeLink>>>,
}

/// One direction to one node.
struct ExchangeLink {
    queue: mpsc::UnboundedSender<(RemoteShardId, u32, ChannelMessage)>,
    /// Jobs that use the link, with their number of routes; `None`: the link is broken.
    jobs: Mutex<Option<BTreeMap<JobId, usize>>>,
}

/// The address of a shard on another node.
struct RemoteShard {
    link: Arc<ExchangeLink>,
    shard_registry: Weak<ShardRegistry>,
    job: JobId,
    address: RemoteShardId,
}

impl ShardAddress for RemoteShard {
    fn post(&self, input: MailboxMessage) {
        let MailboxMessage::Deliver { channel, message } = input else { return };
        // A job that was being built when the link broke has not been reported as failed yet.
        if self.link.queue.send((self.address, channel, message)).is_err()
            && let Some(shard_registry) = self.shard_registry.upgrade()
        {
            shard_registry.failed(
                self.job,
                &link_failure(Error::unavailable("connection to a compute node was lost")),
            );
        }
    }
}

/// Unregisters the route, so that a later link failure does not affect a removed job.
impl Drop for RemoteShard {
    fn drop(&mut self) {
        let mut jobs = self.link.jobs.lock();
        let Some(jobs) = jobs.as_mut() else { return };
        if let Some(ways) = jobs.get_mut(&self.job) {
            *ways -= 1;
            if *ways == 0 {
                jobs.remove(&self.job);
            }
        }
    }
}

fn link_failure(error: Error) -> ShardFailure {
    ShardFailure { operator: "Exchange".into(), error }
}

impl RemoteExchange {
    pub fn new(directory: Arc<dyn PeerDirectory>) -> Self {
        RemoteExchange { directory, links: Mutex::default() }
    }

    /// The address of a remote shard, for use by the job's local shards.
    pub fn post(
        &self,
        shard_registry: &Arc<ShardRegistry>,
        node: NodeId,
        job: JobId,
        address: RemoteShardId,
    ) -> Result<Arc<dyn ShardAddress>> {
        let mut links = self.links.lock();
        let joins = |link: &&Arc<ExchangeLink>| {
            link.jobs.lock().as_mut().map(|jobs| *jobs.entry(job).or_default() += 1).is_some()
        };
        let usable = links.get(&node).filter(joins).cloned();
        let link = match usable {
            Some(link) => link,
            None => {
                let peer = self.directory.peer(node).ok_or_else(|| {
                    Error::unavailable(format!("address of node {node} is unknown"))
                })?;
                let (queue, messages) = mpsc::unbounded_channel();
                let link = Arc::new(ExchangeLink {
                    queue,
                    jobs: Mutex::new(Some(BTreeMap::from([(job, 1)]))),
                });
                spawn::task(
                    "exchange",
                    run(Arc::downgrade(&link), Arc::downgrade(shard_registry), peer, messages),
                );
                links.insert(node, link.clone());
                link
            }
        };
        Ok(Arc::new(RemoteShard {
            link,
            shard_registry: Arc::downgrade(shard_registry),
            job,
            address,
        }))
    }
}

/// Forwards messages until the link breaks or all senders are dropped.
async fn run(
    link: Weak<ExchangeLink>,
    shard_registry: Weak<ShardRegistry>,
    peer: RpcPeer,
    messages: mpsc::UnboundedReceiver<(RemoteShardId, u32, ChannelMessage)>,
) {
    let result = forward_messages(peer, messages).await;
    let jobs = link.upgrade().and_then(|link| link.jobs.lock().take());
    if let (Err(error), Some(shard_registry)) = (result, shard_registry.upgrade()) {
        for job in jobs.unwrap_or_default().into_keys() {
            shard_registry.failed(job, &link_failure(error.clone()));
        }
    }
}

async fn forward_messages(
    peer: RpcPeer,
    mut messages: mpsc::UnboundedReceiver<(RemoteShardId, u32, ChannelMessage)>,
) -> Result<()> {
    let connection = clock::timeout(OPEN_TIMEOUT, peer.connection())
        .await
        .unwrap_or_else(|| Err(Error::unavailable("timed out waiting for a response")))?;
    let mut stream = connection.open(EXCHANGE, Bytes::new(), OPEN_TIMEOUT).await?;

    let (sending, mut receiving) = stream.split();
    // Dropped on exit, which releases the credits of a broken link.
    let unacked: Mutex<HashMap<u64, CreditPermit>> = Mutex::default();
    let send = async {
        let (mut number, mut next) = (0, None);
        loop {
            let message = match next.take() {
                Some(message) => message,
                None => match messages.recv().await {
                    Some(message) => message,
                    None => return Ok(()),
                },
            };
            let (to, channel, message): (RemoteShardId, u32, ChannelMessage) = message;
            match message {
                ChannelMessage::Chunk(chunk, permit) => {
                    number += 1;
                    let mut rows = Vec::new();
                    chunk_bytes::encode(&chunk, &mut rows)?;
                    unacked.lock().insert(number, permit);
                    write(&sending, &ExchangeHeader::Chunk { to, channel, number }, &rows).await?;
                }
                ChannelMessage::Watermarks(watermarks) => {
                    let watermarks = watermarks.to_vec();
                    write(&sending, &ExchangeHeader::Watermarks { to, channel, watermarks }, &[])
                        .await?;
                }
                ChannelMessage::Barrier(injected) => {
                    let mut all = vec![(to, channel)];
                    while let Ok((to, channel, message)) = messages.try_recv() {
                        match message {
                            ChannelMessage::Barrier(same) if Arc::ptr_eq(&same, &injected) => {
                                all.push((to, channel))
                            }
                            other => {
                                next = Some((to, channel, other));
                                break;
                            }
                        }
                    }
                    let header = ExchangeHeader::Barrier {
                        to: all,
                        attempt: injected.attempt,
                        barrier: injected.barrier.clone(),
                    };
                    write(&sending, &header, &[]).await?;
                }
            }
        }
    };
    let receive = async {
        while let Some((header, _)) = read(&mut receiving).await? {
            if let ExchangeHeader::Acks(numbers) = header {
                let returned: Vec<_> = {
                    let mut unacked = unacked.lock();
                    numbers.iter().filter_map(|n| unacked.remove(n)).collect()
                };
                drop(returned);
            }
        }
        Err(Error::unavailable("exchange stream closed by peer"))
    };
    tokio::select! {
        result = send => result,
        result = receive => result,
    }
}

/// Serves a link that another node has opened: hands its messages to the shards here.
pub(crate) async fn serve(
    shard_registry: &Arc<ShardRegistry>,
    stream: &mut RpcStream,
) -> Result<()> {
    let (sending, mut receiving) = stream.split();
    let (acks, mut consumed) = mpsc::unbounded_channel();
    let receive = async {
        let mailbox = |to: RemoteShardId| shard_registry.mailbox(to.built_by, to.shard);
        while let Some((header, rows)) = read(&mut receiving).await? {
            match header {
                ExchangeHeader::Chunk { to, channel, number } => {
                    let permit = CreditPermit::remote(acks.clone(), number);
                    // The shard has stopped: dropping the message releases its permit.
                    let Some(post) = mailbox(to) else { continue };
                    let message = ChannelMessage::Chunk(chunk_bytes::decode(rows)?, permit);
                    post.post(MailboxMessage::Deliver { channel, message });
                }
                ExchangeHeader::Barrier { to, attempt, barrier } => {
                    let injected = Arc::new(InjectedBarrier {
                        attempt,
                        barrier,
                        injected_nanos: clock::monotonic_nanos(),
                    });
                    for (to, channel) in to {
                        if let Some(post) = mailbox(to) {
                            post.post(MailboxMessage::Deliver {
                                channel,
                                message: ChannelMessage::Barrier(injected.clone()),
                            });
                        }
                    }
                }
                ExchangeHeader::Watermarks { to, channel, watermarks } => {
                    let Some(post) = mailbox(to) else { continue };
                    post.post(MailboxMessage::Deliver {
                        channel,
                        message: ChannelMessage::Watermarks(watermarks.into()),
                    });
                }
                ExchangeHeader::Acks(_) => {
                    return Err(Error::internal("unexpected acknowledgement on exchange stream"));
                }
            }
        }
        Ok(())
    };
    let answer = async {
        loop {
            let mut numbers = Vec::new();
            // This function holds a sender.
            consumed.recv_many(&mut numbers, 1024).await;
            write(&sending, &ExchangeHeader::Acks(numbers), &[]).await?;
        }
    };
    tokio::select! {
        result = receive => result,
        result = answer => result,
    }
}

async fn write(to: &SendHalf<'_>, header: &ExchangeHeader, rows: &[u8]) -> Result<()> {
    let header = codec::encode(header)?;
    to.send_long(&[&(header.len() as u32).to_be_bytes(), &header, rows], SEND_TIMEOUT).await
}

/// Reads one message; `None`: there are no more.
async fn read(from: &mut ReceiveHalf<'_>) -> Result<Option<(ExchangeHeader, Bytes)>> {
    let Some(mut bytes) = from.next_long().await? else { return Ok(None) };
    let length = bytes.try_get_u32().ok().map(|n| n as usize).filter(|n| *n <= bytes.len());
    let length = length.ok_or_else(|| Error::corruption("truncated exchange message"))?;
    let header = codec::decode(&bytes.split_to(length))?;
    Ok(Some((header, bytes)))
}
