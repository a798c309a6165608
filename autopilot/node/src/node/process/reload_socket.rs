//! A Unix socket that reloads the configuration and reports the result. A service manager needs it because a signal has
//! no result, and the HTTP API may require a token and a client certificate.
//!
//! The client sends the line `reload`. The server responds with the line `ok`, or with `error: ` and the reason, and
//! closes the connection.

use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};

use crate::server::reload::{Reloader, log_refusal};

const REQUEST: [u8; 7] = *b"reload\n";
/// Clients are served in turn, so a silent one must not hold up the others.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after a failure, as when file descriptors run out.
const FAILURE_PAUSE: Duration = Duration::from_millis(100);

/// Removes its file when it is dropped.
pub(super) struct ReloadSocket {
    listener: UnixListener,
    path: PathBuf,
}

impl ReloadSocket {
    /// Replaces a socket that a killed server has left, but no other file.
    pub(super) async fn bind(path: &Path) -> Result<Self, String> {
        let failed =
            |error: io::Error| format!("cannot listen on --reload-socket {}: {error}", path.display());
        let is_socket = fs::symlink_metadata(path).is_ok_and(|file| file.file_type().is_socket());
        if is_socket
            && UnixStream::connect(path).await.is_err_and(|it| it.kind() == ErrorKind::ConnectionRefused)
        {
            fs::remove_file(path).map_err(failed)?;
        }
        let socket = Self { listener: UnixListener::bind(path).map_err(failed)?, path: path.to_owned() };
        fs::set_permissions(path, Permissions::from_mode(0o600)).map_err(failed)?;
        Ok(socket)
    }

    pub(super) async fn serve(self, reloader: Arc<Reloader>) {
        loop {
            let served = async { respond(self.listener.accept().await?.0, &reloader).await };
            if let Err(error) = served.await {
                tracing::debug!(%error, "reload socket");
                tokio::time::sleep(FAILURE_PAUSE).await;
            }
        }
    }
}

impl Drop for ReloadSocket {
    fn drop(&mut self) {
        // The next start replaces a file that remains.
        let _ = fs::remove_file(&self.path);
    }
}

async fn respond(mut stream: UnixStream, reloader: &Reloader) -> io::Result<()> {
    // The users who may also send SIGHUP. Another one could have connected before the file's mode was set.
    if ![0, rustix::process::geteuid().as_raw()].contains(&stream.peer_cred()?.uid()) {
        return Err(ErrorKind::PermissionDenied.into());
    }
    let mut request = [0; REQUEST.len()];
    tokio::time::timeout(REQUEST_TIMEOUT, stream.read_exact(&mut request)).await??;
    if request != REQUEST {
        return stream.write_all(b"error: unknown request\n").await;
    }
    match reloader.reread().await {
        Ok(()) => stream.write_all(b"ok\n").await,
        Err(error) => {
            log_refusal(&error);
            stream.write_all(format!("error: {error}\n").as_bytes()).await
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn bind_keeps_other_files_and_live_sockets() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let [file, path] = ["agent.toml", "socket"].map(|name| dir.path().join(name));
        fs::write(&file, "kept").expect("a file");
        assert!(ReloadSocket::bind(&file).await.is_err());
        assert_eq!(fs::read_to_string(&file).expect("the file"), "kept");

        let socket = ReloadSocket::bind(&path).await.expect("a free path");
        assert!(ReloadSocket::bind(&path).await.is_err());
        assert_eq!(fs::metadata(&path).expect("the socket").permissions().mode() & 0o777, 0o600);
        drop(socket);
        assert!(!path.exists());
    }
}
