//! A server's answer, and the choice of the secrets that it contains.

use std::fmt;
use std::net::SocketAddr;

use lictor_base::codec;
use serde::{Deserialize, Serialize};

use super::limits::MAX_SERVERS;
use crate::api::Error;
use crate::api::agent::{Member, MemberStatus};
use crate::api::enrollment::{Grant, LIFETIME, Refusal, Role};
use crate::auto_encrypt::server_address;
use crate::log_text::truncate;
use crate::time::Duration;

/// The maximum length of a rejection's message, in bytes.
const MAX_MESSAGE_BYTES: usize = 1024;

/// A certificate authority with its private key.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CaKey {
    /// The certificate, in DER format.
    pub certificate: Vec<u8>,
    /// The private key, in DER format.
    pub key: Vec<u8>,
}

impl fmt::Debug for CaKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CaKey").finish_non_exhaustive()
    }
}

/// The answering server's own knowledge, from which [`Issuance::new`] selects what the machine may have.
pub struct ServerState<'a> {
    /// The server's node name.
    pub name: &'a str,
    /// The datacenter's name.
    pub datacenter: &'a str,
    /// The primary datacenter's name.
    pub primary_datacenter: &'a str,
    /// The cluster's DNS domain.
    pub domain: &'a str,
    /// The members of the LAN pool.
    pub members: &'a [Member],
    /// The LAN keyring, with the primary key first.
    pub lan_keys: Vec<Vec<u8>>,
    /// The WAN keyring, with the primary key first.
    pub wan_keys: Vec<Vec<u8>>,
    /// All CA keys that the server holds.
    pub ca_keys: Vec<CaKey>,
}

impl fmt::Debug for ServerState<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServerState").finish_non_exhaustive()
    }
}

/// The credentials that a machine receives.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Issuance {
    /// The recorded node name.
    pub name: String,
    /// The recorded role.
    pub role: Role,
    /// Whether the machine may run named commands.
    pub exec: bool,
    /// The datacenter's name.
    pub datacenter: String,
    /// The primary datacenter's name.
    pub primary_datacenter: String,
    /// The cluster's DNS domain.
    pub domain: String,
    /// The machine's certificate, followed by any intermediates, in DER format.
    pub chain: Vec<Vec<u8>>,
    /// The time until the certificate expires.
    pub lifetime: Duration,
    /// The certificates of all trusted CAs in DER format, with the signing one first.
    pub authorities: Vec<Vec<u8>>,
    /// The generation of the authorities.
    pub generation: u64,
    /// Whether the leader has decided, and has recorded the machine's report.
    pub is_from_leader: bool,
    /// The secret of the machine's agent token.
    pub agent_token: String,
    /// The secret of the token for DNS queries.
    pub dns_token: String,
    /// The LAN keyring, with the primary key first.
    pub lan_keys: Vec<Vec<u8>>,
    /// The WAN keyring, with the primary key first. It is empty for a client agent.
    pub wan_keys: Vec<Vec<u8>>,
    /// The addresses of the live servers' server ports, with the answering server's first.
    pub servers: Vec<SocketAddr>,
    /// The LAN gossip addresses of the same servers.
    pub gossip_addresses: Vec<SocketAddr>,
    /// The keys of those trusted CAs that the answering server holds. It is empty for a client agent.
    pub ca_keys: Vec<CaKey>,
}

impl fmt::Debug for Issuance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = f.debug_struct("Issuance");
        fields.field("name", &self.name).field("role", &self.role).field("generation", &self.generation);
        fields.finish_non_exhaustive()
    }
}

impl Issuance {
    /// Assembles the credentials for a grant and the certificate `chain` that was signed for it.
    #[must_use]
    pub fn new(grant: Grant, chain: Vec<Vec<u8>>, server: ServerState<'_>) -> Self {
        let authorities: Vec<_> = grant.authorities.trusted().map(|ca| ca.certificate.clone()).collect();
        // The key of a proposed CA stays here until the grant lists that CA. Such a grant also reflects every earlier
        // removal of a server.
        let mut ca_keys = server.ca_keys;
        ca_keys.retain(|key| grant.includes_keys() && authorities.contains(&key.certificate));

        // Forged members must not displace the only address that the machine has verified.
        let own = server.members.iter().filter(|member| member.name == server.name);
        let others = server.members.iter().filter(|member| member.name != server.name);
        let (servers, gossip_addresses) = own
            .chain(others.filter(|member| member.status == MemberStatus::Alive))
            .filter_map(|member| {
                Some((server_address(member, server.datacenter)?, SocketAddr::new(member.address, member.port)))
            })
            .take(MAX_SERVERS)
            .unzip();

        Self {
            name: grant.name,
            role: grant.role,
            exec: grant.exec,
            datacenter: server.datacenter.to_owned(),
            primary_datacenter: server.primary_datacenter.to_owned(),
            domain: server.domain.to_owned(),
            chain,
            lifetime: grant.lifetime,
            authorities,
            generation: grant.authorities.generation,
            is_from_leader: !grant.is_provisional,
            agent_token: grant.agent_token.0,
            dns_token: grant.dns_token.0,
            lan_keys: server.lan_keys,
            wan_keys: if grant.role == Role::Server { server.wan_keys } else { Vec::new() },
            servers,
            gossip_addresses,
            ca_keys,
        }
    }
}

