//! In-memory storage of log entries in blocks, so that growth copies no entries and memory is freed per
//! block.
//!
//! All operations work on batches, because an [`Entry`] is large enough that moving entries one by one would
//! dominate the cost.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;
use raft_types::EntryId;

use super::message::{Entry, EntryKind};

/// A stored entry, less than half the size of an [`Entry`]: fields that plain commands lack are boxed.
#[derive(Clone, Debug)]
pub(crate) struct StoredEntry {
    pub(crate) id: EntryId,
    data: Bytes,
    /// The entry's kind and extensions; `None` for a command without extensions.
    metadata: Option<Box<(EntryKind, Bytes)>>,
    /// The total size of all earlier entries, including removed ones. May wrap around.
    offset: usize,
}

impl StoredEntry {
    pub(crate) fn kind(&self) -> &EntryKind {
        self.metadata.as_ref().map_or(&EntryKind::Command, |metadata| &metadata.0)
    }

    pub(crate) fn extensions(&self) -> &[u8] {
        self.metadata.as_ref().map_or(&[], |metadata| &metadata.1)
    }
}

const BLOCK_LEN: usize = 256;

/// Every block is full but the first and the last. None is empty.
#[derive(Clone, Debug, Default)]
pub(crate) struct Entries {
    blocks: VecDeque<Vec<StoredEntry>>,
    len: usize,
    /// The offset of the next entry.
    end: usize,
}

impl Entries {
    pub(crate) const fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn last(&self) -> Option<&StoredEntry> {
        self.blocks.back()?.last()
    }

    /// The block index and the offset in that block for a position.
    fn locate(&self, position: usize) -> (usize, usize) {
        let first = self.blocks.front().map_or(0, Vec::len);
        match position.checked_sub(first) {
            None => (0, position),
            Some(after) => (1 + after / BLOCK_LEN, after % BLOCK_LEN),
        }
    }

    pub(crate) fn get(&self, position: usize) -> Option<&StoredEntry> {
        let (block, slot) = self.locate(position);
        self.blocks.get(block)?.get(slot)
    }

    fn offset(&self, position: usize) -> usize {
        self.get(position).map_or(self.end, |entry| entry.offset)
    }

    /// The sum of [`Entry::size`] at these positions.
    pub(crate) fn bytes(&self, positions: Range<usize>) -> usize {
        self.offset(positions.end.max(positions.start)).wrapping_sub(self.offset(positions.start))
    }

    fn blocks_from(&self, position: usize) -> impl Iterator<Item = &[StoredEntry]> {
        let (block, mut skip) = self.locate(position.min(self.len));
        self.blocks
            .range(block.min(self.blocks.len())..)
            .map(move |block| &block[std::mem::take(&mut skip)..])
    }

    pub(crate) fn iter_from(&self, position: usize) -> impl Iterator<Item = &StoredEntry> {
        self.blocks_from(position).flatten()
    }

    /// The id and the size of each entry.
    pub(crate) fn sizes(&self) -> impl Iterator<Item = (EntryId, usize)> {
        let ends = self.iter_from(1).map(|entry| entry.offset).chain([self.end]);
        self.iter_from(0).zip(ends).map(|(entry, end)| (entry.id, end.wrapping_sub(entry.offset)))
    }

    /// Copies the entries at these positions, which must exist.
    pub(crate) fn copy(&self, positions: Range<usize>) -> Vec<Entry> {
        let mut entries = Vec::with_capacity(positions.len());
        for block in self.blocks_from(positions.start) {
            let start = entries.len();
            let part = &block[..block.len().min(positions.len() - start)];
            if part.is_empty() {
                break;
            }
            // Two passes, so that the first can construct each entry in place.
            entries.extend(
                part.iter().map(|stored| Entry::new(stored.id, EntryKind::Command, stored.data.clone())),
            );
            for (entry, stored) in entries[start..].iter_mut().zip(part) {
                if let Some(metadata) = &stored.metadata {
                    (entry.kind, entry.extensions) = (**metadata).clone();
                }
            }
        }
        entries
    }

    /// Appends clones of the entries.
    pub(crate) fn extend_from_slice(&mut self, entries: &[Entry]) {
        self.extend(entries.iter().map(|entry| (entry.size(), entry.data.clone(), entry)));
    }

