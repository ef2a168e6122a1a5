//! Regional spellings of dates and numbers in text.

use super::DatumColumn;
use super::datum::utf8;
use arrow::datatypes::DataType;
use eddyline_types::date_style::DateOrder;
use eddyline_types::numeric::NumberType;
use eddyline_types::{Error, Result, SqlState};

/// The options `date_order`, `century_start`, `decimal_separator` and `thousands_separator`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TextLocale {
    /// `None`: month first, unless another order is detected.
    pub date_order: Option<DateOrder>,
    /// The first year that two digits can stand for. `None`: 1970.
    pub century_start: Option<u16>,
    /// `None`: a point.
    pub decimal: Option<char>,
    /// A space or an apostrophe also stands for its typographic forms.
    pub thousands: Option<char>,
}

impl TextLocale {
    /// The usual ways to write numbers, the plain one first.
    pub(crate) const NUMBER_STYLES: [TextLocale; 7] = [
        Self::of(None, None),
        Self::of(None, Some(',')),
        Self::of(Some(','), None),
        Self::of(Some(','), Some('.')),
        Self::of(None, Some(' ')),
        Self::of(Some(','), Some(' ')),
        Self::of(None, Some('\'')),
    ];

    const fn of(decimal: Option<char>, thousands: Option<char>) -> Self {
        TextLocale { date_order: None, century_start: None, decimal, thousands }
    }

    pub(crate) fn has_separators(&self) -> bool {
        self.decimal.is_some() || self.thousands.is_some()
    }

    /// A date whose year has two digits, with four.
    fn with_century(&self, text: &[u8]) -> Option<String> {
        let (start, text) = (self.century_start?, str::from_utf8(text).ok()?.trim());
        let is_year_first = self.date_order == Some(DateOrder::Ymd);
        let is_short = || text.as_bytes().get(2).is_some_and(|byte| b"/.-".contains(byte));
        let at = if is_year_first { is_short().then_some(0)? } else { short_year(text)? };
        let year: u16 = text.get(at..at + 2)?.parse().ok()?;
        Some(format!(
            "{}{}{}",
            &text[..at],
            start + (year + 100 - start % 100) % 100,
            &text[at + 2..]
        ))
    }

    /// A number as SQL writes it. Groups must have their full size, so `1,5` is never fifteen.
    pub(crate) fn plain_number(&self, text: &str) -> Option<String> {
        let is_digits = |part: &str| part.bytes().all(|byte| byte.is_ascii_digit());
        let (mantissa, exponent) = text.split_at(text.find(['e', 'E']).unwrap_or(text.len()));
        let (sign, unsigned) = mantissa.split_at(usize::from(mantissa.starts_with(['-', '+'])));
        let (whole, fraction) =
            unsigned.split_once(self.decimal.unwrap_or('.')).unwrap_or((unsigned, ""));
        let is_separator = |c: char| match c {
            '\u{a0}' | '\u{202f}' | '\u{2009}' => self.thousands == Some(' '),
            '\u{2019}' => self.thousands == Some('\''),
            _ => self.thousands == Some(c),
        };
        if !is_digits(fraction)
            || !whole.split(is_separator).all(is_digits)
            || !exponent.is_empty() && exponent[1..].parse::<i16>().is_err()
        {
            return None;
        }
        let groups: Vec<&str> = whole.split(is_separator).collect();
        let is_valid = match groups[..] {
            // India groups by two above the thousands.
            [first, ref middle @ .., last] => {
                let is_full = |group: &&str| {
                    group.len() == 3 || group.len() == 2 && self.thousands == Some(',')
                };
                (1..=3).contains(&first.len())
                    && !first.starts_with('0')
                    && middle.iter().all(is_full)
                    && last.len() == 3
            }
            _ => whole.len() + fraction.len() > 0,
        };
        is_valid.then(|| {
            [sign, &groups.concat(), if fraction.is_empty() { "" } else { "." }, fraction, exponent]
                .concat()
        })
    }
}

impl DatumColumn {
    /// Whether its values are dates, times, numbers or booleans, none of which is written as blank
    /// text.
    pub(crate) fn rejects_blanks(&self) -> bool {
        self.data_type.is_number()
            || self.data_type.is_temporal()
            || self.data_type == DataType::Boolean
    }

    /// Appends text in a regional spelling.
    pub(crate) fn push_localized(&mut self, text: &[u8], locale: &TextLocale) -> Result<()> {
        if !locale.has_separators()
            || !self.data_type.is_number()
            || !text.iter().any(u8::is_ascii_digit)
        {
            let full = locale.with_century(text).filter(|_| has_dates(&self.data_type));
            let text = full.as_ref().map_or(text, String::as_bytes);
            return locale.date_order.unwrap_or_default().scope(|| self.push_text(text));
        }
        let text = utf8(text)?;
        let invalid = || {
            Error::user(SqlState::INVALID_TEXT, format!("invalid number: \"{text}\""))
                .with_hint("Check the options decimal_separator and thousands_separator.")
        };
        let grouped =
            || self.grouped_number(text, locale.decimal).filter(|_| locale.thousands.is_none());
        let plain = locale.plain_number(text.trim()).or_else(grouped).ok_or_else(invalid)?;
        self.push_str(&plain)
    }

