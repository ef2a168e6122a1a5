//! The output of the front end: parsed and bound statements.
//!
//! A bound statement holds IDs and plans of one catalog snapshot, so a prepared statement is bound
//! again when [`Catalog::version`] changes. A relation being created has no ID yet. Its entry and
//! graph use [`NEW_RELATION`] and local table numbers, which meta replaces.

mod admin;
pub mod apply;
mod copy;
mod ddl;
mod discovery;
mod kind;
mod transaction;

pub use admin::{AdminCommand, CommandDescription, SinkVerification};
pub use copy::{CopyColumns, CopyIn, CopyOptions};
pub use ddl::{
    AlterConnector, CreateRelation, DdlStatement, DdlStep, ReplaceRelations, ReplacementDefinition,
    TableLoad, ValidationRule,
};
pub use discovery::DiscoveredSchema;
pub use eddyline_protocol::control::DmlKind;
pub use kind::StatementKind;
pub use transaction::{
    IsolationLevel, SavepointKind, TableLock, TransactionModes, TransactionStatement,
};

use arrow::array::RecordBatch;
use arrow::datatypes::{DataType, SchemaRef};
use datafusion::catalog::TableFunction;
use datafusion::logical_expr::{ScalarUDF, TableSource};
use datafusion::scalar::ScalarValue;
use eddyline_expr::CompiledExpr;
use eddyline_expr::bound::BoundQuery;
use eddyline_protocol::plan::Expr;
use eddyline_protocol::role::RoleOptions;
use eddyline_protocol::{Catalog, ConnectorSpec, Relation};
use eddyline_types::ObjectId;
use eddyline_types::sql_types::UnmodifiedType;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Stands for the relation being created: in `Relation::id`, and in `Source`, `DmlStatement`,
/// `Materialize` and `Sink` of its graph.
pub const NEW_RELATION: ObjectId = ObjectId(0);

/// Name of the hidden column that is the key of rows that have none.
pub use eddyline_protocol::catalog::ROW_ID;

/// A syntactically valid statement whose names are not resolved yet.
#[derive(Clone, Debug)]
pub struct ParsedStatement {
    /// Its own text, without the semicolon.
    pub text: String,
    /// Characters before it in the whole text; error positions count from the start of the whole
    /// text.
    pub offset: u32,
    pub tree: crate::parse::StatementTree,
    pub positions: Arc<crate::parse::TextPositions>,
}

impl ParsedStatement {
    /// The cursor that FETCH, MOVE or CLOSE names.
    pub fn cursor(&self) -> Option<&str> {
        match &self.tree {
            crate::parse::StatementTree::Fetch { name, .. } => Some(name),
            crate::parse::StatementTree::Close { name } => name.as_deref(),
            _ => None,
        }
    }

    /// For a COPY, whether its rows go to the client.
    pub fn copies_out(&self) -> Option<bool> {
        if let crate::parse::StatementTree::Copy(copy) = &self.tree {
            copy.file.is_none().then_some(copy.to)
        } else {
            None
        }
    }
}

