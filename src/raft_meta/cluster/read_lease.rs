//! Linearizable reads on any node, without a request for each.
//!
//! A *read lease* is the leader's promise that no command counts as *published* until the holder
//! has applied it, or the lease has expired. A statement begins under a lease, and ends once the
//! state that it may have seen or written is published. So whatever any statement has returned,
//! every later one finds. A node asks for a lease only while it runs statements, and the request is
//! also its read index. Decision 0050 has the reasons.

use super::leader::LeaderClient;
use super::method;
use crate::request::MetaRequest;
use crate::state::MetaState;
use eddyline_env::clock::{self, Instant};
use eddyline_protocol::codec;
use eddyline_rpc::{ReceiveHalf, SendHalf};
use eddyline_types::{Error, NodeId, Result};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{Notify, mpsc, watch};

/// How long a holder uses a lease, from before its request. A node that fails delays the others'
/// statements this long.
const LEASE: Duration = Duration::from_millis(300);
/// How long all others take it to last, which allows for monotonic clocks of different speeds.
pub(super) const LEASE_WITH_DRIFT: Duration = Duration::from_millis(330);
pub(super) const SEND_TIMEOUT: Duration = Duration::from_secs(20);
const FIND_LEADER_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// From the holder. Commands are counted as [`MetaState::commands`].
#[derive(Serialize, Deserialize)]
pub(super) enum LeaseRequest {
    Acquire { applied: u64 },
    Applied(u64),
}

/// From the leader.
#[derive(Serialize, Deserialize)]
pub(super) enum LeaseResponse {
    /// The lease is valid once this command is applied.
    Granted(u64),
    /// All other holders have applied this command.
    Published(u64),
}

#[derive(Clone, Copy, Default)]
struct LeaseStatus {
    /// The number of the last request that was granted and caught up with.
    completed: u64,
    /// When the lease was requested, by both clocks.
    requested: Option<(Instant, u64)>,
    published: u64,
    /// Since when the leader has owed an answer.
    waiting_since: Option<Instant>,
}

impl LeaseStatus {
    /// The monotonic clock stops while a machine is suspended, so the wall clock may end it early.
    fn age(&self) -> Option<Duration> {
        let (at, at_ms) = self.requested?;
        let by_wall_clock = Duration::from_millis(clock::system_millis().saturating_sub(at_ms));
        Some(at.elapsed().max(by_wall_clock)).filter(|age| *age < LEASE)
    }
}

/// A node's read lease.
pub(crate) struct ReadLease {
    node: NodeId,
    leader: Arc<LeaderClient>,
    state: watch::Receiver<Arc<MetaState>>,
    /// The commands that local readers see.
    applied: watch::Receiver<u64>,
    status: watch::Sender<LeaseStatus>,
    /// The number of requests that have begun.
    requests: AtomicU64,
    is_wanted: AtomicBool,
    wanted: Notify,
}

impl ReadLease {
    pub fn new(
        node: NodeId,
        leader: Arc<LeaderClient>,
        state: watch::Receiver<Arc<MetaState>>,
        applied: watch::Receiver<u64>,
    ) -> Self {
        ReadLease {
            node,
            leader,
            state,
            applied,
            status: watch::channel(LeaseStatus::default()).0,
            requests: AtomicU64::new(0),
            is_wanted: AtomicBool::new(false),
            wanted: Notify::new(),
        }
    }

    fn request(&self) {
        if !self.is_wanted.swap(true, Ordering::SeqCst) {
            self.wanted.notify_one();
        }
    }

    /// Whether the lease is valid. One that is in use is renewed in time.
    pub fn is_held(&self) -> bool {
        let status = *self.status.borrow();
        let age = status.age();
        if age.is_some_and(|age| age > LEASE / 2) && status.waiting_since.is_none() {
            self.request();
        }
        age.is_some()
    }

    /// Waits until this node shows all that was published before the call. Gives up when the leader
    /// has not answered for `limit`, but not before `at_least`.
    pub async fn acquire(&self, limit: Duration, at_least: Duration) -> bool {
        if self.is_held() {
            return true;
        }
        let earlier = self.requests.load(Ordering::SeqCst);
        self.request();
        let mut status = self.status.subscribe();
        let waited = status.borrow().waiting_since.map_or(Duration::ZERO, |at| at.elapsed());
        let is_done = |status: &LeaseStatus| status.completed > earlier || status.age().is_some();
        let granted = async { status.wait_for(is_done).await.is_ok() };
        clock::timeout(limit.saturating_sub(waited).max(at_least), granted).await == Some(true)
    }

    /// The newest command that this node may have shown, unless it is published. There are no
    /// leases during a rolling upgrade.
    pub fn unpublished(&self) -> Option<u64> {
        let state = self.state.borrow();
        let is_published = state.commands <= self.status.borrow().published;
        (!is_published && !state.catalog.is_upgrading()).then_some(state.commands)
    }

