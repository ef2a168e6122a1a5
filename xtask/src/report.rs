//! Times the phases of `cargo xtask test`, and names its slowest and its skipped tests.

use anyhow::Result;
use std::time::{Duration, Instant};

const SLOWEST: usize = 10;
/// `USER_HZ`, the unit of times in `/proc`.
const TICKS_PER_SECOND: f64 = 100.0;

#[derive(Default)]
pub(crate) struct RunReport {
    phases: Vec<String>,
    tests: Vec<(f64, String)>,
    pub skipped: Vec<String>,
    has_failed: bool,
    /// Of the phase that ended last.
    pub last_duration: Duration,
}

/// User and system time of all descendants that have ended and were waited for.
fn children_cpu_seconds() -> f64 {
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
    let fields = stat.rsplit(')').next().unwrap_or_default().split_whitespace();
    fields.skip(13).take(2).filter_map(|ticks| ticks.parse::<f64>().ok()).sum::<f64>()
        / TICKS_PER_SECOND
}

impl RunReport {
    #[allow(clippy::disallowed_methods, reason = "xtask is never simulated")]
    pub fn phase<T>(&mut self, name: &str, run: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        let start = Instant::now();
        let cpu_before = children_cpu_seconds();
        let result = run(self);
        self.last_duration = start.elapsed();
        self.has_failed |= result.is_err();
        let minutes = self.last_duration.as_secs_f64() / 60.0;
        let cpu_minutes = (children_cpu_seconds() - cpu_before) / 60.0;
        self.phases.push(format!(
            "{name:<36}{minutes:>8.1}{cpu_minutes:>13.1}{}",
            if result.is_ok() { "" } else { "  FAILED" }
        ));
        result
    }

    /// Takes a test's duration from a status line of nextest.
    pub fn observe(&mut self, line: &str) {
        if let Some((seconds, test)) =
            line.trim_start().strip_prefix("PASS [").and_then(|rest| rest.split_once("s]"))
            && let Ok(seconds) = seconds.trim().parse()
        {
            self.tests.push((seconds, test.rsplit(") ").next().unwrap_or(test).trim().to_owned()));
        }
    }

    pub fn print(mut self) {
        // The end of a failed run's log is for its failures.
        if !self.skipped.is_empty() && !self.has_failed {
            println!(
                "\n{} Rust integration tests were skipped:\n  {}",
                self.skipped.len(),
                self.skipped.join("\n  ")
            );
        }
        if !self.tests.is_empty() {
            println!("\nSlowest Rust tests:");
        }
        self.tests.sort_by(|a, b| b.0.total_cmp(&a.0));
        for (seconds, test) in self.tests.iter().take(SLOWEST) {
            println!("{seconds:>7.1} s  {test}");
        }
        println!("\n{:<36} minutes  CPU-minutes\n{}", "Phase", self.phases.join("\n"));
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn durations_come_from_status_lines() {
        let mut report = super::RunReport::default();
        report.observe("        PASS [  28.097s] (181/724) eddyline::it a::b");
        report.observe("        SLOW [> 60.000s] (───────) eddyline::it a::c");
        assert_eq!(report.tests, [(28.097, "eddyline::it a::b".to_owned())]);
    }
}
