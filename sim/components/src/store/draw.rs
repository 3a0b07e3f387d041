//! Generates commands and reads. Names come from small sets, so that commands often hit existing rows.

use std::sync::Arc;

use bytes::Bytes;
use lictor_core::api::catalog::{
    self, Check, Deregistration, Filter, HealthCheckDefinition, Meta, Node, Registration, Service, ServiceAddress,
    ServiceDetails, Weights,
};
use lictor_core::api::coordinate::{self, NodeCoordinate};
use lictor_core::api::kv::{Key, PageRequest};
use lictor_core::api::operator::Autopilot;
use lictor_core::api::prepared::{self, Query, Template};
use lictor_core::api::session::{self, Behavior, Session, Ttl};
use lictor_core::api::txn::{self, CatalogOp, CatalogVerb, KvOp, Record, Verb};
use lictor_core::api::{self, ReadOptions, Request, health};
use lictor_core::coordinate::Coordinate;
use lictor_core::id::{Index, PeerId, SessionId};
use lictor_core::protocol::Protocol;
use lictor_core::rng::Rng;
use lictor_core::store::kv::{self, Mode};
use lictor_core::store::txn::Op;
use lictor_core::store::{self, Command, expiry};
use lictor_core::time::Duration;
use lictor_model::State;
use lictor_model::catalog::modify_index;
use serde_json::{from_value, json};
use uuid::Uuid;

use crate::harness::RngExt as _;

pub(super) const NODES: [&str; 3] = ["a", "b", "c"];
const SERVICES: [&str; 2] = ["web", "db"];
const STATES: [&str; 3] = ["passing", "warning", "critical"];

const KEYS: [&str; 12] = ["a", "a/", "a/1", "a/2", "a/b/1", "a/b/2", "a/b//3", "ab", "b/1", "b/2", "b/c/1", "c"];
const PREFIXES: [&str; 8] = ["", "a", "a/", "a/b", "a/b/", "b/", "b/c/1", "d"];
const CHECKS: [&str; 4] = ["c1", "C2", "c3", "serfHealth"];
const INSTANCES: [&str; 2] = ["s1", "s2"];
const ADDRESSES: [&str; 2] = ["192.0.2.1", "192.0.2.2"];
const NODE_IDS: [&str; 4] =
    ["", "no-uuid", "0a0a0a0a-0000-4000-8000-000000000001", "0A0A0A0A-0000-4000-8000-000000000001"];
const TAGS: [&str; 5] = ["v1", "V1", "v2", "Ä", "ä"];
const QUERY_NAMES: [&str; 7] = ["", "", "q", "Q", "q-1", "q-1x", "é"];

/// Returns the registration of the node `a`, which has the ID `id` and no services or checks.
pub(super) fn plain_node() -> Command {
    let node = Node { name: "a".to_owned(), id: "id".to_owned(), address: "192.0.2.1".to_owned(), ..Node::default() };
    Command::Register(Box::new(Registration { node, service: None, checks: Vec::new() }))
}

/// Returns a session without checks on the node of [`plain_node`].
pub(super) fn plain_session(rng: &mut Rng, id: SessionId) -> Session {
    Session {
        id,
        name: String::new(),
        node: "a".to_owned(),
        checks: Vec::new(),
        lock_delay: Duration::from_secs(rng.below(3)),
        behavior: *rng.pick(&[Behavior::Release, Behavior::Delete]),
        ttl: Ttl::default(),
        create_index: Index(0),
        check_lists: None,
        agent: None,
    }
}

/// A generator of random inputs for the store. It consults `model` for the store's current contents.
pub(super) struct Draw<'a> {
    pub(super) rng: &'a mut Rng,
    pub(super) model: &'a State,
}

