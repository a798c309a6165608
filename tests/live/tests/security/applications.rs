//! The examples of `autopilot-node` as processes, with TLS and tokens, operated with the stock command line.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use live_tests::agent::run;
use live_tests::http::request_with;
use live_tests::{Agent, Cluster, wait};

use super::{Keys, command};

/// Runs the command line against a server. Returns its output, or its error output.
fn cli(keys: &Keys, agent: &Agent, arguments: &[&str]) -> Result<String, String> {
    let output = run(command(keys, agent, "ops").args(arguments));
    let text = |bytes| String::from_utf8(bytes).expect("text");
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}

fn counter(agent: &Agent, method: &str) -> u64 {
    wait("the counter", || agent.ask(method, "/counter", b"")?.ok()).parse().expect("a number")
}

fn voters(cluster: &Cluster) -> Result<BTreeSet<String>, String> {
    Ok(cluster.members(cluster.leader())?.into_iter().filter(|it| it.voter).map(|it| it.id).collect())
}

/// Kills the leader while eight clients write through followers. Returns its index and every response.
fn kill_the_leader_under_writes(cluster: &mut Cluster) -> (usize, Vec<u64>) {
    let leader = cluster.leader();
    let others = cluster.running().into_iter().filter(|server| *server != leader);
    let urls: Vec<String> = others.map(|server| cluster.agents[server].url("/counter")).collect();
    let (access, done, count) =
        (cluster.agents[0].access.clone(), AtomicBool::new(false), AtomicUsize::new(0));
    let write = |url: &String| {
        let mut values = Vec::new();
        while !done.load(Ordering::Relaxed) {
            let value = request_with(&access, "POST", url, b"").and_then(|response| response.ok());
            values.push(value.expect("retried across the failover").parse().expect("a number"));
            count.fetch_add(1, Ordering::Relaxed);
        }
        values
    };
    let progress = || {
        let goal = count.load(Ordering::Relaxed) + 40;
        let deadline = std::time::Instant::now() + live_tests::PATIENCE;
        while count.load(Ordering::Relaxed) < goal && std::time::Instant::now() < deadline {
            std::thread::sleep(std::time::Duration::from_millis(5));
        }
    };
    std::thread::scope(|scope| {
        let clients: Vec<_> = urls.iter().cycle().take(8).map(|url| scope.spawn(|| write(url))).collect();
        progress();
        cluster.agents[leader].kill();
        progress();
        done.store(true, Ordering::Relaxed);
        (
            leader,
            clients.into_iter().flat_map(|client| -> Vec<u64> { client.join().expect("no error") }).collect(),
        )
    })
}

#[test]
#[ignore = "slow"]
fn the_counter_heals_itself_and_counts_each_increment_once() {
    let keys = Keys::new(&["n1", "n2", "n3", "sa", "sb", "sc"]);
    keys.tell("[autopilot]\nredundancy_zone_tag = 'zone'");
    let place = |agent: &mut Agent, zone: &str| {
        keys.lock(agent);
        agent.example = Some("counter");
        agent.flags.extend(["--zone".to_owned(), zone.to_owned()]);
    };
    let zones = ["a", "b", "c"];
    let mut cluster = Cluster::start_placed(3, |number, agent| place(agent, zones[number - 1]));
    for zone in zones {
        cluster.add_placed(&format!("s{zone}"), &[], |agent| place(agent, zone));
    }
    wait("three standbys", || {
        let health = cluster.agents[0].ask("GET", "/v1/operator/autopilot/health", b"")?.json();
        (health["Healthy"] == true && health["Servers"].as_array().map(Vec::len) == Some(6))
            .then_some(())
            .ok_or(health.to_string())
    });
    assert_eq!(voters(&cluster), Ok(["n1", "n2", "n3"].map(String::from).into()));
    let cordoned = format!("s{}", zones[(cluster.leader() + 1) % 3]);
    cli(&keys, &cluster.agents[4], &["operator", "autopilot", "cordon", &cordoned, "--why", "noisy disk"])
        .expect("cordoned");

    let (dead, mut values) = kill_the_leader_under_writes(&mut cluster);
    values.sort_unstable();
    let (total, alive) = (values.len() as u64, (dead + 1) % 3);
    assert!(total >= 80 && values.into_iter().eq(1..=total), "each of {total} increments has its own value");
    for server in cluster.running() {
        assert_eq!(counter(&cluster.agents[server], "GET"), total);
    }
    let orders =
        wait("the orders", || cluster.agents[alive].ask("GET", "/v1/operator/autopilot/orders", b"")?.ok());
    assert!(
        orders.contains(&cordoned) && orders.contains("noisy disk"),
        "the cordon survives the failover: {orders}"
    );
    wait("the standby of that zone to replace the dead server", || {
        let peers = cli(&keys, &cluster.agents[alive], &["operator", "raft", "list-peers"])?;
        let replaced = voters(&cluster)?.contains(&format!("s{}", zones[dead]));
        (replaced && !peers.contains(&cluster.agents[dead].raft)).then_some(()).ok_or(peers)
    });

    let (follower, backup) = (&cluster.agents[cluster.follower()], keys.file("counter.snap"));
    cli(&keys, follower, &["snapshot", "save", &backup]).expect("saved");
    assert!(
        cli(&keys, follower, &["snapshot", "inspect", &backup])
            .expect("whole")
            .contains("Application  counter")
    );
    assert_eq!(counter(follower, "POST"), total + 1);
    wait("the restore", || cli(&keys, follower, &["snapshot", "restore", &backup]));
    assert_eq!([counter(follower, "GET"), counter(follower, "POST")], [total, total + 1]);
    assert!(cli(&keys, follower, &["members"]).expect("members").contains("alive"));
    let standby = cluster.agents.iter().position(|agent| agent.name == cordoned).expect("it runs");
    cli(&keys, &cluster.agents[standby], &["leave"]).expect("it leaves");
    assert!(cluster.agents[standby].ended().success());
}

