//! The JSON objects for transactions.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};

use super::catalog::{Check, Node, Service};
use super::kv::Entry;

objects! {
    /// One operation of a transaction. Set exactly one field.
    ///
    /// If the operation fails, the transaction is rolled back.
    #[must_use]
    struct Op as "Operation" {
        /// An operation on a key or prefix.
        "KV"? kv: Option<KeyOperation>,
        /// An operation on a node.
        "Node"? [Option<NodeOperation>] node: Option<Box<NodeOperation>>,
        /// An operation on a service instance.
        "Service"? [Option<ServiceOperation>] service: Option<Box<ServiceOperation>>,
        /// An operation on a check.
        "Check"? [Option<CheckOperation>] check: Option<Box<CheckOperation>>,
        example = r#"{"KV": {"Verb": "cas", "Key": "app/counter", "Value": "Mg==", "Index": 6}}"#
    }

    /// An operation on a key or prefix.
    struct KeyOperation {
        /// The action.
        "Verb" [KeyVerb] verb: String as "'set' | 'cas' | 'lock' | 'unlock' | 'get' | 'get-or-empty' | 'get-tree' | \
            'check-index' | 'check-session' | 'check-not-exists' | 'delete' | 'delete-tree' | 'delete-cas'",
        /// The key or prefix.
        "Key" key: String,
        /// The value to write.
        "Value"? [Value] value: Option<String> as "base64",
        /// A number to store with the value.
        "Flags" flags: u64 as "?",
        /// The `ModifyIndex` to compare with.
        "Index" index: u64 as "?",
        /// The session of `lock`, `unlock` and `check-session`.
        "Session" session: String as "?",
    }

    /// The part that all operations on the catalog share.
    struct CatalogOperation {
        /// The action.
        "Verb" [String] verb: Option<Verb> as "'get' | 'set' | 'cas' | 'delete' | 'delete-cas'",
    }

    /// An operation on a node.
    struct NodeOperation {
        ..operation: CatalogOperation,
        /// The node.
        "Node" [TransactionNode] node: Node,
    }

    /// An operation on a service instance.
    struct ServiceOperation {
        ..operation: CatalogOperation,
        /// The name of the instance's node.
        "Node" node: String,
        /// The instance.
        "Service" [WrittenService] service: Service,
    }

    /// An operation on a check.
    struct CheckOperation {
        ..operation: CatalogOperation,
        /// The check.
        "Check" [WrittenCheck] check: Check,
    }

    /// A node in a transaction.
    schema TransactionNode {
        "Node"? node: String = "The name.",
        "ID"? id: String = "A UUID.",
        "Address"? address: String = "The address.",
        "TaggedAddresses"? tagged_addresses: Option<BTreeMap<String, String>> = "Further addresses by name.",
        "Meta"? meta: BTreeMap<String, String> = "The metadata.",
        "ModifyIndex"? modify_index: u64 = "The index to compare with.",
    }

    /// The outcome of a transaction.
    #[must_use = "check the outcome, because the transaction may have been rolled back"]
    struct TxnOutcome as "TransactionOutcome" / TxnOutcomeJson<'a> {
        /// The results, or `null` after a failure. Some verbs have no result.
        "Results" results: Vec<TxnResult> as "OperationResult[] | null" => Option<Vec<TxnResultJson<'a>>>,
        /// The failed operations, or `null` after a success.
        "Errors" errors: Vec<TxnError> as "OperationError[] | null" => Option<Vec<TxnErrorJson<'a>>>,
        /// Always 0. Only a transaction without writes has this field and the next two.
        "Index"? index: Option<u64>,
        /// The nanoseconds since the last contact with the leader.
        "LastContact"? last_contact: Option<u64>,
        /// Whether the answering server knows a leader.
        "KnownLeader"? known_leader: Option<bool>,
        example = r#"{"Results": [{"KV": "@Entry"}], "Errors": null}"#
    }

    /// The result of one operation. Exactly one field is set.
    struct TxnResult as "OperationResult" / TxnResultJson<'a> {
        /// The key. A write's result omits the value.
        "KV"? kv: Option<Entry> => Option<EntryJson<'a>>,
        /// The node.
        "Node"? node: Option<Node> => Option<Box<NodeJson<'a>>>,
        /// The service instance.
        "Service"? service: Option<Service> => Option<Box<ServiceJson<'a>>>,
        /// The check.
        "Check"? check: Option<Check> => Option<Box<CheckJson<'a>>>,
    }

    /// The failure of one operation.
    struct TxnError as "OperationError" / TxnErrorJson<'a> {
        /// The position of the operation, from 0.
        "OpIndex" op_index: usize,
        /// The reason.
        "What" what: String => &'a str,
    }
}

/// The action of an operation on a node, service instance or check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Verb {
    /// Reads the object.
    Get,
    /// Writes the object.
    Set,
    /// Writes the object if its `modify_index` matches that of the stored object.
    Cas,
    /// Deletes the object.
    Delete,
    /// Deletes the object if its `modify_index` matches that of the stored object.
    DeleteCas,
}

