//! CREATE SOURCE, TABLE, VIEW, MATERIALIZED VIEW, SINK.

use super::sinks::sink_planned;
use super::temporary::is_temporary;
use super::{cdc, collection_table, constraints, sequences};
use crate::stream;
use arrow::datatypes::{DataType, Field};
use eddyline_protocol::ColumnType;
use eddyline_protocol::cdc::{CDC_TABLE, MONGODB_CDC};
use eddyline_protocol::constraint::OnDuplicate;
use eddyline_protocol::privileges::{Privilege, PrivilegeObject};
use eddyline_protocol::{
    ColumnDef, ConnectorSpec, FragmentGraph, Relation, RelationBody, RelationKind,
};
use eddyline_sql::bind::names::{QualifiedName, SYSTEM_SCHEMAS};
use eddyline_sql::bind::options::SEARCH_PATH;
use eddyline_sql::bind::query::refuse;
use eddyline_sql::bind::time_zone::label;
use eddyline_sql::bind::{Binder, DependencyNames, PlannedQuery, connections, dml, stored_names};
use eddyline_sql::parse::{ColumnTree, ConstraintKind, CreateTree, CreateViewTree, StatementTree};
use eddyline_sql::statement::{
    BindContext, BoundStatement, CreateRelation, DdlStatement, DdlStep, NEW_RELATION, ROW_ID,
};
use eddyline_types::{Error, Result, SqlState};
use sqlparser::ast::{ObjectName, Query, Spanned};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Columns that a relation may have.
pub(crate) const MAX_COLUMNS: usize = 1600;

/// The qualified name of a new relation, or the relation that already has it.
enum CreateTarget {
    Free(QualifiedName),
    Taken(Arc<Relation>),
}

const NEW_SINK: RelationBody = RelationBody::Sink { spec: None, query: None };

fn place(binder: &Binder<'_>, name: &ObjectName, if_not_exists: bool) -> Result<CreateTarget> {
    let at = |e: Error| e.with_position(binder.parsed.positions.of_location(name.span().start));
    let mut qualified = binder.qualified(name)?;
    let schema = match &qualified.schema {
        Some(schema) => binder.schema_named(schema).to_owned(),
        None => match binder
            .context
            .search_path
            .iter()
            .find(|s| binder.schema_exists(s) && !is_temporary(s))
        {
            Some(schema) => schema.clone(),
            None => {
                return Err(Error::user(
                    SqlState::INVALID_SCHEMA_NAME,
                    "no schema has been selected to create in",
                ));
            }
        },
    };
    if SYSTEM_SCHEMAS.contains(&schema.as_str()) {
        return Err(at(Error::user(
            SqlState::INSUFFICIENT_PRIVILEGE,
            format!("permission denied to create \"{schema}.{}\"", qualified.name),
        )
        .with_detail("System catalog modifications are not allowed.")));
    }
    if !binder.schema_exists(&schema) {
        return Err(at(Error::user(
            SqlState::INVALID_SCHEMA_NAME,
            format!("schema \"{schema}\" does not exist"),
        )));
    }
    binder
        .check_privilege(Privilege::Create, &PrivilegeObject::Schema(schema.clone()))
        .map_err(at)?;
    if let Some(existing) = binder.context.catalog.find_any(&schema, &qualified.name) {
        if if_not_exists {
            return Ok(CreateTarget::Taken(existing.clone()));
        }
        return Err(at(Error::user(
            SqlState::DUPLICATE_TABLE,
            format!("relation \"{}\" already exists", qualified.name),
        )));
    }
    qualified.schema = Some(schema);
    Ok(CreateTarget::Free(qualified))
}

pub(crate) fn new_relation(
    binder: &Binder<'_>,
    place: QualifiedName,
    body: RelationBody,
) -> Relation {
    Relation {
        id: NEW_RELATION,
        definition: eddyline_sql::redaction::definition(
            body.kind(),
            &binder.text_with_options(None),
        ),
        owner: binder.context.user.to_string(),
        ..Relation::new(place.schema.unwrap_or_default(), place.name, body)
    }
}

