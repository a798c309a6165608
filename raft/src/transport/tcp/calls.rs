//! Sends calls to one server, over a connection of their own. Its task ends with the connection, and the next call starts
//! another.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::BytesMut;
use tokio::io::AsyncReadExt;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

use super::super::calls::{CallFailure, OutgoingCall};
use super::super::codec::calls::CallFrame;
use super::super::codec::{Call, FrameBuffer, Limits};
use super::super::convert;
use super::{BUFFER_RETAINED_MAX, CALLS_MAX, Context, RESPONSE_LIMITS, read_response_frame, write_and_flush};
use crate::core::Peer;
use crate::transport::SendError;
use crate::transport::layer::{ByteStream, ReadHalf, WriteHalf};

/// Requests are batched up to about this many bytes per write.
const WRITE_BYTES: usize = 256 << 10;
/// For how long calls fail without another dial. Otherwise busy callers could use up the ports that Raft needs.
const DIAL_PAUSE: Duration = Duration::from_millis(50);
/// The same for a server that takes no calls. hashicorp/raft logs a warning for each attempt.
const UNSUPPORTED_PAUSE: Duration = Duration::from_secs(1);
/// For how long a connection to an unknown server is used. Its address may be a name that stands for several.
const ANONYMOUS_LIFETIME: Duration = Duration::from_millis(250);
/// How often a silent connection is checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub(super) async fn run(context: Arc<Context>, to: Peer, mut queue: mpsc::Receiver<OutgoingCall>) {
    let sending = async {
        match open(&context, &to).await {
            Ok(stream) => exchange(&context, &to, stream, &mut queue).await,
            Err(failure) => {
                let is_unsupported = matches!(failure, CallFailure::Unsupported);
                let until = Instant::now() + if is_unsupported { UNSUPPORTED_PAUSE } else { DIAL_PAUSE };
                while let Ok(Some(call)) = timeout_at(until, queue.recv()).await {
                    call.fail_with(failure.clone());
                    if Instant::now() >= until {
                        break;
                    }
                }
            }
        }
    };
    // The calls that remain in the queue were not sent, so their callers repeat them.
    context.stop.run_until_cancelled(sending).await;
}

/// Connects, and finds out whether the server takes calls.
async fn open(context: &Context, to: &Peer) -> Result<ByteStream, CallFailure> {
    let options = &context.options;
    let handshake = async {
        let mut stream = context.dialer.connect(to, options.connect_timeout).await?;
        let mut request = BytesMut::new();
        context.local.encode_call_opening(&to.id, &mut request);
        let exchange = async {
            write_and_flush(&mut stream, &request).await?;
            let mut frames = FrameBuffer::new(RESPONSE_LIMITS);
            read_response_frame(&mut stream, &mut frames, Call::RequestPreVote).await
        };
        let frame = timeout(options.control_timeout, exchange).await.map_err(|_| SendError::TimedOut)??;
        let takes_calls = convert::accepts_calls(frame).map_err(|error| convert::send_error(&error))?;
        Ok::<_, SendError>(takes_calls.then_some(stream))
    };
    match handshake.await {
        Ok(Some(stream)) => Ok(stream),
        Ok(None) => Err(CallFailure::Unsupported),
        Err(error) => Err(CallFailure::from(&error)),
    }
}

/// The calls that were sent and have no response yet.
struct InFlight {
    calls: Mutex<BTreeMap<u64, (OutgoingCall, Instant)>>,
    capacity: Semaphore,
}

