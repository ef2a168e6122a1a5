//! Calls and streams over real sockets and in-memory pipes; garbage, wrong versions and peers that
//! do not read.

use crate::frame::{FrameKind, RpcFrame, codec};
use crate::handshake::{Hello, exchange_hello};
use crate::stream::{MAX_MESSAGE_BYTES, WINDOW_BYTES};
use crate::{RpcConnection, RpcHandler, RpcPeer, RpcServer, RpcStream};
use bytes::Bytes;
use eddyline_types::{Error, ErrorKind, Result};
use futures::future::BoxFuture;
use futures::{SinkExt, StreamExt};
use prost::Message;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::net::TcpStream;
use tokio_util::codec::{Framed, LengthDelimitedCodec};

const WAIT: Duration = Duration::from_secs(10);
const ECHO: u32 = 1;
const REFUSE: u32 = 2;
const SLEEP: u32 = 3;
const DOUBLE: u32 = 4;

struct Echo;

impl RpcHandler for Echo {
    fn call(&self, method: u32, payload: Bytes) -> BoxFuture<'_, Result<Bytes>> {
        Box::pin(async move {
            match method {
                ECHO => Ok(payload),
                SLEEP => {
                    eddyline_env::clock::sleep(Duration::from_secs(60)).await;
                    Ok(payload)
                }
                other => Err(Error::corruption(format!("method {other}")).with_hint("do not")),
            }
        })
    }

    fn stream<'a>(
        &'a self,
        method: u32,
        opening: Bytes,
        stream: &'a mut RpcStream,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            if method != DOUBLE {
                return Err(Error::internal("no such stream"));
            }
            stream.send(opening, WAIT).await?;
            while let Some(message) = stream.receive(WAIT).await? {
                stream.send(message.clone(), WAIT).await?;
                stream.send(message, WAIT).await?;
            }
            Ok(())
        })
    }
}

fn hello(node: u64) -> Hello {
    Hello::new("test", node)
}

async fn server() -> (RpcServer, RpcPeer) {
    let server = RpcServer::start("127.0.0.1:0", hello(1), Arc::new(Echo)).await.unwrap();
    let peer = RpcPeer::new(server.address().to_string(), hello(2), Arc::new(Echo));
    (server, peer)
}

/// A connection on one side, and the bare frames of the other.
async fn bare() -> (RpcConnection, Framed<DuplexStream, LengthDelimitedCodec>) {
    let (ours, theirs) = tokio::io::duplex(1 << 16);
    let (own, other) = (hello(1).into(), hello(2));
    let (connection, framed) = tokio::join!(
        RpcConnection::start(ours, &own, false, Arc::new(Echo)),
        exchange_hello(theirs, &other, WAIT)
    );
    (connection.unwrap(), framed.unwrap().0)
}

async fn ended(connection: &RpcConnection) -> Error {
    tokio::time::timeout(WAIT, connection.wait_ended()).await.unwrap()
}

#[tokio::test]
async fn calls_interleave_and_carry_errors() {
    let (_server, peer) = server().await;
    let slow = peer.call(SLEEP, Bytes::new(), Duration::from_millis(200));
    let calls = (0..100u8).map(|n| peer.call(ECHO, Bytes::from(vec![n; 1000]), WAIT));
    let (slow, answers) = tokio::join!(slow, futures::future::join_all(calls));
    assert_eq!(slow.unwrap_err().kind(), ErrorKind::Unavailable);
    for (n, answer) in answers.into_iter().enumerate() {
        assert_eq!(answer.unwrap(), vec![n as u8; 1000]);
    }
    let error = peer.call(REFUSE, Bytes::new(), WAIT).await.unwrap_err();
    assert_eq!(
        (error.kind(), error.message(), error.hint()),
        (ErrorKind::Corruption, "method 2", Some("do not"))
    );
}

#[tokio::test]
async fn a_peer_reconnects_after_the_server_was_away() {
    let (server, peer) = server().await;
    peer.call(ECHO, Bytes::new(), WAIT).await.unwrap();
    let address = server.address().to_string();
    let old = peer.connection().await.unwrap();
    drop(server);
    ended(&old).await;
    assert_eq!(
        peer.call(ECHO, Bytes::new(), WAIT).await.unwrap_err().kind(),
        ErrorKind::Unavailable
    );
    let _server = RpcServer::start(&address, hello(1), Arc::new(Echo)).await.unwrap();
    peer.call(ECHO, Bytes::new(), WAIT).await.unwrap();
}

#[tokio::test]
async fn a_connection_outlives_a_timeout_but_not_its_peer() {
    let (_server, peer) = server().await;
    let connection = peer.connection().await.unwrap();
    peer.call(SLEEP, Bytes::new(), Duration::from_millis(10)).await.unwrap_err();
    connection.call(ECHO, Bytes::new(), WAIT).await.unwrap();
    drop(peer);
    ended(&connection).await;
}

