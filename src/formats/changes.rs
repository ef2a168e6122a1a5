//! Packets of change data capture: the changes of one table, with values as PostgreSQL's text. They are never stored.
//!
//! A packet is a value with the column names, each followed by a zero byte, then records. A record is one of [`record`], then a value for each
//! column (none after TRUNCATE). A value is its length as a big-endian `i32`, then its bytes, as in PostgreSQL's DataRow.

use crate::convert::{Datum, RecordError, RowBatchBuilder, RowBuilder, shown};
use arrow::array::RecordBatch;
use eddyline_protocol::connector::action;
use eddyline_protocol::error_record::MAX_RECORDS_PER_EPOCH;
use eddyline_protocol::{ConnectorSpec, ErrorRecord};
use eddyline_types::{Error, Result};

/// The kinds of records.
pub mod record {
    /// A new row, or a new version.
    pub const PUT: u8 = b'P';
    /// A deleted row: its key, or all its values.
    pub const DELETE: u8 = b'D';
    /// The before image of the next PUT: its key, or all its values.
    pub const BEFORE: u8 = b'B';
    /// The table was truncated.
    pub const TRUNCATE: u8 = b'T';
}

const NULL: i32 = -1;
const UNCHANGED: i32 = -2;

/// One value of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CdcValue<'a> {
    /// NULL.
    Null,
    /// As it was before this change.
    Unchanged,
    /// Its text.
    Text(&'a [u8]),
}

impl<'a> CdcValue<'a> {
    /// Its text, if it has one.
    pub fn text(&self) -> Option<&'a [u8]> {
        if let CdcValue::Text(text) = self { Some(text) } else { None }
    }
}

/// The start of a packet with these columns.
pub fn header(names: impl IntoIterator<Item = impl AsRef<str>>) -> Vec<u8> {
    let (names, mut out): (String, _) = (names.into_iter().map(|name| format!("{}\0", name.as_ref())).collect(), Vec::new());
    push_value(&mut out, Some(names.as_bytes()));
    out
}

/// Appends a text or NULL.
#[inline]
pub fn push_value(out: &mut Vec<u8>, text: Option<&[u8]>) {
    out.extend_from_slice(&text.map_or(NULL, |text| text.len() as i32).to_be_bytes());
    out.extend_from_slice(text.unwrap_or_default());
}

/// Appends [`CdcValue::Unchanged`].
pub fn push_unchanged(out: &mut Vec<u8>) {
    out.extend_from_slice(&UNCHANGED.to_be_bytes());
}

/// Takes the first value.
#[inline]
pub fn next_value<'a>(bytes: &mut &'a [u8]) -> Result<CdcValue<'a>> {
    let cut = || Error::internal("a packet of changes ends inside a value");
    let (length, rest) = bytes.split_first_chunk().ok_or_else(cut)?;
    *bytes = rest;
    Ok(match i32::from_be_bytes(*length) {
        NULL => CdcValue::Null,
        UNCHANGED => CdcValue::Unchanged,
        length => CdcValue::Text(bytes.split_off(..length as usize).ok_or_else(cut)?),
    })
}

/// The index of a column among the upstream columns. An exact match wins over a case-insensitive one.
pub fn find_column<'a>(names: impl Iterator<Item = &'a str> + Clone, ours: &str) -> Option<usize> {
    names.clone().position(|name| name == ours).or_else(|| names.clone().position(|name| name.to_lowercase() == ours.to_lowercase()))
}

/// Turns packets into the rows of one table, each with its [`action`].
pub struct ChangeDecoder {
    columns: RowBatchBuilder,
    ours: Vec<String>,
    key: Vec<usize>,
    /// The last packet's raw header; `names` is its parsed form.
    header: Vec<u8>,
    names: Vec<String>,
    /// The record position of each local column. A column missing upstream is NULL.
    sources: Vec<Option<usize>>,
}

