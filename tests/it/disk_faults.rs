//! Slow and failing disks, clock steps and stale servers, injected from outside into real
//! processes.
//!
//! They need nothing of the program under test, so `EDDYLINE_PROGRAM` may name an earlier release.
//! Those that wait for timeouts run nightly.
#![cfg(target_os = "linux")]

use crate::harness::cluster::{NodeProcess, TestCluster, connect};
use crate::harness::{
    TIMEOUT, TestServer, UPLOAD_EVERY_COMMIT, exit_code, free_address, program, refused, rows, run,
    run_with_retries, standalone, value,
};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use tokio_postgres::Client;

/// A directory with the library of `disk_faults.c` and its switches.
struct Disk(tempfile::TempDir);

impl Disk {
    fn new() -> Self {
        let disk = Disk(tempfile::Builder::new().prefix("disk").tempdir().expect("a directory"));
        let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/it/disk_faults.c");
        let built = Command::new("cc")
            .args(["-shared", "-fPIC", "-Wall", "-Werror", "-o"])
            .arg(disk.path("faults.so"))
            .arg(source)
            .status();
        assert!(built.expect("a C compiler").success());
        disk
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn set(&self, fault: &str, number: i32, path: &str) {
        std::fs::write(self.path("next"), format!("{number} {path}")).expect("written");
        std::fs::rename(self.path("next"), self.path(fault)).expect("renamed");
    }

    fn clear(&self, fault: &str) {
        std::fs::remove_file(self.path(fault)).expect("removed");
    }

    /// A server with 200 rows in two files.
    async fn server(&self) -> (TestServer, Client) {
        let (library, switches) =
            (self.path("faults.so").display().to_string(), self.path("").display().to_string());
        let server = TestServer::start_with(
            &self.path("data"),
            &[],
            &[("LD_PRELOAD", &library), ("FAULT_DIR", &switches), UPLOAD_EVERY_COMMIT],
        );
        let client = server.connect().await;
        run(
            &client,
            "CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t SELECT generate_series(1, 100)",
        )
        .await;
        run(&client, "INSERT INTO t SELECT generate_series(101, 200)").await;
        (server, client)
    }

    fn node(&self, cluster: &TestCluster, roles: &str, listen: &str) -> NodeProcess {
        let mut command = program();
        command
            .env("LD_PRELOAD", self.path("faults.so"))
            .env("FAULT_DIR", self.path(""))
            .envs([UPLOAD_EVERY_COMMIT]);
        TestCluster::await_ready(cluster.spawn_command(command, "faulty", roles, listen, &[]))
    }
}

async fn assert_whole(client: &Client, count: &str) {
    assert_eq!(rows(client, "VERIFY STORE").await, Vec::<Vec<String>>::new());
    assert_eq!(value(client, "SELECT count(id) FROM t").await, count);
}

#[tokio::test]
async fn a_file_whose_fsync_failed_is_written_again() {
    let disk = Disk::new();
    let (_server, client) = disk.server().await;
    disk.set("lose-once", libc::EIO, "store/.tmp/");
    run(&client, "INSERT INTO t VALUES (201)").await;
    assert!(!disk.path("lose-once").exists(), "no fsync failed");
    assert_whole(&client, "201").await;
}

#[tokio::test]
async fn a_blocked_fsync_does_not_block_queries() {
    let disk = Disk::new();
    let (server, client) = disk.server().await;
    let mut writers = Vec::new();
    for n in 0..4 {
        run(&client, &format!("CREATE TABLE u{n} (id int)")).await;
        writers.push((server.connect().await, format!("INSERT INTO u{n} VALUES (1)")));
    }
    disk.set("slow", i32::MAX, "store/.tmp/");
    let read = async {
        sleep(Duration::from_secs(1)).await;
        timeout(TIMEOUT, run(&client, "SELECT 1")).await.expect("an answer while fsync blocks");
        disk.clear("slow");
    };
    tokio::join!(
        futures::future::join_all(writers.iter().map(|(writer, sql)| run(writer, sql))),
        read
    );
}

#[tokio::test]
#[ignore = "nightly"]
async fn vacuum_full_waits_for_a_slow_log() {
    let disk = Disk::new();
    let (server, client) = disk.server().await;
    let other = server.connect().await;
    // The request waits behind another write, well past the 30 s that most requests get.
    disk.set("slow", 26_000, "meta/raft.");
    let vacuum = async {
        sleep(Duration::from_millis(200)).await;
        run(&client, "VACUUM FULL").await;
    };
    tokio::join!(run(&other, "CREATE SCHEMA s"), vacuum);
    disk.clear("slow");
    sleep(Duration::from_secs(5)).await;
    assert_whole(&client, "200").await;
}

/// Blocks the meta log until a transaction's commit has timed out, and starts a statement before
/// unblocking it. Checks the rows of `c`, which starts as (1, 0), on one server and on a cluster.
async fn follow_timed_out_commit(
    transaction: &str,
    next: &str,
    if_committed: &str,
    if_rolled_back: &str,
) {
    let check = async |disk: &Disk, client: Client, other: Client| {
        run_with_retries(&client, "CREATE TABLE IF NOT EXISTS c (id int PRIMARY KEY, v int)").await;
        run(&client, "INSERT INTO c VALUES (1, 0)").await;
        run(&client, &format!("BEGIN; CREATE SCHEMA s; {transaction}")).await;
        disk.set("slow", i32::MAX, "meta/raft.");
        refused(&client, "COMMIT").await;
        let unblock = async {
            sleep(Duration::from_secs(2)).await;
            disk.clear("slow");
        };
        let (result, ()) = tokio::join!(other.batch_execute(next), unblock);
        if result.is_err_and(|error| error.code().is_none_or(|code| code.code() != "23514")) {
            run_with_retries(&other, next).await;
        }
        let is_committed =
            value(&other, "SELECT count(*) FROM pg_namespace WHERE nspname = 's'").await == "1";
        assert_eq!(
            value(&other, "SELECT v FROM c").await,
            if is_committed { if_committed } else { if_rolled_back }
        );
    };
    let (disk, meta_disk) = (Disk::new(), Disk::new());
    let (server, client) = disk.server().await;
    let cluster = TestCluster::new(meta_disk.0.path(), 1);
    let _meta = meta_disk.node(&cluster, "meta", &cluster.meta[0]);
    let node = cluster.start("worker", "compute,frontend");
    tokio::join!(
        check(&disk, client, server.connect().await),
        check(&meta_disk, connect(&node).await, connect(&node).await)
    );
}

#[tokio::test]
#[ignore = "nightly"]
async fn a_timed_out_commit_with_ddl_causes_no_lost_update() {
    follow_timed_out_commit(
        "UPDATE c SET v = v + 1; CREATE TABLE u (id int)",
        "UPDATE c SET v = v + 10",
        "11",
        "10",
    )
    .await;
}

#[tokio::test]
#[ignore = "nightly"]
async fn a_constraint_whose_commit_timed_out_is_not_violated() {
    follow_timed_out_commit("ALTER TABLE c ADD CHECK (v >= 0)", "UPDATE c SET v = -1", "0", "-1")
        .await;
}

/// Blocks the commit of a compaction whose files are written for so many seconds, and steps the
/// clock meanwhile.
async fn delay_compaction_commit(seconds: u64, clock_step: i32) {
    let disk = Disk::new();
    let (_server, client) = disk.server().await;
    disk.set("slow", i32::MAX, "store/.tmp/");
    let faults = async {
        // VACUUM FULL first logs its request, which must get through.
        while std::fs::read_dir(disk.path("data/store/.tmp")).expect("a directory").next().is_none()
        {
            sleep(Duration::from_millis(50)).await;
        }
        disk.set("slow", i32::MAX, "meta/raft.");
        sleep(Duration::from_secs(3)).await;
        disk.set("clock", clock_step, "");
        sleep(Duration::from_secs(seconds - 3)).await;
        disk.clear("slow");
    };
    let vacuum = async {
        run(&client, "VACUUM FULL").await;
        assert!(!disk.path("slow").exists(), "the commit was not delayed");
    };
    timeout(3 * TIMEOUT, async { tokio::join!(vacuum, faults) })
        .await
        .expect("the compaction ends");
    sleep(Duration::from_secs(5)).await;
    assert_whole(&client, "200").await;
}

#[tokio::test]
#[ignore = "nightly"]
async fn a_compaction_that_commits_after_its_timeout_keeps_its_files() {
    delay_compaction_commit(52, 0).await;
}

#[tokio::test]
#[ignore = "nightly"]
async fn a_clock_step_during_a_compaction_deletes_nothing() {
    delay_compaction_commit(25, 11 * 60).await;
}

#[tokio::test]
#[ignore = "nightly"]
async fn a_checkpoint_that_waits_eleven_minutes_for_one_node_keeps_the_files_of_the_other() {
    let disk = Disk::new();
    let cluster = TestCluster::new(disk.0.path(), 1);
    let (metas, mut command) = (cluster.start_metas(), program());
    command.envs([UPLOAD_EVERY_COMMIT]);
    let healthy = TestCluster::await_ready(cluster.spawn_command(
        command,
        "healthy",
        "compute",
        &free_address(),
        &[],
    ));
    let _nodes = (metas, healthy, disk.node(&cluster, "compute", &free_address()));
    let frontend = cluster.start("frontend", "frontend,compactor");
    let client = connect(&frontend).await;
    run(&client, "CREATE TABLE t (id int PRIMARY KEY); SET statement_timeout = '20s'").await;
    disk.set("fail", libc::EIO, "store/.tmp/");
    client
        .batch_execute("INSERT INTO t SELECT generate_series(1, 200)")
        .await
        .expect_err("one node cannot write");
    sleep(Duration::from_secs(11 * 60)).await;
    disk.clear("fail");
    run_with_retries(&client, "INSERT INTO t VALUES (201)").await;
    assert_whole(&client, "201").await;
}

#[tokio::test]
async fn a_member_whose_log_fails_exits_and_the_cluster_continues() {
    let disk = Disk::new();
    let cluster = TestCluster::new(disk.0.path(), 3);
    let mut faulty = disk.node(&cluster, "meta,frontend", &cluster.meta[0]);
    let start = |n: usize| {
        TestCluster::await_ready(cluster.spawn_command(
            program(),
            &n.to_string(),
            "meta,compute,frontend",
            &cluster.meta[n],
            &[],
        ))
    };
    let others = [start(1), start(2)];
    let client = connect(&others[0]).await;
    // This succeeds once the node has a vote.
    for node in [2, 3, 1] {
        run_with_retries(&client, &format!("ALTER SYSTEM PROMOTE NODE {node}")).await;
    }
    run_with_retries(&client, "CREATE TABLE IF NOT EXISTS t (id int PRIMARY KEY)").await;
    disk.set("fail-once", libc::ENOSPC, "meta/raft.");
    run_with_retries(&client, "INSERT INTO t VALUES (1)").await;
    assert_eq!(exit_code(&mut faulty.child).await, Some(1));
    let restarted = disk.node(&cluster, "meta,frontend", &cluster.meta[0]);
    let client = connect(&restarted).await;
    run_with_retries(&client, "INSERT INTO t VALUES (2)").await;
    assert_whole(&client, "2").await;
}

#[tokio::test]
async fn a_frozen_server_that_was_replaced_deletes_nothing_and_exits() {
    let disk = Disk::new();
    let (mut old, client) = disk.server().await;
    run(&client, "ALTER SYSTEM BACKUP").await;
    old.signal("-STOP");
    let store = disk.path("data/store").display().to_string();
    let new = TestServer::start_with(
        &disk.path("new"),
        &["--store-url", &store, "--restore", "latest"],
        &[],
    );
    let client = new.connect().await;
    run(&client, "INSERT INTO t VALUES (201)").await;
    old.signal("-CONT");
    let exit = old.exit_code().await;
    assert_whole(&client, "201").await;
    assert_eq!(exit, Some(1));
}

#[tokio::test]
async fn an_old_copy_of_a_data_directory_is_refused_however_often_it_starts() {
    let disk = Disk::new();
    disk.server().await.0.kill_hard();
    crate::upgrade::copy(&disk.path("data/meta"), &disk.path("copy/meta"));
    TestServer::start(&disk.path("data")).kill_hard();
    for attempt in 0..4 {
        let mut child = standalone(&disk.path("copy"))
            .arg("--store-url")
            .arg(disk.path("data/store"))
            .spawn()
            .expect("the binary starts");
        let exit = exit_code(&mut child).await;
        let _ = (child.kill(), child.wait());
        assert_eq!(exit, Some(2), "attempt {attempt}");
    }
}
