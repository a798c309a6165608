//! Fault injection for real processes, shared by the live tests and the robustness search.

#[cfg(target_os = "linux")]
pub mod disk;
pub mod files;
#[cfg(target_os = "linux")]
pub mod network;
pub mod syscalls;

use std::io;
use std::process::{Command, Stdio};

/// Runs a system tool and returns its standard output.
///
/// # Errors
/// If it is missing or fails. The message has the command and its standard error.
pub fn run_tool(command: &mut Command) -> io::Result<String> {
    match command.stdin(Stdio::null()).output() {
        Ok(output) if output.status.success() => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        Ok(output) => {
            Err(io::Error::other(format!("{command:?}: {}", String::from_utf8_lossy(&output.stderr).trim())))
        }
        Err(error) => Err(io::Error::other(format!("{command:?}: {error}"))),
    }
}
