//! The REST API: SQL, resources, ingestion and errors.

use crate::harness::http::request;
use crate::harness::{TestServer, run, until};
use serde_json::{Value, json};
use std::io::Write;
use std::net::TcpStream;

#[tokio::test]
async fn a_disconnect_cancels_the_statement() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start(dir.path());
    let client = server.connect().await;
    let working = "SELECT count(*) FROM eddy_catalog.sessions WHERE protocol = 'http'";
    for accept in ["application/json", "text/csv"] {
        let sql = r#"{"sql":"SELECT count(*) FROM generate_series(1, 100000) a, generate_series(1, 1000000) b WHERE a < b"}"#;
        let mut socket = TcpStream::connect(&server.http).expect("connects");
        let length = sql.len();
        let head = format!(
            "POST /v1/sql HTTP/1.1\r\nhost: localhost\r\naccept: {accept}\r\ncontent-length: \
             {length}\r\n\r\n"
        );
        socket.write_all((head + sql).as_bytes()).expect("sent");
        until(&client, working, |rows| rows == [["1"]]).await;
        drop(socket);
        until(&client, working, |rows| rows == [["0"]]).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sql_health_and_metrics() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start(dir.path());
    let client = server.connect().await;
    run(
        &client,
        "CREATE TABLE t (id INT PRIMARY KEY, name VARCHAR); INSERT INTO t VALUES (1, 'one'), (2, \
         NULL)",
    )
    .await;

    let (status, body) = request(
        &server,
        "POST",
        "/v1/sql",
        Some(&json!({"sql": "SELECT id, name FROM t ORDER BY id"})),
    );
    assert_eq!(status, 200, "{body}");
    let body: Value = serde_json::from_str(&body).expect("JSON");
    assert_eq!(body["results"][0]["rows"], json!([[1, "one"], [2, null]]));
    assert_eq!(body["results"][0]["columns"][0]["name"], "id");

    let (status, body) =
        request(&server, "POST", "/v1/sql", Some(&json!({"sql": "SELECT * FROM nowhere"})));
    let body: Value = serde_json::from_str(&body).expect("JSON");
    assert_eq!(body["error"]["code"], "42P01", "{body}");
    assert_eq!(status, 404, "{body}");

    assert_eq!(request(&server, "GET", "/healthz", None).0, 200);
    assert_eq!(request(&server, "GET", "/readyz", None).0, 200);
    let (status, metrics) = request(&server, "GET", "/metrics", None);
    assert_eq!(status, 200);
    for name in [
        "eddyline_sql_seconds",
        "eddyline_barrier_latency_seconds",
        "eddyline_object_store_requests_total",
    ] {
        assert!(metrics.contains(name), "{name} is not in {metrics}");
    }
    assert_eq!(server.stop(), Some(0));
}

