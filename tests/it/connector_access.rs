//! Connectors are authorized each time they open, show no credentials, and warn of options without
//! effect.
//!
//! Every address here is that of a mock which the test has started.

mod redaction;

use crate::harness::cluster::{TestCluster, connect};
use crate::harness::{
    TIMEOUT, TestServer, free_address, program, refused, rows, run, until, value,
};
use crate::passwords::{login, send};
use eddyline_protocol::connector::options::{self, OptionType};
use std::io::{Read, Write};
use std::net::TcpListener;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio_postgres::{AsyncMessage, Client, NoTls};

const MARKER: &str = "Hush5f1c";
const USER: &str = "CREATE USER u; CREATE SCHEMA AUTHORIZATION u; GRANT CREATE ON DATABASE dev TO \
                    u; CREATE TABLE t (id int PRIMARY KEY, body text); INSERT INTO t VALUES (1, \
                    'a'); GRANT SELECT ON t TO u";

/// A server that records what it receives.
struct Mock {
    address: String,
    received: Arc<Mutex<String>>,
}

impl Mock {
    fn start(answer: fn(&str) -> String) -> Mock {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let mock = Mock {
            address: listener.local_addr().expect("an address").to_string(),
            received: Arc::default(),
        };
        let received = mock.received.clone();
        std::thread::spawn(move || {
            for mut socket in listener.incoming().flatten() {
                let received = received.clone();
                std::thread::spawn(move || {
                    let mut bytes = vec![0; 1 << 16];
                    while let Ok(length @ 1..) = socket.read(&mut bytes) {
                        let request = String::from_utf8_lossy(&bytes[..length]);
                        received.lock().expect("no panic").push_str(&request);
                        let _ = socket.write_all(answer(&request).as_bytes());
                    }
                });
            }
        });
        mock
    }

    /// Agrees to every command, and has no keys.
    fn redis() -> Mock {
        Mock::start(|request| {
            let reply =
                |command: &str| if command.contains("\r\nGET\r\n") { "$-1\r\n" } else { "+OK\r\n" };
            format!("\r\n{request}").split("\r\n*").skip(1).map(reply).collect()
        })
    }

    /// Refuses every request, and repeats its credentials in the reply.
    fn refusing() -> Mock {
        Mock::start(|request| {
            let said = request
                .lines()
                .find(|line| line.starts_with("authorization: Bearer"))
                .unwrap_or_default();
            format!(
                "HTTP/1.1 401 Unauthorized\r\nconnection: close\r\ncontent-length: \
                 {}\r\n\r\n{said}",
                said.len()
            )
        })
    }

    fn received(&self) -> String {
        self.received.lock().expect("no panic").clone()
    }

