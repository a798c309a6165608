//! Unit tests of the core, on a single-threaded cluster with instant message delivery and controllable disks.
//! The simulator covers more.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use raft_types::{Configuration, ConfigurationChange, Incarnation, LogIndex, Server, ServerId, Term, Time};

use super::*;

mod admission;
mod apply_stall;
mod clock_rewind;
mod cluster_id;
mod commit_stall;
mod compaction;
mod election;
mod following;
mod forks;
mod history;
mod incarnation;
mod leading;
mod leases;
mod log_limits;
mod membership;
mod progress;
mod promotion;
mod replication;
mod restore;
mod rollback;
pub(super) mod scripted;
mod startup;
mod storage_failure;
mod transfer;
mod voting;

struct Cluster {
    now: Time,
    cores: BTreeMap<ServerId, RaftCore>,
    /// Servers whose writes do not complete. The writes are collected in `writes`.
    disk_stalled: Vec<ServerId>,
    /// Servers whose state machine applies nothing.
    apply_stalled: Vec<ServerId>,
    /// Hold back `InstallSnapshot` requests instead of delivering them.
    hold_snapshots: bool,
    /// Hold back `TimeoutNow` requests instead of delivering them.
    hold_timeout_now: bool,
    /// The sequence numbers of the held requests.
    held_requests: Vec<Sequence>,
    /// Servers that are partitioned from all others.
    isolated: Vec<ServerId>,
    /// Servers whose requests are lost if they carry entries.
    small_mtu: Vec<ServerId>,
    writes: Vec<(ServerId, WriteId)>,
    queue: VecDeque<(ServerId, Input)>,
    /// The sender, sequence number and receiver of each request that awaits a response.
    replies: BTreeMap<ReplyToken, (ServerId, Sequence, ServerId)>,
    outcomes: BTreeMap<RequestId, Outcome>,
    /// The next request id or reply token.
    next: u64,
    /// Reused, as by a driver.
    effects: Vec<Effect>,
    /// The number of allocations that the cores have made.
    allocations: u64,
}

impl Cluster {
    /// Bootstraps a cluster of `voters`. The `others` run too, but are not members.
    fn new(voters: &[&str], others: &[&str]) -> Self {
        let mut cores = BTreeMap::new();
        for (seed, id) in voters.iter().chain(others).enumerate() {
            let me = Peer::new(*id, format!("{id}:1"));
            let core = RaftCore::restore(
                me,
                &Config::default(),
                seed as u64,
                Time::ZERO,
                Persisted::default(),
                &mut Vec::new(),
            );
            cores.insert(ServerId::from(*id), core.expect("an empty disk"));
        }
        let mut cluster = Self {
            now: Time::ZERO,
            cores,
            disk_stalled: Vec::new(),
            apply_stalled: Vec::new(),
            hold_snapshots: false,
            hold_timeout_now: false,
            held_requests: Vec::new(),
            isolated: Vec::new(),
            small_mtu: Vec::new(),
            writes: Vec::new(),
            queue: VecDeque::new(),
            replies: BTreeMap::new(),
            outcomes: BTreeMap::new(),
            next: 1,
            effects: Vec::new(),
            allocations: 0,
        };
        let servers = voters.iter().map(|id| Server::voter(*id, format!("{id}:1"))).collect();
        let configuration = Configuration::new(servers);
        let request = cluster.request(voters[0], |request| Input::Bootstrap { request, configuration });
        assert_eq!(cluster.outcomes[&request], Outcome::Bootstrapped);
        cluster
    }

    fn request(&mut self, at: &str, input: impl FnOnce(RequestId) -> Input) -> RequestId {
        let request = RequestId(self.next);
        self.next += 1;
        self.queue.push_back((at.into(), input(request)));
        self.run();
        request
    }

    fn propose(&mut self, at: &str) -> RequestId {
        self.request(at, |request| Input::Propose {
            request,
            commands: vec![(Bytes::from_static(b"x"), Bytes::new())],
        })
    }

    fn change(&mut self, at: &str, change: ConfigurationChange) -> RequestId {
        self.request(at, |request| Input::Change { request, change, expected: None })
    }

    fn run(&mut self) {
        while let Some((id, input)) = self.queue.pop_front() {
            let mut effects = std::mem::take(&mut self.effects);
            let core = self.cores.get_mut(&id).expect("a server");
            self.allocations += count_allocations(|| core.step(self.now, input, &mut effects));
            for effect in effects.drain(..) {
                self.perform(&id, effect);
            }
            self.effects = effects;
        }
    }

