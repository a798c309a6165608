//! A cluster of server processes.

use std::sync::{Condvar, Mutex};

use serde_json::Value;
use tempfile::TempDir;

use crate::{Agent, wait_for};

/// Even idle servers need the processor for their timers. With too many at once, none keeps up on a busy machine.
const TESTS_PER_CORE: usize = 3;
static RUNNING_TESTS: Mutex<usize> = Mutex::new(0);
static TEST_ENDED: Condvar = Condvar::new();

/// Allows a test to run clusters, until its thread ends.
struct Permit;

impl Permit {
    fn acquire() -> Self {
        let limit = TESTS_PER_CORE * std::thread::available_parallelism().map_or(1, usize::from);
        let running = RUNNING_TESTS.lock().expect("no holder panics");
        *TEST_ENDED.wait_while(running, |running| *running >= limit).expect("no holder panics") += 1;
        Self
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        *RUNNING_TESTS.lock().expect("no holder panics") -= 1;
        TEST_ENDED.notify_one();
    }
}

thread_local! {
    static PERMIT: Permit = Permit::acquire();
}

/// A cluster whose data is in a temporary directory. Deleted on drop.
#[derive(Debug)]
pub struct Cluster {
    /// The servers, in the order in which they were added.
    pub agents: Vec<Agent>,
    dir: TempDir,
    /// The size of the initial configuration.
    bootstrap_expect: usize,
}

/// A member of the Raft configuration, as the API reports it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The server id.
    pub id: String,
    /// Whether it is a voter.
    pub voter: bool,
    /// Whether it is the leader.
    pub leader: bool,
}

impl Cluster {
    /// Starts this many servers and waits until all of them are healthy voters.
    ///
    /// # Panics
    /// If they do not come up.
    #[must_use]
    pub fn start(count: usize) -> Self {
        Self::start_with(count, |_, _| {})
    }

    /// Like [`Cluster::start`], but calls `configure` on each server first. Servers are numbered from 1.
    ///
    /// # Panics
    /// If they do not come up.
    #[must_use]
    pub fn start_with(count: usize, configure: impl Fn(usize, &mut Agent)) -> Self {
        PERMIT.with(|_| ());
        let dir = TempDir::new().expect("a temporary directory");
        let mut cluster = Self { agents: Vec::new(), dir, bootstrap_expect: count };
        for number in 1..=count {
            let mut agent = Agent::new(cluster.dir.path(), &format!("n{number}"));
            configure(number, &mut agent);
            cluster.agents.push(agent);
            cluster.restart(number - 1);
        }
        cluster.wait_until_stable();
        cluster
    }

    /// Starts another server that joins the running ones, and returns its index.
    pub fn add(&mut self, name: &str, extra_flags: &[&str]) -> usize {
        self.add_with(name, extra_flags, |_| {})
    }

    /// Like [`Cluster::add`], but calls `configure` on the server first.
    pub fn add_with(&mut self, name: &str, extra_flags: &[&str], configure: impl Fn(&mut Agent)) -> usize {
        let mut agent = Agent::new(self.dir.path(), name);
        configure(&mut agent);
        self.agents.push(agent);
        self.restart_with(self.agents.len() - 1, extra_flags);
        self.agents.len() - 1
    }

    /// Restarts a stopped server with the same addresses and data.
    pub fn restart(&mut self, server: usize) {
        let expect = self.bootstrap_expect.to_string();
        self.restart_with(server, &["--bootstrap-expect", &expect]);
    }

    fn restart_with(&mut self, server: usize, extra_flags: &[&str]) {
        let joins: Vec<String> = self
            .agents
            .iter()
            .enumerate()
            .filter(|(n, a)| *n != server && a.is_up())
            .map(|(_, a)| a.gossip.clone())
            .collect();
        let mut arguments = extra_flags.to_vec();
        for join in &joins {
            arguments.extend(["--join", join]);
        }
        self.agents[server].start(&arguments);
    }

    /// Returns the directory that holds all data and logs.
    #[must_use]
    pub fn dir(&self) -> &std::path::Path {
        self.dir.path()
    }

    /// Keeps that directory when the cluster is dropped.
    pub fn keep_dir(&mut self) {
        self.dir.disable_cleanup(true);
    }

