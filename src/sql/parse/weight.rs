//! Estimates the memory for parsing and planning in advance. It depends on the token count more
//! than on the text's length.

use super::StatementTree;
use crate::statement::ParsedStatement;

/// Bytes for each word, number or sign while a text is parsed: its token and its place in the tree.
const PARSED: usize = 512;
/// The same while one statement is planned: expressions, their casts, and copies of both.
const PLANNED: usize = 2048;

/// Bytes that planning a statement takes at most, roughly.
pub fn of_parsed(parsed: &ParsedStatement) -> usize {
    match &parsed.tree {
        StatementTree::Rows(_) => 3 * parsed.text.len(),
        StatementTree::ParameterRows(tree) => 128 * tree.rows * tree.width,
        _ => 4 * parsed.text.len() + PLANNED * tokens(&parsed.text),
    }
}

/// Bytes that parsing a text takes at most, roughly.
pub fn of_text(text: &str) -> usize {
    4 * text.len() + PARSED * tokens(text)
}

/// A parameter counts once with its cast and its comma.
fn tokens(text: &str) -> usize {
    let (mut tokens, mut is_quoted, mut in_word) = (0, false, false);
    let mut in_parameter = false;
    for byte in text.bytes() {
        let is_part = byte.is_ascii_alphanumeric() || byte == b'_' || byte >= 128;
        match byte {
            b'\'' => is_quoted = !is_quoted,
            _ if in_parameter && (is_part || matches!(byte, b':' | b',')) => {}
            _ if is_quoted || byte.is_ascii_whitespace() || (is_part && in_word) => {}
            _ => tokens += 1,
        }
        in_word = is_part;
        in_parameter = byte == b'$' || in_parameter && (is_part || byte == b':');
    }
    tokens
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_weigh_more_than_long_texts() {
        assert_eq!(tokens("SELECT a_1, 'it''s, (a) long text' FROM t WHERE b>=12.5"), 12);
        assert_eq!(tokens(&format!("SELECT 1{}", ",1".repeat(1000))), 2002);
        assert_eq!(tokens("($10, $11::int,$12) AND a"), 7);
    }
}
