//! Checks the sixth promise: the cluster reaches its best failure tolerance in time, and never raises its quorum for
//! nothing. Where the promoter defines zones, that includes tolerating the loss of one.
//!
//! It tries every set of voters. A set is due when the last obstacle between it and the current voters has expired. The
//! obstacles follow from the documented settings and from what the sequence did, never from autopilot's own state.
//!
//! A set that tolerates more failures than the current one, or as many and also the loss of a zone, is due when its last
//! obstacle has expired. The margin is 2.5 s: one update interval, and time for the steps. A slow network adds 16 round
//! trips.
//!
//! | to | the cluster may wait for |
//! |---|---|
//! | take any step | a leader and its ledger, a request in progress, a pause, 15 s of a held voter's restart, 2 s after a server stops or a voter starts, and the 3.5 s of a probe if that stop interrupts a drain |
//! | give a vote | 10 s of stabilization, a hold and a maintenance window. A restarted server needs 2 s more to be healthy, and skips the stabilization if its lost vote makes the number odd again. One that has stopped three times may need two minutes |
//! | take a vote | 2 s of silence, a maintenance window and a suspension |
//! | take a vote without a replacement | also the application's report of the death, the cool-down, the removal budget, a held voter's grace period, and a quorum without holds |
//!
//! Where Raft refuses a swap, a replacement also waits for the hold of another voter. A server whose cordon or drain is in
//! doubt need not vote. An election restarts the silence, and the stabilization of a standby that the ledger may not have
//! confirmed, as after a quorum loss, or if it still voted at a recent election. It extends a pause, hold or window by the age
//! of the ledger. A set is never due if it exceeds the target, falls below the floor or `min_quorum`, or has a drained voter.
//! Nor is one that promotes a cordoned server or one that was listed under a stated size, or that raises the quorum while it
//! keeps a voter that is down.

use std::collections::BTreeMap;
use std::time::Duration;

use autopilot::ServerId;
use autopilot::internals::requests::Request;
use autopilot::membership::Configuration;
use autopilot::overrides::OverrideRequest;

use crate::cluster::{ZONES, zone};
use crate::judge::{Bar, Judge, Outcome, Verdict};
use crate::setup::{Setup, Shape};

/// Autopilot polls, so it sees a cause up to this late.
const UPDATE: Duration = Duration::from_secs(2);
/// How late a set of voters may be: one update interval, and time for the steps.
const MARGIN: Duration = Duration::from_millis(2_500);
/// How many round trips the probes, changes and stores on the way to a set of voters may add to that.
const ROUND_TRIPS: u32 = 16;
/// After how much silence a voter is down.
const DOWN_AFTER: Duration = Duration::from_secs(2);
const STABILIZATION: Duration = Duration::from_secs(10);
/// A server that runs again is healthy once two of three polls were good. The margin covers the first.
const RECOVERY: Duration = Duration::from_secs(2);
/// How old the ledger may be when its leader fails: it is stored at each reconciliation.
const LEDGER_AGE: Duration = Duration::from_secs(12);
/// How long a probe waits for a server that does not respond.
const PROBE: Duration = Duration::from_millis(3_500);
const HOLD: Duration = Duration::from_secs(60);
/// How long autopilot waits for a held voter that is down.
const RESTART: Duration = Duration::from_secs(15);
/// A held voter without a replacement keeps its vote until it could be removed.
const GRACE_PERIOD: Duration = Duration::from_secs(30);
const SUSPENSION: Duration = Duration::from_secs(10);
const COOL_DOWN: Duration = Duration::from_secs(10);
/// After this many stops, flap damping may delay a server's promotion, but only for this long.
const FLAP_LIMIT: usize = 3;
const FLAP_DELAY_MAX: Duration = Duration::from_secs(120);
/// A demotion without a replacement needs room for the removal that will follow.
const REMOVAL_BUDGET: usize = 5;
const REMOVAL_WINDOW: Duration = Duration::from_secs(600);

