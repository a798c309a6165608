//! Token authentication, and the permissions of tokens and anonymous clients.
//!
//! A token is 32 random bytes, and servers store only its hash. Plain SHA-256 suffices because a random token cannot
//! be guessed, even from its hash. A password hash protects guessable input and would slow every request.

use std::fmt;

use autopilot_operator::http::Access;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::digest::{SHA256, digest};
use subtle::ConstantTimeEq;

/// The name of the entry for requests without a token.
pub const ANONYMOUS: &str = "anonymous";

/// A secret token, redacted in logs and errors.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(String);

impl Secret {
    /// Wraps the text of a token.
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    /// Creates a token from random bytes.
    #[must_use]
    pub fn from_random(bytes: [u8; 32]) -> Self {
        Self(URL_SAFE_NO_PAD.encode(bytes))
    }

    /// Returns the text, to be sent or stored.
    #[must_use]
    pub fn reveal(&self) -> &str {
        &self.0
    }

    /// Returns the hash that the configuration file holds.
    #[must_use]
    #[allow(clippy::missing_panics_doc, reason = "the length is fixed")]
    pub fn hash(&self) -> Hash {
        Hash(digest(&SHA256, self.0.as_bytes()).as_ref().try_into().expect("SHA-256 has 32 bytes"))
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

/// The SHA-256 of a token.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Hash([u8; 32]);

impl Hash {
    /// Parses 64 hexadecimal digits.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        hex::FromHex::from_hex(text).ok().map(Self)
    }
}

impl fmt::Display for Hash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl fmt::Debug for Hash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

/// A caller's permissions. Any permission, or a valid token with none, allows reading the cluster status.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Permissions {
    /// Readable key prefixes.
    pub(crate) read: Vec<String>,
    /// Writable key prefixes, which are also readable.
    pub(crate) write: Vec<String>,
    /// Whether the caller may change the cluster.
    pub(crate) operate: bool,
    /// Whether the caller is a server.
    pub(crate) server: bool,
}

impl Permissions {
    /// Returns whether the key is under an allowed prefix. For a prefix request, this covers every key under it.
    pub(crate) fn allow(&self, access: &Access) -> bool {
        let has_prefix =
            |allowed: &[String]| allowed.iter().any(|prefix| access.key.starts_with(prefix.as_str()));
        has_prefix(&self.write) || (!access.writes && has_prefix(&self.read))
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Token {
    /// The name for display and auditing.
    pub(crate) name: String,
    pub(crate) hash: Hash,
    pub(crate) permissions: Permissions,
}

/// All configured tokens. With none, all access is allowed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Tokens {
    pub(crate) known: Vec<Token>,
    /// The permissions of requests without a token.
    pub(crate) anonymous: Option<Permissions>,
    /// The token this server sends to peers when no certificate authenticates it.
    pub(crate) server_token: Option<Secret>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Authentication {
    /// No tokens are configured.
    Disabled,
    /// The caller matches this entry and has its permissions.
    Known { name: String, permissions: Permissions },
    /// The token matches no entry.
    Unknown,
    /// There is no token and no anonymous entry.
    MissingToken,
}

/// Explains why a prefix is unlikely to match the keys that were meant.
fn prefix_mistake(prefix: &str) -> Option<&'static str> {
    if prefix.contains('*') {
        Some("has a *, which is not a wildcard; a prefix already covers every key that begins with it")
    } else if prefix.starts_with('/') {
        Some("begins with a slash, but the key of /v1/kv/app/port is app/port")
    } else if prefix.contains([',', ';']) || prefix.trim().contains("/ ") {
        Some("is one prefix, not a list; write each as a string of its own")
    } else if autopilot_operator::internals::plain(prefix) != prefix {
        Some("has whitespace or quotes around it, which a key would need too")
    } else {
        None
    }
}

impl Tokens {
    /// Describes the prefixes that are likely mistakes. They are never corrected, because that would widen access.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let named = self.known.iter().map(|token| (token.name.as_str(), &token.permissions));
        let mut warnings = Vec::new();
        for (name, permissions) in
            named.chain(self.anonymous.iter().map(|permissions| (ANONYMOUS, permissions)))
        {
            for prefix in permissions.read.iter().chain(&permissions.write) {
                let warning = |mistake| format!("the prefix {prefix:?} of the token {name:?} {mistake}");
                warnings.extend(
                    prefix_mistake(prefix).map(|mistake| raft_files::redact::text(&warning(mistake))),
                );
            }
        }
        warnings
    }

    pub(crate) const fn is_enabled(&self) -> bool {
        !self.known.is_empty() || self.anonymous.is_some()
    }

