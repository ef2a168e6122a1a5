//! Dispatch: which shard gets which rows of a fragment's output, and when they are sent.
//!
//! A chunk is split once (vnodes hashed once, counting sort into per-shard selections, `take`); a
//! stream with one receiver passes the reference-counted columns on without a copy. Small pieces
//! wait until about a chunk is together; the task flushes them when it has nothing else to do and
//! before every barrier, so waiting never delays a result. Invariant: nothing is pending when a
//! barrier is posted, and each chunk that is posted holds a permit of its channel.

use crate::credit::ChannelCredits;
use crate::message::{ChannelMessage, InjectedBarrier, MailboxMessage, ShardAddress};
use arrow::array::UInt32Array;
use arrow::buffer::ScalarBuffer;
use arrow::datatypes::SchemaRef;
use eddyline_env::clock;
use eddyline_operators::nullable;
use eddyline_protocol::RowAction;
use eddyline_protocol::watermark::Watermark;
use eddyline_protocol::{BarrierMutation, Dispatch, Edge};
use eddyline_types::{Chunk, Error, JobId, Result, vnode};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Rows that one message should carry under load.
pub const TARGET_ROWS: usize = 4096;

/// Bytes at which a message is sent, however few its rows.
const TARGET_BYTES: usize = 1 << 20;

/// Whether shard `from` of `senders` has a channel to shard `to` of `receivers`. Every receiver has
/// at least one channel, or it would see no barrier.
pub fn is_connected(dispatch: &Dispatch, from: u32, senders: u32, to: u32, receivers: u32) -> bool {
    match dispatch {
        Dispatch::Hash(_)
        | Dispatch::HashAs(_)
        | Dispatch::Broadcast
        | Dispatch::Single
        | Dispatch::Addressed
        | Dispatch::Local
        | Dispatch::Watermarks => true,
        Dispatch::NoShuffle | Dispatch::Barriers => from == to,
        Dispatch::Forward => from % receivers == to || to % senders == from,
    }
}

/// The sending end of a channel.
pub struct ChannelSender {
    /// The receiver's position among its fragment's shards.
    pub shard: u32,
    /// The receiver's number of the channel.
    pub channel: u32,
    pub to: Arc<dyn ShardAddress>,
    pub credits: Arc<ChannelCredits>,
    pending: Vec<Chunk>,
    pending_rows: usize,
    pending_bytes: usize,
}

impl ChannelSender {
    /// A channel with nothing pending.
    pub fn new(
        shard: u32,
        channel: u32,
        to: Arc<dyn ShardAddress>,
        credits: Arc<ChannelCredits>,
    ) -> Self {
        ChannelSender {
            shard,
            channel,
            to,
            credits,
            pending: Vec::new(),
            pending_rows: 0,
            pending_bytes: 0,
        }
    }

    fn add(&mut self, chunk: Chunk) {
        self.pending_rows += chunk.num_rows();
        // A full chunk is sent at once, and measured then.
        if self.pending_rows < TARGET_ROWS / 2 {
            self.pending_bytes += chunk.size_bytes();
        }
        self.pending.push(chunk);
    }
}

/// Routes a shard's output over one edge.
pub struct EdgeDispatcher {
    edge: Edge,
    /// The receiving job.
    job: JobId,
    /// Column projection; `None`: all columns in order.
    columns: Option<Vec<usize>>,
    schema: SchemaRef,
    channel_senders: Vec<ChannelSender>,
    /// Receiving shard of each vnode, as a position in `channel_senders`.
    sender_of_vnode: Vec<u16>,
}

impl EdgeDispatcher {
    /// An edge whose sender emits `schema`; `channel_senders` are ordered by the receiver's shard.
    /// For `Forward`, the first is where the rows go.
    pub fn new(
        edge: Edge,
        job: JobId,
        schema: &SchemaRef,
        mut channel_senders: Vec<ChannelSender>,
        from: u32,
        receivers: u32,
    ) -> Result<Self> {
        if channel_senders.is_empty() {
            return Err(Error::internal(format!("edge {} has no receiver", edge.id)));
        }
        if matches!(edge.dispatch, Dispatch::Forward | Dispatch::Local) {
            channel_senders.sort_by_key(|o| o.shard != from % receivers);
        }
        let columns = (!edge.columns.iter().copied().eq(0..schema.fields().len()))
            .then(|| edge.columns.clone());
        let schema = match &columns {
            Some(columns) => nullable(&schema.project(columns)?),
            None => nullable(schema),
        };
        let shards = channel_senders.len() as u32;
        let sender_of_vnode =
            (0..vnode::VNODE_COUNT).map(|v| vnode::shard_of(v as u16, shards) as u16).collect();
        Ok(EdgeDispatcher { edge, job, columns, schema, channel_senders, sender_of_vnode })
    }

