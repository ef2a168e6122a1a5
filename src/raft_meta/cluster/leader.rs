//! Finds the meta leader by trying the members, and follows leader changes.

use super::member::MemberDescription;
use super::method;
use crate::request::{INTERRUPTED, MetaRequest, MetaResponse, NOT_LEADER};
use crate::state::MetaState;
use bytes::Bytes;
use eddyline_env::clock;
use eddyline_protocol::codec;
use eddyline_protocol::node::NodeRole;
use eddyline_rpc::{LocalEndpoint, RpcConnection, RpcHandler, RpcPeer, RpcStream, SKIPPED_RELEASE};
use eddyline_types::{Error, ErrorKind, Result, SqlState};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::watch;

/// Before the next member is tried.
const RETRY_DELAY: Duration = Duration::from_millis(50);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Between connection attempts that run side by side.
const CONNECT_STAGGER: Duration = Duration::from_millis(100);
/// Time for a member to redirect or to accept a stream.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// Stands in for an unlimited wait.
const NO_TIMEOUT: Duration = Duration::from_secs(365 * 86_400);

/// Handler for outbound connections, which serve no methods.
pub(crate) struct ClientOnlyHandler;

impl RpcHandler for ClientOnlyHandler {
    fn call(&self, method: u32, _payload: Bytes) -> BoxFuture<'_, Result<Bytes>> {
        Box::pin(async move {
            Err(Error::internal(format!("method {method} is not served over this connection")))
        })
    }
}

/// Sends requests and opens streams to the current meta leader.
pub struct LeaderClient {
    own: LocalEndpoint,
    members: Mutex<Vec<String>>,
    peers: Mutex<BTreeMap<String, RpcPeer>>,
    /// The leader at the last request.
    last: Mutex<Option<String>>,
    /// The leader according to the replicated state, which may change before the connection to the
    /// old leader times out.
    announced: watch::Sender<Option<String>>,
    /// The newest command that a leader has reported.
    committed: AtomicU64,
}

impl LeaderClient {
    /// `members` are addresses. `own` identifies this node in handshakes.
    pub fn new(own: LocalEndpoint, members: Vec<String>) -> Arc<Self> {
        Arc::new(LeaderClient {
            own,
            members: Mutex::new(members),
            peers: Mutex::default(),
            last: Mutex::default(),
            announced: watch::channel(None).0,
            committed: AtomicU64::new(0),
        })
    }

    pub fn add_members(&self, members: impl IntoIterator<Item = String>) {
        let mut known = self.members.lock();
        for member in members {
            if !known.contains(&member) {
                known.push(member);
            }
        }
    }

    pub(crate) fn note_committed(&self, commands: u64) {
        self.committed.fetch_max(commands, Ordering::Relaxed);
    }

    /// The number of commands that are known to be committed.
    pub(crate) fn committed(&self) -> u64 {
        self.committed.load(Ordering::Relaxed)
    }

    fn set_leader(&self, address: String) {
        let is_new = self.announced.send_if_modified(|announced| {
            announced.replace(address.clone()).is_none_or(|before| before != address)
        });
        if is_new {
            *self.last.lock() = Some(address);
        }
    }

    /// Waits until a leader other than `address` is announced.
    pub(crate) async fn moved_from(&self, address: &str) {
        let mut announced = self.announced.subscribe();
        // The sender lives as long as we do.
        while announced.changed().await.is_ok() {
            if announced.borrow_and_update().as_deref().is_some_and(|now| now != address) {
                return;
            }
        }
    }

    fn peer(&self, address: &str) -> RpcPeer {
        let mut peers = self.peers.lock();
        peers
            .entry(address.to_owned())
            .or_insert_with(|| RpcPeer::new(address, self.own.clone(), Arc::new(ClientOnlyHandler)))
            .clone()
    }

    /// Members to be tried, the last leader first.
    fn order(&self, round: usize) -> Vec<String> {
        let mut members = self.members.lock().clone();
        let count = members.len().max(1);
        members.rotate_left(round % count);
        if let Some(last) = self.last.lock().clone() {
            members.retain(|m| *m != last);
            members.insert(0, last);
        }
        members
    }

    /// Runs `attempt` against members until it returns `Some` or `wait` has passed. A change of
    /// leader ends the attempt: it is retried if `again`, and otherwise has an unknown outcome.
    /// Also returns the address that has answered.
    async fn with_leader<T, F>(
        &self,
        wait: Duration,
        again: bool,
        attempt: impl Fn(RpcConnection) -> F,
    ) -> Result<(T, String)>
    where
        F: Future<Output = Option<Result<T>>>,
    {
        let deadline = clock::now() + wait;
        let (mut round, mut last_error) =
            (0, Error::unavailable("no member of the meta group was found"));
        loop {
            for address in self.order(round) {
                let (peer, mut has_moved) = (self.peer(&address), false);
                let connecting = async { clock::timeout(CONNECT_TIMEOUT, peer.connection()).await };
                let connected = tokio::select! {
                    connected = connecting => connected.unwrap_or_else(|| Err(Error::unavailable(format!("{address} does not answer")))),
                    () = self.moved_from(&address) => {
                        has_moved = true;
                        Err(Error::unavailable("the meta leader has changed"))
                    }
                };
                match connected {
                    Ok(connection) => {
                        let result = tokio::select! {
                            biased;
                            result = attempt(connection) => result,
                            () = self.moved_from(&address) => {
                                if !again {
                                    return Err(outcome_unknown());
                                }
                                has_moved = true;
                                None
                            }
                        };
                        if let Some(result) = result {
                            *self.last.lock() = Some(address.clone());
                            return result.map(|answer| (answer, address));
                        }
                    }
                    Err(_) if last_error.sqlstate() == SKIPPED_RELEASE => {}
                    Err(error) => last_error = error,
                }
                if has_moved {
                    // Try the new leader next.
                    break;
                }
                self.last.lock().take_if(|last| *last == address);
            }
            if clock::now() >= deadline {
                return Err(no_leader(last_error));
            }
            clock::sleep(RETRY_DELAY).await;
            round += 1;
        }
    }

