//! Keeps the watches on this server from missing a change. One task acts for all of them, once a second: it confirms
//! that the local state is current, or else asks the leader which of them have changed.

mod group;
mod indexes;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use autopilot_operator::http::{ApiError, Call, Endpoint, Reply};
use raft::{LogIndex, Metrics};
use tokio::sync::watch::{Receiver, Sender};
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use self::group::INDEX;
pub(crate) use self::group::{Groups, Source, Watch};
pub(crate) use self::indexes::index_at_leader;
use crate::cluster::peer_client::{LEADER_WAIT, without_wait};
use crate::cluster::read::{check_sound, staleness};
use crate::cluster::replica::Replica;
use crate::network::security::Security;

const INTERVAL: Duration = Duration::from_secs(1);
/// How long a read may take, or reads may fail, before the local state is not current.
pub(super) const LAG_MAX: Duration = Duration::from_secs(2);
/// With one more read, this stays below the 10 s on which lock holders rely.
const CUT_OFF_AFTER: Duration = Duration::from_secs(7);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct State {
    is_current: bool,
    /// How often nothing has vouched for the watches for too long. They then fail.
    cut_offs: u64,
    /// How often the indexes of the watches have lost their meaning. They then return.
    histories: u64,
}

pub(crate) struct Watches {
    replica: Arc<Replica>,
    security: Arc<Security>,
    pub(super) groups: Arc<Groups>,
    pub(super) indexes: Endpoint,
    /// Each watch that is not stale has a receiver.
    state: Sender<State>,
}

async fn wait_for(state: &mut Receiver<State>, condition: impl FnMut(&State) -> bool) -> State {
    *state.wait_for(condition).await.expect("the sender outlives its watches")
}

impl Watches {
    pub(super) fn new(replica: Arc<Replica>, security: Arc<Security>, endpoints: &[Endpoint]) -> Self {
        let indexes = indexes::endpoint(replica.raft.clone(), endpoints);
        Self { replica, security, groups: Arc::default(), indexes, state: Sender::default() }
    }

    /// Serves a watch that is not stale.
    pub(super) async fn serve(
        &self,
        watch: &Watch,
        call: &Arc<Call>,
        endpoint: &Endpoint,
    ) -> Result<Reply, ApiError> {
        let raft = &self.replica.raft;
        // Without watches no read confirms the state, so the first one goes by what Raft knows.
        if self.state.is_closed() || check_sound(raft).is_err() {
            self.update(|state| state.is_current = check_sound(raft).is_ok() && staleness(raft) < LAG_MAX);
        }
        let mut state = self.state.subscribe();
        let (started, first) = (Instant::now(), *state.borrow());
        let local = async {
            if first.is_current {
                return endpoint.handle(Arc::clone(call)).await;
            }
            wait_for(&mut self.state.subscribe(), |it| it.is_current).await;
            let call = Arc::new(call.waiting(call.wait()?.saturating_sub(started.elapsed()))?);
            endpoint.handle(call).await
        };
        let remote = async {
            wait_for(&mut state, |it| !it.is_current || *it != first).await;
            // Boxed, or every watch would keep the room for it.
            Box::pin(self.serve_from_leader(watch, call, endpoint, started, first)).await
        };
        tokio::select! {
            biased;
            reply = local => reply,
            reply = remote => reply,
        }
    }