/// A catalog-only relation, or the statement's result if the name exists and IF NOT EXISTS was
/// given.
pub(crate) fn new_named(
    binder: &Binder<'_>,
    name: &ObjectName,
    body: impl FnOnce() -> Result<RelationBody>,
    if_not_exists: bool,
) -> Result<std::result::Result<Relation, BoundStatement>> {
    Ok(match place(binder, name, if_not_exists)? {
        CreateTarget::Free(place) => Ok(new_relation(binder, place, body()?)),
        CreateTarget::Taken(existing) => Err(taken(&existing)),
    })
}

/// Records what the query of a view or sink has read. A definition that is bound again keeps
/// its inputs.
fn set_inputs(binder: &Binder<'_>, relation: &mut Relation) {
    let catalog = binder.context.catalog;
    relation.depends_on = binder.reads.borrow().iter().copied().collect();

    relation.inputs = binder
        .dependencies
        .0
        .iter()
        .filter(|input| relation.depends_on.contains(&input.id))
        .cloned()
        .collect();
    relation.inputs = catalog.inputs_of(relation).into_owned();
}

pub(super) fn taken(existing: &Relation) -> BoundStatement {
    BoundStatement::CreateRelation(Box::new(CreateRelation {
        relation: existing.clone(),
        graph: None,
        exists: true,
        if_not_exists: true,
        notices: Vec::new(),
        sequences: Vec::new(),
    }))
}

pub(super) fn created(
    relation: Relation,
    graph: Option<FragmentGraph>,
    if_not_exists: bool,
    notices: Vec<String>,
) -> BoundStatement {
    BoundStatement::CreateRelation(Box::new(CreateRelation {
        relation,
        graph,
        exists: false,
        if_not_exists,
        notices,
        sequences: Vec::new(),
    }))
}

/// CREATE SOURCE, TABLE, SINK.
pub(crate) fn bind_relation(binder: &Binder<'_>, tree: &CreateTree) -> Result<BoundStatement> {
    if tree.or_replace
        && let CreateTarget::Taken(existing) = place(binder, &tree.name, true)?
    {
        return super::replace::bind_replace(binder, tree.kind, &existing);
    }
    let place = match place(binder, &tree.name, tree.if_not_exists)? {
        CreateTarget::Taken(existing) => return Ok(taken(&existing)),
        CreateTarget::Free(place) => place,
    };
    if (tree.kind != RelationKind::Table || tree.captured.is_some())
        && (!tree.constraints.is_empty() || tree.on_duplicate.is_some())
    {
        return Err(Error::unsupported(
            "constraints and ON CONFLICT are not supported on a source or a captured table",
        ));
    }
    if let Some(from) = tree.captured.as_ref().filter(|_| tree.without_columns.is_some()) {
        return cdc::bind_star(binder, tree, from);
    }
    if tree.kind == RelationKind::Table
        && tree.captured.is_none()
        && connector(binder, tree)?.is_some_and(|spec| spec.connector == MONGODB_CDC)
        && let Some(bound) = collection_table::bind(binder, tree, &place)?
    {
        return Ok(bound);
    }
    if tree.without_columns.is_some() {
        let spec = connector(binder, tree)?.ok_or_else(no_connector)?;
        if spec.infers_columns()
            || spec.encode_options.keys().any(|name| name.starts_with("schema."))
        {
            return Ok(BoundStatement::FindColumns {
                spec: Box::new(spec),
                create: Box::new(binder.parsed.clone()),
            });
        }
    }
    let body = match tree.kind {
        RelationKind::Source => RelationBody::Source(None),
        RelationKind::Sink => NEW_SINK,
        _ => RelationBody::Table(None),
    };
    let relation = new_relation(binder, place, body);
    if tree.kind != RelationKind::Sink
        && tree.captured.is_none()
        && let Some(spec) =
            connector(binder, tree)?.filter(|spec| spec.is_cdc() || spec.connector == CDC_TABLE)
    {
        return cdc::bind_source(tree, relation, spec);
    }
    match tree.kind {
        RelationKind::Source => bind_source(binder, tree, relation),
        RelationKind::Table => bind_table(binder, tree, relation),
        _ => bind_sink(binder, tree, relation),
    }
}

