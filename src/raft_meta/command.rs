//! Commands of the Raft log and their outcomes.
//!
//! One log entry is one [`MetaCommand`]: a batch of independent [`MetaChange`]s, because the Raft
//! library writes one entry at a time. On disk it is a prost envelope
//! `{format, term, items: [{kind, payload}]}`; payloads are encoded by `protocol::codec`. A kind or
//! format that this program does not know is an error, never skipped: skipping would make replicas
//! differ.

use eddyline_protocol::catalog::CatalogChange;
use eddyline_protocol::fence::CommitFence;
use eddyline_protocol::node::NodeInfo;
use eddyline_protocol::staging::StagingOwner;
use eddyline_protocol::{
    Catalog, FragmentGraph, JobStatus, Relation, StoreVersion, VersionDelta, codec,
};
use eddyline_types::ErrorCause;
use eddyline_types::{
    DomainId, Epoch, Error, ErrorKind, JobId, NodeId, ObjectId, Result, SqlState,
};
use prost::Message;
use serde::{Deserialize, Serialize};

/// Version of the envelope.
const FORMAT: u32 = 1;

/// One entry of the Raft log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MetaCommand {
    /// Raft term of the proposing coordinator; a deposed leader's command is rejected.
    pub term: u64,
    /// Applied in order, each on its own: a refused one does not stop the rest.
    pub changes: Vec<MetaChange>,
}

/// One change of the replicated state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MetaChange {
    /// Allocates ids, checks the name, and adds the relation and its job (status `Creating`;
    /// without a graph it is visible at once).
    CreateRelation(Box<NewRelation>),
    /// Sets the status of jobs; those that are gone are skipped.
    SetJobStatus { jobs: Vec<JobId>, status: JobStatus },
    /// Removes relations and their jobs and tables, all or none. Refused while others that are not
    /// listed depend on them.
    DropRelations { ids: Vec<ObjectId> },
    /// Makes a domain's checkpoint the committed one.
    CommitEpoch(Box<EpochCommit>),
    /// Replaces files by their compaction; refused if an input is gone.
    CommitCompaction {
        /// Inputs and outputs.
        delta: VersionDelta,
    },
    /// Any other catalog change.
    Catalog(Box<CatalogChange>),
    /// Adds a node or updates its description.
    Register {
        /// Its id, if it has registered before.
        node: Option<NodeId>,
        info: Box<NodeInfo>,
    },
    /// Removes a node from the cluster.
    Remove {
        /// The id is never reused.
        node: NodeId,
    },
    /// A coordinator starts, possibly after a restart in the same term, and gets its own range of
    /// build, generation and lease numbers.
    Lead {
        /// The coordinator's node; 0: standalone.
        node: NodeId,
    },
    /// Sets the cluster's permanent identity.
    Bootstrap {
        /// It is also written into the object store.
        cluster: u64,
        /// Encrypts the catalog's secrets.
        key: Vec<u8>,
    },
    /// Bootstraps a new cluster from a backup.
    Restore {
        /// A snapshot of the meta state.
        state: Vec<u8>,
        /// The new cluster's id.
        cluster: u64,
        /// Encrypts the catalog's secrets.
        key: Vec<u8>,
    },
    /// Epochs up to and including this one may be handed out.
    ReserveEpochs {
        /// Inclusive end of the range.
        upto: Epoch,
    },
    /// Closes writers: their files can no longer be committed, and may be deleted.
    AdvanceFence(CommitFence),
    /// Every node reads this codec version: what needs it may be written from now on.
    EnableCodec(u8),
    /// Replaces what an earlier release stored, in one step, before the coordinator starts.
    Migrate(Box<MetaMigration>),
    /// Row IDs below this one may have been given out.
    ReserveRowIds { below: u64 },
    /// No leader may adopt the shards that attempts below this one have built for these jobs.
    VoidShards { jobs: Vec<JobId>, below: u64 },
}

impl MetaChange {
    /// The size of the rows that it carries.
    pub(crate) fn logged_bytes(&self) -> usize {
        let MetaChange::CommitEpoch(commit) = self else { return 0 };
        commit.delta.logged.iter().map(|block| block.bytes.len()).sum()
    }
}

/// The parts of the state that a migration rewrites.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MetaMigration {
    pub catalog: Catalog,
    /// Files and committed epochs.
    pub version: StoreVersion,
}

