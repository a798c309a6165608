//! `operator autopilot replay`: reruns recorded rounds to check whether another configuration would have acted
//! differently.

use std::fmt::Write;
use std::io::{self, BufRead, BufReader, Cursor, ErrorKind, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;

use autopilot::core::{Record, Replay, ReplayedRound};

use autopilot::{Config, Time};
use autopilot_node::config::PromoterKind;
use autopilot_operator::api::Member;
use autopilot_operator::api::autopilot::RoundsPart;
use autopilot_operator::duration;
use autopilot_operator::internals::{date_of_unix_ms, unix_ms};
use autopilot_operator::settings::{AutopilotSettings, ByRules, Policy, Rules};
use clap::Args;
use flate2::read::MultiGzDecoder;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::configuration::{json_object, merge_json};
use crate::cli::args::CommonArgs;
use crate::cli::client::{Client, Method, Request, RequestError};
use crate::cli::outcome::{CommandError, Format, Outcome, source_name};
use crate::cli::render::{json, sanitize};

/// The limit for one recorded round, which takes a few kilobytes for each server.
const LINE_BYTES_MAX: u64 = 64 << 20;

/// The rounds to replay and the settings to override. Omitted settings keep their recorded values.
#[derive(Debug, Clone, Args)]
pub(crate) struct ReplayArgs {
    /// Round files, or the autopilot-rounds directory in a server's data directory; - for standard input
    #[arg(required_unless_present = "since", conflicts_with = "since")]
    files: Vec<PathBuf>,
    /// Fetch the rounds of this recent period from the servers instead, such as 12h
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    since: Option<Duration>,
    /// Remove dead servers
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    cleanup_dead_servers: Option<bool>,
    /// Maximum time without leader contact before a server is unhealthy
    #[arg(long, value_name = "DURATION", value_parser = duration::checked)]
    last_contact_threshold: Option<String>,
    /// Maximum number of log entries by which a healthy server may trail the leader
    #[arg(long, value_name = "COUNT")]
    max_trailing_logs: Option<u64>,
    /// Minimum number of voters to keep
    #[arg(long, value_name = "COUNT")]
    min_quorum: Option<u32>,
    /// How long a new server must be healthy before it is promoted
    #[arg(long, value_name = "DURATION", value_parser = duration::checked)]
    server_stabilization_time: Option<String>,
    /// Any settings, including groups, as a JSON object or @FILE: '{"RedundancyZoneTag": "zone", "Removal": {"Budget":
    /// 2}}'
    #[arg(long, value_name = "OBJECT", value_parser = json_object)]
    json: Option<Map<String, Value>>,
    /// Use only this policy instead of the recorded ones
    #[arg(long, value_enum)]
    promoter: Option<PromoterKind>,
    #[command(flatten)]
    common: CommonArgs,
}

impl ReplayArgs {
    /// Splits the overrides into those for [`Config`] and those for [`Rules`].
    fn changes(&self) -> (Map<String, Value>, Map<String, Value>) {
        let policy_keys = serde_json::to_value(Rules::default()).expect("rules serialize to JSON");
        let values = self.json.clone().unwrap_or_default().into_iter();
        let (rules, config): (Map<_, _>, Map<_, _>) =
            values.partition(|(name, _)| policy_keys.get(name).is_some());
        let mut changes = snake_case(config);
        let values = [
            ("cleanup_dead_servers", self.cleanup_dead_servers.map(Value::from)),
            ("last_contact_threshold", self.last_contact_threshold.clone().map(Value::from)),
            ("max_trailing_logs", self.max_trailing_logs.map(Value::from)),
            ("min_quorum", self.min_quorum.map(Value::from)),
            ("server_stabilization_time", self.server_stabilization_time.clone().map(Value::from)),
        ];
        changes.extend(values.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))));
        (changes, rules)
    }
}

/// The configuration and policy for the replay. Both rarely change between rounds, so the last of each is cached.
struct ReplaySettings {
    /// The requested changes, under the field names of [`Config`] and of [`Rules`].
    changes: (Map<String, Value>, Map<String, Value>),
    promoter: Option<PromoterKind>,
    /// The last recorded configuration, and the same with the changes applied.
    config: Option<(Config, Config)>,
    /// The last recorded policy settings, and the promoter that results from changing them.
    policy: Option<(Rules, ByRules)>,
}

