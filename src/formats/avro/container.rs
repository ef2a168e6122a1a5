//! Avro's object container files: a header with the schema, then blocks of records, each followed
//! by the file's marker.

use super::read::{bytes, cut, integer, malformed, take};
use super::{AvroReader, AvroSchema};
use crate::SchemaSource;
use crate::transcode::{check_is_text, too_large};
use eddyline_types::ErrorCause;
use eddyline_types::{Error, Result, SqlState};
use std::io::Read;

pub(super) const MAGIC: &[u8] = b"Obj\x01";
const MARKER_BYTES: usize = 16;
/// The maximum size of a block header: its count and its size.
pub const BLOCK_HEAD_BYTES: usize = 20;
const CODECS: [&str; 4] = ["null", "deflate", "snappy", "zstandard"];

/// A parsed container header.
pub struct AvroContainer {
    /// Reads the records.
    pub reader: AvroReader,
    /// The header's length.
    pub header_bytes: usize,
    codec: &'static str,
    marker: Vec<u8>,
}

impl AvroContainer {
    /// Reads the start of a file. `None`: the header is longer than `head`.
    pub fn open(head: &[u8], columns: &[Option<String>]) -> Result<Option<Self>> {
        let Some(mut rest) = head.strip_prefix(MAGIC) else {
            check_is_text(head)?;
            return Err(Error::user(
                SqlState::DATA_EXCEPTION,
                "the file is not an Avro container file",
            ));
        };
        let (schema, codec, marker) = match metadata(&mut rest) {
            Err(error) if error.is_caused_by(ErrorCause::EndOfInput) => return Ok(None),
            other => other?,
        };
        let codec =
            CODECS.into_iter().find(|known| known.as_bytes() == codec).ok_or_else(|| {
                Error::unsupported(format!(
                    "the Avro codec \"{}\" is not supported",
                    crate::convert::shown(codec)
                ))
                .with_hint("Use deflate, snappy or zstandard.")
            })?;
        let reader =
            AvroReader::new(AvroSchema::parse(&SchemaSource::new("AVRO", schema))?, columns);
        Ok(Some(AvroContainer {
            reader,
            header_bytes: head.len() - rest.len(),
            codec,
            marker: marker.to_vec(),
        }))
    }

    /// The length of the block that starts with these bytes.
    pub fn block_bytes(mut head: &[u8]) -> Result<u64> {
        let before = head.len();
        let size = integer(&mut head).and_then(|_| integer(&mut head))?;
        Ok(u64::try_from(size).map_err(|_| malformed("a length is negative"))?
            + (before - head.len() + MARKER_BYTES) as u64)
    }

    /// Decompresses a block to at most `limit` bytes. Returns its record count and data.
    pub fn records(&self, mut block: &[u8], limit: u64) -> Result<(u64, Vec<u8>)> {
        let count =
            u64::try_from(integer(&mut block)?).map_err(|_| malformed("a count is negative"))?;
        let data = bytes(&mut block)?;
        if block != self.marker {
            return Err(malformed("a block does not end with the file's marker"));
        }
        let damaged = |why: &dyn std::fmt::Display| {
            malformed(&format!("a block cannot be decompressed: {why}"))
        };
        let mut records = Vec::new();
        let read = match self.codec {
            "deflate" => {
                flate2::bufread::DeflateDecoder::new(data).take(limit + 1).read_to_end(&mut records)
            }
            "zstandard" => zstd::Decoder::with_buffer(data)
                .and_then(|decoder| decoder.take(limit + 1).read_to_end(&mut records)),
            "snappy" => {
                let (data, checksum) = data.split_last_chunk::<4>().ok_or_else(cut)?;
                if snap::raw::decompress_len(data).map_err(|error| damaged(&error))? as u64 > limit
                {
                    return Err(too_large(limit));
                }
                records = snap::raw::Decoder::new()
                    .decompress_vec(data)
                    .map_err(|error| damaged(&error))?;
                if crc32fast::hash(&records) != u32::from_be_bytes(*checksum) {
                    return Err(damaged(&"its checksum is wrong"));
                }
                Ok(0)
            }
            _ => data.take(limit + 1).read_to_end(&mut records),
        };
        read.map_err(|error| damaged(&error))?;
        if records.len() as u64 > limit {
            return Err(too_large(limit));
        }
        // Records can have zero size, so their count must be bounded.
        if count > records.len() as u64 + (1 << 20) {
            Err(malformed("a block has more records than bytes"))
        } else {
            Ok((count, records))
        }
    }
}

/// Consumes the header's map and marker, and returns the schema, the codec and the marker.
fn metadata<'a>(rest: &mut &'a [u8]) -> Result<(&'a [u8], &'a [u8], &'a [u8])> {
    let (mut schema, mut codec): (&[u8], &[u8]) = (b"", b"null");
    loop {
        let count = integer(rest)?;
        if count == 0 {
            return Ok((schema, codec, take(rest, MARKER_BYTES)?));
        }
        if count < 0 {
            integer(rest)?;
        }
        for _ in 0..count.unsigned_abs() {
            match (bytes(rest)?, bytes(rest)?) {
                (b"avro.schema", value) => schema = value,
                (b"avro.codec", value) => codec = value,
                _ => {}
            }
        }
    }
}
