//! `snapshot inspect`: summarizes a snapshot file offline.

use std::cmp::Reverse;
use std::fmt::Write;
use std::path::PathBuf;
use std::time::Duration;

use autopilot_node::Application;
use autopilot_node::backup::Meta;
use clap::Args;
use serde_json::json;

use super::file::{open, read};
use super::watched::{size, watched};
use crate::cli::args::FormatArgs;
use crate::cli::outcome::{Format, Outcome, VerbError};
use crate::cli::render::{self, Palette, Table};
use crate::kv::archived::{Contents, Share};

/// Arguments of `snapshot inspect`.
#[derive(Debug, Clone, Args)]
pub(crate) struct InspectArgs {
    /// Snapshot file written by snapshot save
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Also show usage by key prefix
    #[arg(long)]
    kvdetails: bool,
    /// Number of slash-separated key segments that form a prefix
    #[arg(long, value_name = "NUMBER", default_value_t = 2)]
    kvdepth: usize,
    /// Count only keys with this prefix
    #[arg(long, value_name = "PREFIX", default_value = "")]
    kvfilter: String,
    #[command(flatten)]
    format: FormatArgs,
}

pub(super) fn run(args: &InspectArgs) -> Result<Outcome, VerbError> {
    let file = open(&args.file)?;
    let wanted = args.clone();
    // Local reads have no timeout.
    let inspected = watched(
        "reading",
        |_| Duration::MAX,
        move |moved| {
            read(&wanted.file, file, moved, |key| {
                (wanted.kvdetails && key.starts_with(&wanted.kvfilter)).then(|| prefix(key, wanted.kvdepth))
            })
        },
    );
    let (meta, contents) = inspected.expect("a panic has ended the process")?;
    Ok(Outcome::text(match args.format.format {
        Format::Pretty => pretty(&meta, &contents, args.kvdetails),
        Format::Json => as_json(&meta, &contents),
    }))
}

fn prefix(key: &str, depth: usize) -> String {
    key.split('/').take(depth).collect::<Vec<_>>().join("/")
}

/// Sorts by size, largest first, and returns the total too.
fn sorted<N: AsRef<str>>(shares: impl IntoIterator<Item = (N, Share)>) -> (Vec<(N, Share)>, u64) {
    let mut shares: Vec<_> = shares.into_iter().collect();
    shares.sort_by_key(|(_, share)| Reverse(share.bytes));
    let total = shares.iter().map(|(_, share)| share.bytes).sum();
    (shares, total)
}

fn pretty(meta: &Meta, contents: &Contents, details: bool) -> String {
    let mut out = String::new();
    for (name, value) in [
        ("ID", &meta.id),
        ("Size", &meta.size.to_string()),
        ("Index", &meta.index.to_string()),
        ("Term", &meta.term.to_string()),
        ("Version", &meta.version.to_string()),
    ] {
        writeln!(out, "{name:<13}{}", render::clean(value)).expect("memory does not fail");
    }
    if meta.application() != Application::AGENT {
        writeln!(out, "Application  {}", render::clean(meta.application())).expect("memory does not fail");
    }
    out.push('\n');
    out += &table("Type", sorted(contents.kinds.iter().map(|(kind, share)| (*kind, *share))));
    if details {
        out.push('\n');
        out += &table("Key Name", sorted(contents.keys.iter().map(|(key, share)| (key, *share))));
    }
    out
}

fn table<N: AsRef<str>>(what: &'static str, (shares, total): (Vec<(N, Share)>, u64)) -> String {
    let mut table = Table::new(&[what, "Count", "Size"]);
    let line = || ["----".into(), "----".into(), "----".into()];
    table.row(line());
    for (name, share) in shares {
        table.row([name.into(), share.count.to_string().into(), size(share.bytes).into()]);
    }
    table.row(line());
    table.row(["Total".into(), "".into(), size(total).into()]);
    table.text(Palette::for_stdout())
}

fn as_json(meta: &Meta, contents: &Contents) -> String {
    fn list<N: AsRef<str>>(shares: &[(N, Share)]) -> Vec<serde_json::Value> {
        let one = |(name, share): &(N, Share)| json!({"Name": name.as_ref(), "Sum": share.bytes, "Count": share.count});
        shares.iter().map(one).collect()
    }
    let (kinds, total) = sorted(contents.kinds.iter().map(|(kind, share)| (*kind, *share)));
    let (keys, total_keys) = sorted(contents.keys.iter().map(|(key, share)| (key, *share)));
    let Meta { id, size, index, term, version, .. } = meta;
    let body = json!({
        "Meta": {"ID": id, "Size": size, "Index": index, "Term": term, "Version": version},
        "Stats": list(&kinds),
        "StatsKV": list(&keys),
        "TotalSize": total,
        "TotalSizeKV": total_keys,
    });
    render::json(body.to_string().as_bytes())
}
