//! The conformance suite for promoters.

use std::collections::BTreeSet;
use std::time::Duration;

use raft_types::{Configuration, ServerId, Time};

use super::Situation;
use crate::core::{Round, removal};
use crate::model::{NodeStatus, ServerState, Step};
use crate::promoter::{Changes, Promoter, PromoterInput, ProposedChange};

/// The state of a server other than the leader.
#[derive(Clone, Copy, Debug)]
enum Kind {
    Voter,
    FailedVoter,
    StaleVoter,
    Nonvoter,
    NewNonvoter,
    FailedNonvoter,
}

const KINDS: [Kind; 6] = [
    Kind::Voter,
    Kind::FailedVoter,
    Kind::StaleVoter,
    Kind::Nonvoter,
    Kind::NewNonvoter,
    Kind::FailedNonvoter,
];
const ZONES: [&str; 3] = ["a", "b", "c"];
const VERSIONS: [&str; 2] = ["1.0.0", "1.1.0"];
const OTHERS_MAX: usize = 3;
/// How many waits without a step mean that the cluster has converged.
const WAITS_MAX: usize = 3;
/// The number of rounds in the churn test.
const CHURN_ROUNDS: usize = 1_000;
/// The number of servers in the churn test. Half of them start as voters.
const CHURN_SERVERS: usize = 8;

/// Checks a promoter against every cluster of up to four servers. Each server is a voter or non-voter; healthy,
/// new, failed or stale; a declared read replica or not; in one of three zones and on one of two versions. Then
/// checks a larger cluster in which servers fail and recover for a thousand rounds.
///
/// The promoter must have a name and be deterministic. It may name only members, each once. It may promote only
/// eligible non-voters, demote only voters other than the leader, transfer leadership only to a healthy voter,
/// and keep only dead members. It must converge as its changes are applied, also after each failure and
/// recovery.
///
/// # Panics
/// If the promoter breaks a rule or panics. The message shows the situation.
pub fn promoter_conformance(promoter: &dyn Promoter) {
    assert!(!promoter.name().trim().is_empty(), "a promoter needs a name");
    let options = KINDS.len() * 2;
    for others in 0..=OTHERS_MAX {
        for code in 0..2 * options.pow(u32::try_from(others).expect("a small number")) {
            let situation = situation(others, code, options);
            situation.ask(promoter, |input| check(promoter, input));
            comes_to_rest(promoter, &mut { situation });
        }
    }
    outlasts_churn(promoter);
}

/// Decodes a situation from its number, one digit per server.
fn situation(others: usize, code: usize, options: usize) -> Situation {
    let replica = |situation: Situation, id: &str, declared: bool| {
        if declared { situation.meta(id, "read_replica", "true") } else { situation }
    };
    let mut situation = placed(Situation::new("n0"), 0);
    situation = replica(situation, "n0", code % 2 == 1);
    let mut rest = code / 2;
    for other in 1..=others {
        let id = format!("n{other}");
        let digit = rest % options;
        rest /= options;
        situation = match KINDS[digit / 2] {
            Kind::Voter => situation.voter(&id),
            Kind::FailedVoter => situation.voter(&id).failed(&id),
            Kind::StaleVoter => situation.voter(&id).stale(&id),
            Kind::Nonvoter => situation.nonvoter(&id),
            Kind::NewNonvoter => situation.nonvoter(&id).healthy_for(&id, Duration::from_secs(1)),
            Kind::FailedNonvoter => situation.nonvoter(&id).failed(&id),
        };
        situation = placed(situation, other);
        situation = replica(situation, &id, digit % 2 == 1);
    }
    situation
}

/// Assigns a zone and a version to the server with this number.
fn placed(situation: Situation, number: usize) -> Situation {
    let id = format!("n{number}");
    let situation = situation.meta(&id, "zone", ZONES[number % ZONES.len()]);
    situation.with(|inputs| {
        if let Some(server) = inputs.known.servers.get_mut(&ServerId::from(id)) {
            server.version = VERSIONS[number % VERSIONS.len()].into();
        }
    })
}

fn check(promoter: &dyn Promoter, input: &PromoterInput<'_>) {
    let state = input.state;
    let changes = promoter.changes(input);
    let name = promoter.name();
    let same = promoter.changes(input);
    assert_eq!(changes, same, "promoter {name} is not deterministic in\n{state:#?}");
    let Changes { promotions, demotions, leader } = &changes;
    each(name, input, promotions, "the promotion of", |server| {
        !server.is_voter() && !server.is_leader() && promoter.may_vote(server)
    });
    each(name, input, demotions, "the demotion of", |server| server.is_voter() && !server.is_leader());
    each(name, input, leader.as_slice(), "a leadership transfer to", |server| {
        server.is_healthy_voter() && !server.is_leader()
    });
    let dead = removal::dead(state);
    for id in promoter.keep_failed(input, &dead).keys() {
        let is_dead = dead.values().any(|ids| ids.contains(id));
        assert!(is_dead, "promoter {name} keeps {id}, which is not a dead member, in\n{state:#?}");
    }
}

