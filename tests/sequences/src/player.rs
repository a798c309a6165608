//! Carries out events on a cluster, and tells the judge.

mod incidents;
mod scaling;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use autopilot::internals::requests::{Request, Response};
use autopilot::overrides::{LeaveResponse, OverrideRequest};
use autopilot::{ServerAddress, ServerId};

use crate::cluster::{Cluster, NAMES, Report, number};
use crate::event::{Event, Gap, Name};
use crate::healing::Healing;
use crate::judge::{Bar, Judge, Outcome, Verdict, bars};
use crate::minimums::Minimums;
use crate::promoter::Defect;
use crate::scaler::{Boot, Scaler};
use crate::setup::{Setup, Shape};

const fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// Until every server is stable, and the ledger says so.
const WARM_UP: Duration = seconds(17);
const BRIEF: Duration = seconds(6);
/// Until a dead standby is removed.
const SETTLED: Duration = seconds(30);
const MINUTES: Duration = seconds(150);
/// From the report of its death until a voter is removed.
const ENDING: Duration = seconds(41);
const REST_MAX: Duration = seconds(30 * 60);
const SHORT_REBOOT: Duration = seconds(10);
const LONG_REBOOT: Duration = seconds(80);
const ZONE_RESTART: Duration = seconds(8);
const ZONE_OUTAGE: Duration = seconds(5 * 60);
const ABSENCE: Duration = seconds(60 * 60);
/// The time from an approval to the stop, and from that to the restart.
const APPROVED_REBOOT: Duration = seconds(20);
/// The length of a pause or a maintenance window.
const PAUSE: Duration = seconds(70);
const LEDGER_DELAY: Duration = seconds(10);
const ELECTION_MAX: Duration = seconds(15);

pub(crate) struct Player<C> {
    cluster: C,
    script: Script,
}

/// What has happened so far, and what is still due.
#[derive(Clone)]
struct Script {
    setup: Setup,
    defect: Option<Defect>,
    judge: Judge,
    healing: Healing,
    minimums: Minimums,
    scaler: Option<Scaler>,
    addresses: BTreeMap<ServerId, ServerAddress>,
    /// The servers that an event has singled out.
    involved: BTreeSet<Name>,
    starts: BTreeMap<ServerId, Duration>,
    approved_stops: BTreeMap<ServerId, Duration>,
    /// The running servers with a flaky link, and when that began.
    flaky_since: BTreeMap<ServerId, Duration>,
    /// When the last reboot, pause or window ends.
    busy_until: Duration,
    /// When the last event ended, with its reboot, pause or window.
    eventful_until: Duration,
    /// Whether the current event has changed anything.
    has_effect: bool,
    /// Whether responses and changes are printed.
    is_verbose: bool,
}

impl<C: Cluster> Player<C> {
    pub(crate) fn new(setup: Setup, defect: Option<Defect>, is_verbose: bool) -> Verdict<Self> {
        let shape = setup.shape;
        let script = Script {
            setup,
            defect,
            judge: Judge::new(shape),
            healing: Healing::new(setup),
            minimums: Minimums::new(setup),
            scaler: None,
            addresses: shape.members().into_iter().map(|it| (it.id, it.address)).collect(),
            involved: BTreeSet::new(),
            starts: BTreeMap::new(),
            approved_stops: BTreeMap::new(),
            flaky_since: BTreeMap::new(),
            busy_until: Duration::ZERO,
            eventful_until: Duration::ZERO,
            has_effect: false,
            is_verbose,
        };
        let mut player = Self { cluster: C::new(setup, shape.promoter(shape.voters(), defect)), script };
        player.wait(WARM_UP)?;
        Ok(player)
    }

    pub(crate) fn copy(&self) -> Option<Self> {
        Some(Self { cluster: self.cluster.copy()?, script: self.script.clone() })
    }

    pub(crate) fn now(&self) -> Duration {
        self.cluster.now()
    }

