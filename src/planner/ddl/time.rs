//! WATERMARK, its options and `retention_seconds` in CREATE SOURCE and CREATE TABLE, and REPLAY
//! LATE ROWS.

use arrow::datatypes::{DataType, Field, Schema};
use datafusion::common::DFSchema;
use eddyline_expr::errors::from_datafusion;
use eddyline_expr::pg_types;
use eddyline_expr::time_frames::is_time;
use eddyline_protocol::plan::{INGESTED_AT, WatermarkDef};
use eddyline_protocol::{ColumnDef, Relation, RelationKind};
use eddyline_sql::bind::column_values::is_processing_time;
use eddyline_sql::bind::expr::constant;
use eddyline_sql::bind::names::quoted;
use eddyline_sql::bind::query::plans::fixed_length;
use eddyline_sql::bind::time_zone::label;
use eddyline_sql::bind::{Binder, immutability, parse_stored_expr};
use eddyline_sql::encode::encode_expr;
use eddyline_sql::parse::upload_options::{UPLOAD_OPTIONS, UPLOAD_PREFIX};
use eddyline_sql::parse::{CreateTree, LocatedName, StatementTree, parse};
use eddyline_sql::statement::BoundStatement;
use eddyline_types::{Error, Result, SqlState};
use sqlparser::ast::{self, ObjectName};
use std::collections::BTreeMap;

const IDLE_TIMEOUT: &str = "watermark.idle_timeout";
const ADVANCE: &str = "watermark.advance_when_idle";
const MAX_AHEAD: &str = "watermark.max_ahead";
const RETENTION: &str = "retention_seconds";

const DEFAULT_IDLE_MICROS: u64 = 10_000_000;
/// A day: a local time without a zone may be 14 hours ahead.
const DEFAULT_AHEAD_MICROS: u64 = 86_400_000_000;

fn invalid(message: impl Into<String>) -> Error {
    Error::user(SqlState::INVALID_PARAMETER_VALUE, message)
}

fn unknown_option(name: &str) -> Error {
    let hint =
        format!("With a WATERMARK clause, there are {IDLE_TIMEOUT}, {ADVANCE} and {MAX_AHEAD}.");
    invalid(format!("option \"{name}\" does not apply here")).with_hint(hint)
}

/// Binds the watermark and retention of a new source or table whose columns are bound.
pub(super) fn bind_time(
    binder: &Binder<'_>,
    tree: &CreateTree,
    relation: &mut Relation,
) -> Result<()> {
    let known: &[&str] = if tree.watermark.is_some() {
        &[IDLE_TIMEOUT, ADVANCE, MAX_AHEAD, RETENTION]
    } else {
        &[RETENTION]
    };
    if let Some(name) = tree
        .time_options
        .keys()
        .find(|name| !known.contains(&name.as_str()) && !is_upload_option(relation, name))
    {
        return Err(unknown_option(name));
    }
    if let Some((column, expr)) = &tree.watermark {
        if !relation.append_only {
            return Err(Error::unsupported("WATERMARK needs a source or an APPEND ONLY table")
                .with_hint(
                    "Write APPEND ONLY after the columns. An update or a delete could reopen a \
                     closed window.",
                )
                .with_position(column.position));
        }
        relation.time.watermark = Some(
            watermark(binder, tree, relation, column, expr)
                .map_err(|e| e.with_position(column.position))?,
        );
    }
    let Some(seconds) = tree.time_options.get(RETENTION) else { return Ok(()) };
    if relation.kind() != RelationKind::Table || !relation.append_only {
        return Err(Error::unsupported("retention_seconds needs an APPEND ONLY table").with_hint(
            "To let rows expire from a view, filter it by now(), as in ts > now() - INTERVAL '1 \
             day'.",
        ));
    }
    if relation.columns.iter().any(|column| column.name == INGESTED_AT) {
        return Err(Error::user(
            SqlState::DUPLICATE_COLUMN,
            format!("column name \"{INGESTED_AT}\" is reserved in a table with retention_seconds"),
        ));
    }
    relation.time.retention_seconds = Some(retention_seconds(seconds)?);
    relation.columns.push(ColumnDef {
        hidden: true,
        generated: Some("proctime()".into()),
        ..ColumnDef::new(INGESTED_AT, pg_types::timestamptz())
    });
    Ok(())
}

