//! Damaged files, diverged state, scheduled backups and recovery from quorum loss, on real processes.

mod backups;
mod copies;
mod damage;
mod divergence;
mod recovery;
mod sides;
mod status;

use std::path::{Path, PathBuf};

use live_tests::{Agent, Cluster, wait_for};

/// The server program under test. For each, a test can count the writes that it has applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum App {
    /// The key-value store of `autopilot agent`.
    Agent,
    /// The `counter` example application, whose state is in memory.
    Counter,
    /// The `notes` example application, whose state is in a database on disk.
    Notes,
}

impl App {
    fn configure(self, agent: &mut Agent) {
        agent.example = match self {
            Self::Agent => None,
            Self::Counter => Some("counter"),
            Self::Notes => Some("notes"),
        };
        agent.flags.push(format!("--meta=rack={}", agent.name));
    }

    fn start(self, servers: usize) -> Cluster {
        Cluster::start_with(servers, |_, agent| self.configure(agent))
    }

    fn try_count_writes(self, agent: &Agent) -> Result<usize, String> {
        let path = match self {
            Self::Agent => "/v1/kv/w/?keys&consistent",
            Self::Counter => "/counter",
            Self::Notes => "/notes/w",
        };
        let response = agent.request("GET", path, b"")?;
        if response.status == 404 {
            return Ok(0);
        }
        let body = response.ok()?;
        Ok(if self == Self::Counter { body.parse().expect("a number") } else { body.matches('w').count() })
    }

    /// Writes until there have been this many writes. A write with an unknown outcome may overshoot that.
    fn write_up_to(self, agent: &Agent, writes: usize) -> usize {
        wait_for("the writes", || {
            for number in self.try_count_writes(agent)?..writes {
                match self {
                    Self::Agent => agent.request("PUT", &format!("/v1/kv/w/{number}"), b"value"),
                    Self::Counter => agent.request("POST", "/counter", b""),
                    Self::Notes => agent.request("POST", "/notes/w", b"w"),
                }?
                .ok()?;
            }
            self.try_count_writes(agent)
        })
    }

    /// Waits until a linearizable read on each running server finds exactly this many writes.
    fn assert_write_count(self, cluster: &Cluster, writes: usize) {
        for server in cluster.running() {
            let count = wait_for("a read", || self.try_count_writes(&cluster.agents[server]));
            assert_eq!(count, writes, "{self:?} on {}", cluster.agents[server].name);
        }
    }
}

fn wait_for_event(cluster: &Cluster, server: usize, kind: &str, reason: &str) {
    let agent = &cluster.agents[server];
    wait_for(&format!("the event {kind} [{reason}]"), || {
        let events = agent.request("GET", "/v1/agent/autopilot/events?audit", b"")?.json();
        let matches = |event: &serde_json::Value| {
            event["Kind"] == kind && event["Reason"] == reason && event["Server"] == *agent.name
        };
        events
            .as_array()
            .is_some_and(|events| events.iter().any(matches))
            .then_some(())
            .ok_or(events.to_string())
    });
}

/// Returns the entries of a directory whose names contain `part`, sorted.
fn files_matching(directory: &Path, part: &str) -> Vec<PathBuf> {
    let found = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let mut paths: Vec<_> = found
        .filter(|entry| entry.file_name().to_string_lossy().contains(part))
        .map(|entry| entry.path())
        .collect();
    paths.sort();
    paths
}

fn flip_bit(path: &Path, offset: u64) {
    live_tests::faults::files::flip_bit(path, offset).expect("a file of that length");
}

/// Damages the first frame of the newest log segment, which is always durable.
fn damage_log(agent: &Agent) {
    flip_bit(&files_matching(&agent.data.join("log"), ".log").pop().expect("a segment"), 60);
}
