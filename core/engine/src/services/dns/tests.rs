//! Tests of DNS questions and answers, with canned replies instead of a cluster.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::*;
use crate::api::Read;
use crate::api::catalog::{Check, Node, NodeServices, Service, ServiceAddress, ServiceDetails, Weights};
use crate::api::health::{CRITICAL, Instance, PASSING};
use crate::api::prepared::ExecutedQuery;

fn question(name: &str, kind: Kind) -> Question {
    Question { name: name.to_owned(), kind, time: 7, client: None }
}

fn instance(number: u8, address: &str, status: &str) -> Instance {
    let node = Node { name: format!("n{number}"), address: format!("10.0.0.{number}"), ..Node::default() };
    let service = Service { name: "web".into(), port: 80, address: address.into(), ..Service::default() };
    let check = Check { status: status.into(), ..Check::default() };
    Instance { node: Arc::new(node), service: Arc::new(service), checks: vec![Arc::new(check)] }
}

fn read<T>(value: T) -> Read<T> {
    Read { meta: ReadMeta::default(), value }
}

/// Returns the answer to a question, given the reply to its call.
fn answer(name: &str, kind: Kind, reply: Reply) -> Answer {
    let options = Options::default();
    let Lookup::Ask(query) = look_up(&options, question(name, kind)) else { panic!("{name} needs no call") };
    match query.answer(&options, reply, &mut Rng::seeded(1)) {
        Lookup::Answer(answer) => answer,
        Lookup::Ask(query) => {
            let nothing = match query.call(&options).request {
                crate::api::Request::Catalog(catalog::Request::Nodes { .. }) => Response::Nodes(read(Vec::new())),
                crate::api::Request::Prepared(_) => Response::Queries(read(Vec::new())),
                _ => Response::Instances(read(Vec::new())),
            };
            let Lookup::Answer(answer) = query.answer(&options, Ok(nothing), &mut Rng::seeded(1)) else {
                panic!("{name}")
            };
            answer
        }
        other => panic!("{name}: {other:?}"),
    }
}

fn data(answer: &Answer) -> Vec<Data> {
    let mut data: Vec<Data> = answer.answers.iter().map(|record| record.data.clone()).collect();
    data.sort();
    data
}

#[test]
fn names_are_parsed_into_subjects() {
    let options = Options { alt_domain: Some("alt.example".into()), ..Options::default() };
    let service = |name: &str, tag: Option<&str>| Subject::Service { name: name.into(), tag: tag.map(str::to_owned) };
    let parse = |name: &str, kind| name::parse(&options, &question(name, kind));
    for (name, kind, subject, datacenter) in [
        ("web.service.consul", Kind::A, service("web", None), None),
        ("WEB.Service.DC2.Consul", Kind::A, service("web", None), Some("dc2")),
        ("v1.2.web.service.consul", Kind::A, service("web", Some("v1.2")), None),
        ("_web._tcp.service.consul", Kind::Srv, service("web", None), None),
        ("_web._canary.service.dc2.consul", Kind::Srv, service("web", Some("canary")), Some("dc2")),
        ("_web._tcp.consul", Kind::Srv, service("web", None), None),
        ("a.b.node.consul", Kind::A, Subject::Node("a.b".into()), None),
        ("nearest-web.query.alt.example", Kind::A, Subject::Query("nearest-web".into()), None),
        ("_nearest._tcp.query.consul", Kind::Srv, Subject::Query("nearest".into()), None),
        ("0a000001.addr.dc1.consul", Kind::A, Subject::Address([10, 0, 0, 1].into()), Some("dc1")),
        ("10-0-0-1.addr.consul", Kind::A, Subject::Address([10, 0, 0, 1].into()), None),
        ("1.0.0.10.in-addr.arpa", Kind::Ptr, Subject::Reverse([10, 0, 0, 1].into()), None),
        ("consul", Kind::Soa, Subject::Zone, None),
        ("a.b.c.consul", Kind::A, Subject::Nothing, None),
        // The long form of datacenter names. A datacenter may itself be named `dc`.
        ("web.service.dc2.dc.consul", Kind::A, service("web", None), Some("dc2")),
        ("n1.node.dc2.dc.alt.example", Kind::A, Subject::Node("n1".into()), Some("dc2")),
        ("web.service.dc.consul", Kind::A, service("web", None), Some("dc")),
        // Empty non-terminals.
        ("service.consul", Kind::A, Subject::Between, None),
        ("node.dc2.consul", Kind::A, Subject::Between, Some("dc2")),
        ("addr.dc2.dc.consul", Kind::A, Subject::Between, Some("dc2")),
        ("dc2.consul", Kind::A, Subject::Between, Some("dc2")),
        ("dc2.dc.consul", Kind::A, Subject::Between, Some("dc2")),
        ("dc.consul", Kind::A, Subject::Between, None),
        ("_tcp.consul", Kind::A, Subject::Between, None),
        ("_web._udp.service.consul", Kind::Srv, Subject::Udp("web".into()), None),
        ("_web._tcp.consul", Kind::A, service("web", None), None),
        ("_web._tcp.dc2.consul", Kind::Srv, service("web", None), Some("dc2")),
    ] {
        assert_eq!(parse(name, kind), Some((subject, datacenter.map(str::to_owned))), "{name}");
    }
    assert_eq!(parse("example.com", Kind::A), None);
    assert_eq!(parse("notconsul", Kind::A), None);
    let reversed = format!("1.{}8.b.d.0.1.0.0.2.ip6.arpa", "0.".repeat(23));
    assert_eq!(parse(&reversed, Kind::Ptr), Some((Subject::Reverse("2001:db8::1".parse().unwrap()), None)));
}

