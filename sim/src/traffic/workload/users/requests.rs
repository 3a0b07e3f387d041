//! Generates the requests of simulated users. All values come from small sets, so that they often collide.

use std::sync::Arc;

use bytes::Bytes;
use lictor_core::api::catalog::{self, Check, Deregistration, Filter, Node, Registration, Service};
use lictor_core::api::health::{self, CRITICAL, PASSING};
use lictor_core::api::kv::{Key, PutMode, Request as Kv};
use lictor_core::api::prepared::{self, Query, Request as Prepared, Template};
use lictor_core::api::session::Request as Sessions;
use lictor_core::api::txn::{self, CatalogOp, CatalogVerb, KvOp, Record, Verb};
use lictor_core::api::{Consistency, ReadOptions, Request};
use lictor_core::case::same_name;
use lictor_core::id::Index;
use lictor_core::rng::Rng;

use crate::traffic::workload::existing::{self, any};
use crate::traffic::workload::records::{self, CHECK_IDS, SERVICE_IDS, TAGS};
use crate::world::kernel::World;
use crate::world::kernel::rng::RngExt as _;

const OWN_NODE: &str = "u-0";
/// External nodes that other workloads write too.
const SHARED_NODES: &[&str] = &["f-0", "ext-a", "ext-fed-a1", "ext-txn-a", "locker-0"];
const SERVICES: &[&str] = &["u-web", "u-db"];
const SHARED_SERVICES: &[&str] = &["web", "f-web", "fed-web"];
const KEYS: &[&str] = &["u/a", "u/b", "u/b/1", "u/b/2/x"];
const PREFIXES: &[&str] = &["u/", "u/b", "u/b/"];
/// The prefixes of other workloads whose values mean nothing to a client or an agent.
const SHARED_PREFIXES: &[&str] = &["a/", "c/", "fed/", "hist/", "lock/", "txn/", "x/"];
/// An ID that matches no query and no session.
const UNKNOWN_ID: &str = "00000000-0000-0000-0000-000000000001";

/// The generator of one request.
pub(super) struct Draw<'a> {
    rng: &'a mut Rng,
    world: &'a World,
    /// The node that all parts of the request refer to.
    node: String,
}

impl<'a> Draw<'a> {
    pub(super) fn new(rng: &'a mut Rng, world: &'a World) -> Self {
        let node = if rng.one_in(6) { *rng.pick(SHARED_NODES) } else { OWN_NODE }.to_owned();
        Self { rng, world, node }
    }

    pub(super) fn request(&mut self) -> Request {
        match self.rng.below(20) {
            0 => catalog::Request::RegisterKeepingNode(self.registration()).into(),
            1..4 => catalog::Request::Register(self.registration()).into(),
            4 => catalog::Request::Deregister(self.deregistration()).into(),
            5..7 => self.session_write().into(),
            7..9 => self.query_write().into(),
            9..12 => self.key_write().into(),
            12..15 => {
                let ops = (0..self.rng.between(1, 4)).map(|_| self.operation()).collect();
                txn::Request { ops, read: self.options() }.into()
            }
            15 if self.rng.one_in(4) => {
                // The agent must undo this write. Unlike a registration, a transaction cannot create the node.
                self.node.clone_from(&self.rng.pick(&self.world.hosts).config.name);
                let verb = self.rng.pick(&[CatalogVerb::Set, CatalogVerb::Delete]).clone();
                let ops = vec![CatalogOp { verb, record: Record::Service(Arc::new(self.service())) }.into()];
                txn::Request { ops, read: ReadOptions::default() }.into()
            }
            _ => self.read(true),
        }
    }

