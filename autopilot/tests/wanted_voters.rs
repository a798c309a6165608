//! The way to the voters that a promoter wants, when servers fail or are not eligible.

use std::time::Duration;

use autopilot::testing::Conformance;
use autopilot::{Promoter, PromoterExt, ServerState, StablePromoter};

use crate::support::promoters::{proposing, take};
use crate::support::rounds::{findings, stable};

fn only(inner: impl Promoter, eligible: &'static [&str]) -> impl Promoter {
    inner.restrict("not a core server", |server| eligible.contains(&server.id.as_str()))
}

#[test]
fn dead_voters_are_dropped_when_fewer_voters_are_wanted() {
    for mut cluster in
        [stable(4, 0).failed("n4"), stable(5, 0).failed("n5"), stable(5, 0).failed("n4").failed("n5")]
    {
        cluster.settle(&take(3));
        assert_eq!(cluster.voters(), ["n1", "n2", "n3"]);
    }
}

#[test]
fn dead_voters_stay_while_their_votes_are_wanted() {
    assert_eq!(stable(5, 0).failed("n4").failed("n5").settle(&take(5)), []);
}

#[test]
fn healthy_voter_is_not_demoted_before_a_dead_one() {
    let cluster = stable(5, 0).failed("n5").healthy_for("n5", Duration::ZERO);
    let cluster = cluster.with(|it| it.history.voter_removed_at = Some(it.now - Duration::from_secs(1)));
    assert_eq!(cluster.round(&take(3)).plan.step, None, "n5 waits for the cool-down, and n4 for n5");
}

#[test]
fn voters_stay_if_too_few_servers_are_eligible() {
    for eligible in [&[][..], &["n1"], &["n1", "n2", "n3", "n4"]] {
        for promoter in [&only(StablePromoter, eligible) as &dyn Promoter, &only(take(5), eligible)] {
            let mut cluster = stable(5, 0);
            assert_eq!(cluster.settle(promoter), [], "{eligible:?}");
            let finding = findings(&cluster, promoter).remove(0);
            assert!(
                finding.code == "too-few-eligible" && finding.text.contains("not a core server"),
                "{finding}"
            );
        }
    }
}

#[test]
fn empty_set_of_voters_demotes_nobody() {
    assert_eq!(stable(4, 0).settle(&take(0)), []);
}

#[test]
fn ineligible_voters_are_demoted_down_to_the_wanted_number() {
    let mut cluster = stable(5, 0);
    cluster.settle(&only(take(3), &["n4", "n5"]));
    assert_eq!(cluster.voters()[1..], ["n4", "n5"]);
}

#[test]
fn ineligible_voters_are_replaced_one_by_one() {
    let mut cluster = stable(3, 4);
    cluster.settle(&only(StablePromoter, &["n4", "n5", "n6", "n7"]));
    assert_eq!(cluster.voters(), ["n4", "n5", "n6", "n7"]);
}

#[test]
fn dead_voter_is_dropped_before_an_ineligible_one() {
    let mut cluster = stable(4, 0).failed("n4");
    cluster.settle(&only(StablePromoter, &["n1", "n2", "n4"]));
    assert_eq!(cluster.voters(), ["n1", "n2", "n3"]);
}

#[test]
#[should_panic = "would leave fewer than three"]
fn conformance_rejects_a_promoter_that_shrinks_after_a_failure() {
    let mut cluster = stable(5, 0).config(|config| config.cleanup_dead_servers = false);
    cluster = cluster.meta("n5", "critical", "yes");
    Conformance::new().situation(cluster).check(&take(5).extend_with(|input, changes| {
        if input.state.servers.values().any(|it| it.meta.contains_key("critical") && !it.health.healthy) {
            *changes = take(2).changes(input);
        }
    }));
}

fn choosing(choose: fn(Vec<&ServerState>) -> Vec<&ServerState>) -> impl Promoter {
    proposing(move |input| {
        input.changes_to(choose(input.reliable_voters().chain(input.candidates()).collect()), "chosen")
    })
}

#[test]
fn demotions_for_eligibility_do_not_lower_the_number_asked_for() {
    let per_rack = || {
        choosing(|mut servers| {
            let mut racks = std::collections::BTreeSet::new();
            servers.retain(|it| racks.insert(&it.meta["rack"]));
            servers
        })
    };
    let racks = stable(3, 1).meta("n1", "rack", "a").meta("n2", "rack", "b").meta("n3", "rack", "c");
    let mut cluster = racks.clone().meta("n4", "rack", "a");
    cluster.settle(&only(per_rack(), &["n4"]));
    assert_eq!(cluster.voters().len(), 3);

    let mut cluster = racks.meta("n4", "rack", "c");
    cluster.settle(&only(per_rack(), &["n1", "n4"]));
    assert_eq!(cluster.voters(), ["n1", "n2", "n4"]);
}

#[test]
fn promoter_that_rounds_down_loses_no_tolerance() {
    let odd = || choosing(|servers| servers[..(servers.len() - 1) | 1].to_vec());
    assert_eq!(stable(3, 0).settle(&only(odd(), &["n1", "n2"])), []);
    let mut cluster = stable(7, 0).failed("n7");
    cluster.settle(&odd());
    assert_eq!(cluster.state(&odd()).failure_tolerance, 2);
}

#[test]
fn edit_that_drops_a_promotion_drops_its_demotion() {
    let newest = choosing(|servers| servers.into_iter().rev().take(3).collect());
    assert_eq!(stable(3, 2).settle(&newest.extend_with(|_, changes| changes.promotions.clear())), []);
}
