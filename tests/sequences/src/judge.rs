//! Checks the first five promises. It knows what users know: which servers run, Raft's configuration, and autopilot's responses.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use autopilot::internals::requests::{Request, Response};
use autopilot::membership::Configuration;
use autopilot::overrides::{LeaveResponse, OverrideRequest};
use autopilot::{Overrides, Reason, ServerId};

use crate::cluster::{Reply, Report};
use crate::setup::Shape;

/// How long the reported tolerance may ignore a failure.
pub(crate) const DETECTION: Duration = Duration::from_secs(6);
/// How long the leader may still take a server that has returned for one that is down.
const RETURN: Duration = Duration::from_secs(2);
/// How long a standby must have been a running member to count as ready.
const READY_AFTER: Duration = Duration::from_secs(10);

/// A broken promise, which the text names before a colon.
pub(crate) type Verdict<T = ()> = Result<T, String>;

/// Why a server must gain neither a vote nor leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Bar {
    Cordon,
    Drain,
    Window,
    /// Its stop is approved, and has not happened yet.
    Hold,
}

#[derive(Clone, Debug)]
pub(crate) struct Judge {
    pub(crate) now: Duration,
    /// The last leader, and its configuration.
    pub(crate) leader: ServerId,
    pub(crate) configuration: Configuration,
    /// Whether the next leader is not autopilot's choice.
    pub(crate) expects_election: bool,
    pub(crate) target: usize,
    /// The running servers, each with the last time at which it started or became a member.
    pub(crate) running: BTreeMap<ServerId, Duration>,
    /// With the time until which each lasts.
    pub(crate) bars: BTreeMap<(ServerId, Bar), Duration>,
    /// The servers that may be cordoned or drained, although no response promises it.
    pub(crate) may_be_barred: BTreeSet<ServerId>,
    /// The servers that were listed for termination under a stated size. Autopilot need not give them a vote, nor count on theirs.
    pub(crate) listed: BTreeSet<ServerId>,
    /// The servers whose removal was acknowledged.
    pub(crate) removed: BTreeSet<ServerId>,
    /// The servers whose owners know that they may not be members.
    pub(crate) told: BTreeSet<ServerId>,
    stops: Vec<Duration>,
    /// Whether more servers have failed than the reported tolerance.
    pub(crate) is_overwhelmed: bool,
}

impl Judge {
    pub(crate) fn new(shape: Shape) -> Self {
        let members = shape.members();
        Self {
            now: Duration::ZERO,
            leader: members[0].id.clone(),
            expects_election: false,
            target: shape.voters(),
            running: members.iter().map(|it| (it.id.clone(), Duration::ZERO)).collect(),
            configuration: Configuration::new(members),
            bars: BTreeMap::new(),
            may_be_barred: BTreeSet::new(),
            listed: BTreeSet::new(),
            removed: BTreeSet::new(),
            told: BTreeSet::new(),
            stops: Vec::new(),
            is_overwhelmed: false,
        }
    }

    pub(crate) fn bar(&self, id: &ServerId) -> Option<Bar> {
        self.bars.keys().find(|(barred, _)| barred == id).map(|(_, bar)| *bar)
    }

    pub(crate) fn is_held(&self, id: &ServerId) -> bool {
        self.bars.contains_key(&(id.clone(), Bar::Hold))
    }

    pub(crate) fn voters(&self) -> Vec<&str> {
        self.configuration.voters().map(|it| it.id.as_str()).collect()
    }

    pub(crate) fn has_returning_voter_besides(&self, id: &ServerId) -> bool {
        let is_returning =
            |other: &ServerId| self.running.get(other).is_some_and(|since| self.now < *since + RETURN);
        self.configuration.voters().any(|it| it.id != *id && is_returning(&it.id))
    }

    /// Whether a quorum runs, now and after the approved stops.
    fn keeps_quorum(&self) -> bool {
        let stays = |id: &ServerId| self.running.contains_key(id) && !self.is_held(id);
        self.configuration.voters().filter(|it| stays(&it.id)).count() >= self.configuration.quorum()
    }

    /// Records a stop. An approved one excuses nothing, but uses up tolerance for any other.
    pub(crate) fn stopped(&mut self, id: &ServerId, reported_tolerance: usize) {
        let is_approved = self.bars.remove(&(id.clone(), Bar::Hold)).is_some();
        self.lost(id, is_approved, reported_tolerance);
    }

    /// Records that a server is unreachable. Its approved stop, if any, is still to come.
    pub(crate) fn cut_off(&mut self, id: &ServerId, reported_tolerance: usize) {
        self.lost(id, false, reported_tolerance);
    }

    fn lost(&mut self, id: &ServerId, is_approved: bool, reported_tolerance: usize) {
        self.running.remove(id);
        self.expects_election |= *id == self.leader;
        if self.configuration.is_voter(id) {
            self.stops.retain(|at| self.now < *at + DETECTION);
            self.stops.push(self.now);
            let held = self.configuration.voters().filter(|it| self.is_held(&it.id)).count();
            self.is_overwhelmed |= !is_approved && self.stops.len() + held > reported_tolerance;
        }
    }

