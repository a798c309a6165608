//! Refuses the parameters and headers of Consul's API that select data this server does not have, such as namespaces.

use autopilot_operator::http::{ApiError, Call};

/// The paths that every application serves.
const BUILT_IN: [&str; 4] = ["/v1/agent/", "/v1/operator/", "/v1/snapshot", "/v1/status/"];

/// Each parameter, the unsupported feature that it selects, and the non-empty values that are allowed because they have
/// no effect.
const PARAMETERS: [(&str, &str, &[&str]); 7] = [
    ("ns", "namespaces", &["default"]),
    ("partition", "admin partitions", &["default"]),
    ("peer", "cluster peering", &[]),
    ("sameness-group", "sameness groups", &[]),
    ("segment", "network segments", &["_all"]),
    ("filter", "filter expressions", &[]),
    ("node-meta", "metadata filters", &[]),
];
const HEADERS: [(&str, &str); 2] =
    [("X-Consul-Namespace", "namespaces"), ("X-Consul-Partition", "admin partitions")];

/// Returns whether the request is for a path that the node defines. On an application's own paths, the parameters above
/// mean whatever the application chooses.
pub(super) fn is_built_in(call: &Call) -> bool {
    BUILT_IN.iter().any(|prefix| call.path.starts_with(prefix))
}

pub(super) fn refuse(call: &Call) -> Result<(), ApiError> {
    let parameters = PARAMETERS.iter().find_map(|(name, feature, neutral)| {
        let value = call.params.all(name).find(|value| !value.is_empty() && !neutral.contains(value))?;
        Some((format!("parameter {name}={value:?}"), *feature))
    });
    let headers = || {
        HEADERS.iter().find_map(|(name, feature)| {
            let value =
                call.headers.get_all(*name).iter().find(|value| !value.is_empty() && *value != "default")?;
            Some((format!("header {name}: {value:?}"), *feature))
        })
    };
    // A read of Consul's WAN gossip pool returns an empty list, but a write would wrongly change the LAN pool.
    let wan =
        || (call.params.flag("wan") && !call.is_read()).then(|| ("parameter wan".to_owned(), "WAN gossip"));
    match parameters.or_else(headers).or_else(wan) {
        Some((input, feature)) => Err(ApiError::BadRequest(format!(
            "Unsupported {input}: there is no support for {feature}; nothing was read or changed"
        ))),
        None => Ok(()),
    }
}
