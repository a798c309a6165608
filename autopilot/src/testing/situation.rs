//! A cluster fixture that builds the inputs of a round.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use raft_types::{Configuration, EntryId, LogIndex, Server, ServerId, Suffrage, Term, Time};

use crate::core::{Evidence, Inputs, KnownServers, Mode, Round};
use crate::model::{
    Actor, Capabilities, ClusterView, Config, History, KnownServer, LatencyStats, MemberReport, NodeStatus,
    OverrideRequest, Overrides, ServerHistory, ServerStats, State,
};
use crate::promoter::{Promoter, PromoterInput};

/// The inputs of a round, starting from a leader that has led for an hour. Servers are alive, up to date and
/// healthy for an hour by default, and the Raft engine can do all that `raft::Raft` can. Everything can be changed
/// through [`Situation::inputs`].
#[derive(Clone, Debug)]
pub struct Situation {
    /// The inputs built so far.
    pub inputs: Inputs,
}

const TERM: Term = Term(3);
const LAST: EntryId = EntryId::new(3, 1_000);
const HOUR: Duration = Duration::from_secs(3_600);
/// The placeholder reason of drains and cordons.
const OVERRIDE_REASON: &str = "told to";

impl Situation {
    /// Creates a cluster with one voter, which is the leader.
    #[must_use]
    pub fn new(leader: &str) -> Self {
        let now = Time::ZERO + HOUR * 2;
        let view = ClusterView {
            id: leader.into(),
            term: TERM,
            leader: Some(leader.into()),
            is_leader: true,
            ready: true,
            configuration: Configuration::default(),
            configuration_index: LogIndex(900),
            configuration_committed: true,
            last: LAST,
            stats: BTreeMap::new(),
            installing: BTreeSet::new(),
        };
        let inputs = Inputs {
            now,
            term: TERM,
            config: Some(Config::default()),
            capabilities: Capabilities { atomic: true, ..Capabilities::default() },
            view,
            known: KnownServers::default(),
            fetched: None,
            stats_age_max: Duration::from_secs(6),
            mode: Mode::Reconcile,
            next_reconcile: None,
            reconciliation_enabled: true,
            cool_downs: Vec::new(),
            overrides: Overrides::default(),
            overrides_load_error: None,
            witnesses: BTreeMap::new(),
            unresponsive_promoter: None,
            history: History { first_state_at: Some(now - HOUR), ..History::default() },
            evidence: Evidence::default(),
        };
        Self { inputs }.voter(leader)
    }

    /// Like [`Situation::new`], with the rules of hashicorp/raft-autopilot ([`Config::reference`]).
    #[must_use]
    pub fn plain(leader: &str) -> Self {
        Self::new(leader).config(|config| *config = Config::reference())
    }

    /// Adds a voter.
    #[must_use]
    pub fn voter(self, id: &str) -> Self {
        self.member(id, Suffrage::Voter)
    }

    /// Adds a non-voter.
    #[must_use]
    pub fn nonvoter(self, id: &str) -> Self {
        self.member(id, Suffrage::Nonvoter)
    }

    /// Adds a member with this suffrage.
    #[must_use]
    pub fn member(mut self, id: &str, suffrage: Suffrage) -> Self {
        let view = &mut self.inputs.view;
        let id = ServerId::from(id);
        let address = raft_types::ServerAddress::from(format!("{id}.test:8300"));
        let mut servers = view.configuration.servers().to_vec();
        servers.push(Server { suffrage, ..Server::voter(id.clone(), address.clone()) });
        view.configuration = Configuration::new(servers);
        let stats = ServerStats {
            last_contact: Some(Duration::from_millis(10)),
            last_term: LAST.term,
            last_index: LAST.index,
        };
        view.stats.insert(id.clone(), stats);
        let since = self.inputs.now - HOUR;
        let history = ServerHistory {
            healthy: true,
            proven: true,
            since,
            stats,
            stats_at: Some(since),
            ..ServerHistory::default()
        };
        self.inputs.history.servers.insert(id.clone(), history);
        self.inputs.known.servers.insert(id.clone(), KnownServer::alive(id, address));
        self
    }

    /// Sets the status that the application reports for the server.
    #[must_use]
    pub fn status(mut self, id: &str, status: NodeStatus) -> Self {
        if let Some(server) = self.inputs.known.servers.get_mut(&ServerId::from(id)) {
            server.node_status = status;
        }
        self
    }

    /// Marks the server as down, both in the application and by a last contact of one minute ago.
    #[must_use]
    pub fn failed(mut self, id: &str) -> Self {
        self.mark_unresponsive(id);
        self.status(id, NodeStatus::Failed)
    }

    /// Makes the server stale and out of contact.
    #[must_use]
    pub fn stale(mut self, id: &str) -> Self {
        self.mark_unresponsive(id);
        self.inputs.known.servers.remove(&ServerId::from(id));
        self
    }