    /// Returns the events that may come next. They aim at the leader, at each server that an earlier event involved,
    /// which includes the dead ones, and at one other voter and standby.
    pub(crate) fn events(&self) -> Vec<Event> {
        let Script { judge, involved, setup, .. } = &self.script;
        let other = |is_voter| {
            let members = judge.configuration.servers().iter().map(|it| &it.id);
            let mut others = members.filter(|id| **id != judge.leader && !involved.contains(id.as_str()));
            others.rfind(|id| judge.configuration.is_voter(id) == is_voter)
        };
        let targets = [Some(&judge.leader), other(true), other(false)].into_iter().flatten();
        let mut events = Vec::new();
        for server in targets.map(|id| NAMES[number(id)]).chain(involved.iter().copied()) {
            let requests = match setup.shape {
                // These differ from another cluster only in what becomes of a server that fails, and of its replacement.
                Shape::NoLedger | Shape::Forgetful => Vec::new(),
                Shape::Four | Shape::MinQuorum => vec![Event::Join, Event::SafeToStop(server)],
                _ => Event::requests(server),
            };
            let scaling = Event::of_scaler(server).into_iter().filter(|_| self.script.scaler.is_some());
            for event in Event::incidents(server).into_iter().chain(requests).chain(scaling) {
                if self.is_possible(event) && !events.contains(&event) {
                    events.push(event);
                }
            }
        }
        events
    }

    fn is_possible(&self, event: Event) -> bool {
        let Script { judge, addresses, scaler, setup, flaky_since, starts, .. } = &self.script;
        let runs = |name: Name| judge.running.contains_key(&ServerId::from(name));
        let owns_address = |name: Name| {
            let address = addresses.get(&ServerId::from(name));
            addresses.values().filter(|other| Some(*other) == address).count() == 1 || runs(name)
        };
        let can_start = |name: Name| {
            let id = ServerId::from(name);
            let is_scalers = |it: &Scaler| it.terminated.contains(&id) || it.booting.contains_key(name);
            !runs(name) && !flaky_since.contains_key(&id) && !scaler.as_ref().is_some_and(is_scalers)
        };
        match event {
            Event::Crash(name)
            | Event::ShortReboot(name)
            | Event::LongReboot(name)
            | Event::Absence(name)
            | Event::ZoneRestart(name)
            | Event::ZoneOutage(name)
            | Event::FlakyLink(name)
            | Event::StandIn(name)
            | Event::Admit(name)
            | Event::LastCopy(name)
            | Event::SlowStop(name)
            | Event::Refresh(name) => runs(name),
            Event::AddServer(name) | Event::AddInPlaceOf(name) | Event::AdmitInPlaceOf(name) => {
                owns_address(name)
            }
            Event::Move(name) => can_start(name),
            Event::Repair(name) => {
                let id = ServerId::from(name);
                let has_moved =
                    judge.configuration.server(&id).is_some_and(|it| it.address != addresses[&id]);
                can_start(name) && owns_address(name) && !has_moved && !starts.contains_key(&id)
            }
            Event::Shrink => scaler.iter().any(|it| it.config.wanted_servers > Some(judge.target)),
            Event::LowerTarget => setup.shape.has_target() && judge.target > 1,
            Event::RaiseTarget => setup.shape.has_target(),
            _ => true,
        }
    }

    pub(crate) fn pass(&mut self, gap: Gap) -> Verdict {
        match gap {
            Gap::AtOnce => Ok(()),
            Gap::Brief => self.wait(BRIEF),
            Gap::Settled => self.wait(SETTLED),
            Gap::Minutes => self.wait(MINUTES),
            Gap::Expired => self.wait(C::EXPIRY),
        }
    }