    /// Puts a chunk into the channels' pending lists.
    fn route(&mut self, chunk: &Chunk) -> Result<()> {
        if matches!(self.edge.dispatch, Dispatch::Watermarks | Dispatch::Barriers) {
            return Ok(());
        }
        let chunk = match &self.columns {
            Some(columns) => chunk.project(columns)?,
            None => chunk.clone(),
        };
        match &self.edge.dispatch {
            Dispatch::Hash(columns) if self.channel_senders.len() > 1 => {
                let rows = chunk.num_rows()
                    - usize::from(
                        chunk.weights().and_then(<[i64]>::last)
                            == Some(&RowAction::Truncate.weight()),
                    );
                let truncate = (rows < chunk.num_rows()).then(|| chunk.slice(rows, 1));
                let chunk = if truncate.is_some() { chunk.slice(0, rows) } else { chunk };
                let columns: Vec<_> = columns.iter().map(|c| chunk.column(*c).clone()).collect();
                self.scatter(&chunk, &vnode::of_columns(&columns, rows)?)?;
                if let Some(truncate) = truncate {
                    self.channel_senders.iter_mut().for_each(|o| o.add(truncate.clone()));
                }
                Ok(())
            }
            Dispatch::HashAs(columns) if self.channel_senders.len() > 1 => {
                self.scatter(&chunk, &vnode::of_resized(chunk.batch(), columns)?)
            }
            Dispatch::Addressed => {
                let own = arrow::compute::kernels::cmp::eq(
                    chunk.column(0),
                    &arrow::array::Int64Array::new_scalar(self.job.0.into()),
                )?;
                if own.true_count() > 0 {
                    self.channel_senders[0].add(chunk.filter(&own)?);
                }
                Ok(())
            }
            Dispatch::Broadcast => {
                self.channel_senders.iter_mut().for_each(|o| o.add(chunk.clone()));
                Ok(())
            }
            _ => {
                self.channel_senders[0].add(chunk);
                Ok(())
            }
        }
    }

    /// Counting sort of the rows by receiver, then one `take` for each.
    fn scatter(&mut self, chunk: &Chunk, vnodes: &[u16]) -> Result<()> {
        let mut ends = vec![0u32; self.channel_senders.len() + 1];
        for v in vnodes {
            ends[self.sender_of_vnode[*v as usize] as usize + 1] += 1;
        }
        if let Some(only) = ends[1..].iter().position(|n| *n as usize == vnodes.len()) {
            self.channel_senders[only].add(chunk.clone());
            return Ok(());
        }
        for i in 1..ends.len() {
            ends[i] += ends[i - 1];
        }
        let starts = ends.clone();
        let mut rows = vec![0u32; vnodes.len()];
        for (row, v) in vnodes.iter().enumerate() {
            let end = &mut ends[self.sender_of_vnode[*v as usize] as usize];
            rows[*end as usize] = row as u32;
            *end += 1;
        }
        let rows = ScalarBuffer::from(rows);
        for (i, channel_sender) in self.channel_senders.iter_mut().enumerate() {
            let (start, count) = (starts[i] as usize, (starts[i + 1] - starts[i]) as usize);
            if count > 0 {
                channel_sender.add(chunk.take(&UInt32Array::new(rows.slice(start, count), None))?);
            }
        }
        Ok(())
    }
}

/// All edges that leave a shard.
#[derive(Default)]
pub struct ShardOutputs {
    /// Ascending by receiving job.
    edges: Vec<EdgeDispatcher>,
    /// Rows were routed since the last flush.
    may_have_pending: bool,
    /// Those of the last barrier.
    watermarks: Arc<[Watermark]>,
    /// Nanoseconds spent waiting for credits.
    pub blocked_nanos: u64,
    /// Whether it waits for them now.
    pub is_blocked: Arc<AtomicBool>,
    /// Rows posted, counted once for each edge.
    pub rows: u64,
}

