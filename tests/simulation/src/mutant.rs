//! Planted defects. A checker counts only once it has found one.
//!
//! Those named here break what the simulator promises to the core, in the way in which a real driver, disk or network layer
//! breaks it; [`Mutant::Core`], [`Mutant::Autopilot`] and [`Mutant::Policy`] are those of [`crate::defects`], which only a copy of
//! the tree has.

use std::sync::OnceLock;

use crate::defects::{self, Defect, Found};
use crate::switch::{PLANTED, switch};

/// One defect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mutant {
    /// The disk reports writes that are not durable yet; a crash loses them (catalogue R05, D01).
    DiskLies,
    /// A restart forgets whom the server voted for (E01).
    VoteForgotten,
    /// A restart forgets term and vote (E03, D12).
    TermForgotten,
    /// A restart loses the last entries of the log (D07).
    TailForgotten,
    /// A restart finds the log of the last snapshot and nothing after it (D12).
    OldDisk,
    /// A restart finds configurations as no-ops (D10, M4).
    ConfigurationForgotten,
    /// Answers of one peer are paired with the wrong requests (R08).
    AnswersMixedUp,
    /// A refused vote arrives as granted (E05).
    GrantForged,
    /// A refused append arrives as done (R04).
    AckForged,
    /// An entry's command changes on its way.
    EntryAltered,
    /// The state machine leaves an entry out.
    ApplySkips,
    /// The state machine applies an entry twice (D13).
    ApplyRepeats,
    /// An installed snapshot holds an older state than it says (P01).
    SnapshotStale,
    /// A snapshot names the newest configuration instead of the one at its last entry (M6).
    SnapshotConfigurationAhead,
    /// A client is told that its command was refused although it is in the log.
    RefusalLies,
    /// A client is told that its command is applied when it is only in the log.
    EarlyAnswer,
    /// A client relies on a lease without looking at the clock after it has read (L07).
    LeaseEndIgnored,
    /// Clocks run faster and slower than the configuration says (L06).
    ClocksRunAway,
    /// A restart finds joint configurations without the members that are being left, as a codec would that does not know
    /// of them (M03).
    OutgoingForgotten,
    /// A read that was confirmed is served from a snapshot that was installed meanwhile (D15).
    ReadsOutliveRestore,
    /// A snapshot from outside that came too late to be restored stays on the disk (D15).
    RestoreLeftLying,
    /// Somebody hands leadership over again and again (V5).
    Restless,
    /// A server that believes it leads answers reads from what it holds and asks nobody (L10).
    UnconfirmedReads,
    /// A confirmed read is served before its index is applied (L08, L13).
    EarlyReads,
    /// After the faults are over one server still hears nothing (V3).
    DeafForever,
    /// A server's timers stop after a restart (V1).
    TimersStop,
    /// A server that differs from the leader is rebuilt, even if the majority agrees with it.
    TrustsLeader,
    /// The core itself breaks a rule: the defect of this name.
    Core(&'static str),
    /// Autopilot breaks a rule.
    Autopilot(&'static str),
    /// A ready-made policy does.
    Policy(&'static str),
}

impl Mutant {
    /// Those around the core.
    pub const AROUND: [Self; 27] = [
        Self::DiskLies,
        Self::VoteForgotten,
        Self::TermForgotten,
        Self::TailForgotten,
        Self::OldDisk,
        Self::ConfigurationForgotten,
        Self::AnswersMixedUp,
        Self::GrantForged,
        Self::AckForged,
        Self::EntryAltered,
        Self::ApplySkips,
        Self::ApplyRepeats,
        Self::SnapshotStale,
        Self::SnapshotConfigurationAhead,
        Self::RefusalLies,
        Self::EarlyAnswer,
        Self::LeaseEndIgnored,
        Self::ClocksRunAway,
        Self::OutgoingForgotten,
        Self::ReadsOutliveRestore,
        Self::RestoreLeftLying,
        Self::Restless,
        Self::UnconfirmedReads,
        Self::EarlyReads,
        Self::DeafForever,
        Self::TimersStop,
        Self::TrustsLeader,
    ];

    /// All of them.
    pub fn all() -> impl Iterator<Item = Self> {
        let core = defects::of_raft().map(|(name, _)| Self::Core(name));
        let autopilot = defects::of_autopilot().map(|(name, _)| Self::Autopilot(name));
        let policies = defects::of_policies().map(|(name, _)| Self::Policy(name));
        Self::AROUND.into_iter().chain(core).chain(autopilot).chain(policies)
    }

    /// Whether this build has it.
    #[must_use]
    pub const fn is_here(self) -> bool {
        PLANTED || !matches!(self, Self::Core(_) | Self::Autopilot(_) | Self::Policy(_))
    }

    /// Who has to find it. A restore that comes too late is rare, and told in `tests/simulation/tests/scenarios/restores.rs`.
    #[must_use]
    pub fn found(self) -> Found {
        match self {
            Self::RestoreLeftLying => Found::Seldom,
            Self::Core(name) | Self::Autopilot(name) | Self::Policy(name) => {
                let is_this = |(known, _): &(&str, &Defect)| *known == name;
                defects::all().find(is_this).map_or(Found::Always, |(_, defect)| defect.found)
            }
            _ => Found::Always,
        }
    }

    /// The defect with which directed scenarios are told, from the environment: `PLANT=votes-twice`. It shows that a scenario
    /// fails when what it retells happens again.
    ///
    /// # Panics
    /// If there is no defect of that name, or not in this build.
    #[must_use]
    pub fn planted() -> Option<Self> {
        static PLANTED: OnceLock<Option<Mutant>> = OnceLock::new();
        *PLANTED.get_or_init(|| {
            let name = std::env::var("PLANT").ok()?;
            let defect = Self::named(&name).unwrap_or_else(|| panic!("there is no defect {name:?}"));
            assert!(
                defect.is_here(),
                "only the copy of the tree has {name}: put `cargo sim planted` before `test`"
            );
            Some(defect)
        })
    }

    /// Has all cores on this thread work with the defect, if it is one of theirs, and otherwise without any.
    pub fn plant(defect: Option<Self>) {
        let _before = switch(match defect {
            Some(Self::Core(name)) => defects::number(name),
            _ => 0,
        });
    }

    /// Does a piece of autopilot's work, with the defect if it is one of autopilot or of a policy.
    pub fn within<T>(defect: Option<Self>, work: impl FnOnce() -> T) -> T {
        let Some(Self::Autopilot(name) | Self::Policy(name)) = defect else { return work() };
        let before = switch(defects::number(name));
        let done = work();
        let _this = switch(before);
        done
    }

    /// Whether it changes what a restart finds, which only the model of a disk allows.
    #[must_use]
    pub const fn spoils_disk(self) -> bool {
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

    /// Its name on the command line and in the documentation.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Core(name) | Self::Autopilot(name) | Self::Policy(name) => name,
            Self::DiskLies => "disk-lies",
            Self::VoteForgotten => "vote-forgotten",
            Self::TermForgotten => "term-forgotten",
            Self::TailForgotten => "tail-forgotten",
            Self::OldDisk => "old-disk",
            Self::ConfigurationForgotten => "configuration-forgotten",
            Self::AnswersMixedUp => "answers-mixed-up",
            Self::GrantForged => "grant-forged",
            Self::AckForged => "ack-forged",
            Self::EntryAltered => "entry-altered",
            Self::ApplySkips => "apply-skips",
            Self::ApplyRepeats => "apply-repeats",
            Self::SnapshotStale => "snapshot-stale",
            Self::SnapshotConfigurationAhead => "snapshot-configuration-ahead",
            Self::RefusalLies => "refusal-lies",
            Self::EarlyAnswer => "early-answer",
            Self::LeaseEndIgnored => "lease-end-ignored",
            Self::ClocksRunAway => "clocks-run-away",
            Self::OutgoingForgotten => "outgoing-forgotten",
            Self::RestoreLeftLying => "restore-left-lying",
            Self::ReadsOutliveRestore => "reads-outlive-restore",
            Self::Restless => "restless",
            Self::UnconfirmedReads => "unconfirmed-reads",
            Self::EarlyReads => "early-reads",
            Self::DeafForever => "deaf-forever",
            Self::TimersStop => "timers-stop",
            Self::TrustsLeader => "trusts-leader",
        }
    }

    /// The defect of that name.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::all().find(|mutant| mutant.name() == name)
    }
}
