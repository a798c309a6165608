//! Keeps the other users of a machine out of a data directory.

use std::fs::{self, Metadata, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

const OTHERS: u32 = 0o007;

/// The group keeps its access, through which Kubernetes grants a volume to a pod.
pub(super) fn exclude_others(directory: &Path) {
    let (Ok(metadata), Ok(identity)) = (directory.metadata(), directory.join("identity").metadata()) else {
        return;
    };
    // A server that does not own its directory may depend on the access of others, which a command run by root could remove.
    if metadata.uid() == identity.uid() && restrict(directory, &metadata) {
        return;
    }
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        if let Ok(file) = entry.metadata()
            && !file.is_symlink()
            && file.uid() == identity.uid()
            && !restrict(&entry.path(), &file)
        {
            tracing::warn!(path = ?entry.path(), "cannot remove the access of other users");
        }
    }
}

fn restrict(path: &Path, file: &Metadata) -> bool {
    file.mode() & OTHERS == 0
        || fs::set_permissions(path, Permissions::from_mode(file.mode() & !OTHERS)).is_ok()
}