    /// Returns whether the event has changed anything.
    pub(crate) fn play(&mut self, event: Event) -> Verdict<bool> {
        self.trace(|| format!("{event:?}"));
        let involved = self.script.involved.clone();
        self.script.has_effect = false;
        if let Some(scaler) = &mut self.script.scaler {
            scaler.is_bypassed |= event.bypasses_scaler();
        }
        match event {
            Event::Scale(size, boot) => self.begin_scaling(size, boot)?,
            Event::LastCopy(name) => self.stop_last_copy(name)?,
            Event::SlowStop(name) => self.stop_slowly(name)?,
            Event::Refresh(name) => self.refresh(name)?,
            Event::Crash(name) => self.stop(name, None),
            Event::ShortReboot(name) => self.stop(name, Some(SHORT_REBOOT)),
            Event::LongReboot(name) => self.stop(name, Some(LONG_REBOOT)),
            Event::Absence(name) => self.stop(name, Some(ABSENCE)),
            Event::Repair(name) => self.start(&name.into()),
            Event::ZoneRestart(name) => self.stop_zone(name, ZONE_RESTART),
            Event::ZoneOutage(name) => self.stop_zone(name, ZONE_OUTAGE),
            Event::FlakyLink(name) => self.make_link_flaky(name),
            Event::StandIn(name) => self.use_stand_in(name)?,
            Event::Nothing => {}
            Event::LeaderChange => self.change_leader(Duration::ZERO)?,
            Event::SlowLedger => self.change_leader(LEDGER_DELAY)?,
            Event::RaiseTarget => self.set_target(self.script.judge.target + 2),
            Event::LowerTarget => self.set_target(self.script.judge.target - 2),
            Event::Shrink => self.shrink()?,
            _ => {
                if let Some(request) = self.prepare(event) {
                    self.request(&request)?;
                }
            }
        }
        if !self.script.has_effect {
            self.script.involved = involved;
        }
        self.script.eventful_until = self.script.busy_until.max(self.now());
        self.observe().map(|()| self.script.has_effect)
    }

    /// Starts and stops the servers of an event, and returns its request.
    fn prepare(&mut self, event: Event) -> Option<Request> {
        use OverrideRequest::{Cordon, Drain, Pause, Resume, Schedule, Uncordon, Undrain, Unschedule};
        let add = |(id, address)| Request::AddServer { id, address };
        let admit = |(id, address)| Request::Admit { id, address, incarnation: None };
        let (why, lasts) = (String::new(), PAUSE);
        Some(match event {
            Event::Join => admit(self.start_new(None)),
            Event::AddInPlaceOf(name) => add(self.start_new(Some(name))),
            Event::AdmitInPlaceOf(name) => admit(self.start_new(Some(name))),
            Event::Move(name) => {
                if let Some(scaler) = self.script.scaler.as_mut().filter(|it| it.boot == Boot::SameAddress) {
                    scaler
                        .predecessors
                        .retain(|later, first| later.as_str() != name && first.as_str() != name);
                }
                // Servers may have shared the old address.
                let address = format!("{}-{name}", self.script.addresses[&ServerId::from(name)]);
                self.script.addresses.insert(name.into(), address.into());
                self.start(&name.into());
                add(self.machine(name))
            }
            Event::AddServer(name) => add(self.machine(name)),
            Event::Admit(name) => admit(self.machine(name)),
            Event::RemoveServer(name) => Request::RemoveServer(self.involve(name)),
            Event::CheckRemoval(name) => Request::CheckRemoval(self.involve(name)),
            Event::RemoveDeadServers => Request::RemoveDeadServers,
            Event::Leave(name) => Request::Leave(self.involve(name)),
            Event::CancelLeave(name) => Request::CancelLeave(self.involve(name)),
            Event::SafeToStop(name) => Request::SafeToStop(self.involve(name)),
            Event::PrepareStop(name) => Request::PrepareStop(self.involve(name)),
            Event::TransferTo(name) => Request::TransferLeadership(Some(name.into())),
            Event::TransferToBest => Request::TransferLeadership(None),
            Event::Cordon(name) => Request::ApplyOverride(Cordon { server: self.involve(name), why }),
            Event::Uncordon(name) => Request::ApplyOverride(Uncordon { server: self.involve(name) }),
            Event::Drain(name) => Request::ApplyOverride(Drain { server: self.involve(name), why }),
            Event::Undrain(name) => Request::ApplyOverride(Undrain { server: self.involve(name) }),
            Event::Schedule(name) => {
                let server = Some(self.involve(name));
                Request::ApplyOverride(Schedule { server, starts_in: Duration::ZERO, lasts, why })
            }
            Event::Unschedule(name) => {
                Request::ApplyOverride(Unschedule { server: Some(self.involve(name)) })
            }
            Event::Pause => Request::ApplyOverride(Pause { lasts, why }),
            Event::Resume => Request::ApplyOverride(Resume),
            Event::Apply => Request::Apply(Box::new(self.cluster.query()?)),
            _ => unreachable!("{event:?} is no request"),
        })
    }

