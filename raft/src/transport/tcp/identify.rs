//! Identifies a server over a connection of its own. The server is usually a non-member and down, so a lane would
//! outlive the call and log its failure.

use std::sync::Arc;

use bytes::BytesMut;
use tokio::time::timeout;

use super::super::codec::{Call, FrameBuffer};
use super::super::convert;
use super::{Context, RESPONSE_LIMITS, read_response_frame, write_and_flush};
use crate::core::{ExpectedPeer, Peer, Request, Response, Sequence};
use crate::transport::{Incoming, SendError};

pub(super) async fn run(context: Arc<Context>, to: Peer, sequence: Sequence, expected_peer: ExpectedPeer) {
    let incoming = match context.stop.run_until_cancelled(call(&context, &to, expected_peer)).await {
        Some(Ok(response)) => Incoming::Response { from: to.id, sequence, response },
        Some(Err(reason)) => Incoming::SendFailed { to: to.id, sequence, reason },
        None => return,
    };
    context.deliver(incoming).await;
}

async fn call(context: &Context, to: &Peer, expected_peer: ExpectedPeer) -> Result<Response, SendError> {
    let options = &context.options;
    let mut stream = context.dialer.connect(to, options.connect_timeout).await?;
    let mut request = BytesMut::new();
    context.local.encode_request_to(
        &to.id,
        &Request::IDENTIFY,
        expected_peer,
        options.time_format,
        &mut request,
    );
    let exchange = async {
        write_and_flush(&mut stream, &request).await?;
        read_response_frame(&mut stream, &mut FrameBuffer::new(RESPONSE_LIMITS), Call::RequestPreVote).await
    };
    let frame = timeout(options.control_timeout, exchange).await.map_err(|_| SendError::TimedOut)??;
    convert::read_response(frame, &to.id, None).map_err(|error| convert::send_error(&error))
}
