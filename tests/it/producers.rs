//! Runs `tests/producers`, whose bytes come from PyArrow, fastavro, Confluent's serializers and Debezium.

use crate::broker::{self, python};
use crate::harness::{program, shared};
use std::path::Path;
use std::process::Command;

pub const PACKAGES: [&str; 16] = [
    "alembic==1.20.1",
    "asyncpg==0.32.0",
    "backports.zstd==1.9.0; python_version < '3.14'",
    "confluent-kafka[avro,json,protobuf]==2.16.2",
    "cramjam==2.15.0",
    "Django==5.2.20",
    "fastavro==1.14.0",
    "grpcio-tools==1.86.0",
    "psycopg[binary]==3.3.10",
    "pyarrow==27.0.0",
    "PyMySQL[rsa]==1.2.4",
    "pytest==9.2.0",
    "requests==2.34.2",
    "SQLAlchemy==2.1.10",
    "standardwebhooks==1.4.2",
    "zstandard==0.26.0",
];

/// Runs a file of another folder of `tests` that uses these servers.
pub fn run_pytest(file: &str, variables: &[(&str, &str)]) {
    let variables: Vec<(&str, &Path)> = variables.iter().map(|(name, value)| (*name, Path::new(value))).collect();
    pytest_in("tests", &python("producers", &PACKAGES), file, &variables);
}

fn pytest(home: &Path, file: &str, variables: &[(&str, &Path)]) {
    pytest_in("tests/producers", home, file, variables);
}

pub fn pytest_in(folder: &str, home: &Path, file: &str, variables: &[(&str, &Path)]) {
    let mut command = Command::new(home.join("bin/python"));
    command.args(["-B", "-m", "pytest", "-q", "--tb=short", "-p", "no:cacheprovider", file]);
    command.current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join(folder));
    for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("EDDYLINE_")) {
        command.env_remove(name);
    }
    command.env("TESTED_PROGRAM", program().get_program()).env("TESTED_BROKER", broker::program()).envs(variables.iter().copied());
    let output = command.output().expect("Python runs");
    assert!(output.status.success(), "{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
}

#[test]
fn every_type_through_every_way_in_equals_insert() {
    pytest(&python("producers", &PACKAGES), "test_matrix.py", &[]);
}

#[test]
fn messages_of_confluents_serializers_are_read() {
    pytest(&python("producers", &PACKAGES), "test_kafka.py", &[]);
}

#[test]
fn kafka_works_over_tls_and_sasl() {
    pytest(&python("producers", &PACKAGES), "test_kafka_security.py", &[]);
}

#[test]
fn saved_files_give_the_clean_files_rows() {
    pytest(&python("producers", &PACKAGES), "test_files.py", &[]);
}

#[test]
fn outside_readers_read_what_sinks_write() {
    pytest(&python("producers", &PACKAGES), "test_sinks.py", &[]);
}

#[test]
#[ignore = "needs ../shared"]
fn public_test_files_are_read_right() {
    pytest(&python("producers", &PACKAGES), "test_shared.py", &[("SHARED", &shared(""))]);
}

/// Needs the Debian packages `default-jdk-headless` and `postgresql`.
#[test]
#[ignore = "nightly"]
fn a_table_fed_by_debezium_equals_its_source() {
    pytest(&python("debezium", &[&PACKAGES[..], &["pydbzengine==3.6.3.0"]].concat()), "test_debezium.py", &[]);
}
