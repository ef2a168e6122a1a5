//! A real PostgreSQL, the reference for what SQL means.
//!
//! `EDDYLINE_POSTGRES='host=... user=...'` names a running server. Otherwise one is started in a
//! temporary directory, with the programs in `TESTED_POSTGRES`, those of the machine, or those of
//! conda-forge.

use super::installs::{install_in, succeeds};
use super::{TIMEOUT, error_text, nightly};
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use tokio_postgres::{Client, NoTls};

/// The version that gave the recorded answers.
const PACKAGE: &str = "postgresql=15";
/// The user and group ID to run as in place of root, which PostgreSQL refuses.
const NOBODY: u32 = 65_534;

pub struct PostgresServer {
    /// The connection string.
    pub parameters: String,
    running: Option<(Child, tempfile::TempDir)>,
}

fn installed_initdb() -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    if let Some(found) =
        std::env::split_paths(&path).find_map(|folder| folder.join("initdb").canonicalize().ok())
    {
        return Some(found);
    }
    let versions = std::fs::read_dir("/usr/lib/postgresql").ok()?;
    versions
        .flatten()
        .map(|version| version.path().join("bin/initdb"))
        .filter(|program| program.is_file())
        .max()
}

/// The directory with `initdb` and `postgres`.
fn programs() -> PathBuf {
    if let Some(given) = std::env::var_os("TESTED_POSTGRES") {
        return given.into();
    }
    if let Some(initdb) = installed_initdb() {
        return initdb.parent().expect("a directory").to_owned();
    }
    // The build directory may be unreadable for `NOBODY`.
    let home = install_in(
        &std::env::temp_dir(),
        "eddyline-test-reference",
        PACKAGE,
        "PostgreSQL or micromamba on the PATH",
        |home| {
            succeeds(
                Command::new("micromamba")
                    .args(["create", "-y", "--always-copy", "-c", "conda-forge", PACKAGE, "-p"])
                    .arg(home),
            )
        },
    );
    home.join("bin")
}

impl PostgresServer {
    /// A second reference for tests that have one of their own: in nightly runs, and with
    /// `EDDYLINE_POSTGRES`.
    pub async fn start_if_requested() -> Option<PostgresServer> {
        if nightly() || std::env::var_os("EDDYLINE_POSTGRES").is_some() {
            Some(Self::start().await)
        } else {
            None
        }
    }

    /// Panics if PostgreSQL can be neither found nor installed.
    pub async fn start() -> PostgresServer {
        if let Ok(parameters) = std::env::var("EDDYLINE_POSTGRES") {
            return PostgresServer { parameters, running: None };
        }
        let programs = programs();
        let dir = tempfile::tempdir().expect("a directory");
        let is_root = dir.path().metadata().expect("the directory exists").uid() == 0;
        if is_root {
            std::os::unix::fs::chown(dir.path(), Some(NOBODY), Some(NOBODY))
                .expect("root may change the owner");
        }
        let command = |name: &str| {
            let mut command = Command::new(programs.join(name));
            command.current_dir(dir.path()).args(["-D", "data"]);
            if is_root {
                command.uid(NOBODY).gid(NOBODY);
            }
            command
        };
        assert!(
            succeeds(command("initdb").args([
                "-U",
                "root",
                "-A",
                "trust",
                "-E",
                "UTF8",
                "--locale=C",
                "--lc-ctype=C.UTF-8",
                "-N"
            ])),
            "initdb failed"
        );
        let mut server = command("postgres");
        // It listens only on a Unix socket in its directory.
        server.arg("-k").arg(dir.path()).args([
            "--port=5432",
            "--listen_addresses=",
            "--fsync=off",
            "--jit=off",
            "--timezone=UTC",
        ]);
        let child = server.stderr(Stdio::null()).spawn().expect("postgres starts");
        let parameters = format!("host='{}' user=root dbname=postgres", dir.path().display());
        let found = PostgresServer { parameters, running: Some((child, dir)) };
        let deadline = std::time::Instant::now() + TIMEOUT;
        while let Err(error) = tokio_postgres::connect(&found.parameters, NoTls).await {
            assert!(std::time::Instant::now() < deadline, "PostgreSQL does not answer: {error}");
            tokio::time::sleep(std::time::Duration::from_millis(100)).await;
        }
        found
    }

    /// A client that works in a schema of its own, empty at first.
    pub async fn connect(&self, schema: &str) -> Client {
        let (client, connection) =
            tokio_postgres::connect(&self.parameters, NoTls).await.expect("PostgreSQL answers");
        tokio::spawn(async move {
            let _ = connection.await;
        });
        let fresh = format!(
            "DROP SCHEMA IF EXISTS {schema} CASCADE; CREATE SCHEMA {schema}; SET search_path = \
             {schema}"
        );
        client.batch_execute(&fresh).await.unwrap_or_else(|e| panic!("{}", error_text(&e)));
        client
    }
}

impl Drop for PostgresServer {
    fn drop(&mut self) {
        if let Some((child, _)) = &mut self.running {
            // Immediate shutdown: nothing is kept.
            let _ = Command::new("kill").args(["-QUIT", &child.id().to_string()]).status();
            let _ = child.wait();
        }
    }
}
