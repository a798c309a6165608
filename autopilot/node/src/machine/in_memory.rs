//! Keeps a [`Replicated`] state in memory. A snapshot is the value, "APt1" and the [`Header`].

use std::io::{self, Read, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::{RwLock, RwLockWriteGuard};
use raft::{Digester, SnapshotWriter};

use super::on_disk::rows;
use super::progress::Progress;
use super::replicated::{Context, Replicated};
use super::store::{Access, Header, Store, TypedState};
use crate::machine::codec::{
    self, Captured, Encoded, Encoder, PortableHasher, SequenceOrder, UnverifiedEncoding,
};

const TRAILER: &[u8] = b"APt1";

impl<S: Replicated> TypedState for S {
    type Command = S::Command;
    type Response = S::Response;
    type View = S;
}

impl<S: Replicated> Access<S::Command, S> for S {
    fn format_of(command: &S::Command) -> u32 {
        S::required_format(command)
    }

    fn with_view<T>(&self, query: impl FnOnce(&S) -> T) -> io::Result<T> {
        Ok(query(self))
    }
}

pub(crate) struct MemoryStore<S> {
    state: Arc<RwLock<S>>,
    encoder: Arc<Encoder<S>>,
    hasher: Arc<PortableHasher>,
    progress: Arc<Progress>,
    data_dir: PathBuf,
}

impl<S: Replicated> MemoryStore<S> {
    pub(crate) fn new(state: Arc<RwLock<S>>, progress: Arc<Progress>, data_dir: &Path) -> Self {
        state.write().after_load();
        progress.restart_recording(|| codec::encode(&*state.read()));
        Self {
            state,
            encoder: Arc::default(),
            hasher: Arc::default(),
            progress,
            data_dir: data_dir.to_owned(),
        }
    }

    fn decode(&self, bytes: &Encoded<'_>) -> io::Result<S> {
        let decoded = decode_state(bytes);
        bytes.check_reads()?;
        let mut state: S = decoded.map_err(|error| self.progress.cannot_decode(&error))?;
        state.after_load();
        Ok(state)
    }

    /// Returns the old state, so that it is freed outside the lock.
    fn replace(&self, new: S) -> S {
        let mut state = self.state.write();
        self.progress.restart_recording(|| codec::encode(&new));
        std::mem::replace(&mut state, new)
    }

    /// Returns the result of `scan` for the current state. With a view, it is computed only when it is asked for.
    fn capture<T: Send + 'static>(
        &self,
        scan: impl FnOnce(&S) -> T + Send + 'static,
    ) -> Box<dyn FnOnce() -> T + Send> {
        let state = self.state.read();
        if let Some(view) = state.read_view() {
            return Box::new(move || scan(&view));
        }
        let result = scan(&state);
        Box::new(|| result)
    }
}

pub(crate) fn decode_state<S: Replicated>(bytes: &Encoded<'_>) -> io::Result<S> {
    if bytes.len() == 0 || bytes.get(0..rows::MAGIC.len()).is_some_and(|start| *start == *rows::MAGIC) {
        return Err(io::Error::other(
            "the data is that of a `Durable` state, which one in memory cannot read",
        ));
    }
    codec::decode_encoded(bytes)
}

impl<S: Replicated> Store for MemoryStore<S> {
    type Command = S::Command;
    type Response = S::Response;
    type Target = S;

    fn initial_state(&self) -> io::Result<Vec<u8>> {
        self.encoder.encode(&self.state.read())
    }

    fn initialize(&mut self, initial: Option<&[u8]>) -> io::Result<()> {
        let Some(initial) = initial.map(|bytes| self.decode(&bytes.into())).transpose()? else {
            return Ok(());
        };
        // If the states are equal, keep the current one, so that its non-serialized fields are preserved.
        let difference = codec::difference(&*self.state.read(), &initial, SequenceOrder::Significant);
        if !matches!(difference, Ok(None)) {
            self.replace(initial);
        }
        Ok(())
    }

