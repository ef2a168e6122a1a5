//! Decodes Avro's binary encoding into rows. Fields match columns by name, so no reader schema is
//! needed; other fields are skipped.

use super::AvroSchema;
use super::schema::{AvroKind, AvroType, MAX_DEPTH};
use crate::convert::{Datum, FieldMapping, RecordError, RowBuilder, record_error};
use crate::debezium::{ChangeEvent, DebeziumOperation};
use crate::logical::LogicalAnnotation;
use eddyline_types::ErrorCause;
use eddyline_types::{Error, Result, SqlState};
use std::borrow::Cow;

/// Values allowed per record beyond four per byte. Some types have zero size, so their count must
/// be bounded.
const FREE_VALUES: usize = 100_000;

/// A writer schema and the mapping of its fields to columns.
#[derive(Debug)]
pub struct AvroReader {
    schema: AvroSchema,
    /// For each record type: its mapping, and whether it fills any column.
    bindings: Vec<(FieldMapping, bool)>,
    fingerprint: std::sync::OnceLock<u64>,
}

/// An encoded row, with its union branch resolved.
pub struct AvroRecord<'a> {
    reader: &'a AvroReader,
    of: &'a AvroType,
    bytes: &'a [u8],
}

#[cold]
pub(super) fn malformed(what: &str) -> Error {
    Error::user(SqlState::INVALID_TEXT, format!("invalid Avro data: {what}"))
}

impl AvroReader {
    /// The writer's schema.
    pub fn schema(&self) -> &AvroSchema {
        &self.schema
    }

    /// For columns of these names.
    pub fn new(schema: AvroSchema, columns: &[Option<String>]) -> Self {
        let bind = |record: &super::schema::RecordType| {
            let names: Vec<&str> = record.fields.iter().map(|field| field.name.as_str()).collect();
            let fields = record.fields.iter().enumerate();
            let aliases: Vec<(usize, &str)> = fields
                .flat_map(|(at, field)| field.aliases.iter().map(move |a| (at, a.as_str())))
                .collect();
            let binding = FieldMapping::new(&names, &aliases, columns);
            let is_used = binding.matched() > 0;
            (binding, is_used)
        };
        AvroReader {
            bindings: schema.records.iter().map(bind).collect(),
            schema,
            fingerprint: Default::default(),
        }
    }

    /// Whether its values are records, not bare values.
    pub fn has_records(&self) -> bool {
        self.schema.root.records().next().is_some()
    }

    /// Whether records can fill a column.
    pub fn fills(&self, column: usize) -> bool {
        self.schema.root.records().any(|record| self.bindings[record].0.source_of(column).is_some())
    }

    /// The fields of its records.
    pub fn field_names(&self) -> Vec<&str> {
        self.schema
            .root
            .records()
            .flat_map(|record| &self.schema.records[record].fields)
            .map(|field| field.name.as_str())
            .collect()
    }

    /// A message without the header of the single-object encoding, if it has one.
    pub(crate) fn single_object<'a>(&self, message: &'a [u8]) -> Result<&'a [u8]> {
        let Some(([0xc3, 1, named @ ..], body)) = message.split_first_chunk::<10>() else {
            return Ok(message);
        };
        if u64::from_le_bytes(*named) == *self.fingerprint.get_or_init(|| self.schema.fingerprint())
        {
            return Ok(body);
        }
        // A bare record can start with the same two bytes.
        let is_bare = self.length(message).is_ok_and(|length| length == message.len());
        if is_bare {
            Ok(message)
        } else {
            Err(malformed("the message was written with another schema"))
        }
    }

    /// The value at the start of some bytes. `None`: it is null.
    #[inline]
    pub fn record<'a>(&'a self, bytes: &'a [u8]) -> Result<Option<AvroRecord<'a>>> {
        let mut cursor = AvroCursor::new(&self.schema, bytes);
        let of = cursor.branch(&self.schema.root)?;
        Ok((!matches!(of.kind, AvroKind::Null)).then_some(AvroRecord {
            reader: self,
            of,
            bytes: cursor.rest,
        }))
    }

    /// The length of that value.
    pub fn length(&self, bytes: &[u8]) -> Result<usize> {
        let mut cursor = AvroCursor::new(&self.schema, bytes);
        cursor.skip(&self.schema.root, 0).map(|()| bytes.len() - cursor.rest.len())
    }
}

