//! Many subscribers of one view: each gets each change once and in order, and resumes after a
//! disconnect or a restart.
//!
//! With `EDDYLINE_NIGHTLY` there are 2,000 subscribers.

use crate::harness::{TIMEOUT, TestServer, nightly, run};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::watch;

/// Rows of a statement, and statements a second.
const ROWS: u64 = 100;
const RATE: u64 = 10;

struct FanoutState {
    start: Instant,
    /// When each row's statement returned, in microseconds.
    committed: Vec<AtomicU64>,
    /// A histogram of delivery latency, in milliseconds.
    late: Vec<AtomicU64>,
}

/// Subscribes until all rows have arrived. Reconnects after `leaves` rows.
async fn follow(
    crowd: Arc<FanoutState>,
    mut server: watch::Receiver<String>,
    leaves: Option<usize>,
    begun: tokio::sync::mpsc::Sender<()>,
) {
    let total = crowd.committed.len();
    let (mut seen, mut count, mut newest, mut last, mut leaves) =
        (vec![false; total], 0, None, String::new(), leaves);
    while count < total {
        let address = server.borrow_and_update().clone();
        let Ok(mut socket) = TcpStream::connect(&address).await else {
            tokio::time::sleep(Duration::from_millis(50)).await;
            continue;
        };
        let id = if last.is_empty() { String::new() } else { format!("Last-Event-ID: {last}\r\n") };
        let request = format!(
            "GET /v1/views/v/changes?from=now HTTP/1.1\r\nHost: {address}\r\nAccept: \
             text/event-stream\r\n{id}\r\n"
        );
        if socket.write_all(request.as_bytes()).await.is_err() {
            continue;
        }
        let (mut text, mut is_known) = (Vec::with_capacity(8 << 10), false);
        while count < total && leaves.is_none_or(|most| count < most) {
            if !matches!(socket.read_buf(&mut text).await, Ok(read) if read > 0) {
                break;
            }
            let Some(end) = text.windows(2).rposition(|w| w == b"\n\n") else { continue };
            let whole: Vec<u8> = text.drain(..end + 2).collect();
            let whole = std::str::from_utf8(&whole).expect("text");
            for event in whole.split_terminator("\n\n") {
                assert!(!event.contains("event: reset"), "nothing was missed");
                let Some((_, rest)) = event.split_once("id: ") else { continue };
                last = rest.lines().next().expect("an id").to_owned();
                if !std::mem::replace(&mut is_known, true) {
                    let _ = begun.try_send(());
                }
                let mut of_event: Vec<usize> = vec![];
                for part in rest.split("\"n\":").skip(1) {
                    let digits = part.bytes().take_while(u8::is_ascii_digit).count();
                    of_event.push(part[..digits].parse().expect("a number"));
                }
                let Some(most) = of_event.iter().copied().max() else { continue };
                assert!(
                    newest < of_event.iter().copied().min(),
                    "changes come in the order of their commits"
                );
                newest = Some(most);
                count += of_event.len();
                for n in of_event {
                    assert!(!std::mem::replace(&mut seen[n], true), "{n} came twice");
                }
                let committed = crowd.committed[most].load(Ordering::Relaxed);
                // Recovery time after a kill is not counted as latency.
                if most >= total * 2 / 3 {
                    continue;
                }
                // A change often arrives before its statement has returned.
                let now = if committed > 0 { crowd.start.elapsed().as_micros() as u64 } else { 0 };
                let late = now.saturating_sub(committed) / 1000;
                crowd.late[(late as usize).min(crowd.late.len() - 1)]
                    .fetch_add(1, Ordering::Relaxed);
            }
        }
        leaves = leaves.filter(|most| count < *most);
    }
}

fn resident_kib(pid: u32) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).expect("a status");
    let line = status.lines().find(|line| line.starts_with("VmRSS")).expect("a size");
    line.split_whitespace().nth(1).and_then(|n| n.parse().ok()).expect("a number")
}

fn cpu_seconds(pid: u32) -> f64 {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).expect("figures");
    let fields: Vec<&str> = stat.rsplit(") ").next().expect("fields").split(' ').collect();
    (fields[11].parse::<f64>().expect("ticks") + fields[12].parse::<f64>().expect("ticks")) / 100.0
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_subscribers_get_each_change_once() {
    let (people, seconds) = if nightly() { (2000, 20) } else { (50, 3) };
    let total = (seconds * RATE * ROWS) as usize;
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start(dir.path());
    let client = server.connect().await;
    run(
        &client,
        "CREATE TABLE t (n BIGINT PRIMARY KEY); CREATE MATERIALIZED VIEW v AS SELECT n FROM t",
    )
    .await;
    let atomics = |count: usize| (0..count).map(|_| AtomicU64::new(0)).collect();
    let crowd = Arc::new(FanoutState {
        start: Instant::now(),
        committed: atomics(total),
        late: atomics(60_000),
    });
    let (address, addresses) = watch::channel(server.http.clone());
    let (begun, mut all_begun) = tokio::sync::mpsc::channel(4 * people);
    let before = resident_kib(server.pid());
    let leaves = |i: usize| i.is_multiple_of(5).then_some(total / 4 + i % (total / 4));
    let followers: Vec<_> = (0..people)
        .map(|i| tokio::spawn(follow(crowd.clone(), addresses.clone(), leaves(i), begun.clone())))
        .collect();
    for _ in 0..people {
        tokio::time::timeout(TIMEOUT, all_begun.recv()).await.expect("all have begun");
    }
    let after = resident_kib(server.pid());
    println!("{people} who follow, idle: {} KiB each", (after - before) / people as u64);
    let (mut server, mut client, mut next, start) = (server, client, 0, Instant::now());
    let busy = cpu_seconds(server.pid());
    for statement in 0..seconds * RATE {
        if statement == seconds * RATE * 2 / 3 {
            println!(
                "CPU of the server: {:.2} s in {:.1} s",
                cpu_seconds(server.pid()) - busy,
                start.elapsed().as_secs_f64()
            );
            server.kill_hard();
            server = TestServer::start(dir.path());
            address.send_replace(server.http.clone());
            client = server.connect().await;
        }
        run(
            &client,
            &format!(
                "INSERT INTO t SELECT x FROM generate_series({next}::bigint, {}::bigint) x",
                next + ROWS - 1
            ),
        )
        .await;
        let now = crowd.start.elapsed().as_micros() as u64;
        (next..next + ROWS).for_each(|n| crowd.committed[n as usize].store(now, Ordering::Relaxed));
        next += ROWS;
        tokio::time::sleep_until(
            (start + Duration::from_millis((statement + 1) * 1000 / RATE)).into(),
        )
        .await;
    }
    println!("{:.0} changes a second", total as f64 / start.elapsed().as_secs_f64());
    for follower in followers {
        tokio::time::timeout(TIMEOUT, follower)
            .await
            .expect("all is told in time")
            .expect("each change once, in order");
    }
    let late: Vec<u64> = crowd.late.iter().map(|n| n.load(Ordering::Relaxed)).collect();
    let all: u64 = late.iter().sum();
    let quantile = |part: f64| {
        let (mut left, mut millis) = ((all as f64 * part) as u64, 0);
        while millis < late.len() && left >= late[millis] {
            left -= late[millis];
            millis += 1;
        }
        millis
    };
    println!("after the commit, ms: half {}, 99 % {}, of {all}", quantile(0.5), quantile(0.99));
    assert!(all > 0);
}
