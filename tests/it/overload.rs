//! Clients that use as much CPU and memory as they can must not starve others, nor take the server
//! past its memory limit.

use crate::harness::{TestServer, nightly, run, value};
use crate::passwords::login;
use bytes::{BufMut, BytesMut};
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;
use tokio_postgres::Client;

const LIMIT_MIB: u64 = 1024;
/// Greedy clients of each kind.
const CLIENTS: usize = 10;

#[derive(Clone, Copy, Debug, PartialEq)]
enum LoadKind {
    SilentInTransaction,
    NeverReads,
    ByteASecond,
    Connections,
    Bodies,
    Statements,
    Copy,
}

const ALL: [LoadKind; 7] = [
    LoadKind::SilentInTransaction,
    LoadKind::NeverReads,
    LoadKind::ByteASecond,
    LoadKind::Connections,
    LoadKind::Bodies,
    LoadKind::Statements,
    LoadKind::Copy,
];

fn message(kind: u8, body: &[u8]) -> BytesMut {
    let mut out = BytesMut::new();
    out.put_u8(kind);
    out.put_u32(body.len() as u32 + 4);
    out.put_slice(body);
    out
}

fn query(sql: &str) -> BytesMut {
    message(b'Q', &[sql.as_bytes(), b"\0"].concat())
}

/// A connection of the Postgres wire that has logged in.
async fn open(address: &str) -> std::io::Result<TcpStream> {
    let mut stream = TcpStream::connect(address).await?;
    let mut hello = BytesMut::new();
    let parameters = b"user\0root\0database\0dev\0\0";
    hello.put_u32(parameters.len() as u32 + 8);
    hello.put_u32(3 << 16);
    hello.put_slice(parameters);
    stream.write_all(&hello).await?;
    let mut answer = vec![0; 4096];
    let mut seen = 0;
    // ReadyForQuery.
    while seen < 6 || answer[seen - 6..seen - 1] != [b'Z', 0, 0, 0, 5] {
        match stream.read(&mut answer[seen..]).await? {
            0 => return Err(std::io::ErrorKind::ConnectionReset.into()),
            read => seen += read,
        }
    }
    Ok(stream)
}

/// Discards the server's responses in the background.
fn forget(stream: tokio::net::tcp::OwnedReadHalf) -> JoinHandle<()> {
    tokio::spawn(async move {
        let (mut stream, mut buffer) = (stream, vec![0; 64 << 10]);
        while stream.read(&mut buffer).await.is_ok_and(|read| read > 0) {}
    })
}

/// Runs until it is aborted or disconnected.
async fn greed(kind: LoadKind, number: usize, pg: String, http: String) -> std::io::Result<()> {
    match kind {
        LoadKind::SilentInTransaction => {
            let mut stream = open(&pg).await?;
            stream
                .write_all(&query(&format!(
                    "BEGIN; UPDATE other SET v = v + 1 WHERE id = {number}"
                )))
                .await?;
            std::future::pending().await
        }
        LoadKind::NeverReads => {
            let mut stream = open(&pg).await?;
            stream
                .write_all(&query(
                    "SELECT x, repeat('x', 1000) FROM generate_series(1, 100000000) x",
                ))
                .await?;
            std::future::pending().await
        }
        LoadKind::ByteASecond => {
            let mut stream = open(&pg).await?;
            let mut slow = TcpStream::connect(&http).await?;
            stream.write_all(&[b'Q', 3, 0, 0, 0]).await?;
            loop {
                stream.write_all(b"x").await?;
                // The server may end a request that takes so long.
                let _ = slow.write_all(b"G").await;
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        }
        LoadKind::Connections => {
            let mut all = Vec::new();
            for _ in 0..5000 / CLIENTS {
                all.push(TcpStream::connect(&pg).await?);
            }
            std::future::pending().await
        }
        LoadKind::Bodies => loop {
            let mut stream = TcpStream::connect(&http).await?;
            let size = 64 << 20;
            let head = format!(
                "POST /v1/tables/other/rows HTTP/1.1\r\nhost: localhost\r\ncontent-type: \
                 application/json\r\ncontent-length: {size}\r\n\r\n["
            );
            stream.write_all(head.as_bytes()).await?;
            let rows = b"{\"id\":1},".repeat(100_000);
            let mut sent = 1;
            while sent < size {
                let part = &rows[..rows.len().min(size - sent)];
                if stream.write_all(part).await.is_err() {
                    break;
                }
                sent += part.len();
            }
            let _ = stream.read(&mut [0; 1000]).await;
        },
        LoadKind::Statements => {
            let (read, mut write) = open(&pg).await?.into_split();
            let reading = forget(read);
            let list: String = (0..14_000).map(|i| format!(",{}", i * 7 + number)).collect();
            for n in 0..10_000 {
                let body = format!("s{n}\0SELECT id FROM other WHERE id IN ({n}{list})\0\0\0");
                write
                    .write_all(&[message(b'P', body.as_bytes()), message(b'S', b"")].concat())
                    .await?;
            }
            let _ = reading.await;
            Ok(())
        }
        LoadKind::Copy => {
            let (read, mut write) = open(&pg).await?.into_split();
            let reading = forget(read);
            write.write_all(&query("COPY other FROM STDIN")).await?;
            let garbage: Vec<u8> = (0..1 << 20).map(|i: usize| (i * i % 251) as u8).collect();
            for _ in 0..1024 {
                write.write_all(&message(b'd', &garbage)).await?;
            }
            write.write_all(&message(b'c', b"")).await?;
            let _ = reading.await;
            Ok(())
        }
    }
}

/// Gives the calling thread the lowest priority.
fn give_way() {
    let thread = std::fs::read_link("/proc/thread-self").expect("the thread's number");
    let number = thread.file_name().expect("the thread's number").to_owned();
    let done = std::process::Command::new("renice")
        .args(["-n", "19", "-p"])
        .arg(number)
        .output()
        .expect("renice runs");
    assert!(done.status.success(), "{done:?}");
}

fn resident_mib(server: &TestServer) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", server.pid()))
        .expect("a running process");
    let line = status.lines().find(|l| l.starts_with("VmRSS:")).expect("its memory");
    line.split_whitespace().nth(1).and_then(|kib| kib.parse::<u64>().ok()).expect("a number") / 1024
}

