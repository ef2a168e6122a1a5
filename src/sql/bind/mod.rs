//! Trees to statements: names are looked up, types settled, plans made.
//!
//! Everything is a function of the tree and the [`BindContext`]: binding the same statement against the same catalog gives the same result.

mod aggregates;
mod alter;
mod alter_checks;
mod analyze;
mod client;
mod comments;
mod conflict;
mod copy;
mod create;
pub(crate) mod distinct;
mod dml;
mod drop;
mod failure;
mod feed;
mod forms;
mod frames;
mod functions;
mod index;
mod keys;
mod lookup;
mod merged;
mod multiset;
mod names;
mod objects;
mod one_row;
mod operators;
mod origin;
mod output;
mod parameters;
mod past;
mod query;
mod recursive;
mod rename;
mod replace;
mod rewrite;
mod rights;
mod roles;
mod rows;
mod secrets;
mod sequences;
mod series;
mod session;
mod short;
mod show;
mod steps;
mod temporary;
mod ties;
mod types;
mod typing;
mod verify;

pub(crate) use dml::parse_expr as parse_stored_expr;
pub(crate) use failure::Failure;
pub(crate) use names::options as planner_options;
pub(crate) use output::shown;
pub(crate) use query::Planned;
pub use replace::{with_readers, without};
pub use secrets::without_secrets;

use crate::parse::{CreateTree, Positions, Tree, on_big_stack};
use crate::statement::{BindContext, Bound, Parsed};
use arrow::datatypes::DataType;
use eddyline_protocol::RelationKind;
use eddyline_types::Result;
use sqlparser::ast::Statement;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Binds a statement. `types` are types of `$1`, `$2`, ... as far as the client gave them.
pub fn bind(parsed: &Parsed, context: &BindContext<'_>, types: &[Option<DataType>]) -> Result<Bound> {
    on_big_stack(|| Binder::new(parsed, context, types, false).bind())
}

/// Binds one statement.
pub(crate) struct Binder<'a> {
    pub(crate) parsed: &'a Parsed,
    pub(crate) context: BindContext<'a>,
    types: Vec<Option<DataType>>,
    /// The query of a view: no parameters, no system tables; sources are allowed.
    for_view: bool,
    /// Relations that were looked up.
    reads: RefCell<BTreeSet<eddyline_types::ObjectId>>,
    /// The table whose hidden columns are visible: the target of UPDATE and DELETE.
    bare: RefCell<Option<eddyline_types::ObjectId>>,
    /// A table of which rows are deleted without a look at them.
    unread: std::cell::Cell<Option<eddyline_types::ObjectId>>,
    /// The view whose query this is: it knows tables as they were when it was created.
    viewing: Option<eddyline_types::ObjectId>,
    /// How deep calls of functions are in the bodies of others.
    inlining: std::cell::Cell<usize>,
    /// Views that are being expanded, to a limit.
    expanding: usize,
    /// The query has grouping sets, to which the planner would add the columns that a primary key decides.
    hides_keys: std::cell::Cell<bool>,
}

impl<'a> Binder<'a> {
    pub(crate) fn new(parsed: &'a Parsed, context: &BindContext<'a>, types: &[Option<DataType>], for_view: bool) -> Self {
        Binder {
            parsed,
            context: *context,
            types: types.to_vec(),
            for_view,
            reads: RefCell::default(),
            bare: RefCell::default(),
            unread: std::cell::Cell::default(),
            viewing: None,
            inlining: std::cell::Cell::default(),
            expanding: 0,
            hides_keys: std::cell::Cell::default(),
        }
    }

    fn positions(&self) -> &Arc<Positions> {
        &self.parsed.positions
    }

    fn bind_create(&self, tree: &CreateTree) -> Result<Bound> {
        match tree.kind {
            _ if tree.temporary => temporary::bind_table(self, tree),
            RelationKind::Table if tree.query.is_some() => steps::create_as(self, tree),
            _ => create::bind_relation(self, tree),
        }
    }

