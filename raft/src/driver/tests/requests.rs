//! How waiting requests end.

use super::*;
use crate::core::Refusal;
use crate::driver::queues::Command;
use crate::driver::requests::replies::ApplyReply;
use crate::driver::requests::waiters::Waiter;
use crate::{BootstrapError, ChangeError, ProposeError, ReadError, RestoreError, TransferError};

fn refused<T, E>(waiter: impl FnOnce(oneshot::Sender<Result<T, E>>) -> Waiter, refusal: &Refusal) -> E {
    let (reply, mut result) = oneshot::channel();
    waiter(reply).refuse(refusal);
    result.try_recv().unwrap().err().unwrap()
}

#[test]
fn refusal_reaches_the_caller_with_its_cause() {
    let (index, leader) = (BASE.index, || Some(peer("b")));
    for (refusal, error) in [
        (Refusal::NotLeader { leader: leader() }, ChangeError::NotLeader { leader: leader() }),
        (Refusal::TransferInProgress, ChangeError::NotReady),
        (Refusal::ChangeInProgress { index }, ChangeError::ChangeInProgress { index }),
        (Refusal::VotersUnheard, ChangeError::VotersUnheard),
        (Refusal::StorageFailed, ChangeError::Stopped),
    ] {
        assert_eq!(refused(Waiter::Change, &refusal), error);
    }
    assert!(refused(Waiter::Change, &Refusal::LeadershipLost).may_be_applied());
    for (refusal, error) in [
        (Refusal::NotLeader { leader: leader() }, TransferError::NotLeader { leader: leader() }),
        (Refusal::TransferInProgress, TransferError::InProgress),
        (Refusal::RestoreInProgress, TransferError::RestoreInProgress),
        (Refusal::StorageFailed, TransferError::Stopped),
        (Refusal::LeadershipLost, TransferError::OutcomeUnknown),
    ] {
        assert_eq!(refused(Waiter::Transfer, &refusal), error);
    }
    for (refusal, error) in [
        (Refusal::NotLeader { leader: leader() }, "not the leader; the leader is b at b".to_owned()),
        (Refusal::RestoreInProgress, RestoreError::NotReady.to_string()),
        (Refusal::ChangeInProgress { index }, RestoreError::ChangeInProgress { index }.to_string()),
        (Refusal::StorageFailed, RestoreError::Stopped.to_string()),
    ] {
        assert_eq!(refused(Waiter::Restore, &refusal).to_string(), error);
    }
    assert_eq!(refused(Waiter::LeaseRead, &Refusal::Overloaded), ReadError::Overloaded);
    let unsupported = Refusal::ReadNotSpoken { leader: peer("b") };
    assert_eq!(refused(Waiter::LeaseRead, &unsupported), ReadError::NotSpoken { leader: peer("b") });
    let invalid = voters(&[]).validate().unwrap_err();
    assert_eq!(
        refused(Waiter::Bootstrap, &Refusal::Invalid(invalid.clone())),
        BootstrapError::Invalid(invalid)
    );
}

#[tokio::test(start_paused = true)]
async fn deferred_proposal_waits_two_election_timeouts_for_the_next_leader() {
    let cases: [(Change, _); _] = [
        (|it| it.now = Time::from_millis(799), None),
        (|it| it.now = Time::from_millis(800), Some(ProposeError::NotLeader { leader: None })),
        (COMMITTED, Some(ProposeError::NotLeader { leader: Some(peer("leader")) })),
        (FAILED, Some(ProposeError::Stopped)),
    ];
    for (change, expected) in cases {
        let (mut actor, (reply, mut result)) = (actor(), oneshot::channel());
        actor.defer(Command::Barrier { extensions: Bytes::new(), reply: ApplyReply::One(reply) });
        change(&mut actor);
        actor.resubmit_deferred();
        assert_eq!(result.try_recv().ok(), expected.map(Err));
    }
}

#[tokio::test(start_paused = true)]
async fn storage_failure_ends_the_requests_that_wait_for_the_state_machine() {
    let actor = actor_after(&[READ_WAITS, SNAPSHOT_WAITS, CHECKPOINT_WAITS, FAILED]);
    assert!(actor.reads.is_empty() && !actor.snapshot_tasks.has_requests());
}

#[tokio::test(start_paused = true)]
async fn restore_is_cancelled_by_a_step_down_within_its_term() {
    let (mut actor, (reply, mut result)) = (actor_after(&[STORING_BACKUP]), oneshot::channel());
    actor.add_waiter(Waiter::Restore(reply));
    actor.advance_restore();
    actor.drain_effects();
    assert!(matches!(result.try_recv(), Ok(Err(RestoreError::NotLeader { .. }))));
}
