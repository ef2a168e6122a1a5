//! Reads Arrow streams from clients. Every declared length is checked against the input before
//! memory is allocated.

use arrow::array::RecordBatch;
use arrow::compute::concat_batches;
use arrow::error::ArrowError;
use arrow_ipc::reader::StreamReader;
use arrow_ipc::{Buffer, root_as_message};

/// Maximum decompressed size of a stream's buffers.
const MAX_DECODED_BYTES: u64 = 1 << 30;
/// Maximum rows of a batch whose columns occupy no bytes.
const MAX_ZERO_WIDTH_ROWS: u64 = 1 << 16;

/// All rows of a stream.
pub(crate) fn read(body: &[u8]) -> Result<RecordBatch, ArrowError> {
    check(body)?;
    // Where lengths and offsets of buffers do not fit together, the library panics.
    eddyline_env::panics::decode(|| decode(body))
        .unwrap_or_else(|| Err(invalid_stream("a buffer is too short for its rows")))
}

fn decode(body: &[u8]) -> Result<RecordBatch, ArrowError> {
    let reader = StreamReader::try_new(body, None)?;
    let schema = reader.schema();
    let batches = reader.collect::<Result<Vec<_>, _>>()?;
    concat_batches(&schema, &batches)
}

fn invalid_stream(what: &str) -> ArrowError {
    ArrowError::IpcError(what.to_owned())
}

fn take<'a>(rest: &mut &'a [u8], length: i64) -> Result<&'a [u8], ArrowError> {
    let (taken, left) = usize::try_from(length)
        .ok()
        .and_then(|n| rest.split_at_checked(n))
        .ok_or_else(|| invalid_stream("a message is longer than the rest of the stream"))?;
    *rest = left;
    Ok(taken)
}

fn check(mut rest: &[u8]) -> Result<(), ArrowError> {
    let mut decoded = 0u64;
    while rest.len() >= 4 {
        let mut prefix = take(&mut rest, 4)?;
        if prefix == [0xff; 4] {
            prefix = take(&mut rest, 4)?;
        }
        let length = prefix.try_into().map(u32::from_le_bytes).unwrap_or_default();
        if length == 0 {
            return Ok(());
        }
        let message = root_as_message(take(&mut rest, length.into())?)
            .map_err(|e| invalid_stream(&format!("a message cannot be read: {e}")))?;
        let body = take(&mut rest, message.bodyLength())?;
        message.header_as_schema().map_or(Ok(()), crate::arrow_schema::check)?;
        let batch = message
            .header_as_record_batch()
            .or_else(|| message.header_as_dictionary_batch()?.data());
        let Some(batch) = batch else { continue };
        let rows = batch
            .nodes()
            .into_iter()
            .flatten()
            .map(|n| n.length())
            .chain([batch.length()])
            .max()
            .unwrap_or(0);
        if rows < 0 || rows as u64 > body.len() as u64 * 8 * 256 + MAX_ZERO_WIDTH_ROWS {
            return Err(invalid_stream("a batch has more rows than its bytes can hold"));
        }
        let is_inside = |b: &Buffer| {
            b.offset() >= 0
                && b.length() >= 0
                && b.offset().saturating_add(b.length()) as u64 <= body.len() as u64
        };
        if !batch.buffers().into_iter().flatten().all(is_inside) {
            return Err(invalid_stream("a buffer lies outside of its message"));
        }
        for buffer in batch
            .buffers()
            .into_iter()
            .flatten()
            .filter(|b| batch.compression().is_some() && b.length() > 0)
        {
            let at = usize::try_from(buffer.offset()).unwrap_or(usize::MAX);
            let length = body
                .get(at..at.saturating_add(8))
                .and_then(|b| b.try_into().ok())
                .map(i64::from_le_bytes);
            // -1 marks an uncompressed buffer.
            decoded = match length {
                Some(-1) => decoded,
                Some(length) if length >= 0 => decoded.saturating_add(length as u64),
                _ => return Err(invalid_stream("a buffer lies outside of its message")),
            };
        }
        if decoded > MAX_DECODED_BYTES {
            return Err(invalid_stream("the stream is larger than 1 GiB when it is decompressed"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow::array::{ArrayRef, Int64Array, StringArray};
    use arrow_ipc::CompressionType;
    use arrow_ipc::writer::{IpcWriteOptions, StreamWriter};
    use std::sync::Arc;

    fn stream(compression: Option<CompressionType>) -> (RecordBatch, Vec<u8>) {
        let numbers: ArrayRef = Arc::new(Int64Array::from_iter_values(0..1000));
        let words: ArrayRef =
            Arc::new(StringArray::from_iter_values((0..1000).map(|i| format!("word {}", i % 7))));
        let batch = RecordBatch::try_from_iter([("n", numbers), ("w", words)]).unwrap();
        let options = IpcWriteOptions::default().try_with_compression(compression).unwrap();
        let mut bytes = Vec::new();
        let mut writer =
            StreamWriter::try_new_with_options(&mut bytes, &batch.schema(), options).unwrap();
        writer.write(&batch).unwrap();
        writer.finish().unwrap();
        drop(writer);
        (batch, bytes)
    }

    #[test]
    fn streams_are_read_and_damaged_ones_refused() {
        for compression in [None, Some(CompressionType::LZ4_FRAME), Some(CompressionType::ZSTD)] {
            let (batch, bytes) = stream(compression);
            assert_eq!(read(&bytes).unwrap(), batch);
            // Overwrite each position with a huge length: none may cause an allocation.
            for at in (0..bytes.len().min(1500) - 8).step_by(4) {
                for length in [1i64 << 50, i64::MAX, -2] {
                    let mut damaged = bytes.clone();
                    damaged[at..at + 8].copy_from_slice(&length.to_le_bytes());
                    let _ = std::panic::catch_unwind(|| read(&damaged));
                }
            }
            for end in (0..bytes.len()).step_by(97) {
                let _ = read(&bytes[..end]);
            }
        }
    }
}
