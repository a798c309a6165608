//! Steps shared by the scenarios. A step that returns a string describes its result for the user.

use std::time::{Duration, Instant};

use super::phase::{PhaseError, PhaseTimeout, Scenario};
use crate::dev::cluster::{LocalCluster, STABILIZATION};
use crate::dev::keys::{Acknowledged, Consistency, Writer, find_lost_keys, write};
use crate::dev::observe::{Observation, ServerEndpoint, nonvoter_explanation, with_names};
use crate::dev::view::{Label, Origin};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Polling interval while measuring failover time.
const FAST_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How many keys are written through each server.
const KEYS_PER_SERVER: usize = 20;

/// How long the writer runs before servers are killed.
const WRITES_BEFORE_KILL: Duration = Duration::from_millis(500);

const STABILIZING: &str = "probation";

impl Scenario {
    /// Polls the cluster until `done` succeeds. Its error describes the unmet condition.
    pub(super) fn wait_for(
        &mut self,
        timeout: PhaseTimeout,
        mut done: impl FnMut(&LocalCluster, &Observation) -> Result<(), String>,
    ) -> Result<(), PhaseError> {
        loop {
            let (observation, unexpected_exits) = self.cluster.poll(POLL_INTERVAL)?;
            if !unexpected_exits.is_empty() {
                return Err(PhaseError::UnexpectedExit(unexpected_exits.join(", ")));
            }
            let Err(waiting_for) = done(&self.cluster, &observation) else { return Ok(()) };
            timeout.check(|| waiting_for)?;
        }
    }

    /// Starts the initial voters and waits until they have formed a cluster.
    pub(super) fn bootstrap(
        &mut self,
        timeout: PhaseTimeout,
        labels: &[Option<Label>],
    ) -> Result<String, PhaseError> {
        for label in labels {
            self.cluster.start(*label)?;
        }
        self.wait_for(timeout, |_, observation| all_voters(observation, labels.len()))?;
        let leader = self.cluster.screen.state().map(|state| state.leader.clone()).unwrap_or_default();
        Ok(format!("{} leads", self.cluster.name(&leader)))
    }

    /// Starts more servers and waits until they are voters. None may vote before the stabilization time has passed.
    pub(super) fn join(
        &mut self,
        timeout: PhaseTimeout,
        labels: &[Option<Label>],
    ) -> Result<String, PhaseError> {
        let started = Instant::now();
        let new = labels.iter().map(|label| self.cluster.start(*label)).collect::<Result<Vec<_>, _>>()?;
        let mut reason = None;
        let mut early = Vec::new();
        self.wait_for(timeout, |cluster, observation| {
            reason =
                reason.take().or_else(|| new.iter().find_map(|id| stabilization_reason(observation, id)));
            early = early_voters(observation, &new, started.elapsed());
            if early.is_empty() { all_voters(observation, cluster.running().count()) } else { Ok(()) }
        })?;
        if !early.is_empty() {
            return Err(PhaseError::EarlyPromotion(self.cluster.names(&early)));
        }
        // On a slow machine, the whole stabilization period can pass between two polls.
        let names = self.cluster.names(&new);
        Ok(reason.map_or_else(|| format!("{names} joined"), |reason| format!("{names} waited: {reason}")))
    }

    /// Runs a CLI command, and retries until it succeeds.
    pub(super) fn command(&mut self, timeout: PhaseTimeout, args: &[&str]) -> Result<(), PhaseError> {
        let quoted = args
            .iter()
            .map(|word| if word.contains('"') { format!(" '{word}'") } else { format!(" {word}") });
        let text = format!("autopilot{}", quoted.collect::<String>());
        self.cluster.screen.log(Origin::Dev, text.clone());
        while let Err(stderr) = self.cluster.command(args) {
            timeout.check(|| format!("{text}: {stderr}"))?;
            self.cluster.poll(POLL_INTERVAL)?;
        }
        Ok(())
    }

    pub(super) fn write_keys(&mut self, timeout: PhaseTimeout) -> Result<String, PhaseError> {
        for endpoint in self.cluster.endpoints() {
            for number in 0..KEYS_PER_SERVER {
                let name = format!("{}/{number:06}", endpoint.name);
                let (key, value) = loop {
                    match write(&endpoint.http, &name) {
                        Ok(written) => break written,
                        Err(error) => {
                            timeout.check(|| format!("a write through {}: {error}", endpoint.name))?;
                        }
                    }
                    // The write is idempotent, so a retry after an unknown outcome is safe.
                    self.cluster.poll(FAST_POLL_INTERVAL)?;
                };
                self.keys.insert(key, value);
            }
            self.cluster.poll(Duration::ZERO)?;
        }
        Ok(format!("{} keys acknowledged", self.keys.len()))
    }

