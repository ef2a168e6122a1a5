//! The columns that PostgreSQL's own tables have. Clients name them all, also those that mean nothing here.

use super::table::timestamptz;
use arrow::datatypes::{DataType, Field, IntervalUnit, Schema, SchemaRef};
use datafusion::catalog::TableProvider;
use datafusion::datasource::{ViewTable, provider_as_source};
use datafusion::error::Result as DfResult;
use datafusion::logical_expr::{Expr, LogicalPlanBuilder, col, lit};
use datafusion::scalar::ScalarValue;
use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

/// By name: each table's columns as `name:type`.
static TABLES: LazyLock<BTreeMap<&'static str, SchemaRef>> = LazyLock::new(|| {
    let lines = include_str!("pg_catalog.txt").lines().filter(|l| !l.starts_with('#'));
    lines.filter_map(|line| line.split_once(' ')).map(|(table, columns)| (table, columns_of(table, columns))).collect()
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
    let number = (!table.starts_with(INFORMATION)).then(|| Field::new("tableoid", DataType::UInt32, true));
    Arc::new(Schema::new(fields.chain(number).collect::<Vec<_>>()))
}

fn data_type(name: &str) -> DataType {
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
    Arc::new(Schema::new(of.fields().iter().map(|field| Field::clone(field).with_nullable(true)).collect::<Vec<_>>()))
}

/// Reads the text of an `oidvector`.
fn numbers(of: &DataType) -> datafusion::logical_expr::ScalarUDF {
    super::functions::fallible("eddy_oidvector", of.clone(), |row| {
        let text = super::functions::string(row.first()).unwrap_or_default();
        let oids: Vec<ScalarValue> =
            text.split(|c: char| !c.is_ascii_digit()).filter_map(|oid| oid.parse::<u32>().ok()).map(Into::into).collect();
        Ok(Some(ScalarValue::List(ScalarValue::new_list_nullable(&oids, &DataType::UInt32))))
    })
}

/// A table with all columns that PostgreSQL has: those that it lacks are NULL.
pub(super) fn complete(name: &str, table: Arc<dyn TableProvider>) -> DfResult<Arc<dyn TableProvider>> {
    let Some(wanted) = schema(name) else { return Ok(table) };
    let has = table.schema();
    let columns = wanted.fields().iter().map(|field| {
        let own = has
            .field_with_name(field.name())
            .ok()
            .filter(|own| matches!(own.data_type(), DataType::List(_)) == matches!(field.data_type(), DataType::List(_)));
        match own {
            None if has.field_with_name(field.name()).is_ok() && field.name() == "proargtypes" => {
                numbers(field.data_type()).call(vec![col(field.name())]).alias(field.name())
            }
            Some(own) if own.data_type().is_integer() != field.data_type().is_integer() => col(field.name()),
            Some(_) => {
                Expr::Cast(datafusion::logical_expr::Cast::new(Box::new(col(field.name())), field.data_type().clone())).alias(field.name())
            }
            None if field.name() == "tableoid" => {
                lit(ScalarValue::UInt32(super::postgres::system_oid(name).map(|oid| oid as u32))).alias(field.name())
            }
            None => lit(ScalarValue::try_from(field.data_type()).unwrap_or(ScalarValue::Null)).alias(field.name()),
        }
    });
    let columns: Vec<Expr> = columns.collect();
    let plan = LogicalPlanBuilder::scan(name, provider_as_source(table), None)?.project(columns)?.build()?;
    Ok(Arc::new(ViewTable::new(plan, None)))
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
        assert_eq!(schema("pg_index").unwrap().field_with_name("indkey").unwrap().data_type(), &data_type("smallint[]"));
        assert!(schema("pg_nothing").is_none() && TABLES.len() > 130);
    }
}
