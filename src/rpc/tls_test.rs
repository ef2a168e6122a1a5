//! Certificate checks of mutual TLS between nodes.

use crate::{ClusterTls, Hello, LocalEndpoint, RpcHandler, RpcPeer, RpcServer, RpcTransport};
use bytes::Bytes;
use eddyline_types::Result;
use futures::future::BoxFuture;
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

const WAIT: Duration = Duration::from_secs(10);

struct Echo;

impl RpcHandler for Echo {
    fn call(&self, _: u32, payload: Bytes) -> BoxFuture<'_, Result<Bytes>> {
        Box::pin(async move { Ok(payload) })
    }
}

struct Authority {
    issuer: Issuer<'static, KeyPair>,
    certificate: PathBuf,
    dir: PathBuf,
}

impl Authority {
    fn new(dir: &Path, name: &str) -> Self {
        let mut params = CertificateParams::new(vec![]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().unwrap();
        let certificate = dir.join(format!("{name}.pem"));
        std::fs::write(&certificate, params.self_signed(&key).unwrap().pem()).unwrap();
        Authority { issuer: Issuer::new(params, key), certificate, dir: dir.to_owned() }
    }

    /// A configuration with a certificate for `host` that trusts the CA `trusted`.
    fn node(&self, host: &str, trusted: &Authority) -> ClusterTls {
        let key = KeyPair::generate().unwrap();
        let signed = CertificateParams::new(vec![host.to_owned()])
            .unwrap()
            .signed_by(&key, &self.issuer)
            .unwrap();
        let (certificate, private) = (self.dir.join("node.pem"), self.dir.join("node.key"));
        std::fs::write(&certificate, signed.pem()).unwrap();
        std::fs::write(&private, key.serialize_pem()).unwrap();
        ClusterTls::load(&certificate, &private, &trusted.certificate).unwrap()
    }
}

async fn call(server: &RpcServer, tls: Option<ClusterTls>) -> Result<Bytes> {
    let peer = RpcPeer::new(
        server.address().to_string(),
        LocalEndpoint::new(Hello::new("test", 2), RpcTransport::tcp(tls)),
        Arc::new(Echo),
    );
    peer.call(1, Bytes::from_static(b"hello"), WAIT).await
}

#[tokio::test]
async fn only_nodes_with_a_certificate_of_the_cluster_are_let_in() {
    let dir = tempfile::tempdir().unwrap();
    let (ours, theirs) = (Authority::new(dir.path(), "ours"), Authority::new(dir.path(), "theirs"));
    let start = |tls| {
        RpcServer::start(
            "127.0.0.1:0",
            LocalEndpoint::new(Hello::new("test", 1), RpcTransport::tcp(Some(tls))),
            Arc::new(Echo),
        )
    };
    let server = start(ours.node("127.0.0.1", &ours)).await.unwrap();

    assert_eq!(
        call(&server, Some(ours.node("elsewhere", &ours))).await.unwrap(),
        "hello",
        "a caller has no address to prove"
    );
    call(&server, None).await.expect_err("a node without TLS");
    call(&server, Some(theirs.node("127.0.0.1", &ours)))
        .await
        .expect_err("a certificate of another authority");
    let error = call(&server, Some(ours.node("127.0.0.1", &theirs)))
        .await
        .expect_err("a server that the caller does not trust");
    assert!(error.to_string().contains("TLS with the node"), "{error}");

    let stolen = start(ours.node("elsewhere", &ours)).await.unwrap();
    call(&stolen, Some(ours.node("127.0.0.1", &ours)))
        .await
        .expect_err("a certificate for another address");
    let plain =
        RpcServer::start("127.0.0.1:0", Hello::new("test", 1), Arc::new(Echo)).await.unwrap();
    call(&plain, Some(ours.node("127.0.0.1", &ours))).await.expect_err("a server without TLS");
}

#[test]
fn files_that_are_no_use_are_named() {
    let dir = tempfile::tempdir().unwrap();
    let ours = Authority::new(dir.path(), "ours");
    drop(ours.node("127.0.0.1", &ours));
    let (certificate, key, empty) =
        (dir.path().join("node.pem"), dir.path().join("node.key"), dir.path().join("empty"));
    std::fs::write(&empty, "").unwrap();
    for (certificate, key, authority, culprit) in [
        (&empty, &key, &ours.certificate, &empty),
        (&certificate, &empty, &ours.certificate, &empty),
        (&certificate, &key, &empty, &empty),
        (&ours.certificate, &key, &ours.certificate, &ours.certificate),
        (&certificate, &key, &dir.path().join("missing"), &dir.path().join("missing")),
    ] {
        let error =
            ClusterTls::load(certificate, key, authority).expect_err("useless files").to_string();
        assert!(error.contains(culprit.to_str().unwrap()), "{error}");
    }
}
