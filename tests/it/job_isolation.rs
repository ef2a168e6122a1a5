//! A panicking job, a hanging source and an unresponsive sink do not delay healthy jobs.

use crate::harness::broker::KafkaBroker;
use crate::harness::{TestServer, nightly, run, until, value};
use std::io::Read;
use std::net::TcpListener;
use std::time::{Duration, Instant};
use tokio_postgres::Client;

/// Rows are due on a fixed schedule, so a late row does not delay the next. Slow machines must
/// sustain this rate too.
const PACE: Duration = Duration::from_millis(50);

/// Accepts connections and reads from them, but never responds.
fn silent_listener() -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let port = listener.local_addr().expect("an address").port();
    std::thread::spawn(move || {
        for mut connection in listener.incoming().flatten() {
            std::thread::spawn(
                move || while connection.read(&mut [0; 4096]).is_ok_and(|n| n > 0) {},
            );
        }
    });
    port
}

/// How long it takes from the moment at which a row is due until the view shows it: 99th percentile
/// over `count` rows.
async fn freshness(client: &Client, table: &str, view: &str, first: i64, count: i64) -> Duration {
    let start = Instant::now();
    let mut ages = Vec::new();
    for n in 0..count {
        let due = start + PACE * n as u32;
        tokio::time::sleep_until(due.into()).await;
        run(client, &format!("INSERT INTO {table} VALUES ({}, {n})", first + n)).await;
        while value(client, &format!("SELECT n >= {} FROM {view}", first + n)).await != "t" {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        ages.push(due.elapsed());
    }
    ages.sort();
    ages[ages.len() * 99 / 100]
}

/// Latencies of the sibling view and the unrelated view, each with its own client.
async fn both(server: &TestServer, first: i64, count: i64) -> (Duration, Duration) {
    let (a, b) = (server.connect().await, server.connect().await);
    tokio::join!(
        freshness(&a, "t", "sibling", first, count),
        freshness(&b, "u", "unrelated", first, count)
    )
}

/// Two tables in domains of their own, each with a view.
async fn create_healthy_jobs(client: &Client) {
    for (table, view) in [("t", "sibling"), ("u", "unrelated")] {
        run(client, &format!("CREATE TABLE {table} (k BIGINT PRIMARY KEY, v BIGINT)")).await;
        run(client, &format!("INSERT INTO {table} VALUES (0, 0)")).await;
        run(client, &format!("CREATE MATERIALIZED VIEW {view} AS SELECT max(k) AS n FROM {table}"))
            .await;
    }
}

#[tokio::test]
async fn failing_jobs_do_not_delay_others() {
    let broker = KafkaBroker::start();
    broker.create_topic("events").await;
    let silent = silent_listener();
    let dirs = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
    let count = if nightly() { 2_400 } else { 100 };

    let server = TestServer::start(dirs[0].path());
    let client = server.connect().await;
    create_healthy_jobs(&client).await;
    run(&client, "CREATE MATERIALIZED VIEW broken AS SELECT v, count(*) AS n FROM t GROUP BY v")
        .await;
    let sink = format!(
        "CREATE SINK unheard FROM t WITH (connector = 'http', url = 'http://127.0.0.1:{silent}/') \
         FORMAT DEBEZIUM ENCODE JSON"
    );
    run(&client, &sink).await;
    let source = format!(
        "CREATE TABLE hanging (a BIGINT) WITH (connector = 'kafka', topic = 'events', \
         properties.bootstrap.server = '127.0.0.1:{}') FORMAT PLAIN ENCODE JSON",
        broker.port
    );
    run(&client, &source).await;
    let job =
        until(&client, "SELECT id FROM eddy_catalog.jobs WHERE name = 'broken'", |r| r.len() == 1)
            .await[0][0]
            .clone();
    assert_eq!(server.stop(), Some(0));

    // A healthy server is measured concurrently, so that machine noise affects both.
    let healthy = TestServer::start(dirs[1].path());
    create_healthy_jobs(&healthy.connect().await).await;
    let server = TestServer::start_with(
        dirs[0].path(),
        &[],
        &[("EDDYLINE_FAILPOINTS", &format!("actors_barrier@{job}=panic"))],
    );
    let client = server.connect().await;
    broker.hold(true);
    let (alone, beside) = tokio::join!(both(&healthy, 1, count), both(&server, 1, count));
    broker.hold(false);
    println!(
        "99 of 100 rows are seen after (sibling, unrelated): alone {alone:?}, beside broken jobs \
         {beside:?}"
    );

    let status =
        until(&client, "SELECT status FROM eddy_catalog.jobs WHERE name = 'broken'", |r| {
            r[0][0] != "running"
        })
        .await;
    assert_eq!(status[0][0], "quarantined");
    // In a short run, more than 1% of the rows meet a restart.
    if nightly() {
        for (alone, now) in [(alone.0, beside.0), (alone.1, beside.1)] {
            assert!(
                now <= alone + (alone / 10).max(Duration::from_millis(10)),
                "{alone:?} became {now:?}"
            );
        }
    }
}
