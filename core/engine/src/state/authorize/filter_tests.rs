//! Tests that responses omit the results that the caller may not read.

use std::collections::BTreeMap;

use super::*;
use crate::api::catalog::{Check, Filter, Instance, Node, NodeServices, Registration, Service};
use crate::api::kv::Entry;
use crate::api::prepared::Template;
use crate::api::txn::{self, KvOp, Op, OpError, OpResult, Verb};
use crate::api::{self, Read, ReadOptions, Response, kv};
use crate::rules::acl::{Access, Policy};
use crate::state::store::{Command, StoreQuery, kv as stored};

/// Returns permissions to read keys under `pub/`, write keys under `own/`, read the service `web`, and read queries
/// whose names start with `prod-`.
fn limited_caller() -> Authority {
    let mut policy = Policy::default();
    policy.keys.insert("pub/", Access::Read);
    policy.keys.insert("own/", Access::Write);
    policy.services.insert("web", Access::Read);
    policy.queries.insert("prod-", Access::Read);
    Authority::limited(Arc::new(policy), false)
}

fn read() -> ReadOptions {
    ReadOptions::default()
}

fn list() -> Request {
    kv::Request::List { prefix: "".into(), read: read() }.into()
}

/// Applies ACL filtering to a response, with the permissions of `limited_caller`. Returns the filtered response and its
/// index.
fn seen_in(store: &Store, request: &Request, response: Response) -> Result<(Response, Index), Error> {
    let mut answer = QueryResult { index: Index(5), changed: Index(5), reply: Ok(response) };
    let mut untouched = answer.clone();
    filter(&Authority::everything(), store, request, None, &mut untouched)?;
    assert_eq!(untouched, answer, "nothing is filtered for a management token");
    filter(&limited_caller(), store, request, None, &mut answer)?;
    Ok((answer.reply?, answer.index))
}

fn seen(request: &Request, response: Response) -> Response {
    seen_in(&Store::default(), request, response).unwrap().0
}

fn entry(key: &'static str) -> Arc<Entry> {
    Arc::new(Entry {
        key: key.into(),
        value: "v".into(),
        flags: 0,
        create_index: Index(1),
        modify_index: Index(1),
        lock_index: 0,
        session: None,
    })
}

fn service(name: &str) -> Arc<Service> {
    Arc::new(Service { name: name.to_owned(), id: format!("{name}-1"), ..Service::default() })
}

fn check(service: &str) -> Arc<Check> {
    Arc::new(Check { id: service.to_owned(), service_name: service.to_owned(), ..Check::default() })
}

fn query(name: &str, token: &str) -> Arc<Query> {
    Arc::new(Query { name: name.to_owned(), token: token.to_owned(), ..Query::default() })
}

#[test]
fn unreadable_keys_are_left_out() {
    let entries = Response::KvEntries(Read::new(vec![entry("own/a"), entry("pub"), entry("pub/b"), entry("secret")]));
    assert_eq!(seen(&list(), entries), Response::KvEntries(Read::new(vec![entry("own/a"), entry("pub/b")])));
    let keys = Response::KvKeys(Read::new(vec!["own/".into(), "pu".into(), "pub/".into()]));
    assert_eq!(seen(&list(), keys), Response::KvKeys(Read::new(vec!["own/".into(), "pub/".into()])));
}

#[test]
fn folder_is_listed_if_any_key_in_it_is_readable() {
    let mut store = Store::default();
    for (index, key) in (2..).zip(["a/hidden", "a/z/app/x", "b/hidden", "open/secret/x", "top"]) {
        let put = stored::Command::Put { key: key.into(), value: "v".into(), flags: 0, mode: stored::Mode::Set };
        store.apply(Index(index), Command::Kv(put));
    }
    let mut policy = Policy::default();
    for (prefix, access) in [("a/z/app/", Access::Read), ("open/", Access::Read), ("open/secret/", Access::Deny)] {
        policy.keys.insert(prefix, access);
    }
    let authority = Authority::limited(Arc::new(policy), false);
    for (prefix, separator, expected) in
        [("", "/", "a/"), ("a/", "/", "a/z/"), ("", "pp", "a/z/app"), ("", "", "a/z/app/x")]
    {
        let request = kv::Request::Keys { prefix: prefix.into(), separator: separator.into(), read: read() }.into();
        let mut answer = store.read(StoreQuery::of(&request).unwrap()).unwrap();
        filter(&authority, &store, &request, None, &mut answer).unwrap();
        assert_eq!(answer.reply, Ok(Response::KvKeys(Read::new(vec![expected.into()]))), "{prefix} {separator}");
    }
}