/// What has happened to a server.
#[derive(Clone, Copy, Debug, Default)]
struct Record {
    stops: usize,
    stopped_at: Duration,
    is_stopped: bool,
    held_until: Duration,
    /// When the hold ends if no leader sees the restart.
    hold_expires_at: Duration,
    /// Whether it was down or no member when its stop was approved. No restart then ends the hold.
    is_held_to_the_end: bool,
    left_until: Duration,
    maintained_until: Duration,
    /// Whether autopilot took its vote since it last stopped.
    is_owed_vote: bool,
    /// How many leaders were elected since it last started.
    elections: u32,
    /// The last failover at which it was a voter. The new leader need not take over a voter's healthy time.
    voted_at: Duration,
}

/// A promotion that raised the quorum beside a voter that is down.
#[derive(Clone, Debug)]
struct IdlePromotion {
    seen_at: Duration,
    voters_before: usize,
    down: ServerId,
}

#[derive(Clone, Debug)]
pub(crate) struct Healing {
    setup: Setup,
    records: BTreeMap<ServerId, Record>,
    /// The last observation.
    observed_at: Duration,
    leader: Option<ServerId>,
    configuration: Configuration,
    elected_at: Duration,
    earlier_elections: Vec<Duration>,
    /// Whether a quorum has been missing since the last election. No ledger could be stored then.
    had_outage: bool,
    /// The first election after the last outage, at which every stabilization time began again.
    recovered_at: Duration,
    /// Whether the leader found a ledger that is recent enough to say which standbys are stable.
    has_ledger: bool,
    /// No step is due before any of these.
    possible_from: Duration,
    busy_until: Duration,
    paused_until: Duration,
    /// No vote is taken before this.
    suspended_until: Duration,
    /// When a voter last lost its vote. One that is reported as dead later keeps its own until the second time, unless it
    /// is replaced.
    vote_lost_at: Duration,
    cooling_until: Duration,
    /// When servers were removed, oldest first.
    removals: Vec<Duration>,
    /// The most voters that ran together, less those that gave up their vote while they ran.
    size: usize,
    /// Whether the last change of the voters may be the work of a request.
    was_requested: bool,
    /// Whether `better` must be computed again.
    is_outdated: bool,
    /// The first set of voters to be due that tolerates more failures than the current one.
    better: Option<(Duration, Vec<ServerId>)>,
    idle_promotion: Option<IdlePromotion>,
}

/// A member, as the search for a better set of voters sees it.
struct Member<'a> {
    id: &'a ServerId,
    zone: usize,
    runs: bool,
    votes: bool,
    /// From when it may vote, and from when it need not; `None` for never.
    in_from: Option<Duration>,
    out_from: Option<Duration>,
    /// From when a running voter may hand its vote to another zone; `None` for never.
    movable_from: Option<Duration>,
    /// From when it may lose its vote without a replacement, if it is down.
    dead_from: Duration,
    /// Until when every step waits for the approved restart of this voter.
    awaited_until: Duration,
}

impl Healing {
    pub(crate) fn new(setup: Setup) -> Self {
        Self {
            setup,
            records: BTreeMap::new(),
            observed_at: Duration::ZERO,
            leader: None,
            configuration: Configuration::new(setup.shape.members()),
            elected_at: Duration::ZERO,
            earlier_elections: Vec::new(),
            had_outage: false,
            recovered_at: Duration::ZERO,
            has_ledger: false,
            possible_from: Duration::ZERO,
            busy_until: Duration::ZERO,
            paused_until: Duration::ZERO,
            suspended_until: Duration::ZERO,
            vote_lost_at: Duration::ZERO,
            cooling_until: Duration::ZERO,
            removals: Vec::new(),
            size: setup.shape.voters(),
            was_requested: false,
            is_outdated: true,
            better: None,
            idle_promotion: None,
        }
    }

    /// Returns when the promise is broken, unless the voters change.
    pub(crate) fn deadline(&self) -> Option<Duration> {
        self.better.as_ref().map(|(due, _)| *due + self.margin())
    }

