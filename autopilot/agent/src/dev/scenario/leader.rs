//! The failover scenario: a cluster loses its leader and recovers.

use super::phase::{Phase, PhaseError, PhaseTimeout, Scenario};
use super::steps::no_response;
use crate::dev::observe::{members, removal_explanation};
use crate::dev::view::Origin;

pub(super) const PHASES: &[Phase] = &[
    ("three servers form a cluster", |scenario, timeout| scenario.bootstrap(timeout, &[None; 3])),
    ("two more join and are promoted", |scenario, timeout| scenario.join(timeout, &[None; 2])),
    ("keys are written through every server", Scenario::write_keys),
    ("the leader is killed and a new one is elected", kill_leader),
    ("autopilot removes the dead server", wait_for_removal),
    ("a replacement joins and is promoted", |scenario, timeout| scenario.join(timeout, &[None])),
    ("every key is read from every server", Scenario::read_keys),
    ("all servers shut down cleanly", Scenario::stop),
];

fn kill_leader(scenario: &mut Scenario, timeout: PhaseTimeout) -> Result<String, PhaseError> {
    let leader = scenario.leader(timeout)?;
    scenario.fail_over(timeout, &[leader])
}

fn wait_for_removal(scenario: &mut Scenario, timeout: PhaseTimeout) -> Result<String, PhaseError> {
    let (dead, killed_at) = scenario.cluster.killed().pop().expect("the previous phase killed a server");
    explain_removal(scenario, timeout, &dead)?;
    scenario.wait_for(timeout, |cluster, observation| {
        let name = cluster.name(&dead);
        let Some(state) = &observation.state else { return Err(no_response(observation)) };
        if state.servers.contains_key(&dead) {
            return Err(format!("{name} is still a member"));
        }
        // The leader's Raft configuration is authoritative.
        let leader = cluster.running().find(|process| process.id == state.leader);
        let leader = leader.ok_or_else(|| "no leader".to_owned())?;
        let configuration = members(&leader.addresses.http).map_err(|error| error.to_string())?;
        if configuration.servers.iter().any(|server| server.id == dead) {
            return Err(format!("{name} is still in the leader's configuration"));
        }
        Ok(())
    })?;
    Ok(format!(
        "{} removed {:.2}s after the kill",
        scenario.cluster.name(&dead),
        killed_at.elapsed().as_secs_f64()
    ))
}

/// Waits until autopilot explains why the dead server is not removed yet, or has removed it, and logs the explanation.
fn explain_removal(scenario: &mut Scenario, timeout: PhaseTimeout, dead: &str) -> Result<(), PhaseError> {
    let mut explanation = None;
    scenario.wait_for(timeout, |cluster, observation| {
        let Some(state) = &observation.state else { return Err(no_response(observation)) };
        if !state.servers.contains_key(dead) {
            return Ok(());
        }
        let leader = cluster.running().find(|process| process.id == state.leader);
        let leader = leader.ok_or_else(|| "no leader".to_owned())?;
        explanation = removal_explanation(&leader.addresses.http, dead).map_err(|error| error.to_string())?;
        if explanation.is_some() {
            Ok(())
        } else {
            Err("autopilot has not detected the dead server".to_owned())
        }
    })?;
    if let Some(text) = explanation {
        let name = scenario.cluster.name(dead);
        scenario.cluster.screen.log(Origin::Dev, format!("why is {name} not removed yet? {text}"));
    }
    Ok(())
}