impl Draw<'_> {
    pub(super) fn text(&mut self, all: &[&str]) -> String {
        (*self.rng.pick(all)).to_owned()
    }

    /// Picks a name, sometimes in uppercase.
    pub(super) fn name(&mut self, all: &[&str]) -> String {
        let name = self.text(all);
        if self.rng.one_in(6) { name.to_uppercase() } else { name }
    }

    /// Picks a name like [`name`](Self::name), or an empty string with probability 1 in `n`.
    fn name_or_empty(&mut self, all: &[&str], n: u64) -> String {
        if self.rng.one_in(n) { String::new() } else { self.name(all) }
    }

    fn meta(&mut self) -> Meta {
        let all: [&[(&str, &str)]; 5] = [&[], &[], &[("k", "1")], &[("k", "2")], &[("k", "1"), ("l", "1")]];
        self.rng.pick(&all).iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
    }

    fn tags(&mut self, all: &[&str]) -> Option<Vec<String>> {
        (!self.rng.one_in(4)).then(|| (0..self.rng.below(3)).map(|_| self.text(all)).collect())
    }

    /// Returns `exact`, or sometimes 0 or an adjacent index.
    fn index_near(&mut self, exact: Index) -> Index {
        *self.rng.pick(&[exact, exact, exact, exact, Index(0), exact.next(), Index(exact.0.saturating_sub(1))])
    }

    /// Picks a random item from `all`, but returns `None` with a probability of 1 in `n`. Always returns `None` if
    /// `all` is empty.
    fn existing<T: Clone>(&mut self, all: impl Iterator<Item = T>, n: u64) -> Option<T> {
        let all: Vec<T> = all.collect();
        (!all.is_empty() && !self.rng.one_in(n)).then(|| self.rng.pick(&all).clone())
    }

    fn session_id(&mut self) -> SessionId {
        self.existing(self.model.sessions.keys().copied(), 12).unwrap_or(SessionId(Uuid::max()))
    }

    fn query_id(&mut self) -> Uuid {
        self.existing(self.model.queries.keys().copied(), 8).unwrap_or(Uuid::max())
    }

    pub(super) fn query_name(&mut self) -> String {
        if self.rng.one_in(5) { self.query_id().to_string() } else { self.text(&QUERY_NAMES) }
    }

    pub(super) fn key(&mut self) -> Key {
        self.text(&KEYS).into()
    }

    fn key_index(&mut self, key: &Key) -> Index {
        self.index_near(self.model.keys.get(key).map_or(Index(0), |entry| entry.modify_index))
    }

    fn node(&mut self) -> Node {
        let name = self.name(&NODES);
        let wan = self.text(&["", "198.51.100.1"]);
        let new = Node {
            name: name.clone(),
            id: self.text(&NODE_IDS),
            address: self.text(&ADDRESSES),
            tagged_addresses: self.rng.one_in(2).then(|| [("wan".to_owned(), wan)].into()),
            meta: self.meta(),
            ..Node::default()
        };
        match (self.model.node(&name), self.rng.below(8)) {
            (None, _) | (_, 0) => new,
            (Some(stored), 1) => Node { meta: new.meta, ..Node::clone(stored) },
            (Some(stored), 2) => Node { address: new.address, ..Node::clone(stored) },
            (Some(stored), _) => Node::clone(stored),
        }
    }

    fn service(&mut self) -> Service {
        let wan = ServiceAddress { address: self.text(&["", "198.51.100.2"]), port: *self.rng.pick(&[0, 443]) };
        let details = ServiceDetails::of(Weights { passing: 2, warning: 1 }, [("wan".to_owned(), wan)].into());
        let new = Service {
            node: self.name(&NODES),
            id: self.name(&INSTANCES),
            name: self.name(&SERVICES),
            tags: self.tags(&TAGS),
            address: self.name_or_empty(&ADDRESSES, 3),
            port: *self.rng.pick(&[80, 81]),
            enable_tag_override: self.rng.one_in(2),
            meta: self.meta(),
            details: details.filter(|_| self.rng.one_in(2)),
            ..Service::default()
        };
        match (self.existing(self.model.catalog.services().map(|(_, service)| service), 2), self.rng.below(3)) {
            (None, _) => new,
            (Some(stored), 0) => Service { tags: new.tags, ..Service::clone(stored) },
            (Some(stored), _) => Service { port: new.port, ..Service::clone(stored) },
        }
    }

    fn check(&mut self) -> Check {
        let definition = HealthCheckDefinition { tcp: "192.0.2.1:80".to_owned(), ..HealthCheckDefinition::default() };
        let new = Check {
            node: self.name(&NODES),
            id: self.name(&CHECKS),
            status: self.text(&["", "passing", "passing", "passing", "passing", "warning", "warning", "critical"]),
            service_id: self.name_or_empty(&INSTANCES, 2),
            service_name: if self.rng.one_in(4) { self.name(&SERVICES) } else { String::new() },
            definition: self.rng.one_in(4).then(|| Box::new(definition)),
            ..Check::default()
        };
        match (
            self.existing(self.model.catalog.nodes.values().flat_map(|rows| rows.checks.values()), 2),
            self.rng.one_in(2),
        ) {
            (None, _) => new,
            (Some(stored), true) => Check { status: new.status, ..Check::clone(stored) },
            (Some(stored), false) => Check::clone(stored),
        }
    }

    fn registration(&mut self) -> Box<Registration> {
        let service = (!self.rng.one_in(3)).then(|| self.service());
        let mut checks: Vec<Check> = (0..self.rng.below(3)).map(|_| self.check()).collect();
        checks.iter_mut().filter(|_| !self.rng.one_in(3)).for_each(|check| check.node.clear());
        let mut registration = Registration { node: self.node(), service, checks };
        match self.rng.below(40) {
            0 => registration.node.name.clear(),
            1 => registration.service.iter_mut().for_each(|service| service.id.clear()),
            2 => registration.service.iter_mut().for_each(|service| service.name.clear()),
            3 => registration.checks.iter_mut().for_each(|check| check.id.clear()),
            _ => {}
        }
        Box::new(registration)
    }

    fn catalog_op(&mut self, verb: CatalogVerb) -> CatalogOp {
        let mut record = match self.rng.below(5) {
            0 => Record::Node(Arc::new(self.node())),
            1 | 2 => Record::Service(Arc::new(self.service())),
            _ => Record::Check(Arc::new(self.check())),
        };
        // Before protocol 10, deleting a node by its ID leaves the node's sessions.
        let may_use_id = match verb {
            CatalogVerb::Delete | CatalogVerb::DeleteCas => self.model.protocol >= Protocol::V10,
            _ => verb == CatalogVerb::Get,
        };
        if matches!(record, Record::Node(_)) && may_use_id && self.rng.one_in(2) {
            record = Record::Node(Arc::new(Node { id: self.text(&NODE_IDS[1..]), ..Node::default() }));
        }
        let index = self.index_near(self.model.catalog.find(&record).as_ref().map_or(Index(0), modify_index));
        match &mut record {
            Record::Node(node) => Arc::make_mut(node).modify_index = index,
            Record::Service(service) => Arc::make_mut(service).modify_index = index,
            Record::Check(check) => Arc::make_mut(check).modify_index = index,
        }
        CatalogOp { verb, record }
    }

    fn write(&mut self) -> kv::Command {
        let key = self.key();
        let mode = match self.rng.below(16) {
            0 => return kv::Command::Delete { cas: self.rng.one_in(2).then(|| self.key_index(&key)), key },
            1 => return kv::Command::DeleteTree { prefix: self.text(&PREFIXES).into() },
            2 | 3 => Mode::Cas(self.key_index(&key)),
            4 => Mode::Unlock(self.session_id()),
            5..11 => {
                let since = self.model.delays.get(&key).map_or(Index(0), |delay| delay.since);
                Mode::Lock { session: self.session_id(), judged_at: self.index_near(since) }
            }
            _ => Mode::Set,
        };
        let value = Bytes::from(vec![b'v'; *self.rng.pick(&[0, 1, 40, 5_000])]);
        kv::Command::Put { key, value, flags: self.rng.below(3), mode }
    }

    fn op(&mut self) -> Op {
        use CatalogVerb::{Cas, Delete, DeleteCas, Get, Set};
        let key = self.key();
        match self.rng.below(36) {
            0 => Op::Get(key),
            1 => Op::GetOrEmpty(key),
            2 => Op::GetTree(self.text(&PREFIXES).into()),
            3 => Op::CheckIndex { index: self.key_index(&key), key },
            4 => {
                let session = if self.rng.one_in(2) { String::new() } else { self.session_id().to_string() };
                Op::CheckSession { key, session }
            }
            5 => Op::CheckNotExists(key),
            6..9 => Op::Write(kv::Command::DeleteTree { prefix: self.text(&PREFIXES[1..]).into() }),
            9..19 => {
                let unknown = CatalogVerb::Unknown("swap".to_owned());
                let verb = self.rng.pick(&[Get, Set, Set, Set, Cas, Cas, Delete, Delete, DeleteCas, unknown]).clone();
                Op::Catalog(self.catalog_op(verb))
            }
            _ => Op::Write(self.write()),
        }
    }

    fn session(&mut self) -> Session {
        let check = self.existing(self.model.catalog.nodes.values().flat_map(|rows| rows.checks.values()), 3);
        let mut checks: Vec<String> = check.iter().map(|check| self.name(&[check.id.as_str()])).collect();
        checks.extend(self.rng.one_in(5).then(|| self.name(&CHECKS)));
        Session {
            id: SessionId(self.rng.uuid()),
            name: String::new(),
            node: check.map_or_else(|| self.name(&NODES), |check| check.node.clone()),
            checks,
            lock_delay: Duration::from_secs(self.rng.below(3)),
            behavior: *self.rng.pick(&[Behavior::Release, Behavior::Delete]),
            ttl: Ttl::default(),
            create_index: Index(0),
            check_lists: None,
            agent: None,
        }
    }

    pub(super) fn query(&mut self, id: Uuid) -> Box<Query> {
        let mut service = prepared::Service {
            service: self.name(&SERVICES),
            near: self.text(&["", "a", "B", "_agent", "_ip"]),
            ..prepared::Service::default()
        };
        for _ in 0..2 {
            match self.rng.below(12) {
                0 | 1 => service.only_passing = true,
                2 | 3 => service.tags = self.tags(&["v1", "!V1", "V2", "!v2", "Ä"]),
                4 => service.node_meta = self.meta(),
                5 => service.service_meta = self.meta(),
                6 | 7 => service.ignored_checks = vec![self.text(&CHECKS), self.text(&CHECKS)],
                8 => service.connect = self.rng.one_in(3),
                _ => {}
            }
        }
        Box::new(Query {
            id,
            name: self.query_name(),
            session: if self.rng.one_in(3) { self.session_id().to_string() } else { String::new() },
            template: Template { kind: self.text(&["", "name_prefix_match"]), ..Template::default() },
            service,
            dns_ttl: self.text(&["", "5s"]),
            ..Query::default()
        })
    }

    fn coordinate(&mut self) -> NodeCoordinate {
        // These positions are exact in binary, so that equal distances compare as equal.
        let mut coordinate = Coordinate::default();
        coordinate.vector[0] = *self.rng.pick(&[0.0, 0.125, 0.25, 0.75, f64::INFINITY]);
        NodeCoordinate { node: self.name(&NODES), coordinate }
    }

    pub(super) fn command(&mut self) -> Command {
        use store::prepared::Command::{Create, Delete, Update};
        match self.rng.below(60) {
            0..12 => Command::Register(self.registration()),
            12 | 13 => Command::RegisterKeepingNode(self.registration()),
            14..17 => Command::Deregister(Deregistration {
                node: self.name(&NODES),
                service_id: self.name_or_empty(&INSTANCES, 2),
                check_id: self.name_or_empty(&CHECKS, 2),
            }),
            17..20 => Command::UpdateCoordinates(vec![self.coordinate(), self.coordinate()]),
            20..25 if self.model.sessions.len() < 3 => Command::CreateSession(Box::new(self.session())),
            20..23 => Command::DestroySession { id: self.session_id(), expired: self.rng.one_in(2) },
            25 if self.model.protocol >= Protocol::V15 && self.model.delays.is_empty() => Command::BindSessions {
                agent: PeerId::numbered(self.model.applied.0),
                sessions: self.model.sessions.keys().copied().chain([SessionId(Uuid::nil())]).collect(),
            },
            25 => {
                let all = self.model.delays.iter();
                Command::EndLockDelays(all.map(|(key, it)| (key.clone(), self.index_near(it.since))).collect())
            }
            26 | 27 => {
                let all = self.model.tombstones.values().copied().chain(self.model.catalog.tombstones());
                let index = self.existing(all, 8).unwrap_or_default();
                Command::ReapTombstones { up_to: self.index_near(index).min(self.model.index()) }
            }
            28 | 29 if self.model.queries.len() < 5 => {
                let id = self.rng.uuid();
                Command::Prepared(Create(self.query(id)))
            }
            28 | 29 => Command::Prepared(Delete(self.query_id())),
            30 | 31 => {
                let id = self.query_id();
                Command::Prepared(Update(self.query(id)))
            }
            32 if self.rng.one_in(2) => {
                Command::Upgrade { to: *self.rng.pick(&[Protocol::V8, Protocol::V9, Protocol::V10]) }
            }
            32 | 43 if self.model.applied < Index(100) || self.rng.one_in(3) => {
                let settings = Autopilot { max_trailing_logs: self.rng.below(500), ..Autopilot::default() };
                let cas =
                    (!self.rng.one_in(8)).then(|| self.index_near(self.model.autopilot.modify_index.max(Index(1))));
                Command::SetAutopilot { settings, cas }
            }
            33..43 => Command::Txn((0..self.rng.between(1, 4)).map(|_| self.op()).collect()),
            _ => Command::Kv(self.write()),
        }
    }

    /// Returns a put with a TTL, or a command that deletes expired keys. The clock reading may be outdated.
    fn expiry(&mut self) -> expiry::Command {
        // These types have no public constructors.
        let clock = Duration::from_secs((self.model.clock.as_secs() + self.rng.below(4)).saturating_sub(1));
        let stamp = json!({ "clock": clock, "restored_at": self.index_near(self.model.restored_at) });
        let stamp = from_value(stamp).expect("the stamp has all fields");
        let put = self.write();
        if !matches!(put, kv::Command::Put { .. }) || self.rng.one_in(6) {
            return expiry::Command::Advance { stamp, limit: *self.rng.pick(&[1, 2, 20]) };
        }
        let ttl = Duration::from_secs(self.rng.between(1, 3));
        let lifetime = json!({ "ttl": ttl, "expires_after": self.rng.one_in(2).then_some(clock) });
        let lifetime = from_value(lifetime).expect("the lifetime has all fields");
        expiry::Command::Put { put, lifetime, stamp: (!self.rng.one_in(4)).then_some(stamp) }
    }

    /// Returns a command that affects keys or their locks. Session IDs are reused.
    pub(super) fn key_command(&mut self) -> Command {
        let id = SessionId(Uuid::from_u128(self.rng.between(1, 2).into()));
        if self.model.catalog.nodes.is_empty() {
            return plain_node();
        }
        if !self.model.sessions.contains_key(&id) {
            return Command::CreateSession(Box::new(plain_session(self.rng, id)));
        }
        match self.rng.below(24) {
            0 | 1 => Command::DestroySession { id, expired: false },
            2 => Command::ReapTombstones {
                up_to: self.existing(self.model.tombstones.values().copied(), 8).unwrap_or_default(),
            },
            3 => {
                let all = self.model.delays.iter();
                Command::EndLockDelays(all.map(|(key, it)| (key.clone(), self.index_near(it.since))).collect())
            }
            4..10 => Command::Expiry(Box::new(self.expiry())),
            10..18 => Command::Txn((0..self.rng.between(1, 5)).map(|_| self.key_op(id)).collect()),
            _ => Command::Kv(self.write()),
        }
    }

    /// Returns an operation that rarely fails. Deleting the node ends its sessions at the transaction's index.
    fn key_op(&mut self, session: SessionId) -> Op {
        let key = self.key();
        let is_free = self.model.keys.get(&key).is_none_or(|entry| entry.session.is_none());
        let mode = match self.rng.below(30) {
            0 => {
                let record = Record::Node(Arc::new(Node { name: "a".to_owned(), ..Node::default() }));
                return Op::Catalog(CatalogOp { verb: CatalogVerb::Delete, record });
            }
            1..8 => return Op::Write(kv::Command::DeleteTree { prefix: self.text(&PREFIXES).into() }),
            8..24 if is_free => Mode::Lock { session, judged_at: self.model.index() },
            _ => Mode::Set,
        };
        Op::Write(kv::Command::Put { key, value: Bytes::new(), flags: 0, mode })
    }

    /// Returns a read-only transaction with one operation.
    pub(super) fn read_only_txn(&mut self) -> txn::Request {
        let op = if self.rng.one_in(2) {
            self.catalog_op(CatalogVerb::Get).into()
        } else {
            let key = Key::from(self.text(&PREFIXES[1..]));
            let (verb, value, session) = (Verb::GetTree, Bytes::new(), String::new());
            KvOp { verb, key, value, flags: 0, index: Index(0), session }.into()
        };
        txn::Request { ops: vec![op], read: ReadOptions::default() }
    }

    pub(super) fn page(&mut self) -> PageRequest {
        let (prefix, limit) = (self.text(&PREFIXES).into(), *self.rng.pick(&[1, 2, 3, 20]));
        let page = match *self.rng.pick(&[None, Some(""), Some("/"), Some("//")]) {
            None => PageRequest::entries(prefix, limit),
            Some(separator) => PageRequest::keys(prefix, separator.into(), limit),
        };
        match self.rng.below(4) {
            0 => page.after(self.key()),
            1 => page.after(self.text(&PREFIXES).into()),
            _ => page,
        }
    }

    pub(super) fn read(&mut self) -> Request {
        let read = ReadOptions::default();
        let filter = Filter { near: self.rng.one_in(2).then(|| self.name(&NODES)), node_meta: self.meta() };
        let (node, name) = (self.name(&NODES), self.name(&SERVICES));
        let (tag, prefix) = (self.rng.one_in(3).then(|| self.text(&TAGS)), self.text(&PREFIXES).into());
        match self.rng.below(20) {
            0 => catalog::Request::Nodes { filter, read }.into(),
            1 => catalog::Request::Services { node_meta: filter.node_meta, read }.into(),
            2 => catalog::Request::Service { name, tag, filter, read }.into(),
            3 => catalog::Request::Node { name: node, read }.into(),
            4 => catalog::Request::At { address: [192, 0, 2, 1].into(), read }.into(),
            5 => health::Request::Node { name: node, read }.into(),
            6 => health::Request::Checks { service: name, filter, read }.into(),
            7 => health::Request::Service { name, tag, passing: self.rng.one_in(2), filter, read }.into(),
            8 => health::Request::State { state: self.text(&STATES), filter, read }.into(),
            9 => health::Request::State { state: "any".to_owned(), filter, read }.into(),
            10 => coordinate::Request::Nodes { read }.into(),
            11 => session::Request::Info { id: self.session_id().to_string(), read }.into(),
            12 => session::Request::Node { node, read }.into(),
            13 => session::Request::List { read }.into(),
            14 => prepared::Request::Get { id: self.query_id().to_string(), read }.into(),
            15 => prepared::Request::List { read }.into(),
            16 | 17 => api::kv::Request::Get { key: self.key(), read }.into(),
            18 => api::kv::Request::List { prefix, read }.into(),
            _ => api::kv::Request::Keys { prefix, separator: self.text(&["", "/", "//"]).into(), read }.into(),
        }
    }
}
