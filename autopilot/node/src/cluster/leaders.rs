//! Remembers the leaders of the latest terms, in the file `leaders`. Only they can have acknowledged a command.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use raft::{Raft, ServerId, Term};

use crate::system::files;

const FILE: &str = "leaders";
const TERMS_MAX: usize = 64;

pub(super) struct Leaders {
    path: PathBuf,
    by_term: Mutex<BTreeMap<Term, ServerId>>,
}

impl Leaders {
    pub(super) async fn load(data_dir: &Path) -> Self {
        let path = data_dir.join(FILE);
        let file = path.clone();
        let stored = files::unblock(move || Ok(files::read_record::<Vec<_>>(&file))).await;
        let by_term = stored.ok().flatten().into_iter().flatten().collect();
        Self { path, by_term: Mutex::new(by_term) }
    }

    pub(super) fn get(&self) -> BTreeMap<Term, ServerId> {
        self.by_term.lock().clone()
    }

    /// Runs until Raft stops.
    pub(super) async fn watch(&self, raft: &Raft) {
        let mut changes = raft.status_changes();
        let mut last = None;
        loop {
            let is_new = |it: &raft::Metrics| it.leader.is_some() && last != Some(it.term);
            let Ok(metrics) = changes.wait_for(|it| is_new(it)).await.map(|it| it.clone()) else { return };
            last = Some(metrics.term);
            let Some(leader) = &metrics.leader else { continue };
            let (path, record) = (self.path.clone(), self.record(metrics.term, leader.id.clone()));
            if let Err(error) = files::unblock(move || files::write_record(&path, &record)).await {
                // An unknown leader only makes more servers count as one.
                tracing::debug!(%error, "cannot record the leader");
            }
        }
    }

    fn record(&self, term: Term, leader: ServerId) -> Vec<(Term, ServerId)> {
        let mut by_term = self.by_term.lock();
        // Later terms are those of a history that this server has left.
        by_term.retain(|earlier, _| *earlier < term);
        by_term.insert(term, leader);
        if by_term.len() > TERMS_MAX {
            by_term.pop_first();
        }
        by_term.clone().into_iter().collect()
    }
}
