//! Routine operations at default settings, on slow disks and distant links, while a client writes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use live_tests::rolling::{RESTART_HOOK, RollingRestart};
use live_tests::{Agent, Cluster, wait_for};

use super::quorum::{compile, delay_syncs, delayable_disk, operator};
use crate::linearizable::namespaces::Namespaces;

/// Writes new keys through all servers in turn until `stop` is set, and returns the acknowledged ones.
fn write_until(addresses: &[String], stop: &AtomicBool) -> BTreeSet<String> {
    let client: ureq::Agent =
        ureq::Agent::config_builder().timeout_global(Some(Duration::from_secs(10))).build().into();
    let mut acknowledged = BTreeSet::new();
    for (number, address) in
        addresses.iter().cycle().enumerate().take_while(|_| !stop.load(Ordering::Relaxed))
    {
        let key = format!("load/{number}");
        if client.put(format!("http://{address}/v1/kv/{key}")).send("x").is_ok() {
            acknowledged.insert(key);
        }
        thread::sleep(Duration::from_millis(50));
    }
    acknowledged
}

/// The running servers that vote, according to the leader.
fn voters(cluster: &Cluster) -> Result<Vec<usize>, String> {
    let members = cluster.members(cluster.leader())?;
    let votes =
        |index: &usize| members.iter().any(|member| member.voter && member.id == cluster.agents[*index].name);
    Ok(cluster.running().into_iter().filter(votes).collect())
}

fn wait_for_three_voters(cluster: &Cluster, without: Option<usize>) -> Vec<usize> {
    wait_for("three running voters", || {
        let voters = voters(cluster)?;
        let done = voters.len() == 3 && without.is_none_or(|server| !voters.contains(&server));
        if done { Ok(voters) } else { Err(format!("{voters:?} vote")) }
    })
}

fn wait_until_healthy(cluster: &Cluster) {
    wait_for("four healthy servers", || {
        let state = cluster.agents[cluster.leader()].request("GET", "/v1/operator/autopilot/state", b"")?;
        // The optimistic failure tolerance also counts the non-voter, which can replace a failed voter.
        let healthy = state.json()["Healthy"] == true && state.json()["OptimisticFailureTolerance"] == 2;
        if healthy { Ok(()) } else { Err(state.body) }
    });
}

fn wait_for_commit(cluster: &Cluster, after: &str) {
    wait_for(after, || cluster.write(cluster.running()[0], "probe", after));
}

fn kill_leader(cluster: &mut Cluster) {
    let leader = cluster.leader();
    cluster.agents[leader].kill();
    wait_for_commit(cluster, "a write after the leader's death");
    cluster.restart(leader);
}

/// Drains the leader, so that it gives up both leadership and its vote, and then lifts the drain.
fn drain_leader(cluster: &Cluster) {
    let leader = cluster.leader();
    let agent = &cluster.agents[leader];
    let route = format!("/v1/operator/autopilot/drain?server={}", agent.name);
    wait_for("the drain to be accepted", || agent.request("PUT", &route, b"")?.ok());
    wait_for_three_voters(cluster, Some(leader));
    wait_for_commit(cluster, "a write after the drain");
    wait_for("the drain to be lifted", || agent.request("DELETE", &route, b"")?.ok());
}

/// Runs the `rolling-restart` command. Its hook names each server and waits, while this test restarts that server.
fn restart_all(cluster: &mut Cluster) {
    let mut run = RollingRestart::start(&cluster.agents[cluster.leader()].http, RESTART_HOOK, &[]);
    while let Some(name) = run.next_server() {
        let index = cluster.agents.iter().position(|agent| agent.name == name).expect("a server");
        cluster.agents[index].terminate();
        wait_for_commit(cluster, "a write while a server restarts");
        cluster.restart(index);
        run.proceed();
    }
    run.expect_exit_code(0);
}

/// Two voters die, one after the other. Writes survive only if the non-voter has replaced the first.
fn replace_voter(cluster: &mut Cluster) {
    for _ in 0..2 {
        let (voters, leader) = (wait_for_three_voters(cluster, None), cluster.leader());
        let follower = voters.into_iter().find(|voter| *voter != leader).expect("a follower");
        cluster.agents[follower].kill();
        wait_for_commit(cluster, "a write after a voter's death");
    }
}

fn run_operations(sync_ms: u32, round_trip_ms: u32) {
    let dir = tempfile::tempdir().unwrap();
    let mut namespaces = Namespaces::create(4).unwrap();
    namespaces.delay_links(&compile(dir.path(), "link_delay", &[]), round_trip_ms);
    let prepare_disk = delayable_disk(dir.path());
    let configure = |number: usize, agent: &mut Agent| {
        namespaces.assign(number, agent);
        prepare_disk(agent);
        agent.fast_intervals = false;
    };
    let mut cluster = Cluster::start_with(3, configure);
    wait_for("a voter target", || operator(&cluster.agents[0], &["set-config", "--target-voters", "3"]));
    cluster.add_with("n4", &[], |agent| configure(4, agent));
    cluster.agents.iter().for_each(|agent| delay_syncs(agent, sync_ms));

    let stop = Arc::new(AtomicBool::new(false));
    let (addresses, stopped): (Vec<_>, _) =
        (cluster.agents.iter().map(|agent| agent.http.clone()).collect(), stop.clone());
    let writer = thread::spawn(move || write_until(&addresses, &stopped));
    let operations: [fn(&mut Cluster); 4] =
        [kill_leader, |cluster| drain_leader(cluster), restart_all, replace_voter];
    for operation in operations {
        wait_until_healthy(&cluster);
        operation(&mut cluster);
    }
    stop.store(true, Ordering::Relaxed);
    let acknowledged = writer.join().unwrap();
    assert!(!acknowledged.is_empty());
    for index in cluster.running() {
        wait_for("every acknowledged key", || {
            let body = cluster.agents[index].request("GET", "/v1/kv/load/?keys&stale", b"")?.ok()?;
            let stored: BTreeSet<String> = serde_json::from_str(&body).map_err(|error| error.to_string())?;
            acknowledged.difference(&stored).next().map_or(Ok(()), |key| Err(format!("{key} is missing")))
        });
    }
}

#[test]
#[ignore = "slow, and needs root, ip, a TUN device and a C compiler"]
fn operations_succeed_on_slowest_disks_and_links() {
    run_operations(600, 250);
}

#[test]
#[ignore = "takes 15 minutes, and needs root, ip, a TUN device and a C compiler"]
fn operations_succeed_at_all_other_latencies() {
    let all = [0, 150, 600].into_iter().flat_map(|sync| [0, 80, 250].map(|round_trip| (sync, round_trip)));
    for (sync, round_trip) in all.filter(|conditions| *conditions != (600, 250)) {
        println!("{sync} ms per sync, {round_trip} ms per round trip");
        run_operations(sync, round_trip);
    }
}
