//! What autopilot asks of this application: the shared configuration, and who is there.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use autopilot::{
    ApplicationError, ApplicationIntegration, Config, KnownServer, Ledger, NodeStatus, Promoter,
    ServerAddress, ServerId, StoredLedger, Witnesses,
};
use autopilot_operator::clock::unix_ms;
use autopilot_operator::settings::{AutopilotSettings, ByRules, META_ZONE};
use bytes::Bytes;
use promoter_plugins::ReadReplicas;
use raft::{ProposeError, Raft};
use thiserror::Error;

use super::reachability::Reachability;
use super::witnesses::witnesses;
use crate::control::codec::Outcome;
use crate::control::{Control, ControlCommand, KeptLedger, LEDGER_BYTES_MAX, Made};
use crate::gossip::{Liveness, MemberView, Members};
use crate::peer_client::PeerClient;

/// After its start a server may not have heard of everyone yet. For this long a member of the configuration that gossip
/// never showed counts as unknown, which autopilot leaves alone, and not as gone.
const GOSSIP_SETTLES: Duration = Duration::from_secs(30);

/// The key with which read replicas declare themselves.
const META_READ_REPLICA: &str = <ReadReplicas>::META_KEY;

/// This application, as autopilot sees it.
pub(crate) struct Integration {
    pub(crate) control: Control,
    pub(crate) members: Members,
    pub(crate) raft: Raft,
    pub(crate) started: Instant,
    /// Where a copy goes of what cannot be read.
    pub(crate) data_dir: PathBuf,
    /// The application's promoter, which takes the place of the configured policies.
    pub(crate) promoter: Option<Arc<dyn Promoter>>,
    /// How many ledgers were made here.
    pub(crate) ledgers: AtomicU64,
    pub(crate) peers: PeerClient,
    /// How long other servers may take to say whether they hear from a silent one.
    pub(crate) witness_within: Duration,
    pub(crate) reachability: Arc<Reachability>,
}

/// With so many voters a dead one stays until another votes in its place. Of two, neither may fail: no more than of three of
/// which one is dead, and that one could not help any more when it is back.
const VOTERS_KEPT: usize = 3;

/// The same for a cluster with so many voters.
fn config_for(settings: &AutopilotSettings, voters: usize) -> Config {
    let mut config = settings.config();
    config.removal.floor_from_size |= voters <= VOTERS_KEPT;
    config
}

/// How far two clocks of servers are taken to be apart at most. Where they show to be farther, the age of a ledger counts
/// as unknown.
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(1);

/// A ledger as the replicated state has it.
fn stored(kept: &KeptLedger, now_unix_ms: u64) -> StoredLedger {
    let future = Duration::from_millis(kept.unix_ms.saturating_sub(now_unix_ms));
    let past = Duration::from_millis(now_unix_ms.saturating_sub(kept.unix_ms));
    // One from the future was made by another clock: what age it has nobody can tell.
    let age = match future > CLOCK_SKEW_MAX {
        true => Ledger::AGE_MAX + CLOCK_SKEW_MAX,
        false => past,
    };
    // A clock that runs ahead here must not end an order early, within what is taken for possible.
    StoredLedger { ledger: kept.ledger.to_vec(), age, age_min: past.saturating_sub(CLOCK_SKEW_MAX) }
}

/// Why what autopilot knows was not stored. A later one takes its place, so a retry is safe and rarely needed.
#[derive(Debug, Error)]
enum KeepError {
    /// There are too many servers or orders. A retry fails again.
    #[error("what autopilot knows takes {bytes} bytes, the limit is {LEDGER_BYTES_MAX}")]
    TooLarge {
        /// How many.
        bytes: usize,
    },
    /// Replication failed; it may be stored nonetheless.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// A later one is stored, of a later leader or one that overtook this one. A retry fails again.
    #[error("a later one is stored")]
    Overtaken,
}

