//! The task that ends sessions and lock delays on the leader, each by a log entry.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use autopilot::{NodeStatus, ServerState};
use autopilot_node::gossip::Liveness;
use parking_lot::MutexGuard;
use raft::{Leadership, Term};

use super::service::Service;
use super::timers::{Due, Timers};
use crate::kv::session_command::{BATCH_MAX, SessionCommand};

/// How often the timers are checked. A timer may start and fire late by this much.
const TICK: Duration = Duration::from_millis(250);

/// How long a server must not have responded to Raft to count as dead. A restart takes less.
const SILENCE: Duration = Duration::from_secs(5);

/// Locks the timers of this term, or of a later one.
pub(super) fn timers(service: &Service, term: Term) -> MutexGuard<'_, Timers> {
    let mut timers = service.timers.lock();
    timers.enter((term.0, service.store.restores()));
    timers
}

/// Runs until the server stops.
pub(super) async fn run(service: Arc<Service>) {
    let (mut leadership, mut changed) = (service.node.leadership(), service.store.watch_sessions());
    let work = async {
        let mut leads = None;
        loop {
            changed.borrow_and_update();
            let is_timing = match leads {
                Some(term) => expire(&service, term).await,
                None => false,
            };
            tokio::select! {
                next = leadership.next() => match next {
                    Some(Leadership::Leader { term }) => leads = Some(term),
                    Some(Leadership::Follower { .. }) => leads = None,
                    None => return,
                },
                Ok(()) = changed.changed(), if leads.is_some() && !is_timing => {}
                () = tokio::time::sleep(TICK), if is_timing => {}
            }
        }
    };
    tokio::select! {
        () = work => {}
        () = service.node.stopping() => {}
    }
}

/// Returns whether gossip and Raft agree that a server is gone. An unknown status is not a death.
fn is_dead(service: &Service, id: &str) -> bool {
    let Some(state) = service.node.autopilot().map(|autopilot| autopilot.state()) else { return false };
    let is_gossiping = service.node.members().member(id).is_some_and(|it| it.liveness == Liveness::Alive);
    let is_gone = |server: &ServerState| {
        (!server.known || matches!(server.node_status, NodeStatus::Failed | NodeStatus::Left))
            && server.stats.last_contact.is_none_or(|silence| silence >= SILENCE)
    };
    !state.is_empty() && !is_gossiping && state.server(&id.into()).is_none_or(is_gone)
}

/// Ends what is due. Returns whether anything can become due without a change of the sessions.
async fn expire(service: &Service, term: Term) -> bool {
    let Due { sessions, delays } = {
        let (mut timers, sessions, mut verdicts) =
            (timers(service, term), service.store.sessions(), BTreeMap::new());
        let due = timers.due(&sessions, Instant::now(), |server| match verdicts.get(server) {
            Some(verdict) => *verdict,
            None => *verdicts.entry(server.to_owned()).or_insert(is_dead(service, server)),
        });
        if timers.is_empty() && sessions.tied().next().is_none() {
            return false;
        }
        due
    };
    let of_sessions = sessions.chunks(BATCH_MAX).map(|ids| (ids.to_vec(), Vec::new()));
    let of_delays = delays.chunks(BATCH_MAX).map(|delays| (Vec::new(), delays.to_vec()));
    let batches: Vec<_> = of_sessions.chain(of_delays).collect();
    // One at a time, so that a mass expiry delays neither heartbeats nor other writes.
    for (sessions, delays) in batches {
        let count = sessions.len();
        if let Err(error) =
            service.propose_session(&SessionCommand::Expire { term: term.0, sessions, delays }).await
        {
            tracing::debug!(%error, "cannot expire sessions; will retry");
            break;
        }
        if count > 0 {
            tracing::info!(count, "sessions expired");
        }
    }
    true
}