/// The consequence of a [`Rejection`] for the machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RejectionKind {
    /// The request had no effect, and every server would refuse it.
    Final,
    /// The cluster does not know the machine's key, so the machine must enroll again.
    UnknownMachine,
    /// The request had no effect, and may succeed later or at another server.
    Unavailable,
    /// The cluster may have recorded the request. The machine must repeat it with the same key.
    Uncertain,
    /// The request had no effect, because a live member has the name. It can succeed once that member has failed.
    NameIsLive,
}

/// A server's reason for issuing nothing. Unlike [`Error`], its encoding is the same in every release.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rejection {
    /// The consequence for the machine.
    pub kind: RejectionKind,
    /// The problem and the remedy.
    pub message: String,
}

impl Rejection {
    /// Creates a rejection.
    #[must_use]
    pub fn new(kind: RejectionKind, message: impl Into<String>) -> Self {
        Self { kind, message: message.into() }
    }
}

impl From<Error> for Rejection {
    fn from(error: Error) -> Self {
        let kind = match error {
            Error::Enrollment(Refusal::UnknownMachine(_)) => RejectionKind::UnknownMachine,
            Error::Enrollment(Refusal::NameIsLive(_)) => RejectionKind::NameIsLive,
            Error::Enrollment(_) => RejectionKind::Final,
            Error::NoLeader | Error::Busy { .. } => RejectionKind::Unavailable,
            _ => RejectionKind::Uncertain,
        };
        Self::new(kind, error.to_string())
    }
}

/// A server's answer to a [`CredentialRequest`](super::CredentialRequest).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Answer(pub Result<Issuance, Rejection>);

impl Answer {
    /// Encodes the answer.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    /// Decodes an answer, and limits the lifetime and the message. Returns `None` if the answer is malformed.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut answer: Self = codec::decode(bytes).ok()?;
        match &mut answer.0 {
            Ok(issuance) => issuance.lifetime = issuance.lifetime.min(LIFETIME),
            Err(Rejection { message, .. }) => {
                *message = truncate(message, MAX_MESSAGE_BYTES).replace(char::is_control, " ");
            }
        }
        Some(answer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::enrollment::{Authorities, Authority, Secret};

    /// Returns what a server issues that holds the keys of a trusted CA and of a proposed one.
    fn issue(role: Role, is_provisional: bool) -> Issuance {
        issue_among(&[], role, is_provisional)
    }

    fn issue_among(members: &[Member], role: Role, is_provisional: bool) -> Issuance {
        let grant = Grant {
            name: "m1".to_owned(),
            role,
            public_key: Vec::new(),
            exec: false,
            agent_token: Secret("agent-secret".to_owned()),
            dns_token: Secret("dns-secret".to_owned()),
            authorities: Authorities { current: Authority { certificate: vec![1] }, ..Authorities::default() },
            lifetime: LIFETIME * 1000,
            is_provisional,
        };
        let server = ServerState {
            name: "s99",
            datacenter: "dc1",
            primary_datacenter: "dc1",
            domain: "consul",
            members,
            lan_keys: vec![vec![3]],
            wan_keys: vec![vec![4]],
            ca_keys: [1, 2].map(|byte| CaKey { certificate: vec![byte], key: vec![byte] }).into(),
        };
        Issuance::new(grant, Vec::new(), server)
    }

    #[test]
    fn only_a_confirmed_server_gets_keys_and_only_those_of_trusted_authorities() {
        assert_eq!(issue(Role::Server, false).ca_keys, [CaKey { certificate: vec![1], key: vec![1] }]);
        assert_eq!(issue(Role::Server, true).ca_keys, []);

        let client = issue(Role::Client, false);
        assert_eq!((client.ca_keys.len(), client.wan_keys.len(), client.lan_keys.len()), (0, 0, 1));
        assert!(!format!("{client:?}").contains("secret"));
    }

    #[test]
    fn answering_server_comes_first_among_any_number_of_servers() {
        let tags = [("role", "consul"), ("dc", "dc1"), ("port", "8300")];
        let server = |host: u8| Member {
            name: format!("s{host}"),
            address: [10, 0, 0, host].into(),
            port: 8301,
            tags: tags.map(|(key, value)| (key.to_owned(), value.to_owned())).into(),
            status: MemberStatus::Alive,
        };
        let issuance = issue_among(&(1..=99).map(server).collect::<Vec<_>>(), Role::Client, false);
        assert_eq!(issuance.servers.len(), MAX_SERVERS);
        assert_eq!(issuance.servers[0].to_string(), "10.0.0.99:8300");
        assert_eq!(issuance.gossip_addresses[0].to_string(), "10.0.0.99:8301");
    }

    #[test]
    fn decoding_limits_the_answer() {
        let round_trip = |result| Answer::decode(&Answer(result).encode()).unwrap().0;
        assert_eq!(round_trip(Ok(issue(Role::Client, false))).unwrap().lifetime, LIFETIME);

        let message =
            round_trip(Err(Rejection::new(RejectionKind::Final, "\u{1b}a".repeat(5000)))).unwrap_err().message;
        assert!(message.len() < 2 * MAX_MESSAGE_BYTES && !message.contains('\u{1b}'), "{message}");
    }
}
