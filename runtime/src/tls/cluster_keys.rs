//! Authenticates connections between agents that share a gossip key but have no certificates.
//!
//! The connection is encrypted with TLS, using a self-signed certificate that is not verified. Each side then proves
//! that it has a gossip key by sending an HMAC of a secret. This secret is exported TLS keying material, as in the
//! channel binding of RFC 9266, and is unique to the connection. A man in the middle has two connections with different
//! secrets, and therefore cannot relay a proof.
//!
//! This design needs no algorithms or libraries beyond those that TLS already requires, and no custom framing.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use lictor_core::gossip::{Encryption, Key};
use lictor_tls::provider;
use lictor_tls::verifier::AcceptAny;
use ring::hmac;
use rustls::client::Resumption;
use rustls::pki_types::{PrivatePkcs8KeyDer, ServerName};
use rustls::version::TLS13;
use rustls::{ClientConfig, ServerConfig};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::time::timeout;
use tokio_rustls::{TlsAcceptor, TlsConnector, client, server};

use super::accept::{accept, refuse};

/// The first byte of a connection that is authenticated with a gossip key. The TLS handshake follows.
pub(crate) const KEYED: u8 = b'K';

/// The timeout for receiving the peer's proof.
const TIMEOUT: Duration = Duration::from_secs(3);

/// The size of the HMAC-SHA256 tag with which an agent proves that it has a gossip key.
const PROOF_BYTES: usize = 32;

/// The gossip keys, which agents use to authenticate each other's connections. Clones share the keys.
#[derive(Clone, Debug)]
pub(crate) struct ClusterKeys(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    encryption: ArcSwapOption<Encryption>,
    inbound: Arc<ServerConfig>,
    outbound: Arc<ClientConfig>,
}

/// One side of a connection. When a peer proves that it knows the cluster key, the proof includes the peer's side. An
/// attacker therefore cannot reflect a proof back to its sender.
#[derive(Clone, Copy, Debug)]
enum Side {
    Sender,
    Receiver,
}

impl ClusterKeys {
    /// Creates the key store and generates a self-signed certificate for inbound connections.
    ///
    /// # Errors
    ///
    /// Fails if the system's random number generator is unavailable.
    pub(crate) fn new(encryption: Option<Encryption>) -> io::Result<Self> {
        let key = super::generate_key().map_err(io::Error::other)?;
        let certificate = rcgen::CertificateParams::default().self_signed(&key).map_err(io::Error::other)?;
        let key = PrivatePkcs8KeyDer::from(key.serialize_der());
        let builder = ServerConfig::builder_with_provider(provider()).with_protocol_versions(&[&TLS13]);
        let builder = builder.map_err(io::Error::other)?.with_no_client_auth();
        let mut inbound =
            builder.with_single_cert(vec![certificate.der().clone()], key.into()).map_err(io::Error::other)?;
        // Session resumption is disabled, since every connection needs a new proof anyway.
        inbound.send_tls13_tickets = 0;
        let builder = ClientConfig::builder_with_provider(provider()).with_protocol_versions(&[&TLS13]);
        let verifier = Arc::new(AcceptAny::new(Arc::unwrap_or_clone(provider())));
        let mut outbound = builder
            .map_err(io::Error::other)?
            .dangerous()
            .with_custom_certificate_verifier(verifier)
            .with_no_client_auth();
        outbound.resumption = Resumption::disabled();
        let encryption = ArcSwapOption::from_pointee(encryption);
        Ok(Self(Arc::new(Shared { encryption, inbound: Arc::new(inbound), outbound: Arc::new(outbound) })))
    }

    /// Replaces the keys.
    pub(crate) fn replace(&self, encryption: Encryption) {
        self.0.encryption.store(Some(Arc::new(encryption)));
    }

    /// Returns whether inbound connections must be authenticated with a gossip key.
    pub(crate) fn verifies_senders(&self) -> bool {
        self.0.encryption.load().as_ref().is_some_and(|encryption| encryption.verify_incoming)
    }

    /// Returns whether `key` is in the current keyring.
    pub(crate) fn has(&self, key: &Key) -> bool {
        self.0.encryption.load().as_ref().is_some_and(|encryption| encryption.keyring.keys().contains(key))
    }

    /// Returns the primary key for authenticating outbound connections, or `None` if they are not authenticated.
    pub(crate) fn outbound_key(&self) -> Option<Key> {
        let encryption = self.0.encryption.load();
        encryption.as_ref().filter(|encryption| encryption.verify_outgoing).map(|found| found.keyring.primary().clone())
    }

    /// Returns the keys to try for outbound connections, starting with the primary key. Several keys are needed because
    /// a peer may lack the primary key during a key rotation.
    pub(crate) fn outbound_keys(&self) -> Vec<Key> {
        let encryption = self.0.encryption.load();
        let encryption = encryption.as_ref().filter(|encryption| encryption.verify_outgoing);
        encryption.map_or_else(Vec::new, |found| found.keyring.keys().to_vec())
    }

