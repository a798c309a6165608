//! Phases, slots and the advice about machines.

use std::collections::BTreeSet;

use raft_types::{Configuration, ConfigurationChange};

use super::*;
use crate::core::autoscaling::tracked::Tracked;
use crate::core::control::unique_writes::recovered_as;
use crate::core::input::settings::Settings;
use crate::model::{
    BlockedBy, CapacityConfig, DomainTolerance, Finding, HealthReason, KnownServer, MemberReport, Metadata,
    NodeStatus, NodeType, Phase, Roster, RosterEntry, ServerState, Slot, State, UniqueWrites,
};
use crate::promoter::{Requirements, StablePromoter};

/// A cluster whose promoter wants no further voter. The first letter of an id is its zone, and `r` is for read replicas.
#[derive(Clone)]
struct Fleet {
    situation: Situation,
    state: State,
    plan: Plan,
    required: Requirements,
    config: CapacityConfig,
    roster: Roster,
    /// Whether the promoter reports the zones as failure domains.
    has_domains: bool,
}

fn fleet(voters: usize, nonvoters: &[&str]) -> Fleet {
    let (state, plan, config, roster) = Default::default();
    let required = Requirements::default().with_tag("zone");
    let fleet =
        Fleet { situation: cluster(voters, 0), state, plan, required, config, roster, has_domains: false };
    fleet.round(|it| nonvoters.iter().fold(it, |it, id| it.nonvoter(id)))
}

fn three() -> Fleet {
    fleet(3, &[])
}

/// n5 has just taken the slot of the silent non-voter n4.
fn replaced() -> Fleet {
    fleet(3, &["n4"]).fail("n4").join("n5").wait(120)
}

/// Events, each followed by a round.
impl Fleet {
    fn round(mut self, change: impl FnOnce(Situation) -> Situation) -> Self {
        self.situation = change(self.situation);
        self.state = self.situation.state(&StablePromoter);
        for server in self.state.servers.values_mut() {
            let (zone, promoter) = (&server.id.as_str()[..1], "test".into());
            server.meta = Metadata::new([("zone".to_owned(), zone.to_owned())].into());
            let reason = match zone {
                "r" => Reason::NeverVotes { promoter, node_type: NodeType::READ_REPLICA },
                _ => Reason::NotWanted { promoter },
            };
            server.blocked_by = (!server.is_voter()).then_some(BlockedBy { reason, earliest: None });
        }
        if self.has_domains {
            let mut tolerance = DomainTolerance::default();
            for server in self.state.servers.values() {
                let domain = tolerance.domains.entry(server.meta["zone"].clone()).or_default();
                domain.voters += usize::from(server.is_voter());
            }
            self.state.domain_tolerance = Some(tolerance);
        }
        self.update()
    }

    fn update(mut self) -> Self {
        let mut roster = std::mem::take(&mut self.roster);
        self.tracked(|round| roster.update(round));
        self.tracked(|round| roster.note_unique_writes(round));
        Self { roster, ..self }
    }

    fn wait(self, seconds: u32) -> Self {
        self.round(|it| it.with(|it| it.now = it.now + SECOND * seconds))
    }

    fn size(self, servers: usize) -> Self {
        self.with(|it| it.config.wanted_servers = Some(servers)).update()
    }

    fn voters(self, voters: usize) -> Self {
        self.with(|it| it.required.voters = Some(voters)).update()
    }

    /// Adds a server, and lets the others respond once more.
    fn join(self, id: &str) -> Self {
        self.round(|it| it.nonvoter(id)).round(|it| it.with(|it| it.now = it.now + MS * 10))
    }

    /// Adds a server that is not healthy yet.
    fn boot(self, id: &str) -> Self {
        self.round(|it| it.nonvoter(id).failed(id).status(id, NodeStatus::Alive))
    }

    /// The server has been down for a minute, and now has this status.
    fn down(self, id: &str, status: NodeStatus) -> Self {
        self.round(|it| it.failed(id).status(id, status))
    }

    fn fail(self, id: &str) -> Self {
        self.down(id, NodeStatus::Failed)
    }

    fn recover(self, id: &str) -> Self {
        self.round(|it| it.recovered(id))
    }

    fn hold(self, id: &str) -> Self {
        self.round(|it| held(it, id))
    }

