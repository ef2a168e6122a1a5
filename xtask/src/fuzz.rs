//! `cargo xtask fuzz`: feeds a server what a fuzzer makes up, door after door. What it finds
//! interesting is kept in `fuzz/corpus`, what breaks the server in `fuzz/found`.

use anyhow::{Context, Result, bail};
use std::path::Path;
use std::process::Command;

/// Names of `fuzz/feed.rs`.
const DOORS: [&str; 6] = ["startup", "wire", "sql", "rest", "arrow", "copy"];

/// Runs doors side by side, two at a time, each so many seconds; without names all of them.
pub(crate) fn run(binary: &Path, root: &Path, seconds: u32, names: &[&str]) -> Result<()> {
    let doors = if names.is_empty() { &DOORS[..] } else { names };
    let found = root.join("fuzz/found");
    std::fs::create_dir_all(&found)?;
    for pair in doors.chunks(2) {
        let mut running = Vec::new();
        for door in pair {
            let corpus = root.join("fuzz/corpus").join(door);
            std::fs::create_dir_all(&corpus)?;
            let log = std::fs::File::create(found.join(format!("{door}.log")))?;
            let mut command = Command::new(binary);
            command
                .arg(&corpus)
                .arg(format!("-max_total_time={seconds}"))
                .arg(format!("-artifact_prefix={}/{door}-", found.display()));
            // The server's own memory is not the fuzzer's business.
            command.args([
                "-timeout=60",
                "-rss_limit_mb=0",
                "-max_len=2000",
                "-len_control=0",
                "-reload=0",
                "-print_final_stats=1",
            ]);
            let words = root.join("fuzz").join(format!("{door}.dict"));
            if words.exists() {
                command.arg(format!("-dict={}", words.display()));
            }
            let child = command.env("DOOR", door).stdout(log.try_clone()?).stderr(log).spawn();
            running
                .push((door, child.with_context(|| format!("cannot start {}", binary.display()))?));
        }
        for (door, mut child) in running {
            let is_well = child.wait()?.success();
            println!("{door}: {}", if is_well { "nothing found" } else { "found something" });
            if !is_well {
                bail!("see {}/{door}.log", found.display());
            }
        }
    }
    Ok(())
}
