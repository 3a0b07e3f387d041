//! Holds the credentials that secure connections between agents, and decides whether an inbound message is allowed.

use std::sync::Arc;

use lictor_core::gossip::Key;
use lictor_core::rpc::Envelope;

use super::roles::is_from_servers;
use crate::auto_encrypt::Issuer;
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
}

/// The authenticated identity of the peer on an inbound connection.
#[derive(Clone, Debug)]
pub(super) struct Sender {
    /// The role that the peer has proved.
    pub(super) identity: PeerIdentity,
    /// The gossip key with which the peer authenticated, if any.
    pub(super) key: Option<Key>,
}

impl Sender {
    /// Creates a sender that has not authenticated with a gossip key.
    pub(super) const fn new(identity: PeerIdentity) -> Self {
        Self { identity, key: None }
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
        let body = &envelope.body;
        let required = |tls: &PeerTls| {
            let is_remote = envelope.cluster != tls.cluster_tag() && body.crosses_datacenters();
            tls.required_sender(is_from_servers(body), is_remote)
        };
        let by_tls = self.tls.as_ref().map_or(PeerIdentity::Unknown, required);
        if sender.identity < by_tls {
            return Some(match sender.identity {
                PeerIdentity::Unknown | PeerIdentity::Member => {
                    "the sender did not use TLS, which verify_incoming requires".to_owned()
                }
                PeerIdentity::Agent | PeerIdentity::ServerElsewhere | PeerIdentity::Server => {
                    let name = self.tls.as_ref().map_or("", PeerTls::server_name);
                    format!(
                        "only servers may send this type of message, but the sender's certificate is not valid for \
                         the server name {name}"
                    )
                }
            });
        }
        let is_unauthenticated = sender.identity == PeerIdentity::Unknown && self.keys.verifies_senders();
        is_unauthenticated.then(|| "the sender did not authenticate with a gossip key or a certificate".to_owned())
    }
}

#[cfg(test)]
impl Protection {
    /// Returns the settings for an agent that has no gossip key.
    pub(crate) fn unkeyed(tls: Option<PeerTls>) -> Self {
        Self { tls, keys: ClusterKeys::new(None).unwrap(), issuer: None }
    }
}
