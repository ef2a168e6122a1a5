//! Prepared statements, rebound when the catalog or the settings change.
//!
//! `eddyline_sql` does the binding; this module supplies the session's context.

use crate::frontend::Frontend;
use crate::session::Session;
use crate::statement::{PreparedStatement, SessionStatement};
use crate::variables::{check, check_role};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use eddyline_protocol::catalog::{CatalogChange, DEFAULT_SCHEMA};
use eddyline_protocol::privileges::{Privilege, PrivilegeObject};
use eddyline_protocol::{Catalog, Relation};
use eddyline_sql::statement::{
    BindContext, BoundStatement, DdlStep, FeedDestination, ParsedStatement, SystemTables,
};
use eddyline_system::{
    CatalogReader, ScalarUDF, SessionFunctionContext, StatementShape, SystemSchemas, TableFunction,
    TableSource,
};
use eddyline_types::sql_types::UnmodifiedType;
use eddyline_types::wire_column::WireColumn;
use eddyline_types::{Error, ObjectId, Result, SqlState};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

/// The columns of the answers to CREATE TOKEN and VERIFY TABLE.
pub const TOKEN_COLUMNS: [&str; 1] = ["token"];
pub const VERIFY_TABLE_COLUMNS: [&str; 2] = ["difference", "key"];

pub(crate) fn changed_type() -> Error {
    Error::unsupported("cached plan must not change result type")
        .with_hint("Prepare the statement again.")
}

/// What a client knows of a statement's result before it runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ResultColumns {
    /// It may have been told the columns, so they must not change.
    Fixed,
    /// It gets the columns with the rows.
    Unknown,
}

/// The catalog, settings and user that a statement is bound with.
pub struct BindEnvironment<'a> {
    session: &'a Session,
    frontend: Frontend,
    catalog: Arc<Catalog>,
    version: (u64, u64),
    settings: Arc<BTreeMap<String, String>>,
    search_path: Vec<String>,
    user: String,
    /// The relation whose definition is bound.
    rebuilt: Option<&'a Relation>,
    unsampled: Mutex<BTreeSet<ObjectId>>,
    uses_session: AtomicBool,
    has_time: AtomicBool,
}

impl<'a> BindEnvironment<'a> {
    /// Captures a session's current state.
    pub fn of(session: &'a Session) -> Self {
        let frontend = session.frontend.clone();
        let (version, catalog) = (session.view.version(), session.catalog());
        let exists = |name: &str| {
            name == eddyline_protocol::catalog::DEFAULT_SCHEMA
                || catalog.schemas.iter().any(|s| s == name)
                || SystemSchemas::NAMES.contains(&name)
        };
        let mut search_path = session.variables.search_path(session.user(), exists);
        if catalog.schemas.contains(&session.temporary) {
            search_path.insert(0, session.temporary.clone());
        }
        let (settings, user) = (session.variables.all().clone(), session.user().to_owned());
        BindEnvironment {
            session,
            frontend,
            settings,
            catalog,
            version,
            search_path,
            user,
            rebuilt: None,
            unsampled: Mutex::default(),
            uses_session: AtomicBool::new(false),
            has_time: AtomicBool::new(false),
        }
    }

    /// Like `of`, with a different catalog.
    pub fn in_catalog(session: &'a Session, catalog: Catalog) -> Self {
        BindEnvironment { catalog: Arc::new(catalog), ..BindEnvironment::of(session) }
    }

    /// For rebuilding a relation. Binds with its owner's privileges, not the current user's.
    pub fn for_relation(
        session: &'a Session,
        mut catalog: Catalog,
        relation: &'a Relation,
    ) -> Self {
        let search_path = vec![relation.schema_name.clone(), DEFAULT_SCHEMA.to_owned()];
        let user = catalog.acting_owner(relation).to_owned();
        // CREATE on the schema was checked when the relation was first created.
        let schema = PrivilegeObject::Schema(relation.schema_name.clone());
        let mut privileges = catalog.privileges(&schema).into_owned();
        privileges.change(&user, &[Privilege::Create], true);
        catalog.grants.insert(schema, privileges);
        let mut binder = BindEnvironment {
            search_path,
            user,
            rebuilt: Some(relation),
            ..BindEnvironment::in_catalog(session, catalog)
        };
        // A definition names its zone unless that is UTC.
        Arc::make_mut(&mut binder.settings)
            .retain(|name, _| name != "timezone" && name != "datestyle");
        binder
    }

