//! Encodes small checkpoints for the meta log. `memtable` reads them.

use crate::block::{BlockEpochs, SortedBlock};
use crate::buffer::SealedTable;
use crate::memtable::merge;
use crate::sst::encode::{BlockEncoder, check_schema, encode_schema};
use crate::sst::format::{SectionIndex, put_u32};
use arrow::datatypes::SchemaRef;
use eddyline_protocol::memtable::LoggedBlock;
use eddyline_types::{Epoch, Error, Result, TableId};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The schema of each table's last logged block. Encoding it costs more than encoding a row.
#[derive(Default)]
pub(crate) struct EncodedSchemas(Mutex<BTreeMap<TableId, (SchemaRef, Vec<u8>)>>);

impl EncodedSchemas {
    fn get(&self, table: TableId, schema: &SchemaRef) -> Result<Vec<u8>> {
        let mut known = self.0.lock();
        if known.get(&table).is_none_or(|(last, _)| last != schema) {
            check_schema(schema)?;
            known.insert(table, (schema.clone(), encode_schema(schema)));
        }
        Ok(known[&table].1.clone())
    }

    pub(crate) fn clear(&self) {
        self.0.lock().clear();
    }
}

/// Encodes the tables of a checkpoint.
pub(crate) async fn encode_all(
    tables: Vec<SealedTable>,
    epoch: Epoch,
    schemas: Arc<EncodedSchemas>,
) -> Result<Vec<Arc<LoggedBlock>>> {
    let rows: usize =
        tables.iter().flat_map(|sealed| &sealed.blocks).map(|block| block.len()).sum();
    let work = async move {
        tables
            .into_iter()
            .map(|sealed| encode(sealed.table, epoch, sealed.blocks, &schemas))
            .collect()
    };
    if rows <= MAX_INLINE_ROWS {
        return work.await;
    }
    eddyline_env::spawn::computing(work).await.unwrap_or_else(|error| {
        Err(Error::internal(format!("the encoder of a checkpoint ended: {error}")))
    })
}

/// Encodes a table's buffered blocks as the rows of one checkpoint: the index of a section with one
/// block, then that block.
pub(crate) fn encode(
    table: TableId,
    epoch: Epoch,
    blocks: Vec<Arc<SortedBlock>>,
    schemas: &EncodedSchemas,
) -> Result<Arc<LoggedBlock>> {
    let block = SortedBlock {
        epochs: BlockEpochs::Same(epoch),
        ..Arc::unwrap_or_clone(merge(blocks, false)?)
    };
    let mut body = Vec::new();
    let index = SectionIndex {
        schema: schemas.get(table, block.rows.schema_ref())?,
        blocks: vec![BlockEncoder::new(2)?.encode(&block, &mut body)?],
        first_keys: vec![block.key(0).into()],
        last_keys: vec![block.key(block.len() - 1).into()],
        ..SectionIndex::default()
    }
    .encode();
    let mut bytes = Vec::with_capacity(size_of::<u32>() + index.len() + body.len());
    put_u32(&mut bytes, index.len() as u32);
    bytes.extend_from_slice(&index);
    bytes.extend_from_slice(&body);
    Ok(Arc::new(LoggedBlock { table, epoch, rows: block.len() as u32, bytes }))
}

/// More rows are encoded on another thread, because connections share this one.
const MAX_INLINE_ROWS: usize = 512;
