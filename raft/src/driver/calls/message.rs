//! The requests and responses of calls, which a transport carries as opaque bytes.
//!
//! ```text
//! request    kind:u8 is_new:u8 cluster:u64le length:u32le head body
//!            kind 0 asks who leads; 1 proposes the body, with the head as its extensions; 2 sends it to the service in the
//!            head, on the leader; 3 does so on the receiver, which responds by itself if the head is empty
//! response   0 term:u64le index:u64le data      the entry is zero for a service
//!            1 JSON                             any other outcome
//! ```

use bytes::{Buf, BufMut, Bytes, BytesMut};
use raft_types::{ClusterId, Configuration, EntryId, ServerAddress, ServerId};
use serde::{Deserialize, Serialize};

use crate::driver::requests::replies::Applied;

/// Leaves room below the 64 MiB that a transport reads as one message.
pub(super) const RESPONSE_BYTES_MAX: usize = 48 << 20;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Request {
    FindLeader,
    Propose { data: Bytes, extensions: Bytes },
    Service { name: Bytes, data: Bytes },
    Direct { name: Bytes, data: Bytes },
}

/// The cluster to which the sender of a call belongs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    /// It has no configuration yet.
    NewServer,
    /// A cluster of an earlier release or another implementation may have no id.
    Cluster(Option<ClusterId>),
}

impl Origin {
    pub(super) fn of(configuration: &Configuration) -> Self {
        if configuration.is_empty() { Self::NewServer } else { Self::Cluster(configuration.cluster()) }
    }
}

impl Request {
    pub(super) fn size(&self) -> usize {
        match self {
            Self::FindLeader => 0,
            Self::Propose { data, extensions: head }
            | Self::Service { name: head, data }
            | Self::Direct { name: head, data } => head.len() + data.len(),
        }
    }

    pub(super) fn encode(&self, origin: Origin) -> Bytes {
        let (kind, head, body): (u8, &[u8], &[u8]) = match self {
            Self::FindLeader => (0, &[], &[]),
            Self::Propose { data, extensions } => (1, extensions, data),
            Self::Service { name, data } => (2, name, data),
            Self::Direct { name, data } => (3, name, data),
        };
        let mut out = BytesMut::with_capacity(14 + head.len() + body.len());
        out.put_u8(kind);
        out.put_u8(u8::from(origin == Origin::NewServer));
        out.put_u64_le(if let Origin::Cluster(Some(id)) = origin { id.0 } else { 0 });
        out.put_u32_le(u32::try_from(head.len()).expect("the size of a request is checked first"));
        out.put_slice(head);
        out.put_slice(body);
        out.freeze()
    }

    /// Copies the payloads, so that a state machine that keeps one does not keep the whole receive buffer.
    pub(super) fn decode(mut bytes: &[u8]) -> Option<(Self, Origin)> {
        let (kind, is_new) = (bytes.try_get_u8().ok()?, bytes.try_get_u8().ok()? != 0);
        let (cluster, length) = (bytes.try_get_u64_le().ok()?, bytes.try_get_u32_le().ok()?);
        let (head, body) = bytes.split_at_checked(length as usize)?;
        let (head, data) = (Bytes::copy_from_slice(head), Bytes::copy_from_slice(body));
        let request = match kind {
            0 => Self::FindLeader,
            1 => Self::Propose { data, extensions: head },
            2 => Self::Service { name: head, data },
            3 => Self::Direct { name: head, data },
            _ => return None,
        };
        let cluster = (cluster != 0).then_some(ClusterId(cluster));
        Some((request, if is_new { Origin::NewServer } else { Origin::Cluster(cluster) }))
    }
}

/// Every outcome but success. The request was not executed, unless the variant says otherwise.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "outcome", rename_all = "kebab-case")]
pub(super) enum Outcome {
    /// Names the leader. For any request but [`Request::FindLeader`], that is another server.
    Leader {
        id: ServerId,
        address: ServerAddress,
    },
    /// The same request may succeed later.
    Declined {
        cause: String,
    },
    OtherCluster,
    Unsupported {
        what: String,
    },
    Overloaded,
    TooLarge {
        size: usize,
        limit: usize,
    },
    /// It may have been executed.
    Unknown {
        cause: String,
    },
    /// It may have been applied to the state that a restore has replaced.
    AbortedByRestore,
}

