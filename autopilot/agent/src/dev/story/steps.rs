//! Steps shared by the scenarios.

use std::time::{Duration, Instant};

use super::phase::{Bound, PhaseError, Story};
use crate::dev::keys::{Acknowledged, Consistency, Writer, lost, write};
use crate::dev::observe::{Observation, Source, about_vote, named};
use crate::dev::session::Session;
use crate::dev::view::{Label, Voice};

/// Polling interval.
const LOOK: Duration = Duration::from_millis(100);

/// Polling interval while measuring failover time.
const CLOSE_LOOK: Duration = Duration::from_millis(20);

/// How many keys are written through each server.
const KEYS_PER_SERVER: usize = 20;

/// How long the writer runs before servers are killed.
const WRITES_BEFORE_KILL: Duration = Duration::from_millis(500);

/// The reason code for a server that is still in its stabilization period.
const PROBATION: &str = "probation";

impl Story {
    /// Polls the cluster until `done` succeeds. Its error describes the unmet condition.
    pub(super) fn until(
        &mut self,
        bound: Bound,
        mut done: impl FnMut(&Session, &Observation) -> Result<(), String>,
    ) -> Result<(), PhaseError> {
        loop {
            let (seen, surprises) = self.session.tick(LOOK)?;
            if !surprises.is_empty() {
                return Err(PhaseError::Died(surprises.join(", ")));
            }
            let Err(waiting_for) = done(&self.session, &seen) else { return Ok(()) };
            bound.check(|| waiting_for)?;
        }
    }

    /// Starts the first servers and waits until they are a cluster.
    pub(super) fn form(&mut self, bound: Bound, labels: &[Option<Label>]) -> Result<String, PhaseError> {
        for label in labels {
            self.session.start(*label)?;
        }
        self.until(bound, |_, seen| all_voters(seen, labels.len()))?;
        let leader = self.session.screen.state().map(|state| state.leader.clone()).unwrap_or_default();
        Ok(format!("{} leads", self.session.name(&leader)))
    }

    /// Starts more servers and waits until they are voters. Each must first be seen as a non-voter in its stabilization
    /// period.
    pub(super) fn join(&mut self, bound: Bound, labels: &[Option<Label>]) -> Result<String, PhaseError> {
        let new = labels.iter().map(|label| self.session.start(*label)).collect::<Result<Vec<_>, _>>()?;
        let mut reasons = vec![None; new.len()];
        self.until(bound, |session, seen| {
            for (id, reason) in new.iter().zip(&mut reasons) {
                if let Some(text) = probation(seen, id) {
                    reason.get_or_insert(text);
                }
            }
            all_voters(seen, session.running().count())
        })?;
        let silent: Vec<String> = new
            .iter()
            .zip(&reasons)
            .filter(|(_, reason)| reason.is_none())
            .map(|(id, _)| self.session.name(id))
            .collect();
        if !silent.is_empty() {
            return Err(PhaseError::NoProbation(silent.join(", ")));
        }
        let reason = reasons.into_iter().flatten().next().unwrap_or_default();
        Ok(format!("{} waited: {reason}", self.session.names(&new)))
    }

    /// Runs a CLI command, and retries until it succeeds.
    pub(super) fn command(&mut self, bound: Bound, words: &[&str]) -> Result<(), PhaseError> {
        let quoted = words
            .iter()
            .map(|word| if word.contains('"') { format!(" '{word}'") } else { format!(" {word}") });
        let text = format!("autopilot{}", quoted.collect::<String>());
        self.session.screen.note(Voice::Dev, text.clone());
        while let Err(said) = self.session.command(words) {
            bound.check(|| format!("{text}: {said}"))?;
            self.session.tick(LOOK)?;
        }
        Ok(())
    }

    pub(super) fn write_keys(&mut self, bound: Bound) -> Result<String, PhaseError> {
        for source in self.session.sources() {
            for number in 0..KEYS_PER_SERVER {
                let name = format!("{}/{number:06}", source.name);
                let (key, value) = loop {
                    match write(&source.http, &name) {
                        Ok(written) => break written,
                        Err(error) => bound.check(|| format!("a write through {}: {error}", source.name))?,
                    }
                    // The write is idempotent, so a retry after an unknown outcome is safe.
                    self.session.tick(CLOSE_LOOK)?;
                };
                self.keys.insert(key, value);
            }
            self.session.tick(Duration::ZERO)?;
        }
        Ok(format!("{} keys acknowledged", self.keys.len()))
    }

    /// Waits for a leader whose process is running.
    pub(super) fn leader(&mut self, bound: Bound) -> Result<String, PhaseError> {
        let mut leader = String::new();
        self.until(bound, |session, seen| {
            leader = seen.state.as_ref().map(|state| state.leader.clone()).unwrap_or_default();
            let runs = session.running().any(|process| process.id == leader);
            if runs { Ok(()) } else { Err("no leader".to_owned()) }
        })?;
        Ok(leader)
    }

