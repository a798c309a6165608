//! A client for long-running commands, which moves to another server when its own one fails.

use std::collections::BTreeMap;

use autopilot_operator::api::Member;
use serde::de::DeserializeOwned;

use super::client::{Answer, Client, Method, Request, RequestError};

#[derive(Clone)]
pub(super) struct Failover {
    /// The user's address, then those that the servers advertise.
    clients: Vec<Client>,
    current: usize,
    /// The advertised HTTP addresses, by server id.
    pub(super) addresses: BTreeMap<String, String>,
}

impl Failover {
    /// Learns the addresses of the other servers, if the first one lists them.
    pub(super) fn new(client: Client) -> Self {
        let mut failover = Self { clients: vec![client], current: 0, addresses: BTreeMap::new() };
        failover.learn();
        failover
    }

    /// Updates the addresses. After a failure the known ones stay.
    pub(super) fn learn(&mut self) {
        let Ok(members) = self.json::<Vec<Member>>(&Request::new(Method::Get, "/agent/members")) else {
            return;
        };
        let present = members.iter().filter(|member| member.status_name() != "left");
        let address =
            |member: &Member| Some((member.tags.get("id")?.clone(), member.tags.get("http_addr")?.clone()));
        self.addresses = present.filter_map(address).collect();
        let first = self.clients[0].clone();
        let others = self.addresses.values().filter_map(|address| first.elsewhere(address).ok());
        self.clients = std::iter::once(first.clone()).chain(others).collect();
        self.current %= self.clients.len();
    }

    /// Returns the address in use, if it is not the user's.
    pub(super) fn fallback(&self) -> Option<&str> {
        (self.current > 0).then(|| self.clients[self.current].base())
    }

    /// Sends a request once, and returns a response with status 200 or `also`. After a failure that another server
    /// might not have, the next request goes to the next server.
    pub(super) fn send(&mut self, request: &Request, also: Option<u16>) -> Result<Answer, RequestError> {
        let client = &self.clients[self.current];
        let response = client.send(request).and_then(|response| match response.status {
            status if status == 200 || Some(status) == also => Ok(response),
            _ => Err(client.refused(request, &response)),
        });
        if response.as_ref().is_err_and(|error| !is_final(error)) {
            self.current = (self.current + 1) % self.clients.len();
        }
        response
    }

    pub(super) fn json<T: DeserializeOwned>(&mut self, request: &Request) -> Result<T, RequestError> {
        let response = self.send(request, None)?;
        self.read(request, &response)
    }

    pub(super) fn read<T: DeserializeOwned>(
        &self,
        request: &Request,
        response: &Answer,
    ) -> Result<T, RequestError> {
        self.clients[self.current].read(request, &response.body)
    }
}

/// Returns whether a retry would fail in the same way on every server.
pub(super) const fn is_final(error: &RequestError) -> bool {
    match error {
        RequestError::Refused { status: 408 | 429, .. } => false,
        RequestError::Refused { status: 400..=499 | 501, .. } | RequestError::Form { .. } => true,
        _ => false,
    }
}
