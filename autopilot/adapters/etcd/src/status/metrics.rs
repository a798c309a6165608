//! The leader's Prometheus metrics: the only place where etcd shows its view of the other members.

use autopilot::ServerId;

const ACTIVE_PEERS: &str = "etcd_network_active_peers{";
const RECEIVED_BYTES: &str = "etcd_network_peer_received_bytes_total{";

/// The leader's connection to one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Link<'a> {
    pub(super) connected: bool,
    /// A byte counter, only compared for equality.
    pub(super) received: &'a str,
    pub(super) sending_snapshot: bool,
}

pub(super) struct Metrics(String);

impl Metrics {
    /// etcd omits the series of a peer that never connected. Absence therefore counts as evidence, but only on
    /// the leader's own, unfiltered page.
    pub(super) fn parse(text: String, leader: &ServerId, has_followers: bool) -> Result<Self, String> {
        let metrics = Self(text);
        if metrics.value("etcd_server_id{", "server_id", leader) == "0" {
            return Err("the response is not from the leader".to_owned());
        }
        if has_followers && !(metrics.0.contains(ACTIVE_PEERS) && metrics.0.contains(RECEIVED_BYTES)) {
            return Err("the etcd_network series are missing".to_owned());
        }
        Ok(metrics)
    }

    pub(super) fn link(&self, member: &ServerId) -> Link<'_> {
        Link {
            connected: self.value(ACTIVE_PEERS, "Remote", member) != "0",
            received: self.value(RECEIVED_BYTES, "From", member),
            sending_snapshot: self.value("etcd_network_snapshot_send_inflights_total{", "To", member) != "0",
        }
    }

    fn value(&self, name: &str, label: &str, member: &ServerId) -> &str {
        let label = format!("{label}=\"{member}\"");
        let line = self.0.lines().find(|line| line.starts_with(name) && line.contains(&label));
        line.and_then(|line| line.rsplit('}').next()?.split_whitespace().next()).unwrap_or("0")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: &str = "etcd_server_id{server_id=\"a\"} 1\n";
    const PEERS: &str = r#"etcd_network_active_peers{Local="a",Remote="bc"} 0
etcd_network_active_peers{Local="a",Remote="b"} 1
etcd_network_peer_received_bytes_total{From="b"} 1.5e+06
etcd_network_snapshot_send_inflights_total{To="b"} 1
"#;

    #[test]
    fn each_member_has_its_own_series() {
        let metrics = Metrics::parse([ID, PEERS].concat(), &"a".into(), true).expect("complete");
        let (busy, absent) = (metrics.link(&"b".into()), metrics.link(&"c".into()));
        assert_eq!(busy, Link { connected: true, received: "1.5e+06", sending_snapshot: true });
        assert_eq!(absent, Link { connected: false, received: "0", sending_snapshot: false });
    }

    #[test]
    fn only_complete_leader_metrics_are_accepted() {
        for (text, leader, has_followers, usable) in [
            ("", "a", false, false),
            ("<html>Sign in</html>", "a", false, false),
            (&[ID, PEERS].concat(), "b", true, false),
            (ID, "a", true, false),
            (ID, "a", false, true),
        ] {
            assert_eq!(
                Metrics::parse(text.to_owned(), &leader.into(), has_followers).is_ok(),
                usable,
                "{text}"
            );
        }
    }
}
