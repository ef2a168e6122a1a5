//! Reads a sink's target back, for `VERIFY SINK`.
//!
//! Keys and values are compared in the target's own form, so a conversion that the sink makes is no
//! difference.

use crate::access::AccessPolicy;
use arrow::array::{Array, ArrayRef, RecordBatch, new_null_array};
use arrow::datatypes::{Schema, SchemaRef};
use async_trait::async_trait;
use eddyline_formats::message::with_trimmed_numbers;
use eddyline_protocol::ConnectorSpec;
use eddyline_protocol::plan::SinkMode;
use eddyline_types::value_parse::parse_column;
use eddyline_types::value_text::TextColumn;
use eddyline_types::{Error, ObjectId, Result};
use std::sync::Arc;
use xxhash_rust::xxh3::{Xxh3Default, xxh3_128};

/// What is needed to read a target.
#[derive(Clone)]
pub struct TargetParams {
    /// The sink.
    pub relation: ObjectId,
    pub spec: ConnectorSpec,
    pub access: AccessPolicy,
    /// The key columns.
    pub key: Vec<usize>,
    pub mode: SinkMode,
    /// For the buffers of a scan.
    pub memory_bytes: usize,
}

/// What a target has for a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TargetValue {
    /// A hash of the row.
    Row(u64),
    /// A row that cannot be compared.
    Opaque,
    Deleted,
}

#[derive(Clone, Debug)]
pub struct TargetEntry {
    pub key: Vec<u8>,
    pub value: TargetValue,
    /// In a log, the message's partition. It replaces the earlier ones of its key there.
    pub partition: Option<i32>,
}

impl TargetEntry {
    pub(crate) fn row(key: Vec<u8>, digest: u64) -> Self {
        TargetEntry { key, value: TargetValue::Row(digest), partition: None }
    }

    /// One that is compared by the text of its columns.
    pub(crate) fn of_texts(row: &[Option<String>], key: &[usize]) -> Self {
        let key = serde_json::Value::from_iter(key.iter().map(|at| row[*at].as_deref()));
        let values = row.iter().map(|text| text.as_deref().map(str::as_bytes));
        TargetEntry::row(key.to_string().into_bytes(), digest(values))
    }

    /// Parses the key of such an entry.
    pub fn texts_of_key(key: &[u8]) -> Option<KeyTexts> {
        serde_json::from_slice(key).ok()
    }

    /// [`Self::of_texts`] for each row of a batch.
    pub fn of_rows(rows: &RecordBatch, key: &[usize]) -> Result<Vec<Self>> {
        let rows = with_trimmed_numbers(rows)?;
        let texts = Vec::from_iter(rows.columns().iter().map(|of| (of, TextColumn::new(of))));
        let entry = |row: usize| {
            let values = texts.iter().map(|(of, texts)| of.is_valid(row).then(|| texts.text(row)));
            TargetEntry::of_texts(&Vec::from_iter(values), key)
        };
        Ok((0..rows.num_rows()).map(entry).collect())
    }
}

pub(crate) fn digest<'a>(values: impl IntoIterator<Item = Option<&'a [u8]>>) -> u64 {
    let mut hasher = Xxh3Default::new();
    for value in values {
        hasher.update(&value.map_or(u64::MAX, |bytes| bytes.len() as u64).to_le_bytes());
        hasher.update(value.unwrap_or_default());
    }
    hasher.digest()
}

/// The text of each key column.
pub type KeyTexts = Vec<Option<String>>;

/// Reads one sink's target. It changes nothing there.
#[async_trait]
pub trait TargetReader: Send {
    /// What the target has once these rows are delivered; `None` for a row that it cannot hold.
    /// With `only_keys`, the other columns are NULL, and the values do not matter.
    async fn expected(
        &mut self,
        rows: &RecordBatch,
        only_keys: bool,
    ) -> Result<Vec<Option<TargetEntry>>>;

    /// The next entries of one scan, which has all that was delivered before its first call. `None`
    /// ends it. [`Self::expected`] has seen all rows by then, and may still be called in between.
    async fn next(&mut self) -> Result<Option<Vec<TargetEntry>>>;

    /// Parses a key of the scan. The default is for [`TargetEntry::of_texts`].
    async fn key_texts(&mut self, key: &[u8]) -> Result<Option<KeyTexts>> {
        Ok(TargetEntry::texts_of_key(key))
    }

    /// The other columns that the deletion of an entry needs, with their texts.
    async fn deletion_texts(&mut self, _key: &[u8]) -> Result<Vec<(usize, Option<String>)>> {
        Ok(Vec::new())
    }

    /// Whether another sink of this connector writes into the target under another name.
    async fn is_written_by(&mut self, _sink: ObjectId, _other: &ConnectorSpec) -> Result<bool> {
        Ok(false)
    }

    /// What was not compared.
    fn warnings(&self) -> Vec<String> {
        Vec::new()
    }
}

/// Rejects a sink that does not keep one row for each key.
pub(crate) fn keyless() -> Error {
    Error::unsupported("VERIFY SINK needs a sink that upserts by key")
}

/// The hash of an entry's key.
pub type KeyHash = [u64; 2];

pub fn key_hash(key: &[u8]) -> KeyHash {
    let hash = xxh3_128(key);
    [hash as u64, (hash >> 64) as u64]
}

