//! The events, and the times between them.

use autopilot::internals::requests::Request;

use crate::scaler::{Boot, Size};

pub(crate) type Name = &'static str;

/// When an event follows the previous one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Gap {
    /// Without delay. A request waits only until there is a leader.
    AtOnce,
    /// While autopilot reacts.
    Brief,
    /// After autopilot has reacted, while holds, pauses and long reboots still last.
    Settled,
    /// After those, while flap counts, listings and the removal budget still last.
    Minutes,
    /// After the timers have expired.
    Expired,
}

/// Something that happens to a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the others are named after a request")]
pub enum Event {
    /// From now on, a scaler starts and terminates the machines that the cluster lists.
    Scale(Size, Boot),
    /// The stated size falls to the number of voters, and the scaler reads the result.
    Shrink,
    /// The server reports that only it has some writes, and is then stopped.
    LastCopy(Name),
    /// If its stop is approved, the server returns after it could be missing.
    SlowStop(Name),
    /// A new server joins. Once that is stable, this one stops for good, if that is approved.
    Refresh(Name),
    /// The server stops for good.
    Crash(Name),
    /// The server returns before it can be removed.
    ShortReboot(Name),
    /// The server returns after it could be removed.
    LongReboot(Name),
    /// The server returns after an hour.
    Absence(Name),
    /// A server that has stopped for good returns after all.
    Repair(Name),
    /// All servers in the zone of this one restart, which takes 8 s.
    ZoneRestart(Name),
    /// They return after five minutes.
    ZoneOutage(Name),
    /// For five minutes, they are cut off for 8 s in every 20.
    FlakyLink(Name),
    /// The server is away for three minutes. A new one joins meanwhile, and leaves after its return.
    StandIn(Name),
    /// Only time passes.
    Nothing,
    /// Another voter is elected.
    LeaderChange,
    /// Another voter is elected, and needs 10 s to read the ledger.
    SlowLedger,
    /// The promoter asks for two more voters.
    RaiseTarget,
    /// The promoter asks for two fewer voters.
    LowerTarget,
    /// A new server asks to join.
    Join,
    /// The server stops for good, and an operator adds a new one at its address.
    AddInPlaceOf(Name),
    /// The server stops for good, and a new one at its address asks to join.
    AdmitInPlaceOf(Name),
    /// A stopped server returns at another address.
    Move(Name),
    AddServer(Name),
    Admit(Name),
    RemoveServer(Name),
    CheckRemoval(Name),
    RemoveDeadServers,
    /// A leader transfers leadership, and asks again.
    Leave(Name),
    CancelLeave(Name),
    /// If it is approved, the server restarts within its hold.
    SafeToStop(Name),
    /// Likewise.
    PrepareStop(Name),
    TransferTo(Name),
    TransferToBest,
    Cordon(Name),
    Uncordon(Name),
    Drain(Name),
    Undrain(Name),
    Schedule(Name),
    Unschedule(Name),
    Pause,
    Resume,
    /// An operator reads everything, and applies the plan.
    Apply,
}

/// Lists the events of each request. The patterns must be exhaustive, so a new request does not compile without events.
macro_rules! events_of {
    ($($request:pat => [$($event:expr),+],)*) => {{
        let _ = |request: &Request| match request {
            $($request => (),)*
        };
        vec![$($($event),+),*]
    }};
}

impl Event {
    /// Whether it can leave the cluster with a machine that replaces none.
    pub(crate) fn bypasses_scaler(self) -> bool {
        use Event::*;
        matches!(
            self,
            Join | StandIn(_)
                | Refresh(_)
                | AddInPlaceOf(_)
                | AdmitInPlaceOf(_)
                | AddServer(_)
                | Move(_)
                | LowerTarget
        )
    }

    /// Returns the events that exist only for a scaler, aimed at this server.
    pub(crate) const fn of_scaler(server: Name) -> [Self; 4] {
        [Self::LastCopy(server), Self::SlowStop(server), Self::Refresh(server), Self::Shrink]
    }

    /// Returns the events that need no request, aimed at this server.
    pub(crate) fn incidents(server: Name) -> Vec<Self> {
        use Event::*;
        vec![
            Crash(server),
            ShortReboot(server),
            LongReboot(server),
            LeaderChange,
            SlowLedger,
            RaiseTarget,
            LowerTarget,
        ]
    }

    /// Returns the events that cause a request, aimed at this server.
    pub(crate) fn requests(server: Name) -> Vec<Self> {
        use Event::*;
        events_of! {
            Request::AddServer { .. } => [AddServer(server), AddInPlaceOf(server), Move(server)],
            Request::Admit { .. } => [Admit(server), AdmitInPlaceOf(server), Join],
            Request::RemoveServer(_) => [RemoveServer(server)],
            Request::CheckRemoval(_) => [CheckRemoval(server)],
            Request::RemoveDeadServers => [RemoveDeadServers],
            Request::Leave(_) => [Leave(server)],
            Request::CancelLeave(_) => [CancelLeave(server)],
            Request::SafeToStop(_) => [SafeToStop(server)],
            Request::PrepareStop(_) => [PrepareStop(server)],
            Request::TransferLeadership(_) => [TransferTo(server), TransferToBest],
            Request::ApplyOverride(_) => [
                Cordon(server), Uncordon(server), Drain(server), Undrain(server),
                Schedule(server), Unschedule(server), Pause, Resume
            ],
            Request::Apply(_) => [Apply],
            Request::Readmit(_) => [LongReboot(server)],
        }
    }
}
