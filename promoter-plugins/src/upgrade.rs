//! Upgrade settings, upgrade status and version classification.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use autopilot::{ServerId, ServerState, State};
use serde::{Deserialize, Serialize};

use crate::selection::VersionClass;
use crate::version::Version;
use crate::zones::tag;

/// Moves votes and leadership to servers on the highest version (blue/green), or tracks the servers as they
/// restart on it (rolling). A server is never demoted because its version is unknown.
///
/// If a voter fails during an upgrade and several standbys are equally well placed, their versions are preferred in this
/// order: the current one, the new one, one that an earlier upgrade replaced, and one whose canary has not passed.
///
/// # The number of voters
///
/// A blue/green upgrade keeps the number of voters that the cluster had before it. The policy remembers that number
/// until all servers run one version, and the ledger passes it to the next leader. The state details show it as
/// `voters-wanted`.
///
/// | event | the number |
/// |---|---|
/// | you remove servers without replacements, or lower `target` | falls with the voters |
/// | you add servers of the old version before a new one votes, or raise `target` and have such servers | grows |
/// | only the new version votes, and it has more servers | grows towards the number that `target`, `zones` or `spread` sets; without them, to three |
/// | it is even, the servers are replaced one by one, and a replacement is waiting | grows by one |
/// | six or more servers all vote, and about half of them are upgraded | is odd for that time, so that no leader mistakes them for a cutover |
/// | the target version changes, as in a rollback | is taken again from the stable size |
///
/// If nothing is remembered, the policy takes autopilot's stable size. A new leader without a ledger has none, and the
/// voters then decide:
///
/// | voters | estimate |
/// |---|---|
/// | an old server is a standby, or new standbys are ready to replace all old voters | those of the version that has more: a cutover is under way |
/// | otherwise | all of them, except a canary |
///
/// The first row also applies if both versions were promoted in full before you enabled the policy. If an estimate is
/// too high, the upgrade waits for more servers; remove old ones to lower it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct Upgrade {
    /// The upgrade strategy.
    pub mode: UpgradeMode,
    /// The metadata key that holds the version. By default, the version that the application reports is used.
    pub tag: Option<String>,
    /// How long one server on the new version must vote and be healthy, without a break, before others are promoted. It
    /// votes alongside the old voters meanwhile. Only for [`UpgradeMode::BlueGreen`].
    ///
    /// The period is kept in the promoter's memory. Without a ledger, each new leader restarts it. Under a wrapper that does
    /// not forward [`Promoter::remember`](autopilot::Promoter::remember), a server's healthy time as a non-voter counts too.
    #[serde(with = "autopilot::internals::duration_text::optional")]
    pub canary: Option<Duration>,
    /// The failure tolerance that must remain while a voter restarts. Only for [`UpgradeMode::Rolling`].
    pub tolerance: usize,
    /// The version to move to instead of the highest one: a lower version for a rollback, or one without an
    /// order, such as an image id. A rollback to a lower version needs no canary.
    pub target_version: Option<String>,
    /// A version whose canary failed. Its servers vote only to fill a vacancy that no other server can fill.
    ///
    /// The policy does not remember a failure, so by itself it halts only while the failed canary is an unhealthy member. Set
    /// this when [`UpgradeInfo::failed_canary`] appears to make the halt permanent, and clear it to resume.
    pub halted_version: Option<String>,
}

/// An upgrade strategy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum UpgradeMode {
    /// New servers join alongside the old ones. Once they match the old voters in number and in their spread over
    /// failure domains, they take over, and the old servers can be removed.
    #[default]
    BlueGreen,
    /// The same servers restart on the new version, one after the other.
    Rolling,
    /// Versions are ignored.
    Disabled,
}

/// The phase of an upgrade, named as in Consul, Vault and Nomad.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum UpgradeStatus {
    /// Upgrade migration is disabled.
    Disabled,
    /// No version is higher than another.
    Idle,
    /// Too few servers on the new version are ready to vote.
    AwaitNewVoters,
    /// Servers on the new version are being promoted.
    Promoting,
    /// Servers on other versions are being demoted.
    Demoting,
    /// Leadership moves to the new version.
    LeaderTransfer,
    /// The new version votes and leads, but still has fewer servers than the other versions.
    AwaitNewServers,
    /// Servers on other versions can be removed.
    AwaitServerRemoval,
    /// The canary failed, and the new version does not take over.
    Halted,
}

