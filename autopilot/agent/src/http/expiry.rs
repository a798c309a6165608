//! The leader's task that expires key-value sessions and their lock delays, by proposing log entries.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use autopilot::{NodeStatus, ServerState};
use autopilot_node::gossip::Liveness;
use parking_lot::MutexGuard;
use raft::{Leadership, Term};

use super::service::Service;
use super::timers::{Expired, Timers};
use crate::kv::session_command::{BATCH_MAX, SessionCommand};

/// How often the timers are checked. A timer may start and fire late by this much.
const TICK: Duration = Duration::from_millis(250);

/// A server counts as dead only after it has not responded to Raft requests for this long. A restart takes less time.
const NO_CONTACT_TIMEOUT: Duration = Duration::from_secs(5);

/// Locks the timers, and first resets them if they belong to an earlier term or predate a snapshot restore.
pub(super) fn timers(service: &Service, term: Term) -> MutexGuard<'_, Timers> {
    let mut timers = service.timers.lock();
    timers.advance_epoch((term.0, service.store.restore_count()));
    timers
}

/// Runs until the server stops.
pub(super) async fn run(service: Arc<Service>) {
    let mut leadership = service.node.leadership();
    let mut changed = service.store.watch_sessions();
    let work = async {
        let mut leader_term = None;
        loop {
            changed.borrow_and_update();
            let has_timers = match leader_term {
                Some(term) => expire(&service, term).await,
                None => false,
            };
            tokio::select! {
                next = leadership.next() => match next {
                    Some(Leadership::Leader { term }) => leader_term = Some(term),
                    Some(Leadership::Follower { .. }) => leader_term = None,
                    None => return,
                },
                Ok(()) = changed.changed(), if leader_term.is_some() && !has_timers => {}
                () = tokio::time::sleep(TICK), if has_timers => {}
            }
        }
    };
    tokio::select! {
        () = work => {}
        () = service.node.stopping() => {}
    }
}

/// Returns whether gossip and Raft agree that a server is down. An unknown status does not count.
fn is_dead(service: &Service, id: &str) -> bool {
    let Some(state) = service.node.autopilot().map(|autopilot| autopilot.state()) else { return false };
    let is_gossiping = service.node.members().member(id).is_some_and(|it| it.liveness == Liveness::Alive);
    let is_down = |server: &ServerState| {
        (!server.known || matches!(server.node_status, NodeStatus::Failed | NodeStatus::Left))
            && server.stats.last_contact.is_none_or(|elapsed| elapsed >= NO_CONTACT_TIMEOUT)
    };
    !state.is_empty() && !is_gossiping && state.server(&id.into()).is_none_or(is_down)
}

/// Expires the sessions and lock delays that are due. Returns whether to keep checking periodically: whether a timer is
/// running, or a session is bound to a server and so ends when that server dies.
async fn expire(service: &Service, term: Term) -> bool {
    let Expired { sessions, delays } = {
        let mut timers = timers(service, term);
        // No client can renew its session meanwhile, so the timers start again afterwards.
        if service.node.raft().current_metrics().awaits_choice {
            timers.clear();
            return true;
        }
        let sessions = service.store.sessions();
        let mut dead_cache = BTreeMap::new();
        let due = timers.due(&sessions, Instant::now(), |server| match dead_cache.get(server) {
            Some(cached) => *cached,
            None => *dead_cache.entry(server.to_owned()).or_insert(is_dead(service, server)),
        });
        if timers.is_empty() && sessions.server_bound().next().is_none() {
            return false;
        }
        due
    };
    let session_batches = sessions.chunks(BATCH_MAX).map(|ids| (ids.to_vec(), Vec::new()));
    let delay_batches = delays.chunks(BATCH_MAX).map(|delays| (Vec::new(), delays.to_vec()));
    let batches: Vec<_> = session_batches.chain(delay_batches).collect();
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
