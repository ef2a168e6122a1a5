//! A real Prometheus, from the PATH or `EDDYLINE_PROMETHEUS`.

use super::free_address;
use std::path::Path;
use std::process::{Child, Command, Stdio};

/// Killed when dropped.
pub struct PrometheusServer {
    child: Child,
    pub address: String,
}

impl PrometheusServer {
    /// Scrapes `target` every second. Returns before the server listens.
    pub fn start(dir: &Path, target: &str) -> PrometheusServer {
        let config = format!(
            "global: {{ scrape_interval: 1s }}\nscrape_configs:\n  - job_name: eddyline\n    \
             static_configs: [{{ targets: [\"{target}\"] }}]\n"
        );
        let file = dir.join("prometheus.yml");
        std::fs::write(&file, config).expect("written");
        let address = free_address();
        let mut command = Command::new(
            std::env::var("EDDYLINE_PROMETHEUS").unwrap_or_else(|_| "prometheus".into()),
        );
        command
            .arg(format!("--config.file={}", file.display()))
            .arg(format!("--storage.tsdb.path={}", dir.join("tsdb").display()));
        command
            .arg(format!("--web.listen-address={address}"))
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        PrometheusServer {
            child: command.spawn().expect("this test needs the package \"prometheus\""),
            address,
        }
    }
}

impl Drop for PrometheusServer {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
