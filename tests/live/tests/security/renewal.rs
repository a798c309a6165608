//! Certificates end, and are renewed while the servers run.

use live_tests::{Agent, Cluster, wait};

use super::Keys;

/// What the leader says of certificates.
fn note(cluster: &Cluster) -> Option<String> {
    let answer = cluster.agents[0].ask("GET", "/v1/operator/autopilot/health", b"").ok()?.json();
    let notes = answer["Notes"].as_array()?.iter();
    notes
        .filter(|note| note["Code"] == "certificate-ends")
        .find_map(|note| Some(note["Text"].as_str()?.to_owned()))
}

fn reload(agent: &Agent) {
    agent.signal("HUP");
    wait("the configuration to be read again", || {
        let log = agent.log_tail();
        if log.contains("reloaded the configuration") { Ok(()) } else { Err(log) }
    });
}

#[test]
#[ignore = "slow"]
fn a_cluster_gets_another_authority_without_a_restart() {
    let keys = Keys::new(&["n4"]);
    keys.made(&["tls", "init", "n1", "n2", "n3", "--days", "20"]);
    let mut cluster = keys.cluster(3);
    wait("a warning of the end", || note(&cluster).ok_or_else(|| "no note".to_owned()));
    let log = cluster.agents[0].log_tail();
    assert!(
        log.contains("the certificate of n1 expires on") && log.contains("autopilot tls init n1"),
        "{log}"
    );

    // First both authorities count, then each server shows a certificate of the new one, then that alone counts.
    let others = Keys::new(&["n1", "n2", "n3"]);
    let (old, new) =
        (std::fs::read_to_string(keys.path("ca.pem")), std::fs::read_to_string(others.path("ca.pem")));
    let (old, new) = (old.expect("text"), new.expect("text"));
    std::fs::write(keys.path("ca.pem"), format!("{old}{new}")).expect("written");
    cluster.agents.iter().for_each(reload);
    for name in ["n1", "n2", "n3"] {
        for file in [format!("{name}.pem"), format!("{name}-key.pem")] {
            std::fs::copy(others.path(&file), keys.path(&file)).expect("copied");
        }
    }
    cluster.agents.iter().for_each(reload);
    std::fs::write(keys.path("ca.pem"), &new).expect("written");
    cluster.agents.iter().for_each(reload);
    wait("the warning to go", || note(&cluster).map_or(Ok(()), Err));

    // Whoever comes now is let in by the new one alone, at Raft, between the servers, and as a client.
    let lost = cluster.leader();
    cluster.agents[lost].kill();
    cluster.serves("two of three");
    cluster.restart(lost);
    cluster.settle();
    cluster.serves("with another authority");
}
