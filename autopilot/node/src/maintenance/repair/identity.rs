//! Keeps a copy of the identity files, because they have no checksum. These small files name the server and the
//! application that a data directory belongs to. All calls block.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::Path;

use raft::ClusterId;
use serde::{Deserialize, Serialize};

use crate::config::application;
use crate::system::disk::evidence;
use crate::system::files;

const FILE: &str = "identity-copy";
const RAFT_IDENTITY: &str = "identity";

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct IdentityCopy {
    /// The content of each file, by name.
    files: BTreeMap<String, String>,
    /// The id of this server's cluster. It keeps a damaged server from joining a different cluster.
    pub(crate) cluster: Option<ClusterId>,
}

impl IdentityCopy {
    /// Reads the files of a server that has started. They never change afterwards.
    pub(crate) fn take(data_dir: &Path) -> Self {
        let read = |name: &str| Some((name.to_owned(), fs::read_to_string(data_dir.join(name)).ok()?));
        Self {
            files: [RAFT_IDENTITY, application::FILE].into_iter().filter_map(read).collect(),
            cluster: None,
        }
    }

    pub(crate) fn load(data_dir: &Path) -> Option<Self> {
        files::read_record(&data_dir.join(FILE))
    }

    /// Writes the copy, unless it is on disk already.
    pub(super) fn save(&self, data_dir: &Path) -> io::Result<()> {
        let path = data_dir.join(FILE);
        let text = files::encode_record(self);
        if fs::read(&path).is_ok_and(|stored| stored == text.as_bytes()) {
            Ok(())
        } else {
            files::replace(&path, text.as_bytes())
        }
    }

    /// Rewrites the files that are missing or differ from this copy, and describes each repair. A file with a higher
    /// format version is left alone, since a later release may have written it, unless this server `is_running`, which
    /// rules that out.
    pub(crate) fn restore(&self, data_dir: &Path, is_running: bool) -> io::Result<Vec<String>> {
        let format =
            |bytes: &[u8]| serde_json::from_slice::<serde_json::Value>(bytes).ok()?["format"].as_u64();
        let mut repairs = Vec::new();
        for (name, text) in &self.files {
            let path = data_dir.join(name);
            let actual = match fs::read(&path) {
                Ok(actual) if actual != text.as_bytes() => actual,
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    files::replace(&path, text.as_bytes())?;
                    repairs.push(format!("{} was missing, and is restored from a copy", path.display()));
                    continue;
                }
                _ => continue,
            };
            if !is_running && format(&actual) > format(text.as_bytes()) {
                continue;
            }
            let saved_path = path.with_extension(evidence::damaged_suffix());
            fs::write(&saved_path, actual)?;
            files::replace(&path, text.as_bytes())?;
            evidence::prune(data_dir);
            repairs.push(format!(
                "{} was damaged, and is restored from a copy; the old file is {}",
                path.display(),
                saved_path.display()
            ));
        }
        Ok(repairs)
    }
}
