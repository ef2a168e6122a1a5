//! A broker's connection. It writes while it waits for input, so that neither side blocks on a full
//! socket.

use crate::network::tls::ClientSocket;
use bytes::{Buf, BytesMut};
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::AsyncWrite;

const READ_BYTES: usize = 256 << 10;

pub(crate) struct BufferedSocket {
    socket: Box<dyn ClientSocket>,
    pub input: BytesMut,
    pub output: BytesMut,
}

impl BufferedSocket {
    pub fn new(socket: Box<dyn ClientSocket>) -> Self {
        BufferedSocket { socket, input: BytesMut::new(), output: BytesMut::new() }
    }

    fn poll_output(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.output.is_empty() {
            match ready!(Pin::new(&mut self.socket).poll_write(cx, &self.output))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.output.advance(written),
            }
        }
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    /// Sends output until there is more input. Unless it `reads`, it returns only with an error.
    /// Cancel-safe.
    pub async fn exchange(&mut self, reads: bool) -> io::Result<()> {
        if self.input.capacity() - self.input.len() < READ_BYTES / 4 {
            self.input.reserve(READ_BYTES);
        }
        let poll = |cx: &mut Context<'_>| {
            let written = self.poll_output(cx);
            let read = if reads {
                tokio_util::io::poll_read_buf(Pin::new(&mut self.socket), cx, &mut self.input)
            } else {
                Poll::Pending
            };
            // Input goes first, because it may say why the server has closed the connection.
            match (read, written) {
                (Poll::Ready(Ok(0)), _) => {
                    Poll::Ready(Err(io::Error::other("the connection was closed")))
                }
                (Poll::Ready(read), _) => Poll::Ready(read.map(drop)),
                (_, Poll::Ready(Err(error))) => Poll::Ready(Err(error)),
                _ => Poll::Pending,
            }
        };
        std::future::poll_fn(poll).await
    }
}