#[tokio::test]
async fn streams_move_more_than_their_window_in_both_directions() {
    let (_server, peer) = server().await;
    let connection = peer.connection().await.unwrap();
    let mut stream = connection.open(DOUBLE, Bytes::from_static(b"hi"), WAIT).await.unwrap();
    assert_eq!(stream.receive(WAIT).await.unwrap().unwrap(), "hi");
    let message = Bytes::from(vec![7u8; MAX_MESSAGE_BYTES / 2]);
    for _ in 0..20 {
        stream.send(message.clone(), WAIT).await.unwrap();
        for _ in 0..2 {
            assert_eq!(stream.receive(WAIT).await.unwrap().unwrap(), message);
        }
    }
    stream.close().await;
    assert_eq!(stream.receive(WAIT).await.unwrap(), None);
    let mut refused = connection.open(99, Bytes::new(), WAIT).await.unwrap();
    assert_eq!(refused.receive(WAIT).await.unwrap_err().message(), "no such stream");
}

#[tokio::test]
async fn credit_is_returned_in_batches() {
    let (connection, mut framed) = bare().await;
    let mut stream = connection.open(DOUBLE, Bytes::new(), WAIT).await.unwrap();
    let sizes = [1, 1000, 20_000, WINDOW_BYTES / 64];
    for size in sizes {
        let frame = RpcFrame::new(FrameKind::Data, stream.id, vec![0; size].into());
        framed.send(Bytes::from(frame.encode_to_vec())).await.unwrap();
        stream.receive(WAIT).await.unwrap();
    }
    let credit = loop {
        let frame = RpcFrame::read(framed.next().await.unwrap().unwrap().freeze()).unwrap();
        if frame.kind == FrameKind::Credit as i32 {
            break frame.credit;
        }
    };
    assert_eq!(credit as usize, sizes.iter().sum::<usize>());
}

#[tokio::test]
async fn a_slow_reader_stops_its_sender_and_nobody_else() {
    let (_server, peer) = server().await;
    let connection = peer.connection().await.unwrap();
    let mut stream = connection.open(DOUBLE, Bytes::new(), WAIT).await.unwrap();
    let message = Bytes::from(vec![1u8; MAX_MESSAGE_BYTES]);
    let mut sent = 0;
    let error = loop {
        match stream.send(message.clone(), Duration::from_millis(300)).await {
            Ok(()) => sent += message.len(),
            Err(error) => break error,
        }
        assert!(sent <= 4 * WINDOW_BYTES, "nobody reads, yet {sent} bytes were taken");
    };
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    peer.call(ECHO, Bytes::from_static(b"still here"), WAIT).await.unwrap();
}

#[tokio::test]
async fn a_node_from_before_the_last_release_is_refused_with_the_steps_to_take() {
    for (codec, is_refused) in [(None, true), (Some(16), true), (Some(26), false)] {
        let (ours, theirs) = tokio::io::duplex(4096);
        let own = Hello::new("c", 1);
        let mut old = Hello::new("c", 2);
        old.codec = codec;
        let wait = Duration::from_secs(5);
        let (result, _peer) =
            tokio::join!(exchange_hello(ours, &own, wait), exchange_hello(theirs, &old, wait));
        let hint = result.err().and_then(|error| error.hint().map(str::to_owned));
        assert_eq!(hint.is_some_and(|hint| hint.contains("stop all nodes")), is_refused);
    }
}

#[tokio::test]
async fn garbage_wrong_versions_and_foreign_clusters_are_refused() {
    let (server, peer) = server().await;
    for garbage in
        [&b"GET / HTTP/1.1\r\n\r\n"[..], &[0, 0, 0, 3, 1, 2, 3], &[255; 64], &[0, 0, 0, 0]]
    {
        let mut socket = TcpStream::connect(server.address()).await.unwrap();
        socket.write_all(garbage).await.unwrap();
        let mut rest = Vec::new();
        // The server says its hello and hangs up.
        tokio::time::timeout(WAIT, socket.read_to_end(&mut rest)).await.unwrap().ok();
        assert!(rest.len() < 200, "{garbage:?}");
    }
    let foreign =
        RpcPeer::new(server.address().to_string(), Hello::new("other", 3), Arc::new(Echo));
    let error = foreign.call(ECHO, Bytes::new(), WAIT).await.unwrap_err();
    assert!(error.message().contains("belongs to cluster"), "{error}");
    let (ours, theirs) = tokio::io::duplex(1 << 16);
    let mut newer = hello(9).encode_to_vec();
    // Field 2 is the version, field 6 the oldest that is understood: a tag, then the number.
    for tag in [0x10, 0x30] {
        let at = newer.windows(2).position(|w| w == [tag, 1]).unwrap();
        newer[at + 1] = 2;
    }
    let mut framed = Framed::new(theirs, codec());
    framed.send(Bytes::from(newer)).await.unwrap();
    let error = exchange_hello(ours, &hello(1), WAIT).await.map(|_| ()).unwrap_err();
    assert!(error.message().contains("speaks version 2"), "{error}");
    // An address that went to another node.
    let lost = RpcPeer::new(server.address().to_string(), hello(3).to(7), Arc::new(Echo));
    let error = lost.call(ECHO, Bytes::new(), WAIT).await.unwrap_err();
    assert!(error.message().contains("expected node 7, but node 1 is at its address"), "{error}");
    // Nobody else noticed.
    peer.call(ECHO, Bytes::new(), WAIT).await.unwrap();
}

