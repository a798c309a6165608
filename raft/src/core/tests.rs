//! Unit tests of the core, on a single-threaded cluster with instant message delivery and controllable disks.
//! The simulator covers more.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use raft_types::{Configuration, ConfigurationChange, Incarnation, LogIndex, Server, ServerId, Term, Time};
use rand::RngExt;

use super::*;

mod apply_stall;
mod clock_rewind;
mod cluster_id;
mod compaction;
mod leases;
mod promotion;
mod replication;
mod rollback;
mod transfer;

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
    writes: Vec<(ServerId, WriteId)>,
    queue: VecDeque<(ServerId, Input)>,
    replies: BTreeMap<ReplyToken, (ServerId, Sequence, ServerId)>,
    outcomes: BTreeMap<RequestId, Outcome>,
    next: u64,
}

impl Cluster {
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
            writes: Vec::new(),
            queue: VecDeque::new(),
            replies: BTreeMap::new(),
            outcomes: BTreeMap::new(),
            next: 1,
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
            let mut effects = Vec::new();
            self.cores.get_mut(&id).expect("a server").step(self.now, input, &mut effects);
            for effect in effects {
                self.perform(&id, effect);
            }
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
                if partitioned || !self.cores.contains_key(&to.id) {
                    self.queue.push_back((id.clone(), Input::SendFailed { to: to.id, sequence }));
                    return;
                }
                let reply = ReplyToken(self.next);
                self.next += 1;
                self.replies.insert(reply, (id.clone(), sequence, to.id.clone()));
                let from = Peer::new(id.as_str(), format!("{id}:1"));
                self.queue
                    .push_back((to.id, Input::Request { from, request, reply, regard: Some(expected_peer) }));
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

#[test]
fn bootstrapped_server_is_elected_and_commits() {
    let mut cluster = Cluster::new(&["a", "b", "c"], &[]);
    cluster.advance(200);
    assert_eq!(cluster.leader(), "a");
    cluster.propose("a");
    assert_eq!(cluster.core("a").commit_index(), cluster.core("a").last().index);
    let behind = cluster.core("b").commit_index();
    assert!(behind < cluster.core("a").commit_index(), "the commit index is sent with the next entries");
    cluster.propose("a");
    assert!(cluster.core("b").commit_index() > behind);
    cluster.advance(10);
    for core in cluster.cores.values() {
        assert_eq!(core.commit_index(), cluster.core("a").last().index);
        assert_eq!(core.leader().map(|l| l.id.as_str()), Some("a"));
    }
}

#[test]
fn single_voter_commits_only_synced_entries() {
    let mut cluster = Cluster::new(&["a"], &[]);
    cluster.advance(100);
    cluster.disk_stalled.push("a".into());
    cluster.propose("a");
    let core = cluster.core("a");
    assert_eq!(core.commit_index(), core.last().index.previous());
    for (id, through) in std::mem::take(&mut cluster.writes) {
        cluster.queue.push_back((id, Input::Persisted { through }));
    }
    cluster.run();
    assert_eq!(cluster.core("a").commit_index(), cluster.core("a").last().index);
}

#[test]
fn leader_counts_itself_only_after_sync() {
    let mut cluster = Cluster::new(&["a", "b", "c"], &[]);
    cluster.advance(200);
    cluster.disk_stalled.push("a".into());
    cluster.isolated.push("c".into());
    cluster.propose("a");
    let core = cluster.core("a");
    assert_eq!(core.follower(&"b".into()).expect("a leader").matched, core.last());
    assert_eq!(core.commit_index(), core.last().index.previous());
}

#[test]
fn follower_acknowledges_only_synced_entries() {
    let mut cluster = Cluster::new(&["a", "b"], &[]);
    cluster.advance(200);
    cluster.disk_stalled.push("b".into());
    cluster.propose("a");
    cluster.advance(100);
    assert_eq!(cluster.core("b").last(), cluster.core("a").last());
    assert_eq!(cluster.core("a").commit_index(), cluster.core("a").last().index.previous());
}

#[test]
fn isolated_leader_steps_down_and_rejoins_without_disruption() {
    let mut cluster = Cluster::new(&["a", "b", "c"], &[]);
    cluster.advance(200);
    cluster.isolated.push("a".into());
    cluster.advance(3000);
    let leader = cluster.leader();
    let term = cluster.core(&leader).term();
    assert_ne!(leader, "a");
    assert_eq!(cluster.core("a").role(), Role::Candidate);
    assert!(cluster.core("a").term() < term, "pre-vote keeps the isolated server's term");
    cluster.isolated.clear();
    cluster.advance(1000);
    assert_eq!((cluster.leader(), cluster.core(&leader).term()), (leader, term));
}

#[test]
fn nonvoter_replicates_without_counting_for_quorum() {
    let mut cluster = Cluster::new(&["a"], &["n"]);
    cluster.advance(100);
    let request =
        cluster.change("a", ConfigurationChange::AddNonvoter { id: "n".into(), address: "n:1".into() });
    assert!(matches!(cluster.outcomes[&request], Outcome::Changed { .. }));
    assert_eq!(cluster.core("n").last(), cluster.core("a").last());
    cluster.isolated.push("n".into());
    cluster.propose("a");
    assert_eq!(cluster.core("a").commit_index(), cluster.core("a").last().index);
}

#[test]
fn concurrent_or_outdated_change_is_rejected() {
    let mut cluster = Cluster::new(&["a", "b", "c"], &[]);
    cluster.advance(200);
    cluster.isolated.extend(["b".into(), "c".into()]);
    let first = cluster.change("a", ConfigurationChange::DemoteVoter { id: "b".into() });
    let index = cluster.core("a").configuration_index();
    let second = cluster.change("a", ConfigurationChange::DemoteVoter { id: "c".into() });
    assert!(!cluster.outcomes.contains_key(&first));
    assert_eq!(cluster.outcomes[&second], Outcome::Refused(Refusal::ChangeInProgress { index }));
    let third = cluster.request("a", |request| Input::Change {
        request,
        change: ConfigurationChange::DemoteVoter { id: "c".into() },
        expected: Some(LogIndex(1)),
    });
    assert_eq!(cluster.outcomes[&third], Outcome::Refused(Refusal::ConfigurationMoved { index }));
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

#[test]
fn joint_change_replaces_several_voters() {
    let mut cluster = with_two_nonvoters();
    let changes = vec![voter("d"), voter("e"), remove("a"), remove("b")];
    let request =
        cluster.request("a", |request| Input::ChangeMembership { request, changes, expected: None });
    let Outcome::Changed { index } = cluster.outcomes[&request] else {
        panic!("{:?}", cluster.outcomes[&request])
    };
    assert_eq!(voters(&cluster, "c"), ["c", "d", "e"]);
    assert_eq!(cluster.core("c").configuration_index(), index);
    cluster.advance(2000);
    assert!(["c", "d", "e"].contains(&cluster.leader().as_str()), "a new voter should lead");
}

#[test]
fn joint_configuration_commits_only_with_both_quorums() {
    let mut cluster = with_two_nonvoters();
    // Of the new voters c, d, e only c can be reached.
    cluster.isolated.extend(["d".into(), "e".into()]);
    let changes = vec![voter("d"), voter("e"), remove("a"), remove("b")];
    let request =
        cluster.request("a", |request| Input::ChangeMembership { request, changes, expected: None });
    let write = cluster.propose("a");
    assert!(matches!(cluster.outcomes[&write], Outcome::Proposed { .. }));
    assert!(!cluster.outcomes.contains_key(&request));
    assert!(cluster.core("a").configuration_index() > cluster.core("a").commit_index());
    let second = cluster.change("a", ConfigurationChange::DemoteVoter { id: "b".into() });
    assert!(matches!(cluster.outcomes[&second], Outcome::Refused(Refusal::ChangeInProgress { .. })));
}

#[test]
fn new_leader_completes_inherited_joint_change() {
    let mut cluster = with_two_nonvoters();
    cluster.isolated.extend(["d".into(), "e".into()]);
    let changes = vec![voter("d"), voter("e"), remove("b")];
    let request =
        cluster.request("a", |request| Input::ChangeMembership { request, changes, expected: None });
    assert!(cluster.core("b").configuration().is_joint());
    cluster.isolated = vec!["a".into()];
    cluster.advance(5000);
    assert_eq!(cluster.outcomes[&request], Outcome::Refused(Refusal::LeadershipLost));
    let leader = cluster.leader();
    assert_ne!(leader, "a");
    assert_eq!(voters(&cluster, &leader), ["a", "c", "d", "e"]);
    assert!(!cluster.core(&leader).configuration().is_joint());
}

#[test]
fn joint_change_requires_advertised_support() {
    let mut cluster = Cluster::new(&["a", "b", "c"], &["d", "e"]);
    cluster.advance(200);
    let changes = vec![voter("d"), voter("e")];
    let request =
        cluster.request("a", |request| Input::ChangeMembership { request, changes, expected: None });
    assert_eq!(cluster.outcomes[&request], Outcome::Refused(Refusal::NotSpoken { server: "d".into() }));
}

#[test]
fn new_leader_swaps_dead_predecessor_for_standby() {
    let mut cluster = with_two_nonvoters();
    cluster.advance(200);
    cluster.isolated = vec!["a".into()];
    cluster.advance(5000);
    let leader = cluster.leader();
    let changes = vec![voter("d"), ConfigurationChange::DemoteVoter { id: "a".into() }];
    cluster.request(&leader, |request| Input::ChangeMembership { request, changes, expected: None });
    cluster.advance(200);
    assert_eq!(voters(&cluster, &leader), ["b", "c", "d"]);
}

#[test]
fn leader_transfers_leadership_after_removing_itself() {
    let mut cluster = Cluster::new(&["a", "b", "c"], &[]);
    cluster.advance(200);
    let request = cluster.change("a", ConfigurationChange::RemoveServer { id: "a".into() });
    assert!(matches!(cluster.outcomes[&request], Outcome::Changed { .. }));
    assert_ne!(cluster.core("a").role(), Role::Leader);
    cluster.advance(50);
    assert_ne!(cluster.leader(), "a");
}

#[test]
fn transfer_is_immediate_and_rejects_nonvoters() {
    let mut cluster = Cluster::new(&["a", "b", "c"], &["n"]);
    cluster.advance(200);
    cluster.change("a", ConfigurationChange::AddNonvoter { id: "n".into(), address: "n:1".into() });
    let refused = cluster.request("a", |request| Input::Transfer { request, to: Some("n".into()) });
    assert_eq!(cluster.outcomes[&refused], Outcome::Refused(Refusal::InvalidTarget));
    let request = cluster.request("a", |request| Input::Transfer { request, to: Some("b".into()) });
    assert_eq!(cluster.outcomes[&request], Outcome::Transferred);
    assert_eq!(cluster.leader(), "b");
}

#[test]
fn writes_resume_after_failed_transfer() {
    let mut cluster = Cluster::new(&["a", "b", "c"], &[]);
    cluster.advance(200);
    cluster.isolated.push("b".into());
    cluster.propose("a");
    let request = cluster.request("a", |request| Input::Transfer { request, to: Some("b".into()) });
    let write = cluster.propose("a");
    assert_eq!(cluster.outcomes[&write], Outcome::Refused(Refusal::TransferInProgress));
    cluster.advance(1000);
    assert_eq!(cluster.outcomes[&request], Outcome::Refused(Refusal::TransferFailed));
    let write = cluster.propose("a");
    assert!(matches!(cluster.outcomes[&write], Outcome::Proposed { .. }));
}

#[test]
fn timeout_now_is_not_sent_after_deadline() {
    let mut cluster = Cluster::new(&["a", "b", "c"], &[]);
    cluster.advance(200);
    cluster.disk_stalled.push("b".into());
    cluster.propose("a");
    let request = cluster.request("a", |request| Input::Transfer { request, to: Some("b".into()) });
    let limit = Config::default().election_timeout;
    cluster.advance(u64::try_from(limit.as_millis()).unwrap() - 10);
    assert!(!cluster.outcomes.contains_key(&request));
    cluster.now = cluster.now + Duration::from_millis(10);
    cluster.disk_stalled.clear();
    for (id, through) in std::mem::take(&mut cluster.writes) {
        cluster.queue.push_back((id, Input::Persisted { through }));
    }
    cluster.run();
    assert_eq!(cluster.outcomes[&request], Outcome::Refused(Refusal::TransferFailed));
    assert_eq!((cluster.leader().as_str(), cluster.core("a").term()), ("a", cluster.core("b").term()));
}

#[test]
fn reads_wait_for_quorum() {
    let mut cluster = Cluster::new(&["a", "b", "c"], &[]);
    cluster.advance(200);
    let served = cluster.request("a", |request| Input::Read { request });
    assert_eq!(cluster.outcomes[&served], Outcome::Read { index: cluster.core("a").commit_index() });
    cluster.isolated.extend(["b".into(), "c".into()]);
    let waiting = cluster.request("a", |request| Input::Read { request });
    assert!(!cluster.outcomes.contains_key(&waiting));
    cluster.advance(1000);
    assert_eq!(cluster.outcomes[&waiting], Outcome::Refused(Refusal::NotLeader { leader: None }));
}

/// A cluster whose members all use leases.
fn with_leases() -> Cluster {
    let mut cluster = Cluster::new(&["a", "b", "c"], &[]);
    for core in cluster.cores.values_mut() {
        core.config.lease_reads = true;
    }
    cluster.advance(200);
    cluster
}

fn lease(cluster: &mut Cluster, at: &str) -> Option<Outcome> {
    let request = cluster.request(at, |request| Input::LeaseRead { request });
    cluster.outcomes.get(&request).cloned()
}

#[test]
fn lease_expires_before_another_leader_is_elected() {
    let mut cluster = with_leases();
    let Some(Outcome::LeaseRead { until, .. }) = lease(&mut cluster, "a") else {
        panic!("expected a lease read")
    };
    assert!(until < cluster.now + Config::default().election_timeout);
    cluster.isolated.push("a".into());
    let term = cluster.core("a").term();
    loop {
        cluster.advance(10);
        let others_lead =
            cluster.cores.values().any(|core| core.role() == Role::Leader && core.term() > term);
        let held = matches!(lease(&mut cluster, "a"), Some(Outcome::LeaseRead { .. }));
        assert!(!(others_lead && held), "the old leader holds a lease while another server leads");
        if others_lead {
            break;
        }
    }
}

#[test]
fn sending_timeout_now_revokes_lease_for_term() {
    let mut cluster = with_leases();
    assert!(matches!(lease(&mut cluster, "a"), Some(Outcome::LeaseRead { .. })));
    cluster.isolated.push("b".into());
    let request = cluster.request("a", |request| Input::Transfer { request, to: Some("b".into()) });
    assert_eq!(cluster.outcomes[&request], Outcome::Refused(Refusal::TransferFailed));
    cluster.advance(100);
    assert!(matches!(lease(&mut cluster, "a"), Some(Outcome::Read { .. })), "expected a quorum read");
}

#[test]
fn restarted_server_withholds_votes_for_lease_duration() {
    let config = Config { lease_reads: true, ..Config::default() };
    let hard_state = HardState { term: Term(1), ..HardState::default() };
    let voters = Configuration::new(["b", "c"].map(|id| Server::voter(id, format!("{id}:1"))).to_vec());
    let first = Entry::new(EntryId::new(1, 1), EntryKind::Configuration(voters), Bytes::new());
    let persisted = Persisted { hard_state, entries: vec![first], ..Persisted::default() };
    let me = Peer::new("b", "b:1");
    let mut core = RaftCore::restore(me, &config, 1, Time::ZERO, persisted, &mut Vec::new())
        .expect("valid persisted state");
    let mut grants_vote = |now: Time, transfer| {
        let request = Request::Vote { term: Term(2), last: EntryId::new(1, 1), transfer };
        let mut effects = Vec::new();
        let input =
            Input::Request { from: Peer::new("c", "c:1"), request, reply: ReplyToken(1), regard: None };
        core.step(now, input, &mut effects);
        core.hard_state().voted_for.is_some()
    };
    assert!(!grants_vote(Time::from_millis(399), false));
    assert!(grants_vote(Time::from_millis(399), true));
}

#[test]
fn forged_timeout_now_is_ignored() {
    let mut cluster = Cluster::new(&["a", "b", "c"], &[]);
    cluster.advance(200);
    let term = cluster.core("a").term();
    for (from, term) in [("c", None), ("a", Some(Term(0)))] {
        let reply = ReplyToken(u64::MAX);
        cluster.replies.insert(reply, ("c".into(), Sequence(u64::MAX), "b".into()));
        let from = Peer::new(from, "x:1");
        let request = Request::TimeoutNow { term };
        cluster.queue.push_back(("b".into(), Input::Request { from, request, reply, regard: None }));
        cluster.run();
    }
    assert_eq!((cluster.leader().as_str(), cluster.core("b").term()), ("a", term));
}

#[test]
fn new_member_gets_snapshot_after_compaction() {
    let mut cluster = Cluster::new(&["a"], &["n"]);
    cluster.advance(100);
    for core in cluster.cores.values_mut() {
        core.config.trailing_logs = 0;
    }
    for _ in 0..5 {
        cluster.propose("a");
    }
    let (index, configuration) = cluster.core("a").configuration_at(cluster.core("a").commit_index());
    let meta = SnapshotMeta {
        last: cluster.core("a").last(),
        configuration: configuration.clone(),
        configuration_index: index,
        size: 0,
    };
    cluster.queue.push_back(("a".into(), Input::SnapshotTaken { meta: meta.clone() }));
    cluster.run();
    assert_eq!(cluster.core("a").term_at(LogIndex(1)), None);
    cluster.change("a", ConfigurationChange::AddNonvoter { id: "n".into(), address: "n:1".into() });
    assert_eq!(cluster.core("n").snapshot().map(|m| m.last), Some(meta.last));
    assert_eq!(cluster.core("n").last(), cluster.core("a").last());
    assert_eq!(cluster.core("n").configuration(), cluster.core("a").configuration());
}

#[test]
fn log_is_retained_during_snapshot_transfer() {
    let mut cluster = Cluster::new(&["a"], &["n"]);
    cluster.advance(100);
    for core in cluster.cores.values_mut() {
        core.config.trailing_logs = 0;
    }
    let snapshot = |cluster: &mut Cluster| {
        let (index, configuration) = cluster.core("a").configuration_at(cluster.core("a").commit_index());
        let meta = SnapshotMeta {
            last: EntryId { term: cluster.core("a").term(), index: cluster.core("a").commit_index() },
            configuration: configuration.clone(),
            configuration_index: index,
            size: 0,
        };
        cluster.queue.push_back(("a".into(), Input::SnapshotTaken { meta: meta.clone() }));
        cluster.run();
        meta.last.index
    };
    cluster.propose("a");
    let first = snapshot(&mut cluster);
    cluster.hold_snapshots = true;
    cluster.change("a", ConfigurationChange::AddNonvoter { id: "n".into(), address: "n:1".into() });
    assert!(cluster.core("a").follower(&"n".into()).expect("a leader").snapshotting);
    for _ in 0..5 {
        cluster.propose("a");
    }
    let second = snapshot(&mut cluster);
    assert!(second > first);
    assert!(
        cluster.core("a").term_at(first.next()).is_some(),
        "entries after the first snapshot should be retained"
    );
}

#[test]
fn leader_with_stalled_disk_steps_down() {
    let mut cluster = Cluster::new(&["a", "b", "c"], &[]);
    cluster.advance(200);
    cluster.disk_stalled.push("a".into());
    cluster.propose("a");
    let limit = u64::try_from(Config::default().disk_stall_limit.as_millis()).expect("a few seconds");
    cluster.advance(limit - 500);
    assert_eq!(cluster.leader(), "a", "a short stall should not depose the leader");
    cluster.advance(5000);
    assert_eq!(cluster.core("a").role(), Role::Follower);
    assert_ne!(cluster.leader(), "a");
}

#[test]
fn stalled_disk_prevents_campaign_after_won_pre_vote() {
    let mut cluster = Cluster::new(&["a", "b", "c"], &[]);
    cluster.advance(200);
    cluster.disk_stalled.push("b".into());
    cluster.propose("a");
    let write_started = cluster.now;
    let b = cluster.cores.get_mut(&ServerId::from("b")).expect("a server");
    let election_deadline = b.next_wake();
    let disk_stall_limit = election_deadline.since(write_started) + Duration::from_millis(10);
    b.reload(&Config { disk_stall_limit, ..Config::default() });
    let (term, incarnation) = (b.term(), b.incarnation());
    let mut effects = Vec::new();
    b.step(election_deadline, Input::Tick, &mut effects);
    let pre_vote = effects.iter().find_map(|effect| match effect {
        Effect::Send { to, sequence, request: Request::PreVote { .. }, .. } if to.id == "c".into() => {
            Some(*sequence)
        }
        _ => None,
    });
    let sequence = pre_vote.expect("a pre-vote request before the stall limit");
    let response = Response::PreVote { term, granted: true, incarnation };
    let late = election_deadline + Duration::from_millis(20);
    b.step(late, Input::Response { from: "c".into(), sequence, response }, &mut effects);
    assert_eq!(b.term(), term);
}

#[test]
fn storage_failure_ends_leadership_and_rejects_proposals() {
    let mut cluster = Cluster::new(&["a", "b", "c"], &[]);
    cluster.advance(200);
    cluster.queue.push_back(("a".into(), Input::StorageFailed));
    cluster.run();
    assert_eq!(cluster.core("a").role(), Role::Follower);
    let refused = cluster.propose("a");
    assert_eq!(cluster.outcomes[&refused], Outcome::Refused(Refusal::StorageFailed));
    cluster.advance(2000);
    assert_ne!(cluster.leader(), "a");
}

#[test]
fn restarted_follower_learns_commit_index_from_idle_leader() {
    let mut cluster = Cluster::new(&["a", "b"], &[]);
    cluster.advance(200);
    cluster.propose("a");
    let old = cluster.core("b");
    let persisted = Persisted {
        hard_state: old.hard_state().clone(),
        entries: old.entries(LogIndex(1), old.last().index, usize::MAX),
        ..Persisted::default()
    };
    let me = old.me().clone();
    let core = RaftCore::restore(me, &Config::default(), 9, cluster.now, persisted, &mut Vec::new());
    cluster.cores.insert("b".into(), core.expect("a complete log"));
    assert_eq!(cluster.core("b").commit_index(), LogIndex(0));
    cluster.advance(100);
    assert_eq!(cluster.core("b").commit_index(), cluster.core("a").commit_index());
}

#[test]
fn staleness_grows_without_leader_contact() {
    let mut cluster = Cluster::new(&["a", "b", "c"], &[]);
    let age = |cluster: &Cluster, id| cluster.core(id).fresh_as_of().map(|at| cluster.now.since(at));
    assert_eq!(age(&cluster, "c"), None);
    cluster.advance(300);
    let fresh = |age: Option<Duration>| age.is_some_and(|age| age <= Duration::from_millis(100));
    for id in ["a", "b", "c"] {
        assert!(fresh(age(&cluster, id)), "{id} in an idle cluster: {:?}", age(&cluster, id));
    }
    // Isolate the leader too, which then steps down.
    let leader = cluster.leader();
    cluster.isolated = vec![leader.as_str().into(), "c".into()];
    cluster.advance(2000);
    assert!(
        age(&cluster, &leader).is_some_and(|age| age >= Duration::from_millis(1900)),
        "{:?}",
        age(&cluster, &leader)
    );
    assert!(
        age(&cluster, "c").is_some_and(|age| age >= Duration::from_millis(1900)),
        "{:?}",
        age(&cluster, "c")
    );
    cluster.isolated.clear();
    cluster.advance(2000);
    assert!(["a", "b", "c"].into_iter().all(|id| fresh(age(&cluster, id))));
}

#[test]
fn storage_failure_suppresses_due_election() {
    let mut cluster = Cluster::new(&["a", "b", "c"], &[]);
    cluster.advance(200);
    let late = cluster.now + Duration::from_secs(5);
    let mut effects = Vec::new();
    cluster.cores.get_mut(&ServerId::from("b")).expect("a server").step(
        late,
        Input::StorageFailed,
        &mut effects,
    );
    assert!(!effects.iter().any(|effect| matches!(effect, Effect::Send { .. })), "{effects:?}");
    assert_eq!(cluster.core("b").role(), Role::Follower);
}

fn add_voter(cluster: &mut Cluster, id: &str) -> RequestId {
    let leader = cluster.leader();
    cluster.request(&leader, |request| Input::AddVoter {
        request,
        id: id.into(),
        address: format!("{id}:1").into(),
        expected: None,
    })
}

#[test]
fn new_server_is_promoted_after_catching_up() {
    let mut cluster = Cluster::new(&["a"], &["b"]);
    cluster.advance(100);
    for _ in 0..50 {
        cluster.propose("a");
    }
    let request = add_voter(&mut cluster, "b");
    let index = cluster.core("a").configuration_index();
    assert_eq!(cluster.outcomes.get(&request), Some(&Outcome::Changed { index }));
    assert!(cluster.core("a").configuration().is_voter(&"b".into()));
    let (_, before) = cluster.core("a").configuration_at(index.previous());
    assert_eq!(before.server(&"b".into()).map(|s| s.suffrage), Some(raft_types::Suffrage::Nonvoter));
    assert!(cluster.core("b").last().index >= index);
}

#[test]
fn m06_unresponsive_server_is_not_promoted_and_blocks_nothing() {
    let mut cluster = Cluster::new(&["a", "b"], &["n"]);
    cluster.advance(200);
    cluster.isolated.push("n".into());
    let request = add_voter(&mut cluster, "n");
    let other = add_voter(&mut cluster, "n");
    assert!(
        matches!(cluster.outcomes[&other], Outcome::Refused(Refusal::ChangeInProgress { .. })),
        "only one promotion may be pending"
    );
    for _ in 0..20 {
        cluster.advance(100);
        let before = cluster.core("a").commit_index();
        cluster.propose("a");
        assert!(cluster.core("a").commit_index() > before, "commits should continue");
    }
    let meanwhile =
        cluster.change("a", ConfigurationChange::AddNonvoter { id: "x".into(), address: "x:1".into() });
    assert!(matches!(cluster.outcomes[&meanwhile], Outcome::Changed { .. }), "other changes should succeed");
    assert_eq!(cluster.outcomes.get(&request), None);
    cluster.advance(3000);
    let Outcome::Refused(Refusal::NotCaughtUp { server, behind }) = &cluster.outcomes[&request] else {
        panic!("{:?}", cluster.outcomes[&request]);
    };
    assert_eq!((server.as_str(), *behind), ("n", cluster.core("a").last().index.0));
    assert!(!cluster.core("a").configuration().is_voter(&"n".into()));
    assert_eq!((cluster.leader(), cluster.core("a").term()), ("a".to_owned(), Term(2)));
}

#[test]
fn slow_server_is_not_promoted_after_ten_rounds() {
    let mut cluster = Cluster::new(&["a"], &["b"]);
    let one_at_a_time = Config { append_entries_max: 1, inflight_max: 1, ..Config::default() };
    cluster.cores.get_mut(&"a".into()).expect("a server").reload(&one_at_a_time);
    cluster.advance(100);
    for _ in 0..10 {
        cluster.propose("a");
    }
    cluster.disk_stalled.push("b".into());
    let request = add_voter(&mut cluster, "b");
    let mut rounds = 0;
    while !cluster.outcomes.contains_key(&request) {
        // It persists entries only as fast as they arrive, so its backlog of a second never shrinks.
        let writes = std::mem::take(&mut cluster.writes);
        cluster.propose("a");
        cluster.advance(100);
        for (id, through) in writes {
            cluster.queue.push_back((id, Input::Persisted { through }));
        }
        cluster.run();
        rounds += 1;
        assert!(rounds < 600, "the promotion should have failed by now");
    }
    assert!(
        matches!(&cluster.outcomes[&request], Outcome::Refused(Refusal::NotCaughtUp { .. })),
        "{rounds} rounds"
    );
    assert!(rounds >= 100, "{rounds} rounds");
}

#[test]
fn catch_up_ends_on_removal_or_leadership_loss() {
    let mut cluster = Cluster::new(&["a", "b", "c"], &["n"]);
    cluster.advance(200);
    cluster.isolated.push("n".into());
    let request = add_voter(&mut cluster, "n");
    cluster.change("a", ConfigurationChange::RemoveServer { id: "n".into() });
    assert!(matches!(cluster.outcomes[&request], Outcome::Refused(Refusal::ConfigurationMoved { .. })));
    let request = add_voter(&mut cluster, "n");
    cluster.isolated.push("a".into());
    cluster.advance(2000);
    assert_eq!(cluster.outcomes[&request], Outcome::Refused(Refusal::LeadershipLost));
}

#[test]
fn lagging_voter_reports_server_that_change_depends_on() {
    let mut cluster = Cluster::new(&["a", "b", "c"], &["d"]);
    cluster.advance(200);
    assert_eq!(cluster.core("a").lagging_voter(&[remove("b"), remove("c")]), None);
    cluster.change("a", ConfigurationChange::AddNonvoter { id: "d".into(), address: "d:1".into() });
    assert_eq!(cluster.core("a").lagging_voter(&[voter("d"), remove("c")]), None, "d is caught up");
    cluster.isolated.extend(["c".into(), "d".into()]);
    for _ in 0..1100 {
        cluster.propose("a");
    }
    let core = cluster.core("a");
    assert_eq!(core.lagging_voter(&[remove("b")]), Some(("c".into(), 1100)), "the quorum needs c");
    assert_eq!(core.lagging_voter(&[remove("c")]), None, "a and b form a quorum");
    assert_eq!(core.lagging_voter(&[voter("d"), remove("c")]), Some(("d".into(), 1100)));
}

fn restore(cluster: &mut Cluster, above: u64) -> (SnapshotMeta, RequestId) {
    let leader = cluster.leader();
    let begun = cluster.request(&leader, |request| Input::BeginRestore { request, above: LogIndex(above) });
    let Outcome::RestoreBegun { meta } = cluster.outcomes[&begun].clone() else {
        panic!("{:?}", cluster.outcomes[&begun]);
    };
    let last = meta.last;
    let request = cluster.request(&leader, |request| Input::RestoreStored { request, last, size: Some(7) });
    (meta, request)
}

#[test]
fn d15_p06_restore_reaches_all_servers_and_keeps_configuration() {
    let mut cluster = Cluster::new(&["a", "b", "c"], &["n"]);
    cluster.advance(200);
    cluster.change("a", ConfigurationChange::AddNonvoter { id: "n".into(), address: "n:1".into() });
    for above in [0, 5_000] {
        let (before, configuration) = (cluster.core("a").last(), cluster.core("a").configuration_index());
        let (meta, request) = restore(&mut cluster, above);
        assert_eq!(meta.last.index, LogIndex(before.index.0.max(above) + 1));
        assert_eq!(cluster.outcomes[&request], Outcome::Restored { last: meta.last });
        cluster.propose("a");
        cluster.advance(200);
        for core in cluster.cores.values() {
            assert_eq!(core.snapshot().map(|s| s.last), Some(meta.last));
            assert_eq!(core.last().index, LogIndex(meta.last.index.0 + 2), "no gap");
            assert_eq!(core.commit_index(), core.last().index);
            assert_eq!(core.configuration_index(), configuration);
            assert_eq!(core.configuration().servers().len(), 4);
        }
    }
}

#[test]
fn restore_blocks_writes_reads_and_changes() {
    let mut cluster = Cluster::new(&["a", "b", "c"], &[]);
    cluster.advance(200);
    let last = cluster.core("a").last();
    let begun = cluster.request("a", |request| Input::BeginRestore { request, above: LogIndex(0) });
    let Outcome::RestoreBegun { meta } = cluster.outcomes[&begun].clone() else { panic!() };
    let refused = Outcome::Refused(Refusal::RestoreInProgress);
    let proposal = cluster.propose("a");
    let change = cluster.change("a", voter("x"));
    let transfer = cluster.request("a", |request| Input::Transfer { request, to: None });
    let again = cluster.request("a", |request| Input::BeginRestore { request, above: LogIndex(0) });
    for request in [proposal, change, transfer, again] {
        assert_eq!(cluster.outcomes[&request], refused);
    }
    let first = meta.last;
    let failed = cluster.request("a", |request| Input::RestoreStored { request, last: first, size: None });
    assert_eq!(cluster.outcomes[&failed], Outcome::Refused(Refusal::RestoreFailed));
    assert_eq!(cluster.core("a").last(), last, "a failed restore should not change the log");
    cluster.propose("a");

    let begun = cluster.request("a", |request| Input::BeginRestore { request, above: LogIndex(0) });
    let Outcome::RestoreBegun { meta: second } = cluster.outcomes[&begun].clone() else { panic!() };
    assert!(second.last > meta.last);
    cluster.hold_snapshots = true;
    let late = cluster.request("a", |request| Input::RestoreStored { request, last: first, size: Some(7) });
    assert_eq!(
        cluster.outcomes[&late],
        Outcome::Refused(Refusal::RestoreFailed),
        "the first restore already failed"
    );
    let last = second.last;
    let taken = cluster.request("a", |request| Input::RestoreStored { request, last, size: Some(7) });
    let read = cluster.request("a", |request| Input::Read { request });
    assert_eq!(
        (cluster.outcomes.get(&taken), cluster.outcomes.get(&read)),
        (None, None),
        "no quorum has the snapshot yet"
    );
    assert!(!cluster.core("a").is_ready());
}

/// The leader restores an external snapshot and is isolated before replicating it. The others elect a new leader.
#[test]
fn diverged_server_acknowledges_nothing_until_snapshot() {
    let mut cluster = Cluster::new(&["a", "b", "c"], &[]);
    cluster.advance(200);
    cluster.isolated.push("a".into());
    let (meta, request) = restore(&mut cluster, 20);
    cluster.advance(3000);
    assert_eq!(cluster.outcomes[&request], Outcome::Refused(Refusal::LeadershipLost));
    let leader = cluster.leader();
    assert_ne!(leader, "a");
    cluster.isolated.clear();
    for _ in 0..3 {
        cluster.propose(&leader);
        cluster.advance(100);
        assert_eq!(cluster.core(&leader).follower(&"a".into()).expect("a leader").matched.index, LogIndex(0));
    }
    assert_eq!((cluster.leader(), cluster.core("a").last().term), (leader.clone(), meta.last.term));
    assert!(cluster.core(&leader).wants_snapshot() && cluster.core(&leader).last().index < meta.last.index);
    let core = cluster.core(&leader);
    let snapshot = SnapshotMeta {
        last: core.last(),
        configuration: core.configuration().clone(),
        configuration_index: core.configuration_index(),
        size: 0,
    };
    cluster.queue.push_back((leader.as_str().into(), Input::SnapshotTaken { meta: snapshot.clone() }));
    cluster.run();
    cluster.advance(1000);
    cluster.propose(&leader);
    cluster.advance(10);
    let (a, core) = (cluster.core("a"), cluster.core(&leader));
    assert_eq!(
        (a.snapshot(), a.last(), a.commit_index()),
        (Some(&snapshot), core.last(), core.commit_index())
    );
    assert_eq!(core.follower(&"a".into()).expect("a leader").matched, core.last());
}

#[test]
fn follower_with_full_log_rejects_new_entries() {
    let mut cluster = Cluster::new(&["a", "b"], &[]);
    cluster.advance(200);
    cluster.propose("a");
    cluster.advance(10);
    let full = cluster.core("b").log_bytes();
    let config = Config { log_bytes_max: full, snapshot_threshold_bytes: full / 2, ..Config::default() };
    let b = ServerId::from("b");
    cluster.cores.get_mut(&b).expect("a server").reload(&config);
    let last = cluster.core("b").last();
    cluster.propose("a");
    cluster.advance(500);
    assert_eq!((cluster.core("b").last(), cluster.core("b").log_bytes()), (last, full));
    assert_eq!(cluster.core("b").commit_index(), last.index, "stored entries should still commit");
    let larger = Config { log_bytes_max: 2 * full, ..config };
    cluster.cores.get_mut(&b).expect("a server").reload(&larger);
    cluster.advance(200);
    assert_eq!(cluster.core("b").last(), cluster.core("a").last());
    assert_eq!(cluster.core("a").commit_index(), cluster.core("a").last().index);
}

#[test]
fn uncommitted_entries_do_not_count_towards_log_limit() {
    let mut cluster = Cluster::new(&["a", "b"], &[]);
    cluster.advance(200);
    let b = ServerId::from("b");
    let limit = cluster.core("b").log_bytes() + 1;
    let config = Config { log_bytes_max: limit, snapshot_threshold_bytes: limit, ..Config::default() };
    cluster.cores.get_mut(&b).expect("a server").reload(&config);
    cluster.disk_stalled.push("b".into());
    cluster.propose("a");
    assert!(
        cluster.core("b").log_bytes() > limit
            && cluster.core("b").commit_index() < cluster.core("b").last().index
    );
    cluster.propose("a");
    assert_eq!(cluster.core("b").last(), cluster.core("a").last());
}

#[test]
fn startup_clears_vote_if_snapshot_has_higher_term() {
    let snapshot = SnapshotMeta { last: EntryId::new(5, 9), ..SnapshotMeta::default() };
    let hard_state = HardState { term: Term(3), voted_for: Some("b".into()), ..HardState::default() };
    let persisted = Persisted { hard_state, snapshot: Some(snapshot), ..Persisted::default() };
    let me = Peer::new("a", "a:1");
    let core = RaftCore::restore(me, &Config::default(), 1, Time::ZERO, persisted, &mut Vec::new());
    let hard_state = HardState { term: Term(5), ..HardState::default() };
    assert_eq!(core.expect("valid persisted state").hard_state(), &hard_state);
}

#[test]
fn startup_finishes_interrupted_compaction() {
    let entry = |index| Entry {
        id: EntryId::new(1, index),
        kind: EntryKind::Noop,
        data: Bytes::new(),
        extensions: Bytes::new(),
    };
    let snapshot = SnapshotMeta { last: EntryId::new(1, 10), ..SnapshotMeta::default() };
    let hard_state = HardState { term: Term(1), ..HardState::default() };
    let entries = (1..=12).map(entry).collect();
    let persisted = Persisted { hard_state, snapshot: Some(snapshot), entries, ..Persisted::default() };
    let config = Config { trailing_logs: 2, ..Config::default() };
    let mut effects = Vec::new();
    let core = RaftCore::restore(Peer::new("a", "a:1"), &config, 1, Time::ZERO, persisted, &mut effects);
    assert_eq!(core.expect("valid persisted state").first_index(), LogIndex(9));
    let base = Some(EntryId::new(1, 8));
    assert!(matches!(&effects[..], [Effect::Persist(write)] if write.compact_through == base), "{effects:?}");
}

#[test]
fn campaign_succeeds_after_forget_leader() {
    let mut cluster = Cluster::new(&["a", "b", "c"], &[]);
    cluster.advance(200);
    cluster.queue.push_back(("b".into(), Input::Campaign));
    cluster.run();
    assert_eq!(cluster.leader(), "a", "followers of a live leader reject pre-votes");
    cluster.queue.push_back(("c".into(), Input::ForgetLeader));
    cluster.queue.push_back(("b".into(), Input::Campaign));
    cluster.run();
    assert_eq!(cluster.leader(), "b", "c forgot its leader, so it can vote");
    cluster.queue.push_back(("b".into(), Input::ForgetLeader));
    cluster.queue.push_back(("b".into(), Input::Campaign));
    cluster.run();
    let term = cluster.core("b").term();
    assert_eq!(
        (cluster.leader(), cluster.core("b").term()),
        ("b".to_owned(), term),
        "a leader ignores both inputs"
    );
}

#[test]
fn status_reports_requests_in_flight() {
    let mut cluster = Cluster::new(&["a", "b", "c"], &[]);
    cluster.advance(200);
    let idle = cluster.core("a").status();
    assert_eq!((idle.role, idle.hard_state.voted_for), (Role::Leader, Some("a".into())));
    assert_eq!((idle.last.index, idle.commit, idle.applied), (LogIndex(2), LogIndex(2), LogIndex(2)));
    let b = idle.followers[&ServerId::from("b")];
    assert!(b.replicating && b.heard && b.matched == idle.last && b.next == idle.last.index.next());
    assert_eq!((b.requests_in_flight, b.bytes_in_flight), (0, 0));
    cluster.disk_stalled.push("b".into());
    cluster.propose("a");
    let busy = cluster.core("a").status().followers[&ServerId::from("b")];
    assert!(busy.requests_in_flight >= 1 && busy.bytes_in_flight > 0, "{busy:?}");
    assert!(cluster.core("b").status().followers.is_empty());
}

#[test]
fn inflight_requests_are_limited_by_count_and_bytes() {
    for (count, bytes, requests) in [(3, usize::MAX, 3), (100, 100, 2)] {
        let mut cluster = Cluster::new(&["a", "b"], &[]);
        cluster.advance(200);
        let config = Config { inflight_max: count, inflight_bytes_max: bytes, ..Config::default() };
        cluster.cores.get_mut(&ServerId::from("a")).expect("a server").reload(&config);
        cluster.disk_stalled.push("b".into());
        for _ in 0..10 {
            // 51 bytes each.
            let commands = vec![(Bytes::from_static(b"abc"), Bytes::new())];
            cluster.request("a", |request| Input::Propose { request, commands });
        }
        let view = cluster.core("a").status().followers[&ServerId::from("b")];
        assert_eq!(view.requests_in_flight, requests, "{view:?}");
        for _ in 0..20 {
            for (id, through) in std::mem::take(&mut cluster.writes) {
                cluster.queue.push_back((id, Input::Persisted { through }));
            }
            cluster.run();
        }
        assert_eq!(cluster.core("a").commit_index(), cluster.core("a").last().index);
    }
}

#[test]
fn leader_lease_timeout_speeds_up_step_down() {
    for (limit, role) in [(None, Role::Leader), (Some(Duration::from_millis(150)), Role::Follower)] {
        let mut cluster = Cluster::new(&["a", "b", "c"], &[]);
        cluster.advance(200);
        let config = Config { leader_lease_timeout: limit, ..Config::default() };
        cluster.cores.get_mut(&ServerId::from("a")).expect("a server").reload(&config);
        cluster.isolated.push("a".into());
        cluster.advance(300);
        assert_eq!(cluster.core("a").role(), role);
        cluster.advance(1500);
        assert_ne!(cluster.core("a").role(), Role::Leader);
    }
}

#[test]
fn snapshot_conflicting_with_committed_entries_is_ignored() {
    let mut cluster = Cluster::new(&["a", "b"], &[]);
    cluster.advance(200);
    cluster.propose("a");
    let core = cluster.core("b");
    let before = (core.last(), core.commit_index());
    let id = EntryId { term: Term(1), index: core.commit_index() };
    let meta =
        SnapshotMeta { last: id, configuration: core.configuration().clone(), ..SnapshotMeta::default() };
    let reply = ReplyToken(1 << 40);
    let request = Request::InstallSnapshot { term: core.term(), meta };
    let mut effects = Vec::new();
    let input = Input::Request { from: Peer::new("a", "a:1"), request, reply, regard: None };
    cluster.cores.get_mut(&ServerId::from("b")).expect("a server").step(cluster.now, input, &mut effects);
    assert!(matches!(effects[..], [Effect::Ignore { reply: to }] if to == reply), "{effects:?}");
    let core = cluster.core("b");
    assert_eq!(((core.last(), core.commit_index()), core.snapshot()), (before, None));
}

/// Restores, proposals, snapshots and partitions in random order. A server whose state comes from a restore that
/// no majority has may diverge, but acknowledges nothing. All others agree on the committed entries, and a
/// completed restore is never lost.
#[test]
#[ignore = "slow"]
fn random_restores_and_partitions_lose_no_commits() {
    let (mut restored, mut diverged) = (0, 0);
    for seed in 0..100 {
        let (seed_restored, seed_diverged) = run_random_restores(seed);
        restored += seed_restored;
        diverged += seed_diverged;
    }
    assert!(restored > 60 && diverged > 5, "{restored} restored, {diverged} diverged");
}

/// Isolates a server, heals the network, restores an external snapshot, takes a snapshot, or proposes.
fn random_action(
    cluster: &mut Cluster,
    at: &ServerId,
    rng: &mut Xoshiro256PlusPlus,
    restores: &mut Vec<(RequestId, EntryId)>,
) {
    match rng.random_range(0..10) {
        0 => cluster.isolated = vec![["a", "b", "c"][rng.random_range(0..3)].into()],
        1 => cluster.isolated.clear(),
        2 => {
            let above = LogIndex(rng.random_range(0..60));
            let begun = cluster.request(at.as_str(), |request| Input::BeginRestore { request, above });
            if let Outcome::RestoreBegun { meta } = cluster.outcomes[&begun].clone() {
                let last = meta.last;
                let size = rng.random_bool(0.9).then_some(1);
                let request =
                    cluster.request(at.as_str(), |request| Input::RestoreStored { request, last, size });
                restores.push((request, last));
            }
        }
        3 => {
            let core = &cluster.cores[at];
            let index = core.applied_index();
            let (configuration_index, configuration) = core.configuration_at(index);
            let last = core.term_at(index).map(|term| EntryId { term, index });
            let configuration = configuration.clone();
            if let Some(last) = last.filter(|_| index > LogIndex::ZERO) {
                let meta = SnapshotMeta { last, configuration, configuration_index, size: 1 };
                cluster.queue.push_back((at.clone(), Input::SnapshotTaken { meta }));
                cluster.run();
            }
        }
        _ => drop(cluster.propose(at.as_str())),
    }
}

fn run_random_restores(seed: u64) -> (usize, usize) {
    let ids = ["a", "b", "c"];
    let mut rng = Xoshiro256PlusPlus::seed_from_u64(seed);
    let mut cluster = Cluster::new(&ids, &[]);
    let config = Config { trailing_logs: 3, ..Config::default() };
    cluster.cores.values_mut().for_each(|core| core.reload(&config));
    let mut committed: BTreeMap<LogIndex, Term> = BTreeMap::new();
    let mut restores: Vec<(RequestId, EntryId)> = Vec::new();
    let (mut restored_index, mut diverged) = (LogIndex::ZERO, 0);
    for step in 0..120 {
        let leaders: Vec<ServerId> = cluster
            .cores
            .values()
            .filter(|core| core.role() == Role::Leader)
            .map(|core| core.me().id.clone())
            .collect();
        let at =
            leaders.get(rng.random_range(0..leaders.len().max(1))).cloned().unwrap_or_else(|| "a".into());
        random_action(&mut cluster, &at, &mut rng, &mut restores);
        cluster.advance(rng.random_range(0..60) * 10);
        for (request, last) in &restores {
            if matches!(cluster.outcomes.get(request), Some(Outcome::Restored { .. })) {
                restored_index = restored_index.max(last.index);
            }
        }
        let holders = |id: EntryId| {
            cluster.cores.values().filter(|core| core.snapshot().is_some_and(|meta| meta.last == id)).count()
        };
        for core in cluster.cores.values() {
            let snapshot = core.snapshot().map_or_else(EntryId::default, |meta| meta.last);
            let is_diverged = restores.iter().any(|(request, last)| {
                let lost = matches!(cluster.outcomes.get(request), Some(Outcome::Refused(_)) | None);
                *last == snapshot && lost && holders(snapshot) < 2
            });
            if is_diverged {
                diverged += 1;
                continue;
            }
            for index in core.first_index().0.saturating_sub(1)..=core.commit_index().0 {
                let Some(term) = core.term_at(LogIndex(index)) else { continue };
                let known = *committed.entry(LogIndex(index)).or_insert(term);
                assert_eq!(known, term, "seed {seed}, step {step}: {} at {index}", core.me().id);
            }
        }
        if let Some(leader) =
            cluster.cores.values().filter(|core| core.is_ready()).max_by_key(|core| core.term())
        {
            assert!(leader.commit_index() >= restored_index, "seed {seed}, step {step}: a restore was lost");
        }
    }
    (usize::from(restored_index > LogIndex::ZERO), usize::from(diverged > 0))
}

/// A restart could load a snapshot that was stored after leadership was lost, and would then discard the log.
#[test]
fn server_acknowledges_nothing_until_late_restore_is_deleted() {
    let mut cluster = Cluster::new(&["a", "b", "c"], &[]);
    cluster.advance(200);
    let begun = cluster.request("a", |request| Input::BeginRestore { request, above: LogIndex(0) });
    let Outcome::RestoreBegun { meta } = cluster.outcomes[&begun].clone() else { panic!() };
    let last = cluster.core("a").last();
    cluster.isolated.push("a".into());
    cluster.advance(3000);
    cluster.isolated.clear();
    let leader = cluster.leader();
    assert_ne!(leader, "a");
    let assert_fenced = |cluster: &mut Cluster| {
        for _ in 0..10 {
            cluster.propose(&leader);
            cluster.advance(500);
            assert_eq!(
                cluster.core(&leader).follower(&"a".into()).expect("a leader").matched.index,
                LogIndex(0)
            );
            assert_eq!((cluster.core("a").last(), cluster.core("a").role()), (last, Role::Follower));
        }
    };
    assert_fenced(&mut cluster);
    let late =
        cluster.request("a", |request| Input::RestoreStored { request, last: meta.last, size: Some(7) });
    assert!(matches!(cluster.outcomes[&late], Outcome::Refused(Refusal::NotLeader { leader: Some(_) })));
    assert_fenced(&mut cluster);
    cluster
        .queue
        .push_back(("a".into(), Input::RestoreStored { request: late, last: meta.last, size: None }));
    cluster.run();
    cluster.advance(1000);
    assert_eq!(
        cluster.core("a").last(),
        cluster.core(&leader).last(),
        "replication should resume once the snapshot is deleted"
    );
}

#[test]
fn restore_waits_for_lease_reads_to_expire() {
    let entry = Entry::new(
        EntryId::new(1, 1),
        EntryKind::Configuration(Configuration::new(vec![Server::voter("a", "a:1")])),
        Bytes::new(),
    );
    let hard_state = HardState { term: Term(1), ..HardState::default() };
    let persisted = Persisted { hard_state, entries: vec![entry], ..Persisted::default() };
    let config = Config { lease_reads: true, ..Config::default() };
    let mut effects = Vec::new();
    let mut core = RaftCore::restore(Peer::new("a", "a:1"), &config, 1, Time::ZERO, persisted, &mut effects)
        .expect("valid persisted state");
    let mut step = |now: Time, input: Input| -> Vec<Outcome> {
        let mut effects = Vec::new();
        core.step(now, input, &mut effects);
        let mut outcomes = Vec::new();
        while let Some(effect) = (!effects.is_empty()).then(|| effects.remove(0)) {
            match effect {
                Effect::Persist(write) => {
                    core.step(now, Input::Persisted { through: write.id }, &mut effects);
                }
                Effect::Resolve { outcome, .. } => outcomes.push(outcome),
                _ => {}
            }
        }
        outcomes
    };
    let mut now = Time::ZERO;
    while now < Time::from_millis(5000) {
        now = now + Duration::from_millis(10);
        step(now, Input::Tick);
    }
    let [Outcome::LeaseRead { until, .. }] = step(now, Input::LeaseRead { request: RequestId(1) })[..] else {
        panic!("the only voter should hold a lease");
    };
    assert!(until > now);
    assert_eq!(step(now, Input::BeginRestore { request: RequestId(2), above: LogIndex(0) }), []);
    let read = step(now, Input::LeaseRead { request: RequestId(3) });
    assert!(matches!(read[..], [Outcome::Read { .. }]), "no new lease: {read:?}");
    let refused = step(now, Input::Barrier { request: RequestId(4) });
    assert_eq!(refused, [Outcome::Refused(Refusal::RestoreInProgress)]);
    assert_eq!(step(until - Duration::from_nanos(1), Input::Tick), []);
    let begun = step(until, Input::Tick);
    assert!(matches!(begun[..], [Outcome::RestoreBegun { .. }]), "{begun:?}");
}

/// The log is based on an abandoned restore. The disk also holds a snapshot from the rest of the cluster, with a
/// higher term and a lower index.
#[test]
fn startup_prefers_higher_term_snapshot_to_abandoned_restore() {
    let start = |term| {
        let snapshot = SnapshotMeta {
            last: EntryId::new(term, 861),
            configuration: Configuration::new(vec![Server::voter("a", "a:1"), Server::voter("b", "b:1")]),
            configuration_index: LogIndex(1),
            size: 1,
        };
        let base = EntryId::new(25, 875);
        let entry = Entry::new(EntryId::new(25, 876), EntryKind::Noop, Bytes::new());
        let hard_state = HardState { term: Term(30), ..HardState::default() };
        let entries = vec![entry];
        let persisted =
            Persisted { hard_state, snapshot: Some(snapshot), base, entries, ..Persisted::default() };
        let mut effects = Vec::new();
        let me = Peer::new("a", "a:1");
        let core = RaftCore::restore(me, &Config::default(), 1, Time::ZERO, persisted, &mut effects);
        (core.map(|core| (core.last(), core.commit_index())), effects)
    };
    let (found, effects) = start(26);
    assert_eq!(found, Ok((EntryId::new(26, 861), LogIndex(861))));
    let resets =
        |effect: &Effect| matches!(effect, Effect::Persist(w) if w.reset_to == Some(EntryId::new(26, 861)));
    assert!(effects.iter().any(resets), "{effects:?}");
    assert!(start(25).0.is_err(), "entries are missing");
}

/// Sends an append from a hashicorp/raft leader of the next term, with no incarnations in the request or in the
/// new configuration. The leader has committed `committed` entries after the last one here; the first is its no-op.
fn append_from_legacy_leader(cluster: &mut Cluster, to: &[&str], committed: u64) -> Configuration {
    let last = cluster.core("a").last();
    let term = cluster.core("a").term().next();
    let servers = ["a", "b", "c", "g"].map(|id| Server::voter(id, format!("{id}:1")));
    let configuration = Configuration::new(servers.to_vec());
    let entry = |ahead: u64, kind| Entry::new(EntryId::new(term.0, last.index.0 + ahead), kind, Bytes::new());
    let entries = vec![entry(1, EntryKind::Noop), entry(2, EntryKind::Configuration(configuration.clone()))];
    for id in to {
        let reply = ReplyToken(cluster.next);
        cluster.next += 1;
        cluster.replies.insert(reply, ("g".into(), Sequence(1), (*id).into()));
        let commit = LogIndex(last.index.0 + committed);
        let request = Request::Append { term, prev: last, entries: entries.clone(), commit };
        let from = Peer::new("g", "g:1");
        cluster.queue.push_back(((*id).into(), Input::Request { from, request, reply, regard: None }));
    }
    cluster.run();
    configuration
}

/// A cluster bootstrapped by one server. The other two joined later, so they have their own incarnations.
fn with_joined_voters() -> Cluster {
    let mut cluster = Cluster::new(&["a"], &["b", "c", "g"]);
    cluster.isolated.push("g".into());
    cluster.advance(200);
    for id in ["b", "c"] {
        cluster.request("a", |request| Input::Change {
            request,
            change: ConfigurationChange::AddVoter {
                id: id.into(),
                address: format!("{id}:1").as_str().into(),
            },
            expected: None,
        });
        cluster.advance(1000);
        assert!(cluster.core("a").configuration().is_voter(&id.into()), "{id} should be a voter");
        assert!(!cluster.core(id).incarnation().is_bootstrap(), "{id} should have its own incarnation");
    }
    cluster
}

#[test]
fn joined_voters_elect_leader_after_legacy_leader_fails() {
    let mut cluster = with_joined_voters();
    let written = append_from_legacy_leader(&mut cluster, &["a", "b", "c"], 1);
    assert_eq!(*cluster.core("b").configuration(), written);
    assert!(cluster.core("b").cluster().is_some(), "the cluster id should be kept");
    // That leader never returns. A quorum is three of four, so it needs both servers that joined.
    cluster.advance(5000);
    let leader = cluster.leader();
    assert!(cluster.core(&leader).is_ready(), "{leader} should commit in its term");
    cluster.propose(&leader);
    assert_eq!(cluster.core(&leader).commit_index(), cluster.core(&leader).last().index);
}

#[test]
fn incarnation_is_kept_until_legacy_commits_arrive() {
    // With 0, the committed entries are of an earlier term, so the leader may still commit older entries.
    // With 3, the committed entries have not all arrived.
    for committed in [0, 3] {
        let mut cluster = with_joined_voters();
        let written = append_from_legacy_leader(&mut cluster, &["b"], committed);
        assert_eq!(*cluster.core("b").configuration(), written);
        assert!(!cluster.core("b").incarnation().is_bootstrap(), "{committed}");
    }
}
