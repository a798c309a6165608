//! Health hysteresis: one late response makes a server suspect and several make it unhealthy, a flapping server waits
//! for promotion, and a leader whose clock jumped removes no servers.

use std::time::Duration;

use autopilot::core::Mode;
use autopilot::testing::Situation;
use autopilot::{NodeStatus, ServerState, StablePromoter};

/// One observation, two seconds after the previous one, with n4's last contact in milliseconds.
fn observe(situation: &mut Situation, last_contact_ms: u64) -> ServerState {
    let inputs = &mut situation.inputs;
    (inputs.now, inputs.mode) = (inputs.now + Duration::from_secs(2), Mode::Watch);
    let silence = Duration::from_millis(last_contact_ms);
    inputs.view.stats.entry("n4".into()).or_default().last_contact = Some(silence);
    let round = situation.round(&StablePromoter);
    situation.inputs.memory = round.memory;
    round.state.servers[&"n4".into()].clone()
}

fn main() {
    let healthy = Situation::new("n1").voter("n2").voter("n3").nonvoter("n4");

    let mut late = healthy.clone();
    for last_contact_ms in [10, 300, 300, 10, 10] {
        let n4 = observe(&mut late, last_contact_ms);
        let reason = n4.health.reasons.first().or(n4.health.doubts.first());
        let reason = reason.map_or_else(|| String::from("no failed checks"), ToString::to_string);
        println!("last contact {last_contact_ms} ms ago: healthy {}, {reason}", n4.health.healthy);
    }

    let mut flapping = healthy;
    for time in 1..=3 {
        flapping = flapping.status("n4", NodeStatus::Failed);
        observe(&mut flapping, 10);
        flapping = flapping.status("n4", NodeStatus::Alive);
        let blocked = observe(&mut flapping, 10).blocked_by.expect("n4 is not promotable yet");
        println!("after recovery {time}, not promoted: {} [{}]", blocked.reason, blocked.reason.code());
    }

    // n5 has been dead for a minute. A leader that has just paused for ten seconds may be the faulty one, so it
    // suspends removals. `plain` selects the rules of hashicorp/raft-autopilot, which would remove n5.
    let five_voters = Situation::plain("n1").voter("n2").voter("n3").voter("n4").voter("n5").failed("n5");
    let five_voters = five_voters.config(|config| config.health.suspension = Duration::from_secs(10));
    for gap in [2, 10] {
        let mut situation = five_voters.clone();
        situation.inputs.memory.last_state_at = Some(situation.inputs.now - Duration::from_secs(gap));
        let plan = situation.round(&StablePromoter).plan;
        let decision = plan.decisions.iter().find(|decision| decision.server.as_str() == "n5");
        println!("after {gap} s without a round: {}", decision.expect("a decision about the dead n5"));
    }
}
