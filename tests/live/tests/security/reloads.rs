//! Reloads and restarts fail closed, and revocation applies to open connections.

use std::fs::{copy, read_to_string, remove_file, write};

use live_tests::agent::run;
use live_tests::http::{Access, request_with};
use live_tests::process::Process;
use live_tests::{Agent, Cluster, wait_for};

use super::{Credentials, command};

const GOSSIP: &str = "[gossip]\nkeys = [\"BwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwc=\"]\n";

/// Runs `autopilot reload` and returns its error, if it fails.
pub(super) fn reload(credentials: &Credentials, agent: &Agent) -> Result<(), String> {
    let output = run(command(credentials, agent, "ops").arg("reload"));
    if output.status.success() {
        return Ok(());
    }
    assert_eq!(output.status.code(), Some(1));
    Err(String::from_utf8_lossy(&output.stderr).into_owned())
}

/// Returns the HTTP status of a read of a missing key: 404 if access is allowed, and 403 if not.
fn status(agent: &Agent, access: &Access) -> u16 {
    request_with(access, "GET", &agent.url("/v1/kv/missing?stale"), b"").expect("a response").status
}

fn wait_for_warning(cluster: &Cluster, via: usize, text: &str) {
    wait_for("a warning in the health response", || {
        let health = cluster.agents[via].request("GET", "/v1/operator/autopilot/health", b"")?;
        if health.body.contains(text) { Ok(()) } else { Err(health.body) }
    });
}

#[test]
fn reload_is_atomic_and_never_weakens_security() {
    let credentials = Credentials::new(&["n1", "n2"]);
    let tokens = read_to_string(credentials.path("agent.toml")).expect("settings");
    let [cert, key, ca] = ["n1.pem", "n1-key.pem", "ca.pem"].map(|name| credentials.path(name));
    let tls = format!("[tls]\ncert = {cert:?}\nkey = {key:?}\nca = {ca:?}\n");
    let set = |parts: &[&str]| {
        write(credentials.path("agent.toml"), parts.concat()).expect("failed to write the file");
    };
    set(&["\u{feff}", &tokens, GOSSIP, &tls]);
    let cluster = Cluster::start_with(1, |_, agent| {
        agent.flags = vec!["--config".to_owned(), credentials.file("agent.toml")];
        agent.access = credentials.access("ops");
    });
    let agent = &cluster.agents[0];
    let app = credentials.cli(&["token", "new", "app", "--read", ""]);
    let open = "[[token]]\nname = \"anonymous\"\nwrite = [\"\"]\noperate = true\n";
    // Each configuration, with the reason why it is refused.
    let cases: [(&[&str], &str); 7] = [
        (&[], "token authentication is off"),
        (&[GOSSIP, &tls], "token authentication is off"),
        (&[&tokens, open, GOSSIP, &tls], "token authentication is optional"),
        (&[&tokens, &app, &tls], "gossip encryption is off"),
        (&[&tokens, &app, GOSSIP, "plain = \"send\"\n", &tls], "gossip encryption is off"),
        (&[&tokens, &app, GOSSIP], "TLS is off"),
        (&[&tokens, &app, GOSSIP, &tls.replace("n1-key", "n2-key")], "does not match the certificate"),
    ];
    for (parts, reason) in cases {
        set(parts);
        let error = reload(&credentials, agent).expect_err(reason);
        assert!(error.contains(reason) && error.contains("nothing was changed"), "{error}");
        assert_eq!(status(agent, &Access { token: None, ..credentials.access("ops") }), 403, "{reason}");
        assert_eq!(status(agent, &credentials.access("app")), 403, "{reason}: the new token was applied");
    }
    set(&[]);
    agent.signal("HUP");
    agent.wait_for_log("TLS is off, TLS for Raft is off, token authentication is off");
    set(&[&tokens, &app, GOSSIP, &tls]);
    assert_eq!(reload(&credentials, agent), Ok(()));
    assert_eq!(status(agent, &credentials.access("app")), 404);
}

