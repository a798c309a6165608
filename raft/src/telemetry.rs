//! The metrics that a server reports to the [`metrics`] facade, under the names used by hashicorp/raft.
//!
//! Without a recorder, nothing is stored and reporting is almost free. The metrics of servers in one process
//! are aggregated, unless each has its own recorder
//! ([`Executor::with_recorder`](crate::Executor::with_recorder)). Durations are in milliseconds, as in
//! hashicorp/raft.
//!
//! With those names and units, existing dashboards work. `Raft::metrics` alone would provide only current values, and no
//! distributions. No feature disables reporting, because without a recorder each report costs one atomic load.

#![allow(clippy::disallowed_methods, reason = "measures what the driver does")]

use std::time::{Duration, Instant};

/// The version of the facade in use. A recorder for another version receives nothing; `metrics-exporter-prometheus` 0.18
/// matches this one.
pub use metrics;

/// How often saturation (the fraction of time that a loop is busy) is reported. Also the resolution of the metric for
/// the age of the oldest log entry.
pub(crate) const SATURATION_INTERVAL: Duration = Duration::from_secs(1);

/// The type of a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A value that only increases.
    Counter,
    /// The current value.
    Gauge,
    /// A distribution of samples.
    Histogram,
}

/// The description of a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MetricDescription {
    /// Its name.
    pub name: &'static str,
    /// Its type.
    pub kind: Kind,
    /// The help text: its unit and description.
    pub meaning: &'static str,
}

macro_rules! define_metrics {
    ($($constant:ident $name:literal $kind:ident $help:literal;)*) => {
        $(pub(crate) const $constant: &str = $name;)*

        /// All metrics that a server reports.
        pub const METRICS: &[MetricDescription] =
            &[$(MetricDescription { name: $name, kind: Kind::$kind, meaning: $help }),*];
    };
}

define_metrics! {
    MAIN_SATURATION "raft_thread_main_saturation" Histogram "fraction of time that the Raft actor is busy, 0 to 1";
    FSM_SATURATION "raft_thread_fsm_saturation" Histogram "fraction of time that the state machine is busy, 0 to 1";
    APPLY "raft_apply" Counter "commands proposed";
    BARRIER "raft_barrier" Counter "barriers requested";
    VERIFY_LEADER "raft_verify_leader" Counter "leadership verifications requested";
    RESTORE "raft_restore" Counter "restores of external snapshots requested";
    COMMIT_TIME "raft_commitTime" Histogram
        "ms from accepting a batch's oldest proposal to passing it to the state machine";
    COMMIT_NUM_LOGS "raft_commitNumLogs" Gauge "entries in the last batch passed to the state machine";
    COMMIT_NUM_LOGS_SUM "raft_commitNumLogs_sum" Counter "entries passed to the state machine";
    COMMIT_NUM_LOGS_COUNT "raft_commitNumLogs_count" Counter "batches passed to the state machine";
    DISPATCH_LOG "raft_leader_dispatchLog" Histogram "ms to make a batch of writes durable";
    DISPATCH_NUM_LOGS "raft_leader_dispatchNumLogs" Gauge "entries in the last batch written to the log";
    DISPATCH_NUM_LOGS_SUM "raft_leader_dispatchNumLogs_sum" Counter "entries written to the log";
    DISPATCH_NUM_LOGS_COUNT "raft_leader_dispatchNumLogs_count" Counter "batches written to the log";
    FSM_APPLY "raft_fsm_applyBatch" Histogram "ms to apply a batch of commands";
    FSM_APPLY_NUM "raft_fsm_applyBatchNum" Histogram "commands per applied batch";
    FSM_SNAPSHOT "raft_fsm_snapshot" Histogram "ms to capture the state for a snapshot";
    SNAPSHOT_CREATE "raft_snapshot_create" Histogram "ms to create a snapshot in the store";
    SNAPSHOT_PERSIST "raft_snapshot_persist" Histogram "ms to write a snapshot and make it durable";
    SNAPSHOT_TAKE "raft_snapshot_takeSnapshot" Histogram "ms to take a snapshot, in total";
    FSM_RESTORE "raft_fsm_restore" Histogram "ms to restore the state machine from a snapshot";
    FSM_LAST_RESTORE "raft_fsm_lastRestoreDuration" Gauge "ms that the last restore took, including the one at startup";
    USER_RESTORE "raft_restoreUserSnapshot" Histogram "ms to store an external snapshot";
    OLDEST_LOG_AGE "raft_leader_oldestLogAge" Gauge
        "ms since this process got its oldest log entry, accurate to a second";
    LAST_CONTACT "raft_leader_lastContact" Histogram
        "ms since the leader's last contact with a voter, maximum over all voters";
    PEERS "raft_peers" Gauge "members in the current configuration";
    STATE_FOLLOWER "raft_state_follower" Counter "transitions to follower, also of a follower to a higher term";
    STATE_CANDIDATE "raft_state_candidate" Counter "transitions to candidate";
    STATE_LEADER "raft_state_leader" Counter "transitions to leader";
}

