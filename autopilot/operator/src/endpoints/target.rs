//! Resolves the target server and the stated reason of a request, for all endpoints.

use std::collections::{BTreeMap, BTreeSet};

use autopilot::{Autopilot, Overrides, ServerId};

use super::Context;
use crate::http::{ApiError, Call};

/// The names that servers are known by.
#[derive(Debug, Default)]
struct Known {
    names: BTreeMap<String, BTreeSet<String>>,
    /// Former members that left; their names may be reused.
    gone: BTreeSet<String>,
}

impl Known {
    fn add(&mut self, id: &str, name: &str) {
        let names = self.names.entry(id.to_owned()).or_default();
        if !name.is_empty() {
            names.insert(name.to_owned());
        }
    }

    /// The server with this id, else the only one with this name.
    fn find(&self, asked: &str) -> Result<ServerId, ApiError> {
        if self.names.contains_key(asked) {
            return Ok(ServerId::from(asked));
        }
        let bears = |(id, names): (&String, &BTreeSet<String>)| names.contains(asked).then(|| id.clone());
        let named: Vec<String> = self.names.iter().filter_map(bears).collect();
        let there: Vec<&String> = named.iter().filter(|id| !self.gone.contains(*id)).collect();
        let meant = if there.is_empty() { named.iter().collect() } else { there };
        match meant.as_slice() {
            [] => Err(ApiError::NotFound(format!("no server has the id or name {asked:?}"))),
            [id] => Ok(ServerId::from(id.as_str())),
            several => {
                let ids = several.iter().map(|id| id.as_str()).collect::<Vec<_>>().join(", ");
                Err(ApiError::BadRequest(format!(
                    "{} servers are named {asked:?}; specify one by id: {ids}",
                    several.len()
                )))
            }
        }
    }
}

/// Resolves `asked` among members, servers known to gossip and targets of overrides. An id takes precedence over a
/// name, and an ambiguous name matches nothing.
pub(crate) fn find(
    context: &Context,
    autopilot: Option<&Autopilot>,
    asked: &str,
) -> Result<ServerId, ApiError> {
    let mut known = Known::default();
    for server in context.host.names() {
        known.add(server.id.as_str(), &server.name);
        if server.gone {
            known.gone.insert(server.id.to_string());
        }
    }
    let state = autopilot.map(Autopilot::state);
    for server in state.iter().flat_map(|state| state.servers.values()) {
        known.add(server.id.as_str(), &server.name);
    }
    if let Some(autopilot) = autopilot {
        for id in ordered(&autopilot.last_overrides()) {
            known.add(id.as_str(), "");
        }
    }
    match known.find(asked) {
        // During a failover, the server may be a member that is not known yet.
        Err(ApiError::NotFound(_)) if state.is_some_and(|state| state.is_empty()) => Err(ApiError::NoLeader),
        found => found,
    }
}

/// Returns the targets of overrides.
fn ordered(hand: &Overrides) -> impl Iterator<Item = &ServerId> {
    let windows = hand.windows.iter().filter_map(|window| window.server.as_ref());
    hand.cordoned.keys().chain(hand.drained.keys()).chain(windows)
}

/// Returns the caller's stated reason, which may be empty.
pub(crate) fn why(call: &Call) -> Result<String, ApiError> {
    call.audited_text("why").map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use axum::http::Method;

    use autopilot::overrides::Actor;

    use super::*;

    fn known(servers: &[(&str, &str)], gone: &[&str]) -> Known {
        let mut known = Known::default();
        for (id, name) in servers {
            known.add(id, name);
        }
        known.gone = gone.iter().map(|id| (*id).to_owned()).collect();
        known
    }

    #[test]
    fn an_id_comes_before_a_name() {
        let known = known(&[("a", "b"), ("b", "c")], &[]);
        assert_eq!(known.find("b"), Ok("b".into()), "and not the one that is named so");
        assert_eq!(known.find("c"), Ok("b".into()));
        assert_eq!(known.find("d"), Err(ApiError::NotFound("no server has the id or name \"d\"".to_owned())));
    }

    #[test]
    fn a_name_that_several_servers_bear_means_none_of_them() {
        let known = known(&[("2", "n"), ("1", "n"), ("3", "m")], &[]);
        let refused = "2 servers are named \"n\"; specify one by id: 1, 2".to_owned();
        assert_eq!(known.find("n"), Err(ApiError::BadRequest(refused)));
        assert_eq!(known.find("2"), Ok("2".into()));
    }

    #[test]
    fn the_name_of_a_server_that_left_is_free_for_its_successor() {
        let servers = [("old", "n"), ("new", "n")];
        assert_eq!(known(&servers, &["old"]).find("n"), Ok("new".into()));
        assert_eq!(known(&servers[..1], &["old"]).find("n"), Ok("old".into()), "nobody else bears it");
    }

    #[test]
    fn who_and_why_are_one_short_line() {
        let call = |query: &str| Call::new(Method::PUT, "/", query).expect("a valid query");
        assert_eq!(call("").actor(), Ok(Actor::named("operator")));
        assert_eq!(call("by=night%20shift").actor(), Ok(Actor::named("night shift")));
        let long = format!("by={0}&why={0}", "x".repeat(Overrides::TEXT_BYTES_MAX + 1));
        for query in ["by=a%0Ab&why=%1b%5b2J", long.as_str()] {
            assert!(matches!(call(query).actor(), Err(ApiError::BadRequest(_))), "{query}");
            assert!(matches!(why(&call(query)), Err(ApiError::BadRequest(_))), "{query}");
        }
    }
}
