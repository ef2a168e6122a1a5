//! The store against a naive model: random writes, uploads, commits, rollbacks, compactions,
//! garbage collections, restarts and failures of the object store, with reads of all kinds at every
//! readable epoch. A failure prints its seed; `EDDYLINE_SEED=n` runs it alone.

use crate::common;
use crate::common::{KeyValueRow, StoreFixture, table_desc};
use arrow::array::AsArray;
use arrow::datatypes::Int64Type;
use eddyline_env::failpoint::{self, FailpointAction};
use eddyline_env::random::seeded;
use eddyline_objects::ObjectStorage;
use eddyline_protocol::version::VacuumStep;
use eddyline_protocol::{StoreVersion, VersionDelta};
use eddyline_store::compaction::PlannedCompaction;
use eddyline_store::{ReadAhead, ScanOptions, SpilledRows, Store, StoreConfig, StoreSnapshot};
use eddyline_types::{Epoch, ErrorKind, Result, TableId};
use futures::TryStreamExt;
use rand::RngExt;
use rand::rngs::SmallRng;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::Future;
use std::ops::Bound;
use std::sync::Arc;
use std::task::Poll;

/// Tables of each domain.
const DOMAINS: [&[u32]; 2] = [&[1, 2], &[3]];

/// All versions of all rows.
type ModelRows = BTreeMap<(u32, Vec<u8>), Vec<(u64, Option<i64>)>>;

struct StoreModel {
    rng: SmallRng,
    fixture: StoreFixture,
    version: Arc<StoreVersion>,
    store: Store,
    rows: ModelRows,
    /// By domain: epochs written and not committed.
    open: [Vec<u64>; 2],
    committed: [u64; 2],
    sealed: [u64; 2],
    /// By domain: uploads that wait for their commit.
    uploads: [VecDeque<(u64, VersionDelta)>; 2],
    clock: u64,
    /// By domain: epochs that were committed.
    commits: [Vec<u64>; 2],
    /// What was superseded before it may be forgotten.
    horizon: u64,
    /// Snapshots that must not change, with what they show.
    held: Vec<(StoreSnapshot, ModelRows, [u64; 2], [Vec<u64>; 2])>,
    faulty: bool,
    /// Compactions that have run. They commit in any order.
    compactions: Vec<(PlannedCompaction, VersionDelta)>,
    /// Of the paged scan of each table: its prefetching and the last key.
    pages: BTreeMap<u32, (ReadAhead, Option<Vec<u8>>)>,
}

impl StoreModel {
    async fn new(seed: u64, fixture: StoreFixture, faulty: bool) -> Self {
        let version = Arc::new(if seed.is_multiple_of(4) {
            StoreVersion::default()
        } else {
            StoreVersion::newest_format()
        });
        let store = open(&fixture, &version, 0).await;
        StoreModel {
            rng: seeded(seed),
            fixture,
            version,
            store,
            rows: ModelRows::new(),
            open: Default::default(),
            committed: [0; 2],
            sealed: [0; 2],
            uploads: Default::default(),
            clock: 10,
            commits: Default::default(),
            horizon: 0,
            held: vec![],
            compactions: vec![],
            pages: BTreeMap::new(),
            faulty,
        }
    }

    fn chance(&mut self, percent: u32) -> bool {
        self.rng.random_range(0..100) < percent
    }

