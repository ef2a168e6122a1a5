//! HTTP tokens, user limits, default privileges and SET ROLE.

use crate::harness::{TestServer, refused, rows, run, value};
use crate::passwords::{login, send};
use std::time::Duration;

/// Status and body of a query over HTTP with a token.
async fn with_token(server: &TestServer, token: &str, sql: &str) -> (String, String) {
    let body = serde_json::json!({ "sql": sql }).to_string();
    let answer =
        send(server, "/v1/sql", &format!("Authorization: Bearer {token}\r\n"), &body).await;
    let (head, body) = answer.split_once("\r\n\r\n").expect("a body");
    (head.split(' ').nth(1).expect("a status").to_owned(), body.to_owned())
}

#[tokio::test]
async fn tokens_authenticate_as_their_users() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start_with(dir.path(), &["--root-password", "root"], &[]);
    let root = login(&server, "root", "root").await.expect("root");
    run(&root, "CREATE USER ann PASSWORD 'ann'").await;
    run(&root, "CREATE TABLE t (k INT PRIMARY KEY)").await;
    let ann = login(&server, "ann", "ann").await.expect("ann");
    let token = value(&ann, "CREATE TOKEN board").await;
    assert!(token.starts_with("eddy_") && token.len() > 40, "{token}");
    let (status, answer) = with_token(&server, &token, "SELECT current_user").await;
    assert!(status == "200" && answer.contains("ann"), "{answer}");
    assert_eq!(with_token(&server, &token, "SELECT * FROM t").await.0, "403");
    run(&root, "GRANT SELECT ON t TO ann").await;
    assert_eq!(with_token(&server, &token, "SELECT * FROM t").await.0, "200");
    // Users see their own tokens, superusers all.
    assert_eq!(refused(&ann, "CREATE TOKEN board").await.0, "42710");
    assert_eq!(refused(&ann, "CREATE TOKEN hers FOR root").await.0, "42501");
    assert_eq!(refused(&ann, "CREATE TOKEN x VALID UNTIL 'never'").await.0, "22007");
    let roots = value(&root, "CREATE TOKEN roots VALID UNTIL 'infinity'").await;
    assert_eq!(refused(&ann, "DROP TOKEN roots").await.0, "42501");
    let second = value(&root, "CREATE TOKEN second FOR ann VALID UNTIL '2100-01-01'").await;
    let past = value(&root, "CREATE TOKEN past VALID UNTIL '2001-01-01'").await;
    assert_eq!(
        rows(&ann, "SELECT name FROM eddy_catalog.tokens ORDER BY 1").await,
        [["board"], ["second"]]
    );
    let days =
        "SELECT (valid_until - created_at)::text FROM eddy_catalog.tokens WHERE name = 'board'";
    assert_eq!(value(&ann, days).await, "90 days");
    let all = rows(&root, "SELECT * FROM eddy_catalog.tokens ORDER BY name").await;
    assert_eq!(
        all.iter().map(|row| row[0].as_str()).collect::<Vec<_>>(),
        ["board", "past", "roots", "second"]
    );
    let shown = format!("{all:?}");
    assert!(
        [&token, &roots, &second].iter().all(|secret| !shown.contains(secret.as_str()))
            && shown.contains("2100-01-01"),
        "{shown}"
    );
    for wrong in [past.as_str(), "", "eddy_", "eddy_x", &token[1..], &format!("{token}x"), "ann"] {
        assert_eq!(with_token(&server, wrong, "SELECT 1").await.0, "401", "{wrong}");
    }
    // They outlive a restart and a new password, but neither DROP TOKEN nor their user.
    run(&ann, "ALTER USER ann PASSWORD 'new'").await;
    assert_eq!(server.stop(), Some(0));
    let server = TestServer::start(dir.path());
    let root = login(&server, "root", "root").await.expect("root");
    assert_eq!(with_token(&server, &token, "SELECT 1").await.0, "200");
    run(&root, "DROP TOKEN board").await;
    run(&root, "DROP TOKEN IF EXISTS board").await;
    assert_eq!(refused(&root, "DROP TOKEN board").await.0, "42704");
    assert_eq!(with_token(&server, &token, "SELECT 1").await.0, "401");
    assert_eq!(with_token(&server, &second, "SELECT 1").await.0, "200");
    run(&root, "DROP USER ann").await;
    assert_eq!(with_token(&server, &second, "SELECT 1").await.0, "401");
}