#[test]
fn answer_uses_the_queried_domain() {
    for (domain, alt_domain) in [("consul", "svc.example"), ("consul", "test.consul"), ("test.consul", "consul")] {
        let options = Options { domain: domain.into(), alt_domain: Some(alt_domain.into()), ..Options::default() };
        for domain in [domain, alt_domain] {
            let ask = |name: &str, kind, reply: Reply| {
                let name = format!("{name}{}", domain.to_uppercase());
                match look_up(&options, question(&name, kind)) {
                    Lookup::Ask(query) => match query.answer(&options, reply, &mut Rng::seeded(1)) {
                        Lookup::Answer(answer) => answer,
                        other => panic!("{name}: {other:?}"),
                    },
                    Lookup::Answer(answer) => answer,
                    Lookup::Elsewhere(_) => panic!("{name} must not be forwarded to a recursor"),
                }
            };
            let found =
                || Ok(Response::HealthOf(read(vec![instance(1, "", PASSING), instance(2, "10.9.0.2", PASSING)])));
            let beginning = |answer: &Answer| (answer.authority[0].name.clone(), answer.authority[0].data.clone());
            let none = ask("web.service.", Kind::Aaaa, found());
            assert_eq!((none.code, beginning(&none)), (Code::Found, (domain.to_owned(), Data::Soa(7))));
            let unknown = ask("_web._tcp.service.", Kind::A, Ok(Response::HealthOf(read(Vec::new()))));
            assert_eq!((unknown.code, beginning(&unknown).0), (Code::NoSuchName, domain.to_owned()));
            let zone = ask("", Kind::Soa, Err(Error::NoLeader));
            assert_eq!((&*zone.answers[0].name, &zone.answers[0].data), (domain, &Data::Soa(7)));
            let hosts = ask("web.service.", Kind::Srv, found());
            let Instance { node, service, .. } = instance(1, "", PASSING);
            let servers = Ok(Response::Instances(read(vec![catalog::Instance { node, service }])));
            let servers = ask("", Kind::Ns, servers);
            let targets: Vec<&str> = hosts.answers.iter().chain(&servers.answers).filter_map(Record::target).collect();
            assert_eq!(targets.len(), 3);
            assert!(targets.iter().all(|target| target.ends_with(&format!(".dc1.{domain}"))), "{domain}: {targets:?}");
        }
    }
}

