//! Reports that the cluster has fewer voters than when it was healthy, and how to restore them.

use autopilot::health::NodeType;
use autopilot::membership::Tombstone;
use autopilot::{Autopilot, NodeStatus, State};
use raft::LogIndex;

use super::Membership;

/// An unintended loss of voters.
#[derive(Clone, Debug, PartialEq, Eq)]
struct MissingVoters {
    voters: usize,
    /// The number of voters when the cluster was last healthy.
    before: usize,
    /// The message, with the remedy.
    text: String,
}

impl MissingVoters {
    fn detect(
        state: &State,
        before: usize,
        mut removed: Vec<Tombstone>,
        name: impl Fn(&str) -> String,
    ) -> Option<Self> {
        let voters = state.voters.len();
        if voters == 0 || voters >= before {
            return None;
        }
        let nonvoters =
            state.servers.values().filter(|it| !it.is_voter() && it.node_type != NodeType::READ_REPLICA);
        let (waiting, dead): (Vec<_>, Vec<_>) = nonvoters.partition(|it| it.node_status == NodeStatus::Alive);
        let waiting: Vec<String> = waiting.into_iter().map(|server| name(server.id.as_str())).collect();
        removed.retain(|it| it.is_for_unresponsive() && state.server(&it.id).is_none());
        removed.sort_by_key(|tombstone| std::cmp::Reverse(tombstone.at));
        let missing = dead.iter().map(|it| &it.id).chain(removed.iter().map(|it| &it.id));
        let missing = missing.take((before - voters).saturating_sub(waiting.len()));
        let missing: Vec<String> = missing.map(|id| name(id.as_str())).collect();

        let voter_count = if voters == 1 { "1 voter".to_owned() } else { format!("{voters} voters") };
        let mut text = format!("the cluster has {voter_count}, down from {before}");
        if !waiting.is_empty() {
            text += &format!("; {} will be promoted once stable", waiting.join(", "));
        }
        match missing.as_slice() {
            [] if waiting.is_empty() => text += "; add a server",
            [] => {}
            missing => text += &format!("; restart {}, or add a server", missing.join(", ")),
        }
        Some(Self { voters, before, text })
    }
}

/// What the leader has observed and logged.
#[derive(Debug, Default)]
pub(crate) struct Tracker {
    /// The configuration index and the stable number of voters at the last poll.
    observed: Option<(LogIndex, Option<usize>)>,
    /// The current and the earlier voter count in the last logged warning.
    logged: Option<(usize, usize)>,
}

impl Tracker {
    /// Updates the warning, and logs it once per voter count.
    pub(crate) async fn poll(&mut self, membership: &Membership, autopilot: &Autopilot) {
        let state = autopilot.state();
        // A surplus voter that has failed is no loss.
        let size = state.stable_size.map(|size| autopilot.capacity().map_or(size, |it| it.wanted.min(size)));
        let observed = Some((state.configuration_index, size));
        if state.is_empty() || observed == self.observed {
            return;
        }
        let is_short = size.is_some_and(|size| state.voters.len() < size);
        let removed = if is_short { autopilot.tombstones().await.unwrap_or_default() } else { Vec::new() };
        let name = |id: &str| membership.cluster.members.name(id).unwrap_or_else(|| id.to_owned());
        let warning = MissingVoters::detect(&state, size.unwrap_or(0), removed, name);
        let counts = warning.as_ref().map(|warning| (warning.voters, warning.before));
        match &warning {
            Some(warning) if counts != self.logged => tracing::warn!("{}", warning.text),
            None if self.logged.is_some() => {
                tracing::info!("the cluster is back to its previous number of voters");
            }
            _ => {}
        }
        self.observed = observed;
        self.logged = counts;
        *membership.diagnostics.missing_voters.lock() = warning.map(|warning| warning.text);
    }
}

#[cfg(test)]
mod tests {
    use autopilot::overrides::Actor;
    use autopilot::testing::Situation;
    use autopilot::{Reason, ServerId, StablePromoter, Term, Time};

    use super::*;

    fn removed(id: &str, seconds: u64, by: Actor) -> Tombstone {
        let id = ServerId::from(id);
        let why = Reason::Failed { status: NodeStatus::Failed };
        let at = Time::from_millis(seconds * 1_000);
        Tombstone { id, incarnation: None, by, why, at, term: Term(1), index: None }
    }

    fn message(cluster: &Situation, removed: Vec<Tombstone>) -> Option<String> {
        MissingVoters::detect(&cluster.state(&StablePromoter), 5, removed, str::to_uppercase)
            .map(|warning| warning.text)
    }

    #[test]
    fn message_names_missing_voters_and_remedy() {
        let three = Situation::new("n1").voter("n2").voter("n3");
        let tombstones = || {
            let operator = Actor::named("alice");
            vec![
                removed("old", 1, Actor::AUTOPILOT),
                removed("n4", 2, Actor::AUTOPILOT),
                removed("n5", 3, Actor::AUTOPILOT),
                removed("n9", 4, operator),
            ]
        };
        let text = "the cluster has 3 voters, down from 5; restart N5, N4, or add a server";
        assert_eq!(message(&three, tombstones()).as_deref(), Some(text));
        let text = "the cluster has 3 voters, down from 5; N4 will be promoted once stable; \
                    restart N5, or add a server";
        assert_eq!(
            message(&three.clone().nonvoter("n4"), vec![removed("n5", 3, Actor::AUTOPILOT)]).as_deref(),
            Some(text)
        );
        let demoted = three.clone().nonvoter("n4").nonvoter("n5").failed("n4").failed("n5");
        let text = "the cluster has 3 voters, down from 5; restart N4, N5, or add a server";
        assert_eq!(message(&demoted, Vec::new()).as_deref(), Some(text));
        let text = "the cluster has 1 voter, down from 5; add a server";
        assert_eq!(message(&Situation::new("n1"), Vec::new()).as_deref(), Some(text));
        assert_eq!(message(&three.voter("n4").voter("n5"), tombstones()), None);
    }
}
