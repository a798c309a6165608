//! The conformance suite for promoters. It runs rounds on many [`Situation`]s.

use std::collections::BTreeSet;
use std::time::Duration;

use raft_types::ServerId;

use super::settle::later_clock;
use super::{Situation, voter_loss};
use crate::Time;
use crate::core::Inputs;
use crate::core::control::clock::{shift_history, shift_overrides, shifted_memory};
use crate::core::reconcile::removal;
use crate::model::{NodeStatus, NodeType, ServerState};
use crate::promoter::{Changes, Description, Promoter, PromoterInput, ProposedChange};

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
const CHURN_ROUNDS: usize = 1_000;
/// Half of these servers start as voters.
const CHURN_SERVERS: usize = 8;

/// Runs the [`Conformance`] suite with the tags `zone`, `rack` and `read_replica`. Unlike [`Conformance::check`], it
/// only prints a warning if the promoter never proposes anything, and does not check the state after a voter's failure.
///
/// # Panics
/// If the promoter breaks a rule or panics. The message shows the situation.
pub fn promoter_conformance(promoter: &dyn Promoter) {
    if !Conformance::new().tag("rack", ["a", "b", "c"]).run(promoter) {
        eprintln!("warning: {}", untested_message(promoter));
    }
}

fn untested_message(promoter: &dyn Promoter) -> String {
    format!(
        "promoter {} proposed nothing, so nothing was tested; add its tags with `Conformance::tag`",
        promoter.name()
    )
}

/// The conformance suite for promoters.
///
/// It checks every cluster of up to four servers. Each server is a voter or non-voter; healthy, new, failed or stale; a
/// declared read replica or not; in one of three zones and on one of two versions. It then checks a larger cluster in
/// which servers fail and recover for a thousand rounds, and your own situations.
///
/// The promoter must have a name and be deterministic. It may name only members, each once. It may promote only
/// eligible non-voters, demote only voters, transfer leadership only to a healthy voter, and veto only the removal of
/// dead members. [`Promoter::describe`] must agree with the methods that it replaces, and its memory must not depend on
/// the leader's clock. It must converge as its changes are applied, also after each failure and recovery.
///
/// Each voter of clusters of three and seven, and of your situations, is also failed before each step. The promoter must
/// not respond by giving up a healthy voter below three. In the end no dead voter
/// may remain beside a standby that the promoter would take in its place, and the failure tolerance must be that of the
/// number of voters that it asks for, as far as the healthy servers allow.
#[derive(Clone, Debug, Default)]
pub struct Conformance {
    tags: Vec<(String, Vec<String>)>,
    situations: Vec<Situation>,
}

impl Conformance {
    /// Creates the suite, with the tags `zone` and `read_replica`.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Gives each generated server one of these values under a metadata key. An empty value omits the key.
    ///
    /// # Panics
    /// Without values.
    #[must_use]
    pub fn tag(mut self, key: &str, values: impl IntoIterator<Item = impl Into<String>>) -> Self {
        let values: Vec<String> = values.into_iter().map(Into::into).collect();
        assert!(!values.is_empty(), "the tag {key} needs a value");
        self.tags.push((key.to_owned(), values));
        self
    }

    /// Adds a situation. It is also checked with each follower failed in turn.
    #[must_use]
    pub fn situation(mut self, situation: Situation) -> Self {
        self.situations.push(situation);
        self
    }

    /// Runs the suite.
    ///
    /// # Panics
    /// If the promoter breaks a rule or panics; the message shows the situation. Also if it never proposes anything.
    pub fn check(&self, promoter: &dyn Promoter) {
        assert!(self.run(promoter), "{}", untested_message(promoter));
        let mut rng = Lcg(3);
        for (voters, servers) in [(3, 7), (4, 7), (5, 7), (7, 7)].repeat(4).into_iter().chain([(3, 3)]) {
            let add = |situation: Situation, number| {
                let situation = match number {
                    0 => situation,
                    _ if number < voters => situation.voter(&format!("n{number}")),
                    _ => situation.nonvoter(&format!("n{number}")),
                };
                self.tagged(with_zone_and_version(situation, number), number, &mut rng)
            };
            voter_loss::check(promoter, (0..servers).fold(Situation::new("n0"), add));
        }
        self.situations.iter().for_each(|situation| voter_loss::check(promoter, situation.clone()));
    }

