//! DROP of relations, with what depends on them.

use super::constraints;
use eddyline_protocol::cdc::DROP_WITH_TABLES;
use eddyline_protocol::constraint::ForeignKey;
use eddyline_protocol::privileges::PrivilegeObject;
use eddyline_protocol::{FragmentHead, Relation, RelationKind};
use eddyline_sql::bind::Binder;
use eddyline_sql::bind::references::left_dangling;
use eddyline_sql::statement::{BoundStatement, DdlStatement, DdlStep};
use eddyline_types::value_parse::parse_bool;
use eddyline_types::{Error, ObjectId, Result, SqlState};
use sqlparser::ast::{ObjectName, Spanned};
use std::collections::BTreeSet;
use std::sync::Arc;

/// How many dependents an error lists.
const LISTED: usize = 20;

pub(crate) fn bind_drop(
    binder: &Binder<'_>,
    kind: RelationKind,
    if_exists: bool,
    names: &[ObjectName],
    cascade: bool,
) -> Result<BoundStatement> {
    let mut named: Vec<Arc<Relation>> = Vec::new();
    let mut notices = Vec::new();
    for name in names {
        let qualified = binder.qualified(name)?;
        let at = |e: Error| e.with_position(binder.parsed.positions.of_location(name.span().start));
        match binder.find(&qualified).or_else(|| binder.find_backfilling(&qualified)) {
            Some(relation) if relation.kind() == kind => named.push(relation.clone()),
            Some(relation) => {
                return Err(at(Error::user(
                    SqlState::WRONG_OBJECT_TYPE,
                    format!("\"{}\" is not a {}", relation.name, kind.name()),
                )
                .with_hint(format!(
                    "Use DROP {} to remove a {}.",
                    relation.kind().name().to_uppercase(),
                    relation.kind().name()
                ))));
            }
            None if if_exists => notices.push(format!(
                "{} \"{}\" does not exist, skipping",
                kind.name(),
                qualified.name
            )),
            None => {
                let known = binder.unknown_relation(&qualified);
                let state = if kind == RelationKind::Type {
                    SqlState::UNDEFINED_OBJECT
                } else {
                    SqlState::UNDEFINED_TABLE
                };
                let error = Error::user(
                    state,
                    format!("{} \"{}\" does not exist", kind.name(), qualified.name),
                );
                return Err(at(error.with_hint_of(&known)));
            }
        }
    }
    for sequence in named.iter().filter(|r| r.sequence().is_some()) {
        super::sequences::check_unused(binder.context.catalog, sequence)?;
    }
    for index in &named {
        let of = index.index().filter(|of| of.details.constraint.is_some());
        if let Some(table) = of.and_then(|of| binder.context.catalog.relations.get(&of.table)) {
            let (name, table) = (&index.name, &table.name);
            let message = format!(
                "cannot drop index {name} because constraint {name} on table {table} requires it"
            );
            return Err(Error::user(SqlState::DEPENDENT_OBJECTS, message)
                .with_hint(format!("You can drop constraint {name} on table {table} instead.")));
        }
    }
    let (mut catalog, mut steps) = (binder.context.catalog.clone(), Vec::new());
    for index in named.extract_if(.., |index| is_joined(binder, index)) {
        binder.check_owner(&PrivilegeObject::Relation(index.id))?;
        notices.push(format!(
            "joins still read index \"{}\"; its storage is freed with the last of them",
            index.name
        ));
        steps.extend(super::rename::renaming(&mut catalog, index.id, &index.retired_name())?);
    }
    let mut ddl = dropping(binder, kind, &named, notices, cascade)?;
    ddl.steps.extend(steps);
    Ok(ddl.into())
}

/// Whether the planner chose this index for a join. That is not a dependency of the query, so the
/// index can be dropped.
fn is_joined(binder: &Binder<'_>, index: &Relation) -> bool {
    let jobs = binder
        .context
        .catalog
        .dependents(index.id)
        .filter_map(|reader| binder.context.catalog.jobs.get(&reader.id.into()));
    let heads = jobs.flat_map(|job| &job.graph.fragments).map(|fragment| &fragment.head);
    let readers: Vec<&FragmentHead> =
        heads.filter(|head| head.upstream_table() == index.table).collect();
    index.index().is_some()
        && !index.is_retired()
        && !readers.is_empty()
        && !readers.iter().any(|head| matches!(head, FragmentHead::TemporalJoin(_)))
}

/// Drops relations, and with CASCADE what depends on them.
pub(crate) fn with_dependents(
    binder: &Binder<'_>,
    kind: RelationKind,
    named: &[Arc<Relation>],
    notices: Vec<String>,
    cascade: bool,
) -> Result<BoundStatement> {
    dropping(binder, kind, named, notices, cascade).map(BoundStatement::from)
}

