//! The watcher's gauges.

use std::collections::BTreeSet;

use autopilot_etcd::{Report, WatcherMode};

/// A gauge's name and the name of its member.
type Series = (&'static str, String);

/// The series that have been set. The registry cannot delete one, so those without a current value become NaN.
#[derive(Default)]
pub(super) struct Gauges(BTreeSet<Series>);

fn set(name: &'static str, help: &'static str, value: bool) {
    metrics::describe_gauge!(name, help);
    metrics::gauge!(name).set(u8::from(value));
}

impl Gauges {
    #[allow(clippy::cast_precision_loss, reason = "gauges are floating-point numbers")]
    pub(super) fn report(&mut self, report: Option<&Report>) {
        set(
            "autopilot_watch_acting",
            "1 if this watcher acts on the cluster, else 0",
            report.is_some_and(|it| it.duty == WatcherMode::Acting),
        );
        let alarm = report.is_some_and(|report| report.notes.iter().any(|note| note.code == "alarm"));
        set("autopilot_etcd_alarm", "1 while etcd reports a NOSPACE or CORRUPT alarm, else 0", alarm);
        let mut current = BTreeSet::new();
        for (report, server) in
            report.iter().flat_map(|report| report.state.servers.values().map(move |it| (report, it)))
        {
            let member = if server.name.is_empty() { server.id.to_string() } else { server.name.to_string() };
            let database = report.databases.iter().find(|database| database.member == server.id);
            let lag = report.state.last.index.0.saturating_sub(server.stats.last_index.0);
            for (name, help, value) in [
                (
                    "autopilot_etcd_member_healthy",
                    "1 if the member is healthy, else 0",
                    Some(server.health.healthy.into()),
                ),
                (
                    "autopilot_etcd_member_voter",
                    "1 for a voter, 0 for a learner",
                    Some(server.is_voter().into()),
                ),
                ("autopilot_etcd_member_leader", "1 for the leader, else 0", Some(server.is_leader().into())),
                (
                    "autopilot_etcd_member_lag_entries",
                    "entries by which the member trails the leader",
                    Some(lag),
                ),
                (
                    "autopilot_etcd_member_db_size_bytes",
                    "size of the database file",
                    database.map(|it| it.size),
                ),
                (
                    "autopilot_etcd_member_db_in_use_bytes",
                    "database size after a defragmentation",
                    database.map(|it| it.in_use),
                ),
                ("autopilot_etcd_member_db_quota_bytes", "database quota", database.and_then(|it| it.quota)),
            ] {
                let Some(value) = value else { continue };
                metrics::describe_gauge!(name, help);
                metrics::gauge!(name, "member" => member.clone()).set(value as f64);
                current.insert((name, member.clone()));
            }
        }
        for (name, member) in self.0.difference(&current) {
            metrics::gauge!(*name, "member" => member.clone()).set(f64::NAN);
        }
        self.0 = current;
    }
}
