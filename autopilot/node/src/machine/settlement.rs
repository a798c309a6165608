//! Collects the tentative results of a batch, and makes them the cluster's or blocks this server.
//!
//! The members' [records](super::results) decide. Only an entry of which none has a record falls back on its
//! [doubts](super::doubts), as do all entries from a time when a member ran release 0.1.6.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use raft::Term;
use raft::core::Entry;
use raft::internals::repair::agreement::{Check, Claim, Ruling, Tentative};
use raft::internals::repair::{Doubt, DoubtKind};

use super::codec::{mix, mix_bytes};
use super::command_meta::LeaderMeta;
use super::doubts::{Answer, Question};
use super::progress::{Progress, Unsupported};
use super::replicated::CommandIndex;
use super::results::Outcome;

/// Why a result may not be the cluster's, although no record says so.
pub(super) enum Cause {
    /// This build cannot decode it.
    Unreadable(String),
    /// This build requires a later format for it.
    Format(String),
    Schema(String),
    Data(String),
    Budget,
    /// It is within the budget of this build's meter, which is not the leader's.
    OtherMeter,
}

type Doubted = (Cause, Question);

pub(super) struct Settlement {
    progress: Arc<Progress>,
    build: u32,
    outcomes: Vec<Outcome>,
    doubts: Vec<Doubted>,
    /// No member has rejected a command between the last doubted acceptance and this one.
    accepted_through: CommandIndex,
}

impl Settlement {
    pub(super) fn new(progress: Arc<Progress>, build: u32) -> Self {
        Self {
            progress,
            build,
            outcomes: Vec::new(),
            doubts: Vec::new(),
            accepted_through: CommandIndex::default(),
        }
    }

    /// Adds the result of a command to that of its entry. The strictest check of its commands applies.
    pub(super) fn add(&mut self, command: &Entry, leader: LeaderMeta, result: u64) {
        let Entry { id, extensions, .. } = command;
        let (leader_build, check) = leader.check.unwrap_or((0, Check::Unsupported));
        if self.outcomes.last().is_none_or(|it| it.index != id.index) {
            // The extensions have the leader's clock.
            let key = mix_bytes(mix(id.term.0, id.index.0), extensions);
            let claim = Claim { own: Tentative { is_author: false, result: 0 }, check, recorded: None };
            self.outcomes.push(Outcome { index: id.index, key, leader_build, claim });
        }
        let outcome = self.outcomes.last_mut().expect("it was just added");
        outcome.leader_build = outcome.leader_build.max(leader_build);
        let result = (mix(outcome.claim.own.result.into(), result) >> 32) as u32;
        outcome.claim.own = Tentative { is_author: outcome.leader_build == self.build, result };
        outcome.claim.check = outcome.claim.check.max(check);
        if outcome.claim.rule_without_asking().is_none() {
            self.progress.results.begin(id.index);
        }
    }

    pub(super) fn doubt(
        &mut self,
        cause: Cause,
        index: CommandIndex,
        term: Term,
        is_author: bool,
        meter: Option<u32>,
    ) {
        let format = self.progress.format();
        let (kind, reason) = match &cause {
            Cause::Unreadable(reason) | Cause::Format(reason) => (DoubtKind::Build, reason.clone()),
            Cause::Schema(why) => (
                DoubtKind::Build,
                format!("a command of this build does not fit the schema of format {format} ({why})"),
            ),
            Cause::Data(why) => {
                (DoubtKind::Data, format!("this build rejects a command of format {format} ({why})"))
            }
            Cause::Budget => (DoubtKind::Build, "a command is over its budget with this build".to_owned()),
            Cause::OtherMeter => (
                DoubtKind::Acceptance,
                "this build accepts a command that the others have rejected".to_owned(),
            ),
        };
        let doubt = Doubt::new(kind, term, is_author);
        self.progress.doubts.defer(index, &doubt);
        self.doubts.push((cause, Question { index, doubt, meter, reason }));
    }