/// The catalog and session state that binding depends on.
#[derive(Clone, Copy)]
pub struct BindContext<'a> {
    /// The catalog snapshot.
    pub catalog: &'a Catalog,
    /// Schemas in which unqualified names are looked up, in order; the first is where CREATE puts
    /// things. `pg_catalog` is always searched too.
    pub search_path: &'a [String],
    /// The session's temporary schema, which is created on first use.
    pub temporary: &'a str,
    /// The session's user; owner of what it creates.
    pub user: &'a str,
    /// The session's database, the only one that a three-part name may refer to.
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

    /// Whether a relation has enough rows for statistics to matter.
    fn is_large(&self, _relation: eddyline_types::ObjectId) -> bool {
        false
    }

    /// The statistics of a relation, if they are at hand. The caller may sample the missing ones
    /// and bind again.
    fn statistics(
        &self,
        _relation: eddyline_types::ObjectId,
    ) -> Option<Arc<eddyline_expr::cost::RelationStatistics>> {
        None
    }

    /// The one row of a sequence.
    fn sequence(&self, sequence: eddyline_types::ObjectId) -> Option<Arc<dyn TableSource>> {
        let _ = sequence;
        None
    }

    /// The messages of a source, with the columns that its connector fills.
    fn source(&self, source: &Relation) -> eddyline_types::Result<Arc<dyn TableSource>> {
        Err(eddyline_types::Error::unsupported(format!(
            "source \"{}\" cannot be read here",
            source.name
        )))
    }

    /// Names and SQL types of the columns of some files. The caller may have to sample them and
    /// bind again.
    fn file_columns(
        &self,
        _files: &ConnectorSpec,
    ) -> eddyline_types::Result<Vec<(String, String)>> {
        Err(eddyline_types::Error::unsupported("files cannot be read here"))
    }

    /// The columns of `"source$table"`, for a source with snapshots.
    fn metadata_columns(&self, _table: &str) -> Option<Vec<eddyline_protocol::ColumnDef>> {
        None
    }

    /// The rows of some files.
    fn file_rows(
        &self,
        _files: &ConnectorSpec,
        _columns: &[eddyline_protocol::ColumnDef],
    ) -> eddyline_types::Result<Arc<dyn TableSource>> {
        Err(eddyline_types::Error::unsupported("files cannot be read here"))
    }

    /// Refuses a connector that cannot be a sink, before its query is planned for it.
    fn check_sink_connector(&self, name: &str) -> eddyline_types::Result<()> {
        let _ = name;
        Ok(())
    }

    /// Refuses wrong options of a model call.
    fn check_endpoint(
        &self,
        spec: &eddyline_protocol::ConnectorSpec,
    ) -> eddyline_types::Result<()> {
        let _ = spec;
        Ok(())
    }

    /// What a statement calls functions in other languages with.
    fn routine_runner(&self) -> Option<RoutineRunner> {
        None
    }

    /// Names of all tables of a system schema, for hints; may be empty.
    fn table_names(&self, schema: &str) -> Vec<String> {
        let _ = schema;
        Vec::new()
    }

    /// A scalar function such as `current_schema` or `pg_get_userbyid`, name in lower case and
    /// without schema. Only for queries, not for views.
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

/// Calls a function with columns of arguments and their number of rows, and waits for it.
pub type RoutineRunner = Arc<
    dyn Fn(
            &Arc<eddyline_protocol::function::Routine>,
            Vec<arrow::array::ArrayRef>,
            usize,
        ) -> eddyline_types::Result<arrow::array::ArrayRef>
        + Send
        + Sync,
>;

/// A [`SystemTables`] without any, for tests and for planning views.
pub struct NoSystemTables;

impl SystemTables for NoSystemTables {
    fn table(&self, _: &str, _: &str) -> Option<Arc<dyn TableSource>> {
        None
    }
}

