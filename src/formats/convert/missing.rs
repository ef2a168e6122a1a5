//! Columns that no field of a source's records fills, such as `user_id` when the records have
//! `userId`.
//!
//! A record may leave any field out, so absence alone proves little. A column is reported at once
//! if the records have a field with a similar name, or fill no column at all, or if one schema has
//! it and another has an unused field instead. Otherwise it is reported after many records without
//! it. Each column is reported once.

use super::RowBatchBuilder;
use eddyline_protocol::ErrorRecord;
use eddyline_types::SqlState;
use std::collections::{BTreeMap, BTreeSet};

/// Records without a column after which it is reported, if they have fields that no column reads.
const RECORDS_WITH_UNUSED_FIELDS: u64 = 100;
/// The threshold if they have no unused fields, when the column is more likely sparse.
const RECORDS: u64 = 1000;
/// Unused fields are sampled in the first rows of a batch, then at this interval.
const SAMPLE_ROWS: u64 = 32;
const MAX_FIELDS: usize = 256;
const MAX_NAME_BYTES: usize = 128;

/// Field stats of the records since the last [`MissingColumns::observe`].
#[derive(Default)]
pub(super) struct FieldSample {
    /// The number of records, excluding deletes.
    pub records: u64,
    /// The sampled records whose schema has a field that no column reads.
    pub with_spare_fields: u64,
    /// Names of fields that no column reads.
    unused: BTreeSet<String>,
}

impl FieldSample {
    #[inline]
    pub fn is_due(&self) -> bool {
        self.records < SAMPLE_ROWS || self.records.is_multiple_of(SAMPLE_ROWS)
    }

    pub fn note_unused(&mut self, name: &str) {
        if self.unused.len() < MAX_FIELDS
            && name.len() <= MAX_NAME_BYTES
            && !self.unused.contains(name)
        {
            self.unused.insert(name.to_owned());
        }
    }
}

/// A column's usage in the sampled records.
pub(super) struct ColumnUse<'a> {
    pub name: &'a str,
    /// The number of records without it.
    pub absent: u64,
    /// Some record's schema has no field for it, but one that no column reads.
    pub may_be_renamed: bool,
    pub is_filled: bool,
    pub has_default: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ColumnState {
    /// Absent from this many records.
    Absent(u64),
    Seen,
    Reported,
}

/// Tracks the unfilled columns of one reader.
#[derive(Default)]
pub struct MissingColumns {
    columns: BTreeMap<String, ColumnState>,
}

/// Without case and separators.
fn folded(name: &str) -> Vec<char> {
    name.chars().filter(|c| c.is_alphanumeric()).flat_map(char::to_lowercase).collect()
}

/// Whether one inserted, removed, replaced or swapped letter makes the names equal. Short and
/// numbered names differ that way on purpose.
fn is_typo(a: &[char], b: &[char]) -> bool {
    let start = a.iter().zip(b).take_while(|(a, b)| a == b).count();
    let end =
        a[start..].iter().rev().zip(b[start..].iter().rev()).take_while(|(a, b)| a == b).count();
    let is_one_edit = match (&a[start..a.len() - end], &b[start..b.len() - end]) {
        ([one], []) | ([], [one]) => !one.is_numeric(),
        ([one], [other]) => !one.is_numeric() && !other.is_numeric() && a.len() > 5,
        ([first, second], other) => other == [*second, *first] && !first.is_numeric(),
        _ => false,
    };
    is_one_edit && a.len().min(b.len()) > 3
}

impl MissingColumns {
    /// Processes the records decoded since the last call and returns new warnings. `position` gives
    /// their source position.
    pub fn observe(
        &mut self,
        columns: &mut RowBatchBuilder,
        position: impl Fn() -> Option<String>,
    ) -> Vec<ErrorRecord> {
        let (sample, uses) = columns.take_field_sample();
        if sample.records == 0 {
            return Vec::new();
        }
        for column in &uses {
            match self.columns.get_mut(column.name) {
                Some(state @ ColumnState::Absent(_)) if column.is_filled => {
                    *state = ColumnState::Seen
                }
                Some(ColumnState::Absent(records)) => *records += sample.records,
                Some(ColumnState::Seen | ColumnState::Reported) => {}
                None => {
                    let state = if column.is_filled {
                        ColumnState::Seen
                    } else {
                        ColumnState::Absent(sample.records)
                    };
                    self.columns.insert(column.name.to_owned(), state);
                }
            }
        }
        let enough = match sample.unused.is_empty() {
            true => RECORDS,
            false if self.columns.values().any(|state| *state == ColumnState::Seen) => {
                RECORDS_WITH_UNUSED_FIELDS
            }
            false => 1,
        };
        let unused = std::cell::LazyCell::new(|| {
            sample.unused.iter().map(|field| (field.as_str(), folded(field))).collect::<Vec<_>>()
        });
        let mut warnings = Vec::new();
        for column in uses.iter().filter(|column| column.absent > 0) {
            let Some(state) =
                self.columns.get_mut(column.name).filter(|state| **state != ColumnState::Reported)
            else {
                continue;
            };
            let absent =
                if let ColumnState::Absent(records) = *state { Some(records) } else { None };
            let name = folded(column.name);
            let respelled = unused.iter().find(|(_, field)| *field == name);
            // A column that earlier records had is more probably sparse than mistyped.
            let similar = respelled.or_else(|| {
                unused.iter().find(|(_, field)| absent.is_some() && is_typo(field, &name))
            });
            let is_missing = absent.map_or(column.may_be_renamed, |records| records >= enough);
            if similar.is_some() || is_missing && !column.has_default {
                *state = ColumnState::Reported;
                let message = message(
                    column,
                    absent.unwrap_or(column.absent),
                    similar.map(|(field, _)| *field),
                    &sample,
                );
                warnings.push(ErrorRecord {
                    kind: "decode".into(),
                    expression: Some(column.name.to_owned()),
                    source_position: position(),
                    sqlstate: SqlState::UNDEFINED_COLUMN.0.into(),
                    message,
                    is_warning: true,
                    ..ErrorRecord::default()
                });
            }
        }
        warnings
    }

