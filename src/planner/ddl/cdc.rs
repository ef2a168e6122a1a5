//! Change data capture: sources that read a database's log, their tables, IMPORT FOREIGN SCHEMA,
//! RESNAPSHOT and VERIFY TABLE.

use super::create::{created, read_columns};
use crate::stream;
use arrow::datatypes::DataType;
use eddyline_protocol::cdc::{
    AUTO_SCHEMA_CHANGE, CDC_TABLE, IDENTITY_COLUMNS, INCLUDE_TIMESTAMP, MONGODB_CDC,
    REWRITE_CONVERTED, REWRITE_OF, ROW_KEY, SNAPSHOT_REQUEST, SOURCE_TABLE, stream_columns,
};
use eddyline_protocol::privileges::{Privilege, PrivilegeObject};
use eddyline_protocol::{ColumnDef, ConnectorSpec, Relation, RelationKind};
use eddyline_sql::bind::Binder;
use eddyline_sql::parse::{CdcTree, CreateTree};
use eddyline_sql::statement::{BoundStatement, CdcStatement};
use eddyline_types::{Error, Result, SqlState};
use sqlparser::ast::ObjectName;
use std::sync::Arc;

fn wrong_kind(message: String, hint: &str) -> Error {
    Error::user(SqlState::WRONG_OBJECT_TYPE, message).with_hint(hint)
}

/// Resolves a CDC source. SELECT on it gives access to everything that its upstream database user
/// can read.
fn source(binder: &Binder<'_>, name: &ObjectName) -> Result<Arc<Relation>> {
    let source = binder.relation(name)?;
    if !source.is_cdc() {
        let hint =
            "Create one WITH (connector = 'postgres-cdc' | 'mysql-cdc' | 'mongodb-cdc', ...).";
        return Err(wrong_kind(
            format!("\"{}\" is not a source of change data capture", source.name),
            hint,
        ));
    }
    binder.check_privilege(Privilege::Select, &PrivilegeObject::Relation(source.id))?;
    Ok(source)
}

fn captured(binder: &Binder<'_>, name: &ObjectName) -> Result<Arc<Relation>> {
    let table = binder.relation(name)?;
    if table.cdc_source().is_none() {
        let hint = "The statement is for tables of CREATE TABLE ... FROM source TABLE '...'.";
        return Err(wrong_kind(
            format!("\"{}\" is not captured from a database", table.name),
            hint,
        ));
    }
    binder.check_owner(&PrivilegeObject::Relation(table.id))?;
    Ok(table)
}

/// CREATE SOURCE or CREATE TABLE with a CDC connector.
pub(super) fn bind_source(
    tree: &CreateTree,
    mut relation: Relation,
    spec: ConnectorSpec,
) -> Result<BoundStatement> {
    if !spec.is_cdc()
        || relation.kind() != RelationKind::Source
        || !tree.columns.is_empty()
        || tree.watermark.is_some()
        || !tree.time_options.is_empty()
    {
        let message =
            format!("connector \"{}\" belongs to a source without columns", spec.connector);
        return Err(wrong_kind(
            message,
            "Use CREATE SOURCE s WITH (...), then CREATE TABLE t (*) FROM s TABLE 'schema.table'.",
        ));
    }
    relation.set_spec(Some(ConnectorSpec { columns: stream_columns(), ..spec }));
    let graph = stream::cdc::plan_source(&relation)?;
    Ok(created(relation, Some(graph), tree.if_not_exists, Vec::new()))
}

