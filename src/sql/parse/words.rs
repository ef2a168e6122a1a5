//! The words of a text, outside of its string constants and comments.

/// The words of a text in lower case, each with whether a parenthesis follows.
pub(crate) struct SqlWords<'a> {
    pub text: &'a str,
    /// Bytes before the next word.
    pub at: usize,
}

impl Iterator for SqlWords<'_> {
    type Item = (String, bool);

    fn next(&mut self) -> Option<(String, bool)> {
        let bytes = self.text.as_bytes();
        while self.at < bytes.len() {
            let rest = &self.text[self.at..];
            match bytes[self.at] {
                b'\'' => self.at += quoted(rest, '\''),
                b'-' if rest.starts_with("--") => self.at += rest.find('\n').unwrap_or(rest.len()),
                b'/' if rest.starts_with("/*") => self.at += comment(rest.as_bytes()),
                b'"' => {
                    let length = quoted(rest, '"');
                    self.at += length;
                    return Some((rest[1..length.saturating_sub(1).max(1)].to_lowercase(), false));
                }
                c if c.is_ascii_alphabetic() || c == b'_' => {
                    let end = rest
                        .find(|c: char| !(c.is_alphanumeric() || c == '_' || c == '$'))
                        .unwrap_or(rest.len());
                    self.at += end;
                    return Some((
                        rest[..end].to_lowercase(),
                        self.text[self.at..].trim_start().starts_with('('),
                    ));
                }
                _ => self.at += rest.chars().next().map_or(1, char::len_utf8),
            }
        }
        None
    }
}

/// Bytes of a block comment. Comments nest.
fn comment(text: &[u8]) -> usize {
    let (mut depth, mut at) = (1, 2);
    while depth > 0 && at < text.len() {
        (depth, at) = match text[at..] {
            [b'/', b'*', ..] => (depth + 1, at + 2),
            [b'*', b'/', ..] => (depth - 1, at + 2),
            _ => (depth, at + 1),
        };
    }
    at
}

/// Bytes of a quoted piece, both quotes included.
fn quoted(rest: &str, quote: char) -> usize {
    rest[1..].find(quote).map_or(rest.len(), |i| i + 2)
}
