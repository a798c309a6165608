//! The reported metrics match the documented ones.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use metrics::{
    Counter, CounterFn, Gauge, GaugeFn, Histogram, HistogramFn, Key, KeyName, Metadata, Recorder,
    SharedString, Unit,
};
use raft::core::SnapshotMeta;
use raft::telemetry::{Kind, METRICS};
use raft::{Config, EntryId};

use crate::support::{Cluster, CommandRecorder, Stores, address, executor, run_in_own_process};

/// The kind and the reported values of each metric.
type Samples = Arc<Mutex<BTreeMap<String, (Kind, Vec<f64>)>>>;

/// The samples, and the counters that were described.
#[derive(Clone, Default)]
struct TestRecorder(Samples, Arc<Mutex<Vec<KeyName>>>);

struct MetricHandle {
    samples: Samples,
    name: String,
    kind: Kind,
}

impl MetricHandle {
    fn push(&self, value: f64) {
        let mut samples = self.samples.lock().unwrap_or_else(PoisonError::into_inner);
        samples.entry(self.name.clone()).or_insert_with(|| (self.kind, Vec::new())).1.push(value);
    }
}

impl CounterFn for MetricHandle {
    fn increment(&self, value: u64) {
        // Counters are created at 0, which does not count as a report.
        if value > 0 {
            self.push(f64::from(u32::try_from(value).unwrap()));
        }
    }

    fn absolute(&self, _: u64) {
        panic!("counters should only be incremented");
    }
}

impl GaugeFn for MetricHandle {
    fn increment(&self, _: f64) {
        panic!("gauges should only be set");
    }

    fn decrement(&self, _: f64) {
        panic!("gauges should only be set");
    }

    fn set(&self, value: f64) {
        self.push(value);
    }
}

impl HistogramFn for MetricHandle {
    fn record(&self, value: f64) {
        self.push(value);
    }
}

impl TestRecorder {
    fn handle(&self, key: &Key, kind: Kind) -> Arc<MetricHandle> {
        Arc::new(MetricHandle { samples: Arc::clone(&self.0), name: key.name().to_owned(), kind })
    }
}

impl Recorder for TestRecorder {
    fn describe_counter(&self, name: KeyName, _: Option<Unit>, _: SharedString) {
        self.1.lock().unwrap().push(name);
    }
    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        Counter::from_arc(self.handle(key, Kind::Counter))
    }

    fn register_gauge(&self, key: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::from_arc(self.handle(key, Kind::Gauge))
    }

    fn register_histogram(&self, key: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::from_arc(self.handle(key, Kind::Histogram))
    }
}

#[tokio::test]
async fn reported_metrics_match_documented_metrics() {
    run_in_own_process!();
    let recorder = TestRecorder::default();
    let samples = Arc::clone(&recorder.0);
    metrics::set_global_recorder(recorder).expect("no other test should install a recorder");

    let mut cluster =
        Cluster::bootstrapped(&["a", "b", "c"], Config { trailing_logs: 0, ..Config::default() }).await;
    let leader = cluster.leader().await.raft.clone();
    leader.propose("x").await.unwrap();
    leader.barrier().await.unwrap();
    leader.verify_leader().await.unwrap();
    leader.snapshot().await.unwrap();
    let meta = SnapshotMeta { last: EntryId::new(1, 1), size: 2, ..SnapshotMeta::default() };
    leader.restore(meta, io::Cursor::new(b"y\n")).await.unwrap();
    cluster.add("d").await;
    leader.add_voter("d".into(), address("d").into(), None).await.unwrap();

    let missing = || -> Vec<&str> {
        let samples = samples.lock().unwrap_or_else(PoisonError::into_inner);
        METRICS.iter().map(|metric| metric.name).filter(|name| !samples.contains_key(*name)).collect()
    };
    for n in 0..6000 {
        if missing().is_empty() {
            break;
        }
        // Saturation is reported only periodically, and only under load.
        leader.propose(format!("{n}")).await.unwrap();
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert_eq!(missing(), [""; 0]);
    let samples = samples.lock().unwrap_or_else(PoisonError::into_inner);
    let known: BTreeMap<&str, Kind> = METRICS.iter().map(|metric| (metric.name, metric.kind)).collect();
    for (name, (kind, values)) in &*samples {
        assert_eq!(known.get(name.as_str()), Some(kind), "{name}");
        assert!(values.iter().all(|value| value.is_finite() && *value >= 0.0), "{name}: {values:?}");
    }
    assert!(samples["raft_thread_main_saturation"].1.iter().all(|part| *part <= 1.0));
    assert_eq!(samples["raft_peers"].1.last(), Some(&4.0));
    assert_eq!(samples["raft_restore"].1, [1.0]);
    assert_eq!(samples["raft_barrier"].1, [1.0]);
}

#[tokio::test(start_paused = true)]
async fn server_reports_milliseconds_to_its_own_recorder() {
    let (mut cluster, recorder) = (Cluster::in_memory(Config::default()), TestRecorder::default());
    let executor = executor().with_recorder(recorder.clone());
    cluster.add_with("a", Stores::default(), CommandRecorder::default(), |it| it.executor(executor)).await;
    assert!(recorder.1.lock().unwrap().contains(&"raft_apply".into()));
    let _cluster = cluster.with_voters(&["b"]).await;
    tokio::time::sleep(Duration::from_secs(3)).await;
    let latest = |name| *recorder.0.lock().unwrap().get::<str>(name).unwrap().1.last().unwrap();
    assert!((1900.0..4000.0).contains(&latest("raft_leader_oldestLogAge")));
    assert!(latest("raft_leader_lastContact") <= 50.0);
}

#[test]
fn every_metric_is_documented() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/metrics.md");
    let text = std::fs::read_to_string(path).unwrap();
    let kind = |kind| match kind {
        Kind::Counter => "counter",
        Kind::Gauge => "gauge",
        Kind::Histogram => "histogram",
    };
    let table: String = METRICS
        .iter()
        .map(|metric| format!("| `{}` | {} | {} |\n", metric.name, kind(metric.kind), metric.meaning))
        .collect();
    if std::env::var_os("UPDATE_DOCS").is_some() {
        let (before, rest) =
            text.split_once("<!-- metrics -->\n").expect("the metrics marker should be in the document");
        let (_, after) =
            rest.split_once("<!-- /metrics -->\n").expect("the metrics marker should be in the document");
        let head = "| metric | kind | meaning |\n|---|---|---|\n";
        let new = format!("{before}<!-- metrics -->\n{head}{table}<!-- /metrics -->\n{after}");
        std::fs::write(path, new).unwrap();
        return;
    }
    assert!(text.contains(&table), "run this test with UPDATE_DOCS=1");
}
