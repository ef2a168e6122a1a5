//! Idempotency keys, ETags and the Prefer header.

use crate::harness::http::request_with;
use crate::harness::{TestServer, rows, run};
use serde_json::{Value, json};
use std::time::{Duration, Instant};

const INSERT: &str = "/v1/tables/t/rows";

#[tokio::test]
async fn an_idempotency_key_deduplicates_requests() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start(dir.path());
    let client = server.connect().await;
    run(
        &client,
        "CREATE TABLE t (id INT, name TEXT); CREATE MATERIALIZED VIEW n AS SELECT count(*) AS n \
         FROM t",
    )
    .await;
    let body = json!([{"id": 1, "name": "a"}, {"id": 2}]);
    let send = |key: &str, body: &Value| {
        let answer =
            request_with(&server.http, "POST", INSERT, &[("idempotency-key", key)], Some(body));
        (
            answer.status,
            answer.header("idempotency-replayed").is_some(),
            answer.json()["rows"].clone(),
        )
    };
    assert_eq!(send("\"one\"", &body), (200, false, json!(2)));
    assert_eq!(send("one", &body), (200, true, json!(2)));
    assert_eq!(
        send("one", &json!([{"id": 9}])),
        (409, false, Value::Null),
        "another body under the same key"
    );
    assert_eq!(send("", &body).0, 400);
    // A failed request does not store its key.
    assert_eq!(send("two", &json!([{"id": 3}, {"id": "x"}])).0, 400);
    assert_eq!(send("two", &json!([{"id": 3}])), (200, false, json!(1)));
    // Of concurrent duplicates, one takes effect.
    let again = std::thread::scope(|scope| {
        let all: Vec<_> = (0..8).map(|_| scope.spawn(|| send("three", &body))).collect();
        all.into_iter()
            .map(|one| one.join().expect("an answer"))
            .filter(|answer| *answer == (200, true, json!(2)))
            .count()
    });
    assert_eq!(again, 7);
    assert_eq!(rows(&client, "SELECT n FROM n").await, [["5"]]);
    drop(client);
    server.kill_hard();

    let server = TestServer::start(dir.path());
    let answer =
        request_with(&server.http, "POST", INSERT, &[("idempotency-key", "one")], Some(&body));
    assert_eq!(
        (answer.status, answer.header("idempotency-replayed")),
        (200, Some("true")),
        "{}",
        answer.body
    );
    let client = server.connect().await;
    assert_eq!(rows(&client, "SELECT count(*) FROM t").await, [["5"]]);
    // The keys are dropped with the table.
    run(&client, "DROP TABLE t CASCADE").await;
    crate::harness::until(&client, "SELECT count(*) FROM eddy_catalog.jobs", |rows| {
        rows == [["0"]]
    })
    .await;
}

#[tokio::test]
async fn a_matching_etag_gets_not_modified() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start(dir.path());
    let client = server.connect().await;
    run(&client, "CREATE TABLE t (id INT PRIMARY KEY, name TEXT); INSERT INTO t VALUES (1, 'a')")
        .await;
    for query in ["", "?id=1", "?name=a&shape=objects"] {
        let path = format!("/v1/tables/t/rows{query}");
        let get =
            |headers: &[(&str, &str)]| request_with(&server.http, "GET", &path, headers, None);
        // The epoch still advances for a few barriers after a write.
        let deadline = Instant::now() + Duration::from_secs(60);
        let (tag, known) = loop {
            let tag = get(&[]).header("etag").expect("an ETag").to_owned();
            let known = get(&[("if-none-match", &tag)]);
            if known.header("etag") == Some(tag.as_str()) || Instant::now() > deadline {
                break (tag, known);
            }
        };
        assert_eq!(
            (known.status, known.body.as_str(), known.header("etag")),
            (304, "", Some(tag.as_str()))
        );
        run(&client, "UPDATE t SET name = 'b' WHERE id = 1").await;
        assert_eq!(get(&[("if-none-match", &tag)]).status, 200);
        run(&client, "UPDATE t SET name = 'a' WHERE id = 1").await;
    }
    let tag = request_with(&server.http, "GET", INSERT, &[], None)
        .header("etag")
        .expect("one")
        .to_owned();
    run(&client, "ALTER TABLE t RENAME COLUMN name TO title").await;
    let renamed = request_with(&server.http, "GET", INSERT, &[("if-none-match", &tag)], None);
    assert_eq!(
        (renamed.status, renamed.body.contains("title")),
        (200, true),
        "the same rows under other names are another answer"
    );
}

#[tokio::test]
async fn responses_follow_the_prefer_header() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start(dir.path());
    let client = server.connect().await;
    run(
        &client,
        "CREATE TABLE t (id INT PRIMARY KEY); INSERT INTO t SELECT i FROM generate_series(1, \
         1000) i",
    )
    .await;
    let view = |name: &str| json!({"name": name, "query": "SELECT count(*) AS n FROM t"});
    let made = request_with(
        &server.http,
        "POST",
        "/v1/views",
        &[("prefer", "return=minimal")],
        Some(&view("a")),
    );
    assert_eq!(
        (made.status, made.body.as_str(), made.header("preference-applied")),
        (201, "", Some("return=minimal"))
    );
    assert_eq!(made.header("location"), Some("/v1/views/a"));
    let begun = request_with(
        &server.http,
        "POST",
        "/v1/views",
        &[("prefer", "respond-async")],
        Some(&view("b")),
    );
    assert_eq!(
        (begun.status, begun.header("preference-applied")),
        (202, Some("respond-async")),
        "{}",
        begun.body
    );
    run(&client, "WAIT").await;
    let there = request_with(&server.http, "GET", "/v1/views/b", &[], None);
    assert_eq!(there.json()["status"], "running");

    let wrong = request_with(&server.http, "GET", "/v1/views/nobody", &[], None);
    let problem = wrong.json();
    assert_eq!(wrong.header("content-type"), Some("application/problem+json"));
    assert_eq!(
        (&problem["status"], &problem["title"], &problem["error"]["code"]),
        (&json!(404), &json!("Not Found"), &json!("42P01"))
    );
    assert_eq!(problem["detail"], problem["error"]["message"]);
}
