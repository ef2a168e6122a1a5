//! What the front end gives: parsed statements, and bound statements that say exactly what is to be done.
//!
//! A bound statement holds ids and plans of one catalog snapshot: who keeps it longer (a prepared statement) binds again when
//! [`Catalog::version`] has changed. The relation that a CREATE statement makes has no id yet: wherever its id is due, in
//! the relation, in its graph and in its own table number, [`NEW_RELATION`] or a local number stands, for meta to replace.

mod ddl;
mod transaction;

pub use ddl::{CreateRelation, Ddl, DdlStep, Load, Replace, Rule, Successor};
pub use eddyline_protocol::control::DmlKind;
pub use transaction::{Isolation, SavepointKind, TableLock, TransactionModes, TransactionStatement};

use arrow::array::RecordBatch;
use arrow::datatypes::{DataType, SchemaRef};
use datafusion::catalog::TableFunction;
use datafusion::logical_expr::{ScalarUDF, TableSource};
use datafusion::scalar::ScalarValue;
use eddyline_expr::CompiledExpr;
use eddyline_expr::bound::BoundQuery;
use eddyline_protocol::node::NodeOrder;
use eddyline_protocol::plan::Expr;
use eddyline_protocol::role::RoleOptions;
use eddyline_protocol::{Catalog, ConnectorSpec, Relation};
use eddyline_types::ObjectId;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Stands for the relation being created: in `Relation::id`, and in `Source`, `Dml`, `Materialize` and `Sink` of its graph.
pub const NEW_RELATION: ObjectId = ObjectId(0);

/// Name of the hidden column that is the key of rows that have none.
pub use eddyline_protocol::catalog::ROW_ID;

/// One statement of a text: syntactically right, not yet looked up in a catalog.
#[derive(Clone, Debug)]
pub struct Parsed {
    /// Its own text, without the semicolon.
    pub text: String,
    /// Characters before it in the whole text; error positions count from the start of the whole text.
    pub offset: u32,
    pub(crate) tree: crate::parse::Tree,
    pub(crate) positions: Arc<crate::parse::Positions>,
}

impl Parsed {
    /// The cursor that FETCH, MOVE or CLOSE names.
    pub fn cursor(&self) -> Option<&str> {
        match &self.tree {
            crate::parse::Tree::Fetch { name, .. } => Some(name),
            crate::parse::Tree::Close { name } => name.as_deref(),
            _ => None,
        }
    }

    /// For a COPY, whether its rows go to the client.
    pub fn copies_out(&self) -> Option<bool> {
        if let crate::parse::Tree::Copy(copy) = &self.tree { Some(copy.to) } else { None }
    }
}

/// What names and settings mean while a statement is bound.
#[derive(Clone, Copy)]
pub struct BindContext<'a> {
    /// What exists.
    pub catalog: &'a Catalog,
    /// Schemas in which unqualified names are looked up, in order; the first is where CREATE puts things. `pg_catalog` is always searched too.
    pub search_path: &'a [String],
    /// The schema of the session's temporary tables; there is one when it has had some.
    pub temporary: &'a str,
    /// The session's user; owner of what it creates.
    pub user: &'a str,
    /// The session's database; a name's first part of three must be it.
    pub database: &'a str,
    /// Settings of the session, names in lower case; what binding depends on has defaults.
    pub settings: &'a BTreeMap<String, String>,
    /// Tables and functions of the system's schemas.
    pub system: &'a dyn SystemTables,
}

/// System relations and functions that are not the planner's own.
pub trait SystemTables: Send + Sync {
    /// A table of `pg_catalog`, `information_schema` or `eddy_catalog`; `None`: no such table.
    fn table(&self, schema: &str, name: &str) -> Option<Arc<dyn TableSource>>;

    /// The one row of a sequence.
    fn sequence(&self, sequence: eddyline_types::ObjectId) -> Option<Arc<dyn TableSource>> {
        let _ = sequence;
        None
    }

    /// Refuses a connector that cannot be a sink, before its query is planned for it.
    fn check_sink_connector(&self, name: &str) -> eddyline_types::Result<()> {
        let _ = name;
        Ok(())
    }

    /// Refuses wrong options of `openai_embedding()`.
    fn check_endpoint(&self, spec: &eddyline_protocol::ConnectorSpec) -> eddyline_types::Result<()> {
        let _ = spec;
        Ok(())
    }

    /// Names of all tables of a system schema, for hints; may be empty.
    fn table_names(&self, schema: &str) -> Vec<String> {
        let _ = schema;
        Vec::new()
    }

