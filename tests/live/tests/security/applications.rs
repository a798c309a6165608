//! Runs two example applications of `autopilot-node`, `counter` and `notes`, as processes with TLS and tokens, and
//! operates them with the standard CLI.

use std::collections::BTreeSet;

use live_tests::agent::run;
use live_tests::http::request_with;
use live_tests::{Agent, Cluster, wait_for};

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
    let inspect = ["snapshot", "inspect", &credentials.file("backup.snap")];
    let description = cli(&credentials, &service.agents[0], &inspect).expect("a valid snapshot");
    assert!(description.contains("Application  counter"), "{description}");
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
