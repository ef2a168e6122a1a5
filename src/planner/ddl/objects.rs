//! Dispatches DDL on catalog objects, and binds secrets, connections and connector options.

use super::grants::{alter_tag, bind_privileges};
use super::subscriptions::bind_subscription;
use super::{
    alter, cdc, comments, functions, index, procedural, relocate, rename, roles, sequences, time,
    user_types,
};
use eddyline_protocol::catalog::{CatalogChange, ConnectionDef};
use eddyline_protocol::fault::RelationFault;
use eddyline_protocol::privileges::PrivilegeObject;
use eddyline_protocol::rejections::RejectionChange;
use eddyline_protocol::{ConnectorSpec, Relation, RelationKind};
use eddyline_sql::bind::Binder;
use eddyline_sql::bind::connections::check_secrets;
use eddyline_sql::bind::names::quoted;
use eddyline_sql::bind::query::bind_text;
use eddyline_sql::parse::ObjectTree;
use eddyline_sql::redaction::definition;
use eddyline_sql::statement::{
    AlterConnector, BindContext, BoundStatement, DdlStatement, ReplaySpec,
};
use eddyline_types::{Error, ObjectId, Result, SqlState};
use sqlparser::ast::ObjectName;
use std::collections::BTreeMap;

pub(crate) fn bind_object(binder: &Binder<'_>, tree: &ObjectTree) -> Result<BoundStatement> {
    use ObjectTree as Tree;
    match tree {
        Tree::SetSecret { name, value, replace, if_not_exists } => Ok(BoundStatement::SetSecret {
            name: name.clone(),
            value: value.clone(),
            replace: *replace,
            if_not_exists: *if_not_exists,
        }),
        Tree::CreateConnection { name, options, if_not_exists } => {
            create_connection(binder, name, options, *if_not_exists)
        }
        Tree::Drop { secret: true, name, if_exists } => {
            change(CatalogChange::DropSecret(name.clone()), "DROP SECRET", *if_exists)
        }
        Tree::Drop { secret: false, name, if_exists } => {
            change(CatalogChange::DropConnection(name.clone()), "DROP CONNECTION", *if_exists)
        }
        Tree::ConstraintComment { table, constraint, text } => {
            comments::on_constraint(binder, table, constraint, text.as_deref())
        }
        Tree::Comment { kind, name, text } => {
            comments::bind_comment(binder, *kind, name, text.as_deref())
        }
        Tree::CreateFunction(function) => procedural::bind_create(binder, function),
        Tree::DropAggregate(drop) => functions::bind_drop(binder, drop),
        Tree::CreateSequence { name, options, if_not_exists } => {
            sequences::bind_create(binder, name, options, *if_not_exists)
        }
        Tree::AlterSequence { name, options, if_exists } => {
            sequences::bind_alter(binder, name, options, *if_exists)
        }
        Tree::Refresh { name } => refresh(binder, name),
        Tree::RefreshSchema { kind, name } => refresh_schema(binder, *kind, name),
        Tree::Cdc(tree) => cdc::bind_statement(binder, tree),
        Tree::ResourceGroup(tree) => super::resource_groups::bind(binder, tree),
        Tree::Role(tree) => roles::bind_role(binder, tree),
        Tree::Privileges(tree) => bind_privileges(binder, tree),
        Tree::CreateSubscription(tree) => bind_subscription(binder, tree),
        Tree::CreateIndex(tree) => index::bind_index(binder, tree),
        Tree::AlterTable(tree) => alter::bind_alter(binder, tree),
        Tree::Rename { name, new, if_exists } => rename::bind_rename(binder, name, new, *if_exists),
        Tree::CreateDomain { name, column, constraints } => {
            user_types::bind_domain(binder, name, column, constraints)
        }
        Tree::SetSchema { name, schema, if_exists } => {
            relocate::bind_set_schema(binder, name, schema, *if_exists)
        }
        Tree::RenameSchema { name, new } => relocate::bind_rename_schema(binder, name, new),
        Tree::Swap { name, other } => rename::bind_swap(binder, name, other),
        Tree::Parallelism { kind, name, shards, if_exists } => {
            set_parallelism(binder, *kind, name, *shards as u32, *if_exists)
        }
        Tree::BackfillRateLimit { name, rows_per_second } => {
            set_backfill_rate_limit(binder, name, *rows_per_second)
        }
        Tree::Configure { kind, name, changes } => {
            let rest = |rest: &_| configure(binder, *kind, name, rest);
            alter::bind_options(binder, *kind, name, changes, rest)
        }
        Tree::DismissErrors(name) => dismiss_errors(binder, name),
        Tree::Replay { is_late, from, into, condition } => {
            let bind = if *is_late { time::replay_late_rows } else { replay };
            bind(binder, from, into.as_ref().unwrap_or(from), condition.as_deref())
        }
    }
}

fn change(change: CatalogChange, tag: &str, is_lenient: bool) -> Result<BoundStatement> {
    Ok(DdlStatement::of_change(tag, change, is_lenient).into())
}

