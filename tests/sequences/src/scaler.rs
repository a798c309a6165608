//! An autoscaler that obeys the cluster literally, and what it may expect of the advice.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use autopilot::capacity::{CapacityConfig, MissingServer};
use autopilot::{ServerId, State};

use crate::cluster::{NAMES, Report, number, tags};
use crate::event::Name;
use crate::judge::{DETECTION, Judge, Verdict};
use crate::setup::{Setup, Shape};

/// Between a short and a long reboot. The default would hide what happens afterwards.
const MISSING_AFTER: Duration = Duration::from_secs(20);
/// How many machines removals and growth can justify, besides one for each time that a server was missing.
const QUOTA: usize = 7;
/// How long a slow provider needs to terminate a machine. It outlasts two settled events.
const SLOW_TERMINATION: Duration = Duration::from_secs(120);
/// From a server's return until it is healthy, and the ledger says so.
const NOTICED_AFTER: Duration = Duration::from_secs(9);
/// After how long the voters must have followed the last event.
const REACTION: Duration = Duration::from_secs(30);
/// Whether the operator states how many servers there should be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Size {
    /// As many as at the beginning.
    Stated,
    /// The cluster follows joins and departures.
    Unstated,
}

/// How the provider starts and terminates machines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Boot {
    /// Before a long reboot ends.
    Quick,
    /// After it has ended, but before the request expires. A termination takes two minutes.
    Slow,
    /// Quickly, and never in the requested zone.
    WrongZone,
    /// Quickly, and with the name of the server that is replaced, unless that is to return.
    SameName,
    /// Likewise, with its address.
    SameAddress,
}

impl Boot {
    pub(crate) const ALL: [Self; 5] =
        [Self::Quick, Self::Slow, Self::WrongZone, Self::SameName, Self::SameAddress];
}

#[derive(Clone, Debug)]
pub(crate) struct Scaler {
    pub(crate) config: CapacityConfig,
    pub(crate) boot: Boot,
    /// The machines that are not healthy yet, and when each comes up.
    pub(crate) booting: BTreeMap<Name, Duration>,
    started: usize,
    /// Whether the cluster has lacked a quorum, which delays a machine that has booted.
    had_outage: bool,
    /// Whether it has had more members than its stated size.
    had_surplus: bool,
    /// The voters at the last check.
    voters: BTreeSet<ServerId>,
    /// The voters whose stop was already approved when a listed server last got a vote.
    held_earlier: BTreeSet<ServerId>,
    /// The servers whose machines were listed, and when the provider stops each that it has not stopped yet.
    pub(crate) terminated: BTreeSet<ServerId>,
    pub(crate) terminating: BTreeMap<ServerId, Duration>,
    /// For each server that has the name or address of another, the one that had it first.
    pub(crate) predecessors: BTreeMap<ServerId, ServerId>,
    /// The servers with writes that the cluster lacks.
    pub(crate) last_copies: BTreeSet<ServerId>,
    /// When each server last ran, and those that have been down for long enough to be missing.
    ran_at: BTreeMap<ServerId, Duration>,
    were_missing: BTreeSet<ServerId>,
    /// An absence ends once a leader with a quorum has had time to see the server again.
    absent_since: BTreeMap<ServerId, Duration>,
    overwhelmed_at: Duration,
    /// Each such time, as the server and the beginning of its absence.
    absences: BTreeSet<(ServerId, Duration)>,
    /// Whether an operator has added a server, or changed how many are needed.
    pub(crate) is_bypassed: bool,
}

impl Scaler {
    pub(crate) fn new(shape: Shape, size: Size, boot: Boot) -> Self {
        let mut config = CapacityConfig::default().with_missing_after(MISSING_AFTER);
        config.wanted_servers = (size == Size::Stated).then(|| shape.members().len());
        Self {
            config,
            boot,
            booting: BTreeMap::new(),
            started: 0,
            had_outage: false,
            had_surplus: false,
            voters: BTreeSet::new(),
            held_earlier: BTreeSet::new(),
            terminated: BTreeSet::new(),
            terminating: BTreeMap::new(),
            predecessors: BTreeMap::new(),
            last_copies: BTreeSet::new(),
            ran_at: shape.members().into_iter().map(|it| (it.id, Duration::ZERO)).collect(),
            were_missing: BTreeSet::new(),
            absent_since: BTreeMap::new(),
            overwhelmed_at: Duration::ZERO,
            absences: BTreeSet::new(),
            is_bypassed: false,
        }
    }

