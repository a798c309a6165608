//! Polls the servers of `autopilot dev` for the cluster state, frequently and with short timeouts.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use autopilot::plan::DryRunPlan;
use autopilot_operator::api::RaftConfiguration;
use autopilot_operator::api::autopilot::{AutopilotState, Event, Explained, Fact, ServerState};
use autopilot_operator::duration;

use crate::cli::client::{Client, Method, Request, RequestError};

/// Request timeout. A paused server must not freeze the table for longer. Tests must also pass on a busy machine.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(if cfg!(test) { 60_000 } else { 600 });

/// Maximum number of servers queried per poll.
const QUERIES_MAX: usize = 2;

/// A server that can be queried.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ServerEndpoint {
    pub(crate) id: String,
    pub(crate) name: String,
    pub(crate) http: String,
}

/// The result of one poll.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Observation {
    /// The autopilot state from the first server that responded; `None` if none did.
    pub(crate) state: Option<AutopilotState>,
    /// Why there is no state.
    pub(crate) problem: Option<String>,
    /// Autopilot events since the last poll.
    pub(crate) events: Vec<Event>,
    /// The planned steps, if this poll fetched them.
    pub(crate) plan: Option<Vec<String>>,
}

/// Polls the cluster through any server that responds.
#[derive(Debug, Default)]
pub(crate) struct Observer {
    /// The server that responded last, which is tried first.
    preferred: Option<String>,
    /// The index of the last event fetched from each server.
    last_event: BTreeMap<String, u64>,
    /// When the plan was last fetched.
    plan_fetched_at: Option<Instant>,
}

/// Minimum interval between plan requests: the leader queries every server to compute a plan.
const PLAN_INTERVAL: Duration = Duration::from_secs(1);

/// The reason code for a server that the policy keeps as a non-voter. `explain` reports why.
pub(crate) const NONVOTER_BY_POLICY: &str = "not-wanted";

/// Most steps of a plan that are shown.
const STEPS_MAX: usize = 3;

impl Observer {
    /// Fetches the state, and the leader's events. Takes a few seconds at most.
    pub(crate) fn poll(&mut self, endpoints: &[ServerEndpoint]) -> Observation {
        let mut order: Vec<&ServerEndpoint> = endpoints.iter().collect();
        order.sort_by_key(|endpoint| Some(&endpoint.id) != self.preferred.as_ref());
        let mut problem = None;
        for endpoint in order.into_iter().take(QUERIES_MAX) {
            match state(&endpoint.http) {
                Ok(state) if state.servers.is_empty() => {
                    problem = Some("the new leader has not checked the servers yet".to_owned());
                    break;
                }
                Ok(state) => {
                    self.preferred = Some(endpoint.id.clone());
                    let leader = endpoints.iter().find(|endpoint| endpoint.id == state.leader);
                    let events = leader.map_or_else(Vec::new, |leader| self.events(leader));
                    let plan = leader.and_then(|leader| self.plan(leader, &state));
                    return Observation { state: Some(state), problem: None, events, plan };
                }
                Err(error) => {
                    problem.get_or_insert_with(|| describe_error(&endpoint.name, &error));
                }
            }
        }
        // Start the next poll with another server.
        let next = endpoints
            .iter()
            .position(|endpoint| Some(&endpoint.id) == self.preferred.as_ref())
            .map_or(0, |at| at + 1);
        self.preferred = endpoints.get(next % endpoints.len().max(1)).map(|endpoint| endpoint.id.clone());
        Observation { state: None, problem, events: Vec::new(), plan: None }
    }

    /// The next steps with names in place of ids, at most every [`PLAN_INTERVAL`].
    fn plan(&mut self, leader: &ServerEndpoint, state: &AutopilotState) -> Option<Vec<String>> {
        if self.plan_fetched_at.is_some_and(|at| at.elapsed() < PLAN_INTERVAL) {
            return None;
        }
        self.plan_fetched_at = Some(Instant::now());
        let request = Request::new(Method::Get, "/operator/autopilot/plan");
        let plan: DryRunPlan = Client::new(&leader.http, REQUEST_TIMEOUT).ok()?.json(&request).ok()?;
        Some(steps(&plan, state))
    }

