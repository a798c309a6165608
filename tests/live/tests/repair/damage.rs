//! A server repairs a flipped bit in any of its files, whether it was stopped or running.

use std::path::PathBuf;
use std::process::Stdio;

use live_tests::agent::run;
use live_tests::process::Process;
use live_tests::{Agent, Cluster, wait_for};
use raft::storage::DataDirectory;

use super::{App, damage_log, files_matching, flip_bit, wait_for_event};

fn take_snapshot(agent: &Agent) -> PathBuf {
    wait_for("a snapshot", || agent.request("GET", "/v1/snapshot?stale", b"")?.ok());
    let index = |path: &PathBuf| path.file_name()?.to_str()?.split('-').nth(1)?.parse::<u64>().ok();
    files_matching(&agent.data.join("snapshots"), "-").into_iter().max_by_key(index).expect("a snapshot")
}

fn flip_middle_bit(path: &std::path::Path) {
    flip_bit(path, std::fs::metadata(path).expect("the file").len() / 2);
}

fn check_stopped_server_is_repaired(app: App) {
    let mut cluster = app.start(3);
    let (damaged, mut writes) = (cluster.leader(), 0);
    for file in ["log", "state.bin", "small files"] {
        writes = app.write_up_to(&cluster.agents[damaged], writes + 20);
        let snapshot = take_snapshot(&cluster.agents[damaged]);
        cluster.agents[damaged].kill();
        let data = cluster.agents[damaged].data.clone();
        match file {
            "log" => damage_log(&cluster.agents[damaged]),
            "small files" => files_matching(&data, "")
                // `identity-copy` stays intact, so that the server can still tell who it is.
                .iter()
                .filter(|path| path.is_file() && !path.ends_with("identity-copy"))
                // The notes example's database has a test of its own. Its middle is a different page in every run.
                .filter(|path| !path.ends_with("notes.redb"))
                .filter(|path| path.metadata().is_ok_and(|it| it.len() > 0))
                .for_each(|path| flip_middle_bit(path)),
            name => flip_middle_bit(&snapshot.join(name)),
        }
        cluster.restart(damaged);
        cluster.wait_until_stable();
        app.assert_write_count(&cluster, writes);
    }
    wait_for_event(&cluster, damaged, "rebuilt", "data-damaged");
    wait_for_event(&cluster, damaged, "repaired", "data-damaged");
    assert!(
        !files_matching(&cluster.agents[damaged].data, "log.damaged-").is_empty(),
        "the damaged log must be kept"
    );

    // The repaired server counts towards the quorum.
    cluster.agents[(damaged + 1) % 3].kill();
    let writes = app.write_up_to(&cluster.agents[damaged], writes + 1);
    app.assert_write_count(&cluster, writes);
}

#[test]
fn stopped_agent_is_repaired() {
    check_stopped_server_is_repaired(App::Agent);
}

#[test]
fn stopped_notes_example_is_repaired() {
    check_stopped_server_is_repaired(App::Notes);
}

#[test]
fn server_is_live_but_not_ready_while_it_waits_for_its_repair() {
    let mut cluster = App::Agent.start(3);
    App::Agent.write_up_to(&cluster.agents[0], 5);
    cluster.agents[0].kill();
    let (damaged, sources) = cluster.agents.split_first().expect("three servers");
    damage_log(damaged);
    sources.iter().for_each(|agent| agent.signal("STOP"));
    let _process = Process::start(damaged.command().stdout(Stdio::null()).stderr(Stdio::null()));

    wait_for("liveness", || damaged.request("GET", "/livez", b"")?.ok());
    assert!(super::sides::way_out(damaged, "starting").contains("needs the other servers to run"));
    let write = damaged.request("PUT", "/v1/kv/early", b"").expect("a response");
    assert!(write.status == 503 && write.not_applied, "{write:?}");

    sources.iter().for_each(|agent| agent.signal("CONT"));
    wait_for("readiness", || damaged.request("GET", "/readyz", b"")?.ok());
}

