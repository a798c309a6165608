//! Checks every small cluster against every kind of change that a promoter can propose, under the default rules and the
//! reference rules of hashicorp/raft-autopilot.

use std::collections::BTreeSet;

use autopilot::core::Mode;
use autopilot::membership::{Configuration, Suffrage};
use autopilot::plan::Action;
use autopilot::testing::Situation;
use autopilot::{Config, Promoter, ServerId, StablePromoter, Step};

use super::cluster::Condition::{Failed, Healthy, Lagging, Left, Silent, Stale, Suspect, Unknown};
use super::cluster::{Cluster, Condition, Kind, kinds};
use super::promoters::{
    CHANGE_KINDS, ChangeKind, Random, RandomWithVetoes, Scripted, demote_all, propose_all,
};
use super::{Sample, for_each_multiset};
use crate::promoters::proposing;

/// Checks up to `steps` steps. Returns the final configuration, and whether the cluster converged.
fn run_steps(
    cluster: &Cluster<'_>,
    start: &mut Situation,
    min_quorum: usize,
    promoter: &dyn Promoter,
    steps: usize,
    taken: &mut BTreeSet<Action>,
) -> (Configuration, bool) {
    start.inputs.config.as_mut().unwrap().min_quorum = min_quorum;
    let first = start.inputs.view.configuration.clone();
    let mut converged = false;
    for _ in 0..steps {
        let Some(planned) = start.round(promoter).plan.step else {
            converged = true;
            break;
        };
        let view = &mut start.inputs.view;
        view.configuration = cluster.check(min_quorum, &view.configuration, &planned.step);
        taken.insert(planned.step.action());
        // A transfer leaves these inputs unchanged, so every further round would repeat this one.
        if planned.step.action() == Action::Transfer {
            break;
        }
    }
    (std::mem::replace(&mut start.inputs.view.configuration, first), converged)
}

/// Checks one cluster with every promoter, and adds the actions performed to `taken`. `number` is the position of the
/// cluster in the enumeration, and varies `min_quorum` and the random seed.
fn check_cluster(cluster: &Cluster<'_>, number: usize, taken: &mut BTreeSet<Action>) {
    let servers = cluster.servers;
    let mut start = cluster.situation(0);
    let steps = servers.len() * 2;
    for min_quorum in 0..=servers.len() {
        let (end, converged) = run_steps(cluster, &mut start, min_quorum, &StablePromoter, steps, taken);
        assert!(converged, "{cluster:?} does not converge");
        check_cleanup(cluster, min_quorum, &start, &end);
    }
    start.inputs.mode = Mode::Prune;
    for min_quorum in [0, number % (servers.len() + 1)] {
        let (_, converged) = run_steps(cluster, &mut start, min_quorum, &StablePromoter, steps, taken);
        assert!(converged, "cleanup of {cluster:?} does not converge");
    }
    start.inputs.mode = Mode::Reconcile;
    let voters = start.inputs.view.configuration.voters_count();
    let mut min_quorum = number;
    let mut propose = |start: &mut Situation, min_quorum, proposals| {
        // All values above the number of servers are equivalent.
        run_steps(cluster, start, min_quorum % (servers.len() + 2), &Scripted(proposals), 3, taken);
    };
    for candidate in representatives(servers, 1) {
        for min_quorum in [0, voters - 1, voters, voters + 1] {
            propose(&mut start, min_quorum, vec![(ChangeKind::Demote, candidate)]);
        }
        for kind in [ChangeKind::Promote, ChangeKind::Transfer] {
            min_quorum += 1;
            propose(&mut start, min_quorum, vec![(kind, candidate)]);
        }
    }
    if servers.len() <= 4 {
        for proposals in pairs(&representatives(servers, 2)) {
            min_quorum += 1;
            propose(&mut start, min_quorum, proposals);
        }
    }
    let seed = u64::try_from(number).unwrap();
    let every = 0..=servers.len();
    let one = number % (servers.len() + 1);
    let min_quorums = if servers.len() <= 4 { every } else { one..=one };
    for min_quorum in min_quorums {
        for promoter in [&proposing(propose_all) as &dyn Promoter, &proposing(demote_all), &Random(seed)] {
            run_steps(cluster, &mut start, min_quorum, promoter, steps, taken);
        }
        run_with_vetoes(cluster, &mut start, min_quorum, &RandomWithVetoes(seed));
    }
    check_no_step_during_change(cluster, start);
}