#[test]
fn empty_non_terminals_exist() {
    let known = || Ok(Response::Datacenters(vec!["dc1".into(), "dc2".into()]));
    for name in ["service.consul", "node.dc1.consul", "dc1.consul", "dc.consul", "_tcp.consul", "addr.dc1.dc.consul"] {
        let Lookup::Answer(answer) = look_up(&Options::default(), question(name, Kind::A)) else { panic!("{name}") };
        assert_eq!((answer.code, answer.answers.len(), answer.authority.len()), (Code::Found, 0, 1), "{name}");
    }
    for (name, code) in [
        ("dc2.consul", Code::Found),
        ("service.dc2.consul", Code::Found),
        ("dc2.dc.consul", Code::Found),
        ("dc3.consul", Code::NoSuchName),
        ("query.dc3.consul", Code::NoSuchName),
    ] {
        let Lookup::Ask(query) = look_up(&Options::default(), question(name, Kind::A)) else { panic!("{name}") };
        assert_eq!(query.call(&Options::default()).datacenter, None, "no other datacenter is asked");
        assert_eq!(answer(name, Kind::A, known()).code, code, "{name}");
    }
    let none = || Ok(Response::HealthOf(read(Vec::new())));
    assert_eq!(answer("_tcp.service.consul", Kind::A, none()).code, Code::Found);
    assert_eq!(answer("_web._tcp.service.consul", Kind::A, none()).code, Code::NoSuchName);
    assert_eq!(answer("_tcp.query.consul", Kind::A, Err(Error::NoSuchQuery)).code, Code::Found);
    // Node names and tags may contain dots.
    let Instance { mut node, mut service, .. } = instance(1, "", PASSING);
    Arc::make_mut(&mut node).name = "N1.Example.com".into();
    Arc::make_mut(&mut service).tags = Some(vec!["v1.2".into()]);
    let nodes = || Ok(Response::Nodes(read(vec![node.clone()])));
    let instances =
        || Ok(Response::Instances(read(vec![catalog::Instance { node: node.clone(), service: service.clone() }])));
    let options = Options::default();
    for (name, code) in [
        ("example.com.node.consul", Code::Found),
        ("com.node.consul", Code::Found),
        ("ample.com.node.consul", Code::NoSuchName),
        ("2.web.service.consul", Code::Found),
        ("1.web.service.consul", Code::NoSuchName),
    ] {
        let is_node = name.contains("node");
        let (first, second) =
            if is_node { (Ok(Response::NodeServices(read(None))), nodes()) } else { (none(), instances()) };
        let Lookup::Ask(query) = look_up(&options, question(name, Kind::A)) else { panic!("{name}") };
        let Lookup::Ask(query) = query.answer(&options, first, &mut Rng::seeded(1)) else { panic!("{name}") };
        let Lookup::Answer(answer) = query.answer(&options, second, &mut Rng::seeded(1)) else { panic!("{name}") };
        assert_eq!(answer.code, code, "{name}");
    }
}

#[test]
fn udp_is_a_tag_if_an_instance_has_it() {
    let options = Options::default();
    let ask = || match look_up(&options, question("_web._udp.service.consul", Kind::Srv)) {
        Lookup::Ask(query) => query,
        other => panic!("{other:?}"),
    };
    let tag_of = |query: &Query| match query.call(&options).request {
        crate::api::Request::Health(health::Request::Service { tag, .. }) => tag,
        other => panic!("{other:?}"),
    };
    assert_eq!(tag_of(&ask()).as_deref(), Some("udp"));
    let found = |instances| ask().answer(&options, Ok(Response::HealthOf(read(instances))), &mut Rng::seeded(1));
    let Lookup::Ask(all) = found(Vec::new()) else { panic!("no instance has the tag") };
    assert_eq!(tag_of(&all), None);
    let Lookup::Answer(down) = found(vec![instance(1, "", CRITICAL)]) else {
        panic!("expected an answer, since an instance has the tag")
    };
    assert_eq!(down.code, Code::NoSuchName, "instances without the tag are not a fallback");
}

#[test]
fn incomplete_reverse_names_are_outside_the_cluster() {
    for (name, code) in [
        ("113.0.203.in-addr.arpa", Code::Found),
        ("In-Addr.Arpa", Code::Found),
        ("8.b.d.0.1.0.0.2.ip6.arpa", Code::Found),
        ("lb._dns-sd._udp.0.113.0.203.in-addr.arpa", Code::NoSuchName),
        ("0/25.113.0.203.in-addr.arpa", Code::NoSuchName),
        ("300.0.203.in-addr.arpa", Code::NoSuchName),
        ("example.com", Code::Refused),
    ] {
        let Lookup::Elsewhere(answer) = look_up(&Options::default(), question(name, Kind::Soa)) else {
            panic!("{name}")
        };
        assert_eq!(answer.code, code, "{name}");
    }
}

