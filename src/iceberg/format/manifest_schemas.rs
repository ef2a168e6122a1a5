//! The Avro schemas of manifests and manifest lists, with the specification's field IDs.

use super::literal::decimal_bytes;
use super::partition::PartitionSpec;
use super::schema::IcebergType;
use arrow::datatypes::TimeUnit;
use serde_json::{Value, json};

fn required(id: i32, name: &str, of: impl Into<Value>) -> Value {
    json!({"name": name, "type": of.into(), "field-id": id})
}

fn optional(id: i32, name: &str, of: impl Into<Value>) -> Value {
    json!({"name": name, "type": ["null", of.into()], "default": null, "field-id": id})
}

pub(super) fn record(name: &str, fields: Vec<Value>) -> Value {
    json!({"type": "record", "name": name, "fields": fields})
}

fn list(id: i32, of: impl Into<Value>) -> Value {
    json!({"type": "array", "items": of.into(), "element-id": id})
}

fn by_column(id: i32, of: &str) -> Value {
    let pair = record(
        &format!("k{id}_v{}", id + 1),
        vec![required(id, "key", "int"), required(id + 1, "value", of)],
    );
    json!({"type": "array", "logicalType": "map", "items": pair})
}

/// The fields of a file that [`super::metrics::FileMetrics`] keeps.
pub(super) fn metrics() -> Vec<Value> {
    vec![
        optional(108, "column_sizes", by_column(117, "long")),
        optional(109, "value_counts", by_column(119, "long")),
        optional(110, "null_value_counts", by_column(121, "long")),
        optional(137, "nan_value_counts", by_column(138, "long")),
        optional(125, "lower_bounds", by_column(126, "bytes")),
        optional(128, "upper_bounds", by_column(129, "bytes")),
        optional(131, "key_metadata", "bytes"),
        optional(132, "split_offsets", list(133, "long")),
        optional(140, "sort_order_id", "int"),
    ]
}

/// A name that Avro accepts, escaped as the reference implementation does.
pub(super) fn avro_name(name: &str) -> String {
    let escaped = name.char_indices().map(|(at, character)| match character {
        '0'..='9' if at == 0 => format!("_{character}"),
        _ if character.is_ascii_alphanumeric() || character == '_' => character.to_string(),
        _ => format!("_x{:X}", u32::from(character)),
    });
    escaped.collect()
}

fn partition_type(id: i32, of: &IcebergType) -> Value {
    let name = format!("fixed_{id}");
    match of {
        IcebergType::Decimal(precision, scale) => {
            json!({"type": "fixed", "name": name, "size": decimal_bytes(*precision), "logicalType": "decimal", "precision": precision, "scale": scale})
        }
        IcebergType::Date => json!({"type": "int", "logicalType": "date"}),
        IcebergType::Time => json!({"type": "long", "logicalType": "time-micros"}),
        IcebergType::Timestamp(unit, is_utc) => {
            let logical =
                if *unit == TimeUnit::Nanosecond { "timestamp-nanos" } else { "timestamp-micros" };
            json!({"type": "long", "logicalType": logical, "adjust-to-utc": is_utc})
        }
        IcebergType::Uuid => {
            json!({"type": "fixed", "name": name, "size": 16, "logicalType": "uuid"})
        }
        IcebergType::Fixed(size) => json!({"type": "fixed", "name": name, "size": size}),
        IcebergType::Binary => "bytes".into(),
        IcebergType::Unknown => "int".into(),
        _ => of.to_string().into(),
    }
}

pub(super) fn manifest_entry(version: u8, spec: &PartitionSpec, types: &[IcebergType]) -> Value {
    let partition = spec.fields.iter().zip(types).map(|(field, of)| {
        optional(field.field_id, &avro_name(&field.name), partition_type(field.field_id, of))
    });
    let mut file = vec![
        required(134, "content", "int"),
        required(100, "file_path", "string"),
        required(101, "file_format", "string"),
        required(102, "partition", record("r102", partition.collect())),
        required(103, "record_count", "long"),
        required(104, "file_size_in_bytes", "long"),
    ];
    file.extend(metrics());
    file.insert(file.len() - 1, optional(135, "equality_ids", list(136, "int")));
    file.extend((version > 2).then(|| optional(142, "first_row_id", "long")));
    file.push(optional(143, "referenced_data_file", "string"));
    if version > 2 {
        file.extend([
            optional(144, "content_offset", "long"),
            optional(145, "content_size_in_bytes", "long"),
        ]);
    }
    let entry = vec![
        required(0, "status", "int"),
        optional(1, "snapshot_id", "long"),
        optional(3, "sequence_number", "long"),
        optional(4, "file_sequence_number", "long"),
        required(2, "data_file", record("r2", file)),
    ];
    record("manifest_entry", entry)
}

pub(super) fn manifest_file(version: u8) -> Value {
    let summary = vec![
        required(509, "contains_null", "boolean"),
        optional(518, "contains_nan", "boolean"),
        optional(510, "lower_bound", "bytes"),
        optional(511, "upper_bound", "bytes"),
    ];
    let mut fields = vec![
        required(500, "manifest_path", "string"),
        required(501, "manifest_length", "long"),
        required(502, "partition_spec_id", "int"),
        required(517, "content", "int"),
        required(515, "sequence_number", "long"),
        required(516, "min_sequence_number", "long"),
        required(503, "added_snapshot_id", "long"),
        required(504, "added_files_count", "int"),
        required(505, "existing_files_count", "int"),
        required(506, "deleted_files_count", "int"),
        required(512, "added_rows_count", "long"),
        required(513, "existing_rows_count", "long"),
        required(514, "deleted_rows_count", "long"),
        optional(507, "partitions", list(508, record("r508", summary))),
        optional(519, "key_metadata", "bytes"),
    ];
    fields.extend((version > 2).then(|| optional(520, "first_row_id", "long")));
    record("manifest_file", fields)
}
