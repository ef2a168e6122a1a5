//! Packets of change data capture: the changes of one table, with values as PostgreSQL's text. They
//! are never stored.
//!
//! A packet is a value with the column names, each followed by a zero byte, then records. A record
//! is one of [`record`], then a value for each column (none after TRUNCATE). A value is its length
//! as a big-endian `i32`, then its bytes, as in PostgreSQL's DataRow.
//!
//! On the way to a table's job the names are replaced by [`positional_name`]s, which stay valid
//! through renames.

use crate::convert::{Datum, RecordError, RowBatchBuilder, RowBuilder, shown};
use arrow::array::{Array, ArrayRef, BooleanArray, RecordBatch, make_comparator};
use arrow::compute::{SortOptions, filter_record_batch};
use eddyline_protocol::RowAction;
use eddyline_protocol::error_record::MAX_RECORDS_PER_EPOCH;
use eddyline_protocol::row_action::KEPT_GROUP;
use eddyline_protocol::{ColumnDef, ConnectorSpec, ErrorRecord};
use eddyline_types::{Error, Result, SqlState};
use std::collections::BTreeMap;

/// The kinds of records.
pub mod record {
    /// A new row.
    pub const PUT: u8 = b'P';
    /// A new version of a row.
    pub const UPDATE: u8 = b'U';
    /// A deleted row: its key, or all its values.
    pub const DELETE: u8 = b'D';
    /// The before image of the next UPDATE: its key, or all its values.
    pub const BEFORE: u8 = b'B';
    /// The table was truncated.
    pub const TRUNCATE: u8 = b'T';
}

/// Starts a text that says why the upstream value has none for its column. Since it is not UTF-8,
/// no type reads it.
pub const INVALID: &[u8] = b"\\\xff";

const NULL: i32 = -1;
const UNCHANGED: i32 = -2;
/// The first character of a [`positional_name`].
const POSITIONAL: char = '\u{1}';
/// The first character of a [`constant_name`].
const CONSTANT: char = '\u{2}';
/// The first character of the only name in a [`range_sweep`].
const RANGES: char = '\u{3}';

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
    let (names, mut out): (String, _) =
        (names.into_iter().map(|name| format!("{}\0", name.as_ref())).collect(), Vec::new());
    push_value(&mut out, Some(names.as_bytes()));
    out
}

/// The name of values that go to the stored columns at these positions.
pub fn positional_name(positions: impl Iterator<Item = usize>) -> String {
    format!("{POSITIONAL}{}", positions.map(|at| format!("{at},")).collect::<String>())
}

/// A last name that has no values in the records: it gives a stored column the same value in all
/// rows.
pub fn constant_name(position: usize, value: &str) -> String {
    format!("{CONSTANT}{position}={value}")
}

/// A packet that limits a sweep to some ranges of a stored column. Each has an inclusive and an
/// exclusive bound; `None` is unbounded.
pub fn range_sweep<'a>(
    position: usize,
    ranges: impl Iterator<Item = [Option<&'a str>; 2]>,
) -> Vec<u8> {
    let mut packet = header([format!("{RANGES}{position}")]);
    for bound in ranges.flatten() {
        packet.push(record::PUT);
        push_value(&mut packet, bound.map(str::as_bytes));
    }
    packet
}

/// The ranges of a [`range_sweep`].
pub struct SweptRanges {
    position: usize,
    /// Two for each range.
    bounds: ArrayRef,
}

impl SweptRanges {
    /// The stored rows that are in one of them.
    pub fn filter(&self, rows: &RecordBatch) -> Result<RecordBatch> {
        let order =
            make_comparator(rows.column(self.position), &self.bounds, SortOptions::default())?;
        let is_inside = |row: usize| {
            (0..self.bounds.len()).step_by(2).any(|at| {
                (self.bounds.is_null(at) || order(row, at).is_ge())
                    && (self.bounds.is_null(at + 1) || order(row, at + 1).is_lt())
            })
        };
        let inside = BooleanArray::from_iter((0..rows.num_rows()).map(|row| Some(is_inside(row))));
        Ok(filter_record_batch(rows, &inside)?)
    }
}

