//! Disks that fill up, first with client data and then completely with an unrelated file.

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
