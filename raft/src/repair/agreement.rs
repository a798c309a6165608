//! Decides whether a server's result for a log entry is the cluster's, while builds may differ.
//!
//! A *result* is a hash of the entry's responses. It is *tentative* until it is confirmed, and then it is *recorded*. No client
//! and no database sees a tentative result. The first row that applies decides:
//!
//! | what the server learns | ruling |
//! |---|---|
//! | a member has recorded the same result | confirmed |
//! | a member has recorded another one, or an earlier build on this server has | it copies a state that has the entry, or waits for one |
//! | the leader awaits a quorum, and a quorum of the voters has the same tentative result | confirmed |
//! | a member may yet respond, or is about to apply the entry | it waits, but not for a silent member |
//! | a member is past the entry without a record | trusted |
//! | the running voters differ, and no result has a quorum | those with the result of the entry's leader go on, and the others copy them |
//!
//! So builds that get the same results never block a server, and need only a quorum.

use std::collections::{BTreeMap, BTreeSet};

use raft_types::{Configuration, Server, ServerId, Suffrage};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Tentative {
    /// Whether the server runs the build of the entry's leader.
    pub is_author: bool,
    pub result: u32,
}

/// What the leader has asked for when it appended the entry, from the least to the most.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Check {
    /// Nothing, because a member ran a release that records no results.
    Unsupported,
    /// It knew of no other build, and so may have acknowledged the entry alone.
    Alone,
    /// It acknowledges only the result of a quorum.
    Quorum,
}

/// This server's result for one entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Claim {
    pub own: Tentative,
    pub check: Check,
    /// The result of an earlier run on this server.
    pub recorded: Option<u32>,
}

/// What another member says about the entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Testimony {
    pub recorded: Option<u32>,
    pub stage: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// Its state has the entry. `is_alone` says that no quorum is known to have it yet.
    Applied {
        is_alone: bool,
    },
    Tentative(Tentative),
    /// It is about to apply the entry.
    Coming {
        is_same_build: bool,
    },
    /// It cannot get a result of its own.
    Unable,
    /// Its release records no results.
    Trusted,
}

/// What a server has heard from the others.
#[derive(Clone, Debug, Default)]
pub struct Hearing {
    pub configuration: Configuration,
    pub testimonies: BTreeMap<ServerId, Testimony>,
    /// Whether a member has neither responded nor been silent for a few election timeouts.
    pub is_incomplete: bool,
    /// Whether the request to the current leader is still under way.
    pub awaits_leader: bool,
    /// Whether an operator has given up the results that only another build can reproduce.
    pub is_loss_accepted: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ruling {
    Confirmed,
    /// No record says otherwise. A rejection may still be [in doubt](super::Doubt).
    Trusted,
    /// This server goes on, so that the others can copy its state. Nothing is acknowledged until a quorum has that.
    Alone,
    /// This server must copy another's state.
    Block,
    /// Ask again.
    Wait,
    /// Only an earlier build on these servers can reproduce the recorded result; ask again.
    Missing(BTreeSet<ServerId>),
}

impl Claim {
    /// Whether an earlier run on this server had another result.
    #[must_use]
    pub fn contradicts_record(&self) -> bool {
        self.recorded.is_some_and(|result| result != self.own.result)
    }

    /// Returns `None` if the members must be asked.
    #[must_use]
    pub fn rule_without_asking(&self) -> Option<Ruling> {
        match (self.recorded, self.check) {
            (Some(result), _) => (result == self.own.result).then_some(Ruling::Confirmed),
            (None, Check::Unsupported) => Some(Ruling::Trusted),
            (None, Check::Alone) => self.own.is_author.then_some(Ruling::Trusted),
            (None, Check::Quorum) => None,
        }
    }

    /// Decides the claim of the server `own`.
    #[must_use]
    pub fn rule(&self, own: &ServerId, hearing: &Hearing) -> Ruling {
        if let Some(ruling) = self.rule_without_asking() {
            return ruling;
        }
        if !self.contradicts_record()
            && let Some(same) = hearing.testimonies.values().find(|it| it.recorded == Some(self.own.result))
        {
            let is_alone = same.stage == Stage::Applied { is_alone: true };
            return if is_alone { Ruling::Alone } else { Ruling::Confirmed };
        }
        let mut recorders = BTreeSet::from_iter(self.recorded.map(|_| own.clone()));
        for (id, testimony) in &hearing.testimonies {
            recorders.extend(testimony.recorded.map(|_| id.clone()));
        }
        if recorders.is_empty() {
            self.rule_without_record(own, hearing)
        } else {
            self.contradict(recorders, hearing)
        }
    }

