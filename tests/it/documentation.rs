//! The statements of the documentation: each is one that the server takes, whether or not what it connects to is there.

use crate::harness::{Server, run, tell};
use std::collections::BTreeSet;
use std::path::Path;

/// What the pages speak of without making it.
const SET_UP: &str = "CREATE SCHEMA sales; CREATE TABLE sales.t (k INT); CREATE TABLE readings (device TEXT, temperature INT) APPEND ONLY; \
     CREATE MATERIALIZED VIEW sums_by_city AS SELECT device AS city, sum(temperature) AS s FROM readings GROUP BY device; \
     CREATE SECRET github AS 'x'; CREATE SECRET alerts AS 'x'";
/// The same for pages that do not make it themselves.
const ORDERS: &str =
    "CREATE TABLE orders (id INT PRIMARY KEY, total INT); CREATE MATERIALIZED VIEW totals AS SELECT sum(total) AS t FROM orders";

fn statements(page: &str) -> Vec<String> {
    let text = std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(page)).expect(page);
    let blocks = text.split("```sql\n").skip(1).filter_map(|rest| rest.split("```").next()).map(str::to_owned);
    // No statement there has a semicolon inside.
    let all: Vec<String> = blocks.flat_map(|block| block.split(';').map(|s| s.trim().to_owned()).collect::<Vec<_>>()).collect();
    all.into_iter().filter(|s| s.lines().any(|line| !line.trim().is_empty() && !line.trim().starts_with("--"))).collect()
}

/// Every page with statements or commands, and what it speaks of.
const PAGES: [(&str, &str); 15] = [
    ("docs/concepts.md", ""),
    ("docs/connectors.md", ""),
    ("docs/console.md", ""),
    ("docs/feeds.md", ""),
    ("docs/models.md", ""),
    ("docs/moving.md", ""),
    ("docs/operations.md", ""),
    ("docs/rest.md", ORDERS),
    ("docs/security.md", ORDERS),
    ("docs/sql.md", ORDERS),
    ("docs/start.md", ""),
    ("docs/storage.md", ""),
    ("docs/time.md", ""),
    ("docs/troubleshooting.md", ""),
    ("README.md", ""),
];

#[test]
fn no_page_is_left_out() {
    for page in std::fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("docs")).expect("a folder") {
        let page = page.expect("a file").path();
        if page.extension().is_none_or(|e| e != "md") {
            continue;
        }
        let (text, name) = (std::fs::read_to_string(&page).expect("text"), format!("docs/{}", page.file_name().expect("named").display()));
        let is_run = PAGES.iter().any(|(known, _)| *known == name);
        // Certificates of a cluster are made there, with a program that is not ours. `tests/databases` runs its own page.
        assert!(
            is_run
                || ["docs/cluster.md", "docs/databases.md"].contains(&name.as_str())
                || !text.contains("```sql") && !text.contains("```sh"),
            "{name}"
        );
    }
}

/// Commands of the pages, in a shell: `eddyline` is the program, and the server answers where they say. What does not end, or is for another place, is marked as `console`.
#[tokio::test]
async fn every_command_works() {
    let mut count = 0;
    for (page, set_up) in PAGES.into_iter().filter(|(page, _)| *page != "README.md") {
        let text = std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(page)).expect(page);
        let blocks: Vec<&str> = text.split("```sh\n").skip(1).filter_map(|rest| rest.split("```").next()).collect();
        if blocks.is_empty() {
            continue;
        }
        let dir = tempfile::tempdir().expect("a directory");
        let server = Server::start(&dir.path().join("data"));
        let client = server.connect().await;
        run(&client, set_up).await;
        for statement in statements(page) {
            // Some need what is not there; they have a test of their own.
            let _ = client.simple_query(&statement).await;
        }
        std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_eddyline"), dir.path().join("eddyline")).expect("linked");
        for block in blocks {
            // A feed does not end by itself.
            let block = block.replace("127.0.0.1:4567", &server.http).replace("curl -N", "follow");
            let script = format!("PATH=\"$PWD:$PATH\"; set -e; follow() {{ timeout 2 curl -fsSN \"$@\" || [ $? = 124 ]; }}\n{block}");
            let mut shell = std::process::Command::new("bash");
            shell.args(["-c", &script]).current_dir(dir.path()).env("EDDYLINE_URL", format!("postgres://root@{}/dev", server.pg));
            let output = shell.output().expect("bash runs");
            let told = String::from_utf8_lossy(&output.stderr);
            assert!(output.status.success(), "{page}: {block}\n{}{told}", String::from_utf8_lossy(&output.stdout));
            count += 1;
        }
    }
    assert!(count > 7, "{count}");
}

#[tokio::test]
async fn every_statement_is_taken() {
    let mut count = 0;
    for (page, set_up) in PAGES.into_iter().filter(|(page, _)| !statements(page).is_empty()) {
        let dir = tempfile::tempdir().expect("a directory");
        let server = Server::start_with(dir.path(), &["--time-travel-retention", "1h"], &[]);
        let client = server.connect().await;
        run(&client, SET_UP).await;
        run(&client, set_up).await;
        let all = statements(page);
        count += all.len();
        // Some speak of what comes further down, so only the second time counts.
        let mut unreachable = BTreeSet::new();
        for statement in &all {
            let error = client.simple_query(statement).await.err();
            if error.as_ref().and_then(|e| e.code()).is_some_and(|code| code.code().starts_with("08")) {
                unreachable.extend(statement.split_whitespace().nth(2).map(str::to_owned));
            }
        }
        for statement in &all {
            let Err(error) = client.simple_query(statement).await else { continue };
            let code = error.code().map_or("", |code| code.code()).to_owned();
            // 72000: a moment before the table was there.
            let is_there = ["42P07", "42710", "42P03", "72000"].contains(&code.as_str());
            let names_unreachable = code == "42P01" && unreachable.iter().any(|name| tell(&error).contains(&format!("\"{name}\"")));
            assert!(is_there || code.starts_with("08") || names_unreachable, "{page}: {statement}\n{}", tell(&error));
        }
    }
    assert!(count > 25, "{count}");
}
