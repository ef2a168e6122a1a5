//! The system's schemas: `pg_catalog`, `information_schema` and `eddy_catalog`.
//!
//! Reading order: [`state`] (runtime statistics), [`table`] (tables made when they are scanned),
//! [`eddy`], [`postgres`] and [`information`] (the schemas), [`functions`] (what psql and drivers
//! call), [`health`] (the health model). Queries over them are planned like all others.

mod audit;
mod builtin;
pub mod cdc;
mod defaults;
mod definitions;
mod domains;
pub mod eddy;
mod eddy_rows;
mod errors;
pub mod external_table;
mod format_type;
pub mod functions;
mod guarantees;
pub mod health;
pub mod health_tables;
mod index_methods;
mod information;
mod keys;
mod pg_columns;
mod pg_depend;
mod pg_description;
mod pg_sequence;
mod pg_sessions;
pub mod postgres;
mod privileges;
mod resource_groups;
mod risingwave;
mod routines;
mod row;
mod sequences;
pub mod state;
mod statements;
mod storage;
pub mod stream_table;
pub mod table;
mod types;
mod usage;
pub mod watermarks;

pub use datafusion::catalog::TableFunction;
pub use datafusion::logical_expr::{ScalarUDF, TableSource};
pub use datafusion::scalar::ScalarValue;
pub(crate) use eddy::is_paused;
pub use functions::{SessionFunctionContext, SettingChanges};
pub use state::{
    ActivityTimes, AuditRow, BarrierRow, DomainRow, NodeRow, OperatorRow, SessionRow, SettingRow,
    ShardRow, SinkRow, SourceRow, SystemState,
};
pub use statements::{StatementCall, StatementShape, StatementStatistics};

use datafusion::catalog::TableProvider;
use datafusion::datasource::provider_as_source;
use eddyline_expr::registry;
use eddyline_protocol::StoredExpr;
use eddyline_protocol::role::ROOT;
use eddyline_protocol::visibility::HIDDEN;
use eddyline_protocol::{Catalog, Relation};
use eddyline_serving::pin::ClusterView;
use eddyline_store::Store;
use eddyline_types::{ObjectId, Result};
use std::sync::{Arc, LazyLock};

/// What the system's tables are made from.
#[derive(Clone)]
pub(crate) struct SystemTableContext {
    pub store: Store,
    pub database: Arc<str>,
    /// Who reads the tables. Rows and values are withheld when a table is scanned, so that no
    /// condition of a query sees them.
    pub user: Arc<str>,
    pub deparse: definitions::Deparse,
    pub is_standard: bool,
    pub view_options: fn(&Relation) -> Vec<String>,
    pub referenced: Referenced,
    pub view: Arc<dyn ClusterView>,
    pub system: Arc<dyn SystemState>,
}

/// Finds the objects that an expression of a relation names.
pub type Referenced = for<'c> fn(&StoredExpr, &Relation, &'c Catalog) -> Vec<&'c Arc<Relation>>;

/// The session that reads the system's tables.
#[derive(Clone, Copy)]
pub struct CatalogReader<'a> {
    pub database: &'a str,
    /// Its current role.
    pub user: &'a str,
    pub deparse: definitions::Deparse,
    /// The setting `standard_catalog`.
    pub is_standard: bool,
    /// Finds a view's `reloptions` in its definition.
    pub view_options: fn(&Relation) -> Vec<String>,
    pub referenced: Referenced,
}

impl SystemTableContext {
    /// Whether the reader may see the sessions, tokens and audit entries of a role.
    fn may_see_role(&self, catalog: &Catalog, role: &str) -> bool {
        catalog.is_superuser(&self.user) || catalog.roles_of(&self.user).contains(role)
    }

    /// A job's reason or last error, as the reader may see it.
    fn failure<'t>(
        &self,
        catalog: &Catalog,
        job: ObjectId,
        text: Option<&'t str>,
    ) -> Option<&'t str> {
        text.map(|text| if catalog.may_see_failure(&self.user, job) { text } else { HIDDEN })
    }
}

impl std::fmt::Debug for SystemTableContext {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Origin")
    }
}

/// Resolves the tables and functions of the system schemas. Cheap to clone.
#[derive(Clone)]
pub struct SystemSchemas {
    ctx: SystemTableContext,
}

const DATABASE: &str = eddyline_protocol::database::DEFAULT_DATABASE;

