//! Reads sealed segments: all but the last, each fully durable. Large logs are read ahead on several threads,
//! because most of the time goes into touching newly allocated memory.

use std::path::PathBuf;
use std::sync::mpsc;
use std::thread;

use super::super::StorageError;
use super::super::fs::FileSystem;
use super::segment::{Records, Segment};

/// The number of records at which a batch is delivered.
const BATCH_RECORDS: usize = 1024;
/// The number of batches that a thread may read ahead.
const READ_AHEAD_BATCHES: usize = 8;

/// A callback that receives records of one segment.
type Consumer<'a> = dyn FnMut(&(u64, PathBuf), Records) -> Result<(), StorageError> + 'a;

/// Passes the records of these segments to `consume` in order, with each segment's sequence number.
pub(super) fn read(
    fs: &dyn FileSystem,
    segments: &[(u64, PathBuf)],
    threads: usize,
    consume: &mut Consumer<'_>,
) -> Result<(), StorageError> {
    if threads < 2 {
        return segments
            .iter()
            .try_for_each(|segment| read_one(fs, segment, &mut |records| consume(segment, records)));
    }
    thread::scope(|scope| {
        let spawn_reader = |first| {
            let (sender, batches) =
                mpsc::sync_channel::<Result<Option<Records>, StorageError>>(READ_AHEAD_BATCHES);
            scope.spawn(move || {
                for segment in segments.iter().skip(first).step_by(threads) {
                    // The receiver is dropped after an error.
                    let mut send = |records| {
                        let _ = sender.send(Ok(Some(records)));
                        Ok(())
                    };
                    let end = read_one(fs, segment, &mut send).map(|()| None);
                    let _ = sender.send(end);
                }
            });
            batches
        };
        let batches: Vec<_> = (0..threads).map(spawn_reader).collect();
        for (number, segment) in segments.iter().enumerate() {
            let batches = &batches[number % threads];
            // `None` marks the end of a segment.
            while let Some(records) = batches.recv().expect("the reader finishes every segment")? {
                consume(segment, records)?;
            }
        }
        Ok(())
    })
}

fn read_one(
    fs: &dyn FileSystem,
    (sequence, path): &(u64, PathBuf),
    consume: &mut dyn FnMut(Records) -> Result<(), StorageError>,
) -> Result<(), StorageError> {
    let mut segment = Segment::open(fs, path, *sequence)?;
    let mut records = Vec::new();
    while !segment.is_at_end() {
        segment.consume_durable_frame(&mut records)?;
        if records.len() >= BATCH_RECORDS {
            consume(std::mem::take(&mut records))?;
        }
    }
    consume(records)
}
