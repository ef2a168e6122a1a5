//! Protobuf output: derives a schema from columns, and encodes rows as any compatible message type.

use super::schema::{MAX_DEPTH, ProtoField, ProtobufSchema, WireType};
use super::well_known::WellKnownType;
use super::wire;
use crate::convert::{Datum, match_name};
use crate::message::check_field_name;
use arrow::datatypes::{DataType, Fields};
use eddyline_types::{Error, Result, SqlState, map};
use prost::encoding::encode_varint;

/// The `.proto` text of a message with these fields. Its name may have a package.
pub fn message_schema(name: &str, fields: &Fields) -> Result<String> {
    let (package, name) = name
        .trim_start_matches('.')
        .rsplit_once('.')
        .map_or((String::new(), name), |(p, name)| (format!("package {p};\n"), name));
    let text = message_text(name, fields, "")?;
    let import = if text.contains("google.protobuf.Timestamp") {
        "import \"google/protobuf/timestamp.proto\";\n"
    } else {
        ""
    };
    Ok(format!("syntax = \"proto3\";\n{package}{import}\n{text}"))
}

fn message_text(name: &str, fields: &Fields, indent: &str) -> Result<String> {
    let mut text = format!("{indent}message {name} {{\n");
    for (at, field) in fields.iter().enumerate() {
        let (label, element) = match (map::parts(field.data_type()), field.data_type()) {
            (Some([_, value]), _) => ("map", value),
            (None, DataType::List(item) | DataType::LargeList(item)) => {
                ("repeated ", item.data_type())
            }
            (None, other) => (if field.is_nullable() { "optional " } else { "" }, other),
        };
        let nested = format!("Struct{}", at + 1);
        let of = match element {
            DataType::Boolean => "bool",
            DataType::Int16 | DataType::Int32 => "int32",
            DataType::Int64 | DataType::UInt32 => "int64",
            DataType::Float32 => "float",
            DataType::Float64 => "double",
            DataType::Binary => "bytes",
            DataType::Timestamp(..) => ".google.protobuf.Timestamp",
            DataType::Struct(fields) if eddyline_types::sql_types::is_composite(element) => {
                text += &message_text(&nested, fields, &format!("{indent}  "))?;
                &nested
            }
            DataType::List(_) | DataType::LargeList(_) => {
                let error = Error::unsupported(format!(
                    "column \"{}\" nests arrays or maps, which Protobuf does not support",
                    field.name()
                ));
                return Err(error.with_hint("Convert it with to_jsonb()."));
            }
            _ => "string",
        };
        let of = if label == "map" { format!("map<string, {of}>") } else { format!("{label}{of}") };
        text += &format!(
            "{indent}  {of} {} = {};\n",
            check_field_name(field.name(), "Protobuf")?,
            at + 1
        );
    }
    Ok(text + indent + "}\n")
}

impl ProtobufSchema {
    /// Checks that a message type has a field for each of these columns and needs no others.
    pub fn check_fields(&self, message: usize, columns: &[&str]) -> Result<()> {
        let message = &self.messages[message];
        let names: Vec<&str> = message.fields.iter().map(|field| field.name.as_str()).collect();
        let unfilled = message
            .fields
            .iter()
            .find(|field| field.is_required && match_name(columns, &field.name).is_none());
        let problem =
            match (columns.iter().find(|column| match_name(&names, column).is_none()), unfilled) {
                (Some(column), _) => format!(
                    "the Protobuf message {} has no field for column \"{column}\"",
                    message.name
                ),
                (None, Some(field)) => format!(
                    "field \"{}\" of {} is required, and the sink has no such column",
                    field.name, message.name
                ),
                (None, None) => return Ok(()),
            };
        Err(Error::user(SqlState::INVALID_PARAMETER_VALUE, problem))
    }

