//! CREATE DATABASE and DROP DATABASE.

use eddyline_protocol::catalog::CatalogChange;
use eddyline_protocol::database::DEFAULT_DATABASE;
use eddyline_protocol::resource_group::{GroupChange, GroupMember};
use eddyline_protocol::role::ROOT;
use eddyline_sql::bind::Binder;
use eddyline_sql::parse::DatabaseTree;
use eddyline_sql::statement::{BoundStatement, DdlStatement};
use eddyline_types::{Error, Result, SqlState};

pub(crate) fn bind(binder: &Binder<'_>, tree: &DatabaseTree) -> Result<BoundStatement> {
    let catalog = binder.context.catalog;
    let skipped = |tag: &str, notice: String| {
        Ok(DdlStatement { notices: vec![notice], ..DdlStatement::new(tag, Vec::new()) }.into())
    };
    match tree {
        DatabaseTree::Create { name, if_not_exists: true, .. } if catalog.has_database(name) => {
            skipped("CREATE DATABASE", format!("database \"{name}\" already exists, skipping"))
        }
        DatabaseTree::Create { owner: Some(owner), .. }
            if owner != ROOT
                && owner != binder.context.user
                && !catalog.roles.contains_key(owner) =>
        {
            Err(Error::user(SqlState::UNDEFINED_OBJECT, format!("role \"{owner}\" does not exist")))
        }
        DatabaseTree::Create { name, owner, resource_group, .. } => {
            let owner = owner.clone().unwrap_or_else(|| binder.context.user.to_owned());
            let create = CatalogChange::CreateDatabase { name: name.clone(), owner };
            let member = GroupMember::Database(name.clone());
            let assign = super::resource_groups::assignment(member, resource_group.as_deref());
            let change = match assign {
                GroupChange::Assign(_, None) => create,
                assign => CatalogChange::Batch(vec![create, CatalogChange::Group(assign)]),
            };
            Ok(DdlStatement::of_change("CREATE DATABASE", change, false).into())
        }
        DatabaseTree::Drop { name, .. } if name == binder.context.database => {
            Err(Error::user(SqlState::OBJECT_IN_USE, "cannot drop the currently open database"))
        }
        DatabaseTree::Drop { name, .. } if name == DEFAULT_DATABASE => Err(Error::user(
            SqlState::DEPENDENT_OBJECTS,
            format!("cannot drop database {name} because it is required by the database system"),
        )),
        DatabaseTree::Drop { name, is_forced, .. } if catalog.has_database(name) => {
            Ok(BoundStatement::DropDatabase { name: name.clone(), is_forced: *is_forced })
        }
        DatabaseTree::Drop { name, if_exists: true, .. } => {
            skipped("DROP DATABASE", format!("database \"{name}\" does not exist, skipping"))
        }
        DatabaseTree::Drop { name, .. } => Err(Error::user(
            SqlState::INVALID_CATALOG_NAME,
            format!("database \"{name}\" does not exist"),
        )),
    }
}
