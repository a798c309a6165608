//! Finds replicas whose state has diverged, by comparing their digests at one log index.
//!
//! `Raft::request_digests` appends an entry at which every server calls
//! [`StateMachine::digest`](crate::StateMachine::digest). The application collects the results with `Raft::digest`, and
//! passes them to [`compare`]. `Raft::begin_rebuild` replaces a diverged state.

use std::collections::BTreeMap;
use std::io;

use raft_types::{Configuration, ServerId};

use crate::state_machine::{Digester, SnapshotWriter};

/// A hash of one server's state at a log index, by which replicas are compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Digest {
    /// Identifies the build of the program. Different builds may hash equal states differently.
    pub program: u64,
    /// The hash of the state.
    pub state: u64,
    /// Whether the state was copied from another server since the replicas last agreed. It then repeats any damage of
    /// its source, and is no second opinion.
    pub is_copy: bool,
}

impl Digest {
    /// Creates a digest.
    #[must_use]
    pub const fn new(program: u64, state: u64) -> Self {
        Self { program, state, is_copy: false }
    }

    /// Sets [`Digest::is_copy`].
    #[must_use]
    pub const fn copied(self, is_copy: bool) -> Self {
        Self { is_copy, ..self }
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
/// A member has diverged if it differs from a majority in which some member runs the same program. A majority is a
/// quorum of the voters, and holds at least two and more than half of the independent states. A voter without a digest
/// counts as such a state, and a copy does not. The leader counts like any other.
#[must_use]
pub fn compare(configuration: &Configuration, digests: &BTreeMap<ServerId, Digest>) -> Verdict {
    let known = || of_members(configuration, digests);
    let is_complete = configuration.all_servers().all(|server| digests.contains_key(&server.id));
    let all_equal =
        |key: fn(&Digest) -> u64| known().zip(known().skip(1)).all(|(one, next)| key(one.1) == key(next.1));
    if all_equal(|digest| digest.state) {
        return if is_complete { Verdict::Agree } else { Verdict::Incomplete };
    }
    let Some(majority) = majority(configuration, digests) else {
        return match (is_complete, all_equal(|digest| digest.program)) {
            (false, _) => Verdict::DifferIncomplete,
            (true, false) => Verdict::DifferAcrossPrograms,
            (true, true) => Verdict::NoMajority,
        };
    };
    let is_comparable = |program| known().any(|(_, it)| it.state == majority && it.program == program);
    let diverged = known().filter(|(_, it)| it.state != majority && is_comparable(it.program));
    let diverged: Vec<ServerId> = diverged.map(|(id, _)| id.clone()).collect();
    if diverged.is_empty() { Verdict::DifferAcrossPrograms } else { Verdict::Diverged(diverged) }
}

/// Returns the state of the majority, as [`compare`] defines it.
pub(crate) fn majority(configuration: &Configuration, digests: &BTreeMap<ServerId, Digest>) -> Option<u64> {
    let independent =
        || of_members(configuration, digests).filter(|(_, it)| !it.is_copy).map(|(_, it)| it.state);
    let voters = || configuration.voters().map(|voter| digests.get(&voter.id).map(|it| it.state));
    let opinions = independent().count() + voters().filter(Option::is_none).count();
    independent().find(|state| {
        let witnesses = independent().filter(|other| other == state).count();
        witnesses >= 2
            && 2 * witnesses > opinions
            && voters().filter(|it| *it == Some(*state)).count() >= configuration.quorum()
    })
}

fn of_members<'a>(
    configuration: &'a Configuration,
    digests: &'a BTreeMap<ServerId, Digest>,
) -> impl Iterator<Item = (&'a ServerId, &'a Digest)> {
    digests.iter().filter(|(id, _)| configuration.all_servers().any(|server| server.id == **id))
}

/// Hashes the bytes of a snapshot. Use it only if equal states are written as equal bytes, which rules out a `HashMap`.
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
pub fn with_bytes(inner: Digester, bytes: Vec<u8>) -> Digester {
    of_snapshot(Box::new(move |out| {
        out.write_all(&bytes).and_then(|()| out.write_all(&inner()?.to_le_bytes()))
    }))
}

#[cfg(test)]
mod tests {
    use raft_types::Server;

    use self::Member::{CopiedVoter, Nonvoter, SilentNonvoter, SilentVoter, Voter};
    use super::*;

