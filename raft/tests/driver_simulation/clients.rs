//! Simulated clients: plain proposals, session requests, and every kind of read.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use raft::sessions::{Session, SessionError, SessionRequest};
use raft::{ProposeError, Raft};
use rand::RngExt;
use tokio::time::{sleep, timeout};

use super::checker::{Fate, Truth, lock};
use super::{PATIENCE, Random, SERVERS};

/// A running server, as clients see it.
#[derive(Clone)]
pub(crate) struct Up {
    pub(crate) raft: Raft,
    pub(crate) values: Arc<Mutex<Vec<u64>>>,
}

pub(crate) type Servers = Arc<Mutex<Vec<Option<Up>>>>;

fn command(value: u64) -> Bytes {
    Bytes::copy_from_slice(&value.to_le_bytes())
}

fn place(answer: &Bytes) -> usize {
    String::from_utf8_lossy(answer).parse().unwrap_or(usize::MAX)
}

/// R3: every call must complete. Reports a violation if this one does not.
async fn in_time<T>(truth: &Truth, what: &str, call: impl Future<Output = T>) -> Option<T> {
    let ended = timeout(PATIENCE, call).await;
    if ended.is_err() {
        truth.wrong(format!("{what} timed out"));
    }
    ended.ok()
}

/// Proposes a new command. Returns whether it was acknowledged.
pub(crate) async fn propose(up: &Up, truth: &Truth) -> bool {
    let value = truth.fresh();
    let Some(ended) = in_time(truth, "a proposal", up.raft.propose(command(value))).await else {
        return false;
    };
    let fate = match &ended {
        Ok(applied) => Fate::Done { at: place(&applied.response), returned: truth.moment() },
        Err(ProposeError::NotLeader { .. } | ProposeError::Overloaded) => Fate::Refused,
        Err(_) => Fate::Unknown,
    };
    truth.learns(value, fate);
    ended.is_ok()
}

async fn read(up: &Up, truth: &Truth, random: &mut Random, confirmed: bool) {
    let invoked = truth.moment();
    let found = || lock(&up.values).len();
    match random.random_range(0..4) {
        _ if !confirmed => truth.reads(invoked, "unconfirmed", found()),
        0 => {
            if let Some(Ok(read)) = in_time(truth, "a lease read", up.raft.lease_read()).await {
                let found = found();
                if read.is_valid() {
                    truth.reads(invoked, "lease", found);
                }
            }
        }
        1 => {
            if let Some(Ok(_)) = in_time(truth, "a barrier", up.raft.barrier()).await {
                truth.reads(invoked, "log", found());
            }
        }
        _ => {
            if let Some(Ok(_)) = in_time(truth, "a read", up.raft.linearizable_read()).await {
                truth.reads(invoked, "index", found());
            }
        }
    }
}

/// Runs one client. `confirmed: false` plants a defect: the client reads local state without confirming leadership.
pub(crate) async fn client(up: Servers, truth: Arc<Truth>, mut random: Random, confirmed: bool) {
    while !truth.stop.load(Ordering::Relaxed) {
        let at = random.random_range(0..SERVERS.len());
        let chosen = lock(&up)[at].clone();
        if let Some(up) = chosen {
            if random.random_bool(0.4) {
                read(&up, &truth, &mut random, confirmed).await;
            } else {
                propose(&up, &truth).await;
            }
        }
        sleep(Duration::from_millis(random.random_range(1..8))).await;
    }
}

/// Retries a request on random servers until one responds.
async fn insist(
    request: &SessionRequest<'_>,
    up: &Servers,
    truth: &Truth,
    random: &mut Random,
) -> Option<usize> {
    loop {
        let at = random.random_range(0..SERVERS.len());
        let chosen = lock(up)[at].clone();
        if let Some(up) = chosen {
            match in_time(truth, "a session request", request.send(&up.raft)).await {
                Some(Ok(done)) => return Some(place(&done.response)),
                Some(Err(SessionError::Propose(_))) => {}
                Some(Err(error)) => {
                    truth.wrong(format!("a session request failed: {error}"));
                    return None;
                }
                None => return None,
            }
        }
        if truth.stop.load(Ordering::Relaxed) {
            return None;
        }
        sleep(Duration::from_millis(random.random_range(1..20))).await;
    }
}

/// Runs a client that retries each command in a session until it is acknowledged, and so sends duplicates.
pub(crate) async fn insistent_client(up: Servers, truth: Arc<Truth>, mut random: Random) {
    let mut session = None;
    while !truth.stop.load(Ordering::Relaxed) {
        let at = random.random_range(0..SERVERS.len());
        let chosen = lock(&up)[at].clone();
        if let Some(up) = chosen
            && session.is_none()
        {
            // Draws from a clone, so that the session id does not shift the random stream.
            let drawn = random.clone().random();
            let opened = in_time(&truth, "opening a session", Session::open_as(&up.raft, drawn)).await;
            session = opened.and_then(Result::ok);
        }
        if let Some(session) = &mut session {
            let value = truth.fresh();
            let request = session.request(command(value));
            if let Some(at) = insist(&request, &up, &truth, &mut random).await {
                truth.learns(value, Fate::Done { at, returned: truth.moment() });
            }
        }
        sleep(Duration::from_millis(random.random_range(1..20))).await;
    }
}