    pub(crate) fn may_flap(&self, id: &ServerId) -> bool {
        self.record(id).stops >= FLAP_LIMIT
    }

    fn margin(&self) -> Duration {
        MARGIN + self.setup.round_trip() * ROUND_TRIPS
    }

    /// Records that autopilot cannot be expected to act before this time.
    pub(crate) fn delay(&mut self, until: Duration) {
        self.busy_until = self.busy_until.max(until);
        self.is_outdated = true;
    }

    pub(crate) fn stopped(&mut self, id: &ServerId, now: Duration, judge: &Judge) {
        let record = self.records.entry(id.clone()).or_default();
        record.stops += 1;
        if judge.is_overwhelmed || now < record.held_until {
            record.held_until = record.held_until.max(record.hold_expires_at);
        }
        (record.stopped_at, record.is_stopped, record.is_owed_vote) = (now, true, false);
        // The leader may see the lack of a quorum before a promotion that is under way ends it.
        let running = judge.configuration.voters().filter(|it| judge.running.contains_key(&it.id)).count();
        if running < judge.configuration.quorum() {
            self.suspended_until = self.suspended_until.max(now + UPDATE + RECOVERY + SUSPENSION);
        }
        // Until the server is known to be down, a step may count on it and fail its probe.
        self.delay(now + DOWN_AFTER);
        // A drain or the server's own promotion may be under way, and no update runs while its probe waits for the server.
        let voters = || judge.configuration.voters();
        let has_vacancy = voters().count() < self.setup.voters_max(judge.target) || self.better.is_some();
        if (has_vacancy && !judge.configuration.is_voter(id))
            || voters().any(|it| judge.bars.contains_key(&(it.id.clone(), Bar::Drain)))
        {
            self.delay(now + PROBE + DOWN_AFTER);
        }
    }

    /// Records that a server is unreachable. It has not restarted, so its hold goes on.
    pub(crate) fn cut_off(&mut self, id: &ServerId, now: Duration, judge: &Judge) {
        self.stopped(id, now, judge);
        let record = self.records.entry(id.clone()).or_default();
        record.is_held_to_the_end |= now < record.held_until;
    }

    pub(crate) fn started(&mut self, id: &ServerId, now: Duration) {
        let record = self.records.entry(id.clone()).or_default();
        (record.is_stopped, record.elections) = (false, 0);
        if !record.is_held_to_the_end {
            record.held_until = record.held_until.min(now + RECOVERY + UPDATE);
        }
        // A step may need this voter for its quorum.
        self.delay(if self.configuration.is_voter(id) { now + RECOVERY } else { now });
    }

    /// Records a response. Autopilot takes no step of its own while it serves a request.
    pub(crate) fn responded(&mut self, request: &Request, outcome: Outcome, now: Duration) {
        use OverrideRequest::{Pause, Resume, Schedule, Unschedule};
        let has_read_ledger = self.busy_until <= now;
        self.delay(now);
        if outcome == Outcome::Refused {
            return;
        }
        self.was_requested = true;
        // A leader that has not read the ledger yet takes it for a new server.
        if let Request::AddServer { id, .. } = request {
            self.records.entry(id.clone()).or_default().is_owed_vote = false;
        }
        match request {
            Request::SafeToStop(id) | Request::PrepareStop(id) => {
                let record = self.records.entry(id.clone()).or_default();
                (record.held_until, record.hold_expires_at) = (now + HOLD, now + HOLD);
                record.is_held_to_the_end = record.is_stopped || self.configuration.server(id).is_none();
            }
            // A server that leaves is held too. Only a leader that knows of that hold ends it when the server is added.
            Request::Leave(id) => self.records.entry(id.clone()).or_default().left_until = now + HOLD,
            Request::AddServer { id, .. } if !has_read_ledger => {
                let record = self.records.entry(id.clone()).or_default();
                record.held_until = record.held_until.max(record.left_until);
            }
            Request::ApplyOverride(Schedule { server: Some(id), lasts, .. }) => {
                self.records.entry(id.clone()).or_default().maintained_until = now + *lasts;
            }
            Request::ApplyOverride(Unschedule { server: Some(id) }) if outcome == Outcome::Done => {
                self.records.entry(id.clone()).or_default().maintained_until = Duration::ZERO;
            }
            Request::ApplyOverride(Pause { lasts, .. }) => self.paused_until = now + *lasts,
            Request::ApplyOverride(Resume) if outcome == Outcome::Done => self.paused_until = Duration::ZERO,
            _ => {}
        }
    }

