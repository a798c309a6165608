//! A Python client for Consul, installed from the Python package index.

use std::path::{Path, PathBuf};
use std::process::Command;

use live_tests::Cluster;
use live_tests::agent::run;
use tempfile::TempDir;

use super::Credentials;

const CLIENT: &str = "py-consul==1.9.0";

/// Creates a virtual environment with the client, and returns its Python.
fn python(dir: &Path) -> Result<PathBuf, String> {
    let run_step = |command: &mut Command| {
        let output = command.output().map_err(|error| format!("{command:?}: {error}"))?;
        let printed = [output.stdout, output.stderr].concat();
        let failed = || format!("{command:?}: {}", String::from_utf8_lossy(&printed).trim());
        output.status.success().then_some(()).ok_or_else(failed)
    };
    run_step(Command::new("python3").args(["-m", "venv"]).arg(dir))?;
    let python = dir.join("bin/python");
    run_step(Command::new(&python).args(["-m", "pip", "install", "--quiet", "--retries", "1", CLIENT]))?;
    Ok(python)
}

/// One test runs both scripts, because the installation costs more than they do.
#[test]
#[ignore = "needs Python and its package index"]
fn python_client_uses_tokens_and_locks() {
    let dir = TempDir::new().expect("a temporary directory");
    let python = python(dir.path()).unwrap_or_else(|error| panic!("cannot install {CLIENT}: {error}"));
    check_client_works_only_with_its_token(&python);
    check_client_acquires_releases_and_watches_lock(&python);
}

fn check_client_works_only_with_its_token(python: &Path) {
    let credentials = Credentials::new(&["n1", "n2", "n3"]);
    credentials.append_config("[[token]]\nname = \"anonymous\"");
    let cluster = credentials.start_cluster(3);
    let (_, port) = cluster.agents[cluster.follower()].http.rsplit_once(':').expect("an address");
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/security/consul_client.py");
    // With a clean environment, only the arguments tell the client where to connect.
    let mut command = Command::new(python);
    command.env_clear().args([script, port, &credentials.file("ca.pem"), &credentials.token("ops")]);
    let output = run(&mut command);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

fn check_client_acquires_releases_and_watches_lock(python: &Path) {
    let cluster = Cluster::start(3);
    let ports = [cluster.follower(), cluster.leader()]
        .map(|server| cluster.agents[server].http.rsplit_once(':').expect("an address").1);
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/sessions/py_consul.py");
    let output = run(Command::new(python).env_clear().arg(script).args(ports));
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
