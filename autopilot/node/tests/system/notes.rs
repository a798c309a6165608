//! The example that keeps its state in redb, and its upgrade to a second format.

#[path = "../../../../raft/examples/durable/store.rs"]
mod raw;
#[path = "../../examples/notes.rs"]
#[allow(dead_code, reason = "the example's `main` is unused here")]
pub(crate) mod v1;

use std::sync::Arc;
use std::time::Duration;

use autopilot_node::{
    Builder, CommandOutcome, Context, DatabaseResult, Durable, FailureKind, Node, OnDisk, TypedState,
};
use parking_lot::Mutex;
use redb::{ReadTransaction, WriteTransaction};
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;
use v1::Notes;

use crate::{assert_conflict, assert_error, http, start, start_with_elections, wait_until, with_local_ports};

/// Format 2 stores text in upper case, and adds a command.
struct NotesV2(Notes);

#[derive(Serialize, Deserialize)]
enum Command {
    Append { key: String, text: String },
    Stamp,
}

impl Durable for NotesV2 {
    type Command = Command;
    type Response = usize;
    type Row = (String, String);
    type Transaction = WriteTransaction;
    type View = ReadTransaction;

    fn apply(
        transaction: &mut WriteTransaction,
        command: Command,
        context: &Context,
    ) -> DatabaseResult<usize> {
        let (key, text) = match command {
            Command::Append { key, text } if context.format >= 2 => (key, text.to_uppercase()),
            Command::Append { key, text } => (key, text),
            Command::Stamp => ("stamps".to_owned(), format!("{context:?}")),
        };
        Notes::apply(transaction, v1::Command::Append { key, text }, context)
    }

    fn required_format(command: &Command) -> u32 {
        if matches!(command, Command::Stamp) { 2 } else { 0 }
    }

    fn begin(&self) -> DatabaseResult<WriteTransaction> {
        self.0.begin()
    }

    fn commit(
        &self,
        transaction: WriteTransaction,
        records: &[(&[u8], Option<&[u8]>)],
    ) -> DatabaseResult<()> {
        self.0.commit(transaction, records)
    }

    fn sync(&self) -> DatabaseResult<()> {
        self.0.sync()
    }

    fn view(&self) -> DatabaseResult<ReadTransaction> {
        self.0.view()
    }

    fn checkpoint(view: &ReadTransaction) -> DatabaseResult<Vec<(Vec<u8>, Vec<u8>)>> {
        Notes::checkpoint(view)
    }

    fn export(
        view: &ReadTransaction,
        emit: impl FnMut(Self::Row) -> DatabaseResult<()>,
    ) -> DatabaseResult<()> {
        Notes::export(view, emit)
    }

    fn import(
        transaction: &mut WriteTransaction,
        rows: impl Iterator<Item = Self::Row>,
    ) -> DatabaseResult<()> {
        Notes::import(transaction, rows)
    }
}

fn first() -> Builder<OnDisk<Notes>> {
    Node::durable_builder("notes", Notes::open)
}

fn second() -> Builder<OnDisk<NotesV2>> {
    Node::durable_builder("notes", |path| Notes::open(path).map(NotesV2)).version("2.0.0").format(2)
}

/// Appends unique words to one note, and remembers the outcome of each.
#[derive(Clone, Default)]
struct Writers {
    outcomes: Arc<Mutex<Vec<CommandOutcome>>>,
    stop: CancellationToken,
}

impl Writers {
    fn write_through<S>(&self, node: &Node<S>, append: fn(String, String) -> S::Command)
    where
        S: TypedState<Command: Send + Sync, Response: Send>,
    {
        let (Self { outcomes, stop }, node) = (self.clone(), node.clone());
        tokio::spawn(stop.run_until_cancelled_owned(async move {
            while tokio::time::timeout(Duration::from_millis(100), node.stopping()).await.is_err() {
                let number = {
                    let mut outcomes = outcomes.lock();
                    outcomes.push(CommandOutcome::Unknown);
                    outcomes.len() - 1
                };
                let result = node.propose(&append("log".to_owned(), format!("w{number};"))).await;
                outcomes.lock()[number] =
                    result.map_or_else(|error| error.outcome(), |_| CommandOutcome::Applied);
            }
        }));
    }

    async fn wait_for_progress(&self) {
        let start = self.outcomes.lock().len();
        wait_until("a write", async || self.outcomes.lock()[start..].contains(&CommandOutcome::Applied))
            .await;
    }

