//! The CLI command `rolling-restart` on real servers.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use live_tests::http::put;
use live_tests::rolling::{RESTART_HOOK, RollingRestart};
use live_tests::{Agent, Cluster, StopOnDrop, wait_for};
use serde_json::json;

/// Runs `work` while a client writes through any server. Checks that no acknowledged write is lost, and prints the
/// longest time between two of them.
pub(crate) fn with_concurrent_writes(cluster: &mut Cluster, work: impl FnOnce(&mut Cluster)) {
    let urls = cluster.agents.iter().map(|agent| agent.url("/v1/kv/w")).collect::<Vec<_>>();
    let stopped = AtomicBool::new(false);
    let write = || {
        let (mut acknowledged, mut last, mut gap) = (Vec::new(), Instant::now(), Duration::ZERO);
        for (number, url) in urls.iter().cycle().enumerate().take_while(|_| !stopped.load(Ordering::Relaxed))
        {
            if put(&format!("{url}/{number}"), b"v").is_ok_and(|response| response.status == 200) {
                acknowledged.push(format!("w/{number}"));
                gap = gap.max(std::mem::replace(&mut last, Instant::now()).elapsed());
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        (acknowledged, gap)
    };
    let (acknowledged, gap) = std::thread::scope(|scope| {
        let (client, stop) = (scope.spawn(write), StopOnDrop(&stopped));
        work(cluster);
        drop(stop);
        client.join().expect("the client")
    });
    let keys =
        wait_for("the keys", || cluster.agents[cluster.leader()].request("GET", "/v1/kv/w/?keys", b"")?.ok());
    assert!(!acknowledged.is_empty() && acknowledged.iter().all(|key| keys.contains(&format!("\"{key}\""))));
    println!("{} writes, longest gap {gap:?}", acknowledged.len());
}

fn restart(cluster: &mut Cluster, name: &str) {
    let server = cluster.agents.iter().position(|agent| agent.name == name).expect("a server of that name");
    assert_ne!(server, cluster.leader(), "the leader is never stopped");
    cluster.agents[server].kill();
    // Without --bootstrap-expect, which a read replica refuses.
    cluster.agents[server].start(&[]);
}

/// Restarts each server that the command asks for, until it exits. Returns their names in order.
pub(super) fn complete(rolling: &mut RollingRestart, cluster: &mut Cluster) -> Vec<String> {
    let mut order = Vec::new();
    while let Some(name) = rolling.next_server() {
        restart(cluster, &name);
        rolling.proceed();
        order.push(name);
    }
    rolling.expect_exit_code(0);
    order
}

/// Asserts that the command left no maintenance window and no hold.
fn assert_no_overrides_remain(cluster: &Cluster) {
    let path = "/v1/operator/autopilot/orders";
    let overrides =
        wait_for("the overrides", || cluster.agents[cluster.leader()].request("GET", path, b"")).json();
    assert_eq!((&overrides["Maintenance"], &overrides["Leaving"]), (&json!([]), &json!([])));
}

#[test]
fn five_voters_and_a_replica_restart_under_writes() {
    let replicas = ["--promoter", "read-replicas"].map(str::to_owned);
    let configure = |agent: &mut Agent| agent.flags = replicas.to_vec();
    let mut cluster = Cluster::start_with(5, |_, agent| configure(agent));
    // A name that a shell would execute.
    let replica = "z$(exit);'";
    cluster.add_with(replica, &[], |agent| {
        configure(agent);
        agent.flags.push("--read-replica".to_owned());
    });
    wait_for("the replica", || (cluster.members(0)?.len() == 6).then_some(()).ok_or_else(String::new));
    let leader = cluster.agents[cluster.leader()].name.clone();
    let address = cluster.agents[cluster.follower()].http.clone();
    let preview = wait_for("the replica in the state", || {
        let preview = RollingRestart::start(&address, "exit 1", &["--dry-run"]).expect_exit_code(0);
        if preview.contains("6. ") { Ok(preview) } else { Err(preview) }
    });
    assert!(
        preview.starts_with(&format!("1. {replica} (non-voter"))
            && preview.contains(&format!("6. {leader} (leader)")),
        "{preview}"
    );

    with_concurrent_writes(&mut cluster, |cluster| {
        let order = complete(&mut RollingRestart::start(&address, RESTART_HOOK, &[]), cluster);
        assert_eq!((order.len(), order[0].as_str(), &order[5]), (6, replica, &leader));
    });
    assert_no_overrides_remain(&cluster);
}

#[test]
fn rolling_restart_is_exclusive_resumable_and_cleans_up() {
    let mut cluster = Cluster::start(3);
    let address = cluster.agents[0].http.clone();
    let failed = RollingRestart::start(&address, "exit 3", &[]).expect_exit_code(1);
    assert!(
        failed.contains("the command failed (exit status: 3)") && failed.contains("Failure tolerance: 1"),
        "{failed}"
    );
    let unverified = RollingRestart::start(&address, "true", &["--timeout", "5s"]).expect_exit_code(1);
    assert!(unverified.contains("timed out") && !unverified.contains(": done"), "{unverified}");
    assert_no_overrides_remain(&cluster);

    let mut rolling = RollingRestart::start(&address, RESTART_HOOK, &[]);
    let first = rolling.next_server().expect("a server");
    restart(&mut cluster, &first);
    rolling.proceed();
    rolling.next_server().expect("a second server");
    // The lock that excludes other rolling restarts survives a failover.
    let transfer = cluster.agents[0].request("POST", "/v1/operator/raft/transfer-leader", b"");
    assert_eq!(transfer.map(|response| response.status), Ok(200));
    cluster.wait_until_stable();
    let refused = RollingRestart::start(&address, "true", &["--no-restart"]).expect_exit_code(1);
    assert!(refused.contains("another rolling restart by operator is in progress"), "{refused}");

    rolling.interrupt();
    let interrupted = rolling.expect_exit_code(1);
    assert!(interrupted.contains(&format!("--skip '{first}'")), "{interrupted}");
    assert_no_overrides_remain(&cluster);
    let rest =
        complete(&mut RollingRestart::start(&address, RESTART_HOOK, &["--skip", &first]), &mut cluster);
    assert!(rest.len() == 2 && !rest.contains(&first), "{rest:?}");
}

#[test]
fn second_voter_is_not_stopped_despite_spare_quorum() {
    let mut cluster = Cluster::start_with(5, |_, agent| {
        agent.flags = vec!["--autopilot-cleanup-dead-servers=false".to_owned()];
    });
    let down = cluster.follower();
    cluster.agents[down].kill();
    let leader = &cluster.agents[cluster.leader()];
    wait_for("the failure", || {
        (leader.request("GET", "/v1/operator/autopilot/health", b"")?.status == 429)
            .then_some(())
            .ok_or_else(String::new)
    });
    let flags = ["--no-restart", "--timeout", "3s", "--skip", &cluster.agents[down].name];
    let output = RollingRestart::start(&leader.http, "true", &flags).expect_exit_code(1);
    assert!(output.contains("timed out") && !output.contains("running the command"), "{output}");
}

#[test]
fn resume_hint_names_a_running_server() {
    let mut cluster = Cluster::start(3);
    let first = cluster.follower();
    let mut rolling = RollingRestart::start(&cluster.agents[first].http, RESTART_HOOK, &[]);
    assert_eq!(rolling.next_server().as_ref(), Some(&cluster.agents[first].name));
    cluster.agents[first].kill();
    rolling.interrupt();
    assert!(rolling.expect_exit_code(1).contains("again with: --http-addr 'http://127.0.0.1:"));
    assert_no_overrides_remain(&cluster);
}

#[test]
fn application_servers_restart() {
    let mut cluster = Cluster::start_with(3, |_, agent| agent.example = Some("counter"));
    let mut rolling = RollingRestart::start(&cluster.agents[0].http, RESTART_HOOK, &[]);
    assert_eq!(complete(&mut rolling, &mut cluster).len(), 3);
}

#[test]
fn command_that_reads_the_terminal_fails() {
    let cluster = Cluster::start(3);
    // The tests may have inherited an ignored SIGTTIN, which a shell cannot reset.
    let command = "exec env --default-signal=TTIN sh -c 'kill -s TTIN $$'";
    let output = RollingRestart::start(&cluster.agents[0].http, command, &[]).expect_exit_code(1);
    assert!(output.contains("wants terminal input"), "{output}");
}
