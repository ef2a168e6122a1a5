//! The binary form to text, as Postgres prints it.

use super::{Json, JsonKind};

/// The text of a value.
pub fn text(json: Json<'_>) -> String {
    let mut out = Vec::new();
    write(json, &mut out);
    String::from_utf8(out).unwrap_or_default()
}

/// Appends the text of a value: a blank behind each comma and colon.
pub fn write(json: Json<'_>, out: &mut Vec<u8>) {
    match json.kind() {
        JsonKind::Null => out.extend_from_slice(b"null"),
        JsonKind::False => out.extend_from_slice(b"false"),
        JsonKind::True => out.extend_from_slice(b"true"),
        JsonKind::Number => out.extend_from_slice(json.text().as_bytes()),
        JsonKind::String => write_string(json.text(), out),
        JsonKind::Array => {
            out.push(b'[');
            for (i, element) in json.elements().enumerate() {
                if i > 0 {
                    out.extend_from_slice(b", ");
                }
                write(element, out);
            }
            out.push(b']');
        }
        JsonKind::Object => {
            out.push(b'{');
            for (i, (key, value)) in json.fields().enumerate() {
                if i > 0 {
                    out.extend_from_slice(b", ");
                }
                write_string(key, out);
                out.extend_from_slice(b": ");
                write(value, out);
            }
            out.push(b'}');
        }
    }
}

/// Appends the text of a value over several lines, four blanks a level: `jsonb_pretty`.
pub fn write_pretty(json: Json<'_>, level: usize, out: &mut Vec<u8>) {
    let line = |level: usize, out: &mut Vec<u8>| {
        out.push(b'\n');
        out.extend(std::iter::repeat_n(b' ', level * 4));
    };
    let (open, close) = match json.kind() {
        JsonKind::Array => (b'[', b']'),
        JsonKind::Object => (b'{', b'}'),
        _ => return write(json, out),
    };
    out.push(open);
    let mut first = true;
    let mut next = |out: &mut Vec<u8>| {
        if !std::mem::take(&mut first) {
            out.push(b',');
        }
        line(level + 1, out);
    };
    for element in json.elements() {
        next(out);
        write_pretty(element, level + 1, out);
    }
    for (key, value) in json.fields() {
        next(out);
        write_string(key, out);
        out.extend_from_slice(b": ");
        write_pretty(value, level + 1, out);
    }
    line(level, out);
    out.push(close);
}

/// Appends a string in quotes.
pub fn write_string(text: &str, out: &mut Vec<u8>) {
    const HEX: &[u8; 16] = b"0123456789abcdef";
    out.push(b'"');
    let mut start = 0;
    for (at, byte) in text.bytes().enumerate() {
        let escaped = match byte {
            b'"' | b'\\' => byte,
            0x08 => b'b',
            0x0c => b'f',
            b'\n' => b'n',
            b'\r' => b'r',
            b'\t' => b't',
            0..=0x1f => b'u',
            _ => continue,
        };
        out.extend_from_slice(&text.as_bytes()[start..at]);
        out.extend_from_slice(&[b'\\', escaped]);
        if escaped == b'u' {
            out.extend_from_slice(&[
                b'0',
                b'0',
                HEX[usize::from(byte >> 4)],
                HEX[usize::from(byte & 15)],
            ]);
        }
        start = at + 1;
    }
    out.extend_from_slice(&text.as_bytes()[start..]);
    out.push(b'"');
}