    /// Returns one proof for each outbound key, showing that this agent has the key. The proofs are bound to `secret`,
    /// which is exported from a TLS connection.
    pub(crate) fn proofs(&self, secret: &[u8; PROOF_BYTES]) -> Vec<[u8; PROOF_BYTES]> {
        let proof = |key| prove(key, Side::Sender, secret).as_ref().try_into().ok();
        self.outbound_keys().iter().filter_map(proof).collect()
    }

    /// Returns `true` if at least one of the sender's [`proofs`](Self::proofs) is valid, or if no proof is required.
    pub(crate) fn accepts_proofs(&self, secret: &[u8; PROOF_BYTES], proofs: &[[u8; PROOF_BYTES]]) -> bool {
        let is_proved = |key: &Key| proofs.iter().any(|proof| is_proof(key, Side::Sender, secret, proof));
        let encryption = self.0.encryption.load();
        encryption.as_ref().is_none_or(|found| !found.verify_incoming || found.keyring.keys().iter().any(is_proved))
    }

    /// Authenticates a new outbound connection with `key`.
    ///
    /// # Errors
    ///
    /// Fails if the connection breaks. If the peer does not have the key, the error kind is `PermissionDenied`.
    pub(crate) async fn connect<S>(&self, mut stream: S, key: &Key) -> io::Result<client::TlsStream<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let denied = || {
            io::Error::new(
                io::ErrorKind::PermissionDenied,
                "the peer does not have this agent's gossip key, or is at its connection limit",
            )
        };
        let closed = |error: io::Error| match error.kind() {
            io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe => denied(),
            _ => error,
        };
        stream.write_all(&[KEYED]).await?;
        // The name is a placeholder, because the certificate is not verified.
        let name = ServerName::try_from("agent").map_err(io::Error::other)?;
        let mut stream = TlsConnector::from(self.0.outbound.clone()).connect(name, stream).await.map_err(closed)?;
        let secret = stream.get_ref().1.export_keying_material([0; PROOF_BYTES], LABEL, None);
        let secret = secret.map_err(io::Error::other)?;
        stream.write_all(prove(key, Side::Sender, &secret).as_ref()).await.map_err(closed)?;
        stream.flush().await.map_err(closed)?;
        let mut proof = [0; PROOF_BYTES];
        stream.read_exact(&mut proof).await.map_err(closed)?;
        if is_proof(key, Side::Receiver, &secret, &proof) { Ok(stream) } else { Err(denied()) }
    }

    /// Authenticates an inbound connection whose first byte is [`KEYED`]. Returns the TLS stream and the key that the
    /// peer used.
    ///
    /// # Errors
    ///
    /// Fails if the peer does not prove that it has a key from our keyring. The error text is meant to be embedded in a
    /// log message.
    pub(crate) async fn accept<S>(&self, mut stream: S) -> Result<(server::TlsStream<S>, Key), String>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let Some(encryption) = self.0.encryption.load_full() else {
            return Err(
                "the peer uses a gossip key, but this agent has none: check the encrypt setting on both".to_owned()
            );
        };
        let lost = |error: io::Error| format!("the peer did not complete the gossip key handshake: {error}");
        stream.read_u8().await.map_err(lost)?;
        let mut stream = accept(TlsAcceptor::from(self.0.inbound.clone()), stream).await?;
        let secret = stream.get_ref().1.export_keying_material([0; PROOF_BYTES], LABEL, None);
        let secret = secret.map_err(|error| error.to_string())?;
        let mut proof = [0; PROOF_BYTES];
        let read = timeout(TIMEOUT, stream.read_exact(&mut proof)).await;
        read.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())).map_err(lost)?;
        let keys = encryption.keyring.keys();
        let Some(key) = keys.iter().find(|key| is_proof(key, Side::Sender, &secret, &proof)) else {
            refuse(stream).await;
            return Err("the peer's gossip key is not in this agent's keyring".to_owned());
        };
        stream.write_all(prove(key, Side::Receiver, &secret).as_ref()).await.map_err(lost)?;
        stream.flush().await.map_err(lost)?;
        Ok((stream, key.clone()))
    }
}

/// The TLS exporter label. Both ends of a connection use it to derive the same secret from their TLS session.
const LABEL: &[u8] = b"EXPORTER-lictor-cluster-key";

fn with_side(side: Side, secret: &[u8; PROOF_BYTES]) -> [u8; PROOF_BYTES + 1] {
    let mut message = [0; PROOF_BYTES + 1];
    message[0] = side as u8;
    message[1..].copy_from_slice(secret);
    message
}

fn prove(key: &Key, side: Side, secret: &[u8; PROOF_BYTES]) -> hmac::Tag {
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key.as_bytes()), &with_side(side, secret))
}

fn is_proof(key: &Key, side: Side, secret: &[u8; PROOF_BYTES], proof: &[u8]) -> bool {
    hmac::verify(&hmac::Key::new(hmac::HMAC_SHA256, key.as_bytes()), &with_side(side, secret), proof).is_ok()
}
