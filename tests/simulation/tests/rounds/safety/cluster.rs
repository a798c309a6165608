//! The model of a cluster, and the invariants that every step must keep.

use std::time::Duration;

use autopilot::membership::{Configuration, Suffrage};
use autopilot::plan::Action;
use autopilot::testing::Situation;
use autopilot::{Config, LogIndex, NodeStatus, ServerId, Step};

use Condition::{Failed, Healthy, Lagging, Left, Silent, Stale, Suspect, Unknown};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Condition {
    Healthy,
    /// Healthy so far, but missed the latest check.
    Suspect,
    /// Alive according to the application, but not responding to the leader.
    Silent,
    /// Alive, and far behind.
    Lagging,
    Failed,
    /// Left gracefully.
    Left,
    Stale,
    /// The application does not know whether it is alive.
    Unknown,
}

const CONDITIONS: [Condition; 8] = [Healthy, Suspect, Silent, Lagging, Failed, Left, Stale, Unknown];

/// A server in the model: whether it votes, and its condition.
pub(super) type Kind = (Suffrage, Condition);

/// Every combination of suffrage and condition.
pub(super) fn kinds() -> Vec<Kind> {
    [Suffrage::Voter, Suffrage::Nonvoter].iter().flat_map(|s| CONDITIONS.map(|c| (*s, c))).collect()
}

/// A list of servers, of which the first is the leader, and their autopilot configuration.
#[derive(Clone, Debug)]
pub(super) struct Cluster<'a> {
    pub(super) servers: &'a [Kind],
    /// Whether the leader has the last id instead of the first.
    leader_last: bool,
    pub(super) config: Config,
}

impl<'a> Cluster<'a> {
    pub(super) fn new(servers: &'a [Kind], leader_last: bool, config: Config) -> Self {
        Self { servers, leader_last, config }
    }

    pub(super) fn id(&self, number: usize) -> ServerId {
        let number = if self.leader_last { self.servers.len() - 1 - number } else { number };
        ServerId::from(format!("n{number}").as_str())
    }

    pub(super) fn number(&self, id: &ServerId) -> usize {
        let number: usize = id.as_str()[1..].parse().unwrap();
        if self.leader_last { self.servers.len() - 1 - number } else { number }
    }

    pub(super) fn leader(&self) -> ServerId {
        self.id(0)
    }

    pub(super) fn situation(&self, min_quorum: usize) -> Situation {
        let mut situation = Situation::new(self.leader().as_str());
        situation = situation.config(|config| *config = Config { min_quorum, ..self.config.clone() });
        for (number, (suffrage, condition)) in self.servers.iter().enumerate() {
            let id = self.id(number);
            let name = id.as_str();
            if number > 0 {
                situation = situation.member(name, *suffrage);
            }
            situation = match condition {
                Healthy => situation,
                Suspect => situation.with(|inputs| {
                    let stats = inputs.view.stats.get_mut(&id).unwrap();
                    stats.last_contact = Some(Duration::from_secs(1));
                }),
                Silent => situation.failed(name).status(name, NodeStatus::Alive),
                Lagging => situation.with(|inputs| {
                    inputs.view.stats.get_mut(&id).unwrap().last_index = LogIndex(1);
                    inputs.history.servers.get_mut(&id).unwrap().healthy = false;
                }),
                Failed => situation.failed(name),
                Left => situation.failed(name).status(name, NodeStatus::Left),
                Stale => situation.stale(name),
                Unknown => situation.failed(name).status(name, NodeStatus::Unknown),
            };
        }
        situation
    }

    /// The server's effective condition, derived from the model alone, independently of autopilot's health checks.
    pub(super) fn condition(&self, id: &ServerId) -> Condition {
        let number = self.number(id);
        match (number, self.servers[number].1) {
            // The leader needs no responses to know its own log.
            (0, Suspect | Silent | Lagging) => Healthy,
            // If one failed check makes a server unhealthy, it is never merely suspect.
            (_, Suspect) if self.config.health.bad_samples == 1 => Silent,
            (_, condition) => condition,
        }
    }

    /// Whether the voters in these conditions form a quorum.
    pub(super) fn quorum(&self, configuration: &Configuration, conditions: &[Condition]) -> bool {
        let counts = |id: &ServerId| conditions.contains(&self.condition(id));
        configuration.voters().filter(|server| counts(&server.id)).count() >= configuration.quorum()
    }

    /// Checks one step and returns the configuration after it.
    pub(super) fn check(&self, min_quorum: usize, before: &Configuration, step: &Step) -> Configuration {
        let context = || format!("{step:?} in {self:?}, min_quorum {min_quorum}, in {before:?}");
        let leader = self.leader();
        let target = self.condition(step.id());
        if step.action() == Action::Transfer {
            assert!(before.is_voter(step.id()) && target == Healthy, "{}", context());
            assert_ne!(*step.id(), leader, "{}", context());
            return before.clone();
        }
        let after = step.apply(before).unwrap_or_else(|error| panic!("{error}: {}", context()));
        let healthy = &[Healthy, Suspect];
        assert!(self.quorum(before, healthy), "no quorum before: {}", context());
        assert!(self.quorum(&after, healthy), "no quorum after: {}", context());
        // All suspect servers may be dead.
        let has_quorum_without_suspects = self.quorum(before, &[Healthy]);
        assert!(
            !has_quorum_without_suspects || self.quorum(&after, &[Healthy]),
            "no quorum if the suspect servers are dead: {}",
            context()
        );
        if step.demoted_or_removed().is_some_and(|id| before.is_voter(id)) {
            assert!(self.quorum(&after, &[Healthy]), "relies on suspect servers: {}", context());
        }
        assert!(after.is_voter(&leader), "the leader lost its vote: {}", context());
        assert!(before.voters_count().abs_diff(after.voters_count()) <= 1, "{}", context());
        if after.voters_count() < before.voters_count() {
            assert!(after.voters_count() >= min_quorum, "below min_quorum: {}", context());
        }
        match step {
            Step::Promote { .. } => assert_eq!(target, Healthy, "{}", context()),
            Step::Remove { .. } => {
                assert!(matches!(target, Failed | Left | Stale), "removed a live server: {}", context());
                assert_ne!(self.condition(&leader), Stale, "{}", context());
            }
            Step::Swap { id, out, class, .. } => {
                assert_eq!(target, Healthy, "{}", context());
                assert!(!before.is_voter(id) && before.is_voter(out), "{}", context());
                assert_eq!(before.voters_count(), after.voters_count(), "{}", context());
                let dead = matches!(self.condition(out), Failed | Left | Stale);
                assert!(class.is_none() || dead, "replaced a live server: {}", context());
            }
            Step::Demote { .. } | Step::Transfer { .. } => {}
        }
        after
    }
}