    /// Returns the Raft configuration, queried through one server.
    ///
    /// # Errors
    /// If the request fails.
    pub fn members(&self, via: usize) -> Result<Vec<Member>, String> {
        let body = self.agents[via].request("GET", "/v1/operator/raft/configuration", b"")?.ok()?;
        let response: Value = serde_json::from_str(&body).map_err(|error| error.to_string())?;
        let servers = response["Servers"].as_array().ok_or("no servers")?;
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        Ok(servers
            .iter()
            .map(|server| Member {
                id: text(&server["ID"]),
                voter: server["Voter"] == true,
                leader: server["Leader"] == true,
            })
            .collect())
    }

    /// Returns the indexes of the running servers.
    #[must_use]
    pub fn running(&self) -> Vec<usize> {
        (0..self.agents.len()).filter(|n| self.agents[*n].is_up()).collect()
    }

    /// Waits for a leader and returns its index.
    ///
    /// # Panics
    /// On timeout.
    #[must_use]
    pub fn leader(&self) -> usize {
        wait_for("a leader", || {
            for via in self.running() {
                let Ok(members) = self.members(via) else { continue };
                let leader = members.iter().find(|member| member.leader).map(|member| member.id.clone());
                if let Some(index) =
                    leader.and_then(|id| self.agents.iter().position(|a| a.id == id && a.is_up()))
                {
                    return Ok(index);
                }
            }
            Err("no server reports a running leader".to_owned())
        })
    }

    /// Returns the index of a running server other than the leader.
    ///
    /// # Panics
    /// If there is none.
    #[must_use]
    pub fn follower(&self) -> usize {
        let leader = self.leader();
        self.running().into_iter().find(|n| *n != leader).expect("another server")
    }

    /// Waits until autopilot reports the cluster as healthy and every running server is a voter.
    ///
    /// # Panics
    /// On timeout.
    pub fn wait_until_stable(&self) {
        wait_for("a healthy cluster of voters", || {
            let running = self.running();
            for via in &running {
                let response = self.agents[*via].request("GET", "/v1/operator/autopilot/health", b"")?;
                if response.json()["Healthy"] != true {
                    return Err(format!("{}: {} {}", self.agents[*via].name, response.status, response.body));
                }
                let voters = self.members(*via)?.iter().filter(|member| member.voter).count();
                if voters != running.len() {
                    return Err(format!("{voters} of {} vote", running.len()));
                }
            }
            Ok(())
        });
    }

    /// Waits until the running servers are the only members, all are stable, and there is no finding.
    ///
    /// # Panics
    /// On timeout.
    pub fn wait_until_no_findings(&self, after: &str) {
        wait_for(&format!("no findings after {after}"), || {
            let response = self.agents[self.leader()].request("GET", "/v1/operator/autopilot/state", b"")?;
            let state = response.json();
            let servers = state["Servers"].as_object().ok_or(&response.body)?;
            // Some findings wait until a server is stable.
            let is_stable = |server: &Value| {
                let stable_for = server["StableFor"].as_str().unwrap_or_default().trim_end_matches('s');
                stable_for
                    .parse()
                    .map_or(stable_for.contains('m') && !stable_for.ends_with('m'), |it: f64| it > 2.5)
            };
            if servers.len() != self.running().len() || !servers.values().all(is_stable) {
                return Err(response.body);
            }
            if state["Notes"].is_null() { Ok(()) } else { Err(state["Notes"].to_string()) }
        });
    }

    /// Writes a key through one server.
    ///
    /// # Errors
    /// If the write was not acknowledged. It may still have been applied.
    pub fn write(&self, through: usize, key: &str, value: &str) -> Result<(), String> {
        let response = self.agents[through].request("PUT", &format!("/v1/kv/{key}"), value.as_bytes())?;
        let body = response.ok()?;
        if body.trim() == "true" { Ok(()) } else { Err(body) }
    }

    /// Reads a key from one server's local state.
    ///
    /// # Errors
    /// If the key is missing or the request fails.
    pub fn read_local(&self, from: usize, key: &str) -> Result<String, String> {
        self.agents[from].request("GET", &format!("/v1/kv/{key}?raw&stale"), b"")?.ok()
    }

    /// Asserts that a write through each running server is replicated to all of them.
    ///
    /// # Panics
    /// If it is not.
    pub fn assert_writes_replicate(&self, label: &str) {
        for through in self.running() {
            let key = format!("serves/{}/{through}", label.replace(' ', "-"));
            wait_for("a write", || self.write(through, &key, label));
            for from in self.running() {
                wait_for("the value", || {
                    let value = self.read_local(from, &key)?;
                    if value == label { Ok(()) } else { Err(value) }
                });
            }
        }
    }
}
