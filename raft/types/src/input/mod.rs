//! Reads the files that a user names. Shared by this project's crates; not part of the API.
//!
//! Every file argument and setting goes through here, so that the same rules hold for all: a dash is standard input, the
//! size is limited, and a file in another format is named as such. Errors never quote the contents. All calls block.
//!
//! A certificate and its key may share one stream. A reload reads a named pipe again if a writer is waiting, and keeps its
//! earlier contents if none is. Without permission to write to the pipe, it waits for a writer. A value for `kv put` is
//! never converted, and a token or password in base64 cannot be recognized.

pub mod format;
pub mod pem;

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

/// What a file should hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Settings, in TOML, JSON or lines.
    Settings,
    /// Certificates and private keys.
    Pem,
    /// A token, a password or gossip keys.
    Secret,
    /// The value of a key.
    Value,
    /// An autopilot plan.
    Plan,
    /// The output of `kv export`.
    Export,
}

impl Kind {
    /// The size limit, which is far above any real file.
    #[must_use]
    pub const fn bytes_max(self) -> u64 {
        match self {
            Self::Settings | Self::Secret => 1 << 20,
            Self::Pem | Self::Value | Self::Plan => 16 << 20,
            Self::Export => 2 << 30,
        }
    }
}

/// An inherited stream or a named pipe. The inode tells apart the pipes that reuse a descriptor.
type StreamId = (PathBuf, u64);

/// The contents of a stream, and what they were read as.
type Contents = (Kind, Vec<u8>);

/// The streams that have been read. A reload that finds one empty gets its earlier contents.
static CONSUMED: Mutex<Vec<(StreamId, Option<Contents>)>> = Mutex::new(Vec::new());

/// Returns whether `path` is standard input, a pipe or a device, which cannot be polled for changes or rewound.
#[must_use]
pub fn is_stream(path: &Path) -> bool {
    path == Path::new("-") || path.metadata().is_ok_and(|file| !file.is_file() && !file.is_dir())
}

/// Returns whether `path` names a file descriptor of this process.
#[must_use]
pub fn is_descriptor(path: &Path) -> bool {
    let names = ["/dev/stdin", "/dev/stdout", "/dev/stderr", "/dev/fd", "/proc/self/fd"];
    path == Path::new("-") || names.iter().any(|name| path.starts_with(name))
}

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

fn is_stdin(path: &Path) -> bool {
    ["-", "/dev/stdin", "/dev/fd/0"].iter().any(|name| path == Path::new(name)) && is_stream(path)
}

#[cfg(unix)]
fn is_pipe(path: &Path) -> bool {
    path.metadata().is_ok_and(|file| std::os::unix::fs::FileTypeExt::is_fifo(&file.file_type()))
}

/// Opens a named pipe without waiting for a writer. It is empty if there is none.
fn reopen(path: &Path) -> io::Result<File> {
    let _writer = File::options().read(true).write(true).open(path);
    File::open(path)
}

fn stream_id(path: &Path) -> Option<StreamId> {
    if is_stdin(path) {
        return Some(("-".into(), 0));
    }
    #[cfg(unix)]
    if is_stream(path) && (is_descriptor(path) || is_pipe(path)) {
        return Some((path.to_owned(), std::os::unix::fs::MetadataExt::ino(&path.metadata().ok()?)));
    }
    None
}

fn source(path: &Path) -> io::Result<Box<dyn Read + Send>> {
    if is_stdin(path) {
        // Opening `/dev/stdin` fails if it is a socket, or another user's pipe.
        Ok(Box::new(io::stdin()))
    } else if path.is_dir() {
        Err(io::Error::new(ErrorKind::IsADirectory, "it is a directory; name a file"))
    } else {
        Ok(Box::new(File::open(path)?))
    }
}

fn already_read() -> io::Error {
    io::Error::other("another argument has already read this stream; give one of them as a file")
}

/// Opens a file of any size, for a caller that processes it as a stream.
///
/// # Errors
/// The file cannot be opened, or is a stream that has been read before.
pub fn open(path: &Path) -> io::Result<Box<dyn Read + Send>> {
    if let Some(id) = stream_id(path).filter(|_| is_descriptor(path)) {
        let mut consumed = CONSUMED.lock().unwrap_or_else(PoisonError::into_inner);
        if consumed.iter().any(|(other, _)| *other == id) {
            return Err(already_read());
        }
        consumed.push((id, None));
    }
    source(path)
}

