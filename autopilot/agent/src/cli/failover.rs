//! A client for long-running commands, which switches to another server when the current one fails.

use std::collections::BTreeMap;
use std::sync::Arc;

use autopilot_operator::api::Member;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;

use super::client::{Client, Method, Request, RequestError, Response};
use super::refusal::Refusal;

/// A client that fails over between servers. Clones share the server list and the current server.
#[derive(Clone)]
pub(super) struct Failover(Arc<Mutex<Servers>>);

struct Servers {
    /// One client for the address that the user gave, then one for each address that the servers advertise.
    clients: Vec<Client>,
    current: usize,
    /// The advertised HTTP addresses, by server id.
    addresses: BTreeMap<String, String>,
}

impl Failover {
    /// Creates a client, and fetches the addresses of the other servers from the first one.
    pub(super) fn new(client: Client) -> Self {
        let servers = Servers { clients: vec![client], current: 0, addresses: BTreeMap::new() };
        let failover = Self(Arc::new(Mutex::new(servers)));
        failover.refresh();
        failover
    }

    /// Updates the addresses from the member list. Keeps the known ones if the request fails.
    pub(super) fn refresh(&self) {
        let Ok(mut members) = self.json::<Vec<Member>>(&Request::new(Method::Get, "/agent/members")) else {
            return;
        };
        members.retain(|member| member.status_name() != "left");
        members.sort_by_key(|member| member.status_name() != "alive");
        let address =
            |member: &Member| Some((member.tags.get("id")?.clone(), member.tags.get("http_addr")?.clone()));
        let addresses: Vec<_> = members.iter().filter_map(address).collect();
        let servers = &mut *self.0.lock();
        let first = servers.clients[0].clone();
        let in_use = servers.clients[servers.current].clone();
        let others = addresses.iter().filter_map(|(_, address)| first.with_address(address).ok());
        // A server that has just started with an empty disk knows no others yet.
        if addresses.len() > 1 || servers.addresses.len() <= 1 {
            let others = others.filter(|other| other.base_url() != first.base_url());
            servers.clients = std::iter::once(first.clone()).chain(others).collect();
            servers.current =
                servers.clients.iter().position(|it| it.base_url() == in_use.base_url()).unwrap_or(0);
            servers.addresses = addresses.into_iter().collect();
        }
    }

    /// Returns the advertised HTTP addresses, by server id.
    pub(super) fn addresses(&self) -> BTreeMap<String, String> {
        self.0.lock().addresses.clone()
    }

    /// Returns the address in use, unless it is the one that the user gave.
    pub(super) fn fallback(&self) -> Option<String> {
        let servers = self.0.lock();
        (servers.current > 0).then(|| servers.clients[servers.current].base_url().to_owned())
    }

    fn client(&self) -> Client {
        let servers = self.0.lock();
        servers.clients[servers.current].clone()
    }

    /// Sends a request once, and returns a response with status 200 or `accepted_status`. After a failure that
    /// another server might not have, the next request goes to the next server.
    pub(super) fn send(
        &self,
        request: &Request,
        accepted_status: Option<u16>,
    ) -> Result<Response, RequestError> {
        let client = self.client();
        let response = client.send(request).and_then(|response| match response.status {
            status if status == 200 || Some(status) == accepted_status => Ok(response),
            _ => Err(client.refused(request, &response)),
        });
        let servers = &mut *self.0.lock();
        // Another thread may have switched servers already.
        if response.as_ref().is_err_and(|error| !is_permanent(error))
            && servers.clients[servers.current].base_url() == client.base_url()
        {
            servers.current = (servers.current + 1) % servers.clients.len();
        }
        response
    }

    pub(super) fn json<T: DeserializeOwned>(&self, request: &Request) -> Result<T, RequestError> {
        let response = self.send(request, None)?;
        self.decode(request, &response)
    }

    pub(super) fn decode<T: DeserializeOwned>(
        &self,
        request: &Request,
        response: &Response,
    ) -> Result<T, RequestError> {
        self.client().decode(request, &response.body)
    }
}

/// Returns whether a retry would fail in the same way on every server.
pub(super) fn is_permanent(error: &RequestError) -> bool {
    match error {
        RequestError::Refused { status: 408 | 429, .. } => false,
        RequestError::Refused { kind: Refusal::InvalidTtl, .. } => true,
        RequestError::Refused { status: 400..=499 | 501, .. } | RequestError::Malformed { .. } => true,
        _ => false,
    }
}