    fn report(self, id: &str, report: MemberReport) -> Self {
        self.round(|it| it.report(id, report))
    }

    /// Removes the server for silence.
    fn remove(self, server: &str) -> Self {
        self.inputs(|it| it.history.removed(&id(server), false, &for_silence(it.now))).vanish(server)
    }

    /// Removes the server without a tombstone.
    fn vanish(self, server: &str) -> Self {
        let removal = ConfigurationChange::RemoveServer { id: id(server) };
        self.inputs(|it| it.view.configuration = it.view.configuration.apply(&removal).unwrap()).wait(0)
    }

    fn lose_roster(self) -> Self {
        self.with(|it| it.roster = Roster::default()).update()
    }
}

/// Edits without a round, and results.
impl Fleet {
    fn with(mut self, edit: impl FnOnce(&mut Self)) -> Self {
        edit(&mut self);
        self
    }

    fn inputs(self, edit: impl FnOnce(&mut Inputs)) -> Self {
        self.with(|it| edit(&mut it.situation.inputs))
    }

    fn server(self, server: &str, edit: impl FnOnce(&mut ServerState)) -> Self {
        self.with(|it| edit(it.state.servers.get_mut(&id(server)).unwrap()))
    }

    fn entry(self, server: &str, edit: impl FnOnce(&mut RosterEntry)) -> Self {
        self.with(|it| edit(it.roster.0.get_mut(&id(server)).unwrap()))
    }

    fn know(self, server: KnownServer) -> Self {
        self.inputs(|it| _ = it.known.servers.insert(server.id.clone(), server))
    }

