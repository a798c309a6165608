//! Promoters that make unsafe, invalid or random proposals.

use std::collections::BTreeMap;

use autopilot::promoter::DeadServers;
use autopilot::{Changes, Promoter, PromoterInput, ServerId, ServerState};

/// Proposes to demote and to promote every server, and a leadership transfer.
pub(super) fn propose_all(input: &PromoterInput<'_>) -> Changes {
    let mut changes = demote_all(input);
    for server in input.state.servers.keys() {
        changes.promote(server, "test");
        changes.transfer_to(server, "test");
    }
    changes
}

pub(super) fn demote_all(input: &PromoterInput<'_>) -> Changes {
    let mut changes = Changes::default();
    input.state.servers.keys().for_each(|server| changes.demote(server, "test"));
    changes
}

/// Proposes pseudo-random changes from a seed, including unknown servers and duplicates.
pub(super) struct Random(pub(super) u64);

impl Promoter for Random {
    fn name(&self) -> &str {
        "random"
    }

    fn changes(&self, input: &PromoterInput<'_>) -> Changes {
        let mut changes = Changes::default();
        let unknown_id = ServerId::from("unknown");
        let ids: Vec<_> = input.state.servers.keys().chain([&unknown_id]).collect();
        let mut number = self.0;
        for id in ids.iter().chain(ids.iter().rev()) {
            number = number.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            match number >> 61 {
                0 | 1 => changes.demote(id, "test"),
                2 | 3 => changes.promote(id, "test"),
                4 => changes.transfer_to(id, "test"),
                _ => {}
            }
        }
        changes
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ChangeKind {
    Promote,
    Demote,
    Transfer,
}

pub(super) const CHANGE_KINDS: [ChangeKind; 3] =
    [ChangeKind::Promote, ChangeKind::Demote, ChangeKind::Transfer];

/// Proposes changes to servers by index. An index past the last server means an unknown id.
pub(super) struct Scripted(pub(super) Vec<(ChangeKind, usize)>);

impl Promoter for Scripted {
    fn name(&self) -> &str {
        "scripted"
    }

    fn changes(&self, input: &PromoterInput<'_>) -> Changes {
        let mut changes = Changes::default();
        let unknown_id = ServerId::from("unknown");
        for (kind, number) in &self.0 {
            let server = input.state.servers.keys().nth(*number).unwrap_or(&unknown_id);
            match kind {
                ChangeKind::Promote => changes.promote(server, "scripted"),
                ChangeKind::Demote => changes.demote(server, "scripted"),
                ChangeKind::Transfer => changes.transfer_to(server, "scripted"),
            }
        }
        changes
    }
}

/// Like `Random`, but also pseudo-randomly bars servers from voting and vetoes their removal, including that of live
/// and unknown ones.
pub(super) struct RandomWithVetoes(pub(super) u64);

impl RandomWithVetoes {
    pub(super) fn hash_bit(&self, id: &ServerId, bit: u32) -> bool {
        let bytes = id.as_str().bytes().map(u64::from);
        let number = bytes.fold(self.0, |number, byte| {
            (number ^ byte).wrapping_mul(6_364_136_223_846_793_005).rotate_left(29)
        });
        number >> bit & 1 == 1
    }
}

impl Promoter for RandomWithVetoes {
    fn name(&self) -> &str {
        "random-with-vetoes"
    }

    fn changes(&self, input: &PromoterInput<'_>) -> Changes {
        Random(self.0).changes(input)
    }

    fn may_vote(&self, server: &ServerState) -> bool {
        self.hash_bit(&server.id, 7)
    }

    fn keep_failed(&self, input: &PromoterInput<'_>, _: &DeadServers) -> BTreeMap<ServerId, String> {
        let unknown_id = ServerId::from("unknown");
        let ids = input.state.servers.keys().chain([&unknown_id]);
        ids.filter(|id| self.hash_bit(id, 11)).map(|id| (id.clone(), String::from("pinned"))).collect()
    }
}
