//! Protobuf messages to rows.
//!
//! A scalar goes to its column as it comes. Everything else is collected first, because a repeated
//! field or a message may come in parts.

use super::schema::{MAX_DEPTH, MessageType, ProtoField, ProtobufSchema, WireType};
use super::wire::{self, WireValue, malformed, zigzag};
use crate::convert::{Datum, FieldMapping, RecordError, RowBuilder, record_error};
use eddyline_types::{Error, Result, SqlState};
use std::borrow::Cow;
use std::sync::OnceLock;

/// A schema and the mapping of its fields to columns.
pub struct ProtobufReader {
    schema: ProtobufSchema,
    columns: Vec<Option<String>>,
    /// By message type.
    plans: Vec<OnceLock<MessagePlan>>,
    default_message: OnceLock<Result<usize>>,
}

struct MessagePlan {
    binding: FieldMapping,
    steps: Vec<FieldAction>,
    is_used: bool,
}

#[derive(Clone, Copy, PartialEq)]
enum FieldAction {
    Skip,
    Set(usize),
    Collect,
}

/// Values by the positions of their fields, in the order of the message.
type FieldParts<'a> = Vec<(usize, WireValue<'a>)>;

impl ProtobufReader {
    /// For columns of these names.
    pub fn new(schema: ProtobufSchema, columns: &[Option<String>]) -> Self {
        let plans = schema.messages.iter().map(|_| OnceLock::new()).collect();
        ProtobufReader {
            schema,
            columns: columns.to_vec(),
            plans,
            default_message: OnceLock::new(),
        }
    }

    /// The schema.
    pub fn schema(&self) -> &ProtobufSchema {
        &self.schema
    }

    /// The type of messages without message indexes. `name` is the same in every call.
    #[inline]
    pub(crate) fn default_message(&self, name: Option<&str>) -> Result<usize> {
        self.default_message.get_or_init(|| self.schema.find(name)).clone()
    }

    /// Reads Confluent's message indexes. Returns the type, which must be `wanted` if that is set,
    /// and the payload.
    pub(crate) fn indexed_message<'a>(
        &self,
        body: &'a [u8],
        wanted: Option<&str>,
    ) -> Result<(usize, &'a [u8])> {
        let mut rest = body;
        let Some(found) = self.follow_indexes(&mut rest) else {
            // Some producers omit the indexes. An index count of up to three is smaller than any
            // field tag.
            let has_none = body.first().is_none_or(|first| *first >= 8);
            return if has_none {
                Ok((self.schema.find(wanted)?, body))
            } else {
                Err(malformed("its indexes name no message of the schema"))
            };
        };
        let name = &self.schema.messages[found].name;
        match wanted.map(|wanted| wanted.trim_start_matches('.')).filter(|wanted| wanted != name) {
            Some(wanted) => Err(Error::user(
                SqlState::INVALID_TEXT,
                format!("the message is of type {name}, not {wanted}"),
            )),
            None => Ok((found, rest)),
        }
    }

    fn follow_indexes(&self, rest: &mut &[u8]) -> Option<usize> {
        let mut next = || usize::try_from(zigzag(wire::varint(rest).ok()?)).ok();
        // No index at all stands for the first message.
        let (mut found, mut choices) = (self.schema.roots[0], &self.schema.roots);
        for _ in 0..next()? {
            found = *choices.get(next()?)?;
            choices = &self.schema.messages[found].nested;
        }
        Some(found)
    }

    fn plan(&self, message: &MessageType) -> MessagePlan {
        let names: Vec<&str> = message.fields.iter().map(|field| field.name.as_str()).collect();
        let aliases: Vec<(usize, &str)> =
            message.fields.iter().map(|field| field.json_name.as_str()).enumerate().collect();
        let binding = FieldMapping::new(&names, &aliases, &self.columns);
        let step =
            |(field, uses): (&ProtoField, &Vec<crate::convert::FieldUse>)| match uses.as_slice() {
                // One member of a oneof clears the others.
                _ if field.oneof.is_some() => FieldAction::Collect,
                [] => FieldAction::Skip,
                [only]
                    if only.path.is_empty()
                        && !field.is_repeated
                        && !matches!(field.kind, WireType::Message | WireType::Group) =>
                {
                    FieldAction::Set(only.column)
                }
                _ => FieldAction::Collect,
            };
        MessagePlan {
            steps: message.fields.iter().zip(&binding.0).map(step).collect(),
            is_used: binding.matched() > 0,
            binding,
        }
    }

    /// Fills a row from a message of the given type.
    pub(crate) fn fill(
        &self,
        of: usize,
        mut rest: &[u8],
        row: &mut RowBuilder<'_>,
    ) -> Result<(), RecordError> {
        let message = &self.schema.messages[of];
        let plan = self.plans[of].get_or_init(|| self.plan(message));
        if !plan.is_used && !row.is_all_key() {
            let names: Vec<&str> = message.fields.iter().map(|field| field.name.as_str()).collect();
            return Err(crate::decoder::no_column(
                &format!("the Protobuf message {}", message.name),
                &names,
            ));
        }
        row.note_schema(message.fields.iter().map(|field| field.name.as_str()), &plan.binding);
        let mut parts = FieldParts::new();
        while !rest.is_empty() {
            let (number, raw) = wire::field(&mut rest).map_err(record_error)?;
            let Some(at) = message.field(number) else { continue };
            match plan.steps[at] {
                FieldAction::Set(column) if row.wants(column) => {
                    self.set(&message.fields[at], raw, column, row)?
                }
                FieldAction::Collect => parts.push((at, raw)),
                FieldAction::Set(_) | FieldAction::Skip => {}
            }
        }
        settle(message, &mut parts);
        for (at, (field, uses)) in message.fields.iter().zip(&plan.binding.0).enumerate() {
            match plan.steps[at] {
                FieldAction::Set(column)
                    if field.has_zero && !row.has(column) && row.wants(column) =>
                {
                    self.set(field, WireValue::zero(field.kind), column, row)?;
                }
                FieldAction::Collect if uses.iter().any(|one| row.wants(one.column)) => {
                    let datum = self
                        .schema
                        .field(field, parts_of(&parts, at), 0)
                        .map_err(|error| row.column(uses[0].column).problem(error))?;
                    datum.map_or(Ok(()), |datum| row.assign(uses, &datum))?;
                }
                FieldAction::Set(_) | FieldAction::Collect | FieldAction::Skip => {}
            }
        }
        Ok(())
    }

    /// The most common types bypass [`Datum`].
    #[inline]
    fn set(
        &self,
        field: &ProtoField,
        raw: WireValue<'_>,
        at: usize,
        row: &mut RowBuilder<'_>,
    ) -> Result<(), RecordError> {
        match (field.kind, raw) {
            (WireType::Int64, WireValue::Varint(value)) => {
                row.set_by(at, |column| column.push_typed_integer(value as i64))
            }
            (WireType::Int32, WireValue::Varint(value)) => {
                row.set_by(at, |column| column.push_typed_integer((value as i32).into()))
            }
            (WireType::String, WireValue::Bytes(text)) => row.set_text(at, text),
            _ => {
                let datum = self
                    .schema
                    .scalar(field, raw)
                    .map_err(|error| row.column(at).problem(error))?;
                row.set(at, &datum)
            }
        }
    }
}