/// A CDC statement. Privileges were checked when it was bound.
#[derive(Clone, Debug)]
pub enum CdcStatement {
    /// `CREATE TABLE .. (*) FROM`: the source's columns, and its key unless `has_key`, belong
    /// between the two parts of the statement.
    FindColumns {
        source: Arc<Relation>,
        table: ConnectorSpec,
        create: Box<ParsedStatement>,
        options: Vec<(String, String)>,
    },
    /// CREATE TABLE with a CDC connector: the statements that create `source` and the table.
    CreateWithSource { statements: [String; 2], source: String },
    /// IMPORT FOREIGN SCHEMA: the tables that are listed, or all others.
    Import {
        source: Arc<Relation>,
        schema: String,
        listed: Vec<String>,
        are_excluded: bool,
        into: String,
    },
    /// RESNAPSHOT.
    Resnapshot { tables: Vec<Arc<Relation>>, tag: &'static str },
    /// RESNAPSHOT of a table that reads a Kafka topic by key.
    ResnapshotTopic { table: Arc<Relation> },
    /// VERIFY TABLE.
    Verify { table: Arc<Relation> },
}

/// A statement that is ready to execute.
#[derive(Clone, Debug)]
pub enum BoundStatement {
    /// CREATE SOURCE, TABLE, VIEW, MATERIALIZED VIEW, SINK.
    CreateRelation(Box<CreateRelation>),
    /// CREATE SOURCE or TABLE whose columns a schema registry knows: they belong between the two
    /// parts of the statement.
    FindColumns { spec: Box<ConnectorSpec>, create: Box<ParsedStatement> },
    /// REFRESH SCHEMA: the relation gets the columns of its schema that it lacks.
    RefreshSchema(Box<Relation>),
    /// A statement that queries the upstream database of a CDC source.
    Cdc(Box<CdcStatement>),
    /// Any other statement that changes the catalog.
    Ddl(Box<DdlStatement>),
    /// DROP DATABASE; `is_forced`: its sessions are ended first.
    DropDatabase { name: String, is_forced: bool },
    /// CREATE SECRET; ALTER SECRET if `replace`.
    SetSecret { name: String, value: String, replace: bool, if_not_exists: bool },
    /// CREATE USER, ALTER USER.
    SetRole(Box<SetRole>),
    /// CREATE TOKEN: returns the token's value.
    CreateToken(Box<CreateToken>),
    /// REPLAY ERRORS: the query for the payloads, their decoder, and the target table.
    Replay { errors: Box<SelectQuery>, spec: Box<ReplaySpec>, into: String },
    /// SELECT, VALUES, SHOW TABLES, DESCRIBE and other statements that return rows.
    Query(Box<SelectQuery>),
    /// INSERT, UPDATE, DELETE.
    Dml(Box<DmlStatement>),
    /// MERGE, or a statement with a data-modifying WITH query.
    Compound(Box<CompoundStatement>),
    /// `COPY table FROM STDIN`: rows follow over the connection.
    CopyIn(Box<CopyIn>),
    /// A long INSERT of constants: all its rows, a column for each that is given.
    InsertRows {
        into: Box<CopyIn>,
        rows: RecordBatch,
        /// If there are any, they are the rows' cells. Each has its type, and the one that it is cast
        /// to before it is assigned.
        parameters: Vec<(DataType, DataType)>,
    },
    /// `COPY (query) TO STDOUT`.
    CopyOut { query: Box<SelectQuery>, options: CopyOptions, file: Option<String> },
    /// EXPLAIN: the answer, one line each, in a column `QUERY PLAN`; `json`: as one value, for
    /// programs.
    Explain { lines: Vec<String>, json: bool },
    /// EXPLAIN EXECUTE name: of the statement that was prepared.
    ExplainExecute { name: String, json: bool },
    /// EXPLAIN ANALYZE. `lookup` describes the fast path if the query takes one.
    Analyze { query: Box<SelectQuery>, lookup: Option<String> },
    /// SET name = value (`None`: DEFAULT); `local`: until the end of the transaction.
    SetVariable { name: String, value: Option<String>, local: bool },
    /// SHOW name; `all`: SHOW ALL.
    ShowVariable { name: String },
    /// RESET name; `None`: RESET ALL.
    ResetVariable { name: Option<String> },
    /// A command that needs no plan.
    Admin(AdminCommand),
    /// Transaction control.
    Transaction(TransactionStatement),
    /// PREPARE name (types) AS statement; bound when executed.
    Prepare { name: String, types: Vec<UnmodifiedType>, statement: Box<ParsedStatement> },
    /// EXECUTE name (values).
    Execute { name: String, values: Vec<ScalarValue> },
    /// DEALLOCATE name; `None`: all.
    Deallocate { name: Option<String> },
    /// DECLARE name CURSOR FOR query.
    Declare { name: String, query: Box<SelectQuery>, options: CursorOptions },
    /// FETCH and MOVE; the latter tells only how many rows it passed.
    Fetch { name: String, motion: FetchDirection, only_moves: bool, wait: Option<Duration> },
    /// SUBSCRIBE, and DECLARE of a cursor over changes.
    Subscribe(Box<SubscribeStatement>),
    /// CLOSE name; `None`: all.
    Close { name: Option<String> },
    /// DISCARD.
    Discard(DiscardTarget),
    /// A statement that is accepted and does nothing; the command tag to answer with.
    Nothing { tag: &'static str },
}

/// A request for a relation's change feed.
#[derive(Clone, Debug)]
pub struct SubscribeStatement {
    /// A table or materialized view.
    pub relation: ObjectId,
    /// The subscription that it is read through.
    pub subscription: Option<ObjectId>,
    /// The start position.
    pub begin: FeedBegin,
    /// WITH (PROGRESS): also emit rows that report the epoch up to which the feed is complete.
    pub has_progress: bool,
    /// The last epoch to deliver.
    pub upto: Option<u64>,
    /// Columns of the result. Of a subscription's cursor: those of the relation, `op` and
    /// `rw_timestamp`; else `eddy_epoch`, `eddy_progressed` if it was asked for, `eddy_diff`, and
    /// those of the relation.
    pub output: SchemaRef,
    /// Where the rows are sent.
    pub to: FeedDestination,
}

/// Where a change feed begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FeedBegin {
    /// With a snapshot of the current rows.
    Snapshot,
    /// With the next commit.
    Now,
    /// With the oldest change that is kept.
    Oldest,
    /// After an epoch.
    Epoch(u64),
    /// After a time, milliseconds since 1970.
    Timestamp(u64),
    /// Where the last cursor of this name was.
    Last,
}

/// The consumer of a change feed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FeedDestination {
    /// An unbounded result set.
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
    /// The other role attributes.
    pub options: RoleOptions,
    /// ALTER instead of CREATE.
    pub replace: bool,
    /// `IF NOT EXISTS` was given.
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
    /// The user that it authenticates.
    pub user: String,
    /// The expiry in milliseconds since the Unix epoch. `None`: not specified; `Some(None)`: never.
    pub expires_ms: Option<Option<u64>>,
}

