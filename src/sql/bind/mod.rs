//! The binder: resolves names, infers types and plans statements.
//!
//! Everything is a function of the tree and the [`BindContext`]: binding the same statement against
//! the same catalog gives the same result.
//!
//! [`query`] and [`expr`] bind queries and expressions for all statements. [`dml`] and [`utility`]
//! hold writes and session statements. DDL is in `eddyline-planner`.

pub mod column_values;
pub mod connections;
pub mod declared_types;
pub mod dml;
pub mod expr;
pub mod immutability;
pub mod names;
pub mod options;
mod output;
pub mod privileges;
pub mod qualify;
pub mod query;
pub mod references;
pub mod stored_names;
pub mod time_zone;
pub mod types;
pub mod user_functions;
pub mod utility;

pub use dml::parse_expr as parse_stored_expr;
pub(crate) use expr::{check_collation, pack, unpack};
pub use output::{shown, without_marks};
pub use query::{PlannedQuery, plans};
pub use stored_names::DependencyNames;

use crate::parse::TextPositions;
use crate::statement::{BindContext, ParsedStatement};
use eddyline_types::sql_types::UnmodifiedType;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::Arc;

impl BindContext<'_> {
    /// Whether statistics may change the written order of joins.
    pub fn orders_joins(&self) -> bool {
        self.settings.get("join_collapse_limit").is_none_or(|limit| limit != "1")
    }
}

/// Binds one statement.
pub struct Binder<'a> {
    pub parsed: &'a ParsedStatement,
    pub context: BindContext<'a>,
    types: Vec<Option<UnmodifiedType>>,
    /// The query of a view: no parameters, no system tables; sources are allowed.
    for_view: bool,
    /// Relations that were looked up.
    pub reads: RefCell<BTreeSet<eddyline_types::ObjectId>>,
    /// The statement is planned for EXPLAIN.
    pub is_explained: std::cell::Cell<bool>,
    /// The table whose hidden columns are visible: the one that FOR UPDATE locks.
    bare: std::cell::Cell<Option<eddyline_types::ObjectId>>,
    /// Queries with FOR UPDATE. Their rows are bound when the parameter types are final.
    locking: RefCell<Vec<sqlparser::ast::Query>>,
    /// Where the text names relations.
    pub mentions: RefCell<Vec<(sqlparser::tokenizer::Location, eddyline_types::ObjectId)>>,
    /// The view being expanded.
    viewing: Option<eddyline_types::ObjectId>,
    /// What names mean in the stored definition that is being bound.
    pub dependencies: DependencyNames,
    /// The user of the statement. Inside a view, `context.user` is the view's owner.
    invoker: &'a str,
    /// The depth of view expansion.
    expanding: usize,
    /// The time zone of the session or view; `None`: UTC.
    pub zone: Option<Arc<str>>,
}

impl<'a> Binder<'a> {
    pub fn new(
        parsed: &'a ParsedStatement,
        context: &BindContext<'a>,
        types: &[Option<UnmodifiedType>],
        for_view: bool,
    ) -> Self {
        // The OID that a client has given may not be that of a type here.
        let defined = |of| context.catalog.column_type(of).ok().map(|ty| ty.unmodified());
        Binder {
            parsed,
            context: *context,
            types: types.iter().map(|of| of.as_ref().and_then(defined)).collect(),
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

    /// For a stored definition, whose names mean these relations.
    pub fn with_dependencies(self, dependencies: DependencyNames) -> Self {
        Binder { dependencies, ..self }
    }

    /// For a definition with its own time zone; `None`: UTC.
    pub fn in_zone(self, zone: Option<Arc<str>>) -> Self {
        Binder { zone, ..self }
    }

    /// Binds with another catalog: the one after some steps of this statement.
    pub fn in_catalog<'b>(&'b self, catalog: &'b eddyline_protocol::Catalog) -> Binder<'b> {
        Binder::new(self.parsed, &BindContext { catalog, ..self.context }, &self.types, false)
    }

    pub fn positions(&self) -> &Arc<TextPositions> {
        &self.parsed.positions
    }

    pub fn failure(&self, error: datafusion::error::DataFusionError) -> eddyline_types::Error {
        eddyline_expr::errors::from_datafusion(error)
    }
}
