//! The `reload` subcommand.

use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;

use super::args::CommonArgs;
use super::client::{Method, Request};
use super::outcome::{CommandError, Outcome};
use super::render::sanitize;

const RESPONSE_BYTES_MAX: u64 = 64 * 1024;

/// Arguments of `reload`.
#[derive(Debug, Clone, Args)]
pub(crate) struct ReloadArgs {
    /// Use the server's --reload-socket instead of HTTP; this needs no token or certificate
    #[arg(long, value_name = "SOCKET", conflicts_with_all = ["http_addr", "AccessArgs"])]
    socket: Option<PathBuf>,
    #[command(flatten)]
    common: CommonArgs,
}

pub(crate) fn run(ReloadArgs { socket, common }: &ReloadArgs) -> Result<Outcome, CommandError> {
    match socket {
        Some(path) => via_socket(path, common.timeout()).map_err(CommandError::Aborted)?,
        None => drop(common.client()?.fetch(&Request::new(Method::Put, "/agent/reload"))?),
    }
    Ok(Outcome::from_response(common.format(), b"", "Configuration reload triggered"))
}

fn via_socket(path: &Path, timeout: Duration) -> Result<(), String> {
    let stream = UnixStream::connect(path).map_err(|error| {
        format!(
            "cannot connect to {}: {error}; nothing was changed. The server must run with this --reload-socket, and \
             this command as the same user or as root",
            sanitize(&path.display().to_string())
        )
    })?;
    let problem = match exchange(stream, timeout) {
        Ok(response) if response == "ok\n" => return Ok(()),
        Ok(response) => match response.strip_prefix("error: ") {
            Some(reason) => {
                let lines: Vec<String> = reason.lines().map(sanitize).collect();
                return Err(format!("the reload failed, and nothing was changed: {}", lines.join("\n")));
            }
            None => "the server gave no result".to_owned(),
        },
        Err(error) if error.kind() == ErrorKind::WouldBlock => {
            format!("no response within {timeout:?}; a server that is starting reloads afterwards")
        }
        Err(error) => error.to_string(),
    };
    Err(format!("the outcome of the reload is unknown: {problem}. It is safe to retry"))
}

fn exchange(mut stream: UnixStream, timeout: Duration) -> io::Result<String> {
    stream.set_read_timeout(Some(timeout))?;
    stream.write_all(b"reload\n")?;
    io::read_to_string(stream.take(RESPONSE_BYTES_MAX))
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use super::*;

    #[test]
    fn missing_or_silent_server_is_an_error() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("socket");
        let error = || via_socket(&path, Duration::from_millis(10)).expect_err("no result");
        assert!(error().contains("nothing was changed"), "{}", error());
        let _silent = UnixListener::bind(&path).expect("a socket");
        assert!(error().contains("unknown: no response"), "{}", error());
    }
}
