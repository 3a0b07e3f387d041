//! The network connections of `auto_encrypt`. The logic is in [`lictor_core::auto_encrypt`].
//!
//! A client agent connects to a server's port, sends the byte [`ENTRANCE`], and starts TLS without a client
//! certificate. Each side then sends one length-prefixed message. Data on such a connection is never interpreted as a
//! message between agents.

mod client;
mod server;

use std::time::Duration;

pub(crate) use client::keep_certified;
pub(crate) use server::Issuer;

/// The first byte of a connection that requests a certificate.
pub(crate) const ENTRANCE: u8 = b'E';

/// The timeout for a whole exchange.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The label for the TLS keying material exporter. Client and server export the same secret from their TLS session.
/// That secret is an input to the client's proof that it holds a gossip key.
const KEY_PROOF_LABEL: &[u8] = b"EXPORTER-lictor-auto-encrypt";
