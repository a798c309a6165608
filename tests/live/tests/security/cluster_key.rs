//! Clusters that are secured by one key.

use std::fs;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use live_tests::http::{Access, Client, request_with};
use live_tests::process::{printed, run};
use live_tests::{Agent, Cluster, StopOnDrop, TIMEOUT, wait_for};
use parking_lot::RwLock;

use super::{Credentials, command};

/// Creates the keys `old.key` and `new.key`, a `ca.pem` for both, and the token `ops`.
fn credentials() -> (Credentials, [String; 2]) {
    let credentials = Credentials::without_certificates();
    let keys = ["old.key", "new.key"].map(|file| {
        credentials.cli(&["key", "new", file]);
        fs::read_to_string(credentials.path(file)).expect("a key")
    });
    credentials.cli(&["key", "new"]);
    fs::write(credentials.path("cluster.key"), keys.concat()).expect("a file");
    fs::write(credentials.path("ca.pem"), credentials.cli(&["key", "cert"])).expect("a file");
    (credentials, keys)
}

fn use_key(credentials: &Credentials, key: &str, agent: &mut Agent) {
    agent.flags = vec![
        format!("--cluster-key-file={}", credentials.file(key)),
        format!("--config={}", credentials.file("agent.toml")),
    ];
    agent.access = credentials.access("ops");
}

#[test]
fn server_with_another_key_or_none_gets_no_data() {
    let (credentials, _) = credentials();
    let mut cluster = Cluster::start_with(3, |_, agent| use_key(&credentials, "old.key", agent));
    cluster.assert_writes_replicate("with a key");
    let (leader, stranger) = (cluster.leader(), cluster.follower());
    for (key, reason) in
        [(Some("new.key"), "the peer has the cluster key"), (None, "looks like a TLS handshake")]
    {
        cluster.agents[stranger].kill();
        wait_for("a write", || cluster.write(leader, "secret", "tulip-tulip"));
        let agent = &mut cluster.agents[stranger];
        agent.flags = vec!["--insecure".to_owned()];
        key.inspect(|key| use_key(&credentials, key, agent));
        cluster.restart(stranger);
        cluster.agents[stranger].wait_for_log(reason);
        cluster.agents[leader].wait_for_log("does not have this server's cluster key");
        for file in live_tests::faults::files::walk(&cluster.agents[stranger].data) {
            let bytes = fs::read(&file).unwrap_or_default();
            assert!(!bytes.windows(11).any(|it| it == b"tulip-tulip"), "{}", file.display());
        }
    }
    let leader = &cluster.agents[leader];
    let no_token =
        Access { token: None, headers: vec![("x-autopilot-own", "1".to_owned())], ..leader.access.clone() };
    for path in ["/v1/kv/secret", "/v1/agent/self"] {
        assert_eq!(request_with(&no_token, "GET", &leader.url(path), b"").expect("a response").status, 403);
    }
}

#[test]
fn enabling_and_rotating_the_key_by_reloads_fails_no_write() {
    let (credentials, [old, new]) = credentials();
    let config = credentials.path("agent.toml");
    let tokens = fs::read_to_string(&config).expect("the tokens");
    fs::write(&config, "").expect("a file");
    let mut cluster =
        Cluster::start_with(3, |_, agent| agent.flags = vec![format!("--config={}", config.display())]);
    let addresses: Vec<String> = cluster.agents.iter().map(|agent| agent.http.clone()).collect();
    let client = RwLock::new(("http", Client::new(&Access::default(), TIMEOUT).expect("a client")));
    let (written, is_done, failures) = (AtomicUsize::new(0), AtomicBool::new(false), RwLock::new(Vec::new()));
    let write = |address: &String| {
        while !is_done.load(Relaxed) {
            let client = client.read();
            let url = format!("{}://{address}/v1/kv/load/{}", client.0, written.fetch_add(1, Relaxed));
            let result = client.1.request("PUT", &url, b"v").and_then(|response| response.ok());
            drop(client);
            failures.write().extend(result.err());
            std::thread::sleep(Duration::from_millis(1));
        }
    };
    let key_file = format!("cluster_key_file = {:?}\n", credentials.file("cluster.key"));
    let steps = [
        (old.clone(), format!("{key_file}cluster_key_plain = 'send'")),
        (old.clone(), format!("{key_file}cluster_key_plain = 'accept'")),
        (old.clone(), format!("{key_file}{tokens}")),
        (format!("{old}{new}"), format!("{key_file}{tokens}")),
        (format!("{new}{old}"), format!("{key_file}{tokens}")),
        (new, format!("{key_file}{tokens}")),
    ];
    std::thread::scope(|scope| {
        let _stop = StopOnDrop(&is_done);
        for address in &addresses {
            scope.spawn(|| write(address));
        }
        for step in 0..steps.len() {
            let reload = |agent: &Agent, (keys, settings): &(String, String)| {
                fs::write(credentials.path("cluster.key"), keys).expect("a file");
                fs::write(&config, settings).expect("a file");
                // The operator may still use plaintext for the reload that ends it.
                match step {
                    0..=2 => agent.run_cli(&["reload"]),
                    _ => run(command(&credentials, agent, "ops").arg("reload")),
                }
            };
            if step % 3 < 2 {
                let skipped = printed(&reload(&cluster.agents[0], &steps[step + 1]));
                assert!(skipped.contains("skips a step"), "{step}: {skipped}");
            }
            for agent in &mut cluster.agents {
                let output = reload(agent, &steps[step]);
                assert!(output.status.success(), "{output:?}");
                agent.access = credentials.access("ops");
                let before = written.load(Relaxed);
                wait_for("more writes", || {
                    (written.load(Relaxed) > before + 30).then_some(()).ok_or_else(String::new)
                });
            }
            *client.write() = ("https", Client::new(&credentials.access("ops"), TIMEOUT).expect("a client"));
        }
    });
    assert_eq!(*failures.read(), Vec::<String>::new());
    cluster.wait_until_no_findings("the rotation");
    let keys = cluster.agents[0].request("GET", "/v1/kv/load/?keys", b"").expect("a response").json();
    assert_eq!(keys.as_array().map(Vec::len), Some(written.load(Relaxed)));

    let agent = &cluster.agents[0];
    let plain = request_with(&Access::default(), "GET", &format!("http://{}/v1/kv/a", agent.http), b"");
    assert_eq!(plain.expect("a response").status, 400);
    fs::write(credentials.path("old.pem"), credentials.cli(&["key", "cert", "old.key"])).expect("a file");
    let outdated = Access { ca: Some(credentials.path("old.pem")), ..credentials.access("ops") };
    request_with(&outdated, "GET", &agent.url("/v1/kv/a"), b"").expect_err("the old certificate");
    fs::write(&config, format!("{key_file}cluster_key_plain = 'accept'\n{tokens}")).expect("a file");
    assert!(printed(&run(command(&credentials, agent, "ops").arg("reload"))).contains("never weakens"));
}

#[test]
fn certificate_has_the_names_of_the_setting() {
    let (credentials, _) = credentials();
    let cluster = Cluster::start_with(1, |_, agent| {
        use_key(&credentials, "old.key", agent);
        agent.flags.push("--http-names=kv.example,Other.example".to_owned());
    });
    for (name, is_valid) in
        [("kv.example", true), ("other.example", true), ("n1", true), ("bank.example", false)]
    {
        let output = run(command(&credentials, &cluster.agents[0], "ops").args([
            "members",
            "--tls-server-name",
            name,
        ]));
        assert_eq!(output.status.success(), is_valid, "{name}: {output:?}");
    }
}
