//! `(row).*`, which sqlparser's PostgreSQL dialect lacks. The star is rewritten to a field with a
//! reserved name.

use sqlparser::ast::{AccessExpr, Expr};
use sqlparser::keywords::Keyword;
use sqlparser::tokenizer::{Token, TokenWithSpan, Word};

/// The name of such a field.
const ALL: &str = "\u{3}";

/// Rewrites each `.*` after a parenthesis.
pub(super) fn with_stars_named(mut tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    for at in 2..tokens.len() {
        if tokens[at].token == Token::Mul
            && tokens[at - 1].token == Token::Period
            && tokens[at - 2].token == Token::RParen
        {
            tokens[at].token = Token::Word(Word {
                value: ALL.into(),
                quote_style: Some('"'),
                keyword: Keyword::NoKeyword,
            });
        }
    }
    tokens
}

/// The `row` of `(row).*`.
pub fn spread(expr: &Expr) -> Option<&Expr> {
    match expr {
        Expr::CompoundFieldAccess { root, access_chain } => match access_chain.as_slice() {
            [AccessExpr::Dot(Expr::Identifier(name))] if name.value == ALL => Some(root),
            _ => None,
        },
        _ => None,
    }
}