    /// Appends the entries by value.
    pub(crate) fn take(&mut self, mut entries: Vec<Entry>) {
        self.extend(entries.iter_mut().map(|entry| (entry.size(), std::mem::take(&mut entry.data), &*entry)));
    }

    fn extend<'a>(&mut self, mut entries: impl ExactSizeIterator<Item = (usize, Bytes, &'a Entry)>) {
        self.len += entries.len();
        while entries.len() > 0 {
            match self.blocks.back_mut() {
                Some(block) if block.len() < BLOCK_LEN => {
                    let batch = entries.by_ref().take(BLOCK_LEN - block.len());
                    block.extend(batch.map(|(size, data, Entry { id, kind, extensions, .. })| {
                        let is_plain_command = matches!(kind, EntryKind::Command) && extensions.is_empty();
                        let metadata =
                            (!is_plain_command).then(|| Box::new((kind.clone(), extensions.clone())));
                        let offset = self.end;
                        self.end = offset.wrapping_add(size);
                        StoredEntry { id: *id, data, metadata, offset }
                    }));
                }
                Some(_) => self.blocks.push_back(Vec::with_capacity(BLOCK_LEN)),
                // Do not preallocate the first block: a short log may never fill it.
                None => self.blocks.push_back(Vec::new()),
            }
        }
    }

    /// Drops up to `count` entries from the front.
    pub(crate) fn drop_first(&mut self, count: usize) {
        if count >= self.len {
            return self.clear();
        }
        let (block, slot) = self.locate(count);
        self.blocks.drain(..block);
        self.blocks[0].drain(..slot);
        self.len -= count;
    }

    /// Keeps at most the first `count` entries.
    pub(crate) fn truncate(&mut self, count: usize) {
        if count < self.len {
            let (block, slot) = self.locate(count);
            self.end = self.offset(count);
            self.len = count;
            self.blocks[block].truncate(slot);
            self.blocks.truncate(block + usize::from(slot > 0));
        }
    }

    pub(crate) fn clear(&mut self) {
        *self = Self::default();
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::Xoshiro256PlusPlus;
    use rand::{RngExt, SeedableRng};

    use super::*;

    fn entry(index: usize) -> Entry {
        let kind = if index.is_multiple_of(3) { EntryKind::Noop } else { EntryKind::Command };
        let extensions = Bytes::from(vec![1; usize::from(index.is_multiple_of(5))]);
        Entry {
            extensions,
            ..Entry::new(EntryId::new(1, index as u64), kind, Bytes::from(vec![2; index % 7]))
        }
    }

    #[test]
    fn matches_vec_model() {
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(3);
        let mut entries = Entries { end: usize::MAX - 100, ..Entries::default() };
        let mut model: Vec<Entry> = (0..9).map(entry).collect();
        entries.extend_from_slice(&model);
        for round in 1..1000 {
            assert_eq!(entries.bytes(0..usize::MAX), model.iter().map(Entry::size).sum::<usize>());
            // Often ends exactly at a block boundary.
            let count = [0, 1, BLOCK_LEN, rng.random_range(0..BLOCK_LEN * 2)][rng.random_range(0..4)];
            let batch: Vec<Entry> = (0..count).map(|number| entry(round * 1000 + number)).collect();
            match rng.random_range(0..4) {
                0 => {
                    entries.drop_first(count);
                    model.drain(..count.min(model.len()));
                }
                1 => {
                    model.truncate(model.len().saturating_sub(count));
                    entries.truncate(model.len());
                }
                2 => {
                    entries.extend_from_slice(&batch);
                    model.extend(batch);
                }
                _ => {
                    model.extend_from_slice(&batch);
                    entries.take(batch);
                }
            }
            assert_eq!(entries.len(), model.len());
            assert_eq!(entries.last().map(|stored| stored.id), model.last().map(|entry| entry.id));
            let from = rng.random_range(0..=model.len());
            let to = rng.random_range(from..=model.len());
            assert_eq!(entries.copy(from..to), model[from..to]);
            assert_eq!(entries.bytes(from..to), model[from..to].iter().map(Entry::size).sum::<usize>());
            assert!(
                entries
                    .iter_from(from)
                    .map(StoredEntry::kind)
                    .eq(model[from..].iter().map(|entry| &entry.kind))
            );
        }
    }
}
