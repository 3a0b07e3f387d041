//! TLS: reads certificates and keys from files, and makes the configurations of connections from them.
//!
//! [`Files`] name the files of an agent or a command, and [`Material`] is their content. The HTTP API and the commands
//! use its configurations; connections between agents use [`PeerTls`], or the gossip keys if there are no certificates.
//! With `auto_encrypt`, a server has an [`Authority`], and a client agent keeps its certificate in [`Issued`].

mod accept;
mod authority;
mod cluster_keys;
mod endorsement;
mod error;
mod issued;
mod material;
mod peers;
mod pem;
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
pub use signer::Signer;
pub use suites::CipherSuites;
pub use tokio_rustls::{TlsAcceptor, TlsConnector, rustls};

/// First byte of a TLS connection: the type of a handshake record. No other protocol on the same ports begins with it.
pub const HELLO: u8 = 0x16;

/// Files and options from which [`Material`] is loaded. All are optional.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Files {
    /// File with the certificates of trusted authorities.
    pub ca_file: Option<PathBuf>,
    /// Directory of such files.
    pub ca_path: Option<PathBuf>,
    /// Own certificate, followed by intermediate ones if there are any.
    pub cert_file: Option<PathBuf>,
    /// Private key of the own certificate.
    pub key_file: Option<PathBuf>,
    /// Oldest version of TLS that is accepted.
    pub min_version: MinVersion,
}

/// Oldest version of TLS that an agent accepts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MinVersion {
    /// TLS 1.2.
    #[default]
    Tls12,
    /// TLS 1.3.
    Tls13,
}
