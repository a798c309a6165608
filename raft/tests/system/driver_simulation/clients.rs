//! Simulated clients: plain proposals, requests in a session, and every kind of read.
//!
//! Each command is a unique number, and its response is its position among the applied commands.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use raft::sessions::{Session, SessionError, SessionRequest};
use raft::{ProposeError, Raft};
use rand::RngExt;
use tokio::time::{sleep, timeout};

use super::checker::{Checker, CommandStatus, lock};
use super::{Random, SERVERS};

/// A running server, as clients see it.
#[derive(Clone)]
pub(crate) struct RunningServer {
    pub(crate) raft: Raft,
    /// The commands that its state machine has applied.
    pub(crate) values: Arc<Mutex<Vec<u64>>>,
}

pub(crate) type Servers = Arc<Mutex<Vec<Option<RunningServer>>>>;

fn command(value: u64) -> Bytes {
    Bytes::copy_from_slice(&value.to_le_bytes())
}

fn parse_position(response: &Bytes) -> usize {
    String::from_utf8_lossy(response).parse().unwrap_or(usize::MAX)
}

/// Every call must complete. Reports a violation if this one does not.
async fn with_timeout<T>(checker: &Checker, what: &str, call: impl Future<Output = T>) -> Option<T> {
    let result = timeout(checker.timeout, call).await;
    if result.is_err() {
        checker.violation(format!("{what} timed out"));
    }
    result.ok()
}

/// Proposes a new command. Returns whether it was acknowledged.
pub(crate) async fn propose(server: &RunningServer, checker: &Checker) -> bool {
    let value = checker.new_command();
    let Some(result) = with_timeout(checker, "a proposal", server.raft.propose(command(value))).await else {
        return false;
    };
    let status = match &result {
        Ok(applied) => CommandStatus::Acknowledged {
            position: parse_position(&applied.response),
            returned: checker.timestamp(),
        },
        Err(ProposeError::NotLeader { .. } | ProposeError::Overloaded) => CommandStatus::Rejected,
        Err(_) => CommandStatus::Unknown,
    };
    checker.record_status(value, status);
    result.is_ok()
}

async fn read(server: &RunningServer, checker: &Checker, random: &mut Random, confirmed: bool) {
    let invoked = checker.timestamp();
    let applied_count = || lock(&server.values).len();
    match random.random_range(0..4) {
        _ if !confirmed => checker.record_read(invoked, "unconfirmed", applied_count()),
        0 => {
            if let Some(Ok(read)) = with_timeout(checker, "a lease read", server.raft.lease_read()).await {
                let count = applied_count();
                if read.is_valid() {
                    checker.record_read(invoked, "lease", count);
                }
            }
        }
        1 => {
            if let Some(Ok(_)) = with_timeout(checker, "a barrier", server.raft.barrier()).await {
                checker.record_read(invoked, "log", applied_count());
            }
        }
        _ => {
            if let Some(Ok(_)) = with_timeout(checker, "a read", server.raft.linearizable_read()).await {
                checker.record_read(invoked, "index", applied_count());
            }
        }
    }
}

/// Runs one client. `confirmed: false` injects a bug: the client reads local state without confirming leadership.
pub(crate) async fn client(servers: Servers, checker: Arc<Checker>, mut random: Random, confirmed: bool) {
    while !checker.stop.load(Ordering::Relaxed) {
        let position = random.random_range(0..SERVERS.len());
        let chosen = lock(&servers)[position].clone();
        if let Some(server) = chosen {
            if random.random_bool(0.4) {
                read(&server, &checker, &mut random, confirmed).await;
            } else {
                propose(&server, &checker).await;
            }
        }
        sleep(Duration::from_millis(random.random_range(1..8))).await;
    }
}

/// Retries a request on random servers until one responds.
async fn send_with_retries(
    request: &SessionRequest<'_>,
    servers: &Servers,
    checker: &Checker,
    random: &mut Random,
) -> Option<usize> {
    loop {
        let position = random.random_range(0..SERVERS.len());
        let chosen = lock(servers)[position].clone();
        if let Some(server) = chosen {
            match with_timeout(checker, "a session request", request.send(&server.raft)).await {
                Some(Ok(done)) => return Some(parse_position(&done.response)),
                Some(Err(SessionError::Propose(_))) => {}
                Some(Err(error)) => {
                    checker.violation(format!("a session request failed: {error}"));
                    return None;
                }
                None => return None,
            }
        }
        if checker.stop.load(Ordering::Relaxed) {
            return None;
        }
        sleep(Duration::from_millis(random.random_range(1..20))).await;
    }
}

/// Runs a client that retries each command in a session until it is acknowledged, and so sends duplicates.
pub(crate) async fn session_client(servers: Servers, checker: Arc<Checker>, mut random: Random) {
    let mut session = None;
    while !checker.stop.load(Ordering::Relaxed) {
        let position = random.random_range(0..SERVERS.len());
        let chosen = lock(&servers)[position].clone();
        if let Some(server) = chosen
            && session.is_none()
        {
            // Draws from a clone, so that the session id does not shift the random stream.
            let session_id = random.clone().random();
            let opened =
                with_timeout(&checker, "opening a session", Session::open_as(&server.raft, session_id)).await;
            session = opened.and_then(Result::ok);
        }
        if let Some(session) = &mut session {
            let value = checker.new_command();
            let request = session.request(command(value));
            if let Some(position) = send_with_retries(&request, &servers, &checker, &mut random).await {
                checker.record_status(
                    value,
                    CommandStatus::Acknowledged { position, returned: checker.timestamp() },
                );
            }
        }
        sleep(Duration::from_millis(random.random_range(1..20))).await;
    }
}
