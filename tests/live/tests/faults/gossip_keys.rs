//! Gossip key rotation on a running cluster.

use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use live_tests::agent::{binary, run};
use live_tests::http::get;
use live_tests::{Agent, Cluster, wait_for};

fn new_key() -> String {
    let output = run(Command::new(binary()).arg("keygen"));
    assert!(output.status.success());
    String::from_utf8(output.stdout).expect("valid UTF-8")
}

fn write_keys(agent: &Agent, keys: &str) {
    let file = agent.data.with_extension("keys");
    std::fs::write(&file, keys).expect("failed to write the file");
    std::fs::set_permissions(file, PermissionsExt::from_mode(0o600)).expect("a mode");
}

/// Returns how many members this server considers alive, and how many not.
fn member_counts(agent: &Agent) -> Result<(usize, usize), String> {
    let members = get(&agent.url("/v1/agent/members"))?.json();
    let members = members.as_array().ok_or("no members")?;
    // As in Serf, status 1 means alive.
    let alive = members.iter().filter(|member| member["Status"] == 1).count();
    Ok((alive, members.len() - alive))
}

fn wait_for_member_counts(agent: &Agent, expected: (usize, usize)) {
    wait_for("the members", || match member_counts(agent)? {
        counts if counts == expected => Ok(()),
        counts => Err(format!("{} sees {counts:?}", agent.name)),
    });
}

#[test]
fn key_rotation_loses_no_gossip() {
    let (old, new) = (new_key(), new_key());
    let mut cluster = Cluster::start_with(3, |_, agent| {
        write_keys(agent, &old);
        let file = agent.data.with_extension("keys").display().to_string();
        agent.flags = vec!["--gossip-keys-file".to_owned(), file];
    });
    for (step, keys) in [old.clone() + &new, new.clone() + &old, new.clone()].iter().enumerate() {
        for agent in &cluster.agents {
            write_keys(agent, keys);
            agent.signal("HUP");
            wait_for("the keys to be reloaded", || {
                let reloads = agent.log().matches("gossip keys changed").count();
                if reloads == step + 1 { Ok(()) } else { Err(agent.log_tail()) }
            });
            // Long enough for several exchanges between every pair of servers.
            std::thread::sleep(std::time::Duration::from_secs(1));
        }
    }
    for agent in &cluster.agents {
        assert!(
            !agent.log().contains("rejected a gossip datagram"),
            "a datagram was lost:\n{}",
            agent.log_tail()
        );
        wait_for_member_counts(agent, (3, 0));
    }

    let keyless = cluster.add("n4", &[]);
    let keyless = &cluster.agents[keyless];
    let observer = &cluster.agents[0];
    observer.wait_for_log("rejected a gossip datagram");
    wait_for_member_counts(observer, (3, 0));
    assert_eq!(member_counts(keyless), Ok((1, 0)));
}
