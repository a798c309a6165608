//! Measures membership convergence with many servers on a simulated network and clock.

use std::collections::BTreeSet;

use rand::RngExt;

use super::*;
use crate::gossip::Profile;

/// One-way latency.
const LATENCY: Duration = Duration::from_millis(1);

/// Source, destination and payload.
type Datagram = (SocketAddr, SocketAddr, Bytes);

struct Crowd {
    now: Instant,
    servers: BTreeMap<SocketAddr, Server>,
    /// Datagrams in flight, in arrival order.
    network: BTreeMap<(Instant, u64), Datagram>,
    sent: u64,
    /// Datagrams lost per thousand.
    lost: u32,
    /// A server isolated in both directions.
    cut_off: Option<SocketAddr>,
    rng: Xoshiro256PlusPlus,
}

struct Server {
    gossip: Gossip,
    greets: Instant,
}

impl Server {
    fn next(&self) -> Instant {
        self.gossip.next_timer().map_or(self.greets, |timer| timer.min(self.greets))
    }

    /// Counts the members it sees alive, including itself.
    fn sees(&self) -> usize {
        let list = self.gossip.publish.borrow();
        list.iter().filter(|member| member.liveness == Liveness::Alive).count()
    }
}

fn at(number: u16) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, 1], 1000 + number))
}

impl Crowd {
    fn new(lost: u32) -> Self {
        Self {
            now: Instant::now(),
            servers: BTreeMap::new(),
            network: BTreeMap::new(),
            sent: 0,
            lost,
            cut_off: None,
            rng: Xoshiro256PlusPlus::seed_from_u64(7),
        }
    }

    /// Starts a server that joins the first one.
    fn start(&mut self, number: u16) {
        let [address, raft, http] = [0, 10_000, 20_000].map(|port| at(port + number));
        let profile = Profile {
            id: format!("5d1c0f4e-8a64-4a32-9bb7-{number:012}"),
            name: format!("server-{number}"),
            datacenter: "dc1".into(),
            version: "0.1.0".into(),
            raft: Some(raft),
            http: Some(http),
            ..Profile::default()
        };
        let life = 1_700_000_000_000 + u64::from(number);
        let identity = Identity { profile, ..Identity::at(address, life, 0) };
        let mut gossip = Gossip::new(self.now, identity, None, Vec::new());
        if number > 0 {
            gossip.handle(self.now, Request::Join(vec![at(0)]));
        }
        self.servers.insert(address, Server { gossip, greets: self.now });
        self.carry(address);
    }

    /// Flushes a server's output, as its driver would.
    fn carry(&mut self, from: SocketAddr) {
        let gossip = &mut self.servers.get_mut(&from).expect("it runs").gossip;
        gossip.settle(self.now);
        while let Some((to, datagram)) = gossip.next_datagram() {
            assert!(datagram.len() <= INSIDE_BYTES_MAX);
            self.sent += 1;
            let cut_off = self.cut_off.is_some_and(|cut_off| [from, to].contains(&cut_off));
            if !cut_off && self.rng.random_range(0..1000) >= self.lost {
                self.network.insert((self.now + LATENCY, self.sent), (from, to, datagram));
            }
        }
    }

    fn run(&mut self, lasts: Duration) {
        let end = self.now + lasts;
        loop {
            let arrives = self.network.first_key_value().map_or(end, |((at, _), _)| *at);
            let (next, address) = self
                .servers
                .iter()
                .map(|(address, server)| (server.next(), *address))
                .min()
                .expect("some run");
            if arrives.min(next) >= end {
                self.now = end;
                return;
            }
            if arrives <= next {
                self.now = arrives;
                let mut reached = BTreeSet::new();
                while let Some(next) = self.network.first_entry().filter(|next| next.key().0 == arrives) {
                    let (from, to, datagram) = next.remove();
                    if let Some(server) = self.servers.get_mut(&to) {
                        server.gossip.receive(&datagram, from);
                        reached.insert(to);
                    }
                }
                // Flush once per instant: building the list dominates this test's run time.
                reached.into_iter().for_each(|address| self.carry(address));
                continue;
            }
            self.now = self.now.max(next);
            let server = self.servers.get_mut(&address).expect("it runs");
            if server.greets <= self.now {
                server.greets = self.now + GREET_INTERVAL;
                server.gossip.greet(self.now);
            } else {
                server.gossip.run_timers(self.now);
            }
            self.carry(address);
        }
    }

