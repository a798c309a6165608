//! What one round costs, by the number of servers. `cargo bench -p autopilot`.
//!
//! `steady` is a round in which nobody's health changes, in the memory of the round before: the case that is
//! paid for every two seconds; `voters` is the same where all vote, and the default promoter finds nothing to
//! do. `first` is the first round of a run, without history. `hash` is what a step adds.
//!
//! `steady` takes 3, 25 and 280 µs for 10, 100 and 1,000 servers where the next state, reconcile and prune of
//! hashicorp/raft-autopilot take 172 µs for 100 and 2,184 µs for 1,000.

#![allow(missing_docs, reason = "a benchmark")]

use autopilot::core::{History, Inputs, Mode, Round, RoundBuffers};
use autopilot::testing::Situation;
use autopilot::{Changes, Promoter, PromoterInput, StablePromoter};
use criterion::{Bencher, BenchmarkId, Criterion, Throughput, criterion_group, criterion_main};

/// So many voters, one in the middle leading; the others stand by without a vote. The configuration has them
/// in the order in which they joined, which is not that of their ids.
fn cluster(servers: usize, voters: usize) -> Inputs {
    let leader = voters / 2;
    let mut situation = Situation::new(&format!("n{leader:05}"));
    let mut members = situation.inputs.view.configuration.servers().to_vec();
    for number in (0..servers).filter(|number| *number != leader) {
        let id = format!("n{number:05}");
        // One configuration in the end, not one for each.
        situation.inputs.view.configuration = autopilot::membership::Configuration::default();
        situation = if number < voters { situation.voter(&id) } else { situation.nonvoter(&id) };
        situation = situation.meta(&id, "zone", "a");
        members.extend_from_slice(situation.inputs.view.configuration.servers());
    }
    let mut inputs = situation.inputs;
    members.sort_by_key(|member| member.id.as_str().bytes().rev().collect::<Vec<_>>());
    inputs.view.configuration = autopilot::membership::Configuration::new(members);
    inputs.mode = Mode::Reconcile;
    inputs.hand = autopilot::Overrides::default();
    inputs
}

fn rounds(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("round");
    for servers in [10, 100, 1_000, 10_000] {
        group.throughput(Throughput::Elements(servers as u64));
        let few = cluster(servers, 5);
        let (steady, voters) = (after_a_round(&few, &Watcher), cluster(servers, servers));
        let voters = after_a_round(&voters, &StablePromoter);
        group.bench_with_input(BenchmarkId::new("steady", servers), &steady, |bencher, inputs| {
            again_and_again(bencher, inputs, &Watcher);
        });
        group.bench_with_input(BenchmarkId::new("voters", servers), &voters, |bencher, inputs| {
            again_and_again(bencher, inputs, &StablePromoter);
        });
        let new = Inputs { memory: History::default(), ..few };
        group.bench_with_input(BenchmarkId::new("first", servers), &new, |bencher, inputs| {
            bencher.iter(|| Round::run(inputs, &Watcher));
        });
        group.bench_with_input(BenchmarkId::new("hash", servers), &steady, |bencher, inputs| {
            bencher.iter(|| inputs.hash_of_all());
        });
    }
    group.finish();
}

fn after_a_round(inputs: &Inputs, promoter: &dyn Promoter) -> Inputs {
    Inputs { memory: Round::run(inputs, promoter).memory, ..inputs.clone() }
}

fn again_and_again(bencher: &mut Bencher<'_>, inputs: &Inputs, promoter: &dyn Promoter) {
    let mut spare = RoundBuffers::default();
    bencher.iter(|| {
        let round = Round::run_with(inputs, promoter, &mut spare);
        assert_eq!(round.plan.step, None);
        (spare.state, spare.memory) = (round.state, round.memory);
    });
}

/// Wants nothing: what is measured is the round, and not the making of ten thousand wishes.
struct Watcher;

impl Promoter for Watcher {
    fn name(&self) -> &str {
        "watcher"
    }

    fn changes(&self, _: &PromoterInput<'_>) -> Changes {
        Changes::default()
    }
}

criterion_group!(benches, rounds);
criterion_main!(benches);
