//! The state machine: a file with one line for each write, and an index in memory.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::{collections::BTreeMap, path::PathBuf, sync::Arc};

use parking_lot::Mutex;
use raft::{Bytes, SnapshotWriter, StateMachine, core::Entry};
use tokio::runtime::Handle;

#[derive(Clone)]
pub(crate) struct Store {
    path: PathBuf,
    /// Each value, with the number of writes to its key.
    values: Arc<Mutex<BTreeMap<String, (u64, String)>>>,
    runtime: Handle,
}

impl Store {
    /// The file starts empty, because Raft restores the last snapshot and applies the rest of its log.
    pub(crate) fn create(path: PathBuf) -> io::Result<Self> {
        File::create(&path)?;
        Ok(Self { path, values: Arc::default(), runtime: Handle::current() })
    }

    pub(crate) fn get(&self, key: &str) -> Option<(u64, String)> {
        self.values.lock().get(key).cloned()
    }

    fn index(&self, line: &[u8]) -> io::Result<Bytes> {
        let (key, value) = serde_json::from_slice(line)?;
        let mut values = self.values.lock();
        let entry = values.entry(key).or_default();
        *entry = (entry.0 + 1, value);
        Ok(entry.0.to_string().into())
    }

    /// Stands for your asynchronous storage.
    async fn append(&self, commands: &[Entry]) -> io::Result<()> {
        let lines: Vec<u8> = commands.iter().flat_map(|it| [&it.data[..], b"\n"].concat()).collect();
        let path = self.path.clone();
        tokio::task::spawn_blocking(move || File::options().append(true).open(path)?.write_all(&lines))
            .await?
    }
}

impl StateMachine for Store {
    fn apply(&mut self, commands: &[Entry]) -> Vec<Bytes> {
        self.try_apply(commands).expect("the file is writable")
    }

    fn try_apply(&mut self, commands: &[Entry]) -> io::Result<Vec<Bytes>> {
        self.runtime.block_on(self.append(commands))?;
        commands.iter().map(|command| self.index(&command.data)).collect()
    }

    fn snapshot(&self) -> SnapshotWriter {
        let file = File::open(&self.path).and_then(|file| Ok((file.metadata()?.len(), file)));
        Box::new(move |out| file.and_then(|(length, file)| io::copy(&mut file.take(length), out)).map(drop))
    }

    fn restore(&mut self, state: &mut dyn Read) -> io::Result<()> {
        let new = self.path.with_extension("new");
        io::copy(state, &mut File::create(&new)?)?;
        fs::rename(new, &self.path)?;
        let restored = Self { values: Arc::default(), ..self.clone() };
        for line in BufReader::new(File::open(&self.path)?).lines() {
            restored.index(line?.as_bytes())?;
        }
        *self.values.lock() = std::mem::take(&mut restored.values.lock());
        Ok(())
    }
}
