//! The file log reuses its buffers, so appends do not allocate.

use bytes::Bytes;
use raft::EntryId;
use raft::core::{Entry, EntryKind, Write};
use raft::storage::{FileLog, LogOptions, LogStore, StdFileSystem};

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
