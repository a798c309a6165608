//! Reads sealed segments: all but the last, each fully durable. Large logs are read ahead on several threads,
//! because most of the time goes into touching newly allocated memory.

use std::path::PathBuf;
use std::sync::mpsc;
use std::thread;

use super::super::StorageError;
use super::super::fs::FileSystem;
use super::segment::{Records, Segment};

/// The number of records at which a batch is delivered.
const PART: usize = 1024;
/// The number of batches that a thread may read ahead.
const AHEAD: usize = 8;

/// A callback that receives records of one segment.
type Take<'a> = dyn FnMut(&(u64, PathBuf), Records) -> Result<(), StorageError> + 'a;

/// Passes the records of these segments to `take` in order, with each segment's sequence number.
pub(super) fn read(
    fs: &dyn FileSystem,
    segments: &[(u64, PathBuf)],
    threads: usize,
    take: &mut Take<'_>,
) -> Result<(), StorageError> {
    if threads < 2 {
        return segments
            .iter()
            .try_for_each(|segment| read_one(fs, segment, &mut |records| take(segment, records)));
    }
    thread::scope(|scope| {
        let begin = |first| {
            let (ready, parts) = mpsc::sync_channel::<Result<Option<Records>, StorageError>>(AHEAD);
            scope.spawn(move || {
                for segment in segments.iter().skip(first).step_by(threads) {
                    // The receiver is dropped after an error.
                    let mut hand_over = |records| {
                        let _ = ready.send(Ok(Some(records)));
                        Ok(())
                    };
                    let end = read_one(fs, segment, &mut hand_over).map(|()| None);
                    let _ = ready.send(end);
                }
            });
            parts
        };
        let parts: Vec<_> = (0..threads).map(begin).collect();
        for (number, segment) in segments.iter().enumerate() {
            let parts = &parts[number % threads];
            while let Some(records) = parts.recv().expect("the reader ends every segment")? {
                take(segment, records)?;
            }
        }
        Ok(())
    })
}

fn read_one(
    fs: &dyn FileSystem,
    (sequence, path): &(u64, PathBuf),
    take: &mut dyn FnMut(Records) -> Result<(), StorageError>,
) -> Result<(), StorageError> {
    let mut segment = Segment::open(fs, path, *sequence)?;
    let mut records = Vec::new();
    while !segment.is_over() {
        segment.take_sealed(&mut records)?;
        if records.len() >= PART {
            take(std::mem::take(&mut records))?;
        }
    }
    take(records)
}
