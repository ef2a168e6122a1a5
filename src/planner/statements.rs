//! The entry points: each kind of statement goes to its binder.

use crate::ddl::{
    create, create_as, databases, drop, functions, like, objects, schemas, temporary, truncate,
    user_types,
};
use crate::{analyze, show};
use eddyline_protocol::RelationKind;
use eddyline_sql::bind::dml::{self, bulk_insert, copy};
use eddyline_sql::bind::utility::{feed, session, verify};
use eddyline_sql::bind::{Binder, DependencyNames, privileges, query};
use eddyline_sql::parse::{CreateTree, StatementTree, on_big_stack};
use eddyline_sql::statement::{BindContext, BoundStatement, ParsedStatement};
use eddyline_types::Result;
use eddyline_types::sql_types::UnmodifiedType;
use sqlparser::ast::{ObjectType, Statement};

/// Binds a statement. `types` are types of `$1`, `$2`, ... as far as the client gave them.
pub fn bind(
    parsed: &ParsedStatement,
    context: &BindContext<'_>,
    types: &[Option<UnmodifiedType>],
) -> Result<BoundStatement> {
    on_big_stack(|| bind_checked(&Binder::new(parsed, context, types, false)))
}

/// Binds the definition of a relation that is rebuilt. Its names mean its bound inputs.
pub fn rebind(
    context: &BindContext<'_>,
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
        let dependencies = DependencyNames::of(relation, context.catalog);
        bind_checked(&Binder::new(&definition, context, &[], false).with_dependencies(dependencies))
    })
}

/// Binds a statement, and checks its privileges.
pub(crate) fn bind_checked(binder: &Binder<'_>) -> Result<BoundStatement> {
    let bound = bind_tree(binder)?;
    privileges::check(binder, &bound)?;
    Ok(bound)
}

fn bind_tree(binder: &Binder<'_>) -> Result<BoundStatement> {
    match &binder.parsed.tree {
        StatementTree::Create(tree) => bind_create(binder, tree),
        StatementTree::CreateView(tree) if tree.temporary => temporary::bind_view(binder, tree),
        StatementTree::CreateView(tree) => create::bind_view(binder, tree),
        StatementTree::Drop { kind, if_exists, names, cascade } => {
            drop::bind_drop(binder, *kind, *if_exists, names, *cascade)
        }
        StatementTree::Show(tree) => show::bind_show(binder, tree),
        StatementTree::Object(tree) => objects::bind_object(binder, tree),
        StatementTree::Admin(command) => Ok(BoundStatement::Admin(command.clone())),
        StatementTree::Verify { view } => verify::bind_verify(binder, view),
        StatementTree::VerifySink { sink, repairs } => {
            verify::bind_verify_sink(binder, sink, *repairs)
        }
        StatementTree::Transaction(tree) => session::bind_transaction(binder, tree),
        StatementTree::Database(tree) => databases::bind(binder, tree),
        StatementTree::Explain { inner, analyze: false, json } => {
            crate::stream::explain::bind_explain(inner, &binder.context, *json)
        }
        StatementTree::Explain { inner, analyze: true, .. } => {
            analyze::bind_analyze(inner, &binder.context)
        }
        StatementTree::ExplainJob { name } => analyze::bind_analyze_job(binder, name),
        StatementTree::Prepare { name, types, statement } => {
            let types = types
                .iter()
                .map(|of| Ok(binder.declared_type("", of)?.ty.unmodified()))
                .collect::<Result<_>>()?;
            Ok(BoundStatement::Prepare { name: name.clone(), types, statement: statement.clone() })
        }
        StatementTree::Declare { name, query, options } => Ok(BoundStatement::Declare {
            name: name.clone(),
            query: Box::new(query::bind_select(binder, query)?),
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
        StatementTree::Subscribe(tree) => feed::bind_subscribe(binder, tree),
        StatementTree::Close { name } => Ok(BoundStatement::Close { name: name.clone() }),
        StatementTree::Reset { name } => Ok(BoundStatement::ResetVariable { name: name.clone() }),
        StatementTree::Nothing { tag } => Ok(BoundStatement::Nothing { tag }),
        StatementTree::Copy(tree) => copy::bind_copy(binder, tree),
        StatementTree::Rows(tree) => bulk_insert::bind_rows(binder, tree),
        StatementTree::ParameterRows(tree) => bulk_insert::bind_parameter_rows(binder, tree),
        StatementTree::Sql(statement) => bind_sql(binder, statement),
    }
}

pub(crate) fn bind_create(binder: &Binder<'_>, tree: &CreateTree) -> Result<BoundStatement> {
    match tree.kind {
        _ if tree.temporary => temporary::bind_table(binder, tree),
        RelationKind::Table if tree.query.is_some() => create_as::bind(binder, tree),
        _ if !tree.likes.is_empty() => like::bind(binder, tree),
        _ => create::bind_relation(binder, tree),
    }
}

fn bind_sql(binder: &Binder<'_>, statement: &Statement) -> Result<BoundStatement> {
    match statement {
        Statement::Query(query) if !dml::has_steps(query) => {
            Ok(BoundStatement::Query(Box::new(query::client::bind_query(binder, query)?)))
        }
        Statement::Query(_)
        | Statement::Insert(_)
        | Statement::Update(_)
        | Statement::Delete(_)
        | Statement::Merge(_) => dml::bind_modifying(binder, statement),
        Statement::CreateSchema { schema_name, if_not_exists, or_replace: false, .. } => {
            schemas::bind_create(binder, schema_name, *if_not_exists)
        }
        Statement::Drop { object_type: ObjectType::Schema, names, if_exists, cascade, .. } => {
            schemas::bind_drop(binder, names, *if_exists, *cascade)
        }
        Statement::CreateType { name, representation } => {
            user_types::bind_create(binder, name, representation.as_ref())
        }
        Statement::AlterType(alter) => user_types::bind_alter(binder, alter),
        Statement::CreateFunction(create) => functions::bind_create(binder, create),
        Statement::DropFunction(drop) => functions::bind_drop(binder, drop),
        Statement::Truncate(statement) => truncate::bind(binder, statement),
        other => session::bind_session(binder, other),
    }
}
