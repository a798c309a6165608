//! Scheduled backups.

use std::path::{Path, PathBuf};

use live_tests::{Agent, Cluster, wait_for};

use super::{App, files_matching};

fn start(app: App, directory: &Path, extra_flags: &[&str]) -> Cluster {
    Cluster::start_with(3, |_, agent| {
        app.configure(agent);
        agent.flags.push(format!("--backup-dir={}", directory.display()));
        agent.flags.extend(extra_flags.iter().map(|flag| (*flag).to_owned()));
    })
}

/// Waits for a backup that is not among `before`.
fn next_backup(directory: &Path, before: &[PathBuf]) -> PathBuf {
    wait_for("a new backup", || {
        files_matching(directory, ".snap")
            .into_iter()
            .rfind(|path| !before.contains(path))
            .ok_or(String::new())
    })
}

/// Returns the log index with which a backup's name ends.
fn log_index(backup: &Path) -> u64 {
    let index = backup.file_stem().and_then(|name| name.to_str()?.rsplit('-').next()?.parse().ok());
    index.expect("the name ends with an index")
}

#[test]
fn backups_survive_failovers() {
    let app = App::Counter;
    let dir = tempfile::tempdir().expect("a directory");
    let (directory, flags) = (dir.path(), ["--backup-interval=1s", "--backup-retain=2"]);
    let mut cluster = start(app, directory, &flags);
    let mut writes = 0;
    for _ in 0..3 {
        let leader = cluster.leader();
        writes = app.write_up_to(&cluster.agents[leader], writes + 5);
        cluster.agents[leader].kill();
        next_backup(directory, &files_matching(directory, ".snap"));
        cluster.restart(leader);
    }
    // Each of the two followers may have begun a backup before the last write. The third backup has all writes.
    (0..2).for_each(|_| drop(next_backup(directory, &files_matching(directory, ".snap"))));
    drop(cluster);
    let old = files_matching(directory, ".snap");
    // Two backups are retained, but a kill can interrupt the deletion of older ones.
    assert!((2..=4).contains(&old.len()), "retention applies, except to what a kill interrupted: {old:?}");

    // A new, empty cluster deletes none of them.
    let cluster = start(app, directory, &flags);
    (0..3).for_each(|_| drop(next_backup(directory, &files_matching(directory, ".snap"))));
    assert!(old.iter().all(|path| path.exists()));
    let newest =
        old.iter().max_by_key(|path| log_index(path)).and_then(|path| path.to_str()).expect("a backup");
    wait_for("the restore", || cluster.agents[0].cli(&["snapshot", "restore", newest]));
    app.assert_write_count(&cluster, writes);
}

fn wait_for_text(agent: &Agent, path: &str, text: &str, is_present: bool) {
    wait_for(text, || {
        let body = agent.request("GET", path, b"")?.ok()?;
        if body.contains(text) == is_present { Ok(()) } else { Err(body) }
    });
}

#[test]
fn failing_backup_command_is_reported_until_it_succeeds() {
    let dir = tempfile::tempdir().expect("a directory");
    let (directory, remote) = (dir.path().join("it's $local"), dir.path().join("remote"));
    let command = format!("--backup-command=cmp - \"$1\" && cp \"$1\" {}/", remote.display());
    let cluster = start(App::Agent, &directory, &["--backup-interval=1s", &command]);
    let agent = &cluster.agents[0];
    let state = "/v1/operator/autopilot/state";
    let metrics = "/v1/agent/metrics?format=prometheus";
    for text in ["backup-failing", "exit status: 1", "backup-overdue"] {
        wait_for_text(agent, state, text, true);
    }
    wait_for_text(agent, state, "cp: ", false);
    cluster.agents[cluster.leader()].wait_for_log("cp: ");
    wait_for_text(agent, metrics, "autopilot_backup_overdue 1", true);
    wait_for_text(agent, state, "LastBackup", false);

    std::fs::create_dir(&remote).expect("a directory");
    next_backup(&remote, &[]);
    wait_for_text(agent, state, "LastBackup", true);
    wait_for_text(agent, state, "backup-", false);
    wait_for_text(agent, metrics, "autopilot_backup_overdue 0", true);
}

