//! What `conformance.rs` cannot ask PostgreSQL, or cannot roll back: type DDL, STRUCT and MAP, and
//! the time zones of views and clients.

use crate::harness::{TestServer, error_text, refused, rows, run};
use tokio_postgres::{Client, NoTls, SimpleQueryMessage};

/// Runs lines of `statement => rows or SQLSTATE`. A line without an arrow must succeed and return
/// nothing.
async fn script(client: &Client, lines: &str) {
    let mut failures = Vec::new();
    for line in lines.lines().map(str::trim) {
        let (sql, expected) = line.split_once(" => ").unwrap_or((line, ""));
        let cells = |message: &SimpleQueryMessage| match message {
            SimpleQueryMessage::Row(row) => Some(
                (0..row.len())
                    .map(|at| row.get(at).unwrap_or("NULL"))
                    .collect::<Vec<_>>()
                    .join("|"),
            ),
            _ => None,
        };
        match client
            .simple_query(sql)
            .await
            .map(|all| all.iter().filter_map(cells).collect::<Vec<_>>().join("; "))
        {
            Ok(rows) if rows == expected => {}
            Err(error) if error.code().is_some_and(|state| state.code() == expected) => {}
            other => {
                failures.push(format!("{line}\n  {:?}", other.map_err(|error| error_text(&error))))
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[tokio::test]
async fn enum_types_are_altered_and_dropped() {
    let dir = tempfile::tempdir().unwrap();
    let server = TestServer::start(dir.path());
    let lines = "CREATE TYPE size AS ENUM ('s', 'l')
        CREATE TYPE size AS ENUM ('s') => 42710
        CREATE TYPE parcel AS (size size, grams int)
        CREATE TABLE t (size size PRIMARY KEY, parcel parcel)
        CREATE MATERIALIZED VIEW counts AS SELECT size, count(*) FROM t WHERE size <> 's' GROUP BY 1
        CREATE MATERIALIZED VIEW largest AS SELECT max(size) FROM t
        INSERT INTO t VALUES ('l'), ('m') => 22P02
        ALTER TYPE size ADD VALUE 'm' AFTER 's' => 2BP01
        DROP MATERIALIZED VIEW largest
        ALTER TYPE size ADD VALUE 'm' AFTER 's'
        ALTER TYPE size ADD VALUE 'm' => 42710
        INSERT INTO t VALUES ('l', NULL), ('m', '(m,5)'), ('s', NULL)
        SELECT size FROM counts ORDER BY 1 => m; l
        SELECT size FROM t WHERE size > 's' ORDER BY 1 LIMIT 1 => m
        ALTER TABLE t ADD COLUMN other size DEFAULT 'x' => 22P02
        ALTER TABLE t ADD COLUMN other size NOT NULL DEFAULT 'm'
        ALTER TABLE t ADD COLUMN big bool GENERATED ALWAYS AS (size > 's') STORED => 0A000
        CREATE TABLE copied AS SELECT * FROM t
        SELECT size FROM copied WHERE size > other => l
        SELECT enumlabel FROM pg_enum JOIN pg_type t ON t.oid = enumtypid WHERE typname = 'size' ORDER BY enumsortorder => s; m; l
        SELECT format_type(atttypid, atttypmod) FROM pg_attribute WHERE attrelid = 'copied'::regclass ORDER BY attnum => size; parcel; size
        DROP TYPE size => 2BP01
        DROP TABLE t, copied CASCADE
        DROP TYPE parcel, size
        SELECT 's'::size => 42704";
    script(&server.connect().await, lines).await;
}

#[tokio::test]
async fn structs_and_maps_work_in_tables_and_views() {
    let dir = tempfile::tempdir().unwrap();
    let server = TestServer::start(dir.path());
    let lines = r#"CREATE TABLE t (id int PRIMARY KEY, s STRUCT<a numeric(4, 1), "B" STRUCT<c int[]>>, m MAP(varchar, int) DEFAULT MAP {'z': 0})
        CREATE MATERIALIZED VIEW v AS SELECT m, sum((s).a), max(m['a']) FROM t GROUP BY m
        INSERT INTO t VALUES (1, ROW(1.25, ROW(ARRAY[7])), MAP {'b': NULL, 'a': 1}), (2, '(2,)', '{a:1,b:NULL}'), (3, NULL, DEFAULT)
        SELECT * FROM v ORDER BY 1 => {a:1,b:NULL}|3.3|1; {z:0}|NULL|NULL
        SELECT (s)."B".c[1], to_jsonb(m), map_keys(m), map_values(m), map_length(m) FROM t WHERE id = 1 => 7|{"a": 1, "b": null}|{a,b}|{1,NULL}|2
        SELECT map_contains(m, 'b'), map_delete(m, 'a'), map_cat(m, MAP {'z': 2}) FROM t WHERE id > 1 ORDER BY id => t|{b:NULL}|{a:1,b:NULL,z:2}; f|{z:0}|{z:2}
        UPDATE t SET m = map_insert(m, 'a', 9), s.a = 5 WHERE id = 2
        SELECT * FROM v ORDER BY 1 => {a:1,b:NULL}|1.3|1; {a:9,b:NULL}|5.0|9; {z:0}|NULL|NULL
        CREATE TABLE copied AS SELECT * FROM t
        SELECT key, value FROM copied, unnest(map_entries(m)) WHERE id = 3 => z|0
        SELECT map_from_entries(ARRAY[ROW(2, 'x'), ROW(1, 'y')]), map_from_key_values(ARRAY['k'], ARRAY[ARRAY[1]]) => {1:y,2:x}|{k:{1}}
        SELECT (MAP {'a:b': 'c,d', '': '1:2'})::text::MAP(text, text) => {"":1:2,"a:b":"c,d"}
        SELECT MAP {'a': 1, 'a': 2} => 22023
        SELECT MAP {NULL: 1} => 22004
        SELECT '{a,1}'::MAP(text, int) => 22P02
        SELECT NULL::MAP(date, int) => 0A000
        SELECT (struct < a AND a > 1) FROM (VALUES (1, 2)) AS map (struct, a) => t"#;
    script(&server.connect().await, lines).await;
}

#[tokio::test]
async fn clients_have_their_time_zones_and_views_keep_theirs() {
    let dir = tempfile::tempdir().unwrap();
    let server = TestServer::start(dir.path());
    let url = format!("postgres://root@{}/dev?options=-c%20TimeZone%3DAsia/Tokyo", server.pg);
    let (client, connection) = tokio_postgres::connect(&url, NoTls).await.unwrap();
    tokio::spawn(connection);
    let lines = "CREATE TABLE t (at timestamptz PRIMARY KEY)
        CREATE MATERIALIZED VIEW days AS SELECT at::date AS day, count(*) FROM t GROUP BY 1
        CREATE VIEW hours AS SELECT extract(hour FROM at) FROM t
        INSERT INTO t VALUES ('2024-01-02 01:00') RETURNING at => 2024-01-02 01:00:00+09
        INSERT INTO t VALUES ('2024-01-02 02:00')
        PREPARE find AS SELECT at FROM t WHERE at = $1
        EXECUTE find('2024-01-02 02:00') => 2024-01-02 02:00:00+09
        SET timezone = 'America/Lima'
        EXECUTE find('2024-01-01 12:00') => 2024-01-01 12:00:00-05
        INSERT INTO t VALUES ('2024-01-01 13:00')
        SELECT * FROM days => 2024-01-02|3
        SELECT * FROM hours ORDER BY 1 => 1; 2; 3
        VERIFY MATERIALIZED VIEW days
        SET timezone = 'Nowhere' => 22023
        CREATE MATERIALIZED VIEW bad AS SELECT at::text ~ '(' FROM t => 2201B";
    script(&client, lines).await;
    let address: std::net::IpAddr = "2001:db8::1".parse().unwrap();
    let row = client.query_one("SELECT $1::inet + 1, host($1)", &[&address]).await.unwrap();
    assert_eq!(
        (row.get::<_, std::net::IpAddr>(0).to_string().as_str(), row.get(1)),
        ("2001:db8::2", "2001:db8::1")
    );
}

#[tokio::test]
async fn lengths_hold_in_arrays_and_copies_and_default_may_name_a_generated_column() {
    let dir = tempfile::tempdir().unwrap();
    let server = TestServer::start(dir.path());
    let client = server.connect().await;
    run(
        &client,
        "CREATE TABLE t (a int, twice int GENERATED ALWAYS AS (a * 2) STORED, tags varchar(2)[], \
         code char(3))",
    )
    .await;
    assert_eq!(refused(&client, "INSERT INTO t (tags) VALUES ('{ab,abc}')").await.0, "22001");
    assert_eq!(
        refused(&client, "INSERT INTO t (a, twice) VALUES (1, DEFAULT), (2, 5)").await.0,
        "428C9"
    );
    run(
        &client,
        "INSERT INTO t VALUES (1, DEFAULT, '{ab}', 'x'); INSERT INTO t (twice, a) VALUES \
         (DEFAULT, 2)",
    )
    .await;
    run(&client, "UPDATE t SET a = a + 1, twice = DEFAULT").await;
    assert_eq!(rows(&client, "SELECT twice FROM t ORDER BY a").await, [["4"], ["6"]]);
    run(&client, "CREATE TABLE copied AS SELECT code, code::text AS plain FROM t WHERE a = 2")
        .await;
    assert_eq!(
        rows(&client, "SELECT code, plain, 'con'\n'tinued' FROM copied").await,
        [["x  ", "x", "continued"]]
    );
}
