//! Changes as the lines of a bulk request.

use super::{SearchWriter, mapping};
use crate::sink::{SinkChanges, rejection};
use arrow::array::{Array, ArrayRef};
use eddyline_formats::convert::from_arrow::{self, ArrayOrigin};
use eddyline_formats::json_rows::JsonRows;
use eddyline_formats::message::with_trimmed_numbers;
use eddyline_types::value_text::TextColumn;
use eddyline_types::{Error, Result};
use serde_json::json;
use std::collections::BTreeSet;

/// A longer ID fails the whole request.
const MAX_ID_BYTES: usize = 512;
/// Each write from outside, such as `_update_by_query`, adds one to a version. The next change must
/// still outrank it.
pub(super) const VERSION_STEP: u64 = 1000;
pub(super) const INDEX_NAMES: &str =
    "up to 255 bytes in lower case, without spaces or \\/*?\"<>|,#: and not starting with ._+-";

pub(super) struct BulkAction {
    pub row: usize,
    /// The index that the mapping was read from, and the document's ID.
    pub address: [String; 2],
    pub lines: Vec<u8>,
}

/// Names with a leading dot are the server's own.
pub(super) fn is_index_name(name: &str) -> bool {
    let is_forbidden = |c: char| c.is_control() || " \\/*?\"<>|,#:".contains(c);
    (1..256).contains(&name.len())
        && !name.starts_with(['.', '_', '+', '-'])
        && !name.contains(is_forbidden)
        && name == name.to_lowercase()
}

pub(super) fn text(column: &ArrayRef, row: usize) -> Option<String> {
    column.is_valid(row).then(|| TextColumn::new(column).text(row))
}

/// Different keys get different IDs: among several values, the delimiter's characters are escaped,
/// and NULL is `\N`.
pub(super) fn document_id(key: &[ArrayRef], row: usize, delimiter: &str) -> Result<String> {
    let escaped = |value: String| {
        value
            .chars()
            .flat_map(|c| {
                (c == '\\' || delimiter.contains(c)).then_some('\\').into_iter().chain([c])
            })
            .collect()
    };
    let id = match key {
        [only] => text(only, row).unwrap_or_default(),
        _ => Vec::from_iter(
            key.iter().map(|column| text(column, row).map_or_else(|| "\\N".to_owned(), escaped)),
        )
        .join(delimiter),
    };
    match id.len() {
        0 => Err(rejection("the document's ID is empty or NULL")),
        1..=MAX_ID_BYTES => Ok(id),
        length => Err(rejection(format!(
            "the document's ID has {length} bytes, but the limit is {MAX_ID_BYTES}"
        ))),
    }
}

impl SearchWriter {
    fn index(&self, changes: &SinkChanges, row: usize) -> Option<String> {
        let spec = &self.client.spec;
        spec.index.clone().or_else(|| {
            text(changes.rows.column(spec.index_column?), row).filter(|name| is_index_name(name))
        })
    }

    pub(super) fn indexes(&self, changes: &SinkChanges) -> BTreeSet<String> {
        changes.upserts().filter_map(|(row, _)| self.index(changes, row)).collect()
    }

    /// The actions, and the rows that have none. The mappings of their indexes must be known.
    pub(super) fn actions(
        &self,
        changes: &SinkChanges,
    ) -> Result<(Vec<BulkAction>, Vec<(usize, Error)>)> {
        let spec = &self.client.spec;
        let rows = &changes.rows;
        let key = with_trimmed_numbers(&rows.project(&self.sink.key)?)?;
        let routing = with_trimmed_numbers(&rows.project(spec.routing_column.as_slice())?)?;
        let source = rows.project(&Vec::from_iter(
            (0..rows.num_columns()).filter(|at| rows.schema_ref().field(*at).name() != mapping::ID),
        ))?;
        let documents = JsonRows::new(&source);
        let values = source
            .columns()
            .iter()
            .map(|column| from_arrow::reader(column, ArrayOrigin::Own))
            .collect::<Result<Vec<_>>>()?;
        let action = |row: usize, is_delete: bool| {
            let position = changes.start() + row as i64;
            let index = self.index(changes, row).ok_or_else(|| {
                rejection(format!("the name of an index must have {INDEX_NAMES}"))
            })?;
            let (operation, mut target) = match key.columns() {
                // A data stream takes only this operation.
                [] => (
                    "create",
                    json!({ "_id": format!("{}-{position}", self.sink.name_at(position)) }),
                ),
                key => (
                    if is_delete { "delete" } else { "index" },
                    json!({ "_id": document_id(key, row, &spec.delimiter)?, "version": self.sink.version_at(position, VERSION_STEP), "version_type": "external" }),
                ),
            };
            target["_index"] = index.as_str().into();
            routing
                .columns()
                .iter()
                .filter_map(|column| text(column, row))
                .for_each(|value| target["routing"] = value.into());
            let mut lines = format!("{{\"{operation}\":{target}}}\n").into_bytes();
            if !is_delete {
                for (field, read) in source.schema_ref().fields().iter().zip(&values) {
                    mapping::check(
                        field.name(),
                        read(row),
                        mapping::field(&self.mappings[&index].0.fields, field.name()),
                    )?;
                }
                documents.write_object(row, &mut lines);
                lines.push(b'\n');
            }
            let id = target["_id"].as_str().unwrap_or_default().to_owned();
            Ok(BulkAction { row, address: [self.mappings[&index].0.index.clone(), id], lines })
        };
        let mut rejected = Vec::new();
        let actions = changes.upserts().filter_map(|(row, is_delete)| {
            action(row, is_delete).map_err(|error| rejected.push((row, error))).ok()
        });
        Ok((actions.collect(), rejected))
    }
}
