//! Finds replicas whose state has diverged, by comparing their digests (hashes of the state) at one log index.
//!
//! `Raft::request_digests` appends an entry at which every server calls
//! [`StateMachine::digest`](crate::StateMachine::digest). The application collects the results with `Raft::digest`, and
//! passes them to [`compare`]. `Raft::begin_rebuild` replaces a diverged state.

use std::collections::BTreeMap;
use std::io;

use raft_types::{Configuration, ServerId};

use crate::state_machine::{Digester, SnapshotWriter};

/// One server's digest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Digest {
    /// Identifies the build of the program. Different builds may hash equal states differently.
    pub program: u64,
    /// The hash of the state.
    pub state: u64,
}

impl Digest {
    /// Creates a digest.
    #[must_use]
    pub const fn new(program: u64, state: u64) -> Self {
        Self { program, state }
    }
}

/// The result of a comparison. Only [`Verdict::Diverged`] justifies replacing a server's state.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Verdict {
    /// Every member has the same digest.
    Agree,
    /// The digests that arrived are equal, but a member's is missing.
    Incomplete,
    /// These members differ from a majority.
    Diverged(Vec<ServerId>),
    /// The digests differ, and a member's is missing.
    DifferIncomplete,
    /// The digests differ, and so do the programs.
    DifferAcrossPrograms,
    /// The digests differ, and no majority agrees.
    NoMajority,
}

/// Compares the digests of a configuration's members.
///
/// A majority is more than half of the members and also a quorum of the voters. The leader counts like any other.
#[must_use]
pub fn compare(configuration: &Configuration, digests: &BTreeMap<ServerId, Digest>) -> Verdict {
    let members: BTreeMap<&ServerId, Option<&Digest>> =
        configuration.all_servers().map(|server| (&server.id, digests.get(&server.id))).collect();
    let known: Vec<&Digest> = members.values().copied().flatten().collect();
    let is_complete = known.len() == members.len();
    if known.iter().all(|digest| digest.state == known[0].state) {
        return if is_complete { Verdict::Agree } else { Verdict::Incomplete };
    }
    if !is_complete {
        return Verdict::DifferIncomplete;
    }
    if known.iter().any(|digest| digest.program != known[0].program) {
        return Verdict::DifferAcrossPrograms;
    }
    let is_majority = |digest: &&&Digest| {
        let agrees = |id: &ServerId| digests.get(id) == Some(**digest);
        let voters = configuration.voters().filter(|voter| agrees(&voter.id)).count();
        voters >= configuration.quorum() && 2 * members.keys().filter(|id| agrees(id)).count() > members.len()
    };
    known.iter().find(is_majority).map_or(Verdict::NoMajority, |majority| {
        let differing = members.iter().filter(|(_, digest)| **digest != Some(*majority));
        Verdict::Diverged(differing.map(|(id, _)| (*id).clone()).collect())
    })
}

/// Hashes the bytes of a snapshot. Use it only if equal states are written as equal bytes, which rules out a `HashMap`.
#[must_use]
pub fn of_snapshot(writer: SnapshotWriter) -> Digester {
    struct Hasher(crc64fast::Digest);

    impl io::Write for Hasher {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.write(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    Box::new(|| {
        let mut hasher = Hasher(crc64fast::Digest::new());
        writer(&mut hasher).map(|()| hasher.0.sum64())
    })
}

/// Extends a digest with the state of a wrapper, which must be encoded alike on all servers.
#[must_use]
pub fn with_bytes(inner: Digester, bytes: Vec<u8>) -> Digester {
    of_snapshot(Box::new(move |out| {
        out.write_all(&bytes).and_then(|()| out.write_all(&inner()?.to_le_bytes()))
    }))
}

#[cfg(test)]
mod tests {
    use raft_types::Server;

    use super::*;

    /// A lower-case letter is a non-voter's state, an upper-case one a voter's, and `?` a voter without a digest.
    fn verdict(states: &str, program: impl Fn(usize) -> u64) -> Verdict {
        let (mut servers, mut digests) = (Vec::new(), BTreeMap::new());
        for (number, state) in states.bytes().enumerate() {
            let id = format!("n{number}");
            let server = if state.is_ascii_lowercase() {
                Server::nonvoter(&*id, &*id)
            } else {
                Server::voter(&*id, &*id)
            };
            if state != b'?' {
                digests.insert(
                    server.id.clone(),
                    Digest::new(program(number), state.to_ascii_lowercase().into()),
                );
            }
            servers.push(server);
        }
        compare(&Configuration::new(servers), &digests)
    }

    #[test]
    fn divergence_requires_all_digests_and_majority() {
        let diverged = |ids: &[&str]| Verdict::Diverged(ids.iter().map(|id| ServerId::from(*id)).collect());
        for (states, expected) in [
            ("A", Verdict::Agree),
            ("AAAa", Verdict::Agree),
            ("AA?", Verdict::Incomplete),
            ("???", Verdict::Incomplete),
            ("BAA", diverged(&["n0"])),
            ("AAAb", diverged(&["n3"])),
            ("ABACA", diverged(&["n1", "n3"])),
            ("AAAB?", Verdict::DifferIncomplete),
            ("AB", Verdict::NoMajority),
            ("ABC", Verdict::NoMajority),
            ("Abb", Verdict::NoMajority),
            ("AABbb", Verdict::NoMajority),
        ] {
            assert_eq!(verdict(states, |_| 0), expected, "{states}");
        }
    }

    #[test]
    fn different_programs_report_no_divergence() {
        let program = |number| u64::from(number == 2);
        assert_eq!(verdict("AAB", program), Verdict::DifferAcrossPrograms);
        assert_eq!(verdict("BAA", program), Verdict::DifferAcrossPrograms);
        assert_eq!(verdict("AAA", program), Verdict::Agree);
    }
}
