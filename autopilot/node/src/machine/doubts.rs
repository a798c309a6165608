//! Records this server's rejections, and holds the apply thread at a result that is [in doubt](Doubt) until the other members
//! have been asked.
//!
//! That concerns a migration, and the replay of a log whose database is lost. It concerns a command only if no member has a
//! [record](super::results) of its entry, as beside release 0.1.6, and then only if:
//! * its format is pending, and it cannot be decoded, or is rejected for a reason other than a rule of the application;
//! * or the leader had another [meter](crate::Durable::meter).
//!
//! If a member has the same result, the server continues. If a member is past the entry without it, the server is blocked and
//! copies that member's state; repeated copies take at most a tenth of the time.
//!
//! # One success outweighs any number of rejections
//! A rejection may come from one server's build or file, whereas a success may have been acknowledged to a client. So no
//! majority decides between the two: the servers that reject copy the one that succeeded. Each server records its last 16,384
//! rejections in its checkpoint, so that a restart causes no needless copy.
//!
//! If no member has a result, a rejection counts once a quorum has responded, and so has every server that may have
//! acknowledged the entry. Those are the leaders from the entry's term on, or every voter if one of them is unknown. A server
//! that crashed and came back with another build may have lost its result, so its response does not count.
//!
//! Ordinary commands get rejections by the data, so those never wait for an operator. Every response counts for them, and no
//! server that has been silent for three election timeouts is awaited. An acceptance under another meter waits only for the
//! servers that respond, because it loses no acknowledged write.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes};
use parking_lot::{Condvar, Mutex};
use raft::internals::repair::{Doubt, MemberResult};
use raft::{Checkpoint, Configuration, ServerId};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::replicated::CommandIndex;

/// The key of a rejection in the checkpoint, before its index.
const REJECTION: &[u8] = b"APr1";
/// A member that asks about an older rejection copies the state.
const REJECTIONS_MAX: usize = 16_384;
pub(super) const STOP_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A server that stops still applies what is committed, before its last snapshot.
const STOP_PATIENCE: Duration = Duration::from_secs(1);

/// Ends the apply thread's wait for the members, soon after the server has begun to stop.
pub(super) struct Patience<'a>(&'a CancellationToken, Option<Instant>);

impl<'a> Patience<'a> {
    pub(super) const fn new(stopping: &'a CancellationToken) -> Self {
        Self(stopping, None)
    }