fn bind_source(
    binder: &Binder<'_>,
    tree: &CreateTree,
    mut relation: Relation,
) -> Result<BoundStatement> {
    if let Some(key) = tree.primary_key.first() {
        return Err(Error::unsupported(
            "PRIMARY KEY on a source is not supported: a source keeps no rows",
        )
        .with_hint(
            "Use CREATE TABLE with the same connector; then a new row replaces an older one with \
             its key.",
        )
        .with_position(key.position));
    }
    tree.columns.iter().try_for_each(check_not_numbered)?;
    relation.columns = columns(binder, tree)?;
    if relation.columns.is_empty() {
        return Err(Error::user(
            SqlState::INVALID_TABLE_DEFINITION,
            format!("source \"{}\" needs columns", relation.name),
        ));
    }
    relation.append_only = true;
    super::time::bind_time(binder, tree, &mut relation)?;
    relation.set_spec(Some(spec(binder, tree, &relation)?.ok_or_else(|| {
        Error::user(SqlState::INVALID_PARAMETER_VALUE, "a source needs a connector").with_hint(
            "Add WITH (connector = 'datagen' | 'nexmark' | 'file', ...), or use CREATE TABLE.",
        )
    })?));
    relation.append_only = !relation.spec().is_some_and(ConnectorSpec::retracts);
    if relation.spec().is_some_and(ConnectorSpec::is_pushed) {
        return Err(Error::user(
            SqlState::WRONG_OBJECT_TYPE,
            "webhooks require a table, because a source does not store rows",
        )
        .with_hint("Use CREATE TABLE."));
    }
    if relation.spec().is_some_and(ConnectorSpec::acknowledges) {
        return Err(Error::user(
            SqlState::WRONG_OBJECT_TYPE,
            "acknowledged messages require a table, because they cannot be read again",
        )
        .with_hint("Use CREATE TABLE."));
    }
    super::user_types::check_columns(binder, &relation)?;
    stream::table::check_generated(binder, &relation)?;
    Ok(created(relation, None, tree.if_not_exists, Vec::new()))
}

fn bind_table(
    binder: &Binder<'_>,
    tree: &CreateTree,
    mut relation: Relation,
) -> Result<BoundStatement> {
    relation.columns = columns(binder, tree)?;
    finish_table(binder, tree, relation)
}

/// The hidden key of a table without one.
pub(super) fn add_row_id(relation: &mut Relation) {
    relation.key = vec![relation.columns.len()];
    relation.columns.push(ColumnDef {
        nullable: false,
        hidden: true,
        ..ColumnDef::new(ROW_ID, DataType::Int64)
    });
}

/// An append-only table with a primary key keeps the first row of each key.
pub(super) fn keep_first_rows(table: &mut Relation) -> Result<()> {
    if !table.append_only || !table.has_primary_key() {
        return Ok(());
    }
    let policy = *table.rules.on_duplicate.get_or_insert(OnDuplicate::Ignore);
    refuse(&[
        (
            !matches!(policy, OnDuplicate::Ignore | OnDuplicate::Error),
            "ON CONFLICT DO UPDATE in an APPEND ONLY table",
        ),
        (
            table.spec().is_some_and(|spec| spec.format != "plain"),
            "a FORMAT that changes rows in an APPEND ONLY table",
        ),
        (table.time.retention_seconds.is_some(), "retention_seconds in a table with a PRIMARY KEY"),
    ])
}

