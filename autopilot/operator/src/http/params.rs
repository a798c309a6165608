//! Query parameters: names with or without a value, as in `?stale&index=7`.

#![allow(clippy::missing_errors_doc, reason = "every error is a malformed parameter")]

use std::time::Duration;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

use super::error::ApiError;
use crate::duration;

/// The most parameters in one request; clients send a handful.
const PARAMS_MAX: usize = 64;
/// The default and maximum wait of a blocking query.
const WAIT_DEFAULT: Duration = Duration::from_secs(300);
const WAIT_MAX: Duration = Duration::from_secs(600);

/// The parameters of one request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Params {
    pairs: Vec<(String, String)>,
}

/// The consistency mode of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Consistency {
    /// Sees every write acknowledged before the request, provided that clock drift stays within what the leader's
    /// lease allows. Consul calls this mode `leader`.
    Default,
    /// Linearizable regardless of clocks: a quorum confirms the leader.
    Consistent,
    /// Reads the local state, which may be stale.
    Stale,
}

/// A query that waits for a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Blocking {
    /// The query blocks until the index exceeds this one.
    pub index: u64,
    /// The maximum wait.
    pub wait: Duration,
}

impl Params {
    /// Parses a query.
    pub fn parse(query: &str) -> Result<Self, ApiError> {
        let mut pairs = Vec::new();
        for part in query.split('&').filter(|part| !part.is_empty()) {
            if pairs.len() == PARAMS_MAX {
                return Err(ApiError::BadRequest(format!("more than {PARAMS_MAX} query parameters")));
            }
            let (name, value) = part.split_once('=').unwrap_or((part, ""));
            pairs.push((decode(name, true)?, decode(value, true)?));
        }
        Ok(Self { pairs })
    }

    pub(super) fn remove(&mut self, name: &str) {
        self.pairs.retain(|(key, _)| key != name);
    }

    pub(super) fn push(&mut self, name: &str, value: String) {
        self.pairs.push((name.to_owned(), value));
    }

