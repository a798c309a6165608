//! Health hysteresis: one late response makes a server suspect and several make it unhealthy, a flapping server
//! waits for promotion, and a leader whose clock jumped removes no servers.
//!
//! A `Situation` describes a cluster for a test; a `plain` one uses the rules of hashicorp/raft-autopilot. A round is
//! one iteration of the control loop, and `memory` is the history that it passes to the next. `doubts` are the failed
//! checks of a suspect server, and `suspension` is how long a leader that may be faulty refrains from removals.

use std::time::Duration;

use autopilot::core::Mode;
use autopilot::testing::Situation;
use autopilot::{NodeStatus, ServerState, StablePromoter};

/// One observation, two seconds after the previous one, with n4's last contact in milliseconds.
fn observe(situation: &mut Situation, late_by: u64) -> ServerState {
    let inputs = &mut situation.inputs;
    (inputs.now, inputs.mode) = (inputs.now + Duration::from_secs(2), Mode::Watch);
    let silence = Duration::from_millis(late_by);
    inputs.view.stats.entry("n4".into()).or_default().last_contact = Some(silence);
    let round = situation.round(&StablePromoter);
    situation.inputs.memory = round.memory;
    round.state.servers[&"n4".into()].clone()
}

fn main() {
    let healthy = Situation::new("n1").voter("n2").voter("n3").nonvoter("n4");

    let mut late = healthy.clone();
    for late_by in [10, 300, 300, 10, 10] {
        let n4 = observe(&mut late, late_by);
        let reason = n4.health.reasons.first().or(n4.health.doubts.first());
        let reason = reason.map_or_else(|| String::from("fine"), ToString::to_string);
        println!("answered {late_by} ms ago: healthy {}, {reason}", n4.health.healthy);
    }

    let mut flapper = healthy;
    for time in 1..=3 {
        flapper = flapper.status("n4", NodeStatus::Failed);
        observe(&mut flapper, 10);
        flapper = flapper.status("n4", NodeStatus::Alive);
        let blocked = observe(&mut flapper, 10).blocked_by.expect("n4 is not promotable yet");
        println!("back for the {time}. time, no vote: {} [{}]", blocked.reason, blocked.reason.code());
    }

    // n5 has been dead for a minute. The leader just paused for ten seconds, so it may be the faulty one.
    let five = Situation::plain("n1").voter("n2").voter("n3").voter("n4").voter("n5").failed("n5");
    let five = five.config(|config| config.health.suspension = Duration::from_secs(10));
    for gap in [2, 10] {
        let mut situation = five.clone();
        situation.inputs.memory.last_state_at = Some(situation.inputs.now - Duration::from_secs(gap));
        let plan = situation.round(&StablePromoter).plan;
        let decision = plan.decisions.iter().find(|decision| decision.server.as_str() == "n5");
        println!("after {gap} s without a look: {}", decision.expect("a decision about the dead n5"));
    }
}
