//! Why a server did not start.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use raft::storage::StorageError;
use raft::transport::tls::TlsError;
use raft::{EntryId, recovery};
use thiserror::Error;

use super::cluster_name;
use crate::config::ConfigError;
use crate::maintenance::recovery::detach::{self, DetachError};
use crate::maintenance::recovery::peers_file::{FORCE_FILE, REFUSED_FILE};
use crate::network::address::bind_advice;
use crate::network::gossip::GossipError;
use crate::network::security::certificates::SettingError;

/// Why a server did not start. All resources are released, and no data was changed.
///
/// A `peers.json` in the data directory is renamed to `peers.json.refused`, so that a later start does not apply it. It
/// stays if the configuration is invalid, if the directory is in use or not this server's, or if a detach is requested.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum StartError {
    /// A setting is out of bounds.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The data directory cannot be used.
    #[error("data_dir {}: {cause}{}", .path.display(), advice(.cause))]
    DataDir {
        /// The configured `data_dir`.
        path: PathBuf,
        /// The cause. It is part of the message, so it is not also a source.
        cause: StorageError,
    },
    /// The operator's `peers.json` cannot be applied.
    #[error(
        "data_dir {}: {cause}. {} The file is now {REFUSED_FILE}, and the next start ignores it; to try again, rename it to peers.json",
        .path.display(),
        recovery_outcome(.cause)
    )]
    Recovery {
        /// The configured `data_dir`.
        path: PathBuf,
        /// The cause, which is part of the message.
        cause: recovery::RecoverError,
    },
    /// A TCP port cannot be opened.
    #[error(
        "cannot open the {what} port {address} (TCP): {cause}; {}", bind_advice(.cause, .key)
    )]
    Port {
        /// The port's purpose.
        what: &'static str,
        /// The name of the setting that holds the address.
        key: &'static str,
        /// The address that could not be bound.
        address: SocketAddr,
        /// The OS error, which is part of the message.
        cause: io::Error,
    },
    /// The TLS files for Raft are unusable.
    #[error("raft.tls: {0}")]
    Tls(TlsError),
    /// Gossip did not start.
    #[error(transparent)]
    Gossip(#[from] GossipError),
    /// The OS has no threads or file descriptors left.
    #[error("cannot start the server's threads: {0}; raise the limits of this process or machine")]
    Threads(io::Error),
    /// Raft did not start.
    #[error(transparent)]
    Raft(#[from] raft::StartError),
    /// The data directory belongs to another application.
    #[error("data_dir {}: it holds the data of the application {owner:?}, and this is {own:?}; nothing was changed, choose another data_dir", .path.display())]
    OtherApplication {
        /// The configured `data_dir`.
        path: PathBuf,
        /// The application that made it.
        owner: String,
        /// This application.
        own: String,
    },
    /// The application's state machine, or the file that names the application, cannot be opened.
    #[error("data_dir {}: cannot open the application's state: {cause}", .path.display())]
    State {
        /// The configured `data_dir`.
        path: PathBuf,
        /// The cause, which is part of the message.
        cause: io::Error,
    },
    /// The log or a snapshot is damaged, and the [repair](crate::Builder::repair_at_start) was not possible. A retry is
    /// safe.
    #[error("data_dir {}: {damage}; the server must not vote with this data, and {obstacle}", .path.display())]
    Damaged {
        /// The configured `data_dir`.
        path: PathBuf,
        /// What is damaged.
        damage: String,
        /// The reason why it was not repaired.
        obstacle: String,
    },
    /// `peers.json` would drop entries that a running server holds.
    #[error(
        "data_dir {}: peers.json would drop entries: this log ends at {own}, and {name} holds entries up to {theirs}; no data was \
         changed. The file is now {REFUSED_FILE}, and the next start ignores it. Start this server and run: autopilot operator raft \
         recover; or to drop them, rename the file to peers.json and create the file {}",
        .path.display(),
        .path.join(FORCE_FILE).display()
    )]
    SurvivorAhead {
        /// The configured `data_dir`.
        path: PathBuf,
        /// This server's last entry.
        own: EntryId,
        /// The other server's name.
        name: String,
        /// Its last entry.
        theirs: EntryId,
    },
    /// `peers.json` would recover a server whose side an operator has given up.
    #[error("data_dir {}: peers.json was not applied, and no data was changed: {}", .path.display(), raft::internals::repair::plan::CHOSEN_AGAINST)]
    ChosenAgainst {
        /// The configured `data_dir`.
        path: PathBuf,
    },
    /// `peers.json` would replace a cluster that works.
    #[error(
        "data_dir {}: peers.json would replace a cluster that has a quorum and the leader {leader}; no data was changed. The file \
         is now {REFUSED_FILE}, and the next start ignores it. To replace that cluster, stop it and rename the file to peers.json; \
         if this is a copy, run: autopilot operator raft detach",
        .path.display()
    )]
    #[non_exhaustive]
    QuorumExists {
        /// The configured `data_dir`.
        path: PathBuf,
        /// The leader's name.
        leader: String,
    },
    /// Both the server's `cluster_name` and its address have changed, so its data is taken for a copy.
    #[error(
        "data_dir {path}: this looks like a copy, because it last ran with {}, and now has {} and not a member's address; nothing \
         was changed. To make it a separate cluster, run `autopilot operator raft detach --data-dir {path}`. Only if this is the \
         original, and you are renaming its cluster, remove the file {}",
        describe_name(.stored.as_deref()),
        describe_name(.configured.as_deref()),
        .path.join(cluster_name::FILE).display()
    )]
    #[non_exhaustive]
    OtherClusterName {
        /// The configured `data_dir`.
        path: PathBuf,
        /// The name with which the data last ran.
        stored: Option<String>,
        /// The configured `cluster_name`.
        configured: Option<String>,
    },
    /// A [request to detach](crate::DetachRequest) the data was refused, or failed part of the way. It is kept, and the
    /// next start tries again.
    #[error("data_dir {}: cannot detach: {cause}{}", .path.display(), detach_advice(.cause, .path))]
    #[non_exhaustive]
    Detach {
        /// The configured `data_dir`.
        path: PathBuf,
        /// The cause, which is part of the message.
        cause: DetachError,
    },
}