    /// Waits until the policy keeps a server as a non-voter, and logs the reason.
    pub(super) fn explain_vote(&mut self, bound: Bound, id: &str) -> Result<(), PhaseError> {
        let mut said = String::new();
        self.until(bound, |session, seen| {
            let Some(state) = &seen.state else { return Err(no_answer(seen)) };
            let asked = session.running().find(|process| process.id == state.leader).ok_or("no leader")?;
            let why = about_vote(&asked.addresses.http, id).map_err(|error| error.to_string())?;
            said = named(&why.ok_or("no policy keeps it a non-voter")?, state);
            Ok(())
        })?;
        let name = self.session.name(id);
        self.session.screen.note(Voice::Dev, format!("why is {name} a non-voter? {said}"));
        Ok(())
    }

    /// Kills the leader, and others with it, while keys are being written through the rest.
    pub(super) fn take_over(&mut self, bound: Bound, victims: &[String]) -> Result<String, PhaseError> {
        self.while_writing("during", victims, |story, writer| story.new_leader(bound, victims, writer))
    }

    /// Writes keys under `name` through all servers but `except` while `happens` runs.
    pub(super) fn while_writing(
        &mut self,
        name: &'static str,
        except: &[String],
        happens: impl FnOnce(&mut Self, &Writer) -> Result<String, PhaseError>,
    ) -> Result<String, PhaseError> {
        let writer = Writer::start(name, self.session.addresses(except));
        // From here on the writer must be stopped whatever happens.
        let result = happens(self, &writer);
        let written = writer.stop();
        let count = written.len();
        self.keys.extend(written);
        Ok(format!("{}; {count} keys written meanwhile", result?))
    }

    fn new_leader(
        &mut self,
        bound: Bound,
        victims: &[String],
        writer: &Writer,
    ) -> Result<String, PhaseError> {
        self.session.tick(WRITES_BEFORE_KILL)?;
        let mut gone = Instant::now();
        for id in victims {
            gone = self.session.kill(id);
        }
        writer.killed_at(gone);
        // Query the servers directly: autopilot's state shows the new leader slightly later.
        let mut elected = None;
        loop {
            elected = elected.or_else(|| self.session.new_leader().map(|name| (name, gone.elapsed())));
            let waiting_for = match (&elected, writer.first_after()) {
                (Some((name, after)), Some(first)) => {
                    let (after, first) = (after.as_secs_f64(), first.as_secs_f64());
                    let text =
                        format!("{name} leads after {after:.2}s, first write acknowledged after {first:.2}s");
                    self.session.screen.note(Voice::Dev, text.clone());
                    return Ok(text);
                }
                (None, _) => "no new leader",
                (_, None) => "no acknowledged write",
            };
            bound.check(|| waiting_for.to_owned())?;
            self.session.refresh(CLOSE_LOOK)?;
        }
    }

    /// Verifies all keys acknowledged so far on every server, while the writer continues.
    pub(super) fn read_meanwhile(&mut self, bound: Bound, writer: &Writer) -> Result<(), PhaseError> {
        let mut keys = writer.acknowledged();
        keys.extend(self.keys.clone());
        for source in self.session.sources() {
            self.read_all(bound, &source, Consistency::Linearizable, &keys)?;
        }
        Ok(())
    }

    pub(super) fn read_keys(&mut self, bound: Bound) -> Result<String, PhaseError> {
        let sources = self.session.sources();
        let keys = self.keys.clone();
        for source in &sources {
            for read in [Consistency::Linearizable, Consistency::Stale] {
                self.read_all(bound, source, read, &keys)?;
            }
        }
        Ok(format!("{} keys on each of {} servers", keys.len(), sources.len()))
    }

    /// A linearizable read must return every key immediately; a stale read may lag until the deadline.
    fn read_all(
        &mut self,
        bound: Bound,
        source: &Source,
        read: Consistency,
        keys: &Acknowledged,
    ) -> Result<(), PhaseError> {
        let name = &source.name;
        loop {
            let late = Instant::now() >= bound.deadline;
            match lost(&source.http, read, keys) {
                Ok(lost) if lost.is_empty() => return Ok(()),
                Ok(lost) if late || read == Consistency::Linearizable => {
                    return Err(PhaseError::Lost {
                        server: name.clone(),
                        read,
                        count: lost.len(),
                        total: keys.len(),
                        first: lost.into_iter().next().unwrap_or_default(),
                    });
                }
                Ok(_) => {}
                Err(error) => bound.check(|| format!("a {read} read of all keys from {name}: {error}"))?,
            }
            self.session.tick(LOOK)?;
        }
    }

