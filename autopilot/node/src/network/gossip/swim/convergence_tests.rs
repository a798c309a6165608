//! Measures membership convergence with many servers on a simulated network and clock.

use std::collections::BTreeSet;

use rand::RngExt;

use super::*;
use crate::network::gossip::Profile;

/// One-way latency.
const LATENCY: Duration = Duration::from_millis(1);

/// Source, destination and payload.
type Datagram = (SocketAddr, SocketAddr, Bytes);

struct Simulation {
    now: Instant,
    servers: BTreeMap<SocketAddr, Server>,
    /// Datagrams in flight, in arrival order.
    network: BTreeMap<(Instant, u64), Datagram>,
    sent: u64,
    loss_permille: u32,
    /// A server isolated in both directions.
    isolated: Option<SocketAddr>,
    rng: Xoshiro256PlusPlus,
}

struct Server {
    gossip: Gossip,
    next_announcement: Instant,
}

impl Server {
    fn next(&self) -> Instant {
        self.gossip.next_timer().map_or(self.next_announcement, |timer| timer.min(self.next_announcement))
    }

    /// Counts the members it sees alive, including itself.
    fn alive_count(&self) -> usize {
        let list = self.gossip.member_list.borrow();
        list.iter().filter(|member| member.liveness == Liveness::Alive).count()
    }
}

fn address_of(number: u16) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, 1], 1000 + number))
}

impl Simulation {
    fn new(loss_permille: u32) -> Self {
        Self {
            now: Instant::now(),
            servers: BTreeMap::new(),
            network: BTreeMap::new(),
            sent: 0,
            loss_permille,
            isolated: None,
            rng: Xoshiro256PlusPlus::seed_from_u64(7),
        }
    }

    /// Starts a server that joins the first one.
    fn start(&mut self, number: u16) {
        let [address, raft, http] = [0, 10_000, 20_000].map(|port| address_of(port + number));
        let profile = Profile {
            id: format!("5d1c0f4e-8a64-4a32-9bb7-{number:012}"),
            name: format!("server-{number}"),
            datacenter: "dc1".into(),
            version: "0.1.0".into(),
            raft: Some(raft),
            http: Some(http),
            ..Profile::default()
        };
        let generation = 1_700_000_000_000 + u64::from(number);
        let identity = Identity { profile, ..Identity::at(address, generation, 0) };
        let mut gossip = Gossip::new(self.now, identity, None, Vec::new());
        if number > 0 {
            gossip.handle(Request::Join(vec![address_of(0)]));
        }
        self.servers.insert(address, Server { gossip, next_announcement: self.now });
        self.flush(address);
    }

    /// Flushes a server's output, as its driver would.
    fn flush(&mut self, from: SocketAddr) {
        let gossip = &mut self.servers.get_mut(&from).expect("a running server").gossip;
        gossip.finish_step(self.now);
        while let Some((to, datagram)) = gossip.next_datagram() {
            assert!(datagram.len() <= PAYLOAD_BYTES_MAX);
            self.sent += 1;
            let isolated = self.isolated.is_some_and(|isolated| [from, to].contains(&isolated));
            if !isolated && self.rng.random_range(0..1000) >= self.loss_permille {
                self.network.insert((self.now + LATENCY, self.sent), (from, to, datagram));
            }
        }
    }

    fn run(&mut self, duration: Duration) {
        let end = self.now + duration;
        loop {
            let next_arrival = self.network.first_key_value().map_or(end, |((time, _), _)| *time);
            let (next, address) = self
                .servers
                .iter()
                .map(|(address, server)| (server.next(), *address))
                .min()
                .expect("at least one server");
            if next_arrival.min(next) >= end {
                self.now = end;
                return;
            }
            if next_arrival <= next {
                self.now = next_arrival;
                let mut receivers = BTreeSet::new();
                while let Some(next) = self.network.first_entry().filter(|next| next.key().0 == next_arrival)
                {
                    let (from, to, datagram) = next.remove();
                    if let Some(server) = self.servers.get_mut(&to) {
                        server.gossip.receive(&datagram, from);
                        receivers.insert(to);
                    }
                }
                // Flush once per instant: building the list dominates this test's run time.
                receivers.into_iter().for_each(|address| self.flush(address));
                continue;
            }
            self.now = self.now.max(next);
            let server = self.servers.get_mut(&address).expect("a running server");
            if server.next_announcement <= self.now {
                server.next_announcement = self.now + ANNOUNCE_INTERVAL;
                server.gossip.send_announcements(self.now);
            } else {
                server.gossip.run_timers(self.now);
            }
            self.flush(address);
        }
    }