/// Finishes CREATE TABLE once the columns are bound.
pub(super) fn finish_table(
    binder: &Binder<'_>,
    tree: &CreateTree,
    mut relation: Relation,
) -> Result<BoundStatement> {
    binder.bind_column_expressions(&mut relation);
    let sequences = sequences::of_columns(binder, tree, &mut relation)?;
    relation.append_only = tree.append_only;

    relation.key = constraints::positions(&relation, &tree.primary_key, "primary key")?;
    relation.key.iter().for_each(|column| relation.columns[*column].nullable = false);
    relation.rules.key_name = tree.key_name.clone().filter(|name| *name != relation.key_name());
    if let Some(from) = &tree.captured {
        return cdc::bind_table(binder, tree, from, relation);
    }
    super::time::bind_time(binder, tree, &mut relation)?;
    relation.set_spec(spec(binder, tree, &relation)?);
    // A table whose source retracts whole rows is a multiset.
    if relation.key.is_empty() && !relation.spec().is_some_and(ConnectorSpec::retracts) {
        add_row_id(&mut relation);
    }
    relation.rules.on_duplicate = tree.on_duplicate;
    if tree.on_duplicate.is_some() && !relation.has_primary_key() {
        return Err(Error::user(
            SqlState::INVALID_TABLE_DEFINITION,
            "ON CONFLICT needs a PRIMARY KEY",
        ));
    }
    keep_first_rows(&mut relation)?;
    let of_job = if relation.append_only { OnDuplicate::Ignore } else { OnDuplicate::Overwrite };
    if tree.on_duplicate.is_some_and(|policy| policy != of_job) {
        constraints::check_enforceable(
            binder.context.catalog,
            &relation,
            "this ON CONFLICT policy",
        )?;
    }
    super::user_types::check_columns(binder, &relation)?;
    stream::table::check_generated(binder, &relation)?;
    // A foreign key may reference a UNIQUE constraint that is declared after it.
    let (keys, others): (Vec<_>, Vec<_>) =
        tree.constraints.iter().partition(|c| matches!(c.kind, ConstraintKind::ForeignKey(_)));
    let mut steps = Vec::new();
    others.into_iter().chain(keys).try_for_each(|constraint| {
        constraints::add(binder, &mut relation, constraint, &mut steps)
    })?;
    constraints::distribute(&mut relation, &tree.distributed_by)?;
    let graph = stream::table::plan_table(binder, &relation)?;
    relation.table = Some(stream::MAIN_TABLE);
    let create = Box::new(CreateRelation {
        if_not_exists: tree.if_not_exists,
        sequences,
        ..CreateRelation::new(relation, Some(graph))
    });
    if steps.is_empty() {
        return Ok(BoundStatement::CreateRelation(create));
    }
    steps.insert(
        steps.iter().take_while(|step| matches!(step, DdlStep::Lock(_))).count(),
        DdlStep::Create(create),
    );
    Ok(DdlStatement::new("CREATE TABLE", steps).into())
}

fn view_body(tree: &CreateViewTree) -> RelationBody {
    let query = tree.query_text.clone();
    if tree.materialized {
        RelationBody::MaterializedView(query)
    } else {
        RelationBody::View(query)
    }
}

/// For EXPLAIN: the plan of the statement's query.
pub(crate) fn stream_job(binder: &Binder<'_>) -> Result<Option<stream::StreamJob>> {
    match &binder.parsed.tree {
        StatementTree::CreateView(tree) if tree.materialized => {
            if let CreateTarget::Free(place) = place(binder, &tree.name, false)? {
                let relation = new_relation(binder, place, view_body(tree));
                let planned = view_planned(binder, tree)?;
                return stream::plan_query(binder, planned, &relation).map(Some);
            }
        }
        StatementTree::Create(tree) if tree.kind == RelationKind::Sink => {
            if let CreateTarget::Free(place) = place(binder, &tree.name, false)? {
                let mut relation = new_relation(binder, place, NEW_SINK);
                let planned = sink_planned(binder, tree, &mut relation)?;
                return stream::plan_query(binder, planned, &relation).map(Some);
            }
        }
        _ => {}
    }
    Ok(None)
}

fn bind_sink(
    binder: &Binder<'_>,
    tree: &CreateTree,
    mut relation: Relation,
) -> Result<BoundStatement> {
    let planned = sink_planned(binder, tree, &mut relation)?;
    let stream = stream::plan_query(binder, planned, &relation)?;
    set_inputs(binder, &mut relation);
    forget_shadowed_inputs(binder, &mut relation);
    Ok(created(relation, Some(stream.graph), tree.if_not_exists, stream.notices))
}

/// A sink has no option for its search path. Of inputs with one name, it keeps those that its own
/// text names.
fn forget_shadowed_inputs(binder: &Binder<'_>, sink: &mut Relation) {
    let target = sink.target_table();
    let is_named =
        |id| Some(id) == target || binder.mentions.borrow().iter().any(|(_, named)| *named == id);
    let all = sink.inputs.clone();
    sink.inputs.retain(|input| {
        is_named(input.id)
            || !all.iter().any(|other| other.name == input.name && is_named(other.id))
    });
}

