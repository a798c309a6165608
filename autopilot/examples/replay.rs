//! Replays recorded rounds under another configuration, to see if `min_quorum = 3` would have prevented an incident.

use std::time::Duration;

use autopilot::core::{Record, Round, replay};
use autopilot::testing::Situation;
use autopilot::{Config, StablePromoter};

fn main() {
    // One of three voters dies. In production, `Autopilot::records` returns these records.
    let incident = Situation::plain("n1").voter("n2").voter("n3").failed("n3");
    let records: Vec<Record> = (0..3)
        .map(|minute| {
            let mut inputs = incident.inputs.clone();
            inputs.now = inputs.now + Duration::from_secs(60 * minute);
            let step = Round::run(&inputs, &StablePromoter).plan.step;
            Record { inputs, step }
        })
        .collect();
    let config = Config { min_quorum: 3, ..Config::reference() };
    for round in replay(&records, |_| config.clone(), &StablePromoter) {
        if let (true, Some(recorded)) = (round.differs(), &round.then) {
            println!("recorded: {}", recorded.step);
        }
        for decision in &round.decisions {
            println!("with min_quorum 3: {decision}");
        }
    }
}
