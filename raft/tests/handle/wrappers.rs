//! A box, an interceptor or the session layer around a state machine hides none of its features.

use raft::core::Entry;
use raft::sessions::{Session, SessionStateMachine};
use raft::{Checkpoint, EntryId, InterceptStateMachine, LogIndex, StateMachine};

use super::scripted::Scripted;
use crate::support::storage::command;
use crate::support::voters;

fn boxed(machine: &Scripted) -> Box<dyn StateMachine> {
    Box::new(machine.clone())
}

fn intercepted(machine: &Scripted) -> Box<dyn StateMachine> {
    Box::new(InterceptStateMachine::new(machine.clone(), StateMachine::try_apply))
}

#[test]
fn interceptor_chooses_the_commands_and_may_block() {
    let inner = Scripted { is_in_memory: true, ..Scripted::default() };
    let mut wrapped =
        InterceptStateMachine::new(inner.clone(), |inner, commands| inner.try_apply(&commands[1..]));
    assert_eq!(wrapped.apply(&[command(1, 1, 0), command(1, 2, 0)]).len(), 1);
    assert!(inner.counter.count() == 1 && inner.never_blocks() && !wrapped.never_blocks());
}

#[test]
fn wrappers_forward_every_call() {
    for (is_in_memory, is_intercepted) in [(false, false), (true, false), (false, true), (true, true)] {
        let boxed = if is_intercepted { intercepted } else { boxed };
        let inner = Scripted { is_in_memory, ..Scripted::durable() };
        let mut wrapped = SessionStateMachine::new(boxed(&inner));
        assert_eq!(wrapped.never_blocks(), is_in_memory && !is_intercepted);
        assert_eq!(boxed(&inner).needs_restore(), is_in_memory);
        let digest = |machine: &dyn StateMachine| machine.digest().unwrap()().unwrap();
        let snapshot = |machine: &dyn StateMachine| {
            let mut bytes = Vec::new();
            machine.snapshot()(&mut bytes).unwrap();
            bytes
        };
        let (empty, empty_digest) = (snapshot(&wrapped), digest(&wrapped));
        wrapped.apply(&[command(1, 1, 0)]);
        boxed(&inner).apply(&[command(1, 2, 0)]);
        assert!(inner.counter.count() == 2 && digest(&wrapped) != empty_digest);
        let checkpoint = Checkpoint::new(EntryId::new(1, 2));
        wrapped.commit_checkpoint(&checkpoint).unwrap();
        assert_eq!(boxed(&inner).load_checkpoint().unwrap(), Some(checkpoint));

        let (header, mut rest) = (wrapped.snapshot_header().unwrap(), &empty[..]);
        assert_eq!([&header.replace(&mut rest).unwrap()[..], rest].concat(), snapshot(&wrapped));
        assert!(header.load(&mut &empty[..]).is_ok() && header.load(&mut &empty[1..]).is_err());
        wrapped.configuration_committed(LogIndex(3), &voters(&["a"]));
        assert_eq!([inner.calls_of("header"), inner.calls_of("configuration")], [1, 1]);
        wrapped.restore(&mut &empty[..]).unwrap();
        assert_eq!(digest(&wrapped), empty_digest);
    }
}

#[test]
fn failure_within_a_batch_of_session_requests_fails_the_batch() {
    let inner = Scripted::default();
    let mut wrapped = SessionStateMachine::new(boxed(&inner));
    let open = |index| Entry { extensions: Session::opening(7), ..command(1, index, 0) };
    let mut session = Session::opened(7, &wrapped.apply(&[open(1)])[0]).unwrap();
    let mut request = |index| Entry { extensions: session.request("").extensions(), ..command(1, index, 0) };
    for batch in [[request(2), open(3)], [request(4), request(5)]] {
        inner.fail("apply");
        assert!(wrapped.try_apply(&batch).is_err());
    }
}

#[test]
fn checkpoints_are_compared_by_position_and_records() {
    let [mut unsynced, mut later, mut with_record] = <[Checkpoint; 3]>::default();
    unsynced.may_skip_sync = true;
    later.applied = EntryId::new(1, 1);
    with_record.records.insert("key".into(), None);
    assert_eq!([unsynced, later, with_record].map(|it| it == Checkpoint::default()), [true, false, false]);
}
