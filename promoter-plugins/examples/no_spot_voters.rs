//! Restricts the ready-made promotion policies: three voters, none of them on a spot machine. The example runs the
//! conformance suite on the result, and then applies its steps to a cluster fixture until none remains.

use autopilot::testing::{Conformance, Situation};
use autopilot::{Promoter, PromoterExt};
use promoter_plugins::Policies;

fn promoter() -> impl Promoter {
    let mut policies = Policies::default();
    policies.target = Some(3);
    policies.restrict("spot machines never vote", |server| !server.meta.contains_key("spot"))
}

fn main() {
    Conformance::new().tag("spot", ["", "", "true"]).check(&promoter());

    // The leader is on a spot machine, and so is one of the two non-voters.
    let cluster = Situation::new("n1").voter("n2").voter("n3").nonvoter("n4").nonvoter("n5");
    let mut cluster = cluster.meta("n1", "spot", "true").meta("n4", "spot", "true");
    for planned in cluster.settle(&promoter()) {
        println!("{}: {}", planned.step, planned.reason);
    }
    assert_eq!(cluster.voters(), ["n2", "n3", "n5"]);
}
