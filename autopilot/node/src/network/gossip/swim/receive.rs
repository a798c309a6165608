//! Filters incoming datagrams before they reach `foca`. A server of another cluster gets a refusal and cannot change
//! the membership.

use std::borrow::Cow;
use std::net::SocketAddr;
use std::ops::Range;

use bytes::{Buf, BufMut};
use foca::{Codec, Header, Member, Message, Timer};
use raft::ClusterId;

use super::super::cluster::{self, ClusterMismatch};
use super::super::encryption::PAYLOAD_BYTES_MAX;
use super::super::identity::{DatagramCodec, DatagramError, Identity};
use super::{Gossip, MEMBERS_MAX};

impl Gossip {
    pub(in crate::network::gossip) fn receive(&mut self, datagram: &[u8], from: SocketAddr) {
        let mut updates = datagram;
        let header = match DatagramCodec.decode_header(&mut updates) {
            Ok(header) => header,
            Err(error) => return tracing::debug!(%from, %error, "a gossip datagram was dropped"),
        };
        if let Some(mismatch) = self.cluster_mismatch(&header.src) {
            return self.reject_foreign(&header, from, mismatch);
        }
        self.foreign_peers.remove(&[header.src.address, from]);
        self.advance_generation(&header.dst);
        if !self.admits(&header) {
            return;
        }
        let known = self.known(header.src.address);
        if let Some(newer) = known.filter(|known| known.generation() > header.src.generation()) {
            // The sender lost its disk and its clock is behind. Send it the generation that it must exceed.
            let newer = Identity::at(newer.address, newer.generation(), newer.version);
            return self.announce(newer);
        }
        let full = self.foca.iter_membership_state().len() >= MEMBERS_MAX;
        if full && known.is_none() {
            tracing::warn!(
                %from,
                "dropped a gossip datagram from an unknown server: the limit of {MEMBERS_MAX} members is reached"
            );
            return;
        }
        let length = datagram.len() - updates.len();
        let mut accepted = self.filter_updates(datagram, length, full);
        if let Some(header) = self.readdressed(&header) {
            accepted = [&header, &accepted[length..]].concat().into();
        }
        if let Err(error) = self.foca.handle_data(&accepted, &mut self.outbox) {
            return tracing::debug!(%from, %error, "a gossip datagram was dropped");
        }
        // A server that joins by bare address does not know this server's identity yet.
        if header.message != Message::Announce || header.dst.generation() > 0 {
            self.announcer.record_contact(&header.src);
        }
    }

    /// Rewrites a header addressed to an older identity of this server, whose message foca would drop although the
    /// sender merely missed the change. Notices that the older identity is down (`TurnUndead`) are not rewritten.
    fn readdressed(&self, header: &Header<Identity>) -> Option<Vec<u8>> {
        let own = self.foca.identity();
        let is_outdated =
            header.dst.address == own.address && header.dst.precedence_key() < own.precedence_key();
        if !is_outdated || matches!(header.message, Message::Announce | Message::TurnUndead) {
            return None;
        }
        let header = Header { dst: own.clone(), ..header.clone() };
        let mut bytes = Vec::new();
        DatagramCodec.encode_header(&header, &mut bytes).ok()?;
        Some(bytes)
    }

    pub(super) fn known(&self, address: SocketAddr) -> Option<&Identity> {
        self.foca.iter_membership_state().map(Member::id).find(|known| known.address == address)
    }

    /// Returns both cluster ids if `other` belongs to a different cluster.
    fn cluster_mismatch(&self, other: &Identity) -> Option<ClusterMismatch> {
        ClusterMismatch::between(self.cluster, cluster::advertised_id(other))
    }

    /// Notifies a server of another cluster of the mismatch, and removes it.
    fn reject_foreign(&mut self, header: &Header<Identity>, from: SocketAddr, mismatch: ClusterMismatch) {
        let address = header.src.address;
        for index in (0..self.pending_joins.len()).rev() {
            if [from, address].contains(&self.pending_joins[index].0) {
                // The caller may have gone.
                let _ = self.pending_joins.swap_remove(index).1.send(mismatch);
            }
        }
        self.log_foreign(&header.src, from, mismatch);
        if mismatch.remote.generations_after(mismatch.local).is_some() {
            self.record_related(&header.src);
        }
        // It may have been admitted before it advertised a cluster id.
        let known = self.known(address).filter(|known| cluster::advertised_id(known).is_none()).cloned();
        if let Some(known) = known {
            self.remove(known);
        }
        // Never reply to a reply, which would loop, or without a cluster id, which would signal acceptance.
        let has_cluster_id = cluster::advertised_id(self.foca.identity()).is_some();
        if has_cluster_id && matches!(header.message, Message::Announce | Message::Ping(_)) {
            // `Feed` is foca's reply to an announcement.
            self.reply(&header.src, Message::Feed);
        }
    }

