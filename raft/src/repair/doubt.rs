//! Decides whether a server's result for an entry is the cluster's, from the results that the members have recorded.

use std::collections::{BTreeMap, BTreeSet};

use raft_types::{Configuration, ServerId, Term};
use serde::{Deserialize, Serialize};

/// A server's result for a command or a migration is *in doubt* if another build may have had another one.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Doubt {
    pub kind: DoubtKind,
    /// The term of the entry.
    pub term: Term,
    /// An *author* runs the build for which the leader appended the entry.
    pub is_author: bool,
    /// The voters at the entry.
    pub voters: BTreeSet<ServerId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum DoubtKind {
    /// It rejects a command because of its build: the budget, the schema, or a command that it cannot decode.
    Build,
    /// It rejects a command because of the data, as correct builds do every day.
    Data,
    /// It rejects a migration.
    Migration,
    /// It accepts a command for which the leader counts the budget differently.
    Acceptance,
    /// It would apply an entry whose effect another build has already decided.
    Replay,
    /// Like `Replay`, for a log that an earlier release has left without its database. Such a log must open.
    UnprovenReplay,
}

/// What a member knows about an entry that is in doubt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberResult {
    /// It has rejected the entry, and continued.
    Rejected,
    /// It has applied the command without a rejection.
    Accepted,
    /// It is past the entry, and has recorded no rejection.
    Passed,
    /// It would reject the entry.
    InDoubt { is_author: bool },
    /// It is about to apply the entry.
    Behind,
    /// It cannot get a result of its own.
    Unable,
}

/// A member's response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Statement {
    pub result: MemberResult,
    pub term: Term,
    /// It may have applied the entry and lost the result, as in a crash that an upgrade followed.
    pub may_have_forgotten: bool,
    /// Whether it runs the build of the server that asks.
    pub is_same_build: bool,
    /// Whether it counts the budget as the entry's leader did.
    pub has_entry_meter: bool,
}

impl Statement {
    #[must_use]
    pub const fn new(result: MemberResult, term: Term) -> Self {
        Self { result, term, may_have_forgotten: false, is_same_build: false, has_entry_meter: false }
    }
}

/// What a server knows when it decides a doubt.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Inquiry {
    pub configuration: Configuration,
    /// The leader of each term, as far as this server has seen it.
    pub leaders: BTreeMap<Term, ServerId>,
    /// The terms that are known to have committed nothing.
    pub idle_terms: BTreeSet<Term>,
    /// Of the members that have responded, and of this server.
    pub statements: BTreeMap<ServerId, Statement>,
    /// The servers that are down, or have not responded for a few election timeouts.
    pub silent: BTreeSet<ServerId>,
    /// Whether an operator has given up the results that only missing servers or builds know.
    pub is_loss_accepted: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Decision {
    /// This server's result counts.
    Stands,
    /// A member has another result, so this server must copy its state.
    Block,
    /// A member is about to have a result; ask again.
    Wait,
    /// Only these servers, or an earlier build on them, may know the result; ask again.
    Missing(BTreeSet<ServerId>),
}

impl Doubt {
    #[must_use]
    pub const fn new(kind: DoubtKind, term: Term, is_author: bool) -> Self {
        Self { kind, term, is_author, voters: BTreeSet::new() }
    }

    /// What the server in doubt tells the others.
    #[must_use]
    pub const fn result(&self) -> MemberResult {
        match self.kind {
            DoubtKind::Acceptance => MemberResult::Behind,
            DoubtKind::Replay | DoubtKind::UnprovenReplay => MemberResult::Unable,
            _ => MemberResult::InDoubt { is_author: self.is_author },
        }
    }

    /// Whether this response decides the doubt, so that the others need not be awaited.
    #[must_use]
    pub const fn is_settled_by(&self, statement: &Statement) -> bool {
        match statement.result {
            MemberResult::Rejected => true,
            MemberResult::Accepted => {
                !matches!(self.kind, DoubtKind::Acceptance) || statement.has_entry_meter
            }
            _ => false,
        }
    }

    /// Whether the result counts in a recovery, which asks no member.
    #[must_use]
    pub const fn stands_alone(&self) -> bool {
        match self.kind {
            DoubtKind::Data | DoubtKind::Acceptance | DoubtKind::UnprovenReplay => true,
            DoubtKind::Build | DoubtKind::Migration => self.is_author,
            DoubtKind::Replay => false,
        }
    }