impl ReplaySettings {
    fn new(args: &ReplayArgs) -> Self {
        Self { changes: args.changes(), promoter: args.promoter, config: None, policy: None }
    }

    /// Applies the overrides to a recorded configuration.
    fn config(&mut self, recorded: &Config) -> Result<Config, CommandError> {
        if let Some((_, config)) = self.config.as_ref().filter(|(from, _)| from == recorded) {
            return Ok(config.clone());
        }
        let config: Config = with_changes(recorded, &self.changes.0)?;
        config.validate().map_err(invalid)?;
        self.config = Some((recorded.clone(), config.clone()));
        Ok(config)
    }

    fn policy(&mut self, recorded: Rules) -> Result<&ByRules, CommandError> {
        let cached = self.policy.take().filter(|(from, _)| *from == recorded);
        let policy = match cached {
            Some(cached) => cached,
            None => {
                let only_promoter = self
                    .promoter
                    .map(|promoter| Rules::new(AutopilotSettings::default(), Policy::default(), promoter));
                let rules: Rules =
                    with_changes(only_promoter.as_ref().unwrap_or(&recorded), &self.changes.1)?;
                (recorded, rules.promoter())
            }
        };
        Ok(&self.policy.insert(policy).1)
    }
}

fn with_changes<T: Serialize + DeserializeOwned>(
    settings: &T,
    changes: &Map<String, Value>,
) -> Result<T, CommandError> {
    let Ok(Value::Object(mut values)) = serde_json::to_value(settings) else {
        unreachable!("settings are an object in JSON")
    };
    merge_json(&mut values, changes.clone());
    serde_path_to_error::deserialize(Value::Object(values)).map_err(invalid)
}

fn invalid(error: impl std::error::Error + Send + Sync + 'static) -> CommandError {
    input_error("the configuration changes", io::Error::new(ErrorKind::InvalidData, error))
}

fn input_error(what: impl Into<String>, error: io::Error) -> CommandError {
    CommandError::Input { what: what.into(), error }
}

/// Converts HTTP API names such as `MinQuorum` to library names such as `min_quorum`.
fn snake_case(keys: Map<String, Value>) -> Map<String, Value> {
    let name = |name: &str| {
        let mut snake = String::new();
        for (at, c) in name.char_indices() {
            if c.is_ascii_uppercase() && at > 0 {
                snake.push('_');
            }
            snake.push(c.to_ascii_lowercase());
        }
        snake
    };
    let value = |value| match value {
        Value::Object(group) => Value::Object(snake_case(group)),
        value => value,
    };
    keys.into_iter().map(|(key, inner)| (name(&key), value(inner))).collect()
}

/// A stream of recorded rounds, one per line, plain or gzipped.
struct RecordStream {
    name: String,
    bytes: Box<dyn Read>,
}

impl RecordStream {
    fn open(file: &Path) -> Result<Self, CommandError> {
        let bytes = raft_files::open(file).map_err(|error| CommandError::input(file, error))?;
        Ok(Self { name: source_name(file), bytes })
    }

    /// Opens the files, and those in directories in name order: servers name their files by start time.
    fn open_all(files: &[PathBuf]) -> Result<Vec<Self>, CommandError> {
        let mut all = Vec::new();
        for file in files {
            if !file.is_dir() {
                all.push(file.clone());
                continue;
            }
            let failed = |error| input_error(file.display().to_string(), error);
            let entries = std::fs::read_dir(file).map_err(failed)?.collect::<Result<Vec<_>, _>>();
            let mut inside: Vec<PathBuf> =
                entries.map_err(failed)?.iter().map(std::fs::DirEntry::path).collect();
            inside.sort();
            all.extend(inside);
        }
        all.iter().map(|file| Self::open(file)).collect()
    }

