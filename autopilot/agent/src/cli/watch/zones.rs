//! The zones of etcd members, from flags and a file.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::{Context, anyhow};
use autopilot_operator::typed::plain;
use clap::Args;

#[derive(Debug, Args)]
pub(super) struct ZoneArgs {
    /// Zone of a member, by name or id; may be repeated or separated by commas
    #[arg(long, value_name = "MEMBER=ZONE", value_delimiter = ',', value_parser = pair)]
    zone: Vec<(String, String)>,
    /// File with one MEMBER=ZONE per line, which is read at each poll; flags override it
    #[arg(long, value_name = "FILE")]
    zones_file: Option<PathBuf>,
}

fn pair(text: &str) -> Result<(String, String), String> {
    let pair = text.split_once('=').map(|(member, zone)| (plain(member).to_owned(), plain(zone).to_owned()));
    pair.filter(|(member, zone)| !member.is_empty() && !zone.is_empty())
        .ok_or_else(|| format!("{text:?} is not MEMBER=ZONE"))
}

fn parse(text: &str) -> anyhow::Result<BTreeMap<String, String>> {
    let lines = text
        .trim_start_matches('\u{feff}')
        .lines()
        .map(|line| line.split('#').next().unwrap_or_default().trim());
    let entries = lines.zip(1..).filter(|(line, _)| !line.is_empty());
    entries.map(|(line, number)| pair(line).map_err(|error| anyhow!("line {number}: {error}"))).collect()
}

impl ZoneArgs {
    pub(super) fn load(&self) -> anyhow::Result<BTreeMap<String, String>> {
        let read = |file: &PathBuf| {
            let text = std::fs::read_to_string(file).map_err(anyhow::Error::from);
            text.and_then(|text| parse(&text)).with_context(|| format!("cannot read {}", file.display()))
        };
        let mut zones = self.zones_file.as_ref().map(read).transpose()?.unwrap_or_default();
        zones.extend(self.zone.clone());
        Ok(zones)
    }
}

#[cfg(test)]
mod tests {
    use super::parse;

    #[test]
    fn a_file_may_have_comments_quotes_and_windows_line_endings() {
        let zones = parse("\u{feff}# zones\r\nn1 = \"east\" # rack 4\r\n\r\nn2=west").expect("valid");
        assert_eq!(
            zones.into_iter().map(|(member, zone)| member + &zone).collect::<Vec<_>>(),
            ["n1east", "n2west"]
        );
        assert_eq!(parse("n1=a\nn2").expect_err("no zone").to_string(), "line 2: \"n2\" is not MEMBER=ZONE");
    }
}
