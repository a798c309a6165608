//! Errors for invalid options and failed requests.

use std::path::PathBuf;

use autopilot::ClusterError;

/// The [`Options`](crate::Options) are invalid. No request was sent; a retry fails again.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OptionsError {
    /// The list of endpoints is empty.
    #[error("no endpoint is given; specify the client URL of a member, such as http://127.0.0.1:2379")]
    NoEndpoint,
    /// An endpoint is not a valid client URL.
    #[error("the endpoint {endpoint:?} {problem}")]
    Endpoint {
        /// The endpoint, without any credentials.
        endpoint: String,
        /// What is wrong with it.
        problem: &'static str,
    },
    /// A certificate or key cannot be used.
    #[error("cannot use {}: {problem}", .file.display())]
    File {
        /// The path of the file, or a placeholder if the value may be a secret.
        file: PathBuf,
        /// What is wrong with it.
        problem: String,
    },
}

/// Why a request failed.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum CallError {
    /// It never reached etcd.
    #[error("{0}")]
    NotSent(String),
    /// It may have been carried out.
    #[error("{0}")]
    NoResponse(String),
    /// The connection closed without an HTTP/1 response, as on a gRPC-only port. It may have been carried out.
    #[error("{0}")]
    NotHttp(String),
    /// No response arrived in time. It may have been carried out.
    #[error("request timed out")]
    Timeout,
    /// The member needs a token and did not issue one. The request was not carried out.
    #[error("{0}")]
    Login(String),
    /// An error from etcd. Only the text says whether the request was carried out, because etcd uses one code
    /// for both refusals and lost responses.
    #[error("{0}{hint}", hint = hint(.0))]
    Etcd(String),
}

/// etcd's errors for a missing or invalid token.
const LOGIN_ERRORS: [&str; 3] = ["user name is empty", "invalid auth token", "revision of auth store is old"];

/// What etcd's JSON gateway reports when its own member rejects its certificate.
const GATEWAY_REJECTED: [&str; 5] =
    ["connection closed", "bad certificate", "server preface", "broken pipe", "connection reset"];

/// Other etcd errors that guarantee that nothing was changed.
const REFUSALS: [&str; 11] = [
    "can only promote a learner member",
    "unhealthy cluster",
    "not enough started members",
    "too many learner members",
    "member not found",
    "Peer URLs already exists",
    "member ID already exist",
    "given member URLs are invalid",
    "bad leader transferee",
    "rpc not supported for learner",
    "permission denied",
];

fn hint(text: &str) -> &'static str {
    let hints = [
        ("user name is empty", "; specify a user with the role root, and its password"),
        ("permission denied", "; the user needs the role root"),
        ("CommonName", "; use a certificate without a common name, plus a user and password"),
        ("not supported for learner", "; use a voter as the endpoint"),
    ];
    hints.into_iter().find(|(phrase, _)| text.contains(phrase)).map_or("", |(_, hint)| hint)
}

impl CallError {
    fn message_contains(&self, phrase: &str) -> bool {
        matches!(self, Self::Etcd(text) if text.contains(phrase))
    }

    pub(crate) fn needs_login(&self) -> bool {
        LOGIN_ERRORS.iter().any(|phrase| self.message_contains(phrase))
    }

    /// Why a status request failed.
    pub(crate) fn describe_status_failure(&self, url: &str) -> String {
        match self {
            Self::NotHttp(cause) => {
                format!(
                    "{url}: {cause}; if etcd runs with --listen-client-http-urls, give that URL of every member"
                )
            }
            Self::Etcd(text)
                if url.starts_with("https:")
                    && GATEWAY_REJECTED.iter().any(|phrase| text.contains(phrase)) =>
            {
                format!(
                    "{url}: {text}; etcd's JSON gateway connects to its own member with the server certificate, which therefore needs the extended key usage clientAuth"
                )
            }
            _ => format!("{url}: {self}"),
        }
    }

    /// Converts the error of a request that does not change membership.
    pub(crate) fn unavailable(self) -> ClusterError {
        ClusterError::Unavailable { reason: self.to_string() }
    }

    /// Converts the error of a change. The outcome is unknown unless the error is a known refusal.
    pub(crate) fn into_change_error(self) -> ClusterError {
        let reason = self.to_string();
        if matches!(self, Self::NotSent(_) | Self::Login(_)) {
            ClusterError::Unavailable { reason }
        } else if self.message_contains("etcdserver: not leader") {
            ClusterError::NotLeader { leader: None }
        } else if self.needs_login() || REFUSALS.iter().any(|phrase| self.message_contains(phrase)) {
            ClusterError::Refused { reason }
        } else {
            ClusterError::OutcomeUnknown { reason }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn change_outcome_is_unknown_unless_refused() {
        let etcd = |text| CallError::Etcd(format!("etcdserver: {text}"));
        for (error, may_have_changed) in [
            (etcd("unhealthy cluster"), false),
            (etcd("can only promote a learner member which is in sync with leader"), false),
            (etcd("not leader"), false),
            (etcd("invalid auth token"), false),
            (CallError::NotSent("connection refused".to_owned()), false),
            (CallError::Login("no leader".to_owned()), false),
            (CallError::Timeout, true),
            (etcd("no leader"), true),
            (etcd("request timed out, possibly due to previous leader failure"), true),
            (etcd("words of a later version"), true),
            (CallError::NoResponse("permission denied".to_owned()), true),
        ] {
            assert_eq!(error.clone().into_change_error().may_have_changed(), may_have_changed, "{error:?}");
        }
    }
}
