//! A cursor over a statement's tokens, for the hand-written parsers.

use super::ambiguous_queries::{self, WRAPPER_TOKENS};
use super::dialect::PostgresDialect;
use super::limits::MAX_PARTS;
use super::text::{self, TextPositions};
use eddyline_types::{Error, Result};
use sqlparser::ast::{ObjectName, VisitMut};
use sqlparser::parser::{Parser, ParserError};
use sqlparser::tokenizer::{Token, TokenWithSpan};
use std::sync::Arc;

/// Recursion that sqlparser may use; parentheses are limited before (`MAX_NESTING`), prefix
/// operators only here.
const RECURSION_LIMIT: usize = 800;

#[derive(Clone)]
pub(crate) struct TokenCursor<'a> {
    text: &'a str,
    positions: &'a Arc<TextPositions>,
    tokens: &'a [TokenWithSpan],
    next: usize,
}

impl<'a> TokenCursor<'a> {
    pub(crate) fn new(
        text: &'a str,
        positions: &'a Arc<TextPositions>,
        tokens: &'a [TokenWithSpan],
    ) -> Self {
        TokenCursor { text, positions, tokens, next: 0 }
    }

    pub(crate) fn text(&self) -> &'a str {
        self.text
    }

    pub(crate) fn positions(&self) -> &'a Arc<TextPositions> {
        self.positions
    }

    /// The tokens that are left.
    pub(crate) fn rest(&self) -> &'a [TokenWithSpan] {
        &self.tokens[self.next..]
    }

    pub(crate) fn skip_all(&mut self) {
        self.next = self.tokens.len();
    }

    /// Bytes of the whole text that the statement takes.
    pub(crate) fn byte_range(&self) -> (usize, usize) {
        let start = self.tokens.first().map_or(0, |t| self.positions.byte_of(t.span.start));
        let end = self.tokens.last().map_or(start, |t| self.positions.byte_of(t.span.end));
        (start, end)
    }

    /// Byte offset where the next token starts, or where the statement ends.
    pub(crate) fn byte(&self) -> usize {
        self.peek().map_or(self.byte_range().1, |t| self.positions.byte_of(t.span.start))
    }

    pub(crate) fn peek(&self) -> Option<&'a TokenWithSpan> {
        self.tokens.get(self.next)
    }

    pub(crate) fn next(&mut self) -> Option<&'a TokenWithSpan> {
        let token = self.tokens.get(self.next);
        self.next += usize::from(token.is_some());
        token
    }

    /// The next token as an unquoted word, in lower case.
    pub(crate) fn peek_word(&self) -> Option<String> {
        word(self.peek()?)
    }

    pub(crate) fn at_words(&self, words: &[&str]) -> bool {
        words
            .iter()
            .enumerate()
            .all(|(i, w)| self.tokens.get(self.next + i).and_then(word).is_some_and(|t| t == *w))
    }

    pub(crate) fn eat_words(&mut self, words: &[&str]) -> bool {
        let there = self.at_words(words);
        if there {
            self.next += words.len();
        }
        there
    }

    pub(crate) fn expect_words(&mut self, words: &[&str]) -> Result<()> {
        for w in words {
            if !self.eat_words(&[w]) {
                return Err(self.syntax_error());
            }
        }
        Ok(())
    }

    pub(crate) fn at(&self, token: &Token) -> bool {
        self.peek().is_some_and(|t| t.token == *token)
    }

    pub(crate) fn eat(&mut self, token: &Token) -> bool {
        let there = self.at(token);
        self.next += usize::from(there);
        there
    }

    pub(crate) fn has_just_passed(&self, token: &Token) -> bool {
        self.next
            .checked_sub(1)
            .and_then(|last| self.tokens.get(last))
            .is_some_and(|t| t.token == *token)
    }

    pub(crate) fn expect(&mut self, token: &Token) -> Result<()> {
        if self.eat(token) { Ok(()) } else { Err(self.syntax_error()) }
    }

    pub(crate) fn expect_end(&self) -> Result<()> {
        if self.peek().is_none() { Ok(()) } else { Err(self.syntax_error()) }
    }

    /// An identifier, folded to lower case unless quoted.
    pub(crate) fn identifier(&mut self) -> Result<String> {
        match self.peek().map(|t| &t.token) {
            Some(Token::Word(w)) => {
                self.next += 1;
                Ok(fold(&w.value, w.quote_style.is_some()))
            }
            _ => Err(self.syntax_error()),
        }
    }

    /// A possibly qualified name.
    pub(crate) fn object_name(&mut self) -> Result<ObjectName> {
        let longest = self.rest().len().min(2 * MAX_PARTS + 2);
        self.sqlparser_until(longest, |p| p.parse_object_name(false))
    }

    /// A string constant.
    pub(crate) fn string(&mut self) -> Result<String> {
        let value = match self.peek().map(|t| &t.token) {
            Some(Token::SingleQuotedString(s) | Token::EscapedStringLiteral(s)) => s.clone(),
            Some(Token::DollarQuotedString(s)) => s.value.clone(),
            _ => return Err(self.syntax_error()),
        };
        self.next += 1;
        Ok(value)
    }

    pub(crate) fn eat_number(&mut self) -> Option<u64> {
        match self.peek().map(|t| &t.token) {
            Some(Token::Number(n, _)) => {
                let n = n.parse().ok()?;
                self.next += 1;
                Some(n)
            }
            _ => None,
        }
    }

    /// `IF NOT EXISTS`.
    pub(crate) fn if_not_exists(&mut self) -> bool {
        self.eat_words(&["if", "not", "exists"])
    }

    /// `syntax error at or near` the next token.
    pub(crate) fn syntax_error(&self) -> Error {
        text::near(self.peek(), self.positions, self.text)
    }

    /// A known construct that is not supported, at the next token.
    pub(crate) fn refuse(&self, construct: &str) -> Error {
        let error = Error::unsupported(format!("{construct} is not supported"));
        match self.peek() {
            Some(token) => error.with_position(self.positions.of_location(token.span.start)),
            None => error,
        }
    }

    /// Runs sqlparser at the next token and advances past what it consumed.
    pub(crate) fn sqlparser<T: VisitMut>(
        &mut self,
        parse: impl FnOnce(&mut Parser<'_>) -> Result<T, ParserError>,
    ) -> Result<T> {
        self.sqlparser_until(self.rest().len(), parse)
    }

    /// The same for one list element. Only its tokens are passed, because sqlparser copies its
    /// input.
    pub(crate) fn sqlparser_element<T: VisitMut>(
        &mut self,
        parse: impl Fn(&mut Parser<'_>) -> Result<T, ParserError>,
    ) -> Result<T> {
        self.sqlparser_before(|_| false, parse)
    }

    /// An expression in a column definition. It ends before the constraint NOT NULL, which
    /// sqlparser would read as IS NOT NULL.
    pub(crate) fn column_expression(&mut self) -> Result<sqlparser::ast::Expr> {
        let rest = self.rest();
        let is = |at: usize, wanted: &str| {
            rest.get(at).and_then(word).is_some_and(|word| word == wanted)
        };
        self.sqlparser_before(
            |at| at > 0 && is(at, "not") && is(at + 1, "null") && !is(at - 1, "is"),
            |p| p.parse_expr(),
        )
    }

    /// Parses up to the end of a list element, or up to the first position outside brackets for
    /// which `ends` holds.
    fn sqlparser_before<T: VisitMut>(
        &mut self,
        ends: impl Fn(usize) -> bool,
        parse: impl Fn(&mut Parser<'_>) -> Result<T, ParserError>,
    ) -> Result<T> {
        let mut depth = 0usize;
        let end = self.rest().iter().enumerate().position(|(at, t)| {
            match t.token {
                Token::LParen | Token::LBracket => depth += 1,
                Token::RParen | Token::RBracket if depth > 0 => depth -= 1,
                Token::RParen => return true,
                _ => {}
            }
            depth == 0 && (t.token == Token::Comma || ends(at))
        });
        match end {
            // On failure, parse again with all remaining tokens for an accurate error.
            Some(end) => self.sqlparser_until(end, &parse).or_else(|_| self.sqlparser(parse)),
            None => self.sqlparser(parse),
        }
    }

    fn sqlparser_until<T: VisitMut>(
        &mut self,
        end: usize,
        parse: impl FnOnce(&mut Parser<'_>) -> Result<T, ParserError>,
    ) -> Result<T> {
        let rest = &self.rest()[..end];
        let dialect = PostgresDialect::for_tokens(rest);
        let tokens = ambiguous_queries::wrapped(rest);
        let length = tokens.len();
        let mut parser = Parser::new(&dialect)
            .with_recursion_limit(RECURSION_LIMIT)
            .with_tokens_with_locations(tokens);
        match parse(&mut parser) {
            Ok(mut tree) => {
                if length > end {
                    ambiguous_queries::unwrap_all(&mut tree);
                }
                self.next += end - unconsumed(&parser, length);
                Ok(tree)
            }
            Err(e) => Err(text::parser_error(
                e,
                rest,
                parser.get_current_token(),
                self.positions,
                self.text,
            )),
        }
    }
}

/// How many of the statement's tokens a parser of `length` tokens has left.
fn unconsumed(parser: &Parser<'_>, length: usize) -> usize {
    let left = parser.index()..length;
    let wrappers =
        left.clone().filter(|at| ambiguous_queries::is_marker(&parser.token_at(*at).token));
    left.len() - WRAPPER_TOKENS * wrappers.count()
}

fn word(token: &TokenWithSpan) -> Option<String> {
    match &token.token {
        Token::Word(w) if w.quote_style.is_none() => Some(w.value.to_ascii_lowercase()),
        _ => None,
    }
}

/// Postgres' folding: unquoted names are lower case.
pub fn fold(name: &str, quoted: bool) -> String {
    if quoted { name.to_string() } else { name.to_lowercase() }
}
