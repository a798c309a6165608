//! Round trips through the conversion, for the fuzz targets.

use bytes::{Bytes, BytesMut};
use raft_types::{ServerId, Term};

use super::super::codec::{Limits, RequestFrame, ResponseFrame, TimeFormat};
use super::{
    InboundRequest, Local, printable, read_request, read_response, read_resume_offset, resume_response,
};
use crate::core::Peer;

/// Round-trips ("retells") a request: converts it for the core and encodes it again; `None` if it is rejected. The fuzz
/// targets check that a second round trip gives the same result.
pub fn retell_request(frame: RequestFrame, limits: &Limits) -> Option<Bytes> {
    let InboundRequest { from, request, to, expected_peer } = read_request(frame, limits).ok()?;
    let (local, mut out) = (Local::new(&from), BytesMut::new());
    match to.zip(expected_peer) {
        Some((to, expected_peer)) => {
            let to = ServerId::from(printable(&to));
            local.encode_request_to(&to, &request, expected_peer, TimeFormat::Legacy, &mut out);
        }
        None => local.encode_request(&request, TimeFormat::Legacy, &mut out),
    }
    Some(out.freeze())
}

/// Like [`retell_request`], for a response from the server `from`. `pre_vote` is set if it responds to a
/// pre-vote, and `size` is the size of any snapshot being sent.
pub fn retell_response(
    frame: ResponseFrame,
    from: &ServerId,
    pre_vote: Option<Term>,
    size: u64,
) -> Option<ResponseFrame> {
    if let Some(offset) = read_resume_offset(&frame, size).ok()? {
        return Some(resume_response(offset));
    }
    let response = read_response(frame, from, pre_vote).ok()?;
    Some(Local::new(&Peer { id: from.clone(), address: "".into() }).response(&response))
}