    /// Yields each line with its position. A truncated file, still open or left by a crash, ends at its last complete
    /// line.
    fn lines(self) -> impl Iterator<Item = Result<(String, String), CommandError>> {
        let Self { name, bytes } = self;
        let lines = text_lines(bytes).unwrap_or_else(|error| Box::new(std::iter::once(Err(error)))).zip(1..);
        let lines = lines.take_while(|(line, _)| {
            !line.as_ref().is_err_and(|error| error.kind() == ErrorKind::UnexpectedEof)
        });
        lines.map(move |(line, number)| {
            let location = format!("line {number} of {name}");
            match line {
                Ok(line) => Ok((location, line)),
                Err(error) => Err(input_error(location, error)),
            }
        })
    }
}

/// Splits plain or gzipped text into lines of a limited length.
fn text_lines(mut bytes: Box<dyn Read>) -> io::Result<Box<dyn Iterator<Item = io::Result<String>>>> {
    let mut head = Vec::new();
    bytes.by_ref().take(2).read_to_end(&mut head)?;
    bytes = Box::new(Cursor::new(head.clone()).chain(bytes));
    if head == [0x1f, 0x8b] {
        // Files that were joined with `cat` are several gzip members.
        bytes = Box::new(MultiGzDecoder::new(bytes));
    }
    let mut reader = BufReader::new(bytes);
    Ok(Box::new(std::iter::from_fn(move || {
        let mut line = Vec::new();
        Some(match reader.by_ref().take(LINE_BYTES_MAX + 1).read_until(b'\n', &mut line) {
            Ok(0) => return None,
            Ok(length) if length as u64 > LINE_BYTES_MAX => {
                Err(io::Error::other(format!("it is larger than {} MiB", LINE_BYTES_MAX >> 20)))
            }
            result => result.and_then(|_| raft_files::decode(&line)),
        })
    })))
}

/// Metadata recorded with a round.
#[derive(Deserialize)]
struct RoundMetadata {
    /// The wall-clock time. Absent in records from other programs.
    #[serde(default)]
    unix_ms: Option<u64>,
    /// The defaults, if absent.
    #[serde(default)]
    rules: Rules,
}

/// Fetches the rounds since the given time from all servers, with a warning for each server that fails.
fn fetch_rounds(
    client: &Client,
    since_unix_ms: u64,
) -> Result<(Vec<RecordStream>, Vec<String>), CommandError> {
    let members: Vec<Member> = client.json(&Request::new(Method::Get, "/agent/members"))?;
    let mut found: Vec<(u64, RecordStream)> = Vec::new();
    let mut warnings = Vec::new();
    for member in &members {
        let Some(address) = member.tags.get("http_addr") else { continue };
        match fetch_server_rounds(client, member, address, since_unix_ms) {
            Ok(sources) => found.extend(sources),
            Err(error) => warnings.push(format!("skipped the rounds of {}: {error}", sanitize(&member.name))),
        }
    }
    found.sort_by_key(|(started, _)| *started);
    Ok((found.into_iter().map(|(_, source)| source).collect(), warnings))
}

/// Downloads one server's recent round files, each with its creation time.
fn fetch_server_rounds(
    client: &Client,
    member: &Member,
    address: &str,
    since_unix_ms: u64,
) -> Result<Vec<(u64, RecordStream)>, RequestError> {
    let client = client.with_address(address)?;
    let files: Vec<RoundsPart> = client.json(&Request::new(Method::Get, "/agent/autopilot/rounds"))?;
    let recent = files.iter().filter(|file| file.written_unix_ms >= since_unix_ms);
    recent
        .map(|file| {
            let path = format!("/agent/autopilot/rounds/{}", file.begun_unix_ms);
            let bytes = client.fetch(&Request::new(Method::Get, path))?;
            let name = format!("rounds file {} of {}", file.begun_unix_ms, sanitize(&member.name));
            Ok((file.begun_unix_ms, RecordStream { name, bytes: Box::new(Cursor::new(bytes)) }))
        })
        .collect()
}

