//! REST pagination returns each row once, in PostgreSQL's order, under concurrent changes.

use crate::harness::http::{request, request_to};
use crate::harness::{TestServer, rows, run};
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::net::TcpStream;

/// All rows of a path, with how many pages they came on.
fn walk(server: &TestServer, path: &str, query: &str) -> (Vec<Value>, usize) {
    let (mut all, mut pages, mut after) = (vec![], 0, String::new());
    loop {
        let (status, body) = request(server, "GET", &format!("{path}?{query}{after}"), None);
        assert_eq!(status, 200, "{query}: {body}");
        let mut answer: Value = serde_json::from_str(&body).expect("JSON");
        all.append(answer["rows"].as_array_mut().expect("rows"));
        pages += 1;
        match answer["next"].as_str() {
            Some(next) => after = format!("&after={next}"),
            None => return (all, pages),
        }
    }
}

#[tokio::test]
async fn pages_have_every_row_once() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start(dir.path());
    let client = server.connect().await;
    run(&client, "CREATE TABLE keyed (k INT PRIMARY KEY, v INT, s TEXT, t TIMESTAMP)").await;
    run(&client, "CREATE TABLE plain (v INT, s TEXT)").await;
    run(
        &client,
        "INSERT INTO keyed SELECT i, nullif(i % 7, 3), nullif(repeat('x', i % 5), 'xx'), \
         timestamp '2024-01-01' + i % 3 * interval '1 hour' FROM generate_series(1, 200) i",
    )
    .await;
    run(
        &client,
        "INSERT INTO plain SELECT nullif(i % 3, 1), nullif('é''\"' || i % 2, 'x') FROM \
         generate_series(1, 100) i",
    )
    .await;
    run(&client, "CREATE VIEW shown AS SELECT v, count(*) AS n FROM keyed GROUP BY v").await;
    for (table, order, sql) in [
        ("keyed", "", "k"),
        ("keyed", "v,-s", "v, s DESC, k"),
        ("keyed", "-v,t", "v DESC, t, k"),
        ("keyed", "-t,-k", "t DESC, k DESC"),
        ("plain", "", "v, s"),
        ("plain", "-v", "v DESC, s"),
        ("shown", "-n", "n DESC, v"),
    ] {
        let query = format!("SELECT * FROM {table} ORDER BY {sql}");
        let wanted = rows(&client, &query).await;
        for limit in [1, 7, 1000] {
            let (all, pages) = walk(
                &server,
                &format!("/v1/tables/{table}/rows"),
                &format!("order={order}&limit={limit}"),
            );
            // A single page without a requested order comes in storage order.
            if order.is_empty() && pages == 1 {
                assert_eq!(all.len(), wanted.len());
                continue;
            }
            assert_eq!(pages, wanted.len().div_ceil(limit), "{table} by {order}, {limit} a page");
            let text = |value: &Value| match value {
                Value::Null => "NULL".to_owned(),
                Value::String(text) => text.replace('T', " "),
                other => other.to_string(),
            };
            let all: Vec<Vec<String>> = all
                .iter()
                .map(|row| row.as_array().expect("an array").iter().map(text).collect())
                .collect();
            assert!(all == wanted, "{table} by {order}, {limit} a page: {all:?}\n{wanted:?}");
        }
    }
    // Deletes between pages shift no rows.
    let first = request(&server, "GET", "/v1/tables/keyed/rows?order=k&limit=10&columns=k", None).1;
    let next = serde_json::from_str::<Value>(&first).expect("JSON")["next"]
        .as_str()
        .expect("more")
        .to_owned();
    run(&client, "DELETE FROM keyed WHERE k < 10").await;
    let second = request(
        &server,
        "GET",
        &format!("/v1/tables/keyed/rows?limit=1&columns=k&after={next}"),
        None,
    )
    .1;
    assert!(second.contains("\"rows\":[[11]]"), "{second}");
}

