//! What comes in: which datagrams are heard, and what of them. A server of another cluster is told so, and changes nothing.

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
        let known = self.known(header.src.address);
        if let Some(later) = known.filter(|known| known.life > header.src.life) {
            // Who is there now has lost its disk, and its clock is behind. This tells it which life to go beyond.
            let later = Identity::at(later.address, later.life, later.version);
            return self.announce(later);
        }
        let full = self.foca.iter_membership_state().len() >= MEMBERS_MAX;
        if full && known.is_none() {
            tracing::warn!(%from, "a gossip datagram of a stranger was dropped: {MEMBERS_MAX} members are known");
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
        // Who joins by a bare address does not know yet who is there.
        if header.message != Message::Announce || header.dst.life > 0 {
            self.greetings.hear(&header.src);
        }
    }

    /// The header with this server as it is now, where it names an earlier version of it. The sender has yet to hear of the change, and
    /// the state machine would drop what it asks and tells. That an earlier version is down is no news, though.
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

    /// The clusters of `other` and of this server, if they are two.
    fn apart_from(&self, other: &Identity) -> Option<Apart> {
        Apart::between(self.cluster, cluster::told(other))
    }

    /// Answers a server of another cluster, so that it knows, and forgets it.
    fn keep_apart(&mut self, header: &Header<Identity>, from: SocketAddr, apart: Apart) {
        let address = header.src.address;
        for at in (0..self.joining.len()).rev() {
            if [from, address].contains(&self.joining[at].0) {
                // Whoever asked may have gone.
                let _ = self.joining.swap_remove(at).1.send(apart);
            }
        }
        self.speak_of(&header.src, from, apart);
        // One that says now of which cluster it is was a member as long as it did not.
        let known = self.known(address).filter(|known| cluster::told(known).is_none()).cloned();
        if let Some(known) = known {
            self.forget(known);
        }
        // Its own answers are not answered, or the two would never come to rest; and one without the cluster would say the opposite.
        let says = cluster::told(self.foca.identity()).is_some();
        if says && matches!(header.message, Message::Announce | Message::Ping(_)) {
            let answer = Header {
                src: self.foca.identity().clone(),
                src_incarnation: 0,
                dst: header.src.clone(),
                message: Message::Feed,
            };
            let mut bytes = Vec::new();
            if DatagramCodec.encode_header(&answer, &mut bytes).is_ok() {
                bytes.put_u16(0);
                self.outbox.datagrams.push_back((address, bytes.into()));
            }
        }
    }

    fn speak_of(&mut self, other: &Identity, from: SocketAddr, apart: Apart) {
        if self.strangers.note([other.address, from], apart.theirs) {
            tracing::warn!(name = %other.profile.name, gossip = %other.address, "a server is kept out: {apart}");
        }
    }

    /// Forgets a member at once, without a word to the others: they see by themselves of which cluster it is.
    fn forget(&mut self, member: Identity) {
        let down = std::iter::once(Member::down(member.clone()));
        let done = self
            .foca
            .apply_many(down, false, &mut self.outbox)
            .and_then(|()| self.foca.handle_timer(Timer::RemoveDown(member), &mut self.outbox));
        if let Err(error) = done {
            tracing::warn!(%error, "cannot forget a server of another cluster");
        }
        self.outbox.changed = true;
    }

    /// This server is of this cluster from now on: the others are told, and members of another one are none any more.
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

    /// Begins a life after the one in which somebody remembers this server, for else nobody would listen to it.
    fn outlive(&mut self, remembered: &Identity) {
        let own = self.foca.identity();
        if remembered.address == own.address && remembered.life > own.life {
            tracing::warn!(
                remembered = remembered.life,
                life = own.life,
                "the others remember a later life of this server: its data directory is new and its clock was behind; it begins another life"
            );
            let life = remembered.life.saturating_add(1);
            self.change_identity(Identity { life, version: 0, ..own.clone() });
        }
    }

    /// The datagram without what it tells of servers of other clusters, which one without a cluster may know; and with its header only if it
    /// tells of anybody unknown while no more can be remembered. One of an earlier version, which fills its datagrams to the end, loses what
    /// is too much for this one: it will be told again.
    fn without_strangers<'a>(&self, datagram: &'a [u8], header: usize, full: bool) -> Cow<'a, [u8]> {
        // What cannot be read is refused as a whole later.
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

/// A member that a datagram tells of, and where that stands.
type Told = (Range<usize>, Member<Identity>);

/// What follows a header.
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
