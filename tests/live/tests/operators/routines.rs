//! The routines of the manual, one after the other on one cluster. None prints an error or leaves a finding, and the
//! messages name servers by their names.

use live_tests::rolling::{RESTART_HOOK, RollingRestart};
use live_tests::{Agent, Cluster, wait_for};

use super::rolling_restart::complete;
use super::with_concurrent_writes;

/// Like a generated id, each has nothing in common with the server's name.
const ID_PREFIX: &str = "4dcbe744-f204-4163-97c5-";

type Routine = fn(&mut Cluster);

fn configure(agent: &mut Agent, number: usize, version: &str) {
    agent.id = format!("{ID_PREFIX}{number:012}");
    let backups = agent.data.with_extension("backups");
    let config = agent.data.with_extension("toml");
    std::fs::write(&config, format!("[backup]\ninterval = \"1h\"\ndir = '{}'\n", backups.display()))
        .expect("failed to write the file");
    agent.flags = vec![
        format!("--config={}", config.display()),
        format!("--zone={}", ["c", "a", "b"][number % 3]),
        format!("--meta=version={version}"),
    ];
}

/// Starts the next server, in the next zone.
fn add(cluster: &mut Cluster, version: &str) {
    let number = cluster.agents.len() + 1;
    cluster.add_with(&format!("n{number}"), &[], |agent| configure(agent, number, version));
}

#[track_caller]
fn assert_names(text: &str) {
    assert!(!text.contains(ID_PREFIX), "an id instead of a name: {text}");
}

/// Runs a command of `operator autopilot` until it succeeds, because leadership may just be moving.
fn operate(cluster: &Cluster, command: &str) -> String {
    let arguments: Vec<&str> = command.split(' ').collect();
    wait_for(command, || cluster.agents[cluster.leader()].operator(&arguments))
}

fn leave(cluster: &mut Cluster, server: usize) {
    cluster.agents[server].cli(&["leave"]).expect("the others have a quorum");
    assert!(cluster.agents[server].wait_for_exit().success());
}

#[test]
fn routines_of_the_manual_leave_no_finding() {
    let mut cluster = Cluster::start_with(3, |number, agent| configure(agent, number, "1.3.0"));
    cluster.wait_until_no_findings("the deployment");
    let state = operate(&cluster, "state");
    assert!(state.contains("Failure Domains To Lose:      1\n"), "{state}");
    assert!(state.contains("   a: 1 of 1 voters healthy, 0 on standby; may be lost\n"), "{state}");

    let routines: [(&str, Routine); 8] = [
        ("a drain", drain_the_leader),
        ("overrides", set_and_lift_overrides),
        ("a rolling restart", restart_all),
        ("a restore", save_and_restore),
        ("a refresh", refresh),
        ("an upgrade", upgrade_with_a_canary),
        ("the zone policy", add_standbys_in_zones),
        ("a death", replace_a_dead_voter),
    ];
    for (name, routine) in routines {
        routine(&mut cluster);
        cluster.wait_until_no_findings(name);
        // A new leader need not know the name of a server that was gone before it started.
        let events = operate(&cluster, "events");
        assert!(cluster.agents.iter().all(|it| !it.is_up() || !events.contains(&it.id)), "{events}");
    }
}

fn drain_the_leader(cluster: &mut Cluster) {
    let (drained, via) = (cluster.leader(), cluster.follower());
    let Agent { name, id, .. } = &cluster.agents[drained];
    let (name, id) = (name.clone(), id.clone());
    let refusal = cluster.agents[via].operator(&["safe-to-stop", &id]).expect_err("it is the leader");
    assert!(refusal.contains(&format!("{name} must not")) && refusal.contains("[is-leader]"), "{refusal}");
    let transfer = ["operator", "raft", "transfer-leader", "--id", &name];
    assert_names(&cluster.agents[via].cli(&transfer).expect_err("it leads already"));

    with_concurrent_writes(cluster, |cluster| {
        let printed =
            cluster.agents[via].operator(&["drain", &name, "--why", "new kernel"]).expect("drained");
        assert!(!printed.contains("http://"), "an error: {printed}");
        assert_ne!(cluster.leader(), drained, "leadership was not transferred");
        let member = wait_for("the members", || cluster.members(via)).into_iter().find(|it| it.id == id);
        assert!(member.is_some_and(|member| !member.voter), "the drained server must remain a non-voter");
        assert_names(&operate(cluster, &format!("safe-to-stop {name}")));
        assert!(cluster.agents[drained].terminate().success());
    });
    cluster.assert_writes_replicate("without the drained server");
    cluster.restart(drained);
    operate(cluster, &format!("uncordon {name}"));
    cluster.wait_until_stable();
}

fn set_and_lift_overrides(cluster: &mut Cluster) {
    for command in ["pause --for 1h", "maintenance n2 --in 2h", "cordon n2", "orders"] {
        assert_names(&operate(cluster, command));
    }
    for command in ["resume", "maintenance --end", "maintenance n2 --end", "uncordon n2"] {
        assert_names(&operate(cluster, command));
    }
}

fn restart_all(cluster: &mut Cluster) {
    complete(&mut RollingRestart::start(&cluster.agents[0].http, RESTART_HOOK, &[]), cluster);
}

fn save_and_restore(cluster: &mut Cluster) {
    let file = cluster.dir().join("backup.snap");
    for command in ["save", "restore"] {
        wait_for(command, || cluster.agents[0].cli(&["snapshot", command, &file.to_string_lossy()]));
    }
}

/// A provider starts a machine, and then terminates the old one without a `leave`.
fn refresh(cluster: &mut Cluster) {
    add(cluster, "1.3.0");
    cluster.wait_until_stable();
    cluster.wait_until_no_findings("a fourth server");
    assert!(cluster.agents[0].terminate().success());
}

fn upgrade_with_a_canary(cluster: &mut Cluster) {
    // Until then the cluster expects the old server of the refresh back, and an upgrade would wait for its successor too.
    wait_for("force-leave", || cluster.agents[cluster.leader()].cli(&["force-leave", "n1"]));
    operate(cluster, "set-config --upgrade-version-tag version --upgrade-canary 3s");
    let old = cluster.running();
    for _ in &old {
        add(cluster, "1.4.0");
    }
    wait_for("the votes to move", || {
        assert_names(&operate(cluster, "plan"));
        let state = operate(cluster, "state");
        state.lines().filter(|line| line.contains("Needs:")).for_each(assert_names);
        if state.contains("await-server-removal") { Ok(()) } else { Err(state) }
    });
    for server in old {
        leave(cluster, server);
    }
}

fn add_standbys_in_zones(cluster: &mut Cluster) {
    operate(cluster, "set-config --redundancy-zone-tag zone");
    for _ in 0..3 {
        add(cluster, "1.4.0");
    }
    wait_for("the standby", || {
        let explained = operate(cluster, "explain n8");
        if explained.contains("Standby for n5") { Ok(()) } else { Err(explained) }
    });
}

fn replace_a_dead_voter(cluster: &mut Cluster) {
    let dead = if cluster.leader() == 4 { 5 } else { 4 };
    cluster.agents[dead].kill();
    add(cluster, "1.4.0");
}
