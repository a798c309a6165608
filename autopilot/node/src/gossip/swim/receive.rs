//! Filters incoming datagrams. A server of another cluster gets a refusal and cannot change the membership.

use std::borrow::Cow;
use std::net::SocketAddr;
use std::ops::Range;

use bytes::{Buf, BufMut};
use foca::{Codec, Header, Member, Message, Timer};
use raft::ClusterId;

use super::super::cluster::{self, Apart};
use super::super::identity::{DatagramCodec, DatagramError, Identity};
use super::super::seal::INSIDE_BYTES_MAX;
use super::{Gossip, MEMBERS_MAX};

impl Gossip {
    pub(in crate::gossip) fn receive(&mut self, datagram: &[u8], from: SocketAddr) {
        let mut news = datagram;
        let header = match DatagramCodec.decode_header(&mut news) {
            Ok(header) => header,
            Err(error) => return tracing::debug!(%from, %error, "a gossip datagram was dropped"),
        };
        if let Some(apart) = self.apart_from(&header.src) {
            return self.keep_apart(&header, from, apart);
        }
        self.strangers.forget(&[header.src.address, from]);
        self.outlive(&header.dst);
        if !self.admits(&header) {
            return;
        }
        let known = self.known(header.src.address);
        if let Some(later) = known.filter(|known| known.life > header.src.life) {
            // The sender lost its disk and its clock is behind. Send it the generation that it must exceed.
            let later = Identity::at(later.address, later.life, later.version);
            return self.announce(later);
        }
        let full = self.foca.iter_membership_state().len() >= MEMBERS_MAX;
        if full && known.is_none() {
            tracing::warn!(
                %from,
                "dropped a gossip datagram from an unknown server: the limit of {MEMBERS_MAX} members is reached"
            );
            return;
        }
        let length = datagram.len() - news.len();
        let mut heard = self.without_strangers(datagram, length, full);
        if let Some(header) = self.readdressed(&header) {
            heard = [&header, &heard[length..]].concat().into();
        }
        if let Err(error) = self.foca.handle_data(&heard, &mut self.outbox) {
            return tracing::debug!(%from, %error, "a gossip datagram was dropped");
        }
        // A server that joins by bare address does not know this server's identity yet.
        if header.message != Message::Announce || header.dst.life > 0 {
            self.greetings.hear(&header.src);
        }
    }

    /// Rewrites a header addressed to an older identity of this server, whose message foca would drop although the
    /// sender merely missed the change. Notices that the older identity is down are not rewritten.
    fn readdressed(&self, header: &Header<Identity>) -> Option<Vec<u8>> {
        let own = self.foca.identity();
        let dated = header.dst.address == own.address && header.dst.age() < own.age();
        if !dated || matches!(header.message, Message::Announce | Message::TurnUndead) {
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
    fn apart_from(&self, other: &Identity) -> Option<Apart> {
        Apart::between(self.cluster, cluster::told(other))
    }

    /// Notifies a server of another cluster of the mismatch, and removes it.
    fn keep_apart(&mut self, header: &Header<Identity>, from: SocketAddr, apart: Apart) {
        let address = header.src.address;
        for at in (0..self.joining.len()).rev() {
            if [from, address].contains(&self.joining[at].0) {
                // The caller may have gone.
                let _ = self.joining.swap_remove(at).1.send(apart);
            }
        }
        self.speak_of(&header.src, from, apart);
        // It may have been admitted before it advertised a cluster id.
        let known = self.known(address).filter(|known| cluster::told(known).is_none()).cloned();
        if let Some(known) = known {
            self.forget(known);
        }
        // Never reply to a reply, which would loop, or without a cluster id, which would signal acceptance.
        let says = cluster::told(self.foca.identity()).is_some();
        if says && matches!(header.message, Message::Announce | Message::Ping(_)) {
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

    fn speak_of(&mut self, other: &Identity, from: SocketAddr, apart: Apart) {
        if self.strangers.note([other.address, from], apart.theirs) {
            tracing::warn!(name = %other.profile.name, gossip = %other.address, "rejected a server: {apart}");
        }
    }

    /// Removes a member immediately without a broadcast: peers see its cluster id themselves.
    fn forget(&mut self, member: Identity) {
        let down = std::iter::once(Member::down(member.clone()));
        let done = self
            .foca
            .apply_many(down, false, &mut self.outbox)
            .and_then(|()| self.foca.handle_timer(Timer::RemoveDown(member), &mut self.outbox));
        if let Err(error) = done {
            tracing::warn!(%error, "cannot remove a server of another cluster from gossip");
        }
        self.outbox.changed = true;
    }

    /// Sets and advertises this server's cluster id, and removes members of other clusters.
    pub(super) fn be_of(&mut self, cluster: Option<ClusterId>) {
        if self.cluster == cluster {
            return;
        }
        self.cluster = cluster;
        self.strangers.clear();
        let identity = self.foca.identity().changed(|identity| cluster::tell(identity, cluster));
        self.change_identity(identity);
        let members: Vec<Identity> = self.foca.iter_membership_state().map(Member::id).cloned().collect();
        for member in members {
            if let Some(apart) = self.apart_from(&member) {
                self.speak_of(&member, member.address, apart);
                self.forget(member);
            }
        }
    }

    /// Moves past a later generation that a peer remembers for this address; otherwise peers ignore this server.
    fn outlive(&mut self, remembered: &Identity) {
        let own = self.foca.identity();
        if remembered.address == own.address && remembered.life > own.life {
            tracing::warn!(
                remembered = remembered.life,
                life = own.life,
                "peers remember a later generation of this server: its data directory is new and its clock was \
                 behind; starting a new generation"
            );
            let life = remembered.life.saturating_add(1);
            self.change_identity(Identity { life, version: 0, ..own.clone() });
        }
    }

    /// Strips updates about servers of other clusters, which a sender without a cluster may relay. If the member
    /// table is full and an update is about an unknown member, keeps only the header. Also drops updates beyond the
    /// size limit, as older versions fill datagrams completely; they will be gossiped again.
    fn without_strangers<'a>(&self, datagram: &'a [u8], header: usize, full: bool) -> Cow<'a, [u8]> {
        // A malformed datagram is rejected as a whole later.
        let Ok(news) = read_news(&datagram[header..]) else { return datagram.into() };
        if full && news.iter().any(|(_, member)| self.known(member.id().address).is_none()) {
            return datagram[..header].into();
        }
        let (own, all) =
            (news.iter().filter(|(_, member)| self.apart_from(member.id()).is_none()), news.len());
        let mut length = header + 2;
        let fits = |news: &&[u8]| {
            length += news.len();
            length <= INSIDE_BYTES_MAX
        };
        let own: Vec<&[u8]> = own.map(|(at, _)| &datagram[header..][at.clone()]).take_while(fits).collect();
        if own.len() == all {
            return datagram.into();
        }
        let mut heard = datagram[..header].to_vec();
        heard.put_u16(u16::try_from(own.len()).expect("fewer than before"));
        heard.extend(own.into_iter().flatten());
        heard.into()
    }
}

/// A member update and its byte range.
type Told = (Range<usize>, Member<Identity>);

/// Decodes the updates after a header.
fn read_news(bytes: &[u8]) -> Result<Vec<Told>, DatagramError> {
    let mut rest = bytes;
    let count = if rest.len() < 2 { 0 } else { rest.get_u16() };
    let member = |_| {
        let start = bytes.len() - rest.len();
        let member = DatagramCodec.decode_member(&mut rest)?;
        Ok((start..bytes.len() - rest.len(), member))
    };
    (0..count).map(member).collect()
}
