//! `operator raft`: lists and changes the Raft peers.

use std::collections::BTreeMap;

use autopilot_node::internals::address::{Address, RAFT_PORT};
use autopilot_operator::api::autopilot::Health;
use autopilot_operator::api::{Member, RaftConfiguration, RaftServer};
use clap::{Args, Subcommand};

use super::detach::{self, DetachArgs};
use super::recover::{self, RecoverArgs};
use super::sides::{self, KeepArgs, SideArgs};
use super::verify;
use crate::cli::args::CommonArgs;
use crate::cli::client::{Client, Method, Request};
use crate::cli::members::single_server_note;
use crate::cli::outcome::{CommandError, Format, Outcome};
use crate::cli::render::{Cell, Palette, Style, Table, json};

/// `operator raft`.
#[derive(Debug, Clone, Subcommand)]
pub(crate) enum RaftCommand {
    /// List the Raft peers and their replication progress
    ListPeers(CommonArgs),
    /// Remove a Raft peer, for example one that has failed permanently
    RemovePeer {
        #[command(flatten)]
        peer: PeerArgs,
        /// Remove the peer even if the remaining voters are not a working quorum
        #[arg(long)]
        force: bool,
        /// Name to record in the audit log
        #[arg(long, value_name = "NAME", default_value = "operator")]
        by: String,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Transfer leadership to another voter
    TransferLeader {
        /// Target server name or id; by default the leader picks a healthy voter that no operator override excludes
        #[arg(long)]
        id: Option<String>,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Compare the states of all servers now; exit with 2 unless they all agree
    Verify {
        /// If no majority agrees or the builds differ, keep the state of this server (name or id) and rebuild those that differ
        #[arg(long, value_name = "SERVER")]
        keep: Option<String>,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Make a copy of a data directory a separate cluster, for staging or a drill; works offline
    Detach(DetachArgs),
    /// Recover from a permanent loss of quorum, using the most complete log of the survivors
    Recover(RecoverArgs),
    /// Continue with the data of this fenced or conflicting server, and fence the other side
    Keep(KeepArgs),
    /// Set the data of this fenced or conflicting server aside, and join the other side
    Rejoin(SideArgs),
    /// Let this server apply an entry whose result only a lost server or version knows
    AcceptLoss {
        /// Log index that the finding cannot-apply names
        #[arg(long)]
        index: u64,
        /// Name to record in the server's log
        #[arg(long, value_name = "NAME", default_value = "operator")]
        by: String,
        #[command(flatten)]
        common: CommonArgs,
    },
}

/// Selects one peer.
#[derive(Debug, Clone, Args)]
#[group(required = true, multiple = false)]
pub(crate) struct PeerArgs {
    /// Server name or id, as shown by list-peers
    #[arg(long)]
    id: Option<String>,
    /// Raft address, as shown by list-peers; the port defaults to 8300
    #[arg(long)]
    address: Option<String>,
}

pub(crate) fn run(command: &RaftCommand, palette: Palette) -> Result<Outcome, CommandError> {
    match command {
        RaftCommand::ListPeers(common) => list(&common.client()?, common.format(), palette),
        RaftCommand::RemovePeer { peer, force, by, common } => {
            remove(&common.client()?, peer, *force, by, common.format())
        }
        RaftCommand::Detach(args) => detach::run(args),
        RaftCommand::Verify { keep, common } => verify::run(common, keep.as_deref(), palette),
        RaftCommand::Recover(args) => recover::run(args, palette),
        RaftCommand::Keep(args) => sides::keep(args),
        RaftCommand::Rejoin(args) => sides::rejoin(args),
        RaftCommand::AcceptLoss { index, by, common } => {
            accept_loss(&common.client()?, *index, by, common.format())
        }
        RaftCommand::TransferLeader { id, common } => {
            transfer(&common.client()?, id.as_deref(), common.format())
        }
    }
}

fn list(client: &Client, format: Format, palette: Palette) -> Result<Outcome, CommandError> {
    let request = Request::new(Method::Get, "/operator/raft/configuration");
    let body = client.fetch(&request)?;
    if format == Format::Json {
        return Ok(Outcome::text(json(&body)));
    }
    let configuration: RaftConfiguration = client.decode(&request, &body)?;
    let indexes = if configuration.servers.iter().all(|server| server.last_index.is_some()) {
        BTreeMap::new()
    } else {
        indexes_from_health(client)
    };
    let members = Request::new(Method::Get, "/agent/members");
    let note = match configuration.servers.len() {
        1 => client.json::<Vec<Member>>(&members).ok().and_then(|members| single_server_note(&members)),
        _ => unresponsive_note(&configuration.servers),
    };
    Ok(Outcome::text(table(&configuration.servers, &indexes).text(palette)).with_note(note))
}

/// Lists the peers that do not respond to the leader, with the last error.
fn unresponsive_note(servers: &[RaftServer]) -> Option<String> {
    let line = |server: &RaftServer| {
        let reason = server.last_failure.as_ref()?;
        Some(format!("{} ({}) does not respond to the leader: {reason}", server.node, server.id))
    };
    let lines: Vec<String> = servers.iter().filter_map(line).collect();
    (!lines.is_empty()).then(|| lines.join("\n"))
}

/// Reads every server's last index from the health report, the only place where older servers report it. Returns an
/// empty map without a leader, so that the peers are still listed.
fn indexes_from_health(client: &Client) -> BTreeMap<String, u64> {
    let request = Request::new(Method::Get, "/operator/autopilot/health");
    let response = client.send(&request).ok().filter(|response| matches!(response.status, 200 | 429));
    let health: Option<Health> = response.and_then(|response| client.decode(&request, &response.body).ok());
    health
        .into_iter()
        .flat_map(|health| health.servers)
        .map(|server| (server.id, server.last_index))
        .collect()
}

fn table(servers: &[RaftServer], indexes: &BTreeMap<String, u64>) -> Table {
    let index = |server: &RaftServer| server.last_index.or_else(|| indexes.get(&server.id).copied());
    let leader_index = servers.iter().find(|server| server.leader).and_then(index);
    let header =
        ["Node", "ID", "Address", "State", "Voter", "RaftProtocol", "Commit Index", "Trails Leader By"];
    let mut table = Table::new(&header);
    for server in servers {
        let peer_index = index(server);
        let lag = match (server.leader, leader_index, peer_index) {
            (true, ..) => "_".to_owned(),
            (false, Some(leader), Some(peer_index)) => lag(leader, peer_index),
            _ => "unknown".to_owned(),
        };
        table.row([
            (&server.node).into(),
            (&server.id).into(),
            (&server.address).into(),
            if server.leader { Cell::styled("leader", Style::Bold) } else { "follower".into() },
            server.voter.to_string().into(),
            (&server.protocol_version).into(),
            peer_index.map_or_else(|| "unknown".to_owned(), |peer_index| peer_index.to_string()).into(),
            lag.into(),
        ]);
    }
    table
}

/// Formats a peer's lag. A follower that was sampled after the leader can be ahead of it, which counts as no lag.
fn lag(leader: u64, peer_index: u64) -> String {
    match leader.saturating_sub(peer_index) {
        few @ (0 | 1) => format!("{few} commit"),
        many => format!("{many} commits"),
    }
}

fn remove(
    client: &Client,
    peer: &PeerArgs,
    force: bool,
    by: &str,
    format: Format,
) -> Result<Outcome, CommandError> {
    // An invalid address is passed on for the server to reject.
    let normalize =
        |text: &String| Address::parse(text, RAFT_PORT).map_or(text.clone(), |a| a.with_port(RAFT_PORT));
    let peer = PeerArgs { id: peer.id.clone(), address: peer.address.as_ref().map(normalize) };
    let request = Request::new(Method::Delete, "/operator/raft/peer")
        .parameter("id", peer.id.as_ref())
        .parameter("address", peer.address.as_ref())
        .parameter("by", Some(by))
        .flag("force", force);
    let body = client.fetch(&request)?;
    let line = match (&peer.id, &peer.address) {
        (Some(id), _) => format!("Removed peer with id {id:?}"),
        (None, address) => format!("Removed peer with address {:?}", address.as_deref().unwrap_or_default()),
    };
    Ok(Outcome::from_response(format, &body, line))
}

fn transfer(client: &Client, id: Option<&str>, format: Format) -> Result<Outcome, CommandError> {
    let request = Request::new(Method::Post, "/operator/raft/transfer-leader").parameter("id", id);
    let body = client.fetch(&request)?;
    Ok(Outcome::from_response(format, &body, "Success"))
}

fn accept_loss(client: &Client, index: u64, by: &str, format: Format) -> Result<Outcome, CommandError> {
    let request = Request::new(Method::Post, "/operator/raft/accept-loss")
        .parameter("index", Some(&index.to_string()))
        .parameter("by", Some(by));
    let body = client.fetch(&request)?;
    let text = "This server now applies the entries in its log with its own version, and the others follow.";
    Ok(Outcome::from_response(format, &body, text))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::fake_server::FakeServer;

    const CONFIGURATION: &str = r#"{"Index":9,"Servers":[
        {"ID":"id-1","Node":"n1","Address":"127.0.0.1:8300","Leader":false,"ProtocolVersion":"3","Voter":true,"LastIndex":1168},
        {"ID":"id-2","Node":"n2","Address":"127.0.0.2:8300","Leader":true,"ProtocolVersion":"3","Voter":true,"LastIndex":1167},
        {"ID":"id-3","Node":"(unknown)","Address":"127.0.0.3:8300","Leader":false,"ProtocolVersion":"unknown","Voter":false,"LastIndex":1100}]}"#;

    fn list_output(fake: &FakeServer, format: Format) -> String {
        String::from_utf8(list(&fake.client(), format, Palette::PLAIN).expect("a response").out)
            .expect("valid UTF-8")
    }

    #[test]
    fn list_peers_has_consuls_columns_and_clamps() {
        let fake = FakeServer::start(|_| (200, CONFIGURATION.into()));
        assert_eq!(
            list_output(&fake, Format::Pretty),
            "\
Node       ID    Address         State     Voter  RaftProtocol  Commit Index  Trails Leader By
n1         id-1  127.0.0.1:8300  follower  true   3             1168          0 commit
n2         id-2  127.0.0.2:8300  leader    true   3             1167          _
(unknown)  id-3  127.0.0.3:8300  follower  false  unknown       1100          67 commits
"
        );
        assert_eq!(fake.requests(), ["GET /v1/operator/raft/configuration"]);
    }

    #[test]
    fn unresponsive_peer_is_noted_with_reason() {
        let failure = r#""LastIndex":0,"LastFailure":"cannot reach 127.0.0.3:8300: connection refused""#;
        let fake = FakeServer::start(move |_| (200, CONFIGURATION.replace(r#""LastIndex":1100"#, failure)));
        let outcome = list(&fake.client(), Format::Pretty, Palette::PLAIN).expect("a response");
        let note = "(unknown) (id-3) does not respond to the leader: cannot reach 127.0.0.3:8300: connection refused";
        assert_eq!(outcome.stderr.as_deref(), Some(note));
    }

    #[test]
    fn indexes_fall_back_to_health_report() {
        let fake = FakeServer::start(|request| match request.target.as_str() {
            "/v1/operator/raft/configuration" => (200, CONFIGURATION.replace(r#","LastIndex":1168"#, "")),
            _ => (429, r#"{"Healthy":false,"Servers":[{"ID":"id-1","LastIndex":1165}]}"#.into()),
        });
        assert!(list_output(&fake, Format::Pretty).contains("3             1165          2 commits\n"));
    }

    #[test]
    fn peers_are_listed_without_health_report() {
        let fake = FakeServer::start(|request| match request.target.as_str() {
            "/v1/operator/raft/configuration?stale" => (200, CONFIGURATION.replace("LastIndex", "Other")),
            _ => (500, "No cluster leader".into()),
        });
        let outcome = list(&fake.client().stale(true), Format::Pretty, Palette::PLAIN).expect("a response");
        let text = String::from_utf8(outcome.out).expect("valid UTF-8");
        assert!(
            text.contains(
                "n1         id-1  127.0.0.1:8300  follower  true   3             unknown       unknown\n"
            ),
            "{text}"
        );
    }

    #[test]
    fn json_output_is_the_server_response() {
        let fake = FakeServer::start(|_| (200, CONFIGURATION.into()));
        let text = list_output(&fake, Format::Json);
        let value: serde_json::Value = serde_json::from_str(&text).expect("valid JSON");
        assert_eq!(value, serde_json::from_str::<serde_json::Value>(CONFIGURATION).expect("valid JSON"));
    }

    #[test]
    fn remove_peer_and_transfer_leader_send_the_id() {
        let fake = FakeServer::start(|request| match request.method.as_str() {
            "POST" => (200, r#"{"Success":true}"#.into()),
            _ => (200, String::new()),
        });
        let client = fake.client();
        let by_id = PeerArgs { id: Some("a b".into()), address: None };
        let by_address = PeerArgs { id: None, address: Some("h".into()) };
        let (pretty, json) = (Format::Pretty, Format::Json);
        let removed = remove(&client, &by_id, false, "alice", pretty).expect("the request succeeds");
        assert_eq!(removed, Outcome::line("Removed peer with id \"a b\""));
        let removed = remove(&client, &by_address, false, "alice", pretty).expect("the request succeeds");
        assert_eq!(removed, Outcome::line("Removed peer with address \"h:8300\""));
        assert_eq!(
            remove(&client, &by_id, false, "alice", json).expect("the request succeeds"),
            Outcome::line("true")
        );
        assert_eq!(
            transfer(&client, Some("id-3"), pretty).expect("the request succeeds"),
            Outcome::line("Success")
        );
        let transferred = transfer(&client, None, json).expect("the request succeeds");
        assert_eq!(transferred, Outcome::text("{\n    \"Success\": true\n}\n"));
        assert_eq!(
            fake.requests(),
            [
                "DELETE /v1/operator/raft/peer?id=a%20b&by=alice",
                "DELETE /v1/operator/raft/peer?address=h%3A8300&by=alice",
                "DELETE /v1/operator/raft/peer?id=a%20b&by=alice",
                "POST /v1/operator/raft/transfer-leader?id=id-3",
                "POST /v1/operator/raft/transfer-leader",
            ]
        );
    }
}
