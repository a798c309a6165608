//! The responses of etcd's JSON gateway. It encodes numbers as strings and bytes as base64, and omits zero values.

use autopilot::ServerId;
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde::Deserialize;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(try_from = "String")]
pub(crate) struct Number(pub(crate) u64);

impl TryFrom<String> for Number {
    type Error = std::num::ParseIntError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse().map(Self)
    }
}

impl Number {
    /// The id of a member as etcdctl shows it.
    pub(crate) fn to_server_id(self) -> ServerId {
        format!("{:x}", self.0).into()
    }

    /// The form used in requests.
    pub(crate) fn to_decimal(self) -> String {
        self.0.to_string()
    }
}

#[derive(Clone, Copy, Debug, Default, Deserialize)]
pub(crate) struct Header {
    pub(crate) cluster_id: Number,
    pub(crate) member_id: Number,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Status {
    pub(crate) header: Header,
    pub(crate) version: String,
    pub(crate) leader: Number,
    /// The commit index. etcd does not report the last log index.
    pub(crate) raft_index: Number,
    pub(crate) raft_applied_index: Number,
    pub(crate) raft_term: Number,
    pub(crate) is_learner: bool,
    pub(crate) db_size: Number,
    pub(crate) db_size_in_use: Number,
    pub(crate) errors: Vec<String>,
}

impl Status {
    pub(crate) fn is_leader(&self) -> bool {
        self.leader == self.header.member_id
    }

    /// The active alarms, which etcd lists as text among other errors.
    pub(crate) fn alarms(&self) -> impl Iterator<Item = Alarm<'_>> {
        let alarms = self.errors.iter().filter(|text| text.contains("alarm"));
        alarms.map(|text| Alarm { text: text.trim(), is_out_of_space: text.contains("NOSPACE") })
    }
}

pub(crate) struct Alarm<'a> {
    pub(crate) text: &'a str,
    pub(crate) is_out_of_space: bool,
}

#[derive(Debug, Deserialize)]
pub(crate) struct Members {
    pub(crate) header: Header,
    pub(crate) members: Vec<MemberInfo>,
}

/// An entry of the member list. Its name and client URLs are empty until the member has started.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct MemberInfo {
    #[serde(rename = "ID")]
    pub(crate) id: Number,
    pub(crate) name: String,
    #[serde(rename = "peerURLs")]
    pub(crate) peer_urls: Vec<String>,
    #[serde(rename = "clientURLs")]
    pub(crate) client_urls: Vec<String>,
    #[serde(rename = "isLearner")]
    pub(crate) is_learner: bool,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Range {
    pub(crate) kvs: Vec<KeyValue>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct KeyValue {
    value: String,
    pub(crate) lease: Number,
}

impl KeyValue {
    pub(crate) fn value(&self) -> Vec<u8> {
        BASE64.decode(&self.value).unwrap_or_default()
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Transaction {
    pub(crate) succeeded: bool,
}

#[derive(Debug, Deserialize)]
pub(crate) struct Lease {
    #[serde(rename = "ID")]
    pub(crate) id: Number,
}

pub(crate) fn base64(bytes: impl AsRef<[u8]>) -> String {
    BASE64.encode(bytes)
}
