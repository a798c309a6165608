//! Composes the guide's idioms at random, and fails servers while votes move. `PROPTEST_CASES` scales the search.

use std::time::Duration;

use autopilot::testing::Situation;
use autopilot::{Changes, Eligibility, Promoter, PromoterExt, PromoterInput, ServerState, Step};
use promoter_plugins::{Policies, Zones};
use proptest::prelude::*;

/// The servers with the lowest cost vote.
struct Cheapest(usize);

impl Promoter for Cheapest {
    fn name(&self) -> &'static str {
        "cheapest"
    }

    fn changes(&self, input: &PromoterInput<'_>) -> Changes {
        let mut ranked: Vec<_> = input.reliable_voters().chain(input.candidates()).collect();
        ranked.sort_by_key(|server| server.meta.get("cost"));
        input.changes_to(ranked.into_iter().take(self.0), "the cheapest vote")
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Base {
    Cheapest,
    Target,
    Zones,
}

/// Each applies to the servers that have its name as a tag.
#[derive(Clone, Copy, Debug)]
enum Layer {
    Restrict,
    NoVote,
    NoLeadership,
    PromoteLast,
}

const LAYERS: [Layer; 4] = [Layer::Restrict, Layer::NoVote, Layer::NoLeadership, Layer::PromoteLast];

impl Layer {
    fn applies_to(self, server: &ServerState) -> bool {
        server.meta.contains_key(&format!("{self:?}"))
    }

    fn wrap(self, inner: Box<dyn Promoter>) -> Box<dyn Promoter> {
        let rule = move |limit: fn(String) -> Eligibility, it: &ServerState| match self.applies_to(it) {
            true => limit("tagged".into()),
            false => Eligibility::Full,
        };
        match self {
            Self::Restrict => Box::new(inner.restrict("tagged", move |it| !self.applies_to(it))),
            Self::NoVote => Box::new(inner.with_eligibility(move |_, it| rule(Eligibility::NoVote, it))),
            Self::NoLeadership => {
                Box::new(inner.with_eligibility(move |_, it| rule(Eligibility::NoLeadership, it)))
            }
            Self::PromoteLast => Box::new(inner.extend_with(move |input, changes| {
                changes.promotions.sort_by_key(|it| self.applies_to(&input.state.servers[&it.server]));
            })),
        }
    }
}

fn promoter(base: Base, wanted: usize, layers: &[Layer]) -> Box<dyn Promoter> {
    let mut policies = Policies::default();
    policies.target = Some(wanted);
    policies.zones = (base == Base::Zones).then(|| Zones::by("cost"));
    let inner: Box<dyn Promoter> =
        if base == Base::Cheapest { Box::new(Cheapest(wanted)) } else { Box::new(policies) };
    layers.iter().fold(inner, |inner, layer| layer.wrap(inner))
}

fn cluster(voters: usize, servers: &[(u8, Option<Layer>)]) -> Situation {
    servers.iter().enumerate().fold(Situation::new("n0"), |cluster, (number, (cost, layer))| {
        let id = format!("n{number}");
        let cluster = match number {
            0 => cluster,
            _ if number < voters => cluster.voter(&id),
            _ => cluster.nonvoter(&id),
        };
        layer.iter().fold(cluster.meta(&id, "cost", &cost.to_string()), |it, layer| {
            it.meta(&id, &format!("{layer:?}"), "")
        })
    })
}

/// Takes one step, which must keep the current failure tolerance, or the wanted one.
fn step(cluster: &mut Situation, promoter: &dyn Promoter, wanted: usize) {
    let round = cluster.round(promoter);
    cluster.inputs.history = round.history;
    let view = &mut cluster.inputs.view;
    match round.plan.step.as_ref().map(|planned| &planned.step) {
        Some(Step::Transfer { id }) => {
            view.id = id.clone();
            view.leader = Some(id.clone());
        }
        Some(step) => view.configuration = step.apply(&view.configuration).unwrap(),
        None => {}
    }
    cluster.wait(Duration::from_secs(10));
    let required = round.state.failure_tolerance.min(wanted / 2);
    assert!(cluster.state(promoter).failure_tolerance >= required, "{:?}", round.plan.step);
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn composed_promoter_never_weakens_the_cluster(
        base in prop::sample::select(&[Base::Cheapest, Base::Target, Base::Zones]),
        wanted in prop::sample::select(&[3_usize, 5]),
        layers in prop::collection::vec(prop::sample::select(&LAYERS), 0..4),
        servers in prop::collection::vec((0..3_u8, prop::option::of(prop::sample::select(&LAYERS))), 3..9),
        voters in 3..8_usize,
        atomic: bool,
        events in prop::collection::vec(prop::option::weighted(0.25, 0..8_usize), 0..10),
    ) {
        let promoter = promoter(base, wanted, &layers);
        let mut cluster = cluster(voters, &servers).with(|inputs| inputs.capabilities.atomic = atomic);
        for event in events {
            let state = cluster.state(&promoter);
            match event.filter(|_| state.failure_tolerance > 0).map(|at| at % state.voters.len()) {
                Some(at) => {
                    if at == 0 {
                        cluster.fail_over(&promoter, state.voters[1].as_str());
                    }
                    cluster = cluster.failed(state.voters[at].as_str());
                }
                None => step(&mut cluster, &promoter, wanted),
            }
        }
        let before = cluster.state(&promoter).failure_tolerance;
        cluster.settle(&promoter);

        let round = cluster.round(&promoter);
        let (state, decisions) = (&round.state, &round.plan.decisions);
        let standbys = cluster.ask(&promoter, |input| input.candidates().count());
        let (healthy, voters) = (state.healthy_voters_count(), &state.voters);
        prop_assert!(healthy == voters.len() || standbys == 0, "a dead voter among {voters:?}: {decisions:?}");
        let expected = if healthy + standbys >= wanted { wanted / 2 } else { before.min(wanted / 2) };
        prop_assert!(state.failure_tolerance >= expected, "{healthy} of {voters:?} are healthy: {decisions:?}");
    }
}
