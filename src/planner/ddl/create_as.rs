//! CREATE TABLE AS: a table with the columns of a query, then its rows.

use super::create;
use super::type_names;
use eddyline_protocol::{ColumnDef, RelationBody};
use eddyline_sql::bind::Binder;
use eddyline_sql::bind::names::quoted;
use eddyline_sql::parse::CreateTree;
use eddyline_sql::statement::{BoundStatement, DdlStatement, DdlStep, TableLoad};
use eddyline_types::sql_types::UnmodifiedType;
use eddyline_types::{Error, Result, SqlState};

pub(crate) fn bind(binder: &Binder<'_>, tree: &CreateTree) -> Result<BoundStatement> {
    let Some((query, _)) = &tree.query else {
        return Err(Error::internal("CREATE TABLE AS without a query"));
    };
    if !tree.columns.is_empty()
        || !tree.likes.is_empty()
        || !tree.constraints.is_empty()
        || tree.options.contains_key("connector")
    {
        return Err(Error::unsupported(
            "CREATE TABLE AS with column definitions or a connector is not supported",
        ));
    }
    let mut relation = match create::new_named(
        binder,
        &tree.name,
        || Ok(RelationBody::Table(None)),
        tree.if_not_exists,
    )? {
        Ok(relation) => relation,
        Err(existing) => return Ok(existing),
    };
    let planned = binder.plan_query(query)?;
    for column in &planned.types {
        create::check_column_name(&column.name)?;
        if relation.columns.iter().any(|other| other.name == column.name) {
            return Err(Error::user(
                SqlState::DUPLICATE_COLUMN,
                format!("column \"{}\" specified more than once", column.name),
            ));
        }
        // Normalize the type to that of a column declared with the same type name.
        let declared = binder.declared_type(&column.name, &type_names::type_of(binder, column)?)?;
        relation.columns.push(ColumnDef { nullable: true, ..declared });
    }
    let items = relation.columns.iter().map(|c| {
        Ok(format!("{} {}", quoted(&c.name), type_names::printed(binder.context.catalog, &c.ty)?))
    });
    relation.definition =
        format!("CREATE TABLE {} ({})", tree.name, items.collect::<Result<Vec<_>>>()?.join(", "));
    let parameters = UnmodifiedType::storage_of(&planned.parameters);
    let load =
        TableLoad { reads: binder.reads.borrow().iter().copied().collect(), rows: planned.bound() };
    let mut steps = create::finish_table(binder, tree, relation)?.into_steps();
    steps.extend((!tree.has_no_data).then(|| DdlStep::Load(Box::new(load))));
    Ok(DdlStatement {
        parameters,
        ..DdlStatement::new(if tree.has_no_data { "CREATE TABLE AS" } else { "SELECT" }, steps)
    }
    .into())
}
