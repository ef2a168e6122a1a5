//! Privileges hold at the time of use: through rebuilds, side outputs, defaults, view options and
//! databases.
//!
//! The scripts in `tests/privileges` run on a standalone server and on a cluster. [`matrix`] covers
//! every statement, route and catalog table.

mod matrix;

use crate::harness::cluster::{self, TestCluster};
use crate::harness::{TIMEOUT, TestServer, error_text, refused, rows, run, until, value};
use std::path::Path;
use std::time::{Duration, Instant};
use tokio_postgres::{AsyncMessage, Client, NoTls, SimpleQueryMessage};

/// Planted in columns and rows that a restricted role may not read.
const MARKER: &str = "m4rk3r";

/// Rows as `a|b; c|d`, or the SQLSTATE of the error. No error may show the marker.
async fn answer(client: &Client, sql: &str) -> String {
    match client.simple_query(sql).await {
        Ok(messages) => {
            let cells = |row: &tokio_postgres::SimpleQueryRow| {
                (0..row.len()).map(|at| row.get(at).unwrap_or("NULL")).collect::<Vec<_>>().join("|")
            };
            let rows = messages.iter().filter_map(|message| {
                if let SimpleQueryMessage::Row(row) = message { Some(cells(row)) } else { None }
            });
            rows.collect::<Vec<_>>().join("; ")
        }
        Err(error) if error_text(&error).contains(MARKER) => {
            format!("leaks: {}", error_text(&error))
        }
        Err(error) => format!("error {}", error.code().map_or("?", |code| code.code())),
    }
}

/// Runs lines of the form `role: statement [=> answer]`; with `~>` the answer is waited for, and a
/// final `*` stands for any text. Returns those that differ.
async fn run_script(client: &Client, path: &Path) -> Vec<String> {
    let mut wrong = Vec::new();
    for line in std::fs::read_to_string(path)
        .expect("a script")
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
    {
        let (role, rest) = line.split_once(": ").expect("a role");
        let waits = rest.contains(" ~>");
        let (sql, expected) = rest
            .rsplit_once(if waits { " ~>" } else { " =>" })
            .map_or((rest, ""), |(sql, expected)| (sql, expected.trim()));
        run(client, &format!("SET ROLE {role}")).await;
        let deadline = Instant::now() + TIMEOUT;
        let mut found = answer(client, sql).await;
        let fits = |found: &str| {
            expected.strip_suffix('*').map_or(found == expected, |start| found.starts_with(start))
        };
        while waits && !fits(&found) && Instant::now() < deadline {
            tokio::time::sleep(Duration::from_millis(100)).await;
            found = answer(client, sql).await;
        }
        if !fits(&found) {
            wrong.push(format!(
                "{}: {line}\n  gave: {found}",
                path.file_name().expect("a file").display()
            ));
        }
    }
    run(client, "RESET ROLE; RESET search_path").await;
    wrong
}

