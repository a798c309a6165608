//! A promoter under which the three heaviest servers vote. The weights are settings that change at run time.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use autopilot::promoter::Configurable;
use autopilot::testing::{Conformance, Situation};
use autopilot::{Changes, Promoter, PromoterInput, ServerState};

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

fn main() {
    let promoter = Configurable::new(Heaviest::default());
    let mut cluster = Situation::new("n1").voter("n2").voter("n3").nonvoter("n4");
    assert!(cluster.settle(&promoter).is_empty());

    let changed = promoter.with_settings(r#"{"weights": {"n2": 5, "n3": 5, "n4": 9}}"#).unwrap();
    Conformance::new().check(&changed);
    cluster.settle(&changed).iter().for_each(|planned| println!("{}: {}", planned.step, planned.reason));
    assert_eq!(cluster.voters(), ["n2", "n3", "n4"]);
}
