//! `ON CONFLICT (lower(a), b) WHERE c`. sqlparser takes only column names there, so such a target
//! travels as one quoted name.

use super::dialect::is_word;
use super::{TextPositions, TokenCursor, check_depth, index};
use eddyline_types::{Error, Result};
use sqlparser::ast::{self, Ident};
use sqlparser::tokenizer::{Token, TokenWithSpan};

/// Begins that name. No statement can contain it.
const MARK: char = '\0';

/// Replaces each target that is more than a list of names.
pub(super) fn with_targets_packed(
    text: &str,
    positions: &TextPositions,
    tokens: Vec<TokenWithSpan>,
) -> Vec<TokenWithSpan> {
    let mut out: Vec<TokenWithSpan> = Vec::with_capacity(tokens.len());
    // The first parenthesis after ON CONFLICT that still lacks its DO.
    let mut pending = None;
    for token in tokens {
        if token.token == Token::LParen
            && matches!(&out[..], [.., on, conflict] if is_word(&conflict.token, "conflict") && is_word(&on.token, "on"))
        {
            pending.get_or_insert(out.len());
        } else if let Some(open) = pending.take_if(|_| is_word(&token.token, "do"))
            && out.len() > open + 2
            && !out[open + 1..].chunks(2).all(is_list_item)
        {
            let first = out[open].span;
            let (start, end) =
                (positions.byte_of(first.start), positions.byte_of(token.span.start));
            let target = Token::make_word(&format!("{MARK}{}", &text[start..end]), Some('"'));
            out.truncate(open + 1);
            out.extend([target, Token::RParen].map(|packed| TokenWithSpan::new(packed, first)));
        }
        out.push(token);
    }
    out
}

fn is_list_item(pair: &[TokenWithSpan]) -> bool {
    matches!(
        (&pair[0].token, pair.get(1).map(|t| &t.token)),
        (Token::Word(_), Some(Token::Comma | Token::RParen))
    )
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