impl Op {
    /// Writes a key.
    pub fn set(key: &str, value: impl AsRef<[u8]>) -> Self {
        KeyOperation::write("set", key, value).into()
    }

    /// Writes a key. Fails unless the key has this `modify_index`. If `modify_index` is 0, the key must not exist.
    pub fn cas(key: &str, value: impl AsRef<[u8]>, modify_index: u64) -> Self {
        KeyOperation { index: modify_index, ..KeyOperation::write("cas", key, value) }.into()
    }

    /// Writes a key and acquires its lock. Fails if another session holds the lock.
    pub fn lock(key: &str, value: impl AsRef<[u8]>, session: &str) -> Self {
        KeyOperation { session: session.to_owned(), ..KeyOperation::write("lock", key, value) }.into()
    }

    /// Writes a key and releases its lock. Fails unless `session` holds the lock.
    pub fn unlock(key: &str, value: impl AsRef<[u8]>, session: &str) -> Self {
        KeyOperation { session: session.to_owned(), ..KeyOperation::write("unlock", key, value) }.into()
    }

    /// Reads a key. Fails if it does not exist.
    pub fn get(key: &str) -> Self {
        KeyOperation::new("get", key).into()
    }

    /// Reads a key. If the key does not exist, the result has no value, and the result's indexes are 0.
    pub fn get_or_empty(key: &str) -> Self {
        KeyOperation::new("get-or-empty", key).into()
    }

    /// Reads all keys that start with `prefix`.
    pub fn get_tree(prefix: &str) -> Self {
        KeyOperation::new("get-tree", prefix).into()
    }

    /// Fails unless the key has this `modify_index`.
    pub fn check_index(key: &str, modify_index: u64) -> Self {
        KeyOperation { index: modify_index, ..KeyOperation::new("check-index", key) }.into()
    }

    /// Fails unless `session` holds the key's lock.
    pub fn check_session(key: &str, session: &str) -> Self {
        KeyOperation { session: session.to_owned(), ..KeyOperation::new("check-session", key) }.into()
    }

    /// Fails if the key exists.
    pub fn check_not_exists(key: &str) -> Self {
        KeyOperation::new("check-not-exists", key).into()
    }

    /// Deletes a key.
    pub fn delete(key: &str) -> Self {
        KeyOperation::new("delete", key).into()
    }

    /// Deletes all keys that start with `prefix`.
    pub fn delete_tree(prefix: &str) -> Self {
        KeyOperation::new("delete-tree", prefix).into()
    }

    /// Deletes a key. Fails unless the key's modify index equals `modify_index`.
    pub fn delete_cas(key: &str, modify_index: u64) -> Self {
        KeyOperation { index: modify_index, ..KeyOperation::new("delete-cas", key) }.into()
    }

    /// Sets the flags to store with the key. Operations that do not write a key ignore the flags.
    pub fn flags(mut self, flags: u64) -> Self {
        if let Some(op) = &mut self.kv {
            op.flags = flags;
        }
        self
    }

    /// Reads, writes or deletes a node.
    pub fn node(verb: Verb, node: Node) -> Self {
        Self {
            node: Some(Box::new(NodeOperation { operation: CatalogOperation { verb: Some(verb) }, node })),
            ..Self::default()
        }
    }

    /// Reads, writes or deletes a service instance on `node`.
    pub fn service(verb: Verb, node: &str, service: Service) -> Self {
        let operation =
            ServiceOperation { operation: CatalogOperation { verb: Some(verb) }, node: node.to_owned(), service };
        Self { service: Some(Box::new(operation)), ..Self::default() }
    }

    /// Reads, writes or deletes a check.
    pub fn check(verb: Verb, check: Check) -> Self {
        Self {
            check: Some(Box::new(CheckOperation { operation: CatalogOperation { verb: Some(verb) }, check })),
            ..Self::default()
        }
    }
}

impl From<KeyOperation> for Op {
    fn from(operation: KeyOperation) -> Self {
        Self { kv: Some(operation), ..Self::default() }
    }
}

impl KeyOperation {
    fn new(verb: &str, key: &str) -> Self {
        Self { verb: verb.to_owned(), key: key.to_owned(), ..Self::default() }
    }

    fn write(verb: &str, key: &str, value: impl AsRef<[u8]>) -> Self {
        Self { value: Some(STANDARD.encode(value)), ..Self::new(verb, key) }
    }
}

impl TxnOutcome {
    /// Returns whether the transaction was committed. If not, none of its operations were applied.
    #[must_use]
    pub fn is_committed(&self) -> bool {
        self.errors.is_empty()
    }

    /// Returns the key-value entries among the results. An entry includes its value only if it comes from a read
    /// operation.
    pub fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.results.iter().filter_map(|result| result.kv.as_ref())
    }
}
