//! Documents as rows. The log has whole documents in BSON, and each table takes its own columns out
//! of them.
//!
//! A column's name is a path with dots. The key is `_id`, and a JSON column named `payload` is the
//! whole document.

use super::client::malformed;
use super::values::{JsonUsage, elements, write_array, write_json, write_text};
use crate::connectors::database::TableName;
use crate::connectors::database::cdc::contract::{CdcPacket, SourceColumn};
use crate::connectors::database::cdc::events::ImageKind;
use crate::connectors::database::cdc::spool::{LoggedColumn, PacketLayout};
use bson::raw::{RawBsonRef, RawDocument};
use eddyline_formats::changes::{INVALID, header, next_value, push_value, records};
use eddyline_protocol::ColumnDef;
use eddyline_types::{Error, Result, SqlState, SqlType};
use std::sync::Arc;

pub(crate) const ID: &str = "_id";
const PAYLOAD: &str = "payload";
/// The values of [`SourceColumn::type_id`], which say how a value is written.
const JSON: &str = "json";
const JSON_ARRAY: &str = "json[]";
const ARRAY: &str = "array";
const BYTES_ARRAY: &str = "bytes[]";
const BYTES: &str = "bytes";
pub(crate) const NUMBER: &str = "number";
const SCALAR: &str = "scalar";

/// The columns of `(*)`, and of the images in a table of change events.
pub(crate) fn default_columns() -> Vec<SourceColumn> {
    let column = |(name, number): (&str, u32)| SourceColumn {
        number,
        name: name.into(),
        type_id: JSON.into(),
        sql_type: "jsonb".into(),
        ..SourceColumn::default()
    };
    [(ID, 1), (PAYLOAD, 2)].map(column).into()
}

/// What fills our column at a position.
pub(crate) fn path_column(position: usize, ours: &ColumnDef, is_key: bool) -> SourceColumn {
    let type_id = match ours.ty.sql_type() {
        SqlType::Json | SqlType::Jsonb => JSON,
        SqlType::Array(element) if matches!(*element, SqlType::Json | SqlType::Jsonb) => JSON_ARRAY,
        SqlType::Array(element) if *element == SqlType::Bytea => BYTES_ARRAY,
        SqlType::Array(_) => ARRAY,
        SqlType::Bytea => BYTES,
        SqlType::SmallInt
        | SqlType::Integer
        | SqlType::BigInt
        | SqlType::Real
        | SqlType::Double
        | SqlType::Numeric(_) => NUMBER,
        _ => SCALAR,
    };
    let name = if is_key { ID } else { &ours.name };
    SourceColumn {
        number: position as u32 + 1,
        name: name.into(),
        type_id: type_id.into(),
        sql_type: "text".into(),
        ..SourceColumn::default()
    }
}

/// Refuses a table that documents cannot fill.
pub(crate) fn check_columns(table: &eddyline_protocol::ConnectorSpec) -> Result<()> {
    if !matches!(table.key[..], [key] if table.columns[key].name == ID) {
        return Err(Error::user(
            SqlState::INVALID_TABLE_DEFINITION,
            "the key of a collection is (_id)",
        )
        .with_hint("Create the table with _id JSONB PRIMARY KEY, or with (*)."));
    }
    match table.columns[table.key[0]].ty.sql_type() {
        SqlType::Jsonb | SqlType::Text | SqlType::Varchar(_) | SqlType::Uuid | SqlType::Bytea => {}
        SqlType::SmallInt | SqlType::Integer | SqlType::BigInt | SqlType::Numeric(None) => {}
        SqlType::Timestamp(None | Some(3..)) | SqlType::Timestamptz(None | Some(3..)) => {}
        other => {
            return Err(Error::user(
                SqlState::INVALID_TABLE_DEFINITION,
                format!("type {other} could merge the keys of a collection"),
            )
            .with_hint("Give _id the type JSONB, TEXT, BIGINT, NUMERIC, UUID or TIMESTAMPTZ."));
        }
    }
    let element = |of: SqlType| if let SqlType::Array(element) = of { *element } else { of };
    match table.columns.iter().find(|column| {
        matches!(element(column.ty.sql_type()), SqlType::Composite(..) | SqlType::Map(_))
    }) {
        Some(column) => Err(Error::unsupported(format!(
            "column \"{}\" of a captured collection cannot be a struct or a map",
            column.name
        ))
        .with_hint("Use JSONB, or a column such as \"address.city\" for each field.")),
        None => Ok(()),
    }
}