    fn assert_matches(&self, note: &str) {
        for (number, outcome) in self.outcomes.lock().iter().enumerate() {
            let allowed = match outcome {
                CommandOutcome::Applied => 1..=1,
                CommandOutcome::NotApplied => 0..=0,
                _ => 0..=1,
            };
            assert!(
                allowed.contains(&note.matches(&format!("w{number};")).count()),
                "{number} is {outcome:?}: {note}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn upgrade_under_writes_survives_crash_and_deleted_database() {
    let (mut cluster, writers) = (start_with_elections(3, first).await, Writers::default());
    cluster
        .running()
        .for_each(|node| writers.write_through(node, |key, text| v1::Command::Append { key, text }));
    for index in 0..3 {
        writers.wait_for_progress().await;
        // n0 continues from its database, n1 from its log, and n2 from a snapshot.
        if index == 2 {
            cluster.node(index).raft().snapshot().await.unwrap();
            assert_conflict(&cluster.node_as::<OnDisk<NotesV2>>(0).propose(&Command::Stamp).await);
        }
        cluster.crash(index).await;
        if index > 0 {
            std::fs::remove_file(cluster.data_dir(index).join("notes.redb")).unwrap();
        }
        cluster.upgrade(index, second).await;
        cluster.ready().await;
        writers.write_through::<OnDisk<NotesV2>>(cluster.node_as(index), |key, text| Command::Append {
            key,
            text,
        });
    }
    wait_until("format 2", async || cluster.node_as::<OnDisk<NotesV2>>(0).format() == 2).await;
    writers.wait_for_progress().await;
    // The format in force now comes from the checkpoint.
    cluster.crash(0).await;
    let rollback = with_local_ports(first(), &cluster.data_dir(0)).start().await;
    assert_error(rollback, "the cluster uses format 2");
    cluster.restart(0).await;
    cluster.ready().await;
    writers.wait_for_progress().await;
    writers.stop.cancel();

    let node = cluster.node_as::<OnDisk<NotesV2>>(0);
    node.propose(&Command::Stamp).await.unwrap();
    let note = node.read(|view| Notes::get(view, "log")).await.unwrap().unwrap().unwrap();
    assert!(note.rfind('w').unwrap() < note.find('W').unwrap(), "{note}");
    writers.assert_matches(&note.to_lowercase());
    cluster.assert_replicas_agree().await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn database_ahead_of_log_is_repaired_only_on_a_member() {
    let mut cluster = start(3, || first().repair_at_start(true)).await;
    let append = |text: &str| v1::Command::Append { key: "k".to_owned(), text: text.to_owned() };
    let read = |view: &_| Notes::get(view, "k").unwrap();
    cluster.node(0).propose(&append("a")).await.unwrap();
    cluster.ready().await;
    cluster.stop(2).await;
    let (log, older) = (cluster.data_dir(2).join("log"), tempfile::tempdir().unwrap());
    for file in std::fs::read_dir(&log).unwrap().map(Result::unwrap) {
        std::fs::copy(file.path(), older.path().join(file.file_name())).unwrap();
    }
    cluster.restart(2).await;
    cluster.ready().await;
    cluster.node(0).propose(&append("b")).await.unwrap();
    assert_eq!(cluster.node(2).read(read).await.unwrap().unwrap(), "ab");
    cluster.stop(2).await;

    let empty = tempfile::tempdir().unwrap();
    let database = cluster.data_dir(2);
    let stranger = Node::durable_builder("notes", move |_| Notes::open(&database));
    let stranger = with_local_ports(stranger, empty.path()).repair_at_start(true).start().await;
    assert_error(stranger, "use the data directory that belongs to it");

    std::fs::remove_dir_all(&log).unwrap();
    std::fs::rename(older.keep(), log).unwrap();
    cluster.restart(2).await;
    cluster.ready().await;
    assert_eq!(cluster.node(2).read(read).await.unwrap().unwrap(), "ab");
    cluster.assert_replicas_agree().await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn data_of_byte_level_version_is_refused_and_kept() {
    let mut old = start_with_elections(1, || {
        Node::raw_builder("notes", |path| Ok((raw::Store::open(&path.join("notes.redb")).unwrap(), ())))
    })
    .await;
    assert_eq!(old.node(0).propose("key=old").await.unwrap(), "3");
    let (status, archive) = http(old.node(0), "GET /v1/snapshot", b"").await;
    assert_eq!(status, 200);
    old.stop(0).await;
    let started = with_local_ports(first(), &old.data_dir(0)).repair_at_start(true).start().await;
    assert_error(started, "byte-level");
    old.restart(0).await;
    assert_eq!(old.node(0).propose("key=er").await.unwrap(), "5");
    old.shutdown().await;

    let new = start(1, first).await;
    let (status, body) = http(new.node(0), "PUT /v1/snapshot", &archive).await;
    assert!(status == 400 && crate::text(&body).contains("byte-level"), "{status} {}", crate::text(&body));
    new.shutdown().await;
}

#[test]
fn panic_on_a_damaged_page_counts_as_damage() {
    const PAGE_BYTES: usize = 4096;
    // These are in the pages that `open`, `checkpoint` and `apply` read, in that order.
    for marker in ["raft-records", "a record", "a note"] {
        let directory = tempfile::tempdir().unwrap();
        let open_and_write = || {
            let notes = Notes::open(directory.path())?;
            Notes::checkpoint(&notes.view()?)?;
            let mut transaction = notes.begin()?;
            let append = v1::Command::Append { key: "k".to_owned(), text: "a note".to_owned() };
            Notes::apply(&mut transaction, append, &Context::default())?;
            notes.commit(transaction, &[(b"k", Some(b"a record"))])?;
            notes.sync()
        };
        open_and_write().unwrap();

        let path = directory.path().join("notes.redb");
        let mut file = std::fs::read(&path).unwrap();
        for page in file.chunks_mut(PAGE_BYTES).filter(|page| crate::text(page).contains(marker)) {
            // The first byte is the type of the page.
            page[0] = 0xff;
        }
        std::fs::write(path, file).unwrap();
        let error = open_and_write().unwrap_err();
        assert!(error.to_string().contains("redb panicked"), "{marker}: {error}");
        assert_eq!(Notes::failure_kind(&*error), FailureKind::Damaged, "{marker}");
    }
}

#[test]
fn damage_is_recognized_in_each_error_type_of_redb() {
    let damage = || redb::StorageError::Corrupted(String::new());
    let errors: [Box<dyn std::error::Error>; 5] = [
        damage().into(),
        redb::DatabaseError::Storage(damage()).into(),
        redb::TransactionError::Storage(damage()).into(),
        redb::TableError::Storage(damage()).into(),
        redb::CommitError::Storage(damage()).into(),
    ];
    assert_eq!(errors.map(|error| Notes::failure_kind(&*error)), [FailureKind::Damaged; 5]);
    assert_eq!(Notes::failure_kind(&redb::DatabaseError::DatabaseAlreadyOpen), FailureKind::Busy);
}