#[test]
fn revoked_token_ends_its_blocking_queries() {
    let credentials = Credentials::new(&["n1"]);
    let before = read_to_string(credentials.path("agent.toml")).expect("settings");
    credentials.add_token(&["app", "--read", ""]);
    let cluster = credentials.start_cluster(1);
    let (agent, app) = (&cluster.agents[0], credentials.access("app"));
    cluster.write(0, "password", "old").expect("a leader");
    let index = agent.request("GET", "/v1/kv/password", b"").expect("a response").index;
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
        write(credentials.path("agent.toml"), before).expect("failed to write the file");
        assert_eq!(reload(&credentials, agent), Ok(()));
        for query in waiting {
            assert_eq!(query.join().expect("no panic").map(|response| response.status), Ok(403));
        }
    });
}

fn reload_all(credentials: &Credentials, agents: &[Agent]) {
    for agent in agents {
        assert_eq!(reload(credentials, agent), Ok(()));
    }
}

/// Runs `rotate` while `lock` holds a lock through a follower, with the token `app`.
fn lock_survives(rotate: impl FnOnce(&Credentials, &[Agent])) {
    let credentials = Credentials::new(&["n1", "n2", "n3"]);
    credentials.add_token(&["app", "--write", "job"]);
    let cluster = credentials.start_cluster(3);
    let agent = &cluster.agents[cluster.follower()];
    let script = "touch held; while [ -e held ]; do sleep 0.05; done";
    let mut lock = command(&credentials, agent, "app");
    let mut lock = Process::start(lock.args(["lock", "job", script]).current_dir(credentials.path("")));
    wait_for("the lock", || read_to_string(credentials.path("held")).map_err(|error| error.to_string()));

    rotate(&credentials, &cluster.agents);
    remove_file(credentials.path("held")).expect("failed to remove the file");

    assert!(lock.wait_for_exit().success());
    // The session is renewed and destroyed by the same client.
    let sessions = wait_for("the sessions", || agent.request("GET", "/v1/session/list", b"")?.ok());
    assert_eq!(sessions.trim(), "[]");
}

#[test]
fn lock_follows_a_rotated_token_file() {
    lock_survives(|credentials, agents| {
        let settings = read_to_string(credentials.path("agent.toml")).expect("settings");
        let (others, old) = settings.rsplit_once("[[token]]").expect("the entry");
        let old_hash = old.lines().find(|line| line.starts_with("hash")).expect("a hash");
        let new = credentials.cli(&["token", "new", "app", "--write", "job", "--dir", "new"]);
        let both = format!("{others}{new}\nprevious_{old_hash}\n");
        write(credentials.path("agent.toml"), both).expect("failed to write the file");
        let clients = [credentials.token("app"), credentials.token("new/app")];
        for (position, agent) in agents.iter().enumerate() {
            assert_eq!(reload(credentials, agent), Ok(()));
            // The old token works throughout, and the new one once every server knows it.
            for token in &clients[..if position == 2 { 2 } else { 1 }] {
                let access = Access { token: Some(token.clone()), ..credentials.access("app") };
                for agent in agents {
                    wait_for("a write", || {
                        request_with(&access, "PUT", &agent.url("/v1/kv/job/x"), b"")?.ok()
                    });
                }
            }
        }
        copy(credentials.path("new/app.token"), credentials.path("app.token"))
            .expect("failed to copy the file");
        write(credentials.path("agent.toml"), format!("{others}{new}")).expect("failed to write the file");
        reload_all(credentials, agents);
    });
}

#[test]
fn lock_follows_a_rotated_ca() {
    lock_survives(|credentials, agents| {
        let new = Credentials::new(&["n1", "n2", "n3"]);
        let [old_ca, new_ca] = [credentials, &new].map(|it| read_to_string(it.path("ca.pem")).expect("a CA"));
        write(credentials.path("ca.pem"), old_ca + &new_ca).expect("failed to write the file");
        reload_all(credentials, agents);
        for file in ["n1", "n2", "n3"].iter().flat_map(|id| [format!("{id}.pem"), format!("{id}-key.pem")]) {
            copy(new.path(&file), credentials.path(&file)).expect("failed to copy the file");
        }
        reload_all(credentials, agents);
        write(credentials.path("ca.pem"), new_ca).expect("failed to write the file");
        reload_all(credentials, agents);
    });
}

