//! Compares typed states, and replays their commands to find an `apply` that is not deterministic.

use std::io;
use std::time::{Duration, SystemTime};

use parking_lot::{Mutex, RwLock};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::machine::codec::{self, SequenceOrder};
use crate::machine::entries::decode_response;
use crate::machine::on_disk::{checkpoint, rows};
use crate::machine::progress::Recording;
use crate::machine::store::Access;
use crate::machine::{Context, DatabaseResult, Durable, OnDisk, Replicated};
use crate::node::Node;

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

/// A state whose replicas a test cluster can compare: every [`TypedState`](crate::TypedState).
#[expect(private_bounds, reason = "the trait is sealed")]
pub trait Comparable: Replay + Send + Sync + 'static {}

impl<S: Replicated> Comparable for S {}
impl<D: Durable> Comparable for OnDisk<D> {}

trait Replay: Sized {
    /// Returns the encoded state, and the recording that led to it.
    fn capture(&self, recording: &Mutex<Recording>) -> io::Result<(Vec<u8>, Recording)>;

    fn compare(own: &[u8], other: &[u8]) -> io::Result<Option<String>>;

    /// Returns the encoded state after the recorded commands. Fails at the first response that differs.
    fn replay(state: &RwLock<Self>, recording: &Recording) -> DatabaseResult<Vec<u8>>;
}

fn capture<S: Comparable>(node: &Node<S>) -> (Vec<u8>, Recording) {
    let recording = node.server.replica.progress.recording.as_ref().expect("a test cluster records");
    node.state.read().capture(recording).expect("the state can be encoded")
}

impl<S: Comparable> Replica for Node<S> {
    fn encode(&self) -> Vec<u8> {
        capture(self).0
    }

    fn difference(&self, own: &[u8], other: &[u8]) -> Option<String> {
        S::compare(own, other).unwrap_or_else(|error| Some(error.to_string()))
    }

    fn replay(&self) -> Option<String> {
        let (current, recording) = capture(self);
        let last = recording.commands.last()?.1.time;
        std::thread::sleep(
            REPLAY_DELAY.saturating_sub(SystemTime::now().duration_since(last).unwrap_or_default()),
        );
        let after = recording.after.as_ref().unwrap_or(&current);
        (0..REPLAYS).find_map(|_| match S::replay(&self.state, &recording) {
            Ok(state) => self.difference(after, &state).map(|path| format!("another state, in {path}")),
            Err(error) => Some(error.to_string()),
        })
    }
}

fn difference<T: Serialize>(one: &T, other: &T) -> Option<String> {
    let path = codec::difference(one, other, SequenceOrder::Significant).expect("the value can be encoded");
    path.map(|path| format!("{}{path}", std::any::type_name::<T>()))
}

fn apply_all<Command: DeserializeOwned, Response: Serialize + DeserializeOwned>(
    recording: &Recording,
    mut apply: impl FnMut(Command, &Context) -> DatabaseResult<Response>,
) -> DatabaseResult<()> {
    for (command, context, response) in &recording.commands {
        let replayed = apply(codec::decode(command)?, context)?;
        if let Some(path) = decode_response(response).ok().and_then(|first| difference(&first, &replayed)) {
            return Err(format!("another response to command {}, in {path}", context.index).into());
        }
    }
    Ok(())
}

impl<S: Replicated> Replay for S {
    fn capture(&self, recording: &Mutex<Recording>) -> io::Result<(Vec<u8>, Recording)> {
        Ok((codec::encode(self)?, recording.lock().clone()))
    }

    fn compare(own: &[u8], other: &[u8]) -> io::Result<Option<String>> {
        Ok(difference::<S>(&codec::decode(own)?, &codec::decode(other)?))
    }

    fn replay(_: &RwLock<S>, recording: &Recording) -> DatabaseResult<Vec<u8>> {
        let mut state: S = codec::decode(&recording.before)?;
        state.after_load();
        apply_all(recording, |command, context| Ok(state.apply_with(command, context)))?;
        Ok(codec::encode(&state)?)
    }
}

impl<D: Durable> Replay for OnDisk<D> {
    fn capture(&self, recording: &Mutex<Recording>) -> io::Result<(Vec<u8>, Recording)> {
        let recording = recording.lock();
        self.with_view(|view| {
            let applied = checkpoint::read::<D>(view)?.0.applied.index;
            let mut recording = recording.clone();
            recording.commands.retain(|(_, context, _)| context.index.log_index() <= applied);
            Ok((rows::to_vec::<D>(view)?, recording))
        })?
    }

    fn compare(own: &[u8], other: &[u8]) -> io::Result<Option<String>> {
        let mut rows = std::collections::BTreeMap::new();
        for (mut snapshot, count) in [(own, 1), (other, -1)] {
            rows::read(&mut snapshot, codec::decode::<D::Row>, |all| {
                for row in all {
                    rows.entry(codec::replica_digest(&row).map_err(io::Error::other)?)
                        .or_insert((0, row))
                        .0 += count;
                }
                Ok(())
            })?;
        }
        let unmatched = rows.into_values().find(|(count, _)| *count != 0);
        Ok(unmatched
            .map(|(_, row)| format!("the row {:.500}", serde_json::to_string(&row).unwrap_or_default())))
    }

    fn replay(state: &RwLock<Self>, recording: &Recording) -> DatabaseResult<Vec<u8>> {
        let directory = tempfile::tempdir()?;
        let (database, is_empty) = state.read().database.open_in(directory.path())?;
        if !is_empty {
            return Err("no result, because `open` ignores its directory".into());
        }
        let import = |mut snapshot: &[u8]| {
            let mut transaction = database.begin()?;
            rows::import::<D>(&mut transaction, &mut snapshot, codec::decode)?;
            database.commit(transaction, &[])
        };
        import(&recording.before)?;
        let mut transaction = database.begin()?;
        apply_all(recording, |command, context| D::apply(&mut transaction, command, context))?;
        database.commit(transaction, &[])?;
        let after = rows::to_vec::<D>(&database.view()?)?;
        // Going back shows whether an import deletes the old rows, and going forward whether it keeps all new ones.
        for snapshot in [&recording.before, &after] {
            import(snapshot)?;
            if let Some(row) = Self::compare(snapshot, &rows::to_vec::<D>(&database.view()?)?)? {
                return Err(format!("another state after `import` than was exported, in {row}").into());
            }
        }
        Ok(after)
    }
}
