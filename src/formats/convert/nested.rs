//! Nested values into arrays, maps, structs and vectors. Their members follow the rules of
//! `column`.

use super::from_arrow::{self, ArrayOrigin};
use super::values::{ValueBuffer, end};
use super::{Datum, DatumColumn, match_name};
use eddyline_types::value_parse::parse_column;
use eddyline_types::{Error, Result, SqlState, map, vector};
use std::borrow::Cow;

impl DatumColumn {
    /// JSON, or PostgreSQL's literal.
    pub(super) fn push_nested_text(&mut self, text: &str) -> Result<()> {
        let opener =
            if self.items().is_some() && map::parts(&self.data_type).is_none() { '[' } else { '{' };
        if text.trim_start().starts_with(opener)
            && let Ok(json) = Datum::parse_json(text)
        {
            return self.push_nested(&json);
        }
        let parsed = parse_column(&self.data_type, &[Some(text)])?;
        let read = from_arrow::reader(&parsed, ArrayOrigin::Own)?;
        self.push(&read(0))
    }

    pub(super) fn push_nested(&mut self, datum: &Datum<'_>) -> Result<()> {
        if vector::is_vector(&self.data_type) {
            let Datum::List(items) = datum.clone().expanded()? else {
                return Err(self.mismatch(datum));
            };
            let elements = items.iter().map(vector_element).collect::<Result<Vec<_>>>()?;
            return self.push_vector(&vector::precision(&self.data_type).fit(&elements)?);
        }
        let rows = self.len();
        let members = match datum {
            _ if !self.data_type.is_nested() => Err(self.mismatch(datum)),
            Datum::Json(_) => {
                datum.clone().expanded().and_then(|members| self.push_members(&members))
            }
            members => self.push_members(members),
        };
        members.inspect_err(|_| self.truncate(rows))?;
        self.pushed()
    }

    fn push_members(&mut self, datum: &Datum<'_>) -> Result<()> {
        let is_map = map::parts(&self.data_type).is_some();
        match (&mut self.values, datum) {
            (ValueBuffer::List(ends, pairs), Datum::Record(fields)) if is_map => {
                fields
                    .iter()
                    .try_for_each(|(key, value)| pairs.push_pair(&Datum::text(key), value))?;
                ends.push(end(pairs.len())?);
            }
            // Avro and JSON have no other form for keys that are not strings.
            (ValueBuffer::List(ends, pairs), Datum::List(items)) if is_map => {
                for item in items {
                    match item.clone().expanded()? {
                        Datum::List(pair) if pair.len() == 2 => {
                            pairs.push_pair(&pair[0], &pair[1])?
                        }
                        Datum::Record(pair) if pair.len() == 2 => {
                            let key = usize::from(pair[1].0 == "key");
                            pairs.push_pair(&pair[key].1, &pair[1 - key].1)?;
                        }
                        other => return Err(other.mismatch("(key, value)")),
                    }
                }
                ends.push(end(pairs.len())?);
            }
            (ValueBuffer::List(ends, column), Datum::List(items)) => {
                items.iter().try_for_each(|item| column.push(item))?;
                ends.push(end(column.len())?);
            }
            (ValueBuffer::Struct(columns), Datum::Record(fields)) => push_fields(columns, fields)?,
            (ValueBuffer::Struct(columns), Datum::List(items)) if items.len() == columns.len() => {
                columns.iter_mut().zip(items).try_for_each(|(column, item)| column.push(item))?;
            }
            _ => return Err(self.mismatch(datum)),
        }
        Ok(())
    }

    fn push_pair(&mut self, key: &Datum<'_>, value: &Datum<'_>) -> Result<()> {
        match &mut self.values {
            _ if *key == Datum::Null => {
                return Err(Error::user(SqlState::NULL_NOT_ALLOWED, "map keys must not be NULL"));
            }
            ValueBuffer::Struct(parts) => {
                parts.iter_mut().zip([key, value]).try_for_each(|(part, datum)| part.push(datum))?
            }
            _ => return Err(Error::internal("a map without pairs")),
        }
        self.pushed()
    }
}

fn vector_element(datum: &Datum<'_>) -> Result<f32> {
    let parsed = |digits: &str| digits.parse().map_err(|_| datum.mismatch("vector"));
    match datum {
        Datum::Null => Err(vector::null_element()),
        Datum::Real(value) => Ok(*value),
        Datum::Double(value) => Ok(*value as f32),
        Datum::Integer(value) => Ok(*value as f32),
        Datum::Number(digits) => parsed(digits),
        Datum::Decimal(digits) => parsed(digits),
        // JSON has no other form for NaN.
        Datum::Quoted(text) => parsed(text),
        other => Err(other.mismatch("vector")),
    }
}

/// Fields match by name. A missing one is NULL, unless all are missing.
fn push_fields(columns: &mut [DatumColumn], fields: &[(Cow<'_, str>, Datum<'_>)]) -> Result<()> {
    // The last duplicate wins.
    let names: Vec<&str> = fields.iter().rev().map(|(name, _)| name.as_ref()).collect();
    let mut is_any_found = fields.is_empty();
    for column in columns {
        let found = match_name(&names, &column.name);
        is_any_found |= found.is_some();
        let pushed = column.push(found.map_or(&Datum::Null, |at| &fields[fields.len() - 1 - at].1));
        pushed.map_err(|error| error.context(format_args!("field \"{}\"", column.name)))?;
    }
    if is_any_found {
        Ok(())
    } else {
        Err(Error::user(SqlState::INVALID_TEXT, "the object has none of the struct's fields"))
    }
}
