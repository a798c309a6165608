//! Checks that a server whose disk has failed sends no requests and acknowledges nothing (known failure mode D01 in
//! `tests/simulation/catalogue.md`). It may still refuse a read.

use std::fmt::Debug;

use raft::core::{Request, Response};

use super::Verdict;
use crate::server::SimServer;

/// Checks a request as it is sent.
///
/// # Errors
/// The sender's disk has failed.
pub fn check_request(server: &SimServer, request: &Request) -> Verdict {
    check_message(server, request)
}

/// Checks a response as it is sent.
///
/// # Errors
/// The sender's disk has failed, and the response is not the refusal of a read.
pub fn check_response(server: &SimServer, response: &Response) -> Verdict {
    if matches!(response, Response::ReadIndex { index: None, .. }) {
        Ok(())
    } else {
        check_message(server, response)
    }
}

fn check_message(server: &SimServer, message: &impl Debug) -> Verdict {
    if server.disk.failed {
        return Err(format!("{} sends {message:?}, but its disk has failed", server.peer.id));
    }
    Ok(())
}
