//! Every action on every kind of object, over both protocols, by users with all privileges, the
//! required ones, all but one, and none.
//!
//! The actions do not affect each other. A permitted one may fail only because of dependent
//! objects.

use crate::harness::{TestServer, error_text, refused, rows, run, value};
use crate::passwords::{login, post};
use eddyline_protocol::RelationKind;
use eddyline_protocol::privileges::Privilege::{
    self, Create, Delete, Execute, Insert, Select, Temporary, Update, Usage,
};
use tokio_postgres::Client;

/// What an action requires.
#[derive(Clone, Copy)]
enum Need {
    /// These privileges on the object.
    Rights(&'static [Privilege]),
    /// To own it.
    Owner,
    /// To be a superuser.
    Superuser,
}
use Need::{Owner, Rights, Superuser};

/// An object as GRANT names it, and what can be done with it.
type Row = (&'static str, Vec<(&'static str, Need)>);

/// Enumerates the kinds of relations, so that a new kind must be added to the matrix.
fn after(kind: RelationKind) -> Option<RelationKind> {
    match kind {
        RelationKind::Table => Some(RelationKind::View),
        RelationKind::View => Some(RelationKind::MaterializedView),
        RelationKind::MaterializedView => Some(RelationKind::Source),
        RelationKind::Source => Some(RelationKind::Sink),
        RelationKind::Sink => Some(RelationKind::Sequence),
        RelationKind::Sequence => Some(RelationKind::Function),
        RelationKind::Function => Some(RelationKind::Index),
        RelationKind::Index => Some(RelationKind::Subscription),
        RelationKind::Subscription => Some(RelationKind::Type),
        RelationKind::Type => None,
    }
}

fn of_table() -> Row {
    (
        "TABLE s.t",
        vec![
            ("SELECT * FROM s.t", Rights(&[Select])),
            ("SELECT * FROM s.t WHERE k = 1", Rights(&[Select])),
            ("SELECT 1 WHERE EXISTS (SELECT 1 FROM s.t)", Rights(&[Select])),
            ("WITH x AS (SELECT * FROM s.t) SELECT * FROM x", Rights(&[Select])),
            ("TABLE s.t", Rights(&[Select])),
            ("EXPLAIN SELECT * FROM s.t", Rights(&[Select])),
            ("EXPLAIN ANALYZE SELECT * FROM s.t", Rights(&[Select])),
            ("EXPLAIN CREATE MATERIALIZED VIEW w.x AS SELECT * FROM s.t", Rights(&[Select])),
            ("SELECT * FROM s.t FOR SYSTEM_TIME AS OF NOW()", Rights(&[Select])),
            ("SUBSCRIBE TO s.t UP TO 1", Rights(&[Select])),
            ("SELECT * FROM s.t FOR UPDATE", Rights(&[Select, Update])),
            ("INSERT INTO s.t SELECT 1, 1 WHERE false", Rights(&[Insert])),
            ("INSERT INTO s.t SELECT 1, 1 WHERE false RETURNING k", Rights(&[Insert, Select])),
            (
                "INSERT INTO s.t VALUES (1, 1) ON CONFLICT (k) DO UPDATE SET v = excluded.v",
                Rights(&[Insert, Update, Select]),
            ),
            ("INSERT INTO w.open SELECT k FROM s.t WHERE false", Rights(&[Select])),
            ("UPDATE s.t SET v = 1 WHERE k = 0", Rights(&[Update, Select])),
            ("UPDATE w.open SET k = 1 WHERE k IN (SELECT -1 FROM s.t)", Rights(&[Select])),
            ("DELETE FROM s.t WHERE k = 0", Rights(&[Delete, Select])),
            ("DELETE FROM s.empty", Rights(&[])),
            ("COMMENT ON TABLE s.t IS NULL", Owner),
            ("COMMENT ON COLUMN s.t.v IS NULL", Owner),
            ("ALTER TABLE s.t ALTER COLUMN v DROP DEFAULT", Owner),
            ("ALTER TABLE s.t OWNER TO olga", Owner),
            ("GRANT SELECT ON s.t TO olga", Owner),
            ("REVOKE SELECT ON s.t FROM olga", Owner),
            ("DROP TABLE s.t", Owner),
        ],
    )
}

