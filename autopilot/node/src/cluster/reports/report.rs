//! A server's report about itself.

use std::time::Duration;

use autopilot::Finding;
use autopilot::health::MemberReport;
use autopilot_operator::internals::unix_ms;
use raft::ServerId;
use raft::internals::repair::Builds;
use serde::{Deserialize, Serialize};

use crate::cluster::reports::backup_status::BackupStatus;
use crate::machine::migration::Attempt;
use crate::network::security::certificates::{EXPIRY_WARNING_PERIOD, expiry_warning, time_until};
use crate::system::notes;
use crate::system::scripts::Scripts;

pub(crate) const PATH: &str = "/v1/agent/report";
/// The parameter that names a server that may be promoted soon.
pub(crate) const CANDIDATE: &str = "candidate";
/// The timeout of a request to a member, which may have to connect first.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(2);

/// A [`MemberReport`] with the details that only the node needs.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Report {
    /// Another server may have taken over the member's address.
    pub(crate) id: ServerId,
    #[serde(flatten)]
    pub(crate) member: MemberReport,
    #[serde(default)]
    pub(crate) is_quarantined: bool,
    /// Whether its state is known not to be [a copy](raft::digest::Digest::is_copy).
    #[serde(default)]
    pub(crate) is_independent: bool,
    /// `None` marks a release before 0.1.6.
    pub(crate) builds: Option<Builds>,
    #[serde(default)]
    pub(crate) backup: BackupStatus,
    pub(crate) applied_index: Option<u64>,
    /// Whether it keeps failing to read its database.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_unreadable: bool,
    /// Its latest attempt at a format that is not in force.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) migration: Option<Attempt>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) migrations_id: Option<u32>,
    /// `None` unless the state is typed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) scripts: Option<Scripts>,
    /// See [`Durable::revision`](crate::Durable::revision).
    #[serde(default)]
    pub(crate) revision: u32,
    /// False in release 0.1.6.
    #[serde(default)]
    pub(crate) records_results: bool,
    /// The free space beside its database, if it has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) free_bytes: Option<u64>,
}

/// The problems that become findings.
#[derive(Debug, Default)]
pub(crate) struct Problems {
    pub(crate) quarantine: Option<String>,
    pub(crate) snapshot_failure: Option<String>,
    /// When the certificate expires, in Unix seconds.
    pub(crate) certificate_expiry: Option<u64>,
}

impl Report {
    /// The member's own unique writes follow from its findings.
    pub(crate) fn for_autopilot(&self) -> MemberReport {
        let mut member = self.member.clone();
        let servers = member.unique_writes.get_or_insert_default();
        // A copy of this member on the other side of a recovery has the same id.
        servers.remove(&self.id);
        if member
            .findings
            .iter()
            .any(|it| [notes::LOG_CONFLICT, notes::DATA_SET_ASIDE].contains(&it.code.as_str()))
        {
            servers.insert(self.id.clone());
        }
        member
    }

    /// Describes its lack of disk space for this much data.
    pub(crate) fn shortage(&self, name: &str, bytes: u64) -> Option<String> {
        let free = self.free_bytes.filter(|free| *free < bytes)?;
        Some(format!("{name} has {} MiB of disk space, and needs {}", free >> 20, bytes.div_ceil(1 << 20)))
    }

    pub(crate) fn new(
        id: ServerId,
        name: &str,
        mut member: MemberReport,
        backup: BackupStatus,
        problems: Problems,
    ) -> Self {
        let Problems { quarantine, snapshot_failure, certificate_expiry } = problems;
        let is_quarantined = quarantine.is_some();
        let expiry = certificate_expiry.filter(|expires| time_until(*expires) < EXPIRY_WARNING_PERIOD);
        let findings = [
            (notes::STATE_DIVERGED, quarantine.map(|text| format!("{name} {text}"))),
            (
                notes::APPLICATION_STALLED,
                member.not_ready.as_ref().map(|why| format!("{name} cannot serve proposals: {why}")),
            ),
            (
                notes::BACKUP_FAILING,
                backup
                    .recent_failure(unix_ms())
                    .map(|error| format!("the last backup on {name} failed: {error}")),
            ),
            (notes::BACKUP_CROWDED, backup.recent_shortage(unix_ms()).map(|text| format!("{name} {text}"))),
            (
                notes::BACKUP_SLOW,
                backup.is_slow.then(|| {
                    format!(
                        "the backup on {name} is still waiting for {}; a reload starts it again",
                        backup.waits_for
                    )
                }),
            ),
            (
                notes::SNAPSHOTS_FAIL,
                snapshot_failure
                    .map(|error| format!("{name} cannot take a snapshot, so its log grows: {error}")),
            ),
            (notes::CERTIFICATE_ENDS, expiry.map(|expires| expiry_warning(name, id.as_str(), expires))),
        ];
        member.findings =
            findings.into_iter().filter_map(|(code, text)| Some(Finding::new(code, text?))).collect();
        member.last_backup_unix_ms = backup.last.as_ref().map(|last| last.time_unix_ms);
        Self {
            id,
            member,
            is_quarantined,
            is_independent: false,
            builds: None,
            backup,
            applied_index: None,
            is_unreadable: false,
            migration: None,
            migrations_id: None,
            scripts: None,
            revision: 0,
            records_results: false,
            free_bytes: None,
        }
    }
}
