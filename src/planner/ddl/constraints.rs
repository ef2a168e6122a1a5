//! CHECK, UNIQUE and FOREIGN KEY, in CREATE TABLE and ALTER TABLE.

use super::index;
use super::sequences::free_name;
use eddyline_expr::pg_types;
use eddyline_protocol::catalog::CatalogChange;
use eddyline_protocol::constraint::{CheckConstraint, ForeignKey, ReferentialAction, is_same_set};
use eddyline_protocol::privileges::PrivilegeObject;
use eddyline_protocol::{Catalog, Relation, RelationKind};
use eddyline_sql::bind::names::QualifiedName;
use eddyline_sql::bind::{Binder, dml};
use eddyline_sql::parse::{
    ConstraintKind, ConstraintTree, IndexKeyTree, IndexTree, LocatedName, ReferencesTree,
};
use eddyline_sql::statement::{DdlStep, NEW_RELATION, ValidationRule};
use eddyline_types::sql_types::legacy_storage;
use eddyline_types::{Error, ObjectId, Result, SqlState};
use sqlparser::ast::ObjectName;

/// Refuses a constraint on a relation whose rows do not all pass through sessions, which enforce
/// it. A sink can drop a row that fails a CHECK.
pub(super) fn check_enforceable(catalog: &Catalog, table: &Relation, what: &str) -> Result<()> {
    let has_sink =
        || catalog.dependents(table.id).any(|sink| sink.target_table() == Some(table.id));
    let reason = match table.kind() {
        RelationKind::Table if table.spec().is_some_and(|spec| !spec.is_pushed()) => {
            "a table with a connector"
        }
        RelationKind::Table if what != "CHECK" && table.time != Default::default() => {
            "a table with a watermark or a retention period"
        }
        RelationKind::Table if what != "CHECK" && has_sink() => "a table that a sink writes",
        RelationKind::Table => return Ok(()),
        kind => &format!("a {}", kind.name()),
    };
    Err(Error::unsupported(format!("{what} is not supported on {reason}"))
        .with_hint("A materialized view can list the rows that violate it."))
}

/// Whether the primary key, or a unique index that stays, has just these columns.
pub(super) fn is_unique(
    catalog: &Catalog,
    table: &Relation,
    columns: &[usize],
    is_dropped: impl Fn(ObjectId) -> bool,
) -> bool {
    table.has_primary_key() && is_same_set(&table.key, columns)
        || catalog
            .all_indexes(table.id)
            .any(|(index, of)| of.makes_unique(columns) && !is_dropped(index.id))
}

/// Whether a table has a constraint of a name.
pub(super) fn is_named(catalog: &Catalog, table: &Relation, name: &str, steps: &[DdlStep]) -> bool {
    let is_constraint = |index: &Relation| {
        index.name == name && index.index().is_some_and(|of| of.details.constraint.is_some())
    };
    table.rules.checks.iter().any(|check| check.name == name)
        || table.rules.foreign_keys.iter().any(|key| key.name == name)
        || table.has_primary_key() && table.key_name() == name
        || index::indexes_after(catalog, table, steps).any(is_constraint)
}

pub(super) fn check_name_free(
    catalog: &Catalog,
    table: &Relation,
    name: &str,
    steps: &[DdlStep],
) -> Result<()> {
    if is_named(catalog, table, name, steps) {
        return Err(Error::user(
            SqlState::DUPLICATE_OBJECT,
            format!("constraint \"{name}\" for relation \"{}\" already exists", table.name),
        ));
    }
    Ok(())
}

/// The positions of some columns, each named once.
pub(super) fn positions(
    table: &Relation,
    names: &[LocatedName],
    constraint: &str,
) -> Result<Vec<usize>> {
    let mut positions = Vec::new();
    for LocatedName { name, position: at } in names {
        let missing = || {
            Error::user(
                SqlState::UNDEFINED_COLUMN,
                format!("column \"{name}\" named in key does not exist"),
            )
            .with_position(*at)
        };
        let position =
            table.columns.iter().position(|c| c.name == *name && !c.hidden).ok_or_else(missing)?;
        if positions.contains(&position) {
            let message = format!("column \"{name}\" appears twice in {constraint} constraint");
            return Err(Error::user(SqlState::DUPLICATE_COLUMN, message).with_position(*at));
        }
        if !super::create::is_key_type(&table.columns[position].ty.data_type) {
            return Err(Error::unsupported(format!(
                "column \"{name}\" has a type that cannot be in a key"
            ))
            .with_position(*at));
        }
        positions.push(position);
    }
    Ok(positions)
}

