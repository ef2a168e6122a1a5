//! Extreme input and internal failures fail only their statement. The connection and other sessions
//! continue.

use crate::harness::{TestServer, error_text, rows, run, value};
use std::time::{Duration, Instant};

/// How often each construct is repeated.
const TIMES: usize = 100_000;
/// Time for an answer. A quiet machine needs a tenth.
const LIMIT: Duration = Duration::from_secs(10);

fn repeated(text: &str) -> String {
    text.repeat(TIMES)
}

/// `before` many times, then `inside`, then `after` as often.
fn nested(before: &str, inside: &str, after: &str) -> String {
    format!("SELECT {}{inside}{}", repeated(before), repeated(after))
}

/// Every construct that can be chained or nested.
fn constructs() -> Vec<(&'static str, String)> {
    let numbered = |f: &dyn Fn(usize) -> String, separator: &str| {
        (0..TIMES).map(f).collect::<Vec<_>>().join(separator)
    };
    vec![
        ("brackets", nested("(", "1", ")")),
        ("signs", nested("- ", "1", "")),
        ("NOT", nested("NOT ", "true", "")),
        ("functions", nested("abs(", "1", ")")),
        ("CASE", nested("CASE WHEN true THEN ", "1", " END")),
        ("arrays", nested("ARRAY[", "1", "]")),
        ("subqueries", nested("(SELECT ", "1", ")")),
        ("EXISTS", nested("EXISTS (SELECT ", "1", ")")),
        (
            "tables of subqueries",
            format!("SELECT * FROM {}t{}", repeated("(SELECT * FROM "), repeated(") x")),
        ),
        (
            "joins in brackets",
            format!("SELECT * FROM {}t{}", repeated("("), repeated(" CROSS JOIN t)")),
        ),
        ("casts", format!("SELECT 1{}", repeated("::int"))),
        ("array types", format!("SELECT NULL::int{}", repeated("[]"))),
        ("subscripts", format!("SELECT ARRAY[1]{}", repeated("[1]"))),
        ("IS NULL", format!("SELECT 1{}", repeated(" IS NULL"))),
        ("plus", format!("SELECT 1{}", repeated(" + 1"))),
        ("concatenation", format!("SELECT 'a'{}", repeated(" || 'a'"))),
        ("OR", format!("SELECT * FROM t WHERE id = 1{}", repeated(" OR id = 2"))),
        ("AND", format!("SELECT * FROM t WHERE id = 1{}", repeated(" AND id <> 2"))),
        ("IN", format!("SELECT * FROM t WHERE id IN (1{})", repeated(", 2"))),
        ("UNION", format!("SELECT 1{}", repeated(" UNION SELECT 1"))),
        ("columns", format!("SELECT {}", numbered(&|i| format!("{i} AS c{i}"), ", "))),
        ("equal columns", format!("SELECT 1{}", repeated(", 1"))),
        ("VALUES rows", format!("VALUES (1){}", repeated(", (1)"))),
        ("VALUES columns", format!("VALUES (1{})", repeated(", 1"))),
        ("tables", format!("SELECT 1 FROM t{}", repeated(", t"))),
        ("joins", format!("SELECT 1 FROM t{}", repeated(" JOIN t USING (id)"))),
        (
            "CTEs",
            format!(
                "WITH c0 AS (SELECT 1 AS x), {} SELECT 1",
                numbered(&|i| format!("c{} AS (SELECT * FROM c{i})", i + 1), ", ")
            ),
        ),
        ("GROUP BY", format!("SELECT count(*) FROM t GROUP BY id{}", repeated(", id"))),
        ("ORDER BY", format!("SELECT id FROM t ORDER BY id{}", repeated(", id"))),
        ("names", format!("SELECT a{}", repeated(".a"))),
        ("comments", format!("{}{} SELECT 1", repeated("/*"), repeated("*/"))),
        ("lines of comments", format!("{}SELECT 1", repeated("-- x\n"))),
        ("statements", repeated(";")),
        ("statements on one line", format!("{}nonsense", repeated("FLUSH;"))),
        ("comments inside", nested("/*", "", "*/") + " 1"),
        (
            "columns of a table",
            format!("CREATE TABLE wide ({})", numbered(&|i| format!("c{i} int"), ", ")),
        ),
        (
            "options",
            format!(
                "CREATE SOURCE s (a int) WITH (connector = 'datagen'{})",
                numbered(&|i| format!(", x{i} = '1'"), "")
            ),
        ),
        (
            "views of views",
            format!(
                "CREATE MATERIALIZED VIEW deep AS SELECT * FROM {}t{}",
                repeated("(SELECT * FROM "),
                repeated(") x")
            ),
        ),
        ("quotes", format!("SELECT '{}'", repeated("''"))),
        ("parameters", format!("SELECT {}", numbered(&|i| format!("${}", i + 1), ", "))),
    ]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(debug_assertions, ignore = "needs a release build")]
