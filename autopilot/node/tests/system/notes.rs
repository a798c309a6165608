//! The example that keeps its state in redb.

#[path = "../../examples/notes.rs"]
#[allow(dead_code, reason = "the example's `main` is unused here")]
pub(crate) mod example;
#[path = "../../../../raft/examples/durable/store.rs"]
mod raw;

use autopilot_node::{Builder, Context, Durable, FailureKind, Node, OnDisk};
use example::{Command, Notes};

use crate::{assert_error, http, start, start_with_elections, with_local_ports};

fn notes() -> Builder<OnDisk<Notes>> {
    Node::durable_builder("notes", Notes::open)
}

#[tokio::test(flavor = "multi_thread")]
async fn database_ahead_of_log_is_repaired_only_on_a_member() {
    let mut cluster = start(3, || notes().repair_at_start(true)).await;
    let append = |text: &str| Command::Append { key: "k".to_owned(), text: text.to_owned() };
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
    let started = with_local_ports(notes(), &old.data_dir(0)).repair_at_start(true).start().await;
    assert_error(started, "byte-level");
    old.restart(0).await;
    assert_eq!(old.node(0).propose("key=er").await.unwrap(), "5");
    old.shutdown().await;

    let new = start(1, notes).await;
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
            let append = Command::Append { key: "k".to_owned(), text: "a note".to_owned() };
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
