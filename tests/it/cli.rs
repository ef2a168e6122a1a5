//! The command line: wrong flags, settings and directories are one clear line and exit code 2.

use crate::harness::{TestServer, program};
use std::process::Output;

fn output(words: &[&str]) -> Output {
    program().args(words).output().expect("the binary runs")
}

fn refused(words: &[&str]) -> String {
    let output = output(words);
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(2), "{words:?}: {text}");
    assert_eq!(text.lines().count(), 1, "{words:?}: {text}");
    text
}

#[test]
fn wrong_flags_and_values() {
    assert!(refused(&["--no-such-flag"]).contains("--no-such-flag"));
    assert!(refused(&["standalone", "--parallelism", "0"]).contains("parallelism"));
    assert!(refused(&["standalone", "--barrier-interval", "soon"]).contains("barrier_interval"));
    assert!(
        refused(&["standalone", "--store-url", "gopher://x", "--data-dir", "/tmp/eddyline-never"])
            .contains("gopher")
    );
    assert!(
        refused(&["standalone", "--config", "/no/such/file.toml"]).contains("/no/such/file.toml")
    );
    assert!(refused(&["ctl", "drain"]).contains("not provided: <NODE>"));
    assert!(refused(&["frobnicate"]).contains("frobnicate"));
    assert!(
        refused(&["ctl", "store", "--json", "frobnicate"])
            .contains("(see eddyline ctl store --help)")
    );
}

#[test]
fn an_unknown_key_in_a_file_or_variable() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("settings.toml");
    std::fs::write(&file, "checkpoint_intervall = \"1s\"\n").expect("written");
    assert!(
        refused(&["standalone", "--config", &file.display().to_string()])
            .contains("checkpoint_intervall")
    );
    let output =
        program().arg("config").env("EDDYLINE_CHEKPOINT_INTERVAL", "1s").output().expect("runs");
    assert_eq!(output.status.code(), Some(0));
    assert!(
        String::from_utf8_lossy(&output.stderr).contains("EDDYLINE_CHEKPOINT_INTERVAL"),
        "{output:?}"
    );
}

#[test]
fn an_error_in_the_settings_file_shows_no_secret() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    for (value, place) in
        [("s3cr3t", "line 2, column 17"), ("\"s3cr3t", "line 2"), ("531337", "root_password")]
    {
        std::fs::write(&file, format!("parallelism = 1\nroot_password = {value}\n"))
            .expect("written");
        let text = refused(&["config", "--config", &file.path().display().to_string()]);
        assert!(text.contains(place) && !text.contains(value.trim_matches('"')), "{text}");
    }
}

#[test]
fn an_error_in_the_settings_file_says_what_is_expected() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    for (line, expected) in [
        ("parallelism = -1", "a whole number that is not negative for key \"parallelism\""),
        ("restore = 2026-03-01T12:00:00Z", "a quoted string for key \"restore\""),
    ] {
        std::fs::write(&file, line).expect("written");
        let text = refused(&["config", "--config", &file.path().display().to_string()]);
        assert!(text.contains(expected), "{text}");
    }
}

#[tokio::test]
async fn a_server_starts_with_the_variables_of_a_kubernetes_pod() {
    let dir = tempfile::tempdir().expect("a directory");
    let variables = [
        ("EDDYLINE_SERVICE_HOST", "127.0.0.1"),
        ("EDDYLINE_PORT", "tcp://127.0.0.1:4566"),
        ("EDDYLINE_ROOT_PASSWORD", "0123456"),
    ];
    let server = TestServer::start_with(dir.path(), &[], &variables);
    let login = |password: &str| {
        output(&[
            "sql",
            "-c",
            "SELECT 1",
            "--url",
            &format!("postgres://root:{password}@{}/dev", server.pg),
        ])
    };
    assert!(login("0123456").status.success());
    assert!(!login("123456").status.success());
}

