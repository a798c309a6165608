//! Reports how many zones may fail, using a zone-aware promoter.

use autopilot::testing::Situation;
use autopilot::{Changes, Promoter, PromoterInput, ServerState, StablePromoter};

struct Zones;

impl Promoter for Zones {
    fn name(&self) -> &str {
        "zones"
    }

    fn changes(&self, input: &PromoterInput<'_>) -> Changes {
        StablePromoter.changes(input)
    }

    fn failure_domain<'a>(&'a self, server: &'a ServerState) -> Option<&'a str> {
        server.meta.get("zone").map(String::as_str)
    }
}

fn main() {
    let mut situation = Situation::new("n1").meta("n1", "zone", "a");
    for (server, zone) in [("n2", "a"), ("n3", "b")] {
        situation = situation.voter(server).meta(server, "zone", zone);
    }
    let state = situation.state(&Zones);
    println!("servers that may fail: {}", state.failure_tolerance);
    if let Some(tolerance) = &state.domain_tolerance {
        println!("zones that may fail: {} at worst, {} at best", tolerance.worst, tolerance.best);
        for (zone, domain) in &tolerance.domains {
            let outcome = if domain.expendable { "keeps its quorum" } else { "loses its quorum" };
            println!("without zone {zone} the cluster {outcome}");
        }
    }
}