    fn perform(&mut self, id: &ServerId, effect: Effect) {
        match effect {
            Effect::Persist(write) if self.disk_stalled.contains(id) => {
                self.writes.push((id.clone(), write.id));
            }
            Effect::Persist(write) => {
                self.queue.push_back((id.clone(), Input::Persisted { through: write.id }));
            }
            Effect::Send { request: Request::InstallSnapshot { .. }, sequence, .. }
                if self.hold_snapshots =>
            {
                self.held_requests.push(sequence);
            }
            Effect::Send { request: Request::TimeoutNow { .. }, sequence, .. } if self.hold_timeout_now => {
                self.held_requests.push(sequence);
            }
            Effect::Send { to, sequence, request, regard: expected_peer } => {
                let partitioned = self.isolated.contains(id) || self.isolated.contains(&to.id);
                let has_entries = matches!(&request, Request::Append { entries, .. } if !entries.is_empty());
                if partitioned
                    || (has_entries && self.small_mtu.contains(id))
                    || !self.cores.contains_key(&to.id)
                {
                    self.queue.push_back((id.clone(), Input::SendFailed { to: to.id, sequence }));
                    return;
                }
                let reply = ReplyToken(self.next);
                self.next += 1;
                self.replies.insert(reply, (id.clone(), sequence, to.id.clone()));
                let from = Peer::new(id.as_str(), format!("{id}:1"));
                self.queue.push_back((to.id, Input::request(from, request, reply, Some(expected_peer))));
            }
            Effect::Respond { reply, response } => {
                let (to, sequence, from) = self.replies.remove(&reply).expect("one reply per request");
                self.queue.push_back((to, Input::Response { from, sequence, response }));
            }
            Effect::Ignore { reply } => {
                let (to, sequence, from) = self.replies.remove(&reply).expect("one reply per request");
                self.queue.push_back((to, Input::SendFailed { to: from, sequence }));
            }
            Effect::Commit { .. } if self.apply_stalled.contains(id) => {}
            Effect::Commit { through } => {
                self.queue.push_back((id.clone(), Input::Applied { index: through }));
            }
            Effect::Restore { meta } => {
                self.queue.push_back((id.clone(), Input::Applied { index: meta.last.index }));
            }
            Effect::Resolve { request, outcome } => {
                assert!(self.outcomes.insert(request, outcome).is_none(), "request resolved twice");
            }
            Effect::Abandon { .. } | Effect::Notify(_) => {}
        }
    }

    fn advance(&mut self, millis: u64) {
        for _ in 0..millis / 10 {
            self.now = self.now + Duration::from_millis(10);
            let ids: Vec<ServerId> = self.cores.keys().cloned().collect();
            for id in ids {
                self.queue.push_back((id, Input::Tick));
            }
            self.run();
        }
    }

    fn leader(&self) -> String {
        let newest = self.cores.values().filter(|c| c.role() == Role::Leader).max_by_key(|c| c.term());
        newest.expect("a leader").me().id.to_string()
    }

    fn core(&self, id: &str) -> &RaftCore {
        &self.cores[&ServerId::from(id)]
    }
}

fn voter(id: &str) -> ConfigurationChange {
    ConfigurationChange::AddVoter { id: id.into(), address: format!("{id}:1").as_str().into() }
}

fn remove(id: &str) -> ConfigurationChange {
    ConfigurationChange::RemoveServer { id: id.into() }
}

fn voters(cluster: &Cluster, at: &str) -> Vec<String> {
    cluster.core(at).configuration().voters().map(|server| server.id.to_string()).collect()
}

/// Three voters and two caught-up non-voters.
fn with_two_nonvoters() -> Cluster {
    let mut cluster = Cluster::new(&["a", "b", "c"], &["d", "e"]);
    cluster.advance(200);
    for id in ["d", "e"] {
        cluster.change(
            "a",
            ConfigurationChange::AddNonvoter { id: id.into(), address: format!("{id}:1").as_str().into() },
        );
    }
    cluster
}

fn with_leases() -> Cluster {
    let mut cluster = Cluster::new(&["a", "b", "c"], &[]);
    for core in cluster.cores.values_mut() {
        core.config.lease_reads = true;
        core.lease.promise = promise_of(&core.config);
    }
    cluster.advance(200);
    cluster
}

fn lease(cluster: &mut Cluster, at: &str) -> Option<Outcome> {
    let request = cluster.request(at, |request| Input::LeaseRead { request });
    cluster.outcomes.get(&request).cloned()
}

/// Takes a snapshot on `a` at its commit index, and returns that index.
fn take_snapshot(cluster: &mut Cluster) -> LogIndex {
    let (index, configuration) = cluster.core("a").configuration_at(cluster.core("a").commit_index());
    let meta = SnapshotMeta {
        last: EntryId { term: cluster.core("a").term(), index: cluster.core("a").commit_index() },
        configuration: configuration.clone(),
        configuration_index: index,
        size: 0,
        annex: Default::default(),
    };
    cluster.queue.push_back(("a".into(), Input::SnapshotTaken { meta: meta.clone() }));
    cluster.run();
    meta.last.index
}

#[cfg(not(all(windows, target_env = "gnu")))]
fn count_allocations(work: impl FnOnce()) -> u64 {
    allocation_counter::measure(work).count_total
}

/// The counter does not work with MinGW, where its tests are left out.
#[cfg(all(windows, target_env = "gnu"))]
fn count_allocations(work: impl FnOnce()) -> u64 {
    work();
    0
}
