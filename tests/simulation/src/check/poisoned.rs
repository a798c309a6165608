//! D01: a server whose disk failed asks for nothing and promises nothing. That it confirms no read it may still say.

use std::fmt::Debug;

use raft::core::{Request, Response};

use super::Verdict;
use crate::server::SimServer;

/// Judges a request when it leaves.
///
/// # Errors
/// The disk of the server that asks has failed.
pub fn asks(server: &SimServer, request: &Request) -> Verdict {
    says(server, request)
}

/// Judges an answer when it leaves.
///
/// # Errors
/// The disk of the server that answers has failed, and it does more than refuse a read.
pub fn answers(server: &SimServer, response: &Response) -> Verdict {
    if matches!(response, Response::ReadIndex { index: None, .. }) { Ok(()) } else { says(server, response) }
}

fn says(server: &SimServer, what: &impl Debug) -> Verdict {
    if server.disk.failed {
        return Err(format!("the disk of {} has failed, and it says {what:?}", server.peer.id));
    }
    Ok(())
}