    /// Plans joins as they are written, whatever the statistics say.
    pub fn with_written_joins(mut self) -> Self {
        Arc::make_mut(&mut self.settings).insert("join_collapse_limit".into(), "1".into());
        self
    }

    pub fn catalog(&self) -> &Catalog {
        &self.catalog
    }

    /// Binds a statement.
    pub fn prepare(
        &self,
        statement: &SessionStatement,
        hints: &[Option<UnmodifiedType>],
    ) -> Result<PreparedStatement> {
        let (plan, parameters, result) = self.bound(statement.parsed(), hints)?;
        Ok(PreparedStatement {
            parameters,
            result,
            statement: statement.clone(),
            hints: hints.to_vec(),
            kind: plan.kind(),
            plan,
            catalog_version: self.version,
            settings: self.settings.clone(),
            successor: Mutex::default(),
            shape: OnceLock::new(),
            held: None,
            is_shared: false,
            uses_session: self.uses_session.load(Ordering::Relaxed)
                || self.search_path.contains(&self.session.temporary),
            has_time: self.has_time.load(Ordering::Relaxed),
            unsampled: std::mem::take(&mut self.unsampled.lock()),
        })
    }

    fn bound(
        &self,
        parsed: &ParsedStatement,
        hints: &[Option<UnmodifiedType>],
    ) -> Result<(Arc<BoundStatement>, Vec<DataType>, Option<SchemaRef>)> {
        let (catalog, login) = (self.catalog.clone(), self.session.login().to_owned());
        let initial = self.session.variables.initial().clone();
        let facts = SessionFunctionContext {
            user: self.session.user(),
            login: self.session.login(),
            session_id: self.session.cancel_key().process_id,
            search_path: &self.search_path,
            settings: &self.settings,
            changes: &self.session.setting_changes,
            numbers: &self.session.numbers,
            check_setting: Arc::new(move |name: &str, value: Option<&str>| {
                check(&catalog, &login, &initial, name, value)
            }),
            qualify: eddyline_sql::qualified,
            database: self.session.database(),
        };
        let reader = CatalogReader {
            database: self.session.database(),
            user: self.session.user(),
            view_options: ParsedStatement::view_options,
            deparse: eddyline_sql::deparsed,
            referenced: eddyline_sql::referenced,
            is_standard: self.session.variables.get("standard_catalog") == Some("on"),
        };
        let schemas = self
            .frontend
            .system_schemas()
            .seen_through(crate::connectors::RedactedView::of(&self.session.view), reader);
        let system = SessionSystemTables {
            schemas,
            facts,
            session: self.session,
            functions: OnceLock::new(),
            unsampled: &self.unsampled,
            uses_session: &self.uses_session,
            has_time: &self.has_time,
        };
        let context = BindContext {
            catalog: &self.catalog,
            search_path: &self.search_path,
            temporary: &self.session.temporary,
            user: &self.user,
            database: self.session.database(),
            settings: &self.settings,
            system: &system,
        };
        let bound = match self.rebuilt {
            Some(relation) => eddyline_planner::rebind(&context, parsed, relation)?,
            None => eddyline_planner::bind(parsed, &context, hints)?,
        };
        // The current role may have been dropped or revoked. SET must still work, to leave it.
        if !bound.kind().changes_settings() {
            check_role(&self.catalog, self.session.login(), self.session.user())?;
        }
        let (parameters, result) = self.describe(&bound)?;
        Ok((Arc::new(bound), parameters, result))
    }

    /// Binds a statement that has no parameters.
    pub fn bind(&self, statement: &SessionStatement) -> Result<Arc<BoundStatement>> {
        self.bind_parsed(statement.parsed())
    }

    pub fn bind_parsed(
        &self,
        statement: &eddyline_sql::statement::ParsedStatement,
    ) -> Result<Arc<BoundStatement>> {
        Ok(self.bound(statement, &[])?.0)
    }

