//! The parameters of a run, derived from its seed. Each group of parameters is drawn from its own random stream.

use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;

use crate::control_plane::{AutopilotSettings, BuiltinPolicies, Policy};
use crate::latency_profile::LatencyProfile;
use crate::mutant::Mutant;
use crate::random::{between, chance_per_mille, stream};

/// The parameters of one run.
#[derive(Clone, Debug)]
pub struct Options {
    /// The source of all randomness.
    pub seed: u64,
    /// The number of events before fault injection stops.
    pub events: u64,
    /// The number of servers in the initial configuration.
    pub voters: usize,
    /// The number of servers that may join later.
    pub spares: usize,
    /// Whether every voter is bootstrapped, or only the first.
    pub bootstrap_all: bool,
    /// Whether each initial voter generates its own cluster id, so that all must adopt that of the first leader.
    pub distinct_cluster_ids: bool,
    /// Every server's tunables.
    pub config: raft::Config,
    /// Servers whose pre-vote setting is the opposite of `config.pre_vote`.
    pub mixed_pre_vote: std::collections::BTreeSet<usize>,
    /// Whether each process draws its own `lease_reads`, and an election timeout of at most that in `config`.
    pub mixed_timeouts: bool,
    /// The message loss rate, per mille.
    pub loss: u32,
    /// The message duplication rate, per mille.
    pub duplicates: u32,
    /// The rate of messages that are delayed by up to a second, per mille.
    pub late: u32,
    /// The minimum and maximum delay of a message that is not late.
    pub delay: (Duration, Duration),
    /// How long a sender waits for a response.
    pub request_timeout: Duration,
    /// The minimum and maximum duration of a write.
    pub write_time: (Duration, Duration),
    /// The disk sync times and network round trips, which stay constant throughout the run.
    pub latency_profile: LatencyProfile,
    /// The rate of write completions that are reported late, twice, or only with a later one, per mille.
    pub unordered_completions: u32,
    /// The maximum time to apply a batch.
    pub apply_time: Duration,
    /// Entries between snapshots.
    pub snapshot_every: u64,
    /// Mean time between client requests; zero for no clients.
    pub client_interval: Duration,
    /// Mean time between faults; zero for none.
    pub fault_interval: Duration,
    /// Mean time between the operator's backups and restores; zero for none.
    pub restore_interval: Duration,
    /// Whether clients change the membership and transfer leadership.
    pub membership_changes: bool,
    /// The maximum clock drift, in parts per million.
    pub drift: i64,
    /// Whether to check that the cluster stays stable after it has converged.
    pub check_stability: bool,
    /// Whether to run the production storage code on a simulated file system, instead of an in-memory disk model.
    pub real_storage: bool,
    /// Whether servers repair damage and divergence themselves. Otherwise the operator replaces a damaged server.
    pub self_repair: bool,
    /// How servers compact their logs.
    pub compaction: Compaction,
    /// The limit on each server's cache of entries; `None` keeps the whole log in memory.
    pub log_cache_bytes: Option<usize>,
    /// The size of the log's segments.
    pub segment_bytes: u64,
    /// A second cluster with the same server ids on the same network.
    pub other_cluster: Option<Box<Self>>,
    /// The index of this cluster: 0 for the first or only one, 1 for the second.
    pub cluster: u64,
    /// Whether the cluster was bootstrapped by an older version, without a cluster id.
    pub legacy_bootstrap: bool,
    /// The autopilot setup; `None` for a run without autopilot.
    pub autopilot: Option<AutopilotSettings>,
    /// For how long an operator runs [routine procedures](crate::routines) such as upgrades, in place of random faults.
    pub routines: Option<Duration>,
    /// The injected faults to skip, numbered in the order in which they occur. If set, each fault uses its own random
    /// stream.
    pub skip: Option<std::collections::BTreeSet<u64>>,
    /// If set, the failures of all other checkers are ignored.
    pub only_checker: Option<&'static str>,
    /// The planted defect that the checkers should detect.
    pub mutant: Option<Mutant>,
    /// Whether to print every event.
    pub trace: bool,
    /// Whether the run's hash covers every effect and every byte on disk, which is slow.
    pub full_hash: bool,
}

