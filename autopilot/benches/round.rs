//! The cost of one round, by number of servers. Run with `cargo bench -p autopilot`.
//!
//! * `steady`: no health changes, and the previous round's buffers are reused. This case runs every two seconds.
//! * `voters`: the same, but all servers vote and the default promoter has nothing to do.
//! * `first`: the first round after a start, without health history.
//! * `hash`: hashing the inputs, an extra cost of each round that makes a change.
//!
//! `steady` takes 3, 25 and 280 µs for 10, 100 and 1,000 servers. In hashicorp/raft-autopilot, state computation,
//! reconcile and prune take 172 µs for 100 and 2,184 µs for 1,000.

#![allow(missing_docs, reason = "a benchmark")]
#![allow(clippy::disallowed_methods, reason = "the benchmark measures real time")]

use std::hint::black_box;
use std::time::{Duration, Instant};

use autopilot::core::{History, Inputs, Mode, Round, RoundBuffers};
use autopilot::testing::Situation;
use autopilot::{Changes, Promoter, PromoterInput, StablePromoter};

/// How long each case runs.
const MEASUREMENT_TIME: Duration = Duration::from_secs(1);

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
    inputs.overrides = autopilot::Overrides::default();
    inputs
}

fn main() {
    println!("{:>8}{:>12}{:>12}{:>12}{:>12}", "servers", "steady", "voters", "first", "hash");
    for servers in [10, 100, 1_000, 10_000] {
        let five_voters = cluster(servers, 5);
        let warm = warmed_up(&five_voters, &NoopPromoter);
        let steady = time_with_reused_buffers(&warm, &NoopPromoter);
        let all_voters = warmed_up(&cluster(servers, servers), &StablePromoter);
        let voters = time_with_reused_buffers(&all_voters, &StablePromoter);
        let cold = Inputs { history: History::default(), ..five_voters };
        let first = time(|| Round::decide(&cold, &NoopPromoter));
        let hash = time(|| warm.hash_of_all());
        println!("{servers:>8}{steady:>12.1?}{voters:>12.1?}{first:>12.1?}{hash:>12.1?}");
    }
}

fn warmed_up(inputs: &Inputs, promoter: &dyn Promoter) -> Inputs {
    Inputs { history: Round::decide(inputs, promoter).history, ..inputs.clone() }
}

fn time_with_reused_buffers(inputs: &Inputs, promoter: &dyn Promoter) -> Duration {
    let mut buffers = RoundBuffers::default();
    time(|| {
        let round = Round::decide_in(&mut buffers, inputs, promoter);
        assert_eq!(round.plan.step, None);
        buffers.state = round.state;
        buffers.history = round.history;
    })
}

/// Returns the time of the fastest call. Other load on the machine can only add to it.
fn time<T>(mut call: impl FnMut() -> T) -> Duration {
    let (mut fastest, case_start) = (Duration::MAX, Instant::now());
    while case_start.elapsed() < MEASUREMENT_TIME {
        let start = Instant::now();
        black_box(call());
        fastest = fastest.min(start.elapsed());
    }
    fastest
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
