//! Column buffers that rows are decoded into: typed vectors that become Arrow arrays without a copy.
//!
//! Unlike Arrow's builders they can be cut back, so a row whose third value is bad leaves no trace of its first two.
//! Invariant between rows: every column holds exactly [`Columns::rows`] values.

use crate::parse::{self, Bad};
use crate::values::{Values, narrow, push_bytes};
use arrow::array::{ArrayRef, NullBufferBuilder, PrimitiveArray, RecordBatch, RecordBatchOptions};
use arrow::buffer::ScalarBuffer;
use arrow::datatypes::{
    DataType, IntervalUnit, SchemaRef, TimeUnit, TimestampMicrosecondType, TimestampMillisecondType, TimestampNanosecondType,
    TimestampSecondType,
};
use eddyline_protocol::ColumnDef;
use eddyline_protocol::catalog::schema_of;
use eddyline_types::sql_types::{JSONB, NUMERIC, UUID};
use eddyline_types::{Error, Result, SqlState};
use std::borrow::Cow;
use std::sync::Arc;

/// Bytes of a value that an error message shows.
const SHOWN_BYTES: usize = 100;

/// Rows being decoded.
pub struct Columns {
    schema: SchemaRef,
    columns: Vec<Column>,
    rows: usize,
}

/// One column being filled.
pub struct Column {
    /// Its name.
    pub name: String,
    /// The name has dots: it may lead into nested records.
    pub(crate) is_path: bool,
    /// The value of the row that is being decoded came under exactly this name.
    pub(crate) is_exact: bool,
    nullable: bool,
    values: Values,
    valid: NullBufferBuilder,
    /// Values that it has: asked for at every field of every row.
    count: usize,
}

/// The SQL name of a type, for messages; `None` if connectors cannot fill it.
pub fn sql_name(data_type: &DataType) -> Option<&'static str> {
    Some(match data_type {
        DataType::Boolean => "boolean",
        DataType::Int16 => "smallint",
        DataType::Int32 => "integer",
        DataType::Int64 => "bigint",
        DataType::Float32 => "real",
        DataType::Float64 => "double precision",
        DataType::Decimal128(_, _) => "numeric",
        t if *t == NUMERIC => "numeric",
        DataType::Utf8 => "text",
        DataType::Binary => "bytea",
        t if *t == JSONB => "jsonb",
        t if *t == UUID => "uuid",
        t if eddyline_types::network::is_network(t) => eddyline_types::sql_types::pg_type(t).name,
        DataType::Date32 => "date",
        DataType::Time64(TimeUnit::Microsecond) => "time",
        DataType::Timestamp(_, None) => "timestamp",
        DataType::Timestamp(_, Some(_)) => "timestamp with time zone",
        DataType::Interval(IntervalUnit::MonthDayNano) => "interval",
        _ => return None,
    })
}

/// Refuses columns that no connector can fill.
pub fn check_types(columns: &[ColumnDef]) -> Result<()> {
    refuse(columns.iter().find(|c| sql_name(&c.data_type).is_none()))
}

/// Refuses columns that no encoding with nested values can fill.
pub fn check_nested_types(columns: &[ColumnDef]) -> Result<()> {
    fn is_known(data_type: &DataType) -> bool {
        match data_type {
            DataType::List(item) => is_known(item.data_type()),
            other => sql_name(other).is_some(),
        }
    }
    refuse(columns.iter().find(|c| !is_known(&c.data_type)))
}

fn refuse(column: Option<&ColumnDef>) -> Result<()> {
    match column {
        Some(c) => Err(Error::user(
            SqlState::INVALID_PARAMETER_VALUE,
            format!("column \"{}\" has type {}, which no connector can read", c.name, c.type_name()),
        )),
        None => Ok(()),
    }
}

