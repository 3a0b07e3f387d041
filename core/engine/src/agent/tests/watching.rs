//! Tests of blocking queries: which writes wake them, and how expensive queries are scheduled.

use super::Driver;
use crate::api::catalog::{Check, Filter, Node, Registration, Request as Catalog, Service};
use crate::api::coordinate::{self, NodeCoordinate};
use crate::api::{Call, Error, Read, ReadOptions, Response, health, kv};
use crate::id::{CallId, Index};
use crate::io::Input;
use crate::time::Duration;

fn register(node: &str, service: &str, status: &str) -> Catalog {
    let node = Node { name: node.to_owned(), address: "10.0.0.1".to_owned(), ..Node::default() };
    let id = format!("check:{service}");
    let (service_id, status) = (service.to_owned(), status.to_owned());
    let checks = vec![Check { id, service_id, status, ..Check::default() }];
    let service = Some(Service { name: service.to_owned(), ..Service::default() });
    Catalog::Register(Box::new(Registration { node, service, checks }))
}

fn health_of(service: &str, index: Index, near: Option<&str>) -> health::Request {
    let filter = Filter { near: near.map(str::to_owned), ..Filter::default() };
    let read = ReadOptions { index, ..ReadOptions::default() };
    health::Request::Service { name: service.to_owned(), tag: None, passing: false, filter, read }
}

fn found(lone: &mut Driver, id: CallId) -> Read<Vec<health::Instance>> {
    match lone.reply(id) {
        Some(Ok(Response::HealthOf(read))) => read,
        other => panic!("{other:?}"),
    }
}

fn done(lone: &mut Driver, request: impl Into<crate::api::Request>) {
    let id = lone.call(request);
    assert_eq!(lone.reply(id), Some(Ok(Response::Done(true))));
}

#[test]
fn service_query_blocks_until_its_own_check_changes() {
    let mut lone = Driver::lone();
    done(&mut lone, register("a", "web", health::PASSING));
    let first = lone.call(health_of("web", Index(0), None));
    let index = found(&mut lone, first).meta.index;
    let waiting = lone.call(health_of("WEB", index, None));
    for n in 0..20 {
        done(&mut lone, register("a", &format!("other-{n}"), health::CRITICAL));
    }
    done(&mut lone, register("a", "web", health::PASSING));
    assert_eq!(lone.reply(waiting), None, "an unrelated change does not wake the query");
    let again = lone.call(health_of("web", Index(0), None));
    assert_eq!(found(&mut lone, again).meta.index, index);
    done(&mut lone, register("a", "web", health::CRITICAL));
    let event = found(&mut lone, waiting);
    assert!(event.meta.index > index);
    assert_eq!(event.value[0].checks[0].status, health::CRITICAL);
}

#[test]
fn coordinates_are_batched_and_sort_by_distance() {
    let mut lone = Driver::lone();
    let own = lone.agent.cx.config.name.clone();
    for node in ["a", "b", "c", own.as_str()] {
        done(&mut lone, register(node, "web", health::PASSING));
    }
    let before = lone.agent.store().index();
    for (node, x) in [("a", 3.0), ("b", 1.0), (own.as_str(), 0.0), ("nobody", 1.0)] {
        let mut place = NodeCoordinate { node: node.to_owned(), coordinate: Default::default() };
        place.coordinate.vector[0] = x;
        done(&mut lone, coordinate::Request::Update(place));
    }
    assert_eq!(lone.agent.store().index(), before);
    lone.wait_until(lone.now + Duration::from_secs(5));
    assert_eq!(lone.agent.store().index(), before.next(), "the updates share one log entry");
    let nodes = |read: Read<Vec<health::Instance>>| -> Vec<String> {
        read.value.iter().map(|instance| instance.node.name.clone()).collect()
    };
    let expected = [own.as_str(), "b", "a", "c"];
    let id = lone.call(health_of("web", Index(0), Some("_agent")));
    assert_eq!(nodes(found(&mut lone, id)), expected);
    let call = Call::new(health_of("web", Index(0), Some("_agent")));
    match lone.agent.view().answer(lone.now, &call) {
        Some(Ok(Response::HealthOf(read))) => assert_eq!(nodes(read), expected),
        other => panic!("{other:?}"),
    }
}

