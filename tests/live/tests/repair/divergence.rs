//! A server whose log has a wrong command with a valid checksum, as after a fault in its memory, is quarantined until
//! its state is rebuilt.

use std::process::Command;

use live_tests::agent::{binary, run};
use live_tests::{Agent, wait_for};
use raft::storage::{DataDirectory, LogOptions, LogStore};

use super::{App, files_matching, wait_for_event};

/// Changes the last write in the log of a stopped server.
fn alter_last_write(agent: &Agent) {
    let mut log =
        DataDirectory::open(&agent.data).and_then(|mut it| it.log(LogOptions::default())).expect("the log");
    let mut state = log.recover().expect("an intact log");
    let position = |entry: &raft::core::Entry| entry.data.windows(5).position(|bytes| bytes == b"value");
    let (offset, entry) =
        state.entries.iter_mut().rev().find_map(|entry| Some((position(entry)?, entry))).expect("a write");
    let mut data = entry.data.to_vec();
    data[offset] ^= 2;
    entry.data = data.into();
    log.rewrite(&state).expect("failed to write the file");
}

#[test]
fn diverged_agent_is_rebuilt() {
    let app = App::Agent;
    let mut cluster = app.start(3);
    let diverged = cluster.leader();
    let writes = app.write_up_to(&cluster.agents[diverged], 10);
    let verify =
        |agent: &Agent| wait_for("all states to match", || agent.cli(&["operator", "raft", "verify"]));
    assert!(verify(&cluster.agents[diverged]).contains("[agree]"));
    cluster.agents[diverged].kill();
    alter_last_write(&cluster.agents[diverged]);
    cluster.restart(diverged);

    // After a restart, the servers compare their states automatically.
    wait_for_event(&cluster, diverged, "quarantined", "state-diverged");
    wait_for_event(&cluster, diverged, "rebuilt", "state-diverged");
    cluster.wait_until_stable();
    let [diverged_state] = &files_matching(&cluster.agents[diverged].data, "state.replaced-")[..] else {
        panic!("one rebuild")
    };
    assert!(run(Command::new(binary()).args(["snapshot", "inspect"]).arg(diverged_state)).status.success());
    for _ in 0..2 {
        app.assert_write_count(&cluster, writes);
        assert_eq!(cluster.read_local(diverged, "w/9").as_deref(), Ok("value"));
        verify(&cluster.agents[diverged]);
        cluster.agents[diverged].kill();
        cluster.restart(diverged);
    }
    let intact =
        cluster.agents.iter().filter(|agent| files_matching(&agent.data, "state.replaced-").is_empty());
    assert_eq!(intact.count(), 2, "only the diverged server may be rebuilt");
}
