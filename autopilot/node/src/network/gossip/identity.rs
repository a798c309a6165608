//! Member identities and the gossip wire format, for the SWIM library [foca].
//!
//! A member's metadata is part of its identity. Recipients and probe targets are encoded in a short form (address,
//! generation and identity version), so a full identity appears only for the sender and for each update. Every length
//! is checked before copying; a datagram is at most [`DATAGRAM_BYTES_MAX`].
//!
//! With the addresses, version and zone in the identity, they cannot disagree with the membership. Custom broadcasts of
//! [foca] would be a second channel, which can lag. The cost is space: an identity has at most [`IDENTITY_BYTES_MAX`] bytes,
//! which limits a server's metadata to 256.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use bytes::{Buf, BufMut};
use foca::{Codec, Header, Member, Message, State};
use thiserror::Error;

/// Maximum datagram size in bytes; avoids fragmentation on common networks.
pub const DATAGRAM_BYTES_MAX: usize = 1400;
/// Maximum identity size in bytes, so that a sender and one update fit into a datagram.
pub const IDENTITY_BYTES_MAX: usize = 600;

/// The attributes that a member advertises.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Profile {
    /// The Raft server id.
    pub id: String,
    /// The display name.
    pub name: String,
    /// The datacenter; members of different ones ignore each other.
    pub datacenter: String,
    /// The software version.
    pub version: String,
    /// The failure domain; empty when there is none.
    pub zone: String,
    /// Whether it is a permanent non-voter.
    pub read_replica: bool,
    /// The number of servers it expects at bootstrap; 0 if it only joins.
    pub expect: u32,
    /// Whether it is or was in a bootstrapped cluster.
    pub bootstrapped: bool,
    /// The Raft address.
    pub raft: Option<SocketAddr>,
    /// The HTTP address.
    pub http: Option<SocketAddr>,
    /// User-defined metadata.
    pub meta: BTreeMap<String, String>,
}

/// A versioned record of one member. Equality compares only `address`, `life` and `version`.
#[derive(Clone, Debug)]
pub struct Identity {
    /// The gossip address.
    pub address: SocketAddr,
    /// The generation, which identifies one process of a server. It is the start time in Unix milliseconds, raised if
    /// necessary to exceed that of the previous start.
    pub life: u64,
    /// The version of this record, unrelated to the software version in the profile. It increases within a generation
    /// on each change, and when the member learns that it was declared down. For one address, the higher generation
    /// wins, then the higher version.
    pub version: u32,
    /// Whether the member left.
    pub left: bool,
    /// The advertised profile; empty in the short form.
    pub profile: Profile,
}

impl Identity {
    /// Returns the short form, enough to address a member.
    #[must_use]
    pub fn at(address: SocketAddr, generation: u64, version: u32) -> Self {
        Self { address, life: generation, version, left: false, profile: Profile::default() }
    }

    pub(crate) const fn generation(&self) -> u64 {
        self.life
    }

    /// Returns the ordering key for one member's identities; the higher wins.
    pub(super) const fn precedence_key(&self) -> (u64, u32) {
        (self.generation(), self.version)
    }

    /// Returns the next version in the same generation.
    pub(super) fn changed(&self, change: impl FnOnce(&mut Self)) -> Self {
        let mut changed = self.clone();
        changed.version = self.version.saturating_add(1);
        change(&mut changed);
        changed
    }

    /// Returns the encoded size in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        let mut bytes = Vec::new();
        put_identity(&mut bytes, self);
        bytes.len()
    }
}

impl PartialEq for Identity {
    fn eq(&self, other: &Self) -> bool {
        self.address == other.address && self.precedence_key() == other.precedence_key()
    }
}

impl Eq for Identity {}

impl foca::Identity for Identity {
    type Addr = SocketAddr;

    fn renew(&self) -> Option<Self> {
        // Add two, because an operator's force-leave adds one on this member's behalf. The process did not restart, so
        // the generation stays.
        let version = self.version.saturating_add(2);
        Some(Self { version, left: false, ..self.clone() })
    }

