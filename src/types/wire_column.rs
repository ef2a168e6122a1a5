//! What RowDescription says of a column beyond its Arrow type. It travels in the metadata of the result's field.

use arrow::datatypes::Field;
use std::collections::HashMap;

const KEY: &str = "eddyline.column";

/// The source column and declared type of a result column.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WireColumn {
    /// OID of the source table; 0 if there is none.
    pub table: u32,
    /// Attribute number in that table, from 1; 0 for a computed column.
    pub column: i16,
    /// Its type, if that is not the Arrow type's: 1043 for VARCHAR(n).
    pub type_oid: Option<u32>,
    /// The type's modifier, if that is not the Arrow type's.
    pub modifier: Option<i32>,
}

impl WireColumn {
    /// As a field's metadata.
    pub fn to_metadata(self) -> HashMap<String, String> {
        let text = format!("{} {} {} {}", self.table, self.column, self.type_oid.unwrap_or(0), self.modifier.unwrap_or(-1));
        HashMap::from([(KEY.to_owned(), text)])
    }

    /// What a field's metadata says.
    pub fn of(field: &Field) -> Option<Self> {
        let mut parts = field.metadata().get(KEY)?.split(' ');
        let (table, column) = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
        let type_oid = parts.next()?.parse().ok().filter(|oid| *oid != 0);
        let modifier = parts.next()?.parse().ok().filter(|m| *m != -1);
        Some(WireColumn { table, column, type_oid, modifier })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow::datatypes::DataType;

    #[test]
    fn a_column_survives_its_metadata() {
        for (type_oid, modifier) in [(None, None), (Some(1043), Some(24))] {
            let column = WireColumn { table: 16390, column: 2, type_oid, modifier };
            assert_eq!(WireColumn::of(&Field::new("a", DataType::Utf8, true).with_metadata(column.to_metadata())), Some(column));
        }
        assert_eq!(WireColumn::of(&Field::new("a", DataType::Utf8, true)), None);
    }
}
