//! One network namespace per server, connected by a bridge that the test can also reach.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};

use live_tests::Agent;

/// The prefix of all namespace and device names. The process id follows it.
const PREFIX: &str = "aplin";

/// The namespaces of one test. Deleted on drop.
#[derive(Debug)]
pub(crate) struct Namespaces {
    names: Vec<String>,
    bridge: String,
    /// The first three octets of all addresses.
    network: String,
    /// The process that delays the packets between servers.
    delay: Option<Child>,
    /// Names and addresses derive from the process id, so only one test at a time may use them.
    _exclusive: MutexGuard<'static, ()>,
}

fn ip(arguments: &[&str]) -> Result<String, String> {
    let output = Command::new("ip").args(arguments).output().map_err(|error| format!("ip: {error}"))?;
    if output.status.success() {
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    } else {
        Err(format!("ip {}: {}", arguments.join(" "), String::from_utf8_lossy(&output.stderr).trim()))
    }
}

impl Namespaces {
    /// Creates `count` namespaces, after removing the leftovers of killed tests.
    ///
    /// # Errors
    /// If this machine does not allow it. Nothing is left behind in that case.
    pub(crate) fn create(count: usize) -> Result<Self, String> {
        static EXCLUSIVE: Mutex<()> = Mutex::new(());
        let exclusive = EXCLUSIVE.lock().unwrap_or_else(PoisonError::into_inner);
        remove_leftovers()?;
        let process = std::process::id();
        let network = format!("10.{}.{}", 64 + process / 250 % 128, 1 + process % 250);
        let mut namespaces = Self {
            names: Vec::new(),
            bridge: format!("{PREFIX}{process}"),
            network,
            delay: None,
            _exclusive: exclusive,
        };
        namespaces.set_up(count)?;
        Ok(namespaces)
    }

    fn set_up(&mut self, count: usize) -> Result<(), String> {
        ip(&["link", "add", &self.bridge, "type", "bridge"])?;
        ip(&["addr", "add", &format!("{}.254/24", self.network), "dev", &self.bridge])?;
        ip(&["link", "set", &self.bridge, "up"])?;
        for number in 1..=count {
            let name = format!("{}-{number}", self.bridge);
            ip(&["netns", "add", &name])?;
            self.names.push(name.clone());
            // Device names have at most 15 characters.
            let host_device = format!("{}v{number}", self.bridge);
            ip(&["link", "add", &host_device, "type", "veth", "peer", "name", "eth0", "netns", &name])?;
            ip(&["link", "set", &host_device, "master", &self.bridge])?;
            ip(&["link", "set", &host_device, "up"])?;
            ip(&["-n", &name, "addr", "add", &format!("{}/24", self.address(number)), "dev", "eth0"])?;
            ip(&["-n", &name, "link", "set", "eth0", "up"])?;
            ip(&["-n", &name, "link", "set", "lo", "up"])?;
        }
        Ok(())
    }

    /// Returns the address of a server, numbered from 1.
    fn address(&self, number: usize) -> String {
        format!("{}.{number}", self.network)
    }

    /// Assigns a server to its namespace.
    pub(crate) fn assign(&self, number: usize, agent: &mut Agent) {
        let address = self.address(number);
        agent.http = format!("{address}:8500");
        agent.raft = format!("{address}:8300");
        agent.gossip = format!("{address}:8301");
        agent.namespace = Some(self.names[number - 1].clone());
    }

    /// Routes all traffic between servers through `program`, a build of `link_delay.c`. The test's own traffic is not
    /// delayed.
    pub(crate) fn delay_links(&mut self, program: &Path, round_trip_ms: u32) {
        let devices: Vec<String> =
            (1..=self.names.len()).map(|number| format!("{}t{number}", self.bridge)).collect();
        let mut command = Command::new(program);
        command
            .arg((round_trip_ms / 2).to_string())
            .args(&devices)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let output = self
            .delay
            .insert(command.spawn().expect("failed to spawn the program"))
            .stdout
            .take()
            .expect("a pipe");
        BufReader::new(output).lines().next().expect("the devices exist").expect("a line");
        for (number, (name, device)) in (1..).zip(self.names.iter().zip(&devices)) {
            ip(&["link", "set", device, "netns", name]).expect("the device moves");
            ip(&["-n", name, "link", "set", device, "up"]).expect("the device starts");
            for other in (1..=devices.len()).filter(|other| *other != number) {
                ip(&["-n", name, "route", "add", &self.address(other), "dev", device])
                    .expect("a route can be set");
            }
        }
    }

    /// Drops all traffic from one server to another. Both are indexes from 0.
    pub(crate) fn block(&self, from: usize, to: usize) {
        let address = self.address(to + 1);
        ip(&["-n", &self.names[from], "route", "replace", "blackhole", &address])
            .expect("a route can be set");
    }

    /// Drops all traffic to the ports of a server. Connections that it opens itself keep working.
    pub(crate) fn block_inbound(&self, server: usize) {
        let rules = "add table inet wall; add chain inet wall input { type filter hook input priority 0; }; \
                     add rule inet wall input tcp dport 8300-8500 drop; add rule inet wall input udp dport 8301 drop";
        ip(&["netns", "exec", &self.names[server], "nft", rules]).expect("nftables accepts the rules");
    }

    /// Ends all partitions.
    pub(crate) fn heal(&self) {
        for name in &self.names {
            ip(&["-n", name, "route", "flush", "type", "blackhole"]).expect("routes can be removed");
        }
    }
}

impl Drop for Namespaces {
    fn drop(&mut self) {
        if let Some(mut delay) = self.delay.take() {
            // This closes its input, on which it exits.
            let _ = delay.wait();
        }
        for (index, name) in self.names.iter().enumerate() {
            // The kernel frees the devices of a namespace later, and the next test needs their names.
            let _ = ip(&["link", "delete", &format!("{}v{}", self.bridge, index + 1)]);
            let _ = ip(&["netns", "delete", name]);
        }
        let _ = ip(&["link", "delete", &self.bridge]);
    }
}

/// Removes the namespaces and bridges of processes that have exited.
fn remove_leftovers() -> Result<(), String> {
    let dead_owner = |name: &str| {
        let process = name.strip_prefix(PREFIX)?.split(['-', 'v']).next()?.parse::<u32>().ok()?;
        (!Path::new(&format!("/proc/{process}")).exists()).then_some(process)
    };
    for line in ip(&["netns", "list"])?.lines() {
        let name = line.split_whitespace().next().unwrap_or_default();
        if dead_owner(name).is_some() {
            ip(&["netns", "delete", name])?;
        }
    }
    for line in ip(&["-o", "link", "show", "type", "bridge"])?.lines() {
        let name = line.split_whitespace().nth(1).unwrap_or_default().trim_end_matches(':');
        if dead_owner(name).is_some() {
            ip(&["link", "delete", name])?;
        }
    }
    Ok(())
}
