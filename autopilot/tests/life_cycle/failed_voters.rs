//! The grace period protects a server's membership, not its vote.

use std::time::Duration;

use autopilot::plan::Action;
use autopilot::testing::Situation;
use autopilot::{Cluster, ClusterError, Config, Promoter, PromoterInput, ServerState, StablePromoter};

use super::Fleet;
use crate::support::fakes::{address, kill};
use crate::support::promoters::take;
use crate::support::rounds::{demote, stable, step};
use crate::support::{id, sleep_secs};

impl Fleet {
    fn voters(&self) -> String {
        let mut voters: Vec<_> = self.cluster.voters().iter().map(ToString::to_string).collect();
        voters.sort();
        voters.join(" ")
    }

    fn configure(&self, edit: impl FnOnce(&mut Config)) {
        let mut config = Config::default();
        edit(&mut config);
        self.application.set_config(Some(config));
    }

    fn blocked_by(&self, server: &str) -> &'static str {
        self.autopilot.state().servers[&server.into()].blocked_by.as_ref().unwrap().code()
    }
}

/// Vetoes every demotion.
struct Keeping;

impl Promoter for Keeping {
    fn name(&self) -> &str {
        "keeping"
    }

    fn changes(&self, input: &PromoterInput<'_>) -> autopilot::Changes {
        StablePromoter.changes(input)
    }

    fn keep_voter(&self, _: &PromoterInput<'_>, _: &ServerState) -> Option<String> {
        Some(String::from("pinned"))
    }
}

#[tokio::test(start_paused = true)]
async fn replacement_takes_the_vote_whether_or_not_the_engine_swaps() {
    for engine in ["swaps", "refuses the swap", "has no swaps"] {
        let fleet = Fleet::start(3, 0, StablePromoter).await;
        fleet.kill("n3", 1).await;
        fleet.add("n4", 9).await;
        match engine {
            "refuses the swap" => fleet.cluster.fail_next(ClusterError::Unsupported { what: "swap" }),
            _ => fleet.cluster.atomic(engine == "swaps"),
        }
        sleep_secs(2).await;
        assert_eq!((&*fleet.voters(), fleet.has("n3")), ("n1 n2 n4", true), "{engine}");
        sleep_secs(16).await;
        assert!(fleet.has("n3"), "{engine}");
        sleep_secs(5).await;
        assert_eq!((fleet.has("n3"), fleet.autopilot.state().stable_size), (false, Some(3)), "{engine}");
    }
}

#[tokio::test(start_paused = true)]
async fn second_step_needs_neither_cleanup_nor_a_known_size() {
    let mut fleet = Fleet::start(3, 0, StablePromoter).await;
    fleet.configure(|it| (it.cleanup_dead_servers, it.min_quorum) = (false, 5));
    fleet.cluster.atomic(false);
    fleet.kill("n3", 4).await;
    fleet.autopilot.stop().await;
    fleet.application.set_ledger(None);
    fleet.fail_over().await;
    fleet.add("n4", 11).await;
    assert_eq!((&*fleet.voters(), fleet.autopilot.state().failure_tolerance), ("n1 n2 n4", 1));
}

/// The cluster is below its floor, and a pause holds the second step back until another server leads.
#[tokio::test(start_paused = true)]
async fn next_leader_takes_the_second_step_once() {
    let mut fleet = Fleet::start(5, 0, StablePromoter).await;
    fleet.cluster.atomic(false);
    fleet.set_min_quorum(3);
    fleet.kill("n4", 0).await;
    fleet.kill("n5", 60).await;
    fleet.set_min_quorum(0);
    fleet.kill("n3", 4).await;
    fleet.autopilot.pause(Duration::from_secs(600), "").await.unwrap();
    fleet.add("n6", 12).await;
    fleet.cluster.add_voter(id("n6"), address("n6").into(), None).await.unwrap();
    sleep_secs(12).await;
    fleet.fail_over().await;
    sleep_secs(3).await;
    assert_eq!((&*fleet.voters(), fleet.autopilot.state().stable_size), ("n1 n2 n3 n6", Some(5)));
    assert_eq!(fleet.decision(Action::Remove, "n3"), "grace", "the promotion has paid for the floor");
    fleet.autopilot.resume().await.unwrap();
    sleep_secs(15).await;
    assert_eq!(fleet.voters(), "n1 n2 n6");
    fleet.kill("n6", 60).await;
    assert_eq!(fleet.voters(), "n1 n2 n6");
}

