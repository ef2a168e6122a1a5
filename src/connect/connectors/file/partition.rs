//! Hive-style partitions: folders named `column=value`.

use crate::ColumnDefaults;
use crate::options::invalid;
use arrow::array::{Array, RecordBatch, StringArray};
use arrow::datatypes::DataType;
use eddyline_protocol::ColumnDef;
use eddyline_types::value_text::TextColumn;
use eddyline_types::{Error, Result, SqlState};
use std::fmt::Write;
use std::sync::Arc;

/// Stands for NULL.
const NULL: &str = "__HIVE_DEFAULT_PARTITION__";
/// The longest name that file systems give a folder.
const NAME_BYTES: usize = 255;
/// Iceberg's time transforms, and how many trailing characters each drops from `2024-02-29 13`.
const TRANSFORMS: [(&str, usize); 4] = [("year", 9), ("month", 6), ("day", 3), ("hour", 0)];

/// One level of folders.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct PartitionLevel {
    name: String,
    pub(super) column: usize,
    /// See [`TRANSFORMS`]. `None`: the value itself, which the files then leave out.
    pub(super) dropped: Option<usize>,
}

/// Parses `partition_by`: columns, or transforms such as `day(column)`.
pub(super) fn parse(text: &str, columns: &[ColumnDef]) -> Result<Vec<PartitionLevel>> {
    let level = |part: &str| {
        let call = part.strip_suffix(')').and_then(|call| call.split_once('('));
        let name = call.map_or(part, |(_, name)| name.trim());
        let column = columns.iter().position(|column| column.name == name)?;
        let Some((function, _)) = call else {
            return Some(PartitionLevel { name: name.to_owned(), column, dropped: None });
        };
        let (function, dropped) = TRANSFORMS
            .into_iter()
            .find(|(known, _)| function.trim().eq_ignore_ascii_case(known))?;
        let is_time =
            matches!(columns[column].ty.data_type, DataType::Timestamp(..) | DataType::Date32);
        is_time.then(|| PartitionLevel {
            name: format!("{name}_{function}"),
            column,
            dropped: Some(dropped),
        })
    };
    let wrong = || {
        invalid(
            "partition_by",
            text,
            "columns of the sink, or year(), month(), day() or hour() of a date or timestamp \
             column",
        )
    };
    text.split(',').map(|part| level(part.trim()).ok_or_else(wrong)).collect()
}

/// Escapes a value so that it cannot traverse directories or imitate another level.
fn escape(text: &str, out: &mut String) {
    for byte in text.bytes() {
        match byte {
            b'-' | b'_' | b'.' => out.push(byte.into()),
            _ if byte.is_ascii_alphanumeric() => out.push(byte.into()),
            _ => drop(write!(out, "%{byte:02X}")),
        }
    }
}

/// The same, but letters of all scripts stay as they are, in a third of the bytes.
fn escape_sparingly(text: &str, out: &mut String) {
    text.chars().for_each(|c| {
        if c.is_alphanumeric() { out.push(c) } else { escape(c.encode_utf8(&mut [0; 4]), out) }
    });
}

/// Returns a function from a row to its partition path, with a trailing slash.
pub(super) fn folders<'a>(
    levels: &'a [PartitionLevel],
    rows: &'a RecordBatch,
) -> impl Fn(usize) -> Result<String> + 'a {
    let texts: Vec<TextColumn<'a>> =
        levels.iter().map(|level| TextColumn::new(rows.column(level.column).as_ref())).collect();
    move |row| {
        let mut path = String::new();
        for (level, texts) in levels.iter().zip(&texts) {
            let start = path.len();
            escape(&level.name, &mut path);
            path.push('=');
            match (rows.column(level.column).is_valid(row).then(|| texts.text(row)), level.dropped)
            {
                (None, _) => path += NULL,
                (Some(time), Some(dropped)) if time.starts_with(|c: char| c.is_ascii_digit()) => {
                    let (day, clock) = time
                        .split_once(' ')
                        .filter(|(_, clock)| clock.contains(':'))
                        .unwrap_or((time.trim_end_matches(" BC"), "00"));
                    let hour = format!("{day}-{}", &clock[..2]);
                    path += &hour[..hour.len() - dropped];
                }
                (Some(text), _) => {
                    let value_start = path.len();
                    escape(&text, &mut path);
                    if path.len() - start > NAME_BYTES {
                        path.truncate(value_start);
                        escape_sparingly(&text, &mut path);
                    }
                }
            }
            if path.len() - start > NAME_BYTES {
                return Err(Error::user(
                    SqlState::LIMIT_EXCEEDED,
                    format!("the value of \"{}\" is too long for the name of a folder", level.name),
                ));
            }
            path.push('/');
        }
        Ok(path)
    }
}

/// Adds a file's partition values as defaults for the columns that it lacks.
pub(super) fn with_folder_values(
    file: &str,
    columns: &[ColumnDef],
    defaults: &ColumnDefaults,
) -> ColumnDefaults {
    let mut all = defaults.clone();
    for (name, value) in folder_values(file) {
        if let Some(column) = columns.iter().find(|column| column.name.eq_ignore_ascii_case(&name))
        {
            all.insert(
                column.name.clone(),
                Arc::new(move |rows| Ok(Arc::new(StringArray::from(vec![value.as_deref(); rows])))),
            );
        }
    }
    all
}

/// The names and values of the partition folders in a file's path.
pub(super) fn folder_values(file: &str) -> Vec<(String, Option<String>)> {
    let mut values = Vec::new();
    for folder in file
        .rsplit_once('/')
        .map_or("", |(folders, _)| folders)
        .split('/')
        .filter(|folder| folder.contains('='))
    {
        // A plus sign is literal in a path.
        let folder = folder.replace('+', "%2B").replace('&', "%26");
        let pairs = form_urlencoded::parse(folder.as_bytes()).into_owned();
        values.extend(pairs.map(|(name, value)| (name, Some(value).filter(|value| value != NULL))));
    }
    values
}