    /// Checks the voters that the judge has just observed.
    pub(crate) fn observe(&mut self, judge: &Judge, has_leader: bool) -> Verdict {
        self.had_outage |= judge.is_overwhelmed;
        if !has_leader {
            (self.leader, self.better, self.idle_promotion) = (None, None, None);
            return Ok(());
        }
        if self.leader.as_ref() != Some(&judge.leader) {
            self.record_election(judge);
        }
        if self.configuration != judge.configuration {
            self.record_suspension(judge);
            self.record_change(judge);
        }
        // A leader that has lacked a quorum distrusts its own view.
        if judge.is_overwhelmed {
            self.suspended_until = self.suspended_until.max(judge.now + UPDATE + RECOVERY + SUSPENSION);
            self.delay(judge.now + UPDATE);
        }
        if std::mem::take(&mut self.is_outdated) {
            self.record_suspension(judge);
            let seems_to_run = |id| {
                judge.running.contains_key(id)
                    || self.observed_at < self.record(id).stopped_at + DOWN_AFTER + UPDATE
            };
            if self.configuration.voters().all(|it| seems_to_run(&it.id)) {
                self.size = self.size.max(self.configuration.voters().count());
            }
            self.better = self.find_better(judge);
        }
        (self.observed_at, self.was_requested) = (judge.now, false);
        self.check_promotion(judge)?;
        match &self.better {
            Some((due, voters)) if judge.now >= *due + self.margin() => Err(format!(
                "the best tolerance is not reached: {:?} vote and {:?} run, but {voters:?} could since {due:.1?}",
                judge.voters(),
                judge.running.keys(),
            )),
            _ => Ok(()),
        }
    }

    fn record(&self, id: &ServerId) -> Record {
        self.records.get(id).copied().unwrap_or_default()
    }

    /// A new leader measures silence from its election.
    fn silent_since(&self, id: &ServerId) -> Duration {
        self.record(id).stopped_at.max(self.elected_at)
    }

    fn record_election(&mut self, judge: &Judge) {
        if !self.earlier_elections.is_empty() {
            for voter in self.configuration.voters() {
                self.records.entry(voter.id.clone()).or_default().voted_at = judge.now;
            }
        }
        self.earlier_elections.push(self.elected_at);
        (self.leader, self.elected_at) = (Some(judge.leader.clone()), judge.now);
        if self.had_outage {
            self.recovered_at = judge.now;
        }
        self.has_ledger = !std::mem::take(&mut self.had_outage) && self.setup.shape != Shape::NoLedger;
        self.delay(judge.now);
        // A new leader that cannot tell the ledger's age lets an override last for as long as was left when it was stored.
        let (stored_at, read_at) = (self.observed_at.saturating_sub(LEDGER_AGE), self.busy_until);
        let extend = |until: Duration| {
            if until > stored_at { read_at + until.saturating_sub(stored_at) } else { until }
        };
        self.paused_until = extend(self.paused_until);
        self.cooling_until = extend(self.cooling_until);
        for removed_at in &mut self.removals {
            *removed_at = extend(*removed_at + REMOVAL_WINDOW).saturating_sub(REMOVAL_WINDOW);
        }
        for record in self.records.values_mut() {
            record.elections += 1;
            record.held_until = extend(record.held_until);
            record.hold_expires_at = extend(record.hold_expires_at);
            record.left_until = extend(record.left_until);
            record.maintained_until = extend(record.maintained_until);
            record.is_owed_vote &= self.setup.shape != Shape::NoLedger;
        }
    }

