//! TRUNCATE: deletes all rows of tables that no other table references.

use eddyline_protocol::Relation;
use eddyline_protocol::catalog::CatalogChange;
use eddyline_protocol::sequence::Sequence;
use eddyline_sql::bind::{Binder, dml};
use eddyline_sql::statement::{BoundStatement, DdlStatement, DdlStep, NEW_RELATION};
use eddyline_types::{Error, Result};
use sqlparser::ast;
use std::sync::Arc;

pub(crate) fn bind(binder: &Binder<'_>, truncate: &ast::Truncate) -> Result<BoundStatement> {
    let catalog = binder.context.catalog;
    let mut tables: Vec<Arc<Relation>> = truncate
        .table_names
        .iter()
        .map(|t| binder.target(&t.name, "truncate"))
        .collect::<Result<_>>()?;
    let mut notices = Vec::new();
    let unlisted = |tables: &[Arc<Relation>]| {
        let is_unlisted = |child: &Relation| tables.iter().all(|table| table.id != child.id);
        tables.iter().find_map(|table| {
            Some((
                catalog.referencing(table.id).find(|(child, _)| is_unlisted(child))?.0,
                table.clone(),
            ))
        })
    };
    while let Some((child, parent)) = unlisted(&tables) {
        if !matches!(truncate.cascade, Some(ast::CascadeOption::Cascade)) {
            return Err(Error::unsupported(
                "cannot truncate a table referenced in a foreign key constraint",
            )
            .with_detail(format!("Table \"{}\" references \"{}\".", child.name, parent.name))
            .with_hint(format!(
                "Truncate table \"{}\" at the same time, or use TRUNCATE ... CASCADE.",
                child.name
            )));
        }
        notices.push(format!("truncate cascades to table \"{}\"", child.name));
        tables.push(child.clone());
    }
    tables.sort_by_key(|table| table.id);
    tables.dedup_by_key(|table| table.id);
    let mut steps: Vec<DdlStep> = tables.iter().map(|table| DdlStep::Lock(table.id)).collect();
    for table in &tables {
        // A connector's offsets and a sink's position belong to the table.
        let is_replaceable = table.spec().is_none()
            && catalog.dependents(table.id).all(|sink| sink.target_table() != Some(table.id));
        let empty = Relation {
            id: NEW_RELATION,
            table: Some(crate::stream::MAIN_TABLE),
            ..Relation::clone(table)
        };
        let graph =
            is_replaceable.then(|| crate::stream::table::plan_table(binder, &empty).ok()).flatten();
        steps.push(DdlStep::Clear(Box::new(dml::delete_all(binder, table)?), graph.map(Box::new)));
        if !matches!(truncate.identity, Some(ast::TruncateIdentityOption::Restart)) {
            continue;
        }
        for (id, from) in catalog
            .relations
            .values()
            .filter(|r| r.owning_table() == Some(table.id))
            .filter_map(|r| Some((r.id, r.sequence().cloned()?)))
        {
            let to =
                Box::new(Sequence { next: Some(from.start), is_called: false, ..from.clone() });
            steps.push(DdlStep::Change(CatalogChange::SetSequence {
                relation: id,
                from: Box::new(from),
                to,
            }));
        }
    }
    // A replacement gives sequences another owner.
    steps.sort_by_key(|step| matches!(step, DdlStep::Clear(..)));
    Ok(DdlStatement { notices, ..DdlStatement::new("TRUNCATE TABLE", steps) }.into())
}
