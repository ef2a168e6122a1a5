//! The binder: resolves names, infers types and plans statements.
//!
//! Everything is a function of the tree and the [`BindContext`]: binding the same statement against
//! the same catalog gives the same result.
//!
//! [`query`] and [`expr`] bind queries and expressions for all statements. [`dml`], [`ddl`] and
//! [`utility`] hold the statements themselves.

pub(crate) mod ddl;
mod declared_types;
mod dml;
pub(crate) mod expr;
mod names;
mod options;
mod output;
pub(crate) mod privileges;
mod query;
mod stored_names;
mod types;
mod utility;

pub use ddl::index::plan_index;
pub use ddl::redaction::without_secrets;
pub use ddl::replace::catalog_without;
pub(crate) use dml::parse_expr as parse_stored_expr;
pub(crate) use expr::{check_collation, pack, unpack};
pub(crate) use output::shown;
pub(crate) use query::{PlannedQuery, plans};
use stored_names::DependencyNames;

use crate::parse::{CreateTree, StatementTree, TextPositions, on_big_stack};
use crate::statement::{BindContext, BoundStatement, ParsedStatement};
use arrow::datatypes::DataType;
use ddl::{create, create_as, drop, objects, temporary};
use dml::{bulk_insert, copy};
use eddyline_protocol::RelationKind;
use eddyline_types::Result;
use sqlparser::ast::Statement;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::Arc;
use utility::{analyze, feed, session, show, verify};

/// Binds a statement. `types` are types of `$1`, `$2`, ... as far as the client gave them.
pub fn bind(
    parsed: &ParsedStatement,
    context: &BindContext<'_>,
    types: &[Option<DataType>],
) -> Result<BoundStatement> {
    on_big_stack(|| Binder::new(parsed, context, types, false).bind())
}

impl BindContext<'_> {
    /// Whether statistics may change the written order of joins.
    pub(crate) fn orders_joins(&self) -> bool {
        self.settings.get("join_collapse_limit").is_none_or(|limit| limit != "1")
    }

    /// Binds the definition of a relation that is rebuilt. Its names mean its bound inputs.
    pub fn rebind(
        &self,
        definition: &ParsedStatement,
        relation: &eddyline_protocol::Relation,
    ) -> Result<BoundStatement> {
        on_big_stack(|| {
            let mut definition = definition.clone();
            if let StatementTree::CreateView(view) = &mut definition.tree {
                // Another view of its name may be on the search path.
                view.or_replace = false;
                // A rebuild is no restore, and checks the owners of the views that it reads.
                view.has_no_data = false;
            }
            if let StatementTree::Create(sink) = &mut definition.tree {
                sink.or_replace = false;
            }
            Binder {
                dependencies: DependencyNames::of(relation, self.catalog),
                ..Binder::new(&definition, self, &[], false)
            }
            .bind()
        })
    }
}

/// Binds one statement.
pub(crate) struct Binder<'a> {
    pub(crate) parsed: &'a ParsedStatement,
    pub(crate) context: BindContext<'a>,
    types: Vec<Option<DataType>>,
    /// The query of a view: no parameters, no system tables; sources are allowed.
    for_view: bool,
    /// Relations that were looked up.
    pub(crate) reads: RefCell<BTreeSet<eddyline_types::ObjectId>>,
    /// The statement is planned for EXPLAIN.
    pub is_explained: std::cell::Cell<bool>,
    /// The table whose hidden columns are visible: the one that FOR UPDATE locks.
    bare: std::cell::Cell<Option<eddyline_types::ObjectId>>,
    /// Queries with FOR UPDATE. Their rows are bound when the parameter types are final.
    locking: RefCell<Vec<sqlparser::ast::Query>>,
    /// Where the text names relations.
    mentions: RefCell<Vec<(sqlparser::tokenizer::Location, eddyline_types::ObjectId)>>,
    /// The view being expanded.
    viewing: Option<eddyline_types::ObjectId>,
    /// What names mean in the stored definition that is being bound.
    dependencies: DependencyNames,
    /// The user of the statement. Inside a view, `context.user` is the view's owner.
    invoker: &'a str,
    /// The depth of view expansion.
    expanding: usize,
    /// The time zone of the session or view; `None`: UTC.
    zone: Option<Arc<str>>,
}

impl<'a> Binder<'a> {
    pub(crate) fn new(
        parsed: &'a ParsedStatement,
        context: &BindContext<'a>,
        types: &[Option<DataType>],
        for_view: bool,
    ) -> Self {
        Binder {
            parsed,
            context: *context,
            types: types.to_vec(),
            for_view,
            reads: RefCell::default(),
            is_explained: false.into(),
            bare: std::cell::Cell::default(),
            locking: RefCell::default(),
            viewing: None,
            mentions: RefCell::default(),
            dependencies: DependencyNames::default(),
            invoker: context.user,
            expanding: 0,
            zone: context
                .settings
                .get("timezone")
                .and_then(|setting| eddyline_types::time_zone::label(setting)),
        }
    }

