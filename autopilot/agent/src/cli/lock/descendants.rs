//! Finds and stops all descendants of this process, in whichever process group or session they are.

use std::io::Write;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, getpid, kill_process};

use crate::cli::child::POLL_INTERVAL;

/// How long SIGKILL may take before the remaining process is reported.
const KILL_TIMEOUT: Duration = Duration::from_secs(2);

/// A row of the process table.
#[derive(Clone, Copy)]
struct Process {
    id: Pid,
    parent: i32,
    /// The process group id; 0 if the group leader is outside this PID namespace.
    group: i32,
    /// As `ps` shows it: `T` is suspended, and `Z` has exited.
    state: char,
}

impl Process {
    fn parse(id: &str, rest: &str) -> Option<Self> {
        let mut fields = rest.split_whitespace();
        let (state, parent) = (fields.next()?.chars().next()?, fields.next()?.parse().ok()?);
        Some(Self {
            id: Pid::from_raw(id.parse().ok()?)?,
            parent,
            group: fields.next()?.parse().ok()?,
            state,
        })
    }

    fn read(id: &str) -> Option<Self> {
        let stat = std::fs::read(format!("/proc/{id}/stat")).ok()?;
        // The fields follow the command name, which is in parentheses and may contain any byte.
        Self::parse(id, String::from_utf8_lossy(&stat).rsplit_once(')')?.1)
    }
}

fn process_table() -> Vec<Process> {
    if Process::read(&std::process::id().to_string()).is_some() {
        let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
        return entries.filter_map(|entry| Process::read(entry.file_name().to_str()?)).collect();
    }
    let ps = Command::new("ps")
        .args(["-A", "-o", "pid=", "-o", "stat=", "-o", "ppid=", "-o", "pgid="])
        .stdout(Stdio::piped())
        .spawn();
    let Ok((ps_pid, Ok(output))) = ps.map(|ps| (Pid::from_child(&ps), ps.wait_with_output())) else {
        return Vec::new();
    };
    let text = String::from_utf8_lossy(&output.stdout);
    let rows = text.lines().filter_map(|line| line.trim_start().split_once(' '));
    rows.filter_map(|(id, rest)| Process::parse(id, rest)).filter(|process| process.id != ps_pid).collect()
}

/// Returns the id of a process group, or 0 if it is unknown.
pub(super) fn group_of(id: Pid) -> i32 {
    process_table().iter().find(|process| process.id == id).map_or(0, |process| process.group)
}

pub(super) fn is_suspended(id: Pid) -> bool {
    Process::read(&id.as_raw_nonzero().to_string()).is_some_and(|process| process.state == 'T')
}

/// The processes that this one starts from now on, and their descendants.
pub(super) struct Descendants {
    /// Children that a shell started before it called `exec` on this program, such as a `tee` for its output.
    inherited: Vec<Pid>,
}

impl Descendants {
    /// On Linux, this process also becomes the parent of every descendant whose own parent exits.
    pub(super) fn track() -> std::io::Result<Self> {
        #[cfg(target_os = "linux")]
        rustix::process::set_child_subreaper(Some(getpid()))?;
        Ok(Self { inherited: Self { inherited: Vec::new() }.running() })
    }

    /// Returns the descendants that have not exited, parents first.
    fn running(&self) -> Vec<Pid> {
        let mut rest = process_table();
        let mut found = Vec::<Process>::new();
        rest.retain(|process| !self.inherited.contains(&process.id));
        let mut parent = Some(getpid());
        let mut next = 0;
        while let Some(id) = parent {
            found.extend(rest.extract_if(.., |process| process.parent == id.as_raw_nonzero().get()));
            parent = found.get(next).map(|process| process.id);
            next += 1;
        }
        found.into_iter().filter(|process| process.state != 'Z').map(|process| process.id).collect()
    }

    /// Signals each descendant, and returns the first one. Skips a process that has just exited or is another user's.
    pub(super) fn signal(&self, signal: Signal) -> Option<Pid> {
        let running = self.running();
        for id in &running {
            let _ = kill_process(*id, signal);
        }
        running.first().copied()
    }

    /// Sends SIGTERM, and SIGKILL once `grace` has passed or `kill_now` is true. Returns only when all have exited.
    pub(super) fn stop(&self, grace: Duration, kill_now: impl Fn() -> bool) {
        let started = Instant::now();
        self.signal(Signal::TERM);
        self.signal(Signal::CONT);
        while started.elapsed() < grace && !kill_now() && !self.running().is_empty() {
            std::thread::sleep(POLL_INTERVAL);
        }
        let mut killed = Some(Instant::now());
        while let Some(id) = self.signal(Signal::KILL) {
            if killed.take_if(|at| at.elapsed() >= KILL_TIMEOUT).is_some() {
                let id = id.as_raw_nonzero();
                let _ = writeln!(std::io::stderr(), "Waiting for process {id}, which cannot be killed");
            }
            std::thread::sleep(if killed.is_some() { POLL_INTERVAL } else { KILL_TIMEOUT / 4 });
        }
    }
}
