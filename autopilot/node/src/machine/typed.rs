//! Adapts typed commands and responses to Raft's byte-level state machine, wherever the state is kept.

use std::io::{self, Read};
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use bytes::Bytes;
use raft::core::Entry;
use raft::{Checkpoint, Configuration, Digester, LogIndex, SnapshotWriter, StateMachine};

use super::applier::{Applier, Build, time_of};
use super::entries::{INITIAL_STATE, NO_VALUE};
use super::migration::{Migrate, Migration, Outcome};
use super::progress::Progress;
use super::replicated::{CommandIndex, Context};
use super::store::{Store, TypedState};
use crate::machine::codec::Encoder;

pub(crate) struct CommandEncoder<S: TypedState>(pub(crate) Encoder<S::Command>);

pub(crate) struct TypedMachine<S> {
    store: S,
    applier: Applier,
}

impl<S: Store> TypedMachine<S> {
    pub(crate) fn new(store: S, progress: Arc<Progress>, build: Build) -> Self {
        Self { store, applier: Applier::new(progress, build) }
    }

    /// Returns the entry that makes the current state the initial state of a cluster.
    pub(crate) fn initial_state(&self) -> io::Result<Bytes> {
        Ok([&[NO_VALUE][..], &self.store.initial_state()?].concat().into())
    }
}

impl<S: Store> StateMachine for TypedMachine<S> {
    fn apply(&mut self, commands: &[Entry]) -> Vec<Bytes> {
        self.try_apply(commands).expect("the state machine failed")
    }

    fn try_apply(&mut self, commands: &[Entry]) -> io::Result<Vec<Bytes>> {
        let Self { store, applier } = self;
        applier.progress.changes.fetch_add(1, Ordering::Release);
        if let Some(first) = commands.first().filter(|_| !applier.header().is_initialized) {
            store.initialize(first.data.get(1..).filter(|_| first.extensions == INITIAL_STATE))?;
            applier.progress.is_initialized.store(true, Ordering::Release);
        }
        if S::IS_ON_DISK {
            applier.check_replay(commands).inspect_err(|_| store.discard())?;
        }
        store
            .write(|target| commands.iter().map(|command| applier.apply::<S>(target, command)).collect())
            .map_err(|error| store.apply_failed(&applier.location(), error))
    }

    fn load_checkpoint(&mut self) -> io::Result<Option<Checkpoint>> {
        let Some((checkpoint, header)) = self.store.load()? else {
            self.applier.progress.runs.observe_state(LogIndex::ZERO, false);
            return Ok(None);
        };
        self.applier.reset(header);
        Ok(Some(checkpoint))
    }

    fn commit_checkpoint(&mut self, checkpoint: &Checkpoint) -> io::Result<()> {
        self.store.commit(checkpoint, self.applier.header())
    }

    fn configuration_committed(&mut self, _: LogIndex, configuration: &Configuration) {
        if let Some(cluster) = configuration.cluster() {
            self.store.set_cluster(cluster);
        }
    }

    fn snapshot(&self) -> SnapshotWriter {
        self.store.export(self.applier.header())
    }

    fn digest(&self) -> Option<Digester> {
        let progress = &self.applier.progress;
        let cell = Arc::<OnceLock<u64>>::default();
        *progress.portable_digest.lock() = Arc::clone(&cell);
        // Before that, each server still has its own initial value.
        if !self.applier.header().is_initialized {
            return Some(Box::new(|| Ok(0)));
        }
        let is_wanted = *progress.portable_digests_until.lock() > Some(Instant::now());
        let (digest, portable) =
            (self.store.digest(), is_wanted.then(|| self.store.portable_digest()).flatten());
        Some(Box::new(move || {
            match portable.map(|it| it()) {
                Some(Ok(hash)) => _ = cell.set(hash),
                Some(Err(error)) => {
                    tracing::warn!(%error, "cannot hash the state without its default values");
                }
                None => {}
            }
            digest()
        }))
    }

    fn restore(&mut self, snapshot: &mut dyn Read) -> io::Result<()> {
        self.applier.progress.changes.fetch_add(1, Ordering::Release);
        self.store.import(snapshot).map(|header| self.applier.reset(header))
    }
}

impl<S: Store> Migrate for TypedMachine<S> {
    /// The wait is outside of `write`, which keeps readers from a state in memory.
    fn settle(&mut self) -> io::Result<()> {
        self.applier.settlement.settle().inspect_err(|_| self.store.discard())
    }

    fn migrate(&mut self, migration: Migration) -> io::Result<Outcome> {
        self.applier.progress.changes.fetch_add(1, Ordering::Release);
        let Migration { at, to: format, revision, .. } = migration;
        let index = CommandIndex::first_in(at.index);
        let unix_ms = self.applier.unix_ms.max(migration.unix_ms.unwrap_or(0));
        // An entry without a time may be from release 0.1.3.
        let budget = migration.unix_ms.map(|_| u32::MAX);
        let context = Context { index, term: at.term, format, time: time_of(unix_ms), budget, revision };
        let outcome = self.store.migrate(migration, &context)?;
        if outcome == Some(Ok(())) && !migration.is_trial {
            self.applier.unix_ms = unix_ms;
        }
        Ok(outcome)
    }
}
