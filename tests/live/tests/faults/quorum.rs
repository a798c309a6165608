//! Routine operations and partial failures never cost the quorum. The tests check that writes commit.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use live_tests::faults::syscalls::{SyscallFaults, Syscalls};
use live_tests::{Agent, Cluster, wait_for};

fn wait_for_output(agent: &Agent, arguments: &[&str], expected: &str) {
    wait_for(expected, || {
        let (Ok(text) | Err(text)) = agent.operator(arguments);
        if text.contains(expected) { Ok(()) } else { Err(text) }
    });
}

#[test]
fn server_that_finishes_a_slow_request_does_not_count_for_another_stop() {
    let cluster = Cluster::start(3);
    let leader = cluster.leader();
    let [stopping, other] = [1, 2].map(|offset| &cluster.agents[(leader + offset) % 3]);
    let mut client = TcpStream::connect(&stopping.http).unwrap();
    let head = format!(
        "PUT /v1/kv/slow HTTP/1.1\r\nHost: {}\r\nExpect: 100-continue\r\nContent-Length: 9\r\n\r\n",
        stopping.http
    );
    client.write_all(head.as_bytes()).unwrap();
    client.read_exact(&mut [0; 12]).unwrap();

    stopping.signal("TERM");
    wait_for("the closed port", || {
        TcpStream::connect(&stopping.http).map_or(Ok(()), |_| Err("it is open".to_owned()))
    });
    cluster.agents[leader]
        .operator(&["safe-to-stop", &other.name])
        .expect_err("the third voter is about to stop");
}

#[test]
#[ignore = "needs a C compiler"]
fn safe_to_stop_discounts_hung_and_slow_disks() {
    let dir = tempfile::tempdir().unwrap();
    let disks = ["n1", "n2", "n3"].map(|name| Syscalls::new(dir.path(), name).unwrap());
    let delay_syncs = |server: usize, sync_delay_ms| {
        disks[server].set(SyscallFaults { sync_delay_ms, ..SyscallFaults::default() }).unwrap();
    };
    let mut cluster = Cluster::start_with(3, |number, agent| agent.env = disks[number - 1].env());
    let leader = cluster.leader();
    let [bad, good] = [1, 2].map(|offset| (leader + offset) % 3);
    let [bad_name, good_name] = [bad, good].map(|index| cluster.agents[index].name.clone());
    let agent = &cluster.agents[leader];

    delay_syncs(bad, u32::MAX);
    agent.operator(&["safe-to-stop", &good_name]).expect_err("the other follower cannot persist");
    wait_for_output(agent, &["explain", &bad_name], "[stalled]");

    delay_syncs(bad, 1_500);
    wait_for_output(agent, &["health"], &format!("{bad_name} is slow"));
    agent.operator(&["safe-to-stop", &good_name]).expect_err("commits would wait for the slow disk");

    delay_syncs(bad, 0);
    // The approval places a hold, so a second stop is refused.
    wait_for("approval", || agent.operator(&["safe-to-stop", &good_name]));
    wait_for_output(agent, &["safe-to-stop", &bad_name], "[stop-hold]");
    cluster.agents[good].terminate();
    wait_for("a write", || cluster.write(leader, "while-stopped", "x"));
    cluster.restart(good);
    wait_for("the end of the hold", || {
        let ended = cluster.agents.iter().any(|agent| agent.log().contains("hold has ended"));
        if ended { Ok(()) } else { Err(cluster.agents[leader].log_tail()) }
    });
}

#[test]
fn standby_is_swapped_for_killed_leader() {
    let mut cluster = Cluster::start_with(3, |number, agent| {
        agent.default_timing = true;
        agent.flags.push(format!("--zone=zone-{}", number % 3));
    });
    let settings = r#"{"RedundancyZoneTag": "zone", "ServerStabilizationTime": "2s"}"#;
    wait_for("the policy", || cluster.agents[0].operator(&["set-config", "--json", settings]));
    let leader = cluster.leader();
    let zone = format!("--zone=zone-{}", (leader + 1) % 3);
    let standby = cluster.add_with("standby", &[&zone], |agent| agent.default_timing = true);
    wait_for_output(&cluster.agents[standby], &["explain", "standby"], "[healthy]");
    cluster.agents[leader].kill();
    wait_for_output(&cluster.agents[standby], &["events"], "swapped");
    wait_for("a write", || cluster.write(standby, "after", "x"));
}

#[test]
#[cfg(target_os = "linux")]
#[ignore = "needs network namespaces"]
fn netns_followers_accept_writes_when_firewall_blocks_leader() {
    use live_tests::faults::network::{Effect, Network, Port, Rule};
    let network = Network::create(3).unwrap();
    let cluster = Cluster::start_with(3, |number, agent| network.assign(number - 1, agent));
    let leader = cluster.leader();
    // The connections that the leader opens itself keep working.
    let block = |from, port| Rule { from, to: leader, port: Some(port), effect: Effect::DropAll };
    network.set_rules(
        (0..3).flat_map(|from| [Port::Raft, Port::Gossip, Port::Http].map(|port| block(from, port))),
    );
    wait_for("a write", || cluster.write((leader + 1) % 3, "after", "x"));
}

/// `SOAK` sets the duration in seconds.
#[test]
#[ignore = "saturates every core, so it must run alone"]
fn full_cpu_and_write_load_causes_no_membership_change() {
    let seconds = std::env::var("SOAK").map_or(20, |text| text.parse().expect("SOAK in seconds"));
    let mut cluster = Cluster::start_with(5, |number, agent| {
        agent.default_timing = true;
        agent.flags.push(format!("--zone=zone-{}", number % 3));
    });
    let agent = &cluster.agents[0];
    wait_for("the policy", || agent.operator(&["set-config", "--json", r#"{"RedundancyZoneTag": "zone"}"#]));
    let configuration = || {
        wait_for("three voters and two non-voters", || {
            let json = agent.request("GET", "/v1/operator/raft/configuration", b"")?.json();
            let voters = json["Servers"].as_array().into_iter().flatten().filter(|it| it["Voter"] == true);
            json["Index"].as_u64().filter(|_| voters.count() == 3).ok_or(json.to_string())
        })
    };
    let (before, deadline) = (configuration(), Instant::now() + Duration::from_secs(seconds));
    let writes: usize = std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().unwrap().get() {
            scope.spawn(|| while Instant::now() < deadline {});
        }
        let cluster = &cluster;
        let write = move |client: usize| {
            let turns = (0..).take_while(|_| Instant::now() < deadline);
            turns
                .filter(|turn| cluster.write(client % 5, &format!("{client}/{}", turn % 100), "x").is_ok())
                .count()
        };
        let writers: Vec<_> = (0..32).map(|client| scope.spawn(move || write(client))).collect();
        writers.into_iter().map(|writer| writer.join().unwrap()).sum()
    });
    println!("{writes} writes acknowledged in {seconds} s");
    assert!(writes > 0);
    if configuration() != before {
        cluster.keep_dir();
        panic!("the membership changed; logs are in {}", cluster.dir().display());
    }
}
