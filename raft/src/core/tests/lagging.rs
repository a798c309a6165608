//! Followers that are behind.

use super::*;

pub(super) fn snapshot(net: &mut Net) -> LogIndex {
    let (index, configuration) = net.core("a").configuration_at(net.core("a").commit_index());
    let meta = SnapshotMeta {
        last: EntryId { term: net.core("a").term(), index: net.core("a").commit_index() },
        configuration: configuration.clone(),
        configuration_index: index,
        size: 0,
    };
    net.queue.push_back(("a".into(), Input::SnapshotTaken { meta: meta.clone() }));
    net.run();
    meta.last.index
}

/// It has its snapshot, reads on slowly, and must not be overtaken by each next compaction.
#[test]
fn the_log_is_kept_for_a_follower_that_reads_on() {
    for (there, limit) in [(true, usize::MAX), (true, 300), (false, usize::MAX)] {
        let mut net = Net::new(&["a"], &["n"]);
        net.pass(100);
        for core in net.cores.values_mut() {
            core.config.trailing_logs = 0;
            core.config.inflight_max = 1;
            core.config.append_entries_max = 2;
        }
        net.change("a", ConfigurationChange::AddNonvoter { id: "n".into(), address: "n:1".into() });
        let matched = net.core("a").follower(&"n".into()).expect("a leader").matched.index;
        // Its disk is slow: it hears the leader, and acknowledges nothing for now.
        net.stalled.push("n".into());
        if !there {
            net.isolated.push("n".into());
            net.pass(1000);
        }
        for _ in 0..5 {
            net.propose("a");
        }
        net.cores.get_mut(&"a".into()).expect("a server").config.log_bytes_max = limit;
        let end = snapshot(&mut net);
        assert!(end > matched.next());
        let kept = net.core("a").term_at(matched.next()).is_some();
        assert_eq!(kept, there && limit == usize::MAX, "{there} {limit}");
        assert_eq!(net.core("a").bytes_since_snapshot(), 0);
    }
}

/// Otherwise one snapshot would follow the other for as long as there is a backlog, and keep it from being
/// worked off.
#[test]
fn what_is_not_applied_yet_calls_for_no_snapshot() {
    let mut net = Net::new(&["a", "b"], &[]);
    net.pass(200);
    snapshot(&mut net);
    net.isolated.push("b".into());
    for _ in 0..5 {
        net.propose("a");
    }
    assert_eq!(net.core("a").bytes_since_snapshot(), 0);
    net.isolated.clear();
    net.pass(100);
    let entry = Entry::new(EntryId::default(), EntryKind::Command, Bytes::from_static(b"x"));
    assert_eq!(net.core("a").bytes_since_snapshot(), 5 * entry.size());
    snapshot(&mut net);
    assert_eq!(net.core("a").bytes_since_snapshot(), 0);
}

/// It was away when the leader began, and lacks a few entries. hashicorp/raft would put an older snapshot in
/// the place of its newer state, and never find into the log again.
#[test]
fn who_was_away_for_a_moment_gets_entries_and_no_snapshot() {
    let mut net = Net::new(&["a", "b", "c"], &[]);
    net.pass(200);
    for core in net.cores.values_mut() {
        core.config.trailing_logs = 0;
    }
    net.propose("a");
    snapshot(&mut net);
    net.propose("a");
    net.isolated.push("c".into());
    net.pass(10);
    // A new term, in which the leader has not heard of it yet.
    net.request("a", |request| Input::Transfer { request, to: Some("b".into()) });
    net.request("b", |request| Input::Transfer { request, to: Some("a".into()) });
    net.pass(200);
    assert_eq!(net.leader(), "a");
    net.snapshots_travel = true;
    net.isolated.clear();
    net.pass(200);
    assert!(net.travelling.is_empty(), "no snapshot is sent");
    assert_eq!(net.core("c").last(), net.core("a").last());
}

/// Under load: more is on its way to it at any moment than one request holds.
#[test]
fn a_wiped_voter_gets_its_vote_back_while_writes_go_on() {
    let mut net = Net::new(&["a", "b", "c"], &[]);
    net.pass(200);
    net.cores.get_mut(&"a".into()).expect("a server").config.append_entries_max = 2;
    let (me, nothing) = (Peer::new("c", "c:1"), Persisted::default());
    let blank = RaftCore::restore(me, &Config::default(), 9, net.now, nothing, &mut Vec::new());
    net.cores.insert("c".into(), blank.expect("an empty disk"));
    net.stalled.push("c".into());
    for _ in 0..100 {
        let writes = std::mem::take(&mut net.writes);
        for _ in 0..5 {
            net.propose("a");
        }
        net.pass(10);
        for (id, through) in writes {
            net.queue.push_back((id, Input::Persisted { through }));
        }
        net.run();
    }
    let incarnation = net.core("c").incarnation();
    assert!(!incarnation.is_bootstrap(), "it has begun anew");
    assert!(net.core("a").configuration().is_voter_as(&"c".into(), incarnation));
}

/// A server of another implementation came back without its log under the same leader, which its answers do
/// not say.
#[test]
fn a_wiped_follower_without_incarnations_is_found_from_the_beginning() {
    let mut net = Net::new(&["a", "b", "c"], &[]);
    net.pass(200);
    net.propose("a");
    let mut core = net.cores.remove(&"a".into()).expect("a server");
    let mut effects = Vec::new();
    let commands = vec![(Bytes::from_static(b"x"), Bytes::new())];
    core.step(net.now, Input::Propose { request: RequestId(1), commands }, &mut effects);
    let mut asked = 0;
    loop {
        let sent = std::mem::take(&mut effects).into_iter().find_map(|effect| match effect {
            Effect::Send { to, sequence, request: Request::Append { prev, .. }, .. }
                if to.id.as_str() == "b" =>
            {
                Some((sequence, prev))
            }
            _ => None,
        });
        let Some((sequence, prev)) = sent else {
            // The next heartbeat is due.
            net.now = net.now + Duration::from_millis(50);
            core.step(net.now, Input::Tick, &mut effects);
            continue;
        };
        if prev.index == LogIndex(0) {
            break;
        }
        asked += 1;
        assert!(asked < 5, "it asks the same again and again");
        let response = Response::Append {
            term: core.term(),
            success: false,
            last_log: LogIndex(0),
            features: Features(0),
            incarnation: Incarnation::BOOTSTRAP,
        };
        core.step(net.now, Input::Response { from: "b".into(), sequence, response }, &mut effects);
    }
}
