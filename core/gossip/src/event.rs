//! The outputs of the machine: events for the owner, and packets to send.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, SocketAddr};

use bytes::Bytes;

use super::keyring::Key;
use super::member::{Member, Name};
use super::packet::Malformed;
use super::user_event::TimedEvent;
use lictor_base::id::Incarnation;

/// A change in the pool, or a message to the owner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A member that was not live before is live.
    Joined(Member),
    /// The tags of a member have changed.
    Updated(Member),
    /// A member has failed: it is gone without having left.
    Failed(Member),
    /// A member left, or was forced to leave after it failed.
    Left(Member),
    /// A member that was gone is removed from the list of members.
    Reaped(Member),
    /// A member did not answer a probe.
    Suspected {
        /// The suspected member.
        name: Name,
        /// The member that suspects it.
        from: Name,
    },
    /// Others suspected us or declared us dead, and we refuted it.
    Refuted {
        /// The incarnation of the refutation.
        incarnation: Incarnation,
    },
    /// Two addresses claim one name. The member that was known before keeps it.
    Conflict {
        /// The name: ours, or that of another member.
        name: Name,
        /// The address that keeps the name.
        known: SocketAddr,
        /// The other address.
        claimed: SocketAddr,
    },
    /// Two members claim one ID: one runs on a copy of the other's data. The member that was known before keeps it.
    IdConflict {
        /// The member that keeps the ID.
        known: Name,
        /// Its address.
        at: SocketAddr,
        /// The other member.
        claimed_by: Name,
        /// The other member's address.
        claimed: SocketAddr,
    },
    /// A user event arrived, or was fired here. No event is delivered twice.
    UserEvent(TimedEvent),
    /// The pool was joined through the member at this address.
    JoinSucceeded {
        /// The address.
        address: SocketAddr,
    },
    /// No member answered at this address.
    JoinFailed {
        /// The address.
        address: SocketAddr,
        /// The reason.
        reason: JoinError,
    },
    /// Most members mean another one by our name, and that one answers to it. From now on this member is silent. It
    /// does not announce that it leaves, because others would take that for the other member's.
    NameLost {
        /// The address that keeps the name.
        holder: SocketAddr,
    },
    /// Our ID belongs to another member, which answers. From now on this member is silent, as with a lost name.
    IdLost {
        /// The member that keeps the ID.
        holder: Name,
        /// Its address.
        at: SocketAddr,
    },
    /// A packet of another pool came from this address, for the first time.
    ForeignPacket {
        /// The address.
        from: IpAddr,
    },
    /// A packet from this address was refused for this reason, for the first time. Most likely its sender is an agent
    /// with another gossip encryption key, or of another version.
    RefusedPacket {
        /// The address.
        from: IpAddr,
        /// The reason.
        reason: Malformed,
    },
    /// Our keyring has changed, on behalf of some member. The owner stores it, and reports that to
    /// [`Gossip::handle_keyring_stored`](super::Gossip::handle_keyring_stored).
    KeyringChanged {
        /// The revision of the keyring since then.
        revision: u64,
    },
    /// An operation on the keyrings of all members is over.
    KeysAnswered {
        /// The number that [`Gossip::query_keys`](super::Gossip::query_keys) returned.
        id: u64,
        /// The result.
        outcome: KeyOutcome,
    },
    /// The member has left the pool: the owner may stop.
    LeaveDone,
}

/// The result of an operation on the keyrings of all members.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyOutcome {
    /// The number of members that have not left.
    pub members: usize,
    /// The listed keys, each with the number of members that have it.
    pub keys: Vec<(Key, usize)>,
    /// The members that have not confirmed the operation, each with the reason.
    pub errors: BTreeMap<Name, String>,
}

/// The reason why a join failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JoinError {
    /// The owner could not open a stream to the address, for this reason.
    Unreachable(String),
    /// No answer arrived in time.
    Silent,
}

impl fmt::Display for JoinError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unreachable(reason) => reason.fmt(f),
            Self::Silent => {
                f.write_str("i/o timeout. Agents do not respond if their datacenter or gossip encryption key differs")
            }
        }
    }
}

/// A packet to send.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Transmit {
    /// A packet for one datagram. It may get lost.
    Datagram {
        /// The receiver.
        to: SocketAddr,
        /// The packet.
        bytes: Bytes,
    },
    /// A packet for a connection, which the owner opens or reuses. No answer is expected on it.
    Stream {
        /// The receiver.
        to: SocketAddr,
        /// The packet.
        bytes: Bytes,
    },
}

/// A packet that has arrived, or could not be delivered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Received {
    /// The content of a datagram.
    Datagram {
        /// The sender.
        from: SocketAddr,
        /// The packet.
        bytes: Bytes,
    },
    /// A packet that came over a connection.
    Stream {
        /// The sender. Its port has no meaning.
        from: SocketAddr,
        /// The packet.
        bytes: Bytes,
    },
    /// A [`Transmit::Stream`] could not be delivered.
    Unreachable {
        /// The receiver.
        to: SocketAddr,
        /// The reason in a few words for an operator ("connect: connection refused").
        reason: String,
    },
}

/// Counters since the start, for operators and tests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Packets dropped because they are damaged, or no packets of this protocol.
    pub malformed: u64,
    /// Packets dropped for their protocol version.
    pub version: u64,
    /// Packets dropped because they belong to another pool.
    pub foreign: u64,
    /// Packets dropped because they are not encrypted.
    pub unencrypted: u64,
    /// Packets dropped because they are encrypted, and there is no key.
    pub encrypted: u64,
    /// Packets dropped because no key fits: they were encrypted with another one, or tampered with.
    pub undecryptable: u64,
    /// Messages dropped as unexpected: pings for other members, answers that nobody asked for, messages on the wrong
    /// transport.
    pub unexpected: u64,
    /// User events dropped as too old, or too many of one Lamport time.
    pub events_dropped: u64,
    /// Members refused because the pool is full, or because too many of them came at once.
    pub members_refused: u64,
    /// Broadcasts and packets dropped because a queue was full.
    pub overflowed: u64,
    /// Probes that nobody answered.
    pub probes_failed: u64,
}
