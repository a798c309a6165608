//! Per-server health checks, and the time from which a server counts as stable: healthy for long enough to vote.
//!
//! A status that the application reports takes effect immediately. A failed measurement first makes the server suspect,
//! and unhealthy only once enough recent samples agree. Recovery uses stricter limits.
//!
//! The checks for a leader, the application's status, missing measurements, stalls and broken links apply immediately. The
//! others are sampled, and polls in quick succession are one sample. By default, a server recovers once fewer than two of three
//! samples have failed (`recent-misses` until then), with at most 150 ms since contact and 187 entries of lag.
//!
//! `last_contact_threshold` grows by each server's round trip, up to 400 ms, and `max_trailing_logs` by the entries in flight to
//! it. Under the `hashicorp` rules both apply exactly. A standby's broken links count when it is to be promoted, and those of a
//! read replica are only a finding.
//!
//! Every change of health resets `stable_since`. A new leader has no older observations, so a voter that it finds healthy within
//! its first `server_stabilization_time` is stable immediately. A non-voter is so only if an earlier leader's ledger confirms it.
//! It then has the stall timeout to respond to the new leader, and twice that to acknowledge an entry.
//!
//! A non-voter that was never healthy is *joining* while it receives entries or a snapshot, and for `health.joining` afterwards.
//! It is then removed only if it leaves or on request.

use std::time::Duration;

use raft_types::{EntryId, LogIndex, ServerId, Term, Time};

use super::flaps;
use crate::core::input::inputs::Inputs;
use crate::core::input::settings::Settings;
use crate::model::{
    HealthPolicy, HealthReason, MemberReport, NodeStatus, ServerHealth, ServerHistory, ServerStats, Witnesses,
};

/// The newest measurement of a server, with its time.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sample<'a> {
    pub(super) stats: ServerStats,
    pub(super) at: Option<Time>,
    /// By how much the server's latency widens its limits.
    allowance: Limits,
    report: Option<&'a MemberReport>,
    /// Whether it is a stable standby that may still be storing a new leader's term and first entry. It is only suspect meanwhile.
    pub(super) is_catching_up: bool,
}

/// The thresholds for all servers, computed once per round.
pub(super) struct Thresholds<'a> {
    inputs: &'a Inputs,
    policy: &'a HealthPolicy,
    /// The end of the leader's log.
    pub(super) leader: Option<EntryId>,
    limits: Limits,
    /// The stricter limits that an unhealthy server must meet to recover.
    recovery: Limits,
    /// Samples closer together than this count as one.
    sample_gap: Duration,
    /// Selects the most recent samples in a server's bitmap of failed samples.
    mask: u32,
}

/// How far a server may lag behind the leader.
#[derive(Clone, Copy, Debug)]
struct Limits {
    last_contact: Duration,
    /// In log entries.
    behind: u64,
}

impl Limits {
    fn widened_by(self, allowance: Self) -> Self {
        Self {
            last_contact: self.last_contact.saturating_add(allowance.last_contact),
            behind: self.behind.saturating_add(allowance.behind),
        }
    }

    /// Returns the given percentage of the configured limits.
    fn of(config: &Settings, percent: u32) -> Self {
        let behind = u128::from(config.max_trailing_logs) * u128::from(percent) / 100;
        Self {
            last_contact: config.last_contact_threshold.saturating_mul(percent) / 100,
            behind: u64::try_from(behind).unwrap_or(u64::MAX),
        }
    }
}

impl<'a> Thresholds<'a> {
    pub(super) fn new(inputs: &'a Inputs, config: &'a Settings) -> Self {
        let policy = &config.health;
        Self {
            inputs,
            policy,
            leader: leader_log(inputs),
            limits: Limits::of(config, 100),
            recovery: Limits::of(config, policy.recovery_percent),
            // `stats_age_max` is three update intervals, so this is half an interval.
            sample_gap: inputs.stats_age_max / 6,
            mask: u32::MAX >> (32 - policy.samples.clamp(1, 32)),
        }
    }
}

