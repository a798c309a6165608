//! Child processes that end with their test.

use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::time::{Duration, Instant};

use crate::{TIMEOUT, wait_for};

/// A child process that is killed on drop.
#[derive(Debug)]
pub struct Process(pub Child);

impl Process {
    /// Starts a command.
    ///
    /// # Panics
    /// If its program is missing.
    pub fn start(command: &mut Command) -> Self {
        Self(command.spawn().unwrap_or_else(|error| panic!("cannot start {command:?}: {error}")))
    }

    /// Sends a signal, such as `STOP`.
    ///
    /// # Panics
    /// If the process has been waited for.
    pub fn signal(&self, name: &str) {
        let status = Command::new("kill").args(["-s", name, &self.0.id().to_string()]).status();
        assert!(status.expect("failed to run kill").success());
    }

    /// Waits for the process to exit.
    ///
    /// # Panics
    /// On timeout.
    pub fn wait_for_exit(&mut self) -> ExitStatus {
        wait_for("a process to exit", || {
            self.0.try_wait().expect("the process status").ok_or_else(|| "still running".to_owned())
        })
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Runs a command to completion, with an empty standard input.
///
/// # Panics
/// If it does not exit in time.
pub fn run(command: &mut Command) -> Output {
    run_with_stdin(command.stdin(Stdio::null()))
}

/// Like [`run`], but keeps the command's standard input.
///
/// # Panics
/// If it does not exit in time.
pub fn run_with_stdin(command: &mut Command) -> Output {
    let mut child =
        command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("failed to spawn the binary");
    let deadline = Instant::now() + TIMEOUT;
    while child.try_wait().expect("the process status").is_none() {
        if Instant::now() > deadline {
            let _ = child.kill();
            panic!("{command:?} did not exit");
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    child.wait_with_output().expect("the output")
}

/// Returns the standard output of a command, followed by its standard error.
#[must_use]
pub fn printed(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}
