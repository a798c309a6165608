//! The names of the files in a backup archive, and the content of `meta.json`.

use raft::Suffrage;
use raft::core::SnapshotMeta;
use serde::{Deserialize, Serialize};

use super::lineage::Lineage;
use crate::config::application::Application;

pub(super) const META: &str = "meta.json";
pub(super) const STATE: &str = "state.bin";
pub(super) const SUMS: &str = "SHA256SUMS";

/// The product in `meta.json`. Every application but the agent appends a slash and its name.
const PRODUCT: &str = "autopilot";

/// An archive's metadata. The keys up to `Size` are those of hashicorp/raft, as in Consul's archives.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Meta {
    /// The version of the archive's layout.
    pub version: u64,
    /// A unique name.
    #[serde(rename = "ID")]
    pub id: String,
    /// The index of the last entry that the state includes.
    pub index: u64,
    /// The term of that entry.
    pub term: u64,
    /// The members at that time. A restore keeps the current ones.
    #[serde(default)]
    pub(super) configuration: Members,
    #[serde(default)]
    pub(super) configuration_index: u64,
    /// The size of the state in bytes.
    pub size: u64,
    /// The product that made the archive; empty for other programs.
    #[serde(default)]
    pub(super) product: String,
    /// The version of the program that made it.
    #[serde(default)]
    pub(super) program_version: String,
    /// Whether the application has decoded the state.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) decoded: bool,
    /// Set in scheduled backups, for their retention.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) lineage: Option<Lineage>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct Members {
    servers: Vec<Member>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Member {
    suffrage: u8,
    #[serde(rename = "ID")]
    id: String,
    address: String,
}

impl Meta {
    /// Returns the name of the application that made the archive; empty for another product's.
    #[must_use]
    pub fn application(&self) -> &str {
        match self.product.strip_prefix(PRODUCT) {
            Some("") => Application::AGENT,
            rest => rest.and_then(|rest| rest.strip_prefix('/')).unwrap_or_default(),
        }
    }

    /// Returns whether the application that made the archive has decoded its state. The agent leaves that to the
    /// client.
    #[must_use]
    pub const fn is_decoded(&self) -> bool {
        self.decoded
    }

    /// Describes a snapshot that is archived now.
    pub(super) fn new(snapshot: &SnapshotMeta, application: &Application, unix_ms: u64) -> Self {
        let (index, term) = (snapshot.last.index.0, snapshot.last.term.0);
        let servers = snapshot.configuration.servers().iter().map(|server| Member {
            suffrage: u8::from(server.suffrage == Suffrage::Nonvoter),
            id: server.id.to_string(),
            address: server.address.to_string(),
        });
        Self {
            version: 1,
            id: format!("{term}-{index}-{unix_ms}"),
            index,
            term,
            configuration: Members { servers: servers.collect() },
            configuration_index: snapshot.configuration_index.0,
            size: snapshot.size,
            product: if application.is_builtin_kv_store() {
                PRODUCT.to_owned()
            } else {
                format!("{PRODUCT}/{}", application.name)
            },
            program_version: application.version.clone(),
            decoded: application.checks_snapshots,
            lineage: None,
        }
    }
}