/// The status and the answer as JSON.
fn json_of(server: &TestServer, method: &str, path: &str, body: Option<&Value>) -> (u16, Value) {
    let (status, text) = request(server, method, path, body);
    (
        status,
        serde_json::from_str(&text).unwrap_or_else(|_| {
            if text.is_empty() { Value::Null } else { panic!("no JSON: {text}") }
        }),
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn resources_rows_and_ingestion() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start(dir.path());
    let columns = json!([{"name": "id", "type": "int", "nullable": false}, {"name": "name", "type": "varchar"}, {"name": "n", "type": "numeric(10,2)"}]);
    let table = json!({"name": "t", "columns": columns, "primary_key": ["id"]});
    let (status, made) = json_of(&server, "POST", "/v1/tables", Some(&table));
    assert_eq!((status, &made["key"]), (201, &json!(["id"])), "{made}");
    assert_eq!(json_of(&server, "POST", "/v1/tables", Some(&table)).0, 409);
    let view = json!({"name": "v", "query": "SELECT name, count(*) AS k, sum(n) AS total FROM t GROUP BY name"});
    assert_eq!(json_of(&server, "POST", "/v1/views", Some(&view)).0, 201);

    let (status, wrong) = json_of(
        &server,
        "POST",
        "/v1/views",
        Some(&json!({"name": "w", "query": "SELECT nope FROM t"})),
    );
    assert_eq!(
        (status, &wrong["error"]["code"], &wrong["error"]["position"]),
        (400, &json!("42703"), &json!(8)),
        "{wrong}"
    );

    let rows = json!([{"id": 1, "name": "a", "n": "1.50"}, {"id": 2, "name": "b"}, {"id": 3, "name": "a", "n": 2.25}]);
    let (status, told) = json_of(&server, "POST", "/v1/tables/t/rows", Some(&rows));
    assert_eq!((status, &told["rows"]), (200, &json!(3)), "{told}");
    let (status, told) =
        json_of(&server, "POST", "/v1/tables/t/rows", Some(&json!([{"id": 4}, {"id": "x"}])));
    assert_eq!((status, &told["error"]["code"]), (400, &json!("22P02")), "{told}");

    // Acknowledged rows are visible in the table and downstream. The failed request wrote no row.
    let (_, all) = json_of(&server, "GET", "/v1/tables/t/rows?columns=id", None);
    assert_eq!(all["rows"].as_array().map(Vec::len), Some(3), "{all}");
    let (_, filtered) = json_of(&server, "GET", "/v1/views/v/rows?name=a&columns=k,total", None);
    assert_eq!(filtered["rows"], json!([[2, "3.75"]]), "{filtered}");
    let lookup = json!({"keys": [["b"], ["nobody"], ["a"]], "columns": ["k"]});
    let (_, found) = json_of(&server, "POST", "/v1/views/v/lookup", Some(&lookup));
    assert_eq!(found["rows"], json!([[1], null, [2]]), "{found}");

    let (status, kept) = json_of(&server, "DELETE", "/v1/tables/t", None);
    assert_eq!((status, &kept["error"]["code"]), (409, &json!("2BP01")), "{kept}");
    assert_eq!(json_of(&server, "DELETE", "/v1/tables/t?cascade=true", None).0, 204);
    assert_eq!(json_of(&server, "GET", "/v1/views/v", None).0, 404);
    assert_eq!(server.stop(), Some(0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn garbage_gets_an_error_with_a_code() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start(dir.path());
    for (method, path, body, status) in [
        ("POST", "/v1/sql", json!([]), 400),
        ("POST", "/v1/sql", json!({"sql": 1}), 400),
        ("POST", "/v1/sql", json!({"sql": "SELECT 1", "unknown": 1}), 400),
        ("POST", "/v1/sql", json!({"sql": "SELECT $1"}), 400),
        ("POST", "/v1/sql", json!({"sql": "SELECT 1; SELECT 2", "params": [1]}), 400),
        ("POST", "/v1/sql", json!({"sql": "SELECT 1/0"}), 400),
        ("POST", "/v1/sql", json!({"sql": "SELECT 1", "database": "nowhere"}), 404),
        ("POST", "/v1/sql", json!({"sql": "SELECT 1", "settings": {"nope": 1}}), 400),
        ("POST", "/v1/sources", json!({"name": "s", "columns": [], "primary_key": ["a"]}), 422),
        ("GET", "/v1/sql", json!({}), 405),
        ("GET", "/v1/nothing", json!({}), 404),
        ("GET", "/v1/views/nobody/rows", json!({}), 404),
        ("GET", "/v1/jobs/x", json!({}), 400),
        ("POST", "/v1/tables/nobody/rows", json!([{"a": 1}]), 404),
        ("DELETE", "/v1/views/nobody?cascade=maybe", json!({}), 400),
    ] {
        let (got, answer) = json_of(&server, method, path, Some(&body));
        assert_eq!(got, status, "{method} {path} {body}: {answer}");
        assert!(
            answer["error"]["code"].as_str().is_some_and(|c| c.len() == 5),
            "{method} {path} {body}: {answer}"
        );
    }
    assert_eq!(request(&server, "GET", "/healthz", None).0, 200);
    assert_eq!(server.stop(), Some(0));
}
