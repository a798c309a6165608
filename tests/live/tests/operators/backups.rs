//! Backups of real clusters, brought back into others, whole or not at all.

use std::io::Read;
use std::path::Path;
use std::time::Duration;

use flate2::read::GzDecoder;
use live_tests::http::{begin, get, put};
use live_tests::{Cluster, wait};
use serde_json::Value;

use super::{ask, complaint, done};

/// Fills a cluster with keys of about `kib` KiB each, all of one mark, in few requests.
fn fill(cluster: &Cluster, mark: &str, keys: usize, kib: usize) {
    let through = cluster.leader();
    for key in 0..keys {
        // Nothing that gzip makes short.
        let mut seed = key as u64 + 1;
        let mut value = format!("{mark}:").into_bytes();
        value.extend((0..kib << 10).map(|_| {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            b'a' + (seed >> 59) as u8 % 26
        }));
        let url = cluster.agents[through].url(&format!("/v1/kv/data/{key}"));
        wait("a write", || put(&url, &value)?.ok());
    }
}

/// The marks of all keys that a server holds itself.
fn marks(cluster: &Cluster, from: usize, keys: usize) -> Result<Vec<String>, String> {
    let mark = |key| {
        let value = cluster.read_local(from, &format!("data/{key}"))?;
        Ok::<_, String>(value.split(':').next().unwrap_or_default().to_owned())
    };
    let mut marks = (0..keys).map(mark).collect::<Result<Vec<_>, _>>()?;
    marks.dedup();
    Ok(marks)
}

fn save(cluster: &Cluster, asked: usize, file: &Path) {
    let path = file.to_str().expect("a temporary name is text");
    let said = done(&ask(cluster, asked, &["snapshot", "save", path]));
    assert!(said.starts_with("Saved and verified snapshot to index "), "{said}");
}

fn json(cluster: &Cluster, asked: usize, path: &str) -> Value {
    wait(path, || get(&cluster.agents[asked].url(path))?.ok()).parse().expect("JSON")
}

#[test]
#[ignore = "slow"]
fn a_backup_becomes_the_state_of_another_cluster() {
    let old = Cluster::start(1);
    fill(&old, "old", 40, 16);
    done(&ask(&old, 0, &["operator", "autopilot", "set-config", "--min-quorum", "3"]));
    done(&ask(&old, 0, &["operator", "autopilot", "pause", "--why", "of the old cluster"]));
    let file = old.folder().join("backup.snap");
    save(&old, 0, &file);
    // The name can say where it is from, and a follower's own state will do.
    let path = file.to_str().expect("text");
    done(&ask(&old, 0, &["snapshot", "save", "--append-filename=node,status", "--stale", path]));
    assert!(old.folder().join("backup-n1-leader.snap").exists());

    let new = Cluster::start(3);
    let (leader, follower) = (new.leader(), new.follower());
    wait("a write", || new.write(leader, "only/here", "x"));
    done(&ask(&new, leader, &["operator", "autopilot", "cordon", "n2", "--why", "noisy disk"]));
    let before = json(&new, leader, "/v1/agent/self")["Stats"]["consul"]["cluster"].clone();
    let waited_from = get(&new.agents[follower].url("/v1/kv/only/here")).expect("an answer").index;
    let mut waiting =
        begin(&new.agents[follower].http, &format!("/v1/kv/only/here?stale&wait=10m&index={waited_from}"))
            .expect("it listens");

    let said = done(&ask(&new, follower, &["snapshot", "restore", path]));
    assert_eq!(said, "Restored snapshot\n");
    for from in 0..3 {
        wait("the keys of the backup", || match marks(&new, from, 40)?.as_slice() {
            [mark] if mark == "old" => Ok(()),
            other => Err(format!("{other:?}")),
        });
        assert!(new.read_local(from, "only/here").is_err(), "what was there before is gone");
    }
    let mut answer = [0; 12];
    waiting.read_exact(&mut answer).expect("whoever waits for a change is told");
    assert_eq!(&answer, b"HTTP/1.1 404");

    let configuration = json(&new, follower, "/v1/operator/autopilot/configuration");
    assert_eq!(configuration["MinQuorum"], 3, "it comes with the keys");
    let orders = done(&ask(&new, follower, &["operator", "autopilot", "orders"]));
    assert!(orders.contains("noisy disk") && !orders.contains("of the old cluster"), "{orders}");
    assert_eq!(json(&new, leader, "/v1/agent/self")["Stats"]["consul"]["cluster"], before);
    assert_eq!(new.members(follower).expect("an answer").len(), 3);
    new.serves("after the restore");
}