/// Stores what autopilot knows in the replicated state, where the next leader finds it.
async fn keep_ledger(control: &Control, ledger: &Ledger, made: Made) -> Result<(), KeepError> {
    let ledger = ledger.encode();
    if ledger.len() > LEDGER_BYTES_MAX {
        return Err(KeepError::TooLarge { bytes: ledger.len() });
    }
    let command =
        ControlCommand::KeepLedger(KeptLedger { ledger: Bytes::from(ledger), unix_ms: unix_ms(), made });
    match control.propose(&command).await? {
        Outcome::Applied => Ok(()),
        Outcome::Refused | Outcome::Unknown => Err(KeepError::Overtaken),
    }
}

/// Writes what cannot be read beside the other files of this server, one file for each such ledger.
fn copy_unreadable(directory: &Path, kept: &KeptLedger) -> io::Result<PathBuf> {
    let Made { term, sequence } = kept.made;
    let path = directory.join(format!("unreadable-ledger-{term}-{sequence}"));
    std::fs::write(&path, &kept.ledger)?;
    Ok(path)
}

#[async_trait]
impl ApplicationIntegration for Integration {
    async fn config(&self) -> Option<Config> {
        let voters = self.raft.configuration().configuration.voters_count();
        self.control.state().autopilot.map(|stored| config_for(&stored.value, voters))
    }

    async fn promoter(&self) -> Option<Arc<dyn Promoter>> {
        Some(Arc::new(self.promoter.clone().map_or_else(|| self.control.rules().promoter(), ByRules::custom)))
    }

    async fn known_servers(&self) -> Result<Vec<KnownServer>, ApplicationError> {
        let mut known: Vec<KnownServer> = self.members.list().iter().filter_map(known_server).collect();
        let settled = self.started.elapsed() >= GOSSIP_SETTLES;
        for server in self.raft.configuration().configuration.servers() {
            if known.iter().any(|k| k.id == server.id) {
                continue;
            }
            let place = self.members.place(server.id.as_str());
            let node_status = match (&place, settled) {
                (_, false) => NodeStatus::Unknown,
                // It was there before this server started, and has been silent since.
                (Some(_), true) => NodeStatus::Failed,
                (None, true) => continue,
            };
            let name = place.map_or_else(String::new, |place| place.name).into();
            let alive = KnownServer::alive(server.id.clone(), server.address.clone());
            known.push(KnownServer { name, node_status, ..alive });
        }
        Ok(known)
    }

    async fn witnesses(&self, silent: &[ServerId]) -> BTreeMap<ServerId, Witnesses> {
        witnesses(&self.peers, &self.members, silent, self.witness_within).await
    }

    async fn leader_reachability(&self) -> Option<Witnesses> {
        self.reachability.failure(&self.raft, &self.peers, &self.members)
    }

    async fn load_ledger(&self) -> Result<Option<StoredLedger>, ApplicationError> {
        // Leadership is told to autopilot only once everything before it is applied here.
        let Some(kept) = self.control.state().ledger else { return Ok(None) };
        if let Err(error) = Ledger::decode(&kept.ledger) {
            // Autopilot says so and pauses. The next one that is stored takes its place, so people get a copy.
            let copy = copy_unreadable(&self.data_dir, &kept);
            tracing::error!(%error, ?copy, "what the last leader knew cannot be read");
        }
        Ok(Some(stored(&kept, unix_ms())))
    }

    async fn store_ledger(&self, ledger: &Arc<Ledger>) -> Result<(), ApplicationError> {
        let sequence = self.ledgers.fetch_add(1, Ordering::Relaxed);
        Ok(keep_ledger(&self.control, ledger, Made { term: ledger.term().0, sequence }).await?)
    }

    async fn remove_failed_server(&self, server: &KnownServer) {
        // Shown as left from now on, so that nobody goes on counting it as failed.
        self.members.force_leave(server.id.as_str());
    }
}