    fn events(&mut self, leader: &ServerEndpoint) -> Vec<Event> {
        let last_event = self.last_event.entry(leader.id.clone()).or_insert(0);
        let request =
            Request::new(Method::Get, "/agent/autopilot/events").parameter("index", Some(*last_event));
        let response =
            Client::new(&leader.http, REQUEST_TIMEOUT).and_then(|client| client.json::<Vec<Event>>(&request));
        // Events are best effort: the table does not depend on them.
        let mut events = response.unwrap_or_default();
        events.retain(|event| event.index > *last_event);
        *last_event = events.iter().map(|event| event.index).max().unwrap_or(*last_event);
        events.sort_by_key(|event| event.index);
        events
    }
}

fn steps(plan: &DryRunPlan, state: &AutopilotState) -> Vec<String> {
    let mut lines = Vec::new();
    for step in plan.steps.iter().take(STEPS_MAX) {
        let when = match step.wait {
            Duration::ZERO => "now".to_owned(),
            wait => format!("in {}", duration::short(wait)),
        };
        lines.push(with_names(&format!("{} {when}: {}", step.planned.step, step.planned.reason), state));
    }
    if plan.steps.len() > STEPS_MAX {
        lines.push(format!("and {} more", plan.steps.len() - STEPS_MAX));
    }
    lines
}

/// A text with the names of servers in place of their ids.
pub(crate) fn with_names(text: &str, state: &AutopilotState) -> String {
    let named = state.servers.iter().filter(|(_, server)| !server.name.is_empty());
    named.fold(text.to_owned(), |text, (id, server)| text.replace(id.as_str(), &server.name))
}

/// Describes the progress of the upgrade, if there is one.
fn upgrade(state: &AutopilotState) -> Option<String> {
    let upgrade =
        state.upgrade.as_ref().filter(|upgrade| !["idle", "disabled"].contains(&&*upgrade.status))?;
    let needs = upgrade.needs.as_ref().map_or_else(String::new, |needs| format!(" ({needs})"));
    Some(with_names(&format!("upgrade to {}: {}{needs}", upgrade.target_version, upgrade.status), state))
}

/// Summarizes a request error for the headline.
fn describe_error(name: &str, error: &RequestError) -> String {
    match error {
        RequestError::NoLeader { .. } => format!("{name} has no leader"),
        // A server without a leader waits for one before it responds.
        RequestError::TimedOut { .. } => format!("{name} timed out"),
        RequestError::Unreachable { .. } => format!("{name} is unreachable"),
        other => format!("{name}: {other}"),
    }
}

fn state(http: &str) -> Result<AutopilotState, RequestError> {
    Client::new(http, REQUEST_TIMEOUT)?.json(&Request::new(Method::Get, "/operator/autopilot/state"))
}

/// Fetches the leader's Raft configuration.
///
/// # Errors
///
/// [`RequestError`] if the request fails.
pub(crate) fn members(http: &str) -> Result<RaftConfiguration, RequestError> {
    Client::new(http, REQUEST_TIMEOUT)?.json(&Request::new(Method::Get, "/operator/raft/configuration"))
}

/// Fetches autopilot's explanation of a server's removal; `None` until it considers the server dead.
///
/// # Errors
///
/// [`RequestError`] if the request fails or the server is not a member.
pub(crate) fn removal_explanation(http: &str, id: &str) -> Result<Option<String>, RequestError> {
    find_explanation(http, id, |fact| fact.topic == "removal" && fact.code != "not-dead")
}

/// Fetches the reason why the policy keeps a server as a non-voter, if it does.
///
/// # Errors
///
/// As [`removal_explanation`].
pub(crate) fn nonvoter_explanation(http: &str, id: &str) -> Result<Option<String>, RequestError> {
    find_explanation(http, id, |fact| fact.code == "no-vote")
}

fn find_explanation(
    http: &str,
    id: &str,
    predicate: impl Fn(&Fact) -> bool,
) -> Result<Option<String>, RequestError> {
    let request = Request::new(Method::Get, "/operator/autopilot/explain").parameter("server", Some(id));
    let explained: Vec<Explained> = Client::new(http, REQUEST_TIMEOUT)?.json(&request)?;
    let fact = explained.into_iter().flat_map(|server| server.facts).find(predicate);
    Ok(fact.map(|fact| fact.text))
}

/// Fetches the Raft address of the leader that a server follows; empty if it has none.
///
/// # Errors
///
/// [`RequestError`] if the request fails.
pub(crate) fn followed_leader(http: &str) -> Result<String, RequestError> {
    Client::new(http, REQUEST_TIMEOUT)?.json(&Request::new(Method::Get, "/status/leader"))
}

