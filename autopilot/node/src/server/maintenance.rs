//! The background tasks and HTTP endpoints that repair a running server and take its backups.

use std::sync::Arc;

use autopilot_operator::Operator;
use autopilot_operator::http::Endpoint;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use raft::storage::Scrubber;
use tokio::sync::mpsc;

use crate::backup::schedule::Schedule;
use crate::config::BackupConfig;
use crate::membership::Membership;
use crate::recovery;
use crate::repair::conditions::Conditions;
use crate::repair::events::{self, Event, Events};
use crate::repair::handle::{Inbox, Repairer};
use crate::repair::identity::IdentityCopy;
use crate::repair::verify::Verifier;
use crate::repair::{rebuild, scrub, task, transfer};

/// What startup hands to these tasks.
pub(super) struct StartupParts {
    pub(super) scrubber: Scrubber,
    pub(super) identity: IdentityCopy,
    /// The events wait in `queue` until a task delivers them.
    pub(super) events: Events,
    pub(super) queue: mpsc::Receiver<Event>,
}

pub(super) struct Maintenance {
    membership: Arc<Membership>,
    pub(super) conditions: Arc<Conditions>,
    pub(super) verifier: Arc<Verifier>,
    events: Events,
    /// Consumed by [`Maintenance::tasks`].
    startup_parts: Mutex<Option<(StartupParts, Inbox)>>,
}

impl Maintenance {
    pub(super) fn new(
        membership: &Arc<Membership>,
        startup_parts: StartupParts,
        backup: Option<BackupConfig>,
    ) -> Self {
        let (membership, events) = (Arc::clone(membership), startup_parts.events.clone());
        let (repairer, inbox) = Repairer::new(&membership);
        let schedule = Arc::new(Schedule::new(Arc::clone(&membership), backup));
        let conditions = Arc::new(Conditions { membership: Arc::clone(&membership), repairer, schedule });
        let verifier = Arc::new(Verifier::new(Arc::clone(&membership), conditions.repairer.clone()));
        Self {
            membership,
            conditions,
            verifier,
            events,
            startup_parts: Mutex::new(Some((startup_parts, inbox))),
        }
    }

    pub(super) fn endpoints(&self, operator: &Arc<Operator>) -> Vec<Endpoint> {
        let repairer = &self.conditions.repairer;
        [
            transfer::endpoints(&self.membership),
            events::endpoints(operator),
            self.conditions.schedule.endpoints(),
            self.verifier.endpoints(),
            repairer.endpoints(),
            rebuild::endpoints(&self.membership),
            recovery::endpoints::all(Arc::clone(&self.membership), repairer.clone(), self.events.clone()),
        ]
        .concat()
    }

    /// Returns the tasks to run until the server stops.
    pub(super) fn tasks(&self) -> Vec<BoxFuture<'static, ()>> {
        let Some((StartupParts { scrubber, identity, events, queue }, inbox)) =
            self.startup_parts.lock().take()
        else {
            return Vec::new();
        };
        let (membership, conditions) = (&self.membership, Arc::clone(&self.conditions));
        vec![
            Box::pin(events::deliver(Arc::clone(membership), queue)),
            Box::pin(scrub::run(Arc::clone(membership), scrubber, identity, events)),
            Box::pin(task::run(
                Arc::clone(membership),
                Arc::clone(&self.verifier),
                self.events.clone(),
                inbox,
            )),
            Box::pin(recovery::relatives::run(Arc::clone(membership))),
            Box::pin(events::report_step_downs(Arc::clone(membership), self.events.clone())),
            Box::pin(
                Arc::clone(&conditions.schedule).run(move || Arc::clone(&conditions).backups_of_others()),
            ),
        ]
    }
}
