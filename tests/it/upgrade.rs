//! Data directories of earlier versions open, give the same answers and accept new writes.
//!
//! `tests/upgrade/data` was written by the version of 2026-12-17 with `setup.sql` beside it and a
//! kill -9; `answers.txt` is what PostgreSQL gives for the same statements. The other folders hold
//! one directory per release or codec version, written the same way; their `expected.txt` answers
//! their `check.sql`. When the format of anything stored changes, add a directory of the version
//! before; never write these again.

use crate::harness::{TestServer, refused, rows, run, standalone, until, value};
use std::path::{Path, PathBuf};

const VIEWS: [&str; 11] = [
    "groups", "joined", "ranked", "listed", "texts", "numbers", "times", "arrays", "without",
    "top", "counted",
];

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

    let server = TestServer::start(dir.path());
    let client = server.connect().await;
    let mut answers = String::new();
    for view in ["a", "e", "named"].iter().chain(&VIEWS) {
        answers += &format!("-- {view}\n");
        let mut lines: Vec<String> = rows(&client, &format!("SELECT * FROM \"{view}\""))
            .await
            .iter()
            .map(|r| r.join("|"))
            .collect();
        lines.sort();
        lines.iter().for_each(|line| answers += &format!("{line}\n"));
    }
    for (now, before) in answers.lines().zip(expected.lines()) {
        assert_eq!(now, before);
    }
    assert_eq!(answers.lines().count(), expected.lines().count());

    run(
        &client,
        "INSERT INTO a SELECT id + 200, t, n, d, ts, tz, b, f, i, l FROM a WHERE id <= 50",
    )
    .await;
    run(
        &client,
        "UPDATE a SET n = n + 1, t = t || 'z' WHERE id % 10 = 0; DELETE FROM a WHERE id % 17 = 0",
    )
    .await;
    run(&client, "INSERT INTO e SELECT g, 'w' FROM generate_series(1, 30) g; FLUSH").await;
    for view in VIEWS {
        assert!(value(&client, &format!("SELECT count(*) FROM \"{view}\"")).await != "0");
        assert_eq!(
            rows(&client, &format!("VERIFY MATERIALIZED VIEW \"{view}\"")).await,
            Vec::<Vec<String>>::new(),
            "{view}"
        );
    }
    server.kill_hard();

    // What this version has written over it is read again, too.
    let server = TestServer::start(dir.path());
    let client = server.connect().await;
    assert_eq!(value(&client, "SELECT count(*) FROM a").await, "236");
    run(&client, "DROP SINK nowhere; DROP MATERIALIZED VIEW groups").await;
}

fn golden(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/upgrade").join(path)
}

fn copy_of(path: &str) -> tempfile::TempDir {
    let dir = tempfile::tempdir().expect("a folder");
    copy(&golden(path), dir.path());
    dir
}

/// Runs a suite's `check.sql` and compares the output as `psql -qAt` prints it.
async fn check(server: &TestServer, suite: &str, release: &str) {
    let read = |file: &str| {
        std::fs::read_to_string(golden(suite).join(file)).expect("a file of the suite")
    };
    let (client, mut output) = (server.connect().await, String::new());
    // Until its reader has reported, a captured table shows as waiting for its snapshot.
    until(&client, "SELECT name FROM eddy_catalog.cdc_sources WHERE position IS NULL", |rows| {
        rows.is_empty()
    })
    .await;
    for sql in read("check.sql").lines().chain(["VERIFY STORE"]) {
        output.extend(
            rows(&client, sql).await.iter().map(|row| row.join("|").replace("NULL", "") + "\n"),
        );
    }
    assert_eq!(output, read("expected.txt"), "{release}");
    until(&client, "SELECT DISTINCT status FROM eddy_catalog.jobs", |rows| rows == [["running"]])
        .await;
}

#[tokio::test]
async fn the_data_of_every_release_opens_and_its_views_follow_new_writes() {
    for release in ["7d7718c", "b363a0d", "codec-11", "cabf067", "meta-log-2", "027af10"] {
        let dir = copy_of(&format!("releases/{release}"));
        check(&TestServer::start(dir.path()), "releases", release).await;
        let server = TestServer::start(dir.path());
        let client = server.connect().await;
        run(&client, "VACUUM FULL").await;
        assert_eq!(
            rows(&client, "SELECT count(*), sum(free) FROM sales").await,
            [["3", "4.25"]],
            "{release}"
        );
    }
}