    /// A scalar function such as `current_schema` or `pg_get_userbyid`, name in lower case and without schema. Only for queries, not for views.
    fn scalar_function(&self, name: &str) -> Option<Arc<ScalarUDF>> {
        let _ = name;
        None
    }

    /// A function in FROM, such as `pg_get_keywords`. Only for queries, not for views.
    fn table_function(&self, name: &str) -> Option<Arc<TableFunction>> {
        let _ = name;
        None
    }
}

/// A [`SystemTables`] without any, for tests and for planning views.
pub struct NoSystemTables;

impl SystemTables for NoSystemTables {
    fn table(&self, _: &str, _: &str) -> Option<Arc<dyn TableSource>> {
        None
    }
}

/// A statement of change data capture. Its rights were checked when it was bound.
#[derive(Clone, Debug)]
#[allow(missing_docs)]
pub enum CaptureStatement {
    /// `CREATE TABLE .. (*) FROM`: the source's columns, and its key unless `has_key`, belong between the two parts of the statement.
    FindColumns { source: Arc<Relation>, table: ConnectorSpec, before: String, after: String, has_key: bool },
    /// IMPORT FOREIGN SCHEMA: the tables that are listed, or all others.
    Import { source: Arc<Relation>, schema: String, listed: Vec<String>, are_excluded: bool, into: String },
    /// RESNAPSHOT.
    Resnapshot { tables: Vec<Arc<Relation>>, tag: &'static str },
    /// VERIFY TABLE.
    Verify { table: Arc<Relation> },
}

/// A statement, ready to be carried out.
#[derive(Clone, Debug)]
pub enum Bound {
    /// CREATE SOURCE, TABLE, VIEW, MATERIALIZED VIEW, SINK.
    CreateRelation(Box<CreateRelation>),
    /// CREATE SOURCE or TABLE whose columns a schema registry knows: they belong between the two parts of the statement.
    FindColumns { spec: Box<ConnectorSpec>, before: String, after: String },
    /// REFRESH SCHEMA: the relation gets the columns of its schema that it lacks.
    RefreshSchema(Box<Relation>),
    /// A statement that asks the database behind a source of change data capture.
    Capture(Box<CaptureStatement>),
    /// Any other statement that changes the catalog.
    Ddl(Box<Ddl>),
    /// DROP DATABASE; `is_forced`: its sessions are ended first.
    DropDatabase { name: String, is_forced: bool },
    /// CREATE SECRET; ALTER SECRET if `replace`.
    SetSecret { name: String, value: String, replace: bool, if_not_exists: bool },
    /// CREATE USER, ALTER USER.
    SetRole(Box<SetRole>),
    /// CREATE TOKEN: the answer is what clients have to show.
    CreateToken(Box<CreateToken>),
    /// REPLAY ERRORS: payloads, how they are read now, and the table that takes them.
    Replay { errors: Box<SelectQuery>, spec: Box<ReplaySpec>, into: String },
    /// SELECT, VALUES, SHOW TABLES, DESCRIBE and what else gives rows.
    Query(Box<SelectQuery>),
    /// INSERT, UPDATE, DELETE.
    Dml(Box<Dml>),
    /// MERGE, or a statement with a data-modifying WITH query.
    Compound(Box<Compound>),
    /// `COPY table FROM STDIN`: rows follow over the connection.
    CopyIn(Box<CopyIn>),
    /// A long INSERT of constants: all its rows, a column for each that is given.
    InsertRows { into: Box<CopyIn>, rows: RecordBatch },
    /// `COPY (query) TO STDOUT`.
    CopyOut { query: Box<SelectQuery>, options: CopyOptions },
    /// EXPLAIN: the answer, one line each, in a column `QUERY PLAN`; `json`: as one value, for programs.
    Explain { lines: Vec<String>, json: bool },
    /// EXPLAIN EXECUTE name: of the statement that was prepared.
    ExplainExecute { name: String, json: bool },
    /// EXPLAIN ANALYZE: run the query and tell what its operators did; `lookup`: the way that it takes instead of a plan.
    Analyze { query: Box<SelectQuery>, lookup: Option<String> },
    /// SET name = value (`None`: DEFAULT); `local`: until the end of the transaction.
    SetVariable { name: String, value: Option<String>, local: bool },
    /// SHOW name; `all`: SHOW ALL.
    ShowVariable { name: String },
    /// RESET name; `None`: RESET ALL.
    ResetVariable { name: Option<String> },
    /// FLUSH: returns when everything written before is committed.
    Flush,
    /// CANCEL JOBS: what is being created is not wanted any more.
    CancelJobs(Vec<ObjectId>),
    /// WAIT: returns when nothing is being created any more.
    Wait,
    /// RECOVER: quarantined jobs go on.
    Recover,
    /// ALTER SYSTEM BACKUP.
    BackUp { name: Option<String> },
    /// ALTER SYSTEM DROP BACKUP.
    DropBackup { name: String },
    /// ALTER SYSTEM about a node.
    Node(NodeOrder),
    /// VERIFY STORE: what is wrong with the objects that the store is made of.
    VerifyStore,
    /// VACUUM FULL: returns when deleted and superseded rows take no room any more.
    Compact,
    /// BEGIN, COMMIT and their kin.
    Transaction(TransactionStatement),
    /// PREPARE name (types) AS statement; bound when executed.
    Prepare { name: String, types: Vec<DataType>, statement: Box<Parsed> },
    /// EXECUTE name (values).
    Execute { name: String, values: Vec<ScalarValue> },
    /// DEALLOCATE name; `None`: all.
    Deallocate { name: Option<String> },
    /// DECLARE name CURSOR FOR query.
    Declare { name: String, query: Box<SelectQuery>, options: CursorOptions },
    /// FETCH and MOVE; the latter tells only how many rows it passed.
    Fetch { name: String, motion: Motion, only_moves: bool, wait: Option<Duration> },
    /// SUBSCRIBE, and DECLARE of a cursor over changes.
    Follow(Box<Follow>),
    /// CLOSE name; `None`: all.
    Close { name: Option<String> },
    /// DISCARD ALL and other statements that only change the session: the command tag to answer with.
    Discard(Discard),
    /// A statement that is accepted and does nothing; the command tag to answer with.
    Nothing { tag: &'static str },
}

/// The changes of a relation.
#[derive(Clone, Debug)]
pub struct Follow {
    /// A table or materialized view.
    pub relation: ObjectId,
    /// The subscription by which it is followed.
    pub subscription: Option<ObjectId>,
    /// Where it begins.
    pub begin: FeedBegin,
    /// WITH (PROGRESS): a row says, too, up to where everything was told.
    pub has_progress: bool,
    /// The last epoch that is told.
    pub upto: Option<u64>,
    /// Columns of the result. Of a subscription's cursor: those of the relation, `op` and `rw_timestamp`; else `eddy_epoch`, `eddy_progressed` if it was
    /// asked for, `eddy_diff`, and those of the relation.
    pub output: SchemaRef,
    /// Who gets it.
    pub to: FeedTo,
}

/// Where a change feed begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FeedBegin {
    /// With the rows that are there.
    Snapshot,
    /// With the next commit.
    Now,
    /// With the oldest change that is kept.
    Oldest,
    /// After an epoch.
    Epoch(u64),
    /// After a time, milliseconds since 1970.
    Moment(u64),
    /// Where the last cursor of this name was.
    Last,
}

/// What a change feed is for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FeedTo {
    /// The client, for as long as it likes.
    Rows,
    /// The same, as COPY.
    Copy(CopyOptions),
    /// A cursor, to be fetched from.
    Cursor(String),
}

