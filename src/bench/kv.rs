//! `eddyline bench kv`: the state store alone, with keys of 16 bytes and values of 100, as
//! key-value engines are measured.
//!
//! Results are in CPU time of the whole process, so a load includes the compactions that it causes.

use super::process;
use crate::runtime;
use anyhow::{Context, Result};
use arrow::array::{ArrayRef, BinaryArray, RecordBatch};
use arrow::datatypes::{DataType, Field, Schema};
use clap::Parser;
use eddyline_objects::ObjectStorage;
use eddyline_protocol::{StoreVersion, TableDesc, TableWrite, VersionDelta};
use eddyline_store::{ScanOptions, Store, StoreConfig, StoreSnapshot};
use eddyline_types::{Epoch, JobId, TableId};
use futures::StreamExt;
use rand::RngExt;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use serde_json::json;
use std::ops::Bound;
use std::sync::Arc;

const KEY_BYTES: usize = 16;
const VALUE_BYTES: usize = 100;
const TABLE: TableId = TableId(1);
const EPOCH_ROWS: usize = 200_000;
const SHORT_SCAN_ROWS: usize = 100;

/// Arguments of `eddyline bench kv`.
#[derive(Parser)]
pub struct KvArgs {
    /// Number of keys
    #[arg(long, default_value_t = 5_000_000)]
    keys: u64,
    /// Point reads of each kind; a hundredth as many scans
    #[arg(long, default_value_t = 500_000)]
    reads: usize,
    /// Object store [default: a temporary directory]
    #[arg(long, value_name = "URL")]
    store_url: Option<String>,
    /// One JSON object per line
    #[arg(long)]
    json: bool,
}

pub fn run(args: &KvArgs) -> Result<()> {
    let directory = tempfile::Builder::new().prefix("eddyline-bench-").tempdir()?;
    runtime()?.block_on(async {
        for (order, name) in [(false, "sequential load"), (true, "random load")] {
            let url = match &args.store_url {
                Some(url) => url.clone(),
                None => directory.path().join(name.replace(' ', "-")).display().to_string(),
            };
            let mut bench = KvBench::open(&url).await?;
            bench.load(args, name, order).await?;
            if order {
                bench.read(args).await?;
            }
        }
        Ok(())
    })
}

struct KvBench {
    store: Store,
    version: Arc<StoreVersion>,
    written_bytes: u64,
    random: SmallRng,
}

/// Prints one result with its CPU time.
fn report(args: &KvArgs, what: &str, count: usize, cpu: f64, more: serde_json::Value) {
    let rate = count as f64 / cpu.max(0.01) / 1000.0;
    if args.json {
        let mut line =
            json!({"bench": "kv", "what": what, "count": count, "cpu_s": cpu, "k_per_cpu_s": rate});
        if let (Some(line), serde_json::Value::Object(more)) = (line.as_object_mut(), more) {
            line.extend(more);
        }
        println!("{line}");
    } else {
        let more = if more.is_null() { String::new() } else { format!("  {more}") };
        println!("{what:<28} {rate:>8.0} k per CPU-second{more}");
    }
}

fn key(id: u64) -> [u8; KEY_BYTES] {
    let mut key = [0; KEY_BYTES];
    key[KEY_BYTES - 8..].copy_from_slice(&id.to_be_bytes());
    key
}

impl KvBench {
    async fn open(url: &str) -> Result<Self> {
        let version = Arc::new(StoreVersion::newest_format());
        let store =
            Store::open(ObjectStorage::open(url)?, StoreConfig::default(), version.clone()).await?;
        let schema = Arc::new(Schema::new(vec![Field::new("value", DataType::Binary, false)]));
        store.register(&TableDesc {
            id: TABLE,
            job: JobId(1),
            name: "kv".into(),
            schema,
            key: vec![],
            distribution: 0,
        });
        Ok(KvBench { store, version, written_bytes: 0, random: eddyline_env::random::seeded(1) })
    }

    fn install(&mut self, delta: &VersionDelta) -> Result<()> {
        let new = delta.added.iter().filter(|(_, file)| !delta.removed.contains(&file.object));
        self.written_bytes += new.map(|(_, file)| file.size_bytes).sum::<u64>();
        self.version =
            Arc::new(self.version.apply(delta).context("a delta does not fit the version")?);
        self.store.install(self.version.clone());
        Ok(())
    }