/// Checks that the promoter's vetoes hold: servers that it keeps are not removed, and those that it bars from voting
/// are not promoted. It lets a server vote if bit 7 of the hash of its id is set, and keeps it if bit 11 is.
fn run_with_vetoes(
    cluster: &Cluster<'_>,
    start: &mut Situation,
    min_quorum: usize,
    promoter: &RandomWithVetoes,
) {
    start.inputs.config.as_mut().unwrap().min_quorum = min_quorum;
    let first = start.inputs.view.configuration.clone();
    for _ in 0..cluster.servers.len() * 2 {
        let Some(planned) = start.round(promoter).plan.step else { break };
        let view = &mut start.inputs.view;
        let context = || format!("{:?} in {cluster:?}, seed {}", planned.step, promoter.0);
        match &planned.step {
            Step::Promote { id, .. } => {
                assert!(promoter.hash_bit(id, 7), "promoted an ineligible server: {}", context());
            }
            Step::Remove { id, .. } => {
                assert!(!promoter.hash_bit(id, 11), "removed a kept server: {}", context());
            }
            Step::Swap { id, out, class, .. } => {
                assert!(promoter.hash_bit(id, 7), "promoted an ineligible server: {}", context());
                assert!(
                    class.is_none() || !promoter.hash_bit(out, 11),
                    "removed a kept server: {}",
                    context()
                );
            }
            Step::Demote { .. } | Step::Transfer { .. } => {}
        }
        view.configuration = cluster.check(min_quorum, &view.configuration, &planned.step);
        if planned.step.action() == Action::Transfer {
            break;
        }
    }
    start.inputs.view.configuration = first;
}

fn check_no_step_during_change(cluster: &Cluster<'_>, mut start: Situation) {
    let assert_no_step = |situation: &Situation, what: &str| {
        for promoter in [&StablePromoter as &dyn Promoter, &proposing(propose_all)] {
            let step = situation.round(promoter).plan.step;
            assert!(step.is_none(), "{step:?} while {what} in {cluster:?}");
        }
    };
    for mode in [Mode::Reconcile, Mode::Prune] {
        start.inputs.mode = mode;
        let settled = start.inputs.view.configuration.clone();
        start.inputs.view.configuration_committed = false;
        assert_no_step(&start, "the configuration is uncommitted");
        start.inputs.view.configuration_committed = true;
        let before: Vec<_> = settled.servers().iter().take(1).cloned().collect();
        start.inputs.view.configuration = Configuration::joint(settled.servers().to_vec(), before);
        assert_no_step(&start, "the configuration is joint");
        start.inputs.view.configuration = settled;
    }
}

/// The indexes of up to `of_each` servers per kind (more would be equivalent), of the leader and of an unknown server.
fn representatives(servers: &[Kind], of_each: usize) -> Vec<usize> {
    let mut chosen: Vec<usize> = Vec::new();
    for (number, kind) in servers.iter().enumerate().skip(1) {
        if chosen.iter().filter(|other| servers[**other] == *kind).count() < of_each {
            chosen.push(number);
        }
    }
    chosen.extend([0, servers.len()]);
    chosen
}

/// No pair begins with a transfer. `Changes` holds only one, so the pair would equal its reverse or its second half.
fn pairs(candidates: &[usize]) -> impl Iterator<Item = Vec<(ChangeKind, usize)>> {
    let proposals = || candidates.iter().flat_map(|server| CHANGE_KINDS.map(|kind| (kind, *server)));
    let firsts = proposals().filter(|(kind, _)| *kind != ChangeKind::Transfer);
    firsts.flat_map(move |first| proposals().map(move |second| vec![first, second]))
}

