//! Incarnations of wiped servers, and under a legacy (hashicorp/raft) leader that ignores them.

use super::*;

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
        cluster.queue.push_back(((*id).into(), Input::request(from, request, reply, None)));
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
    let configuration = append_from_legacy_leader(&mut cluster, &["a", "b", "c"], 1);
    assert_eq!(*cluster.core("b").configuration(), configuration);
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
        let configuration = append_from_legacy_leader(&mut cluster, &["b"], committed);
        assert_eq!(*cluster.core("b").configuration(), configuration);
        assert!(!cluster.core("b").incarnation().is_bootstrap(), "{committed}");
    }
}

/// The leader readmits a wiped voter by demoting it and promoting it again once it keeps up. Under this load the
/// follower always lags by more entries than fit in one request.
#[test]
fn wiped_voter_is_readmitted_under_load() {
    let mut cluster = Cluster::new(&["a", "b", "c"], &[]);
    cluster.advance(200);
    cluster.cores.get_mut(&"a".into()).expect("a server").config.append_entries_max = 2;
    let (me, empty) = (Peer::new("c", "c:1"), Persisted::default());
    let wiped = RaftCore::restore(me, &Config::default(), 9, cluster.now, empty, &mut Vec::new());
    cluster.cores.insert("c".into(), wiped.expect("an empty disk"));
    cluster.disk_stalled.push("c".into());
    for _ in 0..100 {
        let writes = std::mem::take(&mut cluster.writes);
        for _ in 0..5 {
            cluster.propose("a");
        }
        cluster.advance(10);
        for (id, through) in writes {
            cluster.queue.push_back((id, Input::Persisted { through }));
        }
        cluster.run();
    }
    let incarnation = cluster.core("c").incarnation();
    assert!(!incarnation.is_bootstrap(), "c should have a new incarnation");
    assert!(cluster.core("a").configuration().is_voter_as(&"c".into(), incarnation));
}
