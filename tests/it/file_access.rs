//! SQL reads only permitted files of the server, and never shows access keys.

use crate::harness::{TestServer, program, refused, rows, run, until, value};
use crate::passwords::post;
use std::os::unix::fs::PermissionsExt;

fn source(path: &str) -> String {
    format!(
        "CREATE TABLE lines (line VARCHAR) WITH (connector = 'file', path = '{path}') FORMAT \
         PLAIN ENCODE CSV"
    )
}

#[tokio::test]
async fn files_of_the_system_are_not_read() {
    let dir = tempfile::tempdir().expect("a directory");
    let (open, shut) = (dir.path().join("open"), dir.path().join("shut"));
    for folder in [&open, &shut] {
        std::fs::create_dir(folder).expect("a folder");
        std::fs::write(folder.join("a.csv"), "line\nseen\n").expect("written");
    }
    let server = TestServer::start(&dir.path().join("data"));
    let mode =
        std::fs::metadata(dir.path().join("data")).expect("it is there").permissions().mode();
    assert_eq!(mode & 0o777, 0o700, "what the server keeps is nobody else's");
    let client = server.connect().await;
    for path in [
        "/etc/passwd",
        "/etc/*",
        "fs:///etc/passwd",
        "/proc/self/environ",
        "/root/.ssh/id_rsa",
        "/**/passwd",
    ] {
        let (state, _) = refused(&client, &source(path)).await;
        assert_eq!(state, "42501", "{path}");
        assert!(post(&server, None, &source(path)).await.contains("42501"), "{path}");
    }
    // Ordinary users may not use the server's own credentials.
    let (state, message) = refused(&client, &source("s3://bucket/a.csv?region=eu-west-1")).await;
    assert!(state == "42501" && message.contains("identity"), "{state} {message}");
    assert_eq!(value(&client, "SELECT count(*) FROM eddy_catalog.errors").await, "0");
    run(&client, &source(&shut.join("*.csv").display().to_string())).await;
    until(&client, "SELECT line FROM lines", |r| r == [["seen"]]).await;
    run(&client, "DROP TABLE lines").await;
    assert_eq!(server.stop(), Some(0));

    let server = TestServer::start_with(
        &dir.path().join("data"),
        &["--file-roots", &open.display().to_string()],
        &[],
    );
    let client = server.connect().await;
    for path in [
        shut.join("a.csv"),
        open.join("../shut/a.csv"),
        dir.path().join("*/a.csv"),
        "/etc/passwd".into(),
    ] {
        assert_eq!(
            refused(&client, &source(&path.display().to_string())).await.0,
            "42501",
            "{path:?}"
        );
    }
    run(&client, &source(&open.join("*.csv").display().to_string())).await;
    until(&client, "SELECT line FROM lines", |r| r == [["seen"]]).await;
}

#[tokio::test]
async fn access_keys_are_redacted() {
    const KEY: &str = "Hush-5f1c";
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start(dir.path());
    let client = server.connect().await;
    run(
        &client,
        &format!(
            "CREATE TABLE hook (id INT) WITH (connector = 'webhook', signature.secret = '{KEY}', \
             signature.header = 'x')"
        ),
    )
    .await;
    // Nothing listens there. The error names the path without its key.
    let path = format!(
        "s3://bucket/a.csv?endpoint=http://127.0.0.1:1&access_key_id=me&secret_access_key={KEY}"
    );
    run(&client, &source(&path)).await;
    let answer = post(&server, None, &source(&path)).await;
    assert!(answer.contains("42P07") && !answer.contains(KEY), "{answer}");
    tokio::time::sleep(std::time::Duration::from_secs(3)).await;
    for sql in [
        "SHOW CREATE TABLE lines",
        "SHOW CREATE TABLE hook",
        "SELECT * FROM eddy_catalog.jobs",
        "SELECT * FROM eddy_catalog.sources",
        "SELECT * FROM eddy_catalog.errors",
        "SELECT * FROM eddy_catalog.sessions",
        "SELECT * FROM eddy_catalog.audit",
        "SELECT * FROM eddy_catalog.settings",
        "SELECT * FROM pg_stat_activity",
        "SELECT * FROM pg_foreign_table",
        "SELECT * FROM pg_foreign_server",
    ] {
        let shown = format!("{:?}", rows(&client, sql).await);
        assert!(!shown.contains(KEY), "{sql}: {shown}");
        assert!(!sql.starts_with("SHOW") || shown.contains("***"), "{shown}");
    }
    for path in ["/v1/tables", "/v1/tables/hook", "/v1/tables/lines", "/v1/jobs", "/v1/errors"] {
        let shown = crate::harness::http::request(&server, "GET", path, None).1;
        assert!(!shown.contains(KEY), "{path}: {shown}");
    }
    let store = format!("s3://bucket/x?access_key_id=me&secret_access_key={KEY}");
    let output = program()
        .args(["config", "--store-url", &store, "--root-password", KEY])
        .output()
        .expect("it runs");
    let shown = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(
        output.status.success() && shown.contains("s3://bucket") && !shown.contains(KEY),
        "{shown}"
    );
}