#[tokio::test(start_paused = true)]
async fn demoted_voters_occupy_the_budget_only_while_they_are_down() {
    let fleet = Fleet::start(7, 0, StablePromoter).await;
    let grace = Some(Duration::from_secs(3_600));
    fleet.configure(|it| (it.min_quorum, it.removal.budget, it.removal.voter_after) = (3, 2, grace));
    fleet.kill("n6", 0).await;
    fleet.kill("n7", 15).await;
    fleet.kill("n4", 0).await;
    fleet.kill("n5", 30).await;
    assert_eq!(fleet.voters(), "n1 n2 n3 n4 n5");
    fleet.autopilot.cordon("n6", "").await.unwrap();
    fleet.autopilot.cordon("n7", "").await.unwrap();
    fleet.revive("n6", 0).await;
    fleet.revive("n7", 15).await;
    assert_eq!(fleet.voters(), "n1 n2 n3");
}

#[tokio::test(start_paused = true)]
async fn swapped_voter_keeps_its_grace_period_if_nonvoters_have_none() {
    let fleet = Fleet::start(3, 0, StablePromoter).await;
    fleet.configure(|it| it.removal.nonvoter_after = Some(Duration::ZERO));
    fleet.add("n4", 4).await;
    fleet.cluster.silent("n3", Duration::from_secs(60));
    sleep_secs(7).await;
    assert_eq!(fleet.voters(), "n1 n2 n4");
    fleet.kill("n3", 25).await;
    assert!(fleet.has("n3"));
}

#[tokio::test(start_paused = true)]
async fn promotion_waits_while_the_failed_voter_must_keep_its_vote() {
    for obstacle in ["veto", "witnesses"] {
        let fleet = match obstacle {
            "veto" => Fleet::start(3, 0, Keeping).await,
            _ => Fleet::start(3, 0, StablePromoter).await,
        };
        fleet.configure(|it| it.health.witnesses = if obstacle == "witnesses" { 2 } else { 0 });
        fleet.kill("n3", 1).await;
        fleet.add("n4", 12).await;
        assert_eq!((&*fleet.voters(), fleet.blocked_by("n4")), ("n1 n2 n3", "raises-quorum"), "{obstacle}");
        fleet.add("n5", 11).await;
        assert_eq!(fleet.voters(), "n1 n2 n3 n4 n5", "{obstacle}: two promotions raise the tolerance");
    }
}

#[tokio::test(start_paused = true)]
async fn dead_voters_are_demoted_if_that_helps_and_their_removal_would_be_allowed() {
    async fn voters_left(voters: usize, dead: &[&str], edit: fn(&mut Config)) -> usize {
        let fleet = Fleet::start(voters, 0, StablePromoter).await;
        fleet.configure(edit);
        for server in dead {
            kill(&fleet.cluster, &fleet.application, server);
        }
        sleep_secs(2).await;
        assert_eq!(fleet.cluster.ids().len(), voters, "no server is removed yet");
        assert_eq!(fleet.autopilot.state().stable_size, Some(voters));
        fleet.cluster.voters().len()
    }

    assert_eq!(voters_left(4, &["n4"], |_| {}).await, 3);
    assert_eq!(voters_left(4, &["n4"], |it| it.min_quorum = 4).await, 4);
    assert_eq!(voters_left(4, &["n4"], |it| it.removal.only_when_replaced = true).await, 4);
    assert_eq!(voters_left(4, &["n4"], |it| it.cleanup_dead_servers = false).await, 4);
    assert_eq!(voters_left(4, &["n4"], |it| it.removal.swap = false).await, 4);
    assert_eq!(voters_left(4, &["n4"], |it| it.health = Config::reference().health).await, 4);

    assert_eq!(voters_left(5, &["n5"], |it| it.min_quorum = 3).await, 5, "four voters tolerate no more");
    assert_eq!(voters_left(5, &["n4", "n5"], |_| {}).await, 5, "the floor keeps them");
    assert_eq!(voters_left(5, &["n4", "n5"], |it| it.min_quorum = 4).await, 5);
    assert_eq!(voters_left(5, &["n4", "n5"], |it| it.min_quorum = 3).await, 3);
}