/// Text for a message: valid UTF-8, cut.
pub fn shown(value: &[u8]) -> Cow<'_, str> {
    if value.len() <= SHOWN_BYTES {
        return String::from_utf8_lossy(value);
    }
    let cut = String::from_utf8_lossy(&value[..SHOWN_BYTES]);
    Cow::Owned(format!("{}...", cut.trim_end_matches('\u{fffd}')))
}

impl Columns {
    /// Empty buffers; the types were checked by [`check_types`].
    pub fn new(defs: &[ColumnDef]) -> Result<Self> {
        check_nested_types(defs)?;
        let columns = defs.iter().map(Column::new).collect();
        Ok(Columns { schema: schema_of(defs), columns, rows: 0 })
    }

    /// Complete rows.
    pub fn rows(&self) -> usize {
        self.rows
    }

    /// The columns, to append one value to each.
    pub fn columns_mut(&mut self) -> &mut [Column] {
        &mut self.columns
    }

    /// Columns that got no value in this row are NULL. The error's column is given.
    pub fn fill(&mut self) -> Result<(), (Error, Option<String>)> {
        let rows = self.rows;
        for column in self.columns.iter_mut().filter(|c| c.len() == rows) {
            column.append_null().map_err(|e| (e, Some(column.name.clone())))?;
        }
        Ok(())
    }

    /// Every column got its value: the row counts.
    pub fn end_row(&mut self) {
        self.rows += 1;
        debug_assert!(self.columns.iter().all(|c| c.len() == self.rows), "a column missed a value");
    }

    /// Takes back what the row being decoded appended.
    pub fn abandon_row(&mut self) {
        for column in &mut self.columns {
            column.truncate(self.rows);
        }
    }

    /// The rows as a batch; the buffers are empty again.
    pub fn finish(&mut self) -> Result<RecordBatch> {
        let rows = std::mem::take(&mut self.rows);
        let arrays = self.columns.iter_mut().map(Column::finish).collect::<Result<Vec<_>>>()?;
        let options = RecordBatchOptions::new().with_row_count(Some(rows));
        Ok(RecordBatch::try_new_with_options(self.schema.clone(), arrays, &options)?)
    }
}

impl Column {
    fn new(def: &ColumnDef) -> Self {
        Column::of_type(&def.name, &def.data_type, def.nullable)
    }

    pub(crate) fn of_type(name: &str, data_type: &DataType, nullable: bool) -> Self {
        let is_path = name.contains('.');
        Column {
            name: name.to_owned(),
            is_path,
            is_exact: false,
            nullable,
            values: Values::new(name, data_type),
            valid: NullBufferBuilder::new(0),
            count: 0,
        }
    }

    /// Values that it has.
    pub fn len(&self) -> usize {
        self.count
    }

    /// Whether values are text, which takes any characters.
    pub fn is_text(&self) -> bool {
        matches!(self.values, Values::Text { .. })
    }

    /// Whether values are JSON, which takes any value.
    pub fn is_json(&self) -> bool {
        matches!(self.values, Values::Json { .. })
    }

    /// Whether values are whole numbers.
    pub fn is_integer(&self) -> bool {
        matches!(self.values, Values::Int16(_) | Values::Int32(_) | Values::Int64(_))
    }

    /// Whether values are numbers.
    pub fn is_number(&self) -> bool {
        self.is_integer() || matches!(self.values, Values::Float32(_) | Values::Float64(_) | Values::Decimal(..) | Values::Numeric(_))
    }

    /// Whether values are true or false.
    pub fn is_boolean(&self) -> bool {
        matches!(self.values, Values::Boolean(_))
    }

    /// Whether values are days, times of day or instants.
    pub fn is_time(&self) -> bool {
        matches!(self.values, Values::Date(_) | Values::Time(_) | Values::Timestamp(..))
    }

    /// Appends NULL, if the column takes it.
    pub fn append_null(&mut self) -> Result<()> {
        if !self.nullable {
            let message = format!("null value in column \"{}\" violates not-null constraint", self.name);
            return Err(Error::user(SqlState::NOT_NULL_VIOLATION, message));
        }
        self.values.push_nothing();
        self.mark(false);
        Ok(())
    }

