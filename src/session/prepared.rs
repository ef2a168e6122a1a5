//! Prepared statements, rebound when the catalog or the settings change.
//!
//! `eddyline_sql` does the binding; this module supplies the session's context.

use crate::budget::Charge;
use crate::frontend::Frontend;
use crate::session::{Session, Statement};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use eddyline_protocol::catalog::{CatalogChange, DEFAULT_SCHEMA};
use eddyline_protocol::rights::{Object, Right};
use eddyline_protocol::{Catalog, Relation};
use eddyline_serving::system::{CatalogReader, ScalarUDF, SessionFacts, SystemSchemas, TableFunction, TableSource};
use eddyline_sql::statement::{BindContext, Bound, DdlStep, DmlKind, FeedTo, Parsed, SystemTables};
use eddyline_types::{Error, Result, SqlState};
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

/// A bound statement. It may be executed any number of times; when the catalog has changed since, `execute` binds it again.
#[derive(Debug)]
pub struct Prepared {
    /// Types of `$1`, `$2`, ...
    pub parameters: Vec<DataType>,
    /// Columns of the result; `None`: it returns no rows.
    pub result: Option<SchemaRef>,
    /// The parsed statement.
    pub statement: Statement,
    hints: Vec<Option<DataType>>,
    plan: Arc<Bound>,
    catalog_version: (u64, u64),
    settings: Arc<BTreeMap<String, String>>,
    _held: Option<Charge>,
}

/// A statement that PREPARE has named.
#[derive(Clone, Debug)]
pub struct Named {
    pub(crate) statement: Statement,
    pub(crate) hints: Vec<Option<DataType>>,
}

impl Prepared {
    /// As PREPARE would keep it.
    pub(crate) fn named(&self) -> Named {
        Named { statement: self.statement.clone(), hints: self.hints.clone() }
    }

    pub(crate) fn held(self, charge: Charge) -> Self {
        Prepared { _held: Some(charge), ..self }
    }

    /// Statement kind, a label of the metrics.
    pub fn kind(&self) -> &'static str {
        kind(&self.plan)
    }

    /// Whether it may run in a transaction that has failed.
    pub(crate) fn ends_failure(&self) -> bool {
        matches!(&*self.plan, Bound::Transaction(statement) if crate::run::control::ends_failure(statement))
    }

    /// The cached plan, or a new one if the catalog or the settings have changed.
    pub(crate) fn current_plan(&self, session: &Session) -> Result<Arc<Bound>> {
        let unchanged = session.view.version() == self.catalog_version && Arc::ptr_eq(session.variables.all(), &self.settings);
        // Advancing a sequence does not change the catalog version.
        let has_position = |step: &DdlStep| matches!(step, DdlStep::Change(CatalogChange::SetSequence { .. }));
        if unchanged && !matches!(&*self.plan, Bound::Ddl(ddl) if ddl.steps.iter().any(has_position)) {
            return Ok(self.plan.clone());
        }
        let binder = Binder::of(session);
        let again = binder.prepare(&self.statement, &self.hints)?;
        let same_result = match (&self.result, &again.result) {
            (Some(a), Some(b)) => a.fields().iter().map(|f| f.data_type()).eq(b.fields().iter().map(|f| f.data_type())),
            (None, None) => true,
            _ => false,
        };
        if !same_result || again.parameters != self.parameters {
            return Err(Error::unsupported("cached plan must not change result type").with_hint("Prepare the statement again."));
        }
        Ok(again.plan)
    }
}

fn kind(bound: &Bound) -> &'static str {
    match bound {
        Bound::Query(query) if query.lookup.is_some() => "lookup",
        Bound::Query(_) | Bound::Follow(_) | Bound::Declare { .. } | Bound::Fetch { .. } | Bound::Close { .. } => "select",
        Bound::Dml(dml) => match dml.kind {
            DmlKind::Insert => "insert",
            DmlKind::Update => "update",
            DmlKind::Delete => "delete",
        },
        Bound::InsertRows { .. } => "insert",
        Bound::Compound(_) => "update",
        Bound::Ddl(ddl) if ddl.tag.starts_with("DROP") => "drop",
        Bound::CreateRelation(_)
        | Bound::Ddl(_)
        | Bound::FindColumns { .. }
        | Bound::RefreshSchema(_)
        | Bound::Capture(_)
        | Bound::SetRole(_)
        | Bound::CreateToken(_)
        | Bound::SetSecret { .. } => "create",
        Bound::DropDatabase { .. } | Bound::CancelJobs(_) => "drop",
        Bound::CopyIn(_) | Bound::CopyOut { .. } | Bound::Replay { .. } => "copy",
        Bound::Explain { .. } | Bound::ExplainExecute { .. } | Bound::Analyze { .. } => "explain",
        Bound::SetVariable { .. } | Bound::ResetVariable { .. } | Bound::ShowVariable { .. } | Bound::Discard(_) => "set",
        Bound::Flush | Bound::Wait | Bound::Recover => "flush",
        Bound::VerifyStore | Bound::Compact | Bound::Node(_) | Bound::BackUp { .. } | Bound::DropBackup { .. } => "store",
        Bound::Transaction(_) => "transaction",
        Bound::Prepare { .. } | Bound::Execute { .. } | Bound::Deallocate { .. } | Bound::Nothing { .. } => "other",
    }
}