impl ChangeDecoder {
    /// For a table with this connector.
    pub fn new(spec: &ConnectorSpec) -> Self {
        let ours: Vec<String> = spec.columns.iter().map(|column| column.name.clone()).collect();
        let (columns, sources) = (RowBatchBuilder::of_source(spec, &Default::default(), &[]), vec![None; ours.len()]);
        ChangeDecoder { columns, ours, key: spec.key.clone(), header: Vec::new(), names: Vec::new(), sources }
    }

    /// Rows that are decoded.
    pub fn rows(&self) -> usize {
        self.columns.rows()
    }

    /// Adds the rows of a packet. A change that our columns cannot hold becomes an error record.
    /// `is_copying`: a change that leaves out values may be dropped if its row is missing.
    pub fn decode(&mut self, mut packet: &[u8], is_copying: bool, errors: &mut Vec<ErrorRecord>) -> Result<()> {
        let header = next_value(&mut packet)?.text().unwrap_or_default();
        if header != self.header {
            self.header = header.to_vec();
            self.names = String::from_utf8_lossy(header).split_terminator('\0').map(str::to_owned).collect();
            self.sources = self.ours.iter().map(|ours| find_column(self.names.iter().map(String::as_str), ours)).collect();
        }
        let (mut values, mut before) = (Vec::with_capacity(self.names.len()), Vec::new());
        while let Some(kind) = packet.split_off_first() {
            values.clear();
            for _ in 0..if *kind == record::TRUNCATE { 0 } else { self.names.len() } {
                values.push(next_value(&mut packet)?);
            }
            match *kind {
                record::BEFORE => std::mem::swap(&mut values, &mut before),
                record::DELETE => drop(self.append(&values, action::DELETE, is_copying, errors)),
                record::TRUNCATE => drop(self.append(&values, action::TRUNCATE, is_copying, errors)),
                _ => {
                    let is_same = |at: &usize| self.sources[*at].is_none_or(|source| before[source] == values[source]);
                    let is_replaced = !before.is_empty() && (self.key.is_empty() || !self.key.iter().all(is_same));
                    let is_deleted = is_replaced && self.append(&before, action::DELETE, is_copying, errors);
                    if self.append(&values, action::PUT, is_copying, errors) && is_deleted && values.contains(&CdcValue::Unchanged) {
                        self.columns.set_action(self.columns.rows() - 2, action::MOVE);
                    }
                    before.clear();
                }
            }
        }
        Ok(())
    }

    /// Returns whether the row was accepted.
    fn append(&mut self, values: &[CdcValue<'_>], what: i64, is_copying: bool, errors: &mut Vec<ErrorRecord>) -> bool {
        let (sources, key) = (&self.sources, &self.key);
        let fill = |row: &mut RowBuilder<'_>| {
            row.set_action(what);
            for (at, source) in sources.iter().enumerate() {
                match source.and_then(|source| values.get(source)) {
                    Some(_) if what == action::DELETE && !key.is_empty() && !key.contains(&at) => {}
                    Some(CdcValue::Text(text)) => row.set_text(at, text)?,
                    Some(CdcValue::Null) => row.set(at, &Datum::Null)?,
                    Some(CdcValue::Unchanged) => row.keep(at)?,
                    None => {}
                }
            }
            if is_copying {
                row.set_action(action::optional(row.action()));
            }
            Ok::<(), RecordError>(())
        };
        let Err((error, column)) = self.columns.append(fill) else { return true };
        if errors.len() <= MAX_RECORDS_PER_EPOCH {
            let known = self.names.iter().zip(values).filter(|(_, value)| **value != CdcValue::Unchanged);
            let row: serde_json::Map<_, _> = known.map(|(name, value)| (name.clone(), value.text().map(shown).into())).collect();
            errors.push(ErrorRecord {
                kind: "decode".into(),
                expression: column,
                row: Some(serde_json::Value::from(row).to_string()),
                sqlstate: error.sqlstate().0.to_owned(),
                message: error.message().to_owned(),
                ..ErrorRecord::default()
            });
        }
        false
    }

    /// The rows, with their actions unless all are [`action::PUT`]. The decoder is empty again.
    pub fn finish(&mut self) -> Result<(RecordBatch, Option<Vec<i64>>)> {
        self.columns.finish_changes()
    }
}
