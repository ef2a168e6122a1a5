//! Network exchange: one ordered link to each node carries the messages for its shards.
//!
//! A link is an RPC stream. A chunk holds its credit on the sender until the receiver has consumed it. Barriers need no credit, and one
//! for many channels is sent once. A broken link is not reconnected: messages in flight are lost, so every job that uses it fails and its
//! rebuild opens a new link. Messages carry the receiver's build attempt, so those for an earlier build are discarded.

use crate::chain::Failure;
use crate::credit::Permit;
use crate::hub::Hub;
use crate::message::{Input, Issued, Message, Post};
use bytes::{Buf, Bytes};
use eddyline_env::{clock, spawn};
use eddyline_protocol::watermark::Watermark;
use eddyline_protocol::{Barrier, chunk_bytes, codec};
use eddyline_rpc::{Peer, Receiving, Sending, Stream};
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
const SEND_WAIT: Duration = Duration::from_secs(20);
const OPEN_WAIT: Duration = Duration::from_secs(5);

/// Resolves node ids to RPC peers.
pub trait Directory: Send + Sync {
    /// `None` if the node is unknown.
    fn peer(&self, node: NodeId) -> Option<Peer>;
}

/// The directory of a standalone server.
pub struct Nobody;

impl Directory for Nobody {
    fn peer(&self, _: NodeId) -> Option<Peer> {
        None
    }
}

/// Identifies a shard across nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Address {
    /// The build attempt that created it.
    pub built_by: u64,
    pub shard: ShardId,
}

/// Precedes the payload of each message.
#[derive(Debug, Serialize, Deserialize)]
enum Header {
    /// Rows follow.
    Chunk { to: Address, channel: u32, number: u64 },
    /// A barrier for many channels.
    Barrier { to: Vec<(Address, u32)>, attempt: u64, barrier: Barrier },
    /// These chunks were consumed.
    Receipts(Vec<u64>),
    /// The watermarks of the next barrier.
    Watermarks { to: Address, channel: u32, watermarks: Vec<Watermark> },
}

/// All links of a node.
pub struct Exchange {
    directory: Arc<dyn Directory>,
    links: Mutex<BTreeMap<NodeId, Arc<Link>>>,
}

/// One direction to one node.
struct Link {
    queue: mpsc::UnboundedSender<(Address, u32, Message)>,
    /// Jobs that use the link, with their number of routes; `None`: the link is broken.
    jobs: Mutex<Option<BTreeMap<JobId, usize>>>,
}

/// The address of a shard on another node.
struct Remote {
    link: Arc<Link>,
    hub: Weak<Hub>,
    job: JobId,
    address: Address,
}

impl Post for Remote {
    fn post(&self, input: Input) {
        let Input::Deliver { channel, message } = input else { return };
        // A job that was being built when the link broke has not been reported as failed yet.
        if self.link.queue.send((self.address, channel, message)).is_err()
            && let Some(hub) = self.hub.upgrade()
        {
            hub.failed(self.job, &broken(Error::unavailable("connection to a compute node was lost")));
        }
    }
}

/// Unregisters the route, so that a later link failure does not affect a removed job.
impl Drop for Remote {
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

fn broken(error: Error) -> Failure {
    Failure { operator: "Exchange".into(), error }
}

impl Exchange {
    pub fn new(directory: Arc<dyn Directory>) -> Self {
        Exchange { directory, links: Mutex::default() }
    }

