//! The Debian package, in a root of its own.

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

use live_tests::agent::{binary, free_port, run};
use tempfile::TempDir;

use super::{complaint, done};

/// Installs a package where there is nothing yet. What it depends on is that of this machine. Returns whether its scripts were run.
fn install(package: &Path, root: &Path, groups: &str) -> bool {
    let is_root =
        fs::metadata("/proc/self").is_ok_and(|this| std::os::unix::fs::MetadataExt::uid(&this) == 0);
    if !is_root {
        eprintln!("only root can make users, so the package is unpacked and its scripts are not run");
        done(&run(Command::new("dpkg-deb").arg("--extract").args([package, root])));
        return false;
    }
    for folder in ["var/lib/dpkg/info", "var/lib/dpkg/updates", "etc"] {
        fs::create_dir_all(root.join(folder)).expect("a folder");
    }
    for file in ["var/lib/dpkg/status", "etc/passwd", "etc/shadow"] {
        fs::write(root.join(file), "").expect("a file");
    }
    fs::write(root.join("etc/group"), groups).expect("a file");
    let mut dpkg = Command::new("dpkg");
    dpkg.arg(format!("--root={}", root.display())).args(["--force-script-chrootless", "--force-depends"]);
    done(&run(dpkg.arg("--install").arg(package)));
    let users = fs::read_to_string(root.join("etc/passwd")).expect("users");
    assert!(users.starts_with("autopilot:"), "{users}");
    assert!(root.join("var/lib/autopilot").is_dir());
    true
}

/// Starts what a container starts, as its user, in a root that holds the package.
fn start_as_container(built: &Path, root: &Path) {
    let recipe = fs::read_to_string(built.join("Dockerfile")).expect("it lies beside the package");
    let said =
        |word: &str| recipe.lines().find_map(|line| line.strip_prefix(word)).expect("it is said").trim();
    let copied = said("COPY ").split(' ').next().expect("a file");
    assert!(built.join(copied).is_file(), "{copied}");

    // The libraries of this machine stand for those that the package depends on.
    let libraries = done(&run(Command::new("ldd").arg(root.join("usr/bin/autopilot"))));
    for library in libraries.split_whitespace().filter(|word| word.starts_with('/')) {
        let copy = root.join(&library[1..]);
        fs::create_dir_all(copy.parent().expect("a folder")).expect("a folder");
        fs::copy(library, copy).expect("copied");
    }
    let users = fs::read_to_string(root.join("etc/passwd")).expect("users");
    let user = users.lines().find_map(|line| line.strip_prefix(said("USER "))).expect("the package makes it");
    let ids = user.split(':').skip(2).take(2).collect::<Vec<_>>().join(":");

    // A test that waits in vain ends with it.
    let mut command = Command::new("timeout");
    command.args(["60", "chroot", &format!("--userspec={ids}")]).arg(root);
    for word in ["ENTRYPOINT ", "CMD "] {
        command.args(serde_json::from_str::<Vec<String>>(said(word)).expect("a list"));
    }
    for port in ["--http-addr", "--raft-addr", "--gossip-addr"] {
        command.args([port, &format!("127.0.0.1:{}", free_port())]);
    }
    let mut server = command.stdout(Stdio::piped()).spawn().expect("it runs");
    let mut lines = BufReader::new(server.stdout.take().expect("a pipe")).lines().map_while(Result::ok);
    let ready = lines.any(|line| line.starts_with("agent ready: "));
    let stopped = run(Command::new("kill").arg(server.id().to_string()));
    server.wait().expect("it ends");
    assert!(ready && stopped.status.success());
}

#[test]
#[ignore = "needs dpkg-deb"]
fn the_package_installs_a_server_that_does_its_work() {
    let folder = TempDir::new().expect("a temporary folder");
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../../autopilot/agent/package/build");
    done(&run(Command::new(script).arg(binary()).env("CARGO_TARGET_DIR", folder.path())));
    let root = folder.path().join("root");
    fs::create_dir(&root).expect("a folder");
    let built = folder.path().join("package");
    let whole = install(&built.join("autopilot.deb"), &root, "");
    let with_group = folder.path().join("with group");
    if whole && install(&built.join("autopilot.deb"), &with_group, "autopilot:x:990:\n") {
        let user = fs::read_to_string(with_group.join("etc/passwd")).expect("users");
        assert_eq!(user.split(':').nth(3), Some("990"));
    }

    let program = root.join("usr/bin/autopilot");
    let settings = root.join("etc/autopilot/agent.toml");
    done(&run(Command::new(&program).arg("validate").arg(settings)));
    let unit = fs::read_to_string(root.join("usr/lib/systemd/system/autopilot.service")).expect("a unit");
    assert!(unit.contains("ExecStart=/usr/bin/autopilot agent --config /etc/autopilot/agent.toml"), "{unit}");
    assert!(unit.contains("\nStartLimitIntervalSec=0\n") && unit.contains("\nRestartSec="), "{unit}");
    // An address that is reserved for documentation, and so is on no interface.
    let mut early = Command::new(&program);
    let error = complaint(&run(early
        .args(["agent", "--bind=192.0.2.1", "--data-dir"])
        .arg(folder.path().join("early"))));
    assert!(error.contains("no interface of this machine has that address"), "{error}");
    // A cluster of three loses a server, and gets another one. It has limits of its own.
    done(&Command::new(&program).args(["dev", "--story"]).output().expect("it runs"));
    if whole {
        start_as_container(&built, &root);
    }
}
