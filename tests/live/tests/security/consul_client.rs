//! A Python client for Consul, installed from the Python package index.

use std::path::{Path, PathBuf};
use std::process::Command;

use live_tests::Cluster;
use live_tests::agent::run;
use tempfile::TempDir;

use super::Keys;

const CLIENT: &str = "py-consul==1.8.0";

/// A Python of its own that has the client.
fn python(folder: &Path) -> Result<PathBuf, String> {
    let done = |command: &mut Command| {
        let output = command.output().map_err(|error| format!("{command:?}: {error}"))?;
        let said = [output.stdout, output.stderr].concat();
        let failed = || format!("{command:?}: {}", String::from_utf8_lossy(&said).trim());
        output.status.success().then_some(()).ok_or_else(failed)
    };
    done(Command::new("python3").args(["-m", "venv"]).arg(folder))?;
    let python = folder.join("bin/python");
    done(Command::new(&python).args(["-m", "pip", "install", "--quiet", "--retries", "1", CLIENT]))?;
    Ok(python)
}

#[test]
#[ignore = "needs Python and its package index"]
fn a_client_made_for_consul_works_with_its_token_and_is_refused_without() {
    let folder = TempDir::new().expect("a temporary folder");
    let python = python(folder.path()).unwrap_or_else(|why| panic!("cannot install {CLIENT}: {why}"));
    let keys = Keys::new(&["n1", "n2", "n3"]);
    keys.tell("[[token]]\nname = \"anonymous\"");
    let cluster = keys.cluster(3);
    let (_, port) = cluster.agents[cluster.follower()].http.rsplit_once(':').expect("an address");
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/security/consul_client.py");
    // Nothing but what is said here tells the client where to go.
    let mut command = Command::new(python);
    command.env_clear().args([script, port, &keys.file("ca.pem"), &keys.token("ops")]);
    let output = run(&mut command);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
#[ignore = "needs Python and its package index"]
fn a_client_made_for_consul_acquires_releases_and_watches_a_lock() {
    let folder = TempDir::new().expect("a temporary folder");
    let python = python(folder.path()).unwrap_or_else(|why| panic!("cannot install {CLIENT}: {why}"));
    let cluster = Cluster::start(3);
    let ports = [cluster.follower(), cluster.leader()]
        .map(|server| cluster.agents[server].http.rsplit_once(':').expect("an address").1);
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/sessions/py_consul.py");
    let output = run(Command::new(python).env_clear().arg(script).args(ports));
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