/// A [`TargetReader`] with the sink's columns.
pub struct SinkTargetReader {
    pub reader: Box<dyn TargetReader>,
    /// All nullable.
    schema: SchemaRef,
    key: Vec<usize>,
}

impl SinkTargetReader {
    pub fn new(reader: Box<dyn TargetReader>, params: &TargetParams) -> Self {
        let schema = eddyline_protocol::catalog::schema_of(&params.spec.columns);
        let fields = schema.fields().iter().map(|of| of.as_ref().clone().with_nullable(true));
        let schema = Arc::new(Schema::new(Vec::from_iter(fields)));
        SinkTargetReader { reader, schema, key: params.key.clone() }
    }

    /// Rows of the sink's query in the layout that its writer gets.
    pub fn conform(&self, columns: &[ArrayRef]) -> Result<RecordBatch> {
        let cast = |(column, field): (&ArrayRef, &Arc<arrow::datatypes::Field>)| {
            arrow::compute::cast(column, field.data_type())
        };
        let columns = columns.iter().zip(self.schema.fields()).map(cast);
        Ok(RecordBatch::try_new(self.schema.clone(), columns.collect::<Result<_, _>>()?)?)
    }

    /// Rows that have only these key columns.
    pub fn rows_of_keys(&self, keys: &[ArrayRef]) -> Result<RecordBatch> {
        let count = keys.first().map_or(0, |column| column.len());
        let fields = self.schema.fields().iter();
        let mut columns = Vec::from_iter(fields.map(|of| new_null_array(of.data_type(), count)));
        self.key.iter().zip(keys).for_each(|(at, values)| columns[*at] = values.clone());
        self.conform(&columns)
    }

    pub async fn key_hashes(&mut self, rows: &RecordBatch) -> Result<Vec<KeyHash>> {
        let keys = self.rows_of_keys(rows.project(&self.key)?.columns())?;
        let entries = self.reader.expected(&keys, true).await?;
        // A key that the target cannot hold matches none of its own.
        let own = |row: usize| key_hash(&[b"\xff", self.key_json(&keys, row).as_bytes()].concat());
        let hashes = entries.iter().enumerate();
        Ok(hashes
            .map(|(row, of)| of.as_ref().map_or_else(|| own(row), |of| key_hash(&of.key)))
            .collect())
    }

    /// The key of each row, and its hash in the target if that can hold it.
    pub async fn expected(&mut self, rows: &RecordBatch) -> Result<Vec<(KeyHash, Option<u64>)>> {
        let mut all = Vec::new();
        for (row, entry) in self.reader.expected(rows, false).await?.into_iter().enumerate() {
            all.push(match entry {
                Some(TargetEntry { key, value: TargetValue::Row(digest), .. }) => {
                    (key_hash(&key), Some(digest))
                }
                _ => (self.key_hashes(&rows.slice(row, 1)).await?[0], None),
            });
        }
        Ok(all)
    }

    /// A row whose deletion removes an entry; `None` if the sink could not have written that.
    pub async fn row_of_entry(&mut self, key: &[u8]) -> Result<Option<RecordBatch>> {
        let texts = self.reader.key_texts(key).await?.filter(|of| of.len() == self.key.len());
        let Some(texts) = texts else { return Ok(None) };
        let columns =
            self.key.iter().zip(&texts).map(|(at, text)| {
                parse_column(self.schema.field(*at).data_type(), &[text.as_deref()])
            });
        let Ok(columns) = columns.collect::<Result<Vec<_>>>() else { return Ok(None) };
        let row = self.rows_of_keys(&columns)?;
        if self.key_hashes(&row).await? != [key_hash(key)] {
            return Ok(None);
        }
        let mut columns = row.columns().to_vec();
        for (at, text) in self.reader.deletion_texts(key).await? {
            let Ok(value) = parse_column(self.schema.field(at).data_type(), &[text.as_deref()])
            else {
                return Ok(None);
            };
            columns[at] = value;
        }
        self.conform(&columns).map(Some)
    }

    /// The key columns of a row as a JSON object.
    pub fn key_json(&self, rows: &RecordBatch, row: usize) -> String {
        let keys = rows.slice(row, 1).project(&self.key).map_err(Error::from);
        let texts = keys.and_then(|keys| crate::messages::sink_format::json_keys(&keys));
        texts.unwrap_or_default().pop().unwrap_or_default()
    }
}

/// The text of a row's columns.
pub(crate) fn texts_of(rows: &RecordBatch, row: usize) -> KeyTexts {
    let text = |of: &ArrayRef| of.is_valid(row).then(|| TextColumn::new(of).text(row));
    rows.columns().iter().map(text).collect()
}

/// The key of a JSON object that has the key columns, as JSON sinks write it.
pub(crate) fn texts_of_object(key: &[u8], params: &TargetParams) -> Option<KeyTexts> {
    let eddyline_formats::Datum::Record(members) =
        eddyline_formats::Datum::parse_json(str::from_utf8(key).ok()?).ok()?.expanded().ok()?
    else {
        return None;
    };
    let text = |at: &usize| {
        let (_, value) =
            members.iter().find(|(name, _)| **name == params.spec.columns[*at].name)?;
        match value {
            eddyline_formats::Datum::Null => Some(None),
            value => Some(Some(value.to_text().ok()?.into_owned())),
        }
    };
    params.key.iter().map(text).collect()
}
