//! Allocation counts of the log and the codec; `core::tests` has those of the core. They are unit tests, because the
//! counting allocator would slow down the integration tests.

use bytes::{Bytes, BytesMut};
use raft_types::EntryId;

use crate::core::{Entry, EntryKind, Write};
use crate::storage::{DataDirectory, FileLog, LogOptions, LogStore, StdFileSystem};
use crate::transport::codec::{AppendEntriesRequest, Header, Limits, Log, RequestFrame, TimeFormat};
use crate::transport::convert::retell_request;

#[test]
fn append_does_not_allocate_after_warm_up() {
    let directory = tempfile::tempdir().unwrap();
    let mut log = FileLog::new(StdFileSystem::shared(), directory.path(), LogOptions::default());
    log.recover().unwrap();
    let mut last = 0;
    let mut allocations = |entries: u64| {
        let command =
            |index| Entry::new(EntryId::new(1, index), EntryKind::Command, Bytes::from(vec![7; 256]));
        let writes =
            [Write { entries: (last + 1..=last + entries).map(command).collect(), ..Write::default() }];
        last += entries;
        allocation_counter::measure(|| log.write(&writes).unwrap()).count_total
    };
    assert!(allocations(64) > 0, "the first append should allocate a buffer");
    for entries in [1, 64, 7, 64] {
        assert_eq!(allocations(entries), 0, "{entries} entries");
    }
}

#[test]
fn large_batch_is_written_and_scrubbed_in_parts() {
    let path = tempfile::tempdir().unwrap();
    let mut directory = DataDirectory::open(path.path()).unwrap();
    let mut log = directory.log(LogOptions::default()).unwrap();
    log.recover().unwrap();
    let command =
        |index| Entry::new(EntryId::new(1, index), EntryKind::Command, Bytes::from(vec![7; 256 << 10]));
    let writes: Vec<_> =
        (1..=48).map(|index| Write { entries: vec![command(index)], ..Write::default() }).collect();
    let written = allocation_counter::measure(|| log.write(&writes).unwrap()).bytes_max;
    let scrubber = directory.scrubber();
    let segment = &scrubber.files().unwrap()[0];
    let scrubbed = allocation_counter::measure(|| scrubber.check(segment, |_| Ok(())).unwrap()).bytes_max;
    assert!(written.max(scrubbed) < 5 << 20, "{written} bytes to write, and {scrubbed} to scrub");
}

#[test]
fn codec_allocates_only_per_decoded_command() {
    let frame = |count: u64| {
        let entry =
            |index| Log { index, term: 1, data: Some(Bytes::from_static(b"command")), ..Log::default() };
        let (id, addr) = (Some(Bytes::from_static(b"a")), Some(Bytes::from_static(b"a:1")));
        let request = AppendEntriesRequest {
            header: Header { protocol_version: 3, id, addr, ..Header::default() },
            term: 1,
            leader: Some(Bytes::from_static(b"a:1")),
            entries: Some((1..=count).map(entry).collect()),
            ..AppendEntriesRequest::default()
        };
        RequestFrame::AppendEntries(request)
    };
    let mut out = BytesMut::with_capacity(1 << 20);
    let encode_allocations =
        allocation_counter::measure(|| frame(0).encode(TimeFormat::Legacy, &mut out)).count_total;
    assert_eq!(encode_allocations, 0);
    let batch = frame(500);
    let encode_allocations =
        allocation_counter::measure(|| batch.encode(TimeFormat::Legacy, &mut out)).count_total;
    assert_eq!(encode_allocations, 0);

    let decode_allocations = |count: u64| {
        let mut bytes = BytesMut::new();
        frame(count).encode(TimeFormat::Legacy, &mut bytes);
        let bytes = bytes.freeze();
        let read = || {
            let frame = RequestFrame::decode(&bytes, &Limits::default()).unwrap();
            // Converts the request for the core, and encodes it again.
            retell_request(frame, &Limits::default()).unwrap()
        };
        allocation_counter::measure(|| drop(read())).count_total
    };
    let (one, batch) = (decode_allocations(1), decode_allocations(501));
    assert!(one <= 20, "{one} allocations for a message with one command");
    assert!(batch <= one + 500 + 20, "{batch} allocations for 501 commands, {one} for one");
}
