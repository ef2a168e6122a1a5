//! Parses the options of `WITH (...)` and `ENCODE x (...)`. An option that is never read is
//! rejected as unknown.

use eddyline_protocol::connector::options::{find, redacted};
use eddyline_types::{Error, Result, SqlState};
use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;
use std::time::Duration;

/// Longer durations mean the same, "never", and would overflow a deadline.
const LONGEST_DURATION: Duration = Duration::from_secs(100_000 * 365 * 86_400);
/// Each split of a generator has an offset in every checkpoint.
const MAX_SPLITS: u64 = 65_536;

/// The options of one clause, and which of them have been read.
pub(crate) struct OptionReader<'a> {
    values: &'a BTreeMap<String, String>,
    known: BTreeSet<String>,
}

/// An error about an option's value, without the credentials in it.
pub(crate) fn invalid(name: &str, value: &str, wanted: &str) -> Error {
    let value = redacted(name, value);
    Error::user(
        SqlState::INVALID_PARAMETER_VALUE,
        format!("invalid value for option \"{name}\": \"{value}\""),
    )
    .with_hint(format!("Use {wanted}."))
}

/// An error about options that do not fit together, or do not fit the target.
pub(crate) fn refused(message: impl Into<String>) -> Error {
    Error::user(SqlState::INVALID_PARAMETER_VALUE, message)
}

pub(crate) fn percent_decoded(text: &str) -> String {
    let escaped = text.replace('+', "%2B").replace('&', "%26").replace('=', "%3D");
    form_urlencoded::parse(escaped.as_bytes()).map(|(text, _)| text).collect()
}

/// A URL with a host and one of some schemes.
pub(crate) fn url(name: &str, text: &str, schemes: &[&str]) -> Result<reqwest::Url> {
    let url = reqwest::Url::parse(text.trim())
        .ok()
        .filter(|url| schemes.contains(&url.scheme()) && url.has_host());
    url.ok_or_else(|| {
        invalid(name, text, &format!("a URL that starts with {}://", schemes.join(":// or ")))
    })
}

/// The items of a list of URLs. A comma inside a password separates nothing.
pub(crate) fn url_list(text: &str) -> Vec<String> {
    let mut items: Vec<String> = Vec::new();
    for part in text.split(',') {
        match items.last_mut().filter(|_| !part.contains("://") && text.contains('@')) {
            Some(last) => *last = format!("{last},{part}"),
            None => items.push(part.trim().to_owned()),
        }
    }
    items
}

impl<'a> OptionReader<'a> {
    /// Reads from a clause; `connector` is always known.
    pub(crate) fn new(values: &'a BTreeMap<String, String>) -> Self {
        OptionReader { values, known: BTreeSet::from(["connector".to_owned()]) }
    }

