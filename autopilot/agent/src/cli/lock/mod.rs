//! `lock`: runs a command while it holds a lock.
//!
//! It follows Consul's lock protocol, so it excludes `consul lock` and Consul's client libraries, and refuses a key that holds
//! a semaphore or other data. It follows the servers as they fail or are replaced.
//!
//! | event | effect on the command and all its descendants |
//! |---|---|
//! | the command exits | none: a daemon that it started keeps running, without the lock |
//! | the lock is lost, or no renewal succeeds for 1.5 TTLs | SIGTERM, and SIGKILL a third of a TTL later |
//! | `lock` gets SIGTERM, SIGINT or SIGHUP (except under `nohup`), or a signal kills the command | the same |
//! | `lock` is suspended for an eighth of a TTL, or the command needs the terminal in a background job | the same. Ctrl-Z is ignored |
//! | `lock` is killed | SIGKILL |
//!
//! A second process, `lock-supervisor`, is the command's parent and sends these signals. If a process cannot be killed, such
//! as one under `sudo`, `lock` holds on to the lock until it exits. Orphaned descendants, a suspension and `nohup` are detected
//! only on Linux.

mod args;
mod descendants;
mod holder;
mod job_control;
mod session;
mod supervisor;

use std::process::Stdio;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

pub(crate) use self::args::LockArgs;
use self::descendants::Descendants;
use self::holder::{LockClient, warn};
use self::job_control::JobControl;
use super::args::http_client;
use super::child::POLL_INTERVAL;
use super::failover::Failover;
use super::outcome::{CommandError, Outcome};

use crate::cli::interrupt::Interrupt;

/// Short enough for several attempts within the shortest TTL.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);

/// Exits with the command's exit code, or with 1 if the lock was not acquired or was lost.
pub(crate) fn run(args: &LockArgs) -> Result<Outcome, CommandError> {
    // This process is the supervisor, started by another `lock` process.
    if let Some(parent) = supervisor::parent() {
        return Ok(
            Outcome::default().with_code(supervisor::run(args, parent).map_err(CommandError::Aborted)?)
        );
    }
    if args.ttl.is_zero() {
        return Err(CommandError::Aborted(
            "--ttl must not be 0, or a crash would leave the lock held forever".to_owned(),
        ));
    }
    let cluster = Failover::new(http_client(args.http_addr.as_deref(), REQUEST_TIMEOUT, &args.access)?);
    let signals = JobControl::catch().and_then(|job_control| Ok((job_control, Interrupt::listen()?)));
    let (job_control, interrupt) =
        signals.map_err(|error| CommandError::Aborted(format!("nothing was run: {error}")))?;
    let mut holder = LockClient::new(cluster, args);
    let outcome =
        holder.acquire(&interrupt).and_then(|index| execute(args, &holder, index, job_control, &interrupt));
    if let Err(error) = holder.release() {
        warn(&format!("Warning: the session stays until it expires, with the lock if it has it: {error}"));
    }
    Ok(Outcome::default().with_code(outcome.map_err(CommandError::Aborted)?))
}

/// Runs the command through the supervisor, and returns its exit code. Stops it if the lock is lost or a signal
/// arrives.
fn execute(
    args: &LockArgs,
    holder: &LockClient<'_>,
    lock_index: u64,
    mut job_control: JobControl,
    interrupt: &Interrupt,
) -> Result<u8, String> {
    let start = || {
        let mut command = supervisor::command()?;
        command.env("CONSUL_LOCK_HELD", "true").env("AUTOPILOT_LOCK_SESSION", holder.session_id());
        command.env("AUTOPILOT_LOCK_INDEX", lock_index.to_string());
        if job_control::is_in_background() {
            command.stdin(Stdio::null());
        }
        // Track the command's processes here too, so that they can be stopped even if the supervisor is killed.
        let processes = Descendants::track()?;
        Ok::<_, std::io::Error>((command.spawn()?, processes))
    };
    job_control.clear();
    let (mut child, processes) =
        start().map_err(|error| format!("nothing was run: cannot start the supervisor: {error}"))?;
    let reason = loop {
        let status = child.try_wait().ok().flatten();
        if let Some(reason) = holder.lost_reason() {
            break format!("the lock was lost: {reason}");
        }
        if interrupt.wait(if status.is_some() { Duration::ZERO } else { POLL_INTERVAL }) {
            break "lock received a signal".to_owned();
        }
        if job_control.handle_terminal_stop(&processes) {
            break "it needs the terminal, and lock runs in the background".to_owned();
        }
        match status.map(|status| status.code()) {
            Some(Some(code)) => return Ok(u8::try_from(code).unwrap_or(1)),
            Some(None) => break "its supervisor was killed".to_owned(),
            None => {}
        }
    };
    let deadline = Instant::now() + supervisor::grace(args);
    if child.try_wait().is_ok_and(|status| status.is_none()) {
        let _ = kill_process(Pid::from_child(&child), Signal::TERM);
    }
    while child.try_wait().is_ok_and(|status| status.is_none()) && Instant::now() < deadline {
        std::thread::sleep(POLL_INTERVAL);
    }
    // The command may have exited by itself and left processes behind.
    processes.stop(deadline.saturating_duration_since(Instant::now()), || false);
    Err(format!("stopped the command, because {reason}"))
}
