//! Clients that contend for one key at a time, and record a history for the linearizability checkers.

use std::sync::atomic::{AtomicU64, Ordering};

use base64::prelude::*;
use live_tests::http::Response;
use serde_json::json;
use simulation::linearizable::{Action, End, Key, Operation, Output, Value};

use super::shared::{Workload, is_refusal};
use crate::journal::Seconds;
use crate::plan::Program;

/// The clients move to the next key this often. That bounds the checker's search, and what a restore exempts from it.
pub(crate) const PERIOD: Seconds = 5.0;

/// The value of a key with the index of its last change, which is 0 if it is missing.
type Found = (Option<Value>, u64);

struct Client<'a> {
    workload: &'a Workload,
    server: usize,
    key: Key,
}

/// Reads through one server. A separate client writes, because an isolated leader would hold it up past its lease.
pub(super) fn read(workload: &Workload, server: usize) {
    let starts = || workload.records.lock().starts.get(&server).copied();
    let mut newest = None;
    loop {
        let client = Client::next(workload, server);
        if workload.shape.program != Program::Agent || rand::random_ratio(4, 5) {
            client.get(rand::random_ratio(1, 8));
            continue;
        }
        let scope = (starts(), client.key);
        let Ok(Response { status: 200, index, .. }) = client.send("GET", "?raw&stale", "") else { continue };
        if let Some((_, before)) =
            newest.filter(|(it, before)| *it == scope && *before > index && starts() == scope.0)
        {
            let text =
                format!("n{} returned {} at index {index} after index {before}", server + 1, client.name());
            workload.records.lock().regressions.push((workload.journal.now(), text));
        }
        newest = Some((scope, index));
    }
}

pub(super) fn write(workload: &Workload, server: usize) {
    static NEXT_VALUE: AtomicU64 = AtomicU64::new(1);
    loop {
        let client = Client::next(workload, server);
        let value = NEXT_VALUE.fetch_add(1, Ordering::Relaxed);
        match rand::random_range(0..10) {
            0 => client.write(Action::Delete, || client.send("DELETE", "", "")),
            1..5 => client.write(Action::Put(value), || client.send("PUT", "", &value.to_string())),
            kind => {
                // Values are unique, so the index that the server compares identifies the value.
                let Some((expected, index)) = client.get(false) else { continue };
                client.write(Action::CompareAndSet(expected, value), || {
                    if kind < 7 && workload.shape.program == Program::Agent {
                        client.transact("cas", &value.to_string(), index)
                    } else {
                        client.send("PUT", &format!("?cas={index}"), &value.to_string())
                    }
                });
            }
        }
    }
}

impl<'a> Client<'a> {
    fn next(workload: &'a Workload, server: usize) -> Self {
        workload.think();
        Self { workload, server, key: (workload.journal.now() / PERIOD) as Key }
    }

    fn name(&self) -> String {
        format!("register/{}", self.key)
    }

    fn send(&self, method: &str, query: &str, body: &str) -> Result<Response, String> {
        let url = self.workload.url(self.server, &format!("kv/{}{query}", self.name()));
        self.workload.impatient.request(method, &url, body.as_bytes())
    }

    fn transact(&self, verb: &str, value: &str, index: u64) -> Result<Response, String> {
        let value = BASE64_STANDARD.encode(value);
        let body = json!([{"KV": {"Verb": verb, "Key": self.name(), "Value": value, "Index": index}}]);
        self.workload.impatient.request(
            "PUT",
            &self.workload.url(self.server, "txn"),
            body.to_string().as_bytes(),
        )
    }

    fn operation(&self, action: Action, invoked: u64, end: End) -> Operation {
        Operation { client: self.server as u32 + 1, key: self.key, action, invoked, end }
    }

    fn write(&self, action: Action, send: impl FnOnce() -> Result<Response, String>) {
        let Workload { journal, records, .. } = self.workload;
        // It is recorded first, because a reader may see its value before it returns.
        let position = {
            let registers = &mut records.lock().registers;
            registers.push(self.operation(action, journal.micros(), End::Unknown));
            registers.len() - 1
        };
        let result = send();
        let (end, outcome) = match &result {
            Ok(response @ Response { status: 200 | 409, .. }) => {
                let succeeded = response.status == 200 && response.body.trim() != "false";
                // The checker rejects `Swapped` as the output of an unconditional write.
                let is_plain = succeeded && !matches!(action, Action::CompareAndSet(..));
                let output = if is_plain { Output::Done } else { Output::Swapped(succeeded) };
                (
                    End::Returned(journal.micros(), output),
                    if succeeded { "applied" } else { "condition-failed" },
                )
            }
            _ if is_refusal(&result) => (End::Refused, "refused"),
            _ => (End::Unknown, "unknown"),
        };
        records.lock().registers[position].end = end;
        journal.count(format!("writes/{outcome}"));
    }

    fn get(&self, through_log: bool) -> Option<Found> {
        let Workload { journal, records, shape, .. } = self.workload;
        // No client writes this value, so the checker rejects what does not parse.
        let parse = |text: &str| text.parse().unwrap_or(Value::MAX);
        let invoked = journal.micros();
        let (found, response) = if through_log && shape.program == Program::Agent {
            let response = self.transact("get-or-empty", "", 0).ok().filter(|it| it.status == 200)?;
            let entry = &response.json()["Results"][0]["KV"];
            let bytes = entry["Value"].as_str().map(|text| BASE64_STANDARD.decode(text).unwrap_or_default());
            (
                (bytes.map(|bytes| parse(&String::from_utf8_lossy(&bytes))), entry["ModifyIndex"].as_u64()?),
                response,
            )
        } else {
            let response = self
                .send("GET", if rand::random_ratio(2, 3) { "?raw" } else { "?raw&consistent" }, "")
                .ok()?;
            match response.status {
                200 => ((Some(parse(&response.body)), response.index), response),
                404 => ((None, 0), response),
                _ => return None,
            }
        };
        let end = End::Returned(journal.micros(), Output::Found(found.0));
        records.lock().registers.push(self.operation(Action::Get, invoked, end));
        journal.count(format!("reads/{}", response.read_by.as_deref().unwrap_or("application")));
        Some(found)
    }
}
