//! Sequences, and the columns that take their numbers from one.

use super::create;
use arrow::datatypes::DataType;
use eddyline_protocol::catalog::{CatalogChange, DEFAULT_SCHEMA};
use eddyline_protocol::sequence::Sequence;
use eddyline_protocol::stored_expr::{Reference, ReferenceKind};
use eddyline_protocol::{Catalog, Relation, RelationBody, StoredExpr};
use eddyline_sql::bind::names::QualifiedName;
use eddyline_sql::bind::{Binder, dml, references, types};
use eddyline_sql::parse::{CreateTree, SequenceColumn, SequenceOptions, fold};
use eddyline_sql::statement::{BoundStatement, CreateRelation, DdlStatement};
use eddyline_types::{Error, ObjectId, Result, SqlState, sql_types};
use sqlparser::ast::ObjectName;
use std::sync::Arc;

/// Maximum bytes of a generated name.
const MAX_NAME: usize = 63;

fn invalid(message: String) -> Error {
    Error::user(SqlState::INVALID_PARAMETER_VALUE, message)
}

/// Applies sequence options. Omitted ones keep their previous value or PostgreSQL's default.
fn defined(
    options: &SequenceOptions,
    before: Option<&Sequence>,
    default_type: DataType,
) -> Result<Sequence> {
    let data_type = match &options.data_type {
        Some(of) => types::arrow_type(of)?,
        None => before.map_or(default_type, |b| b.data_type.clone()),
    };
    let (smallest, largest) = match data_type {
        DataType::Int16 => (i16::MIN.into(), i16::MAX.into()),
        DataType::Int32 => (i32::MIN.into(), i32::MAX.into()),
        DataType::Int64 => (i64::MIN, i64::MAX),
        _ => return Err(invalid("sequence type must be smallint, integer, or bigint".into())),
    };
    let increment = options.increment.or(before.map(|b| b.increment)).unwrap_or(1);
    if increment == 0 {
        return Err(invalid("INCREMENT must not be zero".into()));
    }
    // Changing the type or direction resets the bounds.
    let before_bounds =
        before.filter(|b| b.data_type == data_type && (b.increment > 0) == (increment > 0));
    let min = options
        .min
        .unwrap_or_else(|| before_bounds.map(|b| b.min))
        .unwrap_or(if increment > 0 { 1 } else { smallest });
    let max = options
        .max
        .unwrap_or_else(|| before_bounds.map(|b| b.max))
        .unwrap_or(if increment > 0 { largest } else { -1 });
    for (name, value) in [("MINVALUE", min), ("MAXVALUE", max)] {
        if !(smallest..=largest).contains(&value) {
            return Err(invalid(format!(
                "{name} ({value}) is out of range for sequence data type {}",
                sql_types::short_name(&data_type)
            )));
        }
    }
    if min >= max {
        return Err(invalid(format!("MINVALUE ({min}) must be less than MAXVALUE ({max})")));
    }
    let start =
        options.start.or(before.map(|b| b.start)).unwrap_or(if increment > 0 { min } else { max });
    let cache = options.cache.or(before.map(|b| b.cache)).unwrap_or(1);
    if cache < 1 {
        return Err(invalid(format!("CACHE ({cache}) must be greater than zero")));
    }
    let next = match (options.restart, before) {
        (Some(at), _) => Some(at.unwrap_or(start)),
        (None, Some(before)) => before.next,
        (None, None) => Some(start),
    };
    for (name, value) in [("START", Some(start)), ("RESTART", next)] {
        let Some(value) = value else { continue };
        if value < min {
            return Err(invalid(format!(
                "{name} value ({value}) cannot be less than MINVALUE ({min})"
            )));
        }
        if value > max {
            return Err(invalid(format!(
                "{name} value ({value}) cannot be greater than MAXVALUE ({max})"
            )));
        }
    }
    let cycles = options.cycles.or(before.map(|b| b.cycles)).unwrap_or(false);
    let is_called = options.restart.is_none() && before.is_some_and(|b| b.is_called);
    Ok(Sequence {
        data_type,
        start,
        increment,
        min,
        max,
        cache,
        cycles,
        next,
        is_called,
        owner: before.and_then(|b| b.owner.clone()),
        version: 0,
    })
}

/// The statement that would make a sequence.
fn definition(name: &str, sequence: &Sequence) -> String {
    format!(
        "CREATE SEQUENCE {name} AS {} {}",
        sql_types::short_name(&sequence.data_type),
        options_clause(sequence)
    )
}

