//! A second opinion from porcupine, a linearizability checker that shares no code with this project.

use std::io;
use std::path::Path;
use std::process::Command;

use live_tests::faults::run_tool;
use serde_json::{Value as Json, json};
use simulation::linearizable::{Action, End, Operation, Output, Value};

/// Converts a history to the JSON of the model `keys`. A refused write is left out, so reading its value is a violation.
#[must_use]
pub fn encode(history: &[Operation]) -> Json {
    history.iter().filter_map(encode_operation).collect()
}

fn encode_operation(operation: &Operation) -> Option<Json> {
    let text = |value: Option<Value>| value.map(|value| value.to_string()).unwrap_or_default();
    let (kind, value, expected) = match (operation.action, operation.end) {
        (Action::Get, End::Returned(_, Output::Found(found))) => ("get", found, None),
        (Action::Get, _) | (_, End::Refused) => return None,
        (Action::Put(value), _) => ("put", Some(value), None),
        (Action::Delete, _) => ("put", None, None),
        (Action::CompareAndSet(expected, value), _) => ("cas", Some(value), expected),
    };
    Some(json!({
        "Client": operation.client,
        "Key": operation.key,
        "Kind": kind,
        "Value": text(value),
        "Expected": text(expected),
        "Swapped": matches!(operation.end, End::Returned(_, Output::Swapped(true))),
        "Call": operation.invoked,
        "Return": operation.returned_at(),
    }))
}

/// Saves a history in `dir`, and returns why it is not linearizable under the model `keys` or `locks`.
///
/// # Errors
/// If the program fails.
pub fn objection(program: &Path, model: &str, history: &Json, dir: &Path) -> io::Result<Option<String>> {
    let file = dir.join(model).with_extension("json");
    std::fs::write(&file, history.to_string())?;
    let verdict = run_tool(Command::new(program).arg(model).arg(file))?.trim().to_owned();
    Ok((verdict != "linearizable").then_some(verdict))
}