#[test]
fn registration_size_is_limited() {
    let mut lone = Driver::lone();
    let id = lone.call(register("a", &"x".repeat(512 << 10), health::PASSING));
    assert_eq!(lone.reply(id), Some(Err(Error::RegistrationTooLarge { limit: 512 << 10 })));
}

/// Many blocking queries with large results must not starve the agent's other work.
#[test]
fn long_reads_are_evaluated_one_per_batch() {
    let mut lone = Driver::lone();
    for n in 0..300 {
        done(&mut lone, put(format!("a/{n}")));
    }
    let read = ReadOptions { index: lone.agent.store().index(), ..ReadOptions::default() };
    let keys = kv::Request::Keys { prefix: "a/".into(), separator: "".into(), read };
    let waiting: Vec<CallId> = (0..5).map(|_| lone.call(keys.clone())).collect();
    let other = lone.call(kv::Request::Get { key: "b".into(), read: ReadOptions::default() });
    assert!(lone.reply(other).is_some());
    assert!(waiting.iter().all(|id| lone.reply(*id).is_none()));
    done(&mut lone, put("a/new".to_owned()));
    let mut answered = 0;
    while answered < waiting.len() {
        let replies = waiting.iter().filter(|id| lone.reply(**id).is_some()).count();
        assert_eq!(replies, 1, "after {answered}");
        answered += replies;
        assert_eq!(lone.agent.poll_timeout().is_some_and(|due| due <= lone.now), answered < waiting.len());
        lone.input(Input::Timeout);
    }
}

fn put(key: String) -> kv::Request {
    kv::Request::Put { key: key.into(), value: "".into(), flags: 0, mode: kv::PutMode::Set }
}

#[test]
fn queries_for_the_same_large_list_share_a_result_until_it_changes() {
    let mut lone = Driver::lone();
    let put = |lone: &mut Driver, key: String| {
        let mode = kv::PutMode::Set;
        done(lone, kv::Request::Put { key: key.into(), value: "".into(), flags: 0, mode });
        lone.agent.store().kv_changed()
    };
    let known = (0..300).map(|n| put(&mut lone, format!("a/{n}"))).last().unwrap();
    let read = || ReadOptions { index: known, ..ReadOptions::default() };
    let keys = || kv::Request::Keys { prefix: "a/".into(), separator: "".into(), read: read() };
    let list = || kv::Request::List { prefix: "a/".into(), read: read() };
    let waiting = [keys(), keys(), keys(), keys(), list(), list()].map(|request| lone.call(request));
    lone.wait_until(lone.now);
    assert!(lone.replies.is_empty(), "the queries block until something changes");
    // The queries are evaluated one per batch, so later queries see the writes made in between.
    let written = [put(&mut lone, "a/new".to_owned()), put(&mut lone, "a/newer".to_owned())];
    lone.wait_until(lone.now);
    let found = waiting.map(|id| match lone.reply(id) {
        Some(Ok(Response::KvKeys(read))) => (read.meta.index, read.value.len()),
        Some(Ok(Response::KvEntries(read))) => (read.meta.index, read.value.len()),
        other => panic!("no list: {other:?}"),
    });
    let (first, second) = ((written[0], 301), (written[1], 302));
    assert!(found.iter().all(|answer| [first, second].contains(answer)), "{found:?}");
    assert_eq!((found[0], found[3]), (first, second), "the last key listing includes the second write");
}

#[test]
fn watcher_of_a_local_service_wakes_only_for_that_service() {
    use crate::api::agent::{Request, ServiceDefinition};

    let definition = |name: &str, port| {
        let service = ServiceDefinition { name: name.to_owned(), port, ..ServiceDefinition::default() };
        Request::RegisterService(Box::new(service))
    };
    let mut lone = Driver::lone();
    done(&mut lone, definition("web", 1));

    for change in [definition("web", 2), Request::DeregisterService { id: "web".to_owned() }] {
        let known = lone.agent.services.registrations.service("web").unwrap().content_hash();
        let waiting = lone.call(Request::Service { id: "web".to_owned(), known, wait: None });

        lone.submit(definition("other", 1));
        lone.agent.poll_services();
        assert_eq!(lone.agent.calls.pop_woken(), None, "another service's change costs the watcher nothing");
        lone.settle();
        assert_eq!(lone.reply(waiting), None);

        done(&mut lone, change);
        assert!(lone.reply(waiting).is_some());
    }
}
