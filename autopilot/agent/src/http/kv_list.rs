//! Streams a list of keys as JSON, in chunks.
//!
//! A long listing has no `Content-Length`, and shows the state at the time of the request. If the server dies midway, the
//! final chunk is missing, which clients report as an error. An HTTP/1.0 client cannot detect that.

use std::io;

use autopilot_operator::http::Source;
use autopilot_operator::internals::PIECE_BYTES;
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use serde::Serialize;

use super::entry::KvEntry;
use crate::kv::session::Lock;
use crate::kv::{Entry, View};

/// Maximum keys per chunk, because small keys also take time to encode.
const KEYS_MAX: usize = 1024;
/// Values of at least this size are encoded in parts. One part fills a chunk in base64. The size is a multiple of
/// three, so the encoded parts concatenate without padding.
const PART_BYTES: usize = PIECE_BYTES / 4 * 3;

/// A key list that is being streamed.
pub(super) struct KeyList {
    view: View,
    kind: ListKind,
    json: JsonListWriter,
    /// The large value in progress.
    large_value: Option<LargeValue>,
}

enum ListKind {
    Entries,
    Names { separator: Option<String> },
}

/// The unwritten rest of a large value, and the JSON that follows it.
struct LargeValue {
    value: Bytes,
    tail: Vec<u8>,
}

impl KeyList {
    /// Lists full entries.
    pub(super) const fn entries(view: View, pretty: bool) -> Self {
        Self::new(view, ListKind::Entries, pretty)
    }

    /// Names only; see [`crate::kv::KvStore::keys`].
    pub(super) fn names(view: View, separator: Option<&str>, pretty: bool) -> Self {
        Self::new(view, ListKind::Names { separator: separator.map(str::to_owned) }, pretty)
    }

    const fn new(view: View, kind: ListKind, pretty: bool) -> Self {
        Self { view, kind, json: JsonListWriter { pretty, started: false }, large_value: None }
    }
}

impl Source for KeyList {
    fn write(&mut self, out: &mut Vec<u8>) -> io::Result<bool> {
        let Self { view, kind, json, large_value } = self;
        if let Some(value) = large_value {
            if value.write(out) {
                return Ok(true);
            }
            *large_value = None;
        }
        let mut keys = 0;
        let mut has_capacity = |out: &[u8]| {
            keys += 1;
            keys < KEYS_MAX && out.len() < PIECE_BYTES
        };
        let sessions = view.sessions.clone();
        let more = match kind {
            ListKind::Entries => view.entries(|key, entry| {
                if entry.value.len() < PART_BYTES {
                    json.item(out, &KvEntry::new(key.to_owned(), entry, sessions.lock(key)));
                } else {
                    *large_value = Some(json.without_value(out, key, entry, sessions.lock(key)));
                }
                large_value.is_none() && has_capacity(out)
            }),
            ListKind::Names { separator } => view.names(separator.as_deref(), |name| {
                json.item(out, name);
                has_capacity(out)
            }),
        };
        if !more {
            json.end(out);
        }
        Ok(more)
    }
}

impl LargeValue {
    /// Appends the next part. Returns `false` after the last part and the trailing JSON.
    fn write(&mut self, out: &mut Vec<u8>) -> bool {
        let part = self.value.split_to(self.value.len().min(PART_BYTES));
        out.extend_from_slice(BASE64.encode(part).as_bytes());
        if self.value.is_empty() {
            out.append(&mut self.tail);
        }
        !self.value.is_empty()
    }
}

/// Writes a list incrementally, with the same output as `serde_json`.
struct JsonListWriter {
    pretty: bool,
    started: bool,
}

impl JsonListWriter {
    fn item(&mut self, out: &mut Vec<u8>, item: &(impl Serialize + ?Sized)) {
        let start = out.len();
        // Serialize as a one-item list, then drop the closing bracket, and the opening one except for the first item.
        let written = if self.pretty {
            serde_json::to_writer_pretty(&mut *out, &[item])
        } else {
            serde_json::to_writer(&mut *out, &[item])
        };
        written.expect("keys and values are always JSON");
        out.truncate(out.len() - self.closing().len());
        if std::mem::replace(&mut self.started, true) {
            out[start] = b',';
        }
    }