#[tokio::test]
async fn a_silent_peer_is_given_up() {
    let (ours, _theirs) = tokio::io::duplex(1 << 16);
    let error =
        exchange_hello(ours, &hello(1), Duration::from_millis(50)).await.map(|_| ()).unwrap_err();
    assert!(error.message().contains("handshake with a node timed out"), "{error}");
}

#[tokio::test]
async fn frames_that_break_the_protocol_end_the_connection() {
    let data = |stream, bytes| RpcFrame::new(FrameKind::Data, stream, Bytes::from(vec![0; bytes]));
    let mut open = RpcFrame::new(FrameKind::Open, 3, Bytes::new());
    open.method = DOUBLE;
    let mut credit = RpcFrame::new(FrameKind::Credit, 3, Bytes::new());
    credit.credit = u32::MAX;
    let cases: Vec<(&str, Vec<Bytes>)> = vec![
        ("cannot be decoded", vec![Bytes::from_static(b"\xff\xff\xff\xff")]),
        ("kind 42", vec![RpcFrame { kind: 42, ..data(1, 0) }.encode_to_vec().into()]),
        (
            "wrong side",
            vec![RpcFrame::new(FrameKind::Call, 2, Bytes::new()).encode_to_vec().into()],
        ),
        ("more credit", vec![open.encode_to_vec().into(), credit.encode_to_vec().into()]),
        ("stream number twice", vec![open.encode_to_vec().into(), open.encode_to_vec().into()]),
        (
            "more than a stream's window",
            std::iter::once(open.encode_to_vec())
                .chain((0..64).map(|_| data(3, WINDOW_BYTES / 4).encode_to_vec()))
                .map(Bytes::from)
                .collect(),
        ),
    ];
    for (expected, frames) in cases {
        let (connection, framed) = bare().await;
        let (mut sink, mut source) = framed.split();
        eddyline_env::spawn::task("drain", async move {
            while source.next().await.is_some_and(|f| f.is_ok()) {}
        });
        for frame in frames {
            if sink.send(frame).await.is_err() {
                break;
            }
        }
        let error = ended(&connection).await;
        assert!(error.message().contains(expected), "{expected}: {error}");
        assert!(connection.call(ECHO, Bytes::new(), WAIT).await.is_err());
    }
}

#[tokio::test]
async fn a_peer_that_takes_no_bytes_is_given_up() {
    let (connection, _unread) = bare().await;
    let calls = (0..200).map(|_| connection.call(ECHO, Bytes::from(vec![0; 10_000]), WAIT));
    for answer in futures::future::join_all(calls).await {
        assert_eq!(answer.unwrap_err().kind(), ErrorKind::Unavailable);
    }
    assert!(connection.ended().unwrap().message().contains("takes no bytes"));
}

#[tokio::test(start_paused = true)]
async fn a_slow_link_carries_a_large_frame() {
    async fn throttle(
        mut from: impl tokio::io::AsyncRead + Unpin,
        mut to: impl tokio::io::AsyncWrite + Unpin,
    ) {
        let mut buffer = vec![0; 1 << 14];
        while let Ok(length @ 1..) = from.read(&mut buffer).await {
            eddyline_env::clock::sleep(Duration::from_millis(100)).await;
            if to.write_all(&buffer[..length]).await.is_err() {
                return;
            }
        }
    }
    let [(ours, near), (theirs, far)] = [(); 2].map(|()| tokio::io::duplex(1 << 14));
    let [near, far] = [near, far].map(tokio::io::split);
    eddyline_env::spawn::task(
        "link",
        futures::future::join(throttle(near.0, far.1), throttle(far.0, near.1)),
    );
    let (own, other) = (hello(1).into(), hello(2).into());
    let (caller, _callee) = tokio::join!(
        RpcConnection::start(ours, &own, true, Arc::new(Echo)),
        RpcConnection::start(theirs, &other, false, Arc::new(Echo))
    );
    let payload = Bytes::from(vec![7; 1 << 20]);
    assert!(caller.unwrap().call(ECHO, payload.clone(), 6 * WAIT).await.unwrap() == payload);
}

#[tokio::test(start_paused = true)]
async fn a_peer_that_stops_inside_a_frame_is_given_up() {
    let (connection, mut theirs) = bare().await;
    eddyline_env::clock::sleep(Duration::from_secs(1)).await;
    theirs.get_mut().write_all(&[0, 0, 1, 0, 7]).await.unwrap();
    let stopped = eddyline_env::clock::now();
    assert!(ended(&connection).await.message().contains("is silent"));
    assert_eq!(stopped.elapsed(), crate::transport::NODE_TIMEOUT);
}
