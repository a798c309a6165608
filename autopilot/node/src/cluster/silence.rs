//! Tracks the members that do not respond to questions about results, so that a dead one costs only one wait.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use raft::{Raft, ServerId};
use tokio::time::Instant;

use crate::cluster::replica::Replica;
use crate::cluster::reports::fetch::fetch;

const PROBE_INTERVAL: Duration = Duration::from_millis(250);
const ELECTION_TIMEOUTS: u32 = 3;

/// How long a member must fail to respond to be silent.
pub(super) fn limit(raft: &Raft) -> Duration {
    raft.reloadable_config().election_timeout * ELECTION_TIMEOUTS
}

/// When each member was first asked in vain.
#[derive(Default)]
pub(super) struct Silence(Mutex<BTreeMap<ServerId, Instant>>);

impl Silence {
    pub(super) fn record(&self, id: &ServerId, asked: Instant, has_responded: bool) {
        let mut since = self.0.lock();
        if has_responded {
            since.remove(id);
        } else {
            since.entry(id.clone()).or_insert(asked);
        }
    }

    /// The current leader is never among them, because Raft hears from it.
    pub(super) fn silent(&self, Replica { raft, .. }: &Replica) -> BTreeSet<ServerId> {
        let limit = limit(raft);
        let leader = raft.current_metrics().leader.as_ref().map(|it| it.id.clone());
        let since = self.0.lock();
        let silent = since.iter().filter(|(id, at)| at.elapsed() >= limit && Some(*id) != leader.as_ref());
        silent.map(|(id, _)| id.clone()).collect()
    }

    /// Keeps asking these members for as long as that may matter. Runs until the server stops.
    pub(super) async fn watch(&self, Replica { application, cluster, progress, raft, .. }: &Replica) {
        loop {
            crate::system::ticks::next(PROBE_INTERVAL).await;
            let is_upgrading = progress.format() < application.format;
            let is_member = |id: &ServerId| raft.current_metrics().configuration.server(id).is_some();
            let is_in_doubt = progress.doubts.open().is_some();
            self.0.lock().retain(|id, _| is_upgrading && (is_in_doubt || is_member(id)));
            let ids: Vec<ServerId> = self.0.lock().keys().cloned().collect();
            let probe = async |id: &ServerId| {
                if fetch(cluster, id).await.is_some() {
                    self.0.lock().remove(id);
                }
            };
            join_all(ids.iter().map(probe)).await;
        }
    }
}
