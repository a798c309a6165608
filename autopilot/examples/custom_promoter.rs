//! A custom promoter: one voter per rack. It is pure, so a test needs no servers.

use autopilot::testing::{Conformance, Situation};
use autopilot::{Changes, Promoter, PromoterInput};

struct OnePerRack;

impl Promoter for OnePerRack {
    fn name(&self) -> &str {
        "one-per-rack"
    }

    fn changes(&self, input: &PromoterInput<'_>) -> Changes {
        let mut racks = std::collections::BTreeSet::new();
        let servers = input.reliable_voters().chain(input.candidates());
        // A server without the tag counts as a rack of its own.
        let voters = servers.filter(|server| server.meta.get("rack").is_none_or(|rack| racks.insert(rack)));
        input.changes_to(voters, "one voter per rack")
    }
}

fn main() {
    Conformance::new().tag("rack", ["a", "b", "c"]).check(&OnePerRack);
    let situation = Situation::new("n1")
        .meta("n1", "rack", "a")
        .voter("n2")
        .meta("n2", "rack", "b")
        .nonvoter("n3")
        .meta("n3", "rack", "b")
        .nonvoter("n4")
        .meta("n4", "rack", "c");
    for decision in situation.round(&OnePerRack).plan.decisions {
        println!("{decision}");
    }
}
