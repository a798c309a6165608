//! Refuses a secret that other users can read.

use std::io::{self, ErrorKind};
use std::path::Path;

#[cfg(unix)]
use crate::streams::{is_descriptor, is_pipe, is_stream};

/// Fails if all users of the machine can access a file that holds a secret.
///
/// # Errors
/// [`ErrorKind::PermissionDenied`], with the remedy. A file that is missing passes, because reading it gives the better error.
pub fn check_private(path: &Path) -> io::Result<()> {
    if !is_world_accessible(path) {
        return Ok(());
    }
    let text = format!(
        "{0} is accessible to other users; make the server's user its owner, and restrict it with: chmod 600 {0}",
        path.display()
    );
    Err(io::Error::new(ErrorKind::PermissionDenied, text))
}

#[cfg(unix)]
fn is_world_accessible(path: &Path) -> bool {
    let Ok(file) = path.metadata() else { return false };
    // The mode of a directory, a device or an inherited stream says nothing about who can read the secret.
    if (!file.is_file() && !is_pipe(path)) || (is_descriptor(path) && is_stream(path)) {
        return false;
    }
    match std::os::unix::fs::MetadataExt::mode(&file) & 0o007 {
        0 => false,
        0o004 => !is_mounted_secret(path),
        _ => true,
    }
}

#[cfg(not(unix))]
const fn is_world_accessible(_: &Path) -> bool {
    false
}

/// Returns whether the file is in a Kubernetes Secret volume, which only its pod can see and whose files have mode 0644
/// by default. The kubelet keeps them in a directory that the link `..data` points to.
#[cfg(unix)]
fn is_mounted_secret(path: &Path) -> bool {
    let Ok(file) = path.canonicalize() else { return false };
    file.ancestors().skip(1).any(|directory| {
        let link = directory.with_file_name("..data");
        link.is_symlink() && link.canonicalize().is_ok_and(|target| target == directory)
    })
}
