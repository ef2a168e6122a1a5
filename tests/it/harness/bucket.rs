//! A real S3 server, SeaweedFS from the PATH or conda-forge, behind a proxy that fails a share of
//! all requests. `EDDYLINE_WEED` names another program that takes its arguments.

use super::TIMEOUT;
use super::installs::{install, succeeds};
use std::io::ErrorKind;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};

const SERVER: &str = "seaweedfs=4.18";

fn program() -> PathBuf {
    if let Some(given) = std::env::var_os("EDDYLINE_WEED") {
        return given.into();
    }
    if succeeds(Command::new("weed").arg("version")) {
        return "weed".into();
    }
    let home =
        install("seaweedfs", SERVER, "SeaweedFS (`weed`) or micromamba on the PATH", |home| {
            succeeds(
                Command::new("micromamba")
                    .args(["create", "-y", "-c", "conda-forge", SERVER, "-p"])
                    .arg(home),
            )
        });
    home.join("bin/weed")
}

/// The server with one bucket, and a proxy before it.
pub struct FaultyBucket {
    child: Child,
    proxy: u16,
    failed: Arc<AtomicU64>,
    _data: tempfile::TempDir,
}

impl FaultyBucket {
    /// Starts both; of every `one_in` requests one fails. One at a time: the server takes several
    /// fixed ports.
    pub async fn start(one_in: u64) -> FaultyBucket {
        let (program, data) = (program(), tempfile::tempdir().expect("a directory"));
        let port = TcpListener::bind("127.0.0.1:0")
            .await
            .expect("a free port")
            .local_addr()
            .expect("an address")
            .port();
        let mut command = Command::new(program);
        command
            .arg("mini")
            .arg(format!("-dir={}", data.path().display()))
            .arg(format!("-s3.port={port}"));
        command.args([
            "-ip=127.0.0.1",
            "-ip.bind=127.0.0.1",
            "-master.telemetry=false",
            "-admin.ui=false",
            "-s3.iam=false",
        ]);
        let child =
            command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("the server starts");
        let deadline = Instant::now() + TIMEOUT;
        while !create_bucket(port).await {
            assert!(Instant::now() < deadline, "the server makes no bucket");
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        let failed = Arc::new(AtomicU64::new(0));
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let proxy = listener.local_addr().expect("an address").port();
        tokio::spawn(serve(listener, port, one_in, failed.clone()));
        FaultyBucket { child, proxy, failed, _data: data }
    }

    /// For `--store-url`.
    pub fn url(&self, folder: &str) -> String {
        format!(
            "s3://bucket/{folder}?region=us-east-1&endpoint=http://127.0.0.1:{}&access_key_id=key&secret_access_key=secret",
            self.proxy
        )
    }

    /// Requests that were made to fail.
    pub fn failed(&self) -> u64 {
        self.failed.load(Ordering::Relaxed)
    }
}

impl Drop for FaultyBucket {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

async fn create_bucket(port: u16) -> bool {
    let Ok(mut stream) = TcpStream::connect(("127.0.0.1", port)).await else { return false };
    let request = b"PUT /bucket HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: 0\r\nConnection: close\r\n\r\n";
    let mut answer = Vec::new();
    stream.write_all(request).await.is_ok()
        && stream.read_to_end(&mut answer).await.is_ok()
        && answer.starts_with(b"HTTP/1.1 200")
}

async fn serve(listener: TcpListener, port: u16, one_in: u64, failed: Arc<AtomicU64>) {
    for number in 1u64.. {
        let Ok((client, _)) = listener.accept().await else { return };
        // Three kinds of fault: a 503, a truncated response and a lost response.
        let fault = (number.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32)
            .is_multiple_of(one_in)
            .then_some(number % 3);
        failed.fetch_add(u64::from(fault.is_some()), Ordering::Relaxed);
        tokio::spawn(async move {
            // Either side may disconnect.
            let _ = forward(client, port, fault).await;
        });
    }
}

/// Proxies one request. `Connection: close` limits each connection to one.
async fn forward(mut client: TcpStream, port: u16, fault: Option<u64>) -> std::io::Result<()> {
    let mut head = Vec::new();
    let end = loop {
        if client.read_buf(&mut head).await? == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        if let Some(at) = head.windows(4).position(|w| w == b"\r\n\r\n") {
            break at + 2;
        }
    };
    if fault == Some(0) {
        client
            .write_all(b"HTTP/1.1 503 Slow Down\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")
            .await?;
        return client.shutdown().await;
    }
    let mut server = TcpStream::connect(("127.0.0.1", port)).await?;
    server.write_all(&head[..end]).await?;
    server.write_all(b"Connection: close\r\n").await?;
    server.write_all(&head[end..]).await?;
    if fault.is_none() {
        return copy_bidirectional(&mut client, &mut server).await.map(drop);
    }
    // Forwards the request body, then drops or truncates the response.
    let (mut from_client, mut to_client) = client.split();
    let (mut from_server, mut to_server) = server.split();
    let mut answer = [0; 300];
    tokio::select! {
        _ = tokio::io::copy(&mut from_client, &mut to_server) => {}
        read = from_server.read(&mut answer) => if fault == Some(1) { to_client.write_all(&answer[..read?]).await? }
    }
    Ok(())
}