fn known_server(member: &MemberView) -> Option<KnownServer> {
    let profile = &member.profile;
    let raft = profile.raft?;
    let mut meta = profile.meta.clone();
    if !profile.zone.is_empty() {
        meta.insert(META_ZONE.to_owned(), profile.zone.clone());
    }
    if profile.read_replica {
        meta.insert(META_READ_REPLICA.to_owned(), "true".to_owned());
    }
    Some(KnownServer {
        id: profile.id.as_str().into(),
        name: profile.name.as_str().into(),
        address: ServerAddress::from(raft.to_string()),
        version: profile.version.as_str().into(),
        node_status: match member.liveness {
            Liveness::Alive => NodeStatus::Alive,
            Liveness::Failed => NodeStatus::Failed,
            Liveness::Left => NodeStatus::Left,
        },
        meta: meta.into(),
        incarnation: Some(member.life),
    })
}

#[cfg(test)]
mod tests {
    use autopilot::testing::Situation;
    use autopilot::{Hand, Instruction, Memory, Round, StablePromoter};

    use super::*;

    fn ledger() -> Ledger {
        let inputs = Situation::new("n1").voter("n2").voter("n3").inputs;
        let state = Round::run(&inputs, &StablePromoter).state;
        let mut hand = Hand::default();
        let cordon = Instruction::Cordon { server: "n2".into(), why: "noisy disk".to_owned() };
        hand.follow(cordon, &autopilot::Actor::REQUESTER, inputs.now).expect("a good order");
        Ledger::export(&state, &Memory::default(), &hand, &Config::default(), inputs.now)
    }

    #[test]
    fn a_ledger_survives_the_replicated_state_with_its_age() {
        let ledger = ledger();
        let kept = KeptLedger { ledger: ledger.encode().into(), unix_ms: 1_000_000, made: Made::default() };
        let read = stored(&kept, 1_003_000);
        assert_eq!(Ledger::decode(&read.ledger), Ok(ledger));
        assert_eq!(read.age, Duration::from_secs(3));
        assert_eq!(read.age_min, Duration::from_secs(2), "this clock may be ahead");
        let little = stored(&kept, 999_500);
        assert_eq!((little.age, little.age_min), (Duration::ZERO, Duration::ZERO), "clocks differ a little");
        let wrong = stored(&kept, 900_000);
        assert!(wrong.age > Ledger::AGE_MAX, "one of two clocks is wrong");
        assert_eq!(wrong.age_min, Duration::ZERO, "and that ends no order");
    }

    #[test]
    fn a_dead_voter_goes_as_long_as_three_others_vote() {
        let verdict = |voters: &[&str], min_quorum| {
            let settings = AutopilotSettings { min_quorum, ..AutopilotSettings::default() };
            let cluster = voters.iter().fold(Situation::new("n1"), |cluster, id| cluster.voter(id));
            let config = config_for(&settings, voters.len() + 1);
            let step = cluster.failed("n2").config(|given| *given = config).round(&StablePromoter).plan.step;
            step.map(|planned| planned.step.to_string())
        };
        let goes = Some("remove failed voter n2".to_owned());
        assert_eq!(verdict(&["n2", "n3", "n4", "n5"], 0), goes);
        assert_eq!(verdict(&["n2", "n3", "n4"], 0), goes);
        assert_eq!(verdict(&["n2", "n3"], 0), None, "nothing would be gained");
        assert_eq!(verdict(&["n2", "n3"], 1), goes, "somebody wants it");
        assert_eq!(verdict(&["n2", "n3", "n4"], 4), None);
    }

    #[test]
    fn a_ledger_that_cannot_be_read_is_copied_before_another_takes_its_place() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let made = Made { term: 7, sequence: 3 };
        let kept = KeptLedger { ledger: "of another version".into(), unix_ms: 0, made };
        let copy = copy_unreadable(directory.path(), &kept).expect("written");
        assert_eq!(std::fs::read(copy).expect("there"), b"of another version");
        assert!(copy_unreadable(&directory.path().join("none"), &kept).is_err());
    }
}