/// The catalog, settings and user that a statement is bound with.
pub(crate) struct Binder<'a> {
    session: &'a Session,
    frontend: Frontend,
    catalog: Arc<Catalog>,
    version: (u64, u64),
    settings: Arc<BTreeMap<String, String>>,
    search_path: Vec<String>,
    user: String,
    /// The relation whose definition is bound.
    rebuilt: Option<&'a Relation>,
}

impl<'a> Binder<'a> {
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
        Binder { session, frontend, settings, catalog, version, search_path, user, rebuilt: None }
    }

    /// Like `of`, with a different catalog.
    pub fn in_catalog(session: &'a Session, catalog: Catalog) -> Self {
        Binder { catalog: Arc::new(catalog), ..Binder::of(session) }
    }

    /// For rebuilding a relation. Binds with its owner's privileges, not the current user's.
    pub fn for_relation(session: &'a Session, mut catalog: Catalog, relation: &'a Relation) -> Self {
        let search_path = vec![relation.schema_name.clone(), DEFAULT_SCHEMA.to_owned()];
        let user = catalog.acting_owner(relation).to_owned();
        // CREATE on the schema was checked when the relation was first created.
        let schema = Object::Schema(relation.schema_name.clone());
        let mut rights = catalog.rights(&schema).into_owned();
        rights.change(&user, &[Right::Create], true);
        catalog.grants.insert(schema, rights);
        let mut binder = Binder { search_path, user, rebuilt: Some(relation), ..Binder::in_catalog(session, catalog) };
        // A definition names its zone unless that is UTC.
        Arc::make_mut(&mut binder.settings).remove("timezone");
        binder
    }

    pub fn catalog(&self) -> &Catalog {
        &self.catalog
    }

    /// Binds a statement.
    pub fn prepare(&self, statement: &Statement, hints: &[Option<DataType>]) -> Result<Prepared> {
        let (plan, parameters, result) = self.bound(statement.parsed(), hints)?;
        Ok(Prepared {
            parameters,
            result,
            statement: statement.clone(),
            hints: hints.to_vec(),
            plan,
            catalog_version: self.version,
            settings: self.settings.clone(),
            _held: None,
        })
    }

    fn bound(&self, parsed: &Parsed, hints: &[Option<DataType>]) -> Result<(Arc<Bound>, Vec<DataType>, Option<SchemaRef>)> {
        let facts = SessionFacts {
            user: self.session.user(),
            login: self.session.login(),
            session_id: self.session.cancel_key().process_id,
            search_path: &self.search_path,
            settings: &self.settings,
            changes: &self.session.setting_changes,
            numbers: &self.session.numbers,
            check_setting: crate::variables::checked,
            qualify: eddyline_sql::qualified,
            database: self.session.database(),
        };
        let reader = CatalogReader { database: self.session.database(), user: self.session.user(), view_options: Parsed::view_options };
        let schemas = self.frontend.serving().system().seen_through(crate::connectors::RedactedView::of(&self.session.view), reader);
        let system = Hook { schemas, facts, session: self.session, functions: OnceLock::new() };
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
            Some(relation) => context.rebind(parsed, relation, &self.session.catalog())?,
            None => eddyline_sql::bind(parsed, &context, hints)?,
        };
        // The current role may have been dropped or revoked. SET must still work, to leave it.
        if !matches!(kind(&bound), "set" | "transaction") {
            self.session.check_role(&self.catalog, self.session.user())?;
        }
        let (parameters, result) = self.describe(&bound)?;
        Ok((Arc::new(bound), parameters, result))
    }

    /// Binds a statement that has no parameters.
    pub fn bind(&self, statement: &Statement) -> Result<Arc<Bound>> {
        Ok(self.bound(statement.parsed(), &[])?.0)
    }

    /// Types of the parameters and columns of the result.
    fn describe(&self, bound: &Bound) -> Result<(Vec<DataType>, Option<SchemaRef>)> {
        Ok(match bound {
            Bound::Query(query) => (query.parameters.clone(), Some(query.query.output.clone())),
            Bound::Declare { query, .. } => (query.parameters.clone(), None),
            Bound::Ddl(ddl) => (ddl.parameters.clone(), None),
            Bound::Compound(steps) => (steps.parameters.clone(), steps.result.as_ref().map(|query| query.output.clone())),
            Bound::Follow(feed) => (Vec::new(), Some(feed.output.clone()).filter(|_| !matches!(feed.to, FeedTo::Cursor(_)))),
            Bound::Dml(dml) => (dml.parameters.clone(), dml.returning.as_ref().map(|r| r.output.clone())),
            Bound::Explain { json: true, .. } | Bound::ExplainExecute { json: true, .. } => (Vec::new(), Some(json_plan())),
            Bound::Explain { .. } | Bound::ExplainExecute { .. } | Bound::Analyze { .. } => {
                (Vec::new(), Some(text_columns(&["QUERY PLAN"])))
            }
            Bound::ShowVariable { name } if name == "all" => (Vec::new(), Some(text_columns(&["name", "setting", "description"]))),
            Bound::ShowVariable { name } => (Vec::new(), Some(text_columns(&[name]))),
            Bound::BackUp { .. } => (Vec::new(), Some(text_columns(&crate::run::store::BACKUP))),
            Bound::CreateToken(_) => (Vec::new(), Some(text_columns(&crate::tokens::COLUMNS))),
            Bound::VerifyStore => (Vec::new(), Some(text_columns(&crate::run::store::PROBLEM))),
            Bound::Capture(statement) => {
                let is_verify = matches!(**statement, eddyline_sql::statement::CaptureStatement::Verify { .. });
                (Vec::new(), is_verify.then(|| text_columns(&crate::run::capture::DIFFERENCE)))
            }
            Bound::Execute { name, .. } => {
                let named = self.session.prepared_as(name)?;
                (Vec::new(), self.bound(named.statement.parsed(), &named.hints)?.2)
            }
            Bound::Fetch { only_moves: true, .. } => (Vec::new(), None),
            Bound::Fetch { name, .. } => (Vec::new(), self.session.cursor_schema(name)),
            Bound::CreateRelation(_)
            | Bound::FindColumns { .. }
            | Bound::RefreshSchema(_)
            | Bound::SetRole(_)
            | Bound::Replay { .. }
            | Bound::SetSecret { .. }
            | Bound::DropDatabase { .. }
            | Bound::CopyIn(_)
            | Bound::InsertRows { .. }
            | Bound::CopyOut { .. }
            | Bound::SetVariable { .. }
            | Bound::ResetVariable { .. }
            | Bound::Flush
            | Bound::CancelJobs(_)
            | Bound::Wait
            | Bound::Recover
            | Bound::Compact
            | Bound::Node(_)
            | Bound::DropBackup { .. }
            | Bound::Transaction(_)
            | Bound::Prepare { .. }
            | Bound::Deallocate { .. }
            | Bound::Close { .. }
            | Bound::Discard(_)
            | Bound::Nothing { .. } => (Vec::new(), None),
        })
    }
}

