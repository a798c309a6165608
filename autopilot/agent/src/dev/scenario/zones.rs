//! The zones scenario: each of three zones has a voter and a standby. A voter fails, then a whole zone.

use super::phase::{Phase, PhaseError, PhaseTimeout, Scenario};
use super::steps::no_response;
use crate::dev::observe::Observation;
use crate::dev::view::{Label, ServerInfo};

const ZONES: [Option<Label>; 3] = [Some(Label::Zone("a")), Some(Label::Zone("b")), Some(Label::Zone("c"))];

pub(super) const PHASES: &[Phase] = &[
    ("a server in each of three zones forms a cluster", |scenario, timeout| {
        scenario.bootstrap(timeout, &ZONES)
    }),
    ("one more joins in each zone and is promoted", |scenario, timeout| scenario.join(timeout, &ZONES)),
    ("each zone has one voter and one standby", use_zones),
    ("keys are written through every server", Scenario::write_keys),
    ("a voter is killed, the standby of its zone takes over", kill_voter),
    ("the dead server returns as a standby", restart_killed),
    ("a whole zone is killed, another gets a second voter", kill_zone),
    ("the zone returns, each zone has one voter again", restart_killed),
    ("every key is read from every server", Scenario::read_keys),
    ("all servers shut down cleanly", Scenario::stop),
];

fn use_zones(scenario: &mut Scenario, timeout: PhaseTimeout) -> Result<String, PhaseError> {
    scenario.command(timeout, &["operator", "autopilot", "set-config", "--redundancy-zone-tag", "zone"])?;
    let summary = wait_for_zone_voters(scenario, timeout)?;
    let state = scenario.cluster.screen.state().expect("the state with the voters was just observed");
    let standby = state.servers.iter().find(|(_, server)| !server.is_voter()).map(|(id, _)| id.clone());
    scenario.explain_nonvoter(timeout, &standby.expect("each zone has a standby"))?;
    Ok(summary)
}

/// Waits until each zone has a voter and a standby, all of them healthy.
fn wait_for_zone_voters(scenario: &mut Scenario, timeout: PhaseTimeout) -> Result<String, PhaseError> {
    let mut voters = Vec::new();
    scenario.wait_for(timeout, |_, observation| {
        voters = zone_voters(observation)?;
        Ok(())
    })?;
    Ok(format!("{} vote", scenario.cluster.names(&voters)))
}

fn kill_voter(scenario: &mut Scenario, timeout: PhaseTimeout) -> Result<String, PhaseError> {
    let leader = scenario.leader(timeout)?;
    let servers = scenario.cluster.server_infos();
    let state = scenario.cluster.screen.state().expect("the state with the leader was just observed");
    let votes = |server: &&ServerInfo| state.servers.get(&server.id).is_some_and(|server| server.is_voter());
    let voter =
        servers.iter().filter(votes).find(|server| server.id != leader).expect("there are three voters");
    let standby = servers.iter().find(|server| server.label == voter.label && server.id != voter.id);
    let standby = standby.expect("each zone has two servers");
    let killed_at = scenario.cluster.kill(&voter.id);
    scenario.wait_for(timeout, |_, observation| {
        let Some(state) = &observation.state else { return Err(no_response(observation)) };
        let votes = state.servers.get(&standby.id).is_some_and(|server| server.is_voter());
        match state.failure_tolerance {
            _ if !votes => Err(format!("{} is not a voter yet", standby.name)),
            0 => Err("failure tolerance is still 0".to_owned()),
            _ => Ok(()),
        }
    })?;
    Ok(format!(
        "{} replaced voter {} after {:.2}s",
        standby.name,
        voter.name,
        killed_at.elapsed().as_secs_f64()
    ))
}

fn restart_killed(scenario: &mut Scenario, timeout: PhaseTimeout) -> Result<String, PhaseError> {
    for (id, _) in scenario.cluster.killed() {
        scenario.cluster.restart(&id, None)?;
    }
    wait_for_zone_voters(scenario, timeout)
}

/// Kills the leader's zone, which is the worst case.
fn kill_zone(scenario: &mut Scenario, timeout: PhaseTimeout) -> Result<String, PhaseError> {
    let leader = scenario.leader(timeout)?;
    let servers = scenario.cluster.server_infos();
    let zone = servers.iter().find(|server| server.id == leader).and_then(|server| server.label);
    let victims = servers.into_iter().filter(|server| server.label == zone).map(|server| server.id);
    let summary = scenario.fail_over(timeout, &victims.collect::<Vec<_>>())?;
    let mut extra = String::new();
    scenario.wait_for(timeout, |_, observation| {
        let Some(state) = &observation.state else { return Err(no_response(observation)) };
        let found = state.servers.values().find(|server| server.node_type == "zone-extra-voter");
        extra = found.ok_or("no zone has a second voter yet")?.name.clone();
        if state.failure_tolerance == 0 { Err("failure tolerance is still 0".to_owned()) } else { Ok(()) }
    })?;
    Ok(format!("{summary}; {extra} replaces the lost zone's voter"))
}

/// Returns the voters if each zone has one voter and one standby. The error says what is missing.
fn zone_voters(observation: &Observation) -> Result<Vec<String>, String> {
    let Some(state) = &observation.state else { return Err(no_response(observation)) };
    let zones = &state.redundancy_zones;
    if zones.len() != ZONES.len() {
        return Err(format!("autopilot knows {} of {} zones", zones.len(), ZONES.len()));
    }
    if let Some((name, zone)) =
        zones.iter().find(|(_, zone)| (zone.voters.len(), zone.servers.len()) != (1, 2))
    {
        return Err(format!("{} of {} servers vote in zone {name}", zone.voters.len(), zone.servers.len()));
    }
    if !state.healthy {
        return Err("autopilot reports the cluster as unhealthy".to_owned());
    }
    Ok(zones.values().flat_map(|zone| zone.voters.clone()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::with_fields;
    use autopilot_operator::api::autopilot::{AutopilotState, Zone};

    #[test]
    fn each_zone_needs_voter_and_standby() {
        let zone = |name: &str, voters: usize, servers: usize| {
            let ids = |count| (0..count).map(|number| format!("{name}{number}")).collect();
            (name.to_owned(), with_fields!(Zone { servers: ids(servers), voters: ids(voters) }))
        };
        let check = |healthy, zones: &[(String, Zone)], expected: Result<&[&str], &str>| {
            let redundancy_zones = zones.iter().cloned().collect();
            let state = with_fields!(AutopilotState { healthy, redundancy_zones });
            let found = zone_voters(&Observation { state: Some(state), ..Observation::default() });
            let expected = expected.map(|ids| ids.iter().map(|id| (*id).to_owned()).collect());
            assert_eq!(found, expected.map_err(str::to_owned));
        };
        let [a, b, c] = ["a", "b", "c"].map(|name| zone(name, 1, 2));
        check(true, &[a.clone(), b.clone(), c.clone()], Ok(&["a0", "b0", "c0"]));
        check(false, &[a.clone(), b.clone(), c], Err("autopilot reports the cluster as unhealthy"));
        check(true, &[a.clone(), b.clone()], Err("autopilot knows 2 of 3 zones"));
        check(true, &[a.clone(), b.clone(), zone("c", 2, 2)], Err("2 of 2 servers vote in zone c"));
        check(true, &[a, b, zone("c", 1, 1)], Err("1 of 1 servers vote in zone c"));
    }
}
