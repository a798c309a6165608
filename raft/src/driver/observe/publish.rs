//! Collects the state of the actor for publication.

use crate::driver::metrics::{Metrics, collect_metrics};
use crate::driver::state::Actor;

impl Actor {
    fn log_integrity(&mut self) {
        let rivals = self.core.rivals().len();
        if std::mem::replace(&mut self.repair.logged_rivals, rivals) < rivals {
            let servers: Vec<_> = self.core.rivals().map(|peer| peer.id.as_str()).collect();
            tracing::warn!(
                ?servers,
                "these servers may have another history, after a recovery or a rollback"
            );
            self.publisher.mark_changed();
        }
        let current = (self.core.superseded_by(), self.core.conflict());
        if std::mem::replace(&mut self.repair.logged, current) == current {
            return;
        }
        self.publisher.mark_changed();
        match current {
            (Some(successor), _) => {
                tracing::error!(%successor, "this server is fenced, because another side of its cluster continues; it keeps its data");
            }
            (_, Some(index)) => {
                tracing::error!(%index, "the leader lacks entries that are committed here, so a majority has lost data; this server keeps its own");
            }
            (None, None) => tracing::info!("this server takes part in its cluster again"),
        }
    }

    /// Publishes immediately, so that a caller that is notified of a change finds it in the metrics.
    pub(in crate::driver) fn publish_now(&mut self) {
        self.publisher.mark_changed();
        self.publish();
    }

    pub(in crate::driver) fn current_metrics(&self) -> Metrics {
        let metrics = collect_metrics(&self.core, &self.observers, self.snapshot_tasks.failure.as_deref());
        let applying_through = self.feed.applying_through(metrics.applied_index);
        Metrics {
            quarantined: self.repair.is_quarantined(),
            applying_through,
            called_by: self.called_by.clone(),
            ..metrics
        }
    }

    pub(in crate::driver) fn publish(&mut self) {
        self.log_integrity();
        self.publisher.mark_behind();
        let now = self.now();
        if self.publisher.is_due(now) {
            self.publisher.publish(now, &self.core, self.current_metrics());
        }
    }
}