    /// Appends a value that nobody reads: of a row that is to be deleted, only the key counts.
    pub fn append_blank(&mut self) {
        self.values.push_nothing();
        if self.nullable { self.mark(false) } else { self.mark(true) }
    }

    fn mark(&mut self, is_valid: bool) {
        self.valid.append(is_valid);
        self.count += 1;
    }

    fn done(&mut self, pushed: Result<(), Bad>, value: impl FnOnce() -> Vec<u8>) -> Result<()> {
        match pushed {
            Ok(()) => {
                self.mark(true);
                Ok(())
            }
            Err(bad) => Err(self.bad_value(&value(), bad)),
        }
    }

    /// Appends a value given as text. On error nothing was appended.
    pub fn append_text(&mut self, text: &[u8]) -> Result<()> {
        let pushed = self.values.push_text(text, false);
        self.done(pushed, || text.to_vec())
    }

    /// Appends text, which needs no look at its bytes if text is wanted.
    pub fn append_str(&mut self, text: &str) -> Result<()> {
        let pushed = match &mut self.values {
            Values::Text { ends, bytes } => push_bytes(ends, bytes, text.as_bytes()),
            other => other.push_text(text.as_bytes(), false),
        };
        self.done(pushed, || text.as_bytes().to_vec())
    }

    /// Appends a JSON number given as its text: whole numbers may be written with a fraction of zeros.
    pub fn append_json_number(&mut self, text: &[u8]) -> Result<()> {
        let pushed = self.values.push_text(text, true);
        self.done(pushed, || text.to_vec())
    }

    /// Appends a truth value.
    pub fn append_boolean(&mut self, value: bool) -> Result<()> {
        match &mut self.values {
            Values::Boolean(v) => v.append(value),
            _ => return self.append_text(if value { b"true" } else { b"false" }),
        }
        self.mark(true);
        Ok(())
    }

    /// Appends a whole number; in a column of times it is one, told by its size.
    pub fn append_integer(&mut self, value: i64) -> Result<()> {
        let pushed = match &mut self.values {
            Values::Int16(v) => i16::try_from(value).map(|n| v.push(n)).map_err(|_| Bad::Range),
            Values::Int32(v) => i32::try_from(value).map(|n| v.push(n)).map_err(|_| Bad::Range),
            Values::Int64(v) => {
                v.push(value);
                Ok(())
            }
            Values::Float64(v) => {
                v.push(value as f64);
                Ok(())
            }
            Values::Boolean(_) => Err(Bad::Syntax),
            Values::Date(_) | Values::Time(_) | Values::Timestamp(..) => return self.append_time(value, Ticks::Unknown),
            other => other.push_text(value.to_string().as_bytes(), false),
        };
        self.done(pushed, || value.to_string().into_bytes())
    }

    /// Appends a floating-point number.
    pub fn append_float(&mut self, value: f64) -> Result<()> {
        let pushed = match &mut self.values {
            Values::Float64(v) => {
                v.push(value);
                Ok(())
            }
            Values::Float32(v) => narrow(value).map(|n| v.push(n)),
            other => other.push_text(value.to_string().as_bytes(), true),
        };
        self.done(pushed, || value.to_string().into_bytes())
    }

    /// Appends a time that is counted from 1970, or from midnight for columns of times of day; other columns get the number.
    pub fn append_time(&mut self, value: i64, unit: Ticks) -> Result<()> {
        let unit = if unit == Ticks::Unknown { Ticks::guess(value) } else { unit };
        let micros = unit.micros(value).ok_or(Bad::Range);
        let days = |m: i64| i32::try_from(m.div_euclid(parse::MICROS_PER_DAY)).map_err(|_| Bad::Range);
        let pushed = match &mut self.values {
            Values::Date(v) => micros.and_then(days).map(|d| v.push(d)),
            Values::Time(v) => {
                micros.and_then(|m| if (0..=parse::MICROS_PER_DAY).contains(&m) { Ok(m) } else { Err(Bad::Range) }).map(|m| v.push(m))
            }
            Values::Timestamp(v, unit, _) => micros.and_then(|m| of_micros(m, *unit)).map(|t| v.push(t)),
            _ => return self.append_integer(value),
        };
        self.done(pushed, || value.to_string().into_bytes())
    }

