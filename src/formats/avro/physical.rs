//! Whole container files of physical values, for formats that have their own logical types.

use super::AvroSchema;
use super::container::{AvroContainer, MAGIC};
use super::read::{cut, take};
use super::schema::{AvroKind, AvroType};
use super::write::{put_bytes, put_integer};
use crate::logical::LogicalAnnotation;
use crate::{Datum, SchemaSource};
use eddyline_types::{Error, Result};
use serde_json::Value;
use std::io::Read;

const MAX_DECOMPRESSED_BYTES: u64 = 1 << 30;

fn strip(of: &mut AvroType) {
    of.logical = LogicalAnnotation::Plain;
    match &mut of.kind {
        AvroKind::Array(part) | AvroKind::Map(part) => strip(part),
        AvroKind::Union(branches) => branches.iter_mut().for_each(strip),
        _ => {}
    }
}

impl AvroSchema {
    /// A record's schema without its logical types.
    pub fn physical(json: &Value) -> Result<Self> {
        Self::parse(&SchemaSource::new("AVRO", json.to_string())).map(Self::stripped)
    }

    fn stripped(mut self) -> Self {
        self.records
            .iter_mut()
            .flat_map(|record| &mut record.fields)
            .for_each(|field| strip(&mut field.of));
        self
    }
}

/// Calls `each` with the records of a file.
pub fn read_container(file: &[u8], each: &mut dyn FnMut(&Datum<'_>) -> Result<()>) -> Result<()> {
    let container = AvroContainer::open(file, &[])?.ok_or_else(cut)?;
    let schema = container.reader.schema().clone().stripped();
    let mut blocks = &file[container.header_bytes..];
    let mut room = MAX_DECOMPRESSED_BYTES;
    while !blocks.is_empty() {
        let length = AvroContainer::block_bytes(blocks)? as usize;
        let (count, records) = container.records(take(&mut blocks, length)?, room)?;
        room -= records.len() as u64;
        let mut rest = records.as_slice();
        (0..count).try_for_each(|_| each(&schema.read(&mut rest)?))?;
    }
    Ok(())
}

/// A file of one compressed block, with further entries in its header.
pub fn write_container(
    schema: &Value,
    header: &[(&str, String)],
    records: &[Datum<'_>],
) -> Result<Vec<u8>> {
    let own = [("avro.schema", schema.to_string()), ("avro.codec", "deflate".to_owned())];
    let marker = [(); 2].map(|()| eddyline_env::random::next_u64().to_le_bytes()).concat();
    let mut file = MAGIC.to_vec();
    put_integer((own.len() + header.len()) as i64, &mut file);
    own.iter()
        .chain(header)
        .flat_map(|(name, value)| [name, value.as_str()])
        .for_each(|text| put_bytes(text.as_bytes(), &mut file));
    file.push(0);
    file.extend(&marker);
    if !records.is_empty() {
        let writer = AvroSchema::physical(schema)?;
        let (mut plain, mut block) = (Vec::new(), Vec::new());
        records.iter().try_for_each(|record| writer.write(record, &mut plain))?;
        let compressed =
            flate2::bufread::DeflateEncoder::new(plain.as_slice(), flate2::Compression::fast())
                .read_to_end(&mut block);
        compressed
            .map_err(|error| Error::internal(format!("cannot compress an Avro block: {error}")))?;
        put_integer(records.len() as i64, &mut file);
        put_bytes(&block, &mut file);
        file.extend(marker);
    }
    Ok(file)
}