impl SystemSchemas {
    /// Names of the schemas.
    pub const NAMES: [&'static str; 3] = ["pg_catalog", "information_schema", "eddy_catalog"];

    /// The schemas as `root` sees them in the default database.
    pub fn new(store: Store, view: Arc<dyn ClusterView>, system: Arc<dyn SystemState>) -> Self {
        let ctx = SystemTableContext {
            store,
            view,
            system,
            database: DATABASE.into(),
            user: ROOT.into(),
            deparse: |_, _, _, _| None,
            is_standard: false,
            view_options: |_| Vec::new(),
            referenced: |_, _, _| Vec::new(),
        };
        SystemSchemas { ctx }
    }

    /// The same schemas over a session's catalog.
    pub fn seen_through(&self, view: Arc<dyn ClusterView>, reader: CatalogReader<'_>) -> Self {
        let CatalogReader { database, user, is_standard, deparse, view_options, referenced } =
            reader;
        let ctx = SystemTableContext {
            view,
            database: database.into(),
            user: user.into(),
            deparse,
            is_standard,
            view_options,
            referenced,
            ..self.ctx.clone()
        };
        SystemSchemas { ctx }
    }

    /// A table, for a planner.
    pub fn table(&self, schema: &str, name: &str) -> Option<Arc<dyn TableSource>> {
        self.provider(schema, name).map(provider_as_source)
    }

    /// `pg_settings` of a session: names, values and descriptions.
    pub fn settings(all: Vec<(String, String, String)>) -> Option<Arc<dyn TableSource>> {
        pg_sessions::settings(all).map(provider_as_source)
    }

    /// The row of a sequence, from its last value and whether that was given out.
    pub fn sequence(
        position: impl Fn() -> Result<(i64, bool)> + Send + Sync + 'static,
    ) -> Arc<dyn TableSource> {
        use arrow::datatypes::DataType::{Boolean, Int64};
        let columns =
            table::schema(&[("last_value", Int64), ("log_cnt", Int64), ("is_called", Boolean)]);
        provider_as_source(table::LazyTable::provider(columns, move |rows| {
            let (last, is_called) = position()?;
            rows.push(&[
                ("last_value", last.into()),
                ("log_cnt", 0i64.into()),
                ("is_called", is_called.into()),
            ])
        }))
    }

    /// A table, for execution.
    pub(crate) fn provider(&self, schema: &str, name: &str) -> Option<Arc<dyn TableProvider>> {
        let ctx = &self.ctx;
        match schema {
            "eddy_catalog" => eddy::table(ctx, name),
            "information_schema" => information::table(ctx, name),
            "rw_catalog" => risingwave::table(ctx, name),
            "pg_catalog" => postgres::table(ctx, name),
            _ => None,
        }
    }

    /// Names of all tables of a schema.
    pub fn table_names(&self, schema: &str) -> Vec<String> {
        let names: Vec<&str> = match schema {
            "eddy_catalog" => eddy::NAMES.to_vec(),
            "information_schema" => information::names().collect(),
            "pg_catalog" => {
                postgres::NAMES.iter().chain(postgres::BUILTIN_NAMES).copied().collect()
            }
            _ => Vec::new(),
        };
        names.into_iter().map(str::to_owned).collect()
    }

    /// A function that the system's schemas have, but for those of
    /// [`SystemSchemas::session_functions`].
    pub fn scalar_function(&self, name: &str) -> Option<Arc<ScalarUDF>> {
        static STATELESS: LazyLock<Vec<Arc<ScalarUDF>>> =
            LazyLock::new(|| functions::stateless().into_iter().map(Arc::new).collect());
        STATELESS
            .iter()
            .find(|function| function.name() == name)
            .or_else(|| registry::session_state().scalar_functions().get(name))
            .cloned()
    }

    /// A function in FROM.
    pub fn table_function(&self, name: &str) -> Option<Arc<TableFunction>> {
        (name == builtin::KEYWORDS).then(|| Arc::new(builtin::keywords_function()))
    }

    /// Functions whose answer depends on the session, such as `current_schema`.
    pub fn session_functions(&self, facts: &SessionFunctionContext<'_>) -> Vec<ScalarUDF> {
        let mut all = functions::of_session(facts, &self.ctx);
        all.extend(functions::about_relations(&self.ctx));
        all.extend(definitions::functions(facts, &self.ctx));
        all.extend(sequences::functions(facts, &self.ctx));
        all.extend(privileges::functions(facts, &self.ctx));
        all.push(statements::reset_function(self.ctx.clone()));
        all
    }
}