impl Outcome {
    pub(super) fn declined(cause: impl Into<String>) -> Self {
        Self::Declined { cause: cause.into() }
    }

    pub(super) fn unknown(cause: impl Into<String>) -> Self {
        Self::Unknown { cause: cause.into() }
    }
}

pub(super) type Response = Result<Applied, Outcome>;

pub(super) fn encode_response(response: &Response) -> Bytes {
    let mut out = BytesMut::new();
    match response {
        Ok(Applied { response, .. }) if response.len() > RESPONSE_BYTES_MAX => {
            let cause =
                format!("the response has {} bytes, the limit is {RESPONSE_BYTES_MAX}", response.len());
            return encode_response(&Err(Outcome::unknown(cause)));
        }
        Ok(Applied { id, response, .. }) => {
            out.reserve(17 + response.len());
            out.put_u8(0);
            out.put_u64_le(id.term.0);
            out.put_u64_le(id.index.0);
            out.put_slice(response);
        }
        Err(outcome) => {
            out.put_u8(1);
            out.put_slice(&serde_json::to_vec(outcome).expect("strings and numbers always serialize"));
        }
    }
    out.freeze()
}

pub(super) fn decode_response(mut bytes: &[u8]) -> Response {
    let unreadable = || Outcome::unknown("the response cannot be read");
    if bytes.try_get_u8().map_err(|_| unreadable())? != 0 {
        return Err(serde_json::from_slice(bytes).unwrap_or_else(|_| unreadable()));
    }
    let (Ok(term), Ok(index)) = (bytes.try_get_u64_le(), bytes.try_get_u64_le()) else {
        return Err(unreadable());
    };
    Ok(Applied::remote(EntryId::new(term, index), Bytes::copy_from_slice(bytes)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Servers of different releases exchange these bytes.
    #[test]
    fn wire_format_is_stable() {
        let request = Request::Propose { data: "data".into(), extensions: "x".into() };
        let origin = Origin::Cluster(Some(ClusterId(7)));
        let bytes = b"\x01\0\x07\0\0\0\0\0\0\0\x01\0\0\0xdata";
        assert_eq!(request.encode(origin), &bytes[..]);
        assert_eq!(Request::decode(bytes), Some((request, origin)));

        let applied = Ok(Applied::remote(EntryId::new(2, 3), "ok".into()));
        let leader = Err(Outcome::Leader { id: "a".into(), address: "a:1".into() });
        for (response, bytes) in [
            (applied, &b"\0\x02\0\0\0\0\0\0\0\x03\0\0\0\0\0\0\0ok"[..]),
            (leader, b"\x01{\"outcome\":\"leader\",\"id\":\"a\",\"address\":\"a:1\"}"),
        ] {
            assert_eq!(encode_response(&response), bytes);
            assert_eq!(decode_response(bytes), response);
        }
    }

    proptest::proptest! {
        #[test]
        fn any_bytes_are_read_without_a_panic(kind in 0..5_u8, length in 0..40_u32, rest: Vec<u8>) {
            let bytes = [&[kind, 0][..], &[1; 8], &length.to_le_bytes(), &rest].concat();
            for end in 0..=bytes.len() {
                if let Some((request, origin)) = Request::decode(&bytes[..end]) {
                    assert_eq!(Request::decode(&request.encode(origin)), Some((request, origin)));
                }
                drop(decode_response(&bytes[..end]));
            }
        }
    }

    #[test]
    fn unreadable_response_is_an_unknown_outcome() {
        for bytes in [&b""[..], b"\0\x02", b"\x01{\"outcome\":\"of-a-later-release\"}"] {
            assert!(matches!(decode_response(bytes), Err(Outcome::Unknown { .. })), "{bytes:?}");
        }
    }
}
