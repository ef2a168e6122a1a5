//! The values of full-text search: `tsvector` and `tsquery`. Each is stored as a struct whose one
//! binary field names the type.

mod query;
mod syntax;
mod vector;

pub use query::{MAX_DISTANCE, QueryBuilder, QueryItem, QueryOperand, TsQuery};
pub use syntax::{check_lexeme, parse_query, parse_vector};
pub use vector::{
    Lexeme, LexemeMap, LexemePosition, MAX_LEXEME_BYTES, MAX_POSITION, MAX_POSITIONS, TsVector,
};

use crate::Result;
use arrow::array::{Array, ArrayRef, AsArray, BinaryArray, StructArray};
use arrow::datatypes::{DataType, Field, Fields};
use std::sync::Arc;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TextSearchType {
    Vector,
    Query,
}

impl TextSearchType {
    pub fn of(data_type: &DataType) -> Option<Self> {
        let DataType::Struct(fields) = data_type else { return None };
        let [field] = &fields[..] else { return None };
        [Self::Vector, Self::Query]
            .into_iter()
            .find(|of| of.field_name() == field.name() && *field.data_type() == DataType::Binary)
    }

    fn field_name(self) -> &'static str {
        match self {
            Self::Vector => "\u{1}tsvector",
            Self::Query => "\u{1}tsquery",
        }
    }

    fn fields(self) -> Fields {
        Fields::from(vec![Field::new(self.field_name(), DataType::Binary, true)])
    }

    pub fn data_type(self) -> DataType {
        DataType::Struct(self.fields())
    }

    /// A column of encoded values.
    pub fn column(self, values: BinaryArray) -> ArrayRef {
        let nulls = values.nulls().cloned();
        Arc::new(StructArray::new(self.fields(), vec![Arc::new(values)], nulls))
    }

    /// The encoded value of a text.
    pub fn parse(self, text: &str) -> Result<Vec<u8>> {
        match self {
            Self::Vector => parse_vector(text)?.encode(),
            Self::Query => parse_query(text, &mut |operand, query| query.push_operand(operand))
                .map(|query| query.encode()),
        }
    }

    /// Appends the text of an encoded value.
    pub fn write(self, value: &[u8], out: &mut Vec<u8>) {
        match self {
            Self::Vector => TsVector(value).write(out),
            Self::Query => TsQuery::decode(value).unwrap_or_default().write(out),
        }
    }

    /// Appends PostgreSQL's binary form of an encoded value.
    pub fn write_wire(self, value: &[u8], out: &mut Vec<u8>) {
        match self {
            Self::Vector => TsVector(value).write_wire(out),
            Self::Query => out.extend(value),
        }
    }

    /// The encoded value of PostgreSQL's binary form, if that is valid.
    pub fn read_wire(self, bytes: &[u8]) -> Option<Vec<u8>> {
        match self {
            Self::Vector => LexemeMap::from_wire(bytes)?.encode().ok(),
            Self::Query => TsQuery::decode(bytes).map(|query| query.encode()),
        }
    }
}

/// Whether a type is `tsvector` or `tsquery`.
pub fn is_text_search(of: &DataType) -> bool {
    TextSearchType::of(of).is_some()
}

/// The encoded values of a column. Whether one is NULL must be asked of the column.
pub fn encoded(column: &dyn Array) -> &BinaryArray {
    column.as_struct().column(0).as_binary()
}

/// Takes a big-endian number from the front.
fn take_number<const BYTES: usize>(bytes: &mut &[u8]) -> Option<usize> {
    Some(bytes.split_off(..BYTES)?.iter().fold(0, |number, byte| number << 8 | usize::from(*byte)))
}

/// Takes the bytes up to a zero from the front, and that zero.
fn take_terminated<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let end = bytes.iter().position(|byte| *byte == 0)?;
    Some(&bytes.split_off(..=end)?[..end])
}

fn write_quoted(lexeme: &[u8], out: &mut Vec<u8>) {
    out.push(b'\'');
    for byte in lexeme {
        out.extend(std::iter::repeat_n(byte, if matches!(byte, b'\'' | b'\\') { 2 } else { 1 }));
    }
    out.push(b'\'');
}
