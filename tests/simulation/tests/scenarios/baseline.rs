//! Baseline scenarios without faults, one for each kind of setup: elect a leader, write, and converge.
//!
//! A planted defect that fails a baseline would fail any scenario, so catching it proves nothing about a particular
//! scenario.

use std::panic::catch_unwind;

use simulation::check::liveness;
use simulation::control_plane::AutopilotSettings;
use simulation::mutant::Mutant;
use simulation::options::Options;
use simulation::world::World;

/// A named cluster setup.
type Baseline = (&'static str, fn() -> Options);

const BASELINES: [Baseline; 8] = [
    ("one server", || Options::fault_free(1, 0)),
    ("three servers", || Options::fault_free(3, 1)),
    ("five servers", || Options::fault_free(5, 0)),
    ("bootstrap on one server", || Options { bootstrap_all: false, ..Options::fault_free(3, 0) }),
    ("leases", || {
        let mut options = Options::fault_free(3, 0);
        options.config.lease_reads = true;
        options
    }),
    ("no pre-vote", || {
        let mut options = Options::fault_free(3, 0);
        options.config.pre_vote = false;
        options
    }),
    ("snapshots", || {
        let mut options = Options { snapshot_every: 10, ..Options::fault_free(3, 0) };
        options.config.trailing_logs = 0;
        options
    }),
    ("autopilot", || Options {
        autopilot: Some(AutopilotSettings::fault_free()),
        real_storage: false,
        ..Options::fault_free(3, 1)
    }),
];

/// Whether the cluster commits writes and converges without violating an invariant.
fn passes(options: Options) -> bool {
    let writes = if options.snapshot_every < 100 { 2 * options.snapshot_every } else { 1 };
    let mut world = World::new(options);
    for _ in 0..writes {
        let limit = liveness::phase_timeout(&world.options, &world.servers);
        world.run_until(limit, |world| liveness::established_leader(&world.servers).is_some());
        let Some(leader) = liveness::established_leader(&world.servers) else { return false };
        let value = world.propose(leader);
        if !world.run_until(limit, |world| world.acknowledged(value)) {
            return false;
        }
    }
    world.check_convergence();
    world.failure.is_none()
}

/// The first baseline that fails with this defect, among those with or without autopilot.
pub(crate) fn first_failing(defect: Mutant, with_autopilot: bool) -> Option<&'static str> {
    let fails = |setup: fn() -> Options| {
        let options = setup();
        let real_storage = options.real_storage && !defect.alters_disk();
        let options = Options { mutant: Some(defect), real_storage, ..options };
        // Raft and autopilot panic when they detect an impossible state.
        options.autopilot.is_some() == with_autopilot && !catch_unwind(|| passes(options)).unwrap_or(false)
    };
    BASELINES.iter().find(|(_, setup)| fails(*setup)).map(|(name, _)| *name)
}

#[test]
fn baselines_pass_without_defects() {
    for (name, setup) in BASELINES {
        assert!(passes(setup()), "{name}");
    }
}
