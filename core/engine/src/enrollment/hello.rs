//! The messages before the TLS handshake.
//!
//! Nothing authenticates them. A [`Hello`] only selects among the server's own CAs, and a [`Greeting`] only explains why
//! there is no handshake.

use crate::api::enrollment::{Authorities, Fingerprint};

/// The first byte of a connection to the entrance.
pub const ENTRANCE: u8 = b'J';

/// The version of the exchange. A change to any of its messages needs a new version.
const VERSION: u8 = 1;

/// A machine's first message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hello {
    /// The CA under which the machine expects the server's certificate.
    pub wanted: Fingerprint,
}

impl Hello {
    /// The encoded size. It exceeds a frame's header, so an agent without an entrance closes the connection at once.
    pub const BYTES: usize = 34;

    /// Encodes the message.
    #[must_use]
    pub fn encode(&self) -> [u8; Self::BYTES] {
        let mut bytes = [0; Self::BYTES];
        bytes[..2].copy_from_slice(&[ENTRANCE, VERSION]);
        bytes[2..].copy_from_slice(&self.wanted.0);
        bytes
    }

    /// Decodes the message. Returns `None` for another version.
    #[must_use]
    pub const fn decode(bytes: [u8; Self::BYTES]) -> Option<Self> {
        match bytes {
            [ENTRANCE, VERSION, wanted @ ..] => Some(Self { wanted: Fingerprint(wanted) }),
            _ => None,
        }
    }

    /// Returns the CAs under which a server may identify itself, in order of preference. The wanted CA comes first while
    /// the cluster trusts it, so that join tokens and absent machines keep working until a rotation ends.
    pub fn candidates(&self, authorities: &Authorities) -> impl Iterator<Item = Fingerprint> + use<> {
        let is_trusted = authorities.trusted().any(|authority| authority.fingerprint() == self.wanted);
        is_trusted.then_some(self.wanted).into_iter().chain([authorities.current.fingerprint()])
    }
}

/// The one-byte reply to a [`Hello`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Greeting {
    /// The TLS handshake follows.
    Ready = 0xE0,
    /// The agent is a client agent.
    ClientAgent = 0xE1,
    /// The server has no enrolled identity, or the port belongs to the WAN pool.
    NotEnrolling = 0xE2,
    /// The server has not loaded the cluster's state yet.
    Starting = 0xE3,
    /// The server does not hold the key of the current CA.
    LacksKey = 0xE4,
    /// A limit of [`Admission`](super::limits::Admission) has been reached.
    Busy = 0xE5,
    /// The source is outside the networks of the LAN pool.
    ForbiddenSource = 0xE6,
    /// The server does not support the version of the exchange.
    OtherVersion = 0xE7,
}

impl Greeting {
    /// Decodes the reply. Returns `None` if the byte comes from another protocol.
    #[must_use]
    pub fn decode(byte: u8) -> Option<Self> {
        let all = [
            Self::Ready,
            Self::ClientAgent,
            Self::NotEnrolling,
            Self::Starting,
            Self::LacksKey,
            Self::Busy,
            Self::ForbiddenSource,
            Self::OtherVersion,
        ];
        all.into_iter().find(|greeting| *greeting as u8 == byte)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::enrollment::Authority;

    #[test]
    fn other_versions_are_recognized() {
        let hello = Hello { wanted: Fingerprint([7; 32]) };
        let mut bytes = hello.encode();
        assert_eq!(Hello::decode(bytes), Some(hello));
        bytes[1] += 1;
        assert_eq!(Hello::decode(bytes), None);
    }

    #[test]
    fn server_identifies_itself_only_under_trusted_authorities() {
        let [current, previous, retired] = [1, 2, 3].map(|byte| Authority { certificate: vec![byte] });
        let authorities =
            Authorities { generation: 3, current: current.clone(), next: None, previous: Some(previous.clone()) };
        let candidates =
            |wanted: &Authority| Hello { wanted: wanted.fingerprint() }.candidates(&authorities).collect::<Vec<_>>();
        assert_eq!(candidates(&previous), [previous.fingerprint(), current.fingerprint()]);
        assert_eq!(candidates(&retired), [current.fingerprint()]);
    }
}
