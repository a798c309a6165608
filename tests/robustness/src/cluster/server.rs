//! One machine: its disk, and a server process under a supervisor.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};

use live_tests::faults::disk::Disk;
use live_tests::faults::syscalls::Syscalls;
use live_tests::faults::{files, run_tool};
use nix::sched::{CpuSet, sched_getaffinity, sched_getcpu, sched_setaffinity};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::journal::Seconds;
use crate::plan::Release;

/// Servers run without privileges, so that permissions and full disks apply to them.
const USER: &str = "65534";
/// As in the package's systemd unit.
const RESTART_DELAY: Seconds = 2.0;
/// The time after which the supervisor follows SIGTERM with SIGKILL, besides `shutdown_wait`.
const STOP_TIMEOUT: Seconds = 20.0;
/// The prefix of the directories in which `rejoin` leaves a server's data.
pub(crate) const SET_ASIDE: &str = "set-aside-";
/// The directory, beside a server's configuration file, with the snapshot of its volume.
const VOLUME_SNAPSHOT: &str = "volume-snapshot";

pub(crate) struct Server {
    pub(crate) name: String,
    pub(crate) release: Release,
    /// Whether it takes part in the bootstrap, which a replacement does not.
    pub(super) bootstraps: bool,
    pub(crate) disk: Disk,
    pub(super) syscalls: Syscalls,
    /// Holds the configuration file and the faults of `apply`.
    pub(crate) control: PathBuf,
    pub(crate) log: PathBuf,
    pub(crate) started: Seconds,
    /// The failed exits since it last ran for a while.
    pub(crate) failed_exits: u32,
    process: Option<Child>,
    restart_at: Seconds,
    stopping_since: Option<Seconds>,
    paused: bool,
    /// The limit of open files to go back to, while it is lowered.
    usual_files: Option<String>,
}

/// Gives a file or directory to the servers' user.
pub(crate) fn grant(path: &Path) {
    let user = USER.parse().ok();
    for path in files::walk(path).iter().map(PathBuf::as_path).chain([path]) {
        // A running server may have deleted it.
        let _ = std::os::unix::fs::chown(path, user, user);
    }
}

/// Copies a file or directory with its owners and times.
pub(crate) fn copy(from: &Path, to: &Path) -> io::Result<()> {
    let options = ["--archive", "--sparse=always", "--no-target-directory"];
    run_tool(Command::new("cp").args(options).arg(from).arg(to)).map(drop)
}

/// Returns a command that runs its arguments as the servers' user.
pub(super) fn unprivileged(namespace: &Path) -> Command {
    let mut command = Command::new("nsenter");
    command.arg(format!("--net={}", namespace.display())).args(["--setuid", USER, "--setgid", USER]);
    command
}

impl Server {
    pub(super) fn create(root: &Path, logs: &Path, name: String, disk_bytes: u64) -> io::Result<Self> {
        let disk = Disk::mount(&root.join(&name), disk_bytes)?;
        let control = root.join(format!("{name}.control"));
        fs::create_dir(&control)?;
        grant(&control);
        grant(disk.path());
        Ok(Self {
            release: Release::Current,
            bootstraps: false,
            disk,
            syscalls: Syscalls::new(root, &name)?,
            control,
            log: logs.join(format!("{name}.log")),
            name,
            started: 0.0,
            failed_exits: 0,
            process: None,
            restart_at: 0.0,
            stopping_since: None,
            paused: false,
            usual_files: None,
        })
    }

    pub(crate) fn data(&self) -> PathBuf {
        self.disk.path().join("data")
    }

    /// Copies the data directory as of one moment, like a snapshot of its volume.
    pub(crate) fn copy_data(&self, to: &Path) -> io::Result<()> {
        self.signal(Signal::SIGSTOP);
        let result = copy(&self.data(), to);
        self.signal(Signal::SIGCONT);
        result
    }

    pub(crate) fn save_volume(&self) -> io::Result<()> {
        self.copy_data(&self.control.join(VOLUME_SNAPSHOT))
    }

    /// Returns a stopped server to its last [`Server::save_volume`].
    pub(crate) fn roll_back_volume(&self) -> io::Result<()> {
        let snapshot = self.control.join(VOLUME_SNAPSHOT);
        fs::remove_dir_all(self.data())?;
        copy(&snapshot, &self.data())?;
        nix::unistd::syncfs(File::open(self.disk.path())?)?;
        fs::remove_dir_all(snapshot)
    }

    pub(crate) fn pid(&self) -> Option<u32> {
        self.process.as_ref().map(Child::id)
    }

    pub(crate) const fn is_stopping(&self) -> bool {
        self.stopping_since.is_some()
    }

    pub(super) fn is_due(&self, now: Seconds) -> bool {
        self.process.is_none() && now >= self.restart_at
    }

    pub(super) fn start(&mut self, mut command: Command, now: Seconds) -> io::Result<()> {
        let log = File::options().create(true).append(true).open(&self.log)?;
        command.envs(self.syscalls.env()).env("APPLY_FAULTS", &self.control);
        let process =
            self.process.insert(command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn()?);
        self.started = now;
        self.stopping_since = None;
        self.paused = false;
        self.usual_files = None;
        fs::write(self.control.join("pid"), process.id().to_string())
    }