    /// Adds all servers to the Raft configuration.
    fn add_all_to_raft(&mut self) {
        for address in self.servers.keys().copied().collect::<Vec<_>>() {
            let gossip = &mut self.servers.get_mut(&address).expect("a running server").gossip;
            gossip.handle(Request::FollowRaft { cluster: Some(ClusterId(1)), servers: Vec::new() });
            gossip.handle(Request::Bootstrapped);
            self.flush(address);
        }
    }

    /// Returns the time until every server sees all others.
    fn run_until_converged(&mut self) -> Duration {
        let started = self.now;
        while self.servers.values().any(|server| server.alive_count() != self.servers.len()) {
            assert!(self.now - started < Duration::from_secs(120), "{:?}", self.alive_counts());
            self.run(Duration::from_millis(100));
        }
        self.now - started
    }

    fn alive_counts(&self) -> Vec<usize> {
        self.servers.values().map(Server::alive_count).collect()
    }
}

#[test]
fn many_servers_and_a_new_one_converge_quickly() {
    let last = std::env::var("GOSSIP_SERVERS").map_or(25, |count| count.parse().expect("a number")) - 1;
    let mut sim = Simulation::new(10);
    for number in 0..last {
        sim.start(number);
    }
    assert!(sim.run_until_converged() <= Duration::from_secs(5));
    sim.add_all_to_raft();
    // Wait until the existing members are no longer gossiped about.
    sim.run(Duration::from_secs(10));
    assert!(sim.alive_counts().iter().all(|count| *count == usize::from(last)), "{:?}", sim.alive_counts());
    sim.start(last);
    assert!(sim.run_until_converged() <= Duration::from_secs(5));
}

#[test]
fn refuted_suspicion_keeps_the_identity() {
    let mut sim = Simulation::new(0);
    for number in 0..3 {
        sim.start(number);
    }
    sim.run_until_converged();
    sim.isolated = Some(address_of(2));
    sim.run(Duration::from_millis(1200));
    sim.isolated = None;
    sim.run(Duration::from_secs(5));
    let observed = sim.servers[&address_of(0)]
        .gossip
        .foca
        .iter_membership_state()
        .find(|member| member.id().address == address_of(2));
    // A refutation raises the SWIM incarnation. A member that was declared down would have a higher `version`.
    let observed = observed.map(|member| (member.state(), member.incarnation(), member.id().version));
    assert_eq!(observed, Some((State::Alive, 1, 0)), "one refuted suspicion and no new identity");
}

impl Simulation {
    /// Starts a server at a numbered address, in place of any other, with no join addresses.
    fn replace(&mut self, number: u16, (id, name): (&str, &str), cluster_name: Option<&str>) {
        let mut profile = Profile {
            id: id.into(),
            name: name.into(),
            datacenter: "dc1".into(),
            raft: Some(address_of(10_000 + number)),
            http: Some(address_of(20_000 + number)),
            ..Profile::default()
        };
        labels::add(&mut profile, cluster_name, 0);
        let identity =
            Identity { profile, ..Identity::at(address_of(number), 1_800_000_000_000 + self.sent, 0) };
        let gossip = Gossip::new(self.now, identity, None, Vec::new());
        self.servers.insert(address_of(number), Server { gossip, next_announcement: self.now });
    }

    fn request(&mut self, number: u16, request: Request) {
        self.servers.get_mut(&address_of(number)).expect("a running server").gossip.handle(request);
        self.flush(address_of(number));
    }
}

