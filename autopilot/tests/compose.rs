//! Promoters: their composition, settings, details and memory, and the conformance suite.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use autopilot::core::History;
use autopilot::health::NodeType;
use autopilot::ledger::Ledger;
use autopilot::promoter::{Configurable, Description, PromoterMemory, details};
use autopilot::testing::{Conformance, Situation};
use autopilot::{
    Changes, Config, Promoter, PromoterExt, PromoterInput, ServerState, StablePromoter, State, Step,
};
use serde::{Deserialize, Serialize};

use crate::support::promoters::Remembering;
use crate::support::rounds::{demote, promote, three_voters, transfer};

fn steps(situation: &mut Situation, promoter: &dyn Promoter) -> Vec<Option<Step>> {
    situation.settle(promoter).into_iter().map(|planned| Some(planned.step)).collect()
}

fn no_spot() -> impl Promoter {
    StablePromoter.restrict("spot", |server| !server.meta.contains_key("spot"))
}

/// The `voters` servers with the lowest ids vote.
#[derive(Serialize, Deserialize)]
struct LowestIds {
    voters: usize,
    label: String,
}

fn lowest_ids(voters: usize) -> Configurable<LowestIds> {
    Configurable::new(LowestIds { voters, label: String::from("7") })
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Label {
    label: String,
    voters: usize,
}

impl Promoter for LowestIds {
    fn name(&self) -> &'static str {
        "first"
    }

    fn changes(&self, input: &PromoterInput<'_>) -> Changes {
        let mut servers: Vec<_> = input.reliable_voters().chain(input.candidates()).collect();
        servers.sort_by_key(|server| &server.id);
        input.changes_to(servers.into_iter().take(self.voters), "by id")
    }

    fn server_details(&self, _: &ServerState, state: &State) -> BTreeMap<String, String> {
        self.state_details(state)
    }

    fn state_details(&self, _: &State) -> BTreeMap<String, String> {
        details(&Label { label: self.label.clone(), voters: self.voters })
    }
}

/// Wraps a promoter, and reports every server as a read replica. If the flag is set, it has a bug: `describe` only
/// forwards to the inner promoter and so loses that node type.
struct Wrapper(Box<dyn Promoter>, bool);

impl Promoter for Wrapper {
    fn name(&self) -> &'static str {
        "wrapper"
    }

    fn changes(&self, input: &PromoterInput<'_>) -> Changes {
        self.0.changes(input)
    }

    fn wrapped(&self) -> Option<&dyn Promoter> {
        Some(&self.0)
    }

    fn node_type(&self, _: &ServerState, _: &State) -> NodeType {
        NodeType::READ_REPLICA
    }

    fn describe(&self, state: &State, servers: &mut [Description]) {
        self.0.describe(state, servers);
        if !self.1 {
            servers.iter_mut().for_each(|it| it.node_type = NodeType::READ_REPLICA);
        }
    }
}

const COUNTING: Remembering = Remembering(|_, memory| {
    memory.set("rounds", memory.get::<u32>("rounds").unwrap_or(0) + 1);
    if memory.age("start").is_none() {
        memory.set("start", ());
    }
});

#[test]
fn restricted_leader_is_replaced_before_its_demotion() {
    let cluster =
        three_voters().nonvoter("n4").healthy_for("n4", Duration::ZERO).nonvoter("n5").cordoned("n5");
    let mut cluster = cluster.meta("n1", "spot", "true");
    let expected = [promote("n4"), transfer("n2"), demote("n1")];
    assert_eq!(steps(&mut cluster, &no_spot()), expected);
}

#[test]
fn leadership_never_moves_to_a_demoted_voter() {
    let mut cluster = three_voters().meta("n1", "spot", "true").meta("n2", "spot", "true");
    let promoter = lowest_ids(1).restrict("spot", |server| !server.meta.contains_key("spot"));
    let plan = cluster.clone().cordoned("n3").round(&promoter).plan;
    assert!(plan.decisions.iter().any(|decision| decision.reason.code() == "no-successor"), "{plan:?}");
    assert_eq!(steps(&mut cluster, &promoter), [demote("n2"), transfer("n3"), demote("n1")]);
}

#[test]
fn promoter_that_demotes_every_leader_moves_nothing() {
    let promoter = StablePromoter.extend_with(|input, changes| {
        input.state.leader.iter().for_each(|leader| changes.demote(leader, "it leads"));
    });
    assert_eq!(steps(&mut three_voters(), &promoter), []);
}

#[test]
fn candidates_exclude_overrides_and_restrictions() {
    let cluster = ["n4", "n5", "n6", "n7"].iter().fold(three_voters(), |cluster, id| cluster.nonvoter(id));
    let cluster = cluster.cordoned("n4").drained("n5").meta("n6", "spot", "true");
    let ids =
        cluster.ask(&no_spot(), |input| input.candidates().map(|it| it.id.to_string()).collect::<Vec<_>>());
    assert_eq!(ids, ["n7"]);
}

