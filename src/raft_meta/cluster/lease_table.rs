//! The leader's side of read leases: see `read_lease`.

use super::read_lease::{LEASE_WITH_DRIFT, LeaseRequest, LeaseResponse, SEND_TIMEOUT, send};
use crate::raft::RaftNode;
use bytes::Bytes;
use eddyline_env::clock::{self, Instant};
use eddyline_protocol::codec;
use eddyline_rpc::{ReceiveHalf, RpcStream, SendHalf};
use eddyline_types::{NodeId, Result};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::{Notify, watch};

#[derive(Clone, Copy)]
struct Holder {
    /// `None`: its stream has ended.
    node: Option<NodeId>,
    applied: u64,
    until: Instant,
}

/// The leases of one leader, by stream.
pub(super) struct LeaseTable {
    holders: watch::Sender<BTreeMap<u64, Holder>>,
    last_stream: AtomicU64,
}

/// A lease outlives its stream.
struct HolderGuard<'t>(&'t LeaseTable, u64);

impl Drop for HolderGuard<'_> {
    fn drop(&mut self) {
        self.0.update(self.1, |holder| holder.node = None);
    }
}

impl LeaseTable {
    /// Begins with one holder that stands for the leases of earlier leaders.
    pub fn new() -> Self {
        let earlier = Holder { node: None, applied: 0, until: clock::now() + LEASE_WITH_DRIFT };
        LeaseTable { holders: watch::channel([(0, earlier)].into()).0, last_stream: 0.into() }
    }

    pub fn is_connected(&self, node: NodeId) -> bool {
        self.holders.borrow().values().any(|holder| holder.node == Some(node))
    }

    fn update(&self, id: u64, change: impl FnOnce(&mut Holder)) {
        self.holders.send_modify(|holders| holders.get_mut(&id).map_or((), change));
    }

    /// Serves one node.
    pub async fn serve(&self, raft: &RaftNode, node: NodeId, stream: &mut RpcStream) -> Result<()> {
        let id = self.last_stream.fetch_add(1, Ordering::Relaxed) + 1;
        let now = clock::now();
        self.holders.send_modify(|holders| {
            holders.retain(|_, holder| holder.node.is_some() || holder.until > now);
            holders.insert(id, Holder { node: Some(node), applied: 0, until: now });
        });
        let _holder = HolderGuard(self, id);
        let (sending, receiving) = stream.split();
        // An empty message confirms that this node is the leader.
        sending.send(Bytes::new(), SEND_TIMEOUT).await?;
        let requested = Notify::new();
        tokio::select! {
            result = self.listen(id, receiving, &requested) => result,
            result = grant(raft, &sending, &requested) => result,
            result = self.publish(id, raft, &sending) => result,
        }
    }

    /// A lease is entered before its index is read, so nothing later is published without it.
    async fn listen(&self, id: u64, mut node: ReceiveHalf<'_>, requested: &Notify) -> Result<()> {
        while let Some(message) = node.next().await? {
            match codec::decode(&message)? {
                LeaseRequest::Acquire { applied } => {
                    self.update(id, |holder| {
                        holder.applied = holder.applied.max(applied);
                        holder.until = clock::now() + LEASE_WITH_DRIFT;
                    });
                    requested.notify_one();
                }
                LeaseRequest::Applied(applied) => {
                    self.update(id, |holder| holder.applied = holder.applied.max(applied))
                }
            }
        }
        Ok(())
    }

    /// Tells a holder what all others have applied.
    async fn publish(&self, id: u64, raft: &RaftNode, node: &SendHalf<'_>) -> Result<()> {
        let mut state = raft.state();
        let mut holders = self.holders.subscribe();
        let mut sent = 0;
        loop {
            let commands = state.borrow_and_update().commands;
            let all = holders.borrow_and_update().clone();
            let now = clock::now();
            let behind = all.iter().filter(|(other, _)| **other != id).map(|(_, holder)| holder);
            let behind = behind.filter(|holder| holder.until > now && holder.applied < commands);
            let published = behind.clone().map(|holder| holder.applied).min().unwrap_or(commands);
            let expiry = behind.map(|holder| holder.until).min();
            let is_holding = all.get(&id).is_some_and(|holder| holder.until > now);
            if is_holding && published > sent {
                send(node, &LeaseResponse::Published(published)).await?;
                sent = published;
            }
            tokio::select! {
                changed = state.changed(), if is_holding => if changed.is_err() { return Ok(()) },
                _ = holders.changed() => {}
                () = clock::sleep_until(expiry.unwrap_or(now)), if expiry.is_some() => {}
            }
        }
    }
}

async fn grant(raft: &RaftNode, node: &SendHalf<'_>, requested: &Notify) -> Result<()> {
    loop {
        requested.notified().await;
        send(node, &LeaseResponse::Granted(raft.read_index().await?)).await?;
    }
}
