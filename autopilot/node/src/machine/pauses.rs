//! Measures how long snapshots and digests keep the state machine from applying commands.

use std::time::{Duration, Instant};

use autopilot::Finding;
use parking_lot::Mutex;

use crate::system::notes;

const REPORTED_ABOVE: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct Pauses {
    pub(crate) snapshot: Pause,
    pub(crate) digest: Pause,
    /// The rest of the digest, which runs beside the commands.
    pub(crate) digest_scan: Pause,
}

/// The length of the latest pause of one kind.
#[derive(Debug, Default)]
pub(crate) struct Pause(Mutex<Duration>);

impl Pause {
    pub(super) fn measure<T>(&self, work: impl FnOnce() -> T) -> T {
        let started = Instant::now();
        let result = work();
        *self.0.lock() = started.elapsed();
        result
    }

    pub(crate) fn get(&self) -> Duration {
        *self.0.lock()
    }
}

impl Pauses {
    pub(crate) fn finding(&self, server: &str) -> Option<Finding> {
        let (pause, cause) = (self.snapshot.get(), "snapshot").max((self.digest.get(), "digest"));
        (pause > REPORTED_ABOVE).then(|| {
            let text = format!(
                "{server} applied no commands for {pause:.1?} during its last {cause}; give the state a cheap view with \
                 Replicated::read_view, or keep it in a database"
            );
            Finding::new(notes::WRITES_PAUSE, text)
        })
    }
}