    pub(super) fn stop(&mut self, bound: Bound) -> Result<String, PhaseError> {
        let count = self.session.sources().len();
        self.end(bound, |_| true)?;
        Ok(format!("{count} servers exited with code 0"))
    }

    /// Stops the running servers selected by `wanted`.
    pub(super) fn end(&mut self, bound: Bound, wanted: impl Fn(&str) -> bool) -> Result<(), PhaseError> {
        let failures = self.session.stop(wanted, bound.deadline);
        if failures.is_empty() { Ok(()) } else { Err(PhaseError::Shutdown(failures.join(", "))) }
    }
}

pub(super) fn no_answer(seen: &Observation) -> String {
    seen.problem.clone().unwrap_or_else(|| "no response from the cluster".to_owned())
}

/// Checks that the cluster has a leader and exactly `wanted` servers, all healthy voters. The error lists what is
/// missing.
pub(super) fn all_voters(seen: &Observation, wanted: usize) -> Result<(), String> {
    let Some(state) = &seen.state else { return Err(no_answer(seen)) };
    let mut missing: Vec<String> = Vec::new();
    if state.servers.len() != wanted {
        missing.push(format!("{} of {wanted} servers are members", state.servers.len()));
    }
    for server in state.servers.values() {
        if !server.is_voter() {
            let reason = server.blocked_by.as_ref().map_or("no reason given", |blocked| blocked.sentence());
            missing.push(format!("{} is not a voter yet ({reason})", server.name));
        } else if !server.healthy {
            let reason = server.reasons.first().map_or("no reason given", |reason| reason.sentence());
            missing.push(format!("{} is not healthy ({reason})", server.name));
        }
    }
    if !state.servers.contains_key(&state.leader) {
        missing.push("there is no leader".to_owned());
    }
    if missing.is_empty() && !state.healthy {
        missing.push("autopilot reports the cluster as unhealthy".to_owned());
    }
    if missing.is_empty() { Ok(()) } else { Err(missing.join(", ")) }
}

/// Returns the reason text for a non-voter in its stabilization period.
fn probation(seen: &Observation, id: &str) -> Option<String> {
    let server = seen.state.as_ref()?.servers.get(id).filter(|server| !server.is_voter())?;
    let blocked = server.blocked_by.as_ref().filter(|blocked| blocked.code == PROBATION)?;
    Some(blocked.sentence().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::filled;
    use autopilot_operator::api::Reason;
    use autopilot_operator::api::autopilot::{AutopilotState, ServerState};

    fn member(name: &str, status: &str) -> ServerState {
        filled!(ServerState { name: name.into(), status: status.into(), healthy: true })
    }

    fn seen(members: Vec<ServerState>) -> Observation {
        let leader = members.iter().find(|m| m.status == "leader").map_or(String::new(), |m| m.name.clone());
        let servers = members.into_iter().map(|member| (member.name.clone(), member)).collect();
        let state = filled!(AutopilotState { healthy: true, leader, servers });
        Observation { state: Some(state), ..Observation::default() }
    }

    #[test]
    fn a_whole_cluster_is_recognised() {
        assert_eq!(all_voters(&seen(vec![member("n1", "leader"), member("n2", "voter")]), 2), Ok(()));
    }

    #[test]
    fn what_is_missing_is_named() {
        let mut waiting = member("n2", "non-voter");
        waiting.blocked_by = Some(filled!(Reason { code: "probation".into(), text: "2s left".into() }));
        let mut sick = member("n1", "leader");
        sick.healthy = false;
        let check = |observation: &Observation, wanted, expected: &str| {
            assert_eq!(all_voters(observation, wanted), Err(expected.to_owned()));
        };
        check(&seen(vec![member("n1", "leader")]), 2, "1 of 2 servers are members");
        check(&seen(vec![member("n1", "leader"), waiting.clone()]), 2, "n2 is not a voter yet (2s left)");
        check(&seen(vec![sick, member("n2", "voter")]), 2, "n1 is not healthy (no reason given)");
        check(&seen(vec![member("n1", "voter")]), 1, "there is no leader");
        let mut unhealthy = seen(vec![member("n1", "leader")]);
        unhealthy.state.as_mut().expect("a state").healthy = false;
        check(&unhealthy, 1, "autopilot reports the cluster as unhealthy");
        check(&Observation { problem: Some("n1: gone".into()), ..Observation::default() }, 1, "n1: gone");
        assert_eq!(probation(&seen(vec![waiting.clone()]), "n2"), Some("2s left".to_owned()));
        assert_eq!(probation(&seen(vec![member("n2", "voter")]), "n2"), None);
        waiting.blocked_by = Some(filled!(Reason { code: "no-contact".into(), text: "silent".into() }));
        assert_eq!(probation(&seen(vec![waiting]), "n2"), None);
    }
}
