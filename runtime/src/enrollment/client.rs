//! The machine's side of enrollment and renewal.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use lictor_core::api::enrollment::{Enrollment, Fingerprint, Proof, Renewal, Report, Role, Secret};
use lictor_core::enrollment::limits::{ANSWER_TIMEOUT, MAX_ANSWER_BYTES, MAX_SERVERS, REQUEST_TIMEOUT};
use lictor_core::enrollment::{
    Answer, Claim, CredentialRequest, Greeting, Hello, Issuance, JoinToken, Rejection, RejectionKind, server_name,
};
use lictor_tls::tls_cause;
use rcgen::{KeyPair, PublicKeyData as _, SigningKey as _};
use rustls::CertificateError;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;
use tokio_rustls::client::TlsStream;

use super::BINDING_LABEL;
use super::failure::{ExchangeError, Failure};
use crate::error::describe;
use crate::message::{read_message, write_message};
use crate::source::Source;
use crate::tls::{explain, pinned_connector, verify_signed};

/// The timeout for resolving a name, and for connecting to one address.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// The cluster that a machine asks.
#[derive(Clone, Debug)]
pub struct Target {
    /// The datacenter's name.
    pub datacenter: String,
    /// The cluster's DNS domain.
    pub domain: String,
    /// The addresses to try in order, as `host:port`. Each is a server's server port or LAN gossip port.
    pub servers: Vec<String>,
    /// The CAs that may have signed the server's certificate. The machine asks for the first.
    pub pins: Vec<Fingerprint>,
    /// The agent's listening address, from which connections should come.
    pub source: Option<SocketAddr>,
}

impl Target {
    /// Returns the cluster that a join token describes.
    #[must_use]
    pub fn from_join_token(token: &JoinToken) -> Self {
        Self {
            datacenter: token.datacenter.clone(),
            domain: token.domain.clone(),
            servers: token.servers.clone(),
            pins: vec![token.pin],
            source: None,
        }
    }
}

/// The basis of a machine's request.
#[derive(Clone, Debug)]
pub enum Purpose<'a> {
    /// The machine trades a join token for an identity.
    Enroll {
        /// The join token.
        token: &'a JoinToken,
        /// The role that the machine expects.
        role: Role,
    },
    /// The machine proves its recorded key.
    Renew {
        /// The role that the machine expects.
        role: Role,
        /// The credentials that are in effect.
        report: Report,
    },
}

/// A machine's request.
#[derive(Debug)]
pub struct Application<'a> {
    /// The node name.
    pub name: &'a str,
    /// The machine's key, on the curve P-256.
    pub key: &'a KeyPair,
    /// Additional IP addresses for the certificate.
    pub addresses: Vec<IpAddr>,
    /// The basis of the request.
    pub purpose: Purpose<'a>,
}

impl Application<'_> {
    /// Returns the request for the connection whose exporter value is `binding`.
    pub(super) fn sign(&self, binding: [u8; 32]) -> Result<CredentialRequest, rcgen::Error> {
        let name = self.name.to_owned();
        let proof = Proof { binding, signature: Secret::default() };
        let claim = match self.purpose.clone() {
            Purpose::Enroll { token, role } => {
                let public_key = self.key.public_key_raw().to_vec();
                let secret = token.secret.clone();
                let mut enrollment = Enrollment { token: token.id, secret, name, public_key, role, proof };
                enrollment.proof.signature = Secret(self.key.sign(&enrollment.signed_bytes())?);
                Claim::Enroll(enrollment)
            }
            Purpose::Renew { role, report } => {
                let mut renewal = Renewal { name, role, report, proof };
                renewal.proof.signature = Secret(self.key.sign(&renewal.signed_bytes())?);
                Claim::Renew(renewal)
            }
        };
        Ok(CredentialRequest { claim, addresses: self.addresses.clone() })
    }

    /// Checks that the credentials fit this machine, so that a faulty answer cannot replace working ones.
    fn check(&self, target: &Target, issuance: &Issuance) -> Result<(), String> {
        let (Purpose::Enroll { role, .. } | Purpose::Renew { role, .. }) = self.purpose;
        let is_same_cluster =
            server_name(&issuance.datacenter, &issuance.domain) == server_name(&target.datacenter, &target.domain);
        if issuance.role != role || !is_same_cluster {
            return Err("they are for another role or datacenter".to_owned());
        }

        let (Some(certificate), Some(authority)) = (issuance.chain.first(), issuance.authorities.first()) else {
            return Err("a certificate is missing".to_owned());
        };
        let certificate = CertificateDer::from(&**certificate);
        let name = ServerName::try_from(format!("{role}.{}.{}", issuance.datacenter, issuance.domain));
        let name = name.map_err(|error| error.to_string())?;
        verify_signed(&certificate, &CertificateDer::from(&**authority), &name, UnixTime::now())
            .map_err(|error| explain(&error).unwrap_or_else(|| error.to_string()))?;
        let parsed = ParsedCertificate::try_from(&certificate).map_err(|error| error.to_string())?;
        if *parsed.subject_public_key_info() != *self.key.subject_public_key_info() {
            return Err("the certificate is for another key".to_owned());
        }
        Ok(())
    }
}