fn dropping(
    binder: &Binder<'_>,
    kind: RelationKind,
    named: &[Arc<Relation>],
    mut notices: Vec<String>,
    cascade: bool,
) -> Result<DdlStatement> {
    for relation in named {
        let is_schemas_owner = binder
            .context
            .catalog
            .owns(binder.context.user, &PrivilegeObject::Schema(relation.schema_name.clone()));
        if !is_schemas_owner {
            binder.check_owner(&PrivilegeObject::Relation(relation.id))?;
        }
    }
    let roots: BTreeSet<ObjectId> = named.iter().map(|r| r.id).collect();
    let order = dependents_first(binder, named);
    let extra: Vec<&Arc<Relation>> =
        order.iter().filter(|r| !roots.contains(&r.id) && r.index().is_none()).collect();
    if !extra.is_empty() && !cascade {
        let first = &named[0];
        let what = if named.len() == 1 {
            format!("{} {}", first.kind().name(), first.name)
        } else {
            "desired object(s)".to_string()
        };
        return Err(Error::user(
            SqlState::DEPENDENT_OBJECTS,
            format!("cannot drop {what} because other objects depend on it"),
        )
        .with_detail(listing(&order, &roots))
        .with_hint("Use DROP ... CASCADE to drop the dependent objects too."));
    }
    match extra.as_slice() {
        [] => {}
        [one] => notices.push(format!("drop cascades to {} {}", one.kind().name(), one.name)),
        many => notices.push(format!("drop cascades to {} other objects", many.len())),
    }
    Ok(DdlStatement {
        notices,
        warnings: left_dangling(binder.context.catalog, &order),
        ..DdlStatement::new(
            format!("DROP {}", kind.name().to_uppercase()),
            drop_steps(binder, &order, cascade)?,
        )
    })
}

/// Drops relations that are listed with their dependents, and with CASCADE the foreign keys of
/// other tables that need them.
pub(super) fn drop_steps(
    binder: &Binder<'_>,
    order: &[Arc<Relation>],
    cascade: bool,
) -> Result<Vec<DdlStep>> {
    super::user_types::check_unused(binder, order)?;
    let catalog = binder.context.catalog;
    let is_dropped = |id: ObjectId| order.iter().any(|relation| relation.id == id);
    let lost = |child: &Relation, key: &ForeignKey| {
        let parent = catalog.relations.get(&key.parent).filter(|_| !is_dropped(child.id))?;
        let index = || {
            order.iter().find(|r| {
                r.index()
                    .is_some_and(|of| of.table == parent.id && of.makes_unique(&key.parent_columns))
            })
        };
        let needed = if is_dropped(parent.id) { parent } else { index()? };
        let is_kept = !is_dropped(parent.id)
            && constraints::is_unique(catalog, parent, &key.parent_columns, is_dropped);
        (!is_kept).then(|| format!("{} {}", needed.kind().name(), needed.name))
    };
    let mut steps = constraints::without_foreign_keys(binder, cascade, lost)?;
    let read = order
        .iter()
        .flat_map(|relation| &relation.depends_on)
        .filter_map(|id| catalog.relations.get(id));
    let is_unread = |index: &&Arc<Relation>| {
        !is_dropped(index.id) && catalog.dependents(index.id).all(|reader| is_dropped(reader.id))
    };
    let goes_with_readers = |read: &&Arc<Relation>| {
        let option = read.spec().and_then(|spec| spec.options.get(DROP_WITH_TABLES));
        read.is_retired() || option.is_some_and(|value| parse_bool(value).unwrap_or(false))
    };
    let unread: BTreeSet<ObjectId> =
        read.filter(goes_with_readers).filter(is_unread).map(|read| read.id).collect();
    steps.extend((!order.is_empty()).then(|| DdlStep::Drop {
        relations: order.iter().map(|r| r.id).chain(unread).collect(),
        cascade,
    }));
    Ok(steps)
}

/// The relations and all that depends on them, dependents before what they depend on.
pub(super) fn dependents_first(binder: &Binder<'_>, roots: &[Arc<Relation>]) -> Vec<Arc<Relation>> {
    fn visit(
        binder: &Binder<'_>,
        relation: &Arc<Relation>,
        seen: &mut BTreeSet<ObjectId>,
        order: &mut Vec<Arc<Relation>>,
    ) {
        if !seen.insert(relation.id) {
            return;
        }
        let dependents: Vec<_> = binder.context.catalog.dependents(relation.id).cloned().collect();
        for dependent in &dependents {
            visit(binder, dependent, seen, order);
        }
        order.push(relation.clone());
    }
    let (mut seen, mut order) = (BTreeSet::new(), Vec::new());
    for root in roots {
        visit(binder, root, &mut seen, &mut order);
    }
    order
}

/// `materialized view v depends on table t`, one line each.
fn listing(order: &[Arc<Relation>], roots: &BTreeSet<ObjectId>) -> String {
    let mut lines = Vec::new();
    for relation in order.iter().rev().filter(|r| !roots.contains(&r.id) && r.index().is_none()) {
        for on in &relation.depends_on {
            if let Some(on) = order.iter().find(|r| r.id == *on) {
                lines.push(format!(
                    "{} {} depends on {} {}",
                    relation.kind().name(),
                    relation.name,
                    on.kind().name(),
                    on.name
                ));
            }
        }
    }
    let more = lines.len().saturating_sub(LISTED);
    lines.truncate(LISTED);
    if more > 0 {
        lines.push(format!("and {more} other dependencies"));
    }
    lines.join("\n")
}