    /// Returns whether a caller without a token may change the cluster and write every key.
    pub(crate) fn is_open(&self) -> bool {
        match &self.anonymous {
            Some(anonymous) => anonymous.operate && anonymous.allow(&Access::new(true, String::new())),
            None => self.known.is_empty(),
        }
    }

    /// Authenticates a token in constant time, by comparing its hash in full with every known hash.
    pub(crate) fn authenticate(&self, presented: Option<&Secret>) -> Authentication {
        if !self.is_enabled() {
            return Authentication::Disabled;
        }
        let known = |name: &str, permissions: &Permissions| Authentication::Known {
            name: name.to_owned(),
            permissions: permissions.clone(),
        };
        let Some(presented) = presented else {
            return self
                .anonymous
                .as_ref()
                .map_or(Authentication::MissingToken, |permissions| known(ANONYMOUS, permissions));
        };
        let hash = presented.hash();
        let mut found = None;
        for token in &self.known {
            if bool::from(token.hash.0.ct_eq(&hash.0)) {
                found = Some(token);
            }
        }
        found.map_or(Authentication::Unknown, |token| known(&token.name, &token.permissions))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token(name: &str, secret: &Secret, read: &[&str], write: &[&str]) -> Token {
        let texts = |texts: &[&str]| texts.iter().map(|text| (*text).to_owned()).collect();
        let permissions = Permissions { read: texts(read), write: texts(write), ..Permissions::default() };
        Token { name: name.to_owned(), hash: secret.hash(), permissions }
    }

    #[test]
    fn token_is_authenticated_by_its_hash() {
        let (one, other) = (Secret::from_random([1; 32]), Secret::from_random([2; 32]));
        let known = vec![token("one", &one, &[], &[]), token("other", &other, &["a/"], &[])];
        let mut tokens = Tokens { known, ..Tokens::default() };
        let name = |result| {
            if let Authentication::Known { name, .. } = result { name } else { format!("{result:?}") }
        };
        assert_eq!(name(tokens.authenticate(Some(&one))), "one");
        assert_eq!(name(tokens.authenticate(Some(&other))), "other");
        assert_eq!(tokens.authenticate(Some(&Secret::new("guessed"))), Authentication::Unknown);
        assert_eq!(tokens.authenticate(None), Authentication::MissingToken);
        tokens.anonymous = Some(Permissions::default());
        assert_eq!(name(tokens.authenticate(None)), ANONYMOUS);
        assert_eq!(
            tokens.authenticate(Some(&Secret::new(""))),
            Authentication::Unknown,
            "an empty token is not anonymous"
        );
        assert_eq!(Tokens::default().authenticate(Some(&one)), Authentication::Disabled);
    }

    #[test]
    fn hash_is_sha256_and_round_trips() {
        let hash = Secret::new("abc").hash();
        let known = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
        assert_eq!((hash.to_string().as_str(), Hash::parse(known)), (known, Some(hash)));
        for invalid in ["", "ba78", &known[1..], &known.replace('b', "g"), "abc"] {
            assert_eq!(Hash::parse(invalid), None, "{invalid:?}");
        }
    }

    #[test]
    fn rights_match_prefixes_and_write_implies_read() {
        let Token { permissions, .. } = token("t", &Secret::new("s"), &["a/"], &["b/", "c"]);
        let may = |writes, key: &str| permissions.allow(&Access::new(writes, key.to_owned()));
        assert!(may(false, "a/") && may(false, "a/1") && !may(true, "a/1"));
        assert!(may(false, "b/1") && may(true, "b/1") && may(true, "cd"));
        for key in ["", "a", "b", "d", "/a/"] {
            assert!(!may(false, key) && !may(true, key), "{key:?}");
        }
        let all = Permissions { write: vec![String::new()], ..Permissions::default() };
        assert!(all.allow(&Access::new(true, String::new())));
    }

    #[test]
    fn likely_mistakes_in_prefixes_are_reported() {
        let warnings = |prefix| {
            Tokens { known: vec![token("t", &Secret::new("s"), &[prefix], &[])], ..Tokens::default() }
                .warnings()
        };
        for (prefix, part) in
            [("a/*", "wildcard"), ("/a", "slash"), ("a,b", "list"), ("a/ b/", "list"), ("a/ ", "whitespace")]
        {
            assert!(warnings(prefix).concat().contains(part), "{prefix:?}");
        }
        assert!(warnings("a b/").is_empty() && warnings("").is_empty());
    }

    #[test]
    fn debug_output_redacts_secrets() {
        let secret = Secret::new("hidden");
        assert_eq!(secret.reveal(), "hidden");
        assert!(
            !format!("{:?}", Tokens { server_token: Some(secret), ..Tokens::default() }).contains("hidden")
        );
    }
}