/// The options of DECLARE.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CursorOptions {
    /// SCROLL: it can go back.
    pub scroll: bool,
    /// WITH HOLD: it outlives its transaction.
    pub hold: bool,
    /// BINARY, which is ignored with a warning.
    pub binary: bool,
}

/// The direction of FETCH and MOVE. A cursor is before the first row, on a row, or after the last
/// one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FetchDirection {
    /// The next rows; `None`: all.
    Forward(Option<u64>),
    /// The rows before, nearest first; `None`: all.
    Backward(Option<u64>),
    /// The row of this number, counted from the end if negative; 0: before the first.
    Absolute(i64),
    /// The row at this offset; 0: the current row.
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
    pub lookup: Option<KeyLookup>,
    /// Otherwise a plan of key reads, if there is one. It may be abandoned at run time if it reads
    /// too much.
    pub direct: Option<Arc<eddyline_expr::direct::DirectPlan>>,
    /// User relations that the query reads, views expanded, without duplicates.
    pub reads: Vec<ObjectId>,
    /// Command tag without the row count: `SELECT`, `SHOW`.
    pub tag: &'static str,
    /// FOR UPDATE and other locking clauses.
    pub locking: Vec<LockingClause>,
    /// The plan has a further parameter for each of these.
    pub embeddings: Vec<QueryEmbedding>,
}

/// A model call that has one value for a whole query.
#[derive(Clone, Debug)]
pub struct QueryEmbedding {
    /// The endpoint to call.
    pub endpoint: eddyline_protocol::ConnectorSpec,
    /// The text or prompt, computed from the query's parameters.
    pub text: Arc<eddyline_expr::direct::DirectExpr>,
}

/// PostgreSQL's row-level lock modes, weakest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RowLockMode {
    KeyShare,
    Share,
    NoKeyUpdate,
    Update,
}

/// Rows that a SELECT locks in a transaction block.
#[derive(Clone, Debug)]
pub struct LockingClause {
    /// Their table.
    pub relation: ObjectId,
    /// The query for the stored rows, including hidden columns. It has the parameters of the
    /// SELECT.
    pub rows: BoundQuery,
    /// Its direct plan, if there is one.
    pub direct: Option<Arc<eddyline_expr::direct::DirectPlan>>,
    pub mode: RowLockMode,
    /// NOWAIT: fail if another transaction has locked a row.
    pub nowait: bool,
    /// SKIP LOCKED: such rows are left out.
    pub skips_locked: bool,
}

/// `SELECT columns FROM relation WHERE k1 = v1 AND k2 = v2`, with `k1, k2` a prefix of the table's
/// storage key that covers its distribution.
#[derive(Clone, Debug, PartialEq)]
pub struct KeyLookup {
    /// A table or materialized view.
    pub relation: ObjectId,
    /// Values of the first key columns of its `TableDesc`, each of the column's type. A NULL value
    /// means: no rows.
    pub key: Vec<LookupValue>,
    /// Whether `key` is the whole key: at most one row.
    pub whole_key: bool,
    /// Columns of the relation (storage positions) that are the output, in order.
    pub columns: Vec<usize>,
    /// Maximum number of rows.
    pub limit: Option<usize>,
}

/// A value of a lookup key.
#[derive(Clone, Debug, PartialEq)]
pub enum LookupValue {
    /// A literal.
    Constant(ScalarValue),
    /// `$n`, 0-based; `SelectQuery::parameters` gives it the column's type.
    Parameter(usize),
}