/// Calls `visit` with the kind and the values of each record of a packet.
pub fn for_each_record<'a>(
    mut packet: &'a [u8],
    mut visit: impl FnMut(u8, &[CdcValue<'a>]),
) -> Result<()> {
    let names = next_value(&mut packet)?.text().unwrap_or_default();
    let count =
        names.split_inclusive(|byte| *byte == 0).filter(|name| name[0] != CONSTANT as u8).count();
    let mut values = Vec::with_capacity(count);
    while let Some(kind) = packet.split_off_first() {
        values.clear();
        for _ in 0..if *kind == record::TRUNCATE { 0 } else { count } {
            values.push(next_value(&mut packet)?);
        }
        visit(*kind, &values);
    }
    Ok(())
}

/// A packet without its header.
pub fn records(mut packet: &[u8]) -> Result<&[u8]> {
    next_value(&mut packet).map(|_| packet)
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

/// The index of a column among the upstream columns. An exact match wins over a case-insensitive
/// one.
pub fn find_column<'a>(names: impl Iterator<Item = &'a str> + Clone, ours: &str) -> Option<usize> {
    names
        .clone()
        .position(|name| name == ours)
        .or_else(|| names.clone().position(|name| name.to_lowercase() == ours.to_lowercase()))
}

fn with_reason((error, column): RecordError, text: &[u8]) -> RecordError {
    (
        text.strip_prefix(INVALID).map_or(error, |reason| {
            Error::user(SqlState::INVALID_TEXT, String::from_utf8_lossy(reason))
        }),
        column,
    )
}

/// Turns packets into the rows of one table, each with its action as a weight.
pub struct ChangeDecoder {
    columns: RowBatchBuilder,
    ours: Vec<ColumnDef>,
    key: Vec<usize>,
    /// The stored position of each local column.
    positions: Vec<usize>,
    /// The last packet's raw header; `sources` and `constant` are its parsed form.
    header: Vec<u8>,
    /// The record position of each local column. A column missing upstream is NULL.
    sources: Vec<Option<usize>>,
    constant: Option<(usize, String)>,
    /// Set when a value is rejected.
    pub has_rejected: bool,
}

impl ChangeDecoder {
    /// For a table with this connector, whose columns are stored at `positions`.
    pub fn new(spec: &ConnectorSpec, positions: Vec<usize>) -> Self {
        let mut spec = spec.clone();
        spec.columns.iter_mut().for_each(|column| {
            *column =
                ColumnDef { required: false, ty: column.ty.without_shown_type(), ..column.clone() }
        });
        ChangeDecoder {
            columns: RowBatchBuilder::of_source(&spec, &Default::default(), &[]),
            ours: spec.columns,
            key: spec.key,
            sources: vec![None; positions.len()],
            positions,
            header: Vec::new(),
            constant: None,
            has_rejected: false,
        }
    }

    /// Rows that are decoded.
    pub fn rows(&self) -> usize {
        self.columns.rows()
    }

    /// The ranges of a packet that is a [`range_sweep`].
    pub fn swept_ranges(&self, packet: &[u8]) -> Result<Option<SweptRanges>> {
        let header = next_value(&mut { packet })?.text().unwrap_or_default();
        let Some(name) = header.strip_prefix(&[RANGES as u8]) else { return Ok(None) };
        let at = self.local_column(String::from_utf8_lossy(name).trim_end_matches('\0'))?;
        let column = ColumnDef { nullable: true, ..self.ours[at].clone() };
        let mut bounds = RowBatchBuilder::new(&[column], &Default::default());
        let mut texts = Vec::new();
        for_each_record(packet, |_, values| texts.push(values[0].text()))?;
        for text in texts {
            let appended = bounds.append(|row: &mut RowBuilder<'_>| match text {
                Some(text) => row.set_text(0, text),
                None => row.set(0, &Datum::Null),
            });
            appended.map_err(|(error, _): RecordError| error)?;
        }
        let bounds = bounds.finish()?.column(0).clone();
        Ok(Some(SweptRanges { position: self.positions[at], bounds }))
    }

    /// The local column at a stored position.
    fn local_column(&self, position: &str) -> Result<usize> {
        let found =
            position.parse().ok().and_then(|position| self.positions.binary_search(&position).ok());
        found.ok_or_else(|| {
            Error::unavailable("the table was altered, and its job has not restarted yet")
        })
    }

    fn read_header(&mut self, header: &[u8]) -> Result<()> {
        let names = String::from_utf8_lossy(header);
        let names = names.split_terminator('\0');
        let is_positional = header.starts_with(&[POSITIONAL as u8]);
        self.sources = self
            .ours
            .iter()
            .map(|ours| if is_positional { None } else { find_column(names.clone(), &ours.name) })
            .collect();
        self.constant = None;
        for (source, name) in names.enumerate() {
            for position in name.strip_prefix(POSITIONAL).unwrap_or_default().split_terminator(',')
            {
                let at = self.local_column(position)?;
                self.sources[at] = Some(source);
            }
            if let Some((position, value)) =
                name.strip_prefix(CONSTANT).and_then(|rest| rest.split_once('='))
            {
                self.constant = Some((self.local_column(position)?, value.to_owned()));
            }
        }
        self.header = header.to_vec();
        Ok(())
    }

    /// Adds the rows of a packet. A value that its column cannot hold becomes NULL and an error
    /// record. `is_copying`: a change that leaves out values may be dropped if its row is missing.
    pub fn decode(
        &mut self,
        packet: &[u8],
        is_copying: bool,
        errors: &mut Vec<ErrorRecord>,
    ) -> Result<()> {
        let header = next_value(&mut { packet })?.text().unwrap_or_default();
        if header != self.header {
            self.read_header(header)?;
        }
        let mut before = Vec::new();
        for_each_record(packet, |kind, values| match kind {
            record::BEFORE => before.extend_from_slice(values),
            record::DELETE => drop(self.append(values, RowAction::Delete, is_copying, errors)),
            record::TRUNCATE => drop(self.append(values, RowAction::Truncate, is_copying, errors)),
            _ => {
                let is_same = |at: &usize| {
                    self.sources[*at].is_none_or(|source| before[source] == values[source])
                };
                let is_replaced =
                    !before.is_empty() && (self.key.is_empty() || !self.key.iter().all(is_same));
                let old_row = self.rows();
                let is_deleted =
                    is_replaced && self.append(&before, RowAction::Delete, is_copying, errors);
                let is_put = self.append(values, RowAction::Put, is_copying, errors);
                if is_put && is_deleted && values.contains(&CdcValue::Unchanged) {
                    self.columns.set_action(old_row, RowAction::Move);
                } else if !is_put && !self.key.is_empty() {
                    // A column cannot be NULL. The row must not stay as it was.
                    self.append(values, RowAction::Delete, is_copying, errors);
                }
                before.clear();
            }
        })
    }

    /// Returns whether the row was accepted.
    fn append(
        &mut self,
        values: &[CdcValue<'_>],
        what: RowAction,
        is_copying: bool,
        errors: &mut Vec<ErrorRecord>,
    ) -> bool {
        let mut rejected = Vec::new();
        let mut also_kept = BTreeMap::new();
        let appended = self.columns.append(|row: &mut RowBuilder<'_>| {
            row.set_action(what);
            for (at, source) in self.sources.iter().enumerate() {
                match source.and_then(|source| values.get(source)) {
                    Some(_)
                        if what == RowAction::Delete
                            && !self.key.is_empty()
                            && !self.key.contains(&at) => {}
                    Some(CdcValue::Text(text)) => {
                        match row.set_text(at, text).map_err(|error| with_reason(error, text)) {
                            Err(error) if row.set(at, &Datum::Null).is_ok() => rejected.push(error),
                            set => set?,
                        }
                    }
                    Some(CdcValue::Null) => row.set(at, &Datum::Null)?,
                    Some(CdcValue::Unchanged)
                        if row.can_keep(at) || self.key.is_empty() || self.key.contains(&at) =>
                    {
                        row.keep(at)?
                    }
                    Some(CdcValue::Unchanged) => {
                        *also_kept.entry(at / KEPT_GROUP).or_default() |= 1 << (at % KEPT_GROUP);
                        row.set_blank(at);
                    }
                    None => {}
                }
            }
            if is_copying {
                row.set_action(row.action().optional());
            }
            self.constant.iter().try_for_each(|(at, value)| row.set_text(*at, value.as_bytes()))
        });
        let is_accepted = appended.map_err(|error| rejected.push(error)).is_ok();
        for (group, columns) in also_kept.into_iter().filter(|_| is_accepted) {
            self.append(&[], RowAction::Truncate, false, errors);
            self.columns.set_action(
                self.rows() - 1,
                RowAction::AlsoKeep { group, columns, is_optional: is_copying },
            );
        }
        rejected
            .into_iter()
            .filter(|_| what == RowAction::Put)
            .for_each(|error| self.record(values, error, errors));
        is_accepted
    }

    /// The record has only the captured columns.
    fn record(
        &mut self,
        values: &[CdcValue<'_>],
        (error, column): RecordError,
        errors: &mut Vec<ErrorRecord>,
    ) {
        self.has_rejected = true;
        if errors.len() > MAX_RECORDS_PER_EPOCH {
            return;
        }
        let known = self
            .ours
            .iter()
            .zip(&self.sources)
            .filter_map(|(ours, source)| Some((ours, values[(*source)?])));
        let known = known.filter(|(_, value)| *value != CdcValue::Unchanged);
        let row: serde_json::Map<_, _> = known
            .map(|(ours, value)| (ours.name.clone(), value.text().map(shown).into()))
            .collect();
        errors.push(ErrorRecord {
            kind: "decode".into(),
            expression: column,
            row: Some(serde_json::Value::from(row).to_string()),
            sqlstate: error.sqlstate().0.to_owned(),
            message: error.message().to_owned(),
            ..ErrorRecord::default()
        });
    }

    /// The rows, with their actions unless all are [`RowAction::Put`]. The decoder is empty again.
    pub fn finish(&mut self) -> Result<(RecordBatch, Option<Vec<i64>>)> {
        self.columns.finish_changes()
    }
}
