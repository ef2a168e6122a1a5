//! Chunks between nodes: Arrow IPC streams of one batch. Weights travel as a last column.

use crate::codec;
use crate::control::DmlChanges;
use arrow::array::{Int64Array, RecordBatch, RecordBatchOptions};
use arrow::buffer::Buffer;
use arrow::datatypes::{DataType, Field, Schema};
use arrow::ipc::reader::StreamDecoder;
use arrow::ipc::writer::StreamWriter;
use eddyline_types::{Chunk, Error, ObjectId, Result};
use std::sync::Arc;

/// Name of the weights column. A clash with a plan's column is harmless, because only its position
/// counts.
const WEIGHTS: &str = "\u{1}weights";

/// Appends a chunk's bytes.
pub fn encode(chunk: &Chunk, out: &mut Vec<u8>) -> Result<()> {
    let batch = match chunk.weights_array() {
        None => chunk.batch().clone(),
        Some(weights) => {
            let schema = chunk.schema();
            let field = Arc::new(Field::new(WEIGHTS, DataType::Int64, false));
            let fields: Vec<_> = schema.fields().iter().cloned().chain([field]).collect();
            let mut columns = chunk.batch().columns().to_vec();
            columns.push(Arc::new(weights.clone()));
            RecordBatch::try_new(
                Arc::new(Schema::new_with_metadata(fields, schema.metadata().clone())),
                columns,
            )?
        }
    };
    let mut writer = StreamWriter::try_new(out, &batch.schema())?;
    let columns = batch
        .columns()
        .iter()
        .map(eddyline_types::numeric::compacted)
        .collect::<Result<Vec<_>>>()?;
    writer.write(&if columns.is_empty() {
        batch
    } else {
        RecordBatch::try_new(batch.schema(), columns)?
    })?;
    Ok(writer.finish()?)
}

/// Reads what [`encode`] wrote. Columns share the buffer.
pub fn decode(bytes: impl Into<Buffer>) -> Result<Chunk> {
    let (mut buffer, mut decoder) = (bytes.into(), StreamDecoder::new());
    let batch = loop {
        if let Some(batch) = decoder.decode(&mut buffer)? {
            break batch;
        }
        if buffer.is_empty() {
            return Err(Error::corruption("a node sent a chunk without rows"));
        }
    };
    let schema = batch.schema();
    if schema.fields().last().is_none_or(|f| f.name() != WEIGHTS) {
        return Ok(Chunk::append_only(batch));
    }
    let mut columns = batch.columns().to_vec();
    let weights = columns.pop().and_then(|c| c.as_any().downcast_ref::<Int64Array>().cloned());
    let weights = weights.ok_or_else(|| Error::corruption("a node sent non-integer weights"))?;
    let fields = schema.fields()[..columns.len()].to_vec();
    let schema = Arc::new(Schema::new_with_metadata(fields, schema.metadata().clone()));
    let options = RecordBatchOptions::new().with_row_count(Some(batch.num_rows()));
    Chunk::new(RecordBatch::try_new_with_options(schema, columns, &options)?, weights)
}

#[derive(serde::Serialize, serde::Deserialize)]
struct EncodedChanges {
    inserts: Vec<Vec<u8>>,
    changes: Vec<Vec<u8>>,
    #[serde(deserialize_with = "crate::codec::since::<15, _, _>")]
    generation: Option<u64>,
    #[serde(deserialize_with = "crate::codec::since::<17, _, _>")]
    watermark: crate::watermark::WatermarkEffect,
    #[serde(deserialize_with = "crate::codec::since::<17, _, _>")]
    warnings: Vec<crate::ErrorRecord>,
    #[serde(
        deserialize_with = "crate::codec::since::<27, _, _>",
        serialize_with = "crate::codec::added_in::<27, _, _>"
    )]
    advisory_locks: Vec<u64>,
    #[serde(
        deserialize_with = "crate::codec::since::<27, _, _>",
        serialize_with = "crate::codec::added_in::<27, _, _>"
    )]
    gate_lead: u64,
}

