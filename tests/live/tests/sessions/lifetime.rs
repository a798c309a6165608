//! A Consul session may expire late, but never early.

use std::time::{Duration, Instant};

use live_tests::{Cluster, wait_for};

use super::{acquire, create_session, kv_entry, request};

const TTL: Duration = Duration::from_secs(10);

#[test]
fn session_survives_failover_and_expires_after_two_ttls() {
    let mut cluster = Cluster::start(3);
    let first = cluster.leader();
    let session = create_session(&cluster.agents[first], r#"{"TTL":"10s","Behavior":"delete"}"#);
    assert!(acquire(&cluster.agents[first], "lock", &session));
    let renew = format!("session/renew/{session}");
    let last_index = |cluster: &Cluster| {
        let stats = request(&cluster.agents[first], "GET", "agent/self", "").json();
        stats["Stats"]["raft"]["last_log_index"]
            .as_str()
            .and_then(|index| index.parse::<u64>().ok())
            .expect("an index")
    };
    let before = last_index(&cluster);
    (0..300).for_each(|_| assert_eq!(request(&cluster.agents[first], "PUT", &renew, "").status, 200));
    assert!(last_index(&cluster) - before < 300, "renewals are not logged");

    // The frozen leader's timer runs out, while the next leader renews the session.
    let frozen = Instant::now();
    cluster.agents[first].signal("STOP");
    let other = (first + 1) % 3;
    while frozen.elapsed() < TTL * 2 {
        assert_eq!(request(&cluster.agents[other], "PUT", &renew, "").status, 200);
        std::thread::sleep(Duration::from_millis(500));
    }
    let renewed = Instant::now();
    assert_eq!(request(&cluster.agents[other], "PUT", &renew, "").status, 200);
    cluster.agents[first].signal("CONT");
    cluster.wait_until_stable();
    let leader = cluster.leader();
    cluster.agents[leader].kill();

    let agent = &cluster.agents[(leader + 1) % 3];
    wait_for("the end of the session", || {
        kv_entry(agent, "lock").is_null().then_some(()).ok_or_else(String::new)
    });
    assert!(renewed.elapsed() >= TTL * 2, "the session expired early");
    assert_eq!(request(agent, "PUT", &renew, "").status, 404);
}

#[test]
fn leader_without_quorum_refuses_renewals() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader();
    let path = format!("/v1/session/renew/{}", create_session(&cluster.agents[leader], r#"{"TTL":"1h"}"#));
    (1..3).for_each(|offset| cluster.agents[(leader + offset) % 3].kill());
    wait_for("a refusal", || match cluster.agents[leader].request("PUT", &path, b"")? {
        response if response.status == 200 => Err("its lease is still valid".to_owned()),
        response => {
            assert_eq!(response.status, 500, "the session has not ended either");
            Ok(())
        }
    });
}

#[test]
fn only_sessions_tied_to_a_dead_server_end() {
    let mut cluster = Cluster::start(3);
    let (leader, owner) = (cluster.leader(), cluster.follower());
    // A session with default checks and no TTL is tied to the server that it names, or else to the one that created it.
    let named = format!(r#"{{"Node":"{}"}}"#, cluster.agents[owner].name);
    let sessions = [
        (owner, ""),
        (leader, &named),
        (owner, r#"{"Checks":[]}"#),
        (owner, r#"{"TTL":"1h"}"#),
        (leader, ""),
    ]
    .map(|(server, body)| create_session(&cluster.agents[server], body));
    cluster.agents[owner].kill();
    wait_for("the tied sessions to end", || {
        let list = request(&cluster.agents[leader], "GET", "session/list", "").body;
        let exist = sessions.each_ref().map(|id| list.contains(id));
        if exist == [false, false, true, true, true] { Ok(()) } else { Err(list) }
    });
}

#[test]
#[cfg(target_os = "linux")]
#[ignore = "needs network namespaces"]
fn netns_partition_ends_blocking_queries() {
    use live_tests::faults::network::{Effect, Network, Rule};
    let network = Network::create(3).expect("network namespaces");
    let cluster = Cluster::start_with(3, |number, agent| network.assign(number - 1, agent));
    for pick in [Cluster::leader, Cluster::follower] {
        let isolated = pick(&cluster);
        let agent = &cluster.agents[isolated];
        let path = format!("/v1/kv/lock?index={}&wait=10m", request(agent, "GET", "kv/lock", "").index);
        let mut query = live_tests::http::send_get(&agent.http, &path).expect("failed to send");
        // Send the same query with a short wait. Once it returns, the first one is certain to be waiting.
        request(agent, "GET", &path[4..].replace("10m", "1s"), "");
        let block = |from, to| Rule { from, to, port: None, effect: Effect::DropAll };
        network.set_rules((0..3).flat_map(|other| [block(isolated, other), block(other, isolated)]));
        let mut status = [0; 12];
        std::io::Read::read_exact(&mut query, &mut status).expect("a response");
        assert_eq!(&status, b"HTTP/1.1 500");
        network.set_rules([]);
        cluster.wait_until_stable();
    }
}

#[test]
#[cfg(target_os = "linux")]
#[ignore = "needs network namespaces"]
fn netns_watch_continues_while_another_server_reaches_the_leader() {
    use live_tests::faults::network::{Effect, Network, Rule};
    let network = Network::create(3).expect("network namespaces");
    let cluster = Cluster::start_with(3, |number, agent| network.assign(number - 1, agent));
    // Otherwise autopilot would move the leadership away from the broken link.
    wait_for("the pause", || cluster.agents[0].operator(&["pause"]));
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let agent = &cluster.agents[follower];
    wait_for("a write", || cluster.write(leader, "key", "value"));
    let path = format!("/v1/kv/key?index={}&wait=12s", request(agent, "GET", "kv/key", "").index);
    let block = |from, to| Rule { from, to, port: None, effect: Effect::DropAll };
    network.set_rules([block(leader, follower), block(follower, leader)]);
    wait_for("a watch that lasts for its whole wait", || {
        let mut query = live_tests::http::send_get(&agent.http, &path).expect("failed to send");
        let mut status = [0; 12];
        std::io::Read::read_exact(&mut query, &mut status).expect("a response");
        if &status == b"HTTP/1.1 200" { Ok(()) } else { Err(String::from_utf8_lossy(&status).into_owned()) }
    });
}
