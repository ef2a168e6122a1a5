//! What RowDescription says of a column beyond its Arrow type. It travels in the metadata of the
//! result's field.

use crate::SqlType;
use arrow::datatypes::Field;
use std::collections::HashMap;

const KEY: &str = "eddyline.column";
const OIDS_KEY: &str = "eddyline.oids";

/// The source column and declared type of a result column.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WireColumn {
    /// OID of the source table; 0 if there is none.
    pub table: u32,
    /// Attribute number in that table, from 1; 0 for a computed column.
    pub column: i16,
    /// Its type, if that is not the Arrow type's: 1043 for VARCHAR(n).
    pub type_oid: Option<u32>,
    /// The type's modifier, if that is not the Arrow type's.
    pub modifier: Option<i32>,
    /// The type's `typlen`, if that is not the Arrow type's.
    pub length: Option<i16>,
}

impl WireColumn {
    /// As a field's metadata.
    pub fn to_metadata(self) -> HashMap<String, String> {
        let text = format!(
            "{} {} {} {} {}",
            self.table,
            self.column,
            self.type_oid.unwrap_or(0),
            self.modifier.unwrap_or(-1),
            self.length.unwrap_or(0)
        );
        HashMap::from([(KEY.to_owned(), text)])
    }

    /// What a field's metadata says.
    pub fn of(field: &Field) -> Option<Self> {
        let mut parts = field.metadata().get(KEY)?.split(' ');
        let (table, column) = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
        let type_oid = parts.next()?.parse().ok().filter(|oid| *oid != 0);
        let modifier = parts.next()?.parse().ok().filter(|m| *m != -1);
        let length = parts.next()?.parse().ok().filter(|length| *length != 0);
        Some(WireColumn { table, column, type_oid, modifier, length })
    }

    /// Gives a field a type that its Arrow type does not imply.
    pub fn typed(field: Field, of: &SqlType) -> Field {
        if *of == SqlType::of(field.data_type()) {
            return field;
        }
        let origin = WireColumn::of(&field).unwrap_or_default();
        let mut metadata = WireColumn {
            type_oid: Some(of.oid()),
            modifier: Some(of.modifier()),
            length: Some(of.length()),
            ..origin
        }
        .to_metadata();
        if field.data_type().is_nested() || *of == SqlType::Json {
            metadata.insert(
                OIDS_KEY.to_owned(),
                nested_oids(of).iter().map(u32::to_string).collect::<Vec<_>>().join(" "),
            );
        }
        field.with_metadata(metadata)
    }

    /// A field's [`nested_oids`], if its binary format depends on more than its Arrow type.
    pub fn binary_oids(field: &Field) -> Vec<u32> {
        field
            .metadata()
            .get(OIDS_KEY)
            .into_iter()
            .flat_map(|oids| oids.split(' '))
            .flat_map(str::parse)
            .collect()
    }
}

/// The OIDs of a type, its elements and its fields, in preorder.
pub fn nested_oids(of: &SqlType) -> Vec<u32> {
    let mut oids = vec![of.oid()];
    match of {
        SqlType::Array(_) => oids.extend(nested_oids(of.element())),
        SqlType::Composite(_, fields) => {
            oids.extend(fields.iter().flat_map(|(_, field)| nested_oids(field)))
        }
        _ => {}
    }
    oids
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow::datatypes::DataType;

    #[test]
    fn a_column_survives_its_metadata() {
        for (type_oid, modifier) in [(None, None), (Some(1043), Some(24))] {
            let column = WireColumn {
                table: 16390,
                column: 2,
                type_oid,
                modifier,
                length: type_oid.map(|_| -1),
            };
            assert_eq!(
                WireColumn::of(
                    &Field::new("a", DataType::Utf8, true).with_metadata(column.to_metadata())
                ),
                Some(column)
            );
        }
        assert_eq!(WireColumn::of(&Field::new("a", DataType::Utf8, true)), None);
    }
}
