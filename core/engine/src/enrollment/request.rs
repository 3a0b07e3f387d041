//! A machine's request, and the checks that the server applies before it asks the cluster.

use std::net::IpAddr;

use lictor_base::codec;
use serde::{Deserialize, Serialize};

use crate::api::Call;
use crate::api::enrollment::{Enrollment, Refusal, Renewal, Request, Role};
use crate::auto_encrypt::{MAX_NAMES, Names};

/// The part of a request that the cluster verifies. No other request can pass through the entrance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Claim {
    /// The machine has a join token.
    Enroll(Enrollment),
    /// The machine has a recorded key.
    Renew(Renewal),
}

/// A machine's request for a certificate and the other credentials.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CredentialRequest {
    /// The machine's identity and its proof.
    pub claim: Claim,
    /// Additional IP addresses for the certificate.
    pub addresses: Vec<IpAddr>,
}

impl CredentialRequest {
    /// Encodes the request.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    /// Decodes a request. Returns `None` if it is malformed.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        codec::decode(bytes).ok()
    }

    /// Returns the node name that the machine claims.
    #[must_use]
    pub fn name(&self) -> &str {
        match &self.claim {
            Claim::Enroll(Enrollment { name, .. }) | Claim::Renew(Renewal { name, .. }) => name,
        }
    }

    /// Checks what the cluster cannot: the connection and the number of addresses. `binding` is the exporter value of
    /// the connection on which the request has arrived.
    ///
    /// # Errors
    /// Fails if the proof was made for another connection, or if there are too many addresses.
    pub fn check(&self, binding: &[u8; 32]) -> Result<(), Refusal> {
        let (Claim::Enroll(Enrollment { proof, .. }) | Claim::Renew(Renewal { proof, .. })) = &self.claim;
        if proof.binding != *binding {
            return Err(Refusal::BadProof);
        }
        check_addresses(&self.addresses).map_err(Refusal::Invalid)
    }

    /// Returns the call that asks the cluster. Submit it only if [`check`](Self::check) succeeds.
    #[must_use]
    pub fn call(&self) -> Call {
        Call::new(match self.claim.clone() {
            Claim::Enroll(enrollment) => Request::Enroll(enrollment),
            Claim::Renew(renewal) => Request::Renew(renewal),
        })
    }
}

/// Returns the name that identifies the servers of a datacenter, such as `server.dc1.consul`.
#[must_use]
pub fn server_name(datacenter: &str, domain: &str) -> String {
    format!("server.{datacenter}.{}", domain.trim_end_matches('.')).to_ascii_lowercase()
}

/// Returns all names in a machine's certificate. Only `role` can add the [server name](server_name), so it must come from
/// the machine's record.
///
/// # Errors
/// Fails if there are too many addresses.
pub fn certificate_names(role: Role, datacenter: &str, domain: &str, addresses: &[IpAddr]) -> Result<Names, String> {
    check_addresses(addresses)?;
    let names = Names { dns: Vec::new(), ips: addresses.to_vec() };
    Ok(names.with_defaults(&format!("{role}.{datacenter}.{domain}")))
}

fn check_addresses(addresses: &[IpAddr]) -> Result<(), String> {
    if addresses.len() > MAX_NAMES {
        return Err(format!("a certificate may have at most {MAX_NAMES} additional addresses: configure fewer"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_role_adds_the_server_name() {
        let names = |role| certificate_names(role, "dc1", "Consul.", &[]).unwrap().dns;
        assert_eq!(names(Role::Client), ["client.dc1.consul", "localhost"]);
        assert_eq!(names(Role::Server), ["localhost", "server.dc1.consul"]);
        assert_eq!(server_name("dc1", "Consul."), "server.dc1.consul");
    }

    #[test]
    fn truncated_requests_are_malformed() {
        let claim = Claim::Enroll(Enrollment::default());
        let request = CredentialRequest { claim, addresses: vec![IpAddr::from([127, 0, 0, 2])] };
        let bytes = request.encode();
        assert_eq!(CredentialRequest::decode(&bytes), Some(request));
        assert!((0..bytes.len()).all(|length| CredentialRequest::decode(&bytes[..length]).is_none()));
    }
}