    /// Generates a read. A read that will block must not be sorted, because a change of distances wakes no query.
    pub(super) fn read(&mut self, may_sort: bool) -> Request {
        let read = self.options();
        let near = (may_sort && self.rng.one_in(3)).then(|| existing::node(self.rng, self.world));
        let filter = Filter { near: near.clone(), node_meta: records::meta(self.rng, 6) };
        let name = if self.rng.one_in(4) { existing::service(self.rng, self.world) } else { self.text(SERVICES) };
        let node = if self.rng.one_in(4) { existing::node(self.rng, self.world) } else { self.node.clone() };
        let tag = self.rng.one_in(3).then(|| self.text(TAGS));
        match self.rng.below(24) {
            0 => catalog::Request::Node { name: node, read }.into(),
            1 => catalog::Request::Service { name, tag, filter, read }.into(),
            2 => catalog::Request::At { address: [10, 100, 0, 1].into(), read }.into(),
            3 => health::Request::Node { name: node, read }.into(),
            4 => health::Request::Checks { service: name, filter, read }.into(),
            5..8 => health::Request::Service { name, tag, passing: self.rng.one_in(2), filter, read }.into(),
            8 => Sessions::Node { node, read }.into(),
            9 => Sessions::Info { id: self.session(), read }.into(),
            10 => Kv::Get { key: self.key(), read }.into(),
            11 => Kv::List { prefix: self.prefix(), read }.into(),
            12 => Kv::Keys { prefix: self.prefix(), separator: self.text(&["/", "/", "", "b"]).into(), read }.into(),
            13 => Prepared::Get { id: self.query_id(), read }.into(),
            14 => catalog::Request::Nodes { filter, read }.into(),
            15 => catalog::Request::Services { node_meta: filter.node_meta, read }.into(),
            16 | 17 => health::Request::State { state: self.text(&["any", PASSING, CRITICAL]), filter, read }.into(),
            18 => Sessions::List { read }.into(),
            19 => Prepared::List { read }.into(),
            _ => {
                let limit = *self.rng.pick(&[0, 0, 1, 2]);
                let name = self.text(&["u-near", "u-web", "u-web", "u-db", "u-wood"]);
                Prepared::Execute { name, limit, near, agent: String::new(), client: None, read }.into()
            }
        }
    }

    fn text(&mut self, of: &[&str]) -> String {
        (*self.rng.pick(of)).to_owned()
    }

    fn options(&mut self) -> ReadOptions {
        use Consistency::{Consistent, Default, Stale};
        ReadOptions { consistency: *self.rng.pick(&[Default, Default, Consistent, Stale]), ..ReadOptions::default() }
    }

    fn registration(&mut self) -> Box<Registration> {
        Box::new(Registration {
            node: self.node(),
            service: (!self.rng.one_in(3)).then(|| self.service()),
            checks: (0..self.rng.below(3)).map(|_| self.check()).collect(),
        })
    }

    fn node(&mut self) -> Node {
        records::node(self.rng, &self.node)
    }

    fn service(&mut self) -> Service {
        let names = if self.rng.one_in(5) { SHARED_SERVICES } else { SERVICES };
        records::service(self.rng, &self.node, names)
    }

    fn check(&mut self) -> Check {
        records::check(self.rng, self.world.record.model.latest(), &self.node)
    }

    fn deregistration(&mut self) -> Deregistration {
        let mut what = Deregistration { node: self.node.clone(), ..Deregistration::default() };
        match self.rng.below(8) {
            0 => {}
            1..4 => what.service_id = self.text(SERVICE_IDS),
            _ => what.check_id = self.text(CHECK_IDS),
        }
        what
    }

    /// Returns the ID of a session, which usually belongs to the request's node.
    fn session(&mut self) -> String {
        let takes_any = self.rng.one_in(8);
        let sessions = self.world.record.model.latest().sessions.values();
        let found = any(self.rng, sessions.filter(|session| takes_any || same_name(&session.node, &self.node)));
        found.map_or_else(|| UNKNOWN_ID.to_owned(), |session| session.id.to_string())
    }

    fn session_write(&mut self) -> Sessions {
        match self.rng.below(6) {
            0..3 => Sessions::Create(records::session(self.rng, self.world.record.model.latest(), &self.node)),
            3 => Sessions::Renew { id: self.session() },
            _ => Sessions::Destroy { id: self.session() },
        }
    }

    fn query_id(&mut self) -> String {
        let queries = self.world.record.model.latest().queries.values().filter(|query| query.name.starts_with("u-"));
        any(self.rng, queries).map_or_else(|| UNKNOWN_ID.to_owned(), |query| query.id.to_string())
    }

