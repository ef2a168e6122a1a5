//! Users and passwords, over the Postgres wire (SCRAM-SHA-256) and HTTP (Basic).

use crate::harness::{TestServer, program, refused, rows, run, value};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_postgres::{Client, NoTls};

/// Logs in; an error as its SQLSTATE.
pub async fn login(server: &TestServer, user: &str, password: &str) -> Result<Client, String> {
    let (host, port) = server.pg.split_once(':').expect("an address");
    let mut config = tokio_postgres::Config::new();
    config
        .host(host)
        .port(port.parse().expect("a port"))
        .dbname("dev")
        .user(user)
        .password(password);
    let (client, connection) = config
        .connect(NoTls)
        .await
        .map_err(|e| e.code().map_or_else(|| e.to_string(), |c| c.code().to_owned()))?;
    tokio::spawn(connection);
    Ok(client)
}

/// The answer to a statement over HTTP, as a user with a password.
pub async fn post(server: &TestServer, user: Option<(&str, &str)>, sql: &str) -> String {
    let body = serde_json::json!({ "sql": sql }).to_string();
    let credentials = user.map(|(user, password)| {
        format!("Authorization: Basic {}\r\n", BASE64.encode(format!("{user}:{password}")))
    });
    send(server, "/v1/sql", &credentials.unwrap_or_default(), &body).await
}

/// Posts JSON and returns the raw response. Each line of `headers` ends with CRLF.
pub async fn send(server: &TestServer, path: &str, headers: &str, body: &str) -> String {
    let mut stream = TcpStream::connect(&server.http).await.expect("connects");
    let length = body.len();
    let request = format!(
        "POST {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Type: \
         application/json\r\nContent-Length: {length}\r\n{headers}\r\n{body}"
    );
    stream.write_all(request.as_bytes()).await.expect("sent");
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.expect("an answer");
    answer
}

/// Status of a query over HTTP.
async fn http_status(server: &TestServer, user: Option<(&str, &str)>) -> String {
    post(server, user, "SELECT current_user").await.split(' ').nth(1).expect("a status").to_owned()
}

#[tokio::test]
async fn the_first_password_enables_authentication() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start(dir.path());
    let root = server.connect().await;
    login(&server, "anybody", "").await.expect("nobody has a password");
    assert_eq!(http_status(&server, None).await, "200");
    assert_eq!(refused(&root, "CREATE USER ann SUPERUSER PASSWORD 'secret'").await.0, "55000");
    assert_eq!(refused(&root, "CREATE USER ann CREATEDB").await.0, "0A000");
    assert_eq!(refused(&root, "ALTER USER nobody SUPERUSER").await.0, "42704");
    run(&root, "ALTER USER root PASSWORD 'pencil'").await;
    run(&root, "CREATE USER ann WITH SUPERUSER PASSWORD 'it''s'").await;
    run(&root, "CREATE ROLE bob LOGIN SUPERUSER").await;
    assert_eq!(refused(&root, "CREATE USER ann SUPERUSER").await.0, "42710");
    let shown = rows(&root, "SELECT rolname FROM pg_roles ORDER BY 1").await;
    assert_eq!(shown, [["ann"], ["bob"], ["root"]]);
    assert!(
        !value(&root, "SELECT string_agg(statement, ';') FROM eddy_catalog.sessions")
            .await
            .contains("pencil")
    );

    let ann = login(&server, "ann", "it's").await.expect("the right password");
    assert_eq!(value(&ann, "SELECT current_user").await, "ann");
    run(&ann, "CREATE TABLE hers (k INT PRIMARY KEY)").await;
    // A wrong password, a user without one and an unknown user get the same error after the same
    // delay.
    for (user, password) in [("root", "Pencil"), ("ann", "pencil"), ("bob", "x"), ("nobody", "x")] {
        let start = Instant::now();
        assert_eq!(
            login(&server, user, password).await.map(drop),
            Err("28P01".to_owned()),
            "{user}"
        );
        assert!(start.elapsed() >= Duration::from_millis(500), "{user}");
    }
    assert_eq!(http_status(&server, None).await, "401");
    assert_eq!(http_status(&server, Some(("root", "pencil"))).await, "200");
    assert_eq!(http_status(&server, Some(("root", "pencil"))).await, "200", "remembered");
    assert_eq!(http_status(&server, Some(("root", "Pencil"))).await, "401");
    assert_eq!(http_status(&server, Some(("nobody", "pencil"))).await, "401");

    assert_eq!(refused(&root, "DROP USER ann").await.0, "2BP01");
    assert_eq!(refused(&root, "DROP USER root").await.0, "55006");
    assert_eq!(refused(&root, "ALTER USER root PASSWORD NULL").await.0, "55000");
    run(&root, "ALTER USER ann PASSWORD 'other'").await;
    assert!(login(&server, "ann", "it's").await.is_err());
    // After a restart, too.
    assert_eq!(server.stop(), Some(0));
    let server = TestServer::start(dir.path());
    assert!(login(&server, "root", "").await.is_err());
    let ann = login(&server, "ann", "other").await.expect("the new password");
    run(&ann, "DROP TABLE hers").await;
    run(&ann, "DROP ROLE IF EXISTS bob, nobody").await;
    assert_eq!(refused(&ann, "DROP ROLE bob").await.0, "42704");
}

