//! Logs the outages of one peer. Its lanes share this state, so that an outage is logged once however many connections
//! and attempts fail.

use std::io::ErrorKind;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use raft_types::ServerId;
use tokio::time::Instant;

use super::server::is_disconnect;
use crate::transport::SendError;

/// A peer that is down for less than this is taken to be restarting, which deserves no warning.
const RESTART_TIME: Duration = Duration::from_secs(10);

/// An outage is logged again only when it reaches a later stage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    /// The peer's machine refuses or closes connections, as it does after a clean stop.
    Down,
    StillDown,
    /// An error that a stopped process does not explain, such as a timeout or a rejected certificate.
    Failing,
}

#[derive(Debug)]
struct Outage {
    stage: Stage,
    first_failure: Instant,
    last_failure: Instant,
}

#[derive(Debug, Default)]
pub(super) struct OutageLog(Mutex<Option<Outage>>);

impl OutageLog {
    pub(super) fn failed(&self, peer: &ServerId, error: &SendError) {
        let peer = peer.as_str();
        match self.advance(error, Instant::now()) {
            Some(Stage::Down) => tracing::info!(?peer, %error, "the peer is down"),
            Some(Stage::StillDown | Stage::Failing) => tracing::warn!(?peer, %error, "cannot reach the peer"),
            None => {}
        }
    }

    pub(super) fn responded(&self, peer: &ServerId) {
        let outage = self.0.lock().unwrap_or_else(PoisonError::into_inner).take();
        if outage.is_some() {
            tracing::info!(peer = ?peer.as_str(), "the peer responds again");
        }
    }

    /// Records a failure, and returns the stage if it is a new one.
    fn advance(&self, error: &SendError, now: Instant) -> Option<Stage> {
        let mut outage = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        // A follower sends nothing for long periods, so it may have missed the end of a restart.
        outage.take_if(|it| it.stage == Stage::Down && now - it.last_failure > RESTART_TIME);
        let first_failure = outage.as_ref().map_or(now, |it| it.first_failure);
        let cause = match error {
            SendError::Unreachable { source, .. } | SendError::Broken(source) => Some(source),
            _ => None,
        };
        let is_refused = cause.is_some_and(|cause| cause.kind() == ErrorKind::ConnectionRefused);
        // A stop also interrupts handshakes and requests, but only for a moment.
        let stage = if now - first_failure < RESTART_TIME && (is_refused || cause.is_some_and(is_disconnect))
        {
            Stage::Down
        } else if is_refused {
            Stage::StillDown
        } else {
            Stage::Failing
        };
        let logged = outage.as_ref().map(|it| it.stage);
        let furthest = logged.map_or(stage, |logged| logged.max(stage));
        *outage = Some(Outage { stage: furthest, first_failure, last_failure: now });
        (Some(stage) > logged).then_some(stage)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_stage_of_an_outage_is_logged_once() {
        let (log, start) = (OutageLog::default(), Instant::now());
        let fail = |error: &SendError, seconds| log.advance(error, start + Duration::from_secs(seconds));
        let refused =
            SendError::Unreachable { address: "a".into(), source: ErrorKind::ConnectionRefused.into() };
        assert_eq!(fail(&SendError::Broken(ErrorKind::UnexpectedEof.into()), 0), Some(Stage::Down));
        let handshake = SendError::Unreachable { address: "a".into(), source: ErrorKind::BrokenPipe.into() };
        assert_eq!(fail(&handshake, 1), None);
        assert_eq!(fail(&refused, 9), None);
        assert_eq!(fail(&refused, 10), Some(Stage::StillDown));
        assert_eq!(fail(&refused, 30), None);
        assert_eq!(fail(&handshake, 31), Some(Stage::Failing));
        assert_eq!(fail(&refused, 32), None);
        assert_eq!(fail(&SendError::TimedOut, 60), None);

        log.responded(&"n2".into());
        assert_eq!(fail(&refused, 61), Some(Stage::Down));
        assert_eq!(fail(&refused, 600), Some(Stage::Down), "this may be another restart");
        assert_eq!(fail(&SendError::TimedOut, 601), Some(Stage::Failing));
    }
}