#[test]
fn cname_instance_does_not_hide_address_instances() {
    let mixed = || vec![instance(1, "", PASSING), instance(2, "db.example.com", PASSING), instance(3, "", PASSING)];
    let found = || Ok(Response::HealthOf(read(mixed())));
    let both = [Data::A([10, 0, 0, 1].into()), Data::A([10, 0, 0, 3].into())];
    assert_eq!(data(&answer("web.service.consul", Kind::A, found())), both);
    assert_eq!(data(&answer("web.service.consul", Kind::Any, found())), both);
    for kind in [Kind::Aaaa, Kind::Cname] {
        assert_eq!(data(&answer("web.service.consul", kind, found())), [], "a name with addresses has no CNAME");
    }
    assert_eq!(answer("web.service.consul", Kind::Srv, found()).answers.len(), 3);
    let only_down = vec![instance(1, "", CRITICAL), instance(2, "db.example.com", PASSING)];
    let other = answer("web.service.consul", Kind::A, Ok(Response::HealthOf(read(only_down))));
    assert_eq!(data(&other), [Data::Cname("db.example.com".into())]);
}

#[test]
fn prepared_query_results_are_not_reordered_or_filtered() {
    let instances: Vec<Instance> =
        (1..=40).map(|number| instance(number, "", [PASSING, CRITICAL][usize::from(number == 7)])).collect();
    let executed = || ExecutedQuery {
        service: "web".into(),
        instances: instances.clone(),
        dns_ttl: String::new(),
        datacenter: "dc1".into(),
        failovers: 0,
    };
    let numbers = |answer: &Answer| -> Vec<u8> {
        let number = |record: &Record| match &record.data {
            Data::A(address) => address.octets()[3],
            Data::Srv { target, .. } => target[1..].split('.').next().unwrap().parse().unwrap(),
            other => panic!("{other:?}"),
        };
        answer.answers.iter().map(number).collect()
    };
    for kind in [Kind::A, Kind::Any, Kind::Srv] {
        let answer = answer("near.query.consul", kind, Ok(Response::Executed(read(executed()))));
        assert!(numbers(&answer).into_iter().eq(1..=40), "{kind:?}");
    }
}

#[test]
fn hosts_have_an_address_of_each_family() {
    let tagged = |kind: &str, address: &str| (kind.to_owned(), ServiceAddress { address: address.into(), port: 0 });
    let host = |own: &str, further: &[(&str, &str)]| {
        let mut instance = instance(1, own, PASSING);
        let further = further.iter().map(|(kind, address)| tagged(kind, address)).collect();
        Arc::make_mut(&mut instance.service).details = ServiceDetails::of(Weights::default(), further);
        let of_node = [("lan_ipv6".to_owned(), "2001:db8::1".to_owned())];
        Arc::make_mut(&mut instance.node).tagged_addresses = Some(of_node.into());
        instance
    };
    let ask = |instance: &Instance, kind| {
        data(&answer("web.service.consul", kind, Ok(Response::HealthOf(read(vec![instance.clone()])))))
    };
    let (v4, v6) = (|last| Data::A([10, 9, 0, last].into()), |text: &str| Data::Aaaa(text.parse().unwrap()));
    let both = host("10.9.0.1", &[("lan_ipv6", "2001:db8::9"), ("wan_ipv6", "2001:db8::8")]);
    assert_eq!((ask(&both, Kind::A), ask(&both, Kind::Aaaa)), (vec![v4(1)], vec![v6("2001:db8::9")]));
    assert_eq!(ask(&both, Kind::Any).len(), 2);
    let other = host("2001:db8::7", &[("lan_ipv4", "10.9.0.7")]);
    assert_eq!((ask(&other, Kind::A), ask(&other, Kind::Aaaa)), (vec![v4(7)], vec![v6("2001:db8::7")]));
    let of_node = host("", &[]);
    assert_eq!(ask(&of_node, Kind::Aaaa), [v6("2001:db8::1")]);
    assert_eq!(ask(&host("10.9.0.1", &[]), Kind::Aaaa), [], "the node's addresses are not the service's");
    let named = host("lb.example.com", &[("lan_ipv4", "10.9.0.7")]);
    assert_eq!(ask(&named, Kind::A), [v4(7)], "an address takes precedence over a CNAME");
    let hosts = answer("web.service.consul", Kind::Srv, Ok(Response::HealthOf(read(vec![of_node]))));
    assert_eq!(hosts.additionals.len(), 2);
}