    /// The servers that may have acknowledged the entry with another result than this server's.
    #[must_use]
    pub fn witnesses(&self, inquiry: &Inquiry) -> BTreeSet<ServerId> {
        // Only a leader acknowledges, but a later one may have done so for a retry.
        let newest = inquiry.statements.values().map(|it| it.term).fold(self.term, Term::max);
        let mut witnesses = BTreeSet::new();
        for term in (self.term.0..=newest.0).map(Term) {
            // The first leader ran the build of an author, and so had its result.
            let has_same_result = self.is_author && term == self.term && term < newest;
            if has_same_result || inquiry.idle_terms.contains(&term) {
                continue;
            }
            let Some(leader) = inquiry.leaders.get(&term) else {
                witnesses.extend(self.voters.iter().cloned());
                witnesses.extend(inquiry.configuration.voters().map(|it| it.id.clone()));
                break;
            };
            witnesses.insert(leader.clone());
        }
        witnesses
    }

    /// Decides the doubt of the server `own`.
    #[must_use]
    pub fn decide(&self, own: &ServerId, inquiry: &Inquiry) -> Decision {
        let any = |result| inquiry.statements.values().any(|it| it.result == result);
        let is_awaited = |(id, it): (&ServerId, &Statement)| id != own && self.awaits(it);
        let is_result_coming = inquiry.statements.iter().any(is_awaited);
        let is_applied = any(MemberResult::Accepted) || any(MemberResult::Passed);
        match self.kind {
            DoubtKind::Acceptance if any(MemberResult::Rejected) => Decision::Block,
            DoubtKind::Acceptance if is_result_coming && !any(MemberResult::Accepted) => Decision::Wait,
            // To accept loses no acknowledged write, and a comparison finds a server that has rejected it.
            DoubtKind::Acceptance => Decision::Stands,
            DoubtKind::Replay | DoubtKind::UnprovenReplay if is_applied || any(MemberResult::Rejected) => {
                Decision::Block
            }
            _ if any(MemberResult::Accepted) => Decision::Block,
            _ if any(MemberResult::Rejected) => Decision::Stands,
            _ if is_applied => Decision::Block,
            _ if is_result_coming => Decision::Wait,
            _ if inquiry.is_loss_accepted => Decision::Stands,
            DoubtKind::UnprovenReplay => Decision::Stands,
            DoubtKind::Replay => Decision::Missing(BTreeSet::from([own.clone()])),
            _ => self.decide_without_result(inquiry),
        }
    }

    fn awaits(&self, statement: &Statement) -> bool {
        statement.result == MemberResult::Behind
            && match self.kind {
                DoubtKind::Acceptance => statement.has_entry_meter,
                // These are frequent, and the same build would only get the same doubt.
                DoubtKind::Data => !statement.is_same_build,
                _ => true,
            }
    }

    /// A rejection that no member has recorded stands once no server can have acknowledged the entry. For a rejection by the
    /// data, it is enough that no running member has a result.
    fn decide_without_result(&self, inquiry: &Inquiry) -> Decision {
        let Inquiry { configuration, statements, .. } = inquiry;
        let (mut silent, mut responding, mut in_doubt) = (BTreeSet::new(), 0, 0);
        for voter in configuration.voters() {
            let Some(statement) = statements.get(&voter.id) else {
                silent.insert(voter.id.clone());
                continue;
            };
            responding += 1;
            in_doubt += usize::from(matches!(statement.result, MemberResult::InDoubt { .. }));
        }
        // Without a quorum, there may be a later leader.
        if responding < configuration.quorum() {
            return Decision::Missing(silent);
        }
        // All members had the same migration, so only this server's files can make its result differ.
        if self.kind == DoubtKind::Migration && self.is_author {
            let is_confirmed = in_doubt >= configuration.quorum() || silent.is_empty();
            return if is_confirmed { Decision::Stands } else { Decision::Missing(silent) };
        }
        let mut missing = self.witnesses(inquiry);
        // After a crash, the data rejects some commands of the tail on every build.
        let counts = |it: &Statement| !it.may_have_forgotten || self.kind == DoubtKind::Data;
        missing.retain(|id| !statements.get(id).is_some_and(counts));
        // The data rejects commands every day, so the death of a leader must not stop the cluster.
        if self.kind == DoubtKind::Data && !missing.is_empty() {
            missing.extend(configuration.all_servers().map(|it| it.id.clone()));
            missing.retain(|id| !statements.contains_key(id) && !inquiry.silent.contains(id));
        }
        if missing.is_empty() { Decision::Stands } else { Decision::Missing(missing) }
    }
}
