//! The background tasks and HTTP endpoints that repair a running server and take its backups.

use std::sync::Arc;
use std::time::Duration;

use autopilot::Supervisor;
use autopilot_operator::Operator;
use autopilot_operator::http::Endpoint;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use raft::internals::Scrubber;
use tokio::sync::mpsc;

use crate::cluster::replica::Replica;
use crate::cluster::{agreement, formats};
use crate::config::ServerConfig;
use crate::maintenance::backup::schedule::Schedule;
use crate::maintenance::conditions::Conditions;
use crate::maintenance::recovery;
use crate::maintenance::recovery::endpoints::Recoverer;
use crate::maintenance::repair::events::{self, Event, Events};
use crate::maintenance::repair::handle::{Inbox, Repairer};
use crate::maintenance::repair::identity::IdentityCopy;
use crate::maintenance::repair::verify::Verifier;
use crate::maintenance::repair::{rebuild, scrub, task, transfer};

/// What startup hands to these tasks.
pub(super) struct StartupParts {
    pub(super) scrubber: Scrubber,
    pub(super) identity: IdentityCopy,
    /// The events wait in `queue` until a task delivers them.
    pub(super) events: Events,
    pub(super) queue: mpsc::Receiver<Event>,
}

pub(super) struct Maintenance {
    replica: Arc<Replica>,
    pub(super) conditions: Arc<Conditions>,
    pub(super) verifier: Arc<Verifier>,
    events: Events,
    check_interval: Duration,
    /// Consumed by [`Maintenance::tasks`].
    startup_parts: Mutex<Option<(StartupParts, Inbox)>>,
}

impl Maintenance {
    pub(super) fn new(replica: &Arc<Replica>, startup_parts: StartupParts, settings: &ServerConfig) -> Self {
        let (replica, events) = (Arc::clone(replica), startup_parts.events.clone());
        let check_interval = settings.check_interval();
        let (repairer, inbox) = Repairer::new(&replica, check_interval);
        let schedule = Arc::new(Schedule::new(
            Arc::clone(&replica),
            settings.backup.clone(),
            settings.cluster_name.clone(),
        ));
        let conditions = Arc::new(Conditions {
            replica: Arc::clone(&replica),
            repairer,
            schedule,
            other_sides: Arc::default(),
        });
        let verifier = Arc::new(Verifier::new(Arc::clone(&replica), conditions.repairer.clone()));
        Self {
            replica,
            conditions,
            verifier,
            events,
            check_interval,
            startup_parts: Mutex::new(Some((startup_parts, inbox))),
        }
    }

    pub(super) fn endpoints(&self, operator: &Arc<Operator>) -> Vec<Endpoint> {
        let Conditions { repairer, other_sides, .. } = &*self.conditions;
        let recoverer = Recoverer::new(
            Arc::clone(&self.replica),
            repairer.clone(),
            self.events.clone(),
            Arc::clone(other_sides),
        );
        [
            transfer::endpoints(&self.replica),
            agreement::endpoints(&self.replica),
            events::endpoints(operator),
            self.conditions.schedule.endpoints(),
            self.verifier.endpoints(),
            repairer.endpoints(),
            rebuild::endpoints(&self.replica),
            recovery::endpoints::all(&recoverer),
            recovery::sides::endpoints(&recoverer),
        ]
        .concat()
    }

    /// Returns the tasks to run until the server stops.
    pub(super) fn tasks(&self, supervisor: Arc<Supervisor>) -> Vec<BoxFuture<'static, ()>> {
        let Some((StartupParts { scrubber, identity, events, queue }, inbox)) =
            self.startup_parts.lock().take()
        else {
            return Vec::new();
        };
        let replica = &self.replica;
        let conditions = Arc::clone(&self.conditions);
        vec![
            Box::pin(formats::compact_old_entries(Arc::clone(replica))),
            Box::pin(events::deliver(Arc::clone(replica), queue)),
            Box::pin(scrub::run(Arc::clone(replica), scrubber, identity, events, self.check_interval)),
            Box::pin(task::run(
                Arc::clone(replica),
                Arc::clone(&self.verifier),
                self.events.clone(),
                supervisor,
                inbox,
            )),
            Box::pin(Arc::clone(&conditions.other_sides).run(Arc::clone(replica))),
            Box::pin(events::report_step_downs(Arc::clone(replica), self.events.clone())),
            Box::pin(
                Arc::clone(&conditions.schedule).run(move || Arc::clone(&conditions).backups_of_others()),
            ),
        ]
    }
}
