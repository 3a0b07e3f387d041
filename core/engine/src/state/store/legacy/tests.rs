//! Replays a recorded log on both sides of each rule that depends on the active protocol.
//!
//! `samples/replay-logs.txt` holds the entries of each log. `samples/replay-stores.txt` holds the replies and the
//! resulting store. The functions below only build the logs: the test applies the recorded bytes.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use lictor_samples::{assert_same, read};
use uuid::Uuid;

use crate::api::ReadOptions;
use crate::api::acl::{self, ANONYMOUS, AuthMethod, Change, GLOBAL_READ_ONLY, Policy, Role, RuleSet, Token};
use crate::api::catalog::{Check, Node, Registration, Service};
use crate::api::history::{Scope, Settings};
use crate::api::operator::Autopilot;
use crate::api::session::Session;
use crate::api::snapshot::{Step, conditional_id};
use crate::api::txn::{CatalogOp, CatalogVerb, Record};
use crate::id::{Index, SessionId};
use crate::peers::layout::encode_reply;
use crate::protocol::Protocol;
use crate::state::store::acl::{Command as AclCommand, Stamp};
use crate::state::store::image::{Decoder, Encoder};
use crate::state::store::{Command, Contents, Store, grace_entry, history, kv, txn};
use crate::time::Duration;

const LOGS: &str = include_str!("../../../../samples/replay-logs.txt");
const STORES: &str = include_str!("../../../../samples/replay-stores.txt");

const ID: Uuid = Uuid::from_u128(7);
const OTHER_ID: Uuid = Uuid::from_u128(8);

/// The entries of a log. The first has index 2, because index 1 holds raft's configuration.
#[derive(Default)]
struct Log(Vec<Bytes>);

impl Log {
    /// Returns the log of a new cluster that has activated `version`.
    fn at(version: u16) -> Self {
        if Protocol(version) == Protocol::V7 { Self::default() } else { Self::default().upgrade(version) }
    }

    fn then(mut self, command: impl Into<Command>) -> Self {
        self.0.push(command.into().encode().0);
        self
    }

    fn upgrade(self, version: u16) -> Self {
        self.then(Command::Upgrade { to: Protocol(version) })
    }

    fn decide_grace(mut self, is_kept: bool) -> Self {
        self.0.push(grace_entry(is_kept));
        self
    }

    fn put(self, key: &'static str, mode: kv::Mode) -> Self {
        self.then(kv::Command::Put { key: key.into(), value: "v".into(), flags: 0, mode })
    }

    fn register(self, node: &str, service: Option<Service>, checks: Vec<Check>) -> Self {
        let node = Node { name: node.into(), id: ID.to_string(), address: "10.0.0.1".into(), ..Node::default() };
        self.then(Command::Register(Box::new(Registration { node, service, checks })))
    }

    /// Registers the node `n`, and locks the key `lock` with a session of that node.
    fn hold_lock(self) -> Self {
        let session = Session { id: SessionId(ID), lock_delay: Duration::from_secs(15), ..Session::plain() };
        self.register("n", None, Vec::new())
            .then(Command::CreateSession(Box::new(session)))
            .put("lock", kv::Mode::Lock { session: SessionId(ID), judged_at: Index(1) })
    }

    fn transact(self, verb: CatalogVerb, record: Record) -> Self {
        self.then(Command::Txn(vec![txn::Op::Catalog(CatalogOp { verb, record })]))
    }

    fn set_token(self, id: &str) -> Self {
        self.then(Command::Acl(AclCommand::Set(Token { id: id.into(), ..Token::default() })))
    }

    /// Applies an ACL change. A new record gets `id`.
    fn change_acl(self, id: Uuid, change: Change) -> Self {
        let stamp = Stamp { id, ..Stamp::default() };
        self.then(Command::Acl(AclCommand::Change { change: Box::new(change), stamp }))
    }

    /// Restores a snapshot of the store that results from `source`.
    fn restore(self, id: Uuid, source: &Self) -> Self {
        let bytes = image_of(&replay(&source.0).1).into();
        self.then(Command::Restore { id, step: Step::Piece { number: 0, bytes } })
            .then(Command::Restore { id, step: Step::Finish { pieces: 1 } })
    }
}

fn tagged_service(tag: &str) -> Service {
    Service {
        node: "n".into(),
        id: "web".into(),
        name: "web".into(),
        tags: Some(vec![tag.into()]),
        ..Service::default()
    }
}

fn with_checked_service(version: u16) -> Log {
    let check = Check { id: "up".into(), service_id: "web".into(), ..Check::default() };
    Log::at(version).register("n", Some(tagged_service("old")), vec![check])
}

fn with_key(version: u16) -> Log {
    Log::at(version).put("key", kv::Mode::Set)
}

/// Returns the log of a cluster whose only evidence of an ACL bootstrap was removed by a restore.
fn with_only_the_anonymous_token(version: u16) -> Log {
    Log::at(version).restore(ID, &Log::at(7).set_token(ANONYMOUS))
}

