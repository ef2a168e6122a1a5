//! `JOIN ... USING (k) AS j`, which sqlparser lacks. The alias is rewritten to an extra USING
//! column with a reserved prefix.

use sqlparser::keywords::Keyword;
use sqlparser::tokenizer::{Token, TokenWithSpan, Word};

/// Begins the name of such a column.
pub(crate) const JOIN_ALIAS: char = '\u{2}';

/// The tokens with aliases of joins moved into the brackets before them.
pub(super) fn with_aliases_inside(mut tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    let mut at = 0;
    while let Some(found) = tokens[at..].iter().position(|t| is(t, Keyword::USING)) {
        at += found + 1;
        let Some(end) = list_end(&tokens[at..]).map(|e| at + e) else { continue };
        let alias = match tokens.get(end + 1..end + 3) {
            Some([keyword, TokenWithSpan { token: Token::Word(w), .. }])
                if is(keyword, Keyword::AS) =>
            {
                w.clone()
            }
            _ => continue,
        };
        let name =
            format!("{JOIN_ALIAS}{}", super::fold(&alias.value, alias.quote_style.is_some()));
        let column = Word { value: name, quote_style: Some('"'), keyword: Keyword::NoKeyword };
        // `) AS j` becomes `, "j")`.
        let close = std::mem::replace(&mut tokens[end].token, Token::Comma);
        tokens[end + 1].token = Token::Word(column);
        tokens[end + 2].token = close;
    }
    tokens
}

fn is(token: &TokenWithSpan, keyword: Keyword) -> bool {
    matches!(&token.token, Token::Word(w) if w.keyword == keyword)
}

/// Where the bracket of a list of names closes.
fn list_end(tokens: &[TokenWithSpan]) -> Option<usize> {
    let (first, rest) = tokens.split_first()?;
    let end = rest.iter().position(|t| !matches!(t.token, Token::Word(_) | Token::Comma))?;
    (first.token == Token::LParen && rest[end].token == Token::RParen).then_some(end + 1)
}