#[tokio::test]
async fn other_machines_are_served_only_with_a_password() {
    let dir = tempfile::tempdir().expect("a directory");
    let start = |more: &[&str]| {
        let mut command = program();
        command
            .args([
                "standalone",
                "--pg-listen",
                "0.0.0.0:0",
                "--http-listen",
                "127.0.0.1:0",
                "--data-dir",
            ])
            .arg(dir.path())
            .args(more);
        command.output().expect("the binary runs")
    };
    let refused = start(&[]);
    assert!(!refused.status.success());
    let said = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert!(said.contains("EDDYLINE_ROOT_PASSWORD") && said.contains("--allow-anybody"), "{said}");
    let file = dir.path().join("password");
    std::fs::write(&file, "pencil\nnot this\n").expect("written");
    let server = TestServer::start_with(
        dir.path(),
        &["--root-password", &format!("@{}", file.display())],
        &[],
    );
    let root = login(&server, "root", "pencil").await.expect("the first password");
    run(&root, "ALTER USER root PASSWORD 'own'").await;
    assert!(
        !value(&root, "SELECT string_agg(value, ';') FROM eddy_catalog.settings")
            .await
            .contains("pencil")
    );
    assert_eq!(server.stop(), Some(0));
    let server = TestServer::start_with(dir.path(), &["--root-password", "pencil"], &[]);
    login(&server, "root", "own").await.expect("a start does not change it");
}

#[tokio::test]
async fn signed_webhooks_need_no_password() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start_with(dir.path(), &["--root-password", "pencil"], &[]);
    let root = login(&server, "root", "pencil").await.expect("the first password");
    run(&root, "CREATE TABLE open (k INT) WITH (connector = 'webhook')").await;
    let signed =
        "signature.header = 'x-token', signature.algorithm = 'none', signature.secret = 'abc'";
    run(&root, &format!("CREATE TABLE signed (k INT) WITH (connector = 'webhook', {signed})"))
        .await;
    for (table, token, status) in [
        ("signed", "abc", "200"),
        ("signed", "abd", "401"),
        ("open", "abc", "401"),
        ("missing", "abc", "401"),
    ] {
        let answer = send(
            &server,
            &format!("/v1/webhooks/{table}"),
            &format!("X-Token: {token}\r\n"),
            r#"{"k": 1}"#,
        )
        .await;
        assert_eq!(answer.split(' ').nth(1), Some(status), "{table} {token}: {answer}");
    }
    assert_eq!(value(&root, "SELECT count(*) FROM signed").await, "1");
}

#[tokio::test]
async fn logins_and_changes_are_audited() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start_with(dir.path(), &[], &[("EDDYLINE_ROOT_PASSWORD", "pencil")]);
    let url =
        |user: &str, password: &str| format!("postgres://{user}:{password}@{}/dev", server.pg);
    let connect = |url: String| async move {
        let (client, connection) = tokio_postgres::connect(&url, tokio_postgres::NoTls).await?;
        tokio::spawn(async move { drop(connection.await) });
        Ok::<_, tokio_postgres::Error>(client)
    };
    let root = connect(url("root", "pencil")).await.expect("root comes in");
    run(&root, "CREATE TABLE t (a INT)").await;
    run(&root, "CREATE USER ann PASSWORD 'rubber'").await;
    assert!(connect(url("ann", "wrong")).await.is_err());
    let ann = connect(url("ann", "rubber")).await.expect("ann comes in");
    assert_eq!(refused(&ann, "DROP TABLE t").await.0, "42501");
    let events = "SELECT event, \"user\", sqlstate, coalesce(left(statement, 11), '') FROM \
                  eddy_catalog.audit ORDER BY time";
    let line = |event: &str, user: &str, state: &str, text: &str| {
        [event, user, state, text].map(str::to_owned).to_vec()
    };
    let expected = [
        line("login", "root", "00000", ""),
        line("statement", "root", "00000", "CREATE TABL"),
        line("statement", "root", "00000", "CREATE USER"),
        line("login", "ann", "28P01", ""),
        line("login", "ann", "00000", ""),
        line("statement", "ann", "42501", "DROP TABLE "),
    ];
    assert_eq!(rows(&root, events).await, expected);
    assert_eq!(
        value(&root, "SELECT count(*) FROM eddy_catalog.audit WHERE statement LIKE '%rubber%'")
            .await,
        "0"
    );
    // Ordinary users see only their own audit records.
    assert_eq!(
        value(&ann, "SELECT count(*) FROM eddy_catalog.audit WHERE \"user\" <> 'ann'").await,
        "0"
    );
}
