//! `rolling-restart` on real servers.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use live_tests::http::put;
use live_tests::rolling::{HANDOVER, RollingRestart};
use live_tests::{Cluster, wait};
use serde_json::json;

/// Runs `work` while a client writes through any server. Checks that no acknowledged write is lost, and prints the
/// longest time between two of them.
pub(super) fn under_writes(cluster: &mut Cluster, work: impl FnOnce(&mut Cluster)) {
    /// Stops the client even if `work` panics.
    struct Stop<'a>(&'a AtomicBool);
    impl Drop for Stop<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
    let (urls, stopped) = (
        cluster.agents.iter().map(|agent| agent.url("/v1/kv/w")).collect::<Vec<_>>(),
        AtomicBool::new(false),
    );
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
        let (client, stop) = (scope.spawn(write), Stop(&stopped));
        work(cluster);
        drop(stop);
        client.join().expect("the client")
    });
    let keys = wait("the keys", || cluster.agents[cluster.leader()].ask("GET", "/v1/kv/w/?keys", b"")?.ok());
    assert!(acknowledged.len() > 10 && acknowledged.iter().all(|key| keys.contains(&format!("\"{key}\""))));
    println!("{} writes, longest gap {gap:?}", acknowledged.len());
}

fn restart(cluster: &mut Cluster, name: &str) {
    let which = cluster.agents.iter().position(|agent| agent.name == name).expect("a server of that name");
    assert_ne!(which, cluster.leader(), "the leader is never stopped");
    cluster.agents[which].kill();
    // Without --bootstrap-expect, which a read replica refuses.
    cluster.agents[which].start(&[]);
}

fn complete(run: &mut RollingRestart, cluster: &mut Cluster) -> Vec<String> {
    let mut order = Vec::new();
    while let Some(name) = run.request() {
        restart(cluster, &name);
        run.proceed();
        order.push(name);
    }
    run.exits(0);
    order
}

fn assert_nothing_is_held(cluster: &Cluster) {
    let path = "/v1/operator/autopilot/orders";
    let orders = wait("the overrides", || cluster.agents[cluster.leader()].ask("GET", path, b"")).json();
    assert_eq!((&orders["Maintenance"], &orders["Leaving"]), (&json!([]), &json!([])));
}

#[test]
#[ignore = "slow"]
fn five_voters_and_a_replica_restart_under_writes() {
    let replicas = ["--promoter", "read-replicas"].map(str::to_owned);
    let mut cluster = Cluster::start_placed(5, |_, agent| agent.flags = replicas.to_vec());
    // A name that a shell would execute.
    let replica = "z$(exit);'";
    cluster.add_placed(replica, &[], |agent| {
        agent.flags = [&replicas[..], &["--read-replica".to_owned()]].concat();
    });
    wait("the replica", || (cluster.members(0)?.len() == 6).then_some(()).ok_or_else(String::new));
    let (leader, address) =
        (cluster.agents[cluster.leader()].name.clone(), cluster.agents[cluster.follower()].http.clone());
    let preview = wait("the replica in the state", || {
        let preview = RollingRestart::start(&address, "exit 1", &["--dry-run"]).exits(0);
        if preview.contains("6. ") { Ok(preview) } else { Err(preview) }
    });
    assert!(
        preview.starts_with(&format!("1. {replica} (non-voter"))
            && preview.contains(&format!("6. {leader} (leader)")),
        "{preview}"
    );

    under_writes(&mut cluster, |cluster| {
        let order = complete(&mut RollingRestart::start(&address, HANDOVER, &[]), cluster);
        assert_eq!((order.len(), order[0].as_str(), &order[5]), (6, replica, &leader));
    });
    assert_nothing_is_held(&cluster);
}

#[test]
#[ignore = "slow"]
fn a_run_excludes_others_leaves_nothing_behind_and_can_be_resumed() {
    let mut cluster = Cluster::start(3);
    let address = cluster.agents[0].http.clone();
    let failed = RollingRestart::start(&address, "exit 3", &[]).exits(1);
    assert!(
        failed.contains("the command failed (exit status: 3)") && failed.contains("Failure tolerance: 1"),
        "{failed}"
    );
    let unverified = RollingRestart::start(&address, "true", &["--timeout", "5s"]).exits(1);
    assert!(unverified.contains("timed out") && !unverified.contains(": done"), "{unverified}");
    assert_nothing_is_held(&cluster);

    let mut run = RollingRestart::start(&address, HANDOVER, &[]);
    let first = run.request().expect("a server");
    restart(&mut cluster, &first);
    run.proceed();
    run.request().expect("a second server");
    // The claim survives a failover.
    let transfer = cluster.agents[0].ask("POST", "/v1/operator/raft/transfer-leader", b"");
    assert_eq!(transfer.map(|response| response.status), Ok(200));
    cluster.settle();
    let refused = RollingRestart::start(&address, "true", &["--no-restart"]).exits(1);
    assert!(refused.contains("another rolling restart by operator is in progress"), "{refused}");

    run.interrupt();
    let interrupted = run.exits(1);
    assert!(interrupted.contains(&format!("--skip '{first}'")), "{interrupted}");
    assert_nothing_is_held(&cluster);
    let rest = complete(&mut RollingRestart::start(&address, HANDOVER, &["--skip", &first]), &mut cluster);
    assert!(rest.len() == 2 && !rest.contains(&first), "{rest:?}");
}

#[test]
#[ignore = "slow"]
fn a_second_voter_is_not_stopped_although_the_quorum_would_allow_it() {
    let mut cluster = Cluster::start_placed(5, |_, agent| {
        agent.flags = vec!["--autopilot-cleanup-dead-servers=false".to_owned()];
    });
    let down = cluster.follower();
    cluster.agents[down].kill();
    let leader = &cluster.agents[cluster.leader()];
    wait("the failure", || {
        (leader.ask("GET", "/v1/operator/autopilot/health", b"")?.status == 429)
            .then_some(())
            .ok_or_else(String::new)
    });
    let flags = ["--no-restart", "--timeout", "3s", "--skip", &cluster.agents[down].name];
    let output = RollingRestart::start(&leader.http, "true", &flags).exits(1);
    assert!(output.contains("timed out") && !output.contains("running the command"), "{output}");
}

#[test]
#[ignore = "slow"]
fn the_advice_names_another_address_if_the_given_server_stays_down() {
    let mut cluster = Cluster::start(3);
    let first = cluster.follower();
    let mut run = RollingRestart::start(&cluster.agents[first].http, HANDOVER, &[]);
    assert_eq!(run.request().as_ref(), Some(&cluster.agents[first].name));
    cluster.agents[first].kill();
    run.interrupt();
    assert!(run.exits(1).contains("again with: --http-addr 'http://127.0.0.1:"));
    assert_nothing_is_held(&cluster);
}

#[test]
#[ignore = "slow"]
fn the_servers_of_an_application_restart() {
    let mut cluster = Cluster::start_placed(3, |_, agent| agent.example = Some("counter"));
    let mut run = RollingRestart::start(&cluster.agents[0].http, HANDOVER, &[]);
    assert_eq!(complete(&mut run, &mut cluster).len(), 3);
}

#[test]
fn a_command_that_wants_the_terminal_fails() {
    let cluster = Cluster::start(3);
    let output = RollingRestart::start(&cluster.agents[0].http, "kill -s TTIN $$", &[]).exits(1);
    assert!(output.contains("wants terminal input"), "{output}");
}
