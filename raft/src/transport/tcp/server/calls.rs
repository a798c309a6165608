//! Serves a connection that was opened for calls. They run concurrently, and each is answered as soon as it completes.

use std::sync::Arc;

use bytes::BytesMut;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::super::{BUFFER_RETAINED_MAX, CALLS_MAX, Context, write_and_flush};
use super::{CloseReason, RequestReader, WRITE_BYTES};
use crate::core::Peer;
use crate::transport::CallHandler;
use crate::transport::codec::calls::CallFrame;
use crate::transport::layer::WriteHalf;

/// A response, with the permit that counts its call until it is written.
type Completed = (CallFrame, OwnedSemaphorePermit);

impl RequestReader<'_> {
    pub(super) async fn serve_calls(
        &mut self,
        from: &Peer,
        handler: &CallHandler,
        write: WriteHalf,
    ) -> Result<(), CloseReason> {
        let context = self.context;
        self.large_messages = &self.connection.slot.connections.large_calls;
        let (completed, responses) = mpsc::channel(CALLS_MAX);
        tokio::select! {
            end = self.read_calls(from, handler, completed) => end,
            end = write_responses(context, write, responses) => end,
        }
    }

    async fn read_calls(
        &mut self,
        from: &Peer,
        handler: &CallHandler,
        completed: mpsc::Sender<Completed>,
    ) -> Result<(), CloseReason> {
        let capacity = Arc::new(Semaphore::new(CALLS_MAX));
        let mut running = JoinSet::new();
        loop {
            let Some(CallFrame { number, body }) = self.frames.take_call()? else {
                while running.try_join_next().is_some() {}
                if self.fill().await? {
                    continue;
                }
                return Ok(());
            };
            self.finish_message();
            if !(self.context.senders.0)(from) {
                return Err(CloseReason::RequestDropped);
            }
            let Ok(slot) = Arc::clone(&capacity).acquire_owned().await else { return Ok(()) };
            let bytes = self.reserve_bytes(body.len()).await;
            let (response, completed) = (handler.handle(from, &body), completed.clone());
            running.spawn(async move {
                let frame = CallFrame { number, body: response.await };
                drop(bytes);
                let _ = completed.send((frame, slot)).await;
            });
        }
    }
}

async fn write_responses(
    context: &Context,
    mut write: WriteHalf,
    mut responses: mpsc::Receiver<Completed>,
) -> Result<(), CloseReason> {
    let options = &context.options;
    let mut out = BytesMut::new();
    context.local.call_acceptance().encode(&mut out);
    loop {
        timeout(options.transfer_timeout(options.io_timeout, out.len()), write_and_flush(&mut write, &out))
            .await
            .map_err(|_| CloseReason::TimedOut("the peer to read responses"))??;
        out.clear();
        if out.capacity() > BUFFER_RETAINED_MAX {
            out = BytesMut::new();
        }
        let Some((first, _)) = responses.recv().await else { return Ok(()) };
        first.encode(&mut out);
        while out.len() < WRITE_BYTES
            && let Ok((frame, _)) = responses.try_recv()
        {
            frame.encode(&mut out);
        }
    }
}
