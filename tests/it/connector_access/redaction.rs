//! Credentials appear in no result, error, log, metric or diagnosis, and redaction changes nothing
//! else.

use super::{MARKER, Mock, USER};
use crate::harness::http::request_with;
use crate::harness::{TestServer, error_text, program, rows, run, until};
use crate::passwords::login;
use base64::Engine;
use eddyline_protocol::connector::options::{self, OptionType};
use tokio_postgres::Client;

/// The response body for a user whose password is its name.
fn request_as(server: &TestServer, user: &str, path: &str, sql: Option<&str>) -> String {
    let credentials = format!(
        "Basic {}",
        base64::engine::general_purpose::STANDARD.encode(format!("{user}:{user}"))
    );
    let body = sql.map(|sql| serde_json::json!({ "sql": sql }));
    request_with(
        &server.http,
        if sql.is_some() { "POST" } else { "GET" },
        path,
        &[("authorization", &credentials)],
        body.as_ref(),
    )
    .body
}

/// Fails if a text has the marker: as text, or as the digits of its bytes.
fn assert_clean(what: &str, text: &str) {
    let decimal = MARKER.bytes().map(|byte| byte.to_string()).collect::<Vec<_>>();
    let hexadecimal: String = MARKER.bytes().map(|byte| format!("{byte:02x}")).collect();
    let text = text.to_lowercase();
    for form in [MARKER.to_lowercase(), hexadecimal, decimal.join(","), decimal.join(", ")] {
        let found = text
            .find(&form)
            .map(|at| &text[text.floor_char_boundary(at.saturating_sub(300))..at + form.len()]);
        assert!(found.is_none(), "{what} shows a credential: {found:?}");
    }
}

/// The rows or the error of a statement.
async fn answer(client: &Client, sql: &str) -> String {
    match client.simple_query(sql).await {
        Ok(messages) => {
            let cells = |row: &tokio_postgres::SimpleQueryRow| {
                (0..row.len()).filter_map(|at| row.get(at)).collect::<Vec<_>>().join("|")
            };
            let found = messages.iter().filter_map(|message| match message {
                tokio_postgres::SimpleQueryMessage::Row(row) => Some(cells(row)),
                _ => None,
            });
            found.collect::<Vec<_>>().join("\n")
        }
        Err(error) => format!(
            "{} {:?}",
            error_text(&error),
            error.as_db_error().and_then(|error| error.hint())
        ),
    }
}

/// Each declared option that can hold a credential, with values that do.
fn marked_options(address: &str) -> Vec<(String, String)> {
    let values = |of: OptionType| match of {
        OptionType::Secret => vec![MARKER.to_owned()],
        OptionType::Url(_) => vec![format!("x://a:{MARKER}@{address}/?token={MARKER}")],
        OptionType::Location => vec![format!(
            "s3://b/?endpoint=http://{address}&secret_access_key={MARKER}&session_token={MARKER}"
        )],
        OptionType::Text
        | OptionType::Integer
        | OptionType::Boolean
        | OptionType::Duration
        | OptionType::File => Vec::new(),
    };
    let name = |name: &str| if name.ends_with('.') { format!("{name}x") } else { name.to_owned() };
    let declared = options::all().flat_map(|option| {
        values(option.value).into_iter().map(move |value| (name(option.name), value))
    });
    declared.chain([("pasword".to_owned(), MARKER.to_owned())]).collect()
}

/// A relation's kind, name and the rest of its definition.
type Definition = (&'static str, &'static str, String);

fn relations_with_credentials(web: &Mock, redis: &Mock, url: &str, model: &str) -> Vec<Definition> {
    vec![
        (
            "SINK",
            "web",
            format!(
                "AS SELECT * FROM t WHERE id > 0 WITH (connector = 'http', type = 'debezium', url = '{url}', http.header.x = '{MARKER}', signature.secret = '{MARKER}')"
            ),
        ),
        (
            "SINK",
            "sealed",
            "FROM t WITH (connector = 'http', type = 'debezium', url = SECRET address)".to_owned(),
        ),
        (
            "SINK",
            "cache",
            format!(
                "FROM t WITH (connector = 'redis', type = 'upsert', primary_key = 'id', redis.url = 'redis://a:{MARKER}@{}')",
                redis.address
            ),
        ),
        (
            "SOURCE",
            "bucket",
            format!(
                "(a int) WITH (connector = 'file', path = 's3://b/*?endpoint=http://{}&access_key_id={MARKER}&secret_access_key={MARKER}&session_token={MARKER}') FORMAT PLAIN ENCODE CSV",
                web.address
            ),
        ),
        ("MATERIALIZED VIEW", "from_bucket", "AS SELECT * FROM bucket".to_owned()),
        (
            "TABLE",
            "hook",
            format!(
                "(a int) WITH (connector = 'webhook', signature.header = 'x', signature.secret = $${MARKER}$$)"
            ),
        ),
        ("VIEW", "plain", format!("AS SELECT openai_embedding('{model}', 'a') AS v")),
        (
            "MATERIALIZED VIEW",
            "embedded",
            format!("AS SELECT id, openai_embedding('{model}', body) AS v FROM t"),
        ),
        (
            "MATERIALIZED VIEW",
            "connected",
            "AS SELECT id, openai_embedding('{\"connection\": \"model\"}', body) AS v FROM t"
                .to_owned(),
        ),
    ]
}