    async fn serve_from_leader(
        &self,
        watch: &Watch,
        call: &Arc<Call>,
        endpoint: &Endpoint,
        started: Instant,
        first: State,
    ) -> Result<Reply, ApiError> {
        let (Replica { cluster, memory, .. }, wait) = (&*self.replica, call.wait()?);
        let read = || Box::pin(self.read_at_leader(call, endpoint));
        // The jitter spreads out clients that started together.
        let deadline = started + wait + wait.mul_f64(rand::random::<f64>() / 16.0);
        let has_read = AtomicBool::new(false);
        let follow = async {
            let mut is_new = !first.is_current;
            loop {
                if !is_new {
                    watch.admit(&self.security.capacity, call)?;
                    match timeout_at(deadline, watch.group.woken()).await {
                        Ok(true) => {
                            return watch.share(memory, Source::Leader, started.into_std(), read).await;
                        }
                        Ok(false) => {}
                        Err(_) => return read().await,
                    }
                }
                let reply = read().await?;
                has_read.store(true, Relaxed);
                match reply.header(INDEX).and_then(|index| index.parse::<u64>().ok()) {
                    // A lower index waits for one round, so that a client which never lowers its own does not spin.
                    Some(index) if index == watch.group.index || (is_new && index < watch.group.index) => {}
                    Some(_) => return Ok(reply),
                    None => break,
                }
                is_new = false;
            }
            // Only the endpoint itself can tell whether anything has changed.
            let call = Arc::new(call.waiting(wait.saturating_sub(started.elapsed()))?);
            Box::pin(cluster.leader.at_leader(&call, endpoint)).await
        };
        let (mut histories, mut cut_offs) = (self.state.subscribe(), self.state.subscribe());
        let cut_off = async {
            let mut known = first.cut_offs;
            loop {
                known = wait_for(&mut cut_offs, |it| it.cut_offs != known).await.cut_offs;
                // A watch that has only just begun looks for a leader for as long as a plain read.
                has_read.store(false, Relaxed);
                sleep_until(started + LEADER_WAIT).await;
                if !has_read.load(Relaxed) {
                    return;
                }
            }
        };
        tokio::select! {
            reply = follow => reply,
            _ = wait_for(&mut histories, |it| it.histories != first.histories) => read().await,
            () = cut_off => Err(ApiError::NoLeader),
            () = self.replica.closing.cancelled() => Err(ApiError::Unavailable("this server is shutting down".to_owned())),
        }
    }

    async fn read_at_leader(&self, call: &Call, endpoint: &Endpoint) -> Result<Reply, ApiError> {
        match self.replica.cluster.leader.at_leader(&without_wait(call), endpoint).await {
            // The client is not to blame that the leader has to serve it.
            Err(ApiError::Busy(text)) => Err(ApiError::Unavailable(text)),
            reply => reply,
        }
    }

    fn update(&self, change: impl FnOnce(&mut State)) {
        self.state.send_if_modified(|state| {
            let before = *state;
            change(state);
            *state != before
        });
    }

    /// Runs until the server stops. A server without watches sends nothing.
    pub(crate) async fn run(self: Arc<Self>) {
        tokio::join!(self.vouch(), self.follow_history());
    }

    /// An index from before a recovery, or from another side of the cluster, says nothing about this history.
    async fn follow_history(&self) {
        let history = |it: &Metrics| (it.configuration.cluster(), it.conflict.is_some(), it.fence.is_some());
        let mut changes = self.replica.raft.status_changes();
        let mut known = history(&changes.borrow());
        while let Ok(current) = changes.wait_for(|it| history(it) != known).await.map(|it| history(&it)) {
            known = current;
            self.update(|state| state.histories += 1);
        }
    }

    async fn vouch(&self) {
        let raft = &self.replica.raft;
        let (mut confirmed_at, mut vouched_at) = (Instant::now(), Instant::now());
        let (mut failures, mut restored_index) = (0_u32, LogIndex::ZERO);
        loop {
            let started = Instant::now();
            let is_idle = self.state.is_closed();
            let confirm = async {
                !is_idle
                    && check_sound(raft).is_ok()
                    && matches!(timeout(LAG_MAX, raft.linearizable_read()).await, Ok(Ok(_)))
            };
            let ask =
                async { !is_idle && !self.state.borrow().is_current && self.ask(&mut restored_index).await };
            let (is_confirmed, has_answer) = tokio::join!(confirm, ask);
            if is_idle || is_confirmed {
                confirmed_at = started;
            }
            failures += 1;
            if is_idle || is_confirmed || has_answer {
                (vouched_at, failures) = (started, 0);
            }
            // After a pause of this process, the first failures prove nothing.
            let is_cut_off = failures > 2 && vouched_at.elapsed() >= CUT_OFF_AFTER;
            self.update(|state| {
                state.is_current = is_confirmed || (state.is_current && confirmed_at.elapsed() < LAG_MAX);
                state.cut_offs += u64::from(is_cut_off);
            });
            if is_cut_off {
                (vouched_at, failures) = (Instant::now(), 0);
            }
            sleep_until(started + INTERVAL).await;
        }
    }

    /// Returns whether the leader has responded.
    async fn ask(&self, known_restore: &mut LogIndex) -> bool {
        let Replica { cluster, raft, .. } = &*self.replica;
        let groups = self.groups.not_stale();
        let Ok(Ok(restored)) = timeout(LAG_MAX, indexes::ask(&cluster.leader, &self.indexes, &groups)).await
        else {
            return false;
        };
        if restored > raft.current_metrics().applied_index.max(*known_restore) {
            *known_restore = restored;
            self.update(|state| state.histories += 1);
        }
        true
    }
}
