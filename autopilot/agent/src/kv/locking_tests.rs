//! Tests of Consul's sessions and locks in the key-value state machine.

use std::time::Duration;

use super::super::session::{SESSIONS_MAX, Session};
use super::super::session_command::TxnOp;
use super::super::{Operation, TransactionOutcome, backup, snapshot};
use super::*;

const TERM: u64 = 7;

/// A state, and the index of the last command applied to it.
#[derive(Default)]
struct Fixture {
    state: State,
    index: u64,
}

fn lock_request(is_acquire: bool, session: &str, key: &str) -> LockRequest {
    LockRequest {
        is_acquire,
        session: session.to_owned(),
        key: key.to_owned(),
        value: "v".into(),
        flags: u64::MAX,
    }
}

impl Fixture {
    fn apply(&mut self, command: &SessionCommand) -> Bytes {
        self.index += 1;
        let decoded = SessionCommand::decode(&command.encode())
            .and_then(|it| it.with_extensions(&command.extensions()))
            .expect("decodes");
        assert_eq!(decoded, *command);
        self.state.apply_session(EntryId::new(TERM, self.index), decoded, 0, &mut { usize::MAX })
    }

    fn succeeds(&mut self, command: &SessionCommand) -> bool {
        Outcome::decode(&self.apply(command)) == Outcome::Applied
    }

    /// Creates a session with a lock delay of `delay` seconds.
    fn create(&mut self, id: &str, delete_keys: bool, delay: u64) -> bool {
        let session = Session { delete_keys, lock_delay: Duration::from_secs(delay), ..Session::default() };
        self.succeeds(&SessionCommand::Create { id: id.to_owned(), session })
    }

    fn lock(&mut self, is_acquire: bool, session: &str, key: &str) -> bool {
        self.succeeds(&SessionCommand::LockRequest(lock_request(is_acquire, session, key)))
    }

    fn destroy(&mut self, id: &str) {
        assert!(self.succeeds(&SessionCommand::Destroy { id: id.to_owned() }));
    }

    /// The holding session, lock index and modify index of a key.
    fn lock_state(&self, key: &str) -> Option<(String, u64, u64)> {
        let lock = self.state.sessions.lock(key);
        self.state.entries.get(key).map(|entry| (lock.session, lock.index, entry.modify_index))
    }
}

#[test]
fn lock_is_exclusive_and_counts_acquisitions() {
    let mut fixture = Fixture::default();
    assert!(fixture.create("a", false, 0) && fixture.create("b", false, 0));
    assert!(
        fixture.lock(true, "a", "k")
            && fixture.lock(true, "a", "k")
            && !fixture.lock(true, "b", "k")
            && !fixture.lock(false, "b", "k")
    );
    assert_eq!(fixture.lock_state("k"), Some(("a".to_owned(), 1, 3)));
    assert!(fixture.lock(false, "a", "k") && !fixture.lock(false, "", "k"));
    assert_eq!(fixture.lock_state("k"), Some((String::new(), 1, 7)));
    assert!(fixture.lock(true, "b", "k"));
    fixture.destroy("a");
    fixture.state.put(11, "k", "plain".into(), 0, None);
    assert_eq!(fixture.lock_state("k"), Some(("b".to_owned(), 2, 11)));
    assert_eq!(
        fixture.apply(&SessionCommand::LockRequest(lock_request(true, "a", "other"))),
        INVALID_SESSION
    );
}

#[test]
fn deleting_a_key_detaches_its_session() {
    for by_prefix in [false, true] {
        let mut fixture = Fixture::default();
        assert!(
            fixture.create("a", true, 15) && fixture.create("b", true, 0) && fixture.lock(true, "a", "k/1")
        );
        if by_prefix {
            fixture.state.delete_prefix(3, "k/")
        } else {
            fixture.state.delete(3, "k/1", None)
        };
        assert!(fixture.lock(true, "b", "k/1"));
        fixture.destroy("a");
        assert_eq!(fixture.lock_state("k/1"), Some(("b".to_owned(), 1, 4)));
        fixture.destroy("b");
        assert_eq!((fixture.lock_state("k/1"), fixture.state.deletions.key_index("k/1")), (None, 6));
    }
}

