//! Reads the files that `snapshot save` writes.

use std::fs::File;
use std::path::Path;

use autopilot_node::Application;
use autopilot_node::backup::Meta;
use autopilot_node::backup::unpack;

use crate::cli::outcome::CommandError;
use crate::cli::progress::{ByteCounter, CountingReader};
use crate::kv::backup::{Contents, Usage, count};

pub(super) fn open(path: &Path) -> Result<File, CommandError> {
    File::open(path).map_err(|error| CommandError::Input { what: path.display().to_string(), error })
}

/// Reads and verifies a whole snapshot, and counts its records. `group` maps a key to the prefix to count it under.
pub(super) fn read(
    path: &Path,
    file: File,
    transferred: &ByteCounter,
    group: impl Fn(&str) -> Option<String>,
) -> Result<(Meta, Contents), CommandError> {
    let result = unpack(CountingReader::new(file, transferred), |meta, state| {
        if meta.application() == Application::AGENT {
            return count(state, group);
        }
        // Only the owning application can decode its state. The checksums are still verified.
        let kinds = [("ApplicationState", Usage { count: 1, bytes: meta.size })].into();
        Ok(Contents { kinds, ..Contents::default() })
    });
    result.map_err(|error| CommandError::Snapshot { file: path.display().to_string(), error })
}
