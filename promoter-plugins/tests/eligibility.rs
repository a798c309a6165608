//! Eligibility rules on top of the policies.

use std::time::Duration;

use autopilot::promoter::{Configurable, PromoterMemory};
use autopilot::testing::{Conformance, Situation};
use autopilot::{Changes, Eligibility, Promoter, PromoterExt, PromoterInput, Reason, ServerState};
use promoter_plugins::{LeaderPreference, Policies, Selector, Zones};

fn three_voters() -> Policies {
    let mut policies = Policies::default();
    policies.target = Some(3);
    policies
}

fn cluster() -> Situation {
    Situation::new("n1").voter("n2").voter("n3").nonvoter("n4").nonvoter("n5")
}

fn with_maintenance(policies: Policies) -> impl Promoter {
    policies.with_eligibility(|_, server| match server.meta.get("maintenance") {
        Some(why) if server.is_voter() => Eligibility::NoLeadership(why.clone()),
        Some(why) => Eligibility::NoVote(why.clone()),
        None => Eligibility::Full,
    })
}

#[test]
fn server_in_maintenance_gains_no_vote() {
    let mut cluster = cluster().meta("n4", "maintenance", "kernel").failed("n3");
    let promoter = with_maintenance(three_voters());
    cluster.settle(&promoter);
    assert_eq!(cluster.voters(), ["n1", "n2", "n5"]);
    let blocked = cluster.state(&promoter).servers[&"n4".into()].blocked_by.clone().unwrap();
    assert_eq!(blocked.reason, Reason::Ineligible { may_vote: false, rule: "kernel".into() });
}

#[test]
fn server_in_maintenance_keeps_its_vote_but_does_not_lead_even_if_preferred() {
    let (mut policies, mut preference) = (three_voters(), LeaderPreference::default());
    preference.preferred = vec![Selector::Server("n2".into())];
    policies.leader = Some(preference);
    let mut cluster = cluster().meta("n1", "maintenance", "disk").meta("n2", "maintenance", "disk");
    assert_eq!(cluster.settle(&with_maintenance(policies)).len(), 1);
    assert_eq!((cluster.voters(), cluster.leader()), (vec!["n1", "n2", "n3"], Some("n3")));
}

#[test]
fn maintenance_rule_conforms() {
    Conformance::new().tag("maintenance", ["", "", "disk"]).check(&with_maintenance(three_voters()));
}

#[test]
fn spot_machines_lose_their_votes() {
    let promoter = three_voters().restrict("spot", |server| !server.meta.contains_key("spot"));
    Conformance::new().tag("spot", ["", "", "true"]).check(&promoter);
    let mut cluster = cluster().meta("n1", "spot", "true").meta("n4", "spot", "true");
    cluster.settle(&promoter);
    assert_eq!(cluster.voters(), ["n2", "n3", "n5"]);
}

#[test]
fn zone_without_an_eligible_server_keeps_its_voter() {
    let zones = [("n1", "a"), ("n2", "c"), ("n3", "b"), ("n4", "b"), ("n5", "c")];
    let mut cluster = zones.into_iter().fold(cluster(), |it, (id, zone)| it.meta(id, "zone", zone));
    cluster.settle(
        &Policies::from(Zones::by("zone")).restrict("old", |it| ["n1", "n4"].contains(&it.id.as_str())),
    );
    assert_eq!(cluster.voters(), ["n1", "n2", "n4"]);
}

/// A server may not vote from some time after it has received a notice.
#[derive(serde::Serialize, serde::Deserialize)]
struct Retiring {
    policies: Policies,
    notice_seconds: u64,
}

impl Promoter for Retiring {
    fn name(&self) -> &'static str {
        "retiring"
    }

    fn changes(&self, input: &PromoterInput<'_>) -> Changes {
        self.policies.changes(input)
    }

    fn remember(&self, input: &PromoterInput<'_>, memory: &mut PromoterMemory) {
        for server in input.state.servers.values().filter(|it| it.meta.contains_key("notice")) {
            if memory.age(server.id.as_str()).is_none() {
                memory.set(server.id.as_str(), ());
            }
        }
    }

    fn eligibility(&self, input: &PromoterInput<'_>, server: &ServerState) -> Eligibility {
        match input.memory().age(server.id.as_str()) >= Some(Duration::from_secs(self.notice_seconds)) {
            true => Eligibility::NoVote("retired".into()),
            false => Eligibility::Full,
        }
    }
}

#[test]
fn eligibility_sees_time_memory_and_settings() {
    let promoter = Configurable::new(Retiring { policies: three_voters(), notice_seconds: 600 });
    let mut cluster = cluster().meta("n2", "notice", "yes");
    let at_once = promoter.with_settings(r#"{"notice_seconds": 0}"#).unwrap();
    assert!(cluster.round(&at_once).plan.step.is_some(), "the memory of the same round counts");

    assert_eq!(cluster.settle(&promoter), []);
    cluster.wait(Duration::from_secs(600));
    cluster.settle(&promoter);
    assert_eq!(cluster.voters(), ["n1", "n3", "n4"]);
}
