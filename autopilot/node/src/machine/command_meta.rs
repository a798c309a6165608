//! A trailer with the proposer's build id and the leader's time. It is appended to the extensions of each log entry for
//! a typed state.
//!
//! ```text
//! "APk1"                                                   only for the command of a leader task
//! leader_build:u32le needs_quorum:u8 "APq1"                unless a member runs release 0.1.6
//! meter:u32le revision:u32le has_other_builds:u8 "APl2"    only for a database; a meter of 0 is none
//! leader_build:u32le budget:u32le "APl1"                   only for a database; a budget of 0 is none
//! build_id:u32le unix_ms:u64le "APt1"
//! ```

use bytes::Bytes;
use raft::internals::repair::agreement::Check;

const MAGIC: &[u8; 4] = b"APt1";
const LEADER_MAGIC: &[u8; 4] = b"APl1";
const RULES_MAGIC: &[u8; 4] = b"APl2";
const CHECK_MAGIC: &[u8; 4] = b"APq1";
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

/// What the leader adds to a command. All but `check` is only for a database.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LeaderMeta {
    pub(crate) build_id: u32,
    pub(crate) budget: Option<u32>,
    /// See [`Durable::meter`](crate::Durable::meter).
    pub(crate) meter: Option<u32>,
    /// See [`Context::revision`](crate::Context::revision).
    pub(crate) revision: u32,
    /// Whether the leader's build had a pending migration, and a member may have run another build.
    pub(crate) has_other_builds: bool,
    /// The leader's build, and how the members check their results.
    pub(crate) check: Option<(u32, Check)>,
}

impl LeaderMeta {
    /// Takes the extensions between those of the session and the [`CommandMeta`]. Older releases wrote fewer fields.
    pub(super) fn decode(extensions: &[u8]) -> Self {
        let (mut meta, mut rest) = (Self::default(), extensions);
        if let Some((before, build_id, budget)) = rest.strip_suffix(LEADER_MAGIC).and_then(split_numbers) {
            meta.build_id = build_id;
            meta.budget = (budget > 0).then_some(budget);
            rest = before;
        }
        if let Some([numbers @ .., has_other_builds]) = rest.strip_suffix(RULES_MAGIC)
            && let Some((before, meter, revision)) = split_numbers(numbers)
        {
            meta.meter = (meter > 0).then_some(meter);
            meta.revision = revision;
            meta.has_other_builds = *has_other_builds != 0;
            rest = before;
        }
        if let Some([numbers @ .., needs_quorum]) = rest.strip_suffix(CHECK_MAGIC) {
            let check = if *needs_quorum == 0 { Check::Alone } else { Check::Quorum };
            meta.check = numbers.last_chunk().map(|build| (u32::from_le_bytes(*build), check));
        }
        meta
    }

    pub(crate) fn append_to(self, session: &[u8], is_database: bool) -> Vec<u8> {
        let mut out = session.to_vec();
        if let Some((build, check)) = self.check.filter(|(_, check)| *check != Check::Unsupported) {
            out.extend(
                [&build.to_le_bytes()[..], &[u8::from(check == Check::Quorum)], CHECK_MAGIC]
                    .into_iter()
                    .flatten(),
            );
        }
        if is_database {
            let [meter, revision, build_id, budget] =
                [self.meter.unwrap_or(0), self.revision, self.build_id, self.budget.unwrap_or(0)]
                    .map(u32::to_le_bytes);
            let has_other_builds = [self.has_other_builds.into()];
            for part in
                [&meter[..], &revision, &has_other_builds, RULES_MAGIC, &build_id, &budget, LEADER_MAGIC]
            {
                out.extend_from_slice(part);
            }
        }
        out
    }
}

/// Splits off the last two numbers.
fn split_numbers(bytes: &[u8]) -> Option<(&[u8], u32, u32)> {
    let (rest, second) = bytes.split_last_chunk()?;
    let (rest, first) = rest.split_last_chunk()?;
    Some((rest, u32::from_le_bytes(*first), u32::from_le_bytes(*second)))
}
