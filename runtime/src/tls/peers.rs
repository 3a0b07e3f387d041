//! TLS between agents: what each side requires, and what a certificate proves.

use std::fmt;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
use lictor_core::wire::cluster_tag;
use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::{NoServerSessionStorage, ParsedCertificate};
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, ServerConfig};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::material::{ClientCertificates, provider};
use super::trust::Trust;
use super::verifier::AnyName;
use super::{Authority, Error, Issued, Material, endorsement};

/// What a peer has proven to be. Each counts for more than the ones before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum PeerIdentity {
    /// Nothing: the connection is not encrypted, or the peer has shown no certificate.
    Unknown,
    /// A member of this cluster: it knows a gossip key.
    Member,
    /// An agent of this cluster: its certificate is signed by a trusted authority.
    Agent,
    /// A server of another datacenter: its certificate has the name of servers there.
    ServerElsewhere,
    /// A server of this datacenter: its certificate also has the name of servers.
    Server,
}

impl fmt::Display for PeerIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Unknown => "an unknown peer",
            Self::Member => "a member",
            Self::Agent => "an agent",
            Self::ServerElsewhere => "a server in a remote datacenter",
            Self::Server => "a server",
        })
    }
}

/// What the certificate of a peer must prove before it is sent anything.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Proof {
    /// That a trusted authority has signed it.
    Agent,
    /// That it is a server of this datacenter.
    Server,
    /// That it is a server of another datacenter.
    ServerOf(String),
}

/// Requirements for connections between agents.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Policy {
    /// Accept messages only over TLS, and only from peers with a certificate.
    pub verify_incoming: bool,
    /// Send messages only over TLS, and only to peers with a certificate.
    pub verify_outgoing: bool,
    /// Send messages for servers only to peers whose certificate names a server, and, with `verify_incoming`, accept
    /// those of servers only from such peers. Implies `verify_outgoing`.
    pub verify_server_hostname: bool,
    /// Name in the certificates of this datacenter's servers, such as `server.dc1.consul`.
    pub server_name: String,
}

/// TLS of the connections between an agent and its peers. Clones share their certificates, which can be replaced while
/// connections are open.
#[derive(Clone, Debug)]
pub struct PeerTls(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    /// The name in the certificates of servers, as text and parsed. It does not change while an agent runs.
    name: String,
    server_name: ServerName<'static>,
    configurations: ArcSwap<Configurations>,
    /// The authority of a server with `auto_encrypt.allow_tls`.
    authority: OnceLock<Arc<Authority>>,
}

/// Configurations made from the same policy and certificates.
#[derive(Debug)]
struct Configurations {
    policy: Policy,
    material: Material,
    /// For inbound connections; `None` without a certificate.
    inbound: Option<Arc<ServerConfig>>,
    /// For outbound connections; `None` if they are not encrypted.
    outbound: Option<Outbound>,
}

#[derive(Debug)]
struct Outbound {
    /// Requires a certificate of a trusted authority.
    to_agents: Arc<ClientConfig>,
    /// Also requires the name of servers.
    to_servers: Arc<ClientConfig>,
}

impl PeerTls {
    /// Checks that the certificates suffice for the policy.
    ///
    /// # Errors
    /// If something is missing that the policy needs.
    pub fn new(policy: Policy, material: &Material) -> Result<Self, Error> {
        let server_name = ServerName::try_from(policy.server_name.clone()).map_err(|_| {
            Error::Incomplete(format!(
                "\"{}\" is not a valid DNS name for a certificate: check the domain setting",
                policy.server_name
            ))
        })?;
        let configurations = ArcSwap::from_pointee(Configurations::new(&policy, &server_name, material)?);
        Ok(Self(Arc::new(Shared { name: policy.server_name, server_name, configurations, authority: OnceLock::new() })))
    }

    /// Replaces the certificates for new connections. Open connections are not affected.
    ///
    /// # Errors
    /// If something is missing that the policy needs. The old certificates then stay.
    pub fn replace(&self, material: &Material) -> Result<(), Error> {
        self.replace_with(&self.0.configurations.load().policy, material)
    }