#[test]
fn mapped_address_counts_as_ipv4() {
    let ask = |kind| {
        let instances = vec![instance(1, "::ffff:192.0.2.7", PASSING)];
        data(&answer("web.service.consul", kind, Ok(Response::HealthOf(read(instances)))))
    };
    assert_eq!(ask(Kind::A), [Data::A([192, 0, 2, 7].into())]);
    assert_eq!(ask(Kind::Aaaa), []);
    assert_eq!(ask(Kind::Srv), [Data::Srv { weight: 1, port: 80, target: "c0000207.addr.dc1.consul".into() }]);
}

#[test]
fn targets_are_resolved_until_the_answer_is_complete() {
    let record = |name: &str, data| Record { name: name.into(), ttl: 0, data };
    let alias = |name: &str, other: &str| record(name, Data::Cname(other.into()));
    let names = |questions: &[Question]| -> Vec<(String, Kind)> {
        questions.iter().map(|question| (question.name.clone(), question.kind)).collect()
    };
    let asked = question("search.service.consul", Kind::Aaaa);
    let first = Answer { answers: vec![alias("search.service.consul", "www.Example.com")], ..Answer::default() };
    let mut following = Following::new(&asked, first.clone());
    let next = following.questions();
    assert_eq!(names(&next), [("www.Example.com".to_owned(), Kind::Aaaa)]);
    following.add(&next[0], vec![alias("www.example.com", "shop.service.consul")]);
    let next = following.questions();
    assert_eq!(names(&next), [("shop.service.consul".to_owned(), Kind::Aaaa)]);
    following.add(&next[0], vec![record("shop.service.consul", Data::Aaaa(Ipv6Addr::LOCALHOST))]);
    assert_eq!(following.questions(), []);
    let whole: Vec<String> = following.into_answer().answers.into_iter().map(|record| record.name).collect();
    assert_eq!(whole, ["search.service.consul", "www.Example.com", "shop.service.consul"]);

    for kind in [Kind::Cname, Kind::Any] {
        let asked = question("search.service.consul", kind);
        assert_eq!(
            Following::new(&asked, first.clone()).questions(),
            [],
            "a CNAME that answers the question is not followed"
        );
    }

    let srv = |target: &str| record("web.service.consul", Data::Srv { weight: 1, port: 80, target: target.into() });
    let hosts = Answer {
        answers: vec![srv("lb.example.com"), srv("n1.node.dc1.consul"), srv("n2.node.dc1.consul")],
        additionals: vec![
            alias("n1.node.dc1.consul", "n1.example"),
            record("n2.node.dc1.consul", Data::A([10, 0, 0, 2].into())),
        ],
        ..Answer::default()
    };
    let mut following = Following::new(&question("web.service.consul", Kind::Srv), hosts);
    let open = following.questions();
    let expected = [
        ("lb.example.com", Kind::A),
        ("lb.example.com", Kind::Aaaa),
        ("n1.example", Kind::A),
        ("n1.example", Kind::Aaaa),
    ];
    assert_eq!(names(&open), expected.map(|(name, kind)| (name.to_owned(), kind)));
    assert_eq!(following.questions(), [], "no question is repeated");
    following.add(&open[0], vec![record("LB.example.com", Data::A([10, 0, 0, 9].into()))]);
    assert_eq!(following.into_answer().additionals[2], record("lb.example.com", Data::A([10, 0, 0, 9].into())));
}

#[test]
fn endless_cname_chain_is_abandoned() {
    let alias = |number: usize| Record {
        name: format!("a{number}.example"),
        ttl: 0,
        data: Data::Cname(format!("a{}.example", number + 1)),
    };
    let answer = Answer { answers: vec![alias(0)], ..Answer::default() };
    let mut following = Following::new(&question("a0.example", Kind::A), answer);
    let mut count = 0;
    while let [next] = &following.questions()[..] {
        count += 1;
        assert!(count < 100, "the CNAME chain is followed without limit");
        following.add(next, vec![alias(count)]);
    }
}