/// A user to be created or altered.
#[derive(Clone)]
pub struct SetRole {
    /// Its name.
    pub name: String,
    /// Its password, or a SCRAM verifier of it; `None`: it has none, or keeps the one that it has.
    pub password: Option<String>,
    /// What else was said.
    pub options: RoleOptions,
    /// Whether it is there already.
    pub replace: bool,
    /// `IF NOT EXISTS` was said.
    pub if_not_exists: bool,
}

impl std::fmt::Debug for SetRole {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "SetRole({})", self.name)
    }
}

/// A token to be created.
#[derive(Clone, Debug)]
pub struct CreateToken {
    /// Its name.
    pub name: String,
    /// Whom it stands for.
    pub user: String,
    /// When it expires, in milliseconds since the Unix epoch; `None`: nothing was said, `Some(None)`: never.
    pub expires_ms: Option<Option<u64>>,
}

/// What DECLARE says of a cursor.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CursorOptions {
    /// SCROLL: it can go back.
    pub scroll: bool,
    /// WITH HOLD: it outlives its transaction.
    pub hold: bool,
}

/// Where FETCH and MOVE go. A cursor stands before the first row, on a row, or behind the last one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Motion {
    /// The next rows; `None`: all.
    Forward(Option<u64>),
    /// The rows before, nearest first; `None`: all.
    Backward(Option<u64>),
    /// The row of this number, counted from the end if negative; 0: before the first.
    Absolute(i64),
    /// The row so many further; 0: the row that it stands on.
    Relative(i64),
}

