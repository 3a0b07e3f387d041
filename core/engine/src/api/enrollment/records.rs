//! The replicated records of enrollment. None of them contains a secret.

use std::fmt;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use uuid::Uuid;

use crate::time::Duration;

/// A value that `Debug` does not show.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Secret<T>(pub T);

impl Secret<[u8; 32]> {
    /// Returns the SHA-256 hash under which the cluster stores a join token's secret.
    #[must_use]
    pub fn hash(&self) -> [u8; 32] {
        Sha256::digest(self.0).into()
    }
}

impl<T> fmt::Debug for Secret<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("<hidden>")
    }
}

/// The role of a machine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
    /// A client agent.
    #[default]
    Client,
    /// A server.
    Server,
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Client => "client",
            Self::Server => "server",
        })
    }
}

/// The SHA-256 hash of a CA certificate in DER format. It is displayed in lowercase hexadecimal.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Fingerprint(pub [u8; 32]);

impl Fingerprint {
    /// Computes the fingerprint of a certificate.
    #[must_use]
    pub fn from_der(certificate: &[u8]) -> Self {
        Self(Sha256::digest(certificate).into())
    }
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Returns a short text that identifies a machine's public key. Gossip tags have little room, so it has only 96 bits.
pub(crate) fn key_digest(public_key: &[u8]) -> String {
    BASE64_STANDARD.encode(&Sha256::digest(public_key)[..12])
}

/// A certificate authority, without its key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Authority {
    /// The certificate, in DER format.
    pub certificate: Vec<u8>,
}

impl Authority {
    /// Returns the fingerprint of the certificate.
    #[must_use]
    pub fn fingerprint(&self) -> Fingerprint {
        Fingerprint::from_der(&self.certificate)
    }
}

/// The authorities that a cluster trusts. At most one of `next` and `previous` is set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Authorities {
    /// A counter that starts at 1, and rises with each rotation step.
    pub generation: u64,
    /// The authority that signs certificates.
    pub current: Authority,
    /// The authority that is trusted but does not sign yet.
    pub next: Option<Authority>,
    /// The authority that is still trusted but has stopped signing.
    pub previous: Option<Authority>,
}

impl Authorities {
    /// Returns all trusted authorities, with the current one first.
    pub fn trusted(&self) -> impl Iterator<Item = &Authority> {
        std::iter::once(&self.current).chain(&self.next).chain(&self.previous)
    }

    /// Returns the phase of the rotation.
    #[must_use]
    pub const fn phase(&self) -> Phase {
        match (&self.next, &self.previous) {
            (Some(_), _) => Phase::Trusting,
            (None, Some(_)) => Phase::Issuing,
            (None, None) => Phase::Stable,
        }
    }
}

/// The phase of a CA rotation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// No rotation is in progress.
    Stable,
    /// The machines are learning to trust the next authority.
    Trusting,
    /// The machines are replacing their certificates from the previous authority.
    Issuing,
}

/// A join token, without its secret.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinToken {
    /// The non-secret ID.
    pub id: Uuid,
    /// The role of the machines that the token enrolls.
    pub role: Role,
    /// The number of uses that the token was created with.
    pub uses: u32,
    /// The number of remaining uses.
    pub uses_left: u32,
    /// The wall-clock time at which the token expires, since the start of 1970.
    pub expires: Duration,
    /// Whether the machines may run named commands.
    pub exec: bool,
    /// The authority that the token's text pins.
    pub pin: Fingerprint,
}

/// The certificates and keys that a machine has stored and put into effect.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The cluster's authorities that the machine trusts, without the further CAs in its configuration.
    pub trusted: Vec<Fingerprint>,
    /// The authority that signed the machine's certificate.
    pub issuer: Fingerprint,
    /// The authorities whose keys the machine holds.
    pub keys: Vec<Fingerprint>,
}

/// The record of an enrolled agent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Machine {
    /// The node name. Names that differ only in case belong to the same machine.
    pub name: String,
    /// The role.
    pub role: Role,
    /// The public key: an uncompressed point on the curve P-256.
    pub public_key: Vec<u8>,
    /// The ID of the join token that enrolled the machine. It is nil for the first server.
    pub join_token: Uuid,
    /// Whether the machine may run named commands.
    pub exec: bool,
    /// The accessor of the machine's agent token.
    pub accessor: Uuid,
    /// The latest report. Until the first renewal, it describes the credentials of the enrollment.
    pub report: Report,
    /// The time of the enrollment or the latest renewal, on the cluster's clock.
    pub renewed_at: Duration,
}
