//! Parses user-supplied addresses: `10.0.0.1`, `server-1:8301`, `http://10.0.0.1:8500`, `::1`, and lists of them.
//!
//! Unambiguous input is normalized to `host:port`. Anything else is rejected up front, because a malformed address
//! would otherwise be retried forever as a host name.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use autopilot_operator::internals;
use thiserror::Error;

/// The advertised addresses of a server. A configured port 0 is replaced by the bound port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Addresses {
    /// The address of the HTTP API.
    pub http: SocketAddr,
    /// The TCP address of Raft.
    pub raft: SocketAddr,
    /// The UDP address of gossip.
    pub gossip: SocketAddr,
}

/// The default Raft port.
pub const RAFT_PORT: u16 = 8300;
/// The default gossip port.
pub const GOSSIP_PORT: u16 = 8301;
/// The default HTTP port.
pub const HTTP_PORT: u16 = 8500;

/// An error parsing an address. The message is a clause to print after the address.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[non_exhaustive]
pub enum AddressError {
    /// The input is empty.
    #[error("the address is empty")]
    Empty,
    /// The host is missing.
    #[error("the host is missing")]
    NoHost,
    /// The host is not a valid name or IP address.
    #[error("{0:?} is neither a host name nor an IP address")]
    Host(String),
    /// The port is invalid.
    #[error("{0:?} is not a valid port (0 to 65535)")]
    Port(String),
    /// The input has a path, user or other extra part.
    #[error("expected only a host and a port")]
    More,
    /// An IPv6 address without brackets ends in what may be a port.
    #[error("ambiguous address: it may mean {0} or {1}")]
    TwoMeanings(String, String),
    /// A host name was given instead of an IP address.
    #[error("expected an IP address, not a host name")]
    Name,
    /// A port was given but is not allowed.
    #[error("a port is not allowed here")]
    IpOnly,
    /// An HTTP API URL was given instead of a gossip address.
    #[error("this is the HTTP address; use the gossip port (default {GOSSIP_PORT})")]
    HttpUrl,
}

/// A host with an optional scheme and port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    /// The part before `://`, in lower case.
    pub scheme: Option<String>,
    /// A host name or IP address; IPv6 has no brackets.
    pub host: String,
    /// The port, if there is one.
    pub port: Option<u16>,
}

impl Address {
    /// Parses one address. `default_port` is the expected port, used to disambiguate IPv6.
    ///
    /// # Errors
    /// See [`AddressError`].
    pub fn parse(text: &str, default_port: u16) -> Result<Self, AddressError> {
        let text = internals::plain(text);
        let (scheme, rest) = match text.split_once("://") {
            Some((scheme, rest)) => (Some(scheme.to_lowercase()), rest),
            None => (None, text),
        };
        let rest = rest.strip_suffix('/').unwrap_or(rest);
        if rest.is_empty() {
            return Err(if text.is_empty() { AddressError::Empty } else { AddressError::NoHost });
        }
        if rest.contains(|c: char| "/?#@=,;\"'".contains(c) || c.is_whitespace() || c.is_control()) {
            return Err(AddressError::More);
        }
        let (host, port) = split_host_port(rest, default_port)?;
        Ok(Self { scheme, host: host.to_owned(), port })
    }

    /// Returns `host:port`, with `default_port` as the default port.
    #[must_use]
    pub fn with_port(&self, default_port: u16) -> String {
        let host = &self.host;
        let port = self.port.unwrap_or(default_port);
        if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.port {
            Some(port) => f.write_str(&self.with_port(port)),
            None if self.host.contains(':') => write!(f, "[{}]", self.host),
            None => f.write_str(&self.host),
        }
    }
}

