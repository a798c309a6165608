//! When a server may be removed, evicted or stopped.

use autopilot::core::Evidence;
use autopilot::internals::{check_evictions, safe_to_stop};
use autopilot::testing::Situation;
use autopilot::{NodeStatus, Reason};

use super::{Edit, NOW, decides, scripted};
use crate::support::id;
use crate::support::rounds::{healthy, run, stable};

#[test]
fn hold_protects_a_nonvoter_until_it_has_left() {
    let held = healthy(3, 1).failed("n4").held("n4");
    decides(&held, &scripted(), "remove n4 leaving");
    decides(&held.status("n4", NodeStatus::Left), &scripted(), "remove n4 failed");
}

#[test]
fn limits_spare_only_a_dead_voter_that_is_replaced_or_surplus() {
    let spent =
        |it: Situation| it.config(|it| it.min_quorum = 2).with(|it| it.history.removals = vec![NOW; 5]);
    decides(&spent(stable(3, 0).failed("n3")), &scripted(), "remove n3 removal-budget");
    decides(
        &spent(stable(4, 1).failed("n4").failed("n5")),
        &scripted(),
        "remove n5 removal-budget, remove n4 failed",
    );
    let strict = stable(4, 0).config(|it| it.removal.only_when_replaced = true);
    decides(&strict.failed("n4"), &scripted(), "remove n4 not-replaced");
    let replaced = || stable(3, 0).voter("n4").failed("n3");
    decides(&replaced().config(|it| it.min_quorum = 4), &scripted(), "remove n3 failed");
    decides(
        &healthy(4, 0).with(|it| it.history.changes = vec![NOW; 30]),
        &scripted().demote("n4").require_voters(3),
        "demote n4 rate-limit",
    );
}

#[test]
fn member_is_replaced_once_its_vote_or_its_place_is_taken() {
    let evidence: Evidence = serde_json::from_str(r#"{"voted": ["n2"], "replaced": ["n3"]}"#).unwrap();
    assert_eq!(["n1", "n2", "n3"].map(|it| evidence.is_replaced(&id(it))), [false, true, true]);
}

#[test]
fn min_quorum_does_not_prevent_the_eviction_of_a_nonvoter() {
    let cluster = healthy(3, 1).config(|it| it.min_quorum = 3);
    let evict = |server| check_evictions(&cluster.inputs, &run(&cluster).state, &[id(server)], false);
    assert_eq!(evict("n3"), Err((id("n3"), Reason::MinQuorum { voters: 2, min_quorum: 3 })));
    assert_eq!(evict("n4"), Ok(()));
}

#[test]
fn unready_voter_counts_only_for_the_stop_of_an_unhealthy_one() {
    let is_safe = |it: Situation| safe_to_stop(&run(&it).state, &it.inputs.overrides, &id("n3"), NOW).safe;
    assert!(!is_safe(healthy(3, 0).unready("n2")));
    assert!(is_safe(healthy(3, 0).unready("n2").unready("n3")));
}
