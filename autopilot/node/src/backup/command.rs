//! Runs the command that receives a scheduled backup.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};

use crate::files;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How much of the end of its standard error is reported.
const ERROR_BYTES_MAX: u64 = 300;

/// Kills the command and its children when dropped.
struct KillOnDrop(Option<Child>);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        if let Some(mut child) = self.0.take() {
            let _ = kill_process_group(Pid::from_child(&child), Signal::KILL);
            std::thread::spawn(move || child.wait());
        }
    }
}

/// Runs `command` in a shell, with the backup on standard input and its path as an argument, so that the shell does not
/// interpret the path. `scratch_dir` is a directory for the command's standard error. Dropping the future kills it.
pub(super) async fn run(command: &str, backup: &Path, scratch_dir: &Path) -> io::Result<()> {
    let (mut shell, backup, scratch_dir) =
        (Command::new("/bin/sh"), backup.to_owned(), scratch_dir.to_owned());
    shell.args(["-c", command, "backup"]).arg(&backup).process_group(0).stdout(Stdio::null());
    let (mut running, mut stderr) = files::unblock(move || {
        let stderr = files::unlinked(&scratch_dir)?;
        Ok((KillOnDrop(Some(shell.stdin(File::open(backup)?).stderr(stderr.try_clone()?).spawn()?)), stderr))
    })
    .await?;
    let status = loop {
        if let Some(status) = running.0.as_mut().map(Child::try_wait).transpose()?.flatten() {
            running.0 = None;
            break status;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    if status.success() {
        return Ok(());
    }
    let mut tail = Vec::new();
    stderr.seek(SeekFrom::Start(stderr.metadata()?.len().saturating_sub(ERROR_BYTES_MAX)))?;
    stderr.take(ERROR_BYTES_MAX).read_to_end(&mut tail)?;
    let text = String::from_utf8_lossy(&tail).replace(char::is_control, " ");
    let separator = if text.trim().is_empty() { "" } else { ": " };
    Err(io::Error::other(format!("{status}{separator}{}", text.trim())))
}
