//! Decodes each command, gives it its [`Context`], and settles the results of a batch with the other members.
//!
//! A command that cannot be decoded is never skipped. That would make this server's state diverge, and its next snapshot
//! would hide the cause. So a server that meets a command from a newer version stops until it is upgraded. If the command is
//! of an earlier format that its build no longer handles, that counts as a rejection, which the others may overrule.

use std::any::TypeId;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use raft::core::Entry;
use raft::internals::repair::{Doubt, DoubtKind};

use super::codec::{self, PortableHasher};
use super::command_meta::{CommandMeta, LeaderMeta};
use super::doubts::Question;
use super::durable::Rejection;
use super::entries::{INITIAL_STATE, REJECTED, encode_response, error_response};
use super::progress::Progress;
use super::replicated::{CommandIndex, Context, MissingApply};
use super::settlement::{Cause, Settlement};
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
    responses: PortableHasher,
    pub(super) settlement: Settlement,
}

/// What a command has returned.
struct Applied {
    response: Bytes,
    /// A hash of the response, or [`REJECTED`].
    result: u64,
    /// Set if another build may have had another result.
    cause: Option<Cause>,
}

impl Applied {
    fn failed(reason: &str, cause: Option<Cause>) -> Self {
        Self { response: error_response(reason), result: REJECTED, cause }
    }
}

impl Applier {
    pub(super) fn new(progress: Arc<Progress>, build: Build) -> Self {
        let settlement = Settlement::new(Arc::clone(&progress), build.id);
        Self {
            progress,
            build,
            unix_ms: 0,
            index: CommandIndex::default(),
            responses: PortableHasher::default(),
            settlement,
        }
    }

    pub(super) fn header(&self) -> Header {
        Header { unix_ms: self.unix_ms, is_initialized: self.progress.is_initialized.load(Ordering::Acquire) }
    }

    pub(super) fn reset(&mut self, header: Header) {
        self.index = CommandIndex::default();
        self.settlement = Settlement::new(Arc::clone(&self.progress), self.build.id);
        self.unix_ms = header.unix_ms;
        self.progress.is_initialized.store(header.is_initialized, Ordering::Release);
    }

    pub(super) fn location(&self) -> String {
        format!("command {} at log index {}", self.index, self.index.log_index())
    }

    /// Fails if another build has applied one of these commands to a database that is lost, unless this one may do it again.
    /// Equal responses would not show that the effects are equal.
    pub(super) fn check_replay(&self, commands: &[Entry]) -> io::Result<()> {
        let runs = &self.progress.runs;
        let is_foreign = |it: &&Entry| it.extensions != INITIAL_STATE && runs.is_foreign(it.id.index);
        let Some(Entry { id, .. }) = commands.iter().find(is_foreign) else { return Ok(()) };
        let (kind, reason) = match runs.is_unrecorded(id.index) {
            true => (
                DoubtKind::UnprovenReplay,
                "an earlier release may have applied it, and the database is lost",
            ),
            false => {
                (DoubtKind::Replay, "another build has applied it, and the database has lost its effect")
            }
        };
        let (index, doubt) = (CommandIndex::first_in(id.index), Doubt::new(kind, id.term, false));
        self.progress.confirm(&Question { index, doubt, meter: None, reason: reason.to_owned() })?;
        tracing::warn!("replaying the log with this build, although {reason}");
        runs.forget();
        Ok(())
    }