#[tokio::test]
async fn filters_formats_round_trips_and_cors() {
    let dir = tempfile::tempdir().expect("a directory");
    let server =
        TestServer::start_with(dir.path(), &["--http-origins", "https://app.example.com"], &[]);
    let client = server.connect().await;
    run(&client, "CREATE TABLE t (id INT PRIMARY KEY, tags TEXT[], ok BOOLEAN)").await;
    let row = json!([{"id": 1, "tags": ["a", "b,\"c\"", null], "ok": true}, {"id": 2, "tags": []}, {"id": 3, "tags": "{x}"}]);
    assert_eq!(request(&server, "POST", "/v1/tables/t/rows", Some(&row)).0, 200);
    let get = |query: &str| {
        let (status, body) = request(&server, "GET", &format!("/v1/tables/t/rows?{query}"), None);
        let answer: Value = serde_json::from_str(&body).expect("JSON");
        (
            status,
            if status == 200 { answer["rows"].clone() } else { answer["error"]["code"].clone() },
        )
    };
    assert_eq!(get("id=1"), (200, json!([[1, ["a", "b,\"c\"", null], true]])));
    assert_eq!(get("id=1&shape=objects&columns=id,ok"), (200, json!([{"id": 1, "ok": true}])));
    assert_eq!(get("id[gt]=1&id%5Blte%5D=2&columns=id"), (200, json!([[2]])));
    assert_eq!(get("id[in]=3,1&order=-id&columns=id"), (200, json!([[3], [1]])));
    assert_eq!(get("ok[is]=null&order=id&columns=id"), (200, json!([[2], [3]])));
    assert_eq!(get("limit=0"), (200, json!([])));
    for (query, status, code) in [
        ("nope=1", 400, "42703"),
        ("order=nope", 400, "42703"),
        ("id[near]=1", 400, "22023"),
        ("id=x", 400, "22P02"),
        ("columns=nope", 400, "42703"),
    ] {
        assert_eq!(get(query), (status, json!(code)), "{query}");
    }
    // A response body is a valid request body.
    let answer: Value =
        serde_json::from_str(&request(&server, "GET", "/v1/tables/t/rows", None).1).expect("JSON");
    run(&client, "CREATE TABLE copy (id INT PRIMARY KEY, tags TEXT[], ok BOOLEAN)").await;
    let (status, body) = request(&server, "POST", "/v1/tables/copy/rows", Some(&answer));
    assert_eq!(status, 200, "{body}");
    assert_eq!(
        rows(&client, "SELECT * FROM copy ORDER BY 1").await,
        rows(&client, "SELECT * FROM t ORDER BY 1").await
    );
    let sql = json!({"sql": "SELECT cardinality($1::text[]) AS n", "params": [["a", "b"]], "shape": "objects"});
    assert!(request(&server, "POST", "/v1/sql", Some(&sql)).1.contains("[{\"n\":2}]"));
    let sql = json!({"sql": "SELECT 1", "settings": {"nope": 1}});
    assert_eq!(request(&server, "POST", "/v1/sql", Some(&sql)).0, 400);
    assert_eq!(request(&server, "GET", "/v1/errors?job=t", None).0, 200);
    assert_eq!(request(&server, "GET", "/v1/errors?job=nope", None).0, 404);
    let created: Value =
        serde_json::from_str(&request_to(&server.http, "GET", "/v1/tables/t", None).1)
            .expect("JSON");
    assert!(created["created_ms"].as_u64().is_some_and(|ms| ms > 1_700_000_000_000), "{created}");

    // CORS allows only the configured origins.
    let ask = |origin: &str, method: &str| {
        let mut socket = TcpStream::connect(&server.http).expect("connects");
        let more = "access-control-request-method: POST\r\nsec-fetch-site: \
                    cross-site\r\nconnection: close";
        write!(
            socket,
            "{method} /v1/tables HTTP/1.1\r\nhost: localhost\r\norigin: {origin}\r\n{more}\r\n\r\n"
        )
        .expect("sent");
        let mut answer = String::new();
        socket.read_to_string(&mut answer).expect("received");
        answer.to_lowercase()
    };
    for (method, status) in [("OPTIONS", "204"), ("GET", "200")] {
        let answer = ask("https://app.example.com", method);
        assert!(answer.starts_with(&format!("http/1.1 {status}")), "{answer}");
        assert!(
            answer.contains("access-control-allow-origin: https://app.example.com\r\n"),
            "{answer}"
        );
        let answer = ask("https://evil.example.com", method);
        assert!(
            answer.starts_with("http/1.1 403") && !answer.contains("access-control-allow-origin"),
            "{answer}"
        );
    }
}
