//! The keys of gossip are changed on a running cluster.

use std::process::Command;

use live_tests::agent::{binary, run};
use live_tests::http::get;
use live_tests::{Agent, Cluster, wait};

fn new_key() -> String {
    let made = run(Command::new(binary()).arg("keygen"));
    assert!(made.status.success());
    String::from_utf8(made.stdout).expect("text")
}

fn take(agent: &Agent, keys: &str) {
    std::fs::write(agent.data.with_extension("keys"), keys).expect("written");
}

/// How many servers this one sees alive, and how many not.
fn sees(agent: &Agent) -> Result<(usize, usize), String> {
    let members = get(&agent.url("/v1/agent/members"))?.json();
    let members = members.as_array().ok_or("no members")?;
    let alive = members.iter().filter(|member| member["Status"] == 1).count();
    Ok((alive, members.len() - alive))
}

fn wait_for(agent: &Agent, expected: (usize, usize)) {
    wait("the members", || match sees(agent)? {
        seen if seen == expected => Ok(()),
        seen => Err(format!("{} sees {seen:?}", agent.name)),
    });
}

#[test]
#[ignore = "slow"]
fn keys_are_changed_one_server_at_a_time_and_nobody_misses_anybody() {
    let (old, new) = (new_key(), new_key());
    let mut cluster = Cluster::start_placed(3, |_, agent| {
        take(agent, &old);
        let file = agent.data.with_extension("keys").display().to_string();
        agent.flags = vec!["--gossip-keys-file".to_owned(), file];
    });
    for (step, keys) in [old.clone() + &new, new.clone() + &old, new.clone()].iter().enumerate() {
        for agent in &cluster.agents {
            take(agent, keys);
            agent.signal("HUP");
            wait("the keys to be read again", || {
                let times = agent.log().matches("gossip keys changed").count();
                if times == step + 1 { Ok(()) } else { Err(agent.log_tail()) }
            });
            // Everybody speaks to everybody several times.
            std::thread::sleep(std::time::Duration::from_secs(1));
        }
    }
    for agent in &cluster.agents {
        assert!(
            !agent.log().contains("rejected a gossip datagram"),
            "a datagram was lost:\n{}",
            agent.log_tail()
        );
        wait_for(agent, (3, 0));
    }

    let stranger = cluster.add("n4", &[]);
    let stranger = &cluster.agents[stranger];
    let asked = &cluster.agents[0];
    wait("the stranger to be refused", || {
        if asked.log().contains("rejected a gossip datagram") { Ok(()) } else { Err(asked.log_tail()) }
    });
    wait_for(asked, (3, 0));
    assert_eq!(sees(stranger), Ok((1, 0)));
}
