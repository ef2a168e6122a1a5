//! Queries that validate an ALTER TABLE against the existing rows. They run before its first step, because drops cannot be undone.

use crate::bind::Binder;
use crate::bind::names::quoted;
use eddyline_protocol::{ColumnDef, Relation};
use eddyline_types::{Error, SqlState};

/// See [`crate::statement::AlterTable::checks`]. `table`: its name in SQL. `serial`: positions of the SERIAL columns that are added.
pub(crate) fn row_checks(
    binder: &Binder<'_>,
    table: &str,
    old: &Relation,
    new: &Relation,
    serial: &[usize],
) -> Vec<(String, Option<Error>)> {
    let rows = altered_rows(binder, table, old, new, serial);
    let mut checks = Vec::new();
    for (position, column) in new.columns.iter().enumerate().filter(|(_, c)| !c.hidden) {
        let (before, name) = (old.columns.get(position), quoted(&column.name));
        // A default does not depend on the row.
        let sample = if before.is_none() && column.generated.is_none() { " LIMIT 1" } else { "" };
        let values = format!("SELECT {name} FROM ({rows}) r{sample}");
        let any = |condition: String| format!("SELECT 1 FROM ({values}) v WHERE {condition} LIMIT 1");
        if before.is_none() && (column.default.is_some() || column.generated.is_some()) {
            checks.push((values.clone(), None));
            if let Some(length) = column.text_length() {
                let error = Error::user(SqlState("22001"), format!("value too long for type {}({})", length.type_name(), length.chars));
                checks.push((any(format!("length(rtrim({name})) > {}", length.chars)), Some(error)));
            }
        }
        if column.is_required() && !before.is_some_and(ColumnDef::is_required) {
            checks.push((any(format!("{name} IS NULL")), Some(contains_nulls(&new.name, &column.name))));
        }
    }
    checks
}

/// PostgreSQL's error for NOT NULL on a column that has NULLs.
pub(crate) fn contains_nulls(table: &str, column: &str) -> Error {
    Error::user(SqlState::NOT_NULL_VIOLATION, format!("column \"{column}\" of relation \"{table}\" contains null values"))
}

/// A query over the unchanged table that returns its rows as they will be.
fn altered_rows(binder: &Binder<'_>, table: &str, old: &Relation, new: &Relation, serial: &[usize]) -> String {
    let (mut stored, mut generated) = (Vec::new(), vec!["*".to_owned()]);
    for (position, column) in new.columns.iter().enumerate().filter(|(_, c)| !c.hidden) {
        let name = quoted(&column.name);
        let typed =
            |value: &str| format!("CAST(({value}) AS {}) AS {name}", binder.type_text(&column.data_type, column.declared.as_deref()));
        match (old.columns.get(position), &column.generated, column.default.as_deref().unwrap_or("NULL")) {
            (Some(before), ..) => stored.push(format!("{} AS {name}", quoted(&before.name))),
            (None, Some(expression), _) => generated.push(typed(expression)),
            // A check must not consume sequence values.
            (None, None, default) if serial.contains(&position) || default.to_lowercase().contains("nextval(") => stored.push(typed("'1'")),
            (None, None, default) => stored.push(typed(default)),
        }
    }
    format!("SELECT {} FROM (SELECT {} FROM {table}) s", generated.join(", "), stored.join(", "))
}