    /// The response is tentative until the batch is settled.
    pub(super) fn apply<S: Store>(&mut self, target: &mut S::Target, entry: &Entry) -> io::Result<Bytes> {
        if entry.extensions == INITIAL_STATE {
            return Ok(Bytes::new());
        }
        let shares_entry = self.index.log_index() == entry.id.index;
        self.index =
            if shares_entry { (self.index.get() + 1).into() } else { CommandIndex::first_in(entry.id.index) };
        let (rest, meta) = CommandMeta::split(&entry.extensions);
        let leader = LeaderMeta::decode(rest);
        // After a panic the server stops, and the next start rebuilds the state.
        let applied =
            catch_unwind(AssertUnwindSafe(|| self.decode_and_apply::<S>(target, entry, meta, leader)));
        let Applied { response, result, cause } = applied.unwrap_or_else(|panic| {
            match panic.downcast_ref::<MissingApply>() {
                // It has changed nothing, on any server.
                Some(missing) if missing.state == TypeId::of::<S::Target>() => {
                    Ok(Applied::failed(&missing.message, None))
                }
                _ => Err(self.progress.panicked(&self.location(), &*panic, S::IS_ON_DISK)),
            }
        })?;
        self.settlement.add(entry, leader, result);
        if let Some(cause) = cause {
            // The proposer has checked the format too, but the restore of a backup may have overtaken it.
            let is_own_format = matches!(cause, Cause::Format(_)) && self.is_same_build(meta);
            let is_author = is_own_format || leader.build_id == self.build.id;
            self.settlement.doubt(cause, self.index, entry.id.term, is_author, leader.meter);
        }
        Ok(response)
    }

    fn is_same_build(&self, meta: Option<CommandMeta>) -> bool {
        meta.is_some_and(|meta| meta.build_id == self.build.id)
    }

    fn decode_and_apply<S: Store>(
        &mut self,
        target: &mut S::Target,
        entry: &Entry,
        meta: Option<CommandMeta>,
        leader: LeaderMeta,
    ) -> io::Result<Applied> {
        let (index, format) = (self.index, self.progress.format());
        // A command from the same build needs no check for unknown fields.
        let decoded = if self.is_same_build(meta) {
            codec::decode(&entry.data)
        } else {
            self.progress.has_other_build.store(true, Ordering::Release);
            codec::decode_lossless(&entry.data)
        };
        let command = match decoded {
            Ok(command) => command,
            Err(error) if format < self.build.format => {
                let reason = format!("this build cannot decode a command of format {format} ({error})");
                return Ok(Applied::failed(&reason, Some(Cause::Unreadable(reason.clone()))));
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
            return Ok(Applied::failed(&reason, Some(Cause::Format(reason.clone()))));
        }
        let LeaderMeta { budget, revision, .. } = leader;
        self.progress.revision.store(revision, Ordering::Relaxed);
        self.unix_ms = self.unix_ms.max(meta.map_or(0, |meta| meta.unix_ms));
        let context =
            Context { index, term: entry.id.term, format, time: time_of(self.unix_ms), budget, revision };
        let response = S::apply(target, command, &context)?;
        let rejection = S::rejection(&response, &context);
        let (response, hash) = encode_response(&response, meta.map(|_| index), &self.responses);
        if let Some(recording) = &self.progress.recording {
            recording.lock().push(&entry.data, context, &response);
        }
        let is_rejected = rejection.is_some();
        let cause = self.cause_of_doubt(rejection, leader);
        if cause.is_none() && is_rejected {
            self.progress.doubts.record_rejection(index);
        } else if cause.is_none() && S::IS_ON_DISK {
            self.progress.doubts.record_acceptance(index);
        }
        Ok(Applied { response, result: if is_rejected { REJECTED } else { hash }, cause })
    }

    /// Returns `None` if this result may count although no member has a record of the entry.
    fn cause_of_doubt(&self, rejection: Option<Rejection>, leader: LeaderMeta) -> Option<Cause> {
        let is_author = leader.build_id == self.build.id;
        // Without a declared meter, it is unknown whether two builds count alike.
        let is_same_meter = leader.meter.zip(self.build.meter).map(|(theirs, own)| theirs == own);
        let Some(rejection) = rejection else {
            return (is_same_meter == Some(false) && leader.budget.is_some()).then_some(Cause::OtherMeter);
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
}

pub(super) fn time_of(unix_ms: u64) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_millis(unix_ms)
}
