//! Checks the seventh promise: no automatic step takes the voters below what the settings and the manual name.
//!
//! It counts the voters in Raft's configuration. Where it cannot tell how many the cluster has had, it assumes the lower
//! number.

use std::time::Duration;

use autopilot::internals::requests::Request;
use autopilot::membership::Configuration;
use autopilot::{ServerAddress, ServerId};

use crate::judge::{Bar, Judge, Verdict};
use crate::setup::Setup;

/// For how long all voters must have run together before their number counts.
const STABLE_AFTER: Duration = Duration::from_secs(20);

#[derive(Clone, Debug)]
pub(crate) struct Minimums {
    setup: Setup,
    configuration: Configuration,
    changed_at: Duration,
    /// The most voters that ran together, less those that a request or the promoter has given up.
    size: usize,
    /// The number of voters, without one that may have been promoted in place of another.
    settled: usize,
    /// Whether the next change may be the work of a request.
    was_requested: bool,
    /// The addresses of new servers that keep asking to join. Each may evict the failed member there.
    pub(crate) claimed: Vec<ServerAddress>,
}

impl Minimums {
    pub(crate) fn new(setup: Setup) -> Self {
        let voters = setup.shape.voters();
        Self {
            setup,
            configuration: Configuration::new(setup.shape.members()),
            changed_at: Duration::ZERO,
            size: voters,
            settled: voters,
            was_requested: false,
            claimed: Vec::new(),
        }
    }

    /// Records a request that was not refused.
    pub(crate) fn responded(&mut self, request: &Request) {
        self.was_requested |= !matches!(request, Request::ApplyOverride(_) | Request::TransferLeadership(_));
        // The server may have lost its vote already, and the cluster now stops expecting it back.
        if matches!(request, Request::RemoveServer(_) | Request::Leave(_)) {
            self.size = self.size.saturating_sub(1);
        }
    }

    /// Checks the voters that the judge has just observed.
    pub(crate) fn observe(&mut self, judge: &Judge) -> Verdict {
        let voters = judge.configuration.voters().count();
        if self.configuration != judge.configuration {
            for server in self.configuration.servers() {
                if judge.configuration.server(&server.id).is_none() && self.claimed.contains(&server.address)
                {
                    self.claimed.retain(|address| *address != server.address);
                    self.was_requested = true;
                }
            }
            self.check_change(judge, voters)?;
            self.configuration = judge.configuration.clone();
            self.changed_at = judge.now;
        }
        self.was_requested = false;

        // A promotion that makes the number even may be the first half of a replacement, and pays for one demotion.
        self.settled = self.settled.clamp(voters.saturating_sub(1) | 1, voters.max(1));
        let has_run = |id: &ServerId| judge.running.get(id).is_some_and(|it| *it + STABLE_AFTER <= judge.now);
        if self.changed_at + STABLE_AFTER <= judge.now
            && judge.configuration.voters().all(|it| has_run(&it.id))
        {
            self.settled = voters;
            self.size = self.size.max(voters);
        }
        if self.setup.shape.has_target() {
            self.size = self.size.min(self.setup.voters_max(judge.target));
        }
        Ok(())
    }

    fn check_change(&mut self, judge: &Judge, voters: usize) -> Verdict {
        let mut are_all_failures = true;
        for id in self.configuration.voters().map(|it| &it.id) {
            if judge.configuration.is_voter(id) {
                continue;
            }
            let may_be_drained =
                judge.bars.contains_key(&(id.clone(), Bar::Drain)) || judge.may_be_barred.contains(id);
            // It may have gone before a promotion that this observation also shows.
            self.size = self.size.saturating_sub(usize::from(may_be_drained));
            are_all_failures &= !judge.running.contains_key(id) && !may_be_drained;
        }
        // Between two observations, a listed server may take a failed voter's place, and give up that vote as the spare one
        // of an even number.
        let may_be_hand_back = !self.setup.only_when_replaced
            && self.configuration.voters().count() == voters + 1
            && voters % 2 == 1
            && judge
                .listed
                .iter()
                .any(|id| judge.running.contains_key(id) && judge.configuration.server(id).is_some());
        let is_deliberate = self.was_requested || !are_all_failures || may_be_hand_back;
        if is_deliberate {
            self.size = self.size.min(voters);
        }

        // The floor limits only what failures cause.
        let floor =
            if is_deliberate { self.setup.min_quorum } else { self.setup.floor(self.size, judge.target) };
        let minimum = floor.min(self.settled);
        if voters < minimum && !self.was_requested {
            return Err(format!("too few voters remain: {:?} vote, but {minimum} must", judge.voters()));
        }
        Ok(())
    }
}