#[tokio::test(start_paused = true)]
async fn veto_keeps_a_dead_voter_until_its_removal() {
    let fleet = Fleet::start(4, 0, Keeping).await;
    fleet.kill("n4", 25).await;
    assert!(fleet.votes("n4"));
    sleep_secs(10).await;
    assert!(!fleet.has("n4"));
}

#[tokio::test(start_paused = true)]
async fn later_death_waits_for_the_cool_down() {
    let fleet = Fleet::start(6, 0, StablePromoter).await;
    fleet.set_min_quorum(3);
    fleet.kill("n6", 4).await;
    kill(&fleet.cluster, &fleet.application, "n5");
    fleet.configure(|it| (it.min_quorum, it.health.suspension) = (3, Duration::ZERO));
    fleet.kill("n4", 5).await;
    assert_eq!(fleet.voters(), "n1 n2 n3 n4 n5");
    sleep_secs(3).await;
    assert_eq!(fleet.voters(), "n1 n2 n3");
}

#[tokio::test(start_paused = true)]
async fn demoted_voters_return_without_stabilization_if_that_raises_the_tolerance() {
    let mut fleet = Fleet::start(5, 0, StablePromoter).await;
    fleet.set_min_quorum(3);
    kill(&fleet.cluster, &fleet.application, "n5");
    fleet.kill("n4", 10).await;
    fleet.revive("n4", 5).await;
    assert_eq!(fleet.blocked_by("n4"), "probation", "a fourth voter gains nothing");
    fleet.fail_over().await;
    fleet.revive("n5", 4).await;
    assert_eq!(fleet.voters(), "n1 n2 n3 n4 n5");
}

#[tokio::test(start_paused = true)]
async fn requested_removal_of_a_demoted_voter_lowers_the_stable_size() {
    for is_cleanup in [false, true] {
        let fleet = Fleet::start(4, 0, StablePromoter).await;
        fleet.kill("n4", 6).await;
        assert!(!fleet.votes("n4"));
        if is_cleanup {
            fleet.autopilot.remove_dead_servers().await.unwrap();
        } else {
            fleet.autopilot.remove_server("n4").await.unwrap();
        }
        sleep_secs(4).await;
        assert_eq!((fleet.has("n4"), fleet.autopilot.state().stable_size), (false, Some(3)));
    }
}

/// All changes happen in the first two minutes. The restarts then continue for two windows of the removal budget.
#[tokio::test(start_paused = true)]
async fn voter_that_restarts_every_twenty_seconds_causes_few_changes() {
    for (voters, is_one_gone, changes_max) in [(3, false, 0), (4, false, 5), (5, false, 0), (5, true, 6)] {
        let fleet = Fleet::start(voters, 0, StablePromoter).await;
        fleet.set_min_quorum(3);
        if is_one_gone {
            fleet.kill("n5", 60).await;
        }
        let restart_for = async |time: Duration| {
            for _ in 0..time.as_secs() / 20 {
                fleet.kill("n3", 6).await;
                fleet.revive("n3", 14).await;
            }
        };
        restart_for(Duration::from_secs(120)).await;
        let changes = fleet.cluster.performed();
        assert!(changes.len() <= changes_max, "{voters} voters: {changes:?}");
        restart_for(Config::default().removal.window * 2).await;
        assert_eq!(fleet.cluster.performed(), changes, "{voters} voters");
        assert!(fleet.has("n3"));
    }
}