fn of_materialized_view() -> Row {
    (
        "MATERIALIZED VIEW s.m",
        vec![
            ("SELECT * FROM s.m", Rights(&[Select])),
            ("SELECT * FROM s.m WHERE k = 1", Rights(&[Select])),
            ("VERIFY MATERIALIZED VIEW s.m", Rights(&[Select])),
            ("COPY (SELECT * FROM s.m WHERE false) TO STDOUT", Rights(&[Select])),
            ("COMMENT ON MATERIALIZED VIEW s.m IS NULL", Owner),
            ("DROP MATERIALIZED VIEW s.m", Owner),
        ],
    )
}

fn of_relation(kind: RelationKind) -> Row {
    match kind {
        RelationKind::Table => of_table(),
        RelationKind::View => (
            "VIEW s.v",
            vec![
                ("SELECT * FROM s.v", Rights(&[Select])),
                ("SELECT * FROM s.v WHERE k = 1", Rights(&[Select])),
                ("COMMENT ON VIEW s.v IS NULL", Owner),
                ("DROP VIEW s.v", Owner),
            ],
        ),
        RelationKind::MaterializedView => of_materialized_view(),
        RelationKind::Source => (
            "SOURCE s.src",
            vec![
                ("EXPLAIN CREATE MATERIALIZED VIEW w.x AS SELECT k FROM s.src", Rights(&[Select])),
                (
                    "EXPLAIN CREATE SINK w.x FROM s.src WITH (connector = 'blackhole')",
                    Rights(&[Select]),
                ),
                ("COMMENT ON SOURCE s.src IS NULL", Owner),
                ("DROP SOURCE s.src", Owner),
            ],
        ),
        RelationKind::Sink => (
            "SINK s.snk",
            vec![
                ("COMMENT ON SINK s.snk IS NULL", Owner),
                ("ALTER SINK s.snk OWNER TO olga", Owner),
            ],
        ),
        RelationKind::Sequence => (
            "SEQUENCE s.sq",
            vec![
                ("SELECT setval('s.sq', 5)", Rights(&[Update])),
                ("ALTER SEQUENCE s.sq INCREMENT BY 1", Owner),
                ("COMMENT ON SEQUENCE s.sq IS NULL", Owner),
            ],
        ),
        RelationKind::Function => (
            "FUNCTION s.f(int)",
            vec![
                ("SELECT s.f(1)", Rights(&[Execute])),
                ("SELECT * FROM s.f(1)", Rights(&[Execute])),
                ("DROP FUNCTION s.f(int)", Owner),
                ("ALTER FUNCTION s.f(int) OWNER TO olga", Owner),
            ],
        ),
        RelationKind::Index => (
            "INDEX s.i",
            vec![("COMMENT ON INDEX s.i IS NULL", Owner), ("ALTER INDEX s.i OWNER TO olga", Owner)],
        ),
        RelationKind::Type => (
            "TYPE s.mood",
            vec![
                ("ALTER TYPE s.mood ADD VALUE IF NOT EXISTS 'glad'", Owner),
                ("ALTER TYPE s.mood OWNER TO olga", Owner),
            ],
        ),
        RelationKind::Subscription => (
            "SUBSCRIPTION s.feed",
            vec![
                ("COMMENT ON SUBSCRIPTION s.feed IS NULL", Owner),
                ("ALTER SUBSCRIPTION s.feed OWNER TO olga", Owner),
            ],
        ),
    }
}

/// What is not a relation.
fn others() -> Vec<Row> {
    vec![
        (
            "SCHEMA u",
            vec![
                ("SELECT * FROM u.open", Rights(&[Usage])),
                ("INSERT INTO u.open SELECT 1 WHERE false", Rights(&[Usage])),
                ("CREATE TABLE IF NOT EXISTS u.open (k INT)", Rights(&[Create])),
                ("CREATE VIEW IF NOT EXISTS u.open AS SELECT 1 AS k", Rights(&[Create])),
                ("GRANT USAGE ON SCHEMA u TO olga", Owner),
                ("DROP SCHEMA u", Owner),
            ],
        ),
        (
            "SECRET sec",
            vec![
                (
                    "EXPLAIN CREATE SINK w.x FROM w.log WITH (connector = 'kafka', topic = 't', \
                     properties.sasl.password = SECRET sec)",
                    Rights(&[Usage]),
                ),
                ("ALTER SECRET sec AS 'new'", Owner),
                ("DROP SECRET sec", Owner),
            ],
        ),
        (
            "CONNECTION con",
            vec![
                (
                    "EXPLAIN CREATE SINK w.x FROM w.log WITH (connector = 'kafka', topic = 't', \
                     connection = con)",
                    Rights(&[Usage]),
                ),
                ("GRANT USAGE ON CONNECTION con TO olga", Owner),
            ],
        ),
        (
            "DATABASE dev",
            vec![
                ("CREATE SCHEMA IF NOT EXISTS u", Rights(&[Create])),
                ("CREATE CONNECTION IF NOT EXISTS con WITH (topic = 't')", Rights(&[Create])),
                ("CREATE SECRET IF NOT EXISTS sec AS 'x'", Rights(&[Create])),
                ("CREATE TEMPORARY TABLE IF NOT EXISTS mine (k INT)", Rights(&[Temporary])),
                ("CREATE USER IF NOT EXISTS olga", Superuser),
                ("ALTER USER olga NOSUPERUSER", Superuser),
                ("REVOKE olga FROM nobody", Superuser),
                ("VERIFY STORE", Superuser),
                ("ALTER SYSTEM DROP BACKUP 'none'", Superuser),
                ("ALTER SYSTEM REMOVE NODE 77", Superuser),
            ],
        ),
    ]
}

