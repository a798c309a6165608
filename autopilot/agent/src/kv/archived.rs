//! Reads the state in a backup record by record, to inspect it or to restore it into a running cluster.
//!
//! A restore replaces the keys, the sessions and the autopilot configuration. The cluster keeps its own operator overrides,
//! tombstones and removal records, because those in the backup describe other machines or an earlier time.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};

use autopilot_node::control::encoding::DecodeError;
use autopilot_node::control::{ControlState, StagedBackup, StateError};

use super::limits::{FORMAT_LONG_KEYS, FORMAT_SESSIONS};
use super::session::{RECORD_SESSION, Sessions};
use super::snapshot::{Records, invalid, misplaced, read_records, restore_record};
use super::state::State;

/// Decodes one record into an otherwise empty state.
fn only(record: &[u8]) -> io::Result<State> {
    let mut state = State::default();
    restore_record(&mut state, record).map_err(invalid)?;
    Ok(state)
}

/// Copies the keys of a backup and collects its control state. Refuses a snapshot that a server could not restore.
pub(super) fn stage(state: &mut dyn Read, out: &mut dyn Write) -> Result<StagedBackup, StateError> {
    let mut records = Records::begin(out).map_err(StateError::Write)?;
    let (mut control, mut keys, mut last) = (ControlState::default(), 0, None::<String>);
    let mut format = 0;
    let end = read_records(state, |record| {
        let says = only(record)?;
        if says.has_long_keys || Sessions::is_record(record[0]) {
            format = format.max(if says.has_long_keys { FORMAT_LONG_KEYS } else { FORMAT_SESSIONS });
            return records.copy(record).map_err(StateError::Write);
        }
        let Some((key, _)) = says.entries.iter().next() else {
            return Ok(control.restore_record(record).map_err(invalid)?);
        };
        if last.as_deref().is_some_and(|last| last >= key) {
            return Err(invalid(misplaced(key)).into());
        }
        (last, keys) = (Some(key.to_owned()), keys + 1);
        records.copy(record).map_err(StateError::Write)
    })?;
    if end.keys != keys {
        return Err(invalid(DecodeError::Checksum).into());
    }
    let mut rest = records.detach().map_err(StateError::Write)?;
    Ok(StagedBackup::new(control, move |control| {
        rest.control(control)?;
        Ok((Vec::new(), rest.end(keys, end.kv_index)?))
    })
    .with_format(format))
}

/// A record count and the total size in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Share {
    pub(crate) count: u64,
    pub(crate) bytes: u64,
}

impl Share {
    fn add(&mut self, bytes: usize) {
        self.count += 1;
        self.bytes += bytes as u64;
    }
}

/// Statistics on the contents of a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Contents {
    /// By record type, using Consul's names where they exist.
    pub(crate) kinds: BTreeMap<&'static str, Share>,
    /// By key prefix.
    pub(crate) keys: BTreeMap<String, Share>,
}

/// Counts the records in a backup's state. Keys are also counted under the name that `group` returns, if any.
pub(crate) fn count(
    state: &mut dyn Read,
    group: impl Fn(&str) -> Option<String>,
) -> Result<Contents, StateError> {
    let mut contents = Contents::default();
    read_records(state, |record| {
        let says = only(record)?;
        let kind = match says.entries.iter().next() {
            Some((key, _)) => {
                if let Some(group) = group(key) {
                    contents.keys.entry(group).or_default().add(record.len());
                }
                "KVS"
            }
            None if says.has_long_keys => "Format",
            None if record[0] == RECORD_SESSION => "Session",
            None if Sessions::is_record(record[0]) => "Lock",
            None if says.control.autopilot.is_some() => "Autopilot",
            None if says.control.policy.is_some() => "AutopilotPolicy",
            None if says.control.ledger.is_some() => "AutopilotLedger",
            None => "RemovedServer",
        };
        contents.kinds.entry(kind).or_default().add(record.len());
        Ok::<_, StateError>(())
    })?;
    Ok(contents)
}

#[cfg(test)]
mod tests {
    use autopilot_node::control::ControlStore;
    use bytes::Bytes;
    use raft::StateMachine;

    use super::super::command::{AutopilotSettings, Command, LedgerVersion};
    use super::super::store::{KvMachine, KvStore};
    use super::super::testing::{put, run, snapshot_bytes};
    use super::*;

