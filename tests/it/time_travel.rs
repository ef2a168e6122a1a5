//! FOR SYSTEM_TIME AS OF: tables and views as they were.

use crate::harness::{TestServer, refused, rows, run, value};
use std::time::Duration;
use tokio_postgres::Client;

const KEEPS: [&str; 2] = ["--time-travel-retention", "1h"];

/// A timestamp after all earlier commits and before all later ones.
async fn moment(client: &Client) -> String {
    tokio::time::sleep(Duration::from_millis(5)).await;
    let now = value(client, "SELECT now()").await;
    tokio::time::sleep(Duration::from_millis(5)).await;
    now
}

async fn check(client: &Client, moments: &[(String, &str, &str)]) {
    for (moment, table, view) in moments {
        let at = format!("FOR SYSTEM_TIME AS OF '{moment}'");
        let shown = |from: &str| {
            format!("SELECT coalesce(string_agg(a || '=' || b, ' ' ORDER BY a), '') FROM {from}")
        };
        assert_eq!(
            value(client, &shown(&format!("(SELECT id AS a, v AS b FROM t {at}) x"))).await,
            *table,
            "table at {moment}"
        );
        assert_eq!(
            value(client, &shown(&format!("(SELECT v AS a, n AS b FROM m {at}) x"))).await,
            *view,
            "view at {moment}"
        );
        assert_eq!(
            value(client, &shown(&format!("(SELECT v AS a, n AS b FROM plain {at}) x"))).await,
            *view,
            "plain view at {moment}"
        );
    }
}

/// The forms of a moment. `before` is older than table `t`, and `first` is in its history.
async fn check_moment_forms(client: &Client, before: &str, first: &str) {
    for now in
        ["now()", "INTERVAL '0 seconds'", "now() - INTERVAL '0 seconds'", "9000000000000000000"]
    {
        assert_eq!(
            value(client, &format!("SELECT count(*) FROM t FOR SYSTEM_TIME AS OF {now}")).await,
            "3",
            "{now}"
        );
    }
    for (moment, code) in [
        (format!("'{before}'"), "72000"),
        ("1000000000".into(), "72000"),
        ("INTERVAL '1 year'".into(), "72000"),
        ("NULL".into(), "22023"),
        ("'long ago'".into(), "22007"),
        ("id".into(), "42703"),
    ] {
        assert_eq!(
            refused(client, &format!("SELECT * FROM t FOR SYSTEM_TIME AS OF {moment}")).await.0,
            code,
            "{moment}"
        );
    }
    let view =
        format!("CREATE MATERIALIZED VIEW x AS SELECT * FROM t FOR SYSTEM_TIME AS OF '{first}'");
    assert_eq!(refused(client, &view).await.0, "0A000");
    assert_eq!(
        refused(client, "SELECT * FROM pg_class FOR SYSTEM_TIME AS OF now()").await.0,
        "0A000"
    );
    // The clause's keywords are not reserved.
    assert_eq!(
        value(client, "SELECT count(at.id) + count(before.id) FROM t at, t before").await,
        "18"
    );
}

#[tokio::test]
async fn tables_and_views_are_read_as_they_were() {
    let dir = tempfile::tempdir().expect("a folder");
    let server = TestServer::start_with(dir.path(), &KEEPS, &[]);
    let client = server.connect().await;
    let before = moment(&client).await;
    run(&client, "CREATE TABLE t (id int PRIMARY KEY, v int)").await;
    run(&client, "CREATE MATERIALIZED VIEW m AS SELECT v, count(*) AS n FROM t GROUP BY v").await;
    run(&client, "CREATE VIEW plain AS SELECT v, n FROM m").await;
    let mut moments = vec![];
    for (change, table, view) in [
        ("INSERT INTO t VALUES (1, 10), (2, 20), (3, 10)", "1=10 2=20 3=10", "10=2 20=1"),
        ("UPDATE t SET v = 30 WHERE id = 1", "1=30 2=20 3=10", "10=1 20=1 30=1"),
        ("DELETE FROM t WHERE id = 2", "1=30 3=10", "10=1 30=1"),
        ("INSERT INTO t VALUES (2, 5)", "1=30 2=5 3=10", "5=1 10=1 30=1"),
        ("TRUNCATE t", "", ""),
    ] {
        run(&client, change).await;
        moments.push((moment(&client).await, table, view));
        check(&client, &moments).await;
    }
    run(&client, "VACUUM FULL").await;
    check(&client, &moments).await;

    server.kill_hard();
    let server = TestServer::start_with(dir.path(), &KEEPS, &[]);
    let client = server.connect().await;
    check(&client, &moments).await;

    // Deleted rows can be restored.
    let first = moments[0].0.clone();
    run(&client, &format!("INSERT INTO t SELECT * FROM t FOR SYSTEM_TIME AS OF '{first}'")).await;
    run(&client, "UPDATE t SET v = 11 WHERE id = 3").await;
    moments.push((moment(&client).await, "1=10 2=20 3=11", "10=1 11=1 20=1"));
    let changed = format!(
        "SELECT t.id, old.v, t.v FROM t JOIN t FOR SYSTEM_TIME AS OF '{first}' AS old USING (id) \
         WHERE t.v <> old.v"
    );
    assert_eq!(rows(&client, &changed).await, [["3", "10", "11"]]);

    run(&client, "ALTER TABLE t ADD COLUMN w int DEFAULT 7").await;
    run(&client, "ALTER TABLE t RENAME TO t2; ALTER TABLE t2 RENAME TO t").await;
    check(&client, &moments).await;
    assert_eq!(
        value(&client, &format!("SELECT count(w) FROM t FOR SYSTEM_TIME AS OF '{first}'")).await,
        "0",
        "a column that was not there"
    );
    run(
        &client,
        "BEGIN; ALTER TABLE t ADD x int NOT NULL DEFAULT 8; UPDATE t SET x = 9 WHERE id = 1; \
         ALTER TABLE t RENAME x TO y",
    )
    .await;
    let uncommitted = moment(&client).await;
    run(&client, "COMMIT").await;
    run(&client, "VACUUM FULL").await;
    for (moment, sums) in [(uncommitted, "21,"), (moment(&client).await, "21,25")] {
        let query =
            format!("SELECT concat(sum(w), ',', sum(y)) FROM t FOR SYSTEM_TIME AS OF '{moment}'");
        assert_eq!(value(&client, &query).await, sums);
    }
    check_moment_forms(&client, &before, &first).await;
}

#[tokio::test]
async fn time_travel_needs_retention() {
    let dir = tempfile::tempdir().expect("a folder");
    let server = TestServer::start(dir.path());
    let client = server.connect().await;
    run(&client, "CREATE TABLE t (id int PRIMARY KEY)").await;
    run(&client, "INSERT INTO t VALUES (1)").await;
    let first = moment(&client).await;
    assert_eq!(
        value(&client, &format!("SELECT count(*) FROM t FOR SYSTEM_TIME AS OF '{first}'")).await,
        "1"
    );
    run(&client, "INSERT INTO t VALUES (2)").await;
    let (code, message) =
        refused(&client, &format!("SELECT * FROM t FOR SYSTEM_TIME AS OF '{first}'")).await;
    assert_eq!(code, "72000", "{message}");
}
