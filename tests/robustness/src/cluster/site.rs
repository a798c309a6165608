//! What an operator installs for a cluster: programs, certificates, tokens and configuration files.

use std::fmt::Write;
use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::process::Command;

use live_tests::faults::disk::Disk;
use live_tests::faults::network::Network;
use live_tests::faults::run_tool;
use live_tests::http::Access;
use serde_json::json;

use super::server::{Server, grant, unprivileged};
use crate::journal::Seconds;
use crate::plan::{BackupVolume, Policy, Program, Release, Shape};

pub(crate) const BACKUP_INTERVAL: Seconds = 5.0;
pub(crate) const ZONES: usize = 3;
/// The largest cluster, and one added server.
pub(crate) const SERVERS_MAX: usize = 10;
/// The number of replacements before an address is used again.
pub(super) const UNUSED_HOSTS: usize = 5;
/// The index under which clients and commands reach the [`Spare`].
pub(crate) const SPARE: usize = SERVERS_MAX;

/// A machine outside the cluster, which runs a copy of a disk or restores a backup.
pub(super) struct Spare {
    pub(super) server: Server,
    /// The name of the server whose configuration it has.
    pub(super) original: String,
    pub(super) flags: Vec<String>,
    pub(super) runs: bool,
    /// Whether it and the cluster's servers reach each other.
    pub(super) is_connected: bool,
}

pub(crate) struct Site {
    /// A tmpfs that only this run sees.
    pub(crate) root: PathBuf,
    pub(crate) network: Network,
    pub(crate) backup_volume: Option<Disk>,
    pub(super) access: Access,
    shape: Shape,
    /// The part of the configuration file that all servers share.
    security: String,
}

impl Site {
    pub(super) fn install(shape: &Shape, programs: &Path) -> io::Result<Self> {
        let root = std::env::temp_dir().join("robustness");
        let programs = File::open(programs)?;
        fs::create_dir_all(&root)?;
        run_tool(Command::new("mount").args(["-t", "tmpfs", "-o", "mode=777", "tmpfs"]).arg(&root))?;
        // The servers' user may be unable to enter the directories above the programs.
        fs::create_dir(root.join("bin"))?;
        let source = format!("/proc/{}/fd/{}", std::process::id(), programs.as_raw_fd());
        run_tool(Command::new("mount").args(["--no-canonicalize", "--bind", &source]).arg(root.join("bin")))?;
        let mut site = Self {
            // One more host for an added server, and one for the spare.
            network: Network::create(shape.servers() + 2 + UNUSED_HOSTS)?,
            backup_volume: None,
            access: Access::default(),
            shape: shape.clone(),
            security: String::new(),
            root,
        };
        if let Some((BackupVolume::Shared, retained)) = shape.backups {
            let bytes = (u64::from(retained) + 5) * (shape.state_mb + 10) * 1_000_000;
            grant(site.backup_volume.insert(Disk::mount(&site.root.join("backups"), bytes)?).path());
        }
        site.secure()?;
        Ok(site)
    }

    fn secure(&mut self) -> io::Result<()> {
        if self.shape.tokens {
            self.security += &self.cli(&["token", "new", "operator", "--write", "", "--operate"])?;
            self.access.token = Some(fs::read_to_string(self.root.join("operator.token"))?.trim().to_owned());
        }
        if self.shape.tls {
            self.security += &format!("[gossip]\nkeys = [{:?}]\n", self.cli(&["keygen"])?.trim());
            self.access.ca = Some(self.root.join("ca.pem"));
        } else if self.shape.tokens {
            self.security += &self.cli(&["token", "new", "servers", "--servers"])?;
            grant(&self.root.join("servers.token"));
        }
        Ok(())
    }

    fn cli(&self, arguments: &[&str]) -> io::Result<String> {
        run_tool(Command::new(self.root.join("bin/autopilot")).args(arguments).current_dir(&self.root))
    }

    /// Sets up a new machine at the address of `host`.
    pub(super) fn provision(&self, host: usize, name: String, logs: &Path) -> io::Result<Server> {
        if self.shape.tls {
            self.cli(&["tls", "init", &format!("{name}={}", Network::address(host))])?;
            for file in ["ca.pem", &format!("{name}.pem"), &format!("{name}-key.pem")] {
                grant(&self.root.join(file));
            }
        }
        self.create_server(name, logs)
    }

    pub(super) const fn spare_host(&self) -> usize {
        self.shape.servers() + 1 + UNUSED_HOSTS
    }

    /// Sets up the spare with the credentials of the server `original`. It takes no scheduled backups.
    pub(super) fn provision_spare(&self, name: String, original: &str, logs: &Path) -> io::Result<Server> {
        let server = self.create_server(name, logs)?;
        server.configure(&self.security)?;
        if self.shape.tls {
            for file in ["ca.pem", "ca-key.pem"] {
                fs::copy(self.root.join(file), server.control.join(file))?;
            }
            let subject = format!("{original}={}", Network::address(self.spare_host()));
            self.cli(&["tls", "init", "--dir", &server.control.to_string_lossy(), &subject])?;
            grant(&server.control);
        }
        Ok(server)
    }

    fn create_server(&self, name: String, logs: &Path) -> io::Result<Server> {
        // The size in docs/operations/sizing.md. The small keys add up to 2 MB.
        let per_mb = if self.shape.program == Program::Typed { 7_250_000 } else { 4_250_000 };
        Server::create(&self.root, logs, name, (self.shape.state_mb + 2) * per_mb + 600_000_000)
    }

