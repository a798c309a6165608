//! Backup archives round-trip, and any other input is rejected.

use std::io::Read;

use raft::core::SnapshotMeta;
use raft::{Configuration, EntryId, LogIndex, Server, Term};

use super::meta::SUMS;
use super::pack::Packer;
use super::*;
use crate::config::application::Application;
use crate::machine::control::StateError;

const STATE: &[u8] = b"what the cluster holds";

fn meta(size: usize) -> Meta {
    let server = Server::voter("n1", "10.0.0.1:8300");
    let snapshot = SnapshotMeta {
        last: EntryId { term: Term(2), index: LogIndex(120) },
        configuration: Configuration::new(vec![server]),
        configuration_index: LogIndex(7),
        size: size as u64,
        annex: Default::default(),
    };
    Meta::new(&snapshot, &Application::new(Application::AGENT), 1_797_638_240_359)
}

fn pack(meta: &Meta, state: &[u8]) -> Vec<u8> {
    let mut packer = Packer::new(meta, state, 1_797_638_240).expect("in-memory I/O");
    let mut archive = Vec::new();
    while packer.write(&mut archive).expect("in-memory I/O") {}
    archive
}

fn unpack_bytes(archive: &[u8]) -> Result<(Meta, Vec<u8>), ArchiveError> {
    unpack(archive, |_, state| {
        let mut all = Vec::new();
        state.read_to_end(&mut all).map_err(StateError::Read)?;
        Ok(all)
    })
}

#[test]
fn archive_round_trips() {
    for size in [0, 1, 511, 512, 513, 300_000] {
        let state: Vec<u8> = (0..size).map(|offset| (offset * offset / 7) as u8).collect();
        let (meta, unpacked_state) = unpack_bytes(&pack(&meta(size), &state)).expect("an intact archive");
        assert_eq!((meta, unpacked_state), (self::meta(size), state));
    }
}

#[test]
fn truncated_state_fails_packing() {
    let mut packer = Packer::new(&meta(STATE.len() + 1), STATE, 0).expect("in-memory I/O");
    assert!(packer.write(&mut Vec::new()).is_err());
}

#[test]
fn damaged_archive_is_rejected_or_decodes_unchanged() {
    let intact = pack(&meta(STATE.len()), STATE);
    for length in 0..intact.len() {
        assert!(unpack_bytes(&intact[..length]).is_err(), "truncated to {length}");
    }
    for offset in 0..intact.len() {
        let mut damaged = intact.clone();
        damaged[offset] ^= 0x10;
        // Some bits, such as the timestamp's, do not affect the content.
        if let Ok((meta, state)) = unpack_bytes(&damaged) {
            assert_eq!(
                (meta, state.as_slice()),
                (self::meta(STATE.len()), STATE),
                "a flipped bit at {offset}"
            );
        }
    }
    assert!(unpack_bytes(&intact.repeat(2)).is_err(), "a second backup must not be ignored");
    let mut longer = intact;
    longer.push(0);
    assert!(unpack_bytes(&longer).is_err());
}

#[test]
fn foreign_unknown_and_damaged_archives_are_distinguished() {
    let foreign = pack(&Meta { product: String::new(), ..meta(STATE.len()) }, STATE);
    assert!(matches!(unpack_bytes(&foreign), Err(ArchiveError::Foreign)));
    assert!(matches!(unpack_bytes(b"some text"), Err(ArchiveError::NoArchive)));
    let intact = pack(&meta(STATE.len()), STATE);
    let unpack_undecodable = |archive: &[u8]| {
        let fail_decode =
            |_: &Meta, _: &mut dyn Read| Err::<(), _>(StateError::Read(std::io::Error::other("record 9")));
        unpack(archive, fail_decode).expect_err("decoding fails")
    };
    let error = unpack_undecodable(&intact);
    assert!(
        matches!(error, ArchiveError::Unknown { .. }) && error.to_string().contains("record 9"),
        "{error}"
    );
    assert!(matches!(unpack_undecodable(&intact[..intact.len() - 9]), ArchiveError::Damaged(_)));
}

#[test]
fn checksums_pass_sha256sum() {
    let archive = pack(&meta(STATE.len()), STATE);
    let dir = tempfile::tempdir().expect("a temporary directory");
    tar::Archive::new(flate2::read::GzDecoder::new(archive.as_slice()))
        .unpack(dir.path())
        .expect("a tar file");
    let check = |tool| std::process::Command::new(tool).args(["-c", SUMS]).current_dir(dir.path()).output();
    // macOS may have only the second.
    let output = check("sha256sum").or_else(|_| check("shasum"));
    assert!(output.expect("sha256sum runs").status.success());
}