/// Sorts parts by field. A oneof keeps only the parts of its last member that follow all other
/// members.
fn settle(message: &MessageType, parts: &mut FieldParts<'_>) {
    if parts.iter().any(|(at, _)| message.fields[*at].oneof.is_some()) {
        let mut winners = std::collections::BTreeMap::new();
        parts.reverse();
        parts.retain(|(at, _)| {
            message.fields[*at].oneof.is_none_or(|oneof| {
                let winner = winners.entry(oneof).or_insert(Some(*at));
                *winner = winner.filter(|winner| winner == at);
                winner.is_some()
            })
        });
        parts.reverse();
    }
    parts.sort_by_key(|(at, _)| *at);
}

/// The parts of one field, within sorted parts.
fn parts_of<'p, 'a>(
    parts: &'p [(usize, WireValue<'a>)],
    at: usize,
) -> &'p [(usize, WireValue<'a>)] {
    &parts[parts.partition_point(|(field, _)| *field < at)
        ..parts.partition_point(|(field, _)| *field <= at)]
}

impl ProtobufSchema {
    /// The value of a field that came in these parts. `None`: it is not set.
    fn field<'a>(
        &'a self,
        field: &'a ProtoField,
        parts: &[(usize, WireValue<'a>)],
        depth: usize,
    ) -> Result<Option<Datum<'a>>> {
        let is_message = matches!(field.kind, WireType::Message | WireType::Group);
        if !field.is_repeated {
            return match parts.last() {
                Some(_) if is_message => self.message(field, parts, depth).map(Some),
                Some((_, raw)) => self.scalar(field, *raw).map(Some),
                None => field
                    .has_zero
                    .then(|| self.scalar(field, WireValue::zero(field.kind)))
                    .transpose(),
            };
        }
        let mut items = Vec::with_capacity(parts.len());
        for part in parts {
            match part.1 {
                _ if is_message => {
                    items.push(self.message(field, std::slice::from_ref(part), depth)?)
                }
                WireValue::Bytes(mut packed) if wire::form(field.kind) != 2 => {
                    while !packed.is_empty() {
                        items.push(self.scalar(
                            field,
                            WireValue::read(wire::form(field.kind), &mut packed)?,
                        )?);
                    }
                }
                raw => items.push(self.scalar(field, raw)?),
            }
        }
        if !field.of.is_some_and(|of| is_message && self.messages[of].is_map_entry) {
            return Ok(Some(Datum::List(items)));
        }
        let entry = |entry: Datum<'a>| {
            let Datum::Record(mut pair) = entry else {
                return Err(malformed("a map entry is not a message"));
            };
            let value = pair.pop().map_or(Datum::Null, |(_, value)| value);
            Ok((
                Cow::Owned(
                    pair.first().map_or(&Datum::Null, |(_, key)| key).to_text()?.into_owned(),
                ),
                value,
            ))
        };
        Ok(Some(Datum::Record(items.into_iter().map(entry).collect::<Result<_>>()?)))
    }

    /// The parts of a message are merged, as if they had come as one.
    fn message<'a>(
        &'a self,
        field: &ProtoField,
        bodies: &[(usize, WireValue<'a>)],
        depth: usize,
    ) -> Result<Datum<'a>> {
        let missing = || {
            Error::user(
                SqlState::INVALID_TEXT,
                format!("the schema lacks the type of field \"{}\"", field.name),
            )
        };
        let message = &self.messages[field.of.ok_or_else(|| {
            missing().with_hint("Write the descriptor with protoc --include_imports.")
        })?];
        if depth > MAX_DEPTH {
            return Err(malformed("it is nested too deeply"));
        }
        let mut parts = FieldParts::new();
        for (_, body) in bodies {
            let WireValue::Bytes(mut rest) = *body else { return Err(other_type()) };
            while !rest.is_empty() {
                let (number, raw) = wire::field(&mut rest)?;
                parts.extend(message.field(number).map(|at| (at, raw)));
            }
        }
        settle(message, &mut parts);
        let value = |at: usize| {
            Ok(self
                .field(&message.fields[at], parts_of(&parts, at), depth + 1)?
                .unwrap_or(Datum::Null))
        };
        match message.well_known {
            Some(well_known) => well_known.read(message.fields.len(), &value),
            None => Ok(Datum::Record(
                message
                    .fields
                    .iter()
                    .enumerate()
                    .map(|(at, f)| Ok((f.name.as_str().into(), value(at)?)))
                    .collect::<Result<_>>()?,
            )),
        }
    }

    fn scalar<'a>(&'a self, field: &ProtoField, raw: WireValue<'a>) -> Result<Datum<'a>> {
        use WireType as T;
        Ok(match (field.kind, raw) {
            (T::Double, WireValue::Fixed64(bits)) => Datum::Double(f64::from_bits(bits)),
            (T::Float, WireValue::Fixed32(bits)) => Datum::Real(f32::from_bits(bits)),
            (T::Int64, WireValue::Varint(n)) | (T::Sfixed64, WireValue::Fixed64(n)) => {
                Datum::Integer(n as i64)
            }
            (T::Int32, WireValue::Varint(n)) => Datum::Integer((n as i32).into()),
            (T::Sfixed32, WireValue::Fixed32(n)) => Datum::Integer((n as i32).into()),
            (T::Uint32, WireValue::Varint(n)) => Datum::Integer((n as u32).into()),
            (T::Fixed32, WireValue::Fixed32(n)) => Datum::Integer(n.into()),
            (T::Uint64, WireValue::Varint(n)) | (T::Fixed64, WireValue::Fixed64(n)) => {
                i64::try_from(n).map_or_else(|_| Datum::Decimal(n.to_string()), Datum::Integer)
            }
            (T::Sint32 | T::Sint64, WireValue::Varint(n)) => Datum::Integer(zigzag(n)),
            (T::Bool, WireValue::Varint(n)) => Datum::Boolean(n != 0),
            // A newer producer may know more labels.
            (T::Enum, WireValue::Varint(n)) => {
                match field.of.and_then(|of| self.enums[of].get(&(n as i32))) {
                    Some(label) => Datum::Symbol(label, (n as i32).into()),
                    None => Datum::Integer((n as i32).into()),
                }
            }
            (T::String, WireValue::Bytes(text)) => Datum::Text(text.into()),
            (T::Bytes, WireValue::Bytes(bytes)) => Datum::Bytes(bytes.into()),
            _ => return Err(other_type()),
        })
    }
}

fn other_type() -> Error {
    malformed("a field's wire type does not match the schema")
}
