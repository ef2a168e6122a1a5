//! Change feeds: applying the events reproduces the view, across disconnects and restarts.

use crate::harness::http::request;
use crate::harness::{TIMEOUT, TestServer, refused, rows, run, until, value};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio_postgres::NoTls;

pub(crate) struct SseClient {
    socket: BufReader<TcpStream>,
    text: Vec<u8>,
    /// The ID to resume after.
    pub(crate) last: String,
}

/// The payload is parsed only on demand.
pub(crate) struct SseEvent {
    pub(crate) name: String,
    pub(crate) data: String,
}

impl SseEvent {
    fn json(&self) -> Value {
        serde_json::from_str(&self.data).unwrap_or_else(|e| panic!("{e}: {}", self.data))
    }
}

impl SseClient {
    pub(crate) async fn start(http: &str, path: &str, last: &str) -> SseClient {
        let mut socket = BufReader::new(TcpStream::connect(http).await.expect("connects"));
        let id = if last.is_empty() { String::new() } else { format!("Last-Event-ID: {last}\r\n") };
        let request = format!(
            "GET {path} HTTP/1.1\r\nHost: {http}\r\nAccept: text/event-stream\r\nAccept-Encoding: \
             gzip\r\n{id}\r\n"
        );
        socket.write_all(request.as_bytes()).await.expect("written");
        let mut head = vec![];
        while !head.ends_with(b"\r\n\r\n") {
            head.push(socket.read_u8().await.expect("an answer"));
        }
        let head = String::from_utf8(head).expect("text");
        assert!(head.starts_with("HTTP/1.1 200") && head.contains("text/event-stream"), "{head}");
        SseClient { socket, text: vec![], last: last.to_owned() }
    }

    /// The next event; `None`: the server has ended the feed.
    pub(crate) async fn next(&mut self) -> Option<SseEvent> {
        loop {
            if let Some(end) = self.text.windows(2).position(|w| w == b"\n\n") {
                let event: Vec<u8> = self.text.drain(..end + 2).collect();
                let event = String::from_utf8(event).expect("text");
                let field = |name: &str| {
                    event.lines().find_map(|line| line.strip_prefix(name)).map(str::to_owned)
                };
                if let Some(id) = field("id: ") {
                    self.last = id;
                }
                return Some(SseEvent { name: field("event: ")?, data: field("data: ")? });
            }
            let mut size = String::new();
            while !size.ends_with("\r\n") {
                size.push(char::from(self.socket.read_u8().await.ok()?));
            }
            let size = usize::from_str_radix(size.trim(), 16).expect("the size of a chunk");
            if size == 0 {
                return None;
            }
            let mut chunk = vec![0; size + 2];
            self.socket.read_exact(&mut chunk).await.ok()?;
            self.text.extend_from_slice(&chunk[..size]);
        }
    }
}

/// The multiset of rows that the events have produced.
#[derive(Default)]
struct Copy {
    rows: BTreeMap<String, i64>,
    ids: Vec<u64>,
}

impl Copy {
    fn add(&mut self, row: &Value, count: i64) {
        let known = self.rows.entry(row.to_string()).or_default();
        *known += count;
        assert!(*known >= 0, "{row} was not there");
        self.rows.retain(|_, n| *n != 0);
    }

    fn apply(&mut self, event: &SseEvent, last: &str) {
        let data = event.json();
        assert_eq!(data["event"], json!(event.name));
        match event.name.as_str() {
            "reset" => self.rows.clear(),
            "rows" => {
                data["rows"].as_array().expect("rows").iter().for_each(|row| self.add(row, 1))
            }
            "changes" => {
                for change in data["changes"].as_array().expect("changes") {
                    match change["op"].as_str() {
                        Some("insert") => self.add(&change["row"], 1),
                        Some("delete") => self.add(&change["row"], -1),
                        Some("update") => {
                            assert_ne!(change["old"], change["row"], "a change");
                            self.add(&change["old"], -1);
                            self.add(&change["row"], 1);
                        }
                        other => panic!("{other:?}"),
                    }
                }
            }
            "progress" => {}
            other => panic!("{other}: {data}"),
        }
        if let Ok(id) = last.parse() {
            assert!(self.ids.last().is_none_or(|before| *before <= id), "epochs ascend");
            self.ids.push(id);
        }
    }