impl<'a> AvroRecord<'a> {
    /// Fills a row from the record. Returns the number of trailing bytes.
    pub fn fill(&self, row: &mut RowBuilder<'_>) -> Result<usize, RecordError> {
        let schema = &self.reader.schema;
        let mut cursor = AvroCursor::new(schema, self.bytes);
        let AvroKind::Record(record) = self.of.kind else {
            // A bare value is a message key, or the row of a relation with one column.
            let mut columns =
                row.names().iter().enumerate().filter(|(_, name)| name.is_some()).map(|(at, _)| at);
            let at = if row.is_only_key() {
                Some(crate::key::only_column(row)?)
            } else {
                columns.next().filter(|_| columns.next().is_none())
            };
            cursor.set(
                self.of,
                at.ok_or_else(|| record_error(malformed("it is not a record")))?,
                row,
            )?;
            return Ok(cursor.rest.len());
        };
        let (record, (binding, is_used)) = (&schema.records[record], &self.reader.bindings[record]);
        if !is_used && !row.is_all_key() {
            let names: Vec<&str> = record.fields.iter().map(|field| field.name.as_str()).collect();
            return Err(crate::decoder::no_column(
                &format!("the Avro record {}", record.name),
                &names,
            ));
        }
        row.note_schema(record.fields.iter().map(|field| field.name.as_str()), binding);
        for (field, uses) in record.fields.iter().zip(&binding.0) {
            match uses.as_slice() {
                [only] if only.path.is_empty() && row.wants(only.column) => {
                    cursor.set(&field.of, only.column, row)?
                }
                all if all.iter().any(|one| row.wants(one.column)) => {
                    let datum = cursor
                        .datum(&field.of, 0)
                        .map_err(|error| row.column(all[0].column).problem(error))?;
                    row.assign(all, &datum)?;
                }
                _ => cursor.skip(&field.of, 0).map_err(record_error)?,
            }
        }
        Ok(cursor.rest.len())
    }

    /// Fills a row and rejects trailing bytes.
    #[inline]
    pub(crate) fn fill_whole(&self, row: &mut RowBuilder<'_>) -> Result<(), RecordError> {
        if self.fill(row)? == 0 {
            Ok(())
        } else {
            Err(record_error(malformed("bytes follow the record")))
        }
    }

    /// The record as a change event of Debezium.
    pub(crate) fn event(&self) -> Result<ChangeEvent<AvroRecord<'a>>> {
        let schema = &self.reader.schema;
        let mut cursor = AvroCursor::new(schema, self.bytes);
        let (mut before, mut after, mut op) = (None, None, None);
        for field in self.of.records().flat_map(|record| &schema.records[record].fields) {
            let of = cursor.branch(&field.of)?;
            if field.name == "op" {
                op = Some(cursor.datum(of, 0)?.to_text()?.into_owned());
                continue;
            }
            let start = cursor.rest;
            cursor.skip(of, 0)?;
            let row = AvroRecord {
                reader: self.reader,
                of,
                bytes: &start[..start.len() - cursor.rest.len()],
            };
            match (field.name.as_str(), &of.kind) {
                ("before", AvroKind::Record(_)) => before = Some(row),
                ("after", AvroKind::Record(_)) => after = Some(row),
                _ => {}
            }
        }
        let operation = DebeziumOperation::of(op.as_ref().map(String::as_bytes))?;
        if cursor.rest.is_empty() {
            Ok(ChangeEvent { operation, before, after })
        } else {
            Err(malformed("bytes follow the record"))
        }
    }
}

/// Consumes a zigzag number.
#[inline]
pub(super) fn integer(rest: &mut &[u8]) -> Result<i64> {
    let mut value = 0u64;
    for (at, byte) in rest.iter().take(10).enumerate() {
        value |= u64::from(byte & 0x7f) << (7 * at);
        if byte & 0x80 == 0 {
            *rest = &rest[at + 1..];
            return Ok((value >> 1) as i64 ^ -((value & 1) as i64));
        }
    }
    Err(if rest.len() < 10 { cut() } else { malformed("a number is too long") })
}