/// A relation to be created.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewRelation {
    /// Its id is ignored and replaced; `table` is local to the graph.
    pub relation: Relation,
    /// Its plan, with local ids; `None` for sources and views.
    pub graph: Option<FragmentGraph>,
    /// Shards of parallel fragments.
    pub parallelism: u32,
    /// Sequences owned by its columns, created and dropped with it.
    #[serde(deserialize_with = "eddyline_protocol::codec::since::<3, _, _>")]
    pub sequences: Vec<Relation>,
    /// Given if it is created in a transaction.
    #[serde(deserialize_with = "eddyline_protocol::codec::since::<15, _, _>")]
    pub staging: Option<StagingOwner>,
    #[serde(deserialize_with = "eddyline_protocol::codec::since::<19, _, _>")]
    pub options: eddyline_protocol::backfill::JobOptions,
    /// The IDs after those of its tables that are reserved for its readers' converted state.
    #[serde(
        deserialize_with = "eddyline_protocol::codec::since::<27, _, _>",
        serialize_with = "eddyline_protocol::codec::added_in::<27, _, _>"
    )]
    pub spare_tables: u32,
}

impl NewRelation {
    /// A relation without sequences that is created outside a transaction.
    pub fn new(relation: Relation, graph: Option<FragmentGraph>, parallelism: u32) -> Self {
        NewRelation {
            relation,
            graph,
            parallelism,
            sequences: Vec::new(),
            staging: None,
            options: Default::default(),
            spare_tables: 0,
        }
    }
}

/// A domain's checkpoint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EpochCommit {
    /// For diagnostics only; domains are not replicated.
    pub domain: DomainId,
    /// The epoch of the checkpoint.
    pub epoch: Epoch,
    /// New rows, and the committed epochs of the tables of the barrier's jobs.
    pub delta: VersionDelta,
    /// Jobs whose creation is complete with this epoch: they become `Running`.
    pub ready: Vec<JobId>,
    /// The jobs with their generations: see [`crate::state::MetaState::generations`].
    #[serde(deserialize_with = "eddyline_protocol::codec::since::<6, _, _>")]
    pub generations: Vec<(JobId, u64)>,
    /// Catalog changes of a transaction whose rows are in this checkpoint: both are committed, or
    /// neither.
    #[serde(deserialize_with = "eddyline_protocol::codec::since::<15, _, _>")]
    pub changes: Vec<CatalogChange>,
}

/// The result of applying a change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChangeOutcome {
    /// It was applied.
    Done,
    /// The relation's number.
    Created(ObjectId),
    /// It was not applied.
    Rejected(ChangeRejection),
    /// The node's number.
    Registered(NodeId),
}

/// Why a change was not applied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeRejection {
    pub code: RejectionCode,
    /// Primary message.
    pub message: String,
    pub detail: Option<String>,
    pub hint: Option<String>,
}

/// Kinds of refusals; each has one SQLSTATE.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RejectionCode {
    DuplicateTable,
    UndefinedTable,
    UndefinedSchema,
    DependentObjects,
    DuplicateObject,
    UndefinedObject,
    NotReady,
    Stale,
    BrokenGraph,
    Changed,
    Deposed,
    InvalidGrant,
    Fenced,
    DuplicateDatabase,
    UndefinedDatabase,
    Quarantined,
    CapReached,
}

impl ChangeRejection {
    /// A refusal without detail and hint.
    pub fn new(code: RejectionCode, message: impl Into<String>) -> Self {
        ChangeRejection { code, message: message.into(), detail: None, hint: None }
    }

    /// Converts it to the user-facing error.
    pub fn to_error(&self) -> Error {
        let mut error = match self.code {
            RejectionCode::DuplicateTable => Error::user(SqlState::DUPLICATE_TABLE, &self.message),
            RejectionCode::UndefinedTable => Error::user(SqlState::UNDEFINED_TABLE, &self.message),
            RejectionCode::UndefinedSchema => {
                Error::user(SqlState::INVALID_SCHEMA_NAME, &self.message)
            }
            RejectionCode::DependentObjects => {
                Error::user(SqlState::DEPENDENT_OBJECTS, &self.message)
            }
            RejectionCode::DuplicateObject => Error::user(SqlState("42710"), &self.message),
            RejectionCode::UndefinedObject => Error::user(SqlState("42704"), &self.message),
            RejectionCode::NotReady => {
                Error::user(SqlState::NOT_IN_PREREQUISITE_STATE, &self.message)
            }
            RejectionCode::Quarantined => {
                Error::user(SqlState::NOT_IN_PREREQUISITE_STATE, &self.message)
                    .with_cause(ErrorCause::Quarantined)
            }
            RejectionCode::Changed => {
                Error::new(ErrorKind::Conflict, SqlState::SERIALIZATION_FAILURE, &self.message)
            }
            RejectionCode::Deposed | RejectionCode::Fenced => Error::unavailable(&self.message),
            RejectionCode::DuplicateDatabase => Error::user(SqlState("42P04"), &self.message),
            RejectionCode::UndefinedDatabase => {
                Error::user(SqlState::INVALID_CATALOG_NAME, &self.message)
            }
            RejectionCode::CapReached => {
                Error::user(SqlState::CONFIGURATION_LIMIT_EXCEEDED, &self.message)
            }
            RejectionCode::InvalidGrant => Error::user(SqlState("0LP01"), &self.message),
            RejectionCode::Stale | RejectionCode::BrokenGraph => Error::internal(&self.message),
        };
        if let Some(detail) = &self.detail {
            error = error.with_detail(detail);
        }
        if let Some(hint) = &self.hint {
            error = error.with_hint(hint);
        }
        error
    }
}

