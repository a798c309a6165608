//! Reloads and restarts fail closed, and revocation reaches what is already open.

use std::fs::{copy, read_to_string, write};

use live_tests::agent::run;
use live_tests::http::{Access, request_with};
use live_tests::{Agent, Cluster, wait};

use super::{Keys, command};

const GOSSIP: &str = "[gossip]\nkeys = [\"BwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwc=\"]\n";

/// Runs `autopilot reload` and returns its error, if it fails.
pub(super) fn reload(keys: &Keys, agent: &Agent) -> Result<(), String> {
    let output = run(command(keys, agent, "ops").arg("reload"));
    if output.status.success() {
        return Ok(());
    }
    assert_eq!(output.status.code(), Some(1));
    Err(String::from_utf8_lossy(&output.stderr).into_owned())
}

fn status(agent: &Agent, access: &Access) -> u16 {
    request_with(access, "GET", &agent.url("/v1/kv/missing?stale"), b"").expect("a response").status
}

fn logs(agent: &Agent, text: &str) {
    wait("a log line", || if agent.log().contains(text) { Ok(()) } else { Err(agent.log_tail()) });
}

fn note(cluster: &Cluster, asked: usize, text: &str) {
    wait("a note", || {
        let health = cluster.agents[asked].ask("GET", "/v1/operator/autopilot/health", b"")?;
        if health.body.contains(text) { Ok(()) } else { Err(health.body) }
    });
}

#[test]
#[ignore = "slow"]
fn a_reload_never_weakens_security_and_applies_all_or_nothing() {
    let keys = Keys::new(&["n1", "n2"]);
    let tokens = read_to_string(keys.path("agent.toml")).expect("settings");
    let [cert, key, ca] = ["n1.pem", "n1-key.pem", "ca.pem"].map(|name| keys.path(name));
    let tls = format!("[tls]\ncert = {cert:?}\nkey = {key:?}\nca = {ca:?}\n");
    let set = |parts: &[&str]| write(keys.path("agent.toml"), parts.concat()).expect("written");
    set(&["\u{feff}", &tokens, GOSSIP, &tls]);
    let cluster = Cluster::start_placed(1, |_, agent| {
        agent.flags = vec!["--config".to_owned(), keys.file("agent.toml")];
        agent.access = keys.access("ops");
    });
    let agent = &cluster.agents[0];
    let app = keys.made(&["token", "new", "app", "--read", ""]);
    let open = "[[token]]\nname = \"anonymous\"\nwrite = [\"\"]\noperate = true\n";
    let cases: [(&[&str], &str); 7] = [
        (&[], "token authentication is off"),
        (&[GOSSIP, &tls], "token authentication is off"),
        (&[&tokens, open, GOSSIP, &tls], "token authentication is optional"),
        (&[&tokens, &app, &tls], "gossip encryption is off"),
        (&[&tokens, &app, GOSSIP, "plain = \"send\"\n", &tls], "gossip encryption is off"),
        (&[&tokens, &app, GOSSIP], "TLS is off"),
        (&[&tokens, &app, GOSSIP, &tls.replace("n1-key", "n2-key")], "does not match the certificate"),
    ];
    for (parts, why) in cases {
        set(parts);
        let error = reload(&keys, agent).expect_err(why);
        assert!(error.contains(why) && error.contains("nothing was changed"), "{error}");
        assert_eq!(status(agent, &Access { token: None, ..keys.access("ops") }), 403, "{why}");
        assert_eq!(status(agent, &keys.access("app")), 403, "{why}: the new token was applied");
    }
    set(&[]);
    agent.signal("HUP");
    logs(agent, "TLS is off, TLS for Raft is off, token authentication is off");
    set(&[&tokens, &app, GOSSIP, &tls]);
    assert_eq!(reload(&keys, agent), Ok(()));
    assert_eq!(status(agent, &keys.access("app")), 404);
}

#[test]
fn a_revoked_token_ends_its_blocking_queries() {
    let keys = Keys::new(&["n1"]);
    let before = read_to_string(keys.path("agent.toml")).expect("settings");
    keys.grant(&["app", "--read", ""]);
    let cluster = keys.cluster(1);
    let (agent, app) = (&cluster.agents[0], keys.access("app"));
    cluster.write(0, "password", "old").expect("a leader");
    let index = agent.ask("GET", "/v1/kv/password", b"").expect("a response").index;
    let paths = [
        format!("/v1/kv/password?index={index}&wait=5m"),
        format!("/v1/agent/autopilot/events?index={}&wait=5m", u64::MAX),
    ];
    std::thread::scope(|scope| {
        let waiting = paths.map(|path| {
            let (app, url) = (&app, agent.url(&path));
            scope.spawn(move || request_with(app, "GET", &url, b""))
        });
        // Long enough for the queries to be waiting; they are refused either way.
        std::thread::sleep(std::time::Duration::from_secs(1));
        write(keys.path("agent.toml"), before).expect("written");
        assert_eq!(reload(&keys, agent), Ok(()));
        for query in waiting {
            assert_eq!(query.join().expect("no panic").map(|response| response.status), Ok(403));
        }
    });
}

