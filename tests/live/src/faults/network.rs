//! One network namespace per server, connected by a router that drops and delays packets. It needs root and `ip`.
//!
//! The router runs in user space, on TUN devices, because many kernels lack netem. The namespaces have no names and no
//! route to the outside, so any number of networks can coexist, and a killed test leaves nothing behind.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::net::Ipv4Addr;
use std::os::fd::{AsFd, AsRawFd};
use std::path::PathBuf;
use std::process::Command;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use nix::poll::{PollFd, PollFlags, poll};
use nix::sched::{CloneFlags, setns, unshare};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tun_rs::{DeviceBuilder, SyncDevice};

use super::run_tool;
use crate::Agent;

/// Large, because the router's cost is per packet.
const MTU: usize = 32_000;
/// The largest packet that passes [`Effect::DropLarge`].
const SMALL_PACKET: usize = 1400;
const DELAYED_PACKETS_MAX: usize = 16_384;
const THREAD_NAMESPACE: &str = "/proc/thread-self/ns/net";

/// A server's port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[allow(missing_docs, reason = "the names suffice")]
pub enum Port {
    Raft = 8300,
    Gossip = 8301,
    Http = 8500,
}

/// What happens to a packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Effect {
    /// It is dropped.
    DropAll,
    /// It is dropped if it exceeds 1,400 bytes, as with a wrong MTU.
    DropLarge,
    /// It is delayed by this many milliseconds.
    Delay(u32),
    /// It is dropped with this probability, in percent.
    Lose(u32),
}

/// A fault of the packets from one server to another. Servers are indexed from 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rule {
    /// The index of the sending server.
    pub from: usize,
    /// The index of the receiving server.
    pub to: usize,
    /// The destination port; `None` for all packets.
    pub port: Option<Port>,
    /// What happens to the packets that match.
    pub effect: Effect,
}

/// The network of one cluster.
#[derive(Debug)]
pub struct Network {
    namespaces: Vec<File>,
    original: File,
    rules: Arc<Mutex<Vec<Rule>>>,
}

impl Network {
    /// Creates a network for this many servers. Until it is dropped, the calling thread is a client on it, along with
    /// the threads and processes that it starts. Clients always reach every server.
    ///
    /// # Errors
    /// If this machine does not allow it.
    pub fn create(servers: usize) -> io::Result<Self> {
        let original = File::open(THREAD_NAMESPACE)?;
        let mut network = Self { namespaces: Vec::new(), original, rules: Arc::default() };
        let mut devices = Vec::new();
        for host in 0..=servers {
            unshare(CloneFlags::CLONE_NEWNET)?;
            network.namespaces.push(File::open(THREAD_NAMESPACE)?);
            devices.push(DeviceBuilder::new().name("eth0").build_sync()?);
            let address = format!("address add {}/24 dev eth0", Self::address(host));
            for arguments in ["link set lo up", &format!("link set eth0 mtu {MTU} qlen 4096 up"), &address] {
                run_tool(Command::new("ip").args(arguments.split(' ')))?;
            }
        }
        let rules = Arc::downgrade(&network.rules);
        std::thread::spawn(move || route(&devices, &rules));
        Ok(network)
    }

    /// Returns a server's address.
    #[must_use]
    pub const fn address(server: usize) -> Ipv4Addr {
        Ipv4Addr::new(10, 0, 0, server as u8 + 1)
    }

    /// Returns the path of a server's namespace, for `nsenter`.
    #[must_use]
    pub fn namespace(&self, server: usize) -> PathBuf {
        format!("/proc/{}/fd/{}", std::process::id(), self.namespaces[server].as_raw_fd()).into()
    }

    /// Makes an agent run as this server.
    pub fn assign(&self, server: usize, agent: &mut Agent) {
        [agent.http, agent.raft, agent.gossip] = [Port::Http, Port::Raft, Port::Gossip]
            .map(|port| format!("{}:{}", Self::address(server), port as u16));
        agent.namespace = Some(self.namespace(server));
        agent.env.push(("AUTOPILOT_AGENT_INSECURE", "true".into()));
    }

    /// Replaces all rules. The delays of several rules add up.
    pub fn set_rules(&self, rules: impl IntoIterator<Item = Rule>) {
        *self.rules.lock() = rules.into_iter().collect();
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        let _ = setns(&self.original, CloneFlags::CLONE_NEWNET);
    }
}

/// Forwards packets until the network is dropped.
fn route(devices: &[SyncDevice], rules: &Weak<Mutex<Vec<Rule>>>) {
    // A real network does not wait for the servers' CPU. With an equal share, the router falls behind on a busy machine.
    let _ = rustix::process::nice(-15);
    let mut polled: Vec<_> =
        devices.iter().map(|device| PollFd::new(device.as_fd(), PollFlags::POLLIN)).collect();
    let mut delayed: BTreeMap<(Instant, u64), (usize, Vec<u8>)> = BTreeMap::new();
    let (mut buffer, mut sequence) = (vec![0; MTU], 0);
    while let Some(rules) = rules.upgrade() {
        let next = delayed.keys().next().map(|(due, _)| due.saturating_duration_since(Instant::now()));
        let timeout_ms = next.and_then(|wait| u8::try_from(wait.as_millis() + 1).ok()).unwrap_or(u8::MAX);
        if poll(&mut polled, timeout_ms).is_err() {
            continue;
        }
        for from in (0..devices.len()).filter(|from| polled[*from].any() == Some(true)) {
            let Ok(length) = devices[from].recv(&mut buffer) else { continue };
            let packet = &buffer[..length];
            match forward(&rules.lock(), from, packet).filter(|(to, _)| *to < devices.len()) {
                Some((to, Duration::ZERO)) => drop(devices[to].send(packet)),
                Some((to, delay)) if delayed.len() < DELAYED_PACKETS_MAX => {
                    sequence += 1;
                    delayed.insert((Instant::now() + delay, sequence), (to, packet.to_vec()));
                }
                _ => {}
            }
        }
        while let Some(due) = delayed.first_entry().filter(|first| first.key().0 <= Instant::now()) {
            let (to, packet) = due.remove();
            let _ = devices[to].send(&packet);
        }
    }
}

/// Returns a packet's receiver and delay, or `None` to drop it.
fn forward(rules: &[Rule], from: usize, packet: &[u8]) -> Option<(usize, Duration)> {
    // An IPv4 header without options ends with the destination. The ports of TCP or UDP follow it.
    let [0x45, .., host, _, _, high, low] = *packet.first_chunk::<24>()? else { return None };
    let to = usize::from(host).checked_sub(1)?;
    let port = u16::from_be_bytes([high, low]);
    let matches =
        |rule: &&Rule| (rule.from, rule.to) == (from, to) && rule.port.is_none_or(|it| it as u16 == port);
    let mut delay = Duration::ZERO;
    for rule in rules.iter().filter(matches) {
        match rule.effect {
            Effect::Delay(milliseconds) => delay += Duration::from_millis(milliseconds.into()),
            Effect::DropLarge if packet.len() <= SMALL_PACKET => {}
            Effect::Lose(percent) if rand::random_range(0..100) >= percent => {}
            Effect::DropAll | Effect::DropLarge | Effect::Lose(_) => return None,
        }
    }
    Some((to, delay))
}