    async fn wait_for(&self, text: &str) {
        let deadline = Instant::now() + TIMEOUT;
        while !self.received().contains(text) {
            assert!(Instant::now() < deadline, "{text} is not in {}", self.received());
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}

fn write(path: &Path, text: &str) {
    std::fs::create_dir_all(path.parent().expect("a folder")).expect("a folder");
    std::fs::write(path, text).expect("written");
}

async fn denied(client: &Client, sql: &str) -> String {
    let (state, message) = refused(client, sql).await;
    assert_eq!(state, "42501", "{sql}: {message}");
    message
}

/// Waits until a source or sink says why it does not open.
async fn shows(client: &Client, table: &str, name: &str, reason: &str) {
    let sql = format!("SELECT status, last_error FROM eddy_catalog.{table} WHERE name = '{name}'");
    until(client, &sql, |rows| {
        rows.iter().any(|row| row[0] == "retrying" && row[1].contains(reason))
    })
    .await;
}

/// The root of `dir` is outside the server's `--file-roots`.
async fn changed_secrets_are_checked_again(root: &Client, dir: &Path) {
    let store = Mock::refusing();
    write(&dir.join("open/a.csv"), "line\nopen\n");
    write(&dir.join("shut/a.csv"), "line\nshut\n");
    let dir = dir.display();
    run(root, USER).await;
    run(
        root,
        &format!(
            "CREATE SECRET source AS '{dir}/open/*.csv'; CREATE SECRET target AS '{dir}/open/out/'"
        ),
    )
    .await;
    run(
        root,
        "CREATE TABLE lines (line text) WITH (connector = 'file', path = SECRET source) FORMAT \
         PLAIN ENCODE CSV",
    )
    .await;
    run(
        root,
        "CREATE SINK copy FROM lines WITH (connector = 'file', path = SECRET target, \
         force_append_only = 'true', rollover_seconds = 0) FORMAT PLAIN ENCODE JSON",
    )
    .await;
    until(root, "SELECT line FROM lines", |rows| rows == [["open"]]).await;
    let reopen = async || {
        for statement in ["TABLE lines PAUSE", "SINK copy PAUSE"] {
            run(root, &format!("ALTER {statement}")).await;
        }
        // Another limit, so that the options differ even if a node misses the pause.
        for statement in [
            "TABLE lines SET source_rate_limit = 1000",
            "SINK copy SET sink_rate_limit = 1000",
            "TABLE lines RESUME",
            "SINK copy RESUME",
        ] {
            run(root, &format!("ALTER {statement}")).await;
        }
    };

    run(
        root,
        &format!(
            "ALTER SECRET source AS '{dir}/shut/*.csv'; ALTER SECRET target AS '{dir}/shut/out/'"
        ),
    )
    .await;
    reopen().await;
    shows(root, "sources", "lines", "in none of the folders").await;
    shows(root, "sinks", "copy", "in none of the folders").await;

    // The owner's current privileges apply, and a denied connector keeps retrying.
    run(root, "ALTER TABLE lines OWNER TO u").await;
    shows(root, "sources", "lines", "permission denied for secret source").await;
    run(
        root,
        &format!("GRANT USAGE ON SECRET source TO u; ALTER SECRET source AS '{dir}/open/*.csv'"),
    )
    .await;
    shows(root, "sources", "lines", "the server's own access").await;
    run(
        root,
        &format!(
            "ALTER SECRET source AS 's3://b/*.csv?anonymous=true&endpoint=http://{}'",
            store.address
        ),
    )
    .await;
    shows(root, "sources", "lines", "not among those that users may read").await;
    assert_eq!(store.received(), "");

    write(Path::new(&format!("{dir}/open/b.csv")), "line\nlater\n");
    run(
        root,
        &format!("ALTER SECRET source AS '{dir}/open/*.csv'; ALTER TABLE lines OWNER TO root"),
    )
    .await;
    until(root, "SELECT line FROM lines ORDER BY 1", |rows| rows == [["later"], ["open"]]).await;
    until(root, "SELECT DISTINCT status FROM eddy_catalog.sources WHERE name = 'lines'", |rows| {
        rows == [["running"]]
    })
    .await;
    assert!(!Path::new(&format!("{dir}/shut/out")).exists());
}

#[tokio::test]
async fn a_connector_is_authorized_each_time_it_opens() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start_with(
        &dir.path().join("data"),
        &["--file-roots", &dir.path().join("open").display().to_string()],
        &[],
    );
    changed_secrets_are_checked_again(&server.connect().await, dir.path()).await;
}

#[tokio::test]
async fn a_connector_is_authorized_on_a_cluster() {
    let dir = tempfile::tempdir().expect("a directory");
    let cluster = TestCluster::new(dir.path(), 1);
    let _metas = cluster.start_metas();
    let roots = dir.path().join("open").display().to_string();
    let start = |name, roles| {
        TestCluster::await_ready(cluster.spawn_command(
            program(),
            name,
            roles,
            &free_address(),
            &["--file-roots", &roots],
        ))
    };
    let nodes =
        [start("one", "compute,compactor"), start("two", "compute"), start("front", "frontend")];
    changed_secrets_are_checked_again(&connect(&nodes[2]).await, dir.path()).await;
}

#[tokio::test]
async fn every_file_that_an_option_names_follows_the_file_rules() {
    let dir = tempfile::tempdir().expect("a directory");
    let at = |name: &str| dir.path().join(name).display().to_string();
    let schema = r#"{"type": "record", "name": "r", "fields": [{"name": "a", "type": "int"}]}"#;
    write(&dir.path().join("shut/r.avsc"), schema);
    write(&dir.path().join("open/r.avsc"), schema);
    write(&dir.path().join("shut/m.proto"), "syntax = \"proto3\"; message M { int32 a = 1; }");
    write(
        &dir.path().join("open/n.proto"),
        "syntax = \"proto3\"; import \"shut/m.proto\"; message N { M m = 1; }",
    );
    std::fs::File::create(at("open/huge.avsc"))
        .and_then(|file| file.set_len(4 << 30))
        .expect("a sparse file");
    let server =
        TestServer::start_with(&dir.path().join("data"), &["--file-roots", &at("open")], &[]);
    let root = server.connect().await;
    run(&root, USER).await;
    let user = login(&server, "u", "u").await.expect("u");
    run(&root, "CREATE TABLE log (a int) APPEND ONLY; GRANT SELECT ON log TO u").await;
    let other = Mock::refusing();
    let (host, port) = other.address.split_once(':').expect("an address");
    let kafka = format!(
        "connector = 'kafka', topic = 't', properties.bootstrap.server = '{}'",
        other.address
    );
    let statements = |option: &str, path: &str| {
        match option {
        "schema.location" => ["SOURCE u.s (a int)", "SOURCE u.s (*)", "SINK u.s FROM log"]
            .map(|what| format!("CREATE {what} WITH ({kafka}) FORMAT PLAIN ENCODE AVRO (schema.location = '{path}')"))
            .to_vec(),
        "ssl.root.cert" => vec![
            format!(
                "CREATE SOURCE u.s WITH (connector = 'postgres-cdc', hostname = '{host}', port = {port}, username = 'a', database.name = 'd', \
                 ssl.mode = 'verify-full', ssl.root.cert = '{path}')"
            ),
            format!(
                "CREATE SINK u.s FROM t WITH (connector = 'jdbc', table.name = 't', type = 'upsert', primary_key = 'id', \
                 jdbc.url = 'jdbc:postgresql://{host}:{port}/d?user=a&sslmode=verify-full&sslrootcert={path}')"
            ),
        ],
        "ssl.cert" | "ssl.key.location" => {
            let inline = if option == "ssl.cert" { "ssl.key" } else { "ssl.cert" };
            vec![format!(
                "CREATE SOURCE u.s WITH (connector = 'postgres-cdc', hostname = '{host}', port = {port}, username = 'a', database.name = 'd', \
                 {inline} = '-----BEGIN', {option} = '{path}')"
            )]
        }
        "properties.https.ca.location" => vec![format!(
            "CREATE SOURCE u.s (a int) WITH ({kafka}, properties.security.protocol = 'sasl_ssl', properties.sasl.mechanism = 'OAUTHBEARER', \
             properties.sasl.oauthbearer.token.endpoint.url = 'https://{host}:{port}', properties.sasl.oauthbearer.client.id = 'a', \
             properties.sasl.oauthbearer.client.secret = 'b', {option} = '{path}') FORMAT PLAIN ENCODE JSON"
        )],
        _ => vec![format!("CREATE SOURCE u.s (a int) WITH ({kafka}, {option} = '{path}') FORMAT PLAIN ENCODE JSON")],
    }
    };
    for option in options::all().filter(|option| option.value == OptionType::File) {
        for sql in statements(option.name, &at("shut/r.avsc")) {
            assert!(denied(&root, &sql).await.contains("none of the folders"));
        }
        for sql in statements(option.name, &at("open/r.avsc")) {
            assert!(denied(&user, &sql).await.contains("the server's own access"));
        }
        for sql in statements(option.name, &at("open/huge.avsc")) {
            assert_eq!(refused(&root, &sql).await.0, "53200", "{sql}");
        }
    }
    denied(
        &root,
        &format!(
            "CREATE SOURCE s (*) WITH ({kafka}) FORMAT PLAIN ENCODE PROTOBUF (schema.location = \
             '{}')",
            at("open/n.proto")
        ),
    )
    .await;
    assert_eq!(other.received(), "");

    let endless = Mock::start(|_| {
        format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{}", 4u64 << 30, " ".repeat(17 << 20))
    });
    let sql = format!(
        "CREATE SOURCE s (*) WITH ({kafka}) FORMAT PLAIN ENCODE AVRO (schema.registry = 'http://{}')",
        endless.address
    );
    assert_eq!(refused(&root, &sql).await.0, "53200");
}

#[tokio::test]
async fn wildcards_follow_no_link_out_and_enter_no_folder_with_an_underscore() {
    let dir = tempfile::tempdir().expect("a directory");
    let open = dir.path().join("open");
    for (name, n) in [
        ("open/in/a.json", 1),
        ("open/in/_temporary/0/a.json", 1),
        ("open/in/_k=1/b.json", 2),
        ("open/c", 3),
        ("shut/d", 4),
    ] {
        write(&dir.path().join(name), &format!("{{\"n\": {n}}}\n"));
    }
    std::os::unix::fs::symlink(open.join("c"), open.join("in/inside.json")).expect("a link");
    std::os::unix::fs::symlink(dir.path().join("shut/d"), open.join("in/away.json"))
        .expect("a link");
    let open = open.display().to_string();
    let server = TestServer::start_with(&dir.path().join("data"), &["--file-roots", &open], &[]);
    let root = server.connect().await;
    let table = |name: &str, path: &str| {
        format!(
            "CREATE TABLE {name} (n int) APPEND ONLY WITH (connector = 'file', path = \
             '{open}/{path}', poll_interval = '20ms') FORMAT PLAIN ENCODE JSON"
        )
    };
    run(&root, &table("numbers", "in/**/*.json")).await;
    run(
        &root,
        &format!(
            "CREATE SINK s FROM numbers WITH (connector = 'file', path = '{open}/out/', \
             rollover_seconds = 0) FORMAT PLAIN ENCODE JSON"
        ),
    )
    .await;
    run(&root, &table("again", "out/**")).await;
    until(&root, "SELECT n FROM again ORDER BY n", |rows| rows == [["1"], ["2"], ["3"]]).await;
    write(&dir.path().join("open/in/z.json"), "{\"n\": 5}\n");
    until(&root, "SELECT n FROM again ORDER BY n", |rows| rows == [["1"], ["2"], ["3"], ["5"]])
        .await;
    let errors =
        until(&root, "SELECT source_position::text, sqlstate FROM eddy_catalog.errors", |rows| {
            !rows.is_empty()
        })
        .await;
    assert!(
        errors.len() == 1 && errors[0][0].contains("away.json") && errors[0][1] == "42501",
        "{errors:?}"
    );
}

#[tokio::test]
async fn the_region_and_the_bucket_do_not_choose_the_host() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = Mock::refusing();
    let other = Mock::refusing();
    let server = TestServer::start_with(
        dir.path(),
        &["--store-endpoints", &format!("http://{}", store.address)],
        &[],
    );
    run(&server.connect().await, USER).await;
    let user = login(&server, "u", "u").await.expect("u");
    let port = other.address.split_once(':').expect("an address").1;
    for path in [
        format!("s3://b/a.csv?anonymous=true&region=x@{}/", other.address),
        format!(
            "s3://localhost:{port}#/a.csv?anonymous=true&virtual_host_style=true&endpoint=http://{}",
            store.address
        ),
    ] {
        let sql = format!(
            "CREATE TABLE u.s (a int) WITH (connector = 'file', path = '{path}') FORMAT PLAIN ENCODE CSV"
        );
        assert_eq!(refused(&user, &sql).await.0, "22023", "{path}");
    }
    let sql = format!(
        "CREATE SINK u.s FROM t WITH (connector = 's3', force_append_only = 'true', \
         s3.bucket_name = 'b', s3.region_name = 'x@{}/', s3.credentials.access = 'a', \
         s3.credentials.secret = 'b') FORMAT PLAIN ENCODE JSON",
        other.address
    );
    assert!(refused(&user, &sql).await.1.contains("region"));
    assert_eq!(other.received(), "");
}

