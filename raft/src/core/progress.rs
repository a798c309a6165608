//! The leader's replication progress and in-flight requests for one follower.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_types::{EntryId, Incarnation, LogIndex, Time};

use super::fetch::ReadAhead;
use super::io::{Peer, Sequence};
use super::latency::Latency;
use super::message::Features;

/// The maximum number of unanswered heartbeats per follower.
const HEARTBEATS_MAX: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    /// The match index is unknown: one request at a time.
    Probe,
    /// The logs agree up to `matched`: requests are pipelined.
    Replicate,
    /// A snapshot is in flight.
    Snapshot,
}

/// Whether a follower's state has diverged, because it restored a user snapshot that was never committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Divergence {
    No,
    /// The follower reported divergence and needs a snapshot, even if the log could serve it.
    NeedsSnapshot,
    /// The follower has installed the snapshot, but may revert to the diverged state after a crash.
    Recovering,
}

impl Divergence {
    /// Records that the follower installed this leader's snapshot.
    pub(super) const fn snapshot_installed(&mut self) {
        if matches!(self, Self::NeedsSnapshot) {
            *self = Self::Recovering;
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SentRequest {
    Append { prev: LogIndex, last: LogIndex, bytes: usize },
    Heartbeat,
    Snapshot { last: EntryId },
    TimeoutNow,
}

#[derive(Debug)]
pub(super) struct Progress {
    pub(super) peer: Peer,
    /// The follower's incarnation; `None` until it responds to this leader.
    pub(super) incarnation: Option<Incarnation>,
    pub(super) mode: Mode,
    /// The next entry to send.
    pub(super) next: LogIndex,
    /// The match index: the follower's log is durable and equal to the leader's up to here.
    pub(super) matched: LogIndex,
    /// The newest commit index sent.
    pub(super) commit_sent: LogIndex,
    pub(super) divergence: Divergence,
    /// The last append failed: send no more until the next heartbeat.
    pub(super) paused: bool,
    /// The earliest time to retry after a failed snapshot.
    pub(super) snapshot_retry_at: Time,
    /// The last index of the snapshot that the follower has begun to receive, kept after an interruption.
    pub(super) snapshot_transfer_index: Option<LogIndex>,
    /// The features that the follower has advertised.
    pub(super) features: Features,
    /// When the latest acknowledged request was **sent**. The response may have been delayed.
    pub(super) last_contact: Time,
    /// Until when it votes for no other server, by the leader's clock.
    pub(super) promised_until: Time,
    /// The sequence number of the newest request that the follower has responded to.
    pub(super) acked_sequence: Sequence,
    /// The newest heartbeat that it has responded to.
    answered_heartbeat: Sequence,
    /// When the latest heartbeat that it accepted was sent.
    last_heartbeat: Option<Time>,
    /// The response time of requests without new entries, which do not touch the disk.
    pub(super) round_trip: Latency,
    /// The response time of requests with new entries: a round trip and a sync.
    pub(super) append_latency: Latency,
    pub(super) read_ahead: ReadAhead,
    outstanding: BTreeMap<Sequence, (Time, SentRequest)>,
    /// The leader's last log index and the time at the start of the current catch-up round ([`Progress::keeps_up`]).
    round: Option<(LogIndex, Time)>,
}

impl Progress {
    pub(super) fn new(peer: Peer, next: LogIndex, now: Time) -> Self {
        Self {
            peer,
            incarnation: None,
            mode: Mode::Probe,
            next,
            matched: LogIndex::ZERO,
            commit_sent: LogIndex::ZERO,
            divergence: Divergence::No,
            paused: false,
            snapshot_retry_at: Time::ZERO,
            snapshot_transfer_index: None,
            features: Features(0),
            last_contact: now,
            promised_until: Time::ZERO,
            acked_sequence: Sequence(0),
            answered_heartbeat: Sequence(0),
            last_heartbeat: None,
            round_trip: Latency::default(),
            append_latency: Latency::default(),
            read_ahead: ReadAhead::default(),
            outstanding: BTreeMap::new(),
            round: None,
        }
    }

    pub(super) fn record_sent(&mut self, sequence: Sequence, now: Time, request: SentRequest) {
        // At the limit, a heartbeat is sent only in place of one that is presumably lost.
        if request == SentRequest::Heartbeat && self.unanswered_heartbeats().count() >= HEARTBEATS_MAX {
            let oldest = self.unanswered_heartbeats().next();
            if let Some(lost) = oldest {
                self.outstanding.remove(&lost);
            }
        }
        self.outstanding.insert(sequence, (now, request));
    }

    /// Oldest first.
    fn unanswered_heartbeats(&self) -> impl Iterator<Item = Sequence> {
        let heartbeats =
            self.outstanding.iter().filter(|(_, (_, request))| *request == SentRequest::Heartbeat);
        heartbeats.map(|(sequence, _)| *sequence)
    }

    pub(super) fn is_outstanding(&self, sequence: Sequence) -> bool {
        self.outstanding.contains_key(&sequence)
    }

    /// Measures the response time of a request that succeeded. Call it before [`Progress::record_response`].
    pub(super) fn measure(&mut self, sequence: Sequence, now: Time) {
        match self.outstanding.get(&sequence) {
            Some(&(sent, SentRequest::Heartbeat)) => {
                self.round_trip.record(sent, now);
                self.last_heartbeat = Some(sent);
            }
            Some(&(sent, SentRequest::Append { prev, last, .. })) if last == prev && last <= self.matched => {
                self.round_trip.record(sent, now);
            }
            Some(&(sent, SentRequest::Append { prev, last, .. })) if last > prev.max(self.matched) => {
                self.append_latency.record(sent, now);
            }
            _ => {}
        }
    }

    /// The time of the last contact, moved forward by the round trip, but by at most `limit`. Network latency then
    /// does not count as unresponsiveness.
    pub(super) fn adjusted_contact(&self, limit: Duration) -> Time {
        self.last_contact + self.round_trip.get().unwrap_or_default().min(limit)
    }

    /// How long an up-to-date follower may need to store an entry: twice the append latency, because the entry may have
    /// to wait for the previous request.
    pub(super) fn replication_time(&self) -> Duration {
        self.append_latency.get().unwrap_or_default() * 2
    }

    /// Records the promise in a response. It counts from when the request was sent.
    pub(super) fn record_promise(&mut self, sequence: Sequence, duration: Duration) {
        if let Some((sent, _)) = self.outstanding.get(&sequence) {
            self.promised_until = self.promised_until.max(*sent + duration);
        }
    }

    /// Records a response. Returns `None` if the request is no longer outstanding.
    pub(super) fn record_response(&mut self, sequence: Sequence) -> Option<SentRequest> {
        let (sent, request) = self.outstanding.remove(&sequence)?;
        self.last_contact = self.last_contact.max(sent);
        self.acked_sequence = self.acked_sequence.max(sequence);
        if request == SentRequest::Heartbeat {
            self.answered_heartbeat = self.answered_heartbeat.max(sequence);
        }
        Some(request)
    }

    /// Forgets a failed request.
    pub(super) fn record_failure(&mut self, sequence: Sequence) -> Option<SentRequest> {
        self.outstanding.remove(&sequence).map(|(_, request)| request)
    }

    /// The number and total size of the appends in flight.
    pub(super) fn in_flight(&self) -> (usize, usize) {
        let appends = self.outstanding.values().filter_map(|(_, request)| match request {
            SentRequest::Append { bytes, .. } => Some(*bytes),
            SentRequest::Heartbeat | SentRequest::Snapshot { .. } | SentRequest::TimeoutNow => None,
        });
        appends.fold((0, 0), |(count, total), bytes| (count + 1, total + bytes))
    }

    /// The last entry in the snapshot in flight.
    pub(super) fn snapshot_in_flight(&self) -> Option<LogIndex> {
        self.outstanding.values().find_map(|(_, request)| match request {
            SentRequest::Snapshot { last } => Some(last.index),
            SentRequest::Append { .. } | SentRequest::Heartbeat | SentRequest::TimeoutNow => None,
        })
    }

    /// Whether the follower has all entries, and has responded to all requests and to a heartbeat within `interval`. The
    /// empty append with the commit index then serves as a heartbeat.
    pub(super) fn is_idle(&self, last: LogIndex, now: Time, interval: Duration) -> bool {
        self.mode == Mode::Replicate
            && self.matched == last
            && self.outstanding.is_empty()
            && self.last_heartbeat.is_some_and(|sent| now.since(sent) < interval)
    }

    /// A transport may need many election timeouts to report a lost heartbeat. So one that was sent before the latest
    /// answered one does not count toward the limit.
    pub(super) fn may_send_heartbeat(&self) -> bool {
        self.unanswered_heartbeats().filter(|sequence| *sequence >= self.answered_heartbeat).count()
            < HEARTBEATS_MAX
    }

    /// Whether the follower finished a catch-up round within `limit` plus its replication time. A round ends once it
    /// has the entry that was last when the round began. Each call starts, continues or ends the current round.
    pub(super) fn keeps_up(&mut self, last: LogIndex, now: Time, limit: Duration) -> bool {
        let (end, start) = *self.round.get_or_insert((last, now));
        let ended = self.matched >= end;
        if ended {
            self.round = None;
        }
        ended && now.since(start) <= limit + self.replication_time()
    }

    /// Restarts probing at `next`. Responses to earlier appends and snapshots are ignored.
    pub(super) fn probe_from(&mut self, next: LogIndex) {
        self.mode = Mode::Probe;
        // It may have restarted, and only heartbeats tell it the leader's features.
        self.last_heartbeat = None;
        self.next = next.max(self.matched.next());
        self.outstanding.retain(|_, (_, request)| {
            !matches!(request, SentRequest::Append { .. } | SentRequest::Snapshot { .. })
        });
    }

    pub(super) fn matched_through(&mut self, index: LogIndex) {
        self.matched = self.matched.max(index);
        self.next = self.next.max(self.matched.next());
    }
}
