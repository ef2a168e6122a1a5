//! The catalog of relations, jobs and roles. Replicated by Raft, read everywhere as an immutable
//! snapshot.

mod body;
mod change;
mod column;
mod dependencies;
mod lookups;
mod relations;

pub use body::RelationBody;
pub use change::CatalogChange;
pub use column::{ColumnDef, IdentityGeneration};
pub use dependencies::BoundInput;
pub(crate) use relations::RelationKey;
pub use relations::RelationMap;

use crate::constraint::{IndexDetails, TableConstraints};
use crate::database::DatabaseDef;
use crate::persistent::PersistentMap;
use crate::plan::FragmentGraph;
use crate::privileges::{Acl, DefaultPrivilege, Privilege, PrivilegeObject};
use crate::role::{AccessToken, RoleDef};
use crate::staging::StagingOwner;
use crate::table::TableDesc;
use arrow::datatypes::{Field, Schema, SchemaRef};
use eddyline_types::{FragmentId, JobId, ObjectId, TableId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The hidden column that is the key of a table without one.
pub const ROW_ID: &str = "_row_id";

/// The schema (namespace) of user relations unless they name another.
pub const DEFAULT_SCHEMA: &str = "public";

/// The schema of the tables that hold idempotency keys.
pub const REQUESTS_SCHEMA: &str = "eddyline_requests";

/// Name prefix of temporary schemas; the suffix identifies the session.
pub const TEMPORARY: &str = "pg_temp_";

pub use eddyline_types::sql_types::FIRST_OID;

/// An index: a copy of a table's rows under a different key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndexDef {
    /// The table or materialized view.
    pub table: ObjectId,
    /// Positions of the columns that it is ordered by; none in an expression index or a partial
    /// one.
    pub columns: Vec<usize>,
    /// Expressions, a predicate, uniqueness.
    #[serde(deserialize_with = "crate::codec::since::<15, _, _>")]
    pub details: IndexDetails,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum RelationKind {
    Source,
    Table,
    View,
    MaterializedView,
    Sink,
    Sequence,
    Function,
    Index,
    Subscription,
    Type,
}

impl RelationKind {
    /// The name used in error messages and SHOW.
    pub fn name(self) -> &'static str {
        match self {
            RelationKind::Source => "source",
            RelationKind::Table => "table",
            RelationKind::View => "view",
            RelationKind::MaterializedView => "materialized view",
            RelationKind::Sink => "sink",
            RelationKind::Sequence => "sequence",
            RelationKind::Function => "function",
            RelationKind::Index => "index",
            RelationKind::Subscription => "subscription",
            RelationKind::Type => "type",
        }
    }

    /// The privileges that apply to relations of this kind.
    pub fn privileges(self) -> &'static [Privilege] {
        match self {
            RelationKind::Table
            | RelationKind::View
            | RelationKind::MaterializedView
            | RelationKind::Source => {
                &[Privilege::Select, Privilege::Insert, Privilege::Update, Privilege::Delete]
            }
            RelationKind::Sequence => &[Privilege::Select, Privilege::Update, Privilege::Usage],
            RelationKind::Function => &[Privilege::Execute],
            // Only the owner can use these.
            RelationKind::Sink
            | RelationKind::Index
            | RelationKind::Subscription
            | RelationKind::Type => &[],
        }
    }
}

/// How a source or sink is connected: `WITH (...) FORMAT f ENCODE e (...)`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConnectorSpec {
    /// `connector` among the options: `datagen`, `nexmark`, `file`, `kafka`, `blackhole`.
    pub connector: String,
    /// All options of WITH, names folded to lower case.
    pub options: BTreeMap<String, String>,
    /// `plain`, `upsert`, ... lower case.
    pub format: String,
    /// `json`, `csv`, `parquet`, ... lower case.
    pub encode: String,
    /// Options after ENCODE: `header`, `delimiter`, `null`, ...
    pub encode_options: BTreeMap<String, String>,
    /// The columns that the connector fills (row id and generated columns are not among them); of a
    /// sink, those that it takes.
    pub columns: Vec<ColumnDef>,
    /// Positions of the primary key among them; empty for sources and for tables without one.
    #[serde(deserialize_with = "crate::codec::since::<2, _, _>")]
    pub key: Vec<usize>,
    /// The relation has a watermark: its readers report each split's progress, also while nothing
    /// arrives.
    #[serde(deserialize_with = "crate::codec::since::<13, _, _>")]
    pub has_watermark: bool,
}

