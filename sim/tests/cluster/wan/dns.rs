//! Tests DNS answers that depend on another datacenter.

use lictor_core::api::catalog::{self, Node, Registration, Service};
use lictor_core::api::prepared::{self, Failover, Query};
use lictor_core::config::{Acl, DefaultPolicy, DownPolicy};
use lictor_core::dns::{self, Answer, Caching, Code, Kind, Lookup, Options, Question};
use lictor_core::rng::Rng;
use lictor_core::time::Duration;

use super::{Datacenters as _, joined_datacenters};
use crate::support::{SECOND, dns_code};

fn register_web() -> catalog::Request {
    let node = Node { name: "outside".to_owned(), address: "192.0.2.1".to_owned(), ..Node::default() };
    let service = Some(Service { name: "web".to_owned(), port: 80, ..Service::default() });
    catalog::Request::Register(Box::new(Registration { node, service, ..Registration::default() }))
}

/// Returns a request that creates the prepared query `geo`, which fails over to the nearest datacenter.
fn create_query(dns_ttl: &str) -> prepared::Request {
    let failover = Failover { nearest_n: 1, datacenters: None };
    let service = prepared::Service { service: "web".to_owned(), failover, ..prepared::Service::default() };
    let query = Query { name: "geo".to_owned(), service, dns_ttl: dns_ttl.to_owned(), ..Query::default() };
    prepared::Request::Create(Box::new(query))
}

/// Resolves a prepared query of `dc2` from `dc1`. The query fails over to an instance in `dc1`.
fn resolve(dns_ttl: &str) -> Answer {
    let mut cluster = joined_datacenters(1, |_| {});
    cluster.ask(1, register_web()).unwrap();
    cluster.ask(11, create_query(dns_ttl)).unwrap();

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
#[ignore = "slow"]
fn query_ttl_of_zero_overrides_service_ttl() {
    assert_eq!(["", "0s", "5s"].map(|ttl| resolve(ttl).answers[0].ttl), [30, 0, 5]);
}

#[test]
#[ignore = "slow"]
fn names_of_an_unreachable_datacenter_fail_even_after_a_restart() {
    let mut cluster = joined_datacenters(2, |_| {});
    cluster.ask(11, register_web()).unwrap();
    cluster.ask(1, create_query("")).unwrap();
    cluster.run(SECOND * 20);
    (11..=14).for_each(|n| cluster.power_off(n));

    for restarts in [false, true] {
        if restarts {
            (1..=3).for_each(|n| cluster.restart(n));
            cluster.run(SECOND * 10);
            assert!(cluster.has_leader(0));
        }
        for host in [1, 4] {
            let names = ["web.service.dc2.consul", "geo.query.consul", "service.dc2.consul", "web.service.dc9.consul"];
            let codes = names.map(|name| dns_code(&mut cluster, host, name, "", None));
            assert_eq!(codes, [Code::Failed, Code::Failed, Code::Found, Code::NoSuchName], "{host}, {restarts}");
        }
    }
}

#[test]
#[ignore = "slow"]
fn local_names_fail_while_the_primary_cannot_resolve_the_token() {
    let mut cluster = joined_datacenters(3, |config| {
        config.acl = Acl {
            datacenter: Some("dc1".to_owned()),
            by_default: DefaultPolicy::Deny,
            when_down: DownPolicy::Deny,
            master_token: Some("root".to_owned()),
            ttl: Some(SECOND * 2),
            ..Acl::default()
        };
    });
    cluster
        .wait_for("dc2 accepts the token", SECOND * 60, |cluster| cluster.ask_as(11, "root", register_web()).is_ok());
    cluster.ask_as(11, "root", create_query("")).unwrap();
    cluster.run(SECOND);

    for expected in [Code::Found, Code::Failed] {
        for name in ["web.service.consul", "geo.query.consul"] {
            for (host, caching) in [(11, None), (14, None), (14, Some(Caching::new(Duration::ZERO)))] {
                assert_eq!(
                    dns_code(&mut cluster, host, name, "root", caching),
                    expected,
                    "{name}, {host}, {caching:?}"
                );
            }
        }
        cluster.partition(&[1, 2, 3, 4], &[11, 12, 13, 14]);
        cluster.run(SECOND * 3);
    }
}
