//! Generates the requests of simulated users. Where a request needs the log index of an earlier change, the generator
//! uses a placeholder: the number of the request that made the change.

use std::sync::Arc;

use bytes::Bytes;
use lictor_core::api::catalog::{self, Check, Deregistration, Filter, Node, Registration, Service};
use lictor_core::api::health::{self, CRITICAL, PASSING, WARNING};
use lictor_core::api::kv::{Key, PutMode, Request as Kv};
use lictor_core::api::prepared::{self, Query, Request as Prepared, Template};
use lictor_core::api::session::{NewSession, Request as Sessions};
use lictor_core::api::txn::{self, CatalogOp, CatalogVerb, KvOp, Record, Verb};
use lictor_core::api::{Consistency, ReadOptions, Request};
use lictor_core::id::Index;
use lictor_core::rng::Rng;
use lictor_core::time::Duration;

use super::belongings::{Belongings, FULL_NAME};
use crate::kernel::rng::RngExt as _;

const SERVICES: [&str; 3] = ["s0", "s1", "s2"];
const CHECKS: [&str; 4] = ["c0", "c1", "c2", "c3"];
const STATUSES: [&str; 6] = [PASSING, PASSING, PASSING, WARNING, CRITICAL, ""];
const TAGS: [&str; 2] = ["blue", "green"];

/// Names that belong to one user.
#[derive(Debug)]
pub(super) struct Names {
    pub(super) node: String,
    /// Names of services, which prepared queries also refer to.
    services: [String; 2],
    /// Names of prepared queries. The last two are templates.
    queries: [String; 4],
    /// The names used to execute prepared queries.
    asked: [String; 5],
    keys: [Key; 4],
    prefixes: [Key; 3],
    /// Addresses of services.
    addresses: [String; 2],
}

impl Names {
    pub(super) fn of(user: usize, generation: u32) -> Self {
        let me = format!("u{user}-{generation}");
        let named = |rest: &str| format!("{me}-{rest}");
        let key = |rest: &str| Key::from(format!("{me}/{rest}"));
        Self {
            services: ["web", "db"].map(named),
            queries: [named("near"), named("web"), named(""), named("w")],
            asked: ["near", "web", "db", "wood", "none"].map(named),
            keys: ["a", "b", "b/1", "b/2/x"].map(key),
            prefixes: ["", "b", "b/"].map(key),
            addresses: [1, 2].map(|last| format!("10.{}.{}.{last}", 100 + user % 100, generation % 250)),
            node: me,
        }
    }
}

/// Generates a random request.
pub(super) fn draw(rng: &mut Rng, names: &Names, known: &Belongings) -> Request {
    match rng.below(20) {
        0 => catalog::Request::RegisterKeepingNode(Box::new(registration(rng, names))).into(),
        1..4 => catalog::Request::Register(Box::new(registration(rng, names))).into(),
        4 => catalog::Request::Deregister(deregistration(rng, names)).into(),
        5..7 => sessions(rng, names, known).into(),
        7..9 => queries(rng, names, known).into(),
        9..11 => kv(rng, names, known).into(),
        11..14 => {
            let ops = (0..rng.between(1, 5)).map(|_| operation(rng, names, known)).collect();
            txn::Request { ops, read: read(rng) }.into()
        }
        _ => {
            let all = all(names, known);
            let mut chosen = rng.pick(&all).clone();
            if let Some(options) = chosen.read_options_mut() {
                *options = read(rng);
            }
            chosen
        }
    }
}

