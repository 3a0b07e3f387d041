//! The messages between members. Each variant documents its part in the protocol.

use std::fmt;
use std::net::SocketAddr;

use super::keyring::Key;
use super::member::{Claim, Intent, IntentKind, Name, Profile, State};
use super::user_event::TimedEvent;
use crate::coordinate::Coordinate;
use lictor_base::id::{Incarnation, LamportTime};
use lictor_base::time::Duration;

/// A gossip message. A datagram may carry several messages, and a stream normally carries one.
#[derive(Clone, Debug, PartialEq)]
pub enum Message {
    /// Asks a member whether it is alive. The member replies with [`Message::Ack`] on the same transport. The ping
    /// names its target, because another member may have taken over the address.
    Ping {
        /// The prober's sequence number for this probe.
        seq: u64,
        /// The member that the ping is for.
        target: Name,
        /// The member that sends the ping.
        from: Name,
        /// The address for the reply, if the ping is sent over a stream. The connection's source address cannot be
        /// used, because its port is ephemeral.
        reply_to: SocketAddr,
    },
    /// Answers a ping.
    Ack {
        /// The sequence number of the ping.
        seq: u64,
        /// The network coordinate of the sender, if it reports one.
        coordinate: Option<Box<Coordinate>>,
    },
    /// Asks the receiver to ping a third member, which did not answer the sender's own ping.
    IndirectPing {
        /// The prober's sequence number for this probe.
        seq: u64,
        /// The member to ping.
        target: Name,
        /// The address of the target.
        address: SocketAddr,
    },
    /// Reports to the prober that the target did not answer the indirect ping either. The nack also proves that the
    /// prober's own messages get through (Lifeguard, section IV-A).
    Nack {
        /// The sequence number of the indirect ping.
        seq: u64,
    },
    /// Claims that a member is alive. Only the member itself originates this claim, and other members forward it.
    Alive {
        /// The member.
        name: Name,
        /// The member's incarnation.
        incarnation: Incarnation,
        /// The member's address and tags.
        profile: Profile,
    },
    /// Claims that a member did not answer a probe.
    Suspect {
        /// The suspected member.
        name: Name,
        /// The incarnation that did not answer.
        incarnation: Incarnation,
        /// The member that raised this suspicion. Suspicions by different members confirm each other.
        from: Name,
    },
    /// Claims that a member is dead because it did not refute a suspicion in time.
    Dead {
        /// The dead member.
        name: Name,
        /// The incarnation that is dead.
        incarnation: Incarnation,
        /// The member that makes the claim.
        from: Name,
    },
    /// Claims that a member has left. Only the member itself originates this claim, and other members forward it.
    Left {
        /// The member.
        name: Name,
        /// The member's incarnation.
        incarnation: Incarnation,
    },
    /// Announces that a member will stay, leave or be removed.
    Intent {
        /// The member.
        name: Name,
        /// The intent.
        intent: Intent,
    },
    /// Carries a user event.
    Event(TimedEvent),
    /// Carries the sender's full state, as a push/pull request or its reply.
    PushPull(Box<PushPull>),
    /// Asks the receiver to look up a member's address by name. A member sends this when it finds that another address
    /// is using its name or ID.
    WhoIs {
        /// The sender's sequence number for this vote.
        seq: u64,
        /// The name to look up.
        name: Name,
    },
    /// Answers [`Message::WhoIs`].
    Known {
        /// The sequence number of the request.
        seq: u64,
        /// The address of the live member with the requested name, or `None` if the sender knows no such member.
        address: Option<SocketAddr>,
    },
    /// Asks the receiver to apply an operation to its keyring, or to report whether the operation is possible. The
    /// message is ignored unless it is encrypted.
    KeyRequest {
        /// The sender's sequence number for this request.
        seq: u64,
        /// The address to reply to, which is needed because a connection's source port is ephemeral.
        reply_to: SocketAddr,
        /// The operation.
        operation: KeyOperation,
        /// The keyring revision that the operation applies to. `None` requests a dry run, which changes nothing.
        revision: Option<u64>,
    },
    /// Answers [`Message::KeyRequest`].
    KeyReply {
        /// The sequence number of the request.
        seq: u64,
        /// The member that replies.
        from: Name,
        /// The revision of that member's keyring.
        revision: u64,
        /// The reason why the operation was rejected, or an empty string on success.
        error: String,
        /// The member's keys, starting with the primary key. Empty unless the request asked for them.
        keys: Vec<Key>,
    },
}

/// An operation on the keyrings of all members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyOperation {
    /// Lists the keys.
    List,
    /// Adds a key.
    Install(Key),
    /// Makes a key the primary key.
    Use(Key),
    /// Removes a key.
    Remove(Key),
}

impl KeyOperation {
    /// Returns the operation's key, or `None` for `List`.
    #[must_use]
    pub const fn key(&self) -> Option<&Key> {
        match self {
            Self::List => None,
            Self::Install(key) | Self::Use(key) | Self::Remove(key) => Some(key),
        }
    }

    /// Returns the number that encodes the operation in packets.
    pub(super) const fn number(&self) -> u8 {
        match self {
            Self::List => 0,
            Self::Install(_) => 1,
            Self::Use(_) => 2,
            Self::Remove(_) => 3,
        }
    }