#[test]
fn settings_and_details_pass_through_wrappers() {
    let inner: Arc<dyn Promoter> = Arc::new(lowest_ids(3));
    let promoter = inner.restrict("never", |_| true).extend_with(|_, changes| changes.demotions.truncate(1));
    let changed = promoter.with_settings(r#"{"voters": 1}"#).unwrap();
    assert_eq!(changed.settings().unwrap(), r#"{"voters":1,"label":"7"}"#);
    assert_eq!(three_voters().ask(&changed, |input| changed.changes(input).demotions.len()), 1);
    let state = three_voters().state(&changed);
    let label = Label { label: String::from("7"), voters: 1 };
    assert_eq!(state.servers[&"n2".into()].details_as::<Label>().unwrap(), label);
    assert_eq!(state.details_as::<Label>().unwrap(), label);
}

#[test]
fn invalid_settings_are_refused() {
    for (json, expected) in [
        (r#"{"votres": 1}"#, "unknown setting votres; the promoter has label, voters"),
        (r#"{"voters": -1}"#, "invalid settings (voters)"),
        ("[1]", "not a JSON object"),
    ] {
        let error = lowest_ids(3).with_settings(json).err().expect(json).to_string();
        assert!(error.contains(expected), "{error}");
    }
    assert!(no_spot().with_settings("{}").is_err());
}

#[test]
fn wrapper_keeps_its_own_and_the_inner_descriptions() {
    let promoter = Wrapper(Box::new(lowest_ids(3)), false);
    let state = three_voters().state(&promoter);
    assert_eq!(state.servers[&"n2".into()].node_type, NodeType::READ_REPLICA);
    assert_eq!(state.details["voters"], "3");
}

#[test]
#[should_panic = "drops its node type"]
fn conformance_rejects_a_forwarded_describe() {
    Conformance::new().check(&Wrapper(Box::new(StablePromoter), true));
}

/// Alternately promotes and demotes the affected servers, so it never converges.
fn oscillating(is_affected: fn(&ServerState) -> bool) -> impl Promoter {
    StablePromoter.extend_with(move |input, changes| {
        changes.promotions.retain(|it| input.state.server(&it.server).is_some_and(is_affected));
        for voter in input.reliable_voters().filter(|it| is_affected(it) && !it.is_leader()) {
            changes.demote(&voter.id, "it votes");
        }
    })
}

#[test]
#[should_panic = "does not converge"]
fn conformance_uses_the_given_tags() {
    Conformance::new().tag("tier", ["gold"]).check(&oscillating(|it| it.meta.contains_key("tier")));
}

#[test]
#[should_panic = "does not converge"]
fn conformance_uses_the_given_situations() {
    Conformance::new()
        .situation(three_voters().voter("db7"))
        .check(&oscillating(|it| it.id.as_str() == "db7"));
}

#[test]
#[should_panic = "nothing was tested"]
fn conformance_rejects_an_untested_promoter() {
    Conformance::new().check(&oscillating(|it| it.meta.contains_key("tier")));
}

#[test]
#[should_panic = "remembers a time"]
fn conformance_rejects_a_remembered_time() {
    Conformance::new().check(&Remembering(|input, memory| memory.set("seen", input.now)));
}

#[test]
fn memory_and_its_age_survive_a_failover() {
    let mut cluster = three_voters();
    cluster.settle(&COUNTING);
    cluster.wait(Duration::from_secs(90));
    cluster.fail_over(&COUNTING, "n2");
    let memory = cluster.state(&COUNTING).promoter_memory();
    assert_eq!((memory.get("rounds"), memory.age("start")), (Some(3), Some(Duration::from_secs(90))));
    assert_eq!(memory.get::<String>("rounds"), None);
}

#[test]
fn memory_survives_an_outdated_ledger() {
    let cluster = three_voters();
    let round = cluster.round(&COUNTING);
    let inputs = &cluster.inputs;
    let ledger =
        Ledger::new(&round.state, round.history.clone(), &inputs.overrides, &Config::default(), inputs.now);
    let mut next = three_voters().with(|inputs| inputs.history = History::default());
    // The next leader rejects the outdated health history, but not the promoter's memory.
    let imported = ledger.take_over(&next.inputs, Ledger::AGE_MAX * 2, Ledger::AGE_MAX * 2).unwrap();
    assert!(imported.apply_to(&mut next.inputs).is_some());
    let memory = next.state(&COUNTING).promoter_memory();
    assert_eq!((memory.get("rounds"), memory.age("start")), (Some(2), Some(Ledger::AGE_MAX * 2)));
}

#[test]
fn oversized_memory_is_a_fault() {
    let mut cluster = three_voters();
    cluster.settle(&COUNTING);
    let round =
        cluster.round(&Remembering(|_, memory| memory.set("rounds", "x".repeat(PromoterMemory::BYTES_MAX))));
    assert_eq!(round.plan.decisions[0].reason.code(), "promoter-fault");
    assert_eq!(round.state.promoter_memory().get("rounds"), Some(1));
}

#[test]
fn details_hold_only_what_the_promoter_wrote() {
    let state = three_voters().state(&COUNTING);
    assert_eq!(state.details_as::<BTreeMap<String, u32>>().unwrap(), BTreeMap::new());
    assert_eq!(serde_json::json!(state)["details"], serde_json::json!({}));
}