/// Returns the log of a cluster whose key history holds one change, and has no space for two.
fn with_small_history(version: u16) -> Log {
    let settings = Settings { max_bytes: 1024, ..Settings::default() };
    Log::at(version)
        .put("a/1", kv::Mode::Set)
        .put("a/2", kv::Mode::Set)
        .then(history::Command::Enable { prefix: "".into(), settings })
        .put("b", kv::Mode::Set)
}

fn policy(id: Uuid, rules: &str) -> Change {
    let rules = RuleSet::new(rules.to_owned(), Vec::new());
    Change::SetPolicy(Policy { id, name: "policy".into(), rules, ..Policy::default() })
}

/// A name, the protocol versions to record, and the function that builds the log for one of those versions.
type Case = (&'static str, &'static [u16], fn(u16) -> Log);

const CASES: &[Case] = &[
    ("rename-node", &[8, 9], |version| Log::at(version).hold_lock().register("renamed", None, Vec::new())),
    ("change-tags", &[8, 9], |version| {
        with_checked_service(version).register("n", Some(tagged_service("new")), Vec::new())
    }),
    ("change-tags-in-txn", &[8, 9], |version| {
        with_checked_service(version).transact(CatalogVerb::Set, Record::Service(Arc::new(tagged_service("new"))))
    }),
    ("move-check", &[14, 15], |version| {
        with_checked_service(version).register("n", None, vec![Check { id: "up".into(), ..Check::default() }])
    }),
    ("delete-node-by-id", &[9, 10], |version| {
        let node = Node { id: ID.to_string(), ..Node::default() };
        Log::at(version).hold_lock().transact(CatalogVerb::Delete, Record::Node(Arc::new(node)))
    }),
    ("set-autopilot", &[8, 9], |version| {
        let set = |cas| Command::SetAutopilot { settings: Autopilot::default(), cas };
        Log::at(version).then(set(Some(Index(1)))).then(set(None))
    }),
    ("repeat-restore", &[8, 9], |version| {
        Log::at(version).restore(ID, &with_key(7)).put("later", kv::Mode::Set).restore(ID, &with_key(7))
    }),
    ("overtake-restore", &[9, 10], |version| {
        Log::at(version).restore(ID, &with_key(7)).restore(conditional_id(Index(1), 5), &Log::at(8))
    }),
    ("restore-over-lock", &[9, 10], |version| Log::at(version).hold_lock().restore(ID, &with_key(7))),
    ("restore-snapshot-of-10", &[9, 10], |version| Log::at(version).restore(ID, &with_key(10))),
    ("restore-over-tokens", &[8, 9], |version| Log::at(version).set_token("a").restore(ID, &with_key(7))),
    ("destroy-first-token", &[8, 9], |version| {
        Log::at(version).set_token("a").set_token("b").then(Command::Acl(AclCommand::Destroy { id: "a".into() }))
    }),
    ("upgrade-restored-acl-from", &[8, 9], |version| with_only_the_anonymous_token(version).upgrade(10)),
    ("upgrade-restored-acl-to", &[9, 14], |version| with_only_the_anonymous_token(8).upgrade(version)),
    ("delete-policy-and-role", &[9, 10], |version| {
        Log::at(version)
            .change_acl(ID, policy(Uuid::nil(), ""))
            .change_acl(OTHER_ID, Change::SetRole(Role { name: "role".into(), ..Role::default() }))
            .change_acl(ID, Change::DeletePolicy(ID))
            .change_acl(ID, Change::DeleteRole(OTHER_ID))
    }),
    ("change-read-only-policy", &[11, 12], |version| {
        Log::at(version)
            .change_acl(GLOBAL_READ_ONLY, policy(Uuid::nil(), ""))
            .change_acl(ID, policy(GLOBAL_READ_ONLY, "acl = \"write\""))
            .change_acl(ID, Change::DeletePolicy(GLOBAL_READ_ONLY))
    }),
    ("new-cluster", &[11, 12, 13, 14], Log::at),
    ("upgrade-empty-store-from", &[8], |version| Log::at(version).upgrade(14)),
    ("upgrade-keys-from", &[7, 11, 12, 13], |version| with_key(version).upgrade(14)),
    ("upgrade-keys-to", &[11, 12, 13], |version| with_key(10).upgrade(version)),
    ("end-quota-grace", &[12, 13], |version| with_key(11).upgrade(version).decide_grace(false)),
    ("keep-quota-grace", &[13], |version| with_key(11).upgrade(version).decide_grace(true).restore(ID, &with_key(11))),
    ("restore-snapshot-of-11", &[12, 13], |version| Log::at(version).restore(ID, &with_key(11))),
    ("restore-snapshot-of-12", &[12, 13], |version| Log::at(version).restore(ID, &with_key(12))),
    ("restore-snapshot-of-13", &[13], |version| Log::at(version).restore(ID, &with_key(13))),
    ("rewrite-key", &[14, 15], |version| with_key(version).put("key", kv::Mode::Set)),
    ("delete-beyond-history", &[14, 15], |version| {
        with_small_history(version).then(kv::Command::DeleteTree { prefix: "a/".into() })
    }),
    ("purge-beyond-history", &[14, 15], |version| {
        let scope = Scope::Prefix("a/".into());
        with_small_history(version).then(history::Command::Purge { scope, delete: true, cas: None })
    }),
];

