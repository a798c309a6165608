//! The ground truth: which servers and links work and which disks are intact, derived from the injected faults alone.

use live_tests::faults::network::{Effect, Port, Rule};

use super::site::SERVERS_MAX;
use crate::journal::Seconds;
use crate::plan::{Action, Command, DiskFault, ProcessFault};

/// Half of the longest round trip that the default settings support.
const DELAY_MAX_MS: u32 = 150;
/// The longest sync that they support.
const SYNC_MAX_MS: u32 = 1500;

/// A condition that currently holds.
#[derive(Clone, Debug)]
pub(crate) struct Fault {
    pub(crate) action: Action,
    pub(crate) servers: Vec<usize>,
    pub(crate) rules: Vec<Rule>,
    pub(crate) until: Seconds,
}

impl Fault {
    /// Whether the product may do without its servers.
    pub(crate) const fn impairs(&self) -> bool {
        match self.action {
            Action::Disk(DiskFault::Slow(milliseconds)) => milliseconds > SYNC_MAX_MS,
            Action::Process(ProcessFault::Clock(_))
            | Action::Network(..)
            | Action::Backup(_)
            | Action::Client(_) => false,
            _ => true,
        }
    }
}

/// What is wrong with a disk's contents.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Integrity {
    #[default]
    Intact,
    /// A snapshot or database is damaged. Any intact server can supply the state again.
    StateDamaged,
    /// Any other file is damaged, so the server may have forgotten a vote or an entry.
    Damaged,
}

/// Each time is the last at which the condition held.
#[derive(Clone, Debug, Default)]
pub(crate) struct ServerTruth {
    /// It had a fault or a damaged disk, or was being restarted.
    pub(crate) impaired: Seconds,
    /// It was not held down.
    pub(crate) up: Seconds,
    /// It was damaged, or unable to go on with a repair.
    pub(crate) unable_to_repair: Seconds,
    pub(crate) integrity: Integrity,
    pub(crate) was_damaged: bool,
    /// Whether its state was made to diverge, or copied from one that was.
    pub(crate) diverged: bool,
}

/// Each time is the last at which the condition held.
#[derive(Debug, Default)]
pub(crate) struct Truth {
    pub(crate) servers: [ServerTruth; SERVERS_MAX],
    /// Raft or HTTP did not get through from one server to another.
    pub(crate) broken: [[Seconds; SERVERS_MAX]; SERVERS_MAX],
    /// The same for gossip, which no write depends on.
    pub(crate) gossip_broken: [[Seconds; SERVERS_MAX]; SERVERS_MAX],
    /// A fault began.
    pub(crate) onset: Seconds,
    /// A fault began or ended, or a command ran.
    pub(crate) changed: Seconds,
    /// There was any fault.
    pub(crate) faulty: Seconds,
    /// There was a fault other than a crash, which the product must first detect.
    pub(crate) gray: Seconds,
    /// A recovery formed a new cluster. Its voters were no quorum before.
    pub(crate) recovered: Seconds,
    /// A disk was filled.
    pub(crate) filled: Option<Seconds>,
    /// The operator's commands since the overrides were last lifted.
    pub(crate) commands: Vec<Command>,
    /// A command ran.
    pub(crate) commanded: Option<Seconds>,
    pub(crate) forfeits: Vec<Forfeit>,
}

/// A period whose acknowledged writes may be lost.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Forfeit {
    pub(crate) from: Seconds,
    /// Infinite while the cause may still take effect.
    pub(crate) to: Seconds,
    /// A recovery gives up only the writes to the cluster that it replaces, and only if it takes place.
    pub(crate) is_recovery: bool,
}

/// Returns whether Raft's messages between two of these servers take longer than the default settings support.
pub(super) fn are_too_distant(rules: &[Rule], servers: &[usize]) -> bool {
    let mut delays = [[0; SERVERS_MAX]; SERVERS_MAX];
    for &Rule { from, to, port, effect } in rules {
        let Effect::Delay(delay) = effect else { continue };
        if port.is_none_or(|it| it == Port::Raft) && servers.contains(&from) && servers.contains(&to) {
            delays[from][to] += delay;
            delays[to][from] += delay;
        }
    }
    servers.iter().any(|a| servers.iter().any(|b| a != b && delays[*a][*b] > 2 * DELAY_MAX_MS))
}

impl Truth {
    pub(crate) fn observe_links(&mut self, rules: &[Rule], now: Seconds) {
        for &Rule { from, to, .. } in rules {
            let passes = |port| {
                let rules = rules
                    .iter()
                    .filter(|it| (it.from, it.to) == (from, to) && it.port.is_none_or(|it| it == port));
                let delay =
                    rules.map(|rule| if let Effect::Delay(delay) = rule.effect { Some(delay) } else { None });
                delay.sum::<Option<u32>>().is_some_and(|delay| delay <= DELAY_MAX_MS)
            };
            if !passes(Port::Raft) || !passes(Port::Http) {
                self.broken[from][to] = now;
            }
            if !passes(Port::Gossip) {
                self.gossip_broken[from][to] = now;
            }
        }
    }

    /// Returns since when these servers have all worked and reached each other.
    pub(crate) fn working_since(&self, group: &[usize]) -> Seconds {
        let links = group.iter().flat_map(|from| group.iter().map(|to| self.broken[*from][*to]));
        group.iter().map(|server| self.servers[*server].impaired).chain(links).fold(0.0, f64::max)
    }

    /// Returns the group of the first `servers` that has worked longest among those that `is_quorum` accepts.
    pub(crate) fn oldest_quorum(
        &self,
        servers: usize,
        is_quorum: impl Fn(&[usize]) -> bool,
    ) -> Option<Vec<usize>> {
        let groups =
            (1..1 << servers).map(|bits: u32| Vec::from_iter((0..servers).filter(|it| bits >> it & 1 == 1)));
        groups
            .filter(|group| is_quorum(group))
            .min_by(|a, b| self.working_since(a).total_cmp(&self.working_since(b)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quorum_needs_working_servers_and_links_in_both_directions() {
        let rule = |port, effect| Rule { from: 1, to: 0, port, effect };
        for (rules, since) in [
            (vec![], 0),
            (vec![rule(Some(Port::Gossip), Effect::DropAll)], 0),
            (vec![rule(None, Effect::Delay(100))], 0),
            (vec![rule(None, Effect::Delay(100)), rule(Some(Port::Http), Effect::Delay(100))], 5),
            (vec![rule(Some(Port::Raft), Effect::DropLarge)], 5),
        ] {
            let mut truth = Truth::default();
            truth.servers[2].impaired = 5.0;
            truth.observe_links(&rules, 9.0);
            let quorum = truth.oldest_quorum(3, |group| group.len() >= 2).unwrap();
            assert_eq!(truth.working_since(&quorum) as u32, since, "{rules:?}");
        }
    }

    #[test]
    fn delays_add_up_to_the_round_trip_of_raft() {
        let delay = |from, to, port, delay| Rule { from, to, port, effect: Effect::Delay(delay) };
        let with = |extra| [delay(0, 1, None, 125), delay(1, 0, None, 125), extra];
        assert!(are_too_distant(&with(delay(1, 0, None, 100)), &[0, 1]));
        assert!(!are_too_distant(&with(delay(1, 0, None, 100)), &[0, 2]));
        assert!(!are_too_distant(&with(delay(1, 0, None, 50)), &[0, 1]));
        assert!(!are_too_distant(&with(delay(1, 0, Some(Port::Http), 100)), &[0, 1]));
    }
}
