//! Replicates meta state to nodes outside the Raft group: a member sends a snapshot, then every
//! command that it applies.
//!
//! The receiver applies the commands with the same function as members. A gap in the command
//! numbers is repaired with a new snapshot.

use super::leader::LeaderClient;
use super::method;
use crate::command::MetaCommand;
use crate::state::MetaState;
use bytes::Bytes;
use eddyline_env::clock;
use eddyline_protocol::codec;
use eddyline_rpc::RpcStream;
use eddyline_types::{Error, Result};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{broadcast, watch};

/// A receiver that lags by more commands gets a snapshot.
pub(crate) const MAX_LAG_COMMANDS: usize = 1024;
/// How long a send may make no progress.
const SEND_TIMEOUT: Duration = Duration::from_secs(20);
/// A member that is behind and sends nothing for this long is left for another.
const STALL_INTERVAL: Duration = Duration::from_secs(1);
/// Before another member is tried.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// A command that a member has applied.
#[derive(Clone, Debug)]
pub(crate) struct AppliedCommand {
    /// [`MetaState::commands`] after it.
    pub number: u64,
    /// Term of its log entry.
    pub term: u64,
    /// The command; `None`: a snapshot was installed.
    pub bytes: Option<Arc<Vec<u8>>>,
}

#[derive(Serialize, Deserialize)]
enum StateFeedMessage {
    State(#[serde(with = "codec::byte_string")] Vec<u8>),
    Command {
        term: u64,
        #[serde(with = "codec::byte_string")]
        bytes: Vec<u8>,
    },
}

/// Serves one receiver while this member is in contact with a leader.
pub(crate) async fn serve(
    state: watch::Receiver<Arc<MetaState>>,
    mut applied: broadcast::Receiver<AppliedCommand>,
    is_current: impl Fn() -> bool,
    stream: &mut RpcStream,
) -> Result<()> {
    let (sending, mut receiving) = stream.split();
    let send = async {
        let mut sent = None;
        loop {
            if sent.is_none() {
                let now = state.borrow().clone();
                sending
                    .send_long(
                        &[&codec::encode(&StateFeedMessage::State(now.encode()?))?],
                        SEND_TIMEOUT,
                    )
                    .await?;
                sent = Some(now.commands);
            }
            match clock::timeout(RETRY_DELAY, applied.recv()).await {
                None if is_current() => {}
                None => return Err(Error::unavailable("this meta node has no leader")),
                Some(Ok(next))
                    if sent.is_some_and(|sent| next.number <= sent) && next.bytes.is_some() => {}
                Some(Ok(AppliedCommand { number, term, bytes: Some(bytes) }))
                    if sent == Some(number - 1) =>
                {
                    let message =
                        codec::encode(&StateFeedMessage::Command { term, bytes: bytes.to_vec() })?;
                    sending.send_long(&[&message], SEND_TIMEOUT).await?;
                    sent = Some(number);
                }
                Some(Ok(_) | Err(broadcast::error::RecvError::Lagged(_))) => sent = None,
                Some(Err(broadcast::error::RecvError::Closed)) => return Ok(()),
            }
        }
    };
    tokio::select! {
        result = send => result,
        // The receiver sends nothing; this only detects the end of the stream.
        end = receiving.next() => end.map(drop),
    }
}

/// Follows a member, failing over to the next, until `state` has no receivers.
pub(crate) async fn follow(leader: Arc<LeaderClient>, state: watch::Sender<Arc<MetaState>>) {
    for round in 0.. {
        let followed = async {
            let mut stream = leader.open_any(method::FEED, Bytes::new(), round).await?;
            receive(&mut stream, &state, &leader).await
        };
        let result: Result<()> = tokio::select! {
            result = followed => result,
            () = state.closed() => return,
        };
        if let Err(error) = result {
            tracing::info!(%error, "meta state feed closed; trying another member");
        }
        clock::sleep(RETRY_DELAY).await;
    }
}

/// Returns when the member has owed a committed command for a whole interval.
async fn stalled(leader: &LeaderClient, own: Option<u64>) {
    loop {
        let committed = leader.committed();
        clock::sleep(STALL_INTERVAL).await;
        if own.is_some_and(|own| own < committed) {
            return;
        }
    }
}

async fn receive(
    stream: &mut RpcStream,
    state: &watch::Sender<Arc<MetaState>>,
    leader: &LeaderClient,
) -> Result<()> {
    let (_sending, mut receiving) = stream.split();
    let mut own: Option<MetaState> = None;
    loop {
        let next = tokio::select! {
            biased;
            next = receiving.next_long() => next?,
            () = stalled(leader, own.as_ref().map(|own| own.commands)) => {
                return Err(Error::unavailable("the member is behind the leader"));
            }
        };
        let Some(bytes) = next else { return Ok(()) };
        let now = match (codec::decode(&bytes)?, own.take()) {
            (StateFeedMessage::State(bytes), _) => MetaState::decode(&bytes)?,
            (StateFeedMessage::Command { term, bytes }, Some(mut before)) => {
                before.apply(&MetaCommand::decode(&bytes)?, term);
                before
            }
            (StateFeedMessage::Command { .. }, None) => {
                return Err(Error::internal("a member sent a command before the state"));
            }
        };
        // This member may lag behind the previous one: never move the state backwards.
        state.send_if_modified(|seen| {
            let is_newer = now.commands > seen.commands;
            if is_newer {
                *seen = Arc::new(now.clone());
            }
            is_newer
        });
        own = Some(now);
    }
}
