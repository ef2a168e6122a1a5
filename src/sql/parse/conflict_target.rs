//! `ON CONFLICT (lower(a), b) WHERE c`. sqlparser takes only column names there, so such a target
//! travels as one quoted name.

use super::{TextPositions, TokenCursor, check_depth, index, word};
use eddyline_types::{Error, Result};
use sqlparser::ast::{self, Ident};
use sqlparser::tokenizer::{Token, TokenWithSpan};

/// Begins that name. No statement can contain it.
const MARK: char = '\0';

/// Replaces each target that is more than a list of names.
pub(super) fn with_targets_packed(
    text: &str,
    positions: &TextPositions,
    mut tokens: Vec<TokenWithSpan>,
) -> Vec<TokenWithSpan> {
    let mut open = 2;
    while open < tokens.len() {
        if tokens[open].token == Token::LParen
            && word(&tokens[open - 1]) == "conflict"
            && word(&tokens[open - 2]) == "on"
        {
            let end = tokens[open..]
                .iter()
                .position(|token| word(token) == "do")
                .map_or(open, |length| open + length);
            let is_list = |pair: &[TokenWithSpan]| {
                matches!(
                    (&pair[0].token, pair.get(1).map(|t| &t.token)),
                    (Token::Word(_), Some(Token::Comma | Token::RParen))
                )
            };
            if end > open + 2 && !tokens[open + 1..end].chunks(2).all(is_list) {
                let (first, last) = (tokens[open].span, tokens[end].span);
                let target = format!(
                    "{MARK}{}",
                    &text[positions.byte_of(first.start)..positions.byte_of(last.start)]
                );
                let packed = [Token::make_word(&target, Some('"')), Token::RParen]
                    .map(|token| TokenWithSpan::new(token, first));
                tokens.splice(open + 1..end, packed);
            }
        }
        open += 1;
    }
    tokens
}

/// The keys and the predicate of a target.
pub(crate) fn conflict_target(names: &[Ident]) -> Result<(Vec<ast::Expr>, Option<ast::Expr>)> {
    let Some(target) = names.first().and_then(|name| name.value.strip_prefix(MARK)) else {
        return Ok((names.iter().cloned().map(ast::Expr::Identifier).collect(), None));
    };
    let (positions, tokens) = super::tokenized(target)?;
    let mut c = TokenCursor::new(target, &positions, &tokens);
    let keys = index::keys(&mut c)?.into_iter().map(|key| key.value).collect();
    let mut predicate =
        if c.eat_words(&["where"]) { Some(c.sqlparser(|p| p.parse_expr())?) } else { None };
    predicate.iter_mut().try_for_each(check_depth)?;
    c.expect_end()
        .map(|()| (keys, predicate))
        .map_err(|error| Error::user(error.sqlstate(), error.message()))
}