    /// Half of each value is random, the other half repeats.
    fn write(&mut self, ids: &mut [u64]) -> Result<TableWrite> {
        ids.sort_unstable();
        let mut value = [7u8; VALUE_BYTES];
        let mut values = Vec::with_capacity(ids.len());
        for _ in ids.iter() {
            self.random.fill(&mut value[..VALUE_BYTES / 2]);
            values.push(value);
        }
        let rows = Arc::new(BinaryArray::from_iter_values(&values)) as ArrayRef;
        let schema = Arc::new(Schema::new(vec![Field::new("value", DataType::Binary, false)]));
        let keys = BinaryArray::from_iter_values(ids.iter().map(|id| key(*id)));
        Ok(TableWrite {
            table: TABLE,
            keys,
            rows: RecordBatch::try_new(schema, vec![rows])?,
            tombstones: None,
        })
    }

    async fn load(&mut self, args: &KvArgs, name: &str, shuffled: bool) -> Result<()> {
        let mut ids: Vec<u64> = (0..args.keys).collect();
        if shuffled {
            ids.shuffle(&mut self.random);
        }
        let (mut cpu, mut merging) = (0.0, 0.0);
        for (epoch, ids) in (1..).zip(ids.chunks_mut(EPOCH_ROWS)) {
            let start = process::cpu_seconds();
            let write = self.write(ids)?;
            self.store.write(Epoch(epoch), write)?;
            let delta = self.store.upload(&[TABLE], Epoch(epoch)).await?;
            self.install(&delta)?;
            let uploaded = process::cpu_seconds();
            while let Some(delta) = self.store.compact_once().await? {
                self.install(&delta)?;
            }
            let end = process::cpu_seconds();
            (cpu, merging) = (cpu + end - start, merging + end - uploaded);
        }
        let logical = (args.keys as usize * (KEY_BYTES + VALUE_BYTES)) as f64;
        let live: u64 = self.version.files().map(|f| f.size_bytes).sum();
        let more = json!({
            "compaction_share": round(merging / cpu),
            "write_amplification": round(self.written_bytes as f64 / live as f64),
            "bytes_per_logical_byte": round(live as f64 / logical),
            "disk_mb": live / 1_000_000,
        });
        report(args, name, args.keys as usize, cpu, more);
        Ok(())
    }

    async fn read(&mut self, args: &KvArgs) -> Result<()> {
        let snapshot = self.store.snapshot();
        for (what, batch, miss) in [
            ("get, one by one, hit", 1, false),
            ("get, one by one, miss", 1, true),
            ("get, 1000 at once, hit", 1000, false),
            ("get, 1000 at once, miss", 1000, true),
        ] {
            // Missing keys sort between existing ones.
            let id = |random: &mut SmallRng| {
                key(random.random_range(0..args.keys))
                    .map(|b| b)
                    .into_iter()
                    .chain(miss.then_some(0))
            };
            let gets = (args.reads / batch).max(1);
            let keys: Vec<BinaryArray> = (0..gets)
                .map(|_| {
                    BinaryArray::from_iter_values(
                        (0..batch).map(|_| id(&mut self.random).collect::<Vec<u8>>()),
                    )
                })
                .collect();
            let start = process::cpu_seconds();
            let mut found = 0;
            for keys in &keys {
                found += snapshot.get(TABLE, Epoch::MAX, keys, None).await?.0.len();
            }
            let cpu = process::cpu_seconds() - start;
            anyhow::ensure!(
                found == if miss { 0 } else { gets * batch },
                "{what}: {found} keys were found"
            );
            report(args, what, gets * batch, cpu, serde_json::Value::Null);
        }
        let starts: Vec<u64> =
            (0..args.reads / 100).map(|_| self.random.random_range(0..args.keys)).collect();
        let start = process::cpu_seconds();
        for id in &starts {
            let range = (Bound::Included(key(*id).to_vec()), Bound::Unbounded);
            scan(
                &snapshot,
                ScanOptions { range, limit: Some(SHORT_SCAN_ROWS), ..ScanOptions::default() },
            )
            .await?;
        }
        report(
            args,
            "scan of 100",
            starts.len(),
            process::cpu_seconds() - start,
            serde_json::Value::Null,
        );
        let start = process::cpu_seconds();
        let rows = scan(&snapshot, ScanOptions::default()).await?;
        anyhow::ensure!(rows == args.keys as usize, "a scan gave {rows} rows");
        report(
            args,
            "full scan, rows",
            rows,
            process::cpu_seconds() - start,
            serde_json::Value::Null,
        );
        Ok(())
    }
}

async fn scan(snapshot: &StoreSnapshot, options: ScanOptions) -> Result<usize> {
    let (mut batches, mut rows) = (snapshot.scan(TABLE, Epoch::MAX, options), 0);
    while let Some(batch) = batches.next().await {
        rows += batch?.num_rows();
    }
    Ok(rows)
}

fn round(value: f64) -> f64 {
    (value * 100.0).round() / 100.0
}
