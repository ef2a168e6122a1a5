//! `cargo xtask dev N`: a whole cluster on this machine, in a throw-away directory, until Ctrl-C.

use anyhow::{Context, Result, bail};
use std::path::Path;
use std::process::{Child, Command};
use std::time::Duration;

/// First port of what nodes say to each other.
const NODE_PORT: u16 = 4600;
/// First port of HTTP, where there is no front end: metrics and health.
const HTTP_PORT: u16 = 4620;
/// Ports of the first front end; those of the next ones are ten higher each.
const CLIENT_PORTS: (u16, u16) = (4566, 4567);

/// Ends all processes, whatever ends this one.
struct Processes(Vec<(String, Child)>);

impl Drop for Processes {
    fn drop(&mut self) {
        for (_, child) in &mut self.0 {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// The name and roles of every process, front ends last: what is said at the end is where clients
/// connect.
fn plan(count: u16) -> Vec<(String, &'static str)> {
    let many =
        |what: &'static str, count: u16| (1..=count).map(move |n| (format!("{what}-{n}"), what));
    many("meta", count)
        .chain(many("compute", count))
        .chain(many("compactor", 1))
        .chain(many("frontend", 2))
        .collect()
}

/// Runs `count` meta nodes, as many compute nodes, a compactor and two front ends. `flags` go to
/// all of them.
pub fn run(program: &Path, count: u16, flags: &[&str]) -> Result<()> {
    if count.is_multiple_of(2) || count > 7 {
        bail!("a meta group has 1, 3, 5 or 7 members, not {count}");
    }
    let directory = std::env::temp_dir().join(format!("eddyline-dev-{}", std::process::id()));
    let address = |n: u16| format!("127.0.0.1:{}", NODE_PORT + n);
    let metas = (0..count).map(address).collect::<Vec<_>>().join(",");
    let mut processes = Processes(Vec::new());
    let mut clients = 0;
    for (n, (name, role)) in plan(count).into_iter().enumerate() {
        let mut command = Command::new(program);
        command.arg(role).args([
            "--meta",
            &metas,
            "--listen",
            &address(n as u16),
            "--memory-limit",
            "1GiB",
        ]);
        command
            .arg("--store-url")
            .arg(directory.join("store"))
            .arg("--data-dir")
            .arg(directory.join(&name));
        let (pg, http) = if role == "frontend" {
            (CLIENT_PORTS.0 + 10 * clients, CLIENT_PORTS.1 + 10 * clients)
        } else {
            (0, HTTP_PORT + n as u16)
        };
        clients += u16::from(role == "frontend");
        command
            .args([
                "--pg-listen",
                &format!("127.0.0.1:{pg}"),
                "--http-listen",
                &format!("127.0.0.1:{http}"),
            ])
            .args(flags);
        let child =
            command.spawn().with_context(|| format!("cannot start {}", program.display()))?;
        processes.0.push((name, child));
    }
    println!("{} processes; data in {}; Ctrl-C ends them", processes.0.len(), directory.display());
    loop {
        std::thread::sleep(Duration::from_millis(200));
        for (name, child) in &mut processes.0 {
            if let Some(status) = child.try_wait()? {
                // The terminal tells all processes of Ctrl-C.
                if status.success() {
                    return Ok(());
                }
                bail!("{name} ended: {status}");
            }
        }
    }
}