    /// Waits until every node will show a command. Without the leader's word that takes one lease:
    /// any that is requested from now on includes the command.
    pub async fn publish(&self, command: u64) {
        if !self.is_held() {
            self.request();
        }
        let mut status = self.status.subscribe();
        let published =
            async { status.wait_for(|status| status.published >= command).await.is_ok() };
        if clock::timeout(LEASE_WITH_DRIFT, published).await.is_none() {
            self.note_published(command);
        }
    }

    fn note_published(&self, command: u64) {
        self.status.send_modify(|status| status.published = status.published.max(command));
    }

    fn note_waiting(&self) {
        self.status.send_modify(|status| {
            status.waiting_since = status.waiting_since.or(Some(clock::now()))
        });
    }

    /// Serves the requests for a lease until it is dropped.
    pub async fn run(&self) {
        loop {
            self.wait_wanted().await;
            let is_upgrading = self.state.borrow().catalog.is_upgrading();
            let result = if is_upgrading { self.confirm().await } else { self.hold().await };
            if let Err(error) = result {
                tracing::debug!(%error, "could not get a read lease; retrying");
                self.note_waiting();
                self.request();
                clock::sleep(RETRY_DELAY).await;
            }
        }
    }

    async fn wait_wanted(&self) {
        while !self.is_wanted.load(Ordering::SeqCst) {
            self.wanted.notified().await;
        }
        self.note_waiting();
    }

    /// Returns the request's number.
    fn begin_request(&self) -> u64 {
        self.is_wanted.store(false, Ordering::SeqCst);
        self.requests.fetch_add(1, Ordering::SeqCst) + 1
    }

    async fn complete(&self, number: u64, index: u64, requested: Option<(Instant, u64)>) {
        self.leader.note_committed(index);
        if self.applied.clone().wait_for(|applied| *applied >= index).await.is_ok() {
            self.status.send_modify(|status| {
                *status =
                    LeaseStatus { completed: number, requested, waiting_since: None, ..*status }
            });
        }
    }

    /// A read index through the log, which a leader of the last release gives too.
    async fn confirm(&self) -> Result<()> {
        let number = self.begin_request();
        let (_, index) = self.leader.ask(MetaRequest::Confirm, Some(FIND_LEADER_TIMEOUT)).await?;
        self.complete(number, index, None).await;
        Ok(())
    }

    /// Keeps a stream to the leader open, which also shows it that this node is alive.
    async fn hold(&self) -> Result<()> {
        let opening = codec::encode(&self.node)?.into();
        let (mut stream, address) =
            self.leader.open(method::READ_LEASE, opening, FIND_LEADER_TIMEOUT).await?;
        let (sending, receiving) = stream.split();
        let (grants, granted) = mpsc::channel(1);
        tokio::select! {
            () = self.leader.moved_from(&address) => Err(Error::unavailable("the meta leader has changed")),
            result = self.renew(&sending, granted) => result,
            result = self.report(&sending) => result,
            result = self.listen(receiving, grants) => result,
        }
    }

    /// A request follows only when the last grant is caught up with, so a node that lags holds no
    /// lease.
    async fn renew(&self, leader: &SendHalf<'_>, mut granted: mpsc::Receiver<u64>) -> Result<()> {
        loop {
            self.wait_wanted().await;
            let number = self.begin_request();
            let requested = (clock::now(), clock::system_millis());
            let applied = *self.applied.borrow();
            send(leader, &LeaseRequest::Acquire { applied }).await?;
            let index = granted.recv().await.ok_or_else(ended)?;
            self.complete(number, index, Some(requested)).await;
        }
    }

    async fn report(&self, leader: &SendHalf<'_>) -> Result<()> {
        let mut applied = self.applied.clone();
        while applied.changed().await.is_ok() {
            let status = *self.status.borrow();
            let commands = *applied.borrow_and_update();
            let may_hold = status.requested.is_some_and(|(at, _)| at.elapsed() < 2 * LEASE);
            if may_hold || status.waiting_since.is_some() {
                send(leader, &LeaseRequest::Applied(commands)).await?;
            }
        }
        Err(ended())
    }

    async fn listen(&self, mut leader: ReceiveHalf<'_>, grants: mpsc::Sender<u64>) -> Result<()> {
        while let Some(message) = leader.next().await? {
            match codec::decode(&message)? {
                LeaseResponse::Granted(index) => grants.send(index).await.map_err(|_| ended())?,
                LeaseResponse::Published(command) => self.note_published(command),
            }
        }
        Err(ended())
    }
}

pub(super) async fn send(to: &SendHalf<'_>, message: &impl Serialize) -> Result<()> {
    to.send(codec::encode(message)?.into(), SEND_TIMEOUT).await
}

fn ended() -> Error {
    Error::unavailable("the stream of the read lease has ended")
}