    /// Returns whether the promoter proposed anything.
    fn run(&self, promoter: &dyn Promoter) -> bool {
        assert!(!promoter.name().trim().is_empty(), "a promoter needs a name");
        let mut proposed = false;
        let mut examine = |mut situation: Situation| {
            proposed |= situation.ask(promoter, |input| check(promoter, input));
            check_memory(promoter, &situation);
            situation.settle(promoter);
        };
        let options = KINDS.len() * 2;
        let mut rng = Lcg(1);
        for others in 0..=OTHERS_MAX {
            for code in 0..2 * options.pow(u32::try_from(others).expect("a small number")) {
                examine(
                    (0..=others)
                        .fold(situation(others, code, options), |it, at| self.tagged(it, at, &mut rng)),
                );
            }
        }
        for situation in &self.situations {
            examine(situation.clone());
            let view = &situation.inputs.view;
            for follower in view.configuration.servers().iter().filter(|it| it.id != view.id) {
                examine(situation.clone().failed(follower.id.as_str()));
            }
        }
        self.check_churn(promoter);
        proposed
    }

    /// Assigns the user's tags to the server with this number.
    fn tagged(&self, mut situation: Situation, number: usize, rng: &mut Lcg) -> Situation {
        for (key, values) in &self.tags {
            let value = &values[rng.below(values.len())];
            if !value.is_empty() {
                situation = situation.meta(&format!("n{number}"), key, value);
            }
        }
        situation
    }

    /// Fails or recovers one server at a time.
    fn check_churn(&self, promoter: &dyn Promoter) {
        let (mut rng, mut tag_rng) = (Lcg(1), Lcg(2));
        let mut with_tags =
            |situation, number| self.tagged(with_zone_and_version(situation, number), number, &mut tag_rng);
        let mut situation = with_tags(Situation::new("n0"), 0);
        for number in 1..CHURN_SERVERS {
            let id = format!("n{number}");
            situation = with_tags(
                if number % 2 == 0 { situation.voter(&id) } else { situation.nonvoter(&id) },
                number,
            );
        }
        let mut rounds = 0;
        while rounds < CHURN_ROUNDS {
            let number = rng.below(CHURN_SERVERS);
            let id = ServerId::from(format!("n{number}"));
            let inputs = &situation.inputs;
            situation = match inputs.known.servers.get(&id).map(|server| server.node_status) {
                _ if inputs.view.id == id => situation,
                _ if inputs.view.configuration.server(&id).is_none() => {
                    with_tags(situation.nonvoter(id.as_str()), number)
                }
                Some(NodeStatus::Alive) => situation.failed(id.as_str()),
                _ => situation.recovered(id.as_str()),
            };
            rounds += situation.settle_counting(promoter).1;
        }
    }
}

/// A linear congruential generator, for a fixed pseudorandom sequence.
struct Lcg(usize);

impl Lcg {
    const fn below(&mut self, limit: usize) -> usize {
        self.0 = self.0.wrapping_mul(1_103_515_245).wrapping_add(12_345) % (1 << 31);
        (self.0 >> 16) % limit
    }
}

/// Builds situation number `code`, with a leader and `others` more servers. The lowest bit tells whether the leader is
/// a read replica. The rest has one digit in base `options` per server, which encodes its kind and the same flag.
fn situation(others: usize, code: usize, options: usize) -> Situation {
    let mark_read_replica = |situation: Situation, id: &str, declared: bool| {
        if declared { situation.meta(id, "read_replica", "true") } else { situation }
    };
    let mut situation = with_zone_and_version(Situation::new("n0"), 0);
    situation = mark_read_replica(situation, "n0", code % 2 == 1);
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
        situation = with_zone_and_version(situation, other);
        situation = mark_read_replica(situation, &id, digit % 2 == 1);
    }
    situation
}

fn with_zone_and_version(situation: Situation, number: usize) -> Situation {
    let id = format!("n{number}");
    let situation = situation.meta(&id, "zone", ZONES[number % ZONES.len()]);
    situation.with(|inputs| {
        if let Some(server) = inputs.known.servers.get_mut(&ServerId::from(id)) {
            server.version = VERSIONS[number % VERSIONS.len()].into();
        }
    })
}

/// Returns whether the promoter proposed anything.
fn check(promoter: &dyn Promoter, input: &PromoterInput<'_>) -> bool {
    let state = input.state;
    let changes = promoter.changes(input);
    let name = promoter.name();
    let same = promoter.changes(input);
    assert_eq!(changes, same, "promoter {name} is not deterministic in\n{state:#?}");
    let Changes { promotions, demotions, leader } = &changes;
    check_each(name, input, promotions, "the promotion of", |server| {
        !server.is_voter() && !server.is_leader() && promoter.may_vote(server)
    });
    check_each(name, input, demotions, "the demotion of", ServerState::is_voter);
    check_each(name, input, leader.as_slice(), "a leadership transfer to", |server| {
        server.is_healthy_voter() && !server.is_leader()
    });
    let dead = removal::dead(state, &crate::core::Evidence::default());
    for id in promoter.keep_failed(input, &dead).keys() {
        let is_dead = dead.values().any(|ids| ids.contains(id));
        assert!(is_dead, "promoter {name} keeps {id}, which is not a dead member, in\n{state:#?}");
    }
    let mut described = vec![Description::default(); state.servers.len()];
    promoter.describe(state, &mut described);
    for (server, Description { node_type, details }) in state.servers.values().zip(described) {
        // A promoter may describe its servers in `describe` alone.
        let (own_type, own_details) =
            (promoter.node_type(server, state), promoter.server_details(server, state));
        let is_kept = (own_type == node_type || own_type == NodeType::VOTER)
            && own_details.iter().all(|(key, value)| details.get(key) == Some(value));
        assert!(is_kept, "`describe` of promoter {name} drops its node type or details of {}", server.id);
    }
    !changes.is_empty()
}

