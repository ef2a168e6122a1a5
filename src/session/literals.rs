//! Finds the literals of a statement that parameters can replace, without parsing it.

use arrow::array::{ArrayRef, Int32Array, Int64Array, StringArray};
use arrow::datatypes::DataType;
use eddyline_expr::assignment::assign;
use eddyline_types::sql_types::UnmodifiedType;
use eddyline_types::sql_types::{NUMERIC, UUID};
use std::sync::Arc;

/// After these a literal is an operand, and not a position, a type modifier or part of a typed
/// constant.
const BEFORE_OPERAND: [&str; 18] = [
    "=", "<", ">", "<=", ">=", "<>", "!=", "+", "-", "*", "%", "||", "between", "and", "limit",
    "offset", "like", "ilike",
];
/// Casts that treat a parameter as they treat a literal.
const PLAIN_CASTS: [&str; 10] = [
    "uuid",
    "date",
    "timestamp",
    "timestamptz",
    "text",
    "int",
    "integer",
    "int4",
    "bigint",
    "int8",
];

/// Each kind marks its place in a statement's shape with another control character.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LiteralKind {
    Integer = 1,
    BigInteger,
    Decimal,
    Text,
}

#[derive(Debug)]
pub(crate) struct SqlLiteral<'t> {
    pub kind: LiteralKind,
    /// With its quotes.
    pub text: &'t str,
    pub start: usize,
}

impl SqlLiteral<'_> {
    /// The type of a parameter in its place; `None`: the context decides.
    pub fn parameter_type(&self) -> Option<UnmodifiedType> {
        match self.kind {
            LiteralKind::Integer => Some(DataType::Int32.into()),
            LiteralKind::BigInteger => Some(DataType::Int64.into()),
            LiteralKind::Decimal => Some(NUMERIC.into()),
            LiteralKind::Text => None,
        }
    }

    /// Its value as a parameter; `None`: only the binder can tell.
    pub fn value(&self, of: &DataType) -> Option<ArrayRef> {
        let text = match (self.kind, of) {
            (LiteralKind::Integer, DataType::Int32) => {
                return Some(Arc::new(Int32Array::from_value(self.text.parse().ok()?, 1)));
            }
            (LiteralKind::BigInteger, DataType::Int64) => {
                return Some(Arc::new(Int64Array::from_value(self.text.parse().ok()?, 1)));
            }
            (LiteralKind::Decimal, &NUMERIC) => self.text.to_owned(),
            (LiteralKind::Text, _) => self.text[1..self.text.len() - 1].replace("''", "'"),
            _ => return None,
        };
        let is_plain = match of {
            // A date that starts with its year means the same in every DateStyle.
            DataType::Date32 | DataType::Timestamp(..) => {
                text.bytes().take_while(u8::is_ascii_digit).count() == 4
            }
            &(DataType::Utf8 | DataType::Boolean | NUMERIC | UUID) => true,
            other => other.is_signed_integer(),
        };
        let array: ArrayRef = Arc::new(StringArray::from_iter_values([text]));
        is_plain.then(|| assign(&array, of).ok())?
    }
}

fn is_word_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'.' | 0x80..)
}

fn is_among(token: &str, words: &[&str]) -> bool {
    words.iter().any(|word| word.eq_ignore_ascii_case(token))
}

/// The token or comment that a text starts with; `None`: it takes the real lexer.
pub(crate) fn token(text: &str) -> Option<&str> {
    let run = |is_part: fn(u8) -> bool| text.bytes().take_while(|byte| is_part(*byte)).count();
    let length = match text.as_bytes() {
        [quote @ (b'\'' | b'"'), ..] => {
            let mut end = 0;
            while text.as_bytes().get(end) == Some(quote) {
                end += text[end + 1..].find(char::from(*quote))? + 2;
            }
            end
        }
        [b'/', b'*', ..] => {
            text[2..].find("*/").filter(|end| !text[2..end + 3].contains("/*"))? + 4
        }
        [b'-', b'-', ..] => text.find(['\n', '\r']).unwrap_or(text.len()),
        [b'$', ..] | [] => return None,
        [first, ..] if is_word_byte(*first) => run(is_word_byte),
        _ => {
            let length = run(|byte| b"<>=!|&~@#%^?+-*/".contains(&byte)).max(1);
            Some(length).filter(|length| {
                !text[..*length].contains("--") && !text[..*length].contains("/*")
            })?
        }
    };
    Some(&text[..length])
}

fn kind_of(token: &str) -> Option<LiteralKind> {
    match token.as_bytes()[0] {
        b'\'' => Some(LiteralKind::Text),
        // With a minus sign these have a narrower type.
        _ if matches!(token, "2147483648" | "9223372036854775808") => None,
        b'0'..=b'9' => match token.parse::<i64>() {
            Ok(whole) => Some(if i32::try_from(whole).is_ok() {
                LiteralKind::Integer
            } else {
                LiteralKind::BigInteger
            }),
            Err(_) => token
                .bytes()
                .all(|byte| byte.is_ascii_digit() || byte == b'.')
                .then_some(LiteralKind::Decimal),
        },
        _ => None,
    }
}

/// A statement's shape, which is its text with marks for these literals.
pub(crate) fn split(sql: &str) -> Option<(String, Vec<SqlLiteral<'_>>)> {
    if sql.bytes().any(|byte| byte == b'\\' || byte <= LiteralKind::Text as u8) {
        return None;
    }
    let (mut shape, mut literals) = (String::with_capacity(sql.len()), Vec::new());
    let (mut start, mut before, mut is_in_list) = (0, "", false);
    while start < sql.len() {
        let text = token(&sql[start..])?;
        let is_operand = || {
            let cast = sql[start + text.len()..].trim_start().strip_prefix("::");
            (is_in_list || is_among(before, &BEFORE_OPERAND))
                && cast
                    .is_none_or(|rest| token(rest).is_some_and(|name| is_among(name, &PLAIN_CASTS)))
        };
        let kind = kind_of(text);
        match kind.filter(|_| is_operand()) {
            Some(kind) => {
                shape.push(char::from(kind as u8));
                literals.push(SqlLiteral { kind, text, start });
            }
            None => shape.push_str(text),
        }
        if !text.as_bytes()[0].is_ascii_whitespace() {
            is_in_list = match text {
                "(" => before.eq_ignore_ascii_case("in"),
                _ => is_in_list && (kind.is_some() || matches!(text, "," | ":") || before == ":"),
            };
            before = text;
        }
        start += text.len();
    }
    Some((shape, literals))
}

#[cfg(test)]
mod tests {
    fn found(sql: &str) -> Option<Vec<&str>> {
        Some(super::split(sql)?.1.iter().map(|literal| literal.text).collect())
    }

    #[test]
    fn only_operands_are_found() {
        let sql = "SELECT a::char(3), j->1, \"= 2\" FROM t1 /* = 3 */ WHERE é = 'it''s' AND b IN (4, '5'::uuid, 6.5) AND c = 'x'::mood -- = 7
            AND d > date '2020-01-01' AND e IN (SELECT 8, 9 ORDER BY 1, 2) ORDER BY 1 LIMIT 10";
        assert_eq!(found(sql).unwrap(), ["'it''s'", "4", "'5'", "6.5", "10"]);
        for unclear in [
            "a = $$ = 1$$",
            r"a = E'\' = 1'",
            "a = 'open",
            "/* /* */ = 1 */",
            "a =-- ' \n 1",
            "a = \u{1}",
        ] {
            assert_eq!(found(unclear), None, "{unclear}");
        }
    }
}
