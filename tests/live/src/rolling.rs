//! Runs the CLI command `rolling-restart` with a hook that delegates each restart to the test, which owns the server
//! processes.

use std::fs::{self, File};
use std::process::{Child, Command, Stdio};

use tempfile::TempDir;

use crate::agent::binary;
use crate::wait_for;

/// Writes the server's name and host to a file, and exits once the test has removed it.
pub const RESTART_HOOK: &str = r#"printf '%s %s' "$AUTOPILOT_SERVER_NAME" "$AUTOPILOT_SERVER_HOST" > next; mv next request
    while [ -e request ]; do sleep 0.02; done"#;

/// One process of `rolling-restart`.
#[derive(Debug)]
pub struct RollingRestart {
    process: Child,
    dir: TempDir,
    /// The address prefix that all servers share.
    network: String,
}

impl RollingRestart {
    /// Starts `rolling-restart` against this address.
    ///
    /// # Panics
    /// If the binary does not run.
    #[must_use]
    pub fn start(address: &str, exec: &str, flags: &[&str]) -> Self {
        let dir = TempDir::new().expect("a temporary directory");
        let output =
            File::options().create(true).append(true).open(dir.path().join("output")).expect("a file");
        let mut command = Command::new(binary());
        command
            .args(["operator", "autopilot", "rolling-restart", "--http-addr", address, "--exec", exec])
            .args(flags);
        command
            .current_dir(dir.path())
            .stdin(Stdio::null())
            .stderr(output.try_clone().expect("a file"))
            .stdout(output);
        let host = address.rsplit('/').next().unwrap_or(address);
        let network = host.rsplit_once('.').map_or("", |(network, _)| network).to_owned();
        Self { process: command.spawn().expect("failed to spawn the binary"), dir, network }
    }

    /// Waits until [`RESTART_HOOK`] runs and returns the server's name, or `None` once the process has exited.
    ///
    /// # Panics
    /// If neither happens.
    pub fn next_server(&mut self) -> Option<String> {
        wait_for("the next server", || match fs::read_to_string(self.dir.path().join("request")) {
            Ok(request) => {
                let (name, host) = request.split_once(' ').expect("a name and a host");
                assert!(host.starts_with(&self.network), "{host} is not in {}", self.network);
                Ok(Some(name.to_owned()))
            }
            Err(_) if self.process.try_wait().is_ok_and(|status| status.is_some()) => Ok(None),
            Err(_) => Err(self.output()),
        })
    }

    /// Lets [`RESTART_HOOK`] exit.
    ///
    /// # Panics
    /// If it is not running.
    pub fn proceed(&self) {
        fs::remove_file(self.dir.path().join("request")).expect("a request");
    }

    /// Sends SIGINT.
    ///
    /// # Panics
    /// If `kill` fails.
    pub fn interrupt(&self) {
        assert!(
            Command::new("kill")
                .args(["-INT", &self.process.id().to_string()])
                .status()
                .expect("kill")
                .success()
        );
    }

    /// Waits for the exit, checks its code, and returns the output.
    ///
    /// # Panics
    /// If the code differs.
    #[track_caller]
    pub fn expect_exit_code(&mut self, code: i32) -> String {
        let status = wait_for("rolling-restart to exit", || {
            self.process.try_wait().ok().flatten().ok_or_else(|| self.output())
        });
        assert_eq!(status.code(), Some(code), "{}", self.output());
        self.output()
    }

    fn output(&self) -> String {
        fs::read_to_string(self.dir.path().join("output")).unwrap_or_default()
    }
}

impl Drop for RollingRestart {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