/// Returns reads that together cover all of a user's data.
pub(super) fn all(names: &Names, known: &Belongings) -> Vec<Request> {
    let read = || ReadOptions { consistency: Consistency::Stale, ..ReadOptions::default() };
    let mut all: Vec<Request> = vec![
        catalog::Request::Node { name: names.node.clone(), read: read() }.into(),
        health::Request::Node { name: names.node.clone(), read: read() }.into(),
        Sessions::Node { node: names.node.clone(), read: read() }.into(),
    ];
    for name in &names.services {
        let (name, filter) = (name.clone(), Filter::default);
        for tag in [None, Some(TAGS[0].to_owned())] {
            let name = name.clone();
            all.push(catalog::Request::Service { name, tag, filter: filter(), read: read() }.into());
        }
        for passing in [false, true] {
            let name = name.clone();
            all.push(health::Request::Service { name, tag: None, passing, filter: filter(), read: read() }.into());
        }
        all.push(health::Request::Checks { service: name, filter: filter(), read: read() }.into());
    }
    for address in &names.addresses {
        let address = address.parse().expect("the generated address should be valid");
        all.push(catalog::Request::At { address, read: read() }.into());
    }
    for prefix in &names.prefixes {
        all.push(Kv::List { prefix: prefix.clone(), read: read() }.into());
        let separator = Bytes::from_static(b"/");
        all.push(Kv::Keys { prefix: prefix.clone(), separator, read: read() }.into());
    }
    all.extend(names.keys.iter().map(|key| Kv::Get { key: key.clone(), read: read() }.into()));
    all.extend(known.sessions().map(|id| Sessions::Info { id: id.to_string(), read: read() }.into()));
    all.extend(known.queries().map(|id| Prepared::Get { id: id.to_string(), read: read() }.into()));
    all.extend(names.asked.iter().map(|name| {
        let (name, agent) = (name.clone(), String::new());
        Prepared::Execute { name, limit: 0, near: None, agent, client: None, read: read() }.into()
    }));
    all
}

fn read(rng: &mut Rng) -> ReadOptions {
    let consistency =
        *rng.pick(&[Consistency::Default, Consistency::Default, Consistency::Consistent, Consistency::Stale]);
    ReadOptions { consistency, ..ReadOptions::default() }
}

fn registration(rng: &mut Rng, names: &Names) -> Registration {
    Registration {
        node: node(rng, names),
        service: (!rng.one_in(3)).then(|| service(rng, names)),
        checks: (0..rng.below(3)).map(|_| check(rng, names)).collect(),
    }
}

fn node(rng: &mut Rng, names: &Names) -> Node {
    let address = rng.pick(&["10.99.0.1", "10.99.0.1", "10.99.0.2"]).to_string();
    Node { name: names.node.clone(), address, ..Node::default() }
}

fn service(rng: &mut Rng, names: &Names) -> Service {
    Service {
        node: names.node.clone(),
        id: rng.pick(&SERVICES).to_string(),
        name: rng.pick(&names.services).clone(),
        tags: Some(TAGS.iter().filter(|_| rng.one_in(2)).map(|tag| (*tag).to_owned()).collect()),
        address: if rng.one_in(2) { String::new() } else { rng.pick(&names.addresses).clone() },
        port: rng.between(1, 2) as i64,
        ..Service::default()
    }
}

fn check(rng: &mut Rng, names: &Names) -> Check {
    let id = rng.pick(&CHECKS).to_string();
    Check {
        node: names.node.clone(),
        name: format!("check {id}"),
        id,
        status: rng.pick(&STATUSES).to_string(),
        service_id: if rng.one_in(3) { String::new() } else { rng.pick(&SERVICES).to_string() },
        ..Check::default()
    }
}

fn deregistration(rng: &mut Rng, names: &Names) -> Deregistration {
    let [mut service_id, mut check_id] = [String::new(), String::new()];
    match rng.below(8) {
        0 => {}
        1..4 => service_id = rng.pick(&SERVICES).to_string(),
        _ => check_id = rng.pick(&CHECKS).to_string(),
    }
    Deregistration { node: names.node.clone(), service_id, check_id }
}

/// Returns the ID of one of the user's sessions, or a nonexistent ID if the user has none.
fn session(rng: &mut Rng, known: &Belongings) -> String {
    let ids: Vec<String> = known.sessions().map(|id| id.to_string()).collect();
    if ids.is_empty() { "00000000-0000-0000-0000-000000000001".to_owned() } else { rng.pick(&ids).clone() }
}

fn sessions(rng: &mut Rng, names: &Names, known: &Belongings) -> Sessions {
    match rng.below(6) {
        0..3 => Sessions::Create(NewSession {
            name: "mine".to_owned(),
            node: Some(names.node.clone()),
            checks: Some((0..rng.below(3)).map(|_| rng.pick(&CHECKS).to_string()).collect()),
            lock_delay: Duration::ZERO,
            behavior: rng.pick(&["", "release", "delete"]).to_string(),
            ..NewSession::default()
        }),
        3 => Sessions::Renew { id: session(rng, known) },
        _ => Sessions::Destroy { id: session(rng, known) },
    }
}

