//! The requests of machines, and the signatures that authenticate them.

use lictor_base::codec;
use ring::signature::{ECDSA_P256_SHA256_ASN1, UnparsedPublicKey};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{Report, Role, Secret};

/// Evidence that the holder of a machine's key has sent a request on one TLS connection.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proof {
    /// The connection's TLS exporter value. The server that terminates the connection compares it with its own.
    pub binding: [u8; 32],
    /// The signature of the request's signed bytes: ECDSA with P-256 and SHA-256, in ASN.1 DER format.
    pub signature: Secret<Vec<u8>>,
}

impl Proof {
    fn verifies(&self, public_key: &[u8], message: &[u8]) -> bool {
        UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, public_key).verify(message, &self.signature.0).is_ok()
    }
}

/// A machine's request to trade a join token for an identity.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Enrollment {
    /// The join token's ID.
    pub token: Uuid,
    /// The join token's secret.
    pub secret: Secret<[u8; 32]>,
    /// The machine's node name.
    pub name: String,
    /// The machine's public key: an uncompressed point on the curve P-256.
    pub public_key: Vec<u8>,
    /// The role that the machine expects. It must be the join token's role.
    pub role: Role,
    /// The signature by the key in `public_key`.
    pub proof: Proof,
}

impl Enrollment {
    /// Returns the bytes to sign, which cover every field except the signature.
    #[must_use]
    pub fn signed_bytes(&self) -> Vec<u8> {
        let Self { token, secret, name, public_key, role, proof } = self;
        codec::encode(&("lictor enroll 1", proof.binding, token, secret, name, public_key, role))
    }

    /// Returns whether the presented key has signed the request.
    pub(crate) fn is_signed(&self) -> bool {
        self.proof.verifies(&self.public_key, &self.signed_bytes())
    }
}

/// A machine's request for a new certificate and the current credentials.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Renewal {
    /// The machine's node name.
    pub name: String,
    /// The role that the machine expects. It must be the recorded role.
    pub role: Role,
    /// The machine's current credentials.
    pub report: Report,
    /// The signature by the recorded key.
    pub proof: Proof,
}

impl Renewal {
    /// Returns the bytes to sign, which cover every field except the signature.
    #[must_use]
    pub fn signed_bytes(&self) -> Vec<u8> {
        let Self { name, role, report, proof } = self;
        codec::encode(&("lictor renew 1", proof.binding, name, role, report))
    }

    /// Returns whether `public_key` has signed the request.
    pub(crate) fn is_signed_by(&self, public_key: &[u8]) -> bool {
        self.proof.verifies(public_key, &self.signed_bytes())
    }
}