    /// Sends a request, checks its effects, and does what the response asks for.
    fn request(&mut self, request: &Request) -> Verdict {
        self.await_leader()?;
        let (before, report_before) = (self.script.judge.clone(), self.cluster.report());
        // Otherwise a change from before the outage may only now become visible.
        let had_leader = self.cluster.leader().is_some();
        let sent_at = self.now();
        let reply = self.cluster.request(request.clone());
        self.script.judge.delay_detection(self.cluster.now().saturating_sub(sent_at));
        self.trace(|| format!("{:?}", reply.result));
        self.script.healing.responded(request, Outcome::of(&reply), self.cluster.now());
        if Outcome::of(&reply) != Outcome::Refused {
            self.script.minimums.responded(request);
        }
        if let Request::Admit { address, .. } = request
            && reply.keeps_asking
        {
            self.script.minimums.claimed.push(address.clone());
        }
        // A bar holds from its acknowledgement, not during the wait for it.
        if reply.was_concurrent && matches!(reply.result, Ok(Response::Overrides(_) | Response::Stop(_))) {
            self.observe()?;
        }
        self.script.judge.responded(request, &reply);
        // The removal of a server that is down gives up its writes, as the finding about them says.
        if let (Request::RemoveServer(id) | Request::Leave(id), Some(scaler)) =
            (request, &mut self.script.scaler)
            && Outcome::of(&reply) != Outcome::Refused
            && !self.script.judge.running.contains_key(id)
        {
            scaler.last_copies.remove(id);
        }
        self.await_leader()?;
        let (judge, report, outcome) = (&self.script.judge, self.cluster.report(), Outcome::of(&reply));
        judge.check_ledger(&report)?;
        let has_moved = judge.leader != before.leader && !before.expects_election;
        let has_changed = has_moved
            || judge.configuration.servers() != before.configuration.servers()
            || has_grown(&report_before, &report);
        if outcome == Outcome::Refused && has_changed && had_leader && !reply.was_concurrent {
            return Err(format!("a refused request changed something: {:?}", reply.result));
        }
        let has_departed =
            before.configuration.voters().any(|it| judge.configuration.server(&it.id).is_none());
        let may_leave_two_voters = match request {
            // A cleanup is no departure.
            Request::RemoveDeadServers => true,
            // It makes no room if the quorum seems to need the vote, but its probe may find otherwise.
            Request::RemoveServer(id) => before.has_returning_voter_besides(id),
            _ => false,
        };
        if has_departed && !may_leave_two_voters {
            judge.check_departure(&report, before.now)?;
        }
        self.script.has_effect |= has_changed
            || has_grown(&report, &report_before)
            || (outcome != Outcome::Refused && report_before.ledger.is_none());
        match (request, reply.result) {
            (Request::Leave(id), Ok(Response::Leave(LeaveResponse::Leads))) => {
                self.request(&Request::TransferLeadership(None))?;
                let next =
                    if self.script.judge.leader == *id { Request::CancelLeave } else { Request::Leave };
                return self.request(&next(id.clone()));
            }
            (Request::Leave(id), _) if reply.has_shut_down => self.stop(NAMES[number(id)], None),
            (_, Ok(Response::Stop(response))) if response.safe => {
                if reply.has_shut_down {
                    self.stop(NAMES[number(&response.server)], Some(APPROVED_REBOOT));
                }
                self.script.approved_stops.insert(response.server, self.now() + APPROVED_REBOOT);
                self.stay_busy(APPROVED_REBOOT);
            }
            (Request::ApplyOverride(OverrideRequest::Pause { .. } | OverrideRequest::Schedule { .. }), _) => {
                self.stay_busy(PAUSE);
            }
            // The cluster cannot reach it at its new address.
            (Request::AddServer { id, address }, _)
                if judge.configuration.server(id).is_some_and(|it| it.address != *address) =>
            {
                self.script.judge.is_overwhelmed = true;
                self.stop(NAMES[number(id)], None);
            }
            _ => {}
        }
        Ok(())
    }

