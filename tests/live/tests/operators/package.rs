//! The Debian package, installed into a temporary root.

use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::{Command, Stdio};

use live_tests::agent::{binary, free_port, run};
use tempfile::TempDir;

use super::{expect_failure, expect_success};

/// Installs a package into an empty root, using this machine's dependencies. Returns whether its scripts were run.
fn install(package: &Path, root: &Path, groups: &str) -> bool {
    let is_root = fs::metadata("/proc/self").is_ok_and(|this| this.uid() == 0);
    if !is_root {
        eprintln!("only root can create users, so the package is unpacked and its scripts are not run");
        expect_success(&run(Command::new("dpkg-deb").arg("--extract").args([package, root])));
        return false;
    }
    for dir in ["var/lib/dpkg/info", "var/lib/dpkg/updates", "etc"] {
        fs::create_dir_all(root.join(dir)).expect("a directory");
    }
    for file in ["var/lib/dpkg/status", "etc/passwd", "etc/shadow"] {
        fs::write(root.join(file), "").expect("a file");
    }
    fs::write(root.join("etc/group"), groups).expect("a file");
    let mut dpkg = Command::new("dpkg");
    dpkg.arg(format!("--root={}", root.display())).args(["--force-script-chrootless", "--force-depends"]);
    expect_success(&run(dpkg.arg("--install").arg(package)));
    let users = fs::read_to_string(root.join("etc/passwd")).expect("users");
    assert!(users.starts_with("autopilot:"), "{users}");
    assert!(root.join("var/lib/autopilot").is_dir());
    let settings = fs::metadata(root.join("etc/autopilot/agent.toml")).expect("the settings");
    assert_eq!(
        (settings.mode() & 0o777, Some(settings.gid().to_string().as_str())),
        (0o640, users.split(':').nth(3))
    );
    true
}

/// Runs the Dockerfile's command as its user, chrooted into the installed package.
fn start_as_container(package_dir: &Path, root: &Path) {
    let dockerfile =
        fs::read_to_string(package_dir.join("Dockerfile")).expect("a Dockerfile next to the package");
    let instruction = |word: &str| {
        dockerfile.lines().find_map(|line| line.strip_prefix(word)).expect("a Dockerfile instruction").trim()
    };
    let copied = instruction("COPY ").split(' ').next().expect("a file");
    assert!(package_dir.join(copied).is_file(), "{copied}");

    // This machine's libraries replace the package's dependencies.
    let libraries = expect_success(&run(Command::new("ldd").arg(root.join("usr/bin/autopilot"))));
    for library in libraries.split_whitespace().filter(|word| word.starts_with('/')) {
        let copy = root.join(&library[1..]);
        fs::create_dir_all(copy.parent().expect("a directory")).expect("a directory");
        fs::copy(library, copy).expect("failed to copy the file");
    }
    // A compiler may have brought libraries that are outside the default directories.
    fs::copy("/etc/ld.so.cache", root.join("etc/ld.so.cache")).expect("failed to copy the file");
    let users = fs::read_to_string(root.join("etc/passwd")).expect("users");
    let user =
        users.lines().find_map(|line| line.strip_prefix(instruction("USER "))).expect("the package's user");
    let ids = user.split(':').skip(2).take(2).collect::<Vec<_>>().join(":");

    // The timeout ends the test if the server never becomes ready.
    let mut command = Command::new("timeout");
    command.args(["60", "chroot", &format!("--userspec={ids}")]).arg(root);
    for word in ["ENTRYPOINT ", "CMD "] {
        command.args(serde_json::from_str::<Vec<String>>(instruction(word)).expect("a list"));
    }
    for port in ["--http-addr", "--raft-addr", "--gossip-addr"] {
        command.args([port, &format!("127.0.0.1:{}", free_port())]);
    }
    let mut server = command.stdout(Stdio::piped()).spawn().expect("failed to spawn the process");
    let mut lines = BufReader::new(server.stdout.take().expect("a pipe")).lines().map_while(Result::ok);
    let ready = lines.any(|line| line.starts_with("agent ready: "));
    let stopped = run(Command::new("kill").arg(server.id().to_string()));
    server.wait().expect("the server's exit status");
    assert!(ready && stopped.status.success());
}

#[test]
#[ignore = "needs dpkg-deb"]
fn package_installs_a_working_server() {
    let dir = TempDir::new().expect("a temporary directory");
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../../autopilot/agent/package/build");
    // Without a timeout: compressing an unoptimized binary takes minutes on a busy machine.
    let built = Command::new(script).arg(binary()).env("CARGO_TARGET_DIR", dir.path()).output();
    expect_success(&built.expect("failed to spawn the process"));
    let root = dir.path().join("root");
    fs::create_dir(&root).expect("a directory");
    let package_dir = dir.path().join("package");
    let ran_scripts = install(&package_dir.join("autopilot.deb"), &root, "");
    let with_group = dir.path().join("with group");
    if ran_scripts && install(&package_dir.join("autopilot.deb"), &with_group, "autopilot:x:990:\n") {
        let user = fs::read_to_string(with_group.join("etc/passwd")).expect("users");
        assert_eq!(user.split(':').nth(3), Some("990"));
    }

    let program = root.join("usr/bin/autopilot");
    let settings = root.join("etc/autopilot/agent.toml");
    expect_success(&run(Command::new(&program).arg("validate").arg(settings)));
    let unit = fs::read_to_string(root.join("usr/lib/systemd/system/autopilot.service")).expect("a unit");
    assert!(unit.contains("ExecStart=/usr/bin/autopilot agent --config /etc/autopilot/agent.toml"), "{unit}");
    assert!(unit.contains("\nStartLimitIntervalSec=0\n") && unit.contains("\nRestartSec="), "{unit}");
    // This address is reserved for documentation, so no interface has it.
    let mut without_network = Command::new(&program);
    let error = expect_failure(&run(without_network
        .args(["agent", "--bind=192.0.2.1", "--insecure", "--data-dir"])
        .arg(dir.path().join("without-network"))));
    assert!(error.contains("no interface of this machine has that address"), "{error}");
    // The demo has its own timeouts.
    expect_success(
        &Command::new(&program).args(["dev", "--story"]).output().expect("failed to spawn the process"),
    );
    if ran_scripts {
        start_as_container(&package_dir, &root);
    }
}
