//! A machine's request, and the checks that the server applies before it asks the cluster.

use std::net::IpAddr;

use lictor_base::codec;
use serde::{Deserialize, Serialize};

use crate::api::Call;
use crate::api::enrollment::{Enrollment, Refusal, Renewal, Request, Role};
use crate::auto_encrypt::Names;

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
    /// Additional DNS names for the certificate.
    pub dns_names: Vec<String>,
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

    /// Checks what the cluster cannot: the connection and the additional names. `binding` is the exporter value of the
    /// connection on which the request has arrived.
    ///
    /// # Errors
    /// Fails if the proof was made for another connection, or if a name is not allowed.
    pub fn check(&self, binding: &[u8; 32], domain: &str) -> Result<(), Refusal> {
        let (Claim::Enroll(Enrollment { proof, .. }) | Claim::Renew(Renewal { proof, .. })) = &self.claim;
        if proof.binding != *binding {
            return Err(Refusal::BadProof);
        }
        additional_names(&self.dns_names, &self.addresses, domain).map(drop).map_err(Refusal::Invalid)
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
/// Fails if an additional name is not allowed. The rules are those of [`Names::new`].
pub fn certificate_names(
    role: Role,
    datacenter: &str,
    domain: &str,
    dns_names: &[String],
    addresses: &[IpAddr],
) -> Result<Names, String> {
    let names = additional_names(dns_names, addresses, domain)?;
    Ok(names.with_defaults(&format!("{role}.{datacenter}.{domain}")))
}

fn additional_names(dns_names: &[String], addresses: &[IpAddr], domain: &str) -> Result<Names, String> {
    Names::new(dns_names, addresses, domain).map_err(|why| why.replace("auto_encrypt.", "the request's "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_role_adds_the_server_name() {
        let names = |role, wanted: &str| certificate_names(role, "dc1", "Consul.", &[wanted.to_owned()], &[]);
        assert_eq!(names(Role::Client, "a").unwrap().dns, ["a", "client.dc1.consul", "localhost"]);
        assert_eq!(names(Role::Server, "a").unwrap().dns, ["a", "localhost", "server.dc1.consul"]);
        assert_eq!(server_name("dc1", "Consul."), "server.dc1.consul");
        for role in [Role::Client, Role::Server] {
            for wanted in ["server.dc1.consul", "Server.dc2.consul.", "*.dc1.consul"] {
                assert!(names(role, wanted).is_err(), "{role} {wanted}");
            }
        }
    }

    #[test]
    fn truncated_requests_are_malformed() {
        let claim = Claim::Enroll(Enrollment::default());
        let request = CredentialRequest { claim, dns_names: vec!["a".to_owned()], addresses: Vec::new() };
        let bytes = request.encode();
        assert_eq!(CredentialRequest::decode(&bytes), Some(request));
        assert!((0..bytes.len()).all(|length| CredentialRequest::decode(&bytes[..length]).is_none()));
    }
}
