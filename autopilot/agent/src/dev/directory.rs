//! The data directory of a local cluster, removed with the cluster.

use std::path::{Path, PathBuf};

/// Why the data directory is unusable. Nothing was created.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DirectoryError {
    /// An I/O operation failed.
    #[error("cannot use {} for the servers' data: {error}; choose another directory with --data-dir", path.display())]
    System { path: PathBuf, error: std::io::Error },
    /// The directory has contents, which must be neither mixed with the servers' data nor deleted.
    #[error("{} is not empty; choose a new directory with --data-dir", .0.display())]
    NotEmpty(PathBuf),
}

/// A directory that is removed when dropped, unless it is to be kept.
#[derive(Debug)]
pub(crate) struct Directory {
    path: PathBuf,
    keep: bool,
}

impl Directory {
    /// Creates the named directory, or a new one in the system's temporary directory.
    ///
    /// # Errors
    ///
    /// [`DirectoryError`] if it cannot be created or is not empty.
    pub(crate) fn create(requested: Option<&Path>, keep: bool) -> Result<Self, DirectoryError> {
        let path = match requested {
            Some(path) => path.to_owned(),
            None => std::env::temp_dir().join(format!("autopilot-dev-{:016x}", rand::random::<u64>())),
        };
        let failed = |error| DirectoryError::System { path: path.clone(), error };
        std::fs::create_dir_all(&path).map_err(failed)?;
        if std::fs::read_dir(&path).map_err(failed)?.next().is_some() {
            return Err(DirectoryError::NotEmpty(path));
        }
        // A server resolves a relative path against its own working directory, so make it absolute.
        let path = path.canonicalize().map_err(failed)?;
        Ok(Self { path, keep })
    }

    /// Returns the absolute path.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Disables removal on drop.
    pub(crate) fn keep(&mut self) {
        self.keep = true;
    }

    /// Whether removal on drop is disabled.
    pub(crate) fn is_kept(&self) -> bool {
        self.keep
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        if !self.keep
            && let Err(error) = std::fs::remove_dir_all(&self.path)
        {
            eprintln!("Warning: cannot remove {}: {error}", self.path.display());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_is_removed_on_drop_unless_kept() {
        let parent = tempfile::tempdir().expect("a directory");
        let path = parent.path().join("data");
        let directory = Directory::create(Some(&path), false).expect("create the directory");
        std::fs::write(directory.path().join("file"), "x").expect("write succeeds");
        drop(directory);
        assert!(!path.exists());
        drop(Directory::create(Some(&path), true).expect("create the directory"));
        assert!(path.exists());
    }

    #[test]
    fn non_empty_directory_is_rejected_untouched() {
        let parent = tempfile::tempdir().expect("a directory");
        std::fs::write(parent.path().join("precious"), "x").expect("write succeeds");
        let error = Directory::create(Some(parent.path()), false).expect_err("not empty");
        assert!(matches!(error, DirectoryError::NotEmpty(_)), "{error}");
        assert!(parent.path().join("precious").exists());
    }
}
