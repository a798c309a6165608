//! A promoter that promotes a server only ten minutes after it last failed, whichever leader saw that. It keeps the
//! failures in its memory, so that they survive a failover.

use std::time::Duration;

use autopilot::testing::{Conformance, Situation};
use autopilot::{Changes, NodeStatus, Promoter, PromoterInput, promoter::PromoterMemory};

struct CoolOff(Duration);

impl Promoter for CoolOff {
    fn name(&self) -> &str {
        "cool-off"
    }

    fn remember(&self, input: &PromoterInput<'_>, memory: &mut PromoterMemory) {
        memory.retain(|_, age| age < self.0);
        let failed = input.state.servers.values().filter(|server| server.node_status == NodeStatus::Failed);
        failed.for_each(|server| memory.set(server.id.as_str(), "failed"));
    }

    fn changes(&self, input: &PromoterInput<'_>) -> Changes {
        let eligible = input.candidates().filter(|server| input.memory().age(server.id.as_str()).is_none());
        input.changes_to(input.voters().chain(eligible), "it has not failed recently")
    }
}

fn main() {
    let promoter = CoolOff(Duration::from_secs(600));
    Conformance::new().check(&promoter);
    let mut cluster = Situation::new("n1").voter("n2").nonvoter("n3").failed("n3");
    cluster.fail_over(&promoter, "n2");
    cluster = cluster.recovered("n3");
    assert!(cluster.settle(&promoter).is_empty());
    cluster.wait(promoter.0);
    println!("after ten minutes: {}", cluster.settle(&promoter)[0].step);
}