/// A schema of text columns.
pub(crate) fn text_columns(names: &[&str]) -> SchemaRef {
    Arc::new(Schema::new(names.iter().map(|n| Field::new(*n, DataType::Utf8, true)).collect::<Vec<_>>()))
}

/// The answer of EXPLAIN (FORMAT JSON).
pub(crate) fn json_plan() -> SchemaRef {
    Arc::new(Schema::new(vec![Field::new("QUERY PLAN", DataType::LargeBinary, true)]))
}

/// The error for an unknown prepared statement (26000).
pub(crate) fn unknown_statement(name: &str) -> Error {
    Error::user(SqlState::INVALID_STATEMENT_NAME, format!("prepared statement \"{name}\" does not exist"))
}

/// Provides system tables and functions to the binder.
struct Hook<'a> {
    schemas: SystemSchemas,
    facts: SessionFacts<'a>,
    session: &'a Session,
    /// The session's functions, built on first use.
    functions: OnceLock<Vec<Arc<ScalarUDF>>>,
}

impl SystemTables for Hook<'_> {
    fn check_sink_connector(&self, name: &str) -> Result<()> {
        eddyline_connect::check_sink_connector(name)
    }

    fn check_endpoint(&self, spec: &eddyline_protocol::ConnectorSpec) -> Result<()> {
        eddyline_connect::Endpoint::open(spec, &self.session.with_secrets(spec)?).map(drop)
    }

    fn table(&self, schema: &str, name: &str) -> Option<Arc<dyn TableSource>> {
        if (schema, name) == ("pg_catalog", "pg_settings") {
            let all = self.session.variables.show_all().into_iter();
            return SystemSchemas::settings(all.map(|(name, value, about)| (name.to_owned(), value, about.to_owned())).collect());
        }
        self.schemas.table(schema, name)
    }

    fn sequence(&self, sequence: eddyline_types::ObjectId) -> Option<Arc<dyn TableSource>> {
        let (view, blocks) = (self.session.view.clone(), self.session.frontend.blocks().clone());
        Some(SystemSchemas::sequence(move || blocks.position(&eddyline_serving::ClusterView::catalog(&*view), sequence)))
    }

    fn table_names(&self, schema: &str) -> Vec<String> {
        self.schemas.table_names(schema)
    }

    fn scalar_function(&self, name: &str) -> Option<Arc<ScalarUDF>> {
        let of_session = self.functions.get_or_init(|| {
            let own = crate::control::functions(&self.session.control, self.session.user());
            own.into_iter().chain(self.schemas.session_functions(&self.facts)).map(Arc::new).collect()
        });
        of_session.iter().find(|f| f.name() == name).cloned().or_else(|| self.schemas.scalar_function(name))
    }

    fn table_function(&self, name: &str) -> Option<Arc<TableFunction>> {
        self.schemas.table_function(name)
    }
}
