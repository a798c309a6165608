//! Which machines the cluster asks for.

use autopilot::promoter::Requirements;
use autopilot::{Changes, KnownServer, Promoter, PromoterInput, StablePromoter};

use super::Fleet;
use crate::support::fakes::{address, alive};
use crate::support::promoters::take;
use crate::support::sleep_secs;

impl Fleet {
    /// The wanted size, `+ID` for a server to start in place of that one, and `-ID` for one to terminate.
    fn capacity(&self) -> String {
        let capacity = self.autopilot.capacity().expect("a leader with a quorum");
        let missing = capacity
            .missing
            .iter()
            .map(|it| format!(" +{}", it.replaces.as_ref().map_or("", |it| it.id.as_str())));
        let terminable =
            capacity.terminable.iter().map(|it| format!(" -{}:{}", it.machine.id, it.cause.code()));
        [capacity.wanted.to_string()].into_iter().chain(missing).chain(terminable).collect()
    }
}

#[tokio::test(start_paused = true)]
async fn server_that_returns_after_its_replacement_is_surplus() {
    let mut fleet = Fleet::start(3, 0, take(3)).await;
    fleet.kill("n3", 4).await;
    fleet.fail_over().await;
    assert_eq!(fleet.capacity(), "3 +n3");
    fleet.add("n4", 6).await;
    assert_eq!(fleet.capacity(), "3", "n3 still votes");
    sleep_secs(60).await;
    assert_eq!(fleet.capacity(), "3 -n3:replaced");
    fleet.revive("n3", 20).await;
    fleet.fail_over().await;
    sleep_secs(12).await;
    assert_eq!(fleet.capacity(), "3 -n3:surplus");
    assert!(fleet.autopilot.safe_to_stop("n3").await.unwrap().safe);
    sleep_secs(3).await;
    assert_eq!(fleet.capacity(), "3", "n3 is held");
}

#[tokio::test(start_paused = true)]
async fn late_replacement_does_not_raise_the_wanted_size_but_a_further_server_does() {
    let fleet = Fleet::start(3, 0, take(3)).await;
    fleet.kill("n3", 10).await;
    fleet.revive("n3", 60).await;
    fleet.add("n4", 20).await;
    assert_eq!(fleet.capacity(), "3 -n4:surplus");
    fleet.add("n5", 20).await;
    assert_eq!(fleet.capacity(), "4 -n4:surplus");
}

#[tokio::test(start_paused = true)]
async fn surplus_voter_needs_no_replacement() {
    let fleet = Fleet::start(3, 0, StablePromoter).await;
    fleet.kill("n3", 4).await;
    fleet.add("n4", 60).await;
    fleet.revive("n3", 40).await;
    assert_eq!((fleet.capacity().as_str(), fleet.cluster.voters().len()), ("3", 4));
    fleet.kill("n2", 50).await;
    assert_eq!((fleet.capacity().as_str(), fleet.cluster.ids().len()), ("3 -n2:replaced", 3));
}

#[tokio::test(start_paused = true)]
async fn joining_server_counts_for_a_bounded_time() {
    let fleet = Fleet::start(3, 0, StablePromoter).await;
    fleet.kill("n3", 4).await;
    fleet.application.know(alive("n4"));
    fleet.autopilot.add_server("n4", address("n4")).await.unwrap();
    sleep_secs(290).await;
    assert_eq!(fleet.capacity(), "3");
    sleep_secs(20).await;
    assert_eq!(fleet.capacity(), "3 +n3");
}

#[tokio::test(start_paused = true)]
async fn leader_without_a_quorum_has_no_capacity() {
    let fleet = Fleet::start(3, 0, StablePromoter).await;
    fleet.kill("n3", 0).await;
    fleet.kill("n2", 2).await;
    assert_eq!(fleet.autopilot.capacity(), None);
}

#[tokio::test(start_paused = true)]
async fn early_replacement_does_not_raise_the_wanted_size() {
    let fleet = Fleet::start(3, 0, take(3)).await;
    fleet.add("n4", 6).await;
    fleet.kill("n3", 60).await;
    assert_eq!(fleet.capacity(), "3 -n3:replaced");
    fleet.add("n5", 60).await;
    assert!(fleet.autopilot.safe_to_stop("n2").await.unwrap().safe);
    fleet.kill("n2", 80).await;
    assert_eq!(fleet.capacity(), "3 -n2:replaced -n3:replaced");
}

#[tokio::test(start_paused = true)]
async fn replacement_of_an_evicted_server_is_not_surplus_after_a_reboot() {
    let fleet = Fleet::start(3, 1, take(3)).await;
    fleet.kill("n4", 4).await;
    fleet.revive("n4", 20).await;
    fleet.kill("n3", 4).await;
    fleet.autopilot.add_server("n5", address("n3")).await.unwrap();
    fleet.revive("n5", 30).await;
    assert_eq!(fleet.capacity(), "4");
}

#[tokio::test(start_paused = true)]
async fn dead_server_keeps_its_name() {
    let fleet = Fleet::start(3, 0, StablePromoter).await;
    fleet.application.know(KnownServer { name: "original".into(), ..alive("n3") });
    sleep_secs(2).await;
    fleet.application.know(KnownServer { name: "copy".into(), ..alive("n3") });
    fleet.kill("n3", 4).await;
    let capacity = fleet.autopilot.capacity().unwrap();
    assert_eq!(&*capacity.missing[0].replaces.as_ref().unwrap().name, "original");
}

struct Requiring(Requirements);

impl Promoter for Requiring {
    fn name(&self) -> &str {
        "requiring"
    }

    fn changes(&self, input: &PromoterInput<'_>) -> Changes {
        StablePromoter.changes(input)
    }

    fn requirements(&self) -> Requirements {
        self.0.clone()
    }
}

#[tokio::test(start_paused = true)]
async fn promoter_sets_the_size_and_the_tags() {
    let fleet = Fleet::start(3, 0, Requiring(Requirements::default().with_voters(5).with_tag("zone"))).await;
    fleet.set_zone("n3", "c");
    fleet.kill("n3", 4).await;
    assert_eq!(fleet.capacity(), "5 +n3 + +");
    assert_eq!(fleet.autopilot.capacity().unwrap().missing[0].tags["zone"], "c");
    for (server, zone, expected) in [("n4", "a", "5 +n3 +"), ("n5", "c", "5 +")] {
        fleet.add(server, 0).await;
        fleet.set_zone(server, zone);
        sleep_secs(6).await;
        assert_eq!(fleet.capacity(), expected);
    }
}
