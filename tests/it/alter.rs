//! ALTER TABLE adds and drops columns under concurrent writes, reads and dependent views.

use crate::harness::{TestServer, refused, rows, run, value};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio_postgres::Client;

async fn is_exact(client: &tokio_postgres::Client, view: &str) {
    assert_eq!(
        rows(client, &format!("VERIFY MATERIALIZED VIEW {view}")).await,
        Vec::<Vec<String>>::new(),
        "{view}"
    );
}

/// Old rows get the default, new ones too; views keep their columns.
async fn add_columns(client: &Client, name: &str) {
    run(
        client,
        &format!("ALTER TABLE {name} ADD COLUMN c numeric(10, 2) NOT NULL DEFAULT 1.5, ADD d text"),
    )
    .await;
    run(client, &format!("INSERT INTO {name} (id, b) VALUES (6, 6)")).await;
    run(client, &format!("INSERT INTO {name} VALUES (7, 'a7', 7, 7, 'd7')")).await;
    assert_eq!(
        value(
            client,
            &format!(
                "SELECT string_agg(id || ':' || c || ':' || coalesce(d, '-'), ' ' ORDER BY \
                     id) FROM {name}"
            )
        )
        .await,
        "1:1.50:- 2:1.50:- 3:1.50:- 4:1.50:- 5:1.50:- 6:1.50:- 7:7.00:d7"
    );
    assert_eq!(
        rows(client, &format!("SELECT * FROM m_{name} WHERE id = 7")).await,
        [["7", "a7", "7"]]
    );
    assert_eq!(
        rows(client, &format!("SELECT * FROM v_{name} WHERE id = 7")).await,
        [["7", "a7", "7", "14"]]
    );
    assert_eq!(
        refused(client, &format!("INSERT INTO {name} (id, b, c) VALUES (8, 8, NULL)")).await.0,
        "23502"
    );
}

async fn rename_and_drop_columns(client: &Client, name: &str) {
    // A rename frees the old name, and views keep working.
    run(
        client,
        &format!("ALTER TABLE {name} RENAME COLUMN a TO label; ALTER TABLE {name} ADD a int"),
    )
    .await;
    run(client, &format!("UPDATE {name} SET label = label || '!', a = 1 WHERE id = 2")).await;
    assert_eq!(
        rows(client, &format!("SELECT a, twice FROM v_{name} WHERE id = 2")).await,
        [["a2!", "4"]]
    );
    is_exact(client, &format!("m_{name}")).await;

    // A column with dependents is dropped only together with them.
    let (code, message) = refused(client, &format!("ALTER TABLE {name} DROP COLUMN label")).await;
    assert_eq!((code.as_str(), message.contains("depend")), ("2BP01", true), "{message}");
    run(client, &format!("ALTER TABLE {name} DROP COLUMN d, DROP COLUMN IF EXISTS nothing")).await;
    run(
        client,
        &format!("INSERT INTO {name} (id, b) VALUES (9, 9); DELETE FROM {name} WHERE id = 1"),
    )
    .await;
    run(client, &format!("ALTER TABLE {name} DROP COLUMN label CASCADE")).await;
    assert_eq!(
        value(
            client,
            &format!("SELECT count(*) FROM pg_class WHERE relname IN ('m_{name}', 'v_{name}')")
        )
        .await,
        "0"
    );
    assert_eq!(
        rows(client, &format!("SELECT * FROM {name} WHERE id > 6 ORDER BY id")).await,
        [["7", "7", "7.00", "NULL"], ["9", "9", "1.50", "NULL"]]
    );
}

async fn add_computed_columns(client: &Client, name: &str) {
    run(
        client,
        &format!(
            "CREATE MATERIALIZED VIEW m_{name} AS SELECT b % 2 AS odd, sum(c) AS c, count(a) \
                 AS n FROM {name} GROUP BY 1"
        ),
    )
    .await;
    run(client, &format!("ALTER TABLE {name} ADD spare int; ALTER TABLE {name} DROP spare")).await;
    run(
        client,
        &format!(
            "ALTER TABLE {name} ADD twice int GENERATED ALWAYS AS (b * 2) STORED, ADD n serial"
        ),
    )
    .await;
    assert_eq!(
        value(
            client,
            &format!(
                "SELECT sum(twice - b * 2) || ' ' || count(DISTINCT n) - count(*) FROM {name}"
            )
        )
        .await,
        "0 0"
    );
    assert_eq!(refused(client, &format!("ALTER TABLE {name} DROP COLUMN b")).await.0, "2BP01");
}

