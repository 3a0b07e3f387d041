//! Newtypes for counters and identifiers, so that a term cannot be passed where an index is expected.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

macro_rules! counter {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub struct $name(pub u64);

        impl $name {
            /// Returns the next value, saturating at the maximum. A counter never reaches the maximum in normal
            /// operation, but a hostile message may contain that value.
            #[must_use]
            pub const fn next(self) -> Self {
                Self(self.0.saturating_add(1))
            }

            /// Returns the previous value, saturating at zero.
            #[must_use]
            pub const fn prev(self) -> Self {
                Self(self.0.saturating_sub(1))
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

counter! {
    /// An index in the replicated log. The first entry has index 1, and 0 is the position before it. Indexes appear in
    /// the API as `CreateIndex`, `ModifyIndex` and `X-Consul-Index`.
    Index
}
counter! {
    /// A raft term (Raft thesis, section 3.3). Each term has at most one leader. Term 0 precedes the first election.
    Term
}
counter! {
    /// The ID of a client's call on this agent. The driver chooses the ID, which must be unique among the open calls.
    CallId
}
counter! {
    /// The ID of an open call, assigned by the agent. The call may come from a client or from another agent.
    Ticket
}
counter! {
    /// The sequence number of a disk write. Writes are numbered in the order in which they were requested.
    WriteSeq
}
counter! {
    /// The sequence number of a file task. A file task is a file operation that the driver performs for the agent.
    JobId
}
counter! {
    /// The sequence number of one run of a health check.
    CheckRunId
}
counter! {
    /// The local sequence number of a `lictor exec` job. Each agent numbers the jobs in the order in which it learns of
    /// them.
    RunId
}
counter! {
    /// The ID of an internal call, which the agent itself makes to its cluster.
    InternalCallId
}
counter! {
    /// The number of a heartbeat round. Each leader counts from 1. If a quorum acknowledges a round, the sender was
    /// still the leader when that round began.
    Round
}
counter! {
    /// The incarnation number of a gossip member (SWIM, section 4.2). Only the member itself increases this number. A
    /// claim about the member is outdated if it has a lower incarnation.
    Incarnation
}
counter! {
    /// A Lamport timestamp (Lamport, 1978). A new timestamp is greater than every timestamp that its creator has seen.
    /// The value 0 precedes all events.
    LamportTime
}

/// The stable identifier of a server in raft. The UUID is stored in the server's data directory, so the server keeps
/// its identity if its address changes.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct PeerId(pub Uuid);

impl PeerId {
    /// Returns a small readable identifier for tests and simulations: `PeerId::numbered(3)` prints as `n3`.
    #[must_use]
    pub const fn numbered(n: u64) -> Self {
        Self(Uuid::from_u128(n as u128))
    }
}

impl fmt::Display for PeerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.as_u128() {
            n @ 0..=0xffff => write!(f, "n{n}"),
            _ => self.0.fmt(f),
        }
    }
}

impl fmt::Debug for PeerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The UUID of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct SessionId(pub Uuid);

impl SessionId {
    /// Parses a session ID as the API accepts it, or returns `None` if it is invalid. See [`parse_uuid`].
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        text.parse().ok()
    }
}

impl FromStr for SessionId {
    type Err = UuidError;

    fn from_str(text: &str) -> Result<Self, UuidError> {
        parse_uuid(text).map(Self)
    }
}

impl fmt::Display for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The error returned when a string is not a valid UUID. The messages match Consul's.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum UuidError {
    /// The string is not 36 bytes long.
    #[error("UUID must be 36 characters")]
    Length,
    /// The string has more than four hyphens.
    #[error("UUID should have maximum of 4 \"-\"; got {0}")]
    Hyphens(usize),
    /// The string has an odd number of digits.
    #[error("Input (without hyphens) must be even length")]
    HalfByte,
    /// The string contains a byte that is not a hexadecimal digit.
    #[error("Invalid UUID: encoding/hex: invalid byte: U+{0:04X} {quoted:?}", quoted = char::from(*.0))]
    Digit(u8),
}

/// Parses a UUID in the same way as Consul's state store. The text must be 36 characters long, and the positions of the
/// hyphens do not matter.
///
/// A text with fewer than four hyphens has too many digits for a UUID, but is not an error. It yields the nil UUID,
/// which matches no object.
///
/// # Errors
/// Fails if the text has the wrong length, more than four hyphens, an odd number of digits, or an invalid digit.
pub fn parse_uuid(text: &str) -> Result<Uuid, UuidError> {
    if text.len() != 36 {
        return Err(UuidError::Length);
    }
    // Nearly every ID has the standard form, which parses ten times faster.
    if let Ok(uuid) = Uuid::try_parse(text) {
        return Ok(uuid);
    }

    let digits: Vec<u8> = text.bytes().filter(|byte| *byte != b'-').collect();
    let hyphens = text.len() - digits.len();
    if hyphens > 4 {
        return Err(UuidError::Hyphens(hyphens));
    }
    if !digits.len().is_multiple_of(2) {
        return Err(UuidError::HalfByte);
    }
    if let Some(other) = digits.iter().find(|digit| !digit.is_ascii_hexdigit()) {
        return Err(UuidError::Digit(*other));
    }
    Ok(Uuid::try_parse_ascii(&digits).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hyphen_positions_are_ignored_and_extra_digits_give_nil() {
        let text = "adf4238a-882b-9ddc-4a9d-5b6758e4159e";
        assert_eq!(SessionId::parse(text).map(|s| s.to_string()).as_deref(), Some(text));
        assert_eq!(SessionId::parse("ADF4238A882b9ddc-4a9d-5b67-58e4-159e"), SessionId::parse(text));
        for more in ["adf4238a882b9ddc4a9d5b6758e4159e0000", "adf4238a882b9ddc-4a9d-5b6758e4159e00"] {
            assert_eq!(parse_uuid(more), Ok(Uuid::nil()), "{more}");
        }
    }

    #[test]
    fn invalid_uuid_is_rejected_with_consuls_message() {
        for (text, why) in [
            ("", "UUID must be 36 characters"),
            ("nosuch", "UUID must be 36 characters"),
            ("adf4238a882b9ddc4a9d5b6758e4159e", "UUID must be 36 characters"),
            ("adf4238a-882b-9ddc-4a9d-5b6758-4159e", "UUID should have maximum of 4 \"-\"; got 5"),
            ("adf4238a-882b9ddc4a9d5b6758e4159e000", "Input (without hyphens) must be even length"),
            ("adf4238a-882b-9ddc-4a9d-5b6758e4159z", "Invalid UUID: encoding/hex: invalid byte: U+007A 'z'"),
        ] {
            assert_eq!(parse_uuid(text).map_err(|why| why.to_string()), Err(why.to_owned()), "{text}");
        }
    }

    #[test]
    fn counters_saturate() {
        assert_eq!(Index(0).prev(), Index(0));
        assert_eq!(Index(u64::MAX).next(), Index(u64::MAX));
        assert_eq!(Index(7).next().prev(), Index(7));
    }
}