    /// One random step.
    async fn step(&mut self) {
        let domain = self.rng.random_range(0..2usize);
        let fails = self.faulty && self.chance(10);
        if fails {
            let point = [
                "objects.put",
                "objects.put.done",
                "objects.get",
                "objects.list",
                "objects.delete",
            ][self.rng.random_range(0..5usize)];
            let times = self.rng.random_range(1..4);
            self.fixture.fail(point, Some(FailpointAction::Error(times)));
        }
        match self.rng.random_range(0..100) {
            0..40 => self.write(domain).await,
            40..55 => self.upload(domain).await,
            55..72 => self.commit(domain),
            72..76 => self.discard(domain),
            76..81 if !self.version.memtable.is_empty() => self.flush().await,
            76..86 => self.compact().await,
            86..89 => self.reopen().await,
            89..92 => {
                let store = self.store.clone();
                // What it leaves is taken by the next one.
                let upto = self.committed.iter().copied().min().unwrap_or(0);
                let _ = self.unless_it_crashes(common::collect(&store, upto)).await;
                self.version = store.snapshot().version().clone();
                self.store.install(self.version.clone());
            }
            92..95 => self.hold(),
            95..97 => {
                self.fixture.clear();
                self.check_held().await;
            }
            97..98 => {
                self.horizon = self.rng.random_range(self.horizon..=self.clock);
                self.store.forget_before(Epoch(self.horizon));
            }
            98 => self.apply(&VersionDelta {
                vacuum: Some(VacuumStep::Request),
                ..VersionDelta::default()
            }),
            _ => {}
        }
        self.fixture.clear();
        for _ in 0..2 {
            let (domain, table) = [(0, 1), (0, 2), (1, 3)][self.rng.random_range(0..3usize)];
            self.check(domain, table).await;
        }
    }

    async fn write(&mut self, domain: usize) {
        self.clock += self.rng.random_range(1..4);
        let epoch = self.clock;
        let style = self.rng.random_range(0..4);
        for table in DOMAINS[domain] {
            let count = [1, 5, 30, 120][style];
            let mut rows: BTreeMap<Vec<u8>, Option<i64>> = BTreeMap::new();
            for _ in 0..self.rng.random_range(0..=count) {
                let key = random_key(&mut self.rng);
                let value =
                    if self.chance(25) { None } else { Some(self.rng.random_range(0..1000)) };
                rows.insert(key, value);
            }
            // Two shards: the vnode (the first two bytes) decides.
            let (low, high): (Vec<KeyValueRow>, Vec<KeyValueRow>) =
                rows.into_iter().partition(|(key, _)| key[1] < 2);
            for part in [high, low] {
                if self.chance(8) {
                    self.write_large(*table, epoch, &part).await;
                } else {
                    self.store.write(Epoch(epoch), common::write(*table, &part)).unwrap();
                }
                for (key, value) in part {
                    self.rows.entry((*table, key)).or_default().push((epoch, value));
                }
            }
        }
        self.open[domain].push(epoch);
    }

    /// Through temporary files, over other values of some of the keys.
    async fn write_large(&self, table: u32, epoch: u64, rows: &[KeyValueRow]) {
        let mut files =
            SpilledRows::new(&self.store, Some(TableId(table)), table_desc(table).schema);
        let replaced =
            Vec::from_iter(rows.iter().step_by(2).map(|(key, _)| (key.clone(), Some(-1))));
        for rows in [&replaced, rows] {
            files.add_writes(vec![common::write(table, rows)]).await.unwrap();
        }
        files.publish(Epoch(epoch)).await.unwrap();
    }

    async fn upload(&mut self, domain: usize) {
        let Some(epoch) = self.open[domain].last().copied().filter(|e| *e > self.sealed[domain])
        else {
            return;
        };
        let tables: Vec<TableId> = DOMAINS[domain].iter().map(|t| TableId(*t)).collect();
        let store = self.store.clone();
        let upload = store.upload(&tables, Epoch(epoch));
        let Some(result) = self.unless_it_crashes(upload).await else { return };
        match result {
            Ok(delta) => {
                self.sealed[domain] = epoch;
                self.uploads[domain].push_back((epoch, delta));
            }
            Err(e) => assert!(self.faulty, "{e}"),
        }
    }

    fn commit(&mut self, domain: usize) {
        let Some((epoch, delta)) = self.uploads[domain].pop_front() else { return };
        self.version = Arc::new(self.version.apply(&delta).expect("uploads remove nothing"));
        self.committed[domain] = epoch;
        self.commits[domain].push(epoch);
        self.open[domain].retain(|e| *e > epoch);
        self.store.install(self.version.clone());
    }

    fn forget_uncommitted(&mut self, domain: usize) {
        let committed = self.committed[domain];
        for ((table, _), versions) in &mut self.rows {
            if DOMAINS[domain].contains(table) {
                versions.retain(|(epoch, _)| *epoch <= committed);
            }
        }
        self.open[domain].clear();
        self.uploads[domain].clear();
        self.sealed[domain] = committed;
    }

