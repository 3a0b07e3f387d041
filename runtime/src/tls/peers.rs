//! Configures TLS between agents. This module defines what each side requires of the other, and which role a
//! certificate proves.

mod trial;

use std::collections::BTreeSet;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use arc_swap::ArcSwap;
use lictor_core::io::NameSettings;
use lictor_core::status::Inspection;
use lictor_core::wire::cluster_tag;
use lictor_tls::provider;
use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::{NoServerSessionStorage, ParsedCertificate};
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, ServerConfig};
use tokio::sync::watch;
use tokio_rustls::{TlsAcceptor, TlsConnector};

pub(crate) use self::trial::Trial;
use super::material::ClientCertificates;
use super::rejections::{Rejected, Rejections};
use super::trust::Trust;
use super::verifier::AnyName;
use super::{Authority, Error, Issued, Material, endorsement};

/// The role that a peer has proved, ordered from least to most trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum PeerIdentity {
    /// An unauthenticated peer: the connection is not encrypted, or the peer presented no certificate.
    Unknown,
    /// A cluster member, which has proved that it has a gossip key.
    Member,
    /// An agent whose certificate is signed by a trusted CA.
    Agent,
    /// A server in this datacenter. Its certificate contains the local server name, such as `server.dc1.consul`.
    Server,
}

impl fmt::Display for PeerIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Unknown => "an unknown peer",
            Self::Member => "a member",
            Self::Agent => "an agent",
            Self::Server => "a server",
        })
    }
}

/// The role that a peer must prove with its certificate. No message is sent to the peer before it has done so.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Proof {
    /// Any agent whose certificate is signed by a trusted CA.
    Agent,
    /// A server in this datacenter.
    Server,
    /// A server in the named remote datacenter.
    ServerOf(String),
}

/// The TLS requirements for connections between agents.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Policy {
    /// Whether to accept messages only over TLS, and only from peers that present a certificate.
    pub verify_incoming: bool,
    /// Whether to send messages only over TLS, and only to peers that present a certificate.
    pub verify_outgoing: bool,
    /// Whether a peer must prove that it is a server by having `server_name` in its certificate. If set, this agent
    /// sends server-only messages only to such peers. With `verify_incoming`, it also accepts these messages only from
    /// such peers. `Some(true)` implies `verify_outgoing`. With `None`, the agent decides for each datacenter.
    pub verify_server_hostname: Option<bool>,
    /// The name in the certificates of this datacenter's servers, such as `server.dc1.consul`.
    pub server_name: String,
}

impl Policy {
    /// Returns whether any connection between agents must use TLS.
    #[must_use]
    pub fn requires_tls(&self) -> bool {
        self.verify_incoming || self.verify_outgoing || self.verify_server_hostname == Some(true)
    }
}

/// The TLS configuration for connections between an agent and its peers. Clones share the same certificates, which can
/// be replaced while connections are open.
#[derive(Clone, Debug)]
pub struct PeerTls(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    /// The name in server certificates, as text. `server_name` holds the parsed form. The name cannot change while the
    /// agent runs.
    name: String,
    server_name: ServerName<'static>,
    configurations: ArcSwap<Configurations>,
    /// The CA that issues certificates to client agents. It is set only on a server with `auto_encrypt.allow_tls`.
    authority: OnceLock<Arc<Authority>>,
    rejections: Mutex<Rejections>,
    /// What the agent must know of the current configurations.
    name_settings: watch::Sender<NameSettings>,
    /// The cluster tags of the datacenters whose servers the agent has decided to verify.
    verified: ArcSwap<BTreeSet<u32>>,
}

/// The rustls configurations built from one policy and one set of certificates.
#[derive(Debug)]
struct Configurations {
    policy: Policy,
    material: Material,
    /// The configuration for inbound connections, or `None` if this agent has no certificate.
    inbound: Option<Arc<ServerConfig>>,
    /// The configurations for outbound connections, or `None` if they are not encrypted.
    outbound: Option<Outbound>,
    /// The value of [`Inspection::tls_revision`].
    revision: Option<u64>,
    /// The value of [`Inspection::distrusts_own`].
    distrusts_own: bool,
}