    /// Returns the first value of a parameter.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.pairs.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    /// Returns every value of a parameter.
    pub fn all(&self, name: &str) -> impl Iterator<Item = &str> {
        self.pairs.iter().filter(move |(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    /// Returns whether a flag is present and not false.
    pub fn flag(&self, name: &str) -> bool {
        self.get(name).is_some_and(|value| !matches!(value, "false" | "0"))
    }

    /// Parses an optional number.
    pub fn number(&self, name: &str) -> Result<Option<u64>, ApiError> {
        match self.get(name) {
            None => Ok(None),
            Some(text) => text.parse().map(Some).map_err(|_| {
                ApiError::BadRequest(format!("Invalid {name}: {text:?} is not a number from 0 to 2^64-1"))
            }),
        }
    }

    /// Returns the mode that `stale` and `consistent` select.
    pub fn consistency(&self) -> Result<Consistency, ApiError> {
        match (self.flag("stale"), self.flag("consistent")) {
            (true, true) => Err(ApiError::BadRequest(
                "Cannot specify ?stale with ?consistent, conflicting semantics.".to_owned(),
            )),
            (true, false) => Ok(Consistency::Stale),
            (false, true) => Ok(Consistency::Consistent),
            (false, false) => Ok(Consistency::Default),
        }
    }

    /// Returns the maximum staleness allowed for a read from a follower.
    pub fn max_stale(&self) -> Result<Option<Duration>, ApiError> {
        self.duration("max_stale")
    }

    /// Parses an optional duration.
    pub fn duration(&self, name: &str) -> Result<Option<Duration>, ApiError> {
        let raw = self.get(name).filter(|text| !text.is_empty());
        let parsed = raw.map(duration::parse).transpose();
        parsed.map_err(|error| ApiError::BadRequest(format!("Invalid {name}: {error}")))
    }

    /// Returns the `wait` parameter, if present.
    pub fn wait(&self) -> Result<Option<Duration>, ApiError> {
        let raw = self.get("wait").filter(|text| !text.is_empty());
        let parsed = raw.map(duration::parse).transpose();
        let wait = parsed.map_err(|error| ApiError::BadRequest(format!("Invalid wait time: {error}")))?;
        Ok(wait.map(|wait| wait.min(WAIT_MAX)))
    }

    /// Returns the blocking query, if one is requested.
    pub fn blocking(&self) -> Result<Option<Blocking>, ApiError> {
        let wait = self.wait()?.unwrap_or(WAIT_DEFAULT);
        let index = match self.get("index").filter(|text| !text.is_empty()) {
            None => return Ok(None),
            Some(text) => text.parse::<u64>().map_err(|_| {
                ApiError::BadRequest(format!("Invalid index: {text:?} is not a number from 0 to 2^64-1"))
            })?,
        };
        // Index 0 does not block, as in Consul.
        Ok((index > 0).then_some(Blocking { index, wait }))
    }
}

/// Decodes percent-encoding. In a query, a plus stands for a space.
///
/// # Errors
/// A `%` lacks its two digits, or the result is not UTF-8.
pub fn decode(text: &str, plus_is_space: bool) -> Result<String, ApiError> {
    let has_digits =
        |rest: &str| rest.as_bytes().get(..2).is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit));
    let spaced = if plus_is_space { text.replace('+', " ") } else { text.to_owned() };
    let decoded =
        percent_decode_str(&spaced).decode_utf8().ok().filter(|_| text.split('%').skip(1).all(has_digits));
    decoded
        .map(String::from)
        .ok_or_else(|| ApiError::BadRequest(format!("{text:?} is not percent-encoded UTF-8")))
}

/// All characters but letters, digits and `-._~`.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Percent-encodes a value in a query, or one segment of a path.
#[must_use]
pub fn encode(text: &str) -> String {
    utf8_percent_encode(text, RESERVED).to_string()
}

/// Like [`encode`], but keeps slashes.
#[must_use]
pub fn encode_path(text: &str) -> String {
    utf8_percent_encode(text, const { &RESERVED.remove(b'/') }).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn params(query: &str) -> Params {
        Params::parse(query).expect("valid")
    }

    #[test]
    fn flags_need_no_value() {
        let params = params("stale&pretty=&recurse=false&key=a%2Fb+c");
        assert!(params.flag("stale") && params.flag("pretty") && !params.flag("recurse"));
        assert_eq!(params.get("key"), Some("a/b c"));
        assert_eq!(params.consistency(), Ok(Consistency::Stale));
        assert_eq!(self::params("consistent").consistency(), Ok(Consistency::Consistent));
        assert_eq!(self::params("stale=false").consistency(), Ok(Consistency::Default));
    }

    #[test]
    fn conflicting_and_malformed_parameters_are_rejected() {
        let is_bad_request = |result: Result<_, ApiError>| matches!(result, Err(ApiError::BadRequest(_)));
        assert!(is_bad_request(params("stale&consistent").consistency().map(drop)));
        assert!(is_bad_request(params("index=x").blocking().map(drop)));
        assert!(is_bad_request(params("index=1&wait=soon").blocking().map(drop)));
        assert!(is_bad_request(params("cas=-1").number("cas").map(drop)));
        assert!(is_bad_request(Params::parse("a=%zz").map(drop)));
        assert!(is_bad_request(Params::parse("a=%ff").map(drop)));
        assert!(is_bad_request(Params::parse(&"a&".repeat(65)).map(drop)));
    }

    #[test]
    fn wait_has_default_and_maximum() {
        let wait = |query| params(query).blocking().expect("valid").map(|b| b.wait.as_secs());
        assert_eq!(wait("wait=10s"), None, "a query without an index does not block");
        assert_eq!(wait("index=0"), None);
        assert_eq!(wait("index=5"), Some(300));
        assert_eq!(wait("index=5&wait=10s"), Some(10));
        assert_eq!(wait("index=5&wait=24h"), Some(600));
    }

    #[test]
    fn percent_encoding_round_trips() {
        let text = "a/b c&d=ü%";
        assert_eq!(decode(&encode(text), true).as_deref(), Ok(text));
    }
}