    fn discard(&mut self, domain: usize) {
        let tables: Vec<TableId> = DOMAINS[domain].iter().map(|t| TableId(*t)).collect();
        self.store.discard(&tables);
        self.forget_uncommitted(domain);
    }

    fn apply(&mut self, delta: &VersionDelta) {
        self.version = common::commit(&self.store, delta);
    }

    async fn compact(&mut self) {
        let store = self.store.clone();
        if let Some(planned) = store.plan_compaction() {
            match self.unless_it_crashes(planned.run(&store)).await {
                Some(Ok(delta)) if self.chance(85) => self.compactions.push((planned, delta)),
                Some(Err(e)) => assert!(self.faulty, "{e}"),
                _ => {}
            }
        }
        for (planned, delta) in std::mem::take(&mut self.compactions).into_iter().rev() {
            // Long merges take longer.
            let has_level_0 = self
                .version
                .levels
                .iter()
                .take(1)
                .flatten()
                .any(|file| delta.removed.contains(&file.object));
            if self.chance(if has_level_0 { 80 } else { 30 }) {
                self.apply(&delta)
            } else {
                self.compactions.push((planned, delta))
            }
        }
    }

    /// Reads the next page of a scan that goes on through all changes.
    async fn check_page(&mut self, table: u32, epoch: u64) {
        let (read_ahead, after) = self.pages.remove(&table).unwrap_or_default();
        let expected: Vec<_> = shown(&self.rows, table, epoch)
            .into_iter()
            .filter(|(key, _)| Some(key) > after.as_ref())
            .take(17)
            .collect();
        let range = (after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        let snapshot = self.store.snapshot();
        let options = ScanOptions {
            range,
            limit: Some(17),
            with_keys: true,
            read_ahead: Some(read_ahead.clone()),
            ..ScanOptions::default()
        };
        assert_eq!(
            with_retries(|| common::scan(&snapshot, table, epoch, options.clone())).await,
            expected
        );
        self.pages.extend(expected.last().map(|(key, _)| (table, (read_ahead, Some(key.clone())))));
    }

    /// Checkpoints and a compaction may commit between the upload of a flush and its commit.
    async fn flush(&mut self) {
        let store = self.store.clone();
        let Some(result) = self.unless_it_crashes(store.flush_once(async |delta| delta)).await
        else {
            return;
        };
        match result {
            Ok(_) if self.chance(15) => {}
            Ok(delta) => {
                while self.chance(50) {
                    let domain = self.rng.random_range(0..2usize);
                    self.commit(domain);
                    self.compact().await;
                }
                self.version = Arc::new(
                    self.version
                        .apply(&delta.expect("the memtable has rows"))
                        .expect("one flush runs at a time"),
                );
                self.store.install(self.version.clone());
            }
            Err(e) => assert!(self.faulty, "{e}"),
        }
    }

    /// Runs `work`, or simulates a crash at one of its requests, reopens the store and returns
    /// `None`.
    async fn unless_it_crashes<T>(&mut self, work: impl Future<Output = T>) -> Option<T> {
        let polls =
            if self.faulty && self.chance(10) { self.rng.random_range(0..12) } else { usize::MAX };
        let mut work = Box::pin(work);
        let mut left = polls;
        let done = std::future::poll_fn(|cx| {
            if left == 0 {
                return Poll::Ready(None);
            }
            left -= 1;
            work.as_mut().poll(cx).map(Some)
        })
        .await;
        if done.is_none() {
            drop(work);
            self.fixture.cut_power().await;
            self.reopen().await;
        }
        done
    }

    async fn reopen(&mut self) {
        // Reopen from the committed version alone.
        self.version = Arc::new(self.version.as_ref().clone());
        self.held.clear();
        self.compactions.clear();
        self.store = open(&self.fixture, &self.version, self.horizon).await;
        self.forget_uncommitted(0);
        self.forget_uncommitted(1);
    }

    fn hold(&mut self) {
        if self.held.len() < 3 {
            self.held.push((
                self.store.snapshot(),
                self.rows.clone(),
                self.committed,
                self.open.clone(),
            ));
        }
    }

    async fn check_held(&mut self) {
        let held = std::mem::take(&mut self.held);
        for (snapshot, rows, committed, open) in held {
            let (domain, table) = [(0, 1), (1, 3)][self.rng.random_range(0..2usize)];
            let epoch = pick_epoch(&mut self.rng, committed[domain], &open[domain]);
            check_read(&mut self.rng, &snapshot, &shown(&rows, table, epoch), table, epoch).await;
        }
    }

    async fn check(&mut self, domain: usize, table: u32) {
        let epoch = pick_epoch(&mut self.rng, self.committed[domain], &self.open[domain]);
        let snapshot = self.store.snapshot();
        check_read(&mut self.rng, &snapshot, &shown(&self.rows, table, epoch), table, epoch).await;
        if self.chance(20) {
            self.check_page(table, epoch).await;
        }
        if self.committed[domain] > 0 {
            let old = snapshot
                .get(TableId(table), Epoch(self.committed[domain] - 1), &common::keys(&[]), None)
                .await;
            assert_eq!(old.unwrap_err().kind(), eddyline_types::ErrorKind::Conflict);
        }
        if HISTORY_TABLES.contains(&table) {
            self.check_past(snapshot, domain, table).await;
        }
    }

    /// Any epoch of the past shows the last commit before it; nothing younger than the horizon is
    /// refused.
    async fn check_past(&mut self, snapshot: StoreSnapshot, domain: usize, table: u32) {
        let epoch = self.rng.random_range(0..=self.clock);
        let commit = self.commits[domain].iter().rev().find(|commit| **commit <= epoch).copied();
        match (snapshot.at(TableId(table), Epoch(epoch)), commit) {
            (Some((past, at)), commit) => {
                check_read(
                    &mut self.rng,
                    &past,
                    &shown(&self.rows, table, commit.unwrap_or(0)),
                    table,
                    at.0,
                )
                .await
            }
            (None, Some(_)) if table == FOLLOWED_TABLE => {
                let has_expired = |commit: &u64| epoch < *commit && *commit <= self.horizon;
                assert!(
                    self.commits[domain].iter().any(has_expired),
                    "no commit after {epoch} is as old as {}",
                    self.horizon
                );
            }
            (None, commit) => assert!(
                commit.is_none() || epoch < self.horizon,
                "epoch {epoch} is younger than {}",
                self.horizon
            ),
        }
    }
}

/// Tables that retain history.
const HISTORY_TABLES: [u32; 2] = [1, FOLLOWED_TABLE];
/// It has a change feed.
const FOLLOWED_TABLE: u32 = 3;

async fn open(fixture: &StoreFixture, version: &Arc<StoreVersion>, horizon: u64) -> Store {
    let store = fixture.open(version.clone()).await;
    HISTORY_TABLES.iter().for_each(|table| store.keep_history(TableId(*table)));
    store.keep_changes(|| [(TableId(FOLLOWED_TABLE), Epoch::MAX)].into());
    store.forget_before(Epoch(horizon));
    store
}

fn random_key(rng: &mut SmallRng) -> Vec<u8> {
    let mut key = vec![0, rng.random_range(0..4)];
    match rng.random_range(0..3) {
        0 => key.extend_from_slice(&[1, rng.random_range(0..40)]),
        1 => key
            .extend_from_slice(format!("some-long-prefix-{}", rng.random_range(0..40)).as_bytes()),
        _ => key.extend_from_slice(&vec![0; rng.random_range(0..20)]),
    }
    key
}

/// A readable epoch: the committed one, one that was written later, or all.
fn pick_epoch(rng: &mut SmallRng, committed: u64, open: &[u64]) -> u64 {
    match rng.random_range(0..3) {
        0 => committed,
        1 => u64::MAX,
        _ => open.get(rng.random_range(0..open.len().max(1))).copied().unwrap_or(committed),
    }
}

/// What the model shows of a table at an epoch.
fn shown(rows: &ModelRows, table: u32, epoch: u64) -> Vec<(Vec<u8>, i64)> {
    let visible = |versions: &Vec<(u64, Option<i64>)>| {
        versions.iter().rev().find(|(e, _)| *e <= epoch).and_then(|(_, value)| *value)
    };
    let of_table = rows.range((table, vec![])..(table + 1, vec![]));
    of_table
        .filter_map(|((_, key), versions)| visible(versions).map(|v| (key.clone(), v)))
        .collect()
}

/// Retries while the store is unavailable. Any other error fails the test.
async fn with_retries<T, F: Future<Output = Result<T>>>(read: impl Fn() -> F) -> T {
    for _ in 0..100 {
        match read().await {
            Err(e) if e.kind() == ErrorKind::Unavailable => {}
            result => return result.unwrap(),
        }
    }
    panic!("the store does not answer")
}

/// Checks every read method against the expected rows.
async fn check_read(
    rng: &mut SmallRng,
    snapshot: &StoreSnapshot,
    all: &[(Vec<u8>, i64)],
    table: u32,
    epoch: u64,
) {
    let (options, expected) = common::random_scan(rng, all, random_key);
    let got = with_retries(|| common::scan(snapshot, table, epoch, options.clone())).await;
    assert_eq!(got, expected, "scan of table {table} at {epoch}: {options:?}");

    let mut wanted: Vec<Vec<u8>> = (0..rng.random_range(0..20)).map(|_| random_key(rng)).collect();
    if rng.random_range(0..2) == 0 {
        wanted.sort();
        wanted.dedup();
    }
    let expected: Vec<(usize, i64)> = wanted
        .iter()
        .enumerate()
        .filter_map(|(i, key)| {
            all.binary_search_by(|(k, _)| k.cmp(key)).ok().map(|at| (i, all[at].1))
        })
        .collect();
    let got = with_retries(|| common::get(snapshot, table, epoch, &wanted)).await;
    assert_eq!(got, expected, "get from table {table} at {epoch}");

    let length = rng.random_range(1..16);
    let mut prefixes: Vec<Vec<u8>> =
        (0..rng.random_range(0..20)).map(|_| random_key(rng)).collect();
    prefixes.iter_mut().for_each(|p| p.resize(length, 0));
    prefixes.sort();
    prefixes.dedup();
    let expected: Vec<i64> = all
        .iter()
        .filter(|(key, _)| prefixes.iter().any(|p| key.starts_with(p)))
        .map(|(_, value)| *value)
        .collect();
    let keys = common::keys(&prefixes);
    let got =
        with_retries(|| snapshot.get_prefixes(TableId(table), Epoch(epoch), &keys, usize::MAX))
            .await
            .unwrap();
    let got = got.column(0).as_primitive::<Int64Type>().values().to_vec();
    assert_eq!(got, expected, "rows of table {table} at {epoch} by {prefixes:?}");

    let ranges: Vec<_> = prefixes.iter().cloned().map(eddyline_types::key::prefix_range).collect();
    let options = ScanOptions { columns: Some(vec![0]), ..ScanOptions::default() };
    let batches: Vec<_> = with_retries(|| {
        snapshot
            .scan_ranges(TableId(table), Epoch(epoch), ranges.clone(), options.clone())
            .try_collect()
    })
    .await;
    let got: Vec<i64> = batches
        .iter()
        .flat_map(|batch| batch.column(0).as_primitive::<Int64Type>().values().to_vec())
        .collect();
    assert_eq!(got, expected, "ranges of table {table} at {epoch} by {prefixes:?}");
}

async fn run(seed: u64, steps: usize, fixture: StoreFixture, faulty: bool) {
    let mut world = StoreModel::new(seed, fixture, faulty).await;
    for _ in 0..steps {
        world.step().await;
    }
    // In the end: no garbage but what is pending, and every file of the version is there.
    world.held.clear();
    world.compactions.clear();
    world.discard(0);
    world.discard(1);
    // The first pass cannot close compactions of the current version.
    for _ in 0..2 {
        with_retries(|| common::collect(&world.store, u64::MAX)).await;
    }
    let on_disk: BTreeSet<String> =
        world.fixture.objects.list("sst/").await.unwrap().into_iter().map(|o| o.name).collect();
    let named: BTreeSet<String> = world.version.files().map(|f| f.object.clone()).collect();
    if !faulty {
        assert_eq!(on_disk, named);
    }
    assert!(named.is_subset(&on_disk));
    let verified = with_retries(|| world.store.verify()).await;
    assert_eq!((verified.problems, verified.files), (vec![], named.len() as u64));
}

/// `count` for a nightly run, a quarter of them on a release build, and fewer on the `dev` build.
fn seeds(count: u64) -> Vec<u64> {
    let divisor = if cfg!(debug_assertions) { 32 } else { 4 };
    let count = if std::env::var_os("EDDYLINE_NIGHTLY").is_some() {
        count
    } else {
        count.div_ceil(divisor)
    };
    match std::env::var("EDDYLINE_SEED") {
        Ok(seed) => vec![seed.parse().expect("EDDYLINE_SEED is a number")],
        Err(_) => {
            (0..std::env::var("EDDYLINE_CASES").ok().and_then(|c| c.parse().ok()).unwrap_or(count))
                .collect()
        }
    }
}

fn all_seeds(
    name: &str,
    count: u64,
    steps: usize,
    faulty: bool,
    fixture: impl Fn(u64) -> StoreFixture,
) {
    for seed in seeds(count) {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap();
        let fixture = fixture(seed);
        let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            runtime.block_on(run(seed, steps, fixture, faulty))
        }));
        if let Err(panic) = result {
            eprintln!("{name}: failed with EDDYLINE_SEED={seed}");
            std::panic::resume_unwind(panic);
        }
    }
}