fn split_host_port(text: &str, default_port: u16) -> Result<(&str, Option<u16>), AddressError> {
    if let Some(rest) = text.strip_prefix('[') {
        let (host, port) = rest.split_once(']').ok_or_else(|| AddressError::Host(text.to_owned()))?;
        // A link-local address needs an interface index.
        let (ip, scope) = host.split_once('%').unwrap_or((host, "0"));
        if !is_v6(ip) || scope.parse::<u32>().is_err() {
            return Err(AddressError::Host(host.to_owned()));
        }
        return match port {
            "" => Ok((host, None)),
            _ => Ok((host, Some(parse_port(port.strip_prefix(':').unwrap_or(port))?))),
        };
    }
    let Some((host, port)) = text.rsplit_once(':') else {
        return if text.parse::<u16>().is_ok() {
            Err(AddressError::NoHost)
        } else {
            validate_host(text, None)
        };
    };
    if is_v6(text) {
        return match port.parse::<u16>() {
            Ok(port) if is_v6(host) && port == default_port => Ok((host, Some(port))),
            Ok(_) if is_v6(host) && port.len() > 3 => {
                Err(AddressError::TwoMeanings(format!("[{host}]:{port}"), format!("[{text}]:{default_port}")))
            }
            _ => Ok((text, None)),
        };
    }
    let port = parse_port(port)?;
    if is_v6(host) { Ok((host, Some(port))) } else { validate_host(host, Some(port)) }
}

fn is_v6(text: &str) -> bool {
    text.parse::<Ipv6Addr>().is_ok()
}

fn parse_port(text: &str) -> Result<u16, AddressError> {
    text.parse().map_err(|_| AddressError::Port(text.to_owned()))
}

/// Validates a host name or IPv4 address. A host whose last label is numeric must be valid IPv4.
fn validate_host(host: &str, port: Option<u16>) -> Result<(&str, Option<u16>), AddressError> {
    if host.is_empty() {
        return Err(AddressError::NoHost);
    }
    let is_valid_char = |c: char| c.is_alphanumeric() || "-_.".contains(c);
    let last = host.trim_end_matches('.').rsplit('.').next().unwrap_or_default();
    let is_ip = last.chars().all(|c| c.is_ascii_digit());
    if !host.chars().all(is_valid_char) || (is_ip && host.parse::<Ipv4Addr>().is_err()) {
        return Err(AddressError::Host(host.to_owned()));
    }
    Ok((host, port))
}

/// Parses one or more gossip addresses, separated by commas, semicolons or whitespace, into `host:port` form.
///
/// # Errors
/// The first invalid address and its error.
pub fn gossip(text: &str) -> Result<Vec<String>, (String, AddressError)> {
    let parts = internals::plain(text).split(|c: char| c == ',' || c == ';' || c.is_whitespace());
    let targets = parts.filter(|part| !part.is_empty()).map(|part| {
        let address = Address::parse(part, GOSSIP_PORT).map_err(|error| (part.to_owned(), error))?;
        match address.scheme {
            Some(_) if address.port == Some(HTTP_PORT) => Err((part.to_owned(), AddressError::HttpUrl)),
            _ => Ok(address.with_port(GOSSIP_PORT)),
        }
    });
    let targets = targets.collect::<Result<Vec<_>, _>>()?;
    if targets.is_empty() { Err((text.to_owned(), AddressError::Empty)) } else { Ok(targets) }
}

/// Parses a listen address, with `default_port` as the default port.
///
/// # Errors
/// See [`AddressError`].
pub fn listen(text: &str, default_port: u16) -> Result<SocketAddr, AddressError> {
    if let Ok(address) = internals::plain(text).parse() {
        return Ok(address);
    }
    let address = Address::parse(text, default_port)?;
    Ok(SocketAddr::new(parse_ip(&address.host)?, address.port.unwrap_or(default_port)))
}

/// Parses an IP address without a port.
///
/// # Errors
/// See [`AddressError`].
pub fn ip(text: &str) -> Result<IpAddr, AddressError> {
    if let Ok(ip) = internals::plain(text).parse() {
        return Ok(ip);
    }
    let address = Address::parse(text, 0)?;
    if address.port.is_some() { Err(AddressError::IpOnly) } else { parse_ip(&address.host) }
}

fn parse_ip(host: &str) -> Result<IpAddr, AddressError> {
    match host.parse() {
        Ok(ip) => Ok(ip),
        Err(_) if host.eq_ignore_ascii_case("localhost") => Ok(Ipv4Addr::LOCALHOST.into()),
        Err(_) => Err(AddressError::Name),
    }
}

