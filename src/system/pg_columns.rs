//! The columns that PostgreSQL's own tables have. Clients name them all, also those that mean
//! nothing here.

use super::table::timestamptz;
use arrow::datatypes::{DataType, Field, IntervalUnit, Schema, SchemaRef};
use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

/// By name: each table's columns as `name:type`.
static TABLES: LazyLock<BTreeMap<&'static str, SchemaRef>> = LazyLock::new(|| {
    let lines = include_str!("pg_catalog.txt").lines().filter(|l| !l.starts_with('#'));
    lines
        .filter_map(|line| line.split_once(' '))
        .map(|(table, columns)| (table, columns_of(table, columns)))
        .collect()
});

/// How the names of the views of `information_schema` begin there.
const INFORMATION: &str = "information_schema.";

/// All views of `information_schema`.
pub(super) fn information() -> impl Iterator<Item = &'static str> {
    TABLES.keys().filter_map(|name| name.strip_prefix(INFORMATION))
}

/// All tables and views of `pg_catalog`.
pub(super) fn catalog() -> impl Iterator<Item = &'static str> {
    TABLES.keys().copied().filter(|name| !name.starts_with(INFORMATION))
}

/// The columns of a view of `information_schema`.
pub(super) fn of_information(view: &str) -> Option<SchemaRef> {
    TABLES.get(format!("{INFORMATION}{view}").as_str()).cloned()
}

fn columns_of(table: &str, text: &str) -> SchemaRef {
    let fields = text.split(' ').filter_map(|c| c.split_once(':')).map(|(name, of)| {
        // Flags and numbers that nobody sets are off and 0, not unknown.
        let is_known = matches!(of, "boolean" | "oid" | "smallint" | "integer" | "real");
        Field::new(name, data_type(of), !is_known)
    });
    // A column that every table has, and that no `*` shows in Postgres.
    let number =
        (!table.starts_with(INFORMATION)).then(|| Field::new("tableoid", DataType::UInt32, true));
    Arc::new(Schema::new(fields.chain(number).collect::<Vec<_>>()))
}

pub(super) fn data_type(name: &str) -> DataType {
    if let Some(element) = name.strip_suffix("[]") {
        return eddyline_expr::functions::types::list_of(data_type(element));
    }
    match name {
        "oid" | "regtype" | "xid" => DataType::UInt32,
        "integer" | "cardinal_number" => DataType::Int32,
        "bigint" => DataType::Int64,
        "smallint" => DataType::Int16,
        "boolean" => DataType::Boolean,
        "real" => DataType::Float32,
        "double" => DataType::Float64,
        "timestamptz" | "timestamp" | "time_stamp" => timestamptz(),
        "interval" => DataType::Interval(IntervalUnit::MonthDayNano),
        "int2vector" => eddyline_expr::functions::types::list_of(DataType::Int16),
        "oidvector" => eddyline_expr::functions::types::list_of(DataType::UInt32),
        "anyarray" => eddyline_expr::functions::types::list_of(DataType::Utf8),
        _ => DataType::Utf8,
    }
}

/// The columns of a table of `pg_catalog`; `None`: PostgreSQL has none of that name.
pub(super) fn schema(table: &str) -> Option<SchemaRef> {
    TABLES.get(table).cloned()
}

/// For a view whose missing values are unknown.
pub(super) fn nullable(of: &Schema) -> SchemaRef {
    Arc::new(Schema::new(
        of.fields().iter().map(|field| Field::clone(field).with_nullable(true)).collect::<Vec<_>>(),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_table_has_a_number_of_its_own() {
        let numbers: std::collections::BTreeSet<i32> =
            catalog().map(|name| super::super::postgres::system_oid(name).expect(name)).collect();
        assert_eq!(numbers.len(), catalog().count());
    }

    #[test]
    fn tables_have_their_columns() {
        let class = schema("pg_class").unwrap();
        assert_eq!(class.field_with_name("relacl").unwrap().data_type(), &data_type("text[]"));
        assert_eq!(
            schema("pg_index").unwrap().field_with_name("indkey").unwrap().data_type(),
            &data_type("smallint[]")
        );
        assert!(schema("pg_nothing").is_none() && TABLES.len() > 130);
    }
}