    fn record_change(&mut self, judge: &Judge) {
        let (before, after) =
            (std::mem::replace(&mut self.configuration, judge.configuration.clone()), &judge.configuration);
        let (voters_before, voters) = (before.voters().count(), after.voters().count());
        let mut missing = voters_before.saturating_sub(voters);
        for id in before.voters().map(|it| &it.id).filter(|id| !after.is_voter(id)) {
            let runs = judge.running.contains_key(id);
            (self.vote_lost_at, self.cooling_until) = (judge.now, judge.now + COOL_DOWN);
            self.records.entry(id.clone()).or_default().is_owed_vote = !runs && !self.was_requested;
            if runs && missing > 0 {
                (self.size, missing) = (self.size.saturating_sub(1).max(voters), missing - 1);
            }
        }
        // Another replacement may have followed the second step.
        if let Some(idle) = &mut self.idle_promotion {
            idle.seen_at = judge.now;
        }
        // A step can make a better set possible, but does not restart the time for one that was due already.
        self.possible_from = self.better.as_ref().map_or(judge.now, |(due, _)| judge.now.min(*due));
        // Only a server that autopilot removed by itself returns as a voter at once.
        for id in before.servers().iter().map(|it| &it.id).filter(|id| after.server(id).is_none()) {
            self.records.entry(id.clone()).or_default().is_owed_vote &= !self.was_requested;
            self.removals.push(judge.now);
        }
        if majority(voters) > majority(voters_before)
            && tolerance(after, judge) <= tolerance(&before, judge)
            && !self.was_requested
            && voters > self.setup.min_quorum
        {
            // The promotion came after the last observation, so the voter was down by then.
            let is_down = |id: &&ServerId| {
                !judge.running.contains_key(*id)
                    && self.record(id).stopped_at + DOWN_AFTER + UPDATE <= self.observed_at
            };
            let down = after.voters().map(|it| &it.id).find(is_down).cloned();
            self.idle_promotion = down.map(|down| IdlePromotion { seen_at: judge.now, voters_before, down });
        }
        self.is_outdated = true;
    }

    /// A leader suspends itself while most other members have failed within the period, and for one more period.
    fn record_suspension(&mut self, judge: &Judge) {
        let members = self.configuration.servers();
        let mut failures = Vec::new();
        for id in members.iter().map(|it| &it.id).filter(|id| !judge.running.contains_key(*id)) {
            failures.push(self.silent_since(id) + DOWN_AFTER + UPDATE);
        }
        failures.sort_unstable_by(|a, b| b.cmp(a));
        let most = majority(members.len() - 1);
        if let Some(oldest) = failures.get(most - 1).filter(|at| **at + SUSPENSION + UPDATE > failures[0]) {
            self.suspended_until = self.suspended_until.max(*oldest + SUSPENSION * 2);
        }
    }

    /// Allows a promotion that only raises the quorum if a demotion follows at once.
    fn check_promotion(&mut self, judge: &Judge) -> Verdict {
        let Some(IdlePromotion { seen_at, voters_before, down }) = &self.idle_promotion else {
            return Ok(());
        };
        let is_over = self.configuration.voters().count() != voters_before + 1
            || judge.running.contains_key(down)
            || !self.configuration.is_voter(down);
        // An event or a suspension between the two steps may delay the second.
        if is_over || self.busy_until.max(self.suspended_until) >= *seen_at {
            self.idle_promotion = None;
        } else if judge.now > *seen_at {
            let voters = judge.voters();
            return Err(format!("a promotion only raised the quorum: {voters:?} vote, and {down} is down"));
        }
        Ok(())
    }

