//! What a leader concludes from the timing of one follower's responses.

use super::scripted::{millis, peer};
use super::*;
use crate::core::progress::{Mode, Progress, SentRequest};

fn append(prev: u64, last: u64) -> SentRequest {
    SentRequest::Append { prev: LogIndex(prev), last: LogIndex(last), bytes: 0 }
}

/// A follower with five entries, which took 30 ms to respond to a request that was sent at time zero.
fn after(request: SentRequest) -> Progress {
    let mut progress = Progress::new(peer("b"), LogIndex(6), Time::ZERO);
    (progress.mode, progress.matched) = (Mode::Replicate, LogIndex(5));
    progress.record_sent(Sequence(1), Time::ZERO, request);
    progress.measure(Sequence(1), Time::from_millis(30));
    progress.record_response(Sequence(1));
    progress
}

#[test]
fn empty_append_measures_the_link_and_new_entries_measure_the_disk() {
    for (request, contact, replication) in
        [(append(5, 5), 30, 0), (append(5, 6), 0, 60), (append(6, 6), 0, 0), (append(4, 5), 0, 0)]
    {
        let progress = after(request);
        assert_eq!(progress.adjusted_contact(millis(400)), Time::from_millis(contact), "{request:?}");
        assert_eq!(progress.replication_time(), millis(replication), "{request:?}");
    }
}

#[test]
fn lagging_or_silent_follower_gets_heartbeats_up_to_a_limit() {
    let mut progress = after(SentRequest::Heartbeat);
    assert_eq!([5, 6].map(|last| progress.is_idle(LogIndex(last), Time::ZERO, millis(400))), [true, false]);
    for count in 1..=16 {
        progress.record_sent(Sequence(count), Time::ZERO, SentRequest::Heartbeat);
        assert!(!progress.is_idle(LogIndex(5), Time::ZERO, millis(400)));
        assert_eq!(progress.may_send_heartbeat(), count < 16);
    }
}

#[test]
fn lost_heartbeats_do_not_hold_up_a_follower_that_responds_to_later_ones() {
    let mut progress = after(SentRequest::Heartbeat);
    for count in 2..100 {
        assert!(progress.may_send_heartbeat(), "heartbeat {count}");
        progress.record_sent(Sequence(count), Time::from_millis(count), SentRequest::Heartbeat);
        if count % 2 == 0 {
            progress.record_response(Sequence(count));
        }
        // Appends are lost too.
        progress.probe_from(LogIndex(6));
    }
    assert_eq!((2..100).filter(|count| progress.is_outstanding(Sequence(*count))).count(), 16);
    assert!(progress.is_outstanding(Sequence(99)));
}

#[test]
fn follower_keeps_up_if_it_ends_a_round_within_the_limit_plus_its_replication_time() {
    for (end, keeps_up) in [(460, true), (461, false)] {
        let mut progress = after(append(5, 6));
        assert!(!progress.keeps_up(LogIndex(9), Time::ZERO, millis(400)));
        progress.matched_through(LogIndex(9));
        assert_eq!(progress.keeps_up(LogIndex(20), Time::from_millis(end), millis(400)), keeps_up);
    }
}
