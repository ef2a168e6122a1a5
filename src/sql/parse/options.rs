//! Parenthesized option lists, as in `WITH (name = value, ...)`.

use super::TokenCursor;
use eddyline_protocol::catalog::secret_reference;
use eddyline_protocol::connector::options::canonical_name;
use eddyline_types::{Error, Result, SqlState};
use sqlparser::tokenizer::Token;
use std::collections::BTreeMap;

/// `(a.b = 'x', c = 3, d = true, e = SECRET s)`: names in lower case; a name given twice is an
/// error.
pub(super) fn options(c: &mut TokenCursor<'_>) -> Result<BTreeMap<String, String>> {
    option_list(c, false)
}

/// `takes_flags`: a name without a value is true, as in `WITH (security_barrier)`.
pub(super) fn option_list(
    c: &mut TokenCursor<'_>,
    takes_flags: bool,
) -> Result<BTreeMap<String, String>> {
    c.expect(&Token::LParen)?;
    let mut options = BTreeMap::new();
    while !c.eat(&Token::RParen) {
        let start = c.peek().map(|t| t.span.start);
        let mut name = match c.peek().map(|t| &t.token) {
            Some(Token::SingleQuotedString(s)) => {
                c.next();
                s.to_lowercase()
            }
            _ => c.identifier()?.to_lowercase(),
        };
        while c.eat(&Token::Period) {
            name.push('.');
            name.push_str(&c.identifier()?.to_lowercase());
        }
        let name = canonical_name(&name).to_owned();
        let is_flag = takes_flags && (c.at(&Token::Comma) || c.at(&Token::RParen));
        if !is_flag {
            c.expect(&Token::Eq)?;
        }
        let minus = c.eat(&Token::Minus);
        let value = match c.peek().map(|t| &t.token) {
            _ if is_flag => "true".to_owned(),
            Some(Token::Number(n, _)) => {
                c.next();
                n.clone()
            }
            Some(Token::Word(w)) if w.quote_style.is_none() => {
                c.next();
                let named = w.value.eq_ignore_ascii_case("secret") && c.peek_word().is_some();
                if named { secret_reference(&c.identifier()?) } else { w.value.clone() }
            }
            _ => c.string()?,
        };
        let value = if minus { format!("-{value}") } else { value };
        if options.insert(name.clone(), value).is_some() {
            let position = start.map_or(0, |at| c.positions().of_location(at));
            return Err(Error::user(
                SqlState::SYNTAX_ERROR,
                format!("option \"{name}\" is given more than once"),
            )
            .with_position(position));
        }
        if c.eat(&Token::RParen) {
            return Ok(options);
        }
        c.expect(&Token::Comma)?;
    }
    Ok(options)
}