    /// Appends bytes as they are to a column of bytes, and as text to others.
    pub fn append_bytes(&mut self, value: &[u8]) -> Result<()> {
        let Values::Binary { ends, bytes } = &mut self.values else { return self.append_text(value) };
        let pushed = push_bytes(ends, bytes, value);
        self.done(pushed, || value.to_vec())
    }

    /// The items of a column of lists: a list's are appended, then [`Column::end_list`] is called.
    pub fn items(&mut self) -> Option<&mut Column> {
        match &mut self.values {
            Values::List { items, .. } => Some(items),
            _ => None,
        }
    }

    /// The items that were appended are a list.
    pub fn end_list(&mut self) {
        self.values.push_nothing();
        self.mark(true);
    }

    /// The error for a value that is none of the column's type, worded as Postgres does, with the column's name in front.
    pub fn bad_value(&self, value: &[u8], bad: Bad) -> Error {
        let name = self.type_name();
        let value = shown(value);
        let error = match (&self.values, bad) {
            (Values::Text { .. }, Bad::Syntax) => {
                Error::user(SqlState("22021"), format!("invalid byte sequence for encoding \"UTF8\": {value:?}"))
            }
            (_, Bad::Range) if self.is_time() => {
                Error::user(SqlState::DATETIME_OVERFLOW, format!("date/time field value out of range: \"{value}\""))
            }
            (Values::Decimal(_, p, s), Bad::Range) => {
                let message = format!("numeric field overflow: \"{value}\" does not fit precision {p}, scale {s}");
                Error::user(SqlState::NUMERIC_OUT_OF_RANGE, message)
            }
            (Values::Text { .. } | Values::Binary { .. }, Bad::Range) => {
                Error::user(SqlState::LIMIT_EXCEEDED, "the values of one batch are larger than 2 GiB")
            }
            (_, Bad::Range) => Error::user(SqlState::NUMERIC_OUT_OF_RANGE, format!("value \"{value}\" is out of range for type {name}")),
            (_, Bad::Syntax) => {
                let state = if self.is_time() { SqlState::INVALID_DATETIME } else { SqlState::INVALID_TEXT };
                Error::user(state, format!("invalid input syntax for type {name}: \"{value}\""))
            }
        };
        error.context(format_args!("column \"{}\"", self.name))
    }

    /// The SQL name of the column's type.
    pub fn type_name(&self) -> &'static str {
        self.values.type_name()
    }

    pub(crate) fn truncate(&mut self, rows: usize) {
        if self.count > rows {
            self.values.truncate(rows);
            self.valid.truncate(rows);
            self.count = rows;
        }
    }

    pub(crate) fn finish(&mut self) -> Result<ArrayRef> {
        let valid = self.valid.finish();
        self.count = 0;
        self.values.finish(valid)
    }
}

/// What a number that stands for a time counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Ticks {
    Days,
    Seconds,
    Millis,
    Micros,
    Nanos,
    /// Told by its size: see [`Ticks::guess`].
    Unknown,
}

impl Ticks {
    /// Numbers of up to 11 digits are seconds, of up to 14 milliseconds, of up to 17 microseconds: right for all times after March 1973.
    pub fn guess(value: i64) -> Ticks {
        match value.unsigned_abs() {
            0..100_000_000_000 => Ticks::Seconds,
            100_000_000_000..100_000_000_000_000 => Ticks::Millis,
            100_000_000_000_000..100_000_000_000_000_000 => Ticks::Micros,
            _ => Ticks::Nanos,
        }
    }

