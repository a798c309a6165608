//! A simulated cluster with a clock. It runs rounds of autopilot's control loop, and applies the steps that they plan.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use autopilot::core::{Mode, Performed, Round, RoundBuffers};
use autopilot::internals::{Gathered, Run};
use autopilot::membership::Configuration;
use autopilot::overrides::Actor;
use autopilot::plan::Decision;
use autopilot::testing::Situation;
use autopilot::{
    Capabilities, ClusterView, Config, KnownServer, NodeStatus, Overrides, Server, ServerId, Step, Time,
};
use promoter_plugins::Policies;

const ROUND_INTERVAL: Duration = Duration::from_secs(2);
/// The cluster has five minutes to converge, and no change may happen in the last minute.
pub(crate) const CONVERGENCE_ROUNDS: usize = 150;
const QUIET_ROUNDS: usize = 30;

pub(crate) struct SimCluster {
    pub(crate) policies: Policies,
    /// Autopilot's state between rounds.
    pub(crate) run: Run,
    pub(crate) now: Time,
    /// Raft's state as the leader sees it.
    pub(crate) view: ClusterView,
    /// The servers that the application reports to autopilot, with their liveness and metadata.
    pub(crate) known: BTreeMap<ServerId, KnownServer>,
    /// Every server that was ever known, including removed ones.
    pub(crate) all_servers: BTreeMap<ServerId, KnownServer>,
    pub(crate) capabilities: Capabilities,
    /// The servers that were healthy in the last round.
    pub(crate) healthy: BTreeSet<ServerId>,
    /// The state details and the decisions of each round since the scenario's last event.
    pub(crate) reported: Vec<(BTreeMap<String, String>, Vec<Decision>)>,
    buffers: RoundBuffers,
    /// The phase of the upgrade, if any.
    pub(crate) status: Option<String>,
}

impl SimCluster {
    /// Each of `servers` is a line of a scenario script: a name, a role, and `key=value` tags.
    pub(crate) fn new(policies: Policies, servers: &[&str]) -> Self {
        let role = |line: &&&str, role: &str| line.split_whitespace().nth(1) == Some(role);
        let leader = servers.iter().find(|line| role(line, "leader")).expect("the scenario has a leader");
        let id = |line: &str| line.split_whitespace().next().expect("a name").to_owned();
        let mut situation = Situation::new(&id(leader));
        for line in servers {
            situation = match line.split_whitespace().nth(1) {
                Some("voter") => situation.voter(&id(line)),
                Some("standby") => situation.nonvoter(&id(line)),
                _ => situation,
            };
        }
        let inputs = situation.inputs;
        let mut run = Run::new(inputs.term, inputs.now, ROUND_INTERVAL, ROUND_INTERVAL);
        run.history = inputs.history;
        let (known, all_servers) = (inputs.known.servers, BTreeMap::new());
        let (now, view) = (inputs.now, inputs.view);
        let mut cluster = Self {
            policies,
            run,
            now,
            view,
            known,
            all_servers,
            capabilities: Capabilities::default(),
            healthy: BTreeSet::new(),
            reported: Vec::new(),
            buffers: RoundBuffers::default(),
            status: None,
        };
        servers.iter().for_each(|line| cluster.set_tags(&id(line).as_str().into(), line));
        cluster.all_servers = cluster.known.clone();
        cluster
    }

    /// Sets a server's version and metadata from the `key=value` words of the line.
    pub(crate) fn set_tags(&mut self, id: &ServerId, line: &str) {
        let server = self.known.get_mut(id).expect("a known server");
        for (key, value) in line.split_whitespace().filter_map(|word| word.split_once('=')) {
            match key {
                "version" => server.version = value.into(),
                _ => drop(Arc::make_mut(&mut server.meta).insert(key.to_owned(), value.to_owned())),
            }
        }
    }