fn retention_seconds(text: &str) -> Result<u64> {
    let parsed = text.parse::<u32>().ok().filter(|seconds| *seconds > 0).map(u64::from);
    parsed.ok_or_else(|| {
        invalid(format!("retention_seconds must be a positive integer, not \"{text}\""))
    })
}

fn alter_retention(binder: &Binder<'_>, table: &mut Relation, seconds: Option<&str>) -> Result<()> {
    let Some(seconds) = seconds.filter(|_| table.time.retention_seconds.is_some()) else {
        return Err(Error::unsupported(format!(
            "option \"{RETENTION}\" cannot be added or removed"
        ))
        .with_hint("Create another table, and INSERT INTO ... SELECT."));
    };
    if let Some((index, _)) = binder.context.catalog.all_indexes(table.id).next() {
        let message = format!("the rows of index \"{}\" would expire at another time", index.name);
        return Err(Error::user(SqlState::DEPENDENT_OBJECTS, message)
            .with_hint("Drop it, and create it again afterwards."));
    }
    table.time.retention_seconds = Some(retention_seconds(seconds)?);
    Ok(())
}

/// ALTER WATERMARK. The watermark stays where it is until the new expression passes it.
pub(super) fn alter_watermark(
    binder: &Binder<'_>,
    relation: &mut Relation,
    name: &LocatedName,
    written: &ast::Expr,
) -> Result<()> {
    let Some(old) = relation
        .time
        .watermark
        .clone()
        .filter(|old| relation.columns[old.column].name == name.name)
    else {
        return Err(Error::unsupported(format!(
            "column \"{}\" has no watermark, and cannot get one",
            name.name
        ))
        .with_position(name.position));
    };
    let statements = parse(&relation.definition)?;
    let Some(StatementTree::Create(tree)) = statements.first().map(|first| &first.tree) else {
        return Err(Error::internal("a definition has no CREATE"));
    };
    let expr = watermark(binder, tree, relation, name, written)?.expr;
    relation.time.watermark = Some(WatermarkDef { expr, ..old });
    Ok(())
}

fn watermark(
    binder: &Binder<'_>,
    tree: &CreateTree,
    relation: &Relation,
    name: &LocatedName,
    written: &ast::Expr,
) -> Result<WatermarkDef> {
    let missing = || {
        Error::user(
            SqlState::UNDEFINED_COLUMN,
            format!("column \"{}\" named in WATERMARK does not exist", name.name),
        )
    };
    let column =
        relation.columns.iter().position(|column| column.name == name.name).ok_or_else(missing)?;
    let ty = &relation.columns[column].ty.data_type;
    if !is_time(ty) {
        let message = format!(
            "a watermark is for a timestamp, date or integer column, not one of type {}",
            pg_types::name(ty)
        );
        return Err(Error::user(SqlState::DATATYPE_MISMATCH, message));
    }
    let zone = tree.zone.as_deref().map_or(Ok(binder.zone.clone()), label)?;
    let zoned = Binder::new(binder.parsed, &binder.context, &[], true).in_zone(zone);
    let all = DFSchema::try_from(relation.schema().as_ref().clone()).map_err(from_datafusion)?;
    let expr = zoned.standalone(written, &all, Some(&ColumnDef::new(&name.name, ty.clone())))?;
    immutability::check(&expr)?;
    if expr.column_refs().iter().map(|used| &used.name).ne([&name.name]) {
        return Err(Error::unsupported(format!(
            "a watermark must be computed from column \"{}\" alone",
            name.name
        ))
        .with_hint("Subtract the delay that you allow, as in ts - INTERVAL '5 seconds'."));
    }
    let own = DFSchema::try_from(Schema::new(vec![Field::new(&name.name, ty.clone(), true)]))
        .map_err(from_datafusion)?;
    let mut def = WatermarkDef {
        column,
        expr: encode_expr(&expr, &own)?,
        idle_micros: Some(DEFAULT_IDLE_MICROS),
        advances_when_idle: false,
        max_ahead_micros: (!ty.is_integer()).then_some(DEFAULT_AHEAD_MICROS),
        is_processing_time: is_processing_time(&relation.columns[column]),
    };
    let options = tree
        .time_options
        .iter()
        .filter(|(name, _)| *name != RETENTION && !name.starts_with(UPLOAD_PREFIX));
    set_options(
        binder,
        &mut def,
        ty,
        options.map(|(name, value)| (name.as_str(), Some(value.as_str()))),
    )?;
    Ok(def)
}

