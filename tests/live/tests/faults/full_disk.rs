//! Disks that fill up, first with client data and then completely with an unrelated file.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

use live_tests::http::{get, put, request};
use live_tests::{Cluster, wait_for};

/// Small tmpfs mounts. Unmounted on drop.
struct Disks(Vec<PathBuf>);

impl Disks {
    const SIZE: &str = "size=64m";

    fn mount(&mut self, path: &Path) -> Result<(), String> {
        fs::create_dir_all(path).map_err(|error| error.to_string())?;
        let mounted =
            Command::new("mount").args(["-t", "tmpfs", "-o", Self::SIZE, "tmpfs"]).arg(path).output();
        let mounted = mounted.map_err(|error| format!("mount: {error}"))?;
        if !mounted.status.success() {
            return Err(String::from_utf8_lossy(&mounted.stderr).into_owned());
        }
        self.0.push(path.to_owned());
        Ok(())
    }

    /// Fills each disk completely.
    fn fill(&self) {
        for disk in &self.0 {
            let mut file = File::create(disk.join("something-else")).expect("space for a directory entry");
            while file.write_all(&[b'x'; 4096]).is_ok() {}
        }
    }

    fn clear(&self) {
        for disk in &self.0 {
            fs::remove_file(disk.join("something-else")).expect("the filler file");
        }
    }
}

impl Drop for Disks {
    fn drop(&mut self) {
        for disk in &self.0 {
            // A server that was just killed may still hold the mount.
            let _ = Command::new("umount").arg("--lazy").arg(disk).status();
        }
    }
}

#[test]
#[ignore = "needs permission to mount a tmpfs"]
fn full_disk_refuses_writes_but_keeps_serving() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut disks = Disks(Vec::new());
    for name in ["n1", "n2", "n3"] {
        disks.mount(&dir.path().join(name)).expect("this test needs permission to mount a tmpfs");
    }
    let mut cluster = Cluster::start_with(3, |number, agent| agent.data = disks.0[number - 1].join("data"));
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
    disks.fill();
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

    disks.clear();
    wait_for("a write after freeing space", || store(&cluster, "after", 128 << 10));
    cluster.wait_until_stable();
}
