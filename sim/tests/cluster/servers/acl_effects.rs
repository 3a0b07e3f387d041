//! Tests that a request needs permissions for the rows that it actually reads and writes.

use std::sync::Arc;

use lictor_core::api::acl::{self, Change};
use lictor_core::api::catalog::{self, Deregistration, Node, Service};
use lictor_core::api::txn::{self, CatalogOp, CatalogVerb, Record};
use lictor_core::api::{Error, ReadOptions, Request, Response, agent, prepared, session};
use lictor_core::config::DownPolicy;
use lictor_core::time::Duration;

use super::guarded::{
    CLIENT, READ_ALL, ROOT, create_query, execute, guarded, health_of, instance, nodes_in, register, set_token,
};
use crate::support::{ClusterExt as _, DONE, put};

#[test]
fn write_is_authorized_against_entries_that_are_not_yet_applied() {
    let mut cluster = guarded(1, DownPolicy::ExtendCache);
    set_token(&mut cluster, "web", r#"service "web" { policy = "write" }"#);
    register(&mut cluster, "x", "other");
    let leader = cluster.leader().unwrap();
    (1..=3).for_each(|n| cluster.delay_disk(n, Duration::from_millis(50)));
    let first = cluster.call_as(leader, ROOT, instance("x", "pay", "shared"));
    let takeover = cluster.call_as(leader, "web", instance("x", "web", "shared"));
    let harmless = cluster.call_as(leader, "web", instance("x", "web", "own"));
    assert_eq!((cluster.wait_for_reply(first), cluster.wait_for_reply(harmless)), (DONE, DONE));
    assert!(cluster.wait_for_reply(takeover).is_err_and(|error| error.is_permission_denied()));
    assert_eq!(cluster.agent(leader).store().check("x", "shared").unwrap().service_name, "pay");
}

#[test]
fn token_without_write_rules_adds_nothing_to_the_log() {
    let mut cluster = guarded(2, DownPolicy::ExtendCache);
    set_token(&mut cluster, "reader", READ_ALL);
    register(&mut cluster, "x", "pay");
    let node = cluster.agent(1).store().node("x").unwrap().as_ref().clone();
    let absent = Record::Service(Arc::new(Service { node: "x".to_owned(), id: "y".to_owned(), ..Service::default() }));
    let id = "00000000-0000-0000-0000-000000000123".to_owned();
    let operate = |verb| txn::Request {
        ops: vec![CatalogOp { verb, record: absent.clone() }.into()],
        read: ReadOptions::default(),
    };
    let requests: [Request; 6] = [
        catalog::Request::Register(Box::new(catalog::Registration { node, ..Default::default() })).into(),
        operate(CatalogVerb::Delete).into(),
        operate(CatalogVerb::Unknown("bogus".to_owned())).into(),
        session::Request::Destroy { id: id.clone() }.into(),
        prepared::Request::Delete { id: id.clone() }.into(),
        prepared::Request::Update { id, query: Box::default() }.into(),
    ];
    for token in ["", "reader"] {
        for request in &requests {
            let before = cluster.last_index();
            let reply = cluster.ask_as(CLIENT, token, request.clone());
            let logged = cluster.log_after(before);
            assert!(logged.iter().all(|entry| entry.contains("coordinate")), "{request:?}: {reply:?}, {logged:?}");
        }
    }
}

#[test]
fn prepared_query_filters_unreadable_nodes_before_applying_its_limit() {
    let mut cluster = guarded(3, DownPolicy::ExtendCache);
    set_token(&mut cluster, "some", &format!(r#"{READ_ALL} node "vault" {{ policy = "deny" }}"#));
    for node in ["open", "vault1", "vault2", "vault3"] {
        register(&mut cluster, node, "db");
    }
    create_query(&mut cluster, "db", "");
    for at in [1, 2, 3, CLIENT] {
        assert_eq!(nodes_in(&cluster.ask_as(at, "some", execute(1))).0, ["open"]);
        assert!(nodes_in(&cluster.ask(at, execute(0))).0.is_empty());
    }
}

#[test]
fn hidden_node_has_the_index_of_a_missing_one() {
    let mut cluster = guarded(4, DownPolicy::ExtendCache);
    register(&mut cluster, "hidden", "db");
    register(&mut cluster, "later", "web");
    let mut ask = |name: &str| {
        let node = catalog::Request::Node { name: name.to_owned(), read: ReadOptions::default() };
        let index = |reply: lictor_core::api::Reply| reply.unwrap().meta_mut().unwrap().index;
        (index(cluster.ask(1, node)), index(cluster.ask(1, health_of(name, ReadOptions::default()))))
    };
    assert_eq!(ask("hidden"), ask("absent"));
    assert_eq!(ask("db"), ask("absent"));
}

#[test]
fn force_leave_needs_operator_write() {
    let mut cluster = guarded(5, DownPolicy::ExtendCache);
    set_token(&mut cluster, "agents", r#"agent "" { policy = "write" }"#);
    set_token(&mut cluster, "operator", r#"operator = "write""#);
    let force_leave = || agent::Request::ForceLeave { node: "nobody".to_owned(), prune: false };
    for token in ["agents", "recovery"] {
        let refusal = cluster.ask_as(CLIENT, token, force_leave()).unwrap_err().to_string();
        assert!(refusal.starts_with("Permission denied") && refusal.ends_with(r#"operator = "write""#), "{refusal}");
    }
    assert!(cluster.ask_as(CLIENT, "operator", force_leave()).is_ok());
}

#[test]
fn token_cannot_delete_itself() {
    let mut cluster = guarded(6, DownPolicy::ExtendCache);
    let accessor = cluster.agent(1).store().token(ROOT).unwrap().accessor();
    for request in
        [acl::Request::Destroy { id: ROOT.to_owned() }, acl::Request::Change(Box::new(Change::DeleteToken(accessor)))]
    {
        assert!(matches!(cluster.ask_as(CLIENT, ROOT, request), Err(Error::Invalid(_))));
    }
    assert_eq!(cluster.ask_as(CLIENT, ROOT, put("k", "v")), DONE);
}

#[test]
fn service_token_does_not_mark_a_node_with_an_agents_id_as_a_member() {
    let mut cluster = guarded(7, DownPolicy::ExtendCache);
    set_token(&mut cluster, "web", r#"service "web" { policy = "write" }"#);
    let catalog::Request::Register(mut registration) = instance("external", "web", "up") else { unreachable!() };
    registration.node.id = cluster.agent(1).store().node("n9").unwrap().id.clone();
    let refused = cluster.ask_as(1, ROOT, catalog::Request::Register(registration.clone()));
    assert!(matches!(refused, Err(Error::BadDefinition(_))), "the ID is that of a live agent: {refused:?}");
    assert_eq!(cluster.ask_as(1, ROOT, catalog::Request::RegisterKeepingNode(registration.clone())), refused);
    let set = CatalogOp { verb: CatalogVerb::Set, record: Record::Node(registration.node.clone().into()) };
    let stored = txn::Request { ops: vec![txn::Op::Catalog(set)], read: Default::default() };
    let Ok(Response::Txn(outcome)) = cluster.ask_as(1, ROOT, stored) else { panic!("the transaction has no outcome") };
    assert_eq!(outcome.faults[0].what, refused.unwrap_err().to_string());
    registration.node.name = "n2".to_owned();
    let of_member = cluster.ask_as(1, ROOT, catalog::Request::Register(registration.clone()));
    assert!(matches!(of_member, Err(Error::BadDefinition(_))), "{of_member:?}");

    // With write access to the node, this registration would restore the check.
    registration.node = Node::clone(cluster.agent(1).store().node("n9").unwrap());
    registration.checks.clear();
    let serf = Deregistration { node: "n9".to_owned(), check_id: "serfHealth".to_owned(), ..Default::default() };
    assert_eq!(cluster.ask_as(1, ROOT, catalog::Request::Deregister(serf)), DONE);
    assert_eq!(cluster.ask_as(CLIENT, "web", catalog::Request::Register(registration)), DONE);
    assert!(cluster.agent(cluster.leader().unwrap()).store().check("n9", "serfHealth").is_none());
}

#[test]
fn deleting_a_node_by_its_id_ends_its_sessions() {
    let mut cluster = guarded(8, DownPolicy::ExtendCache);
    let catalog::Request::Register(mut registration) = instance("external", "web", "up") else { unreachable!() };
    let id = "11111111-2222-3333-4444-555555555555";
    registration.node.id = id.to_owned();
    assert_eq!(cluster.ask_as(1, ROOT, catalog::Request::Register(registration)), DONE);
    let session =
        session::NewSession { node: Some("external".to_owned()), checks: Some(Vec::new()), ..Default::default() };
    cluster.ask_as(1, ROOT, session::Request::Create(session)).unwrap();
    let record = Record::Node(Arc::new(Node { id: id.to_owned(), ..Node::default() }));
    let ops = vec![CatalogOp { verb: CatalogVerb::Delete, record }.into()];
    cluster.ask_as(1, ROOT, txn::Request { ops, read: ReadOptions::default() }).unwrap();
    cluster.run(Duration::from_secs(1));
    assert!(cluster.agent(1).store().node("external").is_none());
    assert_eq!(cluster.agent(1).store().sessions().count(), 0);
}

#[test]
fn node_cannot_take_the_id_of_a_node_that_its_token_may_not_write() {
    let mut cluster = guarded(9, DownPolicy::ExtendCache);
    set_token(&mut cluster, "own", r#"node "own" { policy = "write" }"#);
    let node =
        |id: &str| Node { name: "own".to_owned(), id: id.to_owned(), address: "x".to_owned(), ..Node::default() };
    let register = |node| catalog::Request::Register(Box::new(catalog::Registration { node, ..Default::default() }));
    let taken = cluster.agent(1).store().node("n9").unwrap().id.clone();
    for _ in 0..2 {
        assert!(cluster.ask_as(1, "own", register(node(&taken))).unwrap_err().is_permission_denied());
        let ops = vec![CatalogOp { verb: CatalogVerb::Set, record: Record::Node(Arc::new(node(&taken))) }.into()];
        cluster.ask_as(1, "own", txn::Request { ops, read: ReadOptions::default() }).unwrap();
        assert_eq!(cluster.agent(1).store().nodes().filter(|node| node.id == taken).count(), 1);
        assert_eq!(cluster.ask_as(1, "own", register(node("11111111-2222-3333-4444-555555555555"))), DONE);
    }
}
