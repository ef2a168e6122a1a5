//! The two halves of a connection, in the clear or over TLS.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf, ReadHalf, WriteHalf};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::server::TlsStream;

pub(crate) enum SocketReader {
    Plain(OwnedReadHalf),
    Tls(ReadHalf<TlsStream<TcpStream>>),
    /// TLS is being set up, or has failed.
    None,
}

pub(crate) enum SocketWriter {
    Plain(OwnedWriteHalf),
    Tls(WriteHalf<TlsStream<TcpStream>>),
    /// See [`SocketReader::None`].
    None,
}

/// Upgrades both halves to TLS.
pub(crate) async fn secure(
    reader: &mut SocketReader,
    writer: &mut SocketWriter,
    config: Arc<ServerConfig>,
) -> io::Result<()> {
    let halves = (
        std::mem::replace(reader, SocketReader::None),
        std::mem::replace(writer, SocketWriter::None),
    );
    let (SocketReader::Plain(read), SocketWriter::Plain(write)) = halves else {
        return Err(io::ErrorKind::NotConnected.into());
    };
    let stream = read.reunite(write).map_err(io::Error::other)?;
    let (read, write) = tokio::io::split(TlsAcceptor::from(config).accept(stream).await?);
    (*reader, *writer) = (SocketReader::Tls(read), SocketWriter::Tls(write));
    Ok(())
}

impl AsyncRead for SocketReader {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            SocketReader::Plain(half) => Pin::new(half).poll_read(cx, buffer),
            SocketReader::Tls(half) => Pin::new(half).poll_read(cx, buffer),
            SocketReader::None => Poll::Ready(Ok(())),
        }
    }
}

impl AsyncWrite for SocketWriter {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            SocketWriter::Plain(half) => Pin::new(half).poll_write(cx, bytes),
            SocketWriter::Tls(half) => Pin::new(half).poll_write(cx, bytes),
            SocketWriter::None => Poll::Ready(Ok(0)),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            SocketWriter::Plain(half) => Pin::new(half).poll_flush(cx),
            SocketWriter::Tls(half) => Pin::new(half).poll_flush(cx),
            SocketWriter::None => Poll::Ready(Ok(())),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            SocketWriter::Plain(half) => Pin::new(half).poll_shutdown(cx),
            SocketWriter::Tls(half) => Pin::new(half).poll_shutdown(cx),
            SocketWriter::None => Poll::Ready(Ok(())),
        }
    }
}