fn config() -> StoreConfig {
    StoreConfig {
        block_size_bytes: 700,
        block_cache_bytes: 40_000,
        shared_buffer_bytes: 1 << 20,
        file_size_bytes: 2_500,
        reader_grace: std::time::Duration::ZERO,
        flush_interval: std::time::Duration::from_secs(1),
        logged_checkpoint_bytes: 6_000,
        memtable_bytes: 12_000,
        prefetch_bytes: 6_000,
        compaction_slots: 3,
        ..StoreConfig::default()
    }
}

#[test]
fn agrees_with_the_model_in_memory() {
    // Many short histories, for what is rare, and a few long ones, for what grows.
    for (name, count, steps) in [("memory", 10_000, 30), ("long", 40, 400)] {
        all_seeds(name, count, steps, false, |seed| {
            StoreFixture::new(
                &format!("memory://{name}-{seed}"),
                config(),
                vec![table_desc(1), table_desc(2), table_desc(3)],
            )
        });
    }
}

#[test]
fn agrees_with_the_model_when_the_object_store_fails() {
    all_seeds("faulty", 1000, 50, true, |seed| {
        let tables = vec![table_desc(1), table_desc(2), table_desc(3)];
        StoreFixture::new(&format!("memory://faulty-{seed}"), config(), tables)
            .with_faults(seed, 10)
    });
}