#[derive(Clone, PartialEq, Message)]
struct CommandEnvelope {
    #[prost(uint32, tag = "1")]
    format: u32,
    #[prost(uint64, tag = "2")]
    term: u64,
    #[prost(message, repeated, tag = "3")]
    items: Vec<EncodedChange>,
}

#[derive(Clone, PartialEq, Message)]
struct EncodedChange {
    #[prost(uint32, tag = "1")]
    kind: u32,
    #[prost(bytes = "vec", tag = "2")]
    payload: Vec<u8>,
}

/// Numbers on disk; never reused.
mod kind {
    pub const CREATE_RELATION: u32 = 1;
    pub const SET_JOB_STATUS: u32 = 2;
    pub const DROP_RELATIONS: u32 = 3;
    pub const COMMIT_EPOCH: u32 = 4;
    pub const COMMIT_COMPACTION: u32 = 5;
    pub const RESERVE_EPOCHS: u32 = 6;
    pub const CATALOG: u32 = 7;
    pub const REGISTER: u32 = 8;
    pub const BOOTSTRAP: u32 = 9;
    pub const LEAD: u32 = 10;
    pub const REMOVE: u32 = 11;
    pub const RESTORE: u32 = 12;
    pub const ADVANCE_FENCE: u32 = 13;
    pub const ENABLE_CODEC: u32 = 14;
    pub const MIGRATE: u32 = 15;
    pub const RESERVE_ROW_IDS: u32 = 16;
    pub const VOID_SHARDS: u32 = 17;
}

impl MetaCommand {
    /// Bytes for the log.
    pub fn encode(&self) -> Result<Vec<u8>> {
        let items = self.changes.iter().map(encode_change).collect::<Result<_>>()?;
        Ok(CommandEnvelope { format: FORMAT, term: self.term, items }.encode_to_vec())
    }

    /// Reads bytes of the log; anything unexpected is an error of kind `Corruption`.
    pub fn decode(bytes: &[u8]) -> Result<Self> {
        let envelope = CommandEnvelope::decode(bytes)
            .map_err(|e| Error::corruption(format!("meta command cannot be decoded: {e}")))?;
        if envelope.format > FORMAT {
            return Err(codec::newer("a meta command", format_args!("format {}", envelope.format)));
        }
        if envelope.format != FORMAT {
            return Err(Error::corruption(format!(
                "meta command has format {}, this program reads {FORMAT}",
                envelope.format
            )));
        }
        let changes = envelope.items.iter().map(decode_change).collect::<Result<_>>()?;
        Ok(MetaCommand { term: envelope.term, changes })
    }
}

fn encode_change(change: &MetaChange) -> Result<EncodedChange> {
    let (kind, payload) = match change {
        MetaChange::CreateRelation(new) => (kind::CREATE_RELATION, codec::encode(new)?),
        MetaChange::SetJobStatus { jobs, status } => {
            (kind::SET_JOB_STATUS, codec::encode(&(jobs, status))?)
        }
        MetaChange::DropRelations { ids } => (kind::DROP_RELATIONS, codec::encode(ids)?),
        MetaChange::CommitEpoch(commit) => (kind::COMMIT_EPOCH, codec::encode(commit)?),
        MetaChange::CommitCompaction { delta } => (kind::COMMIT_COMPACTION, codec::encode(delta)?),
        MetaChange::Catalog(change) => (kind::CATALOG, codec::encode(change)?),
        MetaChange::Register { node, info } => (kind::REGISTER, codec::encode(&(node, info))?),
        MetaChange::Bootstrap { cluster, key } => {
            (kind::BOOTSTRAP, codec::encode(&(cluster, key))?)
        }
        MetaChange::Remove { node } => (kind::REMOVE, codec::encode(node)?),
        MetaChange::Restore { state, cluster, key } => {
            (kind::RESTORE, codec::encode(&(state, cluster, key))?)
        }
        MetaChange::AdvanceFence(fence) => (kind::ADVANCE_FENCE, codec::encode(fence)?),
        MetaChange::EnableCodec(version) => (kind::ENABLE_CODEC, codec::encode(version)?),
        MetaChange::Migrate(migration) => (kind::MIGRATE, codec::encode(migration)?),
        MetaChange::ReserveRowIds { below } => (kind::RESERVE_ROW_IDS, codec::encode(below)?),
        MetaChange::VoidShards { jobs, below } => {
            (kind::VOID_SHARDS, codec::encode(&(jobs, below))?)
        }
        MetaChange::Lead { node } => (kind::LEAD, codec::encode(node)?),
        MetaChange::ReserveEpochs { upto } => (kind::RESERVE_EPOCHS, codec::encode(upto)?),
    };
    Ok(EncodedChange { kind, payload })
}