fn create_connection(
    binder: &Binder<'_>,
    name: &str,
    options: &BTreeMap<String, String>,
    if_not_exists: bool,
) -> Result<BoundStatement> {
    check_secrets(binder, options)?;
    let mut options = options.clone();
    // RisingWave's `type` option is ignored: a connection here is a set of options for any
    // connector.
    options.remove("type");
    let connection = ConnectionDef { options, owner: binder.context.user.to_owned() };
    change(
        CatalogChange::CreateConnection(name.to_owned(), connection),
        "CREATE CONNECTION",
        if_not_exists,
    )
}

fn refresh(binder: &Binder<'_>, name: &ObjectName) -> Result<BoundStatement> {
    match binder.relation(name)?.as_ref() {
        view if view.kind() == RelationKind::MaterializedView => {
            Ok(BoundStatement::Nothing { tag: "REFRESH MATERIALIZED VIEW" })
        }
        other => Err(Error::user(
            SqlState::WRONG_OBJECT_TYPE,
            format!("\"{}\" is not a materialized view", other.name),
        )),
    }
}

fn refresh_schema(
    binder: &Binder<'_>,
    kind: RelationKind,
    name: &ObjectName,
) -> Result<BoundStatement> {
    let relation = binder.relation(name)?;
    if connector_of(&relation, kind)?.is_cdc() || relation.cdc_source().is_some() {
        return Err(Error::unsupported("REFRESH SCHEMA is not supported for change data capture")
            .with_hint("Use ALTER TABLE ... ADD COLUMN, or SET auto.schema.change = 'true'."));
    }
    Ok(BoundStatement::RefreshSchema(Box::new(Relation::clone(&relation))))
}

fn set_backfill_rate_limit(
    binder: &Binder<'_>,
    name: &ObjectName,
    rows_per_second: Option<u64>,
) -> Result<BoundStatement> {
    let relation = binder
        .find_backfilling(&binder.qualified(name)?)
        .cloned()
        .map_or_else(|| binder.relation(name), Ok)?;
    let limit = CatalogChange::SetBackfillRateLimit { relation: relation.id, rows_per_second };
    change(limit, alter_tag(relation.kind()), false)
}

fn set_parallelism(
    binder: &Binder<'_>,
    kind: RelationKind,
    name: &ObjectName,
    shards: u32,
    if_exists: bool,
) -> Result<BoundStatement> {
    let tag = alter_tag(kind);
    let relation = match binder.relation(name) {
        Ok(relation) => relation,
        Err(e) if if_exists && e.sqlstate() == SqlState::UNDEFINED_TABLE => {
            return Ok(BoundStatement::Nothing { tag });
        }
        Err(e) => return Err(e),
    };
    if kind == RelationKind::Source {
        connector_of(&relation, kind)?;
        return Err(Error::unsupported("ALTER SOURCE ... SET PARALLELISM is not supported")
            .with_hint(
                "Parallelism is a setting of tables, materialized views, indexes and sinks.",
            ));
    }
    if !binder.context.catalog.jobs.contains_key(&relation.id.into()) {
        return Err(Error::user(
            SqlState::WRONG_OBJECT_TYPE,
            format!("{} \"{}\" has no shards", relation.kind().name(), relation.name),
        ));
    }
    let change = CatalogChange::SetParallelism { relation: relation.id, shards };
    Ok(DdlStatement::of_change(tag, change, false).into())
}

/// The connector of a relation, which must be of the given kind.
fn connector_of(relation: &Relation, kind: RelationKind) -> Result<&ConnectorSpec> {
    if relation.kind() != kind {
        return Err(Error::user(
            SqlState::WRONG_OBJECT_TYPE,
            format!("\"{}\" is not a {}", relation.name, kind.name()),
        ));
    }
    relation.spec().ok_or_else(|| {
        Error::user(
            SqlState::WRONG_OBJECT_TYPE,
            format!("{} \"{}\" has no connector", kind.name(), relation.name),
        )
    })
}

/// Whether an option only tunes PostgreSQL's storage of a table.
fn is_storage_parameter(name: &str) -> bool {
    const OTHERS: [&str; 5] = [
        "fillfactor",
        "log_autovacuum_min_duration",
        "parallel_workers",
        "toast_tuple_target",
        "user_catalog_table",
    ];
    let name = name.strip_prefix("toast.").unwrap_or(name);
    name.starts_with("autovacuum_") || name.starts_with("vacuum_") || OTHERS.contains(&name)
}