/// Adds a constraint other than the primary key to a table, and appends its follow-up steps to
/// `steps`.
pub(super) fn add(
    binder: &Binder<'_>,
    table: &mut Relation,
    tree: &ConstraintTree,
    steps: &mut Vec<DdlStep>,
) -> Result<()> {
    let catalog = binder.context.catalog;
    tree.name.iter().try_for_each(|name| check_name_free(catalog, table, name, steps))?;
    let name = |table: &Relation, columns: &[usize], suffix: &str| {
        let columns: Vec<&str> =
            columns.iter().map(|column| table.columns[*column].name.as_str()).collect();
        tree.name.clone().unwrap_or_else(|| {
            free_name(&table.name, &columns.join("_"), suffix, |name| {
                is_named(catalog, table, name, steps)
            })
        })
    };
    let is_unvalidated = tree.is_unvalidated && table.id != NEW_RELATION;
    let name = match &tree.kind {
        ConstraintKind::PrimaryKey => {
            return Err(Error::internal("a primary key is part of its table"));
        }
        ConstraintKind::Unique { are_nulls_equal, included } => {
            positions(table, &tree.columns, "unique")?;
            let index = IndexTree {
                name: tree.name.clone(),
                if_not_exists: false,
                table: ObjectName(Vec::new()),
                keys: tree.columns.iter().map(IndexKeyTree::of_column).collect(),
                included: included.clone(),
                predicate: None,
                is_unique: true,
                are_nulls_equal: *are_nulls_equal,
                constraint: Some(tree.deferral),
                method: None,
                ignored: Vec::new(),
            };
            steps.push(DdlStep::CreateIndex(Box::new(index::declared(
                binder, table, &index, steps,
            )?)));
            return Ok(());
        }
        ConstraintKind::Check(condition) => {
            check_enforceable(catalog, table, "CHECK")?;
            let condition = dml::row_condition(binder, table, condition, "CHECK")?;
            let name = name(
                table,
                if condition.columns.len() == 1 { &condition.columns } else { &[] },
                "check",
            );
            table.rules.checks.push(CheckConstraint {
                name: name.clone(),
                condition,
                is_unvalidated,
            });
            name
        }
        ConstraintKind::ForeignKey(references) => {
            let key = foreign_key(binder, table, tree, references, steps)?;
            let name = name(table, &key.columns, "fkey");
            // Lock the parent, because its writers do not see the foreign key until the commit.
            steps.splice(..0, (key.parent != table.id).then_some(DdlStep::Lock(key.parent)));
            table.rules.foreign_keys.push(ForeignKey { name: name.clone(), is_unvalidated, ..key });
            name
        }
    };
    if table.id != NEW_RELATION && !is_unvalidated {
        steps.push(DdlStep::Validate { table: table.id, rule: ValidationRule::Constraint(name) });
    }
    Ok(())
}

fn foreign_key(
    binder: &Binder<'_>,
    table: &Relation,
    tree: &ConstraintTree,
    references: &ReferencesTree,
    steps: &[DdlStep],
) -> Result<ForeignKey> {
    let catalog = binder.context.catalog;
    let invalid = |message: String| Err(Error::user(SqlState("42830"), message));
    let QualifiedName { schema, name } = binder.qualified(&references.table)?;
    let is_itself = name == table.name
        && schema.is_none_or(|schema| binder.schema_named(&schema) == table.schema_name);
    let other = if is_itself { None } else { Some(binder.relation(&references.table)?) };
    let parent = other.as_deref().unwrap_or(table);
    if parent.kind() != RelationKind::Table {
        return Err(Error::user(
            SqlState::WRONG_OBJECT_TYPE,
            format!("referenced relation \"{name}\" is not a table"),
        ));
    }
    if parent.is_temporary() != table.is_temporary() {
        return Err(Error::user(
            SqlState::INVALID_TABLE_DEFINITION,
            "a foreign key cannot connect a temporary table and a permanent one",
        ));
    }
    other
        .iter()
        .try_for_each(|parent| binder.check_owner(&PrivilegeObject::Relation(parent.id)))?;
    [table, parent]
        .into_iter()
        .try_for_each(|table| check_enforceable(catalog, table, "FOREIGN KEY"))?;
    if references.columns.is_empty() && !parent.has_primary_key() {
        return Err(Error::user(
            SqlState::UNDEFINED_OBJECT,
            format!("there is no primary key for referenced table \"{name}\""),
        ));
    }
    let columns = positions(table, &tree.columns, "foreign key")?;
    let parent_columns = if references.columns.is_empty() {
        parent.key.clone()
    } else {
        positions(parent, &references.columns, "foreign key")?
    };
    if columns.len() != parent_columns.len() {
        return invalid(
            "number of referencing and referenced columns for foreign key disagree".into(),
        );
    }
    let is_indexed = index::indexes_after(catalog, parent, steps)
        .flat_map(|r| r.index())
        .any(|of| of.makes_unique(&parent_columns));
    if !is_indexed && !is_unique(catalog, parent, &parent_columns, |_| true) {
        return invalid(format!(
            "there is no unique constraint matching given keys for referenced table \"{name}\""
        ));
    }
    let ReferencesTree { on_delete, on_update, is_match_full, .. } = *references;
    let writes =
        |action| !matches!(action, ReferentialAction::NoAction | ReferentialAction::Restrict);
    let sets = writes(on_update) || writes(on_delete) && on_delete != ReferentialAction::Cascade;
    let is_derived = |column: &eddyline_protocol::ColumnDef| column.generated.is_some();
    if table.append_only && (writes(on_delete) || writes(on_update))
        || sets && table.columns.iter().any(is_derived)
    {
        return Err(Error::unsupported(
            "a referential action that changes rows is not supported in an append-only table or \
             beside generated columns",
        ));
    }
    let (name, deferral) = (tree.name.clone().unwrap_or_default(), tree.deferral);
    let key = ForeignKey {
        name,
        columns,
        parent: parent.id,
        parent_columns,
        on_delete,
        on_update,
        is_match_full,
        deferral,
        is_unvalidated: false,
    };
    check_types(table, &key, parent).map(|()| key)
}