    /// Records for how long a request has run. No update detects a failure while its probes wait.
    pub(crate) fn delay_detection(&mut self, time: Duration) {
        self.stops.iter_mut().filter(|at| self.now < **at + DETECTION).for_each(|at| *at += time);
    }

    /// Checks what has changed in Raft.
    pub(crate) fn observe(&mut self, now: Duration, leader: Option<(ServerId, Configuration)>) -> Verdict {
        self.now = now;
        self.bars.retain(|_, until| now < *until);
        if let Some((leader, configuration)) = leader {
            let is_elected =
                self.expects_election || self.is_overwhelmed || !configuration.is_voter(&self.leader);
            if leader != self.leader {
                if let Some(bar) = self.bar(&leader).filter(|_| !is_elected) {
                    return Err(format!("a barred server was made leader: {leader}, despite its {bar:?}"));
                }
                self.expects_election = false;
            }
            if let Some(id) = self.removed.iter().find(|id| configuration.server(id).is_some()) {
                return Err(format!("a removal did not last: {id} is a member again"));
            }
            self.leader = leader;
            if configuration != self.configuration {
                self.change_to(configuration)?;
            }
        }
        match (self.keeps_quorum(), self.is_overwhelmed) {
            (true, _) => self.is_overwhelmed = false,
            (false, true) => self.expects_election = true,
            (false, false) => {
                let (voters, running, bars) = (self.voters(), self.running.keys(), self.bars.keys());
                return Err(format!(
                    "the quorum is lost: voters {voters:?}, running {running:?}, barred {bars:?}"
                ));
            }
        }
        Ok(())
    }

    fn change_to(&mut self, configuration: Configuration) -> Verdict {
        for id in configuration.voters().map(|it| &it.id) {
            if !self.configuration.is_voter(id) && self.bar(id).is_some() {
                return Err(format!("a barred server was promoted: {id}"));
            }
        }
        for (id, since) in &mut self.running {
            if self.configuration.server(id).is_none() {
                *since = self.now;
            }
        }
        self.configuration = configuration;
        Ok(())
    }

    /// Records what a response promises, or no longer promises.
    pub(crate) fn responded(&mut self, request: &Request, reply: &Reply) {
        use OverrideRequest::{Cordon, Drain, Schedule, Uncordon, Undrain, Unschedule};
        let outcome = Outcome::of(reply);
        if let (Request::AddServer { id, .. }, Outcome::Done | Outcome::Partial) = (request, outcome) {
            self.removed.remove(id);
        }
        // A cleanup says so if it may have removed a server, as when the quorum is lost meanwhile.
        if let Ok(Response::Cleanup(report)) = &reply.result {
            let in_doubt = report.kept.iter().filter(|it| matches!(it.reason, Reason::EngineRefused { .. }));
            self.told.extend(in_doubt.map(|it| it.id.clone()));
        }
        if let (Request::ApplyOverride(Uncordon { server } | Undrain { server }), Outcome::Partial) =
            (request, outcome)
            && self.bar(server).is_some()
        {
            self.may_be_barred.insert(server.clone());
        }
        let (lifted, id): (&[Bar], _) = match (request, outcome) {
            (
                Request::AddServer { id, .. } | Request::Admit { id, .. },
                Outcome::Refused | Outcome::Partial,
            ) => {
                self.told.insert(id.clone());
                return;
            }
            (_, Outcome::Refused) => return,
            (Request::AddServer { id, .. }, _) if self.configuration.server(id).is_none() => {
                self.told.remove(id);
                // It lifts only the overrides from before a final removal, and the model's events share their times.
                if [Bar::Cordon, Bar::Drain].iter().any(|bar| self.bars.contains_key(&(id.clone(), *bar))) {
                    self.may_be_barred.insert(id.clone());
                }
                (&[Bar::Hold, Bar::Cordon, Bar::Drain], id)
            }
            (Request::RemoveServer(id) | Request::Leave(id), _) => {
                // A server that was never let in gets no tombstone.
                let was_member = self.configuration.server(id).is_some() || !self.told.contains(id);
                self.removed.extend((outcome == Outcome::Done && was_member).then(|| id.clone()));
                self.told.insert(id.clone());
                return;
            }
            (Request::CancelLeave(id), _) => (&[Bar::Hold], id),
            (Request::ApplyOverride(Uncordon { server }), _) => (&[Bar::Hold, Bar::Cordon], server),
            (Request::ApplyOverride(Undrain { server }), _) => (&[Bar::Hold, Bar::Drain], server),
            (Request::ApplyOverride(Unschedule { server: Some(server) }), _) => (&[Bar::Window], server),
            (Request::ApplyOverride(Cordon { server, .. } | Drain { server, .. }), Outcome::Partial) => {
                self.may_be_barred.insert(server.clone());
                return;
            }
            (_, Outcome::Partial) => return,
            (Request::SafeToStop(id) | Request::PrepareStop(id), _) if self.running.contains_key(id) => {
                return self.add_bar(id, Bar::Hold, Overrides::LEAVING);
            }
            (Request::ApplyOverride(Cordon { server, .. }), _) => {
                return self.add_bar(server, Bar::Cordon, Duration::MAX);
            }
            (Request::ApplyOverride(Drain { server, .. }), _) => {
                return self.add_bar(server, Bar::Drain, Duration::MAX);
            }
            (Request::ApplyOverride(Schedule { server: Some(server), lasts, .. }), _) => {
                return self.add_bar(server, Bar::Window, *lasts);
            }
            _ => return,
        };
        self.bars.retain(|(barred, bar), _| barred != id || !lifted.contains(bar));
    }