    /// Reads on until the copy has the rows of the relation, which does not change any more.
    async fn becomes(&mut self, follower: &mut SseClient, server: &TestServer, name: &str) {
        let wanted = shown(server, name);
        let reach = async {
            while self.rows != wanted {
                let event = follower.next().await.expect("an event");
                self.apply(&event, &follower.last);
            }
        };
        if tokio::time::timeout(TIMEOUT, reach).await.is_err() {
            panic!("{name} is {wanted:?}, and its copy {:?}", self.rows);
        }
    }
}

fn shown(server: &TestServer, name: &str) -> BTreeMap<String, i64> {
    let (status, body) =
        request(server, "GET", &format!("/v1/views/{name}/rows?shape=objects&limit=100000"), None);
    assert_eq!(status, 200, "{body}");
    let mut rows = BTreeMap::new();
    let answer: Value = serde_json::from_str(&body).expect("JSON");
    answer["rows"]
        .as_array()
        .expect("rows")
        .iter()
        .for_each(|row| *rows.entry(row.to_string()).or_default() += 1);
    rows
}

#[tokio::test]
async fn applying_a_feed_reproduces_its_view() {
    let seed: u64 = std::env::var("EDDYLINE_SEED").ok().and_then(|s| s.parse().ok()).unwrap_or(7);
    println!("EDDYLINE_SEED={seed}");
    let mut random = SmallRng::seed_from_u64(seed);
    let dir = tempfile::tempdir().expect("a directory");
    let mut server = TestServer::start(dir.path());
    let client = server.connect().await;
    run(
        &client,
        "CREATE TABLE t (k INT PRIMARY KEY, g INT, s TEXT); INSERT INTO t SELECT i, i % 5, 'a' \
         FROM generate_series(1, 20) i",
    )
    .await;
    run(
        &client,
        "CREATE MATERIALIZED VIEW sums AS SELECT g, count(*) AS n, max(s) AS s FROM t GROUP BY g",
    )
    .await;
    // Without a key: rows repeat.
    run(&client, "CREATE MATERIALIZED VIEW bag AS SELECT g, s FROM t").await;
    let names = ["t", "sums", "bag"];
    let path = |name: &str| format!("/v1/views/{name}/changes");
    let mut followers = vec![];
    for name in names {
        followers.push((
            name,
            SseClient::start(&server.http, &path(name), "").await,
            Copy::default(),
        ));
    }
    let mut client = client;
    for round in 0..12 {
        for _ in 0..random.random_range(1..15) {
            let (k, g) = (random.random_range(1..40), random.random_range(0..5));
            let statement = match random.random_range(0..4) {
                0 => format!("DELETE FROM t WHERE k = {k}"),
                1 => format!("UPDATE t SET g = {g} WHERE k % 7 = {}", k % 7),
                2 => format!(
                    "UPDATE t SET s = 'b' WHERE k = {k}; UPDATE t SET s = 'a' WHERE k = {k}"
                ),
                _ => format!(
                    "INSERT INTO t VALUES ({k}, {g}, 'x{g}') ON CONFLICT (k) DO UPDATE SET g = \
                     excluded.g"
                ),
            };
            run(&client, &statement).await;
        }
        for (name, follower, copy) in &mut followers {
            match random.random_range(0..3) {
                // Nobody reads for a while.
                0 => {}
                1 => copy.becomes(follower, &server, name).await,
                _ => {
                    *follower =
                        SseClient::start(&server.http, &path(name), &follower.last.clone()).await
                }
            }
        }
        if round % 5 == 4 {
            server.kill_hard();
            server = TestServer::start(dir.path());
            client = server.connect().await;
            for (name, follower, _) in &mut followers {
                *follower =
                    SseClient::start(&server.http, &path(name), &follower.last.clone()).await;
            }
        }
    }
    for (name, mut follower, mut copy) in followers {
        copy.becomes(&mut follower, &server, name).await;
        assert!(!copy.rows.is_empty() && !copy.ids.is_empty(), "{name}");
    }
}