impl UpgradeStatus {
    /// The name used in text output and JSON.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Disabled => "disabled",
            Self::Idle => "idle",
            Self::AwaitNewVoters => "await-new-voters",
            Self::Promoting => "promoting",
            Self::Demoting => "demoting",
            Self::LeaderTransfer => "leader-transfer",
            Self::AwaitNewServers => "await-new-servers",
            Self::AwaitServerRemoval => "await-server-removal",
            Self::Halted => "halted",
        }
    }
}

impl fmt::Display for UpgradeStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// The progress of an upgrade, and what it waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct UpgradeInfo {
    /// The current phase.
    pub status: UpgradeStatus,
    /// The configured target version, or else the highest known one.
    pub target_version: Option<String>,
    /// The servers of that version.
    pub target: VersionServers,
    /// All others, those of unknown version included.
    pub other: VersionServers,
    /// What the upgrade needs in order to continue, without a final full stop.
    pub needs: Option<String>,
    /// Which server may restart on the new version now. Only for [`UpgradeMode::Rolling`].
    pub next: Option<ServerId>,
    /// The canary whose failure halts the upgrade, until [`Upgrade::halted_version`] records it.
    ///
    /// A published state does not show the operator overrides of an unhealthy server. Before you record the halt, check
    /// with [`Overrides::is_blocked`](autopilot::Overrides::is_blocked) that it was not stopped on purpose.
    pub failed_canary: Option<ServerId>,
    /// How many voters a blue/green upgrade keeps.
    pub(crate) desired_voter_count: Option<usize>,
}

/// Servers grouped by role.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct VersionServers {
    /// The voters.
    pub voters: Vec<ServerId>,
    /// The non-voters that are eligible to vote.
    pub nonvoters: Vec<ServerId>,
    /// The servers that never vote.
    pub read_replicas: Vec<ServerId>,
}

impl VersionServers {
    /// Whether there are enough of these servers to replace `other`, including its read replicas.
    pub(crate) const fn can_replace(&self, other: &Self) -> bool {
        let these = self.voters.len() + self.nonvoters.len();
        let others = other.voters.len() + other.nonvoters.len();
        these >= others && self.read_replicas.len() >= other.read_replicas.len()
    }
}

/// The versions in a cluster, each parsed once.
#[derive(Debug)]
pub(crate) struct Versions<'a> {
    pub(crate) upgrade: &'a Upgrade,
    /// Each distinct version string, and its parsed form if it can be compared with the others.
    by_text: BTreeMap<&'a str, Option<Version>>,
    /// The version to move to, as text and parsed.
    target: Option<&'a str>,
    parsed: Option<Version>,
}

impl Upgrade {
    /// The server's version string, which may be invalid; empty if it reports none.
    fn text<'a>(&self, server: &'a ServerState) -> &'a str {
        match &self.tag {
            Some(key) => tag(server, key).unwrap_or_default(),
            None => server.version.trim(),
        }
    }

    /// The configured target version, unless it is blank.
    pub(crate) fn configured_target(&self) -> Option<&str> {
        self.target_version.as_deref().map(str::trim).filter(|text| !text.is_empty())
    }

    /// The versions, if a blue/green upgrade is under way. In another mode, it does not read the servers.
    pub(crate) fn migration<'a>(&'a self, state: &'a State) -> Option<Versions<'a>> {
        (self.mode == UpgradeMode::BlueGreen).then(|| self.versions(state)).filter(Versions::differ)
    }

    pub(crate) fn versions<'a>(&'a self, state: &'a State) -> Versions<'a> {
        let mut by_text = BTreeMap::new();
        for server in state.servers.values() {
            let text = self.text(server);
            by_text.entry(text).or_insert_with(|| Version::parse(text));
        }
        // Versions with different prefixes have no order, so if the prefixes differ, treat every version that has one
        // as unparsable.
        let prefixes = || by_text.values().flatten().map(|version| &version.prefix);
        if prefixes().min() != prefixes().max() {
            for version in by_text.values_mut() {
                version.take_if(|version| !version.prefix.is_empty());
            }
        }
        let ordered = by_text.iter().rev().filter(|(_, version)| version.is_some());
        let highest = ordered.max_by_key(|(_, version)| *version).map(|(text, _)| *text);
        let target = self.configured_target().or(highest);
        Versions { upgrade: self, by_text, target, parsed: target.and_then(Version::parse) }
    }
}

