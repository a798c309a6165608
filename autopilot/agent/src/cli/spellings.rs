//! A key or prefix with a leading slash has two spellings: Consul's command line drops the slash, while the HTTP API and an
//! import from etcd keep it. Such an argument always means both. The prefix `/` means all keys.

use autopilot_operator::http::params::encode;

use super::client::{Client, Method, Request};
use super::outcome::CommandError;

/// Returns the paths of the spellings that have keys, or else the one without the slash.
fn paths(client: &Client, key: &str, is_prefix: bool) -> Result<Vec<String>, CommandError> {
    let relative = key.trim_start_matches('/');
    let [exact, trimmed] = [key, relative].map(|key| format!("/kv/{}", encode(key, "/")));
    let exists = |path: &String| {
        let request = Request::new(Method::Get, path.clone())
            .flag("keys", is_prefix)
            .parameter("separator", is_prefix.then_some("/"));
        let response = client.send(&request)?;
        match response.status {
            200 => Ok(true),
            // A proxy may redirect a double slash.
            300..400 | 403 | 404 => Ok(false),
            _ => Err(client.refused(&request, &response)),
        }
    };
    if relative == key || (is_prefix && relative.is_empty()) || !exists(&exact)? {
        return Ok(vec![trimmed]);
    }
    Ok(if !relative.is_empty() && exists(&trimmed)? { vec![exact, trimmed] } else { vec![exact] })
}

/// Returns the path for a command that needs a single one.
pub(super) fn only_path(client: &Client, key: &str, is_prefix: bool) -> Result<String, CommandError> {
    let mut paths = paths(client, key, is_prefix)?;
    if paths.len() == 1 {
        return Ok(paths.remove(0));
    }
    Err(CommandError::Aborted(format!(
        "both {key:?} and {:?} exist, so nothing was done; name the second without the slash, or reach the first \
         through the HTTP API at /v1{}",
        key.trim_start_matches('/'),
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

#[cfg(test)]
mod tests {
    use super::super::fake_server::FakeServer;
    use super::*;

    #[test]
    fn listing_covers_both_spellings_and_other_commands_refuse() {
        for stored in [&["/a"][..], &["a"], &["/a", "a"], &[]] {
            let fake = FakeServer::start(move |request| {
                let key = request.target["/v1/kv/".len()..].split('?').next().expect("a path");
                if stored.contains(&key) { (200, format!("[{key:?}]")) } else { (404, String::new()) }
            });
            let (_, array) =
                list(&fake.client(), "/a", |path| Request::new(Method::Get, path)).expect("a listing");
            assert_eq!(serde_json::from_slice::<Vec<String>>(&array).expect("JSON"), stored);
            let expected = (stored.len() < 2).then(|| format!("/kv/{}", stored.first().unwrap_or(&"a")));
            for is_prefix in [false, true] {
                assert_eq!(only_path(&fake.client(), "/a", is_prefix).ok(), expected);
            }
        }
    }
}