#[tokio::test]
async fn the_credentials_of_a_connection_stay_with_its_address() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start(dir.path());
    let root = server.connect().await;
    run(&root, &format!("{USER}; CREATE SECRET word AS '{MARKER}'")).await;
    let user = login(&server, "u", "u").await.expect("u");
    let home = Mock::redis();
    let away = Mock::redis();
    let (host, port) = away.address.split_once(':').expect("an address");
    let moved = format!("redis.url = 'redis://{}'", away.address);
    for (name, password) in
        [("inline", format!("'{MARKER}'")), ("sealed", "SECRET word".to_owned())]
    {
        let connections = [
            (
                name.to_owned(),
                format!("redis.url = 'redis://{}', redis.password = {password}", home.address),
            ),
            (
                format!("{name}_http"),
                format!("url = 'http://{}', http.header.authorization = {password}", home.address),
            ),
            (
                format!("{name}_sql"),
                format!(
                    "host = '{host}', port = {}, user = 'a', password = {password}",
                    &home.address[host.len() + 1..]
                ),
            ),
            (
                format!("{name}_kafka"),
                format!(
                    "properties.bootstrap.server = '{}', properties.sasl.password = {password}",
                    home.address
                ),
            ),
        ];
        for (name, options) in connections {
            run(
                &root,
                &format!(
                    "CREATE CONNECTION {name} WITH ({options}); GRANT USAGE ON CONNECTION {name} \
                     TO u"
                ),
            )
            .await;
        }
        let sink = |options: &str| {
            format!("CREATE SINK u.{name} FROM t WITH (primary_key = 'id', {options})")
        };
        for options in [
            format!("connector = 'redis', type = 'upsert', connection = {name}, {moved}"),
            format!(
                "connector = 'http', type = 'debezium', connection = {name}_http, url = 'http://{}'",
                away.address
            ),
            format!(
                "connector = 'http', type = 'debezium', connection = {name}_http, http.header.host = 'localhost'"
            ),
            format!(
                "connector = 'postgres', type = 'upsert', connection = {name}_sql, database = 'd', table = 't', port = {port}"
            ),
            format!(
                "connector = 'kafka', type = 'upsert', connection = {name}_kafka, topic = 't', properties.bootstrap.server = '{host}:{port}'"
            ),
        ] {
            assert!(denied(&user, &sink(&options)).await.contains("stays with its address"));
        }
        run(
            &user,
            &sink(&format!(
                "connector = 'redis', type = 'upsert', connection = {name}, ttl = '1h'"
            )),
        )
        .await;
        denied(&user, &format!("ALTER SINK u.{name} SET ({moved})")).await;

        run(&root, &format!("REVOKE USAGE ON CONNECTION {name} FROM u")).await;
        run(&user, &format!("ALTER SINK u.{name} SET sink_rate_limit = 100")).await;
        shows(&user, "sinks", name, "permission denied for connection").await;
        // Dropping the connection, or creating another of the same name, does not lift the
        // restriction.
        run(&root, &format!("DROP CONNECTION {name}")).await;
        run(&user, &format!("CREATE CONNECTION {name} WITH ({moved})")).await;
        denied(&user, &format!("ALTER SINK u.{name} SET ({moved})")).await;
        run(&user, &format!("ALTER SINK u.{name} SET ({moved}, redis.password = 'own-{name}')"))
            .await;
        away.wait_for(&format!("own-{name}")).await;
    }
    assert!(home.received().contains(MARKER) && !away.received().contains(MARKER));
}

