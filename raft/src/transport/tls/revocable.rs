//! A connection that fails as soon as its peer is no longer trusted.

use std::fmt;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// A future that completes when a peer is no longer trusted.
pub type Revocation = Pin<Box<dyn Future<Output = ()> + Send + Sync>>;

/// A stream whose reads and writes, pending ones included, fail once its [`Revocation`] has completed.
pub struct Revocable<S> {
    stream: S,
    /// `None` once it has completed.
    revocation: Option<Revocation>,
}

impl<S: Unpin> Revocable<S> {
    /// Wraps a stream.
    pub fn new(stream: S, revocation: Revocation) -> Self {
        Self { stream, revocation: Some(revocation) }
    }

    fn trusted(&mut self, cx: &mut Context<'_>) -> io::Result<Pin<&mut S>> {
        if self.revocation.as_mut().is_some_and(|revocation| revocation.as_mut().poll(cx).is_pending()) {
            return Ok(Pin::new(&mut self.stream));
        }
        self.revocation = None;
        Err(io::Error::new(io::ErrorKind::ConnectionAborted, "the peer is no longer trusted"))
    }
}

impl<S> fmt::Debug for Revocable<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Revocable").field("revoked", &self.revocation.is_none()).finish_non_exhaustive()
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Revocable<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.get_mut().trusted(cx)?.poll_read(cx, into)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Revocable<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.get_mut().trusted(cx)?.poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.get_mut().trusted(cx)?.poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().trusted(cx)?.poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_shutdown(cx)
    }
}
