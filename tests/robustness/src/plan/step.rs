//! The steps of a run.

use std::fmt;

use live_tests::faults::network::{Effect, Port};
use serde::{Deserialize, Serialize};

use super::shape::{BackupVolume, Program, Release, Shape};
use crate::label::label;

/// One action on some servers. Faults overlap when a step begins before the previous one ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Step {
    /// The pause after the previous step has begun its fault or started its command.
    #[serde(default)]
    pub after_s: u32,
    pub action: Action,
    #[serde(default)]
    pub on: Target,
    /// How long a fault lasts.
    #[serde(default)]
    pub for_s: u32,
    /// Seeds the choices that depend on the running cluster: which follower, which file, which offset.
    #[serde(default)]
    pub choice: u16,
}

/// The servers of a step, by their roles when it begins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Target {
    #[default]
    Leader,
    /// One voter other than the leader.
    Follower,
    /// All of those.
    Followers,
    /// A non-voter if there is one, and otherwise a follower.
    Nonvoter,
    /// As many voters as may fail.
    Minority,
    /// One voter more than that.
    Majority,
    Zone,
    All,
    /// Any number of servers, whatever their roles.
    Subset,
    /// The servers of the previous step.
    Same,
    /// One voter that the previous step spared.
    Other,
    /// The server with this number, from 1.
    Server(usize),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Action {
    Routine(Routine),
    Fork(Fork),
    Process(ProcessFault),
    Network(Effect, Option<Port>, Links),
    Disk(DiskFault),
    File(Damage, Moment),
    Apply(ApplyFault),
    Backup(BackupFault),
    Operator(Command, Manner),
    Machine(MachineChange),
    Client(Load),
    /// Kills as many servers or zones as the cluster claims to tolerate.
    Tolerance(Unit),
    /// Waits until the faults and commands so far have ended and the cluster is healthy, and checks the histories.
    Settle,
    /// Ends the run without the final checks, which take most of a minute.
    End,
}

/// What happens to a cluster every week. The step ends when the cluster is whole again, and all its commands must
/// succeed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Routine {
    /// Destroys a server, and starts a new one at another address.
    Replace,
    /// The same, with `force-leave` in between.
    ForceLeave,
    /// The same, after `leave`.
    Leave,
    /// Drains a server, reboots it, transfers leadership, and uncordons it.
    Drain,
    /// Reboots together all voters that `safe-to-stop` approves.
    SafeToStop,
    RollingRestart,
    /// Destroys a server, and starts one with a new id at its address.
    ReuseAddress,
    /// Replaces all servers in turn, each after SIGTERM.
    Refresh(Address),
    /// Takes away all servers but three at once, and then starts as many new ones.
    ScaleIn(Departure),
    /// Keeps a server away for longer than its grace period. It returns with its data.
    Absence(Absence),
}

/// Gives the cluster's data a second history. The step begins when the earlier ones have ended, and ends when the cluster
/// is whole again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Fork {
    /// Runs a copy of a server's disk on another machine, and reboots that server.
    Copy(Purpose),
    /// Returns volumes to an earlier snapshot. If they are a quorum, they commit before they meet the others.
    Rollback(Keep),
    /// Cuts off a minority, and recovers it while the majority commits.
    Recovery(Keep),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Purpose {
    /// It starts unchanged.
    Clone,
    /// It starts with another cluster name, and no join address.
    Staging,
    /// It is detached before it starts, as the runbook says.
    Drill,
    /// It is recovered while it is cut off, and then connected.
    CarelessDrill,
}

/// The side with which the operator continues, if there are two.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Keep {
    Original,
    /// The servers that were rolled back or recovered.
    Targets,
}

/// Where a replacement starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Address {
    Same,
    New,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Departure {
    /// SIGTERM, with `shutdown_wait`.
    Stop,
    Leave,
}

/// Half of the reboots and partitions also affect all non-voters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Absence {
    Reboot,
    Partition,
    /// A reboot after a drain and an approved stop.
    Drained,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ProcessFault {
    Kill,
    Stop,
    Pause,
    LittleCpu,
    FewFiles,
    /// Shifts the wall clock by this many seconds.
    Clock(i64),
}

