//! The system's schemas: `pg_catalog`, `information_schema` and `eddy_catalog`.
//!
//! Reading order: [`state`] (what the node tells), [`table`] (tables made when they are scanned), [`eddy`], [`postgres`] with [`belongings`], and [`information`] (the schemas),
//! [`functions`] (what psql and drivers call). Queries over them are planned by the SQL front end like all others.

mod audit;
mod belongings;
pub mod capture;
mod definitions;
pub mod eddy;
mod errors;
pub mod functions;
pub mod index_methods;
mod information;
mod keys;
pub mod postgres;
mod rights;
mod risingwave;
mod routines;
mod sequences;
mod shapes;
pub mod state;
pub mod table;
mod types;
pub mod watermarks;

pub use datafusion::catalog::TableFunction;
pub use datafusion::logical_expr::{ScalarUDF, TableSource};
pub use datafusion::scalar::ScalarValue;
pub use functions::{SessionFacts, SettingChanges};
pub use state::{AuditRow, BarrierRow, DomainRow, NodeRow, OperatorRow, SessionRow, SettingRow, ShardRow, SinkRow, SourceRow, SystemState};

use crate::failure::from_datafusion;
use crate::pin::ClusterView;
use datafusion::catalog::{CatalogProviderList, MemoryCatalogProvider, MemoryCatalogProviderList, TableProvider};
use datafusion::datasource::provider_as_source;
use datafusion::execution::SessionState;
use datafusion::execution::session_state::SessionStateBuilder;
use datafusion::prelude::SessionContext;
use datafusion_pg_catalog::pg_catalog::PgCatalogSchemaProvider;
use datafusion_pg_catalog::pg_catalog::context::EmptyContextProvider;
use eddyline_protocol::catalog::DEFAULT_SCHEMA;
use eddyline_protocol::role::ROOT;
use eddyline_protocol::visibility::HIDDEN;
use eddyline_protocol::{Catalog, Relation};
use eddyline_store::Store;
use eddyline_types::{ObjectId, Result};
use std::sync::Arc;

/// What the system's tables are made from.
#[derive(Clone)]
pub(crate) struct Origin {
    pub store: Store,
    /// The session's.
    pub database: Arc<str>,
    /// Who reads the tables. Rows and values are withheld when a table is scanned, so that no condition of a query sees them.
    pub user: Arc<str>,
    pub view_options: fn(&Relation) -> Vec<String>,
    pub view: Arc<dyn ClusterView>,
    pub system: Arc<dyn SystemState>,
}

/// The session that reads the system's tables.
#[derive(Clone, Copy)]
pub struct CatalogReader<'a> {
    /// Its database.
    pub database: &'a str,
    /// Its current role.
    pub user: &'a str,
    /// Finds a view's `reloptions` in its definition.
    pub view_options: fn(&Relation) -> Vec<String>,
}

impl Origin {
    /// Whether the reader may see the sessions, tokens and audit entries of a role.
    fn may_see_role(&self, catalog: &Catalog, role: &str) -> bool {
        catalog.is_superuser(&self.user) || catalog.roles_of(&self.user).contains(role)
    }

    /// A job's reason or last error, as the reader may see it.
    fn failure<'t>(&self, catalog: &Catalog, job: ObjectId, text: Option<&'t str>) -> Option<&'t str> {
        text.map(|text| if catalog.may_see_failure(&self.user, job) { text } else { HIDDEN })
    }
}

impl std::fmt::Debug for Origin {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Origin")
    }
}

type Stock = PgCatalogSchemaProvider<Arc<dyn datafusion::catalog::CatalogProviderList>, EmptyContextProvider>;

/// See the module's documentation. Cheap to clone.
#[derive(Clone)]
pub struct SystemSchemas {
    origin: Origin,
    inner: Arc<Inner>,
}

struct Inner {
    /// Postgres' own tables as datafusion-pg-catalog brings them; ours come first.
    stock: Arc<Stock>,
    /// A state with Postgres' functions.
    state: SessionState,
}

const DATABASE: &str = eddyline_protocol::database::DEFAULT_DATABASE;

/// The query engine's state with our database as the default one.
fn base_state(state: &SessionState) -> SessionState {
    let config = state.config().clone().with_default_catalog_and_schema(DATABASE, DEFAULT_SCHEMA).with_information_schema(false);
    let list = MemoryCatalogProviderList::new();
    list.register_catalog(DATABASE.into(), Arc::new(MemoryCatalogProvider::new()));
    SessionStateBuilder::new_from_existing(state.clone()).with_config(config).with_catalog_list(Arc::new(list)).build()
}

