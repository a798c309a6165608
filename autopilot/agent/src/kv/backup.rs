//! Reads the state in a backup record by record, to inspect it or to restore it into a running cluster.
//!
//! A restore replaces the keys, the sessions and the autopilot configuration. The cluster keeps its own ledger and
//! removed servers, because those in the backup describe other machines or an earlier time.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};

use autopilot_node::internals::control::encoding::DecodeError;
use autopilot_node::internals::control::{ControlState, StagedBackup, StateError};

use super::session::{RECORD_SESSION, Sessions};
use super::snapshot::{RecordWriter, invalid, out_of_order, read_records, restore_record};
use super::state::State;

/// Decodes one record into an otherwise empty state.
fn decode_record(record: &[u8]) -> io::Result<State> {
    let mut state = State::default();
    restore_record(&mut state, record).map_err(invalid)?;
    Ok(state)
}

/// Stages a backup for a restore: copies its keys and sessions to `out`, and collects its control state. Rejects a
/// snapshot that a server could not restore.
pub(super) fn stage(state: &mut dyn Read, out: &mut dyn Write) -> Result<StagedBackup, StateError> {
    let mut records = RecordWriter::begin(out).map_err(StateError::Write)?;
    let mut control = ControlState::default();
    let mut keys = 0;
    let mut last_key = None::<String>;
    let mut format = 0;
    let end = read_records(state, |record| {
        let decoded = decode_record(record)?;
        if decoded.has_format_marker || Sessions::is_record(record[0]) {
            format = format.max(decoded.format());
            return records.copy(record).map_err(StateError::Write);
        }
        let Some((key, _)) = decoded.entries.iter().next() else {
            return Ok(control.restore_record(record).map_err(invalid)?);
        };
        if last_key.as_deref().is_some_and(|last_key| last_key >= key) {
            return Err(invalid(out_of_order(key)).into());
        }
        last_key = Some(key.to_owned());
        keys += 1;
        records.copy(record).map_err(StateError::Write)
    })?;
    if end.keys != keys {
        return Err(invalid(DecodeError::Checksum).into());
    }
    // The control state and the end record are written later, once the cluster's current control state is known.
    let mut rest = records.detach().map_err(StateError::Write)?;
    Ok(StagedBackup::new(control, move |control| {
        rest.control(control)?;
        Ok((Vec::new(), rest.end(keys, end.kv_index)?))
    })
    .with_format(format))
}

/// A record count and the total size in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Usage {
    pub(crate) count: u64,
    pub(crate) bytes: u64,
}

impl Usage {
    fn add(&mut self, bytes: usize) {
        self.count += 1;
        self.bytes += bytes as u64;
    }
}

/// Statistics on the contents of a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Contents {
    /// By record type, using Consul's names where they exist.
    pub(crate) kinds: BTreeMap<&'static str, Usage>,
    /// By key prefix.
    pub(crate) keys: BTreeMap<String, Usage>,
}

/// Counts the records in a backup's state. Keys are also counted under the name that `group` returns, if any.
pub(crate) fn count(
    state: &mut dyn Read,
    group: impl Fn(&str) -> Option<String>,
) -> Result<Contents, StateError> {
    let mut contents = Contents::default();
    read_records(state, |record| {
        let decoded = decode_record(record)?;
        let kind = match decoded.entries.iter().next() {
            Some((key, _)) => {
                if let Some(group) = group(key) {
                    contents.keys.entry(group).or_default().add(record.len());
                }
                "KVS"
            }
            None if decoded.has_format_marker => "Format",
            None if record[0] == RECORD_SESSION => "Session",
            None if Sessions::is_record(record[0]) => "Lock",
            None if decoded.control.autopilot.is_some() => "Autopilot",
            None if decoded.control.policy.is_some() => "AutopilotPolicy",
            None if decoded.control.ledger.is_some() => "AutopilotLedger",
            None => "RemovedServer",
        };
        contents.kinds.entry(kind).or_default().add(record.len());
        Ok::<_, StateError>(())
    })?;
    Ok(contents)
}

#[cfg(test)]
mod tests {
    use autopilot_node::internals::control::ControlStore;
    use bytes::Bytes;
    use raft::StateMachine;

    use super::super::command::{AutopilotSettings, Command, LedgerVersion};
    use super::super::store::{KvMachine, KvStore};
    use super::super::testing::{put, run, snapshot_bytes};
    use super::*;

