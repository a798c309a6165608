//! Streams long responses in chunks.
//!
//! A chunk is produced when the connection can take it, and the task yields between chunks. A response of any length
//! thus holds one or two chunks in memory and blocks no thread for long, and a slow client costs nothing extra. The
//! content is fixed when the response starts.

use std::fmt;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::BoxError;
use bytes::Bytes;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Sleep;

/// The approximate chunk size.
pub const PIECE_BYTES: usize = 64 * 1024;
/// The memory one response may hold, in KiB: a chunk and the connection's unsent data.
pub(super) const HELD_KIB: u32 = 192;

/// A body that is produced in chunks.
pub trait Source: Send + Unpin + 'static {
    /// Appends about [`PIECE_BYTES`]. Returns `false` after the last chunk.
    ///
    /// # Errors
    /// The body is truncated, and the client must not treat it as complete.
    fn write(&mut self, out: &mut Vec<u8>) -> io::Result<bool>;
}

/// The streamed remainder of a response.
pub(super) struct Rest {
    body: Pin<Box<dyn Body<Data = Bytes, Error = BoxError> + Send>>,
}

impl Rest {
    pub(super) fn of(source: impl Source) -> Self {
        Self { body: Box::pin(Made { source: Some(source), rested: false }) }
    }

    /// Relays another server's body. Truncation, or idling for longer than `limit`, is passed on as an error.
    pub(super) fn handed_on(body: Incoming, limit: Duration) -> Self {
        Self { body: Box::pin(HandedOn { body, limit, silent: None }) }
    }

    /// Returns the whole body, which holds its share of the budget until it is dropped.
    pub(super) fn after(self, beginning: Bytes, room: Option<OwnedSemaphorePermit>) -> axum::body::Body {
        axum::body::Body::new(Whole { beginning: Some(beginning), rest: self, _room: room })
    }
}

impl fmt::Debug for Rest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Rest")
    }
}

struct Whole {
    beginning: Option<Bytes>,
    rest: Rest,
    _room: Option<OwnedSemaphorePermit>,
}

type Next = Poll<Option<Result<Frame<Bytes>, BoxError>>>;

impl Body for Whole {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Next {
        match self.beginning.take() {
            Some(beginning) => Poll::Ready(Some(Ok(Frame::data(beginning)))),
            None => self.rest.body.as_mut().poll_frame(context),
        }
    }

    fn size_hint(&self) -> SizeHint {
        let (rest, beginning) =
            (self.rest.body.size_hint(), self.beginning.as_ref().map_or(0, Bytes::len) as u64);
        // Preserve an exact length.
        rest.exact().map_or_else(SizeHint::new, |rest| SizeHint::with_exact(rest + beginning))
    }
}

/// A locally produced body.
struct Made<S: Source> {
    /// `None` once exhausted.
    source: Option<S>,
    /// Whether the task has yielded since the last chunk.
    rested: bool,
}

impl<S: Source> Body for Made<S> {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Next {
        let this = self.get_mut();
        let Some(source) = &mut this.source else { return Poll::Ready(None) };
        if !this.rested {
            this.rested = true;
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        let mut piece = Vec::with_capacity(PIECE_BYTES + PIECE_BYTES / 4);
        let more = source.write(&mut piece);
        this.rested = false;
        if !matches!(more, Ok(true)) {
            this.let_go();
        }
        Poll::Ready(Some(more.map(|_| Frame::data(piece.into())).map_err(Into::into)))
    }
}

impl<S: Source> Made<S> {
    /// Drops the source, which is slow if it holds the last reference to much deleted data.
    fn let_go(&mut self) {
        if let (Some(source), Ok(runtime)) = (self.source.take(), tokio::runtime::Handle::try_current()) {
            runtime.spawn_blocking(move || drop(source));
        }
    }
}

impl<S: Source> Drop for Made<S> {
    fn drop(&mut self) {
        self.let_go();
    }
}

struct HandedOn {
    body: Incoming,
    limit: Duration,
    /// The idle timer; runs while waiting for data.
    silent: Option<Pin<Box<Sleep>>>,
}

impl Body for HandedOn {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Next {
        if let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(context) {
            self.silent = None;
            return Poll::Ready(frame.map(|frame| frame.map_err(Into::into)));
        }
        let limit = self.limit;
        let silent = self.silent.get_or_insert_with(|| Box::pin(tokio::time::sleep(limit)));
        silent.as_mut().poll(context).map(|()| Some(Err(io::Error::from(io::ErrorKind::TimedOut).into())))
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