/// Bytes of the changes of a statement or transaction.
pub fn encode_changes(changes: &[(ObjectId, DmlChanges)]) -> Result<Vec<u8>> {
    let all = |chunks: &[Chunk]| -> Result<Vec<Vec<u8>>> {
        let one = |chunk: &Chunk| {
            let mut bytes = Vec::new();
            encode(chunk, &mut bytes).map(|()| bytes)
        };
        chunks.iter().map(one).collect()
    };
    let parts = changes.iter().map(|(id, c)| {
        Ok((
            *id,
            EncodedChanges {
                inserts: all(&c.inserts)?,
                changes: all(&c.changes)?,
                generation: c.generation,
                watermark: c.watermark.clone(),
                warnings: c.warnings.clone(),
                advisory_locks: c.advisory_locks.clone(),
                gate_lead: c.gate_lead,
            },
        ))
    });
    codec::encode(&parts.collect::<Result<Vec<_>>>()?)
}

/// Reads what [`encode_changes`] wrote.
pub fn decode_changes(bytes: &[u8]) -> Result<Vec<(ObjectId, DmlChanges)>> {
    let parts: Vec<(ObjectId, EncodedChanges)> = codec::decode(bytes)?;
    let all = |chunks: Vec<Vec<u8>>| chunks.into_iter().map(decode).collect::<Result<Vec<_>>>();
    let whole = |parts: EncodedChanges| {
        Ok::<_, Error>(DmlChanges {
            is_asynchronous: false,
            inserts: all(parts.inserts)?,
            changes: all(parts.changes)?,
            generation: parts.generation,
            watermark: parts.watermark,
            warnings: parts.warnings,
            advisory_locks: parts.advisory_locks,
            gate_lead: parts.gate_lead,
        })
    };
    parts.into_iter().map(|(id, parts)| Ok((id, whole(parts)?))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow::array::{ArrayRef, StringArray};

    fn batch(rows: usize) -> RecordBatch {
        let names =
            StringArray::from_iter((0..rows).map(|i| (i % 3 > 0).then(|| format!("row {i}"))));
        let numbers = Int64Array::from_iter_values(0..rows as i64);
        RecordBatch::try_from_iter([
            ("name", Arc::new(names) as ArrayRef),
            ("number", Arc::new(numbers)),
        ])
        .expect("a batch")
    }

    #[test]
    fn chunks_survive_their_bytes() {
        let nameless = RecordBatch::try_new_with_options(
            Arc::new(Schema::empty()),
            vec![],
            &RecordBatchOptions::new().with_row_count(Some(5)),
        );
        for batch in [
            batch(1000),
            batch(1),
            batch(1000).slice(500, 3),
            nameless.expect("rows without columns"),
        ] {
            let weights = Int64Array::from_iter_values(
                (1..=batch.num_rows() as i64).map(|i| if i % 2 == 0 { -i } else { i }),
            );
            for chunk in
                [Chunk::append_only(batch.clone()), Chunk::new(batch, weights).expect("weights")]
            {
                let mut bytes = vec![];
                encode(&chunk, &mut bytes).expect("encodes");
                let read = decode(bytes.clone()).expect("decodes");
                assert_eq!((read.batch(), read.weights()), (chunk.batch(), chunk.weights()));
                bytes.truncate(bytes.len() / 2);
                assert!(decode(bytes).is_err());
            }
        }
        assert!(decode(b"nonsense, and quite a lot of it".to_vec()).is_err());
    }

    #[test]
    fn changes_survive_their_bytes() {
        let changes = DmlChanges::new(vec![Chunk::append_only(batch(3))], vec![]);
        let bytes = encode_changes(&[(ObjectId(7), changes.clone())]).expect("encodes");
        let read = decode_changes(&bytes).expect("decodes");
        assert_eq!(
            (read.len(), read[0].0, read[0].1.inserts[0].batch()),
            (1, ObjectId(7), changes.inserts[0].batch())
        );
    }
}
