//! Making room for a server that stops, leaves or loses its address.

use autopilot::overrides::LeaveResponse;
use autopilot::{KnownServer, StablePromoter};

use super::Fleet;
use crate::support::fakes::{address, alive};

#[tokio::test(start_paused = true)]
async fn stopped_voters_are_demoted_down_to_three() {
    let fleet = Fleet::start(9, 0, StablePromoter).await;
    fleet.set_min_quorum(9);
    for server in ["n9", "n8", "n7", "n6", "n5", "n4", "n3"] {
        assert!(fleet.autopilot.prepare_stop(server).await.unwrap().safe, "{server}");
        fleet.kill(server, 1).await;
    }
    assert!(!fleet.autopilot.prepare_stop("n2").await.unwrap().safe);
    assert_eq!((fleet.cluster.voters().len(), fleet.cluster.ids().len()), (3, 9));
}

#[tokio::test(start_paused = true)]
async fn leave_demotes_a_stopped_voter() {
    let fleet = Fleet::start(5, 0, StablePromoter).await;
    fleet.kill("n5", 0).await;
    fleet.kill("n4", 0).await;
    assert_eq!(fleet.autopilot.leave("n3").await.unwrap(), LeaveResponse::Left);
    assert_eq!((fleet.cluster.voters().len(), fleet.cluster.ids().len()), (3, 4));
}

#[tokio::test(start_paused = true)]
async fn refresh_with_fixed_addresses_keeps_the_quorum_under_min_quorum() {
    let fleet = Fleet::start(3, 0, StablePromoter).await;
    fleet.set_min_quorum(3);
    for (old, new) in [("n2", "n4"), ("n3", "n5")] {
        assert!(fleet.autopilot.prepare_stop(old).await.unwrap().safe);
        assert_eq!(fleet.cluster.voters().len(), 3);
        fleet.kill(old, 2).await;
        fleet.autopilot.admit(new, address(old), None).await.unwrap();
        fleet.revive(new, 6).await;
        assert!(!fleet.votes(new));
    }
    let capacity = fleet.autopilot.capacity().unwrap();
    assert_eq!((capacity.wanted, capacity.missing.len(), capacity.terminable.len()), (3, 0, 0));
}

#[tokio::test(start_paused = true)]
async fn no_vote_moves_if_that_cannot_make_room() {
    let fleet = Fleet::start(1, 0, StablePromoter).await;
    fleet.add("n2", 6).await;
    assert!(!fleet.autopilot.prepare_stop("n1").await.unwrap().safe);
    assert!(!fleet.votes("n2"));
}

#[tokio::test(start_paused = true)]
async fn next_leader_ends_a_hold_only_after_a_restart() {
    let mut fleet = Fleet::start(3, 0, StablePromoter).await;
    let n3 = |incarnation| KnownServer { incarnation: Some(incarnation), ..alive("n3") };
    fleet.application.know(n3(1));
    assert!(fleet.autopilot.prepare_stop("n3").await.unwrap().safe);
    for (incarnation, holds) in [(1, 1), (2, 0)] {
        fleet.autopilot.stop().await;
        fleet.application.know(n3(incarnation));
        fleet.fail_over().await;
        assert_eq!(fleet.autopilot.overrides().await.unwrap().leaving.len(), holds);
    }
}