    /// Lets the cluster come to rest, and checks it. What the ledger must keep is checked after one more failover.
    pub(crate) fn finish(&mut self) -> Verdict {
        self.stay_busy(Duration::ZERO);
        self.come_to_rest()?;
        if self.script.judge.is_overwhelmed {
            return Ok(());
        }
        self.script.judge.check_end(&self.cluster.report())?;
        self.check_size()?;
        if !self.script.judge.bars.is_empty() || !self.script.judge.removed.is_empty() {
            self.change_leader(Duration::ZERO)?;
            self.script.judge.check_ledger(&self.cluster.report())?;
        }
        for id in self.script.judge.removed.clone() {
            self.play(Event::Admit(NAMES[number(&id)]))?;
        }
        self.check_write()
    }

    /// The last failover may have elected a drained server, which passes leadership on just as the write arrives.
    fn check_write(&mut self) -> Verdict {
        let leader = self.script.judge.leader.clone();
        if self.cluster.write() {
            return Ok(());
        }
        self.wait(seconds(2))?;
        self.await_leader()?;
        if self.script.judge.leader != leader && self.cluster.write() {
            return Ok(());
        }
        Err("no write commits: a quorum runs".to_owned())
    }

    fn come_to_rest(&mut self) -> Verdict {
        let ending =
            (self.script.setup.dead_after() + ENDING) * if self.script.scaler.is_some() { 2 } else { 1 };
        let deadline = self.script.busy_until + REST_MAX;
        while self.now() < self.script.busy_until + ending {
            if self.now() > deadline {
                return Err(
                    "the cluster does not come to rest: the scaler still waits for a machine".to_owned()
                );
            }
            self.wait(seconds(2))?;
        }
        Ok(())
    }

    fn wait(&mut self, time: Duration) -> Verdict {
        let end = self.now() + time;
        while self.now() < end {
            let pause = time.min(seconds(2));
            // An extra observation at the deadline, or the margin would depend on the phase of these.
            let left = self.script.healing.deadline().map_or(pause, |at| at.saturating_sub(self.now()));
            self.cluster.wait(left.min(pause));
            if left < pause {
                self.observe()?;
                self.cluster.wait(pause.saturating_sub(left));
            }
            self.observe()?;
            // Shorter waits are part of a request, whose effects are being judged.
            if time >= seconds(2) {
                self.scale()?;
            }
            let now = self.now();
            let due = |times: &BTreeMap<ServerId, Duration>| {
                times.iter().find(|(_, at)| **at <= now).map(|(id, _)| id.clone())
            };
            self.follow_links();
            while let Some(id) = due(&self.script.starts) {
                self.start(&id);
            }
            while let Some(id) = due(&self.script.approved_stops) {
                self.script.approved_stops.remove(&id);
                if self.script.judge.is_held(&id) {
                    self.stop(NAMES[number(&id)], Some(APPROVED_REBOOT));
                }
            }
        }
        Ok(())
    }

    fn await_leader(&mut self) -> Verdict {
        let deadline = self.now() + ELECTION_MAX;
        while self.cluster.leader().is_none() && self.now() < deadline {
            self.wait(Duration::from_millis(200))?;
        }
        self.observe()
    }

    fn observe(&mut self) -> Verdict {
        let (judge, leader) = (&self.script.judge, self.cluster.leader());
        if let Some((id, members)) =
            leader.as_ref().filter(|it| (&it.0, &it.1) != (&judge.leader, &judge.configuration))
        {
            let roles = members.servers().iter().map(|it| format!("{} {:?}", it.id, it.suffrage));
            self.trace(|| format!("{id} leads {}", roles.collect::<Vec<_>>().join(", ")));
        }
        let has_leader = leader.is_some();
        self.script.judge.observe(self.cluster.now(), leader)?;
        if has_leader {
            self.script.minimums.observe(&self.script.judge)?;
        }
        let verdict = self.script.healing.observe(&self.script.judge, has_leader);
        if verdict.is_err() && self.script.is_verbose {
            for decision in self.cluster.decisions() {
                self.trace(|| decision.to_string());
            }
        }
        verdict
    }