    fn addr(&self) -> SocketAddr {
        self.address
    }

    fn win_addr_conflict(&self, other: &Self) -> bool {
        self.precedence_key() > other.precedence_key()
    }
}

/// Why a datagram was dropped. Nothing was changed.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub(super) enum DatagramError {
    #[error("the datagram ends in the middle of a field")]
    Short,
    /// A value is unknown to this release.
    #[error("unknown {what} {value}")]
    Unknown { what: &'static str, value: u8 },
    #[error("text in the datagram is not printable UTF-8")]
    Text,
    #[error("an identity is larger than {IDENTITY_BYTES_MAX} bytes")]
    TooLarge,
    /// The datagram is full; the rest goes into the next one.
    #[error("the datagram is full")]
    Full,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct DatagramCodec;

const FORMAT: u8 = 2;

impl Codec<Identity> for DatagramCodec {
    type Error = DatagramError;

    fn encode_header(&mut self, header: &Header<Identity>, buf: impl BufMut) -> Result<(), DatagramError> {
        let mut out = Vec::with_capacity(256);
        out.put_u8(FORMAT);
        put_identity(&mut out, &header.src);
        out.put_u16(header.src_incarnation);
        put_short(&mut out, &header.dst);
        put_message(&mut out, &header.message);
        put_all(&out, buf)
    }

    fn decode_header(&mut self, mut buf: impl Buf) -> Result<Header<Identity>, DatagramError> {
        match get_u8(&mut buf)? {
            FORMAT => {}
            value => return Err(DatagramError::Unknown { what: "format", value }),
        }
        Ok(Header {
            src: get_identity(&mut buf)?,
            src_incarnation: get_u16(&mut buf)?,
            dst: get_short(&mut buf)?,
            message: get_message(&mut buf)?,
        })
    }

    fn encode_member(&mut self, member: &Member<Identity>, buf: impl BufMut) -> Result<(), DatagramError> {
        let mut out = Vec::with_capacity(256);
        put_identity(&mut out, member.id());
        out.put_u16(member.incarnation());
        out.put_u8(match member.state() {
            State::Alive => 0,
            State::Suspect => 1,
            State::Down => 2,
        });
        put_all(&out, buf)
    }

    fn decode_member(&mut self, mut buf: impl Buf) -> Result<Member<Identity>, DatagramError> {
        let identity = get_identity(&mut buf)?;
        let incarnation = get_u16(&mut buf)?;
        let state = match get_u8(&mut buf)? {
            0 => State::Alive,
            1 => State::Suspect,
            2 => State::Down,
            value => return Err(DatagramError::Unknown { what: "state", value }),
        };
        Ok(Member::new(identity, incarnation, state))
    }
}

/// Writes all bytes or none: a partial member must not stay in the buffer.
fn put_all(bytes: &[u8], mut buf: impl BufMut) -> Result<(), DatagramError> {
    if buf.remaining_mut() < bytes.len() {
        return Err(DatagramError::Full);
    }
    buf.put_slice(bytes);
    Ok(())
}

// foca's `Feed` is the reply to an `Announce`, and its `TurnUndead` tells a member that it was declared down.
fn put_message(out: &mut Vec<u8>, message: &Message<Identity>) {
    let mut indirect = |tag: u8, other: &Identity, probe: u8| {
        out.put_u8(tag);
        out.put_u8(probe);
        put_short(out, other);
    };
    match message {
        Message::PingReq { target, probe_number } => indirect(2, target, *probe_number),
        Message::IndirectPing { origin, probe_number } => indirect(3, origin, *probe_number),
        Message::IndirectAck { target, probe_number } => indirect(4, target, *probe_number),
        Message::ForwardedAck { origin, probe_number } => indirect(5, origin, *probe_number),
        Message::Ping(probe) => out.put_slice(&[0, *probe]),
        Message::Ack(probe) => out.put_slice(&[1, *probe]),
        Message::Announce => out.put_u8(6),
        Message::Feed => out.put_u8(7),
        Message::Gossip => out.put_u8(8),
        Message::Broadcast => out.put_u8(9),
        Message::TurnUndead => out.put_u8(10),
    }
}

fn get_message(buf: &mut impl Buf) -> Result<Message<Identity>, DatagramError> {
    let tag = get_u8(buf)?;
    let probe_number = if tag <= 5 { get_u8(buf)? } else { 0 };
    Ok(match tag {
        0 => Message::Ping(probe_number),
        1 => Message::Ack(probe_number),
        2 => Message::PingReq { target: get_short(buf)?, probe_number },
        3 => Message::IndirectPing { origin: get_short(buf)?, probe_number },
        4 => Message::IndirectAck { target: get_short(buf)?, probe_number },
        5 => Message::ForwardedAck { origin: get_short(buf)?, probe_number },
        6 => Message::Announce,
        7 => Message::Feed,
        8 => Message::Gossip,
        9 => Message::Broadcast,
        10 => Message::TurnUndead,
        value => return Err(DatagramError::Unknown { what: "message", value }),
    })
}

fn put_short(out: &mut Vec<u8>, identity: &Identity) {
    put_address(out, Some(identity.address));
    out.put_u64(identity.generation());
    out.put_u32(identity.version);
}

fn get_short(buf: &mut impl Buf) -> Result<Identity, DatagramError> {
    let address = get_address(buf)?.ok_or(DatagramError::Short)?;
    Ok(Identity::at(address, get_u64(buf)?, get_u32(buf)?))
}

const LEFT: u8 = 1;
const READ_REPLICA: u8 = 2;
const BOOTSTRAPPED: u8 = 4;

fn put_identity(out: &mut Vec<u8>, identity: &Identity) {
    put_short(out, identity);
    let profile = &identity.profile;
    let mut flags = 0;
    for (set, flag) in
        [(identity.left, LEFT), (profile.read_replica, READ_REPLICA), (profile.bootstrapped, BOOTSTRAPPED)]
    {
        if set {
            flags |= flag;
        }
    }
    out.put_u8(flags);
    out.put_u32(profile.expect);
    put_address(out, profile.raft);
    put_address(out, profile.http);
    for text in [&profile.id, &profile.name, &profile.datacenter, &profile.version, &profile.zone] {
        put_text(out, text);
    }
    out.put_u8(u8::try_from(profile.meta.len()).unwrap_or(u8::MAX));
    for (key, value) in profile.meta.iter().take(usize::from(u8::MAX)) {
        put_text(out, key);
        put_text(out, value);
    }
}

fn get_identity(buf: &mut impl Buf) -> Result<Identity, DatagramError> {
    let before = buf.remaining();
    let mut identity = get_short(buf)?;
    let flags = get_u8(buf)?;
    identity.left = flags & LEFT != 0;
    identity.profile = Profile {
        read_replica: flags & READ_REPLICA != 0,
        bootstrapped: flags & BOOTSTRAPPED != 0,
        expect: get_u32(buf)?,
        raft: get_address(buf)?,
        http: get_address(buf)?,
        id: get_text(buf)?,
        name: get_text(buf)?,
        datacenter: get_text(buf)?,
        version: get_text(buf)?,
        zone: get_text(buf)?,
        meta: BTreeMap::new(),
    };
    for _ in 0..get_u8(buf)? {
        let key = get_text(buf)?;
        identity.profile.meta.insert(key, get_text(buf)?);
    }
    if before - buf.remaining() > IDENTITY_BYTES_MAX {
        return Err(DatagramError::TooLarge);
    }
    Ok(identity)
}

fn put_address(out: &mut Vec<u8>, address: Option<SocketAddr>) {
    match address {
        None => out.put_u8(0),
        Some(address) => {
            match address.ip() {
                IpAddr::V4(ip) => {
                    out.put_u8(4);
                    out.put_slice(&ip.octets());
                }
                IpAddr::V6(ip) => {
                    out.put_u8(6);
                    out.put_slice(&ip.octets());
                }
            }
            out.put_u16(address.port());
        }
    }
}

fn get_address(buf: &mut impl Buf) -> Result<Option<SocketAddr>, DatagramError> {
    let ip: IpAddr = match get_u8(buf)? {
        0 => return Ok(None),
        4 => get_array::<4>(buf)?.into(),
        6 => get_array::<16>(buf)?.into(),
        value => return Err(DatagramError::Unknown { what: "address family", value }),
    };
    Ok(Some(SocketAddr::new(ip, get_u16(buf)?)))
}

fn put_text(out: &mut Vec<u8>, text: &str) {
    let length = text.len().min(usize::from(u8::MAX));
    out.put_u8(u8::try_from(length).expect("cut to 255 bytes"));
    out.put_slice(&text.as_bytes()[..length]);
}

fn get_text(buf: &mut impl Buf) -> Result<String, DatagramError> {
    let length = usize::from(get_u8(buf)?);
    if buf.remaining() < length {
        return Err(DatagramError::Short);
    }
    let bytes = buf.copy_to_bytes(length);
    let text = std::str::from_utf8(&bytes).map_err(|_| DatagramError::Text)?;
    // Names end up in logs and tables, where a line break would forge lines.
    if text.chars().any(char::is_control) { Err(DatagramError::Text) } else { Ok(text.to_owned()) }
}

fn get_array<const N: usize>(buf: &mut impl Buf) -> Result<[u8; N], DatagramError> {
    if buf.remaining() < N {
        return Err(DatagramError::Short);
    }
    let mut bytes = [0; N];
    buf.copy_to_slice(&mut bytes);
    Ok(bytes)
}

fn get_u8(buf: &mut impl Buf) -> Result<u8, DatagramError> {
    Ok(get_array::<1>(buf)?[0])
}

fn get_u16(buf: &mut impl Buf) -> Result<u16, DatagramError> {
    Ok(u16::from_be_bytes(get_array(buf)?))
}

fn get_u32(buf: &mut impl Buf) -> Result<u32, DatagramError> {
    Ok(u32::from_be_bytes(get_array(buf)?))
}

fn get_u64(buf: &mut impl Buf) -> Result<u64, DatagramError> {
    Ok(u64::from_be_bytes(get_array(buf)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> Identity {
        Identity {
            address: "[::1]:8301".parse().expect("address"),
            life: u64::MAX - 1,
            version: 5,
            left: true,
            profile: Profile {
                id: "0b2c".into(),
                name: "n1".into(),
                datacenter: "dc1".into(),
                version: "1.2.3".into(),
                zone: "a".into(),
                read_replica: true,
                expect: 3,
                bootstrapped: true,
                raft: "127.0.0.1:8300".parse().ok(),
                http: None,
                meta: [("rack".to_owned(), "7".to_owned())].into(),
            },
        }
    }

    fn header(message: Message<Identity>) -> Header<Identity> {
        let dst = Identity::at("127.0.0.1:1".parse().expect("address"), 7, 1);
        Header { src: sample(), src_incarnation: 9, dst, message }
    }

    fn messages() -> Vec<Message<Identity>> {
        let other = || Identity::at("127.0.0.1:2".parse().expect("address"), 3, 0);
        vec![
            Message::Ping(1),
            Message::Ack(2),
            Message::PingReq { target: other(), probe_number: 3 },
            Message::IndirectPing { origin: other(), probe_number: 4 },
            Message::IndirectAck { target: other(), probe_number: 5 },
            Message::ForwardedAck { origin: other(), probe_number: 6 },
            Message::Announce,
            Message::Feed,
            Message::Gossip,
            Message::Broadcast,
            Message::TurnUndead,
        ]
    }

    #[test]
    fn headers_and_members_round_trip() {
        for message in messages() {
            let mut bytes = Vec::new();
            let sent = header(message);
            DatagramCodec.encode_header(&sent, &mut bytes).expect("enough capacity");
            let mut rest = bytes.as_slice();
            let received = DatagramCodec.decode_header(&mut rest).expect("valid");
            assert_eq!(received, sent);
            assert_eq!((received.src.profile, received.src.left), (sent.src.profile, true));
            assert!(rest.is_empty());
        }
        for state in [State::Alive, State::Suspect, State::Down] {
            let mut bytes = Vec::new();
            let sent = Member::new(sample(), 4, state);
            DatagramCodec.encode_member(&sent, &mut bytes).expect("enough capacity");
            let received = DatagramCodec.decode_member(bytes.as_slice()).expect("valid");
            assert_eq!(received, sent);
            assert_eq!(received.id().profile, sample().profile);
        }
    }

    #[test]
    fn truncated_headers_are_rejected() {
        for message in messages() {
            let mut bytes = Vec::new();
            DatagramCodec.encode_header(&header(message), &mut bytes).expect("enough capacity");
            for length in 0..bytes.len() {
                assert!(DatagramCodec.decode_header(&bytes[..length]).is_err(), "truncated to {length}");
            }
        }
    }

    /// Datagrams are untrusted input.
    #[test]
    fn fuzzed_datagrams_round_trip_or_are_rejected() {
        let mut seeds: Vec<Vec<u8>> = Vec::new();
        for message in messages() {
            let mut bytes = Vec::new();
            DatagramCodec.encode_header(&header(message), &mut bytes).expect("enough capacity");
            bytes.put_u16(1);
            DatagramCodec
                .encode_member(&Member::new(sample(), 4, State::Suspect), &mut bytes)
                .expect("enough capacity");
            seeds.push(bytes);
        }
        crate::testing::fuzz::run(&seeds, |datagram| {
            let mut rest = datagram;
            if let Ok(header) = DatagramCodec.decode_header(&mut rest) {
                let mut bytes = Vec::new();
                DatagramCodec.encode_header(&header, &mut bytes).expect("enough capacity");
                assert_eq!(DatagramCodec.decode_header(bytes.as_slice()), Ok(header));
            }
            let mut rest = rest.get(2..).unwrap_or_default();
            while let Ok(member) = DatagramCodec.decode_member(&mut rest) {
                let mut bytes = Vec::new();
                DatagramCodec.encode_member(&member, &mut bytes).expect("enough capacity");
                let decoded = DatagramCodec.decode_member(bytes.as_slice()).expect("valid");
                assert_eq!(
                    (decoded.id().profile.clone(), decoded.state()),
                    (member.id().profile.clone(), member.state())
                );
                assert!(bytes.len() <= IDENTITY_BYTES_MAX + 3, "{} bytes", bytes.len());
            }
        });
    }

    #[test]
    fn full_buffer_is_left_unchanged() {
        let mut buffer = [0_u8; 20];
        let mut remaining = &mut buffer[..];
        let full = DatagramCodec.encode_member(&Member::alive(sample()), &mut remaining);
        assert_eq!(full, Err(DatagramError::Full));
        assert_eq!(remaining.len(), 20);
    }

    #[test]
    fn control_characters_in_names_are_rejected() {
        let mut forged = sample();
        forged.profile.name = "n1\nERROR all is lost".into();
        let mut bytes = Vec::new();
        DatagramCodec.encode_member(&Member::alive(forged), &mut bytes).expect("enough capacity");
        assert_eq!(DatagramCodec.decode_member(bytes.as_slice()).err(), Some(DatagramError::Text));
    }

    #[test]
    fn conflicts_resolve_by_generation_then_version() {
        use foca::Identity as _;
        let old = sample();
        let earlier = Identity { life: 5, version: u32::MAX, ..sample() };
        assert!(old.win_addr_conflict(&earlier) && !earlier.win_addr_conflict(&old));
        let forced = old.changed(|identity| identity.left = true);
        assert!(forced.win_addr_conflict(&old), "{forced:?}");
        let renewed = old.renew().expect("renewal always succeeds");
        assert!(renewed.win_addr_conflict(&forced) && !renewed.left, "{renewed:?}");
        assert_eq!(renewed.generation(), old.generation(), "renewal keeps the generation");
    }
}