#[test]
fn version_and_completions() {
    let text = |words: &[&str]| String::from_utf8(output(words).stdout).expect("text");
    assert_eq!(
        text(&["--version"]).trim(),
        format!("eddyline {} ({})", env!("CARGO_PKG_VERSION"), env!("BUILD_COMMIT"))
    );
    let script = text(&["completions", "bash"])
        + "COMP_WORDS=(eddyline ctl tr); COMP_CWORD=2; _eddyline eddyline tr ctl; echo \
           \"${COMPREPLY[@]}\"";
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&file, script).expect("written");
    let completed =
        std::process::Command::new("bash").arg(file.path()).output().expect("bash runs");
    assert_eq!(
        String::from_utf8_lossy(&completed.stdout).trim(),
        "transfer-leader",
        "{completed:?}"
    );
    assert!(refused(&["completions", "cmd"]).contains("cmd"));
}

#[test]
fn the_allocator_options_are_in_the_binary() {
    let output = program()
        .arg("--version")
        .env("_RJEM_MALLOC_CONF", "confirm_conf:true")
        .output()
        .expect("runs");
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(
        text.lines().any(|line| line.contains("global variable malloc_conf")
            && line.contains("dirty_decay_ms:500")),
        "{text}"
    );
}

#[test]
fn config_prints_each_value_with_its_source() {
    let output = program()
        .args(["config", "--parallelism", "3"])
        .env("EDDYLINE_BARRIER_INTERVAL", "50ms")
        .output()
        .expect("runs");
    assert!(output.status.success());
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let line = |key: &str| {
        text.lines()
            .find(|l| l.starts_with(key))
            .unwrap_or_else(|| panic!("{key} in {text}"))
            .to_owned()
    };
    assert!(line("parallelism").contains('3') && line("parallelism").ends_with("# flag"), "{text}");
    assert!(
        line("barrier_interval").contains("50ms")
            && line("barrier_interval").contains("EDDYLINE_BARRIER_INTERVAL"),
        "{text}"
    );
    assert!(line("log").ends_with("# default"), "{text}");
}

#[test]
fn an_unwritable_data_directory() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("a-file");
    std::fs::write(&file, "x").expect("written");
    let text = refused(&[
        "standalone",
        "--pg-listen",
        "127.0.0.1:0",
        "--http-listen",
        "127.0.0.1:0",
        "--data-dir",
        &file.join("data").display().to_string(),
    ]);
    assert!(text.contains("a-file"), "{text}");
}

#[test]
fn a_second_process_on_the_same_directory_is_refused() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start(dir.path());
    let text = refused(&[
        "standalone",
        "--pg-listen",
        "127.0.0.1:0",
        "--http-listen",
        "127.0.0.1:0",
        "--data-dir",
        &dir.path().display().to_string(),
    ]);
    assert!(text.contains("in use"), "{text}");
    assert_eq!(server.stop(), Some(0));
}

#[tokio::test]
async fn the_shell_runs_meta_commands() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start(dir.path());
    let url = format!("postgres://root@{}/dev", server.pg);
    let told = |words: &[&str], typed: &str| {
        let mut child = program()
            .args(words)
            .args(["--url", &url])
            .stdin(std::process::Stdio::piped())
            .stdout(std::process::Stdio::piped())
            .stderr(std::process::Stdio::piped())
            .spawn()
            .expect("the binary runs");
        std::io::Write::write_all(&mut child.stdin.take().expect("piped"), typed.as_bytes())
            .expect("typed");
        let output = child.wait_with_output().expect("it ends");
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        (output.status.success(), text(&output.stdout), text(&output.stderr))
    };
    let typed = "CREATE TABLE orders (id INT PRIMARY KEY, note TEXT);\n\\dt\nSELECT 1 AS\n\\d \
                 orders\none;\n\\timing\nSELECT 2;\n\\q\nnever;\n";
    let (is_well, shown, errors) = told(&["sql"], typed);
    assert!(is_well && errors.is_empty(), "{errors}");
    for part in
        [" public | orders | table | root", " note        | text", " one\n----\n 1\n", "Time: "]
    {
        assert!(shown.contains(part), "{part} in {shown}");
    }
    let (is_well, _, errors) =
        told(&["sql"], "SELECT 1;\nSELECT id,\n  nope FROM orders;\n\\nope\n");
    assert!(
        !is_well
            && errors.contains("LINE 2:   nope FROM orders;\n          ^")
            && errors.contains("Invalid command \\nope"),
        "{errors}"
    );
    let (_, _, notices) = told(
        &["sql"],
        "CREATE TABLE IF NOT EXISTS orders (id INT);\nCREATE SCHEMA IF NOT EXISTS public;\n",
    );
    assert_eq!(
        notices.lines().collect::<Vec<_>>(),
        [
            "NOTICE: relation \"orders\" already exists, skipping",
            "NOTICE: schema \"public\" already exists, skipping"
        ]
    );
    let (is_well, shown, errors) = told(&["ctl", "status", "--json"], "");
    assert!(is_well, "{errors}");
    let tables: Vec<serde_json::Value> =
        shown.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect();
    assert!(
        tables.len() == 3 && tables[1][0]["name"] == "orders" && tables[1][0]["id"].is_number(),
        "{shown}"
    );
    assert_eq!(tables[2][0]["health"], "healthy");
}