    fn write<T>(&mut self, batch: impl FnOnce(&mut S) -> io::Result<T>) -> io::Result<T> {
        let mut state = self.state.write();
        let result =
            batch(&mut state).inspect(|_| self.progress.end_full_recording(|| codec::encode(&*state)));
        // Otherwise the next batch could take the lock before a waiting read, for as long as there is a backlog.
        RwLockWriteGuard::unlock_fair(state);
        result
    }

    fn apply(state: &mut S, command: S::Command, context: &Context) -> io::Result<S::Response> {
        Ok(state.apply_with(command, context))
    }

    fn required_format(command: &S::Command) -> u32 {
        S::required_format(command)
    }

    fn export(&self, header: Header) -> SnapshotWriter {
        let empty = Encoded::in_directory(&self.data_dir);
        let encoded = self.capture(|state| UnverifiedEncoding::new(state, empty));
        let (state, encoder) = (Arc::clone(&self.state), Arc::clone(&self.encoder));
        Box::new(move |out| {
            let mut out = io::BufWriter::with_capacity(1 << 16, out);
            // If the round trip fails, build the error from the current state, which most likely fails the same way.
            encoder.verify(&encoded()?, &mut out, || codec::round_trip_error(&*state.read()))?;
            out.write_all(&[TRAILER, &header.encode()].concat())?;
            out.flush()
        })
    }

    fn import(&mut self, snapshot: &mut dyn Read) -> io::Result<Header> {
        let bytes = Encoded::in_directory(&self.data_dir).with_content(snapshot)?;
        let trailer =
            codec::value_len(&bytes).and_then(|end| bytes.get(end..bytes.len())).unwrap_or_default();
        self.replace(self.decode(&bytes)?);
        let header = trailer.strip_prefix(TRAILER).and_then(Header::decode);
        Ok(header.unwrap_or(Header::INITIALIZED))
    }

    fn check(snapshot: &mut dyn Read, data_dir: &Path) -> io::Result<()> {
        decode_state::<S>(&Encoded::in_directory(data_dir).with_content(snapshot)?).map(drop)
    }

    fn digest(&self) -> Digester {
        self.capture(|state| {
            state.digest().map_or_else(|| codec::replica_digest(state).map_err(io::Error::other), Ok)
        })
    }

    fn portable_digest(&self) -> Option<Digester> {
        let (empty, hasher) = (Encoded::in_directory(&self.data_dir), Arc::clone(&self.hasher));
        let captured = self.capture(|state| Captured::new(state, empty));
        Some(Box::new(move || hasher.state::<S>(&captured()?)))
    }
}

#[cfg(test)]
mod tests {
    use std::thread;
    use std::time::Duration;

    use super::*;
    use crate::tests::Counter;

    /// Begins a read during a batch that takes `duration`, and returns whether it precedes the next batch.
    fn is_read_served_after_one_batch(duration: Duration) -> bool {
        let state = Arc::new(RwLock::new(Counter::default()));
        let mut store = MemoryStore::new(Arc::clone(&state), Arc::default(), Path::new("unused"));
        let slow_batch = |_: &mut Counter| {
            let reader = thread::spawn(move || state.read().0);
            thread::sleep(duration);
            Ok(reader)
        };
        let reader = store.write(slow_batch).unwrap();
        store.write(|counter| Ok(counter.apply(1))).unwrap();
        reader.join().unwrap() == 0
    }

    #[test]
    fn reads_are_served_between_the_batches_of_a_backlog() {
        // A busy machine needs longer batches, until the read waits for the lock. One read can also win it by chance.
        let mut durations = (0..12).map(|power| Duration::from_millis(1 << power));
        let is_fair = durations.any(|duration| (0..20).all(|_| is_read_served_after_one_batch(duration)));
        assert!(is_fair, "the next batch overtakes a waiting read");
    }
}