/// Some bits of a compressed file say nothing about what is in it.
fn is_the_same(one: &[u8], other: &[u8]) -> bool {
    let unpacked = |bytes: &[u8]| {
        let mut all = Vec::new();
        GzDecoder::new(bytes).read_to_end(&mut all).map(|_| all)
    };
    unpacked(one).is_ok_and(|one| one == unpacked(other).expect("the whole one"))
}

#[test]
#[ignore = "slow"]
fn a_damaged_backup_is_refused_and_changes_nothing() {
    let cluster = Cluster::start(1);
    fill(&cluster, "old", 3, 4);
    let file = cluster.folder().join("backup.snap");
    save(&cluster, 0, &file);
    fill(&cluster, "new", 3, 4);
    let whole = std::fs::read(&file).expect("the backup");
    let url = cluster.agents[0].url("/v1/snapshot");
    let refused = |damaged: &[u8], what: &str| {
        let answer = put(&url, damaged).expect("an answer");
        assert_eq!(answer.status, 400, "{what}: {}", answer.body);
        assert!(answer.body.starts_with("nothing was restored: "), "{what}: {}", answer.body);
    };
    for at in (0..whole.len()).step_by(whole.len() / 150) {
        refused(&whole[..at], &format!("cut to {at}"));
        let mut damaged = whole.clone();
        damaged[at] ^= 1;
        if is_the_same(&damaged, &whole) {
            continue;
        }
        refused(&damaged, &format!("a flipped bit at {at}"));
    }
    refused(&[&whole[..], b"\n"].concat(), "something behind it");
    refused(b"a letter", "a letter");
    refused(b"", "nothing");
    std::fs::write(&file, &whole[..whole.len() / 2]).expect("written");
    let path = file.to_str().expect("text");
    for verb in ["inspect", "restore"] {
        let mut line = vec!["snapshot", verb, path];
        if verb == "restore" {
            line.extend(["--http-addr", &cluster.agents[0].http]);
        }
        let output =
            live_tests::agent::run(std::process::Command::new(live_tests::agent::binary()).args(line));
        let said = complaint(&output);
        assert!(said.contains("backup.snap: the snapshot is damaged or truncated"), "{said}");
    }
    assert_eq!(marks(&cluster, 0, 3), Ok(vec!["new".to_owned()]));
    assert!(put(&url, &whole).expect("an answer").ok().is_ok(), "the whole one is taken");
    wait("the keys of the backup", || match marks(&cluster, 0, 3)?.as_slice() {
        [mark] if mark == "old" => Ok(()),
        other => Err(format!("{other:?}")),
    });
}

/// Afterwards all servers hold the one state or the other, whole, whoever died when.
#[test]
#[ignore = "slow"]
fn a_restore_that_loses_its_leader_is_made_or_not() {
    kill_the_leader_during_restores(&[100, 500]);
}

#[test]
#[ignore = "slow"]
fn a_restore_is_atomic_whenever_its_leader_is_killed() {
    kill_the_leader_during_restores(&[20, 200, 300, 800, 1200, 2000]);
}

/// Starts one restore for each delay, and kills the leader that many milliseconds later.
fn kill_the_leader_during_restores(delays: &[u64]) {
    const KEYS: usize = 60;
    let mut cluster = Cluster::start(3);
    fill(&cluster, "old", KEYS, 64);
    let file = cluster.folder().join("backup.snap");
    save(&cluster, cluster.leader(), &file);
    let backup = std::fs::read(&file).expect("the backup");
    let mut ends = Vec::new();
    for delay in delays {
        fill(&cluster, "new", KEYS, 1);
        let leader = cluster.leader();
        let (url, backup) = (cluster.agents[leader].url("/v1/snapshot"), backup.clone());
        let restoring = std::thread::spawn(move || put(&url, &backup).and_then(|answer| answer.ok()));
        std::thread::sleep(Duration::from_millis(*delay));
        cluster.agents[leader].kill();
        let said = restoring.join().expect("it ends");
        cluster.restart(leader);
        cluster.settle();
        cluster.serves("after the restore");
        let first = wait("one state", || match marks(&cluster, 0, KEYS)?.as_slice() {
            [mark] => Ok(mark.clone()),
            other => Err(format!("{other:?}")),
        });
        for from in 1..3 {
            wait("the same state", || match marks(&cluster, from, KEYS)?.as_slice() {
                [mark] if *mark == first => Ok(()),
                other => Err(format!("{other:?} and not {first}")),
            });
        }
        assert!(said.is_err() || first == "old", "it was told that the backup was restored");
        ends.push((delay, said.is_ok(), first));
    }
    eprintln!("killed after ms, success told, state: {ends:?}");
}