/// Returns the stores that choose their own protocol version, because they do not result from a log.
fn stores_without_a_log() -> Vec<(&'static str, Store)> {
    let bootstrapped = |version| Store::bootstrapped(ID, replay(&with_key(version).0).1, Index(100)).unwrap();
    let imported = |contents| Contents { index: Index(9), ..contents }.into_store().unwrap();
    let method = AuthMethod { name: "m".into(), create_index: Index(2), modify_index: Index(2), ..Default::default() };

    vec![
        ("bootstrap-from/7", bootstrapped(7)),
        ("bootstrap-from/12", bootstrapped(12)),
        ("import-nothing", imported(Contents::default())),
        ("import-reset-index", imported(Contents { reset_index: Index(3), ..Contents::default() })),
        ("import-auth-method", imported(Contents { auth_methods: vec![method], ..Contents::default() })),
    ]
}

/// Applies log entries to an empty store. Returns the encoded replies and the store.
fn replay(entries: &[Bytes]) -> (Vec<Bytes>, Store) {
    let mut store = Store::default();
    store.note_applied(Index(1));

    let mut replies = Vec::new();
    for entry in entries {
        let command = Command::decode(entry, Protocol::NEWEST).unwrap();
        store.apply_marks(entry);
        replies.push(encode_reply(&store.apply(store.index().next(), command).response));
    }
    (replies, store)
}

fn image_of(store: &Store) -> Vec<u8> {
    let mut encoder = Encoder::new(Bytes::new(), store.clone(), 1 << 16);
    std::iter::from_fn(|| encoder.next_piece()).flatten().collect()
}

/// Returns the samples of a store: its snapshot, and the values that a snapshot does not show.
fn samples_of(name: &str, store: &Store) -> [(String, Vec<u8>); 4] {
    let request = acl::Request::Changes { cursor: Box::default(), read: ReadOptions::default() };
    let changes = encode_reply(&store.read(&request).unwrap().reply);
    let quota = [store.enforces_default_quota(), store.follows_soft_limits(), store.predates_soft_limits];

    [
        (format!("{name} snapshot"), image_of(store)),
        (format!("{name} acl-changes"), changes.to_vec()),
        (format!("{name} acl-reset-index"), store.reset_index().0.to_be_bytes().to_vec()),
        (format!("{name} quota enforced/follows-soft-limits/predates-them"), quota.map(u8::from).to_vec()),
    ]
}

/// Returns the entries of each recorded log by the log's name.
fn recorded_logs() -> BTreeMap<&'static str, Vec<Bytes>> {
    let mut logs = BTreeMap::<_, Vec<_>>::new();
    for (name, entry) in read(LOGS) {
        let (log, _index) = name.split_once(' ').unwrap();
        logs.entry(log).or_default().push(entry.into());
    }
    logs
}

#[test]
fn logs_match_their_samples() {
    let mut entries = Vec::new();
    for (name, versions, build) in CASES {
        for version in *versions {
            let numbered = (2..).zip(build(*version).0);
            entries.extend(numbered.map(|(index, entry)| (format!("{name}/{version} {index}"), entry.to_vec())));
        }
    }
    assert_same("a log entry", LOGS, entries);
}

#[test]
fn recorded_logs_result_in_the_recorded_replies_and_stores() {
    let mut results = Vec::new();
    for (name, entries) in recorded_logs() {
        let (replies, store) = replay(&entries);
        results.extend((2..).zip(replies).map(|(index, reply)| (format!("{name} reply {index}"), reply.to_vec())));
        results.extend(samples_of(name, &store));
    }
    for (name, store) in stores_without_a_log() {
        results.extend(samples_of(name, &store));
    }
    assert_same("the result of a log", STORES, results);
}

#[test]
fn recorded_snapshots_open_complete() {
    let snapshots: Vec<_> = read(STORES).into_iter().filter(|(name, _)| name.ends_with(" snapshot")).collect();
    assert!(!snapshots.is_empty());

    for (name, bytes) in snapshots {
        let mut decoder = Decoder::new();
        let decoded = decoder.feed(&bytes).and_then(|()| decoder.finish());
        let (_, store) = decoded.unwrap_or_else(|error| panic!("{name}: {error}"));
        assert_eq!(image_of(&store), bytes, "{name}");
    }
}
