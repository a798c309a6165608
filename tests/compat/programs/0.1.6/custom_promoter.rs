//! Three custom promoters: a plain one, one with settings, and one with a memory. A promoter is pure, so its tests
//! need no servers.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use autopilot::promoter::{Configurable, PromoterMemory};
use autopilot::testing::{Conformance, Situation};
use autopilot::{Changes, NodeStatus, Promoter, PromoterInput, ServerState};

/// One voter per rack.
struct OnePerRack;

impl Promoter for OnePerRack {
    fn name(&self) -> &str {
        "one-per-rack"
    }

    fn changes(&self, input: &PromoterInput<'_>) -> Changes {
        let mut racks = BTreeSet::new();
        let servers = input.reliable_voters().chain(input.candidates());
        // A server without the tag counts as a rack of its own.
        let voters = servers.filter(|server| server.meta.get("rack").is_none_or(|rack| racks.insert(rack)));
        input.changes_to(voters, "one voter per rack")
    }
}

fn one_per_rack() {
    Conformance::new().tag("rack", ["a", "b", "c"]).check(&OnePerRack);
    let mut cluster = Situation::new("n1").voter("n2").nonvoter("n3").nonvoter("n4");
    for (server, rack) in [("n1", "a"), ("n2", "b"), ("n3", "b"), ("n4", "c")] {
        cluster = cluster.meta(server, "rack", rack);
    }
    settle(&mut cluster, &OnePerRack);
    assert_eq!(cluster.voters(), ["n1", "n2", "n4"]);
}

/// The three heaviest servers vote. The weights are settings that change at run time.
#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Heaviest {
    weights: BTreeMap<String, u32>,
}

impl Promoter for Heaviest {
    fn name(&self) -> &str {
        "heaviest"
    }

    fn changes(&self, input: &PromoterInput<'_>) -> Changes {
        // The sort is stable, so a voter keeps its vote in a tie.
        let mut ranked: Vec<&ServerState> = input.reliable_voters().chain(input.candidates()).collect();
        ranked.sort_by_key(|server| Reverse(self.weights.get(server.id.as_str()).unwrap_or(&0)));
        input.changes_to(ranked.into_iter().take(3), "the three heaviest servers vote")
    }
}

fn heaviest() {
    let promoter = Configurable::new(Heaviest::default());
    let mut cluster = Situation::new("n1").voter("n2").voter("n3").nonvoter("n4");
    assert!(cluster.settle(&promoter).is_empty());

    let changed = promoter.with_settings(r#"{"weights": {"n2": 5, "n3": 5, "n4": 9}}"#).unwrap();
    Conformance::new().check(&changed);
    settle(&mut cluster, &changed);
    assert_eq!(cluster.voters(), ["n2", "n3", "n4"]);
}

/// Promotes a server only some time after it last failed, whichever leader saw that. It keeps the failures in its
/// memory, so that they survive a failover.
struct CoolOff(Duration);

impl Promoter for CoolOff {
    fn name(&self) -> &str {
        "cool-off"
    }

    fn remember(&self, input: &PromoterInput<'_>, memory: &mut PromoterMemory) {
        memory.retain(|_, age| age < self.0);
        let failed = input.state.servers.values().filter(|server| server.node_status == NodeStatus::Failed);
        failed.for_each(|server| memory.set(server.id.as_str(), "failed"));
    }

    fn changes(&self, input: &PromoterInput<'_>) -> Changes {
        let eligible = input.candidates().filter(|server| input.memory().age(server.id.as_str()).is_none());
        input.changes_to(input.voters().chain(eligible), "it has not failed recently")
    }
}

fn cool_off() {
    let promoter = CoolOff(Duration::from_secs(600));
    Conformance::new().check(&promoter);
    let mut cluster = Situation::new("n1").voter("n2").nonvoter("n3").failed("n3");
    cluster.fail_over(&promoter, "n2");
    cluster = cluster.recovered("n3");
    assert!(cluster.settle(&promoter).is_empty());

    cluster.wait(promoter.0);
    settle(&mut cluster, &promoter);
    assert_eq!(cluster.voters(), ["n1", "n2", "n3"]);
}

/// Runs rounds until nothing changes, and prints each step with its reason.
fn settle(cluster: &mut Situation, promoter: &dyn Promoter) {
    for planned in cluster.settle(promoter) {
        println!("{}: {}", planned.step, planned.reason);
    }
}

fn main() {
    one_per_rack();
    heaviest();
    cool_off();
}
