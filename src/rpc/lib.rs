//! Node-to-node messages: one multiplexed TCP connection per pair, with calls and credit-controlled
//! streams. Knows no payload.
//!
//! Reading order: [`frame`] (bytes on the wire), [`handshake`] (who talks, in which version),
//! [`transport`], [`tls`] with [`pem`], [`connection`] (multiplexing), [`stream`] (credits),
//! [`server`] and [`peer`] (accept, connect and reconnect).
//!
//! Invariants: every queue is bounded or credited; every wait has a deadline; bytes that make no
//! sense end the connection with one error and touch nothing else; nothing is sent twice (a call
//! whose answer is lost is reported, not repeated).

mod activity;
pub mod connection;
pub mod frame;
pub mod handshake;
pub mod peer;
pub mod pem;
pub mod server;
pub mod stream;
#[cfg(test)]
mod tests;
pub mod tls;
#[cfg(test)]
mod tls_test;
pub mod transport;

pub use connection::{RpcConnection, RpcHandler};
pub use handshake::{CODEC_VERSION, Hello, LocalEndpoint, OLDEST_CODEC_VERSION, SKIPPED_RELEASE};
pub use peer::RpcPeer;
pub use server::RpcServer;
pub use stream::{ReceiveHalf, RpcStream, SendHalf};
pub use tls::ClusterTls;
pub use transport::RpcTransport;
