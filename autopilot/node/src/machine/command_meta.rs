//! A trailer with the proposer's build id and the leader's time. It is appended to the extensions of each log entry for
//! a typed state.
//!
//! ```text
//! leader_build:u32le budget:u32le "APl1"     only for a database; a budget of 0 is none
//! build_id:u32le unix_ms:u64le "APt1"
//! ```

use bytes::Bytes;

const MAGIC: &[u8; 4] = b"APt1";
const LEADER_MAGIC: &[u8; 4] = b"APl1";
const BYTES: usize = 16;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct CommandMeta {
    /// The build that encoded the command; 0 if it is unknown.
    pub(crate) build_id: u32,
    /// The leader's clock.
    pub(crate) unix_ms: u64,
}

impl CommandMeta {
    /// Returns the extensions without the metadata, and the metadata.
    pub(crate) fn split(extensions: &[u8]) -> (&[u8], Option<Self>) {
        let split = || {
            let (rest, unix_ms) = extensions.strip_suffix(MAGIC)?.split_last_chunk()?;
            let (rest, build_id) = rest.split_last_chunk()?;
            Some((
                rest,
                Some(Self { build_id: u32::from_le_bytes(*build_id), unix_ms: u64::from_le_bytes(*unix_ms) }),
            ))
        };
        split().unwrap_or((extensions, None))
    }

    pub(crate) fn append_to(self, extensions: &[u8]) -> Bytes {
        let mut out = Vec::with_capacity(extensions.len() + BYTES);
        for part in [extensions, &self.build_id.to_le_bytes(), &self.unix_ms.to_le_bytes(), MAGIC] {
            out.extend_from_slice(part);
        }
        out.into()
    }
}

/// What the leader adds to the command of a database.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LeaderMeta {
    pub(crate) build_id: u32,
    pub(crate) budget: Option<u32>,
}

impl LeaderMeta {
    /// Takes the extensions between those of the session and the [`CommandMeta`].
    pub(super) fn decode(extensions: &[u8]) -> Option<Self> {
        let (rest, budget) = extensions.strip_suffix(LEADER_MAGIC)?.split_last_chunk()?;
        let budget = Some(u32::from_le_bytes(*budget)).filter(|budget| *budget > 0);
        Some(Self { build_id: u32::from_le_bytes(*rest.last_chunk()?), budget })
    }

    pub(crate) fn append_to(self, session: &[u8]) -> Vec<u8> {
        [session, &self.build_id.to_le_bytes(), &self.budget.unwrap_or(0).to_le_bytes(), LEADER_MAGIC]
            .concat()
    }
}
