//! Clusters that ask who is there: made with the commands that people use.

mod applications;
mod changeover;
mod consul_client;
mod document;
mod limits;
mod openssl;
mod refusals;
mod reloads;
mod renewal;
mod rights;
mod strangers;

use std::path::{Path, PathBuf};
use std::process::Command;

use live_tests::agent::{binary, run};
use live_tests::http::Access;
use live_tests::{Agent, Cluster};
use tempfile::TempDir;

/// Certificates, tokens and the settings that name them.
struct Keys(TempDir);

impl Keys {
    /// An authority, a certificate for each of these servers, and the token `ops`, which may do everything.
    fn new(servers: &[&str]) -> Self {
        let keys = Self(TempDir::new().expect("a temporary folder"));
        keys.made(&[&["tls", "init"], servers].concat());
        keys.grant(&["ops", "--write", "", "--operate"]);
        keys
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn file(&self, name: &str) -> String {
        self.path(name).to_str().expect("a UTF-8 path").to_owned()
    }

    /// Runs the command in this folder, and gives what it prints.
    fn made(&self, arguments: &[&str]) -> String {
        let output = run(Command::new(binary()).current_dir(self.0.path()).args(arguments));
        assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).expect("text")
    }

    /// Makes a token and tells the servers of it that start from now on.
    fn grant(&self, arguments: &[&str]) {
        let entry = self.made(&[&["token", "new"], arguments].concat());
        self.tell(&entry);
    }

    /// Adds to the settings.
    fn tell(&self, text: &str) {
        let before = std::fs::read_to_string(self.path("agent.toml")).unwrap_or_default();
        std::fs::write(self.path("agent.toml"), format!("{before}{text}\n")).expect("written");
    }

    fn token(&self, name: &str) -> String {
        let text = std::fs::read_to_string(self.path(&format!("{name}.token"))).expect("it was made");
        text.trim().to_owned()
    }

    /// What a client has who brings this token.
    fn access(&self, token: &str) -> Access {
        Access { ca: Some(self.path("ca.pem")), token: Some(self.token(token)), headers: Vec::new() }
    }

    /// Flags for certificates only.
    fn tls(&self, id: &str) -> Vec<String> {
        let file = |name: String| self.file(&name);
        let flags = [
            ("--tls-ca", file("ca.pem".to_owned())),
            ("--tls-cert", file(format!("{id}.pem"))),
            ("--tls-key", file(format!("{id}-key.pem"))),
        ];
        flags.into_iter().flat_map(|(flag, value)| [flag.to_owned(), value]).collect()
    }

    /// Locks a server that has not started yet.
    fn lock(&self, agent: &mut Agent) {
        be_patient(agent);
        agent.flags.extend(self.tls(&agent.name));
        agent.flags.extend(["--config".to_owned(), self.file("agent.toml")]);
        agent.access = self.access("ops");
    }

    /// A locked cluster.
    fn cluster(&self, count: usize) -> Cluster {
        Cluster::start_placed(count, |_, agent| self.lock(agent))
    }
}

/// These tests are about who is let in, and not about who leads on a busy machine.
fn be_patient(agent: &mut Agent) {
    let flags = ["--raft-election-timeout", "2s", "--autopilot-last-contact-threshold", "5s"];
    agent.flags.extend(flags.map(str::to_owned));
}

/// Three servers that have tokens, and no certificates.
fn without_tls(keys: &Keys) -> Cluster {
    Cluster::start_placed(3, |_, agent| {
        be_patient(agent);
        agent.flags.extend(["--config".to_owned(), keys.file("agent.toml")]);
        agent.access.token = Some(keys.token("ops"));
    })
}

/// The command line as a person uses it who has this token.
fn command(keys: &Keys, agent: &Agent, token: &str) -> Command {
    let mut command = Command::new(binary());
    command.env("AUTOPILOT_HTTP_ADDR", &agent.http).env("AUTOPILOT_CACERT", keys.path("ca.pem"));
    command.env("AUTOPILOT_HTTP_TOKEN_FILE", keys.path(&format!("{token}.token")));
    command
}

/// All paths that a server answers, as its source names them.
fn paths() -> Vec<String> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../autopilot");
    let tables = [
        "agent/src/http/mod.rs",
        "operator/src/operator.rs",
        "node/src/backup/endpoints.rs",
        "node/src/disk/mod.rs",
        "node/src/membership/endpoints/mod.rs",
        "node/src/monitor/certificates.rs",
        "node/src/pilot/links.rs",
        "node/src/pilot/witnesses.rs",
        "node/src/server/endpoints.rs",
    ];
    let source = tables.map(|file| std::fs::read_to_string(root.join(file)).expect("it is there")).concat();
    // The first is only a prefix.
    let paths = source.split('"').filter(|it| *it != "/v1/agent/autopilot/hears/" && it.starts_with("/v1/"));
    let filled =
        |path: String| path.replace("{*key}", "secret").replace("{*what}", "create").replace(['{', '}'], "");
    paths.map(str::to_owned).map(filled).collect::<std::collections::BTreeSet<_>>().into_iter().collect()
}