    /// Waits for a leader whose process is running.
    pub(super) fn leader(&mut self, timeout: PhaseTimeout) -> Result<String, PhaseError> {
        let mut leader = String::new();
        self.wait_for(timeout, |cluster, observation| {
            leader = observation.state.as_ref().map(|state| state.leader.clone()).unwrap_or_default();
            let is_running = cluster.running().any(|process| process.id == leader);
            if is_running { Ok(()) } else { Err("no leader".to_owned()) }
        })?;
        Ok(leader)
    }

    /// Waits until the policy keeps a server as a non-voter, and logs the reason.
    pub(super) fn explain_nonvoter(&mut self, timeout: PhaseTimeout, id: &str) -> Result<(), PhaseError> {
        let mut explanation = String::new();
        self.wait_for(timeout, |cluster, observation| {
            let Some(state) = &observation.state else { return Err(no_response(observation)) };
            let leader = cluster.running().find(|process| process.id == state.leader).ok_or("no leader")?;
            let reason =
                nonvoter_explanation(&leader.addresses.http, id).map_err(|error| error.to_string())?;
            explanation = with_names(&reason.ok_or("no policy keeps it a non-voter")?, state);
            Ok(())
        })?;
        let name = self.cluster.name(id);
        self.cluster.screen.log(Origin::Dev, format!("why is {name} a non-voter? {explanation}"));
        Ok(())
    }

    /// Kills the leader, and others with it, while keys are being written through the rest.
    pub(super) fn fail_over(
        &mut self,
        timeout: PhaseTimeout,
        victims: &[String],
    ) -> Result<String, PhaseError> {
        self.while_writing("during", victims, |scenario, writer| {
            scenario.new_leader(timeout, victims, writer)
        })
    }

    /// Writes keys under `name` through all servers but `except` while `action` runs.
    pub(super) fn while_writing(
        &mut self,
        name: &'static str,
        except: &[String],
        action: impl FnOnce(&mut Self, &Writer) -> Result<String, PhaseError>,
    ) -> Result<String, PhaseError> {
        let writer = Writer::start(name, self.cluster.addresses(except));
        // From here on the writer must be stopped whatever happens.
        let result = action(self, &writer);
        let written = writer.stop();
        let count = written.len();
        self.keys.extend(written);
        Ok(format!("{}; {count} keys written meanwhile", result?))
    }

    /// Kills the victims, and measures the time until a new leader is elected and a write is acknowledged.
    fn new_leader(
        &mut self,
        timeout: PhaseTimeout,
        victims: &[String],
        writer: &Writer,
    ) -> Result<String, PhaseError> {
        self.cluster.poll(WRITES_BEFORE_KILL)?;
        let mut killed_at = Instant::now();
        for id in victims {
            killed_at = self.cluster.kill(id);
        }
        writer.killed_at(killed_at);
        // Query the servers directly: autopilot's state shows the new leader slightly later.
        let mut elected = None;
        loop {
            elected = elected.or_else(|| self.cluster.new_leader().map(|name| (name, killed_at.elapsed())));
            let waiting_for = match (&elected, writer.failover_time()) {
                (Some((name, after)), Some(first)) => {
                    let (after, first) = (after.as_secs_f64(), first.as_secs_f64());
                    let text =
                        format!("{name} leads after {after:.2}s, first write acknowledged after {first:.2}s");
                    self.cluster.screen.log(Origin::Dev, text.clone());
                    return Ok(text);
                }
                (None, _) => "no new leader",
                (_, None) => "no acknowledged write",
            };
            timeout.check(|| waiting_for.to_owned())?;
            self.cluster.refresh(FAST_POLL_INTERVAL)?;
        }
    }

    /// Verifies all keys acknowledged so far on every server, while the writer continues.
    pub(super) fn verify_while_writing(
        &mut self,
        timeout: PhaseTimeout,
        writer: &Writer,
    ) -> Result<(), PhaseError> {
        let mut keys = writer.acknowledged();
        keys.extend(self.keys.clone());
        for endpoint in self.cluster.endpoints() {
            self.read_all(timeout, &endpoint, Consistency::Linearizable, &keys)?;
        }
        Ok(())
    }

    pub(super) fn read_keys(&mut self, timeout: PhaseTimeout) -> Result<String, PhaseError> {
        let endpoints = self.cluster.endpoints();
        let keys = self.keys.clone();
        for endpoint in &endpoints {
            for read in [Consistency::Linearizable, Consistency::Stale] {
                self.read_all(timeout, endpoint, read, &keys)?;
            }
        }
        Ok(format!("{} keys on each of {} servers", keys.len(), endpoints.len()))
    }

    /// A linearizable read must return every key immediately; a stale read may lag until the deadline.
    fn read_all(
        &mut self,
        timeout: PhaseTimeout,
        endpoint: &ServerEndpoint,
        read: Consistency,
        keys: &Acknowledged,
    ) -> Result<(), PhaseError> {
        let name = &endpoint.name;
        loop {
            let late = Instant::now() >= timeout.deadline;
            match find_lost_keys(&endpoint.http, read, keys) {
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
                Err(error) => timeout.check(|| format!("a {read} read of all keys from {name}: {error}"))?,
            }
            self.cluster.poll(POLL_INTERVAL)?;
        }
    }

