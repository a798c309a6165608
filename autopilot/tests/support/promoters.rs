//! Promoters that several tests use.

use autopilot::promoter::PromoterMemory;
use autopilot::promoter::Requirements;
use autopilot::{Changes, Promoter, PromoterInput, ServerState, StablePromoter};

struct Proposing<F>(F);

impl<F: Fn(&PromoterInput<'_>) -> Changes + Send + Sync + 'static> Promoter for Proposing<F> {
    fn name(&self) -> &str {
        "proposing"
    }

    fn changes(&self, input: &PromoterInput<'_>) -> Changes {
        self.0(input)
    }
}

/// A promoter whose `changes` is the given function.
pub(crate) fn proposing(
    changes: impl Fn(&PromoterInput<'_>) -> Changes + Send + Sync + 'static,
) -> impl Promoter {
    Proposing(changes)
}

/// Wants this many voters.
pub(crate) fn take(voters: usize) -> impl Promoter {
    proposing(move |input| {
        input.changes_to(input.reliable_voters().chain(input.candidates()).take(voters), "so many vote")
    })
}

/// Adds zones as failure domains to a promoter.
pub(crate) struct Zoned<P>(pub(crate) P);

impl<P: Promoter> Promoter for Zoned<P> {
    fn name(&self) -> &str {
        "zoned"
    }

    fn changes(&self, input: &PromoterInput<'_>) -> Changes {
        self.0.changes(input)
    }

    fn failure_domain<'a>(&'a self, server: &'a ServerState) -> Option<&'a str> {
        server.meta.get("zone").map(String::as_str)
    }
}

/// Promotes standbys until three servers vote, and never demotes. It keeps voters with the metadata key `keep`,
/// promotes servers with `vote`, and transfers leadership to a server with `lead`.
pub(crate) struct KeepThreeVoters;

impl Promoter for KeepThreeVoters {
    fn name(&self) -> &str {
        "three"
    }

    fn changes(&self, input: &PromoterInput<'_>) -> Changes {
        let (mut changes, servers) = (Changes::default(), || input.state.servers.values());
        let missing = 3_usize.saturating_sub(input.state.voters.len());
        for server in servers().filter(|it| it.is_promotable(input.now)).take(missing) {
            changes.promote(&server.id, "fewer than three vote");
        }
        for server in servers().filter(|it| it.meta.contains_key("vote") && it.is_promotable(input.now)) {
            changes.promote(&server.id, "it must vote");
        }
        if let Some(server) = servers().find(|it| it.meta.contains_key("lead") && !it.is_leader()) {
            changes.transfer_to(&server.id, "it must lead");
        }
        changes
    }

    fn keep_voter(&self, _: &PromoterInput<'_>, voter: &ServerState) -> Option<String> {
        voter.meta.get("keep").cloned()
    }

    fn failure_domain<'a>(&'a self, server: &'a ServerState) -> Option<&'a str> {
        server.meta.get("zone").map(String::as_str)
    }
}

/// A promoter whose `remember` is the given function.
pub(crate) struct Remembering(pub(crate) fn(&PromoterInput<'_>, &mut PromoterMemory));

impl Promoter for Remembering {
    fn name(&self) -> &'static str {
        "remembering"
    }

    /// Promotes from the third round on.
    fn changes(&self, input: &PromoterInput<'_>) -> Changes {
        let is_due = input.memory().get::<u32>("rounds").is_none_or(|rounds| rounds >= 3);
        if is_due { StablePromoter.changes(input) } else { Changes::default() }
    }

    fn remember(&self, input: &PromoterInput<'_>, memory: &mut PromoterMemory) {
        self.0(input, memory);
    }
}

/// Promotes every stable server, whatever it requires.
pub(crate) struct Requiring(pub(crate) Requirements);

impl Promoter for Requiring {
    fn name(&self) -> &str {
        "requiring"
    }

    fn changes(&self, input: &PromoterInput<'_>) -> Changes {
        StablePromoter.changes(input)
    }

    fn requirements(&self) -> Requirements {
        self.0.clone()
    }
}
