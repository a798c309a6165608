//! Operator overrides and stop holds, and the requests that set and lift them.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use raft_types::{ServerId, Time};
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::{CopyOnWrite, EventKind, Reason, duration_text};

/// The initiator of an action: autopilot itself, or an operator under a name that the application chooses.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Actor(Cow<'static, str>);

impl Actor {
    /// Autopilot, acting automatically.
    pub const AUTOPILOT: Self = Self(Cow::Borrowed("autopilot"));
    /// An anonymous caller.
    pub const REQUESTER: Self = Self(Cow::Borrowed("requester"));

    /// Creates a named actor.
    #[must_use]
    pub fn named(name: impl Into<Cow<'static, str>>) -> Self {
        Self(name.into())
    }

    /// Returns the name that events and the audit log show.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Actor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

/// The author, reason and time of an override: an operator's cordon, drain, pause or maintenance window, which applies
/// until it is lifted or expires.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the remaining fields are self-explanatory")]
pub struct Override {
    pub by: Actor,
    /// The operator's reason; may be empty.
    #[serde(default)]
    pub why: String,
    pub at: Time,
}

/// A temporary pause of automatic changes.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Pause {
    /// Who paused autopilot, why and when.
    #[serde(flatten)]
    pub order: Override,
    /// When the pause expires.
    pub until: Time,
}

/// A maintenance window for one server or the whole cluster. Failures that it covers trigger no changes.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the remaining fields are self-explanatory")]
pub struct MaintenanceWindow {
    /// The server, or `None` for the whole cluster.
    #[serde(default)]
    pub server: Option<ServerId>,
    pub from: Time,
    pub until: Time,
    /// Who scheduled the window, why and when.
    #[serde(flatten)]
    pub order: Override,
}

impl MaintenanceWindow {
    /// Whether it is open.
    #[must_use]
    pub fn is_open(&self, now: Time) -> bool {
        self.from <= now && now < self.until
    }

    /// Returns whether the windows overlap and have the same server, author, reason and length.
    fn duplicates(&self, other: &Self) -> bool {
        let attribution = |window: &Self| (window.order.by.clone(), window.order.why.clone());
        let length = |window: &Self| window.until.since(window.from);
        let same = self.server == other.server
            && attribution(self) == attribution(other)
            && length(self) == length(other);
        same && self.from < other.until && other.from < self.until
    }
}

/// The set of active operator overrides. Times are on the clock of the autopilot instance that holds it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Overrides {
    /// The pause of automatic changes, if any.
    pub paused: Option<Pause>,
    /// Servers that are neither promoted nor given leadership.
    pub cordoned: CopyOnWrite<BTreeMap<ServerId, Override>>,
    /// Servers that give up leadership and are demoted. A drained server also counts as cordoned.
    pub drained: CopyOnWrite<BTreeMap<ServerId, Override>>,
    /// Current and future maintenance windows.
    pub windows: CopyOnWrite<Vec<MaintenanceWindow>>,
    /// The stop holds, and when each expires. An approval to stop a server places a hold, under which the server counts
    /// as down until it has restarted and is healthy.
    pub leaving: CopyOnWrite<BTreeMap<ServerId, Time>>,
}

impl Overrides {
    /// The maximum number of overrides of each kind.
    pub const OVERRIDES_MAX: usize = 4_096;
    /// The maximum length of an actor name, a reason or a server id, in bytes.
    pub const TEXT_BYTES_MAX: usize = 1_024;
    /// The maximum duration of a pause or window, and the maximum delay before a window starts.
    pub const SPAN_MAX: Duration = Duration::from_secs(365 * 86_400);
    /// The longest time that a stop hold lasts. Stops and steps that depend on the server are refused during that time.
    pub const LEAVING: Duration = Duration::from_secs(60);