#[tokio::test]
async fn users_have_limits() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start_with(dir.path(), &["--root-password", "root"], &[]);
    let root = login(&server, "root", "root").await.expect("root");
    run(&root, "CREATE USER ann PASSWORD 'ann' CONNECTION LIMIT 2 VALID UNTIL '2100-01-01'").await;
    let shown = "SELECT rolconnlimit, rolvaliduntil FROM pg_roles WHERE rolname = 'ann'";
    assert_eq!(rows(&root, shown).await, [["2", "2100-01-01 00:00:00+00"]]);
    let first = login(&server, "ann", "ann").await.expect("one");
    let _second = login(&server, "ann", "ann").await.expect("two");
    assert_eq!(login(&server, "ann", "ann").await.map(drop), Err("53300".to_owned()));
    login(&server, "root", "root").await.expect("others have their own");
    drop(first);
    let mut again = login(&server, "ann", "ann").await;
    for _ in 0..50 {
        if again.is_ok() {
            break;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
        again = login(&server, "ann", "ann").await;
    }
    let ann = again.expect("one has left");
    for own in ["CONNECTION LIMIT -1", "VALID UNTIL 'infinity'", "PASSWORD 'x' CONNECTION LIMIT 5"]
    {
        assert_eq!(refused(&ann, &format!("ALTER USER ann {own}")).await.0, "42501", "{own}");
    }
    run(&root, "ALTER USER ann CONNECTION LIMIT -1 VALID UNTIL '2001-01-01'").await;
    assert_eq!(login(&server, "ann", "ann").await.map(drop), Err("28P01".to_owned()));
    run(&root, "ALTER USER ann VALID UNTIL 'infinity'").await;
    login(&server, "ann", "ann").await.expect("for ever");
    assert_eq!(refused(&root, "ALTER USER ann CONNECTION LIMIT -2").await.0, "22023");
    assert_eq!(refused(&root, "ALTER USER root CONNECTION LIMIT 0").await.0, "2BP01");
}

#[tokio::test]
async fn default_privileges_apply_to_new_objects() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start_with(dir.path(), &["--root-password", "root"], &[]);
    let root = login(&server, "root", "root").await.expect("root");
    for sql in [
        "CREATE USER ann PASSWORD 'ann'",
        "CREATE USER bob PASSWORD 'bob'",
        "CREATE SCHEMA s",
        "GRANT ALL ON SCHEMA s, public TO ann, bob",
        "CREATE TABLE public.before (k INT)",
        "ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO bob",
        "ALTER DEFAULT PRIVILEGES FOR ROLE ann IN SCHEMA s GRANT SELECT, INSERT ON TABLES TO bob",
        "ALTER DEFAULT PRIVILEGES FOR ROLE ann REVOKE EXECUTE ON FUNCTIONS FROM PUBLIC",
        "CREATE TABLE public.roots (k INT)",
        "CREATE MATERIALIZED VIEW public.view AS SELECT k FROM roots",
    ] {
        run(&root, sql).await;
    }
    let ann = login(&server, "ann", "ann").await.expect("ann");
    for sql in [
        "CREATE TABLE s.hers (k INT)",
        "CREATE TABLE public.hers (k INT)",
        "CREATE FUNCTION s.f(a INT) RETURNS INT LANGUAGE SQL AS 'SELECT a'",
    ] {
        run(&ann, sql).await;
    }
    let bob = login(&server, "bob", "bob").await.expect("bob");
    for (sql, allowed) in [
        ("SELECT * FROM public.before", false),
        ("SELECT * FROM public.roots", true),
        ("SELECT * FROM public.view", true),
        ("INSERT INTO public.roots VALUES (1)", false),
        ("INSERT INTO s.hers VALUES (1)", true),
        ("SELECT * FROM s.hers", true),
        ("SELECT * FROM public.hers", false),
        ("SELECT s.f(1)", false),
    ] {
        let code =
            bob.simple_query(sql).await.err().and_then(|e| e.code().map(|c| c.code().to_owned()));
        assert_eq!(code.as_deref(), (!allowed).then_some("42501"), "{sql}");
    }
    let shown = rows(
        &root,
        "SELECT pg_get_userbyid(defaclrole), defaclobjtype, defaclacl FROM pg_default_acl ORDER \
         BY 1, 2",
    )
    .await;
    assert_eq!(
        shown,
        [
            ["ann", "f", "{ann=X/ann}"],
            ["ann", "r", "{bob=ra/ann}"],
            ["root", "r", "{root=rawd/root,bob=r/root}"]
        ]
    );
    assert_eq!(
        refused(&bob, "ALTER DEFAULT PRIVILEGES FOR ROLE ann GRANT SELECT ON TABLES TO bob")
            .await
            .0,
        "42501"
    );
    assert_eq!(
        refused(&root, "ALTER DEFAULT PRIVILEGES GRANT EXECUTE ON TABLES TO bob").await.0,
        "0LP01"
    );
    assert_eq!(
        refused(&root, "ALTER DEFAULT PRIVILEGES IN SCHEMA nowhere GRANT SELECT ON TABLES TO bob")
            .await
            .0,
        "3F000"
    );
    // Revoking a default privilege, or dropping its role or schema, removes its entry.
    run(&root, "ALTER DEFAULT PRIVILEGES REVOKE ALL ON TABLES FROM bob").await;
    run(&root, "ALTER DEFAULT PRIVILEGES FOR ROLE ann GRANT ALL ON FUNCTIONS TO PUBLIC").await;
    assert_eq!(value(&root, "SELECT count(*) FROM pg_default_acl").await, "1");
    run(&root, "DROP SCHEMA s CASCADE").await;
    assert_eq!(value(&root, "SELECT count(*) FROM pg_default_acl").await, "0");
}

