//! Looks up the names of servers, for responses that have only their ids.

use autopilot_operator::api::Member;
use autopilot_operator::{Names, ServerName};

use super::client::{Client, Method, Request};

/// Returns no names if the request fails, because the ids will do.
pub(super) fn fetch(client: &Client) -> Names {
    let members: Vec<Member> = client.json(&Request::new(Method::Get, "/agent/members")).unwrap_or_default();
    Names::new(members.iter().filter_map(|member| {
        let id = member.tags.get("id")?.as_str().into();
        Some(ServerName::new(id, member.name.clone(), member.status_name() == "left"))
    }))
}