    /// Types of the parameters and columns of the result.
    fn describe(&self, bound: &BoundStatement) -> Result<(Vec<DataType>, Option<SchemaRef>)> {
        Ok(match bound {
            BoundStatement::Query(query) => {
                (query.parameters.clone(), Some(query.query.output.clone()))
            }
            BoundStatement::Declare { query, .. } => (query.parameters.clone(), None),
            BoundStatement::Ddl(ddl) => (ddl.parameters.clone(), None),
            BoundStatement::InsertRows { parameters, .. } => {
                (parameters.iter().map(|(given, _)| given.clone()).collect(), None)
            }
            BoundStatement::Compound(steps) => {
                (steps.parameters.clone(), steps.result.as_ref().map(|query| query.output.clone()))
            }
            BoundStatement::Subscribe(feed) => (
                Vec::new(),
                (!matches!(feed.to, FeedDestination::Cursor(_))).then(|| feed.output.clone()),
            ),
            BoundStatement::Dml(dml) => {
                (dml.parameter_types(), dml.returning.as_ref().map(|r| r.output.clone()))
            }
            BoundStatement::Explain { json: true, .. }
            | BoundStatement::ExplainExecute { json: true, .. } => (Vec::new(), Some(json_plan())),
            BoundStatement::Explain { .. }
            | BoundStatement::ExplainExecute { .. }
            | BoundStatement::Analyze { .. } => (Vec::new(), Some(text_columns(&["QUERY PLAN"]))),
            BoundStatement::ShowVariable { name } if name == "all" => {
                (Vec::new(), Some(text_columns(&["name", "setting", "description"])))
            }
            BoundStatement::ShowVariable { name } => (Vec::new(), Some(text_columns(&[name]))),
            BoundStatement::Admin(command) => (
                Vec::new(),
                Some(command.description().columns)
                    .filter(|names| !names.is_empty())
                    .map(text_columns),
            ),
            BoundStatement::CreateToken(_) => (Vec::new(), Some(text_columns(&TOKEN_COLUMNS))),
            BoundStatement::Cdc(statement) => {
                let is_verify =
                    matches!(**statement, eddyline_sql::statement::CdcStatement::Verify { .. });
                (Vec::new(), is_verify.then(|| text_columns(&VERIFY_TABLE_COLUMNS)))
            }
            BoundStatement::Execute { name, .. } => {
                let named = self.session.prepared_as(name)?;
                (
                    Vec::new(),
                    self.bound(self.session.parse_named(&named)?.parsed(), &named.hints)?.2,
                )
            }
            BoundStatement::Fetch { only_moves: true, .. } => (Vec::new(), None),
            BoundStatement::Fetch { name, .. } => (Vec::new(), self.session.cursor_schema(name)),
            BoundStatement::CreateRelation(_)
            | BoundStatement::FindColumns { .. }
            | BoundStatement::RefreshSchema(_)
            | BoundStatement::SetRole(_)
            | BoundStatement::Replay { .. }
            | BoundStatement::SetSecret { .. }
            | BoundStatement::DropDatabase { .. }
            | BoundStatement::CopyIn(_)
            | BoundStatement::CopyOut { .. }
            | BoundStatement::SetVariable { .. }
            | BoundStatement::ResetVariable { .. }
            | BoundStatement::Transaction(_)
            | BoundStatement::Prepare { .. }
            | BoundStatement::Deallocate { .. }
            | BoundStatement::Close { .. }
            | BoundStatement::Discard(_)
            | BoundStatement::Nothing { .. } => (Vec::new(), None),
        })
    }
}

/// A schema of text columns.
pub(crate) fn text_columns(names: &[&str]) -> SchemaRef {
    Arc::new(Schema::new(
        names.iter().map(|n| Field::new(*n, DataType::Utf8, true)).collect::<Vec<_>>(),
    ))
}

/// The answer of EXPLAIN (FORMAT JSON).
pub(crate) fn json_plan() -> SchemaRef {
    Arc::new(Schema::new(vec![Field::new("QUERY PLAN", DataType::LargeBinary, true)]))
}

/// The error for an unknown prepared statement (26000).
pub(crate) fn unknown_statement(name: &str) -> Error {
    Error::user(
        SqlState::INVALID_STATEMENT_NAME,
        format!("prepared statement \"{name}\" does not exist"),
    )
}