/// Reads a whole file.
///
/// # Errors
/// As [`open`], and [`ErrorKind::FileTooLarge`].
pub fn read(path: &Path, kind: Kind) -> io::Result<Vec<u8>> {
    let is_reloaded = matches!(kind, Kind::Settings | Kind::Pem | Kind::Secret);
    let Some(id) = stream_id(path).filter(|_| is_reloaded) else {
        return read_limited(open(path)?, path, kind);
    };
    let mut consumed = CONSUMED.lock().unwrap_or_else(PoisonError::into_inner);
    match consumed.iter_mut().find(|(other, _)| *other == id) {
        Some((_, Some((first, bytes)))) if *first == kind => {
            if !is_descriptor(path) {
                let update = read_limited(reopen(path)?, path, kind)?;
                if !update.is_empty() {
                    *bytes = update;
                }
            }
            Ok(bytes.clone())
        }
        Some(_) => Err(already_read()),
        None => {
            let bytes = read_limited(source(path)?, path, kind);
            if bytes.is_ok() || is_descriptor(path) {
                consumed.push((id, bytes.as_ref().ok().map(|bytes| (kind, bytes.clone()))));
            }
            bytes
        }
    }
}

fn read_limited(source: impl Read, path: &Path, kind: Kind) -> io::Result<Vec<u8>> {
    read_checked(source, path, kind, |_| Ok(()))
}

fn read_checked(mut source: impl Read, path: &Path, kind: Kind, check: Check) -> io::Result<Vec<u8>> {
    let limit = kind.bytes_max();
    if is_stream(path) || path.metadata()?.len() <= limit {
        let (mut bytes, mut step) = (Vec::new(), format::HEAD_BYTES);
        // A terminal reports the end of its input only once.
        while source.by_ref().take(step).read_to_end(&mut bytes)? as u64 == step
            && bytes.len() as u64 <= limit
        {
            check(&bytes)?;
            step = (bytes.len() as u64).min(limit + 1 - bytes.len() as u64);
        }
        if bytes.len() as u64 <= limit {
            return Ok(bytes);
        }
    }
    let text = format!("it is larger than {} MiB; check that it is the right file", limit >> 20);
    Err(io::Error::new(ErrorKind::FileTooLarge, text))
}

/// Reads a whole text file, in UTF-8 or UTF-16.
///
/// # Errors
/// As [`read`], and [`ErrorKind::InvalidData`] for another format.
pub fn read_text(path: &Path, kind: Kind) -> io::Result<String> {
    into_text(read(path, kind)?, kind)
}

/// Fails if no valid file begins with these bytes.
pub type Check = fn(&[u8]) -> io::Result<()>;

/// Like [`read_text`], for a file that may exceed the memory. It checks what it has read whenever that has doubled.
///
/// # Errors
/// As [`read_text`], and those of `check`.
pub fn read_checked_text(path: &Path, kind: Kind, check: Check) -> io::Result<String> {
    into_text(read_checked(open(path)?, path, kind, check)?, kind)
}

fn into_text(bytes: Vec<u8>, kind: Kind) -> io::Result<String> {
    format::reject_binary(&bytes)?;
    let text = format::decode(bytes)?;
    // A secret may look like anything.
    match (kind != Kind::Secret).then(|| format::describe_text(text.as_bytes())).flatten() {
        Some(description) => Err(io::Error::new(ErrorKind::InvalidData, description)),
        None => Ok(text),
    }
}

#[cfg(all(test, unix))]
mod tests {
    use std::{fs, process, thread};

    use super::{Kind, read};

    #[test]
    fn named_pipe_keeps_its_contents_until_it_has_a_new_writer() {
        let path = std::env::temp_dir().join(format!("autopilot-pipe-{}", process::id()));
        assert!(process::Command::new("mkfifo").arg(&path).status().unwrap().success());
        thread::scope(|scope| {
            scope.spawn(|| fs::write(&path, "one").unwrap());
            assert_eq!(read(&path, Kind::Secret).unwrap(), b"one");
        });
        assert_eq!(read(&path, Kind::Secret).unwrap(), b"one");
        let _keeps_the_write = super::reopen(&path).unwrap();
        fs::write(&path, "two").unwrap();
        assert_eq!(read(&path, Kind::Secret).unwrap(), b"two");
        fs::remove_file(path).unwrap();
    }
}
