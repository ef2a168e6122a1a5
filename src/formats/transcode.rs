//! Decompression (gzip, zstd), character set conversion and line ending detection, all chosen from
//! a file's first bytes.

pub use encoding_rs::Encoding as Charset;

use eddyline_types::{Error, Result, SqlState};
use encoding_rs::{DecoderResult, UTF_8, UTF_16BE, UTF_16LE};
use flate2::write::MultiGzDecoder;
use std::io::Write;
use zstd::stream::raw::Operation;

/// The UTF-8 byte order mark.
pub const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";
/// Approximate bytes decompressed per step.
const STEP_BYTES: usize = 128 << 10;

/// Magic numbers of binary formats, each with a description and a hint.
const SIGNATURES: [(&[u8], &str, &str); 9] = [
    (b"PAR1\x15", "a Parquet file", "Use ENCODE PARQUET."),
    (b"Obj\x01", "an Avro container file", "Use ENCODE AVRO."),
    (
        b"PK\x03\x04",
        "a ZIP archive or an Excel workbook",
        "Unpack it, or load it with ENCODE XLSX or as an upload.",
    ),
    (b"\xd0\xcf\x11\xe0", "an Excel workbook", "Load it with ENCODE XLSX or as an upload."),
    (b"BZh91AY", "compressed with bzip2", "Use gzip or zstd."),
    (b"\xfd7zXZ\0", "compressed with xz", "Use gzip or zstd."),
    (b"\x04\x22\x4d\x18", "compressed with LZ4", "Use gzip or zstd."),
    (b"\xff\xfe\0\0", "in UTF-32", "Save it as UTF-8."),
    (b"\0\0\xfe\xff", "in UTF-32", "Save it as UTF-8."),
];

/// Rejects a known binary format and names it.
pub fn check_is_text(head: &[u8]) -> Result<()> {
    let tar = head
        .get(257..263)
        .filter(|magic| *magic == b"ustar\0" || *magic == b"ustar " && head[99] == 0);
    let known = SIGNATURES
        .iter()
        .find(|(magic, ..)| head.starts_with(magic))
        .map(|(_, what, hint)| (*what, *hint));
    match known.or(tar.map(|_| ("a tar archive", "Unpack it."))) {
        Some((what, hint)) => {
            Err(Error::user(SqlState::DATA_EXCEPTION, format!("the file is {what}"))
                .with_hint(hint))
        }
        None => Ok(()),
    }
}

/// The byte that ends lines: CR if the first line ends with that alone. Line breaks between two
/// `quote`s do not count.
pub fn newline(head: &[u8], quote: Option<u8>) -> u8 {
    let mut is_quoted = false;
    let end = head.iter().position(|byte| {
        is_quoted ^= Some(*byte) == quote;
        !is_quoted && matches!(byte, b'\r' | b'\n')
    });
    let rest = &head[end.unwrap_or(head.len())..];
    let returns = rest.iter().take_while(|byte| **byte == b'\r').count();
    if returns > 0 && rest.get(returns).is_some_and(|next| *next != b'\n') { b'\r' } else { b'\n' }
}

/// A character set by one of its usual names, such as `latin1`, `win1252` or `shift_jis`.
pub fn charset(name: &str) -> Option<&'static Charset> {
    let name = name.to_ascii_lowercase();
    let windows = name
        .strip_prefix("win")
        .filter(|number| number.parse::<u16>().is_ok())
        .map(|number| format!("windows-{number}"));
    let name = windows.unwrap_or(name).replace("utf16", "utf-16").replace("latin-1", "latin1");
    Charset::for_label_no_replacement(name.as_bytes())
}

