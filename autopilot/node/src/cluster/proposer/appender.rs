//! The leader's side of a proposal: it appends a command once every running member can decode it.
//!
//! Only members with another build id need to be asked. Small commands are packed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use autopilot_operator::http::ApiError;
use autopilot_operator::internals::unix_ms;
use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, join_all};
use raft::internals::repair::agreement::Check;
use raft::sessions::Session;
use raft::{Applied, LogIndex, Metrics, ProposeError, Raft, Role, Term};

use super::batch::{self, Outbox, Outcome};
use crate::cluster::agreement;
use crate::cluster::disk_guard::DiskGuard;
use crate::cluster::formats::Formats;
use crate::cluster::replica::Replica;
use crate::cluster::reports::builds;
use crate::cluster::reports::fetch::fetch;
use crate::cluster::reports::report;
use crate::machine::CommandCheck;
use crate::machine::command_meta::{CommandMeta, LeaderMeta};
use crate::machine::packed::{self, PACKED};
use crate::system::runtime::Runtimes;

/// The largest encoded command, in bytes.
pub const COMMAND_BYTES_MAX: usize = 1 << 20;

/// Enough that a command does not wait for earlier ones on a slow disk or link.
const ENTRIES_IN_FLIGHT_MAX: usize = 256;
/// A larger command gains nothing from sharing an entry.
const PACKED_BYTES_MAX: usize = 4096;

/// The outcome of [`check_on_members`] is a position in this list.
const CHECKS: [Check; 3] = [Check::Unsupported, Check::Alone, Check::Quorum];

/// The period in which a leader task may propose: until its server loses leadership, or a restore replaces the state.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Fence {
    pub(super) term: Term,
    restored: LogIndex,
}

impl Fence {
    /// Returns `None` unless the server leads.
    pub(crate) fn of(metrics: &Metrics) -> Option<Self> {
        (metrics.role == Role::Leader)
            .then_some(Self { term: metrics.term, restored: metrics.restored_index })
    }
}

#[derive(Clone, Copy)]
pub(super) enum Origin {
    Local,
    LeaderTask(Fence),
    /// From a server with this build; 0 if that is unknown.
    Forwarded {
        build_id: u32,
    },
}

/// What proposals need from the server.
pub(crate) struct ServerParts<'a> {
    pub(crate) replica: &'a Arc<Replica>,
    pub(crate) formats: &'a Arc<Formats>,
    pub(crate) disk: &'a Arc<DiskGuard>,
    pub(crate) runtimes: &'a Runtimes,
    /// Runs a task that is cancelled when the server stops.
    pub(crate) spawn: &'a dyn Fn(BoxFuture<'static, ()>),
}

pub(super) struct Appender {
    replica: Arc<Replica>,
    formats: Arc<Formats>,
    disk: Arc<DiskGuard>,
    check: CommandCheck,
    /// Commands that the members with another build must first try to decode.
    to_check: Outbox,
    /// Commands that may share a log entry: those proposed here, and forwarded ones.
    local_to_pack: Outbox,
    forwarded_to_pack: Outbox,
}

impl Appender {
    pub(super) fn start(server: &ServerParts<'_>, check: CommandCheck) -> Self {
        let replica = Arc::clone(server.replica);
        let (to_check, task) = Outbox::new(batch::REQUESTS_MAX, {
            let replica = Arc::clone(&replica);
            move |body, length| check_on_members(Arc::clone(&replica), body, length)
        });
        (server.spawn)(Box::pin(task));
        let packer = || {
            let raft = replica.raft.clone();
            Outbox::new(ENTRIES_IN_FLIGHT_MAX, move |body, length| append_packed(raft.clone(), body, length))
        };
        let ((local_to_pack, local_task), (forwarded_to_pack, forwarded_task)) = (packer(), packer());
        // Each runs on its callers' runtime, so that they fill its batch while it yields. Both outlast a stop, so that
        // the commands in flight get their responses.
        server.runtimes.application.spawn(local_task.boxed());
        server.runtimes.node.handle.spawn(forwarded_task.boxed());
        Self {
            replica,
            formats: Arc::clone(server.formats),
            disk: Arc::clone(server.disk),
            check,
            to_check,
            local_to_pack,
            forwarded_to_pack,
        }
    }