/// The users: `exact` has the privileges that an action needs, `but` lacks the first of them, and
/// `all` has every one.
const USERS: [&str; 7] = ["root", "olga", "member", "all", "exact", "but", "nobody"];

fn is_allowed(user: &str, need: Need, owner: &str) -> bool {
    match need {
        _ if user == "root" => true,
        Superuser => false,
        _ if owner == "olga" && matches!(user, "olga" | "member") => true,
        Owner => false,
        Rights([]) | Rights(_) if matches!(user, "all" | "exact") => true,
        Rights(_) => false,
    }
}

async fn set_up(server: &TestServer) -> Client {
    let root = server.connect().await;
    run(&root, "ALTER USER root PASSWORD 'root'").await;
    let root = login(server, "root", "root").await.expect("root");
    for user in &USERS[1..] {
        run(&root, &format!("CREATE USER {user} PASSWORD '{user}'")).await;
    }
    for sql in [
        "GRANT olga TO member",
        "GRANT CREATE ON DATABASE dev TO olga",
        "REVOKE TEMP ON DATABASE dev FROM PUBLIC",
    ] {
        run(&root, sql).await;
    }
    for sql in [
        "CREATE SCHEMA w",
        "GRANT ALL ON SCHEMA w TO PUBLIC",
        "CREATE TABLE w.open (k INT PRIMARY KEY)",
        "CREATE TABLE w.log (k INT) APPEND ONLY",
        "GRANT ALL ON ALL TABLES IN SCHEMA w TO PUBLIC",
        "CREATE SCHEMA s",
        "GRANT USAGE ON SCHEMA s TO PUBLIC",
        "GRANT CREATE ON SCHEMA s TO olga",
    ] {
        run(&root, sql).await;
    }
    let olga = login(server, "olga", "olga").await.expect("olga");
    for sql in [
        "CREATE TABLE s.t (k INT PRIMARY KEY, v INT)",
        "CREATE TABLE s.empty (k INT PRIMARY KEY)",
        "INSERT INTO s.t VALUES (1, 1)",
        "CREATE INDEX i ON s.t (v)",
        "CREATE VIEW s.v AS SELECT k FROM s.t",
        "CREATE VIEW s.over_v AS SELECT k FROM s.v",
        "CREATE MATERIALIZED VIEW s.m AS SELECT k FROM s.t",
        "CREATE VIEW s.over_m AS SELECT k FROM s.m",
        "CREATE SOURCE s.src (k INT) WITH (connector = 'datagen', datagen.rows.per.second = '1') \
         FORMAT PLAIN ENCODE JSON",
        "CREATE MATERIALIZED VIEW s.over_src AS SELECT k FROM s.src",
        "CREATE SINK s.snk FROM s.t WITH (connector = 'blackhole')",
        "CREATE SEQUENCE s.sq",
        "CREATE TYPE s.mood AS ENUM ('sad')",
        "CREATE SUBSCRIPTION s.feed FROM s.t",
        "CREATE FUNCTION s.f(a INT) RETURNS INT LANGUAGE SQL AS 'SELECT a + 1'",
        "CREATE VIEW s.over_f AS SELECT s.f(k) AS g FROM s.t",
        "REVOKE EXECUTE ON FUNCTION s.f(int) FROM PUBLIC",
        "CREATE SECRET sec AS 'x'",
        "CREATE CONNECTION con WITH (properties.sasl.password = SECRET sec)",
        "CREATE SCHEMA u",
        "CREATE TABLE u.open (k INT)",
        "GRANT ALL ON u.open TO PUBLIC",
    ] {
        run(&olga, sql).await;
    }
    run(&root, "REVOKE CREATE ON DATABASE dev FROM olga").await;
    root
}