    pub(crate) fn observe(&mut self, judge: &Judge) {
        self.had_outage |= judge.is_overwhelmed;
        self.had_surplus |= Some(judge.configuration.servers().len()) > self.config.wanted_servers;
        for id in judge.configuration.servers().iter().map(|it| &it.id) {
            if judge.running.contains_key(id) || !self.ran_at.contains_key(id) {
                self.ran_at.insert(id.clone(), judge.now);
            }
        }
        if judge.is_overwhelmed {
            self.overwhelmed_at = judge.now;
        }
        for (id, ran_at) in &self.ran_at {
            if let Some(since) = judge.running.get(id).filter(|_| judge.configuration.server(id).is_some()) {
                if self.overwhelmed_at.max(*since) + NOTICED_AFTER <= judge.now {
                    self.absent_since.remove(id);
                }
                continue;
            }
            let since = *self.absent_since.entry(id.clone()).or_insert(*ran_at);
            if since + MISSING_AFTER <= judge.now {
                self.were_missing.insert(id.clone());
                self.absences.insert((id.clone(), since));
            }
        }
    }

    /// Returns the servers that the cluster treats as listed, as far as it has had a cause. A listing may be too short for the
    /// scaler to see.
    pub(crate) fn listed_unseen(&self, state: &State) -> Vec<ServerId> {
        let has_cause = |id: &ServerId| self.were_missing.contains(id) || self.had_surplus;
        let listed = state.servers.values().filter(|it| it.listed_until.is_some());
        listed.map(|it| it.id.clone()).filter(has_cause).collect()
    }

    /// Orders a machine, and returns its name. The name decides the zone.
    pub(crate) fn order(
        &mut self,
        missing: &MissingServer,
        now: Duration,
        is_free: impl Fn(Name) -> bool,
    ) -> Verdict<Name> {
        self.started += 1;
        let is_placed = |name: Name| {
            missing.tags.is_empty()
                || (missing.tags == tags(&name.into()).into()) != (self.boot == Boot::WrongZone)
        };
        let name = NAMES
            .into_iter()
            .find(|it| is_free(it) && is_placed(it))
            .filter(|_| self.started <= QUOTA + self.absences.len());
        let name = name.ok_or_else(|| format!("the cluster does not stop asking: {missing:?}"))?;
        self.booting.insert(name, now + Duration::from_secs(if self.boot == Boot::Slow { 70 } else { 4 }));
        Ok(name)
    }

    /// Has the provider terminate the machine of a listed server.
    pub(crate) fn terminate(&mut self, id: &ServerId, judge: &Judge) -> Verdict {
        self.check_listing(id, judge)?;
        let delay = if self.boot == Boot::Slow { SLOW_TERMINATION } else { Duration::ZERO };
        self.terminating.insert(id.clone(), judge.now + delay);
        Ok(())
    }

    /// Checks that the servers whose machines are being terminated vote only as a last resort. `quiet_for` is the time since
    /// the last event.
    pub(crate) fn check_voters(&mut self, setup: Setup, judge: &Judge, quiet_for: Duration) -> Verdict {
        let voters: BTreeSet<_> = judge.configuration.voters().map(|it| it.id.clone()).collect();
        let before = std::mem::replace(&mut self.voters, voters.clone());
        let (listed, others): (Vec<_>, Vec<_>) =
            voters.iter().partition(|id| self.terminating.contains_key(id));
        // Without a stated size, a termination is an ordinary failure.
        if self.config.wanted_servers.is_none() || listed.is_empty() {
            return Ok(());
        }
        if listed.iter().any(|id| !before.contains(*id)) {
            self.held_earlier.clone_from(&voters);
        }
        self.held_earlier.retain(|id| judge.is_held(id));
        let stays = |id: &&&ServerId| !judge.is_held(id) || self.held_earlier.contains(**id);
        let quorum = judge.configuration.quorum();
        let has_no_failure = others.iter().all(|id| judge.running.contains_key(id));
        let is_at_rest = has_no_failure && quiet_for >= REACTION;
        let has_raised_quorum =
            quorum > before.len() / 2 + 1 && voters.difference(&before).all(|id| listed.contains(&id));
        let is_spare = voters.len().is_multiple_of(2)
            && voters.len() > setup.min_quorum.max(3)
            && !setup.only_when_replaced;
        let broken = if listed.len() >= quorum {
            "the only copies of a write"
        } else if has_no_failure && others.iter().filter(stays).count() < quorum {
            "the quorum"
        } else if has_raised_quorum || (is_at_rest && is_spare) {
            "tolerance"
        } else {
            return Ok(());
        };
        Err(format!("a termination would cost {broken}: {listed:?} vote beside {others:?}"))
    }

