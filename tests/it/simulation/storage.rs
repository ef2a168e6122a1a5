//! Small worlds for the durability invariant: a standalone server, or one meta node with two
//! compute and compactor nodes and a third compactor.
//!
//! Garbage collection runs every second with no grace period, so only the fence protects files.
//! Besides [`IoFaults`], processes are killed and frozen, clocks step, a file is damaged, and a
//! frozen server is replaced from its backup. No committed version may name a missing file, no acknowledged row may
//! be lost, and in the end all garbage must be deleted. Idle time is skipped, so delays of minutes
//! are cheap.

use super::clients::SimulatedClient;
use super::history::SimulationHistory;
use super::io_faults::{FaultCounts, IoFaults};
use super::network::{PipeListeners, PipeNetwork};
use eddyline::config::{ClusterConfig, Config};
use eddyline::{Core, Infrastructure};
use eddyline_env::random::seeded;
use eddyline_env::simulation::ProcessStatus;
use eddyline_env::{clock, spawn};
use eddyline_objects::ObjectStorage;
use eddyline_protocol::node::NodeRole;
use eddyline_rpc::RpcTransport;
use eddyline_store::backup;
use eddyline_types::{Error, Result, SqlState};
use futures::FutureExt;
use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::SmallRng;
use std::cell::Cell;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::Instant;

const SECOND: Duration = Duration::from_secs(1);
const SCHEMA: &str = "CREATE TABLE t (n bigint PRIMARY KEY, padding text); CREATE MATERIALIZED \
                      VIEW v AS SELECT count(*) AS rows FROM t";