    /// Fails unless this server can apply the command.
    pub(super) fn validate(&self, command: &[u8]) -> Result<(), ApiError> {
        check_size(command)?;
        let name = &self.replica.config.node_name;
        let required = (self.check)(command).map_err(|error| {
            ApiError::BadRequest(format!(
                "server {name} cannot decode the command, so it was not proposed: {error}"
            ))
        })?;
        self.replica.progress.check_format(required).map_err(|reason| self.cannot_apply(&reason))
    }

    /// Responds to [`check_on_members`].
    pub(super) fn check_for_leader(&self, command: &[u8]) -> Outcome {
        self.validate(command).map(|()| Bytes::new())
    }

    /// The error may be retried, because another leader or the next format can resolve it.
    fn cannot_apply(&self, reason: &str) -> ApiError {
        let name = &self.replica.config.node_name;
        ApiError::Unavailable(format!("server {name} {CANNOT_APPLY}: {reason}"))
    }

    /// Appends an entry that another server has forwarded.
    pub(super) async fn accept(&self, data: Bytes, extensions: Bytes) -> Outcome {
        if [crate::machine::control::CONTROL_MARKER, crate::machine::entries::INITIAL_STATE, PACKED]
            .contains(&&*extensions)
        {
            return Err(ApiError::BadRequest("only commands of the application are forwarded".to_owned()));
        }
        let (session, meta) = CommandMeta::split(&extensions);
        let build_id = meta.map_or(0, |meta| meta.build_id);
        if build_id != 0 && build_id == self.replica.application.build_id {
            check_size(&data)?;
        } else if !Session::is_opening(session) {
            self.validate(&data)?;
        }
        self.append(data, session, Origin::Forwarded { build_id }).await
    }

    /// Appends a command that this server can apply.
    pub(super) async fn append(&self, data: Bytes, session: &[u8], origin: Origin) -> Outcome {
        let Replica { application, config, progress, raft, .. } = &*self.replica;
        let reports = &self.replica.cluster.reports;
        self.disk.check()?;
        if application.is_typed()
            && !progress.is_initialized.load(Ordering::Acquire)
            && !self.formats.initial_state_proposed.load(Ordering::Acquire)
        {
            return Err(ApiError::Unavailable("the leader has not stored the initial state yet".to_owned()));
        }
        // This server would reject what an earlier build accepts, and that may be too far into its stop to say so.
        if let Some(unsupported) = progress.unsupported()
            && !unsupported.is_declared
            && !builds::all_report_own_build(&self.replica)
        {
            return Err(self.cannot_apply(&unsupported.reason));
        }
        let mut check = Check::Alone;
        if application.checks_commands
            && !reports.all_same_build.load(Ordering::Acquire)
            && !Session::is_opening(session)
        {
            let checked = self.to_check.send(data.clone(), Bytes::new()).await;
            check = CHECKS[usize::from(checked.unwrap_or_else(|| Err(self.replica.halted_error()))?[0])];
        }
        let (build_id, to_pack) = match origin {
            Origin::Forwarded { build_id } => (build_id, &self.forwarded_to_pack),
            Origin::Local | Origin::LeaderTask(_) => (application.build_id, &self.local_to_pack),
        };
        let extensions = match application.is_typed() {
            true => {
                let is_database = application.is_durable;
                let leader =
                    if is_database { builds::leader_meta(&self.replica) } else { LeaderMeta::default() };
                let leader = LeaderMeta { check: Some((application.build_id, check)), ..leader };
                CommandMeta { build_id, unix_ms: unix_ms() }
                    .append_to(&leader.append_to(session, is_database))
            }
            false => Bytes::copy_from_slice(session),
        };
        // Once an entry has set the format, every member can read packed entries.
        let may_pack = application.is_typed()
            && progress.has_format_entry.load(Ordering::Acquire)
            && data.len() <= PACKED_BYTES_MAX
            && config.raft.command_bytes_max >= batch::BODY_BYTES_MAX;
        let response = match origin {
            Origin::LeaderTask(Fence { term, restored }) => {
                let proposal = raft::Proposal::new(data).with_extensions(extensions);
                outcome(raft.propose(proposal.in_term(term).with_restored_index(restored)).await)
            }
            // A request to open a session needs its own entry, whose index becomes the session id.
            _ if may_pack && !Session::is_opening(session) => {
                let outcome = to_pack.send(data, extensions).await;
                outcome
                    .unwrap_or_else(|| Err(ApiError::OutcomeUnknown(self.replica.halted_error().to_string())))
            }
            _ => outcome(raft.propose_with(data, extensions).await),
        }?;
        agreement::wait_for_copies(&self.replica).await.map(|()| response)
    }
}