#[test]
fn service_resolves_to_its_healthy_instances() {
    let found = || {
        Ok(Response::HealthOf(read(vec![
            instance(1, "", PASSING),
            instance(2, "", CRITICAL),
            instance(3, "10.9.0.3", PASSING),
        ])))
    };
    let addresses = answer("web.service.consul", Kind::A, found());
    assert_eq!(data(&addresses), [Data::A([10, 0, 0, 1].into()), Data::A([10, 9, 0, 3].into())]);
    let hosts = answer("web.service.consul", Kind::Srv, found());
    let targets = ["0a090003.addr.dc1.consul", "n1.node.dc1.consul"].map(|target| Data::Srv {
        weight: 1,
        port: 80,
        target: target.into(),
    });
    assert_eq!(data(&hosts), targets);
    assert_eq!(hosts.additionals.len(), 2);
    let none = answer("web.service.consul", Kind::A, Ok(Response::HealthOf(read(vec![instance(2, "", CRITICAL)]))));
    assert_eq!((none.code, &none.authority[0].data), (Code::NoSuchName, &Data::Soa(7)));
    let other_type = answer("web.service.consul", Kind::Aaaa, found());
    assert_eq!((other_type.code, other_type.authority.len()), (Code::Found, 1), "the name exists");
    let named = answer(
        "web.service.consul",
        Kind::A,
        Ok(Response::HealthOf(read(vec![instance(1, "lb.example.com", PASSING)]))),
    );
    assert_eq!(data(&named), [Data::Cname("lb.example.com".into())]);
}

#[test]
fn nodes_have_address_and_txt_records() {
    let mut node = Node { name: "n1".into(), address: "10.0.0.1".into(), ..Node::default() };
    node.meta.insert("rack".into(), "7".into());
    let found =
        || Ok(Response::NodeServices(read(Some(NodeServices { node: Arc::new(node.clone()), services: Vec::new() }))));
    assert_eq!(data(&answer("n1.node.consul", Kind::A, found())), [Data::A([10, 0, 0, 1].into())]);
    assert_eq!(data(&answer("n1.node.consul", Kind::Txt, found())), [Data::Txt("rack=7".into())]);
    assert_eq!(answer("n1.node.consul", Kind::A, Ok(Response::NodeServices(read(None)))).code, Code::NoSuchName);
    let names = answer("1.0.0.10.in-addr.arpa", Kind::Ptr, Ok(Response::Nodes(read(vec![Arc::new(node.clone())]))));
    assert_eq!(data(&names), [Data::Ptr("n1.node.dc1.consul".into())]);
}

#[test]
fn reverse_lookup_falls_back_to_services() {
    let options = Options::default();
    let reverse = |found: Vec<catalog::Instance>| {
        let Lookup::Ask(nodes) = look_up(&options, question("9.0.9.10.in-addr.arpa", Kind::Ptr)) else { panic!() };
        let none = Ok(Response::Nodes(read(Vec::new())));
        let Lookup::Ask(services) = nodes.answer(&options, none, &mut Rng::seeded(1)) else {
            panic!("expected a service lookup after the node lookup")
        };
        let call = services.call(&options).request;
        assert!(
            matches!(call, crate::api::Request::Catalog(catalog::Request::At { address, .. }) if address.to_string() == "10.9.0.9")
        );
        services.answer(&options, Ok(Response::Instances(read(found))), &mut Rng::seeded(1))
    };
    let Instance { node, service, .. } = instance(1, "10.9.0.9", PASSING);
    let Lookup::Answer(found) = reverse(vec![catalog::Instance { node, service }]) else {
        panic!("expected the lookup to find a result")
    };
    assert_eq!(data(&found), [Data::Ptr("web.service.dc1.consul".into())]);
    assert!(matches!(reverse(Vec::new()), Lookup::Elsewhere(_)), "an unknown address is forwarded to a recursor");
}

#[test]
fn stale_reply_is_retried_on_the_leader() {
    let options = Options { max_stale: Duration::from_secs(5), ..Options::default() };
    let Lookup::Ask(query) = look_up(&options, question("web.service.consul", Kind::A)) else {
        panic!("expected `Lookup::Ask`")
    };
    assert_eq!(query.call(&options).request.read_options().unwrap().consistency, Consistency::Stale);
    let meta = ReadMeta { last_contact: Duration::from_secs(6), ..ReadMeta::default() };
    let old = Ok(Response::HealthOf(Read { meta, value: vec![instance(1, "", PASSING)] }));
    let Lookup::Ask(again) = query.answer(&options, old.clone(), &mut Rng::seeded(1)) else {
        panic!("expected a retry after a stale reply")
    };
    assert_eq!(again.call(&options).request.read_options().unwrap().consistency, Consistency::Default);
    assert!(
        matches!(again.answer(&options, old, &mut Rng::seeded(1)), Lookup::Answer(_)),
        "the leader's reply is accepted"
    );
}

