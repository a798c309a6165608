//! A migration changes the data of a database when a format comes into force.
//!
//! One server first runs it as a *trial*, which changes nothing. So the log rarely holds a migration that the data
//! rejects. If it does, that rejection is [in doubt](raft::internals::repair::Doubt) on each server.
//!
//! The trial matters because the author of a rejected migration corrects it, or rolls the build back. That other build would
//! get a different result for the rejected migration in the log, and its server would have to copy another's state. The price
//! is that one server runs each migration twice.

use std::io;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use raft::{EntryId, StateMachine};
use serde::{Deserialize, Serialize};

/// A result holds for this long, plus a multiple of the time that it took. That spaces out the trials, which pause
/// their server.
const VALIDITY_MIN: Duration = Duration::from_secs(5);
const VALIDITY_PER_COST: u32 = 100;
const REASON_CHARS_MAX: usize = 500;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Migration {
    pub(crate) at: EntryId,
    pub(crate) from: u32,
    pub(crate) to: u32,
    pub(crate) unix_ms: Option<u64>,
    pub(crate) revision: u32,
    pub(crate) is_trial: bool,
}

/// `None` if there is nothing to migrate. An error says why the data rejects the migration, which then changes nothing.
pub(crate) type Outcome = Option<Result<(), String>>;

/// An application's state machine.
pub(crate) trait Migrate: StateMachine {
    /// Fails unless the responses since the last call are the cluster's. They must be neither sent nor committed before.
    fn settle(&mut self) -> io::Result<()> {
        Ok(())
    }

    /// Runs between two commits.
    fn migrate(&mut self, _: Migration) -> io::Result<Outcome> {
        Ok(None)
    }
}

impl Migrate for Box<dyn StateMachine> {}

/// Among several servers, the greatest stage counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Stage {
    Expired,
    Passed,
    Rejected,
    Running,
}

/// A server's latest migration or trial. It is in the server's report, because a long trial costs it its leadership.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Attempt {
    pub(crate) format: u32,
    pub(crate) stage: Stage,
    /// False if the application has no migrations.
    pub(crate) changes_data: bool,
    /// Why the last finished attempt was rejected.
    pub(crate) rejection: Option<String>,
}

#[derive(Debug, Default)]
pub(crate) struct Migrations {
    /// The format to try at the next entry that repeats the format in force.
    pub(crate) requested_trial: Mutex<Option<u32>>,
    /// With the time at which its result expires.
    latest: Mutex<Option<(Attempt, Option<Instant>)>>,
}

impl Migrations {
    pub(crate) fn latest(&self) -> Option<Attempt> {
        let (attempt, expires) = self.latest.lock().clone()?;
        let is_expired = expires.is_some_and(|expires| expires < Instant::now());
        Some(if is_expired { Attempt { stage: Stage::Expired, ..attempt } } else { attempt })
    }

    /// Returns why the data rejects the migration, if it does.
    pub(super) fn run(&self, machine: &mut impl Migrate, migration: Migration) -> io::Result<Option<String>> {
        let format = migration.to;
        let started = Instant::now();
        let previous = self.latest().and_then(|attempt| attempt.rejection);
        *self.latest.lock() = Some((
            Attempt { format, stage: Stage::Running, changes_data: false, rejection: previous.clone() },
            None,
        ));
        if previous.is_none() {
            tracing::info!(from = migration.from, trial = migration.is_trial, "migrating to format {format}");
        }
        let outcome = machine.migrate(migration)?;
        let changes_data = outcome.is_some();
        let rejection = outcome.and_then(Result::err).map(|it| it.chars().take(REASON_CHARS_MAX).collect());
        if let Some(reason) = rejection.as_ref().filter(|_| rejection != previous) {
            tracing::warn!("the migration to format {format} was rejected, and changed nothing: {reason}");
        }
        let stage = if rejection.is_some() { Stage::Rejected } else { Stage::Passed };
        let expires = Instant::now() + VALIDITY_MIN + started.elapsed() * VALIDITY_PER_COST;
        *self.latest.lock() =
            Some((Attempt { format, stage, changes_data, rejection: rejection.clone() }, Some(expires)));
        Ok(rejection)
    }
}
