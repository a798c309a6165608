//! Reads the files that `snapshot save` writes.

use std::fs::File;
use std::path::Path;

use autopilot_node::Application;
use autopilot_node::backup::Meta;
use autopilot_node::backup::unpack;

use super::watched::{Moved, Moving};
use crate::cli::outcome::VerbError;
use crate::kv::archived::{Contents, Share, count};

pub(super) fn open(path: &Path) -> Result<File, VerbError> {
    File::open(path).map_err(|error| VerbError::Input { what: path.display().to_string(), error })
}

/// Reads and verifies a whole snapshot.
pub(super) fn read(
    path: &Path,
    file: File,
    moved: &Moved,
    group: impl Fn(&str) -> Option<String>,
) -> Result<(Meta, Contents), VerbError> {
    let read = unpack(Moving::new(file, moved), |meta, state| {
        if meta.application() == Application::AGENT {
            return count(state, group);
        }
        // Only the owning application can decode its state. The checksums are still verified.
        let kinds = [("ApplicationState", Share { count: 1, bytes: meta.size })].into();
        Ok(Contents { kinds, ..Contents::default() })
    });
    read.map_err(|error| VerbError::Snapshot { file: path.display().to_string(), error })
}