fn configure(
    binder: &Binder<'_>,
    kind: RelationKind,
    name: &ObjectName,
    changes: &BTreeMap<String, Option<String>>,
) -> Result<BoundStatement> {
    let relation = binder.relation(name)?;
    let is_table = kind == RelationKind::Table && relation.kind() == kind;
    if is_table && !changes.is_empty() && changes.keys().all(|name| is_storage_parameter(name)) {
        binder.check_relation_owner(relation.id)?;
        let notices =
            changes.keys().map(|name| format!("storage parameter \"{name}\" has no effect"));
        let statement = DdlStatement::new("ALTER TABLE", Vec::new());
        return Ok(DdlStatement { notices: notices.collect(), ..statement }.into());
    }
    connector_of(&relation, kind)?;
    check_secrets(
        binder,
        &changes.iter().filter_map(|(name, value)| Some((name.clone(), value.clone()?))).collect(),
    )?;
    let tag = match kind {
        RelationKind::Source => "ALTER SOURCE",
        RelationKind::Sink => "ALTER SINK",
        _ => "ALTER TABLE",
    };
    let changes = AlterConnector {
        values: changes.clone(),
        statement: definition(kind, &binder.parsed.text),
    };
    let mut statement = DdlStatement::of_change(tag, changes.applied_to(&relation), false);
    if let Some(RelationFault::Diverged(reason)) = binder.context.catalog.faults.get(&relation.id) {
        statement.notices.push(format!("sink \"{}\" remains stopped: {reason}", relation.name));
    }
    Ok(DdlStatement { alter_connector: Some(changes), ..statement }.into())
}

/// DISMISS ERRORS. Those of a source are recorded by the jobs that read it.
fn dismiss_errors(binder: &Binder<'_>, name: &ObjectName) -> Result<BoundStatement> {
    let (relation, BindContext { catalog, user, .. }) = (binder.relation(name)?, binder.context);
    let readers =
        catalog.dependents(relation.id).map(|reader| reader.id).filter(|_| !relation.has_job());
    let owned = readers.filter(|id| catalog.owns(user, &PrivilegeObject::Relation(*id)));
    let jobs = Vec::from_iter(owned.chain([relation.id]));
    let has_rejected = |id: &ObjectId| catalog.rejections.get(id).is_some_and(|of| of.count > 0);
    let at_fault = catalog.with_inputs(&[relation.id]).into_iter().find(has_rejected);
    if let Some(input) = at_fault.and_then(|id| catalog.relations.get(&id))
        && !jobs.iter().any(has_rejected)
    {
        let message = format!("\"{}\" has rejected nothing itself", relation.name);
        return Err(Error::user(SqlState::WRONG_OBJECT_TYPE, message)
            .with_hint(format!("Replay or dismiss the errors of its input \"{}\".", input.name)));
    }
    change(CatalogChange::Rejections(RejectionChange::Dismiss(jobs)), "DISMISS ERRORS", false)
}

/// REPLAY ERRORS: decodes the failed messages of a source or table again and inserts them into a
/// table.
fn replay(
    binder: &Binder<'_>,
    from: &ObjectName,
    into: &ObjectName,
    condition: Option<&str>,
) -> Result<BoundStatement> {
    let (from, into) = (binder.relation(from)?, binder.relation(into)?);
    let Some(spec) = from.spec() else {
        return Err(Error::user(
            SqlState::WRONG_OBJECT_TYPE,
            format!("\"{}\" has no connector", from.name),
        ));
    };
    if into.kind() != RelationKind::Table {
        return Err(Error::user(
            SqlState::WRONG_OBJECT_TYPE,
            format!("\"{}\" is not a table", into.name),
        )
        .with_hint("Specify a target table: REPLAY ERRORS OF source INTO table."));
    }
    let included: Vec<&String> = spec
        .options
        .iter()
        .filter(|(name, _)| name.starts_with("include."))
        .map(|(_, column)| column)
        .collect();
    let columns = into
        .columns
        .iter()
        .filter(|c| !c.hidden && c.generated.is_none() && !included.contains(&&c.name))
        .cloned()
        .collect();
    let mut spec = ConnectorSpec { columns, key: Vec::new(), ..spec.clone() };
    spec.options.retain(|name, _| !name.starts_with("include."));
    // A source's errors are recorded by the jobs that read it.
    let mut jobs = vec![from.id.to_string()];
    jobs.extend(binder.context.catalog.dependents(from.id).map(|r| r.id.to_string()));
    let (is_own, is_filtered) = (into.id == from.id, condition.is_some());
    let jobs = jobs.join(", ");
    let is_outdated = match is_own && spec.encode.eq_ignore_ascii_case("csv") {
        true => format!(
            "source_position::jsonb ->> 'file' IN (SELECT source_position::jsonb ->> 'file' FROM eddy_catalog.errors \
             WHERE kind = 'source' AND sqlstate = '{}' AND job IN ({jobs}))",
            SqlState::DATA_EXCEPTION.0
        ),
        false => "false".to_owned(),
    };
    let text = format!(
        "SELECT payload, source_position::text, array_agg(epoch), bool_or(is_outdated) \
         FROM (SELECT *, {is_outdated} AS is_outdated FROM eddy_catalog.errors) AS errors \
         WHERE kind = 'decode' AND payload IS NOT NULL AND job IN ({jobs}) AND ({}) \
         GROUP BY 1, 2 ORDER BY min(epoch), length(source_position::text), 2",
        condition.unwrap_or("true")
    );
    let errors = Box::new(bind_text(binder, &text)?);
    let into = format!("{}.{}", quoted(&into.schema_name), quoted(&into.name));
    Ok(BoundStatement::Replay {
        errors,
        spec: Box::new(ReplaySpec { from: from.clone(), connector: spec, is_own, is_filtered }),
        into,
    })
}