pub(super) fn cut() -> Error {
    malformed("it ends inside a value").with_cause(ErrorCause::EndOfInput)
}

#[inline]
pub(super) fn take<'a>(rest: &mut &'a [u8], count: usize) -> Result<&'a [u8]> {
    rest.split_off(..count).ok_or_else(cut)
}

/// Consumes a length-prefixed value.
#[inline]
pub(super) fn bytes<'a>(rest: &mut &'a [u8]) -> Result<&'a [u8]> {
    let length = usize::try_from(integer(rest)?).map_err(|_| malformed("a length is negative"))?;
    take(rest, length)
}

/// A `bytes` value followed by an `int`.
pub(crate) fn bytes_and_integer(mut rest: &[u8]) -> Result<(&[u8], i64)> {
    Ok((bytes(&mut rest)?, integer(&mut rest)?))
}

struct AvroCursor<'a> {
    schema: &'a AvroSchema,
    rest: &'a [u8],
    /// The remaining budget of array, map and record members.
    budget: usize,
}

impl AvroSchema {
    /// Consumes one value.
    pub fn read<'a>(&'a self, rest: &mut &'a [u8]) -> Result<Datum<'a>> {
        let mut cursor = AvroCursor::new(self, rest);
        let value = cursor.datum(&self.root, 0)?;
        *rest = cursor.rest;
        Ok(value)
    }
}

impl<'a> AvroCursor<'a> {
    #[inline]
    fn new(schema: &'a AvroSchema, rest: &'a [u8]) -> Self {
        AvroCursor {
            schema,
            rest,
            budget: rest.len().saturating_mul(4).saturating_add(FREE_VALUES),
        }
    }