#[test]
fn longest_ttl_pattern_wins() {
    let ttls = [("*", 1), ("web*", 2), ("web-a*", 3), ("web-api", 4)];
    let service_ttl = ttls.map(|(name, ttl)| (name.to_owned(), Duration::from_secs(ttl))).into();
    let options = Options { service_ttl, ..Options::default() };
    let names = ["db", "web", "web-ab", "web-api"];
    assert_eq!(names.map(|name| options.ttl_of(name).as_secs()), [1, 2, 3, 4]);
}

/// Returns a random instance from a small catalog. Instances with the same node number share a node.
fn random_instance(rng: &mut Rng, has_names: bool) -> Instance {
    let number = rng.below(30);
    let address = match number % 5 {
        3 => format!("2001:db8::{number}"),
        4 if has_names => format!("host{number}.example.com."),
        _ => format!("10.0.0.{number}"),
    };
    let name = if number.is_multiple_of(7) { format!("node {number}") } else { format!("n{number}") };
    let own = match rng.below(6) {
        0 => format!("10.9.0.{}", rng.below(4)),
        1 => format!("2001:db8:9::{}", rng.below(4)),
        2 if has_names => format!("lb{}.example.com", rng.below(4)),
        _ => String::new(),
    };
    let service = Service { name: "web".into(), port: 8000 + rng.below(3) as i64, address: own, ..Service::default() };
    let status = if rng.one_in(6) { CRITICAL } else { PASSING };
    let check = Check { status: status.into(), ..Check::default() };
    let node = Node { name, address, ..Node::default() };
    Instance { node: Arc::new(node), service: Arc::new(service), checks: vec![Arc::new(check)] }
}

/// Returns the expected answer data and host addresses. This simple model follows the documentation and considers each
/// instance separately.
fn expected(kind: Kind, instances: &[Instance]) -> (BTreeSet<Data>, BTreeSet<(String, Data)>) {
    let (mut answers, mut hosts) = (BTreeSet::new(), BTreeSet::new());
    let data_of = |address: &str| match address.parse() {
        Ok(IpAddr::V4(address)) => Data::A(address),
        Ok(IpAddr::V6(address)) => Data::Aaaa(address),
        Err(_) => Data::Cname(address.trim_end_matches('.').into()),
    };
    for Instance { node, service, checks } in instances {
        if checks[0].status == CRITICAL {
            continue;
        }
        let data = data_of(if service.address.is_empty() { &node.address } else { &service.address });
        if kind != Kind::Srv {
            let is_asked = match data {
                Data::A(_) => matches!(kind, Kind::A | Kind::Any),
                Data::Aaaa(_) => matches!(kind, Kind::Aaaa | Kind::Any),
                _ => kind != Kind::Txt,
            };
            answers.extend(is_asked.then_some(data));
            continue;
        }
        let target = match (&data, service.address.is_empty()) {
            (_, true) if !node.name.contains(' ') => format!("{}.node.dc1.consul", node.name),
            (Data::A(address), _) => format!("{:08x}.addr.dc1.consul", address.to_bits()),
            (Data::Aaaa(address), _) => format!("{:032x}.addr.dc1.consul", address.to_bits()),
            (Data::Cname(name), _) => name.clone(),
            _ => unreachable!("{data:?} is not the data of a host"),
        };
        let port = service.port as u16;
        answers.insert(Data::Srv { weight: 1, port, target: target.clone() });
        hosts.extend(Some((target.clone(), data)).filter(|(_, data)| *data != Data::Cname(target)));
    }
    // Instances with only a host name are omitted if any instance has an IP address.
    let has_address = |Instance { node, service, checks }: &Instance| {
        let address = if service.address.is_empty() { &node.address } else { &service.address };
        checks[0].status != CRITICAL && address.parse::<IpAddr>().is_ok()
    };
    if instances.iter().any(has_address) {
        answers.retain(|data| !matches!(data, Data::Cname(_)));
    }
    (answers, hosts)
}

