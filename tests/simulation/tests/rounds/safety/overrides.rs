//! Checks every small cluster under cordons and drains, with and without atomic voter swaps.

use std::collections::BTreeSet;

use autopilot::membership::Suffrage;
use autopilot::plan::Action;
use autopilot::testing::Situation;
use autopilot::{Config, Promoter, ServerId, StablePromoter, Step};

use super::cluster::Condition::{Failed, Healthy, Lagging, Left, Silent, Stale, Suspect, Unknown};
use super::cluster::{Cluster, Kind, kinds};
use super::promoters::{Random, propose_all};
use super::{for_each_multiset, is_selected};
use crate::promoters::proposing;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ServerOverride {
    Unset,
    Drained,
    Cordoned,
}

/// The override on each server by index, with whether swaps are atomic and the `min_quorum` to test.
#[derive(Clone, Debug)]
struct OverrideCase {
    overrides: Vec<ServerOverride>,
    atomic: bool,
    min_quorum: usize,
}

impl OverrideCase {
    fn on_server(&self, cluster: &Cluster<'_>, id: &ServerId) -> ServerOverride {
        self.overrides[cluster.number(id)]
    }

    fn apply(&self, cluster: &Cluster<'_>) -> Situation {
        let mut situation = cluster.situation(self.min_quorum);
        situation.inputs.capabilities.atomic = self.atomic;
        for (number, overrides) in self.overrides.iter().enumerate() {
            let id = cluster.id(number);
            situation = match overrides {
                ServerOverride::Unset => situation,
                ServerOverride::Drained => situation.drained(id.as_str()),
                ServerOverride::Cordoned => situation.cordoned(id.as_str()),
            };
        }
        situation
    }
}

/// The server that gains a vote or leadership through a step.
fn beneficiary(step: &Step) -> Option<&ServerId> {
    match step {
        Step::Promote { id, .. } | Step::Swap { id, .. } | Step::Transfer { id } => Some(id),
        Step::Demote { .. } | Step::Remove { .. } => None,
    }
}

/// Runs a cluster with overrides, and checks each step against them and the floor. Returns the actions performed.
fn run_with_overrides(
    cluster: &Cluster<'_>,
    case: &OverrideCase,
    promoter: &dyn Promoter,
) -> BTreeSet<Action> {
    let mut situation = case.apply(cluster);
    let mut taken = BTreeSet::new();
    for _ in 0..cluster.servers.len() * 3 {
        let Some(planned) = situation.round(promoter).plan.step else { return taken };
        let step = &planned.step;
        let context = || format!("{step:?} in {cluster:?} under {case:?}");
        let view = &mut situation.inputs.view;
        let before = view.configuration.clone();
        let after = cluster.check(case.min_quorum, &before, step);
        if let Some(id) = beneficiary(step) {
            assert_eq!(
                case.on_server(cluster, id),
                ServerOverride::Unset,
                "violates an override: {}",
                context()
            );
        }
        if let (Step::Remove { class, .. }, 0) = (step, case.min_quorum) {
            // Without `min_quorum`, the floor is the stable size. These inputs have none, so autopilot uses the current
            // number of voters, minus one if it is even (a replacement in progress).
            let floor = (before.voters_count() - 1) | 1;
            assert!(!class.is_voter() || after.voters_count() >= floor, "below the floor: {}", context());
        }
        if let Step::Swap { class: None, out, .. } = step {
            let unhealthy = !matches!(cluster.condition(out), Healthy | Suspect);
            let justified = case.on_server(cluster, out) == ServerOverride::Drained || unhealthy;
            assert!(justified, "swapped out a healthy voter: {}", context());
        }
        view.configuration = after;
        taken.insert(step.action());
        if step.action() == Action::Transfer {
            // Further steps are up to the next leader.
            return taken;
        }
    }
    assert_ne!(promoter.name(), "stable", "{cluster:?} does not converge under {case:?}");
    taken
}

#[test]
fn overrides_and_swaps_keep_quorum() {
    use ServerOverride::{Cordoned, Drained, Unset};
    let all = is_selected("all") || is_selected("orders");
    let sample = is_selected("sample");
    let with_overrides = |kind: Kind| [Unset, Drained, Cordoned].map(|overrides| (kind, overrides));
    // `Lagging` and `Left` follow the same rules as the remaining conditions.
    let kinds = kinds().into_iter().filter(|(_, condition)| !matches!(condition, Lagging | Left));
    let override_kinds: Vec<_> = kinds.flat_map(with_overrides).collect();
    let leaders = [Healthy, Suspect, Silent, Failed, Stale, Unknown].map(|leader| (Suffrage::Voter, leader));
    let mut taken = BTreeSet::new();
    let mut number = 0_usize;
    for others in 0..=4 {
        let stride = match others {
            _ if all => 1,
            0..=1 => 1,
            2 if sample => 1,
            3 if sample => 3,
            4 if sample => 31,
            2 => 11,
            3 => 211,
            _ => 3001,
        };
        for leader in leaders.into_iter().flat_map(with_overrides) {
            for_each_multiset(others, 0, &override_kinds, &mut vec![leader], &mut |chosen| {
                number += 1;
                if !number.is_multiple_of(stride) {
                    return;
                }
                let (servers, overrides): (Vec<_>, Vec<_>) = chosen.iter().copied().unzip();
                // Alternate between giving the leader the lowest and the highest id.
                let leader_last = (number / stride).is_multiple_of(2);
                let cluster = Cluster::new(&servers, leader_last, Config::default());
                let mut case = OverrideCase { overrides, atomic: false, min_quorum: 0 };
                for (atomic, min_quorum) in [(true, 0), (true, 3), (false, 0), (false, 3)] {
                    case.atomic = atomic;
                    case.min_quorum = min_quorum;
                    taken.append(&mut run_with_overrides(&cluster, &case, &StablePromoter));
                    if (number / stride).is_multiple_of(16) {
                        run_with_overrides(&cluster, &case, &Random(number as u64));
                        run_with_overrides(&cluster, &case, &proposing(propose_all));
                    }
                }
            });
        }
    }
    assert_eq!(number, 18 * 91_390, "every choice of up to four out of thirty-six kinds");
    // The checks are vacuous unless every action occurs.
    use Action::{Demote, Promote, Remove, Swap, Transfer};
    assert_eq!(taken, BTreeSet::from([Promote, Demote, Remove, Transfer, Swap]));
}