/// How servers compact their logs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Compaction {
    /// Only up to a snapshot.
    Snapshots,
    /// Servers also evict applied entries from memory, and a restart does not load all entries from disk.
    Eviction,
    /// Like `Eviction`, but unless a follower needs a snapshot, a server records a checkpoint instead.
    Checkpoints,
}

impl Options {
    /// The options of the random run with this seed.
    #[must_use]
    pub fn from_seed(seed: u64, events: u64) -> Self {
        let mut options = Self::with_equal_timeouts(seed, events);
        let config = &mut options.config;
        if config.lease_reads && chance_per_mille(&mut stream(seed, "mixed timeouts"), 300) {
            options.mixed_timeouts = true;
            config.election_timeout *= 3;
            config.disk_stall_limit = config.disk_stall_limit.max(config.election_timeout);
        }
        options
    }

    /// The Raft settings of one process of a server.
    #[must_use]
    pub fn config_of(&self, node: usize, generation: u64) -> raft::Config {
        let mut config = self.config.clone();
        config.pre_vote ^= self.mixed_pre_vote.contains(&node);
        if self.mixed_timeouts {
            let random = &mut stream(self.seed, &format!("timeouts {node} {generation}"));
            config.election_timeout /= [1, 1, 2, 3, 3][random.random_range(0..5)];
            config.lease_reads &= !chance_per_mille(random, 200);
        }
        config
    }

    fn with_equal_timeouts(seed: u64, events: u64) -> Self {
        let r = &mut stream(seed, "clusters");
        let base = Self::single_cluster(seed, events);
        match r.random_range(0..100) {
            0..=11 => Self {
                other_cluster: Some(Box::new(Self::other_cluster(seed, events, chance_per_mille(r, 400)))),
                ..base
            },
            12..=21 => Self { legacy_bootstrap: true, ..base },
            22..=41 => Self { self_repair: true, ..base },
            42..=56 => Self { compaction: Compaction::Eviction, ..base },
            57..=71 => Self { compaction: Compaction::Checkpoints, ..base },
            _ => base,
        }
    }

    /// The second cluster. With `single_server`, it is a test server that was bootstrapped on its own.
    fn other_cluster(seed: u64, events: u64, single_server: bool) -> Self {
        let other = Self::single_cluster(seed.wrapping_add(1 << 40), events);
        if single_server { Self { voters: 1, spares: 0, membership_changes: false, ..other } } else { other }
    }

