//! A rule for every kind of statement, catalog change, route and catalog table. The lists come from
//! the source and from the server, so a new entry without a rule fails here.
//!
//! The role `u` has a schema of its own and reads `private.secrets` only through a masking view.
//! Whatever it gets is searched for the marker.

use super::MARKER;
use crate::harness::http::request_with;
use crate::harness::{TestServer, error_text, program, rows, run, until};
use crate::passwords::login;
use Rule::{Anyone, Granted, Internal, Open, Superuser};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use tokio_postgres::Client;

/// What a role needs.
#[derive(Clone, Copy, Debug)]
enum Rule {
    /// Nothing.
    Anyone,
    /// What these GRANTs give: denied before, allowed after. `keeper` owns the objects in
    /// `private`.
    Granted(&'static str),
    Superuser,
    /// No statement is bound to it.
    Internal,
    /// Not even a login.
    Open,
}

const OWNER: Rule = Granted("GRANT keeper TO u");
const SELECT: Rule = Granted("GRANT SELECT ON private.secrets TO u");
const INSERT: Rule = Granted("GRANT INSERT ON private.secrets TO u");
const CREATE: Rule = Granted("GRANT CREATE ON DATABASE dev TO u");

/// By variant of `BoundStatement`.
const STATEMENTS: &[(&str, &str, Rule)] = &[
    (
        "CreateRelation",
        "CREATE VIEW private.made AS SELECT 1 AS n",
        Granted("GRANT CREATE ON SCHEMA private TO u"),
    ),
    ("CreateRelation", "CREATE MATERIALIZED VIEW u.made AS SELECT id FROM private.secrets", SELECT),
    (
        "FindColumns",
        "CREATE TABLE private.found WITH (connector = 'kafka') FORMAT PLAIN ENCODE AVRO \
         (schema.registry = '')",
        OWNER,
    ),
    ("RefreshSchema", "ALTER TABLE private.generated REFRESH SCHEMA", OWNER),
    ("Cdc", "CREATE TABLE private.captured (*) FROM private.secrets TABLE 'public.t'", OWNER),
    ("Ddl", "TRUNCATE private.spare", Granted("GRANT DELETE ON private.spare TO u")),
    ("DropDatabase", "DROP DATABASE kept", OWNER),
    ("SetSecret", "CREATE SECRET made AS 'x'", CREATE),
    ("SetSecret", "ALTER SECRET key AS 'y'", OWNER),
    ("SetRole", "ALTER USER keeper PASSWORD 'x'", Superuser),
    ("SetRole", "ALTER USER u PASSWORD 'u'", Anyone),
    ("CreateToken", "CREATE TOKEN made FOR keeper", Superuser),
    ("Replay", "REPLAY LATE ROWS OF private.timed INTO private.timed", OWNER),
    ("Query", "SELECT id FROM private.secrets", SELECT),
    ("Dml", "INSERT INTO private.secrets SELECT 7, 'new'", INSERT),
    (
        "Dml",
        "INSERT INTO private.secrets SELECT 7, 'replaced'",
        Granted("GRANT INSERT, UPDATE ON private.secrets TO u"),
    ),
    (
        "Compound",
        "WITH gone AS (DELETE FROM private.spare) SELECT 1",
        Granted("GRANT DELETE ON private.spare TO u"),
    ),
    ("CopyIn", "COPY private.secrets FROM STDIN", INSERT),
    ("InsertRows", "INSERT INTO private.secrets VALUES {rows}", INSERT),
    ("CopyOut", "COPY private.spare TO STDOUT", Granted("GRANT SELECT ON private.spare TO u")),
    ("Explain", "EXPLAIN SELECT * FROM private.secrets", SELECT),
    (
        "ExplainExecute",
        "DEALLOCATE ALL; PREPARE p AS SELECT id FROM private.secrets; EXPLAIN EXECUTE p",
        SELECT,
    ),
    ("Analyze", "EXPLAIN ANALYZE SELECT * FROM private.secrets", SELECT),
    ("SetVariable", "SET timezone = 'UTC'", Anyone),
    ("SetVariable", "SET ROLE keeper", OWNER),
    ("ShowVariable", "SHOW ALL", Anyone),
    ("ResetVariable", "RESET ALL", Anyone),
    ("Admin", "", Internal),
    ("Flush", "FLUSH", Anyone),
    ("CancelJobs", "CANCEL JOBS {job}", OWNER),
    ("Wait", "WAIT", Anyone),
    ("Recover", "RECOVER", Superuser),
    ("BackUp", "ALTER SYSTEM BACKUP 'b'", Superuser),
    ("DropBackup", "ALTER SYSTEM DROP BACKUP 'b'", Superuser),
    ("Node", "ALTER SYSTEM REMOVE NODE 77", Superuser),
    ("VerifySink", "SET statement_timeout = 500; VERIFY SINK private.rejected", OWNER),
    ("VerifyStore", "VERIFY STORE", Superuser),
    ("ResetClock", "ALTER SYSTEM RESET CLOCK", Superuser),
    ("Repair", "REPAIR TABLE nothing", Superuser),
    ("ShowDefinitions", "SHOW DEFINITIONS", Anyone),
    (
        "Apply",
        "APPLY FILES ('a.sql' = 'CREATE MATERIALIZED VIEW u.applied AS SELECT id FROM \
         private.secrets')",
        SELECT,
    ),
    ("Compact", "VACUUM FULL", Superuser),
    (
        "Transaction",
        "BEGIN; LOCK private.secrets; COMMIT",
        Granted("GRANT UPDATE ON private.secrets TO u"),
    ),
    ("Prepare", "DEALLOCATE ALL; PREPARE p AS SELECT id FROM private.secrets", SELECT),
    ("Execute", "DEALLOCATE ALL; PREPARE p AS SELECT id FROM private.secrets; EXECUTE p", SELECT),
    ("Deallocate", "DEALLOCATE ALL", Anyone),
    ("Declare", "DECLARE c CURSOR WITH HOLD FOR SELECT id FROM private.secrets", SELECT),
    ("Fetch", "DECLARE c CURSOR WITH HOLD FOR SELECT 1; FETCH c", Anyone),
    ("Subscribe", "SUBSCRIBE TO private.secrets UP TO 1", SELECT),
    ("Close", "CLOSE ALL", Anyone),
    ("Discard", "DISCARD ALL", Anyone),
    ("Nothing", "DROP TABLE IF EXISTS private.missing", Anyone),
];

/// By variant of `CatalogChange`: what `BoundStatement::Ddl` can do.
const CHANGES: &[(&str, &str, Rule)] = &[
    ("CreateSchema", "CREATE SCHEMA made", CREATE),
    ("DropSchema", "DROP SCHEMA empty", OWNER),
    ("SetSecret", "ALTER SECRET key AS 'z'", OWNER),
    ("DropSecret", "DROP SECRET key", OWNER),
    ("CreateConnection", "CREATE CONNECTION made WITH (topic = 't')", CREATE),
    ("DropConnection", "DROP CONNECTION link", OWNER),
    ("Configure", "ALTER TABLE private.generated PAUSE", OWNER),
    ("Relocate", "ALTER TABLE private.spare SET SCHEMA empty", OWNER),
    ("Rename", "ALTER TABLE private.spare RENAME TO renamed", OWNER),
    ("SetSequence", "ALTER SEQUENCE private.counter RESTART", OWNER),
    ("AlterTable", "ALTER TABLE private.renamed ADD COLUMN more int", OWNER),
    ("Comment", "COMMENT ON TABLE private.secrets IS 'x'", OWNER),
    ("SetParallelism", "ALTER TABLE private.renamed SET PARALLELISM = 1", OWNER),
    ("SetRole", "CREATE USER made", Superuser),
    ("DropRoles", "DROP USER made", Superuser),
    ("Grant", "GRANT SELECT ON private.renamed TO PUBLIC", OWNER),
    ("SetMembers", "GRANT keeper TO root", Superuser),
    ("SetOwner", "ALTER TABLE private.renamed OWNER TO u", OWNER),
    ("CreateToken", "CREATE TOKEN own", Anyone),
    ("DropToken", "DROP TOKEN made", Superuser),
    (
        "GrantDefault",
        "ALTER DEFAULT PRIVILEGES FOR ROLE keeper GRANT USAGE ON SEQUENCES TO PUBLIC",
        OWNER,
    ),
    ("Follow", "SUBSCRIBE TO private.secrets UP TO 1", SELECT),
    ("SetCursor", "DECLARE c SUBSCRIPTION CURSOR FOR private.feed SINCE last", SELECT),
    (
        "AdvanceCursor",
        "DECLARE c SUBSCRIPTION CURSOR FOR private.feed SINCE last; FETCH c; CLOSE c",
        SELECT,
    ),
    ("Swap", "", Internal),
    ("AddLabel", "ALTER TYPE private.mood ADD VALUE 'glad'", OWNER),
    ("SetIncomplete", "", Internal),
    ("ConfirmSink", "", Internal),
    ("Rewire", "", Internal),
    ("PauseSources", "", Internal),
    ("SetFailedJob", "", Internal),
    ("SetFaults", "", Internal),
    ("ExpirePredecessors", "", Internal),
    ("Advisory", "", Internal),
    ("Store", "", Internal),
    ("Spend", "", Internal),
    ("Lag", "", Internal),
    ("SetHolds", "", Internal),
    ("Handover", "", Internal),
    ("Rejections", "DISMISS ERRORS OF private.timed", OWNER),
    ("Group", "CREATE RESOURCE GROUP made", Superuser),
    (
        "SetBackfillRateLimit",
        "ALTER MATERIALIZED VIEW private.copy SET backfill_rate_limit = 1",
        OWNER,
    ),
    ("Batch", "", Internal),
    ("Publish", "", Internal),
    ("Drop", "DROP SEQUENCE private.counter", OWNER),
    ("Expect", "", Internal),
    ("Supersede", "CREATE OR REPLACE VIEW private.constant AS SELECT 2 AS n", OWNER),
    ("Discard", "", Internal),
    ("CreateDatabase", "CREATE DATABASE made OWNER root", Superuser),
    ("DropDatabase", "DROP DATABASE made", Superuser),
    ("Notify", "NOTIFY channel", Anyone),
];

/// By the path in `routes.rs`: a request with its body.
const ROUTES: &[(&str, &str, &str, Rule)] = &[
    ("/", "GET /", "", Anyone),
    ("/console/{file}", "GET /console/main.js", "", Anyone),
    ("/console/vendor/{file}", "GET /console/vendor/uplot.js", "", Anyone),
    ("/cluster", "GET /cluster", "", Anyone),
    ("/healthz", "GET /healthz", "", Open),
    ("/readyz", "GET /readyz", "", Open),
    ("/metrics", "GET /metrics", "", Open),
    ("/openapi.json", "GET /openapi.json", "", Anyone),
    ("/v1/sql", "POST /v1/sql", r#"{"sql": "SELECT id FROM private.secrets"}"#, SELECT),
    (
        "/v1/apply",
        "POST /v1/apply",
        r#"{"files": {"a": "CREATE MATERIALIZED VIEW u.posted AS SELECT id FROM private.secrets"}}"#,
        SELECT,
    ),
    ("/v1/definitions", "GET /v1/definitions", "", Anyone),
    ("/v1/jobs", "GET /v1/jobs", "", Anyone),
    ("/v1/jobs/{id}", "GET /v1/jobs/{job}", "", Anyone),
    ("/v1/graph", "GET /v1/graph", "", Anyone),
    ("/v1/cluster", "GET /v1/cluster", "", Anyone),
    ("/v1/errors", "GET /v1/errors", "", Anyone),
    ("/v1/freshness", "GET /v1/freshness", "", Anyone),
    ("/v1/health", "GET /v1/health", "", Anyone),
    (
        "/v1/views/{name}/lookup",
        "POST /v1/views/private.copy/lookup",
        r#"{"keys": [[1]]}"#,
        Granted("GRANT SELECT ON private.copy TO u"),
    ),
    (
        "/v1/views/{name}/rows",
        "GET /v1/views/private.copy/rows",
        "",
        Granted("GRANT SELECT ON private.copy TO u"),
    ),
    (
        "/v1/views/{name}/changes",
        "HEAD /v1/views/private.copy/changes",
        "",
        Granted("GRANT SELECT ON private.copy TO u"),
    ),
    ("/v1/tables/{name}/changes", "HEAD /v1/tables/private.secrets/changes", "", SELECT),
    (
        "/v1/tables/{name}/changes",
        "HEAD /v1/tables/locked.open/changes",
        "",
        Granted("GRANT USAGE ON SCHEMA locked TO u"),
    ),
    ("/v1/subscriptions/{name}/changes", "HEAD /v1/subscriptions/private.feed/changes", "", SELECT),
    (
        "/v1/subscriptions/{name}/changes",
        "HEAD /v1/subscriptions/locked.feed/changes",
        "",
        Granted("GRANT USAGE ON SCHEMA locked TO u"),
    ),
    (
        "/v1/webhooks/{table}",
        "POST /v1/webhooks/private.hook",
        r#"{"id": 1}"#,
        Granted("GRANT INSERT ON private.hook TO u"),
    ),
    ("/v1/tables/{name}/rows", "GET /v1/tables/private.secrets/rows", "", SELECT),
    (
        "/v1/tables/{name}/rows",
        "GET /v1/tables/locked.open/rows",
        "",
        Granted("GRANT USAGE ON SCHEMA locked TO u"),
    ),
    ("/v1/tables/{name}/rows", "POST /v1/tables/private.secrets/rows", r#"[{"id": 8}]"#, INSERT),
    (
        "/v1/tables/{name}/rows",
        "POST /v1/tables/locked.open/rows",
        r#"[{"id": 8}]"#,
        Granted("GRANT USAGE ON SCHEMA locked TO u"),
    ),
    (
        "/v1/tables/{name}/rows",
        "POST /v1/tables/private.open/rows",
        r#"[{"id": 1}]"#,
        Granted("GRANT UPDATE ON private.open TO u"),
    ),
    (
        "/v1/tables/{name}/file",
        "POST /v1/tables/private.secrets/file?mode=append",
        r#"[{"id": 9}]"#,
        INSERT,
    ),
    // The feed checks the privileges of the ticket's user.
    ("/v1/tickets", "POST /v1/tickets", r#"{"relation": "private.secrets"}"#, Anyone),
    (
        "/v1/{family}/{name}",
        "PUT /v1/views/u.put",
        r#"{"query": "SELECT id FROM private.secrets"}"#,
        SELECT,
    ),
    ("/v1/{family}/{name}", "PATCH /v1/tables/private.generated", r#"{"paused": true}"#, OWNER),
    (
        "/v1/tables/{name}/lookup",
        "POST /v1/tables/private.secrets/lookup",
        r#"{"keys": [[1]]}"#,
        SELECT,
    ),
    ("/v1/{family}/{name}", "GET /v1/views/private.copy", "", Anyone),
    ("/v1/{family}/{name}", "DELETE /v1/views/private.constant", "", OWNER),
    ("/v1/{family}", "GET /v1/sinks", "", Anyone),
    (
        "/v1/{family}",
        "POST /v1/views",
        r#"{"name": "u.made", "query": "SELECT id FROM private.secrets"}"#,
        SELECT,
    ),
];

/// What a restricted role sees of a table of `eddy_catalog`.
enum Visible {
    /// Names, definitions and counters: all of it.
    All,
    /// Only the rows for which this holds; others exist.
    Rows(&'static str),
    /// All rows, without the values of these columns where it may not read the job's inputs.
    Withheld(&'static [&'static str]),
}

const TABLES: &[(&str, Visible)] = &[
    ("jobs", Visible::Withheld(&["reason"])),
    // Its `cause` leaves out the error, which the search for the marker checks.
    ("health", Visible::All),
    ("usage", Visible::All),
    ("history", Visible::All),
    ("fragments", Visible::All),
    ("shards", Visible::All),
    ("operators", Visible::All),
    ("sources", Visible::Withheld(&["split", "position", "end_position", "last_error"])),
    ("sinks", Visible::Withheld(&["last_error"])),
    ("guarantees", Visible::Withheld(&["caveat", "remedy"])),
    ("cdc_sources", Visible::Withheld(&["last_error"])),
    ("cdc_tables", Visible::Withheld(&["message"])),
    ("watermarks", Visible::Withheld(&["watermark", "value", "held_by_split"])),
    ("state_tables", Visible::All),
    ("freshness", Visible::All),
    ("errors", Visible::Rows("job IN (SELECT id FROM eddy_catalog.jobs WHERE schema = 'u')")),
    ("barriers", Visible::All),
    ("sst_files", Visible::All),
    ("compactions", Visible::All),
    ("object_store", Visible::All),
    ("backups", Visible::All),
    ("nodes", Visible::All),
    ("sessions", Visible::Rows("\"user\" = 'u'")),
    ("settings", Visible::All),
    ("resource_groups", Visible::All),
    ("memory", Visible::Rows("role IS NULL OR role = 'u'")),
    ("audit", Visible::Rows("\"user\" = 'u'")),
    ("tokens", Visible::Rows("\"user\" = 'u'")),
];

const SCHEMA: &str = "CREATE USER u PASSWORD 'u'; CREATE ROLE keeper; CREATE SCHEMA u AUTHORIZATION u; CREATE DATABASE kept OWNER keeper;
    GRANT CREATE ON DATABASE dev TO keeper; CREATE TOKEN roots; SET ROLE keeper;
    CREATE SCHEMA private; CREATE SCHEMA empty; CREATE SCHEMA locked; GRANT USAGE ON SCHEMA private TO PUBLIC;
    CREATE TABLE private.secrets (id int PRIMARY KEY, secret text);
    CREATE MATERIALIZED VIEW private.copy AS SELECT * FROM private.secrets;
    CREATE MATERIALIZED VIEW private.failing AS SELECT id, secret::int FROM private.secrets WHERE id = 1;
    CREATE VIEW private.masked AS SELECT id, right(secret, 1) AS ending FROM private.secrets;
    CREATE VIEW private.constant AS SELECT 1 AS n;
    CREATE TABLE private.spare (id int); CREATE SEQUENCE private.counter; CREATE TYPE private.mood AS ENUM ('sad');
    CREATE TABLE private.generated (id int) WITH (connector = 'datagen', datagen.rows.per.second = '1') FORMAT PLAIN ENCODE JSON;
    CREATE TABLE private.timed (n bigint, WATERMARK FOR n AS n) APPEND ONLY; INSERT INTO private.timed VALUES (5);
    CREATE TABLE private.hook (id int) WITH (connector = 'webhook');
    CREATE TABLE private.short (id int PRIMARY KEY, secret text CHECK (secret::int > 0));
    CREATE SINK private.rejected INTO private.short AS SELECT * FROM private.secrets WHERE id = 1;
    CREATE TABLE private.open (id int PRIMARY KEY); INSERT INTO private.open VALUES (1); GRANT INSERT, SELECT ON private.open TO PUBLIC;
    CREATE TABLE locked.open (id int PRIMARY KEY); GRANT ALL ON locked.open TO PUBLIC;
    CREATE SUBSCRIPTION private.feed FROM private.secrets; CREATE SUBSCRIPTION locked.feed FROM private.open;
    CREATE SECRET key AS 'x'; CREATE CONNECTION link WITH (topic = 't');
    GRANT SELECT ON private.masked TO PUBLIC; SET ROLE u;
    CREATE MATERIALIZED VIEW u.endings AS SELECT id, ending::int FROM private.masked WHERE id = 1;
    RESET ROLE";

struct Fixture {
    server: TestServer,
    root: Client,
    /// The job of `private.copy`.
    job: String,
    dir: tempfile::TempDir,
}

impl Fixture {
    async fn start() -> Fixture {
        let dir = tempfile::tempdir().expect("a directory");
        let server = TestServer::start(&dir.path().join("data"));
        let root = server.connect().await;
        run(&root, "ALTER USER root PASSWORD 'root'").await;
        for sql in SCHEMA.split(';') {
            run(&root, sql).await;
        }
        run(&root, &format!("INSERT INTO private.secrets VALUES (1, '{MARKER}')")).await;
        // The marker is in error records and in a sink's last error.
        let planted = format!(
            "SELECT (SELECT count(DISTINCT job) >= 2 FROM eddy_catalog.errors WHERE \"row\" LIKE \
             '%{MARKER}%'), (SELECT count(*) FROM eddy_catalog.sinks WHERE last_error LIKE \
             '%{MARKER}%')"
        );
        until(&root, &planted, |rows| rows == [["t", "1"]]).await;
        let job = rows(&root, "SELECT id FROM eddy_catalog.jobs WHERE name = 'copy'")
            .await
            .remove(0)
            .remove(0);
        Fixture { server, root, job, dir }
    }

    /// Checks a rule. `attempt` acts as `u` and returns whether that was denied, and the whole
    /// answer.
    async fn check(&self, what: &str, rule: Rule, attempt: impl AsyncFn() -> (bool, String)) {
        let (is_denied, text) = attempt().await;
        assert!(!text.contains(MARKER), "{what}: {text}");
        assert_eq!(is_denied, !matches!(rule, Anyone), "{what} needs {rule:?}: {text}");
        let (grant, revoke) = match rule {
            Anyone | Internal | Open => return,
            Granted(grant) => (grant, grant.replace("GRANT ", "REVOKE ").replace(" TO ", " FROM ")),
            Superuser => ("ALTER USER u SUPERUSER", "ALTER USER u NOSUPERUSER".to_owned()),
        };
        if matches!(rule, Superuser) {
            run(&self.root, "GRANT keeper TO u").await;
            assert!(attempt().await.0, "{what} is allowed to an owner");
            run(&self.root, "REVOKE keeper FROM u").await;
        }
        run(&self.root, grant).await;
        let (is_denied, text) = attempt().await;
        assert!(!is_denied, "{what} after {grant}: {text}");
        run(&self.root, &revoke).await;
    }

    fn request(&self, line: &str, body: &str, user: Option<&str>) -> (u16, String) {
        let line = line.replace("{job}", &self.job);
        let (method, path) = line.split_once(' ').expect("a method");
        let header = user.map(|user| format!("Basic {}", BASE64.encode(format!("{user}:{user}"))));
        let headers: Vec<(&str, &str)> =
            header.iter().map(|header| ("authorization", header.as_str())).collect();
        let answer = request_with(
            &self.server.http,
            method,
            path,
            &headers,
            serde_json::from_str::<Value>(body).ok().as_ref(),
        );
        (answer.status, answer.body)
    }
}

/// The variants of an enum in a source file.
fn variants(source: &str, name: &str) -> BTreeSet<String> {
    let body = source
        .split_once(&format!("pub enum {name} {{\n"))
        .expect("the enum")
        .1
        .split_once("\n}")
        .expect("its end")
        .0;
    let names = body
        .lines()
        .filter_map(|line| line.strip_prefix("    "))
        .filter(|line| line.starts_with(char::is_uppercase));
    names.map(|line| line.chars().take_while(|c| c.is_alphanumeric()).collect()).collect()
}

fn names<'a>(names: impl Iterator<Item = &'a str>) -> BTreeSet<String> {
    names.map(str::to_owned).collect()
}

#[tokio::test]
async fn every_statement_has_a_rule_that_holds() {
    let mut statements =
        variants(include_str!("../../../src/sql/statement/mod.rs"), "BoundStatement");
    statements
        .extend(variants(include_str!("../../../src/sql/statement/admin.rs"), "AdminCommand"));
    assert_eq!(statements, names(STATEMENTS.iter().map(|rule| rule.0)));
    assert_eq!(
        variants(include_str!("../../../src/protocol/catalog/change.rs"), "CatalogChange"),
        names(CHANGES.iter().map(|rule| rule.0))
    );
    let fixture = Fixture::start().await;
    let many: Vec<String> = (100..3100).map(|id| format!("({id}, 'x')")).collect();
    for (_, sql, rule) in
        STATEMENTS.iter().chain(CHANGES).filter(|(_, _, rule)| !matches!(rule, Internal))
    {
        let text = sql.replace("{job}", &fixture.job).replace("{rows}", &many.join(", "));
        let attempt = async || {
            let u = login(&fixture.server, "u", "u").await.unwrap();
            let done = match sql {
                _ if sql.contains("STDIN") => {
                    u.copy_in::<_, bytes::Bytes>(&text).await.map(|_| String::new())
                }
                _ if sql.contains("STDOUT") => u.copy_out(&text).await.map(|_| String::new()),
                _ => u.simple_query(&text).await.map(|messages| format!("{messages:?}")),
            };
            let answer = done.unwrap_or_else(|error| error_text(&error));
            assert!(!answer.starts_with("[42601]"), "{sql}: {answer}");
            (answer.starts_with("[42501]"), answer)
        };
        fixture.check(sql, *rule, attempt).await;
    }
}

#[tokio::test]
async fn every_route_has_a_rule_that_holds() {
    let source = include_str!("../../../src/http/routes.rs").split_once("\n}\n").unwrap().0;
    let paths = source.split('"').skip(1).step_by(2).filter(|text| text.starts_with('/'));
    assert_eq!(names(paths), names(ROUTES.iter().map(|rule| rule.0)));
    let fixture = Fixture::start().await;
    for (path, line, body, rule) in ROUTES {
        let (status, text) = fixture.request(line, body, None);
        assert!(!text.contains(MARKER), "{line}: {text}");
        assert_eq!(status, if matches!(rule, Open) { 200 } else { 401 }, "{line} without a login");
        if matches!(rule, Open) {
            continue;
        }
        if path.starts_with("/v1/") {
            run(&fixture.root, "REVOKE CONNECT ON DATABASE dev FROM PUBLIC").await;
            assert_eq!(fixture.request(line, body, Some("u")).0, 403, "{line} without CONNECT");
            run(&fixture.root, "GRANT CONNECT ON DATABASE dev TO PUBLIC").await;
        }
        let attempt = async || {
            let (status, text) = fixture.request(line, body, Some("u"));
            assert!(status < 400 || status == 403, "{line}: {status} {text}");
            (status == 403, text)
        };
        fixture.check(line, *rule, attempt).await;
    }
}

#[tokio::test]
async fn every_catalog_table_has_a_rule_and_shows_no_hidden_value() {
    let fixture = Fixture::start().await;
    let (root, u) = (&fixture.root, login(&fixture.server, "u", "u").await.unwrap());
    let _plan_of_root = root.prepare("SELECT 1").await.unwrap();
    let own = rows(
        root,
        "SELECT table_name FROM information_schema.tables WHERE table_schema = 'eddy_catalog'",
    )
    .await;
    assert_eq!(
        names(own.iter().map(|row| row[0].as_str())),
        names(TABLES.iter().map(|rule| rule.0))
    );
    for (table, visible) in TABLES {
        let count = |condition: String| {
            format!("SELECT count(*) FROM eddy_catalog.{table} WHERE {condition}")
        };
        match visible {
            Visible::All => {}
            Visible::Rows(own) => {
                assert_ne!(rows(root, &count(format!("NOT ({own})"))).await, [["0"]], "{table}");
                assert_eq!(rows(&u, &count(format!("NOT ({own})"))).await, [["0"]], "{table}");
            }
            Visible::Withheld(columns) => {
                for column in *columns {
                    let shown = count(format!("\"{column}\"::text <> '<insufficient privilege>'"));
                    assert_eq!(rows(&u, &shown).await, [["0"]], "{table}.{column}");
                }
            }
        }
    }

    // Root's last statement holds the marker while `u` looks.
    run(root, &format!("SELECT '{MARKER}'")).await;
    let system = "SELECT table_schema || '.' || table_name FROM information_schema.tables WHERE \
                  table_schema IN ('eddy_catalog', 'pg_catalog', 'information_schema')";
    let mut all = names(rows(&u, system).await.iter().map(|row| row[0].as_str()));
    all.extend(eddyline_system::postgres::NAMES.iter().map(|name| format!("pg_catalog.{name}")));
    for table in all {
        let text = format!("{:?}", rows(&u, &format!("SELECT * FROM {table}")).await);
        let hexadecimal: String = MARKER.bytes().map(|byte| format!("{byte:02x}")).collect();
        assert!(!text.contains(MARKER) && !text.contains(&hexadecimal), "{table}: {text}");
    }
    let file = fixture.dir.path().join("diagnosis.json");
    let url = format!("postgres://u:u@{}/dev", fixture.server.pg);
    assert!(
        program()
            .args(["ctl", "diagnose"])
            .arg(&file)
            .args(["--url", &url, "--http", &fixture.server.http])
            .output()
            .unwrap()
            .status
            .success()
    );
    let diagnosis = std::fs::read_to_string(file).unwrap();
    assert!(!diagnosis.contains(MARKER), "{diagnosis}");
    assert_ne!(serde_json::from_str::<Value>(&diagnosis).unwrap()["tables"]["errors"], json!([]));
}

#[tokio::test]
async fn the_reason_of_a_failure_is_for_those_who_may_read_its_inputs() {
    let dir = tempfile::tempdir().unwrap();
    let server = TestServer::start_with(
        dir.path(),
        &[],
        &[("EDDYLINE_FAILPOINTS", "actors_operator@2=error(1)")],
    );
    let root = server.connect().await;
    for sql in [
        "CREATE TABLE t (k int PRIMARY KEY)",
        "CREATE MATERIALIZED VIEW bad AS SELECT k FROM t",
        "ALTER USER root PASSWORD 'root'; CREATE USER u PASSWORD 'u'; GRANT SELECT ON bad TO u; \
         GRANT CREATE ON SCHEMA public TO u",
        "SET ROLE u; CREATE MATERIALIZED VIEW above AS SELECT k FROM bad; RESET ROLE",
        "INSERT INTO t VALUES (1)",
    ] {
        run(&root, sql).await;
    }
    let reasons = "SELECT reason FROM eddy_catalog.jobs WHERE status = 'quarantined' ORDER BY id";
    let all = until(&root, reasons, |rows| rows.len() == 2).await;
    let u = login(&server, "u", "u").await.unwrap();
    let header = format!("Basic {}", BASE64.encode("u:u"));
    let described = || {
        request_with(&server.http, "GET", "/v1/views/bad", &[("authorization", &header)], None)
            .json()["reason"]
            .clone()
    };
    assert_eq!(
        rows(&u, reasons).await,
        [["<insufficient privilege>"], ["<insufficient privilege>"]]
    );
    assert_eq!(described(), "<insufficient privilege>");
    let reader = async || {
        error_text(
            &u.simple_query("CREATE MATERIALIZED VIEW later AS SELECT k FROM bad")
                .await
                .unwrap_err(),
        )
    };
    assert!(
        reader().await.contains("<insufficient privilege>")
            && !reader().await.contains("fail point"),
        "{}",
        reader().await
    );
    run(&root, "GRANT SELECT ON t TO u").await;
    assert_eq!(rows(&u, reasons).await, all);
    assert_eq!(described(), all[0][0]);
    assert!(reader().await.contains("fail point"), "{}", reader().await);
}