    fn find_better(&self, judge: &Judge) -> Option<(Duration, Vec<ServerId>)> {
        let members: Vec<Member<'_>> =
            self.configuration.servers().iter().map(|it| self.member(&it.id, judge)).collect();
        let (running, voting) = (set_of(&members, |it| it.runs), set_of(&members, |it| it.votes));
        let zones: Vec<u32> = (0..ZONES.len()).map(|zone| set_of(&members, |it| it.zone == zone)).collect();
        let spare_of = |set: u32, up: u32| spare(set.count_ones() as usize, (set & up).count_ones() as usize);
        let survives_zone = |set: u32| zones.iter().all(|zone| spare_of(set, running & !zone).is_some());
        let current = spare_of(voting, running)?;
        let lacks_zone_tolerance = self.setup.shape.has_zones() && !survives_zone(voting);
        let mut first: Option<(Duration, u32)> = None;
        for set in 1..1u32 << members.len() {
            let spare = spare_of(set, running);
            let is_better_placed = lacks_zone_tolerance && spare >= Some(current) && survives_zone(set);
            let is_allowed = set.count_ones() as usize <= self.setup.voters_max(judge.target);
            if is_allowed
                && (spare > Some(current) || is_better_placed)
                && let Some(due) = self.due(&members, set, is_better_placed, judge)
                && first.is_none_or(|(earliest, _)| due < earliest)
            {
                first = Some((due, set));
            }
        }
        let (due, set) = first?;
        let chosen = members.iter().enumerate().filter(|(at, _)| set & 1 << at != 0);
        Some((due, chosen.map(|(_, it)| it.id.clone()).collect()))
    }