    /// The field that was probably meant for a column.
    pub fn similar_field<'a>(
        column: &str,
        fields: impl Iterator<Item = &'a str> + Clone,
    ) -> Option<&'a str> {
        let name = folded(column);
        fields
            .clone()
            .find(|field| folded(field) == name)
            .or_else(|| fields.clone().find(|field| is_typo(&folded(field), &name)))
    }
}

fn message(
    column: &ColumnUse<'_>,
    records: u64,
    similar: Option<&str>,
    sample: &FieldSample,
) -> String {
    const SHOWN_FIELDS: usize = 10;
    let quoted = |field: &str| format!("\"{}\"", super::shown(field.as_bytes()));
    let records = if records == 1 { "1 record".to_owned() } else { format!("{records} records") };
    let value = if column.has_default { "its default" } else { "NULL" };
    let hint = match similar {
        Some(field) => format!(". Perhaps you meant the field {}.", quoted(field)),
        None if sample.unused.is_empty() => String::new(),
        None => {
            let fields: Vec<String> =
                sample.unused.iter().take(SHOWN_FIELDS).map(|field| quoted(field)).collect();
            format!(". Fields that no column reads: {}.", fields.join(", "))
        }
    };
    format!(
        "no field matches column \"{}\" in {records}; the rows are kept, with {value} in that column{hint}",
        column.name
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::json::JsonReader;
    use arrow::datatypes::DataType;
    use eddyline_protocol::ColumnDef;

    /// The reported columns after each batch, which repeats each of its lines.
    fn reported(names: &[&str], batches: &[(&str, usize)]) -> Vec<String> {
        let definitions: Vec<ColumnDef> =
            names.iter().map(|name| ColumnDef::new(*name, DataType::Int32)).collect();
        let mut columns = RowBatchBuilder::new(&definitions, &Default::default());
        let mut missing = MissingColumns::default();
        let batch = |(text, count): &(&str, usize)| {
            for line in text.lines() {
                let record =
                    JsonReader::default().open(line.as_bytes(), columns.names()).unwrap().unwrap();
                (0..*count).for_each(|_| columns.append(|row| record.fill(row)).unwrap());
            }
            columns.finish().unwrap();
            missing
                .observe(&mut columns, || None)
                .into_iter()
                .filter_map(|record| record.expression)
                .collect::<Vec<_>>()
                .join(" ")
        };
        batches.iter().map(batch).collect()
    }

    #[test]
    fn a_similar_field_is_reported_at_once_and_only_once() {
        let record = r#"{"id":1,"userId":2,"adress":3,"place":{"zipCode":4},"line2":5}"#;
        let names = ["id", "user_id", "address", "place.zip_code", "line1"];
        assert_eq!(
            reported(&names, &[(record, 1), (record, 1)]),
            ["user_id address place.zip_code", ""]
        );
    }

    #[test]
    fn a_field_that_gets_another_spelling_is_reported() {
        assert_eq!(
            reported(&["user_id"], &[("{\"user_id\":1}\n{\"userId\":1}", 100)]),
            ["user_id"]
        );
        assert_eq!(
            reported(
                &["user_id"],
                &[(r#"{"user_id":1}"#, 1), (r#"{"user_ids":1}"#, 1), (r#"{"userId":1}"#, 1)]
            ),
            ["", "", "user_id"]
        );
    }

    #[test]
    fn an_absent_column_is_reported_after_many_records() {
        assert_eq!(
            reported(
                &["id", "note"],
                &[(r#"{"id":1}"#, 999), (r#"{"id":1}"#, 1), (r#"{"id":1}"#, 2000)]
            ),
            ["", "note", ""]
        );
        assert_eq!(
            reported(&["id", "note"], &[(r#"{"id":1,"x":1}"#, 99), (r#"{"id":1,"x":1}"#, 1)]),
            ["", "note"]
        );
        assert_eq!(reported(&["id", "note"], &[(r#"{"data":{"id":1}}"#, 1)]), ["id note"]);
    }

    #[test]
    fn a_sparse_column_is_not_reported() {
        assert_eq!(
            reported(
                &["id", "note"],
                &[(r#"{"id":1}"#, 900), (r#"{"note":null}"#, 1), (r#"{"id":1,"x":1}"#, 5000)]
            ),
            ["", "", ""]
        );
    }
}