/// Enrolls a machine or renews its credentials. Tries each address once, until a server issues credentials or the cluster
/// refuses the request. Sends the request only to a peer that has a server's certificate from a pinned CA.
///
/// # Errors
///
/// Fails if no server has issued credentials. The error has the reason for each address.
pub async fn exchange(target: &Target, application: &Application<'_>) -> Result<Issuance, ExchangeError> {
    let mut error = ExchangeError::default();
    let mut tried = Vec::new();
    for server in &target.servers {
        let addresses = resolve(server).await.unwrap_or_else(|failure| {
            error.failures.push((server.clone(), failure));
            Vec::new()
        });
        for address in addresses {
            if tried.contains(&address) {
                continue;
            }
            tried.push(address);
            let failure = match Box::pin(exchange_with(address, target, application)).await {
                Ok(issuance) => return Ok(issuance),
                Err(failure) => failure,
            };
            let is_decision = failure.is_decision();
            error.failures.push((address.to_string(), failure));
            if is_decision {
                return Err(error);
            }
        }
    }
    Err(error)
}

async fn resolve(server: &str) -> Result<Vec<SocketAddr>, Failure> {
    if let Ok(address) = server.parse() {
        return Ok(vec![address]);
    }
    match timeout(CONNECT_TIMEOUT, lookup_host(server)).await {
        Ok(Ok(addresses)) => Ok(addresses.take(MAX_SERVERS).collect()),
        Ok(Err(error)) => Err(unreachable(&error)),
        Err(_) => Err(Failure::Unreachable(format!("its name was not resolved within {CONNECT_TIMEOUT:?}"))),
    }
}

fn unreachable(error: &io::Error) -> Failure {
    Failure::Unreachable(explain(error).unwrap_or_else(|| describe(error)))
}

async fn exchange_with(
    server: SocketAddr,
    target: &Target,
    application: &Application<'_>,
) -> Result<Issuance, Failure> {
    let (mut stream, binding) = connect(server, target).await?;
    let request = application.sign(binding).map_err(|error| {
        Failure::Rejected(Rejection::new(RejectionKind::Unavailable, format!("cannot sign the request: {error}")))
    })?;
    let issuance = ask(&mut stream, &request).await?;
    let unusable = |why| Failure::uncertain(format!("the issued credentials cannot be used: {why}"));
    application.check(target, &issuance).map_err(unusable)?;
    Ok(issuance)
}

/// Connects to a server and verifies it. Returns the connection and its exporter value.
pub(super) async fn connect(server: SocketAddr, target: &Target) -> Result<(TlsStream<TcpStream>, [u8; 32]), Failure> {
    let late = |limit: Duration| Failure::Unreachable(format!("no answer within {limit:?}"));
    let connected = target.source.map_or_default(Source::new).connect(server, CONNECT_TIMEOUT).await;
    let stream = connected.map_err(|_| late(CONNECT_TIMEOUT))?.map_err(|error| unreachable(&error))?;
    let stream = timeout(REQUEST_TIMEOUT, handshake(stream, target)).await.map_err(|_| late(REQUEST_TIMEOUT))??;
    let binding = stream.get_ref().1.export_keying_material([0; 32], BINDING_LABEL, None);
    Ok((stream, binding.map_err(|error| Failure::Unreachable(error.to_string()))?))
}

async fn handshake(mut stream: TcpStream, target: &Target) -> Result<TlsStream<TcpStream>, Failure> {
    let hello = Hello { wanted: target.pins.first().copied().unwrap_or_default() };
    stream.set_nodelay(true).map_err(|error| unreachable(&error))?;
    stream.write_all(&hello.encode()).await.map_err(|_| Failure::NoEntrance)?;
    match stream.read_u8().await.ok().and_then(Greeting::decode) {
        Some(Greeting::Ready) => {}
        Some(greeting) => return Err(Failure::TurnedAway(greeting)),
        None => return Err(Failure::NoEntrance),
    }

    let name = server_name(&target.datacenter, &target.domain);
    let parsed = ServerName::try_from(name.clone()).map_err(|_| Failure::NotAServer(name.clone()))?;
    pinned_connector(&target.pins).connect(parsed, stream).await.map_err(|error| match tls_cause(&error) {
        Some(rustls::Error::InvalidCertificate(why)) => match why {
            CertificateError::UnknownIssuer => Failure::OtherCluster,
            CertificateError::Expired
            | CertificateError::ExpiredContext { .. }
            | CertificateError::NotValidYet
            | CertificateError::NotValidYetContext { .. } => Failure::ClockSkew,
            _ => Failure::NotAServer(name),
        },
        _ => unreachable(&error),
    })
}

/// Sends a request to a verified server, and reads the answer.
pub(super) async fn ask(stream: &mut TlsStream<TcpStream>, request: &CredentialRequest) -> Result<Issuance, Failure> {
    let asking = async {
        write_message(stream, &request.encode()).await?;
        read_message(stream, MAX_ANSWER_BYTES).await
    };
    let why = match timeout(ANSWER_TIMEOUT, asking).await {
        Ok(Ok(bytes)) => match Answer::decode(&bytes) {
            Some(answer) => return answer.0.map_err(Failure::Rejected),
            None => "the answer is malformed".to_owned(),
        },
        Ok(Err(error)) => format!("the connection failed before the answer: {}", describe(&error)),
        Err(_) => format!("no answer within {ANSWER_TIMEOUT:?}"),
    };
    Err(Failure::uncertain(format!("{why}: try again, which costs no further use of a join token")))
}