    fn add_bar(&mut self, id: &ServerId, bar: Bar, lasts: Duration) {
        self.bars.insert((id.clone(), bar), self.now.saturating_add(lasts));
    }

    /// Checks that the leader knows all that it or an earlier leader has acknowledged.
    pub(crate) fn check_ledger(&self, report: &Report) -> Verdict {
        let Some((overrides, kept_out)) = &report.ledger else { return Ok(()) };
        let known = bars(overrides);
        if let Some(bar) = self.bars.keys().find(|bar| !known.contains(bar)) {
            return Err(format!("an override did not last: {bar:?}"));
        }
        let forgotten = self.removed.difference(kept_out).next();
        forgotten.map_or(Ok(()), |id| Err(format!("a removal did not last: {id} has no tombstone")))
    }

    /// Checks the voters that a departure has left.
    pub(crate) fn check_departure(&self, report: &Report, began: Duration) -> Verdict {
        let barred = report.ledger.as_ref().map(|(overrides, _)| bars(overrides)).unwrap_or_default();
        let is_ready = |(id, since): &(&ServerId, &Duration)| {
            let is_eligible = self.bar(id).is_none() && barred.iter().all(|(other, _)| other != *id);
            is_eligible
                && !self.listed.contains(*id)
                && !self.configuration.is_voter(id)
                && self.configuration.server(id).is_some()
                && **since + READY_AFTER <= began
        };
        match self.running.iter().find(is_ready).filter(|_| self.voters().len() < self.target.min(3)) {
            Some((id, _)) => {
                Err(format!("a departure left too few voters: {:?}, beside the standby {id}", self.voters()))
            }
            None => Ok(()),
        }
    }

    /// Checks that no running server is left out in silence.
    pub(crate) fn check_end(&self, report: &Report) -> Verdict {
        // A leader without a ledger cannot know whom an earlier one removed, and says so.
        let is_reported = |id| {
            report.findings.iter().any(|it| it.server.as_ref() == Some(id) || it.code == "ledger-not-stored")
        };
        let mut outside = self.running.keys().filter(|id| self.configuration.server(id).is_none());
        let forgotten = outside.find(|id| !self.told.contains(*id) && !is_reported(*id));
        forgotten.map_or(Ok(()), |id| Err(format!("a running server is left out without a finding: {id}")))
    }
}

pub(crate) fn bars(overrides: &Overrides) -> BTreeSet<(ServerId, Bar)> {
    let cordons = overrides.cordoned.keys().map(|id| (id.clone(), Bar::Cordon));
    let drains = overrides.drained.keys().map(|id| (id.clone(), Bar::Drain));
    let holds = overrides.leaving.keys().map(|id| (id.clone(), Bar::Hold));
    let windows = overrides.windows.iter().filter_map(|it| Some((it.server.clone()?, Bar::Window)));
    cordons.chain(drains).chain(holds).chain(windows).collect()
}

/// What a response tells the caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Done,
    /// It is not done, but something has changed or may have.
    Partial,
    /// Nothing has changed.
    Refused,
}

/// Returns the reason code of a refusal.
fn code(reply: &Reply) -> Option<&'static str> {
    match &reply.result {
        Err(error) => error.code(),
        Ok(Response::Addition(Err(error))) => error.code(),
        Ok(Response::Removal(Err(error))) => error.code(),
        Ok(Response::Plan(Err(error))) => error.code(),
        Ok(Response::Leave(LeaveResponse::Needed { reason, .. })) => Some(reason.code()),
        Ok(Response::Stop(response)) => response.reasons.first().map(Reason::code),
        Ok(_) => None,
    }
}

impl Outcome {
    pub(crate) fn of(reply: &Reply) -> Self {
        match (&reply.result, code(reply)) {
            (_, Some("partly-done")) | (Err(_) | Ok(Response::Leave(LeaveResponse::Leads)), None) => {
                Self::Partial
            }
            (_, Some(_)) | (Ok(Response::Leave(LeaveResponse::Last)), _) => Self::Refused,
            (Ok(_), None) => Self::Done,
        }
    }
}