#[test]
fn answers_for_random_services_hold_each_healthy_instance_once() {
    let options = Options::default();
    let mut rng = Rng::seeded(33);
    for round in 0..600 {
        let kind = [Kind::A, Kind::Aaaa, Kind::Any, Kind::Srv, Kind::Cname, Kind::Txt][round % 6];
        let has_names = rng.one_in(2);
        let instances: Vec<Instance> = (0..rng.below(60)).map(|_| random_instance(&mut rng, has_names)).collect();
        let (all, hosts) = expected(kind, &instances);
        let ask = |limit: usize, rng: &mut Rng| {
            let Lookup::Ask(query) = look_up(&options, question("web.service.consul", kind)) else { panic!() };
            let reply = Ok(Response::HealthOf(read(instances.clone())));
            let Lookup::Answer(answer) = query.up_to(limit).answer(&options, reply, rng) else { panic!() };
            answer
        };
        let answer = ask(usize::MAX, &mut rng);
        let found: BTreeSet<Data> = data(&answer).into_iter().collect();
        assert_eq!(found.len(), answer.answers.len(), "{kind:?}: an answer comes twice");
        if all.iter().any(|data| matches!(data, Data::Cname(_))) {
            assert!(found.len() == 1 && found.is_subset(&all) && matches!(found.first(), Some(Data::Cname(_))));
            continue;
        }
        assert_eq!(found, all, "{kind:?}");
        let addresses = |answer: &Answer| -> BTreeSet<(String, Data)> {
            answer.additionals.iter().map(|record| (record.name.clone(), record.data.clone())).collect()
        };
        assert_eq!((addresses(&answer), answer.additionals.len()), (hosts.clone(), hosts.len()));
        // A limited answer is a subset of the full answer, and includes the addresses of exactly its own targets.
        let limit = rng.below(20) as usize + 1;
        let part = ask(limit, &mut rng);
        assert_eq!(part.answers.len(), all.len().min(limit), "{kind:?}");
        assert!(data(&part).iter().all(|data| all.contains(data)));
        let targets: BTreeSet<&String> = part
            .answers
            .iter()
            .filter_map(|record| if let Data::Srv { target, .. } = &record.data { Some(target) } else { None })
            .collect();
        let of_these = hosts.iter().filter(|(name, _)| targets.contains(name)).cloned().collect();
        assert_eq!(addresses(&part), of_these);
    }
}

#[test]
fn suffixes_of_prepared_query_names_exist() {
    let options = Options::default();
    let code = |name: &str, queries: &[prepared::Query]| {
        let Lookup::Ask(query) = look_up(&options, question(name, Kind::A)) else { panic!("{name}") };
        let Lookup::Ask(query) = query.answer(&options, Err(Error::NoSuchQuery), &mut Rng::seeded(1)) else {
            panic!("{name}")
        };
        assert!(matches!(query.call(&options).request, crate::api::Request::Prepared(prepared::Request::List { .. })));
        let known = queries.iter().cloned().map(Arc::new).collect();
        let Lookup::Answer(answer) = query.answer(&options, Ok(Response::Queries(read(known))), &mut Rng::seeded(1))
        else {
            panic!("{name}")
        };
        answer.code
    };
    let query = prepared::Query { name: "geo.eu.db".into(), ..prepared::Query::default() };
    for (name, expected) in
        [("db", Code::Found), ("EU.db", Code::Found), ("eu", Code::NoSuchName), ("b", Code::NoSuchName)]
    {
        assert_eq!(code(&format!("{name}.query.consul"), std::slice::from_ref(&query)), expected, "{name}");
    }
    let template = prepared::Template { kind: "name_prefix_match".into(), ..prepared::Template::default() };
    let template = prepared::Query { name: "geo-".into(), template, ..prepared::Query::default() };
    assert_eq!(code("db.query.consul", &[template]), Code::Found, "geo-x.db is answered");
}

#[test]
fn invalid_dns_names_are_detected() {
    for valid in ["a", "a.b-c", "_web._tcp.x", "*.x", "4.3.2.1", &"a".repeat(63)] {
        assert!(is_valid(valid), "{valid}");
    }
    for invalid in ["", "a..b", "a.", "a b", "-a", "ä", "a\\b", &"a".repeat(64), &["abcdefg"; 40].join(".")] {
        assert!(!is_valid(invalid), "{invalid}");
    }
}

#[test]
fn outage_is_not_reported_as_a_missing_name() {
    let unreachable = Error::DatacenterUnreachable("dc2".to_owned());
    for error in [Error::NoLeader, Error::NoServers, unreachable, Error::PermissionDenied] {
        assert_eq!(answer("n1.node.dc2.consul", Kind::A, Err(error)).code, Code::Failed);
    }
}
