//! What a server refuses unless its user has said `insecure`.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::process::Command;

use live_tests::agent::{binary, run};
use live_tests::http::{Access, request_with};
use live_tests::process::printed;
use live_tests::{Agent, Cluster, wait_for};

use super::Credentials;

fn refusal(command: &mut Command) -> String {
    let output = run(command);
    assert_eq!(output.status.code(), Some(1), "{}", printed(&output));
    printed(&output)
}

#[test]
fn every_port_beyond_loopback_needs_protection_or_insecure() {
    let credentials = Credentials::new(&["n1"]);
    credentials.cli(&["key", "new"]);
    let token = fs::read_to_string(credentials.path("agent.toml")).expect("a token");
    let (key, tls) =
        ("cluster_key_file = 'cluster.key'\n", "[tls]\ncert = 'n1.pem'\nkey = 'n1-key.pem'\nca = 'ca.pem'\n");
    let gossip = "[gossip]\nkeys_file = 'cluster.key'\n";
    let anonymous = "[[token]]\nname = 'anonymous'\nwrite = ['']\noperate = true\n";
    // This address is reserved for documentation, so a start that passes the check cannot bind it.
    let (all, http, passes) =
        ("bind = '192.0.2.1'\n", "http_addr = '192.0.2.1'\n", "no interface of this machine");
    for (number, (settings, expected)) in [
        (vec![all], "Raft accepts plaintext"),
        (vec![all, &token], "gossip accepts plaintext"),
        (vec![all, key], "HTTP needs no token"),
        (vec![all, key, &token, anonymous], "HTTP needs no token"),
        (vec![all, key, "cluster_key_plain = 'accept'\n", &token], "Raft accepts plaintext"),
        (vec![all, tls, &token], "gossip accepts plaintext"),
        (vec![all, tls, "optional = true\n", gossip, &token], "Raft accepts plaintext"),
        (vec![http, &token], "HTTP accepts plaintext"),
        (vec![all, key, tls, &token], "either a cluster key or a CA"),
        (vec![all, key, &token], passes),
        (vec![all, tls, gossip, &token], passes),
        (vec![all, tls, "verify_clients = true\n", gossip], passes),
        (vec![all, "insecure = true\n"], passes),
    ]
    .into_iter()
    .enumerate()
    {
        let ports = "raft_addr = '127.0.0.1:0'\ngossip_addr = '127.0.0.1:0'\n";
        let ports = if settings[0] == http { ports } else { "" };
        let text = format!("node_id = 'n1'\ndata_dir = 'data{number}'\n{ports}{}", settings.concat());
        fs::write(credentials.path("case.toml"), &text).expect("a file");
        let command = |arguments: &[&str]| {
            let mut command = Command::new(binary());
            command.current_dir(credentials.path("")).args(arguments);
            command
        };
        let error = refusal(&mut command(&["agent", "--config=case.toml"]));
        assert!(error.contains(expected), "{text}: {error}");
        assert_eq!(
            run(&mut command(&["validate", "case.toml"])).status.success(),
            expected == passes,
            "{text}"
        );
        if number == 0 {
            assert!(error.contains("AUTOPILOT_AGENT_INSECURE=true") && !credentials.path("data0").exists());
            fs::write(credentials.path("empty.toml"), "").expect("a file");
            assert!(
                refusal(&mut command(&["validate", "empty.toml", "--", "--bind=192.0.2.1"]))
                    .contains(expected)
            );
            let variable = ("AUTOPILOT_AGENT_INSECURE", "1");
            assert!(refusal(command(&["agent", "--config=case.toml"]).envs([variable])).contains(passes));
            assert!(run(command(&["validate", "case.toml"]).envs([variable])).status.success());
        }
    }
}

#[test]
fn watcher_does_not_listen_beyond_loopback_without_protection() {
    for flag in ["--listen=192.0.2.1:8500", "--metrics-addr=192.0.2.1:9100"] {
        let mut command = Command::new(binary());
        command.args(["watch", "etcd", "--endpoints=127.0.0.1:1", flag]);
        assert!(refusal(&mut command).contains("AUTOPILOT_WATCH_INSECURE=true"));
        assert!(refusal(command.env("AUTOPILOT_WATCH_INSECURE", "true")).contains("cannot listen on"));
    }
}

