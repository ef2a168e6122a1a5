//! PostgreSQL's built-in types, functions, operators and keywords, which drivers look up in
//! `pg_catalog`.
//!
//! `export.sh` writes the rows as tab-separated text. A table is parsed on first use.

use super::pg_columns;
use super::table::{LazyTable, schema};
use arrow::array::{ArrayRef, ListBuilder, RecordBatch, StringArray, StringBuilder};
use arrow::compute::{CastOptions, cast_with_options};
use arrow::datatypes::{DataType, SchemaRef};
use arrow::error::ArrowError;
use datafusion::catalog::{TableFunction, TableFunctionArgs, TableFunctionImpl, TableProvider};
use std::sync::{Arc, OnceLock};

pub(super) const KEYWORDS: &str = "pg_get_keywords";

macro_rules! exports {
    ($($name:literal),*) => { &[$(($name, include_str!(concat!($name, ".tsv")))),*] };
}

const EXPORTS: &[(&str, &str)] = exports!(
    "pg_aggregate",
    "pg_am",
    "pg_amop",
    "pg_amproc",
    "pg_cast",
    "pg_collation",
    "pg_conversion",
    "pg_get_keywords",
    "pg_language",
    "pg_opclass",
    "pg_operator",
    "pg_opfamily",
    "pg_proc",
    "pg_range",
    "pg_tablespace",
    "pg_ts_config",
    "pg_ts_config_map",
    "pg_ts_dict",
    "pg_ts_parser",
    "pg_ts_template",
    "pg_type"
);

/// The built-in rows of a table, if it has any.
pub(super) fn rows(table: &str) -> Option<&'static RecordBatch> {
    static PARSED: [OnceLock<RecordBatch>; EXPORTS.len()] =
        [const { OnceLock::new() }; EXPORTS.len()];
    let index = EXPORTS.iter().position(|(name, _)| *name == table)?;
    Some(
        PARSED[index].get_or_init(|| {
            parse(table, EXPORTS[index].1).expect("a unit test parses every export")
        }),
    )
}

fn keyword_columns() -> SchemaRef {
    use DataType::{Boolean, Utf8};
    schema(&[
        ("word", Utf8),
        ("catcode", Utf8),
        ("barelabel", Boolean),
        ("catdesc", Utf8),
        ("baredesc", Utf8),
    ])
}

/// A column without NULLs becomes NOT NULL, so that rows of user objects get its type's zero where
/// they set nothing.
fn parse(table: &str, export: &str) -> Result<RecordBatch, ArrowError> {
    let mut lines = export.lines().map(|line| line.split('\t').collect::<Vec<_>>());
    let header = lines.next().unwrap_or_default();
    let rows: Vec<_> = lines.collect();
    let table_oid = super::postgres::system_oid(table).map(|oid| oid.to_string());
    let mut columns = Vec::new();
    for field in pg_columns::schema(table).unwrap_or_else(keyword_columns).fields() {
        let position = header.iter().position(|name| name == field.name());
        let values = rows.iter().map(|row| match position {
            Some(position) => Some(row[position]).filter(|value| *value != r"\N"),
            None => table_oid.as_deref().filter(|_| field.name() == "tableoid"),
        });
        columns.push((field.name().clone(), column(values, field.data_type())?));
    }
    RecordBatch::try_from_iter(columns)
}

fn column<'a>(
    values: impl Iterator<Item = Option<&'a str>>,
    data_type: &DataType,
) -> Result<ArrayRef, ArrowError> {
    let options = CastOptions { safe: false, ..CastOptions::default() };
    if !matches!(data_type, DataType::List(_)) {
        return cast_with_options(&values.collect::<StringArray>(), data_type, &options);
    }
    let mut lists = ListBuilder::new(StringBuilder::new());
    lists.extend(values.map(|list| Some(list?.split_terminator(',').map(Some))));
    cast_with_options(&lists.finish(), data_type, &options)
}

#[derive(Debug)]
struct KeywordsFunction;

impl TableFunctionImpl for KeywordsFunction {
    fn call_with_args(
        &self,
        _: TableFunctionArgs,
    ) -> datafusion::error::Result<Arc<dyn TableProvider>> {
        Ok(LazyTable::extending(rows(KEYWORDS).expect("the keywords are exported").clone(), |_| {
            Ok(())
        }))
    }
}

pub(super) fn keywords_function() -> TableFunction {
    TableFunction::new(KEYWORDS.to_owned(), Arc::new(KeywordsFunction))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_export_parses_into_its_columns() {
        for (name, export) in EXPORTS {
            let rows = rows(name).unwrap();
            assert_eq!(rows.num_rows(), export.lines().count() - 1, "{name}");
            assert!(
                export
                    .lines()
                    .next()
                    .unwrap()
                    .split('\t')
                    .all(|column| rows.column_by_name(column).is_some()),
                "{name}"
            );
        }
    }
}
