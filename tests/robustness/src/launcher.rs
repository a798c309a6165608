//! Starts each run in namespaces of its own.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use live_tests::faults::run_tool;

use crate::plan::Plan;
use crate::report::{Report, Violation};

/// The executables of a search.
#[derive(Debug)]
pub struct Programs {
    /// This package's `robustness`.
    pub search: PathBuf,
    /// This package's `robustness-application`.
    pub application: PathBuf,
    /// This package's `robustness-library`.
    pub library: PathBuf,
    /// The `autopilot` binary under test.
    pub agent: PathBuf,
    /// That of the previous release.
    pub previous: Option<PathBuf>,
    /// A build of the Go module `porcupine`.
    pub porcupine: Option<PathBuf>,
}

/// Runs plans, and keeps their files in one directory.
#[derive(Debug)]
pub struct Launcher {
    output: PathBuf,
}

/// The file in a run's directory that ends the run.
pub(crate) const STOP: &str = "stop";
/// The niceness of a run. The servers' timeouts count real time, so they must get a processor before other programs do.
pub(crate) const NICENESS: &str = "-10";

/// Returns a command that runs its arguments in new namespaces, which end when the calling thread does.
fn isolated() -> Command {
    let mut command = Command::new("nice");
    command.args([
        "-n",
        NICENESS,
        "setpriv",
        "--pdeathsig",
        "KILL",
        "unshare",
        "--pid",
        "--mount",
        "--net",
        "--mount-proc",
        "--kill-child",
    ]);
    // A variable such as AUTOPILOT_AGENT_ZONE would change the servers.
    command.env_clear().env("PATH", format!("{}:/usr/sbin:/sbin", std::env::var("PATH").unwrap_or_default()));
    command
}

impl Launcher {
    /// Copies the programs into `output`, so that a build meanwhile does not change them.
    ///
    /// # Errors
    /// If this machine cannot host runs, a program does not work, or `output` is not empty.
    pub fn new(programs: &Programs, output: &Path) -> Result<Self> {
        ensure!(nix::unistd::geteuid().is_root(), "the search needs root, for its namespaces and mounts");
        let tools = "for tool in cc ip mkfs.ext4 nsenter prlimit xfs_io; do hash $tool; done; ls /dev/net/tun /dev/loop-control";
        run_tool(isolated().args(["sh", "-ec", tools])).context(
            "the search needs namespaces, TUN and loop devices, a C compiler, iproute2, e2fsprogs and xfsprogs",
        )?;
        let agents = [&programs.agent].into_iter().chain(&programs.previous).map(|it| (it, "force-leave"));
        let others = [(&programs.application, "--bootstrap-expect"), (&programs.library, "RaftApplication")];
        for (program, expected) in agents.chain(others) {
            let help = run_tool(Command::new(std::path::absolute(program)?).arg("--help"))?;
            ensure!(help.contains(expected), "{} is not the expected program", program.display());
        }
        ensure!(
            !fs::read_dir(output).is_ok_and(|mut it| it.next().is_some()),
            "{} is not empty",
            output.display()
        );
        fs::create_dir_all(output.join("bin"))
            .with_context(|| format!("cannot create {}", output.display()))?;
        let launcher = Self { output: output.canonicalize()? };
        fs::set_permissions(launcher.programs(), Permissions::from_mode(0o755))?;
        for (name, source) in [
            ("robustness", Some(&programs.search)),
            ("application", Some(&programs.application)),
            ("library", Some(&programs.library)),
            ("autopilot", Some(&programs.agent)),
            ("previous", programs.previous.as_ref()),
            ("porcupine", programs.porcupine.as_ref()),
        ] {
            let Some(source) = source else { continue };
            // A copy by this process could be open for writing in a forked child when it is executed.
            run_tool(Command::new("install").arg("--").arg(source).arg(launcher.programs().join(name)))?;
        }
        Ok(launcher)
    }

    fn programs(&self) -> PathBuf {
        self.output.join("bin")
    }

    /// Returns the directory of a run.
    #[must_use]
    pub fn dir(&self, name: &str) -> PathBuf {
        self.output.join(name)
    }

    /// Returns the timeline of a run.
    #[must_use]
    pub fn timeline(&self, name: &str) -> String {
        fs::read_to_string(self.dir(name).join("timeline.txt")).unwrap_or_default()
    }

    /// Runs a plan, at most until a violation with the code `until`. A run that cannot be completed is a failed one.
    #[must_use]
    pub fn run(&self, name: &str, plan: &Plan, until: Option<&str>) -> Report {
        self.run_with_defect(name, plan, until, 0)
    }

    /// Enables the planted defect with this number, or none for zero. `until` may be any prefix of a code.
    pub(crate) fn run_with_defect(
        &self,
        name: &str,
        plan: &Plan,
        until: Option<&str>,
        defect: usize,
    ) -> Report {
        self.try_run(&self.dir(name), plan, until, defect).unwrap_or_else(|error| {
            let violation = Violation {
                code: "run/aborted".to_owned(),
                steps: plan.steps.len(),
                message: format!("{error:#}"),
            };
            Report { violations: vec![violation], ..Report::default() }
        })
    }

    /// Ends a run early, if it has begun.
    pub(crate) fn stop(&self, name: &str) {
        let _ = fs::write(self.dir(name).join(STOP), "");
    }

    fn try_run(&self, dir: &Path, plan: &Plan, until: Option<&str>, defect: usize) -> Result<Report> {
        fs::create_dir_all(dir)?;
        fs::write(dir.join("plan.json"), plan.to_json())?;
        let mut command = isolated();
        command
            .env("DEFECT", defect.to_string())
            .arg(self.programs().join("robustness"))
            .arg("execute")
            .arg(dir)
            .arg(self.programs())
            .args(until);
        let output = command.output()?;
        ensure!(
            output.status.success(),
            "{}: {}",
            output.status,
            String::from_utf8_lossy(&output.stderr).trim()
        );
        Ok(serde_json::from_slice(&fs::read(dir.join("report.json"))?)?)
    }

    pub(crate) fn clean_up(&self) {
        let _ = fs::remove_dir_all(self.programs());
        // This fails unless every run has passed.
        let _ = fs::remove_dir(&self.output);
    }
}

impl Drop for Launcher {
    fn drop(&mut self) {
        self.clean_up();
    }
}