    /// Sends this server's identity without any updates, and without adding the recipient as a member.
    pub(super) fn reply(&mut self, to: &Identity, message: Message<Identity>) {
        let has_updates = message == Message::Feed;
        let header =
            Header { src: self.foca.identity().clone(), src_incarnation: 0, dst: to.clone(), message };
        let mut bytes = Vec::new();
        if DatagramCodec.encode_header(&header, &mut bytes).is_ok() {
            if has_updates {
                bytes.put_u16(0);
            }
            self.outbox.datagrams.push_back((to.address, bytes.into()));
        }
    }

    fn record_related(&self, Identity { address, profile, .. }: &Identity) {
        let is_at_known_address =
            self.join_addresses.contains(address) || self.address_book.is_at_member_address(profile);
        let mut related = self.related.lock();
        if let Some(http) = profile.http.filter(|_| related.len() < cluster::RELATED_MAX) {
            related.insert(profile.id.clone(), cluster::RelatedServer { http, is_at_known_address });
        }
    }

    fn log_foreign(&mut self, other: &Identity, from: SocketAddr, mismatch: ClusterMismatch) {
        if self.foreign_peers.record([other.address, from], mismatch.remote) {
            tracing::warn!(name = %other.profile.name, gossip = %other.address, "rejected a server: {mismatch}");
        }
    }

    /// Removes a member immediately without a broadcast: peers see its cluster id themselves.
    fn remove(&mut self, member: Identity) {
        let down = std::iter::once(Member::down(member.clone()));
        let result = self
            .foca
            .apply_many(down, false, &mut self.outbox)
            .and_then(|()| self.foca.handle_timer(Timer::RemoveDown(member), &mut self.outbox));
        if let Err(error) = result {
            tracing::warn!(%error, "cannot remove a server of another cluster from gossip");
        }
        self.outbox.changed = true;
    }

    /// Sets and advertises this server's cluster id, and removes members of other clusters.
    pub(super) fn set_cluster(&mut self, cluster: Option<ClusterId>) {
        if self.cluster == cluster {
            return;
        }
        self.cluster = cluster;
        self.foreign_peers.clear();
        let identity = self.foca.identity().changed(|identity| cluster::advertise(identity, cluster));
        self.change_identity(identity);
        let members: Vec<Identity> = self.foca.iter_membership_state().map(Member::id).cloned().collect();
        for member in members {
            if let Some(mismatch) = self.cluster_mismatch(&member) {
                self.log_foreign(&member, member.address, mismatch);
                self.remove(member);
            }
        }
    }

    /// Moves past a later generation that a peer remembers for this address; otherwise peers ignore this server.
    fn advance_generation(&mut self, remembered: &Identity) {
        let own = self.foca.identity();
        if remembered.address == own.address && remembered.generation() > own.generation() {
            tracing::warn!(
                remembered = remembered.generation(),
                life = own.generation(),
                "peers remember a later generation of this server: its data directory is new and its clock was \
                 behind; starting a new generation"
            );
            let generation = remembered.generation().saturating_add(1);
            self.change_identity(Identity { life: generation, version: 0, ..own.clone() });
        }
    }

    /// Strips updates about servers of other clusters, which a sender without a cluster may relay. If the member
    /// table is full and an update is about an unknown member, keeps only the header. Also drops updates beyond the
    /// size limit, as a sender may fill datagrams completely; they will be gossiped again.
    fn filter_updates<'a>(&self, datagram: &'a [u8], header: usize, full: bool) -> Cow<'a, [u8]> {
        // A malformed datagram is rejected as a whole later.
        let Ok(updates) = decode_updates(&datagram[header..]) else { return datagram.into() };
        if full && updates.iter().any(|(_, member)| self.known(member.id().address).is_none()) {
            return datagram[..header].into();
        }
        let accepted_updates =
            updates.iter().filter(|(_, member)| self.cluster_mismatch(member.id()).is_none());
        let total = updates.len();
        let mut length = header + 2;
        let within_limit = |update: &&[u8]| {
            length += update.len();
            length <= PAYLOAD_BYTES_MAX
        };
        let accepted_updates: Vec<&[u8]> = accepted_updates
            .map(|(range, _)| &datagram[header..][range.clone()])
            .take_while(within_limit)
            .collect();
        if accepted_updates.len() == total {
            return datagram.into();
        }
        let mut accepted = datagram[..header].to_vec();
        accepted.put_u16(u16::try_from(accepted_updates.len()).expect("fewer than before"));
        accepted.extend(accepted_updates.into_iter().flatten());
        accepted.into()
    }
}

/// A member update and its byte range.
type Update = (Range<usize>, Member<Identity>);

/// Decodes the updates after a header.
fn decode_updates(bytes: &[u8]) -> Result<Vec<Update>, DatagramError> {
    let mut rest = bytes;
    let count = if rest.len() < 2 { 0 } else { rest.get_u16() };
    let member = |_| {
        let start = bytes.len() - rest.len();
        let member = DatagramCodec.decode_member(&mut rest)?;
        Ok((start..bytes.len() - rest.len(), member))
    };
    (0..count).map(member).collect()
}
