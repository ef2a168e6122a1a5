//! `to_char` and `to_number`: templates for numbers (Postgres' chapter 9.8), in the C locale.

use super::Overload;
use super::kernel::{Float4, Float8, Int4, Int8, NumericKind, Text, functions};
use eddyline_types::numeric::{Numeric, Rounding};
use eddyline_types::{Error, Result, SqlState};

/// A piece of a template.
#[derive(Clone, Debug, PartialEq)]
enum NumberToken {
    /// `9`, or `0`: filled with zeros from there on.
    Digit {
        zero: bool,
    },
    Point,
    Comma,
    /// `S`, `SG`, `MI`, `PL`.
    Sign(&'static str),
    /// `TH` or `th`.
    Ordinal(bool),
    Text(String),
}

#[derive(Debug, Default)]
struct NumberTemplate {
    items: Vec<NumberToken>,
    plain: bool,
    brackets: bool,
    /// `true`: in capitals.
    roman: Option<bool>,
    scientific: bool,
    /// The number of digits after `V`, by which the value is shifted.
    shift: Option<usize>,
    before: usize,
    after: usize,
}

fn wrong(message: &str) -> Error {
    Error::user(SqlState::SYNTAX_ERROR, message)
}

fn parse(pattern: &str) -> Result<NumberTemplate> {
    let mut t = NumberTemplate::default();
    let (mut rest, mut behind_point) = (pattern, false);
    while let Some(first) = rest.chars().next() {
        if let Some(quoted) = rest.strip_prefix('"') {
            let (mut letters, mut text) = (quoted.chars(), String::new());
            while let Some(letter) = letters.next().filter(|letter| *letter != '"') {
                text.extend(if letter == '\\' { letters.next() } else { Some(letter) });
            }
            t.items.push(NumberToken::Text(text));
            rest = letters.as_str();
            continue;
        }
        if let Some(after) = rest.strip_prefix("\\\"") {
            t.items.push(NumberToken::Text("\"".into()));
            rest = after;
            continue;
        }
        let word =
            ["EEEE", "FM", "MI", "PL", "PR", "RN", "SG", "TH", "B", "C", "D", "G", "L", "S", "V"]
                .into_iter()
                .find(|w| {
                    rest.get(..w.len()).is_some_and(|r| r == *w || r == w.to_ascii_lowercase())
                });
        let small = first.is_ascii_lowercase();
        rest = &rest[word.map_or(first.len_utf8(), str::len)..];
        match word {
            Some("FM") => t.plain = true,
            // PostgreSQL accepts these two and prints nothing for them.
            Some("B" | "C") => {}
            Some("PR") => t.brackets = true,
            Some("RN") => t.roman = Some(!small),
            Some("EEEE") => t.scientific = true,
            Some("TH") => t.items.push(NumberToken::Ordinal(!small)),
            Some("V") => t.shift = Some(0),
            Some("L") => t.items.push(NumberToken::Text(" ".into())),
            Some("G") => t.items.push(NumberToken::Comma),
            Some("D") if behind_point => return Err(wrong("multiple decimal points")),
            Some("S") if t.items.contains(&NumberToken::Sign("S")) => {
                return Err(wrong("cannot use \"S\" twice"));
            }
            Some("D") => {
                t.items.push(NumberToken::Point);
                behind_point = true;
            }
            Some(sign) => t.items.push(NumberToken::Sign(sign)),
            None if first == '.' => {
                if behind_point {
                    return Err(wrong("multiple decimal points"));
                }
                t.items.push(NumberToken::Point);
                behind_point = true;
            }
            None if first == ',' => t.items.push(NumberToken::Comma),
            None if matches!(first, '0' | '9') => {
                t.items.push(NumberToken::Digit { zero: first == '0' });
                if let Some(shift) = &mut t.shift {
                    *shift += 1;
                }
                if behind_point { t.after += 1 } else { t.before += 1 }
            }
            None => t.items.push(NumberToken::Text(first.to_string())),
        }
    }
    if t.shift.is_some() && behind_point {
        return Err(wrong("cannot use \"V\" and decimal point together"));
    }
    Ok(t)
}

fn roman(value: i64, large: bool, plain: bool) -> String {
    if !(1..=3999).contains(&value) {
        return "#".repeat(15);
    }
    const SIGNS: [(i64, &str); 13] = [
        (1000, "M"),
        (900, "CM"),
        (500, "D"),
        (400, "CD"),
        (100, "C"),
        (90, "XC"),
        (50, "L"),
        (40, "XL"),
        (10, "X"),
        (9, "IX"),
        (5, "V"),
        (4, "IV"),
        (1, "I"),
    ];
    let (mut rest, mut out) = (value, String::new());
    for (worth, sign) in SIGNS {
        while rest >= worth {
            out.push_str(sign);
            rest -= worth;
        }
    }
    let out = if large { out } else { out.to_lowercase() };
    if plain { out } else { format!("{out:>15}") }
}

/// Formats a number. `number` returns its text at a given scale.
fn format(pattern: &str, number: &dyn Fn(usize) -> String, as_double: f64) -> Result<String> {
    Ok(fill(&parse(pattern)?, number, as_double))
}

/// Leaves out the fractional digits beyond the `certain` significant ones, as PostgreSQL does.
fn format_float(pattern: &str, value: f64, certain: usize) -> Result<String> {
    let mut t = parse(pattern)?;
    let before = format!("{:.0}", value.abs()).len();
    let mut suffix = Vec::new();
    while value.is_finite() && !t.scientific && t.after > certain.saturating_sub(before) {
        let Some(last) = t.items.iter().rposition(|item| matches!(item, NumberToken::Digit { .. }))
        else {
            break;
        };
        suffix.extend(t.items.drain(last + 1..).rev());
        // A removed `0` still keeps the zeros before it under FM.
        if t.items.remove(last) == (NumberToken::Digit { zero: true })
            && let Some(NumberToken::Digit { zero }) = t.items[..last].last_mut()
        {
            *zero = true;
        }
        t.after -= 1;
        if t.after == 0 && before <= t.before {
            t.items.retain(|item| *item != NumberToken::Point);
        }
    }
    t.items.extend(suffix.into_iter().rev());
    Ok(fill(&t, &|digits| double(value, digits), value))
}

fn fill(t: &NumberTemplate, number: &dyn Fn(usize) -> String, as_double: f64) -> String {
    if let Some(large) = t.roman {
        return roman(number(0).parse().unwrap_or(0), large, t.plain);
    }
    if t.scientific {
        let text = format!("{as_double:.*e}", t.after);
        let (mantissa, exponent) = text.split_once('e').unwrap_or((&text, "0"));
        let exponent: i32 = exponent.parse().unwrap_or(0);
        let sign = if as_double < 0.0 { "" } else { " " };
        return format!(
            "{sign}{mantissa}e{}{:02}",
            if exponent < 0 { '-' } else { '+' },
            exponent.abs()
        );
    }
    let text = match t.shift {
        // The digits after V come from the fraction.
        Some(shift) => number(shift).replace('.', ""),
        None => number(t.after),
    };
    let (negative, unsigned) =
        text.strip_prefix('-').map_or((false, text.as_str()), |rest| (true, rest));
    let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
    let whole = whole.trim_start_matches('0');
    let negative = negative && (!whole.is_empty() || fraction.bytes().any(|d| d != b'0'));
    NumberWriter { t, negative, whole, fraction }.write()
}

struct NumberWriter<'a> {
    t: &'a NumberTemplate,
    negative: bool,
    whole: &'a str,
    fraction: &'a str,
}