    /// Fails unless all results since the last call are the cluster's.
    pub(super) fn settle(&mut self) -> io::Result<()> {
        if self.outcomes.is_empty() {
            return Ok(());
        }
        let (mut outcomes, doubts) = (std::mem::take(&mut self.outcomes), std::mem::take(&mut self.doubts));
        self.progress.results.recall(&mut outcomes);
        let result = self.settle_all(&outcomes, &doubts);
        self.progress.results.end(result.is_ok());
        result
    }

    fn settle_all(&mut self, mut outcomes: &[Outcome], mut doubts: &[Doubted]) -> io::Result<()> {
        while !outcomes.is_empty() {
            let mut rulings = Vec::from_iter(outcomes.iter().map_while(|it| it.claim.rule_without_asking()));
            if rulings.is_empty() {
                rulings = self.progress.ask_about_results(outcomes)?;
            }
            let (decided, rest) = outcomes.split_at(rulings.len());
            for (position, (outcome, ruling)) in decided.iter().zip(rulings).enumerate() {
                let count = doubts.partition_point(|(_, it)| it.index.log_index() <= outcome.index);
                let followed = self.follow(outcome, &ruling, &doubts[..count]);
                followed.inspect_err(|_| self.progress.results.record(&decided[..position]))?;
                doubts = &doubts[count..];
            }
            self.progress.results.record(decided);
            outcomes = rest;
        }
        Ok(())
    }

    fn follow(&mut self, outcome: &Outcome, ruling: &Ruling, doubts: &[Doubted]) -> io::Result<()> {
        match ruling {
            Ruling::Block => return Err(self.overrule(outcome, doubts)),
            Ruling::Trusted => return doubts.iter().try_for_each(|it| self.resolve(it)),
            Ruling::Alone => self.progress.results.alone.send_modify(|it| it.0 = outcome.index),
            _ => {}
        }
        for (_, question) in doubts {
            self.progress.doubts.confirm(question.index);
        }
        Ok(())
    }

    fn overrule(&self, outcome: &Outcome, doubts: &[Doubted]) -> io::Error {
        // Its earlier commands may have had other effects behind equal responses, and it may have acknowledged those.
        self.progress.keeps_old_state.fetch_or(outcome.claim.own.is_author, Ordering::Relaxed);
        match doubts.iter().find(|(cause, _)| !matches!(cause, Cause::OtherMeter)) {
            Some(doubted) => self.block(doubted, true),
            None => self.progress.block(outcome.index, OTHER_RESULT),
        }
    }

    fn resolve(&mut self, doubted @ (cause, question): &Doubted) -> io::Result<()> {
        let is_acceptance = matches!(cause, Cause::OtherMeter);
        if !is_acceptance || question.index > self.accepted_through {
            match self.progress.ask(question)? {
                Answer::Block { is_accepted } => return Err(self.block(doubted, is_accepted)),
                Answer::Stands { through } if is_acceptance => self.accepted_through = through,
                Answer::Stands { .. } => {}
            }
        }
        self.progress.doubts.confirm(question.index);
        Ok(())
    }

    /// Without a recorded acceptance, the member may have rejected the data too.
    fn block(&self, (cause, question): &Doubted, is_accepted: bool) -> io::Error {
        if matches!(cause, Cause::Format(_) | Cause::Schema(_))
            || (matches!(cause, Cause::Data(_)) && is_accepted)
        {
            let (format, is_declared) = (self.progress.format(), matches!(cause, Cause::Format(_)));
            *self.progress.unsupported.lock() =
                Some(Unsupported { format, reason: question.reason.clone(), is_declared });
        }
        self.progress.block(question.index.log_index(), &question.reason)
    }
}

/// Why a server cannot apply an entry, if nothing more is known.
pub(crate) const OTHER_RESULT: &str =
    "this build gets another result than the one that counts, so `apply` has changed without a new format";
