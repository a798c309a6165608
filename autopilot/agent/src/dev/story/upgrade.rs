//! The upgrade scenario: a migration to new servers, then a rolling restart.
//!
//! All servers run the same binary, so the version is a metadata tag that autopilot is configured to read.

use super::phase::{Bound, Phase, PhaseError, Story};
use super::steps::{all_voters, no_answer};
use crate::dev::observe::Observation;
use crate::dev::view::{Label, Voice};

const OLD: Option<Label> = Some(Label::Version("1.3.0"));
const NEW: Option<Label> = Some(Label::Version("1.4.0"));
const NEXT: Option<Label> = Some(Label::Version("1.5.0"));

pub(super) const PHASES: &[Phase] = &[
    ("three servers on 1.3.0 form a cluster", 30, |story, bound| story.form(bound, &[OLD; 3])),
    ("keys are written through every server", 30, Story::write_keys),
    ("three on 1.4.0 join, are promoted and take leadership", 60, migrate),
    ("the old servers leave", 60, leave),
    ("rolling restart to 1.5.0, in autopilot's order", 60, restart),
    ("every key is read from every server", 30, Story::read_keys),
    ("all servers shut down cleanly", 20, Story::stop),
];

fn migrate(story: &mut Story, bound: Bound) -> Result<String, PhaseError> {
    story.command(bound, &["operator", "autopilot", "set-config", "--upgrade-version-tag", "version"])?;
    let old = story.session.facts().remove(0).id;
    story.while_writing("migration", &[], |story, writer| {
        let new = [NEW; 3].map(|label| story.session.start(label));
        let new = new.into_iter().collect::<Result<Vec<_>, _>>()?;
        story.until(bound, |_, seen| only_these_vote(seen, &new))?;
        story.explain_vote(bound, &old)?;
        story.read_meanwhile(bound, writer)?;
        let leader = story.leader(bound)?;
        Ok(format!("{} vote, {} leads", story.session.names(&new), story.session.name(&leader)))
    })
}

fn leave(story: &mut Story, bound: Bound) -> Result<String, PhaseError> {
    let mut old = story.session.facts();
    old.retain(|server| server.label == OLD);
    story.while_writing("departures", &[], |story, writer| {
        for server in &old {
            story.session.screen.note(Voice::Dev, format!("{} was replaced and leaves", server.name));
            story.command(bound, &["leave", "--http-addr", &server.http])?;
            story.end(bound, |id| id == server.id)?;
            writer.through(story.session.addresses(&[]));
            story.read_meanwhile(bound, writer)?;
        }
        story.until(bound, |session, seen| all_voters(seen, session.running().count()))?;
        Ok(format!("{} left", story.session.names(old.iter().map(|server| &server.id))))
    })
}

fn restart(story: &mut Story, bound: Bound) -> Result<String, PhaseError> {
    let rolling = r#"{"Policy":{"Upgrade":{"Mode":"rolling"}}}"#;
    story.command(bound, &["operator", "autopilot", "set-config", "--json", rolling])?;
    story.while_writing("restarts", &[], |story, writer| {
        let servers = story.session.running().count();
        let mut restarted = Vec::new();
        while restarted.len() < servers {
            let mut next = String::new();
            story.until(bound, |_, seen| {
                all_voters(seen, servers)?;
                next = may_restart(seen, &restarted)?;
                Ok(())
            })?;
            let name = story.session.name(&next);
            story.session.screen.note(Voice::Dev, format!("restarting {name} on the next version"));
            story.end(bound, |id| id == next)?;
            story.session.start_again(&next, NEXT)?;
            writer.through(story.session.addresses(&[]));
            story.read_meanwhile(bound, writer)?;
            restarted.push(next);
        }
        story.until(bound, |_, seen| all_voters(seen, servers))?;
        Ok(format!("{} restarted in this order", story.session.names(&restarted)))
    })
}

/// Checks that exactly these servers are voters. The error names the first mismatch.
fn only_these_vote(seen: &Observation, wanted: &[String]) -> Result<(), String> {
    let Some(state) = &seen.state else { return Err(no_answer(seen)) };
    if !wanted.iter().all(|id| state.servers.contains_key(id)) {
        return Err("not all new servers are members yet".to_owned());
    }
    match state.servers.values().find(|server| server.is_voter() != wanted.contains(&server.id)) {
        Some(server) if server.is_voter() => Err(format!("{} is still a voter", server.name)),
        Some(server) => Err(format!("{} is not a voter yet", server.name)),
        None => Ok(()),
    }
}

/// Returns the next server to restart, or what blocks it. Autopilot does not know a version until a server runs it, so
/// the first one is any follower.
fn may_restart(seen: &Observation, restarted: &[String]) -> Result<String, String> {
    let Some(state) = &seen.state else { return Err(no_answer(seen)) };
    if restarted.is_empty() {
        return state.servers.keys().find(|id| **id != state.leader).cloned().ok_or("no follower".to_owned());
    }
    let upgrade = state.upgrade.clone().unwrap_or_default();
    let next = upgrade.next.filter(|id| !restarted.contains(id));
    next.ok_or_else(|| format!("no server may restart yet ({})", upgrade.needs.unwrap_or(upgrade.status)))
}
