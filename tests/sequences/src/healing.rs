//! Checks the sixth promise: the cluster reaches its best failure tolerance in time, and never raises its quorum for
//! nothing.
//!
//! It tries every set of voters. A set is due when the last obstacle between it and the current voters has expired. The
//! obstacles follow from the documented settings and from what the sequence did, never from autopilot's own state.

use std::collections::BTreeMap;
use std::time::Duration;

use autopilot::ServerId;
use autopilot::core::requests::Request;
use autopilot::membership::Configuration;
use autopilot::overrides::OverrideRequest;

use crate::cluster::{DEAD_AFTER, Shape};
use crate::judge::{Bar, Judge, Outcome, Verdict};

/// Autopilot polls, so it sees a cause up to this late.
const UPDATE: Duration = Duration::from_secs(2);
/// How late a set of voters may be: one update interval, and time for the steps.
const MARGIN: Duration = Duration::from_millis(2_500);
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
/// After this many stops, flap damping may delay a server's promotion for minutes.
const FLAP_LIMIT: usize = 3;

/// What has happened to a server.
#[derive(Clone, Copy, Debug, Default)]
struct Record {
    stops: usize,
    stopped_at: Duration,
    is_stopped: bool,
    held_until: Duration,
    /// Whether it was down or no member when its stop was approved. No restart then ends the hold.
    is_held_to_the_end: bool,
    left_until: Duration,
    maintained_until: Duration,
    /// Whether autopilot took its vote since it last stopped.
    is_owed_vote: bool,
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
    shape: Shape,
    records: BTreeMap<ServerId, Record>,
    /// The last observation.
    observed_at: Duration,
    leader: Option<ServerId>,
    configuration: Configuration,
    elected_at: Duration,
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
    /// No vote is taken without a replacement before this.
    cooling_until: Duration,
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
    runs: bool,
    votes: bool,
    /// From when it may vote, and from when it need not; `None` for never.
    in_from: Option<Duration>,
    out_from: Option<Duration>,
    /// From when it may lose its vote without a replacement, if it is down.
    dead_from: Duration,
    /// Until when every step waits for the approved restart of this voter.
    awaited_until: Duration,
}

impl Healing {
    pub(crate) fn new(shape: Shape) -> Self {
        Self {
            shape,
            records: BTreeMap::new(),
            observed_at: Duration::ZERO,
            leader: None,
            configuration: Configuration::new(shape.members()),
            elected_at: Duration::ZERO,
            had_outage: false,
            recovered_at: Duration::ZERO,
            has_ledger: false,
            possible_from: Duration::ZERO,
            busy_until: Duration::ZERO,
            paused_until: Duration::ZERO,
            suspended_until: Duration::ZERO,
            cooling_until: Duration::ZERO,
            size: shape.voters(),
            was_requested: false,
            is_outdated: true,
            better: None,
            idle_promotion: None,
        }
    }

    /// Returns when the promise is broken, unless the voters change.
    pub(crate) fn deadline(&self) -> Option<Duration> {
        self.better.as_ref().map(|(due, _)| *due + MARGIN)
    }

    /// Records that autopilot cannot be expected to act before this time.
    pub(crate) fn delay(&mut self, until: Duration) {
        self.busy_until = self.busy_until.max(until);
        self.is_outdated = true;
    }

    pub(crate) fn stopped(&mut self, id: &ServerId, now: Duration, judge: &Judge) {
        let record = self.records.entry(id.clone()).or_default();
        record.stops += 1;
        (record.stopped_at, record.is_stopped, record.is_owed_vote) = (now, true, false);
        // Until the server is known to be down, a step may count on it and fail its probe.
        self.delay(now + DOWN_AFTER);
        // The step of a drain is under way, and no update runs while its probe waits for the server.
        if judge.configuration.voters().any(|it| judge.bars.contains_key(&(it.id.clone(), Bar::Drain))) {
            self.delay(now + PROBE + DOWN_AFTER);
        }
    }

