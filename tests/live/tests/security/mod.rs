//! Clusters secured with TLS and tokens, set up with the documented commands.

mod applications;
mod cluster_key;
mod consul_client;
mod defaults;
mod documented_setup;
mod invalid_settings;
mod limits;
mod migration;
mod openssl;
mod permissions;
mod reloads;
mod renewal;
mod secrets;
mod systemd;
mod unauthenticated;

use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;

use live_tests::agent::{binary, run};
use live_tests::http::Access;
use live_tests::{Agent, Cluster};
use tempfile::TempDir;

/// Certificates, tokens and the settings that name them.
struct Credentials(TempDir);

impl Credentials {
    /// Creates a CA, a certificate for each server, and the token `ops` with all permissions.
    fn new(servers: &[&str]) -> Self {
        let credentials = Self::without_certificates();
        credentials.cli(&[&["tls", "init"], servers].concat());
        credentials
    }

    fn without_certificates() -> Self {
        let credentials = Self(TempDir::new().expect("a temporary directory"));
        credentials.add_token(&["ops", "--write", "", "--operate"]);
        credentials
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn file(&self, name: &str) -> String {
        self.path(name).to_str().expect("a UTF-8 path").to_owned()
    }

    /// Runs the CLI in this directory, and returns its output.
    fn cli(&self, arguments: &[&str]) -> String {
        let output = run(Command::new(binary()).current_dir(self.0.path()).args(arguments));
        assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).expect("valid UTF-8")
    }

    /// Creates a token and adds it to the configuration file.
    fn add_token(&self, arguments: &[&str]) {
        let entry = self.cli(&[&["token", "new"], arguments].concat());
        self.append_config(&entry);
    }

    fn append_config(&self, text: &str) {
        let before = std::fs::read_to_string(self.path("agent.toml")).unwrap_or_default();
        std::fs::write(self.path("agent.toml"), format!("{before}{text}\n"))
            .expect("failed to write the file");
        // It may hold gossip keys.
        std::fs::set_permissions(self.path("agent.toml"), PermissionsExt::from_mode(0o600)).expect("a mode");
    }

    fn token(&self, name: &str) -> String {
        let text = std::fs::read_to_string(self.path(&format!("{name}.token"))).expect("a token file");
        text.trim().to_owned()
    }

    /// Returns the credentials of a client with this token.
    fn access(&self, token: &str) -> Access {
        Access { ca: Some(self.path("ca.pem")), token: Some(self.token(token)), headers: Vec::new() }
    }

    /// Returns the flags that enable TLS, without tokens.
    fn tls_flags(&self, id: &str) -> Vec<String> {
        let file = |name: String| self.file(&name);
        let flags = [
            ("--tls-ca", file("ca.pem".to_owned())),
            ("--tls-cert", file(format!("{id}.pem"))),
            ("--tls-key", file(format!("{id}-key.pem"))),
        ];
        flags.into_iter().flat_map(|(flag, value)| [flag.to_owned(), value]).collect()
    }

    /// Enables TLS and tokens on a server that has not started yet.
    fn secure(&self, agent: &mut Agent) {
        agent.flags.extend(self.tls_flags(&agent.name));
        agent.flags.extend(["--config".to_owned(), self.file("agent.toml")]);
        agent.access = self.access("ops");
    }

    /// Starts a secured cluster.
    fn start_cluster(&self, count: usize) -> Cluster {
        Cluster::start_with(count, |_, agent| self.secure(agent))
    }
}

/// Starts three servers with tokens but without TLS.
fn start_cluster_without_tls(credentials: &Credentials) -> Cluster {
    Cluster::start_with(3, |_, agent| {
        agent.flags.extend(["--config".to_owned(), credentials.file("agent.toml")]);
        agent.access.token = Some(credentials.token("ops"));
    })
}

/// Returns a CLI command that uses this token.
fn command(credentials: &Credentials, agent: &Agent, token: &str) -> Command {
    let mut command = Command::new(binary());
    command.env("AUTOPILOT_HTTP_ADDR", &agent.http).env("AUTOPILOT_CACERT", credentials.path("ca.pem"));
    command.env("AUTOPILOT_HTTP_TOKEN_FILE", credentials.path(&format!("{token}.token")));
    command
}
