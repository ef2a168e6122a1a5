//! What the store's tests share: a table of (key bytes, value, text), a store that can be reopened,
//! reads as plain vectors.

use arrow::array::{
    ArrayRef, AsArray, BinaryArray, BooleanArray, Int64Array, RecordBatch, StringArray,
};
use arrow::datatypes::{DataType, Field, Int64Type, Schema};
use eddyline_env::failpoint::{self, FailpointAction};
use eddyline_objects::ObjectStorage;
use eddyline_protocol::TableWrite;
use eddyline_protocol::fence::CommitFence;
use eddyline_protocol::table::KeyColumn;
use eddyline_protocol::{StoreVersion, TableDesc};
use eddyline_store::{DeletionAuthority, ScanOptions, Store, StoreConfig, StoreSnapshot};
use eddyline_types::{Epoch, JobId, Result, TableId};
use futures::TryStreamExt;
use futures::future::BoxFuture;
use rand::RngExt;
use rand::rngs::SmallRng;
use std::ops::Bound;
use std::sync::Arc;

/// A key and its value; `None`: deleted.
pub type KeyValueRow = (Vec<u8>, Option<i64>);

/// A table with the columns `value` and `text` (which is made from the value).
pub fn table_desc(id: u32) -> TableDesc {
    let schema = Schema::new(vec![
        Field::new("value", DataType::Int64, true),
        Field::new("text", DataType::Utf8, true),
    ]);
    // Files then have a filter over the first 11 bytes of keys, too.
    let key = vec![KeyColumn::ascending(0), KeyColumn::ascending(1)];
    TableDesc {
        id: TableId(id),
        job: JobId(1),
        name: format!("t{id}"),
        schema: Arc::new(schema),
        key,
        distribution: 1,
    }
}

pub fn text(value: i64) -> String {
    // Incompressible, so that it often is a wide column.
    format!("text {:x}", xxhash_rust::xxh3::xxh3_128(&value.to_le_bytes()))
}

pub fn keys(keys: &[Vec<u8>]) -> BinaryArray {
    BinaryArray::from_iter_values(keys)
}

/// A write of rows in key order.
pub fn write(table: u32, rows: &[KeyValueRow]) -> TableWrite {
    let values: Int64Array = rows.iter().map(|(_, v)| *v).collect();
    let texts: StringArray = rows.iter().map(|(_, v)| v.map(text)).collect();
    let deleted: BooleanArray = rows.iter().map(|(_, v)| Some(v.is_none())).collect();
    TableWrite {
        table: TableId(table),
        keys: BinaryArray::from_iter_values(rows.iter().map(|(k, _)| k)),
        rows: RecordBatch::try_new(
            table_desc(table).schema,
            vec![Arc::new(values) as ArrayRef, Arc::new(texts)],
        )
        .unwrap(),
        tombstones: (deleted.true_count() > 0).then_some(deleted),
    }
}

/// An object store and the settings of the stores on it.
pub struct StoreFixture {
    pub objects: ObjectStorage,
    faulty: Option<ObjectStorage>,
    label: String,
    disk_cache: Option<(tempfile::TempDir, u64)>,
    config: StoreConfig,
    tables: Vec<TableDesc>,
}

/// With `EDDYLINE_TEST_STORE`, a URL with options such as that of an emulator, each store in memory
/// becomes a new folder there.
fn replaced(url: &str) -> String {
    match std::env::var("EDDYLINE_TEST_STORE") {
        Ok(store) if url.starts_with("memory:") => {
            store.replacen('?', &format!("/{:x}?", eddyline_env::random::next_u64()), 1)
        }
        _ => url.to_owned(),
    }
}

const POINTS: [&str; 5] =
    ["objects.put", "objects.put.done", "objects.get", "objects.list", "objects.delete"];

impl StoreFixture {
    pub fn new(url: &str, config: StoreConfig, tables: Vec<TableDesc>) -> Self {
        let url = replaced(url);
        let label = url
            .split_once("://")
            .and_then(|(_, rest)| rest.split('/').next())
            .unwrap_or_default()
            .to_owned();
        StoreFixture {
            objects: ObjectStorage::open(&url).unwrap(),
            faulty: None,
            disk_cache: None,
            label,
            config,
            tables,
        }
    }

    /// The same as a remote store, perhaps with a disk cache of some size.
    pub fn remote(self, cache_bytes: Option<u64>) -> Self {
        let objects = if self.objects.is_remote() {
            self.objects.clone()
        } else {
            self.objects.as_if_remote()
        };
        StoreFixture {
            objects,
            disk_cache: cache_bytes.map(|bytes| (tempfile::tempdir().unwrap(), bytes)),
            ..self
        }
    }

    /// The same, with faults in a share (of 1000) of all requests.
    pub fn with_faults(mut self, seed: u64, share: u32) -> Self {
        self.faulty = Some(self.objects.clone().with_faults(seed, share));
        self
    }

    /// What a power cut leaves of a local directory.
    pub async fn cut_power(&self) {
        if let Some(faulty) = &self.faulty {
            faulty.cut_power().await.unwrap();
        }
    }

    pub async fn open(&self, version: Arc<StoreVersion>) -> Store {
        let objects = self.faulty.as_ref().unwrap_or(&self.objects);
        let objects = match &self.disk_cache {
            Some((folder, bytes)) => {
                objects.clone().with_disk_cache(folder.path(), Some(*bytes)).await.unwrap()
            }
            None => objects.clone(),
        };
        let store = Store::open(objects, self.config.clone(), version).await.unwrap();
        self.tables.iter().for_each(|t| store.register(t));
        store
    }

    pub fn fail(&self, point: &str, action: Option<FailpointAction>) {
        assert!(POINTS.contains(&point));
        failpoint::set(&format!("{point}@{}", self.label), action);
    }