#[tokio::test]
async fn a_diagnosis_has_stats_and_no_rows() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start(dir.path());
    let client = server.connect().await;
    std::fs::write(dir.path().join("lines.json"), "{\"id\": 1}\n{\"id\": \"private\"}\n")
        .expect("written");
    let path = dir.path().join("*.json");
    let table = format!(
        "CREATE TABLE t (id INT) WITH (connector = 'file', path = '{}') FORMAT PLAIN ENCODE NDJSON",
        path.display()
    );
    crate::harness::run(&client, &table).await;
    crate::harness::until(&client, "SELECT count(*) FROM eddy_catalog.errors", |rows| {
        rows == [["1"]]
    })
    .await;
    let file = dir.path().join("told.json").display().to_string();
    let output = output(&[
        "ctl",
        "diagnose",
        &file,
        "--url",
        &format!("postgres://root@{}/dev", server.pg),
        "--http",
        &server.http,
    ]);
    assert_eq!(String::from_utf8_lossy(&output.stdout).trim(), file, "{output:?}");
    let told = std::fs::read_to_string(&file).expect("written");
    assert!(!told.contains("private"), "{told}");
    let told: serde_json::Value = serde_json::from_str(&told).expect("JSON");
    assert_eq!(
        (&told["tables"]["jobs"][0]["name"], &told["tables"]["errors"][0]["payload"]),
        (&"t".into(), &"left out".into())
    );
    assert!(
        told["metrics"].as_str().expect("text").contains("eddyline_build_info"),
        "{}",
        told["metrics"]
    );
}

#[test]
fn only_an_unoptimised_build_says_so_and_only_once() {
    let notices = |words: &[&str]| {
        let output = output(words);
        assert!(output.status.success(), "{output:?}");
        String::from_utf8_lossy(&output.stderr)
            .lines()
            .filter(|line| line.contains("unoptimised") && line.contains("--release"))
            .count()
    };
    let expected = usize::from(cfg!(unoptimised));
    assert_eq!(
        notices(&[
            "demo",
            "--seconds",
            "1",
            "--pg-listen",
            "127.0.0.1:0",
            "--http-listen",
            "127.0.0.1:0"
        ]),
        expected
    );
    assert_eq!(notices(&["bench", "nexmark", "--queries", "q0,q1", "--events", "1000"]), expected);
    assert_eq!(notices(&["config"]), 0);
}

#[test]
fn the_demo_takes_a_directory() {
    let dir = tempfile::tempdir().expect("a directory");
    let data = dir.path().join("data").display().to_string();
    for _ in 0..2 {
        let output = output(&[
            "demo",
            "--seconds",
            "1",
            "--data-dir",
            &data,
            "--pg-listen",
            "127.0.0.1:0",
            "--http-listen",
            "127.0.0.1:0",
        ]);
        assert!(output.status.success(), "{output:?}");
        assert!(
            dir.path().join("data").join("store").exists()
                || std::fs::read_dir(&data).expect("it is there").count() > 0
        );
    }
}
