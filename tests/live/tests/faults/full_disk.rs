//! Disks that fill up, first with client data and then completely with an unrelated file.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Read;
use std::ops::Range;
use std::path::{Path, PathBuf};

use live_tests::faults::disk::Disk;
use live_tests::http::{get, put, request};
use live_tests::{Cluster, wait_for};

#[test]
#[ignore = "needs root and loop devices"]
fn full_disk_refuses_writes_but_keeps_serving() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let disks = ["n1", "n2", "n3"].map(|name| Disk::mount(&dir.path().join(name), 64 << 20).unwrap());
    let mut cluster =
        Cluster::start_with(3, |number, agent| agent.data = disks[number - 1].path().join("data"));
    let url = |cluster: &Cluster, path: &str| cluster.agents[cluster.follower()].url(path);
    let store = |cluster: &Cluster, key: &str, bytes: usize| {
        put(&url(cluster, &format!("/v1/kv/{key}")), &vec![b'v'; bytes]).and_then(|response| response.ok())
    };

    // Clients write until the disks are full.
    let mut stored = 0;
    let refused = loop {
        assert!(stored < 2000, "the disks accept more than their size");
        match store(&cluster, &format!("data/{stored}"), 128 << 10) {
            Ok(_) => stored += 1,
            Err(error) if error.starts_with("507") => break error,
            // Leadership moved to a server with more free space.
            Err(_) => {}
        }
    };
    assert!(refused.contains("not enough disk space: ") && refused.contains("MiB left"), "{refused}");
    assert_eq!(cluster.running().len(), 3);

    // Another file takes the remaining space, and a server restarts.
    disks.iter().for_each(|disk| disk.fill(0).unwrap());
    wait_for("health to report the refusal of writes", || {
        let health = get(&url(&cluster, "/v1/operator/autopilot/health"))?;
        let notes = health.json()["Notes"].as_array().cloned().unwrap_or_default();
        let reported = health.status == 429 && notes.iter().any(|note| note["Code"] == "out-of-space");
        if reported { Ok(()) } else { Err(health.body) }
    });
    let key = url(&cluster, "/v1/kv/data/0?raw");
    assert_eq!(wait_for("a read", || get(&key)?.ok()).len(), 128 << 10);
    let follower = cluster.follower();
    cluster.agents[follower].kill();
    cluster.restart(follower);
    wait_for("a deletion", || request("DELETE", &url(&cluster, "/v1/kv/data/?recurse"), b"")?.ok());
    assert_eq!(get(&key).map(|response| response.status), Ok(404));

    disks.iter().for_each(|disk| disk.unfill().unwrap());
    wait_for("a write after freeing space", || store(&cluster, "after", 128 << 10));
    cluster.wait_until_stable();
}

#[test]
#[ignore = "needs root and loop devices"]
fn dead_voter_does_not_count_as_having_space() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let disks = ["n1", "n2", "n3"].map(|name| Disk::mount(&dir.path().join(name), 64 << 20).unwrap());
    let mut cluster =
        Cluster::start_with(3, |number, agent| agent.data = disks[number - 1].path().join("data"));
    let dead = cluster.follower();
    cluster.agents[dead].kill();
    let low = (dead + 1) % 3;
    disks[low].fill(512 << 10).unwrap();
    let url = cluster.agents[low].url("/v1/kv/key");
    wait_for("the refusal of writes", || match put(&url, b"value")?.status {
        507 => Ok(()),
        status => Err(format!("status {status}")),
    });
    wait_for("a deletion", || request("DELETE", &url, b"")?.ok());
}

/// Starts one server, and stores 2 MiB that do not compress.
fn start_with_backups(data: &Path, backups: &Path) -> Cluster {
    let cluster = Cluster::start_with(1, |_, agent| {
        agent.data = data.to_owned();
        agent
            .flags
            .extend([format!("--backup-dir={}", backups.display()), "--backup-interval=1s".to_owned()]);
    });
    store_random(&cluster, 0..8);
    cluster
}

fn store_random(cluster: &Cluster, keys: Range<u32>) {
    let mut value = vec![0; 256 << 10];
    for key in keys {
        File::open("/dev/urandom").unwrap().read_exact(&mut value).unwrap();
        wait_for("a write", || put(&cluster.agents[0].url(&format!("/v1/kv/data/{key}")), &value)?.ok());
    }
}

#[test]
#[ignore = "needs root and loop devices"]
fn small_disk_keeps_accepting_overwrites() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let disk = Disk::mount(&dir.path().join("disk"), 100 << 20).unwrap();
    let cluster = Cluster::start_with(1, |_, agent| agent.data = disk.path().join("data"));
    (0..20).for_each(|_| store_random(&cluster, 0..32));
}

fn backups_in(directory: &Path) -> BTreeSet<PathBuf> {
    let paths = std::fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    paths.filter(|path| path.extension().is_some_and(|it| it == "snap")).collect()
}

#[test]
#[ignore = "needs root and loop devices"]
fn backups_on_the_data_disk_give_way_except_the_newest() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let disk = Disk::mount(&dir.path().join("disk"), 256 << 20).unwrap();
    let backups = disk.path().join("backups");
    let cluster = start_with_backups(&disk.path().join("data"), &backups);
    let wait_for_count = |range: Range<usize>| {
        wait_for("the backups", || {
            Some(backups_in(&backups)).filter(|it| range.contains(&it.len())).ok_or(String::new())
        })
    };
    wait_for_count(10..31);
    disk.fill(1 << 20).unwrap();
    wait_for_count(1..3);
    store_random(&cluster, 8..9);
    assert!(!backups_in(&backups).is_empty());
}

#[test]
#[ignore = "needs root and loop devices"]
fn lower_retention_frees_a_full_backup_volume() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let disk = Disk::mount(&dir.path().join("disk"), 16 << 20).unwrap();
    let mut cluster = start_with_backups(&dir.path().join("data"), disk.path());
    wait_for("a full volume", || {
        let body = get(&cluster.agents[0].url("/v1/operator/autopilot/health"))?.body;
        if body.contains("lower backup.retain") { Ok(()) } else { Err(body) }
    });
    cluster.agents[0].kill();
    let before = backups_in(disk.path());
    cluster.agents[0].flags.push("--backup-retain=1".to_owned());
    cluster.restart(0);
    wait_for("a new backup", || {
        backups_in(disk.path()).difference(&before).next().cloned().ok_or(String::new())
    });
}

#[test]
#[ignore = "needs root and loop devices"]
fn deleted_keys_free_their_space_without_further_writes() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let disk = Disk::mount(&dir.path().join("disk"), 1 << 30).unwrap();
    let cluster = Cluster::start_with(1, |_, agent| agent.data = disk.path().join("data"));
    let empty = disk.free().unwrap();
    store_random(&cluster, 0..600);
    wait_for("a deletion", || request("DELETE", &cluster.agents[0].url("/v1/kv/data/?recurse"), b"")?.ok());
    wait_for("the space", || {
        let used = empty.saturating_sub(disk.free().unwrap());
        if used < 70 << 20 { Ok(()) } else { Err(format!("{used} bytes are used")) }
    });
}