/// Provides system tables and functions to the binder.
struct SessionSystemTables<'a> {
    schemas: SystemSchemas,
    facts: SessionFunctionContext<'a>,
    session: &'a Session,
    /// The session's functions, built on first use.
    functions: OnceLock<Vec<Arc<ScalarUDF>>>,
    unsampled: &'a Mutex<BTreeSet<ObjectId>>,
    uses_session: &'a AtomicBool,
    has_time: &'a AtomicBool,
}

impl SessionSystemTables<'_> {
    /// Notes that the plan holds something that sees this session's catalog.
    fn of_session<T>(&self, found: Option<T>) -> Option<T> {
        self.uses_session.fetch_or(found.is_some(), Ordering::Relaxed);
        found
    }
}

impl SystemTables for SessionSystemTables<'_> {
    fn is_large(&self, relation: ObjectId) -> bool {
        self.session.is_large(relation)
    }

    fn statistics(
        &self,
        relation: ObjectId,
    ) -> Option<Arc<eddyline_expr::cost::RelationStatistics>> {
        self.session.statistics(relation, &mut self.unsampled.lock())
    }

    fn check_sink_connector(&self, name: &str) -> Result<()> {
        eddyline_connect::check_sink_connector(name)
    }

    fn check_endpoint(&self, spec: &eddyline_protocol::ConnectorSpec) -> Result<()> {
        self.session.open_model(spec).map(drop)
    }

    fn routine_runner(&self) -> Option<eddyline_sql::statement::RoutineRunner> {
        self.uses_session.store(true, Ordering::Relaxed);
        let control = self.session.control.clone();
        let caller = eddyline_udf::Caller::statement(&self.session.catalog(), self.session.user());
        Some(Arc::new(move |routine, arguments, rows| {
            control.call_routine(routine, &caller, arguments, rows)
        }))
    }

    fn table(&self, schema: &str, name: &str) -> Option<Arc<dyn TableSource>> {
        if (schema, name) == ("pg_catalog", "pg_settings") {
            self.uses_session.store(true, Ordering::Relaxed);
            let all = self.session.variables.show_all().into_iter();
            return SystemSchemas::settings(
                all.map(|(name, value, about)| (name.to_owned(), value, about.to_owned()))
                    .collect(),
            );
        }
        self.of_session(self.schemas.table(schema, name))
    }

    fn sequence(&self, sequence: ObjectId) -> Option<Arc<dyn TableSource>> {
        let (view, sequence_cache) =
            (self.session.view.clone(), self.session.frontend.sequence_cache().clone());
        self.uses_session.store(true, Ordering::Relaxed);
        Some(SystemSchemas::sequence(move || {
            sequence_cache.position(&eddyline_serving::ClusterView::catalog(&*view), sequence)
        }))
    }

    fn metadata_columns(&self, table: &str) -> Option<Vec<eddyline_protocol::ColumnDef>> {
        eddyline_connect::metadata_columns(table)
    }

    fn source(&self, source: &Relation) -> Result<Arc<dyn TableSource>> {
        self.uses_session.store(true, Ordering::Relaxed);
        if let Some(spec) = source.spec().filter(|spec| spec.has_snapshots()) {
            self.has_time.fetch_or(spec.options.contains_key("as_of"), Ordering::Relaxed);
            return Ok(self.session.iceberg_table(
                self.session
                    .frontend
                    .authorizer(&self.session.view.stored())
                    .connector(source, spec)?,
            ));
        }
        let schema =
            eddyline_protocol::catalog::schema_of(source.spec().map_or(&[], |spec| &spec.columns));
        let frontend = self.session.frontend.clone();
        let catalog = self.session.view.stored();
        let source = source.clone();
        eddyline_system::stream_table::stream_table(
            schema,
            Box::new(move || crate::source_preview::messages(&frontend, &catalog, &source)),
        )
    }

    fn file_columns(
        &self,
        files: &eddyline_protocol::ConnectorSpec,
    ) -> Result<Vec<(String, String)>> {
        Ok(self.session.files.get(files)?.columns.clone())
    }

    fn file_rows(
        &self,
        files: &eddyline_protocol::ConnectorSpec,
        columns: &[eddyline_protocol::ColumnDef],
    ) -> Result<Arc<dyn TableSource>> {
        self.uses_session.store(true, Ordering::Relaxed);
        self.has_time.fetch_or(files.options.contains_key("as_of"), Ordering::Relaxed);
        self.session.file_table(files, columns)
    }

    fn table_names(&self, schema: &str) -> Vec<String> {
        self.schemas.table_names(schema)
    }

    fn scalar_function(&self, name: &str) -> Option<Arc<ScalarUDF>> {
        let of_session = self.functions.get_or_init(|| {
            let own = crate::functions::functions(&self.session.control, self.session.user());
            own.into_iter()
                .chain(self.schemas.session_functions(&self.facts))
                .map(Arc::new)
                .collect()
        });
        let own = of_session.iter().find(|f| f.name() == name);
        self.of_session(own.cloned().or_else(|| self.schemas.scalar_function(name)))
    }

    fn table_function(&self, name: &str) -> Option<Arc<TableFunction>> {
        self.of_session(self.schemas.table_function(name))
    }
}