#[tokio::test]
async fn refused_and_closed_feeds_report_the_reason() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start(dir.path());
    let client = server.connect().await;
    run(&client, "CREATE TABLE t (k INT PRIMARY KEY); CREATE VIEW plain AS SELECT * FROM t").await;
    for (path, status, said) in [
        ("/v1/views/none/changes", 404, "does not exist"),
        ("/v1/views/plain/changes", 400, "materialized view"),
        ("/v1/tables/t/changes?from=yesterday", 400, "yesterday"),
        ("/v1/tables/t/changes?from=1", 410, "no longer kept"),
        ("/v1/tables/t/changes?from=999999999999999999", 400, "not committed"),
        ("/v1/tables/t/changes?form=now", 400, "form"),
    ] {
        let (got, body) = request(&server, "GET", path, None);
        assert!(got == status && body.contains(said), "{path}: {got} {body}");
    }
    // A client whose position has expired starts over.
    let mut follower = SseClient::start(&server.http, "/v1/tables/t/changes", "1").await;
    assert_eq!(follower.next().await.expect("an event").name, "reset");
    assert_eq!(follower.next().await.expect("an event").name, "progress");
    run(&client, "DROP TABLE t CASCADE").await;
    let end = follower.next().await.expect("an event");
    assert!(end.name == "end" && end.data.contains("42P01"), "{} {}", end.name, end.data);
    assert!(follower.next().await.is_none(), "it has ended");
}

#[tokio::test]
async fn subscription_cursors_resume_at_their_position() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start(dir.path());
    let client = server.connect().await;
    run(&client, "CREATE TABLE t (k INT PRIMARY KEY, v TEXT); INSERT INTO t VALUES (1, 'a')").await;
    run(&client, "CREATE SUBSCRIPTION s FROM t WITH (retention = '1 hour')").await;
    assert_eq!(rows(&client, "SHOW SUBSCRIPTIONS").await, [["s"]]);
    assert_eq!(refused(&client, "DROP TABLE t").await.0, "2BP01");
    run(&client, "DECLARE c SUBSCRIPTION CURSOR FOR s SINCE last").await;
    run(
        &client,
        "INSERT INTO t VALUES (2, 'b'); UPDATE t SET v = 'c' WHERE k = 1; DELETE FROM t WHERE k = \
         2",
    )
    .await;
    let fetched = rows(&client, "FETCH ALL FROM c").await;
    let told: Vec<String> = fetched.iter().map(|row| row[..3].join(" ")).collect();
    assert_eq!(told, ["1 a UpdateDelete", "1 c UpdateInsert"], "the statements were one commit");
    // A FETCH acknowledges the previous one.
    assert!(rows(&client, "FETCH 1 FROM c").await.is_empty());
    run(&client, "INSERT INTO t VALUES (3, 'd'), (4, 'e')").await;
    assert_eq!(rows(&client, "FETCH NEXT FROM c").await.len(), 1);
    server.kill_hard();
    let server = TestServer::start(dir.path());
    let client = server.connect().await;
    run(&client, "DECLARE c SUBSCRIPTION CURSOR FOR s SINCE last").await;
    assert_eq!(rows(&client, "FETCH 100 FROM c").await.len(), 2, "half a commit was not done with");
    let waiting = server.connect().await;
    run(
        &waiting,
        "DECLARE w SUBSCRIPTION CURSOR FOR s; DECLARE all_of_it CURSOR FOR SUBSCRIBE TO t WITH \
         (PROGRESS)",
    )
    .await;
    let first = rows(&waiting, "FETCH ALL FROM all_of_it").await;
    let mut shown: Vec<String> = first.iter().map(|row| row[1..].join(" ")).collect();
    shown.sort();
    assert_eq!(shown, ["f 1 1 c", "f 1 3 d", "f 1 4 e", "t NULL NULL NULL"]);
    assert!(rows(&waiting, "FETCH 5 FROM w WITH (timeout = '100ms')").await.is_empty());
    let (fetched, ()) =
        tokio::join!(rows(&waiting, "FETCH 5 FROM w WITH (timeout = '30s')"), async {
            tokio::time::sleep(Duration::from_millis(300)).await;
            run(&client, "INSERT INTO t VALUES (5, 'f')").await;
        });
    assert_eq!(fetched[0][..3], ["5", "f", "Insert"]);
    run(&waiting, "CLOSE w").await;
    assert_eq!(refused(&waiting, "FETCH 1 FROM w").await.0, "34000");
    assert_eq!(refused(&waiting, "DECLARE x SUBSCRIPTION CURSOR FOR t").await.0, "42809");
    run(&client, "DROP SUBSCRIPTION s; DROP TABLE t").await;
}