#[test]
fn unreadable_key_has_index_of_missing_key() {
    let mut store = Store::default();
    for (index, key) in [(2, "secret"), (9, "other")] {
        let mode = stored::Mode::Set;
        let put = stored::Command::Put { key: key.into(), value: "v".into(), flags: 0, mode };
        store.apply(Index(index), Command::Kv(put));
    }
    let get = |key: &'static str| Request::Kv(kv::Request::Get { key: key.into(), read: read() });
    let (hidden, absent) = (get("secret"), get("nosuch"));
    let mut answer = store.read(StoreQuery::of(&hidden).unwrap()).unwrap();
    assert_eq!(answer.index, Index(2));
    filter(&limited_caller(), &store, &hidden, None, &mut answer).unwrap();
    let nothing = store.read(StoreQuery::of(&absent).unwrap()).unwrap();
    assert_eq!((answer.index, answer.reply), (nothing.index, nothing.reply));
}

#[test]
fn unreadable_service_has_index_of_missing_service() {
    let mut store = Store::default();
    for (index, name) in [(2, "db"), (9, "web")] {
        let node = Node { name: "n".to_owned(), address: "10.0.0.1".to_owned(), ..Node::default() };
        let service = Some(Service::clone(&service(name)));
        let registration = Registration { node, service, checks: Vec::new() };
        store.apply(Index(index), Command::Register(Box::new(registration)));
    }
    let of = |name: &str| {
        let name = name.to_owned();
        Request::Catalog(catalog::Request::Service { name, tag: None, filter: Filter::default(), read: read() })
    };
    let mut answer = store.read(StoreQuery::of(&of("db")).unwrap()).unwrap();
    assert_eq!(answer.index, Index(2));
    filter(&limited_caller(), &store, &of("db"), None, &mut answer).unwrap();
    let nothing = store.read(StoreQuery::of(&of("nosuch")).unwrap()).unwrap();
    assert_eq!((answer.index, answer.reply), (nothing.index, nothing.reply));
}

#[test]
fn unreadable_services_are_left_out() {
    let request = Request::Catalog(catalog::Request::Services { node_meta: BTreeMap::new(), read: read() });
    let names = |names: &[&str]| {
        Response::ServiceNames(Read::new(names.iter().map(|name| ((*name).to_owned(), Vec::new())).collect()))
    };
    assert_eq!(seen(&request, names(&["consul", "db", "web"])), names(&["consul", "web"]));
    let node = Arc::new(Node::default());
    let instances = |names: &[&str]| {
        let of = |name: &&str| Instance { node: Arc::clone(&node), service: service(name) };
        Response::Instances(Read::new(names.iter().map(of).collect()))
    };
    assert_eq!(seen(&request, instances(&["db", "web-2"])), instances(&["web-2"]));
    let on_node = |names: &[&str]| {
        let services = names.iter().map(|name| service(name)).collect();
        Response::NodeServices(Read::new(Some(NodeServices { node: Arc::clone(&node), services })))
    };
    assert_eq!(seen(&request, on_node(&["db", "web", "consul"])), on_node(&["web", "consul"]));
    assert_eq!(seen(&request, on_node(&["db"])), on_node(&[]), "the node itself may be seen");
    let health = |names: &[&str]| {
        let of =
            |name: &&str| api::health::Instance { node: Arc::clone(&node), service: service(name), checks: vec![] };
        Response::HealthOf(Read::new(names.iter().map(of).collect()))
    };
    assert_eq!(seen(&request, health(&["web", "db"])), health(&["web"]));
}

#[test]
fn checks_are_filtered_by_their_service() {
    let request = Request::Health(health::Request::Node { name: "n".to_owned(), read: read() });
    let checks = |names: &[&str]| Response::Checks(Read::new(names.iter().map(|name| check(name)).collect()));
    assert_eq!(seen(&request, checks(&["", "db", "web", "consul"])), checks(&["", "web", "consul"]));
}

#[test]
fn nodes_coordinates_and_sessions_are_readable() {
    let request = Request::Catalog(catalog::Request::Nodes { filter: Filter::default(), read: read() });
    let nodes = Response::Nodes(Read::new(vec![Arc::new(Node::default())]));
    assert_eq!(seen(&request, nodes.clone()), nodes);
    let sessions = Response::Sessions(Read::new(Vec::new()));
    assert_eq!(seen(&request, sessions.clone()), sessions);
    assert_eq!(
        seen(&request, Response::NodeCoordinates(Read::new(Vec::new()))),
        Response::NodeCoordinates(Read::new(Vec::new()))
    );
}

fn op(verb: Verb, key: &'static str) -> Op {
    KvOp { verb, key: key.into(), value: "".into(), flags: 0, index: Index(0), session: String::new() }.into()
}