    const fn closing(&self) -> &'static [u8] {
        if self.pretty { b"\n]" } else { b"]" }
    }

    fn end(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(if self.started { self.closing() } else { b"[]" });
    }

    /// Writes an entry up to the start of its value.
    fn without_value(&mut self, out: &mut Vec<u8>, key: &str, entry: &Entry, lock: Lock) -> LargeValue {
        let start = out.len();
        let mut item = KvEntry::new(key.to_owned(), &Entry { value: Bytes::new(), ..entry.clone() }, lock);
        item.value = Some(String::new());
        self.item(out, &item);
        // Quotes in a key are escaped, so this pattern occurs only once.
        let marker: &[u8] = if self.pretty { br#""Value": ""# } else { br#""Value":""# };
        let at = out[start..].windows(marker.len()).position(|part| part == marker);
        let at = start + at.expect("every entry has a value") + marker.len();
        LargeValue { value: entry.value.clone(), tail: out.split_off(at) }
    }
}

#[cfg(test)]
mod tests {
    use raft::StateMachine;
    use raft::core::EntryKind;

    use super::*;
    use crate::kv::{Command, KvMachine, KvStore};

    fn store(entries: &[(&str, Vec<u8>)]) -> KvStore {
        let (mut machine, store) = KvMachine::new();
        for ((key, value), index) in entries.iter().zip(1..) {
            let put =
                Command::Put { key: (*key).to_owned(), value: value.clone().into(), flags: index, cas: None };
            let id = raft::EntryId::new(1, index);
            machine.apply(&[raft::core::Entry::new(id, EntryKind::Command, put.encode())]);
        }
        store
    }

    /// Returns the whole output and the size of the largest chunk.
    fn collect_chunks(mut list: KeyList) -> (String, usize) {
        let (mut all, mut largest) = (Vec::new(), 0);
        loop {
            let mut chunk = Vec::new();
            let more = list.write(&mut chunk).expect("writing to memory cannot fail");
            largest = largest.max(chunk.len());
            all.extend(chunk);
            if !more {
                return (String::from_utf8(all).expect("valid JSON"), largest);
            }
        }
    }

    #[test]
    fn streamed_chunks_match_serde_output() {
        let value_of_size = |size: usize| (0..size).map(|at| at as u8).collect::<Vec<_>>();
        let mut entries = vec![
            ("a/\"Value\":\"\"", value_of_size(PART_BYTES + 1)),
            ("a/1", Vec::new()),
            ("a/2", value_of_size(5)),
            ("a/3/x", value_of_size(PART_BYTES)),
            ("a/3/y", value_of_size(3 * PART_BYTES)),
            ("b", value_of_size(512 * 1024)),
        ];
        let many: Vec<String> = (0..3 * KEYS_MAX).map(|number| format!("many/{number}")).collect();
        entries.extend(many.iter().map(|key| (key.as_str(), vec![7; 100])));
        let store = store(&entries);
        for prefix in ["", "a/", "a/2", "b", "many/", "many/7"] {
            for pretty in [false, true] {
                let all: Vec<KvEntry> = store
                    .list(prefix)
                    .value
                    .into_iter()
                    .map(|(key, entry)| KvEntry::new(key, &entry, Lock::default()))
                    .collect();
                let (text, largest) = collect_chunks(KeyList::entries(store.view(prefix).value, pretty));
                assert!(text == serde(&all, pretty), "{prefix:?}, {pretty}");
                assert!(largest < 2 * PIECE_BYTES, "{largest} bytes at once");
                for separator in [None, Some("/")] {
                    let (text, _) =
                        collect_chunks(KeyList::names(store.view(prefix).value, separator, pretty));
                    assert_eq!(text, serde(&store.keys(prefix, separator).value, pretty));
                }
            }
        }
        let (text, _) = collect_chunks(KeyList::names(store.view("none").value, None, true));
        assert_eq!(text, "[]");
    }

    fn serde<T: Serialize>(value: &T, pretty: bool) -> String {
        let text = if pretty { serde_json::to_string_pretty(value) } else { serde_json::to_string(value) };
        text.expect("valid JSON")
    }
}