/// Whether an option is the relation's own, and not for its connector.
pub(super) fn is_own_option(name: &str) -> bool {
    name.starts_with("watermark.") || name.starts_with(UPLOAD_PREFIX) || name == RETENTION
}

fn is_upload_option(relation: &Relation, name: &str) -> bool {
    relation.kind() == RelationKind::Table
        && name.strip_prefix(UPLOAD_PREFIX).is_some_and(|name| UPLOAD_OPTIONS.contains(&name))
}

/// Applies `ALTER ... SET` of options about time.
pub(super) fn alter_options(
    binder: &Binder<'_>,
    relation: &mut Relation,
    changes: &BTreeMap<String, Option<String>>,
) -> Result<()> {
    let mut changes = changes.clone();
    changes.retain(|name, _| !is_upload_option(relation, name));
    if let Some(seconds) = changes.remove(RETENTION) {
        alter_retention(binder, relation, seconds.as_deref())?;
    }
    if changes.is_empty() {
        return Ok(());
    }
    let Some(def) = &mut relation.time.watermark else {
        return Err(Error::user(
            SqlState::WRONG_OBJECT_TYPE,
            format!("{} \"{}\" has no watermark", relation.kind().name(), relation.name),
        ));
    };
    let ty = &relation.columns[def.column].ty.data_type;
    set_options(
        binder,
        def,
        ty,
        changes.iter().map(|(name, value)| (name.as_str(), value.as_deref())),
    )
}

/// Sets options of a watermark over a column of some type. `None` is an option's default.
fn set_options<'o>(
    binder: &Binder<'_>,
    def: &mut WatermarkDef,
    ty: &DataType,
    options: impl Iterator<Item = (&'o str, Option<&'o str>)>,
) -> Result<()> {
    for (name, value) in options {
        match name {
            IDLE_TIMEOUT => def.idle_micros = duration(binder, name, value, DEFAULT_IDLE_MICROS)?,
            MAX_AHEAD if value.is_none() && ty.is_integer() => {}
            MAX_AHEAD => {
                def.max_ahead_micros = duration(binder, name, value, DEFAULT_AHEAD_MICROS)?
            }
            ADVANCE => {
                def.advances_when_idle = match value.map(str::to_lowercase).as_deref() {
                    None | Some("false" | "off") => false,
                    Some("true" | "on") => true,
                    Some(other) => {
                        return Err(invalid(format!(
                            "{ADVANCE} must be true or false, not \"{other}\""
                        )));
                    }
                }
            }
            _ => return Err(unknown_option(name)),
        }
    }
    if def.advances_when_idle
        && (def.idle_micros.is_none() || !matches!(ty, DataType::Timestamp(..)))
    {
        return Err(invalid(format!("{ADVANCE} needs a timestamp column and an idle timeout")));
    }
    if ty.is_integer() && def.max_ahead_micros.is_some() {
        return Err(invalid(format!("{MAX_AHEAD} needs a timestamp or date column")).with_hint(
            "Put the watermark on a generated column, such as ts timestamptz AS \
             to_timestamp(seconds).",
        ));
    }
    Ok(())
}

/// An option that is an interval or `off`, in microseconds.
fn duration(
    binder: &Binder<'_>,
    option: &str,
    text: Option<&str>,
    default: u64,
) -> Result<Option<u64>> {
    let Some(text) = text else { return Ok(Some(default)) };
    if text.eq_ignore_ascii_case("off") {
        return Ok(None);
    }
    let written = parse_stored_expr(&format!("'{}'::interval", text.replace('\'', "''")))?;
    let value = binder
        .standalone(&written, &DFSchema::empty(), None)
        .and_then(|expr| constant(&expr))
        .ok()
        .flatten();
    let micros = value
        .as_ref()
        .and_then(fixed_length)
        .and_then(|micros| u64::try_from(micros).ok())
        .filter(|micros| *micros > 0);
    let wrong = || {
        invalid(format!("invalid value for option \"{option}\": \"{text}\""))
            .with_hint("Write a positive interval without months, such as '30 seconds', or 'off'.")
    };
    micros.map(Some).ok_or_else(wrong)
}

