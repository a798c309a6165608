//! The identity of an application, which keeps its data, backups and cluster apart from those of others.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Write};
use std::path::Path;

use crate::config::ConfigError;

/// The file in the data directory that names the application. The agent has none.
const FILE: &str = "application";
const NAME_BYTES_MAX: usize = 32;

/// The name and version of the program that embeds a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Application {
    pub(crate) name: String,
    pub(crate) version: String,
    /// The highest format of commands and snapshots that this program can read.
    pub(crate) format: u32,
    /// Additional keys of `Config` in `/v1/agent/self`.
    pub(crate) description: BTreeMap<&'static str, serde_json::Value>,
}

impl Application {
    /// The name of the `autopilot` binary's key-value store.
    pub const AGENT: &str = "autopilot";

    pub(crate) fn new(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            format: 0,
            description: BTreeMap::new(),
        }
    }

    /// Returns the name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the version.
    #[must_use]
    pub fn version(&self) -> &str {
        &self.version
    }

    pub(crate) fn is_agent(&self) -> bool {
        self.name == Self::AGENT
    }

    pub(crate) fn validate(&self, may_be_agent: bool) -> Result<(), ConfigError> {
        let name = &self.name;
        let allowed = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
        let message = if name.is_empty() || name.len() > NAME_BYTES_MAX || !name.chars().all(allowed) {
            format!(
                "the name {name:?} must be 1 to {NAME_BYTES_MAX} letters, digits, dots, hyphens or underscores"
            )
        } else if self.is_agent() && !may_be_agent {
            format!("the name {name:?} is reserved for the agent; choose another")
        } else if self.version.is_empty()
            || self.version.len() > 64
            || self.version.contains(char::is_control)
        {
            format!("the version {:?} must be 1 to 64 bytes without control characters", self.version)
        } else {
            return Ok(());
        };
        Err(ConfigError::Value { key: "application", message })
    }

    /// Returns the datacenter as gossip carries it. Servers with different ones ignore each other.
    pub(crate) fn gossip_datacenter(&self, datacenter: &str) -> String {
        if self.is_agent() { datacenter.to_owned() } else { format!("{datacenter}/{}", self.name) }
    }

    /// Returns the application that owns a data directory. `used` says whether a server has run there.
    pub(crate) fn owner(data_dir: &Path, used: bool) -> io::Result<Option<String>> {
        match std::fs::read_to_string(data_dir.join(FILE)) {
            Ok(name) => Ok(Some(name.trim().to_owned())),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(used.then(|| Self::AGENT.to_owned())),
            Err(error) => Err(error),
        }
    }

    /// Durably marks a new data directory as this application's.
    pub(crate) fn claim(&self, data_dir: &Path) -> io::Result<()> {
        if self.is_agent() {
            return Ok(());
        }
        let temporary = data_dir.join(FILE).with_extension("new");
        let mut file = File::create(&temporary)?;
        writeln!(file, "{}", self.name)?;
        file.sync_all()?;
        std::fs::rename(temporary, data_dir.join(FILE))?;
        File::open(data_dir)?.sync_all()
    }
}