async fn run_scripts(client: &Client) {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/privileges");
    let mut paths: Vec<_> = std::fs::read_dir(folder)
        .expect("the scripts")
        .map(|entry| entry.expect("an entry").path())
        .collect();
    paths.sort();
    assert!(!paths.is_empty());
    run(
        client,
        "CREATE ROLE u; CREATE ROLE v; CREATE SCHEMA u AUTHORIZATION u; CREATE SCHEMA v \
         AUTHORIZATION v",
    )
    .await;
    let mut wrong = Vec::new();
    for path in paths {
        wrong.extend(run_script(client, &path).await);
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[tokio::test]
async fn scripts_hold_on_a_standalone_server() {
    let dir = tempfile::tempdir().unwrap();
    let server = TestServer::start(dir.path());
    run_scripts(&server.connect().await).await;
}

#[tokio::test]
async fn scripts_hold_on_a_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = TestCluster::new(dir.path(), 1);
    let _meta = cluster.start_metas();
    let _compute = [cluster.start("compute-0", "compute"), cluster.start("compute-1", "compute")];
    let frontend = cluster.start("frontend", "frontend");
    let client = cluster::connect(&frontend).await;
    until(&client, "SELECT count(*) FROM eddy_catalog.nodes", |rows| rows == [["4"]]).await;
    run_scripts(&client).await;
}

/// A session while authentication is off; an error as its SQLSTATE.
pub async fn connect_to(server: &TestServer, user: &str, database: &str) -> Result<Client, String> {
    let connected =
        tokio_postgres::connect(&format!("postgres://{user}@{}/{database}", server.pg), NoTls)
            .await;
    let (client, connection) =
        connected.map_err(|error| error.code().expect("a SQLSTATE").code().to_owned())?;
    tokio::spawn(connection);
    Ok(client)
}

#[tokio::test]
async fn privileges_belong_to_one_database() {
    let dir = tempfile::tempdir().unwrap();
    let server = TestServer::start(dir.path());
    let root = server.connect().await;
    for sql in [
        "CREATE USER u; CREATE USER boss",
        "CREATE DATABASE a",
        "CREATE DATABASE b OWNER boss",
        "REVOKE CONNECT ON DATABASE b FROM PUBLIC",
        "GRANT CREATE ON DATABASE a TO u",
        "REVOKE TEMP ON DATABASE a FROM PUBLIC",
    ] {
        run(&root, sql).await;
    }
    let root_in_a = connect_to(&server, "root", "a").await.unwrap();
    run(
        &root_in_a,
        "ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO u; GRANT CREATE ON SCHEMA public TO \
         boss",
    )
    .await;
    server.kill_hard();

    let server = TestServer::start(dir.path());
    let root = server.connect().await;
    assert_eq!(connect_to(&server, "u", "b").await.map(drop), Err("42501".into()));
    for (database, select, schema, temporary) in
        [("a", "0", "", "error 42501"), ("dev", "error 42501", "error 42501", "")]
    {
        run(&connect_to(&server, "root", database).await.unwrap(), "CREATE TABLE t (k int)").await;
        let u = connect_to(&server, "u", database).await.unwrap();
        assert_eq!(answer(&u, "SELECT count(*) FROM t").await, select, "{database}");
        assert_eq!(answer(&u, "CREATE SCHEMA mine").await, schema, "{database}");
        assert_eq!(answer(&u, "CREATE TEMP TABLE scratch (k int)").await, temporary, "{database}");
        assert_eq!(
            value(&u, "SELECT count(*) FROM pg_default_acl").await,
            if database == "a" { "1" } else { "0" }
        );
    }
    let sql = "SELECT datname, has_database_privilege('u', oid, 'CONNECT'), \
               has_database_privilege('u', datname, 'CREATE'), datacl IS NULL FROM pg_database \
               ORDER BY 1";
    assert_eq!(
        rows(&root, sql).await,
        [["a", "t", "t", "f"], ["b", "f", "f", "f"], ["dev", "t", "f", "t"]]
    );

    // An owner manages its own database and no other.
    let boss = connect_to(&server, "boss", "b").await.unwrap();
    run(&boss, "CREATE SCHEMA s; GRANT CONNECT ON DATABASE b TO u").await;
    assert_eq!(refused(&boss, "GRANT CREATE ON DATABASE a TO boss").await.0, "42501");
    connect_to(&server, "u", "b").await.unwrap();

    // A new database of the same name inherits nothing.
    run(&root, "DROP DATABASE a WITH (FORCE)").await;
    run(&root, "CREATE DATABASE a").await;
    run(&connect_to(&server, "root", "a").await.unwrap(), "CREATE TABLE t (k int)").await;
    let u = connect_to(&server, "u", "a").await.unwrap();
    assert_eq!(refused(&u, "SELECT * FROM t").await.0, "42501");
    assert_eq!(refused(&u, "CREATE SCHEMA mine").await.0, "42501");
}

#[tokio::test]
async fn the_views_of_an_unknown_user_survive_the_first_password() {
    let dir = tempfile::tempdir().unwrap();
    let server = TestServer::start(dir.path());
    let root = server.connect().await;
    run(
        &root,
        "CREATE TABLE t (k int); INSERT INTO t VALUES (1); CREATE VIEW base AS SELECT k FROM t",
    )
    .await;
    run(
        &connect_to(&server, "postgres", "dev").await.unwrap(),
        "CREATE MATERIALIZED VIEW m AS SELECT k FROM base",
    )
    .await;
    run(&root, "ALTER USER root PASSWORD 'root'").await;
    run(&root, "CREATE OR REPLACE VIEW base AS SELECT k + 1 AS k FROM t").await;
    assert_eq!(value(&root, "SELECT k FROM m").await, "2");
}

#[tokio::test]
async fn an_option_without_effect_raises_a_warning() {
    let dir = tempfile::tempdir().unwrap();
    let server = TestServer::start(dir.path());
    for (sql, ignored) in [
        (
            "CREATE TABLE t (k int) WITH (fillfactor = 70, autovacuum_enabled = false)",
            &["autovacuum_enabled", "fillfactor"][..],
        ),
        ("CREATE TABLE typo (k int) WITH (conector = 'datagen')", &["conector"]),
        ("CREATE TABLE copied WITH (fillfactor = 70) AS SELECT 1 AS k", &["fillfactor"]),
        ("CREATE TEMP TABLE scratch (k int) WITH (fillfactor = 70)", &["fillfactor"]),
        ("CREATE INDEX ON t (k) WITH (fillfactor = 70)", &["fillfactor"]),
        (
            "CREATE VIEW a WITH (check_option = local, security_barrier) AS SELECT k FROM t",
            &["check_option"],
        ),
        (
            "CREATE OR REPLACE VIEW a WITH (security_invoker = 'maybe') AS SELECT k FROM t",
            &["security_invoker"],
        ),
        (
            "CREATE MATERIALIZED VIEW m WITH (security_invoker = true, rate = 5) AS SELECT k FROM \
             t",
            &["rate", "security_invoker"],
        ),
        (
            "CREATE FUNCTION f() RETURNS int LANGUAGE SQL SECURITY DEFINER AS 'SELECT 1'",
            &["SECURITY DEFINER"],
        ),
        ("CREATE VIEW b WITH (security_invoker = on, timezone = 'UTC') AS SELECT k FROM t", &[]),
        (
            "CREATE TABLE log (ts timestamptz, WATERMARK FOR ts AS ts) APPEND ONLY WITH \
             (retention_seconds = 60)",
            &[],
        ),
    ] {
        let (client, mut connection) =
            tokio_postgres::connect(&format!("postgres://root@{}/dev", server.pg), NoTls)
                .await
                .unwrap();
        let mut warnings = Vec::new();
        let listen = async {
            while let Some(Ok(AsyncMessage::Notice(notice))) =
                std::future::poll_fn(|cx| connection.poll_message(cx)).await
            {
                warnings.push(format!("{}: {}", notice.severity(), notice.message()));
            }
        };
        tokio::join!(listen, async move { run(&client, sql).await });
        let names_it = |(warning, name): (&String, &&str)| {
            warning.starts_with("WARNING")
                && warning.contains(name)
                && warning.contains("is ignored")
        };
        assert!(
            warnings.len() == ignored.len() && warnings.iter().zip(ignored).all(names_it),
            "{sql}: {warnings:?}"
        );
    }
}