    fn tracked<T>(&self, read: impl FnOnce(&Tracked<'_>) -> T) -> T {
        let Self { situation: Situation { inputs }, state, plan, required, config, .. } = self;
        let settings = &Settings::of(inputs);
        read(&Tracked { inputs, settings, state, plan, required, config: *config })
    }

    /// The wanted size, the missing and the terminable servers, and the findings.
    fn advice(&self) -> String {
        let capacity = self.tracked(|round| self.roster.capacity(round));
        let mut parts = vec![format!("size {}", capacity.wanted)];
        for missing in &capacity.missing {
            parts.push(format!("missing {}", missing.replaces.as_ref().map_or("one", |it| &*it.name)));
        }
        parts.extend(capacity.terminable.iter().map(|it| format!("{} {}", it.cause.code(), it.machine.id)));
        for Finding { code, server, .. } in self.tracked(|round| self.roster.findings(round, &capacity)) {
            parts.push(server.map(|id| format!("{code} {id}")).unwrap_or(code));
        }
        parts.join(", ")
    }

    fn evidence(&self) -> Evidence {
        let mut evidence = Evidence::default();
        self.roster.inform(&self.situation.inputs.view.configuration, &mut evidence);
        evidence
    }

    fn without_slot(&self) -> Vec<(&str, Slot)> {
        let slots = self.roster.0.iter().map(|(id, it)| (id.as_str(), it.slot));
        slots.filter(|(_, slot)| *slot != Slot::Assigned).collect()
    }

    fn run(&self) -> Run {
        let mut run = run_in(&self.situation);
        run.set_roster(self.roster.clone());
        run
    }
}

#[track_caller]
fn assert_advice(cases: &[(Fleet, &str)]) {
    for (row, (fleet, expected)) in cases.iter().enumerate() {
        assert_eq!(fleet.advice(), *expected, "row {row}");
    }
}

fn unique_writes(servers: &[&str]) -> MemberReport {
    MemberReport { unique_writes: Some(servers.iter().copied().map(id).collect()), ..MemberReport::default() }
}

fn with_finding(report: MemberReport) -> MemberReport {
    MemberReport { findings: vec![Finding::new("conflict", "")], ..report }
}

#[test]
fn server_passes_through_its_phases() {
    let four = || fleet(3, &["n4"]);
    let unhealthy = || four().down("n4", NodeStatus::Alive);
    let inherit = |it: &mut Fleet| it.roster = it.roster.clone().inherited(SECOND, SECOND);
    let unique = |it: &mut RosterEntry| it.unique_writes = Some(UniqueWrites::Reported);
    let three_days = 72 * 3_600;
    let cases = [
        (three().boot("n4"), Some(Phase::Joining)),
        (unhealthy().wait(239), Some(Phase::Serving)),
        (unhealthy().wait(240), Some(Phase::Failing)),
        // A new leader starts its timers and its failure detector again.
        (unhealthy().wait(240).down("n4", NodeStatus::Alive), Some(Phase::Failing)),
        (four().fail("n4").down("n4", NodeStatus::Alive), Some(Phase::Silent)),
        (four().fail("n4").hold("n4"), Some(Phase::Held)),
        (four().down("n4", NodeStatus::Left), Some(Phase::Leaving)),
        (four().fail("n4").vanish("n4"), None),
        (four().fail("n4").with(inherit).vanish("n4"), Some(Phase::Removed)),
        (four().with(inherit).vanish("n4"), None),
        (replaced().remove("n4").wait(three_days), Some(Phase::Removed)),
        (replaced().remove("n4").wait(three_days + 1), None),
        (replaced().remove("n4").entry("n4", unique).wait(three_days + 1), Some(Phase::Removed)),
        (four().fail("n4").remove("n4").wait(three_days + 1), Some(Phase::Removed)),
    ];
    for (row, (fleet, phase)) in cases.into_iter().enumerate() {
        assert_eq!(fleet.roster.0.get(&id("n4")).map(|it| it.phase), phase, "row {row}");
    }
}

#[test]
fn server_is_missing_after_two_minutes_outside_its_hold() {
    let removed = || three().fail("n3").remove("n3");
    let stop = |it: Fleet| it.hold("n3").fail("n3").wait(60);
    assert_advice(&[
        (three().fail("n3").wait(119), "size 3"),
        (three().fail("n3").wait(120), "size 3, missing n3"),
        (three().down("n3", NodeStatus::Alive).wait(240), "size 3, missing n3"),
        (stop(three()).wait(119), "size 3"),
        (stop(three()).wait(120), "size 3, missing n3"),
        (stop(three().join("r4")).wait(120), "size 4, missing n3"),
        (stop(three().join("n4")).wait(119), "size 4"),
        (stop(three().join("n4")).wait(120), "size 4, size-not-stated n3"),
        (three().join("n4").fail("n3").wait(120), "size 4, missing n3"),
        (removed().wait(119).hold("n3").wait(1), "size 3"),
        (removed().wait(120).hold("n3"), "size 3, missing n3"),
        (three().down("n3", NodeStatus::Left), "size 3"),
        (three().size(3).down("n3", NodeStatus::Left), "size 3, missing one"),
        (removed().with(|it| it.state.stable_size = Some(3)).lose_roster().wait(120), "size 3, missing n3"),
    ]);
}

#[test]
fn new_server_takes_the_slot_that_fits() {
    let two_missing = || fleet(3, &["a4", "b5"]).fail("a4").fail("b5").wait(120);
    let later_failure = |it: Fleet| it.down("n4", NodeStatus::Alive).join("n6").fail("n5").wait(120);
    assert_advice(&[
        (two_missing().boot("b6"), "size 5, missing a4"),
        (two_missing().join("b6"), "size 5, missing a4, replaced b5"),
        (three().size(4).boot("n4"), "size 4"),
        (three().size(4).boot("r4"), "size 4, missing one"),
        (three().size(4).join("n4").fail("n4").wait(120), "size 4, missing n4"),
        (later_failure(fleet(3, &["n4", "n5"])), "size 5, missing n5"),
        (later_failure(fleet(3, &["n4", "n5"]).size(5)), "size 5, replaced n5"),
        (three().report("n3", MemberReport::not_ready("hung")).join("n4"), "size 3"),
        (three().size(3).fail("n3").wait(120).recover("n3").join("n4"), "size 3, surplus n4"),
        (fleet(3, &["a4", "a5", "b6"]).size(5), "size 5, surplus a5"),
        (replaced().down("n3", NodeStatus::Alive).recover("n4").fail("n5").wait(120), "size 4, replaced n5"),
    ]);
}

#[test]
fn slots_go_to_voters_and_working_servers() {
    let five = || fleet(3, &["n4", "n5"]);
    assert_eq!(five().fail("n3").fail("n4").lose_roster().without_slot(), [("n4", Slot::Pending)]);
    assert_eq!(five().size(4).lose_roster().without_slot(), [("n5", Slot::Pending)]);
    assert_eq!(five().size(4).fail("n4").without_slot(), [("n4", Slot::Surplus)]);
    assert_eq!(replaced().vanish("n5").without_slot(), [("n4", Slot::Surplus)]);
    assert_eq!(replaced().recover("n4").vanish("n5").without_slot(), []);
}

#[test]
fn findings_say_what_no_machine_can_settle() {
    let demoting = |it: &mut Fleet| it.plan = deferring(Action::Demote, Reason::NextRound);
    let marked = || three().report("n3", unique_writes(&["n3"]));
    assert_advice(&[
        (three().size(3).voters(3), "size 3"),
        (three().voters(3).size(2), "size 3, size-too-small"),
        (three().size(3).join("n4"), "size 3, surplus-servers"),
        (three().size(3).round(|it| it.voter("a4")), "size 3, surplus-voters a4"),
        (fleet(4, &[]).size(3), "size 3, surplus-voters n4"),
        (fleet(4, &[]).voters(3), "size 4, surplus-voters n4"),
        (fleet(4, &[]).voters(3).fail("n2"), "size 4"),
        (fleet(4, &[]).voters(3).report("n1", distinct_state(&["n4"])), "size 4"),
        (fleet(4, &[]).voters(3).with(demoting), "size 4"),
        (marked(), "size 3, unique-writes n3"),
        (marked().report("n3", with_finding(unique_writes(&["n3"]))), "size 3"),
        (marked().report("n3", unique_writes(&[])), "size 3"),
        (marked().recover("n3").report("n3", unique_writes(&[])), "size 3, unique-writes n3"),
    ]);
}

#[test]
fn running_server_is_terminable_only_if_nothing_may_need_it() {
    let spare = || fleet(3, &["n4", "n5"]).size(4);
    assert_eq!(spare().advice(), "size 4, surplus n5");
    let one_wanted = spare().size(3).server("n4", |it| it.blocked_by = None);
    assert_eq!(one_wanted.advice(), "size 3, surplus n5, surplus-servers");
    let kept = [
        spare().with(|it| it.state.configuration_committed = false),
        spare().with(|it| it.state.voters_wanted = Some(3)),
        spare().with(|it| it.config.wanted_servers = None),
        spare().boot("n6"),
        spare().hold("n4"),
        spare().round(|it| it.drained("n4")),
        spare().server("n4", |it| it.health.healthy = false),
        spare().server("n4", |it| it.health.doubts.push(HealthReason::NoContact)),
        spare().server("n4", |it| it.name = "n5".into()),
        spare().know(KnownServer::alive("n9", "n5.test:8300")),
        spare().server("n5", |it| it.stable_at = NOW + SECOND),
        spare().server("n5", |it| it.blocked_by = None),
        spare().server("n5", |it| it.version = "2".into()),
        spare().report("n5", with_finding(MemberReport::default())),
        spare().report("n1", distinct_state(&["n4", "n5"])),
    ];
    for (row, fleet) in kept.iter().enumerate() {
        assert_eq!(fleet.tracked(|round| fleet.roster.capacity(round)).terminable, [], "row {row}");
    }
}

#[test]
fn dead_server_is_terminable_for_an_hour_after_its_replacement() {
    let late = || three().fail("n3").remove("n3").wait(4_000).join("n4");
    assert_advice(&[
        (replaced(), "size 4, replaced n4"),
        (replaced().report("n1", distinct_state(&["n4"])), "size 4"),
        (replaced().report("n1", distinct_state(&["n3", "n4"])), "size 4, replaced n4"),
        (replaced().down("n4", NodeStatus::Alive), "size 4"),
        (replaced().recover("n4").fail("n4"), "size 4"),
        (late().wait(3_719), "size 3, replaced n3"),
        (late().wait(3_720), "size 3"),
    ]);
}

#[test]
fn request_for_a_machine_expires() {
    let returned = || three().size(3).fail("n3").wait(120).recover("n3");
    assert_advice(&[
        (returned().wait(481).join("n4"), "size 3, surplus-servers"),
        (returned().wait(480).join("n4"), "size 3, surplus n4"),
        // Release 0.1.4 has stored no time.
        (returned().entry("n3", |it| it.missing_at = None).wait(20).join("n4"), "size 3, surplus-servers"),
    ]);
}

#[test]
fn name_or_address_of_a_later_server_is_never_listed() {
    let removed = || three().fail("n3").remove("n3").wait(120);
    let same_name = KnownServer { name: "n3".into(), ..KnownServer::alive("n9", "n9.test:8300") };
    assert_eq!(removed().join("n4").advice(), "size 3, replaced n3");
    for later in [same_name, KnownServer::alive("n9", "n3.test:8300")] {
        let gone = removed().know(later).join("n4").inputs(|it| _ = it.known.servers.remove(&id("n9")));
        assert_eq!(gone.wait(1).advice(), "size 3");
    }
    // The later server is listed in its turn, unless the earlier one may have unique writes.
    let rebuilt = || {
        let named = removed().join("n4").server("n4", |it| it.name = "n3".into()).update();
        named.fail("n4").entry("n4", |it| it.machine.name = "n3".into()).remove("n4").wait(120).join("n5")
    };
    assert_eq!(rebuilt().advice(), "size 3, replaced n4");
    let unique = |it: &mut RosterEntry| it.unique_writes = Some(UniqueWrites::Dropped);
    assert_eq!(rebuilt().entry("n3", unique).advice(), "size 3, unique-writes n3");
}

#[test]
fn former_read_replica_is_not_surplus() {
    let is_replica = |it: &mut RosterEntry| it.never_votes = true;
    assert_eq!(fleet(3, &["n4"]).entry("n4", is_replica).size(3).advice(), "size 3, surplus-servers");
}

#[test]
fn advice_to_shrink_keeps_the_zones_spread() {
    let zoned = |voters: &[&str], nonvoters: &[&str]| {
        let untagged =
            fleet(1, nonvoters).with(|it| (it.required, it.has_domains) = (Requirements::default(), true));
        voters.iter().fold(untagged, |it, id| it.round(|it| it.voter(id)).wait(1))
    };
    assert_advice(&[
        (zoned(&["a2", "a3", "b4"], &[]).size(3), "size 3, surplus-voters a3"),
        (zoned(&["a2", "a3", "b4"], &[]).voters(3), "size 4, surplus-voters a3"),
        (zoned(&["a2", "b3"], &["c4"]).size(3), "size 3, surplus c4"),
        (zoned(&["a2", "a3"], &["b4"]).size(3), "size 3, surplus-servers"),
    ]);
    let missing = zoned(&["a2", "b3"], &[]).fail("b3").wait(120);
    assert_eq!(missing.tracked(|round| missing.roster.capacity(round)).missing[0].tags["zone"], "b");
}

#[test]
fn dead_server_keeps_its_last_name_and_the_required_tags() {
    let rename = |it: Fleet, name: &str| it.server("n3", |it| it.name = name.into()).update();
    let dead = rename(rename(rename(three(), "first"), "second").fail("n3"), "copy");
    let dead = dead.server("n3", |it| it.meta = Metadata::default()).update();
    let entry = &dead.roster.0[&id("n3")];
    assert_eq!((&*entry.machine.name, entry.tags.len()), ("second", 1));
    assert!(dead.with(|it| it.required.tags.clear()).update().roster.0[&id("n3")].tags.is_empty());
}

#[test]
fn next_round_learns_who_is_replaced_or_lost() {
    let failed = || fleet(3, &["n4"]).fail("n4");
    assert_eq!(failed().evidence(), Evidence::default());
    assert_eq!(failed().join("n5").evidence().replaced, BTreeSet::from([id("n4")]));
    assert_eq!(failed().join("n5").fail("n5").evidence().replaced, BTreeSet::from([id("n5")]));
    assert_eq!(replaced().evidence().replaced, BTreeSet::from([id("n4")]));
    assert_eq!(failed().remove("n4").evidence().lost, Some(id("n4")));
    assert_eq!(replaced().remove("n4").evidence().lost, None);
}

#[test]
fn only_under_a_stated_size_may_a_new_server_replace_one_that_fails_later() {
    let may_replace_n5 = |fleet: Fleet| {
        let roster = fleet.fail("n4").join("n6").roster.0;
        let bound_to = &roster[&id("n6")].may_replace;
        bound_to.is_empty() || bound_to.contains(&id("n5"))
    };
    assert!(!may_replace_n5(fleet(3, &["n4", "n5"])));
    assert!(may_replace_n5(fleet(3, &["n4", "n5"]).size(5)));
}

#[test]
fn dead_voter_is_succeeded_by_a_promotion_that_cannot_be_undone() {
    let dead = fleet(3, &["n4", "n5"]).voters(3).fail("n3").fail("n5");
    let dead = dead.inputs(|it| it.capabilities.demotion = false);
    let promoting = || dead.clone().with(|it| it.plan = cluster(3, 1).round(&StablePromoter).plan);
    assert_eq!(promoting().update().evidence().succeeded, BTreeSet::from([id("n3")]));
    for fleet in [
        dead.clone(),
        promoting().inputs(|it| it.capabilities.demotion = true),
        promoting().voters(5),
        promoting().down("n3", NodeStatus::Unknown),
        promoting().round(|it| silent(it, "n3", 29_999)),
    ] {
        assert_eq!(fleet.update().evidence().succeeded, BTreeSet::new());
    }
}

#[test]
fn recovery_marks_the_dropped_servers_that_were_not_replaced() {
    let mut roster = replaced().remove("n4").fail("n3").remove("n3").boot("n6").roster;
    roster.note_recovery(&cluster(1, 0).inputs);
    let marked = ["n2", "n3", "n5", "n6"].map(|it| (id(it), Some(UniqueWrites::Dropped), false, false));
    assert_eq!(roster.marks(), marked);
    let (bootstrapped, assigned) = (0x1_c1a0, 0x1_c1a1);
    let recovery = |id| recovered_as(&Configuration::default().with_raw_cluster_id(id));
    assert_eq!([bootstrapped, assigned, 7].map(recovery), [None, None, Some(7)]);
}

#[test]
fn removed_servers_are_called_in_rotation_by_a_leader() {
    let names: Vec<_> = (10..27).map(|number| format!("a{number}")).collect();
    let fleet = names.iter().fold(three(), |it, name| it.boot(name).remove(name));
    let Inputs { view, overrides: hand, .. } = fleet.situation.inputs.clone();
    let mut run = fleet.run();
    for first in ["a10", "a26", "a25"] {
        let calls = run.next_calls(&view.configuration, &hand, NOW);
        assert_eq!((calls.len(), calls[0].id.as_str()), (16, first));
    }
    let mut follower = fleet.inputs(|it| it.view.is_leader = false).run();
    assert_eq!(follower.next_calls(&view.configuration, &hand, NOW), []);
}

#[test]
fn server_that_cannot_be_called_is_named_if_it_is_needed_or_runs() {
    let named = |fleet: Fleet| fleet.run().not_readmitted().len();
    assert_eq!(named(three().fail("n3").remove("n3")), 1);
    assert_eq!(named(replaced().remove("n4")), 0);
    assert_eq!(named(replaced().remove("n4").recover("n4")), 1);
}

#[test]
fn ledger_is_outdated_by_what_the_next_leader_must_know_at_once() {
    let is_outdated = |fleet: Fleet, seconds_ago| {
        let mut run = fleet.run();
        run.stored(NOW - SECOND * seconds_ago);
        let (inputs, round) = (&fleet.situation.inputs, fleet.situation.round(&StablePromoter));
        run.track(inputs, &round, &fleet.required);
        run.is_ledger_outdated(&round.state)
    };
    let standby = || fleet(3, &["n4"]).round(|it| it.healthy_for("n4", SECOND * 15));
    for (fleet, ago) in [(three().fail("n3"), 0), (three().down("n3", NodeStatus::Alive), 60), (standby(), 5)]
    {
        assert_eq!([is_outdated(fleet.clone(), ago), is_outdated(fleet, ago + 1)], [false, true], "{ago}");
    }
    assert!(!is_outdated(three().boot("n4"), 7_000));
    let mut returned = three().fail("n3");
    returned.situation = three().situation;
    assert!(is_outdated(returned, 0));
    assert!(!is_outdated(standby().inputs(|it| it.capabilities.demotion = false), 6));
    let situation = cluster(3, 0).report("n3", unique_writes(&["n3"]));
    assert!(is_outdated(Fleet { situation, ..three() }, 0));
}
