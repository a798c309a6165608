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
use tokio::time::Sleep;

/// The approximate chunk size.
pub const PIECE_BYTES: usize = 64 * 1024;
/// The memory one response may hold, in KiB: a chunk and the connection's unsent data.
pub(super) const STREAM_BUFFER_KIB: usize = 192;

/// A value that frees memory for other responses when it is dropped.
pub(super) trait Reservation: fmt::Debug + Send + Sync {}

impl<T: fmt::Debug + Send + Sync> Reservation for T {}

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
    pub(super) fn from_source(source: impl Source) -> Self {
        Self { body: Box::pin(SourceBody { source: Some(source), yielded: false }) }
    }

    /// Relays another server's body. Truncation, or idling for longer than `idle_timeout`, is passed on as an error.
    pub(super) fn relayed(body: Incoming, idle_timeout: Duration) -> Self {
        Self { body: Box::pin(RelayedBody { body, idle_timeout, idle_timer: None }) }
    }

    /// Returns the whole body, which holds its share of the response memory limit until it is dropped.
    pub(super) fn into_body(
        self,
        first_chunk: Bytes,
        permit: Option<Box<dyn Reservation>>,
    ) -> axum::body::Body {
        axum::body::Body::new(ChainedBody { first_chunk: Some(first_chunk), rest: self, _permit: permit })
    }
}

impl fmt::Debug for Rest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Rest")
    }
}

/// A first chunk, followed by the streamed remainder.
struct ChainedBody {
    first_chunk: Option<Bytes>,
    rest: Rest,
    _permit: Option<Box<dyn Reservation>>,
}

type FramePoll = Poll<Option<Result<Frame<Bytes>, BoxError>>>;

impl Body for ChainedBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> FramePoll {
        match self.first_chunk.take() {
            Some(first_chunk) => Poll::Ready(Some(Ok(Frame::data(first_chunk)))),
            None => self.rest.body.as_mut().poll_frame(context),
        }
    }

    fn size_hint(&self) -> SizeHint {
        let rest = self.rest.body.size_hint();
        let first_chunk = self.first_chunk.as_ref().map_or(0, Bytes::len) as u64;
        // Preserve an exact length.
        rest.exact().map_or_else(SizeHint::new, |rest| SizeHint::with_exact(rest + first_chunk))
    }
}

/// A locally produced body.
struct SourceBody<S: Source> {
    /// `None` once exhausted.
    source: Option<S>,
    /// Whether the task has yielded since the last chunk.
    yielded: bool,
}

impl<S: Source> Body for SourceBody<S> {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> FramePoll {
        let this = self.get_mut();
        let Some(source) = &mut this.source else { return Poll::Ready(None) };
        if !this.yielded {
            this.yielded = true;
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        let mut chunk = Vec::with_capacity(PIECE_BYTES + PIECE_BYTES / 4);
        let more = source.write(&mut chunk);
        this.yielded = false;
        if !matches!(more, Ok(true)) {
            this.drop_source();
        }
        Poll::Ready(Some(more.map(|_| Frame::data(chunk.into())).map_err(Into::into)))
    }
}

impl<S: Source> SourceBody<S> {
    /// Drops the source, which is slow if it holds the last reference to much deleted data.
    fn drop_source(&mut self) {
        if let (Some(source), Ok(runtime)) = (self.source.take(), tokio::runtime::Handle::try_current()) {
            runtime.spawn_blocking(move || drop(source));
        }
    }
}

impl<S: Source> Drop for SourceBody<S> {
    fn drop(&mut self) {
        self.drop_source();
    }
}

/// A body that is relayed from another server.
struct RelayedBody {
    body: Incoming,
    idle_timeout: Duration,
    /// Runs while waiting for data.
    idle_timer: Option<Pin<Box<Sleep>>>,
}

impl Body for RelayedBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> FramePoll {
        if let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(context) {
            self.idle_timer = None;
            return Poll::Ready(frame.map(|frame| frame.map_err(Into::into)));
        }
        let idle_timeout = self.idle_timeout;
        let idle_timer = self.idle_timer.get_or_insert_with(|| Box::pin(tokio::time::sleep(idle_timeout)));
        idle_timer.as_mut().poll(context).map(|()| Some(Err(io::Error::from(io::ErrorKind::TimedOut).into())))
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
