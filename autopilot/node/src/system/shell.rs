//! Runs the shell commands that an operator configures.

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe;

use crate::system::files;

/// How much of the end of a command's standard error is logged.
pub(crate) const ERROR_BYTES_MAX: usize = 300;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A running command. Dropping it kills the command and its children.
pub(crate) struct Running(Option<Child>);

impl Running {
    pub(crate) fn spawn(command: &mut Command) -> io::Result<Self> {
        Ok(Self(Some(command.process_group(0).spawn()?)))
    }

    pub(crate) async fn wait(mut self) -> io::Result<ExitStatus> {
        loop {
            if let Some(status) = self.0.as_mut().map(Child::try_wait).transpose()?.flatten() {
                self.0 = None;
                return Ok(status);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if let Some(mut child) = self.0.take() {
            let _ = kill_process_group(Pid::from_child(&child), Signal::KILL);
            std::thread::spawn(move || child.wait());
        }
    }
}

/// Describes a failed command by its status. What it has printed may hold credentials, so that goes only to the log.
pub(crate) fn failure(status: ExitStatus, stderr: &[u8]) -> io::Error {
    let text = String::from_utf8_lossy(stderr).replace(char::is_control, " ");
    if text.trim().is_empty() {
        return io::Error::other(status.to_string());
    }
    tracing::warn!("a command ended with {status}: {}", text.trim());
    io::Error::other(format!("{status}; its output is in the server's log"))
}

/// Returns the standard output of a command that succeeds. Dropping the future kills it.
pub(crate) async fn output(command: &str, bytes_max: usize) -> io::Result<String> {
    let ((stdout, stdout_end), (stderr, stderr_end)) = (open_pipe()?, open_pipe()?);
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", command]).stdin(Stdio::null()).stdout(stdout_end).stderr(stderr_end);
    let running = files::unblock(move || Running::spawn(&mut shell)).await?;
    let (printed, errors) = tokio::try_join!(read_bounded(stdout, bytes_max), read_tail(stderr))?;
    let status = running.wait().await?;
    if status.success() {
        Ok(String::from_utf8_lossy(&printed).into_owned())
    } else {
        Err(failure(status, &errors))
    }
}

fn open_pipe() -> io::Result<(pipe::Receiver, OwnedFd)> {
    let (sender, receiver) = pipe::pipe()?;
    Ok((receiver, sender.into_blocking_fd()?))
}

async fn read_bounded(pipe: pipe::Receiver, bytes_max: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if pipe.take(bytes_max as u64 + 1).read_to_end(&mut bytes).await? > bytes_max {
        return Err(io::Error::other(format!("it printed more than {bytes_max} bytes")));
    }
    Ok(bytes)
}

async fn read_tail(mut pipe: pipe::Receiver) -> io::Result<Vec<u8>> {
    let mut tail = Vec::with_capacity(4096);
    while pipe.read_buf(&mut tail).await? > 0 {
        tail.drain(..tail.len().saturating_sub(ERROR_BYTES_MAX));
    }
    Ok(tail)
}
