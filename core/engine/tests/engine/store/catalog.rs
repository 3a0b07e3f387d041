//! Example tests of the catalog.

use std::collections::BTreeSet;

use lictor_core::api::catalog::{self, Check, Deregistration, Filter, Node, Registration, Service};
use lictor_core::api::{ReadOptions, Request, health};
use lictor_core::id::{Index, Ticket};
use lictor_core::store::{Command, QueryResult, Store, StoreQuery};
use lictor_core::watch::{Interest, Watches};

fn query(request: &Request) -> StoreQuery<'_> {
    StoreQuery::of(request).expect("a query about the store")
}

fn answer(store: &Store, request: &Request) -> QueryResult {
    store.read(query(request)).expect("a read is answered")
}

/// Returns a command that registers a service with a check on a node.
fn registration(node: &str, service: &str, output: String) -> Command {
    let node = Node { name: node.to_owned(), address: "10.0.0.1".to_owned(), ..Node::default() };
    let check = Check { id: format!("check:{service}"), service_id: service.to_owned(), output, ..Check::default() };
    let service = Service { id: service.to_owned(), name: service.to_owned(), ..Service::default() };
    Command::Register(Box::new(Registration { node, service: Some(service), checks: vec![check] }))
}

#[test]
fn watchers_sleep_through_writes_to_other_services() {
    const WAITING: u64 = 1000;
    const WRITES: u64 = 10_000;
    let (mut store, mut watches) = (Store::default(), Watches::default());
    let node = |n: u64| format!("node-{}", n % 50);
    let mut waiting = Vec::new();
    for n in 0..WAITING {
        let name = format!("watched-{n}");
        store.apply(store.index().next(), registration(&node(n), &name, String::new()));
        let (read, filter) = (ReadOptions::default(), Filter::default());
        let request = match n % 3 {
            0 => catalog::Request::Service { name, tag: None, filter, read }.into(),
            1 => health::Request::Checks { service: name, filter, read }.into(),
            _ => Request::from(health::Request::Service { name, tag: None, passing: true, filter, read }),
        };
        watches.add(Ticket(n), Interest::of(query(&request)).unwrap());
        waiting.push(request);
    }
    let before: Vec<Index> = waiting.iter().map(|request| answer(&store, request).index).collect();
    let mut woken = BTreeSet::new();
    for n in 0..WRITES {
        // Register, update and deregister other services on the nodes of the watched services.
        let name = format!("other-{}", n % 700);
        let command = match n % 10 {
            9 => Command::Deregister(Deregistration { node: node(n), service_id: name, check_id: String::new() }),
            _ => registration(&node(n), &name, n.to_string()),
        };
        let applied = store.apply(store.index().next(), command);
        applied.touched.iter().for_each(|touch| watches.touched(touch, &mut woken));
    }
    assert_eq!(woken, BTreeSet::new());
    let after: Vec<Index> = waiting.iter().map(|request| answer(&store, request).index).collect();
    assert_eq!(after, before, "X-Consul-Index stays where it was");
    let applied = store.apply(store.index().next(), registration(&node(2), "watched-2", "news".to_owned()));
    applied.touched.iter().for_each(|touch| watches.touched(touch, &mut woken));
    assert_eq!(woken, BTreeSet::from([Ticket(2)]));
}