/// The columns of a query's result.
pub(super) fn query_columns(planned: &PlannedQuery) -> Vec<ColumnDef> {
    let column = |(f, of): (&Arc<Field>, &ColumnDef)| ColumnDef {
        name: f.name().clone(),
        ty: of.ty.stored_as(f.data_type().clone()),
        nullable: f.is_nullable(),
        ..of.clone()
    };
    planned.output().fields().iter().zip(&planned.types).map(column).collect()
}

/// Plans the query of a view or sink.
pub(super) fn view_query(binder: &Binder<'_>, query: &Query) -> Result<PlannedQuery> {
    let zone = binder.parsed.tree.zone_option().map_or(Ok(binder.zone.clone()), label)?;
    let path = match &binder.parsed.tree {
        StatementTree::CreateView(view) => {
            view.options.get(SEARCH_PATH).map(|option| stored_names::search_path("", Some(option)))
        }
        _ => None,
    };
    let context = BindContext {
        search_path: path.as_deref().unwrap_or(binder.context.search_path),
        ..binder.context
    };
    let inner = Binder::new(binder.parsed, &context, &[], true)
        .in_zone(zone)
        .with_dependencies(binder.dependencies.clone());
    let planned = inner.plan_query(query)?;
    if !planned.parameters.is_empty() {
        return Err(Error::user(SqlState::UNDEFINED_PARAMETER, "there is no parameter $1")
            .with_detail("Views and sinks take no parameters."));
    }
    binder.reads.borrow_mut().extend(inner.reads.borrow().iter().copied());
    binder.mentions.borrow_mut().extend(inner.mentions.take());
    Ok(planned)
}

/// CREATE VIEW, CREATE MATERIALIZED VIEW.
pub(crate) fn bind_view(binder: &Binder<'_>, tree: &CreateViewTree) -> Result<BoundStatement> {
    let kind = if tree.materialized { RelationKind::MaterializedView } else { RelationKind::View };
    if tree.or_replace
        && let Ok(existing) = binder.relation(&tree.name)
    {
        if !tree.materialized && existing.kind() == kind {
            check_kept_columns(binder, tree, &existing)?;
        }
        return super::replace::bind_replace(binder, kind, &existing);
    }
    let place = match place(binder, &tree.name, tree.if_not_exists)? {
        CreateTarget::Taken(existing) => return Ok(taken(&existing)),
        CreateTarget::Free(place) => place,
    };
    let mut relation = new_relation(binder, place, view_body(tree));
    let planned = view_planned(binder, tree)?;

    if !tree.materialized {
        relation.columns = query_columns(&planned);
        set_dependencies(binder, tree, &mut relation);
        return Ok(created(relation, None, tree.if_not_exists, Vec::new()));
    }
    let types = planned.types.clone();
    let stream = stream::plan_query(binder, planned, &relation)?;
    relation.columns = stream.columns;
    for (column, of) in relation.columns.iter_mut().filter(|column| !column.hidden).zip(types) {
        let ColumnType { data_type, has_canonical_keys, .. } = column.ty.clone();
        column.ty = ColumnType { data_type, has_canonical_keys, ..of.ty };
    }
    relation.key = stream.key;
    relation.time.derived = stream.watermarked;
    relation.append_only = stream.append_only;
    relation.table = Some(stream::MAIN_TABLE);
    set_dependencies(binder, tree, &mut relation);
    Ok(created(relation, Some(stream.graph), tree.if_not_exists, stream.notices))
}

/// Records what a view reads. Its definition gets the session's search path if its names need that.
fn set_dependencies(binder: &Binder<'_>, tree: &CreateViewTree, view: &mut Relation) {
    set_inputs(binder, view);
    let written: Vec<String> = binder
        .context
        .search_path
        .iter()
        .filter(|schema| tree.temporary || !is_temporary(schema))
        .cloned()
        .collect();
    let stored = stored_names::search_path(&view.schema_name, None);
    if !tree.options.contains_key(SEARCH_PATH)
        && DependencyNames::of(view, binder.context.catalog).differ(&written, &stored)
    {
        let text =
            binder.text_with_options(Some((SEARCH_PATH, &stored_names::option_value(&written))));
        view.definition = eddyline_sql::redaction::definition(view.kind(), &text);
    }
}

