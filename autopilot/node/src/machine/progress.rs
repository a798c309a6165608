//! What the rest of a server can see of its state machine without locking the state.

use std::any::Any;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use autopilot::Finding;
use bytes::Bytes;
use parking_lot::Mutex;
use raft::LogIndex;
use raft::internals::repair::Blocked;
use raft::internals::repair::agreement::Ruling;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::doubts::{Answer, Doubts, Question};
use super::migration::Migrations;
use super::pauses::Pauses;
use super::replicated::{Context, MissingApply};
use super::results::{Outcome, Results};
use super::runs::Runs;
use crate::machine::work::Work;
use crate::system::notes;

/// A [`Recording`] ends with the batch that reaches this many commands.
const RECORDED_MAX: usize = 10_000;

#[derive(Debug, Default)]
pub(crate) struct Progress {
    /// Notified after each change of the state.
    pub(crate) changed: Notify,
    /// The log index of the last command that was applied since the start.
    pub(crate) index: AtomicU64,
    /// The format in force.
    pub(crate) format: AtomicU32,
    /// Whether a log entry has set the format, which shows that every member can read packed entries.
    pub(crate) has_format_entry: AtomicBool,
    /// Whether the state comes from the log or a snapshot, and no longer from this program's initial value.
    pub(crate) is_initialized: AtomicBool,
    /// Why the application's code stopped this server.
    pub(crate) failure: OnceLock<String>,
    /// Why this server cannot serve proposals, although Raft runs.
    pub(crate) stall_reason: Mutex<Option<&'static str>>,
    /// What the state machine waits for.
    pub(crate) obstacle: Mutex<Option<&'static str>>,
    /// The error with which scans of the database keep failing.
    pub(crate) unreadable: Mutex<Option<String>>,
    /// Why the state machine is [`Blocked`].
    pub(crate) blocked: Mutex<Option<String>>,
    /// Why the state machine waits for a server or a build that is missing.
    pub(crate) awaited: Mutex<Option<String>>,
    /// Up to this log index, an operator has given up such results.
    pub(crate) loss_accepted_through: AtomicU64,
    pub(crate) unsupported: Mutex<Option<Unsupported>>,
    pub(crate) results: Results,
    pub(crate) doubts: Doubts,
    /// Whether the state must be set aside before a snapshot replaces it.
    pub(crate) keeps_old_state: AtomicBool,
    /// Until then, each digest of a state in memory is followed by a portable one, which omits default values.
    pub(crate) portable_digests_until: Mutex<Option<Instant>>,
    /// That of the latest digest.
    pub(crate) portable_digest: Mutex<Arc<OnceLock<u64>>>,
    pub(crate) runs: Runs,
    /// The last entry that changed the format, or tried to. The entries up to it must not be applied again.
    pub(crate) format_index: AtomicU64,
    /// Whether a command of another build was applied since the state was loaded.
    pub(crate) has_other_build: AtomicBool,
    /// The [revision](Context::revision) of the last command or migration, or the one that the cluster has agreed on since.
    pub(crate) revision: AtomicU32,
    pub(crate) stopping: CancellationToken,
    pub(crate) pauses: Pauses,
    pub(crate) work: Work,
    pub(crate) migrations: Migrations,
    /// How often a typed state has begun to change.
    pub(crate) changes: AtomicU64,
    /// The applied commands; recorded only in a test cluster.
    pub(crate) recording: Option<Mutex<Recording>>,
}

/// This build could not apply a command that another has applied. The next such command would block the server again, so
/// it is not ready while that format is in force.
#[derive(Clone, Debug)]
pub(crate) struct Unsupported {
    pub(super) format: u32,
    pub(crate) reason: String,
    /// Whether the build says which commands it cannot apply, so that those alone can be refused.
    pub(crate) is_declared: bool,
}

impl Progress {
    pub(crate) fn format(&self) -> u32 {
        self.format.load(Ordering::Acquire)
    }

    /// Records how far this build has applied the log. Blocks.
    pub(crate) fn end_run(&self) {
        self.runs.end(LogIndex(self.index.load(Ordering::Acquire)));
    }

    /// Records why the server must stop, and returns that as an error.
    pub(crate) fn fail(&self, reason: String) -> io::Error {
        io::Error::other(self.failure.get_or_init(|| reason).clone())
    }

    /// Records why this server cannot apply a committed entry, and returns the error that blocks it.
    pub(super) fn block(&self, index: LogIndex, reason: &str) -> io::Error {
        let text = format!(
            "cannot apply log index {index}: {reason}; nothing is lost: it copies the state of a server that can, and if \
             none can, restart it, and if that does not help, start the previous version"
        );
        tracing::error!("this server {text}");
        *self.blocked.lock() = Some(text.clone());
        io::Error::other(Blocked(format!("this server {text}")))
    }

    /// Waits for the other members' results. Fails if the server stops first.
    pub(super) fn ask(&self, question: &Question) -> io::Result<Answer> {
        self.wait_for_members(|| self.doubts.ask(question.clone(), &self.stopping))
    }