    /// A cluster that is alone on its network.
    fn single_cluster(seed: u64, events: u64) -> Self {
        let mut random = stream(seed, "options");
        let r = &mut random;
        let ms = Duration::from_millis;
        let mut config = Self::fault_free(1, 0).config;
        config.pre_vote = !chance_per_mille(r, 250);
        config.heartbeat_interval = [ms(50), ms(50), ms(130)][stream(seed, "heartbeats").random_range(0..3)];
        config.append_entries_max = [1, 2, 8, 64][r.random_range(0..4)];
        config.append_bytes_max = [100, 1_000, 1 << 20][r.random_range(0..3)];
        config.inflight_max = [1, 2, 4, 16][r.random_range(0..4)];
        config.trailing_logs = [0, 1, 5, 50][r.random_range(0..4)];
        config.uncommitted_bytes_max = [2_000, 20_000, 1 << 20][r.random_range(0..3)];
        config.lease_reads = chance_per_mille(&mut stream(seed, "leases"), 500);
        config.disk_stall_limit = [ms(500), ms(5000)][stream(seed, "disk stalls").random_range(0..2)];
        let slow = chance_per_mille(r, 300);
        Self {
            seed,
            events,
            voters: [1, 2, 3, 3, 3, 4, 5, 5][r.random_range(0..8)],
            spares: r.random_range(0..=3),
            bootstrap_all: chance_per_mille(r, 500),
            distinct_cluster_ids: true,
            config,
            mixed_timeouts: false,
            mixed_pre_vote: {
                let r = &mut stream(seed, "mixed pre-vote");
                let mixed = chance_per_mille(r, 200);
                (0..8).filter(|_| mixed && chance_per_mille(r, 400)).collect()
            },
            loss: [0, 5, 30, 100][r.random_range(0..4)],
            duplicates: [0, 10, 100][r.random_range(0..3)],
            late: [0, 5, 30][r.random_range(0..3)],
            delay: (Duration::from_micros(100), between(r, ms(1), if slow { ms(60) } else { ms(10) })),
            request_timeout: between(r, ms(100), ms(1000)),
            write_time: (Duration::from_micros(20), between(r, ms(1), if slow { ms(80) } else { ms(8) })),
            latency_profile: LatencyProfile::default(),
            unordered_completions: [0, 100, 600][stream(seed, "loose reports").random_range(0..3)],
            apply_time: between(r, ms(0), ms(10)),
            snapshot_every: [5, 20, 60, 200][r.random_range(0..4)],
            client_interval: between(r, ms(1), ms(30)),
            fault_interval: between(r, ms(50), ms(1500)),
            restore_interval: {
                let r = &mut stream(seed, "restores");
                if chance_per_mille(r, 250) { between(r, ms(200), ms(4000)) } else { Duration::ZERO }
            },
            membership_changes: chance_per_mille(r, 700),
            drift: [0, 0, 2_000, 20_000][r.random_range(0..4)],
            check_stability: chance_per_mille(&mut stream(seed, "aftermath"), 200),
            real_storage: true,
            self_repair: false,
            compaction: Compaction::Snapshots,
            log_cache_bytes: [None, None, Some(0), Some(300), Some(3000)]
                [stream(seed, "cache").random_range(0..5)],
            segment_bytes: [200, 2_000, 20_000, 1 << 20][r.random_range(0..4)],
            other_cluster: None,
            cluster: 0,
            legacy_bootstrap: false,
            autopilot: None,
            routines: None,
            skip: None,
            only_checker: None,
            mutant: None,
            trace: false,
            full_hash: false,
        }
        .with_limits()
    }

    /// Draws tight limits, and raises the clock drift to the maximum that leases tolerate.
    fn with_limits(mut self) -> Self {
        let r = &mut stream(self.seed, "limits");
        let config = &mut self.config;
        config.inflight_bytes_max = [1, 500, 16 << 20][r.random_range(0..3)];
        config.clock_drift_permille = [20, 50, 200][r.random_range(0..3)];
        if config.lease_reads && self.drift == 20_000 {
            self.drift = i64::from(config.clock_drift_permille) * 1000;
        }
        // Little more than the entries that stay in memory between snapshots.
        let tight_limit =
            (usize::try_from(self.snapshot_every + config.trailing_logs).unwrap_or(0) + 5) * 1200;
        config.log_bytes_max = [tight_limit, 512 << 20][r.random_range(0..2)];
        self
    }

    /// The options for this seed with autopilot. Client requests and faults are rarer, so that a run covers more time.
    /// Only autopilot and operators change the membership.
    #[must_use]
    pub fn with_autopilot(seed: u64, events: u64) -> Self {
        let base = Self::with_equal_timeouts(seed, events);
        let mut random = stream(seed, "flown");
        let r = &mut random;
        let ms = Duration::from_millis;
        Self {
            voters: [1, 2, 3, 3, 3, 4, 5, 5][r.random_range(0..8)],
            spares: r.random_range(0..=2),
            events: events * 3,
            client_interval: between(r, ms(20), ms(150)),
            fault_interval: between(r, ms(800), ms(8000)),
            membership_changes: false,
            restore_interval: Duration::ZERO,
            // Corrupt files would need an operator to replace the server, which these runs do not test.
            real_storage: false,
            autopilot: Some(AutopilotSettings::from_seed(seed, base.config.heartbeat_interval, base.delay.1)),
            other_cluster: None,
            legacy_bootstrap: false,
            self_repair: false,
            compaction: Compaction::Snapshots,
            ..base
        }
        .with_spare_servers()
    }

    /// Like [`Options::with_autopilot`], with the built-in policies in every seed.
    #[must_use]
    pub fn with_policies(seed: u64, events: u64) -> Self {
        let mut options = Self::with_autopilot(seed, events);
        if let Some(settings) = &mut options.autopilot {
            settings.policy = Policy::Builtin(Arc::new(BuiltinPolicies::from_seed(seed)));
        }
        options.with_spare_servers()
    }