/// As in Postgres, a view that is replaced keeps its columns and may get more.
fn check_kept_columns(
    binder: &Binder<'_>,
    tree: &CreateViewTree,
    existing: &Relation,
) -> Result<()> {
    let new = query_columns(&view_planned(binder, tree)?);
    // An earlier release may have given the same query other types.
    let inner = Binder::new(binder.parsed, &binder.context, &[], true);
    let today = inner
        .infer(|binder| binder.view(existing))
        .map(|(rows, _)| rows.columns)
        .unwrap_or_default();
    for (position, old) in existing.columns.iter().enumerate() {
        let problem = match new.get(position) {
            None => "cannot drop columns from view".to_owned(),
            Some(new) if new.name != old.name => {
                format!("cannot change name of view column \"{}\" to \"{}\"", old.name, new.name)
            }
            Some(new)
                if new.ty.data_type != old.ty.data_type
                    && today.get(position).is_none_or(|old| old.ty != new.ty.data_type) =>
            {
                format!("cannot change data type of view column \"{}\"", old.name)
            }
            Some(_) => continue,
        };
        return Err(Error::user(SqlState::INVALID_TABLE_DEFINITION, problem)
            .with_hint("Drop the view first, then create it."));
    }
    Ok(())
}

/// Plans the query of a view; its columns get the names given.
fn view_planned(binder: &Binder<'_>, tree: &CreateViewTree) -> Result<PlannedQuery> {
    let mut planned = view_query(binder, &tree.query)?;
    if tree.columns.len() > planned.names.len() {
        return Err(Error::user(
            SqlState::INVALID_TABLE_DEFINITION,
            "CREATE VIEW specifies more column names than columns",
        ));
    }
    for (name, given) in planned.names.iter_mut().zip(&tree.columns) {
        *name = given.name.clone();
    }
    let mut seen = BTreeSet::new();
    for name in &planned.names {
        if !seen.insert(name) {
            return Err(Error::user(
                SqlState::DUPLICATE_COLUMN,
                format!("column \"{name}\" specified more than once"),
            )
            .with_hint("Give the columns of the query different names with AS."));
        }
    }
    Ok(planned)
}

fn columns(binder: &Binder<'_>, tree: &CreateTree) -> Result<Vec<ColumnDef>> {
    if tree.columns.len() > MAX_COLUMNS {
        return Err(Error::user(
            SqlState::LIMIT_EXCEEDED,
            format!("tables can have at most {MAX_COLUMNS} columns"),
        ));
    }
    let mut seen = BTreeSet::new();
    let mut columns = Vec::new();
    for column in &tree.columns {
        let at = |e: Error| e.with_position(column.name.position);
        if !seen.insert(&column.name.name) {
            return Err(at(Error::user(
                SqlState::DUPLICATE_COLUMN,
                format!("column \"{}\" specified more than once", column.name.name),
            )));
        }
        columns.push(self::column(binder, column).map_err(at)?);
    }
    Ok(columns)
}

/// Rejects reserved column names.
pub(crate) fn check_column_name(name: &str) -> Result<()> {
    if name == ROW_ID {
        return Err(Error::user(
            SqlState::INVALID_TABLE_DEFINITION,
            format!("column name \"{ROW_ID}\" is reserved"),
        ));
    }
    Ok(())
}

/// One column as it is defined.
pub(crate) fn column(binder: &Binder<'_>, tree: &ColumnTree) -> Result<ColumnDef> {
    check_column_name(&tree.name.name)?;
    let mut column = binder.declared_type(&tree.name.name, &tree.data_type)?;
    column.nullable = !tree.not_null;
    if let Some(default) = &tree.default {
        if tree.generated.is_some() {
            let message = format!(
                "both default and generation expression specified for column \"{}\"",
                tree.name.name
            );
            return Err(Error::user(SqlState::SYNTAX_ERROR, message));
        }

        column.default = Some(dml::default_text(binder, default, &column)?);
    }
    column.generated = tree.generated.as_ref().map(|expr| expr.to_string().into());
    Ok(column)
}

