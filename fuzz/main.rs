//! Fuzzes an in-process server. A panic, hang or abort ends the run and saves the input.
//!
//! `cargo xtask fuzz SECONDS` builds it and runs all targets.
#![no_main]

use eddyline::Node;
use eddyline::config::Flags;
use eddyline_fuzz::{DOORS, FuzzTarget, SETUP, feed};
use libfuzzer_sys::fuzz_target;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::runtime::Runtime;
use tokio_postgres::NoTls;

/// The number of inputs between cleanups.
const FRESH: usize = 500;

struct Server {
    runtime: Runtime,
    node: Node,
    door: FuzzTarget,
    fed: AtomicUsize,
    _directory: tempfile::TempDir,
}

fn start() -> anyhow::Result<Server> {
    // Panics of the Arrow library at wrong buffers are caught where it is called: the fuzzer's hook
    // would end the process all the same.
    let end = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        if !info.location().is_some_and(|at| at.file().contains("/arrow-")) {
            end(info);
        }
    }));
    let name = std::env::var("DOOR").unwrap_or_default();
    let (_, door) = DOORS
        .into_iter()
        .find(|(known, _)| *known == name)
        .ok_or_else(|| anyhow::anyhow!("DOOR must name one"))?;
    let directory = tempfile::tempdir()?;
    let runtime = eddyline::runtime()?;
    let node = runtime.block_on(Node::start(
        Flags::default()
            .with_log("off")
            .with_data_dir(directory.path())
            .with_free_ports()
            .resolve()?,
    ))?;
    let server = Server { runtime, node, door, fed: AtomicUsize::new(0), _directory: directory };
    server.as_root("CREATE USER fuzz")?;
    Ok(server)
}

impl Server {
    fn as_root(&self, sql: &str) -> anyhow::Result<()> {
        let url = format!("postgres://root@{}/dev", self.node.pg_address());
        self.runtime.block_on(async {
            let (client, connection) = tokio_postgres::connect(&url, NoTls).await?;
            let driver =
                eddyline_env::spawn::task("fuzz root", async move { drop(connection.await) });
            client.batch_execute(sql).await?;
            driver.abort();
            Ok(())
        })
    }
}

fuzz_target!(|input: &[u8]| {
    static SERVER: OnceLock<Server> = OnceLock::new();
    let server = SERVER.get_or_init(|| start().expect("the server starts"));
    if server.fed.fetch_add(1, Ordering::Relaxed) % FRESH == 0 {
        server.as_root(SETUP).expect("root can do everything");
    }
    let (pg, http) = (server.node.pg_address().to_string(), server.node.http_address().to_string());
    feed(server.door, input, &pg, &http).expect("the server answers");
});