    /// Builds a state with this key, this `min_quorum`, and records about this server.
    fn cluster(key: &str, min_quorum: u64, server: &str) -> (KvMachine, KvStore) {
        let (mut machine, store) = KvMachine::new();
        run(&mut machine, 3, &put(key, "1", None));
        let settings = AutopilotSettings { min_quorum, ..AutopilotSettings::default() };
        run(&mut machine, 4, &Command::SetAutopilot { settings: Box::new(settings), cas: None });
        run(&mut machine, 5, &Command::KeepOut { id: server.into(), life: 50 });
        let version = LedgerVersion { term: 2, sequence: 3 };
        let ledger = Bytes::copy_from_slice(server.as_bytes());
        run(&mut machine, 6, &Command::KeepLedger { ledger, unix_ms: 9, made: version });
        (machine, store)
    }

    fn staged_snapshot(backup: &[u8], current: &KvStore) -> Result<Vec<u8>, StateError> {
        let (mut rest, mut staged) = (backup, Vec::new());
        let (prefix, suffix) = stage(&mut rest, &mut staged)?.frame(&current.control())?;
        Ok([prefix, staged, suffix].concat())
    }

    #[test]
    fn restore_replaces_keys_and_config_but_keeps_server_records() {
        let (backup, _) = cluster("backup-key", 7, "old");
        let (mut machine, store) = cluster("current-key", 3, "new");
        let state = staged_snapshot(&snapshot_bytes(&backup), &store).expect("a valid backup");
        machine.restore(&mut state.as_slice()).expect("restore the staged state");
        assert_eq!(store.keys("", None).value, ["backup-key"]);
        assert_eq!(store.autopilot().expect("stored settings").value.min_quorum, 7);
        assert_eq!(store.ledger().expect("a stored ledger").ledger, "new");
        // Only the current cluster's server is still marked as removed.
        assert!(store.is_kept_out("new", 50) && !store.is_kept_out("old", 50));
    }

    #[test]
    fn backup_without_config_keeps_current_config() {
        let (empty, _) = KvMachine::new();
        let (mut machine, store) = cluster("a", 3, "new");
        let state = staged_snapshot(&snapshot_bytes(&empty), &store).expect("a valid backup");
        machine.restore(&mut state.as_slice()).expect("restore the staged state");
        assert_eq!(store.autopilot().expect("stored settings").value.min_quorum, 3);
        assert!(store.get("a").value.is_none());
    }

    #[test]
    fn any_accepted_backup_can_be_restored() {
        let (backup, store) = cluster("a", 3, "n1");
        let (empty, _) = KvMachine::new();
        autopilot_node::testing::fuzz::run(&[snapshot_bytes(&backup), snapshot_bytes(&empty)], |bytes| {
            if let Ok(state) = staged_snapshot(bytes, &store) {
                let (mut machine, _) = KvMachine::new();
                machine.restore(&mut state.as_slice()).expect("an accepted backup can be restored");
            }
        });
    }

    #[test]
    fn duplicate_key_is_rejected() {
        let (backup, store) = cluster("a", 3, "n1");
        let bytes = snapshot_bytes(&backup);
        let mut record = None;
        let _ = read_records(&mut bytes.as_slice(), |found| {
            record.get_or_insert_with(|| found.to_vec());
            io::Result::Ok(())
        });
        let mut records = RecordWriter::begin(Vec::new()).expect("writing to memory cannot fail");
        for _ in 0..2 {
            records.copy(record.as_ref().expect("the key")).expect("writing to memory cannot fail");
        }
        let twice = records.end(2, 9).expect("writing to memory cannot fail");
        assert!(staged_snapshot(&twice, &store).is_err());
    }

    #[test]
    fn records_are_counted_by_kind_and_prefix() {
        let (mut machine, _) = cluster("a/1", 3, "n1");
        run(&mut machine, 7, &put("a/2", "1", None));
        run(&mut machine, 8, &put("b", "1", None));
        let group = |key: &str| key.starts_with('a').then(|| key[..1].to_owned());
        let contents = count(&mut snapshot_bytes(&machine).as_slice(), group).expect("a valid snapshot");
        let counts: Vec<_> = contents.kinds.iter().map(|(kind, usage)| (*kind, usage.count)).collect();
        assert_eq!(counts, [("Autopilot", 1), ("AutopilotLedger", 1), ("KVS", 3), ("RemovedServer", 1)]);
        assert_eq!(contents.keys.keys().collect::<Vec<_>>(), ["a"]);
        assert_eq!(contents.keys["a"].count, 2);
    }
}