/// A source gets all values from its connector.
pub(super) fn check_not_numbered(column: &ColumnTree) -> Result<()> {
    match column.numbered {
        Some(_) => {
            Err(Error::unsupported("serial and identity columns are not supported on a source")
                .with_position(column.name.position))
        }
        None => Ok(()),
    }
}

/// The columns that a connector fills.
pub(super) fn read_columns(relation: &Relation) -> Vec<ColumnDef> {
    relation.columns.iter().filter(|c| !c.hidden && c.generated.is_none()).cloned().collect()
}

fn no_connector() -> Error {
    Error::user(SqlState::INVALID_PARAMETER_VALUE, "FORMAT without a connector")
        .with_hint("Add WITH (connector = '...').")
}

/// The statement's connector, still without columns; `None` if it has none.
fn connector(binder: &Binder<'_>, tree: &CreateTree) -> Result<Option<ConnectorSpec>> {
    let options = connections::with_connection(binder, &tree.options)?;
    connections::check_secrets(binder, &tree.encode_options)?;
    let Some(connector) = options.get("connector").map(|name| name.to_lowercase()) else {
        return if tree.format.is_empty() { Ok(None) } else { Err(no_connector()) };
    };
    let format = if tree.format.is_empty() { "plain".to_string() } else { tree.format.clone() };
    if ["json", "ndjson", "csv", "parquet", "avro", "protobuf", "bytes"].contains(&format.as_str())
        && tree.primary_key.is_empty()
    {
        let name = format.to_uppercase();
        return Err(Error::user(
            SqlState::INVALID_PARAMETER_VALUE,
            format!("{name} is an encoding, not a format"),
        )
        .with_hint(format!("Write FORMAT PLAIN ENCODE {name}.")));
    }
    let (encode, encode_options) = (tree.encode.clone(), tree.encode_options.clone());
    Ok(Some(ConnectorSpec {
        connector,
        options,
        format,
        encode,
        encode_options,
        ..ConnectorSpec::default()
    }))
}

/// The connector of a source or table; `None`: a table without one.
fn spec(
    binder: &Binder<'_>,
    tree: &CreateTree,
    relation: &Relation,
) -> Result<Option<ConnectorSpec>> {
    let Some(mut spec) = connector(binder, tree)? else { return Ok(None) };
    if spec.has_snapshots() && tree.append_only {
        spec.options.entry("type".into()).or_insert("append-only".into());
    }
    let columns = read_columns(relation);
    let place = |k: &usize| columns.iter().position(|c| c.name == relation.columns[*k].name);
    let key: Option<Vec<usize>> = relation.key.iter().map(place).collect();
    spec.has_watermark = relation.time.watermark.is_some();
    if spec.retracts()
        && relation
            .key
            .iter()
            .any(|k| !relation.columns[*k].hidden && relation.columns[*k].generated.is_some())
    {
        return Err(Error::user(
            SqlState::INVALID_TABLE_DEFINITION,
            "a generated column cannot be the key of a table that follows deletes",
        )
        .with_hint("Leave out the PRIMARY KEY, or use columns that are read."));
    }
    let key = key.unwrap_or_default();
    if spec.format != "plain" && key.is_empty() {
        let message = format!(
            "FORMAT {} changes rows and needs a table with a PRIMARY KEY of columns that are read",
            spec.format.to_uppercase()
        );
        return Err(Error::user(SqlState::INVALID_TABLE_DEFINITION, message)
            .with_hint("Use CREATE TABLE name (..., PRIMARY KEY (column)) WITH (...)."));
    }
    Ok(Some(ConnectorSpec { columns, key, ..spec }))
}

pub(crate) fn is_key_type(data_type: &DataType) -> bool {
    eddyline_types::sql_types::is_scalar_struct(data_type)
        || !matches!(
            data_type,
            DataType::Map(..)
                | DataType::Struct(_)
                | DataType::List(_)
                | DataType::LargeList(_)
                | DataType::Null
        )
}