    /// Applies a request and returns whether anything changed.
    ///
    /// # Errors
    /// See [`InvalidOverride`]. The request is not applied.
    pub fn apply(
        &mut self,
        request: OverrideRequest,
        by: &Actor,
        now: Time,
    ) -> Result<bool, InvalidOverride> {
        self.expire(now);
        let entry = Self::new_override(&request, by, now)?;
        match request {
            OverrideRequest::Cordon { server, .. } => Self::insert(&mut self.cordoned, server, entry),
            OverrideRequest::Uncordon { server } => {
                Ok(self.release_stop_hold(&server) | self.cordoned.remove(&server).is_some())
            }
            OverrideRequest::Drain { server, .. } => Self::insert(&mut self.drained, server, entry),
            OverrideRequest::Undrain { server } => {
                Ok(self.release_stop_hold(&server) | self.drained.remove(&server).is_some())
            }
            OverrideRequest::Pause { lasts, .. } => {
                check_span(lasts)?;
                self.paused = Some(Pause { order: entry, until: now + lasts });
                Ok(true)
            }
            OverrideRequest::Resume => Ok(self.paused.take().is_some()),
            OverrideRequest::Schedule { server, starts_in, lasts, .. } => {
                check_span(lasts)?;
                if starts_in > Self::SPAN_MAX {
                    return Err(InvalidOverride::Span);
                }
                let from = now + starts_in;
                let window = MaintenanceWindow { server, from, until: from + lasts, order: entry };
                let duplicate = self.windows.iter().position(|other| window.duplicates(other));
                if duplicate.is_none() && self.windows.len() >= Self::OVERRIDES_MAX {
                    return Err(InvalidOverride::TooMany);
                }
                duplicate.into_iter().for_each(|at| drop(self.windows.remove(at)));
                self.windows.push(window);
                Ok(true)
            }
            OverrideRequest::EndWindow { server, why } => Ok(self
                .remove_windows(|window| window.server.as_ref() == Some(&server) && window.order.why == why)),
            OverrideRequest::Unschedule { server } => {
                Ok(self.remove_windows(|window| window.server == server))
            }
        }
    }

    /// Removes the maintenance windows that match, and returns whether there were any.
    fn remove_windows(&mut self, matches: impl Fn(&MaintenanceWindow) -> bool) -> bool {
        let before = self.windows.len();
        self.windows.retain(|window| !matches(window));
        self.windows.len() != before
    }

    fn new_override(request: &OverrideRequest, by: &Actor, now: Time) -> Result<Override, InvalidOverride> {
        let why = request.why();
        let id = request.server().map_or("", ServerId::as_str);
        let bytes = why.len().max(by.as_str().len()).max(id.len());
        if bytes > Self::TEXT_BYTES_MAX {
            return Err(InvalidOverride::TooLong { bytes });
        }
        Ok(Override { by: by.clone(), why: why.to_owned(), at: now })
    }

    /// Releases the server's stop hold and returns whether it had one.
    pub(crate) fn release_stop_hold(&mut self, server: &ServerId) -> bool {
        self.leaving.contains_key(server) && self.leaving.remove(server).is_some()
    }

    /// Adds an override. An existing one keeps its original author, reason and time.
    fn insert(
        entries: &mut BTreeMap<ServerId, Override>,
        server: ServerId,
        entry: Override,
    ) -> Result<bool, InvalidOverride> {
        if entries.contains_key(&server) {
            return Ok(false);
        }
        if entries.len() >= Self::OVERRIDES_MAX {
            return Err(InvalidOverride::TooMany);
        }
        entries.insert(server, entry);
        Ok(true)
    }

    /// Returns whether an override or a stop hold bars the server from promotion and leadership.
    #[must_use]
    pub fn is_blocked(&self, server: &ServerId, now: Time) -> bool {
        self.blocked_by(server, now).is_some()
    }

    /// Returns why the server is barred from promotion and leadership, if it is.
    #[must_use]
    pub fn blocked_by(&self, server: &ServerId, now: Time) -> Option<Reason> {
        if let Some(Override { by, why, .. }) = self.drained.get(server) {
            return Some(Reason::Drained { by: by.clone(), why: why.clone() });
        }
        if let Some(Override { by, why, .. }) = self.cordoned.get(server) {
            return Some(Reason::Cordoned { by: by.clone(), why: why.clone() });
        }
        let leaving = || Some(Reason::Leaving { left: self.stop_hold_remaining(server, now)? });
        self.maintenance_reason(Some(server), now).or_else(leaving)
    }

    /// Returns the remaining time of the server's stop hold, if any.
    pub(crate) fn stop_hold_remaining(&self, server: &ServerId, now: Time) -> Option<Duration> {
        self.leaving.get(server).filter(|until| now < **until).map(|until| until.since(now))
    }