    pub(crate) fn started(&mut self, id: &ServerId, now: Duration) {
        let record = self.records.entry(id.clone()).or_default();
        record.is_stopped = false;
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
        match request {
            Request::SafeToStop(id) | Request::PrepareStop(id) => {
                let record = self.records.entry(id.clone()).or_default();
                record.held_until = now + HOLD;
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
            self.record_change(judge);
        }
        // A leader that has lacked a quorum distrusts its own view.
        if judge.is_overwhelmed {
            self.suspended_until = self.suspended_until.max(judge.now + UPDATE + RECOVERY + SUSPENSION);
            self.delay(judge.now + UPDATE);
        }
        if std::mem::take(&mut self.is_outdated) {
            self.record_suspension(judge);
            if self.configuration.voters().all(|it| judge.running.contains_key(&it.id)) {
                self.size = self.size.max(self.configuration.voters().count());
            }
            self.better = self.find_better(judge);
        }
        (self.observed_at, self.was_requested) = (judge.now, false);
        self.check_promotion(judge)?;
        match &self.better {
            Some((due, voters)) if judge.now >= *due + MARGIN => Err(format!(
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
        (self.leader, self.elected_at) = (Some(judge.leader.clone()), judge.now);
        if self.had_outage {
            self.recovered_at = judge.now;
        }
        self.has_ledger = !std::mem::take(&mut self.had_outage) && self.shape != Shape::NoLedger;
        self.delay(judge.now);
        // A new leader that cannot tell the ledger's age lets an override last for as long as was left when it was stored.
        let (stored_at, read_at) = (self.observed_at.saturating_sub(LEDGER_AGE), self.busy_until);
        let extend = |until: Duration| {
            if until > stored_at { read_at + until.saturating_sub(stored_at) } else { until }
        };
        self.paused_until = extend(self.paused_until);
        for record in self.records.values_mut() {
            record.held_until = extend(record.held_until);
            record.left_until = extend(record.left_until);
            record.maintained_until = extend(record.maintained_until);
            record.is_owed_vote &= self.shape != Shape::NoLedger;
        }
    }

    fn record_change(&mut self, judge: &Judge) {
        let (before, after) =
            (std::mem::replace(&mut self.configuration, judge.configuration.clone()), &judge.configuration);
        let (voters_before, voters) = (before.voters().count(), after.voters().count());
        let mut missing = voters_before.saturating_sub(voters);
        if missing > 0 {
            self.cooling_until = judge.now + COOL_DOWN;
        }
        for id in before.voters().map(|it| &it.id).filter(|id| !after.is_voter(id)) {
            let runs = judge.running.contains_key(id);
            self.records.entry(id.clone()).or_default().is_owed_vote = !runs && !self.was_requested;
            if runs && missing > 0 {
                (self.size, missing) = (self.size.saturating_sub(1).max(voters), missing - 1);
            }
        }
        // A step can make a better set possible, but does not restart the time for one that was due already.
        self.possible_from = self.better.as_ref().map_or(judge.now, |(due, _)| judge.now.min(*due));
        // Only a server that autopilot removed by itself returns as a voter at once.
        for id in before.servers().iter().map(|it| &it.id).filter(|id| after.server(id).is_none()) {
            self.records.entry(id.clone()).or_default().is_owed_vote &= !self.was_requested;
        }
        if majority(voters) > majority(voters_before)
            && tolerance(after, judge) <= tolerance(&before, judge)
            && !self.was_requested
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
        // An event between the two steps may delay the second.
        if is_over || self.busy_until >= *seen_at {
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
        let running = set_of(&members, |it| it.runs);
        let current = tolerance(&self.configuration, judge)?;
        let mut first: Option<(Duration, u32)> = None;
        for set in 1..1u32 << members.len() {
            let (voters, up) = (set.count_ones() as usize, (set & running).count_ones() as usize);
            if spare(voters, up) <= Some(current) || (self.shape.has_target() && voters > judge.target) {
                continue;
            }
            if let Some(due) = self.due(&members, set, judge)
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
    fn due(&self, members: &[Member<'_>], set: u32, judge: &Judge) -> Option<Duration> {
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
                due = due.max(member.out_from?).max(self.suspended_until);
                if after < before && !member.runs {
                    due =
                        due.max(member.dead_from).max(self.cooling_until).max(self.unheld_quorum_from(judge));
                }
            }
        }
        (after >= before || after >= self.floor(judge)).then_some(due)
    }

    /// Returns from when a quorum of the voters runs without a hold. A demotion must commit even if the held ones stop.
    fn unheld_quorum_from(&self, judge: &Judge) -> Duration {
        let running = self.configuration.voters().filter(|it| judge.running.contains_key(&it.id));
        let mut holds: Vec<Duration> = running.map(|it| self.record(&it.id).held_until).collect();
        holds.sort_unstable();
        holds.get(self.configuration.quorum() - 1).copied().unwrap_or_default()
    }

    /// Returns how many voters must remain when dead ones have no replacement.
    fn floor(&self, judge: &Judge) -> usize {
        match self.shape {
            Shape::Node | Shape::MinQuorum => 3,
            _ if self.shape.has_target() => self.size.min(judge.target.max(3)),
            // Nobody has asked for an even number.
            _ if self.size.is_multiple_of(2) => self.size - 1,
            _ => self.size,
        }
    }

    fn member<'a>(&self, id: &'a ServerId, judge: &Judge) -> Member<'a> {
        let (record, silent_since) = (self.record(id), self.silent_since(id));
        let (runs, votes) = (judge.running.contains_key(id), self.configuration.is_voter(id));
        let has = |bar| judge.bars.contains_key(&(id.clone(), bar));
        let in_from = if has(Bar::Drain) {
            None
        } else if votes {
            Some(Duration::ZERO)
        } else if has(Bar::Cordon)
            || judge.may_be_barred.contains(id)
            || judge.listed.contains(id)
            || record.stops >= FLAP_LIMIT
        {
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
        let reported_at = silent_since + DEAD_AFTER;
        let dead_from = reported_at.max(record.held_until.min(reported_at + GRACE_PERIOD));
        Member { id, runs, votes, in_from, out_from, dead_from, awaited_until }
    }

    /// Returns when a non-voter that has been a running member since this time may be promoted.
    fn stable_from(&self, record: Record, since: Duration, judge: &Judge) -> Duration {
        let healthy_from = if record.stops > 0 { since + RECOVERY } else { since };
        let mut voters = self.configuration.voters();
        let is_even = self.configuration.voters().count().is_multiple_of(2);
        if record.is_owed_vote && is_even && voters.all(|it| judge.running.contains_key(&it.id)) {
            return healthy_from;
        }
        // A sequence begins when the ledger confirms the first members.
        let is_confirmed = since.max(self.recovered_at).is_zero()
            || healthy_from.max(self.recovered_at) + STABILIZATION + LEDGER_AGE <= self.elected_at;
        if is_confirmed && self.has_ledger {
            return healthy_from + STABILIZATION;
        }
        healthy_from.max(self.elected_at) + STABILIZATION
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
