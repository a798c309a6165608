//! Planted defects: deliberate bugs for mutation testing, which show that the checkers can fail. Ids in parentheses
//! refer to `tests/simulation/catalogue.md` and to the invariants in `tests/simulation/README.md`.
//!
//! Most variants break a guarantee that the core gets from its environment, as a faulty driver, disk or network would.
//! [`Mutant::Core`], [`Mutant::Autopilot`] and [`Mutant::Policy`] refer to [`crate::defects`], which are source edits.
//! They exist only in the copy of the repository that `cargo sim planted` builds.

use std::sync::OnceLock;

use crate::defects::{self, Defect, Detection};
use crate::switch::{PLANTED, switch};

/// One defect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mutant {
    /// The disk acknowledges writes before they are durable, so a crash loses them (catalogue R05, D01).
    CompletesBeforeSync,
    /// A restart forgets the vote (E01).
    VoteForgotten,
    /// A restart forgets term and vote (E03, D12).
    TermForgotten,
    /// A restart loses the last entries of the log (D07).
    TailForgotten,
    /// A restart loses all entries after the latest snapshot (D12).
    OldDisk,
    /// A restart recovers configuration entries as no-ops (D10, M4).
    ConfigurationForgotten,
    /// A peer's responses are matched with the wrong requests (R08).
    ResponsesMixedUp,
    /// A rejected vote arrives as granted (E05).
    GrantForged,
    /// A rejected append arrives as successful (R04).
    AckForged,
    /// An entry's command is altered in transit.
    EntryAltered,
    /// The state machine skips an entry.
    ApplySkips,
    /// The state machine applies an entry twice (D13).
    ApplyRepeats,
    /// An installed snapshot holds an older state than its metadata claims (P01).
    SnapshotStale,
    /// A snapshot records the latest configuration instead of the one at its last entry (M6).
    SnapshotConfigurationAhead,
    /// A client gets a rejection although its command is in the log.
    FalseRejection,
    /// A client gets an acknowledgement when its command is appended but not yet applied.
    EarlyResponse,
    /// A lease read does not recheck the clock after reading (L07).
    LeaseEndIgnored,
    /// Clocks drift by more than the configured bound (L06).
    ExcessiveClockDrift,
    /// A restart recovers joint configurations without their outgoing voters, as a codec that ignores them would (M03).
    OutgoingForgotten,
    /// A confirmed read is served from a snapshot that was installed after the confirmation (D15).
    ReadsOutliveRestore,
    /// A backup that was stored too late to be restored is not deleted (D15).
    UnusedBackupKept,
    /// Leadership is transferred repeatedly (V5).
    RepeatedTransfers,
    /// A server that believes it is the leader serves reads without confirming its leadership (L10).
    UnconfirmedReads,
    /// A confirmed read is served before its index is applied (L08, L13).
    EarlyReads,
    /// One server still receives nothing after the faults have ended (V3).
    PermanentPartition,
    /// A server's timers stop after a restart (V1).
    TimersStop,
    /// A server whose state differs from the leader's is rebuilt, even if the majority agrees with that server.
    RepairTrustsLeader,
    /// The named defect in the Raft core.
    Core(&'static str),
    /// The named defect in autopilot.
    Autopilot(&'static str),
    /// The named defect in a built-in policy.
    Policy(&'static str),
}

impl Mutant {
    /// The defects in the core's environment.
    pub const ENVIRONMENT: [Self; 27] = [
        Self::CompletesBeforeSync,
        Self::VoteForgotten,
        Self::TermForgotten,
        Self::TailForgotten,
        Self::OldDisk,
        Self::ConfigurationForgotten,
        Self::ResponsesMixedUp,
        Self::GrantForged,
        Self::AckForged,
        Self::EntryAltered,
        Self::ApplySkips,
        Self::ApplyRepeats,
        Self::SnapshotStale,
        Self::SnapshotConfigurationAhead,
        Self::FalseRejection,
        Self::EarlyResponse,
        Self::LeaseEndIgnored,
        Self::ExcessiveClockDrift,
        Self::OutgoingForgotten,
        Self::ReadsOutliveRestore,
        Self::UnusedBackupKept,
        Self::RepeatedTransfers,
        Self::UnconfirmedReads,
        Self::EarlyReads,
        Self::PermanentPartition,
        Self::TimersStop,
        Self::RepairTrustsLeader,
    ];

    /// All defects.
    pub fn all() -> impl Iterator<Item = Self> {
        let core = defects::in_raft().map(|(name, _)| Self::Core(name));
        let autopilot = defects::in_autopilot().map(|(name, _)| Self::Autopilot(name));
        let policies = defects::in_policies().map(|(name, _)| Self::Policy(name));
        Self::ENVIRONMENT.into_iter().chain(core).chain(autopilot).chain(policies)
    }

    /// Whether this build contains the defect.
    #[must_use]
    pub const fn is_available(self) -> bool {
        PLANTED || !matches!(self, Self::Core(_) | Self::Autopilot(_) | Self::Policy(_))
    }

    /// What is expected to detect the defect. `UnusedBackupKept` needs a backup that is stored too late, which is rare,
    /// so it is covered by `tests/simulation/tests/scenarios/restores.rs`.
    #[must_use]
    pub fn detection(self) -> Detection {
        match self {
            Self::UnusedBackupKept => Detection::RarelyByRandomRuns,
            Self::Core(name) | Self::Autopilot(name) | Self::Policy(name) => {
                let has_name = |(candidate, _): &(&str, &Defect)| *candidate == name;
                defects::all().find(has_name).map_or(Detection::ByRandomRuns, |(_, defect)| defect.detection)
            }
            _ => Detection::ByRandomRuns,
        }
    }

    /// The defect that the environment variable `PLANT` selects for scripted scenarios, such as `PLANT=votes-twice`. It
    /// is used to show that a scenario fails when its bug is reintroduced.
    ///
    /// # Panics
    /// If the defect is unknown or missing from this build.
    #[must_use]
    pub fn from_env() -> Option<Self> {
        static PLANTED: OnceLock<Option<Mutant>> = OnceLock::new();
        *PLANTED.get_or_init(|| {
            let name = std::env::var("PLANT").ok()?;
            let defect = Self::from_name(&name).unwrap_or_else(|| panic!("unknown defect {name:?}"));
            assert!(
                defect.is_available(),
                "{name} exists only in the planted copy: run `cargo sim planted test`"
            );
            Some(defect)
        })
    }

    /// Enables a Raft core defect for all cores on this thread. Any other value disables the current one.
    pub fn enable_in_core(defect: Option<Self>) {
        let _previous = switch(match defect {
            Some(Self::Core(name)) => defects::number(name),
            _ => 0,
        });
    }

    /// Runs `work` with the defect enabled, if it is a defect of autopilot or of a policy.
    pub fn with_enabled<T>(defect: Option<Self>, work: impl FnOnce() -> T) -> T {
        let Some(Self::Autopilot(name) | Self::Policy(name)) = defect else { return work() };
        let previous = switch(defects::number(name));
        let result = work();
        let _enabled = switch(previous);
        result
    }

    /// Whether the defect alters the state that a restart recovers. That requires the in-memory disk model instead of
    /// simulated files.
    #[must_use]
    pub const fn alters_disk(self) -> bool {
        matches!(
            self,
            Self::VoteForgotten
                | Self::TermForgotten
                | Self::TailForgotten
                | Self::OldDisk
                | Self::ConfigurationForgotten
                | Self::OutgoingForgotten
        )
    }

    /// The name used on the command line and in the documentation.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Core(name) | Self::Autopilot(name) | Self::Policy(name) => name,
            Self::CompletesBeforeSync => "completes-before-sync",
            Self::VoteForgotten => "vote-forgotten",
            Self::TermForgotten => "term-forgotten",
            Self::TailForgotten => "tail-forgotten",
            Self::OldDisk => "old-disk",
            Self::ConfigurationForgotten => "configuration-forgotten",
            Self::ResponsesMixedUp => "responses-mixed-up",
            Self::GrantForged => "grant-forged",
            Self::AckForged => "ack-forged",
            Self::EntryAltered => "entry-altered",
            Self::ApplySkips => "apply-skips",
            Self::ApplyRepeats => "apply-repeats",
            Self::SnapshotStale => "snapshot-stale",
            Self::SnapshotConfigurationAhead => "snapshot-configuration-ahead",
            Self::FalseRejection => "false-rejection",
            Self::EarlyResponse => "early-response",
            Self::LeaseEndIgnored => "lease-end-ignored",
            Self::ExcessiveClockDrift => "excessive-clock-drift",
            Self::OutgoingForgotten => "outgoing-forgotten",
            Self::UnusedBackupKept => "unused-backup-kept",
            Self::ReadsOutliveRestore => "reads-outlive-restore",
            Self::RepeatedTransfers => "repeated-transfers",
            Self::UnconfirmedReads => "unconfirmed-reads",
            Self::EarlyReads => "early-reads",
            Self::PermanentPartition => "permanent-partition",
            Self::TimersStop => "timers-stop",
            Self::RepairTrustsLeader => "repair-trusts-leader",
        }
    }

    /// Looks up a defect by name.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::all().find(|mutant| mutant.name() == name)
    }
}