/// Creates objects of every kind that holds a credential, and waits until their failures show.
async fn create_with_credentials(
    root: &Client,
    web: &Mock,
    redis: &Mock,
    url: &str,
) -> Vec<Definition> {
    let model = format!(
        "{{\"api_base\": \"http://{}\", \"model\": \"m\", \"api_key\": \"{MARKER}\"}}",
        web.address
    );
    let relations = relations_with_credentials(web, redis, url, &model);
    run(root, &format!("CREATE SECRET address AS '{url}'")).await;
    run(
        root,
        &format!(
            "CREATE CONNECTION model WITH (api_base = 'http://{}', model = 'm', api_key = \
             '{MARKER}')",
            web.address
        ),
    )
    .await;
    run(
        root,
        &format!(
            "CREATE FUNCTION embed(text) RETURNS vector LANGUAGE sql AS $$ SELECT \
             openai_embedding('{model}', $1) $$"
        ),
    )
    .await;
    for (kind, name, rest) in &relations {
        run(root, &format!("CREATE {kind} {name} {rest}")).await;
    }
    run(root, &format!("ALTER SINK cache SET redis.password TO '{MARKER}'")).await;
    run(
        root,
        "GRANT SELECT ON ALL TABLES IN SCHEMA public TO u; GRANT USAGE ON CONNECTION model TO u",
    )
    .await;
    until(
        root,
        "SELECT count(last_error) FROM eddy_catalog.sinks WHERE name IN ('web', 'sealed')",
        |rows| rows == [["2"]],
    )
    .await;
    until(
        root,
        "SELECT count(reason) FROM eddy_catalog.jobs WHERE name IN ('from_bucket', 'embedded', \
         'connected')",
        |rows| rows == [["3"]],
    )
    .await;
    assert!(
        web.received().contains(MARKER) && redis.received().contains(MARKER),
        "the credentials are in use"
    );
    relations
}

/// The answers to statements that have credentials themselves. They also go to the audit log.
async fn check_own_credentials(server: &TestServer, user: &Client, web: &Mock) {
    for (at, (name, value)) in marked_options(&web.address).iter().enumerate() {
        for sql in [
            format!("CREATE CONNECTION c{at} WITH ({name} = '{value}')"),
            format!(
                "CREATE SOURCE u.s (a int) WITH (connector = 'datagen') FORMAT PLAIN ENCODE JSON \
                 ({name} = E'{value}')"
            ),
            format!("ALTER SINK cache SET {name} TO '{value}'"),
            format!(
                "EXPLAIN CREATE SINK s FROM t WITH (connector = 'blackhole', {name} = '{value}')"
            ),
            format!("CREATE SINK s FROM t WITH ({name} '{value}')"),
            format!("SELECT 1; CRATE SINK s FROM t WITH (connector = 'http', {name} = '{value}"),
        ] {
            assert_clean(&sql, &answer(user, &sql).await);
            assert_clean(&sql, &request_as(server, "u", "/v1/sql", Some(&sql)));
        }
    }
}