impl ShardOutputs {
    pub fn attach(&mut self, edge: EdgeDispatcher) {
        self.edges.insert(self.edges.partition_point(|other| other.job <= edge.job), edge);
    }

    /// Removes the edges to jobs that a barrier drops; to be called after that barrier was sent.
    pub fn detach(&mut self, mutation: &BarrierMutation) {
        if let BarrierMutation::Drop { jobs } = mutation {
            self.edges.retain(|e| !jobs.contains(&e.job));
        }
    }

    /// Routes a chunk over all edges and sends what is large enough.
    pub async fn send(&mut self, chunk: Chunk) -> Result<()> {
        self.may_have_pending = true;
        for edge in &mut self.edges {
            edge.route(&chunk)?;
        }
        // At half a chunk: a 4096-row chunk that is split over two shards goes on as it is instead
        // of being copied together.
        self.post_pending(TARGET_ROWS / 2).await
    }

    /// Whether any rows are buffered.
    pub fn has_pending(&self) -> bool {
        self.may_have_pending
            && self.edges.iter().any(|e| e.channel_senders.iter().any(|o| o.pending_rows > 0))
    }

    /// Sends all buffered rows.
    pub async fn flush(&mut self) -> Result<()> {
        self.post_pending(1).await?;
        self.may_have_pending = false;
        Ok(())
    }

    async fn post_pending(&mut self, at_least: usize) -> Result<()> {
        for edge in &mut self.edges {
            for channel_sender in &mut edge.channel_senders {
                let at_least = at_least.min(channel_sender.credits.budget().rows);
                if channel_sender.pending_rows < at_least.max(1)
                    && channel_sender.pending_bytes < TARGET_BYTES
                {
                    continue;
                }
                let chunk = Chunk::concat(&edge.schema, &channel_sender.pending)?;
                channel_sender.pending.clear();
                channel_sender.pending_rows = 0;
                channel_sender.pending_bytes = 0;
                let (rows, bytes) = (chunk.num_rows(), chunk.size_bytes());
                let permit = match channel_sender.credits.try_take(rows, bytes) {
                    Some(permit) => permit,
                    None => {
                        let start = clock::monotonic_nanos();
                        self.is_blocked.store(true, Ordering::Relaxed);
                        let permit = channel_sender.credits.take(rows, bytes).await;
                        self.is_blocked.store(false, Ordering::Relaxed);
                        self.blocked_nanos += clock::monotonic_nanos() - start;
                        permit
                    }
                };
                self.rows += rows as u64;
                channel_sender.to.post(MailboxMessage::Deliver {
                    channel: channel_sender.channel,
                    message: ChannelMessage::Chunk(chunk, permit),
                });
            }
        }
        Ok(())
    }

    /// Sends a barrier and its watermarks over every channel. Everything must have been flushed.
    pub fn barrier(&mut self, injected: &Arc<InjectedBarrier>, watermarks: Vec<Watermark>) {
        self.watermarks = watermarks.into();
        self.post_barrier(&self.edges, injected);
    }

    /// Sends a barrier that this shard skips to some jobs, with the watermarks of its last one.
    pub fn relay(&self, injected: &Arc<InjectedBarrier>, jobs: &[JobId]) {
        for job in jobs {
            let from = &self.edges[self.edges.partition_point(|edge| edge.job < *job)..];
            let edges = &from[..from.partition_point(|edge| edge.job == *job)];
            debug_assert!(!edges.is_empty(), "job {job} is not attached to this shard");
            self.post_barrier(edges, injected);
        }
    }

    fn post_barrier(&self, edges: &[EdgeDispatcher], injected: &Arc<InjectedBarrier>) {
        assert!(!self.has_pending(), "rows of an epoch must leave before its barrier");
        let post = |sender: &ChannelSender, message| {
            sender.to.post(MailboxMessage::Deliver { channel: sender.channel, message })
        };
        let with_watermarks = edges
            .iter()
            .filter(|e| !self.watermarks.is_empty() && e.edge.dispatch != Dispatch::Barriers);
        with_watermarks
            .flat_map(|e| &e.channel_senders)
            .for_each(|to| post(to, ChannelMessage::Watermarks(self.watermarks.clone())));
        edges
            .iter()
            .flat_map(|e| &e.channel_senders)
            .for_each(|to| post(to, ChannelMessage::Barrier(injected.clone())));
    }
}