    pub(super) fn stop(&mut self, timeout: PhaseTimeout) -> Result<String, PhaseError> {
        let count = self.cluster.endpoints().len();
        self.stop_servers(timeout, |_| true)?;
        Ok(format!("{count} servers exited with code 0"))
    }

    /// Stops the running servers that match `filter`.
    pub(super) fn stop_servers(
        &mut self,
        timeout: PhaseTimeout,
        filter: impl Fn(&str) -> bool,
    ) -> Result<(), PhaseError> {
        let failures = self.cluster.stop(filter, timeout.deadline);
        if failures.is_empty() { Ok(()) } else { Err(PhaseError::Shutdown(failures.join(", "))) }
    }
}

pub(super) fn no_response(observation: &Observation) -> String {
    observation.problem.clone().unwrap_or_else(|| "no response from the cluster".to_owned())
}

/// Checks that the cluster has a leader and exactly `expected` servers, all healthy voters. The error lists what is
/// missing.
pub(super) fn all_voters(observation: &Observation, expected: usize) -> Result<(), String> {
    let Some(state) = &observation.state else { return Err(no_response(observation)) };
    let mut missing: Vec<String> = Vec::new();
    if state.servers.len() != expected {
        missing.push(format!("{} of {expected} servers are members", state.servers.len()));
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

/// Returns the `new` servers that are voters too soon. None of them has run for longer than `uptime`.
fn early_voters(observation: &Observation, new: &[String], uptime: Duration) -> Vec<String> {
    let Some(state) = observation.state.as_ref().filter(|_| uptime < STABILIZATION) else {
        return Vec::new();
    };
    new.iter().filter(|id| state.servers.get(*id).is_some_and(|server| server.is_voter())).cloned().collect()
}

/// Returns the reason text for a non-voter in its stabilization period.
fn stabilization_reason(observation: &Observation, id: &str) -> Option<String> {
    let server = observation.state.as_ref()?.servers.get(id).filter(|server| !server.is_voter())?;
    let blocked = server.blocked_by.as_ref().filter(|blocked| blocked.code == STABILIZING)?;
    Some(blocked.sentence().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::with_fields;
    use autopilot_operator::api::Reason;
    use autopilot_operator::api::autopilot::{AutopilotState, ServerState};

    fn member(name: &str, status: &str) -> ServerState {
        with_fields!(ServerState { name: name.into(), status: status.into(), healthy: true })
    }

    fn observe(members: Vec<ServerState>) -> Observation {
        let leader = members.iter().find(|m| m.status == "leader").map_or(String::new(), |m| m.name.clone());
        let servers = members.into_iter().map(|member| (member.name.clone(), member)).collect();
        let state = with_fields!(AutopilotState { healthy: true, leader, servers });
        Observation { state: Some(state), ..Observation::default() }
    }

    #[test]
    fn promotion_is_early_only_within_stabilization_time() {
        let observation =
            observe(vec![member("n1", "leader"), member("n2", "voter"), member("n3", "non-voter")]);
        let new = ["n2", "n3", "n4"].map(str::to_owned);
        assert_eq!(early_voters(&observation, &new, STABILIZATION / 2), ["n2"]);
        assert_eq!(early_voters(&observation, &new, STABILIZATION), Vec::<String>::new());
    }

    #[test]
    fn unmet_conditions_are_described() {
        let mut waiting = member("n2", "non-voter");
        waiting.blocked_by = Some(with_fields!(Reason { code: "probation".into(), text: "2s left".into() }));
        let mut unhealthy_leader = member("n1", "leader");
        unhealthy_leader.healthy = false;
        let check = |observation: &Observation, count, expected: &str| {
            assert_eq!(all_voters(observation, count), Err(expected.to_owned()));
        };
        check(&observe(vec![member("n1", "leader")]), 2, "1 of 2 servers are members");
        check(&observe(vec![member("n1", "leader"), waiting.clone()]), 2, "n2 is not a voter yet (2s left)");
        check(
            &observe(vec![unhealthy_leader, member("n2", "voter")]),
            2,
            "n1 is not healthy (no reason given)",
        );
        check(&observe(vec![member("n1", "voter")]), 1, "there is no leader");
        let mut unhealthy = observe(vec![member("n1", "leader")]);
        unhealthy.state.as_mut().expect("a state").healthy = false;
        check(&unhealthy, 1, "autopilot reports the cluster as unhealthy");
        check(&Observation { problem: Some("n1: gone".into()), ..Observation::default() }, 1, "n1: gone");
        assert_eq!(stabilization_reason(&observe(vec![waiting.clone()]), "n2"), Some("2s left".to_owned()));
        assert_eq!(stabilization_reason(&observe(vec![member("n2", "voter")]), "n2"), None);
        waiting.blocked_by = Some(with_fields!(Reason { code: "no-contact".into(), text: "silent".into() }));
        assert_eq!(stabilization_reason(&observe(vec![waiting]), "n2"), None);
    }
}