    fn change_leader(&mut self, ledger_delay: Duration) -> Verdict {
        self.await_leader()?;
        let judge = &mut self.script.judge;
        let voters = judge.configuration.voters().map(|it| &it.id);
        let candidates = voters.filter(|id| **id != judge.leader && judge.running.contains_key(*id));
        if let Some(id) = candidates.min().cloned() {
            judge.expects_election = true;
            self.script.has_effect = true;
            self.script.healing.delay(self.cluster.now() + ledger_delay);
            self.cluster.elect(&id, ledger_delay);
        }
        self.await_leader()
    }

    fn set_target(&mut self, target: usize) {
        self.script.judge.target = target;
        self.script.has_effect = true;
        self.script.healing.delay(self.cluster.now());
        self.cluster.set_promoter(self.script.setup.shape.promoter(target, self.script.defect));
    }

    fn stop(&mut self, name: Name, downtime: Option<Duration>) {
        let id = self.involve(name);
        self.script.starts.remove(&id);
        self.script.starts.extend(downtime.map(|time| (id.clone(), self.cluster.now() + time)));
        self.stay_busy(downtime.unwrap_or_default());
        let is_flaky = self.script.flaky_since.remove(&id).is_some();
        if self.script.judge.running.contains_key(&id) {
            self.trace(|| format!("{id} stops"));
            if let Some(scaler) = &mut self.script.scaler {
                scaler.observe(&self.script.judge);
            }
            self.script.judge.stopped(&id, self.cluster.tolerance());
            self.script.healing.stopped(&id, self.cluster.now(), &self.script.judge);
            self.cluster.stop(&id);
        } else if is_flaky {
            self.script.judge.bars.remove(&(id.clone(), Bar::Hold));
            self.cluster.set_cut_off(&id, false);
            self.cluster.stop(&id);
        }
    }

    fn start(&mut self, id: &ServerId) {
        self.trace(|| format!("{id} starts"));
        self.script.starts.remove(id);
        self.script.judge.running.insert(id.clone(), self.cluster.now());
        self.script.has_effect = true;
        self.script.healing.started(id, self.cluster.now());
        self.cluster.start(id, &self.script.addresses[id]);
    }

    fn start_new(&mut self, replaced: Option<Name>) -> (ServerId, ServerAddress) {
        let name = self.unused_name();
        let address = replaced.map_or(name.into(), |replaced| {
            self.stop(replaced, None);
            self.script.judge.told.insert(replaced.into());
            self.machine(replaced).1
        });
        self.script.addresses.insert(name.into(), address);
        self.start(&name.into());
        self.machine(name)
    }

    fn unused_name(&self) -> Name {
        NAMES.into_iter().find(|it| self.is_unused(it)).expect("there are enough names")
    }

    fn is_unused(&self, name: Name) -> bool {
        !self.script.addresses.contains_key(&ServerId::from(name))
    }

    fn machine(&mut self, name: Name) -> (ServerId, ServerAddress) {
        let id = self.involve(name);
        let address = self.script.addresses[&id].clone();
        (id, address)
    }

    fn involve(&mut self, name: Name) -> ServerId {
        self.script.involved.insert(name);
        name.into()
    }

    fn stay_busy(&mut self, time: Duration) {
        self.script.busy_until = self.script.busy_until.max(self.now() + time);
        self.script.has_effect = true;
    }

    fn trace(&self, text: impl FnOnce() -> String) {
        if self.script.is_verbose {
            println!("{:7.1} s  {}", self.now().as_secs_f64(), text());
        }
    }
}

/// Whether the second report has an override or a tombstone that the first is known to lack.
fn has_grown(first: &Report, second: &Report) -> bool {
    first.ledger.as_ref().zip(second.ledger.as_ref()).is_some_and(|((old, was_out), (new, is_out))| {
        !bars(new).is_subset(&bars(old))
            || !is_out.is_subset(was_out)
            || (new.paused.is_some() && old.paused.is_none())
    })
}