    /// Adds all servers to the Raft configuration.
    fn all_are_members(&mut self) {
        for address in self.servers.keys().copied().collect::<Vec<_>>() {
            let gossip = &mut self.servers.get_mut(&address).expect("it runs").gossip;
            gossip.handle(self.now, Request::FollowRaft { cluster: Some(ClusterId(1)), servers: Vec::new() });
            gossip.handle(self.now, Request::Bootstrapped);
            self.carry(address);
        }
    }

    /// Returns the time until every server sees all others.
    fn until_all_see_all(&mut self) -> Duration {
        let from = self.now;
        while self.servers.values().any(|server| server.sees() != self.servers.len()) {
            assert!(self.now - from < Duration::from_secs(120), "{:?}", self.seen());
            self.run(Duration::from_millis(100));
        }
        self.now - from
    }

    /// Returns each server's count of live members.
    fn seen(&self) -> Vec<usize> {
        self.servers.values().map(Server::sees).collect()
    }
}

#[test]
#[ignore = "slow"]
fn a_hundred_servers_know_each_other_within_seconds_of_the_last_start_and_so_does_a_newcomer() {
    let mut crowd = Crowd::new(10);
    for number in 0..99 {
        crowd.start(number);
    }
    assert!(crowd.until_all_see_all() <= Duration::from_secs(5));
    crowd.all_are_members();
    // Wait until the existing members are no longer gossiped about.
    crowd.run(Duration::from_secs(10));
    assert!(crowd.seen().iter().all(|seen| *seen == 99), "{:?}", crowd.seen());
    crowd.start(99);
    assert!(crowd.until_all_see_all() <= Duration::from_secs(5));
}

#[test]
fn a_server_that_answers_a_suspicion_stays_who_it_is() {
    let mut crowd = Crowd::new(0);
    for number in 0..3 {
        crowd.start(number);
    }
    crowd.until_all_see_all();
    crowd.cut_off = Some(at(2));
    crowd.run(Duration::from_millis(1200));
    crowd.cut_off = None;
    crowd.run(Duration::from_secs(5));
    let seen =
        crowd.servers[&at(0)].gossip.foca.iter_membership_state().find(|member| member.id().address == at(2));
    let seen = seen.map(|member| (member.state(), member.incarnation(), member.id().version));
    assert_eq!(seen, Some((State::Alive, 1, 0)), "it was suspected once");
}

impl Crowd {
    /// Starts a server at a numbered address, in place of any other, with no join addresses.
    fn replace(&mut self, number: u16, (id, name): (&str, &str), cluster_name: Option<&str>) {
        let mut profile =
            Profile { id: id.into(), name: name.into(), datacenter: "dc1".into(), ..Profile::default() };
        labels::add(&mut profile, cluster_name, 0);
        let identity = Identity { profile, ..Identity::at(at(number), 1_800_000_000_000 + self.sent, 0) };
        let gossip = Gossip::new(self.now, identity, None, Vec::new());
        self.servers.insert(at(number), Server { gossip, greets: self.now });
    }

    fn request(&mut self, number: u16, request: Request) {
        self.servers.get_mut(&at(number)).expect("it runs").gossip.handle(self.now, request);
        self.carry(at(number));
    }
}

#[test]
fn reconnecting_recruits_only_the_same_server() {
    let (shop, trial) = (Some("shop"), Some("trial"));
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
        for vacancy in [Duration::ZERO, Duration::from_secs(10)] {
            let mut crowd = Crowd::new(0);
            for number in 0..3 {
                crowd.replace(number, (&format!("id{number}"), &format!("n{number}")), cluster_name);
                crowd.request(number, Request::Join((number > 0).then(|| at(0)).into_iter().collect()));
                crowd.request(
                    number,
                    Request::FollowRaft { cluster: Some(ClusterId(7)), servers: Vec::new() },
                );
            }
            crowd.run(Duration::from_secs(5));
            assert_eq!(crowd.servers[&at(2)].sees(), 3);
            crowd.servers.remove(&at(2));
            crowd.run(vacancy);
            crowd.replace(2, successor, successor_cluster);
            crowd.request(2, Request::Join(joins.then(|| at(0)).into_iter().collect()));
            crowd.run(Duration::from_secs(20));
            let seen = [0, 2].map(|number| crowd.servers[&at(number)].sees());
            let case = (cluster_name, successor, successor_cluster, joins, vacancy);
            assert_eq!(seen, if is_member { [3, 3] } else { [2, 1] }, "{case:?}");
        }
    }
}