#[test]
fn agrees_with_the_model_on_a_remote_store() {
    all_seeds("remote", 120, 200, true, |seed| {
        let fixture = StoreFixture::new(
            &format!("memory://remote-{seed}"),
            config(),
            vec![table_desc(1), table_desc(2), table_desc(3)],
        );
        fixture.remote([None, Some(20_000), Some(1 << 30)][seed as usize % 3]).with_faults(seed, 5)
    });
}

#[test]
fn agrees_with_the_model_on_disk() {
    let dir = tempfile::tempdir().unwrap();
    all_seeds("disk", 4, 80, false, |seed| {
        StoreFixture::new(
            dir.path().join(seed.to_string()).to_str().unwrap(),
            config(),
            vec![table_desc(1), table_desc(2), table_desc(3)],
        )
    });
}

#[test]
fn agrees_with_the_model_on_a_disk_that_lies_and_loses_power() {
    let dir = tempfile::tempdir().unwrap();
    all_seeds("lying", 1000, 40, true, |seed| {
        let url = dir.path().join(seed.to_string());
        let tables = vec![table_desc(1), table_desc(2), table_desc(3)];
        StoreFixture::new(url.to_str().unwrap(), config(), tables).with_faults(seed, 20)
    });
}

#[test]
fn fail_points_are_set_for_one_store_only() {
    // The model's faults rely on it.
    failpoint::set("objects.put@elsewhere", Some(FailpointAction::Error(1)));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let objects = ObjectStorage::open("memory://here").unwrap();
    runtime.block_on(objects.put("a", bytes::Bytes::new())).unwrap();
    failpoint::set("objects.put@elsewhere", None);
}
