//! What the leader concludes from the members' digests.

use std::collections::{BTreeMap, BTreeSet};

use raft_types::{Configuration, LogIndex, ServerId};
use serde::{Deserialize, Serialize};

use crate::digest::{self, Digest};

/// The leader's verdict on one member's digest.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Verdict {
    pub index: LogIndex,
    pub digest: u64,
    /// The servers from which to copy the state; empty if the member's own is sound.
    pub sources: Vec<ServerId>,
    /// The members' builds, if they all have this state. Otherwise it is empty.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub agreed: BTreeSet<u64>,
}

impl Verdict {
    /// Stands for the digest of a state that cannot be read.
    pub const UNREADABLE: u64 = u64::MAX;
}

#[derive(Clone, Debug)]
pub struct Comparison {
    pub result: digest::Verdict,
    /// What to tell each member. One about which nothing follows is left out.
    pub verdicts: BTreeMap<ServerId, Verdict>,
}

impl Comparison {
    /// Compares the digests at `index`. `keep` is the member whose state an operator has declared sound.
    ///
    /// # Errors
    /// Why that state cannot be kept.
    pub fn new(
        leader: &ServerId,
        configuration: &Configuration,
        index: LogIndex,
        digests: &BTreeMap<ServerId, Digest>,
        keep: Option<&ServerId>,
    ) -> Result<Self, &'static str> {
        let mut result = digest::compare(configuration, digests);
        let mut sound = match result {
            digest::Verdict::Agree => digests.values().next().map(|digest| digest.state),
            _ => digest::majority(configuration, digests),
        };
        if let Some(keep) = keep {
            let kept = digests.get(keep).ok_or("it has sent no digest")?;
            // The servers of another program may all be wrong in the same way, however many they are.
            if result == digest::Verdict::DifferAcrossPrograms {
                sound = None;
            }
            if *sound.get_or_insert(kept.state) != kept.state {
                return Err(
                    "a majority agrees on another state; to overrule it, save a stale backup on that server, and restore it",
                );
            }
            let others = digests.iter().filter(|(_, digest)| digest.state != kept.state);
            let others: Vec<ServerId> = others.map(|(id, _)| id.clone()).collect();
            // With its only voter quarantined, the cluster could not even readmit the member that it must copy.
            if others.iter().any(|id| is_only_voter(configuration, id)) {
                return Err("the only voter differs from it; save a stale backup on it, and restore that");
            }
            if !others.is_empty() {
                result = digest::Verdict::Diverged(others);
            }
        }
        let sources = digests.iter().filter(|(_, digest)| Some(digest.state) == sound);
        let mut sources: Vec<ServerId> = sources.map(|(id, _)| id.clone()).collect();
        // A snapshot slows its server down, which matters most on the leader.
        sources.sort_by_key(|id| (id == leader, configuration.is_voter(id)));
        let agreed: BTreeSet<u64> =
            digests.values().filter(|_| result == digest::Verdict::Agree).map(|it| it.program).collect();
        let verdicts = digests.iter().filter_map(|(id, digest)| {
            let sources = match &result {
                digest::Verdict::Diverged(ids) if ids.contains(id) => sources.clone(),
                _ => sources.contains(id).then(Vec::new)?,
            };
            Some((id.clone(), Verdict { index, digest: digest.state, sources, agreed: agreed.clone() }))
        });
        Ok(Self { verdicts: verdicts.collect(), result })
    }

    /// Adds a verdict on one of the members that keep failing to read their state, each given with its program.
    ///
    /// Its state is damaged only if a member with the same program can read its own. A damaged member still serves most
    /// requests, so it waits while another is quarantined. A leader or a sole voter also waits for a sound voter that can
    /// take over.
    #[must_use]
    pub fn with_unreadable(
        mut self,
        leader: &ServerId,
        configuration: &Configuration,
        index: LogIndex,
        digests: &BTreeMap<ServerId, Digest>,
        unreadable: &BTreeMap<ServerId, u64>,
        quarantined: &BTreeSet<ServerId>,
    ) -> Self {
        let is_sound = |id: &&ServerId| match self.result {
            digest::Verdict::Incomplete => true,
            digest::Verdict::Diverged(_) => false,
            _ => self.verdicts.contains_key(id),
        };
        let mut sources: Vec<ServerId> = digests.keys().filter(is_sound).cloned().collect();
        sources.sort_by_key(|id| id == leader);
        let damaged = unreadable.iter().filter(|(id, program)| {
            let needs_successor = *id == leader || is_only_voter(configuration, id);
            quarantined.iter().all(|other| other == *id)
                && (!needs_successor || sources.iter().any(|source| configuration.is_voter(source)))
                && sources.iter().any(|source| digests[source].program == **program)
        });
        // The leader goes first, because backups and new members need its state.
        if let Some(id) = damaged.map(|(id, _)| id.clone()).min_by_key(|id| id != leader) {
            let verdict = Verdict { index, digest: Verdict::UNREADABLE, sources, ..Verdict::default() };
            self.verdicts.insert(id.clone(), verdict);
            self.result = digest::Verdict::Diverged(vec![id]);
        }
        self
    }
}

/// The only voter need not be the leader yet: one that demotes itself leads until that change commits.
fn is_only_voter(configuration: &Configuration, id: &ServerId) -> bool {
    configuration.voters_count() == 1 && configuration.is_voter(id)
}
