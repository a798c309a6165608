//! Fails and restarts servers at random for many rounds. Once all servers are back, the cluster must converge to what
//! the policies require.

use std::collections::BTreeSet;

use autopilot::{NodeStatus, ServerId};
use promoter_plugins::{Policies, Spread, Upgrade, Zones};

use super::cluster::SimCluster;

/// The number of random histories, each with its own seed.
const HISTORIES: usize = 8;
/// The failures and restarts in each history.
const EVENTS: usize = 20;
/// Long enough for the rate limits on removals to expire.
const RECOVERY_ROUNDS: usize = 600;
/// Each server's id, initial role and metadata.
const SERVERS: [&str; 9] = [
    "n1 leader zone=a version=1.3.0",
    "n2 voter zone=b version=1.3.0",
    "n3 voter zone=c version=1.3.0",
    "n4 standby zone=a version=1.3.0",
    "n5 standby zone=b version=1.3.0",
    "n6 standby zone=c version=1.3.0",
    "n7 standby zone=a version=1.3.0",
    "n8 standby zone=b version=1.3.0",
    "n9 standby zone=c version=1.3.0",
];

/// A linear congruential generator, so that each seed gives the same history.
struct Rng(u64);

impl Rng {
    fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        usize::try_from((self.0 >> 33) % bound as u64).expect("the value fits in usize")
    }
}

impl SimCluster {
    fn is_up(&self, id: &ServerId) -> bool {
        self.known.get(id).is_some_and(|server| server.node_status == NodeStatus::Alive)
    }

    /// Randomly fails and restores servers. At event `upgrade_at`, the last three restart with `new_version`, which is
    /// a tag such as `version=1.4.0`, or empty for no change. A voter fails only if the quorum survives that.
    fn inject_failures(&mut self, rng: &mut Rng, upgrade_at: usize, new_version: &str) {
        for event in 0..EVENTS {
            self.reported.clear();
            if event == upgrade_at {
                ["n7", "n8", "n9"].iter().for_each(|id| self.start_server(&ServerId::from(*id), new_version));
            }
            let id = ServerId::from(format!("n{}", 1 + rng.below(SERVERS.len())));
            if !self.is_up(&id) {
                self.start_server(&id, "");
            } else if self.tolerance() > 0 || !self.voters().contains(&id.as_str()) {
                self.fail(&id);
            }
            for _ in 0..rng.below(40) {
                self.round();
            }
        }
    }

    fn recover(&mut self) {
        for number in 1..=SERVERS.len() {
            self.start_server(&ServerId::from(format!("n{number}")), "");
        }
        for _ in 0..RECOVERY_ROUNDS {
            self.round();
        }
    }

    fn zones(&self) -> BTreeSet<&str> {
        let voters = self.view.configuration.voters();
        voters.map(|server| self.known[&server.id].meta["zone"].as_str()).collect()
    }
}

fn check(policies: &Policies, new_version: &str, is_expected: impl Fn(&SimCluster) -> bool) {
    for seed in 0..HISTORIES {
        let mut cluster = SimCluster::new(policies.clone(), &SERVERS);
        let upgrade_at = seed % EVENTS;
        cluster.capabilities.atomic = seed % 2 == 0;
        cluster.inject_failures(&mut Rng(seed as u64), upgrade_at, new_version);
        cluster.recover();
        cluster.reported.clear();
        assert!(!cluster.round(), "seed {seed}: did not converge: {:#?}", cluster.messages());
        assert!(
            is_expected(&cluster),
            "seed {seed}: unexpected voters {:?}: {:#?}",
            cluster.voters(),
            cluster.messages()
        );
    }
}

#[test]
fn zones_converge_to_one_voter_each() {
    let policies = Policies::from(Zones::default());
    check(&policies, "", |cluster| cluster.voters().len() == 3 && cluster.zones().len() == 3);
}

#[test]
fn voter_count_converges_to_target() {
    let mut policies = Policies::from(Spread::over(["zone"]));
    policies.target = Some(5);
    check(&policies, "", |cluster| cluster.voters().len() == 5 && cluster.zones().len() == 3);
}

#[test]
fn upgrade_completes_despite_failures() {
    let mut policies = Policies::from(Zones::default());
    for target in [None, Some(3)] {
        policies.upgrade = Some(Upgrade::default());
        policies.target = target;
        check(&policies, "version=1.4.0", |cluster| cluster.voters() == ["n7", "n8", "n9"]);
    }
}

#[test]
fn restart_on_new_version_keeps_voters() {
    let all_vote = SERVERS.map(|line| line.replace("standby", "voter"));
    let all_vote: Vec<&str> = all_vote.iter().map(String::as_str).collect();
    for (seed, (servers, target)) in
        [(3, None), (5, None), (7, None), (5, Some(5)), (4, None), (6, None)].into_iter().enumerate()
    {
        let mut policies = Policies::from(Upgrade::default());
        policies.target = target;
        let mut cluster = SimCluster::new(policies, &all_vote[..servers]);
        let mut rng = Rng(seed as u64);
        let run = |cluster: &mut SimCluster, rounds| {
            for _ in 0..rounds {
                // A dead voter of four or six loses its vote for a while, because that raises the failure tolerance.
                assert!(!cluster.round() || servers % 2 == 0, "{:#?}", cluster.messages());
                assert!(cluster.voters().len() >= (servers - 1) | 1, "{:#?}", cluster.messages());
            }
        };
        for number in (1..=servers).rev() {
            let id = ServerId::from(format!("n{number}"));
            cluster.fail(&id);
            run(&mut cluster, rng.below(10) + 1);
            cluster.start_server(&id, "version=1.4.0");
            run(&mut cluster, rng.below(10) + 1);
        }
        run(&mut cluster, RECOVERY_ROUNDS);
        assert_eq!(cluster.voters().len(), servers, "{:#?}", cluster.messages());
    }
}