impl NumberWriter<'_> {
    /// The first place before the point that gets a digit. Those before it are blank.
    fn first_place(&self) -> usize {
        let t = self.t;
        let zeros_from = t
            .items
            .iter()
            .filter(|i| matches!(i, NumberToken::Digit { .. }))
            .take(t.before)
            .position(|i| *i == NumberToken::Digit { zero: true });
        // A zero before the point is written where nothing follows it.
        let mut after_point = t.items.iter().skip_while(|i| **i != NumberToken::Point);
        let is_bare = t.plain
            && self.fraction.bytes().all(|d| d == b'0')
            && after_point.all(|i| *i != NumberToken::Digit { zero: true });
        let needed =
            if self.whole.is_empty() && (t.after == 0 || is_bare) { 1 } else { self.whole.len() };
        t.before.saturating_sub(needed).min(zeros_from.unwrap_or(usize::MAX))
    }

    /// The fractional digits that FM keeps.
    fn kept_digits(&self) -> usize {
        let t = self.t;
        let forced = t
            .items
            .iter()
            .filter(|i| matches!(i, NumberToken::Digit { .. }))
            .skip(t.before)
            .enumerate()
            .filter(|(_, i)| **i == NumberToken::Digit { zero: true })
            .map(|(at, _)| at + 1)
            .last();
        self.fraction.trim_end_matches('0').len().max(forced.unwrap_or(0))
    }

    /// Whether `S` stands after the first digit.
    fn is_sign_behind(&self) -> bool {
        let t = self.t;
        let place_of_s = t.items.iter().position(|i| *i == NumberToken::Sign("S"));
        let first_digit = t
            .items
            .iter()
            .position(|i| matches!(i, NumberToken::Digit { .. } | NumberToken::Point))
            .unwrap_or(0);
        place_of_s.is_some_and(|at| at > first_digit)
    }

    /// What stands directly before the first digit.
    fn prefix(&self) -> &'static str {
        let t = self.t;
        let own_sign =
            t.items.iter().any(|i| matches!(i, NumberToken::Sign(s) if *s != "S")) || t.brackets;
        let has_s = t.items.contains(&NumberToken::Sign("S"));
        match (self.negative, has_s, own_sign) {
            _ if self.is_sign_behind() => "",
            (_, false, true) => self.bracket("<"),
            (true, _, _) => "-",
            (false, true, _) => "+",
            (false, false, _) if t.plain => "",
            (false, false, _) => " ",
        }
    }

    /// One of the brackets of `PR`, or what takes its place.
    fn bracket(&self, bracket: &'static str) -> &'static str {
        match (self.t.brackets, self.negative) {
            (true, true) => bracket,
            (true, false) if !self.t.plain => " ",
            _ => "",
        }
    }

    fn sign(&self, pattern: &str) -> &'static str {
        let sign = if self.negative { "-" } else { "+" };
        match pattern {
            "S" if self.is_sign_behind() => sign,
            "SG" => sign,
            "MI" if self.negative => sign,
            "PL" if !self.negative => sign,
            "MI" | "PL" if !self.t.plain => " ",
            _ => "",
        }
    }

    fn write(&self) -> String {
        let t = self.t;
        let is_overflow = self.whole.len() > t.before;
        let first = self.first_place();
        let kept = self.kept_digits();
        let mut out = String::new();
        let mut place = 0;
        let mut begun = false;
        let begin = |out: &mut String, begun: &mut bool| {
            if !std::mem::replace(begun, true) {
                out.push_str(self.prefix());
            }
        };
        for item in &t.items {
            match item {
                NumberToken::Text(text) => out.push_str(text),
                NumberToken::Sign(pattern) => out.push_str(self.sign(pattern)),
                NumberToken::Ordinal(large) if !self.negative && t.after == 0 => {
                    let whole = if self.whole.is_empty() { "0" } else { self.whole };
                    out.push_str(super::format_times::ordinal(whole, *large));
                }
                NumberToken::Comma if begun => out.push(','),
                NumberToken::Comma if !t.plain => out.push(' '),
                NumberToken::Ordinal(_) | NumberToken::Comma => {}
                NumberToken::Point | NumberToken::Digit { .. }
                    if self.whole == "NaN" && !is_overflow && place >= t.before => {}
                NumberToken::Point if t.after == 0 && !is_overflow && t.plain => {}
                NumberToken::Point => {
                    begin(&mut out, &mut begun);
                    out.push('.');
                }
                NumberToken::Digit { .. } if place < t.before => {
                    if is_overflow {
                        begin(&mut out, &mut begun);
                        out.push('#');
                    } else if place < first {
                        if !t.plain {
                            out.push(' ');
                        }
                    } else {
                        begin(&mut out, &mut begun);
                        let digit = (place + self.whole.len())
                            .checked_sub(t.before)
                            .and_then(|at| self.whole.as_bytes().get(at));
                        out.push(digit.map_or('0', |d| *d as char));
                    }
                    place += 1;
                }
                NumberToken::Digit { .. } => {
                    let at = place - t.before;
                    if is_overflow {
                        out.push('#');
                    } else if !t.plain || at < kept {
                        out.push(self.fraction.as_bytes().get(at).map_or('0', |d| *d as char));
                    }
                    place += 1;
                }
            }
        }
        out.push_str(self.bracket(">"));
        out
    }
}

