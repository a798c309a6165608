//! Feeds every step to the specification and to the coverage regions.

use raft::core::{Effect, Input};

use super::World;
use crate::check::Verdict;
use crate::coverage::{ObservedStep, StateBefore};
use crate::server::SimServer;
use crate::spec::trace::Made;

impl World {
    pub(super) fn enter_regions(
        &mut self,
        node: usize,
        before: StateBefore,
        input: &Input,
        effects: &[Effect],
    ) {
        let Self { now, servers, network, options, regions, .. } = self;
        let (now, Some(core)) = (*now, &servers[node].core) else { return };
        regions.on_step(&ObservedStep { now, node, before, input, core, effects, servers, network, options });
    }

    /// Checks a core's step against the specification. Callers record this verdict last, because the other checkers
    /// give more precise messages.
    pub(super) fn check_specification(
        &mut self,
        node: usize,
        input: Option<&Input>,
        effects: &[Effect],
    ) -> Verdict {
        let SimServer { core: Some(core), received, .. } = &self.servers[node] else { return Ok(()) };
        self.specification.stepped(input, &Made { node, core, effects, received })
    }
}
