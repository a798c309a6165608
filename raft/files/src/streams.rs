//! Standard input, pipes and devices, which can be read only once.
//!
//! A certificate and its key may share one stream. A reload reads a named pipe again if a writer is waiting, and keeps its
//! earlier contents if none is. Without permission to write to the pipe, it waits for a writer.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

/// An inherited stream or a named pipe. The inode tells apart the pipes that reuse a descriptor.
type StreamId = (PathBuf, u64);

/// The kind of file as which a stream was read, and its contents.
type Contents = (u8, Vec<u8>);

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

fn is_stdin(path: &Path) -> bool {
    ["-", "/dev/stdin", "/dev/fd/0"].iter().any(|name| path == Path::new(name)) && is_stream(path)
}

#[cfg(unix)]
pub(crate) fn is_pipe(path: &Path) -> bool {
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

/// Like `read_all` on [`open`], but a stream can be read again as the same kind of file.
pub(crate) fn read_or_recall(
    path: &Path,
    kind: u8,
    read_all: impl Fn(Box<dyn Read + Send>) -> io::Result<Vec<u8>>,
) -> io::Result<Vec<u8>> {
    let Some(id) = stream_id(path) else { return read_all(source(path)?) };
    let mut consumed = CONSUMED.lock().unwrap_or_else(PoisonError::into_inner);
    match consumed.iter_mut().find(|(other, _)| *other == id) {
        Some((_, Some((first, bytes)))) if *first == kind => {
            if !is_descriptor(path) {
                let update = read_all(Box::new(reopen(path)?))?;
                if !update.is_empty() {
                    *bytes = update;
                }
            }
            Ok(bytes.clone())
        }
        Some(_) => Err(already_read()),
        None => {
            let bytes = read_all(source(path)?);
            if bytes.is_ok() || is_descriptor(path) {
                consumed.push((id, bytes.as_ref().ok().map(|bytes| (kind, bytes.clone()))));
            }
            bytes
        }
    }
}

#[cfg(all(test, unix))]
mod tests {
    use std::{fs, process, thread};

    use crate::{Kind, read};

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
