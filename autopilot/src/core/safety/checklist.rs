//! Which check applies to which change, and why the others do not. Only this table exempts a change from one of these
//! checks.
//!
//! The quorum is not in it, because [the gate](super::gate) checks that. A change that is forced skips the gate, but a step
//! that makes room for it does not.

use super::limits;
use crate::core::input::evidence::Evidence;
use crate::core::input::inputs::Mode;
use crate::model::{PlannedStep, Reason, ServerState, State, Step};

/// Why a change is made, or a promise given: a row of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// Any other step of the reconcile loop.
    Automatic,
    /// An automatic step that replaces an unhealthy or lost voter, or removes a server that has been replaced.
    Replacement,
    /// The demotion of a voter that is down, while its grace period keeps it a member.
    DownVoter,
    /// The demotion of a voter that responds but does not work.
    HungVoter,
    /// An automatic transfer away from a leader that cannot persist or serve.
    FaultyLeader,
    /// The automatic removal of a server that the application reports as having left.
    ReportedLeft,
    /// The return of a server that was removed for silence.
    Readmission,
    /// A step of a plan that an operator applies.
    Apply,
    /// A requested removal of the dead servers.
    Cleanup,
    AddServer,
    Admit,
    /// The removal of a running member whose address a new server has.
    Eviction,
    /// The same for a member that is down.
    SilentEviction,
    RemoveServer,
    Leave,
    /// The approval of a stop.
    Stop,
    /// A step that prepares an eviction, a removal, a leave or a stop.
    MakesRoom,
    Transfer,
    /// A requested transfer away from a leader that cannot serve.
    Handover,
    /// A forced eviction, removal or transfer. Other forced requests keep their rows, and skip only the gate.
    Forced,
    Override,
}

/// A column of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Check {
    /// The previous leader's holds, overrides and tombstones have been read.
    Ledger,
    /// Autopilot is not paused.
    Pause,
    /// The engine reports no alarm.
    Alarm,
    MinQuorum,
    Floor,
    /// The limit on all steps, the removal budget and the cool-down. [`limits`] defines what each of them counts.
    RateLimits,
    /// The server is not joining, witnesses confirm its failure, and its grace period has passed.
    GracePeriod,
    /// While the replicas differ, another running member has the server's state.
    OtherCopy,
    /// The change does not rely on a server whose machine was [listed](super::listing) for termination.
    Listing,
}

/// Whether a check applies, or why it does not.
#[derive(Clone, Copy)]
enum Applies {
    Yes,
    /// A delay would prolong the lower failure tolerance.
    Urgent,
    /// A vote can be given back.
    Undoable,
    /// The check limits removals, and this server stays a member.
    Stays,
    /// This leader may never be able to read it.
    Unreadable,
    /// A crashed leader would be replaced too.
    LikeACrash,
    /// It takes no vote and removes no server.
    NoLoss,
    /// The limit guards against wrong failure detection, and this departure is certain.
    Certain,
    /// A pause stops only what autopilot does unasked.
    Asked,
    /// The caller has chosen not to wait.
    NoWait,
    /// It moves no vote, and overrides a tombstone.
    OnlyAdds,
    /// It may be the remedy.
    Remedy,
    /// It cannot return at its address, so keeping it would protect nothing.
    NoAddress,
    /// It demotes only voters that have stopped, and keeps three.
    Stopped,
    /// The caller has chosen to skip the checks.
    Forced,
}

