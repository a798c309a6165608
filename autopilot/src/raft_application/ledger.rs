//! Keeps the ledger and the servers' tags in the replicated state, beside the user's own.
#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "the age of a ledger is real time")]

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use parking_lot::Mutex;
use raft::core::Entry;
use raft::{
    Checkpoint, Configuration, Digester, LogIndex, PeerMetrics, ProposeError, Raft, ServerId, SnapshotHeader,
    SnapshotWriter, StateMachine,
};
use tokio::time::Instant;

use super::record::{MARKER, Record};
use crate::model::{Config, Ledger, Metadata};
use crate::ports::{ApplicationError, StoredLedger};

/// The limit for the id and the tags of one server, which every snapshot and checkpoint repeats.
const TAG_BYTES_MAX: usize = 4096;
/// How long the first record waits for members that have neither responded nor failed: the longest supported round trip.
const RESPONSE_WAIT: Duration = Config::ROUND_TRIP_MAX;
const HEADER_HIDDEN: &str = "restoring a backup would also replace the overrides and tags, because a wrapper around \
                             `LedgerStateMachine` does not forward `snapshot_header`; use `InterceptStateMachine`";
const NOT_INSTALLED: &str = "the `LedgerStateMachine` of this ledger was not given to `Raft::builder`";

/// Why a server's tags were not set.
/// *Requires feature `raft`.*
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SetTagsError {
    /// The tags are too large. Nothing was changed; a retry fails again.
    #[error("the server's id and tags have {bytes} bytes; the limit is {TAG_BYTES_MAX}")]
    TooLarge {
        /// The total length of the id, the keys and the values.
        bytes: usize,
    },
    /// No server has started with this ledger's state machine. Nothing was changed.
    #[error("{NOT_INSTALLED}")]
    NotInstalled,
    /// A member has no [`LedgerStateMachine`], and would stop at the tags. Nothing was changed.
    #[error("server {server} has no `LedgerStateMachine`; retry once it has one")]
    Unsupported {
        /// That member.
        server: ServerId,
    },
    /// The command failed, or its outcome is unknown. A retry on the leader is safe.
    #[error(transparent)]
    Propose(#[from] ProposeError),
}

/// The ledger that a [`LedgerStateMachine`] holds, for [`RaftApplication::ledger`](crate::RaftApplication::ledger).
/// *Requires feature `raft`.*
#[derive(Clone, Debug)]
pub struct ReplicatedLedger {
    replica: Arc<Replica>,
}

/// This server's copy.
#[derive(Debug, Default)]
struct Replica {
    contents: Mutex<Contents>,
    /// Whether a server has started with the state machine.
    is_installed: AtomicBool,
    /// Whether the server can load the ledger without a restore. An outer wrapper may hide the header from it.
    is_header_known: AtomicBool,
    /// Whether the first record also waits for members that cannot report a missing state machine.
    requires_proof: AtomicBool,
}

#[derive(Debug, Default)]
struct Contents {
    record: Record,
    /// When this server received the ledger.
    received_at: Option<Instant>,
    /// The founders that have responded to this process as a `ManagedRaft`, with their tags until a record has any.
    founders: BTreeMap<ServerId, Option<Metadata>>,
}

impl Replica {
    fn record(&self) -> Record {
        self.contents.lock().record.clone()
    }

    fn apply(&self, entry: &Entry) {
        let change = Record::decode(entry.data.clone());
        let mut contents = self.contents.lock();
        if !change.ledger.is_empty() {
            contents.received_at = Some(Instant::now());
        }
        for (id, _) in change.tags.iter().filter(|(_, tags)| tags.is_some()) {
            contents.founders.entry(id.clone()).and_modify(|tags| *tags = None);
        }
        contents.record.apply(change);
    }

    fn reset(&self, record: Record) {
        let received_at = (!record.ledger.is_empty()).then(Instant::now);
        *self.contents.lock() = Contents { record, received_at, founders: BTreeMap::new() };
    }
}

impl SnapshotHeader for Replica {
    fn load(&self, snapshot: &mut dyn Read) -> io::Result<()> {
        Record::read_header(snapshot).map(|(record, _)| self.reset(record))
    }

    fn replace(&self, backup: &mut dyn Read) -> io::Result<Vec<u8>> {
        let (_, prefix) = Record::read_header(backup)?;
        let mut bytes = Vec::new();
        self.record().write_snapshot(&mut bytes, |out| out.write_all(&prefix)).map(|()| bytes)
    }
}

impl ReplicatedLedger {
    /// Returns whether a log entry, as from [`Raft::entry`], holds a ledger or tags. The wrapped state machine never sees
    /// those, so a program that reads its commands from the log skips them.
    #[must_use]
    pub fn is_record(entry: &Entry) -> bool {
        entry.extensions == MARKER
    }

    /// Replaces a server's replicated tags, which become its [`meta`](crate::KnownServer::meta). Call it on the leader,
    /// and before [adding the server](crate::Autopilot::add_server), so that the promoter never sees it without them.
    /// The tags of 512 servers are kept: the members, and those that were removed last.
    ///
    /// Upgrade every server first. Release 0.1.2 takes the tags for an unreadable ledger.
    ///
    /// # Errors
    /// See [`SetTagsError`]. Dropping the future does not undo the call.
    pub async fn set_tags(
        &self,
        raft: &Raft,
        server: impl Into<ServerId>,
        tags: impl IntoIterator<Item = (impl Into<String>, impl Into<String>)>,
    ) -> Result<(), SetTagsError> {
        let server = server.into();
        let tags: BTreeMap<String, String> =
            tags.into_iter().map(|(key, value)| (key.into(), value.into())).collect();
        let bytes =
            tags.iter().fold(server.as_str().len(), |sum, (key, value)| sum + key.len() + value.len());
        if bytes > TAG_BYTES_MAX {
            return Err(SetTagsError::TooLarge { bytes });
        }
        if !self.replica.is_installed.load(Ordering::Relaxed) {
            return Err(SetTagsError::NotInstalled);
        }
        if let Some(server) = self.first_record_blocker(raft).await {
            return Err(SetTagsError::Unsupported { server });
        }
        let mut change = Record::default();
        change
            .tags
            .extend(raft.current_metrics().configuration.all_servers().map(|it| (it.id.clone(), None)));
        change.tags.push((server, Some(Arc::new(tags))));
        raft.propose_with(change.encode(), Bytes::from_static(MARKER)).await?;
        Ok(())
    }

    pub(crate) fn empty() -> Self {
        Self { replica: Arc::default() }
    }

    pub(crate) fn wrap<S>(&self, inner: S) -> LedgerStateMachine<S> {
        LedgerStateMachine { inner, replica: Arc::clone(&self.replica), changed_since_checkpoint: false }
    }

    /// For a program that has not chosen the ledger itself, and so has not rolled out its state machine first.
    pub(crate) fn require_proof_of_support(&self) {
        self.replica.requires_proof.store(true, Ordering::Relaxed);
    }

    /// Remembers a founder of the cluster that is being created.
    pub(crate) fn note_founder(&self, id: ServerId, tags: BTreeMap<String, String>) {
        let mut contents = self.replica.contents.lock();
        if contents.record.is_empty() {
            contents.founders.insert(id, (!tags.is_empty()).then(|| Arc::new(tags)));
        }
    }

    pub(crate) fn tags(&self, server: &ServerId) -> Option<Metadata> {
        let contents = self.replica.contents.lock();
        let stored = contents.record.tags.iter().find(|(id, _)| id == server).map(|(_, tags)| tags);
        stored.or(contents.founders.get(server))?.clone()
    }

    pub(crate) fn has_stored_tags(&self, server: &ServerId, tags: &BTreeMap<String, String>) -> bool {
        let is_provisional = self.replica.contents.lock().founders.get(server).is_some_and(Option::is_some);
        !is_provisional && *self.tags(server).unwrap_or_default() == *tags
    }

    pub(super) fn load(&self) -> Option<StoredLedger> {
        let (record, received_at) = {
            let contents = self.replica.contents.lock();
            (contents.record.ledger.clone(), contents.received_at?)
        };
        // Autopilot reports a truncated record as an unreadable ledger.
        let (unix_ms, ledger) = record.split_first_chunk().unwrap_or((&[0; 8], &[]));
        let stored_at =
            UNIX_EPOCH.checked_add(Duration::from_millis(u64::from_le_bytes(*unix_ms))).unwrap_or(UNIX_EPOCH);
        Some(StoredLedger::with_age(ledger.to_vec(), stored_at, SystemTime::now(), received_at.elapsed()))
    }

    /// Proposals keep their order within a term, and fail in another, so an older ledger never overwrites a newer one.
    pub(super) async fn store(&self, raft: &Raft, ledger: &Ledger) -> Result<(), ApplicationError> {
        if !self.replica.is_installed.load(Ordering::Relaxed) {
            return Err(NOT_INSTALLED.into());
        }
        let report = |fault: String| drop(ledger.local.wrapper_fault.set(fault));
        if !self.replica.is_header_known.load(Ordering::Relaxed) {
            report(HEADER_HIDDEN.to_owned());
        } else if let Some(server) = self.first_record_blocker(raft).await {
            report(format!(
                "server {server} {}; until it has, overrides and removed servers are forgotten when the leader changes",
                if self.member_without_header(raft).as_ref() == Some(&server) {
                    "has no `LedgerStateMachine`"
                } else {
                    "has not responded to show that it has a `LedgerStateMachine`"
                }
            ));
            ledger.local.discarded.store(true, Ordering::Relaxed);
            return Ok(());
        } else if let Some(server) = self.member_without_header(raft) {
            report(format!(
                "server {server} has no `LedgerStateMachine`, and stops at the ledger; start it with one. If it runs release \
                 0.1.6, it takes the ledger for commands, so also delete its data"
            ));
        }
        let unix_ms = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
        let record = [&unix_ms.to_le_bytes()[..], &ledger.encode()].concat();
        raft.propose(raft::Proposal::new(record).with_extensions(MARKER).in_term(ledger.term())).await?;
        Ok(())
    }

    /// Finds a member that would take the cluster's first record for a command of its own. Its missing header shows that,
    /// unless this program hides the header anyway.
    async fn first_record_blocker(&self, raft: &Raft) -> Option<ServerId> {
        let is_first = self.replica.contents.lock().record.is_empty();
        if !is_first || !self.replica.is_header_known.load(Ordering::Relaxed) {
            return None;
        }
        // A new leader has only heard from a quorum. It does not wait for members that are down.
        let mut metrics = raft.metrics();
        let is_known = |peer: &PeerMetrics| peer.last_contact.is_some() || peer.last_failure.is_some();
        let all_known = metrics.wait_for(|metrics| metrics.peers.values().all(is_known));
        drop(tokio::time::timeout(RESPONSE_WAIT, all_known).await);
        self.member_without_header(raft).or_else(|| {
            let requires_proof = self.replica.requires_proof.load(Ordering::Relaxed);
            let is_founder = |id: &ServerId| self.replica.contents.lock().founders.contains_key(id);
            find_member(raft, |id, peer| requires_proof && peer.last_contact.is_none() && !is_founder(id))
        })
    }

    fn member_without_header(&self, raft: &Raft) -> Option<ServerId> {
        let requires_proof = self.replica.requires_proof.load(Ordering::Relaxed);
        // Other implementations report no start index.
        let is_foreign = |peer: &PeerMetrics| peer.last_contact.is_some() && peer.start_index.is_none();
        find_member(raft, |_, peer| peer.lacks_snapshot_header || (requires_proof && is_foreign(peer)))
    }
}

fn find_member(raft: &Raft, condition: impl Fn(&ServerId, &PeerMetrics) -> bool) -> Option<ServerId> {
    raft.current_metrics().peers.iter().find(|(id, peer)| condition(id, peer)).map(|(id, _)| id.clone())
}

/// Wraps a state machine, in memory or durable, so that it also holds autopilot's [`Ledger`].
/// *Requires feature `raft`.*
///
/// The inner state machine sees only its own commands. Existing data opens unchanged, and snapshots keep their format
/// until the first ledger is stored. `Raft::restore` replaces only the inner state.
///
/// `InterceptStateMachine` and `SessionStateMachine` may wrap it. A wrapper that hides its
/// [`StateMachine::snapshot_header`] raises the finding `ledger-wrapper`.
#[derive(Debug)]
pub struct LedgerStateMachine<S> {
    inner: S,
    replica: Arc<Replica>,
    changed_since_checkpoint: bool,
}

impl<S: StateMachine> LedgerStateMachine<S> {
    /// Returns the state machine for `Raft::builder`, and a handle to its ledger.
    pub fn new(inner: S) -> (Self, ReplicatedLedger) {
        let ledger = ReplicatedLedger::empty();
        (ledger.wrap(inner), ledger)
    }
}

impl<S: StateMachine> StateMachine for LedgerStateMachine<S> {
    fn apply(&mut self, commands: &[Entry]) -> Vec<Bytes> {
        self.try_apply(commands).expect("the inner state machine failed")
    }

    fn try_apply(&mut self, commands: &[Entry]) -> io::Result<Vec<Bytes>> {
        let mut responses = Vec::with_capacity(commands.len());
        for run in
            commands.chunk_by(|a, b| !ReplicatedLedger::is_record(a) && !ReplicatedLedger::is_record(b))
        {
            if ReplicatedLedger::is_record(&run[0]) {
                self.replica.apply(&run[0]);
                self.changed_since_checkpoint = true;
                responses.push(Bytes::new());
            } else {
                responses.append(&mut self.inner.try_apply(run)?);
            }
        }
        Ok(responses)
    }

    fn load_checkpoint(&mut self) -> io::Result<Option<Checkpoint>> {
        self.replica.is_installed.store(true, Ordering::Relaxed);
        let mut checkpoint = self.inner.load_checkpoint()?;
        let record = checkpoint.as_mut().and_then(|it| it.records.remove(MARKER)?).unwrap_or_default();
        self.replica.reset(Record::decode(record));
        Ok(checkpoint)
    }

    fn commit_checkpoint(&mut self, checkpoint: &Checkpoint) -> io::Result<()> {
        let mut checkpoint = checkpoint.clone();
        if std::mem::take(&mut self.changed_since_checkpoint) {
            let record = self.replica.record();
            checkpoint
                .records
                .insert(Bytes::from_static(MARKER), (!record.is_empty()).then(|| record.encode()));
        }
        self.inner.commit_checkpoint(&checkpoint)
    }

    fn snapshot(&self) -> SnapshotWriter {
        raft::internals::claim_ledger();
        let record = self.replica.record();
        let inner = self.inner.snapshot();
        Box::new(move |out| record.write_snapshot(out, inner))
    }

    fn restore(&mut self, state: &mut dyn Read) -> io::Result<()> {
        let (record, prefix) = Record::read_header(state)?;
        self.replica.reset(record);
        self.changed_since_checkpoint = true;
        self.inner.restore(&mut prefix.as_slice().chain(state))
    }

    fn snapshot_header(&mut self) -> Option<Arc<dyn SnapshotHeader>> {
        raft::internals::claim_ledger();
        self.replica.is_header_known.store(true, Ordering::Relaxed);
        Some(self.replica.clone())
    }

    fn snapshot_annex(&self) -> Bytes {
        self.inner.snapshot_annex()
    }

    fn restore_annex(&mut self, annex: &[u8]) {
        self.inner.restore_annex(annex);
    }

    fn digest(&self) -> Option<Digester> {
        self.inner.digest()
    }

    fn needs_restore(&self) -> bool {
        !self.replica.is_header_known.load(Ordering::Relaxed) || self.inner.needs_restore()
    }

    fn never_blocks(&self) -> bool {
        self.inner.never_blocks()
    }

    fn configuration_committed(&mut self, index: LogIndex, configuration: &Configuration) {
        self.inner.configuration_committed(index, configuration);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Default)]
    struct Database {
        state: Vec<u8>,
        checkpoint: Checkpoint,
    }

    impl StateMachine for Database {
        fn apply(&mut self, _: &[Entry]) -> Vec<Bytes> {
            unreachable!("these tests apply no command")
        }

        fn load_checkpoint(&mut self) -> io::Result<Option<Checkpoint>> {
            Ok(Some(self.checkpoint.clone()))
        }

        fn commit_checkpoint(&mut self, checkpoint: &Checkpoint) -> io::Result<()> {
            self.checkpoint.records.extend(checkpoint.records.clone());
            Ok(())
        }

        fn snapshot(&self) -> SnapshotWriter {
            let state = self.state.clone();
            Box::new(move |out| out.write_all(&state))
        }

        fn restore(&mut self, state: &mut dyn Read) -> io::Result<()> {
            self.state.clear();
            state.read_to_end(&mut self.state).map(drop)
        }
    }

    const SNAPSHOT: &[u8] = b"APLEDGR1\x1a\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0autopilot ledger 1state";

    #[test]
    fn snapshots_with_and_without_a_ledger_round_trip() {
        let (mut machine, ledger) = LedgerStateMachine::new(Database::default());
        for snapshot in [SNAPSHOT, b"", b"short", b"longer than the marker"] {
            machine.restore(&mut &*snapshot).unwrap();
            assert_eq!(
                ledger.load().map(|it| it.ledger),
                (snapshot == SNAPSHOT).then(|| b"autopilot ledger 1".to_vec())
            );
            assert_eq!(machine.inner.state, if snapshot == SNAPSHOT { b"state" } else { snapshot });
            let mut written = Vec::new();
            machine.snapshot()(&mut written).unwrap();
            assert_eq!(written, snapshot);
        }
        machine.restore(&mut &SNAPSHOT[..41]).unwrap_err();
    }

    #[test]
    fn ledger_survives_the_restart_of_a_durable_state_machine() {
        let (mut machine, _) = LedgerStateMachine::new(Database::default());
        machine.restore(&mut &*SNAPSHOT).unwrap();
        machine.commit_checkpoint(&Checkpoint::default()).unwrap();
        let (mut restarted, ledger) = LedgerStateMachine::new(machine.inner);
        assert_eq!(restarted.load_checkpoint().unwrap(), Some(Checkpoint::default()));
        assert_eq!(ledger.load().unwrap().ledger, b"autopilot ledger 1");
    }
}
