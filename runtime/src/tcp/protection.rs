//! Holds the credentials that secure connections between agents, and decides whether an inbound message is allowed.

use std::sync::Arc;

use lictor_core::enrollment::Greeting;
use lictor_core::gossip::Key;
use lictor_core::rpc::Envelope;
use rustls::pki_types::CertificateDer;

use super::roles::is_from_servers;
use crate::auto_encrypt::Issuer;
use crate::enrollment::Entrance;
use crate::tls::{ClusterKeys, PeerIdentity, PeerTls};

/// The security settings for connections between agents. Clones share the same certificates and keys.
#[derive(Clone, Debug)]
pub(crate) struct Protection {
    /// The certificate-based TLS configuration, or `None` if there are no certificates.
    pub(crate) tls: Option<PeerTls>,
    /// The gossip encryption keys. They are used to authenticate a connection if the peer presents no certificate.
    pub(crate) keys: ClusterKeys,
    /// The issuer of certificates for client agents; `None` without `auto_encrypt.allow_tls`.
    pub(crate) issuer: Option<Arc<Issuer>>,
    /// The entrance of an enrolled server, or the reason why this agent has none.
    pub(crate) entrance: Result<Arc<Entrance>, Greeting>,
}

/// The authenticated identity of the peer on an inbound connection.
#[derive(Clone, Debug)]
pub(super) struct Sender {
    /// The role that the peer has proved.
    pub(super) identity: PeerIdentity,
    /// The gossip key with which the peer authenticated, if any.
    pub(super) key: Option<Key>,
    /// The cluster tags of the datacenters whose server name is in the peer's certificate.
    server_of: Vec<u32>,
}

impl Sender {
    /// Creates a sender that has proved nothing.
    pub(super) const fn unknown() -> Self {
        Self { identity: PeerIdentity::Unknown, key: None, server_of: Vec::new() }
    }

    /// Creates a sender that has authenticated with a gossip key.
    pub(super) const fn keyed(key: Key) -> Self {
        Self { identity: PeerIdentity::Member, key: Some(key), server_of: Vec::new() }
    }

    /// Creates the sender on a TLS connection, from its verified certificate chain.
    pub(super) fn certified(tls: &PeerTls, chain: Option<&[CertificateDer<'_>]>) -> Self {
        Self { identity: tls.identity(chain), key: None, server_of: tls.datacenters_served(chain) }
    }

    /// Returns the reason why the certificate does not allow `envelope` under `verify_incoming`.
    fn certificate_refusal(&self, tls: &PeerTls, envelope: &Envelope) -> Option<String> {
        const REMEDY: &str = "Give that server a certificate from `lictor tls cert create -server`";
        match self.identity {
            PeerIdentity::Unknown | PeerIdentity::Member => {
                return Some("the sender did not use TLS, which verify_incoming requires".to_owned());
            }
            PeerIdentity::Server => return None,
            PeerIdentity::Agent => {}
        }

        let own = tls.cluster_tag();
        if envelope.cluster != own && envelope.body.crosses_datacenters() {
            // A client agent reaches other datacenters only through its servers, so this includes requests.
            let is_refused = tls.verifies_servers(envelope.cluster) && !self.server_of.contains(&envelope.cluster);
            return is_refused.then(|| {
                format!(
                    "only servers may send messages from another datacenter, but the sender's certificate is not \
                     valid for the server name of its datacenter. {REMEDY}"
                )
            });
        }
        (is_from_servers(&envelope.body) && tls.verifies_servers(own)).then(|| {
            format!(
                "only servers may send this type of message, but the sender's certificate is not valid for the server \
                 name {}. {REMEDY}",
                tls.server_name()
            )
        })
    }
}

impl Protection {
    /// Returns whether this agent may send messages on a connection that `peer` opened. The peer must meet the same
    /// authentication requirements as if this agent had opened the connection.
    pub(super) fn may_send_to(&self, peer: &Sender) -> bool {
        let required = if self.tls.as_ref().is_some_and(PeerTls::encrypts) {
            PeerIdentity::Agent
        } else if self.keys.outbound_key().is_some() {
            PeerIdentity::Member
        } else {
            PeerIdentity::Unknown
        };
        peer.identity >= required && peer.key.as_ref().is_none_or(|key| self.keys.has(key))
    }

    /// Returns the reason for refusing `envelope` from `sender`, or `None` if the message is allowed.
    pub(super) fn refusal(&self, sender: &Sender, envelope: &Envelope) -> Option<String> {
        // Removing a key must also revoke access for connections that are already open.
        if sender.key.as_ref().is_some_and(|key| !self.keys.has(key)) {
            return Some("the sender's gossip key has been removed from the keyring".to_owned());
        }
        if let Some(tls) = self.tls.as_ref().filter(|tls| tls.verifies_incoming()) {
            return sender.certificate_refusal(tls, envelope);
        }
        let is_unauthenticated = sender.identity == PeerIdentity::Unknown && self.keys.verifies_senders();
        is_unauthenticated.then(|| "the sender did not authenticate with a gossip key or a certificate".to_owned())
    }
}

#[cfg(test)]
impl Protection {
    /// Returns the settings for an agent that has no gossip key.
    pub(crate) fn unkeyed(tls: Option<PeerTls>) -> Self {
        Self { tls, keys: ClusterKeys::new(None).unwrap(), issuer: None, entrance: Err(Greeting::NotEnrolling) }
    }
}
