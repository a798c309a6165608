//! Checks that a server acknowledges only what is durable (invariant S10 in `tests/simulation/README.md`), and that the
//! term of a response survives a crash (S3).

use raft::core::{Request, Response};
use raft::{EntryId, Term};

use super::Verdict;
use crate::server::{ReceivedRequest, SimServer};

/// Checks a response as it is sent. `term` is the server's term before the current step.
///
/// # Errors
/// The response acknowledges more than the disk holds, or carries an older term than the server's (known failure mode
/// R18 in `tests/simulation/catalogue.md`).
pub fn check_response(
    server: &SimServer,
    term: Term,
    received: &ReceivedRequest,
    response: &Response,
) -> Verdict {
    let id = &server.peer.id;
    let disk = &server.disk;
    // A term in the log or in a snapshot counts as durable, because a restart cannot recover an older one.
    let implied_term =
        disk.log.last().term.max(disk.newest_snapshot().map_or(Term(0), |snapshot| snapshot.meta.last.term));
    let durable_term = disk.hard_state.term.max(implied_term);
    if let Some(term) = response.term()
        && term > durable_term
    {
        return Err(format!("{id} responds in term {term}, but its durable term is {durable_term}"));
    }
    if !matches!(response, Response::PreVote { .. })
        && response.term().is_some_and(|response_term| response_term < term)
    {
        return Err(format!("{id} is in term {term}, but responds with an older term: {response:?}"));
    }
    match (&received.request, response) {
        (Request::Append { prev, entries, .. }, Response::Append { success: true, .. }) => {
            let is_durable = |entry: EntryId| {
                disk.log.covers(entry)
                    || disk.newest_snapshot().is_some_and(|s| s.meta.last.index >= entry.index)
            };
            let missing =
                entries.iter().map(|entry| entry.id).chain([*prev]).find(|entry| !is_durable(*entry));
            missing.map_or(Ok(()), |entry| {
                Err(format!("{id} acknowledges {entry}, but its durable log ends at {}", disk.log.last()))
            })
        }
        (Request::InstallSnapshot { meta, .. }, Response::InstallSnapshot { success: true, .. }) => {
            let is_durable = disk.newest_snapshot().is_some_and(|s| s.meta.last.index >= meta.last.index);
            if is_durable || disk.log.covers(meta.last) {
                return Ok(());
            }
            Err(format!("{id} acknowledges the snapshot at {}, which is not durable", meta.last))
        }
        _ => Ok(()),
    }
}
