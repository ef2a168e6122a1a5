//! A cluster of real processes: meta, compute, compactor and frontends, over one directory as their
//! object store.

use super::{free_address, program};
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use tokio_postgres::{Client, NoTls};

/// Killed when dropped.
pub struct NodeProcess {
    pub child: Child,
    pg: Option<String>,
}

impl Drop for NodeProcess {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// The directory and meta addresses that the nodes share.
pub struct TestCluster {
    dir: PathBuf,
    pub meta: Vec<String>,
}

impl TestCluster {
    pub fn new(dir: &Path, metas: usize) -> TestCluster {
        TestCluster { dir: dir.to_owned(), meta: (0..metas).map(|_| free_address()).collect() }
    }

    /// Enables mutual TLS between the nodes.
    pub fn with_certificates(self) -> TestCluster {
        let dir = self.dir.join("tls");
        std::fs::create_dir(&dir).expect("a directory");
        let mut params = CertificateParams::new(vec![]).expect("parameters");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let (authority, own) =
            (KeyPair::generate().expect("a key"), KeyPair::generate().expect("a key"));
        let ca = params.self_signed(&authority).expect("signed").pem();
        let issuer = Issuer::new(params, authority);
        let node = CertificateParams::new(vec!["127.0.0.1".to_owned()])
            .and_then(|p| p.signed_by(&own, &issuer))
            .expect("signed")
            .pem();
        for (file, text) in [("ca.pem", ca), ("node.pem", node), ("node.key", own.serialize_pem())]
        {
            std::fs::write(dir.join(file), text).expect("written");
        }
        self
    }

    /// Starts a process without waiting for it.
    fn spawn(&self, name: &str, roles: &str, listen: &str) -> Child {
        self.spawn_with(name, roles, listen, &[])
    }

    pub fn spawn_with(&self, name: &str, roles: &str, listen: &str, more: &[&str]) -> Child {
        self.spawn_command(program(), name, roles, listen, more)
    }

    pub fn spawn_command(
        &self,
        mut command: std::process::Command,
        name: &str,
        roles: &str,
        listen: &str,
        more: &[&str],
    ) -> Child {
        command.args([
            "standalone",
            "--roles",
            roles,
            "--meta",
            &self.meta.join(","),
            "--listen",
            listen,
        ]);
        command.args([
            "--pg-listen",
            "127.0.0.1:0",
            "--http-listen",
            "127.0.0.1:0",
            "--memory-limit",
            "512MiB",
            "--parallelism",
            "4",
        ]);
        command
            .arg("--store-url")
            .arg(self.dir.join("store"))
            .arg("--data-dir")
            .arg(self.dir.join(name));
        let tls = self.dir.join("tls");
        if tls.exists() {
            let files = [
                ("--cluster-cert", "node.pem"),
                ("--cluster-key", "node.key"),
                ("--cluster-ca", "ca.pem"),
            ];
            for (flag, file) in files {
                command.arg(flag).arg(tls.join(file));
            }
        }
        command.args(more);
        let log = std::env::var("EDDYLINE_TEST_LOG").unwrap_or_else(|_| "warn".into());
        command.args(["--log", &log]).stdout(Stdio::piped()).spawn().expect("the binary starts")
    }

    pub fn await_ready(child: Child) -> NodeProcess {
        let mut node = NodeProcess { child, pg: None };
        let mut lines = BufReader::new(node.child.stdout.take().expect("stdout is piped")).lines();
        loop {
            let Some(Ok(line)) = lines.next() else {
                panic!("a node ended before it was ready: {:?}", node.child.wait())
            };
            if let Some((_, rest)) = line.split_once("postgres://root@") {
                node.pg = rest.split('/').next().map(str::to_owned);
            }
            if line.contains("http://") {
                break;
            }
        }
        std::thread::spawn(move || lines.for_each(drop));
        node
    }

    pub fn start(&self, name: &str, roles: &str) -> NodeProcess {
        Self::await_ready(self.spawn(name, roles, &free_address()))
    }

    pub fn start_metas(&self) -> Vec<NodeProcess> {
        let children: Vec<Child> = self
            .meta
            .iter()
            .enumerate()
            .map(|(n, address)| self.spawn(&format!("meta-{n}"), "meta", address))
            .collect();
        children.into_iter().map(Self::await_ready).collect()
    }
}

pub async fn connect(node: &NodeProcess) -> Client {
    let pg = node.pg.as_ref().expect("a frontend");
    let (client, connection) = tokio_postgres::connect(&format!("postgres://root@{pg}/dev"), NoTls)
        .await
        .expect("connects");
    tokio::spawn(async move {
        let _ = connection.await;
    });
    client
}
