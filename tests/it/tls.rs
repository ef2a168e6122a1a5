//! TLS for clients, with SCRAM channel binding.

use crate::harness::{TIMEOUT, TestServer, error_text, program, run, value};
use eddyline::trust::Trust;
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_postgres::config::SslMode;
use tokio_postgres::{Client, NoTls};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::pki_types::ServerName;

/// Writes a local certificate, its key and a new CA certificate. Returns the path of the last.
fn certify(dir: &Path, authority: &str) -> PathBuf {
    let authority_key = KeyPair::generate().expect("a key");
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let file = dir.join(authority);
    std::fs::write(&file, params.self_signed(&authority_key).expect("an authority").pem())
        .expect("written");
    let key = KeyPair::generate().expect("a key");
    let names = CertificateParams::new(vec!["localhost".to_owned(), "127.0.0.1".to_owned()])
        .expect("names");
    let certificate = names.signed_by(&key, &Issuer::new(params, authority_key)).expect("signed");
    std::fs::write(dir.join("key.pem"), key.serialize_pem()).expect("written");
    std::fs::write(dir.join("cert.pem"), certificate.pem()).expect("written");
    file
}

fn trust(authority: &Path) -> Trust {
    Trust::of(authority).expect("an authority")
}

async fn connect(server: &TestServer, trust: Trust) -> Result<Client, String> {
    let mut config: tokio_postgres::Config =
        format!("postgres://root:pencil@{}/dev", server.pg).parse().expect("a URL");
    let (client, connection) =
        config.ssl_mode(SslMode::Require).connect(trust).await.map_err(|e| error_text(&e))?;
    tokio::spawn(connection);
    Ok(client)
}

/// Asks over HTTPS whether the server is alive.
async fn https(server: &TestServer, authority: &Path) -> io::Result<String> {
    let roots = eddyline_rpc::pem::authorities(authority).expect("an authority");
    let config = ClientConfig::builder_with_provider(Arc::new(eddyline_env::crypto::provider()))
        .with_safe_default_protocol_versions()
        .expect("TLS versions")
        .with_root_certificates(roots)
        .with_no_client_auth();
    let stream = TcpStream::connect(&server.http).await?;
    let mut stream = TlsConnector::from(Arc::new(config))
        .connect(ServerName::try_from("localhost").expect("a name"), stream)
        .await?;
    stream
        .write_all(b"GET /healthz HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
        .await?;
    let mut answer = String::new();
    // The server may close without `close_notify`.
    let _ = stream.read_to_string(&mut answer).await;
    Ok(answer)
}

#[tokio::test]
async fn clients_see_the_certificate_and_bind_their_login_to_it() {
    let (dir, files) =
        (tempfile::tempdir().expect("a directory"), tempfile::tempdir().expect("a directory"));
    let authority = certify(files.path(), "ca.pem");
    let file = |name: &str| files.path().join(name).display().to_string();
    let server = TestServer::start_with(
        dir.path(),
        &["--tls-cert", &file("cert.pem"), "--tls-key", &file("key.pem")],
        &[],
    );
    // TLS is optional for clients.
    let plain = server.connect().await;
    run(
        &plain,
        "CREATE TABLE t (k INT PRIMARY KEY, s TEXT); INSERT INTO t SELECT g, repeat('x', 1000) \
         FROM generate_series(1, 5000) g",
    )
    .await;
    run(&plain, "ALTER USER root PASSWORD 'pencil'").await;
    let client = connect(&server, trust(&authority)).await.expect("TLS, and the right password");
    assert_eq!(value(&client, "SELECT count(*) FROM t").await, "5000");
    assert_eq!(client.query("SELECT k, s FROM t", &[]).await.expect("megabytes").len(), 5000);
    // A man in the middle presents another certificate, so channel binding fails.
    let refused = connect(&server, trust(&authority).bound_to(|_| Some(vec![7; 48])))
        .await
        .map(drop)
        .expect_err("another certificate");
    assert!(refused.starts_with("[08P01]"), "{refused}");
    assert!(https(&server, &authority).await.expect("HTTPS").starts_with("HTTP/1.1 200"));
    // The program's own client, as psql does it.
    let shell = |authority: &Path| {
        let mut command = program();
        command.args([
            "sql",
            "-c",
            "SELECT 40 + 2",
            "--url",
            &format!("postgres://root@{}/dev", server.pg),
        ]);
        command
            .env("PGPASSWORD", "pencil")
            .env("PGSSLROOTCERT", authority)
            .output()
            .expect("the binary runs")
    };
    let answer = shell(&authority);
    assert!(String::from_utf8_lossy(&answer.stdout).contains("42"), "{answer:?}");
    assert!(!shell(&files.path().join("nowhere.pem")).status.success());

    // Rotated certificates apply to new connections; open ones continue.
    let other = certify(files.path(), "other.pem");
    let deadline = Instant::now() + TIMEOUT;
    while let Err(error) = connect(&server, trust(&other)).await {
        assert!(Instant::now() < deadline, "the new certificate is not used: {error:?}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert!(connect(&server, trust(&authority)).await.is_err(), "the old one");
    assert!(https(&server, &other).await.expect("HTTPS").starts_with("HTTP/1.1 200"));
    assert_eq!(value(&client, "SELECT count(*) FROM t").await, "5000");
    // An unreadable certificate is ignored.
    std::fs::write(files.path().join("key.pem"), "nonsense").expect("written");
    tokio::time::sleep(Duration::from_millis(1100)).await;
    connect(&server, trust(&other)).await.expect("the certificate before");

    // Plaintext sent before the handshake is unauthenticated.
    let mut stream = TcpStream::connect(&server.pg).await.expect("connects");
    stream.write_all(&[0, 0, 0, 8, 4, 210, 22, 47, b'Q', 0, 0, 0, 5, 0]).await.expect("sent");
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).await.expect("an end");
    assert!(
        String::from_utf8_lossy(&answer).contains("unencrypted data after SSL request"),
        "{answer:?}"
    );
}

#[tokio::test]
async fn client_certificates_can_be_required() {
    let (dir, files) =
        (tempfile::tempdir().expect("a directory"), tempfile::tempdir().expect("a directory"));
    let authority = certify(files.path(), "ca.pem");
    let file = |name: &str| files.path().join(name).display().to_string();
    let flags = [
        "--tls-cert",
        &file("cert.pem"),
        "--tls-key",
        &file("key.pem"),
        "--tls-client-ca",
        &file("ca.pem"),
    ];
    let server = TestServer::start_with(dir.path(), &flags, &[]);
    assert!(connect(&server, trust(&authority)).await.is_err(), "without a certificate");
    assert!(
        !https(&server, &authority).await.is_ok_and(|answer| answer.contains("200")),
        "over HTTP neither"
    );
    let refused = tokio_postgres::connect(
        &format!("postgres://root@{}/dev?sslmode=disable", server.pg),
        NoTls,
    )
    .await
    .map(drop);
    assert_eq!(refused.expect_err("in the clear").code().map(|c| c.code()), Some("28000"));
}
