//! CREATE SINK: its query and its target, which is a connector or a table.

use super::create::{query_columns, view_query};
use eddyline_expr::assignment::is_assignable;
use eddyline_expr::pg_types;
use eddyline_protocol::connector::{TABLE_OPTIONS, TABLE_SINK};
use eddyline_protocol::privileges::{Privilege, PrivilegeObject};
use eddyline_protocol::{Catalog, ConnectorSpec, Relation};
use eddyline_sql::bind::{Binder, PlannedQuery, connections, dml};
use eddyline_sql::parse::{CreateTree, LocatedName, StatementTree, parse};
use eddyline_types::{Error, ObjectId, Result, SqlState};
use sqlparser::ast::{ObjectName, Statement};
use std::collections::BTreeSet;

/// Options of a sink into a table.
const INTO_OPTIONS: [&str; 6] =
    ["type", "force_append_only", "on_error", "sink_rate_limit", "paused", "freshness"];

/// Plans the query of a sink, and gives the relation its columns and its connector.
pub(super) fn sink_planned(
    binder: &Binder<'_>,
    tree: &CreateTree,
    relation: &mut Relation,
) -> Result<PlannedQuery> {
    let options = connections::with_connection(binder, &tree.options)?;
    connections::check_secrets(binder, &tree.encode_options)?;
    let connector = match (options.get("connector").map(|name| name.to_lowercase()), &tree.into) {
        (_, Some(_)) => TABLE_SINK.to_owned(),
        (Some(connector), None) if connector != TABLE_SINK => connector,
        (_, None) => {
            let hint = "Add WITH (connector = 'kafka' | 'file' | 'http' | 'blackhole', ...), or \
                        INTO table.";
            return Err(invalid("a sink needs a connector").with_hint(hint));
        }
    };
    binder.context.system.check_sink_connector(&connector)?;
    let mut planned = query(binder, tree, relation)?;
    let (format, encode, encode_options) =
        (tree.format.clone(), tree.encode.clone(), tree.encode_options.clone());
    let mut spec = ConnectorSpec {
        connector,
        options,
        format,
        encode,
        encode_options,
        ..ConnectorSpec::default()
    };
    if let Some((table, columns)) = &tree.into {
        into_table(binder, table, columns, &mut planned, &mut spec)?;
    }
    apply_type(&mut spec)?;
    if spec.has_native_format()
        && spec.format.is_empty()
        && spec.options.contains_key("primary_key")
    {
        spec.format = "upsert".into();
    }
    relation.columns = query_columns(&planned);
    // They become part of the plan, which must equal that of an earlier release.
    relation.columns.iter_mut().for_each(|column| column.ty.scalar_type = None);
    relation.set_spec(Some(ConnectorSpec { columns: relation.columns.clone(), ..spec }));
    Ok(planned)
}

fn query(binder: &Binder<'_>, tree: &CreateTree, relation: &mut Relation) -> Result<PlannedQuery> {
    match (&tree.from, &tree.query) {
        (Some(from), None) => {
            binder.relation(from)?;
            let text = format!("SELECT * FROM {from}");
            relation.set_query(Some(text.clone()));
            let parsed = parse(&text)?.pop().ok_or_else(|| Error::internal("an empty query"))?;
            let StatementTree::Sql(statement) = &parsed.tree else {
                return Err(Error::internal("a query was expected"));
            };
            let Statement::Query(query) = statement.as_ref() else {
                return Err(Error::internal("a query was expected"));
            };
            view_query(binder, query)
        }
        (None, Some((query, text))) => {
            relation.set_query(Some(text.clone()));
            view_query(binder, query)
        }
        _ => {
            Err(Error::user(SqlState::SYNTAX_ERROR, "CREATE SINK needs FROM relation or AS query"))
        }
    }
}

/// `type` is RisingWave's other spelling of FORMAT.
fn apply_type(spec: &mut ConnectorSpec) -> Result<()> {
    let Some(given) = spec.options.get("type") else { return Ok(()) };
    let format = match given.as_str() {
        "append-only" => "plain",
        "upsert" | "debezium" => given.as_str(),
        other => {
            return Err(invalid(format!("invalid value for option \"type\": \"{other}\""))
                .with_hint("Use 'append-only' or 'upsert'."));
        }
    };
    if !spec.format.is_empty() && spec.format != format {
        return Err(invalid(format!(
            "type = '{given}' contradicts FORMAT {}",
            spec.format.to_uppercase()
        )));
    }
    spec.format = format.to_owned();
    Ok(())
}

