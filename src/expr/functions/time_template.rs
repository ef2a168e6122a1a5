//! Date/time template patterns (Postgres' chapter 9.8), shared by formatting and parsing.

use eddyline_types::time_parse::days_from_civil;

pub(super) const SECOND: i64 = 1_000_000;
pub(super) const DAY: i64 = 86_400 * SECOND;

pub(super) const MONTHS: [&str; 12] = [
    "January",
    "February",
    "March",
    "April",
    "May",
    "June",
    "July",
    "August",
    "September",
    "October",
    "November",
    "December",
];
pub(super) const DAYS: [&str; 7] =
    ["Sunday", "Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday"];
pub(super) const ROMAN: [&str; 12] =
    ["I", "II", "III", "IV", "V", "VI", "VII", "VIII", "IX", "X", "XI", "XII"];

/// Template patterns, each before its prefixes. All match in upper and lower case; month and day
/// names also match capitalized.
const FIELDS: [&str; 57] = [
    "A.D.", "A.M.", "AD", "AM", "B.C.", "BC", "CC", "DAY", "DDD", "DD", "DY", "Day", "Dy", "D",
    "FF1", "FF2", "FF3", "FF4", "FF5", "FF6", "HH24", "HH12", "HH", "IDDD", "ID", "IW", "IYYY",
    "IYY", "IY", "I", "J", "MI", "MM", "MONTH", "MON", "MS", "Month", "Mon", "OF", "P.M.", "PM",
    "Q", "RM", "SSSSS", "SSSS", "SS", "TZH", "TZM", "TZ", "US", "WW", "W", "Y,YYY", "YYYY", "YYY",
    "YY", "Y",
];

/// A piece of a template.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum TimeToken {
    Text(String),
    /// A pattern: its canonical name, whether it was lower case, whether FM applies, and a `TH`
    /// (true) or `th` (false) suffix.
    Field {
        name: &'static str,
        small: bool,
        plain: bool,
        ordinal: Option<bool>,
    },
}

fn parse(template: &str) -> Vec<TimeToken> {
    let (mut items, mut text, mut rest) = (Vec::new(), String::new(), template);
    'next: while let Some(first) = rest.chars().next() {
        if first == '"' {
            let mut letters = rest[1..].char_indices();
            let mut end = rest.len();
            while let Some((at, c)) = letters.next() {
                match c {
                    '"' => {
                        end = at + 2;
                        break;
                    }
                    '\\' => text.extend(letters.next().map(|(_, c)| c)),
                    c => text.push(c),
                }
            }
            rest = &rest[end..];
            continue;
        }
        let (mut plain, mut after) = (false, rest);
        while let Some((prefix, behind)) = ["FM", "fm", "FX", "fx", "TM", "tm"]
            .iter()
            .find_map(|p| Some((*p, after.strip_prefix(p)?)))
        {
            plain |= prefix.eq_ignore_ascii_case("FM");
            after = behind;
        }
        for name in FIELDS {
            let is_mixed = name.chars().any(|c| c.is_ascii_lowercase());
            let small = !is_mixed && after.starts_with(&name.to_ascii_lowercase());
            if !small && !after.starts_with(name) {
                continue;
            }
            if !text.is_empty() {
                items.push(TimeToken::Text(std::mem::take(&mut text)));
            }
            rest = &after[name.len()..];
            let ordinal = [("TH", true), ("th", false)]
                .iter()
                .find_map(|(th, large)| Some((rest.strip_prefix(th)?, *large)));
            if let Some((behind, _)) = ordinal {
                rest = behind;
            }
            items.push(TimeToken::Field {
                name,
                small,
                plain,
                ordinal: ordinal.map(|(_, large)| large),
            });
            continue 'next;
        }
        if after.len() < rest.len() {
            rest = after;
            continue;
        }
        let letter = if first == '\\' && rest[1..].starts_with('"') { '"' } else { first };
        text.push(letter);
        rest = &rest[first.len_utf8() + usize::from(letter != first)..];
    }
    if !text.is_empty() {
        items.push(TimeToken::Text(text));
    }
    items
}

/// The last parsed template. Most calls use one for all rows.
#[derive(Default)]
struct TemplateCache(std::cell::RefCell<(String, std::rc::Rc<Vec<TimeToken>>)>);

thread_local! {
    static LAST: TemplateCache = TemplateCache::default();
}

pub(super) fn template(text: &str) -> std::rc::Rc<Vec<TimeToken>> {
    LAST.with(|last| {
        let mut last = last.0.borrow_mut();
        if last.0 != text || last.1.is_empty() {
            *last = (text.to_owned(), parse(text).into());
        }
        last.1.clone()
    })
}

/// January 1 of a year, in days since 1970.
pub(super) fn first_day(year: i64) -> i64 {
    days_from_civil(year, 1, 1).unwrap_or(0)
}