    /// Names the option under which a rejected text may be valid.
    #[cold]
    pub(super) fn with_locale_hint(&self, error: Error, text: &str) -> Error {
        let text = text.trim();
        let style = || {
            TextLocale::NUMBER_STYLES.iter().position(|style| style.plain_number(text).is_some())
        };
        if has_dates(&self.data_type)
            && day_and_month(text.as_bytes()).is_some_and(|(first, second)| first.max(second) > 12)
        {
            error.with_hint(
                "Check the option date_order: dates such as 01/02/2024 may have been read with \
                 day and month swapped.",
            )
        } else if self.data_type.is_number() && style() > Some(0) {
            error.with_hint("Set the option decimal_separator or thousands_separator.")
        } else {
            error
        }
    }
}

/// Whether the order of day and month matters to a type.
pub fn has_dates(of: &DataType) -> bool {
    matches!(of, DataType::Date32 | DataType::Timestamp(..))
}

/// The first two numbers of a text that starts with a date such as `31/01/2024`.
pub(crate) fn day_and_month(text: &[u8]) -> Option<(u8, u8)> {
    let separator = text.iter().take(3).find(|byte| b"/.-".contains(byte))?;
    let length =
        text.iter().take(11).take_while(|byte| byte.is_ascii_digit() || *byte == separator).count();
    let mut parts = text[..length].split(|byte| byte == separator);
    let (first, second, year) = (parts.next()?, parts.next()?, parts.next()?);
    let number = |digits: &[u8]| {
        str::from_utf8(digits)
            .ok()?
            .parse::<u8>()
            .ok()
            .filter(|n| digits.len() <= 2 && (1..=31).contains(n))
    };
    // `1.2.10` is a version.
    let is_year = year.len() == 4 || year.len() == 2 && (*separator != b'.' || length == 8);
    Some((number(first)?, number(second)?))
        .filter(|(first, second)| is_year && *first.min(second) <= 12 && parts.next().is_none())
}

/// Where the year of a date such as `6/17/47` begins, if it has two digits.
pub(crate) fn short_year(text: &str) -> Option<usize> {
    day_and_month(text.as_bytes())?;
    let at = text.match_indices(['/', '.', '-']).nth(1)?.0 + 1;
    (text[at..].bytes().take_while(u8::is_ascii_digit).count() == 2).then_some(at)
}

/// What some dates say about their order: an example of each kind.
#[derive(Clone, Debug, Default)]
pub struct DateEvidence {
    day_first: Option<String>,
    month_first: Option<String>,
    ambiguous: Option<String>,
}

impl DateEvidence {
    /// A quick test for whether a text has any date whose order matters.
    pub fn may_be_in(text: &[u8]) -> bool {
        let starts_number = |at: &usize| {
            text[*at].is_ascii_digit() && (*at == 0 || !matches!(text[at - 1], b'-'..=b'9'))
        };
        (0..text.len()).filter(starts_number).any(|at| day_and_month(&text[at..]).is_some())
            || memchr::memmem::find(text, b"\\/20").is_some()
    }

    /// Takes a value of a date or timestamp column into account.
    pub fn observe(&mut self, text: &str) {
        let may_start_with_year = matches!(
            text.trim().as_bytes(),
            [_, _, b'-', _, _, b'-', b'0'..=b'3', _]
                | [_, _, b'-', _, _, b'-', b'0'..=b'3', _, b' ' | b'T', ..]
        );
        let example = match day_and_month(text.trim().as_bytes()) {
            Some((13.., _)) if may_start_with_year => &mut self.ambiguous,
            Some((13.., _)) => &mut self.day_first,
            Some((_, 13..)) => &mut self.month_first,
            Some((first, second)) if first != second => &mut self.ambiguous,
            _ => return,
        };
        example.get_or_insert_with(|| super::shown(text.as_bytes()).into_owned());
    }

    pub(crate) fn include(&mut self, other: &Self) {
        [&other.day_first, &other.month_first, &other.ambiguous]
            .into_iter()
            .flatten()
            .for_each(|example| self.observe(example));
    }

    /// Whether some date has only one reading.
    pub fn is_conclusive(&self) -> bool {
        self.day_first.is_some() || self.month_first.is_some()
    }

    /// `None`: no date depends on the order. Fails if it is unknown or mixed.
    pub fn order(&self) -> Result<Option<DateOrder>> {
        let examples = match (&self.day_first, &self.month_first, &self.ambiguous) {
            (None, None, None) => return Ok(None),
            (Some(_), None, _) => return Ok(Some(DateOrder::Dmy)),
            (None, Some(_), _) => return Ok(Some(DateOrder::Mdy)),
            (Some(day), Some(month), _) => format!(": there are both \"{day}\" and \"{month}\""),
            (None, None, Some(either)) => format!(" in \"{either}\""),
        };
        Err(Error::user(
            SqlState("22007"),
            format!("the order of day and month is ambiguous{examples}"),
        )
        .with_hint("Set the option date_order to 'dmy', 'mdy' or 'ymd'."))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn separators_must_be_in_their_places() {
        let [_, english, _, german, _, french, _] = TextLocale::NUMBER_STYLES;
        for (style, text, plain) in [
            (english, "-1,234,567.50", Some("-1234567.50")),
            (english, "12,34,567", Some("1234567")),
            (english, "1,5", None),
            (english, "0,125", None),
            (english, "-", None),
            (german, "1.234,5E-3", Some("1234.5E-3")),
            (german, "12.50", None),
            (french, "1\u{202f}234,5", Some("1234.5")),
        ] {
            assert_eq!(style.plain_number(text).as_deref(), plain, "{text}");
        }
    }

    #[test]
    fn only_short_numeric_dates_have_an_order() {
        assert!(DateEvidence::may_be_in(b"7,13.01.24 10:00,x"));
        assert!(!DateEvidence::may_be_in(b"2024-01-12,10.11.12.13,1.2.10,20-30-40"));
    }
}
