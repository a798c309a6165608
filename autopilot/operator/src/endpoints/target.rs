//! Resolves the target server and the stated reason of an HTTP request, for all endpoints.

use std::collections::{BTreeMap, BTreeSet};

use autopilot::{Autopilot, Overrides, ServerId};

use super::Context;
use crate::host::ServerName;
use crate::http::{ApiError, Call};
use crate::names::Names;

/// The names of the servers, by id.
#[derive(Debug, Default)]
struct NameIndex {
    names: BTreeMap<String, BTreeSet<String>>,
    /// Former members; their names may be reused.
    departed: BTreeSet<String>,
}

impl NameIndex {
    fn add(&mut self, id: &str, name: &str) {
        let names = self.names.entry(id.to_owned()).or_default();
        if !name.is_empty() {
            names.insert(name.to_owned());
        }
    }

    /// The server with this id, else the only one with this name.
    fn find(&self, id_or_name: &str) -> Result<ServerId, ApiError> {
        if self.names.contains_key(id_or_name) {
            return Ok(ServerId::from(id_or_name));
        }
        let id_if_named =
            |(id, names): (&String, &BTreeSet<String>)| names.contains(id_or_name).then(|| id.clone());
        let matching: Vec<String> = self.names.iter().filter_map(id_if_named).collect();
        let present: Vec<&String> = matching.iter().filter(|id| !self.departed.contains(*id)).collect();
        let candidates = if present.is_empty() { matching.iter().collect() } else { present };
        match candidates.as_slice() {
            [] => Err(ApiError::NotFound(format!("no server has the id or name {id_or_name:?}"))),
            [id] => Ok(ServerId::from(id.as_str())),
            several => {
                let ids = several.iter().map(|id| id.as_str()).collect::<Vec<_>>().join(", ");
                Err(ApiError::BadRequest(format!(
                    "{} servers are named {id_or_name:?}; specify one by id: {ids}",
                    several.len()
                )))
            }
        }
    }
}

/// Resolves `id_or_name` among members, removed servers that may return, servers known to gossip and targets of operator
/// overrides. An id takes precedence over a name, and an ambiguous name matches nothing.
pub(crate) fn find(
    context: &Context,
    autopilot: Option<&Autopilot>,
    id_or_name: &str,
) -> Result<ServerId, ApiError> {
    let mut index = NameIndex::default();
    for server in known(context, autopilot) {
        index.add(server.id.as_str(), &server.name);
        if server.gone {
            index.departed.insert(server.id.to_string());
        }
    }
    let state = autopilot.map(Autopilot::state);
    match index.find(id_or_name) {
        // During a failover, the server may be a member that is not known yet.
        Err(ApiError::NotFound(_)) if state.is_some_and(|state| state.is_empty()) => Err(ApiError::NoLeader),
        found => found,
    }
}

/// Returns the names for messages.
pub(crate) fn names(context: &Context) -> Names {
    Names::new(known(context, context.autopilot().ok().as_ref()))
}

fn known(context: &Context, autopilot: Option<&Autopilot>) -> Vec<ServerName> {
    let mut known = context.host.names();
    let Some(autopilot) = autopilot else { return known };
    let mut add =
        |id: &ServerId, name: &str, gone| known.push(ServerName::new(id.clone(), name.to_owned(), gone));
    for server in autopilot.state().servers.values() {
        add(&server.id, &server.name, false);
    }
    for id in override_targets(&autopilot.last_overrides()) {
        add(id, "", false);
    }
    for machine in autopilot.capacity().iter().flat_map(|capacity| &capacity.removed) {
        add(&machine.id, &machine.name, true);
    }
    known
}

/// Like [`find`], but takes an unknown text for an id, of which autopilot may still have a tombstone.
pub(crate) fn find_or_id(
    context: &Context,
    autopilot: Option<&Autopilot>,
    id_or_name: &str,
) -> Result<ServerId, ApiError> {
    match find(context, autopilot, id_or_name) {
        Err(ApiError::NotFound(_)) => Ok(id_or_name.into()),
        found => found,
    }
}

fn override_targets(overrides: &Overrides) -> impl Iterator<Item = &ServerId> {
    let windows = overrides.windows.iter().filter_map(|window| window.server.as_ref());
    overrides.cordoned.keys().chain(overrides.drained.keys()).chain(windows)
}

/// Returns the caller's stated reason, which may be empty.
pub(crate) fn stated_reason(request: &Call) -> Result<String, ApiError> {
    request.audited_text("why").map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use axum::http::Method;

    use autopilot::overrides::Actor;

    use super::*;

    fn index(servers: &[(&str, &str)], departed: &[&str]) -> NameIndex {
        let mut index = NameIndex::default();
        for (id, name) in servers {
            index.add(id, name);
        }
        index.departed = departed.iter().map(|id| (*id).to_owned()).collect();
        index
    }

    #[test]
    fn id_takes_precedence_over_name() {
        let index = index(&[("a", "b"), ("b", "c")], &[]);
        assert_eq!(index.find("b"), Ok("b".into()), "expected the server with this id, not with this name");
        assert_eq!(index.find("c"), Ok("b".into()));
        assert_eq!(index.find("d"), Err(ApiError::NotFound("no server has the id or name \"d\"".to_owned())));
    }

    #[test]
    fn ambiguous_name_is_rejected() {
        let index = index(&[("2", "n"), ("1", "n"), ("3", "m")], &[]);
        let message = "2 servers are named \"n\"; specify one by id: 1, 2".to_owned();
        assert_eq!(index.find("n"), Err(ApiError::BadRequest(message)));
        assert_eq!(index.find("2"), Ok("2".into()));
    }

    #[test]
    fn departed_server_yields_name_to_successor() {
        let servers = [("old", "n"), ("new", "n")];
        assert_eq!(index(&servers, &["old"]).find("n"), Ok("new".into()));
        assert_eq!(
            index(&servers[..1], &["old"]).find("n"),
            Ok("old".into()),
            "a departed server matches while its name is unique"
        );
    }

    #[test]
    fn actor_and_reason_must_be_short_single_lines() {
        let request = |query: &str| Call::new(Method::PUT, "/", query).expect("a valid query");
        assert_eq!(request("").actor(), Ok(Actor::named("operator")));
        assert_eq!(request("by=night%20shift").actor(), Ok(Actor::named("night shift")));
        let long = format!("by={0}&why={0}", "x".repeat(Overrides::TEXT_BYTES_MAX + 1));
        for query in ["by=a%0Ab&why=%1b%5b2J", long.as_str()] {
            assert!(matches!(request(query).actor(), Err(ApiError::BadRequest(_))), "{query}");
            assert!(matches!(stated_reason(&request(query)), Err(ApiError::BadRequest(_))), "{query}");
        }
    }
}