/// The connector of `CREATE TABLE .. FROM source TABLE name`, which has no columns yet.
fn table_spec(tree: &CreateTree, table: &str) -> Result<ConnectorSpec> {
    let mut spec = ConnectorSpec {
        connector: CDC_TABLE.to_owned(),
        options: tree.options.clone(),
        ..ConnectorSpec::default()
    };
    let included = usize::from(tree.options.contains_key(INCLUDE_TIMESTAMP));
    let refused = [
        (tree.append_only && !spec.has_cdc_events(), "APPEND ONLY without events = 'true'"),
        (tree.temporary, "TEMPORARY"),
        (tree.watermark.is_some(), "WATERMARK"),
        (!tree.time_options.is_empty() && !spec.has_cdc_events(), "a retention period"),
        (!tree.format.is_empty(), "FORMAT"),
        (tree.query.is_some(), "AS"),
        (tree.has_star && tree.columns.len() > included, "* beside other columns"),
        (
            tree.columns
                .iter()
                .any(|column| column.generated.is_some() || column.numbered.is_some()),
            "a generated, serial or identity column",
        ),
        (tree.columns.iter().any(|column| column.name.name == ROW_KEY), "a column named _row_key"),
        (
            [
                "connector",
                SOURCE_TABLE,
                SNAPSHOT_REQUEST,
                REWRITE_OF,
                REWRITE_CONVERTED,
                IDENTITY_COLUMNS,
            ]
            .iter()
            .any(|name| tree.options.contains_key(*name)),
            "an option that names a connector or table",
        ),
    ];
    if let Some((_, what)) = refused.into_iter().find(|(is_there, _)| *is_there) {
        return Err(Error::unsupported(format!("{what} is not supported in a captured table")));
    }
    spec.options.insert(SOURCE_TABLE.to_owned(), table.to_owned());
    Ok(spec)
}

/// `CREATE TABLE name (*) FROM ..`: columns are discovered from the source. Such a table follows
/// schema changes by default.
pub(super) fn bind_star(
    binder: &Binder<'_>,
    tree: &CreateTree,
    (from, table): &(ObjectName, String),
) -> Result<BoundStatement> {
    let (source, spec) = (source(binder, from)?, table_spec(tree, table)?);
    let is_specified = |spec: &ConnectorSpec| spec.options.contains_key(AUTO_SCHEMA_CHANGE);
    let is_decided =
        spec.has_cdc_events() || is_specified(&spec) || source.spec().is_some_and(is_specified);
    let options =
        Vec::from_iter((!is_decided).then(|| (AUTO_SCHEMA_CHANGE.to_owned(), "true".to_owned())));
    Ok(BoundStatement::Cdc(Box::new(CdcStatement::FindColumns {
        source,
        table: spec,
        create: Box::new(binder.parsed.clone()),
        options,
    })))
}

/// Finishes a table that has its columns and its key.
pub(super) fn bind_table(
    binder: &Binder<'_>,
    tree: &CreateTree,
    (from, table): &(ObjectName, String),
    mut relation: Relation,
) -> Result<BoundStatement> {
    relation.depends_on = vec![source(binder, from)?.id];
    let spec = table_spec(tree, table)?;

    relation.append_only = spec.has_cdc_events();
    allow_nulls(&mut relation);
    relation.set_spec(Some(ConnectorSpec {
        columns: read_columns(&relation),
        key: relation.key.clone(),
        ..spec
    }));
    if relation.key.is_empty() {
        add_row_key(&mut relation);
    }
    check_columns(&relation)?;
    super::user_types::check_columns(binder, &relation)?;
    super::time::bind_time(binder, tree, &mut relation)?;
    relation.table = Some(stream::MAIN_TABLE);
    super::constraints::distribute(&mut relation, &tree.distributed_by)?;
    let graph = stream::table::plan_table(binder, &relation)?;
    Ok(created(relation, Some(graph), tree.if_not_exists, Vec::new()))
}

/// The hidden key of a captured table without one.
pub(super) fn add_row_key(table: &mut Relation) {
    table.key = vec![table.columns.len()];
    table.columns.push(ColumnDef {
        nullable: false,
        hidden: true,
        ..ColumnDef::new(ROW_KEY, DataType::Binary)
    });
}

/// NOT NULL holds only for statements: an upstream value that a column cannot hold becomes NULL.
fn allow_nulls(table: &mut Relation) {
    for (_, column) in
        table.columns.iter_mut().enumerate().filter(|(at, _)| !table.key.contains(at))
    {
        column.required = column.is_required();
        column.nullable = true;
    }
}

