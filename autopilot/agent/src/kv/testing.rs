//! Shared helpers for the state machine tests.

use autopilot_node::internals::control::ControlCommand;
use autopilot_operator::settings::{AutopilotSettings, Policy};
use bytes::Bytes;
use raft::core::EntryKind;
use raft::{EntryId, StateMachine};

use super::command::{Command, Outcome};
use super::store::KvMachine;

pub(super) fn run(machine: &mut KvMachine, index: u64, command: &Command) -> Outcome {
    run_bytes(machine, index, command.encode())
}

/// Applies one encoded command.
pub(super) fn run_bytes(machine: &mut KvMachine, index: u64, command: Bytes) -> Outcome {
    let entry = raft::core::Entry::new(EntryId::new(1, index), EntryKind::Command, command);
    Outcome::decode(&machine.apply(&[entry])[0])
}

pub(super) fn put(key: &str, value: &'static str, cas: Option<u64>) -> Command {
    Command::Put { key: key.into(), value: value.into(), flags: 0, cas }
}

/// Returns an encoded snapshot of the machine.
pub(super) fn snapshot_bytes(machine: &KvMachine) -> Vec<u8> {
    let mut bytes = Vec::new();
    machine.snapshot()(&mut bytes).expect("writing to memory cannot fail");
    bytes
}

/// Encodes a command that sets the autopilot configuration and the promotion policy.
pub(super) fn set_autopilot(settings: AutopilotSettings, policy: &Policy, cas: Option<u64>) -> Bytes {
    ControlCommand::Configure { settings: settings.into(), policy: policy.clone().into(), cas }.encode()
}
