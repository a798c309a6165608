//! Disks that fill up: by what clients store, and to the last byte by something else.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

use live_tests::http::{get, put, request};
use live_tests::{Cluster, wait};

/// Small disks of their own, in memory. They go when this goes.
struct Disks(Vec<PathBuf>);

impl Disks {
    const SIZE: &str = "size=64m";

    fn mount(&mut self, at: &Path) -> Result<(), String> {
        fs::create_dir_all(at).map_err(|error| error.to_string())?;
        let mounted = Command::new("mount").args(["-t", "tmpfs", "-o", Self::SIZE, "tmpfs"]).arg(at).output();
        let mounted = mounted.map_err(|error| format!("mount: {error}"))?;
        if !mounted.status.success() {
            return Err(String::from_utf8_lossy(&mounted.stderr).into_owned());
        }
        self.0.push(at.to_owned());
        Ok(())
    }

    /// Writes a file until nothing fits any more.
    fn fill(&self) {
        for disk in &self.0 {
            let mut file = File::create(disk.join("something-else")).expect("a name fits");
            while file.write_all(&[b'x'; 4096]).is_ok() {}
        }
    }

    fn clear(&self) {
        for disk in &self.0 {
            fs::remove_file(disk.join("something-else")).expect("it is there");
        }
    }
}

impl Drop for Disks {
    fn drop(&mut self) {
        for disk in &self.0 {
            // A server that was killed a moment ago may still be there.
            let _ = Command::new("umount").arg("--lazy").arg(disk).status();
        }
    }
}

#[test]
#[ignore = "needs permission to mount a tmpfs"]
fn a_full_disk_takes_no_more_data_and_everything_else_goes_on() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let mut disks = Disks(Vec::new());
    for name in ["n1", "n2", "n3"] {
        disks.mount(&folder.path().join(name)).expect("this test needs permission to mount a tmpfs");
    }
    let mut cluster = Cluster::start_placed(3, |number, agent| agent.data = disks.0[number - 1].join("data"));
    let url = |cluster: &Cluster, path: &str| cluster.agents[cluster.follower()].url(path);
    let store = |cluster: &Cluster, key: &str, bytes: usize| {
        put(&url(cluster, &format!("/v1/kv/{key}")), &vec![b'v'; bytes]).and_then(|answer| answer.ok())
    };

    // Clients store more than there is room for.
    let mut stored = 0;
    let refused = loop {
        assert!(stored < 2000, "the disks take more than they can hold");
        match store(&cluster, &format!("data/{stored}"), 128 << 10) {
            Ok(_) => stored += 1,
            Err(error) if error.starts_with("507") => break error,
            // Leadership went to a server with more room.
            Err(_) => {}
        }
    };
    assert!(refused.contains("not enough disk space: ") && refused.contains("MiB left"), "{refused}");
    assert_eq!(cluster.running().len(), 3);

    // Something else takes the rest, and a server is started again.
    disks.fill();
    wait("health to report the refusal of writes", || {
        let health = get(&url(&cluster, "/v1/operator/autopilot/health"))?;
        let reported = health.status == 429 && health.json()["Notes"][0]["Code"] == "out-of-space";
        if reported { Ok(()) } else { Err(health.body) }
    });
    let key = url(&cluster, "/v1/kv/data/0?raw");
    assert_eq!(wait("a read", || get(&key)?.ok()).len(), 128 << 10);
    let follower = cluster.follower();
    cluster.agents[follower].kill();
    cluster.restart(follower);
    wait("a deletion", || request("DELETE", &url(&cluster, "/v1/kv/data/?recurse"), b"")?.ok());
    assert_eq!(get(&key).map(|answer| answer.status), Ok(404));

    disks.clear();
    wait("room again", || store(&cluster, "after", 128 << 10));
    cluster.settle();
}
