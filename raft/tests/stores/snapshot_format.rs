//! The files of snapshots, compared with those of hashicorp/raft.

use std::fs;
use std::io::Read;
use std::path::Path;

use raft::storage::{FileSnapshots, SnapshotStore};
use raft::{EntryId, LogIndex, Server, Suffrage};

fn copy_example() -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    let example = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata").join("snapshots");
    for snapshot in fs::read_dir(example).unwrap() {
        let snapshot = snapshot.unwrap();
        let to = dir.path().join(snapshot.file_name());
        fs::create_dir(&to).unwrap();
        for file in fs::read_dir(snapshot.path()).unwrap() {
            let file = file.unwrap();
            fs::copy(file.path(), to.join(file.file_name())).unwrap();
        }
    }
    dir
}

/// Written by hashicorp/raft itself.
#[test]
fn reads_hashicorp_raft_snapshots() {
    let example = copy_example();
    let store = FileSnapshots::open(example.path(), 5).unwrap();
    let latest = store.latest().unwrap().unwrap();
    assert_eq!(latest.last, EntryId::new(8, 9000), "the unfinished snapshot 8-10000 should be ignored");
    let (meta, mut reader) = store.open(EntryId::new(7, 42)).unwrap();
    let mut bytes = Vec::new();
    reader.read_to_end(&mut bytes).unwrap();
    assert_eq!((meta.size, bytes.len(), meta.configuration_index), (12, 12, LogIndex(3)));
    let servers = meta.configuration.servers();
    assert_eq!(servers[0], Server::voter("n1", "127.0.0.1:8300"));
    assert_eq!((servers[2].id.as_str(), servers[2].suffrage), ("n3 <&> é", Suffrage::Nonvoter));
    assert!(!example.path().join("8-10000-1795176681956.tmp").exists(), "leftovers should be deleted");
}

#[test]
fn writes_snapshots_byte_identical_to_hashicorp_raft() {
    let example = copy_example();
    let name = "7-42-1795176681949";
    let go_store = FileSnapshots::open(example.path(), 5).unwrap();
    let (meta, mut reader) = go_store.open(EntryId::new(7, 42)).unwrap();
    let mut state = Vec::new();
    reader.read_to_end(&mut state).unwrap();

    let dir = tempfile::tempdir().unwrap();
    let rust_store = FileSnapshots::open(dir.path(), 5).unwrap().with_clock(|| 1_795_176_681_949);
    let mut sink = rust_store.create(&meta).unwrap();
    sink.write_all(&state).unwrap();
    sink.finish().unwrap();
    for file in ["meta.json", "state.bin"] {
        let written = fs::read(dir.path().join(name).join(file)).unwrap();
        let expected = fs::read(example.path().join(name).join(file)).unwrap();
        assert_eq!(String::from_utf8_lossy(&written), String::from_utf8_lossy(&expected));
    }
}

#[test]
fn metadata_is_case_insensitive_and_skipped_if_malformed() {
    let example = copy_example();
    let file = example.path().join("8-9000-1795176681952").join("meta.json");
    let text = fs::read_to_string(&file).unwrap();
    fs::write(&file, text.replace("\"Index\"", "\"inDEX\"").replace("\"CRC\"", "\"More\":{},\"crc\""))
        .unwrap();
    let store = FileSnapshots::open(example.path(), 5).unwrap();
    let latest = || store.latest().unwrap().unwrap().last;
    assert_eq!(latest(), EntryId::new(8, 9000));
    for malformed in
        ["", "{", "[]", "{\"Version\":1}", &text.replace("\"Version\":1", "\"Version\":7"), &text[..300]]
    {
        fs::write(&file, malformed).unwrap();
        assert_eq!(latest(), EntryId::new(7, 42), "{malformed}");
    }
    fs::write(example.path().join("a file"), "not a directory").unwrap();
    assert_eq!(latest(), EntryId::new(7, 42));
}
