//! Certificate expiry, and renewal on running servers.

use live_tests::{Agent, Cluster, wait_for};

use super::Credentials;

fn expiry_warning(cluster: &Cluster) -> Option<String> {
    let health = cluster.agents[0].request("GET", "/v1/operator/autopilot/health", b"").ok()?.json();
    let notes = health["Notes"].as_array()?.iter();
    notes
        .filter(|note| note["Code"] == "certificate-ends")
        .find_map(|note| Some(note["Text"].as_str()?.to_owned()))
}

fn reload(agent: &Agent) {
    let reloads = || agent.log().matches("reloaded the configuration").count();
    let before = reloads();
    agent.signal("HUP");
    wait_for("the configuration to be reloaded", || {
        if reloads() > before { Ok(()) } else { Err(agent.log_tail()) }
    });
}

#[test]
fn ca_is_rotated_without_restart() {
    let credentials = Credentials::new(&["n4"]);
    credentials.cli(&["tls", "init", "n1", "n2", "n3", "--days", "20"]);
    let mut cluster = credentials.start_cluster(3);
    wait_for("the expiry warning", || expiry_warning(&cluster).ok_or_else(|| "no warning".to_owned()));
    cluster.agents[0].wait_for_log("the certificate of n1 expires on");
    cluster.agents[0].wait_for_log("autopilot tls init n1");

    // Trust both CAs, then move each server to a certificate from the new one, then trust only the new one.
    let new_keys = Credentials::new(&["n1", "n2", "n3"]);
    let old = std::fs::read_to_string(credentials.path("ca.pem"));
    let new = std::fs::read_to_string(new_keys.path("ca.pem"));
    let (old, new) = (old.expect("valid UTF-8"), new.expect("valid UTF-8"));
    std::fs::write(credentials.path("ca.pem"), format!("{old}{new}")).expect("failed to write the file");
    cluster.agents.iter().for_each(reload);
    for name in ["n1", "n2", "n3"] {
        for file in [format!("{name}.pem"), format!("{name}-key.pem")] {
            std::fs::copy(new_keys.path(&file), credentials.path(&file)).expect("failed to copy the file");
        }
    }
    cluster.agents.iter().for_each(reload);
    std::fs::write(credentials.path("ca.pem"), &new).expect("failed to write the file");
    cluster.agents.iter().for_each(reload);
    wait_for("the warning to clear", || expiry_warning(&cluster).map_or(Ok(()), Err));

    // New Raft, peer and client connections now rely on the new CA alone.
    let killed = cluster.leader();
    cluster.agents[killed].kill();
    cluster.assert_writes_replicate("two of three");
    cluster.restart(killed);
    cluster.wait_until_stable();
    cluster.assert_writes_replicate("with the new CA");
    cluster.wait_until_no_findings("the rotation of the CA");
}