/// Constraints, watermarks, history, temporal joins and vector indexes. The expected answers are
/// the release's own.
#[tokio::test]
async fn the_features_of_release_cabf067_keep_their_state() {
    let dir = copy_of("features/cabf067");
    check(&TestServer::start(dir.path()), "features", "cabf067").await;
}

#[tokio::test]
async fn declared_types_and_the_zone_of_a_view_are_stored() {
    let dir = copy_of("types/codec-12");
    check(&TestServer::start(dir.path()), "types", "codec-12").await;
}

#[tokio::test]
async fn watermarks_open_windows_and_timers_are_stored() {
    let dir = copy_of("time/codec-13");
    check(&TestServer::start(dir.path()), "time", "codec-13").await;
}

#[tokio::test]
async fn cdc_tables_and_their_positions_are_stored() {
    let dir = copy_of("capture/codec-14");
    check(&TestServer::start(dir.path()), "capture", "codec-14").await;
    let dir = copy_of("migrations/codec-19");
    check(&TestServer::start(dir.path()), "migrations", "codec-19").await;
}

#[tokio::test]
async fn constraints_and_databases_are_stored_and_an_open_transaction_is_not() {
    let dir = copy_of("constraints/codec-15");
    check(&TestServer::start(dir.path()), "constraints", "codec-15").await;
}

#[tokio::test]
async fn packed_blocks_index_joins_and_shared_values_are_stored() {
    let dir = copy_of("sharing/codec-16");
    check(&TestServer::start(dir.path()), "sharing", "codec-16").await;
}

#[tokio::test]
async fn wide_columns_and_automatic_backups_are_stored() {
    let dir = copy_of("storage/codec-18");
    check(&TestServer::start(dir.path()), "storage", "codec-18").await;
    let dir = copy_of("storage/codec-18");
    std::fs::remove_dir_all(dir.path().join("meta")).expect("the meta log");
    check(
        &TestServer::start_with(dir.path(), &["--restore", "latest"], &[]),
        "storage",
        "codec-18",
    )
    .await;
}

#[tokio::test]
async fn bound_names_and_replacements_are_stored() {
    let dir = copy_of("changes/codec-19");
    check(&TestServer::start(dir.path()), "changes", "codec-19").await;
}

#[tokio::test]
async fn types_that_share_their_storage_are_stored() {
    let dir = copy_of("declarations/codec-20");
    check(&TestServer::start(dir.path()), "declarations", "codec-20").await;
}

#[tokio::test]
async fn stored_strings_of_every_layout_are_text() {
    let dir = copy_of("data");
    let server = TestServer::start(dir.path());
    assert_eq!(
        rows(&server.connect().await, "SELECT DISTINCT pg_typeof(s) FROM listed").await,
        [["text"]]
    );
    assert_eq!(
        rows(
            &server.connect().await,
            "SELECT count(*) FROM information_schema.columns WHERE data_type = 'json'"
        )
        .await,
        [["0"]]
    );
}

/// The plans of codec 20 keep their own arithmetic and JSON functions.
#[tokio::test]
async fn numbers_and_documents_are_stored() {
    for (suite, release) in
        [("fixed-scale", "codec-20"), ("extended-types", "codec-21"), ("domains", "codec-22")]
    {
        let dir = copy_of(&format!("{suite}/{release}"));
        check(&TestServer::start(dir.path()), suite, release).await;
    }
}

#[tokio::test]
async fn distributions_and_zone_maps_are_stored() {
    let dir = copy_of("distribution/codec-23");
    check(&TestServer::start(dir.path()), "distribution", "codec-23").await;
}

#[tokio::test]
async fn text_search_values_and_gin_indexes_are_stored() {
    let dir = copy_of("text-search/codec-24");
    check(&TestServer::start(dir.path()), "text-search", "codec-24").await;
}

#[tokio::test]
async fn stored_expressions_keep_the_objects_that_they_name() {
    for release in ["027af10", "codec-27"] {
        let dir = copy_of(&format!("references/{release}"));
        check(&TestServer::start(dir.path()), "references", release).await;
    }
}