impl PreparedStatement {
    /// For `pg_stat_statements`.
    pub(crate) fn shape(&self) -> &StatementShape {
        let has_options = self.kind.may_have_options();
        self.shape.get_or_init(|| crate::statement_shape::of(self.statement.text(), has_options))
    }

    pub(crate) fn is_current(&self, session: &Session) -> bool {
        let is_bound_at_execution = |step: &DdlStep| match step {
            // Advancing a sequence does not change the catalog version.
            DdlStep::Change(CatalogChange::SetSequence { .. }) => true,
            // The default may read the time of the transaction.
            DdlStep::Change(CatalogChange::AlterTable { relation, from, .. }) => relation
                .columns
                .iter()
                .skip(from.len())
                .any(|column| column.initial_default.is_some()),
            _ => false,
        };
        session.view.version() == self.catalog_version
            && !self.has_time
            && *session.variables.all() == self.settings
            && !matches!(&*self.plan, BoundStatement::Ddl(ddl) if ddl.steps.iter().any(is_bound_at_execution))
    }

    /// Whether its result has the types of these columns.
    pub(crate) fn has_result(&self, other: Option<&SchemaRef>) -> bool {
        let format = |field: &arrow::datatypes::FieldRef| {
            (field.data_type().clone(), WireColumn::binary_oids(field))
        };
        match (&self.result, other) {
            (Some(a), Some(b)) => a.fields().iter().map(format).eq(b.fields().iter().map(format)),
            (None, None) => true,
            _ => false,
        }
    }

    /// Whether it may run in a transaction that has failed.
    pub(crate) fn ends_failure(&self) -> bool {
        matches!(&*self.plan, BoundStatement::Transaction(statement) if crate::statement::ends_failure(statement))
    }

    /// A new plan for a running statement. Its result may have other columns: a protocol that has
    /// described them checks that.
    pub(crate) fn rebound(&self, session: &Session) -> Result<Arc<BoundStatement>> {
        let again = session
            .interruptible(|| BindEnvironment::of(session).prepare(&self.statement, &self.hints))?;
        if again.parameters == self.parameters { Ok(again.plan) } else { Err(changed_type()) }
    }

    /// The cached plan, or a new one if the catalog or the settings have changed.
    pub(crate) fn current_plan(
        &self,
        session: &Session,
        columns: ResultColumns,
    ) -> Result<Arc<BoundStatement>> {
        if self.is_current(session) {
            return Ok(self.plan.clone());
        }
        if let Some(successor) =
            self.successor.lock().as_ref().filter(|successor| successor.is_current(session))
        {
            return Ok(successor.plan.clone());
        }
        let again = session.bind(&self.statement, &self.hints)?;
        let same_result = again.has_result(self.result.as_ref());
        if again.parameters != self.parameters || !same_result && columns == ResultColumns::Fixed {
            return Err(changed_type());
        }
        if !same_result || self.is_shared {
            return Ok(again.plan);
        }
        Ok(self.successor.lock().insert(Box::new(again)).plan.clone())
    }
}
