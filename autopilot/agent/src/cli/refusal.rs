//! Classifies a server's errors. Consul's API has no error codes, so this module reads their text for all commands.

use autopilot_operator::internals::MAY_HAVE_BEEN_MADE;

/// What an error response means, beyond its status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    /// A client error, although Consul gives it status 500.
    InvalidTtl,
    /// The server's version lacks the endpoint.
    UnknownEndpoint,
    /// The change may have been made.
    OutcomeUnknown,
    Other,
}

impl Refusal {
    pub(super) fn of(status: u16, body: &str) -> Self {
        match status {
            _ if body.starts_with("Invalid Session TTL") => Self::InvalidTtl,
            404 if body.contains("endpoint") => Self::UnknownEndpoint,
            // These come from a proxy, which does not know the outcome.
            502 | 504 => Self::OutcomeUnknown,
            _ if body.contains(MAY_HAVE_BEEN_MADE) => Self::OutcomeUnknown,
            _ => Self::Other,
        }
    }
}

/// A response that says that the cluster has no leader.
pub(super) struct NoLeader {
    /// The server's explanation, if any.
    pub(super) detail: Option<String>,
}

impl NoLeader {
    pub(super) fn of(status: u16, body: &str) -> Option<Self> {
        const PHRASE: &str = "no cluster leader";
        let at = body.to_ascii_lowercase().find(PHRASE).filter(|_| status >= 500)?;
        Some(Self { detail: body[at + PHRASE.len()..].strip_prefix(": ").map(str::to_owned) })
    }
}

/// Returns whether an operation of a transaction failed because its session does not exist.
pub(super) fn is_invalid_session(reason: &str) -> bool {
    // The reason begins with the key, which may contain any words.
    reason.ends_with("invalid session")
}

#[cfg(test)]
mod tests {
    use super::is_invalid_session;

    #[test]
    fn key_does_not_invalidate_its_session() {
        assert!(is_invalid_session(r#"key "a": invalid session"#));
        assert!(!is_invalid_session(r#"key "invalid session": another session holds the lock"#));
    }
}
