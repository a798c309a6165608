//! `key`, `tls` and `token`: create a cluster key, certificates and ACL tokens. All write owner-only files and never overwrite one.

use std::path::{Path, PathBuf};

use autopilot_node::internals::security::ca::{self, Subject, write};
use autopilot_node::internals::security::{ANONYMOUS, Secret};
use clap::{Args, Subcommand};
use raft::transport::tls::ClusterKey;
use rand::RngExt;

use super::outcome::{CommandError, Outcome};
use super::render::sanitize;

/// `key`.
#[derive(Debug, Subcommand)]
pub(crate) enum KeyCommand {
    /// Create the key that all servers of a cluster share
    New {
        /// The file to write, or - for standard output
        #[arg(value_name = "FILE", default_value = "cluster.key")]
        file: PathBuf,
    },
    /// Print the public certificate of each key in a file; clients verify the servers with it
    Cert {
        /// The file to read
        #[arg(value_name = "FILE", default_value = "cluster.key")]
        file: PathBuf,
    },
}

/// `tls`.
#[derive(Debug, Subcommand)]
pub(crate) enum TlsCommand {
    /// Create a CA and a certificate for each server; reuses an existing CA
    Init(InitArgs),
}

/// `token`.
#[derive(Debug, Subcommand)]
pub(crate) enum TokenCommand {
    /// Create a token: writes NAME.token and prints the entry for the server configuration
    New(NewArgs),
}

#[derive(Debug, Args)]
pub(crate) struct InitArgs {
    /// Server ids (--node-id), each with the addresses that clients use besides localhost
    #[arg(required_unless_present = "clients", value_name = "ID[=ADDRESS,ADDRESS]")]
    servers: Vec<Subject>,
    /// Create a client certificate for mTLS; may be repeated
    #[arg(long = "client", value_name = "NAME")]
    clients: Vec<Subject>,
    /// Output directory
    #[arg(long, value_name = "DIR", default_value = ".")]
    dir: PathBuf,
    /// Validity period of the certificates
    #[arg(long, value_name = "DAYS", default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=3650))]
    days: u32,
}

#[derive(Debug, Args)]
pub(crate) struct NewArgs {
    /// Token name, shown in permission errors and the audit log
    #[arg(value_parser = name)]
    name: String,
    /// Allow reading keys with this prefix; may be repeated
    #[arg(long, value_name = "PREFIX")]
    read: Vec<String>,
    /// Allow reading and writing keys with this prefix ("" for all); may be repeated
    #[arg(long, value_name = "PREFIX")]
    write: Vec<String>,
    /// Allow operator actions that change the cluster
    #[arg(long)]
    operate: bool,
    /// Create the token with which servers without certificates authenticate to each other
    #[arg(long, conflicts_with_all = ["read", "write", "operate"])]
    servers: bool,
    /// Output directory
    #[arg(long, value_name = "DIR", default_value = ".")]
    dir: PathBuf,
}

fn name(text: &str) -> Result<String, String> {
    let plain = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    if text.is_empty() || text.len() > 64 || text.starts_with(['.', '-']) || !text.chars().all(plain) {
        return Err("use up to 64 letters, digits, dots, hyphens and underscores".to_owned());
    }
    if text == ANONYMOUS {
        return Err(
            "this name is reserved for requests without a token; write its entry by hand, without a hash"
                .to_owned(),
        );
    }
    Ok(text.to_owned())
}

fn display_paths(paths: &[&Path]) -> String {
    paths.iter().map(|path| sanitize(&path.display().to_string())).collect::<Vec<_>>().join(" ")
}

pub(crate) fn key(command: &KeyCommand) -> Result<Outcome, CommandError> {
    match command {
        KeyCommand::New { file } => {
            let key = ClusterKey::generate().map_err(|_| CommandError::NoRandom)?;
            if file == Path::new("-") {
                return Ok(Outcome::line(key.reveal()));
            }
            write(file, &format!("{}\n", key.reveal()))?;
            Ok(Outcome::text(format!(
                "Created the cluster key {} in {}\nCopy it to every server, and name it in cluster_key_file. Clients never get \
                 it: they need the certificate from \"autopilot key cert\", and a token.\n",
                key.id(),
                display_paths(&[file])
            )))
        }
        KeyCommand::Cert { file } => Ok(Outcome::text(
            ClusterKey::read_all(file)?.iter().map(ClusterKey::certificate).collect::<String>(),
        )),
    }
}

pub(crate) fn tls(command: &TlsCommand) -> Result<Outcome, CommandError> {
    let TlsCommand::Init(InitArgs { servers, clients, dir, days }) = command;
    let issued = ca::make(dir, servers, clients, *days)?;
    let (ca, key) = (issued.authority.as_path(), issued.authority_key.as_path());
    let mut text = if issued.known {
        format!("Signed by the existing CA in {}\n", display_paths(&[ca]))
    } else {
        format!("Created a CA: {}\n", display_paths(&[ca, key]))
    };
    text += "Copy each set of files to its owner only:\n";
    for (subject, [certificate, private_key]) in servers.iter().chain(clients).zip(&issued.files) {
        text +=
            &format!("   {}: {}\n", sanitize(&subject.id), display_paths(&[ca, certificate, private_key]));
    }
    if !servers.is_empty() {
        text += "Pass them to a server with --tls-ca, --tls-cert and --tls-key, or in [tls] of its configuration.\n";
    }
    text +=
        &format!("Keep {} off the servers: this key can impersonate any of them.\n", display_paths(&[key]));
    Ok(Outcome::text(text))
}

pub(crate) fn token(command: &TokenCommand) -> Result<Outcome, CommandError> {
    let TokenCommand::New(args) = command;
    let secret = Secret::from_random(rand::rng().random());
    std::fs::create_dir_all(&args.dir)
        .map_err(|error| CommandError::Output { what: args.dir.display().to_string(), error })?;
    let file = args.dir.join(format!("{}.token", args.name));
    write(&file, &format!("{}\n", secret.reveal()))?;
    let text = |text: &str| serde_json::Value::from(text).to_string();
    let list = |name: &str, prefixes: &[String]| match prefixes {
        [] => String::new(),
        _ => format!("{name} = [{}]\n", prefixes.iter().map(|p| text(p)).collect::<Vec<_>>().join(", ")),
    };
    let path = std::path::absolute(&file).unwrap_or(file);
    let path = path.display().to_string();
    let entry = if args.servers {
        format!(
            "# Copy {} to each server, readable by its owner only.\n[[token]]\nname = \"{}\"\nfile = {}\n",
            sanitize(&path),
            args.name,
            text(&path)
        )
    } else {
        let operate = if args.operate { "operate = true\n" } else { "" };
        format!(
            "# The token itself is in {}: send it with --token-file.\n[[token]]\nname = \"{}\"\nhash = \"{}\"\n{}{}{operate}",
            sanitize(&path),
            args.name,
            secret.hash(),
            list("read", &args.read),
            list("write", &args.write)
        )
    };
    Ok(Outcome::text(entry))
}