    /// A member, and the checksum of its state.
    #[derive(Clone, Copy, Debug)]
    enum Member {
        Voter(u64),
        Nonvoter(u64),
        /// A voter whose state is a copy of another server's.
        CopiedVoter(u64),
        /// A voter that has reported no digest.
        SilentVoter,
        SilentNonvoter,
    }

    fn verdict(members: &[Member], program: impl Fn(usize) -> u64) -> Verdict {
        let (mut servers, mut digests) = (Vec::new(), BTreeMap::new());
        for (number, member) in members.iter().enumerate() {
            let id = format!("n{number}");
            let server = match member {
                Nonvoter(_) | SilentNonvoter => Server::nonvoter(&*id, &*id),
                Voter(_) | CopiedVoter(_) | SilentVoter => Server::voter(&*id, &*id),
            };
            if let Voter(state) | Nonvoter(state) | CopiedVoter(state) = *member {
                let digest = Digest::new(program(number), state).copied(matches!(member, CopiedVoter(_)));
                digests.insert(server.id.clone(), digest);
            }
            servers.push(server);
        }
        compare(&Configuration::new(servers), &digests)
    }

    #[test]
    fn divergence_requires_a_majority_of_independent_states() {
        let diverged = |ids: &[&str]| Verdict::Diverged(ids.iter().map(|id| ServerId::from(*id)).collect());
        for (members, expected) in [
            (&[Voter(1)][..], Verdict::Agree),
            (&[Voter(1), Voter(1), Voter(1), Nonvoter(1)], Verdict::Agree),
            (&[Voter(1), Voter(1), SilentVoter], Verdict::Incomplete),
            (&[SilentVoter, SilentVoter, SilentVoter], Verdict::Incomplete),
            (&[Voter(2), Voter(1), Voter(1)], diverged(&["n0"])),
            (&[Voter(1), Voter(1), Voter(1), Nonvoter(2)], diverged(&["n3"])),
            (&[Voter(1), Voter(2), Voter(1), Voter(3), Voter(1)], diverged(&["n1", "n3"])),
            (&[Voter(1), Voter(1), Voter(1), Voter(2), SilentVoter], diverged(&["n3"])),
            (&[Voter(2), Voter(1), Voter(1), SilentNonvoter], diverged(&["n0"])),
            (&[Voter(1), Voter(2), SilentVoter], Verdict::DifferIncomplete),
            (&[Voter(1), Voter(2), CopiedVoter(1)], Verdict::NoMajority),
            (&[Voter(1), Voter(2), CopiedVoter(1), Nonvoter(1)], diverged(&["n1"])),
            (&[Voter(1), Voter(1), CopiedVoter(1), Voter(2), SilentVoter], Verdict::DifferIncomplete),
            (&[Voter(1), Voter(2)], Verdict::NoMajority),
            (&[Voter(1), Voter(2), Voter(3)], Verdict::NoMajority),
            (&[Voter(1), Nonvoter(2), Nonvoter(2)], Verdict::NoMajority),
            (&[Voter(1), Voter(1), Voter(2), Nonvoter(2), Nonvoter(2)], Verdict::NoMajority),
        ] {
            assert_eq!(verdict(members, |_| 0), expected, "{members:?}");
        }
    }

    #[test]
    fn only_states_of_one_program_are_comparable() {
        let program = |number| u64::from(number == 2);
        assert_eq!(verdict(&[Voter(1), Voter(1), Voter(2)], program), Verdict::DifferAcrossPrograms);
        assert_eq!(verdict(&[Voter(2), Voter(1), Voter(1)], program), Verdict::Diverged(vec!["n0".into()]));
        assert_eq!(verdict(&[Voter(1), Voter(1), Voter(1)], program), Verdict::Agree);
    }

    #[test]
    fn digest_of_a_former_member_is_ignored() {
        let digests = BTreeMap::from([
            ("a".into(), Digest::new(0, 1)),
            ("b".into(), Digest::new(0, 1)),
            ("gone".into(), Digest::new(0, 2)),
        ]);
        let members = Configuration::new(vec![Server::voter("a", "a"), Server::voter("b", "b")]);
        assert_eq!(compare(&members, &digests), Verdict::Agree);
    }

    #[test]
    fn digest_of_a_snapshot_is_its_checksum() {
        // The check value of CRC-64/XZ.
        assert_eq!(
            of_snapshot(Box::new(|out| out.write_all(b"123456789")))().unwrap(),
            0x995d_c9bb_df19_39fa
        );
    }
}
