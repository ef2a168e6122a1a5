//! Positions in a text, and syntax errors that give them.

use crate::redaction::may_be_credential;
use eddyline_protocol::connector::options::REDACTED;
use eddyline_types::{Error, SqlState};
use sqlparser::parser::ParserError;
use sqlparser::tokenizer::{Location, Token, TokenWithSpan, TokenizerError};

/// Characters between two indexed ones: a position costs a scan of at most so many, however long
/// its line is.
const STRIDE: usize = 64;

/// Where lines start, to turn the parser's lines and columns into offsets.
#[derive(Debug)]
pub struct TextPositions {
    /// Per line: characters before it.
    lines: Vec<u32>,
    /// The byte offset of every [`STRIDE`]th character.
    marks: Vec<usize>,
    /// The total number of characters.
    chars: u32,
    text: String,
}

impl TextPositions {
    pub fn new(text: &str) -> Self {
        let mut lines = vec![0];
        let mut chars = 0;
        for c in text.chars() {
            chars += 1;
            if c == '\n' {
                lines.push(chars);
            }
        }
        let marks =
            text.char_indices().map(|(byte, _)| byte).chain([text.len()]).step_by(STRIDE).collect();
        TextPositions { lines, marks, chars, text: text.to_string() }
    }

    /// 1-based character position of a line and column.
    pub fn of_location(&self, location: Location) -> u32 {
        self.of_line_column(location.line, location.column)
    }

    /// 1-based character position of a 1-based line and column; past the end: one after the last
    /// character.
    pub(crate) fn of_line_column(&self, line: u64, column: u64) -> u32 {
        let end = self.chars + 1;
        match line.checked_sub(1).and_then(|l| self.lines.get(l as usize)) {
            Some(chars) if column > 0 => (chars + column as u32).min(end),
            _ => end,
        }
    }

    /// Byte offset of a line and column.
    pub fn byte_of(&self, location: Location) -> usize {
        let before = self.of_line_column(location.line, location.column.max(1)) as usize - 1;
        let start = self.marks[before / STRIDE];
        self.text[start..]
            .char_indices()
            .nth(before % STRIDE)
            .map_or(self.text.len(), |(byte, _)| start + byte)
    }

    /// Characters before a byte offset.
    pub(crate) fn chars_before(&self, byte: usize) -> u32 {
        let mark = self.marks.partition_point(|start| *start <= byte) - 1;
        (mark * STRIDE + self.text[self.marks[mark]..byte].chars().count()) as u32
    }
}

/// `syntax error at or near "x"`, or `at end of input` without a token.
pub(crate) fn near(token: Option<&TokenWithSpan>, positions: &TextPositions, text: &str) -> Error {
    match token {
        Some(token) => {
            let start = positions.byte_of(token.span.start);
            let end = positions.byte_of(token.span.end).max(start);
            let is_punctuation = matches!(
                token.token,
                Token::Comma | Token::LParen | Token::RParen | Token::Eq | Token::Period
            );
            let is_keyword = matches!(&token.token, Token::Word(word) if word.keyword != sqlparser::keywords::Keyword::NoKeyword);
            let shown = match text.get(start..end) {
                _ if !is_punctuation && !is_keyword && may_be_credential(text, start) => {
                    REDACTED.to_owned()
                }
                Some(s) if !s.is_empty() => s.to_string(),
                _ => token.token.to_string(),
            };
            Error::user(SqlState::SYNTAX_ERROR, format!("syntax error at or near \"{shown}\""))
                .with_position(positions.of_location(token.span.start))
        }
        None => Error::user(SqlState::SYNTAX_ERROR, "syntax error at end of input")
            .with_position(positions.of_line_column(0, 0)),
    }
}

/// Converts a sqlparser error, using the location at the end of its message.
pub(crate) fn parser_error(
    error: ParserError,
    tokens: &[TokenWithSpan],
    current: &TokenWithSpan,
    positions: &TextPositions,
    text: &str,
) -> Error {
    let message = match error {
        ParserError::RecursionLimitExceeded => return super::too_deep(),
        ParserError::ParserError(m) | ParserError::TokenizerError(m) => m,
    };
    if message.contains("found: EOF") {
        return near(None, positions, text);
    }
    let place = message.rsplit_once(" at Line: ").and_then(|(_, place)| {
        let (line, column) = place.split_once(", Column: ")?;
        Some((line.trim().parse::<u64>().ok()?, column.trim().parse::<u64>().ok()?))
    });
    let token = match place {
        Some((line, column)) => {
            tokens.iter().find(|t| t.span.start.line == line && t.span.start.column == column)
        }
        None => Some(current).filter(|current| current.token != Token::EOF),
    };
    near(token, positions, text)
}

/// An unterminated string or comment, a wrong character.
pub(crate) fn tokenizer_error(
    error: TokenizerError,
    positions: &TextPositions,
    text: &str,
) -> Error {
    let position = positions.of_location(error.location);
    let start = positions.byte_of(error.location);
    let from: String = if may_be_credential(text, start) {
        REDACTED.to_owned()
    } else {
        text[start..].chars().take(20).collect()
    };
    let message = error.message.to_lowercase();
    let primary = if message.contains("unterminated string") {
        format!("unterminated quoted string at or near \"{from}\"")
    } else if message.contains("multi-line comment") {
        format!("unterminated /* comment at or near \"{from}\"")
    } else if message.contains("close delimiter") || message.contains("expected close") {
        format!("unterminated quoted identifier at or near \"{from}\"")
    } else if message.contains("dollar") {
        format!("unterminated dollar-quoted string at or near \"{from}\"")
    } else {
        format!("syntax error at or near \"{from}\"")
    };
    Error::user(SqlState::SYNTAX_ERROR, primary).with_position(position)
}