#[test]
#[ignore = "slow"]
fn the_notes_keep_their_state_in_redb_and_use_their_own_promoter() {
    let keys = Keys::new(&["n1", "n2", "n3", "same", "new"]);
    keys.grant(&["reader", "--read", "notes/public"]);
    let place = |agent: &mut Agent, rack: usize| {
        keys.lock(agent);
        agent.example = Some("notes");
        agent.flags.extend(["--meta".to_owned(), format!("rack={rack}")]);
    };
    let mut cluster = Cluster::start_placed(3, |number, agent| place(agent, number));
    cluster.add_placed("same", &[], |agent| place(agent, 1));
    cluster.add_placed("new", &[], |agent| place(agent, 4));
    wait("a voter in the new rack", || voters(&cluster)?.contains("new").then_some(()).ok_or(String::new()));
    assert!(!voters(&cluster).expect("voters").contains("same"));
    for server in cluster.running() {
        cluster.agents[server]
            .ask("POST", "/notes/public", b"x")
            .expect("a response")
            .ok()
            .expect("appended");
    }
    cli(&keys, &cluster.agents[0], &["operator", "autopilot", "cordon", "same"]).expect("cordoned");
    // Takes a snapshot, so that the leader cannot recover the cordon from its log.
    cli(&keys, &cluster.agents[0], &["snapshot", "save", &keys.file("notes.snap")]).expect("saved");
    cluster.agents.iter_mut().for_each(Agent::kill);
    (0..5).for_each(|server| cluster.restart(server));
    for agent in &cluster.agents {
        assert_eq!(wait("the note", || agent.ask("GET", "/notes/public", b"")?.ok()), "xxxxx");
    }
    assert!(
        wait("the orders", || cluster.agents[1].ask("GET", "/v1/operator/autopilot/orders", b"")?.ok())
            .contains("same")
    );

    let (reader, mut anonymous) = (keys.access("reader"), keys.access("reader"));
    anonymous.token = None;
    for (access, method, path, status) in [
        (&reader, "GET", "/notes/public", 200),
        (&reader, "POST", "/notes/public", 403),
        (&reader, "GET", "/notes/private", 403),
        (&anonymous, "GET", "/notes/public", 403),
        (&keys.access("ops"), "POST", "/v1/agent/propose", 403),
        (&reader, "GET", "/v1/agent/metrics?format=prometheus", 200),
        (&anonymous, "GET", "/ui/", 200),
    ] {
        let response = request_with(access, method, &cluster.agents[0].url(path), b"").expect("a response");
        assert_eq!(response.status, status, "{method} {path}: {}", response.body);
    }
}

#[test]
#[ignore = "slow"]
fn the_agent_and_an_application_refuse_each_others_backups_and_data() {
    let keys = Keys::new(&["n1"]);
    let start = |example| {
        Cluster::start_placed(1, |_, agent| {
            keys.lock(agent);
            agent.example = example;
        })
    };
    let (mut store, mut service) = std::thread::scope(|scope| {
        let store = scope.spawn(|| start(None));
        let service = start(Some("counter"));
        (store.join().expect("it starts"), service)
    });
    assert_eq!(counter(&service.agents[0], "POST"), 1);
    let version = run(service.agents[0].command().arg("--version")).stdout;
    assert_eq!(version, concat!("counter ", env!("CARGO_PKG_VERSION"), "\n").as_bytes());
    for (from, to, owner) in [(&store, &service, "autopilot"), (&service, &store, "counter")] {
        cli(&keys, &from.agents[0], &["snapshot", "save", &keys.file("backup.snap")]).expect("saved");
        let refused = cli(&keys, &to.agents[0], &["snapshot", "restore", &keys.file("backup.snap")])
            .expect_err("refused");
        assert!(refused.contains(&format!("a snapshot of the application {owner:?}")), "{refused}");
    }
    for (cluster, other) in [(&mut store, Some("counter")), (&mut service, None)] {
        cluster.agents[0].terminate();
        let own = std::mem::replace(&mut cluster.agents[0].example, other);
        let refused = String::from_utf8(run(&mut cluster.agents[0].command()).stderr).expect("text");
        assert!(refused.contains("holds the data of the application"), "{refused}");
        cluster.agents[0].example = own;
        cluster.restart(0);
    }
    assert_eq!(counter(&service.agents[0], "GET"), 1);
    store.serves("unchanged");
}