thread_local! {
    static START: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// What the client of one database was told.
#[derive(Default)]
struct Ledger {
    acknowledged: BTreeSet<u64>,
    rolled_back: BTreeSet<u64>,
    /// The latest backup, with the rows that were acknowledged before it.
    backup: Option<(String, BTreeSet<u64>)>,
    /// The node with the meta role, while it runs.
    core: Weak<Core>,
}

struct World {
    dir: tempfile::TempDir,
    objects: ObjectStorage,
    faults: Arc<IoFaults>,
    listeners: PipeListeners,
    is_cluster: bool,
    flush_interval: Duration,
    /// Of the database that owns the store.
    ledger: Mutex<Arc<Mutex<Ledger>>>,
    next_row: AtomicU64,
    is_writing: AtomicBool,
    /// All files that a checked version named.
    committed: Mutex<BTreeSet<String>>,
    history: SimulationHistory,
}

fn elapsed() -> Duration {
    START.get().map_or(Duration::ZERO, |start| start.elapsed())
}

impl World {
    fn note(&self, who: &str, what: &str) {
        super::ELAPSED.set(elapsed());
        self.history.note(who, what);
    }

    fn core(&self) -> Option<Arc<Core>> {
        self.ledger.lock().lock().core.upgrade()
    }

    /// Starts a node, and starts it again whenever it exits.
    fn supervise(self: &Arc<Self>, node: &'static str, restore: Option<String>) {
        let roles = match node {
            "main" => vec![NodeRole::Meta, NodeRole::Frontend],
            "worker3" => vec![NodeRole::Compactor],
            _ => vec![NodeRole::Compute, NodeRole::Compactor],
        };
        let cluster = ClusterConfig {
            roles,
            meta: vec!["main".into()],
            listen: ([0, 0, 0, 0], 0).into(),
            advertise: node.into(),
            resource_group: None,
            node_timeout: Duration::from_secs(2),
            election_timeout: Duration::from_millis(600),
            force_new_cluster: false,
            tls: None,
        };
        let (cluster, parallelism) = if self.is_cluster { (Some(cluster), 2) } else { (None, 1) };
        let config = Config {
            cluster,
            parallelism,
            restore,
            flush_interval: self.flush_interval,
            backup_interval: SECOND * 3,
            ..super::nodes::config(&self.dir.path().join(node))
        };
        std::fs::create_dir_all(&config.data_dir).expect("a directory");
        let (world, ledger) = (self.clone(), self.ledger.lock().clone());
        spawn::task("supervisor", async move {
            let mut exit = String::new();
            while !exit.contains("belongs to another database") {
                exit = world
                    .faults
                    .run_process(
                        node,
                        world.clone().serve(node, config.clone(), ledger.clone()).boxed(),
                    )
                    .await;
                world.note(node, &format!("exits: {exit}"));
                // A real exit releases the lock. Here a task of the checker's session can outlive
                // the process and keep the file open.
                std::fs::remove_file(config.data_dir.join("LOCK")).ok();
            }
        });
    }

    async fn serve(
        self: Arc<Self>,
        node: &'static str,
        config: Config,
        ledger: Arc<Mutex<Ledger>>,
    ) -> String {
        let transport = RpcTransport::over(Arc::new(PipeNetwork {
            own: node.into(),
            listeners: self.listeners.clone(),
        }));
        let infrastructure = Infrastructure {
            objects: self.objects.clone(),
            transport,
            garbage_interval: SECOND,
            reader_grace: Duration::ZERO,
        };
        let core = match Core::start(&config, infrastructure).await {
            Ok(core) => Arc::new(core),
            Err(error) => return format!("{error:#}"),
        };
        if !node.starts_with("worker") {
            ledger.lock().core = Arc::downgrade(&core);
            let core = core.clone();
            spawn::task(
                "client",
                async move { self.write(node, &core, &ledger, config.restore).await },
            );
        }
        core.halted().await.to_string()
    }

    async fn write(
        &self,
        node: &str,
        core: &Core,
        ledger: &Mutex<Ledger>,
        restored: Option<String>,
    ) {
        let mut client = SimulatedClient::connect(node.into(), core.frontend(), &self.history)
            .await
            .expect("a session");
        if let Some(backup) = restored {
            // From now on only the takeover protects its files from the predecessor.
            let _ = client.query(&format!("ALTER SYSTEM DROP BACKUP '{backup}'")).await;
        }
        loop {
            clock::sleep(SECOND * 2 / 3).await;
            if !self.is_writing.load(Ordering::Relaxed) {
                continue;
            }
            let n = self.next_row.fetch_add(1, Ordering::Relaxed);
            // Some commits are too large for the log, so that files and logged rows of one table
            // alternate.
            let padding = if n % 9 == 4 { "repeat('x', 300000)" } else { "NULL" };
            match client.query(&format!("INSERT INTO t VALUES ({n}, {padding})")).await {
                Ok(_) => drop(ledger.lock().acknowledged.insert(n)),
                Err(error) if error.sqlstate() == SqlState::SERIALIZATION_FAILURE => {
                    ledger.lock().rolled_back.insert(n);
                }
                Err(error) => self.note(node, &format!("row {n}: {error}")),
            }
            if n % 11 == 3 && client.query(&format!("ALTER SYSTEM BACKUP 'b{n}'")).await.is_ok() {
                let mut ledger = ledger.lock();
                ledger.backup = Some((format!("b{n}"), ledger.acknowledged.clone()));
            } else if n % 7 == 5 {
                let _ = client.query("VACUUM FULL").await;
            }
        }
    }

    async fn names(&self, folder: &str) -> BTreeSet<String> {
        self.objects
            .list(folder)
            .await
            .expect("a listing")
            .into_iter()
            .map(|object| object.name)
            .collect()
    }

    /// Lets time pass, and checks that the files of the committed version exist.
    async fn observe(&self, duration: Duration) {
        let end = clock::now() + duration;
        let named = || {
            self.core()
                .iter()
                .flat_map(|core| core.version().levels.concat())
                .map(|f| f.object.clone())
                .collect::<BTreeSet<_>>()
        };
        while clock::now() < end {
            clock::sleep_until(end.min(clock::now() + SECOND)).await;
            let (before, stored, after) = (named(), self.names("sst/").await, named());
            let missing = &(&before & &after) - &stored;
            assert!(missing.is_empty(), "a committed version names missing files: {missing:?}");
            self.committed.lock().extend(after);
            self.faults.count(
                "seconds with unflushed rows",
                self.core().is_some_and(|core| !core.version().memtable.is_empty()).into(),
            );
        }
    }

    async fn inject(
        self: &Arc<Self>,
        random: &mut SmallRng,
        nodes: &mut Vec<&'static str>,
        longest: Duration,
    ) {
        let node = nodes[random.random_range(0..nodes.len())];
        let (process, duration) =
            (self.faults.process(node), longest / (1 << random.random_range(0..6)));
        let backup = self.ledger.lock().lock().backup.clone().filter(|_| nodes.len() == 1);
        let kinds = ["kill", "clock step", "store outage", "freeze", "takeover"];
        let kind = kinds[random.random_range(0..4 + usize::from(backup.is_some()))];
        self.note(node, &format!("{kind} ({duration:?})"));
        self.faults.count(kind, 1);
        match kind {
            "kill" => process.signal(ProcessStatus::Killed),
            "clock step" => self.faults.step_clock(node, random.random_range(-3600..3600)),
            "store outage" => self.faults.store_outage(node, duration),
            _ => {
                process.signal(ProcessStatus::Frozen);
                spawn::task(
                    "resume",
                    clock::sleep(duration).map(move |()| process.signal(ProcessStatus::Running)),
                );
            }
        }
        if let Some((name, acknowledged)) = backup.filter(|_| kind == "takeover") {
            *self.ledger.lock() =
                Arc::new(Mutex::new(Ledger { acknowledged, ..Ledger::default() }));
            self.supervise("successor", Some(name));
            nodes.push("successor");
        }
        self.observe(Duration::from_millis(random.random_range(100..15_000))).await;
    }

    async fn query(&self, sql: &str) -> Result<Vec<Vec<String>>> {
        let core = self.core().ok_or_else(|| Error::unavailable("the server is not running"))?;
        SimulatedClient::connect("checker".into(), core.frontend(), &self.history)
            .await?
            .query(sql)
            .await
    }

    /// Repeats a step until it succeeds; the delays that are left end in time.
    async fn eventually(&self, step: impl AsyncFn() -> Result<()>) {
        let deadline = clock::now() + SECOND * 1000;
        while let Err(error) = step().await {
            assert!(clock::now() < deadline, "no progress without faults: {error}");
            self.observe(SECOND * 3).await;
        }
    }

    async fn check_rows(&self) -> Result<()> {
        self.query("INSERT INTO t VALUES (0)").await?;
        let acknowledged = self.ledger.lock().lock().acknowledged.clone();
        let rows = self.query("SELECT n, rows FROM t, v").await?;
        let found: BTreeSet<u64> =
            rows.iter().map(|row| row[0].parse().expect("a number")).collect();
        assert!(
            acknowledged.is_subset(&found),
            "acknowledged rows are lost: {:?}",
            &acknowledged - &found
        );
        assert!(
            self.ledger.lock().lock().rolled_back.is_disjoint(&found),
            "a row that was rolled back exists"
        );
        assert_eq!(rows[0][1], rows.len().to_string(), "the view differs from its table");
        self.faults.count("rows acknowledged", acknowledged.len());
        Ok(())
    }

    /// Damages a file of `t`. Another table must still be written and compacted, and nothing is
    /// lost once the file is put back.
    async fn check_damage(&self, random: &mut SmallRng) {
        let run = async |sql: &str| self.eventually(async || self.query(sql).await.map(drop)).await;
        run("VACUUM FULL").await;
        let files = self.core().map(|core| core.version().levels.concat()).unwrap_or_default();
        let Some(file) = files.iter().max_by_key(|file| file.size_bytes) else { return };
        let Ok(whole) = self.objects.get(&file.object).await else { return };
        let mut damaged = whole.to_vec();
        damaged[random.random_range(0..whole.len())] ^= 0xff;
        self.objects.put(&file.object, damaged.into()).await.expect("a write");
        self.note("world", &format!("{} is damaged", file.object));
        self.faults.count("damage", 1);
        run("CREATE TABLE IF NOT EXISTS other (n int PRIMARY KEY, padding text)").await;
        for n in 0..12 {
            run(&format!("INSERT INTO other VALUES ({n}, repeat('x', 300000))")).await;
        }
        let vacuum = async || {
            let done = clock::timeout(SECOND * 100, self.query("VACUUM FULL")).await;
            done.expect("compaction goes on around a damaged file").map(drop)
        };
        self.eventually(vacuum).await;
        self.objects.put(&file.object, whole).await.expect("a write");
        run("VERIFY STORE; RECOVER").await;
        self.eventually(async || self.check_rows().await).await;
    }

    /// The last automatic backup catches up with the files of the committed version.
    async fn check_automatic_backup(&self) -> Result<()> {
        let newest =
            backup::list(&self.objects).await?.into_iter().rfind(|backup| backup.is_automatic);
        let (saved, _) = backup::read(
            &self.objects,
            &newest.ok_or_else(|| Error::unavailable("no automatic backup"))?.name,
        )
        .await?;
        let version =
            self.core().ok_or_else(|| Error::unavailable("the server is not running"))?.version();
        let is_current = version.files().all(|file| saved.objects.contains(&file.object));
        is_current.then_some(()).ok_or_else(|| Error::unavailable("the automatic backup is behind"))
    }

    async fn check_no_garbage(&self) -> Result<()> {
        for backup in backup::list(&self.objects).await?.iter().filter(|b| !b.is_automatic) {
            self.query(&format!("ALTER SYSTEM DROP BACKUP '{}'", backup.name)).await?;
        }
        // A named backup may have been taken meanwhile.
        for backup in self.names("backups/").await.iter().filter(|name| name.contains("/auto.")) {
            self.objects.delete(backup).await?;
        }
        let version =
            self.core().ok_or_else(|| Error::unavailable("the server is not running"))?.version();
        let stored = self.names("sst/").await;
        let garbage = &stored - &version.files().map(|f| f.object.clone()).collect();
        if !garbage.is_empty() {
            return Err(Error::unavailable(format!(
                "garbage is left: {garbage:?} with {:?}",
                version.fence
            )));
        }
        self.faults
            .count("committed files collected", self.committed.lock().difference(&stored).count());
        Ok(())
    }

    async fn check_end(&self, seed: u64, random: &mut SmallRng, has_successor: bool) {
        self.eventually(async || self.check_rows().await).await;
        if seed % 4 < 2 {
            self.check_damage(random).await;
        }
        let backup = self.ledger.lock().lock().backup.clone();
        if let Some((name, _)) = backup {
            backup::read(&self.objects, &name)
                .await
                .expect("an acknowledged backup with all its files");
        }
        self.eventually(async || self.check_automatic_backup().await).await;
        // A predecessor goes on writing until it notices the takeover, with numbers that the fence
        // reaches only later.
        if !has_successor {
            self.eventually(async || self.check_no_garbage().await).await;
        }
        self.observe(SECOND * 3).await;
    }
}

async fn play(seed: u64) -> FaultCounts {
    START.set(Some(clock::now()));
    let mut random = seeded(seed);
    let dir =
        tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).expect("a directory");
    let url = if seed % 7 == 1 {
        dir.path().join("store").display().to_string()
    } else {
        "memory://bucket".into()
    };
    // Longer than every timeout of a request; sometimes longer than every timeout.
    let longest = SECOND * if seed % 41 == 40 { 700 } else { 40 };
    let faults = IoFaults::new(seed, [5, 15, 40][random.random_range(0..3)], longest);
    let (listeners, ledger, is_writing, committed, history) = Default::default();
    let (objects, is_cluster, next_row) =
        (ObjectStorage::open(&url).expect("a store"), seed.is_multiple_of(2), AtomicU64::new(1));
    let objects = if seed % 7 > 3 { objects.as_if_remote() } else { objects };
    let flush_interval = SECOND * [0, 1, 1, 2, 5][random.random_range(0..5)];
    let world = Arc::new(World {
        dir,
        flush_interval,
        objects,
        faults,
        listeners,
        is_cluster,
        ledger,
        next_row,
        is_writing,
        committed,
        history,
    });
    let mut nodes =
        if is_cluster { vec!["main", "worker1", "worker2", "worker3"] } else { vec!["main"] };
    nodes.iter().for_each(|node| world.supervise(node, None));
    world.eventually(async || world.query(SCHEMA).await.map(drop)).await;

    world.is_writing.store(true, Ordering::Relaxed);
    world.faults.enable(true);
    world.observe(SECOND * 4).await;
    for _ in 0..6 {
        world.inject(&mut random, &mut nodes, longest).await;
    }
    if longest > SECOND * 40 {
        world.observe(longest).await;
    }
    world.faults.enable(false);
    world.is_writing.store(false, Ordering::Relaxed);
    world.note("world", "no more faults");

    world.check_end(seed, &mut random, nodes.contains(&"successor")).await;
    world.faults.counts.lock().clone()
}

fn world(seed: u64) -> FaultCounts {
    super::entropy::seed(seed);
    eddyline_env::simulation::enter(elapsed);
    tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .expect("a runtime")
        .block_on(play(seed))
}

#[test]
fn no_committed_file_and_no_acknowledged_row_is_lost() {
    let (seeds, mut all) =
        (super::seeds(crate::harness::sized(8, 100, 10_000)), FaultCounts::new());
    for seed in seeds.clone() {
        super::run(seed, world)
            .into_iter()
            .for_each(|(what, times)| *all.entry(what).or_default() += times);
    }
    println!("seeds {seeds:?}: {all:#?}");
    for kind in [
        "takeover",
        "damage",
        "log.fsync failed",
        "file.rename failed",
        "store.reply failed",
        "committed files collected",
        "seconds with unflushed rows",
    ] {
        assert!(seeds.end - seeds.start < 100 || all.get(kind) > Some(&0), "no world had: {kind}");
    }
}