/// 42501: denied. 2BP01: permitted, but the object has dependents. 42704 and 0A000: permitted, but
/// missing or unsupported.
fn judge(code: Option<&str>) -> Result<bool, String> {
    match code {
        None | Some("2BP01" | "42704" | "0A000") => Ok(true),
        Some("42501") => Ok(false),
        Some(other) => Err(other.to_owned()),
    }
}

/// The SQLSTATE of an answer over HTTP.
fn state(answer: &str) -> Option<String> {
    let (_, rest) = answer.split_once("\"error\":{\"code\":\"")?;
    Some(rest[..5].to_owned())
}

#[tokio::test]
async fn every_action_needs_its_privileges() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start(dir.path());
    let root = set_up(&server).await;
    let mut clients = Vec::new();
    for user in USERS {
        clients.push(login(&server, user, user).await.unwrap_or_else(|e| panic!("{user}: {e}")));
    }
    let relations =
        std::iter::successors(Some(RelationKind::Table), |kind| after(*kind)).map(of_relation);
    let (mut cells, mut wrong) = (0, Vec::new());
    for (object, actions) in relations.chain(others()) {
        let owner = if object == "DATABASE dev" { "root" } else { "olga" };
        let has_rights =
            !["SINK", "INDEX", "SUBSCRIPTION", "TYPE"].iter().any(|kind| object.starts_with(kind));
        for (statement, need) in actions {
            // An action that lists no privilege works on an object of its own.
            let needed: Vec<&str> = if let Rights(rights) = need {
                rights.iter().map(|r| r.name()).collect()
            } else {
                Vec::new()
            };
            let on = if statement == "DELETE FROM s.empty" { "TABLE s.empty" } else { object };
            let needed = if statement == "DELETE FROM s.empty" { vec!["DELETE"] } else { needed };
            if has_rights {
                run(&root, &format!("REVOKE ALL ON {on} FROM exact, but")).await;
                run(&root, &format!("GRANT ALL ON {on} TO \"all\", but")).await;
            }
            if let Some(first) = needed.first() {
                run(&root, &format!("GRANT {} ON {on} TO exact", needed.join(", "))).await;
                run(&root, &format!("REVOKE {first} ON {on} FROM but")).await;
            }
            for (user, client) in USERS.iter().zip(&clients) {
                let wanted = is_allowed(user, need, owner);
                let over_wire = client.simple_query(statement).await.err();
                let code = over_wire.as_ref().and_then(|e| e.code()).map(|c| c.code().to_owned());
                let message = over_wire.as_ref().map(error_text).unwrap_or_default();
                if judge(code.as_deref()) != Ok(wanted) {
                    wrong.push(format!("{user}: {statement}: allowed is {wanted}, but {message}"));
                }
                cells += 1;
                if statement.starts_with("COPY") {
                    continue;
                }
                let answer = post(&server, Some((user, user)), statement).await;
                if judge(state(&answer).as_deref()) != Ok(wanted) {
                    wrong.push(format!(
                        "{user} over HTTP: {statement}: allowed is {wanted}, but {answer}"
                    ));
                }
                cells += 1;
            }
        }
    }
    assert!(wrong.is_empty(), "{} of {cells}:\n{}", wrong.len(), wrong.join("\n"));
    assert!(cells >= 300, "{cells}");
}

