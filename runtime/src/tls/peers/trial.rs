//! Makes trial handshakes, which show whether a new connection between two agents would work.
//!
//! A trial is an ordinary TLS handshake, so it works with agents of any release. The peer's chain is verified only
//! afterwards, so that one handshake gives both sides' verdicts. Nothing is sent on the connection.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use lictor_core::api::tls::{Certificate, Findings};
use lictor_tls::{explain, provider, tls_cause};
use rustls::client::ResolvesClientCert;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::sign::CertifiedKey;
use rustls::{AlertDescription, DigitallySignedStruct, RootCertStore, SignatureScheme};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio_rustls::TlsConnector;
use x509_parser::prelude::{FromDer as _, X509Name};

use super::{PeerTls, Policy};
use crate::error::describe;
use crate::tls::authority::expiry;
use crate::tls::trust::{self, Trust};
use crate::tls::{Material, endorsement};

/// The maximum number of trusted CAs that are named for one agent.
const MAX_TRUSTED: usize = 16;

/// The maximum number of characters in the name of a CA.
const MAX_NAME_CHARS: usize = 128;

/// An agent's TLS settings at one moment.
#[derive(Debug, Default)]
pub(crate) struct Trial {
    material: Material,
    is_required: bool,
    /// The name that servers must prove, if this agent verifies it.
    server_name: Option<ServerName<'static>>,
}

impl Trial {
    /// Captures the current settings. `tls` is `None` for an agent without TLS.
    pub(crate) fn new(tls: Option<&PeerTls>) -> Self {
        let Some(tls) = tls else { return Self::default() };
        let configurations = tls.0.configurations.load();
        Self {
            material: configurations.material.clone(),
            is_required: configurations.policy.requires_tls(),
            server_name: tls.verifies_servers(tls.cluster_tag()).then(|| tls.0.server_name.clone()),
        }
    }

    /// Describes this agent as a peer would see it.
    pub(crate) fn own_findings(&self) -> Findings {
        let chain = self.own_certificate().map_or_default(|own| own.cert.clone());
        let roots = self.material.roots.as_deref().map_or_default(RootCertStore::subjects);
        Findings { certificate: summarize(&chain), trusted: names(roots.iter().map(AsRef::as_ref)), ..self.blank() }
    }

    /// Returns the findings about a peer that has not answered.
    pub(crate) fn unanswered(&self, why: String) -> Findings {
        Findings { silence: Some(why), ..self.blank() }
    }

    /// Makes a handshake on a new connection to the agent at `peer`.
    pub(crate) async fn run(
        &self,
        stream: impl AsyncRead + AsyncWrite + Unpin,
        peer: IpAddr,
        is_server: bool,
    ) -> Findings {
        let recorder =
            Arc::new(Recorder { own: self.own_certificate(), chain: OnceLock::new(), trusted: OnceLock::new() });
        let builder = self.material.client_builder().dangerous().with_custom_certificate_verifier(recorder.clone());
        let connector = TlsConnector::from(Arc::new(builder.with_client_cert_resolver(recorder.clone())));
        let error = shake_hands(&connector, stream, peer).await.err();

        let chain = recorder.chain.get().map_or(&[][..], Vec::as_slice);
        let mut findings = Findings {
            certificate: summarize(chain),
            trusted: recorder.trusted.get().cloned().unwrap_or_default(),
            distrust: self.verify(chain, is_server).err(),
            ..self.blank()
        };
        let Some(error) = error else { return findings };
        match tls_cause(&error) {
            // A server's certificate needs the key usage of a client only towards other servers.
            Some(rustls::Error::AlertReceived(AlertDescription::UnsupportedCertificate)) if !is_server => {}
            Some(cause) => {
                findings.is_required |= *cause == rustls::Error::AlertReceived(AlertDescription::CertificateRequired);
                findings.refusal = explain(&error);
            }
            // An agent without a certificate closes the connection without reading.
            None if chain.is_empty() && is_closed(&error) => {}
            None => findings.silence = Some(format!("the handshake was interrupted: {}", describe(&error))),
        }
        findings
    }

    fn blank(&self) -> Findings {
        Findings {
            is_required: self.is_required,
            is_own_automatic: self.material.issued.is_some(),
            ..Findings::default()
        }
    }

    fn own_certificate(&self) -> Option<Arc<CertifiedKey>> {
        self.material
            .identity
            .clone()
            .or_else(|| ResolvesClientCert::resolve(&**self.material.issued.as_ref()?, &[], &[]))
    }

