//! A round in which nothing changes allocates nothing for any server: it allocates as often for ten thousand
//! as for ten.

use autopilot::core::{Inputs, Mode, Round, RoundBuffers};
use autopilot::health::NodeType;
use autopilot::testing::Situation;
use autopilot::{Changes, NodeStatus, Promoter, PromoterInput, ServerState, StablePromoter, State, Step};

/// Wants nothing, and says of everybody what can be said without allocating.
struct Watcher {
    replicas: bool,
}

impl Promoter for Watcher {
    fn name(&self) -> &str {
        "watcher"
    }

    fn changes(&self, _: &PromoterInput<'_>) -> Changes {
        Changes::default()
    }

    fn may_vote(&self, server: &ServerState) -> bool {
        server.is_voter() || !self.replicas
    }

    fn node_type(&self, server: &ServerState, _: &State) -> NodeType {
        if self.may_vote(server) { NodeType::VOTER } else { NodeType::READ_REPLICA }
    }

    fn failure_domain<'a>(&'a self, server: &'a ServerState) -> Option<&'a str> {
        server.meta.get("zone").map(String::as_str)
    }
}

/// What the members are like.
#[derive(Clone, Copy)]
struct Layout {
    /// So many vote, the others do not.
    voters: usize,
    /// Of the others every such one does not answer the leader.
    silent: usize,
    /// Each is in one of three zones.
    zones: bool,
}

const PLAIN: Layout = Layout { voters: 5, silent: usize::MAX, zones: false };

/// The members are in another order than that of their ids.
fn cluster(servers: usize, layout: Layout) -> Inputs {
    let mut situation = Situation::new("n00000");
    let mut members = situation.inputs.view.configuration.servers().to_vec();
    for number in 1..servers {
        let id = format!("n{number:05}");
        // One configuration in the end, not one for each.
        situation.inputs.view.configuration = autopilot::membership::Configuration::default();
        let votes = number < layout.voters;
        situation = if votes { situation.voter(&id) } else { situation.nonvoter(&id) };
        if layout.zones {
            situation = situation.meta(&id, "zone", ["a", "b", "c"][number % 3]);
        }
        members.extend_from_slice(situation.inputs.view.configuration.servers());
        if !votes && number.is_multiple_of(layout.silent) {
            let stats = situation.inputs.view.stats.get_mut(&id.as_str().into()).unwrap();
            stats.last_contact = Some(std::time::Duration::from_secs(60));
        }
    }
    members.reverse();
    let mut inputs = situation.inputs;
    inputs.view.configuration = autopilot::membership::Configuration::new(members);
    inputs.mode = Mode::Watch;
    inputs
}

/// How often a round allocates once the rounds before it have left something to fill again.
fn allocations(servers: usize, layout: Layout, promoter: &dyn Promoter) -> u64 {
    let mut inputs = cluster(servers, layout);
    let mut spare = RoundBuffers::default();
    let mut last = None;
    for _ in 0..4 {
        let mut round = None;
        let counted = allocation_counter::measure(|| {
            round = Some(Round::run_with(&inputs, promoter, &mut spare));
        });
        let round = round.expect("it has run");
        assert_eq!(round.state.servers.len(), servers);
        inputs.now = inputs.now + std::time::Duration::from_secs(2);
        spare.state = round.state;
        spare.memory = std::mem::replace(&mut inputs.memory, round.memory);
        last = Some(counted.count_total);
    }
    last.expect("there were rounds")
}

#[test]
fn a_steady_round_allocates_as_often_for_ten_thousand_servers_as_for_ten() {
    let plain = Watcher { replicas: false };
    let few = allocations(10, PLAIN, &plain);
    assert!(few < 32, "{few} allocations");
    for servers in [1_000, 10_000] {
        assert_eq!(allocations(servers, PLAIN, &plain), few, "for {servers} servers");
    }
}

#[test]
fn voters_cost_no_more_allocations_than_others() {
    let voters = Layout { voters: usize::MAX, ..PLAIN };
    let few = allocations(10, voters, &StablePromoter);
    for servers in [1_000, 10_000] {
        assert_eq!(allocations(servers, voters, &StablePromoter), few, "for {servers} voters");
    }
}

#[test]
fn who_stays_unhealthy_costs_no_allocation_either() {
    let plain = Watcher { replicas: false };
    let silent = Layout { silent: 7, ..PLAIN };
    assert_eq!(allocations(1_000, silent, &plain), allocations(10, PLAIN, &plain));
}

#[test]
fn a_failure_domain_costs_allocations_and_who_stands_in_it_none() {
    let plain = Watcher { replicas: false };
    let zones = Layout { zones: true, ..PLAIN };
    let few = allocations(10, zones, &plain);
    assert!(few > allocations(10, PLAIN, &plain), "zones are told");
    for servers in [1_000, 10_000] {
        assert_eq!(allocations(servers, zones, &plain), few, "for {servers} servers");
    }
}

#[test]
fn what_a_promoter_says_of_everybody_takes_one_list() {
    let replicas = Watcher { replicas: true };
    let (few, many) = (allocations(1_000, PLAIN, &replicas), allocations(8_000, PLAIN, &replicas));
    // The list doubles a few times as it grows.
    assert!(many <= few + 4, "{few} for 1,000 servers, {many} for 8,000");
}

/// The counter counts, and a round that has nothing to fill again allocates for everybody.
#[test]
fn a_first_round_allocates_for_every_server() {
    let inputs = cluster(1_000, PLAIN);
    let counted = allocation_counter::measure(|| {
        drop(Round::run(&inputs, &Watcher { replicas: false }));
    });
    assert!(counted.count_total > 100, "{}", counted.count_total);
}

/// A lookup of the dead for each of them would take lists, and time, as their number squared.
#[test]
fn what_is_done_about_the_dead_grows_in_step_with_their_number() {
    let counted = |dead: usize| {
        let mut inputs = cluster(dead + 5, PLAIN);
        inputs.mode = Mode::Prune;
        for (id, server) in inputs.known.servers.iter_mut().skip(5) {
            server.node_status = NodeStatus::Failed;
            inputs.memory.servers.get_mut(id).unwrap().healthy = false;
        }
        let mut step = None;
        let counted = allocation_counter::measure(|| {
            step = Round::run(&inputs, &Watcher { replicas: true }).plan.step;
        });
        assert!(matches!(step.unwrap().step, Step::Remove { .. }));
        counted.count_total
    };
    let (few, many) = (counted(500), counted(5_000));
    assert!(many < few * 11, "{few} for 500, {many} for 5,000");
}
