//! The first frame of each side: magic, protocol versions, cluster, node. Anything else ends the
//! connection.

use crate::frame::{codec, protocol_error};
use crate::transport::RpcTransport;
use bytes::Bytes;
use eddyline_env::clock;
use eddyline_types::{Error, ErrorKind, Result, SqlState};
use futures::{SinkExt, StreamExt};
use prost::Message;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::codec::{Framed, LengthDelimitedCodec};

/// The version of the RPC protocol.
pub const PROTOCOL_VERSION: u32 = 1;
/// The oldest version that is understood: that of the release before this one.
pub const OLDEST_VERSION: u32 = 1;
/// The newest version of the payload codec that this program reads.
pub const CODEC_VERSION: u8 = 27;
/// The newest that the last release reads. A node that reads less is refused.
pub const OLDEST_CODEC_VERSION: u8 = 26;
/// What release b363a0d reads. Its handshake names no codec version.
const UNANNOUNCED_CODEC: u8 = 10;
/// The peer is older than the last release. Internal: clients never see it.
pub const SKIPPED_RELEASE: SqlState = SqlState("ED004");
const MAGIC: u32 = 0xEDD1_11E5;
/// Longest wait for the other side's first frame.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Limits what invalid input can make the handshake allocate.
const MAX_HELLO_BYTES: usize = 4096;

/// The handshake message.
#[derive(Clone, PartialEq, Message)]
pub struct Hello {
    #[prost(fixed32, tag = "1")]
    magic: u32,
    #[prost(uint32, tag = "2")]
    version: u32,
    /// Peers must be in the same cluster. Empty if it is not known yet.
    #[prost(string, tag = "3")]
    pub cluster: String,
    /// The sender's node ID; 0 if it has none yet.
    #[prost(uint64, tag = "4")]
    pub node: u64,
    /// The expected peer, because addresses can be reused; 0 accepts any.
    #[prost(uint64, tag = "5")]
    pub wanted: u64,
    /// The oldest version that the node understands.
    #[prost(uint32, tag = "6")]
    oldest: u32,
    /// The newest codec version that the node reads.
    #[prost(uint32, optional, tag = "7")]
    pub codec: Option<u32>,
}

impl Hello {
    /// A handshake message with this release's versions.
    pub fn new(cluster: impl Into<String>, node: u64) -> Self {
        Hello {
            magic: MAGIC,
            version: PROTOCOL_VERSION,
            cluster: cluster.into(),
            node,
            wanted: 0,
            oldest: OLDEST_VERSION,
            codec: Some(CODEC_VERSION.into()),
        }
    }

    /// The newest codec version that both this program and the introduced node read.
    pub fn common_codec(&self) -> u8 {
        self.codec.map_or(UNANNOUNCED_CODEC, |codec| codec.min(CODEC_VERSION.into()) as u8)
    }

    /// Accepts only the node `wanted` as the peer.
    pub fn to(self, wanted: u64) -> Self {
        Hello { wanted, ..self }
    }
}

/// This node's handshake message and transport.
#[derive(Clone, Debug)]
pub struct LocalEndpoint {
    pub(crate) hello: Hello,
    pub(crate) transport: RpcTransport,
}

impl LocalEndpoint {
    /// A node that reaches others by `transport`.
    pub fn new(hello: Hello, transport: RpcTransport) -> Self {
        LocalEndpoint { hello, transport }
    }

    /// Accepts only the node `wanted` as the peer.
    pub fn to(self, wanted: u64) -> Self {
        LocalEndpoint { hello: self.hello.to(wanted), ..self }
    }
}

impl From<Hello> for LocalEndpoint {
    fn from(hello: Hello) -> Self {
        LocalEndpoint::new(hello, RpcTransport::tcp(None))
    }
}

/// Performs the handshake. Returns the framed socket and the peer's message.
pub async fn exchange_hello<T>(
    socket: T,
    own: &Hello,
    timeout: Duration,
) -> Result<(Framed<T, LengthDelimitedCodec>, Hello)>
where
    T: AsyncRead + AsyncWrite + Unpin,
{
    let work = async {
        let small = LengthDelimitedCodec::builder().max_frame_length(MAX_HELLO_BYTES).new_codec();
        let mut framed = Framed::new(socket, small);
        let lost = |e: std::io::Error| {
            Error::unavailable(format!("a node disconnected during the handshake: {e}"))
        };
        framed.send(Bytes::from(own.encode_to_vec())).await.map_err(lost)?;
        let bytes = framed
            .next()
            .await
            .ok_or_else(|| Error::unavailable("a node disconnected during the handshake"))?
            .map_err(|e| match e.kind() {
                std::io::ErrorKind::InvalidData => protocol_error("an invalid handshake"),
                _ => lost(e),
            })?;
        let other =
            Hello::decode(bytes.freeze()).map_err(|_| protocol_error("an invalid handshake"))?;
        check(own, &other)?;
        // Keep the read buffer: the peer may have sent frames right after its handshake.
        let framed = framed.map_codec(|_| codec());
        Ok((framed, other))
    };
    clock::timeout(timeout, work)
        .await
        .unwrap_or_else(|| Err(Error::unavailable("handshake with a node timed out")))
}

fn check(own: &Hello, other: &Hello) -> Result<()> {
    if other.magic != MAGIC {
        return Err(protocol_error("an invalid handshake"));
    }
    if other.version < OLDEST_VERSION || other.oldest > PROTOCOL_VERSION {
        return Err(Error::unavailable(format!(
            "node {} speaks version {} of the protocol, this one version {PROTOCOL_VERSION}",
            other.node, other.version
        ))
        .with_hint(
            "Nodes are compatible with the previous release only. Upgrade one release at a time.",
        ));
    }
    if other.common_codec() < OLDEST_CODEC_VERSION {
        let message = format!(
            "node {} runs a release before 027af10, and a rolling upgrade cannot skip a release",
            other.node
        );
        return Err(Error::new(ErrorKind::Unavailable, SKIPPED_RELEASE, message).with_hint("Upgrade every node to 027af10 first, or stop all nodes and start them with this release."));
    }
    for (wanted, there) in [(other.wanted, own.node), (own.wanted, other.node)] {
        if wanted != 0 && wanted != there {
            return Err(Error::unavailable(format!(
                "expected node {wanted}, but node {there} is at its address"
            )));
        }
    }
    if other.cluster != own.cluster && !other.cluster.is_empty() && !own.cluster.is_empty() {
        return Err(Error::unavailable(format!(
            "node {} belongs to cluster \"{}\", this one to \"{}\"",
            other.node, other.cluster, own.cluster
        )));
    }
    Ok(())
}
