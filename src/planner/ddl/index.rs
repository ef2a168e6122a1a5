//! CREATE INDEX. An index on columns is a copy of its table in another order, which queries read in
//! the table's place. An expression or partial index holds its keys and the table's key.

use super::sequences::free_name;
use super::{constraints, create, index_methods};
use crate::stream;
use eddyline_protocol::catalog::IndexDef;
use eddyline_protocol::constraint::{IndexDetails, IndexKey, IndexMethod, KeyPart};
use eddyline_protocol::privileges::{Privilege, PrivilegeObject};
use eddyline_protocol::{Catalog, ColumnDef, Relation, RelationBody, RelationKind};
use eddyline_sql::bind::names::{QualifiedName, folded};
use eddyline_sql::bind::{Binder, dml};
use eddyline_sql::parse::{IndexKeyTree, IndexTree};
use eddyline_sql::statement::{
    BoundStatement, CreateRelation, DdlStatement, DdlStep, NEW_RELATION,
};
use eddyline_types::{Error, Result, SqlState};
use sqlparser::ast::{self, Spanned};
use std::sync::Arc;

pub(crate) fn bind_index(binder: &Binder<'_>, tree: &IndexTree) -> Result<BoundStatement> {
    let table = binder.relation(&tree.table)?;
    let at_table =
        |e: Error| e.with_position(binder.positions().of_location(tree.table.span().start));
    if !matches!(table.kind(), RelationKind::Table | RelationKind::MaterializedView) {
        let message = format!("cannot create index on relation \"{}\"", table.name);
        let detail = format!("This operation is not supported for {}s.", table.kind().name());
        return Err(at_table(
            Error::user(SqlState::WRONG_OBJECT_TYPE, message).with_detail(detail),
        ));
    }
    if table.key.is_empty() {
        let message =
            format!("\"{}\" cannot be indexed because it may contain duplicate rows", table.name);
        return Err(at_table(
            Error::unsupported(message)
                .with_hint("Let its query GROUP BY a key, or use SELECT DISTINCT."),
        ));
    }
    binder
        .check_privilege(Privilege::Create, &PrivilegeObject::Schema(table.schema_name.clone()))?;
    let existing = tree
        .name
        .as_ref()
        .and_then(|name| binder.context.catalog.find_any(&table.schema_name, name));
    if let Some(existing) = existing.filter(|_| tree.if_not_exists) {
        return Ok(create::taken(existing));
    }
    let index = declared(binder, &table, tree, &[])?;
    if tree.is_unique {
        return Ok(DdlStatement::new(
            "CREATE INDEX",
            vec![DdlStep::Lock(table.id), DdlStep::CreateIndex(Box::new(index))],
        )
        .into());
    }
    let notices = index_methods::notice(tree, &index).into_iter().collect();
    Ok(BoundStatement::CreateRelation(Box::new(CreateRelation {
        if_not_exists: tree.if_not_exists,
        notices,
        ..plan_index(&index, &table)?
    })))
}

/// The indexes that a table has after some steps.
pub(super) fn indexes_after<'a>(
    catalog: &'a Catalog,
    table: &'a Relation,
    steps: &'a [DdlStep],
) -> impl Iterator<Item = &'a Relation> {
    let is_dropped = |id| {
        steps
            .iter()
            .any(|step| matches!(step, DdlStep::Drop { relations, .. } if relations.contains(&id)))
    };
    let new = steps.iter().filter_map(|step| {
        if let DdlStep::CreateIndex(index) = step { Some(index.as_ref()) } else { None }
    });
    let kept = catalog
        .all_indexes(table.id)
        .map(|(index, _)| index.as_ref())
        .filter(move |index| !is_dropped(index.id));
    kept.chain(new.filter(|index| index.depends_on == [table.id]))
}

