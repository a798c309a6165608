//! A leader whose heartbeats arrive, but which cannot commit.

use super::*;

/// A cluster whose leader `a` has appended an entry after `fault` began.
fn after_proposal(fault: impl FnOnce(&mut Cluster)) -> Cluster {
    let mut cluster = Cluster::new(&["a", "b", "c"], &[]);
    cluster.advance(200);
    fault(&mut cluster);
    cluster.propose("a");
    cluster
}

#[test]
fn leader_whose_entries_do_not_arrive_steps_down() {
    let mut cluster = after_proposal(|cluster| cluster.small_mtu.push("a".into()));
    cluster.advance(9_000);
    assert_eq!(cluster.leader(), "a");
    cluster.advance(4_000);
    let leader = cluster.leader();
    assert_ne!(leader, "a", "the longest log must not win the election back");
    cluster.propose(&leader);
    assert_eq!(cluster.core(&leader).commit_index(), cluster.core(&leader).last().index);
}

#[test]
fn leader_stays_if_the_others_could_not_commit_either() {
    let faults: [fn(&mut Cluster); 3] = [
        |cluster| cluster.disk_stalled.extend(["b".into(), "c".into()]),
        |cluster| {
            cluster.small_mtu = vec!["a".into()];
            cluster.isolated = vec!["c".into()];
        },
        |cluster| {
            cluster.disk_stalled = vec!["b".into()];
            cluster.isolated = vec!["c".into()];
        },
    ];
    for (number, fault) in faults.into_iter().enumerate() {
        let mut cluster = after_proposal(fault);
        let term = cluster.core("a").term();
        cluster.advance(60_000);
        assert_eq!((cluster.leader().as_str(), cluster.core("a").term()), ("a", term), "fault {number}");
    }
}

#[test]
fn leader_whose_log_read_hangs_gives_way_until_it_returns() {
    let mut cluster = Cluster::new(&["a", "b", "c"], &[]);
    cluster.advance(2000);
    let leader = cluster.leader();
    let id = ServerId::from(&*leader);
    let core = cluster.cores.get_mut(&id).unwrap();
    let entries = core.entries(LogIndex(1), LogIndex(1), usize::MAX);
    core.set_cache_limit(0);
    core.read_committed(Consumer::Application, LogIndex(1), LogIndex(1), usize::MAX);
    let fetch = core.next_fetch().expect("the entry is only on disk");
    cluster.advance(4000);
    assert_eq!(cluster.leader(), leader);
    cluster.advance(4000);
    assert_ne!(cluster.leader(), leader);
    let core = cluster.cores.get_mut(&id).unwrap();
    assert!(!core.may_campaign());
    core.fetched(fetch, Ok(entries)).unwrap();
    assert!(core.may_campaign());
}
