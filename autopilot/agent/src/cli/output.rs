//! Writes the files that a user names. A dash is standard output, and a regular file is replaced atomically.

use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD};

fn stdout() -> io::Result<File> {
    Ok(io::stdout().as_fd().try_clone_to_owned()?.into())
}

/// Returns whether `path` leads to standard output, so that messages must go elsewhere.
pub(crate) fn is_stdout(path: &Path) -> bool {
    let is_same = || {
        let named = path.metadata()?;
        let stdout = stdout()?.metadata()?;
        io::Result::Ok((named.dev(), named.ino()) == (stdout.dev(), stdout.ino()))
    };
    path == Path::new("-") || is_same().unwrap_or(false)
}

/// Returns whether `path` is written in place, and cannot be renamed or replaced.
pub(crate) fn is_stream(path: &Path) -> bool {
    raft_files::is_descriptor(path)
        || is_stdout(path)
        || path.metadata().is_ok_and(|file| file.file_type().is_fifo() || file.file_type().is_char_device())
}

fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn descriptor_path(file: &File) -> String {
    format!("/proc/self/fd/{}", file.as_raw_fd())
}

/// Creates a file that disappears if the process is killed. Not every file system can.
#[cfg(target_os = "linux")]
fn create_unnamed(directory: &Path, mode: u32) -> io::Result<File> {
    let flags = rustix::fs::OFlags::TMPFILE.bits().cast_signed();
    let file = File::options().write(true).custom_flags(flags).mode(mode).open(directory)?;
    fs::metadata(descriptor_path(&file)).map(|_| file)
}

#[cfg(not(target_os = "linux"))]
fn create_unnamed(_directory: &Path, _mode: u32) -> io::Result<File> {
    Err(io::ErrorKind::Unsupported.into())
}

/// A file that is being written. Without [`Output::finish`], a regular file keeps its previous contents.
#[derive(Debug)]
pub(crate) struct Output {
    pub(crate) file: File,
    /// The temporary name and the final one. A stream has neither.
    rename: Option<(PathBuf, PathBuf)>,
}

impl Output {
    /// Opens a stream, or creates a temporary file with these permissions.
    pub(crate) fn create(path: &Path, mode: u32) -> io::Result<Self> {
        if is_stream(path) {
            let file = if is_stdout(path) { stdout() } else { File::options().append(true).open(path) };
            return Ok(Self { file: file?, rename: None });
        }
        if path.metadata().is_ok_and(|existing| !existing.is_file()) {
            return Err(io::Error::other("it exists and is not a regular file"));
        }
        // Concurrent commands use separate temporary files; the last rename wins.
        let mut temporary = path.as_os_str().to_owned();
        temporary.push(format!(".unverified-{}", std::process::id()));
        let named = |_| File::options().write(true).create(true).truncate(true).mode(mode).open(&temporary);
        let file = create_unnamed(directory_of(path), mode).or_else(named)?;
        Ok(Self { file, rename: Some((temporary.into(), path.to_owned())) })
    }

    /// Makes the contents durable, and gives them their name.
    pub(crate) fn finish(self) -> io::Result<()> {
        if self.file.metadata()?.is_file() {
            self.file.sync_all()?;
        }
        let Some((temporary, path)) = &self.rename else { return Ok(()) };
        if self.file.metadata()?.nlink() == 0 {
            // A link cannot replace a file.
            let _ = fs::remove_file(temporary);
            rustix::fs::linkat(CWD, descriptor_path(&self.file), CWD, temporary, AtFlags::SYMLINK_FOLLOW)?;
        }
        fs::rename(temporary, path)?;
        File::open(directory_of(path))?.sync_all()
    }
}

impl Drop for Output {
    fn drop(&mut self) {
        if let Some((temporary, _)) = &self.rename {
            // Already gone if it was renamed.
            let _ = fs::remove_file(temporary);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::io::Write;

    use super::Output;

    #[test]
    fn unfinished_output_has_no_name_to_leave_behind() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("backup");
        fs::write(&path, "old").unwrap();
        let mut output = Output::create(&path, 0o600).unwrap();
        output.file.write_all(b"new").unwrap();
        let has_unnamed_files = std::path::Path::new("/proc/self/fd").exists();
        assert_eq!(fs::read_dir(&directory).unwrap().count(), if has_unnamed_files { 1 } else { 2 });
        assert_eq!(fs::read(&path).unwrap(), b"old");
        output.finish().unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"new");
    }
}
