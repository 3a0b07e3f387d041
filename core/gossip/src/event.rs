//! The inputs and outputs of the gossip state machine: received packets, packets to send, events for the driver, and
//! counters.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, SocketAddr};

use bytes::Bytes;

use super::keyring::Key;
use super::member::{Member, Name};
use super::packet::Malformed;
use super::user_event::TimedEvent;
use lictor_base::id::Incarnation;

/// A change in the pool, or a notification for the driver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A member has joined, or has returned after failing or leaving.
    Joined(Member),
    /// The tags of a member have changed.
    Updated(Member),
    /// A member has stopped responding without announcing that it would leave.
    Failed(Member),
    /// A member left, or was forced to leave after it failed.
    Left(Member),
    /// A member that had failed or left was removed from the member list.
    Reaped(Member),
    /// A member did not answer a probe.
    Suspected {
        /// The suspected member.
        name: Name,
        /// The member that raised the suspicion.
        from: Name,
    },
    /// The local member has refuted a claim that it was suspect or dead.
    Refuted {
        /// The incarnation of the refutation.
        incarnation: Incarnation,
    },
    /// Two addresses claim the same name. The member that was known first keeps the name.
    Conflict {
        /// The contested name, which may be the local member's.
        name: Name,
        /// The address that keeps the name.
        known: SocketAddr,
        /// The other address.
        claimed: SocketAddr,
    },
    /// Two members claim the same ID, because one was started from a copy of the other's data directory. The member
    /// that was seen first keeps the ID.
    IdConflict {
        /// The member that keeps the ID.
        known: Name,
        /// The address of `known`, the member that wins the ID conflict.
        at: SocketAddr,
        /// The other member.
        claimed_by: Name,
        /// The other member's address.
        claimed: SocketAddr,
    },
    /// A user event was received, or was fired by the local member. No event is delivered twice.
    UserEvent(TimedEvent),
    /// A join through the member at this address has succeeded.
    JoinSucceeded {
        /// The address that was joined.
        address: SocketAddr,
    },
    /// A join through this address has failed.
    JoinFailed {
        /// The address that could not be joined.
        address: SocketAddr,
        /// The reason for the failure.
        reason: JoinError,
    },
    /// The local member has lost a name conflict: a majority voted for another member with the same name, and that
    /// member answers pings.
    ///
    /// The local member stops sending messages. It does not announce that it is leaving, because the pool would then
    /// mark the winner as having left.
    NameLost {
        /// The address that keeps the name.
        holder: SocketAddr,
    },
    /// The local member has lost an ID conflict to another member, which still answers pings. The local member stops
    /// sending gossip, as it does after losing a name conflict.
    IdLost {
        /// The member that keeps the ID.
        holder: Name,
        /// The address of the member that keeps the ID.
        at: SocketAddr,
    },
    /// A packet from another pool was received. This is reported once per address.
    ForeignPacket {
        /// The sender's address.
        from: IpAddr,
    },
    /// A packet was rejected. This is reported once per address and reason. The sender is most likely an agent with a
    /// different gossip encryption key or version.
    RefusedPacket {
        /// The sender's address.
        from: IpAddr,
        /// The reason for the rejection.
        reason: Malformed,
    },
    /// A keyring operation has changed the local keyring. The driver must persist the keyring and then call
    /// [`Gossip::handle_keyring_stored`](super::Gossip::handle_keyring_stored).
    KeyringChanged {
        /// The keyring's new revision.
        revision: u64,
    },
    /// A pool-wide keyring operation has finished, or a staged change is waiting for the driver's decision.
    KeysAnswered {
        /// The ID that [`Gossip::begin_keys`](super::Gossip::begin_keys) returned.
        id: u64,
        /// The result.
        outcome: KeyOutcome,
    },
    /// The local member has left the pool, so the driver may stop.
    LeaveDone,
}

/// The result of an operation on the keyrings of all members.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyOutcome {
    /// The number of members that have not left.
    pub members: usize,
    /// The listed keys, each with the number of members that have it.
    pub keys: Vec<(Key, usize)>,
    /// The members that have not confirmed the operation, each with its error message.
    pub errors: BTreeMap<Name, String>,
}

/// The reason why a join failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JoinError {
    /// The driver could not open a stream to the address, for the given reason.
    Unreachable(String),
    /// No response arrived in time.
    Silent,
}

impl fmt::Display for JoinError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unreachable(reason) => reason.fmt(f),
            Self::Silent => f.write_str(
                "i/o timeout. Agents do not respond if their datacenter or gossip encryption key differs, if they do \
                 not trust this agent (see their log), or if they run Consul, which Lictor cannot join (see docs/guide/moving.md)",
            ),
        }
    }
}

/// A packet to send.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Transmit {
    /// A packet to send as a single datagram, which may be lost.
    Datagram {
        /// The receiver.
        to: SocketAddr,
        /// The packet.
        bytes: Bytes,
    },
    /// A packet to send over a connection that the driver opens or reuses. No response is expected on that connection.
    Stream {
        /// The receiver.
        to: SocketAddr,
        /// The packet.
        bytes: Bytes,
    },
}

/// A received packet, or a report that a packet could not be delivered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Received {
    /// A packet that was received as a datagram.
    Datagram {
        /// The sender.
        from: SocketAddr,
        /// The packet.
        bytes: Bytes,
    },
    /// A packet that was received over a connection.
    Stream {
        /// The sender's address. The port is ephemeral and has no meaning.
        from: SocketAddr,
        /// The packet.
        bytes: Bytes,
    },
    /// A [`Transmit::Stream`] could not be delivered.
    Unreachable {
        /// The receiver.
        to: SocketAddr,
        /// A short reason for operators, such as "connect: connection refused".
        reason: String,
    },
}

/// Counters accumulated since startup, for operators and tests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Packets dropped because they are damaged or are not gossip packets.
    pub malformed: u64,
    /// Packets dropped because their protocol version is not supported.
    pub version: u64,
    /// Packets dropped because they belong to another pool, or come from outside the allowed networks.
    pub foreign: u64,
    /// Packets dropped because they are not encrypted.
    pub unencrypted: u64,
    /// Packets dropped because they are encrypted and this member has no key.
    pub encrypted: u64,
    /// Packets dropped because no key decrypts them. They were encrypted with an unknown key, or modified.
    pub undecryptable: u64,
    /// Unexpected messages that were dropped, such as pings for other members, unsolicited replies, and messages on the
    /// wrong transport.
    pub unexpected: u64,
    /// User events dropped because they were too old, or because too many had the same Lamport time.
    pub events_dropped: u64,
    /// Members rejected because the pool is full, or because one packet added too many.
    pub members_refused: u64,
    /// Broadcasts and packets dropped because a queue was full.
    pub overflowed: u64,
    /// Probes that got no response.
    pub probes_failed: u64,
}
