//! Queries behind two parentheses, which sqlparser may parse more than once.
//!
//! It tries `FROM ((q) a JOIN b ..)` as a query before it tries a join, and only operands are
//! [memoized](super::memo). So such a `q` is parsed as the operand of `SELECT marker (q)`, and
//! unwrapped afterwards.

use super::walk_mut;
use sqlparser::ast::{self, Expr, Ident, SelectItem, SetExpr};
use sqlparser::keywords::Keyword;
use sqlparser::parser::{Parser, ParserError};
use sqlparser::tokenizer::{Token, TokenWithSpan};
use std::ops::ControlFlow;

/// A placeholder that no text can contain.
const MARKER: &str = "query";

/// The tokens that one wrapper adds.
pub(super) const WRAPPER_TOKENS: usize = 4;

pub(super) fn is_marker(token: &Token) -> bool {
    matches!(token, Token::Placeholder(name) if name == MARKER)
}

fn starts_query(tokens: &[TokenWithSpan]) -> bool {
    let keyword = |at: usize| match tokens.get(at).map(|token| &token.token) {
        Some(Token::Word(word)) => word.keyword,
        _ => Keyword::NoKeyword,
    };
    match keyword(0) {
        Keyword::SELECT | Keyword::WITH => true,
        Keyword::DELETE => keyword(1) == Keyword::FROM,
        Keyword::INSERT | Keyword::MERGE => keyword(1) == Keyword::INTO,
        // `UPDATE database.schema.name AS alias SET`.
        Keyword::UPDATE => (2..=8).any(|at| keyword(at) == Keyword::SET),
        _ => false,
    }
}

/// A copy of the tokens with such queries wrapped.
pub(super) fn wrapped(tokens: &[TokenWithSpan]) -> Vec<TokenWithSpan> {
    let mut out = Vec::with_capacity(tokens.len());
    // Whether each open parenthesis holds a wrapper.
    let mut open = Vec::new();
    for (at, token) in tokens.iter().enumerate() {
        out.push(token.clone());
        if token.token == Token::LParen {
            let is_second = at > 0 && tokens[at - 1].token == Token::LParen;
            open.push(is_second && starts_query(&tokens[at + 1..]));
            if open.last() == Some(&true) {
                let marker = Token::Placeholder(MARKER.into());
                let wrapper = [Token::make_keyword("SELECT"), marker, Token::LParen];
                out.extend(wrapper.map(|added| TokenWithSpan::new(added, tokens[at + 1].span)));
            }
        } else if token.token == Token::RParen && open.pop() == Some(true) {
            out.push(token.clone());
        }
    }
    // Each wrapper has all its tokens, even in a text that lacks a parenthesis.
    let unclosed = open.into_iter().filter(|is_wrapper| *is_wrapper);
    out.extend(unclosed.map(|_| TokenWithSpan::new_eof()));
    out
}

/// Parses `marker (q)`.
pub(super) fn parse_operand(parser: &mut Parser<'_>) -> Result<Expr, ParserError> {
    parser.advance_token();
    parser.advance_token();
    let value = Box::new(Expr::Subquery(parser.parse_query()?));
    parser.expect_token(&Token::RParen)?;
    Ok(Expr::Prefixed { prefix: Ident::new(MARKER), value })
}

pub(super) fn unwrap_all(tree: &mut impl ast::VisitMut) {
    struct Unwrap;
    impl ast::VisitorMut for Unwrap {
        type Break = ();
        fn pre_visit_query(&mut self, query: &mut ast::Query) -> ControlFlow<()> {
            if let SetExpr::Select(select) = query.body.as_mut()
                && let [SelectItem::UnnamedExpr(Expr::Prefixed { prefix, .. })] =
                    select.projection.as_slice()
                && prefix.value == MARKER
                && let Some(SelectItem::UnnamedExpr(Expr::Prefixed { value, .. })) =
                    select.projection.pop()
                && let Expr::Subquery(inner) = *value
            {
                *query = *inner;
            }
            ControlFlow::Continue(())
        }
    }
    let _ = walk_mut(tree, &mut Unwrap);
}
