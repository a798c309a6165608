//! Runs two example applications of `autopilot-node`, `counter` and `notes`, as processes with TLS and tokens, and
//! operates them with the standard CLI.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use live_tests::agent::run;
use live_tests::http::{Client, request_with};
use live_tests::{Agent, Cluster, StopOnDrop, wait_for};

use super::{Credentials, command};

/// Runs the CLI against a server, with the operator token `ops`. Returns its output, or its error output.
fn cli(credentials: &Credentials, agent: &Agent, arguments: &[&str]) -> Result<String, String> {
    let output = run(command(credentials, agent, "ops").args(arguments));
    let text = |bytes| String::from_utf8(bytes).expect("valid UTF-8");
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}

fn counter(agent: &Agent, method: &str) -> u64 {
    wait_for("the counter", || agent.request(method, "/counter", b"")?.ok()).parse().expect("a number")
}

fn voters(cluster: &Cluster) -> Result<BTreeSet<String>, String> {
    Ok(cluster.members(cluster.leader())?.into_iter().filter(|it| it.voter).map(|it| it.id).collect())
}

/// Kills the leader while eight clients write through followers. Returns its index and every response.
fn kill_leader_under_writes(cluster: &mut Cluster) -> (usize, Vec<u64>) {
    let leader = cluster.leader();
    let others = cluster.running().into_iter().filter(|server| *server != leader);
    let urls: Vec<String> = others.map(|server| cluster.agents[server].url("/counter")).collect();
    let access = cluster.agents[0].access.clone();
    let done = AtomicBool::new(false);
    let count = AtomicUsize::new(0);
    let write = |url: &String| {
        // The client must outwait the node's retries.
        let client = Client::new(&access, live_tests::TIMEOUT).expect("a client");
        let mut values = Vec::new();
        while !done.load(Ordering::Relaxed) {
            let value = client.request("POST", url, b"").and_then(|response| response.ok());
            values.push(value.expect("retried across the failover").parse().expect("a number"));
            count.fetch_add(1, Ordering::Relaxed);
        }
        values
    };
    let wait_for_writes = || {
        let target = count.load(Ordering::Relaxed) + 40;
        wait_for("more writes", || match count.load(Ordering::Relaxed) {
            written if written >= target => Ok(()),
            written => Err(format!("{written} of {target}")),
        });
    };
    std::thread::scope(|scope| {
        let clients: Vec<_> = urls.iter().cycle().take(8).map(|url| scope.spawn(|| write(url))).collect();
        let stop = StopOnDrop(&done);
        wait_for_writes();
        cluster.agents[leader].kill();
        wait_for_writes();
        drop(stop);
        (
            leader,
            clients.into_iter().flat_map(|client| -> Vec<u64> { client.join().expect("no error") }).collect(),
        )
    })
}

#[test]
fn counter_fails_over_and_counts_each_increment_once() {
    // `sa`, `sb` and `sc` are the standbys of the zones a, b and c.
    let credentials = Credentials::new(&["n1", "n2", "n3", "sa", "sb", "sc"]);
    credentials.append_config("[autopilot]\nredundancy_zone_tag = 'zone'");
    let configure = |agent: &mut Agent, zone: &str| {
        credentials.secure(agent);
        agent.example = Some("counter");
        agent.flags.extend(["--zone".to_owned(), zone.to_owned()]);
    };
    let zones = ["a", "b", "c"];
    let mut cluster = Cluster::start_with(3, |number, agent| configure(agent, zones[number - 1]));
    for zone in zones {
        cluster.add_with(&format!("s{zone}"), &[], |agent| configure(agent, zone));
    }
    wait_for("three healthy non-voters", || {
        let health = cluster.agents[0].request("GET", "/v1/operator/autopilot/health", b"")?.json();
        (health["Healthy"] == true && health["Servers"].as_array().map(Vec::len) == Some(6))
            .then_some(())
            .ok_or(health.to_string())
    });
    assert_eq!(voters(&cluster), Ok(["n1", "n2", "n3"].map(String::from).into()));
    let cordoned = format!("s{}", zones[(cluster.leader() + 1) % 3]);
    cli(
        &credentials,
        &cluster.agents[4],
        &["operator", "autopilot", "cordon", &cordoned, "--why", "noisy disk"],
    )
    .expect("failed to cordon");

    let (dead, mut values) = kill_leader_under_writes(&mut cluster);
    values.sort_unstable();
    let (total, alive) = (values.len() as u64, (dead + 1) % 3);
    assert!(total >= 80 && values.into_iter().eq(1..=total), "each of {total} increments has its own value");
    for server in cluster.running() {
        assert_eq!(counter(&cluster.agents[server], "GET"), total);
    }
    let overrides = wait_for("the overrides", || {
        cluster.agents[alive].request("GET", "/v1/operator/autopilot/orders", b"")?.ok()
    });
    assert!(
        overrides.contains(&cordoned) && overrides.contains("noisy disk"),
        "the cordon survives the failover: {overrides}"
    );
    wait_for("the non-voter of that zone to replace the dead server", || {
        let peers = cli(&credentials, &cluster.agents[alive], &["operator", "raft", "list-peers"])?;
        let replaced = voters(&cluster)?.contains(&format!("s{}", zones[dead]));
        (replaced && !peers.contains(&cluster.agents[dead].raft)).then_some(()).ok_or(peers)
    });

    let follower = &cluster.agents[cluster.follower()];
    let backup = credentials.file("counter.snap");
    cli(&credentials, follower, &["snapshot", "save", &backup]).expect("failed to save the snapshot");
    assert!(
        cli(&credentials, follower, &["snapshot", "inspect", &backup])
            .expect("a valid snapshot")
            .contains("Application  counter")
    );
    assert_eq!(counter(follower, "POST"), total + 1);
    wait_for("the restore", || cli(&credentials, follower, &["snapshot", "restore", &backup]));
    assert_eq!([counter(follower, "GET"), counter(follower, "POST")], [total, total + 1]);
    assert!(cli(&credentials, follower, &["members"]).expect("members").contains("alive"));
    let leaving =
        cluster.agents.iter().position(|agent| agent.name == cordoned).expect("the cordoned server");
    cli(&credentials, &cluster.agents[leaving], &["leave"]).expect("failed to leave");
    assert!(cluster.agents[leaving].wait_for_exit().success());
}