    /// Replaces the certificates and the policy, except for its `server_name`. Messages on open connections must meet the new
    /// policy too. Open outbound connections are not affected.
    ///
    /// # Errors
    /// If something is missing that the policy needs. The old policy and certificates then stay.
    pub fn replace_with(&self, policy: &Policy, material: &Material) -> Result<(), Error> {
        self.0.configurations.store(Arc::new(Configurations::new(policy, &self.0.server_name, material)?));
        Ok(())
    }

    /// Makes a server issue certificates to client agents. Call this before the agent starts. Only the first call has an
    /// effect.
    pub fn issue_with(&self, authority: Authority) {
        self.0.authority.get_or_init(|| Arc::new(authority));
    }

    /// Returns the authority of a server that issues certificates.
    pub(crate) fn authority(&self) -> Option<Arc<Authority>> {
        self.0.authority.get().cloned()
    }

    /// Returns the certificate that was loaded from files.
    pub(crate) fn own_certificate(&self) -> Option<Arc<CertifiedKey>> {
        self.0.configurations.load().material.identity.clone()
    }

    /// Returns the slot for the certificate of a client agent that uses `auto_encrypt`.
    pub(crate) fn issued(&self) -> Option<Arc<Issued>> {
        self.0.configurations.load().material.issued.clone()
    }

    /// Returns the acceptor for a certificate request, which does not ask the client for a certificate.
    pub(crate) fn entrance_acceptor(&self) -> Result<TlsAcceptor, String> {
        let configurations = self.0.configurations.load();
        // A reload may have changed the policy. Without this setting, any holder of a certificate could act as a server.
        if !configurations.policy.verify_server_hostname {
            return Err("verify_server_hostname is not set, which auto_encrypt.allow_tls requires".to_owned());
        }
        let config = configurations.material.server_asking(ClientCertificates::Ignored);
        config.map(TlsAcceptor::from).map_err(|error| error.to_string())
    }

    /// Returns the connector for a certificate request, and the name that the server must have.
    pub(crate) fn entrance_connector(&self) -> Option<(TlsConnector, ServerName<'static>)> {
        let material = &self.0.configurations.load().material;
        Some((material.client_trusting(material.roots.clone()?).into(), self.0.server_name.clone()))
    }

    /// Returns what a sender must have proven for its message to be accepted. Some messages only servers may send, of this datacenter
    /// or of any.
    pub(crate) fn required_sender(&self, is_from_servers: bool, is_from_elsewhere: bool) -> PeerIdentity {
        let policy = &self.0.configurations.load().policy;
        match (policy.verify_incoming, policy.verify_server_hostname && is_from_servers) {
            (false, _) => PeerIdentity::Unknown,
            (true, false) => PeerIdentity::Agent,
            (true, true) if is_from_elsewhere => PeerIdentity::ServerElsewhere,
            (true, true) => PeerIdentity::Server,
        }
    }

    /// Returns the tag that messages from this datacenter have.
    pub(crate) fn cluster_tag(&self) -> u32 {
        cluster_tag(self.name_parts().0)
    }

    /// Returns the datacenter and the domain in the name of servers, which is `server.<datacenter>.<domain>`.
    pub(crate) fn name_parts(&self) -> (&str, &str) {
        let rest = self.0.name.split_once('.').map_or("", |(_, rest)| rest);
        rest.split_once('.').unwrap_or((rest, ""))
    }

    /// Returns the name in the certificates of servers.
    pub(crate) fn server_name(&self) -> &str {
        &self.0.name
    }

    /// Returns the acceptor for inbound connections; `None` if there is no certificate.
    pub(crate) fn acceptor(&self) -> Option<TlsAcceptor> {
        self.0.configurations.load().inbound.clone().map(TlsAcceptor::from)
    }

    /// Returns whether the peer's certificate must name a server before it receives messages for servers.
    pub(crate) fn verifies_servers(&self) -> bool {
        self.0.configurations.load().policy.verify_server_hostname
    }

