//! Decodes each command, gives it its [`Context`], and recognizes a result that is [in doubt](Doubt).
//!
//! A command that cannot be decoded is never skipped. That would make this server's state diverge, and its next snapshot
//! would hide the cause. So a server that meets a command from a newer version stops until it is upgraded. If the command is
//! of an earlier format that its build no longer handles, the server copies another's state instead.

use std::any::TypeId;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use raft::core::Entry;
use raft::repair::{Doubt, DoubtKind};

use super::codec;
use super::command_meta::{CommandMeta, LeaderMeta};
use super::doubts::{Answer, Question};
use super::durable::Rejection;
use super::entries::{INITIAL_STATE, encode_response, error_response};
use super::progress::{Progress, Unsupported};
use super::replicated::{CommandIndex, Context, MissingApply};
use super::store::{Header, Store};
use crate::config::application::Application;

/// What of a program decides the results of commands.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Build {
    id: u32,
    /// The highest format that it supports.
    format: u32,
    meter: Option<u32>,
}

impl From<&Application> for Build {
    fn from(application: &Application) -> Self {
        Self { id: application.build_id, format: application.format, meter: application.meter }
    }
}

pub(super) struct Applier {
    pub(super) progress: Arc<Progress>,
    build: Build,
    /// The time and the index of the last command.
    pub(super) unix_ms: u64,
    index: CommandIndex,
    /// No member has rejected a command between the last doubted acceptance and this one.
    accepted_through: CommandIndex,
}

/// Why this server's result for a command may not be the cluster's.
enum Cause {
    /// This build cannot decode it.
    Unreadable(String),
    /// This build requires a later format for it.
    Format(String),
    Schema(String),
    Data(String),
    Budget,
    /// It is within the budget of this build's meter, which is not the leader's.
    OtherMeter,
    /// Another build has applied it here.
    Replay,
}

/// A command whose result is in doubt.
pub(super) struct Doubted {
    cause: Cause,
    question: Question,
    /// `None` if the command has yet to be applied.
    response: Option<Bytes>,
}

enum Step {
    Done(Bytes),
    Doubted(Box<Doubted>),
}

impl Applier {
    pub(super) fn new(progress: Arc<Progress>, build: Build) -> Self {
        let index = CommandIndex::default();
        Self { progress, build, unix_ms: 0, index, accepted_through: index }
    }

    pub(super) fn header(&self) -> Header {
        Header { unix_ms: self.unix_ms, is_initialized: self.progress.is_initialized.load(Ordering::Acquire) }
    }

    pub(super) fn reset(&mut self, header: Header) {
        self.index = CommandIndex::default();
        self.accepted_through = self.index;
        self.unix_ms = header.unix_ms;
        self.progress.is_initialized.store(header.is_initialized, Ordering::Release);
    }

    pub(super) fn location(&self) -> String {
        format!("command {} at log index {}", self.index, self.index.log_index())
    }

    /// Applies the commands up to the first whose result is in doubt, which it returns.
    pub(super) fn apply_until_doubt<S: Store>(
        &mut self,
        target: &mut S::Target,
        commands: &[Entry],
        responses: &mut Vec<Bytes>,
    ) -> io::Result<Option<Box<Doubted>>> {
        for entry in commands {
            match self.apply::<S>(target, entry)? {
                Step::Done(response) => responses.push(response),
                Step::Doubted(doubted) => return Ok(Some(doubted)),
            }
        }
        Ok(None)
    }

    /// Asks the members, and fails unless this server may go on. Returns the response, if the command has been applied.
    pub(super) fn settle(&mut self, doubted: Doubted) -> io::Result<Option<Bytes>> {
        let Doubted { cause, question, response } = doubted;
        let progress = &self.progress;
        let is_accepted = match progress.ask(&question)? {
            Answer::Block { is_accepted } => is_accepted,
            Answer::Stands { through } => {
                match cause {
                    Cause::OtherMeter => {
                        self.accepted_through = through;
                        progress.doubts.record_acceptance(self.index);
                    }
                    Cause::Replay => {
                        tracing::warn!("replaying the log with this build, although {}", question.reason);
                        progress.runs.forget();
                        // The command gets the same index when it is applied.
                        self.index = (self.index.get() - 1).into();
                    }
                    _ => {}
                }
                return Ok(response);
            }
        };
        // Without a recorded acceptance, the member may have rejected the data too.
        if matches!(cause, Cause::Format(_) | Cause::Schema(_))
            || (matches!(cause, Cause::Data(_)) && is_accepted)
        {
            let (format, is_declared) = (progress.format(), matches!(cause, Cause::Format(_)));
            *progress.unsupported.lock() =
                Some(Unsupported { format, reason: question.reason.clone(), is_declared });
        }
        Err(progress.block(self.index.log_index(), &question.reason))
    }

    fn apply<S: Store>(&mut self, target: &mut S::Target, entry: &Entry) -> io::Result<Step> {
        if entry.extensions == INITIAL_STATE {
            return Ok(Step::Done(Bytes::new()));
        }
        let shares_entry = self.index.log_index() == entry.id.index;
        self.index =
            if shares_entry { (self.index.get() + 1).into() } else { CommandIndex::first_in(entry.id.index) };
        // After a panic the server stops, and the next start rebuilds the state.
        catch_unwind(AssertUnwindSafe(|| self.decode_and_apply::<S>(target, entry))).unwrap_or_else(|panic| {
            match panic.downcast_ref::<MissingApply>() {
                // It has changed nothing, on any server.
                Some(missing) if missing.state == TypeId::of::<S::Target>() => {
                    Ok(Step::Done(error_response(&missing.message)))
                }
                _ => Err(self.progress.panicked(&self.location(), &*panic, S::IS_ON_DISK)),
            }
        })
    }