/// Matches the columns of the query with those of the table, as INSERT does, and gives them their
/// names.
fn into_table(
    binder: &Binder<'_>,
    name: &ObjectName,
    named: &[LocatedName],
    planned: &mut PlannedQuery,
    spec: &mut ConnectorSpec,
) -> Result<()> {
    if !spec.format.is_empty() {
        return Err(invalid("a sink into a table has no FORMAT")
            .with_hint("Use WITH (type = 'append-only' | 'upsert')."));
    }
    if let Some(option) =
        spec.options.keys().find(|option| !INTO_OPTIONS.contains(&option.as_str()))
    {
        return Err(invalid(format!("a sink into a table has no option \"{option}\""))
            .with_hint(format!("Known are: {}.", INTO_OPTIONS.join(", "))));
    }
    let reads = binder.reads.borrow().clone();
    let table = binder.target(name, "sink into")?;
    if upstream(binder.context.catalog, reads).contains(&table.id) {
        let message =
            format!("a sink into table \"{}\" cannot read what depends on that table", table.name);
        return Err(Error::user(SqlState::INVALID_OBJECT_DEFINITION, message)
            .with_detail("The sink would create a cycle."));
    }
    let catalog = binder.context.catalog;
    let has_keys = catalog.unique_indexes(table.id).next().is_some()
        || catalog.referencing(table.id).next().is_some();
    if has_keys
        || !table.rules.foreign_keys.is_empty()
        || table.rules.on_duplicate == Some(eddyline_protocol::constraint::OnDuplicate::Error)
    {
        return Err(Error::unsupported(
            "a sink into a table with UNIQUE, foreign keys or ON CONFLICT ERROR is not supported",
        ));
    }
    binder.reads.borrow_mut().insert(table.id);
    let columns = target_columns(&table, named, planned.names.len())?;
    for (field, column) in
        planned.output().fields().iter().zip(columns.iter().map(|at| &table.columns[*at]))
    {
        if !is_assignable(field.data_type(), &column.ty.data_type, false) {
            let (to, from) =
                (pg_types::name(&column.ty.data_type), pg_types::name(field.data_type()));
            let message = format!(
                "column \"{}\" is of type {to} but expression is of type {from}",
                column.name
            );
            return Err(Error::user(SqlState::DATATYPE_MISMATCH, message)
                .with_hint("You will need to rewrite or cast the expression."));
        }
    }
    planned.names = columns.iter().map(|at| table.columns[*at].name.clone()).collect();
    let key: Option<Vec<usize>> =
        table.key.iter().map(|of| columns.iter().position(|at| at == of)).collect();
    // An append-only table takes no upserts.
    let key = key.filter(|_| !table.append_only);
    let is_forced = spec
        .options
        .get("force_append_only")
        .is_some_and(|value| value.eq_ignore_ascii_case("true"));
    match (spec.options.get("type").map(String::as_str), &key) {
        (None, Some(_)) if !is_forced => spec.format = "upsert".into(),
        (Some("upsert"), None) => {
            return Err(invalid(format!(
                "type = 'upsert' needs all columns of a PRIMARY KEY of table \"{}\"",
                table.name
            )));
        }
        (Some("debezium"), _) => {
            return Err(invalid("a sink into a table has type 'append-only' or 'upsert'"));
        }
        _ => {}
    }
    spec.key = key.unwrap_or_default();
    let values =
        [table.id.to_string(), columns.iter().map(usize::to_string).collect::<Vec<_>>().join(",")];
    spec.options.extend(TABLE_OPTIONS.map(str::to_owned).into_iter().zip(values));
    let deletes =
        spec.format == "upsert" || spec.options.get("type").is_some_and(|given| given == "upsert");
    let privileges = [Some(Privilege::Insert), deletes.then_some(Privilege::Delete)];
    privileges
        .into_iter()
        .flatten()
        .try_for_each(|right| binder.check_privilege(right, &PrivilegeObject::Relation(table.id)))
}

/// Positions of the target columns, for a query with `values` columns.
fn target_columns(table: &Relation, named: &[LocatedName], values: usize) -> Result<Vec<usize>> {
    let mut columns = Vec::new();
    for column in named {
        let at = dml::column_position(table, &column.name)
            .map_err(|e| e.with_position(column.position))?;
        if columns.contains(&at) {
            let message = format!("column \"{}\" specified more than once", column.name);
            return Err(
                Error::user(SqlState::DUPLICATE_COLUMN, message).with_position(column.position)
            );
        }
        columns.push(at);
    }
    if named.is_empty() {
        columns.extend(
            (0..table.columns.len())
                .filter(|at| !table.columns[*at].hidden && table.columns[*at].generated.is_none())
                .take(values),
        );
    }
    match columns.len().cmp(&values) {
        std::cmp::Ordering::Less => Err(Error::user(
            SqlState::SYNTAX_ERROR,
            "the sink has more expressions than target columns",
        )),
        std::cmp::Ordering::Greater => Err(Error::user(
            SqlState::SYNTAX_ERROR,
            "the sink has more target columns than expressions",
        )),
        std::cmp::Ordering::Equal => Ok(columns),
    }
}

/// These relations and their transitive inputs, through queries and sinks into tables.
fn upstream(catalog: &Catalog, mut found: BTreeSet<ObjectId>) -> BTreeSet<ObjectId> {
    let mut open: Vec<ObjectId> = found.iter().copied().collect();
    while let Some(id) = open.pop() {
        let reads = catalog
            .relations
            .get(&id)
            .into_iter()
            .flat_map(|relation| relation.depends_on.iter().copied());
        let writers = catalog
            .dependents(id)
            .filter(|sink| sink.target_table() == Some(id))
            .map(|sink| sink.id);
        open.extend(reads.chain(writers).filter(|id| found.insert(*id)));
    }
    found
}

fn invalid(message: impl Into<String>) -> Error {
    Error::user(SqlState::INVALID_PARAMETER_VALUE, message)
}