#[derive(Debug)]
struct Outbound {
    /// The TLS client configuration for connections to any agent. It accepts any certificate that is signed by a
    /// trusted CA.
    to_agents: Arc<ClientConfig>,
    /// The TLS configuration for connections to servers. The peer's certificate must be signed by a trusted CA and must
    /// contain the expected server name.
    to_servers: Arc<ClientConfig>,
}

impl PeerTls {
    /// Builds the TLS configuration for `policy` from the certificates in `material`.
    ///
    /// # Errors
    ///
    /// Fails if the server name is invalid, or if `material` lacks a CA or a certificate that the policy requires.
    pub fn new(policy: Policy, material: &Material) -> Result<Self, Error> {
        let server_name = ServerName::try_from(policy.server_name.clone()).map_err(|_| {
            Error::Incomplete(format!(
                "\"{}\" is not a valid DNS name for a certificate: check the domain setting",
                policy.server_name
            ))
        })?;
        let configurations = ArcSwap::from_pointee(Configurations::new(&policy, &server_name, material)?);
        let name_settings = watch::Sender::new(configurations.load().name_settings(&policy.server_name));
        Ok(Self(Arc::new(Shared {
            name: policy.server_name,
            server_name,
            configurations,
            authority: OnceLock::new(),
            rejections: Mutex::default(),
            name_settings,
            verified: ArcSwap::default(),
        })))
    }

    /// Checks a new policy and new certificates, and returns a function that applies them and cannot fail.
    ///
    /// The policy's `server_name` is ignored. The new policy also applies to messages that arrive on open inbound
    /// connections. Open outbound connections are not affected.
    ///
    /// # Errors
    /// Fails if `material` lacks a CA or a certificate that the policy requires.
    pub fn prepare(&self, policy: &Policy, material: &Material) -> Result<impl FnOnce() + Send + use<>, Error> {
        let configurations = Arc::new(Configurations::new(policy, &self.0.server_name, material)?);
        let tls = self.clone();
        Ok(move || {
            let name_settings = configurations.name_settings(&tls.0.name);
            tls.0.configurations.store(configurations);
            tls.0.name_settings.send_replace(name_settings);
            tls.rejections().note_replaced();
        })
    }

    /// Records in `inspection` whether certificates are refused, and whether `auto_encrypt` is failing.
    pub fn inspect(&self, inspection: &mut Inspection) {
        let configurations = self.0.configurations.load();
        inspection.tls_revision = configurations.revision;
        inspection.distrusts_own = configurations.distrusts_own;
        inspection.is_refused = self.rejections().has(Rejected::Own);
        inspection.refuses_peer = self.rejections().has(Rejected::Peer);
        inspection.unrenewed = self.issued().filter(|issued| issued.is_failing()).map(|issued| issued.time_left());
    }

    /// Returns the settings for [`Input::ServerName`](lictor_core::io::Input::ServerName), which change at each reload.
    pub(crate) fn name_settings(&self) -> watch::Receiver<NameSettings> {
        self.0.name_settings.subscribe()
    }

    /// Sets the datacenters whose servers are verified if the policy leaves that to the agent.
    pub(crate) fn verify_servers(&self, datacenters: &BTreeSet<String>) {
        self.0.verified.store(Arc::new(datacenters.iter().map(|name| cluster_tag(name)).collect()));
    }

    /// Returns whether the current certificate has the server name, and this datacenter has decided to verify it.
    #[must_use]
    pub fn relies_on_server_name(&self) -> bool {
        self.0.name_settings.borrow().has_name == Some(true) && self.0.verified.load().contains(&self.cluster_tag())
    }

    pub(crate) fn rejections(&self) -> MutexGuard<'_, Rejections> {
        self.0.rejections.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records that a connection to `peer` failed because of a certificate. A refused `auto_encrypt` certificate is
    /// renewed.
    pub(crate) fn note_rejected(&self, peer: SocketAddr, whose: Rejected) {
        self.rejections().note(peer, whose);
        if let Some(issued) = self.issued().filter(|_| whose == Rejected::Own) {
            issued.note_refused();
        }
    }

    /// Enables a server to issue certificates to client agents with `authority`. Call this before the agent starts.
    /// Only the first call has an effect.
    pub fn issue_with(&self, authority: Authority) {
        self.0.authority.get_or_init(|| Arc::new(authority));
    }

    /// Returns this server's `auto_encrypt` CA, or `None` if the server does not issue certificates.
    pub(crate) fn authority(&self) -> Option<Arc<Authority>> {
        self.0.authority.get().cloned()
    }

