//! Protects servers of earlier versions from a policy. Such a server cannot decode the log entry that sets a policy,
//! and would stop. So no policy can be set while a member may run an earlier version, and no such server can join once
//! a policy is set.

use raft::ServerId;

use crate::cluster::replica::Replica;

/// Returns what to do before a policy can be set; `None` if every member can read it.
pub(crate) fn policy_incompatibility(replica: &Replica) -> Option<String> {
    let configuration = replica.raft.configuration().configuration;
    let others = configuration.servers().iter().filter(|server| server.id != replica.cluster.id);
    let (mut old, mut unknown) = (Vec::new(), Vec::new());
    for server in others {
        match runs_earlier_version(replica, &server.id) {
            Some(false) => {}
            Some(true) => old.push(replica.cluster.members.name(server.id.as_str()).unwrap_or_default()),
            None => unknown.push(server.id.to_string()),
        }
    }
    let advice = match (old.is_empty(), unknown.is_empty()) {
        (true, true) => return None,
        (false, _) => format!("upgrade {} first", old.join(", ")),
        (true, false) => format!("start or remove {} first (version unknown)", unknown.join(", ")),
    };
    Some(format!("cannot set a policy until every server can read it; nothing was changed: {advice}"))
}

/// Returns why a server cannot join, if it cannot read the log.
pub(crate) fn refusal(replica: &Replica, id: &ServerId) -> Option<&'static str> {
    let cannot_read =
        replica.control.state().policy.is_some() && runs_earlier_version(replica, id) == Some(true);
    cannot_read
        .then_some("its version cannot read this cluster's policy; upgrade it, keeping its settings and data")
}

/// Such a server says nothing about its cluster in gossip. Returns `None` if gossip does not list it.
fn runs_earlier_version(replica: &Replica, id: &ServerId) -> Option<bool> {
    replica.cluster.members.advertises_cluster(id.as_str()).map(|advertises| !advertises)
}
