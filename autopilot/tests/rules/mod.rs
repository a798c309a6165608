//! The boundaries of the pure core's rules, mostly as tables of situations and their outcomes.

mod departures;
mod explanations;
mod failed_voters;
mod impaired;
mod probe;
mod proposals;
mod update;

use std::time::Duration;

use autopilot::core::ServerHistory;
use autopilot::health::{MemberReport, NodeType, ServerStats};
use autopilot::overrides::OverrideRequest;
use autopilot::promoter::{Description, Requirements};
use autopilot::testing::Situation;
use autopilot::{
    Changes, Eligibility, LogIndex, NodeStatus, Promoter, PromoterInput, ServerState, State, Time,
};

use crate::support::id;
use crate::support::rounds::with_latency;

/// The time of a new [`Situation`].
const NOW: Time = Time::from_millis(7_200_000);
const MINUTE: Duration = Duration::from_secs(60);

const fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

/// More ways to edit a [`Situation`].
trait Edit: Into<Situation> {
    fn stats(self, server: &str, edit: impl FnOnce(&mut ServerStats)) -> Situation {
        self.into().with(|it| edit(it.view.stats.get_mut(&id(server)).unwrap()))
    }

    fn history(self, server: &str, edit: impl FnOnce(&mut ServerHistory)) -> Situation {
        self.into().with(|it| edit(it.history.servers.get_mut(&id(server)).unwrap()))
    }

    fn silent(self, server: &str, millis: u64) -> Situation {
        self.stats(server, |it| it.last_contact = Some(ms(millis)))
    }

    /// It does not respond, but the application reports it as alive.
    fn hung(self, server: &str) -> Situation {
        self.into().failed(server).status(server, NodeStatus::Alive)
    }

    /// It has lacked the last entry for a minute.
    fn stalled(self, server: &str) -> Situation {
        self.stats(server, |it| it.last_index = LogIndex(999))
            .history(server, |it| (it.stats.last_index, it.progress_at) = (LogIndex(999), Some(NOW - MINUTE)))
    }

    fn unready(self, server: &str) -> Situation {
        self.into().report(server, MemberReport::not_ready("loading"))
    }

    fn flapping(self, server: &str) -> Situation {
        self.history(server, |it| (it.flaps, it.flaps_at, it.flapping) = (4_000, NOW, true))
    }

    fn latency(self, server: &str, key: &str, value: &str) -> Situation {
        with_latency(self.into(), server, key, value)
    }

    /// Puts n1, n2 and so on in these zones.
    fn zones(self, zones: &str) -> Situation {
        (1..).zip(zones.split(' ')).fold(self.into(), |it, (n, zone)| it.meta(&format!("n{n}"), "zone", zone))
    }

    /// These links are broken, and all others work.
    fn broken(self, links: &[(&str, &str)]) -> Situation {
        let situation = self.into();
        let all: Vec<_> = situation.inputs.view.stats.keys().map(ToString::to_string).collect();
        all.iter().fold(situation, |it, from| {
            let attempt =
                |to: &String| (id(to), (!links.contains(&(from.as_str(), to.as_str()))).then_some(ms(1)));
            it.report(from, MemberReport::with_round_trips(all.iter().filter(|to| *to != from).map(attempt)))
        })
    }

    fn held(self, server: &str) -> Situation {
        self.into().with(|it| it.overrides.leaving.extend([(id(server), NOW + MINUTE)]))
    }

    fn in_maintenance(self, server: &str) -> Situation {
        let (server, why) = (Some(id(server)), String::new());
        self.overridden(OverrideRequest::Schedule { server, starts_in: ms(0), lasts: MINUTE, why })
    }

    fn paused(self) -> Situation {
        self.overridden(OverrideRequest::Pause { lasts: MINUTE, why: String::new() })
    }

    fn overridden(self, request: OverrideRequest) -> Situation {
        let mut situation = self.into();
        situation.apply_override(request);
        situation
    }
}

impl Edit for Situation {}

/// A promoter that proposes the same changes in every round. A server's metadata key `rule` selects how the other
/// methods treat it.
#[derive(Default)]
struct Scripted {
    changes: Changes,
    requirements: Requirements,
    voters_after_migration: Option<usize>,
}

/// Proposes nothing, until changes are added.
fn scripted() -> Scripted {
    Scripted::default()
}

impl Scripted {
    fn promote(mut self, server: &str) -> Self {
        self.changes.promote(&id(server), "scripted");
        self
    }

    fn demote(mut self, server: &str) -> Self {
        self.changes.demote(&id(server), "scripted");
        self
    }

    fn transfer_to(mut self, server: &str) -> Self {
        self.changes.transfer_to(&id(server), "scripted");
        self
    }

    fn require_voters(self, voters: usize) -> Self {
        Self { requirements: self.requirements.with_voters(voters), ..self }
    }

    fn migrate_to_voters(self, voters: usize) -> Self {
        Self { voters_after_migration: Some(voters), ..self }
    }
}

fn rule(server: &ServerState) -> &str {
    server.meta.get("rule").map_or("", String::as_str)
}

impl Promoter for Scripted {
    fn name(&self) -> &str {
        "scripted"
    }

    fn changes(&self, _: &PromoterInput<'_>) -> Changes {
        self.changes.clone()
    }

    fn may_vote(&self, server: &ServerState) -> bool {
        rule(server) != "barred"
    }

    fn eligibility(&self, _: &PromoterInput<'_>, server: &ServerState) -> Eligibility {
        match rule(server) {
            "no-vote" => Eligibility::NoVote("scripted".into()),
            "no-lead" => Eligibility::NoLeadership("scripted".into()),
            "panic" => panic!("scripted"),
            _ => Eligibility::Full,
        }
    }

    fn keep_voter(&self, _: &PromoterInput<'_>, voter: &ServerState) -> Option<String> {
        assert_ne!(rule(voter), "panic");
        None
    }

    fn leader_rank(&self, _: &PromoterInput<'_>, voter: &ServerState) -> i32 {
        i32::from(rule(voter) != "preferred")
    }

    fn requirements(&self) -> Requirements {
        self.requirements.clone()
    }

    fn voters_wanted(&self, _: &State) -> Option<usize> {
        self.voters_after_migration
    }

    fn optimistic_failure_tolerance(&self, _: &State) -> Option<usize> {
        Some(7)
    }

    fn describe(&self, state: &State, servers: &mut [Description]) {
        for (_, description) in state.servers.values().zip(servers).filter(|(it, _)| rule(it) == "replica") {
            description.node_type = NodeType::READ_REPLICA;
        }
    }
}

/// Asserts the action, the server and the reason code of each decision of a round.
#[track_caller]
fn decides(situation: &Situation, promoter: &dyn Promoter, expected: &str) {
    let mut decisions = Vec::new();
    for decision in situation.round(promoter).plan.decisions {
        decisions.push(format!("{} {} {}", decision.action, decision.server, decision.reason.code()));
    }
    assert_eq!(decisions.join(", "), expected);
}