    /// Returns this agent's certificate, if it was loaded from a file.
    pub(crate) fn own_certificate(&self) -> Option<Arc<CertifiedKey>> {
        self.0.configurations.load().material.identity.clone()
    }

    /// Returns the shared container for this agent's `auto_encrypt` certificate, or `None` if the agent does not use
    /// such a certificate.
    pub(crate) fn issued(&self) -> Option<Arc<Issued>> {
        self.0.configurations.load().material.issued.clone()
    }

    /// Returns the acceptor for `auto_encrypt` certificate requests. This acceptor does not require a client
    /// certificate.
    pub(crate) fn entrance_acceptor(&self) -> Result<TlsAcceptor, String> {
        let configurations = self.0.configurations.load();
        // Otherwise any holder of an issued certificate could act as a server.
        if !self.verifies_servers(self.cluster_tag()) {
            return Err(format!(
                "auto_encrypt.allow_tls requires verify_server_hostname: give all servers a certificate for {}, and do \
                 not set it to false",
                self.0.name
            ));
        }
        let config = configurations.material.server_asking(ClientCertificates::Ignored);
        config.map(TlsAcceptor::from).map_err(|error| error.to_string())
    }

    /// Returns the connector for `auto_encrypt` certificate requests, together with the server name to verify. Returns
    /// `None` if no CA is configured.
    pub(crate) fn entrance_connector(&self) -> Option<(TlsConnector, ServerName<'static>)> {
        let material = &self.0.configurations.load().material;
        Some((material.client_trusting(material.roots.clone()?).into(), self.0.server_name.clone()))
    }

    /// Returns whether every sender of a message must present a certificate.
    pub(crate) fn verifies_incoming(&self) -> bool {
        self.0.configurations.load().policy.verify_incoming
    }

    /// Returns the cluster tag that identifies messages from this datacenter.
    pub(crate) fn cluster_tag(&self) -> u32 {
        cluster_tag(self.name_parts().0)
    }

    /// Returns the datacenter and the domain from the server name, which has the form `server.<datacenter>.<domain>`.
    pub(crate) fn name_parts(&self) -> (&str, &str) {
        name_parts(&self.0.name)
    }

    /// Returns the name that the certificates of this datacenter's servers must have.
    pub(crate) fn server_name(&self) -> &str {
        &self.0.name
    }

    /// Returns the acceptor for inbound connections, or `None` if this agent has no certificate.
    pub(crate) fn acceptor(&self) -> Option<TlsAcceptor> {
        self.0.configurations.load().inbound.clone().map(TlsAcceptor::from)
    }

    /// Returns whether the servers of the datacenter with this cluster tag must have their name in their certificates.
    pub(crate) fn verifies_servers(&self, cluster: u32) -> bool {
        let setting = self.0.configurations.load().policy.verify_server_hostname;
        setting.unwrap_or_else(|| self.0.verified.load().contains(&cluster))
    }

    /// Returns whether outbound connections use TLS.
    pub(crate) fn encrypts(&self) -> bool {
        self.0.configurations.load().outbound.is_some()
    }

    /// Returns the connector for a peer, together with the name to verify. Returns `None` if outbound connections are
    /// not encrypted.
    pub(crate) fn connector(&self, peer: IpAddr, proof: &Proof) -> Option<(TlsConnector, ServerName<'static>)> {
        let configurations = self.0.configurations.load();
        let outbound = configurations.outbound.as_ref()?;
        let name = match proof {
            Proof::Server => self.0.server_name.clone(),
            Proof::ServerOf(datacenter) => {
                let name = format!("server.{datacenter}.{}", self.name_parts().1);
                // If the name is invalid, fall back to the local server name. No remote server has a certificate with
                // that name.
                ServerName::try_from(name).unwrap_or_else(|_| self.0.server_name.clone())
            }
            // `to_agents` does not verify the name, so the peer's address serves as a placeholder.
            Proof::Agent => return Some((outbound.to_agents.clone().into(), ServerName::from(peer))),
        };
        Some((outbound.to_servers.clone().into(), name))
    }

