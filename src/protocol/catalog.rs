//! The catalog of relations, jobs and roles. Replicated by Raft, read everywhere as an immutable
//! snapshot.

mod change;
mod dependencies;
mod lookups;
mod relations;

pub use change::CatalogChange;
pub use dependencies::BoundInput;
pub(crate) use relations::RelationKey;
pub use relations::RelationMap;

use crate::constraint::{IndexDetails, TableConstraints};
use crate::database::DatabaseDef;
use crate::function::FunctionDef;
use crate::persistent::PersistentMap;
use crate::plan::FragmentGraph;
use crate::privileges::{Acl, DefaultPrivilege, Privilege, PrivilegeObject};
use crate::role::{AccessToken, RoleDef};
use crate::sequence::Sequence;
use crate::staging::StagingOwner;
use crate::subscription::Subscription;
use crate::table::TableDesc;
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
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

/// One column of a relation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ColumnDef {
    /// Name, as folded or quoted.
    pub name: String,
    /// How its values are stored.
    #[serde(serialize_with = "crate::codec::data_type")]
    pub data_type: DataType,
    pub nullable: bool,
    /// Not shown by `SELECT *`, DESCRIBE or `\d`: row ids and other internal keys.
    pub hidden: bool,
    /// SQL text of the default, if any.
    pub default: Option<String>,
    /// SQL text of the generating expression, if any.
    pub generated: Option<String>,
    /// The limit of CHAR(n) or VARCHAR(n).
    #[serde(deserialize_with = "crate::codec::since::<3, _, _>")]
    pub length: Option<TextLength>,
    /// GENERATED .. AS IDENTITY; its default is the next number of a sequence.
    #[serde(deserialize_with = "crate::codec::since::<3, _, _>")]
    pub identity: Option<IdentityGeneration>,
    /// SET NOT NULL: new writes reject NULL. The column stays `nullable`, because existing plans
    /// may still see one.
    #[serde(deserialize_with = "crate::codec::since::<4, _, _>")]
    pub required: bool,
    /// Earlier names, ascending by ID. When a relation with a smaller ID was created, the column
    /// had that name, or (`None`) did not exist.
    #[serde(deserialize_with = "crate::codec::since::<4, _, _>")]
    pub history: Vec<(ObjectId, Option<String>)>,
    /// Details of the declared type beyond `data_type` and `length`.
    #[serde(
        deserialize_with = "crate::codec::since::<12, _, _>",
        serialize_with = "crate::codec::added_in::<12, _, _>"
    )]
    pub declared: Option<Arc<crate::declared_type::DeclaredType>>,
    /// Set if ADD COLUMN gave existing rows a value: its SQL text, which is empty unless it was a
    /// default. Older snapshots read it.
    #[serde(
        deserialize_with = "crate::codec::since::<17, _, _>",
        serialize_with = "crate::codec::added_in::<17, _, _>"
    )]
    pub missing_value: Option<String>,
    /// Set instead if ADD COLUMN wrote no rows: see [`crate::initial_default`].
    #[serde(
        deserialize_with = "crate::codec::since::<19, _, _>",
        serialize_with = "crate::codec::added_in::<19, _, _>"
    )]
    pub initial_default: Option<String>,
    /// When a column with an initial default was committed, in Unix milliseconds. Time travel reads
    /// NULL before that.
    #[serde(
        deserialize_with = "crate::codec::since::<19, _, _>",
        serialize_with = "crate::codec::added_in::<19, _, _>"
    )]
    pub added_ms: u64,
    /// The built-in type of its values or elements, where the other fields do not imply it. Read it
    /// through [`ColumnDef::sql_type`].
    #[serde(
        deserialize_with = "crate::codec::since::<20, _, _>",
        serialize_with = "crate::codec::added_in::<20, _, _>"
    )]
    pub scalar_type: Option<eddyline_types::SqlType>,
    /// In the relation's key, equal values such as `1.0` and `1.00` are one. Columns of earlier
    /// releases tell them apart.
    #[serde(
        deserialize_with = "crate::codec::since::<21, _, _>",
        serialize_with = "crate::codec::added_in::<21, _, _>"
    )]
    pub has_canonical_keys: bool,
    /// The domain of its values or elements. The other fields describe the base type.
    #[serde(
        deserialize_with = "crate::codec::since::<22, _, _>",
        serialize_with = "crate::codec::added_in::<22, _, _>"
    )]
    pub domain: Option<Arc<crate::domain_type::DomainType>>,
}

/// Whether INSERT may give an identity column a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum IdentityGeneration {
    /// GENERATED ALWAYS rejects explicit values.
    Always,
    /// GENERATED BY DEFAULT accepts them.
    ByDefault,
}

