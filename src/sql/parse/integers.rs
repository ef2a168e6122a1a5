//! Integer literals in other bases: `0x1F`, `0o17` and `0b101`. sqlparser takes the first for a bit
//! string, and the others for a zero with an alias.

use super::TextPositions;
use eddyline_types::{Error, Result, SqlState};
use sqlparser::tokenizer::{Token, TokenWithSpan};

/// Replaces them by decimal numbers.
pub(super) fn in_decimal(
    tokens: Vec<TokenWithSpan>,
    text: &str,
    positions: &TextPositions,
) -> Result<Vec<TokenWithSpan>> {
    let mut out = Vec::with_capacity(tokens.len());
    let mut rest = tokens.into_iter().peekable();
    while let Some(mut token) = rest.next() {
        let may_start = match &token.token {
            Token::Number(digits, _) => {
                digits == "0" && rest.peek().is_some_and(|next| continues(&token, next))
            }
            other => matches!(other, Token::HexStringLiteral(_)),
        };
        let literal = may_start.then(|| &text[positions.byte_of(token.span.start)..]);
        if let Some(value) = literal.and_then(leading_integer) {
            let position = positions.of_location(token.span.start);
            let value = value.map_err(|error| error.with_position(position))?;
            if let Some(digits) = rest.next_if(|next| continues(&token, next)) {
                token.span.end = digits.span.end;
            }
            token.token = Token::Number(value.to_string(), false);
        }
        out.push(token);
    }
    Ok(out)
}

fn continues(token: &TokenWithSpan, next: &TokenWithSpan) -> bool {
    next.span.start == token.span.end
        && matches!(&next.token, Token::Word(word) if word.quote_style.is_none())
}

/// `None` if the text starts with no such literal, as `0or` does.
fn leading_integer(text: &str) -> Option<Result<u128>> {
    let (radix, base) = match text.as_bytes() {
        [b'0', b'x' | b'X', ..] => (16, "hexadecimal"),
        [b'0', b'o' | b'O', b'0'..=b'9' | b'_', ..] => (8, "octal"),
        [b'0', b'b' | b'B', b'0'..=b'9' | b'_', ..] => (2, "binary"),
        _ => return None,
    };
    let mut words = text[2..].split(|c: char| !c.is_alphanumeric() && c != '_');
    let digits = words.next().unwrap_or_default();
    let is_valid = digits.ends_with(|c| c != '_')
        && !digits.contains("__")
        && digits.chars().all(|c| c == '_' || c.is_digit(radix));
    Some(if is_valid {
        u128::from_str_radix(&digits.replace('_', ""), radix).map_err(|_| {
            Error::user(SqlState::NUMERIC_OUT_OF_RANGE, format!("{base} integer is out of range"))
        })
    } else {
        Err(Error::user(SqlState::SYNTAX_ERROR, format!("invalid {base} integer")))
    })
}