    /// Like [`Progress::ask`]. Returns the rulings on the first of these.
    pub(super) fn ask_about_results(&self, outcomes: &[Outcome]) -> io::Result<Vec<Ruling>> {
        let in_recovery = || match outcomes[0].index.0 <= self.loss_accepted_through.load(Ordering::Acquire) {
            _ if !self.doubts.is_deciding_alone() => None,
            true => Some(Ruling::Confirmed),
            false => Some(Ruling::Block),
        };
        self.wait_for_members(|| self.results.ask(outcomes, &self.stopping, in_recovery))
    }

    fn wait_for_members<T>(&self, wait: impl FnOnce() -> Option<T>) -> io::Result<T> {
        let previous = self.obstacle.lock().replace("it waits for the other servers' results for an entry");
        let answer = wait();
        *self.obstacle.lock() = previous;
        *self.awaited.lock() = None;
        answer.ok_or_else(|| io::Error::other(Blocked("this server stops".to_owned())))
    }

    /// No member is asked until the guards are dropped. A recovery makes this server's results the cluster's.
    pub(crate) fn decide_alone(&self) -> [Arc<()>; 2] {
        [self.results.decide_alone(), self.doubts.decide_alone()]
    }

    /// The entry at which the apply thread waits for the members.
    pub(crate) fn open_index(&self) -> Option<LogIndex> {
        self.doubts.open().map(|it| it.index.log_index()).or_else(|| Some(self.results.open()?.index))
    }

    /// Fails unless this server's result is the cluster's.
    pub(super) fn confirm(&self, question: &Question) -> io::Result<()> {
        match self.ask(question)? {
            Answer::Stands { .. } => Ok(()),
            Answer::Block { .. } => Err(self.block(question.index.log_index(), &question.reason)),
        }
    }

    /// Why this server applies no entries, if it is blocked or awaits a result that may never come.
    pub(crate) fn cannot_apply(&self) -> Option<String> {
        self.blocked.lock().clone().or_else(|| self.awaited.lock().clone())
    }

    /// Fails for a command that requires a later format than the one in force.
    pub(crate) fn check_format(&self, required: u32) -> Result<(), String> {
        let in_force = self.format();
        if required <= in_force {
            return Ok(());
        }
        Err(format!("this build requires format {required} for a command of format {in_force}"))
    }

    /// Returns why this build cannot serve the format in force.
    pub(crate) fn unsupported(&self) -> Option<Unsupported> {
        self.unsupported.lock().clone().filter(|it| it.format == self.format())
    }

    pub(crate) fn findings(&self, name: &str) -> Vec<Finding> {
        let unsupported = self.unsupported().map(|Unsupported { reason, .. }| {
            format!(
                "cannot serve the format in force: {reason}; roll it back, then deploy a build that handles both \
                 formats, or stop these commands for the upgrade"
            )
        });
        let texts = [self.cannot_apply(), unsupported].into_iter().flatten();
        texts.map(|text| Finding::new(notes::CANNOT_APPLY, format!("{name} {text}"))).collect()
    }

    pub(super) fn cannot_decode(&self, error: &io::Error) -> io::Error {
        self.fail(format!(
            "this version cannot decode the stored state ({error}); the data is intact: start the version that wrote it, or see \"Change a field\" in docs/guides/node.md"
        ))
    }

    pub(super) fn restart_recording(&self, state: impl FnOnce() -> io::Result<Vec<u8>>) {
        if let Some(recording) = &self.recording {
            *recording.lock() = Recording { before: state().unwrap_or_default(), ..Recording::default() };
        }
    }

    pub(super) fn end_full_recording(&self, state: impl FnOnce() -> io::Result<Vec<u8>>) {
        if let Some(mut recording) = self.recording.as_ref().map(Mutex::lock)
            && recording.commands.len() >= RECORDED_MAX
        {
            recording.after.get_or_insert_with(|| state().unwrap_or_default());
        }
    }

    /// Like [`Progress::fail`], for a panic while `commands` were applied.
    pub(crate) fn panicked(&self, commands: &str, panic: &(dyn Any + Send), is_on_disk: bool) -> io::Error {
        let message = panic_message(panic);
        let advice = match is_on_disk {
            true => {
                "the log is intact: if the other servers go on, this database may be damaged, so move it away to have \
                     it rebuilt; otherwise"
            }
            false => "the data is intact:",
        };
        self.fail(format!(
            "the application panicked while it applied {commands}: {message}; {advice} start a version that handles this command"
        ))
    }
}

pub(super) fn panic_message(panic: &(dyn Any + Send)) -> &str {
    if let Some(missing) = panic.downcast_ref::<MissingApply>() {
        return &missing.message;
    }
    let message = panic.downcast_ref::<String>().map(String::as_str);
    message.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("no message")
}

/// The commands that a typed state machine has applied, so that a test can replay them.
#[derive(Clone, Debug, Default)]
#[cfg_attr(not(feature = "testing"), allow(dead_code, reason = "only a test cluster reads it"))]
pub(crate) struct Recording {
    /// The encoded state before the first command.
    pub(crate) before: Vec<u8>,
    /// Each command with its encoded response.
    pub(crate) commands: Vec<(Bytes, Context, Bytes)>,
    /// The encoded state after the last command, once the recording is full.
    pub(crate) after: Option<Vec<u8>>,
}

impl Recording {
    pub(super) fn push(&mut self, command: &Bytes, context: Context, response: &Bytes) {
        if self.after.is_none() {
            self.commands.push((command.clone(), context, response.clone()));
        }
    }
}
