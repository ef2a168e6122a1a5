//! What travels between shards: chunks with their credit, and barriers. One queue and one order per
//! channel.
//!
//! A channel is one (edge, sending shard) pair as one receiving shard sees it; it is numbered when
//! the receiver is built. Invariant: what was posted on a channel arrives in the order of posting,
//! and chunks never arrive without a credit.

use crate::credit::CreditPermit;
use eddyline_protocol::Barrier;
use eddyline_protocol::watermark::Watermark;
use eddyline_types::{Chunk, JobId};
use std::sync::Arc;

/// A barrier with the build attempt that its acknowledgements must carry.
#[derive(Debug)]
pub struct InjectedBarrier {
    /// The build of the domain that it was injected into.
    pub attempt: u64,
    pub barrier: Barrier,
    /// When it was injected, by the monotonic clock.
    pub injected_nanos: u64,
}

/// One message of a channel.
#[derive(Debug)]
pub enum ChannelMessage {
    /// Rows. The permit returns to the sender when the chunk was consumed.
    Chunk(Chunk, CreditPermit),
    /// The watermarks of the barrier that follows. They need no credit either.
    Watermarks(Arc<[Watermark]>),
    /// The end of an epoch. Needs no credit, stays behind the chunks before it.
    Barrier(Arc<InjectedBarrier>),
}

#[derive(Debug)]
pub enum MailboxMessage {
    /// From another shard.
    Deliver {
        /// The receiver's number of the channel.
        channel: u32,
        message: ChannelMessage,
    },
    /// A barrier for a shard without input channels, from the worker.
    Inject(Arc<InjectedBarrier>),
    /// A barrier that skips this shard's job. The shard only passes it on to those of its readers
    /// that are among these jobs.
    Relay(Arc<InjectedBarrier>, Arc<[JobId]>),
}

/// The address of a shard. Posting never waits; a message to a shard that ended is dropped (its
/// permit returns).
pub trait ShardAddress: Send + Sync {
    /// Puts a message into the shard's mailbox.
    fn post(&self, input: MailboxMessage);
}
