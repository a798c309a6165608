//! Tests of client sessions.

use proptest::prelude::*;
use raft_types::EntryId;

use super::*;
use crate::core::EntryKind;

/// Stores every command and responds with the number of earlier ones.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Journal(Vec<Bytes>);

impl StateMachine for Journal {
    fn apply(&mut self, commands: &[Entry]) -> Vec<Bytes> {
        let number = |entry: &Entry| {
            assert!(entry.extensions.is_empty(), "the session header should be stripped");
            self.0.push(entry.data.clone());
            Bytes::from((self.0.len() - 1).to_string())
        };
        commands.iter().map(number).collect()
    }

    fn snapshot(&self) -> SnapshotWriter {
        let all = self.0.clone();
        Box::new(move |out: &mut dyn Write| {
            all.iter().try_for_each(|line| out.write_all(line).and_then(|()| out.write_all(b"\n")))
        })
    }

    fn restore(&mut self, state: &mut dyn Read) -> io::Result<()> {
        self.0 = io::read_to_string(state)?.lines().map(|line| Bytes::from(line.to_owned())).collect();
        Ok(())
    }
}

fn entry(index: u64, header: Header, data: &str) -> Entry {
    let entry = Entry::new(EntryId::new(1, index), EntryKind::Command, Bytes::from(data.to_owned()));
    Entry { extensions: header.encode(), ..entry }
}

const NONCE: u64 = 7;
const OPEN: Header = Header::Open { nonce: NONCE };

fn request(index: u64, session: u64, number: u64) -> Entry {
    entry(index, Header::Request { session, nonce: NONCE, number }, &format!("{session}.{number}"))
}

fn apply(machine: &mut SessionStateMachine<Journal>, entries: &[Entry]) -> Vec<Reply> {
    machine.apply(entries).iter().map(|bytes| Reply::decode(bytes).expect("a valid reply")).collect()
}

fn done(text: &str) -> Reply {
    Reply::Done(Bytes::from(text.to_owned()))
}

#[test]
fn duplicate_request_gets_cached_response() {
    let mut machine = SessionStateMachine::new(Journal::default());
    // Within one batch, where the duplicate arrives before the first response exists, and across batches.
    let first = apply(
        &mut machine,
        &[entry(1, OPEN, ""), request(2, 1, 1), request(3, 1, 1), request(4, 1, 2), request(5, 1, 1)],
    );
    assert_eq!(first, [Reply::Opened(1), done("0"), done("0"), done("1"), Reply::Superseded]);
    assert_eq!(apply(&mut machine, &[request(6, 1, 2), request(7, 9, 1)]), [done("1"), Reply::Expired]);
    assert_eq!(machine.inner.0, ["1.1", "1.2"]);
}

#[test]
fn other_command_under_a_used_number_is_refused_unless_its_checksum_is_lost() {
    let other = |index| entry(index, Header::Request { session: 1, nonce: NONCE, number: 1 }, "other");
    let refusal = Reply::NumberUsed(Some("0".into()));
    let mut machine = SessionStateMachine::new(Journal::default());
    let replies = apply(&mut machine, &[entry(1, OPEN, ""), request(2, 1, 1), other(3), request(4, 1, 1)]);
    assert_eq!(replies[1..], [done("0"), refusal.clone(), done("0")]);

    let mut snapshot = Vec::new();
    machine.snapshot()(&mut snapshot).unwrap();
    for (annex, expected) in [(machine.snapshot_annex(), refusal), (Bytes::new(), done("0"))] {
        let mut restored = SessionStateMachine::new(Journal::default());
        restored.restore(&mut &snapshot[..]).unwrap();
        restored.restore_annex(&annex);
        assert_eq!(apply(&mut restored, &[other(5)]), [expected]);
        assert_eq!(restored.inner, machine.inner);
    }
}