    fn query_write(&mut self) -> Prepared {
        let is_template = self.rng.one_in(2);
        let kind = if is_template { "name_prefix_match" } else { "" };
        let query = Box::new(Query {
            name: self.text(if is_template { &["u-", "u-w"] } else { &["u-near", "u-web"] }),
            session: if self.rng.one_in(3) { self.session() } else { String::new() },
            template: Template { kind: kind.to_owned(), regexp: String::new(), remove_empty_tags: false },
            service: prepared::Service {
                service: self.text(if is_template { &["${name.full}", "u-${name.suffix}"] } else { SERVICES }),
                only_passing: self.rng.one_in(2),
                tags: self.rng.one_in(3).then(|| vec![self.text(&["blue", "!blue", "green"])]),
                ignored_checks: (0..self.rng.below(2)).map(|_| self.text(CHECK_IDS)).collect(),
                node_meta: records::meta(self.rng, 8),
                service_meta: records::meta(self.rng, 8),
                ..prepared::Service::default()
            },
            ..Query::default()
        });
        match self.rng.below(6) {
            0 => Prepared::Delete { id: self.query_id() },
            1..3 => Prepared::Update { id: self.query_id(), query },
            _ => Prepared::Create(query),
        }
    }

    fn key(&mut self) -> Key {
        let shared = self.rng.one_in(3).then(|| existing::key(self.rng, self.world, SHARED_PREFIXES));
        shared.flatten().unwrap_or_else(|| self.text(KEYS).into())
    }

    fn prefix(&mut self) -> Key {
        if self.rng.one_in(4) { self.text(SHARED_PREFIXES) } else { self.text(PREFIXES) }.into()
    }

    /// Returns an index for a check-and-set: usually the key's modify index, and otherwise an older index or 0.
    fn index(&mut self, key: &Key) -> Index {
        let current = self.world.record.model.latest().keys.get(key).map_or(0, |entry| entry.modify_index.0);
        Index(current.saturating_sub(*self.rng.pick(&[0, 0, 0, 1, u64::MAX])))
    }

    fn value(&mut self) -> Bytes {
        Bytes::from(format!("value {:016x}", self.rng.u64()))
    }

    fn key_write(&mut self) -> Kv {
        let key = self.key();
        let index = self.index(&key);
        let mode = match self.rng.below(9) {
            0 => return Kv::Delete { cas: self.rng.one_in(2).then_some(index), key },
            1 if self.rng.one_in(2) => return Kv::DeleteTree { prefix: self.prefix() },
            1 if self.rng.one_in(8) => PutMode::Acquire(String::new()),
            1..4 => PutMode::Acquire(self.session()),
            4 => PutMode::Release(self.session()),
            5 | 6 => PutMode::Cas(index),
            _ => PutMode::Set,
        };
        Kv::Put { value: self.value(), flags: *self.rng.pick(&[0, 1, 2, u64::MAX]), mode, key }
    }

    fn operation(&mut self) -> txn::Op {
        use Verb::{Cas, CheckIndex, CheckNotExists, CheckSession, Delete, DeleteCas, Get, GetTree, Lock, Set, Unlock};
        if self.rng.one_in(3) {
            let record = match self.rng.below(4) {
                0 => Record::Node(Arc::new(self.node())),
                1 => Record::Service(Arc::new(self.service())),
                _ => Record::Check(Arc::new(self.check())),
            };
            let verb = match self.rng.below(8) {
                0 => CatalogVerb::Delete,
                1..3 => CatalogVerb::Get,
                _ => CatalogVerb::Set,
            };
            return CatalogOp { verb, record }.into();
        }
        let verbs =
            [Set, Set, Cas, Lock, Unlock, Get, GetTree, CheckIndex, CheckSession, CheckNotExists, Delete, DeleteCas];
        let verb = self.rng.pick(&verbs).clone();
        let key = if verb == GetTree { self.prefix() } else { self.key() };
        let flags = self.rng.below(3);
        KvOp { verb, value: self.value(), flags, index: self.index(&key), session: self.session(), key }.into()
    }
}