    /// Returns when these members should be the voters, or `None` if they never may.
    fn due(
        &self,
        members: &[Member<'_>],
        set: u32,
        is_better_placed: bool,
        judge: &Judge,
    ) -> Option<Duration> {
        let (before, after) = (self.configuration.voters().count(), set.count_ones() as usize);
        let mut due = self.possible_from.max(self.busy_until).max(self.paused_until);
        for (at, member) in members.iter().enumerate() {
            due = due.max(member.awaited_until);
            if set & 1 << at != 0 {
                due = due.max(member.in_from?);
                // The way there leads through a promotion that only raises the quorum.
                if !member.runs && majority(after) > majority(before) {
                    return None;
                }
            } else if member.votes {
                let movable_from = member.movable_from.filter(|_| is_better_placed && after >= before);
                due = due.max(member.out_from.or(movable_from)?).max(self.suspended_until);
                if after < before && !member.runs {
                    due = due.max(member.dead_from).max(self.unheld_quorum_from(judge));
                    due = due.max(self.budget_from(before - after, judge));
                }
            }
        }
        (after >= before || after >= self.setup.floor(self.size, judge.target)).then_some(due)
    }

    /// Returns from when a quorum of the voters runs without a hold. A demotion must commit even if the held ones stop.
    fn unheld_quorum_from(&self, judge: &Judge) -> Duration {
        let running = self.configuration.voters().filter(|it| judge.running.contains_key(&it.id));
        let mut holds: Vec<Duration> = running.map(|it| self.record(&it.id).held_until).collect();
        holds.sort_unstable();
        holds.get(self.configuration.quorum() - 1).copied().unwrap_or_default()
    }

    /// Returns from when the budget has room for these removals, besides those of the non-voters that are down, which
    /// may have voted.
    fn budget_from(&self, removals: usize, judge: &Judge) -> Duration {
        let mut needed = removals;
        for member in self.configuration.servers() {
            let is_down = !judge.running.contains_key(&member.id);
            needed += usize::from(is_down && !self.configuration.is_voter(&member.id));
        }
        let room = REMOVAL_BUDGET.saturating_sub(needed);
        self.removals.iter().rev().nth(room).map_or(Duration::ZERO, |at| *at + REMOVAL_WINDOW)
    }

    fn member<'a>(&self, id: &'a ServerId, judge: &Judge) -> Member<'a> {
        let (record, silent_since) = (self.record(id), self.silent_since(id));
        let (runs, votes) = (judge.running.contains_key(id), self.configuration.is_voter(id));
        let has = |bar| judge.bars.contains_key(&(id.clone(), bar));
        let in_from = if has(Bar::Drain) {
            None
        } else if votes {
            Some(Duration::ZERO)
        } else if has(Bar::Cordon) || judge.may_be_barred.contains(id) || judge.listed.contains(id) {
            None
        } else {
            let since = judge.running.get(id);
            since.map(|it| {
                self.stable_from(record, *it, judge).max(record.held_until).max(record.maintained_until)
            })
        };
        let out_from = if runs {
            has(Bar::Drain).then_some(record.held_until)
        } else {
            Some((silent_since + DOWN_AFTER).max(record.maintained_until))
        };
        // The 15 s count from the poll that finds it unhealthy.
        let restart_until = record.held_until.min(silent_since + DOWN_AFTER + UPDATE + RESTART);
        // Raft then refuses a swap, and the demotion that follows a promotion cannot count on a held voter.
        let needs_two_steps =
            self.records.values().any(|it| it.is_stopped && it.stopped_at <= self.elected_at);
        let awaited_until = match (votes, runs) {
            (true, false) => restart_until,
            (true, true) if needs_two_steps => record.held_until,
            _ => Duration::ZERO,
        };
        let reported_at = silent_since + self.setup.dead_after();
        let mut dead_from = reported_at.max(record.held_until.min(reported_at + GRACE_PERIOD));
        if reported_at + self.margin() > self.vote_lost_at {
            dead_from = dead_from.max(self.cooling_until);
        }
        let movable_from = (*id != judge.leader).then_some(record.held_until.max(record.maintained_until));
        Member { id, zone: zone(id), runs, votes, in_from, out_from, movable_from, dead_from, awaited_until }
    }

    /// Returns when a non-voter that has been a running member since this time may be promoted.
    fn stable_from(&self, record: Record, since: Duration, judge: &Judge) -> Duration {
        // No poll counts while there is no quorum.
        let polled_from = if since < self.recovered_at { self.recovered_at + UPDATE } else { since };
        let healthy_from = if record.stops > 0 { polled_from + RECOVERY } else { since };
        let mut voters = self.configuration.voters();
        let is_even = self.configuration.voters().count().is_multiple_of(2);
        let may_flap = record.stops >= FLAP_LIMIT;
        if record.is_owed_vote && !may_flap && is_even && voters.all(|it| judge.running.contains_key(&it.id))
        {
            return healthy_from;
        }
        // Each new leader loses the time since the ledger was stored. The limit has room for that once.
        let flap_delay = FLAP_DELAY_MAX + LEDGER_AGE * record.elections.saturating_sub(1);
        let wait = if may_flap { flap_delay } else { STABILIZATION };
        // Each election before the ledger confirmed it has restarted the stabilization.
        let restarted_at = self.recovered_at.max(record.voted_at);
        let mut stabilizing_from = healthy_from.max(restarted_at);
        for elected_at in &self.earlier_elections {
            if *elected_at < stabilizing_from + STABILIZATION + LEDGER_AGE {
                stabilizing_from = stabilizing_from.max(*elected_at);
            }
        }
        // A sequence begins when the ledger confirms the first members.
        let is_confirmed = since.max(restarted_at).is_zero()
            || stabilizing_from + STABILIZATION + LEDGER_AGE <= self.elected_at;
        if is_confirmed && self.has_ledger {
            return healthy_from + wait;
        }
        healthy_from.max(self.elected_at) + wait
    }
}

fn set_of(members: &[Member<'_>], is_in: impl Fn(&Member<'_>) -> bool) -> u32 {
    members.iter().rev().fold(0, |set, it| set << 1 | u32::from(is_in(it)))
}

const fn majority(voters: usize) -> usize {
    voters / 2 + 1
}

/// Returns how many of the running voters can stop before they are no majority, or `None` if they are none already.
const fn spare(voters: usize, running: usize) -> Option<usize> {
    running.checked_sub(majority(voters))
}

fn tolerance(configuration: &Configuration, judge: &Judge) -> Option<usize> {
    let running = configuration.voters().filter(|it| judge.running.contains_key(&it.id));
    spare(configuration.voters().count(), running.count())
}