    pub(super) fn has_ended(&mut self) -> bool {
        self.0.is_cancelled() && self.1.get_or_insert_with(Instant::now).elapsed() >= STOP_PATIENCE
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Question {
    pub(crate) index: CommandIndex,
    pub(crate) doubt: Doubt,
    /// The meter of the entry's leader.
    pub(crate) meter: Option<u32>,
    /// What this server's result is, for messages.
    pub(crate) reason: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Answer {
    /// This server's result counts. If that is an acceptance, no member has rejected a command from there to `through`.
    Stands { through: CommandIndex },
    /// `is_accepted` says that a member is known to have accepted the command.
    Block { is_accepted: bool },
}

#[derive(Debug, Default)]
pub(crate) struct Doubts {
    /// Shared while a recovery runs.
    recovery: Arc<()>,
    state: Mutex<State>,
    opened: Notify,
    answered: Condvar,
}

#[derive(Debug, Default)]
struct State {
    rejected: BTreeSet<CommandIndex>,
    /// The rejections that were added or dropped since the last checkpoint.
    changed: BTreeSet<CommandIndex>,
    /// The first and the last command that this process has applied, and for which `rejected` is complete.
    applied: Option<(CommandIndex, CommandIndex)>,
    /// The results in the current batch that are in doubt.
    deferred: BTreeMap<CommandIndex, MemberResult>,
    /// As of the last applied entry.
    voters: BTreeSet<ServerId>,
    /// Where the apply thread waits.
    open: Option<Question>,
    answer: Option<Answer>,
}

impl Doubts {
    pub(super) fn decide_alone(&self) -> Arc<()> {
        let guard = Arc::clone(&self.recovery);
        self.answered.notify_one();
        guard
    }

    pub(super) fn is_deciding_alone(&self) -> bool {
        Arc::strong_count(&self.recovery) > 1
    }

    pub(super) fn defer(&self, index: CommandIndex, doubt: &Doubt) {
        self.state.lock().deferred.insert(index, doubt.result());
    }

    /// Records that a deferred result counts.
    pub(super) fn confirm(&self, index: CommandIndex) {
        let mut state = self.state.lock();
        match state.deferred.remove(&index) {
            Some(MemberResult::InDoubt { .. }) => state.reject(index),
            _ => state.accept(index),
        }
    }

    pub(super) fn set_voters(&self, configuration: &Configuration) {
        self.state.lock().voters = configuration.voters().map(|it| it.id.clone()).collect();
    }

    pub(super) fn record_rejection(&self, index: CommandIndex) {
        self.state.lock().reject(index);
    }

    pub(super) fn record_acceptance(&self, index: CommandIndex) {
        self.state.lock().accept(index);
    }

    /// Takes the recorded rejections out of a stored checkpoint.
    pub(super) fn load(&self, checkpoint: &mut Checkpoint) {
        self.forget();
        let mut state = self.state.lock();
        checkpoint.records.retain(|key, _| {
            let Some(mut index) = key.strip_prefix(REJECTION) else { return true };
            state.rejected.extend(index.try_get_u64_le().map(CommandIndex::from));
            false
        });
    }

    /// Adds the records that have changed since the last checkpoint.
    pub(super) fn save(&self, checkpoint: &mut Checkpoint) {
        let mut state = self.state.lock();
        while let Some(index) = state.changed.pop_first() {
            let key = [REJECTION, &index.get().to_le_bytes()].concat();
            let value = state.rejected.contains(&index).then(|| Bytes::from_static(&[1]));
            checkpoint.records.insert(key.into(), value);
        }
    }

    /// Call it when the state is replaced, because another history may reuse the indexes. A restore deletes the records.
    pub(super) fn forget(&self) {
        let mut state = self.state.lock();
        *state = State { voters: std::mem::take(&mut state.voters), ..State::default() };
    }

    /// Blocks until there is an answer. Returns `None` if the server stops first.
    pub(super) fn ask(&self, mut question: Question, stopping: &CancellationToken) -> Option<Answer> {
        let mut state = self.state.lock();
        question.doubt.voters.clone_from(&state.voters);
        let alone = match question.doubt.stands_alone() {
            true => Answer::Stands { through: question.index },
            false => Answer::Block { is_accepted: false },
        };
        state.open = Some(question);
        self.opened.notify_one();
        let mut patience = Patience::new(stopping);
        while state.open.is_some() && !patience.has_ended() {
            if self.is_deciding_alone() {
                state.close(alone);
            } else {
                self.answered.wait_for(&mut state, STOP_POLL_INTERVAL);
            }
        }
        state.answer.take()
    }

    pub(crate) fn open(&self) -> Option<Question> {
        self.state.lock().open.clone()
    }

    /// Waits until a result is in doubt.
    pub(crate) async fn next(&self) -> Question {
        loop {
            if let Some(question) = self.open() {
                return question;
            }
            self.opened.notified().await;
        }
    }

    pub(crate) fn answer(&self, index: CommandIndex, answer: Answer) {
        let mut state = self.state.lock();
        if state.open.as_ref().is_some_and(|it| it.index == index) {
            state.close(answer);
        }
        self.answered.notify_one();
    }

    /// Returns `None` if only the applied index can tell.
    pub(crate) fn result(&self, index: CommandIndex) -> Option<MemberResult> {
        let state = self.state.lock();
        if state.rejected.contains(&index) {
            return Some(MemberResult::Rejected);
        }
        if let Some(result) = state.deferred.get(&index) {
            return Some(*result);
        }
        if state.applied.is_some_and(|(first, last)| (first..=last).contains(&index)) {
            return Some(MemberResult::Accepted);
        }
        let open = state.open.as_ref()?;
        match open.index.cmp(&index) {
            std::cmp::Ordering::Less => None,
            std::cmp::Ordering::Equal => Some(open.doubt.result()),
            std::cmp::Ordering::Greater => Some(MemberResult::Passed),
        }
    }

    /// The first recorded rejections from this command on.
    pub(crate) fn rejections(&self, from: CommandIndex, count: usize) -> Vec<CommandIndex> {
        self.state.lock().rejected.range(from..).take(count).copied().collect()
    }
}

impl State {
    fn accept(&mut self, index: CommandIndex) {
        let (_, last) = self.applied.get_or_insert((index, index));
        *last = index.max(*last);
    }

    fn reject(&mut self, index: CommandIndex) {
        self.rejected.insert(index);
        self.changed.insert(index);
        if self.rejected.len() > REJECTIONS_MAX
            && let Some(oldest) = self.rejected.pop_first()
        {
            self.changed.insert(oldest);
            if let Some((first, _)) = &mut self.applied {
                *first = (oldest.get() + 1).max(first.get()).into();
            }
        }
        // A state in memory saves no checkpoints.
        if self.changed.len() > 4 * REJECTIONS_MAX {
            self.changed.pop_first();
        }
    }

    /// A rejection is recorded in the same step, so that no member sees this server without a result in between.
    fn close(&mut self, answer: Answer) {
        let Some(Question { index, doubt, .. }) = self.open.take() else { return };
        let is_rejection = matches!(doubt.result(), MemberResult::InDoubt { .. });
        if is_rejection && matches!(answer, Answer::Stands { .. }) {
            self.reject(index);
        }
        self.answer = Some(answer);
    }
}