/// A forwarded error is only a status and a text. This one is followed by the reason that `Progress::check_format` gives.
const CANNOT_APPLY: &str = "cannot apply the command, so it was not proposed";

/// Returns the format for whose lack [`Appender::cannot_apply`] has refused a command, on this server or another.
pub(super) fn required_format(error: &ApiError) -> Option<u32> {
    let ApiError::Unavailable(text) = error else { return None };
    let reason = text.split_once(CANNOT_APPLY)?.1;
    reason.split_once("requires format ")?.1.split(' ').next()?.parse().ok()
}

async fn append_packed(raft: Raft, body: Bytes, length: usize) -> Vec<Outcome> {
    match outcome(raft.propose_with(body, Bytes::from_static(PACKED)).await) {
        Ok(joined) => packed::split_responses(joined).map(Ok).collect(),
        Err(error) => vec![Err(error); length],
    }
}

fn outcome(applied: Result<Applied, ProposeError>) -> Outcome {
    match applied {
        Ok(applied) => Ok(applied.response),
        Err(error @ ProposeError::TooLarge { .. }) => Err(ApiError::BadRequest(error.to_string())),
        // Another leader may accept it.
        Err(error) => Err(match error.into() {
            ApiError::Refused(text) => ApiError::Unavailable(text),
            error => error,
        }),
    }
}

pub(super) const fn check_size(command: &[u8]) -> Result<(), ApiError> {
    if command.len() > COMMAND_BYTES_MAX {
        Err(ApiError::TooLarge { limit: COMMAND_BYTES_MAX })
    } else {
        Ok(())
    }
}

/// Asks the members that run another build to decode a batch of `length` commands, and returns their refusals, or
/// else how the results are to be checked.
///
/// A member that does not respond is left out until the next poll of its report, or its failure would stop all writes.
/// If it cannot decode a command later, it stops with its data intact.
///
/// Members that need a later format for a command refuse it only if the others are no quorum. So the first server of such
/// an upgrade stops no writes.
async fn check_on_members(replica: Arc<Replica>, body: Bytes, length: usize) -> Vec<Outcome> {
    let Replica { application, cluster, .. } = &*replica;
    let members = builds::other_builds(&replica);
    let reports =
        members.iter().map(async |(id, member)| match cluster.reports.has_polled(id, member.generation()) {
            true => cluster.reports.get(id),
            false => fetch(cluster, id).await.map(Arc::new),
        });
    let checks = members.iter().map(async |(id, member)| {
        let peer = cluster.leader.http_of(member)?;
        let response = cluster.leader.post_to(&peer, "/v1/agent/check", body.clone(), report::TIMEOUT).await;
        if response.is_err() {
            cluster.reports.record_failure(id.clone(), member.generation(), BTreeMap::new());
        }
        Some((id.clone(), batch::outcomes(Ok(response.ok()?), length)))
    });
    let (reports, verdicts) = tokio::join!(join_all(reports), join_all(checks));
    let others = || reports.iter().flatten().filter(|it| it.member.build != Some(application.build_id));
    let check = match others().all(|it| it.records_results) {
        false => Check::Unsupported,
        true if others().next().is_some() => Check::Quorum,
        true => Check::Alone,
    };
    let checked = Bytes::from(vec![check as u8]);
    let verdicts: BTreeMap<_, _> = verdicts.into_iter().flatten().collect();
    let configuration = replica.raft.configuration().configuration;
    let outcome = |position: usize| {
        let can_apply = |id| match verdicts.get(id) {
            Some(verdicts) => verdicts[position].is_ok(),
            None => replica.cluster.reports.get(id).is_some_and(|report| report.member.not_ready.is_none()),
        };
        let is_refusal = |verdict: &&Outcome| match verdict {
            Err(ApiError::BadRequest(_)) => true,
            Err(ApiError::Unavailable(_)) => {
                configuration.voters().filter(|it| can_apply(&it.id)).count() < configuration.quorum()
            }
            _ => false,
        };
        verdicts
            .values()
            .map(|it| &it[position])
            .find(is_refusal)
            .cloned()
            .unwrap_or_else(|| Ok(checked.clone()))
    };
    (0..length).map(outcome).collect()
}
