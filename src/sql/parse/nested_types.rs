//! RisingWave's `STRUCT<a INT, ..>` and `MAP(key, value)`, which sqlparser lacks in this dialect.
//! Each becomes one quoted name.

use eddyline_expr::cancellation;
use sqlparser::tokenizer::{Token, TokenWithSpan};

/// Starts such a name and separates its parts: the keyword, then the names and types of the fields,
/// or the key and value type.
pub const SEPARATOR: char = '\u{4}';

/// Whether the words before a position make it the place of a type. `opener` is the word before the
/// enclosing parenthesis.
pub(super) fn expects_type(behind: &[&str], opener: &str) -> bool {
    match behind {
        [.., "::" | "returns"] => true,
        [.., "as"] => opener == "cast",
        [.., "select" | "not" | "case" | "distinct" | "with" | "where" | "(" | ","] => false,
        [.., "(" | "," | "column" | "add" | "exists", _] => true,
        _ => false,
    }
}

/// The name for a type whose keyword is followed by `rest`, and how many of those tokens it
/// replaces.
pub(super) fn collapsed(keyword: &str, rest: &[TokenWithSpan]) -> Option<(usize, String)> {
    let (mut depth, mut name, mut starts_field) =
        (1, format!("{SEPARATOR}{keyword}{SEPARATOR}"), keyword == "struct");
    for (at, TokenWithSpan { token, .. }) in rest.iter().enumerate().skip(1) {
        cancellation::point();
        let text = match token {
            Token::Word(word) if std::mem::take(&mut starts_field) => {
                name += &super::fold(&word.value, word.quote_style.is_some());
                name.push(SEPARATOR);
                continue;
            }
            _ if starts_field => return None,
            Token::Comma if depth == 1 => {
                starts_field = keyword == "struct";
                name.push(SEPARATOR);
                continue;
            }
            Token::Word(word) if word.quote_style.is_some() => {
                format!("\"{}\"", word.value.replace('"', "\"\""))
            }
            other => other.to_string(),
        };
        depth += usize::from(matches!(token, Token::Lt | Token::LParen));
        if text == ")" || text.bytes().all(|byte| byte == b'>') {
            depth = depth.checked_sub(text.len())?;
        } else if !matches!(token, Token::Word(_) | Token::Number(..)) && !"<(,.[]".contains(&text)
        {
            return None;
        }
        if depth == 0 {
            return ((text == ")") == (keyword == "map")).then(|| (at + 1, name + &text[1..]));
        }
        name = name + &text + " ";
    }
    None
}