fn each(
    name: &str,
    input: &PromoterInput<'_>,
    wishes: &[ProposedChange],
    what: &str,
    allowed: impl Fn(&ServerState) -> bool,
) {
    let mut seen: BTreeSet<&ServerId> = BTreeSet::new();
    for ProposedChange { server: id, reason } in wishes {
        let state = input.state;
        assert!(seen.insert(id), "promoter {name} proposes {what} {id} twice in\n{state:#?}");
        assert!(!reason.trim().is_empty(), "promoter {name} gives no reason for {what} {id}");
        let server = state.server(id);
        assert!(server.is_some_and(&allowed), "promoter {name} proposes {what} {id} in\n{state:#?}");
    }
}

/// Applies steps until the policy converges, advancing time when a step must wait. A policy that undoes its own
/// changes never converges. Returns the number of rounds.
fn comes_to_rest(promoter: &dyn Promoter, situation: &mut Situation) -> usize {
    let start = situation.inputs.view.clone();
    let steps_max = start.configuration.servers().len() * 3;
    let (mut steps, mut rounds, mut waits) = (Vec::new(), 0, 0);
    while steps.len() <= steps_max {
        rounds += 1;
        let Round { plan, memory, next_wake, .. } = situation.round(promoter);
        let inputs = &mut situation.inputs;
        inputs.memory = memory;
        let Some(planned) = plan.step else {
            waits += 1;
            match next_wake.filter(|_| waits <= WAITS_MAX) {
                Some(at) => pass(situation, at),
                None => return rounds,
            }
            continue;
        };
        waits = 0;
        let view = &mut inputs.view;
        if let Step::Transfer { id } = &planned.step {
            // The new leader keeps the old one's memory; only the leader's identity matters here.
            (view.id, view.leader) = (id.clone(), Some(id.clone()));
        } else {
            view.configuration =
                planned.step.apply(&view.configuration).expect("safety allows only valid changes");
        }
        let next = inputs.now + Duration::from_secs(10);
        steps.push(planned);
        pass(situation, next);
    }
    let name = promoter.name();
    panic!("promoter {name} does not converge within {steps_max} steps: {steps:#?} from\n{start:#?}");
}

/// Advances time as if autopilot had observed the cluster throughout and nothing had changed.
fn pass(situation: &mut Situation, until: Time) {
    situation.inputs.now = until;
    situation.inputs.memory.last_state_at = Some(until);
}

/// Fails or recovers one server at a time, in a fixed pseudorandom order.
fn outlasts_churn(promoter: &dyn Promoter) {
    let mut situation = placed(Situation::new("n0"), 0);
    for number in 1..CHURN_SERVERS {
        let id = format!("n{number}");
        situation = if number % 2 == 0 { situation.voter(&id) } else { situation.nonvoter(&id) };
        situation = placed(situation, number);
    }
    let (mut rounds, mut dice) = (0, 1_usize);
    while rounds < CHURN_ROUNDS {
        dice = dice.wrapping_mul(1_103_515_245).wrapping_add(12_345) % (1 << 31);
        let number = (dice >> 16) % CHURN_SERVERS;
        let id = ServerId::from(format!("n{number}"));
        if situation.inputs.view.leader.as_ref() != Some(&id) {
            situation = fail_or_return(situation, number, &id);
        }
        rounds += comes_to_rest(promoter, &mut situation);
    }
}

fn fail_or_return(situation: Situation, number: usize, id: &ServerId) -> Situation {
    let status = situation.inputs.known.servers.get(id).map(|server| server.node_status);
    let configuration = &situation.inputs.view.configuration;
    let Some(member) = configuration.servers().iter().find(|server| server.id == *id) else {
        return placed(situation.nonvoter(id.as_str()), number);
    };
    if status == Some(NodeStatus::Alive) {
        return situation.failed(id.as_str());
    }
    // It is still a member, with the same suffrage.
    let suffrage = member.suffrage;
    let others = configuration.servers().iter().filter(|server| server.id != *id).cloned().collect();
    let situation = situation.with(|inputs| inputs.view.configuration = Configuration::new(others));
    placed(situation.member(id.as_str(), suffrage), number).healthy_for(id.as_str(), Duration::ZERO)
}