/// Its records have one value, the document. Its columns describe them after a projection to the
/// [`default_columns`].
pub(super) fn document_layout(table: TableName) -> Arc<PacketLayout> {
    let logged = |name: &str| LoggedColumn {
        name: name.into(),
        type_id: JSON.into(),
        is_identity: name == ID,
        json: ImageKind::Verbatim,
    };
    Arc::new(PacketLayout {
        table,
        header: header([""]),
        columns: [ID, PAYLOAD].map(logged).into(),
        checked: ().into(),
        ..PacketLayout::default()
    })
}

pub(super) fn push_document(out: &mut Vec<u8>, kind: u8, document: &RawDocument) -> Result<()> {
    out.push(kind);
    push_value(out, Some(document.as_bytes()));
    Ok(())
}

type ValueResult<'a> = bson::error::Result<Option<RawBsonRef<'a>>>;

/// An exact name wins over one in another case, since SQL folds the names that are not quoted.
fn member<'a>(document: &'a RawDocument, name: &str) -> ValueResult<'a> {
    let mut similar = None;
    for element in document.iter_elements() {
        let element = element?;
        match element.key().as_str() {
            key if key == name => return element.value().map(Some),
            key if similar.is_none() && key.eq_ignore_ascii_case(name) => similar = Some(element),
            _ => {}
        }
    }
    similar.map(|element| element.value()).transpose()
}

/// A field's own name may have dots too. The elements of an array are named by their numbers.
fn at_path<'a>(document: &'a RawDocument, path: &str) -> ValueResult<'a> {
    if let Some((first, rest)) = path.split_once('.')
        && let Some(inner) = member(document, first)?.and_then(elements)
    {
        return at_path(inner, rest);
    }
    member(document, path)
}

fn is_number(value: RawBsonRef<'_>) -> bool {
    matches!(
        value,
        RawBsonRef::Int32(_)
            | RawBsonRef::Int64(_)
            | RawBsonRef::Double(_)
            | RawBsonRef::Decimal128(_)
    )
}

/// Returns `false` for NULL.
fn write_value(
    out: &mut Vec<u8>,
    document: &RawDocument,
    column: &SourceColumn,
) -> bson::error::Result<bool> {
    let kind = column.type_id.as_str();
    let is_key = column.name == ID;
    let value = if kind == JSON && column.name == PAYLOAD {
        Some(document.into())
    } else {
        at_path(document, &column.name)?
    };
    match (value, kind) {
        (Some(value), JSON) => {
            write_json(out, value, if is_key { JsonUsage::Key } else { JsonUsage::Column }, 0)?
        }
        (None | Some(RawBsonRef::Null | RawBsonRef::Undefined), _) => return Ok(false),
        (Some(RawBsonRef::Array(items)), ARRAY | JSON_ARRAY | BYTES_ARRAY) => {
            write_array(out, items, kind == JSON_ARRAY, kind == BYTES_ARRAY, 0)?
        }
        // 7 and "7" are two documents, and would be one row.
        (Some(value), _) if is_key && is_number(value) != (kind == NUMBER) => {
            out.extend_from_slice(INVALID);
            out.extend_from_slice(b"the key column needs another type, such as JSONB, for _id ");
            write_json(out, value, JsonUsage::Key, 0)?;
        }
        (Some(value), _) => write_text(out, value, kind == BYTES)?,
    }
    Ok(true)
}

/// Appends the record of a document.
pub(super) fn push_row(
    out: &mut Vec<u8>,
    kind: u8,
    document: &RawDocument,
    columns: &[SourceColumn],
) {
    out.push(kind);
    for column in columns {
        push_value(out, None);
        let start = out.len();
        let is_there = write_value(out, document, column).unwrap_or_else(|error| {
            // MongoDB stores strings that are not UTF-8.
            out.splice(start.., [INVALID, error.to_string().as_bytes()].concat());
            true
        });
        if is_there {
            let length = (out.len() - start) as i32;
            out[start - 4..start].copy_from_slice(&length.to_be_bytes());
        }
    }
}

/// The rows for a packet of the log, under a header.
pub(crate) fn project(
    packet: &CdcPacket,
    columns: &[SourceColumn],
    header: &[u8],
) -> Result<CdcPacket> {
    let mut bytes = Vec::with_capacity(header.len() + packet.bytes.len() * 3 / 2);
    bytes.extend_from_slice(header);
    let mut rest = records(&packet.bytes)?;
    while let Some(kind) = rest.split_off_first() {
        push_row(
            &mut bytes,
            *kind,
            RawDocument::from_bytes(next_value(&mut rest)?.text().unwrap_or_default())
                .map_err(malformed)?,
            columns,
        );
    }
    Ok(CdcPacket { bytes, rows: packet.rows })
}

/// The header with the names of some columns.
pub(crate) fn named_header(columns: &[SourceColumn]) -> Vec<u8> {
    header(columns.iter().map(|column| &column.name))
}