/// All options but the type.
pub(super) fn options_clause(s: &Sequence) -> String {
    let cycle = if s.cycles { " CYCLE" } else { "" };
    format!(
        "INCREMENT BY {} MINVALUE {} MAXVALUE {} START WITH {} CACHE {}{cycle}",
        s.increment, s.min, s.max, s.start, s.cache
    )
}

pub(crate) fn bind_create(
    binder: &Binder<'_>,
    name: &ObjectName,
    options: &SequenceOptions,
    if_not_exists: bool,
) -> Result<BoundStatement> {
    let body = || {
        let sequence = defined(options, None, DataType::Int64)?;
        Ok(RelationBody::Sequence(Sequence {
            owner: owner(binder, options)?.flatten(),
            ..sequence
        }))
    };
    let relation = match create::new_named(binder, name, body, if_not_exists)? {
        Ok(relation) => relation,
        Err(existing) => return Ok(existing),
    };
    let create = CreateRelation {
        relation,
        graph: None,
        exists: false,
        if_not_exists,
        notices: Vec::new(),
        sequences: Vec::new(),
    };
    Ok(BoundStatement::CreateRelation(Box::new(create)))
}

pub(crate) fn bind_alter(
    binder: &Binder<'_>,
    name: &ObjectName,
    options: &SequenceOptions,
    if_exists: bool,
) -> Result<BoundStatement> {
    const TAG: &str = "ALTER SEQUENCE";
    let relation = match binder.relation(name) {
        Err(e) if if_exists && e.sqlstate() == SqlState::UNDEFINED_TABLE => {
            return Ok(BoundStatement::Nothing { tag: TAG });
        }
        found => found?,
    };
    let Some(from) = relation.sequence() else {
        return Err(Error::user(
            SqlState::WRONG_OBJECT_TYPE,
            format!("\"{}\" is not a sequence", relation.name),
        ));
    };
    let mut to = defined(options, Some(from), DataType::Int64)?;
    if let Some(owner) = owner(binder, options)? {
        to.owner = owner;
    }
    let change = CatalogChange::SetSequence {
        relation: relation.id,
        from: Box::new(from.clone()),
        to: Box::new(to),
    };
    Ok(DdlStatement::of_change(TAG, change, false).into())
}

/// The table and column of OWNED BY; `Some(None)`: OWNED BY NONE.
fn owner(
    binder: &Binder<'_>,
    options: &SequenceOptions,
) -> Result<Option<Option<(ObjectId, String)>>> {
    let Some(owner) = &options.owner else { return Ok(None) };
    let Some(owner) = owner else { return Ok(Some(None)) };
    let Some((column, table)) = owner.0.split_last().filter(|(_, table)| !table.is_empty()) else {
        let hint = "Specify OWNED BY table.column or OWNED BY NONE.";
        return Err(Error::user(SqlState::SYNTAX_ERROR, "invalid OWNED BY option").with_hint(hint));
    };
    let relation = binder.relation(&ObjectName(table.to_vec()))?;
    let column =
        column.as_ident().map(|i| fold(&i.value, i.quote_style.is_some())).unwrap_or_default();
    dml::column_position(&relation, &column)?;
    Ok(Some(Some((relation.id, column))))
}

/// The sequences of a new table's columns; the columns get their defaults.
pub(crate) fn of_columns(
    binder: &Binder<'_>,
    tree: &CreateTree,
    table: &mut Relation,
) -> Result<Vec<Relation>> {
    let mut sequences: Vec<Relation> = Vec::new();
    for (position, column) in tree.columns.iter().enumerate() {
        let Some(numbered) = &column.numbered else { continue };
        let sequence = of_column(binder, table, position, numbered, &sequences)
            .map_err(|e| e.with_position(column.name.position))?;
        table.columns[position].nullable = false;
        sequences.push(sequence);
    }
    Ok(sequences)
}