#[test]
fn removed_ca_closes_open_connections() {
    let credentials = Credentials::new(&["n1", "n2", "n3"]);
    let cluster = credentials.start_cluster(3);
    let new = Credentials::new(&["n1", "n2", "n3"]);
    // All servers but this one get a certificate from the new CA.
    let outdated = cluster.follower();
    let renewed: Vec<&Agent> =
        (0..3).filter(|index| *index != outdated).map(|index| &cluster.agents[index]).collect();
    let renew = |agent: &Agent| {
        for file in [format!("{}.pem", agent.name), format!("{}-key.pem", agent.name)] {
            copy(new.path(&file), credentials.path(&file)).expect("failed to copy the file");
        }
    };
    let wait_for_reloads = |count: usize| {
        for agent in &renewed {
            wait_for("a reload", || match agent.log().matches("reloaded the changed TLS files").count() {
                observed if observed >= count => Ok(()),
                _ => Err(agent.log_tail()),
            });
        }
    };
    let [old_ca, new_ca] =
        [&credentials, &new].map(|credentials| read_to_string(credentials.path("ca.pem")).expect("a CA"));
    write(credentials.path("ca.pem"), format!("\u{feff}{old_ca}\u{feff}{new_ca}"))
        .expect("failed to write the file");
    wait_for_reloads(1);
    renewed.iter().for_each(|agent| renew(agent));
    wait_for_reloads(2);
    // The outdated server refuses this file, so it still trusts the others and keeps its connections.
    write(credentials.path("ca.pem"), &new_ca).expect("failed to write the file");
    wait_for_reloads(3);
    cluster.agents[outdated].wait_for_log("the changed TLS files were rejected");

    write(new.path("both.pem"), format!("{old_ca}{new_ca}")).expect("failed to write the file");
    let both = Access { ca: Some(new.path("both.pem")), ..credentials.access("ops") };
    wait_for("a write", || renewed[0].request("PUT", "/v1/kv/missing", b"secret")?.ok());
    wait_for("the server to be disconnected", || {
        let state = renewed[0].request("GET", "/v1/operator/autopilot/health", b"")?.json();
        if state["Healthy"] == false { Ok(()) } else { Err(state.to_string()) }
    });
    assert_eq!(status(&cluster.agents[outdated], &both), 404, "the outdated server received the write");
}

#[test]
fn certificate_from_untrusted_ca_is_refused() {
    let credentials = Credentials::new(&["n1", "n2"]);
    let cluster = credentials.start_cluster(2);
    let new = Credentials::new(&["n1"]);
    let [old_ca, new_ca] =
        [&credentials, &new].map(|credentials| read_to_string(credentials.path("ca.pem")).expect("a CA"));
    for file in ["n1.pem", "n1-key.pem"] {
        copy(new.path(file), credentials.path(file)).expect("failed to copy the file");
    }
    write(credentials.path("ca.pem"), format!("{old_ca}{new_ca}")).expect("failed to write the file");
    let error = reload(&credentials, &cluster.agents[0]).expect_err("peers may not trust it yet");
    assert!(error.contains("first add the new CA"), "{error}");
}

#[test]
fn restart_with_weaker_security_is_reported() {
    let credentials = Credentials::new(&["n1", "n2", "n3"]);
    let mut cluster = credentials.start_cluster(3);
    let (leader, weak) = (cluster.leader(), cluster.follower());
    let name = cluster.agents[weak].name.clone();
    for (flags, what) in
        [(credentials.tls_flags(&name), "token authentication is off"), (Vec::new(), "TLS is off")]
    {
        cluster.agents[weak].kill();
        cluster.agents[weak].flags = flags;
        cluster.agents[weak].flags.push("--insecure".to_owned());
        cluster.restart(weak);
        cluster.agents[weak].wait_for_log(&format!("less secured than in its previous run: {what}"));
        wait_for_warning(&cluster, leader, &format!("{name} is less secured than other servers: {what}"));
    }
}

#[test]
fn tokens_need_tls_or_a_server_token() {
    let credentials = Credentials::new(&["n1"]);
    let mut agent = Agent::new(&credentials.path(""), "n1");
    agent.flags =
        ["--config", &credentials.file("agent.toml"), "--bootstrap-expect", "3"].map(str::to_owned).to_vec();
    let error = String::from_utf8_lossy(&run(&mut agent.command()).stderr).into_owned();
    assert!(error.contains("autopilot token new servers --servers"), "{error}");
}