#[test]
fn secured_directory_needs_its_security_until_insecure_or_a_detach() {
    let credentials = Credentials::new(&["n1"]);
    let mut cluster = credentials.start_cluster(1);
    wait_for("a write", || cluster.write(0, "secret", "tulip"));
    let agent = &mut cluster.agents[0];
    agent.terminate();
    let copy = credentials.path("copy");
    assert!(run(Command::new("cp").arg("-a").args([&agent.data, &copy])).status.success());

    (agent.flags, agent.access) = (credentials.tls_flags("n1"), Access::default());
    let error = refusal(&mut agent.command());
    assert!(
        error.contains("token authentication is off") && error.contains("AUTOPILOT_AGENT_INSECURE"),
        "{error}"
    );
    let mut exposed = Command::new(binary());
    exposed.args(["agent", "--bind=192.0.2.1", "--data-dir"]).arg(&agent.data);
    assert!(refusal(&mut exposed).contains("Restore its security settings"));
    agent.flags.clear();
    fs::write(agent.data.join("security.json"), "damaged").expect("a file");
    assert!(refusal(&mut agent.command()).contains("security.json cannot be read"));
    for flags in [&["--insecure"][..], &[]] {
        agent.start(flags);
        assert_eq!(wait_for("a read", || agent.request("GET", "/v1/kv/secret?raw", b"")?.ok()), "tulip");
        agent.terminate();
    }

    agent.data = copy;
    refusal(&mut agent.command());
    credentials.cli(&["operator", "raft", "detach", "--yes", "--data-dir=copy"]);
    for _ in 0..2 {
        agent.start(&[]);
        assert_eq!(wait_for("a read", || agent.request("GET", "/v1/kv/secret?raw", b"")?.ok()), "tulip");
        agent.terminate();
    }
}

#[test]
fn open_server_refuses_a_foreign_host() {
    let mut cluster =
        Cluster::start_with(1, |_, agent| agent.flags = vec!["--http-names=proxy.example".to_owned()]);
    let status = |agent: &Agent, host: &str, path: &str| {
        let access = Access { headers: vec![("host", host.to_owned())], ..Access::default() };
        request_with(&access, "GET", &agent.url(path), b"").expect("a response").status
    };
    let agent = &mut cluster.agents[0];
    for host in ["127.0.0.1:1", "[::1]", "[::1]:1", "LocalHost", "Proxy.example:8500"] {
        assert_eq!(status(agent, host, "/v1/agent/self"), 200, "{host}");
    }
    for host in ["other.example:8500", "127.0.0.1.other.example", "localhost.other.example"] {
        for path in ["/v1/agent/self", "/v1/snapshot", "/ui/"] {
            assert_eq!(status(agent, host, path), 403, "{host}{path}");
        }
    }
    assert_eq!(status(agent, "other.example", "/livez"), 200);
    agent.terminate();
    agent.start(&["--insecure"]);
    assert_eq!(status(agent, "other.example", "/v1/agent/self"), 200);
}

#[test]
fn keys_and_data_are_private() {
    let credentials = Credentials::without_certificates();
    let key = credentials.cli(&["keygen"]);
    let mut agent = Agent::new(&credentials.path(""), "n1");
    let file = credentials.path("secret");
    for (flag, text) in [
        ("--cluster-key-file", &key),
        ("--gossip-keys-file", &key),
        ("--config", &format!("[gossip]\nkeys = {key:?}")),
    ] {
        fs::write(&file, text)
            .and_then(|()| fs::set_permissions(&file, PermissionsExt::from_mode(0o644)))
            .expect("a file");
        assert!(
            refusal(agent.command().arg("--insecure").arg(flag).arg(&file)).contains("chmod 600"),
            "{flag}"
        );
    }
    // A volume with an `fsGroup` has this mode.
    fs::create_dir(&agent.data)
        .and_then(|()| fs::set_permissions(&agent.data, PermissionsExt::from_mode(0o2775)))
        .expect("a directory");
    agent.start(&[]);
    assert_eq!(fs::metadata(&agent.data).expect("a directory").mode() & 0o7777, 0o2770);
}

#[test]
fn bootstrap_waits_for_every_join_address_and_names_the_silent_one() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut agents = ["n1", "n2", "n3"].map(|name| Agent::new(dir.path(), name));
    let [first, second, late] = agents.each_ref().map(|agent| agent.gossip.clone());
    // The server that would initiate the bootstrap does not know the silent address.
    agents[0].start(&["--bootstrap-expect=2", "--join", &second]);
    agents[1].start(&["--bootstrap-expect=2", "--join", &format!("{first},{late}")]);
    for agent in &agents[..2] {
        agent.wait_for_log(&format!("do not respond and may hold a cluster ({late})"));
        let error = agent.cli(&["operator", "raft", "list-peers"]).expect_err("no cluster");
        assert!(error.contains(&late), "{error}");
    }
    agents[2].start(&[]);
    wait_for("a write", || agents[2].request("PUT", "/v1/kv/a", b"v")?.ok());
}