async fn huge_and_deeply_nested_statements_return_promptly() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start(dir.path());
    let client = server.connect().await;
    run(&client, "CREATE TABLE t (id INT PRIMARY KEY); INSERT INTO t VALUES (1), (2)").await;
    let mut wrong = Vec::new();
    for (name, sql) in constructs() {
        let start = Instant::now();
        let answer = tokio::time::timeout(LIMIT, client.simple_query(&sql)).await;
        let outcome = match &answer {
            Err(_) => "no answer".to_owned(),
            Ok(Ok(_)) => "done".to_owned(),
            Ok(Err(e)) if e.as_db_error().is_some() => {
                format!("refused {}", e.code().map_or("", |c| c.code()))
            }
            Ok(Err(e)) => format!("connection lost: {}", error_text(e)),
        };
        println!("{name:24} {:>6} ms  {outcome}", start.elapsed().as_millis());
        if !outcome.starts_with("done") && !outcome.starts_with("refused")
            || outcome.contains("XX000")
        {
            wrong.push(format!("{name}: {outcome}"));
            break;
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    assert_eq!(value(&client, "SELECT count(*) FROM t").await, "2");
    assert_eq!(server.stop(), Some(0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_panic_is_an_error_to_its_client() {
    let statements = [
        ("select", "SELECT count(*) FROM t"),
        ("insert", "INSERT INTO t VALUES (3)"),
        ("delete", "DELETE FROM t WHERE id = 3"),
        ("create", "CREATE TABLE u (id INT)"),
        ("set", "SET application_name = 'x'"),
        ("copy", "COPY t TO STDOUT"),
        ("select", "DECLARE c CURSOR FOR SELECT * FROM t"),
    ];
    for (kind, sql) in statements {
        for extended in [false, true] {
            let dir = tempfile::tempdir().expect("a directory");
            prepared(dir.path()).await;
            let failpoint = format!("session.execute@{kind}=panic(1)");
            let server =
                TestServer::start_with(dir.path(), &[], &[("EDDYLINE_FAILPOINTS", &failpoint)]);
            let client = server.connect().await;
            let in_transaction = sql.starts_with("DECLARE");
            if in_transaction {
                run(&client, "BEGIN").await;
            }
            let attempt = async || match (kind, extended) {
                ("copy", _) => client.copy_out(sql).await.map(drop),
                (_, true) => client.execute(sql, &[]).await.map(drop),
                (_, false) => client.simple_query(sql).await.map(drop),
            };
            let error = attempt().await.expect_err(sql);
            assert_eq!(
                error.code().map(|c| c.code()),
                Some("XX000"),
                "{sql}: {}",
                error_text(&error)
            );
            if in_transaction {
                run(&client, "ROLLBACK; BEGIN").await;
            }
            attempt().await.unwrap_or_else(|e| panic!("{sql}: {}", error_text(&e)));
            assert_eq!(
                rows(&client, "SELECT id FROM t WHERE id < 3 ORDER BY id").await,
                [["1"], ["2"]]
            );
            assert_eq!(server.stop(), Some(0));
        }
    }
}

#[tokio::test]
async fn a_timed_out_write_reports_its_cause() {
    let dir = tempfile::tempdir().expect("a directory");
    prepared(dir.path()).await;
    let server =
        TestServer::start_with(dir.path(), &[], &[("EDDYLINE_FAILPOINTS", "objects.put=error")]);
    let client = server.connect().await;
    run(&client, "SET statement_timeout = '3s'").await;
    let error =
        client.simple_query("INSERT INTO t VALUES (3)").await.expect_err("nothing can be written");
    assert!(
        error_text(&error).starts_with("[57014]")
            && error_text(&error).contains("fail point objects.put"),
        "{}",
        error_text(&error)
    );
    assert_eq!(rows(&client, "SELECT id FROM t WHERE id < 3 ORDER BY id").await, [["1"], ["2"]]);
}

/// A stopped server's data: a table of two rows.
async fn prepared(dir: &std::path::Path) {
    let server = TestServer::start(dir);
    run(
        &server.connect().await,
        "CREATE TABLE t (id INT PRIMARY KEY); INSERT INTO t VALUES (1), (2)",
    )
    .await;
    assert_eq!(server.stop(), Some(0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(debug_assertions, ignore = "needs a release build")]
async fn slow_planning_blocks_no_other_session_and_times_out() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start(dir.path());
    let (planner, other) = (server.connect().await, server.connect().await);
    run(
        &planner,
        "CREATE TABLE t (id INT PRIMARY KEY); INSERT INTO t VALUES (1); SET statement_timeout = \
         '1s'",
    )
    .await;
    // Planning this exceeds the statement timeout.
    let level = |inner: String, _| format!("SELECT id * id AS id FROM ({inner}) x WHERE id > 0");
    let sql = (0..199).fold("SELECT id FROM t".to_owned(), level);
    let start = Instant::now();
    let planned = planner.simple_query(&sql);
    let served = async {
        let mut longest = Duration::ZERO;
        while start.elapsed() < Duration::from_millis(900) {
            let asked = Instant::now();
            value(&other, "SELECT 1").await;
            longest = longest.max(asked.elapsed());
        }
        longest
    };
    let (planned, longest) = tokio::join!(planned, served);
    let error = planned.expect_err("it takes longer");
    assert_eq!(error.code().map(|c| c.code()), Some("57014"), "{}", error_text(&error));
    assert!(start.elapsed() < Duration::from_secs(5), "{:?}", start.elapsed());
    assert!(longest < Duration::from_millis(500), "{longest:?}");
    assert_eq!(value(&planner, "SELECT count(*) FROM t").await, "1");
}

/// The SQLSTATE of a statement that fails.
async fn state(client: &tokio_postgres::Client, sql: &str) -> String {
    let answer = tokio::time::timeout(LIMIT, client.batch_execute(sql)).await.expect("an answer");
    answer.err().and_then(|e| e.code().map(|c| c.code().to_string())).unwrap_or_default()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_transaction_releases_its_locks() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start(dir.path());
    let (one, two) = (server.connect().await, server.connect().await);
    run(&one, "CREATE TABLE t (id INT PRIMARY KEY, v INT); INSERT INTO t VALUES (1, 0), (2, 0)")
        .await;
    run(&one, "BEGIN; UPDATE t SET v = v + 1 WHERE id = 1").await;
    assert_eq!(state(&two, "SELECT * FROM t WHERE id = 1 FOR UPDATE NOWAIT").await, "55P03");
    run(&two, "SET lock_timeout = '50ms'").await;
    assert_eq!(state(&two, "UPDATE t SET v = v + 10 WHERE id = 1").await, "55P03");
    run(&one, "SAVEPOINT s; UPDATE t SET v = v + 1 WHERE id = 2").await;
    assert_eq!(state(&one, "SELECT 1 / 0").await, "22012");
    assert_eq!(
        state(&two, "UPDATE t SET v = v + 10 WHERE id = 2").await,
        "",
        "the savepoint's rows are free"
    );
    assert_eq!(
        state(&two, "UPDATE t SET v = v + 10 WHERE id = 1").await,
        "55P03",
        "those before it are not"
    );
    run(&one, "ROLLBACK TO s").await;
    run(&one, "RELEASE s").await;
    assert_eq!(state(&one, "SELECT 1 / 0").await, "22012");
    assert_eq!(
        state(&two, "UPDATE t SET v = v + 10 WHERE id = 1").await,
        "",
        "all is free, whatever the client says next"
    );
    run(&one, "ROLLBACK").await;
    assert_eq!(rows(&one, "SELECT id, v FROM t ORDER BY id").await, [["1", "10"], ["2", "10"]]);
}

#[tokio::test]
async fn a_secret_url_appears_in_no_error() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start(dir.path());
    let client = server.connect().await;
    let secrets = format!(
        "CREATE SECRET hook AS 'http://{}/hush'; CREATE SECRET wrong AS 'hush'",
        server.http
    );
    run(
        &client,
        &format!("{secrets}; CREATE TABLE t (id int) APPEND ONLY; INSERT INTO t VALUES (1)"),
    )
    .await;
    let sink = |secret: &str| {
        format!("CREATE SINK s FROM t WITH (connector = 'http', url = SECRET {secret})")
    };
    let refusal =
        error_text(&client.batch_execute(&sink("wrong")).await.expect_err("it is no URL"));
    run(&client, &sink("hook")).await;
    let status = crate::harness::until(&client, "SELECT * FROM eddy_catalog.sinks", |rows| {
        rows.concat().concat().contains("404")
    })
    .await;
    assert!(!format!("{refusal} {status:?}").contains("hush"), "{refusal} {status:?}");
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn idle_threads_commit_little_memory() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start(dir.path());
    run(
        &server.connect().await,
        &format!("CREATE TABLE t (id int); SELECT count(*), '{}' FROM t", "long ".repeat(100)),
    )
    .await;
    let status =
        std::fs::read_to_string(format!("/proc/{}/status", server.pid())).expect("the status");
    let kibibytes: Option<u64> = status
        .lines()
        .find_map(|line| line.strip_prefix("VmData:")?.split_whitespace().next()?.parse().ok());
    assert!(kibibytes.is_some_and(|size| size < 5 << 20), "{kibibytes:?} KiB");
}

/// Query threads have ordinary stacks; plans on both sides of the limit for them must run.
#[tokio::test]
async fn plans_of_every_depth_fit_their_stack() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start(dir.path());
    let client = server.connect().await;
    run(&client, "CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1)").await;
    for n in [20, 30, 45, 60, 140] {
        let joins: String = (1..n.min(60))
            .map(|i| format!(" LEFT JOIN t t{i} ON t{i}.id = t{}.id", i - 1))
            .collect();
        let queries = [
            format!("SELECT count(*) FROM t t0{joins}"),
            format!(
                "SELECT id FROM {}t{}",
                "(SELECT max(id) AS id FROM ".repeat(n.min(60)),
                ") x".repeat(n.min(60))
            ),
            format!("SELECT id{} FROM t", " * id".repeat(n)),
            format!("SELECT id{} FROM t", "::text::int".repeat(n)),
            format!("SELECT id FROM t WHERE id{}", " IS NOT NULL".repeat(n * 4)),
        ];
        for sql in queries {
            assert_eq!(value(&client, &sql).await, "1");
        }
    }
}
