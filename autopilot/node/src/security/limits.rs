//! Request and connection limits per client address. The caller supplies the time.
//!
//! Each address has a token bucket that holds one second of requests and refills continuously.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Limit on tracked addresses; an evicted address starts with a full bucket.
const ADDRESSES_MAX: usize = 16 * 1024;

/// The limits per address; 0 means unlimited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LimitsConfig {
    pub(crate) requests_per_second: u32,
    pub(crate) connections: u32,
}

impl Default for LimitsConfig {
    /// No rate limit: behind a load balancer all clients share one address, and the server's bounded queues already
    /// refuse an overload. Three quarters of the connection slots, so that one address cannot lock out the others.
    fn default() -> Self {
        Self { requests_per_second: 0, connections: 1536 }
    }
}

/// The usage of all addresses.
#[derive(Debug, Default)]
pub(crate) struct Limits {
    config: Mutex<LimitsConfig>,
    clients: Mutex<BTreeMap<IpAddr, Client>>,
}

#[derive(Clone, Copy, Debug)]
struct Client {
    /// Requests left in the bucket.
    budget: f64,
    counted: Instant,
    connections: u32,
}

impl Client {
    fn at(&self, now: Instant, rate: f64) -> f64 {
        let since = now.saturating_duration_since(self.counted);
        since.as_secs_f64().mul_add(rate, self.budget).min(rate)
    }
}

/// Maps an IPv6 address to its /64 prefix, since one machine usually controls all of it.
fn machine(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => IpAddr::V6(Ipv6Addr::from_bits(address.to_bits() >> 64 << 64)),
        address @ IpAddr::V4(_) => address,
    }
}

impl Limits {
    pub(crate) fn new(config: LimitsConfig) -> Self {
        Self { config: Mutex::new(config), clients: Mutex::default() }
    }

    /// Replaces the limits and returns whether they changed.
    pub(crate) fn renew(&self, config: LimitsConfig) -> bool {
        std::mem::replace(&mut *self.config.lock(), config) != config
    }

    /// Counts a request.
    ///
    /// # Errors
    /// The rate limit is exceeded. Returns the time until the next request is allowed.
    pub(crate) fn request(&self, from: IpAddr, now: Instant) -> Result<(), Duration> {
        let rate = match self.config.lock().requests_per_second {
            0 => return Ok(()),
            rate => f64::from(rate),
        };
        let mut clients = self.clients.lock();
        let client = entry(&mut clients, machine(from), now, rate);
        let budget = client.at(now, rate);
        let served = budget >= 1.0;
        *client = Client { budget: if served { budget - 1.0 } else { budget }, counted: now, ..*client };
        if served { Ok(()) } else { Err(Duration::from_secs_f64((1.0 - budget) / rate)) }
    }

    /// Counts a connection until the returned guard is dropped.
    pub(crate) fn connected(&self, from: IpAddr, now: Instant) -> Connected<'_> {
        let LimitsConfig { requests_per_second, connections } = *self.config.lock();
        let mut clients = self.clients.lock();
        let client = entry(&mut clients, machine(from), now, f64::from(requests_per_second));
        client.connections += 1;
        Connected { limits: self, from, crowds: connections > 0 && client.connections > connections }
    }
}

/// A guard for one counted connection.
#[derive(Debug)]
pub(crate) struct Connected<'a> {
    limits: &'a Limits,
    from: IpAddr,
    /// Whether it exceeds the limit.
    pub(crate) crowds: bool,
}

impl Drop for Connected<'_> {
    fn drop(&mut self) {
        if let Some(client) = self.limits.clients.lock().get_mut(&machine(self.from)) {
            client.connections = client.connections.saturating_sub(1);
        }
    }
}

fn entry(clients: &mut BTreeMap<IpAddr, Client>, from: IpAddr, now: Instant, rate: f64) -> &mut Client {
    if clients.len() >= ADDRESSES_MAX && !clients.contains_key(&from) {
        clients.retain(|_, client| client.connections > 0);
    }
    clients.entry(from).or_insert(Client { budget: rate, counted: now, connections: 0 })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limits(requests_per_second: u32, connections: u32) -> Limits {
        Limits::new(LimitsConfig { requests_per_second, connections })
    }

    fn ip(text: &str) -> IpAddr {
        text.parse().expect("an address")
    }

    #[test]
    fn a_client_gets_its_share_of_each_second_and_hears_when_to_come_back() {
        let (limits, start) = (limits(10, 0), Instant::now());
        let served =
            |at: Duration| (0..100).filter(|_| limits.request(ip("10.0.0.1"), start + at).is_ok()).count();
        assert_eq!(served(Duration::ZERO), 10);
        let later = limits.request(ip("10.0.0.1"), start).expect_err("too many");
        assert!(later > Duration::ZERO && later <= Duration::from_millis(100), "{later:?}");
        assert!(limits.request(ip("10.0.0.2"), start).is_ok(), "others are not concerned");
        assert_eq!(served(Duration::from_millis(501)), 5);
        assert_eq!(served(Duration::from_secs(3600)), 10, "nothing is saved up");
    }

    #[test]
    fn by_default_no_request_rate_is_refused() {
        let (limits, now) = (Limits::default(), Instant::now());
        assert!((0..200_000).all(|_| limits.request(ip("10.0.0.1"), now).is_ok()));
    }

    #[test]
    fn connections_count_until_they_end() {
        let (limits, now) = (limits(0, 2), Instant::now());
        let from = ip("10.0.0.1");
        let connect = || limits.connected(from, now);
        let (first, second, third) = (connect(), connect(), connect());
        assert_eq!([first.crowds, second.crowds, third.crowds], [false, false, true]);
        drop(first);
        assert!(connect().crowds, "two are open");
        drop((second, third));
        assert!(!connect().crowds);
        assert!((0..1000).all(|_| limits.request(from, now).is_ok()), "0 is no limit");
    }

    #[test]
    fn one_machine_is_one_client_whichever_of_its_addresses_it_uses() {
        assert_eq!(machine(ip("2001:db8::1")), machine(ip("2001:db8::ffff:1")));
        assert_ne!(machine(ip("2001:db8:0:1::1")), machine(ip("2001:db8::1")));
        assert_eq!(machine(ip("::ffff:10.0.0.1")), ip("10.0.0.1"));
    }

    #[test]
    fn those_who_have_gone_are_forgotten() {
        let (limits, start) = (limits(10, 0), Instant::now());
        for address in 0..u32::try_from(2 * ADDRESSES_MAX).expect("few") {
            let _ = limits.request(IpAddr::V4(address.into()), start + Duration::from_secs(address.into()));
        }
        assert!(limits.clients.lock().len() <= ADDRESSES_MAX);
    }
}
