//! Replays the corpus of `cargo xtask fuzz`, and small mutations of it, against the real binary.

#[path = "../../fuzz/feed.rs"]
mod feed;

use crate::harness::http::request;
use crate::harness::{TestServer, nightly, run, value};
use feed::{DOORS, FuzzTarget, SETUP};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::path::Path;
use std::time::{Duration, Instant};

/// Cuts, repeats, swaps and flips bytes, without coverage feedback.
fn changed(input: &[u8], other: &[u8], random: &mut SmallRng) -> Vec<u8> {
    let mut out = input.to_vec();
    for _ in 0..random.random_range(1..4) {
        let (from, to) = (random.random_range(0..=out.len()), random.random_range(0..=out.len()));
        let (from, to) = (from.min(to), from.max(to));
        match random.random_range(0..4) {
            0 => drop(out.drain(from..to)),
            1 => out.extend_from_within(from..to),
            2 => drop(out.splice(from..to, other.iter().copied().take(50))),
            _ if from < out.len() => out[from] = random.random(),
            _ => {}
        }
    }
    out.truncate(4000);
    out
}

/// Feeds the corpus of a target, then mutations until the time is over.
fn feed_all(door: FuzzTarget, inputs: &[Vec<u8>], time: Duration, pg: &str, http: &str) {
    let give = |input: &[u8]| {
        let answered = feed::feed(door, input, pg, http);
        answered
            .unwrap_or_else(|e| panic!("{door:?}: {e} after {:?}", String::from_utf8_lossy(input)));
    };
    inputs.iter().for_each(|input| give(input));
    let (start, mut random) = (Instant::now(), SmallRng::seed_from_u64(7));
    while start.elapsed() < time {
        let [input, other] = [0; 2].map(|_| &inputs[random.random_range(0..inputs.len())]);
        give(&changed(input, other, &mut random));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_server_survives_the_mutated_corpus() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start(dir.path());
    let root = server.connect().await;
    run(&root, &format!("CREATE USER {}", feed::USER)).await;
    let time = Duration::from_secs(if nightly() { 60 } else { 2 });
    for (name, door) in DOORS {
        run(&root, SETUP).await;
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz/corpus").join(name);
        let files =
            std::fs::read_dir(&folder).expect("inputs").map(|file| file.expect("a file").path());
        let mut files: Vec<_> = files.collect();
        files.sort();
        let inputs: Vec<Vec<u8>> =
            files.iter().map(|file| std::fs::read(file).expect("an input")).collect();
        let (pg, http) = (server.pg.clone(), server.http.clone());
        tokio::task::spawn_blocking(move || feed_all(door, &inputs, time, &pg, &http))
            .await
            .expect("the server is well");
        assert_eq!(value(&root, "SELECT count(*) FROM f.t WHERE id IS NULL").await, "0", "{name}");
    }
    let metrics = request(&server, "GET", "/metrics", None).1;
    let panics: Vec<&str> = metrics
        .lines()
        .filter(|line| line.starts_with("eddyline_statement_panics_total"))
        .collect();
    assert!(panics.is_empty(), "{panics:?}");
    assert_eq!(server.stop(), Some(0));
}