fn queries(rng: &mut Rng, names: &Names, known: &Belongings) -> Prepared {
    let ids: Vec<String> = known.queries().map(|id| id.to_string()).collect();
    match rng.below(6) {
        0 if !ids.is_empty() => Prepared::Delete { id: rng.pick(&ids).clone() },
        1..3 if !ids.is_empty() => {
            Prepared::Update { id: rng.pick(&ids).clone(), query: Box::new(query(rng, names, known)) }
        }
        _ => Prepared::Create(Box::new(query(rng, names, known))),
    }
}

fn query(rng: &mut Rng, names: &Names, known: &Belongings) -> Query {
    let chosen = rng.below(names.queries.len() as u64) as usize;
    let is_template = chosen >= 2;
    let kind = if is_template { "name_prefix_match" } else { "" };
    Query {
        name: names.queries[chosen].clone(),
        session: if rng.one_in(3) { session(rng, known) } else { String::new() },
        template: Template { kind: kind.to_owned(), regexp: String::new(), remove_empty_tags: false },
        service: prepared::Service {
            service: if is_template { FULL_NAME.to_owned() } else { rng.pick(&names.services).clone() },
            only_passing: rng.one_in(2),
            tags: rng.one_in(3).then(|| vec![rng.pick(&["blue", "!blue", "green"]).to_string()]),
            ignored_checks: (0..rng.below(2)).map(|_| rng.pick(&CHECKS).to_string()).collect(),
            ..prepared::Service::default()
        },
        ..Query::default()
    }
}

/// Returns the number of the request that last wrote a key, or occasionally 0.
fn written(rng: &mut Rng, known: &Belongings, key: &Key) -> Index {
    if rng.one_in(4) { Index(0) } else { known.written(key) }
}

fn value(rng: &mut Rng) -> Bytes {
    Bytes::from(format!("value {:08}", rng.below(100_000_000)))
}

fn kv(rng: &mut Rng, names: &Names, known: &Belongings) -> Kv {
    let key = rng.pick(&names.keys).clone();
    match rng.below(8) {
        0 => Kv::Delete { cas: rng.one_in(2).then(|| written(rng, known, &key)).filter(|cas| *cas > Index(0)), key },
        1 if rng.one_in(3) => Kv::DeleteTree { prefix: rng.pick(&names.prefixes).clone() },
        drawn => {
            let mode = match drawn {
                1..4 => PutMode::Acquire(session(rng, known)),
                4 => PutMode::Release(session(rng, known)),
                5 => PutMode::Cas(written(rng, known, &key)),
                _ => PutMode::Set,
            };
            Kv::Put { value: value(rng), flags: rng.below(3), mode, key }
        }
    }
}

fn operation(rng: &mut Rng, names: &Names, known: &Belongings) -> txn::Op {
    if rng.one_in(3) {
        let record = match rng.below(4) {
            0 => Record::Node(Arc::new(node(rng, names))),
            1 => Record::Service(Arc::new(service(rng, names))),
            _ => Record::Check(Arc::new(check(rng, names))),
        };
        let verb = match rng.below(8) {
            0 => CatalogVerb::Delete,
            1..3 => CatalogVerb::Get,
            _ => CatalogVerb::Set,
        };
        return CatalogOp { verb, record }.into();
    }
    let key = rng.pick(&names.keys).clone();
    let verb = rng.pick(&[
        Verb::Set,
        Verb::Set,
        Verb::Cas,
        Verb::Lock,
        Verb::Unlock,
        Verb::Get,
        Verb::GetTree,
        Verb::CheckIndex,
        Verb::CheckSession,
        Verb::CheckNotExists,
        Verb::Delete,
        Verb::DeleteCas,
    ]);
    let mut op = KvOp {
        verb: verb.clone(),
        value: value(rng),
        flags: rng.below(3),
        index: written(rng, known, &key),
        session: session(rng, known),
        key,
    };
    if op.verb == Verb::GetTree {
        op.key = rng.pick(&names.prefixes).clone();
    }
    op.into()
}
