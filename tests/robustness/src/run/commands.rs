//! Shell commands of the operator, which run beside the following steps.

use std::fs::{self, File};
use std::io;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Stdio};

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;

use crate::cluster::Cluster;

#[derive(Default)]
pub(super) struct Commands {
    all: Vec<Process>,
}

struct Process {
    child: Child,
    output: PathBuf,
    /// The name under which its outcome is counted.
    label: Option<String>,
    /// The last line of its output, as an error unless it exited with 0.
    result: Option<Result<String, String>>,
}

impl Commands {
    /// Starts a script against a server, and returns its number.
    pub(super) fn spawn(
        &mut self,
        cluster: &Cluster,
        via: usize,
        script: &str,
        label: Option<String>,
    ) -> io::Result<usize> {
        let number = self.all.len();
        if label.is_some() {
            cluster
                .journal
                .note(format_args!("command {number} through {}: {script}", cluster.servers[via].name));
        }
        let output = cluster.journal.dir().join(format!("commands/{number}.log"));
        fs::create_dir_all(cluster.journal.dir().join("commands"))?;
        let file = File::create(&output)?;
        let mut shell = cluster.site.shell(cluster.workload.host(via), script);
        let child =
            shell.stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file).process_group(0).spawn()?;
        self.all.push(Process { child, output, label, result: None });
        Ok(number)
    }

    pub(super) fn reap(&mut self, cluster: &mut Cluster) -> io::Result<()> {
        for (number, process) in self.all.iter_mut().enumerate().filter(|(_, it)| it.result.is_none()) {
            if process.label.is_some() {
                (cluster.truth.commanded, cluster.truth.changed) = (Some(cluster.now()), cluster.now());
            }
            let Some(status) = process.child.try_wait()? else { continue };
            let output = fs::read_to_string(&process.output)?;
            let line = output.trim().lines().last().unwrap_or_default().to_owned();
            if let Some(label) = &process.label {
                let outcome = if status.success() { "succeeded" } else { "failed" };
                cluster.journal.count(format!("{outcome}/{label}"));
                cluster.journal.note(format_args!("command {number} {outcome}: {line:.300}"));
            }
            process.result = Some(if status.success() { Ok(line) } else { Err(line) });
        }
        Ok(())
    }

    pub(super) fn result(&self, number: usize) -> Option<Result<String, String>> {
        self.all[number].result.clone()
    }

    pub(super) fn running(&self) -> Vec<usize> {
        (0..self.all.len()).filter(|number| self.all[*number].result.is_none()).collect()
    }

    pub(super) fn signal(&self, number: usize, signal: Signal) {
        if self.all[number].result.is_none() {
            let _ = killpg(Pid::from_raw(self.all[number].child.id().cast_signed()), signal);
        }
    }
}
