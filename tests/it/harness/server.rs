//! Starts and stops standalone servers.

use super::TIMEOUT;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use tokio_postgres::{Client, NoTls};

/// A running server. Killed when dropped.
pub struct TestServer {
    child: Child,
    /// Host and port of the Postgres wire.
    pub pg: String,
    /// Host and port of HTTP.
    pub http: String,
}

/// The program under test; `EDDYLINE_PROGRAM` names another one.
pub fn program() -> Command {
    let mut command = Command::new(
        std::env::var("EDDYLINE_PROGRAM").unwrap_or_else(|_| env!("CARGO_BIN_EXE_eddyline").into()),
    );
    for (name, _) in std::env::vars().filter(|(n, _)| n.starts_with("EDDYLINE_")) {
        command.env_remove(name);
    }
    command
}

/// The command of a standalone server on free ports. Tests of failing starts run it to its end.
pub fn standalone(data_dir: &Path) -> Command {
    let mut command = program();
    command
        .args([
            "standalone",
            "--pg-listen",
            "127.0.0.1:0",
            "--http-listen",
            "127.0.0.1:0",
            "--data-dir",
        ])
        .arg(data_dir);
    command
}

impl TestServer {
    /// Starts a server on a data directory and waits until it says that it is ready.
    pub fn start(data_dir: &Path) -> TestServer {
        Self::start_with(data_dir, &[], &[])
    }

    /// The same with further flags and variables.
    pub fn start_with(data_dir: &Path, flags: &[&str], variables: &[(&str, &str)]) -> TestServer {
        let mut command = standalone(data_dir);
        command.args(["--log", "warn"]).args(flags).envs(variables.iter().copied());
        // `EDDYLINE_TEST_STORE='s3://bucket?endpoint=...'`: the same tests with their stores there,
        // each in a folder of its own.
        if let Ok(store) = std::env::var("EDDYLINE_TEST_STORE") {
            let (bucket, options) = store.split_once('?').unwrap_or((&store, ""));
            let folder = data_dir.to_string_lossy().replace(['/', '.'], "_");
            command.arg("--store-url").arg(format!("{bucket}/{folder}?{options}"));
        }
        Self::spawn(command)
    }

    /// Starts a server that writes its debug log to a file.
    pub fn start_logging_to(data_dir: &Path, log: &Path) -> TestServer {
        let mut command = standalone(data_dir);
        command.args(["--log", "debug"]).stderr(std::fs::File::create(log).expect("a file"));
        Self::spawn(command)
    }

    fn spawn(mut command: Command) -> TestServer {
        let mut child = command.stdout(Stdio::piped()).spawn().expect("the binary starts");
        let mut pg = None;
        let mut http = None;
        let mut lines = BufReader::new(child.stdout.take().expect("stdout is piped")).lines();
        while pg.is_none() || http.is_none() {
            let Some(Ok(line)) = lines.next() else {
                let status = child.wait();
                panic!("the server ended before it was ready: {status:?}");
            };
            if let Some((_, rest)) = line.split_once("postgres://root@") {
                pg = rest.split('/').next().map(str::to_owned);
            } else if let Some((_, rest)) =
                line.split_once("http").and_then(|(_, rest)| rest.split_once("://"))
            {
                http = Some(rest.trim().trim_end_matches('/').to_owned());
            }
        }
        // Keep reading, so that the server never blocks on a full pipe.
        std::thread::spawn(move || lines.for_each(drop));
        TestServer { child, pg: pg.expect("seen"), http: http.expect("seen") }
    }

    /// A client of the Postgres wire.
    pub async fn connect(&self) -> Client {
        let (client, connection) =
            tokio_postgres::connect(&format!("postgres://root@{}/dev", self.pg), NoTls)
                .await
                .expect("connects");
        tokio::spawn(async move {
            let _ = connection.await;
        });
        client
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Sends a signal, such as `-STOP`.
    pub fn signal(&self, signal: &str) {
        assert!(
            Command::new("kill")
                .args([signal, &self.pid().to_string()])
                .status()
                .expect("kill runs")
                .success()
        );
    }

    /// See [`exit_code`].
    pub async fn exit_code(&mut self) -> Option<i32> {
        exit_code(&mut self.child).await
    }

    /// SIGKILL, and waits for the end.
    pub fn kill_hard(mut self) {
        self.child.kill().expect("killed");
        self.child.wait().expect("waited");
    }

    /// SIGTERM; gives the exit code.
    pub fn stop(mut self) -> Option<i32> {
        let done =
            Command::new("kill").arg(self.child.id().to_string()).status().expect("kill runs");
        assert!(done.success());
        let deadline = Instant::now() + TIMEOUT;
        while Instant::now() < deadline {
            if let Some(status) = self.child.try_wait().expect("waited") {
                return status.code();
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        panic!("the server did not end after SIGTERM");
    }
}

impl Drop for TestServer {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Waits for a process to end by itself; `None` if it keeps running.
pub async fn exit_code(child: &mut Child) -> Option<i32> {
    let deadline = Instant::now() + TIMEOUT;
    while child.try_wait().expect("waited").is_none() && Instant::now() < deadline {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    child.try_wait().expect("waited")?.code()
}