#[test]
fn plain_entries_pass_and_malformed_headers_are_rejected() {
    let mut machine = SessionStateMachine::new(Journal::default());
    let plain = Entry::new(EntryId::new(1, 1), EntryKind::Command, Bytes::from_static(b"plain"));
    assert_eq!(machine.apply(&[plain.clone(), plain]), ["0", "1"]);
    for extensions in [&b"RSx1"[..], b"RSx1\x01short", b"RSx1\x07aaaaaaaabbbbbbbbcccccccc"] {
        let entry = Entry { extensions: Bytes::from(extensions), ..entry(3, OPEN, "") };
        assert_eq!(apply(&mut machine, &[entry]), [Reply::Malformed]);
    }
    assert_eq!(machine.inner.0.len(), 2);
}

/// A recovery from quorum loss reuses indexes, and a backup of another cluster has its own indexes.
#[test]
fn request_with_wrong_nonce_is_expired() {
    let mut machine = SessionStateMachine::new(Journal::default());
    let before = apply(&mut machine, &[entry(1160, OPEN, ""), request(1161, 1160, 1)]);
    assert_eq!(before, [Reply::Opened(1160), done("0")]);
    let other = Header::Request { session: 1160, nonce: NONCE + 1, number: 1 };
    let next = Header::Request { session: 1160, nonce: NONCE + 1, number: 2 };
    let foreign = apply(&mut machine, &[entry(1162, other, "x"), entry(1163, next, "x")]);
    assert_eq!(foreign, [Reply::Expired, Reply::Expired]);
    assert_eq!(
        apply(&mut machine, &[request(1164, 1160, 1), request(1165, 1160, 2)]),
        [done("0"), done("1")]
    );
    assert_eq!(machine.inner.0, ["1160.1", "1160.2"]);
}

#[test]
fn least_recently_used_session_is_evicted() {
    let limits = SessionLimits { sessions_max: 2, answer_bytes_max: 0 };
    let mut machine = SessionStateMachine::with_limits(Journal::default(), limits);
    apply(&mut machine, &[entry(1, OPEN, ""), entry(2, OPEN, ""), request(3, 1, 1)]);
    apply(&mut machine, &[entry(4, OPEN, "")]);
    let after = apply(&mut machine, &[request(5, 2, 1), request(6, 1, 1), request(7, 4, 1)]);
    assert_eq!(after, [Reply::Expired, Reply::NotCached, done("1")]);
    assert_eq!(machine.sessions_count(), 2);
}

#[test]
fn corrupt_snapshot_is_rejected_without_changes() {
    let mut machine = SessionStateMachine::new(Journal::default());
    apply(&mut machine, &[entry(1, OPEN, ""), request(2, 1, 1)]);
    let mut bytes = Vec::new();
    machine.snapshot()(&mut bytes).expect("in-memory I/O");
    // Truncating the inner state is undetectable, so truncate only the session table.
    let table = bytes.len() - b"1.1\n".len();
    for length in 0..table {
        let mut other = SessionStateMachine::new(Journal::default());
        assert!(other.restore(&mut &bytes[..length]).is_err(), "{length} of {table} bytes");
        assert_eq!(other.sessions_count(), 0);
    }
    let mut huge = bytes.clone();
    huge[4 + 4 + 32 + 1..][..4].copy_from_slice(&u32::MAX.to_le_bytes());
    assert!(machine.restore(&mut &huge[..]).is_err(), "an oversized length should be rejected");
}

/// Returns responses that are too large for a snapshot.
#[derive(Debug)]
struct OversizedResponses;

impl StateMachine for OversizedResponses {
    fn apply(&mut self, commands: &[Entry]) -> Vec<Bytes> {
        vec![vec![0_u8; RESPONSE_BYTES_MAX as usize + 1].into(); commands.len()]
    }

    fn snapshot(&self) -> SnapshotWriter {
        Box::new(|_| Ok(()))
    }

