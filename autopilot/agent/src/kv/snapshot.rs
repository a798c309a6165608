//! The snapshot format: a magic number, then length-prefixed records. The last record holds the entry count and a
//! checksum. Snapshots from earlier versions remain readable.
//!
//! Each record starts with a tag byte (`RECORD_*`).

use std::io::{self, Read, Write};

use autopilot_node::internals::control::ControlState;
use autopilot_node::internals::control::encoding::{DecodeError, Reader, put_bytes};
use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::command::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use super::entries::Entry;
use super::entries::sorted_builder::SortedBuilder;
use super::session::Sessions;
use super::state::State;

const SNAPSHOT_MAGIC: &[u8; 8] = b"APKVSNP1";
/// Maximum record size: one key with its value and metadata.
const RECORD_BYTES_MAX: usize = KEY_BYTES_MAX + VALUE_BYTES_MAX + 256;
const RECORD_ENTRY: u8 = 1;
/// Has no fields, and marks a snapshot of format 2.
const RECORD_FORMAT_MARKER: u8 = 36;
// All other tags belong to the records of sessions and of the control state.
const RECORD_END: u8 = 3;

/// The write buffer size, in bytes.
const BLOCK_BYTES: usize = 64 << 10;

/// A restored value of this size stays in its record, as a written one stays in its command. Both are then in one size
/// class of the allocator, also if the value's size is a power of two, so overwrites reuse the memory.
const LARGE_VALUE_BYTES: usize = 64 << 10;

/// Writes records and computes their checksum.
pub(super) struct RecordWriter<W> {
    out: W,
    /// Buffered records, each with its length prefix.
    block: BytesMut,
    checksum: crc32fast::Hasher,
}

impl<W: Write> RecordWriter<W> {
    pub(super) fn begin(mut out: W) -> io::Result<Self> {
        out.write_all(SNAPSHOT_MAGIC)?;
        let block = BytesMut::with_capacity(2 * BLOCK_BYTES);
        Ok(Self { out, block, checksum: crc32fast::Hasher::new() })
    }

    fn record(&mut self, fill: impl FnOnce(&mut BytesMut)) -> io::Result<()> {
        let length = self.block.len();
        self.block.put_u32_le(0);
        let start = self.block.len();
        fill(&mut self.block);
        let record = &self.block[start..];
        let bytes = u32::try_from(record.len()).expect("records are limited to less than 4 GiB");
        self.checksum.update(record);
        self.block[length..start].copy_from_slice(&bytes.to_le_bytes());
        if self.block.len() < BLOCK_BYTES { Ok(()) } else { self.flush() }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.write_all(&self.block)?;
        self.block.clear();
        Ok(())
    }

    /// Writes an already encoded record.
    pub(super) fn copy(&mut self, record: &[u8]) -> io::Result<()> {
        self.record(|out| out.put_slice(record))
    }

    fn entry(&mut self, tag: u8, key: &str, entry: &Entry) -> io::Result<()> {
        self.record(|out| {
            out.put_u8(tag);
            put_bytes(out, key.as_bytes());
            put_bytes(out, &entry.value);
            out.put_u64_le(entry.flags);
            out.put_u64_le(entry.create_index);
            out.put_u64_le(entry.modify_index);
        })
    }

    pub(super) fn control(&mut self, control: &ControlState) -> io::Result<()> {
        control.records().iter().try_for_each(|record| self.copy(record))
    }

    /// Flushes the records so far, and collects the following ones in memory.
    pub(super) fn detach(mut self) -> io::Result<RecordWriter<Vec<u8>>> {
        self.flush()?;
        Ok(RecordWriter { out: Vec::new(), block: self.block, checksum: self.checksum })
    }

    pub(super) fn end(mut self, keys: u64, kv_index: u64) -> io::Result<W> {
        let mut end = BytesMut::new();
        end.put_u8(RECORD_END);
        end.put_u64_le(keys);
        end.put_u64_le(kv_index);
        self.checksum.update(&end);
        end.put_u32_le(self.checksum.clone().finalize());
        self.copy(&end)?;
        self.flush()?;
        Ok(self.out)
    }
}

pub(super) fn write(state: State, out: &mut dyn Write) -> io::Result<()> {
    let mut records = RecordWriter::begin(out)?;
    let keys = state.entries.len() as u64;
    state.entries.consume(&mut |key, entry| records.entry(RECORD_ENTRY, key, entry))?;
    if state.has_format_marker {
        records.copy(&[RECORD_FORMAT_MARKER])?;
    }
    state.sessions.records(|tag, key, entry| records.entry(tag, key, entry))?;
    records.control(&state.control)?;
    records.end(keys, state.kv_index).map(drop)
}

