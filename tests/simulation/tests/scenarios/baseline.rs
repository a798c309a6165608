//! Stories in which nothing happens, one for each way in which the others begin: a leader, one write, and the cluster
//! settles. What fails one of these would fail any story (`defects.rs`).

use std::panic::catch_unwind;

use simulation::check::liveness;
use simulation::control_plane::AutopilotSettings;
use simulation::mutant::Mutant;
use simulation::options::Options;
use simulation::world::World;

/// A way in which stories begin, and its name.
type Beginning = (&'static str, fn() -> Options);

const BEGINNINGS: [Beginning; 8] = [
    ("one server", || Options::fault_free(1, 0)),
    ("three servers", || Options::fault_free(3, 1)),
    ("five servers", || Options::fault_free(5, 0)),
    ("a server that founds alone", || Options { bootstrap_all: false, ..Options::fault_free(3, 0) }),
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
        files: false,
        ..Options::fault_free(3, 1)
    }),
];

/// Whether all is well in the end.
fn ends_well(options: Options) -> bool {
    let writes = if options.snapshot_every < 100 { 2 * options.snapshot_every } else { 1 };
    let mut world = World::new(options);
    for _ in 0..writes {
        let limit = liveness::patience(&world.options, &world.servers);
        world.run_until(limit, |world| liveness::ready_leader(&world.servers).is_some());
        let Some(leader) = liveness::ready_leader(&world.servers) else { return false };
        let value = world.propose(leader);
        if !world.run_until(limit, |world| world.acknowledged(value)) {
            return false;
        }
    }
    world.check_convergence();
    world.failure.is_none()
}

/// The first beginning that a defect spoils though nothing happens after it, among those with or without autopilot.
pub(crate) fn spoilt_by(defect: Mutant, flown: bool) -> Option<&'static str> {
    let spoils = |begin: fn() -> Options| {
        let options = begin();
        let files = options.files && !defect.alters_disk();
        let options = Options { mutant: Some(defect), files, ..options };
        // A core that finds itself in an impossible state panics.
        options.autopilot.is_some() == flown && !catch_unwind(|| ends_well(options)).unwrap_or(false)
    };
    BEGINNINGS.iter().find(|(_, begin)| spoils(*begin)).map(|(name, _)| *name)
}

#[test]
fn nothing_happens_and_all_is_well() {
    for (name, begin) in BEGINNINGS {
        assert!(ends_well(begin()), "{name}");
    }
}