    /// Returns whether the server has a stop hold.
    pub(crate) fn is_held(&self, server: &ServerId, now: Time) -> bool {
        self.stop_hold_remaining(server, now).is_some()
    }

    /// Returns a refusal for each of these servers that has a stop hold.
    pub(crate) fn stop_holds<'a>(
        &self,
        servers: impl Iterator<Item = &'a ServerId>,
        now: Time,
    ) -> impl Iterator<Item = Reason> {
        servers.filter_map(move |id| {
            Some(Reason::StopHold { server: id.clone(), left: self.stop_hold_remaining(id, now)? })
        })
    }

    /// The pause, while it lasts.
    pub(crate) fn pause_reason(&self, now: Time) -> Option<Reason> {
        let Pause { order: entry, until } = self.paused.as_ref().filter(|pause| now < pause.until)?;
        Some(Reason::Paused { by: entry.by.clone(), why: entry.why.clone(), left: until.since(now) })
    }

    /// Returns the open maintenance window that ends last, for this server or (with `None`) the whole cluster.
    pub(crate) fn maintenance_reason(&self, server: Option<&ServerId>, now: Time) -> Option<Reason> {
        let open = self.windows.iter().filter(|w| w.server.as_ref() == server && w.is_open(now));
        let last = open.max_by_key(|window| window.until)?;
        let (by, why) = (last.order.by.clone(), last.order.why.clone());
        Some(Reason::Maintenance { by, why, left: last.until.since(now) })
    }

    /// Checks that the server has no open maintenance window of its own.
    pub(crate) fn check_maintenance(&self, server: &ServerId, now: Time) -> Result<(), Reason> {
        match self.maintenance_reason(Some(server), now) {
            Some(window) => Err(window),
            None => Ok(()),
        }
    }

    /// Removes expired overrides and stop holds.
    pub fn expire(&mut self, now: Time) {
        if self.paused.as_ref().is_some_and(|pause| pause.until <= now) {
            self.paused = None;
        }
        // Check first, because a mutation may copy the collection.
        if self.windows.iter().any(|window| window.until <= now) {
            self.windows.retain(|window| now < window.until);
        }
        if self.leaving.values().any(|until| *until <= now) {
            self.leaving.retain(|_, until| now < *until);
        }
    }

    /// Returns whether there are no overrides or stop holds.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.paused.is_none()
            && self.cordoned.is_empty()
            && self.drained.is_empty()
            && self.windows.is_empty()
            && self.leaving.is_empty()
    }
}

fn check_span(lasts: Duration) -> Result<(), InvalidOverride> {
    if lasts.is_zero() || lasts > Overrides::SPAN_MAX { Err(InvalidOverride::Span) } else { Ok(()) }
}

/// A request to set or lift an operator override, which the HTTP API calls an "order".
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "order", rename_all = "kebab-case")]
#[non_exhaustive]
#[allow(missing_docs, reason = "the remaining fields are self-explanatory")]
pub enum OverrideRequest {
    /// Bars the server from promotion and leadership. It keeps its current role.
    Cordon {
        /// The server; it need not be a member.
        server: ServerId,
        why: String,
    },
    /// Lifts that override, and releases any stop hold on the server.
    Uncordon { server: ServerId },
    /// Transfers leadership away from the server and demotes it as soon as that is safe. It regains neither role.
    Drain {
        /// The server; it need not be a member.
        server: ServerId,
        why: String,
    },
    /// Lifts that override, and releases any stop hold on the server.
    Undrain { server: ServerId },
    /// Pauses automatic changes; explicit requests are still served. Replaces an earlier pause.
    Pause {
        /// The duration: greater than zero and at most [`Overrides::SPAN_MAX`].
        #[serde(with = "duration_text")]
        lasts: Duration,
        why: String,
    },
    /// Ends the pause.
    Resume,
    /// Schedules a maintenance window. Replaces an overlapping window that is otherwise identical, so a retry after
    /// a lost response is safe.
    Schedule {
        /// The server, or `None` for the whole cluster.
        server: Option<ServerId>,
        /// When it begins, at most [`Overrides::SPAN_MAX`] from now.
        #[serde(with = "duration_text")]
        starts_in: Duration,
        /// The duration: greater than zero and at most [`Overrides::SPAN_MAX`].
        #[serde(with = "duration_text")]
        lasts: Duration,
        why: String,
    },
    /// Cancels the windows of this server that have this reason, and keeps its others.
    EndWindow { server: ServerId, why: String },
    /// Cancels all windows of this server, or all cluster-wide windows.
    Unschedule {
        /// The server, or `None` for the whole cluster.
        server: Option<ServerId>,
    },
}