/// Returns what to do about a port that cannot be opened. `key` is its setting.
pub(crate) fn bind_advice(error: &std::io::Error, key: &str) -> String {
    match error.kind() {
        std::io::ErrorKind::AddrInUse => format!("stop the other process or choose another {key}"),
        std::io::ErrorKind::AddrNotAvailable => {
            format!(
                "no interface of this machine has that address; start again once it is up, or correct bind or {key}"
            )
        }
        std::io::ErrorKind::PermissionDenied => format!("choose a port above 1023 in {key}"),
        _ => format!("check {key}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unambiguous_addresses_are_normalized() {
        for (text, expected) in [
            ("10.0.0.2:8401", "10.0.0.2:8401"),
            ("10.0.0.2", "10.0.0.2:8301"),
            ("server-1.example", "server-1.example:8301"),
            ("http://10.0.0.2:8301", "10.0.0.2:8301"),
            ("HTTP://10.0.0.2/", "10.0.0.2:8301"),
            ("tcp://10.0.0.2:9", "10.0.0.2:9"),
            ("::1", "[::1]:8301"),
            ("[::1]", "[::1]:8301"),
            ("[::1]:9", "[::1]:9"),
            ("::1:8301", "[::1]:8301"),
            ("fd00::10:1", "[fd00::10:1]:8301"),
            ("fd00:1:2:3:4:5:6:7:8401", "[fd00:1:2:3:4:5:6:7]:8401"),
            ("[fe80::1%3]:8301", "[fe80::1%3]:8301"),
            ("\"10.0.0.2:8301\"\r\n", "10.0.0.2:8301"),
        ] {
            assert_eq!(gossip(text), Ok(vec![expected.to_owned()]), "{text}");
        }
    }

    #[test]
    fn lists_are_split() {
        for text in ["a:1,b", "a:1 b", " a:1, b,", "a:1;b\r\n", "\"a:1, b\"", "a:1,\"b\""] {
            assert_eq!(gossip(text), Ok(vec!["a:1".to_owned(), "b:8301".to_owned()]), "{text}");
        }
    }

    #[test]
    fn invalid_or_ambiguous_addresses_are_rejected() {
        for (text, expected) in [
            ("", "empty"),
            (" , ", "empty"),
            ("8301", "host is missing"),
            (":8301", "host is missing"),
            ("http://", "host is missing"),
            ("10.0.0.256", "neither"),
            ("10.0.0:8301", "neither"),
            ("a:b:8301", "neither"),
            ("[a]:8301", "neither"),
            ("[::1", "neither"),
            ("a_b!:1", "neither"),
            ("a:port", "\"port\" is not a valid port"),
            ("a:99999", "not a valid port"),
            ("a:", "not a valid port"),
            ("http://a:8301/v1", "only a host and a port"),
            ("provider=aws tag_key=x", "only a host and a port"),
            ("http://10.0.0.2:8500", "8301"),
            ("fd00::5:1234", "[fd00::5]:1234 or [fd00::5:1234]:8301"),
        ] {
            let (_, error) = gossip(text).expect_err(text);
            assert!(error.to_string().contains(expected), "{text}: {error}");
        }
    }

    #[test]
    fn listen_address_must_be_an_ip() {
        let parse = |text: &str| listen(text, HTTP_PORT).map(|address| address.to_string());
        for (text, expected) in [
            ("127.0.0.1:0", "127.0.0.1:0"),
            ("10.0.0.1", "10.0.0.1:8500"),
            ("http://10.0.0.1:80", "10.0.0.1:80"),
            ("localhost", "127.0.0.1:8500"),
            ("::", "[::]:8500"),
        ] {
            assert_eq!(parse(text).as_deref(), Ok(expected), "{text}");
        }
        assert_eq!(parse("server-1"), Err(AddressError::Name));
        assert_eq!(ip("[::1]\r").map(|ip| ip.to_string()).as_deref(), Ok("::1"));
        assert_eq!(ip("10.0.0.1:8300"), Err(AddressError::IpOnly));
    }
}