    /// The text of an option.
    pub(crate) fn text(&mut self, name: &str) -> Option<&'a str> {
        debug_assert!(find(name).is_some(), "option {name} is not declared");
        self.known.insert(name.to_owned());
        self.values.get(name).map(String::as_str)
    }

    pub(crate) fn required(&mut self, name: &str, wanted: &str) -> Result<&'a str> {
        self.text(name).ok_or_else(|| {
            let mut given =
                self.values.keys().map(String::as_str).filter(|given| find(given).is_none());
            let similar = eddyline_formats::MissingColumns::similar_field(name, given.clone());
            let hint = match similar.or_else(|| {
                given.find(|given| name.ends_with(&format!(".{}", given.trim_end_matches('s'))))
            }) {
                Some(given) => format!("Write \"{name}\" instead of \"{given}\"."),
                None => format!("Give {wanted}."),
            };
            Error::user(SqlState::INVALID_PARAMETER_VALUE, format!("option \"{name}\" is missing"))
                .with_hint(hint)
        })
    }

    /// Parses an option, if it is set.
    pub(crate) fn parse<T: FromStr>(&mut self, name: &str, wanted: &str) -> Result<Option<T>> {
        match self.text(name) {
            None => Ok(None),
            Some(text) => text.trim().parse().map(Some).map_err(|_| invalid(name, text, wanted)),
        }
    }

    /// A whole number of at least `least`.
    pub(crate) fn number(&mut self, name: &str, least: u64, default: u64) -> Result<u64> {
        let wanted = format!("a whole number of at least {least}");
        match self.parse::<u64>(name, &wanted)? {
            Some(n) if n < least => Err(invalid(name, &n.to_string(), &wanted)),
            n => Ok(n.unwrap_or(default)),
        }
    }

    /// The number of splits of a generator.
    pub(crate) fn splits(&mut self, name: &str) -> Result<u64> {
        match self.number(name, 1, 1)? {
            count @ ..=MAX_SPLITS => Ok(count),
            count => Err(invalid(name, &count.to_string(), &format!("at most {MAX_SPLITS}"))),
        }
    }

    /// `true` or `false`.
    pub(crate) fn flag(&mut self, name: &str, default: bool) -> Result<bool> {
        match self.text(name) {
            None => Ok(default),
            Some(text) => eddyline_types::value_parse::parse_bool(text)
                .map_err(|_| invalid(name, text, "true or false")),
        }
    }

    /// One of `choices`, if the option is set.
    pub(crate) fn choice<T: Copy>(
        &mut self,
        name: &str,
        choices: &[(&str, T)],
    ) -> Result<Option<T>> {
        let Some(text) = self.text(name) else { return Ok(None) };
        let found = choices
            .iter()
            .find(|(word, _)| word.eq_ignore_ascii_case(text))
            .map(|(_, value)| Some(*value));
        found.ok_or_else(|| {
            invalid(
                name,
                text,
                &choices.iter().map(|(word, _)| format!("'{word}'")).collect::<Vec<_>>().join(", "),
            )
        })
    }

    /// A length of time such as `10s`, `2h 37min`, `1 day`.
    pub(crate) fn duration(&mut self, name: &str, default: Duration) -> Result<Duration> {
        match self.text(name) {
            None => Ok(default),
            Some(text) => duration(text).ok_or_else(|| {
                invalid(name, text, "a duration such as '500ms', '10s', '2h 37min' or '1 day'")
            }),
        }
    }

    /// A timeout, of at most a day.
    pub(crate) fn timeout(&mut self, name: &str, default_seconds: u64) -> Result<Duration> {
        let timeout = Some(self.duration(name, Duration::from_secs(default_seconds))?)
            .filter(|time| (1..=86_400).contains(&time.as_secs()));
        timeout.ok_or_else(|| {
            invalid(name, self.text(name).unwrap_or_default(), "between '1s' and '1 day'")
        })
    }

    /// The position of the column that an option names.
    pub(crate) fn column(
        &mut self,
        name: &str,
        spec: &eddyline_protocol::ConnectorSpec,
    ) -> Result<Option<usize>> {
        let position = |given: &str| spec.columns.iter().position(|column| column.name == given);
        self.text(name)
            .map(|given| {
                position(given).ok_or_else(|| invalid(name, given, "a column of the sink"))
            })
            .transpose()
    }

    /// A single character.
    pub(crate) fn character(&mut self, name: &str, default: u8) -> Result<u8> {
        match self.text(name) {
            None => Ok(default),
            Some("\\t") => Ok(b'\t'),
            Some(text) => match text.as_bytes() {
                [b] if b.is_ascii() && !matches!(b, b'\n' | b'\r') => Ok(*b),
                _ => Err(invalid(name, text, "one ASCII character that does not end a line")),
            },
        }
    }

    /// The options that were never read.
    pub(crate) fn unknown(&self) -> impl Iterator<Item = &'a str> {
        self.values.keys().map(String::as_str).filter(|name| !self.known.contains(*name))
    }

    /// Rejects unknown options.
    pub(crate) fn finish(self, of: &str) -> Result<()> {
        let first = self.unknown().next();
        match first {
            None => Ok(()),
            Some(name) => {
                let is_shown = |name: &&str| {
                    *name != "connector"
                        && !eddyline_protocol::connector::TABLE_OPTIONS.contains(name)
                };
                let known: Vec<&str> =
                    self.known.iter().map(String::as_str).filter(is_shown).collect();
                let error = Error::user(
                    SqlState::INVALID_PARAMETER_VALUE,
                    format!("unknown option \"{name}\" of {of}"),
                );
                Err(if known.is_empty() {
                    error
                } else {
                    error.with_hint(format!("Known options: {}.", known.join(", ")))
                })
            }
        }
    }
}

/// Parses pairs of number and unit. A month counts as 30 days and a year as 365.
pub(crate) fn duration(text: &str) -> Option<Duration> {
    let mut total = Duration::ZERO;
    let mut rest = text.trim();
    if rest.is_empty() {
        return None;
    }
    while !rest.is_empty() {
        let end = rest.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(rest.len());
        let number: f64 = rest[..end].parse().ok()?;
        rest = rest[end..].trim_start();
        let end = rest.find(|c: char| !c.is_ascii_alphabetic()).unwrap_or(rest.len());
        let seconds = match rest[..end].to_ascii_lowercase().as_str() {
            "us" | "usec" | "microsecond" | "microseconds" => 1e-6,
            "ms" | "msec" | "millisecond" | "milliseconds" => 1e-3,
            "s" | "sec" | "secs" | "second" | "seconds" => 1.0,
            "m" | "min" | "mins" | "minute" | "minutes" => 60.0,
            "h" | "hr" | "hrs" | "hour" | "hours" => 3600.0,
            "d" | "day" | "days" => 86_400.0,
            "w" | "week" | "weeks" => 604_800.0,
            "mon" | "mons" | "month" | "months" => 2_592_000.0,
            "y" | "year" | "years" => 31_536_000.0,
            _ => return None,
        };
        total = total.checked_add(Duration::try_from_secs_f64(number * seconds).ok()?)?;
        rest = rest[end..].trim_start();
    }
    Some(total.min(LONGEST_DURATION))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_pairs_of_number_and_unit() {
        assert_eq!(duration("500ms"), Some(Duration::from_millis(500)));
        assert_eq!(duration("2h 37min"), Some(Duration::from_secs(157 * 60)));
        assert_eq!(duration("1 day"), Some(Duration::from_secs(86_400)));
        assert_eq!(duration("1.5s"), Some(Duration::from_millis(1500)));
        for bad in ["", "5", "s", "5 parsecs", "-1s", "1s x", "1e400s"] {
            assert_eq!(duration(bad), None, "{bad}");
        }
    }

    #[test]
    fn unknown_options_are_named() {
        let values = BTreeMap::from([
            ("connector".to_owned(), "file".to_owned()),
            ("pth".to_owned(), "x".to_owned()),
        ]);
        let mut options = OptionReader::new(&values);
        assert_eq!(options.text("path"), None);
        let error = options.finish("connector \"file\"").unwrap_err();
        assert_eq!(error.message(), "unknown option \"pth\" of connector \"file\"");
        assert_eq!(error.hint(), Some("Known options: path."));
        assert_eq!(error.sqlstate(), SqlState::INVALID_PARAMETER_VALUE);
    }
}
