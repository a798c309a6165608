//! Whatever happened to a cluster: once all servers are there again, it is as the policies want it.

use std::collections::BTreeSet;

use autopilot::ServerId;
use promoter_plugins::{Policies, Spread, Upgrade, Zones};

use crate::world::World;

const HISTORIES: usize = 8;
const EVENTS: usize = 20;
/// Long enough for the limits on removals.
const LAST_ROUNDS: usize = 600;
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

struct Dice(u64);

impl Dice {
    fn roll(&mut self, sides: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        usize::try_from((self.0 >> 33) % sides as u64).expect("a small number")
    }
}

impl World {
    /// Lets servers fail and return. At some time the last three are replaced by newer ones.
    fn suffer(&mut self, dice: &mut Dice, joins: usize, newer: &str) {
        for event in 0..EVENTS {
            self.said.clear();
            if event == joins {
                ["n7", "n8", "n9"].iter().for_each(|id| self.appear(&ServerId::from(*id), newer));
            }
            let id = ServerId::from(format!("n{}", 1 + dice.roll(SERVERS.len())));
            if !self.is_up(&id) {
                self.appear(&id, "");
            } else if self.tolerance() > 0 || !self.voters().contains(&id.as_str()) {
                self.fail(&id);
            }
            for _ in 0..dice.roll(40) {
                self.round();
            }
        }
    }

    fn recover(&mut self) {
        for number in 1..=SERVERS.len() {
            self.appear(&ServerId::from(format!("n{number}")), "");
        }
        for _ in 0..LAST_ROUNDS {
            self.round();
        }
    }

    fn zones(&self) -> BTreeSet<&str> {
        let voters = self.view.configuration.voters();
        voters.map(|server| self.known[&server.id].meta["zone"].as_str()).collect()
    }
}

fn check(policies: &Policies, newer: &str, holds: impl Fn(&World) -> bool) {
    for seed in 0..HISTORIES {
        let mut world = World::new(policies.clone(), &SERVERS);
        let joins = seed % EVENTS;
        world.capabilities.atomic = seed % 2 == 0;
        world.suffer(&mut Dice(seed as u64), joins, newer);
        world.recover();
        world.said.clear();
        assert!(!world.round(), "seed {seed}: it is not at rest: {:#?}", world.said);
        assert!(holds(&world), "seed {seed}: {:?} vote: {:#?}", world.voters(), world.said);
    }
}

#[test]
fn each_zone_has_one_voter_in_the_end() {
    let policies = Policies::from(Zones::default());
    check(&policies, "", |world| world.voters().len() == 3 && world.zones().len() == 3);
}

#[test]
fn as_many_vote_as_wished_in_the_end() {
    let mut policies = Policies::from(Spread::over(["zone"]));
    policies.target = Some(5);
    check(&policies, "", |world| world.voters().len() == 5 && world.zones().len() == 3);
}

#[test]
#[ignore = "slow"]
fn an_upgrade_that_was_disturbed_ends() {
    let mut policies = Policies::from(Zones::default());
    for target in [None, Some(3)] {
        policies.upgrade = Some(Upgrade::default());
        policies.target = target;
        check(&policies, "version=1.4.0", |world| world.voters() == ["n7", "n8", "n9"]);
    }
}

#[test]
fn servers_that_restart_on_a_new_version_keep_their_votes() {
    let all_vote = SERVERS.map(|line| line.replace("standby", "voter"));
    let all_vote: Vec<&str> = all_vote.iter().map(String::as_str).collect();
    for (seed, (servers, target)) in
        [(3, None), (5, None), (7, None), (5, Some(5)), (4, None), (6, None)].into_iter().enumerate()
    {
        let mut policies = Policies::from(Upgrade::default());
        policies.target = target;
        let mut world = World::new(policies, &all_vote[..servers]);
        let mut dice = Dice(seed as u64);
        for number in (1..=servers).rev() {
            let id = ServerId::from(format!("n{number}"));
            world.fail(&id);
            (0..=dice.roll(10)).for_each(|_| assert!(!world.round(), "{:#?}", world.said));
            world.appear(&id, "version=1.4.0");
            (0..=dice.roll(10)).for_each(|_| assert!(!world.round(), "{:#?}", world.said));
        }
    }
}