    /// Confluent's message indexes of a type in the schema's own file.
    pub fn indexes(&self, message: usize) -> Result<Vec<u8>> {
        let (mut path, mut at) = (Vec::new(), message);
        while !self.roots.contains(&at) {
            let parent =
                self.messages.iter().enumerate().find_map(|(parent, of)| {
                    Some((parent, of.nested.iter().position(|n| *n == at)?))
                });
            let imported = || {
                Error::user(
                    SqlState::INVALID_PARAMETER_VALUE,
                    format!("message {} is imported", self.messages[message].name),
                )
            };
            let (parent, index) = parent.ok_or_else(imported)?;
            path.push(index);
            at = parent;
        }
        path.extend(self.roots.iter().position(|root| *root == at));
        let mut out = Vec::new();
        let numbers = if path == [0] {
            path
        } else {
            [path.len()].into_iter().chain(path.into_iter().rev()).collect()
        };
        numbers.into_iter().for_each(|number| encode_varint(2 * number as u64, &mut out));
        Ok(out)
    }

    /// Appends a message of a type. A NULL field is left out.
    pub fn write(&self, message: usize, record: &Datum<'_>, out: &mut Vec<u8>) -> Result<()> {
        self.write_message(message, record, 0, out)
    }

    fn write_message(
        &self,
        of: usize,
        datum: &Datum<'_>,
        depth: usize,
        out: &mut Vec<u8>,
    ) -> Result<()> {
        let message = &self.messages[of];
        match (message.well_known, datum) {
            _ if depth > MAX_DEPTH => {
                Err(Error::user(SqlState::LIMIT_EXCEEDED, "the value is nested too deeply"))
            }
            (Some(WellKnownType::Container | WellKnownType::Any) | None, Datum::Document(_)) => {
                self.write_message(of, &Datum::parse_json(&datum.to_text()?)?, depth, out)
            }
            (_, Datum::Json(_)) => self.write_message(of, &datum.clone().expanded()?, depth, out),
            (Some(well_known), _) => {
                let values =
                    well_known.fields(datum).ok_or_else(|| datum.mismatch(&message.name))?;
                message
                    .fields
                    .iter()
                    .zip(&values)
                    .try_for_each(|(field, value)| self.write_field(field, value, depth, out))
            }
            (None, Datum::Record(given)) => {
                message.fields.iter().enumerate().try_for_each(|(position, field)| {
                    let exact = given
                        .get(position)
                        .into_iter()
                        .chain(given)
                        .find(|(name, _)| *name == field.name);
                    let value = exact.or_else(|| {
                        given.iter().find(|(name, _)| name.eq_ignore_ascii_case(&field.name))
                    });
                    let written = self.write_field(
                        field,
                        value.map_or(&Datum::Null, |(_, value)| value),
                        depth,
                        out,
                    );
                    written.map_err(|error| error.context(format_args!("field \"{}\"", field.name)))
                })
            }
            (None, _) => Err(datum.mismatch(&message.name)),
        }
    }

    fn write_field(
        &self,
        field: &ProtoField,
        datum: &Datum<'_>,
        depth: usize,
        out: &mut Vec<u8>,
    ) -> Result<()> {
        let entry = field
            .of
            .filter(|_| field.kind == WireType::Message)
            .map(|of| &self.messages[of])
            .filter(|of| of.is_map_entry);
        match (datum, entry.map(|entry| entry.fields.as_slice())) {
            (Datum::Null, _) if !field.is_required => Ok(()),
            (Datum::Json(_), _) if field.is_repeated => {
                self.write_field(field, &datum.clone().expanded()?, depth, out)
            }
            (Datum::Record(entries), Some([key_field, value_field])) => {
                entries.iter().try_for_each(|(key, value)| {
                    let mut body = Vec::new();
                    let key = if key_field.kind == WireType::String {
                        Datum::text(key)
                    } else {
                        Datum::parse_json(key)?
                    };
                    self.write_value(key_field, &key, depth, &mut body)?;
                    self.write_value(value_field, value, depth, &mut body)?;
                    encode_varint(u64::from(field.number) << 3 | 2, out);
                    put_bytes(&body, out);
                    Ok(())
                })
            }
            (Datum::List(items), None) if field.is_repeated => {
                items.iter().try_for_each(|item| self.write_value(field, item, depth, out))
            }
            _ if field.is_repeated => Err(datum.mismatch("repeated field")),
            _ => self.write_value(field, datum, depth, out),
        }
    }

