//! Replaces a dead voter with a standby: in one step if the Raft implementation supports it, otherwise in two.

use std::time::Duration;

use autopilot::StablePromoter;
use autopilot::plan::DryRunPlan;
use autopilot::testing::Situation;

fn main() {
    let no_standby = Situation::new("n1").voter("n2").voter("n3").failed("n3");
    let round = no_standby.round(&StablePromoter);
    for decision in &round.plan.decisions {
        println!("without a standby: {decision}");
    }
    for atomic in [true, false] {
        let mut situation = no_standby.clone().nonvoter("n4").healthy_for("n4", Duration::from_secs(60));
        situation.inputs.capabilities.atomic = atomic;
        println!("{}", if atomic { "Atomic plan:" } else { "Sequential plan:" });
        println!("{}", DryRunPlan::compute(&situation.inputs, &StablePromoter));
    }
}