/// The end of the leader's log, as measured in this round. `None` if it was not measured or is empty.
fn leader_log(inputs: &Inputs) -> Option<EntryId> {
    let view = &inputs.view;
    let last = if view.is_leader {
        view.last
    } else {
        let measured = inputs.fetched.as_ref().unwrap_or(&view.stats);
        let stats = measured.get(view.leader.as_ref()?)?;
        EntryId { term: stats.last_term, index: stats.last_index }
    };
    (last.term != Term(0) && last.index != LogIndex::ZERO).then_some(last)
}

/// Combines the Raft engine's statistics of a server with the application's. The engine knows what is durable, whereas
/// an application may report applied entries, or nothing in time.
pub(super) fn combined(
    config: &Settings,
    engine: Option<&ServerStats>,
    fetched: Option<&ServerStats>,
) -> Option<ServerStats> {
    let engine = engine.filter(|stats| stats.last_contact.is_some() && !config.uses_hashicorp_health_rules());
    match (engine, fetched) {
        (Some(engine), Some(fetched)) => Some(ServerStats { last_contact: fetched.last_contact, ..*engine }),
        _ => engine.or(fetched).copied(),
    }
}

/// Returns this round's measurement, or else the latest stored one. The leader uses its own log.
pub(super) fn sample<'a>(
    &Thresholds { inputs, leader, .. }: &Thresholds<'a>,
    config: &Settings,
    id: &ServerId,
    stats: Option<ServerStats>,
    previous: Option<&ServerHistory>,
) -> Sample<'a> {
    let view = &inputs.view;
    let leader_stats = ServerStats {
        last_contact: Some(Duration::ZERO),
        last_term: view.last.term,
        last_index: view.last.index,
    };
    let (stats, at) = match (view.is_leader && view.id == *id).then_some(leader_stats).or(stats) {
        Some(stats) => (stats, Some(inputs.now)),
        None => {
            previous.map_or((ServerStats::default(), None), |previous| (previous.stats, previous.stats_at))
        }
    };
    let allowance = Limits {
        last_contact: config.contact_allowance(inputs.evidence.latency(id)),
        behind: config.trailing_allowance(inputs.evidence.in_flight(id)),
    };
    // It has had no part in the election, so it must sync the term before it responds, and then the entry.
    let syncs = if stats.last_contact.is_some() { 2 } else { 1 };
    let leads_for = inputs.now.since(inputs.history.first_state_at.unwrap_or(inputs.now));
    let is_catching_up = config.stall_limit().is_some_and(|limit| leads_for < limit * syncs)
        && leader.is_some_and(|it| it.term != stats.last_term)
        && previous.is_some_and(|it| it.healthy && it.credit >= config.server_stabilization_time)
        && !view.configuration.is_voter(id);
    Sample { stats, at, allowance, report: inputs.evidence.report(id), is_catching_up }
}

