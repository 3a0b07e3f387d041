//! Operations on the gossip encryption keys of all agents (see `docs/reference/http.md`).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::describe;

/// An operation on the keyrings of all agents. Any server can perform it. Keys are base64-encoded, as clients send
/// them.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Lists the keys, each with the number of nodes that have installed it.
    List,
    /// Adds a key.
    Install(String),
    /// Makes an installed key the primary key, which is used for encryption.
    Use(String),
    /// Removes a key other than the primary key.
    Remove(String),
}

describe! {
    Request;
    "keyring.list": Self::List =>
        kind: AnyServer, need: ReadKeyring, objects: [];
    "keyring.install": Self::Install(_) =>
        kind: KeyChange, need: WriteKeyring, objects: [];
    "keyring.use": Self::Use(_) =>
        kind: KeyChange, need: WriteKeyring, objects: [];
    "keyring.remove": Self::Remove(_) =>
        kind: KeyChange, need: WriteKeyring, objects: [];
}

impl std::fmt::Debug for Request {
    /// Omits the key, which is secret.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::List => "List",
            Self::Install(_) => "Install(..)",
            Self::Use(_) => "Use(..)",
            Self::Remove(_) => "Remove(..)",
        })
    }
}

/// The result of an operation in one gossip pool.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ring {
    /// Whether the result is for the WAN pool.
    pub wan: bool,
    /// The datacenter.
    pub datacenter: String,
    /// The listed keys, each with the number of nodes that have the key.
    pub keys: BTreeMap<String, usize>,
    /// The number of nodes in the pool.
    pub nodes: usize,
    /// The reason why the operation was rejected before any node was contacted, or `None` if there was no such
    /// rejection.
    pub refused: Option<String>,
    /// The error messages, by node name.
    pub errors: BTreeMap<String, String>,
}

impl std::fmt::Debug for Ring {
    /// Omits the keys, which are secret.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { wan, datacenter, keys, nodes, refused, errors } = self;
        let mut text = f.debug_struct("Ring");
        text.field("wan", wan).field("datacenter", datacenter).field("keys", &keys.len()).field("nodes", nodes);
        text.field("refused", refused).field("errors", errors).finish()
    }
}

impl Ring {
    /// Returns Consul's error message for a failed operation, or `None` if the operation succeeded.
    #[must_use]
    pub fn error(&self) -> Option<String> {
        let failed = || format!("{}/{} nodes reported failure", self.errors.len(), self.nodes);
        self.refused.clone().or_else(|| (!self.errors.is_empty()).then(failed))
    }
}
