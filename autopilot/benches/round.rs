//! The cost of one round, by number of servers. Run with `cargo bench -p autopilot`.
//!
//! * `steady`: no health changes, and the previous round's buffers are reused. This case runs every two seconds.
//! * `voters`: the same, but all servers vote and the default promoter has nothing to do.
//! * `first`: the first round of a run, without history.
//! * `hash`: hashing the inputs, which each step adds.
//!
//! `steady` takes 3, 25 and 280 µs for 10, 100 and 1,000 servers. In hashicorp/raft-autopilot, state computation,
//! reconcile and prune take 172 µs for 100 and 2,184 µs for 1,000.

#![allow(missing_docs, reason = "a benchmark")]

use autopilot::core::{History, Inputs, Mode, Round, RoundBuffers};
use autopilot::testing::Situation;
use autopilot::{Changes, Promoter, PromoterInput, StablePromoter};
use criterion::{Bencher, BenchmarkId, Criterion, Throughput, criterion_group, criterion_main};

/// Builds a cluster with `voters` voters, of which the middle one leads. The configuration is in join order, which
/// differs from id order.
fn cluster(servers: usize, voters: usize) -> Inputs {
    let leader = voters / 2;
    let mut situation = Situation::new(&format!("n{leader:05}"));
    let mut members = situation.inputs.view.configuration.servers().to_vec();
    for number in (0..servers).filter(|number| *number != leader) {
        let id = format!("n{number:05}");
        // Build the configuration once at the end, instead of once per server.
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
        let five_voters = cluster(servers, 5);
        let (steady, voters) = (warmed_up(&five_voters, &NoopPromoter), cluster(servers, servers));
        let voters = warmed_up(&voters, &StablePromoter);
        group.bench_with_input(BenchmarkId::new("steady", servers), &steady, |bencher, inputs| {
            bench_with_reused_buffers(bencher, inputs, &NoopPromoter);
        });
        group.bench_with_input(BenchmarkId::new("voters", servers), &voters, |bencher, inputs| {
            bench_with_reused_buffers(bencher, inputs, &StablePromoter);
        });
        let first = Inputs { memory: History::default(), ..five_voters };
        group.bench_with_input(BenchmarkId::new("first", servers), &first, |bencher, inputs| {
            bencher.iter(|| Round::run(inputs, &NoopPromoter));
        });
        group.bench_with_input(BenchmarkId::new("hash", servers), &steady, |bencher, inputs| {
            bencher.iter(|| inputs.hash_of_all());
        });
    }
    group.finish();
}

fn warmed_up(inputs: &Inputs, promoter: &dyn Promoter) -> Inputs {
    Inputs { memory: Round::run(inputs, promoter).memory, ..inputs.clone() }
}

fn bench_with_reused_buffers(bencher: &mut Bencher<'_>, inputs: &Inputs, promoter: &dyn Promoter) {
    let mut buffers = RoundBuffers::default();
    bencher.iter(|| {
        let round = Round::run_with(inputs, promoter, &mut buffers);
        assert_eq!(round.plan.step, None);
        (buffers.state, buffers.memory) = (round.state, round.memory);
    });
}

/// Proposes no changes, so that the benchmark measures the round and not ten thousand proposals.
struct NoopPromoter;

impl Promoter for NoopPromoter {
    fn name(&self) -> &str {
        "noop"
    }

    fn changes(&self, _: &PromoterInput<'_>) -> Changes {
        Changes::default()
    }
}

criterion_group!(benches, rounds);
criterion_main!(benches);