    pub fn clear(&self) {
        POINTS.iter().for_each(|p| self.fail(p, None));
    }
}

/// Scans; the key is empty where the options do not ask for it, the value 0 where the column is not
/// wanted.
pub async fn scan(
    snapshot: &StoreSnapshot,
    table: u32,
    epoch: u64,
    options: ScanOptions,
) -> Result<Vec<(Vec<u8>, i64)>> {
    let columns = options.columns.clone().unwrap_or(vec![0, 1]);
    let with_keys = options.with_keys;
    let batches: Vec<RecordBatch> =
        snapshot.scan(TableId(table), Epoch(epoch), options).try_collect().await?;
    let mut rows = vec![];
    for batch in batches {
        assert!(batch.num_rows() > 0);
        assert_eq!(batch.num_columns(), columns.len() + usize::from(with_keys));
        for row in 0..batch.num_rows() {
            let at = |column| columns.iter().position(|c| *c == column);
            let value = at(0).map(|c| batch.column(c).as_primitive::<Int64Type>().value(row));
            if let (Some(value), Some(column)) = (value, at(1)) {
                assert_eq!(batch.column(column).as_string::<i32>().value(row), text(value));
            }
            let key = with_keys
                .then(|| batch.column(columns.len()).as_binary::<i32>().value(row).to_vec());
            rows.push((key.unwrap_or_default(), value.unwrap_or_default()));
        }
    }
    Ok(rows)
}

/// Gets; checks the text column on the way.
pub async fn get(
    snapshot: &StoreSnapshot,
    table: u32,
    epoch: u64,
    wanted: &[Vec<u8>],
) -> Result<Vec<(usize, i64)>> {
    let (positions, rows) =
        snapshot.get(TableId(table), Epoch(epoch), &keys(wanted), Some(&[1, 0])).await?;
    assert_eq!(positions.len(), rows.num_rows());
    let values = rows.column(1).as_primitive::<Int64Type>();
    for row in 0..rows.num_rows() {
        assert_eq!(rows.column(0).as_string::<i32>().value(row), text(values.value(row)));
    }
    Ok(positions.into_iter().zip(values.values().iter().copied()).collect())
}

/// A random scan and what it must give of the rows `all`.
pub fn random_scan(
    rng: &mut SmallRng,
    all: &[(Vec<u8>, i64)],
    key: impl Fn(&mut SmallRng) -> Vec<u8>,
) -> (ScanOptions, Vec<(Vec<u8>, i64)>) {
    let bound = |rng: &mut SmallRng| match rng.random_range(0..4) {
        0 => Bound::Included(key(rng)),
        1 => Bound::Excluded(key(rng)),
        _ => Bound::Unbounded,
    };
    let mut range = (bound(rng), bound(rng));
    if rng.random_range(0..5) == 0 {
        // A prefix.
        let prefix = vec![0, rng.random_range(0..4)];
        range = (Bound::Included(prefix.clone()), Bound::Excluded(vec![0, prefix[1] + 1]));
    }
    let options = ScanOptions {
        conditions: Vec::new(),
        buffered_bytes: None,
        range,
        columns: [None, Some(vec![1]), Some(vec![1, 0]), Some(vec![]), Some(vec![0])]
            [rng.random_range(0..5usize)]
        .clone(),
        reverse: rng.random_range(0..2) == 0,
        limit: [None, None, Some(rng.random_range(0..30))][rng.random_range(0..3usize)],
        with_keys: rng.random_range(0..2) == 0,
        read_ahead: None,
    };
    let low = |key: &Vec<u8>| match &options.range.0 {
        Bound::Unbounded => true,
        Bound::Included(low) => key >= low,
        Bound::Excluded(low) => key > low,
    };
    let high = |key: &Vec<u8>| match &options.range.1 {
        Bound::Unbounded => true,
        Bound::Included(high) => key <= high,
        Bound::Excluded(high) => key < high,
    };
    let mut expected: Vec<(Vec<u8>, i64)> =
        all.iter().filter(|(k, _)| low(k) && high(k)).cloned().collect();
    if options.reverse {
        expected.reverse();
    }
    expected.truncate(options.limit.unwrap_or(usize::MAX));
    let has_value = options.columns.as_ref().is_none_or(|c| c.contains(&0));
    for (key, value) in &mut expected {
        if !options.with_keys {
            key.clear();
        }
        if !has_value {
            *value = 0;
        }
    }
    (options, expected)
}

/// Meta's part in garbage collection.
struct FakeDeletionAuthority<'a> {
    store: &'a Store,
    fence: CommitFence,
}

impl DeletionAuthority for FakeDeletionAuthority<'_> {
    fn advance_fence(&self, compactions_below: u64) -> BoxFuture<'_, Result<()>> {
        let next = self
            .store
            .snapshot()
            .version()
            .fenced(&CommitFence { compactions_below, ..self.fence.clone() });
        self.store.install(Arc::new(next));
        Box::pin(async { Ok(()) })
    }

    fn verify_ownership(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async { Ok(()) })
    }
}

/// Collects garbage with the checkpoints up to an epoch closed.
pub async fn collect(store: &Store, upto: u64) -> Result<usize> {
    store
        .collect_garbage(&FakeDeletionAuthority {
            store,
            fence: CommitFence { checkpoints_upto: Epoch(upto), ..CommitFence::default() },
        })
        .await
}

/// Commits a delta as meta does, and installs the version.
pub fn commit(store: &Store, delta: &eddyline_protocol::VersionDelta) -> Arc<StoreVersion> {
    let before = store.snapshot().version().clone();
    assert_eq!(before.fenced_file(delta), None);
    let after = Arc::new(before.apply(delta).expect("its inputs exist"));
    store.install(after.clone());
    after
}