    /// Verifies a peer's chain in the role that the peer needs: a server accepts connections, and a client agent opens
    /// them. Returns the reason for a refusal.
    fn verify(&self, chain: &[CertificateDer<'_>], is_server: bool) -> Result<(), String> {
        let Some((certificate, intermediates)) = chain.split_first() else { return Ok(()) };
        let roots = self.material.roots.clone().ok_or("neither ca_file nor ca_path is set")?;
        let explained = |error: rustls::Error| explain(&error).unwrap_or_default();
        let now = UnixTime::now();
        if !is_server {
            let clients = self.material.client_verifier(true).map_err(|error| error.to_string())?;
            return clients.verify_client_cert(certificate, intermediates, now).map(drop).map_err(explained);
        }

        Trust { roots, provider: provider() }.verify_issuer(certificate, intermediates, now).map_err(explained)?;
        let Some(name) = &self.server_name else { return Ok(()) };
        let parsed = ParsedCertificate::try_from(certificate).map_err(explained)?;
        rustls::client::verify_server_name(&parsed, name).map_err(explained)
    }
}

/// Completes a handshake, and waits until the peer closes the connection. In TLS 1.3, the peer refuses a certificate
/// only after this side's handshake has completed.
async fn shake_hands(
    connector: &TlsConnector,
    stream: impl AsyncRead + AsyncWrite + Unpin,
    peer: IpAddr,
) -> io::Result<()> {
    let mut stream = connector.connect(ServerName::from(peer), stream).await?;
    // If the peer has closed the connection already, the read returns its reason.
    let _ = stream.shutdown().await;
    match stream.read(&mut [0]).await {
        Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => Err(error),
        _ => Ok(()),
    }
}

fn is_closed(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
    matches!(error.kind(), BrokenPipe | ConnectionReset | UnexpectedEof)
}

/// Returns a checksum of the settings that decide whether a handshake works. An `auto_encrypt` certificate is not among
/// them, because it is replaced when a peer refuses it.
pub(super) fn revision(policy: &Policy, material: &Material) -> u64 {
    let mut hasher = DefaultHasher::new();
    (policy.verify_incoming, policy.verify_outgoing, policy.verify_server_hostname).hash(&mut hasher);
    material.identity.as_ref().map(|identity| &identity.cert).hash(&mut hasher);
    for root in material.roots.iter().flat_map(|store| &store.roots) {
        (root.subject.as_ref(), root.subject_public_key_info.as_ref()).hash(&mut hasher);
    }
    hasher.finish()
}

/// Returns whether none of the trusted CAs has issued the agent's own certificate. A self-signed certificate does not
/// count, because peers may trust it directly.
pub(super) fn distrusts_own(material: &Material) -> bool {
    use rustls::CertificateError::{BadSignature, UnknownIssuer};

    let own = material.identity.as_ref().and_then(|identity| identity.cert.split_first());
    let (Some((certificate, intermediates)), Some(roots)) = (own, material.roots.clone()) else { return false };
    let verified = Trust { roots, provider: provider() }.verify_issuer(certificate, intermediates, UnixTime::now());
    // A new CA with the name of the old one causes a bad signature.
    let is_foreign = matches!(verified, Err(rustls::Error::InvalidCertificate(UnknownIssuer | BadSignature)));
    is_foreign && !trust::is_self_signed(certificate)
}

/// Describes a chain, or returns `None` if it is empty.
fn summarize(chain: &[CertificateDer<'_>]) -> Option<Certificate> {
    let (first, intermediates) = chain.split_first()?;
    let issuer = |der: &[u8]| x509_parser::parse_x509_certificate(der).map_or_default(|(_, it)| name(it.issuer()));
    Some(Certificate {
        issuer: issuer(first),
        authority: issuer(chain.last()?),
        expires: chain.iter().filter_map(|der| expiry(der)).min().unwrap_or_default(),
        is_automatic: endorsement::is_claimed(intermediates),
    })
}

/// Returns the sorted names of the CAs with these encoded subjects. A last item counts the CAs beyond the limit.
fn names<'a>(subjects: impl Iterator<Item = &'a [u8]>) -> Vec<String> {
    let mut names: Vec<_> = subjects.filter_map(|der| Some(name(&X509Name::from_der(der).ok()?.1))).collect();
    names.sort();
    let omitted = names.len().saturating_sub(MAX_TRUSTED);
    names.truncate(MAX_TRUSTED);
    names.extend((omitted > 0).then(|| format!("({omitted} more)")));
    names
}

/// Returns the common name, or the whole name if there is none.
fn name(name: &X509Name<'_>) -> String {
    let common = name.iter_common_name().find_map(|common| common.as_str().ok());
    common.map_or_else(|| name.to_string(), str::to_owned).chars().take(MAX_NAME_CHARS).collect()
}

/// The part of a TLS client that records what the peer presents and trusts. It accepts any peer.
#[derive(Debug)]
struct Recorder {
    own: Option<Arc<CertifiedKey>>,
    chain: OnceLock<Vec<CertificateDer<'static>>>,
    trusted: OnceLock<Vec<String>>,
}

impl ResolvesClientCert for Recorder {
    fn resolve(&self, subjects: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.trusted.get_or_init(|| names(subjects.iter().copied()));
        self.own.clone()
    }

    fn has_certs(&self) -> bool {
        true
    }
}

impl ServerCertVerifier for Recorder {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let chain = std::iter::once(end_entity).chain(intermediates);
        self.chain.get_or_init(|| chain.map(|certificate| certificate.clone().into_owned()).collect());
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        rustls::crypto::verify_tls12_signature(message, cert, dss, &provider().signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        rustls::crypto::verify_tls13_signature(message, cert, dss, &provider().signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider().signature_verification_algorithms.supported_schemes()
    }
}