fn describe_name(name: Option<&str>) -> String {
    name.map_or_else(|| "no cluster_name".to_owned(), |name| format!("the cluster_name {name:?}"))
}

fn recovery_outcome(error: &recovery::RecoverError) -> &'static str {
    match error {
        recovery::RecoverError::Storage(cause) if !cause.is_damage() => {
            "The recovery may have taken effect, and repeating it is safe."
        }
        _ => "The recovery has not taken effect.",
    }
}

/// Never suggests a withdrawal for what may be a copy, which would then start as a member of the original cluster.
fn detach_advice(error: &DetachError, data_dir: &Path) -> String {
    match error {
        DetachError::Member { .. } | DetachError::NoData => format!(
            "; nothing was changed. To withdraw the request, remove the file {}",
            data_dir.join(detach::FILE).display()
        ),
        _ => String::new(),
    }
}

pub(super) fn port_error(
    what: &'static str,
    key: &'static str,
    address: SocketAddr,
) -> impl FnOnce(io::Error) -> StartError {
    move |cause| StartError::Port { what, key, address, cause }
}

fn advice(error: &StorageError) -> &'static str {
    match error {
        StorageError::Locked { .. } => "; stop that process or choose another data_dir",
        StorageError::Foreign { .. } => "; choose a new data_dir",
        StorageError::Io { .. } => "; check the path and its permissions",
        _ => "",
    }
}

impl From<SettingError> for StartError {
    fn from(error: SettingError) -> Self {
        Self::Config(error.into())
    }
}