    /// Sends a request; a `wait` of `None` is unlimited. If the connection or leader is lost, an
    /// idempotent request is retried, and any other fails with an unknown outcome.
    pub fn ask(
        &self,
        ask: MetaRequest,
        wait: Option<Duration>,
    ) -> BoxFuture<'_, Result<(MetaResponse, u64)>> {
        Box::pin(async move {
            let payload = Bytes::from(codec::encode(&ask)?);
            let wait = wait.unwrap_or(NO_TIMEOUT);
            let deadline = clock::now() + wait;
            let attempt = |connection: RpcConnection| {
                let (payload, repeatable) = (payload.clone(), ask.is_idempotent());
                async move {
                    let left = deadline.saturating_duration_since(clock::now()).max(RETRY_DELAY);
                    match connection.call(method::REQUEST, payload, left).await {
                        Ok(answer) => Some(codec::decode(&answer)),
                        Err(error) if error.sqlstate() == NOT_LEADER => {
                            // The error may carry the leader's address.
                            *self.last.lock() = error.detail().map(str::to_owned);
                            None
                        }
                        Err(error)
                            if error.sqlstate() == INTERRUPTED || connection.ended().is_some() =>
                        {
                            (!repeatable).then(|| Err(outcome_unknown()))
                        }
                        Err(error) => Some(Err(error)),
                    }
                }
            };
            clock::timeout(wait, self.with_leader(wait, ask.is_idempotent(), attempt))
                .await
                .unwrap_or_else(|| Err(Error::cancelled("timed out waiting for a response")))
                .map(|(answer, _)| answer)
                .inspect(|(_, commands)| self.note_committed(*commands))
        })
    }

    /// The members that answer at once, by address. Those of the last release do not.
    pub async fn describe_members(&self) -> Vec<(String, MemberDescription)> {
        let members = self.members.lock().clone();
        let requests = members.into_iter().map(|address| async move {
            let answer =
                self.peer(&address).call(method::DESCRIBE, Bytes::new(), CONNECT_TIMEOUT).await;
            Some((address, codec::decode(&answer.ok()?).ok()?))
        });
        futures::future::join_all(requests).await.into_iter().flatten().collect()
    }

    /// Opens a stream to the leader, and returns it with the leader's address.
    pub async fn open(
        &self,
        method: u32,
        opening: Bytes,
        wait: Duration,
    ) -> Result<(RpcStream, String)> {
        let attempt = |connection: RpcConnection| {
            let opening = opening.clone();
            async move {
                let mut stream = connection.open(method, opening, PROBE_TIMEOUT).await.ok()?;
                // The leader confirms at once with an empty message.
                matches!(stream.receive(PROBE_TIMEOUT).await, Ok(Some(_))).then_some(Ok(stream))
            }
        };
        self.with_leader(wait, true, attempt).await
    }

    /// Opens a stream to any member, preferably another one each round. One that accepts
    /// connections but is frozen delays it only briefly.
    pub async fn open_any(&self, method: u32, opening: Bytes, round: usize) -> Result<RpcStream> {
        let mut members = self.members.lock().clone();
        let first = round
            .checked_rem(members.len())
            .ok_or_else(|| Error::internal("no meta node is known"))?;
        members.rotate_left(first);
        let attempts = members.into_iter().zip(0..).map(|(address, position)| {
            let peer = self.peer(&address);
            Box::pin(async move {
                clock::sleep(CONNECT_STAGGER * position).await;
                let connection = clock::timeout(PROBE_TIMEOUT, peer.connection()).await;
                connection.unwrap_or_else(|| {
                    Err(Error::unavailable(format!("{address} does not answer")))
                })
            })
        });
        let connection = futures::future::select_ok(attempts).await?.0;
        connection.open(method, opening, PROBE_TIMEOUT).await
    }
}

/// Keeps the client's members and leader in sync with the replicated state.
pub(crate) async fn follow_state(
    mut state: watch::Receiver<Arc<MetaState>>,
    leader: Arc<LeaderClient>,
) {
    loop {
        let now = state.borrow_and_update().clone();
        leader.add_members(
            now.nodes.values().filter(|n| n.has_role(NodeRole::Meta)).map(|n| n.address.clone()),
        );
        if let Some(node) = now.nodes.get(&now.leader) {
            leader.set_leader(node.address.clone());
        }
        if state.changed().await.is_err() {
            return;
        }
    }
}

fn no_leader(last_error: Error) -> Error {
    if last_error.sqlstate() == SKIPPED_RELEASE {
        return last_error;
    }
    Error::unavailable("the meta group has no leader")
        .with_detail(last_error.to_string())
        .with_hint("A majority of the meta nodes must run and reach each other.")
}

fn outcome_unknown() -> Error {
    let message = "the meta leader was lost before it answered: it is not known whether the \
                   statement took effect";
    Error::new(ErrorKind::Unavailable, SqlState("08007"), message)
        .with_hint("Check whether it took effect before retrying.")
}
