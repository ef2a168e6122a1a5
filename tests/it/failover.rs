//! Nodes that are killed or restarted under load.

use crate::harness::cluster::{NodeProcess, TestCluster, connect};
use crate::harness::{free_address, nightly, program, rows, run, run_with_retries, value};
use rand::RngExt;
use std::cell::Cell;
use std::time::{Duration, Instant};
use tokio::time::sleep;
use tokio_postgres::Client;

const SCHEMA: &str = "CREATE TABLE t (id bigint PRIMARY KEY, g int);
    CREATE MATERIALIZED VIEW groups AS SELECT g, count(*) AS n FROM t GROUP BY g;
    CREATE MATERIALIZED VIEW total AS SELECT sum(n) AS n FROM groups";

/// Writers that insert without a break.
#[derive(Default)]
struct Load {
    rows: Cell<u64>,
    longest_write: Cell<Duration>,
    is_over: Cell<bool>,
}

impl Load {
    async fn write(&self, client: &Client) {
        while !self.is_over.get() {
            let id = self.rows.replace(self.rows.get() + 1);
            self.timed(client, &format!("INSERT INTO t VALUES ({id}, {})", id % 100)).await;
        }
    }

    async fn timed(&self, client: &Client, sql: &str) {
        let start = Instant::now();
        run_with_retries(client, sql).await;
        self.longest_write.set(self.longest_write.get().max(start.elapsed()));
    }

    async fn progress(&self) {
        let wanted = self.rows.get() + 20;
        while self.rows.get() < wanted {
            sleep(Duration::from_millis(10)).await;
        }
    }

    async fn check(&self, client: &Client) {
        assert_eq!(value(client, "SELECT count(*) FROM t").await, self.rows.get().to_string());
        assert_eq!(value(client, "SELECT n FROM total").await, self.rows.get().to_string());
        assert_eq!(rows(client, "VERIFY STORE").await, Vec::<Vec<String>>::new());
    }
}

async fn ready(child: std::process::Child) -> NodeProcess {
    tokio::task::spawn_blocking(move || TestCluster::await_ready(child))
        .await
        .expect("the node starts")
}

/// Prints the longest write after each kill.
#[tokio::test]
async fn no_row_is_lost_when_compute_nodes_are_killed() {
    let dir = tempfile::tempdir().expect("a directory");
    let cluster = TestCluster::new(dir.path(), 3);
    let _others = (cluster.start_metas(), cluster.start("compactor", "compactor"));
    let addresses = [(); 3].map(|()| free_address());
    let start = |n: usize| {
        ready(cluster.spawn_command(
            program(),
            &format!("compute-{n}"),
            "compute",
            &addresses[n],
            &[],
        ))
    };
    let mut computes = [start(0).await, start(1).await, start(2).await];
    let frontend = cluster.start("frontend", "frontend");
    let clients = futures::future::join_all((0..4).map(|_| connect(&frontend))).await;
    run(&clients[0], SCHEMA).await;
    let rare = connect(&frontend).await;
    run(&rare, "CREATE TABLE idle (id int PRIMARY KEY)").await;
    let (load, mut pauses, mut random) =
        (Load::default(), Vec::new(), eddyline_env::random::seeded(39));
    let kills = async {
        for kill in 0..if nightly() { 50 } else { 2 } {
            let victim = random.random_range(0..3);
            computes[victim]
                .child
                .kill()
                .and_then(|()| computes[victim].child.wait())
                .expect("killed");
            if kill % 8 == 7 {
                // This table has had no commit during the last kills.
                load.timed(&rare, &format!("INSERT INTO idle VALUES ({kill})")).await;
            }
            sleep(Duration::from_millis(random.random_range(0..1000))).await;
            computes[victim] = start(victim).await;
            // Most kills come after shards have moved back, some while they move.
            sleep(Duration::from_millis(random.random_range(500..4000))).await;
            load.progress().await;
            pauses.push(load.longest_write.take().as_millis());
        }
        load.is_over.set(true);
    };
    tokio::join!(futures::future::join_all(clients.iter().map(|client| load.write(client))), kills);
    load.check(&clients[0]).await;
    pauses.sort_unstable();
    println!("{} rows; write pauses in ms: {pauses:?}", load.rows.get());
}

#[tokio::test]
async fn a_rolling_restart_loses_no_row() {
    let orders = [[0, 1, 2, 3, 4], [4, 2, 3, 1, 0]];
    for order in orders.into_iter().take(if nightly() { 2 } else { 1 }) {
        let dir = tempfile::tempdir().expect("a directory");
        let cluster = TestCluster::new(dir.path(), 3);
        let roles = ["meta", "meta", "meta", "compute,compactor", "compute,compactor", "frontend"];
        let addresses = [cluster.meta.clone(), (0..3).map(|_| free_address()).collect()].concat();
        let start = |n: usize| {
            ready(cluster.spawn_command(program(), &n.to_string(), roles[n], &addresses[n], &[]))
        };
        let mut nodes = futures::future::join_all((0..6).map(start)).await;
        let (client, load) = (connect(&nodes[5]).await, Load::default());
        run(&client, SCHEMA).await;
        let mut restart = async |n: usize| {
            nodes[n].child.kill().and_then(|()| nodes[n].child.wait()).expect("killed");
            nodes[n] = start(n).await;
        };
        let restarts = async {
            for n in order {
                restart(n).await;
                load.progress().await;
                run_with_retries(
                    &client,
                    &format!(
                        "CREATE MATERIALIZED VIEW IF NOT EXISTS v{n} AS SELECT max(id) FROM t"
                    ),
                )
                .await;
            }
            load.is_over.set(true);
        };
        tokio::join!(load.write(&client), restarts);
        load.check(&client).await;
        restart(5).await;
        let client = connect(&nodes[5]).await;
        run_with_retries(&client, "INSERT INTO t VALUES (0, 0)").await;
        load.check(&client).await;
        sleep(Duration::from_secs(2)).await;
        run(&client, "ALTER SYSTEM BACKUP").await;
        let objects =
            eddyline_objects::ObjectStorage::open(&dir.path().join("store").display().to_string())
                .expect("the store");
        let state =
            eddyline_store::backup::read(&objects, "latest").await.expect("the backup").0.state;
        let state: eddyline_raft_meta::state::MetaState =
            eddyline_protocol::codec::decode(&state).expect("the meta state");
        assert_eq!(
            state.codec,
            eddyline_protocol::codec::VERSION,
            "the current codec version is enabled"
        );
    }
}