impl<'a> Versions<'a> {
    pub(crate) const fn target(&self) -> Option<&'a str> {
        self.target
    }

    /// Whether a server runs a known version other than the target.
    pub(crate) fn differ(&self) -> bool {
        self.any(VersionClass::Old)
    }

    /// Whether a blue/green upgrade is under way.
    pub(crate) fn is_migrating(&self) -> bool {
        self.upgrade.mode == UpgradeMode::BlueGreen && self.differ()
    }

    /// Whether the upgrade is enabled, and neither under way nor halted.
    pub(crate) fn is_idle(&self) -> bool {
        self.upgrade.mode != UpgradeMode::Disabled
            && !self.differ()
            && self.halted_without_servers().is_none()
    }

    pub(crate) fn any(&self, version_class: VersionClass) -> bool {
        self.by_text.keys().any(|text| self.classify(text) == version_class)
    }

    pub(crate) fn version_class(&self, server: &ServerState) -> VersionClass {
        self.classify(self.text(server))
    }

    /// `New` is the target version and `Old` any other. `Unknown` is a missing version or, unless a target is
    /// configured, one that cannot be parsed.
    fn classify(&self, text: &str) -> VersionClass {
        if self.target == Some(text) {
            return VersionClass::New;
        }
        let version = self.version(text);
        let configured = self.upgrade.configured_target();
        // A target with build metadata (`+`) or a `git describe` commit (`-g`) matches only that exact string.
        let exact =
            configured.is_some_and(|configured| configured.contains('+') || configured.contains("-g"));
        match version {
            Some(_) if !exact && version == self.parsed.as_ref() => VersionClass::New,
            None if configured.is_none() || text.is_empty() => VersionClass::Unknown,
            _ => VersionClass::Old,
        }
    }

    fn version(&self, text: &str) -> Option<&Version> {
        self.by_text.get(text)?.as_ref()
    }

    /// Whether the server runs a higher version than the target.
    pub(crate) fn is_above_target(&self, server: &ServerState) -> bool {
        self.parsed.is_some() && self.version(self.text(server)) > self.parsed.as_ref()
    }

    /// Compares the versions of two servers, if they have an order.
    pub(crate) fn compare(&self, a: &ServerState, b: &ServerState) -> Option<Ordering> {
        let (a, b) = (self.text(a), self.text(b));
        if a == b { Some(Ordering::Equal) } else { Some(self.version(a)?.cmp(self.version(b)?)) }
    }

    /// Whether the upgrade to the target is recorded as halted.
    pub(crate) fn is_halted(&self) -> bool {
        self.upgrade.halted_version.as_deref().is_some_and(|halted| {
            self.target == Some(halted) || (self.parsed.is_some() && Version::parse(halted) == self.parsed)
        })
    }

    /// The halted version, if all its servers are gone and no other target has superseded it.
    pub(crate) fn halted_without_servers(&self) -> Option<&'a str> {
        let applies =
            self.upgrade.mode == UpgradeMode::BlueGreen && self.upgrade.configured_target().is_none();
        let halted = self.upgrade.halted_version.as_deref()?;
        (applies && Version::parse(halted) > self.parsed).then_some(halted)
    }

    /// The version strings that cannot be parsed.
    pub(crate) fn unparsable(&self) -> impl Iterator<Item = &'a str> {
        self.by_text
            .iter()
            .filter(|(text, version)| !text.is_empty() && version.is_none())
            .map(|(text, _)| *text)
    }

    /// Whether any server reports no version.
    pub(crate) fn any_missing(&self) -> bool {
        self.by_text.contains_key("")
    }

    pub(crate) fn text<'s>(&self, server: &'s ServerState) -> &'s str {
        self.upgrade.text(server)
    }
}
