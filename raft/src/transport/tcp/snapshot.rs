//! Sends one snapshot over a connection of its own.
//!
//! The request is followed by the snapshot's data. A peer that supports resuming first responds with the offset from
//! which it needs the data.
//!
//! That happens within the same RPC. Chunks with individual offsets, as in the Raft paper, would cost a round trip each, and
//! a separate RPC to query the offset could return a stale result. hashicorp/raft does not resume.

use std::io::{self, Read};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::super::codec::{Call, FrameBuffer};
use super::super::convert::{self, InvalidMessage};
use super::{
    CHUNK, CHUNKS_WAITING, Context, RESPONSE_LIMITS, TcpOptions, read_response_frame, write_and_flush,
};
use crate::core::{ExpectedPeer, Peer, Request, Response, Sequence};
use crate::transport::layer::WriteHalf;
use crate::transport::{Incoming, SendError, SnapshotState};

/// The response timeout grows by one second per this many bytes, because the peer may restore the snapshot
/// before it responds.
const INSTALL_RATE: u64 = 1 << 20;

/// An outgoing snapshot transfer.
pub(super) struct Transfer {
    pub(super) to: Peer,
    pub(super) sequence: Sequence,
    pub(super) request: Request,
    pub(super) expected_peer: ExpectedPeer,
    pub(super) state: SnapshotState,
    /// Set if the peer supports resuming from an offset.
    pub(super) checksum: Option<u64>,
    pub(super) stop: CancellationToken,
    /// One snapshot at a time for each peer.
    pub(super) permit: OwnedSemaphorePermit,
}

impl Transfer {
    pub(super) async fn run(self, context: Arc<Context>) {
        let Self { to, sequence, request, expected_peer, state, checksum, stop, permit } = self;
        let sent = tokio::select! {
            () = stop.cancelled() => Err(SendError::Broken(io::ErrorKind::ConnectionAborted.into())),
            sent = send(&context, &to, &request, expected_peer, (state, checksum)) => sent,
        };
        drop(permit);
        let id = to.id;
        context
            .deliver(match sent {
                Ok(response) => Incoming::Response { from: id, sequence, response },
                Err(reason) => Incoming::SendFailed { to: id, sequence, reason },
            })
            .await;
    }
}

async fn send(
    context: &Context,
    to: &Peer,
    request: &Request,
    expected_peer: ExpectedPeer,
    (state, checksum): (SnapshotState, Option<u64>),
) -> Result<Response, SendError> {
    let Request::InstallSnapshot { term, meta } = request else {
        let text = "send_snapshot requires an InstallSnapshot request";
        return Err(SendError::Broken(io::Error::new(io::ErrorKind::InvalidInput, text)));
    };
    let options = &context.options;
    let stream = context.dialer.connect(to, options.connect_timeout).await?;
    let (mut read, mut write) = stream.into_split();
    let mut head = BytesMut::new();
    let snapshot = (*term, meta, checksum);
    context.local.encode_snapshot_to(&to.id, snapshot, expected_peer, options.time_format, &mut head);
    let mut frames = FrameBuffer::new(RESPONSE_LIMITS);
    let limit = options.snapshot_timeout.saturating_add(Duration::from_secs(meta.size / INSTALL_RATE));
    let refused = |error: InvalidMessage| SendError::Refused(error.to_string());
    let mut offset = 0;
    if checksum.is_some() {
        write_one(&mut write, &head.split().freeze(), options).await.map_err(SendError::Broken)?;
        // The peer may verify all its partial data before it sends the offset.
        let interim =
            timeout(limit, read_response_frame(&mut read, &mut frames, Call::InstallSnapshot)).await;
        let interim = interim.map_err(|_| SendError::TimedOut)??;
        let Some(resume_offset) = convert::read_resume_offset(&interim, meta.size).map_err(refused)? else {
            return convert::read_response(interim, &to.id, None).map_err(refused);
        };
        tracing::debug!(follower = %to.id, last = %meta.last, offset = resume_offset, "sending snapshot data");
        offset = resume_offset;
    }
    let chunks = read_chunks(context, state, offset, meta.size);
    let writing = write_all(&mut write, head.freeze(), chunks, options);
    let reading = read_response_frame(&mut read, &mut frames, Call::InstallSnapshot);
    tokio::pin!(reading);
    // A peer that rejects the snapshot responds before it has received all of it.
    let response = tokio::select! {
        biased;
        response = &mut reading => response,
        written = writing => {
            written.map_err(SendError::Broken)?;
            timeout(limit, reading).await.map_err(|_| SendError::TimedOut)?
        }
    };
    convert::read_response(response?, &to.id, None).map_err(refused)
}

/// Reads the state from `offset` on a blocking thread, a few chunks ahead of the connection.
fn read_chunks(
    context: &Context,
    mut state: SnapshotState,
    offset: u64,
    size: u64,
) -> mpsc::Receiver<io::Result<Bytes>> {
    let (sender, chunks) = mpsc::channel(CHUNKS_WAITING);
    let read = move || {
        if let Err(error) = skip(&mut state, offset) {
            let _ = sender.blocking_send(Err(error));
            return;
        }
        let mut remaining = size - offset;
        while remaining > 0 {
            let mut chunk = vec![0; remaining.min(CHUNK as u64) as usize];
            let read = state.read_exact(&mut chunk).map(|()| Bytes::from(chunk));
            remaining = remaining.saturating_sub(CHUNK as u64);
            let failed = read.is_err();
            if sender.blocking_send(read).is_err() || failed {
                return;
            }
        }
    };
    context.tasks.spawn_blocking_on(read, &context.runtime);
    chunks
}

/// Skips the bytes that the peer already has. This is fast because they were just read to verify the
/// checksum.
fn skip(state: &mut SnapshotState, bytes: u64) -> io::Result<()> {
    let skipped = io::copy(&mut state.take(bytes), &mut io::sink())?;
    if skipped == bytes { Ok(()) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
}

async fn write_all(
    write: &mut WriteHalf,
    head: Bytes,
    mut chunks: mpsc::Receiver<io::Result<Bytes>>,
    options: &TcpOptions,
) -> io::Result<()> {
    let mut next = Some(Ok(head));
    while let Some(chunk) = next {
        write_one(write, &chunk?, options).await?;
        next = chunks.recv().await;
    }
    Ok(())
}

async fn write_one(write: &mut WriteHalf, chunk: &Bytes, options: &TcpOptions) -> io::Result<()> {
    let limit = options.transfer_timeout(options.io_timeout, chunk.len());
    timeout(limit, write_and_flush(write, chunk)).await?
}
