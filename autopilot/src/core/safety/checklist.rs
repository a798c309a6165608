//! Which check applies to which change, and why the others do not. The design page shows this table.
//!
//! The quorum is not in it: every change passes [the gate](super::gate), which counts held servers as down, unless it is
//! forced.

use crate::model::Reason;

/// Why a change is made, or a promise given.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// Any other step of the reconcile loop.
    Automatic,
    /// An automatic step that replaces an unhealthy or lost voter.
    Replacement,
    /// A transfer away from a leader that cannot persist or serve.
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
    /// The removal of a member whose address a new server has.
    Eviction,
    RemoveServer,
    Leave,
    /// The approval of a stop, and the steps that prepare it.
    Stop,
    Transfer,
    Override,
}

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
    /// The limit on all steps, the removal budget and the cool-down.
    RateLimits,
    /// The server is not joining, witnesses confirm its failure, and its grace period has passed.
    GracePeriod,
}

impl Origin {
    /// Returns why the check does not apply, or `None` if it does.
    pub(crate) const fn exemption(self, check: Check) -> Option<&'static str> {
        use Check::*;
        use Origin::*;
        Some(match (check, self) {
            (_, Automatic)
            | (Ledger, Replacement | ReportedLeft | Readmission | Apply | Cleanup | Admit | Eviction)
            | (Ledger, RemoveServer | Leave | Stop | Transfer | Override)
            | (Pause, Replacement | ReportedLeft | Readmission)
            | (Alarm, Replacement | FaultyLeader | ReportedLeft | Apply | Cleanup | Stop)
            | (MinQuorum, Replacement | ReportedLeft | Apply | Cleanup | Eviction)
            | (Floor | GracePeriod, Replacement | Apply)
            | (RateLimits, ReportedLeft | Apply) => return None,

            (Ledger, FaultyLeader) => "This leader may never be able to read it.",
            (Ledger, AddServer) => "It moves no vote, and overrides a tombstone.",
            (Pause, FaultyLeader) => "A crashed leader would be replaced too.",
            (
                Pause,
                Apply | Cleanup | AddServer | Admit | Eviction | RemoveServer | Leave | Stop | Transfer
                | Override,
            ) => "A pause stops only what autopilot does unasked.",
            (Alarm, Eviction | RemoveServer | Leave | Transfer) => "It may be the remedy.",
            (Alarm, Readmission | AddServer | Admit | Override)
            | (
                MinQuorum | Floor | RateLimits | GracePeriod,
                FaultyLeader | Readmission | AddServer | Admit | Transfer | Override,
            ) => "It takes no vote and removes no server.",
            (MinQuorum, RemoveServer | Leave | Stop)
            | (Floor | GracePeriod, ReportedLeft)
            | (Floor | RateLimits | GracePeriod, Eviction | RemoveServer | Leave | Stop) => {
                "The limit guards against wrong failure detection, and this departure is certain."
            }
            (Floor | RateLimits | GracePeriod, Cleanup) => "The caller has chosen not to wait.",
            (RateLimits, Replacement) => "A delay would prolong the lower failure tolerance.",
        })
    }

    pub(crate) const fn requires(self, check: Check) -> bool {
        self.exemption(check).is_none()
    }

    /// Runs the check if it applies.
    pub(crate) fn check(self, check: Check, run: impl FnOnce() -> Result<(), Reason>) -> Result<(), Reason> {
        if self.requires(check) { run() } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::Check::*;
    use super::Origin::*;

    #[test]
    fn docs_show_the_table() {
        let rows = [
            (Automatic, "an automatic step"),
            (Replacement, "one that replaces a voter"),
            (FaultyLeader, "a transfer from a faulty leader"),
            (ReportedLeft, "a removal after `Left`"),
            (Readmission, "a readmission"),
            (Apply, "`apply`"),
            (Cleanup, "`remove_dead_servers`"),
            (AddServer, "`add_server`"),
            (Admit, "`admit`"),
            (Eviction, "an eviction by either"),
            (RemoveServer, "`remove_server`"),
            (Leave, "`leave`"),
            (Stop, "`safe_to_stop`, `prepare_stop`"),
            (Transfer, "`transfer_leadership`"),
            (Override, "an override, `cancel_leave`"),
        ];
        let (mut table, mut notes) = (String::new(), Vec::new());
        for (origin, name) in rows {
            let cells = [Ledger, Pause, Alarm, MinQuorum, Floor, RateLimits, GracePeriod].map(|check| {
                let Some(why) = origin.exemption(check) else { return "yes".to_owned() };
                notes.extend((!notes.contains(&why)).then_some(why));
                format!("no ({})", notes.iter().position(|it| *it == why).unwrap() + 1)
            });
            table += &format!("| {name} | {} |\n", cells.join(" | "));
        }
        table.extend(notes.iter().enumerate().map(|(at, why)| format!("\n{}. {why}", at + 1)));
        let page = include_str!("../../../../docs/design/autopilot.md");
        assert!(page.replace('\r', "").contains(&table), "docs/design/autopilot.md must contain:\n{table}");
    }
}