    fn restore(&mut self, _: &mut dyn Read) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn snapshot_restores_with_unlimited_response_size() {
    let limits = SessionLimits { answer_bytes_max: usize::MAX, ..SessionLimits::default() };
    let mut machine = SessionStateMachine::with_limits(OversizedResponses, limits);
    machine.apply(&[entry(1, OPEN, ""), request(2, 1, 1)]);
    let mut bytes = Vec::new();
    machine.snapshot()(&mut bytes).expect("in-memory I/O");
    machine.restore(&mut &bytes[..]).expect("a valid snapshot");
    assert_eq!(Reply::decode(&machine.apply(&[request(3, 1, 1)])[0]), Some(Reply::NotCached));
}

/// One entry of a generated log.
#[derive(Clone, Debug)]
enum Step {
    Open,
    /// The nth session ever opened sends its next number.
    Next(usize),
    /// The nth session repeats the request that many numbers back.
    Repeat(usize, u64),
    Plain,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        1 => Just(Step::Open),
        4 => (0..6_usize).prop_map(Step::Next),
        4 => (0..6_usize, 0..3_u64).prop_map(|(session, back)| Step::Repeat(session, back)),
        1 => Just(Step::Plain),
    ];
    prop::collection::vec(step, 1..120)
}

/// Turns steps into entries; a session's id is the index at which it was opened.
fn log(steps: &[Step]) -> Vec<Entry> {
    let mut opened: Vec<(u64, u64)> = Vec::new();
    let mut entries = Vec::new();
    for (step, index) in steps.iter().zip(1..) {
        entries.push(match step {
            Step::Open => {
                opened.push((index, 0));
                entry(index, OPEN, "")
            }
            Step::Next(which) if !opened.is_empty() => {
                let at = which % opened.len();
                opened[at].1 += 1;
                request(index, opened[at].0, opened[at].1)
            }
            Step::Repeat(which, back) if !opened.is_empty() => {
                let (session, number) = opened[which % opened.len()];
                request(index, session, number.saturating_sub(*back).max(1))
            }
            _ => Entry::new(EntryId::new(1, index), EntryKind::Command, Bytes::from_static(b"plain")),
        });
    }
    entries
}

proptest! {
    #[test]
    fn requests_apply_once_across_batches_and_snapshots(
        steps in steps(),
        batches in prop::collection::vec((1..20_usize, any::<bool>()), 1..40),
    ) {
        let limits = SessionLimits { sessions_max: 3, answer_bytes_max: 1 };
        let entries = log(&steps);
        let mut reference = SessionStateMachine::with_limits(Journal::default(), limits);
        let expected = reference.apply(&entries);

        // A second server, with different batches and with restarts from snapshots.
        let mut machine = SessionStateMachine::with_limits(Journal::default(), limits);
        let mut responses = Vec::new();
        let mut rest = &entries[..];
        let mut batches = batches.iter().cycle();
        while !rest.is_empty() {
            let (size, restart) = *batches.next().expect("endless");
            let (batch, later) = rest.split_at(size.min(rest.len()));
            responses.extend(machine.apply(batch));
            rest = later;
            if restart {
                let mut bytes = Vec::new();
                machine.snapshot()(&mut bytes).expect("in-memory I/O");
                let annex = machine.snapshot_annex();
                machine = SessionStateMachine::with_limits(Journal::default(), limits);
                machine.restore(&mut &bytes[..]).expect("a valid snapshot");
                machine.restore_annex(&annex);
            }
        }
        prop_assert_eq!(&responses, &expected);
        prop_assert_eq!(&machine.table, &reference.table);
        prop_assert_eq!(&machine.inner, &reference.inner);

        let mut requests: Vec<&Bytes> = reference.inner.0.iter().filter(|line| *line != "plain").collect();
        let applied = requests.len();
        requests.sort();
        requests.dedup();
        prop_assert_eq!(requests.len(), applied, "applied twice: {:?}", reference.inner.0);
        prop_assert!(reference.sessions_count() <= 3);
    }

    #[test]
    fn arbitrary_extensions_do_not_panic(
        extensions in prop::collection::vec(any::<u8>(), 0..40),
        magic in any::<bool>(),
    ) {
        let extensions = if magic { [&HEADER_MAGIC[..], &extensions].concat() } else { extensions };
        let plain = Entry::new(EntryId::new(1, 1), EntryKind::Command, Bytes::new());
        let _ = Header::decode(&extensions);
        if magic {
            let entry = Entry { extensions: extensions.into(), ..plain };
            let mut machine = SessionStateMachine::new(NoopMachine);
            prop_assert_eq!(machine.apply(&[entry]).len(), 1);
        }
    }
}

