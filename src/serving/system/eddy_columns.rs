//! The columns of `eddy_catalog`. `eddy_catalog.txt` declares each with its description, so that none is undocumented.

use super::{pg_columns, table};
use arrow::datatypes::SchemaRef;

/// Panics unless `name` is one of [`super::eddy::NAMES`].
pub(super) fn columns_of(name: &str) -> SchemaRef {
    let mut sections = include_str!("eddy_catalog.txt").split("\n\n");
    let section = sections.find(|section| section.split(':').next() == Some(name)).expect("every table is declared");
    let column = |line: &'static str| {
        let (name, data_type) = line.trim_start().split_once(": ")?.0.split_once(' ')?;
        Some((name, pg_columns::data_type(data_type)))
    };
    let columns: Option<Vec<_>> = section.lines().skip(1).map(column).collect();
    table::schema(&columns.expect("a column is declared as `name type: description`"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_table_is_declared() {
        let names = |schema: SchemaRef| schema.fields().iter().map(|field| field.name().clone()).collect::<Vec<_>>();
        assert!(crate::system::eddy::NAMES.iter().all(|name| !names(columns_of(name)).is_empty()));
        // The error records have a stored schema.
        assert_eq!(names(columns_of("errors")), names(eddyline_protocol::error_record::errors_schema()));
    }
}
