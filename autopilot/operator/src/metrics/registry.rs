//! A recorder for one server, so that several servers in a process keep their metrics apart.

use std::collections::HashMap;
use std::sync::Arc;

use metrics::{
    Counter, CounterFn, Gauge, GaugeFn, Histogram, HistogramFn, Key, KeyName, Metadata, Recorder,
    SharedString, Unit,
};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusRecorder};
use parking_lot::{Mutex, RwLock};

use super::json::{Report, Summary};

/// The quantiles that are exported to Prometheus, computed over the last minute.
const QUANTILES: [f64; 5] = [0.0, 0.5, 0.9, 0.99, 1.0];

/// The metrics of one server. Cheap to clone.
///
/// Every value also goes to the program's global recorder, if one was installed before the server started. Names
/// that begin with `raft_` are served with Consul's prefix `consul_`.
#[derive(Clone, Debug)]
pub struct Metrics(Arc<Registry>);

#[derive(Debug)]
struct Registry {
    prometheus: PrometheusRecorder,
    counters: Table<Counter, u64>,
    gauges: Table<Gauge, f64>,
    histograms: Table<Histogram, Summary>,
}

type Table<H, V> = RwLock<HashMap<Key, Arc<Series<H, V>>>>;

/// One series: its handles in the Prometheus recorder and the global one, and its value for the JSON format.
#[derive(Debug)]
struct Series<H, V> {
    handles: Vec<H>,
    value: Mutex<V>,
}

impl Metrics {
    /// Creates an empty registry.
    #[must_use]
    #[allow(clippy::missing_panics_doc, reason = "the list of quantiles is not empty")]
    pub fn new() -> Self {
        let prometheus =
            PrometheusBuilder::new().set_quantiles(&QUANTILES).expect("not empty").build_recorder();
        Self(Arc::new(Registry {
            prometheus,
            counters: Table::default(),
            gauges: Table::default(),
            histograms: Table::default(),
        }))
    }

    /// Runs a function whose uses of the [`metrics`] macros go to this registry.
    pub fn record<T>(&self, report: impl FnOnce() -> T) -> T {
        metrics::with_local_recorder(self, report)
    }

    /// Runs a future whose uses of the [`metrics`] macros go to this registry.
    pub async fn scope<T>(&self, future: impl Future<Output = T>) -> T {
        let mut future = std::pin::pin!(future);
        std::future::poll_fn(|cx| self.record(|| future.as_mut().poll(cx))).await
    }

    /// Returns all metrics in the Prometheus text format.
    #[must_use]
    pub fn render(&self) -> String {
        self.0.prometheus.handle().render()
    }

    pub(crate) fn upkeep(&self) {
        self.0.prometheus.handle().run_upkeep();
    }

    pub(crate) fn json(&self) -> Report {
        fn values<H, V: Copy>(table: &Table<H, V>) -> Vec<(Key, V)> {
            let table = table.read();
            let mut values: Vec<_> =
                table.iter().map(|(key, series)| (exported_key(key), *series.value.lock())).collect();
            values.sort_by(|one, other| one.0.cmp(&other.0));
            values
        }
        Report::new(&values(&self.0.gauges), &values(&self.0.counters), &values(&self.0.histograms))
    }

    fn series<H: Send, V: Default>(
        &self,
        table: &Table<H, V>,
        key: &Key,
        register: impl Fn(&dyn Recorder, &Key) -> H + Sync,
    ) -> Arc<Series<H, V>> {
        if let Some(series) = table.read().get(key) {
            return Arc::clone(series);
        }
        // On this thread the local recorder hides the global one, so look it up on another thread, once per series.
        let global = std::thread::scope(|scope| {
            let find = || metrics::with_recorder(|global| register(global, key));
            std::thread::Builder::new().spawn_scoped(scope, find).ok()?.join().ok()
        });
        let handles = global.into_iter().chain([register(&self.0.prometheus, &exported_key(key))]).collect();
        Arc::clone(
            table.write().entry(key.clone()).or_insert(Arc::new(Series { handles, value: Mutex::default() })),
        )
    }
}

impl Default for Metrics {
    fn default() -> Self {
        Self::new()
    }
}