    fn write_value(
        &self,
        field: &ProtoField,
        datum: &Datum<'_>,
        depth: usize,
        out: &mut Vec<u8>,
    ) -> Result<()> {
        encode_varint(u64::from(field.number) << 3 | wire::form(field.kind), out);
        if let (WireType::Message, Some(of)) = (field.kind, field.of) {
            let mut body = Vec::new();
            self.write_message(of, datum, depth + 1, &mut body)?;
            put_bytes(&body, out);
            return Ok(());
        }
        let type_name = || field.kind.as_str_name().trim_start_matches("TYPE_").to_lowercase();
        self.write_scalar(field, datum, out).ok_or_else(|| datum.mismatch(&type_name()))
    }

    /// `None`: the type cannot hold the value.
    fn write_scalar(&self, field: &ProtoField, datum: &Datum<'_>, out: &mut Vec<u8>) -> Option<()> {
        use WireType as T;
        let narrow = || i32::try_from(datum.to_integer()?).ok();
        let unsigned = || {
            datum.to_integer().map_or_else(
                || datum.to_text().ok()?.parse().ok(),
                |value| u64::try_from(value).ok(),
            )
        };
        let zigzag = |value: i64| (value << 1 ^ value >> 63) as u64;
        match (field.kind, datum) {
            (_, Datum::Null) => return None,
            (T::Double, _) => out.extend_from_slice(&datum.to_double()?.to_le_bytes()),
            (T::Float, _) => out.extend_from_slice(&datum.to_real()?.to_le_bytes()),
            (T::Int64, _) => encode_varint(datum.to_integer()? as u64, out),
            (T::Int32, _) | (T::Enum, Datum::Integer(_)) => {
                encode_varint(i64::from(narrow()?) as u64, out)
            }
            (T::Uint64, _) => encode_varint(unsigned()?, out),
            (T::Uint32, _) => encode_varint(u32::try_from(unsigned()?).ok()?.into(), out),
            (T::Sint64, _) => encode_varint(zigzag(datum.to_integer()?), out),
            (T::Sint32, _) => encode_varint(zigzag(narrow()?.into()), out),
            (T::Fixed64, _) => out.extend_from_slice(&unsigned()?.to_le_bytes()),
            (T::Fixed32, _) => {
                out.extend_from_slice(&u32::try_from(unsigned()?).ok()?.to_le_bytes())
            }
            (T::Sfixed64, _) => out.extend_from_slice(&datum.to_integer()?.to_le_bytes()),
            (T::Sfixed32, _) => out.extend_from_slice(&narrow()?.to_le_bytes()),
            (T::Bool, Datum::Boolean(value)) => out.push(u8::from(*value)),
            (T::Enum, _) => {
                let label = datum.to_text().ok()?;
                encode_varint(
                    i64::from(*self.enums[field.of?].iter().find(|(_, known)| **known == label)?.0)
                        as u64,
                    out,
                );
            }
            (T::String, _) => put_bytes(datum.to_text().ok()?.as_bytes(), out),
            (T::Bytes, Datum::Bytes(bytes) | Datum::Text(bytes)) => put_bytes(bytes, out),
            (T::Bytes, Datum::Uuid(bytes)) => put_bytes(bytes, out),
            (T::Bool | T::Bytes | T::Message | T::Group, _) => return None,
        }
        Some(())
    }
}

fn put_bytes(bytes: &[u8], out: &mut Vec<u8>) {
    encode_varint(bytes.len() as u64, out);
    out.extend_from_slice(bytes);
}
