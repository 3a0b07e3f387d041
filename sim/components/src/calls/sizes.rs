//! Tests the boundary of each size limit, with one request exactly at the limit and one just above it.

use lictor_core::api::acl::{self, NewToken};
use lictor_core::api::kv::{self, ExpiringPut, PageRequest, PutMode};
use lictor_core::api::txn::{self, KvOp, Verb};
use lictor_core::api::{Error, ReadOptions, Request, catalog, prepared, session, snapshot};
use lictor_core::config::Limits;
use lictor_core::rng::Rng;
use lictor_core::time::Duration;
use lictor_core::wire;

use crate::harness::cluster::{Cluster, Shape, millis};
use crate::harness::requests::{bytes, get, list, op, put, registration, transaction};
use crate::harness::{CheckOutcome, RngExt as _, brief};

/// A test case: a request, and the error to expect if the request exceeds its size limit.
type Case = (Request, Error);

pub(super) fn boundaries(rng: &mut Rng) -> CheckOutcome {
    let limits = Limits {
        key_bytes: rng.between(8, 40) as usize,
        value_bytes: rng.between(200, 300) as usize,
        txn_ops: rng.between(4, 9) as usize,
        txn_bytes: rng.between(350, 400) as usize,
        session_ttl_min: millis(rng.between(2_000, 20_000)),
        session_ttl_max: millis(rng.between(20_000, 90_000)),
        ..Limits::default()
    };
    let mut cluster = Cluster::start(rng, Shape::of(1, 1), |config| {
        config.limits = limits.clone();
        (config.acl.datacenter, config.acl.master_token) = (Some("dc1".to_owned()), Some("root".to_owned()));
    })?;
    for excess in [0, 1] {
        let cases =
            [keys(&limits, excess), transactions(rng, &limits, excess), sessions(&limits, excess), large(rng, excess)];
        for (request, error) in cases.into_iter().flatten() {
            let (host, before) = (cluster.any_host(rng), cluster.agents[0].store().index());
            // The content of a chunk is not valid, so only the error for its size is of interest.
            let is_chunk = matches!(request, Request::Snapshot(_));
            let found = cluster.ask(host, request.clone())?.err().filter(|found| !is_chunk || *found == error);
            same!("limits/size", found, (excess > 0).then_some(error), "the error of {}", brief(&request));
            if excess > 0 {
                same!("limits/size", cluster.agents[0].store().index(), before, "the index after {}", brief(&request));
            }
        }
    }
    for (request, error) in incomplete() {
        let host = cluster.any_host(rng);
        same!("limits/required-field", cluster.ask(host, request.clone())?, Err(error), "the reply to {request:?}");
    }
    Ok(())
}

fn keys(limits: &Limits, excess: usize) -> Vec<Case> {
    let (name, read) = ("k".repeat(limits.key_bytes + excess), ReadOptions::default);
    let key = || bytes(&name);
    let expiring = |key, size| {
        let put = ExpiringPut::new(key, vec![7; size].into(), 0, PutMode::Set, Duration::from_secs(60));
        Request::from(kv::Request::PutWithTtl(Box::new(put)))
    };
    let page = |page| Request::from(kv::Request::Page { page: Box::new(page), read: read() });
    let long_keys = [
        put(&name, 1),
        expiring(key(), 1),
        get(&name, read()),
        list(&name, read()),
        page(PageRequest::entries(key(), 1)),
        page(PageRequest::entries(key(), 1).after(bytes("k"))),
        page(PageRequest::entries(bytes("k"), 1).after(key())),
        kv::Request::GetWithTtl { key: key(), read: read() }.into(),
        kv::Request::Keys { prefix: key(), separator: bytes("/"), read: read() }.into(),
        kv::Request::Delete { key: key(), cas: None }.into(),
        kv::Request::DeleteTree { prefix: key() }.into(),
        transaction([op(Verb::Set, &name, 1)]),
    ];
    let (size, limit) = (limits.value_bytes + excess, limits.value_bytes);
    let long_values = [
        (put("k", size), Error::ValueTooLarge { limit }),
        (expiring(bytes("k"), size), Error::ValueTooLarge { limit }),
        (transaction([op(Verb::Set, "k", size)]), Error::TxnValueTooLarge { key: "k".to_owned(), size, limit }),
    ];
    let long_keys = long_keys.map(|request| (request, Error::KeyTooLarge { limit: limits.key_bytes }));
    long_keys.into_iter().chain(long_values).collect()
}

