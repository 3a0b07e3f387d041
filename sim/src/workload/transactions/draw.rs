//! Generates the random transactions of the `transactions` workload.

use std::sync::Arc;

use bytes::Bytes;
use lictor_core::api::catalog::{Check, Node, Service};
use lictor_core::api::txn::{CatalogOp, CatalogVerb, KvOp, Op, Record, Verb};
use lictor_core::id::Index;
use lictor_core::rng::Rng;
use lictor_model::State;
use lictor_model::catalog::modify_index;

use crate::kernel::rng::RngExt as _;

/// The workload's own keys. Some need escaping in error texts.
const KEYS: [&[u8]; 7] = [
    b"txn/a",
    b"txn/a::b",
    b"txn/a::c",
    b"txn/b",
    b"txn/b:\"\\\x07\x08\x0b\x0c",
    b"txn/c\n\r\t\x01\xc2\x85\xc3\xa9\xff",
    b"txn/",
];
/// The prefixes of the other workloads' keys that transactions also write.
const SHARED: [&str; 6] = ["a/", "c/", "x/", "hist/", "archived-", "money/"];

/// The names of the nodes, each with its ID.
const NODES: [(&str, &str); 3] = [
    ("ext-txn-a", "00000000-0000-4000-8000-00000000000a"),
    ("EXT-TXN-A", "00000000-0000-4000-8000-00000000000a"),
    ("ext-txn-b", "00000000-0000-4000-8000-00000000000b"),
];

const READING_VERBS: [&str; 6] =
    ["get", "get-or-empty", "get-tree", "check-index", "check-session", "check-not-exists"];
const WRITING_VERBS: [&str; 12] =
    ["set", "set", "set", "set", "cas", "cas", "lock", "lock", "unlock", "delete", "delete-cas", "delete-tree"];

/// Returns an operation without a value, an index or a session.
pub(super) fn kv_op(verb: Verb, key: impl Into<Bytes>) -> KvOp {
    KvOp { verb, key: key.into(), value: Bytes::new(), flags: 0, index: Index(0), session: String::new() }
}

/// A generator of random transaction operations. It bases them on the newest committed state, so that conditional
/// operations often succeed.
#[derive(Debug)]
pub(super) struct Draw<'a> {
    pub(super) rng: &'a mut Rng,
    pub(super) state: &'a State,
    /// Whether the keys of other workloads may be changed.
    pub(super) may_disturb: bool,
}

impl Draw<'_> {
    pub(super) fn ops(&mut self) -> Vec<Op> {
        let (kind, count) = (self.rng.below(8), *self.rng.pick(&[1, 1, 2, 3, 6]));
        let op = |_| -> Op {
            match kind {
                0 if self.rng.one_in(2) => self.catalog_op("get").into(),
                0 => self.kv_op(true).into(),
                1..4 => {
                    let verbs = ["set", "set", "set", "set", "cas", "cas", "get", "delete", "delete-cas", "sit"];
                    let verb = *self.rng.pick(&verbs);
                    self.catalog_op(verb).into()
                }
                _ if self.rng.one_in(8) => {
                    let verb = *self.rng.pick(&["set", "set", "cas", "delete"]);
                    self.catalog_op(verb).into()
                }
                _ => {
                    let only_reads = self.rng.one_in(4);
                    self.kv_op(only_reads).into()
                }
            }
        };
        (0..count).map(op).collect()
    }

    fn text(&mut self, of: &[&str]) -> String {
        (*self.rng.pick(of)).to_owned()
    }

    /// Returns `text`, or occasionally an empty string.
    fn mostly(&mut self, text: &str) -> String {
        if self.rng.one_in(12) { String::new() } else { text.to_owned() }
    }

    /// Returns `current`, or sometimes a wrong index.
    fn index(&mut self, current: Index) -> Index {
        *self.rng.pick(&[
            current,
            current,
            current,
            current,
            Index(0),
            Index(current.0 + 1),
            Index(current.0.max(2) - 1),
        ])
    }

    fn key(&mut self, only_reads: bool) -> Bytes {
        if self.rng.one_in(5) && (only_reads || self.may_disturb) {
            let prefix = if only_reads { "" } else { *self.rng.pick(&SHARED) };
            let shared: Vec<_> = self.state.under(prefix.as_bytes()).filter(|it| it.value.len() < 10_000).collect();
            if !shared.is_empty() {
                return self.rng.pick(&shared).key.clone();
            }
        }
        Bytes::from(*self.rng.pick(&KEYS))
    }

    fn kv_op(&mut self, only_reads: bool) -> KvOp {
        let name = match only_reads {
            true => *self.rng.pick(&READING_VERBS),
            false if self.rng.one_in(30) => "sit",
            false => *self.rng.pick(&WRITING_VERBS),
        };
        let verb = Verb::named(name);
        let is_keyless = verb != Verb::DeleteTree && self.rng.one_in(40);
        let key = if is_keyless { Bytes::new() } else { self.key(only_reads) };
        let sessions: Vec<_> = self.state.sessions.keys().collect();
        let (current, holder) = self.state.keys.get(&key).map_or((Index(0), None), |it| (it.modify_index, it.session));
        let session = match (self.rng.below(8), holder) {
            (0..4, Some(holder)) => holder.to_string(),
            (0..7, _) if !sessions.is_empty() => self.rng.pick(&sessions).to_string(),
            _ => self.text(&["", "malformed", NODES[0].1]),
        };
        KvOp {
            // Keep values short, because the kernel reads the first eight bytes of a longer value as the writer's
            // number.
            value: self.text(&["", "x", "yy"]).into(),
            flags: self.rng.below(3),
            index: self.index(current),
            session: if self.rng.one_in(5) { session.to_uppercase() } else { session },
            ..kv_op(verb, key)
        }
    }

    fn node(&mut self) -> Record {
        let (name, id) = *self.rng.pick(&NODES);
        let name = if self.rng.one_in(6) { String::new() } else { name.to_owned() };
        let (id, address) = (self.mostly(id), self.text(&["192.0.2.1", "192.0.2.2"]));
        Record::Node(Arc::new(Node { name, id, address, ..Node::default() }))
    }

    fn catalog_op(&mut self, verb: &str) -> CatalogOp {
        let node = self.rng.pick(&NODES).0;
        let node = self.mostly(node);
        let mut record = match self.rng.below(5) {
            0 => self.node(),
            1 | 2 => Record::Service(Arc::new(Service {
                node,
                id: self.text(&["", "s1", "S1", "s2"]),
                name: self.text(&["", "s1", "s1", "stock", "stock", "stock"]),
                tags: self.rng.one_in(2).then(|| vec![self.text(&["a", "b"])]),
                ..Service::default()
            })),
            _ => Record::Check(Arc::new(Check {
                node,
                id: self.text(&["", "c1", "C1", "c2"]),
                name: self.text(&["", "c1"]),
                status: self.text(&["", "passing", "passing", "passing", "warning", "critical", "unknown", "sideways"]),
                service_id: self.text(&["", "s1", "S1", "s2"]),
                service_tags: Vec::from_iter(self.rng.one_in(4).then(|| "ignored".to_owned())),
                ..Check::default()
            })),
        };
        let demanded = self.index(self.state.catalog.find(&record).as_ref().map_or(Index(0), modify_index));
        match &mut record {
            Record::Node(node) => Arc::make_mut(node).modify_index = demanded,
            Record::Service(service) => Arc::make_mut(service).modify_index = demanded,
            Record::Check(check) => Arc::make_mut(check).modify_index = demanded,
        }
        CatalogOp { verb: CatalogVerb::named(verb), record }
    }
}