    /// The options for a run of operator routines under autopilot's default limits and intervals. It lasts ten
    /// simulated minutes, or two hours for one seed in 32.
    #[must_use]
    pub fn with_routines(seed: u64) -> Self {
        let r = &mut stream(seed, "operated");
        let settings = AutopilotSettings::with_defaults(seed);
        // At least three servers must be able to vote, so add a spare if server 1 is a read replica.
        let spares = r.random_range(usize::from(settings.policy.is_read_replica(1))..=3);
        let ms = Duration::from_millis;
        Self {
            seed,
            config: raft::Config { trailing_logs: 50, ..raft::Config::default() },
            delay: (Duration::from_micros(100), between(r, ms(1), ms(10))),
            write_time: (Duration::from_micros(100), between(r, ms(1), ms(8))),
            request_timeout: ms(4000),
            latency_profile: LatencyProfile::from_seed(seed),
            snapshot_every: 100,
            real_storage: false,
            autopilot: Some(settings),
            routines: Some(Duration::from_secs(if seed.is_multiple_of(32) { 7200 } else { 600 })),
            ..Self::fault_free(3, spares)
        }
    }

    /// Adds spare servers for the built-in policies to select from. Upgrades double the cluster, so they get fewer.
    fn with_spare_servers(mut self) -> Self {
        let Some(builtin) = self.autopilot.as_ref().and_then(|settings| settings.policy.builtin()) else {
            return self;
        };
        let spares_max = if builtin.upgrades().is_some() { 6 - self.voters.min(5) } else { 5 };
        self.spares = stream(self.seed, "standbys").random_range(0..=spares_max);
        self
    }

    /// The options used to search for a seed that detects a planted defect. Defects of the Raft core or autopilot do
    /// not involve files, so they use the faster disk model.
    #[must_use]
    pub fn for_mutant(mutant: Mutant, seed: u64, events: u64) -> Self {
        match mutant {
            Mutant::Autopilot(_) => Self::with_autopilot(seed, events),
            Mutant::Policy(_) => Self::with_policies(seed, events),
            Mutant::Core(_) => {
                Self { real_storage: false, self_repair: false, ..Self::from_seed(seed, events) }
            }
            _ => Self::from_seed(seed, events),
        }
    }

    /// A cluster for scripted scenarios, without faults or clients. Every message takes 1 ms and every write 100 µs.
    ///
    /// The defect from [`Mutant::from_env`] is planted, if any. If `SILENT` is set, all checkers are disabled and only
    /// the scenario's own assertions can fail.
    #[must_use]
    pub fn fault_free(voters: usize, spares: usize) -> Self {
        let ms = Duration::from_millis(1);
        let write = Duration::from_micros(100);
        let mutant = Mutant::from_env();
        Self {
            seed: 1,
            events: u64::MAX,
            voters,
            spares,
            bootstrap_all: true,
            distinct_cluster_ids: false,
            config: raft::Config::default(),
            mixed_timeouts: false,
            mixed_pre_vote: std::collections::BTreeSet::new(),
            loss: 0,
            duplicates: 0,
            late: 0,
            delay: (ms, ms),
            request_timeout: Duration::from_millis(200),
            write_time: (write, write),
            latency_profile: LatencyProfile::default(),
            unordered_completions: 0,
            apply_time: Duration::ZERO,
            snapshot_every: u64::MAX,
            client_interval: Duration::ZERO,
            fault_interval: Duration::ZERO,
            membership_changes: false,
            restore_interval: Duration::ZERO,
            drift: 0,
            check_stability: false,
            real_storage: !mutant.is_some_and(Mutant::alters_disk),
            self_repair: false,
            compaction: Compaction::Snapshots,
            log_cache_bytes: None,
            segment_bytes: 4096,
            other_cluster: None,
            cluster: 0,
            legacy_bootstrap: false,
            autopilot: None,
            routines: None,
            skip: None,
            only_checker: std::env::var_os("SILENT").map(|_| "nothing"),
            mutant,
            trace: false,
            full_hash: false,
        }
    }
}