#[tokio::test]
async fn views_and_open_sessions_follow_what_is_granted() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start(dir.path());
    let root = set_up(&server).await;
    let nobody = login(&server, "nobody", "nobody").await.expect("nobody");
    // A view reads with its owner's privileges.
    run(&root, "GRANT SELECT ON s.v, s.over_v TO nobody").await;
    assert_eq!(value(&nobody, "SELECT k FROM s.over_v").await, "1");
    let denied = refused(&nobody, "SELECT * FROM s.t").await;
    assert_eq!(denied.0, "42501");
    assert_eq!(denied.1, "permission denied for table t");
    // A revocation also applies to prepared statements.
    let prepared = nobody.prepare("SELECT k FROM s.v").await.expect("allowed");
    assert_eq!(nobody.query(&prepared, &[]).await.expect("allowed").len(), 1);
    run(&root, "REVOKE SELECT ON s.v FROM nobody").await;
    let error = nobody.query(&prepared, &[]).await.expect_err("revoked");
    assert_eq!(error.code().map(|c| c.code()), Some("42501"));
    assert_eq!(refused(&nobody, "CREATE SUBSCRIPTION w.feed FROM s.t").await.0, "42501");
    // Files are read with the server's permissions, so ordinary users may not read them.
    for path in [
        "/etc/passwd",
        "fs:///etc/passwd",
        "s3://bucket/x?region=a",
        "s3://bucket/x?access_key_id=&secret_access_key=",
    ] {
        let sql = format!(
            "CREATE SOURCE w.stolen (line TEXT) WITH (connector = 'file', path = '{path}') FORMAT \
             PLAIN ENCODE CSV"
        );
        assert_eq!(refused(&nobody, &sql).await.0, "42501", "{path}");
    }
    // Either of two privileges suffices.
    assert_eq!(refused(&nobody, "SELECT nextval('s.sq')").await.0, "42501");
    for right in ["USAGE", "UPDATE"] {
        run(&root, &format!("GRANT {right} ON SEQUENCE s.sq TO nobody")).await;
        value(&nobody, "SELECT nextval('s.sq')").await;
        run(&root, &format!("REVOKE {right} ON SEQUENCE s.sq FROM nobody")).await;
    }
    // Statements and errors of others are not shown.
    assert_eq!(
        value(&nobody, "SELECT count(*) FROM eddy_catalog.sessions WHERE \"user\" <> 'nobody'")
            .await,
        "0"
    );
    assert_ne!(
        value(&root, "SELECT count(*) FROM eddy_catalog.sessions WHERE \"user\" <> 'root'").await,
        "0"
    );
    assert_eq!(
        value(&nobody, "SELECT count(*) FROM pg_stat_activity WHERE usename <> 'nobody'").await,
        "0"
    );
    // The privilege queries of client tools.
    assert_eq!(
        value(
            &nobody,
            "SELECT has_table_privilege('s.t', 'SELECT'), has_table_privilege('olga', 's.t', \
             'SELECT')"
        )
        .await,
        "f"
    );
    assert_eq!(
        value(
            &root,
            "SELECT has_table_privilege('olga', 's.t', 'SELECT') AND pg_has_role('member', \
             'olga', 'MEMBER')"
        )
        .await,
        "t"
    );
    let acl = value(&root, "SELECT relacl FROM pg_class WHERE relname = 'over_v'").await;
    assert_eq!(acl, "{olga=rawd/olga,nobody=r/olga}");
    let grants = "SELECT grantee, privilege_type FROM information_schema.role_table_grants WHERE \
                  table_name = 'over_v' AND grantee = 'nobody'";
    assert_eq!(rows(&root, grants).await, [["nobody", "SELECT"]]);
    // A user who may not log in is refused, and a dropped user has no privileges.
    run(&root, "ALTER USER \"all\" NOLOGIN").await;
    assert_eq!(login(&server, "all", "all").await.map(drop), Err("28000".to_owned()));
    run(&root, "DROP USER nobody").await;
    assert_eq!(refused(&nobody, "SELECT k FROM s.over_v").await.0, "42501");
    run(&root, "REVOKE CONNECT ON DATABASE dev FROM PUBLIC").await;
    assert_eq!(login(&server, "but", "but").await.map(drop), Err("42501".to_owned()));
    // Users may change their own password.
    let olga = login(&server, "olga", "olga").await.map(drop);
    assert_eq!(olga, Err("42501".to_owned()));
    run(&root, "GRANT CONNECT ON DATABASE dev TO olga").await;
    let olga = login(&server, "olga", "olga").await.expect("granted");
    run(&olga, "ALTER USER olga PASSWORD 'new'").await;
    assert_eq!(refused(&olga, "ALTER USER olga SUPERUSER").await.0, "42501");
    assert_eq!(refused(&olga, "ALTER USER root PASSWORD 'x'").await.0, "42501");
    // Privileges survive a restart.
    assert_eq!(server.stop(), Some(0));
    let server = TestServer::start(dir.path());
    let olga = login(&server, "olga", "new").await.expect("the new password");
    assert_eq!(value(&olga, "SELECT count(*) FROM s.t").await, "1");
    assert_eq!(login(&server, "but", "but").await.map(drop), Err("42501".to_owned()));
}
