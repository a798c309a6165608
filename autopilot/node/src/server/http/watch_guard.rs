//! Ends the watches on a server that may be missing changes. One linearizable read a second vouches for all of them.

use std::sync::Arc;
use std::time::Duration;

use autopilot_operator::http::{ApiError, Call, Endpoint, Reply};
use raft::{Raft, Role};
use tokio::sync::watch::Sender;
use tokio::time::{Instant, sleep, timeout};

use crate::cluster::client::ClusterClient;
use crate::cluster::peer_client::without_wait;
use crate::cluster::read::check_sound;

const INTERVAL: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
const READ_TIMEOUT: Duration = Duration::from_secs(2);
/// Longer than a new leader needs to serve reads.
const BEHIND_AFTER: Duration = Duration::from_secs(3);
/// With one more read and a detour, this stays below the 10 s on which lock holders rely.
const CUT_OFF_AFTER: Duration = Duration::from_secs(7);
const DETOUR_TIMEOUT: Duration = Duration::from_millis(700);
/// How long a new watch waits for a leader, like any other request.
const LEADER_WAIT: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Status {
    #[default]
    Current,
    /// This server hears from a leader, but does not keep up with it.
    Behind,
    CutOff,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct WatchGuard(Sender<Status>);

impl WatchGuard {
    /// Serves a blocking query that is not stale.
    pub(super) async fn serve(
        &self,
        ClusterClient { leader, raft, .. }: &ClusterClient,
        call: &Arc<Call>,
        endpoint: &Endpoint,
    ) -> Result<Reply, ApiError> {
        let respond = async {
            if *self.0.borrow() == Status::Behind || check_sound(raft).is_err() {
                return Box::pin(leader.at_leader(call, endpoint)).await;
            }
            tokio::select! {
                biased;
                reply = endpoint.handle(Arc::clone(call)) => return reply,
                () = self.becomes(Status::Behind) => {}
            }
            // Waiting on at the leader could miss a restore.
            Box::pin(leader.at_leader(&Arc::new(without_wait(call)?), endpoint)).await
        };
        let _keeps_reads_going = self.0.subscribe();
        let started = Instant::now();
        let cut_off = async {
            let mut fails_at = started + LEADER_WAIT;
            loop {
                self.becomes(Status::CutOff).await;
                // Another server may still reach the leader.
                if let Ok(Ok(reply)) = timeout(DETOUR_TIMEOUT, Box::pin(leader.read_now(call))).await
                    && let Some(index) = reply.header("x-consul-index")
                {
                    if Some(index) != call.params.get("index") || started.elapsed() >= call.wait()? {
                        return Ok(reply);
                    }
                    fails_at = Instant::now() + LEADER_WAIT;
                } else if Instant::now() >= fails_at {
                    return Err(ApiError::NoLeader);
                }
                sleep(INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            reply = respond => reply,
            reply = cut_off => reply,
        }
    }

    async fn becomes(&self, wanted: Status) {
        let _ = self.0.subscribe().wait_for(|status| *status == wanted).await;
    }

    /// Runs until the server stops. A current server without watches sends nothing.
    pub(crate) async fn run(self, raft: Raft) {
        let mut confirmed_at = Instant::now();
        let mut behind_since = None;
        let mut failing_since = None;
        loop {
            let started = Instant::now();
            // A server stays cut off after its watches have failed, because their clients will return.
            let is_idle = self.0.is_closed() && *self.0.borrow() == Status::Current;
            let is_confirmed = is_idle
                || (check_sound(&raft).is_ok()
                    && matches!(timeout(READ_TIMEOUT, raft.linearizable_read()).await, Ok(Ok(_))));
            behind_since = behind_since.or(Some(started)).filter(|_| !is_confirmed && hears_leader(&raft));
            // After a pause of this process, the first failure proves nothing.
            failing_since = failing_since.or(Some(Instant::now())).filter(|_| !is_confirmed);
            let keeps_failing = failing_since.is_some_and(|since| since.elapsed() >= READ_TIMEOUT);
            let status = if is_confirmed {
                confirmed_at = started;
                Status::Current
            } else if behind_since.is_some_and(|since| since.elapsed() >= BEHIND_AFTER) {
                // The leader now vouches for the watches.
                confirmed_at = started;
                Status::Behind
            } else if keeps_failing && confirmed_at.elapsed() >= CUT_OFF_AFTER {
                Status::CutOff
            } else {
                *self.0.borrow()
            };
            self.0.send_if_modified(|current| std::mem::replace(current, status) != status);
            sleep(if is_confirmed { INTERVAL } else { RETRY_PAUSE }).await;
        }
    }
}

fn hears_leader(raft: &Raft) -> bool {
    let metrics = raft.current_metrics();
    let is_recent = metrics.last_leader_contact.is_some_and(|at| raft.now().since(at) < READ_TIMEOUT);
    metrics.role != Role::Leader && metrics.leader.is_some() && is_recent
}