fn decode_change(item: &EncodedChange) -> Result<MetaChange> {
    let bytes = &item.payload;
    Ok(match item.kind {
        kind::CREATE_RELATION => MetaChange::CreateRelation(codec::decode(bytes)?),
        kind::SET_JOB_STATUS => {
            let (jobs, status) = codec::decode(bytes)?;
            MetaChange::SetJobStatus { jobs, status }
        }
        kind::DROP_RELATIONS => MetaChange::DropRelations { ids: codec::decode(bytes)? },
        kind::COMMIT_EPOCH => MetaChange::CommitEpoch(codec::decode(bytes)?),
        kind::COMMIT_COMPACTION => MetaChange::CommitCompaction { delta: codec::decode(bytes)? },
        kind::CATALOG => MetaChange::Catalog(codec::decode(bytes)?),
        kind::REGISTER => {
            let (node, info) = codec::decode(bytes)?;
            MetaChange::Register { node, info }
        }
        kind::BOOTSTRAP => {
            let (cluster, key) = codec::decode(bytes)?;
            MetaChange::Bootstrap { cluster, key }
        }
        kind::REMOVE => MetaChange::Remove { node: codec::decode(bytes)? },
        kind::RESTORE => {
            let (state, cluster, key) = codec::decode(bytes)?;
            MetaChange::Restore { state, cluster, key }
        }
        kind::ADVANCE_FENCE => MetaChange::AdvanceFence(codec::decode(bytes)?),
        kind::ENABLE_CODEC => MetaChange::EnableCodec(codec::decode(bytes)?),
        kind::MIGRATE => MetaChange::Migrate(codec::decode(bytes)?),
        kind::RESERVE_ROW_IDS => MetaChange::ReserveRowIds { below: codec::decode(bytes)? },
        kind::VOID_SHARDS => {
            codec::decode(bytes).map(|(jobs, below)| MetaChange::VoidShards { jobs, below })?
        }
        kind::LEAD => MetaChange::Lead { node: codec::decode(bytes)? },
        kind::RESERVE_EPOCHS => MetaChange::ReserveEpochs { upto: codec::decode(bytes)? },
        other => {
            return Err(codec::newer("a meta command", format_args!("kind {other}")));
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_survive_their_bytes() {
        let command = MetaCommand {
            term: 7,
            changes: vec![
                MetaChange::ReserveEpochs { upto: Epoch(9) },
                MetaChange::SetJobStatus {
                    jobs: vec![JobId(3)],
                    status: JobStatus::Quarantined { reason: "no".into() },
                },
                MetaChange::DropRelations { ids: vec![ObjectId(1), ObjectId(2)] },
                MetaChange::CommitCompaction {
                    delta: VersionDelta { removed: vec!["a".into()], ..Default::default() },
                },
            ],
        };
        assert_eq!(MetaCommand::decode(&command.encode().unwrap()).unwrap(), command);
    }

    #[test]
    fn garbage_newer_kinds_and_truncation_are_corruption() {
        let bytes =
            MetaCommand { term: 1, changes: vec![MetaChange::ReserveEpochs { upto: Epoch(9) }] }
                .encode()
                .unwrap();
        for bad in [&bytes[..bytes.len() - 1], b"\xff\xff\xff", &[]] {
            assert!(MetaCommand::decode(bad).is_err(), "{bad:?}");
        }
        let newer = CommandEnvelope {
            format: FORMAT,
            term: 1,
            items: vec![EncodedChange { kind: 99, payload: vec![] }],
        }
        .encode_to_vec();
        assert!(MetaCommand::decode(&newer).unwrap_err().message().contains("newer release"));
        let newer = CommandEnvelope { format: 2, term: 1, items: vec![] }.encode_to_vec();
        assert!(MetaCommand::decode(&newer).unwrap_err().message().contains("format 2"));
    }
}