/// A query that gives rows.
#[derive(Clone, Debug)]
pub struct SelectQuery {
    /// Plan and result columns.
    pub query: BoundQuery,
    /// Types of `$1`, `$2`, ...: given, inferred, or text when nothing says.
    pub parameters: Vec<DataType>,
    /// The same query as a read of one key or key prefix, when it is one.
    pub lookup: Option<Lookup>,
    /// Else a plan of such reads, if there is one. It may turn out to read too much.
    pub direct: Option<Arc<eddyline_expr::direct::DirectPlan>>,
    /// User relations that the query reads, views expanded, without duplicates.
    pub reads: Vec<ObjectId>,
    /// Command tag without the row count: `SELECT`, `SHOW`.
    pub tag: &'static str,
    /// FOR UPDATE and its kin.
    pub locking: Vec<Locking>,
    /// The plan has a further parameter for each of these.
    pub embeddings: Vec<QueryEmbedding>,
}

/// A call of `openai_embedding()` that has one value for a whole query.
#[derive(Clone, Debug)]
pub struct QueryEmbedding {
    /// Who is asked.
    pub endpoint: eddyline_protocol::ConnectorSpec,
    /// Over the query's parameters.
    pub text: Arc<eddyline_expr::direct::Formula>,
}

/// Rows that a SELECT locks in a transaction block.
#[derive(Clone, Debug)]
pub struct Locking {
    /// Their table.
    pub relation: ObjectId,
    /// They as stored, hidden columns included; it has the parameters of the SELECT.
    pub rows: BoundQuery,
    /// NOWAIT: an error if somebody has locked one.
    pub nowait: bool,
    /// SKIP LOCKED: such rows are left out.
    pub skips_locked: bool,
}

/// `SELECT columns FROM relation WHERE k1 = v1 AND k2 = v2`, with `k1, k2` a prefix of the table's storage key that covers its distribution.
#[derive(Clone, Debug, PartialEq)]
pub struct Lookup {
    /// A table or materialized view.
    pub relation: ObjectId,
    /// Values of the first key columns of its `TableDesc`, each of the column's type. A NULL value means: no rows.
    pub key: Vec<LookupValue>,
    /// Whether `key` is the whole key: at most one row.
    pub whole_key: bool,
    /// Columns of the relation (storage positions) that are the output, in order.
    pub columns: Vec<usize>,
    /// At most so many rows.
    pub limit: Option<usize>,
}

/// A value of a lookup key.
#[derive(Clone, Debug, PartialEq)]
pub enum LookupValue {
    /// Known.
    Constant(ScalarValue),
    /// `$n`, 0-based; `SelectQuery::parameters` gives it the column's type.
    Parameter(usize),
}

/// What a DML statement does.
#[derive(Clone, Debug)]
pub struct Dml {
    /// The table.
    pub relation: ObjectId,
    /// Which statement.
    pub kind: DmlKind,
    /// INSERT: the new rows, all columns in storage order but the hidden row id. DELETE: the stored rows, hidden columns included.
    /// UPDATE: the stored rows, and after them the new ones in the same row (so twice as many columns). Types are those of the table;
    /// NOT NULL is for who writes to check (`Relation::columns`).
    pub rows: BoundQuery,
    /// Types of `$1`, `$2`, ...
    pub parameters: Vec<DataType>,
    /// RETURNING.
    pub returning: Option<Returning>,
    /// User relations that `rows` reads.
    pub reads: Vec<ObjectId>,
    /// ON CONFLICT.
    pub conflict: Option<Conflict>,
    /// FOR UPDATE in its subqueries.
    pub locking: Vec<Locking>,
    /// A shorter way to `rows`.
    pub short: Option<ShortRows>,
    /// Columns of `rows` that are NULL, for the next numbers of sequences.
    pub numbered: Vec<(usize, ObjectId)>,
}

/// Rows from one key or from no table: expressions over the columns that were read, and then the parameters.
#[derive(Clone, Debug)]
pub struct ShortRows {
    /// `None`: there is one row, without columns.
    pub read: Option<Lookup>,
    /// One for each column of the result.
    pub exprs: Arc<[CompiledExpr]>,
}

/// ON CONFLICT. Expressions are over the stored row, the new one, and the parameters: all columns of the relation twice, then one for each parameter.
#[derive(Clone, Debug)]
pub struct Conflict {
    /// The keys on which rows conflict: unique indexes, and the table itself for its primary key.
    pub arbiters: Vec<ObjectId>,
    /// DO UPDATE: the row that replaces the stored one; `None`: DO NOTHING.
    pub update: Option<Vec<Expr>>,
    /// Which rows are replaced.
    pub filter: Option<Expr>,
}