/// Evaluates one server into `health` and updates its `history`. `has_history` is false for a new server. `fault`
/// reports that the server persists nothing, or that the others cannot reach it. It takes effect
/// immediately.
pub(super) fn evaluate(
    thresholds: &Thresholds<'_>,
    status: NodeStatus,
    sample: &Sample<'_>,
    fault: Option<HealthReason>,
    history: &mut ServerHistory,
    has_history: bool,
    health: &mut ServerHealth,
) {
    let now = thresholds.inputs.now;
    let policy = thresholds.policy;
    let was_healthy = has_history.then_some(history.healthy);
    let ServerHealth { reasons, doubts, .. } = health;
    reasons.clear();
    doubts.clear();
    reported_reasons(thresholds, status, sample, reasons);
    let unmeasured =
        |it: &HealthReason| matches!(it, HealthReason::NoStats { .. } | HealthReason::OnFollower);
    let verdict = if reasons.iter().any(unmeasured) {
        None
    } else {
        let limits = if was_healthy == Some(false) { thresholds.recovery } else { thresholds.limits };
        check_stats(thresholds.leader, limits.widened_by(sample.allowance), &sample.stats, doubts);
        // A report is a sample like any other. By its second one, a stall that all servers share shows in all reports,
        // so that leadership does not move to a server whose report was merely older.
        doubts.extend(sample.report.into_iter().flat_map(check_report));
        let is_excused = |it: &HealthReason| {
            use HealthReason::{LastTerm, NoContact, TrailingLogs};
            sample.is_catching_up && matches!(it, NoContact | LastTerm { .. } | TrailingLogs { .. })
        };
        record_sample(thresholds, history, !doubts.iter().all(is_excused));
        sampled_verdict(history, policy, was_healthy, doubts.is_empty())
    };
    // If the server is unhealthy for any reason, its doubts become reasons too.
    if verdict.is_some() || fault.is_some() || !reasons.is_empty() {
        reasons.extend(verdict.flatten());
        reasons.append(doubts);
    }
    // A lack of contact already explains a lack of progress.
    if !reasons.iter().any(HealthReason::is_unresponsive) {
        reasons.extend(fault);
    }
    // It fails no sample, so its vote moves when that of any stopped server does.
    if sample.report.is_some_and(|it| it.is_stopping) && reasons.iter().all(HealthReason::is_unready) {
        if reasons.is_empty() { doubts } else { &mut *reasons }.push(HealthReason::Stopping);
    }
    let healthy = reasons.is_empty();
    if was_healthy != Some(healthy) {
        (history.since, history.credit) = (now, Duration::ZERO);
    }
    if !healthy && matches!(status, NodeStatus::Alive | NodeStatus::Unknown) {
        history.credit = now.since(history.since);
    }
    // Neither the loss of the leader nor a failing application is a flap of the server.
    let is_external = matches!(reasons.first(), Some(HealthReason::NoLeader))
        || reasons.iter().all(HealthReason::is_unknown);
    let became_unhealthy = was_healthy == Some(true) && !healthy && !is_external;
    flaps::update(history, policy, now, became_unhealthy);
    history.healthy = healthy;
    history.proven |= healthy;
    health.healthy = healthy;
    health.stable_since = history.since;
}

/// Returns the reason if most of the voters that tried cannot connect to this one.
pub(super) fn unreachable(inputs: &Inputs, id: &ServerId, status: NodeStatus) -> Option<HealthReason> {
    let of_application = inputs.witnesses.get(id).filter(|_| inputs.view.is_leader && inputs.view.id == *id);
    let Witnesses { dead, alive } = of_application
        .copied()
        .unwrap_or_else(|| inputs.evidence.reachability(&inputs.view.configuration, id));
    (status == NodeStatus::Alive && dead > alive)
        .then(|| HealthReason::Unreachable { failed: dead, of: dead.saturating_add(alive) })
}

fn check_report(report: &MemberReport) -> impl Iterator<Item = HealthReason> {
    let not_ready = report.not_ready.clone().map(|cause| HealthReason::NotReady { cause });
    not_ready.into_iter().chain(report.low_disk_space.clone().map(|text| HealthReason::LowDiskSpace { text }))
}

/// Adds the reasons that take effect immediately: no leader, the application's status, or no recent measurement.
fn reported_reasons(
    thresholds: &Thresholds<'_>,
    status: NodeStatus,
    sample: &Sample<'_>,
    reasons: &mut Vec<HealthReason>,
) {
    let view = &thresholds.inputs.view;
    let on_follower = thresholds.leader.is_none() && !view.is_leader && view.leader.is_some();
    if thresholds.leader.is_none() {
        reasons.push(if on_follower { HealthReason::OnFollower } else { HealthReason::NoLeader });
    }
    if status != NodeStatus::Alive {
        let is_unlisted = status == NodeStatus::Unknown && thresholds.inputs.known.error.is_some();
        reasons.push(if is_unlisted {
            HealthReason::ApplicationFailing
        } else {
            HealthReason::NotAlive { status }
        });
    }
    if on_follower {
        return;
    }
    let limit = thresholds.inputs.stats_age_max;
    match sample.at.map(|at| thresholds.inputs.now.since(at)) {
        None => reasons.push(HealthReason::NoStats { age: None, limit }),
        Some(age) if age > limit => {
            reasons.push(HealthReason::NoStats { age: Some(age), limit });
        }
        Some(_) => {}
    }
}