fn denied(ops: Vec<Op>) -> Vec<usize> {
    let faults = denied_ops(&limited_caller(), &Store::default(), &txn::Request { ops, read: read() });
    assert!(faults.iter().all(|fault| fault.what == "Permission denied"), "{faults:?}");
    faults.into_iter().map(|fault| fault.op).collect()
}

#[test]
fn txn_operations_need_their_own_permission() {
    let writes = [Verb::Set, Verb::Cas, Verb::Lock, Verb::Unlock, Verb::Delete, Verb::DeleteCas];
    for verb in writes.into_iter().chain([Verb::DeleteTree, Verb::Unknown("bogus".to_owned())]) {
        let ops = ["own/a", "pub/b", "secret"].map(|key| op(verb.clone(), key)).to_vec();
        assert_eq!(denied(ops), [1, 2], "{verb:?}");
    }
    for verb in [Verb::Get, Verb::GetOrEmpty, Verb::CheckIndex, Verb::CheckSession, Verb::CheckNotExists] {
        let ops = ["own/a", "pub/b", "secret"].map(|key| op(verb.clone(), key)).to_vec();
        assert_eq!(denied(ops), [2], "{verb:?}");
    }
    assert!(denied(vec![op(Verb::GetTree, "secret"), op(Verb::GetTree, "")]).is_empty());
    assert_eq!(
        denied(vec![op(Verb::DeleteTree, ""), op(Verb::Set, "")]),
        [0],
        "a missing key is not a permission error"
    );
}

#[test]
fn txn_result_is_filtered() {
    let result = |key| OpResult::Kv { entry: entry(key), with_value: true };
    let outcome =
        || Outcome { results: vec![result("pub/a"), result("secret"), result("own/b")], ..Outcome::default() };
    let request = |ops| Request::Txn(txn::Request { ops, read: read() });
    let reads = request(vec![op(Verb::Get, "pub/a"), op(Verb::GetTree, "secret"), op(Verb::GetTree, "own/")]);
    let expected = Outcome { results: vec![result("pub/a"), result("own/b")], ..Outcome::default() };
    assert_eq!(seen(&reads, Response::Txn(outcome())), Response::Txn(expected));
    let checks = request(vec![op(Verb::Get, "pub/a"), op(Verb::CheckIndex, "secret"), op(Verb::Get, "")]);
    let fault = |op, what: &str| OpError { op, what: what.to_owned() };
    let faults = vec![fault(1, "Permission denied"), fault(2, "Must provide key")];
    assert_eq!(seen(&checks, Response::Txn(outcome())), Response::Txn(Outcome { faults, ..Outcome::default() }));
}

#[test]
fn permission_errors_take_precedence() {
    let fault = |op, what: &str| OpError { op, what: what.to_owned() };
    let merged = merge(vec![fault(0, "a"), fault(2, "c")], vec![fault(1, "no"), fault(2, "no")]);
    assert_eq!(merged, [fault(0, "a"), fault(1, "no"), fault(2, "no")]);
}

#[test]
fn query_list_is_filtered_and_redacted() {
    let request = Request::Prepared(prepared::Request::List { read: read() });
    let template = Template { kind: "name_prefix_match".to_owned(), regexp: String::new(), remove_empty_tags: false };
    let for_all = Arc::new(Query { template, ..Query::default() });
    let all = vec![query("prod-a", "secret"), query("prod-b", ""), query("test", "secret"), query("", ""), for_all];
    let left = vec![query("prod-a", "<hidden>"), query("prod-b", "")];
    assert_eq!(seen(&request, Response::Queries(Read::new(all))), Response::Queries(Read::new(left)));
}

#[test]
fn unnamed_query_is_readable_by_id() {
    let request = Request::Prepared(prepared::Request::Get { id: "x".to_owned(), read: read() });
    let shown = |query| {
        seen_in(&Store::default(), &request, Response::Queries(Read::new(vec![query]))).map(|(response, _)| response)
    };
    assert_eq!(shown(query("prod-a", "secret")), Ok(Response::Queries(Read::new(vec![query("prod-a", "<hidden>")]))));
    assert_eq!(shown(query("", "secret")), Ok(Response::Queries(Read::new(vec![query("", "<hidden>")]))));
    assert_eq!(shown(query("test", "")), Err(lacks_query(&limited_caller())));
}

#[test]
fn explained_query_is_filtered_and_redacted() {
    let explained = |authority: &Authority, query| show_query(authority, query);
    assert_eq!(explained(&limited_caller(), query("prod-a", "secret")), Ok(query("prod-a", "<hidden>")));
    assert_eq!(explained(&limited_caller(), query("test", "")), Err(lacks_query(&limited_caller())));
    assert_eq!(explained(&limited_caller(), query("", "")), Err(lacks_query(&limited_caller())));
    assert_eq!(explained(&Authority::everything(), query("", "secret")), Ok(query("", "secret")));
}
