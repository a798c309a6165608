//! The file that marks a data directory, and names its server.

use std::io;
use std::path::Path;

use raft_types::ServerId;
use serde::{Deserialize, Serialize};

use super::StorageError;
use super::fs::{FileSystem, read_file, replace_file};

const MAGIC: &str = "raft data directory";
const FORMAT: u32 = 1;
const FILE: &str = "identity";
const IDENTITY_BYTES_MAX: u64 = 64 << 10;

/// The identity file, a JSON object. Unknown fields can only come from a newer format, which has a higher
/// `format` number.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Identity {
    magic: String,
    format: u32,
    /// The owning server, from its first start on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) server: Option<String>,
    /// The log has been created, so a missing log means corruption.
    #[serde(default)]
    pub(super) log: bool,
}

impl Default for Identity {
    fn default() -> Self {
        Self { magic: MAGIC.to_owned(), format: FORMAT, server: None, log: false }
    }
}

pub(super) fn read(fs: &dyn FileSystem, directory: &Path) -> Result<Option<Identity>, StorageError> {
    let path = &directory.join(FILE);
    let failed = |error| StorageError::io("read", path.display(), error);
    let foreign = |detail: String| StorageError::Foreign { path: path.display().to_string(), detail };
    match fs.file_len(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(failed(error)),
        Ok(length) if length > IDENTITY_BYTES_MAX => {
            return Err(foreign(format!("the identity file is too large ({length} bytes)")));
        }
        Ok(_) => {}
    }
    let bytes = read_file(fs, path).map_err(failed)?;
    let identity: Identity = serde_json::from_slice(&bytes)
        .map_err(|error| foreign(format!("cannot parse the identity file: {error}")))?;
    if identity.magic != MAGIC {
        return Err(foreign(format!("the identity file has the wrong magic {:?}", identity.magic)));
    }
    if identity.format != FORMAT {
        return Err(foreign(format!("format {}; this program supports format {FORMAT}", identity.format)));
    }
    Ok(Some(identity))
}

pub(super) fn write(fs: &dyn FileSystem, directory: &Path, identity: &Identity) -> Result<(), StorageError> {
    let path = directory.join(FILE);
    let failed = |error| StorageError::io("write", path.display(), error);
    let mut text = serde_json::to_string(identity).map_err(|error| failed(error.into()))?;
    text.push('\n');
    replace_file(fs, &path, text.as_bytes()).map_err(failed)
}

/// Gives a directory without an owner to this server, and refuses that of another.
pub(super) fn bind(fs: &dyn FileSystem, directory: &Path, id: &ServerId) -> Result<Identity, StorageError> {
    let mut identity = read(fs, directory)?.unwrap_or_default();
    match &identity.server {
        Some(owner) if owner == id.as_str() => {}
        Some(owner) => {
            return Err(StorageError::Foreign {
                path: directory.display().to_string(),
                detail: format!("it belongs to server {owner}, not to {id}"),
            });
        }
        None => {
            identity.server = Some(id.as_str().to_owned());
            write(fs, directory, &identity)?;
        }
    }
    Ok(identity)
}