    /// Runs one round, and returns whether it took a step.
    pub(crate) fn round(&mut self) -> bool {
        self.now = self.now + ROUND_INTERVAL;
        let known = self.known.values().cloned().collect();
        self.run.record_responses(self.now, Some(Some(Config::default())), Ok(known));
        let gathered = Gathered {
            view: self.view.clone(),
            capabilities: self.capabilities,
            fetched: None,
            witnesses: BTreeMap::new(),
            overrides: Overrides::default(),
            reconciliation_enabled: true,
        };
        let inputs = self.run.observe(self.now, Mode::Reconcile, gathered);
        let mut round = Round::decide_in(&mut self.buffers, &inputs, &self.policies);
        self.run.decided(&mut round);
        self.status = round.state.details.get("upgrade.status").cloned();
        let healthy = round.state.servers.values().filter(|server| server.health.healthy);
        self.healthy = healthy.map(|server| server.id.clone()).collect();
        self.reported.push((std::mem::take(&mut round.state.details), round.plan.decisions));
        self.buffers = RoundBuffers { state: round.state, history: inputs.history };
        let Some(planned) = round.plan.step else { return false };
        let (at, term, by, why) = (self.now, self.view.term, &Actor::AUTOPILOT, &planned.reason);
        let performed = Performed { at, term, by, why, index: None, incarnation: None };
        self.run.performed(&planned.step, &performed);
        match &planned.step {
            Step::Transfer { id } => self.set_leader(id.clone()),
            step => {
                // A target of one voter implies a tolerance of zero.
                let min_tolerance = usize::from(self.policies.target != Some(1));
                let before = self.tolerance();
                self.view.configuration = step.apply(&self.view.configuration).expect("a valid change");
                assert!(
                    self.tolerance() >= before.min(min_tolerance),
                    "{step} drops the failure tolerance to zero: {:#?}",
                    self.messages()
                );
                self.known.retain(|id, server| {
                    server.node_status == NodeStatus::Alive || self.view.configuration.server(id).is_some()
                });
            }
        }
        true
    }

    /// What was reported, as text.
    pub(crate) fn messages(&self) -> BTreeSet<String> {
        let details = self.reported.iter().flat_map(|(details, _)| details.values().cloned());
        let decisions = self.reported.iter().flat_map(|(_, decisions)| decisions);
        details.chain(decisions.map(|decision| decision.reason.to_string())).collect()
    }

    /// How many voters may fail, as far as autopilot knows.
    pub(crate) fn tolerance(&self) -> usize {
        let voters: Vec<&Server> = self.view.configuration.voters().collect();
        let up = voters.iter().filter(|voter| self.healthy.contains(&voter.id)).count();
        up.saturating_sub(voters.len() / 2 + 1)
    }

    pub(crate) fn set_leader(&mut self, id: ServerId) {
        self.view.id = id.clone();
        self.view.leader = Some(id);
    }

    pub(crate) fn voters(&self) -> Vec<&str> {
        let mut voters: Vec<&str> =
            self.view.configuration.voters().map(|server| server.id.as_str()).collect();
        voters.sort_unstable();
        voters
    }

    pub(crate) fn set_last_contact(&mut self, id: &ServerId, last_contact: Duration) {
        let mut stats = self.view.stats[&self.view.id];
        stats.last_contact = Some(last_contact);
        self.view.stats.insert(id.clone(), stats);
    }

    pub(crate) fn fail(&mut self, id: &ServerId) {
        self.known.get_mut(id).expect("a known server").node_status = NodeStatus::Failed;
        self.set_last_contact(id, Duration::from_secs(3_600));
        if self.view.id == *id {
            let alive = |server: &&Server| self.known[&server.id].node_status == NodeStatus::Alive;
            let next =
                self.view.configuration.voters().find(alive).expect("a live voter can lead").id.clone();
            self.set_leader(next);
        }
    }

    /// Starts or restarts a server with the `key=value` tags of `line`. If it is not a member, it joins as a non-voter.
    pub(crate) fn start_server(&mut self, id: &ServerId, line: &str) {
        let address = format!("{id}.test:8300");
        let before = self.all_servers.get(id).cloned();
        let server = before.unwrap_or_else(|| KnownServer::alive(id.clone(), address.as_str()));
        self.known.insert(id.clone(), KnownServer { node_status: NodeStatus::Alive, ..server });
        self.set_tags(id, line);
        self.all_servers.insert(id.clone(), self.known[id].clone());
        self.set_last_contact(id, Duration::from_millis(10));
        if self.view.configuration.server(id).is_none() {
            let mut servers = self.view.configuration.servers().to_vec();
            servers.push(Server::nonvoter(id.clone(), address.as_str()));
            self.view.configuration = Configuration::new(servers);
            self.run.history.readmitted(id);
        }
    }

    pub(crate) fn run_until_converged(&mut self, location: &str) {
        let (mut round, mut last) = (0, 0);
        while round < CONVERGENCE_ROUNDS {
            if self.round() {
                last = round;
            }
            // The longer the cluster has been quiet, the more rounds are skipped, but never the last one.
            let limits = [round - last, (CONVERGENCE_ROUNDS - round).saturating_sub(2)];
            let skipped = limits.into_iter().fold(super::SKIPPED_ROUNDS_MAX, usize::min);
            for _ in 0..skipped {
                self.now = self.now + ROUND_INTERVAL;
                self.run.history.last_state_at = Some(self.now);
            }
            round += 1 + skipped;
        }
        assert!(
            last < CONVERGENCE_ROUNDS - QUIET_ROUNDS,
            "{location}: did not converge: {:#?}",
            self.messages()
        );
    }
}
