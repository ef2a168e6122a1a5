//! CREATE INDEX: a copy of a table that is kept in another order. Queries with an equality on its first columns read it in the table's place.

use super::create;
use crate::bind::names::quoted;
use crate::bind::{Binder, dml};
use crate::parse::IndexTree;
use crate::statement::{Bound, CreateRelation};
use crate::stream;
use eddyline_protocol::catalog::Index;
use eddyline_protocol::{Relation, RelationKind};
use eddyline_types::{Error, Result, SqlState};
use sqlparser::ast::{Ident, ObjectName, ObjectNamePart, Spanned};

/// The statement that creates an index, whatever the search path.
pub(crate) fn definition(index: &Relation, of: &Index, table: &Relation) -> String {
    let columns: Vec<String> = of.columns.iter().map(|c| quoted(&table.columns[*c].name)).collect();
    let (schema, name) = (quoted(&table.schema_name), quoted(&index.name));
    format!("CREATE INDEX {name} ON {schema}.{} ({})", quoted(&table.name), columns.join(", "))
}

pub(crate) fn bind_index(binder: &Binder<'_>, tree: &IndexTree) -> Result<Bound> {
    let table = binder.relation(&tree.table)?;
    let at_table = |e: Error| e.with_position(binder.positions().of_location(tree.table.span().start));
    if !matches!(table.kind, RelationKind::Table | RelationKind::MaterializedView) {
        let message = format!("cannot create index on relation \"{}\"", table.name);
        let detail = format!("This operation is not supported for {}s.", table.kind.name());
        return Err(at_table(Error::user(SqlState::WRONG_OBJECT_TYPE, message).with_detail(detail)));
    }
    if table.key.is_empty() {
        let message = format!("\"{}\" has rows that may repeat, which cannot be indexed", table.name);
        return Err(at_table(Error::unsupported(message).with_hint("Let its query GROUP BY a key, or use SELECT DISTINCT.")));
    }
    let mut columns: Vec<usize> = Vec::new();
    for column in &tree.columns {
        let at = |e: Error| e.with_position(column.position);
        let position = dml::visible_column(&table, &column.name).map_err(at)?;
        if !create::is_key_type(&table.columns[position].data_type) {
            return Err(at(Error::unsupported(format!("column \"{}\" has a type that cannot be in an index", column.name))));
        }
        if !columns.contains(&position) {
            columns.push(position);
        }
    }
    // An index is where its table is.
    let is_taken = |name: &str| binder.context.catalog.find_any(&table.schema_name, name).is_some();
    let name = match &tree.name {
        Some(name) => name.name.clone(),
        None => {
            let all: Vec<&str> = tree.columns.iter().map(|c| c.name.as_str()).collect();
            super::sequences::free_name(&table.name, &all.join("_"), "idx", is_taken)
        }
    };
    let part = |name: &str| ObjectNamePart::Identifier(Ident::with_quote('"', name));
    let place = ObjectName(vec![part(&table.schema_name), part(&name)]);
    let mut index = match binder.new_named(&place, RelationKind::Index, tree.if_not_exists)? {
        Ok(relation) => relation,
        Err(taken) => return Ok(taken),
    };
    let of = Index { table: table.id, columns };
    let graph = stream::table::plan_index(&index, &table, &of.columns)?;
    index.columns = table
        .columns
        .iter()
        .map(|c| eddyline_protocol::ColumnDef {
            hidden: c.hidden,
            nullable: c.nullable,
            ..eddyline_protocol::ColumnDef::new(&c.name, c.data_type.clone())
        })
        .collect();
    index.key = of.columns.iter().copied().chain(table.key.iter().copied().filter(|k| !of.columns.contains(k))).collect();
    index.append_only = table.append_only;
    index.table = Some(stream::MAIN_TABLE);
    index.depends_on = vec![table.id];
    index.definition = definition(&index, &of, &table);
    index.index = Some(of);
    let if_not_exists = tree.if_not_exists;
    let create =
        CreateRelation { relation: index, graph: Some(graph), exists: false, if_not_exists, notices: Vec::new(), sequences: Vec::new() };
    Ok(Bound::CreateRelation(Box::new(create)))
}
