//! The leader's side of a proposal: it appends a command once every running member can decode it.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use autopilot_operator::clock::unix_ms;
use autopilot_operator::http::ApiError;
use bytes::Bytes;
use futures_util::future::join_all;
use raft::sessions::Session;
use raft::{ProposeError, Term};

use super::batch::{self, Outbox, Outcome};
use crate::disk::DiskGuard;
use crate::machine::CommandCheck;
use crate::machine::stamp::Stamp;
use crate::membership::{Membership, survey};
use crate::server::Server;

/// The largest encoded command, in bytes.
pub const COMMAND_BYTES_MAX: usize = 1 << 20;

pub(super) struct Appender {
    membership: Arc<Membership>,
    disk: Arc<DiskGuard>,
    check: CommandCheck,
    /// Commands for the members that run another build.
    to_check: Outbox,
}

impl Appender {
    pub(super) fn start(server: &Server, check: CommandCheck) -> Self {
        let membership = Arc::clone(&server.membership);
        let (to_check, task) = Outbox::new({
            let membership = Arc::clone(&membership);
            move |body, length| check_on_members(Arc::clone(&membership), body, length)
        });
        server.spawn(task);
        Self { membership, disk: Arc::clone(&server.disk), check, to_check }
    }

    /// Fails unless this server can apply the command.
    pub(super) fn validate(&self, command: &[u8]) -> Result<(), ApiError> {
        check_size(command)?;
        (self.check)(command).map_err(|error| {
            let name = &self.membership.config.node_name;
            ApiError::BadRequest(format!(
                "server {name} cannot decode the command, so it was not proposed: {error}"
            ))
        })
    }

    /// Appends an entry that another server has forwarded.
    pub(super) async fn accept(&self, data: Bytes, extensions: Bytes) -> Outcome {
        if extensions == crate::control::MARK || extensions == crate::machine::typed::INITIAL_STATE {
            return Err(ApiError::BadRequest("only commands of the application are forwarded".to_owned()));
        }
        let (session, stamp) = Stamp::split(&extensions);
        let build = stamp.map_or(0, |stamp| stamp.build);
        if !Session::is_opening(session) {
            self.validate(&data)?;
        }
        self.append(data, session, build, None).await
    }

    /// Appends a command that `build` has encoded and this server can apply, if it leads in `term` or else in any term.
    pub(super) async fn append(
        &self,
        data: Bytes,
        session: &[u8],
        build: u32,
        term: Option<Term>,
    ) -> Outcome {
        let Membership { application, progress, statuses, raft, .. } = &*self.membership;
        self.disk.check()?;
        if application.is_typed()
            && !progress.is_initialized.load(Ordering::Acquire)
            && !statuses.is_prepared.load(Ordering::Acquire)
        {
            return Err(ApiError::Unavailable("the leader has not stored the initial state yet".to_owned()));
        }
        if application.checks_commands
            && !statuses.is_uniform.load(Ordering::Acquire)
            && !Session::is_opening(session)
        {
            let checked = self.to_check.send(data.clone(), Bytes::new()).await;
            checked.unwrap_or_else(|| Err(self.membership.halted_error()))?;
        }
        let extensions = match application.is_typed() {
            true => Stamp { build, unix_ms: unix_ms() }.append_to(session),
            false => Bytes::copy_from_slice(session),
        };
        let applied = match term {
            Some(term) => raft.propose_in_term(term, data, extensions).await,
            None => raft.propose_with(data, extensions).await,
        };
        match applied {
            Ok(applied) => Ok(applied.response),
            Err(error @ ProposeError::TooLarge { .. }) => Err(ApiError::BadRequest(error.to_string())),
            // Another leader may accept it.
            Err(error) => Err(match error.into() {
                ApiError::Failed(text) => ApiError::Unavailable(text),
                error => error,
            }),
        }
    }
}

pub(super) const fn check_size(command: &[u8]) -> Result<(), ApiError> {
    if command.len() > COMMAND_BYTES_MAX {
        Err(ApiError::TooLarge { limit: COMMAND_BYTES_MAX })
    } else {
        Ok(())
    }
}

/// Has the members that run another build decode a batch, and returns their refusals.
///
/// A member that does not respond is left out until the next survey, or its failure would stop all writes. If it cannot
/// decode a command later, it stops with its data intact.
async fn check_on_members(membership: Arc<Membership>, body: Bytes, length: usize) -> Vec<Outcome> {
    let checks = survey::other_builds(&membership).into_iter().map(async |(id, member)| {
        let peer = membership.leader.http_of(&member)?;
        let response =
            membership.leader.post_to(&peer, "/v1/agent/check", body.clone(), survey::TIMEOUT).await;
        if response.is_err() {
            membership.statuses.members.lock().insert(id, (member.life, None));
        }
        Some(batch::outcomes(Ok(response.ok()?), length))
    });
    let mut outcomes = vec![Ok(Bytes::new()); length];
    for verdicts in join_all(checks).await.into_iter().flatten() {
        for (outcome, verdict) in outcomes.iter_mut().zip(verdicts) {
            if matches!(verdict, Err(ApiError::BadRequest(_))) {
                *outcome = verdict;
            }
        }
    }
    outcomes
}