/// The length of CHAR(n) and VARCHAR(n).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TextLength {
    /// Maximum number of characters.
    pub chars: u32,
    /// CHAR: trailing spaces are insignificant.
    pub blanks_ignored: bool,
}

impl TextLength {
    /// The name of the type without its length.
    pub fn type_name(self) -> &'static str {
        if self.blanks_ignored { "character" } else { "character varying" }
    }
}

impl ColumnDef {
    /// A visible, nullable column.
    pub fn new(name: impl Into<String>, data_type: DataType) -> Self {
        ColumnDef {
            name: name.into(),
            data_type,
            nullable: true,
            hidden: false,
            default: None,
            generated: None,
            length: None,
            identity: None,
            required: false,
            history: Vec::new(),
            declared: None,
            missing_value: None,
            initial_default: None,
            added_ms: 0,
            scalar_type: None,
            has_canonical_keys: false,
            domain: None,
        }
    }

    /// The hidden key of a table without one: INSERT does not send it.
    pub fn is_row_id(&self) -> bool {
        self.hidden && self.name == ROW_ID
    }

    /// Whether writes reject NULL.
    pub fn is_required(&self) -> bool {
        !self.nullable || self.required
    }

    /// The column's name in the query of `reader`; `None` if it was added later.
    pub fn name_for(&self, reader: Option<ObjectId>) -> Option<&str> {
        let then = reader.and_then(|reader| self.history.iter().find(|(until, _)| reader < *until));
        then.map_or(Some(&self.name), |(_, name)| name.as_deref())
    }

    /// DROP COLUMN: the column stays in storage, hidden, and is NULL in new rows.
    pub fn drop_as(&mut self, number: usize) {
        *self = ColumnDef {
            hidden: true,
            initial_default: self.initial_default.take(),
            ..ColumnDef::new(format!("........dropped.{number}........"), self.data_type.clone())
        };
    }
}

/// An index: a copy of a table's rows under a different key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndexDef {
    /// The table or materialized view.
    pub table: ObjectId,
    /// Positions of the columns that it is ordered by; none in an expression index or a partial
    /// one.
    pub columns: Vec<usize>,
    /// Expressions, a predicate, uniqueness.
    #[serde(
        deserialize_with = "crate::codec::since::<15, _, _>",
        serialize_with = "crate::codec::added_in::<15, _, _>"
    )]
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
    #[serde(
        deserialize_with = "crate::codec::since::<13, _, _>",
        serialize_with = "crate::codec::added_in::<13, _, _>"
    )]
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
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Relation {
    /// Unique and never reused; also the ID of its job.
    pub id: ObjectId,
    pub schema_name: String,
    pub name: String,
    pub kind: RelationKind,
    /// All columns, hidden ones included, in storage order.
    pub columns: Vec<ColumnDef>,
    /// The user's primary key (positions), or the derived key of a materialized view.
    pub key: Vec<usize>,
    /// Rows are never changed or removed.
    pub append_only: bool,
    /// Connector, for sources, sinks and tables that have one.
    pub spec: Option<ConnectorSpec>,
    /// The statement as typed.
    pub definition: String,
    /// The query of a view, materialized view or sink, as SQL text.
    pub query: Option<String>,
    /// Relations that this one reads.
    pub depends_on: Vec<ObjectId>,
    /// The table that readers scan (tables and materialized views).
    pub table: Option<TableId>,
    pub owner: String,
    /// Milliseconds since the Unix epoch.
    pub created_ms: u64,
    /// Set for a sequence.
    #[serde(deserialize_with = "crate::codec::since::<3, _, _>")]
    pub sequence: Option<Sequence>,
    /// Set for a function.
    #[serde(deserialize_with = "crate::codec::since::<4, _, _>")]
    pub function: Option<FunctionDef>,
    /// Set for an index.
    #[serde(deserialize_with = "crate::codec::since::<4, _, _>")]
    pub index: Option<IndexDef>,
    /// Set for a subscription.
    #[serde(deserialize_with = "crate::codec::since::<10, _, _>")]
    pub subscription: Option<Subscription>,
    /// Release 7d7718c created it, and it still has that release's column types and plan.
    #[serde(
        deserialize_with = "crate::codec_1::needs_migration",
        serialize_with = "crate::codec::added_in::<11, _, _>"
    )]
    pub needs_migration: bool,
    /// Its watermarks and retention period.
    #[serde(
        deserialize_with = "crate::codec::since::<13, _, _>",
        serialize_with = "crate::codec::added_in::<13, _, _>"
    )]
    pub time: crate::plan::EventTime,
    /// A table's constraints.
    #[serde(
        deserialize_with = "crate::codec::since::<15, _, _>",
        serialize_with = "crate::codec::added_in::<15, _, _>"
    )]
    pub rules: TableConstraints,
    /// What the names in `query` refer to. Read it with [`Catalog::inputs_of`].
    #[serde(
        deserialize_with = "crate::codec::since::<19, _, _>",
        serialize_with = "crate::codec::added_in::<19, _, _>"
    )]
    pub inputs: Vec<BoundInput>,
}