#[test]
fn failovers_and_restarts_keep_the_schedule() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut cluster = start(App::Agent, dir.path(), &["--backup-interval=1h"]);
    let first = next_backup(dir.path(), &[]);
    for _ in 0..3 {
        let leader = cluster.leader();
        wait_for_text(&cluster.agents[leader], "/v1/operator/autopilot/state", "LastBackup", true);
        cluster.agents[leader].kill();
        // The new leader must know of the backup while the old leader is down.
        wait_for_text(&cluster.agents[cluster.leader()], "/v1/operator/autopilot/state", "LastBackup", true);
        cluster.restart(leader);
        cluster.wait_until_stable();
        assert_eq!(files_matching(dir.path(), ".snap"), std::slice::from_ref(&first));
    }
}

#[test]
fn reload_cancels_a_hanging_command_and_tries_a_new_directory() {
    let dir = tempfile::tempdir().expect("a directory");
    let [file, first, second, third] =
        ["agent.toml", "first", "second", "third"].map(|name| dir.path().join(name));
    let configure = |directory: &Path, command: &str| {
        let text =
            format!("[backup]\ninterval = '1h'\ndir = '{}'\ncommand = '{command}'", directory.display());
        std::fs::write(&file, text).unwrap();
    };
    configure(&first, "sleep 600");
    let cluster = Cluster::start_with(1, |_, agent| agent.flags.push(format!("--config={}", file.display())));
    next_backup(&first, &[]);
    for directory in [second, third] {
        configure(&directory, "true");
        cluster.agents[0].cli(&["reload"]).unwrap();
        wait_for_text(&cluster.agents[0], "/v1/operator/autopilot/state", directory.to_str().unwrap(), true);
    }
}

/// The command makes the archives unreadable, as encryption does.
#[test]
fn retention_continues_after_a_rollback_and_a_recovery() {
    let dir = tempfile::tempdir().expect("a directory");
    let [directory, image] = ["backups", "image"].map(|name| dir.path().join(name));
    let mut cluster = Cluster::start_with(1, |_, agent| {
        agent.flags.push(format!("--backup-dir={}", directory.display()));
        let flags =
            ["--backup-interval=1s", "--backup-retain=1", "--backup-command=echo >\"$1.enc\" && rm \"$1\""];
        agent.flags.extend(flags.map(str::to_owned));
    });
    let agent = &mut cluster.agents[0];
    let backups = || files_matching(&directory, ".enc");
    let wait_until_replaced = |old: &[PathBuf], kept: &[PathBuf]| {
        wait_for("one new backup in place of the old ones", || {
            let own: Vec<_> = backups().into_iter().filter(|path| !kept.contains(path)).collect();
            if own.len() == 1 && !old.contains(&own[0]) { Ok(own) } else { Err(format!("{own:?}")) }
        })
    };
    agent.kill();
    assert!(
        std::process::Command::new("cp").arg("-a").args([&agent.data, &image]).status().unwrap().success()
    );
    agent.start(&[]);
    App::Agent.write_up_to(agent, 1);
    wait_until_replaced(&backups(), &[]);
    agent.kill();
    let forked = backups();

    std::fs::remove_dir_all(&agent.data).unwrap();
    std::fs::rename(image, &agent.data).unwrap();
    agent.start(&[]);
    // The new branch overtakes the old one, so that indexes do not tell them apart.
    App::Agent.write_up_to(agent, 20);
    wait_until_replaced(&backups(), &forked);
    agent.kill();

    let past = backups();
    let peers = serde_json::json!([{"id": agent.name, "address": agent.raft}]);
    std::fs::write(agent.data.join("peers.json"), peers.to_string()).unwrap();
    agent.start(&[]);
    wait_until_replaced(&past, &forked);
    assert!(forked.iter().all(|path| path.exists()), "{forked:?}");
}
