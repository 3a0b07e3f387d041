//! Tests DNS answers for prepared queries of another datacenter.

use lictor_core::api::catalog::{self, Node, Registration, Service};
use lictor_core::api::prepared::{self, Failover, Query};
use lictor_core::dns::{self, Answer, Kind, Lookup, Options, Question};
use lictor_core::rng::Rng;
use lictor_core::time::Duration;

use super::joined_datacenters;

/// Resolves a prepared query of `dc2` from `dc1`. The query fails over to an instance in `dc1`.
fn resolve(dns_ttl: &str) -> Answer {
    let mut cluster = joined_datacenters(1, |_| {});
    let node = Node { name: "outside".to_owned(), address: "192.0.2.1".to_owned(), ..Node::default() };
    let service = Some(Service { name: "web".to_owned(), port: 80, ..Service::default() });
    let registration = Registration { node, service, ..Registration::default() };
    cluster.ask(1, catalog::Request::Register(Box::new(registration))).unwrap();
    let failover = Failover { nearest_n: 1, datacenters: None };
    let service = prepared::Service { service: "web".to_owned(), failover, ..prepared::Service::default() };
    let query = Query { name: "geo".to_owned(), service, dns_ttl: dns_ttl.to_owned(), ..Query::default() };
    cluster.ask(11, prepared::Request::Create(Box::new(query))).unwrap();

    let service_ttl = [("*".to_owned(), Duration::from_secs(30))].into();
    let options = Options { allow_stale: false, service_ttl, ..Options::default() };
    let question = Question { name: "geo.query.dc2.consul".to_owned(), kind: Kind::Srv, time: 0, client: None };
    let Lookup::Ask(query) = dns::look_up(&options, question) else { panic!("a query should need a call") };
    let reply = cluster.ask_in(1, "dc2", query.call(&options).request);
    match query.answer(&options, reply, &mut Rng::seeded(0)) {
        Lookup::Answer(answer) => answer,
        other => panic!("expected an answer, got {other:?}"),
    }
}

#[test]
fn srv_target_names_the_datacenter_of_the_instance() {
    assert_eq!(resolve("").answers[0].target(), Some("outside.node.dc1.consul"));
}

#[test]
fn query_ttl_of_zero_overrides_service_ttl() {
    assert_eq!(["", "0s", "5s"].map(|ttl| resolve(ttl).answers[0].ttl), [30, 0, 5]);
}