impl Origin {
    #[rustfmt::skip]
    const fn row(self) -> [Applies; 9] {
        use Applies::*;
        match self {
            //                       Ledger      Pause       Alarm   MinQuorum  Floor    RateLimits GracePeriod OtherCopy Listing
            Self::Automatic      => [Yes,        Yes,        Yes,    Yes,       Yes,     Yes,       Yes,        Yes,      Yes],
            Self::Replacement    => [Yes,        Yes,        Yes,    Yes,       Yes,     Urgent,    Yes,        Yes,      Yes],
            Self::DownVoter      => [Yes,        Yes,        Yes,    Yes,       Yes,     Yes,       Undoable,   Stays,    Yes],
            Self::HungVoter      => [Yes,        Yes,        Yes,    Yes,       Stays,   Yes,       Undoable,   Stays,    Yes],
            Self::FaultyLeader   => [Unreadable, LikeACrash, Yes,    NoLoss,    NoLoss,  NoLoss,    NoLoss,     NoLoss,   Yes],
            Self::ReportedLeft   => [Yes,        Yes,        Yes,    Yes,       Certain, Yes,       Certain,    Yes,      Yes],
            Self::Readmission    => [Yes,        Yes,        NoLoss, NoLoss,    NoLoss,  NoLoss,    NoLoss,     NoLoss,   NoLoss],
            Self::Apply          => [Yes,        Asked,      Yes,    Yes,       Yes,     Yes,       Yes,        Yes,      Yes],
            Self::Cleanup        => [Yes,        Asked,      Yes,    Yes,       NoWait,  NoWait,    NoWait,     Yes,      Yes],
            Self::AddServer      => [OnlyAdds,   Asked,      NoLoss, NoLoss,    NoLoss,  NoLoss,    NoLoss,     NoLoss,   NoLoss],
            Self::Admit          => [Yes,        Asked,      NoLoss, NoLoss,    NoLoss,  NoLoss,    NoLoss,     NoLoss,   NoLoss],
            Self::Eviction       => [Yes,        Asked,      Remedy, Yes,       Certain, Certain,   Certain,    Yes,      Yes],
            Self::SilentEviction => [Yes,        Asked,      Remedy, NoAddress, Certain, Certain,   Certain,    Yes,      NoAddress],
            Self::RemoveServer   => [Yes,        Asked,      Remedy, Certain,   Certain, Certain,   Certain,    Yes,      Yes],
            Self::Leave          => [Yes,        Asked,      Remedy, Certain,   Certain, Certain,   Certain,    Yes,      Yes],
            Self::Stop           => [Yes,        Asked,      Yes,    Certain,   Certain, Certain,   Certain,    Stays,    Yes],
            Self::MakesRoom      => [Yes,        Asked,      Remedy, Stopped,   Stopped, Stopped,   Stopped,    Stays,    Yes],
            Self::Transfer       => [Yes,        Asked,      Remedy, NoLoss,    NoLoss,  NoLoss,    NoLoss,     NoLoss,   Yes],
            Self::Handover       => [Unreadable, Asked,      Remedy, NoLoss,    NoLoss,  NoLoss,    NoLoss,     NoLoss,   Yes],
            Self::Forced         => [Forced,     Forced,     Forced, Forced,    Forced,  Forced,    Forced,     Forced,   Forced],
            Self::Override       => [Yes,        Asked,      NoLoss, NoLoss,    NoLoss,  NoLoss,    NoLoss,     NoLoss,   NoLoss],
        }
    }

    pub(crate) const fn requires(self, check: Check) -> bool {
        matches!(self.row()[check as usize], Applies::Yes)
    }

    /// Runs the check if it applies.
    pub(crate) fn check(self, check: Check, run: impl FnOnce() -> Result<(), Reason>) -> Result<(), Reason> {
        if self.requires(check) { run() } else { Ok(()) }
    }

    /// Returns the row of a step that a round has chosen. For the rate limits, it may yet be a replacement.
    pub(crate) fn of_step(planned: &PlannedStep, mode: Mode) -> Self {
        match (&planned.step, &planned.reason) {
            (Step::Remove { .. }, _) if mode == Mode::Prune => Self::Cleanup,
            (_, Reason::LeaderUnhealthy { .. }) => Self::FaultyLeader,
            _ => Self::Automatic,
        }
    }

    /// Returns the row for the rate limits on a server that loses its vote or its membership.
    pub(crate) fn or_replacement(self, server: &ServerState, state: &State, evidence: &Evidence) -> Self {
        let is_replaced = if server.is_voter() {
            limits::is_replaced(state, evidence, server)
        } else {
            evidence.is_replaced(&server.id)
        };
        if is_replaced { Self::Replacement } else { self }
    }

    pub(crate) fn of_eviction(member: &ServerState) -> Self {
        if member.is_down() { Self::SilentEviction } else { Self::Eviction }
    }

    /// Returns the row of a forced request. The others keep theirs, because they read or change what the ledger holds.
    pub(crate) const fn forced(self) -> Self {
        match self {
            Self::Eviction | Self::RemoveServer | Self::Transfer => Self::Forced,
            other => other,
        }
    }
}
