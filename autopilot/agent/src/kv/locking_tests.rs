//! Tests of sessions and locks in the state machine.

use std::time::Duration;

use super::super::session::{SESSIONS_MAX, Session};
use super::super::session_command::Step;
use super::super::{Operation, TransactionOutcome, backup, snapshot};
use super::*;

const TERM: u64 = 7;

#[derive(Default)]
struct Log {
    state: State,
    index: u64,
}

fn lock_request(acquires: bool, session: &str, key: &str) -> LockRequest {
    LockRequest {
        acquires,
        session: session.to_owned(),
        key: key.to_owned(),
        value: "v".into(),
        flags: u64::MAX,
    }
}

impl Log {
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

    fn create(&mut self, id: &str, deletes: bool, delay: u64) -> bool {
        let session = Session { deletes, lock_delay: Duration::from_secs(delay), ..Session::default() };
        self.succeeds(&SessionCommand::Create { id: id.to_owned(), session })
    }

    fn lock(&mut self, acquires: bool, session: &str, key: &str) -> bool {
        self.succeeds(&SessionCommand::LockRequest(lock_request(acquires, session, key)))
    }

    fn destroy(&mut self, id: &str) {
        assert!(self.succeeds(&SessionCommand::Destroy { id: id.to_owned() }));
    }

    /// The holder, lock index and modify index of a key.
    fn lock_state(&self, key: &str) -> Option<(String, u64, u64)> {
        let lock = self.state.sessions.lock(key);
        self.state.entries.get(key).map(|entry| (lock.session, lock.index, entry.modify_index))
    }
}

#[test]
fn lock_is_exclusive_and_counts_acquisitions() {
    let mut log = Log::default();
    assert!(log.create("a", false, 0) && log.create("b", false, 0));
    assert!(
        log.lock(true, "a", "k")
            && log.lock(true, "a", "k")
            && !log.lock(true, "b", "k")
            && !log.lock(false, "b", "k")
    );
    assert_eq!(log.lock_state("k"), Some(("a".to_owned(), 1, 3)));
    assert!(log.lock(false, "a", "k") && !log.lock(false, "", "k"));
    assert_eq!(log.lock_state("k"), Some((String::new(), 1, 7)));
    assert!(log.lock(true, "b", "k"));
    log.destroy("a");
    log.state.put(11, "k", "plain".into(), 0, None);
    assert_eq!(log.lock_state("k"), Some(("b".to_owned(), 2, 11)));
    assert_eq!(log.apply(&SessionCommand::LockRequest(lock_request(true, "a", "other"))), INVALID_SESSION);
}

#[test]
fn deleting_a_key_detaches_its_session() {
    for by_prefix in [false, true] {
        let mut log = Log::default();
        assert!(log.create("a", true, 15) && log.create("b", true, 0) && log.lock(true, "a", "k/1"));
        if by_prefix {
            log.state.delete_prefix(3, "k/")
        } else {
            log.state.delete(3, "k/1", None)
        };
        assert!(log.lock(true, "b", "k/1"));
        log.destroy("a");
        assert_eq!(log.lock_state("k/1"), Some(("b".to_owned(), 1, 4)));
        log.destroy("b");
        assert_eq!((log.lock_state("k/1"), log.state.deletions.key_index("k/1")), (None, 6));
    }
}

#[test]
fn expire_from_another_term_is_ignored() {
    let expire = |term, sessions: &[&str], start_index: Option<u64>| SessionCommand::Expire {
        term,
        sessions: sessions.iter().map(|id| (*id).to_owned()).collect(),
        delays: start_index.map(|start_index| ("k".to_owned(), start_index)).into_iter().collect(),
    };
    let mut log = Log::default();
    assert!(log.create("a", false, 15) && log.create("b", false, 0) && log.lock(true, "a", "k"));
    assert!(!log.succeeds(&expire(TERM - 2, &["a"], None)) && log.state.sessions.exists("a"));
    assert!(log.succeeds(&expire(TERM, &["a"], None)));
    assert_eq!((log.lock_state("k"), log.state.kv_index), (Some((String::new(), 1, 5)), 5));
    for stale in [expire(TERM - 2, &[], Some(5)), expire(TERM, &[], Some(4))] {
        log.apply(&stale);
        assert!(!log.lock(true, "b", "k"));
    }
    assert!(log.succeeds(&expire(TERM, &[], Some(5))) && log.lock(true, "b", "k"));
}

#[test]
fn failed_transaction_leaves_no_lock() {
    let mut log = Log::default();
    assert!(log.create("a", false, 0));
    let check = |session: &str| Step::CheckSession { key: "k".to_owned(), session: session.to_owned() };
    let get = Step::Plain(Operation::Get { key: "k".to_owned(), required: true });
    let run = |log: &mut Log, last: Step| {
        let steps = vec![Step::LockRequest(lock_request(true, "a", "k")), get.clone(), last];
        OutcomeWithLocks::decode(&log.apply(&SessionCommand::Transaction(steps))).expect("decodes")
    };
    let before = log.state.clone();
    assert!(
        matches!(run(&mut log, check("b")).0, TransactionOutcome::RolledBack(failures) if failures[0].operation == 2)
    );
    assert_eq!(log.state, before);
    assert_eq!(run(&mut log, check("a")).1, vec![Lock { index: 1, session: "a".to_owned() }; 3]);
}

#[test]
fn snapshots_and_backups_keep_sessions_locks_and_delays() {
    let mut log = Log::default();
    assert!(
        log.create("a", false, 15)
            && log.create("b", true, 0)
            && log.lock(true, "a", "k")
            && log.lock(true, "b", "l")
    );
    log.destroy("a");
    let (mut written, mut staged) = (Vec::new(), Vec::new());
    snapshot::write(log.state.clone(), &mut written).expect("write succeeds");
    let backup = backup::stage(&mut written.as_slice(), &mut staged).expect("accepted");
    staged.extend(backup.frame(&log.state.control).expect("framed").1);
    for bytes in [written, staged] {
        let restored = snapshot::read(&mut bytes.as_slice()).expect("read");
        assert_eq!(
            (restored.sessions, restored.entries),
            (log.state.sessions.clone(), log.state.entries.clone())
        );
    }
}

#[test]
fn session_count_is_limited() {
    let mut log = Log::default();
    assert!((0..SESSIONS_MAX).all(|id| log.state.sessions.create(1, &id.to_string(), &Session::default())));
    assert!(!log.create("more", false, 0));
    log.destroy("0");
    assert!(log.create("more", false, 0));
}