/// A value that is never shown: `CREATE SECRET`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretDef {
    /// The value, encrypted with the cluster's key.
    pub sealed: Vec<u8>,
    pub owner: String,
}

/// Prefix of an option value that references a secret. No literal value starts with it.
const SECRET_REFERENCE: &str = "\u{1}secret:";

/// The option value that references a secret.
pub fn secret_reference(name: &str) -> String {
    format!("{SECRET_REFERENCE}{name}")
}

/// The secret that an option's value names.
pub fn secret_name(value: &str) -> Option<&str> {
    value.strip_prefix(SECRET_REFERENCE)
}

/// Options that several relations share: `CREATE CONNECTION`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConnectionDef {
    /// As in WITH of a source or sink.
    pub options: BTreeMap<String, String>,
    pub owner: String,
}

/// What NOTIFY sends.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notification {
    /// Only sessions in this database receive it.
    pub database: String,
    pub channel: String,
    pub payload: String,
    /// The process id of the sender.
    pub sender: i32,
}

/// The newest notifications of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NotificationLog {
    /// Total number of notifications sent.
    pub count: u64,
    /// Oldest first.
    pub newest: Vec<Arc<Notification>>,
}

/// An entry of the catalog.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Relation {
    /// Unique and never reused; also the ID of its job.
    pub id: ObjectId,
    pub schema_name: String,
    pub name: String,
    pub body: RelationBody,
    /// All columns, hidden ones included, in storage order.
    pub columns: Vec<ColumnDef>,
    /// The user's primary key (positions), or the derived key of a materialized view.
    pub key: Vec<usize>,
    /// Rows are never changed or removed.
    pub append_only: bool,
    /// The statement as typed.
    pub definition: String,
    /// Relations that this one reads.
    pub depends_on: Vec<ObjectId>,
    /// The table that readers scan (tables and materialized views).
    pub table: Option<TableId>,
    pub owner: String,
    /// Milliseconds since the Unix epoch.
    pub created_ms: u64,
    /// Release 7d7718c created it, and it still has that release's column types and plan.
    pub needs_migration: bool,
    /// Its watermarks and retention period.
    pub time: crate::plan::EventTime,
    /// A table's constraints.
    pub rules: TableConstraints,
    /// What the names in its query refer to. Read it with [`Catalog::inputs_of`].
    pub inputs: Vec<BoundInput>,
}

impl Relation {
    /// The table that owns a sequence.
    pub fn owning_table(&self) -> Option<ObjectId> {
        self.sequence()?.owner.as_ref().map(|(table, _)| *table)
    }

    /// The columns that have a watermark.
    pub fn watermarked_columns(&self) -> Vec<usize> {
        self.time
            .watermark
            .iter()
            .map(|def| def.column)
            .chain(self.time.derived.iter().copied())
            .collect()
    }

    /// Schema of all columns.
    pub fn schema(&self) -> SchemaRef {
        schema_of(&self.columns)
    }

    /// Whether it has a job (views and most sources are only names).
    pub fn has_job(&self) -> bool {
        match self.kind() {
            RelationKind::Table
            | RelationKind::MaterializedView
            | RelationKind::Sink
            | RelationKind::Index => true,
            RelationKind::Source => self.is_cdc(),
            RelationKind::View
            | RelationKind::Sequence
            | RelationKind::Function
            | RelationKind::Subscription
            | RelationKind::Type => false,
        }
    }
}

/// Arrow schema of columns.
pub fn schema_of(columns: &[ColumnDef]) -> SchemaRef {
    Arc::new(Schema::new(
        columns
            .iter()
            .map(|c| Field::new(&c.name, c.ty.data_type.clone(), c.nullable))
            .collect::<Vec<_>>(),
    ))
}

/// The lifecycle state of a job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobStatus {
    /// Backfilling; not visible to readers.
    Creating,
    /// Visible.
    Running,
    /// Its domain failed repeatedly: the last commit is readable, DROP works.
    Quarantined {
        /// The error that ended the last attempt.
        reason: String,
    },
}

/// The dataflow that maintains a relation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Job {
    /// Equal to the relation's ID.
    pub id: JobId,
    pub status: JobStatus,
    /// Number of shards of its parallel fragments.
    pub parallelism: u32,
    pub graph: Arc<FragmentGraph>,
    #[serde(deserialize_with = "crate::codec::since::<19, _, _>")]
    pub options: crate::backfill::JobOptions,
}

