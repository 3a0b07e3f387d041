//! Loads TLS certificates and keys from files, and builds client and server configurations from them.
//!
//! [`Files`] lists the files that an agent or a CLI command uses, and [`Material`] holds their contents. The HTTP API
//! and the CLI use the configurations that `Material` builds. Connections between agents use [`PeerTls`], or the gossip
//! keys if there are no certificates. With `auto_encrypt`, each server has an [`Authority`], and a client agent keeps
//! its certificate in [`Issued`].

mod accept;
mod authority;
mod cluster_authority;
mod cluster_keys;
mod endorsement;
mod issued;
mod key;
mod material;
mod peers;
mod pinned;
mod rejections;
mod signer;
mod signing;
mod suites;
#[cfg(test)]
pub(crate) mod tests;
mod verifier;

use lictor_tls::{pem, trust};

pub(crate) use accept::{ALERT, accept, refuse};
pub use accept::{Acceptor, close_after_refusal};
pub use authority::Authority;
pub use cluster_authority::{ClusterAuthority, Holder, generate_authority};
pub(crate) use cluster_keys::{ClusterKeys, KEYED};
pub use issued::Issued;
pub use key::generate_key;
#[doc(hidden)]
pub use lictor_tls::{CaPathWarning, adds_to_ca_file, nested_ca_files};
pub use lictor_tls::{Error, Files, MinVersion, explain};
pub use material::{Material, unverified};
pub(crate) use peers::{PeerIdentity, Proof, Trial};
pub use peers::{PeerTls, Policy};
pub use pem::{certificates, private_key};
pub(crate) use pinned::{pinned_acceptor, pinned_connector, verify_signed};
pub(crate) use rejections::Rejected;
pub use signer::Signer;
#[doc(hidden)]
pub use signer::satisfies_name_constraints;
pub use signing::{authority_name, sign_authority};
pub use suites::CipherSuites;
pub use tokio_rustls::{TlsAcceptor, TlsConnector, rustls};

/// The first byte of a TLS connection, which is the handshake record type. No other protocol on the same ports starts
/// with this byte.
pub const HELLO: u8 = 0x16;