#[tokio::test]
async fn a_type_without_its_schema_stays_the_one_that_was_meant() {
    let dir = copy_of("type-names/027af10");
    let server = TestServer::start(dir.path());
    let recorded = "SELECT 1 FROM pg_depend WHERE refobjid = 'lib.level'::regtype";
    until(&server.connect().await, recorded, |rows| rows.len() == 2).await;
    check(&server, "type-names", "027af10").await;
}

#[tokio::test]
async fn functions_their_results_and_half_vectors_are_stored() {
    for release in ["codec-25", "codec-26"] {
        let dir = copy_of(&format!("functions/{release}"));
        check(&TestServer::start(dir.path()), "functions", release).await;
    }
}

#[tokio::test]
async fn vector_indexes_embeddings_and_histories_are_stored() {
    let dir = copy_of("models/codec-16");
    check(&TestServer::start(dir.path()), "models", "codec-16").await;
}

#[tokio::test]
async fn databases_keep_their_privileges_and_cursors_their_positions() {
    // Codec 16 stored a cursor's position only between commits.
    for (release, unread) in [("codec-16", 2), ("codec-17", 1)] {
        let dir = copy_of(&format!("privileges/{release}"));
        let server = TestServer::start(dir.path());
        check(&server, "privileges", release).await;
        let client = server.connect().await;
        run(&client, "DECLARE reader SUBSCRIPTION CURSOR FOR changes SINCE last").await;
        assert_eq!(rows(&client, "FETCH 10 FROM reader").await.len(), unread, "{release}");
        let app = crate::privileges::connect_to(&server, "root", "app").await.expect("connects");
        run(&app, "CREATE TABLE later (k int)").await;
        assert_eq!(
            value(&app, "SELECT has_table_privilege('ann', 'later', 'SELECT')").await,
            "t",
            "{release}"
        );
    }
}

#[tokio::test]
async fn the_backups_of_every_release_restore() {
    for release in ["b363a0d-backup", "codec-11"] {
        let dir = tempfile::tempdir().expect("a folder");
        copy(&golden(&format!("releases/{release}/store")), &dir.path().join("store"));
        check(
            &TestServer::start_with(dir.path(), &["--restore", "golden"], &[]),
            "releases",
            release,
        )
        .await;
    }
}

/// NUMERIC keys, misread defaults, views over views, and sources that were killed after three of
/// their eight rows.
#[tokio::test]
async fn an_upgrade_keeps_offsets_and_repairs_defaults() {
    for release in ["7d7718c", "b363a0d"] {
        let dir = copy_of(&format!("views/{release}"));
        let server = TestServer::start(dir.path());
        let client = server.connect().await;
        until(&client, "SELECT sum(kinds), (SELECT count(*) FROM loaded) FROM sums", |rows| {
            rows == [["8", "8"]]
        })
        .await;
        check(&server, "views", release).await;
        assert_eq!(
            refused(&client, "INSERT INTO users (id, admin) VALUES (3, NULL)").await.0,
            "23502"
        );
    }
}

#[tokio::test]
async fn a_migration_survives_a_crash_at_each_of_its_log_writes() {
    let crashes = (2..=10).map(async |write| {
        let dir = copy_of("releases/7d7718c");
        let mut command = standalone(dir.path());
        command
            .args(["--log", "off"])
            .env("EDDYLINE_FAILPOINTS", format!("meta.before_write=exit({write})"));
        assert!(!command.status().expect("the binary starts").success());
        check(&TestServer::start(dir.path()), "releases", &format!("crash at write {write}")).await;
    });
    futures::future::join_all(crashes).await;
}

#[tokio::test]
async fn a_file_of_a_newer_release_is_not_called_damaged() {
    let dir = copy_of("releases/codec-11");
    for file in std::fs::read_dir(dir.path().join("store/sst")).expect("files").flatten() {
        let mut bytes = std::fs::read(file.path()).expect("read");
        let version = bytes.len() - 12;
        bytes[version] += 100;
        std::fs::write(file.path(), bytes).expect("written");
    }
    let server = TestServer::start(dir.path());
    let message = refused(&server.connect().await, "SELECT * FROM shops").await.1;
    assert!(message.contains("newer release") && !message.contains("damaged"), "{message}");
}
