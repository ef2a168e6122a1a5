//! The state machine as openraft sees it: applies entries to [`MetaState`], publishes it, makes and
//! installs snapshots.
//!
//! The state lives in memory; snapshots are durable before they count. A snapshot is
//! `codec((last log id, membership, snapshot id, state bytes))`.

use super::log_store::RaftLogWriter;
use super::{CommandBytes, CommandOutcomes, TypeConfig};
use crate::cluster::feed::AppliedCommand;
use crate::command::MetaCommand;
use crate::state::MetaState;
use eddyline_protocol::codec;
use eddyline_types::Result;
use openraft::storage::RaftStateMachine;
use openraft::{
    AnyError, BasicNode, Entry, EntryPayload, LogId, RaftSnapshotBuilder, Snapshot, SnapshotMeta,
    StorageError, StorageIOError, StoredMembership,
};
use parking_lot::Mutex;
use std::io::Cursor;
use std::sync::Arc;
use tokio::sync::{broadcast, watch};

type StorageResult<T> = std::result::Result<T, StorageError<u64>>;
type RaftSnapshotMeta = SnapshotMeta<u64, BasicNode>;

/// The newest durable snapshot, with its bytes: what a member that lags too far is sent.
type CurrentSnapshot = Arc<Mutex<Option<(RaftSnapshotMeta, Arc<Vec<u8>>)>>>;

/// A snapshot is due when the commands since the last one exceed both this and that snapshot.
const SNAPSHOT_LOG_BYTES: usize = 16 << 20;

pub(super) struct MetaStateMachine {
    state: MetaState,
    applied: Option<LogId<u64>>,
    membership: StoredMembership<u64, BasicNode>,
    current: CurrentSnapshot,
    writer: RaftLogWriter,
    publish: watch::Sender<Arc<MetaState>>,
    /// For nodes that follow without being members.
    feed: broadcast::Sender<AppliedCommand>,
    /// The size of the commands since the last snapshot.
    log_bytes: usize,
    is_wal_enabled: bool,
    snapshots_due: watch::Sender<()>,
}

/// A frozen copy of the state, to be written.
pub(super) struct MetaSnapshotBuilder {
    state: MetaState,
    meta: RaftSnapshotMeta,
    writer: RaftLogWriter,
    current: CurrentSnapshot,
}

impl MetaStateMachine {
    /// Starts from a snapshot's bytes, or empty.
    pub fn new(
        writer: RaftLogWriter,
        snapshot: Option<Vec<u8>>,
        feed: broadcast::Sender<AppliedCommand>,
    ) -> Result<(Self, watch::Receiver<Arc<MetaState>>)> {
        let (publish, receiver) = watch::channel(Arc::default());
        let mut this = MetaStateMachine {
            state: MetaState::default(),
            applied: None,
            membership: StoredMembership::default(),
            current: Arc::default(),
            writer,
            publish,
            feed,
            log_bytes: 0,
            is_wal_enabled: false,
            snapshots_due: watch::channel(()).0,
        };
        if let Some(bytes) = snapshot {
            let (meta, CommandBytes(state)): (RaftSnapshotMeta, _) =
                codec::decode(&bytes).map_err(|e| codec::unreadable("meta snapshot", e))?;
            this.load(&meta, &state)?;
            *this.current.lock() = Some((meta, Arc::new(state)));
        }
        Ok((this, receiver))
    }

    /// Changes whenever the log has grown too large. openraft counts only entries.
    pub fn snapshots_due(&self) -> watch::Receiver<()> {
        self.snapshots_due.subscribe()
    }

    fn load(&mut self, meta: &RaftSnapshotMeta, state: &[u8]) -> Result<()> {
        self.state = MetaState::decode(state).map_err(|e| codec::unreadable("meta snapshot", e))?;
        self.applied = meta.last_log_id;
        self.membership = meta.last_membership.clone();
        self.publish.send_replace(Arc::new(self.state.clone()));
        Ok(())
    }
}

impl RaftStateMachine<TypeConfig> for MetaStateMachine {
    type SnapshotBuilder = MetaSnapshotBuilder;

    async fn applied_state(
        &mut self,
    ) -> StorageResult<(Option<LogId<u64>>, StoredMembership<u64, BasicNode>)> {
        Ok((self.applied, self.membership.clone()))
    }