    /// A cluster with this key, this `min_quorum`, and these servers.
    fn cluster(key: &str, min_quorum: u64, server: &str) -> (KvMachine, KvStore) {
        let (mut machine, store) = KvMachine::new();
        run(&mut machine, 3, &put(key, "1", None));
        let settings = AutopilotSettings { min_quorum, ..AutopilotSettings::default() };
        run(&mut machine, 4, &Command::SetAutopilot { settings: Box::new(settings), cas: None });
        run(&mut machine, 5, &Command::KeepOut { id: server.into(), life: 50 });
        let made = LedgerVersion { term: 2, sequence: 3 };
        let ledger = Bytes::copy_from_slice(server.as_bytes());
        run(&mut machine, 6, &Command::KeepLedger { ledger, unix_ms: 9, made });
        (machine, store)
    }

    fn adopted(backup: &[u8], present: &KvStore) -> Result<Vec<u8>, StateError> {
        let (mut rest, mut staged) = (backup, Vec::new());
        let (prefix, suffix) = stage(&mut rest, &mut staged)?.frame(&present.control())?;
        Ok([prefix, staged, suffix].concat())
    }

    #[test]
    fn keys_and_configuration_are_replaced_and_what_is_known_of_servers_stays() {
        let (backup, _) = cluster("of the backup", 7, "old");
        let (mut machine, store) = cluster("of today", 3, "new");
        let state = adopted(&snapshot_bytes(&backup), &store).expect("a good backup");
        machine.restore(&mut state.as_slice()).expect("every server takes it");
        assert_eq!(store.keys("", None).value, ["of the backup"]);
        assert_eq!(store.autopilot().expect("configured").value.min_quorum, 7);
        assert_eq!(store.ledger().expect("kept").ledger, "new");
        assert!(store.is_kept_out("new", 50) && !store.is_kept_out("old", 50));
    }

    #[test]
    fn a_backup_without_a_configuration_leaves_that_of_today() {
        let (empty, _) = KvMachine::new();
        let (mut machine, store) = cluster("a", 3, "new");
        let state = adopted(&snapshot_bytes(&empty), &store).expect("a good backup");
        machine.restore(&mut state.as_slice()).expect("every server takes it");
        assert_eq!(store.autopilot().expect("configured").value.min_quorum, 3);
        assert!(store.get("a").value.is_none());
    }

    #[test]
    fn whatever_is_taken_over_every_server_can_take_in() {
        let (backup, store) = cluster("a", 3, "n1");
        let (empty, _) = KvMachine::new();
        autopilot_node::testing::fuzz::run(&[snapshot_bytes(&backup), snapshot_bytes(&empty)], |bytes| {
            if let Ok(state) = adopted(bytes, &store) {
                let (mut machine, _) = KvMachine::new();
                machine.restore(&mut state.as_slice()).expect("it was found good");
            }
        });
    }

    #[test]
    fn a_key_that_stands_there_twice_is_refused() {
        let (backup, store) = cluster("a", 3, "n1");
        let bytes = snapshot_bytes(&backup);
        let mut record = None;
        let _ = read_records(&mut bytes.as_slice(), |found| {
            record.get_or_insert_with(|| found.to_vec());
            io::Result::Ok(())
        });
        let mut records = Records::begin(Vec::new()).expect("memory does not fail");
        for _ in 0..2 {
            records.copy(record.as_ref().expect("the key")).expect("memory does not fail");
        }
        let twice = records.end(2, 9).expect("memory does not fail");
        assert!(adopted(&twice, &store).is_err());
    }

    #[test]
    fn everything_is_counted_by_kind_and_by_the_beginning_of_its_key() {
        let (mut machine, _) = cluster("a/1", 3, "n1");
        run(&mut machine, 7, &put("a/2", "1", None));
        run(&mut machine, 8, &put("b", "1", None));
        let group = |key: &str| key.starts_with('a').then(|| key[..1].to_owned());
        let contents = count(&mut snapshot_bytes(&machine).as_slice(), group).expect("a good state");
        let counts: Vec<_> = contents.kinds.iter().map(|(kind, share)| (*kind, share.count)).collect();
        assert_eq!(counts, [("Autopilot", 1), ("AutopilotLedger", 1), ("KVS", 3), ("RemovedServer", 1)]);
        assert_eq!(contents.keys.keys().collect::<Vec<_>>(), ["a"]);
        assert_eq!(contents.keys["a"].count, 2);
    }
}