pub(crate) const COMMIT_BATCH: [&str; 3] = [COMMIT_NUM_LOGS, COMMIT_NUM_LOGS_SUM, COMMIT_NUM_LOGS_COUNT];
pub(crate) const DISPATCH_BATCH: [&str; 3] =
    [DISPATCH_NUM_LOGS, DISPATCH_NUM_LOGS_SUM, DISPATCH_NUM_LOGS_COUNT];

/// Describes all metrics and creates the counters at 0, so that a scraper sees their first increment.
pub(crate) fn register() {
    for &MetricDescription { name, kind, meaning: help } in METRICS {
        match kind {
            Kind::Counter => {
                metrics::describe_counter!(name, help);
                metrics::counter!(name).increment(0);
            }
            Kind::Gauge => metrics::describe_gauge!(name, help),
            Kind::Histogram => metrics::describe_histogram!(name, help),
        }
    }
}

/// Reports the size of a batch: as a gauge, as hashicorp/raft does, and in two counters that give the mean.
pub(crate) fn record_batch_size([last, entries, batches]: [&'static str; 3], size: usize) {
    metrics::gauge!(last).set(count(size));
    metrics::counter!(entries).increment(size as u64);
    metrics::counter!(batches).increment(1);
}

/// Records the time elapsed since `since`.
pub(crate) fn record_elapsed(name: &'static str, since: Instant) {
    metrics::histogram!(name).record(millis(since.elapsed()));
}

/// Records the duration of a snapshot restore that began at `since`.
pub(crate) fn record_restore(since: Instant) {
    record_elapsed(FSM_RESTORE, since);
    metrics::gauge!(FSM_LAST_RESTORE).set(millis(since.elapsed()));
}

/// Converts to milliseconds, the unit of all duration metrics.
pub(crate) fn millis(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1000.0
}

/// Converts a count to a metric value; exact for any realistic count.
#[allow(clippy::cast_precision_loss, reason = "metrics need no exact value")]
pub(crate) const fn count(number: usize) -> f64 {
    number as f64
}

/// Measures how busy a loop is. Call [`Saturation::idle`] before the loop waits, and [`Saturation::busy`] afterwards.
#[derive(Debug)]
pub(crate) struct Saturation {
    name: &'static str,
    last_reported: Instant,
    idle_from: Instant,
    idle: Duration,
}

impl Saturation {
    pub(crate) fn new(name: &'static str) -> Self {
        let now = Instant::now();
        Self { name, last_reported: now, idle_from: now, idle: Duration::ZERO }
    }

    pub(crate) fn idle(&mut self) {
        self.idle_from = Instant::now();
    }

    pub(crate) fn busy(&mut self) {
        let now = Instant::now();
        self.idle += now - self.idle_from;
        let elapsed = now - self.last_reported;
        if elapsed >= SATURATION_INTERVAL {
            let busy_fraction = 1.0 - self.idle.as_secs_f64() / elapsed.as_secs_f64();
            metrics::histogram!(self.name).record(busy_fraction.clamp(0.0, 1.0));
            self.last_reported = now;
            self.idle = Duration::ZERO;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, mpsc};

    use metrics::{
        Counter, Gauge, Histogram, HistogramFn, Key, KeyName, Metadata, Recorder, SharedString, Unit,
    };

    use super::*;

    #[derive(Clone)]
    struct Samples(mpsc::Sender<f64>);

    impl HistogramFn for Samples {
        fn record(&self, value: f64) {
            self.0.send(value).unwrap();
        }
    }

    impl Recorder for Samples {
        fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
        fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
        fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
        fn register_counter(&self, _: &Key, _: &Metadata<'_>) -> Counter {
            Counter::noop()
        }
        fn register_gauge(&self, _: &Key, _: &Metadata<'_>) -> Gauge {
            Gauge::noop()
        }
        fn register_histogram(&self, _: &Key, _: &Metadata<'_>) -> Histogram {
            Histogram::from_arc(Arc::new(self.clone()))
        }
    }

    #[test]
    fn saturation_is_the_fraction_of_time_that_is_not_idle() {
        let (sender, samples) = mpsc::channel();
        let mut saturation = Saturation { idle: Duration::from_secs(1), ..Saturation::new(MAIN_SATURATION) };
        saturation.last_reported -= Duration::from_secs(4);
        // So the time that this test takes counts as busy.
        saturation.idle_from += Duration::from_secs(3600);
        metrics::with_local_recorder(&Samples(sender), || saturation.busy());
        assert!((0.75..1.0).contains(&samples.try_recv().unwrap()));
        saturation.idle();
        assert!(saturation.idle_from <= Instant::now());
    }
}