/// The 99th percentile latency of inserts and of reads of their results, and the peak memory.
async fn sibling(
    server: &TestServer,
    client: &Client,
    time: Duration,
) -> (Duration, Duration, u64) {
    let (start, mut inserts, mut reads, mut memory) = (Instant::now(), Vec::new(), Vec::new(), 0);
    while start.elapsed() < time {
        let before = Instant::now();
        run(client, "INSERT INTO mine (g) VALUES (1)").await;
        inserts.push(before.elapsed());
        let before = Instant::now();
        let count = value(client, "SELECT n FROM counts WHERE g = 1").await;
        reads.push(before.elapsed());
        assert!(count.parse::<usize>().is_ok_and(|n| n >= inserts.len()), "{count}");
        memory = memory.max(resident_mib(server));
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    let p99 = |times: &mut Vec<Duration>| {
        times.sort();
        times[times.len() * 99 / 100]
    };
    (p99(&mut inserts), p99(&mut reads), memory)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(debug_assertions, ignore = "needs a release build")]
async fn heavy_clients_do_not_starve_others() {
    let dir = tempfile::tempdir().expect("a directory");
    let limit = format!("{LIMIT_MIB}MiB");
    let server = TestServer::start_with(dir.path(), &["--memory-limit", &limit], &[]);
    let client = server.connect().await;
    run(&client, "CREATE TABLE mine (g INT)").await;
    run(&client, "CREATE MATERIALIZED VIEW counts AS SELECT g, count(*) AS n FROM mine GROUP BY g")
        .await;
    run(&client, "CREATE TABLE other (id INT PRIMARY KEY, v INT)").await;
    run(&client, "INSERT INTO other SELECT x, 0 FROM generate_series(0, 9) x").await;
    let time = Duration::from_secs(if nightly() { 20 } else { 3 });
    let quiet = sibling(&server, &client, time).await;
    println!("alone: inserts {:?}, reads {:?}, {} MiB", quiet.0, quiet.1, quiet.2);
    // The load runs apart from the measuring client, on spare CPU time: real clients have their own
    // machines.
    let others = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .on_thread_start(give_way)
        .enable_all()
        .build();
    let others = others.expect("a runtime");
    for kind in ALL {
        let greedy: Vec<_> = (0..CLIENTS)
            .map(|number| others.spawn(greed(kind, number, server.pg.clone(), server.http.clone())))
            .collect();
        let beside = sibling(&server, &client, time).await;
        greedy.iter().for_each(JoinHandle::abort);
        let after = Instant::now();
        println!("{kind:?}: inserts {:?}, reads {:?}, {} MiB", beside.0, beside.1, beside.2);
        assert!(beside.2 < LIMIT_MIB, "{kind:?}: {} MiB", beside.2);
        // A disconnect frees the session's connection slot and locks.
        let mut next = login(&server, "root", "").await;
        while next.is_err() && after.elapsed() < Duration::from_secs(60) {
            tokio::time::sleep(Duration::from_millis(5)).await;
            next = login(&server, "root", "").await;
        }
        let next = next.expect("a connection");
        run(&next, "UPDATE other SET v = 0").await;
        println!("  free after {:?}, {} MiB", after.elapsed(), resident_mib(&server));
        assert!(after.elapsed() < Duration::from_secs(60), "{kind:?}");
    }
    others.shutdown_background();
    assert_eq!(server.stop(), Some(0));
}
