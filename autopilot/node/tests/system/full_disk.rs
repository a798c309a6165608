//! A durable state on a disk that has no room for its snapshot.

use std::process::Command;

use autopilot_node::Node;
use tempfile::TempDir;

use crate::notes::example::{self, Notes};
use crate::{assert_error, start_alone, wait_until};

struct Disk(TempDir);

impl Disk {
    fn mount(&self, options: &str) {
        let status =
            Command::new("mount").args(["-t", "tmpfs", "-o", options, "tmpfs"]).arg(self.0.path()).status();
        assert!(status.unwrap().success());
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(self.0.path()).status();
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn snapshot_fails_before_it_fills_the_disk() {
    let disk = Disk(tempfile::tempdir().unwrap());
    disk.mount("size=256m");
    let node = start_alone(Node::durable_builder("notes", Notes::open), disk.0.path()).await.unwrap();
    let append = |key: u32| example::Command::Append { key: key.to_string(), text: "x".repeat(200_000) };
    for key in 0..40 {
        wait_until("a write", async || node.propose(&append(key)).await.is_ok()).await;
    }
    let usage = rustix::fs::statvfs(disk.0.path()).unwrap();
    disk.mount(&format!("remount,size={}", (usage.f_blocks - usage.f_bavail) * usage.f_frsize + (6 << 20)));
    assert_error(node.raft().snapshot().await, "the database needs the remaining space");

    disk.mount("remount,size=256m");
    wait_until("a write", async || node.propose(&append(0)).await.is_ok()).await;
    node.raft().snapshot().await.unwrap();
    node.stop().await;
}
