//! Reports that the cluster has fewer voters than when it was healthy, and how to restore them.

use autopilot::health::NodeType;
use autopilot::membership::Tombstone;
use autopilot::{Autopilot, NodeStatus, Overrides, Reason, State};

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
        overrides: &Overrides,
        before: usize,
        mut removed: Vec<Tombstone>,
        name: impl Fn(&str) -> String,
    ) -> Option<Self> {
        let voters = state.voters.len();
        if !is_loss(voters, before) {
            return None;
        }
        let (mut waiting, mut dead) = (Vec::new(), Vec::new());
        for server in state.servers.values() {
            if server.is_voter() || server.node_type == NodeType::READ_REPLICA {
                continue;
            }
            let obstacle = server.blocked_by.as_ref().map(|it| &it.reason);
            if server.node_status != NodeStatus::Alive {
                dead.push(&server.id);
            } else if matches!(obstacle, None | Some(Reason::Probation { .. } | Reason::NextRound)) {
                waiting.push(name(server.id.as_str()));
            }
        }
        removed.retain(|it| it.is_for_unresponsive() && state.server(&it.id).is_none());
        removed.sort_by_key(|tombstone| std::cmp::Reverse(tombstone.at));
        let missing = dead.into_iter().chain(removed.iter().map(|it| &it.id));
        // A restart would not give these a vote.
        let missing = missing
            .filter(|id| !overrides.drained.contains_key(*id) && !overrides.cordoned.contains_key(*id));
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

/// Three voters tolerate as many failures as four, which a cluster has during a refresh. One is less durable than two.
fn is_loss(voters: usize, before: usize) -> bool {
    let is_as_tolerant = voters > 1 && before.is_multiple_of(2) && voters == before.saturating_sub(1);
    voters > 0 && voters < before && !is_as_tolerant
}

/// What the leader has logged.
#[derive(Debug, Default)]
pub(crate) struct Tracker {
    /// The current and the earlier voter count in the last logged warning.
    logged: Option<(usize, usize)>,
}

impl Tracker {
    /// Updates the warning, and logs it once per voter count.
    pub(crate) async fn poll(&mut self, membership: &Membership, autopilot: &Autopilot) {
        let state = autopilot.state();
        if state.is_empty() {
            return;
        }
        // A surplus voter that has failed is no loss.
        let size =
            state.stable_size.map_or(0, |size| autopilot.capacity().map_or(size, |it| it.wanted.min(size)));
        let removed = match is_loss(state.voters.len(), size) {
            true => autopilot.tombstones().await.unwrap_or_default(),
            false => Vec::new(),
        };
        let name = |id: &str| membership.cluster.members.name(id).unwrap_or_else(|| id.to_owned());
        let warning = MissingVoters::detect(&state, &autopilot.last_overrides(), size, removed, name);
        let counts = warning.as_ref().map(|warning| (warning.voters, warning.before));
        match &warning {
            Some(warning) if counts != self.logged => tracing::warn!("{}", warning.text),
            None if self.logged.is_some() => {
                tracing::info!("the cluster has enough voters again");
            }
            _ => {}
        }
        self.logged = counts;
        *membership.diagnostics.missing_voters.lock() = warning.map(|warning| warning.text);
    }
}

#[cfg(test)]
mod tests {
    use autopilot::overrides::Actor;
    use autopilot::testing::Situation;
    use autopilot::{ServerId, StablePromoter, Term, Time};

    use super::*;

    fn removed(id: &str, seconds: u64, by: Actor) -> Tombstone {
        let id = ServerId::from(id);
        let why = Reason::Failed { status: NodeStatus::Failed };
        let at = Time::from_millis(seconds * 1_000);
        Tombstone { id, incarnation: None, by, why, at, term: Term(1), index: None }
    }

    fn message(cluster: &Situation, removed: Vec<Tombstone>) -> Option<String> {
        MissingVoters::detect(
            &cluster.state(&StablePromoter),
            &cluster.inputs.overrides,
            5,
            removed,
            str::to_uppercase,
        )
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

    #[test]
    fn end_of_a_refresh_is_no_loss() {
        let state = Situation::new("n2").voter("n3").voter("n4").state(&StablePromoter);
        let replaced = vec![removed("n1", 1, Actor::AUTOPILOT)];
        assert_eq!(
            MissingVoters::detect(&state, &Overrides::default(), 4, replaced, str::to_uppercase),
            None
        );
    }

    #[test]
    fn drained_server_is_neither_promised_a_vote_nor_missed() {
        let four = Situation::new("n1").voter("n2").voter("n3").nonvoter("n5").drained("n5");
        for cluster in [four.clone(), four.failed("n5")] {
            let text = "the cluster has 3 voters, down from 5; restart N4, or add a server";
            assert_eq!(message(&cluster, vec![removed("n4", 2, Actor::AUTOPILOT)]).as_deref(), Some(text));
        }
    }
}
