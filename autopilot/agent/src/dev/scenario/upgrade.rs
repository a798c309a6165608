//! The upgrade scenario: a migration to new servers, then a rolling restart.
//!
//! All servers run the same binary, so the version is a metadata tag that autopilot is configured to read.

use super::phase::{Phase, PhaseError, PhaseTimeout, Scenario};
use super::steps::{all_voters, no_response};
use crate::dev::observe::Observation;
use crate::dev::view::{Label, Origin};

const OLD: Option<Label> = Some(Label::Version("1.3.0"));
const NEW: Option<Label> = Some(Label::Version("1.4.0"));
const NEXT: Option<Label> = Some(Label::Version("1.5.0"));

pub(super) const PHASES: &[Phase] = &[
    ("three servers on 1.3.0 form a cluster", |scenario, timeout| scenario.bootstrap(timeout, &[OLD; 3])),
    ("keys are written through every server", Scenario::write_keys),
    ("three on 1.4.0 join, are promoted and take leadership", migrate),
    ("the old servers leave", leave),
    ("rolling restart to 1.5.0, in autopilot's order", restart),
    ("every key is read from every server", Scenario::read_keys),
    ("all servers shut down cleanly", Scenario::stop),
];

fn migrate(scenario: &mut Scenario, timeout: PhaseTimeout) -> Result<String, PhaseError> {
    scenario
        .command(timeout, &["operator", "autopilot", "set-config", "--upgrade-version-tag", "version"])?;
    let old = scenario.cluster.server_infos().remove(0).id;
    scenario.while_writing("migration", &[], |scenario, writer| {
        let new = [NEW; 3].map(|label| scenario.cluster.start(label));
        let new = new.into_iter().collect::<Result<Vec<_>, _>>()?;
        scenario.wait_for(timeout, |_, observation| check_voters(observation, &new))?;
        scenario.explain_nonvoter(timeout, &old)?;
        scenario.verify_while_writing(timeout, writer)?;
        let leader = scenario.leader(timeout)?;
        Ok(format!("{} vote, {} leads", scenario.cluster.names(&new), scenario.cluster.name(&leader)))
    })
}

fn leave(scenario: &mut Scenario, timeout: PhaseTimeout) -> Result<String, PhaseError> {
    let mut old = scenario.cluster.server_infos();
    old.retain(|server| server.label == OLD);
    scenario.while_writing("departures", &[], |scenario, writer| {
        for server in &old {
            scenario.cluster.screen.log(Origin::Dev, format!("{} was replaced and leaves", server.name));
            scenario.command(timeout, &["leave", "--http-addr", &server.http])?;
            scenario.stop_servers(timeout, |id| id == server.id)?;
            writer.set_servers(scenario.cluster.addresses(&[]));
            scenario.verify_while_writing(timeout, writer)?;
        }
        scenario
            .wait_for(timeout, |cluster, observation| all_voters(observation, cluster.running().count()))?;
        Ok(format!("{} left", scenario.cluster.names(old.iter().map(|server| &server.id))))
    })
}

fn restart(scenario: &mut Scenario, timeout: PhaseTimeout) -> Result<String, PhaseError> {
    let rolling = r#"{"Policy":{"Upgrade":{"Mode":"rolling"}}}"#;
    scenario.command(timeout, &["operator", "autopilot", "set-config", "--json", rolling])?;
    scenario.while_writing("restarts", &[], |scenario, writer| {
        let servers = scenario.cluster.running().count();
        let mut restarted = Vec::new();
        while restarted.len() < servers {
            let mut next = String::new();
            scenario.wait_for(timeout, |_, observation| {
                all_voters(observation, servers)?;
                next = next_to_restart(observation, &restarted)?;
                Ok(())
            })?;
            let name = scenario.cluster.name(&next);
            scenario.cluster.screen.log(Origin::Dev, format!("restarting {name} on the next version"));
            scenario.stop_servers(timeout, |id| id == next)?;
            scenario.cluster.restart(&next, NEXT)?;
            writer.set_servers(scenario.cluster.addresses(&[]));
            scenario.verify_while_writing(timeout, writer)?;
            restarted.push(next);
        }
        scenario.wait_for(timeout, |_, observation| all_voters(observation, servers))?;
        Ok(format!("{} restarted in this order", scenario.cluster.names(&restarted)))
    })
}

/// Checks that exactly these servers are voters. The error names the first mismatch.
fn check_voters(observation: &Observation, expected: &[String]) -> Result<(), String> {
    let Some(state) = &observation.state else { return Err(no_response(observation)) };
    if !expected.iter().all(|id| state.servers.contains_key(id)) {
        return Err("not all new servers are members yet".to_owned());
    }
    match state.servers.values().find(|server| server.is_voter() != expected.contains(&server.id)) {
        Some(server) if server.is_voter() => Err(format!("{} is still a voter", server.name)),
        Some(server) => Err(format!("{} is not a voter yet", server.name)),
        None => Ok(()),
    }
}

/// Returns the next server to restart, or what blocks it. Autopilot does not know a version until a server runs it, so
/// the first one is any follower.
fn next_to_restart(observation: &Observation, restarted: &[String]) -> Result<String, String> {
    let Some(state) = &observation.state else { return Err(no_response(observation)) };
    if restarted.is_empty() {
        return state.servers.keys().find(|id| **id != state.leader).cloned().ok_or("no follower".to_owned());
    }
    let upgrade = state.upgrade.clone().unwrap_or_default();
    let next = upgrade.next.filter(|id| !restarted.contains(id));
    next.ok_or_else(|| format!("no server may restart yet ({})", upgrade.needs.unwrap_or(upgrade.status)))
}