    /// The address of a remote shard, for use by the job's local shards.
    pub fn post(&self, hub: &Arc<Hub>, node: NodeId, job: JobId, address: Address) -> Result<Arc<dyn Post>> {
        let mut links = self.links.lock();
        let joins = |link: &&Arc<Link>| link.jobs.lock().as_mut().map(|jobs| *jobs.entry(job).or_default() += 1).is_some();
        let usable = links.get(&node).filter(joins).cloned();
        let link = match usable {
            Some(link) => link,
            None => {
                let peer = self.directory.peer(node).ok_or_else(|| Error::unavailable(format!("address of node {node} is unknown")))?;
                let (queue, messages) = mpsc::unbounded_channel();
                let link = Arc::new(Link { queue, jobs: Mutex::new(Some(BTreeMap::from([(job, 1)]))) });
                spawn::task("exchange", run(Arc::downgrade(&link), Arc::downgrade(hub), peer, messages));
                links.insert(node, link.clone());
                link
            }
        };
        Ok(Arc::new(Remote { link, hub: Arc::downgrade(hub), job, address }))
    }
}

/// Forwards messages until the link breaks or all senders are dropped.
async fn run(link: Weak<Link>, hub: Weak<Hub>, peer: Peer, messages: mpsc::UnboundedReceiver<(Address, u32, Message)>) {
    let result = carry(peer, messages).await;
    let jobs = link.upgrade().and_then(|link| link.jobs.lock().take());
    if let (Err(error), Some(hub)) = (result, hub.upgrade()) {
        for job in jobs.unwrap_or_default().into_keys() {
            hub.failed(job, &broken(error.clone()));
        }
    }
}

async fn carry(peer: Peer, mut messages: mpsc::UnboundedReceiver<(Address, u32, Message)>) -> Result<()> {
    let connection = clock::timeout(OPEN_WAIT, peer.connection()).await.unwrap_or_else(|| Err(Error::unavailable("timed out waiting for a response")))?;
    let mut stream = connection.open(EXCHANGE, Bytes::new(), OPEN_WAIT).await?;
    let peer_codec = stream.codec;
    let (sending, mut receiving) = stream.split();
    // Dropped on exit, which releases the credits of a broken link.
    let lent: Mutex<HashMap<u64, Permit>> = Mutex::default();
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
            let (to, channel, message): (Address, u32, Message) = message;
            match message {
                Message::Chunk(chunk, permit) => {
                    number += 1;
                    let mut rows = Vec::new();
                    chunk_bytes::encode(&chunk, &mut rows)?;
                    lent.lock().insert(number, permit);
                    write(&sending, &Header::Chunk { to, channel, number }, &rows).await?;
                }
                Message::Watermarks(watermarks) => {
                    let watermarks = watermarks.iter().map(|watermark| watermark.for_codec(peer_codec)).collect();
                    write(&sending, &Header::Watermarks { to, channel, watermarks }, &[]).await?;
                }
                Message::Barrier(issued) => {
                    let mut all = vec![(to, channel)];
                    while let Ok((to, channel, message)) = messages.try_recv() {
                        match message {
                            Message::Barrier(same) if Arc::ptr_eq(&same, &issued) => all.push((to, channel)),
                            other => {
                                next = Some((to, channel, other));
                                break;
                            }
                        }
                    }
                    let header = Header::Barrier { to: all, attempt: issued.attempt, barrier: issued.barrier.clone() };
                    write(&sending, &header, &[]).await?;
                }
            }
        }
    };
    let receive = async {
        while let Some((header, _)) = read(&mut receiving).await? {
            if let Header::Receipts(numbers) = header {
                let returned: Vec<_> = {
                    let mut lent = lent.lock();
                    numbers.iter().filter_map(|n| lent.remove(n)).collect()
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
pub(crate) async fn serve(hub: &Arc<Hub>, stream: &mut Stream) -> Result<()> {
    let (sending, mut receiving) = stream.split();
    let (receipts, mut consumed) = mpsc::unbounded_channel();
    let receive = async {
        let mailbox = |to: Address| hub.mailbox(to.built_by, to.shard);
        while let Some((header, rows)) = read(&mut receiving).await? {
            match header {
                Header::Chunk { to, channel, number } => {
                    let permit = Permit::of_elsewhere(receipts.clone(), number);
                    // The shard has stopped: dropping the message releases its permit.
                    let Some(post) = mailbox(to) else { continue };
                    let message = Message::Chunk(chunk_bytes::decode(rows)?, permit);
                    post.post(Input::Deliver { channel, message });
                }
                Header::Barrier { to, attempt, barrier } => {
                    let issued = Arc::new(Issued { attempt, barrier, issued_nanos: clock::monotonic_nanos() });
                    for (to, channel) in to {
                        if let Some(post) = mailbox(to) {
                            post.post(Input::Deliver { channel, message: Message::Barrier(issued.clone()) });
                        }
                    }
                }
                Header::Watermarks { to, channel, watermarks } => {
                    let Some(post) = mailbox(to) else { continue };
                    post.post(Input::Deliver { channel, message: Message::Watermarks(watermarks.into()) });
                }
                Header::Receipts(_) => return Err(Error::internal("unexpected acknowledgement on exchange stream")),
            }
        }
        Ok(())
    };
    let answer = async {
        loop {
            let mut numbers = Vec::new();
            // This function holds a sender.
            consumed.recv_many(&mut numbers, 1024).await;
            write(&sending, &Header::Receipts(numbers), &[]).await?;
        }
    };
    tokio::select! {
        result = receive => result,
        result = answer => result,
    }
}

async fn write(to: &Sending<'_>, header: &Header, rows: &[u8]) -> Result<()> {
    let header = codec::encode(header)?;
    to.send_long(&[&(header.len() as u32).to_be_bytes(), &header, rows], SEND_WAIT).await
}

/// Reads one message; `None`: there are no more.
async fn read(from: &mut Receiving<'_>) -> Result<Option<(Header, Bytes)>> {
    let Some(mut bytes) = from.next_long().await? else { return Ok(None) };
    let length = bytes.try_get_u32().ok().map(|n| n as usize).filter(|n| *n <= bytes.len());
    let length = length.ok_or_else(|| Error::corruption("truncated exchange message"))?;
    let header = codec::decode(&bytes.split_to(length))?;
    Ok(Some((header, bytes)))
}
