//! The failover scenario: a cluster loses its leader and recovers.

use super::phase::{Bound, Phase, PhaseError, Story};
use super::steps::no_answer;
use crate::dev::observe::{about_removal, members};
use crate::dev::view::Voice;

pub(super) const PHASES: &[Phase] = &[
    ("three servers form a cluster", 30, |story, bound| story.form(bound, &[None; 3])),
    ("two more join and are promoted", 40, |story, bound| story.join(bound, &[None; 2])),
    ("keys are written through every server", 30, Story::write_keys),
    ("the leader is killed and a new one is elected", 20, kill_leader),
    ("autopilot removes the dead server", 40, dead_is_removed),
    ("a replacement joins and is promoted", 40, |story, bound| story.join(bound, &[None])),
    ("every key is read from every server", 30, Story::read_keys),
    ("all servers shut down cleanly", 20, Story::stop),
];

fn kill_leader(story: &mut Story, bound: Bound) -> Result<String, PhaseError> {
    let leader = story.leader(bound)?;
    story.take_over(bound, &[leader])
}

fn dead_is_removed(story: &mut Story, bound: Bound) -> Result<String, PhaseError> {
    let (dead, gone) = story.session.killed().pop().expect("the phase before killed a server");
    explain_removal(story, bound, &dead)?;
    story.until(bound, |session, seen| {
        let name = session.name(&dead);
        let Some(state) = &seen.state else { return Err(no_answer(seen)) };
        if state.servers.contains_key(&dead) {
            return Err(format!("{name} is still a member"));
        }
        // The leader's Raft configuration is authoritative.
        let leader = session.running().find(|process| process.id == state.leader);
        let leader = leader.ok_or_else(|| "no leader".to_owned())?;
        let configuration = members(&leader.addresses.http).map_err(|error| error.to_string())?;
        if configuration.servers.iter().any(|server| server.id == dead) {
            return Err(format!("{name} is still in the leader's configuration"));
        }
        Ok(())
    })?;
    Ok(format!("{} removed {:.2}s after the kill", story.session.name(&dead), gone.elapsed().as_secs_f64()))
}

/// Waits until autopilot explains why the dead server is not removed yet, or has removed it, and logs the explanation.
fn explain_removal(story: &mut Story, bound: Bound, dead: &str) -> Result<(), PhaseError> {
    let mut said = None;
    story.until(bound, |session, seen| {
        let Some(state) = &seen.state else { return Err(no_answer(seen)) };
        if !state.servers.contains_key(dead) {
            return Ok(());
        }
        let leader = session.running().find(|process| process.id == state.leader);
        let leader = leader.ok_or_else(|| "no leader".to_owned())?;
        said = about_removal(&leader.addresses.http, dead).map_err(|error| error.to_string())?;
        if said.is_some() { Ok(()) } else { Err("autopilot has not detected the dead server".to_owned()) }
    })?;
    if let Some(text) = said {
        let name = story.session.name(dead);
        story.session.screen.note(Voice::Dev, format!("why is {name} not removed yet? {text}"));
    }
    Ok(())
}
