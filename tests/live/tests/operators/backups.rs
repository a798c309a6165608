//! Backups of real clusters, and their atomic restore.

use std::io::Read;
use std::path::Path;
use std::time::Duration;

use live_tests::http::{get, put, send_get};
use live_tests::{Cluster, wait_for};
use serde_json::Value;

use super::{expect_failure, expect_success};

/// Writes `keys` values of about `kib` KiB each, all prefixed with `tag`.
fn fill(cluster: &Cluster, tag: &str, keys: usize, kib: usize) {
    let leader = cluster.leader();
    for key in 0..keys {
        // Pseudo-random, so that gzip cannot shrink it much.
        let mut seed = key as u64 + 1;
        let mut value = format!("{tag}:").into_bytes();
        value.extend((0..kib << 10).map(|_| {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            b'a' + (seed >> 59) as u8 % 26
        }));
        let url = cluster.agents[leader].url(&format!("/v1/kv/data/{key}"));
        wait_for("a write", || put(&url, &value)?.ok());
    }
}

/// Returns the tags of the values in one server's local state, without consecutive duplicates.
fn tags(cluster: &Cluster, server: usize, keys: usize) -> Result<Vec<String>, String> {
    let tag = |key| {
        let value = cluster.read_local(server, &format!("data/{key}"))?;
        Ok::<_, String>(value.split(':').next().unwrap_or_default().to_owned())
    };
    let mut tags = (0..keys).map(tag).collect::<Result<Vec<_>, _>>()?;
    tags.dedup();
    Ok(tags)
}

/// Saves a backup through the server with the index `via`.
fn save(cluster: &Cluster, via: usize, file: &Path) {
    let path = file.to_str().expect("a UTF-8 path");
    let printed = expect_success(&cluster.agents[via].run_cli(&["snapshot", "save", path]));
    assert!(printed.starts_with("Saved and verified snapshot to index "), "{printed}");
}

fn json(cluster: &Cluster, via: usize, path: &str) -> Value {
    wait_for(path, || get(&cluster.agents[via].url(path))?.ok()).parse().expect("JSON")
}

#[test]
fn backup_restores_into_another_cluster() {
    let old = Cluster::start(1);
    fill(&old, "old", 40, 16);
    expect_success(&old.agents[0].run_cli(&["operator", "autopilot", "set-config", "--min-quorum", "3"]));
    expect_success(&old.agents[0].run_cli(&[
        "operator",
        "autopilot",
        "pause",
        "--why",
        "of the old cluster",
    ]));
    let file = old.dir().join("backup.snap");
    save(&old, 0, &file);
    // The file name can include the server's name and role, and `--stale` allows a backup from a non-leader.
    let path = file.to_str().expect("valid UTF-8");
    expect_success(&old.agents[0].run_cli(&[
        "snapshot",
        "save",
        "--append-filename=node,status",
        "--stale",
        path,
    ]));
    assert!(old.dir().join("backup-n1-leader.snap").exists());

    let new = Cluster::start(3);
    let (leader, follower) = (new.leader(), new.follower());
    wait_for("a write", || new.write(leader, "only/here", "x"));
    expect_success(&new.agents[leader].run_cli(&[
        "operator",
        "autopilot",
        "cordon",
        "n2",
        "--why",
        "noisy disk",
    ]));
    let before = json(&new, leader, "/v1/agent/self")["Stats"]["consul"]["cluster"].clone();
    let index = get(&new.agents[follower].url("/v1/kv/only/here")).expect("a response").index;
    let mut blocking_query =
        send_get(&new.agents[follower].http, &format!("/v1/kv/only/here?stale&wait=10m&index={index}"))
            .expect("failed to connect");

    let printed = expect_success(&new.agents[follower].run_cli(&["snapshot", "restore", path]));
    assert_eq!(printed, "Restored snapshot\n");
    for server in 0..3 {
        wait_for("the keys of the backup", || match tags(&new, server, 40)?.as_slice() {
            [tag] if tag == "old" => Ok(()),
            other => Err(format!("{other:?}")),
        });
        assert!(new.read_local(server, "only/here").is_err(), "the restore must delete earlier keys");
    }
    let mut response = [0; 12];
    blocking_query.read_exact(&mut response).expect("the restore must wake blocking queries");
    assert_eq!(&response, b"HTTP/1.1 404");

    let configuration = json(&new, follower, "/v1/operator/autopilot/configuration");
    assert_eq!(configuration["MinQuorum"], 3, "the configuration must be restored too");
    // A restore keeps this cluster's cordon, and does not import the old cluster's pause.
    let overrides = expect_success(&new.agents[follower].run_cli(&["operator", "autopilot", "orders"]));
    assert!(overrides.contains("noisy disk") && !overrides.contains("of the old cluster"), "{overrides}");
    assert_eq!(json(&new, leader, "/v1/agent/self")["Stats"]["consul"]["cluster"], before);
    assert_eq!(wait_for("the members", || new.members(follower)).len(), 3);
    new.assert_writes_replicate("after the restore");
}