/// An index without columns and plan; `steps`: those of the statement so far.
pub(super) fn declared(
    binder: &Binder<'_>,
    table: &Relation,
    tree: &IndexTree,
    steps: &[DdlStep],
) -> Result<Relation> {
    let catalog = binder.context.catalog;
    if tree.is_unique {
        constraints::check_enforceable(catalog, table, "UNIQUE")?;
    }
    let bind = |key: &IndexKeyTree| {
        bind_key(binder, table, key, tree.method.is_none())
            .map_err(|e| e.with_position(key.position))
    };
    let mut keys = tree.keys.iter().map(bind).collect::<Result<Vec<_>>>()?;
    let method = index_methods::bind(table, tree, &mut keys)?;
    let predicate = tree
        .predicate
        .as_ref()
        .map(|condition| dml::row_condition(binder, table, condition, "WHERE"))
        .transpose()?;
    let included = tree
        .included
        .iter()
        .map(|column| dml::visible_column(table, &column.name))
        .collect::<Result<_>>()?;
    let mut columns: Vec<usize> = Vec::new();
    if method == IndexMethod::Btree
        && predicate.is_none()
        && keys.iter().all(|key| key.value.column().is_some())
    {
        keys.iter()
            .filter_map(|key| key.value.column())
            .for_each(|column| columns.extend((!columns.contains(&column)).then_some(column)));
    }
    if method != IndexMethod::Btree && table.time.retention_seconds.is_some() {
        return Err(Error::unsupported(format!(
            "index access method \"{}\" is not supported with a retention period",
            method.name()
        )));
    }
    if method == IndexMethod::Btree && columns.is_empty() && table.time != Default::default() {
        return Err(Error::unsupported(
            "an expression or partial index is not supported with a watermark or a retention \
             period",
        ));
    }
    let is_own = |relation: &Relation| relation.index().is_some_and(|of| of.table == table.id);
    let is_taken = |name: &str| {
        catalog.find_any(&table.schema_name, name).is_some_and(|other| !is_own(other))
            || indexes_after(catalog, table, steps).any(|index| index.name == name)
            || table.has_primary_key() && table.key_name() == name
    };
    if let Some(name) = tree.name.as_ref().filter(|name| is_taken(name)) {
        return Err(Error::user(
            SqlState::DUPLICATE_TABLE,
            format!("relation \"{name}\" already exists"),
        ));
    }
    let name = tree.name.clone().unwrap_or_else(|| {
        let parts: Vec<String> = tree.keys.iter().map(|key| key_name(&key.value)).collect();
        free_name(
            &table.name,
            &parts.join("_"),
            if tree.constraint.is_some() { "key" } else { "idx" },
            is_taken,
        )
    });
    let is_plain = keys.iter().cloned().eq(columns.iter().copied().map(IndexKey::of_column));
    let IndexTree { is_unique, are_nulls_equal, constraint, .. } = *tree;
    let details = IndexDetails {
        keys: if is_plain { Vec::new() } else { keys },
        included,
        predicate,
        is_unique,
        are_nulls_equal,
        constraint,
        method,
    };
    // An index is in its table's schema.
    let index = create::new_relation(
        binder,
        QualifiedName { schema: Some(table.schema_name.clone()), name },
        RelationBody::Index(IndexDef { table: table.id, columns, details }),
    );
    Ok(Relation { depends_on: vec![table.id], ..index })
}

fn key_name(value: &ast::Expr) -> String {
    match dml::without_parentheses(value) {
        ast::Expr::Identifier(name) => folded(name),
        ast::Expr::Function(call) => {
            call.name.0.last().and_then(|part| part.as_ident()).map(folded).unwrap_or_default()
        }
        _ => "expr".into(),
    }
}

fn bind_key(
    binder: &Binder<'_>,
    table: &Relation,
    tree: &IndexKeyTree,
    is_ordered: bool,
) -> Result<IndexKey> {
    let (value, data_type) = match dml::without_parentheses(&tree.value) {
        ast::Expr::Identifier(name) => dml::visible_column(table, &folded(name))
            .map(|at| (KeyPart::Column(at), table.columns[at].ty.data_type.clone()))?,
        other => dml::index_expr(binder, table, other)
            .map(|expr| (KeyPart::Expression(expr.clone()), expr.expr.data_type))?,
    };
    if is_ordered && !create::is_key_type(&data_type) {
        return Err(Error::unsupported(format!(
            "column \"{}\" has a type that cannot be in an index",
            key_name(&tree.value)
        )));
    }
    Ok(IndexKey {
        value,
        is_descending: tree.is_descending,
        are_nulls_first: tree.are_nulls_first,
        class: tree.class.clone(),
    })
}

/// The columns of an index that has those of its table.
pub(super) fn mirrored(columns: &[ColumnDef]) -> Vec<ColumnDef> {
    columns
        .iter()
        .map(|c| ColumnDef {
            hidden: c.hidden,
            nullable: c.nullable,
            ..ColumnDef::new(&c.name, c.ty.data_type.clone())
        })
        .collect()
}

/// Plans an index, new or existing, for its table as it is now.
pub fn plan_index(index: &Relation, table: &Arc<Relation>) -> Result<CreateRelation> {
    let mut of = IndexDef {
        table: table.id,
        ..index.index().cloned().ok_or_else(|| Error::internal("an index was expected"))?
    };
    // ALTER TABLE may have given a key a type without terms.
    if of.details.method == IndexMethod::Gin && !index_methods::is_inverted(table, &of.keys()) {
        of.details.method = IndexMethod::Scan("gin".into());
    }
    let job = stream::table::plan_index(index, table, &of)?;
    let relation = Relation {
        id: NEW_RELATION,
        columns: if of.is_covering() { mirrored(&table.columns) } else { job.columns },
        key: job.key,
        append_only: table.append_only,
        table: Some(stream::MAIN_TABLE),
        depends_on: vec![table.id],
        definition: of.definition(&index.name, table),
        body: RelationBody::Index(of),
        ..index.clone()
    };
    Ok(CreateRelation::new(relation, Some(job.graph)))
}