/// The ordered pairs of servers that a network fault affects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Links {
    /// From the other servers to the targets.
    Inbound,
    Outbound,
    Both,
    /// From the targets to one other server. That is the leader only if no other is left.
    ToPeer,
    FromPeer,
    WithPeer,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DiskFault {
    /// Each sync takes this many milliseconds.
    Slow(u32),
    Hung,
    /// Leaves this many megabytes free.
    Full(u64),
    IoErrors,
    PowerCut,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Damage {
    Flip,
    Truncate,
    ZeroEnd,
    Delete,
    OlderCopy,
    /// Unlike the others, this ends with its step and changes no byte.
    OtherOwner,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Moment {
    Running,
    /// During a restart.
    Stopped,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ApplyFault {
    Hang,
    Slow,
    /// Changes a value on one server.
    Diverge,
    /// Changes the order of a list on one server.
    Reorder,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum BackupFault {
    CommandFails,
    CommandHangs,
    VolumeFull,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Command {
    TransferLeader,
    RemovePeer,
    Readmit,
    Leave,
    ForceLeave,
    Join,
    Cordon,
    Drain,
    Uncordon,
    Pause,
    Resume,
    Maintenance,
    /// Stops the server if that is approved.
    SafeToStop,
    RollingRestart,
    SetConfig,
    ApplyPlan,
    Reload,
    Verify,
    /// Saves a backup of the server's own state, for which it takes a snapshot.
    Save,
    Restore,
    Recover,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Manner {
    Once,
    /// With a wrong name, value or file, if the command takes one.
    Mistaken,
    /// The command is killed.
    Interrupted,
    Repeated,
    /// Through two servers at the same time.
    TwoAtOnce,
    /// Its server crashes, and it is repeated through another.
    AcrossCrash,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MachineChange {
    /// Destroys a server. When the step ends, an empty one with a new id starts at its address.
    Replace,
    Add,
    Upgrade,
    Rollback,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Load {
    /// Overwrites the large values at full speed, until the logs must be compacted.
    Overwrite,
    /// Holds idle connections open, and leaves listings of all keys unread.
    Connections,
    /// Reads and deletes a missing key of this length, in every way.
    MissingKey(usize),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Unit {
    Servers,
    Zones,
}

impl Routine {
    fn applies_to(self, shape: &Shape) -> bool {
        match self {
            // The previous release may fail these.
            Self::ReuseAddress | Self::Refresh(_) | Self::ScaleIn(_) | Self::Absence(_)
                if shape.release == Some(Release::Previous) =>
            {
                false
            }
            Self::Drain | Self::Absence(Absence::Drained) => shape.min_quorum < shape.voters,
            Self::Refresh(_) => shape.shutdown_wait,
            Self::ScaleIn(departure) => {
                shape.servers() >= 5 && (shape.shutdown_wait || departure == Departure::Leave)
            }
            // None of three voters is removed.
            Self::Absence(_) => shape.servers() > 3,
            _ => true,
        }
    }
}

impl Action {
    pub(crate) fn label(self) -> String {
        match self {
            Self::Network(effect, None, links) => label(&("network", effect, "all-ports", links)),
            _ => label(&self),
        }
    }

    pub(crate) fn applies_to(self, shape: &Shape) -> bool {
        match self {
            _ if shape.program == Program::Library && !self.applies_to_library() => false,
            Self::Routine(routine) => routine.applies_to(shape),
            // Several copies of a large state would take too much memory.
            Self::Fork(_) => shape.release != Some(Release::Previous) && shape.state_mb < 100,
            Self::Apply(_) => shape.program != Program::Agent,
            Self::Backup(BackupFault::VolumeFull) => {
                matches!(shape.backups, Some((BackupVolume::Shared, _)))
            }
            Self::Backup(_) => shape.backups.is_some(),
            Self::Machine(MachineChange::Upgrade | MachineChange::Rollback) => shape.release.is_some(),
            Self::Tolerance(Unit::Zones) => shape.zones,
            _ => true,
        }
    }

    /// The other actions need the node's commands, repairs, recovery or member reports.
    const fn applies_to_library(self) -> bool {
        use ProcessFault::{Clock, Kill, LittleCpu, Pause};
        use Routine::{Absence, Drain, Replace, ReuseAddress, SafeToStop};
        matches!(
            self,
            Self::Routine(Replace | ReuseAddress | Drain | SafeToStop | Absence(_))
                | Self::Process(Kill | Pause | LittleCpu | Clock(_))
                | Self::Network(_, None, Links::Inbound | Links::Outbound | Links::Both)
                | Self::Disk(DiskFault::Slow(_) | DiskFault::Hung | DiskFault::PowerCut)
                | Self::Machine(MachineChange::Add)
                | Self::Tolerance(Unit::Servers)
                | Self::Settle
                | Self::End
        )
    }

    /// Whether the action is a condition that holds for the duration of its step.
    pub(crate) const fn lasts(self) -> bool {
        matches!(
            self,
            Self::Process(_)
                | Self::Network(..)
                | Self::Disk(_)
                | Self::Backup(_)
                | Self::File(Damage::OtherOwner, _)
                | Self::Apply(ApplyFault::Hang | ApplyFault::Slow)
                | Self::Machine(MachineChange::Replace)
                | Self::Client(Load::Connections)
        )
    }

    /// Whether it cuts off the requests that are in flight.
    pub(crate) const fn interrupts(self) -> bool {
        matches!(
            self,
            Self::Process(ProcessFault::Kill | ProcessFault::Pause)
                | Self::Network(Effect::DropAll, ..)
                | Self::Disk(DiskFault::PowerCut)
        )
    }

    /// Whether the servers do not run while it lasts.
    pub(crate) const fn keeps_down(self) -> bool {
        matches!(
            self,
            Self::Process(ProcessFault::Kill | ProcessFault::Stop)
                | Self::Disk(DiskFault::PowerCut)
                | Self::Machine(MachineChange::Replace)
        )
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.action.label())?;
        match self.action {
            Action::Process(ProcessFault::Clock(seconds)) => write!(f, " ({seconds:+} s)")?,
            Action::Network(Effect::Delay(delay), ..) | Action::Disk(DiskFault::Slow(delay)) => {
                write!(f, " ({delay} ms)")?;
            }
            Action::Network(Effect::Lose(percent), ..) => write!(f, " ({percent} %)")?,
            Action::Disk(DiskFault::Full(free)) => write!(f, " ({free} MB free)")?,
            Action::Client(Load::MissingKey(length)) => write!(f, " ({length} bytes)")?,
            _ => {}
        }
        if self.action.lasts() {
            write!(f, " for {} s", self.for_s)?;
        }
        write!(f, " on {}", label(&self.on))
    }
}
