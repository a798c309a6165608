//! A steady-state round makes no per-server allocations: ten thousand servers need as many as ten.
//!
//! The allocator counts per thread, so other tests do not disturb these.

use autopilot::core::{Inputs, Mode, Round, RoundBuffers};
use autopilot::health::NodeType;
use autopilot::testing::Situation;
use autopilot::{Changes, NodeStatus, Promoter, PromoterInput, ServerState, StablePromoter, State, Step};

/// Proposes no changes, and describes servers without allocating.
struct NoopPromoter {
    /// Whether it treats non-voters as read replicas, which may never vote.
    nonvoters_are_read_replicas: bool,
}

impl Promoter for NoopPromoter {
    fn name(&self) -> &str {
        "noop"
    }

    fn changes(&self, _: &PromoterInput<'_>) -> Changes {
        Changes::default()
    }

    fn may_vote(&self, server: &ServerState) -> bool {
        server.is_voter() || !self.nonvoters_are_read_replicas
    }

    fn node_type(&self, server: &ServerState, _: &State) -> NodeType {
        if self.may_vote(server) { NodeType::VOTER } else { NodeType::READ_REPLICA }
    }

    fn failure_domain<'a>(&'a self, server: &'a ServerState) -> Option<&'a str> {
        server.meta.get("zone").map(String::as_str)
    }
}

#[derive(Clone, Copy)]
struct Layout {
    /// The number of voters. The other servers are non-voters.
    voters: usize,
    /// Every nth non-voter does not respond to the leader.
    silent_every: usize,
    /// Whether the servers are spread over three zones.
    zones: bool,
}

const DEFAULT_LAYOUT: Layout = Layout { voters: 5, silent_every: usize::MAX, zones: false };

/// Builds inputs whose configuration is not sorted by id.
fn cluster(servers: usize, layout: Layout) -> Inputs {
    let mut situation = Situation::new("n00000");
    let mut members = situation.inputs.view.configuration.servers().to_vec();
    for number in 1..servers {
        let id = format!("n{number:05}");
        // Build the configuration once at the end, instead of once per server.
        situation.inputs.view.configuration = autopilot::membership::Configuration::default();
        let is_voter = number < layout.voters;
        situation = if is_voter { situation.voter(&id) } else { situation.nonvoter(&id) };
        if layout.zones {
            situation = situation.meta(&id, "zone", ["a", "b", "c"][number % 3]);
        }
        members.extend_from_slice(situation.inputs.view.configuration.servers());
        if !is_voter && number.is_multiple_of(layout.silent_every) {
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

/// Counts the allocations of a round that can reuse the buffers of earlier rounds.
fn allocations(servers: usize, layout: Layout, promoter: &dyn Promoter) -> u64 {
    let mut inputs = cluster(servers, layout);
    let mut buffers = RoundBuffers::default();
    let mut last_count = None;
    for _ in 0..4 {
        let mut round = None;
        let measured = allocation_counter::measure(|| {
            round = Some(Round::decide_in(&mut buffers, &inputs, promoter));
        });
        let round = round.expect("the round ran");
        assert_eq!(round.state.servers.len(), servers);
        inputs.now = inputs.now + std::time::Duration::from_secs(2);
        buffers.state = round.state;
        buffers.history = std::mem::replace(&mut inputs.history, round.history);
        last_count = Some(measured.count_total);
    }
    last_count.expect("at least one round ran")
}

#[test]
fn steady_round_allocations_are_independent_of_cluster_size() {
    let noop = NoopPromoter { nonvoters_are_read_replicas: false };
    let few = allocations(10, DEFAULT_LAYOUT, &noop);
    assert!(few < 32, "{few} allocations");
    for servers in [1_000, 10_000] {
        assert_eq!(allocations(servers, DEFAULT_LAYOUT, &noop), few, "for {servers} servers");
    }
}

#[test]
fn voters_add_no_allocations() {
    let voters = Layout { voters: usize::MAX, ..DEFAULT_LAYOUT };
    let few = allocations(10, voters, &StablePromoter);
    for servers in [1_000, 10_000] {
        assert_eq!(allocations(servers, voters, &StablePromoter), few, "for {servers} voters");
    }
}

#[test]
fn unhealthy_servers_add_no_allocations() {
    let noop = NoopPromoter { nonvoters_are_read_replicas: false };
    let silent_every = Layout { silent_every: 7, ..DEFAULT_LAYOUT };
    assert_eq!(allocations(1_000, silent_every, &noop), allocations(10, DEFAULT_LAYOUT, &noop));
}

#[test]
fn failure_domains_allocate_per_domain_not_per_server() {
    let noop = NoopPromoter { nonvoters_are_read_replicas: false };
    let zones = Layout { zones: true, ..DEFAULT_LAYOUT };
    let few = allocations(10, zones, &noop);
    assert!(few > allocations(10, DEFAULT_LAYOUT, &noop), "each zone should allocate");
    for servers in [1_000, 10_000] {
        assert_eq!(allocations(servers, zones, &noop), few, "for {servers} servers");
    }
}

#[test]
fn server_descriptions_share_one_allocation() {
    let replicas = NoopPromoter { nonvoters_are_read_replicas: true };
    let few = allocations(1_000, DEFAULT_LAYOUT, &replicas);
    let many = allocations(8_000, DEFAULT_LAYOUT, &replicas);
    // The list of server descriptions doubles a few times as it grows.
    assert!(many <= few + 4, "{few} for 1,000 servers, {many} for 8,000");
}

/// Checks that the counter works: without buffers to reuse, a round allocates per server.
#[test]
fn first_round_allocates_per_server() {
    let inputs = cluster(1_000, DEFAULT_LAYOUT);
    let measured = allocation_counter::measure(|| {
        drop(Round::decide(&inputs, &NoopPromoter { nonvoters_are_read_replicas: false }));
    });
    assert!(measured.count_total > 100, "{}", measured.count_total);
}

/// Repeating the lookup of dead servers for each removal would be quadratic in allocations and time.
#[test]
fn dead_server_cleanup_allocations_grow_linearly() {
    let count_allocations = |dead: usize| {
        let mut inputs = cluster(dead + 5, DEFAULT_LAYOUT);
        inputs.mode = Mode::Prune;
        for (id, server) in inputs.known.servers.iter_mut().skip(5) {
            server.node_status = NodeStatus::Failed;
            inputs.history.servers.get_mut(id).unwrap().healthy = false;
        }
        let mut step = None;
        let measured = allocation_counter::measure(|| {
            step = Round::decide(&inputs, &NoopPromoter { nonvoters_are_read_replicas: true }).plan.step;
        });
        assert!(matches!(step.unwrap().step, Step::Remove { .. }));
        measured.count_total
    };
    let (few, many) = (count_allocations(500), count_allocations(5_000));
    assert!(many < few * 11, "{few} for 500, {many} for 5,000");
}