/// A snapshot of the catalog at one applied index of the Raft log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Catalog {
    /// Grows with every change.
    pub version: u64,
    /// All relations, those being created included.
    pub relations: RelationMap,
    pub jobs: PersistentMap<JobId, Arc<Job>>,
    /// Namespaces besides the system's.
    pub schemas: Vec<String>,
    #[serde(deserialize_with = "crate::codec::since::<2, _, _>")]
    pub secrets: BTreeMap<String, SecretDef>,
    #[serde(deserialize_with = "crate::codec::since::<2, _, _>")]
    pub connections: BTreeMap<String, ConnectionDef>,
    /// COMMENT ON, by relation and column (`None`: the relation itself).
    #[serde(deserialize_with = "crate::codec::since::<3, _, _>")]
    pub comments: PersistentMap<(ObjectId, Option<String>), String>,
    /// Roles by name. `root` always exists, even without an entry.
    #[serde(deserialize_with = "crate::codec::since::<7, _, _>")]
    pub roles: BTreeMap<String, RoleDef>,
    /// A schema without an entry is owned by `root`.
    #[serde(deserialize_with = "crate::codec::since::<8, _, _>")]
    pub schema_owners: BTreeMap<String, String>,
    /// ACLs of objects whose privileges GRANT or REVOKE has changed.
    #[serde(deserialize_with = "crate::codec::since::<8, _, _>")]
    pub grants: PersistentMap<PrivilegeObject, Acl>,
    #[serde(deserialize_with = "crate::codec::since::<9, _, _>")]
    pub tokens: BTreeMap<String, AccessToken>,
    /// ALTER DEFAULT PRIVILEGES: the ACLs of future objects.
    #[serde(deserialize_with = "crate::codec::since::<9, _, _>")]
    pub default_privileges: BTreeMap<DefaultPrivilege, Acl>,
    /// Relations with a change feed, and until when their changes are retained, in Unix
    /// milliseconds.
    #[serde(deserialize_with = "crate::codec::since::<10, _, _>")]
    pub followed: BTreeMap<ObjectId, u64>,
    /// Sources that are applying one transaction over several epochs. Queries and sinks over their
    /// tables wait.
    #[serde(deserialize_with = "crate::codec::since::<14, _, _>")]
    pub incomplete: BTreeSet<ObjectId>,
    /// Relations of open transactions. Their jobs run, but name lookup skips them.
    #[serde(deserialize_with = "crate::codec::since::<15, _, _>")]
    pub staged: BTreeMap<ObjectId, StagingOwner>,
    /// By name, without the default one.
    #[serde(deserialize_with = "crate::codec::since::<15, _, _>")]
    pub databases: BTreeMap<String, DatabaseDef>,
    /// NOTIFY messages that frontends deliver to listening sessions.
    #[serde(deserialize_with = "crate::codec::since::<15, _, _>")]
    pub notifications: NotificationLog,
    /// The codec version that all nodes read. 0 before version 16.
    #[serde(deserialize_with = "crate::codec::since::<16, _, _>")]
    pub codec: u8,
    /// The restores in this database's past, oldest first.
    #[serde(deserialize_with = "crate::codec::since::<18, _, _>")]
    pub forks: Vec<Arc<crate::timeline::TimelineFork>>,
    /// Replaced tables and materialized views, by their IDs, while statements or change feeds may
    /// read them.
    #[serde(deserialize_with = "crate::codec::since::<19, _, _>")]
    pub replaced: BTreeMap<ObjectId, Arc<crate::replacement::ReplacedRelation>>,
    /// The newest failures of background jobs.
    #[serde(deserialize_with = "crate::codec::since::<19, _, _>")]
    pub failed_jobs: BTreeMap<ObjectId, Arc<crate::backfill::FailedJob>>,
    #[serde(deserialize_with = "crate::codec::since::<19, _, _>")]
    pub faults: BTreeMap<ObjectId, crate::fault::RelationFault>,
    /// The epoch of each ALTER SYSTEM RESET CLOCK.
    #[serde(
        deserialize_with = "crate::codec::since::<27, _, _>",
        serialize_with = "crate::codec::added_in::<27, _, _>"
    )]
    pub clock_resets: Vec<eddyline_types::Epoch>,
    /// The jobs that have fallen behind their inputs.
    #[serde(
        deserialize_with = "crate::codec::since::<27, _, _>",
        serialize_with = "crate::codec::added_in::<27, _, _>"
    )]
    pub lagging: BTreeMap<JobId, crate::lag::JobLag>,
    #[serde(
        deserialize_with = "crate::codec::since::<27, _, _>",
        serialize_with = "crate::codec::added_in::<27, _, _>"
    )]
    pub resource_groups: crate::resource_group::ResourceGroups,
    /// By captured table.
    #[serde(
        deserialize_with = "crate::codec::since::<27, _, _>",
        serialize_with = "crate::codec::added_in::<27, _, _>"
    )]
    pub holds: BTreeMap<ObjectId, crate::hold::TableHold>,
    /// By job.
    #[serde(
        deserialize_with = "crate::codec::since::<27, _, _>",
        serialize_with = "crate::codec::added_in::<27, _, _>"
    )]
    pub rejections: BTreeMap<ObjectId, crate::rejections::Rejections>,
}

