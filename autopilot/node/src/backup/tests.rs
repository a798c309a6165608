//! Archives round-trip, and any other input is rejected.

use std::io::Read;

use raft::core::SnapshotMeta;
use raft::{Configuration, EntryId, LogIndex, Server, Term};

use super::meta::SUMS;
use super::pack::Packer;
use super::*;
use crate::application::Application;
use crate::control::StateError;

const STATE: &[u8] = b"what the cluster holds";

fn meta(size: usize) -> Meta {
    let server = Server::voter("n1", "10.0.0.1:8300");
    let snapshot = SnapshotMeta {
        last: EntryId { term: Term(2), index: LogIndex(120) },
        configuration: Configuration::new(vec![server]),
        configuration_index: LogIndex(7),
        size: size as u64,
    };
    Meta::new(&snapshot, &Application::new(Application::AGENT), 1_797_638_240_359)
}

fn packed(meta: &Meta, state: &[u8]) -> Vec<u8> {
    let mut packer = Packer::new(meta, state, 1_797_638_240).expect("memory does not fail");
    let mut archive = Vec::new();
    while packer.write(&mut archive).expect("memory does not fail") {}
    archive
}

fn unpacked(archive: &[u8]) -> Result<(Meta, Vec<u8>), ArchiveError> {
    unpack(archive, |_, state| {
        let mut all = Vec::new();
        state.read_to_end(&mut all).map_err(StateError::Read)?;
        Ok(all)
    })
}

#[test]
fn what_is_packed_comes_out_again() {
    for size in [0, 1, 511, 512, 513, 300_000] {
        let state: Vec<u8> = (0..size).map(|at| (at * at / 7) as u8).collect();
        let (meta, found) = unpacked(&packed(&meta(size), &state)).expect("whole");
        assert_eq!((meta, found), (self::meta(size), state));
    }
}

#[test]
fn a_state_that_ends_early_makes_no_archive() {
    let mut packer = Packer::new(&meta(STATE.len() + 1), STATE, 0).expect("memory does not fail");
    assert!(packer.write(&mut Vec::new()).is_err());
}

#[test]
fn a_damaged_archive_is_refused_or_gives_the_same() {
    let whole = packed(&meta(STATE.len()), STATE);
    for length in 0..whole.len() {
        assert!(unpacked(&whole[..length]).is_err(), "cut to {length}");
    }
    for at in 0..whole.len() {
        let mut damaged = whole.clone();
        damaged[at] ^= 0x10;
        // Some bits, such as the timestamp's, do not affect the content.
        if let Ok((meta, state)) = unpacked(&damaged) {
            assert_eq!((meta, state.as_slice()), (self::meta(STATE.len()), STATE), "a flipped bit at {at}");
        }
    }
    let mut longer = whole;
    longer.push(0);
    assert!(unpacked(&longer).is_err());
}

#[test]
fn archives_of_others_are_told_from_damaged_ones() {
    let foreign = packed(&Meta { product: String::new(), ..meta(STATE.len()) }, STATE);
    assert!(matches!(unpacked(&foreign), Err(ArchiveError::Foreign)));
    assert!(matches!(unpacked(b"PK\x03\x04"), Err(ArchiveError::NoArchive)));
    let whole = packed(&meta(STATE.len()), STATE);
    let not_understood = |archive: &[u8]| {
        let taken =
            |_: &Meta, _: &mut dyn Read| Err::<(), _>(StateError::Read(std::io::Error::other("record 9")));
        unpack(archive, taken).expect_err("nothing is understood")
    };
    let error = not_understood(&whole);
    assert!(
        matches!(error, ArchiveError::Unknown { .. }) && error.to_string().contains("record 9"),
        "{error}"
    );
    assert!(matches!(not_understood(&whole[..whole.len() - 9]), ArchiveError::Damaged(_)));
}

#[test]
fn the_sums_are_those_that_sha256sum_checks() {
    let archive = packed(&meta(STATE.len()), STATE);
    let folder = tempfile::tempdir().expect("a temporary directory");
    tar::Archive::new(flate2::read::GzDecoder::new(archive.as_slice()))
        .unpack(folder.path())
        .expect("a tar file");
    let checked =
        std::process::Command::new("sha256sum").args(["--check", SUMS]).current_dir(folder.path()).output();
    assert!(checked.expect("sha256sum runs").status.success());
}