    async fn apply<I>(&mut self, entries: I) -> StorageResult<Vec<CommandOutcomes>>
    where
        I: IntoIterator<Item = Entry<TypeConfig>> + Send,
        I::IntoIter: Send,
    {
        let (mut outcomes, mut applied) = (Vec::new(), Vec::new());
        for entry in entries {
            self.applied = Some(entry.log_id);
            outcomes.push(match entry.payload {
                EntryPayload::Blank => CommandOutcomes::default(),
                EntryPayload::Membership(membership) => {
                    self.membership = StoredMembership::new(Some(entry.log_id), membership);
                    CommandOutcomes::default()
                }
                EntryPayload::Normal(bytes) => {
                    let command = MetaCommand::decode(&bytes.0)
                        .map_err(|e| StorageIOError::apply(entry.log_id, AnyError::new(&e)))?;
                    self.log_bytes += bytes.0.len();
                    let term = entry.log_id.leader_id.term;
                    let outcomes = CommandOutcomes(self.state.apply(&command, term));
                    if self.feed.receiver_count() > 0 {
                        applied.push(AppliedCommand {
                            number: self.state.commands,
                            term,
                            bytes: Some(Arc::new(bytes.0)),
                        });
                    }
                    outcomes
                }
            });
        }
        self.publish.send_replace(Arc::new(self.state.clone()));
        if !self.is_wal_enabled {
            self.is_wal_enabled = self.writer.try_enable_wal();
        }
        if self.log_bytes > SNAPSHOT_LOG_BYTES
            && self.current.lock().as_ref().is_none_or(|(_, bytes)| self.log_bytes > bytes.len())
        {
            self.snapshots_due.send_replace(());
        }
        for command in applied {
            // The feed may have no receivers.
            let _ = self.feed.send(command);
        }
        Ok(outcomes)
    }

    async fn get_snapshot_builder(&mut self) -> MetaSnapshotBuilder {
        self.log_bytes = 0;
        let index = self.applied.map_or(0, |l| l.index);
        let term = self.applied.map_or(0, |l| l.leader_id.term);
        let meta = SnapshotMeta {
            last_log_id: self.applied,
            last_membership: self.membership.clone(),
            snapshot_id: format!("{term}-{index}"),
        };
        MetaSnapshotBuilder {
            state: self.state.clone(),
            meta,
            writer: self.writer.clone(),
            current: self.current.clone(),
        }
    }

    async fn begin_receiving_snapshot(&mut self) -> StorageResult<Box<Cursor<Vec<u8>>>> {
        Ok(Box::default())
    }

    async fn install_snapshot(
        &mut self,
        meta: &RaftSnapshotMeta,
        snapshot: Box<Cursor<Vec<u8>>>,
    ) -> StorageResult<()> {
        let bytes = snapshot.into_inner();
        let failed = |e: AnyError| {
            StorageError::from(StorageIOError::read_snapshot(Some(meta.signature()), e))
        };
        // Decode before writing: a snapshot that cannot be read must not replace one that can.
        MetaState::decode(&bytes).map_err(|e| failed(AnyError::new(&e)))?;
        store_snapshot(&self.writer, meta, &bytes).await?;
        self.load(meta, &bytes).map_err(|e| failed(AnyError::new(&e)))?;
        *self.current.lock() = Some((meta.clone(), Arc::new(bytes)));
        let _ =
            self.feed.send(AppliedCommand { number: self.state.commands, term: 0, bytes: None });
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> StorageResult<Option<Snapshot<TypeConfig>>> {
        let current = self.current.lock();
        Ok(current.as_ref().map(|(meta, bytes)| Snapshot {
            meta: meta.clone(),
            snapshot: Box::new(Cursor::new(bytes.to_vec())),
        }))
    }
}

impl RaftSnapshotBuilder<TypeConfig> for MetaSnapshotBuilder {
    async fn build_snapshot(&mut self) -> StorageResult<Snapshot<TypeConfig>> {
        let failed = |e: AnyError| {
            StorageError::from(StorageIOError::write_snapshot(Some(self.meta.signature()), e))
        };
        let bytes = self.state.encode().map_err(|e| failed(AnyError::new(&e)))?;
        store_snapshot(&self.writer, &self.meta, &bytes).await?;
        metrics::gauge!("eddyline_raft_snapshot_bytes").set(bytes.len() as f64);
        let bytes = Arc::new(bytes);
        *self.current.lock() = Some((self.meta.clone(), bytes.clone()));
        Ok(Snapshot { meta: self.meta.clone(), snapshot: Box::new(Cursor::new(bytes.to_vec())) })
    }
}

#[expect(clippy::result_large_err, reason = "openraft's traits return this error")]
async fn store_snapshot(
    writer: &RaftLogWriter,
    meta: &RaftSnapshotMeta,
    state: &[u8],
) -> StorageResult<()> {
    let failed =
        |e: AnyError| StorageError::from(StorageIOError::write_snapshot(Some(meta.signature()), e));
    let bytes = codec::encode(&(meta, CommandBytes(state.to_vec())))
        .map_err(|e| failed(AnyError::new(&e)))?;
    writer.put_snapshot(bytes).await.map_err(|e| failed(AnyError::new(&e)))
}
