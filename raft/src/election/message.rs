//! Election RPCs, in the JSON format of the `election` package of mailgun/holster.

use serde::{Deserialize, Serialize};

/// An election RPC request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "rpc", content = "request", rename_all = "kebab-case")]
pub enum Request {
    /// Asserts leadership.
    Heartbeat {
        /// The leader.
        from: String,
        /// Its term.
        #[serde(default)]
        term: u64,
    },
    /// Requests a vote.
    Vote {
        /// The candidate.
        candidate: String,
        /// The term of the vote.
        #[serde(default)]
        term: u64,
    },
    /// Announces that the leader has stepped down, which starts a new election.
    ResetElection {
        /// The former leader. holster omits it; the request is then ignored, because its sender is unknown.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        from: Option<String>,
        /// Its term.
        #[serde(default)]
        term: u64,
    },
    /// Asks the leader to step down.
    Resign {},
    /// Replaces the peer list.
    SetPeers {
        /// All peers, including the receiver.
        #[serde(default)]
        peers: Vec<String>,
    },
    /// Asks for the receiver's [`State`].
    GetState {},
}

/// The response to the [`Request`] of the same name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "rpc", content = "response", rename_all = "kebab-case")]
#[serde(expecting = "neither an election response nor an error")]
pub enum Response {
    /// The heartbeat was accepted.
    Heartbeat {
        /// The responder.
        from: String,
        /// Its term.
        #[serde(default)]
        term: u64,
    },
    /// The result of a vote request.
    Vote {
        /// The responder.
        candidate: String,
        /// Its term.
        #[serde(default)]
        term: u64,
        /// Whether the vote was granted.
        #[serde(default)]
        granted: bool,
    },
    /// The request was received.
    ResetElection {},
    /// The result of a request to resign.
    Resign {
        /// Whether the server was the leader.
        #[serde(default)]
        success: bool,
    },
    /// The peer list was replaced.
    SetPeers {},
    /// The responder's view of the election.
    GetState(State),
    /// The request was rejected.
    #[serde(untagged)]
    Refused {
        /// Why, in human-readable form.
        error: String,
    },
}

/// A server's view of the election.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct State {
    /// The leader, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader: Option<String>,
    /// This server's role.
    #[serde(rename = "state")]
    pub role: Role,
    /// All servers in the election, including this one.
    #[serde(default)]
    pub peers: Vec<String>,
}

/// A server's role in the election.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
    /// It follows a leader, or waits for one.
    Follower,
    /// It is campaigning.
    Candidate,
    /// It is the leader.
    Leader,
    /// It has stopped.
    Shutdown,
}