#[tokio::test]
async fn subscribe_gives_rows_as_they_are_committed() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start(dir.path());
    let client = server.connect().await;
    let (reader, connection) =
        tokio_postgres::connect(&format!("postgres://root@{}/dev", server.pg), NoTls)
            .await
            .expect("connects");
    let connection = tokio::spawn(connection);
    run(&client, "CREATE TABLE t (k INT PRIMARY KEY); INSERT INTO t VALUES (1)").await;
    let copied = tokio::spawn(async move {
        use futures::StreamExt;
        let mut rows = std::pin::pin!(
            reader.copy_out("COPY (SUBSCRIBE TO t) TO STDOUT").await.expect("begins")
        );
        let mut text = String::new();
        while text.lines().count() < 2 {
            text += std::str::from_utf8(&rows.next().await.expect("a row").expect("a row"))
                .expect("text");
        }
        text
    });
    tokio::time::sleep(Duration::from_millis(300)).await;
    run(&client, "INSERT INTO t VALUES (2)").await;
    let text = tokio::time::timeout(TIMEOUT, copied).await.expect("in time").expect("read");
    let mut told: Vec<&str> =
        text.lines().filter_map(|line| line.split_once('\t')).map(|(_, rest)| rest).collect();
    // If the reader was late, both were there when it began, in any order.
    told.sort_unstable();
    assert_eq!(told, ["1\t1", "1\t2"]);
    let epoch = value(&client, "SELECT max(durable_epoch) FROM eddy_catalog.freshness").await;
    let until_now = rows(&client, &format!("SUBSCRIBE t UP TO {epoch}")).await;
    assert_eq!(until_now.len(), 2, "it ends by itself");
    // The driver keeps its socket open while a COPY is unfinished. Closing it ends the
    // subscription.
    let active = "SELECT count(*) FROM eddy_catalog.sessions WHERE state = 'active'";
    assert_eq!(value(&client, active).await, "2");
    connection.abort();
    until(&client, active, |rows| rows[0][0] == "1").await;
}

#[tokio::test]
async fn a_websocket_gets_the_same_events() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start(dir.path());
    let client = server.connect().await;
    run(&client, "CREATE TABLE t (k INT PRIMARY KEY); INSERT INTO t VALUES (1)").await;
    let shake = async |origin: &str| {
        let mut socket = BufReader::new(TcpStream::connect(&server.http).await.expect("connects"));
        let request = format!(
            "GET /v1/tables/t/changes HTTP/1.1\r\nHost: {}\r\n{origin}Connection: \
             Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: \
             dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n",
            server.http
        );
        socket.write_all(request.as_bytes()).await.expect("written");
        let mut head = vec![];
        while !head.ends_with(b"\r\n\r\n") {
            head.push(socket.read_u8().await.expect("an answer"));
        }
        (socket, String::from_utf8(head).expect("text"))
    };
    let (_, refused) = shake("Origin: https://other.example.com\r\n").await;
    assert!(refused.starts_with("HTTP/1.1 403"), "pages of other sites cannot read: {refused}");
    let (mut socket, head) = shake("").await;
    assert!(
        head.starts_with("HTTP/1.1 101") && head.contains("s3pPLMBiTxaQ9kYGzzhZRbK+xOo="),
        "{head}"
    );
    let mut told = vec![];
    while told.len() < 4 {
        if told.len() == 3 {
            run(&client, "INSERT INTO t VALUES (2)").await;
        }
        // A whole text message of the server: not masked.
        assert_eq!(socket.read_u8().await.expect("a frame"), 0x81);
        let size = match socket.read_u8().await.expect("its size") {
            126 => usize::from(socket.read_u16().await.expect("its size")),
            size => usize::from(size),
        };
        let mut text = vec![0; size];
        socket.read_exact(&mut text).await.expect("its text");
        told.push(serde_json::from_slice::<Value>(&text).expect("JSON"));
    }
    let events: Vec<&str> = told.iter().filter_map(|event| event["event"].as_str()).collect();
    assert_eq!(events, ["reset", "rows", "progress", "changes"]);
    assert_eq!(told[3]["changes"], json!([{"op": "insert", "row": {"k": 2}}]));
}