/// With one of three servers down, the cluster stops if the damaged one gives up its vote.
#[test]
fn running_agent_repairs_itself() {
    let app = App::Agent;
    let mut cluster = app.start(3);
    let damaged = cluster.leader();
    cluster.agents[(damaged + 1) % 3].kill();
    let (agent, mut writes) = (&cluster.agents[damaged], 0);
    for (repairs, file) in
        ["log", "state.bin", "meta.json", "identity", "no snapshots", "no log"].into_iter().enumerate()
    {
        writes = app.write_up_to(agent, writes + 20);
        match file {
            "log" => damage_log(agent),
            "identity" => flip_middle_bit(&agent.data.join(file)),
            "no snapshots" | "no log" => {
                std::fs::remove_dir_all(agent.data.join(&file[3..])).expect("a directory");
            }
            name => flip_middle_bit(&take_snapshot(agent).join(name)),
        }
        wait_for(&format!("the repair of {file}"), || {
            writes = app.write_up_to(agent, writes + 1);
            (agent.log().matches(" repaired: ").count() > repairs).then_some(()).ok_or(agent.log_tail())
        });
    }
    wait_for_event(&cluster, damaged, "repaired", "data-damaged");
    cluster.agents[damaged].kill();
    let scrubber = DataDirectory::open(&cluster.agents[damaged].data).expect("an intact identity").scrubber();
    for file in scrubber.files().expect("a log") {
        scrubber.check(&file, |_| Ok(())).expect("no damage is left");
    }
    cluster.restart(damaged);
    app.assert_write_count(&cluster, writes);
}

/// The first round needs only the logs. In the second they are compacted, and the third server has the only state.
#[test]
fn majority_with_damaged_snapshots_keeps_its_votes() {
    let mut cluster = App::Agent.start(3);
    for round in 1..=2 {
        let writes = App::Agent.write_up_to(&cluster.agents[0], 5 * round);
        if round == 2 {
            let backup = cluster.agents[0].data.with_extension("backup");
            for command in ["save", "restore"] {
                wait_for(command, || {
                    cluster.agents[0].cli(&["snapshot", command, &backup.to_string_lossy()])
                });
            }
        }
        App::Agent.assert_write_count(&cluster, writes);
        cluster.agents.iter().for_each(|agent| drop(take_snapshot(agent)));
        cluster.agents.iter_mut().for_each(Agent::kill);
        for snapshot in
            cluster.agents[..2].iter().flat_map(|agent| files_matching(&agent.data.join("snapshots"), "-"))
        {
            let _ = live_tests::faults::files::flip_bit(&snapshot.join("state.bin"), round as u64);
        }
        (if round == 1 { [0, 1, 2] } else { [2, 0, 1] })
            .into_iter()
            .for_each(|server| cluster.restart(server));
        App::Agent.assert_write_count(&cluster, writes);
    }
    assert!(cluster.agents[0].log().contains("with its own log and vote"));
}

/// Starts all servers concurrently, expecting each to fail, and returns their errors.
fn failed_starts(cluster: &Cluster) -> Vec<String> {
    let join: Vec<&str> = cluster.agents.iter().map(|agent| agent.gossip.as_str()).collect();
    let start = |agent: &Agent| {
        let mut command = agent.command();
        command.arg(format!("--bootstrap-expect={}", join.len()));
        let output = run(command.args((join.len() > 1).then(|| format!("--join={}", join.join(",")))));
        assert!(!output.status.success() && files_matching(&agent.data, "damaged").is_empty());
        String::from_utf8_lossy(&output.stderr).into_owned()
    };
    std::thread::scope(|scope| {
        let starts: Vec<_> = cluster.agents.iter().map(|agent| scope.spawn(|| start(agent))).collect();
        starts.into_iter().map(|start| start.join().expect("a start thread panicked")).collect()
    })
}

#[test]
fn damaged_servers_never_bootstrap() {
    for (servers, reason) in [(1, "restore a backup"), (3, "a leader with a quorum")] {
        let mut cluster = App::Agent.start(servers);
        let writes = App::Agent.write_up_to(&cluster.agents[0], 5);
        cluster.agents.iter_mut().for_each(Agent::kill);
        cluster.agents.iter().for_each(damage_log);
        for error in failed_starts(&cluster) {
            assert!(error.contains("is corrupt at byte") && error.contains(reason), "{error}");
        }
        // Nothing was changed, so undoing the damage brings everything back.
        cluster.agents.iter().for_each(damage_log);
        (0..servers).for_each(|server| cluster.restart(server));
        App::Agent.assert_write_count(&cluster, writes);
    }
}