/// The sequence of one column, which gets its default; `others`: those that the statement creates
/// too.
pub(super) fn of_column(
    binder: &Binder<'_>,
    table: &mut Relation,
    position: usize,
    numbered: &SequenceColumn,
    others: &[Relation],
) -> Result<Relation> {
    let column = &mut table.columns[position];
    if column.default.is_some() || column.generated.is_some() {
        let message = format!(
            "multiple default values specified for column \"{}\" of table \"{}\"",
            column.name, table.name
        );
        return Err(Error::user(SqlState::SYNTAX_ERROR, message));
    }
    if !matches!(column.ty.data_type, DataType::Int16 | DataType::Int32 | DataType::Int64) {
        return Err(invalid("identity column type must be smallint, integer, or bigint".into()));
    }
    let mut sequence = defined(&numbered.options, None, column.ty.data_type.clone())?;
    sequence.owner = Some((table.id, column.name.clone()));
    let is_taken = |name: &str| {
        binder.context.catalog.find_any(&table.schema_name, name).is_some()
            || others.iter().any(|s| s.name == name)
    };
    let name = match &numbered.options.name {
        Some(name) => binder.qualified(name)?.name,
        None => free_name(&table.name, &column.name, "seq", is_taken),
    };
    column.identity = numbered.identity;
    column.default = Some(next_of(binder.context.catalog, &table.schema_name, &name));
    let definition = definition(&quoted(&name), &sequence);
    let relation = create::new_relation(
        binder,
        QualifiedName { schema: Some(table.schema_name.clone()), name },
        RelationBody::Sequence(sequence),
    );
    Ok(Relation { definition, owner: table.owner.clone(), ..relation })
}

/// `table_column_seq` (or another word), shortened as Postgres does, with a number if that is
/// taken.
pub(crate) fn free_name(
    table: &str,
    column: &str,
    what: &str,
    is_taken: impl Fn(&str) -> bool,
) -> String {
    for number in 0u32.. {
        let end = if number == 0 { format!("_{what}") } else { format!("_{what}{number}") };
        let room = MAX_NAME - 1 - end.len();
        let (mut first, mut second) = (table, column);
        while first.len() + second.len() > room {
            let longer = if first.len() > second.len() { &mut first } else { &mut second };
            let last = longer.char_indices().last().map_or(0, |(at, _)| at);
            *longer = &longer[..last];
        }
        let name = if column.is_empty() {
            format!("{first}{end}")
        } else {
            format!("{first}_{second}{end}")
        };
        if !is_taken(&name) {
            return name;
        }
    }
    unreachable!("there are more numbers than names")
}

/// Quotes an identifier if necessary.
fn quoted(name: &str) -> String {
    let is_plain = name.starts_with(|c: char| c.is_ascii_lowercase() || c == '_')
        && name.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_');
    if is_plain { name.to_owned() } else { format!("\"{}\"", name.replace('"', "\"\"")) }
}

/// The default of a column that a sequence numbers.
fn next_of(catalog: &Catalog, schema: &str, name: &str) -> StoredExpr {
    let qualifier =
        if schema == DEFAULT_SCHEMA { String::new() } else { format!("{}.", quoted(schema)) };
    let constant = format!("{qualifier}{}", quoted(name)).replace('\'', "''");
    let sequence = Reference {
        kind: ReferenceKind::Relation,
        schema: schema.to_owned(),
        name: name.to_owned(),
    };
    StoredExpr {
        text: format!("nextval('{constant}'::regclass)"),
        references: (!catalog.is_upgrading()).then(|| vec![sequence]),
    }
}

/// Refuses to drop a sequence that an expression names. Domains are dependents.
pub(crate) fn check_unused(catalog: &Catalog, sequence: &Arc<Relation>) -> Result<()> {
    let dropped = catalog.with_dependents([sequence.id]);
    let dropped =
        Vec::from_iter(dropped.iter().filter_map(|id| catalog.relations.get(id).cloned()));
    let users =
        references::users(catalog, &dropped).into_iter().filter(|(_, of)| of.id == sequence.id);
    let lines = Vec::from_iter(
        users.map(|(user, _)| format!("{user} depends on sequence {}", sequence.name)),
    );
    if lines.is_empty() {
        return Ok(());
    }
    let message =
        format!("cannot drop sequence {} because other objects depend on it", sequence.name);
    Err(Error::user(SqlState::DEPENDENT_OBJECTS, message)
        .with_detail(lines.join("\n"))
        .with_hint("Drop the default or the table first."))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_sequences_are_free_and_short() {
        assert_eq!(free_name("t", "id", "seq", |_| false), "t_id_seq");
        assert_eq!(free_name("t", "id", "seq", |name| name == "t_id_seq"), "t_id_seq1");
        let long = free_name(&"ä".repeat(60), "id", "seq", |_| false);
        assert!(long.len() <= MAX_NAME && long.ends_with("ä_id_seq"), "{long}");
    }

    #[test]
    fn a_default_names_its_sequence_as_sql_does() {
        let catalog = Catalog::default();
        assert_eq!(next_of(&catalog, "public", "t_id_seq").text, "nextval('t_id_seq'::regclass)");
        assert_eq!(next_of(&catalog, "S", "it's").text, "nextval('\"S\".\"it''s\"'::regclass)");
    }
}
