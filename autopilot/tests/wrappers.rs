//! What a wrapping promoter inherits, and the helpers with which a promoter builds its result.

use std::collections::BTreeMap;
use std::time::Duration;

use autopilot::health::NodeType;
use autopilot::promoter::{Configurable, DeadServers, PromoterMemory, Requirements, updated_settings};
use autopilot::testing::Situation;
use autopilot::{
    Changes, Eligibility, Promoter, PromoterExt, PromoterInput, ServerId, ServerState, StablePromoter, State,
};

use crate::support::id;
use crate::support::rounds::{healthy, stable, three_voters};

/// Overrides the defaults.
#[derive(serde::Serialize, serde::Deserialize)]
struct Inner;

impl Promoter for Inner {
    fn name(&self) -> &str {
        "inner"
    }

    fn changes(&self, _: &PromoterInput<'_>) -> Changes {
        Changes::default()
    }

    fn may_vote(&self, _: &ServerState) -> bool {
        false
    }

    fn eligibility(&self, _: &PromoterInput<'_>, _: &ServerState) -> Eligibility {
        Eligibility::NoLeadership("busy".into())
    }

    fn node_type(&self, _: &ServerState, _: &State) -> NodeType {
        NodeType::READ_REPLICA
    }

    fn keep_failed(&self, _: &PromoterInput<'_>, _: &DeadServers) -> BTreeMap<ServerId, String> {
        [(id("n2"), "needed".into())].into()
    }

    fn keep_voter(&self, _: &PromoterInput<'_>, _: &ServerState) -> Option<String> {
        Some("needed".into())
    }

    fn leader_rank(&self, _: &PromoterInput<'_>, _: &ServerState) -> i32 {
        7
    }

    fn optimistic_failure_tolerance(&self, _: &State) -> Option<usize> {
        Some(9)
    }

    fn failure_domain<'a>(&'a self, _: &'a ServerState) -> Option<&'a str> {
        Some("moon")
    }

    fn requirements(&self) -> Requirements {
        Requirements::default().with_voters(5)
    }

    fn server_details(&self, _: &ServerState, _: &State) -> BTreeMap<String, String> {
        [("tier".into(), "gold".into())].into()
    }

    fn remember(&self, _: &PromoterInput<'_>, memory: &mut PromoterMemory) {
        memory.set("seen", true);
    }
}

#[test]
fn wrappers_give_the_results_of_the_wrapped_promoter() {
    let wrapped = Configurable::new(Inner).restrict("none", |_| true).extend_with(|_, _| {});
    three_voters().ask(&StablePromoter, |input| {
        let (state, server) = (input.state, &input.state.servers[&id("n2")]);
        let results = |it: &dyn Promoter| {
            let mut memory = PromoterMemory::default();
            it.remember(input, &mut memory);
            (
                (it.name().to_owned(), it.requirements(), it.optimistic_failure_tolerance(state), memory),
                (it.may_vote(server), it.eligibility(input, server), it.leader_rank(input, server)),
                (it.keep_failed(input, &DeadServers::new()), it.keep_voter(input, server)),
                (it.node_type(server, state), it.server_details(server, state)),
                it.failure_domain(server).map(str::to_owned),
            )
        };
        assert_eq!(results(&wrapped), results(&Inner));
        let stricter = Inner.with_eligibility(|_, _| Eligibility::NoVote("old".into()));
        assert_eq!(stricter.eligibility(input, server), Eligibility::NoVote("old".into()));
    });
    assert_eq!(format!("{wrapped:?}"), r#"Extended { name: "inner", .. }"#);
    let restricted = StablePromoter.restrict("spot", |_| true);
    assert_eq!(format!("{restricted:?}"), r#"Restricted { name: "stable", reason: "spot", .. }"#);
}

#[test]
fn settings_must_be_a_struct() {
    assert_eq!(
        updated_settings(&3, "{}").unwrap_err().to_string(),
        "the promoter's settings are not a struct"
    );
}

#[test]
fn failed_voter_is_demoted_only_if_replaced_or_fewer_voters_are_wanted() {
    let demoted = |cluster: Situation, voters: &str| {
        let changes = cluster.failed("n3").ask(&StablePromoter, |input| {
            input.changes_to(voters.split(' ').map(|voter| &input.state.servers[&id(voter)]), "chosen")
        });
        assert_eq!(changes.is_empty(), changes == Changes::default());
        changes.demotions.iter().map(|it| it.server.as_str()).collect::<Vec<_>>().join(" ")
    };
    assert_eq!(demoted(stable(3, 1), "n1 n2"), "");
    assert_eq!(demoted(stable(3, 1), "n1 n2 n4"), "n3");
    assert_eq!(demoted(stable(3, 0).voter("n4"), "n1 n2 n4"), "n3");
    assert_eq!(demoted(stable(5, 0), "n1 n2 n4"), "n3 n5");
}

#[test]
fn memory_forgets_keys_on_request() {
    let mut memory = healthy(1, 0).ask(&StablePromoter, |input| input.memory());
    let keys = ["kept", "removed", "filtered"];
    keys.into_iter().for_each(|key| memory.set(key, ()));
    memory.remove("removed");
    memory.retain(|key, _| key != "filtered");
    assert_eq!(keys.map(|key| memory.age(key)), [Some(Duration::ZERO), None, None]);
}