/// Returns about how many bytes `write` would write.
pub(super) fn size(state: &State) -> u64 {
    /// Three lengths, a tag and three integers.
    const RECORD_OVERHEAD: usize = 3 * 4 + 1 + 3 * 8;
    let tables = state.sessions.tables().into_iter().map(|(_, table)| table).chain([&state.entries]);
    tables.map(|table| (table.bytes() + table.len() * RECORD_OVERHEAD) as u64).sum()
}

pub(super) fn read(input: &mut dyn Read) -> io::Result<State> {
    let mut state = State::default();
    let mut entries = SortedBuilder::default();
    let end = read_records(input, |record| {
        let Some((&RECORD_ENTRY, fields)) = record.split_first() else {
            return restore_record(&mut state, record).map_err(invalid);
        };
        let (key, entry) = read_entry(fields).map_err(invalid)?;
        if entries.push(key, entry) { Ok(()) } else { Err(invalid(out_of_order(key))) }
    })?;
    state.entries = entries.finish();
    if end.keys != state.entries.len() as u64 {
        return Err(invalid(DecodeError::Checksum));
    }
    state.kv_index = end.kv_index;
    // A snapshot does not record deletions, so assume that any key may have been deleted at its index.
    state.deletions.add_prefix("", end.kv_index);
    Ok(state)
}

/// The contents of the last record: the key count and the index of the last change to any key.
pub(super) struct Trailer {
    pub(super) keys: u64,
    pub(super) kv_index: u64,
}

/// Passes each record except the last to `visit`, in order. Their integrity is verified only at the last record.
pub(super) fn read_records<E: From<io::Error>>(
    input: &mut dyn Read,
    mut visit: impl FnMut(&[u8]) -> Result<(), E>,
) -> Result<Trailer, E> {
    let mut magic = [0; 8];
    input.read_exact(&mut magic)?;
    if magic != *SNAPSHOT_MAGIC {
        let text = "not a snapshot of the key-value state";
        return Err(io::Error::new(io::ErrorKind::InvalidData, text).into());
    }
    let mut checksum = crc32fast::Hasher::new();
    let mut record = Vec::new();
    loop {
        read_record(input, &mut record)?;
        if record.first() == Some(&RECORD_END) {
            let end = read_trailer(&record, checksum).map_err(invalid)?;
            let mut rest = [0; 1];
            if input.read(&mut rest)? != 0 {
                return Err(invalid(DecodeError::Trailing { count: 1 }).into());
            }
            return Ok(end);
        }
        visit(&record)?;
        checksum.update(&record);
    }
}

fn read_trailer(record: &[u8], mut checksum: crc32fast::Hasher) -> Result<Trailer, DecodeError> {
    let mut reader = Reader::new(Bytes::copy_from_slice(&record[1..]));
    let end = Trailer { keys: reader.u64()?, kv_index: reader.u64()? };
    checksum.update(&record[..record.len().saturating_sub(4)]);
    if reader.u32()? != checksum.finalize() {
        return Err(DecodeError::Checksum);
    }
    reader.finish()?;
    Ok(end)
}