#[test]
fn damaged_backup_is_refused_and_changes_nothing() {
    let cluster = Cluster::start(1);
    fill(&cluster, "old", 3, 4);
    let file = cluster.dir().join("backup.snap");
    save(&cluster, 0, &file);
    fill(&cluster, "new", 3, 4);
    let intact = std::fs::read(&file).expect("the backup");
    let url = cluster.agents[0].url("/v1/snapshot");
    let assert_refused = |damaged: &[u8], what: &str| {
        let response = put(&url, damaged).expect("a response");
        assert_eq!(response.status, 400, "{what}: {}", response.body);
        assert!(response.body.starts_with("nothing was restored: "), "{what}: {}", response.body);
    };
    assert_refused(&intact[..intact.len() - 1], "a missing last byte");
    assert_refused(&[&intact[..], b"\n"].concat(), "trailing data");
    assert_refused(b"not a snapshot", "plain text");
    assert_refused(b"", "an empty body");
    std::fs::write(&file, &intact[..intact.len() / 2]).expect("failed to write the file");
    let path = file.to_str().expect("valid UTF-8");
    for verb in ["inspect", "restore"] {
        let mut arguments = vec!["snapshot", verb, path];
        if verb == "restore" {
            arguments.extend(["--http-addr", &cluster.agents[0].http]);
        }
        let output =
            live_tests::agent::run(std::process::Command::new(live_tests::agent::binary()).args(arguments));
        let printed = expect_failure(&output);
        assert!(printed.contains("backup.snap: the snapshot is damaged or truncated"), "{printed}");
    }
    assert_eq!(tags(&cluster, 0, 3), Ok(vec!["new".to_owned()]));
    assert!(put(&url, &intact).expect("a response").ok().is_ok(), "the intact backup must be accepted");
    wait_for("the keys of the backup", || match tags(&cluster, 0, 3)?.as_slice() {
        [tag] if tag == "old" => Ok(()),
        other => Err(format!("{other:?}")),
    });
}

/// Whenever the leader dies, all servers end up with the same complete state, old or new.
#[test]
fn restore_is_atomic_when_leader_is_killed() {
    const KEYS: usize = 60;
    let mut cluster = Cluster::start(3);
    fill(&cluster, "old", KEYS, 64);
    let file = cluster.dir().join("backup.snap");
    save(&cluster, cluster.leader(), &file);
    let backup = std::fs::read(&file).expect("the backup");
    let mut outcomes = Vec::new();
    for delay_ms in [100, 500] {
        fill(&cluster, "new", KEYS, 1);
        let leader = cluster.leader();
        let (url, backup) = (cluster.agents[leader].url("/v1/snapshot"), backup.clone());
        let restoring = std::thread::spawn(move || put(&url, &backup).and_then(|response| response.ok()));
        std::thread::sleep(Duration::from_millis(delay_ms));
        cluster.agents[leader].kill();
        let result = restoring.join().expect("the restore thread panicked");
        cluster.restart(leader);
        cluster.wait_until_stable();
        cluster.assert_writes_replicate("after the restore");
        let first = wait_for("one state", || match tags(&cluster, 0, KEYS)?.as_slice() {
            [tag] => Ok(tag.clone()),
            other => Err(format!("{other:?}")),
        });
        for server in 1..3 {
            wait_for("the same state", || match tags(&cluster, server, KEYS)?.as_slice() {
                [tag] if *tag == first => Ok(()),
                other => Err(format!("{other:?} and not {first}")),
            });
        }
        assert!(result.is_err() || first == "old", "an acknowledged restore was lost");
        outcomes.push((delay_ms, result.is_ok(), first));
    }
    eprintln!("(kill delay in ms, acknowledged, state): {outcomes:?}");
}
