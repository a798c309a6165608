//! The name and version of the application that embeds a node. The name keeps its data, backups and cluster apart from
//! those of other applications.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;
use std::sync::OnceLock;

use crate::config::ConfigError;
use crate::system::files;
use crate::system::scripts::Scripts;

/// The file in the data directory that names the application. The agent has none.
pub(crate) const FILE: &str = "application";
const NAME_BYTES_MAX: usize = 32;

/// The name and version of the program that embeds a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Application {
    pub(crate) name: String,
    pub(crate) version: String,
    /// The highest format that this program supports.
    pub(crate) format: u32,
    /// The type of the state, if it is a [`TypedState`](crate::TypedState).
    pub(crate) state_type: Option<&'static str>,
    /// Whether that state is a [`Durable`](crate::Durable) one.
    pub(crate) is_durable: bool,
    pub(crate) migrations_id: Option<u32>,
    pub(crate) revision: u32,
    pub(crate) meter: Option<u32>,
    pub(crate) scripts: Scripts,
    /// Set for a database.
    pub(crate) command_budget: Option<u32>,
    /// Whether it can check that a command decodes.
    pub(crate) checks_commands: bool,
    /// Whether it can check that a snapshot decodes.
    pub(crate) checks_snapshots: bool,
    /// The build id: a checksum of the executable. Servers with equal ones decode alike. It is set at startup if the
    /// application checks commands, and is always odd from then on.
    pub(crate) build_id: u32,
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
            state_type: None,
            is_durable: false,
            migrations_id: None,
            revision: 0,
            meter: None,
            scripts: Scripts::default(),
            command_budget: None,
            checks_commands: false,
            checks_snapshots: false,
            build_id: 0,
            description: BTreeMap::new(),
        }
    }

    /// Returns the name that was given to the builder.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the version that the upgrade policies compare.
    #[must_use]
    pub fn version(&self) -> &str {
        &self.version
    }

    pub(crate) fn is_builtin_kv_store(&self) -> bool {
        self.name == Self::AGENT
    }

    pub(crate) const fn is_typed_in_memory(&self) -> bool {
        self.is_typed() && !self.is_durable
    }

    pub(crate) const fn is_typed(&self) -> bool {
        self.state_type.is_some()
    }

    /// Sets the build id. It is derived from the executable, because a program need not set a version. Blocks.
    pub(crate) fn init_build_id(&mut self) {
        let build_id = self.compute_build_id();
        if self.checks_commands {
            self.build_id = build_id;
        }
    }

    /// Returns [`Application::build_id`], even if it was not set at startup. Only that first call blocks.
    pub(crate) fn compute_build_id(&self) -> u32 {
        static EXECUTABLE: OnceLock<u32> = OnceLock::new();
        let executable =
            EXECUTABLE.get_or_init(|| checksum_of_executable().unwrap_or_else(|_| rand::random()));
        let identity = format!("{executable} {} {} {:?}", self.version, self.format, self.state_type);
        crc32fast::hash(identity.as_bytes()) | 1
    }

    /// Checks the name and version. The agent's reserved name is allowed only with `may_be_agent`.
    pub(crate) fn validate(&self, may_be_agent: bool) -> Result<(), ConfigError> {
        let name = &self.name;
        let allowed = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
        let message = if name.is_empty() || name.len() > NAME_BYTES_MAX || !name.chars().all(allowed) {
            format!(
                "the name {name:?} must be 1 to {NAME_BYTES_MAX} letters, digits, dots, hyphens or underscores"
            )
        } else if self.is_builtin_kv_store() && !may_be_agent {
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
        if self.is_builtin_kv_store() { datacenter.to_owned() } else { format!("{datacenter}/{}", self.name) }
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
        if self.is_builtin_kv_store() {
            return Ok(());
        }
        files::replace(&data_dir.join(FILE), format!("{}\n", self.name).as_bytes())
    }
}

/// Covers the file's size and prefix. Debug information, which is most of a large executable, comes last.
fn checksum_of_executable() -> io::Result<u32> {
    const BYTES_MAX: u64 = 32 << 20;
    // The link stays valid after an upgrade has replaced the file.
    let file = File::open("/proc/self/exe").or_else(|_| File::open(std::env::current_exe()?))?;
    let mut hasher = crc32fast::Hasher::new();
    let mut buffer = vec![0; 1 << 16];
    hasher.update(&file.metadata()?.len().to_le_bytes());
    let mut file = file.take(BYTES_MAX);
    loop {
        match file.read(&mut buffer)? {
            0 => return Ok(hasher.finalize()),
            count => hasher.update(&buffer[..count]),
        }
    }
}
