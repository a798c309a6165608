//! Sends commands to another server in batches, and serves such batches.
//!
//! ```text
//! request    for each entry: extensions, data
//! response   for each entry: status:u8, then the response or the error's text
//! ```
//! Each byte string follows its length:u32le.

use std::sync::Arc;

use autopilot_operator::http::{ApiError, Call, Reply};
use axum::http::StatusCode;
use bytes::Bytes;
use futures_util::future::join_all;

use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;

use crate::machine::control::encoding::{DecodeError, Reader, put_bytes};
use crate::machine::packed::COMMANDS_MAX;

/// A batch takes no further entry once it has this many bytes, or [`COMMANDS_MAX`] entries.
const BATCH_BYTES: usize = 1 << 20;
pub(super) const BODY_BYTES_MAX: usize = 4 * BATCH_BYTES;
/// Batches in flight to another server.
pub(super) const REQUESTS_MAX: usize = 2;
/// How many times a batch may yield to the runtime while further entries keep arriving.
const YIELDS_MAX: usize = 4;

// The status byte of each entry in a response.
const APPLIED: u8 = 0;
const RETRY: u8 = 1;
const INVALID: u8 = 2;
const DISK_FULL: u8 = 3;
const UNKNOWN: u8 = 4;

pub(super) type Outcome = Result<Bytes, ApiError>;

struct QueuedCommand {
    data: Bytes,
    extensions: Bytes,
    reply: oneshot::Sender<Outcome>,
}

/// Collects commands into batches.
pub(super) struct Outbox(mpsc::Sender<QueuedCommand>);

impl Outbox {
    /// Returns the outbox and its task. `send` gets the body and the entry count of each batch, and returns an outcome
    /// for each entry. While `in_flight_max` batches are being sent, the next one grows.
    pub(super) fn new<F: Future<Output = Vec<Outcome>> + Send + 'static>(
        in_flight_max: usize,
        send: impl Fn(Bytes, usize) -> F,
    ) -> (Self, impl Future<Output = ()>) {
        let (sender, queue) = mpsc::channel(COMMANDS_MAX);
        (Self(sender), run(queue, in_flight_max, send))
    }

    /// Returns `None` if the task has ended. The command may have been sent.
    pub(super) async fn send(&self, data: Bytes, extensions: Bytes) -> Option<Outcome> {
        let (reply, mut outcome) = oneshot::channel();
        self.0.send(QueuedCommand { data, extensions, reply }).await.ok()?;
        // A command that is sent while the task ends can stay in the closed queue, and its reply is never dropped.
        tokio::select! {
            biased;
            outcome = &mut outcome => outcome.ok(),
            () = self.0.closed() => outcome.try_recv().ok(),
        }
    }
}

async fn run<F: Future<Output = Vec<Outcome>> + Send + 'static>(
    mut queue: mpsc::Receiver<QueuedCommand>,
    in_flight_max: usize,
    send: impl Fn(Bytes, usize) -> F,
) {
    let mut in_flight = JoinSet::new();
    while let Some(first) = queue.recv().await {
        if in_flight.len() >= in_flight_max {
            in_flight.join_next().await;
        }
        // The responses to one batch wake many clients at once. Let them join this one.
        for _ in 0..YIELDS_MAX {
            let waiting = queue.len();
            tokio::task::yield_now().await;
            if queue.len() == waiting {
                break;
            }
        }
        let mut body = Vec::new();
        let mut replies = Vec::new();
        let mut next = Some(first);
        while let Some(entry) = next.take() {
            if !entry.reply.is_closed() {
                put_bytes(&mut body, &entry.extensions);
                put_bytes(&mut body, &entry.data);
                replies.push(entry.reply);
            }
            if body.len() < BATCH_BYTES && replies.len() < COMMANDS_MAX {
                next = queue.try_recv().ok();
            }
        }
        if replies.is_empty() {
            continue;
        }
        let outcomes = send(body.into(), replies.len());
        in_flight.spawn(async move {
            for (reply, outcome) in replies.into_iter().zip(outcomes.await) {
                let _ = reply.send(outcome);
            }
        });
    }
}

/// Splits the response to a batch of `length` entries.
pub(super) fn outcomes(response: Outcome, length: usize) -> Vec<Outcome> {
    let mut reader = response.map(Reader::new);
    let next = || {
        read_outcome(reader.as_mut().map_err(|error| error.clone())?).unwrap_or_else(|error| {
            Err(ApiError::OutcomeUnknown(format!("the response is malformed: {error}")))
        })
    };
    std::iter::repeat_with(next).take(length).collect()
}

fn read_outcome(reader: &mut Reader) -> Result<Outcome, DecodeError> {
    let status = reader.u8()?;
    let bytes = reader.bytes("response", usize::MAX)?;
    let text = || String::from_utf8_lossy(&bytes).into_owned();
    Ok(match status {
        APPLIED => Ok(bytes),
        RETRY => Err(ApiError::Unavailable(text())),
        INVALID => Err(ApiError::BadRequest(text())),
        DISK_FULL => Err(ApiError::DiskFull(text())),
        _ => Err(ApiError::OutcomeUnknown(text())),
    })
}

/// Passes each entry of the batch in a request to `handle(data, extensions)`.
pub(super) async fn serve<F: Future<Output = Outcome>>(
    call: Arc<Call>,
    handle: impl Fn(Bytes, Bytes) -> F,
) -> Result<Reply, ApiError> {
    let entries = read_batch(call.body.clone())
        .map_err(|error| ApiError::BadRequest(format!("malformed batch: {error}")))?;
    let mut body = Vec::new();
    for outcome in join_all(entries.into_iter().map(|(data, extensions)| handle(data, extensions))).await {
        body.push(match &outcome {
            Ok(_) => APPLIED,
            Err(error) if error.may_be_retried() => RETRY,
            Err(ApiError::BadRequest(_) | ApiError::TooLarge { .. }) => INVALID,
            Err(ApiError::DiskFull(_)) => DISK_FULL,
            Err(_) => UNKNOWN,
        });
        put_bytes(&mut body, &outcome.unwrap_or_else(|error| error.to_string().into()));
    }
    Ok(Reply::new(StatusCode::OK, "application/octet-stream", body))
}

fn read_batch(body: Bytes) -> Result<Vec<(Bytes, Bytes)>, DecodeError> {
    let mut reader = Reader::new(body);
    let mut entries = Vec::new();
    while !reader.is_empty() && entries.len() < COMMANDS_MAX {
        // Copies, because a slice in the log would keep the whole batch alive.
        let extensions = Bytes::copy_from_slice(&reader.bytes("extensions", 256)?);
        entries.push((Bytes::copy_from_slice(&reader.bytes("command", BODY_BYTES_MAX)?), extensions));
    }
    reader.finish().map(|()| entries)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn command_left_in_closed_queue_fails() {
        let (sender, mut queue) = mpsc::channel(1);
        let outbox = Outbox(sender);
        // This leaves the command in the queue, as a send does that races with the end of the task.
        let both =
            async { tokio::join!(biased; outbox.send(Bytes::new(), Bytes::new()), async { queue.close() }) };
        let (outcome, ()) = tokio::time::timeout(Duration::from_secs(60), both).await.expect("a reply");
        assert!(outcome.is_none());
    }
}
