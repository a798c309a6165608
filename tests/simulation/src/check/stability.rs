//! Checks that stale or illegitimate requests do not disrupt a server.
//!
//! * A request from an older term changes nothing (invariant S15 in `tests/simulation/README.md`).
//! * A pre-vote changes no term, and is granted only if a vote would be (invariant M10; known failure mode E10 in
//!   `tests/simulation/catalogue.md`).
//! * A server in contact with its leader ignores other candidates (failure modes E13, E19).
//! * A server obeys TimeoutNow only from the leader of the current term (failure mode E18).
//! * A server never rejects an append request as conflicting with its committed entries (failure mode R03).

use std::cmp::Ordering;

use raft::core::{Effect, Entry, Event, Features, Input, RaftCore, ReplyToken, Request, Response, Role};
use raft::{EntryId, LogIndex, ServerId, Term, Time};

use super::Verdict;

/// A request, and its receiver's state before handling it.
#[derive(Debug)]
pub struct IncomingRequest {
    from: ServerId,
    request: Request,
    reply: ReplyToken,
    before: ReceiverState,
    commit: LogIndex,
    has_other_live_leader: bool,
}

#[derive(Debug, PartialEq, Eq)]
struct ReceiverState {
    term: Term,
    voted_for: Option<ServerId>,
    role: Role,
    leader: Option<ServerId>,
    last: EntryId,
}

impl ReceiverState {
    fn of(core: &RaftCore) -> Self {
        Self {
            term: core.term(),
            voted_for: core.hard_state().voted_for.clone(),
            role: core.role(),
            leader: core.leader().map(|peer| peer.id.clone()),
            last: core.last(),
        }
    }
}

impl IncomingRequest {
    /// Captures a request that a core is about to handle. Returns `None` for other inputs, and if a timer is due, which
    /// could cause the same changes.
    #[must_use]
    pub fn of(
        core: &RaftCore,
        input: &Input,
        now: Time,
        election_timeout: std::time::Duration,
    ) -> Option<Self> {
        let Input::Request { from, request, reply, .. } = input else { return None };
        if core.next_wake() <= now {
            return None;
        }
        let fresh = core.leader_contact().is_some_and(|contact| now.since(contact) < election_timeout);
        let is_other_leader = core.leader().is_some_and(|leader| leader.id != from.id);
        Some(Self {
            from: from.id.clone(),
            request: request.clone(),
            reply: *reply,
            before: ReceiverState::of(core),
            commit: core.commit_index(),
            has_other_live_leader: core.role() == Role::Leader || (fresh && is_other_leader),
        })
    }

    /// Whether this server's log starts with a restored backup that the current leader never adopted: the leader has a
    /// different entry at that index, or one of a newer term before it.
    fn is_on_abandoned_restore(core: &RaftCore, prev: EntryId, entries: &[Entry]) -> bool {
        let Some(base) = core.snapshot().map(|meta| meta.last) else { return false };
        let conflicts = |id: EntryId| match id.index.cmp(&base.index) {
            Ordering::Less => id.term > base.term,
            Ordering::Equal => id.term != base.term,
            Ordering::Greater => false,
        };
        core.first_index() == base.index.next()
            && entries.iter().map(|entry| entry.id).chain([prev]).any(conflicts)
    }

    /// Checks how the core handled the request.
    ///
    /// # Errors
    /// The request had an effect that it must not have.
    pub fn check_handled(&self, core: &RaftCore, effects: &[Effect]) -> Verdict {
        let me = &core.me().id;
        let from = &self.from;
        let after = ReceiverState::of(core);
        let term_before = self.before.term;
        let response = effects.iter().find_map(|effect| match effect {
            Effect::Respond { reply, response } if *reply == self.reply => Some(response),
            _ => None,
        });
        let has_new_disk_id =
            effects.iter().any(|effect| matches!(effect, Effect::Notify(Event::StartedOver { .. })));
        let is_stale = self.request.term().is_some_and(|term| term < term_before);
        if is_stale && after != self.before {
            return Err(format!("{me} changes state on a stale request from {from}: {:?}", self.request));
        }
        match (&self.request, response) {
            // A server that learns that it lost data takes a new incarnation and abandons its campaign, so this change
            // of role is legitimate.
            (Request::PreVote { .. }, _)
                if (after.term, after.role)
                    != (term_before, if has_new_disk_id { Role::Follower } else { self.before.role }) =>
            {
                Err(format!("a pre-vote from {from} disrupts {me} (term {term_before} to {})", after.term))
            }
            (Request::PreVote { last, .. }, Some(Response::PreVote { granted: true, .. }))
                if *last < self.before.last =>
            {
                Err(format!(
                    "{me} ends at {} and grants a pre-vote to {from}, which ends at {last}",
                    after.last
                ))
            }
            (Request::Vote { transfer: false, .. }, _)
                if self.has_other_live_leader && after.term > term_before =>
            {
                Err(format!("{me} abandons the live leader of term {term_before} for {from}"))
            }
            (Request::TimeoutNow { term }, _) if after.term > term_before => {
                let from_leader =
                    self.before.leader.as_ref() == Some(from) && term.is_none_or(|t| t == term_before);
                let message = || format!("{me} obeys a stale TimeoutNow from {from}, in term {}", after.term);
                if from_leader { Ok(()) } else { Err(message()) }
            }
            (
                Request::Append { term, prev, entries, .. },
                Some(Response::Append { success: false, features, .. }),
            ) if *term >= term_before
                && !features.contains(Features::UNCONFIRMED)
                && prev.index <= self.commit
                && !Self::is_on_abandoned_restore(core, *prev, entries) =>
            {
                Err(format!("{me} has committed {}, but rejects the entries after {prev}", self.commit))
            }
            _ => Ok(()),
        }
    }
}