/// Statements that could show a stored credential.
async fn revealing_statements(
    root: &Client,
    web: &Mock,
    url: &str,
    relations: &[Definition],
) -> Vec<String> {
    let registry = format!(
        "CREATE SOURCE u.s (*) WITH (connector = 'kafka', topic = 't', \
         properties.bootstrap.server = '{}') FORMAT PLAIN ENCODE AVRO (schema.registry = '{url}')",
        web.address
    );
    let mut statements = vec![registry];
    let call = "openai_embedding('{\"connection\": \"model\"}', body)";
    for query in [
        "SELECT * FROM plain".to_owned(),
        "SELECT * FROM bucket".to_owned(),
        "SELECT embed('a')".to_owned(),
        format!("SELECT id, (SELECT {call} FROM t x WHERE x.id = t.id LIMIT 1) FROM t"),
        format!("SELECT {call} FROM t"),
        format!("SELECT {call} FROM (VALUES ('a')) v (body)"),
        format!("SELECT id FROM t WHERE vector_norm({call}) > 0"),
        format!("SELECT count({call}) FROM t GROUP BY {call} ORDER BY {call}"),
        format!("SELECT id, {call} <-> '[1]' FROM t ORDER BY 2 LIMIT 1"),
    ] {
        let forms = [
            "",
            "EXPLAIN",
            "EXPLAIN (FORMAT JSON)",
            "EXPLAIN ANALYZE",
            "EXPLAIN CREATE MATERIALIZED VIEW u.v AS",
            "EXPLAIN CREATE TABLE u.v AS",
        ];
        statements.extend(forms.map(|form| format!("{form} {query}")));
    }
    statements.extend([
        format!("EXPLAIN INSERT INTO t SELECT id, {call}::text FROM t"),
        format!("EXPLAIN UPDATE t SET body = {call}::text"),
        format!("EXPLAIN DELETE FROM t WHERE {call} IS NULL"),
    ]);
    statements.extend(relations.iter().map(|(kind, name, _)| format!("SHOW CREATE {kind} {name}")));
    statements.push("EXPLAIN ANALYZE MATERIALIZED VIEW embedded".into());
    statements.push("SELECT pg_get_viewdef(oid) FROM pg_class WHERE relkind IN ('v', 'm')".into());
    statements.push("SELECT pg_get_functiondef(oid) FROM pg_proc WHERE proname = 'embed'".into());
    let tables = "SELECT table_schema || '.' || table_name FROM information_schema.tables WHERE \
                  table_schema NOT IN ('public', 'u')";
    let more = [
        "pg_views",
        "pg_matviews",
        "pg_proc",
        "pg_foreign_table",
        "pg_stat_activity",
        "information_schema.views",
        "information_schema.routines",
    ];
    statements.extend(
        rows(root, tables)
            .await
            .concat()
            .iter()
            .map(String::as_str)
            .chain(more)
            .map(|table| format!("SELECT * FROM {table}")),
    );
    statements
}

/// What a user gets from REST and `ctl diagnose`.
fn check_reports(server: &TestServer, name: &str, dir: &std::path::Path) {
    let families = [
        "tables",
        "sources",
        "sinks",
        "views",
        "jobs",
        "errors",
        "tables/hook",
        "sources/bucket",
        "sinks/web",
        "views/embedded",
    ];
    for path in families
        .map(|family| format!("/v1/{family}"))
        .iter()
        .map(String::as_str)
        .chain(["/metrics"])
    {
        assert_clean(path, &request_as(server, name, path, None));
    }
    let file = dir.join("diagnosis.json");
    let login_url = format!("postgres://{name}:{name}@{}/dev", server.pg);
    let done = program()
        .args(["ctl", "diagnose"])
        .arg(&file)
        .args(["--url", &login_url, "--http", &server.http])
        .output();
    assert!(done.expect("it runs").status.success());
    assert_clean("the diagnosis", &std::fs::read_to_string(file).expect("written"));
}

#[tokio::test]
async fn no_credential_is_shown_anywhere() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start_logging_to(&dir.path().join("data"), &dir.path().join("log"));
    let root = server.connect().await;
    run(
        &root,
        &format!(
            "{USER}; ALTER USER root PASSWORD 'root'; ALTER USER u PASSWORD 'u'; CREATE USER \
             other PASSWORD '{MARKER}'"
        ),
    )
    .await;
    let user = login(&server, "u", "u").await.expect("logs in");
    let web = Mock::refusing();
    let redis = Mock::redis();
    let url = format!("http://a:{MARKER}@{}/in?token={MARKER}", web.address);
    let relations = create_with_credentials(&root, &web, &redis, &url).await;
    check_own_credentials(&server, &user, &web).await;
    let statements = revealing_statements(&root, &web, &url, &relations).await;
    // It stays this session's last statement.
    let idle = login(&server, "u", "u").await.expect("logs in");
    run(&idle, &format!("CREATE CONNECTION idle WITH (password = '{MARKER}')")).await;
    for (name, client) in [("u", &user), ("root", &root)] {
        for sql in &statements {
            assert_clean(sql, &answer(client, sql).await);
        }
        check_reports(&server, name, dir.path());
    }
    let log = std::fs::read_to_string(dir.path().join("log")).expect("a log");
    assert!(log.contains("ALTER SINK cache SET redis.password TO '***'"), "statements are logged");
    assert_clean("the log", &log);
    let shown = answer(&root, "SHOW CREATE SINK web").await;
    assert!(
        shown.contains(&format!("url = 'http://a:***@{}/in?token=***'", web.address)),
        "{shown}"
    );
}

#[tokio::test]
async fn a_query_is_stored_as_written() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start(dir.path());
    let root = server.connect().await;
    let table = "CREATE TABLE t (is_secret boolean, password text CHECK (password = 'a'))";
    let sink = "CREATE SINK s AS SELECT * FROM t WHERE is_secret = false AND password = 'a' WITH \
                (connector = 'blackhole')";
    run(&root, &format!("{table}; {sink}")).await;
    assert_eq!(rows(&root, "SHOW CREATE TABLE t").await[0][1], table);
    assert_eq!(rows(&root, "SHOW CREATE SINK s").await[0][1], sink);
    run(&root, "ALTER TABLE t RENAME TO other").await;
}
