//! The two messages that [open a connection for calls](codec::calls).

use bytes::{Bytes, BytesMut};
use raft_types::{ServerId, Term};

use super::super::codec::{
    self, Header, Limits, RequestFrame, RequestPreVoteRequest, RequestPreVoteResponse, ResponseBody,
    ResponseFrame, TimeFormat,
};
use super::{InboundRequest, InvalidMessage, Local, NO_PRE_VOTE, printable, read_request};
use crate::core::Request;

impl Local {
    /// `to` is empty if the caller knows only an address.
    pub(crate) fn encode_call_opening(&self, to: &ServerId, out: &mut BytesMut) {
        let Request::PreVote { term: Term(term), last } = Request::IDENTIFY else {
            unreachable!("an identification is a pre-vote")
        };
        let to = (!to.as_str().is_empty()).then(|| Bytes::copy_from_slice(to.as_str().as_bytes()));
        let mut header = Header { to, ..self.header.clone() };
        codec::calls::mark(&mut header);
        let request =
            RequestPreVoteRequest { header, term, last_log_index: last.index.0, last_log_term: last.term.0 };
        RequestFrame::RequestPreVote(request).encode(TimeFormat::Legacy, out);
    }

    pub(crate) fn call_acceptance(&self) -> ResponseFrame {
        let mut header = self.header.clone();
        codec::calls::mark(&mut header);
        ResponseFrame::ok(ResponseBody::RequestPreVote(RequestPreVoteResponse {
            header,
            term: 0,
            granted: false,
        }))
    }
}

/// Returns the request if it asks to open a connection for calls.
pub(crate) fn read_call_opening(frame: &RequestFrame, limits: &Limits) -> Option<InboundRequest> {
    if !matches!(frame, RequestFrame::RequestPreVote(request) if codec::calls::is_marked(&request.header)) {
        return None;
    }
    read_request(frame.clone(), limits).ok().filter(|inbound| inbound.request == Request::IDENTIFY)
}

/// Returns whether the response to an opening says that the server takes calls.
pub(crate) fn accepts_calls(frame: ResponseFrame) -> Result<bool, InvalidMessage> {
    if frame.error.windows(NO_PRE_VOTE.len()).any(|part| part == NO_PRE_VOTE) {
        return Ok(false);
    }
    if !frame.error.is_empty() {
        return Err(InvalidMessage::PeerError(printable(&frame.error)));
    }
    Ok(
        matches!(frame.body, Some(ResponseBody::RequestPreVote(body)) if codec::calls::is_marked(&body.header)),
    )
}
