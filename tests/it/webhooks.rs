//! An HTTP sink into a webhook table: requests are signed, ordered, retried and identified by ID.

use crate::harness::{TestServer, refused, rows, run, until};
use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

/// The ID and body of each request.
type ReceivedRequests = Arc<Mutex<Vec<(String, String)>>>;

/// A receiver that fails every third request after it has taken it.
pub fn receiver() -> (String, ReceivedRequests) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let url = format!("http://{}/in", listener.local_addr().expect("an address"));
    let notes = ReceivedRequests::default();
    let taken = notes.clone();
    std::thread::spawn(move || {
        for connection in listener.incoming().flatten() {
            let taken = taken.clone();
            std::thread::spawn(move || serve(connection, &taken));
        }
    });
    (url, notes)
}

fn serve(connection: TcpStream, taken: &ReceivedRequests) {
    let mut reader = BufReader::new(connection);
    loop {
        let (mut length, mut id) = (0, String::new());
        loop {
            let mut line = String::new();
            if reader.read_line(&mut line).unwrap_or(0) == 0 {
                return;
            }
            match line.trim_end().split_once(": ") {
                Some(("content-length", value)) => length = value.parse().expect("a length"),
                Some(("webhook-id", value)) => id = value.to_owned(),
                _ if line.trim().is_empty() => break,
                _ => {}
            }
        }
        let mut body = vec![0; length];
        if reader.read_exact(&mut body).is_err() {
            return;
        }
        let mut taken = taken.lock().expect("no panic");
        taken.push((id, String::from_utf8(body).expect("text")));
        let status = if taken.len().is_multiple_of(3) {
            "503 Service Unavailable"
        } else {
            "204 No Content"
        };
        drop(taken);
        if write!(reader.get_mut(), "HTTP/1.1 {status}\r\nContent-Length: 0\r\n\r\n").is_err() {
            return;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rows_go_from_table_to_table_over_http() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start(dir.path());
    let client = server.connect().await;
    run(&client, "CREATE SECRET hook AS 'whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw'").await;
    run(&client, "CREATE TABLE out (id INT, note VARCHAR) APPEND ONLY").await;
    run(
        &client,
        "CREATE TABLE arrived (id INT PRIMARY KEY, note VARCHAR, len INT GENERATED ALWAYS AS \
         (length(note)) STORED) WITH (connector = 'webhook', signature.algorithm = \
         'standard-webhooks', signature.secret = SECRET hook)",
    )
    .await;
    let sink = |name: &str, url: &str, more: &str| {
        format!("CREATE SINK {name} FROM out WITH (connector = 'http', url = '{url}'{more})")
    };
    let (state, message) = refused(&client, &sink("bad", "ftp://x", "")).await;
    assert!(state == "22023" && message.contains("ftp://x"), "{state} {message}");
    let own = format!("http://{}/v1/webhooks/arrived", server.http);
    run(&client, &sink("signed", &own, ", batch.rows = 7, signature.secret = SECRET hook")).await;
    run(&client, &sink("unsigned", &own, "")).await;
    let (url, notes) = receiver();
    run(&client, &sink("told", &url, ", 'http.header.x-team' = 'data'")).await;
    run(&client, "INSERT INTO out SELECT i, repeat('é', i) FROM generate_series(1, 30) i").await;

    until(&client, "SELECT count(*), sum(len), max(id) FROM arrived", |r| {
        r == [["30", "465", "30"]]
    })
    .await;
    let status = "SELECT name, status, backlog, last_error LIKE '%401%' FROM eddy_catalog.sinks \
                  WHERE name = 'unsigned'";
    until(&client, status, |r| r == [["unsigned", "retrying", "30", "t"]]).await;
    // A retry keeps its ID.
    until(&client, "SELECT backlog FROM eddy_catalog.sinks WHERE name = 'told'", |r| r == [["0"]])
        .await;
    let notes = notes.lock().expect("no panic").clone();
    assert!(notes.len() > 30, "some came twice");
    let distinct: BTreeSet<_> = notes.iter().collect();
    let ids: BTreeSet<_> = notes.iter().map(|(id, _)| id).collect();
    assert_eq!((distinct.len(), ids.len()), (30, 30));
    // A signature mismatch is fixed by altering options, without recreating the sink.
    run(&client, "ALTER SINK unsigned SET (signature.secret = SECRET hook)").await;
    until(&client, "SELECT sum(backlog) FROM eddy_catalog.sinks", |r| r == [["0"]]).await;
    assert_eq!(rows(&client, "SELECT count(*) FROM arrived").await, [["30"]]);
    assert_eq!(server.stop(), Some(0));
}
