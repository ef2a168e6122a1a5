//! A data directory that an earlier version wrote opens, answers the same, and goes on.
//!
//! `tests/upgrade/data` was written by the version of 2026-12-17 with `setup.sql` beside it and a kill -9; `answers.txt` is what PostgreSQL gives for the same statements.
//! When the format of anything stored changes, add a directory of the version before; never write these again.

use crate::harness::{Server, rows, run, value};
use std::path::{Path, PathBuf};

const VIEWS: [&str; 11] = ["groups", "joined", "ranked", "listed", "texts", "numbers", "times", "arrays", "without", "top", "counted"];

pub fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).expect("a folder");
    for entry in std::fs::read_dir(from).expect("the stored directory") {
        let (path, name) = entry.map(|e| (e.path(), e.file_name())).expect("an entry");
        if path.is_dir() {
            copy(&path, &to.join(name));
        } else {
            std::fs::copy(&path, to.join(name)).expect("copied");
        }
    }
}

#[tokio::test]
async fn upgrade_from_an_older_version() {
    let stored = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/upgrade");
    let expected = std::fs::read_to_string(stored.join("answers.txt")).expect("the answers");
    let dir = tempfile::tempdir().expect("a folder");
    copy(&stored.join("data"), dir.path());

    let server = Server::start(dir.path());
    let client = server.connect().await;
    let mut answers = String::new();
    for view in ["a", "e", "named"].iter().chain(&VIEWS) {
        answers += &format!("-- {view}\n");
        let mut lines: Vec<String> = rows(&client, &format!("SELECT * FROM \"{view}\"")).await.iter().map(|r| r.join("|")).collect();
        lines.sort();
        lines.iter().for_each(|line| answers += &format!("{line}\n"));
    }
    if std::env::var_os("BLESS").is_some() {
        return std::fs::write(stored.join("answers.txt"), answers).expect("written");
    }
    for (now, before) in answers.lines().zip(expected.lines()) {
        assert_eq!(now, before);
    }
    assert_eq!(answers.lines().count(), expected.lines().count());

    run(&client, "INSERT INTO a SELECT id + 200, t, n, d, ts, tz, b, f, i, l FROM a WHERE id <= 50").await;
    run(&client, "UPDATE a SET n = n + 1, t = t || 'z' WHERE id % 10 = 0; DELETE FROM a WHERE id % 17 = 0").await;
    run(&client, "INSERT INTO e SELECT g, 'w' FROM generate_series(1, 30) g; FLUSH").await;
    for view in VIEWS {
        assert!(value(&client, &format!("SELECT count(*) FROM \"{view}\"")).await != "0");
        assert_eq!(rows(&client, &format!("VERIFY MATERIALIZED VIEW \"{view}\"")).await, Vec::<Vec<String>>::new(), "{view}");
    }
    server.kill_hard();

    // What this version has written over it is read again, too.
    let server = Server::start(dir.path());
    let client = server.connect().await;
    assert_eq!(value(&client, "SELECT count(*) FROM a").await, "236");
    run(&client, "DROP SINK nowhere; DROP MATERIALIZED VIEW groups").await;
}