/// Writes until every server has compacted its log. `notes` takes no snapshot for that, and stores only a checkpoint.
fn write_until_checkpoints(cluster: &Cluster) {
    let has_checkpoint = |agent: &Agent| agent.data.join("snapshots/checkpoint").exists();
    for number in (0..).take_while(|_| !cluster.agents.iter().all(has_checkpoint)) {
        assert!(number < 300, "no checkpoint after 150 MB");
        let leader = &cluster.agents[cluster.leader()];
        let path = format!("/notes/large{number}");
        wait_for("a write", || leader.request("POST", &path, &vec![b'x'; 500_000])?.ok());
    }
}

#[test]
fn lost_database_is_repaired_from_peers() {
    let mut cluster = App::Notes.start(3);
    let damaged = cluster.follower();
    let writes = App::Notes.write_up_to(&cluster.agents[0], 20);
    write_until_checkpoints(&cluster);
    let data = cluster.agents[damaged].data.clone();
    assert_eq!(files_matching(&data.join("snapshots"), "-"), [] as [PathBuf; 0]);
    flip_middle_bit(&data.join("snapshots/checkpoint"));
    wait_for_event(&cluster, damaged, "repaired", "data-damaged");
    let writes = App::Notes.write_up_to(&cluster.agents[damaged], writes + 1);
    cluster.agents[damaged].kill();
    flip_bit(&data.join("notes.redb"), 0);
    cluster.restart(damaged);
    wait_for_event(&cluster, damaged, "rebuilt", "data-damaged");
    cluster.wait_until_stable();
    App::Notes.assert_write_count(&cluster, writes);
}

/// Stops all servers, and leaves one with log segments that were copied before five more writes. Follows the advice of
/// its failed start. Returns the number of writes in the copy, and in all.
fn start_hot_copy(cluster: &mut Cluster, server: usize, flags: &[&str]) -> (usize, usize) {
    let agent = &cluster.agents[server];
    let copied = App::Agent.write_up_to(agent, 5);
    let segment = files_matching(&agent.data.join("log"), ".log").pop().expect("a segment");
    agent.signal("STOP");
    let bytes = std::fs::read(&segment).expect("a segment");
    agent.signal("CONT");
    let all = App::Agent.write_up_to(agent, copied + 5);
    cluster.agents.iter_mut().for_each(Agent::kill);
    std::fs::write(segment, bytes).expect("a segment");

    let error = String::from_utf8(run(cluster.agents[server].command().args(flags)).stderr).expect("text");
    let file = cluster.agents[server].data.join("log.force");
    assert!(error.contains(&*file.to_string_lossy()), "{error}");
    std::fs::write(&file, "").expect("a new file");
    cluster.agents[server].start(&[]);
    assert!(!file.exists());
    (copied, all)
}

#[test]
fn hot_copy_of_the_only_server_starts_as_advised() {
    let mut cluster = App::Agent.start(1);
    let (copied, _) = start_hot_copy(&mut cluster, 0, &[]);
    App::Agent.assert_write_count(&cluster, copied);
}

#[test]
fn hot_copy_that_starts_as_advised_rejoins_or_can_be_recovered() {
    for do_peers_return in [true, false] {
        let mut cluster = App::Agent.start(3);
        let copy = cluster.leader();
        // The flag saves the wait for the peers.
        let (copied, all) = start_hot_copy(&mut cluster, copy, &["--repair-at-start=false"]);
        if do_peers_return {
            (1..3).for_each(|offset| cluster.restart((copy + offset) % 3));
            cluster.wait_until_stable();
        } else {
            wait_for("the recovery", || cluster.agents[copy].cli(&["operator", "raft", "recover", "--yes"]));
        }
        App::Agent.assert_write_count(&cluster, if do_peers_return { all } else { copied });
    }
}
