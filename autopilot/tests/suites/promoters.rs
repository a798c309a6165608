//! The suite for promoters. Each test ends it early, because a whole run takes seconds.

use std::collections::BTreeSet;

use autopilot::testing::{Situation, promoter_conformance};
use autopilot::{Changes, ServerState};
use parking_lot::Mutex;

use super::assert_complains;
use crate::support::promoters::{Remembering, proposing};

#[test]
fn conformance_rejects_invalid_proposals() {
    type Propose = fn(&mut Changes, &ServerState);
    let promote: Propose = |changes, server| changes.promote(&server.id, "why not");
    let transfer: Propose = |changes, server| changes.transfer_to(&server.id, "why not");
    let rejects = |server: &'static str, propose: Propose, complaint| {
        let promoter = proposing(move |input| {
            let mut changes = Changes::default();
            input.state.server(&server.into()).into_iter().for_each(|it| propose(&mut changes, it));
            changes
        });
        assert_complains(complaint, || promoter_conformance(&promoter));
    };
    rejects("n0", promote, "proposes the promotion of n0 in");
    rejects("n1", promote, "proposes the promotion of n1 in");
    rejects("n0", transfer, "proposes a leadership transfer to n0 in");
    rejects("n1", |changes, it| changes.demote(&it.id, " "), "gives no reason for the demotion of n1");
}

#[test]
fn conformance_tries_every_small_cluster() {
    static SEEN: Mutex<(BTreeSet<String>, BTreeSet<String>)> = Mutex::new((BTreeSet::new(), BTreeSet::new()));
    // Unlike `changes`, `remember` sees no hypothetical states.
    let observer = Remembering(|input, _| {
        let start = Situation::new("n0").inputs.now;
        let servers = || input.state.servers.values();
        assert!(servers().len() < 4, "seen enough");
        let (clusters, tags) = &mut *SEEN.lock();
        let kind = |it: &ServerState| (it.is_voter(), it.node_status, it.is_stable(start), it.meta.len());
        clusters.extend((input.now == start).then(|| format!("{:?}", Vec::from_iter(servers().map(kind)))));
        for server in servers().filter(|it| it.known) {
            tags.insert(server.version.to_string());
            tags.extend(server.meta.iter().map(|(key, value)| format!("{key}={value}")));
        }
    });
    assert_complains("seen enough", || promoter_conformance(&observer));
    let (clusters, tags) = SEEN.lock().clone();
    // A follower is stale, or one of five other kinds. Those five and the leader may also be read replicas.
    assert_eq!(clusters.len(), 2 * (1 + 11 + 11 * 11));
    let expected = "1.0.0 1.1.0 rack=a rack=b rack=c read_replica=true zone=a zone=b zone=c";
    assert_eq!(Vec::from_iter(tags).join(" "), expected);
}