    /// Binds with another catalog: the one after some steps of this statement.
    fn in_catalog<'b>(&'b self, catalog: &'b eddyline_protocol::Catalog) -> Binder<'b> {
        Binder::new(self.parsed, &BindContext { catalog, ..self.context }, &self.types, false)
    }

    fn positions(&self) -> &Arc<TextPositions> {
        &self.parsed.positions
    }

    fn bind_create(&self, tree: &CreateTree) -> Result<BoundStatement> {
        match tree.kind {
            _ if tree.temporary => temporary::bind_table(self, tree),
            RelationKind::Table if tree.query.is_some() => create_as::bind(self, tree),
            _ if !tree.likes.is_empty() => ddl::like::bind(self, tree),
            _ => create::bind_relation(self, tree),
        }
    }

    pub(crate) fn bind(&self) -> Result<BoundStatement> {
        let bound = self.bind_tree()?;
        privileges::check(self, &bound)?;
        Ok(bound)
    }

    fn bind_tree(&self) -> Result<BoundStatement> {
        match &self.parsed.tree {
            StatementTree::Create(tree) => self.bind_create(tree),
            StatementTree::CreateView(tree) if tree.temporary => temporary::bind_view(self, tree),
            StatementTree::CreateView(tree) => create::bind_view(self, tree),
            StatementTree::Drop { kind, if_exists, names, cascade } => {
                drop::bind_drop(self, *kind, *if_exists, names, *cascade)
            }
            StatementTree::Show(tree) => show::bind_show(self, tree),
            StatementTree::Object(tree) => objects::bind_object(self, tree),
            StatementTree::Admin(command) => Ok(BoundStatement::Admin(command.clone())),
            StatementTree::Verify { view } => verify::bind_verify(self, view),
            StatementTree::Transaction(tree) => session::bind_transaction(self, tree),
            StatementTree::Database(tree) => ddl::databases::bind(self, tree),
            StatementTree::Explain { inner, analyze: false, json } => {
                crate::stream::explain::bind_explain(inner, &self.context, *json)
            }
            StatementTree::Explain { inner, analyze: true, .. } => {
                analyze::bind_analyze(inner, &self.context)
            }
            StatementTree::ExplainJob { name } => analyze::bind_analyze_job(self, name),
            StatementTree::Prepare { name, types, statement } => {
                let types = types
                    .iter()
                    .map(|of| Ok(self.declared_type("", of)?.data_type))
                    .collect::<Result<_>>()?;
                Ok(BoundStatement::Prepare {
                    name: name.clone(),
                    types,
                    statement: statement.clone(),
                })
            }
            StatementTree::Declare { name, query, options } => Ok(BoundStatement::Declare {
                name: name.clone(),
                query: Box::new(query::bind_select(self, query)?),
                options: *options,
            }),
            StatementTree::Fetch { name, motion, only_moves, timeout } => {
                let wait =
                    timeout.as_deref().map(|text| feed::duration("timeout", text)).transpose()?;
                Ok(BoundStatement::Fetch {
                    name: name.clone(),
                    motion: *motion,
                    only_moves: *only_moves,
                    wait,
                })
            }
            StatementTree::Subscribe(tree) => feed::bind_subscribe(self, tree),
            StatementTree::Close { name } => Ok(BoundStatement::Close { name: name.clone() }),
            StatementTree::Reset { name } => {
                Ok(BoundStatement::ResetVariable { name: name.clone() })
            }
            StatementTree::Nothing { tag } => Ok(BoundStatement::Nothing { tag }),
            StatementTree::Copy(tree) => copy::bind_copy(self, tree),
            StatementTree::Rows(tree) => bulk_insert::bind_rows(self, tree),
            StatementTree::Sql(statement) => self.bind_sql(statement),
        }
    }

    /// The stream plan of a CREATE MATERIALIZED VIEW or SINK; `None`: the statement has no query.
    pub(crate) fn stream_job(&self) -> Result<Option<crate::stream::StreamJob>> {
        create::stream_job(self)
    }

    pub(crate) fn failure(
        &self,
        error: datafusion::error::DataFusionError,
    ) -> eddyline_types::Error {
        eddyline_expr::errors::from_datafusion(error)
    }

    fn bind_sql(&self, statement: &Statement) -> Result<BoundStatement> {
        match statement {
            Statement::Query(query) if !dml::modifies(query) => {
                Ok(BoundStatement::Query(Box::new(query::client::bind_query(self, query)?)))
            }
            Statement::Query(_)
            | Statement::Insert(_)
            | Statement::Update(_)
            | Statement::Delete(_)
            | Statement::Merge(_) => dml::bind_modifying(self, statement),
            other => session::bind_session(self, other),
        }
    }
}