    /// Brings a failed or stale member back. It has only just become healthy.
    #[must_use]
    pub fn recovered(mut self, id: &str) -> Self {
        let server = ServerId::from(id);
        let now = self.inputs.now;
        if let Some(member) = self.inputs.view.configuration.server(&server) {
            let alive = KnownServer::alive(server.clone(), member.address.clone());
            self.inputs.known.servers.entry(server.clone()).or_insert(alive);
        }
        if let Some(stats) = self.inputs.view.stats.get_mut(&server) {
            stats.last_contact = Some(Duration::from_millis(10));
        }
        if let Some(history) = self.inputs.history.servers.get_mut(&server) {
            history.healthy = true;
            history.since = now;
            history.credit = Duration::ZERO;
            history.samples = 0;
        }
        self.status(id, NodeStatus::Alive)
    }

    /// Sets a metadata entry of the server.
    #[must_use]
    pub fn meta(mut self, id: &str, key: &str, value: &str) -> Self {
        if let Some(server) = self.inputs.known.servers.get_mut(&ServerId::from(id)) {
            Arc::make_mut(&mut server.meta).insert(key.to_owned(), value.to_owned());
        }
        self
    }

    /// The member has given this report for a minute. A link on which it has no round trip is broken.
    #[must_use]
    pub fn report(mut self, id: &str, report: MemberReport) -> Self {
        let id = ServerId::from(id);
        let now = self.inputs.now;
        let is_unready = report.not_ready.is_some() || report.low_disk_space.is_some();
        if let Some(history) = self.inputs.history.servers.get_mut(&id).filter(|_| is_unready) {
            history.healthy = false;
            history.since = now - Duration::from_secs(60);
        }
        let evidence = &mut self.inputs.evidence;
        evidence.broken_links.retain(|(from, _)| *from != id);
        let failed = report.round_trips.iter().filter(|(_, time)| time.is_none());
        evidence.broken_links.extend(failed.map(|(to, _)| (id.clone(), to.clone())));
        evidence.reports.insert(id, report);
        self
    }

    /// Edits what the leader has measured of the server, for example to make it an outlier.
    #[must_use]
    pub fn measured(mut self, id: &str, change: impl FnOnce(&mut LatencyStats)) -> Self {
        change(self.inputs.evidence.latencies.entry(id.into()).or_default());
        self
    }

    /// Sets how long the server has been healthy.
    #[must_use]
    pub fn healthy_for(mut self, id: &str, healthy_for: Duration) -> Self {
        let since = self.inputs.now - healthy_for;
        if let Some(history) = self.inputs.history.servers.get_mut(&ServerId::from(id)) {
            history.since = since;
        }
        self
    }

    /// Drains the server, with a placeholder actor and reason.
    #[must_use]
    pub fn drained(mut self, id: &str) -> Self {
        self.apply_override(OverrideRequest::Drain { server: id.into(), why: String::from(OVERRIDE_REASON) });
        self
    }

    /// Cordons the server, with a placeholder actor and reason.
    #[must_use]
    pub fn cordoned(mut self, id: &str) -> Self {
        self.apply_override(OverrideRequest::Cordon {
            server: id.into(),
            why: String::from(OVERRIDE_REASON),
        });
        self
    }

    /// Applies an operator override on behalf of a placeholder operator named "somebody".
    ///
    /// # Panics
    /// If the override is rejected.
    pub fn apply_override(&mut self, request: OverrideRequest) {
        let now = self.inputs.now;
        let result = self.inputs.overrides.apply(request, &Actor::named("somebody"), now);
        result.expect("the override is valid");
    }

    /// Edits the autopilot configuration.
    #[must_use]
    pub fn config(mut self, change: impl FnOnce(&mut Config)) -> Self {
        change(self.inputs.config.get_or_insert_default());
        self
    }

    /// Edits the inputs directly.
    #[must_use]
    pub fn with(mut self, change: impl FnOnce(&mut Inputs)) -> Self {
        change(&mut self.inputs);
        self
    }

    /// Runs the round.
    #[must_use]
    pub fn round(&self, promoter: &dyn Promoter) -> Round {
        Round::decide(&self.inputs, promoter)
    }

    /// Runs the round and returns its state.
    #[must_use]
    pub fn state(&self, promoter: &dyn Promoter) -> State {
        self.round(promoter).state
    }

    /// Calls `inspect` with the input that the promoter would receive.
    pub fn ask<T>(&self, promoter: &dyn Promoter, inspect: impl FnOnce(&PromoterInput<'_>) -> T) -> T {
        let state = Round::promoter_view(&self.inputs, promoter);
        let config = self.inputs.config.clone().unwrap_or_default();
        inspect(&self.inputs.promoter_input(&config, &state))
    }

    fn mark_unresponsive(&mut self, id: &str) {
        let id = ServerId::from(id);
        let now = self.inputs.now;
        let last_contact = Some(Duration::from_secs(60));
        if let Some(stats) = self.inputs.view.stats.get_mut(&id) {
            stats.last_contact = last_contact;
        }
        if let Some(history) = self.inputs.history.servers.get_mut(&id) {
            history.healthy = false;
            history.since = now - Duration::from_secs(60);
        }
    }
}