/// The text of a NUMERIC with `digits` fractional digits.
fn decimal(value: &Numeric, digits: usize) -> String {
    match value.round(digits as i64, Rounding::HalfAwayFromZero) {
        Ok(rounded) if rounded.is_finite() || rounded.is_nan() => rounded.to_string(),
        _ => double(value.to_double(), digits),
    }
}

fn whole(value: i64, digits: usize) -> String {
    if digits == 0 { value.to_string() } else { format!("{value}.{}", "0".repeat(digits)) }
}

fn double(value: f64, digits: usize) -> String {
    if !value.is_finite() {
        // More digits than any template has.
        return format!("{}{}", if value < 0.0 { "-" } else { "" }, "9".repeat(400));
    }
    format!("{value:.digits$}")
}

pub(crate) fn to_number(text: &str, pattern: &str) -> Result<Numeric> {
    let t = parse(pattern)?;
    let (mut number, mut rest) = (String::new(), text);
    let mut negative = false;
    for item in &t.items {
        // A sign may stand before any digit.
        let trimmed = rest.trim_start();
        if let (false, Some(sign)) = (
            !number.is_empty()
                || matches!(
                    item,
                    NumberToken::Text(_) | NumberToken::Comma | NumberToken::Ordinal(_)
                ),
            trimmed.strip_prefix(['-', '+', '<']),
        ) {
            negative |= trimmed.starts_with(['-', '<']);
            rest = sign;
        }
        let Some(next) = rest.chars().next() else { break };
        match item {
            NumberToken::Digit { .. } => {
                rest = rest.trim_start();
                if next == '.' && !number.contains('.') && t.after == 0 {
                    break;
                }
                // Each position consumes one character, even a separator.
                match rest.chars().next() {
                    Some(digit) if digit.is_ascii_digit() => number.push(digit),
                    Some(',') => {}
                    _ => continue,
                }
                rest = &rest[1..];
            }
            NumberToken::Point => {
                if let Some(after) = rest.strip_prefix('.') {
                    number.push('.');
                    rest = after;
                }
            }
            NumberToken::Comma => rest = rest.strip_prefix(',').unwrap_or(rest),
            // Each character skips one that is not part of the number.
            NumberToken::Text(literal) => literal.chars().for_each(|_| {
                rest = rest
                    .strip_prefix(|c: char| !c.is_ascii_digit() && !".,+-".contains(c))
                    .unwrap_or(rest)
            }),
            NumberToken::Sign(_) => {}
            NumberToken::Ordinal(_) => rest = rest.get(2..).unwrap_or(""),
        }
    }
    let has_sign = t.brackets || t.items.iter().any(|i| matches!(i, NumberToken::Sign(_)));
    negative |= has_sign && rest.trim_start().starts_with('-');
    if !number.bytes().any(|b| b.is_ascii_digit()) {
        return Err(Error::user(
            SqlState::INVALID_TEXT,
            format!(
                "invalid input syntax for type numeric: \"{}\"",
                if number.is_empty() { " " } else { &number }
            ),
        ));
    }
    let value = Numeric::parse(&number)?;
    let value = if negative { value.negated() } else { value };
    Ok(match t.shift {
        Some(shift) => {
            value.multiply(&Numeric::from(10).power(&Numeric::from(-(shift as i64)))?)?
        }
        None => value,
    })
}