    /// The type of the next value, with its union branch resolved.
    #[inline]
    fn branch(&mut self, of: &'a AvroType) -> Result<&'a AvroType> {
        let AvroKind::Union(branches) = &of.kind else { return Ok(of) };
        let at = integer(&mut self.rest)?;
        usize::try_from(at)
            .ok()
            .and_then(|at| branches.get(at))
            .ok_or_else(|| malformed("a union has no such type"))
    }

    fn spend(&mut self, values: usize, depth: usize) -> Result<()> {
        self.budget = self
            .budget
            .checked_sub(values)
            .ok_or_else(|| malformed("it has more values than its bytes can hold"))?;
        if depth > MAX_DEPTH { Err(malformed("it is nested too deeply")) } else { Ok(()) }
    }

    /// Calls `member` for each member of an array or map.
    fn members(
        &mut self,
        depth: usize,
        mut member: impl FnMut(&mut Self) -> Result<()>,
    ) -> Result<()> {
        loop {
            let count = integer(&mut self.rest)?;
            if count == 0 {
                return Ok(());
            }
            if count < 0 {
                // The block's size in bytes.
                integer(&mut self.rest)?;
            }
            self.spend(count.unsigned_abs() as usize, depth)?;
            (0..count.unsigned_abs()).try_for_each(|_| member(self))?;
        }
    }

    fn skip(&mut self, of: &'a AvroType, depth: usize) -> Result<()> {
        match &self.branch(of)?.kind {
            AvroKind::Null | AvroKind::Union(_) => {}
            AvroKind::Boolean => drop(take(&mut self.rest, 1)?),
            AvroKind::Int | AvroKind::Long | AvroKind::Enum(..) => drop(integer(&mut self.rest)?),
            AvroKind::Float => drop(take(&mut self.rest, 4)?),
            AvroKind::Double => drop(take(&mut self.rest, 8)?),
            AvroKind::Bytes | AvroKind::Text => drop(bytes(&mut self.rest)?),
            AvroKind::Fixed(_, size) => drop(take(&mut self.rest, *size)?),
            AvroKind::Array(item) => self.members(depth, |cursor| cursor.skip(item, depth + 1))?,
            AvroKind::Map(value) => self.members(depth, |cursor| {
                bytes(&mut cursor.rest).and_then(|_| cursor.skip(value, depth + 1))
            })?,
            AvroKind::Record(at) => {
                let fields = &self.schema.records[*at].fields;
                self.spend(fields.len(), depth)?;
                fields.iter().try_for_each(|field| self.skip(&field.of, depth + 1))?;
            }
        }
        Ok(())
    }

    /// Decodes the next value into a column. The most common types bypass [`Datum`].
    #[inline]
    fn set(
        &mut self,
        of: &'a AvroType,
        at: usize,
        row: &mut RowBuilder<'_>,
    ) -> Result<(), RecordError> {
        let is_value = |branch: &&AvroType| !matches!(branch.kind, AvroKind::Null);
        let is_mixed = || matches!(&of.kind, AvroKind::Union(branches) if branches.iter().filter(is_value).count() > 1);
        let of = self.branch(of).map_err(record_error)?;
        match (&of.kind, of.logical) {
            // Such a union is `jsonb`, and its strings need not be JSON.
            (AvroKind::Text, LogicalAnnotation::Plain) if is_mixed() => row.set_by(at, |column| {
                let text = bytes(&mut self.rest)?;
                column.push_text(text).or_else(|error| {
                    column.push(&Datum::Quoted(str::from_utf8(text).map_err(|_| error)?.into()))
                })
            }),
            (AvroKind::Int | AvroKind::Long, LogicalAnnotation::Plain) => {
                row.set_by(at, |column| column.push_typed_integer(integer(&mut self.rest)?))
            }
            (AvroKind::Text, LogicalAnnotation::Plain) => {
                row.set_text(at, bytes(&mut self.rest).map_err(record_error)?)
            }
            _ => {
                let datum = self.datum(of, 0).map_err(|error| row.column(at).problem(error))?;
                row.set(at, &datum)
            }
        }
    }

    fn datum(&mut self, of: &'a AvroType, depth: usize) -> Result<Datum<'a>> {
        let of = self.branch(of)?;
        let rest = &mut self.rest;
        let physical = match &of.kind {
            AvroKind::Null | AvroKind::Union(_) => Datum::Null,
            AvroKind::Boolean => match take(rest, 1)? {
                [byte @ (0 | 1)] => Datum::Boolean(*byte == 1),
                _ => return Err(malformed("a boolean is neither 0 nor 1")),
            },
            AvroKind::Int | AvroKind::Long => Datum::Integer(integer(rest)?),
            AvroKind::Float => {
                Datum::Real(f32::from_le_bytes(take(rest, 4)?.try_into().map_err(|_| cut())?))
            }
            AvroKind::Double => {
                Datum::Double(f64::from_le_bytes(take(rest, 8)?.try_into().map_err(|_| cut())?))
            }
            AvroKind::Bytes => Datum::Bytes(bytes(rest)?.into()),
            AvroKind::Fixed(_, size) => Datum::Bytes(take(rest, *size)?.into()),
            AvroKind::Text => Datum::Text(bytes(rest)?.into()),
            AvroKind::Enum(_, symbols) => {
                let at = integer(rest)?;
                Datum::Symbol(
                    usize::try_from(at)
                        .ok()
                        .and_then(|at| symbols.get(at))
                        .ok_or_else(|| malformed("an enum has no such symbol"))?,
                    at,
                )
            }
            AvroKind::Array(item) => {
                let mut items = Vec::new();
                self.members(depth, |cursor| {
                    cursor.datum(item, depth + 1).map(|item| items.push(item))
                })?;
                Datum::List(items)
            }
            AvroKind::Map(value) => {
                let mut entries = Vec::new();
                self.members(depth, |cursor| {
                    let key = str::from_utf8(bytes(&mut cursor.rest)?)
                        .map_err(|_| malformed("the key of a map is not UTF-8"))?;
                    cursor
                        .datum(value, depth + 1)
                        .map(|value| entries.push((Cow::Borrowed(key), value)))
                })?;
                Datum::Record(entries)
            }
            AvroKind::Record(at) => {
                let fields = &self.schema.records[*at].fields;
                self.spend(fields.len(), depth)?;
                Datum::Record(
                    fields
                        .iter()
                        .map(|field| {
                            Ok((field.name.as_str().into(), self.datum(&field.of, depth + 1)?))
                        })
                        .collect::<Result<_>>()?,
                )
            }
        };
        of.logical.apply(physical)
    }
}