fn check_each(
    name: &str,
    input: &PromoterInput<'_>,
    changes: &[ProposedChange],
    what: &str,
    allowed: impl Fn(&ServerState) -> bool,
) {
    let mut proposed: BTreeSet<&ServerId> = BTreeSet::new();
    for ProposedChange { server: id, reason } in changes {
        let state = input.state;
        assert!(proposed.insert(id), "promoter {name} proposes {what} {id} twice in\n{state:#?}");
        assert!(!reason.trim().is_empty(), "promoter {name} gives no reason for {what} {id}");
        let server = state.server(id);
        assert!(server.is_some_and(&allowed), "promoter {name} proposes {what} {id} in\n{state:#?}");
    }
}

/// Checks that the promoter remembers the same values on a leader with another clock.
fn check_memory(promoter: &dyn Promoter, situation: &Situation) {
    let memory = |situation: &Situation| situation.ask(promoter, |input| input.memory());
    let original = memory(situation);
    if !original.values().is_empty() {
        let shifted = memory(&situation.clone().with(|inputs| change_clock(inputs, later_clock(inputs.now))));
        let name = promoter.name();
        assert_eq!(
            original.values(),
            shifted.values(),
            "promoter {name} remembers a time, which the next leader cannot interpret; use `PromoterMemory::age`"
        );
    }
}

/// Moves the inputs to another clock, on which the present is `now`.
fn change_clock(inputs: &mut Inputs, now: Time) {
    let before = std::mem::replace(&mut inputs.now, now);
    shift_history(&mut inputs.history, before, now);
    shift_overrides(&mut inputs.overrides, before, now);
    inputs.evidence.promoter_memory = shifted_memory(&inputs.evidence.promoter_memory, before, now);
}

/// The public functions reach these parts only after thousands of situations.
#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use parking_lot::Mutex;

    use super::*;
    use crate::model::State;
    use crate::promoter::{PromoterExt, StablePromoter};

    /// Proposes nothing, and records whether each server votes and is healthy in each round.
    #[derive(Default)]
    struct Observer(Mutex<Vec<BTreeMap<ServerId, [bool; 2]>>>);

    impl Promoter for Observer {
        fn name(&self) -> &str {
            "observer"
        }

        fn changes(&self, _: &PromoterInput<'_>) -> Changes {
            Changes::default()
        }

        fn remember(&self, input: &PromoterInput<'_>, _: &mut crate::model::PromoterMemory) {
            let servers = input.state.servers.values();
            self.0
                .lock()
                .push(servers.map(|it| (it.id.clone(), [it.is_voter(), it.health.healthy])).collect());
        }

        fn node_type(&self, _: &ServerState, _: &State) -> NodeType {
            NodeType::ZONE_VOTER
        }

        fn server_details(&self, _: &ServerState, _: &State) -> BTreeMap<String, String> {
            [("tier".into(), "gold".into())].into()
        }
    }

    #[test]
    fn churn_fails_and_recovers_every_follower() {
        let observer = Observer::default();
        Conformance::new().check_churn(&observer);
        let rounds = observer.0.into_inner();
        assert!((1_000..1_100).contains(&rounds.len()), "{}", rounds.len());
        assert_eq!((rounds[0].values().filter(|[votes, _]| *votes).count(), rounds[0].len()), (4, 8));
        for id in rounds[0].keys() {
            let mut health: Vec<bool> = rounds.iter().filter_map(|round| Some(round.get(id)?[1])).collect();
            health.dedup();
            assert!(
                if id.as_str() == "n0" { health == [true] } else { health.len() > 4 },
                "{id}: {health:?}"
            );
        }
    }

    #[test]
    fn valid_proposals_and_descriptions_pass() {
        let cluster = Situation::new("n0").voter("n1").nonvoter("n2");
        let proposes = |promoter: &dyn Promoter| cluster.ask(promoter, |input| check(promoter, input));
        assert!(proposes(&StablePromoter.extend_with(|_, it| it.transfer_to(&"n1".into(), "its turn"))));
        assert!(!proposes(&Observer::default()));
    }
}
