//! Leadership transfer when the leader's state machine stalls.
//!
//! The prefix `l12` is the id of this fault, a stalled state machine on the leader, in `tests/simulation/catalogue.md`.

use super::*;

/// Longer than the apply stall limit.
const LONG_WAIT_MS: u64 = 100_000;

/// A cluster led by `a`, with a committed entry that the given servers do not apply.
fn with_stalled_apply(apply_stalled: &[&str]) -> Cluster {
    let mut cluster = Cluster::new(&["a", "b", "c"], &[]);
    cluster.advance(200);
    cluster.apply_stalled = apply_stalled.iter().map(|id| (*id).into()).collect();
    cluster.propose("a");
    cluster.advance(10);
    assert_eq!(
        (cluster.core("a").commit_index(), cluster.core("b").commit_index()),
        (LogIndex(3), LogIndex(3))
    );
    cluster
}

#[test]
fn l12_stalled_leader_transfers_after_apply_limit() {
    let mut cluster = with_stalled_apply(&["a", "b"]);
    let limit = Config::default().apply_stall_limit.expect("on by default");
    let term = cluster.core("a").term();
    cluster.advance(u64::try_from(limit.as_millis()).expect("fits in u64") - 100);
    assert_eq!(cluster.leader(), "a");
    cluster.advance(200);
    assert_eq!(cluster.leader(), "c", "only c has applied everything");
    cluster.advance(LONG_WAIT_MS);
    assert_eq!(
        (cluster.leader().as_str(), cluster.core("c").term()),
        ("c", term.next()),
        "leadership should move only once"
    );
}

#[test]
fn l12_stalled_leader_stays_without_better_voter() {
    for (apply_stalled, isolated, no_limit) in
        [(&["a", "b", "c"][..], None, false), (&["a", "b"], Some("c"), false), (&["a"], None, true)]
    {
        let mut cluster = with_stalled_apply(apply_stalled);
        let term = cluster.core("a").term();
        cluster.isolated.extend(isolated.map(ServerId::from));
        for core in cluster.cores.values_mut().filter(|_| no_limit) {
            core.config.apply_stall_limit = None;
        }
        cluster.advance(LONG_WAIT_MS);
        assert_eq!(
            (cluster.leader().as_str(), cluster.core("a").term()),
            ("a", term),
            "stalled: {apply_stalled:?}"
        );
    }
}

/// A long backlog counts as a stall. A short, constant lag does not.
#[test]
fn l12_stall_is_measured_from_commit_time() {
    for (lag, transfers) in [(1, false), (50, true)] {
        let mut cluster = with_stalled_apply(&["a"]);
        // One command is committed per second, and applied `lag` seconds later.
        for second in 0..100_u64 {
            if cluster.leader() != "a" {
                break;
            }
            cluster.propose("a");
            cluster.advance(1000);
            let index = LogIndex(3 + second.saturating_sub(lag));
            cluster.queue.push_back(("a".into(), Input::Applied { index }));
        }
        assert_eq!(cluster.leader() != "a", transfers, "{lag} s behind");
    }
}