/// Whether the columns of a source's tables may be renamed.
pub(super) fn check_rename(binder: &Binder<'_>, source: eddyline_types::ObjectId) -> Result<()> {
    if binder
        .context
        .catalog
        .relations
        .get(&source)
        .and_then(|source| source.spec())
        .is_some_and(|spec| spec.connector == MONGODB_CDC)
    {
        return Err(Error::unsupported(
            "a column of a captured collection cannot be renamed, because its name is its path in \
             the document",
        )
        .with_hint("Rename it in a view."));
    }
    Ok(())
}

/// Prepares the successor of a table that gets other types or another key.
pub(super) fn prepare_rewrite(table: &mut Relation, is_converted: bool) -> Result<()> {
    if is_converted && !table.has_primary_key() {
        return Err(Error::unsupported("USING is not supported in a captured table without a key")
            .with_hint("Without it, the rows are read from the source."));
    }
    allow_nulls(table);
    let columns = read_columns(table);
    let id = table.id;
    if let Some(spec) = table.spec_mut() {
        spec.columns = columns;
        spec.options.remove(IDENTITY_COLUMNS);
        spec.options.extend([
            (REWRITE_OF.to_owned(), id.to_string()),
            (REWRITE_CONVERTED.to_owned(), is_converted.to_string()),
        ]);
    }
    Ok(())
}

/// Call this before a column is added.
pub(super) fn keep_identities(table: &mut Relation) {
    let position = table.columns.len();
    let has_row_key =
        table.cdc_source().is_some() && !table.has_primary_key() && !table.append_only;
    if let Some(spec) = table.spec_mut().filter(|_| has_row_key) {
        spec.options.entry(IDENTITY_COLUMNS.to_owned()).or_insert_with(|| position.to_string());
    }
}

/// Refuses columns that the source cannot fill.
pub(super) fn check_columns(table: &Relation) -> Result<()> {
    let is_refused = |column: &&ColumnDef| {
        column.generated.is_some()
            || column.ty.declared.as_ref().is_some_and(|declared| declared.has_enum())
    };
    match table.columns.iter().find(is_refused) {
        Some(column) => Err(Error::unsupported(format!(
            "column \"{}\" of a captured table cannot be generated or of an enum type",
            column.name
        ))
        .with_hint("Compute it in a view. The labels of an enum arrive as text.")),
        None => Ok(()),
    }
}

fn reads_topic_by_key(table: &Relation) -> bool {
    table.kind() == RelationKind::Table
        && table.spec().is_some_and(|spec| {
            spec.connector == "kafka" && spec.format != "plain" && !spec.key.is_empty()
        })
}

pub(crate) fn bind_statement(binder: &Binder<'_>, tree: &CdcTree) -> Result<BoundStatement> {
    let statement = match tree {
        CdcTree::Import { schema, listed, are_excluded, source: from, into } => {
            let (schema, listed, into) = (schema.clone(), listed.clone(), into.clone());
            CdcStatement::Import {
                source: source(binder, from)?,
                schema,
                listed,
                are_excluded: *are_excluded,
                into,
            }
        }
        CdcTree::Resnapshot { is_source: false, name }
            if reads_topic_by_key(&*binder.relation(name)?) =>
        {
            let table = binder.relation(name)?;
            binder.check_owner(&PrivilegeObject::Relation(table.id))?;
            CdcStatement::ResnapshotTopic { table }
        }
        CdcTree::Resnapshot { is_source: false, name } => {
            CdcStatement::Resnapshot { tables: vec![captured(binder, name)?], tag: "ALTER TABLE" }
        }
        CdcTree::Resnapshot { is_source: true, name } => {
            let source = source(binder, name)?;
            binder.check_owner(&PrivilegeObject::Relation(source.id))?;
            CdcStatement::Resnapshot {
                tables: binder.context.catalog.cdc_tables(source.id).cloned().collect(),
                tag: "ALTER SOURCE",
            }
        }
        CdcTree::Verify { table } => CdcStatement::Verify { table: captured(binder, table)? },
    };
    Ok(BoundStatement::Cdc(Box::new(statement)))
}
