//! The tutorial of the README, verbatim.

use crate::harness::{TestServer, rows, run, until};

/// The statements between the README's first `sql` fence and its end.
fn readme_statements() -> Vec<String> {
    let readme = include_str!("../../README.md");
    let sql = readme
        .split("```sql")
        .nth(1)
        .and_then(|rest| rest.split("```").next())
        .expect("the README has a tutorial");
    sql.split(';').map(str::trim).filter(|s| !s.is_empty()).map(str::to_owned).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn counts_grow_and_survive_a_restart() {
    let statements = readme_statements();
    let [source, view, select] = statements.as_slice() else {
        panic!("three statements, not {statements:?}")
    };
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start(dir.path());
    let client = server.connect().await;
    run(&client, source).await;
    run(&client, view).await;
    let seen = rows(
        &client,
        "SELECT count(*) > 0, max(last_seen) > now() - INTERVAL '10 seconds' FROM \
         user_visit_counts",
    )
    .await;
    assert_eq!(seen, [["t", "t"]], "the view has rows from the beginning, and they are of now");
    let visits =
        |rows: &[Vec<String>]| rows.first().map_or(0, |r| r[1].parse::<i64>().expect("a count"));
    let first = rows(&client, select).await;
    assert_eq!(first.len(), 5);
    let second = until(&client, select, |r| visits(r) > visits(&first)).await;
    run(&client, "FLUSH").await;
    let durable = rows(&client, select).await;
    assert!(visits(&durable) >= visits(&second));
    server.kill_hard();

    let server = TestServer::start(dir.path());
    let client = server.connect().await;
    let after = rows(&client, select).await;
    assert!(visits(&after) >= visits(&durable), "{after:?} after {durable:?}");
    until(&client, select, |r| visits(r) > visits(&after)).await;
    assert_eq!(server.stop(), Some(0));
}