fn exported_name(name: &str) -> KeyName {
    format!("{}{name}", if name.starts_with("raft_") { "consul_" } else { "" }).into()
}

fn exported_key(key: &Key) -> Key {
    Key::from_parts(exported_name(key.name()), key.labels().cloned().collect::<Vec<_>>())
}

impl Recorder for Metrics {
    fn describe_counter(&self, name: KeyName, unit: Option<Unit>, help: SharedString) {
        self.0.prometheus.describe_counter(exported_name(name.as_str()), unit, help);
    }

    fn describe_gauge(&self, name: KeyName, unit: Option<Unit>, help: SharedString) {
        self.0.prometheus.describe_gauge(exported_name(name.as_str()), unit, help);
    }

    fn describe_histogram(&self, name: KeyName, unit: Option<Unit>, help: SharedString) {
        self.0.prometheus.describe_histogram(exported_name(name.as_str()), unit, help);
    }

    fn register_counter(&self, key: &Key, metadata: &Metadata<'_>) -> Counter {
        Counter::from_arc(
            self.series(&self.0.counters, key, |recorder, key| recorder.register_counter(key, metadata)),
        )
    }

    fn register_gauge(&self, key: &Key, metadata: &Metadata<'_>) -> Gauge {
        Gauge::from_arc(
            self.series(&self.0.gauges, key, |recorder, key| recorder.register_gauge(key, metadata)),
        )
    }

    fn register_histogram(&self, key: &Key, metadata: &Metadata<'_>) -> Histogram {
        Histogram::from_arc(
            self.series(&self.0.histograms, key, |recorder, key| recorder.register_histogram(key, metadata)),
        )
    }
}

impl CounterFn for Series<Counter, u64> {
    fn increment(&self, by: u64) {
        self.handles.iter().for_each(|handle| handle.increment(by));
        *self.value.lock() += by;
    }

    fn absolute(&self, value: u64) {
        self.handles.iter().for_each(|handle| handle.absolute(value));
        *self.value.lock() = value;
    }
}

impl GaugeFn for Series<Gauge, f64> {
    fn increment(&self, by: f64) {
        self.handles.iter().for_each(|handle| handle.increment(by));
        *self.value.lock() += by;
    }

    fn decrement(&self, by: f64) {
        self.increment(-by);
    }

    fn set(&self, value: f64) {
        self.handles.iter().for_each(|handle| handle.set(value));
        *self.value.lock() = value;
    }
}

impl HistogramFn for Series<Histogram, Summary> {
    fn record(&self, value: f64) {
        self.handles.iter().for_each(|handle| handle.record(value));
        self.value.lock().add(value);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn both_formats_report_only_this_registry() {
        let (metrics, other) = (Metrics::new(), Metrics::new());
        other.record(|| metrics::counter!("raft_apply").increment(100));
        metrics.record(|| {
            metrics::counter!("raft_apply").increment(5);
            metrics::counter!("autopilot_decisions", "reason" => "a,b").increment(2);
            metrics::gauge!("consul_raft_applied_index").set(7.0);
            metrics::gauge!("consul_autopilot_healthy").set(f64::NAN);
            [0.5, 2.5].into_iter().for_each(|value| metrics::histogram!("raft_commitTime").record(value));
        });
        assert!(metrics.render().contains("\nconsul_raft_apply 5\n"));
        let report = serde_json::to_value(metrics.json()).expect("JSON");
        assert_eq!(
            report["Gauges"],
            json!([{"Name": "consul.raft.applied_index", "Value": 7.0, "Labels": {}}])
        );
        let decisions =
            json!({"Name": "autopilot.decisions", "Count": 2, "Sum": 2.0, "Labels": {"reason": "a,b"}});
        let apply = json!({"Name": "consul.raft.apply", "Count": 5, "Sum": 5.0, "Labels": {}});
        assert_eq!(report["Counters"], json!([decisions, apply]));
        let commit = json!({"Name": "consul.raft.commitTime", "Count": 2, "Sum": 3.0, "Min": 0.5, "Max": 2.5, "Mean": 1.5, "Labels": {}});
        assert_eq!(report["Samples"], json!([commit]));
        assert!(report["Timestamp"].as_str().expect("a date").ends_with(" +0000 UTC"));
    }
}
