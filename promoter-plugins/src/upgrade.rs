//! Upgrades: from servers of one version to servers of a higher one.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use autopilot::{ServerId, ServerState, State};
use serde::{Deserialize, Serialize};

use crate::choice::Generation;
use crate::version::Version;
use crate::zones::tag;

/// Moves votes and leadership to the servers of the highest version, or watches while the same servers
/// restart on it. A server whose version is unknown never loses its vote for that.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct Upgrade {
    /// How the new version comes.
    pub mode: UpgradeMode,
    /// The metadata that holds the version. Without it the version is the one that the application reports.
    pub tag: Option<String>,
    /// For how long the first server of the new version must have been healthy before others follow. It votes
    /// in that time, beside the old ones. Only for [`UpgradeMode::BlueGreen`].
    #[serde(with = "crate::duration_text::optional")]
    pub canary: Option<Duration>,
    /// How many more voters must be able to fail while one restarts. Only for [`UpgradeMode::Rolling`].
    pub tolerance: usize,
    /// The version to move to instead of the highest one: a lower version for a rollback, or one without an
    /// order, such as an image id. A rollback to a lower version needs no canary.
    pub target_version: Option<String>,
    /// A version whose canary failed. Its servers vote only to fill a vacancy that no other server can fill.
    ///
    /// A promoter has no storage, so by itself it halts only while the failed canary is an unhealthy member. Set
    /// this when [`UpgradeInfo::failed_canary`] appears to make the halt permanent, and clear it to resume.
    pub halted_version: Option<String>,
}

/// How a new version comes into the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum UpgradeMode {
    /// New servers join beside the old ones. Once they are as many and as well spread, they take over, and
    /// the old ones can go.
    #[default]
    BlueGreen,
    /// The same servers restart on the new version, one after the other.
    Rolling,
    /// Versions decide nothing.
    Disabled,
}

/// How far an upgrade is, in the words of Consul, Vault and Nomad.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum UpgradeStatus {
    /// It is switched off.
    Disabled,
    /// No version is higher than another.
    Idle,
    /// Too few servers of the new version could vote.
    AwaitNewVoters,
    /// Servers of the new version get votes.
    Promoting,
    /// Servers of other versions lose theirs.
    Demoting,
    /// Leadership moves to the new version.
    LeaderTransfer,
    /// The new version votes and leads, and has fewer servers than the others yet.
    AwaitNewServers,
    /// Servers of other versions can be removed.
    AwaitServerRemoval,
    /// The canary failed, and the new version does not take over.
    Halted,
}

impl UpgradeStatus {
    /// The word on the wire.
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

/// How far an upgrade is, and what it waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct UpgradeInfo {
    /// Where it stands.
    pub status: UpgradeStatus,
    /// The configured target version, or else the highest known one.
    pub target_version: Option<String>,
    /// The servers of that version.
    pub target: VersionServers,
    /// All others, those of unknown version included.
    pub other: VersionServers,
    /// What somebody has to do for it to go on, as a sentence without a full stop.
    pub needs: Option<String>,
    /// Which server may restart on the new version now. Only for [`UpgradeMode::Rolling`].
    pub next: Option<ServerId>,
    /// The canary whose failure halts the upgrade, until [`Upgrade::halted_version`] records it.
    pub failed_canary: Option<ServerId>,
    /// How many voters a blue/green upgrade keeps.
    pub(crate) voters_wanted: Option<usize>,
}

/// Servers by what they do.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct VersionServers {
    /// Who votes.
    pub voters: Vec<ServerId>,
    /// Who does not, and may.
    pub nonvoters: Vec<ServerId>,
    /// Who never votes.
    pub read_replicas: Vec<ServerId>,
}

impl VersionServers {
    /// Whether these can do what the others do, or did.
    pub(crate) const fn replace(&self, other: &Self) -> bool {
        let (these, others) =
            (self.voters.len() + self.nonvoters.len(), other.voters.len() + other.nonvoters.len());
        these >= others && self.read_replicas.len() >= other.read_replicas.len()
    }
}

/// The versions in a cluster, each text read once.
#[derive(Debug)]
pub(crate) struct Versions<'a> {
    pub(crate) upgrade: &'a Upgrade,
    by_text: BTreeMap<&'a str, Option<Version>>,
    /// The version to move to, as text and parsed.
    target: Option<&'a str>,
    parsed: Option<Version>,
}

impl Upgrade {
    /// What the server says that it runs, which may be no version at all; empty if it says nothing.
    fn text<'a>(&self, server: &'a ServerState) -> &'a str {
        match &self.tag {
            Some(key) => tag(server, key).unwrap_or_default(),
            None => server.version.trim(),
        }
    }

    /// The configured target version, unless it is blank.
    pub(crate) fn named(&self) -> Option<&str> {
        self.target_version.as_deref().map(str::trim).filter(|text| !text.is_empty())
    }

    pub(crate) fn versions<'a>(&'a self, state: &'a State) -> Versions<'a> {
        let mut by_text = BTreeMap::new();
        for server in state.servers.values() {
            let text = self.text(server);
            by_text.entry(text).or_insert_with(|| Version::parse(text));
        }
        let prefixes = || by_text.values().flatten().map(|version| &version.prefix);
        if prefixes().min() != prefixes().max() {
            for version in by_text.values_mut() {
                version.take_if(|version| !version.prefix.is_empty());
            }
        }
        let ordered = by_text.iter().rev().filter(|(_, version)| version.is_some());
        let highest = ordered.max_by_key(|(_, version)| *version).map(|(text, _)| *text);
        let target = self.named().or(highest);
        Versions { upgrade: self, by_text, target, parsed: target.and_then(Version::parse) }
    }
}

impl<'a> Versions<'a> {
    /// The version to move to.
    pub(crate) const fn target(&self) -> Option<&'a str> {
        self.target
    }

    /// Whether a server runs a known version other than the target.
    pub(crate) fn differ(&self) -> bool {
        self.any(Generation::Old)
    }

    pub(crate) fn any(&self, generation: Generation) -> bool {
        self.by_text.keys().any(|text| self.classify(text) == generation)
    }

    pub(crate) fn generation(&self, server: &ServerState) -> Generation {
        self.classify(self.text(server))
    }

    fn classify(&self, text: &str) -> Generation {
        if self.target == Some(text) {
            return Generation::New;
        }
        let (version, named) = (self.version(text), self.upgrade.named());
        // A target that names a build or a commit means exactly that one.
        let exact = named.is_some_and(|named| named.contains('+') || named.contains("-g"));
        match version {
            Some(_) if !exact && version == self.parsed.as_ref() => Generation::New,
            None if named.is_none() || text.is_empty() => Generation::Unknown,
            _ => Generation::Old,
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
    pub(crate) fn halted_and_gone(&self) -> Option<&'a str> {
        let applies = self.upgrade.mode == UpgradeMode::BlueGreen && self.upgrade.named().is_none();
        self.upgrade
            .halted_version
            .as_deref()
            .filter(|halted| applies && Version::parse(halted) > self.parsed)
    }

    /// Texts that are no versions.
    pub(crate) fn nonsense(&self) -> Vec<&'a str> {
        let wrong = self.by_text.iter().filter(|(text, version)| !text.is_empty() && version.is_none());
        wrong.map(|(text, _)| *text).collect()
    }

    /// Whether the version of some server is unknown because it tells none.
    pub(crate) fn some_say_nothing(&self) -> bool {
        self.by_text.contains_key("")
    }

    /// What the server says that it runs.
    pub(crate) fn text<'s>(&self, server: &'s ServerState) -> &'s str {
        self.upgrade.text(server)
    }
}