    /// Returns the first server that had the name or address of this one.
    pub(crate) fn first_on_machine<'a>(&'a self, id: &'a ServerId) -> &'a ServerId {
        self.predecessors.get(id).unwrap_or(id)
    }

    fn check_listing(&self, id: &ServerId, judge: &Judge) -> Verdict {
        let is_successor = |later: &ServerId| {
            // The name or address is this server's again if it has run since the later one was a member.
            let is_given_up =
                judge.configuration.server(later).is_none() && self.ran_at.get(id) > self.ran_at.get(later);
            number(later) > number(id)
                && self.first_on_machine(later) == self.first_on_machine(id)
                && !is_given_up
        };
        // No failure is detected without a quorum.
        let seems_to_run =
            self.ran_at.get(id).is_some_and(|at| judge.now < self.overwhelmed_at.max(*at) + DETECTION);
        // The cluster cannot know of a server before it has joined.
        let broken = if self.ran_at.keys().any(is_successor) {
            "the name or address of a later server was listed"
        } else if self.last_copies.contains(id) {
            "the last copy of a write was terminated"
        } else if judge.configuration.is_voter(id) {
            "a voter was terminated"
        } else if self.were_missing.contains(id) {
            return Ok(());
        } else if self.config.wanted_servers.is_none() || !seems_to_run {
            "a server that was never missing was terminated"
        } else {
            return Ok(());
        };
        Err(format!("{broken}: {id}"))
    }

    /// Checks that a cluster at rest has its stated size. It cannot give back a voter, a barred server, a last copy, one with
    /// another's name, or one that an operator may have plans for, and must then have a finding.
    pub(crate) fn check_size(&self, setup: Setup, judge: &Judge, report: &Report) -> Verdict {
        let Some(wanted) = self.config.wanted_servers.map(|it| it.max(judge.target).max(setup.min_quorum))
        else {
            return Ok(());
        };
        let members = judge.configuration.servers().iter();
        let size = members.filter(|it| judge.running.contains_key(&it.id)).count();
        let may_be_last_copy =
            self.predecessors.values().chain(judge.running.keys()).any(|it| self.last_copies.contains(it));
        // Of several late machines, the cluster cannot tell whether each is one that it has asked for. During an outage, the
        // request for even one may expire.
        let may_be_unasked = self.is_bypassed
            || (self.started > 0 && self.had_outage)
            || (self.started > 1 && self.boot == Boot::Slow);
        let machines = BTreeSet::from_iter(judge.running.keys().map(|it| self.first_on_machine(it)));
        let shares_name = machines.len() < judge.running.len()
            || self.predecessors.values().any(|it| judge.running.contains_key(it));
        let may_keep = may_be_unasked
            || may_be_last_copy
            || shares_name
            || !setup.shape.has_target()
            || size <= setup.voters_max(judge.target)
            || !judge.bars.is_empty()
            || !judge.may_be_barred.is_empty();
        let says_so = report.findings.iter().any(|it| it.code.starts_with("surplus-"));
        if size == wanted || (size > wanted && may_keep && says_so) {
            return Ok(());
        }
        let findings: Vec<_> = report.findings.iter().map(|it| &it.code).collect();
        Err(format!(
            "the cluster does not end at its stated size: {size} servers run, not {wanted}, with the findings {findings:?}"
        ))
    }
}