/// A state change to show in the timeline.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Change {
    /// The kind of autopilot event that reports the same change, if any.
    pub(crate) kind: Option<&'static str>,
    pub(crate) server: String,
    pub(crate) text: String,
}

impl Change {
    /// Whether one of these events already reports this change, with its reason.
    pub(crate) fn is_covered_by(&self, events: &[Event]) -> bool {
        events.iter().any(|event| Some(event.kind.as_str()) == self.kind && event.server == self.server)
    }
}

/// Returns the changes between two polls.
pub(crate) fn changes(before: Option<&AutopilotState>, now: &AutopilotState) -> Vec<Change> {
    let empty = AutopilotState::default();
    let before = before.unwrap_or(&empty);
    let mut out = Vec::new();
    let mut record = |kind, server: &str, text| out.push(Change { kind, server: server.to_owned(), text });
    if now.leader != before.leader {
        let text = now.servers.get(&now.leader);
        let text = text.map_or_else(
            || "there is no leader".to_owned(),
            |leader| format!("{} is the leader", leader.name),
        );
        record(None, &now.leader, text);
    }
    for (id, server) in &now.servers {
        let name = &server.name;
        let earlier = before.servers.get(id);
        match (earlier.map(ServerState::is_voter), server.is_voter()) {
            (None, true) => record(None, id, format!("{name} is a voter")),
            (None, false) => record(Some("added"), id, format!("{name} joined as a non-voter")),
            (Some(false), true) => record(Some("promoted"), id, format!("{name} was promoted to voter")),
            (Some(true), false) => record(Some("demoted"), id, format!("{name} was demoted to non-voter")),
            _ => {}
        }
        let was_blocked = earlier.and_then(|server| server.blocked_by.as_ref());
        if let Some(blocked) = &server.blocked_by
            && blocked.code != NONVOTER_BY_POLICY
            && was_blocked.is_none_or(|was| was.code != blocked.code)
        {
            record(None, id, format!("{name} is not promoted yet: {}", blocked.sentence()));
        }
    }
    for (id, server) in &before.servers {
        if !now.servers.contains_key(id) {
            record(Some("removed"), id, format!("{} is no longer a member", server.name));
        }
    }
    if let Some(text) = upgrade(now).filter(|text| upgrade(before).as_ref() != Some(text)) {
        record(None, "", text);
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::fake_server::FakeServer;
    use crate::tests::with_fields;
    use autopilot_operator::api::Reason;
    use autopilot_operator::api::autopilot::Upgrade;

    fn server(name: &str, status: &str) -> ServerState {
        with_fields!(ServerState {
            id: format!("id-{name}"),
            name: name.to_owned(),
            status: status.to_owned(),
            healthy: true
        })
    }

    fn cluster(servers: &[&ServerState]) -> AutopilotState {
        with_fields!(AutopilotState {
            leader: servers.iter().find(|s| s.status == "leader").map_or_else(String::new, |s| s.id.clone()),
            servers: servers.iter().map(|server| (server.id.clone(), (*server).clone())).collect()
        })
    }

    fn check<const B: usize, const N: usize>(
        before: [&ServerState; B],
        now: [&ServerState; N],
        expected: &[&str],
    ) {
        let observed = changes(Some(&cluster(&before)), &cluster(&now));
        assert_eq!(observed.iter().map(|change| change.text.as_str()).collect::<Vec<_>>(), expected);
    }

    #[test]
    fn changes_are_reported_once() {
        let (leader, voter) = (server("n1", "leader"), server("n2", "voter"));
        let mut waiting = server("n3", "non-voter");
        waiting.blocked_by =
            Some(with_fields!(Reason { code: "probation".into(), text: "probation, 2s left".into() }));
        let mut still_waiting = waiting.clone();
        still_waiting.blocked_by =
            Some(with_fields!(Reason { code: "probation".into(), text: "probation, 1s left".into() }));

        check([&leader], [&leader, &voter], &["n2 is a voter"]);
        check(
            [&leader],
            [&leader, &waiting],
            &["n3 joined as a non-voter", "n3 is not promoted yet: probation, 2s left"],
        );
        check([&leader, &waiting], [&leader, &still_waiting], &[]);
        check([&leader, &waiting], [&leader, &server("n3", "voter")], &["n3 was promoted to voter"]);
        check(
            [&leader, &voter],
            [&server("n2", "leader")],
            &["n2 is the leader", "n1 is no longer a member"],
        );
        check([&leader], [&voter], &["there is no leader", "n2 is a voter", "n1 is no longer a member"]);
    }

    #[test]
    fn upgrade_progress_is_reported_on_change() {
        let at = |status: &str, needs: Option<&str>| {
            let (status, needs) = (status.to_owned(), needs.map(str::to_owned));
            let upgrade = with_fields!(Upgrade { status, needs, target_version: "2.0".to_owned() });
            with_fields!(AutopilotState { upgrade: Some(upgrade), ..cluster(&[&server("n1", "leader")]) })
        };
        let (idle, promoting) = (at("idle", None), at("promoting", None));
        let waiting = at("await-new-servers", Some("id-n1 may restart"));
        for (before, now, expected) in [
            (&idle, &promoting, Some("upgrade to 2.0: promoting")),
            (&promoting, &promoting, None),
            (&promoting, &waiting, Some("upgrade to 2.0: await-new-servers (n1 may restart)")),
            (&waiting, &idle, None),
        ] {
            let changes = changes(Some(before), now);
            assert_eq!(changes.first().map(|change| change.text.as_str()), expected);
        }
    }

    #[test]
    fn autopilot_event_supersedes_matching_change() {
        let (waiting, voter) = (server("n1", "non-voter"), server("n1", "voter"));
        let observed = changes(Some(&cluster(&[&waiting])), &cluster(&[&voter]));
        let event =
            |kind: &str, server: &str| with_fields!(Event { kind: kind.into(), server: server.into() });
        assert!(observed[0].is_covered_by(&[event("removed", "id-n1"), event("promoted", "id-n1")]));
        assert!(!observed[0].is_covered_by(&[event("promoted", "id-n2"), event("removed", "id-n1")]));
        let elected = changes(None, &cluster(&[&server("n1", "leader")]));
        assert!(elected.iter().all(|change| !change.is_covered_by(&[event("", "id-n1")])));
    }

    fn endpoint(name: &str, http: String) -> ServerEndpoint {
        ServerEndpoint { id: format!("id-{name}"), name: name.to_owned(), http }
    }

    #[test]
    fn poll_skips_dead_server_and_deduplicates_events() {
        let unreachable = endpoint("n0", autopilot_node::internals::support::unused_address().to_string());
        let fake = FakeServer::start(|request| match request.target.as_str() {
            "/v1/operator/autopilot/state" => {
                (200, r#"{"Leader":"id-n1","Servers":{"id-n1":{"ID":"id-n1","Name":"n1"}}}"#.into())
            }
            _ => (
                200,
                r#"[{"Index":1,"Kind":"promoted","Server":"id-n1","Text":"a"},{"Index":2,"Text":"b"}]"#
                    .into(),
            ),
        });
        let endpoints = [unreachable, endpoint("n1", fake.address())];
        let mut observer = Observer::default();
        let first = observer.poll(&endpoints);
        assert_eq!(first.state.expect("the second server responds").leader, "id-n1");
        assert_eq!(first.events.iter().map(|event| event.index).collect::<Vec<_>>(), [1, 2]);
        assert_eq!(observer.poll(&endpoints).events, []);
        assert_eq!(observer.preferred.as_deref(), Some("id-n1"));
    }

    #[test]
    fn plan_shows_server_names_and_delays() {
        let builder = autopilot::testing::Situation::new("id-n1").voter("id-n2").voter("id-n3");
        let mut inputs = builder.failed("id-n3").inputs;
        inputs.config = Some(autopilot::Config::reference());
        let plan = DryRunPlan::compute(&inputs, &autopilot::StablePromoter);
        let members = [server("n1", "leader"), server("n2", "voter"), server("n3", "voter")];
        let lines = steps(&plan, &cluster(&members.each_ref()));
        assert!(!lines.is_empty() && lines.iter().all(|line| !line.contains("id-")), "{lines:?}");
        assert!(lines.iter().all(|line| line.contains("now: ") || line.contains(" in ")), "{lines:?}");
    }

    #[test]
    fn failed_poll_reports_the_reason() {
        let fake = FakeServer::start(|_| (500, "No cluster leader".into()));
        let endpoints = [endpoint("n1", fake.address())];
        let observation = Observer::default().poll(&endpoints);
        assert_eq!(observation.state, None);
        assert_eq!(observation.problem.as_deref(), Some("n1 has no leader"));
        assert_eq!(Observer::default().poll(&[]), Observation::default());
    }
}