    /// Returns the status of a process that has exited although the run did not stop it.
    pub(super) fn reap(&mut self, now: Seconds, shutdown_wait: Seconds) -> Option<ExitStatus> {
        if self.stopping_since.is_some_and(|since| now > since + shutdown_wait + STOP_TIMEOUT) {
            self.kill();
        }
        let status = self.process.as_mut()?.try_wait().ok()??;
        self.process = None;
        if self.stopping_since.take().is_some() {
            return None;
        }
        self.restart_at = now + RESTART_DELAY;
        let before = if now > self.started + 30.0 { 0 } else { self.failed_exits };
        self.failed_exits = if status.success() { 0 } else { before + 1 };
        Some(status)
    }

    pub(crate) fn signal(&self, signal: Signal) {
        if let Some(pid) = self.pid() {
            let _ = kill(Pid::from_raw(pid.cast_signed()), signal);
        }
    }

    pub(crate) fn kill(&mut self) {
        self.signal(Signal::SIGKILL);
        let _ = self.process.take().map(|mut process| process.wait());
        self.stopping_since = None;
    }

    pub(crate) fn stop(&mut self, now: Seconds) {
        if self.process.is_some() && self.stopping_since.is_none() {
            self.signal(Signal::SIGTERM);
            self.stopping_since = Some(now);
        }
    }

    pub(super) fn cut_power(&mut self) -> io::Result<()> {
        self.disk.cut_power()?;
        self.kill();
        // A backup command may outlive its server, with a file open.
        let uses_disk =
            |fd: fs::DirEntry| fs::read_link(fd.path()).is_ok_and(|it| it.starts_with(self.disk.path()));
        for process in fs::read_dir("/proc")?.flatten() {
            let pid = process.file_name().to_string_lossy().parse().map(Pid::from_raw);
            if let (Ok(pid), Ok(fds)) = (pid, fs::read_dir(process.path().join("fd")))
                && fds.flatten().any(uses_disk)
            {
                let _ = kill(pid, Signal::SIGKILL).and_then(|()| nix::sys::wait::waitpid(pid, None));
            }
        }
        self.disk.remount()
    }

    /// Installs a configuration file, and reloads the server if it has changed.
    pub(super) fn configure(&self, text: &str) -> io::Result<()> {
        let path = self.control.join("agent.toml");
        if fs::read_to_string(&path).is_ok_and(|current| current == text) {
            return Ok(());
        }
        let new = path.with_extension("new");
        fs::write(&new, text)?;
        // It may hold a gossip key.
        fs::set_permissions(&new, PermissionsExt::from_mode(0o600))?;
        grant(&new);
        fs::rename(new, path)?;
        self.signal(Signal::SIGHUP);
        Ok(())
    }

    pub(super) fn set_paused(&mut self, paused: bool) {
        if std::mem::replace(&mut self.paused, paused) != paused {
            self.signal(if paused { Signal::SIGSTOP } else { Signal::SIGCONT });
        }
    }

    /// Puts all threads on one processor, where those of Raft run last, or undoes that. When a paused server resumes,
    /// Raft otherwise almost always learns of a new leader before a waiting request is parsed.
    pub(crate) fn set_raft_runs_last(&self, is_last: bool) -> io::Result<()> {
        let Some(pid) = self.pid() else { return Ok(()) };
        let mut processors = sched_getaffinity(Pid::this())?;
        if is_last {
            processors = CpuSet::new();
            processors.set(sched_getcpu()?)?;
        }
        for thread in fs::read_dir(format!("/proc/{pid}/task"))?.flatten() {
            let Ok(id) = thread.file_name().to_string_lossy().parse() else { continue };
            // The thread may have ended.
            let _ = sched_setaffinity(Pid::from_raw(id), &processors);
            if fs::read_to_string(thread.path().join("comm")).is_ok_and(|name| name.trim() == "raft") {
                let policy = if is_last { "--idle" } else { "--other" };
                let _ = run_tool(Command::new("chrt").args([policy, "--pid", "0", &id.to_string()]));
            }
        }
        Ok(())
    }

    pub(super) fn set_few_files(&mut self, few: bool) {
        let Some(pid) = self.pid().filter(|_| self.usual_files.is_some() != few) else { return };
        // Root may lack the capability to change the limits of another user's process.
        let prlimit = |options: &str| {
            let mut command = unprivileged(Path::new("/proc/self/ns/net"));
            run_tool(command.args(["prlimit", "--pid", &pid.to_string()]).args(options.split(' '))).ok()
        };
        match self.usual_files.take() {
            Some(usual) => drop(prlimit(&format!("--nofile={}:", usual.trim()))),
            None => {
                let usual = prlimit("--nofile --output=SOFT --noheadings");
                self.usual_files = usual.filter(|_| prlimit("--nofile=24:").is_some());
            }
        }
    }

    /// Returns the last line of the log that is not routine.
    pub(crate) fn last_complaint(&self) -> String {
        let log = fs::read_to_string(&self.log).unwrap_or_default();
        let is_routine =
            |line: &str| line.is_empty() || line.contains(" INFO ") || line.starts_with("agent ready");
        log.lines().rfind(|line| !is_routine(line)).unwrap_or_default().chars().take(400).collect()
    }
}
