//! Infers columns, and the options to read them with, from samples of files and messages.
//!
//! A column gets a type only if all its sampled values have it. What has two readings, such as
//! `01/02/2024` or `1,234`, is an error.

mod arrow_types;
mod profile;

pub use arrow_types::arrow_columns;

use crate::convert::column_name;
use crate::convert::inferred::INFERRED;
use crate::convert::locale::{DateEvidence, TextLocale};
use crate::json::JsonReader;
use crate::json::split::{separators, value_end};
use eddyline_types::date_style::DateOrder;
use eddyline_types::{Error, Result, SqlState};
use profile::FieldProfile;
use std::collections::{BTreeMap, BTreeSet};

/// As for a table.
pub(crate) const MAX_COLUMNS: usize = 1600;

/// The result of inference.
#[derive(Clone, Debug, Default)]
pub struct InferredSchema {
    /// Names and SQL types.
    pub columns: Vec<(String, String)>,
    /// Options of the encoding that the data needs.
    pub options: BTreeMap<&'static str, String>,
    /// What may surprise the user.
    pub notes: BTreeSet<String>,
}

impl InferredSchema {
    /// The columns as CREATE TABLE lists them.
    pub fn column_list(&self) -> String {
        Vec::from_iter(
            self.columns.iter().map(|(name, of)| format!("{} {of}", crate::quoted(name))),
        )
        .join(", ")
    }

    /// The options that say how the data is written, as ENCODE lists them.
    pub fn option_list(&self) -> String {
        let options = self.options.iter().filter(|(name, _)| **name != INFERRED);
        let listed =
            options.map(|(name, value)| format!("{name} = '{}'", value.replace('\'', "''")));
        Vec::from_iter(listed).join(", ")
    }

    /// Adds the options to a connector's.
    pub fn configure(&self, spec: &mut eddyline_protocol::ConnectorSpec) {
        spec.encode_options
            .extend(self.options.iter().map(|(name, value)| ((*name).to_owned(), value.clone())));
    }
}

/// Collects what the samples of one source show.
#[derive(Default)]
pub struct SchemaSampler {
    stated: TextLocale,
    /// The number styles in question, in order of preference.
    pub(crate) styles: Vec<TextLocale>,
    pub(crate) fields: Vec<FieldProfile>,
    positions: BTreeMap<String, usize>,
    pub(crate) options: BTreeMap<&'static str, String>,
    pub(crate) notes: BTreeSet<String>,
    /// Spreadsheets delimit by semicolons where the comma is the decimal separator.
    pub(crate) has_semicolons: bool,
    pub(crate) has_other_delimiters: bool,
    json: JsonReader,
    first_error: Option<Error>,
}

impl SchemaSampler {
    /// `stated` is what the user's options settle.
    pub fn new(stated: TextLocale) -> Self {
        let agrees = |style: &TextLocale| {
            style.decimal.unwrap_or('.') == stated.decimal.unwrap_or('.')
                || stated.decimal.is_none()
        };
        let styles = if stated.thousands.is_some() {
            vec![stated]
        } else {
            TextLocale::NUMBER_STYLES.into_iter().filter(agrees).collect()
        };
        SchemaSampler { stated, styles, ..SchemaSampler::default() }
    }

    /// The positions of a record's fields. Those whose normalized names would collide keep their
    /// own.
    pub(crate) fn fields_of_header(
        &mut self,
        header: &[String],
        normalize: fn(&str) -> String,
    ) -> Result<Vec<usize>> {
        let names: Vec<String> = header.iter().map(|name| normalize(name)).collect();
        let mut seen = BTreeSet::new();
        let repeated: BTreeSet<&String> = names.iter().filter(|name| !seen.insert(*name)).collect();
        let position = |(own, normal): (&String, &String)| {
            let name = if repeated.contains(normal) || self.positions.contains_key(own) {
                own
            } else {
                normal
            };
            if let Some(known) = self.positions.get(name) {
                return Ok(*known);
            }
            if self.fields.len() == MAX_COLUMNS {
                return Err(Error::user(
                    SqlState("54011"),
                    format!("the data has more than {MAX_COLUMNS} fields"),
                ));
            }
            self.positions.insert(name.clone(), self.fields.len());
            self.fields.push(FieldProfile::new(name));
            Ok(self.fields.len() - 1)
        };
        header.iter().zip(&names).map(position).collect()
    }

    /// Adds a JSON file, or its start unless `is_whole`.
    pub fn add_json_file(&mut self, mut text: &[u8], is_whole: bool) -> Result<()> {
        self.notes.extend((!is_whole).then(|| {
            "only the start of a large file is sampled; a field that first appears later is not \
             read"
                .to_owned()
        }));
        loop {
            text = &text[separators(text)..];
            // An unclosed brace costs only its line.
            let line = || memchr::memchr(b'\n', text).map_or(text.len(), |end| end + 1);
            let Some(length) = value_end(text)
                .or_else(|| (is_whole && self.first_error.is_none()).then(line))
                .filter(|length| *length > 0)
            else {
                return Ok(());
            };
            self.add_json(&text[..length], false)?;
            text = &text[length..];
        }
    }