impl Relation {
    /// The table that owns a sequence.
    pub fn owning_table(&self) -> Option<ObjectId> {
        self.sequence.as_ref()?.owner.as_ref().map(|(table, _)| *table)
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
        match self.kind {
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
            .map(|c| Field::new(&c.name, c.data_type.clone(), c.nullable))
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
    #[serde(
        deserialize_with = "crate::codec::since::<19, _, _>",
        serialize_with = "crate::codec::added_in::<19, _, _>"
    )]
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
    #[serde(
        deserialize_with = "crate::codec::since::<14, _, _>",
        serialize_with = "crate::codec::added_in::<14, _, _>"
    )]
    pub incomplete: BTreeSet<ObjectId>,
    /// Relations of open transactions. Their jobs run, but name lookup skips them.
    #[serde(
        deserialize_with = "crate::codec::since::<15, _, _>",
        serialize_with = "crate::codec::added_in::<15, _, _>"
    )]
    pub staged: BTreeMap<ObjectId, StagingOwner>,
    /// By name, without the default one.
    #[serde(
        deserialize_with = "crate::codec::since::<15, _, _>",
        serialize_with = "crate::codec::added_in::<15, _, _>"
    )]
    pub databases: BTreeMap<String, DatabaseDef>,
    /// NOTIFY messages that frontends deliver to listening sessions.
    #[serde(
        deserialize_with = "crate::codec::since::<15, _, _>",
        serialize_with = "crate::codec::added_in::<15, _, _>"
    )]
    pub notifications: NotificationLog,
    /// The codec version that all nodes read, which decides what new plans may contain. 0 before
    /// version 16.
    #[serde(
        deserialize_with = "crate::codec::since::<16, _, _>",
        serialize_with = "crate::codec::added_in::<16, _, _>"
    )]
    pub codec: u8,
    /// The restores in this database's past, oldest first.
    #[serde(
        deserialize_with = "crate::codec::since::<18, _, _>",
        serialize_with = "crate::codec::added_in::<18, _, _>"
    )]
    pub forks: Vec<Arc<crate::timeline::TimelineFork>>,
    /// Replaced tables and materialized views, by their IDs, while statements or change feeds may
    /// read them.
    #[serde(
        deserialize_with = "crate::codec::since::<19, _, _>",
        serialize_with = "crate::codec::added_in::<19, _, _>"
    )]
    pub replaced: BTreeMap<ObjectId, Arc<crate::replacement::ReplacedRelation>>,
    /// The newest failures of background jobs.
    #[serde(
        deserialize_with = "crate::codec::since::<19, _, _>",
        serialize_with = "crate::codec::added_in::<19, _, _>"
    )]
    pub failed_jobs: BTreeMap<ObjectId, Arc<crate::backfill::FailedJob>>,
    #[serde(
        deserialize_with = "crate::codec::since::<19, _, _>",
        serialize_with = "crate::codec::added_in::<19, _, _>"
    )]
    pub faults: BTreeMap<ObjectId, crate::fault::RelationFault>,
}

impl Catalog {
    /// Whether clients must authenticate, which is the case once any user has a password.
    pub fn requires_authentication(&self) -> bool {
        self.roles.values().any(|role| role.verifier.is_some())
    }

    /// A visible relation by name (not one that is still being created).
    pub fn find(&self, schema_name: &str, name: &str) -> Option<&Arc<Relation>> {
        self.find_any(schema_name, name).filter(|r| self.is_visible(r.id))
    }

    /// A visible relation by its name in a text, as `regclass` reads it: `orders`, `"Orders"`,
    /// `sales.orders`.
    pub fn named(&self, text: &str, search_path: &[String]) -> Option<&Arc<Relation>> {
        let (mut parts, mut is_quoted) = (vec![String::new()], false);
        let mut chars = text.trim().chars().peekable();
        while let Some(ch) = chars.next() {
            match ch {
                '"' if is_quoted && chars.next_if_eq(&'"').is_some() => parts.last_mut()?.push('"'),
                '"' => is_quoted = !is_quoted,
                '.' if !is_quoted => parts.push(String::new()),
                _ if is_quoted => parts.last_mut()?.push(ch),
                _ if ch.is_whitespace()
                    && (parts.last()?.is_empty()
                        || chars
                            .peek()
                            .is_some_and(|next| *next == '.' || next.is_whitespace())) => {}
                _ => parts.last_mut()?.extend(ch.to_lowercase()),
            }
        }
        match parts.as_slice() {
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
