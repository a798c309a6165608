//! Compares the states of [`Replicated`] state machines, and replays their commands to find an `apply` that is not
//! deterministic.
//!
//! In a test cluster, each node keeps a `Recording`: its commands with their responses, and the encoded state `before`
//! and `after` them. `after` is set only once the recording is full; until then it is the current state.

use std::time::{Duration, SystemTime};

use crate::codec::{self, SequenceOrder};
use crate::machine::progress::Recording;
use crate::machine::typed::decode_response;
use crate::{Node, Replicated};

/// Each replay has new hash seeds, so a dependence on the iteration order of two keys goes unnoticed with a
/// probability of 2⁻¹⁶.
const REPLAYS: usize = 16;
/// A replay begins this long after the last command, so that a clock in whole seconds has advanced.
const REPLAY_DELAY: Duration = Duration::from_millis(1100);

/// A node's state, whatever its type.
pub(super) trait Replica: Send + Sync {
    fn encode(&self) -> Vec<u8>;

    /// Returns where two encoded states differ, as far as this version knows their fields.
    fn difference(&self, own: &[u8], other: &[u8]) -> Option<String>;

    /// Applies the recorded commands again, and describes the first response or state that differs. Blocks.
    fn replay(&self) -> Option<String>;
}

impl<S: Replicated> Replica for Node<S> {
    fn encode(&self) -> Vec<u8> {
        codec::encode(&*self.state.read()).expect("the state can be encoded")
    }

    fn difference(&self, own: &[u8], other: &[u8]) -> Option<String> {
        match (codec::decode::<S>(own), codec::decode::<S>(other)) {
            (Ok(own), Ok(other)) => difference(&own, &other),
            (Err(error), _) | (_, Err(error)) => Some(error.to_string()),
        }
    }

    fn replay(&self) -> Option<String> {
        let recording = self.server.membership.progress.recording.as_ref().expect("a test cluster records");
        let mut recording = {
            let state = &*self.state.read();
            let recording = recording.lock().clone();
            Recording { after: recording.after.or_else(|| codec::encode(state).ok()), ..recording }
        };
        let last = recording.commands.last()?.1.time;
        std::thread::sleep(
            REPLAY_DELAY.saturating_sub(SystemTime::now().duration_since(last).unwrap_or_default()),
        );
        let after: S = decode(&recording.after.take()?);
        (0..REPLAYS).find_map(|_| replay(&recording, &after))
    }
}

fn decode<T: serde::de::DeserializeOwned>(bytes: &[u8]) -> T {
    codec::decode(bytes).unwrap_or_else(|error| panic!("a recorded value cannot be decoded: {error}"))
}

fn difference<T: serde::Serialize>(one: &T, other: &T) -> Option<String> {
    let path = codec::difference(one, other, SequenceOrder::Significant).expect("the value can be encoded");
    path.map(|path| format!("{}{path}", std::any::type_name::<T>()))
}

fn replay<S: Replicated>(recording: &Recording, after: &S) -> Option<String> {
    let mut state: S = decode(&recording.before);
    state.after_load();
    for (command, context, response) in &recording.commands {
        let replayed = state.apply_with(decode(command), context);
        if let Some(path) = decode_response(response).ok().and_then(|first| difference(&first, &replayed)) {
            return Some(format!("another response to command {}, in {path}", context.index));
        }
    }
    difference(after, &state).map(|path| format!("another state, in {path}"))
}