impl SystemSchemas {
    /// Names of the schemas.
    pub const NAMES: [&'static str; 3] = ["pg_catalog", "information_schema", "eddy_catalog"];

    /// Sets the schemas up over a query engine's state.
    pub fn new(state: &SessionState, store: Store, view: Arc<dyn ClusterView>, system: Arc<dyn SystemState>) -> Result<Self> {
        let origin = Origin { store, view, system, database: DATABASE.into(), user: ROOT.into(), view_options: |_| Vec::new() };
        let context = SessionContext::new_with_state(base_state(state));
        datafusion_pg_catalog::setup_pg_catalog(&context, DATABASE, EmptyContextProvider).map_err(|e| from_datafusion(*e))?;
        functions::register(&context);
        // The provider that was just registered: a second one would decode all static tables again.
        let registered = context.catalog(DATABASE).and_then(|catalog| catalog.schema("pg_catalog"));
        let stock = registered.and_then(|schema| (schema as Arc<dyn std::any::Any + Send + Sync>).downcast::<Stock>().ok());
        let stock = stock.ok_or_else(|| eddyline_types::Error::internal("pg_catalog was not registered"))?;
        Ok(SystemSchemas { origin, inner: Arc::new(Inner { stock, state: context.state() }) })
    }

    /// The same schemas over a session's catalog.
    pub fn seen_through(&self, view: Arc<dyn ClusterView>, reader: CatalogReader<'_>) -> Self {
        let CatalogReader { database, user, view_options } = reader;
        let origin = Origin { view, database: database.into(), user: user.into(), view_options, ..self.origin.clone() };
        SystemSchemas { origin, inner: self.inner.clone() }
    }

    /// A table, for a planner.
    pub fn table(&self, schema: &str, name: &str) -> Option<Arc<dyn TableSource>> {
        self.provider(schema, name).map(provider_as_source)
    }

    /// `pg_settings` of a session: names, values and descriptions.
    pub fn settings(all: Vec<(String, String, String)>) -> Option<Arc<dyn TableSource>> {
        postgres::settings(all).map(provider_as_source)
    }

    /// The row of a sequence, from its last value and whether that was given out.
    pub fn sequence(position: impl Fn() -> Result<(i64, bool)> + Send + Sync + 'static) -> Arc<dyn TableSource> {
        use arrow::datatypes::DataType::{Boolean, Int64};
        let columns = table::schema(&[("last_value", Int64), ("log_cnt", Int64), ("is_called", Boolean)]);
        provider_as_source(table::LazyTable::provider(columns, move |rows| {
            let (last, is_called) = position()?;
            rows.push(&[("last_value", last.into()), ("log_cnt", 0i64.into()), ("is_called", is_called.into())])
        }))
    }

    /// A table, for execution.
    pub(crate) fn provider(&self, schema: &str, name: &str) -> Option<Arc<dyn TableProvider>> {
        let origin = &self.origin;
        match schema {
            "eddy_catalog" => eddy::table(origin, name),
            "information_schema" => information::table(origin, name),
            "rw_catalog" => risingwave::table(origin, name),
            "pg_catalog" => {
                let stock = self.inner.stock.build_table_by_name(name).ok().flatten();
                postgres::table(origin, name).or_else(|| match stock {
                    Some(stock) => {
                        let table = shapes::complete(name, stock.try_into_table_provider().ok()?);
                        match name {
                            "pg_proc" => routines::with_users(origin, table.ok()?, routines::routines).ok(),
                            "pg_am" => routines::with_users(origin, table.ok()?, index_methods::methods).ok(),
                            "pg_opclass" => routines::with_users(origin, table.ok()?, index_methods::classes).ok(),
                            "pg_type" => routines::with_users(origin, table.ok()?, types::rows).ok(),
                            _ => table.ok(),
                        }
                    }
                    // There is nothing of what it lists.
                    None => Some(table::LazyTable::provider(shapes::schema(name)?, |_| Ok(()))),
                })
            }
            _ => None,
        }
    }

    /// Names of all tables of a schema.
    pub fn table_names(&self, schema: &str) -> Vec<String> {
        let names: Vec<&str> = match schema {
            "eddy_catalog" => eddy::NAMES.to_vec(),
            "information_schema" => information::names().collect(),
            "pg_catalog" => postgres::NAMES.iter().chain(postgres::STOCK_NAMES).copied().collect(),
            _ => Vec::new(),
        };
        names.into_iter().map(str::to_owned).collect()
    }

    /// A function that the system's schemas have, but for those of [`SystemSchemas::session_functions`].
    pub fn scalar_function(&self, name: &str) -> Option<Arc<ScalarUDF>> {
        self.inner.state.scalar_functions().get(name).cloned()
    }

    /// A function in FROM.
    pub fn table_function(&self, name: &str) -> Option<Arc<TableFunction>> {
        self.inner.state.table_functions().get(name).cloned()
    }

    /// Functions whose answer depends on the session, such as `current_schema`.
    pub fn session_functions(&self, facts: &SessionFacts<'_>) -> Vec<ScalarUDF> {
        let mut all = functions::of_session(facts, &self.origin);
        all.extend(functions::about_relations(&self.origin));
        all.extend(definitions::functions(facts, &self.origin));
        all.extend(sequences::functions(facts, &self.origin));
        all.extend(rights::functions(facts, &self.origin));
        all
    }
}