#[tokio::test(start_paused = true)]
async fn voters_that_keep_restarting_together_soon_stay_nonvoters() {
    let fleet = Fleet::start(5, 0, StablePromoter).await;
    fleet.set_min_quorum(3);
    for _ in 0..30 {
        kill(&fleet.cluster, &fleet.application, "n5");
        fleet.kill("n4", 6).await;
        fleet.revive("n5", 0).await;
        fleet.revive("n4", 14).await;
    }
    let changes = fleet.cluster.performed();
    assert!(changes.len() <= 14, "{changes:?}");
    assert_eq!(fleet.voters(), "n1 n2 n3");
}

#[tokio::test(start_paused = true)]
async fn approved_restart_does_not_delay_the_replacement_of_another_voter() {
    let fleet = Fleet::start(5, 1, take(5)).await;
    assert!(fleet.autopilot.safe_to_stop("n5").await.unwrap().safe);
    fleet.kill("n5", 1).await;
    fleet.kill("n4", 4).await;
    assert_eq!(fleet.voters(), "n1 n2 n3 n5 n6");
}

#[tokio::test(start_paused = true)]
async fn server_that_joins_right_after_a_death_is_a_replacement() {
    let fleet = Fleet::start(3, 0, StablePromoter).await;
    fleet.cluster.silent("n3", Duration::from_millis(150));
    fleet.add("n4", 0).await;
    tokio::time::sleep(Duration::from_millis(200)).await;
    fleet.kill("n3", 180).await;
    assert_eq!(fleet.autopilot.capacity().unwrap().missing, []);
}

#[tokio::test(start_paused = true)]
async fn suspect_that_makes_room_keeps_a_voters_grace_period() {
    let fleet = Fleet::start(4, 0, StablePromoter).await;
    fleet.cluster.silent("n4", Duration::from_secs(1));
    assert!(fleet.autopilot.prepare_stop("n3").await.unwrap().safe);
    assert!(!fleet.votes("n4"));
    sleep_secs(1).await;
    fleet.kill("n4", 25).await;
    assert!(fleet.has("n4"));
}

#[test]
fn demotions_that_help_only_together_need_budget_for_all_and_share_the_cool_down() {
    let just_died = |it: Situation, id| {
        let it = it.failed(id).healthy_for(id, Duration::from_secs(5));
        it.config(|it| it.min_quorum = 3)
    };
    let five = just_died(just_died(stable(5, 0), "n4"), "n5");
    for (spent, expected) in [(3, demote("n4")), (4, None)] {
        assert_eq!(step(&five.clone().with(|it| it.history.removals = vec![it.now; spent])), expected);
    }
    let four = just_died(stable(4, 0), "n4");
    let without_budget = four.clone().with(|it| it.history.removals = vec![it.now; 5]);
    assert_eq!(step(&without_budget), demote("n4"), "a fourth voter is surplus");
    let four = four.with(|it| it.history.voter_removed_at = Some(it.now - Duration::from_secs(6)));
    assert_eq!(step(&four), None);
    let after_failover = four.with(|it| it.history.first_state_at = Some(it.now - Duration::from_secs(5)));
    assert_eq!(step(&after_failover), demote("n4"));
}

#[tokio::test(start_paused = true)]
async fn rolling_restart_with_approved_stops_moves_no_vote() {
    for voters in [3, 4, 5] {
        let fleet = Fleet::start(voters, 0, StablePromoter).await;
        fleet.set_min_quorum(3);
        for number in 2..=voters {
            let server = format!("n{number}");
            assert!(fleet.autopilot.safe_to_stop(&*server).await.unwrap().safe);
            fleet.kill(&server, 20).await;
            fleet.revive(&server, 6).await;
        }
        assert_eq!(fleet.cluster.performed(), [], "{voters} voters");
    }
}