#[test]
fn reconnect_admits_only_the_same_server() {
    let (shop, trial) = (Some("shop"), Some("trial"));
    // The successor takes over the address of n2, with the given id and name. `joins` is whether it has a join address,
    // and `is_member` whether it should be admitted.
    for (cluster_name, successor, successor_cluster, joins, is_member) in [
        (None, ("other", "other"), None, false, false),
        (None, ("other", "other"), None, true, true),
        (None, ("new id", "n2"), None, false, true),
        (None, ("id2", "renamed"), None, false, true),
        (shop, ("id2", "n2"), shop, false, true),
        (shop, ("id2", "n2"), trial, false, false),
        (shop, ("id2", "n2"), trial, true, false),
        (shop, ("id2", "n2"), None, false, false),
        (None, ("id2", "n2"), trial, false, false),
        (None, ("id2", "n2"), shop, true, true),
    ] {
        // The address is taken before or after the others notice the failure.
        for downtime in [Duration::ZERO, Duration::from_secs(10)] {
            let mut sim = Simulation::new(0);
            for number in 0..3 {
                sim.replace(number, (&format!("id{number}"), &format!("n{number}")), cluster_name);
                sim.request(number, Request::Join((number > 0).then(|| address_of(0)).into_iter().collect()));
                sim.request(number, Request::FollowRaft { cluster: Some(ClusterId(7)), servers: Vec::new() });
            }
            sim.run(Duration::from_secs(5));
            assert_eq!(sim.servers[&address_of(2)].alive_count(), 3);
            sim.servers.remove(&address_of(2));
            sim.run(downtime);
            sim.replace(2, successor, successor_cluster);
            sim.request(2, Request::Join(joins.then(|| address_of(0)).into_iter().collect()));
            sim.run(Duration::from_secs(20));
            let alive_counts = [0, 2].map(|number| sim.servers[&address_of(number)].alive_count());
            let case = (cluster_name, successor, successor_cluster, joins, downtime);
            assert_eq!(alive_counts, if is_member { [3, 3] } else { [2, 1] }, "{case:?}");
        }
    }
}

const CLUSTER: ClusterId = ClusterId::bootstrapped(7 << 32);

impl Simulation {
    /// Starts a server that joins the first one, with the data of a cluster of the first two.
    fn start_with_data(&mut self, number: u16, id: &str, cluster: ClusterId) {
        self.replace(number, (id, &format!("n{number}")), None);
        let servers = [0, 1].map(|number| (format!("id{number}"), address_of(10_000 + number))).into();
        self.request(number, Request::FollowRaft { cluster: Some(cluster), servers });
        self.request(number, Request::Join((number > 0).then(|| address_of(0)).into_iter().collect()));
        self.run(Duration::from_secs(2));
    }

    fn kill(&mut self, number: u16) {
        self.servers.remove(&address_of(number));
        self.run(Duration::from_secs(20));
    }
}

#[test]
fn refused_clone_is_not_taken_for_its_dead_original() {
    let mut sim = Simulation::new(0);
    for (number, id) in [(0, "id0"), (1, "id1"), (2, "id1")] {
        sim.start_with_data(number, id, CLUSTER);
    }
    sim.kill(2);
    sim.kill(1);
    // The original is removed for its silence.
    sim.request(0, Request::FollowRaft { cluster: Some(CLUSTER), servers: Vec::new() });
    let published = sim.servers[&address_of(0)].gossip.published();
    let dead = published.list.borrow()[1].clone();
    assert_eq!(
        (dead.profile.name.as_str(), dead.gossip, dead.liveness),
        ("n1", address_of(1), Liveness::Failed)
    );
    assert_eq!(published.peers.borrow()[0].gossip, address_of(1));
    for (number, is_known) in [(2, false), (1, true)] {
        sim.start_with_data(number, "id1", CLUSTER.successor(1));
        assert_eq!(published.related.lock()["id1"].is_at_known_address, is_known);
        sim.kill(number);
    }
}

#[test]
fn survivor_finds_an_empty_server_within_one_announcement_interval() {
    let mut sim = Simulation::new(0);
    sim.start_with_data(0, "id0", CLUSTER);
    sim.start_with_data(1, "id1", CLUSTER);
    sim.kill(1);
    sim.request(0, Request::FollowRaft { cluster: Some(CLUSTER.successor(1)), servers: Vec::new() });
    for attempt in 0..8 {
        sim.replace(1, (&format!("new{attempt}"), "n1"), None);
        sim.run(ANNOUNCE_INTERVAL + LATENCY * 10);
        assert_eq!(sim.alive_counts(), [2, 2]);
        sim.kill(1);
    }
}
