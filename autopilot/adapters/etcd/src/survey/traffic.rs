//! Whether the leader hears a member that cannot be reached from here. Only its figures for Prometheus tell.

use std::time::{Duration, Instant};

use autopilot::ServerId;

/// A member answers each heartbeat, and etcd allows no longer interval between two.
const HEARTBEAT_MAX: Duration = Duration::from_secs(10);

/// What the leader has received from one member.
#[derive(Clone, Debug, Default)]
pub(crate) struct Traffic {
    /// Its count of bytes, and since when that stands.
    received: Option<(String, Instant)>,
}

impl Traffic {
    /// Whether the leader is connected to the member and gets something. etcd 3.5 and 3.6 go on calling a
    /// member connected that hangs.
    pub(crate) fn flows(&mut self, figures: &str, member: &ServerId, now: Instant) -> bool {
        let figure = |name: &str, label: &str| {
            let label = format!("{label}=\"{member}\"");
            let line = figures.lines().find(|line| line.starts_with(name) && line.contains(&label));
            line.and_then(|line| line.rsplit(' ').next()).unwrap_or("0")
        };
        let bytes = figure("etcd_network_peer_received_bytes_total{", "From");
        self.received.take_if(|(before, _)| before != bytes);
        let (_, since) = self.received.get_or_insert_with(|| (bytes.to_owned(), now));
        figure("etcd_network_active_peers{", "Remote") != "0" && now - *since <= HEARTBEAT_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_is_heard_while_it_is_connected_and_bytes_arrive() {
        let (mut traffic, start) = (Traffic::default(), Instant::now());
        for (second, connected, bytes, heard) in
            [(0, 1, 5, true), (9, 1, 5, true), (11, 1, 5, false), (12, 1, 6, true), (13, 0, 6, false)]
        {
            let figures = format!(
                "etcd_network_active_peers{{Local=\"a\",Remote=\"bc\"}} 1\n\
                 etcd_network_active_peers{{Local=\"a\",Remote=\"b\"}} {connected}\n\
                 etcd_network_peer_received_bytes_total{{From=\"b\"}} {bytes}\n"
            );
            assert_eq!(
                traffic.flows(&figures, &"b".into(), start + Duration::from_secs(second)),
                heard,
                "{second}"
            );
        }
    }
}
