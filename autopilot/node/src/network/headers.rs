//! The HTTP headers of requests to a server.

/// Consul's header for a client's token.
pub const TOKEN: &str = "x-consul-token";
/// The cluster id of the server that sends the request.
pub(crate) const CLUSTER: &str = "x-autopilot-cluster";
/// Authenticates a server that has no certificate.
pub(crate) const SERVER_TOKEN: &str = "x-autopilot-server-token";
/// Marks an internal request: one that a server makes on its own behalf, not for a client.
pub(crate) const INTERNAL: &str = "x-autopilot-own";
/// How many servers have forwarded the request, which prevents loops.
pub(crate) const HOPS: &str = "x-autopilot-hops";
/// The percent-encoded id of the server that received a request from its client.
pub(crate) const VIA: &str = "x-autopilot-via";
/// The IP address of that client.
pub(crate) const CLIENT: &str = "x-autopilot-client";
