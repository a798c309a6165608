//! A key or prefix with a leading slash has two spellings: Consul's command line drops the slash, while the HTTP API and an
//! import from etcd keep it. Such an argument finds both. The prefix `/` means all keys.

use autopilot_operator::http::params::encode_path;
use serde_json::Value;

use super::client::{Client, Method, Request};
use super::outcome::CommandError;

fn path(key: &str) -> String {
    format!("/kv/{}", encode_path(key))
}

/// Returns whether a key has exactly this name or prefix.
fn exists(client: &Client, key: &str, is_prefix: bool) -> Result<bool, CommandError> {
    let request = Request::new(Method::Get, path(key))
        .flag("keys", is_prefix)
        .parameter("separator", is_prefix.then_some("/"));
    let response = client.send(&request)?;
    match response.status {
        200 => {}
        // A proxy may redirect a double slash.
        300..400 | 403 | 404 => return Ok(false),
        _ => return Err(client.refused(&request, &response).into()),
    }
    // A proxy may also merge the slashes, and then the response is about the other spelling.
    let found: Value = client.decode(&request, &response.body)?;
    let name = if is_prefix { &found[0] } else { &found[0]["Key"] };
    Ok(name.as_str().is_some_and(|name| name.starts_with(key)))
}

/// Returns the paths of the spellings that have keys, or else the one without the slash.
fn paths(client: &Client, key: &str, is_prefix: bool) -> Result<Vec<String>, CommandError> {
    let relative = key.trim_start_matches('/');
    if relative == key || (is_prefix && relative.is_empty()) || !exists(client, key, is_prefix)? {
        return Ok(vec![path(relative)]);
    }
    if relative.is_empty() || !exists(client, relative, is_prefix)? {
        return Ok(vec![path(key)]);
    }
    Ok(vec![path(key), path(relative)])
}

/// Returns the path of a single key. If both spellings exist, that is the one as written, with a warning.
pub(super) fn key_path(client: &Client, key: &str) -> Result<(String, Option<String>), CommandError> {
    let mut paths = paths(client, key, false)?;
    let relative = key.trim_start_matches('/');
    let warning = (paths.len() > 1)
        .then(|| format!("Warning: used the key {key:?}; {relative:?} also exists, and is another key"));
    Ok((paths.remove(0), warning))
}

/// Returns the path of a prefix to delete. Deleting one of two spellings would leave keys that a listing shows, and deleting
/// both might take keys that the caller does not know of.
pub(super) fn prefix_path(client: &Client, prefix: &str) -> Result<String, CommandError> {
    let mut paths = paths(client, prefix, true)?;
    if paths.len() == 1 {
        return Ok(paths.remove(0));
    }
    Err(CommandError::Aborted(format!(
        "both {prefix:?} and {:?} have keys, so nothing was done; name the second without the slash, or reach the first \
         through the HTTP API at /v1{}",
        prefix.trim_start_matches('/'),
        paths[0]
    )))
}

/// Returns a listing of both spellings as one JSON array, and a request to name in errors.
pub(super) fn list(
    client: &Client,
    prefix: &str,
    request: impl Fn(String) -> Request,
) -> Result<(Request, Vec<u8>), CommandError> {
    let mut requests: Vec<_> = paths(client, prefix, true)?.into_iter().map(request).collect();
    let mut array = b"[]".to_vec();
    for request in &requests {
        let response = client.send(request)?;
        match (response.status, &response.body[..]) {
            (404, []) => {}
            (200, _) if array == b"[]" => array = response.body,
            (200, [b'[', items @ ..]) => {
                array.truncate(array.trim_ascii_end().len().saturating_sub(1));
                array.push(b',');
                array.extend_from_slice(items);
            }
            _ => return Err(client.refused(request, &response).into()),
        }
    }
    Ok((requests.remove(0), array))
}