/// Inserts a job's late rows into a table, matching columns by name.
pub(super) fn replay_late_rows(
    binder: &Binder<'_>,
    from: &ObjectName,
    into: &ObjectName,
    condition: Option<&str>,
) -> Result<BoundStatement> {
    let (from, into, catalog) =
        (binder.relation(from)?, binder.relation(into)?, binder.context.catalog);
    let readers: Vec<_> = catalog.dependents(from.id).filter(|reader| reader.has_job()).collect();
    let job = match readers[..] {
        _ if from.has_job() => from.id,
        [reader] => reader.id,
        _ => {
            return Err(Error::user(
                SqlState::WRONG_OBJECT_TYPE,
                format!("each view or sink that reads \"{}\" has its own late rows", from.name),
            )
            .with_hint("Name one of them: REPLAY LATE ROWS OF view INTO table."));
        }
    };
    let columns =
        || into.columns.iter().filter(|column| !column.hidden && column.generated.is_none());
    let names: Vec<String> = columns().map(|column| quoted(&column.name)).collect();
    let row = with_current_keys(&from, "e.\"row\"::jsonb")?;
    let typed: Vec<String> = columns()
        .map(|column| format!("{} {}", quoted(&column.name), column.ty.type_name()))
        .collect();
    let text = format!(
        "INSERT INTO {}.{} ({}) SELECT r.* FROM (SELECT \"row\" FROM eddy_catalog.errors WHERE \
         kind IN ('late', 'future') AND job = {job} AND ({}\n)) e, jsonb_to_record({row}) AS r({})",
        quoted(&into.schema_name),
        quoted(&into.name),
        names.join(", "),
        condition.unwrap_or("true"),
        typed.join(", ")
    );
    let parsed = parse(&text)?.pop().ok_or_else(|| Error::internal("an empty statement"))?;
    crate::bind(&parsed, &binder.context, &[])
}

/// SQL for a recorded row under today's column names. A row has the names of the plan that recorded
/// it.
fn with_current_keys(table: &Relation, row: &str) -> Result<String> {
    let literal = |name: &String| format!("'{}'", name.replace('\'', "''"));
    // Newest first.
    let names_of = |column: &ColumnDef| {
        std::iter::once(&column.name)
            .chain(column.history.iter().rev().flat_map(|(_, name)| name))
            .map(literal)
            .collect::<Vec<_>>()
    };
    let all: Vec<Vec<String>> = table
        .columns
        .iter()
        .filter(|column| !column.hidden && !column.history.is_empty())
        .map(names_of)
        .collect();
    let has_any = |names: &[String]| format!("{row} ?| ARRAY[{}]", names.join(", "));
    let mut sql = row.to_owned();
    for names in &all {
        let others = || all.iter().filter(|other| other[0] != names[0]);
        if others().any(|other| other.contains(&names[0]) && names.contains(&other[0])) {
            return Err(Error::unsupported(format!(
                "columns of \"{}\" have exchanged names, so its late rows are ambiguous",
                table.name
            ))
            .with_hint("Insert them from the column \"row\" of eddy_catalog.errors."));
        }
        let case = |name: &String| {
            // A name that another column had counts only if the row has a later name for that one.
            let later = others().filter_map(|other| {
                Some(&other[..other.iter().position(|old| old == name).filter(|at| *at > 0)?])
            });
            let conditions: Vec<String> =
                later.chain([std::slice::from_ref(name)]).map(has_any).collect();
            format!("WHEN {} THEN {row} -> {name} ", conditions.join(" AND "))
        };
        sql += &format!(
            " || jsonb_build_object({}, CASE {}END)",
            names[0],
            names.iter().map(case).collect::<String>()
        );
    }
    Ok(sql)
}