#[test]
fn expire_from_another_term_is_ignored() {
    // Expires these sessions, and ends the lock delay of "k" if it began at `start_index`.
    let expire = |term, sessions: &[&str], start_index: Option<u64>| SessionCommand::Expire {
        term,
        sessions: sessions.iter().map(|id| (*id).to_owned()).collect(),
        delays: start_index.map(|start_index| ("k".to_owned(), start_index)).into_iter().collect(),
    };
    let mut fixture = Fixture::default();
    assert!(fixture.create("a", false, 15) && fixture.create("b", false, 0) && fixture.lock(true, "a", "k"));
    assert!(!fixture.succeeds(&expire(TERM - 2, &["a"], None)) && fixture.state.sessions.exists("a"));
    assert!(fixture.succeeds(&expire(TERM, &["a"], None)));
    assert_eq!((fixture.lock_state("k"), fixture.state.kv_index), (Some((String::new(), 1, 5)), 5));
    for stale in [expire(TERM - 2, &[], Some(5)), expire(TERM, &[], Some(4))] {
        fixture.apply(&stale);
        assert!(!fixture.lock(true, "b", "k"));
    }
    assert!(fixture.succeeds(&expire(TERM, &[], Some(5))) && fixture.lock(true, "b", "k"));
}

#[test]
fn failed_transaction_leaves_no_lock() {
    let mut fixture = Fixture::default();
    assert!(fixture.create("a", false, 0));
    let check = |session: &str| TxnOp::CheckSession { key: "k".to_owned(), session: session.to_owned() };
    let get = TxnOp::Kv(Operation::Get { key: "k".to_owned(), required: true });
    let run = |fixture: &mut Fixture, last: TxnOp| {
        let ops = vec![TxnOp::LockRequest(lock_request(true, "a", "k")), get.clone(), last];
        OutcomeWithLocks::decode(&fixture.apply(&SessionCommand::Transaction(ops))).expect("decodes")
    };
    let before = fixture.state.clone();
    let outcome = run(&mut fixture, check("b")).0;
    assert!(matches!(outcome, TransactionOutcome::RolledBack(failures) if failures[0].operation == 2));
    assert_eq!(fixture.state, before);
    assert_eq!(run(&mut fixture, check("a")).1, vec![Lock { index: 1, session: "a".to_owned() }; 3]);
}

#[test]
fn snapshots_and_backups_keep_sessions_locks_and_delays() {
    let mut fixture = Fixture::default();
    assert!(
        fixture.create("a", false, 15)
            && fixture.create("b", true, 0)
            && fixture.lock(true, "a", "k")
            && fixture.lock(true, "b", "l")
    );
    fixture.destroy("a");
    let (mut written, mut staged) = (Vec::new(), Vec::new());
    snapshot::write(fixture.state.clone(), &mut written).expect("write succeeds");
    let backup = backup::stage(&mut written.as_slice(), &mut staged).expect("accepted");
    staged.extend(backup.frame(&fixture.state.control).expect("framed").1);
    for bytes in [written, staged] {
        let restored = snapshot::read(&mut bytes.as_slice()).expect("read");
        assert_eq!(
            (restored.sessions, restored.entries),
            (fixture.state.sessions.clone(), fixture.state.entries.clone())
        );
    }
}

#[test]
fn session_count_is_limited() {
    let mut fixture = Fixture::default();
    assert!((0..SESSIONS_MAX).all(|id| fixture.state.sessions.create(
        1,
        &id.to_string(),
        &Session::default()
    )));
    assert!(!fixture.create("more", false, 0));
    fixture.destroy("0");
    assert!(fixture.create("more", false, 0));
}
