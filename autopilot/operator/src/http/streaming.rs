//! Long answers, made and sent piece by piece.
//!
//! A piece is made when the connection has room for it, and between two of them others get their turn. So an answer takes memory
//! for a piece or two however long it is, no thread is busy with it for long, and who reads slowly or not at all costs nothing
//! more. What such an answer is made of is fixed at its beginning.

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

/// About how much is made at a time.
pub const PIECE_BYTES: usize = 64 * 1024;
/// What one answer may hold at a time, in KiB: a piece, and what the connection has not sent yet.
pub(super) const HELD_KIB: u32 = 192;

/// Something long that can be written a bit at a time.
pub trait Source: Send + Unpin + 'static {
    /// Appends about [`PIECE_BYTES`]. False once that was the end.
    ///
    /// # Errors
    /// There is no more, and the client must not take what it has for all.
    fn write(&mut self, out: &mut Vec<u8>) -> io::Result<bool>;
}

/// What follows the beginning of an answer.
pub(super) struct Rest {
    body: Pin<Box<dyn Body<Data = Bytes, Error = BoxError> + Send>>,
}

impl Rest {
    pub(super) fn of(source: impl Source) -> Self {
        Self { body: Box::pin(Made { source: Some(source), rested: false }) }
    }

    /// What another server sends. An end before the end is passed on as such, and so is silence for longer than `limit`.
    pub(super) fn handed_on(body: Incoming, limit: Duration) -> Self {
        Self { body: Box::pin(HandedOn { body, limit, silent: None }) }
    }

    /// All of an answer, which keeps its share of the room for as long as it lasts.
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
        // A length that is known stays known.
        rest.exact().map_or_else(SizeHint::new, |rest| SizeHint::with_exact(rest + beginning))
    }
}

/// What is made here.
struct Made<S: Source> {
    /// Until its end.
    source: Option<S>,
    /// Whether others have had their turn since the last piece.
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
    /// It may be the last one to hold much that was deleted meanwhile, which takes its time.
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
    /// Runs while there is room for more, and nothing comes.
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