#[test]
#[ignore = "slow"]
fn changed_files_are_reloaded_and_a_removed_ca_closes_open_connections() {
    let keys = Keys::new(&["n1", "n2", "n3"]);
    let cluster = keys.cluster(3);
    let new = Keys::new(&["n1", "n2", "n3"]);
    let excluded = cluster.follower();
    let kept: Vec<&Agent> = (0..3).filter(|at| *at != excluded).map(|at| &cluster.agents[at]).collect();
    let renew = |agent: &Agent| {
        for file in [format!("{}.pem", agent.name), format!("{}-key.pem", agent.name)] {
            copy(new.path(&file), keys.path(&file)).expect("copied");
        }
    };
    let reloads = |count: usize| {
        for agent in &kept {
            wait("a reload", || match agent.log().matches("reloaded the changed TLS files").count() {
                seen if seen >= count => Ok(()),
                _ => Err(agent.log_tail()),
            });
        }
    };
    let [old_ca, new_ca] = [&keys, &new].map(|keys| read_to_string(keys.path("ca.pem")).expect("a CA"));
    write(keys.path("ca.pem"), format!("\u{feff}{old_ca}\u{feff}{new_ca}")).expect("written");
    reloads(1);
    kept.iter().for_each(|agent| renew(agent));
    reloads(2);
    // The excluded server refuses this file, so it still trusts the others and keeps its connections.
    write(keys.path("ca.pem"), &new_ca).expect("written");
    reloads(3);
    logs(&cluster.agents[excluded], "the changed TLS files were rejected");

    write(new.path("both.pem"), format!("{old_ca}{new_ca}")).expect("written");
    let both = Access { ca: Some(new.path("both.pem")), ..keys.access("ops") };
    wait("a write", || kept[0].ask("PUT", "/v1/kv/missing", b"secret")?.ok());
    wait("the server to be cut off", || {
        let state = kept[0].ask("GET", "/v1/operator/autopilot/health", b"")?.json();
        if state["Healthy"] == false { Ok(()) } else { Err(state.to_string()) }
    });
    assert_eq!(status(&cluster.agents[excluded], &both), 404, "it received the write");
}

#[test]
fn a_certificate_from_a_ca_that_peers_do_not_know_is_refused() {
    let keys = Keys::new(&["n1", "n2"]);
    let cluster = keys.cluster(2);
    let new = Keys::new(&["n1"]);
    let [old_ca, new_ca] = [&keys, &new].map(|keys| read_to_string(keys.path("ca.pem")).expect("a CA"));
    for file in ["n1.pem", "n1-key.pem"] {
        copy(new.path(file), keys.path(file)).expect("copied");
    }
    write(keys.path("ca.pem"), format!("{old_ca}{new_ca}")).expect("written");
    let error = reload(&keys, &cluster.agents[0]).expect_err("peers may not trust it yet");
    assert!(error.contains("first add the new CA"), "{error}");
}

#[test]
#[ignore = "slow"]
fn a_server_that_restarts_less_secured_is_named() {
    let keys = Keys::new(&["n1", "n2", "n3"]);
    let mut cluster = keys.cluster(3);
    let (leader, weak) = (cluster.leader(), cluster.follower());
    let name = cluster.agents[weak].name.clone();
    for (flags, what) in [(keys.tls(&name), "token authentication is off"), (Vec::new(), "TLS is off")] {
        cluster.agents[weak].kill();
        cluster.agents[weak].flags = flags;
        cluster.restart(weak);
        logs(&cluster.agents[weak], &format!("less secured than in its previous run: {what}"));
        note(&cluster, leader, &format!("{name} is less secured than other servers: {what}"));
    }
}

#[test]
fn tokens_without_tls_or_a_server_token_are_refused() {
    let keys = Keys::new(&["n1"]);
    let mut agent = Agent::new(&keys.path(""), "n1");
    agent.flags =
        ["--config", &keys.file("agent.toml"), "--bootstrap-expect", "3"].map(str::to_owned).to_vec();
    let error = String::from_utf8_lossy(&run(&mut agent.command()).stderr).into_owned();
    assert!(error.contains("autopilot token new servers --servers"), "{error}");
}