#[tokio::test]
async fn embeddings_are_authorized_each_time_they_open() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start(dir.path());
    let root = server.connect().await;
    let model = Mock::refusing();
    run(&root, &format!("{USER}; CREATE SECRET word AS '{MARKER}'")).await;
    run(
        &root,
        &format!(
            "CREATE CONNECTION model WITH (api_base = 'http://{}', model = 'm', api_key = SECRET \
             word)",
            model.address
        ),
    )
    .await;
    let query = "SELECT id, openai_embedding('{\"connection\": \"model\"}', body) AS v FROM t";
    run(
        &root,
        &format!(
            "CREATE VIEW lent AS {query}; GRANT SELECT ON lent TO u; GRANT USAGE ON CONNECTION \
             model TO u"
        ),
    )
    .await;
    let user = login(&server, "u", "u").await.expect("u");
    run(&user, &format!("CREATE MATERIALIZED VIEW u.own AS {query}")).await;
    let reason = |name: &str| format!("SELECT reason FROM eddy_catalog.jobs WHERE name = '{name}'");
    until(&user, &reason("own"), |rows| rows[0][0].contains("401")).await;
    run(&root, "REVOKE USAGE ON CONNECTION model FROM u").await;
    until(&user, &reason("own"), |rows| rows[0][0].contains("permission denied")).await;
    // A view calls with its owner's privileges.
    run(&user, "CREATE MATERIALIZED VIEW u.borrowed AS SELECT * FROM lent").await;
    until(&user, &reason("borrowed"), |rows| rows[0][0].contains("401")).await;
}