/// What DISCARD forgets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Discard {
    All,
    Temporary,
    Sequences,
}

/// RETURNING: expressions over the row as stored (UPDATE: the new one; INSERT: with a NULL row id).
#[derive(Clone, Debug)]
pub struct Returning {
    /// Over all columns of the relation, hidden ones included; parameters are not allowed in them.
    pub exprs: Vec<Expr>,
    /// Names and types.
    pub output: SchemaRef,
}

/// Rows that follow a COPY statement.
#[derive(Clone, Debug)]
pub struct CopyIn {
    /// The table.
    pub relation: ObjectId,
    /// The columns that are sent, in order (storage positions); the others get their defaults.
    pub columns: Vec<usize>,
    /// Further columns, which get the next numbers of sequences.
    pub numbered: Vec<(usize, ObjectId)>,
    /// For each column of the table but the hidden row id: an expression over the sent columns and the numbered ones.
    pub exprs: Vec<Expr>,
    /// How they are written.
    pub options: CopyOptions,
}

/// Format of COPY.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CopyOptions {
    /// CSV, else Postgres' text format.
    pub csv: bool,
    /// Postgres' binary format; nothing else counts.
    pub binary: bool,
    /// A header line (CSV and text).
    pub header: bool,
    /// The header must name the columns as they are.
    pub header_match: bool,
    /// Between fields.
    pub delimiter: char,
    /// The text that is NULL.
    pub null: String,
    /// Quotes a field (CSV).
    pub quote: char,
    /// Escapes a quote (CSV).
    pub escape: char,
    /// `None`: the client's.
    pub encoding: Option<eddyline_types::client_encoding::ClientEncoding>,
    /// Values that are always quoted.
    pub force_quote: CopyColumns,
    /// A quoted NULL text is NULL too.
    pub force_null: CopyColumns,
    /// The NULL text is a value.
    pub force_not_null: CopyColumns,
}

/// The columns that an option of COPY is for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum CopyColumns {
    #[default]
    None,
    All,
    Named(Vec<String>),
}

impl CopyColumns {
    /// For each copied column, whether it is meant.
    pub fn among(&self, copied: &[&str]) -> eddyline_types::Result<Vec<bool>> {
        let CopyColumns::Named(names) = self else { return Ok(vec![*self == CopyColumns::All; copied.len()]) };
        match names.iter().find(|name| !copied.contains(&name.as_str())) {
            Some(name) => {
                Err(eddyline_types::Error::user(eddyline_types::SqlState("42P10"), format!("column \"{name}\" not referenced by COPY")))
            }
            None => Ok(copied.iter().map(|column| names.iter().any(|name| name == column)).collect()),
        }
    }
}

/// Postgres' text format.
impl Default for CopyOptions {
    fn default() -> Self {
        CopyOptions {
            csv: false,
            binary: false,
            header: false,
            header_match: false,
            delimiter: '\t',
            null: "\\N".into(),
            quote: '"',
            escape: '"',
            encoding: None,
            force_quote: CopyColumns::None,
            force_null: CopyColumns::None,
            force_not_null: CopyColumns::None,
        }
    }
}

/// A statement in several steps. All read one snapshot, and their changes are written together.
#[derive(Clone, Debug)]
pub struct Compound {
    /// Each may scan the results of earlier ones.
    pub steps: Vec<CompoundStep>,
    /// The first step whose rows the command tag counts.
    pub counted_from: usize,
    /// The command tag.
    pub command: &'static str,
    /// What the statement returns.
    pub result: Option<BoundQuery>,
    /// Types of `$1`, `$2`, ...
    pub parameters: Vec<DataType>,
    /// FOR UPDATE in its subqueries.
    pub locking: Vec<Locking>,
    /// Relations that any step reads.
    pub reads: Vec<ObjectId>,
}

/// A step of a [`Compound`].
#[derive(Clone, Debug)]
pub enum CompoundStep {
    /// A query that is evaluated once.
    Rows(BoundQuery),
    /// A change; its result is what it returns.
    Modify(Box<Dml>),
}

impl Compound {
    /// The steps that change a table.
    pub fn modifications(&self) -> impl Iterator<Item = &Dml> {
        self.steps.iter().filter_map(|step| if let CompoundStep::Modify(dml) = step { Some(dml.as_ref()) } else { None })
    }
}

/// How REPLAY ERRORS decodes payloads.
#[derive(Clone, Debug)]
pub struct ReplaySpec {
    /// The source or table that has read them.
    pub from: Arc<Relation>,
    /// Its connector, with the columns of the table that takes them.
    pub connector: ConnectorSpec,
}