/// `None` for UTF-8. A byte order mark overrides the stated character set.
fn charset_of(head: &[u8], stated: Option<&'static Charset>) -> Option<&'static Charset> {
    let unmarked = match head {
        [1..=255, 0, 1..=255, 0, ..] => Some(UTF_16LE),
        [0, 1..=255, 0, 1..=255, ..] => Some(UTF_16BE),
        _ => None,
    };
    Charset::for_bom(head)
        .map(|(charset, _)| charset)
        .or(stated)
        .or(unmarked)
        .filter(|charset| *charset != UTF_8)
}

enum Decompressor {
    Gzip(Box<MultiGzDecoder<Vec<u8>>>),
    /// `true`: between two frames.
    Zstd(zstd::stream::raw::Decoder<'static>, bool),
}

impl Decompressor {
    fn of(head: &[u8]) -> Result<Option<Self>> {
        Ok(match head {
            [0x1f, 0x8b, ..] => Some(Decompressor::Gzip(Box::new(MultiGzDecoder::new(Vec::new())))),
            // A frame, or a skippable one.
            [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => {
                Some(Decompressor::Zstd(zstd::stream::raw::Decoder::new().map_err(damaged)?, false))
            }
            _ => None,
        })
    }

    /// Consumes some input, and returns how much.
    fn step(&mut self, input: &[u8], out: &mut Vec<u8>) -> std::io::Result<usize> {
        match self {
            Decompressor::Gzip(decoder) => {
                let read = if input.is_empty() {
                    decoder.flush().map(|()| 0)
                } else {
                    decoder.write(input)
                }?;
                out.append(decoder.get_mut());
                Ok(read)
            }
            Decompressor::Zstd(decoder, is_complete) => {
                let start = out.len();
                out.resize(start + STEP_BYTES, 0);
                let status = decoder.run_on_buffers(input, &mut out[start..]);
                out.truncate(start + status.as_ref().map_or(0, |status| status.bytes_written));
                let status = status?;
                if status.bytes_read + status.bytes_written > 0 {
                    *is_complete = status.remaining == 0;
                }
                Ok(status.bytes_read)
            }
        }
    }

    fn is_complete(&mut self) -> bool {
        match self {
            Decompressor::Gzip(decoder) => decoder.try_finish().is_ok(),
            Decompressor::Zstd(_, is_complete) => *is_complete,
        }
    }
}

/// Whether a file that starts with these bytes is gzip or zstd.
pub fn is_compressed(head: &[u8]) -> bool {
    matches!(Decompressor::of(head), Ok(Some(_)))
}

fn damaged(why: impl std::fmt::Display) -> Error {
    Error::user(SqlState::DATA_EXCEPTION, format!("the compressed data is damaged: {why}"))
}

/// The error for data above the decompression limit.
pub fn too_large(limit: u64) -> Error {
    Error::user(
        SqlState::LIMIT_EXCEEDED,
        format!("the data is larger than {limit} bytes when it is decompressed"),
    )
}

/// Turns the bytes of a file into UTF-8, a bounded piece at a time.
pub struct Transcoder {
    inflater: Option<Decompressor>,
    stated: Option<&'static Charset>,
    /// `None` until the first bytes are known; then `Some(None)` for UTF-8.
    decoder: Option<Option<encoding_rs::Decoder>>,
    inflated: Vec<u8>,
}

impl Transcoder {
    /// For a file that starts with `head`. `None`: it is UTF-8 already.
    pub fn new(head: &[u8], stated: Option<&'static Charset>) -> Result<Option<Self>> {
        check_is_text(head)?;
        let inflater = Decompressor::of(head)?;
        let is_needed = inflater.is_some() || charset_of(head, stated).is_some();
        Ok(is_needed.then_some(Transcoder {
            inflater,
            stated,
            decoder: None,
            inflated: Vec::new(),
        }))
    }

    /// Consumes some input, appends its text, and returns how much it consumed.
    pub fn step(&mut self, input: &[u8], out: &mut Vec<u8>) -> Result<usize> {
        let read = match &mut self.inflater {
            Some(inflater) => inflater.step(input, &mut self.inflated).map_err(damaged)?,
            None => {
                self.inflated.extend_from_slice(&input[..input.len().min(STEP_BYTES)]);
                input.len().min(STEP_BYTES)
            }
        };
        if read == 0 && !input.is_empty() && self.inflated.is_empty() {
            return Err(damaged("other bytes follow it"));
        }
        if self.decoder.is_some() || self.inflated.len() >= 4 {
            self.decode(false, out);
        }
        Ok(read)
    }

    /// Appends the rest of the text. `false`: the compressed data ends too early, or its checksum
    /// is wrong.
    pub fn finish(&mut self, out: &mut Vec<u8>) -> Result<bool> {
        while let Some(inflater) = &mut self.inflater {
            let before = self.inflated.len();
            inflater.step(&[], &mut self.inflated).map_err(damaged)?;
            if self.inflated.len() == before {
                break;
            }
        }
        self.decode(true, out);
        Ok(self.inflater.as_mut().is_none_or(Decompressor::is_complete))
    }

    fn decode(&mut self, last: bool, out: &mut Vec<u8>) {
        let decoder = self.decoder.get_or_insert_with(|| {
            charset_of(&self.inflated, self.stated).map(Charset::new_decoder_with_bom_removal)
        });
        let Some(decoder) = decoder else { return out.append(&mut self.inflated) };
        let mut input = &self.inflated[..];
        loop {
            let start = out.len();
            out.resize(start + 3 * input.len().min(4096) + 16, 0);
            let (result, read, written) =
                decoder.decode_to_utf8_without_replacement(input, &mut out[start..], last);
            out.truncate(start + written);
            input = &input[read..];
            match result {
                DecoderResult::InputEmpty => break,
                // This byte is invalid in UTF-8, so only its record is rejected.
                DecoderResult::Malformed(..) => out.push(0xff),
                DecoderResult::OutputFull => {}
            }
        }
        self.inflated.clear();
    }
}

/// The error of [`Transcoder::finish`].
pub fn truncated() -> Error {
    damaged("it ends too early, or its checksum is wrong")
}

/// A whole text as UTF-8 without a byte order mark, of at most `limit` bytes.
pub fn to_utf8<'a>(
    bytes: &'a [u8],
    stated: Option<&'static Charset>,
    limit: u64,
) -> Result<std::borrow::Cow<'a, [u8]>> {
    let Some(mut transcoder) = Transcoder::new(bytes, stated)? else {
        return Ok(bytes.strip_prefix(BYTE_ORDER_MARK).unwrap_or(bytes).into());
    };
    let (mut rest, mut out) = (bytes, Vec::new());
    while !rest.is_empty() {
        rest = &rest[transcoder.step(rest, &mut out)?..];
        if out.len() as u64 > limit {
            return Err(too_large(limit));
        }
    }
    if !transcoder.finish(&mut out)? {
        return Err(truncated());
    }
    out.drain(..if out.starts_with(BYTE_ORDER_MARK) { BYTE_ORDER_MARK.len() } else { 0 });
    Ok(out.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn gzip(bytes: &[u8]) -> Vec<u8> {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(bytes).unwrap();
        encoder.finish().unwrap()
    }

    #[test]
    fn every_wrapping_gives_the_same_text() {
        let text = "id,name\n1,é😀\n".repeat(30_000);
        let little: Vec<u8> =
            format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        let big: Vec<u8> = text.encode_utf16().flat_map(u16::to_be_bytes).collect();
        let (a, b) = text.as_bytes().split_at(1001);
        let zstd = |bytes: &[u8]| zstd::encode_all(bytes, 1).unwrap();
        for bytes in
            [gzip(&little), [gzip(a), gzip(b)].concat(), [zstd(a), zstd(b)].concat(), little, big]
        {
            assert!(to_utf8(&bytes, None, u64::MAX).unwrap() == text.as_bytes());
        }
        assert_eq!(to_utf8(b"caf\xe9 \x80", charset("WIN1252"), 100).unwrap(), "café €".as_bytes());
    }

    #[test]
    fn damage_and_bombs_are_refused() {
        let text = "0123456789\n".repeat(100_000);
        for whole in [gzip(text.as_bytes()), zstd::encode_all(text.as_bytes(), 1).unwrap()] {
            assert!(
                to_utf8(&whole[..whole.len() - 3], None, u64::MAX)
                    .unwrap_err()
                    .message()
                    .contains("damaged")
            );
            assert!(
                to_utf8(&[&whole[..], b"trailing bytes"].concat(), None, u64::MAX)
                    .unwrap_err()
                    .message()
                    .contains("damaged")
            );
            assert_eq!(
                to_utf8(&whole, None, 500_000).unwrap_err().sqlstate(),
                SqlState::LIMIT_EXCEEDED
            );
        }
        assert!(to_utf8(b"PK\x03\x04", None, 9).unwrap_err().message().contains("ZIP"));
    }

    #[test]
    fn the_first_line_tells_how_lines_end() {
        for (text, wanted) in [
            ("a\rb", b'\r'),
            ("a\r\nb\r", b'\n'),
            ("a\r\r\nb", b'\n'),
            ("\"a\rb\"\nc", b'\n'),
            ("a\r", b'\n'),
        ] {
            assert_eq!(newline(text.as_bytes(), Some(b'"')), wanted, "{text:?}");
        }
    }
}