impl InFlight {
    fn calls(&self) -> MutexGuard<'_, BTreeMap<u64, (OutgoingCall, Instant)>> {
        self.calls.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Uses the connection until it fails or is idle.
async fn exchange(
    context: &Context,
    to: &Peer,
    mut stream: ByteStream,
    queue: &mut mpsc::Receiver<OutgoingCall>,
) {
    let superseded = stream.superseded.take();
    let (read, write) = stream.into_split();
    let in_flight = InFlight { calls: Mutex::default(), capacity: Semaphore::new(CALLS_MAX) };
    let result = tokio::select! {
        // A request that is written after the peer has closed the connection would have an unknown outcome.
        biased;
        result = read_responses(context, to, read, &in_flight) => result,
        result = write_requests(context, write, queue, &in_flight, superseded) => result,
    };
    queue.close();
    if let Err(error) = result {
        for (call, _) in std::mem::take(&mut *in_flight.calls()).into_values() {
            call.fail(&error);
        }
    }
}

async fn write_requests(
    context: &Context,
    mut write: WriteHalf,
    queue: &mut mpsc::Receiver<OutgoingCall>,
    in_flight: &InFlight,
    superseded: Option<CancellationToken>,
) -> Result<(), SendError> {
    let options = &context.options;
    let mut out = BytesMut::new();
    let mut number = 0;
    while let Ok(first_permit) = in_flight.capacity.acquire().await {
        let Some(first) = queue.recv().await else { break };
        // Later calls open a new connection, so that none is in flight when this one's key is removed.
        if superseded.as_ref().is_some_and(CancellationToken::is_cancelled) {
            queue.close();
        }
        let now = Instant::now();
        let mut next = Some((first, first_permit));
        while let Some((call, permit)) = next.take() {
            if let Some(body) = call.take_request() {
                number += 1;
                CallFrame { number, body }.encode(&mut out);
                in_flight.calls().insert(number, (call, now));
                permit.forget();
            }
            if out.len() < WRITE_BYTES
                && let Ok(permit) = in_flight.capacity.try_acquire()
                && let Ok(call) = queue.try_recv()
            {
                next = Some((call, permit));
            }
        }
        let limit = options.transfer_timeout(options.io_timeout, out.len());
        let written = timeout(limit, write_and_flush(&mut write, &out)).await;
        written.map_err(|_| SendError::TimedOut)?.map_err(SendError::Broken)?;
        out.clear();
        if out.capacity() > BUFFER_RETAINED_MAX {
            out = BytesMut::new();
        }
    }
    let _all_responded = in_flight.capacity.acquire_many(CALLS_MAX as u32).await;
    Ok(())
}

async fn read_responses(
    context: &Context,
    to: &Peer,
    mut read: ReadHalf,
    in_flight: &InFlight,
) -> Result<(), SendError> {
    let options = &context.options;
    // The server that closes an idle connection must be this one, which knows that no request is on its way.
    let idle_timeout = options.idle_timeout / 2;
    let mut frames = FrameBuffer::new(Limits { items_max: 0, ..Limits::default() });
    let opened_at = Instant::now();
    let mut heard_at = opened_at;
    loop {
        while let Some(frame) = frames.take_call().map_err(|error| SendError::Refused(error.to_string()))? {
            let Some((call, _)) = in_flight.calls().remove(&frame.number) else {
                return Err(SendError::Refused("a response to a call that is not in flight".to_owned()));
            };
            in_flight.capacity.add_permits(1);
            call.respond(frame.body);
        }
        if to.id.as_str().is_empty()
            && opened_at.elapsed() >= ANONYMOUS_LIFETIME
            && in_flight.calls().is_empty()
        {
            return Ok(());
        }
        match timeout(CHECK_INTERVAL, read.read_buf(frames.space())).await {
            Ok(Ok(0)) => return Err(SendError::Broken(io::ErrorKind::UnexpectedEof.into())),
            Ok(Ok(_)) => heard_at = Instant::now(),
            Ok(Err(error)) => return Err(SendError::Broken(error)),
            Err(_) => {
                let calls = in_flight.calls();
                if calls.is_empty() && heard_at.elapsed() >= idle_timeout {
                    return Ok(());
                }
                // After a network fault, a new connection works long before TCP retransmits on this one.
                for (call, sent_at) in calls.values() {
                    if call.is_abandoned() && heard_at.max(*sent_at).elapsed() >= options.append_timeout {
                        return Err(SendError::TimedOut);
                    }
                }
            }
        }
    }
}
