//! The cost of a round with all ready-made policies enabled. Run with `cargo bench -p promoter-plugins`.
//!
//! `plain` is the same round with a policy that proposes nothing. In `upgrade`, two versions run and the newer one
//! waits for more servers.

#![allow(missing_docs, reason = "a benchmark")]
#![allow(clippy::disallowed_methods, reason = "the benchmark measures real time")]

use std::sync::Arc;
use std::time::{Duration, Instant};

use autopilot::core::{Inputs, Mode, Round, RoundBuffers};
use autopilot::membership::Configuration;
use autopilot::testing::Situation;
use autopilot::{Changes, KnownServer, Promoter, PromoterInput, Server};
use promoter_plugins::{LeaderPreference, Policies, Selector, Spread, Upgrade, Zones};

/// How long each round is measured.
const MEASUREMENT_TIME: Duration = Duration::from_secs(1);

/// Builds `servers` servers in three zones. Five vote, every fourth is a read replica, and `newer` run a new version.
fn cluster(servers: usize, newer: usize) -> Inputs {
    let mut inputs = Situation::new("n00000").inputs;
    // Every server has long been healthy, so all are promotable.
    let leader_stats = inputs.view.stats[&inputs.view.id];
    let history = inputs.history.servers[&inputs.view.id].clone();
    let mut members = Vec::new();
    for number in 0..servers {
        let (id, address) = (format!("n{number:05}"), format!("n{number:05}:8300"));
        members.push(match number {
            0..=2 | 4 | 6 => Server::voter(id.as_str(), address.as_str()),
            _ => Server::nonvoter(id.as_str(), address.as_str()),
        });
        let mut known = KnownServer::alive(id.as_str(), address.as_str());
        known.version = if number + newer >= servers { "1.4.0" } else { "1.3.0" }.into();
        let domains = [("zone", number % 3), ("region", number % 3), ("rack", number % 7)];
        let mut meta = domains.map(|(key, domain)| (key.to_owned(), domain.to_string())).to_vec();
        if number % 4 == 3 {
            meta.push((String::from("read_replica"), String::from("true")));
        }
        known.meta = Arc::new(meta.into_iter().collect());
        inputs.known.servers.insert(known.id.clone(), known);
        inputs.view.stats.insert(id.as_str().into(), leader_stats);
        inputs.history.servers.insert(id.as_str().into(), history.clone());
    }
    inputs.view.configuration = Configuration::new(members);
    inputs.mode = Mode::Reconcile;
    inputs
}

fn all_policies() -> Policies {
    let mut policies = Policies::from(Zones::default());
    policies.read_replicas = true;
    policies.upgrade = Some(Upgrade::default());
    policies.target = Some(5);
    policies.spread = Some(Spread::over(["region", "rack"]));
    let mut leader = LeaderPreference::default();
    leader.preferred.push(Selector::Tagged { key: String::from("zone"), value: String::from("0") });
    policies.leader = Some(leader);
    policies
}

struct NoopPromoter;

impl Promoter for NoopPromoter {
    fn name(&self) -> &str {
        "noop"
    }

    fn changes(&self, _: &PromoterInput<'_>) -> Changes {
        Changes::default()
    }
}

/// The time of the fastest round with reused buffers. Other load on the machine can only add to it.
fn time(inputs: &Inputs, promoter: &dyn Promoter) -> Duration {
    let inputs = Inputs { history: Round::decide(inputs, promoter).history, ..inputs.clone() };
    let (mut buffers, mut fastest, bench_start) = (RoundBuffers::default(), Duration::MAX, Instant::now());
    while bench_start.elapsed() < MEASUREMENT_TIME {
        let start = Instant::now();
        let round = Round::decide_in(&mut buffers, &inputs, promoter);
        fastest = fastest.min(start.elapsed());
        buffers.state = round.state;
        buffers.history = round.history;
    }
    fastest
}

fn main() {
    println!(
        "{:>8}{:>14}{:>14}{:>8}{:>14}{:>8}",
        "servers", "plain", "policies", "ratio", "upgrade", "ratio"
    );
    for servers in [10, 100, 1_000, 10_000] {
        let (steady, upgrade) = (cluster(servers, 0), cluster(servers, 2));
        let plain = time(&steady, &NoopPromoter);
        let [steady, upgrade] = [steady, upgrade].map(|inputs| time(&inputs, &all_policies()));
        let ratio = |time: Duration| time.as_secs_f64() / plain.as_secs_f64();
        println!(
            "{servers:>8}{plain:>14.1?}{steady:>14.1?}{:>8.1}{upgrade:>14.1?}{:>8.1}",
            ratio(steady),
            ratio(upgrade)
        );
    }
}