    /// Returns the file to which the backup command adds the path of each backup that it delivers.
    pub(crate) fn receipts(&self) -> PathBuf {
        self.root.join("delivered")
    }

    /// Returns a server's configuration file. `upload` precedes the delivery of a backup.
    pub(super) fn configuration(&self, server: &Server, upload: &str) -> String {
        let mut text = self.security.clone();
        if let Some((_, retained)) = self.shape.backups {
            let dir = self.backup_volume.as_ref().unwrap_or(&server.disk).path().join("backups");
            let command = format!("{upload} && echo \"$1\" >> '{}'", self.receipts().display());
            let _ = writeln!(text, "[backup]\ninterval = \"{BACKUP_INTERVAL}s\"\nretain = {retained}");
            let _ = writeln!(text, "dir = {dir:?}\ncommand = {command:?}");
        }
        text
    }

    fn base_command(&self, host: usize, name: &str, server: &Server) -> Command {
        let mut command = unprivileged(&self.network.namespace(host));
        match (self.shape.program, server.release) {
            (Program::Agent, Release::Current) => command.args(["bin/autopilot", "agent"]),
            (Program::Agent, Release::Previous) => command.args(["bin/previous", "agent"]),
            (Program::Typed, _) => command.arg("bin/application"),
            (Program::Durable, _) => command.arg("bin/application").env("DATABASE", "redb"),
            (Program::Sqlite, _) => command.arg("bin/application").env("DATABASE", "sqlite"),
            (Program::Library, _) => command.args(["bin/library", "serve"]),
        };
        // A variable, because the previous release has no such flag.
        command.current_dir(&self.root).env("AUTOPILOT_AGENT_INSECURE", "true");
        command.args(["--node-name", name, "--bind", &Network::address(host).to_string()]);
        command.arg("--data-dir").arg(server.data());
        command
    }

    pub(super) fn spare_command(&self, spare: &Spare) -> Command {
        let Spare { server, original, flags, .. } = spare;
        let mut command = self.base_command(self.spare_host(), original, server);
        command.arg("--config").arg(server.control.join("agent.toml")).args(flags);
        self.add_tls_flags(&mut command, original, &server.control);
        command
    }

    pub(super) fn server_command(
        &self,
        index: usize,
        host: usize,
        join_flags: &[String],
        server: &Server,
    ) -> Command {
        let shape = &self.shape;
        let name = &server.name;
        let mut command = self.base_command(host, name, server);
        command.args(join_flags);
        command.args(server.bootstraps.then(|| format!("--bootstrap-expect={}", shape.voters)));
        if shape.program == Program::Library {
            self.add_library_flags(&mut command);
        } else {
            self.add_node_flags(&mut command, index, server);
        }
        command.args(shape.flags.get(name).into_iter().flatten());
        command
    }

    fn add_library_flags(&self, command: &mut Command) {
        let shape = &self.shape;
        let policies = match shape.policy {
            Policy::AllVote | Policy::ReadReplicas => json!({}),
            Policy::TargetVoters => json!({"target": shape.voters}),
            Policy::Spread => json!({"target": shape.voters, "spread": {"levels": ["zone"]}}),
            Policy::RedundancyZones => json!({"zones": {"tag": "zone"}}),
        };
        command.args([format!("--policies={policies}"), format!("--min-quorum={}", shape.min_quorum)]);
        command.args(shape.zones.then(|| format!("--zones={ZONES}")));
    }

    fn add_node_flags(&self, command: &mut Command, index: usize, server: &Server) {
        let shape = &self.shape;
        let name = &server.name;
        command.arg("--config").arg(server.control.join("agent.toml"));
        command.args(shape.shutdown_wait.then(|| format!("--shutdown-wait={}s", shape.shutdown_wait_s())));
        command.args(shape.zones.then(|| format!("--zone=zone-{}", index % ZONES + 1)));
        command.args(
            (shape.policy == Policy::ReadReplicas && index >= shape.voters).then_some("--read-replica"),
        );
        command.args(
            (shape.mixed_timeouts && index.is_multiple_of(2)).then_some("--raft-election-timeout=1200ms"),
        );
        command.args(shape.mixed_timeouts.then_some("--raft-lease-reads=true"));
        self.add_tls_flags(command, name, &self.root);
    }

    fn add_tls_flags(&self, command: &mut Command, name: &str, dir: &Path) {
        if self.shape.tls {
            let dir = dir.display();
            command.args(["--node-id", name, "--tls-ca=ca.pem"]);
            command.args([format!("--tls-cert={dir}/{name}.pem"), format!("--tls-key={dir}/{name}-key.pem")]);
        }
    }

    /// Returns a shell in which `autopilot` talks to the server on this host.
    pub(crate) fn shell(&self, host: usize, script: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", script]).current_dir(&self.root);
        command.env(
            "PATH",
            format!("{}/bin:{}", self.root.display(), std::env::var("PATH").unwrap_or_default()),
        );
        command.env("AUTOPILOT_HTTP_ADDR", Network::address(host).to_string());
        command.envs(self.access.ca.iter().map(|ca| ("AUTOPILOT_CACERT", ca)));
        command.envs(self.access.token.iter().map(|token| ("AUTOPILOT_HTTP_TOKEN", token)));
        command
    }
}