/// Accepts any command and keeps no state.
#[derive(Debug)]
struct NoopMachine;

impl StateMachine for NoopMachine {
    fn apply(&mut self, commands: &[Entry]) -> Vec<Bytes> {
        vec![Bytes::new(); commands.len()]
    }

    fn snapshot(&self) -> SnapshotWriter {
        Box::new(|_| Ok(()))
    }

    fn restore(&mut self, _: &mut dyn Read) -> io::Result<()> {
        Ok(())
    }
}

fn with_one_session() -> SessionStateMachine<Journal> {
    let mut machine = SessionStateMachine::new(Journal::default());
    machine.apply(&[entry(1, OPEN, ""), request(2, 1, 1)]);
    machine
}

#[test]
fn snapshot_fails_if_any_write_fails() {
    /// Fails once, after this many writes.
    struct Flaky(i32);
    impl Write for Flaky {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0 -= 1;
            if self.0 == -1 { Err(io::Error::other("injected")) } else { Ok(bytes.len()) }
        }
        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }
    for mut out in (0..20).map(Flaky) {
        assert_eq!(with_one_session().snapshot()(&mut out).is_err(), out.0 < 0);
    }
}

#[test]
fn invalid_snapshot_is_told_from_a_short_one() {
    let session = |length: u32| [&[0; 33][..], &length.to_le_bytes()].concat();
    for (start, rest, expected) in [
        (b"RSs2\0\0\0\0", Vec::new(), io::ErrorKind::InvalidData),
        (b"RSs1\0\0\0\0", b"not text: \xff".to_vec(), io::ErrorKind::InvalidData),
        (b"RSs1\x02\0\0\0", session(0).repeat(2), io::ErrorKind::InvalidData),
        (b"RSs1\x01\0\0\0", session(RESPONSE_BYTES_MAX + 1), io::ErrorKind::InvalidData),
        (b"RSs1\x01\0\0\0", session(RESPONSE_BYTES_MAX), io::ErrorKind::UnexpectedEof),
    ] {
        let snapshot = [&start[..], &rest].concat();
        assert_eq!(with_one_session().restore(&mut &snapshot[..]).unwrap_err().kind(), expected);
    }
}

#[test]
fn stored_sessions_must_belong_to_the_checkpoint() {
    let mut checkpoint = Checkpoint::default();
    let mut table = Table::take_from(&mut checkpoint).unwrap();
    table.open(1, NONCE, SessionLimits::default());
    checkpoint.applied = EntryId::new(1, 1);
    table.add_changes_to(&mut checkpoint).unwrap();
    // Index 0 precedes a restore.
    for (index, expected) in [(0, Some(&table)), (1, Some(&table)), (2, None)] {
        checkpoint.applied.index = LogIndex(index);
        assert_eq!(Table::take_from(&mut checkpoint.clone()).ok().as_ref(), expected);
    }
}

#[cfg(feature = "tokio")]
#[test]
fn client_tells_the_refusals_apart() {
    for (reply, error) in [
        (Reply::Expired, SessionError::Expired),
        (Reply::Superseded, SessionError::Overtaken),
        (Reply::NotCached, SessionError::AnswerNotKept),
        (Reply::Malformed, SessionError::NoSessions),
    ] {
        assert_eq!(SessionRequest::decode(&reply.encode()), Err(error));
        assert_eq!(Session::opened(NONCE, &reply.encode()).unwrap_err(), SessionError::NoSessions);
    }
    assert!(
        Session::is_opening(&Session::opening(NONCE)) && !Session::is_opening(&request(2, 1, 1).extensions)
    );
}