async fn change_constraints_and_defaults(client: &Client) {
    assert_eq!(refused(client, "ALTER TABLE keyed ADD x int NOT NULL").await.0, "23502");
    assert_eq!(refused(client, "SELECT x FROM keyed").await.0, "42703");
    assert_eq!(refused(client, "ALTER TABLE keyed ALTER a SET NOT NULL").await.0, "23502");
    run(
        client,
        "UPDATE keyed SET a = 0 WHERE a IS NULL; ALTER TABLE keyed ALTER a SET NOT NULL, ALTER a \
         SET DEFAULT 5",
    )
    .await;
    assert_eq!(refused(client, "UPDATE keyed SET a = NULL").await.0, "23502");
    assert_eq!(value(client, "INSERT INTO keyed (id, b) VALUES (10, 1) RETURNING a").await, "5");
    run(client, "ALTER TABLE keyed ALTER a DROP NOT NULL, ALTER a DROP DEFAULT").await;
    assert_eq!(value(client, "INSERT INTO keyed (id, b) VALUES (11, 1) RETURNING a").await, "NULL");
    run(
        client,
        "CREATE TABLE short (t varchar(2)); ALTER TABLE short ALTER t TYPE varchar(4); INSERT \
         INTO short VALUES ('1234')",
    )
    .await;
    for (statement, code) in [
        ("ALTER TABLE keyed ADD a int", "42701"),
        ("ALTER TABLE keyed ADD _row_id int", "42P16"),
        ("ALTER TABLE keyed DROP COLUMN nothing", "42703"),
        ("ALTER TABLE keyed RENAME a TO b", "42701"),
        ("ALTER TABLE keyed ALTER a TYPE text", "0A000"),
        ("ALTER TABLE keyed ALTER twice SET DEFAULT 1", "42601"),
        ("ALTER TABLE m_keyed ADD x int", "42809"),
        ("ALTER TABLE short ALTER t TYPE varchar(3)", "22001"),
        ("ALTER TABLE nothing ADD x int", "42P01"),
    ] {
        assert_eq!(refused(client, statement).await.0, code, "{statement}");
    }
}

#[tokio::test]
async fn columns_are_added_and_dropped() {
    let dir = tempfile::tempdir().expect("a folder");
    let server = TestServer::start(dir.path());
    let client = server.connect().await;
    for table in [
        "keyed (id int PRIMARY KEY, a text, b int NOT NULL)",
        "loose (id int, a text, b int NOT NULL)",
    ] {
        run(&client, &format!("CREATE TABLE {table}")).await;
        let name = table.split(' ').next().expect("a name");
        run(
            &client,
            &format!("INSERT INTO {name} SELECT g, 'a' || g, g FROM generate_series(1, 5) g"),
        )
        .await;
        run(&client, &format!("CREATE MATERIALIZED VIEW m_{name} AS SELECT * FROM {name}")).await;
        run(
            &client,
            &format!("CREATE VIEW v_{name} AS SELECT t.*, t.id * 2 AS twice FROM {name} t"),
        )
        .await;
        add_columns(&client, name).await;
        rename_and_drop_columns(&client, name).await;
        add_computed_columns(&client, name).await;
    }

    run(
        &client,
        "CREATE TABLE \"Mixed\" (\"Id\" int PRIMARY KEY, x int); ALTER TABLE \"Mixed\" DROP x; \
         INSERT INTO \"Mixed\" VALUES (1)",
    )
    .await;
    assert_eq!(
        rows(&client, "SELECT m.\"Id\", count(*) FROM \"Mixed\" m GROUP BY 1").await,
        [["1", "1"]]
    );
    change_constraints_and_defaults(&client).await;

    // The changes survive a crash and a compaction.
    let all = "SELECT * FROM keyed ORDER BY id";
    let before = rows(&client, all).await;
    server.kill_hard();
    let server = TestServer::start(dir.path());
    let client = server.connect().await;
    assert_eq!(rows(&client, all).await, before);
    for _ in 0..12 {
        run(&client, "UPDATE keyed SET b = b + 1; INSERT INTO loose (b) VALUES (1); FLUSH").await;
    }
    assert_eq!(value(&client, "SELECT sum(b) - sum(twice) / 2 FROM keyed").await, "0");
    is_exact(&client, "m_keyed").await;
    is_exact(&client, "m_loose").await;
}

#[tokio::test]
async fn concurrent_writes_succeed() {
    let dir = tempfile::tempdir().expect("a folder");
    let server = TestServer::start(dir.path());
    let client = server.connect().await;
    run(
        &client,
        "CREATE TABLE t (w int, n int, PRIMARY KEY (w, n)); CREATE TABLE log (w int, n int)",
    )
    .await;
    run(
        &client,
        "CREATE MATERIALIZED VIEW sums AS SELECT w, count(*) AS c, sum(n) AS n FROM t GROUP BY w",
    )
    .await;
    let goes_on = Arc::new(AtomicBool::new(true));
    let mut writers = Vec::new();
    for w in 0..4 {
        let (client, goes_on) = (server.connect().await, goes_on.clone());
        writers.push(tokio::spawn(async move {
            let mut n = 0;
            while goes_on.load(Ordering::Relaxed) {
                run(&client, &format!("INSERT INTO t (w, n) VALUES ({w}, {n})")).await;
                run(&client, &format!("INSERT INTO log (w, n) VALUES ({w}, {n})")).await;
                let seen = value(&client, &format!("SELECT count(*) FROM t WHERE w = {w}")).await;
                n += 1;
                assert_eq!(seen, n.to_string());
            }
            n
        }));
    }
    for i in 0..8 {
        run(
            &client,
            &format!("ALTER TABLE t ADD c{i} int DEFAULT {i}; ALTER TABLE log ADD c{i} text"),
        )
        .await;
        if i % 2 == 1 {
            run(&client, &format!("ALTER TABLE t DROP COLUMN c{i}; ALTER TABLE log DROP c{i}"))
                .await;
        }
    }
    goes_on.store(false, Ordering::Relaxed);
    let mut written = 0;
    for writer in writers {
        written += writer.await.expect("a writer");
    }
    assert!(written > 0);
    for table in ["t", "log"] {
        assert_eq!(
            value(&client, &format!("SELECT count(*) FROM {table}")).await,
            written.to_string()
        );
    }
    assert_eq!(
        value(&client, "SELECT count(*) FROM t WHERE c0 = 0 AND c2 = 2 AND c4 = 4 AND c6 = 6")
            .await,
        written.to_string()
    );
    is_exact(&client, "sums").await;
}