pub(super) fn invalid(error: DecodeError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

fn read_record(input: &mut dyn Read, record: &mut Vec<u8>) -> io::Result<()> {
    let mut length = [0; 4];
    input.read_exact(&mut length)?;
    let length = u32::from_le_bytes(length) as usize;
    if length > RECORD_BYTES_MAX {
        return Err(invalid(DecodeError::TooLong { what: "record", length, limit: RECORD_BYTES_MAX }));
    }
    record.resize(length, 0);
    input.read_exact(record)
}

/// Decodes a key and its entry from the bytes after the tag. Copies the value, which may outlive the buffer.
fn read_entry(record: &[u8]) -> Result<(&str, Entry), DecodeError> {
    let mut fields = record;
    let key = str::from_utf8(take_field(&mut fields, "key", KEY_BYTES_MAX)?);
    let key = key.map_err(|_| DecodeError::NotUtf8 { what: "key" })?;
    let value = take_field(&mut fields, "value", VALUE_BYTES_MAX)?;
    let value = if value.len() < LARGE_VALUE_BYTES {
        Bytes::copy_from_slice(value)
    } else {
        let end = record.len() - fields.len();
        Bytes::copy_from_slice(record).slice(end - value.len()..end)
    };
    let mut number = || fields.try_get_u64_le().map_err(|_| DecodeError::Short);
    let entry = Entry { value, flags: number()?, create_index: number()?, modify_index: number()? };
    if fields.is_empty() { Ok((key, entry)) } else { Err(DecodeError::Trailing { count: fields.len() }) }
}

fn take_field<'a>(fields: &mut &'a [u8], what: &'static str, limit: usize) -> Result<&'a [u8], DecodeError> {
    let length = fields.try_get_u32_le().map_err(|_| DecodeError::Short)? as usize;
    if length > limit {
        return Err(DecodeError::TooLong { what, length, limit });
    }
    fields.split_off(..length).ok_or(DecodeError::Short)
}

pub(super) fn out_of_order(key: &str) -> DecodeError {
    let problem = format!("key {key:?} is out of order");
    DecodeError::Malformed { what: "the list of keys", problem }
}

/// Applies one record to the state.
pub(super) fn restore_record(state: &mut State, record: &[u8]) -> Result<(), DecodeError> {
    if let Some((&RECORD_ENTRY, fields)) = record.split_first() {
        let (key, entry) = read_entry(fields)?;
        state.entries.insert(key, entry);
        return Ok(());
    }
    if let Some((&tag, fields)) = record.split_first().filter(|(tag, _)| Sessions::is_record(**tag)) {
        let (key, entry) = read_entry(fields)?;
        return state.sessions.restore_record(tag, key, entry);
    }
    if record == [RECORD_FORMAT_MARKER] {
        state.has_format_marker = true;
        return Ok(());
    }
    state.control.restore_record(record)
}

#[cfg(test)]
mod tests {
    use raft::StateMachine;

    use super::super::command::{AutopilotSettings, Command, LedgerVersion};
    use super::super::store::KvMachine;
    use super::super::testing::{put, run, run_bytes, set_autopilot, snapshot_bytes};
    use super::*;
    use crate::tests::with_fields;
    use autopilot_operator::settings::Policy;

    const RECORD_AUTOPILOT_LEGACY: u8 = 2;

    fn sample_machine() -> KvMachine {
        let (mut machine, _) = KvMachine::new();
        run(&mut machine, 3, &put("a", "1", None));
        run(&mut machine, 4, &put("b/c", "2", None));
        run(&mut machine, 5, &Command::Delete { key: "a".into(), cas: None });
        let settings = Box::new(AutopilotSettings { min_quorum: 3, ..AutopilotSettings::default() });
        run(&mut machine, 6, &Command::SetAutopilot { settings, cas: Some(0) });
        run(&mut machine, 7, &Command::KeepOut { id: "id-1".into(), life: 50 });
        run(
            &mut machine,
            8,
            &Command::KeepLedger {
                ledger: "ledger data".into(),
                unix_ms: 9,
                made: LedgerVersion { term: 2, sequence: 3 },
            },
        );
        machine
    }

    #[test]
    fn snapshot_restores_the_whole_state() {
        let machine = sample_machine();
        let (mut copy, store) = KvMachine::new();
        run(&mut copy, 1, &put("old", "x", None));
        copy.restore(&mut snapshot_bytes(&machine).as_slice()).expect("a valid snapshot");
        assert_eq!(
            read(&mut snapshot_bytes(&copy).as_slice()).expect("a valid snapshot"),
            read(&mut snapshot_bytes(&machine).as_slice()).expect("a valid snapshot")
        );
        assert_eq!(store.keys("", None).value, ["b/c"]);
        assert_eq!(store.autopilot().expect("restored settings").value.min_quorum, 3);
    }

    #[test]
    fn large_values_are_restored_exactly() {
        for length in [LARGE_VALUE_BYTES - 1, LARGE_VALUE_BYTES, VALUE_BYTES_MAX] {
            let value: Bytes = (0..=250).cycle().take(length).collect();
            let mut state = State::default();
            state
                .entries
                .insert("key", Entry { value: value.clone(), flags: 1, create_index: 2, modify_index: 3 });
            let mut bytes = Vec::new();
            write(state, &mut bytes).unwrap();
            assert!(
                read(&mut bytes.as_slice()).unwrap().entries.get("key").unwrap().value == value,
                "{length}"
            );
        }
    }

    #[test]
    fn snapshot_has_policy_record_only_once_set() {
        let (mut machine, _) = KvMachine::new();
        let policy = with_fields!(Policy { target: Some(3) });
        for (index, requested, expected) in [
            (1, Policy::default(), None),
            (2, policy.clone(), Some(policy)),
            // The earlier policy is still in the log.
            (3, Policy::default(), Some(Policy::default())),
        ] {
            let command = set_autopilot(AutopilotSettings::default(), &requested, None);
            run_bytes(&mut machine, index, command);
            let (mut copy, store) = KvMachine::new();
            copy.restore(&mut snapshot_bytes(&machine).as_slice()).expect("a valid snapshot");
            assert_eq!(
                autopilot_node::internals::control::ControlStore::control(&store).policy.as_deref(),
                expected.as_ref()
            );
            assert_eq!(store.autopilot().expect("restored settings").modify_index, index);
        }
    }

    #[test]
    fn legacy_snapshot_is_readable() {
        // An earlier version wrote the settings without the JSON groups (`health` and others), before the end record.
        let mut bytes = SNAPSHOT_MAGIC.to_vec();
        let mut checksum = crc32fast::Hasher::new();
        let plain = Command::SetAutopilot { settings: Box::default(), cas: None }.encode();
        let groups = plain.windows(10).position(|part| part == b"{\"health\":").expect("valid JSON");
        let mut record = BytesMut::new();
        record.put_u8(RECORD_AUTOPILOT_LEGACY);
        // Between the two leading bytes of a command and the length of the groups.
        record.put_slice(&plain[2..groups - 4]);
        record.put_u64_le(4);
        record.put_u64_le(6);
        let mut end = BytesMut::new();
        end.put_u8(RECORD_END);
        end.put_u64_le(0);
        end.put_u64_le(7);
        checksum.update(&record);
        checksum.update(&end);
        end.put_u32_le(checksum.finalize());
        for part in [record, end] {
            bytes.extend(u32::try_from(part.len()).expect("the length fits in u32").to_le_bytes());
            bytes.extend(part);
        }
        let (mut machine, store) = KvMachine::new();
        machine.restore(&mut bytes.as_slice()).expect("a legacy snapshot is readable");
        let settings = store.autopilot().expect("restored settings");
        assert_eq!((settings.value, settings.modify_index), (AutopilotSettings::default(), 6));
        assert_eq!(store.ledger(), None);
    }

    #[test]
    fn any_bytes_are_a_valid_snapshot_or_rejected() {
        let (empty, _) = KvMachine::new();
        autopilot_node::testing::fuzz::run(
            &[snapshot_bytes(&sample_machine()), snapshot_bytes(&empty)],
            |bytes| {
                let mut bytes = bytes.to_vec();
                let _ = read(&mut bytes.as_slice());
                // Repeat with a valid checksum; otherwise little of the decoder is exercised.
                repair_checksum(&mut bytes);
                if let Ok(state) = read(&mut bytes.as_slice()) {
                    let mut again = Vec::new();
                    write(state.clone(), &mut again).expect("writing to memory cannot fail");
                    assert_eq!(read(&mut again.as_slice()).expect("a valid snapshot"), state);
                }
            },
        );
    }

    /// Repairs the final checksum, if the record boundaries can be parsed.
    fn repair_checksum(bytes: &mut [u8]) {
        let mut checksum = crc32fast::Hasher::new();
        let mut at = SNAPSHOT_MAGIC.len();
        while let Some(length) = bytes.get(at..at + 4) {
            let length = u32::from_le_bytes(length.try_into().expect("four bytes")) as usize;
            let (from, to) = (at + 4, (at + 4).saturating_add(length));
            let Some(record) = bytes.get(from..to) else { return };
            if to == bytes.len() && length >= 4 {
                checksum.update(&record[..length - 4]);
                bytes[to - 4..].copy_from_slice(&checksum.finalize().to_le_bytes());
                return;
            }
            checksum.update(record);
            at = to;
        }
    }

    #[test]
    fn damaged_snapshot_is_rejected_without_changes() {
        let bytes = snapshot_bytes(&sample_machine());
        let (mut copy, store) = KvMachine::new();
        run(&mut copy, 1, &put("old", "x", None));
        for length in 0..bytes.len() {
            assert!(copy.restore(&mut &bytes[..length]).is_err(), "truncated to {length}");
        }
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 0x40;
            assert!(copy.restore(&mut damaged.as_slice()).is_err(), "a flipped byte at {at} was accepted");
        }
        assert_eq!(store.keys("", None).value, ["old"]);
    }
}