    /// Adds a JSON object, or the new row of a Debezium event. A malformed one is left to the
    /// reader.
    pub fn add_json(&mut self, text: &[u8], is_event: bool) -> Result<()> {
        let members = self.json.open(text, &[]).and_then(|record| match record {
            Some(mut event) if is_event => crate::debezium::json_event(&mut self.json, &mut event)?
                .after
                .map(|row| row.members())
                .transpose(),
            record => record.map(|row| row.members()).transpose(),
        });
        let members =
            members.map_err(|error| self.first_error.get_or_insert(error)).unwrap_or_default();
        let (names, values): (Vec<_>, Vec<_>) =
            members.into_iter().flatten().filter(|(name, _)| !name.is_empty()).unzip();
        for (at, value) in
            self.fields_of_header(&names, str::to_lowercase)?.into_iter().zip(&values)
        {
            // A number in a string is text, unless the options speak of numbers.
            self.fields[at]
                .add_datum(value, if self.stated.has_separators() { &self.styles } else { &[] });
        }
        Ok(())
    }

    /// Adds the names and SQL types that a file declares.
    pub fn add_declared(&mut self, columns: Vec<(String, String)>) -> Result<()> {
        let (names, types): (Vec<_>, Vec<_>) = columns.into_iter().unzip();
        self.fields_of_header(&names, column_name)?
            .into_iter()
            .zip(types)
            .try_for_each(|(at, of)| self.fields[at].declare(of))
    }

    /// Adds the value of a partition folder.
    pub fn add_partition(&mut self, name: String, value: Option<&str>) -> Result<()> {
        let at = self.fields_of_header(&[name], str::to_lowercase)?[0];
        value.into_iter().for_each(|value| self.fields[at].add_text(value, &self.styles[..1]));
        Ok(())
    }

    /// Discards the values of a field that is known to be text, so that they decide no option.
    pub fn keep_as_text(&mut self, name: &str) {
        let name = column_name(name);
        for field in
            self.fields.iter_mut().filter(|field| field.is_kept && column_name(&field.name) == name)
        {
            *field = FieldProfile::new(&field.name);
            field.is_kept = true;
        }
    }

    /// The position of the style under which most columns are numbers. One that would spoil a
    /// column of the preferred style is out.
    fn number_style(&self) -> Result<usize> {
        let types =
            |style: usize| Vec::from_iter(self.fields.iter().map(|field| field.number_type(style)));
        let all: Vec<_> = (0..self.styles.len()).map(types).collect();
        let score = |style: &usize| {
            let spoils = all[0]
                .iter()
                .zip(&all[*style])
                .any(|(preferred, own)| preferred.is_some() && own.is_none());
            (!spoils).then(|| all[*style].iter().flatten().count())
        };
        let best = (0..all.len()).rev().max_by_key(score).unwrap_or(0);
        let mut rivals = (best..all.len())
            .filter(|style| score(style) == score(&best) && (best > 0 || self.has_semicolons));
        let differs = |rival: usize| {
            all[best]
                .iter()
                .zip(&all[rival])
                .position(|(own, other)| own.zip(*other).is_some_and(|(a, b)| a != b))
        };
        // Elsewhere, one column's `1,2` is too little to turn another's `1.250` into 1250.
        let overruled = differs(0).filter(|_| !self.has_semicolons || self.has_other_delimiters);
        rivals
            .find_map(differs)
            .or(overruled)
            .map_or(Ok(best), |at| Err(self.fields[at].ambiguous_number()))
    }

    /// The schema. `stated` are the encoding's options, which it does not repeat.
    pub fn finish(mut self, stated: &BTreeMap<String, String>) -> Result<InferredSchema> {
        self.fields.retain(|field| field.is_kept);
        if self.fields.is_empty() {
            return Err(self.first_error.unwrap_or_else(|| {
                Error::user(SqlState::INVALID_TABLE_DEFINITION, "there is no record")
            }));
        }
        let style = self.number_style()?;
        let (mut columns, mut dates) = (Vec::new(), DateEvidence::default());
        for field in &self.fields {
            let of = field.sql_type(style);
            match of {
                "text" => self.notes.extend(field.why_text()),
                "date" | "timestamp" | "timestamptz" => {
                    dates.include(&field.dates);
                    self.notes.extend(
                        field.century_note().filter(|_| self.stated.century_start.is_none()),
                    );
                }
                _ => self.notes.extend(field.serial_date_note()),
            }
            columns.push((field.name.clone(), of.to_owned()));
        }
        if self.stated.date_order.is_none()
            && let Some(order) = dates.order()?
        {
            self.options.insert(
                "date_order",
                if order == DateOrder::Dmy { "dmy" } else { "mdy" }.to_owned(),
            );
        }
        let separators = [
            ("decimal_separator", self.styles[style].decimal),
            ("thousands_separator", self.styles[style].thousands),
        ];
        self.options.extend(
            separators
                .into_iter()
                .filter_map(|(name, separator)| Some((name, separator?.to_string()))),
        );
        self.options.insert(INFERRED, "true".to_owned());
        self.options.retain(|name, _| !stated.contains_key(*name));
        Ok(InferredSchema { columns, options: self.options, notes: self.notes })
    }
}