#[tokio::test]
async fn an_option_without_effect_raises_a_warning() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start(&dir.path().join("data"));
    let (client, mut connection) =
        tokio_postgres::connect(&format!("postgres://root@{}/dev", server.pg), NoTls)
            .await
            .expect("connects");
    let warnings = Arc::new(Mutex::new(Vec::new()));
    let noted = warnings.clone();
    tokio::spawn(async move {
        while let Some(Ok(message)) = std::future::poll_fn(|cx| connection.poll_message(cx)).await {
            if let AsyncMessage::Notice(notice) = message {
                noted.lock().expect("no panic").push(format!(
                    "{} {}",
                    notice.severity(),
                    notice.message()
                ));
            }
        }
    });
    let folder = dir.path().join("files").display().to_string();
    std::fs::create_dir(&folder)
        .and_then(|()| std::fs::write(format!("{folder}/rows.csv"), "n\n"))
        .expect("a file");
    for (sql, ignored) in [
        (
            "CREATE TABLE a (n int) APPEND ONLY WITH (connector = 'webhook') FORMAT PLAIN ENCODE \
             JSON (time.unit = 'seconds')",
            vec![],
        ),
        (
            "CREATE TABLE b (n int) WITH (connector = 'webhook', signature.prefix = 'x') FORMAT \
             PLAIN ENCODE JSON (strict = 'true')",
            vec!["signature.prefix", "strict"],
        ),
        ("ALTER TABLE b SET source_rate_limit = 1", vec!["source_rate_limit"]),
        (
            "CREATE SOURCE c (id bigint) WITH (connector = 'nexmark', nexmark.table.type = \
             'person') FORMAT PLAIN ENCODE CSV (quote = 'x')",
            vec!["quote"],
        ),
        (
            &format!(
                "CREATE SOURCE d (n int) WITH (connector = 'file', path = '{folder}/', mode = \
                 'append', settle = '1s') FORMAT PLAIN ENCODE CSV"
            ),
            vec!["settle"],
        ),
        (
            &format!(
                "CREATE SINK e FROM a WITH (connector = 'file', path = '{folder}/', primary_key = \
                 'n', force_append_only = 'yes') FORMAT PLAIN ENCODE JSON"
            ),
            vec!["force_append_only", "primary_key"],
        ),
        (
            "CREATE SINK f FROM a WITH (connector = 'blackhole', sink_rate_limit = 1)",
            vec!["sink_rate_limit"],
        ),
    ] {
        run(&client, sql).await;
        let said = std::mem::take(&mut *warnings.lock().expect("no panic"));
        let fits = |(said, name): (&String, &&str)| {
            said.starts_with(&format!("WARNING option \"{name}\" is ignored"))
        };
        assert!(
            said.len() == ignored.len() && said.iter().zip(&ignored).all(fits),
            "{sql}: {said:?}"
        );
    }
}