/// Adds the checks that this measurement fails.
fn check_stats(
    leader: Option<EntryId>,
    limits: Limits,
    stats: &ServerStats,
    reasons: &mut Vec<HealthReason>,
) {
    let limit = limits.last_contact;
    match stats.last_contact {
        None => reasons.push(HealthReason::NoContact),
        Some(last_contact) if last_contact > limit => {
            reasons.push(HealthReason::LastContact { last_contact, limit });
        }
        Some(_) => {}
    }
    let Some(leader) = leader else { return };
    if stats.last_term != leader.term {
        reasons.push(HealthReason::LastTerm { term: stats.last_term, leader: leader.term });
    }
    let behind = leader.index.ahead_of(stats.last_index);
    let limit = limits.behind;
    if behind > limit {
        reasons.push(HealthReason::TrailingLogs { behind, limit });
    }
}

/// Records whether this sample failed. Of samples in quick succession, only the newest counts.
fn record_sample(thresholds: &Thresholds<'_>, history: &mut ServerHistory, bad: bool) {
    let now = thresholds.inputs.now;
    let too_soon = history.sampled_at.is_some_and(|at| now.since(at) < thresholds.sample_gap);
    if too_soon {
        history.samples &= !1;
    } else {
        history.samples <<= 1;
        history.sampled_at = Some(now);
    }
    history.samples = (history.samples | u32::from(bad)) & thresholds.mask;
}

/// Returns `Some` if the recent samples make the server unhealthy. It holds a reason only if the newest sample passed,
/// because otherwise the failed checks of that sample are the reasons.
fn sampled_verdict(
    history: &ServerHistory,
    policy: &HealthPolicy,
    was_healthy: Option<bool>,
    good: bool,
) -> Option<Option<HealthReason>> {
    let bad = history.samples.count_ones();
    let over_threshold = bad >= policy.bad_samples;
    match was_healthy {
        // Without history, the first sample decides.
        None => (!good).then_some(None),
        Some(true) if !over_threshold => None,
        Some(false) if good && !over_threshold => None,
        Some(_) if good => {
            Some(Some(HealthReason::RecentMisses { bad, of: policy.samples, limit: policy.bad_samples }))
        }
        Some(_) => Some(None),
    }
}

/// Returns until when the server counts as joining, which protects it from removal. This applies to a non-voter that
/// has never been healthy, while it receives entries, or receives a snapshot and responds.
pub(super) fn joining_until(
    thresholds: &Thresholds<'_>,
    id: &ServerId,
    is_voter: bool,
    previous_index: Option<LogIndex>,
    history: &mut ServerHistory,
) -> Option<Time> {
    let Thresholds { inputs, policy, .. } = thresholds;
    if is_voter || history.proven || policy.joining.is_zero() {
        return None;
    }
    let advanced = previous_index.is_none_or(|previous_index| history.stats.last_index > previous_index);
    // The leader keeps resending snapshots, even to a dead server.
    let responds = history.stats.last_contact.is_some_and(|contact| contact <= policy.joining);
    if advanced || (responds && inputs.view.installing.contains(id)) {
        history.progress_at = Some(inputs.now);
    }
    history.progress_at.map(|at| at + policy.joining).filter(|until| *until > inputs.now)
}

/// Returns when the server becomes stable.
///
/// A new leader has no health history. Existing voters are stable immediately if they are healthy within the first
/// stabilization time of its term, so that a failover alone changes nothing. A non-voter must be observed for the
/// full time, by this leader or by an earlier one whose history it imported.
pub(super) fn stable_at(
    history: &ServerHistory,
    policy: &HealthPolicy,
    is_voter: bool,
    first_state_at: Time,
    required: Duration,
) -> Time {
    if !history.healthy {
        return Time::NEVER;
    }
    // A flapping server becomes stable later than this.
    let undamped = if is_voter && history.since.since(first_state_at) <= required {
        history.since
    } else {
        history.since + required.saturating_sub(history.credit)
    };
    flaps::flapping_until(history, policy).map_or(undamped, |until| until.max(undamped))
}
