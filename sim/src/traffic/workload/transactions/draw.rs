//! Generates the random transactions of the `transactions` workload.

use bytes::Bytes;
use lictor_core::api::txn::{KvOp, Op, Verb};
use lictor_core::id::Index;
use lictor_core::rng::Rng;
use lictor_model::State;

use crate::traffic::workload::records::NODE_IDS;
use crate::world::kernel::rng::RngExt as _;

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
const SHARED: [&str; 9] = ["a/", "c/", "x/", "u/", "fed/", "hist/", "lock/", "archived-", "money/"];

const READING_VERBS: [&str; 6] =
    ["get", "get-or-empty", "get-tree", "check-index", "check-session", "check-not-exists"];
const WRITING_VERBS: [&str; 12] =
    ["set", "set", "set", "set", "cas", "cas", "lock", "lock", "unlock", "delete", "delete-cas", "delete-tree"];

/// Returns an operation without a value, an index or a session.
pub(super) fn kv_op(verb: Verb, key: impl Into<Bytes>) -> KvOp {
    KvOp { verb, key: key.into(), value: Bytes::new(), flags: 0, index: Index(0), session: String::new() }
}

/// The objects that the workload may change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reach {
    /// Its own keys and nodes.
    Own,
    /// Also the keys and nodes of other workloads.
    Workloads,
    /// Also the nodes of agents, which the agents and the leader must repair.
    Agents,
}

/// A generator of random transaction operations. It bases them on the newest committed state, so that conditional
/// operations often succeed.
#[derive(Debug)]
pub(super) struct Draw<'a> {
    pub(super) rng: &'a mut Rng,
    pub(super) state: &'a State,
    /// The names of the agents' nodes.
    pub(super) agents: Vec<&'a str>,
    pub(super) reach: Reach,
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

    /// Returns `current`, or sometimes a wrong index.
    pub(super) fn index(&mut self, current: Index) -> Index {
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
        if self.rng.one_in(5) && (only_reads || self.reach != Reach::Own) {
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
            _ => self.text(&["", "malformed", NODE_IDS[0]]),
        };
        KvOp {
            // Keep values short, because the kernel reads the first eight bytes of a longer value as the writer's
            // number.
            value: self.text(&["", "x", "yy"]).into(),
            flags: *self.rng.pick(&[0, 1, 2, u64::MAX]),
            index: self.index(current),
            session: if self.rng.one_in(5) { session.to_uppercase() } else { session },
            ..kv_op(verb, key)
        }
    }
}