    fn contradict(&self, recorders: BTreeSet<ServerId>, hearing: &Hearing) -> Ruling {
        let is_recorded = |result| {
            self.recorded == Some(result)
                || hearing.testimonies.values().any(|it| it.recorded == Some(result))
        };
        let may_get_state = |stage| match stage {
            Stage::Coming { .. } => true,
            Stage::Tentative(Tentative { result, .. }) => is_recorded(result),
            _ => false,
        };
        if hearing.any(|stage| matches!(stage, Stage::Applied { .. })) {
            Ruling::Block
        } else if hearing.is_incomplete || hearing.any(may_get_state) {
            Ruling::Wait
        } else if hearing.is_loss_accepted {
            Ruling::Confirmed
        } else {
            Ruling::Missing(recorders)
        }
    }

    fn rule_without_record(&self, own: &ServerId, hearing: &Hearing) -> Ruling {
        let stage = |id: &ServerId| match id == own {
            true => Some(Stage::Tentative(self.own)),
            false => hearing.testimonies.get(id).map(|it| it.stage),
        };
        let has =
            |id: &ServerId, result| matches!(stage(id), Some(Stage::Tentative(it)) if it.result == result);
        let needs_quorum = self.check == Check::Quorum;
        // The leader may have gone on alone, while a server that then yielded has restarted.
        if needs_quorum && !hearing.awaits_leader {
            if hearing.is_quorum(|id| has(id, self.own.result)) {
                return Ruling::Confirmed;
            }
            if hearing.is_quorum(|id| has(id, self.own.result) || stage(id) == Some(Stage::Trusted)) {
                return Ruling::Trusted;
            }
        }
        if hearing.is_incomplete {
            return Ruling::Wait;
        }
        if hearing.any(|stage| matches!(stage, Stage::Applied { .. })) || hearing.is_loss_accepted {
            return Ruling::Trusted;
        }
        // The highest rank among the voters with this server's result, and among those with another.
        let (mut best, mut rival) = (self.own, None);
        for voter in hearing.configuration.voters() {
            match stage(&voter.id) {
                Some(Stage::Coming { is_same_build }) if needs_quorum || !is_same_build => {
                    return Ruling::Wait;
                }
                Some(Stage::Tentative(it)) if it.result == self.own.result => best = best.max(it),
                Some(Stage::Tentative(it)) if hearing.is_quorum(|id| has(id, it.result)) => {
                    return Ruling::Wait;
                }
                Some(Stage::Tentative(it)) => rival = rival.max(Some(it)),
                _ => {}
            }
        }
        // The winner of a tie waits until the others have yielded, because a returning voter may yet give them a quorum.
        match rival {
            _ if !hearing.is_quorum(|id| stage(id).is_some()) => Ruling::Wait,
            Some(rival) if rival > best && hearing.configuration.is_voter(own) => Ruling::Block,
            Some(_) => Ruling::Wait,
            None if needs_quorum => Ruling::Alone,
            None => Ruling::Trusted,
        }
    }
}

impl Hearing {
    fn any(&self, is_match: impl Fn(Stage) -> bool) -> bool {
        self.testimonies.values().any(|it| is_match(it.stage))
    }

    fn is_quorum(&self, counts: impl Fn(&ServerId) -> bool) -> bool {
        is_quorum(&self.configuration, counts)
    }
}

/// Whether the voters that count are a quorum.
pub fn is_quorum(configuration: &Configuration, counts: impl Fn(&ServerId) -> bool) -> bool {
    let has_majority = |set: &[Server]| {
        let voters = || set.iter().filter(|it| it.suffrage == Suffrage::Voter);
        2 * voters().filter(|it| counts(&it.id)).count() > voters().count()
    };
    configuration.quorum_sets().all(has_majority)
}

#[cfg(test)]
mod tests;