/// Checks the clusters of up to seven servers whose leader is in this condition.
fn check_all_clusters(leader: Condition) {
    use Action::{Demote, Promote, Remove, Swap, Transfer};
    let sample = Sample::chosen();
    for (name, config) in [("reference", Config::reference()), ("default", Config::default())] {
        let (mut clusters, mut taken) = (0_usize, BTreeSet::new());
        for others in 0..=6 {
            for_each_multiset(others, 0, &kinds(), &mut vec![(Suffrage::Voter, leader)], &mut |servers| {
                clusters += 1;
                // Clusters of healthy voters allow a demotion under any leader, and a sample might miss all of them.
                let all_vote = servers[1..].iter().all(|kind| *kind == (Suffrage::Voter, Healthy));
                if all_vote || clusters.is_multiple_of(sample.of(servers.len())) {
                    let leader_last = (clusters / sample.of(servers.len())).is_multiple_of(2);
                    check_cluster(&Cluster::new(servers, leader_last, config.clone()), clusters, &mut taken);
                }
            });
        }
        assert_eq!(clusters, 74_613, "every choice of up to six out of sixteen kinds");
        // The checks are vacuous unless every action occurs.
        let mut expected = BTreeSet::from([Demote, Promote, Remove, Transfer]);
        if leader == Stale {
            expected.remove(&Remove);
        }
        // Only the larger samples have a swap. The test of overrides requires one.
        if name == "default" {
            taken.remove(&Swap);
        }
        assert_eq!(taken, expected, "{name}");
    }
}

// One test per leader condition, so that they run in parallel.

#[test]
fn steps_keep_quorum_under_healthy_leader() {
    check_all_clusters(Healthy);
}

#[test]
fn steps_keep_quorum_under_suspect_leader() {
    check_all_clusters(Suspect);
}

#[test]
fn steps_keep_quorum_under_silent_leader() {
    check_all_clusters(Silent);
}

#[test]
fn steps_keep_quorum_under_lagging_leader() {
    check_all_clusters(Lagging);
}

#[test]
fn steps_keep_quorum_under_failed_leader() {
    check_all_clusters(Failed);
}

#[test]
fn steps_keep_quorum_under_left_leader() {
    check_all_clusters(Left);
}

#[test]
fn steps_keep_quorum_under_stale_leader() {
    check_all_clusters(Stale);
}

#[test]
fn steps_keep_quorum_under_leader_of_unknown_status() {
    check_all_clusters(Unknown);
}

/// Checks that safe cleanup does happen, because an autopilot that refuses everything would pass the other checks.
/// Applies only under the reference rules, since the default rules add reasons to wait.
fn check_cleanup(cluster: &Cluster<'_>, min_quorum: usize, start: &Situation, end: &Configuration) {
    let leader_healthy = cluster.condition(&cluster.leader()) == Healthy;
    let start = &start.inputs.view.configuration;
    let is_reference = cluster.config == Config::reference();
    if !is_reference || min_quorum > 0 || !leader_healthy || !cluster.quorum(start, &[Healthy]) {
        return;
    }
    let dead = |id: &ServerId| matches!(cluster.condition(id), Failed | Left | Stale);
    let remaining: Vec<_> = end.servers().iter().filter(|server| dead(&server.id)).collect();
    assert!(remaining.is_empty(), "{remaining:?} stay in {cluster:?}");
    let is_healthy_nonvoter = |server: &&autopilot::Server| {
        server.suffrage == Suffrage::Nonvoter && cluster.condition(&server.id) == Healthy
    };
    assert_eq!(end.servers().iter().filter(is_healthy_nonvoter).count(), 0, "not promoted in {cluster:?}");
}