/// The promoter of `notes` allows one voter per rack.
#[test]
fn notes_example_uses_redb_and_custom_promoter() {
    // The server `same` joins a rack that has a voter, and `new` joins one that has none.
    let credentials = Credentials::new(&["n1", "n2", "n3", "same", "new"]);
    credentials.add_token(&["reader", "--read", "notes/public"]);
    let configure = |agent: &mut Agent, rack: usize| {
        credentials.secure(agent);
        agent.example = Some("notes");
        agent.flags.extend(["--meta".to_owned(), format!("rack={rack}")]);
    };
    let mut cluster = Cluster::start_with(3, |number, agent| configure(agent, number));
    cluster.add_with("same", &[], |agent| configure(agent, 1));
    cluster.add_with("new", &[], |agent| configure(agent, 4));
    wait_for("a voter in the new rack", || {
        voters(&cluster)?.contains("new").then_some(()).ok_or(String::new())
    });
    assert!(!voters(&cluster).expect("voters").contains("same"));
    for server in cluster.running() {
        cluster.agents[server]
            .request("POST", "/notes/public", b"x")
            .expect("a response")
            .ok()
            .expect("failed to append");
    }
    cli(&credentials, &cluster.agents[0], &["operator", "autopilot", "cordon", "same"])
        .expect("failed to cordon");
    // Takes a snapshot, so that the leader cannot recover the cordon from its log.
    cli(&credentials, &cluster.agents[0], &["snapshot", "save", &credentials.file("notes.snap")])
        .expect("failed to save the snapshot");
    cluster.agents.iter_mut().for_each(Agent::kill);
    (0..5).for_each(|server| cluster.restart(server));
    for agent in &cluster.agents {
        assert_eq!(wait_for("the note", || agent.request("GET", "/notes/public", b"")?.ok()), "xxxxx");
    }
    assert!(
        wait_for("the overrides", || cluster.agents[1]
            .request("GET", "/v1/operator/autopilot/orders", b"")?
            .ok())
        .contains("same")
    );

    let (reader, mut anonymous) = (credentials.access("reader"), credentials.access("reader"));
    anonymous.token = None;
    for (access, method, path, status) in [
        (&reader, "GET", "/notes/public", 200),
        (&reader, "POST", "/notes/public", 403),
        (&reader, "GET", "/notes/private", 403),
        (&anonymous, "GET", "/notes/public", 403),
        (&credentials.access("ops"), "POST", "/v1/agent/propose", 403),
        (&reader, "GET", "/v1/agent/metrics?format=prometheus", 200),
        (&anonymous, "GET", "/ui/", 200),
    ] {
        let response = request_with(access, method, &cluster.agents[0].url(path), b"").expect("a response");
        assert_eq!(response.status, status, "{method} {path}: {}", response.body);
    }
}

#[test]
fn agent_and_application_refuse_each_others_data() {
    let credentials = Credentials::new(&["n1"]);
    let start = |example| {
        Cluster::start_with(1, |_, agent| {
            credentials.secure(agent);
            agent.example = example;
        })
    };
    let (mut store, mut service) = std::thread::scope(|scope| {
        let store = scope.spawn(|| start(None));
        let service = start(Some("counter"));
        (store.join().expect("failed to start"), service)
    });
    assert_eq!(counter(&service.agents[0], "POST"), 1);
    let version = run(service.agents[0].command().arg("--version")).stdout;
    assert_eq!(version, concat!("counter ", env!("CARGO_PKG_VERSION"), "\n").as_bytes());
    for (from, to, owner) in [(&store, &service, "autopilot"), (&service, &store, "counter")] {
        cli(&credentials, &from.agents[0], &["snapshot", "save", &credentials.file("backup.snap")])
            .expect("failed to save the snapshot");
        let refused =
            cli(&credentials, &to.agents[0], &["snapshot", "restore", &credentials.file("backup.snap")])
                .expect_err("refused");
        assert!(refused.contains(&format!("a snapshot of the application {owner:?}")), "{refused}");
    }
    for (cluster, other) in [(&mut store, Some("counter")), (&mut service, None)] {
        cluster.agents[0].terminate();
        let original = std::mem::replace(&mut cluster.agents[0].example, other);
        let refused = String::from_utf8(run(&mut cluster.agents[0].command()).stderr).expect("valid UTF-8");
        assert!(refused.contains("holds the data of the application"), "{refused}");
        cluster.agents[0].example = original;
        cluster.restart(0);
    }
    assert_eq!(counter(&service.agents[0], "GET"), 1);
    store.assert_writes_replicate("unchanged");
}
