//! `operator autopilot`: the subcommand list, `state` and `health`.

use autopilot_operator::api::autopilot::{AutopilotState, Health, LockedOut, ServerState, Upgrade, Zone};
use autopilot_operator::api::capacity::Capacity;
use autopilot_operator::duration;
use clap::Subcommand;

use super::overrides::{AuditArgs, DrainArgs, MaintenanceArgs, StopArgs};
use super::{configuration, events, overrides, plan, replay, restart};
use crate::cli::args::CommonArgs;
use crate::cli::client::{Client, Method, Request};
use crate::cli::outcome::{CommandError, Format, Outcome};
use crate::cli::render::{Cell, Palette, Table, json, sanitize};

/// `operator autopilot`.
#[derive(Debug, Clone, Subcommand)]
pub(crate) enum AutopilotCommand {
    /// Show the autopilot configuration
    GetConfig(CommonArgs),
    /// Update the autopilot configuration; other settings are kept
    #[command(override_usage = "autopilot operator autopilot set-config CHANGE... [OPTIONS]")]
    SetConfig {
        #[command(flatten)]
        changes: Box<configuration::ConfigChanges>,
        /// Show the changed settings and the steps that would follow, and change nothing
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Show the state of every server and the reasons for autopilot's decisions
    State(CommonArgs),
    /// Show cluster health; exits with 2 if unhealthy
    Health(CommonArgs),
    /// Explain the health, voter status and removal of one server or all servers
    Explain {
        /// Server id or name; all servers if omitted
        server: Option<String>,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Show the planned steps and the failure tolerance before, during and after each (dry run)
    Plan(CommonArgs),
    /// Apply the steps of a plan that are due; exits with 2 if a step is no longer possible
    Apply {
        /// Output of plan --format json; - for standard input
        file: std::path::PathBuf,
        /// Name to record in the audit log
        #[arg(long, value_name = "NAME", default_value = "operator")]
        by: String,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Show autopilot events and operator actions since the current leader was elected
    Events(events::EventsArgs),
    /// List the active operator overrides
    Orders(CommonArgs),
    /// Exclude a server from promotion and leadership until uncordoned; it keeps its current role
    Cordon {
        /// Server id or name
        server: String,
        #[command(flatten)]
        audit: AuditArgs,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Cancel a cordon or drain, so that the server may vote and lead again
    Uncordon {
        /// Server id or name
        server: String,
        #[command(flatten)]
        audit: AuditArgs,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Transfer leadership away from a server, demote it when safe, and wait until it can be stopped
    Drain(DrainArgs),
    /// Pause automatic changes for a while; explicit requests are still served
    Pause {
        /// Duration of the pause, at most 365 days
        #[arg(long = "for", value_name = "DURATION", default_value = "30m", value_parser = duration::checked)]
        lasts: String,
        #[command(flatten)]
        audit: AuditArgs,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Resume automatic changes after a pause
    Resume {
        #[command(flatten)]
        audit: AuditArgs,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Schedule a maintenance window, in which autopilot leaves a server or the whole cluster alone
    Maintenance(MaintenanceArgs),
    /// Check whether a server can be stopped safely; exits with 0 if so and 1 if not
    SafeToStop(StopArgs),
    /// Run a command for each server in turn, as soon as stopping it is safe; the leader goes last
    RollingRestart(Box<restart::RestartArgs>),
    /// List removed servers, who removed them and why
    Tombstones(CommonArgs),
    /// Allow a removed server to rejoin without a restart
    Readmit {
        /// Server id or name
        server: String,
        #[command(flatten)]
        audit: AuditArgs,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Replay recorded rounds with another configuration; exits with 2 if any would have acted differently
    #[command(override_usage = "autopilot operator autopilot replay <FILE...|--since DURATION> [OPTIONS]")]
    Replay(Box<replay::ReplayArgs>),
}

pub(crate) fn run(command: &AutopilotCommand, palette: Palette) -> Result<Outcome, CommandError> {
    match command {
        AutopilotCommand::GetConfig(common) => configuration::get_config(&common.client()?, common.format()),
        AutopilotCommand::SetConfig { changes, dry_run: true, common } => {
            configuration::preview(&common.client()?, changes, common.format())
        }
        AutopilotCommand::SetConfig { changes, common, .. } => {
            configuration::set_config(&common.client()?, changes, common.format())
        }
        AutopilotCommand::RollingRestart(args) => restart::run(args),
        AutopilotCommand::State(common) => state(&common.client()?, common.format()),
        AutopilotCommand::Health(common) => health(&common.client()?, common.format(), palette),
        AutopilotCommand::Explain { server, common } => {
            plan::explain(&common.client()?, server.as_deref(), common.format())
        }
        AutopilotCommand::Plan(common) => plan::plan(&common.client()?, common.format()),
        AutopilotCommand::Apply { file, by, common } => {
            plan::apply(&common.client()?, file, by, common.format())
        }
        AutopilotCommand::Replay(args) => replay::run(args),
        AutopilotCommand::Events(args) => events::events(args),
        AutopilotCommand::Orders(common) => overrides::list(&common.client()?, common.format()),
        AutopilotCommand::Cordon { server, audit, common } => {
            overrides::cordon(&common.client()?, server, audit, common.format())
        }
        AutopilotCommand::Uncordon { server, audit, common } => {
            overrides::uncordon(&common.client()?, server, audit, common.format())
        }
        AutopilotCommand::Drain(args) => overrides::drain(args),
        AutopilotCommand::Pause { lasts: duration, audit, common } => {
            overrides::pause(&common.client()?, duration, audit, common.format())
        }
        AutopilotCommand::Resume { audit, common } => {
            overrides::resume(&common.client()?, audit, common.format())
        }
        AutopilotCommand::Maintenance(args) => overrides::maintenance(args),
        AutopilotCommand::SafeToStop(args) => overrides::safe_to_stop(args),
        AutopilotCommand::Tombstones(common) => {
            overrides::tombstones(&common.client()?, common.format(), palette)
        }
        AutopilotCommand::Readmit { server, audit, common } => {
            overrides::readmit(&common.client()?, server, audit, common.format())
        }
    }
}

fn state(client: &Client, format: Format) -> Result<Outcome, CommandError> {
    let request = Request::new(Method::Get, "/operator/autopilot/state");
    let body = client.fetch(&request)?;
    let state: AutopilotState = client.decode(&request, &body)?;
    Ok(match format {
        Format::Json => Outcome::text(json(&body)),
        Format::Pretty => Outcome::text(state_text(&state)),
    })
}

/// Lines of `name: value` with the values in one column, and lists below them.
struct TextBlock {
    text: String,
}

impl TextBlock {
    fn field(&mut self, indent: usize, width: usize, name: &str, value: &dyn ToString) {
        let name = format!("{name}:");
        let value = sanitize(&value.to_string());
        let line = format!("{:indent$}{name:width$}{value}", "");
        self.text.push_str(line.trim_end());
        self.text.push('\n');
    }

    fn heading(&mut self, indent: usize, name: &str) {
        self.text.push_str(&format!("{:indent$}{}\n", "", sanitize(name)));
    }

    fn list(&mut self, indent: usize, name: &str, items: &[String]) {
        self.heading(indent, name);
        for item in items {
            self.heading(indent + 3, item);
        }
    }
}

/// Columns before the values of the header block.
const HEADER_WIDTH: usize = 30;
/// Columns before a server's values.
const SERVER_WIDTH: usize = 18;

fn state_text(state: &AutopilotState) -> String {
    let mut block = TextBlock { text: String::new() };
    block.field(0, HEADER_WIDTH, "Healthy", &state.healthy);
    block.field(0, HEADER_WIDTH, "Failure Tolerance", &state.failure_tolerance);
    block.field(0, HEADER_WIDTH, "Optimistic Failure Tolerance", &state.optimistic_failure_tolerance);
    if let Some(domains) = &state.domain_tolerance {
        let range = match domains.worst == domains.best {
            true => domains.worst.to_string(),
            false => format!("{} to {}, depending on which fail", domains.worst, domains.best),
        };
        block.field(0, HEADER_WIDTH, "Failure Domains To Lose", &range);
    }
    block.field(0, HEADER_WIDTH, "Leader", &state.leader);
    block.list(0, "Voters:", &state.voters);
    if !state.read_replicas.is_empty() {
        block.list(0, "Read Replicas:", &state.read_replicas);
    }
    if let Some(domains) = &state.domain_tolerance {
        block.heading(0, "Failure Domains:");
        for (name, domain) in &domains.domains {
            let (healthy, voters) = (domain.healthy_voters, domain.voters);
            let lost = if domain.expendable { "may be lost" } else { "must not be lost" };
            let standbys = domain.standbys;
            let line = format!("{name}: {healthy} of {voters} voters healthy, {standbys} on standby; {lost}");
            block.heading(3, &line);
        }
    }
    if !state.redundancy_zones.is_empty() {
        block.heading(0, "Redundancy Zones:");
        for (name, zone) in &state.redundancy_zones {
            zone_text(&mut block, name, zone);
        }
    }
    if let Some(upgrade) = &state.upgrade {
        block.heading(0, "Upgrade:");
        upgrade_text(&mut block, upgrade);
    }
    if let Some(capacity) = &state.capacity {
        block.list(0, "Capacity:", &capacity.lines());
    }
    if !state.notes.is_empty() {
        let notes: Vec<String> = state.notes.iter().map(|note| note.sentence().to_owned()).collect();
        block.list(0, "Notes:", &notes);
    }
    block.heading(0, "Servers:");
    for (id, server) in &state.servers {
        server_text(&mut block, id, server);
    }
    block.text
}

fn zone_text(block: &mut TextBlock, name: &str, zone: &Zone) {
    block.heading(3, &format!("{name}:"));
    block.field(6, SERVER_WIDTH + 1, "Failure Tolerance", &zone.failure_tolerance);
    block.list(6, "Voters:", &zone.voters);
    block.list(6, "Servers:", &zone.servers);
}

fn upgrade_text(block: &mut TextBlock, upgrade: &Upgrade) {
    let mut field = |name: &str, value: &str| {
        if !value.is_empty() {
            block.field(3, HEADER_WIDTH - 3, name, &value);
        }
    };
    field("Status", &upgrade.status);
    field("Target Version", &upgrade.target_version);
    field("Needs", upgrade.needs.as_deref().unwrap_or_default());
    field("Next To Restart", upgrade.next.as_deref().unwrap_or_default());
    for (name, servers) in [
        ("Target Version Voters:", &upgrade.versions.target_version_voters),
        ("Target Version Non-Voters:", &upgrade.versions.target_version_non_voters),
        ("Target Version Read Replicas:", &upgrade.target_version_read_replicas),
        ("Other Version Voters:", &upgrade.versions.other_version_voters),
        ("Other Version Non-Voters:", &upgrade.versions.other_version_non_voters),
        ("Other Version Read Replicas:", &upgrade.other_version_read_replicas),
    ] {
        if !servers.is_empty() {
            block.list(3, name, servers);
        }
    }
}

fn server_text(block: &mut TextBlock, id: &str, server: &ServerState) {
    block.heading(3, id);
    let mut field = |name: &str, value: &dyn ToString| {
        block.field(6, SERVER_WIDTH, name, value);
    };
    field("Name", &server.name);
    field("Address", &server.address);
    field("Version", &server.version);
    field("Status", &server.status);
    field("Node Type", &server.node_type);
    field("Node Status", &server.node_status);
    field("Healthy", &server.healthy);
    for reason in &server.reasons {
        field("Unhealthy", &reason.sentence());
    }
    if let Some(joining) = &server.joining_for {
        field("Joining For", joining);
    }
    for suspicion in &server.doubts {
        field("Doubtful", &suspicion.sentence());
    }
    field("Last Contact", &server.last_contact);
    field("Last Term", &server.last_term);
    field("Last Index", &server.last_index);
    for (name, time) in [("Sync Time", &server.sync_time), ("Round Trip", &server.round_trip)] {
        time.iter().for_each(|time| field(name, time));
    }
    if server.outlier {
        field("Outlier", &true);
    }
    if let Some(stable) = &server.stable_for {
        field("Stable For", stable);
    }
    if let Some(blocked) = &server.blocked_by {
        field("Not Voting", &blocked.sentence());
    }
    if !server.redundancy_zone.is_empty() {
        field("Redundancy Zone", &server.redundancy_zone);
    }
    if !server.upgrade_version.is_empty() {
        field("Upgrade Version", &server.upgrade_version);
    }
    if server.read_replica {
        field("Read Replica", &server.read_replica);
    }
    block.heading(6, "Meta");
    for (name, value) in &server.meta {
        block.heading(9, &format!("{name:?}: {value:?}"));
    }
}

fn health(client: &Client, format: Format, palette: Palette) -> Result<Outcome, CommandError> {
    let request = Request::new(Method::Get, "/operator/autopilot/health");
    let response = client.send(&request)?;
    // The API returns 429 for an unhealthy cluster, with the same body.
    if !matches!(response.status, 200 | 429) {
        return Err(client.refused(&request, &response).into());
    }
    let health: Health = client.decode(&request, &response.body)?;
    let text = match format {
        Format::Json => json(&response.body),
        Format::Pretty => format!(
            "Healthy:            {}\nFailure Tolerance:  {}\n{}\n{}{}{}{}{}",
            health.healthy,
            health.failure_tolerance,
            health
                .oldest_release
                .as_ref()
                .map_or_else(String::new, |it| format!("Oldest Release:     {}\n", sanitize(it))),
            health_table(&health).text(palette),
            unhealthy_text(&health),
            capacity_text(&health),
            locked_out_text(&health),
            notes(&health)
        ),
    };
    Ok(Outcome::text(text).with_code(if health.healthy { 0 } else { 2 }))
}

fn unhealthy_text(health: &Health) -> String {
    let mut lines = String::new();
    for server in &health.servers {
        let name = if server.name.is_empty() { &server.id } else { &server.name };
        for reason in &server.reasons {
            lines += &sanitize(&format!("Unhealthy: {name}: {} [{}]", reason.sentence(), reason.code));
            lines.push('\n');
        }
    }
    if lines.is_empty() { lines } else { format!("\n{lines}") }
}

fn capacity_text(health: &Health) -> String {
    let lines: String =
        health.capacity.iter().flat_map(Capacity::lines).map(|line| sanitize(&line) + "\n").collect();
    if lines.is_empty() { lines } else { format!("\n{lines}") }
}

fn locked_out_text(health: &Health) -> String {
    let line =
        |server: &LockedOut| format!("Locked out: {} ({}): {}\n", server.name, server.id, server.reason);
    let lines: String = health.locked_out.iter().map(line).collect();
    if lines.is_empty() { lines } else { format!("\n{lines}") }
}

fn notes(health: &Health) -> String {
    let lines: String =
        health.notes.iter().map(|note| format!("Note: {}\n", sanitize(note.sentence()))).collect();
    if lines.is_empty() { lines } else { format!("\n{lines}") }
}

fn health_table(health: &Health) -> Table {
    let mut table = Table::new(&[
        "ID",
        "Name",
        "Address",
        "SerfStatus",
        "Version",
        "Leader",
        "Voter",
        "Healthy",
        "LastContact",
        "LastTerm",
        "LastIndex",
        "StableSince",
    ]);
    for server in &health.servers {
        table.row([
            (&server.id).into(),
            (&server.name).into(),
            (&server.address).into(),
            (&server.serf_status).into(),
            (&server.version).into(),
            server.leader.to_string().into(),
            server.voter.to_string().into(),
            Cell::boolean(server.healthy),
            server.last_contact.to_string().into(),
            server.last_term.to_string().into(),
            server.last_index.to_string().into(),
            (&server.stable_since).into(),
        ]);
    }
    table
}

#[cfg(test)]
#[path = "autopilot_tests.rs"]
mod tests;