fn transactions(rng: &mut Rng, limits: &Limits, excess: usize) -> Vec<Case> {
    let (count, too_large) = (limits.txn_ops + excess, Error::TxnTooLarge { limit: limits.txn_bytes });
    let (word, session) = (rng.between(3, 20) as usize, rng.between(3, 20) as usize);
    let strings = KvOp { session: "s".repeat(session), ..op(Verb::Unknown("v".repeat(word)), "abc", 180) };
    let rest = |used: usize| op(Verb::Set, "ab", limits.txn_bytes + excess - used - 2);
    let node = catalog::Node { name: "x".repeat(180), ..catalog::Node::default() };
    let node = txn::CatalogOp { verb: txn::CatalogVerb::Get, record: txn::Record::Node(node.into()) };
    let mut cases = vec![
        (transaction(vec![op(Verb::Set, "k", 1); count]), Error::TxnTooLong { count, limit: limits.txn_ops }),
        (transaction([op(Verb::Set, "abc", 199), rest(202)]), too_large.clone()),
    ];
    // The last operation must stay within the limit for one value.
    let with_node = (wire::size(&node), txn::Op::from(node));
    for (used, first) in [(183 + word + session, strings.into()), with_node] {
        if rest(used).value.len() <= limits.value_bytes {
            let request = txn::Request { ops: vec![first, rest(used).into()], read: ReadOptions::default() };
            cases.push((request.into(), too_large.clone()));
        }
    }
    cases
}

fn sessions(limits: &Limits, excess: usize) -> Vec<Case> {
    let (min, max, excess) = (limits.session_ttl_min, limits.session_ttl_max, excess as i64);
    let case = |nanos: i64| {
        let ttl = session::Ttl { text: format!("{nanos}ns"), nanos };
        let request = session::Request::Create(session::NewSession { ttl, ..session::NewSession::default() });
        (request.into(), Error::SessionTtlOutOfBounds { nanos, min, max })
    };
    [min.as_nanos() as i64 - excess, max.as_nanos() as i64 + excess, -excess].map(case).into()
}

/// Returns the test cases for the size limits that are not configurable. Large requests are expensive, so each call
/// tests only one kind of registration.
fn large(rng: &mut Rng, excess: usize) -> Vec<Case> {
    let (limit, kind) = (512 << 10, rng.below(4));
    let padded = |text: String| -> Request {
        match kind {
            0 => catalog::Request::Register(registration("external", &text, "web")).into(),
            1 => catalog::Request::Deregister(catalog::Deregistration { node: text, ..Default::default() }).into(),
            2 => session::Request::Create(session::NewSession {
                name: text,
                node: Some("n1".to_owned()),
                ..Default::default()
            })
            .into(),
            _ => {
                let service = prepared::Service { service: text, ..prepared::Service::default() };
                prepared::Request::Create(Box::new(prepared::Query { service, ..prepared::Query::default() })).into()
            }
        }
    };
    let token = |name: String, rules: usize| {
        acl::Request::Set(NewToken { id: "t".to_owned(), name, kind: "client".to_owned(), rules: "#".repeat(rules) })
    };
    let name = pad((68 << 10) + excess, |name| wire::size(&token(name, 0)));
    let size = (1 << 20) + excess;
    let step = snapshot::Step::Piece { number: 0, bytes: vec![0; size].into() };
    let chunk = format!("a chunk of {size} bytes exceeds the limit of 1048576 bytes; send smaller chunks");
    vec![
        (padded(pad(limit + excess, |text| wire::size(&padded(text)))), Error::RegistrationTooLarge { limit }),
        (token(String::new(), (64 << 10) + excess).into(), Error::TokenTooLarge { limit: 64 << 10 }),
        (token(name, 0).into(), Error::TokenTooLarge { limit: 68 << 10 }),
        (snapshot::Request::Restore { id: rng.uuid(), step }.into(), Error::MalformedImage(chunk)),
    ]
}

/// Returns padding that makes a value exactly `size` bytes long. `size_with` computes the value's size for a given
/// padding.
fn pad(size: usize, size_with: impl Fn(String) -> usize) -> String {
    "x".repeat(size - (size_with("x".repeat(size)) - size))
}

fn incomplete() -> [Case; 3] {
    let lock = |mode| kv::Request::Put { key: bytes("k"), value: bytes(""), flags: 0, mode }.into();
    [
        (lock(PutMode::Acquire(String::new())), Error::MissingSession),
        (lock(PutMode::Release(String::new())), Error::MissingSession),
        (catalog::Request::Deregister(catalog::Deregistration::default()).into(), Error::MissingNode),
    ]
}
