//! The body of a packet. `docs/reference/peer-protocol.md` has the layout.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use bytes::{Buf, BufMut};

use super::member::{Claim, Profile, Record, State, is_label};
use super::suspicion::ACCUSER_COUNT_MAX;
use super::table::{BUCKET_COUNT, Digests};
use crate::id::{Incarnation, Nanos, NodeId};
use crate::limits::NAME_SIZE_MAX;

const CLAIM_SIZE: usize = 25;
const RECORD_SIZE_MIN: usize = CLAIM_SIZE + 8 + 18 + 3;
pub(super) const RECORD_SIZE_MAX: usize = RECORD_SIZE_MIN + 3 * NAME_SIZE_MAX;

/// A body without its records: the addressee, a kind with its argument, and the update count.
pub(super) const BASE_SIZE: usize = CLAIM_SIZE + 9 + 1;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Message {
    /// A probe, with the sender's clock.
    Ping(Nanos),
    /// Echoes a ping's clock.
    Ack(Nanos),
    /// Replaces `Ack` when either side has the wrong session for the other.
    Hello(Nanos),
    /// Asks the receiver to probe a member.
    IndirectPing(NodeId),
    /// That member answered.
    IndirectAck(NodeId),
    /// That member did not answer.
    Nack(NodeId),
    /// Only carries updates.
    Updates,
    /// Asks for the buckets that differ, starting at a member.
    Sync(NodeId, Box<Digests>),
    /// Answers `Sync`, and names the member to continue at; zero at the end.
    Page(NodeId),
}

/// A record and, if it is a suspicion, the members whose own probes failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Update {
    pub(super) record: Record,
    pub(super) accusers: Vec<NodeId>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Packet {
    /// The sender's view of the receiver. Any packet thus tells a suspect to refute, which
    /// implements Lifeguard's buddy system.
    pub(super) to: Claim,
    pub(super) from: Record,
    pub(super) message: Message,
    pub(super) updates: Vec<Update>,
}

impl Claim {
    fn encode(self, out: &mut Vec<u8>) {
        out.put_u64_le(self.id.0);
        out.put_u64_le(self.incarnation);
        out.put_u64_le(self.session);
        out.put_u8(self.state as u8);
    }

    fn decode(input: &mut &[u8]) -> Option<Self> {
        Some(Self {
            id: NodeId(word(input).filter(|id| *id != 0)?),
            incarnation: word(input)?,
            session: word(input)?,
            state: State::from_code(byte(input)?)?,
        })
    }
}

impl Record {
    pub(super) fn size(&self) -> usize {
        RECORD_SIZE_MIN + self.profile.labels().map(str::len).iter().sum::<usize>()
    }

    fn encode(&self, out: &mut Vec<u8>) {
        self.claim.encode(out);
        out.put_u64_le(self.profile.directory.0);
        out.put_u128(match self.profile.address.ip() {
            IpAddr::V4(ip) => ip.to_ipv6_mapped().to_bits(),
            IpAddr::V6(ip) => ip.to_bits(),
        });
        out.put_u16_le(self.profile.address.port());
        for label in self.profile.labels() {
            out.put_u8(label.len() as u8);
            out.put_slice(label.as_bytes());
        }
    }

    fn decode(input: &mut &[u8]) -> Option<Self> {
        let claim = Claim::decode(input)?;
        let directory = Incarnation(word(input)?);
        let ip = Ipv6Addr::from_bits(input.try_get_u128().ok()?).to_canonical();
        let profile = Arc::new(Profile {
            directory,
            address: SocketAddr::new(ip, input.try_get_u16_le().ok()?),
            name: label(input)?,
            rack: label(input)?,
            version: label(input)?,
        });
        (!ip.is_multicast()).then_some(Self { claim, profile })
    }
}

impl Update {
    pub(super) fn size(&self) -> usize {
        self.record.size() + 1 + 8 * self.accusers.len()
    }

    fn decode(input: &mut &[u8]) -> Option<Self> {
        let record = Record::decode(input)?;
        let count = byte(input).filter(|count| usize::from(*count) <= ACCUSER_COUNT_MAX)?;
        let accusers = (0..count).map(|_| word(input).map(NodeId)).collect::<Option<_>>()?;
        Some(Self { record, accusers })
    }
}

impl Packet {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(BASE_SIZE + RECORD_SIZE_MAX);
        self.to.encode(&mut out);
        self.from.encode(&mut out);
        let (kind, argument) = match self.message {
            Message::Ping(clock) => (1, clock.0),
            Message::Ack(clock) => (2, clock.0),
            Message::Hello(clock) => (3, clock.0),
            Message::IndirectPing(id) => (4, id.0),
            Message::IndirectAck(id) => (5, id.0),
            Message::Nack(id) => (6, id.0),
            Message::Updates => (7, 0),
            Message::Sync(id, _) => (8, id.0),
            Message::Page(id) => (9, id.0),
        };
        out.put_u8(kind);
        out.put_u64_le(argument);
        if let Message::Sync(_, digests) = &self.message {
            digests.iter().for_each(|digest| out.put_u32_le(*digest));
        }
        out.put_u8(self.updates.len() as u8);
        for update in &self.updates {
            update.record.encode(&mut out);
            out.put_u8(update.accusers.len() as u8);
            update.accusers.iter().for_each(|id| out.put_u64_le(id.0));
        }
        out
    }

    /// Ignores trailing bytes, which are padding.
    pub(super) fn decode(mut body: &[u8]) -> Option<Self> {
        let input = &mut body;
        let (to, from) = (Claim::decode(input)?, Record::decode(input)?);
        let message = match (byte(input)?, word(input)?) {
            (1, clock) => Message::Ping(Nanos(clock)),
            (2, clock) => Message::Ack(Nanos(clock)),
            (3, clock) => Message::Hello(Nanos(clock)),
            (4, id) => Message::IndirectPing(NodeId(id)),
            (5, id) => Message::IndirectAck(NodeId(id)),
            (6, id) => Message::Nack(NodeId(id)),
            (7, 0) => Message::Updates,
            (8, id) => {
                let mut digests = Box::new([0; BUCKET_COUNT]);
                for digest in digests.iter_mut() {
                    *digest = input.try_get_u32_le().ok()?;
                }
                Message::Sync(NodeId(id), digests)
            }
            (9, id) => Message::Page(NodeId(id)),
            _ => return None,
        };
        let updates = (0..byte(input)?).map(|_| Update::decode(input)).collect::<Option<_>>()?;
        Some(Self { to, from, message, updates })
    }
}

fn byte(input: &mut &[u8]) -> Option<u8> {
    input.try_get_u8().ok()
}

fn word(input: &mut &[u8]) -> Option<u64> {
    input.try_get_u64_le().ok()
}

fn label(input: &mut &[u8]) -> Option<String> {
    let size = usize::from(byte(input)?);
    let text = str::from_utf8(input.split_off(..size)?).ok()?;
    is_label(text).then(|| text.to_owned())
}
