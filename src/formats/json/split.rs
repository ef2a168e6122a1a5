//! Where the records of a JSON file end: at each line, or at each object of an array or of an
//! indented file.

/// How a file holds its records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JsonLayout {
    /// One per line, which ends with this byte.
    Lines(u8),
    /// Objects over any number of lines, with or without an array around them.
    Values,
}

impl JsonLayout {
    /// Detects the layout from the start of a file.
    pub fn of(head: &[u8]) -> JsonLayout {
        let text = head.trim_ascii_start();
        let newline = crate::transcode::newline(head, None);
        let is_array = text.strip_prefix(b"[").is_some_and(|rest| {
            matches!(rest.trim_ascii_start().first(), Some(b'{' | b']') | None)
        });
        let first_line = text.split(|byte| *byte == newline).next().unwrap_or_default();
        let is_valid = |value: &[u8]| {
            super::text(value).is_ok_and(|text| crate::Datum::parse_json(text).is_ok())
        };
        let spans_lines = text.starts_with(b"{")
            && value_end(text).is_some_and(|end| end > first_line.len() && is_valid(&text[..end]));
        if is_array || spans_lines || first_line.trim_ascii() == b"{" {
            JsonLayout::Values
        } else {
            JsonLayout::Lines(newline)
        }
    }
}

/// The length of the leading separators.
pub fn separators(text: &[u8]) -> usize {
    text.iter()
        .take_while(|byte| byte.is_ascii_whitespace() || matches!(byte, b',' | b'[' | b']'))
        .count()
}

/// The length of the value at the start of a text, found by its brackets. `None`: it does not end
/// there.
///
/// The value may be malformed. A line break inside a string ends it, so that one missing quote does
/// not cost the rest of the file.
pub fn value_end(text: &[u8]) -> Option<usize> {
    let (mut depth, mut in_string, mut at) = (0usize, false, 0);
    while let Some(byte) = text.get(at) {
        match byte {
            b'\n' if in_string => return Some(at),
            b'\\' if in_string => at += 1,
            b'"' => in_string = !in_string,
            _ if in_string => {}
            b'{' | b'[' => depth += 1,
            b',' | b'\n' | b']' if depth == 0 => return Some(at.max(1)),
            b'}' | b']' if depth <= 1 => return Some(at + 1),
            b'}' | b']' => depth -= 1,
            _ => {}
        }
        at += 1;
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_start_of_a_file_tells_its_layout() {
        for text in [
            "[{\"a\":1}]",
            " [\n {\"a\":1}",
            "[]",
            "{\n \"a\": 1\n}\n{",
            "{ \"a\": 1,\n  \"b\": 2 }",
        ] {
            assert_eq!(JsonLayout::of(text.as_bytes()), JsonLayout::Values, "{text}");
        }
        for text in ["{\"a\":1}\n{\"a\":2}", "[1,2]\n{\"a\":1}", "{\"a\":\n{\"a\":1}\n", ""] {
            assert_eq!(JsonLayout::of(text.as_bytes()), JsonLayout::Lines(b'\n'), "{text}");
        }
        assert_eq!(JsonLayout::of(b"{\"a\":1}\r{\"a\":2}\r"), JsonLayout::Lines(b'\r'));
    }

    #[test]
    fn values_end_at_their_bracket() {
        assert_eq!(value_end(br#"{"a":"}\"","b":[{}]},{"#), Some(20));
        assert_eq!(value_end(b"12,{}"), Some(2));
        assert_eq!(value_end(b"{\"a\":\"open\n{}"), Some(10));
        assert_eq!(value_end(b"{\"a\":[1]"), None);
    }
}