    /// Returns the peer's identity, based on its certificate chain. The chain must already have been verified.
    pub(crate) fn identity(&self, certificates: Option<&[CertificateDer<'_>]>) -> PeerIdentity {
        let Some(chain @ [_, ..]) = certificates else { return PeerIdentity::Unknown };
        let parsed = operators_certificate(chain).and_then(|certificate| ParsedCertificate::try_from(certificate).ok());
        let is_server = parsed.is_some_and(|parsed| verify_server_name(&parsed, &self.0.server_name).is_ok());
        if is_server { PeerIdentity::Server } else { PeerIdentity::Agent }
    }

    /// Returns the cluster tags of the datacenters for whose server name a verified certificate chain is valid.
    pub(crate) fn datacenters_served(&self, certificates: Option<&[CertificateDer<'_>]>) -> Vec<u32> {
        let certificate = certificates.and_then(operators_certificate);
        let Some(parsed) = certificate.and_then(|it| webpki::EndEntityCert::try_from(it).ok()) else {
            return Vec::new();
        };
        let own_domain = self.name_parts().1;
        let cluster_of = |name: &str| {
            let name = name.to_ascii_lowercase();
            let (datacenter, domain) = name_parts(&name);
            let is_server = name.starts_with("server.") || name.starts_with("*.");
            (is_server && domain.eq_ignore_ascii_case(own_domain)).then(|| cluster_tag(datacenter))
        };
        parsed.valid_dns_names().filter_map(cluster_of).collect()
    }
}

/// Splits `server.<datacenter>.<domain>` into the datacenter and the domain.
fn name_parts(name: &str) -> (&str, &str) {
    let rest = name.split_once('.').map_or("", |(_, rest)| rest);
    rest.split_once('.').unwrap_or((rest, ""))
}

/// Returns the first certificate of a chain, unless it comes from `auto_encrypt`, whose names prove nothing.
fn operators_certificate<'a, 'der>(chain: &'a [CertificateDer<'der>]) -> Option<&'a CertificateDer<'der>> {
    let (certificate, intermediates) = chain.split_first()?;
    (!endorsement::is_claimed(intermediates)).then_some(certificate)
}

impl Configurations {
    fn new(policy: &Policy, server_name: &ServerName<'static>, material: &Material) -> Result<Self, Error> {
        let mut material = material.clone();
        material.endorser = Some(server_name.clone());
        let requires_names = policy.verify_server_hostname == Some(true);
        let encrypts = policy.verify_outgoing || requires_names;
        let outgoing = if requires_names { "verify_server_hostname" } else { "verify_outgoing" };
        for (required, key) in [(policy.verify_incoming, "verify_incoming"), (encrypts, outgoing)] {
            if required && material.roots.is_none() {
                return Err(Error::Incomplete(format!("{key} is enabled, so ca_file or ca_path must be set")));
            }
            // Client agents also need a certificate, because servers open connections to them.
            if required && !material.has_identity() {
                return Err(Error::Incomplete(format!(
                    "{key} is enabled, so cert_file and key_file must be set. This also applies to client agents, \
                     because servers connect to them: create a certificate with `lictor tls cert create -client`, or \
                     set auto_encrypt.tls here and auto_encrypt.allow_tls on the servers"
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
            // Disable session resumption, which would let a peer keep connecting after its certificate has expired.
            config.session_storage = Arc::new(NoServerSessionStorage {});
            config.send_tls13_tickets = 0;
        }
        let outbound = material.roots.clone().filter(|_| encrypts).map(|roots| {
            let any_name =
                AnyName { trust: Trust { roots: roots.clone(), provider: provider() }, endorser: server_name.clone() };
            let to_agents = material.client_builder().dangerous().with_custom_certificate_verifier(Arc::new(any_name));
            Outbound { to_agents: material.with_identity(to_agents), to_servers: material.client_trusting(roots) }
        });
        let revision = policy.requires_tls().then(|| trial::revision(policy, &material));
        let distrusts_own = policy.requires_tls() && trial::distrusts_own(&material);
        Ok(Self { policy: policy.clone(), material, inbound, outbound, revision, distrusts_own })
    }

    fn name_settings(&self, server_name: &str) -> NameSettings {
        NameSettings {
            domain: name_parts(server_name).1.to_ascii_lowercase(),
            has_name: self.policy.requires_tls().then(|| self.material.has_name(server_name)),
            is_disabled: self.policy.verify_server_hostname == Some(false),
        }
    }
}
