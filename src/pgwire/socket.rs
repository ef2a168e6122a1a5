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

pub(crate) enum Reader {
    Plain(OwnedReadHalf),
    Tls(ReadHalf<TlsStream<TcpStream>>),
    /// TLS is being set up, or has failed.
    None,
}

pub(crate) enum Writer {
    Plain(OwnedWriteHalf),
    Tls(WriteHalf<TlsStream<TcpStream>>),
    /// See [`Reader::None`].
    None,
}

/// Upgrades both halves to TLS.
pub(crate) async fn secure(reader: &mut Reader, writer: &mut Writer, config: Arc<ServerConfig>) -> io::Result<()> {
    let halves = (std::mem::replace(reader, Reader::None), std::mem::replace(writer, Writer::None));
    let (Reader::Plain(read), Writer::Plain(write)) = halves else { return Err(io::ErrorKind::NotConnected.into()) };
    let stream = read.reunite(write).map_err(io::Error::other)?;
    let (read, write) = tokio::io::split(TlsAcceptor::from(config).accept(stream).await?);
    (*reader, *writer) = (Reader::Tls(read), Writer::Tls(write));
    Ok(())
}

impl AsyncRead for Reader {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Reader::Plain(half) => Pin::new(half).poll_read(cx, buffer),
            Reader::Tls(half) => Pin::new(half).poll_read(cx, buffer),
            Reader::None => Poll::Ready(Ok(())),
        }
    }
}

impl AsyncWrite for Writer {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Writer::Plain(half) => Pin::new(half).poll_write(cx, bytes),
            Writer::Tls(half) => Pin::new(half).poll_write(cx, bytes),
            Writer::None => Poll::Ready(Ok(0)),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Writer::Plain(half) => Pin::new(half).poll_flush(cx),
            Writer::Tls(half) => Pin::new(half).poll_flush(cx),
            Writer::None => Poll::Ready(Ok(())),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Writer::Plain(half) => Pin::new(half).poll_shutdown(cx),
            Writer::Tls(half) => Pin::new(half).poll_shutdown(cx),
            Writer::None => Poll::Ready(Ok(())),
        }
    }
}
