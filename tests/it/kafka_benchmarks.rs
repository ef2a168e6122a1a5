//! CPU cost and latency of reading JSON from Kafka: `cargo test --release --workspace --test it --
//! --ignored --nocapture kafka_benchmarks`.

use crate::harness::broker::KafkaBroker;
use crate::harness::{TestServer, rows, run};
use std::time::{Duration, Instant};

const BIDS: u64 = 4_000_000;

fn bid(n: u64) -> (Vec<u8>, Option<Vec<u8>>) {
    let auction = (n * 7919 + n / 50) % (BIDS / 15);
    let value = format!(
        "{{\"auction\":{auction},\"bidder\":{},\"price\":{},\"channel\":\"channel-{}\",\"url\":\"https://auction.example/{auction}\",\"date_time\":\"2026-01-01T10:{:02}:{:02}.5\",\"extra\":\"{:0>50}\"}}",
        n * 13 % 99_991,
        n * 31 % 1_000_003,
        n % 50,
        n / 60 % 60,
        n % 60,
        n
    );
    (n.to_string().into_bytes(), Some(value.into_bytes()))
}

fn auction(n: u64) -> (Vec<u8>, Option<Vec<u8>>) {
    let value = format!(
        "{{\"id\":{n},\"item_name\":\"item-{n}\",\"initial_bid\":{},\"date_time\":\"2026-01-01T10:00:00\",\"expires\":\"2026-01-01T10:{:02}:30\",\"seller\":{},\"category\":{},\"extra\":\"{:0>40}\"}}",
        n % 100,
        n % 60,
        n % 9973,
        n % 10,
        n
    );
    (n.to_string().into_bytes(), Some(value.into_bytes()))
}

/// CPU seconds that a process has used.
fn cpu(pid: u32) -> f64 {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).expect("the process runs");
    let fields: Vec<&str> = stat.rsplit(") ").next().expect("fields").split(' ').collect();
    (fields[11].parse::<f64>().expect("a number") + fields[12].parse::<f64>().expect("a number"))
        / 100.0
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a benchmark"]
async fn rates_from_kafka() {
    let broker = KafkaBroker::start();
    broker.create_topic_of("bid", 4).await;
    broker.create_topic_of("auction", 4).await;
    broker.produce_pairs("bid", (0..BIDS).map(bid));
    broker.produce_pairs("auction", (0..BIDS / 15).map(auction));
    let from = |topic: &str| {
        format!(
            "WITH (connector = 'kafka', topic = '{topic}', properties.bootstrap.server = \
             '127.0.0.1:{}') FORMAT PLAIN ENCODE JSON",
            broker.port
        )
    };
    let sources = [
        format!(
            "CREATE SOURCE bid (auction BIGINT, bidder BIGINT, price BIGINT, channel VARCHAR, \
             date_time TIMESTAMP) {}",
            from("bid")
        ),
        format!(
            "CREATE SOURCE auction (id BIGINT, date_time TIMESTAMP, expires TIMESTAMP, category \
             BIGINT) {}",
            from("auction")
        ),
    ];
    let q4 = "SELECT category, avg(final) AS average FROM (SELECT max(b.price) AS final, \
              a.category FROM auction a JOIN bid b ON a.id = b.auction WHERE b.date_time BETWEEN \
              a.date_time AND a.expires GROUP BY a.id, a.category) q GROUP BY category";
    let queries = [
        (
            "q0",
            "CREATE SINK r AS SELECT auction, bidder, price, date_time FROM bid WITH (connector = \
             'blackhole')"
                .to_owned(),
            BIDS,
        ),
        ("q4", format!("CREATE SINK r AS {q4} WITH (connector = 'blackhole')"), BIDS + BIDS / 15),
    ];
    for (name, create, events) in queries {
        let dir = tempfile::tempdir().expect("a directory");
        let server = TestServer::start(dir.path());
        let client = server.connect().await;
        for source in &sources {
            run(&client, source).await;
        }
        let (before, start) = (cpu(server.pid()), Instant::now());
        run(&client, &create).await;
        while rows(&client, "SELECT coalesce(sum(position::bigint), 0) FROM eddy_catalog.sources")
            .await
            != [[events.to_string()]]
        {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        run(&client, "FLUSH").await;
        let (used, took) = (cpu(server.pid()) - before, start.elapsed().as_secs_f64());
        println!(
            "{name}: {events} events, {:.0} k/s for each CPU second, {:.0} k/s",
            events as f64 / used / 1e3,
            events as f64 / took / 1e3
        );
        assert_eq!(server.stop(), Some(0));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a benchmark"]
async fn age_of_rows_from_kafka() {
    let rate: u64 = std::env::var("EDDYLINE_RATE").map_or(20_000, |n| n.parse().expect("a number"));
    let broker = std::sync::Arc::new(KafkaBroker::start());
    broker.create_topic_of("bid", 4).await;
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start(dir.path());
    let client = server.connect().await;
    let port = broker.port;
    run(
        &client,
        &format!(
            "CREATE SOURCE bid (bidder BIGINT, price BIGINT, extra BIGINT) WITH (connector = \
             'kafka', topic = 'bid', properties.bootstrap.server = '127.0.0.1:{port}') FORMAT \
             PLAIN ENCODE JSON"
        ),
    )
    .await;
    run(
        &client,
        "CREATE MATERIALIZED VIEW v AS SELECT extra % 4 AS part, count(*) AS n, max(extra) AS \
         newest FROM bid GROUP BY extra % 4",
    )
    .await;
    let start = Instant::now();
    const SECONDS: u64 = 15;
    let producer = {
        let broker = broker.clone();
        // Bid n is made n / rate seconds after the start.
        let paced = (0..rate * SECONDS).map(move |n| {
            while start.elapsed().as_secs_f64() < n as f64 / rate as f64 {
                std::thread::sleep(Duration::from_millis(1));
            }
            bid(n)
        });
        std::thread::spawn(move || broker.produce_pairs("bid", paced))
    };
    let mut ages = Vec::new();
    while start.elapsed().as_secs() < SECONDS {
        let seen = rows(&client, "SELECT sum(n) FROM v").await;
        let now = start.elapsed().as_secs_f64();
        if let Ok(count) = seen[0][0].parse::<f64>() {
            // The row count gives the creation time of the oldest row that is not yet visible.
            ages.push(now - count / rate as f64);
        }
        tokio::time::sleep(Duration::from_millis(3)).await;
    }
    producer.join().expect("messages are sent");
    ages.drain(..ages.len() / 5);
    ages.sort_by(f64::total_cmp);
    let at = |part: f64| ages[(ages.len() as f64 * part) as usize] * 1e3;
    println!(
        "{rate} messages/s: visible after {:.0} ms (median), {:.0} ms (99 %), {} looks",
        at(0.5),
        at(0.99),
        ages.len()
    );
    assert_eq!(server.stop(), Some(0));
}
