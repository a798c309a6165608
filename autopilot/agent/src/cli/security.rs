//! `tls` and `token`: make what locks a cluster. Both write files that their owner alone can read, and overwrite none.

use std::path::{Path, PathBuf};

use autopilot_node::security::ca::{Bearer, make, write};
use autopilot_node::security::{ANONYMOUS, Secret};
use clap::{Args, Subcommand};
use rand::RngExt;

use super::outcome::{Outcome, VerbError};
use super::render::clean;

/// `tls`.
#[derive(Debug, Subcommand)]
pub(crate) enum TlsVerb {
    /// Make an authority, and a certificate for each server; with the authority that is there once there is one
    Init(InitArgs),
}

/// `token`.
#[derive(Debug, Subcommand)]
pub(crate) enum TokenVerb {
    /// Make a token: the file NAME.token, and the entry for the settings of the servers, which is printed
    New(NewArgs),
}

#[derive(Debug, Args)]
pub(crate) struct InitArgs {
    /// Ids of the servers (--node-id), each with the addresses at which clients find it, if there are others than localhost
    #[arg(required_unless_present = "clients", value_name = "ID[=ADDRESS,ADDRESS]")]
    servers: Vec<Bearer>,
    /// Make one for a client, where servers ask clients too; may be repeated
    #[arg(long = "client", value_name = "NAME")]
    clients: Vec<Bearer>,
    /// Folder for the files
    #[arg(long, value_name = "DIR", default_value = ".")]
    dir: PathBuf,
    /// How long the certificates last
    #[arg(long, value_name = "DAYS", default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=3650))]
    days: u32,
}

#[derive(Debug, Args)]
pub(crate) struct NewArgs {
    /// What to call it, in refusals and in the audit
    #[arg(value_parser = name)]
    name: String,
    /// It may read the keys that begin like this; may be repeated
    #[arg(long, value_name = "PREFIX")]
    read: Vec<String>,
    /// It may write, and read, the keys that begin like this; "" for all; may be repeated
    #[arg(long, value_name = "PREFIX")]
    write: Vec<String>,
    /// It may change the cluster
    #[arg(long)]
    operate: bool,
    /// It is the one that servers without certificates show each other
    #[arg(long, conflicts_with_all = ["read", "write", "operate"])]
    servers: bool,
    /// Folder for the file
    #[arg(long, value_name = "DIR", default_value = ".")]
    dir: PathBuf,
}

fn name(text: &str) -> Result<String, String> {
    let plain = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    if text.is_empty() || text.len() > 64 || text.starts_with(['.', '-']) || !text.chars().all(plain) {
        return Err("write up to 64 letters, digits, dots and hyphens".to_owned());
    }
    if text == ANONYMOUS {
        return Err(
            "that is for those who bring no token; write its entry by hand, without a hash".to_owned()
        );
    }
    Ok(text.to_owned())
}

/// The paths as somebody types them who is in the folder.
fn shown(paths: &[&Path]) -> String {
    paths.iter().map(|path| clean(&path.display().to_string())).collect::<Vec<_>>().join(" ")
}

pub(crate) fn tls(verb: &TlsVerb) -> Result<Outcome, VerbError> {
    let TlsVerb::Init(InitArgs { servers, clients, dir, days }) = verb;
    let made = make(dir, servers, clients, *days)?;
    let (authority, key) = (made.authority.as_path(), made.authority_key.as_path());
    let mut text = if made.known {
        format!("Signed by the authority in {}\n", shown(&[authority]))
    } else {
        format!("Made an authority: {}\n", shown(&[authority, key]))
    };
    text += "Copy to each, and nowhere else:\n";
    for (bearer, [certificate, own_key]) in servers.iter().chain(clients).zip(&made.files) {
        text += &format!("   {}: {}\n", clean(&bearer.id), shown(&[authority, certificate, own_key]));
    }
    if !servers.is_empty() {
        text +=
            "A server takes them with --tls-ca, --tls-cert and --tls-key, or from [tls] in its settings.\n";
    }
    text += &format!("Keep {} where no server is: whoever has it can be each of them.\n", shown(&[key]));
    Ok(Outcome::text(text))
}

pub(crate) fn token(verb: &TokenVerb) -> Result<Outcome, VerbError> {
    let TokenVerb::New(args) = verb;
    let secret = Secret::from_random(rand::rng().random());
    std::fs::create_dir_all(&args.dir)
        .map_err(|error| VerbError::Output { what: args.dir.display().to_string(), error })?;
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
            "# Copy {} to each server, where its owner alone can read it.\n[[token]]\nname = \"{}\"\nfile = {}\n",
            clean(&path),
            args.name,
            text(&path)
        )
    } else {
        let operate = if args.operate { "operate = true\n" } else { "" };
        format!(
            "# The token itself is in {}: send it with --token-file.\n[[token]]\nname = \"{}\"\nhash = \"{}\"\n{}{}{operate}",
            clean(&path),
            args.name,
            secret.hash(),
            list("read", &args.read),
            list("write", &args.write)
        )
    };
    Ok(Outcome::text(entry))
}
