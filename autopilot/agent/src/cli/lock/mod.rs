//! `lock`: runs a command while it holds a lock. `holder` acquires and keeps the lock.

mod args;
mod holder;

use std::io::IsTerminal;
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, Stdio};
use std::time::Duration;

pub(crate) use self::args::LockArgs;
use self::holder::Holder;
use super::args::http_client;
use super::child::{self, Child};
use super::failover::Failover;
use super::outcome::{Outcome, VerbError};
use crate::dev::interrupt::Interrupt;

/// Several attempts fit into the shortest TTL.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);

/// Exits with the command's exit code, or with 1 if the lock was not acquired or was lost.
pub(super) fn run(args: &LockArgs) -> Result<Outcome, VerbError> {
    if args.ttl.is_zero() {
        return Err(VerbError::Stopped(
            "--ttl must not be 0, or a crash would leave the lock held forever".to_owned(),
        ));
    }
    let cluster = Failover::new(http_client(args.http_addr.as_deref(), REQUEST_TIMEOUT, &args.access)?);
    // Suspending this process would stop the renewals, but not the command.
    let interrupt = Interrupt::ignore_suspend()
        .and_then(|()| Interrupt::listen())
        .map_err(|error| VerbError::Stopped(format!("nothing was run: {error}")))?;
    let mut holder = Holder::new(cluster, args);
    let outcome =
        holder.acquire(args.timeout, &interrupt).and_then(|index| execute(args, &holder, index, &interrupt));
    let warning = holder.release();
    Ok(Outcome::default().with_code(outcome.map_err(VerbError::Stopped)?).with_note(warning))
}

fn execute(args: &LockArgs, holder: &Holder, lock_index: u64, interrupt: &Interrupt) -> Result<u8, String> {
    let shell = ["sh", "-c"].map(str::to_owned).into_iter().filter(|_| args.command.len() == 1);
    let words: Vec<String> = shell.chain(args.command.iter().cloned()).collect();
    let mut command = Command::new(&words[0]);
    command.args(&words[1..]).env("CONSUL_LOCK_HELD", "true").env("AUTOPILOT_LOCK_SESSION", &holder.session);
    command.env("AUTOPILOT_LOCK_INDEX", lock_index.to_string());
    // Outside the foreground process group, reading from the terminal would suspend it.
    if std::io::stdin().is_terminal() {
        command.stdin(Stdio::null());
    }
    let mut child =
        Child::spawn(&mut command).map_err(|error| format!("cannot run {:?}: {error}", words[0]))?;
    let watchdog = child.watchdog();
    let outcome = loop {
        if let Err(error) = &watchdog {
            break Err(format!("stopped the command, because it cannot be supervised: {error}"));
        }
        if let Some(why) = holder.lost() {
            break Err(format!("stopped the command, because the lock was lost: {why}"));
        }
        if let Some(status) = child.exited() {
            let code = status.code().or(status.signal().map(|signal| 128 + signal));
            break Ok(code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1));
        }
        if interrupt.wait(child::POLL_INTERVAL) {
            break Err("stopped the command after a signal".to_owned());
        }
    };
    // Also stops what the command left running. The session lasts at least half a TTL longer.
    child.stop(args.ttl / 3);
    outcome
}