pub(super) fn all() -> Vec<Overload> {
    functions! {
        "to_char"(value: Int4, pattern: Text) -> Text { format(pattern, &|digits| whole(value.into(), digits), value.into()) }
        "to_char"(value: Int8, pattern: Text) -> Text { format(pattern, &|digits| whole(value, digits), value as f64) }
        "to_char"(value: Float4, pattern: Text) -> Text { format_float(pattern, value.into(), 6) }
        "to_char"(value: Float8, pattern: Text) -> Text { format_float(pattern, value, 15) }
        "to_char"(value: NumericKind, pattern: Text) -> Text {
            format(pattern, &|digits| decimal(&value, digits), value.to_double())
        }
        "to_number"(text: Text, pattern: Text) -> NumericKind { to_number(text, pattern) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_written_as_in_postgres() {
        for (value, pattern, expected) in [
            ("1234.5", "9999.99", " 1234.50"),
            ("-12.3", "FM999.00", "-12.30"),
            ("7", "000", " 007"),
            ("1234567", "9,999,999", " 1,234,567"),
            ("-0.1", "99.99", "  -.10"),
            ("-0.1", "FM9.99", "-.1"),
            ("0.1", "0.9", " 0.1"),
            ("12", "9990999.9", "    0012.0"),
            ("12", "FM9990999.9", "0012."),
            ("485", "999", " 485"),
            ("-485", "999", "-485"),
            ("485", "FM999", "485"),
            ("1485", "9,999", " 1,485"),
            ("485", "9,999", "   485"),
            ("148.5", "999.999", " 148.500"),
            ("-485", "999S", "485-"),
            ("-485", "999MI", "485-"),
            ("485", "999MI", "485 "),
            ("485", "FM999MI", "485"),
            ("485", "PL999", "+485"),
            ("485", "SG999", "+485"),
            ("-485", "SG999", "-485"),
            ("-485", "9SG99", "4-85"),
            ("-485", "999PR", "<485>"),
            ("485", "RN", "        CDLXXXV"),
            ("5", "FMRN", "V"),
            ("482", "999th", " 482nd"),
            ("485", "\"Good number:\"999", "Good number: 485"),
            ("485.8", "\"Pre:\"999\" Post:\" .999", "Pre: 485 Post: .800"),
            ("12", "99V999", " 12000"),
            ("12.4", "99V999", " 12400"),
            ("0", "999", "   0"),
            ("1234", "99", " ##"),
            ("0.0004859", "9.99EEEE", " 4.86e-04"),
        ] {
            let number = Numeric::parse(value).unwrap();
            assert_eq!(
                format(pattern, &|d| decimal(&number, d), value.parse().unwrap()).unwrap(),
                expected,
                "{value} {pattern}"
            );
        }
    }

    #[test]
    fn numbers_are_read_as_in_postgres() {
        for (text, pattern, expected) in [
            ("12,454.8-", "99G999D9S", "-12454.8"),
            ("-34,338,492", "99G999G999", "-34338492"),
            ("<564646.654564>", "999999.999999PR", "-564646.654564"),
            ("5.01-", "9.99MI", "-5.01"),
        ] {
            assert_eq!(
                to_number(text, pattern).unwrap(),
                Numeric::parse(expected).unwrap(),
                "{text}"
            );
        }
    }
}
