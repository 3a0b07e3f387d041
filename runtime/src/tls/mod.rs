//! Loads TLS certificates and keys from files, and builds client and server configurations from them.
//!
//! [`Files`] lists the files that an agent or a CLI command uses, and [`Material`] holds their contents. The HTTP API
//! and the CLI use the configurations that `Material` builds. Connections between agents use [`PeerTls`], or the gossip
//! keys if there are no certificates. With `auto_encrypt`, each server has an [`Authority`], and a client agent keeps
//! its certificate in [`Issued`].

mod accept;
mod authority;
mod cluster_keys;
mod endorsement;
mod error;
mod issued;
mod material;
mod peers;
mod pem;
mod rejections;
mod signer;
mod suites;
#[cfg(test)]
pub(crate) mod tests;
mod trust;
mod verifier;

use std::path::PathBuf;

pub(crate) use accept::{ALERT, accept, refuse};
pub use accept::{Acceptor, close_after_refusal};
pub use authority::Authority;
pub(crate) use cluster_keys::{ClusterKeys, KEYED};
pub use error::{Error, explain};
pub use issued::Issued;
pub use material::{Material, unverified};
pub(crate) use peers::{PeerIdentity, Proof};
pub use peers::{PeerTls, Policy};
pub use pem::{certificates, private_key};
pub(crate) use rejections::Rejected;
pub use signer::Signer;
pub use suites::CipherSuites;
pub use tokio_rustls::{TlsAcceptor, TlsConnector, rustls};

/// The first byte of a TLS connection, which is the handshake record type. No other protocol on the same ports starts
/// with this byte.
pub const HELLO: u8 = 0x16;

/// The files and options from which [`Material`] is loaded. All of them are optional.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Files {
    /// A file of trusted CA certificates.
    pub ca_file: Option<PathBuf>,
    /// A directory that contains files of trusted CA certificates.
    pub ca_path: Option<PathBuf>,
    /// The file with the certificate to present, followed by any intermediate certificates.
    pub cert_file: Option<PathBuf>,
    /// The file with the private key for `cert_file`.
    pub key_file: Option<PathBuf>,
    /// The minimum TLS version to accept.
    pub min_version: MinVersion,
}

/// The minimum TLS version that an agent accepts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MinVersion {
    /// TLS 1.2.
    #[default]
    Tls12,
    /// TLS 1.3.
    Tls13,
}