    fn micros(self, value: i64) -> Option<i64> {
        match self {
            Ticks::Days => value.checked_mul(parse::MICROS_PER_DAY),
            Ticks::Seconds => value.checked_mul(1_000_000),
            Ticks::Millis => value.checked_mul(1000),
            Ticks::Micros | Ticks::Unknown => Some(value),
            Ticks::Nanos => Some(value.div_euclid(1000)),
        }
    }
}

/// Microseconds in another unit.
pub fn of_micros(micros: i64, unit: TimeUnit) -> Result<i64, Bad> {
    match unit {
        TimeUnit::Second => Ok(micros.div_euclid(1_000_000)),
        TimeUnit::Millisecond => Ok(micros.div_euclid(1000)),
        TimeUnit::Microsecond => Ok(micros),
        TimeUnit::Nanosecond => micros.checked_mul(1000).ok_or(Bad::Range),
    }
}

/// A timestamp array of any unit.
pub fn timestamps(values: ScalarBuffer<i64>, valid: Option<arrow::buffer::NullBuffer>, unit: TimeUnit, zone: Option<Arc<str>>) -> ArrayRef {
    match unit {
        TimeUnit::Second => Arc::new(PrimitiveArray::<TimestampSecondType>::new(values, valid).with_timezone_opt(zone)),
        TimeUnit::Millisecond => Arc::new(PrimitiveArray::<TimestampMillisecondType>::new(values, valid).with_timezone_opt(zone)),
        TimeUnit::Microsecond => Arc::new(PrimitiveArray::<TimestampMicrosecondType>::new(values, valid).with_timezone_opt(zone)),
        TimeUnit::Nanosecond => Arc::new(PrimitiveArray::<TimestampNanosecondType>::new(values, valid).with_timezone_opt(zone)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow::array::AsArray;

    #[test]
    fn an_abandoned_row_leaves_no_trace() {
        let mut name = ColumnDef::new("name", DataType::Utf8);
        name.nullable = false;
        let mut columns = Columns::new(&[ColumnDef::new("id", DataType::Int32), name]).unwrap();
        columns.columns_mut()[0].append_text(b"1").unwrap();
        columns.columns_mut()[1].append_text("é".as_bytes()).unwrap();
        columns.end_row();
        columns.columns_mut()[0].append_null().unwrap();
        let error = columns.columns_mut()[1].append_null().unwrap_err();
        assert_eq!(error.sqlstate(), SqlState::NOT_NULL_VIOLATION);
        columns.abandon_row();
        columns.columns_mut()[0].append_text(b"2").unwrap();
        assert!(columns.columns_mut()[1].append_text(b"\xff").is_err());
        columns.abandon_row();
        let batch = columns.finish().unwrap();
        assert_eq!(batch.num_rows(), 1);
        assert_eq!(batch.column(1).as_string::<i32>().value(0), "é");
        assert_eq!(batch.column(0).null_count(), 0);
        assert_eq!(columns.finish().unwrap().num_rows(), 0);
    }

    #[test]
    fn errors_name_column_and_value() {
        let mut columns = Columns::new(&[ColumnDef::new("id", DataType::Int32), ColumnDef::new("n", DataType::Decimal128(10, 2))]).unwrap();
        let [id, n] = columns.columns_mut() else { panic!() };
        let text = id.append_text(b"x").unwrap_err();
        assert_eq!(text.message(), "column \"id\": invalid input syntax for type integer: \"x\"");
        let text = id.append_text(b"99999999999999999999").unwrap_err();
        assert_eq!(text.message(), "column \"id\": value \"99999999999999999999\" is out of range for type integer");
        assert_eq!(n.append_text(b"1e20").unwrap_err().sqlstate(), SqlState::NUMERIC_OUT_OF_RANGE);
    }
}