/// A bound INSERT, UPDATE or DELETE.
#[derive(Clone, Debug)]
pub struct DmlStatement {
    /// The table.
    pub relation: ObjectId,
    /// Which statement.
    pub kind: DmlKind,
    /// INSERT: the new rows, all columns in storage order but the hidden row id. DELETE: the stored
    /// rows, hidden columns included. UPDATE: the stored rows, and after them the new ones in the
    /// same row (so twice as many columns). Types are those of the table; the writer checks NOT
    /// NULL (`Relation::columns`).
    pub rows: BoundQuery,
    /// Types of `$1`, `$2`, ...
    pub parameters: Vec<DataType>,
    /// For a long INSERT of parameters: the type that each is sent in, and the one that it is
    /// converted to. All else is bound for its first row, and `short` gets a column for each cell.
    pub parameter_rows: Vec<(DataType, DataType)>,
    /// RETURNING.
    pub returning: Option<ReturningClause>,
    /// User relations that `rows` reads.
    pub reads: Vec<ObjectId>,
    /// ON CONFLICT.
    pub conflict: Option<ConflictClause>,
    /// FOR UPDATE in its subqueries.
    pub locking: Vec<LockingClause>,
    /// A fast path that computes `rows` without the query engine.
    pub short: Option<FastPathRows>,
    /// Otherwise the direct plan of `rows`, if there is one.
    pub direct: Option<Arc<eddyline_expr::direct::DirectPlan>>,
    /// Columns of `rows` that hold NULL and are filled from sequences.
    pub numbered: Vec<(usize, ObjectId)>,
    /// RETURNING reads the last number of a sequence that the rows draw from. It runs after all of
    /// them, so it is right only for one row.
    pub returns_last_number: bool,
}

impl DmlStatement {
    /// The types in which the client sends the parameters.
    pub fn parameter_types(&self) -> Vec<DataType> {
        match &self.parameter_rows[..] {
            [] => self.parameters.clone(),
            cells => cells.iter().map(|(given, _)| given.clone()).collect(),
        }
    }
}

/// Rows from one key or from no table: expressions over the columns that were read, and then the
/// parameters.
#[derive(Clone, Debug)]
pub struct FastPathRows {
    /// `None`: there is one row, without columns.
    pub read: Option<KeyLookup>,
    /// One for each column of the result.
    pub exprs: Arc<[CompiledExpr]>,
}

/// ON CONFLICT. Expressions are over the stored row, the new one, and the parameters: all columns
/// of the relation twice, then one for each parameter.
#[derive(Clone, Debug)]
pub struct ConflictClause {
    /// The keys on which rows conflict: unique indexes, and the table itself for its primary key.
    pub arbiters: Vec<ObjectId>,
    /// DO UPDATE: the row that replaces the stored one; `None`: DO NOTHING.
    pub update: Option<Vec<Expr>>,
    /// The generated columns that are then computed from that row.
    pub late: Vec<(usize, Expr)>,
    /// Which rows are replaced.
    pub filter: Option<Expr>,
}

/// The session state that DISCARD resets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiscardTarget {
    All,
    Temporary,
    Sequences,
}

/// RETURNING: expressions over the row as stored (UPDATE: the new one; INSERT: with a NULL row id).
#[derive(Clone, Debug)]
pub struct ReturningClause {
    /// Over all columns of the relation, hidden ones included; parameters are not allowed in them.
    pub exprs: Vec<Expr>,
    /// Names and types.
    pub output: SchemaRef,
}

/// A statement in several steps. All read one snapshot, and their changes are written together.
#[derive(Clone, Debug)]
pub struct CompoundStatement {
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
    pub locking: Vec<LockingClause>,
    /// Relations that any step reads.
    pub reads: Vec<ObjectId>,
}

/// A step of a [`CompoundStatement`].
#[derive(Clone, Debug)]
pub enum CompoundStep {
    /// A query that is evaluated once.
    Rows(BoundQuery),
    /// A change; its result is what it returns.
    Modify(Box<DmlStatement>),
}

impl CompoundStatement {
    /// The steps that change a table.
    pub fn modifications(&self) -> impl Iterator<Item = &DmlStatement> {
        self.steps.iter().filter_map(|step| {
            if let CompoundStep::Modify(dml) = step { Some(dml.as_ref()) } else { None }
        })
    }
}

/// How REPLAY ERRORS decodes payloads.
#[derive(Clone, Debug)]
pub struct ReplaySpec {
    /// The source or table that has read them.
    pub from: Arc<Relation>,
    /// Its connector, with the columns of the table that takes them.
    pub connector: ConnectorSpec,
    /// It is that table.
    pub is_own: bool,
    /// The statement has a WHERE clause.
    pub is_filtered: bool,
}