/// Refuses a foreign key whose values cannot be compared exactly.
pub(super) fn check_types(child: &Relation, key: &ForeignKey, parent: &Relation) -> Result<()> {
    for (own, other) in key
        .columns
        .iter()
        .zip(&key.parent_columns)
        .map(|(own, other)| (&child.columns[*own], &parent.columns[*other]))
    {
        if legacy_storage(&own.ty.data_type) != legacy_storage(&other.ty.data_type)
            && !(own.ty.data_type.is_integer() && other.ty.data_type.is_integer())
        {
            let types = format!(
                "{} and {}",
                pg_types::name(&own.ty.data_type),
                pg_types::name(&other.ty.data_type)
            );
            return Err(Error::user(
                SqlState::DATATYPE_MISMATCH,
                format!("foreign key constraint \"{}\" cannot be implemented", key.name),
            )
            .with_detail(format!(
                "Key columns \"{}\" and \"{}\" are of incompatible types: {types}.",
                own.name, other.name
            )));
        }
    }
    Ok(())
}

/// The step that replaces a relation's catalog entry without touching its storage.
pub(super) fn redefined(old: &Relation, new: Relation) -> DdlStep {
    DdlStep::Change(CatalogChange::AlterTable {
        relation: Box::new(new),
        graph: None,
        from: old.columns.clone(),
    })
}

/// Drops the foreign keys for which `lost` names something that they need, or refuses without
/// CASCADE.
pub(super) fn without_foreign_keys(
    binder: &Binder<'_>,
    cascade: bool,
    lost: impl Fn(&Relation, &ForeignKey) -> Option<String>,
) -> Result<Vec<DdlStep>> {
    let mut steps = Vec::new();
    for child in binder.context.catalog.relations.values() {
        let Some((key, what)) =
            child.rules.foreign_keys.iter().find_map(|key| Some((key, lost(child, key)?)))
        else {
            continue;
        };
        if !cascade {
            return Err(Error::user(
                SqlState::DEPENDENT_OBJECTS,
                format!("cannot drop {what} because other objects depend on it"),
            )
            .with_detail(format!(
                "constraint {} on table {} depends on {what}",
                key.name, child.name
            ))
            .with_hint("Use DROP ... CASCADE to drop the dependent objects too."));
        }
        let mut new = Relation::clone(child);
        new.rules.foreign_keys.retain(|key| lost(child, key).is_none());
        steps.push(redefined(child, new));
    }
    Ok(steps)
}

/// Applies DISTRIBUTED BY, if it names any columns.
pub(super) fn distribute(table: &mut Relation, names: &[LocatedName]) -> Result<()> {
    let Some(first) = names.first() else { return Ok(()) };

    let columns = names.iter().map(|column| {
        dml::visible_column(table, &column.name).map_err(|e| e.with_position(column.position))
    });
    if !crate::stream::keys::distribution(&table.columns, &table.key)
        .starts_with(&columns.collect::<Result<Vec<_>>>()?)
    {
        let message =
            "DISTRIBUTED BY must name the first columns of the primary key, and no JSON column";
        return Err(
            Error::user(SqlState::INVALID_TABLE_DEFINITION, message).with_position(first.position)
        );
    }
    table.rules.distribution = Some(names.len());
    Ok(())
}