    fn decode_and_apply<S: Store>(&mut self, target: &mut S::Target, entry: &Entry) -> io::Result<Step> {
        let (index, format) = (self.index, self.progress.format());
        let (rest, meta) = CommandMeta::split(&entry.extensions);
        let mut leader = LeaderMeta::decode(rest);
        if S::IS_ON_DISK && self.progress.runs.is_foreign(entry.id.index) {
            return Ok(self.doubt(Cause::Replay, entry, leader, None));
        }
        // A command from the same build needs no check for unknown fields.
        let is_same_build = meta.is_some_and(|meta| meta.build_id == self.build.id);
        let decoded = if is_same_build {
            codec::decode(&entry.data)
        } else {
            self.progress.has_other_build.store(true, Ordering::Release);
            codec::decode_lossless(&entry.data)
        };
        let command = match decoded {
            Ok(command) => command,
            Err(error) if format < self.build.format => {
                let reason = format!("this build cannot decode a command of format {format} ({error})");
                let response = Some(error_response(&reason));
                return Ok(self.doubt(Cause::Unreadable(reason), entry, leader, response));
            }
            // Skipping it would make this replica differ from the others for ever.
            Err(error) => {
                return Err(self.progress.fail(format!(
                    "this version cannot decode the command at log index {} ({error}); the data is intact: upgrade this server",
                    entry.id.index
                )));
            }
        };
        if let Err(reason) = self.progress.check_format(S::required_format(&command)) {
            // The proposer has checked the format too, but the restore of a backup may have overtaken it.
            if is_same_build {
                leader.build_id = self.build.id;
            }
            let response = Some(error_response(&reason));
            return Ok(self.doubt(Cause::Format(reason), entry, leader, response));
        }
        let LeaderMeta { budget, revision, .. } = leader;
        self.progress.lacks_budget.store(budget.is_none(), Ordering::Relaxed);
        self.progress.revision.store(revision, Ordering::Relaxed);
        self.unix_ms = self.unix_ms.max(meta.map_or(0, |meta| meta.unix_ms));
        let context =
            Context { index, term: entry.id.term, format, time: time_of(self.unix_ms), budget, revision };
        let response = S::apply(target, command, &context)?;
        let rejection = S::rejection(&response, &context);
        let response = encode_response(&response, meta.map(|_| index));
        if let Some(recording) = &self.progress.recording {
            recording.lock().push(&entry.data, context, &response);
        }
        let is_rejected = rejection.is_some();
        if let Some(cause) = self.cause_of_doubt(rejection, leader) {
            return Ok(self.doubt(cause, entry, leader, Some(response)));
        }
        if is_rejected {
            self.progress.doubts.record_rejection(index);
        } else if S::IS_ON_DISK {
            self.progress.doubts.record_acceptance(index);
        }
        Ok(Step::Done(response))
    }

    /// Returns `None` if every member gets this result for the applied command.
    fn cause_of_doubt(&self, rejection: Option<Rejection>, leader: LeaderMeta) -> Option<Cause> {
        let is_author = leader.build_id == self.build.id;
        // Without a declared meter, it is unknown whether two builds count alike.
        let is_same_meter = leader.meter.zip(self.build.meter).map(|(theirs, own)| theirs == own);
        let Some(rejection) = rejection else {
            let may_be_over = is_same_meter == Some(false) && leader.budget.is_some();
            return (may_be_over && self.index > self.accepted_through).then_some(Cause::OtherMeter);
        };
        let is_pending = self.progress.format() < self.build.format;
        let is_upgrading = is_pending && (!is_author || leader.has_other_builds);
        match rejection {
            Rejection::Budget if is_upgrading || !(is_author || is_same_meter == Some(true)) => {
                Some(Cause::Budget)
            }
            Rejection::Schema(reason) if is_upgrading => Some(Cause::Schema(reason)),
            Rejection::Data(reason) if is_upgrading => Some(Cause::Data(reason)),
            _ => None,
        }
    }

    fn doubt(&self, cause: Cause, entry: &Entry, leader: LeaderMeta, response: Option<Bytes>) -> Step {
        let format = self.progress.format();
        let misfit =
            |why| format!("a command of this build does not fit the schema of format {format} ({why})");
        let (kind, reason) = match &cause {
            Cause::Unreadable(reason) | Cause::Format(reason) => (DoubtKind::Build, reason.clone()),
            Cause::Schema(why) => (DoubtKind::Build, misfit(why)),
            Cause::Data(why) => {
                (DoubtKind::Data, format!("this build rejects a command of format {format} ({why})"))
            }
            Cause::Budget => (DoubtKind::Build, "a command is over its budget with this build".to_owned()),
            Cause::OtherMeter => (
                DoubtKind::Acceptance,
                "this build accepts a command that the others have rejected".to_owned(),
            ),
            Cause::Replay if self.progress.runs.is_unrecorded(entry.id.index) => (
                DoubtKind::UnprovenReplay,
                "an earlier release may have applied it, and the database is lost".to_owned(),
            ),
            Cause::Replay => (
                DoubtKind::Replay,
                "another build has applied it, and the database has lost its effect".to_owned(),
            ),
        };
        let doubt = Doubt::new(kind, entry.id.term, leader.build_id == self.build.id);
        let question = Question { index: self.index, doubt, meter: leader.meter, reason };
        Step::Doubted(Box::new(Doubted { cause, question, response }))
    }
}

pub(super) fn time_of(unix_ms: u64) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_millis(unix_ms)
}