impl Catalog {
    /// Whether nodes of the last release may be running. They cannot read what this one has added.
    pub fn is_upgrading(&self) -> bool {
        self.codec < crate::codec::VERSION
    }

    /// Whether clients must authenticate, which is the case once any user has a password.
    pub fn requires_authentication(&self) -> bool {
        self.roles.values().any(|role| role.verifier.is_some())
    }

    /// A visible relation by name (not one that is still being created).
    pub fn find(&self, schema_name: &str, name: &str) -> Option<&Arc<Relation>> {
        self.find_any(schema_name, name).filter(|r| self.is_visible(r.id))
    }

    /// The parts of a name as `regclass` reads it: `orders`, `"Orders"`, `sales.orders`.
    pub fn name_parts(text: &str) -> Vec<String> {
        let mut parts = Vec::new();
        let mut part = String::new();
        let mut is_quoted = false;
        let mut chars = text.trim().chars().peekable();
        while let Some(ch) = chars.next() {
            let ends_part = chars.peek().is_some_and(|next| *next == '.' || next.is_whitespace());
            match ch {
                '"' if is_quoted && chars.next_if_eq(&'"').is_some() => part.push('"'),
                '"' => is_quoted = !is_quoted,
                _ if is_quoted => part.push(ch),
                '.' => parts.push(std::mem::take(&mut part)),
                _ if ch.is_whitespace() && (part.is_empty() || ends_part) => {}
                _ => part.extend(ch.to_lowercase()),
            }
        }
        parts.push(part);
        parts
    }

    /// A visible relation by such a name.
    pub fn named(&self, text: &str, search_path: &[String]) -> Option<&Arc<Relation>> {
        match Self::name_parts(text).as_slice() {
            [name] => search_path
                .iter()
                .find_map(|schema| self.find(schema, name))
                .or_else(|| self.find(DEFAULT_SCHEMA, name)),
            [.., schema, name] => self.find(schema, name),
            [] => None,
        }
    }

    /// Any relation by name, those being created included: names must be unique among all.
    pub fn find_any(&self, schema_name: &str, name: &str) -> Option<&Arc<Relation>> {
        self.relations.with_key(RelationKey::name(name)).find(|r| {
            r.name == name && r.schema_name == schema_name && !self.staged.contains_key(&r.id)
        })
    }

    /// Whether readers may see the relation.
    pub fn is_visible(&self, id: ObjectId) -> bool {
        self.jobs.get(&id.into()).is_none_or(|j| j.status != JobStatus::Creating)
    }

    /// Indexes that can be read in the place of a relation.
    pub fn indexes(&self, of: ObjectId) -> impl Iterator<Item = &Arc<Relation>> {
        self.all_indexes(of).filter(|(_, index)| index.is_covering()).map(|(relation, _)| relation)
    }

    /// Relations that read the given one directly.
    pub fn dependents(&self, id: ObjectId) -> impl Iterator<Item = &Arc<Relation>> {
        self.relations.with_key(RelationKey::DependsOn(id))
    }

    /// The table that holds a relation's rows.
    pub fn rows_table(&self, relation: &Relation) -> Option<&TableDesc> {
        let table = relation.table?;
        self.jobs
            .get(&relation.id.into())
            .and_then(|job| job.graph.table(table))
            .or_else(|| self.table(table))
    }

    /// A state table of any job. Searches all of them.
    pub fn table(&self, id: TableId) -> Option<&TableDesc> {
        self.jobs
            .values()
            .find_map(|j| j.graph.table(id))
            .or_else(|| self.replaced.values().map(|old| &old.table).find(|table| table.id == id))
    }

    /// The fragment that other jobs attach to.
    pub fn output_of(&self, id: ObjectId) -> Option<FragmentId> {
        self.jobs.get(&id.into()).and_then(|j| j.graph.output)
    }
}