impl OverrideRequest {
    fn why(&self) -> &str {
        match self {
            Self::Cordon { why, .. }
            | Self::Drain { why, .. }
            | Self::Pause { why, .. }
            | Self::Schedule { why, .. }
            | Self::EndWindow { why, .. } => why,
            Self::Uncordon { .. } | Self::Undrain { .. } | Self::Resume | Self::Unschedule { .. } => "",
        }
    }

    /// Returns the affected server, if any.
    #[must_use]
    pub const fn server(&self) -> Option<&ServerId> {
        match self {
            Self::Cordon { server, .. }
            | Self::Uncordon { server }
            | Self::Drain { server, .. }
            | Self::Undrain { server }
            | Self::EndWindow { server, .. } => Some(server),
            Self::Schedule { server, .. } | Self::Unschedule { server } => server.as_ref(),
            Self::Pause { .. } | Self::Resume => None,
        }
    }

    /// Returns the event kind for the event log.
    #[must_use]
    pub const fn event(&self) -> EventKind {
        match self {
            Self::Cordon { .. } => EventKind::Cordoned,
            Self::Uncordon { .. } => EventKind::Uncordoned,
            Self::Drain { .. } => EventKind::Draining,
            Self::Undrain { .. } => EventKind::Undrained,
            Self::Pause { .. } => EventKind::Paused,
            Self::Resume => EventKind::Resumed,
            Self::Schedule { .. } => EventKind::Scheduled,
            Self::Unschedule { .. } | Self::EndWindow { .. } => EventKind::Unscheduled,
        }
    }

    /// Returns the reason for the event log.
    #[must_use]
    pub fn reason(&self, by: &Actor) -> Reason {
        let (by, why) = (by.clone(), self.why().to_owned());
        match self {
            Self::Cordon { .. } => Reason::Cordoned { by, why },
            Self::Drain { .. } => Reason::Drained { by, why },
            Self::Pause { lasts, .. } => Reason::Paused { by, why, left: *lasts },
            Self::Schedule { lasts, .. } => Reason::Maintenance { by, why, left: *lasts },
            Self::Uncordon { .. }
            | Self::Undrain { .. }
            | Self::Resume
            | Self::Unschedule { .. }
            | Self::EndWindow { .. } => Reason::Requested,
        }
    }
}

/// A rejected operator override. Nothing was changed; a retry of the same request fails again.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[non_exhaustive]
pub enum InvalidOverride {
    /// There are too many active overrides. Lift some first.
    #[error("too many operator overrides: the limit is {}", Overrides::OVERRIDES_MAX)]
    TooMany,
    /// The name, the reason or the server's id is too long.
    #[error("a name, reason or id of {bytes} bytes is too long; the limit is {}", Overrides::TEXT_BYTES_MAX)]
    TooLong {
        /// The length in bytes.
        bytes: usize,
    },
    /// The duration is zero, or the duration or start delay is too long.
    #[error("the duration must be greater than zero and at most {} days", Overrides::SPAN_MAX.as_secs() / 86_400)]
    Span,
}

/// The result of a safe-to-stop check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StopResponse {
    /// The server that was checked.
    pub server: ServerId,
    /// Whether it is safe to stop.
    pub safe: bool,
    /// The failure tolerance after the stop, if the stop is safe.
    pub failure_tolerance: usize,
    /// Every reason against it; none if it is safe.
    pub reasons: Vec<Reason>,
}

/// The result of a request to leave the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LeaveResponse {
    /// The server is no longer a member.
    Left,
    /// It is the last server. It remains the only member, so it recovers its cluster and data on restart.
    Last,
    /// It may leave, but is the leader. After a leadership transfer, the next leader removes it.
    Leads,
    /// The quorum depends on it, so it remains a member.
    Needed {
        /// Why, with the numbers.
        reason: Reason,
        /// Whether that may change within seconds, because a server is joining, catching up or recovering.
        soon: bool,
    },
}
