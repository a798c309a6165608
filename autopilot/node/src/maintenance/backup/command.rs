//! Runs the command that receives a scheduled backup.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;
use std::process::{Command, Stdio};

use crate::system::files;
use crate::system::shell::{ERROR_BYTES_MAX, Running, failure};

/// Runs `command` in a shell, with the backup on standard input and its path as an argument, so that the shell does not
/// interpret the path. `scratch_dir` is a directory for the command's standard error. Dropping the future kills it.
pub(super) async fn run(command: &str, backup: &Path, scratch_dir: &Path) -> io::Result<()> {
    let mut shell = Command::new("/bin/sh");
    let backup = backup.to_owned();
    let scratch_dir = scratch_dir.to_owned();
    shell.args(["-c", command, "backup"]).arg(&backup).stdout(Stdio::null());
    let (running, mut stderr) = files::unblock(move || {
        let stderr = tempfile::tempfile_in(&scratch_dir)?;
        Ok((Running::spawn(shell.stdin(File::open(backup)?).stderr(stderr.try_clone()?))?, stderr))
    })
    .await?;
    let status = running.wait().await?;
    if status.success() {
        return Ok(());
    }
    let mut tail = Vec::new();
    stderr.seek(SeekFrom::Start(stderr.metadata()?.len().saturating_sub(ERROR_BYTES_MAX as u64)))?;
    stderr.take(ERROR_BYTES_MAX as u64).read_to_end(&mut tail)?;
    Err(failure(status, &tail))
}