/// Replays recorded rounds. Exits with 2 if any would have acted differently, and with 1 if there are no rounds.
pub(super) fn run(args: &ReplayArgs) -> Result<Outcome, CommandError> {
    let period_ms = args.since.unwrap_or(Duration::MAX).as_millis();
    let since = unix_ms().saturating_sub(u64::try_from(period_ms).unwrap_or(u64::MAX));
    let (sources, mut warnings) = match args.since {
        Some(_) => fetch_rounds(&args.common.client()?, since)?,
        None => (RecordStream::open_all(&args.files)?, Vec::new()),
    };
    let (rounds, dates) = replay_rounds(sources, since, args, &mut warnings)?;
    let differing = || rounds.iter().zip(&dates).filter(|(round, _)| round.differs());
    let count = differing().count();
    let mut outcome = if args.common.format() == Format::Json {
        let differing: Vec<&ReplayedRound> = differing().map(|(round, _)| round).collect();
        let body = serde_json::to_vec(&differing).expect("rounds serialize to JSON");
        Outcome::text(json(&body))
    } else {
        let start = rounds.first().map_or(Time::ZERO, |first| first.at);
        let mut text: String = differing().map(|(round, date)| difference(round, *date, start)).collect();
        let _ = writeln!(text, "{} rounds, {count} would have acted differently", rounds.len());
        Outcome::text(super::plan::lines(&text))
    };
    if rounds.is_empty() {
        warnings.push("no rounds to replay; increase --since, or pass the servers' round files".to_owned());
    }
    outcome.stderr = Some(warnings.join("\n")).filter(|stderr| !stderr.is_empty());
    Ok(outcome.with_code(match (rounds.len(), count) {
        (0, _) => 1,
        (_, 0) => 0,
        _ => 2,
    }))
}

const CUSTOM_PROMOTER_WARNING: &str =
    "the application's own promoter decided these rounds, but the replay uses the built-in policies";

/// Replays line by line to limit memory use. Also returns each round's timestamp, if known.
fn replay_rounds(
    sources: Vec<RecordStream>,
    since_unix_ms: u64,
    args: &ReplayArgs,
    warnings: &mut Vec<String>,
) -> Result<(Vec<ReplayedRound>, Vec<Option<u64>>), CommandError> {
    let mut settings = ReplaySettings::new(args);
    let mut replay = Replay::default();
    let (mut rounds, mut dates) = (Vec::new(), Vec::new());
    for line in sources.into_iter().flat_map(RecordStream::lines) {
        let (location, line) = line?;
        if line.trim().is_empty() {
            continue;
        }
        let invalid = |error: serde_json::Error| input_error(location.clone(), error.into());
        let RoundMetadata { unix_ms, rules } = serde_json::from_str(&line).map_err(invalid)?;
        if unix_ms.is_some_and(|at| at < since_unix_ms) {
            continue;
        }
        if !rules.policy.promoter.is_empty() && !warnings.iter().any(|it| it == CUSTOM_PROMOTER_WARNING) {
            warnings.push(CUSTOM_PROMOTER_WARNING.to_owned());
        }
        let record: Record = serde_json::from_str(&line).map_err(invalid)?;
        let config = record.inputs.config.as_ref().map(|config| settings.config(config)).transpose()?;
        let config = |_: &Config| config.expect("only called for a round with a recorded configuration");
        rounds.push(replay.decide(&record, config, settings.policy(rules)?));
        dates.push(unix_ms);
    }
    Ok((rounds, dates))
}

/// Describes how the replayed step differs from the recorded one. A round without a timestamp is shown with its offset
/// from the first round.
fn difference(round: &ReplayedRound, unix_ms: Option<u64>, start: Time) -> String {
    let step = |planned: &Option<autopilot::plan::PlannedStep>| {
        planned.as_ref().map_or_else(|| String::from("nothing"), |planned| planned.step.to_string())
    };
    let at = unix_ms.and_then(date_of_unix_ms);
    let at = at.unwrap_or_else(|| duration::short(round.at.since(start)));
    let mut text = format!("{at}: recorded: {}; replayed: {}\n", step(&round.then), step(&round.replayed));
    for decision in &round.decisions {
        let _ = writeln!(text, "   {decision}");
    }
    if let (Some(blocked), Some(recorded)) = (&round.blocked_by, &round.then) {
        let _ = writeln!(text, "   {} does not vote: {blocked} [{}]", recorded.step.id(), blocked.code());
    }
    text
}

#[cfg(test)]
#[path = "replay_tests.rs"]
mod tests;
