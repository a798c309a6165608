//! Certificate expiry, and renewal on running servers.

use live_tests::{Agent, Cluster, wait_for};

use super::Keys;

/// Returns the warning about certificate expiry from the `Notes` of the health response.
fn expiry_note(cluster: &Cluster) -> Option<String> {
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
#[ignore = "slow"]
fn ca_is_rotated_without_restart() {
    let keys = Keys::new(&["n4"]);
    keys.cli(&["tls", "init", "n1", "n2", "n3", "--days", "20"]);
    let mut cluster = keys.cluster(3);
    wait_for("the expiry warning", || expiry_note(&cluster).ok_or_else(|| "no note".to_owned()));
    let log = cluster.agents[0].log_tail();
    assert!(
        log.contains("the certificate of n1 expires on") && log.contains("autopilot tls init n1"),
        "{log}"
    );

    // Trust both CAs, then move each server to a certificate from the new one, then trust only the new one.
    let new_keys = Keys::new(&["n1", "n2", "n3"]);
    let (old, new) =
        (std::fs::read_to_string(keys.path("ca.pem")), std::fs::read_to_string(new_keys.path("ca.pem")));
    let (old, new) = (old.expect("valid UTF-8"), new.expect("valid UTF-8"));
    std::fs::write(keys.path("ca.pem"), format!("{old}{new}")).expect("failed to write the file");
    cluster.agents.iter().for_each(reload);
    for name in ["n1", "n2", "n3"] {
        for file in [format!("{name}.pem"), format!("{name}-key.pem")] {
            std::fs::copy(new_keys.path(&file), keys.path(&file)).expect("failed to copy the file");
        }
    }
    cluster.agents.iter().for_each(reload);
    std::fs::write(keys.path("ca.pem"), &new).expect("failed to write the file");
    cluster.agents.iter().for_each(reload);
    wait_for("the warning to clear", || expiry_note(&cluster).map_or(Ok(()), Err));

    // New Raft, peer and client connections now rely on the new CA alone.
    let killed = cluster.leader();
    cluster.agents[killed].kill();
    cluster.assert_serves("two of three");
    cluster.restart(killed);
    cluster.wait_until_stable();
    cluster.assert_serves("with the new CA");
}