#[tokio::test]
async fn set_role_switches_privileges() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start_with(dir.path(), &["--root-password", "root"], &[]);
    let root = login(&server, "root", "root").await.expect("root");
    for sql in [
        "CREATE USER ann PASSWORD 'ann'",
        "CREATE ROLE readers",
        "CREATE ROLE others",
        "GRANT readers TO ann",
        "CREATE TABLE hers (k INT)",
        "ALTER TABLE hers OWNER TO ann",
        "CREATE TABLE theirs (k INT)",
        "GRANT SELECT ON theirs TO readers",
    ] {
        run(&root, sql).await;
    }
    let ann = login(&server, "ann", "ann").await.expect("ann");
    let users = "SELECT current_user, session_user";
    run(&ann, "SET ROLE readers").await;
    assert_eq!(rows(&ann, users).await, [["readers", "ann"]]);
    assert_eq!(refused(&ann, "SELECT * FROM hers").await.0, "42501");
    run(&ann, "SELECT * FROM theirs").await;
    run(&ann, "RESET ROLE").await;
    run(&ann, "SELECT * FROM hers").await;
    run(&ann, "BEGIN").await;
    run(&ann, "SET LOCAL ROLE readers").await;
    assert_eq!(rows(&ann, users).await, [["readers", "ann"]]);
    run(&ann, "COMMIT").await;
    assert_eq!(rows(&ann, users).await, [["ann", "ann"]]);
    assert_eq!(refused(&ann, "SET ROLE others").await.0, "42501");
    assert_eq!(refused(&ann, "SET ROLE root").await.0, "42501");
    assert_eq!(refused(&ann, "SELECT set_config('role', 'root', false)").await.0, "42501");
    assert_eq!(rows(&ann, users).await, [["ann", "ann"]]);
    assert_eq!(refused(&ann, "SET ROLE nobody").await.0, "42704");
    // After its role is revoked, a session can only reset it.
    run(&ann, "SET ROLE readers").await;
    run(&root, "REVOKE readers FROM ann").await;
    assert_eq!(refused(&ann, "SELECT * FROM theirs").await.0, "42501");
    run(&ann, "SET ROLE NONE").await;
    run(&ann, "SELECT * FROM hers").await;
    // Superusers may set any role.
    run(&root, "SET ROLE ann").await;
    assert_eq!(refused(&root, "SELECT * FROM theirs").await.0, "42501");
    assert_eq!(refused(&root, "CREATE USER x").await.0, "42501");
    run(&root, "SET ROLE NONE").await;
    run(&root, "CREATE USER x").await;
}
