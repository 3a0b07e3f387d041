//! What protects connections between agents, and which messages are refused over them.

use std::sync::Arc;

use lictor_core::gossip::Key;
use lictor_core::rpc::Envelope;

use super::roles::is_from_servers;
use crate::auto_encrypt::Issuer;
use crate::tls::{ClusterKeys, PeerIdentity, PeerTls};

/// Protection of connections between agents. Clones share their certificates and keys.
#[derive(Clone, Debug)]
pub(crate) struct Protection {
    /// TLS with certificates; `None` if there are none.
    pub(crate) tls: Option<PeerTls>,
    /// The gossip keys, which authenticate connections without certificates.
    pub(crate) keys: ClusterKeys,
    /// The issuer of certificates for client agents; `None` without `auto_encrypt.allow_tls`.
    pub(crate) issuer: Option<Arc<Issuer>>,
}

/// Sender at the other end of an inbound connection.
#[derive(Clone, Debug)]
pub(super) struct Sender {
    /// What it has proven to be.
    pub(super) identity: PeerIdentity,
    /// The gossip key by which it has.
    pub(super) key: Option<Key>,
}

impl Sender {
    /// Returns a sender that has shown no gossip key.
    pub(super) const fn new(identity: PeerIdentity) -> Self {
        Self { identity, key: None }
    }
}

impl Protection {
    /// Returns why a message of this sender is refused, if it is.
    pub(super) fn refusal(&self, sender: &Sender, envelope: &Envelope) -> Option<String> {
        // An operator removes a key so that nobody who has it can reach the cluster.
        if sender.key.as_ref().is_some_and(|key| !self.keys.has(key)) {
            return Some("the sender's gossip key has been removed from the keyring".to_owned());
        }
        let body = &envelope.body;
        let required = |tls: &PeerTls| {
            let is_from_elsewhere = envelope.cluster != tls.cluster_tag() && body.crosses_datacenters();
            tls.required_sender(is_from_servers(body), is_from_elsewhere)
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
        let is_stranger = sender.identity == PeerIdentity::Unknown && self.keys.verifies_senders();
        is_stranger.then(|| "the sender did not authenticate with a gossip key or a certificate".to_owned())
    }
}

#[cfg(test)]
impl Protection {
    /// Returns the protection of an agent that has no gossip key.
    pub(crate) fn unkeyed(tls: Option<PeerTls>) -> Self {
        Self { tls, keys: ClusterKeys::new(None).unwrap(), issuer: None }
    }
}