#[tokio::test]
async fn a_webhook_table_with_one_jsonb_column_stores_the_body() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start(dir.path());
    let root = server.connect().await;
    run(&root, "CREATE TABLE wh (data JSONB) WITH (connector = 'webhook')").await;
    run(
        &root,
        "CREATE TABLE stamped (at timestamptz DEFAULT now(), kind text DEFAULT 'none', data \
         JSONB) WITH (connector = 'webhook')",
    )
    .await;
    for (body, stored) in [
        (r#"{"a":1}"#, r#"{"a": 1}"#),
        ("{}", "{}"),
        (r#"{"data":{"b":2},"a":1}"#, r#"{"b": 2}"#),
        (r#"{"Data":3}"#, "3"),
        (r#"[{"a":1},2]"#, r#"[{"a": 1}, 2]"#),
        (r#"[{"data":1},{"a":1}]"#, r#"1 | {"a": 1}"#),
        (r#""text""#, r#""text""#),
    ] {
        for table in ["wh", "stamped"] {
            let answer = send(&server, &format!("/v1/webhooks/{table}"), "", body).await;
            assert!(answer.starts_with("HTTP/1.1 200"), "{body}: {answer}");
            assert_eq!(
                value(
                    &root,
                    &format!("SELECT string_agg(data::text, ' | ' ORDER BY data) FROM {table}")
                )
                .await,
                stored
            );
            run(&root, &format!("DELETE FROM {table}")).await;
        }
    }
    assert!(send(&server, "/v1/webhooks/wh", "", r#"{"a":"#).await.starts_with("HTTP/1.1 400"));
    send(&server, "/v1/webhooks/stamped", "", r#"{"kind":"push"}"#).await;
    assert_eq!(
        rows(&root, "SELECT kind, data, at IS NULL FROM stamped").await,
        [["push", r#"{"kind": "push"}"#, "f"]]
    );
}
