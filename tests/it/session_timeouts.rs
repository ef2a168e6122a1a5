//! Timeouts end idle transactions, idle sessions and a stalled COPY.

use crate::harness::{TestServer, run, standalone, until, value};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

#[tokio::test]
async fn an_idle_transaction_times_out_and_releases_its_locks() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start_with(
        dir.path(),
        &["--session-defaults", "idle_in_transaction_session_timeout=400ms; lock_timeout=20s"],
        &[],
    );
    let (silent, other) = (server.connect().await, server.connect().await);
    assert_eq!(value(&other, "SHOW lock_timeout").await, "20s");
    run(&other, "CREATE TABLE t (k INT PRIMARY KEY, v INT)").await;
    run(&other, "INSERT INTO t VALUES (1, 1)").await;
    run(&silent, "BEGIN; UPDATE t SET v = 2 WHERE k = 1").await;
    run(&other, "UPDATE t SET v = v + 10 WHERE k = 1").await;
    assert_eq!(
        value(&other, "SELECT v FROM t").await,
        "11",
        "nothing of the silent one was written"
    );
    assert!(silent.simple_query("SELECT 1").await.is_err(), "its connection has ended");
    // Outside a transaction, only `idle_session_timeout` ends a session.
    let idle = server.connect().await;
    let pid = value(&idle, "SELECT pg_backend_pid()").await;
    run(&idle, "SET idle_session_timeout = 300").await;
    until(&other, &format!("SELECT pid FROM pg_stat_activity WHERE pid = {pid}"), |rows| {
        rows.is_empty()
    })
    .await;
    assert!(idle.simple_query("SELECT 1").await.is_err());
    assert_eq!(value(&other, "SELECT 1").await, "1");
}

#[tokio::test]
async fn defaults_of_sessions_are_checked_at_the_start() {
    let dir = tempfile::tempdir().expect("a directory");
    let output = standalone(dir.path())
        .args(["--session-defaults", "no_such=1"])
        .output()
        .expect("the binary starts");
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && said.contains("no_such"), "{said}");
}

/// A message of the protocol.
fn message(kind: u8, body: &[u8]) -> Vec<u8> {
    let mut bytes = vec![kind];
    bytes.extend((body.len() as u32 + 4).to_be_bytes());
    bytes.extend(body);
    bytes
}

#[tokio::test]
async fn statement_timeout_covers_the_rows_of_a_copy() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start(dir.path());
    let client = server.connect().await;
    run(&client, "CREATE TABLE t (k INT PRIMARY KEY)").await;
    let mut raw = TcpStream::connect(&server.pg).await.expect("connects");
    let startup = b"\0\x03\0\0user\0root\0database\0dev\0options\0-c statement_timeout=300\0\0";
    raw.write_all(&[&(startup.len() as u32 + 4).to_be_bytes(), startup.as_slice()].concat())
        .await
        .expect("sent");
    raw.write_all(&message(b'Q', b"COPY t FROM STDIN\0")).await.expect("sent");
    // One row, and then nothing.
    raw.write_all(&message(b'd', b"1\n")).await.expect("sent");
    let mut answer = Vec::new();
    let until_refused = async {
        while !answer.windows(5).any(|w| w == b"57014") {
            assert!(
                raw.read_buf(&mut answer).await.expect("an answer") > 0,
                "the connection goes on"
            );
        }
    };
    tokio::time::timeout(Duration::from_secs(20), until_refused).await.expect("the COPY is ended");
    raw.write_all(&message(b'c', b"")).await.expect("sent");
    raw.write_all(&message(b'Q', b"SELECT 'still here'\0")).await.expect("sent");
    let until_answered = async {
        while !answer.windows(10).any(|w| w == b"still here") {
            assert!(
                raw.read_buf(&mut answer).await.expect("an answer") > 0,
                "the connection goes on"
            );
        }
    };
    tokio::time::timeout(Duration::from_secs(20), until_answered)
        .await
        .expect("the session goes on");
    assert_eq!(value(&client, "SELECT count(*) FROM t").await, "0");
}