    /// Returns the connector for a peer, and the name to verify; `None` if connections are not encrypted.
    pub(crate) fn connector(&self, peer: IpAddr, proof: &Proof) -> Option<(TlsConnector, ServerName<'static>)> {
        let configurations = self.0.configurations.load();
        let outbound = configurations.outbound.as_ref()?;
        let name = match proof {
            Proof::Server => self.0.server_name.clone(),
            Proof::ServerOf(datacenter) => {
                let name = format!("server.{datacenter}.{}", self.name_parts().1);
                // No certificate is for our own name there.
                ServerName::try_from(name).unwrap_or_else(|_| self.0.server_name.clone())
            }
            // This name is not verified.
            Proof::Agent => return Some((outbound.to_agents.clone().into(), ServerName::from(peer))),
        };
        Some((outbound.to_servers.clone().into(), name))
    }

    /// Returns what the verified certificates of a connection prove.
    pub(crate) fn identity(&self, certificates: Option<&[CertificateDer<'_>]>) -> PeerIdentity {
        let Some([certificate, intermediates @ ..]) = certificates else { return PeerIdentity::Unknown };
        if endorsement::is_claimed(intermediates) {
            return PeerIdentity::Agent;
        }
        let parsed = ParsedCertificate::try_from(certificate);
        if parsed.is_ok_and(|parsed| verify_server_name(&parsed, &self.0.server_name).is_ok()) {
            return PeerIdentity::Server;
        }
        let domain = self.name_parts().1;
        let is_server = |name: &str| {
            let datacenter = name.strip_prefix("server.").and_then(|name| name.strip_suffix(domain)?.strip_suffix('.'));
            datacenter.is_some_and(|datacenter| !datacenter.is_empty() && !datacenter.contains('.'))
        };
        match webpki::EndEntityCert::try_from(certificate).is_ok_and(|parsed| parsed.valid_dns_names().any(is_server)) {
            true => PeerIdentity::ServerElsewhere,
            false => PeerIdentity::Agent,
        }
    }
}

impl Configurations {
    fn new(policy: &Policy, server_name: &ServerName<'static>, material: &Material) -> Result<Self, Error> {
        let mut material = material.clone();
        material.endorser = Some(server_name.clone());
        let encrypts = policy.verify_outgoing || policy.verify_server_hostname;
        let outgoing = if policy.verify_server_hostname { "verify_server_hostname" } else { "verify_outgoing" };
        for (required, key) in [(policy.verify_incoming, "verify_incoming"), (encrypts, outgoing)] {
            if required && material.roots.is_none() {
                return Err(Error::Incomplete(format!("{key} is enabled, so ca_file or ca_path must be set")));
            }
            // Servers open connections to client agents, too, so each agent accepts some.
            if required && !material.has_identity() {
                return Err(Error::Incomplete(format!(
                    "{key} is enabled, so cert_file and key_file must be set, even on client agents, unless these \
                     use auto_encrypt.tls"
                )));
            }
        }
        let clients = match (policy.verify_incoming, &material.roots) {
            (true, _) => ClientCertificates::Required,
            (false, Some(_)) => ClientCertificates::Optional,
            (false, None) => ClientCertificates::Ignored,
        };
        let mut inbound = material.has_identity().then(|| material.server_asking(clients)).transpose()?;
        if let Some(config) = inbound.as_mut().map(Arc::make_mut) {
            // A peer that keeps resuming its session would never have to present an unexpired certificate.
            config.session_storage = Arc::new(NoServerSessionStorage {});
            config.send_tls13_tickets = 0;
        }
        let outbound = material.roots.clone().filter(|_| encrypts).map(|roots| {
            let any_name =
                AnyName { trust: Trust { roots: roots.clone(), provider: provider() }, endorser: server_name.clone() };
            let to_agents = material.client_builder().dangerous().with_custom_certificate_verifier(Arc::new(any_name));
            Outbound { to_agents: material.with_identity(to_agents), to_servers: material.client_trusting(roots) }
        });
        Ok(Self { policy: policy.clone(), material, inbound, outbound })
    }
}
