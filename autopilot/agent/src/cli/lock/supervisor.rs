//! The supervisor, a process between `autopilot lock` and the user's command. It stops the command and all its
//! descendants on SIGTERM, and also if `lock` is killed or suspended.
//!
//! The supervisor is this binary, run again with the same arguments. The command joins the process group of `lock`, so
//! that it can use the terminal. The supervisor has a group of its own, so that it survives a signal to that group.

use std::io;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use rustix::process::{Pid, WaitOptions, WaitStatus, getppid, wait};

use super::args::LockArgs;
use super::descendants::{self, Descendants};
use crate::cli::child::POLL_INTERVAL;
use crate::cli::interrupt::Interrupt;

/// Marks the supervisor. Its value is the process id of `lock`.
const PARENT_ENV: &str = "AUTOPILOT_LOCK_PARENT";

/// Prepares the start of a supervisor. The command inherits its environment and standard streams.
pub(super) fn command() -> io::Result<Command> {
    // The link still works after a package upgrade has replaced the file.
    let link = Path::new("/proc/self/exe");
    let mut command =
        Command::new(if link.exists() { PathBuf::from(link) } else { std::env::current_exe()? });
    // With another name, it survives `pkill -9 autopilot`.
    command.arg0("lock-supervisor").args(std::env::args_os().skip(1));
    command.env(PARENT_ENV, std::process::id().to_string()).process_group(0);
    Ok(command)
}

/// Returns the process id of `lock`, if this process is a supervisor.
pub(super) fn parent() -> Option<Pid> {
    Pid::from_raw(std::env::var(PARENT_ENV).ok()?.parse().ok()?)
}

/// Returns how long the command has between SIGTERM and SIGKILL. This is safe because `lock` considers its session lost
/// at least half a TTL before the session can expire.
pub(super) fn grace(args: &LockArgs) -> Duration {
    args.ttl / 3
}

/// Runs the command, and returns its exit code. Processes that it leaves behind after a normal exit are not stopped.
pub(super) fn run(args: &LockArgs, parent: Pid) -> Result<u8, String> {
    let is_orphan = || getppid() != Some(parent);
    let prepared = Descendants::track().and_then(|tracked| Ok((tracked, Interrupt::listen()?)));
    let (processes, interrupt) = prepared.map_err(|error| format!("nothing was run: {error}"))?;
    if is_orphan() {
        return Err("nothing was run, because lock has exited".to_owned());
    }
    let shell = ["sh", "-c"].map(str::to_owned).into_iter().filter(|_| args.command.len() == 1);
    let argv: Vec<String> = shell.chain(args.command.iter().cloned()).collect();
    let child = spawn(&argv, parent).map_err(|error| format!("cannot run {:?}: {error}", argv[0]))?;
    let mut last_running = Instant::now();
    let outcome = loop {
        if let Some(status) = reap(Pid::from_child(&child)) {
            let code = |code: Option<i32>| code.and_then(|code| u8::try_from(code).ok());
            match code(status.exit_status()) {
                Some(code) => return Ok(code),
                None => break Ok(code(status.terminating_signal().map(|signal| 128 + signal)).unwrap_or(1)),
            }
        }
        if !descendants::is_suspended(parent) {
            last_running = Instant::now();
        } else if last_running.elapsed() >= args.ttl / 8 {
            break Err(
                "stopped the command, because lock is suspended and cannot renew its session".to_owned()
            );
        }
        if is_orphan() || interrupt.wait(POLL_INTERVAL) {
            break Ok(1);
        }
    };
    processes.stop(grace(args), is_orphan);
    outcome
}

fn spawn(argv: &[String], parent: Pid) -> io::Result<Child> {
    let group = descendants::group_of(parent);
    Command::new(&argv[0]).args(&argv[1..]).env_remove(PARENT_ENV).process_group(group).spawn()
}

/// Collects all children that have exited, and returns the command's status if it is one of them.
fn reap(command: Pid) -> Option<WaitStatus> {
    let exited = std::iter::from_fn(|| wait(WaitOptions::NOHANG).ok().flatten());
    exited.filter(|(id, _)| *id == command).map(|(_, status)| status).last()
}
