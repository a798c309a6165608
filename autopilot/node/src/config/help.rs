//! Groups the flags of a server in `--help`.

use clap::Arg;

/// Each heading, and how the names of its flags begin. The first match counts.
const GROUPS: [(&str, &[&str]); 9] = [
    ("First start", &["config", "data-dir", "bind", "bootstrap-expect", "join"]),
    ("Identity", &["node-", "cluster-name", "datacenter", "zone", "meta", "read-replica"]),
    ("Addresses", &["advertise", "raft-addr", "http-addr", "gossip-addr"]),
    ("Autopilot", &["autopilot-", "promoter", "fast-repair"]),
    ("Process", &["log-", "shutdown-wait", "memory-"]),
    ("TLS for Raft only", &["raft-tls-"]),
    ("Raft", &["raft-"]),
    ("Backups and repair", &["backup-", "repair-at-start", "check-interval"]),
    ("Security", &["cluster-key-", "insecure", "http-names", "tls-", "gossip-"]),
];

/// Gives a flag its heading, unless an embedding program has chosen one.
pub(super) fn group(flag: Arg) -> Arg {
    let name = flag.get_long().unwrap_or_default();
    match GROUPS.iter().find(|(_, starts)| starts.iter().any(|start| name.starts_with(start))) {
        Some((heading, _)) if flag.get_help_heading().is_none() => flag.help_heading(*heading),
        _ => flag,
    }
}

#[cfg(test)]
mod tests {
    use clap::{Args, Command};

    use crate::config::SetupArgs;

    #[test]
    fn every_flag_has_a_heading_and_the_first_start_leads() {
        let command = SetupArgs::augment_args(Command::new("agent"));
        let headings: Vec<_> =
            command.get_arguments().map(|flag| flag.get_help_heading().ok_or(flag.get_long())).collect();
        assert_eq!(headings.iter().find(|heading| heading.is_err()), None);
        assert_eq!(headings[0], Ok("First start"));
        assert_eq!(headings.iter().filter(|heading| **heading == headings[0]).count(), 5);
    }
}
