//! A session ends late or on time, and never early.

use std::time::{Duration, Instant};

use live_tests::{Cluster, wait};

use super::{acquire, ask, create, entry};
use crate::linearizable::namespaces::Namespaces;

const TTL: Duration = Duration::from_secs(10);

#[test]
#[ignore = "slow"]
fn a_session_outlives_its_leader_and_ends_two_ttls_after_its_last_renewal() {
    let mut cluster = Cluster::start(3);
    let first = cluster.leader();
    let session = create(&cluster.agents[first], r#"{"TTL":"10s","Behavior":"delete"}"#);
    assert!(acquire(&cluster.agents[first], "lock", &session));
    let renew = format!("session/renew/{session}");
    let last_index = |cluster: &Cluster| {
        let stats = ask(&cluster.agents[first], "GET", "agent/self", "").json();
        stats["Stats"]["raft"]["last_log_index"]
            .as_str()
            .and_then(|index| index.parse::<u64>().ok())
            .expect("an index")
    };
    let before = last_index(&cluster);
    (0..300).for_each(|_| assert_eq!(ask(&cluster.agents[first], "PUT", &renew, "").status, 200));
    assert!(last_index(&cluster) - before < 300, "renewals are not logged");

    // The frozen leader's timer runs out, while the next leader renews the session.
    let frozen = Instant::now();
    cluster.agents[first].signal("STOP");
    let other = (first + 1) % 3;
    while frozen.elapsed() < TTL * 2 {
        assert_eq!(ask(&cluster.agents[other], "PUT", &renew, "").status, 200);
        std::thread::sleep(Duration::from_millis(500));
    }
    let renewed = Instant::now();
    assert_eq!(ask(&cluster.agents[other], "PUT", &renew, "").status, 200);
    cluster.agents[first].signal("CONT");
    cluster.settle();
    let leader = cluster.leader();
    cluster.agents[leader].kill();

    let agent = &cluster.agents[(leader + 1) % 3];
    wait("the end of the session", || entry(agent, "lock").is_null().then_some(()).ok_or_else(String::new));
    assert!(renewed.elapsed() >= TTL * 2, "it ended early");
    assert_eq!(ask(agent, "PUT", &renew, "").status, 404);
}

#[test]
fn a_leader_without_a_quorum_confirms_no_renewal() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader();
    let path = format!("/v1/session/renew/{}", create(&cluster.agents[leader], r#"{"TTL":"1h"}"#));
    (1..3).for_each(|offset| cluster.agents[(leader + offset) % 3].kill());
    wait("a refusal", || match cluster.agents[leader].ask("PUT", &path, b"")? {
        response if response.status == 200 => Err("its lease is still valid".to_owned()),
        response => {
            assert_eq!(response.status, 500, "the session has not ended either");
            Ok(())
        }
    });
}

#[test]
#[ignore = "slow"]
fn only_sessions_tied_to_a_dead_server_end() {
    let mut cluster = Cluster::start(3);
    let (leader, home) = (cluster.leader(), cluster.follower());
    let named = format!(r#"{{"Node":"{}"}}"#, cluster.agents[home].name);
    let sessions =
        [(home, ""), (leader, &named), (home, r#"{"Checks":[]}"#), (home, r#"{"TTL":"1h"}"#), (leader, "")]
            .map(|(server, body)| create(&cluster.agents[server], body));
    cluster.agents[home].kill();
    wait("the tied sessions to end", || {
        let list = ask(&cluster.agents[leader], "GET", "session/list", "").body;
        let exist = sessions.each_ref().map(|id| list.contains(id));
        if exist == [false, false, true, true, true] { Ok(()) } else { Err(list) }
    });
}

#[test]
#[ignore = "needs network namespaces"]
fn a_partition_ends_blocking_queries() {
    let namespaces = Namespaces::create(3).expect("network namespaces");
    let cluster = Cluster::start_placed(3, |number, agent| namespaces.place(number, agent));
    for pick in [Cluster::leader, Cluster::follower] {
        let isolated = pick(&cluster);
        let agent = &cluster.agents[isolated];
        let path = format!("/v1/kv/lock?index={}&wait=10m", ask(agent, "GET", "kv/lock", "").index);
        let mut query = live_tests::http::begin(&agent.http, &path).expect("sent");
        // The query was sent first, so by the end of this one it is waiting.
        ask(agent, "GET", &path[4..].replace("10m", "1s"), "");
        for other in (0..3).filter(|other| *other != isolated) {
            namespaces.cut(isolated, other);
            namespaces.cut(other, isolated);
        }
        let mut status = [0; 12];
        std::io::Read::read_exact(&mut query, &mut status).expect("a response");
        assert_eq!(&status, b"HTTP/1.1 500");
        namespaces.heal();
        cluster.settle();
    }
}
