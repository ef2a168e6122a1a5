//! Deletion vectors, and the Puffin files that hold them.

use crate::malformed;
use eddyline_types::Result;
use roaring::{RoaringBitmap, RoaringTreemap};
use serde_json::{Value, json};

const FILE_MAGIC: &[u8] = b"PFA1";
const VECTOR_MAGIC: [u8; 4] = [0xd1, 0xd3, 0x39, 0x64];
/// The reserved field `_pos`.
const POSITION_FIELD: i32 = i32::MAX - 2;

/// A blob is its length, the magic number, a 64-bit Roaring bitmap, and a CRC of the last two.
pub(crate) fn read_vector(blob: &[u8]) -> Result<RoaringBitmap> {
    let checked = blob
        .get(4..)
        .and_then(<[u8]>::split_last_chunk)
        .filter(|(body, crc)| crc32fast::hash(body).to_be_bytes() == **crc);
    let bitmap = checked
        .and_then(|(body, _)| body.strip_prefix(&VECTOR_MAGIC))
        .ok_or_else(|| malformed("a deletion vector is damaged"))?;
    let positions = RoaringTreemap::deserialize_from(bitmap).map_err(malformed)?;
    Ok(positions
        .bitmaps()
        .find(|(high, _)| *high == 0)
        .map(|(_, low)| low.clone())
        .unwrap_or_default())
}

pub(crate) struct PuffinWriter {
    bytes: Vec<u8>,
    blobs: Vec<Value>,
}

impl PuffinWriter {
    pub fn new() -> Self {
        PuffinWriter { bytes: FILE_MAGIC.to_vec(), blobs: Vec::new() }
    }

    /// Returns the offset and length of the blob.
    pub fn add_vector(&mut self, data_file: &str, positions: &RoaringBitmap) -> Result<(i64, i64)> {
        let mut body = VECTOR_MAGIC.to_vec();
        RoaringTreemap::from_bitmaps([(0, positions.clone())])
            .serialize_into(&mut body)
            .map_err(malformed)?;
        let offset = self.bytes.len();
        self.bytes.extend(
            [&(body.len() as u32).to_be_bytes(), &body[..], &crc32fast::hash(&body).to_be_bytes()]
                .concat(),
        );
        let length = self.bytes.len() - offset;
        self.blobs.push(json!({
            "type": "deletion-vector-v1", "fields": [POSITION_FIELD], "snapshot-id": -1, "sequence-number": -1, "offset": offset, "length": length,
            "properties": {"referenced-data-file": data_file, "cardinality": positions.len().to_string()},
        }));
        Ok((offset as i64, length as i64))
    }

    pub fn finish(self) -> Vec<u8> {
        let footer =
            json!({"blobs": self.blobs, "properties": {"created-by": "Eddyline"}}).to_string();
        [
            &self.bytes,
            FILE_MAGIC,
            footer.as_bytes(),
            &(footer.len() as u32).to_le_bytes(),
            &[0; 4],
            FILE_MAGIC,
        ]
        .concat()
    }
}
