//! The zones scenario: each of three zones has a voter and a standby. A voter fails, then a whole zone.

use super::phase::{Bound, Phase, PhaseError, Story};
use super::steps::no_answer;
use crate::dev::observe::Observation;
use crate::dev::view::{Facts, Label};

const ZONES: [Option<Label>; 3] = [Some(Label::Zone("a")), Some(Label::Zone("b")), Some(Label::Zone("c"))];

pub(super) const PHASES: &[Phase] = &[
    ("a server in each of three zones forms a cluster", 30, |story, bound| story.form(bound, &ZONES)),
    ("one more joins in each zone and is promoted", 40, |story, bound| story.join(bound, &ZONES)),
    ("each zone has one voter and one standby", 60, use_zones),
    ("keys are written through every server", 60, Story::write_keys),
    ("a voter is killed, the standby of its zone takes over", 60, lose_voter),
    ("the dead server returns as a standby", 60, come_back),
    ("a whole zone is killed, another gets a second voter", 60, lose_zone),
    ("the zone returns, each zone has one voter again", 60, come_back),
    ("every key is read from every server", 30, Story::read_keys),
    ("all servers shut down cleanly", 20, Story::stop),
];

fn use_zones(story: &mut Story, bound: Bound) -> Result<String, PhaseError> {
    story.command(bound, &["operator", "autopilot", "set-config", "--redundancy-zone-tag", "zone"])?;
    let seen = one_voter_each(story, bound)?;
    let state = story.session.screen.state().expect("it names the voters");
    let standby = state.servers.iter().find(|(_, server)| !server.is_voter()).map(|(id, _)| id.clone());
    story.explain_vote(bound, &standby.expect("three stand by"))?;
    Ok(seen)
}

/// Waits until each zone has a voter and a standby, all of them healthy.
fn one_voter_each(story: &mut Story, bound: Bound) -> Result<String, PhaseError> {
    let mut voters = Vec::new();
    story.until(bound, |_, seen| {
        voters = voter_of_each(seen)?;
        Ok(())
    })?;
    Ok(format!("{} vote", story.session.names(&voters)))
}

fn lose_voter(story: &mut Story, bound: Bound) -> Result<String, PhaseError> {
    let leader = story.leader(bound)?;
    let servers = story.session.facts();
    let state = story.session.screen.state().expect("it names the leader");
    let votes = |server: &&Facts| state.servers.get(&server.id).is_some_and(|server| server.is_voter());
    let voter = servers.iter().filter(votes).find(|server| server.id != leader).expect("three vote");
    let standby = servers.iter().find(|server| server.label == voter.label && server.id != voter.id);
    let standby = standby.expect("two are in each zone");
    let gone = story.session.kill(&voter.id);
    story.until(bound, |_, seen| {
        let Some(state) = &seen.state else { return Err(no_answer(seen)) };
        let votes = state.servers.get(&standby.id).is_some_and(|server| server.is_voter());
        match state.failure_tolerance {
            _ if !votes => Err(format!("{} is not a voter yet", standby.name)),
            0 => Err("failure tolerance is still 0".to_owned()),
            _ => Ok(()),
        }
    })?;
    Ok(format!("{} replaced voter {} after {:.2}s", standby.name, voter.name, gone.elapsed().as_secs_f64()))
}

fn come_back(story: &mut Story, bound: Bound) -> Result<String, PhaseError> {
    for (id, _) in story.session.killed() {
        story.session.start_again(&id, None)?;
    }
    one_voter_each(story, bound)
}

/// Kills the leader's zone, which is the worst case.
fn lose_zone(story: &mut Story, bound: Bound) -> Result<String, PhaseError> {
    let leader = story.leader(bound)?;
    let servers = story.session.facts();
    let zone = servers.iter().find(|server| server.id == leader).and_then(|server| server.label);
    let victims = servers.into_iter().filter(|server| server.label == zone).map(|server| server.id);
    let seen = story.take_over(bound, &victims.collect::<Vec<_>>())?;
    let mut extra = String::new();
    story.until(bound, |_, seen| {
        let Some(state) = &seen.state else { return Err(no_answer(seen)) };
        let found = state.servers.values().find(|server| server.node_type == "zone-extra-voter");
        extra = found.ok_or("no zone has a second voter yet")?.name.clone();
        if state.failure_tolerance == 0 { Err("failure tolerance is still 0".to_owned()) } else { Ok(()) }
    })?;
    Ok(format!("{seen}; {extra} replaces the lost zone's voter"))
}

/// Returns the voters if each zone has one voter and one standby. The error says what is missing.
fn voter_of_each(seen: &Observation) -> Result<Vec<String>, String> {
    let Some(state) = &seen.state else { return Err(no_answer(seen)) };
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
    use crate::tests::filled;
    use autopilot_operator::api::autopilot::{AutopilotState, Zone};

    #[test]
    fn each_zone_needs_one_voter_and_a_standby() {
        let zone = |name: &str, voters: usize, servers: usize| {
            let ids = |count| (0..count).map(|number| format!("{name}{number}")).collect();
            (name.to_owned(), filled!(Zone { servers: ids(servers), voters: ids(voters) }))
        };
        let check = |healthy, zones: &[(String, Zone)], expected: Result<&[&str], &str>| {
            let redundancy_zones = zones.iter().cloned().collect();
            let state = filled!(AutopilotState { healthy, redundancy_zones });
            let found = voter_of_each(&Observation { state: Some(state), ..Observation::default() });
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