    /// Decodes an operation from its number and key. Returns `None` if the combination is invalid.
    pub(super) fn numbered(number: u8, key: Option<Key>) -> Option<Self> {
        Some(match (number, key) {
            (0, None) => Self::List,
            (1, Some(key)) => Self::Install(key),
            (2, Some(key)) => Self::Use(key),
            (3, Some(key)) => Self::Remove(key),
            _ => return None,
        })
    }

    /// Returns the name of the operation.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        match self {
            Self::List => "list",
            Self::Install(_) => "install",
            Self::Use(_) => "use",
            Self::Remove(_) => "remove",
        }
    }
}

/// A member's full view of the pool, which is sent only over streams.
#[derive(Clone, Debug, PartialEq)]
pub struct PushPull {
    /// The requester's sequence number for this exchange.
    pub seq: u64,
    /// Whether this is the reply to a request.
    pub is_reply: bool,
    /// The sender.
    pub from: Name,
    /// The address to reply to.
    pub reply_to: SocketAddr,
    /// The sender's Lamport clock for intents.
    pub clock: LamportTime,
    /// The sender's Lamport clock for user events.
    pub event_clock: LamportTime,
    /// All members that the sender knows, including itself.
    pub members: Vec<Record>,
    /// Recent user events.
    pub events: Vec<TimedEvent>,
}

/// One member's entry in a push/pull message.
#[derive(Clone, Debug, PartialEq)]
pub struct Record {
    /// The member's name.
    pub name: Name,
    /// The member's incarnation.
    pub incarnation: Incarnation,
    /// The member's state, according to the sender.
    pub state: State,
    /// The member's address and tags.
    pub profile: Profile,
    /// How long the member has been live, or how long ago it failed or left. The age lets the whole pool remove a dead
    /// member at the same time, even if some receivers hear of the death late.
    pub age: Duration,
    /// The latest intent.
    pub intent: Option<Intent>,
}

impl Record {
    /// Returns the record as a claim.
    #[must_use]
    pub fn claim(&self) -> Claim {
        Claim { incarnation: self.incarnation, state: self.state, profile: Some(self.profile.clone()) }
    }
}

struct ShowProfile<'a>(&'a Profile);

impl fmt::Display for ShowProfile<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0.address)?;
        self.0.tags.iter().try_for_each(|(key, value)| write!(f, " {key}={value}"))
    }
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Alive => "alive",
            Self::Suspect => "suspect",
            Self::Dead => "dead",
            Self::Left => "left",
        })
    }
}

impl fmt::Display for Intent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = match self.kind {
            IntentKind::Stay => "stay",
            IntentKind::Leave => "leave",
            IntentKind::Forget => "forget",
        };
        write!(f, "{kind}@{} up-to={}", self.time, self.incarnation)
    }
}

impl fmt::Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ping { seq, target, from, .. } => write!(f, "Ping seq={seq} target={target} from={from}"),
            Self::Ack { seq, .. } => write!(f, "Ack seq={seq}"),
            Self::IndirectPing { seq, target, .. } => write!(f, "IndirectPing seq={seq} target={target}"),
            Self::Nack { seq } => write!(f, "Nack seq={seq}"),
            Self::Alive { name, incarnation, profile } => {
                write!(f, "Alive {name} inc={incarnation} {}", ShowProfile(profile))
            }
            Self::Suspect { name, incarnation, from } => write!(f, "Suspect {name} inc={incarnation} from={from}"),
            Self::Dead { name, incarnation, from } => write!(f, "Dead {name} inc={incarnation} from={from}"),
            Self::Left { name, incarnation } => write!(f, "Left {name} inc={incarnation}"),
            Self::Intent { name, intent } => write!(f, "Intent {name} {intent}"),
            Self::Event(TimedEvent { time, event }) => write!(f, "Event {}@{time}", event.name),
            Self::WhoIs { seq, name } => write!(f, "WhoIs {name} seq={seq}"),
            Self::Known { seq, address: Some(address) } => write!(f, "Known {address} seq={seq}"),
            Self::KeyRequest { seq, operation, revision, .. } => {
                let kind = if revision.is_some() { "KeyRequest" } else { "KeyRequest try" };
                write!(f, "{kind} {} seq={seq}", operation.name())
            }
            Self::KeyReply { seq, from, error, .. } if error.is_empty() => write!(f, "KeyReply {from} seq={seq}"),
            Self::KeyReply { seq, from, error, .. } => write!(f, "KeyReply {from} seq={seq}: {error}"),
            Self::Known { seq, address: None } => write!(f, "Known nobody seq={seq}"),
            Self::PushPull(state) => {
                let kind = if state.is_reply { "Reply" } else { "PushPull" };
                write!(f, "{kind} seq={} clock={} event-clock={}", state.seq, state.clock, state.event_clock)?;
                for record in &state.members {
                    write!(f, " {}:{}@{}", record.name, record.state, record.incarnation)?;
                }
                state.events.iter().try_for_each(|timed| write!(f, " event:{}@{}", timed.event.name, timed.time))
            }
        }
    }
}
