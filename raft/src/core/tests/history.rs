//! A majority is rolled back, and commits other entries under the same terms and indexes.

use super::*;

fn disk(core: &RaftCore) -> Persisted {
    Persisted {
        hard_state: core.hard_state().clone(),
        snapshot: core.snapshot().cloned(),
        base: core.log.base(),
        entries: core.entries(core.first_index(), core.last().index, usize::MAX),
        commit: core.commit_index(),
    }
}

fn start(cluster: &mut Cluster, id: &str, disk: Persisted) {
    cluster.next += 1;
    let me = Peer::new(id, format!("{id}:1"));
    let core = RaftCore::restore(me, &Config::default(), cluster.next, cluster.now, disk, &mut Vec::new());
    let core = core.expect("a valid disk");
    cluster.queue.push_back((id.into(), Input::Applied { index: core.commit_index() }));
    cluster.cores.insert(id.into(), core);
}

fn restart(cluster: &mut Cluster, id: &str) {
    let disk = disk(cluster.core(id));
    start(cluster, id, disk);
}

/// Restarts all servers, and lets `a` commit `writes` commands in a new term.
fn run_term(cluster: &mut Cluster, writes: usize) {
    for id in ["a", "b", "c"] {
        restart(cluster, id);
    }
    cluster.request("a", |_| Input::Campaign);
    for _ in 0..writes {
        cluster.propose("a");
    }
    cluster.advance(100);
}

fn compact(cluster: &mut Cluster, id: &str) {
    let meta = cluster.core(id).snapshot_meta(cluster.core(id).commit_index());
    cluster.request(id, |_| Input::SnapshotTaken { meta });
    cluster.cores.get_mut(&ServerId::from(id)).expect("a server").compact_to_snapshot();
    cluster.advance(20);
}

/// `a` and `b` return to their disks from before `c` got 5 writes, then commit `writes` in each of `terms` terms.
fn check(rolls_back: bool, terms: usize, writes: usize, compacted: &[&str]) {
    let case = format!("{terms} terms of {writes} writes, compacted on {compacted:?}");
    let mut cluster = Cluster::new(&["a", "b", "c"], &[]);
    cluster.advance(200);
    let images = ["a", "b"].map(|id| (id, disk(cluster.core(id))));
    run_term(&mut cluster, 5);
    cluster.isolated.push("c".into());
    for (id, image) in images.into_iter().filter(|_| rolls_back) {
        start(&mut cluster, id, image);
    }
    for _ in 0..terms {
        run_term(&mut cluster, writes);
    }
    for id in compacted {
        compact(&mut cluster, id);
    }
    restart(&mut cluster, "c");
    let before = cluster.core("c").history();
    cluster.isolated.clear();
    cluster.advance(2000);
    for _ in 0..10 {
        cluster.propose("a");
    }
    cluster.advance(200);
    let (leader, follower) = (cluster.core("a"), cluster.core("c"));
    assert_eq!(leader.commit_index(), leader.last().index, "{case}");
    let expected = if rolls_back { before } else { leader.history() };
    assert_eq!((follower.conflict().is_some(), follower.history()), (rolls_back, expected), "{case}");

    // Two servers that cannot commit together must not keep electing each other.
    cluster.isolated.push("b".into());
    cluster.advance(5000);
    let term = cluster.core("a").term();
    cluster.advance(5000);
    assert_eq!(cluster.core("a").term(), term, "{case}");
}

#[test]
fn follower_keeps_its_entries_exactly_if_the_majority_was_rolled_back() {
    for rolls_back in [false, true] {
        for (terms, writes) in [(1, 0), (1, 5), (1, 9), (2, 0), (2, 5), (3, 9)] {
            for compacted in [&[][..], &["a"], &["c"], &["a", "c"]] {
                check(rolls_back, terms, writes, compacted);
            }
        }
    }
}

/// `a` and `b` return to disks from before `d` and `e` joined, and hold this many elections among themselves. The other three
/// hold one.
fn two_quorums(elections: usize) -> Cluster {
    let mut cluster = Cluster::new(&["a", "b", "c"], &["d", "e"]);
    cluster.advance(2000);
    let images = ["a", "b"].map(|id| (id, disk(cluster.core(id))));
    for id in ["d", "e"] {
        cluster.change(&cluster.leader(), voter(id));
        cluster.advance(500);
    }
    let elect = |cluster: &mut Cluster, side: &[&str]| {
        cluster.isolated = cluster.cores.keys().filter(|id| !side.contains(&id.as_str())).cloned().collect();
        side.iter().for_each(|id| restart(cluster, id));
        cluster.request(side[0], |_| Input::Campaign);
        cluster.propose(side[0]);
        cluster.advance(10);
    };
    elect(&mut cluster, &["c", "d", "e"]);
    images.into_iter().for_each(|(id, image)| start(&mut cluster, id, image));
    (0..elections).for_each(|_| elect(&mut cluster, &["a", "b"]));
    cluster.isolated.clear();
    cluster
}

#[test]
fn each_of_two_quorums_keeps_a_leader_of_its_own_history() {
    for elections in 1..=3 {
        let mut cluster = two_quorums(elections);
        cluster.advance(10_000);
        let terms = |cluster: &Cluster| Vec::from_iter(cluster.cores.values().map(RaftCore::term));
        let settled = terms(&cluster);
        cluster.advance(60_000);
        assert_eq!(terms(&cluster), settled, "after {elections} elections");
        for side in [&["a", "b"][..], &["c", "d", "e"]] {
            let leader = cluster.core(side[0]).leader().expect("a leader").id.to_string();
            assert!(side.contains(&leader.as_str()), "{leader} leads {side:?}");
            cluster.propose(&leader);
            cluster.advance(100);
            let last = cluster.core(&leader).last();
            assert!(side.iter().all(|id| cluster.core(id).history().last() == last));
            assert!(cluster.core(side[0]).rivals().len() > 0, "{side:?} has not noticed the other side");
        }
    }
}