    pub(crate) fn bind(&self) -> Result<Bound> {
        let bound = self.bind_tree()?;
        rights::check(self, &bound)?;
        Ok(bound)
    }

    fn bind_tree(&self) -> Result<Bound> {
        match &self.parsed.tree {
            Tree::Create(tree) => self.bind_create(tree),
            Tree::CreateView(tree) => create::bind_view(self, tree),
            Tree::Drop { kind, if_exists, names, cascade } => drop::bind_drop(self, *kind, *if_exists, names, *cascade),
            Tree::Show(tree) => show::bind_show(self, tree),
            Tree::Object(tree) => objects::bind_object(self, tree),
            Tree::Flush => Ok(Bound::Flush),
            Tree::CancelJobs(jobs) => Ok(Bound::CancelJobs(jobs.iter().map(|job| eddyline_types::ObjectId(*job)).collect())),
            Tree::Wait => Ok(Bound::Wait),
            Tree::Recover => Ok(Bound::Recover),
            Tree::VerifyStore => Ok(Bound::VerifyStore),
            Tree::Compact => Ok(Bound::Compact),
            Tree::Verify { view } => verify::bind_verify(self, view),
            Tree::AccessMode { variable, read_only } => {
                Ok(Bound::SetVariable { name: (*variable).to_owned(), value: Some(read_only.to_string()), local: false })
            }
            Tree::Begin { read_only } => Ok(Bound::Begin { read_only: *read_only }),
            Tree::Explain { inner, analyze: false, json } => crate::stream::explain::bind_explain(inner, &self.context, *json),
            Tree::Explain { inner, analyze: true, .. } => analyze::bind_analyze(inner, &self.context),
            Tree::ExplainJob { name } => analyze::bind_analyze_job(self, name),
            Tree::Prepare { name, types, statement } => {
                let types = types.iter().map(types::arrow_type).collect::<Result<_>>()?;
                Ok(Bound::Prepare { name: name.clone(), types, statement: statement.clone() })
            }
            Tree::Declare { name, query, options } => {
                Ok(Bound::Declare { name: name.clone(), query: Box::new(query::bind_select(self, query)?), options: *options })
            }
            Tree::Fetch { name, motion, only_moves, timeout } => {
                let wait = timeout.as_deref().map(|text| feed::duration("timeout", text)).transpose()?;
                Ok(Bound::Fetch { name: name.clone(), motion: *motion, only_moves: *only_moves, wait })
            }
            Tree::Subscribe(tree) => feed::bind_subscribe(self, tree),
            Tree::Close { name } => Ok(Bound::Close { name: name.clone() }),
            Tree::Reset { name } => Ok(Bound::ResetVariable { name: name.clone() }),
            Tree::Nothing { tag } => Ok(Bound::Nothing { tag }),
            Tree::Copy(tree) => copy::bind_copy(self, tree),
            Tree::Rows(tree) => rows::bind_rows(self, tree),
            Tree::Sql(statement) => self.bind_sql(statement),
        }
    }

    /// The stream plan of a CREATE MATERIALIZED VIEW or SINK; `None`: the statement has no query.
    pub(crate) fn stream_job(&self) -> Result<Option<crate::stream::StreamJob>> {
        create::stream_job(self)
    }

    /// An expression over a schema, cast to a column's type.
    pub(crate) fn assigned(
        &self,
        expr: &sqlparser::ast::Expr,
        schema: &datafusion::common::DFSchema,
        column: &eddyline_protocol::ColumnDef,
    ) -> Result<datafusion::logical_expr::Expr> {
        dml::assign(self, self.expr_over(expr, schema)?, schema, column)
    }

    fn bind_sql(&self, statement: &Statement) -> Result<Bound> {
        match statement {
            Statement::Query(query) => Ok(Bound::Query(Box::new(client::bind_query(self, query)?))),
            Statement::Insert(insert) => dml::bind_insert(self, insert),
            Statement::Update(update) => dml::bind_update(self, update),
            Statement::Delete(delete) => dml::bind_delete(self, delete),
            other => session::bind_session(self, other),
        }
    }
}
