//! Request and connection limits per client address. The caller supplies the time.
//!
//! Each address has a token bucket that holds one second of requests and refills continuously.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::capacity::Sizes;

/// Limit on tracked addresses; an evicted address starts with a full bucket.
const ADDRESSES_MAX: usize = 32 * 1024;

/// The limits per address; 0 means unlimited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LimitsConfig {
    pub(crate) requests_per_second: u32,
    pub(crate) connections: u32,
}

impl Default for LimitsConfig {
    /// There is no rate limit: behind a load balancer all clients share one address, and the server's bounded queues
    /// already refuse an overload. One address may use three quarters of the server's connections, so that it cannot
    /// lock out the others.
    fn default() -> Self {
        let connections = Sizes::of_this_process().connections * 3 / 4;
        Self { requests_per_second: 0, connections: u32::try_from(connections).unwrap_or(u32::MAX) }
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
    updated: Instant,
    connections: u32,
}

impl Client {
    fn budget_at(&self, now: Instant, rate: f64) -> f64 {
        let since = now.saturating_duration_since(self.updated);
        since.as_secs_f64().mul_add(rate, self.budget).min(rate)
    }
}

/// Maps an IPv6 address to its /64 prefix, since one machine usually controls all of it.
fn client_key(address: IpAddr) -> IpAddr {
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
        let client = entry(&mut clients, client_key(from), now, rate);
        let budget = client.budget_at(now, rate);
        let served = budget >= 1.0;
        *client = Client { budget: if served { budget - 1.0 } else { budget }, updated: now, ..*client };
        if served { Ok(()) } else { Err(Duration::from_secs_f64((1.0 - budget) / rate)) }
    }

    /// Counts a connection until the returned guard is dropped.
    pub(crate) fn connected(&self, from: IpAddr, now: Instant) -> ConnectionGuard<'_> {
        let LimitsConfig { requests_per_second, connections } = *self.config.lock();
        let mut clients = self.clients.lock();
        let client = entry(&mut clients, client_key(from), now, f64::from(requests_per_second));
        client.connections += 1;
        ConnectionGuard {
            limits: self,
            from,
            is_over_limit: connections > 0 && client.connections > connections,
        }
    }
}

#[derive(Debug)]
pub(crate) struct ConnectionGuard<'a> {
    limits: &'a Limits,
    from: IpAddr,
    pub(crate) is_over_limit: bool,
}

impl Drop for ConnectionGuard<'_> {
    fn drop(&mut self) {
        if let Some(client) = self.limits.clients.lock().get_mut(&client_key(self.from)) {
            client.connections = client.connections.saturating_sub(1);
        }
    }
}

fn entry(clients: &mut BTreeMap<IpAddr, Client>, from: IpAddr, now: Instant, rate: f64) -> &mut Client {
    if clients.len() >= ADDRESSES_MAX && !clients.contains_key(&from) {
        clients.retain(|_, client| client.connections > 0);
    }
    clients.entry(from).or_insert(Client { budget: rate, updated: now, connections: 0 })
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
    fn rate_limit_refills_and_reports_retry_time() {
        let (limits, start) = (limits(10, 0), Instant::now());
        let served =
            |at: Duration| (0..100).filter(|_| limits.request(ip("10.0.0.1"), start + at).is_ok()).count();
        assert_eq!(served(Duration::ZERO), 10);
        let retry_after = limits.request(ip("10.0.0.1"), start).expect_err("the limit is exceeded");
        assert!(retry_after > Duration::ZERO && retry_after <= Duration::from_millis(100), "{retry_after:?}");
        assert!(limits.request(ip("10.0.0.2"), start).is_ok(), "other addresses are unaffected");
        let later = start + Duration::from_micros(62_500);
        assert_eq!(limits.request(ip("10.0.0.1"), later), Err(Duration::from_micros(37_500)));
        assert_eq!(served(Duration::from_millis(501)), 5);
        assert_eq!(served(Duration::from_secs(3600)), 10, "the bucket holds at most one second");
    }

    #[test]
    fn default_has_no_rate_limit() {
        let (limits, now) = (Limits::default(), Instant::now());
        assert!((0..200_000).all(|_| limits.request(ip("10.0.0.1"), now).is_ok()));
    }

    #[test]
    fn connections_count_until_dropped() {
        let (limits, now) = (limits(0, 2), Instant::now());
        let from = ip("10.0.0.1");
        let connect = || limits.connected(from, now);
        let (first, second, third) = (connect(), connect(), connect());
        assert_eq!([first.is_over_limit, second.is_over_limit, third.is_over_limit], [false, false, true]);
        drop(first);
        assert!(connect().is_over_limit, "two connections are still open");
        drop((second, third));
        assert!(!connect().is_over_limit);
        let unlimited = LimitsConfig { requests_per_second: 0, connections: 0 };
        assert_eq!([limits.renew(unlimited), limits.renew(unlimited)], [true, false]);
        assert!(![(); 3].map(|()| connect()).iter().any(|guard| guard.is_over_limit), "0 is no limit");
    }

    #[test]
    fn ipv6_prefix_counts_as_one_client() {
        assert_eq!(client_key(ip("2001:db8::1")), client_key(ip("2001:db8::ffff:1")));
        assert_ne!(client_key(ip("2001:db8:0:1::1")), client_key(ip("2001:db8::1")));
        assert_eq!(client_key(ip("::ffff:10.0.0.1")), ip("10.0.0.1"));
    }

    #[test]
    fn only_idle_clients_are_evicted() {
        let (limits, start) = (limits(10, 1), Instant::now());
        let _open = limits.connected(ip("10.0.0.1"), start);
        for address in 0..u32::try_from(2 * ADDRESSES_MAX).expect("the count fits") {
            let _ = limits.request(IpAddr::V4(address.into()), start + Duration::from_secs(address.into()));
        }
        assert!(limits.clients.lock().len() <= ADDRESSES_MAX);
        assert!(limits.connected(ip("10.0.0.1"), start).is_over_limit);
    }
}
